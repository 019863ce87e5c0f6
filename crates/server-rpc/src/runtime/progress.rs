//! Progress of a connection's transfers. Their deadlines measure silence, not duration, so a slow
//! link is never cut off.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::{
    CONTENDED_TRANSFER_TIMEOUT, PROGRESS_SIZE_MIN, SHUTDOWN_GRACE, TRANSFER_CHECK_INTERVAL,
};
use crate::memory::connection::ConnectionMemory;

/// Checks for which an overdue connection stays open. Stalled streams silence the socket too, and
/// their reset may be enough.
const OVERDUE_CHECKS_MAX: u32 = 2;

/// Socket that counts its bytes in the account of its connection.
pub(super) struct CountedSocket<S> {
    pub(super) socket: S,
    pub(super) memory: Arc<ConnectionMemory>,
}

/// Time for which a count of bytes has hardly grown.
struct Silence {
    bytes: u64,
    duration: Duration,
}

/// Resolves when the socket takes no bytes, while unread responses hold memory that others need.
/// Only the end of the connection frees it then.
///
/// At each check `check_streams` gets the number of checks for which one stream may be stalled.
pub(super) async fn unread_responses(memory: &ConnectionMemory, check_streams: impl Fn(u32)) {
    let sent = || memory.bytes_sent.load(Ordering::Relaxed);
    loop {
        memory.until_unread().await;
        let mut silence = Silence::new(sent());
        let mut overdue_checks = 0;
        while memory.has_unread_responses() {
            memory.clock().sleep(TRANSFER_CHECK_INTERVAL).await;
            silence.check(sent());
            let timeout = memory.read_timeout();
            let is_overdue = timeout
                .is_some_and(|timeout| silence.duration >= timeout.max(CONTENDED_TRANSFER_TIMEOUT));
            overdue_checks = if is_overdue { overdue_checks + 1 } else { 0 };
            if overdue_checks > OVERDUE_CHECKS_MAX {
                return;
            }
            let checks = |timeout: Duration| timeout.div_duration_f64(TRANSFER_CHECK_INTERVAL);
            check_streams(timeout.map_or(u32::MAX, |timeout| checks(timeout) as u32));
            // The owner of the streams shares this task, and runs before it.
            tokio::task::yield_now().await;
        }
    }
}

/// Resolves when no large request or response has moved for [`SHUTDOWN_GRACE`].
pub(super) async fn end_of_transfers(memory: &ConnectionMemory) {
    let moved = || {
        memory.bytes_sent.load(Ordering::Relaxed) + memory.bytes_received.load(Ordering::Relaxed)
    };
    let mut silence = Silence::new(moved());
    while silence.duration < SHUTDOWN_GRACE {
        memory.clock().sleep(TRANSFER_CHECK_INTERVAL).await;
        // A stream of small messages may go on for ever.
        silence.check(if memory.has_transfer() { moved() } else { silence.bytes });
    }
}

impl Silence {
    fn new(bytes: u64) -> Self {
        Self { bytes, duration: Duration::ZERO }
    }

    /// Takes the count after an interval.
    fn check(&mut self, bytes: u64) {
        if bytes - self.bytes >= PROGRESS_SIZE_MIN as u64 {
            *self = Self::new(bytes);
        } else {
            self.duration += TRANSFER_CHECK_INTERVAL;
        }
    }
}

impl<S> CountedSocket<S> {
    fn count_sent(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(size)) = written {
            self.memory.bytes_sent.fetch_add(size as u64, Ordering::Relaxed);
        }
        written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CountedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(context, buffer);
        if let size @ 1.. = buffer.filled().len() - before {
            self.memory.bytes_received.fetch_add(size as u64, Ordering::Relaxed);
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountedSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.count_sent(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(context, slices);
        self.count_sent(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
