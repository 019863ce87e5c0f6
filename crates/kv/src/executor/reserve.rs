//! Request path of [reservations](crate::wait_table::reservations), and the wait of writers for them.

use std::sync::Arc;

use futures_util::future::select;
use kiva_api::store::Reserve;
use kiva_base::api_version::KeyMode;
use kiva_base::{Feature, Moment, RegionError, Timestamp};
use kiva_txn::flaw::{self, TxnFlaw};

use super::{Executor, Shared};
use crate::admission::AdmissionClass;
use crate::command::{Command, CommandContext, KeyAccess, KeyVisitor};
use crate::error::{Error, Refusal};
use crate::limits::LOCK_WAIT_MAX;
use crate::metrics::CommandStage;
use crate::wait_table::reservations::{Footprint, ReservationWait, Turn};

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
            self.shared.reservations.release(self.age, self.shared.clock.now());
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
        let Reserve { age, start_ts, hold, .. } = request;
        if hold.is_zero() {
            shared.reservations.release(age, shared.clock.now());
            return Ok(0);
        }
        if !start_ts.is_zero() {
            shared.reservations.claim(age, start_ts, hold, shared.clock.now());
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
            match shared.reservations.queue(age, &footprint, hold, now) {
                Turn::Granted => {
                    place.is_granted = true;
                    return Ok(0);
                }
                Turn::Behind(_) if now >= until => {
                    return Ok(shared.reservations.older_than(age).max(1));
                }
                Turn::Behind(wait) => shared.wait_for_release(wait, until).await,
                Turn::Declined => {
                    let reason = "too many transactions wait for their turn".into();
                    return Err(RegionError::ServerIsBusy { reason })?;
                }
            }
        }
    }
}

impl Shared {
    /// Waits until no transaction has claimed the keys that a command writes. The command is
    /// borrowed exclusively, so that its future can be sent to another thread.
    pub(super) async fn wait_for_claims(
        &self,
        ctx: &CommandContext,
        command: &mut impl Command,
    ) -> Result<(), RegionError> {
        let until = self.wait_deadline(ctx, LOCK_WAIT_MAX);
        // The timer of the write starts only once that is admitted.
        let mut timer = None;
        while let Some(wait) = self.blocking_claim(command) {
            if self.clock.now() >= until {
                // That client fails at this error, and times out after two seconds, so it may beat
                // the owner instead.
                if ctx.may_be_rust_client() && !flaw::has(TxnFlaw::ReservationRefusesAll) {
                    break;
                }
                let reason = "the keys are reserved for an older transaction".into();
                return Err(RegionError::ServerIsBusy { reason });
            }
            let _admitted = self.admission.admit(AdmissionClass::LockWait)?;
            timer.get_or_insert_with(|| self.slow_log.time(ctx, command, CommandStage::LockWait));
            self.wait_for_release(wait, until).await;
        }
        Ok(())
    }

    fn blocking_claim(&self, command: &impl Command) -> Option<ReservationWait> {
        let writes_into = |footprint: &Footprint| {
            let mut is_inside = false;
            let visited = command.visit_keys(&mut |accessed| {
                if let KeyAccess::Key(key) = accessed {
                    is_inside = is_inside || footprint.contains(key.as_bytes());
                }
                Ok(())
            });
            visited.is_ok() && is_inside && !flaw::has(TxnFlaw::ReservationsIgnored)
        };
        self.reservations.blocking_claim(command.start_ts(), writes_into, self.clock.now())
    }

    async fn wait_for_release(&self, wait: ReservationWait, until: Moment) {
        let left = wait.expires.min(until).since(self.clock.now());
        select(wait.released, self.clock.sleep(left)).await;
    }
}
