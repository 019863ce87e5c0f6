//! Bounds on the work of the transaction rules, counted in engine operations. Time is never
//! measured.

#![expect(clippy::unwrap_used, reason = "a test fails where it panics")]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kiva_base::{ClusterVersion, Key, KeyRange, Timestamp};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, EngineError, EngineSnapshot, Iter, Order, WriteBatch};
use kiva_txn::limits::{
    RESOLVE_KEY_BYTES_MAX, RESOLVE_LOCKS_EXAMINED_MAX, RESOLVE_LOCKS_MAX, STEPS_BEFORE_SEEK,
};
use kiva_txn::lock::Lock;
use kiva_txn::write::Write;
use kiva_txn::writer::MvccWriter;
use kiva_txn::*;

/// Snapshot that counts its calls.
pub(crate) struct CountingSnapshot {
    inner: Arc<dyn EngineSnapshot>,
    counts: Arc<ReadCounts>,
}

#[derive(Default)]
struct ReadCounts {
    gets: AtomicUsize,
    iterators: AtomicUsize,
    steps: AtomicUsize,
    /// Ranges that were searched for locks.
    locks: Mutex<Vec<KeyRange>>,
}

struct CountingIter {
    inner: Box<dyn Iter>,
    counts: Arc<ReadCounts>,
}

impl EngineSnapshot for CountingSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.counts.gets.fetch_add(1, Ordering::Relaxed);
        self.inner.get(cf, key)
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        self.counts.iterators.fetch_add(1, Ordering::Relaxed);
        if cf == Cf::Lock {
            self.counts.locks.lock().unwrap().push(range.clone());
        }
        Box::new(CountingIter {
            inner: self.inner.iter(cf, range, order),
            counts: self.counts.clone(),
        })
    }
}

impl Iter for CountingIter {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        self.counts.steps.fetch_add(1, Ordering::Relaxed);
        self.inner.next()
    }
}

impl CountingSnapshot {
    pub(crate) fn of(engine: &MemoryEngine) -> Self {
        Self { inner: engine.snapshot(), counts: Arc::default() }
    }

    fn iterators(&self) -> usize {
        self.counts.iterators.load(Ordering::Relaxed)
    }

    pub(crate) fn steps(&self) -> usize {
        self.counts.steps.load(Ordering::Relaxed)
    }
}

fn numbered_key(number: usize) -> Key {
    Key::from(format!("k{number:06}"))
}

fn committed(start_ts: u64) -> Write {
    Write::from_lock(&lock(start_ts)).expect("a put leaves a record")
}

fn lock(start_ts: u64) -> Lock {
    Lock {
        short_value: Some(Bytes::from("v")),
        ..Lock::new(kiva_base::error::LockKind::Put, numbered_key(0), Timestamp(start_ts), 3_000)
    }
}

/// `keys` keys, each with one visible version, `above` records newer than timestamp 10 and
/// `rollbacks` rollback records between the version and that timestamp.
fn engine_with_versions(keys: usize, above: u64, rollbacks: u64) -> MemoryEngine {
    let engine = MemoryEngine::new();
    for number in 0..keys {
        let key = numbered_key(number).encode();
        let mut writer = MvccWriter::new();
        writer.put_write(&key, Timestamp(2), &committed(1));
        for ts in 0..rollbacks {
            let ts = Timestamp(1_000 + ts);
            writer.put_write(&key, ts, &Write::rollback(ts, false));
        }
        for ts in 0..above {
            writer.put_write(&key, Timestamp(1_000_000 + ts), &committed(500_000 + ts));
        }
        engine.write(&writer.into_batch()).unwrap();
    }
    engine
}

fn scan_all(engine: &MemoryEngine, order: Order) -> CountingSnapshot {
    let view = CountingSnapshot::of(engine);
    let request = Scan { order, limit: usize::MAX, version: Timestamp(500_000), ..Scan::default() };
    let pairs = scan(&view, &request, &KeyRange::ALL, &ReadRules::default()).unwrap().unwrap();
    assert_eq!(pairs.len(), 20);
    view
}

