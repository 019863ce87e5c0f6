//! Executor: the request path of a store.
//!
//! Reads: check access, raise max-ts, wait for in-flight commits below the read timestamp, take a
//! snapshot, execute. Stale reads skip the middle steps. Writes: check access, acquire latches,
//! take a snapshot, decide, propose; a write with a calculated commit timestamp is registered as
//! in-flight before the decision. The properties of each command are in its own file, and
//! replication is behind [`Router`]. Admission control comes first, and a timer records the stages
//! for the metrics and the slow query log.

mod access;
mod admission;
mod atomic;
mod catch_up;
mod commit_wait;
mod delete_range;
mod flow_control;
mod large_response;
mod lock;
mod lock_scan;
mod pool_read;
mod quiet_ranges;
mod raw_snapshot;
mod reserve;
mod serializable;

use std::collections::BTreeSet;
use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::TryFutureExt;
use futures_util::future::{BoxFuture, Either, select};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::error::WaitFor;
use kiva_base::{
    Clock, ClusterVersion, Feature, Key, KeyRange, Moment, Region, RegionError, RegionId,
    Timestamp, codec, error,
};
use kiva_engine::{WriteBatch, without_disk_reads};
use kiva_raftstore::load::Access;
use kiva_raftstore::proposal::{Guard, ProposalError};
use kiva_raftstore::router::{ReadView, Replica, Router};
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::limits::PAIR_MEMORY;
use kiva_txn::{Isolation, Outcome, ReadRules};

use crate::admission::Admission;
use crate::async_commit::InFlightFilter;
use crate::command::{
    Command, CommandContext, KeyAccess, ReadCommand, ReadStats, RegionView, WriteCommand,
};
use crate::concurrency_manager::ConcurrencyManager;
#[cfg(feature = "sql")]
use crate::coprocessor::Coprocess;
use crate::error::{Error, Failure};
use crate::flashback;
use crate::future_ts::{FutureTsCheck, TimestampSource};
use crate::latch::{LatchGuard, LatchScope, Latches};
use crate::limits::{COMMIT_WAIT_MAX, ENTRY_SIZE_MAX, FLOW_CONTROL_WAIT_MAX};
use crate::memory_locks::overlay;
use crate::metrics::{CommandKind, CommandStage, CommandTotals};
use crate::options::Options;
use crate::range_journal::RangeJournalPort;
use crate::raw::layout::LegacyRawRelocation;
use crate::reservations::Reservations;
use crate::slow_query_log::{CommandTimer, SlowQuery, SlowQueryLog};
use serializable::Validation;

/// Rules of a stale read, which ignores locks: their transactions commit later.
static STALE_READ_RULES: ReadRules = ReadRules {
    isolation: Isolation::ReadCommitted,
    resolved_locks: BTreeSet::new(),
    committed_locks: BTreeSet::new(),
    response_size_max: None,
};

/// Thread pool for work that would block the thread of a connection.
pub trait BlockingPool: Send + Sync {
    /// Runs `job` once. A pool that is shutting down may drop it instead.
    fn run(&self, job: Box<dyn FnOnce() + Send>);
}

/// Pool that runs each job at once, on the caller's thread.
pub struct InlinePool;

impl BlockingPool for InlinePool {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }
}

/// Services that an executor needs.
#[derive(Clone)]
pub struct ExecutorPorts {
    /// Clock for deadlines and TTLs.
    pub clock: Arc<dyn Clock>,
    /// Threads for long reads, and for those that need the disk.
    pub pool: Arc<dyn BlockingPool>,
    /// Source for checks of timestamps from the future.
    pub timestamps: Arc<dyn TimestampSource>,
    /// Journal of imports and range deletions.
    pub range_journal: Arc<dyn RangeJournalPort>,
}

/// Executes commands on the replicas of one store. Clones share the state.
#[derive(Clone)]
pub struct Executor {
    shared: Arc<Shared>,
}

struct Shared {
    api: ApiVersion,
    /// Number of the cluster version, which only rises.
    cluster_version: AtomicU32,
    router: Router,
    latches: Latches,
    concurrency: ConcurrencyManager,
    reservations: Reservations,
    atomic_queues: atomic::AtomicQueues,
    clock: Arc<dyn Clock>,
    pool: Arc<dyn BlockingPool>,
    admission: Admission,
    flow_control: flow_control::FlowControl,
    slow_log: SlowQueryLog,
    /// Number of proposed batches.
    proposed: AtomicU64,
    /// Largest response in bytes.
    response_size_max: usize,
    replicates_pessimistic_locks: bool,
    replicates_sql_locks: bool,
    raw_snapshots: Arc<raw_snapshot::RawSnapshots>,
    range_journal: Arc<dyn RangeJournalPort>,
}

