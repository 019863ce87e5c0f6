//! Concurrency manager: observes the replicas, and tracks max-ts, locks and lock waits of led
//! regions.
//!
//! **Max-ts after an election.** Reads raise the max-ts of the store that leads the region. A new
//! leader does not know them and would calculate commit timestamps below earlier reads. So the
//! first timestamp handed out by the scheduler after the election raises its max-ts. Until then
//! max-ts is not *synced* ([`ConcurrencyManager::is_max_ts_synced`]) and no commit timestamp may be
//! calculated from it.
//!
//! **Safe timestamps** are derived from the oldest locks: [`crate::safe_ts`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_channel::oneshot;
use kiva_base::{
    EncodedKey, IgnorePoison, KeyRange, LockInfo, RaftTerm, Region, RegionId, Timestamp,
};
use kiva_engine::{Cf, EngineError, Op, WriteBatch};
use kiva_metrics::{SampledGuard, StoreLock};
use kiva_raftstore::observer::{RegionEvent, RegionObserver, RegionScan, SafeTsEstimate};
use kiva_raftstore::router::ReadView;

use crate::async_commit::InFlightWrites;
use crate::changes::late_imports::LateImports;
use crate::changes::recent_commits::RecentCommits;
use crate::future_ts::FutureTsCheck;
use crate::gc_hints::GcHints;
use crate::knobs::{MEMORY_LOCKS_MAX, ORPHANS_MAX};
use crate::max_ts::MaxTs;
use crate::memory_locks::{MemoryLocks, changes_only_pessimistic_locks};
use crate::orphans::Orphans;
use crate::safe_ts::{LockScanId, OldestLocks};
use crate::txn_status_cache::TxnStatusCache;
use crate::wait_table::WaitTable;

/// In-memory state of the regions led by this store. Clones share it.
#[derive(Clone)]
pub struct ConcurrencyManager {
    shared: Arc<Shared>,
}

struct Shared {
    max_ts: MaxTs,
    future_ts: FutureTsCheck,
    gc_hints: GcHints,
    wait_table: WaitTable,
    in_flight: InFlightWrites,
    /// Number of in-memory locks in all regions. Mostly zero, which saves taking the mutex.
    memory_lock_count: AtomicUsize,
    txn_status_cache: TxnStatusCache,
    orphans: Orphans,
    recent_commits: RecentCommits,
    late_imports: LateImports,
    /// Led regions. The mutex is held for one lookup or update.
    leader_regions: Mutex<BTreeMap<RegionId, LeaderRegion>>,
}

/// Region led by this store.
struct LeaderRegion {
    term: RaftTerm,
    /// First timestamp to which max-ts was raised in this term, and since the last merge.
    synced_at: Option<Timestamp>,
    /// Commands waiting for that.
    waiters: Vec<oneshot::Sender<()>>,
    locks: OldestLocks,
    memory_locks: MemoryLocks,
    /// Version of the range after the last split in this term. Commands with an older view may have
    /// keys of another region.
    split_version: u64,
}

/// In-memory locks that a proposed batch replaces. Dropped when the batch is applied or has failed.
pub(crate) struct LockReplacement {
    manager: ConcurrencyManager,
    region: RegionId,
    keys: Vec<Bytes>,
}

impl Drop for LockReplacement {
    fn drop(&mut self) {
        self.manager.update_memory_locks(self.region, |locks| locks.end_replacement(&self.keys));
    }
}

