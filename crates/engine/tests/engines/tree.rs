//! Properties of the durable engine only: write stalls, closing, and the state after a crash at any
//! point of any history.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::limits::L0_RUNS_STOP;
use kiva_engine::memory::MemoryEngine;
use kiva_engine::tree::{Options, TreeEngine};
use kiva_engine::{
    Cf, CompactionFilter, CompactionFilterFactory, Engine, EngineError, EngineSnapshot,
    FilterDecision, Health, Order, ReclaimEffort, WriteBatch,
};
use proptest::collection::vec;
use proptest::prelude::*;
use tempfile::TempDir;

use crate::contract::harness::{SortedItem, all, ingest, noise, open_tree, replace};

fn open(directory: &TempDir, memtable_bytes: u64, threads: usize) -> TreeEngine {
    let options = Options { memtable_bytes, threads, ..Options::default() };
    open_tree(directory.path(), options)
}

fn put(engine: &dyn Engine, key: &[u8], value: &[u8]) {
    let mut batch = WriteBatch::new();
    for cf in Cf::ALL {
        batch.put(cf, key, value);
    }
    engine.write(&batch).expect("writes");
}

/// Opens an engine in a new directory.
fn create(options: Options) -> (TempDir, TreeEngine) {
    let directory = TempDir::new().expect("makes a directory");
    let engine = open_tree(directory.path(), options);
    (directory, engine)
}

fn item(cf: Cf, key: &[u8], value: impl Into<Bytes>) -> SortedItem {
    SortedItem { cf, key: Bytes::copy_from_slice(key), value: Some(value.into()) }
}

fn tables(directory: &TempDir) -> usize {
    fs::read_dir(directory.path().join("tree/tables")).expect("lists").count()
}

/// Deletions take seconds on a busy disk that discards blocks.
#[test]
fn a_hung_deletion_blocks_no_caller_and_keeps_no_memtable() {
    let caller = std::thread::current().id();
    let barrier = Arc::new(Barrier::new(2));
    let inside = barrier.clone();
    let is_armed = Arc::new(AtomicBool::new(false));
    let hangs = is_armed.clone();
    let hook = move |action: &str, _: &Path| {
        if action == "remove" && hangs.swap(false, Ordering::SeqCst) {
            assert_ne!(std::thread::current().id(), caller);
            inside.wait();
            inside.wait();
        }
        Ok(())
    };
    let (_directory, engine) =
        create(Options { io_hook: Some(Arc::new(hook)), ..Options::default() });
    let mut ingestion = engine.begin_ingestion();
    ingestion.add(Cf::Default, b"a", Some(b"1")).and_then(|()| ingestion.sync()).expect("adds");
    is_armed.store(true, Ordering::SeqCst);
    drop(ingestion);
    barrier.wait();

    put(&engine, b"b", b"shares the buffer of its memtable");
    let value = engine.snapshot().get(Cf::Default, b"b").expect("reads").expect("exists");
    let was_shared = !value.is_unique();
    engine.flush().expect("flushes");
    put(&engine, b"c", b"3");
    engine.flush().expect("flushes");
    let is_freed = value.is_unique();
    barrier.wait();
    assert!(was_shared && is_freed);
}

/// `DD-disk-full`: without disk space no compaction runs and no write fails; with space,
/// compactions resume.
#[test]
fn a_compaction_waits_for_disk_space() {
    static ROOM: AtomicU64 = AtomicU64::new(0);
    let free_bytes = |_: &Path| Some(ROOM.load(Ordering::SeqCst));
    let options = Options { memtable_bytes: 16 * 1024, free_bytes, ..Options::default() };
    let (directory, engine) = create(options);
    for round in 0..10_u32 {
        put(&engine, b"key", &noise(round, 1024));
        engine.flush().expect("flushes");
    }
    engine.wait_for_compactions();
    assert_eq!(tables(&directory), 10 * Cf::ALL.len(), "each flush has left its tables");
    ROOM.store(u64::MAX, Ordering::SeqCst);
    // Polls for as long as it takes.
    while tables(&directory) >= 10 * Cf::ALL.len() {
        std::thread::yield_now();
    }
    put(&engine, b"k", b"v");
    engine.flush().expect("flushes");
}

