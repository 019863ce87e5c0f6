//! A damaged file costs some keys, whose reads fail, and nothing else.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use kiva_base::{ClusterVersion, split_mix};
use kiva_engine::limits::{L0_RUNS_STOP, L0_RUNS_URGENT, MANIFEST_SCRUB_INTERVAL};
use kiva_engine::tree::EngineLoad;
use kiva_engine::{EngineError, Health, ReclaimEffort};

use super::*;

const KEYS: u32 = 3_000;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn quarantining() -> Options {
    Options { quarantines_damage: true, cache_bytes: 0, ..options() }
}

fn value(number: u32, generation: u32) -> Bytes {
    noise(2 * number + generation, if number.is_multiple_of(10) { 2_000 } else { 100 })
}

/// Returns an engine in which each key has an older value in a lower run.
fn two_generations(options: Options) -> SteppedTree {
    let tree = SteppedTree::new(options);
    for generation in 0..2 {
        let pairs = Vec::from_iter((0..KEYS).map(|number| (number, value(number, generation))));
        tree.flush(|batch| put_all(batch, Cf::Default, &pairs));
    }
    tree
}

fn flip_bit(path: &Path, position: u64) {
    let mut bytes = fs::read(path).expect("reads");
    let at = (position % bytes.len() as u64) as usize;
    bytes[at] ^= 1 << (position % 8);
    fs::write(path, bytes).expect("writes");
}

fn try_get(tree: &SteppedTree, number: u32) -> Result<Option<Bytes>, EngineError> {
    tree.engine.snapshot().get(Cf::Default, &key(number))
}

/// Returns the keys whose reads fail. All others must have their newest value.
#[track_caller]
fn unreadable(tree: &SteppedTree) -> Vec<u32> {
    let fails = |number: &u32| match try_get(tree, *number) {
        Ok(found) => {
            assert!(found == Some(value(*number, 1)), "key {number} has a wrong value");
            false
        }
        Err(error) => {
            assert!(error.is_damage(), "{error}");
            true
        }
    };
    (0..KEYS).filter(fails).collect()
}

#[test]
fn any_flipped_bit_gives_no_wrong_value_and_heals_with_the_replaced_range() {
    let mut losses = 0;
    for mut seed in 0..30 {
        let tree = two_generations(quarantining());
        let files = tree.engine.client_files();
        let file = &files[split_mix::next(&mut seed) as usize % files.len()];
        flip_bit(file, split_mix::next(&mut seed));
        unreadable(&tree);
        // A compaction meets what the reads have not.
        let _ = tree.engine.compact_range(Cf::Default, &KeyRange::ALL);
        tree.settle();
        let lost = unreadable(&tree);
        let tree = SteppedTree::open(tree.close(), quarantining());
        tree.engine.compact().expect("the rest is readable");
        assert_eq!(unreadable(&tree), lost, "also after a restart and a compaction");
        assert_eq!(tree.engine.health(), Health::Good);
        let ranges = tree.engine.lost_ranges();
        let is_listed = |number: &u32| ranges.iter().any(|it| it.range.contains(&key(*number)));
        assert_eq!(Vec::from_iter((0..KEYS).filter(is_listed)), lost);
        assert!(file.exists() || ranges.is_empty());
        let mut scan = tree.engine.snapshot().iter(Cf::Default, &KeyRange::ALL, Order::Reverse);
        let scanned = std::iter::from_fn(|| scan.next().transpose());
        assert_eq!(scanned.collect::<Result<Vec<_>, _>>().is_err(), !ranges.is_empty());
        drop(scan);
        losses += usize::from(!lost.is_empty());

        let all = Vec::from_iter((0..KEYS).map(|number| (number, value(number, 1))));
        tree.replace(0..u32::MAX, &all);
        assert_eq!(tree.scan(), all);
        assert_eq!(tree.engine.lost_ranges(), []);
        tree.settle();
        assert!(!file.exists());
    }
    assert!(losses >= 10, "{losses}");
}

/// Reasons for which intact data cannot be read.
#[derive(Clone, Copy, Debug)]
enum Outage {
    BadSector,
    Zeros,
    MissingFiles,
}