/// Covers 4C-scan-rollback-records: each newer rollback record costs one step.
#[test]
fn rollback_records_on_top_cost_a_step_each() {
    for order in [Order::Forward, Order::Reverse] {
        let few = scan_all(&engine_with_versions(20, 0, 100), order).steps();
        let many = scan_all(&engine_with_versions(20, 0, 1_000), order).steps();
        assert!(few >= 20 * 100, "{order:?}: {few}");
        assert!(few <= 20 * (100 + 3 * STEPS_BEFORE_SEEK), "{order:?}: {few}");
        assert!(many <= 20 * (1_000 + 3 * STEPS_BEFORE_SEEK), "{order:?}: {many}");
    }
}

/// Newer versions are skipped by a seek, however many there are.
#[test]
fn newer_versions_cost_the_same_whether_a_hundred_or_a_thousand() {
    for order in [Order::Forward, Order::Reverse] {
        let hundred = scan_all(&engine_with_versions(20, 100, 0), order);
        let thousand = scan_all(&engine_with_versions(20, 1_000, 0), order);
        assert_eq!(hundred.steps(), thousand.steps(), "{order:?}");
        assert!(thousand.steps() <= 20 * 3 * (STEPS_BEFORE_SEEK + 1), "{order:?}");
        assert!(thousand.iterators() <= 2 + 20 * 2, "{order:?}");
    }
}

/// A key with few versions never needs a new iterator.
#[test]
fn few_versions_are_stepped_over() {
    for order in [Order::Forward, Order::Reverse] {
        let view = scan_all(&engine_with_versions(20, 2, 2), order);
        assert_eq!(view.iterators(), 2, "{order:?}: one for locks, one for records");
    }
}

/// Removed locks leave tombstones in a busy range. No counter shows them, but an iterator passes
/// them all on its way to the next lock, so a scan must not search beyond the keys that it has
/// read.
#[test]
fn a_scan_searches_for_locks_no_further_than_it_reads() {
    let engine = engine_with_versions(20, 0, 0);
    for (order, within) in [
        (Order::Forward, KeyRange::new(numbered_key(0).encode().0, numbered_key(5).encode().0)),
        (Order::Reverse, KeyRange::new(numbered_key(15).encode().0, Bytes::new())),
    ] {
        let view = CountingSnapshot::of(&engine);
        let request = Scan { order, limit: 5, version: Timestamp(500_000), ..Scan::default() };
        assert_eq!(
            scan(&view, &request, &KeyRange::ALL, &ReadRules::default()).unwrap().unwrap().len(),
            5
        );
        let within = within.unwrap();
        for lock_range in view.counts.locks.lock().unwrap().iter() {
            let is_inside = match order {
                Order::Forward => !lock_range.end().is_empty() && lock_range.end() <= within.end(),
                Order::Reverse => lock_range.start() >= within.start(),
            };
            assert!(is_inside, "{order:?}: {lock_range:?}");
        }
        assert_eq!(view.iterators(), 2);
    }
}

#[test]
fn garbage_collection_of_a_hot_key_costs_what_it_removes() {
    const GARBAGE: u64 = 10_000;
    const NEWER: usize = 30_000;
    let engine = engine_with_versions(1, NEWER as u64, 0);
    let key = numbered_key(0).encode();
    let mut writer = MvccWriter::new();
    for ts in 10..10 + GARBAGE {
        writer.put_write(&key, Timestamp(ts + 1), &committed(ts));
    }
    let safe_point = Timestamp(2 * GARBAGE);
    let delete = Write::new(write::WriteKind::Delete, safe_point.prev(), None);
    writer.put_write(&key, safe_point, &delete);
    engine.write(&writer.into_batch()).unwrap();
    let mut steps = 0;
    let mut remaining = Some(KeyRange::ALL.into());
    while let Some(cursor) = remaining {
        let view = CountingSnapshot::of(&engine);
        let garbage = gc::gc_range(&view, &cursor, safe_point).unwrap();
        engine.write(&garbage.batch).unwrap();
        (steps, remaining) = (steps + view.steps(), garbage.remaining);
        let request = Get { key: numbered_key(0), version: safe_point };
        assert_eq!(get(&*engine.snapshot(), &request, &ReadRules::default()).unwrap(), Ok(None));
    }
    assert!(steps < GARBAGE as usize * 11 / 10, "{steps} steps");
    let mut records = engine.snapshot().iter(Cf::Write, &KeyRange::ALL, Order::Forward);
    assert_eq!(std::iter::from_fn(|| records.next().unwrap()).count(), NEWER);
}

