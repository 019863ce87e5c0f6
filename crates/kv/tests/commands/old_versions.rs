//! Scans of the tree skip old versions and deleted keys, and return what they would without that.

use std::fs;
use std::ops::Range;
use std::sync::Arc;

use kiva_base::api_version::ApiVersion;
use kiva_base::{Key, KeyRange, Timestamp, split_mix};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::tree::{Options, TreeEngine, TreeStep};
use kiva_engine::{Cf, Engine, Order, WriteBatch, count_steps};
use kiva_kv::GcCompactionFilter;
use kiva_txn::write::{Write, WriteKind};
use kiva_txn::{MutationOp, Pair, ReadRules, Scan, ScanStream};
use tempfile::TempDir;

use crate::requests::prewrite;

const ORDERS: [Order; 2] = [Order::Forward, Order::Reverse];

fn open_tree(table_bytes: u64) -> (TreeEngine, TempDir) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let filter = Arc::new(GcCompactionFilter::new(ApiVersion::V1));
    let options = Options { table_bytes, compaction_filter: Some(filter), ..Options::default() };
    let tree = TreeEngine::open_stepped(directory.path(), options).expect("it is empty");
    tree.upgrade_format().expect("the disk works");
    (tree, directory)
}

fn name(number: u64) -> String {
    format!("item{number:05}")
}

fn key(number: u64) -> Key {
    name(number).into()
}

fn record_key(number: u64, ts: u64) -> Vec<u8> {
    key(number).encode().append_ts(Timestamp(ts))
}

fn versions(numbers: Range<u64>, kind: WriteKind, ts: u64, value_size: usize) -> WriteBatch {
    let value = (kind == WriteKind::Put).then(|| vec![ts as u8; value_size].into());
    let record = Write::new(kind, Timestamp(ts - 1), value).encode();
    let mut batch = WriteBatch::new();
    for number in numbers {
        batch.put(Cf::Write, &record_key(number, ts), &record);
    }
    batch
}

fn scan(engine: &dyn Engine, request: &Scan) -> Vec<Pair> {
    let pairs = kiva_txn::scan(&*engine.snapshot(), request, &KeyRange::ALL, &ReadRules::default());
    pairs.expect("the disk works").expect("locks are pairs")
}

/// Reads the first key as a SQL plan does, and lets the engine react. Also returns the number of
/// blocks that this has read.
fn first_key(tree: &TreeEngine, order: Order, version: u64) -> (Option<Key>, u64) {
    let before = tree.stats().data_blocks_read;
    let request = Scan { order, version: Timestamp(version), ..Scan::default() };
    let mut pairs = Vec::new();
    ScanStream::open(&*tree.snapshot(), &request, &KeyRange::ALL, &ReadRules::default())
        .and_then(|mut stream| stream.read(1, usize::MAX, &mut pairs))
        .expect("the disk works")
        .expect("there is no lock");
    let blocks = tree.stats().data_blocks_read - before;
    for step in [TreeStep::ServeReports, TreeStep::Flush] {
        tree.step(step).expect("the disk works");
    }
    (pairs.pop().map(|(key, _)| Key(key)), blocks)
}

#[test]
fn scans_soon_skip_deleted_keys_in_both_directions_and_the_engine_comes_to_rest() {
    const COUNT: u64 = 10_000;
    for (order, deleted, live) in
        [(Order::Forward, 0..COUNT, COUNT), (Order::Reverse, 1..COUNT + 1, 0)]
    {
        let (tree, _directory) = open_tree(64 << 20);
        tree.write(&versions(0..COUNT + 1, WriteKind::Put, 10, 100)).unwrap();
        tree.compact().unwrap();
        tree.write(&versions(deleted, WriteKind::Delete, 20, 0)).unwrap();
        let blocks = Vec::from_iter((0..50).map(|_| {
            let (first, blocks) = first_key(&tree, order, 30);
            assert_eq!(first, Some(key(live)));
            blocks
        }));
        assert!(blocks[0] > 300 && blocks[10..].iter().all(|it| *it <= 12), "{blocks:?}");
        assert_eq!((tree.stats().flushes, tree.stats().compactions), (2, 2));
    }
}

/// Returns the steps of a search for the first key, whose reports the engine then serves.
fn steps_to_first_key(tree: &TreeEngine, order: Order, version: u64) -> u64 {
    let request = Scan { order, version: Timestamp(version), limit: 1, ..Scan::default() };
    let (_, steps) = count_steps(|| scan(tree, &request));
    tree.settle().expect("the disk works");
    steps
}

