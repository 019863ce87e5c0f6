//! Reads of committed changes, by a scan and by the index of recent commits.

use kiva_api::store::{ChangePage, KeyVersion, ScanChanges, VersionPosition};
use kiva_base::{Clock, RegionId};
use kiva_kv::WaitPolicy;
use kiva_kv::limits::HORIZON_AHEAD_MAX_MS;
use kiva_txn::CommitMode;

use super::*;

/// Timestamp of the election; the index covers the commits beyond the horizon of other leaders.
const ELECTED: u64 = 1;
pub(super) const COVERED: u64 = ELECTED + (HORIZON_AHEAD_MAX_MS + 1) * Timestamp::PER_MS;

pub(super) fn request(after: u64, until: u64) -> ScanChanges {
    ScanChanges {
        start: VersionPosition::first_of(Key::default()),
        end: Key::default(),
        after: Timestamp(after),
        until: Timestamp(until),
        seen_at: Timestamp(after),
        page_size: usize::MAX,
        with_old_values: true,
    }
}

/// Returns a line for each page, with timestamps relative to `base`.
pub(super) fn pages(store: &Store, base: u64, mut request: ScanChanges) -> Vec<String> {
    let text = |value: &Option<Bytes>| match value {
        Some(value) => value[..value.len().min(3)].escape_ascii().to_string(),
        None => "-".to_owned(),
    };
    let describe = |it: &KeyVersion| {
        let old = text(&it.old_value);
        let new = text(&it.value);
        format!("{}@{} {old}>{new}", it.key.escaped(), it.commit_ts.0 - base)
    };
    let mut pages = Vec::new();
    loop {
        let page = block_on(store.executor.scan_changes(&store.ctx, request.clone()));
        let (line, next) = match page.expect("the store works") {
            Ok(ChangePage::Versions { versions, next }) => {
                (versions.iter().map(describe).collect::<Vec<_>>().join(", "), next)
            }
            Ok(ChangePage::Locked(locks)) => (format!("{} locked", locks[0].key.escaped()), None),
            Err(refusal) => (refusal.to_string(), None),
        };
        pages.push(line);
        let Some(next) = next else { return pages };
        request.start = next;
    }
}

/// Returns a store whose region is watched from [`COVERED`] on.
pub(super) fn watched_store() -> Store {
    watch(Store::new())
}

fn watch(store: Store) -> Store {
    let router = store.executor.router();
    let region = RegionId::new(2).expect("not zero");
    // A leader that has served nothing hibernates within a few ticks, and then takes no timestamp.
    store.put("raw", "awake");
    store.clock.advance(std::time::Duration::from_secs(1));
    // The safe timestamp needs what the hints need: a timestamp, and a scan of the locks.
    let is_ready = (0..200_000).any(|_| {
        block_on(router.inspect(region));
        router.on_timestamp(store.clock.now(), Timestamp(ELECTED));
        !router.safe_ts(region).is_zero()
    });
    assert!(is_ready, "the region has no safe timestamp");
    assert_eq!(pages(&store, 0, request(COVERED, COVERED)), [""]);
    store
}

/// Runs a test on intervals that need a scan, and on intervals that the index covers.
fn with_and_without_index(test: impl Fn(&Store, u64)) {
    test(&watched_store(), 10);
    test(&watched_store(), COVERED);
}

fn put(store: &Store, key: &str, value: &str, commit_ts: u64) {
    write(store, prewrite(&[(key, value)], commit_ts - 1)).expect("no conflict");
    write(store, commit(&[key], commit_ts - 1, commit_ts)).expect("locked");
}

#[test]
fn an_interval_has_its_puts_and_deletes_and_nothing_else() {
    with_and_without_index(|store, t| {
        put(store, "a", "1", t + 2);
        put(store, "a", &"long".repeat(100), t + 4);
        let ops = [("a", MutationOp::Delete), ("b", MutationOp::Lock)];
        write(store, requests::prewrite(&ops, t + 5)).expect("no conflict");
        write(store, commit(&["a", "b"], t + 5, t + 6)).expect("locked");
        let rollback = Rollback { keys: vec!["c".into()], start_ts: Timestamp(t + 5) };
        write(store, rollback).expect("not committed");
        put(store, "d", "2", t + 6);
        put(store, "d", "3", t + 8);
        store.put("raw", "4");

        let all = ["a@6 lon>-", "a@4 1>lon", "d@6 ->2"];
        assert_eq!(pages(store, t, request(t + 2, t + 6)), [all.join(", ")]);
        let mut small = pages(store, t, ScanChanges { page_size: 1, ..request(t + 2, t + 6) });
        small.retain(|page| !page.is_empty());
        assert_eq!(small, all, "a page may end within a key");
        let bounded = ScanChanges { end: "d".into(), ..request(t + 4, t + 9) };
        assert_eq!(pages(store, t, bounded), ["a@6 lon>-"]);
    });
}