#[test]
fn a_get_opens_one_iterator() {
    let view = CountingSnapshot::of(&engine_with_versions(1, 1_000, 0));
    let request = Get { key: numbered_key(0), version: Timestamp(500_000) };
    let value = get(&view, &request, &ReadRules::default()).unwrap().unwrap();
    assert_eq!(value, Some(Bytes::from("v")));
    assert_eq!((view.iterators(), view.steps()), (1, 1));
}

/// Covers 4A-current-write-deep: records older than a transaction cannot belong to it.
#[test]
fn the_search_for_a_transactions_record_ends_at_its_start() {
    let engine = MemoryEngine::new();
    let key = numbered_key(0).encode();
    let mut writer = MvccWriter::new();
    for ts in (10..10_010).step_by(10) {
        writer.put_write(&key, Timestamp(ts + 1), &committed(ts));
    }
    engine.write(&writer.into_batch()).unwrap();
    for (start_ts, above) in [(20_000, 0), (9_905, 10), (5, 1_000)] {
        let view = CountingSnapshot::of(&engine);
        let request =
            CheckSecondaries { keys: vec![numbered_key(0)], start_ts: Timestamp(start_ts) };
        check_secondaries(&view, &request, Default::default()).unwrap().reply.unwrap();
        let steps = view.steps();
        assert!((above..above + 5).contains(&steps), "{start_ts}: {steps}");
    }
}

/// Creates this number of locks: of every ten, nine of transaction 10 and one of transaction 11.
fn many_locks(count: usize) -> MemoryEngine {
    let engine = MemoryEngine::new();
    let mut writer = MvccWriter::new();
    for number in 0..count {
        let owner = if number % 10 == 9 { 11 } else { 10 };
        writer.put_lock(&numbered_key(number).encode(), &lock(owner));
    }
    engine.write(&writer.into_batch()).unwrap();
    engine
}

/// Resolves all locks like the executor. Returns the number of batches.
fn resolve_all(engine: &MemoryEngine, decisions: &[(Timestamp, TxnDecision)]) -> usize {
    let mut remaining = Some(KeyRange::ALL);
    let mut steps = 0;
    while let Some(range) = remaining {
        let view = CountingSnapshot::of(engine);
        let request = FindLocks { decisions: decisions.iter().copied().collect(), range };
        let found = find_locks(&view, &request).unwrap().unwrap();
        assert!(found.resolve.locks.len() <= RESOLVE_LOCKS_MAX);
        assert!(view.steps() <= RESOLVE_LOCKS_EXAMINED_MAX + 1);
        let outcome = resolve(&*engine.snapshot(), &found.resolve, Default::default()).unwrap();
        outcome.reply.unwrap();
        assert!(outcome.batch.len() <= 3 * RESOLVE_LOCKS_MAX);
        engine.write(&outcome.batch).unwrap();
        remaining = found.remaining;
        steps += 1;
    }
    steps
}

fn locks_left(engine: &MemoryEngine) -> Vec<kiva_base::LockInfo> {
    let request = ScanLock { max_version: Timestamp::MAX, limit: usize::MAX, ..Default::default() };
    scan_lock(&*engine.snapshot(), &request, &KeyRange::ALL).unwrap()
}

