//! Transactions with a calculated commit timestamp: async commit and 1PC.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_executor::block_on;
use kiva_base::error::DEADLINE_EXCEEDED;
use kiva_base::{Clock, Key, KeyError, RegionError, RegionId, Timestamp};
use kiva_kv::{CommandContext, Error};
use kiva_raftstore::observer::{RegionEvent, RegionObserver};
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::{Cleanup, CommitMode, Get, MutationOp, Prewrite, PrewriteReply};

use crate::requests::prewrite;

const REGION: RegionId = RegionId::new(2).expect("not zero");

/// Returns a store that leads its region but has no timestamp of its term yet.
pub(crate) fn leader_store() -> Store {
    let store = Store::new();
    store.clock.advance(Duration::from_secs(1));
    block_on(store.executor.router().inspect(REGION));
    store
}

pub(crate) fn deliver_timestamp(store: &Store, ts: u64) {
    let router = store.executor.router();
    router.on_timestamp(store.clock.now(), Timestamp(ts));
    for _ in 0..3 {
        drop(block_on(router.inspect(REGION)));
    }
}

fn request(key: &'static str, start_ts: u64, mode: CommitMode) -> Prewrite {
    let value = MutationOp::Put(format!("of {start_ts}").into());
    Prewrite { mode, ..prewrite(&[(key, value)], start_ts) }
}

fn write(store: &Store, key: &'static str, start_ts: u64, mode: CommitMode) -> PrewriteReply {
    let reply = store.executor.write(&store.ctx, request(key, start_ts, mode));
    block_on(reply).expect("the store works").expect("no conflict")
}

fn read(store: &Store, key: &'static str, version: u64) -> Option<Bytes> {
    let get = Get { key: key.into(), version: Timestamp(version) };
    let reply = store.read(get).expect("the store works");
    reply.expect("no lock")
}

/// Writes a key. The write waits until the scheduler has handed out `ts`.
fn write_after_timestamp(store: &Store, key: &'static str, ts: u64) {
    let command = request(key, 10, CommitMode::OnePhase);
    let mut first = pin!(store.executor.write(&store.ctx, command));
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..100 {
        assert!(first.as_mut().poll(&mut context).is_pending());
        block_on(store.executor.router().inspect(REGION));
    }
    deliver_timestamp(store, ts);
    let reply = block_on(first).expect("the store works").expect("no conflict");
    assert_eq!(reply.one_pc_commit_ts, Timestamp(ts + 1));
}

/// Another leader may have served reads up to the first timestamp handed out after the election.
#[test]
fn the_first_calculated_commit_after_an_election_waits_for_a_timestamp() {
    write_after_timestamp(&leader_store(), "k", 50);
}

/// The same holds for the keys that a region merge adds.
#[test]
fn the_first_calculated_commit_after_a_merge_waits_for_a_timestamp() {
    let store = leader_store();
    deliver_timestamp(&store, 50);
    write(&store, "k", 10, CommitMode::OnePhase);
    store.executor.concurrency_manager().on_event(&RegionEvent::Grown { region: REGION });
    write_after_timestamp(&store, "l", 70);
}

