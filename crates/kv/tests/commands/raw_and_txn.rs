//! Raw and transactional keys in one store of API version 1. Neither kind of client sees, hides or
//! damages the data of the other, for any keys, and for data of this release and earlier ones.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use futures_executor::block_on;
use kiva_api::store::{
    PutPair, RawBatchDelete, RawBatchPut, RawChecksum, RawCompareAndSwap, RawDeleteRange, RawGet,
    RawScan,
};
use kiva_base::{ClusterVersion, Key, KeyRange, Timestamp};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, Order, WriteBatch};
use kiva_kv::Flashback;
use kiva_kv::WaitPolicy;
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::classify::{is_txn_record, may_be_txn_key};
use kiva_txn::gc::gc_range;
use kiva_txn::lock::Lock;
use kiva_txn::write::Write;
use kiva_txn::{
    Commit, Get, MutationOp, MvccByKey, Pair, PessimisticLock, Rollback, Scan, ScanLock,
    ValueFamily, WriteVersions, mvcc_by_key,
};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};

use crate::requests::{self};

const FAMILIES: [Cf; 3] = [Cf::Default, Cf::Lock, Cf::Write];

fn long(text: &str) -> Bytes {
    text.repeat(600).into()
}

fn all(engine: &MemoryEngine, cf: Cf) -> Vec<(Bytes, Bytes)> {
    let mut pairs = engine.snapshot().iter(cf, &KeyRange::ALL, Order::Forward);
    std::iter::from_fn(|| pairs.next().expect("memory")).collect()
}

/// Moves data to its place in earlier releases: long values of transactions to `default`, and raw
/// pairs to the families named by their clients. Pairs that would collide there stay.
fn move_to_legacy_layout(engine: &MemoryEngine) {
    let mut batch = WriteBatch::new();
    let mut values = Vec::new();
    for (stored, record) in all(engine, Cf::Lock) {
        let Ok(lock) = Lock::decode(&record) else { continue };
        if lock.has_long_value() && lock.value_family == ValueFamily::Value {
            let stored_key = [&stored[..], &(!lock.start_ts.0).to_be_bytes()].concat();
            let old = Lock { value_family: ValueFamily::Default, ..lock };
            values.push((stored_key, Cf::Lock, stored, old.encode()));
        }
    }
    for (stored, record) in all(engine, Cf::Write) {
        let Ok(write) = Write::decode(&record) else { continue };
        if write.has_long_value() && write.value_family == ValueFamily::Value {
            let key = &stored[..stored.len() - 8];
            let stored_key = [key, &(!write.start_ts.0).to_be_bytes()].concat();
            let old = Write { value_family: ValueFamily::Default, ..write };
            values.push((stored_key, Cf::Write, stored, old.encode()));
        }
    }
    let view = engine.snapshot();
    for (stored_key, cf, stored, old) in values {
        if view.get(Cf::Default, &stored_key).expect("memory").is_some() {
            continue;
        }
        let value = view.get(Cf::Value, &stored_key).expect("memory").expect("a record says so");
        batch.put(cf, &stored, &old);
        batch.delete(Cf::Value, &stored_key);
        batch.put(Cf::Default, &stored_key, &value);
    }
    engine.write(&batch).expect("memory");

    let mut batch = WriteBatch::new();
    let view = engine.snapshot();
    for (cf, raw_family) in FAMILIES.into_iter().zip([Cf::RawDefault, Cf::RawLock, Cf::RawWrite]) {
        for (key, value) in all(engine, raw_family) {
            let is_free = view.get(cf, &key).expect("memory").is_none();
            if is_free && !is_txn_record(cf, &key, &value) {
                batch.delete(raw_family, &key);
                batch.put(cf, &key, &value);
            }
        }
    }
    engine.write(&batch).expect("memory");
    engine.flush().expect("memory");
}

/// Raw and transactional clients of one store.
struct Clients {
    store: Store,
}

impl Clients {
    fn new() -> Self {
        Self { store: Store::new() }
    }

