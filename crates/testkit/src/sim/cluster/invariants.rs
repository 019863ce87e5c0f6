//! Invariants of every run, each checked after the events that could violate it.
//!
//! | invariant | checked |
//! |---|---|
//! | one leader per region and term | after every iteration |
//! | one vote per peer and term, also after a restart | when a message is sent or a store starts |
//! | truncated ≤ applied ≤ commit ≤ last, applied ≤ durable; none decreases | after an iteration |
//! | Log Matching: an entry has the same predecessor in all logs | when entries are sent |
//! | acknowledged and committed entries survive | when a store starts |
//! | a peer that lost its disk neither votes nor acknowledges | when a message is sent |
//! | committed entries never change | before they are applied |
//! | an entry writes only keys of its region | before it is applied |
//! | the applied index is stored atomically with its data | after entries are applied |
//! | equal applied indexes, equal data | after entries are applied, at the end |
//! | no store accepts a timestamp that is far ahead of all clocks | after every tick |
//! | a store's GC watermark covers that of its snapshots | after an installation |
//! | at most one leaseholder per key | after every iteration |
//! | stale reads are equal on all replicas and final | when the safe ts advances, at the end |
//! | regions cover all keys in every version, without gap or overlap | when a region changes |
//! | the last good copy of a key is never deleted | after a deletion, when a store starts |
//! | no data of removed peers remains | after it was deleted, at the end |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{BuildHasher, Hasher};

use kiva_base::map::SeededState;
use kiva_base::{EncodedKey, Epoch, KeyRange, PeerId, RegionId, StoreId, Timestamp};
use kiva_engine::{Cf, Engine, EngineError, EngineSnapshot, Op, Order, ops_of};
use kiva_raft::{Body, Entries, Entry, EntryId, Index, LogSlice, NodeId, Payload, RoleName, Term};
use kiva_raftstore::apply::ApplyLoop;
use kiva_raftstore::command::LogCommand;
use kiva_raftstore::consistency_check::ConsistencyStats;
use kiva_raftstore::digest::DigestFilter;
use kiva_raftstore::message::PeerStatus;
use kiva_raftstore::meta::{self, ApplyState, MergeState, RegionRecord};
use kiva_raftstore::router::{RequestContext, Router};
use kiva_raftstore::transport::{Content, Envelope};
use kiva_txn::{Isolation, Pair, ReadRules, Scan, scan};

use super::commit_recorder::CommitRecorder;
use super::key_coverage::KeyCoverage;

/// Data is compared at every index that is a multiple of this.
const COMPARISON_INTERVAL: u64 = 8;
/// Milliseconds longer than any run.
const AFTER_ANY_RUN_MS: u64 = 1 << 44;

/// Creates a filter that skips data that a store may drop by itself, such as expired values; an
/// option of `kiva_raftstore`.
pub(super) type GcFilterFn = fn(u64) -> Option<Box<dyn DigestFilter>>;

/// History of the cluster, against which new states are checked.
#[derive(Default)]
pub(super) struct InvariantChecker {
    leaders: BTreeMap<(RegionId, Term), PeerId>,
    votes: BTreeMap<(RegionId, PeerId, Term), NodeId>,
    /// Highest term in which a peer has voted or acknowledged entries.
    promised_terms: BTreeMap<(RegionId, PeerId), Term>,
    /// Last entry that a peer has acknowledged.
    acknowledged: BTreeMap<(RegionId, PeerId), EntryId>,
    /// Predecessor and payload hash of every entry that was ever sent.
    sent_entries: BTreeMap<(RegionId, EntryId), (EntryId, u64)>,
    /// Peers with ids below this lost their disk.
    lost_disks: BTreeMap<StoreId, u64>,
    committed: BTreeMap<(RegionId, Index), (Term, u64)>,
    /// Range of each region in each version.
    ranges: BTreeMap<(RegionId, u64), KeyRange>,
    peers: BTreeMap<(StoreId, RegionId, PeerId), ObservedPeer>,
    /// Hash of the data at an index, without this number of destroyed keys.
    data: BTreeMap<(RegionId, Index, usize), (StoreId, u64)>,
    /// Result of a stale read at each timestamp, and the store that served it first.
    stale_reads: BTreeMap<Timestamp, (StoreId, Vec<Pair>)>,
    key_coverage: KeyCoverage,
    /// Keys that were destroyed before the last start of a store, or jump in time. Stores compare
    /// them again, and one that has missed the request does differ.
    destroyed_long_ago: Vec<EncodedKey>,
    failure: Option<String>,
    /// Number of successful comparisons between two replicas.
    pub(super) comparisons: u64,
    /// True once an administrator has given up keys.
    pub(super) has_salvaged_keys: bool,
    /// Largest lead over the true time that any clock has had, in milliseconds.
    pub(super) clock_lead_ms: u64,
    /// Filter for data that may be missing on some replicas.
    gc_filter: Option<GcFilterFn>,
    /// Recorder for a workload that is checked against a commit log.
    pub(super) recorder: Option<CommitRecorder>,
}

