//! TCP proxy that makes loopback behave like a distant or slow link.
//!
//! Each direction of a connection has two threads. One reads at the link's rate, so that a sender
//! that is too fast fills its own socket; the other writes each chunk when it is due.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// Largest read, in bytes.
const CHUNK_SIZE_MAX: usize = 256 << 10;
/// Largest read on a link with a rate. Connections take turns by chunks, as they do by packets.
const PACKET_SIZE_MAX: usize = 4 << 10;
/// Chunks under way in one direction of a connection.
const CHUNKS_MAX: usize = 1024;

/// Properties of the link through a [`Proxy`]. The default adds no delay and has no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProxyLink {
    /// Added round-trip time, half of it in each direction.
    pub round_trip: Duration,
    /// Rate of each direction, which all connections share.
    pub bits_per_second: Option<u32>,
}

/// Forwarder of connections to one address. Dropping it closes its port; open connections last
/// until one side closes them.
pub struct Proxy {
    address: String,
    state: Arc<ProxyState>,
}

#[derive(Default)]
struct ProxyState {
    to_target: Arc<ProxyDirection>,
    from_target: Arc<ProxyDirection>,
    is_closed: AtomicBool,
}

#[derive(Default)]
struct ProxyDirection {
    link: Mutex<ProxyLink>,
    /// Time at which a link with a rate has sent all that it has taken.
    busy_until: Mutex<Option<Instant>>,
    delivered_bytes: AtomicU64,
}

impl Proxy {
    /// Starts a proxy on a free port of loopback. The target need not listen yet.
    pub fn start(target: &str) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let proxy = Self { address: listener.local_addr()?.to_string(), state: Arc::default() };
        let state = proxy.state.clone();
        let target = target.to_owned();
        thread::spawn(move || {
            let is_open = |_: &_| !state.is_closed.load(Ordering::SeqCst);
            for client in listener.incoming().take_while(is_open).flatten() {
                // While the target is down, its clients see their connections closed.
                let _ = state.connect(client, &target);
            }
        });
        Ok(proxy)
    }

    /// Returns the address that clients dial.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Changes the link, also for open connections.
    pub fn set_link(&self, link: ProxyLink) {
        for direction in [&self.state.to_target, &self.state.from_target] {
            *direction.link.lock().expect("no panic") = link;
        }
    }

    /// Returns the number of bytes that the target has been sent.
    pub fn bytes_to_target(&self) -> u64 {
        self.state.to_target.delivered_bytes.load(Ordering::Relaxed)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.is_closed.store(true, Ordering::SeqCst);
        // Wakes the thread that accepts.
        let _ = TcpStream::connect(&self.address);
    }
}

impl ProxyState {
    fn connect(&self, client: TcpStream, target: &str) -> io::Result<()> {
        let server = TcpStream::connect(target)?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let client = Arc::new(client);
        let server = Arc::new(server);
        self.to_target.forward(client.clone(), server.clone());
        self.from_target.forward(server, client);
        Ok(())
    }
}

impl ProxyDirection {
    /// Starts the threads that copy `source` to `sink`, up to and including its end.
    fn forward(self: &Arc<Self>, source: Arc<TcpStream>, sink: Arc<TcpStream>) {
        let (sender, receiver) = mpsc::sync_channel(CHUNKS_MAX);
        let direction = self.clone();
        thread::spawn(move || {
            let mut buffer = vec![0; CHUNK_SIZE_MAX];
            while let Some(chunk) = direction.read(&source, &mut buffer) {
                if sender.send(chunk).is_err() {
                    break;
                }
            }
        });
        let direction = self.clone();
        thread::spawn(move || {
            for (due, bytes) in receiver {
                sleep_until(due);
                direction.delivered_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                if (&*sink).write_all(&bytes).is_err() {
                    break;
                }
            }
            let _ = sink.shutdown(Shutdown::Write);
        });
    }

    /// Reads a chunk, and waits until the link has sent it. Returns it with the time of its
    /// arrival, or `None` at the end of the stream.
    fn read(&self, mut source: &TcpStream, buffer: &mut [u8]) -> Option<(Instant, Vec<u8>)> {
        let size_max = self.link().bits_per_second.map_or(CHUNK_SIZE_MAX, |_| PACKET_SIZE_MAX);
        let size = source.read(&mut buffer[..size_max]).ok().filter(|size| *size > 0)?;
        // The link may have changed during the read.
        let link = self.link();
        let sent = self.reserve(link, size, Instant::now());
        sleep_until(sent);
        Some((sent + link.round_trip / 2, buffer[..size].to_vec()))
    }

    fn link(&self) -> ProxyLink {
        *self.link.lock().expect("no panic")
    }

    /// Returns the time at which the link has sent `size` further bytes.
    fn reserve(&self, link: ProxyLink, size: usize, now: Instant) -> Instant {
        let Some(bits_per_second) = link.bits_per_second else { return now };
        let mut busy_until = self.busy_until.lock().expect("no panic");
        let start = busy_until.map_or(now, |until| until.max(now));
        *busy_until.insert(start + Duration::from_secs(8 * size as u64) / bits_per_second)
    }
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_and_their_end_pass_in_both_directions() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Proxy::start(&listener.local_addr().unwrap().to_string()).unwrap();
        proxy.set_link(ProxyLink { round_trip: Duration::from_millis(2), bits_per_second: None });
        let request = "request ".repeat(100_000);

        let mut client = TcpStream::connect(proxy.address()).unwrap();
        client.write_all(request.as_bytes()).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        assert!(io::read_to_string(&server).unwrap() == request);
        server.write_all(b"response").unwrap();
        drop(server);

        assert_eq!(io::read_to_string(&client).unwrap(), "response");
        assert_eq!(proxy.bytes_to_target(), 800_000);
    }

    #[test]
    fn chunks_queue_for_the_rate_and_an_idle_link_saves_nothing_up() {
        let link = ProxyLink { bits_per_second: Some(8_000), ..Default::default() };
        let direction = ProxyDirection::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(direction.reserve(link, 2_000, at(0)), at(2));
        assert_eq!(direction.reserve(link, 1_000, at(1)), at(3));
        assert_eq!(direction.reserve(link, 1_000, at(60)), at(61));
    }
}
