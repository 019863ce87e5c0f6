//! Handle to the replicas of a store, for the execution of commands.
//!
//! [`Router::replica`] finds a region and checks the request context, [`Replica::read_view`]
//! returns a snapshot to read from or to decide on, and [`Replica::propose`] replicates a write.

mod idle;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use kiva_base::{
    Clock, ClusterVersion, Epoch, Feature, KeyRange, Moment, Peer, PeerRole, RaftTerm, Region,
    RegionError, RegionId, StoreId, Timestamp,
};
use kiva_engine::{Engine, EngineSnapshot, WriteBatch};
use kiva_raftlog::Log;
use kiva_raftlog::slow_store::SlowStoreDetector;

use crate::consistency_check::ConsistencyStats;
use crate::gc_watermark::GcWatermark;
use crate::handover::{HandoverMsg, HandoverOffers};
use crate::link_probe::{LinkProbeMsg, MissedProbes};
use crate::load::Access;
use crate::mailbox::{Mailbox, loop_of};
use crate::message::{
    AdminCommand, AdminRequest, PeerStatus, ReadIndexRequest, SplitRequest, StoreMsg,
};
use crate::meta::{ApplyState, MetaError, RegionRecord, load_apply_state, load_regions};
use crate::placement::FollowerLag;
use crate::proposal::{Guard, ProposalError, ProposalOptions, Waiter, WriteProposal};
use crate::proposal_quota::ProposalQuota;
use crate::read_delegate::{PeerInfo, ReadDelegate};
use crate::recovery::{Rebuild, ReplicaState, has_lost_entries, last_entry};
use crate::registry::RegionRegistry;
use crate::timings::ReplicaTimings;
use crate::transport::Content;
pub use idle::LeadersView;

/// Routing information of a client request, unchecked. Zero means absent.
#[derive(Clone, Copy, Debug)]
pub struct RequestContext {
    /// Id of the target store.
    pub store: u64,
    /// Id of the region.
    pub region: u64,
    /// Id of the replica.
    pub peer: u64,
    /// Term known to the client; zero for none.
    pub term: u64,
    /// Epoch known to the client.
    pub epoch: Option<Epoch>,
    /// True if a follower may serve the read, once the leader has confirmed.
    pub replica_read: bool,
}

impl RequestContext {
    /// Returns the context of a request to a local peer, which has to lead.
    pub fn to(peer: &PeerInfo) -> Self {
        Self {
            store: peer.peer.store.get(),
            region: peer.region.id.get(),
            peer: peer.peer.id.get(),
            term: 0,
            epoch: Some(peer.region.epoch),
            replica_read: false,
        }
    }
}

/// Router of requests to the replicas of this store. Clones share them.
#[derive(Clone)]
pub struct Router {
    shared: Arc<Shared>,
}

struct Shared {
    store: StoreId,
    engine: Arc<dyn Engine>,
    log: Log,
    regions: RegionRegistry,
    loops: Arc<[Mailbox]>,
    clock: Arc<dyn Clock>,
    quota: ProposalQuota,
    /// Election timeout that the loops were last told.
    election_timeout_ms: AtomicU64,
}

/// The local replica of a region.
pub struct Replica {
    shared: Arc<Shared>,
    delegate: Arc<ReadDelegate>,
    info: Arc<PeerInfo>,
    replica_read: bool,
}

/// A snapshot with its region and term.
#[derive(Clone)]
pub struct ReadView {
    /// The data.
    pub snapshot: Arc<dyn EngineSnapshot>,
    /// The region at the time of the snapshot.
    pub region: Arc<Region>,
    /// Term of the snapshot: a write decided on it is refused in a later term.
    pub term: RaftTerm,
}

impl Router {
    /// Creates a router to these loops. All writes in flight share `quota`.
    pub fn new(
        store: StoreId,
        engine: Arc<dyn Engine>,
        log: Log,
        regions: RegionRegistry,
        loops: Arc<[Mailbox]>,
        clock: Arc<dyn Clock>,
        quota: ProposalQuota,
    ) -> Self {
        let election_timeout_ms = AtomicU64::new(0);
        let shared =
            Shared { store, engine, log, regions, loops, clock, quota, election_timeout_ms };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the id of this store.
    pub fn store(&self) -> StoreId {
        self.shared.store
    }

    /// Returns the engine, for store-wide operations.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.shared.engine
    }