/// Last observed state of a peer since its process started.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ObservedPeer {
    term: Term,
    vote: Option<NodeId>,
    commit: Index,
    state: ApplyState,
    role: RoleName,
    last: Index,
    durable: Index,
    epoch: Option<Epoch>,
    /// True while log and data may differ: during a snapshot installation or removal.
    is_changing_data: bool,
}

impl ObservedPeer {
    fn of(status: &PeerStatus) -> Self {
        let PeerStatus { raft, record, state, is_installing, is_destroying, .. } = status;
        Self {
            term: raft.hard_state.term,
            vote: raft.hard_state.vote,
            commit: raft.hard_state.commit,
            state: *state,
            role: raft.role,
            last: raft.last,
            durable: raft.durable,
            epoch: record.as_ref().map(|record| record.region.epoch),
            is_changing_data: *is_installing || *is_destroying,
        }
    }
}

impl InvariantChecker {
    /// Creates a checker for stores that may drop data by this filter.
    pub(super) fn new(gc_filter: GcFilterFn, recorder: Option<CommitRecorder>) -> Self {
        Self { gc_filter: Some(gc_filter), recorder, ..Self::default() }
    }

    pub(super) fn verdict(&self) -> Result<(), String> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Returns the number of leaders elected.
    pub(super) fn leader_count(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Records a violation; only the first one counts.
    pub(super) fn fail(&mut self, violation: String) {
        self.failure.get_or_insert(violation);
    }

    /// Notes that stores may no longer remember which keys they have destroyed.
    pub(super) fn forget_destructions(&mut self) {
        self.destroyed_long_ago = self.destroyed_keys();
    }

    /// Checks that a restarted store remembers the terms and votes it has promised.
    pub(super) fn on_start(&mut self, store: StoreId, statuses: impl Iterator<Item = PeerStatus>) {
        self.forget_destructions();
        self.peers.retain(|(other, ..), _| *other != store);
        for status in statuses {
            let region = region_id(&status);
            let term = status.raft.hard_state.term;
            let promised =
                region.and_then(|region| self.promised_terms.get(&(region, status.peer.id)));
            if let Some(promised) = promised.filter(|promised| **promised > term) {
                self.fail(format!(
                    "peer {} starts in term {term} after a vote or acknowledgement in {promised}",
                    status.peer.id
                ));
            }
            if let Some(region) = region {
                self.check_recovered_log(region, &status);
            }
        }
    }

    /// Checks that the recovered log has the vote and the acknowledged entries of a peer.
    fn check_recovered_log(&mut self, region: RegionId, status: &PeerStatus) {
        let peer = status.peer.id;
        let hard_state = status.raft.hard_state;
        let vote_for = self.votes.get(&(region, peer, hard_state.term)).copied();
        if vote_for.is_some() && vote_for != hard_state.vote {
            let found = hard_state.vote;
            self.fail(format!(
                "peer {peer} has voted for {vote_for:?} in term {}, and starts with {found:?}",
                hard_state.term
            ));
        }
        let Some(last) = self.acknowledged.get(&(region, peer)).copied() else { return };
        let committed = self.committed.get(&(region, last.index));
        let is_committed = committed.is_some_and(|(term, _)| *term == last.term);
        if is_committed && status.raft.last < last.index {
            self.fail(format!(
                "peer {peer} starts with a log up to {}, and has acknowledged {last}, which is \
                 committed",
                status.raft.last
            ));
        }
    }

    /// Marks the peers of a store with ids below `below` as having lost their disk.
    pub(super) fn on_disk_lost(&mut self, store: StoreId, below: u64) {
        self.lost_disks.insert(store, below);
    }

    /// Checks a message before it is sent.
    pub(super) fn on_sent(&mut self, envelope: &Envelope) {
        let Content::Raft(message) = &envelope.content else { return };
        let sender = (envelope.region, envelope.from.id);
        let binds_sender = match &message.body {
            Body::VoteReply { granted: true } => {
                let vote = (envelope.region, envelope.from.id, message.term);
                let vote_for = *self.votes.entry(vote).or_insert(message.to);
                if vote_for != message.to {
                    self.fail(format!(
                        "peer {} votes for {vote_for} and for {} in term {}",
                        envelope.from.id, message.to, message.term
                    ));
                }
                true
            }
            Body::Vote { .. } => {
                let vote = (envelope.region, envelope.from.id, message.term);
                let vote_for = *self.votes.entry(vote).or_insert(message.from);
                if vote_for != message.from {
                    self.fail(format!(
                        "peer {} votes for {vote_for} and for itself in term {}",
                        envelope.from.id, message.term
                    ));
                }
                true
            }
            Body::AppendAccepted { matched, .. } => {
                self.acknowledged.insert(sender, *matched);
                true
            }
            Body::Append { slice, .. } => {
                self.on_entries_sent(envelope.region, slice);
                false
            }
            _ => false,
        };
        if binds_sender {
            let lost = self.lost_disks.get(&envelope.from.store);
            if lost.is_some_and(|below| envelope.from.id.get() < *below) {
                self.fail(format!(
                    "peer {} votes or acknowledges entries after it has lost its disk",
                    envelope.from.id
                ));
            }
            let term = self.promised_terms.entry(sender).or_default();
            *term = (*term).max(message.term);
        }
    }

    /// Checks Log Matching by induction: an entry has the same predecessor in every log.
    fn on_entries_sent(&mut self, region: RegionId, slice: &LogSlice) {
        let mut previous = slice.previous();
        for entry in slice.entries() {
            let found = (previous, payload_hash(&entry.payload));
            let known = *self.sent_entries.entry((region, entry.id())).or_insert(found);
            if known != found {
                let id = entry.id();
                let before = known.0;
                self.fail(format!(
                    "entry {id} follows {previous} in one log and {before} in another"
                ));
            }
            previous = entry.id();
        }
    }

    /// Returns true when the peer's state differs from the last observed one.
    pub(super) fn has_changed(&self, store: StoreId, status: &PeerStatus) -> bool {
        let Some(region) = region_id(status) else { return true };
        let seen = self.peers.get(&(store, region, status.peer.id));
        seen != Some(&ObservedPeer::of(status))
    }

    /// Checks the state of a peer after an iteration. Returns true for a newly elected leader.
    pub(super) fn on_iteration(&mut self, store: StoreId, status: &PeerStatus) -> bool {
        let Some(region) = region_id(status) else { return false };
        let peer = status.peer.id;
        let raft = &status.raft;
        let term = raft.hard_state.term;
        let commit = raft.hard_state.commit;
        let mut is_new = false;
        if let Some(RegionRecord { region: here, .. }) = status.record.as_deref() {
            self.ranges.entry((region, here.epoch.version)).or_insert_with(|| here.range.clone());
        }
        if raft.role == RoleName::Leader {
            let leader = *self.leaders.entry((region, term)).or_insert_with(|| {
                is_new = true;
                peer
            });
            if leader != peer {
                self.fail(format!(
                    "peers {leader} and {peer} both lead region {region} in term {term}"
                ));
            }
        }
        let ApplyState { applied, truncated } = status.state;
        let is_ordered = truncated.index <= applied.index
            && applied.index <= commit
            && commit <= raft.last
            // A snapshot is durable in `data` before the log starts after it.
            && applied.index <= raft.durable.max(truncated.index);
        // A removal may interrupt the installation of a snapshot.
        if !is_ordered && !status.is_installing && !status.is_destroying {
            self.fail(format!(
                "peer {peer}: truncated {}, applied {}, commit {commit}, durable {}, last {}",
                truncated.index, applied.index, raft.durable, raft.last
            ));
        }
        let now = ObservedPeer::of(status);
        let vote = now.vote;
        if let Some(before) = self.peers.insert((store, region, peer), now) {
            let has_changed_vote =
                before.term == term && before.vote.is_some() && before.vote != vote;
            let goes_back = term < before.term
                || commit < before.commit
                || applied.index < before.state.applied.index
                || truncated.index < before.state.truncated.index;
            if has_changed_vote || goes_back {
                self.fail(format!(
                    "peer {peer} goes back from term {}, vote {:?}, commit {}, {:?} to term \
                     {term}, vote {vote:?}, commit {commit}, {:?}",
                    before.term, before.vote, before.commit, before.state, status.state
                ));
            }
        }
        is_new
    }

    /// Checks committed entries before a peer applies them.
    pub(super) fn on_commit(&mut self, store: StoreId, region: RegionId, entries: &Entries) {
        for entry in entries {
            let found = (entry.term, payload_hash(&entry.payload));
            let Some(&known) = self.committed.get(&(region, entry.index)) else {
                self.committed.insert((region, entry.index), found);
                self.check_keys(region, entry);
                continue;
            };
            if known != found {
                self.fail(format!(
                    "store {store} applies another entry at {} of region {region}: its term is {}, \
                     that of the committed entry {}",
                    entry.index, entry.term, known.0
                ));
            }
        }
    }

    /// Checks that an entry writes only keys of its region.
    fn check_keys(&mut self, region: RegionId, entry: &Entry) {
        let Payload::Command(bytes) = &entry.payload else { return };
        let Ok(LogCommand::Write { version, batches }) = LogCommand::decode(bytes) else { return };
        let Some(range) = self.ranges.get(&(region, version)) else { return };
        let is_outside = |op: Op<'_>| match op {
            Op::Put { key, .. } | Op::Delete { key, .. } => !range.contains(key),
            Op::DeleteRange { start, .. } => !range.contains(start),
        };
        if batches.into_iter().flat_map(ops_of).flatten().any(is_outside) {
            self.fail(format!("entry {} of region {region} has a key of another", entry.id()));
        }
    }

