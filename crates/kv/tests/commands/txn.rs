//! Transactions on one store: requirements of the transaction rules on the executor.

mod atomic_batch;
mod changes;
mod commit_wait;
mod flashback;
mod future_ts;
pub(crate) mod import;
mod reservations;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_executor::block_on;
use futures_util::FutureExt;
use kiva_base::error::{Assertion, KeyError};
use kiva_base::{EncodedKey, Key, KeyRange, RegionError, Timestamp, codec};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, EngineSnapshot, Order, WriteBatch};
use kiva_kv::gc::GcWorker;
use kiva_kv::limits::GC_PAUSE;
use kiva_kv::{ApiVersion, Command, DeleteVersions, Error, GcCompactionFilter, WriteCommand};
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::{
    CheckStatus, Cleanup, Commit, FindLocks, Get, Heartbeat, MutationOp, Pair, PessimisticLock,
    PessimisticRollback, Prewrite, Resolve, Rollback, Scan, TxnDecision, TxnStatus,
};

use crate::requests::{self};

fn prewrite(pairs: &[(&str, &str)], start_ts: u64) -> Prewrite {
    let put = |(key, value): &(_, &str)| (*key, MutationOp::Put(value.to_string().into()));
    requests::prewrite(&pairs.iter().map(put).collect::<Vec<_>>(), start_ts)
}

fn write<C: WriteCommand>(store: &Store, command: C) -> C::Reply {
    store.write(command).expect("the store works")
}

fn commit(keys: &[&str], start_ts: u64, commit_ts: u64) -> Commit {
    Commit {
        keys: keys.iter().map(|key| Key(key.to_string().into())).collect(),
        start_ts: Timestamp(start_ts),
        commit_ts: Timestamp(commit_ts),
    }
}

/// Status check that rolls back, whatever the TTL of the lock.
fn status(primary: &'static str, lock_ts: u64) -> CheckStatus {
    CheckStatus {
        primary: primary.into(),
        lock_ts: Timestamp(lock_ts),
        caller_start_ts: Timestamp(0),
        current_ts: Timestamp::new(u64::MAX >> 18, 0),
        rollback_if_not_exist: true,
        verify_is_primary: true,
        ..CheckStatus::default()
    }
}

fn get(store: &Store, key: &'static str, version: u64) -> Result<Option<Bytes>, KeyError> {
    let command = Get { key: key.into(), version: Timestamp(version) };
    store.read(command).expect("the store works")
}

fn scan(store: &Store, order: Order, limit: usize, version: u64) -> String {
    let command = Scan { order, limit, version: Timestamp(version), ..Scan::default() };
    let pairs = store.read(command).expect("the store works");
    let text = |pair: &Pair| match pair {
        Pair::Value { key, value, .. } => format!("{}={}", key.escaped(), value.escape_ascii()),
        Pair::Locked(lock) => format!("{} locked @{}", lock.key.escaped(), lock.start_ts),
    };
    pairs.expect("no refusal").iter().map(text).collect::<Vec<_>>().join(" ")
}

/// Covers 4B-concurrent-conflict: no increment is lost, because latches exclude other writes
/// between the checks of a prewrite and its lock.
#[test]
fn fifty_clients_increment_one_counter() {
    let store = Store::new();
    let clock = AtomicU64::new(1);
    let now = || clock.fetch_add(1, Ordering::SeqCst);
    let committed = AtomicU64::new(0);
    std::thread::scope(|threads| {
        for _ in 0..50 {
            threads.spawn(|| {
                for _ in 0..20 {
                    let start = now();
                    let Ok(read) = get(&store, "n", start) else { continue };
                    let read = read.map_or(0, |text| {
                        std::str::from_utf8(&text).unwrap().parse::<u64>().unwrap()
                    });
                    let next = (read + 1).to_string();
                    if write(&store, prewrite(&[("n", &next)], start)).is_ok() {
                        write(&store, commit(&["n"], start, now())).expect("it holds the lock");
                        committed.fetch_add(1, Ordering::SeqCst);
                    }
                }
            });
        }
    });
    let committed = committed.into_inner();
    assert!(committed > 0);
    let last = get(&store, "n", now()).expect("no lock").expect("a number");
    assert_eq!(last, Bytes::from(committed.to_string()));
}

