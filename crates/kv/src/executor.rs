//! Executor: the request path of a store.
//!
//! Reads: check access, raise max-ts, wait for in-flight commits below the read timestamp, take a
//! snapshot, execute. Stale reads skip the middle steps. Writes take the loop in `write.rs`. The
//! properties of each command are in its own file, and replication is behind [`Router`]. Admission
//! control comes first, and a timer records the stages for the metrics and the slow query log.

mod access;
mod admission;
mod atomic;
mod calculated_commit;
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
mod wait;
mod write;

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::TryFutureExt;
use futures_util::future::{Either, select};
use kiva_base::api_version::ApiVersion;
use kiva_base::deadlock::ReservationWait;
use kiva_base::error::WaitFor;
use kiva_base::{
    Clock, ClusterVersion, Feature, Key, KeyRange, Moment, Region, RegionError, RegionId,
    Timestamp, codec, error,
};
use kiva_engine::within_steps;
use kiva_raftstore::load::Access;
use kiva_raftstore::router::{ReadView, Replica, Router};
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::{Isolation, ReadRules};

use crate::admission::Admission;
use crate::async_commit::InFlightFilter;
use crate::command::{Command, CommandContext, KeyAccess, ReadCommand, ReadStats, RegionView};
use crate::concurrency_manager::ConcurrencyManager;
#[cfg(feature = "sql")]
use crate::coprocessor::Coprocess;
use crate::error::{Error, Failure};
use crate::flashback;
use crate::future_ts::{FutureTsCheck, TimestampSource};
use crate::knobs::SHORT_READ_STEPS_MAX;
use crate::latch::Latches;
use crate::limits::COMMIT_WAIT_MAX;
use crate::memory_locks::overlay;
use crate::metrics::{CommandKind, CommandStage, CommandTotals};
use crate::options::Options;
use crate::range_journal::RangeJournalPort;
use crate::slow_query_log::{SlowQuery, SlowQueryLog};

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

    /// Returns the waits for locks on this store.
    pub fn lock_waits(&self) -> Vec<WaitFor> {
        self.waits().into_iter().filter(|wait| ReservationWait::of(wait).is_none()).collect()
    }

    /// Returns the wait-for graph of this store, as far as the deadlock detector understands it.
    pub fn waits(&self) -> Vec<WaitFor> {
        let mut waits = self.shared.concurrency.wait_table().all(self.clock().now());
        if !self.cluster_version().allows(Feature::ReservationWaits) {
            waits.retain(|wait| ReservationWait::of(wait).is_none());
        }
        waits
    }

    /// Ends the last wait of a deadlock that the scheduler has found.
    pub fn break_deadlock(&self, deadlock: Vec<WaitFor>) {
        self.shared.concurrency.wait_table().break_deadlock(deadlock);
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
                Some(cause) if cause.is_read_failure() => "the disk of this store fails to read",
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
        let mut timer = self.shared.slow_log.time(ctx, &command, CommandStage::View);
        let admitted = self.shared.admit(ctx, command.class(), 0).await?;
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
            let view = self.shared.region_view(&view, rules);
            match within_steps(SHORT_READ_STEPS_MAX.get(), || read_within_limit(&command, &view)) {
                Some(Ok((reply, stats))) => {
                    if stats.met_lock {
                        self.shared.report_locks(&command, &reply);
                    }
                    replica.count_read_bytes(stats.bytes);
                    timer.set_stats(stats);
                    return Ok(reply);
                }
                Some(Err(error)) if !error.is_large_response() => return Err(error),
                unfinished => drop(SHORT_READ_STEPS_MAX.crossed_if(unfinished.is_none())),
            }
        }
        let view = pool_read::PoolView { view, rules: rules.clone() };
        Box::pin(self.read_blocking(ctx, &replica, view, command, admitted, &mut timer)).await
    }
}

impl Shared {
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

    /// Reports the locks that have blocked a command. They may be orphans, or part of a deadlock.
    fn report_locks<C: Command>(&self, command: &C, reply: &C::Reply) {
        C::visit_locks(reply, &mut |lock| {
            self.concurrency.on_lock_met(lock);
            self.concurrency.wait_table().on_refused(command.start_ts(), lock, self.clock.now());
        });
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
            client: crate::ClientCapabilities::default(),
        }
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
