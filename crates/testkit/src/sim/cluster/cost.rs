//! Rules of cost, which every workload checks by counts.
//!
//! | rule | checked |
//! |---|---|
//! | nobody waits for a key that is free | at each tick of a store |
//! | background work comes to rest | after the clients, and on each tree under repeated reads |
//! | a read's work is bounded by what it returns | then, on each tree and under a reservation |
//!
//! The memory engine has no upkeep, and so its reads have no bound.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kiva_api::store::{LockScan, Reserve, Scan};
use kiva_base::{Feature, KeyRange, Order, Timestamp, codec};
use kiva_engine::knobs::{
    BLOCK_SIZE, DEAD_STRETCH_MIN, DEAD_STRETCHES_MAX, HEADS_SHARE, PARTITION_BLOCKS,
};
use kiva_engine::tree::TreeEngine;
use kiva_engine::{Cf, Engine, EngineSnapshot, VersionKind, count_steps};
use kiva_kv::metrics::CommandKind;
use kiva_kv::{ApiVersion, CommandContext, Executor, KeyMode};
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_txn::write::Write;
use kiva_txn::{Isolation, ReadRules, ScanStream};

use super::engine::SimEngine;
use super::{SimCluster, keys};
use crate::sim::{Host, SimContext};
use crate::store_service::request_version;

/// Old snapshots that are read, besides the latest one.
const OLD_SNAPSHOTS: usize = 6;

/// Least bytes of an entry in a block, whose key has only what differs from the one before.
const ENTRY_SIZE_MIN: usize = 12;

/// Scans and attempts at locks that a scan may take for a range that is reserved as a whole.
const RESERVED_SCAN_COMMANDS_MAX: u64 = 4;

/// Pairs that a read of a tree returns.
#[derive(Clone, Copy, Debug)]
enum ReadSource {
    /// Entries of a family, as raw scans and searches for locks read them.
    Family(Cf),
    /// Values that transactions see at a timestamp.
    Snapshot(Timestamp),
}

/// Versions in a tree, as far as they concern the cost of its reads.
#[derive(Default)]
struct VersionSurvey {
    count: usize,
    /// Timestamps of the deletes, at which snapshots have the most keys to skip.
    deletes: BTreeSet<Timestamp>,
    /// Most rollbacks of one key. A read steps over them until garbage collection.
    rollbacks_max: usize,
    /// Keys with more versions than a table may hold. Scans cannot skip across such a key.
    long_histories: usize,
}

impl SimCluster {
    /// Checks that no request of a store sleeps for a lock or a reservation that is gone.
    pub(super) fn check_waits(&mut self, position: usize) {
        let machine = &self.machines[position];
        let Some(services) = machine.process.as_ref().and_then(|it| it.services.as_ref()) else {
            return;
        };
        if let Some(txn) = machine.dir.engine.inspect(|| services.executor.forgotten_waiter()) {
            let host = machine.host;
            self.invariants.fail(format!("on {host} transaction {txn} waits for a free key"));
        }
    }

