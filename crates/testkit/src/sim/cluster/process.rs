//! Process of a store: runs the product's loops, and executes their output.
//!
//! The process does the work of the product's threads in single steps, so that a crash, a pause or
//! a step of another host can come between any two:
//!
//! | step | work |
//! |---|---|
//! | iterate | the store loop handles its mailbox, and its outbox is executed |
//! | write | the log writer writes all queued batches |
//! | sync | the written batches become durable, and the store loop is notified |
//! | apply | committed entries are applied |
//! | task | a snapshot is installed, or the data of a removed peer deleted |
//! | maintenance | `data` is flushed or compacted, the log truncated, unused snapshots deleted |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::placement::ClusterNode;
use kiva_auth::UserTable;
use kiva_base::{Clock, DiskHealth, Moment, StoreId, Timestamp};
use kiva_control::report_queue::ReportQueue;
use kiva_kv::Executor;
use kiva_kv::import::Importer;
use kiva_raft::{Entry, Payload};
use kiva_raftlog::Log;
use kiva_raftstore::apply::ApplyLoop;
use kiva_raftstore::command::LogCommand;
use kiva_raftstore::full_disk::SpaceReclaimer;
use kiva_raftstore::mailbox::{self, Inbox, Mailbox};
use kiva_raftstore::message::{
    ApplyMsg, ApplyResult, BackgroundTask, Outbox, PeerStatus, StoreMsg, TaskQueue,
};
use kiva_raftstore::open::OpenedStore;
use kiva_raftstore::placement::Placement;
use kiva_raftstore::router::Router;
use kiva_raftstore::snapshot::{
    ReceiveStart, SnapshotBuilder, SnapshotDir, SnapshotReceiver, SnapshotSpool,
};
use kiva_raftstore::store::StoreLoop;
use kiva_raftstore::transport::{Envelope, Feedback, Lane, OutgoingSnapshot};
use kiva_raftstore::{log_gc, wire};

use super::SimConfig;
use super::crash_injection::log_uniform_delay;
use super::engine::SimEngine;
use super::etcd_member::SimEtcdMember;
use super::invariants::InvariantChecker;
use super::machine::Machine;
use super::message::{PacketContent, SnapshotPacket};
use super::scheduler_member::MemberScheduler;
use crate::sim::backlog::LoopBacklog;
use crate::sim::{LocalClock, Probability, SimRng};

/// Maximum size of a frame in bytes.
const FRAME_MAX: usize = 1024 * 1024;
/// Time after which a stalled snapshot stream counts as broken.
const STREAM_TIMEOUT: Duration = Duration::from_secs(2);

/// Event after the deletion of a replica.
pub(super) const PEER_DELETED: &str = "deleted the data of a peer";

/// Delay of a request while its thread is descheduled.
const REQUEST_DELAY: std::ops::Range<Duration> = Duration::ZERO..Duration::from_secs(2);

/// Time after its start in which an overloaded engine is behind.
const PRESSURE_PERIOD: std::ops::Range<Duration> = Duration::from_secs(2)..Duration::from_secs(5);