/// `DD-disk-full`: dead tables are freed without the space that a compaction needs.
#[test]
fn fully_deleted_tables_are_dropped_without_a_compaction() {
    let options = Options { free_bytes: |_| Some(0), ..Options::default() };
    let (directory, engine) = create(options);
    for first in [b'a', b'h', b'p'] {
        let keys =
            (first..first + 7).map(|key| item(Cf::Default, &[key], noise(key.into(), 100_000)));
        ingest(&engine, keys);
    }
    let range = |start: &str, end: &str| KeyRange::new(start.to_owned(), end.to_owned()).unwrap();
    let size = |range: &KeyRange| engine.approximate_size(Cf::Default, range).bytes;
    assert_eq!(
        engine.reclaim_space(ReclaimEffort::Moderate).expect("looks"),
        0,
        "all entries are live"
    );
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Default, &range("g", "s"));
    engine.write(&batch).expect("writes");
    let before = all(&*engine.snapshot());
    let reader = engine.snapshot();
    assert!(engine.reclaim_space(ReclaimEffort::Moderate).expect("frees") >= 700_000);
    // The last table still has live keys.
    assert!(size(&range("h", "o")) < 10_000 && size(&range("p", "x")) > 600_000);
    assert_eq!((all(&*reader), all(&*engine.snapshot())), (before.clone(), before.clone()));
    drop((reader, engine));
    assert_eq!(all(&*open(&directory, 16 * 1024, 1).snapshot()), before);
}

/// `DD-disk-full`: a copy of the live data fits, where a compaction of everything does not.
#[test]
fn sparse_tables_are_compacted_where_no_other_compaction_fits() {
    let options = Options { free_bytes: |_| Some(3_000_000), ..Options::default() };
    let (directory, engine) = create(options);
    let keys = || (0..4_000_u32).map(u32::to_be_bytes);
    let items = keys().map(|key| item(Cf::Write, &key, noise(u32::from_be_bytes(key), 1_000)));
    ingest(&engine, items);
    assert_eq!(
        engine.reclaim_space(ReclaimEffort::Moderate).expect("looks"),
        0,
        "all entries are live"
    );
    let mut batch = WriteBatch::new();
    for key in keys().filter(|key| key[3] % 5 > 0) {
        batch.delete(Cf::Write, &key);
    }
    engine.write(&batch).expect("writes");
    let left = all(&*engine.snapshot());
    let reader = engine.snapshot();
    assert!(engine.reclaim_space(ReclaimEffort::Moderate).expect("frees") > 3_000_000);
    assert!(engine.approximate_size(Cf::Write, &KeyRange::ALL).bytes < 1_000_000);
    assert_eq!(
        engine.reclaim_space(ReclaimEffort::Moderate).expect("looks"),
        0,
        "no space is left to free"
    );
    let same =
        |snapshot: &dyn EngineSnapshot| assert!(all(snapshot) == left, "something has changed");
    same(&*reader);
    same(&*engine.snapshot());
    drop((reader, engine));
    same(&*open(&directory, 16 * 1024, 1).snapshot());
}

/// `DD-disk-full`: writers do not wait for a compaction that does not fit, and no compaction takes
/// the space that the Raft log needs.
#[test]
fn on_a_nearly_full_disk_only_l0_is_compacted() {
    let options = Options { free_bytes: |_| Some(3_000_000), ..Options::default() };
    let (directory, engine) = create(options);
    let items = (0..20_000_u32).map(|key| item(Cf::Default, &key.to_be_bytes(), noise(key, 250)));
    ingest(&engine, items);
    engine.compact().expect("compacts");
    let files = || -> BTreeSet<_> {
        let files = fs::read_dir(directory.path().join("tree/tables")).expect("lists");
        files.map(|file| file.expect("a file").file_name()).collect()
    };
    let lowest = files();
    for round in 0..100_u32 {
        for key in [0, 10_000, 19_999_u32] {
            put(&engine, &key.to_be_bytes(), &round.to_be_bytes());
        }
        engine.flush().expect("flushes");
    }
    assert!(files().is_superset(&lowest), "they need more than the free disk space");
}