    pub(super) fn count_background_work(&self) -> BTreeMap<&'static str, u64> {
        let mut work = BTreeMap::from([("elections", self.invariants.leader_count())]);
        for process in self.machines.iter().filter_map(|it| it.process.as_ref()) {
            let proposed = process.services.as_ref().map_or(0, |it| it.executor.stats().proposed);
            for (kind, count) in process.jobs.iter().chain([(&"proposals", &proposed)]) {
                *work.entry(*kind).or_default() += count;
            }
        }
        work
    }

    /// Repeats reads of a tree until they cause no more work, and then checks their cost.
    pub(super) fn check_reads(&self, engine: &SimEngine) -> Result<(), String> {
        let Some(tree) = engine.tree() else { return Ok(()) };
        let table_bytes_min = self.config.tree.as_ref().map_or(0, |it| it.table_bytes_min());
        let has_versions = !self.config.hosts_scheduler && self.config.etcd.is_none();
        let survey = if has_versions {
            VersionSurvey::of(&tree, table_bytes_min)
        } else {
            VersionSurvey::default()
        };
        let step = survey.deletes.len().div_ceil(OLD_SNAPSHOTS).max(1);
        let old_snapshots = Vec::from_iter(survey.deletes.iter().copied().step_by(step));
        let versions = old_snapshots.into_iter().chain([Timestamp::MAX]).filter(|_| has_versions);
        let sources =
            versions.map(ReadSource::Snapshot).chain(Cf::OF_CLIENTS.map(ReadSource::Family));
        let reads =
            Vec::from_iter(sources.flat_map(|it| [(it, Order::Forward), (it, Order::Reverse)]));
        let settle = || {
            tree.settle().map_err(|error| format!("cannot settle: {error}"))?;
            Ok::<_, String>(tree.stats().flushes + tree.stats().compactions)
        };
        let mut jobs = settle()?;
        let mut restless = Vec::new();
        // A read leads only to so many compactions.
        for _ in 0..20 + survey.count / (2 * DEAD_STRETCHES_MAX.get()) {
            restless.clear();
            let mut costly = None;
            for &(source, order) in &reads {
                let steps = source.most_steps(&*tree.snapshot(), order);
                if source.is_latest() && steps > survey.steps_per_pair_max() {
                    costly = Some(format!("{steps} steps for one pair of {source:?}, {order:?}"));
                }
                if std::mem::replace(&mut jobs, settle()?) < jobs {
                    restless.push((source, order));
                }
            }
            if restless.is_empty() {
                return costly.map_or(Ok(()), |cost| Err(format!("is at rest, and takes {cost}")));
            }
        }
        Err(format!("compacts without end under the reads {restless:?}"))
    }

    /// Starts a scan for free keys in each region, whose keys are all reserved meanwhile.
    pub(super) fn probe_reserved_ranges(&mut self, sim: &mut SimContext) {
        let api = self.config.api;
        let now = self.scheduler.newest_ts();
        let processes = self.machines.iter().filter_map(|it| it.process.as_ref());
        for executor in processes.filter_map(|it| Some(it.services.as_ref()?.executor.clone())) {
            if api == ApiVersion::V1Ttl
                || !executor.cluster_version().allows(Feature::TxnExtensions)
            {
                continue;
            }
            let handle = self.handle.clone();
            sim.executor.start(Host::Client(0), "cost probe", async move {
                for leader in executor.router().regions().iter().filter(|it| it.is_leader()) {
                    let commands = scan_reserved_range(&executor, leader, now).await;
                    if commands > RESERVED_SCAN_COMMANDS_MAX {
                        let error = format!("a scan of reserved keys takes {commands} commands");
                        handle.post(move |cluster, _| cluster.invariants.fail(error));
                    }
                }
            });
        }
    }
}

/// Returns the number of commands that such a scan takes.
async fn scan_reserved_range(executor: &Executor, leader: &PeerInfo, now: Timestamp) -> u64 {
    let api = executor.api();
    let ctx = CommandContext {
        region: leader.region.id.get(),
        epoch: Some(leader.region.epoch),
        peer: leader.peer.id.get(),
        store: leader.peer.store.get(),
        api: request_version(api),
        ..CommandContext::default()
    };
    let commands = || {
        let totals = executor.totals();
        [CommandKind::Scan, CommandKind::PessimisticLock].map(|kind| totals.of(kind).took.count())
    };
    let age = now.prev();
    let hold = Reserve::HOLD_MAX;
    let queue = Reserve { age, hold, writes: vec![KeyRange::ALL], ..Reserve::default() };
    let claim = Reserve { age, start_ts: age, hold, ..Reserve::default() };
    // A client may have left an older reservation behind.
    if executor.reserve(&ctx, queue).await.is_ok_and(|older| older == 0) {
        let _ = executor.reserve(&ctx, claim).await;
    } else {
        return 0;
    }
    let [start, end] = ["\0", "\u{ff}"].map(|key| keys::wire(api, KeyMode::Txn, &key.into()));
    let scan = LockScan {
        start,
        end,
        limit: 1,
        start_ts: now,
        for_update_ts: now,
        primary: None,
        ttl_ms: 0,
    };
    let before = commands();
    let _ = executor.lock_scan(&ctx, scan).await;
    let release = Reserve { age, hold: Duration::ZERO, ..Reserve::default() };
    let _ = executor.reserve(&ctx, release).await;
    commands().iter().sum::<u64>() - before.iter().sum::<u64>()
}

