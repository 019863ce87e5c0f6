//! Removal of ranges from tables: the keys that remain, and the estimates of their size.

use std::fs;

use kiva_engine::EngineError;
use kiva_engine::limits::{BLOB_SIZE_MIN, L0_RUNS_TRIGGER, TABLE_BYTES_FULL_CHECK};
use lsm_tree::{AbstractTree, Config, SequenceNumberCounter};

use super::*;

/// Returns options with which all pairs of a test fit into one table.
fn one_table() -> Options {
    Options { table_bytes: 64 << 20, ..options() }
}

#[track_caller]
fn assert_near(estimate: u64, exact: u64) {
    assert!(estimate.abs_diff(exact) <= exact / 8, "{estimate} instead of {exact}");
}

/// Checks the estimated number and size of all pairs in a family.
#[track_caller]
fn assert_size(tree: &SteppedTree, cf: Cf, keys: u64, value_size: usize) {
    let size = tree.engine.approximate_size(cf, &KeyRange::ALL);
    assert_near(size.keys, keys);
    assert_near(size.bytes, keys * value_size as u64);
}

#[test]
fn exactly_the_keys_of_the_range_are_removed() {
    let numbers = [10, 20, 30];
    let bounds = [0, 10, 11, 20, 21, 30, 31];
    for (position, start) in bounds.into_iter().enumerate() {
        for &end in &bounds[position + 1..] {
            let tree = SteppedTree::new(options());
            tree.ingest(&pairs(numbers, 8));
            tree.replace(start..end, &[]);
            let mut left = numbers.to_vec();
            left.retain(|number| !(start..end).contains(number));
            assert_eq!(tree.numbers(), left, "without {start}..{end}");
            assert_eq!(tree.engine.stats().file_bytes == 0, left.is_empty());
        }
    }
}

#[test]
fn a_range_stays_removed_when_a_compaction_from_before_ends() {
    let tree = SteppedTree::new(options());
    for _ in 0..L0_RUNS_TRIGGER {
        tree.ingest(&pairs(0..10, 8));
    }
    tree.step(TreeStep::StartCompaction);
    tree.replace(2..8, &[(5, "new".into())]);
    tree.step(TreeStep::FinishCompaction(0));
    assert_eq!(tree.engine.stats().compactions, 1);
    assert_eq!((tree.numbers(), tree.get(5)), (vec![0, 1, 5, 8, 9], Some("new".into())));
}

#[test]
fn a_table_skips_l0_unless_a_running_compaction_may_write_across_it() {
    let tree = SteppedTree::new(options());
    for first in [0, 0, 900, 900] {
        tree.ingest(&pairs([first], 8));
    }
    tree.step(TreeStep::StartCompaction);
    let in_last_level = || tree.engine.stats().levels[6].tables;
    let table = |first| pairs(first..first + 100, 200);
    tree.flush(|batch| put_all(batch, Cf::Default, &table(100)));
    assert_eq!(in_last_level(), 0, "between the inputs");
    tree.flush(|batch| put_all(batch, Cf::Default, &table(1_000)));
    assert_eq!(in_last_level(), 1, "beside the inputs");
    tree.replace(300..400, &table(300));
    assert_eq!(in_last_level(), 2, "in a range that is excised from the output");
    let before = tree.scan();
    tree.step(TreeStep::FinishCompaction(0));
    assert_eq!(tree.engine.stats().compactions, 1);
    assert!(before.len() == 302 && tree.scan() == before);
}

/// A table that seems to have no entries seems to have no tombstones either, and so keeps them.
#[test]
fn a_rest_within_one_block_does_not_count_as_empty() {
    let tree = SteppedTree::new(options());
    tree.ingest(&pairs(0..4, 8));
    for left in (1..4).rev() {
        tree.replace(left..4, &[]);
        assert!(tree.engine.approximate_size(Cf::Default, &KeyRange::ALL).keys > 0, "{left} keys");
    }
}

