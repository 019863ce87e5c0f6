//! State machine of one replica: its Raft node, pending proposals and reads, published state, and
//! life cycle from creation to tombstone.
//!
//! ```text
//!   a message from a group ──▶ Uninitialized ──snapshot──▶ Initialized ◀── data (restart, split)
//!                                   │                         │ ▲
//!                                   │             Installing ◀┘ │ snapshot durable in `data`,
//!                                   │                       └───┘ the log restarts behind it
//!                                   └───────── removed ─────┴──▶ Destroying ─tombstone─▶ cleared
//! ```
//!
//! A peer does no disk or network I/O: it fills the [`Outbox`] of the iteration.
//!
//! Invariants:
//!
//! - The writes of a peer reach the log in the order in which Raft asked for them. While a snapshot
//!   is being installed they wait behind it.
//! - Every waiter gets exactly one answer, also when the peer is destroyed.
//! - `read_delegate` shows the state at the end of the last iteration. A lease is revoked before a
//!   message that ends it is sent.
//!
//! **Memory layout.** With hundreds of busy regions, none of this is in a CPU cache when a write
//! arrives. So fields keep their order (`repr(C)`). [`HotState`] has the state that every write
//! touches, and its size is limited at compile time. The parts of a peer around it begin or end
//! with their hot fields, as their docs say.

pub(crate) mod backlog;
mod committed;
mod consistency_check;
mod copy_check;
mod disk_stall;
mod flaw;
mod follower_read;
mod hibernate;
mod load;
mod log_repair;
mod members;
mod merge;
mod propose;
mod ready;
mod removal;
mod repair;
mod report;
mod resync;
mod safe_ts;
mod size;
mod snapshot_retry;
mod split;
mod storage;
mod transfer;
mod voter_check;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_channel::oneshot;
use kiva_base::{Epoch, IgnorePoison, KeyRange, Moment, Peer, RegionError, RegionId, Timestamp};
use kiva_engine::Engine;
use kiva_raft::{
    Config, EntryId, Index, LogWrite, Node, NodeId, OpenError, ReadMode, Receipt, RoleName,
    SnapshotOutcome,
};
use kiva_raftlog::{RegionLog, Tombstone};

use crate::flaw::{StoreFlaw, StoreFlaws, has_no_tombstone};
use crate::gc_watermark::GcWatermark;
use crate::limits::{ENTRY_OVERHEAD, PROPOSAL_TIMEOUT_TICKS};
use crate::message::{
    AfterSync, ApplyMsg, ApplyResult, BackgroundTask, MemberChange, Outbox, PeerStatus,
    RegionChange,
};
use crate::meta::{ApplyState, RegionRecord, node_id};
use crate::observer::RegionObserver;
use crate::options::{NEVER_TICKS, Options};
use crate::proposal::{ProposalQueue, WriteProposal};
use crate::read_delegate::{PeerInfo, ReadDelegate};
use crate::snapshot::ReceivedSnapshot;
use committed::IngestPhase;
use consistency_check::ConsistencyCheck;
use copy_check::CopyCheck;
use disk_stall::DiskStallDetector;
use follower_read::FollowerReads;
use hibernate::IdleTracker;
use load::LoadTracker;
use log_repair::LogRepair;
use members::MemberCache;
use merge::MergeProgress;
use removal::Removals;
use repair::RepairState;
use report::FollowerChecks;
use resync::ResyncState;
use safe_ts::SafeTsState;
use snapshot_retry::SnapshotRetries;
use split::SplitState;
use storage::{PeerStorage, SharedLogState};
use transfer::PendingTransfer;
use voter_check::VoterCheck;