/// State that a crash destroys.
pub(super) struct StoreProcess {
    pub(super) store: StoreLoop,
    pub(super) apply: ApplyLoop,
    pub(super) mailbox: Mailbox,
    pub(super) router: Router,
    /// `None` in a member of the scheduler.
    pub(super) services: Option<StoreServices>,
    /// Scheduler, while the member on this store leads.
    pub(super) scheduler: MemberScheduler,
    /// Name of the node, and the users that it enforces.
    pub(super) users: Option<(ClusterNode, UserTable)>,
    /// Member of etcd's group, if the stores host it.
    pub(super) etcd: Option<SimEtcdMember>,
    /// Reports and requests for the agent.
    pub(super) queue: ReportQueue,
    pub(super) inbox: Inbox,
    pub(super) log: Log,
    pub(super) snapshot_dir: SnapshotDir,
    engine: SimEngine,
    clock: LocalClock,
    /// Events for the summary of the run.
    counted: Vec<&'static str>,
    /// Local time in which the engine reports write pressure.
    pressure_period: Option<std::ops::Range<Moment>>,
    /// Applies entries in a separate step, like stores with many cores.
    pub(super) applies_separately: bool,
    /// Messages for the next iteration, handled before those of the mailbox.
    messages: VecDeque<StoreMsg>,
    /// Requests descheduled on the way to the mailbox, with the time at which they continue.
    delayed_requests: Vec<(Moment, StoreMsg)>,
    pub(super) request_delays: Probability,
    pub(super) has_slow_tasks: bool,
    rng: SimRng,
    /// Names of the events since the last check, for crash injection.
    pub(super) events: Vec<&'static str>,
    /// Background jobs so far, by kind, except those that run at fixed intervals.
    pub(super) jobs: BTreeMap<&'static str, u64>,
    /// Regions with a lease at the last check.
    pub(super) leased: Vec<Arc<kiva_base::Region>>,
    backlog: LoopBacklog,
    /// Times of the log write that is not synced yet.
    unsynced: Option<PendingSync>,
    sending: BTreeMap<u64, OutgoingStream>,
    receiving: BTreeMap<u64, IncomingStream>,
    pub(super) maintenance_at: Moment,
    reclaimer: SpaceReclaimer,
}

struct PendingSync {
    /// Start of the write by the local clock.
    began: Moment,
    due: Moment,
}

struct OutgoingStream {
    spool: SnapshotSpool,
    envelope: Envelope,
    until: Moment,
}

struct IncomingStream {
    receiver: Box<SnapshotReceiver>,
    envelope: Envelope,
    until: Moment,
}

/// Error that ends a process.
pub(super) type ProcessError = String;

/// Messages that a process sends in one step.
#[derive(Default)]
pub(super) struct ProcessOutput {
    pub(super) frames: Vec<(StoreId, Lane, Bytes)>,
    pub(super) snapshot_packets: Vec<(StoreId, SnapshotPacket)>,
}

/// Opened replicas, with their surroundings in the process.
pub(super) struct ProcessParts {
    pub(super) replicas: OpenedStore,
    pub(super) snapshot_dir: SnapshotDir,
    pub(super) queue: ReportQueue,
    /// `None` in a member of the scheduler.
    pub(super) services: Option<StoreServices>,
    pub(super) etcd: Option<SimEtcdMember>,
}

/// Executors of the requests to a store.
#[derive(Clone)]
pub(super) struct StoreServices {
    pub(super) executor: Executor,
    pub(super) importer: Importer,
}

impl StoreProcess {
    pub(super) fn start(
        parts: ProcessParts,
        machine: &mut Machine,
        config: &SimConfig,
        now: Moment,
    ) -> Self {
        let ProcessParts { replicas, snapshot_dir, queue, services, etcd } = parts;
        let OpenedStore { router, inbox, mut loops, log } = replicas;
        let core = loops.pop().expect("a store has one loop here");
        let local = machine.clock.now();
        let pressure_period = config
            .is_overloaded
            .then(|| local + PRESSURE_PERIOD.start..local + PRESSURE_PERIOD.end);
        Self {
            store: core.store,
            apply: core.apply,
            mailbox: core.mailbox,
            router,
            services,
            scheduler: MemberScheduler::default(),
            users: None,
            etcd,
            queue,
            inbox,
            log,
            snapshot_dir,
            engine: machine.dir.engine.clone(),
            clock: machine.clock.clone(),
            counted: Vec::new(),
            pressure_period,
            applies_separately: config.applies_separately,
            messages: VecDeque::new(),
            delayed_requests: Vec::new(),
            request_delays: config.request_delays,
            has_slow_tasks: config.has_slow_tasks,
            rng: SimRng::from_seed(machine.rng().next_u64()),
            events: Vec::new(),
            jobs: BTreeMap::new(),
            leased: Vec::new(),
            backlog: LoopBacklog::default(),
            unsynced: None,
            sending: BTreeMap::new(),
            receiving: BTreeMap::new(),
            reclaimer: SpaceReclaimer::default(),
            maintenance_at: machine.next_maintenance(now),
        }
    }