    /// Checks the data after entries of these regions were applied. The state of other regions may
    /// lag behind their data: a snapshot has been installed, and the apply loop has not been
    /// notified yet.
    pub(super) fn on_applied(
        &mut self,
        store: StoreId,
        regions: &BTreeSet<RegionId>,
        engine: &dyn Engine,
        apply: &ApplyLoop,
    ) {
        let view = engine.snapshot();
        if apply.states().any(|(record, _)| !self.key_coverage.contains(&record.region)) {
            // All regions of a split appear at once, including those without a peer yet.
            let stored = meta::load_regions(&*view).unwrap_or_default();
            let outcome = self.key_coverage.add(stored.iter().map(|(record, _)| &record.region));
            outcome.unwrap_or_else(|violation| self.fail(violation));
        }
        let destroyed = self.destroyed_keys();
        let all = meta::load_apply_states(&*view).unwrap_or_default();
        for (record, state) in apply.states() {
            let region = record.region.id;
            let stored = all.get(&region).copied();
            if !regions.contains(&region) {
                if stored.is_some_and(|stored| stored.applied.index < state.applied.index) {
                    self.fail(format!(
                        "store {store} has lost the applied state of region {region}: it has \
                         {stored:?}, expected {state:?}"
                    ));
                }
                continue;
            }
            // A merge target that follows in the same batch removes the records of its source.
            let is_source = matches!(record.merge, Some(MergeState::Into(_)));
            if stored != Some(state) && !(is_source && is_merged_away(&*view, region)) {
                self.fail(format!(
                    "store {store} has applied region {region} up to {state:?}, \
                     but stored {stored:?}"
                ));
            }
            // The target of a merge may already own the keys of the source.
            if !is_source && state.applied.index.0.is_multiple_of(COMPARISON_INTERVAL)
                && !self.may_cache_salvaged_keys(engine, &record.region.range)
                // A damaged replica has to be whole only in the end.
                && let Ok(data) = self.data_hash(&*view, &record.region.range, &destroyed)
            {
                self.compare(store, region, state.applied.index, data);
            }
        }
    }