#[test]
fn the_head_of_a_queue_stays_as_cheap_as_at_first() {
    const BATCH: u64 = 250;
    const ROUNDS: u64 = 80;
    // With the small size the deleted keys fill many tables, and with the large one they share one.
    for (table_bytes, tables_max) in [(16 << 10, u64::MAX), (64 << 20, 8)] {
        let (tree, _directory) = open_tree(table_bytes);
        tree.write(&versions(0..ROUNDS * BATCH + 1, WriteKind::Put, 10, 1)).unwrap();
        tree.compact().unwrap();
        for round in 0..ROUNDS {
            let taken = round * BATCH..(round + 1) * BATCH;
            tree.write(&versions(taken, WriteKind::Delete, 20, 0)).unwrap();
            steps_to_first_key(&tree, Order::Forward, 30);
            let steps = steps_to_first_key(&tree, Order::Forward, 30);
            assert!(steps < 2 * BATCH, "{steps} steps in round {round}");
        }
        assert!(tree.client_files().len() as u64 <= tables_max, "{:?}", tree.client_files());
    }
}

/// No single run has a long stretch of them.
#[test]
fn polls_of_an_emptied_queue_with_random_ids_get_cheap() {
    const COUNT: u64 = 30_000;
    for order in ORDERS {
        let (tree, _directory) = open_tree(64 << 20);
        let finish = |job| {
            tree.write(&versions(job..job + 1, WriteKind::Put, 10, 100)).unwrap();
            tree.write(&versions(job..job + 1, WriteKind::Delete, 20, 0)).unwrap();
        };
        for job in (0..COUNT).filter(|job| job % 100 != 0) {
            finish(job);
        }
        tree.compact().unwrap();
        for job in (0..COUNT).step_by(100) {
            finish(job);
        }
        let steps = [(); 2].map(|()| steps_to_first_key(&tree, order, 30));
        assert!(steps[0] > 3_000 && steps[1] < 100, "{steps:?}");
    }
}

#[test]
fn scans_that_no_compaction_can_help_cause_only_one() {
    let (tree, _directory) = open_tree(64 << 20);
    for ts in 2..=18 {
        tree.write(&versions(0..1_000, WriteKind::Put, ts, 1)).unwrap();
    }
    tree.write(&versions(0..1_000, WriteKind::Delete, 20, 0)).unwrap();
    tree.write(&versions(0..1_000, WriteKind::Put, 40, 1)).unwrap();
    for order in ORDERS.repeat(4) {
        assert!(steps_to_first_key(&tree, order, 30) > 1_000);
    }
    assert_eq!(tree.stats().compactions, 1);
}

#[test]
fn a_reader_that_is_older_than_the_keys_causes_no_compaction() {
    let (tree, _directory) = open_tree(64 << 20);
    tree.write(&versions(0..10_000, WriteKind::Put, 10, 1)).unwrap();
    tree.compact().unwrap();
    for order in ORDERS.repeat(8) {
        assert_eq!(first_key(&tree, order, 5).0, None);
    }
    assert_eq!(tree.stats().compactions, 1);
}

/// Changes come at any timestamp, as imports do. Single records and ranges are removed, so that
/// older versions reappear.
#[test]
fn scans_of_the_tree_equal_those_of_a_map() {
    for seed in 0..12 {
        let mut state = seed;
        let mut draw = |bound: u64| split_mix::next(&mut state) % bound;
        let (tree, _directory) = open_tree([64 << 10, 64 << 20][seed as usize % 2]);
        let map = MemoryEngine::new();
        let write = |batch: &WriteBatch| tree.write(batch).and(map.write(batch)).unwrap();
        let (keys, deleted, puts) =
            [(1_500, 0..1_500, 10..11), (160, 50..120, 2..19)][seed as usize / 6].clone();
        for ts in puts {
            write(&versions(0..keys, WriteKind::Put, ts, 500));
        }
        write(&versions(deleted, WriteKind::Delete, 20, 0));
        tree.compact().unwrap();
        for round in 0..24 {
            let first = draw(keys);
            let ts = 5 * (1 + draw(8));
            let mut batch = WriteBatch::new();
            match draw(8) {
                0 | 1 => batch = versions(first..first + 1, WriteKind::Put, ts, 500),
                2 => batch = versions(first..first + draw(keys / 3), WriteKind::Delete, ts, 0),
                3 => batch = versions(first..first + draw(50), WriteKind::Lock, ts, 0),
                4 => batch.delete(Cf::Write, &record_key(first, 18 + 2 * draw(2))),
                5 => {
                    let end = record_key(first + 1 + draw(20), 15);
                    let range = KeyRange::new(record_key(first, ts), end).unwrap();
                    batch.delete_range(Cf::Write, &range);
                }
                6 => {
                    // A lock without records, right before a key that may have a value.
                    write(&versions(first + 1..first + 2, WriteKind::Put, ts, 500));
                    let lock = prewrite(&[(&(name(first) + "+"), MutationOp::Delete)], 25);
                    batch =
                        kiva_txn::prewrite(&*map.snapshot(), &lock, Timestamp::ZERO).unwrap().batch;
                }
                _ => tree.compact().unwrap(),
            }
            write(&batch);
            if draw(3) == 0 {
                tree.flush().unwrap();
            }
            for order in ORDERS {
                let request = Scan {
                    start: key(draw(keys / 4)),
                    end: key(keys - draw(keys / 4)),
                    version: Timestamp(17 + draw(30)),
                    limit: 100,
                    order,
                    ..Scan::default()
                };
                let is_equal = scan(&tree, &request) == scan(&map, &request);
                assert!(is_equal, "seed {seed}, round {round}: {request:?}");
            }
        }
    }
}