/// Covers 4C-status-vs-commit: if a commit races with a status check that would roll it back,
/// exactly one wins, and both return the same result.
#[test]
fn a_status_check_and_a_commit_return_the_same_result() {
    let store = Store::new();
    let mut results = BTreeMap::new();
    for round in 1..=10_000_u64 {
        let start = round * 10;
        let value = round.to_string();
        write(&store, prewrite(&[("p", &value)], start)).expect("the key is free");
        // Long after the TTL of the lock.
        let check = CheckStatus { current_ts: Timestamp::new(10_000_000, 0), ..status("p", start) };
        let commit = commit(&["p"], start, start + 5);
        // Both run concurrently, and take turns in requesting their latches first.
        let (committed, status) = block_on(async {
            let commit = store.executor.write(&store.ctx, commit);
            let check = store.executor.write(&store.ctx, check);
            match round % 2 {
                0 => futures_util::join!(commit, check),
                _ => {
                    let (check, commit) = futures_util::join!(check, commit);
                    (commit, check)
                }
            }
        });
        let committed = committed.expect("the store works").is_ok();
        match status.expect("the store works").expect("no refusal") {
            TxnStatus::Committed { commit_ts } => {
                assert!(committed);
                assert_eq!(commit_ts, Timestamp(start + 5));
            }
            TxnStatus::RolledBack { .. } => assert!(!committed),
            TxnStatus::Alive { .. } => panic!("the lock has expired"),
        }
        let found = get(&store, "p", start + 5).expect("no lock is left");
        assert_eq!(found == Some(value.into()), committed);
        *results.entry(committed).or_insert(0) += 1;
    }
    assert_eq!(results.len(), 2, "each result occurs: {results:?}");
}

/// Covers 4C-scan-snapshot: two pages of a scan are from one snapshot, despite commits between
/// them.
#[test]
fn the_pages_of_a_scan_are_one_snapshot() {
    let store = Store::new();
    let put = |pairs: &[(&str, &str)], start| {
        write(&store, prewrite(pairs, start)).expect("no conflict");
        let keys: Vec<_> = pairs.iter().map(|(key, _)| *key).collect();
        write(&store, commit(&keys, start, start + 1)).expect("prewritten");
    };
    put(&[("a", "1"), ("b", "1"), ("c", "1"), ("d", "1")], 10);
    assert_eq!(scan(&store, Order::Forward, 2, 20), "a=1 b=1");
    put(&[("a", "2"), ("c", "2"), ("cc", "2")], 20);
    let second = Scan {
        start: Key::from("b\0"),
        limit: 10,
        version: Timestamp(20),
        key_only: true,
        ..Scan::default()
    };
    let pairs = store.read(second).unwrap().unwrap();
    assert_eq!(pairs.len(), 2, "c and d as they were: {pairs:?}");
    assert_eq!(scan(&store, Order::Reverse, 2, 20), "d=1 c=1");
    assert_eq!(scan(&store, Order::Forward, 9, 22), "a=2 b=1 c=2 cc=2 d=1");
}

/// Covers 4C-scan-region-end.
#[test]
fn a_scan_ends_with_its_region() {
    let bound = |key: &'static str| Key::from(key).encode().0;
    let engine = kiva_engine::memory::MemoryEngine::new();
    let whole = Store::on(engine.clone(), ApiVersion::V1, KeyRange::ALL);
    write(&whole, prewrite(&[("a", "1"), ("b", "1"), ("c", "1"), ("d", "1")], 10)).unwrap();
    write(&whole, commit(&["a", "b", "c", "d"], 10, 11)).unwrap();
    let range = KeyRange::new(bound("b"), bound("d")).unwrap();
    let store = Store::on(engine, ApiVersion::V1, range);
    assert_eq!(scan(&store, Order::Forward, 10, 20), "b=1 c=1");
    assert_eq!(scan(&store, Order::Reverse, 10, 20), "c=1 b=1");
}

