//! Counts of bytes written, bytes kept and blocks read, in trees with small tables.

use std::sync::Arc;

use kiva_base::{Key, KeyRange, Timestamp, split_mix};
use kiva_engine::stats::WriteJob;
use kiva_engine::tree::{Options, TreeEngine};
use kiva_engine::{Cf, Engine, EngineSnapshot, Order, WriteBatch, without_disk_reads};
use tempfile::TempDir;

use crate::contract::harness::{noise, open_tree};

fn options() -> Options {
    Options { memtable_bytes: u64::MAX, table_bytes: 1 << 20, ..Options::default() }
}

fn create() -> (TempDir, TreeEngine) {
    let directory = TempDir::new().expect("makes a directory");
    let engine = open_tree(directory.path(), options());
    (directory, engine)
}

fn written(engine: &TreeEngine) -> u64 {
    engine.stats().written_bytes.iter().sum()
}

fn key(number: u32) -> Vec<u8> {
    number.to_be_bytes().into()
}

/// Writes 128 KiB at a time, as a store does, and returns the bytes written per byte of values.
fn write(engine: &TreeEngine, cf: Cf, keys: impl Iterator<Item = Vec<u8>>, size: usize) -> f64 {
    let keys = Vec::from_iter(keys);
    let before = written(engine);
    let values = noise(1, 128 << 10);
    for keys in keys.chunks(values.len() / size) {
        let mut batch = WriteBatch::new();
        for (key, value) in keys.iter().zip(values.chunks(size)) {
            batch.put(cf, key, value);
        }
        batch.put(Cf::Local, b"applied", &keys[0]);
        engine.write(&batch).expect("writes");
        engine.flush().expect("flushes");
        engine.wait_for_compactions();
    }
    (written(engine) - before) as f64 / (keys.len() * size) as f64
}

fn count(engine: &TreeEngine) -> usize {
    let mut pairs = engine.snapshot().iter(Cf::Default, &KeyRange::ALL, Order::Forward);
    std::iter::from_fn(|| pairs.next().expect("reads")).count()
}

#[test]
fn nearly_ascending_keys_are_written_once() {
    let (_directory, engine) = create();
    let amplification = write(&engine, Cf::Default, (3..12_000).map(|it| key(it ^ 7)), 256);
    assert!(amplification < 1.2, "{amplification}");
}

#[test]
fn overwrites_of_large_values_cost_little_writing_and_little_space() {
    const KEYS: u32 = 4_000;
    let (_directory, engine) = create();
    write(&engine, Cf::Default, (0..KEYS).map(key), 1024);
    let keys = (0..2 * KEYS).map(|it| key(split_mix::mix(it.into()) as u32 % KEYS));
    let amplification = write(&engine, Cf::Default, keys, 1024);
    let stats = engine.stats();
    let space = stats.file_bytes as f64 / f64::from(KEYS * 1024);
    assert!(amplification < 3.0 && space < 1.5, "{amplification} {space} {stats:?}");
    assert_eq!(count(&engine), KEYS as usize);
}

#[test]
fn a_range_is_replaced_without_tombstones_or_compactions() {
    for size in [200, 2000] {
        let (_directory, engine) = create();
        let keys = 2_000_000 / size as u32;
        write(&engine, Cf::Default, (0..keys).map(key), size);
        let middle = [(Cf::Default, KeyRange::new(key(keys / 4), key(keys / 4 * 3)).unwrap())];
        let before = written(&engine);
        let mut ingestion = engine.begin_ingestion();
        for number in keys / 4..keys / 4 * 3 {
            ingestion.add(Cf::Default, &key(number), Some(&noise(number, size))).unwrap();
        }
        ingestion.commit(&middle).unwrap();
        engine.wait_for_compactions();
        assert!(written(&engine) - before < 1_200_000, "{:?}", engine.stats());

        let before = written(&engine);
        engine.begin_ingestion().commit(&middle).unwrap();
        engine.wait_for_compactions();
        assert!(written(&engine) - before < 4096 && engine.stats().file_bytes < 1_200_000);
        assert_eq!(count(&engine), keys as usize / 2);
    }
}