    fn put_raw(&self, cf: Cf, key: &[u8], value: &[u8]) {
        let key = Key::from(key.to_vec());
        let value = Bytes::copy_from_slice(value);
        let put = RawBatchPut {
            cf: cf.name().into(),
            for_cas: false,
            pairs: vec![PutPair { key, value, ttl_s: 0 }],
        };
        block_on(self.store.executor.write(&self.store.ctx, put)).expect("a raw put");
    }

    fn delete_raw(&self, cf: Cf, key: &[u8]) {
        let delete = RawBatchDelete {
            cf: cf.name().into(),
            for_cas: false,
            keys: vec![key.to_vec().into()],
        };
        block_on(self.store.executor.write(&self.store.ctx, delete)).expect("a raw delete");
    }

    fn swap_raw(&self, cf: Cf, key: &[u8], expected: Option<Bytes>, value: &[u8]) -> bool {
        let value = Bytes::copy_from_slice(value);
        let swap = RawCompareAndSwap {
            cf: cf.name().into(),
            key: key.to_vec().into(),
            expected,
            value: Some(value),
            ttl_s: 0,
        };
        let reply = block_on(self.store.executor.write(&self.store.ctx, swap));
        reply.expect("a swap").succeeded
    }

    fn delete_raw_range(&self, cf: Cf, start: &[u8], end: &[u8]) {
        let range = RawDeleteRange {
            cf: cf.name().into(),
            start: start.to_vec().into(),
            end: end.to_vec().into(),
        };
        let deleted = block_on(self.store.executor.delete_range(&self.store.ctx, range));
        deleted.expect("a raw range deletion");
    }

    fn get_raw(&self, cf: Cf, key: &[u8]) -> Option<Bytes> {
        let get = RawGet { cf: cf.name().into(), key: key.to_vec().into() };
        block_on(self.store.executor.read(&self.store.ctx, get)).expect("a raw get")
    }

    fn scan_raw(&self, cf: Cf, order: Order, limit: usize) -> Vec<(Vec<u8>, Bytes)> {
        let start = Key::default();
        let end = Key::default();
        let scan = RawScan { cf: cf.name().into(), start, end, limit, key_only: false, order };
        let pairs = block_on(self.store.executor.read(&self.store.ctx, scan));
        pairs.expect("a raw scan").into_iter().map(|(key, value)| (key.0.to_vec(), value)).collect()
    }

    fn count_raw(&self) -> u64 {
        let ranges = vec![(Key::default(), Key::default())];
        let checksum = RawChecksum { algorithm: 0, ranges };
        let reply = block_on(self.store.executor.read(&self.store.ctx, checksum));
        reply.expect("a checksum").pairs
    }

    fn prewrite(&self, writes: &[(&str, MutationOp)], start_ts: u64) {
        let prewrite = requests::prewrite(writes, start_ts);
        let reply = block_on(self.store.executor.write(&self.store.ctx, prewrite));
        reply.expect("the store works").expect("no conflict");
    }

    fn commit(&self, keys: &[&str], start_ts: u64) {
        let keys = keys.iter().map(|key| Key::from(key.to_string())).collect();
        let commit_ts = Timestamp(start_ts + 1);
        let start_ts = Timestamp(start_ts);
        let commit = Commit { keys, start_ts, commit_ts };
        let reply = block_on(self.store.executor.write(&self.store.ctx, commit));
        reply.expect("the store works").expect("it has the locks");
    }

    fn roll_back(&self, keys: &[&str], start_ts: u64) {
        let keys = keys.iter().map(|key| Key::from(key.to_string())).collect();
        let rollback = Rollback { keys, start_ts: Timestamp(start_ts) };
        let reply = block_on(self.store.executor.write(&self.store.ctx, rollback));
        reply.expect("the store works").expect("it has the locks");
    }

    fn set(&self, key: &str, value: Bytes, start_ts: u64) {
        self.prewrite(&[(key, MutationOp::Put(value))], start_ts);
        self.commit(&[key], start_ts);
    }

    fn get(&self, key: &str, version: u64) -> Option<Bytes> {
        let key = Key::from(key.to_owned());
        let version = Timestamp(version);
        let get = Get { key, version };
        let found = block_on(self.store.executor.read(&self.store.ctx, get));
        found.expect("the store works").expect("no lock")
    }

