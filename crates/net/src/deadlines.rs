//! Deadlines of outgoing connections.
//!
//! A machine that loses power or its network closes nothing, and the kernel keeps its connections
//! for a quarter of an hour. So every connection sends an HTTP/2 ping after a silence, and fails
//! its calls and streams if the ping is not answered. A server answers pings ahead of its queued
//! requests, so a busy one keeps its connections. A stopped process loses them, which TCP's own
//! keepalive would not achieve.

use std::time::Duration;

use kiva_http2::{Http2Settings, Keepalive};
use tonic::transport::{Endpoint, Error};

/// Limits on how long a connection waits for a silent server.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionDeadlines {
    /// Timeout for the handshakes of TCP and TLS, after the name lookup. It grows for a server that
    /// has answered late.
    pub connect: Duration,
    /// Silence after which a ping is sent.
    pub(crate) ping_interval: Duration,
    ping_timeout: Duration,
    /// True if a connection without calls sends pings too.
    pings_while_idle: bool,
}

impl ConnectionDeadlines {
    /// Deadlines of clients. A lost machine is noticed by the time that its groups have new
    /// leaders. Clients are many, so idle ones are quiet.
    pub const CLIENT: Self = Self {
        connect: Duration::from_millis(700),
        ping_interval: Duration::from_millis(400),
        ping_timeout: Duration::from_millis(700),
        pings_while_idle: false,
    };

    /// Deadlines for requests that a member forwards. Their streams outlive the channel.
    pub const PROXY: Self = Self { pings_while_idle: true, ..Self::CLIENT };

    /// Deadlines between stores, and between members. Attempts to connect are short, so that a
    /// returning peer hears from its leader soon.
    pub const PEER: Self = Self {
        connect: Duration::from_millis(500),
        ping_interval: Duration::from_secs(1),
        ping_timeout: Duration::from_secs(1),
        pings_while_idle: true,
    };

    /// Deadlines from stores and tools to the scheduler. They are generous, because a store that
    /// reconnects reports all its regions again, which adds to an overload.
    pub const CONTROL: Self = Self {
        connect: Duration::from_secs(3),
        ping_interval: Duration::from_secs(1),
        ping_timeout: Duration::from_secs(3),
        pings_while_idle: true,
    };

    /// Deadlines towards etcd, which closes a connection with pings every five seconds.
    pub const ETCD: Self =
        Self { ping_interval: Duration::from_secs(10), pings_while_idle: false, ..Self::CONTROL };

    pub(crate) fn keepalive(self) -> Keepalive {
        let Self { ping_interval, ping_timeout, pings_while_idle, .. } = self;
        Keepalive { interval: ping_interval, timeout: ping_timeout, while_idle: pings_while_idle }
    }

    /// Returns the endpoint of a URL with these deadlines, for a [`Dialer`](crate::Dialer).
    ///
    /// NB: its connection counts as idle when the channel has been dropped and one call is left.
    pub fn endpoint(self, url: String) -> Result<Endpoint, Error> {
        Ok(Endpoint::from_shared(url)?
            .connect_timeout(self.connect)
            // With the default, three streams that a proxied client does not read stop all others.
            .initial_connection_window_size(Http2Settings::CLIENT.connection_window)
            .http2_keep_alive_interval(self.ping_interval)
            .keep_alive_timeout(self.ping_timeout)
            .keep_alive_while_idle(self.pings_while_idle))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tokio::time::timeout;
    use tonic::body::Body;
    use tonic::codegen::http::Request;
    use tower::ServiceExt;

    use super::*;
    use crate::{Dialer, Http2Channel, with_causes};

    /// The kernel accepts connections to a listener that nobody serves, as to a stopped process.
    #[tokio::test]
    async fn a_call_to_a_silent_server_fails_unsent() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let request = || Request::new(Body::empty());
        let own = Dialer::Tcp.channel(&address, ConnectionDeadlines::CLIENT).send(request());
        let endpoint = ConnectionDeadlines::PROXY.endpoint(format!("http://{address}")).unwrap();
        let proxied = Dialer::Tcp.connect_lazy(&endpoint).oneshot(request());
        let calls = async { tokio::join!(own, proxied) };
        let (own, proxied) = timeout(Duration::from_secs(60), calls).await.expect("both calls end");
        let own = own.unwrap_err();
        assert!(Http2Channel::is_unsent(&own));
        for error in [with_causes(&own), with_causes(&proxied.unwrap_err())] {
            assert!(error.contains("keep-alive timed out"), "{error}");
        }
    }
}