    /// Returns the Raft log of all regions.
    pub fn log(&self) -> &Log {
        &self.shared.log
    }

    /// Returns the results of the consistency checks led by this store.
    pub fn consistency_results(&self) -> &ConsistencyStats {
        &self.shared.regions.tally
    }

    /// Keeps the regions of a range out of consistency checks for a while, because each store is
    /// about to delete it by itself.
    pub fn suspend_consistency_checks(&self, range: KeyRange) {
        self.shared.regions.destroyed.add(range, self.shared.clock.now());
    }

    /// Returns the GC watermark of this store.
    pub fn gc_watermark(&self) -> &Arc<GcWatermark> {
        &self.shared.regions.gc_watermark
    }

    /// Returns the delay of committed entries that wait for the engine. The log has its own
    /// detector.
    pub fn apply_delay(&self) -> &SlowStoreDetector {
        &self.shared.regions.apply_delay
    }

    /// Returns the durations of log writes and of applying.
    pub fn timings(&self) -> &ReplicaTimings {
        &self.shared.regions.timings
    }

    /// Returns all local peers, by region id.
    pub fn regions(&self) -> Vec<Arc<PeerInfo>> {
        self.shared.regions.all()
    }

    /// Returns the regions whose local peer is waiting for a leader, in no order.
    pub fn leaderless_regions(&self) -> Vec<RegionId> {
        self.shared.regions.leaderless()
    }

    /// Returns the nodes on which followers of this one's leaders are down or pending.
    pub fn follower_lags(&self) -> BTreeMap<StoreId, FollowerLag> {
        self.shared.regions.follower_lags()
    }

    /// Picks a wanted voter to succeed the local leader of a region, the least behind first.
    pub fn successor(&self, region: RegionId, is_wanted: impl Fn(StoreId) -> bool) -> Option<Peer> {
        let delegate = self.read_delegate(region)?;
        let leader = delegate.info();
        let lags = delegate.follower_lags();
        let lag = |peer: &Peer| {
            let (_, lag) = lags.iter().find(|(store, _)| *store == peer.store)?;
            Some((lag.is_down, lag.entries))
        };
        let voters = leader.region.peers.iter().copied().filter(|it| it.role == PeerRole::Voter);
        voters.filter(|it| it.id != leader.peer.id && is_wanted(it.store)).min_by_key(lag)
    }

    /// Returns the regions whose local replica cannot read some keys or log entries, by id.
    pub fn damaged_regions(&self) -> Vec<RegionId> {
        let Shared { engine, log, regions, .. } = &*self.shared;
        let lacks_entries = |region: &RegionId| {
            let state = load_apply_state(&*engine.snapshot(), *region).ok().flatten();
            state.is_some_and(|it| {
                !log.region(*region).missing_entries(it.truncated.index).is_empty()
            })
        };
        let mut damaged = regions.damaged(&engine.lost_ranges());
        damaged.extend(log.damaged_regions().into_iter().filter(lacks_entries));
        Vec::from_iter(damaged)
    }

    /// Returns true if another replica of a region may have the keys that this one has lost.
    pub fn is_repairable(&self, region: RegionId) -> bool {
        self.has_other_replicas(region)
            && self.read_delegate(region).is_none_or(|it| !it.is_beyond_repair())
    }

    /// Returns true unless the local replica of a region is known to be its only one.
    pub fn has_other_replicas(&self, region: RegionId) -> bool {
        self.read_delegate(region).is_none_or(|it| it.info().region.peers.len() != 1)
    }

    /// Returns the read delegate of a region; `None` without a local peer.
    pub fn read_delegate(&self, region: RegionId) -> Option<Arc<ReadDelegate>> {
        self.shared.regions.get(region)
    }

    /// Returns true if the local replica of the region holds a lease, to check invariants in tests.
    pub fn holds_lease(&self, region: RegionId) -> bool {
        let delegate = self.shared.regions.get(region);
        delegate
            .is_some_and(|delegate| delegate.holds_lease(&delegate.info(), self.shared.clock.now()))
    }

    /// Returns the regions whose local replicas hold a lease, in no order, to check invariants in
    /// tests.
    pub fn leased_regions(&self) -> Vec<Arc<Region>> {
        self.shared.regions.leased_regions(self.shared.clock.now())
    }