/// Covers 4B-latch-cover: a command writes only keys that it has latched.
#[test]
fn every_write_is_covered_by_a_latch() {
    fn check<C: WriteCommand>(store: &Store, command: C) {
        let latched = command.latches(ApiVersion::V1).into_vec();
        let snapshot = kiva_engine::Engine::snapshot(&store.engine);
        let range = KeyRange::ALL;
        let view = kiva_kv::RegionView {
            client: <_>::default(),
            snapshot: &*snapshot,
            range: &range,
            api: ApiVersion::V1,
            cluster_version: kiva_base::ClusterVersion::CURRENT,
            now_s: 0,
            max_ts: Timestamp::ZERO,
            gc_watermark: Timestamp::ZERO,
            response_size_max: usize::MAX,
            rules: &Default::default(),
        };
        let outcome = command.decide(&view).expect("memory");
        assert!(!outcome.batch.is_empty(), "the command writes");
        for op in outcome.batch.ops() {
            let key = match op {
                kiva_engine::Op::Put { key, .. } | kiva_engine::Op::Delete { key, .. } => key,
                kiva_engine::Op::DeleteRange { .. } => panic!("unexpected range deletion"),
            };
            let covered = latched.iter().any(|latch| key.starts_with(latch.as_bytes()));
            assert!(covered, "{} writes outside its latches", std::any::type_name::<C>());
        }
        // Bypasses the executor, which keeps some locks in memory.
        kiva_engine::Engine::write(&store.engine, &outcome.batch).expect("memory");
    }

    let long = "v".repeat(1_000);
    let store = Store::new();
    check(&store, prewrite(&[("a", "short"), ("b", &long)], 10));
    let heartbeat = Heartbeat {
        primary: "a".into(),
        start_ts: Timestamp(10),
        advise_ttl_ms: 60_000,
        min_commit_ts: Timestamp::ZERO,
    };
    check(&store, heartbeat);
    check(&store, commit(&["a", "b"], 10, 11));
    check(&store, Rollback { keys: vec!["a".into()], start_ts: Timestamp(20) });
    check(&store, status("b", 20));
    check(&store, prewrite(&[("c", &long)], 30));
    check(&store, status("c", 30));
    check(&store, prewrite(&[("c", &long)], 40));
    let keys = [Key::from("c")];
    check(&store, Resolve::for_txn(Timestamp(40), TxnDecision::Committed(Timestamp(41)), keys));
    check(&store, prewrite(&[("c", &long)], 50));
    let cleanup = Cleanup { key: "c".into(), start_ts: Timestamp(50), current_ts: Timestamp(0) };
    check(&store, cleanup);
    let lock = PessimisticLock {
        keys: vec![("d".into(), Assertion::None)],
        primary: "d".into(),
        start_ts: Timestamp(60),
        ttl_ms: 3_000,
        for_update_ts: Timestamp(60),
        ..PessimisticLock::default()
    };
    check(&store, lock);
    let rollback = PessimisticRollback {
        keys: vec!["d".into()],
        start_ts: Timestamp(60),
        for_update_ts: Timestamp(60),
    };
    check(&store, rollback);
}

#[test]
fn all_locks_of_a_region_are_resolved_in_batches() {
    let store = Store::new();
    let names: Vec<_> = (0..2_000).map(|i| format!("k{i:05}")).collect();
    for (ts, from) in [(10, 0), (20, 1)] {
        let pairs: Vec<_> =
            names.iter().skip(from).step_by(2).map(|name| (name.as_str(), "v")).collect();
        write(&store, prewrite(&pairs, ts)).expect("all free");
    }
    let decisions = [(Timestamp(10), TxnDecision::Committed(Timestamp(15)))].into();
    let find = FindLocks { decisions, range: KeyRange::ALL };
    block_on(store.executor.resolve_region(&store.ctx, find)).unwrap().unwrap();
    let left = scan(&store, Order::Forward, 10_000, 30);
    assert_eq!(left.matches("=v").count(), 1_000, "committed");
    assert_eq!(left.matches("locked @20").count(), 1_000, "of the other transaction");
}

