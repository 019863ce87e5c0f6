//! Flashback of one region.

use kiva_kv::Flashback;
use kiva_kv::WaitPolicy;
use kiva_txn::{CommitMode, ScanLock, WriteVersions};

use super::*;

const COMMIT_TS: Timestamp = Timestamp(60);

fn request() -> Flashback {
    Flashback {
        start: "b".into(),
        end: "y".into(),
        version: Timestamp(20),
        start_ts: Timestamp(50),
    }
}

fn set(store: &Store, commit_ts: u64, pairs: &[(&str, Option<&str>)]) {
    let pair = |(key, value): &(&str, Option<&str>)| {
        (key.to_string().into(), value.map(|value| value.to_owned().into()))
    };
    let start_ts = Timestamp(commit_ts - 1);
    let commit_ts = Timestamp(commit_ts);
    write(store, WriteVersions { start_ts, commit_ts, pairs: pairs.iter().map(pair).collect() });
}

fn refresh_epoch(store: &mut Store) {
    store.ctx.epoch = Some(store.executor.router().regions()[0].region.epoch);
}

fn prepare(store: &mut Store, request: &Flashback) -> Result<(), String> {
    let result = block_on(store.executor.prepare_flashback(&store.ctx, request));
    refresh_epoch(store);
    result.map_err(|error| error.to_string())
}

fn finish(store: &mut Store, request: &Flashback) -> Result<(), String> {
    let result = block_on(store.executor.flashback(&store.ctx, request, COMMIT_TS));
    refresh_epoch(store);
    result.map_err(|error| error.to_string())
}

fn all_locks() -> ScanLock {
    let (start, end) = Default::default();
    ScanLock { start, end, max_version: Timestamp(49), limit: 10 }
}

fn is_in_progress<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Region(RegionError::FlashbackInProgress { .. })))
}

#[test]
fn a_flashback_restores_its_range_and_keeps_the_history() {
    let mut store = Store::new();
    let long = "l".repeat(600);
    set(&store, 10, &[("a", Some("1")), ("changed", Some("1")), ("deleted", Some(&long))]);
    set(&store, 20, &[("changed", Some("2")), ("kept", Some("2"))]);
    set(&store, 30, &[("a", Some("3")), ("changed", Some("3")), ("deleted", None)]);
    set(&store, 32, &[("new", Some("3")), ("short-lived", Some("3")), ("y", Some("3"))]);
    set(&store, 34, &[("short-lived", None)]);
    let many: Vec<_> = (0..17_000).map(|number| format!("m{number:05}")).collect();
    set(&store, 36, &Vec::from_iter(many.iter().map(|key| (&key[..], Some("3")))));
    let before = scan(&store, Order::Forward, usize::MAX, 45);
    write(&store, prewrite(&[("kept", "4"), ("locked", &long)], 40)).unwrap();
    let in_memory =
        store.executor.lock(&store.ctx, requests::lock_request("p", 41), WaitPolicy::Fail);
    block_on(in_memory).unwrap().unwrap();

    prepare(&mut store, &request()).unwrap();
    finish(&mut store, &request()).unwrap();
    let after = format!("a=3 changed=2 deleted={long} kept=2 y=3");
    assert_eq!(scan(&store, Order::Forward, usize::MAX, 60), after);
    assert_eq!(scan(&store, Order::Forward, usize::MAX, 59), before);
    assert_eq!(store.read(all_locks()).unwrap(), []);
    assert!(write(&store, commit(&["kept"], 40, 70)).is_err());
    assert!(write(&store, prewrite(&[("changed", "5")], 55)).is_err(), "a conflict");
    assert!(finish(&mut store, &request()).unwrap_err().contains("not prepared"));
}

#[test]
fn a_flashback_is_journaled_only_if_it_removes_locks() {
    for has_lock in [false, true] {
        let mut store = Store::new();
        if has_lock {
            write(&store, prewrite(&[("locked", "1")], 40)).unwrap();
        }
        prepare(&mut store, &request()).unwrap();
        finish(&mut store, &request()).unwrap();
        let journal = store.oracle.journal();
        assert_eq!(journal.len(), usize::from(has_lock));
        assert!(
            journal.iter().all(|it| it.range.contains(b"locked") && it.commit_ts == Timestamp::MAX)
        );
    }
}

#[test]
fn the_largest_value_comes_back_after_others_of_its_page() {
    let mut store = Store::new();
    let [long, largest] = [100_000, kiva_kv::limits::VALUE_SIZE_MAX].map(|size| "v".repeat(size));
    set(&store, 10, &[("c", Some(&long))]);
    set(&store, 12, &[("d", Some(&largest))]);
    set(&store, 30, &[("c", None), ("d", None)]);
    prepare(&mut store, &request()).unwrap();
    finish(&mut store, &request()).unwrap();
    assert!(get(&store, "c", 70) == Ok(Some(long.into())));
    assert!(get(&store, "d", 70) == Ok(Some(largest.into())));
}

#[test]
fn a_salvage_is_journaled_as_a_deletion_of_its_region() {
    let store = Store::new();
    let loss = store.executor.find_loss(store.router.regions()[0].region.id).unwrap();
    block_on(store.executor.salvage(loss)).unwrap();
    let [entry] = store.oracle.journal().try_into().unwrap();
    assert_eq!((entry.range, entry.commit_ts), (kiva_base::KeyRange::ALL, Timestamp::ZERO));
}

