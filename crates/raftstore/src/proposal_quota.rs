//! Memory quota of writes in flight.
//!
//! A write occupies memory until it is applied, or can never be: in a mailbox, in an entry that a
//! slow follower still needs, in the apply queue of a stalled engine. Each of these is bounded per
//! region or loop. This quota bounds the whole store: writes above it wait in order, and when too
//! many wait, the next one is refused. So an overload slows down clients instead of exhausting
//! memory.

use kiva_base::byte_queue::{ByteLimit, BytePermit, ByteQueue};
use kiva_base::{Clock, RegionError};
use kiva_engine::WriteBatch;

/// Overhead of a write besides its batch: its waiter, its latches, and its place in queues.
const WRITE_BYTES: usize = 512;

/// Quota in bytes.
pub struct ProposalQuota(ByteQueue);

impl ProposalQuota {
    /// Creates a quota of `max` bytes. Writes of the same total size may wait.
    pub fn new(max: usize) -> Self {
        Self(ByteQueue::new(ByteLimit::Hard(max)))
    }

    /// Reserves memory for a write, unless others are waiting or it does not fit.
    pub(crate) fn try_acquire(&self, batch: &WriteBatch) -> Option<BytePermit> {
        self.0.try_take(WRITE_BYTES + batch.size())
    }

    /// Waits for the memory of a write.
    pub(crate) async fn acquire(
        &self,
        batch: &WriteBatch,
        clock: &dyn Clock,
    ) -> Result<BytePermit, RegionError> {
        let busy = |reason| RegionError::ServerIsBusy { reason };
        if let Some(waiting) = self.0.full_backlog() {
            return Err(busy(format!("{waiting} bytes of writes are waiting")));
        }
        let permit = self.0.take(WRITE_BYTES + batch.size()).unless_stalled(clock).await;
        permit.ok_or_else(|| busy(format!("{} bytes of writes are not applied", self.0.used())))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use kiva_base::ManualClock;

    use super::*;

    #[test]
    fn writes_over_the_quota_queue_and_then_are_refused() {
        let quota = ProposalQuota::new(WRITE_BYTES);
        let clock = ManualClock::default();
        let batch = WriteBatch::new();
        let context = &mut Context::from_waker(Waker::noop());
        let first = quota.try_acquire(&batch).unwrap();
        let mut second = pin!(quota.acquire(&batch, &clock));
        assert!(second.as_mut().poll(context).is_pending());
        let third = pin!(quota.acquire(&batch, &clock)).poll(context);
        assert!(matches!(third, Poll::Ready(Err(RegionError::ServerIsBusy { .. }))), "{third:?}");
        drop(first);
        assert!(matches!(second.poll(context), Poll::Ready(Ok(_))));
    }
}