/// State machine of one replica of a region.
///
/// A write uses the fields on both sides of the starts of `members` and `load_tracker`. The order
/// puts each of these groups into one cache line, which `cargo xtask counts` measures.
#[repr(C)]
pub(crate) struct PeerFsm {
    clock: PeerClock,
    region: RegionId,
    peer: Peer,
    /// Absent while the peer has no data. Changed by [`PeerFsm::set_record`] only.
    record: Option<Arc<RegionRecord>>,
    hot: HotState,
    node: Node,
    /// Members that the record does not list, as their messages named them. Needed to answer them
    /// while this peer has no data.
    unlisted_peers: BTreeMap<NodeId, Peer>,
    reads: PeerReads,
    follower_reads: FollowerReads,
    members: MemberCache,
    removals: Removals,
    safe_ts: SafeTsState,
    split: SplitState,
    load_tracker: LoadTracker,
    read_delegate: Arc<ReadDelegate>,
    log_state: Arc<Mutex<SharedLogState>>,
    /// Newest epoch of any message to this peer. While it has no data, the only evidence of when it
    /// became a member.
    last_seen_epoch: Epoch,
    gc_watermark: Arc<GcWatermark>,
    /// True while too much of the log is not applied; see [`backlog`].
    drops_appends: bool,
    /// Committed entries that wait for an ingestion.
    held_entries: VecDeque<kiva_raft::Entry>,
    flaws: StoreFlaws,
    engine: Arc<dyn Engine>,
    merge_progress: MergeProgress,
    consistency_check: ConsistencyCheck,
    repair: RepairState,
    log_repair: LogRepair,
    resync: ResyncState,
    voter_check: Option<Box<VoterCheck>>,
    copy_check: Option<Box<CopyCheck>>,
    /// Received snapshot, until Raft accepts it or something newer.
    incoming_snapshot: Option<(EntryId, ReceivedSnapshot)>,
    snapshot_retries: SnapshotRetries,
    idle: IdleTracker,
    disk_stall: DiskStallDetector,
    followers: FollowerChecks,
    transfer: Option<Box<PendingTransfer>>,
}

/// State that every write reads or changes, besides the Raft node.
#[repr(C)]
struct HotState {
    /// True while the peer is in the store loop's list of peers to process in this iteration.
    is_dirty: bool,
    /// True if the iteration brought more than progress of writes.
    has_events: bool,
    ingest: IngestPhase,
    /// True while some messages are not sent; see [`resync`].
    withholds_messages: bool,
    /// Index of the last proposed entry that may change the range.
    last_range_change: Index,
    /// Apply progress, as last reported by the apply loop.
    state: ApplyState,
    /// Tick at which buffered writes began to wait for a new leader.
    buffering_since: Option<u64>,
    /// Observer, asked for unlogged writes before a leader transfer or a range change.
    observer: Option<Arc<dyn RegionObserver>>,
    /// Writes of this iteration, to be batched into entries at its end.
    pending_writes: Vec<WriteProposal>,
    proposals: ProposalQueue,
    phase: PeerPhase,
    /// Last state written to `read_delegate`; `None` when it has to be computed again.
    published: Option<PublishedState>,
}

// Every further cache line costs each write a miss: fields that few writes need belong elsewhere.
#[cfg(not(debug_assertions))]
const _: () = {
    const CACHE_LINE: usize = 64;
    let hot = std::mem::offset_of!(PeerFsm, node) - std::mem::offset_of!(PeerFsm, region);
    assert!(hot <= 4 * CACHE_LINE);
};

/// The published fields that can change. Cached, because most iterations change none of them.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PublishedState {
    term: kiva_raft::Term,
    leader: Option<NodeId>,
    is_serving: bool,
    epoch: Option<Epoch>,
}

/// Life cycle phase of a peer.
enum PeerPhase {
    /// Serving as a member, without any special work.
    Normal,
    /// Waiting until `data` holds a snapshot. Later log writes of Raft are queued here, behind the
    /// write of the snapshot itself.
    InstallingSnapshot(VecDeque<LogWrite>),
    /// Removed from the group; takes no part in it any more.
    Destroying {
        /// True if there is data to delete.
        has_data: bool,
        /// True if the data stays because another region has taken it over.
        keeps_data: bool,
    },
}

/// Reads that cannot be served under a lease.
///
/// Hot fields come last.
#[derive(Default)]
#[repr(C)]
struct PeerReads {
    /// Reads of this iteration, confirmed together by one ReadIndex request.
    next_batch: Vec<ReadWaiter>,
    /// Largest read timestamp among them.
    next_read_ts: Timestamp,
    /// Reads waiting for confirmation, by request id.
    in_flight: BTreeMap<u64, UnconfirmedReads>,
    /// Leader that they wait for, with its term.
    leader: Option<(NodeId, kiva_raft::Term)>,
    /// Id of the last request. The first one is random: a late reply to a request from before a
    /// restart must not confirm a read after it.
    last_id: u64,
    /// Confirmed reads that wait until their index is applied.
    waiting_for_apply: Vec<(Index, ReadWaiter)>,
}

