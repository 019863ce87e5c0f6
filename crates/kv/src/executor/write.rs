//! Request path of writes.
//!
//! ```text
//!  admit ─▶ latch ─▶ view ─▶ decide ─┬─ done ─▶ propose, commit wait ─▶ reply
//!             ▲                      │ blocked
//!             └──────── wait ◀───────┘
//! ```
//!
//! A blocked write [waits](super::wait) without its latches and its snapshot. A range deletion,
//! which latches all keys and takes several entries, shares only the last steps.

use std::borrow::BorrowMut;
use std::future::ready;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{RegionError, Timestamp};
use kiva_engine::{WriteBatch, without_disk_reads};
use kiva_raftstore::load::Access;
use kiva_raftstore::proposal::{Guard, ProposalError, ProposalOptions};
use kiva_raftstore::router::{ReadView, Replica};
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::limits::PAIR_MEMORY;
use kiva_txn::{Outcome, PessimisticLock};

use super::calculated_commit::CommitSlot;
use super::wait::{WriteWaiter, WrittenKeys};
use super::{Executor, Shared};
use crate::async_commit::InFlightGuard;
use crate::command::{Command, CommandContext, RegionView, WriteCommand};
use crate::error::{Error, Failure};
use crate::latch::{LatchGuard, LatchScope};
use crate::limits::{ENTRY_SIZE_MAX, FLOW_CONTROL_WAIT_MAX};
use crate::memory_locks::overlay;
use crate::metrics::CommandStage;
use crate::raw::layout::LegacyRawRelocation;
use crate::slow_query_log::CommandTimer;
use crate::wait_policy::WaitPolicy;

/// Write command with its decision.
type Decided<C> = (C, Result<Outcome<<C as Command>::Reply>, Error>);

/// Snapshot for a write command, with the latches that protect it until the batch is applied.
struct LatchedView {
    replica: Replica,
    view: ReadView,
    latches: LatchGuard,
}

impl Executor {
    /// Executes a write command. Returns when the write is durable and applied. Dropping the future
    /// does not cancel a proposed write.
    pub fn write<C: WriteCommand>(
        &self,
        ctx: &CommandContext,
        command: C,
    ) -> impl Future<Output = Result<C::Reply, Error>> {
        let on_error = self.error_handler(ctx, command.kind());
        // Lock requests state their policy through `lock`.
        let policy = command.lock_request().map_or(WaitPolicy::DEFAULT, |_| WaitPolicy::Overtake);
        let timer = self.shared.slow_log.time(ctx, &command, CommandStage::Latches);
        self.execute_write(ctx, command, policy, timer).map_err(on_error)
    }