#[test]
fn a_wait_for_a_timestamp_ends_at_the_deadline() {
    let store = leader_store();
    let deadline = store.clock.now() + Duration::from_millis(100);
    let ctx = CommandContext { deadline: Some(deadline), ..store.ctx.clone() };
    let mut late = pin!(store.executor.write(&ctx, request("k", 10, CommitMode::OnePhase)));
    assert!(late.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    store.clock.advance(Duration::from_secs(1));
    let refused = block_on(late).expect_err("it is too late");
    let Error::Region(RegionError::ServerIsBusy { reason }) = refused else { panic!("{refused}") };
    assert_eq!(reason, DEADLINE_EXCEEDED);
}

/// An earlier read at a later timestamp stays valid.
#[test]
fn a_calculated_commit_timestamp_is_above_all_reads() {
    let store = leader_store();
    deliver_timestamp(&store, 20);
    assert_eq!(read(&store, "k", 30), None);
    let reply = write(&store, "k", 25, CommitMode::OnePhase);
    assert_eq!(reply.one_pc_commit_ts, Timestamp(31));
    assert_eq!(read(&store, "k", 30), None);
    assert_eq!(read(&store, "k", 31).as_deref(), Some(&b"of 25"[..]));

    let mode = CommitMode::Async { secondaries: vec![Key::from("other")] };
    let reply = write(&store, "l", 35, mode);
    assert_eq!(reply.min_commit_ts, Timestamp(36));
    assert_eq!(read(&store, "l", 35), None, "invisible below its commit timestamp");
}

/// The decision then runs on the pool.
#[test]
fn a_commit_that_needs_the_disk_is_above_all_reads_too() {
    let store = leader_store();
    deliver_timestamp(&store, 20);
    assert_eq!(read(&store, "k", 30), None);
    store.engine.set_cache_cold(true);
    assert_eq!(write(&store, "k", 25, CommitMode::OnePhase).one_pc_commit_ts, Timestamp(31));
    assert_eq!(read(&store, "k", 30), None);
}

/// With concurrent readers and writers of one key, a repeated read at the same timestamp returns
/// the same value.
#[test]
fn repeated_reads_at_a_timestamp_return_the_same_value() {
    let store = leader_store();
    deliver_timestamp(&store, 1_000);
    let clock = std::sync::atomic::AtomicU64::new(2_000);
    let next = || clock.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
    let store = &store;
    let next = &next;
    let reads: Vec<(u64, Option<Bytes>)> = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(move || {
                    let mut committed = 0;
                    while committed < 200 {
                        let request = request("k", next(), CommitMode::OnePhase);
                        let reply = store.write(request);
                        committed += u32::from(reply.expect("the store works").is_ok());
                    }
                })
            })
            .collect();
        let mut reads = Vec::new();
        while writers.iter().any(|writer| !writer.is_finished()) {
            let version = next();
            reads.push((version, read(store, "k", version)));
        }
        reads
    });
    assert!(reads.len() > 10);
    for (version, value) in reads {
        assert_eq!(read(store, "k", version), value, "at {version}");
    }
}

/// Dropping the future does not cancel a proposed write. Later reads wait for it, so it never
/// appears afterwards.
#[test]
fn a_proposed_write_is_visible_although_its_caller_disconnected() {
    let store = leader_store();
    deliver_timestamp(&store, 20);
    let mut reads = Vec::new();
    for start_ts in (30..430).step_by(2) {
        {
            let request = request("k", start_ts, CommitMode::OnePhase);
            let mut write = pin!(store.executor.write(&store.ctx, request));
            for _ in 0..start_ts % 7 {
                if let Poll::Ready(reply) =
                    write.as_mut().poll(&mut Context::from_waker(Waker::noop()))
                {
                    reply.expect("the store works").expect("no conflict");
                    break;
                }
                block_on(store.executor.router().inspect(REGION));
            }
        }
        reads.push((start_ts, read(&store, "k", start_ts + 1)));
    }
    let is_written = |(start_ts, value): &&(u64, Option<Bytes>)| {
        value.as_deref() == Some(format!("of {start_ts}").as_bytes())
    };
    assert!(reads.iter().filter(is_written).count() > 10, "{reads:?}");
    for (start_ts, value) in reads {
        assert_eq!(read(&store, "k", start_ts + 1), value, "of {start_ts}");
    }
}

/// Its other keys may be locked as well, and then it is committed.
#[test]
fn a_cleanup_leaves_an_async_commit_alone_however_old() {
    let store = leader_store();
    deliver_timestamp(&store, 50);
    write(&store, "k", 10, CommitMode::Async { secondaries: vec!["other".into()] });
    let cleanup = Cleanup { key: "k".into(), start_ts: Timestamp(10), current_ts: Timestamp::MAX };
    assert!(matches!(store.write(cleanup), Ok(Err(KeyError::Locked(_)))));
}

kiva_testkit::witnesses! {
    TxnFlaw::CleanupEndsAsyncCommit => a_cleanup_leaves_an_async_commit_alone_however_old,
    TxnFlaw::ReadKeepsMaxTs => a_calculated_commit_timestamp_is_above_all_reads,
    TxnFlaw::CommitTsBeforeMaxTsSync =>
        the_first_calculated_commit_after_an_election_waits_for_a_timestamp,
}
