//! Stream of bytes with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use super::error::explain;

/// Connection that may be encrypted. Written bytes are sent for certain only by a flush.
#[derive(Debug)]
pub struct MaybeTlsStream<S>(Encryption<S>);

#[derive(Debug)]
enum Encryption<S> {
    Plain(S),
    /// Boxed, so that a plain connection does not pay for its kilobyte.
    Tls(Box<TlsStream<S>>),
}

impl<S> MaybeTlsStream<S> {
    /// Wraps a connection without TLS.
    pub fn plain(stream: S) -> Self {
        Self(Encryption::Plain(stream))
    }

    pub(super) fn tls(stream: impl Into<TlsStream<S>>) -> Self {
        Self(Encryption::Tls(Box::new(stream.into())))
    }

    /// True if the connection is encrypted.
    pub fn is_tls(&self) -> bool {
        matches!(self.0, Encryption::Tls(_))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for MaybeTlsStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Encryption::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Encryption::Tls(stream) => Pin::new(stream).poll_read(context, buffer).map_err(explain),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for MaybeTlsStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Encryption::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Encryption::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Encryption::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Encryption::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.0 {
            Encryption::Plain(stream) => stream.is_write_vectored(),
            Encryption::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Encryption::Plain(stream) => Pin::new(stream).poll_flush(context),
            Encryption::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Encryption::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Encryption::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
