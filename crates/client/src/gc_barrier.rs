//! GC barriers, which keep old versions for long reads.
//!
//! A barrier has a name, a timestamp and a TTL. Until it is removed or expires, garbage collection
//! keeps every version that a read at its timestamp needs.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use kiva_base::Timestamp;

use crate::error::SchedulerError;
use crate::limits::{GC_BARRIER_RENEWAL, GC_BARRIER_TTL};
use crate::scheduler::SchedulerClient;

/// Error of setting a GC barrier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GcBarrierError {
    /// Timestamp below the GC safe point: its versions may be collected already.
    #[error("versions as of {as_of} may be garbage-collected: the safe point is {safe_point}")]
    TooOld {
        /// Timestamp of the barrier.
        as_of: Timestamp,
        /// Oldest timestamp that can still be protected.
        safe_point: Timestamp,
    },
    /// Failed request.
    #[error(transparent)]
    Scheduler(#[from] SchedulerError),
}

impl SchedulerClient {
    /// Keeps the versions as of `ts` for `ttl`, in whole seconds and at least one. Replaces a
    /// barrier of the same name.
    pub async fn set_gc_barrier(
        &self,
        name: &str,
        ts: Timestamp,
        ttl: Duration,
    ) -> Result<(), GcBarrierError> {
        let ttl_s = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX).max(1);
        let update = self.call(|port| port.update_gc_barrier(name.to_owned(), ts, ttl_s));
        match update.await? {
            safe_point if safe_point > ts => Err(GcBarrierError::TooOld { as_of: ts, safe_point }),
            _ => Ok(()),
        }
    }

    /// Removes a barrier. Succeeds if there is none.
    pub async fn remove_gc_barrier(&self, name: &str) -> Result<(), SchedulerError> {
        let update = self.call(|port| port.update_gc_barrier(name.to_owned(), Timestamp::ZERO, 0));
        update.await.map(drop)
    }

    /// Runs `work` under a barrier at `ts`, which is renewed meanwhile and removed afterwards.
    /// After a crash, or if the future is dropped, it expires within [`GC_BARRIER_TTL`].
    ///
    /// Cancels `work` if the barrier is lost, because the scheduler was unreachable for that long.
    pub async fn with_gc_barrier<T>(
        &self,
        name: &str,
        ts: Timestamp,
        work: impl Future<Output = T>,
    ) -> Result<T, GcBarrierError> {
        self.set_gc_barrier(name, ts, GC_BARRIER_TTL).await?;
        let renew = async {
            loop {
                self.core.clock.sleep(GC_BARRIER_RENEWAL).await;
                match self.set_gc_barrier(name, ts, GC_BARRIER_TTL).await {
                    // The TTL leaves time for further attempts.
                    Ok(()) | Err(GcBarrierError::Scheduler(_)) => {}
                    Err(lost) => return lost,
                }
            }
        };
        let result = match select(pin!(work), pin!(renew)).await {
            Either::Left((result, _)) => result,
            Either::Right((lost, _)) => return Err(lost),
        };
        // The work is done in any case, and the barrier expires by itself.
        let _ = self.remove_gc_barrier(name).await;
        Ok(result)
    }
}