    /// Runs a write. Only a [lock request](WriteCommand::lock_request) queues for locks. A step of
    /// a larger command borrows that command's timer.
    pub(super) async fn execute_write<'t, C: WriteCommand>(
        &self,
        ctx: &CommandContext,
        mut command: C,
        policy: WaitPolicy,
        mut timer: impl BorrowMut<CommandTimer<'t>>,
    ) -> Result<C::Reply, Error> {
        let shared = &*self.shared;
        let timer = timer.borrow_mut();
        let mut waiter = WriteWaiter::new(shared, ctx, policy);
        // Rare waits are boxed, here and below, to keep the futures of all commands small.
        if command.waits_for_claims()
            && shared.concurrency.wait_table().has_reservations()
            && let Some(refusal) =
                Box::pin(waiter.pass_claims(WrittenKeys::of(&command)?, timer)).await?
            && let Some(request) = command.lock_request()
        {
            return Ok((request.refuse)(refusal));
        }
        waiter.admit(command.class(), command.size()).await?;
        if let Some(delay) = shared.throttle(ctx, command.size())? {
            delay.await;
        }
        let mut blocker = None;
        loop {
            if let Some(blocker) = blocker.take()
                && let Some(refusal) = Box::pin(waiter.wait(blocker, &mut command, timer)).await?
            {
                return Ok(refusal);
            }
            let LatchedView { replica, view, latches } =
                shared.latch_and_view(ctx, &command, timer).await?;
            let slot =
                shared.commit_slot(&mut command, &view, ctx.client, waiter.has_met_rival()).await;
            let CommitSlot { registration, newer_write } = match slot {
                Ok(slot) => slot,
                Err(found) => {
                    blocker = Some(found);
                    continue;
                }
            };
            let max_ts =
                registration.as_ref().map_or(Timestamp::ZERO, |it| it.min_commit_ts().prev());
            let outcome;
            (command, outcome) = match self.try_decide(ctx, &command, &view, max_ts) {
                Some(outcome) => (command, outcome),
                None => self.decide_blocking(ctx, command, &view, max_ts).await?,
            };
            if outcome.as_ref().is_err_and(Error::is_large_response)
                && let Some(values) = command.lock_request().map(|it| it.values())
            {
                drop(latches);
                return Err(Box::pin(self.on_large_response(ctx, view, values)).await);
            }
            let Outcome { batch, reply } = match newer_write {
                Some(write) => command.refuse_changed(*write, outcome?),
                None => outcome?,
            };
            shared.report_locks(&command, &reply);
            blocker = waiter.queue_for_lock(&command, &reply, &view);
            if blocker.is_some() {
                continue;
            }
            timer.enter_stage(CommandStage::Replication);
            let commit_ts = C::acknowledged_ts(&reply);
            // A repetition writes nothing, and a refusal would deny the commit that it has found.
            if !batch.is_empty() {
                shared.check_commit_wait(ctx, commit_ts).await?;
            }
            // In this order: the next holder of the latches registers the same keys.
            let held = (registration, latches);
            let replication = shared.replicate(ctx, &command, &replica, &view, batch, held)?;
            match shared.with_commit_wait(ctx, commit_ts, replication).await {
                Err(ProposalError::CommitTsTooSmall { read_ts }) => {
                    shared.concurrency.max_ts().raise(read_ts);
                    continue;
                }
                replicated => replicated?,
            }
            if flaw::has(TxnFlaw::ImportNotedByCaller) {
                drop(command.until_applied(&shared.concurrency));
            }
            return Ok(reply);
        }
    }

    /// Runs the decision of a write on this thread; `None` if it is long or needs the disk.
    fn try_decide<C: WriteCommand>(
        &self,
        ctx: &CommandContext,
        command: &C,
        view: &ReadView,
        max_ts: Timestamp,
    ) -> Option<Result<Outcome<C::Reply>, Error>> {
        let client = ctx.client;
        let view = RegionView { max_ts, client, ..self.shared.region_view(view, &ctx.rules) };
        if command.is_long() { None } else { without_disk_reads(|| decide(command, view)) }
    }

    /// Runs the decision of a write on the pool, and returns the command with it.
    fn decide_blocking<C: WriteCommand>(
        &self,
        ctx: &CommandContext,
        command: C,
        view: &ReadView,
        max_ts: Timestamp,
    ) -> BoxFuture<'_, Result<Decided<C>, Error>> {
        let shared = self.shared.clone();
        let view = view.clone();
        let rules = ctx.rules.clone();
        let client = ctx.client;
        let deciding = self.run_blocking(move || {
            let view = RegionView { max_ts, client, ..shared.region_view(&view, &rules) };
            let outcome = decide(&command, view);
            (command, outcome)
        });
        Box::pin(deciding.err_into())
    }
}

