//! Opening of connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use kiva_http2::{ClientSocket, Http2Channel, Http2Settings};
use tonic::transport::{Channel, Endpoint, Error, Uri};
use tower::{Service, service_fn};

use crate::activity::ChannelActivity;
use crate::deadlines::ConnectionDeadlines;
use crate::listener::ByteStream;
use crate::local::LocalNetwork;
use crate::opening::{OPEN_TIME_MAX, connect_tcp, look_up, open_in_time};
use crate::tls::{ClientTls, HttpVersion, MaybeTlsStream, TlsCredentials, TlsMode, TlsStatus};

/// Port of an endpoint whose URL has none.
const HTTP_PORT: u16 = 80;

/// Opener of connections. It alone decides on TLS: endpoints always have the scheme `http`.
#[derive(Clone, Debug, Default)]
pub enum Dialer {
    /// Connects over TCP.
    #[default]
    Tcp,
    /// Connects to servers of this process.
    Local(LocalNetwork),
    /// Connects over TCP, with TLS.
    Tls(ClientTls),
}

impl Dialer {
    /// Returns a dialer that uses TLS for every connection.
    pub fn tls(credentials: TlsCredentials) -> Self {
        Self::Tls(ClientTls::new(credentials, TlsMode::Required))
    }

    /// Returns a channel to `HOST:PORT` on the current runtime. Its calls cost a fraction of those
    /// to an [`Endpoint`], and have no timeout of their own.
    pub fn channel(&self, address: &str, deadlines: ConnectionDeadlines) -> Http2Channel {
        self.observed_channel(address, deadlines).0
    }

    /// Returns such a channel with its activity, by which the deadlines of calls can measure
    /// silence.
    pub fn observed_channel(
        &self,
        address: &str,
        deadlines: ConnectionDeadlines,
    ) -> (Http2Channel, Arc<ChannelActivity>) {
        let keepalive = Some(deadlines.keepalive());
        let settings = Http2Settings { keepalive, ..Http2Settings::CLIENT };
        let activity = Arc::new(ChannelActivity::default());
        let target = (self.clone(), address.to_owned(), activity.clone());
        let channel = Http2Channel::new(address, settings, move || {
            let (dialer, address, activity) = target.clone();
            Box::pin(async move {
                let opening = dialer.open_in_time(&address, deadlines.connect);
                let socket = activity.observe(deadlines.ping_interval, opening).await?;
                Ok(Box::new(socket) as Box<dyn ClientSocket>)
            })
        });
        (channel, activity)
    }

    /// Connects to the address of `endpoint`.
    // Boxed: as an `async fn`, the HTTP/2 client would be compiled again in every calling crate.
    pub fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> BoxFuture<'a, Result<Channel, Error>> {
        Box::pin(async move {
            let (endpoint, deadline) = take_connect_timeout(endpoint);
            endpoint.connect_with_connector(self.connector(deadline)).await
        })
    }

    /// Returns a channel that connects with its first call, and again after an error.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        let (endpoint, deadline) = take_connect_timeout(endpoint);
        endpoint.connect_with_connector_lazy(self.connector(deadline))
    }

    /// Opens a stream of bytes to `HOST:PORT`, without a timeout.
    pub fn open<'a>(
        &'a self,
        address: &'a str,
        version: HttpVersion,
    ) -> BoxFuture<'a, io::Result<MaybeTlsStream<ByteStream>>> {
        Box::pin(async move {
            let targets = self.look_up(address).await?;
            self.handshake(address, &targets, version).await
        })
    }

    /// Opens a stream for HTTP/2, with a `deadline` for its handshakes.
    async fn open_in_time(
        &self,
        address: &str,
        deadline: Duration,
    ) -> io::Result<MaybeTlsStream<ByteStream>> {
        let handshake = |targets: Vec<SocketAddr>| -> BoxFuture<'static, _> {
            let dialer = self.clone();
            let address = address.to_owned();
            Box::pin(async move { dialer.handshake(&address, &targets, HttpVersion::Http2).await })
        };
        open_in_time(address, deadline, self.look_up(address), handshake).await
    }

    async fn look_up(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        match self {
            Self::Tcp | Self::Tls(_) => look_up(address).await,
            Self::Local(_) => Ok(Vec::new()),
        }
    }

    async fn handshake(
        &self,
        address: &str,
        targets: &[SocketAddr],
        version: HttpVersion,
    ) -> io::Result<MaybeTlsStream<ByteStream>> {
        match self {
            Self::Tcp => connect_tcp(targets).await.map(MaybeTlsStream::plain),
            Self::Local(network) => {
                Ok(MaybeTlsStream::plain(ByteStream::Local(network.connect(address).await?)))
            }
            Self::Tls(tls) => tls.open(address, targets, version).await,
        }
    }

    fn connector(
        &self,
        deadline: Duration,
    ) -> impl Service<
        Uri,
        Response = TokioIo<MaybeTlsStream<ByteStream>>,
        Error = io::Error,
        Future: Send + 'static,
    > + Send
    + use<> {
        let dialer = self.clone();
        service_fn(move |uri: Uri| {
            let dialer = dialer.clone();
            async move {
                let address = match uri.authority() {
                    Some(host) if host.port().is_none() && !dialer.is_local() => {
                        format!("{host}:{HTTP_PORT}")
                    }
                    authority => authority.map(ToString::to_string).unwrap_or_default(),
                };
                dialer.open_in_time(&address, deadline).await.map(TokioIo::new)
            }
        })
    }

    /// True if connections stay within this process.
    pub fn is_local(&self) -> bool {
        matches!(self, Self::Local(_))
    }

    /// Returns mode and certificates; `None` without TLS.
    pub fn tls_status(&self) -> Option<TlsStatus> {
        match self {
            Self::Tls(tls) => Some(tls.status()),
            Self::Tcp | Self::Local(_) => None,
        }
    }

    /// Returns an address of the cluster as a URL for clients: with `https` if TLS is required.
    pub fn url(&self, address: &str) -> String {
        let bare = without_scheme(address);
        match self {
            Self::Tls(tls) if tls.mode() == TlsMode::Required => format!("https://{bare}"),
            _ => format!("http://{bare}"),
        }
    }

    /// Removes `https://` and a trailing slash from an address, if this dialer speaks TLS. For
    /// other dialers the scheme stays, so that the address is refused.
    pub fn strip_https<'a>(&self, address: &'a str) -> &'a str {
        match (self, address.trim().split_once("://")) {
            (Self::Tls(_), Some((scheme, bare))) if scheme.eq_ignore_ascii_case("https") => {
                bare.strip_suffix('/').unwrap_or(bare)
            }
            _ => address,
        }
    }
}

/// Separates an endpoint from its connect timeout, under which tonic would put the name lookup too.
fn take_connect_timeout(endpoint: &Endpoint) -> (Endpoint, Duration) {
    let deadline = endpoint.get_connect_timeout().unwrap_or(OPEN_TIME_MAX);
    (endpoint.clone().connect_timeout(OPEN_TIME_MAX), deadline)
}

/// Returns an address or a URL as host and port.
pub fn without_scheme(address: &str) -> &str {
    address.split_once("://").map_or(address, |(_, bare)| bare).trim_end_matches('/')
}