/// Reads of one ReadIndex request.
struct UnconfirmedReads {
    /// Tick of the request.
    requested_at: u64,
    /// Largest read timestamp among them.
    read_ts: Timestamp,
    waiters: Vec<ReadWaiter>,
}

type ReadWaiter = oneshot::Sender<Result<(), RegionError>>;

/// Tick counters of a peer.
///
/// Hot fields come last.
#[repr(C)]
struct PeerClock {
    /// Nominal moment of the last tick.
    nominal: Moment,
    interval: Duration,
    /// Ticks since a leader was last known.
    leaderless_ticks: u64,
    /// True if the leader has been silent for two election timeouts, and cannot be hibernating.
    is_leader_gone: bool,
    /// Tick at which this peer was first seen not to lead any more.
    deposed_at: Option<u64>,
    /// Tick of the last message from a member of the group.
    last_message_at: u64,
    /// Ticks until the next region report.
    ticks_until_report: u64,
    /// Tick of the last check for silent followers.
    followers_checked_at: u64,
    /// Duration of the hibernation, as far as `ticks` does not include it yet.
    hibernated_ticks: u64,
    /// True while the store loop delivers ticks to the peer.
    is_awake: bool,
    /// Ticks since this peer was created.
    ticks: u64,
}

impl PeerClock {
    /// Returns true once per election timeout, to look for silent followers.
    fn is_follower_check_due(&self, election_ticks: u32) -> bool {
        self.ticks >= self.followers_checked_at + u64::from(election_ticks)
    }
}

/// Parameters of a new peer, be it created by a split, a restart or a message.
pub(crate) struct PeerParams {
    pub(crate) peer: Peer,
    pub(crate) region: RegionId,
    /// Absent if a message created the peer.
    pub(crate) record: Option<Arc<RegionRecord>>,
    pub(crate) state: ApplyState,
    pub(crate) log: RegionLog,
    /// GC watermark of the store.
    pub(crate) gc_watermark: Arc<GcWatermark>,
    /// True if the peer may have voted before a restart of the process.
    pub(crate) is_restart: bool,
}

