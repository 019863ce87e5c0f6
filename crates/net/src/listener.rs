//! Accepting of connections.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

use crate::dialer::Dialer;
use crate::local::LocalListener;
use crate::tls::ServerTls;

/// Bound address of a server.
#[derive(Debug)]
pub enum Listener {
    /// Socket of the system.
    Tcp(std::net::TcpListener),
    /// Address within this process.
    Local(LocalListener),
    /// Socket of the system with TLS. The handshake is left to the server, which performs it on
    /// the thread that serves the connection.
    Tls(std::net::TcpListener, Arc<ServerTls>),
}

impl From<std::net::TcpListener> for Listener {
    fn from(listener: std::net::TcpListener) -> Self {
        Self::Tcp(listener)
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
            Self::Tcp(listener) | Self::Tls(listener, _) => Self::Tls(listener, Arc::new(tls)),
            Self::Local(_) => self,
        }
    }

    /// Returns the settings of TLS, if the listener has it.
    pub fn tls(&self) -> Option<&Arc<ServerTls>> {
        match self {
            Self::Tls(_, tls) => Some(tls),
            Self::Tcp(_) | Self::Local(_) => None,
        }
    }

    /// Returns the address that clients dial.
    pub fn address(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) | Self::Tls(listener, _) => listener.local_addr(),
            Self::Local(listener) => Ok(listener.address()),
        }
    }

    /// Returns a dialer that reaches this listener and its neighbours.
    pub fn dialer(&self) -> Dialer {
        match self {
            Self::Tcp(_) => Dialer::Tcp,
            Self::Tls(_, tls) => Dialer::Tls(tls.outgoing.clone()),
            Self::Local(listener) => Dialer::Local(listener.network().clone()),
        }
    }

    /// Begins to accept connections. Must be called within a tokio runtime, which then owns the
    /// socket.
    pub fn into_acceptor(self) -> io::Result<Acceptor> {
        Ok(Acceptor(match self {
            Self::Tcp(listener) | Self::Tls(listener, _) => {
                listener.set_nonblocking(true)?;
                AcceptorKind::Tcp(TcpListener::from_std(listener)?)
            }
            Self::Local(listener) => AcceptorKind::Local(listener),
        }))
    }
}

/// Listener that accepts connections.
#[derive(Debug)]
pub struct Acceptor(AcceptorKind);

#[derive(Debug)]
enum AcceptorKind {
    Tcp(TcpListener),
    Local(LocalListener),
}

impl Acceptor {
    /// Waits for the next connection.
    pub async fn accept(&mut self) -> io::Result<ByteStream> {
        match &mut self.0 {
            AcceptorKind::Tcp(listener) => Ok(ByteStream::Tcp(listener.accept().await?.0)),
            AcceptorKind::Local(listener) => Ok(ByteStream::Local(listener.accept().await?)),
        }
    }
}

/// One end of a connection.
#[derive(Debug)]
pub enum ByteStream {
    /// Socket of the system.
    Tcp(TcpStream),
    /// Memory of this process.
    Local(DuplexStream),
}

/// Connection on its way to another runtime. A tokio socket belongs to the runtime that created it;
/// the standard type can move.
#[derive(Debug)]
pub enum DetachedStream {
    /// Socket of the system.
    Tcp(std::net::TcpStream),
    /// Memory of this process.
    Local(DuplexStream),
}

impl ByteStream {
    /// Detaches the connection from its runtime. Small writes are sent at once from here on.
    pub fn detach(self) -> io::Result<DetachedStream> {
        Ok(match self {
            Self::Tcp(stream) => {
                stream.set_nodelay(true)?;
                DetachedStream::Tcp(stream.into_std()?)
            }
            Self::Local(stream) => DetachedStream::Local(stream),
        })
    }

    /// Waits for the first byte, and returns true if it begins a TLS handshake. The byte is not
    /// consumed.
    pub async fn begins_with_tls(&self) -> io::Result<bool> {
        const HANDSHAKE_RECORD: u8 = 0x16;
        let Self::Tcp(stream) = self else { return Ok(false) };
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
            Self::Local(_) => None,
        }
    }
}

impl DetachedStream {
    /// Attaches the connection to the current runtime.
    pub fn attach(self) -> io::Result<ByteStream> {
        Ok(match self {
            Self::Tcp(stream) => ByteStream::Tcp(TcpStream::from_std(stream)?),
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
            Self::Local(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tcp(stream) => stream.is_write_vectored(),
            Self::Local(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(context),
            Self::Local(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Local(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