/// A disk of a few megabytes with a single engine.
mod small_disk {
    use std::sync::OnceLock;

    use super::*;

    const BYTES: u64 = 14_000_000;
    static DIRECTORY: OnceLock<TempDir> = OnceLock::new();
    /// Least free space observed during a compaction.
    pub(super) static LEAST: AtomicU64 = AtomicU64::new(u64::MAX);

    pub(super) fn directory() -> &'static Path {
        DIRECTORY.get_or_init(|| TempDir::new().expect("makes a directory")).path()
    }

    pub(super) fn free(_: &Path) -> Option<u64> {
        let files = fs::read_dir(directory().join("tree/tables")).into_iter().flatten().flatten();
        // Files may disappear meanwhile.
        let taken = files.filter_map(|file| file.metadata().ok()).map(|file| file.len());
        Some(BYTES.saturating_sub(taken.sum()))
    }

    /// Filter that samples the free space.
    pub(super) struct Watch;

    impl CompactionFilterFactory for Watch {
        fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter> {
            let mut seen = 0;
            Box::new(move |_: Cf, _: &[u8], _: &Bytes| {
                seen += 1;
                if seen % 256 == 0 {
                    LEAST.fetch_min(free(directory()).expect("is known"), Ordering::Relaxed);
                }
                FilterDecision::Keep
            })
        }
    }
}

/// `DD-disk-full`: compactions leave half of the free space to the Raft log, and neither writes
/// that fill the disk nor deletes on the full disk stall forever.
#[test]
fn a_small_disk_is_filled_and_emptied() {
    const RESERVE: u64 = 2_000_000;
    let free = || small_disk::free(small_disk::directory()).expect("is known");
    let options = || Options {
        memtable_bytes: 64 * 1024,
        free_bytes: small_disk::free,
        compaction_filter: Some(Arc::new(small_disk::Watch)),
        ..Options::default()
    };
    let engine = open_tree(small_disk::directory(), options());
    // The odd factor spreads the keys and keeps them distinct.
    let key = |number: u32| number.wrapping_mul(2_654_435_769).to_be_bytes();
    let mut count = 0;
    while count % 32 > 0 || free() > RESERVE {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, &key(count), &noise(count, 500));
        engine.write(&batch).expect("writes");
        count += 1;
    }
    assert!(u64::from(count) * 500 > 9_000_000, "only {count} keys fit");
    let is_live = |number: u32| number.wrapping_mul(747_796_405) >> 30 == 0;
    for number in (0..count).filter(|number| !is_live(*number)) {
        let mut batch = WriteBatch::new();
        batch.delete(Cf::Default, &key(number));
        engine.write(&batch).expect("writes");
        if number % 4_000 == 0 {
            engine.reclaim_space(ReclaimEffort::Moderate).expect("checks the disk space");
        }
    }
    let least = small_disk::LEAST.load(Ordering::Relaxed);
    assert!(least > RESERVE / 8, "a compaction has left {least} bytes");
    let snapshot = engine.snapshot();
    for number in 0..count {
        let wanted = is_live(number).then(|| noise(number, 500));
        assert_eq!(snapshot.get(Cf::Default, &key(number)).expect("reads"), wanted);
    }
}