/// Returns all pairs of the engine.
fn contents(engine: &MemoryEngine) -> Vec<(Cf, Bytes, Bytes)> {
    let view = engine.snapshot();
    let mut all = Vec::new();
    for cf in Cf::ALL {
        let mut iter = view.iter(cf, &KeyRange::ALL, Order::Forward);
        while let Some((key, value)) = iter.next().unwrap() {
            all.push((cf, key, value));
        }
    }
    all
}

/// Covers 4C-resolve-many.
#[test]
fn a_hundred_thousand_locks_are_resolved_in_bounded_batches() {
    let engine = many_locks(111_111);
    let decision = TxnDecision::Committed(Timestamp(20));
    let steps = resolve_all(&engine, &[(Timestamp(10), decision)]);
    assert_eq!(steps, 100_000_usize.div_ceil(RESOLVE_LOCKS_MAX));
    let left = locks_left(&engine);
    assert_eq!(left.len(), 11_111);
    assert!(left.iter().all(|lock| lock.start_ts == Timestamp(11)));

    // The result equals that of a single batch.
    let single_batch = many_locks(111_111);
    let keys = (0..111_111).filter(|n| n % 10 != 9).map(numbered_key);
    let request = Resolve::for_txn(Timestamp(10), decision, keys);
    let outcome = resolve(&*single_batch.snapshot(), &request, Default::default()).unwrap();
    single_batch.write(&outcome.batch).unwrap();
    assert!(contents(&engine) == contents(&single_batch), "batches change the result");
}

/// With several transactions each lock follows the decision of its own.
#[test]
fn transactions_are_resolved_together() {
    let engine = many_locks(3_000);
    let decisions = [
        (Timestamp(10), TxnDecision::RolledBack),
        (Timestamp(11), TxnDecision::Committed(Timestamp(20))),
    ];
    resolve_all(&engine, &decisions);
    assert_eq!(locks_left(&engine), []);
    let read = |number| {
        let request = Get { key: numbered_key(number), version: Timestamp::MAX };
        get(&*engine.snapshot(), &request, &ReadRules::default()).unwrap().unwrap()
    };
    assert_eq!(read(8), None);
    assert_eq!(read(9), Some(Bytes::from("v")));
}

/// A region full of other transactions' locks is searched in batches too.
#[test]
fn locks_of_other_transactions_do_not_enlarge_a_batch() {
    let engine = many_locks(40_000);
    let steps = resolve_all(&engine, &[(Timestamp(12), TxnDecision::RolledBack)]);
    assert_eq!(steps, 40_000_usize.div_ceil(RESOLVE_LOCKS_EXAMINED_MAX));
    assert_eq!(locks_left(&engine).len(), 40_000);
}

/// Long keys fill a batch before the limit on locks does.
#[test]
fn long_keys_make_batches_shorter() {
    let engine = MemoryEngine::new();
    let mut writer = MvccWriter::new();
    for number in 0..200 {
        let key = Key::from(format!("{number:06}{}", "k".repeat(7_000)));
        writer.put_lock(&key.encode(), &lock(10));
    }
    engine.write(&writer.into_batch()).unwrap();
    let request = FindLocks {
        decisions: [(Timestamp(10), TxnDecision::RolledBack)].into(),
        range: KeyRange::ALL,
    };
    let found = find_locks(&*engine.snapshot(), &request).unwrap().unwrap();
    let size: usize = (found.resolve.keys().iter()).map(|key| key.as_bytes().len()).sum();
    assert!((RESOLVE_KEY_BYTES_MAX..RESOLVE_KEY_BYTES_MAX + 8 * 1024).contains(&size));
    assert!(found.remaining.is_some());
    resolve_all(&engine, &[(Timestamp(10), TxnDecision::RolledBack)]);
    assert_eq!(locks_left(&engine), []);
}