    /// Returns an error if the disk is nearly full. Deletes are exempt from the check.
    pub fn check_disk_space(&self) -> Result<(), RegionError> {
        if !self.shared.log.is_disk_space_low() {
            return Ok(());
        }
        let reason = "the rest is reserved for log and compaction; reads and deletes are served";
        Err(RegionError::DiskFull { store: self.shared.store, reason: reason.to_owned() })
    }

    /// Returns the requested replica, or an error if the context is wrong. The protocol defines the
    /// order of the checks: a wrong store is reported before a wrong region.
    pub fn replica(&self, header: &RequestContext) -> Result<Replica, RegionError> {
        let shared = &self.shared;
        if header.store != shared.store.get() {
            return Err(RegionError::StoreNotMatch {
                requested: header.store,
                actual: shared.store,
            });
        }
        let delegate = RegionId::new(header.region)
            .and_then(|id| shared.regions.get(id))
            .ok_or(RegionError::RegionNotFound { region: header.region })?;
        let info = delegate.info();
        if info.region.peers.is_empty() {
            // An uninitialized peer knows neither range nor epoch, and must not send the
            // placeholder to clients.
            return Err(RegionError::RegionNotFound { region: header.region });
        }
        if header.peer != info.peer.id.get() {
            return Err(RegionError::MismatchPeerId {
                requested: header.peer,
                actual: info.peer.id,
            });
        }
        if !info.is_leader() && !header.replica_read {
            let region = info.region.id;
            let leader = info.leader;
            if leader.is_none() && delegate.is_hibernating() {
                // The region was not needed since the store started. The client retries.
                let _ = shared.wake(region);
            }
            return Err(RegionError::NotLeader { region, leader });
        }
        if header.term != 0 && info.term.0 > header.term.saturating_add(1) {
            return Err(RegionError::StaleCommand);
        }
        match header.epoch {
            // Compared for equality: a newer epoch proves a change that is not applied here yet.
            Some(Epoch { version, .. }) if version == info.region.epoch.version => {}
            Some(known) => {
                let current = shared.regions.split_since(&info.region, known.version);
                return Err(RegionError::EpochNotMatch { current });
            }
            None => return Err(RegionError::Other("the request has no region epoch".into())),
        }
        if info.merges_into.is_some() {
            return Err(RegionError::Merging { region: info.region.id });
        }
        let shared = shared.clone();
        let replica_read = header.replica_read;
        Ok(Replica { shared, delegate, info, replica_read })
    }

    /// Waits until a local replica has applied all that its group has acknowledged so far.
    pub async fn catch_up(&self, info: &PeerInfo) -> Result<(), RegionError> {
        let context = RequestContext { replica_read: true, ..RequestContext::to(info) };
        self.replica(&context)?.read_view().await.map(drop)
    }

    /// Changes a group led by this store.
    pub async fn admin(
        &self,
        region: RegionId,
        epoch: Epoch,
        command: AdminCommand,
    ) -> Result<(), ProposalError> {
        let (waiter, answer) = oneshot::channel();
        let message = StoreMsg::Admin(region, AdminRequest { epoch, command, waiter });
        self.shared.mailbox(region).request(message)?;
        answer.await.unwrap_or(Err(ProposalError::Unknown))
    }