    /// Returns true for a replica that has yet to follow a salvage. Until its patch it may read the
    /// keys from its cache.
    fn may_cache_salvaged_keys(&self, engine: &dyn Engine, range: &KeyRange) -> bool {
        self.has_salvaged_keys && engine.lost_ranges().iter().any(|it| it.range.overlaps(range))
    }

    fn destroyed_keys(&self) -> Vec<EncodedKey> {
        self.recorder.as_ref().map(CommitRecorder::destroyed_keys).unwrap_or_default()
    }

    /// Hashes the readable data of a range, except some keys.
    pub(super) fn data_hash(
        &self,
        view: &dyn EngineSnapshot,
        range: &KeyRange,
        skipped: &[EncodedKey],
    ) -> Result<u64, EngineError> {
        let filter = self.gc_filter.and_then(|gc_filter| gc_filter(AFTER_ANY_RUN_MS));
        hash_data(view, range, skipped, filter)
    }

    /// Checks the leaders' own comparison of replicas: no fault here changes data, so none may
    /// differ.
    pub(super) fn on_compared(&mut self, store: StoreId, tally: &ConsistencyStats) {
        let Some(region) = tally.last_divergent() else { return };
        let mut versions = self.ranges.range((region, 0)..=(region, u64::MAX));
        let destroyed = &self.destroyed_long_ago;
        if !versions.any(|(_, range)| destroyed.iter().any(|key| range.contains(key.as_bytes()))) {
            self.fail(format!("store {store} reports that the replicas of region {region} differ"));
        }
    }