    fn scan(&self, order: Order, limit: usize, version: u64) -> Vec<(String, Bytes)> {
        let scan = Scan { order, limit, version: Timestamp(version), ..Scan::default() };
        let pairs = block_on(self.store.executor.read(&self.store.ctx, scan));
        let pairs = pairs.expect("the store works").expect("no refusal");
        let pair = |pair| match pair {
            Pair::Value { key, value, .. } => (key.escaped(), value),
            Pair::Locked(lock) => panic!("blocked by a lock of transaction {}", lock.start_ts),
        };
        pairs.into_iter().map(pair).collect()
    }

    fn locks(&self) -> usize {
        let scan = ScanLock { max_version: Timestamp::MAX, limit: 100, ..Default::default() };
        block_on(self.store.executor.read(&self.store.ctx, scan)).expect("no refusal").len()
    }

    fn destroy(&self, start: &'static str, end: &'static str) {
        block_on(self.store.executor.destroy_range(&start.into(), &end.into())).expect("it goes");
    }

    /// Removes the garbage below the safe point.
    fn collect_garbage(&self, safe_point: u64) {
        let engine = &self.store.engine;
        let gc_batch = gc_range(&*engine.snapshot(), &KeyRange::ALL.into(), Timestamp(safe_point));
        engine.write(&gc_batch.expect("valid records").batch).expect("memory");
    }
}

/// Known faults from issue reports: raw clients that see and delete long values of transactions,
/// and transactional scans that end at raw pairs.
#[test]
fn raw_and_transactional_clients_do_not_affect_each_other() {
    let clients = Clients::new();
    clients.set("a", long("a"), 1);
    clients.set("b", "short".into(), 3);
    let expected = vec![("a".to_owned(), long("a")), ("b".to_owned(), "short".into())];
    for cf in FAMILIES {
        assert_eq!(clients.scan_raw(cf, Order::Forward, 10), []);
        clients.put_raw(cf, b"raw", b"1");
        assert_eq!(clients.scan(Order::Forward, 10, 10), expected);
        assert_eq!(clients.scan_raw(cf, Order::Reverse, 10), [(b"raw".to_vec(), "1".into())]);
        clients.delete_raw_range(cf, b"", b"");
        assert_eq!(clients.scan_raw(cf, Order::Forward, 10), []);
        assert_eq!(clients.scan(Order::Reverse, 1, 10), expected[1..]);
        clients.put_raw(cf, b"raw", b"2");
    }
    assert_eq!(clients.get("a", 10), Some(long("a")));

    clients.destroy("", "");
    assert_eq!(clients.scan(Order::Forward, 10, 10), []);
    for cf in FAMILIES {
        assert_eq!(clients.get_raw(cf, b"raw"), Some("2".into()));
    }
}

