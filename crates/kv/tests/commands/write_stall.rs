//! Write stall of the engine: entries wait in the apply queue, and all else continues. Nearly full
//! disk: only commands that add data are rejected.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_executor::block_on;
use kiva_api::store::{PutPair, RawBatchDelete, RawBatchPut};
use kiva_base::error::DEADLINE_EXCEEDED;
use kiva_base::{Clock, RegionError, RegionId, Timestamp};
use kiva_engine::Cf;
use kiva_kv::{ApiVersion, CommandContext, Error, WaitPolicy};
use kiva_raftlog::limits::{SLOW_STORE_AFTER, SLOW_STORE_RECOVERY};
use kiva_testkit::engine::TestEngine;
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::{Commit, CommitMode, MutationOp, Prewrite, ScanLock};

use crate::requests::{lock_request, prewrite};

/// Returns a store with the pair `k=old`, whose engine is in a write stall.
pub(crate) fn stalled_store() -> (Store, TestEngine) {
    let before = Store::new();
    before.put("k", "old");
    let Store { engine, disk, threads, .. } = before;
    drop(threads);
    let stallable = TestEngine::new(engine);
    let store = Store::reopen(stallable.clone(), disk, ApiVersion::V1);
    store.wait_for_lease();
    stallable.set_stalled(true);
    (store, stallable)
}

fn put(value: &str) -> RawBatchPut {
    let pairs = vec![PutPair { key: "k".into(), value: value.to_owned().into(), ttl_s: 0 }];
    RawBatchPut { cf: String::new(), for_cas: false, pairs }
}

#[test]
fn a_store_continues_during_a_write_stall() {
    let (store, stallable) = stalled_store();
    let inspect = || {
        let region = RegionId::new(2).expect("not zero");
        block_on(store.executor.router().inspect(region)).expect("the loop goes on")
    };
    let applied = inspect().state.applied.index;
    let mut write = pin!(store.executor.write(&store.ctx, put("new")));
    let mut context = Context::from_waker(Waker::noop());
    assert!(write.as_mut().poll(&mut context).is_pending());
    while inspect().raft.hard_state.commit == applied {
        std::thread::yield_now();
    }
    assert_eq!(inspect().state.applied.index, applied, "committed, and not applied");
    assert_eq!(store.get("k").as_deref(), Some("old"), "the new value is not applied");

    stallable.set_stalled(false);
    // The next tick retries the apply.
    store.clock.advance(Duration::from_secs(1));
    inspect();
    block_on(write).expect("applied");
    assert_eq!(store.get("k").as_deref(), Some("new"));
}

