//! Random histories on the durable engine, the memory engine and a plain map: reads must agree on
//! all three.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::memory::MemoryEngine;
use kiva_engine::tree::{Options, TreeEngine};
use kiva_engine::{Cf, Engine, EngineSnapshot, Op, Order, ReclaimEffort, WriteBatch};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use tempfile::TempDir;

use crate::contract::harness::{SortedItem, noise, replace};

type Model = BTreeMap<(Cf, Vec<u8>), Vec<u8>>;

/// Expected content of a snapshot, and the snapshots of both engines.
type Moment = (Model, Arc<dyn EngineSnapshot>, Arc<dyn EngineSnapshot>);

/// One step of a history.
#[derive(Clone, Debug)]
enum Step {
    Write(Vec<Change>),
    /// Deletes all keys except every fourth, starting at this position.
    Thin(usize),
    Ingest(BTreeMap<(Cf, Vec<u8>), Option<Vec<u8>>>, Vec<(Cf, KeyRange)>),
    /// Takes a snapshot, which is compared at the end.
    Snapshot,
    Read(Cf, Vec<u8>, Vec<u8>),
    Flush,
    Compact,
    Reclaim,
    Reopen,
    Upgrade,
}

#[derive(Clone, Debug)]
enum Change {
    Put(Cf, Vec<u8>, Vec<u8>),
    Delete(Cf, Vec<u8>),
    DeleteRange(Cf, Vec<u8>, Vec<u8>),
}

fn cf() -> impl Strategy<Value = Cf> {
    prop_oneof![Just(Cf::Write), prop::sample::select(Cf::ALL.to_vec())]
}

/// Few and short keys, so that histories reuse them often. Half begin with a memcomparable string,
/// as those of transactions.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let prefixes = vec![&b""[..], b"", b"d\0\0\0\0\0\0\0\xF8", b"dddddddd\xFF\0\0\0\0\0\0\0\0\xF7"];
    let rest = vec(prop::sample::select(vec![0, 1, b'd', b'l', 0xFF]), 0..3);
    (prop::sample::select(prefixes), rest).prop_map(|(prefix, rest)| [prefix, &rest].concat())
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    let long = (any::<u32>(), 900..1200_usize).prop_map(|(seed, size)| noise(seed, size).to_vec());
    prop_oneof![vec(any::<u8>(), 0..20), long]
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        6 => (cf(), key(), value()).prop_map(|(cf, key, value)| Change::Put(cf, key, value)),
        2 => (cf(), key()).prop_map(|(cf, key)| Change::Delete(cf, key)),
        1 => (cf(), key(), key()).prop_map(|(cf, a, b)| {
            let end = if b.is_empty() { b } else { a.clone().max(b.clone()) };
            Change::DeleteRange(cf, if end.is_empty() { a } else { a.min(end.clone()) }, end)
        }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let range = (key(), key()).prop_map(|(a, b)| range(a.clone().min(b.clone()), a.max(b)));
    prop_oneof![
        8 => vec(change(), 0..8).prop_map(Step::Write),
        1 => vec(change(), 100..300).prop_map(Step::Write),
        2 => (0..4_usize).prop_map(Step::Thin),
        2 => (btree_map((cf(), key()), prop::option::of(value()), 0..12), vec((cf(), range), 0..3))
            .prop_map(|(items, ranges)| Step::Ingest(items, ranges)),
        1 => Just(Step::Upgrade),
        2 => Just(Step::Snapshot),
        3 => (cf(), key(), key()).prop_map(|(cf, start, end)| Step::Read(cf, start, end)),
        1 => Just(Step::Flush),
        1 => Just(Step::Compact),
        2 => Just(Step::Reclaim),
        2 => Just(Step::Reopen),
    ]
}

fn batch(changes: &[Change]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for change in changes {
        match change {
            Change::Put(cf, key, value) => batch.put(*cf, key, value),
            Change::Delete(cf, key) => batch.delete(*cf, key),
            Change::DeleteRange(cf, start, end) => {
                batch.delete_range(*cf, &range(start.clone(), end.clone()));
            }
        }
    }
    batch
}

fn range(start: Vec<u8>, end: Vec<u8>) -> KeyRange {
    KeyRange::new(start, end).expect("runs forward")
}