    /// Splits a region led by this store at encoded keys. Returns the resulting regions in key
    /// order. Keys at which a region begins already are ignored.
    pub async fn split(
        &self,
        region: RegionId,
        version: u64,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Region>, ProposalError> {
        let (waiter, answer) = oneshot::channel();
        let request = SplitRequest { version, keys, waiter: Some(waiter) };
        self.shared.mailbox(region).request(StoreMsg::Split(region, request))?;
        answer.await.unwrap_or(Err(ProposalError::Unknown))
    }

    /// Returns the state of all replicas with data, to plan a [recovery](crate::recovery). Reads
    /// from the engine.
    pub fn replica_states(&self) -> Result<Vec<ReplicaState>, MetaError> {
        let Shared { store, engine, log, regions, .. } = &*self.shared;
        let lost = engine.lost_ranges();
        let state = |(record, state): (RegionRecord, ApplyState)| {
            let delegate = regions.get(record.region.id);
            let is_leading = |it: &Arc<ReadDelegate>| it.info().is_leader() && !it.is_hibernating();
            let entries = log.region(record.region.id);
            let last = last_entry(&entries, state.applied);
            Some(ReplicaState {
                peer: record.region.peer_on(*store)?,
                last,
                has_lost_entries: has_lost_entries(&entries, last),
                has_lost_keys: lost.iter().any(|it| it.range.overlaps(&record.region.range)),
                can_vote: delegate.is_some(),
                is_leading: delegate.as_ref().is_some_and(is_leading),
                safe_ts: delegate.map_or(Timestamp::ZERO, |delegate| delegate.safe_ts()),
                record,
            })
        };
        Ok(load_regions(&*engine.snapshot())?.into_iter().filter_map(state).collect())
    }

    /// Runs one step of a recovery. Returns when the new regions are durable.
    pub async fn rebuild(&self, rebuild: Rebuild) -> Result<(), ProposalError> {
        let region = rebuild.check(self.shared.store)?;
        rebuild.check_log(&*self.shared.engine, &self.shared.log)?;
        let (waiter, answer) = oneshot::channel();
        self.shared.mailbox(region).request(StoreMsg::Rebuild(
            region,
            Box::new(rebuild),
            waiter,
        ))?;
        Ok(answer.await.map_err(|_| ProposalError::Unknown)??)
    }

    /// Returns the ranges held by each region of this store, in key order.
    pub fn ranges(&self) -> Vec<(KeyRange, RegionId)> {
        self.shared.regions.ranges.all()
    }

    /// Returns a function that finds the end of the first local region at or after a key. It does
    /// not keep the store alive.
    pub fn region_ends(&self) -> kiva_engine::tree::RegionEnds {
        let ranges = self.shared.regions.ranges.clone();
        Arc::new(move |key| ranges.end_after(key))
    }

    /// Returns the status of a local peer, if there is one.
    pub async fn inspect(&self, region: RegionId) -> Option<PeerStatus> {
        let (reply, answer) = oneshot::channel();
        let request = StoreMsg::Inspect(region, reply);
        self.shared.mailbox(region).request(request).ok()?;
        answer.await.ok()
    }

    /// Makes a leader send its commit index now. Otherwise followers apply the last entry with the
    /// next write or heartbeat.
    pub fn announce_commit(&self, region: RegionId) {
        self.shared.mailbox(region).send(StoreMsg::AnnounceCommit(region));
    }

    /// Executes a command of the scheduler.
    pub fn on_placement_command(&self, step: crate::placement::PlacementCommand) {
        self.shared.mailbox(step.region()).send(StoreMsg::Placement(step));
    }

    /// Delivers a timestamp that the scheduler has allocated after `requested_at`.
    pub fn on_timestamp(&self, requested_at: Moment, ts: Timestamp) {
        let loops = self.shared.loops.iter();
        for mailbox in loops {
            mailbox.send(StoreMsg::Timestamp(requested_at, ts));
        }
    }

    /// Returns the offers to take over leaders.
    pub fn handover(&self) -> &HandoverOffers {
        &self.shared.regions.handover
    }

    /// Asks these stores for such offers.
    pub fn request_handover(&self, stores: impl Iterator<Item = StoreId>) {
        self.shared.send_to_stores(stores.map(|to| (to, Content::Handover(HandoverMsg::Request))));
    }

    /// Probes some links to other stores, if the cluster version allows it, and returns the results
    /// so far. To be called once a second.
    pub fn probe_links(&self, version: ClusterVersion) -> MissedProbes {
        let Shared { store, regions, clock, .. } = &*self.shared;
        if version.allows(Feature::LinkProbes) {
            let mut stores = regions.stores();
            stores.remove(store);
            let probed = regions.link_probes.next_round(&stores, clock.now()).into_iter();
            let request = |to| (to, Content::LinkProbe(LinkProbeMsg::Request));
            self.shared.send_to_stores(probed.map(request));
        }
        regions.link_probes.missed()
    }

    /// Raises the shortest election timeout of all peers above that of the options; zero undoes it.
    pub fn set_election_timeout(&self, timeout: Duration) {
        let ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        if self.shared.election_timeout_ms.swap(ms, Ordering::Relaxed) != ms {
            for mailbox in self.shared.loops.iter() {
                mailbox.send(StoreMsg::ElectionTimeout(timeout));
            }
        }
    }

    /// Returns the safe timestamp of a region, or zero if it is unknown or the region has no local
    /// peer.
    pub fn safe_ts(&self, region: RegionId) -> Timestamp {
        self.shared.regions.get(region).map_or(Timestamp::ZERO, |delegate| delegate.safe_ts())
    }

    /// Returns the smallest safe timestamp of the awake regions that overlap `range`, or `None` if
    /// there are none.
    pub fn safe_ts_in_range(&self, range: &KeyRange) -> Option<Timestamp> {
        self.shared.regions.safe_ts_in_range(range)
    }

    /// Returns a timestamp up to which every replica has all writes; zero if that is unknown.
    pub fn complete_ts(&self) -> Timestamp {
        self.shared.regions.complete_ts()
    }

    /// Refuses all further requests.
    pub fn close(&self) {
        for mailbox in self.shared.loops.iter() {
            mailbox.close();
        }
    }
}

impl Shared {
    fn mailbox(&self, region: RegionId) -> &Mailbox {
        &self.loops[loop_of(region, self.loops.len())]
    }