/// Statistics of the executor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExecutorStats {
    /// Commands in flight.
    pub in_flight: usize,
    /// Commands rejected by admission control since the start.
    pub rejected: u64,
    /// Slow commands since the start.
    pub slow: u64,
    /// Commands that proposed a log entry since the start.
    pub proposed: u64,
    /// Limit of flow control in bytes per second, while there is one.
    pub write_limit: Option<u64>,
    /// Sum of the delays by flow control since the start.
    pub write_delay: Duration,
}

/// Write command with its decision.
type Decided<C> = (C, Result<Outcome<<C as Command>::Reply>, Error>);

/// Snapshot for a write command, with the latches that protect it until the batch is applied.
struct LatchedView {
    replica: Replica,
    view: ReadView,
    latches: LatchGuard,
}

impl Executor {
    /// Creates an executor for the replicas behind `router`.
    pub fn new(api: ApiVersion, router: Router, ports: ExecutorPorts, options: Options) -> Self {
        let ExecutorPorts { clock, pool, timestamps, range_journal } = ports;
        let shared = Shared {
            api,
            cluster_version: AtomicU32::new(options.cluster_version.0),
            router,
            latches: Latches::new(options.seed),
            concurrency: ConcurrencyManager::new(FutureTsCheck::new(timestamps, clock.clone())),
            reservations: Reservations::default(),
            atomic_queues: atomic::AtomicQueues::new(options.seed),
            slow_log: SlowQueryLog::new(clock.clone(), options.slow_query_threshold),
            clock,
            pool,
            admission: Admission::new(options.write_memory_max, options.read_memory_max),
            response_size_max: options.response_size_max,
            replicates_pessimistic_locks: options.replicates_pessimistic_locks,
            replicates_sql_locks: options.replicates_sql_locks,
            raw_snapshots: Arc::default(),
            range_journal,
            flow_control: flow_control::FlowControl::new(options.write_rate_min),
            proposed: AtomicU64::new(0),
        };
        shared.concurrency.recent_commits().set_size_max(options.recent_commits_size_max);
        shared.concurrency.empty_ranges().set_deleted_min(options.skipped_deletes_min);
        Self { shared: Arc::new(shared) }
    }

    /// Records a timestamp that the scheduler has handed out after `requested_at`, which saves
    /// commands the question whether theirs are in the future.
    pub fn observe_timestamp(&self, ts: Timestamp, requested_at: Moment) {
        self.shared.concurrency.future_ts().observe(ts, requested_at);
    }

    /// Records a timestamp that another store has from the scheduler.
    pub fn observe_relayed_timestamp(&self, ts: Timestamp) {
        self.shared.concurrency.future_ts().raise_newest(ts, self.clock().now());
    }

    /// Returns the newest timestamp known to be handed out by the scheduler.
    pub fn newest_timestamp(&self) -> Timestamp {
        self.shared.concurrency.future_ts().newest()
    }

    pub(crate) fn range_journal(&self) -> &dyn RangeJournalPort {
        &*self.shared.range_journal
    }

    /// Returns the API version of the cluster.
    pub fn api(&self) -> ApiVersion {
        self.shared.api
    }