#[test]
fn a_narrow_range_is_scanned_when_its_region_has_many_commits() {
    let store = &watched_store();
    let t = COVERED;
    put(store, "a", "old", t);
    put(store, "a", "new", t + 2);
    let keys = Vec::from_iter((0..3_000).map(|number| format!("k{number}")));
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    let pairs = Vec::from_iter(keys.iter().map(|key| (*key, "v")));
    write(store, prewrite(&pairs, t + 3)).expect("no conflict");
    write(store, commit(&keys, t + 3, t + 4)).expect("locked");

    // Only a scan meets the old version, which gives it one more page.
    let narrow = |until| ScanChanges { end: "b".into(), page_size: 1, ..request(t, until) };
    assert_eq!(pages(store, t, narrow(t + 2)), ["a@2 old>new"]);
    assert_eq!(pages(store, t, narrow(t + 4)), ["a@2 old>new", ""]);
    assert_eq!(pages(store, t, request(t, t + 4)).concat().matches('@').count(), 3_001);
}

#[test]
fn only_locks_that_may_commit_in_the_interval_block_it() {
    with_and_without_index(|store, t| {
        let locking = requests::lock_request("p", t + 1);
        block_on(store.executor.lock(&store.ctx, locking, WaitPolicy::Fail))
            .expect("the store works")
            .expect("not locked");
        write(store, prewrite(&[("a", "1")], t + 5)).expect("no conflict");
        assert_eq!(pages(store, t, request(t, t + 4)), [""]);
        assert_eq!(pages(store, t, request(t, t + 7)), ["a locked"]);
        write(store, commit(&["a"], t + 5, t + 6)).expect("locked");
        assert_eq!(pages(store, t, request(t, t + 7)), ["a@6 ->1"]);
    });
}

#[test]
fn a_one_phase_commit_lands_above_the_intervals_that_were_read() {
    with_and_without_index(|store, t| {
        assert_eq!(pages(store, t, request(t, t + 20)), [""]);
        let one_phase = Prewrite { mode: CommitMode::OnePhase, ..prewrite(&[("a", "1")], t + 3) };
        let commit_ts = write(store, one_phase).expect("no conflict").commit_ts().0;
        let expected = format!("a@{} ->1", commit_ts - t);
        assert_eq!(pages(store, t, request(t + 20, COVERED + 30)), [expected]);
    });
}

#[test]
fn a_commit_that_an_earlier_leader_has_written_ahead_is_found() {
    let earlier = Store::new();
    let ahead = HORIZON_AHEAD_MAX_MS * Timestamp::PER_MS;
    put(&earlier, "a", "1", ahead);
    let store = watch(earlier.crash(kiva_kv::Options::new(7)));
    assert_ne!(pages(&store, 0, request(ahead - 1, COVERED)), [""]);
}

/// Records and a lock are written behind the executor, so that only a scan meets them.
#[test]
fn a_covered_interval_is_read_without_a_scan_of_records_or_locks() {
    let store = watched_store();
    put(&store, "a", "1", COVERED + 2);
    let record = kiva_txn::write::Write::rollback(Timestamp(5), false).encode();
    let mut batch = WriteBatch::new();
    for number in 0..=kiva_txn::limits::PAGE_RECORDS_MAX {
        let key = Key::from(format!("old{number}")).encode();
        batch.put(Cf::Write, &key.append_ts(Timestamp(5)), &record);
    }
    let lock =
        kiva_txn::prewrite(&*store.engine.snapshot(), &prewrite(&[("z", "1")], 7), Timestamp(0));
    batch.append(&lock.expect("memory").batch);
    store.engine.write(&batch).expect("memory");

    assert_eq!(pages(&store, COVERED, request(COVERED, COVERED + 2)), ["a@2 ->1"]);
    assert_eq!(pages(&store, COVERED, request(COVERED - 1, COVERED + 2)), ["a@2 ->1", "z locked"]);
}

#[test]
fn an_interval_below_the_gc_watermark_is_refused() {
    let store = Store::new();
    let router = store.executor.router();
    router.gc_watermark().raise(Timestamp(10), &**router.engine()).expect("memory");
    assert_eq!(pages(&store, 0, request(10, 20)), [""]);
    let too_old = KeyError::TooOld { as_of: Timestamp(9) };
    assert_eq!(pages(&store, 0, request(9, 20)), [too_old.to_string()]);
}