    /// Checks that a stale read returns the same data on all replicas.
    pub(super) fn check_stale_read(&mut self, store: StoreId, router: &Router, region: RegionId) {
        let ts = router.safe_ts(region);
        let here = router.regions();
        let Some(status) = here.iter().find(|it| it.region.id == region) else { return };
        if ts.is_zero() || self.stale_reads.get(&ts).is_some_and(|(first, _)| *first == store) {
            return;
        }
        let context = RequestContext { replica_read: true, ..RequestContext::to(status) };
        let view = router.replica(&context).and_then(|replica| replica.stale_read_view(ts));
        let pairs = match view {
            Ok(view) => read_all_at(&*view.snapshot, ts),
            Err(error) => return self.fail(format!("store {store} refuses a stale read: {error}")),
        };
        let (first, known) = self.stale_reads.entry(ts).or_insert_with(|| (store, pairs.clone()));
        if *known != pairs {
            let violation = format!(
                "stale reads at {ts} differ: {known:?} on store {first}, {pairs:?} on store {store}"
            );
            self.fail(violation);
        }
    }

    /// Checks that no write was committed below a timestamp after a stale read at it.
    pub(super) fn check_stale_reads_are_final(
        &self,
        view: &dyn EngineSnapshot,
    ) -> Result<(), String> {
        for (ts, (store, known)) in &self.stale_reads {
            let now = read_all_at(view, *ts);
            if now != *known {
                return Err(format!(
                    "the stale read of store {store} at {ts} has changed from {known:?} to {now:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the number of timestamps at which stale reads were served.
    pub(super) fn stale_read_count(&self) -> usize {
        self.stale_reads.len()
    }

    /// Checks that a store has deleted all data of a removed peer.
    pub(super) fn on_cleared(&mut self, store: StoreId, engine: &dyn Engine) {
        if has_orphaned_data(&*engine.snapshot()) {
            self.fail(format!("store {store} still has data of a removed peer"));
        }
    }

    /// Checks that replicas with equal applied indexes have equal data.
    pub(super) fn compare(&mut self, store: StoreId, region: RegionId, at: Index, data: u64) {
        let position = (region, at, self.destroyed_keys().len());
        let (other, known) = *self.data.entry(position).or_insert((store, data));
        if other != store {
            self.comparisons += 1;
        }
        if known != data {
            self.fail(format!(
                "stores {other} and {store} have different data of region {region} at index {at}"
            ));
        }
    }
}

/// Returns true when another region of the store has taken this one over.
fn is_merged_away(view: &dyn EngineSnapshot, region: RegionId) -> bool {
    meta::load_regions(view).unwrap_or_default().iter().any(|(record, _)| {
        matches!(&record.merge, Some(MergeState::From { source, .. }) if source.id == region)
    })
}

/// Returns everything committed at or below a timestamp.
fn read_all_at(view: &dyn EngineSnapshot, version: Timestamp) -> Vec<Pair> {
    let rules = ReadRules { isolation: Isolation::ReadCommitted, ..ReadRules::default() };
    let scan_all = Scan { limit: usize::MAX, version, ..Scan::default() };
    scan(view, &scan_all, &KeyRange::ALL, &rules)
        .expect("the memory engine does not fail")
        .expect("locks are ignored")
}

/// Formats a region for the trace: id, epoch and merge state.
pub(super) fn describe_region(record: Option<&RegionRecord>) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        let Some(RegionRecord { region, merge, .. }) = record else {
            return f.write_str("no region");
        };
        write!(f, "region {} {}:{}", region.id, region.epoch.conf_ver, region.epoch.version)?;
        match merge {
            None => Ok(()),
            Some(MergeState::Into(target)) => write!(f, " merging into {}", target.id),
            Some(MergeState::From { source, .. }) => write!(f, " merged from {}", source.id),
        }
    })
}

fn region_id(status: &PeerStatus) -> Option<RegionId> {
    status.record.as_ref().map(|record| record.region.id)
}

fn payload_hash(payload: &Payload) -> u64 {
    let mut hasher = SeededState::new(0).build_hasher();
    match payload {
        Payload::Empty => hasher.write_u8(0),
        Payload::Command(bytes) => hasher.write(bytes),
        Payload::Membership(_) => hasher.write(format!("{payload:?}").as_bytes()),
    }
    hasher.finish()
}

/// Returns true when the engine has data outside the regions of the store.
pub(super) fn has_orphaned_data(view: &dyn kiva_engine::EngineSnapshot) -> bool {
    let Ok(regions) = meta::load_regions(view) else { return true };
    Cf::OF_CLIENTS.into_iter().any(|cf| {
        let mut pairs = view.iter(cf, &KeyRange::ALL, Order::Forward);
        while let Ok(Some((key, _))) = pairs.next() {
            if !regions.iter().any(|(record, _)| record.region.range.contains(&key)) {
                return true;
            }
        }
        false
    })
}

/// Hashes the data of all column families in a range, except entries that the filter skips.
fn hash_data(
    view: &dyn kiva_engine::EngineSnapshot,
    range: &KeyRange,
    skipped: &[EncodedKey],
    mut judge: Option<Box<dyn DigestFilter>>,
) -> Result<u64, EngineError> {
    let mut hasher = SeededState::new(0).build_hasher();
    // The filter needs locks and write records first, to decide which values count.
    let records = [Cf::Lock, Cf::Write];
    let others = Cf::OF_CLIENTS.into_iter().filter(|cf| !records.contains(cf));
    for cf in records.into_iter().chain(others) {
        let mut pairs = view.iter(cf, range, Order::Forward);
        while let Some((key, value)) = pairs.next()? {
            if judge.as_mut().is_some_and(|judge| !judge.includes(cf, &key, &value))
                || skipped.iter().any(|it| key.starts_with(it.as_bytes()))
            {
                continue;
            }
            hasher.write_usize(key.len());
            hasher.write(&key);
            hasher.write_usize(value.len());
            hasher.write(&value);
        }
        hasher.write_u8(cf.byte());
    }
    Ok(hasher.finish())
}