impl PeerFsm {
    pub(crate) fn open(
        params: PeerParams,
        engine: Arc<dyn Engine>,
        options: &Options,
        now: Moment,
    ) -> Result<Self, OpenError> {
        let PeerParams { peer, region, record, state, log, gc_watermark, is_restart } = params;
        let log_state = Arc::new(Mutex::new(SharedLogState {
            truncated: state.truncated,
            lost_entry: None,
            view: None,
            fetch: Default::default(),
        }));
        let membership =
            record.as_ref().map(|record| record.membership.clone()).unwrap_or_default();
        let store = PeerStorage {
            region,
            log: log.clone(),
            engine: engine.clone(),
            membership,
            applied: state.applied.index,
            log_state: log_state.clone(),
        };
        let config = Config {
            heartbeat_ticks: options.heartbeat_ticks,
            election_ticks: options.election_ticks,
            entry_bytes_max: options.entry_size_max + ENTRY_OVERHEAD,
            reads: ReadMode::Lease { ticks: options.lease_ticks },
            is_first_start: !is_restart,
            applied: state.applied.index,
            ..Config::new(node_id(peer.id))
        };
        let rng = kiva_raft::Rng::seeded(options.seed ^ region.get().rotate_left(32));
        let mut node = Node::open(config, rng, Box::new(store))?;
        if options.quorum_reads {
            node.forgo_lease();
        }
        let merges_into = record.as_ref().and_then(|record| record.merge_target());
        let merges_into = merges_into.map(|target| target.id);
        let info = PeerInfo {
            region: Arc::new(region_or_placeholder(region, record.as_deref())),
            peer,
            term: kiva_base::RaftTerm(node.term().0),
            leader: None,
            is_serving: false,
            merges_into,
            flashback: record.as_ref().and_then(|record| record.flashback),
        };
        let clock = PeerClock {
            ticks: 0,
            nominal: now,
            interval: options.tick,
            leaderless_ticks: 0,
            is_leader_gone: false,
            deposed_at: None,
            last_message_at: 0,
            ticks_until_report: 0,
            followers_checked_at: 0,
            hibernated_ticks: 0,
            is_awake: false,
        };
        let hot = HotState {
            is_dirty: false,
            has_events: false,
            last_range_change: Index(0),
            state,
            buffering_since: None,
            observer: None,
            pending_writes: Vec::new(),
            proposals: ProposalQueue::new(options.flaws),
            ingest: IngestPhase::Idle,
            withholds_messages: false,
            phase: PeerPhase::Normal,
            published: None,
        };
        Ok(Self {
            hot,
            peer,
            region,
            members: record.as_deref().map(MemberCache::of).unwrap_or_default(),
            record,
            node,
            read_delegate: Arc::new(ReadDelegate::new(info)),
            log_state,
            unlisted_peers: BTreeMap::new(),
            last_seen_epoch: Epoch::default(),
            gc_watermark,
            drops_appends: false,
            held_entries: VecDeque::new(),
            flaws: options.flaws,
            removals: Removals::default(),
            engine,
            split: SplitState::default(),
            merge_progress: MergeProgress::default(),
            consistency_check: ConsistencyCheck::default(),
            repair: RepairState::default(),
            log_repair: LogRepair::new(log),
            resync: ResyncState::default(),
            voter_check: None,
            copy_check: None,
            reads: PeerReads::new(options.seed),
            follower_reads: FollowerReads::default(),
            incoming_snapshot: None,
            snapshot_retries: SnapshotRetries::default(),
            clock,
            safe_ts: SafeTsState::default(),
            idle: IdleTracker::default(),
            disk_stall: DiskStallDetector::default(),
            load_tracker: LoadTracker::default(),
            followers: FollowerChecks::default(),
            transfer: None,
        })
    }

    pub(crate) fn peer(&self) -> Peer {
        self.peer
    }

    pub(crate) fn read_delegate(&self) -> &Arc<ReadDelegate> {
        &self.read_delegate
    }

    pub(crate) fn record(&self) -> Option<&Arc<RegionRecord>> {
        self.record.as_ref()
    }

    pub(crate) fn is_destroying(&self) -> bool {
        matches!(self.hot.phase, PeerPhase::Destroying { .. })
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.is_leader()
    }

    pub(crate) fn knows_leader(&self) -> bool {
        self.node.leader().is_some()
    }

    /// Returns true while the peer has no data.
    pub(crate) fn is_uninitialized(&self) -> bool {
        self.record.is_none()
    }

    /// Returns true while a snapshot is being installed.
    pub(crate) fn is_installing(&self) -> bool {
        matches!(self.hot.phase, PeerPhase::InstallingSnapshot(_))
    }

    /// Adds the peer to the list of peers to process in this iteration, at most once.
    /// [`Self::end_iteration`] follows.
    pub(crate) fn mark_dirty(&mut self, dirty: &mut Vec<RegionId>) {
        self.note_event();
        self.mark_dirty_by_write(dirty);
    }

    /// Like [`Self::mark_dirty`], for the case that a write arrived or became durable and nothing
    /// else happened. That is almost every iteration of a busy region, so its end skips all checks
    /// that a write cannot affect.
    pub(crate) fn mark_dirty_by_write(&mut self, dirty: &mut Vec<RegionId>) {
        if !std::mem::replace(&mut self.hot.is_dirty, true) {
            dirty.push(self.region);
        }
    }

    /// Returns true if the peer is in that list.
    pub(crate) fn is_dirty(&self) -> bool {
        self.hot.is_dirty
    }

    /// Notes that the iteration brought more than progress of writes.
    pub(crate) fn note_event(&mut self) {
        self.hot.has_events = true;
    }

    /// Returns true if no write and no read is pending.
    pub(crate) fn is_idle(&self) -> bool {
        self.hot.pending_writes.is_empty() && self.hot.proposals.is_empty() && self.reads.is_empty()
    }