/// Splits and garbage collection rely on the estimates. The keys are spread unevenly, so that the
/// bounds of a part do not tell its size.
#[test]
fn the_rest_of_a_table_counts_with_its_own_size() {
    const SIZE: usize = 500;
    let uneven = |number: u32| number.pow(2);
    let pairs = pairs((0..6_000).map(uneven), SIZE);
    for blob_size_min in [SIZE + 1, SIZE] {
        let tree = SteppedTree::new(Options { blob_size_min, ..one_table() });
        tree.flush(|batch| put_all(batch, Cf::Default, &pairs));
        tree.replace(uneven(1_200)..uneven(3_600), &[]);
        assert_size(&tree, Cf::Default, 3_600, SIZE);
        assert_near(tree.engine.stats().garbage_bytes, 2_400 * SIZE as u64);
        // The second cut meets a table that begins in the middle of its file.
        tree.replace(uneven(5_400)..uneven(6_000), &[]);
        assert_size(&tree, Cf::Default, 3_000, SIZE);
    }
}

#[test]
fn of_the_blob_files_of_a_table_only_those_within_the_range_become_garbage() {
    const SIZE: usize = 4 * BLOB_SIZE_MIN;
    const KEYS_PER_FILE: u32 = 25;
    // Each flush is large enough for a blob file, and too small to go straight to the last level.
    let tree = SteppedTree::new(Options { table_bytes: 16 << 20, ..options() });
    for first in (0..L0_RUNS_TRIGGER as u32).map(|run| KEYS_PER_FILE * run) {
        let run = pairs(first..first + KEYS_PER_FILE, SIZE);
        tree.flush(|batch| put_all(batch, Cf::Default, &run));
    }
    tree.compact_once();
    let stats = tree.engine.stats();
    assert_eq!((stats.levels[6].tables, stats.blob_files), (1, 4));

    tree.replace(KEYS_PER_FILE..2 * KEYS_PER_FILE + 10, &[]);
    let stats = tree.engine.stats();
    assert_eq!(stats.blob_files, 3);
    assert_near(stats.garbage_bytes, 10 * SIZE as u64);
    assert_near(stats.levels[6].bytes, 65 * SIZE as u64);
}

#[test]
fn an_upgrade_divides_a_legacy_table_by_the_size_of_its_families() {
    const SIZE: usize = 500;
    let families = [(Cf::Default, 100), (Cf::Write, 400)];
    // Only the library's tree, which older binaries use, writes a table with several families.
    let directory = SteppedTree::legacy(one_table()).close();
    let seqno = SequenceNumberCounter::new(1);
    let config = Config::new(directory.path().join("tree"), seqno.clone(), Default::default());
    let old = config.open().expect("opens");
    for (cf, keys) in families {
        for (number, value) in pairs(0..keys, SIZE) {
            old.insert([&[cf.byte()], &key(number)[..]].concat(), &value[..], seqno.next());
        }
    }
    old.flush_active_memtable(0).expect("flushes");
    drop(old);

    let tree = SteppedTree::open(directory, one_table());
    assert_eq!(tree.engine.stats().levels.iter().map(|level| level.tables).sum::<u64>(), 1);
    tree.engine.upgrade_format().expect("upgrades");
    for (cf, keys) in families {
        assert_size(&tree, cf, keys.into(), SIZE);
    }
    tree.replace(20..60, &[]);
    assert_size(&tree, Cf::Default, 60, SIZE);
}

/// A damaged replica is repaired by its removal.
#[test]
fn a_range_is_removed_although_the_block_at_its_bound_is_damaged() {
    const KEYS: u32 = 3_000;
    let tree = SteppedTree::new(one_table());
    tree.ingest(&pairs(0..KEYS, 500));
    let directory = tree.close();
    let mut tables = fs::read_dir(directory.path().join("tree/tables")).expect("lists");
    let table = tables.next().expect("is there").expect("lists").path();
    let mut bytes = fs::read(&table).expect("reads");
    assert!(bytes.len() as u64 > TABLE_BYTES_FULL_CHECK, "it would not open");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&table, bytes).expect("writes");

    let tree = SteppedTree::open(directory, one_table());
    let read = |number| tree.engine.snapshot().get(Cf::Default, &key(number));
    let is_damaged = |number: &u32| matches!(read(*number), Err(EngineError::Damaged { .. }));
    let bound = (0..KEYS).find(is_damaged).expect("a data block is damaged") + 1;
    tree.replace(bound..KEYS, &[]);
    assert_eq!((tree.get(0), tree.get(bound)), (Some(noise(0, 500)), None));
    assert!(is_damaged(&(bound - 1)), "the damage outside of the range must not look like absence");
}