/// `DD-disk-full`: deletes free space wherever the keys are, with or without further writes.
#[test]
fn scattered_deletes_free_disk_space() {
    let directory = TempDir::new().expect("makes a directory");
    let engine = open(&directory, u64::MAX, 2);
    let keys = || (0..20_000_u32).map(u32::to_be_bytes);
    let items = keys().map(|key| item(Cf::Default, &key, key.repeat(50)));
    ingest(&engine, items);
    let size = || engine.approximate_size(Cf::Default, &KeyRange::ALL).bytes;
    let before = size();
    for key in keys().filter(|key| key[3] % 5 > 0) {
        let mut batch = WriteBatch::new();
        batch.delete(Cf::Default, &key);
        engine.write(&batch).expect("writes");
    }
    let left = all(&*engine.snapshot());
    engine.flush().expect("flushes");
    // A background thread compacts the tables.
    while size() > before / 3 {
        std::thread::yield_now();
    }
    assert_eq!(all(&*engine.snapshot()), left);
}

#[test]
fn snapshots_stay_readable_during_flushes_and_compactions() {
    let directory = TempDir::new().expect("makes a directory");
    let engine = open(&directory, 64 * 1024, 2);
    let mut moments = Vec::new();
    for round in 0..200_u32 {
        for key in 0..20_u32 {
            let number = round * 7919 + key * 104_729;
            let mut batch = WriteBatch::new();
            match number % 5 {
                0 => batch.delete(Cf::Default, &key.to_be_bytes()),
                1 => batch.delete_range(
                    Cf::Default,
                    &KeyRange::new(key.to_be_bytes().to_vec(), (key + 3).to_be_bytes().to_vec())
                        .expect("runs forward"),
                ),
                _ => batch.put(Cf::Default, &key.to_be_bytes(), &[number as u8; 200]),
            }
            engine.write(&batch).expect("writes");
        }
        if round % 20 == 0 {
            let snapshot = engine.snapshot();
            let iter = snapshot.iter(Cf::Default, &KeyRange::ALL, Order::Reverse);
            moments.push((all(&*snapshot), snapshot, iter));
        }
        if round % 9 == 0 {
            engine.flush().expect("flushes");
        }
        if round % 50 == 49 {
            engine.compact().expect("compacts");
        }
    }
    for (seen, snapshot, mut iter) in moments {
        assert_eq!(all(&*snapshot), seen);
        for (_, key, value) in seen.into_iter().rev() {
            assert_eq!(iter.next().expect("iterates"), Some((key, value)));
        }
        assert_eq!(iter.next().expect("ends"), None);
    }
    // The old versions are unread now: one compaction leaves one value per key.
    let whole = all(&*engine.snapshot());
    engine.compact().expect("compacts");
    assert_eq!(all(&*engine.snapshot()), whole);
    assert!(tables(&directory) <= 1, "{} tables", tables(&directory));
    let size = engine.approximate_size(Cf::Default, &KeyRange::ALL).bytes;
    assert!(size < 20 * 300 + 4096, "{size} bytes for {} pairs", whole.len());
}

/// Flushed memtables and replaced tables are freed as soon as they are unread, not two flushes
/// later.
#[test]
fn old_tables_and_manifests_are_removed_once_unread() {
    let directory = TempDir::new().expect("makes a directory");
    let engine = open(&directory, u64::MAX, 1);
    for round in 0..4_u8 {
        put(&engine, b"k", &[round]);
        engine.compact().expect("compacts");
        assert_eq!(tables(&directory), Cf::ALL.len());
        let names = fs::read_dir(directory.path().join("tree")).expect("lists");
        let manifests = names
            .filter(|entry| {
                let name = entry.as_ref().expect("lists").file_name();
                name.to_string_lossy().starts_with('v')
            })
            .count();
        assert_eq!(manifests, 1);
    }
    let snapshot = engine.snapshot();
    put(&engine, b"k", b"new");
    engine.compact().expect("compacts");
    assert!(tables(&directory) > Cf::ALL.len());
    assert_eq!(&snapshot.get(Cf::Lock, b"k").expect("reads").expect("is there")[..], [3]);
    drop(snapshot);
    put(&engine, b"k", b"newer");
    engine.compact().expect("compacts");
    assert_eq!(tables(&directory), Cf::ALL.len());
}