fn apply(model: &mut Model, batch: &WriteBatch) {
    for op in batch.ops() {
        match op {
            Op::Put { cf, key, value } => {
                model.insert((cf, key.to_vec()), value.to_vec());
            }
            Op::Delete { cf, key } => {
                model.remove(&(cf, key.to_vec()));
            }
            Op::DeleteRange { cf, start, end } => model.retain(|(at, key), _| {
                *at != cf || &key[..] < start || (!end.is_empty() && &key[..] >= end)
            }),
        }
    }
}

fn pairs(
    snapshot: &dyn EngineSnapshot,
    cf: Cf,
    range: &KeyRange,
    order: Order,
) -> Vec<(Bytes, Bytes)> {
    let mut iter = snapshot.iter(cf, range, order);
    std::iter::from_fn(|| iter.next().expect("iterates")).collect()
}

fn compare(
    model: &Model,
    snapshot: &dyn EngineSnapshot,
    cf: Cf,
    range: &KeyRange,
) -> Result<(), TestCaseError> {
    let mut expected: Vec<(Bytes, Bytes)> = model
        .iter()
        .filter(|((at, key), _)| *at == cf && range.contains(key))
        .map(|((_, key), value)| (key.clone().into(), value.clone().into()))
        .collect();
    prop_assert_eq!(&pairs(snapshot, cf, range, Order::Forward), &expected);
    compare_seeks(&expected, snapshot, cf, range)?;
    expected.reverse();
    prop_assert_eq!(&pairs(snapshot, cf, range, Order::Reverse), &expected);
    for (key, value) in &expected {
        let found = snapshot.get(cf, key).expect("reads");
        prop_assert_eq!(found.as_ref(), Some(value));
    }
    let others = [&b"missing"[..], b"", b"\0", b"d", b"l", range.start(), range.end()];
    for key in others.into_iter().filter(|key| !model.contains_key(&(cf, key.to_vec()))) {
        prop_assert_eq!(snapshot.get(cf, key).expect("reads"), None);
    }
    Ok(())
}

/// Seeks over distances from zero to beyond the end: to a key, and to just after one.
fn compare_seeks(
    expected: &[(Bytes, Bytes)],
    snapshot: &dyn EngineSnapshot,
    cf: Cf,
    range: &KeyRange,
) -> Result<(), TestCaseError> {
    for (distance, suffix) in [0, 1, 2, 7, 30].into_iter().flat_map(|it| [(it, ""), (it, "\0")]) {
        let mut iter = snapshot.iter(cf, range, Order::Forward);
        let mut position = 0;
        while let Some(pair) = iter.next().expect("iterates") {
            prop_assert_eq!(Some(&pair), expected.get(position));
            let key = expected.get(position + distance).map_or(&[0xFF; 32][..], |it| &it.0);
            let target = [key, suffix.as_bytes()].concat();
            position += 1;
            if iter.seek(&target).expect("seeks") {
                position = position.max(expected.partition_point(|it| it.0 < target));
            }
        }
        prop_assert_eq!(position, expected.len());
    }
    Ok(())
}

fn open(directory: &TempDir) -> TreeEngine {
    let options = Options {
        threads: 3,
        // Small enough that memtables are flushed in the middle of a history.
        memtable_bytes: 4096,
        table_bytes: 16 * 1024,
        // Enough for compactions, and little enough that `reclaim_space` looks for space.
        free_bytes: |_| Some(1 << 30),
        ..Options::default()
    };
    TreeEngine::open(directory.path(), options).expect("opens")
}