    pub(crate) fn status(&self) -> PeerStatus {
        PeerStatus {
            peer: self.peer,
            record: self.record.clone(),
            raft: self.node.status(),
            state: self.hot.state,
            is_installing: self.is_installing(),
            is_destroying: self.is_destroying(),
            has_unsaved_removal: self.removals.are_pending(),
        }
    }

    /// Starts an election now. The only voter of a group wins it at once.
    pub(crate) fn campaign(&mut self) {
        if let Err(error) = self.node.campaign() {
            tracing::debug!(region_id = self.region.get(), %error, "failed to start an election");
        }
    }

    /// Changes the election timeout, to no less than that with which the peer was opened.
    pub(crate) fn set_election_ticks(&mut self, ticks: u32) {
        self.node.set_election_ticks(ticks).expect("the lease fits into a longer timeout");
    }

    /// Advances the peer by the tick of this nominal moment. A follower's election timer runs only
    /// if the tick `counts_for_election`.
    pub(crate) fn tick(
        &mut self,
        nominal: Moment,
        counts_for_election: bool,
        options: &Options,
    ) -> Option<StalePeerCheck> {
        if self.is_destroying() {
            return None;
        }
        self.clock.nominal = nominal;
        self.clock.ticks += 1;
        if counts_for_election || self.node.is_leader() {
            self.node.tick();
        }
        self.time_out_waiters(options.election_ticks.into());
        self.retry_snapshots();
        self.clock.ticks_until_report = self.clock.ticks_until_report.saturating_sub(1);
        self.track_load(options);
        // Learners never campaign, so they would trust their last leader forever: a learner that
        // was removed during a partition would never ask whether it still exists.
        let is_silent =
            self.clock.ticks > self.clock.last_message_at + 2 * u64::from(options.election_ticks);
        self.clock.is_leader_gone = is_silent && options.hibernate_ticks == NEVER_TICKS;
        if self.node.is_leader() || (self.node.leader().is_some() && !is_silent) {
            self.clock.leaderless_ticks = 0;
            return None;
        }
        self.clock.leaderless_ticks += 1;
        self.clock
            .leaderless_ticks
            .is_multiple_of(options.stale_peer_check_ticks)
            .then_some(StalePeerCheck)
    }

    /// Answers requests that have waited too long. A leader learns the outcome of its entries. A
    /// deposed leader learns it from the new one, unless it is isolated for an unknown time: the
    /// others elect a leader within two timeouts, of which one has passed by then.
    fn time_out_waiters(&mut self, timeout: u64) {
        let now = self.clock.ticks;
        let is_leader = self.node.is_leader();
        let deposed_at = (!is_leader).then(|| self.clock.deposed_at.unwrap_or(now));
        self.clock.deposed_at = deposed_at;
        let is_cut_off = deposed_at.is_some_and(|since| now >= since + timeout);
        let timeout_ticks = if is_cut_off { 0 } else { PROPOSAL_TIMEOUT_TICKS };
        self.hot.proposals.time_out(now.saturating_sub(timeout_ticks));
        let timeout_ticks = if is_leader { PROPOSAL_TIMEOUT_TICKS } else { 2 * timeout };
        self.reads.time_out(now.saturating_sub(timeout_ticks), self.region);
    }

    /// Steps the Raft node with a message of another member.
    pub(crate) fn step(&mut self, from: Peer, epoch: Epoch, message: kiva_raft::Message) {
        if self.is_destroying() {
            return;
        }
        self.last_seen_epoch = self.last_seen_epoch.max(epoch);
        self.clock.last_message_at = self.clock.ticks;
        self.clock.is_leader_gone = false;
        self.learn_sender(from);
        let region_id = self.region.get();
        let peer_id = self.peer.id.get();
        let name = message.body.name();
        if let Err(error) = self.node.step(message) {
            tracing::debug!(region_id, peer_id, message = name, %error, "raft refused a message");
        }
    }

    /// Steps the Raft node with a snapshot whose data has arrived.
    pub(crate) fn step_snapshot(
        &mut self,
        from: Peer,
        epoch: Epoch,
        message: kiva_raft::Message,
        last: EntryId,
        file: ReceivedSnapshot,
    ) {
        // While a snapshot waits to be installed, Raft would refuse a second one.
        if self.is_destroying() || matches!(self.hot.phase, PeerPhase::InstallingSnapshot(_)) {
            return;
        }
        self.incoming_snapshot = Some((last, file));
        self.step(from, epoch, message);
    }