#[test]
fn a_large_range_delete_hides_older_keys_at_once_and_frees_them_at_the_flush() {
    let (_directory, engine) = create();
    write(&engine, Cf::Default, (0..10_000).map(key), 200);
    engine.compact().unwrap();
    let before = written(&engine);
    let earlier = engine.snapshot();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Default, &key(3_000), b"older");
    for (start, end) in [(2_500, 5_000), (4_000, 7_500)] {
        batch.delete_range(Cf::Default, &KeyRange::new(key(start), key(end)).unwrap());
    }
    batch.put(Cf::Default, &key(4_500), b"newer");
    engine.write(&batch).unwrap();
    let has = |view: &dyn EngineSnapshot, it| view.get(Cf::Default, &key(it)).unwrap().is_some();
    assert!(has(&*earlier, 2_500) && has(&*engine.durable_snapshot().unwrap(), 2_500));
    drop(earlier);
    for _ in 0..2 {
        let mut numbers = vec![2_499, 2_500, 3_000, 4_500, 7_499, 7_500];
        numbers.retain(|number| has(&*engine.snapshot(), *number));
        assert_eq!((numbers, count(&engine)), (vec![2_499, 4_500, 7_500], 5_001));
        engine.flush().unwrap();
    }
    engine.wait_for_compactions();
    let stats = engine.stats();
    let collected = stats.written_bytes[WriteJob::GarbageCollection as usize];
    assert!(written(&engine) - before - collected < 4096, "{stats:?}");
    assert!(stats.file_bytes < 1_200_000, "{stats:?}");
}

/// A replay of the log joins the rounds into one batch.
#[test]
fn a_range_that_is_cleared_and_refilled_costs_no_more_in_one_batch_than_in_many() {
    const ROUNDS: u32 = 300;
    let memtable_bytes = |rounds_per_batch: u32| {
        let (_directory, engine) = create();
        write(&engine, Cf::Default, (0..100).map(key), 200);
        let mut batch = WriteBatch::new();
        for round in 1..=ROUNDS {
            // The range grows, as that of a queue does, so that no two deletes are the same.
            batch.delete_range(Cf::Default, &KeyRange::new(key(0), key(100 + round)).unwrap());
            for number in 0..5 {
                batch.put(Cf::Default, &key(number), &key(round));
            }
            if round % rounds_per_batch == 0 {
                engine.write(&std::mem::take(&mut batch)).unwrap();
            }
        }
        assert_eq!(count(&engine), 5);
        assert_eq!(engine.snapshot().get(Cf::Default, &key(0)).unwrap().unwrap(), key(ROUNDS));
        engine.stats().memtable_bytes
    };
    let joined = memtable_bytes(ROUNDS);
    let separate = memtable_bytes(1);
    assert!(0 < joined && joined <= separate, "{joined} against {separate}");
}

#[test]
fn concurrent_imports_between_other_keys_go_straight_to_the_last_level() {
    let (_directory, engine) = create();
    let old = |it: u32| key((it % 3) << 24 | (split_mix::mix(it.into()) % 300) as u32);
    let imported = |it: u32| key((it % 2) << 24 | 1 << 23 | it);
    write(&engine, Cf::Default, (0..9_000).map(old), 16);
    let before = count(&engine);
    let keys = (0..25_500).map(|it| if it % 51 == 0 { old(it / 51) } else { imported(it) });
    let amplification = write(&engine, Cf::Default, keys, 256);
    assert!(amplification < 1.3, "{amplification} {:?}", engine.stats());
    assert_eq!(count(&engine), before + 25_000);
}

#[test]
fn an_ingestion_goes_to_the_last_level_if_it_falls_between_the_keys_of_a_table() {
    let (_directory, engine) = create();
    write(&engine, Cf::Default, [0, 1_001, 9_000].map(key).into_iter(), 16);
    engine.compact().unwrap();
    for (halves, l0_runs, keys) in [(1..301, 0, 303), (400..700, 1, 603)] {
        let mut ingestion = engine.begin_ingestion();
        for half in halves {
            ingestion.add(Cf::Default, &key(2 * half), Some(&noise(half, 128))).unwrap();
        }
        ingestion.commit(&[]).unwrap();
        assert_eq!((engine.stats().l0_runs, count(&engine)), (l0_runs, keys));
    }
}