impl ConcurrencyManager {
    pub(crate) fn new(future_ts: FutureTsCheck) -> Self {
        let shared = Shared {
            max_ts: MaxTs::default(),
            future_ts,
            gc_hints: GcHints::default(),
            wait_table: WaitTable::default(),
            in_flight: InFlightWrites::default(),
            memory_lock_count: AtomicUsize::new(0),
            txn_status_cache: TxnStatusCache::default(),
            orphans: Orphans::default(),
            recent_commits: RecentCommits::default(),
            late_imports: LateImports::default(),
            leader_regions: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Returns max-ts.
    pub fn max_ts(&self) -> &MaxTs {
        &self.shared.max_ts
    }

    /// Returns the hints for garbage collection.
    pub fn gc_hints(&self) -> &GcHints {
        &self.shared.gc_hints
    }

    /// Returns the check of timestamps from the future.
    pub(crate) fn future_ts(&self) -> &FutureTsCheck {
        &self.shared.future_ts
    }

    /// Returns true if max-ts covers all reads of the region, on every leader up to this term.
    /// Until then no commit timestamp may be calculated from it.
    pub fn is_max_ts_synced(&self, region: RegionId, term: RaftTerm) -> bool {
        self.leader_regions()
            .get(&region)
            .is_some_and(|leader| leader.term == term && leader.synced_at.is_some())
    }

    /// Returns true if this store has led all keys of the region since before `ts`.
    pub(crate) fn has_led_since(&self, region: RegionId, ts: Timestamp) -> bool {
        let synced_at = self.leader_regions().get(&region).and_then(|leader| leader.synced_at);
        synced_at.is_some_and(|synced_at| synced_at <= ts)
    }

    /// Completes when [max-ts is synced](ConcurrencyManager::is_max_ts_synced), or when the region
    /// is no longer led here in this term.
    pub(crate) fn max_ts_synced(&self, region: RegionId, term: RaftTerm) -> oneshot::Receiver<()> {
        let (waiter, answer) = oneshot::channel();
        match self.leader_regions().get_mut(&region) {
            Some(leader) if leader.term == term && leader.synced_at.is_none() => {
                leader.waiters.push(waiter)
            }
            // Dropping the sender completes the receiver.
            _ => {}
        }
        answer
    }

    /// Returns the in-flight writes with a calculated commit timestamp.
    pub(crate) fn in_flight(&self) -> &InFlightWrites {
        &self.shared.in_flight
    }

    /// Returns the status cache of large transactions.
    pub fn txn_status_cache(&self) -> &TxnStatusCache {
        &self.shared.txn_status_cache
    }

    /// Returns the locks whose client may have crashed.
    pub fn orphans(&self) -> &Orphans {
        &self.shared.orphans
    }

    /// Returns the index of recent commits, for change feeds.
    pub(crate) fn recent_commits(&self) -> &RecentCommits {
        &self.shared.recent_commits
    }

    /// Returns the imports that change feeds may have missed.
    pub(crate) fn late_imports(&self) -> &LateImports {
        &self.shared.late_imports
    }

    /// Returns the stored keys of all applied locks that may commit at or below `ts`, in the range
    /// of this version; `None` if not all of them are tracked.
    pub(crate) fn lock_keys(
        &self,
        region: RegionId,
        version: u64,
        ts: Timestamp,
    ) -> Option<Vec<Bytes>> {
        let all = self.leader_regions();
        all.get(&region).filter(|leader| leader.split_version <= version)?.locks.started_until(ts)
    }

    /// Reports a lock that blocked a command.
    pub(crate) fn on_lock_met(&self, lock: &LockInfo) {
        let now = self.max_ts().get().max(self.future_ts().newest());
        self.orphans().on_lock_met(lock, now);
    }

    /// Returns the safe timestamp of most led regions, given a fresh one, and the other regions.
    pub(crate) fn idle_safe_ts(&self, fresh: Timestamp) -> (Timestamp, Vec<RegionId>) {
        // The order matters, see `safe_ts`.
        self.max_ts().raise(fresh);
        let safe_ts = fresh.min(self.in_flight().oldest_start_ts(&KeyRange::ALL).prev());
        let all = self.leader_regions();
        let locked = all.iter().filter(|(_, leader)| leader.locks.oldest() <= safe_ts);
        (safe_ts, locked.map(|(region, _)| *region).collect())
    }

    /// Returns true if a lock limits the safe timestamp of a region.
    pub(crate) fn has_locks(&self) -> bool {
        self.leader_regions().values().any(|leader| leader.locks.known().next().is_some())
    }

    /// Returns stored key and start timestamp of tracked locks that are older than `before`.
    pub(crate) fn old_locks(&self, before: Timestamp) -> Vec<(Bytes, Timestamp)> {
        let all = self.leader_regions();
        let old =
            all.values().flat_map(|leader| leader.locks.known()).filter(|lock| lock.1 < before);
        old.take(ORPHANS_MAX.get()).map(|(key, start)| (key.clone(), start)).collect()
    }

    /// Returns the record of an in-memory lock.
    pub(crate) fn memory_lock(&self, stored: &EncodedKey) -> Option<Bytes> {
        if self.shared.memory_lock_count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        let all = self.leader_regions();
        all.values().find_map(|leader| leader.memory_locks.get(&stored.0)).map(|(_, record)| record)
    }

    /// Returns the wait queues for locks.
    pub(crate) fn wait_table(&self) -> &WaitTable {
        &self.shared.wait_table
    }

    /// Handles the removal of a range from a region, which no log entry reports.
    pub(crate) fn forget_locks(&self, region: RegionId, range: &KeyRange) {
        if let Some(leader) = self.leader_regions().get_mut(&region) {
            leader.locks = OldestLocks::unknown();
            self.update_counted(&mut leader.memory_locks, |locks| locks.clear(range));
        }
        self.wait_table().on_range_destroyed(range);
    }

    /// Returns the in-memory locks of these keys. Must be called before the snapshot is taken.
    pub(crate) fn memory_locks(
        &self,
        region: RegionId,
        keys: &[EncodedKey],
    ) -> Vec<(Bytes, Bytes)> {
        self.read_memory_locks(region, |locks| {
            keys.iter().filter_map(|key| locks.get(&key.0)).collect()
        })
    }

    /// Returns the in-memory locks of a range, likewise before the snapshot is taken.
    pub(crate) fn memory_locks_in(
        &self,
        region: RegionId,
        range: &KeyRange,
    ) -> Vec<(Bytes, Bytes)> {
        self.read_memory_locks(region, |locks| locks.in_range(range).collect())
    }

    fn read_memory_locks<T: Default>(
        &self,
        region: RegionId,
        read: impl FnOnce(&MemoryLocks) -> T,
    ) -> T {
        // The latches of the keys order this load after the store by an earlier lock request.
        match self.shared.memory_lock_count.load(Ordering::SeqCst) {
            0 => T::default(),
            _ => self
                .leader_regions()
                .get(&region)
                .map(|leader| read(&leader.memory_locks))
                .unwrap_or_default(),
        }
    }

    /// Applies a batch to in-memory locks. Returns false if it must be proposed instead. The caller
    /// holds the latches of its keys, and `view` is the snapshot of the decision.
    pub(crate) fn apply_in_memory(
        &self,
        view: &ReadView,
        batch: &WriteBatch,
    ) -> Result<bool, EngineError> {
        if !changes_only_pessimistic_locks(batch)
            || MEMORY_LOCKS_MAX.is_reached(self.shared.memory_lock_count.load(Ordering::SeqCst))
        {
            return Ok(false);
        }
        let mut locked = Vec::new();
        for op in batch.ops() {
            match op {
                Op::Put { key, .. } if view.snapshot.get(Cf::Lock, key)?.is_none() => {}
                Op::Put { key, .. } | Op::Delete { key, .. } => locked.push(key),
                Op::DeleteRange { .. } => return Ok(false),
            }
        }
        let region = view.region.id;
        let mut all = self.leader_regions();
        // Like the log, memory accepts no batch of an earlier term or range.
        let is_current = |leader: &&mut LeaderRegion| {
            leader.term == view.term && leader.split_version <= view.region.epoch.version
        };
        let Some(leader) = all.get_mut(&region).filter(is_current) else { return Ok(false) };
        let is_applied = self.update_counted(&mut leader.memory_locks, |locks| {
            locks.apply_in_memory(batch, &locked)
        });
        drop(all);
        if is_applied {
            self.wait_table().apply(&Bytes::copy_from_slice(batch.as_bytes()));
        }
        Ok(is_applied)
    }

    /// Marks the in-memory locks that a batch replaces, before it is proposed. Returns `None` if
    /// there are none.
    pub(crate) fn begin_replacement(
        &self,
        region: RegionId,
        batch: &WriteBatch,
    ) -> Option<LockReplacement> {
        if self.shared.memory_lock_count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        let keys = self.update_memory_locks(region, |locks| locks.begin_replacement(batch))?;
        (!keys.is_empty()).then(|| LockReplacement { manager: self.clone(), region, keys })
    }

    fn update_memory_locks<T>(
        &self,
        region: RegionId,
        change: impl FnOnce(&mut MemoryLocks) -> T,
    ) -> Option<T> {
        let mut all = self.leader_regions();
        all.get_mut(&region).map(|leader| self.update_counted(&mut leader.memory_locks, change))
    }

    fn update_counted<T>(
        &self,
        locks: &mut MemoryLocks,
        change: impl FnOnce(&mut MemoryLocks) -> T,
    ) -> T {
        let before = locks.len();
        let changed = change(locks);
        self.shared.memory_lock_count.fetch_add(locks.len().wrapping_sub(before), Ordering::SeqCst);
        changed
    }

    fn drop_memory_locks(&self, leader: Option<LeaderRegion>) {
        if let Some(mut leader) = leader {
            self.update_counted(&mut leader.memory_locks, |locks| *locks = MemoryLocks::default());
        }
    }

    fn leader_regions(&self) -> SampledGuard<MutexGuard<'_, BTreeMap<RegionId, LeaderRegion>>> {
        StoreLock::LeaderRegions.sample(self.shared.leader_regions.lock().ignore_poison())
    }

    /// Scans the locks of a region in the background.
    fn scan_locks(&self, region: &Region, id: LockScanId) -> RegionScan {
        let manager = self.clone();
        let range = region.range.clone();
        let region = region.id;
        RegionScan(Box::new(move |engine| {
            let found = match OldestLocks::scan_region(engine, &range) {
                // The safe timestamp stands still until the replica is repaired.
                Err(error) if error.is_unreadable() => OldestLocks::unknown(),
                found => found?,
            };
            if let Some(leader) = manager.leader_regions().get_mut(&region) {
                leader.locks.finish_scan(&id, found);
            }
            Ok(())
        }))
    }
}

impl RegionObserver for ConcurrencyManager {
    fn on_event(&self, event: &RegionEvent<'_>) {
        self.recent_commits().on_event(event);
        match *event {
            RegionEvent::BecameLeader { region, term } => {
                let locks = OldestLocks::unknown();
                let memory_locks = MemoryLocks::default();
                let leader = LeaderRegion {
                    term,
                    synced_at: None,
                    waiters: Vec::new(),
                    locks,
                    memory_locks,
                    split_version: 0,
                };
                let last = self.leader_regions().insert(region, leader);
                self.drop_memory_locks(last);
            }
            RegionEvent::BecameFollower { region } | RegionEvent::Destroyed { region } => {
                let last = self.leader_regions().remove(&region);
                self.drop_memory_locks(last);
                self.wait_table().on_leadership_lost(region);
            }
            // Some of the tracked locks now belong to another region, or are rolled back.
            RegionEvent::Shrunk { region, version }
            | RegionEvent::Flashback { region, version } => {
                if let Some(leader) = self.leader_regions().get_mut(&region) {
                    leader.locks = OldestLocks::unknown();
                    leader.split_version = version;
                    // Before a split the locks were moved to the log.
                    self.update_counted(&mut leader.memory_locks, |locks| {
                        *locks = MemoryLocks::default()
                    });
                }
                self.wait_table().on_leadership_lost(region);
            }
            // The merged keys were led by another store, which may have served reads at any
            // timestamp.
            RegionEvent::Grown { region } => {
                if let Some(leader) = self.leader_regions().get_mut(&region) {
                    leader.locks = OldestLocks::unknown();
                    leader.synced_at = None;
                }
            }
            // Raised in advance, so that calculated commits are not rejected because of this
            // follower read.
            RegionEvent::FollowerRead { read_ts, .. } => self.max_ts().raise(read_ts),
            RegionEvent::Applied { region, batch } => {
                if let Some(leader) = self.leader_regions().get_mut(&region) {
                    leader.locks.apply(batch);
                    if leader.memory_locks.len() > 0 {
                        self.update_counted(&mut leader.memory_locks, |locks| locks.apply(batch));
                    }
                }
                self.wait_table().apply(batch);
            }
        }
    }