    /// Wakes a hibernating peer and its leader by a ReadIndex request.
    fn wake(&self, region: RegionId) -> Result<(), RegionError> {
        let (waiter, _) = oneshot::channel();
        let question = ReadIndexRequest { replica_read: true, read_ts: Timestamp::ZERO, waiter };
        let question = StoreMsg::ReadIndex(region, question);
        self.mailbox(region).request(question)
    }
}

impl Replica {
    /// Returns the region.
    pub fn region(&self) -> &Region {
        &self.info.region
    }

    /// Returns the term of the local peer.
    pub fn term(&self) -> RaftTerm {
        self.info.term
    }

    /// Returns the start timestamp of a flashback in progress.
    pub fn flashback(&self) -> Option<Timestamp> {
        self.info.flashback
    }

    /// Counts an access to this encoded key, or to the first key of a scan.
    pub fn count_access(&self, access: Access, stored: &[u8]) {
        self.delegate.accesses().record(access, stored);
    }

    /// Counts the size of the result of a read.
    pub fn count_read_bytes(&self, bytes: usize) {
        self.delegate.accesses().record_read_bytes(bytes);
    }

    /// Returns a view of the applied state. Linearizable: it includes every write acknowledged
    /// before the call.
    pub async fn read_view(&self) -> Result<ReadView, RegionError> {
        self.read_view_at(Timestamp::ZERO).await
    }

    /// Like [`Self::read_view`], for a read at this timestamp. Any write with a calculated commit
    /// timestamp is in the view or commits above `read_ts`. On the leader, the calculation has to
    /// know of the read before this call.
    pub async fn read_view_at(&self, read_ts: Timestamp) -> Result<ReadView, RegionError> {
        match self.leased_view() {
            Some(view) => Ok(view),
            // Rare, and boxed to keep the future of a usual request small.
            None => Box::pin(self.read_index_view(read_ts)).await,
        }
    }

    /// Returns the view of a leader with a valid lease.
    fn leased_view(&self) -> Option<ReadView> {
        let snapshot = self.shared.engine.snapshot();
        // Checked after the snapshot was taken: a lease valid now was valid then.
        let holds_lease = self.delegate.holds_lease(&self.info, self.shared.clock.now());
        holds_lease.then(|| {
            self.delegate.count_view();
            self.view(snapshot, &self.info)
        })
    }

    /// Returns a view after the group has confirmed this replica's leader.
    async fn read_index_view(&self, read_ts: Timestamp) -> Result<ReadView, RegionError> {
        let (waiter, answer) = oneshot::channel();
        let region = self.info.region.id;
        let read = ReadIndexRequest { replica_read: self.replica_read, read_ts, waiter };
        let generation = self.delegate.data_generation();
        let mailbox = self.shared.mailbox(region);
        mailbox.request(StoreMsg::ReadIndex(region, read))?;
        let closed = Err(RegionError::Other("store is shutting down".into()));
        answer.await.unwrap_or(closed)?;
        let snapshot = self.shared.engine.snapshot();
        // Any time may have passed since the answer, in which the replica was moved away.
        if self.delegate.data_generation() != generation {
            return Err(RegionError::RegionNotFound { region: region.get() });
        }
        let info = self.check_range()?;
        // Another peer may have led and written since the request. A write decided on this view
        // must fail then, so the view gets the term from before the request.
        let term = self.info.term;
        Ok(ReadView { term, ..self.view(snapshot, &info) })
    }

