//! Memory quota of writes in flight.
//!
//! A write occupies memory until it is applied, or can never be: in a mailbox, in an entry that a
//! slow follower still needs, in the apply queue of a stalled engine. Each of these is bounded per
//! region or loop. This quota bounds the whole store: writes above it wait in order, and when too
//! many wait, the next one is refused. So an overload slows down clients instead of exhausting
//! memory.
//!
//! Invariant: writes wait only while the first of them does not fit.

use std::collections::VecDeque;
use std::fmt;
use std::mem::size_of;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_channel::oneshot;
use kiva_base::{IgnorePoison, RegionError};
use kiva_engine::WriteBatch;
use kiva_metrics::{SampledGuard, StoreLock};

/// Overhead of a write besides its batch: its waiter, its latches, and its place in queues.
const WRITE_BYTES: usize = 512;

/// Quota in bytes. Clones share it.
#[derive(Clone)]
pub struct ProposalQuota {
    shared: Arc<Shared>,
}

struct Shared {
    max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    used: usize,
    waiting: VecDeque<(usize, oneshot::Sender<QuotaPermit>)>,
    /// Total size of the waiting writes.
    waiting_bytes: usize,
}

/// Reserved bytes, released when dropped.
#[derive(Default)]
pub struct QuotaPermit {
    of: Option<Arc<Shared>>,
    bytes: usize,
}

impl ProposalQuota {
    /// Creates a quota of `max` bytes. Writes of the same total size may wait.
    pub fn new(max: usize) -> Self {
        Self { shared: Arc::new(Shared { max, state: Mutex::default() }) }
    }

    /// Reserves memory for a write, unless others are waiting or it does not fit.
    pub fn try_acquire(&self, batch: &WriteBatch) -> Option<QuotaPermit> {
        self.shared.try_acquire(&mut self.shared.lock(), proposal_bytes(batch))
    }

    /// Reserves memory for a write, and waits for it if necessary. A write larger than the quota
    /// runs alone.
    pub async fn acquire(&self, batch: &WriteBatch) -> Result<QuotaPermit, RegionError> {
        let bytes = proposal_bytes(batch);
        let waiting = {
            let mut state = self.shared.lock();
            if let Some(share) = self.shared.try_acquire(&mut state, bytes) {
                return Ok(share);
            }
            if state.waiting_bytes > 0 && state.waiting_bytes + bytes > self.shared.max {
                let reason = format!("{} bytes of writes are waiting", state.waiting_bytes);
                return Err(RegionError::ServerIsBusy { reason });
            }
            state.waiting_bytes += bytes;
            let (sender, waiting) = oneshot::channel();
            state.waiting.push_back((bytes, sender));
            waiting
        };
        let closed = RegionError::Other("store is shutting down".to_owned());
        waiting.await.map_err(|_| closed)
    }

    /// Returns the number of reserved bytes.
    pub fn used(&self) -> usize {
        self.shared.lock().used
    }
}

fn proposal_bytes(batch: &WriteBatch) -> usize {
    size_of::<QuotaPermit>() + WRITE_BYTES + batch.size()
}

impl State {
    fn fits(&self, bytes: usize, max: usize) -> bool {
        self.used == 0 || self.used + bytes <= max
    }
}

impl Shared {
    fn try_acquire(self: &Arc<Self>, state: &mut State, bytes: usize) -> Option<QuotaPermit> {
        let has_room = state.waiting.is_empty() && state.fits(bytes, self.max);
        has_room.then(|| {
            state.used += bytes;
            self.permit(bytes)
        })
    }

    fn permit(self: &Arc<Self>, bytes: usize) -> QuotaPermit {
        QuotaPermit { of: Some(self.clone()), bytes }
    }

    fn lock(&self) -> SampledGuard<MutexGuard<'_, State>> {
        StoreLock::ProposalQuota.sample(self.state.lock().ignore_poison())
    }

    fn release(self: &Arc<Self>, bytes: usize) {
        let mut state = self.lock();
        state.used -= bytes;
        while let Some((next, _)) = state.waiting.front()
            && state.fits(*next, self.max)
        {
            let (next, waiter) = state.waiting.pop_front().expect("checked above");
            state.waiting_bytes -= next;
            state.used += next;
            if let Err(mut unwanted) = waiter.send(self.permit(next)) {
                // The waiter is gone. Dropping the permit as it is would lock again.
                unwanted.of = None;
                state.used -= next;
            }
        }
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        if let Some(shared) = self.of.take() {
            shared.release(self.bytes);
        }
    }
}

impl fmt::Debug for QuotaPermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "QuotaPermit({} bytes)", self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll, Waker};

    use kiva_engine::Cf;

    use super::*;

    fn batch(bytes: usize) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, b"k", &vec![0; bytes]);
        batch
    }

    fn poll<T>(future: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    #[test]
    fn writes_over_the_quota_queue_and_then_are_refused() {
        let quota = ProposalQuota::new(10_000);
        let small = batch(100);
        let large = batch(6_000);
        let first = poll(pin!(quota.acquire(&large))).unwrap().unwrap();
        let mut second = pin!(quota.acquire(&large));
        assert!(poll(second.as_mut()).is_none());
        // This one would fit, but has to wait in line.
        let mut third = pin!(quota.acquire(&small));
        assert!(poll(third.as_mut()).is_none());
        let refused = poll(pin!(quota.acquire(&large))).unwrap().unwrap_err();
        assert!(matches!(refused, RegionError::ServerIsBusy { .. }), "{refused}");
        drop(first);
        let second = poll(second).unwrap().unwrap();
        let third = poll(third).unwrap().unwrap();
        drop((second, third));
        assert_eq!(quota.used(), 0);
    }

    #[test]
    fn a_cancelled_waiter_does_not_block_the_queue() {
        let quota = ProposalQuota::new(10_000);
        let large = batch(9_000);
        let other = batch(1_000);
        let first = poll(pin!(quota.acquire(&large))).unwrap().unwrap();
        {
            let mut gone = pin!(quota.acquire(&other));
            assert!(poll(gone.as_mut()).is_none());
        }
        let small = batch(200);
        let mut waits = pin!(quota.acquire(&small));
        assert!(poll(waits.as_mut()).is_none());
        drop(first);
        drop(poll(waits).unwrap().unwrap());
        assert_eq!(quota.used(), 0);
    }

    #[test]
    fn a_write_larger_than_the_quota_runs_alone() {
        let quota = ProposalQuota::new(1_000);
        let small = batch(1);
        let large = batch(50_000);
        let first = poll(pin!(quota.acquire(&small))).unwrap().unwrap();
        let mut second = pin!(quota.acquire(&large));
        assert!(poll(second.as_mut()).is_none());
        drop(first);
        assert!(poll(second).unwrap().is_ok());
    }
}
