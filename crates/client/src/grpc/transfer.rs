//! Deadlines of calls to a store, which stand still while a slow link transfers large messages.
//!
//! Bytes on a connection do not show that a call makes progress: on a busy one they belong to
//! other calls, and a hung call must still time out. But there, answers are completed all the time.
//! So a connection is sampled, and counts as transferring if bytes have arrived and no answer has.
//! Many bytes are a part of a large response. Few are the signs of life of a store that is
//! receiving, which count only for calls that have large requests ahead of them, or are one.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kiva_base::{Clock, IgnorePoison, Moment};
use kiva_net::ChannelActivity;

/// Interval of the samples, and of the timeout checks.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Bytes in a sample from which they are part of a response: a packet, and far more than the frames
/// of flow control.
const DOWNLOAD_SIZE_MIN: u64 = 1024;

/// Size from which a request is large. Smaller ones cost no bookkeeping.
const UPLOAD_SIZE_MIN: usize = 4 * 1024;

/// Slowest upload on one connection in bytes per second: a link of 3 Mbit/s, shared by the
/// connections to five stores. It ends the wait for a store that receives, and never answers.
const UPLOAD_RATE_MIN: u64 = 16 * 1024;

/// Observer of the transfers on one connection.
pub(super) struct TransferMonitor {
    activity: Arc<ChannelActivity>,
    clock: Arc<dyn Clock>,
    /// Size of the large requests without an answer.
    upload_bytes: Arc<AtomicU64>,
    /// True if an answer was completed since the last sample.
    has_answer: AtomicBool,
    last_sample: Mutex<TransferSample>,
}

/// State of a connection at a moment.
#[derive(Clone, Copy, Default)]
pub(super) struct TransferSample {
    taken: Moment,
    received: u64,
    /// Last moment at which a large response was arriving.
    download: Moment,
    /// Last moment at which anything was arriving, without completing an answer.
    sign_of_life: Moment,
}

/// Deadline of one call. It must be dropped when the call ends.
pub(super) struct CallDeadline {
    began: Moment,
    timeout: Duration,
    /// Moment by which the slowest link has delivered the request, and those ahead of it.
    delivered_by: Moment,
    _upload: Option<PendingUpload>,
}

/// Share of a request in [`TransferMonitor::upload_bytes`].
struct PendingUpload {
    total: Arc<AtomicU64>,
    size: u64,
}

impl TransferMonitor {
    pub(super) fn new(activity: Arc<ChannelActivity>, clock: Arc<dyn Clock>) -> Self {
        Self {
            activity,
            clock,
            upload_bytes: Arc::default(),
            has_answer: AtomicBool::new(false),
            last_sample: Mutex::default(),
        }
    }

    /// Returns the deadline of a call that begins now, with a request of `size` bytes.
    pub(super) fn begin_call(&self, size: usize, timeout: Duration) -> CallDeadline {
        let upload = (size >= UPLOAD_SIZE_MIN).then(|| {
            self.upload_bytes.fetch_add(size as u64, Ordering::Relaxed);
            PendingUpload { total: self.upload_bytes.clone(), size: size as u64 }
        });
        let began = self.clock.now();
        let upload_ms = self.upload_bytes.load(Ordering::Relaxed) * 1_000 / UPLOAD_RATE_MIN;
        let delivered_by = began + Duration::from_millis(upload_ms);
        CallDeadline { began, timeout, delivered_by, _upload: upload }
    }

    /// Notes that an answer has arrived completely.
    pub(super) fn on_answer(&self) {
        self.has_answer.store(true, Ordering::Relaxed);
    }

    /// Returns the newest sample, after taking one if that is due.
    pub(super) fn sample(&self, now: Moment) -> TransferSample {
        self.sample_with(now, self.activity.received())
    }