    /// Returns the cluster version as far as this store knows it.
    pub fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion(self.shared.cluster_version.load(Ordering::Relaxed))
    }

    /// Enables the features of a cluster version, which the store must have saved.
    pub fn raise_cluster_version(&self, version: ClusterVersion) {
        self.shared.cluster_version.fetch_max(version.0, Ordering::Relaxed);
    }

    /// Creates the command that executes a plan at a timestamp.
    #[cfg(feature = "sql")]
    pub fn coprocess(&self, request: kiva_coprocessor::Request, version: Timestamp) -> Coprocess {
        Coprocess { request, version, clock: self.shared.clock.clone() }
    }

    /// Returns the clock for deadlines and TTLs.
    pub fn clock(&self) -> &dyn Clock {
        &*self.shared.clock
    }

    /// Returns the concurrency manager, which must be registered as the observer of the replicas.
    pub fn concurrency_manager(&self) -> &ConcurrencyManager {
        &self.shared.concurrency
    }

    /// Returns the lock waits of this store, for deadlock detection.
    pub fn lock_waits(&self) -> Vec<WaitFor> {
        self.shared.concurrency.lock_waits().all()
    }

    /// Ends the last wait of a deadlock that spans several stores.
    pub fn break_deadlock(&self, deadlock: Vec<WaitFor>) {
        self.shared.concurrency.lock_waits().break_deadlock(deadlock);
    }

    /// Returns the router to the replicas.
    pub fn router(&self) -> &Router {
        &self.shared.router
    }

    /// Returns the statistics for the status page.
    pub fn stats(&self) -> ExecutorStats {
        let Shared { admission, slow_log: slow, proposed, .. } = &*self.shared;
        let pressure = self.router().engine().write_pressure();
        let (write_limit, write_delay) =
            self.shared.flow_control.stats(pressure, self.clock().now());
        ExecutorStats {
            write_limit,
            write_delay,
            in_flight: admission.in_flight(),
            rejected: admission.refused(),
            slow: slow.count(),
            proposed: proposed.load(Ordering::Relaxed),
        }
    }

    /// Returns the durations and refusals of all commands since the start.
    pub fn totals(&self) -> CommandTotals {
        self.shared.slow_log.metrics.totals()
    }

    /// Returns the slowest of the slow commands since the last call, the slowest first.
    pub fn take_slowest(&self) -> Vec<SlowQuery> {
        self.shared.slow_log.take_slowest()
    }

    /// Returns a function that counts the error of a command, and returns it as the client gets it.
    fn error_handler(
        &self,
        ctx: &CommandContext,
        kind: CommandKind,
    ) -> impl FnOnce(Error) -> Error + use<'_> {
        let region = ctx.region;
        move |error| {
            self.shared.slow_log.metrics.count_error(kind, &error);
            let reason = match error.of_engine() {
                // Python's official client takes a region error in a raw scan for no keys.
                Some(cause) if cause.is_read_failure() && kind != CommandKind::RawScan => {
                    "the disk of this store fails to read"
                }
                Some(cause)
                    if cause.is_damage() && self.cluster_version().allows(Feature::TableStats) =>
                {
                    if RegionId::new(region).is_some_and(|id| !self.router().is_repairable(id)) {
                        return Failure::Lost { region, cause: cause.to_string() }.into();
                    }
                    "this replica has a damaged file, and is being repaired"
                }
                _ => return error,
            };
            RegionError::ServerIsBusy { reason: reason.into() }.into()
        }
    }

    /// Returns the limits of the store, which also count requests and responses in transit.
    pub fn admission(&self) -> &Admission {
        &self.shared.admission
    }

    /// Counts a request in the metrics that was refused before it became a command.
    pub fn count_refusal(&self, error: &RegionError) {
        self.shared.slow_log.metrics.count_refusal(error);
    }

    /// Runs a job on the pool for long reads. Fails if the job panics or is dropped.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RegionError> {
        let (sender, answer) = oneshot::channel();
        self.shared.pool.run(Box::new(move || {
            // The caller may have disconnected.
            let _ = sender.send(job());
        }));
        answer.await.map_err(|_| RegionError::Other("the read has failed; see the log".into()))
    }

    pub(crate) fn latches(&self) -> &Latches {
        &self.shared.latches
    }

    /// Runs the checks of a write command that need no data.
    pub(crate) fn check_write(
        &self,
        ctx: &CommandContext,
        command: &impl Command,
    ) -> Result<Replica, Error> {
        self.shared.check_access(ctx, Access::Write, false, command)
    }

    /// Executes a read command.
    pub fn read<C: ReadCommand>(
        &self,
        ctx: &CommandContext,
        command: C,
    ) -> impl Future<Output = Result<C::Reply, Error>> {
        // No async function, whose future would have the command twice.
        let on_error = self.error_handler(ctx, command.kind());
        self.execute_read(ctx, command).map_err(on_error)
    }

    async fn execute_read<C: ReadCommand>(
        &self,
        ctx: &CommandContext,
        command: C,
    ) -> Result<C::Reply, Error> {
        let admitted = self.shared.admit(ctx, command.class(), 0).await?;
        let mut timer = self.shared.slow_log.time(ctx, &command, CommandStage::View);
        let stale_read_ts = if ctx.stale_read { command.stale_read_ts() } else { None };
        let rules = if stale_read_ts.is_some() { &STALE_READ_RULES } else { &ctx.rules };
        let replica_read = ctx.replica_read || stale_read_ts.is_some();
        let replica = self.shared.check_access(ctx, Access::Read, replica_read, &command)?;
        flashback::check_access(ctx, &replica, command.stale_read_ts())?;
        // A snapshot that is collected already must not keep newer versions.
        if let Some(ts) = command.stale_read_ts()
            && ts >= self.router().gc_watermark().get()
        {
            self.shared.concurrency.gc_hints().on_read(ts);
        }
        let memory_locks =
            |range| self.shared.concurrency.memory_locks_in(replica.region().id, &range);
        let locks = command.listed_lock_range().map(memory_locks).unwrap_or_default();
        let past_ts = self.shared.concurrency.future_ts().newest();
        let mut view = if let Some(ts) = stale_read_ts {
            replica.stale_read_view(ts)?
        } else {
            // Max-ts is raised before the snapshot, so a commit timestamp calculated in between is
            // above it.
            let read_ts = command.max_ts().unwrap_or_default();
            if !read_ts.is_zero() {
                self.shared.concurrency.future_ts().check(read_ts).await?;
                if !flaw::has(TxnFlaw::ReadKeepsMaxTs) {
                    self.shared.concurrency.max_ts().raise(read_ts);
                }
                // Rare waits are boxed, here and below, to keep the futures of all commands small.
                if !self.shared.concurrency.in_flight().is_empty()
                    && !flaw::has(TxnFlaw::ReadIgnoresInFlight)
                {
                    let waiting = self.shared.wait_for_in_flight(ctx, &replica, &command, read_ts);
                    Box::pin(waiting).await?;
                }
            }
            self.shared.with_deadline(ctx, replica.read_view_at(read_ts)).await??
        };
        view.snapshot = overlay::overlay_locks(view.snapshot, locks);
        self.shared.check_deadline(ctx)?;
        if !command.is_long() {
            timer.enter_stage(CommandStage::Execute);
            let view = RegionView { past_ts, ..self.shared.region_view(&view, rules) };
            match without_disk_reads(|| read_within_limit(&command, &view)) {
                Some(Ok((reply, stats))) => {
                    self.shared.report_locks::<C>(&reply, stats);
                    replica.count_read_bytes(stats.bytes);
                    timer.set_stats(stats);
                    return Ok(reply);
                }
                Some(Err(error)) if !error.is_large_response() => return Err(error),
                _ => {}
            }
        }
        let view = pool_read::PoolView { view, past_ts, rules: rules.clone() };
        Box::pin(self.read_blocking(ctx, &replica, view, command, admitted, &mut timer)).await
    }

    /// Executes a write command. Returns when the write is durable and applied. Dropping the future
    /// does not cancel a proposed write.
    pub fn write<C: WriteCommand>(
        &self,
        ctx: &CommandContext,
        command: C,
    ) -> impl Future<Output = Result<C::Reply, Error>> {
        let on_error = self.error_handler(ctx, command.kind());
        self.execute_write(ctx, command).map_err(on_error)
    }

    async fn execute_write<C: WriteCommand>(
        &self,
        ctx: &CommandContext,
        mut command: C,
    ) -> Result<C::Reply, Error> {
        if command.waits_for_claims() && !self.shared.reservations.is_empty() {
            Box::pin(self.shared.wait_for_claims(ctx, &mut command)).await?;
        }
        let _admitted = self.shared.admit(ctx, command.class(), command.size()).await?;
        let mut timer = self.shared.slow_log.time(ctx, &command, CommandStage::Latches);
        if let Some(delay) = self.shared.throttle(ctx, command.size())? {
            delay.await;
        }
        if let Some(start_ts) = command.calculates_commit_ts() {
            let written = self.write_with_calculated_ts(ctx, command, start_ts, &mut timer);
            return Box::pin(written).await;
        }
        let LatchedView { replica, view, latches } =
            self.shared.latch_and_view(ctx, &command, &mut timer).await?;
        let outcome;
        (command, outcome) = match self.try_decide(ctx, &command, &view, Timestamp::ZERO) {
            Some(outcome) => (command, outcome),
            None => self.decide_blocking(ctx, command, &view, Timestamp::ZERO).await?,
        };
        let Outcome { batch, reply } = outcome?;
        C::visit_locks(&reply, &mut |lock| self.shared.concurrency.on_lock_met(lock));
        timer.enter_stage(CommandStage::Replication);
        let commit_ts = C::acknowledged_ts(&reply);
        // A repetition writes nothing, and a refusal would deny the commit that it has found.
        if !batch.is_empty() {
            self.shared.check_commit_wait(ctx, commit_ts).await?;
        }
        let replication = match self.shared.prepare_proposal(ctx, &view, &batch, latches)? {
            Some(mut guard) => {
                if !flaw::has(TxnFlaw::ImportNotedByCaller)
                    && let Some(effect) = command.until_applied(&self.shared.concurrency)
                {
                    guard = Box::new((effect, guard));
                }
                Either::Left(replica.propose(view.term, batch, guard))
            }
            None => Either::Right(ready(Ok(()))),
        };
        self.shared.with_commit_wait(ctx, commit_ts, replication).await?;
        if flaw::has(TxnFlaw::ImportNotedByCaller) {
            drop(command.until_applied(&self.shared.concurrency));
        }
        Ok(reply)
    }

    /// Executes a write whose commit timestamp is calculated here ([`crate::async_commit`]).
    async fn write_with_calculated_ts<C: WriteCommand>(
        &self,
        ctx: &CommandContext,
        mut command: C,
        start_ts: Timestamp,
        timer: &mut CommandTimer<'_>,
    ) -> Result<C::Reply, Error> {
        let manager = &self.shared.concurrency;
        let until = self.shared.wait_deadline(ctx, COMMIT_WAIT_MAX);
        let mut has_met_rival = false;
        loop {
            let latched = self.shared.latch_and_view(ctx, &command, timer).await?;
            let LatchedView { replica, view, latches } = latched;
            let is_synced = manager.is_max_ts_synced(view.region.id, view.term);
            if !is_synced && !flaw::has(TxnFlaw::CommitTsBeforeMaxTsSync) {
                let synced = manager.max_ts_synced(view.region.id, view.term);
                drop((view, latches));
                timer.enter_stage(CommandStage::View);
                self.shared
                    .wait_for(ctx, synced, until, "the timestamp sync after the election")
                    .await?;
                continue;
            }
            let validate = |reads: &[KeyRange]| self.shared.validate(reads, &view, start_ts);
            // A command that registers makes its rivals wait, so among rivals it looks first.
            let known = has_met_rival.then(|| validate(command.reads()));
            let known =
                known.filter(|it| matches!(it, Validation::Changed(_) | Validation::Wait(_)));
            let keys = command.latches(self.api()).into_vec();
            let keys = if known.is_some() { Vec::new() } else { keys };
            let registration = manager.in_flight().begin(keys, start_ts, manager.max_ts());
            let min_commit_ts = registration.min_commit_ts();
            if known.is_none()
                && let Some(ts) = self.shared.unconfirmed_ts(&mut command, min_commit_ts).await
            {
                if !command.accepts_fallback() {
                    drop((registration, view, latches));
                    timer.enter_stage(CommandStage::View);
                    Box::pin(self.shared.wait_for_scheduler(ts)).await?;
                    continue;
                }
                command.fall_back_to_two_phases();
            }
            let newer_write = match known.unwrap_or_else(|| validate(command.reads())) {
                Validation::Unchanged => None,
                Validation::Wait(applied) => {
                    drop((registration, view, latches));
                    has_met_rival = true;
                    timer.enter_stage(CommandStage::View);
                    let what = "an in-flight write of the keys that were read";
                    self.shared.wait_for(ctx, applied, until, what).await?;
                    continue;
                }
                Validation::Changed(write) => {
                    command.fall_back_to_two_phases();
                    Some(write)
                }
                Validation::Uncertain => {
                    command.fall_back_to_two_phases();
                    None
                }
            };
            let max_ts = min_commit_ts.prev();
            let outcome;
            (command, outcome) = match self.try_decide(ctx, &command, &view, max_ts) {
                Some(outcome) => (command, outcome),
                None => self.decide_blocking(ctx, command, &view, max_ts).await?,
            };
            let Outcome { batch, reply } = match newer_write {
                Some(write) => command.refuse_changed(write, outcome?),
                None => outcome?,
            };
            C::visit_locks(&reply, &mut |lock| manager.on_lock_met(lock));
            self.shared.check_batch(&view, &batch)?;
            let commit_ts = C::acknowledged_ts(&reply);
            if batch.is_empty() {
                drop((registration, latches));
                self.shared.with_commit_wait(ctx, commit_ts, ready(Ok(()))).await?;
                return Ok(reply);
            }
            self.shared.check_commit_wait(ctx, commit_ts).await?;
            self.shared.proposed.fetch_add(1, Ordering::Relaxed);
            let replacement = manager.begin_replacement(view.region.id, &batch);
            let guard = Box::new((registration, replacement, latches));
            timer.enter_stage(CommandStage::Replication);
            let replication = replica.propose_async_commit(view.term, batch, guard, min_commit_ts);
            let proposed = self.shared.with_commit_wait(ctx, commit_ts, replication).await;
            let Err(ProposalError::CommitTsTooSmall { read_ts }) = proposed else {
                proposed?;
                return Ok(reply);
            };
            manager.max_ts().raise(read_ts);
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
        let view = RegionView { max_ts, ..self.shared.region_view(view, &ctx.rules) };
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
        let deciding = self.run_blocking(move || {
            let view = RegionView { max_ts, ..shared.region_view(&view, &rules) };
            let outcome = decide(&command, view);
            (command, outcome)
        });
        Box::pin(deciding.err_into())
    }
}

