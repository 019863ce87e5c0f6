//! Accepting of connections.

use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::select_all;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::dialer::Dialer;
use crate::local::LocalListener;
use crate::tls::ServerTls;

/// Stand-in for the address of a Unix socket.
const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Bound addresses of a server.
#[derive(Debug)]
pub enum Listener {
    /// Sockets of the system, with or without TLS. The handshake is left to the server, which
    /// performs it on the thread that serves the connection.
    Sockets(Vec<BoundSocket>, Option<Arc<ServerTls>>),
    /// Address within this process.
    Local(LocalListener),
}

/// Listening socket of the system.
#[derive(Debug)]
pub enum BoundSocket {
    /// TCP port.
    Tcp(std::net::TcpListener),
    /// Unix domain socket.
    Unix(std::os::unix::net::UnixListener),
}

impl From<std::net::TcpListener> for Listener {
    fn from(listener: std::net::TcpListener) -> Self {
        Self::Sockets(vec![BoundSocket::Tcp(listener)], None)
    }
}

impl From<LocalListener> for Listener {
    fn from(listener: LocalListener) -> Self {
        Self::Local(listener)
    }
}

impl Listener {
    /// Adds TLS to a socket. An address within the process needs none, and is returned as it is.
    #[must_use]
    pub fn with_tls(self, tls: ServerTls) -> Self {
        match self {
            Self::Sockets(sockets, _) => Self::Sockets(sockets, Some(Arc::new(tls))),
            Self::Local(_) => self,
        }
    }

    /// Returns the settings of TLS, if the listener has it.
    pub fn tls(&self) -> Option<&Arc<ServerTls>> {
        match self {
            Self::Sockets(_, tls) => tls.as_ref(),
            Self::Local(_) => None,
        }
    }

    /// Returns the address that clients dial: that of the first socket, if it has one.
    pub fn address(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Sockets(sockets, _) => match sockets.first() {
                Some(BoundSocket::Tcp(listener)) => listener.local_addr(),
                _ => Ok(NO_ADDRESS),
            },
            Self::Local(listener) => Ok(listener.address()),
        }
    }

    /// Returns a dialer that reaches this listener and its neighbours.
    pub fn dialer(&self) -> Dialer {
        match self {
            Self::Sockets(_, None) => Dialer::Tcp,
            Self::Sockets(_, Some(tls)) => Dialer::Tls(tls.outgoing.clone()),
            Self::Local(listener) => Dialer::Local(listener.network().clone()),
        }
    }

    /// Begins to accept connections. Must be called within a tokio runtime, which then owns the
    /// socket.
    pub fn into_acceptor(self) -> io::Result<Acceptor> {
        let register = |socket| match socket {
            BoundSocket::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                TcpListener::from_std(listener).map(AcceptorKind::Tcp)
            }
            BoundSocket::Unix(listener) => {
                listener.set_nonblocking(true)?;
                UnixListener::from_std(listener).map(AcceptorKind::Unix)
            }
        };
        Ok(Acceptor(match self {
            Self::Sockets(sockets, _) => {
                sockets.into_iter().map(register).collect::<Result<_, _>>()?
            }
            Self::Local(listener) => vec![AcceptorKind::Local(listener)],
        }))
    }
}

/// Listener that accepts connections. It has at least one address.
#[derive(Debug)]
pub struct Acceptor(Vec<AcceptorKind>);

#[derive(Debug)]
enum AcceptorKind {
    Tcp(TcpListener),
    Unix(UnixListener),
    Local(LocalListener),
}

impl Acceptor {
    /// Waits for the next connection.
    pub async fn accept(&mut self) -> io::Result<ByteStream> {
        // A busy address must not starve the others.
        self.0.rotate_left(1);
        select_all(self.0.iter_mut().map(|it| Box::pin(it.accept()))).await.0
    }
}

impl AcceptorKind {
    async fn accept(&mut self) -> io::Result<ByteStream> {
        Ok(match self {
            Self::Tcp(listener) => ByteStream::Tcp(listener.accept().await?.0),
            Self::Unix(listener) => ByteStream::Unix(listener.accept().await?.0),
            Self::Local(listener) => ByteStream::Local(listener.accept().await?),
        })
    }
}

/// One end of a connection.
#[derive(Debug)]
pub enum ByteStream {
    /// Socket of the system.
    Tcp(TcpStream),
    /// Unix domain socket.
    Unix(UnixStream),
    /// Memory of this process.
    Local(DuplexStream),
}

/// Connection on its way to another runtime. A tokio socket belongs to the runtime that created it;
/// the standard type can move.
#[derive(Debug)]
pub enum DetachedStream {
    /// Socket of the system.
    Tcp(std::net::TcpStream),
    /// Unix domain socket.
    Unix(std::os::unix::net::UnixStream),
    /// Memory of this process.
    Local(DuplexStream),
}

impl ByteStream {
    /// Detaches the connection from its runtime, and sets the options of its socket.
    pub fn detach(self) -> io::Result<DetachedStream> {
        Ok(match self {
            Self::Tcp(stream) => {
                crate::socket::configure(&stream)?;
                DetachedStream::Tcp(stream.into_std()?)
            }
            Self::Unix(stream) => DetachedStream::Unix(stream.into_std()?),
            Self::Local(stream) => DetachedStream::Local(stream),
        })
    }

    /// Waits for the first byte, and returns true if it begins a TLS handshake. The byte is not
    /// consumed. On a Unix socket with TLS every client is taken to speak it.
    pub async fn begins_with_tls(&self) -> io::Result<bool> {
        const HANDSHAKE_RECORD: u8 = 0x16;
        let Self::Tcp(stream) = self else { return Ok(matches!(self, Self::Unix(_))) };
        let mut first = [0];
        match stream.peek(&mut first).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(first == [HANDSHAKE_RECORD]),
        }
    }

    /// Returns the addresses of the client and of this server; `None` for connections within the
    /// process and after a disconnect.
    pub fn addresses(&self) -> Option<(SocketAddr, SocketAddr)> {
        match self {
            Self::Tcp(stream) => stream.peer_addr().ok().zip(stream.local_addr().ok()),
            // Logs name the clients of a Unix socket by this address.
            Self::Unix(_) => Some((NO_ADDRESS, NO_ADDRESS)),
            Self::Local(_) => None,
        }
    }
}

impl DetachedStream {
    /// Attaches the connection to the current runtime.
    pub fn attach(self) -> io::Result<ByteStream> {
        Ok(match self {
            Self::Tcp(stream) => ByteStream::Tcp(TcpStream::from_std(stream)?),
            Self::Unix(stream) => ByteStream::Unix(UnixStream::from_std(stream)?),
            Self::Local(stream) => ByteStream::Local(stream),
        })
    }
}

impl AsyncRead for ByteStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Unix(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Local(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for ByteStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Local(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Unix(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Local(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tcp(stream) => stream.is_write_vectored(),
            Self::Unix(stream) => stream.is_write_vectored(),
            Self::Local(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(context),
            Self::Unix(stream) => Pin::new(stream).poll_flush(context),
            Self::Local(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Local(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
