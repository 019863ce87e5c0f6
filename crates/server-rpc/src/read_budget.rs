//! Read budget of a connection: limits the bytes it reads before its requests run.
//!
//! A connection is one task, which parses the arriving bytes into requests; each request is a task
//! of its own on the same thread. Under a steady flow the first task would stay busy until its
//! flow-control window is full, with some megabytes per connection that no memory limit accounts
//! for. So a connection reads a limited number of bytes per poll, and then its requests run.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures_util::future::poll_fn;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::authority_mask::AuthorityMask;
use crate::limits::READ_BUDGET;

/// Socket of a connection that reads a limited number of bytes per poll.
pub(crate) struct BudgetedSocket<S> {
    stream: S,
    /// Bytes read during the current poll.
    read: Arc<AtomicUsize>,
    /// First bytes of the connection.
    first_bytes: FirstBytes,
    /// Set on ports for the clients of etcd.
    pub(crate) mask: Option<AuthorityMask>,
}

/// Summary of the first bytes of a connection. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct FirstBytes(Arc<FirstBytesState>);

#[derive(Default)]
struct FirstBytesState {
    is_tls: AtomicBool,
    /// Number of bytes, counted until they could be the preface.
    count: AtomicUsize,
}

impl FirstBytes {
    /// Size of the preface of HTTP/2.
    const PREFACE_SIZE: usize = 24;

    /// True when the client speaks TLS.
    pub(crate) fn is_tls(&self) -> bool {
        self.0.is_tls.load(Ordering::Relaxed)
    }

    /// True once there are enough bytes to tell the version of HTTP. Its timeouts apply from then
    /// on.
    pub(crate) fn has_preface(&self) -> bool {
        self.0.count.load(Ordering::Relaxed) >= Self::PREFACE_SIZE
    }

    fn record(&self, bytes: &[u8]) {
        if !self.has_preface() && self.0.count.fetch_add(bytes.len(), Ordering::Relaxed) == 0 {
            // A TLS handshake record, of any version.
            self.0.is_tls.store(bytes.starts_with(&[0x16, 3]), Ordering::Relaxed);
        }
    }
}

impl<S> BudgetedSocket<S> {
    /// Returns the summary of the first bytes.
    pub(crate) fn first_bytes(&self) -> FirstBytes {
        self.first_bytes.clone()
    }
}

/// Runs `serve` on the socket; each poll starts with a full budget.
pub(crate) async fn with_read_budget<S, T>(
    stream: S,
    serve: impl AsyncFnOnce(BudgetedSocket<S>) -> T,
) -> T {
    let read = Arc::<AtomicUsize>::default();
    let mut serve = pin!(serve(BudgetedSocket {
        stream,
        read: read.clone(),
        first_bytes: FirstBytes::default(),
        mask: None
    }));
    poll_fn(|context| {
        read.store(0, Ordering::Relaxed);
        serve.as_mut().poll(context)
    })
    .await
}

impl<S: AsyncRead + Unpin> AsyncRead for BudgetedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.read.load(Ordering::Relaxed) >= READ_BUDGET {
            // Polled again after the tasks that are ready now.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.read.fetch_add(buffer.filled().len() - before, Ordering::Relaxed);
        self.first_bytes.record(&buffer.filled()[before..]);
        self.mask.iter_mut().for_each(|mask| mask.apply(&mut buffer.filled_mut()[before..]));
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BudgetedSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Stream with endless input.
    struct EndlessStream;

    impl AsyncRead for EndlessStream {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            buffer.initialize_unfilled();
            buffer.advance(buffer.remaining());
            Poll::Ready(Ok(()))
        }
    }

    #[test]
    fn a_busy_connection_lets_other_tasks_run() {
        const CHUNK: usize = 1000;
        let chunks = AtomicUsize::new(0);
        let mut serve = pin!(with_read_budget(EndlessStream, async |mut socket| {
            for _ in 0..10_000 {
                let read = poll_fn(|context| {
                    let mut chunk = [0; CHUNK];
                    Pin::new(&mut socket).poll_read(context, &mut ReadBuf::new(&mut chunk))
                });
                read.await.expect("there is more");
                chunks.fetch_add(1, Ordering::Relaxed);
            }
        }));
        for turn in 1..=3 {
            let polled = serve.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            assert!(polled.is_pending(), "it must yield");
            assert_eq!(chunks.load(Ordering::Relaxed), turn * READ_BUDGET.div_ceil(CHUNK));
        }
    }
}
