//! Options of TCP sockets, accepted and dialed.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// Silence after which the kernel probes the peer: as in etcd, and less than a NAT remembers a
/// flow. HTTP/1.1 has no pings, so nothing else ends the watch of a client that has disappeared.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// Interval and number of unanswered probes after which the connection is closed.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Unsent bytes from which the kernel takes no more. It would take megabytes otherwise, and on a
/// slow link a ping or the renewal of a lease would wait behind them for seconds.
#[cfg(target_os = "linux")]
const UNSENT_SIZE_MAX: u32 = 256 * 1024;

/// Makes a socket send small writes at once, and notice a peer that has disappeared.
pub(crate) fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    // Sandboxes lack some options, and a connection works without them.
    let _ = socket.set_tcp_keepalive(&keepalive);
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_notsent_lowat(UNSENT_SIZE_MAX);
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::{ByteStream, DetachedStream};

    #[tokio::test]
    async fn an_accepted_socket_has_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let accepted = ByteStream::Tcp(listener.accept().await.unwrap().0);
        let DetachedStream::Tcp(accepted) = accepted.detach().unwrap() else { unreachable!() };
        let socket = SockRef::from(&accepted);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE_IDLE);
    }
}