    fn on_write(&self, region: RegionId, batch: &WriteBatch) {
        self.recent_commits().on_write(region, batch);
        if self.shared.memory_lock_count.load(Ordering::SeqCst) > 0 {
            self.update_memory_locks(region, |locks| locks.on_proposed(batch));
        }
    }

    fn unlogged_writes(&self, region: RegionId) -> WriteBatch {
        self.update_memory_locks(region, MemoryLocks::move_to_log).unwrap_or_default()
    }

    fn on_timestamp(&self, region: &Region, term: RaftTerm, fresh: Timestamp) -> SafeTsEstimate {
        // The order matters, see `safe_ts`. Writes that are no longer in flight have left their
        // locks.
        self.max_ts().raise(fresh);
        self.recent_commits().on_timestamp(region.id, term, fresh);
        let in_flight = self.in_flight().oldest_start_ts(&region.range);
        let mut all = self.leader_regions();
        let Some(leader) = all.get_mut(&region.id).filter(|leader| leader.term == term) else {
            return SafeTsEstimate::default();
        };
        leader.synced_at.get_or_insert(fresh);
        leader.memory_locks.on_timestamp();
        for waiter in leader.waiters.drain(..) {
            // The waiter may have gone.
            let _ = waiter.send(());
        }
        let oldest = leader.locks.oldest().min(in_flight);
        let safe_ts = Some(fresh.min(oldest.prev())).filter(|ts| !ts.is_zero());
        let scan = leader.locks.start_scan().map(|id| self.scan_locks(region, id));
        SafeTsEstimate { safe_ts, scan }
    }
}
