//! Request path of [reservations](crate::wait_table::reservations).

use std::sync::Arc;

use kiva_api::store::Reserve;
use kiva_base::api_version::KeyMode;
use kiva_base::{Feature, RegionError, Timestamp};

use super::{Executor, Shared};
use crate::admission::AdmissionClass;
use crate::command::{Command, CommandContext, KeyVisitor};
use crate::error::{Error, Refusal};
use crate::limits::LOCK_WAIT_MAX;
use crate::metrics::CommandStage;
use crate::wait_table::reservations::{Footprint, Turn};

/// Place in the queue, which ends with its request unless it was granted. It need not be kept: the
/// age puts the next request at the same place.
struct QueuePlace<'a> {
    shared: &'a Shared,
    age: Timestamp,
    is_granted: bool,
}

impl Drop for QueuePlace<'_> {
    fn drop(&mut self) {
        if !self.is_granted {
            self.shared.concurrency.wait_table().release(self.age, self.shared.clock.now());
        }
    }
}

impl Command for Reserve {
    type Reply = usize;
    const MODE: KeyMode = KeyMode::Txn;

    /// It accesses no data, and its ranges may lie in any region.
    fn visit_keys(&self, _check: KeyVisitor<'_>) -> Result<(), Error> {
        Ok(())
    }

    #[expect(clippy::misnamed_getters, reason = "the next attempt has none while it queues")]
    fn start_ts(&self) -> Timestamp {
        self.age
    }
}

impl Executor {
    /// Queues, claims or releases a reservation. Waits for the turn as long as for a lock, and then
    /// returns the number of older reservations; zero if the turn has come.
    pub async fn reserve(&self, ctx: &CommandContext, request: Reserve) -> Result<usize, Error> {
        self.cluster_version().check(Feature::TxnExtensions)?;
        let shared = &*self.shared;
        let table = shared.concurrency.wait_table();
        let Reserve { age, start_ts, hold, .. } = request;
        if hold.is_zero() {
            table.release(age, shared.clock.now());
            return Ok(0);
        }
        if !start_ts.is_zero() {
            table.claim(age, start_ts, hold, shared.clock.now());
            return Ok(0);
        }
        if request.reads.len().max(request.writes.len()) > Reserve::RANGES_MAX {
            return Err(Refusal::TooManyRanges { limit: Reserve::RANGES_MAX })?;
        }
        let _admitted = shared.admission.admit(AdmissionClass::LockWait)?;
        let _timer = shared.slow_log.time(ctx, &request, CommandStage::LockWait);
        let footprint = Arc::new(Footprint::of(&request));
        drop(request);
        let until = shared.wait_deadline(ctx, LOCK_WAIT_MAX);
        let mut place = QueuePlace { shared, age, is_granted: false };
        loop {
            let now = shared.clock.now();
            match table.reserve(age, &footprint, hold, now) {
                Turn::Granted => {
                    place.is_granted = true;
                    return Ok(0);
                }
                Turn::Behind(_) if now >= until => {
                    return Ok(table.older_than(age).max(1));
                }
                Turn::Behind(wait) => {
                    wait.handle.woken_before(self.clock(), wait.rival.expires.min(until)).await;
                }
                Turn::Declined => {
                    let reason = "too many transactions wait for their turn".into();
                    return Err(RegionError::ServerIsBusy { reason })?;
                }
            }
        }
    }
}