impl Shared {
    /// Returns the delay of a write by flow control. Commits, rollbacks and deletes have no size.
    pub(super) fn throttle(
        &self,
        ctx: &CommandContext,
        size: usize,
    ) -> Result<Option<BoxFuture<'static, ()>>, RegionError> {
        if size == 0 {
            return Ok(None);
        }
        let now = self.clock.now();
        let pressure = self.router.engine().write_pressure();
        let until = ctx.deadline.into_iter().fold(now + FLOW_CONTROL_WAIT_MAX, Ord::min);
        let delay = self.flow_control.admit(size + PAIR_MEMORY, pressure, now, until)?;
        Ok((!delay.is_zero()).then(|| self.clock.sleep(delay)))
    }

    /// Acquires the latches of a write command, and then takes the snapshot.
    async fn latch_and_view<C: WriteCommand>(
        &self,
        ctx: &CommandContext,
        command: &C,
        timer: &mut CommandTimer<'_>,
    ) -> Result<LatchedView, Error> {
        let replica = self.check_access(ctx, Access::Write, false, command)?;
        if !command.frees_space() {
            self.router.check_disk_space()?;
        }
        let mut stored = command.stored_ts();
        // Calculated commit timestamps lie above max-ts.
        stored.largest = stored.largest.max(command.max_ts().unwrap_or_default());
        self.concurrency.future_ts().check_stored(stored).await?;
        let keys = command.latches(self.api);
        timer.enter_stage(CommandStage::Latches);
        let latches =
            self.with_deadline(ctx, self.latches.acquire(LatchScope::Keys(&keys))).await?;
        if let Some(ts) = command.max_ts() {
            self.concurrency.max_ts().raise(ts);
        }
        timer.enter_stage(CommandStage::View);
        let locks = self.concurrency.memory_locks(replica.region().id, &keys);
        let mut view = self.with_deadline(ctx, replica.read_view()).await??;
        view.snapshot = overlay::overlay_locks(view.snapshot, locks);
        self.check_deadline(ctx)?;
        timer.enter_stage(CommandStage::Execute);
        Ok(LatchedView { replica, view, latches })
    }

    /// Returns the replication of a decided batch, which keeps `held` until the batch is applied.
    fn replicate<'r, C: WriteCommand>(
        &self,
        ctx: &CommandContext,
        command: &C,
        replica: &'r Replica,
        view: &ReadView,
        batch: WriteBatch,
        held: (Option<InFlightGuard>, LatchGuard),
    ) -> Result<impl Future<Output = Result<(), ProposalError>> + use<'r, C>, Error> {
        let min_commit_ts = held.0.as_ref().map(InFlightGuard::min_commit_ts);
        let request = command.lock_request();
        let replicates_locks =
            self.replicates_locks(ctx, view, request.as_ref().and_then(|it| it.lock));
        let Some(mut guard) = self.prepare_proposal(replicates_locks, view, &batch, held)? else {
            return Ok(ready(Ok(())).left_future());
        };
        if !flaw::has(TxnFlaw::ImportNotedByCaller)
            && let Some(effect) = command.until_applied(&self.concurrency)
        {
            guard = Box::new((effect, guard));
        }
        // The prewrite of the transaction detects a lost lock, so the reply need not wait for it.
        let is_pipelined = request.is_some() && !replicates_locks;
        let options = ProposalOptions { min_commit_ts, is_pipelined };
        Ok(replica.propose_with(view.term, batch, guard, options).right_future())
    }

    /// Prepares a batch for its proposal, and returns the guard that is held until it is applied.
    /// Returns `None` if no log entry is needed, because the batch is empty or was applied to
    /// in-memory locks.
    pub(super) fn prepare_proposal(
        &self,
        replicates_locks: bool,
        view: &ReadView,
        batch: &WriteBatch,
        held: impl Send + 'static,
    ) -> Result<Option<Guard>, Error> {
        if batch.is_empty() {
            return Ok(None);
        }
        self.check_batch(view, batch)?;
        if !replicates_locks && self.concurrency.apply_in_memory(view, batch)? {
            return Ok(None);
        }
        self.proposed.fetch_add(1, Ordering::Relaxed);
        let replacement = self.concurrency.begin_replacement(view.region.id, batch);
        Ok(Some(Box::new((replacement, held))))
    }

    /// Returns true if a pessimistic lock must survive the crash of its leader.
    pub(super) fn replicates_locks(
        &self,
        ctx: &CommandContext,
        view: &ReadView,
        lock: Option<&PessimisticLock>,
    ) -> bool {
        let hides_loss = !ctx.client.detects_lost_locks && lock.is_some_and(|it| it.returns_values);
        // A region with one replica has no failover that the transaction could survive.
        let spares_abort =
            self.replicates_sql_locks && ctx.client.is_sql && view.region.peers.len() > 1;
        self.replicates_pessimistic_locks || hides_loss || spares_abort
    }

    fn check_batch(&self, view: &ReadView, batch: &WriteBatch) -> Result<(), Error> {
        if batch.size() > ENTRY_SIZE_MAX {
            return Err(RegionError::EntryTooLarge {
                region: view.region.id,
                size: batch.size() as u64,
                limit: ENTRY_SIZE_MAX as u64,
            })?;
        }
        Ok(batch.check().map_err(Failure::from)?)
    }
}

/// Runs the decision of a write command. For transactions in API version 1, raw data at their
/// stored keys is moved away first.
fn decide<C: WriteCommand>(command: &C, view: RegionView<'_>) -> Result<Outcome<C::Reply>, Error> {
    if C::MODE == KeyMode::Raw || view.api != ApiVersion::V1 {
        return command.decide(&view);
    }
    let relocation = LegacyRawRelocation::new(view.snapshot);
    let mut outcome = command.decide(&RegionView { snapshot: &relocation, ..view })?;
    relocation.add_relocation(&mut outcome.batch, view.cluster_version)?;
    Ok(outcome)
}