#[test]
fn an_older_transaction_commits_above_the_flashback_that_it_has_outlasted() {
    let mut store = changes::watched_store();
    let commit_ts = Timestamp(changes::COVERED + 60);
    prepare(&mut store, &request()).unwrap();
    block_on(store.executor.flashback(&store.ctx, &request(), commit_ts)).unwrap();
    refresh_epoch(&mut store);
    let late = Prewrite { mode: CommitMode::OnePhase, ..prewrite(&[("k", "1")], 30) };
    assert_eq!(write(&store, late).unwrap().one_pc_commit_ts, commit_ts.next());
}

#[test]
fn a_flashback_does_not_rely_on_a_delete_above_its_commit() {
    let mut store = Store::new();
    set(&store, 30, &[("k", Some("3"))]);
    set(&store, COMMIT_TS.0 + 5, &[("k", None)]);
    prepare(&mut store, &request()).unwrap();
    finish(&mut store, &request()).unwrap();
    assert_eq!(get(&store, "k", COMMIT_TS.0), Ok(None));
}

#[test]
fn a_prepared_region_serves_only_older_reads_and_status_checks() {
    let mut store = Store::new();
    set(&store, 30, &[("k", Some("3"))]);
    for _repetition in 0..2 {
        prepare(&mut store, &request()).unwrap();
    }
    let executor = &store.executor;
    let ctx = &store.ctx;
    let read = |ts| block_on(executor.read(ctx, Get { key: "k".into(), version: Timestamp(ts) }));
    assert_eq!(read(49).unwrap(), Ok(Some("3".into())));
    assert!(is_in_progress(read(50)));
    assert!(is_in_progress(block_on(executor.write(ctx, prewrite(&[("k", "4")], 40)))));
    assert!(is_in_progress(block_on(executor.write(ctx, commit(&["k"], 40, 41)))));
    assert!(is_in_progress(block_on(executor.read(ctx, all_locks()))), "GC has to wait");
    let delete = DeleteVersions { start: "a".into(), end: "z".into(), notify_only: false };
    assert!(is_in_progress(block_on(executor.delete_range(ctx, delete))));
    let check = kiva_txn::CheckSecondaries { keys: vec!["k".into()], start_ts: Timestamp(29) };
    assert!(write(&store, check).is_ok());

    let newer = Flashback { start_ts: Timestamp(55), ..request() };
    assert!(finish(&mut store, &newer).unwrap_err().contains("not prepared"));
    prepare(&mut store, &newer).unwrap();
    assert!(finish(&mut store, &request()).unwrap_err().contains("in flashback"));
    finish(&mut store, &newer).unwrap();
    assert_eq!(get(&store, "k", 60), Ok(None));
}

#[test]
fn a_flashback_that_could_lose_data_is_not_prepared() {
    let mut store = Store::new();
    write(&store, prewrite(&[("a", "1"), ("k", "1")], 10)).unwrap();
    write(&store, commit(&["a"], 10, 11)).unwrap();
    assert!(prepare(&mut store, &request()).unwrap_err().contains("not resolved"));
    write(&store, commit(&["k"], 10, 11)).unwrap();

    let future = Flashback { version: Timestamp(50), ..request() };
    assert!(prepare(&mut store, &future).unwrap_err().contains("below its start"));
    store.executor.router().gc_watermark().raise(Timestamp(21), &store.engine).unwrap();
    assert!(prepare(&mut store, &request()).unwrap_err().contains("garbage-collected"));
    assert_eq!(get(&store, "k", 60), Ok(Some("1".into())));
}

#[test]
fn a_flashback_waits_for_an_old_async_commit_that_only_locks_its_keys() {
    let mut store = changes::watched_store();
    let at = |offset| Timestamp(changes::COVERED + offset);
    let mode = CommitMode::Async { secondaries: vec!["z".into()] };
    let mut locking = Prewrite { mode, ..prewrite(&[("k", ""), ("z", "1")], at(10).0) };
    locking.mutations[0].op = kiva_txn::MutationOp::Lock;
    assert_eq!(write(&store, locking).unwrap().min_commit_ts, at(11));
    let request = Flashback { version: at(20), start_ts: at(50), ..request() };
    assert!(prepare(&mut store, &request).unwrap_err().contains("not resolved"));
    write(&store, commit(&["k"], at(10).0, at(11).0)).unwrap();
    prepare(&mut store, &request).unwrap();
}

#[test]
fn a_feed_waits_for_a_flashback_and_gets_its_versions() {
    let mut store = Store::new();
    set(&store, 10, &[("b", Some("1"))]);
    set(&store, 30, &[("b", Some("2")), ("c", Some("3"))]);
    prepare(&mut store, &request()).expect("no locks");
    let interval = changes::request(40, 70);
    assert!(is_in_progress(block_on(store.executor.scan_changes(&store.ctx, interval.clone()))));
    finish(&mut store, &request()).expect("prepared");
    assert_eq!(changes::pages(&store, 0, interval), ["b@60 2>1, c@60 3>-"]);
}