impl Shared {
    /// Returns the delay of a write by flow control. Commits, rollbacks and deletes have no size.
    fn throttle(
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

    /// Waits for in-flight writes that are visible to a read at `read_ts`.
    async fn wait_for_in_flight<C: ReadCommand>(
        &self,
        ctx: &CommandContext,
        replica: &Replica,
        command: &C,
        read_ts: Timestamp,
    ) -> Result<(), Error> {
        let in_flight = self.concurrency.in_flight();
        let filter = match command.listed_lock_range() {
            Some(_) => InFlightFilter::Locks(read_ts),
            None => InFlightFilter::Values(read_ts),
        };
        let mut waits = Vec::new();
        let mut add_waits = |range: &KeyRange| in_flight.blocking_writes(range, filter, &mut waits);
        let single_key = |key: &Key| {
            let stored = self.api.stored(C::MODE, key).0;
            KeyRange::new(stored.clone(), kiva_base::successor(&stored)).expect("one key")
        };
        command.visit_keys(&mut |accessed| {
            match accessed {
                KeyAccess::Region => add_waits(&replica.region().range),
                KeyAccess::Range(start, end) | KeyAccess::WholeRange(start, end) => {
                    if let Some(range) = self.api.stored_range(C::MODE, start, end) {
                        add_waits(&range);
                    }
                }
                KeyAccess::StoredRange(range) => add_waits(range),
                KeyAccess::Key(key) => add_waits(&single_key(key)),
                KeyAccess::Keys(keys) => {
                    for key in keys.iter() {
                        add_waits(&single_key(key));
                    }
                }
            }
            Ok(())
        })?;
        let until = self.wait_deadline(ctx, COMMIT_WAIT_MAX);
        for future in waits {
            self.wait_for(ctx, future, until, "an in-flight write of the keys to read").await?;
        }
        Ok(())
    }

    /// Reports the locks that blocked a read, in case they are orphans.
    fn report_locks<C: ReadCommand>(&self, reply: &C::Reply, stats: ReadStats) {
        if stats.met_lock {
            C::visit_locks(reply, &mut |lock| self.concurrency.on_lock_met(lock));
        }
    }

    /// Returns the end of a wait: after `timeout`, or at the client's deadline if that is earlier.
    fn wait_deadline(&self, ctx: &CommandContext, timeout: Duration) -> Moment {
        let until = self.clock.now() + timeout;
        ctx.deadline.map_or(until, |deadline| deadline.min(until))
    }

    /// Waits for a notification until the deadline.
    async fn wait_for(
        &self,
        ctx: &CommandContext,
        notified: oneshot::Receiver<()>,
        until: Moment,
        what: &str,
    ) -> Result<(), RegionError> {
        let left = until.since(self.clock.now());
        match select(pin!(notified), self.clock.sleep(left)).await {
            Either::Left(_) => Ok(()),
            Either::Right(_) if ctx.deadline.is_some_and(|end| end <= self.clock.now()) => {
                Err(deadline_exceeded())
            }
            Either::Right(_) => {
                Err(RegionError::ServerIsBusy { reason: format!("timeout waiting for {what}") })
            }
        }
    }

    /// Waits for a future until the client's deadline. The future must be safe to drop.
    async fn with_deadline<T>(
        &self,
        ctx: &CommandContext,
        future: impl Future<Output = T>,
    ) -> Result<T, RegionError> {
        let Some(deadline) = ctx.deadline else { return Ok(future.await) };
        let mut future = pin!(future);
        // Most futures are ready at once, and a timer costs more than they do.
        let mut timer = None;
        poll_fn(|context| {
            if let Poll::Ready(output) = future.as_mut().poll(context) {
                return Poll::Ready(Ok(output));
            }
            let sleep = || self.clock.sleep(deadline.since(self.clock.now()));
            timer
                .get_or_insert_with(sleep)
                .as_mut()
                .poll(context)
                .map(|()| Err(deadline_exceeded()))
        })
        .await
    }

    fn check_deadline(&self, ctx: &CommandContext) -> Result<(), RegionError> {
        match ctx.deadline {
            Some(deadline) if self.clock.now() > deadline => Err(deadline_exceeded()),
            _ => Ok(()),
        }
    }

    fn region_view<'a>(&'a self, view: &'a ReadView, rules: &'a ReadRules) -> RegionView<'a> {
        RegionView {
            snapshot: &*view.snapshot,
            range: &view.region.range,
            api: self.api,
            cluster_version: ClusterVersion(self.cluster_version.load(Ordering::Relaxed)),
            now_s: self.clock.wall_ms() / 1_000,
            max_ts: Timestamp::ZERO,
            // Read after the snapshot was taken, so it covers every version missing there.
            gc_watermark: self.router.gc_watermark().get(),
            response_size_max: self.response_size_max,
            rules,
            past_ts: Timestamp::ZERO,
            leader: Some((&self.concurrency, view.region.id)),
        }
    }

    /// Prepares a batch for its proposal, and returns the guard that is held until it is applied.
    /// Returns `None` if no log entry is needed, because the batch is empty or was applied to
    /// in-memory locks.
    fn prepare_proposal(
        &self,
        ctx: &CommandContext,
        view: &ReadView,
        batch: &WriteBatch,
        latches: LatchGuard,
    ) -> Result<Option<Guard>, Error> {
        if batch.is_empty() {
            return Ok(None);
        }
        self.check_batch(view, batch)?;
        if !self.replicates_locks(ctx, view) && self.concurrency.apply_in_memory(view, batch)? {
            return Ok(None);
        }
        self.proposed.fetch_add(1, Ordering::Relaxed);
        let replacement = self.concurrency.begin_replacement(view.region.id, batch);
        Ok(Some(Box::new((replacement, latches))))
    }

    /// Returns true if a pessimistic lock must survive the crash of its leader. A region with one
    /// replica has no failover that it could survive.
    fn replicates_locks(&self, ctx: &CommandContext, view: &ReadView) -> bool {
        self.replicates_pessimistic_locks
            || self.replicates_sql_locks && ctx.is_sql && view.region.peers.len() > 1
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

/// Executes a read, and fails if its response is too large.
fn read_within_limit<C: ReadCommand>(
    command: &C,
    view: &RegionView<'_>,
) -> Result<(C::Reply, ReadStats), Error> {
    let reply = command.read(view)?;
    let stats = C::stats(&reply);
    view.check_response_size(stats)?;
    Ok((reply, stats))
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

/// Returns true if the region has all encoded keys of a range. If the region ends at a raw key,
/// transactional clients see the next encoded key as its end.
fn covers_range(region: &Region, range: &KeyRange) -> bool {
    let end = region.range.end();
    let ends_before = || *range.end() <= Key::from(codec::first_key_from(end)).encode().0;
    let ends_inside = end.is_empty() || !range.end().is_empty() && ends_before();
    region.contains(range.start()) && ends_inside
}

fn key_not_in_region(region: &Region, key: Bytes) -> RegionError {
    RegionError::KeyNotInRegion {
        key,
        region: region.id,
        start: region.range.start().clone(),
        end: region.range.end().clone(),
    }
}

fn deadline_exceeded() -> RegionError {
    RegionError::ServerIsBusy { reason: error::DEADLINE_EXCEEDED.into() }
}