#[test]
fn a_value_above_the_limit_is_refused_before_anything_is_locked() {
    let store = Store::new();
    let value = "v".repeat(kiva_kv::limits::VALUE_SIZE_MAX + 1);
    let command = prewrite(&[("a", "v"), ("b", &value)], 10);
    let error = store.write(command).expect_err("too long");
    assert!(error.to_string().contains("limit of 8355840 bytes"), "{error}");
    assert_eq!(scan(&store, Order::Forward, 10, 20), "");
}

#[test]
fn a_read_raises_max_ts_to_its_timestamp() {
    let read = Get { key: "k".into(), version: Timestamp(7) };
    assert_eq!(Command::max_ts(&read), Some(Timestamp(7)));
    let newest = Get { version: Timestamp::MAX, ..read };
    assert_eq!(Command::max_ts(&newest), None);
}

/// Covers 4C-gc-safe-point: a compaction drops unneeded versions below the GC watermark of the
/// store, and earlier snapshots still see them.
#[test]
fn compactions_drop_old_versions() {
    let garbage = Arc::new(GcCompactionFilter::new(ApiVersion::V1));
    let engine = MemoryEngine::with_filter(garbage.clone());
    let store = Store::on(engine, ApiVersion::V1, KeyRange::ALL);
    for start in [1, 3, 5, 30] {
        write(&store, prewrite(&[("a", "v")], start)).expect("no conflict");
        write(&store, commit(&["a"], start, start + 1)).expect("it holds the lock");
    }
    let records = |view: &dyn EngineSnapshot| {
        let mut iter = view.iter(Cf::Write, &KeyRange::ALL, Order::Forward);
        std::iter::from_fn(|| iter.next().expect("memory")).count()
    };
    let router = store.executor.router();
    garbage.connect(router.gc_watermark(), Store::early_clock());
    store.engine.compact().expect("memory");
    assert_eq!(records(&*store.engine.snapshot()), 4, "nothing was collected yet");

    router.gc_watermark().raise(Timestamp(10), &**router.engine()).expect("memory");
    let before = store.engine.snapshot();
    store.engine.compact().expect("memory");
    assert_eq!(records(&*store.engine.snapshot()), 2);
    assert_eq!(records(&*before), 4);
    assert_eq!(get(&store, "a", 10), Ok(Some("v".into())));
}

/// Covers 4C-gc-safe-point: records that conflict with a transaction may have been removed. A
/// rollback record is stored at the start timestamp, so this includes the safe point itself.
#[test]
fn transactions_below_the_gc_watermark_are_refused() {
    let store = Store::new();
    for (start, value) in [(1, "1"), (3, "2"), (30, "3")] {
        write(&store, prewrite(&[("a", value)], start)).expect("no conflict");
        write(&store, commit(&["a"], start, start + 1)).expect("it holds the lock");
    }
    write(&store, Rollback { keys: vec!["b".into()], start_ts: Timestamp(10) })
        .expect("it is free");
    write(&store, prewrite(&[("c", "v")], 8)).expect("no conflict");
    write(&store, commit(&["c"], 8, 35)).expect("it holds the lock");
    // Like the GC worker, but without its pauses.
    let router = store.executor.router();
    let at = Timestamp(10);
    router.gc_watermark().raise(at, &**router.engine()).expect("memory");
    let gc_batch = kiva_txn::gc::gc_range(&*router.engine().snapshot(), &KeyRange::ALL.into(), at);
    let gc_batch = gc_batch.expect("valid records");
    assert_eq!(gc_batch.records, 2);
    router.engine().write(&gc_batch.batch).expect("memory");

    let too_old = |at| KeyError::TooOld { as_of: Timestamp(at) };
    assert_eq!(write(&store, prewrite(&[("b", "late")], 10)), Err(vec![too_old(10)]));
    assert_eq!(write(&store, commit(&["b"], 10, 40)), Err(too_old(10)));
    assert_eq!(get(&store, "a", 9), Err(too_old(9)));
    assert_eq!(get(&store, "a", 10), Ok(Some("2".into())));
    write(&store, prewrite(&[("b", "new")], 11)).expect("above the watermark");
    write(&store, prewrite(&[("c", "v")], 8)).expect("the commit record remains");
}