/// Returns options under which a sector of each of these files has an outage, until the flag falls.
fn with_outage(outage: Outage, files: &[PathBuf]) -> (Options, Arc<AtomicBool>) {
    let is_on = Arc::new(AtomicBool::new(true));
    let flag = is_on.clone();
    let names =
        Vec::from_iter(files.iter().map(|it| it.file_name().expect("is a file").to_owned()));
    let hook = move |file: u64, offset: u64, bytes: &mut [u8]| {
        let is_hit = flag.load(Relaxed) && names.contains(&file.to_string().into());
        let sector = 20_480_u64.checked_sub(offset).and_then(|at| bytes.get_mut(at as usize..));
        match (outage, sector.filter(|rest| is_hit && !rest.is_empty())) {
            (Outage::BadSector, Some(_)) => return Err(std::io::Error::from_raw_os_error(5)),
            (Outage::Zeros, Some(rest)) => rest.chunks_mut(512).next().expect("has a byte").fill(0),
            _ => {}
        }
        Ok(())
    };
    (Options { read_hook: Some(Arc::new(hook)), ..quarantining() }, is_on)
}

#[test]
fn an_outage_costs_nothing_whatever_its_cause_and_however_long_it_lasts() {
    for outage in [Outage::BadSector, Outage::Zeros, Outage::MissingFiles] {
        let tree = two_generations(quarantining());
        let files = tree.engine.client_files();
        let (options, is_on) = with_outage(outage, &files);
        let directory = tree.close();
        let away = TempDir::new().expect("makes a directory");
        let moved = files.iter().filter(|_| matches!(outage, Outage::MissingFiles));
        let moved = Vec::from_iter(moved.map(|it| (it, away.path().join(it.file_name().unwrap()))));
        for (file, away) in &moved {
            fs::rename(file, away).expect("renames");
        }
        let tree = SteppedTree::open(directory, options.clone());
        tree.step(TreeStep::Maintain(EngineLoad::Busy, 8 * DAY));
        tree.settle();
        let lost = unreadable(&tree);
        assert!(!lost.is_empty() && !tree.engine.lost_ranges().is_empty(), "{outage:?}");

        // Far more runs than stall writes, each of which overlaps all damaged tables.
        for round in 0..2 * L0_RUNS_STOP as u32 {
            let pairs = [0, KEYS + round].map(|number| (number, value(number, 1)));
            tree.flush(|batch| put_all(batch, Cf::Default, &pairs));
            tree.settle();
        }
        assert!(tree.engine.stats().l0_runs <= L0_RUNS_URGENT, "{outage:?}");
        tree.engine.compact().expect("compacts what it can");
        tree.engine.reclaim_space(ReclaimEffort::Utmost).expect("reclaims what it can");
        let tree = SteppedTree::open(tree.close(), options);
        assert!(!tree.engine.lost_ranges().is_empty(), "{outage:?} is known after a restart");
        assert_eq!(tree.engine.health(), Health::Good);

        is_on.store(false, Relaxed);
        for (file, away) in &moved {
            fs::rename(away, file).expect("renames");
        }
        tree.step(TreeStep::ServeReports);
        assert_eq!((tree.engine.lost_ranges(), unreadable(&tree)), (vec![], vec![]), "{outage:?}");
        tree.engine.compact().expect("compacts");
        assert_eq!(tree.numbers().len(), KEYS as usize + 2 * L0_RUNS_STOP);
        assert_eq!(tree.engine.stats().l0_runs, 0);
    }
}

#[test]
fn a_salvage_tries_the_keys_once_more() {
    let tree = two_generations(quarantining());
    let (options, is_on) = with_outage(Outage::Zeros, &tree.engine.client_files());
    let tree = SteppedTree::open(tree.close(), options);
    unreadable(&tree);
    tree.settle();
    let lost = tree.engine.lost_ranges();
    assert!(!lost.is_empty());
    is_on.store(false, Relaxed);
    tree.engine.accept_loss(&lost).expect("salvages");
    assert_eq!(unreadable(&tree), [0; 0]);
}

#[test]
fn the_filter_of_a_table_clears_the_keys_that_its_damaged_block_lacks() {
    let tree = SteppedTree::new(quarantining());
    tree.flush(|batch| put_all(batch, Cf::Default, &pairs(0..KEYS, 100)));
    let older = tree.engine.client_files();
    tree.flush(|batch| put_all(batch, Cf::Default, &pairs([0, KEYS - 1], 10)));
    let newer = tree.engine.client_files().into_iter().find(|it| !older.contains(it));
    flip_bit(&newer.expect("is flushed"), 3);
    assert!(try_get(&tree, 0).is_err());
    tree.settle();
    assert_eq!(tree.engine.lost_ranges().len(), 1);
    let failing = Vec::from_iter((0..KEYS).filter(|number| try_get(&tree, *number).is_err()));
    assert!(failing.ends_with(&[KEYS - 1]) && failing.len() < KEYS as usize / 20, "{failing:?}");
}

