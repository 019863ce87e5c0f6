//! Warns about advertised addresses that others cannot reach.
//!
//! A server dials its own address, and looks for a loopback address in a cluster of several
//! machines. Neither check can be certain: a proxy or a DNS entry may appear later, and a router
//! may forward only connections from outside. So they log a warning instead of refusing to start.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use kiva_base::address;
use kiva_net::{Dialer, HttpVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::{sleep, timeout};

use crate::limits::{NAME_LOOKUP_TIMEOUT, SELF_DIAL_INTERVAL};

/// Bytes of a response that are searched for the name of the server.
const RESPONSE_SIZE_MAX: u64 = 1_024;

/// Address that others dial to reach a port of this process.
pub struct AdvertisedAddress {
    /// Address that others dial.
    pub advertised: String,
    /// Address that the server listens on.
    pub bound: SocketAddr,
    /// Flag that sets the advertised address.
    pub flag: &'static str,
    /// Header `Server` of the port's responses, if it sends one.
    pub server: Option<&'static str>,
}

impl AdvertisedAddress {
    /// Dials the address until it answers, and logs every failure. The port must be served already.
    pub async fn warn_until_answered(self, dialer: Dialer) {
        let Self { advertised, bound, flag, .. } = &self;
        if dialer.is_local() || address::parse(advertised) == Ok(&bound.to_string()) {
            return;
        }
        let mut has_warned = false;
        while let Err(reason) = self.dial(&dialer).await {
            tracing::warn!(
                advertised,
                listening = %bound,
                %reason,
                advice = format!("set {flag} to an address that leads to the listening one"),
                "the server does not answer at its advertised address"
            );
            has_warned = true;
            sleep(SELF_DIAL_INTERVAL).await;
        }
        if has_warned {
            tracing::info!(advertised, "the server answers at its advertised address");
        }
    }

    async fn dial(&self, dialer: &Dialer) -> io::Result<()> {
        let address = address::parse(&self.advertised).map_err(io::Error::other)?;
        let exchange = async {
            let mut stream = dialer.open(address, HttpVersion::Http1).await?;
            let Some(server) = self.server else { return Ok(()) };
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
            stream.flush().await?;
            let mut response = Vec::new();
            // Judged by what has arrived: a TLS connection may end without a goodbye.
            let _ = stream.take(RESPONSE_SIZE_MAX).read_to_end(&mut response).await;
            if String::from_utf8_lossy(&response).contains(&format!("server: {server}\r\n")) {
                Ok(())
            } else {
                Err(io::Error::other("another kind of server answers there"))
            }
        };
        timeout(NAME_LOOKUP_TIMEOUT, exchange).await?
    }
}

/// Logs a warning if `advertised` is a loopback address while one of `others` is on another
/// machine.
pub async fn warn_if_unreachable(dialer: &Dialer, advertised: &str, others: &[String]) {
    if dialer.is_local() {
        return;
    }
    if let Ok(Some(from)) = timeout(NAME_LOOKUP_TIMEOUT, cut_off_peer(advertised, others)).await {
        tracing::warn!(
            advertised,
            %from,
            advice = "set --advertise-addr to an address that others can dial",
            "advertised loopback address is unreachable from other machines"
        );
    }
}

/// Returns one of `others` that is on another machine, if `advertised` is a loopback address.
async fn cut_off_peer(advertised: &str, others: &[String]) -> Option<IpAddr> {
    let mut found = lookup_host(address::parse(advertised).ok()?).await.ok()?;
    if !found.all(|found| found.ip().is_loopback()) {
        return None;
    }
    for other in others {
        let Ok(host_port) = address::parse(other) else { continue };
        for found in lookup_host(host_port).await.into_iter().flatten() {
            if is_remote(found).await {
                return Some(found.ip());
            }
        }
    }
    None
}

/// True for an address of another machine: the system chooses the same address as source for its
/// own ones. No packet is sent.
async fn is_remote(address: SocketAddr) -> bool {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let local_ip = async {
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(address).await?;
        socket.local_addr()
    };
    let is_local = |from: SocketAddr| from.ip() == address.ip() || from.ip().is_loopback();
    local_ip.await.is_ok_and(|from| !is_local(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn on_one_machine_loopback_is_fine() {
        let others = ["localhost:2379".to_owned(), "http://127.0.0.1:1".to_owned()];
        assert_eq!(cut_off_peer("127.0.0.1:20160", &others).await, None);
        assert_eq!(cut_off_peer("192.0.2.1:20160", &others).await, None);
    }
}