/// The legacy manifest counts runs in one byte, which many flushes must not overflow.
#[test]
fn hundreds_of_small_flushes_and_restarts_do_not_accumulate_tables() {
    let directory = TempDir::new().expect("makes a directory");
    let mut engine = open(&directory, u64::MAX, 1);
    for number in 0..300_u32 {
        // The keys overlap, so that no two flushes fit into one run.
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, b"first", &number.to_be_bytes());
        batch.put(Cf::Write, b"last", &number.to_be_bytes());
        engine.write(&batch).expect("writes");
        if number % 10 == 0 {
            drop(engine);
            engine = open(&directory, u64::MAX, 1);
        } else {
            engine.flush().expect("flushes");
        }
    }
    engine.wait_for_compactions();
    assert!(tables(&directory) < 60, "{} tables", tables(&directory));
    for key in [&b"first"[..], b"last"] {
        let value = engine.snapshot().get(Cf::Write, key).expect("reads");
        assert_eq!(value.as_deref(), Some(&299_u32.to_be_bytes()[..]));
    }
}

/// Filter that blocks every compaction until it is released.
#[derive(Default)]
struct Gate {
    reached: AtomicBool,
    open: AtomicBool,
}

impl CompactionFilterFactory for Gate {
    fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter> {
        Box::new(move |_: Cf, _: &[u8], _: &Bytes| {
            self.reached.store(true, Ordering::Release);
            while !self.open.load(Ordering::Acquire) {
                std::thread::yield_now();
            }
            FilterDecision::Keep
        })
    }
}

#[test]
fn a_slowdown_is_reported_while_compactions_are_behind_and_ends() {
    let gate = Arc::new(Gate::default());
    let filter = Some(Arc::clone(&gate) as Arc<dyn CompactionFilterFactory>);
    let options = Options { compaction_filter: filter, ..Options::default() };
    let (_directory, engine) = create(options);
    let mut flushes = 0;
    while engine.health() == Health::Good {
        put(&engine, b"a", &[flushes]);
        put(&engine, b"z", &[flushes]);
        engine.flush().expect("flushes");
        flushes += 1;
        assert!(flushes < 28, "no listener was called");
    }
    assert_eq!(engine.health(), Health::Slowdown);
    while !gate.reached.load(Ordering::Acquire) {
        std::thread::yield_now();
    }
    // Reads and writes still work during a slowdown.
    put(&engine, b"m", b"still");
    assert_eq!(all(&*engine.snapshot()).len(), 3 * Cf::ALL.len());
    gate.open.store(true, Ordering::Release);
    while engine.health() == Health::Slowdown {
        std::thread::yield_now();
    }
    assert_eq!(engine.health(), Health::Good);
}

/// Opens an engine whose compaction of the keys 0 to 9 waits at its first pair.
fn with_blocked_compaction() -> (TempDir, TreeEngine, Arc<Gate>) {
    let gate = Arc::new(Gate::default());
    let (directory, engine) =
        create(Options { compaction_filter: Some(gate.clone()), ..Options::default() });
    for round in 0..4 {
        ingest(&engine, (0..10).map(|key| item(Cf::Default, &[key], vec![round])));
    }
    while !gate.reached.load(Ordering::Acquire) {
        std::thread::yield_now();
    }
    (directory, engine, gate)
}

#[test]
fn a_running_compaction_does_not_bring_an_excised_range_back() {
    let (directory, engine, gate) = with_blocked_compaction();
    // Large enough for the last level, into which the compaction writes.
    let large = item(Cf::Default, &[5], noise(5, 2 << 20));
    replace(&engine, &[(Cf::Default, KeyRange::new(vec![2], vec![8]).unwrap())], [large]);
    let before = all(&*engine.snapshot());
    gate.open.store(true, Ordering::Release);
    engine.wait_for_compactions();
    assert_eq!((before.len(), engine.stats().l0_runs, engine.health()), (5, 0, Health::Good));
    drop(engine);
    assert!(all(&*open(&directory, 1024, 1).snapshot()) == before);
}