#[test]
fn a_range_deletion_ends_the_loss_of_a_key_that_was_written_again() {
    let tree = SteppedTree::new(quarantining());
    tree.ingest(&pairs(0..400, 3_000));
    let files = tree.engine.client_files();
    let values = files.iter().max_by_key(|file| fs::metadata(file).expect("exists").len());
    flip_bit(values.expect("has files"), 3);
    let number = (0..400).find(|number| try_get(&tree, *number).is_err()).expect("is damaged");
    tree.settle();
    tree.write(|batch| batch.put(Cf::Default, &key(number), b"new"));
    let lost = tree.engine.lost_ranges().remove(0);
    tree.write(|batch| batch.delete_range(Cf::Default, &lost.range));
    // Only what the engine has asked for.
    tree.step(TreeStep::Flush);
    assert_eq!(tree.engine.lost_ranges(), []);
}

#[test]
fn the_scrub_writes_a_damaged_manifest_anew() {
    for name in ["current", "v"] {
        let tree = two_generations(quarantining());
        let files = fs::read_dir(tree.directory.path().join("tree")).expect("lists").flatten();
        let mut files = files.filter(|it| it.file_name().to_string_lossy().starts_with(name));
        flip_bit(&files.next().expect("exists").path(), 18);
        tree.step(TreeStep::Maintain(EngineLoad::Busy, MANIFEST_SCRUB_INTERVAL));
        tree.engine.abort();
        assert_eq!(unreadable(&SteppedTree::open(tree.close(), quarantining())), [0; 0]);
    }
}

#[test]
fn a_lost_key_can_be_written_again_and_a_lost_range_deleted() {
    let tree = two_generations(quarantining());
    tree.engine.compact().expect("compacts");
    for file in tree.engine.client_files() {
        flip_bit(&file, 20_000);
    }
    unreadable(&tree);
    tree.settle();
    let lost = unreadable(&tree);
    assert!((1..KEYS as usize / 10).contains(&lost.len()), "{lost:?}");
    tree.write(|batch| batch.put(Cf::Default, &key(lost[0]), &value(lost[0], 1)));
    assert_eq!(unreadable(&tree), lost[1..]);
    tree.settle();
    let tree = SteppedTree::open(tree.close(), quarantining());
    assert_eq!(unreadable(&tree), lost[1..], "also after a flush and a restart");
    tree.flush(|batch| batch.delete(Cf::Default, &key(lost[1])));
    tree.ingest(&[(lost[2], "ingested".into())]);
    tree.engine.compact().expect("compacts");
    assert_eq!([lost[1], lost[2]].map(|it| tree.get(it)), [None, Some("ingested".into())]);
    tree.flush(|batch| batch.delete_range(Cf::Default, &KeyRange::ALL));
    tree.settle();
    assert_eq!((tree.engine.lost_ranges(), tree.numbers()), (vec![], vec![]));
}

#[test]
fn more_keys_than_the_manifest_lists_may_be_written_into_a_lost_range() {
    let count = kiva_engine::limits::LOST_SPANS_MAX as u32;
    let tree = SteppedTree::new(quarantining());
    tree.ingest(&[0, count + 1].map(|number| (number, "lost".into())));
    flip_bit(&tree.engine.client_files()[0], 3);
    assert!(try_get(&tree, 0).is_err());
    tree.settle();
    tree.ingest(&pairs(1..count + 1, 1));
    let tree = SteppedTree::open(tree.close(), quarantining());
    let is_readable = [0, 1, count - 1, count].map(|number| try_get(&tree, number).is_ok());
    assert_eq!(is_readable, [false, true, true, true]);
    tree.engine.accept_loss(&tree.engine.lost_ranges()).expect("salvages");
    assert_eq!(tree.numbers().len(), count as usize);
}

#[test]
fn a_damaged_legacy_table_is_copied_even_if_the_cache_has_its_blocks() {
    for (position, is_cached) in [(100, false), (25_000, false), (100, true), (25_000, true)] {
        let tree = SteppedTree::legacy(Options { cache_bytes: 8 << 20, ..quarantining() });
        tree.flush(|batch| put_all(batch, Cf::Default, &pairs(0..500, 100)));
        tree.engine.upgrade_format().expect("upgrades");
        if is_cached {
            tree.scan();
        }
        flip_bit(&tree.engine.client_files()[0], position);
        assert!(tree.engine.compact_range(Cf::Default, &KeyRange::ALL).is_err());
        tree.step(TreeStep::ServeReports);
        let compacted = tree.engine.compact();
        assert!(compacted.is_ok(), "byte {position}, cached: {is_cached}: {compacted:?}");
        let read = (0..500).filter_map(|it| Some((it, try_get(&tree, it).ok()?)));
        let is_right = Vec::from_iter(read.map(|(it, value)| value == Some(noise(it, 100))));
        assert!(is_right.len() > 400 && !is_right.contains(&false), "{}", is_right.len());
    }
}

