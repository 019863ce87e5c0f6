//! Slow transfers, which go on, and stalled ones, which end alone.

use tokio::sync::mpsc::{Sender, channel};

use super::*;
use crate::limits::{PROGRESS_SIZE_MIN, SHUTDOWN_GRACE};
use crate::runtime::progress::end_of_transfers;

type ResponseBody = tonic::body::Body;

/// Returns a body that the test sends piece by piece.
fn piecewise() -> (Sender<Bytes>, Body) {
    let (pieces, mut receiver) = channel(1);
    let chunks = stream::poll_fn(move |context| receiver.poll_recv(context));
    (pieces, Body::from_stream(chunks.map(Ok::<_, Status>)))
}

impl TestPort {
    /// Lets a second pass, and the server see it.
    async fn tick(&self) {
        self.probe().await;
        self.clock.advance(TRANSFER_CHECK_INTERVAL);
        self.probe().await;
    }

    /// Sends a message at twice the slowest rate that counts as progress in every second.
    async fn trickle(&self, message: &[u8], pieces: Sender<Bytes>) {
        for piece in message.chunks(2 * PROGRESS_SIZE_MIN) {
            pieces.send(Bytes::copy_from_slice(piece)).await.unwrap();
            self.tick().await;
        }
    }

    fn stalls(&self) -> u64 {
        self.observer.counts.stalls.load(Ordering::Relaxed)
    }
}

/// Reads more than the windows and buffers between server and client hold.
async fn read_much(body: &mut ResponseBody) {
    let mut size = 0;
    while size < 100_000 {
        size += body.frame().await.unwrap().unwrap().into_data().unwrap().len();
    }
}

/// It takes twice the longest timeout, and another client waits for its memory all the time.
#[tokio::test]
async fn a_slow_request_is_not_cut_off() {
    let port = TestPort::start();
    let _taken = port.observer.try_reserve(RequestPart::Message, MEMORY);
    let (pieces, body) = piecewise();
    let slow = start(&port.connect().await, grpc(UNARY, body)).await;
    let sent = message(MEMORY);
    let (head, rest) = sent.split_at(100);
    pieces.send(Bytes::copy_from_slice(head)).await.unwrap();
    port.until_requests(|bytes| bytes == MEMORY).await;
    let waiting = start(&port.connect().await, grpc(UNARY, message(100_000))).await;
    port.until_waits(1).await;
    port.trickle(rest, pieces).await;
    assert!(port.clock.now().elapsed() >= 2 * TRANSFER_TIMEOUT);
    assert_eq!(status_of(slow.await).await.code(), Code::Ok);
    assert_eq!(status_of(waiting.await).await.code(), Code::Ok);
}

/// Its connection is at its share all the time, and another stream waits for that.
#[tokio::test]
async fn a_slow_reader_is_not_cut_off() {
    let port = TestPort::start();
    let channel = port.connect().await;
    let mut streams = Vec::new();
    for _ in 0..3 {
        streams.push(start(&channel, grpc(ENDLESS, message(1))).await.await.into_body());
    }
    let _paused = start(&channel, grpc(ENDLESS, message(1))).await.await;
    for _ in 0..8 {
        for stream in &mut streams {
            // More than its window, so the server has sent something since the last second.
            let mut size = 0;
            while size <= 20_000 {
                size += stream.frame().await.unwrap().unwrap().into_data().unwrap().len();
            }
        }
        port.tick().await;
    }
    assert_eq!(port.stalls(), 0);
}

/// All streams share a connection, as those of different clients do behind a proxy.
#[tokio::test]
async fn frozen_streams_never_hold_back_renewals_and_are_reset_if_others_wait() {
    let port = TestPort::start();
    let channel = port.connect().await;
    let mut frozen = Vec::new();
    for _ in 0..3 {
        frozen.push(start(&channel, grpc(ENDLESS, message(1))).await.await);
    }
    port.until(AdmissionClass::LongRead, |bytes| bytes >= MEMORY).await;
    let mut renewals = start(&channel, grpc(RENEWALS, message(1))).await.await.into_body();
    read_much(&mut renewals).await;
    port.time_of(port.clock.sleep(2 * CONTENDED_TRANSFER_TIMEOUT)).await;
    assert_eq!(port.stalls(), 0, "nobody waits for their memory");

    let mut watch = start(&channel, grpc(QUIET_WATCH, message(1))).await.await.into_body();
    port.time_of(watch.frame()).await.0.unwrap().unwrap();
    assert_eq!(port.stalls(), 3);
    read_much(&mut watch).await;
    read_much(&mut renewals).await;
    for stream in frozen {
        assert_eq!(stream.collect().await.unwrap_err().code(), Code::Internal);
    }
}

#[tokio::test]
async fn a_connection_is_closed_if_its_socket_is_not_read_while_others_wait() {
    let port = TestPort::start();
    let mut sockets = Vec::new();
    for _ in 0..5 {
        let mut socket = TcpStream::connect(port.address).await.unwrap();
        socket.write_all(format!("POST {ENDLESS} HTTP/1.1\r\n\r\n").as_bytes()).await.unwrap();
        sockets.push(socket);
    }
    let closed =
        std::future::poll_fn(|_| if port.stalls() > 0 { Poll::Ready(()) } else { Poll::Pending });
    let ((), time) = port.time_of(closed).await;
    assert!(time >= CONTENDED_TRANSFER_TIMEOUT);
}

#[test]
fn a_shutdown_waits_while_a_large_request_moves_but_not_for_small_messages() {
    let clock = ManualClock::default();
    let port = PortMemory::new(MEMORY, Arc::new(clock.clone()));
    let memory = ConnectionMemory::open(&port, ConnectionKind::Other);
    let mut ended = pin!(end_of_transfers(&memory));
    let mut ends_within = |time: Duration| {
        (0..=time.as_secs()).any(|_| {
            let has_ended = ended.as_mut().now_or_never().is_some();
            memory.bytes_received.fetch_add(PROGRESS_SIZE_MIN as u64, Ordering::Relaxed);
            clock.advance(TRANSFER_CHECK_INTERVAL);
            has_ended
        })
    };
    let request = memory.try_reserve(RequestPart::Message, MEMORY);
    assert!(!ends_within(3 * SHUTDOWN_GRACE));
    drop(request);
    assert!(ends_within(SHUTDOWN_GRACE));
}