#[test]
fn a_close_during_a_compaction_loses_nothing() {
    let (directory, engine, gate) = with_blocked_compaction();
    put(&engine, b"k", b"v");
    let before = all(&*engine.snapshot());
    gate.open.store(true, Ordering::Release);
    drop(engine);
    assert_eq!(all(&*open(&directory, 1024, 1).snapshot()), before);
}

#[test]
fn a_filter_removes_separated_values_by_their_headers() {
    struct Expiry;
    impl CompactionFilterFactory for Expiry {
        fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter> {
            Box::new(
                |_: Cf, _: &[u8], value: &Bytes| {
                    if value == "old" { FilterDecision::Remove } else { FilterDecision::Keep }
                },
            )
        }

        fn header_len(&self, _: Cf) -> Option<usize> {
            Some(3)
        }
    }
    let (_directory, engine) =
        create(Options { compaction_filter: Some(Arc::new(Expiry)), ..Options::default() });
    ingest(&engine, [b"new", b"old"].map(|it| item(Cf::Default, it, it.repeat(100_000))));
    engine.compact().expect("compacts");
    assert!(
        all(&*engine.snapshot()) == [(Cf::Default, "new".into(), b"new".repeat(100_000).into())]
    );
}

/// Snapshots that fill an empty store arrive one after the other and can wait. Writes cannot.
#[test]
fn ingestions_never_cause_a_slowdown() {
    let directory = TempDir::new().expect("makes a directory");
    let engine = open(&directory, 1024 * 1024, 2);
    for number in 0..L0_RUNS_STOP as u32 {
        put(&engine, b"written", &number.to_be_bytes());
        let items = [b"a", b"z"].map(|key| item(Cf::Default, key, noise(number, 100)));
        ingest(&engine, items);
        assert_eq!(engine.health(), Health::Good, "after {number}");
    }
}

/// The last resort for callers that ignore the slowdown: they stall, so that runs stay few.
#[test]
fn a_flush_stalls_when_compactions_are_far_behind() {
    let gate = Arc::new(Gate::default());
    let filter = Some(Arc::clone(&gate) as Arc<dyn CompactionFilterFactory>);
    let options = Options { compaction_filter: filter, ..Options::default() };
    let (directory, engine) = create(options);
    let flushed = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 0..L0_RUNS_STOP + 12 {
                put(&engine, b"a", &number.to_be_bytes());
                put(&engine, b"z", &number.to_be_bytes());
                engine.flush().expect("flushes");
                flushed.fetch_add(1, Ordering::Release);
            }
        });
        while flushed.load(Ordering::Acquire) < L0_RUNS_STOP {
            std::thread::yield_now();
        }
        // Long enough for some flushes, if they did not stall.
        let count = || (tables(&directory), flushed.load(Ordering::Acquire)).1;
        let most = (0..2000).map(|_| count()).max();
        // Released before any assertion, because a failing one would wait for the other thread.
        gate.open.store(true, Ordering::Release);
        // The first run may have been moved to the last level, which was empty.
        assert!(most <= Some(L0_RUNS_STOP + 1), "{most:?}");
    });
    assert_eq!(flushed.load(Ordering::Acquire), L0_RUNS_STOP + 12);
}