#[test]
fn the_scrub_finds_cold_damage_within_its_interval_and_keeps_its_pace() {
    let tree = SteppedTree::new(Options { scrub_interval: 8 * DAY, ..quarantining() });
    tree.ingest(&pairs(0..4_000, 3_000));
    let files = tree.engine.client_files();
    let scrub = |days| tree.step(TreeStep::Maintain(EngineLoad::Busy, days * DAY));
    scrub(2);
    let stats = tree.engine.stats();
    let share = stats.scrubbed_bytes as f64 / stats.file_bytes as f64;
    assert!((0.2..0.3).contains(&share), "{share}");
    let largest = files.iter().max_by_key(|file| fs::metadata(file).expect("exists").len());
    flip_bit(largest.expect("has files"), 100_000);
    for _ in 0..9 {
        scrub(1);
        tree.step(TreeStep::ServeReports);
    }
    let lost = tree.engine.lost_ranges();
    assert_eq!((lost.len(), Some(&lost[0].path)), (1, largest));
    assert_eq!(tree.engine.stats().damaged_files, 1);
}

#[test]
fn a_salvage_names_the_keys_of_a_missing_file_and_gives_up_only_the_accepted_ones() {
    let tree = SteppedTree::new(quarantining());
    tree.ingest(&pairs(0..100, 100));
    let missing = tree.engine.client_files().remove(0);
    tree.ingest(&pairs(100..200, 100));
    let directory = tree.close();
    fs::remove_file(&missing).expect("removes");
    let refusal = TreeEngine::open(directory.path(), options()).expect_err("lacks a file");
    assert!(refusal.is_damage(), "{refusal}");

    let engine = TreeEngine::open_for_salvage(directory.path(), options()).expect("opens");
    let lost = engine.verify(&mut |_| ()).expect("reads");
    assert!(lost.len() == 1 && lost[0].path == missing, "{lost:?}");
    assert!([0, 99].map(key).iter().all(|key| lost[0].range.contains(key)));
    assert!(!lost[0].range.contains(&key(100)));
    engine.salvage(&[key_range(0..50)]).expect("salvages");
    drop(engine);

    let tree = SteppedTree::open(directory, quarantining());
    assert_eq!(tree.get(49), None);
    assert!(try_get(&tree, 50).is_err());
    assert_eq!(tree.get(100), Some(noise(100, 100)));
}

#[test]
fn nothing_is_given_up_of_the_own_records_nor_in_the_format_of_version_4() {
    for (cf, version) in [(Cf::Local, 5), (Cf::Default, 4)] {
        let tree = SteppedTree::legacy(quarantining());
        tree.engine.upgrade_format_for(ClusterVersion(version)).expect("upgrades");
        tree.flush(|batch| put_all(batch, cf, &pairs(0..500, 100)));
        let tables = tree.directory.path().join("tree/tables");
        let file = fs::read_dir(tables).expect("lists").next().expect("has a table");
        flip_bit(&file.expect("lists").path(), 10_000);
        assert!(tree.engine.compact_range(cf, &KeyRange::ALL).is_err_and(|it| it.is_damage()));
        // The store stops without its own records, and waits for the upgrade with the others.
        assert_eq!(tree.engine.settle().is_err(), cf == Cf::Local);
        assert_eq!(tree.engine.lost_ranges(), []);
        if cf == Cf::Default {
            tree.engine.upgrade_format().expect("upgrades");
            tree.settle();
            assert_eq!(tree.engine.lost_ranges().len(), 1);
        }
    }
}

#[test]
fn a_scan_from_the_files_finds_damage_that_the_cache_hides() {
    let tree = two_generations(Options { cache_bytes: 64 << 20, ..quarantining() });
    let cached = tree.scan();
    for file in tree.engine.client_files() {
        flip_bit(&file, 10);
    }
    assert_eq!(tree.scan(), cached);
    let first = tree.engine.snapshot().iter_from_files(Cf::Default, &KeyRange::ALL).next();
    assert!(first.is_err_and(|error| error.is_damage()));
}