    /// Returns true when the store loop has work at this time of its own clock.
    pub(super) fn can_iterate(&self, local: Moment) -> bool {
        local >= self.store.next_tick() || !self.messages.is_empty() || !self.mailbox.is_empty()
    }

    /// Returns true while flow control limits writes, once it has delayed one.
    fn is_throttled(&self) -> bool {
        let services = self.services.as_ref().filter(|_| self.pressure_period.is_some());
        let stats = services.map(|it| it.executor.stats());
        stats.is_some_and(|stats| stats.write_limit.is_some() && !stats.write_delay.is_zero())
    }

    /// Takes the events that the summary counts, and adds those of a tick.
    pub(super) fn take_counted(&mut self, has_ticked: bool) -> Vec<&'static str> {
        if has_ticked && self.is_throttled() {
            self.counted.push("throttled ticks");
        }
        let dropped = self.router.timings().dropped_appends.swap(0, Ordering::Relaxed);
        self.counted.extend((0..dropped).map(|_| "dropped appends"));
        if has_ticked && self.log.slow_store().health(self.clock.now()) == DiskHealth::Outlier {
            let leads = self.router.regions().iter().any(|it| it.is_leader());
            self.counted.push(if leads { "leading outlier ticks" } else { "evicted ticks" });
        }
        std::mem::take(&mut self.counted)
    }

    pub(super) fn can_write(&self) -> bool {
        self.unsynced.is_none() && self.backlog.can_write()
    }

    pub(super) fn sync_due(&self) -> Option<Moment> {
        self.unsynced.as_ref().map(|write| write.due)
    }

    /// Changes the completion time of the write in progress.
    pub(super) fn set_sync_due(&mut self, due: Moment) {
        if let Some(write) = &mut self.unsynced {
            write.due = due;
        }
    }

    pub(super) fn can_apply(&self) -> bool {
        self.backlog.can_apply()
    }

    /// Returns the completion time of the next background task that is not blocked by an apply
    /// batch.
    pub(super) fn task_due(&self) -> Option<Moment> {
        self.backlog.task_due()
    }

    /// Returns the time at which the next stalled snapshot stream times out.
    pub(super) fn stream_due(&self) -> Option<Moment> {
        let sending = self.sending.values().map(|sending| sending.until);
        sending.chain(self.receiving.values().map(|receiving| receiving.until)).min()
    }

    /// Returns true when no work is pending.
    pub(super) fn is_idle(&self) -> bool {
        self.backlog.is_empty()
            && self.sending.is_empty()
            && self.receiving.is_empty()
            && self.mailbox.is_empty()
            && self.messages.is_empty()
            && self.delayed_requests.is_empty()
            && self.store.is_idle()
    }

    /// Runs one iteration of the store loop.
    pub(super) fn iterate(
        &mut self,
        local: Moment,
        now: Moment,
        last_stream: &mut u64,
        chunk_size: usize,
        check: &mut InvariantChecker,
    ) -> Result<ProcessOutput, ProcessError> {
        let mut messages = std::mem::take(&mut self.messages);
        self.mailbox.take(&mut messages);
        if !self.request_delays.is_never() || !self.delayed_requests.is_empty() {
            messages = self.delay_requests(messages, now);
        }
        let is_overloaded = self.pressure_period.as_ref().is_some_and(|it| it.contains(&local));
        let job =
            self.engine.step(is_overloaded, &mut self.rng).map_err(|error| error.to_string())?;
        self.counted.extend(job);
        self.store.begin(local);
        for message in messages {
            self.store.handle(message, local);
        }
        let outbox = self.store.end();
        let mut output = ProcessOutput::default();
        let Outbox { log, after_sync, envelopes, snapshots, apply, tasks, .. } = outbox;
        let queue = &mut self.queue;
        for it in outbox.reports {
            queue.report_region(it);
        }
        for (it, peer) in outbox.stale_peer_checks {
            queue.check_stale_peer(it, peer);
        }
        for it in outbox.split_id_requests {
            queue.request_split_ids(it);
        }
        if let Some(it) = outbox.request_timestamp {
            queue.request_timestamp(it);
        }
        if log.is_empty() && !after_sync.is_empty() {
            check.fail("the store loop waits for a log write that it did not request".into());
        }
        self.backlog.add_write(log, after_sync);
        let mut by_lane: BTreeMap<(StoreId, Lane), Vec<Envelope>> = BTreeMap::new();
        for (to, envelope) in envelopes {
            check.on_sent(&envelope);
            self.events.push(envelope.content.name());
            by_lane.entry((to, envelope.content.lane())).or_default().push(envelope);
        }
        for ((to, lane), envelopes) in by_lane {
            let frames = wire::encode_frames(&envelopes, FRAME_MAX);
            output.frames.extend(frames.into_iter().map(|frame| (to, lane, frame)));
        }
        for (to, snapshot) in snapshots {
            self.events.push("sends a snapshot");
            *self.jobs.entry("sends a snapshot").or_default() += 1;
            *last_stream += 1;
            let stream = *last_stream;
            self.send_snapshot(to, stream, snapshot, now, chunk_size, &mut output);
        }
        if !apply.is_empty() {
            self.backlog.add_apply(apply);
            if !self.applies_separately {
                self.apply(check)?;
            }
        }
        for task in tasks {
            let event = match task {
                BackgroundTask::InstallSnapshot { .. } => "starts installing a snapshot",
                BackgroundTask::Ingest { .. } => "starts ingesting a write",
                BackgroundTask::FlushSplit(_) => "starts creating peers",
                BackgroundTask::DestroyPeer { .. } => "starts deleting the data of a peer",
                BackgroundTask::Rebuild { .. } => "starts rebuilding a replica",
                BackgroundTask::CheckSplit { .. } => "starts measuring a region",
                BackgroundTask::ComputeDigest { .. } => "starts comparing replicas",
                BackgroundTask::FetchLog(_) => {
                    self.counted.push("log fetches");
                    "starts fetching entries"
                }
                BackgroundTask::ReadRegion(_) => "starts reading a region before a removal",
                BackgroundTask::ReadPatch(..) => "starts reading a patch",
                BackgroundTask::RaiseGcWatermark(..) => {
                    self.counted.push("patches");
                    "receives a patch"
                }
                BackgroundTask::ReadEntries(..) => "starts reading entries for a repair",
                BackgroundTask::RepairEntries(..) => {
                    self.counted.push("repaired entries");
                    "receives entries for a repair"
                }
                BackgroundTask::ClearUnownedDamage => "finds damage",
                BackgroundTask::Scan(_) => "starts scanning data",
                BackgroundTask::Notify { flush_first: true, .. } => "starts flushing for a merge",
                BackgroundTask::Notify { .. } => "starts a notification",
            };
            self.events.push(event);
            if !matches!(task, BackgroundTask::ComputeDigest { .. }) {
                *self.jobs.entry(event).or_default() += 1;
            }
            let time = self.draw_task_time(&task);
            self.backlog.add_task(task, now + time);
        }
        Ok(output)
    }

    fn draw_task_time(&mut self, task: &BackgroundTask) -> Duration {
        if !self.has_slow_tasks {
            return log_uniform_delay(&mut self.rng, 13);
        }
        // A large amount of data takes long: other work continues meanwhile, and may make the task
        // obsolete.
        if task.queue() == TaskQueue::Data && self.rng.happens(Probability::percent(10)) {
            return self.rng.duration(&REQUEST_DELAY);
        }
        log_uniform_delay(&mut self.rng, 21)
    }

    /// Delays random requests, as if their threads had been descheduled between the decision and
    /// the mailbox. Requests of different threads have no guaranteed order.
    fn delay_requests(&mut self, messages: VecDeque<StoreMsg>, now: Moment) -> VecDeque<StoreMsg> {
        let mut ready: VecDeque<_> = self
            .delayed_requests
            .extract_if(.., |(until, _)| *until <= now)
            .map(|(_, it)| it)
            .collect();
        for message in messages {
            let is_request = matches!(message, StoreMsg::Propose(..) | StoreMsg::ReadIndex(..));
            if is_request && self.rng.happens(self.request_delays) {
                self.counted.push("delayed requests");
                // Half of the delays are short; the others are long enough for leadership to move
                // away and back.
                let long = self.rng.duration(&REQUEST_DELAY);
                let short = log_uniform_delay(&mut self.rng, 20);
                let time = if self.rng.happens(Probability::percent(50)) { long } else { short };
                self.delayed_requests.push((now + time, message));
            } else {
                ready.push_back(message);
            }
        }
        ready
    }

    /// Applies the oldest batch.
    pub(super) fn apply(&mut self, check: &mut InvariantChecker) -> Result<(), ProcessError> {
        let Some(batch) = self.backlog.take_apply() else { return Ok(()) };
        let store = self.router.store();
        let mut regions = BTreeSet::new();
        let mut unrecorded = Vec::new();
        for message in &batch {
            if let ApplyMsg::Entries { region, entries, .. } = message {
                regions.insert(*region);
                check.on_commit(store, *region, entries);
                unrecorded.extend(check.recorder.is_some().then(|| (*region, entries.clone())));
                let is_reconfiguration =
                    |entry: &Entry| matches!(entry.payload, Payload::Membership(_));
                if entries.iter().any(is_reconfiguration) {
                    self.events.push("applies a membership change");
                }
            }
        }
        let applied = self.apply.handle(batch).map_err(|error| error.to_string())?;
        self.engine.inspect(|| check.on_applied(store, &regions, &*self.engine, &self.apply));
        if let Some(recorder) = &mut check.recorder {
            // A peer applies nothing after its own removal.
            let is_member = |id| self.apply.states().any(|(record, _)| record.region.id == id);
            let view = self.engine.snapshot();
            for (region, entries) in unrecorded.iter().filter(|(region, _)| is_member(*region)) {
                for entry in entries {
                    self.engine.inspect(|| recorder.on_applied(*region, entry, &*view));
                }
            }
        }
        if !applied.is_empty() {
            self.messages.push_back(StoreMsg::Applied(applied));
        }
        Ok(())
    }

    /// Writes all queued batches to the log.
    pub(super) fn write_log(&mut self, due: Moment) -> Result<(), ProcessError> {
        self.backlog.write_log(&self.log).map_err(|error| format!("{error:?}"))?;
        let began = self.clock.now();
        self.log.slow_store().begin_wait(began);
        self.unsynced = Some(PendingSync { began, due });
        Ok(())
    }

    /// Completes the sync of the written batches.
    pub(super) fn sync_log(&mut self) -> Result<(), ProcessError> {
        let Some(PendingSync { began, .. }) = self.unsynced.take() else { return Ok(()) };
        self.log.slow_store().end_wait(began, self.clock.now());
        self.backlog.sync_log(&self.log, &self.mailbox).map_err(|error| format!("{error:?}"))
    }

    pub(super) fn run_background_task(
        &mut self,
        check: &mut InvariantChecker,
    ) -> Result<(), ProcessError> {
        let Some(task) = self.backlog.take_task() else { return Ok(()) };
        let mut ingested = None;
        if let BackgroundTask::Ingest { region, entry, .. } = &task {
            check.on_commit(self.router.store(), *region, &entry.clone().into());
            ingested = Some((*region, entry.clone()));
        }
        let collected_below = match &task {
            BackgroundTask::InstallSnapshot { file, .. } => file.meta().gc_watermark,
            _ => Timestamp(0),
        };
        let done = task.run(&*self.engine).map_err(|error| error.to_string())?;
        if let Some((recorder, (region, entry))) = check.recorder.as_mut().zip(ingested) {
            self.engine.inspect(|| recorder.on_applied(region, &entry, &*self.engine.snapshot()));
        }
        // A read would show this only in the moment before the store hears of the safe point.
        if self.router.gc_watermark().get() < collected_below {
            let store = self.router.store();
            check.fail(format!("store {store} serves reads below the GC watermark of a snapshot"));
        }
        if let ApplyResult::PeerDestroyed { .. } = done {
            self.engine.inspect(|| check.on_cleared(self.router.store(), &*self.engine));
        }
        self.events.push(match done {
            ApplyResult::SnapshotInstalled { .. } => "installed a snapshot",
            ApplyResult::Ingested { .. } => "ingested a write",
            ApplyResult::PeerDestroyed { .. } => PEER_DELETED,
            ApplyResult::SplitFlushed(_) => "created peers",
            ApplyResult::Notify(..) | ApplyResult::MergeStepDone { .. } => {
                "notified the store loop"
            }
            ApplyResult::SplitChecked { .. }
            | ApplyResult::PatchDeferred(..)
            | ApplyResult::RegionRead { .. }
            | ApplyResult::DigestComputed { .. }
            | ApplyResult::Entries { .. }
            | ApplyResult::SafeTsComputed { .. }
            | ApplyResult::NoResult => "scanned data",
        });
        mailbox::route_result(std::slice::from_ref(&self.mailbox), 0, done);
        Ok(())
    }

    /// Runs one random maintenance task.
    pub(super) fn run_maintenance(
        &mut self,
        local: Moment,
        rng: &mut SimRng,
    ) -> Result<(), ProcessError> {
        let interval = self.store.scrub_interval();
        self.log.maintain(Duration::from_millis(200), interval).map_err(|it| it.to_string())?;
        self.reclaimer.step(&*self.engine, &self.log).map_err(|it| it.to_string())?;
        match rng.number(0..6) {
            0 => self.engine.flush().map_err(|error| error.to_string())?,
            1 => drop(self.snapshot_dir.gc(local).map_err(|error| error.to_string())?),
            2 => self.engine.compact(rng).map_err(|error| error.to_string())?,
            3 => log_gc::compact_flushed(&*self.engine, &self.log, || ())
                .map_err(|it| it.to_string())?,
            _ => {
                log_gc::flush_and_compact(&*self.engine, &self.log, || ())
                    .map_err(|error| error.to_string())?;
                self.events.push("compacted the log");
            }
        }
        Ok(())
    }

    /// Completes pending work for a graceful shutdown, as far as possible without other hosts.
    pub(super) fn shut_down(&mut self, check: &mut InvariantChecker) -> Result<(), ProcessError> {
        while self.backlog.can_apply() {
            self.apply(check)?;
        }
        if self.backlog.can_write() {
            self.sync_log()?;
            self.write_log(Moment::default())?;
        }
        self.sync_log()?;
        log_gc::flush_and_compact(&*self.engine, &self.log, || ())
            .map_err(|error| error.to_string())
    }

    /// Returns true when unapplied entries may change the members or the range of the region.
    pub(super) fn may_reconfigure(&self, status: &PeerStatus) -> bool {
        let Some(record) = &status.record else { return true };
        let applied = status.state.applied.index;
        let last = status.raft.last;
        if last == applied {
            return false;
        }
        let log = self.log.region(record.region.id);
        let entries = log.entries(applied.next(), last.next(), usize::MAX);
        let is_reconfiguration = |entry: &Entry| match &entry.payload {
            Payload::Membership(_) => true,
            Payload::Command(bytes) => {
                matches!(LogCommand::decode(bytes), Ok(LogCommand::Split(_) | LogCommand::Merge(_)))
            }
            Payload::Empty => false,
        };
        status.raft.durable < last || entries.map_or(true, |it| it.iter().any(is_reconfiguration))
    }

    fn send_snapshot(
        &mut self,
        to: StoreId,
        stream: u64,
        snapshot: OutgoingSnapshot,
        now: Moment,
        chunk_size: usize,
        output: &mut ProcessOutput,
    ) {
        let Some(meta) = snapshot.meta() else {
            assert!(self.engine.has_failed_reads(), "our own snapshot is valid");
            let Envelope { region, to, .. } = snapshot.envelope;
            let failure = Feedback::SnapshotSent { region, to, arrived: false };
            return self.messages.push_back(StoreMsg::Feedback(failure));
        };
        let OutgoingSnapshot { envelope, view, .. } = snapshot;
        let builder = SnapshotBuilder::with_chunk_size(view, meta, chunk_size);
        let spool = SnapshotSpool::new(builder, &self.snapshot_dir);
        let until = now + STREAM_TIMEOUT;
        self.sending.insert(stream, OutgoingStream { spool, envelope, until });
        self.send_next_chunk(to, stream, true, output);
    }

    fn send_next_chunk(
        &mut self,
        to: StoreId,
        stream: u64,
        is_first: bool,
        output: &mut ProcessOutput,
    ) {
        let Some(sending) = self.sending.get_mut(&stream) else { return };
        // The sender reads up to three chunks in the time that the receiver takes for one.
        let spooled = (0..stream % 4).try_for_each(|_| {
            // Transfers are too short here for a flush to overtake them by chance.
            if self.pressure_period.is_some() {
                self.engine.flush()?;
            }
            self.counted.extend(sending.spool.read_ahead()?.then_some("spooled chunks"));
            Ok(())
        });
        match spooled.and_then(|()| sending.spool.next_chunk()) {
            Ok(Some(chunk)) => {
                let bytes = chunk.encoded().clone();
                let content = if is_first {
                    let envelope = std::slice::from_ref(&sending.envelope);
                    let frame = wire::encode_frames(envelope, FRAME_MAX).swap_remove(0);
                    PacketContent::First(frame, bytes)
                } else {
                    PacketContent::Next(bytes)
                };
                output.snapshot_packets.push((to, SnapshotPacket { stream, content }));
            }
            // The receiver reports when it has the whole snapshot.
            Ok(None) => {}
            Err(_) => self.finish_sending(stream, false),
        }
    }

    fn finish_sending(&mut self, stream: u64, arrived: bool) {
        let Some(OutgoingStream { envelope, .. }) = self.sending.remove(&stream) else { return };
        let region = envelope.region;
        let to = envelope.to;
        self.inbox.report(&Feedback::SnapshotSent { region, to, arrived });
    }

    /// Handles a packet of a snapshot stream, and returns the reply.
    pub(super) fn on_snapshot_packet(
        &mut self,
        from: StoreId,
        packet: SnapshotPacket,
        local: Moment,
        now: Moment,
    ) -> ProcessOutput {
        let mut output = ProcessOutput::default();
        let SnapshotPacket { stream, content } = packet;
        let until = now + STREAM_TIMEOUT;
        let reply = match content {
            PacketContent::First(frame, chunk) => {
                let envelope =
                    wire::decode_frame(frame).expect("our own frame is valid").swap_remove(0);
                match self.snapshot_dir.begin_receive(chunk, local) {
                    Ok(ReceiveStart::Present(received)) => {
                        self.inbox.deliver_snapshot(envelope, received);
                        PacketContent::Complete
                    }
                    Ok(ReceiveStart::Receiving(receiver)) => {
                        self.receiving.insert(stream, IncomingStream { receiver, envelope, until });
                        PacketContent::Accepted
                    }
                    Err(_) => PacketContent::Refused,
                }
            }
            PacketContent::Next(chunk) => {
                let Some(mut receiving) = self.receiving.remove(&stream) else { return output };
                match receiving.receiver.on_chunk(chunk, local) {
                    Ok(Some(received)) => {
                        self.inbox.deliver_snapshot(receiving.envelope, received);
                        PacketContent::Complete
                    }
                    Ok(None) => {
                        receiving.until = until;
                        self.receiving.insert(stream, receiving);
                        PacketContent::Accepted
                    }
                    Err(_) => PacketContent::Refused,
                }
            }
            PacketContent::Accepted => {
                self.sending.entry(stream).and_modify(|sending| sending.until = until);
                self.send_next_chunk(from, stream, false, &mut output);
                return output;
            }
            PacketContent::Complete => {
                self.finish_sending(stream, true);
                return output;
            }
            PacketContent::Refused => {
                self.finish_sending(stream, false);
                return output;
            }
        };
        output.snapshot_packets.push((from, SnapshotPacket { stream, content: reply }));
        output
    }

    /// Aborts stalled snapshot streams.
    pub(super) fn expire_streams(&mut self, now: Moment) {
        self.receiving.retain(|_, receiving| receiving.until > now);
        let expired: Vec<_> =
            self.sending.iter().filter(|(_, it)| it.until <= now).map(|(id, _)| *id).collect();
        for stream in expired {
            self.finish_sending(stream, false);
        }
    }
}