    /// Returns a view that is complete up to `ts`, on any replica and without a message. The view
    /// may include later writes, so it must be read at or below `ts`.
    pub fn stale_read_view(&self, ts: Timestamp) -> Result<ReadView, RegionError> {
        // Checked before the snapshot is taken, which then includes everything up to `ts`.
        self.check_safe_ts(ts)?;
        let snapshot = self.shared.engine.snapshot();
        // Checked again: the data of a replica removed meanwhile may be partly deleted.
        self.check_safe_ts(ts)?;
        self.check_range()?;
        Ok(self.view(snapshot, &self.info))
    }

    /// Returns the current state, or an error if the range has changed since the request was
    /// checked. To be called after the snapshot is taken.
    fn check_range(&self) -> Result<Arc<PeerInfo>, RegionError> {
        let info = self.delegate.info();
        if info.region.epoch.version != self.info.region.epoch.version {
            let current = vec![Region::clone(&info.region)];
            return Err(RegionError::EpochNotMatch { current });
        }
        Ok(info)
    }

    fn check_safe_ts(&self, ts: Timestamp) -> Result<(), RegionError> {
        let mut safe_ts = self.delegate.safe_ts();
        let PeerInfo { region, peer, .. } = &*self.info;
        if ts <= safe_ts {
            return Ok(());
        }
        if self.delegate.is_hibernating() {
            safe_ts = safe_ts.max(self.shared.idle_safe_ts(&self.delegate, &self.info));
            if ts <= safe_ts {
                return Ok(());
            }
            // Roll calls may have stopped to reach the region, or its locks need a new scan.
            self.shared.wake(region.id)?;
        }
        Err(RegionError::DataIsNotReady { region: region.id, peer: peer.id, safe_ts })
    }

    fn view(&self, snapshot: Arc<dyn EngineSnapshot>, info: &PeerInfo) -> ReadView {
        ReadView { snapshot, region: info.region.clone(), term: info.term }
    }

    /// Replicates `batch` and returns when it is applied locally. The batch was decided on a view
    /// of `term` and is applied in that term only. `guard` is released when the effect is visible,
    /// or can never be.
    ///
    /// Dropping the future does not cancel the write.
    pub fn propose(
        &self,
        term: RaftTerm,
        batch: WriteBatch,
        guard: Guard,
    ) -> impl Future<Output = Result<(), ProposalError>> + Send {
        self.send(term, batch, guard, None, |it| [None, Some(it)])
    }

    /// Like [`Self::propose`], with options.
    pub fn propose_with(
        &self,
        term: RaftTerm,
        batch: WriteBatch,
        guard: Guard,
        options: ProposalOptions,
    ) -> impl Future<Output = Result<(), ProposalError>> + Send {
        let ProposalOptions { min_commit_ts, is_pipelined } = options;
        let waiters = move |it| if is_pipelined { [Some(it), None] } else { [None, Some(it)] };
        self.send(term, batch, guard, min_commit_ts, waiters)
    }

    /// Like [`Self::propose`], and tells `log_waiter` when the entry is in the leader's log. A
    /// write of this term that is proposed after that is never applied without this one.
    pub fn propose_observed(
        &self,
        term: RaftTerm,
        batch: WriteBatch,
        log_waiter: Waiter,
    ) -> impl Future<Output = Result<(), ProposalError>> + Send {
        self.send(term, batch, Box::new(()), None, |it| [Some(log_waiter), Some(it)])
    }

    /// Proposes a write. `waiters` makes the caller the waiter for the log, or for the outcome.
    async fn send(
        &self,
        term: RaftTerm,
        batch: WriteBatch,
        guard: Guard,
        min_commit_ts: Option<Timestamp>,
        waiters: impl FnOnce(Waiter) -> [Option<Waiter>; 2],
    ) -> Result<(), ProposalError> {
        let permit = match self.shared.quota.try_acquire(&batch) {
            Some(permit) => permit,
            None => Box::pin(self.shared.quota.acquire(&batch, &*self.shared.clock)).await?,
        };
        let (waiter, answer) = oneshot::channel();
        let [log_waiter, waiter] = waiters(waiter);
        let PeerInfo { region, .. } = &*self.info;
        let version = region.epoch.version;
        let write = WriteProposal {
            term,
            version,
            batch,
            min_commit_ts,
            guard,
            waiter,
            log_waiter,
            permit,
        };
        let mailbox = self.shared.mailbox(region.id);
        mailbox.request(StoreMsg::Propose(region.id, write))?;
        // The loop has ended with the proposal in flight.
        answer.await.unwrap_or(Err(ProposalError::Unknown))
    }
}