/// Each writer sets all keys of its own family to one number, so a reader that sees two numbers has
/// seen half a batch.
#[test]
fn batches_and_ingestions_are_atomic_under_concurrency() {
    const KEYS: u8 = 50;
    const ROUNDS: u32 = 60;
    let directory = TempDir::new().expect("makes a directory");
    let engine = open(&directory, 256 * 1024, 2);
    let batch = |cf, number: u32| {
        let mut batch = WriteBatch::new();
        for key in 0..KEYS {
            batch.put(cf, &[key], &number.to_be_bytes());
        }
        batch
    };
    let number_of = |snapshot: &dyn EngineSnapshot, cf| {
        let mut iter = snapshot.iter(cf, &KeyRange::ALL, Order::Forward);
        let mut values = Vec::new();
        while let Some((_, value)) = iter.next().expect("iterates") {
            values.push(u32::from_be_bytes(value[..].try_into().expect("has four bytes")));
        }
        assert_eq!(values.len(), KEYS.into(), "{cf:?}");
        assert!(values.iter().all(|value| *value == values[0]), "{cf:?}: {values:?}");
        values[0]
    };
    for cf in [Cf::Default, Cf::Lock] {
        engine.write(&batch(cf, 0)).expect("writes");
    }
    let done = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut number = 0;
            while !done.load(Ordering::Acquire) {
                number += 1;
                engine.write(&batch(Cf::Default, number)).expect("writes");
                let snapshot = engine.snapshot();
                assert_eq!(number_of(&*snapshot, Cf::Default), number, "it reads its own writes");
                let value = snapshot.get(Cf::Default, &[0]).expect("reads");
                assert_eq!(value.as_deref(), Some(&number.to_be_bytes()[..]), "by key as well");
            }
            number
        });
        scope.spawn(|| {
            while !done.load(Ordering::Acquire) {
                engine.flush().expect("flushes");
            }
        });
        scope.spawn(|| {
            let mut last = (0, 0);
            while !done.load(Ordering::Acquire) {
                let snapshot = engine.snapshot();
                let seen = [Cf::Default, Cf::Lock].map(|cf| number_of(&*snapshot, cf));
                assert!(seen[0] >= last.0 && seen[1] >= last.1, "{seen:?} after {last:?}");
                last = (seen[0], seen[1]);
            }
        });
        for number in 1..=ROUNDS {
            let items = (0..KEYS).map(|key| item(Cf::Lock, &[key], number.to_be_bytes().to_vec()));
            ingest(&engine, items);
        }
        done.store(true, Ordering::Release);
        writer.join().expect("ends well")
    });
    assert_eq!(number_of(&*engine.snapshot(), Cf::Default), written);
    assert_eq!(number_of(&*engine.snapshot(), Cf::Lock), ROUNDS);
    drop(engine);
    let engine = open(&directory, u64::MAX, 1);
    assert_eq!(number_of(&*engine.snapshot(), Cf::Default), written);
}

/// A panicking filter is a bug, and must not look like a slow disk.
#[test]
fn a_panic_in_a_compaction_poisons() {
    struct Broken;
    impl CompactionFilterFactory for Broken {
        fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter> {
            Box::new(|_: Cf, _: &[u8], _: &Bytes| -> FilterDecision {
                panic!("a filter with a bug")
            })
        }
    }
    let options = Options { compaction_filter: Some(Arc::new(Broken)), ..Options::default() };
    let (_directory, engine) = create(options);
    let mut batch = WriteBatch::new();
    batch.put(Cf::Default, b"k", b"v");
    let error = loop {
        if let Err(error) = engine.write(&batch).and_then(|()| engine.flush()) {
            break error;
        }
    };
    assert!(matches!(error, EngineError::Poisoned { .. }), "{error}");
    assert_eq!(engine.health(), Health::Poisoned);
    assert!(engine.snapshot().get(Cf::Default, b"k").expect("reads").is_some());
}

/// A step of a history with crashes.
#[derive(Clone, Debug)]
enum Step {
    Put(u8, u8),
    Delete(u8),
    DeleteRange(u8, u8),
    Ingest(Vec<(u8, Option<u8>)>),
    Flush,
    Compact,
    /// Checks the state that a crash would leave here.
    CheckCrash,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (any::<u8>(), any::<u8>()).prop_map(|(key, value)| Step::Put(key % 32, value)),
        2 => any::<u8>().prop_map(|key| Step::Delete(key % 32)),
        1 => (any::<u8>(), any::<u8>()).prop_map(|(a, b)| {
            let a = a % 32;
            let b = b % 32;
            Step::DeleteRange(a.min(b), a.max(b))
        }),
        1 => prop::collection::btree_map(0..32_u8, any::<Option<u8>>(), 0..6)
            .prop_map(|items| Step::Ingest(items.into_iter().collect())),
        1 => Just(Step::Flush),
        1 => Just(Step::Compact),
        3 => Just(Step::CheckCrash),
    ]
}

