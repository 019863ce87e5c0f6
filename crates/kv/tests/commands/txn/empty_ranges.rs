//! Scans skip the deleted keys at the head of a queue, and miss nothing that appears there.

use kiva_base::Clock;
use kiva_kv::future_ts::TimestampSource;
use kiva_txn::CommitMode;

use super::changes::{COVERED, watched_store};
use super::import::{import, import_and_leave};
use super::*;

/// Number of items that have passed through the queue.
const TAKEN: usize = 1_000;

/// Timestamp of the first scan.
const SCANNED: u64 = COVERED + 100;

fn item(number: usize) -> String {
    format!("q{number:04}")
}

/// Commits one operation on several keys just above `start_ts`.
fn change(store: &Store, keys: &[String], op: &MutationOp, start_ts: u64) {
    let mutations = Vec::from_iter(keys.iter().map(|key| (key.as_str(), op.clone())));
    let prewrite =
        Prewrite { mode: CommitMode::TwoPhases, ..requests::prewrite(&mutations, start_ts) };
    write(store, prewrite).expect("no rival");
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    write(store, commit(&keys, start_ts, start_ts + 1)).expect("it holds the locks");
}

fn put(value: &'static str) -> MutationOp {
    MutationOp::Put(value.into())
}

fn head(store: &Store, version: u64) -> String {
    scan(store, Order::Forward, 1, version)
}

/// Returns a store whose queue has two items left, and was read once.
fn queue() -> Store {
    let store = watched_store();
    let items = Vec::from_iter((0..TAKEN + 2).map(item));
    change(&store, &items, &put("v"), COVERED + 10);
    change(&store, &items[..TAKEN], &MutationOp::Delete, COVERED + 20);
    assert_eq!(head(&store, SCANNED), "q1000=v");
    store
}

#[test]
fn a_scan_sees_a_commit_at_the_timestamp_of_its_validation() {
    let store = queue();
    let commit_ts = Timestamp(SCANNED + 20);
    write(&store, prewrite(&[("q0700", "again")], SCANNED + 10)).expect("no rival");
    let mut ctx = store.ctx.clone();
    ctx.rules.resolved_locks.insert(Timestamp(SCANNED + 10));
    let validation = Scan { limit: 1, version: commit_ts, ..Scan::default() };
    block_on(store.executor.read(&ctx, validation)).expect("it works").expect("no other lock");
    write(&store, commit(&["q0700"], SCANNED + 10, commit_ts.0)).expect("it holds the lock");
    assert_eq!(head(&store, SCANNED + 30), "q0700=again");
}

#[test]
fn a_scan_in_the_future_hides_nothing_from_later_ones() {
    let store = queue();
    let now = block_on(store.oracle.fresh_timestamp()).expect("it counts");
    store.executor.observe_timestamp(now, store.clock.now());
    assert_eq!(head(&store, now.0 + 50), "q1000=v");
    store.executor.observe_timestamp(Timestamp(now.0 + 20), store.clock.now());
    change(&store, &[item(700)], &put("again"), now.0 + 10);
    assert_eq!(head(&store, now.0 + 60), "q0700=again");
}

#[test]
fn a_second_scan_does_not_read_the_deleted_keys() {
    let store = queue();
    // Behind the back of the log: a scan that gets here returns the key.
    let mut batch = WriteBatch::new();
    let record = |number, ts| Key(item(number).into()).encode().append_ts(Timestamp(ts));
    batch.delete(Cf::Write, &record(500, COVERED + 21));
    store.engine.write(&batch).expect("memory");
    change(&store, &[item(TAKEN)], &MutationOp::Delete, SCANNED + 10);
    assert_eq!(head(&store, SCANNED + 20), "q1001=v");
    change(&store, &[item(TAKEN + 1)], &MutationOp::Delete, SCANNED + 30);
    assert_eq!(head(&store, SCANNED + 40), "");
    assert_eq!(scan(&store, Order::Reverse, 1, SCANNED + 40), "q0500=v");
}

#[test]
fn a_scan_sees_keys_and_locks_that_appear_among_the_deleted_ones() {
    let store = queue();
    write(&store, prewrite(&[("q0700", "again")], SCANNED + 10)).expect("no rival");
    assert_eq!(head(&store, SCANNED + 5), "q1000=v");
    assert_eq!(head(&store, SCANNED + 11), format!("q0700 locked @{}", SCANNED + 10));
    write(&store, commit(&["q0700"], SCANNED + 10, SCANNED + 20)).expect("it holds the lock");
    assert_eq!(head(&store, SCANNED + 21), "q0700=again");
    change(&store, &[item(300)], &put("early"), SCANNED + 30);
    assert_eq!(scan(&store, Order::Forward, 3, SCANNED + 40), "q0300=early q0700=again q1000=v");
}

#[test]
fn an_older_snapshot_still_has_the_deleted_keys() {
    let store = queue();
    assert_eq!(head(&store, COVERED + 15), "q0000=v");
    assert_eq!(head(&store, COVERED + 25), "q1000=v");
}

#[test]
fn a_scan_sees_an_import_below_the_timestamp_of_the_last_one() {
    let store = queue();
    import(&store, COVERED + 50, [("q0123x".into(), Some("imported".into()))]);
    assert_eq!(head(&store, SCANNED + 10), "q0123x=imported");
}

#[test]
fn a_scan_sees_an_import_whose_client_has_disconnected() {
    let has_left = |store: &Store| {
        import_and_leave(store, COVERED + 50, ("q0123x".into(), Some("imported".into())))
    };
    let store = std::iter::repeat_with(queue).find(has_left).expect("the attempts do not end");
    // It follows the import in the log.
    change(&store, &["z".into()], &put("v"), SCANNED + 10);
    assert_eq!(head(&store, SCANNED + 20), "q0123x=imported");
}

kiva_testkit::witnesses! {
    TxnFlaw::ScanIgnoresRefilledRange =>
        a_scan_sees_keys_and_locks_that_appear_among_the_deleted_ones,
    TxnFlaw::ImportNotedByCaller => a_scan_sees_an_import_whose_client_has_disconnected,
}