/// The keys have many versions, and the region ends at a raw key, which transactional clients see
/// as another key.
#[test]
fn a_range_deletion_removes_all_versions_in_batches() {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::new();
    let keys = ["a", "b", "c", "d"].map(|key| Key::from(key).encode());
    for (key, versions) in keys.iter().zip([3, 12_000, 11_000, 12_000]) {
        batch.put(Cf::Lock, key.as_bytes(), b"\x01 a lock");
        for version in 1..=versions {
            batch.put(Cf::Write, &key.append_ts(Timestamp(version)), b"\x01 a record");
            if version % 2 == 0 {
                batch.put(Cf::Value, &key.append_ts(Timestamp(version)), b"value");
            }
        }
    }
    engine.write(&batch).expect("memory");
    let raw_end = Bytes::from("user:1042");
    let range = KeyRange::new("", raw_end.clone()).expect("in order");
    let store = Store::on(engine, ApiVersion::V1, range);
    let delete = |start: &str, end: Key| {
        let start = Key(start.to_owned().into());
        let command = DeleteVersions { start, end, notify_only: false };
        block_on(store.executor.delete_range(&store.ctx, command))
    };
    let left = || {
        let view = store.engine.snapshot();
        let mut left = Vec::new();
        for cf in [Cf::Lock, Cf::Write, Cf::Value] {
            let has = |key: &&EncodedKey| {
                let range = KeyRange::prefix(key.0.clone());
                view.iter(cf, &range, Order::Forward).next().expect("memory").is_some()
            };
            left.push(keys.iter().filter(has).count());
        }
        left
    };
    delete("", "d".into()).expect("the region has all of it");
    assert_eq!(left(), [1, 1, 1]);
    assert!(store.executor.stats().proposed > 2, "more than one entry");
    let refused = delete("", "z".into()).expect_err("other regions have some of it");
    assert!(matches!(refused, Error::Region(RegionError::KeyNotInRegion { .. })), "{refused}");
    assert_eq!(left(), [1, 1, 1]);
    delete("", codec::first_key_from(&raw_end).into()).expect("no more keys fit in the region");
    assert_eq!(left(), [0, 0, 0]);
}

/// A snapshot may bring back a version that a delete marker has to hide. The test holds the lock
/// that an installation would hold.
#[test]
fn gc_waits_for_the_installation_of_a_snapshot() {
    let store = Store::new();
    for (op, start_ts) in [(MutationOp::Put("old".into()), 10), (MutationOp::Delete, 20)] {
        write(&store, requests::prewrite(&[("k", op)], start_ts)).expect("no conflict");
        write(&store, commit(&["k"], start_ts, start_ts + 1)).expect("it holds the lock");
    }
    let has_records = || {
        let view = store.engine.snapshot();
        view.iter(Cf::Write, &KeyRange::ALL, Order::Forward).next().expect("memory").is_some()
    };
    store.wait_for_lease();
    let mut worker = GcWorker::default();
    let mut pass = pin!(worker.run(&store.executor, Timestamp(30)));
    let mut step = || {
        store.clock.advance(GC_PAUSE);
        pass.as_mut().now_or_never()
    };
    let watermark = store.executor.router().gc_watermark();
    let waited = watermark.unless_installing(|| (0..3).all(|_| step().is_none()));
    assert_eq!((waited, has_records()), (Some(true), true));
    let removed = (0..3).find_map(|_| step()).expect("the pass ends").expect("the store works");
    assert_eq!((removed, has_records()), (2, false));
}

kiva_testkit::witnesses! {
    TxnFlaw::ReadBelowGcWatermark => transactions_below_the_gc_watermark_are_refused,
    TxnFlaw::GcDropsVisibleVersion => compactions_drop_old_versions,
}