/// A lock may be resolved between the search and the latch. The earlier decision stands. If the
/// lock left no record, nothing is written.
#[test]
fn a_lock_that_was_resolved_after_the_search_is_skipped() {
    let engine = MemoryEngine::new();
    let mut writer = MvccWriter::new();
    for number in 0..3 {
        writer.put_lock(&numbered_key(number).encode(), &lock(10));
    }
    engine.write(&writer.into_batch()).unwrap();
    let find = |decision| {
        let request =
            FindLocks { decisions: [(Timestamp(10), decision)].into(), range: KeyRange::ALL };
        let found = find_locks(&*engine.snapshot(), &request).unwrap().unwrap();
        found.resolve
    };
    let to_commit = find(TxnDecision::Committed(Timestamp(20)));
    let to_roll_back = find(TxnDecision::RolledBack);

    // A pessimistic lock may be removed like this, without a record.
    let mut unlock = WriteBatch::new();
    unlock.delete(Cf::Lock, numbered_key(0).encode().as_bytes());
    engine.write(&unlock).unwrap();
    let outcome = resolve(&*engine.snapshot(), &to_commit, Default::default()).unwrap();
    assert_eq!(outcome.reply, Ok(()));
    engine.write(&outcome.batch).unwrap();
    let repeated = resolve(&*engine.snapshot(), &to_commit, Default::default()).unwrap();
    assert_eq!(repeated.reply, Ok(()));
    assert!(repeated.batch.is_empty());

    // The opposite decision fails.
    let opposite = resolve(&*engine.snapshot(), &to_roll_back, Default::default()).unwrap();
    assert!(matches!(opposite.reply, Err(kiva_base::KeyError::Abort(_))));
    assert!(opposite.batch.is_empty());
}

/// Creates keys with versions at timestamps 1, 2, … whose long values contain key and timestamp.
/// `versions` returns the number of versions of a key.
fn with_long_values(keys: usize, versions: impl Fn(usize) -> u64) -> MemoryEngine {
    let engine = MemoryEngine::new();
    for number in 0..keys {
        let key = numbered_key(number).encode();
        let mut writer = MvccWriter::new();
        for ts in 1..=versions(number) {
            let lock = Lock { short_value: None, ..lock(2 * ts) };
            let write = Write::from_lock(&lock).expect("a put leaves a record");
            writer.put_write(&key, Timestamp(2 * ts + 1), &write);
            let value = format!("{number} {ts}");
            assert_eq!(writer.put_value(&key, lock.start_ts, value.as_bytes()), ValueFamily::Value);
        }
        engine.write(&writer.into_batch()).unwrap();
    }
    engine
}

fn scan_at(view: &CountingSnapshot, order: Order, version: u64) -> Vec<Pair> {
    let request = Scan { order, limit: usize::MAX, version: Timestamp(version), ..Scan::default() };
    scan(view, &request, &KeyRange::ALL, &ReadRules::default()).unwrap().unwrap()
}

/// Long values are sorted like their keys, so neighbours need no point lookups.
#[test]
fn long_values_of_neighbours_are_a_step_apart() {
    let engine = with_long_values(300, |_| 1);
    for order in [Order::Forward, Order::Reverse] {
        let view = CountingSnapshot::of(&engine);
        assert_eq!(scan_at(&view, order, 100).len(), 300);
        assert!(view.counts.gets.load(Ordering::Relaxed) <= 8, "{order:?}");
        assert_eq!(view.iterators(), 3, "{order:?}: locks, records and values");
        assert!(view.steps() <= 3 * 301, "{order:?}: {}", view.steps());
    }
}