impl VersionSurvey {
    fn of(tree: &TreeEngine, table_bytes_min: u64) -> Self {
        let mut survey = Self::default();
        let mut rollbacks = BTreeMap::new();
        let mut sizes = BTreeMap::<_, u64>::new();
        let mut records = tree.snapshot().iter(Cf::Write, &KeyRange::ALL, Order::Forward);
        // Keys outside of all regions may be lost.
        while let Ok(Some((stored, record))) = records.next() {
            let Some((key, ts)) = codec::split_version(&stored) else { continue };
            survey.count += 1;
            *sizes.entry(key.to_vec()).or_default() += (stored.len() + record.len()) as u64;
            if Write::version_kind(&record) == Some(VersionKind::Delete) {
                survey.deletes.insert(ts);
            } else if Write::decode(&record).is_ok_and(|it| it.rolls_back(it.start_ts, ts)) {
                *rollbacks.entry(key.to_vec()).or_default() += 1;
            }
        }
        survey.long_histories = sizes.values().filter(|size| **size >= table_bytes_min).count();
        Self { rollbacks_max: rollbacks.into_values().max().unwrap_or(0), ..survey }
    }

    /// Returns the most steps for one pair. They depend on the limits, and not on what was deleted.
    fn steps_per_pair_max(&self) -> u64 {
        let unreported = 3 * DEAD_STRETCH_MIN.get() as usize;
        let block = BLOCK_SIZE.get().div_ceil(ENTRY_SIZE_MIN);
        let heads = block * PARTITION_BLOCKS.get() / HEADS_SHARE.get();
        let key = 3 * kiva_txn::knobs::STEPS_BEFORE_SEEK.get() + self.rollbacks_max;
        // A scan steps through the block, or the heads, at either end of what it skips.
        (unreported + 2 * (block + heads) + (6 + self.long_histories) * key) as u64
    }
}

impl ReadSource {
    /// Returns false for an old snapshot, which has to step over the keys that were added later.
    fn is_latest(self) -> bool {
        !matches!(self, Self::Snapshot(version) if version < Timestamp::MAX)
    }

    /// Reads all pairs, and returns the most steps for one.
    fn most_steps(self, view: &dyn EngineSnapshot, order: Order) -> u64 {
        match self {
            Self::Family(cf) => {
                let mut entries = view.iter(cf, &KeyRange::ALL, order);
                most_steps(|| matches!(entries.next_key(), Ok(Some(_))))
            }
            Self::Snapshot(version) => {
                let rules = ReadRules { isolation: Isolation::ReadCommitted, ..<_>::default() };
                let scan = Scan { version, order, key_only: true, ..Scan::default() };
                let mut stream = ScanStream::open(view, &scan, &KeyRange::ALL, &rules).ok();
                let read = |it: &mut ScanStream<'_>| it.read(1, usize::MAX, &mut Vec::new());
                most_steps(|| matches!(stream.as_mut().map(read), Some(Ok(Ok(true)))))
            }
        }
    }
}

/// Repeats a read until it returns false.
fn most_steps(mut read: impl FnMut() -> bool) -> u64 {
    let mut most = 0;
    loop {
        let (has_more, steps) = count_steps(&mut read);
        most = most.max(steps);
        if !has_more {
            return most;
        }
    }
}
