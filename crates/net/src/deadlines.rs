//! Deadlines of outgoing connections.
//!
//! A machine that loses power or its network closes nothing, and the kernel keeps its connections
//! for a quarter of an hour. So every connection sends an HTTP/2 ping after a silence, and fails
//! its calls and streams if the ping is not answered. A server answers pings ahead of its queued
//! requests, so a busy one keeps its connections. A stopped process loses them, which TCP's own
//! keepalive would not achieve.

use std::time::Duration;

use tonic::transport::{Endpoint, Error};

/// Limits on how long a connection waits for a silent server.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionDeadlines {
    /// Timeout for opening the connection, with its TLS handshake.
    pub connect: Duration,
    /// Silence after which a ping is sent.
    ping_interval: Duration,
    ping_timeout: Duration,
    /// True if a connection without calls sends pings too.
    pings_while_idle: bool,
}

impl ConnectionDeadlines {
    /// Deadlines of clients. A lost machine is noticed by the time that its groups have new
    /// leaders. Clients are many, so idle ones are quiet.
    ///
    /// NB: a connection also counts as idle when its channel has been dropped and one call is left.
    /// Keep the channel for as long as its calls.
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

    /// Returns the endpoint of a URL with these deadlines, for a [`Dialer`](crate::Dialer).
    pub fn endpoint(self, url: String) -> Result<Endpoint, Error> {
        Ok(Endpoint::from_shared(url)?
            .connect_timeout(self.connect)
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
    use tonic::transport::Channel;
    use tower::ServiceExt;

    use super::*;
    use crate::{Dialer, with_causes};

    /// The kernel accepts connections to a listener that nobody serves, as to a stopped process.
    #[tokio::test]
    async fn a_call_to_a_silent_server_fails() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", silent.local_addr().unwrap());
        let connect = |deadlines: ConnectionDeadlines| {
            Dialer::Tcp.connect_lazy(&deadlines.endpoint(url.clone()).unwrap())
        };
        let call = |channel: Channel| channel.oneshot(Request::new(Body::empty()));
        let kept = connect(ConnectionDeadlines::CLIENT);
        let calls =
            async { tokio::join!(call(kept.clone()), call(connect(ConnectionDeadlines::PROXY))) };
        let results = timeout(Duration::from_secs(60), calls).await.expect("both calls end");
        for result in <[_; 2]>::from(results) {
            let error = result.unwrap_err();
            assert!(with_causes(&error).contains("keep-alive timed out"), "{error:?}");
        }
    }
}
