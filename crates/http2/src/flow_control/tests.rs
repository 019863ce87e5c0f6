//! One stream over a simulated link, round trip by round trip.

use super::*;

const KIB: u32 = 1024;
const MIB: u32 = 1024 * KIB;

const SETTINGS: Http2Settings = Http2Settings {
    stream_window: 2 * MIB,
    growth_max: 32 * MIB,
    connection_window: 8 * MIB,
    ..Http2Settings::MINIMAL
};

struct SimulatedLink {
    round_trip: Duration,
    shared: SharedWindow,
    connection: ConnectionWindow,
    output: OutputBuffer,
}

impl SimulatedLink {
    fn new(round_trip_ms: u64) -> Self {
        let round_trip = Duration::from_millis(round_trip_ms);
        let mut connection = ConnectionWindow::new(SETTINGS);
        connection.now = round_trip;
        connection.on_settings_ack();
        let shared = SharedWindow::new(&SETTINGS);
        Self { round_trip, shared, connection, output: OutputBuffer::new(b"") }
    }

    /// Transfers a message at up to `rate` bytes per second. Returns the round trips that it takes,
    /// and the growth of its window.
    fn transfer(&mut self, size: u32, rate: u32) -> (u32, u32) {
        let Self { round_trip, shared, connection, output } = self;
        let position = ReadPosition::new(shared);
        let mut stream = StreamWindow::new(connection);
        position.expect(size as usize);
        let mut trips = 0;
        while stream.received < size.into() {
            let allowed = stream.granted + u64::from(shared.initial()) - stream.received;
            let carried = (f64::from(rate) * round_trip.as_secs_f64()) as u64;
            let left = u64::from(size) - stream.received;
            let sent = allowed.min(connection.left.into()).min(carried).min(left) as u32;
            assert!(sent > 0, "the transfer is stuck");
            trips += 1;
            connection.now += *round_trip;
            connection.on_probe_ack();
            connection.on_data(sent).unwrap();
            stream.on_data(sent, connection).unwrap();
            position.consume(sent);
            shared.release(sent);
            stream.update(1, &position, shared, connection, output);
            connection.update(shared, 1, output);
        }
        stream.close(shared);
        (trips, stream.growth)
    }
}

#[test]
fn the_window_grows_until_it_fills_a_distant_link() {
    let mut link = SimulatedLink::new(80);
    // 125 round trips at the full rate, and 500 with a fixed window.
    let (trips, growth) = link.transfer(1_000 * MIB, 100 * MIB);
    assert!(trips <= 130, "{trips}");
    assert!(growth <= 16 * MIB, "{growth}");
    assert_eq!(link.shared.growth(), 0);
}

#[test]
fn the_window_grows_neither_on_a_near_or_slow_link_nor_beyond_its_limit() {
    assert!(SimulatedLink::new(1).transfer(1_000 * MIB, 500 * MIB).1 < 2 * MIB);
    assert!(SimulatedLink::new(80).transfer(100 * MIB, MIB).1 < 2 * MIB);
    assert_eq!(SimulatedLink::new(200).transfer(1_000 * MIB, u32::MAX).1, SETTINGS.growth_max);
}

#[test]
fn large_requests_on_a_distant_link_soon_take_a_single_round_trip() {
    let trips = |mut link: SimulatedLink| [(); 4].map(|()| link.transfer(MIB, u32::MAX).0);
    assert_eq!(trips(SimulatedLink::new(80)), [2, 2, 1, 1]);
    assert_eq!(trips(SimulatedLink::new(1)), [2; 4]);
}