    fn learn_sender(&mut self, from: Peer) {
        let is_listed = self
            .record
            .as_ref()
            .is_some_and(|record| record.region.peers.iter().any(|peer| peer.id == from.id));
        if !is_listed {
            self.unlisted_peers.insert(node_id(from.id), from);
        }
    }

    pub(crate) fn report_unreachable(&mut self, store: kiva_base::StoreId) {
        let Some(record) = &self.record else { return };
        if let Some(peer) = record.region.peer_on(store) {
            self.node.report_unreachable(node_id(peer.id));
        }
    }

    /// Reports the result of sending a snapshot. Raft sends another one at once if it arrived and
    /// did not help, and after a pause if it did not arrive.
    pub(crate) fn report_snapshot(&mut self, to: Peer, arrived: bool) {
        self.resync.on_snapshot_sent(to.id, arrived, self.clock.ticks);
        let to = node_id(to.id);
        if arrived {
            self.snapshot_retries.forget(to);
            self.node.report_snapshot(to, SnapshotOutcome::Sent);
        } else {
            self.snapshot_retries.add(to, self.clock.ticks);
        }
    }

    fn retry_snapshots(&mut self) {
        if !self.node.is_leader() {
            self.snapshot_retries.clear();
        }
        for to in self.snapshot_retries.due(self.clock.ticks) {
            self.node.report_snapshot(to, SnapshotOutcome::Failed);
        }
    }

    /// Passes a receipt to Raft and sends the messages that it releases.
    pub(crate) fn on_synced(&mut self, receipt: Receipt, out: &mut Outbox) {
        if self.is_destroying() {
            return;
        }
        let opened = self.node.on_synced(receipt);
        self.send(opened, out);
    }

    /// Handles a result of the apply loop.
    pub(crate) fn on_applied(&mut self, applied: ApplyResult, options: &Options, out: &mut Outbox) {
        if self.is_destroying() {
            return;
        }
        match applied {
            ApplyResult::Entries { state, changes, written, .. } => {
                // A snapshot installed in the meantime is newer.
                if state.applied.index < self.hot.state.applied.index {
                    return;
                }
                let was_truncated = state.truncated != self.hot.state.truncated;
                self.hot.state = state;
                self.split.size.on_written(written);
                self.load_tracker.on_written(written.bytes);
                for change in changes {
                    match change {
                        RegionChange::Members(change) => self.on_member_change(change),
                        RegionChange::Split(pieces) => self.on_split(&pieces),
                        RegionChange::Merge(record) => self.on_merge(record),
                        RegionChange::Flashback(record) => self.on_flashback(record),
                        RegionChange::Compare(moment) => {
                            self.on_consistency_check(moment, options, out)
                        }
                    }
                }
                self.node.on_applied(state.applied.index);
                if was_truncated {
                    self.truncate();
                }
                self.advance_safe_ts();
                self.send_held_replies(out);
            }
            ApplyResult::Ingested { state, written, .. } => {
                self.on_ingested(state, written, options, out)
            }
            ApplyResult::SnapshotInstalled { record, state, size } => {
                out.apply.push(ApplyMsg::Register(record.clone(), state));
                self.hot.state = state;
                self.set_record(record);
                self.split.size.set_measured(size);
                self.truncate();
                self.hot.proposals.on_snapshot(state.applied.index);
                self.unlisted_peers.clear();
                self.resync.divergent.remove(&self.peer.id);
                self.check_lost_entry();
                let waiting = match std::mem::replace(&mut self.hot.phase, PeerPhase::Normal) {
                    PeerPhase::InstallingSnapshot(waiting) => waiting,
                    PeerPhase::Normal | PeerPhase::Destroying { .. } => {
                        unreachable!(
                            "region {} at {:?} was not installing a snapshot",
                            self.region, state
                        )
                    }
                };
                for write in waiting {
                    self.add_log_write(write, out);
                }
            }
            ApplyResult::PeerDestroyed { .. } => {
                unreachable!("only destroyed peers lose their data")
            }
            ApplyResult::SplitFlushed(_)
            | ApplyResult::DigestComputed { .. }
            | ApplyResult::SplitChecked { .. }
            | ApplyResult::PatchDeferred(..)
            | ApplyResult::RegionRead { .. }
            | ApplyResult::SafeTsComputed { .. }
            | ApplyResult::NoResult
            | ApplyResult::MergeStepDone { .. }
            | ApplyResult::Notify(..) => unreachable!("handled by the loop"),
        }
    }

