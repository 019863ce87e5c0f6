//! Opening of connections.

use std::io;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use kiva_http2::{ClientSocket, Http2Channel, Http2Settings};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint, Error, Uri};
use tower::{Service, service_fn};

use crate::deadlines::ConnectionDeadlines;
use crate::listener::ByteStream;
use crate::local::LocalNetwork;
use crate::tls::{ClientTls, HttpVersion, MaybeTlsStream, TlsCredentials, TlsMode, TlsStatus};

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
        let keepalive = Some(deadlines.keepalive());
        let target = (self.clone(), address.to_owned());
        Http2Channel::new(
            address,
            Http2Settings { keepalive, ..Http2Settings::CLIENT },
            move || {
                let (dialer, address) = target.clone();
                Box::pin(async move {
                    let opened =
                        timeout(deadlines.connect, dialer.open(&address, HttpVersion::Http2));
                    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "connect timed out");
                    Ok(Box::new(opened.await.map_err(late)??) as Box<dyn ClientSocket>)
                })
            },
        )
    }

    /// Connects to the address of `endpoint`.
    // Boxed: as an `async fn`, the HTTP/2 client would be compiled again in every calling crate.
    pub fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> BoxFuture<'a, Result<Channel, Error>> {
        Box::pin(async move {
            match self {
                Self::Tcp => endpoint.connect().await,
                _ => endpoint.connect_with_connector(self.connector()).await,
            }
        })
    }

    /// Returns a channel that connects with its first call, and again after an error.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        match self {
            Self::Tcp => endpoint.connect_lazy(),
            _ => endpoint.connect_with_connector_lazy(self.connector()),
        }
    }

    /// Opens a stream of bytes to `HOST:PORT`, without a timeout.
    pub fn open<'a>(
        &'a self,
        address: &'a str,
        version: HttpVersion,
    ) -> BoxFuture<'a, io::Result<MaybeTlsStream<ByteStream>>> {
        Box::pin(async move {
            match self {
                Self::Tcp => connect_tcp(address).await.map(MaybeTlsStream::plain),
                Self::Local(network) => {
                    Ok(MaybeTlsStream::plain(ByteStream::Local(network.connect(address).await?)))
                }
                Self::Tls(tls) => tls.open(address, version).await,
            }
        })
    }

    fn connector(
        &self,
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
                let address = uri.authority().map_or("", |authority| authority.as_str());
                dialer.open(address, HttpVersion::Http2).await.map(TokioIo::new)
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

/// Opens a socket that sends small writes at once.
pub(crate) async fn connect_tcp(address: &str) -> io::Result<ByteStream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(ByteStream::Tcp(socket))
}

/// Returns an address or a URL as host and port.
pub fn without_scheme(address: &str) -> &str {
    address.split_once("://").map_or(address, |(_, bare)| bare).trim_end_matches('/')
}