/// Reads and writes a directory in the legacy format as older binaries do: with the library's tree.
fn go_back(directory: &TempDir, model: &mut Model, memory: &MemoryEngine) {
    use lsm_tree::{AbstractTree, Config, Guard, SequenceNumberCounter};
    if std::fs::read(directory.path().join("KIVA")).expect("reads") != b"kiva engine 2\n" {
        return;
    }
    let seqno = SequenceNumberCounter::new(1);
    let config = Config::new(directory.path().join("tree"), seqno.clone(), Default::default());
    let tree = config.open().expect("opens");
    seqno.fetch_max(tree.get_highest_persisted_seqno().unwrap_or(0) + 1);
    let pairs = tree.iter(seqno.get(), None).map(|pair| {
        let (key, value) = pair.into_inner().expect("reads");
        ((Cf::from_byte(key[0]).expect("a family"), key[1..].to_vec()), value.to_vec())
    });
    assert_eq!(Model::from_iter(pairs), *model);
    // One table over all families, with two versions of each key.
    let mut batch = WriteBatch::new();
    for cf in [Cf::ALL, Cf::ALL].concat() {
        let value = seqno.get().to_be_bytes();
        tree.insert([cf.byte(), 1], value, seqno.next());
        batch.put(cf, &[1], &value);
    }
    tree.flush_active_memtable(0).expect("flushes");
    memory.write(&batch).expect("writes");
    apply(model, &batch);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn the_tree_engine_reads_like_a_map(steps in vec(step(), 1..60)) {
        run(&steps)?;
        run(&[&[Step::Upgrade], &steps[..]].concat())?;
    }
}

fn run(steps: &[Step]) -> Result<(), TestCaseError> {
    let directory = TempDir::new().expect("makes a directory");
    let mut tree = open(&directory);
    let mut memory = MemoryEngine::new();
    let mut model = Model::new();
    let mut snapshots: Vec<Moment> = Vec::new();
    for step in steps {
        match step {
            Step::Write(changes) => {
                let batch = batch(changes);
                tree.write(&batch).expect("writes");
                memory.write(&batch).expect("writes");
                apply(&mut model, &batch);
            }
            Step::Thin(first) => {
                let mut batch = WriteBatch::new();
                let keys = model.keys().enumerate().filter(|(place, _)| place % 4 != *first);
                for (_, (cf, key)) in keys {
                    batch.delete(*cf, key);
                }
                tree.write(&batch).expect("writes");
                memory.write(&batch).expect("writes");
                apply(&mut model, &batch);
            }
            Step::Upgrade => tree.upgrade_format().expect("upgrades"),
            Step::Ingest(items, ranges) => {
                model.retain(|(cf, key), _| {
                    !ranges.iter().any(|it| it.0 == *cf && it.1.contains(key))
                });
                let items: Vec<_> = items
                    .iter()
                    .map(|((cf, key), value)| SortedItem {
                        cf: *cf,
                        key: key.clone().into(),
                        value: value.clone().map(Bytes::from),
                    })
                    .collect();
                for engine in [&tree as &dyn Engine, &memory] {
                    replace(engine, ranges, items.clone());
                }
                for item in items {
                    let key = (item.cf, item.key.to_vec());
                    match item.value {
                        Some(value) => model.insert(key, value.to_vec()),
                        None => model.remove(&key),
                    };
                }
            }
            Step::Snapshot => {
                snapshots.push((model.clone(), tree.snapshot(), memory.snapshot()));
            }
            Step::Read(cf, start, end) => {
                let end = if end < start { Vec::new() } else { end.clone() };
                let range = range(start.clone(), end);
                compare(&model, &*tree.snapshot(), *cf, &range)?;
                compare(&model, &*memory.snapshot(), *cf, &range)?;
            }
            Step::Flush => {
                tree.flush().expect("flushes");
                memory.flush().expect("flushes");
            }
            Step::Compact => {
                tree.compact().expect("compacts");
                memory.compact().expect("compacts");
            }
            Step::Reclaim => {
                tree.reclaim_space(ReclaimEffort::Utmost).expect("frees disk space");
            }
            Step::Reopen => {
                // The directory stays locked while snapshots are alive.
                for (model, of_tree, of_memory) in snapshots.drain(..) {
                    for cf in Cf::ALL {
                        compare(&model, &*of_tree, cf, &KeyRange::ALL)?;
                        compare(&model, &*of_memory, cf, &KeyRange::ALL)?;
                    }
                }
                drop(tree);
                go_back(&directory, &mut model, &memory);
                tree = open(&directory);
                memory = memory.crash(memory.unsynced());
            }
        }
    }
    snapshots.push((model, tree.snapshot(), memory.snapshot()));
    for (model, of_tree, of_memory) in snapshots {
        for cf in Cf::ALL {
            compare(&model, &*of_tree, cf, &KeyRange::ALL)?;
            compare(&model, &*of_memory, cf, &KeyRange::ALL)?;
        }
    }
    Ok(())
}