    /// Returns true if work is left after an iteration that only applied writes. Rare, because the
    /// waiters of the writes are answered by the apply loop.
    pub(crate) fn has_pending_work(&self) -> bool {
        self.node.has_ready()
            || self.hot.ingest == IngestPhase::Waiting
            || self.reads.has_confirmed()
            || self.follower_reads.has_delayed()
            || self.hot.published.is_none_or(|published| published.is_serving != self.is_serving())
    }

    fn on_member_change(&mut self, change: MemberChange) {
        match change.record {
            Some(record) => {
                let is_overtaken = self.node.is_overtaken(change.index);
                let membership = self
                    .node
                    .apply_membership(change.index)
                    .expect("the apply loop uses the same rule");
                if !is_overtaken {
                    let region = self.region;
                    assert_eq!(*membership, record.membership, "members of region {region}");
                }
                if let Some(before) = self.set_record(record.clone()) {
                    let stays = |peer: &Peer| record.region.peers.iter().any(|it| it.id == peer.id);
                    let peers = before.region.peers.iter();
                    let gone = peers.filter(|peer| peer.id != self.peer.id && !stays(peer));
                    self.removals.add(change.index, gone.copied().collect());
                }
                self.clock.ticks_until_report = 0;
            }
            None => self.node.refuse_membership(change.index),
        }
    }

    fn truncate(&mut self) {
        self.log_state.lock().ignore_poison().truncated = self.hot.state.truncated;
    }

    /// Destroys this peer: answers all waiters and writes a tombstone. The data is deleted once the
    /// tombstone is durable.
    pub(crate) fn destroy(&mut self, out: &mut Outbox) {
        self.destroy_with_epoch(self.epoch(), out);
    }

    /// Destroys the peer with a tombstone of this epoch.
    pub(crate) fn destroy_with_epoch(&mut self, epoch: Epoch, out: &mut Outbox) {
        if self.is_destroying() {
            return;
        }
        let region_id = self.region.get();
        let peer_id = self.peer.id.get();
        tracing::info!(region_id, peer_id, "destroying a removed peer");
        let has_data = self.record.is_some() || self.is_installing();
        let is_left_behind =
            self.is_installing() && self.flaws.has(StoreFlaw::RemovedPeerLeavesSnapshot);
        let keeps_data = is_left_behind || epoch.version == Tombstone::MERGED_VERSION;
        self.stop(PeerPhase::Destroying { has_data, keeps_data }, out);
        self.save_tombstone(epoch, out);
    }

    /// Stops the peer, and leaves its data and its log to a [rebuild](crate::recovery).
    pub(crate) fn stop_for_rebuild(&mut self, out: &mut Outbox) {
        self.stop(PeerPhase::Destroying { has_data: false, keeps_data: true }, out);
    }

    /// Leaves the group for good, and answers all waiters.
    fn stop(&mut self, phase: PeerPhase, out: &mut Outbox) {
        if self.flaws.has(StoreFlaw::ReadOfDeletedReplica) {
            self.read_delegate.end_lease();
        } else {
            self.read_delegate.invalidate();
        }
        self.hot.phase = phase;
        self.drop_held_entries();
        self.incoming_snapshot = None;
        let gone = RegionError::RegionNotFound { region: self.region.get() };
        self.refuse_pending_writes(&gone);
        self.hot.proposals.abandon();
        self.reads.refuse_all(&gone);
        self.fail_split(&gone);
        if let Some(check) = self.copy_check.take() {
            check.request.refuse(gone.clone());
        }
        self.cancel_voter_check(gone);
        out.apply.push(ApplyMsg::Remove(self.region));
    }

