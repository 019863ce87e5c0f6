//! Detection of a client that cannot complete the admitted requests before the waiting ones.
//!
//! A proxy may give its own client one window for all streams, as Go's HTTP/2 server does. The
//! streams that wait here fill it, and the admitted ones get no more bytes. So once those are
//! silent, the waiting requests of the connection are read too, or else refused.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::Moment;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::limits::{PROGRESS_SIZE_MIN, TRANSFER_CHECK_INTERVAL};

/// Progress of all unfinished requests of a connection. On a slow link each of them is silent for
/// long, but together they are not.
#[derive(Default)]
pub(crate) struct Uploads {
    /// Bytes since the latest progress.
    received: AtomicU64,
    checks: Mutex<Checks>,
    is_silent: Notify,
}

#[derive(Default)]
struct Checks {
    latest: Option<Moment>,
    silence: Duration,
    has_been_silent: bool,
}

impl Uploads {
    /// Counts a chunk that continues a request.
    pub(crate) fn count(&self, size: usize) {
        self.received.fetch_add(size as u64, Ordering::Relaxed);
    }

    /// Checks the progress, at most once per interval. Requests call it while they expect bytes.
    pub(crate) fn check(&self, now: Moment) {
        let mut checks = self.checks();
        if checks.latest.is_some_and(|latest| now.since(latest) < TRANSFER_CHECK_INTERVAL) {
            return;
        }
        checks.latest = Some(now);
        if self.received.load(Ordering::Relaxed) >= PROGRESS_SIZE_MIN as u64 {
            self.received.store(0, Ordering::Relaxed);
            checks.silence = Duration::ZERO;
        } else {
            checks.silence += TRANSFER_CHECK_INTERVAL;
            checks.has_been_silent = true;
            self.is_silent.notify_waiters();
        }
    }

    /// Resolves at the next check that finds no progress.
    pub(super) fn next_silent_check(&self) -> Notified<'_> {
        self.is_silent.notified()
    }

    /// Returns the length of the silence at the latest check.
    pub(super) fn silence(&self) -> Duration {
        self.checks().silence
    }

    /// Returns true if any check has found no progress. Later bursts need not wait for one then.
    pub(super) fn have_been_silent(&self) -> bool {
        self.checks().has_been_silent
    }

    fn checks(&self) -> MutexGuard<'_, Checks> {
        self.checks.lock().expect("no check panics")
    }
}