/// Each key gets its own value, however many versions lie in between.
#[test]
fn long_values_among_many_versions_are_found() {
    let versions = |number: usize| (number as u64 * 7) % 60;
    let engine = with_long_values(300, versions);
    for (order, version) in
        [Order::Forward, Order::Reverse].into_iter().flat_map(|order| [(order, 41), (order, 1_000)])
    {
        let view = CountingSnapshot::of(&engine);
        let mut expected: Vec<Pair> = (0..300)
            .filter(|&number| versions(number) > 0)
            .map(|number| {
                let newest = versions(number).min((version - 1) / 2);
                let value = Bytes::from(format!("{number} {newest}"));
                Pair::Value { key: numbered_key(number), value, commit_ts: Timestamp::ZERO }
            })
            .collect();
        if order == Order::Reverse {
            expected.reverse();
        }
        assert_eq!(scan_at(&view, order, version), expected, "{order:?} at {version}");
    }
}

/// Commits a transaction that only locks key 0, at the timestamp after its start.
fn commit_lock_only(engine: &MemoryEngine, start_ts: u64, version: ClusterVersion) {
    let key = numbered_key(0);
    let mut writer = MvccWriter::new();
    let kind = kiva_base::error::LockKind::Lock;
    writer.put_lock(&key.encode(), &Lock::new(kind, key.clone(), Timestamp(start_ts), 3_000));
    engine.write(&writer.into_batch()).unwrap();
    let start_ts = Timestamp(start_ts);
    let request = Commit { keys: vec![key], start_ts, commit_ts: start_ts.next() };
    let outcome = commit_for_version(&*engine.snapshot(), &request, version).unwrap();
    assert_eq!(outcome.reply, Ok(start_ts.next()));
    engine.write(&outcome.batch).unwrap();
}

/// Reads key 0 by a get and by scans in both directions. Returns the value, and the most steps.
fn read_every_way(engine: &MemoryEngine, version: u64) -> (Option<Bytes>, usize) {
    let view = CountingSnapshot::of(engine);
    let request = Get { key: numbered_key(0), version: Timestamp(version) };
    let value = get(&view, &request, &ReadRules::default()).unwrap().unwrap();
    let expected = value.clone().map(|value| Pair::Value {
        key: numbered_key(0),
        value,
        commit_ts: Timestamp::ZERO,
    });
    let steps = [Order::Forward, Order::Reverse].map(|order| {
        let view = CountingSnapshot::of(engine);
        assert_eq!(scan_at(&view, order, version), expected.as_slice(), "{order:?}");
        view.steps()
    });
    (value, steps.into_iter().fold(view.steps(), usize::max))
}

#[test]
fn lock_only_commits_are_skipped_from_their_cluster_version_on() {
    for has_value in [false, true] {
        let engine = engine_with_versions(has_value.into(), 0, 0);
        let value = has_value.then(|| Bytes::from("v"));
        for start_ts in (10..1_000).step_by(2) {
            commit_lock_only(&engine, start_ts, ClusterVersion(4));
        }
        let (found, steps) = read_every_way(&engine, 5_000);
        assert!(found == value && steps > 490, "{steps}");
        for start_ts in (1_000..2_000).step_by(2) {
            commit_lock_only(&engine, start_ts, ClusterVersion::CURRENT);
        }
        for version in [1_001, 1_500, 5_000] {
            let (found, steps) = read_every_way(&engine, version);
            assert!(found == value && steps <= 4 * STEPS_BEFORE_SEEK, "{version}: {steps}");
        }
    }
}

#[test]
fn a_version_that_is_imported_between_lock_only_commits_is_not_skipped() {
    let engine = engine_with_versions(1, 0, 0);
    for start_ts in (10..400).step_by(4) {
        commit_lock_only(&engine, start_ts, ClusterVersion::CURRENT);
    }
    let pairs = vec![(numbered_key(0), Some(Bytes::from("imported")))];
    let request = WriteVersions { start_ts: Timestamp(200), commit_ts: Timestamp(201), pairs };
    let batch = write_versions(&*engine.snapshot(), &request, ClusterVersion::CURRENT).unwrap();
    engine.write(&batch).unwrap();
    assert_eq!(read_every_way(&engine, 200).0, Some(Bytes::from("v")));
    assert_eq!(read_every_way(&engine, 5_000).0, Some(Bytes::from("imported")));
}