    /// Replaces the log of a stopped peer by a tombstone of this epoch.
    pub(crate) fn save_tombstone(&self, epoch: Epoch, out: &mut Outbox) {
        let tombstone = Tombstone { peer_id_max: self.peer.id, epoch };
        if has_no_tombstone(self.flaws, &tombstone) {
            out.log.remove_region(self.region)
        } else {
            out.log.save_tombstone(self.region, self.peer.id, epoch)
        }
        let region = self.region;
        let peer = self.peer;
        out.after_sync.push(AfterSync::Tombstone { region, peer, tombstone });
    }

    /// Returns the task to run once the tombstone is durable, or `None` if the peer never had data.
    pub(crate) fn clear(&self) -> Option<BackgroundTask> {
        let PeerPhase::Destroying { has_data, keeps_data } = self.hot.phase else { return None };
        has_data.then_some(BackgroundTask::DestroyPeer { region: self.region, keeps_data })
    }

    /// Returns true if the peer leads and has applied an entry of its term, and so every write that
    /// was ever acknowledged.
    fn is_serving(&self) -> bool {
        let has_applied = self.hot.state.applied.term == self.node.term();
        !self.is_destroying()
            && self.node.is_leader()
            && (has_applied && !self.is_merge_source() || self.serves_by_flaw(has_applied))
    }

    /// Publishes the peer's state to readers. Called at the end of an iteration, before its
    /// messages are sent.
    fn publish(&mut self) {
        let is_serving = self.is_serving();
        let published = PublishedState {
            term: self.node.term(),
            leader: self
                .node
                .leader()
                .filter(|_| self.node.is_leader() || !self.clock.is_leader_gone),
            is_serving,
            epoch: self.record.is_some().then(|| self.members.epoch()),
        };
        let was_serving = self.hot.published.is_some_and(|published| published.is_serving);
        if self.hot.published != Some(published) {
            self.publish_info(published);
        }
        match self.node.lease_ticks() {
            Some(ticks) if is_serving => {
                self.read_delegate.extend_lease(self.clock.nominal + self.clock.interval * ticks);
            }
            _ if self.keeps_lease_by_flaw(is_serving, was_serving) => {}
            _ => self.read_delegate.end_lease(),
        }
    }

    fn publish_info(&mut self, published: PublishedState) {
        let PublishedState { term, leader, is_serving, epoch } = published;
        let before = self.read_delegate.info();
        let region = match epoch {
            Some(epoch) if epoch != before.region.epoch => {
                Arc::new(region_or_placeholder(self.region, self.record.as_deref()))
            }
            _ => before.region.clone(),
        };
        let term = kiva_base::RaftTerm(term.0);
        let peer = self.peer;
        let leader = leader.and_then(|id| self.peer_by_node_id(id));
        let merges_into = self.merges_into().map(|target| target.id);
        let flashback = self.record.as_ref().and_then(|record| record.flashback);
        let info = PeerInfo { region, peer, term, leader, is_serving, merges_into, flashback };
        // A leader known by its id only may be listed by the next iteration.
        self.hot.published =
            Some(published).filter(|published| published.leader.is_some() == leader.is_some());
        if info != *before {
            self.read_delegate.set_info(info);
        }
    }

    /// Returns the member with this Raft id.
    fn peer_by_node_id(&self, id: NodeId) -> Option<Peer> {
        let listed = self.members.find(|member| node_id(member) == id);
        listed.or_else(|| self.unlisted_peers.get(&id).copied())
    }

    fn is_follower(&self) -> bool {
        self.node.role() != RoleName::Leader
    }
}

/// Request to ask the scheduler whether this peer still exists, after a long time without a leader.
pub(crate) struct StalePeerCheck;

/// Returns the region of a peer, or a placeholder while it has no data. A range cannot be empty, so
/// the placeholder covers all keys; no request reaches it, because it has no leader.
fn region_or_placeholder(id: RegionId, record: Option<&RegionRecord>) -> kiva_base::Region {
    record.map_or_else(
        || kiva_base::Region {
            id,
            range: KeyRange::ALL,
            epoch: Epoch::default(),
            peers: Vec::new(),
        },
        |record| record.region.clone(),
    )
}