#[test]
fn an_older_snapshot_still_has_the_keys_that_were_deleted_later() {
    let (tree, _directory) = open_tree(64 << 20);
    tree.write(&versions(0..1_000, WriteKind::Put, 10, 100)).unwrap();
    tree.write(&versions(0..500, WriteKind::Delete, 20, 0)).unwrap();
    tree.write(&versions(500..1_000, WriteKind::Delete, 30, 0)).unwrap();
    tree.flush().unwrap();
    let firsts = [19, 20, 29, 30].map(|version| first_key(&tree, Order::Forward, version).0);
    assert_eq!(firsts, [Some(key(0)), Some(key(500)), Some(key(500)), None]);
}

#[test]
fn a_scan_of_long_histories_reads_few_blocks() {
    let (tree, _directory) = open_tree(64 << 20);
    for ts in 2..=51 {
        tree.write(&versions(0..300, WriteKind::Put, ts, 100)).unwrap();
    }
    tree.flush().unwrap();
    let before = tree.stats().data_blocks_read;
    let pairs = scan(&tree, &Scan { version: Timestamp(60), limit: 1_000, ..Scan::default() });
    let value = || vec![51; 100].into();
    let newest = |it| Pair::Value { key: key(it), value: value(), commit_ts: Timestamp::ZERO };
    assert_eq!(pairs, Vec::from_iter((0..300).map(newest)));
    let blocks = tree.stats().data_blocks_read - before;
    assert!(blocks < 30, "{blocks} blocks for 300 keys");
}

/// The heads lie near the end of a table, before its top index.
#[test]
fn a_scan_reads_the_data_blocks_if_the_heads_are_damaged() {
    let (tree, directory) = open_tree(64 << 20);
    for ts in 2..=41 {
        tree.write(&versions(0..20, WriteKind::Put, ts, 100)).unwrap();
    }
    tree.flush().unwrap();
    let [path] = tree.client_files().try_into().unwrap();
    drop(tree);
    let request = Scan { version: Timestamp(60), limit: 100, ..Scan::default() };
    let intact = fs::read(&path).unwrap();
    let pairs_and_blocks = |content: &[u8]| {
        // Opening verifies a new table, so the damage comes afterwards.
        fs::write(&path, &intact).unwrap();
        let tree = TreeEngine::open_stepped(directory.path(), Options::default()).unwrap();
        fs::write(&path, content).unwrap();
        let rules = ReadRules::default();
        let pairs = kiva_txn::scan(&*tree.snapshot(), &request, &KeyRange::ALL, &rules).ok()?;
        Some((pairs.unwrap(), tree.stats().data_blocks_read))
    };
    let (expected, few_blocks) = pairs_and_blocks(&intact).unwrap();
    let mut has_fallen_back = false;
    for offset in (intact.len() - 400..intact.len()).step_by(20) {
        let mut damaged = intact.clone();
        damaged[offset] ^= 1;
        if let Some((pairs, blocks)) = pairs_and_blocks(&damaged) {
            assert_eq!(pairs, expected, "at {offset}");
            has_fallen_back |= blocks > few_blocks;
        }
    }
    assert!(has_fallen_back);
}

kiva_testkit::witnesses! {
    TxnFlaw::ScanSkipsLaterDeletes => an_older_snapshot_still_has_the_keys_that_were_deleted_later,
    TxnFlaw::SkipEndsDeletedKeys => polls_of_an_emptied_queue_with_random_ids_get_cheap,
    EngineFlaw::DeletedKeysStayInTinyTables => the_head_of_a_queue_stays_as_cheap_as_at_first,
    EngineFlaw::StretchCompactedAgain => scans_that_no_compaction_can_help_cause_only_one,
}