#[test]
fn a_store_reports_a_long_write_stall_until_it_has_recovered() {
    let (store, stallable) = stalled_store();
    let router = store.executor.router();
    let inspect =
        || block_on(router.inspect(RegionId::new(2).expect("not zero"))).expect("it lives");
    let is_slow = || router.apply_delay().is_slow(store.clock.now());
    let applied = inspect().state.applied.index;
    let mut write = pin!(store.executor.write(&store.ctx, put("new")));
    assert!(write.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    while inspect().raft.hard_state.commit == applied {
        std::thread::yield_now();
    }
    // The loop has finished the iteration that noticed the stall.
    inspect();
    assert!(!is_slow());
    store.clock.advance(SLOW_STORE_AFTER);
    assert!(is_slow());

    stallable.set_stalled(false);
    store.clock.advance(Duration::from_millis(100));
    block_on(write).expect("applied");
    inspect();
    assert!(is_slow(), "still reported as slow");
    store.clock.advance(SLOW_STORE_RECOVERY);
    assert!(!is_slow());
}

/// Pipelined locking: a lock that does not fit into memory is granted once the leader has it in its
/// log.
#[test]
fn a_lock_in_the_log_is_granted_before_it_is_applied() {
    let (store, stallable) = stalled_store();
    let proposed = store.executor.stats().proposed;
    let mut number = 0;
    while store.executor.stats().proposed < proposed + 3 {
        let command = lock_request(&format!("{number:0>4000}"), 1);
        let locked = block_on(store.executor.lock(&store.ctx, command, WaitPolicy::Fail));
        locked.expect("the store works").expect("the key is unlocked");
        number += 1;
    }
    stallable.set_stalled(false);
    store.clock.advance(Duration::from_secs(1));
}

/// The commit timestamp is above all earlier reads, but the start timestamp is below them.
#[test]
fn an_in_flight_lock_is_listed_by_start_timestamp() {
    let (store, stallable) = stalled_store();
    let router = store.executor.router();
    let inspect = || block_on(router.inspect(RegionId::new(2).expect("not zero")));
    stallable.set_stalled(false);
    let write = |key| {
        let mode = CommitMode::Async { secondaries: vec![] };
        let request = Prewrite { mode, ..prewrite(&[(key, MutationOp::Put("value".into()))], 10) };
        store.executor.write(&store.ctx, request)
    };
    let mut context = Context::from_waker(Waker::noop());
    let mut first = pin!(write("first"));
    // The write waits for a timestamp handed out since the election. A cluster sends one with each
    // tick.
    let written = loop {
        if let Poll::Ready(written) = first.as_mut().poll(&mut context) {
            break written;
        }
        store.clock.advance(Duration::from_millis(100));
        inspect();
        router.on_timestamp(store.clock.now(), Timestamp(50));
    };
    written.expect("the store works").expect("no conflict");
    let proposed = store.executor.stats().proposed;

    stallable.set_stalled(true);
    let mut write = pin!(write("t"));
    let locks = |max_version| {
        let max_version = Timestamp(max_version);
        let limit = 9;
        store.executor.read(&store.ctx, ScanLock { max_version, limit, ..Default::default() })
    };
    for _ in 0..3 {
        assert!(write.as_mut().poll(&mut context).is_pending());
        inspect();
    }
    assert_eq!(store.executor.stats().proposed, proposed + 1);
    assert_eq!(
        block_on(locks(9)).expect("the store works"),
        [],
        "the start timestamp is above the limit"
    );
    let mut locks = pin!(locks(10));
    // A command that did not wait would have its snapshot by now, without the lock.
    for _ in 0..3 {
        assert!(locks.as_mut().poll(&mut context).is_pending());
        inspect();
    }
    stallable.set_stalled(false);
    // The next tick retries the apply.
    store.clock.advance(Duration::from_millis(100));
    let found = block_on(locks).expect("the store works");
    assert_eq!(found.iter().map(|lock| &*lock.key.0).collect::<Vec<_>>(), [&b"first"[..], b"t"]);
    let reply = block_on(write).expect("applied").expect("no conflict");
    assert_eq!(reply.min_commit_ts, Timestamp(51), "min_commit_ts is above all reads");
}

/// The latches are held until the entry is applied, however long that takes.
#[test]
fn a_latch_wait_ends_at_the_deadline() {
    let (store, stallable) = stalled_store();
    let mut context = Context::from_waker(Waker::noop());
    let mut first = pin!(store.executor.write(&store.ctx, put("first")));
    assert!(first.as_mut().poll(&mut context).is_pending());
    let deadline = Some(store.clock.now() + Duration::from_millis(500));
    let ctx = CommandContext { deadline, ..store.ctx.clone() };
    let mut second = pin!(store.executor.write(&ctx, put("second")));
    assert!(second.as_mut().poll(&mut context).is_pending());

    store.clock.advance(Duration::from_secs(1));
    let refused = block_on(second).expect_err("the deadline has passed");
    let Error::Region(RegionError::ServerIsBusy { reason }) = refused else {
        panic!("{refused:?}");
    };
    assert_eq!(reason, DEADLINE_EXCEEDED);

    stallable.set_stalled(false);
    store.clock.advance(Duration::from_secs(1));
    block_on(first).expect("applied");
    assert_eq!(store.get("k").as_deref(), Some("first"));
}

#[test]
fn a_nearly_full_store_accepts_only_commands_that_free_space() {
    let store = Store::new();
    for key in ["gone", "kept"] {
        store.put(key, "value");
    }
    // The preallocated log exceeds this capacity.
    store.disk.set_capacity(1024 * 1024);
    store.log.refresh_disk_space().expect("memory");

    let put = |key| store.put_in(Cf::Default, key, "value", 0);
    let refused = |answer| match answer {
        Err(Error::Region(RegionError::DiskFull { store, reason })) => {
            assert_eq!(store.get(), 1);
            assert!(reason.contains("deletes are served"), "{reason}");
        }
        other => panic!("{other:?}"),
    };
    refused(put("new"));
    let write = |op| store.write(prewrite(&[("t", op)], 10));
    refused(write(MutationOp::Put("value".into())).map(drop));
    assert_eq!(store.get("kept").as_deref(), Some("value"));
    let delete = RawBatchDelete { cf: String::new(), for_cas: false, keys: vec!["gone".into()] };
    store.write(delete).expect("a delete");
    write(MutationOp::Delete).expect("a region").expect("no conflict");
    let commit =
        Commit { keys: vec!["t".into()], start_ts: Timestamp(10), commit_ts: Timestamp(11) };
    store.write(commit).expect("a region").expect("it is locked");
    assert_eq!(store.get("gone"), None);

    store.disk.set_capacity(1024 * 1024 * 1024);
    store.log.refresh_disk_space().expect("memory");
    put("new").expect("memory is available again");
}

#[test]
fn flow_control_delays_writes_and_refuses_those_that_would_wait_too_long() {
    let store = Store::new();
    store.engine.set_write_pressure(1.0);
    store.clock.advance(Duration::from_secs(1));
    let write =
        |letter: &str| Box::pin(store.executor.write(&store.ctx, put(&letter.repeat(2 << 20))));
    block_on(write("a")).expect("the first one owes nothing");
    let mut delayed = write("b");
    assert!(delayed.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    assert_eq!(store.executor.stats().proposed, 1);
    let refusal = block_on(write("c")).expect_err("it would wait for both").to_string();
    assert!(refusal.contains("flow control"), "{refusal}");

    store.engine.set_write_pressure(0.0);
    store.clock.advance(Duration::from_secs(1));
    block_on(delayed).expect("its time has come");
    assert!(store.get("k").is_some_and(|value| value.starts_with('b')));
    assert_eq!(store.executor.stats().write_limit, None);
}

kiva_testkit::witnesses! {
    TxnFlaw::ReadIgnoresInFlight => an_in_flight_lock_is_listed_by_start_timestamp,
}
