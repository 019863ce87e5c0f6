//! Signs of progress on the connection of a channel, for deadlines that measure silence.
//!
//! A response shows its progress by its bytes. So does a request, indirectly: its receiver sends
//! pings or flow-control credit while it arrives. Writes prove nothing: buffers take megabytes.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, timeout};

use crate::runtime;

/// Number of checks in a period of silence. A deadline is late by at most one of them.
const CHECKS_PER_SILENCE: u32 = 10;

/// Activity of the connections of one channel.
#[derive(Debug, Default)]
pub struct ChannelActivity {
    received: AtomicU64,
    is_opening: AtomicBool,
}

impl ChannelActivity {
    /// Returns the number of bytes that the server has sent, without its answers to keepalive
    /// pings: it gives those even when all calls hang.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Awaits `work`; `None` after a period of `silence` in which nothing was received. Opening a
    /// connection has deadlines of its own, and does not count.
    ///
    /// NB: the bytes of any call count, so this suits a channel with few calls.
    pub async fn unless_silent<T>(
        &self,
        silence: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        let mut silent_checks = 0;
        while silent_checks < CHECKS_PER_SILENCE {
            let before = self.received();
            if let Ok(output) = timeout(silence / CHECKS_PER_SILENCE, &mut work).await {
                return Some(output);
            }
            let is_active = self.received() > before || self.is_opening.load(Ordering::Relaxed);
            silent_checks = if is_active { 0 } else { silent_checks + 1 };
        }
        None
    }

    /// Opens a socket whose reads are counted. It gets a ping after a silence of `ping_interval`.
    pub(crate) async fn observe<S>(
        self: Arc<Self>,
        ping_interval: Duration,
        opening: impl Future<Output = io::Result<S>>,
    ) -> io::Result<ObservedSocket<S>> {
        self.is_opening.store(true, Ordering::Relaxed);
        let socket = opening.await;
        self.is_opening.store(false, Ordering::Relaxed);
        let last_read = runtime::instant();
        Ok(ObservedSocket { socket: socket?, activity: self, ping_interval, last_read })
    }
}

/// Socket that counts what it reads.
pub(crate) struct ObservedSocket<S> {
    socket: S,
    activity: Arc<ChannelActivity>,
    ping_interval: Duration,
    last_read: Instant,
}

impl<S> ObservedSocket<S> {
    fn on_read(&mut self, size: usize, now: Instant) {
        // The first bytes after a longer silence answer a ping. Data goes on after them.
        if now - self.last_read < self.ping_interval {
            self.activity.received.fetch_add(size as u64, Ordering::Relaxed);
        }
        self.last_read = now;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ObservedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        self.on_read(buffer.filled().len() - before, runtime::instant());
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ObservedSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, parts)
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

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn, ready};

    use super::*;

    const INTERVAL: Duration = Duration::from_millis(400);
    const SILENCE: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn answers_to_pings_are_no_activity() {
        let activity = Arc::new(ChannelActivity::default());
        let mut socket = activity.clone().observe(INTERVAL, ready(Ok(()))).await.unwrap();
        for _ in 0..3 {
            socket.on_read(17, socket.last_read + INTERVAL);
        }
        assert_eq!(activity.received(), 0);
        socket.on_read(13, socket.last_read + INTERVAL / 2);
        assert_eq!(activity.received(), 13);
    }

    /// Returns work that never wakes its task, and ends once timeouts have polled it many times.
    fn slow_work(mut on_poll: impl FnMut()) -> impl Future<Output = ()> {
        let mut polls = 0..5 * CHECKS_PER_SILENCE;
        poll_fn(move |_| {
            on_poll();
            if polls.next().is_some() { Poll::Pending } else { Poll::Ready(()) }
        })
    }

    #[tokio::test]
    async fn work_is_cut_off_only_by_silence() {
        let activity = ChannelActivity::default();
        let receiving = slow_work(|| _ = activity.received.fetch_add(1, Ordering::Relaxed));
        assert_eq!(activity.unless_silent(SILENCE, receiving).await, Some(()));
        assert_eq!(activity.unless_silent(SILENCE, slow_work(|| {})).await, None);
    }

    #[tokio::test]
    async fn opening_a_connection_is_no_silence() {
        let activity = Arc::new(ChannelActivity::default());
        tokio::select! {
            biased;
            _ = activity.clone().observe(INTERVAL, pending::<io::Result<()>>()) => unreachable!(),
            done = activity.unless_silent(SILENCE, slow_work(|| {})) => assert_eq!(done, Some(())),
        }
    }
}