/// A value long enough that some writes fill a memtable.
fn value(byte: u8) -> Vec<u8> {
    vec![byte; 16 + usize::from(byte)]
}

/// Applies a step to an engine, in all families.
fn apply_step(engine: &dyn Engine, step: &Step) {
    let mut batch = WriteBatch::new();
    match step {
        Step::Put(key, byte) => {
            for cf in Cf::ALL {
                batch.put(cf, &[*key], &value(*byte));
            }
        }
        Step::Delete(key) => {
            for cf in Cf::ALL {
                batch.delete(cf, &[*key]);
            }
        }
        Step::DeleteRange(start, end) => {
            let range = KeyRange::new(vec![*start], vec![*end]).expect("runs forward");
            for cf in Cf::ALL {
                batch.delete_range(cf, &range);
            }
        }
        Step::Ingest(items) => {
            let items = Cf::ALL.into_iter().flat_map(|cf| {
                items.iter().map(move |(key, byte)| SortedItem {
                    cf,
                    key: Bytes::copy_from_slice(&[*key]),
                    value: byte.map(|byte| value(byte).into()),
                })
            });
            return ingest(engine, items);
        }
        Step::Flush => return engine.flush().expect("flushes"),
        Step::Compact | Step::CheckCrash => return,
    }
    engine.write(&batch).expect("writes");
}

/// Copies the files of a running engine, as a crash would leave them. Files named by `current`
/// exist as long as it names them.
fn crashed(from: &Path) -> TempDir {
    let current = || fs::read(from.join("tree/current")).expect("reads");
    loop {
        let before = current();
        let copy = TempDir::new().expect("makes a directory");
        fs::create_dir_all(copy.path().join("tree/tables")).expect("makes a directory");
        for folder in ["", "tree", "tree/tables"] {
            for entry in fs::read_dir(from.join(folder)).expect("lists") {
                let source = entry.expect("lists").path();
                let name = source.strip_prefix(from).expect("is below");
                match fs::copy(&source, copy.path().join(name)) {
                    _ if source.is_dir() => {}
                    // Files that disappear meanwhile are not needed.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    done => drop(done.expect("copies")),
                }
            }
        }
        if current() == before {
            return copy;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    /// Covers 1-batch-atomic and 1-durable: compared with the memory engine, which may crash at any
    /// batch after the last flush.
    #[test]
    fn a_crash_leaves_what_the_memory_engine_may_leave(steps in vec(step(), 1..80)) {
        let directory = TempDir::new().expect("makes a directory");
        let tree = open(&directory, 1024, 2);
        let memory = MemoryEngine::new();
        // States allowed after a crash: the one at the last flush, and those after each later
        // batch.
        let mut possible = vec![all(&*memory.snapshot())];
        for step in &steps {
            apply_step(&tree, step);
            apply_step(&memory, step);
            let now = all(&*memory.snapshot());
            match step {
                Step::Flush | Step::Ingest(_) => possible = vec![now],
                Step::Compact => {
                    tree.compact().expect("compacts");
                    possible = vec![now];
                }
                Step::CheckCrash => {
                    prop_assert_eq!(all(&*tree.snapshot()), now);
                    let copy = crashed(directory.path());
                    let found = all(&*open(&copy, 1024, 1).snapshot());
                    prop_assert!(possible.contains(&found), "no such state: {:?}", found);
                }
                _ => possible.push(now),
            }
        }
        drop(tree);
        let found = all(&*open(&directory, 1024, 1).snapshot());
        prop_assert_eq!(found, all(&*memory.snapshot()));
    }
}