    /// Awaits a call of its own with a request of `size` bytes; `None` after its deadline.
    pub(super) async fn in_time<T>(
        &self,
        size: usize,
        timeout: Duration,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let deadline = self.begin_call(size, timeout);
        let mut call = pin!(call);
        let mut remaining = timeout;
        while !remaining.is_zero() {
            if let Ok(answer) =
                tokio::time::timeout(remaining.min(SAMPLE_INTERVAL), &mut call).await
            {
                self.on_answer();
                return Some(answer);
            }
            let now = self.clock.now();
            remaining = deadline.due(&self.sample(now)).since(now);
        }
        None
    }

    fn sample_with(&self, now: Moment, received: u64) -> TransferSample {
        let mut last = self.last_sample.lock().ignore_poison();
        if now.since(last.taken) < SAMPLE_INTERVAL {
            return *last;
        }
        let arrived = received.saturating_sub(last.received);
        let has_answer = self.has_answer.swap(false, Ordering::Relaxed);
        if arrived > 0 && !has_answer {
            last.sign_of_life = now;
            if arrived >= DOWNLOAD_SIZE_MIN {
                last.download = now;
            }
        }
        last.taken = now;
        last.received = received;
        *last
    }
}

impl CallDeadline {
    /// Returns the moment at which the call times out, unless a later sample shows a transfer.
    pub(super) fn due(&self, sample: &TransferSample) -> Moment {
        let upload = sample.sign_of_life.min(self.delivered_by);
        self.began.max(sample.download).max(upload) + self.timeout
    }
}

impl Drop for PendingUpload {
    fn drop(&mut self) {
        self.total.fetch_sub(self.size, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::ManualClock;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const MIB: usize = 1024 * 1024;
    /// Size of a frame that returns flow-control credit.
    const CREDIT: u64 = 13;

    fn monitor() -> TransferMonitor {
        TransferMonitor::new(Arc::default(), Arc::new(ManualClock::default()))
    }

    /// Returns the second in which a call times out. `arrive` gets the number of each sample, and
    /// returns the bytes in it.
    fn timeout_second(monitor: &TransferMonitor, size: usize, arrive: impl Fn(u32) -> u64) -> u32 {
        let deadline = monitor.begin_call(size, TIMEOUT);
        let mut received = 0;
        let is_over = |number: &u32| {
            let now = deadline.began + SAMPLE_INTERVAL * *number;
            received += arrive(*number);
            deadline.due(&monitor.sample_with(now, received)) <= now
        };
        (1..100_000).find(is_over).expect("every call ends") / 10
    }

    #[test]
    fn a_silent_call_times_out_whatever_its_size() {
        assert_eq!(timeout_second(&monitor(), 100, |_| 0), 5);
        assert_eq!(timeout_second(&monitor(), 8 * MIB, |_| 0), 5);
    }

    /// The largest response takes three minutes at 3 Mbit/s.
    #[test]
    fn the_timeout_counts_from_the_last_bytes_of_a_response() {
        let arrive = |number| if number <= 1_800 { 37_500 } else { 0 };
        assert_eq!(timeout_second(&monitor(), 100, arrive), 185);
    }

    /// The largest request takes 23 seconds at 3 Mbit/s.
    #[test]
    fn the_timeout_counts_from_the_last_sign_that_a_request_arrives() {
        let arrive = |number| if number <= 230 && number % 2 == 0 { CREDIT } else { 0 };
        assert_eq!(timeout_second(&monitor(), 8 * MIB, arrive), 28);

        let shared = monitor();
        let _ahead = shared.begin_call(8 * MIB, TIMEOUT);
        assert_eq!(timeout_second(&shared, 100, arrive), 28);
    }

    #[test]
    fn later_requests_do_not_keep_a_call_alive() {
        let idle = monitor();
        drop(idle.begin_call(8 * MIB, TIMEOUT));
        assert_eq!(timeout_second(&idle, 100, |_| CREDIT), 5);
        assert_eq!(timeout_second(&monitor(), MIB, |_| CREDIT), 64 + 5);
    }

    #[test]
    fn a_hung_call_on_a_busy_connection_times_out() {
        let busy = monitor();
        let arrive = |_| {
            busy.on_answer();
            1_000_000
        };
        assert_eq!(timeout_second(&busy, MIB, arrive), 5);
    }
}