/// Data of earlier releases is read in its old place, survives deletions by clients of the other
/// kind, and is removed by garbage collection.
#[test]
fn data_of_earlier_releases_stays_readable() {
    let clients = Clients::new();
    let engine = &clients.store.engine;
    clients.set("a", long("1"), 1);
    clients.set("a", long("2"), 3);
    clients.set("b", long("b"), 5);
    clients.prewrite(&[("c", MutationOp::Put(long("c")))], 7);
    for cf in FAMILIES {
        clients.put_raw(cf, b"a", b"raw");
        clients.put_raw(cf, b"b\0\0\0\0\0\0\0\xF8", b"raw");
    }
    move_to_legacy_layout(engine);
    assert_eq!(all(engine, Cf::Value), []);
    assert_eq!(all(engine, Cf::Default).len(), 6, "four long values, two raw ones");
    assert_eq!(all(engine, Cf::Write).len(), 5, "three records, two raw pairs");

    let raw = [(b"a".to_vec(), "raw".into()), (b"b\0\0\0\0\0\0\0\xF8".to_vec(), "raw".into())];
    let committed = [("a".to_owned(), long("2")), ("b".to_owned(), long("b"))];
    for order in [Order::Forward, Order::Reverse] {
        for cf in FAMILIES {
            let mut found = clients.scan_raw(cf, order, 10);
            found.sort();
            assert_eq!(found, raw, "{cf:?}");
        }
        let mut found = clients.scan(order, 10, 6);
        found.sort();
        assert_eq!(found, committed);
    }
    assert_eq!(clients.get("a", 2), Some(long("1")));
    assert_eq!(clients.count_raw(), 2);
    assert_eq!(clients.locks(), 1);
    let request = MvccByKey { key: "a".into() };
    let info = mvcc_by_key(&*engine.snapshot(), &request, usize::MAX).expect("memory");
    let info = info.expect("no refusal").records;
    assert_eq!(info.into_iter().filter_map(|it| it.2).collect::<Vec<_>>(), [long("2"), long("1")]);

    // A raw range deletion removes the raw pairs in both places.
    for cf in FAMILIES {
        clients.delete_raw_range(cf, b"", b"");
        assert_eq!(clients.scan_raw(cf, Order::Forward, 10), []);
    }
    assert_eq!(all(engine, Cf::Default).len(), 4);
    assert_eq!(clients.scan(Order::Forward, 10, 6), committed);

    // New versions are written to the new place, and the old ones are deleted with their records.
    clients.commit(&["c"], 7);
    clients.set("a", long("3"), 9);
    clients.prewrite(&[("b", MutationOp::Delete)], 11);
    clients.commit(&["b"], 11);
    clients.collect_garbage(20);
    assert_eq!(all(engine, Cf::Default).len(), 1, "that of c is still read");
    let left = [("a".to_owned(), long("3")), ("c".to_owned(), long("c"))];
    assert_eq!(clients.scan(Order::Forward, 10, 20), left);
    clients.put_raw(Cf::Default, b"d", b"raw");
    clients.destroy("", "");
    assert_eq!(clients.scan(Order::Forward, 10, 20), []);
    assert_eq!(all(engine, Cf::Default), [("d".into(), "raw".into())]);
}

/// An earlier release wrote the value of a transaction that is still active.
#[test]
fn a_legacy_value_is_rolled_back_in_its_old_family() {
    let clients = Clients::new();
    let engine = &clients.store.engine;
    clients.prewrite(&[("a", MutationOp::Put(long("a"))), ("b", MutationOp::Put(long("b")))], 1);
    move_to_legacy_layout(engine);
    assert_eq!(all(engine, Cf::Default).len(), 2);
    clients.roll_back(&["a", "b"], 1);
    assert_eq!(all(engine, Cf::Default), []);
}

#[derive(Debug, Clone)]
enum Step {
    PutRaw(usize, RawKey, u8),
    DeleteRaw(usize, RawKey),
    SwapRaw(usize, RawKey, bool, u8),
    DeleteRawRange(usize, RawKey, RawKey),
    /// Deletes these keys, or writes short or long values.
    Prewrite(Vec<(usize, u8)>),
    /// Commits or rolls back the active transaction.
    Finish(bool),
    CollectGarbage,
    Destroy(usize),
    /// Moves data to its place in earlier releases.
    UseLegacyLayout,
}

const KEYS: [&str; 3] = ["", "k", "kkkkkkkk"];

/// Key of a raw client. It may equal the encoded key of a transaction, or one of its versions, at a
/// timestamp near the current step or the last transaction, with or without a suffix.
#[derive(Debug, Clone)]
struct RawKey {
    key: usize,
    version: Option<Version>,
    suffix: &'static str,
    is_encoded: bool,
}

#[derive(Debug, Clone, Copy)]
enum Version {
    /// Offset from the current time.
    Near(i64),
    /// Offset from the start of the last transaction.
    Last(u64),
}

/// Time of a step.
#[derive(Clone, Copy)]
struct StepTime {
    now: u64,
    /// Start timestamp of the last transaction.
    last: u64,
}