/// Log entries have up to 7/64 of the size of a table.
#[test]
fn an_ingested_entry_leaves_no_rest_above_the_last_level() {
    for kib in [64, 72, 96, 112] {
        let (_directory, engine) = create();
        let mut ingestion = engine.begin_ingestion();
        for number in 0..kib * 8 {
            ingestion.add(Cf::Default, &key(number), Some(&noise(number, 128))).unwrap();
        }
        ingestion.commit(&[]).unwrap();
        assert_eq!(engine.stats().l0_runs, 0, "{kib} KiB");
    }
}

#[test]
fn tables_that_end_at_regions_leave_no_garbage_when_one_is_removed() {
    let (_directory, engine) = create();
    engine.set_region_ends(Arc::new(|key| Some(vec![0, 0, key[2] + 1].into())));
    write(&engine, Cf::Default, (0..4096).map(key), 200);
    engine.compact().unwrap();
    engine.begin_ingestion().commit(&[(Cf::Default, KeyRange::prefix(vec![0, 0, 7]))]).unwrap();
    let stats = engine.stats();
    let collected = stats.written_bytes[WriteJob::GarbageCollection as usize];
    assert_eq!((stats.garbage_bytes, collected, count(&engine)), (0, 0, 4096 - 256));
}

#[test]
fn a_background_scan_leaves_the_block_cache_alone() {
    let (_directory, engine) = create();
    write(&engine, Cf::Default, (0..500).map(key), 1024);
    let before = engine.stats().cache_bytes;
    let mut pairs = engine.snapshot().iter_uncached(Cf::Default, &KeyRange::ALL);
    assert_eq!(std::iter::from_fn(|| pairs.next().unwrap()).count(), 500);
    assert_eq!(engine.stats().cache_bytes, before);
    assert!(count(&engine) == 500 && engine.stats().cache_bytes > before + 500 * 1024);
}

#[test]
fn a_read_of_the_versions_of_a_key_skips_the_runs_without_it() {
    let (_directory, engine) = create();
    let name = |number| Key::from(split_mix::mix(number).to_string()).encode();
    write(&engine, Cf::Write, (0..7 * 1024).map(|it| name(it).append_ts(Timestamp(5))), 128);
    assert_eq!(engine.stats().l0_runs, 3);
    for (first, exists, blocks_max) in [(3_500, true, 1_200), (10_000, false, 200)] {
        let before = engine.stats().data_blocks_read;
        for name in (first..first + 1000).map(name) {
            let range = KeyRange::new(name.append_ts(Timestamp(9)), name.append_ts(Timestamp(0)));
            let mut versions = engine.snapshot().iter(Cf::Write, &range.unwrap(), Order::Forward);
            assert_eq!(versions.next().expect("reads").is_some(), exists);
        }
        assert!((1..blocks_max).contains(&(engine.stats().data_blocks_read - before)));
    }
}

#[test]
fn a_seek_reads_only_the_block_of_its_target() {
    const KEYS: u32 = 20_000;
    let (_directory, engine) = create();
    write(&engine, Cf::Write, (0..KEYS).map(key), 256);
    // Near targets share a block, far ones lie in other partitions and tables.
    for distance in [3, 100, 5_000] {
        let before = engine.stats().data_blocks_read;
        let mut pairs = engine.snapshot().iter(Cf::Write, &KeyRange::ALL, Order::Forward);
        let mut seeks = 0;
        for number in (0..KEYS).step_by(distance) {
            assert_eq!(pairs.next().unwrap().unwrap().0, key(number));
            assert!(pairs.seek(&key(number + distance as u32)).unwrap());
            seeks += 1;
        }
        assert_eq!(pairs.next().unwrap(), None);
        drop(pairs);
        let blocks = engine.stats().data_blocks_read - before;
        assert!(blocks <= (seeks + 4).min(u64::from(KEYS) / 10), "{blocks} for {seeks} seeks");
    }
}

#[test]
fn a_read_that_must_not_block_gives_up_until_its_data_is_cached() {
    // The temporary directory may be in memory, where no read blocks.
    let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let engine = open_tree(directory.path(), options());
    write(&engine, Cf::Default, (0..100).map(key), 1024);
    let get = || engine.snapshot().get(Cf::Default, &key(7)).ok().flatten();
    let is_tmpfs = rustix::fs::statfs(directory.path()).unwrap().f_type == 0x0102_1994;
    assert_eq!(without_disk_reads(get).is_some(), is_tmpfs);
    let value = get().unwrap();
    assert_eq!(without_disk_reads(get), Some(Some(value)));
}
