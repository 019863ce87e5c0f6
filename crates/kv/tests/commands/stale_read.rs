//! Stale reads and safe timestamps on one store.

use bytes::Bytes;
use futures_executor::block_on;
use kiva_base::{Clock, Key, KeyRange, Moment, RaftTerm, RegionError, RegionId, Timestamp};
use kiva_kv::{ApiVersion, CommandContext, Error};
use kiva_raftstore::observer::{RegionObserver, RegionScan};
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::{Commit, Get, MutationOp};

use crate::async_commit::leader_store;
use crate::requests::prewrite;

const REGION: RegionId = RegionId::new(2).expect("not zero");

/// Locks a key for the transaction of `start_ts`.
fn lock(store: &Store, key: &'static str, start_ts: u64) {
    let prewrite = prewrite(&[(key, MutationOp::Put(format!("of {start_ts}").into()))], start_ts);
    let reply = store.write(prewrite);
    reply.expect("the store works").expect("no conflict");
}

fn commit(store: &Store, key: &'static str, start_ts: u64, commit_ts: u64) {
    let start_ts = Timestamp(start_ts);
    let commit_ts = Timestamp(commit_ts);
    let commit = Commit { keys: vec![key.into()], start_ts, commit_ts };
    let reply = store.write(commit);
    reply.expect("the store works").expect("it was locked");
}

/// Sends `ts` of the scheduler repeatedly until the safe timestamp reaches `expected`. Locks are
/// scanned in the background, so the first results may be lower.
fn expect_safe_ts(store: &Store, ts: u64, expected: u64) {
    let router = store.executor.router();
    let mut safe_ts = router.safe_ts(REGION);
    for _ in 0..200_000 {
        deliver_timestamp(store, store.clock.now(), ts);
        safe_ts = router.safe_ts(REGION);
        if safe_ts >= Timestamp(expected) {
            break;
        }
        std::thread::yield_now();
    }
    // Another timestamp does not raise it further.
    deliver_timestamp(store, store.clock.now(), ts);
    assert_eq!((safe_ts, router.safe_ts(REGION)), (Timestamp(expected), Timestamp(expected)));
}

/// Sends a timestamp that the store requested at `requested_at`, and lets the store process it.
fn deliver_timestamp(store: &Store, requested_at: Moment, ts: u64) {
    let router = store.executor.router();
    router.on_timestamp(requested_at, Timestamp(ts));
    // The result of a scan arrives as a separate message.
    for _ in 0..3 {
        drop(block_on(router.inspect(REGION)));
    }
}

fn stale_read(store: &Store, key: &'static str, version: u64) -> Result<Option<Bytes>, Error> {
    let ctx = CommandContext { stale_read: true, ..store.ctx.clone() };
    let get = Get { key: key.into(), version: Timestamp(version) };
    let reply = block_on(store.executor.read(&ctx, get))?;
    Ok(reply.expect("a stale read ignores locks"))
}

/// Before the first timestamp handed out after the election, max-ts may lack reads of the previous
/// leader.
#[test]
fn max_ts_is_synced_by_a_timestamp_newer_than_the_election() {
    let store = leader_store();
    let manager = store.executor.concurrency_manager();
    let term = store.executor.router().regions()[0].term;
    assert!(!manager.is_max_ts_synced(REGION, term));
    deliver_timestamp(&store, Moment::default(), 70);
    assert!(!manager.is_max_ts_synced(REGION, term), "a timestamp from before the election");
    deliver_timestamp(&store, store.clock.now(), 80);
    assert!(manager.is_max_ts_synced(REGION, term));
    assert_eq!(manager.max_ts().get(), Timestamp(80));
    assert!(!manager.is_max_ts_synced(REGION, RaftTerm(term.0 + 1)));
}

#[test]
fn the_safe_timestamp_is_below_the_oldest_lock() {
    let store = leader_store();
    lock(&store, "k", 10);
    commit(&store, "k", 10, 20);
    let refused = stale_read(&store, "k", 20).expect_err("no lock scan has finished");
    assert!(matches!(refused, Error::Region(RegionError::DataIsNotReady { .. })), "{refused}");
    expect_safe_ts(&store, 40, 40);
    assert_eq!(stale_read(&store, "k", 40).unwrap().as_deref(), Some(&b"of 10"[..]));
    lock(&store, "k", 50);
    // The transaction may commit at 51.
    expect_safe_ts(&store, 90, 49);
    let refused = stale_read(&store, "k", 50).expect_err("not final");
    let message = "can serve stale reads up to 49 only";
    assert!(refused.to_string().ends_with(message), "{refused}");
    commit(&store, "k", 50, 60);
    expect_safe_ts(&store, 100, 100);
    assert_eq!(stale_read(&store, "k", 59).unwrap().as_deref(), Some(&b"of 10"[..]));
    assert_eq!(stale_read(&store, "k", 60).unwrap().as_deref(), Some(&b"of 50"[..]));
}

/// A later lock commits later, whatever its start timestamp, so stale reads can ignore it.
#[test]
fn a_stale_read_ignores_locks_and_does_not_raise_max_ts() {
    let store = leader_store();
    lock(&store, "k", 10);
    commit(&store, "k", 10, 20);
    expect_safe_ts(&store, 40, 40);
    let max_ts = store.executor.concurrency_manager().max_ts().get();
    lock(&store, "k", 30);
    assert_eq!(stale_read(&store, "k", 40).unwrap().as_deref(), Some(&b"of 10"[..]));
    assert_eq!(store.executor.concurrency_manager().max_ts().get(), max_ts);
    let get = Get { key: "k".into(), version: Timestamp(40) };
    let reply = store.read(get).expect("the store works");
    assert!(reply.is_err(), "a leader read is blocked by the lock");
}

/// No log entry reports locks that are destroyed with their range.
#[test]
fn destroyed_locks_do_not_limit_the_safe_timestamp() {
    let store = leader_store();
    expect_safe_ts(&store, 5, 5);
    lock(&store, "k", 10);
    expect_safe_ts(&store, 40, 9);
    block_on(store.executor.destroy_range(&"a".into(), &"z".into())).expect("the store works");
    expect_safe_ts(&store, 50, 50);
}

/// A hibernating region would not scan its locks again, and so lose its safe timestamp.
#[test]
fn a_range_that_is_destroyed_elsewhere_does_not_stop_the_safe_timestamp() {
    let range = KeyRange::new(Bytes::new(), Key::from("m").encode().0).expect("in order");
    let store = Store::with(ApiVersion::V1, range);
    let info = &store.executor.router().regions()[0];
    let manager = store.executor.concurrency_manager();
    let estimate = |ts| manager.on_timestamp(&info.region, info.term, Timestamp(ts));
    let RegionScan(scan) = estimate(5).scan.expect("a new leader does not know its locks");
    scan(&**store.executor.router().engine()).expect("memory");
    block_on(store.executor.destroy_range(&"x".into(), &"z".into())).expect("the store works");
    assert_eq!(estimate(50).safe_ts, Some(Timestamp(50)));
}