impl RawKey {
    fn bytes(&self, StepTime { now, last }: StepTime) -> Vec<u8> {
        let key = Key::from(KEYS[self.key]);
        let mut bytes = if self.is_encoded { key.encode().0.to_vec() } else { b"plain".to_vec() };
        let version = self.version.map(|version| match version {
            Version::Near(offset) => now.saturating_add_signed(offset),
            Version::Last(offset) => last + offset,
        });
        bytes.extend(version.iter().flat_map(|version| (!version).to_be_bytes()));
        bytes.extend_from_slice(self.suffix.as_bytes());
        bytes
    }
}

fn raw_key() -> impl Strategy<Value = RawKey> {
    let near = (-6..6_i64).prop_map(Version::Near);
    let version = prop_oneof![near, (0..2_u64).prop_map(Version::Last)];
    let version = prop_oneof![1 => Just(None), 3 => version.prop_map(Some)];
    let suffix = select(vec!["", "", "", "\0", "12345678"]);
    let is_encoded = select(vec![true, true, true, false]);
    (0..KEYS.len(), version, suffix, is_encoded)
        .prop_map(|(key, version, suffix, is_encoded)| RawKey { key, version, suffix, is_encoded })
}

fn step() -> impl Strategy<Value = Step> {
    let cf = || 0..FAMILIES.len();
    prop_oneof![
        6 => (cf(), raw_key(), 0..3_u8).prop_map(|(cf, key, value)| Step::PutRaw(cf, key, value)),
        2 => (cf(), raw_key()).prop_map(|(cf, key)| Step::DeleteRaw(cf, key)),
        2 => (cf(), raw_key(), any::<bool>(), 0..3_u8)
            .prop_map(|(cf, key, matches, value)| Step::SwapRaw(cf, key, matches, value)),
        1 => (cf(), raw_key(), raw_key()).prop_map(|(cf, a, b)| Step::DeleteRawRange(cf, a, b)),
        6 => vec((0..KEYS.len(), 0..3_u8), 1..3).prop_map(Step::Prewrite),
        6 => select(vec![true, true, false]).prop_map(Step::Finish),
        1 => Just(Step::CollectGarbage),
        1 => (0..KEYS.len()).prop_map(Step::Destroy),
        3 => Just(Step::UseLegacyLayout),
    ]
}

/// Returns a raw value: plain bytes, or bytes that decode as a lock or as a write record.
fn raw_value(kind: u8, now: u64) -> Vec<u8> {
    let start = now.to_be_bytes();
    match kind {
        0 => format!("raw {now}").into(),
        1 => [&b"\x01P\0"[..], &start, b"\0\0\0"].concat(),
        _ => [&b"\x01P\0"[..], &start].concat(),
    }
}

type Transaction = (u64, BTreeMap<&'static str, Option<Bytes>>);

/// Two independent models, for raw and for transactional clients.
#[derive(Default)]
struct Model {
    raw: [BTreeMap<Vec<u8>, Bytes>; 3],
    committed: BTreeMap<&'static str, Bytes>,
    running: Option<Transaction>,
    last: u64,
}

/// Number of times that interesting data of earlier releases was present.
type Coverage = BTreeMap<&'static str, usize>;

/// Counts the kinds of old data in the engine, and collisions with new data.
fn count_coverage(engine: &MemoryEngine, model: &Model, coverage: &mut Coverage) {
    let mut count = |what, occurs| *coverage.entry(what).or_default() += usize::from(occurs);
    let default = all(engine, Cf::Default);
    let has_legacy_value = default.iter().any(|(key, _)| !model.raw[0].contains_key(&key[..]));
    let has_raw_value_at_txn_key = default
        .iter()
        .any(|(key, _)| may_be_txn_key(Cf::Default, key) && model.raw[0].contains_key(&key[..]));
    count("long value among raw ones", has_legacy_value);
    count("raw value at the place of a long one", has_raw_value_at_txn_key);
    let is_stored_twice = |(key, _): &(Bytes, Bytes)| default.iter().any(|(other, _)| other == key);
    count("one place, two values", all(engine, Cf::RawDefault).iter().any(is_stored_twice));
    for (what, cf, family_index) in [("raw lock", Cf::Lock, 1), ("raw record", Cf::Write, 2)] {
        let is_raw = |(key, value): &(Bytes, Bytes)| {
            may_be_txn_key(cf, key) && model.raw[family_index].get(&key[..]) == Some(value)
        };
        count(what, all(engine, cf).iter().any(is_raw));
    }
}

fn run_steps(steps: &[Step], coverage: &mut Coverage) {
    let clients = Clients::new();
    let mut model = Model::default();
    for (number, step) in steps.iter().enumerate() {
        let now = 3 * number as u64 + 10;
        run_step(&clients, &mut model, step, now);
        check(&clients, &model, now);
        count_coverage(&clients.store.engine, &model, coverage);
    }
}

fn run_step(clients: &Clients, model: &mut Model, step: &Step, now: u64) {
    let time = StepTime { now, last: model.last };
    match step {
        Step::PutRaw(cf, key, value) => {
            let key = key.bytes(time);
            let value = raw_value(*value, now);
            clients.put_raw(FAMILIES[*cf], &key, &value);
            model.raw[*cf].insert(key, value.into());
        }
        Step::DeleteRaw(cf, key) => {
            let key = key.bytes(time);
            clients.delete_raw(FAMILIES[*cf], &key);
            model.raw[*cf].remove(&key);
        }
        Step::SwapRaw(cf, key, matches_value, value) => {
            let key = key.bytes(time);
            let value = raw_value(*value, now);
            let before = model.raw[*cf].get(&key).cloned();
            let expected = if *matches_value { before } else { Some("never".into()) };
            let succeeded = clients.swap_raw(FAMILIES[*cf], &key, expected, &value);
            assert_eq!(succeeded, *matches_value);
            if succeeded {
                model.raw[*cf].insert(key, value.into());
            }
        }
        Step::DeleteRawRange(cf, one, other) => {
            let one = one.bytes(time);
            let other = other.bytes(time);
            let start = one.clone().min(other.clone());
            let end = one.max(other);
            clients.delete_raw_range(FAMILIES[*cf], &start, &end);
            model.raw[*cf].retain(|key, _| *key < start || *key >= end);
        }
        Step::Prewrite(writes) if model.running.is_none() => {
            let writes: BTreeMap<_, _> = writes
                .iter()
                .map(|(key, size)| {
                    let value = match size {
                        0 => None,
                        1 => Some(Bytes::from(format!("short {now}"))),
                        _ => Some(long(&now.to_string())),
                    };
                    (KEYS[*key], value)
                })
                .collect();
            let op =
                |value: &Option<Bytes>| value.clone().map_or(MutationOp::Delete, MutationOp::Put);
            let ops: Vec<_> = writes.iter().map(|(key, value)| (*key, op(value))).collect();
            clients.prewrite(&ops, now);
            model.running = Some((now, writes));
            model.last = now;
        }
        Step::Finish(commits) => {
            let Some((start, writes)) = model.running.take() else { return };
            let keys: Vec<_> = writes.keys().copied().collect();
            if !commits {
                return clients.roll_back(&keys, start);
            }
            clients.commit(&keys, start);
            for (key, value) in writes {
                match value {
                    Some(value) => drop(model.committed.insert(key, value)),
                    None => drop(model.committed.remove(key)),
                }
            }
        }
        // An active transaction keeps the safe point below its start.
        Step::CollectGarbage if model.running.is_none() => clients.collect_garbage(now),
        Step::Destroy(key) if model.running.is_none() => {
            clients.destroy(KEYS[*key], "kkkkkkkkk");
            model.committed.retain(|found, _| *found < KEYS[*key]);
        }
        Step::UseLegacyLayout => move_to_legacy_layout(&clients.store.engine),
        Step::Prewrite(_) | Step::CollectGarbage | Step::Destroy(_) => {}
    }
}

fn check(clients: &Clients, model: &Model, now: u64) {
    for (cf, expected) in FAMILIES.into_iter().zip(&model.raw) {
        let expected: Vec<_> =
            expected.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
        assert_eq!(clients.scan_raw(cf, Order::Forward, usize::MAX), expected, "{cf:?}");
        let last: Vec<_> = expected.iter().rev().take(2).cloned().collect();
        assert_eq!(clients.scan_raw(cf, Order::Reverse, 2), last, "{cf:?}");
        for (key, value) in expected {
            assert_eq!(clients.get_raw(cf, &key), Some(value), "{cf:?}");
        }
    }
    assert_eq!(clients.count_raw(), model.raw[0].len() as u64);
    let version = model.running.as_ref().map_or(now + 2, |(start, _)| start - 1);
    let expected: Vec<_> =
        model.committed.iter().map(|(key, value)| (key.to_string(), value.clone())).collect();
    assert_eq!(clients.scan(Order::Forward, usize::MAX, version), expected);
    let reversed: Vec<_> = expected.into_iter().rev().collect();
    assert_eq!(clients.scan(Order::Reverse, usize::MAX, version), reversed);
    for key in KEYS {
        assert_eq!(clients.get(key, version), model.committed.get(key).cloned());
    }
    let running = model.running.as_ref().map_or(0, |(_, writes)| writes.len());
    assert_eq!(clients.locks(), running);
    // The value family has no raw pairs.
    let values = all(&clients.store.engine, Cf::Value);
    assert!(values.iter().all(|(stored_key, _)| may_be_txn_key(Cf::Value, stored_key)));
}

/// Runs raw and transactional commands on colliding keys, and compares the results with two
/// independent models.
#[test]
fn raw_and_transactional_clients_agree_with_separate_models() {
    let config = Config { cases: 300, failure_persistence: None, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(
        config,
        proptest::test_runner::TestRng::deterministic_rng(
            proptest::test_runner::RngAlgorithm::ChaCha,
        ),
    );
    let coverage = RefCell::new(Coverage::new());
    let result = runner.run(&vec(step(), 1..40), |steps| {
        run_steps(&steps, &mut coverage.borrow_mut());
        Ok(())
    });
    result.unwrap_or_else(|error| panic!("{error}"));
    // The test is only meaningful if all kinds of old data occur.
    let coverage = coverage.into_inner();
    assert!(coverage.len() == 5 && coverage.values().all(|count| *count > 10), "{coverage:?}");
}

/// Earlier releases stored raw pairs at the exact keys of locks and write records.
#[test]
fn a_transaction_moves_legacy_raw_data_at_its_keys() {
    let clients = Clients::new();
    let key = Key::from("k").encode();
    clients.set("k", long("k"), 1);
    clients.put_raw(Cf::Write, &key.append_ts(Timestamp(9)), b"raw");
    clients.put_raw(Cf::Lock, key.as_bytes(), b"raw");
    clients.put_raw(Cf::Default, &key.append_ts(Timestamp(8)), b"raw");
    move_to_legacy_layout(&clients.store.engine);
    let engine = &clients.store.engine;
    assert_eq!(all(engine, Cf::Lock).len(), 1);
    assert_eq!((all(engine, Cf::Write).len(), all(engine, Cf::Default).len()), (2, 2));
    // A transaction that needs these keys moves the raw pairs away.
    clients.set("k", long("l"), 8);
    assert_eq!(clients.get("k", 9), Some(long("l")));
    assert_eq!(clients.get_raw(Cf::Lock, key.as_bytes()), Some("raw".into()));
    assert_eq!(clients.get_raw(Cf::Write, &key.append_ts(Timestamp(9))), Some("raw".into()));
    assert_eq!(clients.get_raw(Cf::Default, &key.append_ts(Timestamp(8))), Some("raw".into()));
}

impl Clients {
    /// Restarts the store in a cluster of this version.
    fn at_version(self, cluster_version: ClusterVersion) -> Self {
        let options = kiva_kv::Options { cluster_version, ..kiva_kv::Options::new(7) };
        Self { store: self.store.crash(options) }
    }
}

#[test]
fn at_cluster_version_1_nothing_is_written_to_the_separate_families() {
    let clients = Clients::new().at_version(ClusterVersion::OLDEST);
    let used = || {
        let separate = [Cf::Value, Cf::RawDefault, Cf::RawLock, Cf::RawWrite];
        separate.map(|cf| !all(&clients.store.engine, cf).is_empty())
    };
    let write_all = |text, start_ts| {
        let raw_key = Key::from("r").encode().append_ts(Timestamp(5));
        clients.set("k", long(text), start_ts);
        assert_eq!(clients.get("k", start_ts + 1), Some(long(text)));
        for cf in FAMILIES {
            clients.put_raw(cf, &raw_key, text.as_bytes());
            assert_eq!(clients.get_raw(cf, &raw_key), Some(text.into()));
        }
    };
    write_all("old", 1);
    assert_eq!(used(), [false; 4]);

    // The place of this raw key has the long value.
    let key = Key::from("k").encode().append_ts(Timestamp(1)).into();
    let value = "raw".into();
    let pairs = vec![PutPair { key, value, ttl_s: 0 }];
    let put = RawBatchPut { cf: String::new(), for_cas: false, pairs };
    let refusal = block_on(clients.store.executor.write(&clients.store.ctx, put)).unwrap_err();
    assert!(refusal.to_string().contains("separate-families"), "{refusal}");

    clients.store.executor.raise_cluster_version(ClusterVersion::CURRENT);
    write_all("new", 3);
    assert_eq!(used(), [true; 4]);
    assert_eq!(clients.get("k", 2), Some(long("old")));
}

#[test]
fn values_of_up_to_511_bytes_are_in_their_records_from_cluster_version_5_on() {
    let clients = Clients::new().at_version(ClusterVersion(4));
    let value = |len| Bytes::from(vec![b'v'; len]);
    let separate_values = || all(&clients.store.engine, Cf::Value).len();
    clients.set("narrow", value(255), 1);
    clients.set("old", value(256), 3);
    assert_eq!(separate_values(), 1);

    clients.store.executor.raise_cluster_version(ClusterVersion::CURRENT);
    clients.set("wide", value(511), 5);
    assert_eq!(separate_values(), 1);
    clients.set("x", value(512), 7);
    assert_eq!(separate_values(), 2);
    let sizes = clients.scan(Order::Forward, 9, 9).into_iter().map(|(_, value)| value.len());
    assert_eq!(Vec::from_iter(sizes), [255, 256, 511, 512]);
}

/// Stores hear of a new version one after the other, and leaders move in between.
#[test]
fn a_leader_that_has_not_heard_of_the_upgrade_replaces_values_in_the_separate_families() {
    let clients = Clients::new();
    clients.put_raw(Cf::Lock, b"changed", b"first");
    clients.put_raw(Cf::Lock, b"deleted", b"first");
    let clients = clients.at_version(ClusterVersion::OLDEST);
    clients.put_raw(Cf::Lock, b"changed", b"second");
    clients.delete_raw(Cf::Lock, b"deleted");
    let expected = [(b"changed".to_vec(), "second".into())];
    assert_eq!(clients.scan_raw(Cf::Lock, Order::Forward, 9), expected);
}

#[test]
fn at_cluster_version_1_commands_with_new_records_are_refused_by_name() {
    let Clients { store } = Clients::new().at_version(ClusterVersion::OLDEST);
    let executor = &store.executor;
    let ctx = &store.ctx;
    let version = Timestamp(1);
    let start_ts = Timestamp(2);
    let commit_ts = Timestamp(3);
    let lock = PessimisticLock { is_shared: true, ..requests::lock_request("k", 5) };
    let prewrite = requests::prewrite(&[("k", MutationOp::SharedLock)], 5);
    let import = WriteVersions { start_ts, commit_ts, pairs: vec![("k".into(), Some(long("v")))] };
    let flashback = Flashback { start: "a".into(), end: "z".into(), version, start_ts };
    for (result, feature) in [
        (block_on(executor.lock(ctx, lock, WaitPolicy::Fail)).map(drop), "shared-locks"),
        (block_on(executor.write(ctx, prewrite)).map(drop), "shared-locks"),
        (block_on(executor.write(ctx, import)), "bulk-import"),
        (block_on(executor.prepare_flashback(ctx, &flashback)), "flashback"),
    ] {
        let refusal = result.unwrap_err().to_string();
        assert!(refusal.contains(&format!("{feature} needs cluster version 2")), "{refusal}");
    }
}
