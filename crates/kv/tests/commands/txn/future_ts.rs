//! Timestamps that the scheduler has not handed out.

use std::future::ready;

use kiva_base::clock::BoxFuture;
use kiva_kv::Refusal;
use kiva_kv::future_ts::TimestampSource;
use kiva_kv::limits::TIMESTAMP_AHEAD_MS;
use kiva_txn::{CheckSecondaries, Prewrite, Resolve, Rollback, TxnDecision, TxnStatus};

use super::*;

/// Newest timestamp of the scheduler.
const NOW: Timestamp = Timestamp::new(1_000_000, 0);
const START: Timestamp = Timestamp::new(999_000, 0);

struct StoppedOracle;

impl TimestampSource for StoppedOracle {
    fn fresh_timestamp(&self) -> BoxFuture<'static, Option<Timestamp>> {
        Box::pin(ready(Some(NOW)))
    }
}

fn checking_store() -> Store {
    let store = Store::new();
    store.oracle.set_source(Arc::new(StoppedOracle));
    store
}

fn execute<C: WriteCommand>(store: &Store, command: C) -> C::Reply {
    store.write(command).expect("an accepted command")
}

#[track_caller]
fn assert_refused(store: &Store, command: impl WriteCommand, expected: Timestamp) {
    match store.write(command).err() {
        Some(Error::Refused(Refusal::FutureTimestamp { ts, .. })) => assert_eq!(ts, expected),
        other => panic!("{expected} is not refused: {other:?}"),
    }
}

fn keys() -> Vec<Key> {
    vec!["k".into()]
}

fn put_at(start_ts: Timestamp) -> Prewrite {
    requests::prewrite(&[("k", MutationOp::Put("v".into()))], start_ts.0)
}

fn status_of(lock_ts: Timestamp) -> CheckStatus {
    CheckStatus {
        primary: "k".into(),
        lock_ts,
        caller_start_ts: NOW,
        current_ts: Timestamp::MAX,
        rollback_if_not_exist: true,
        ..CheckStatus::default()
    }
}

#[test]
fn only_a_transaction_that_has_started_is_rolled_back_by_others() {
    let store = checking_store();
    for ts in [NOW.next(), Timestamp::MAX.prev(), Timestamp::MAX] {
        assert_refused(&store, Resolve::for_txn(ts, TxnDecision::RolledBack, keys()), ts);
        assert_refused(&store, status_of(ts), ts);
        assert_refused(&store, Cleanup { key: "k".into(), start_ts: ts, current_ts: NOW }, ts);
        assert_refused(&store, CheckSecondaries { keys: keys(), start_ts: ts }, ts);
    }
    assert!(execute(&store, put_at(NOW)).is_ok());
    assert!(matches!(execute(&store, status_of(NOW)), Ok(TxnStatus::RolledBack { .. })));
}

#[test]
fn no_lock_and_no_commit_lies_in_the_future() {
    let store = checking_store();
    assert!(execute(&store, put_at(START)).is_ok());
    for ts in [Timestamp::new(NOW.physical_ms() + TIMESTAMP_AHEAD_MS + 1, 0), Timestamp::MAX] {
        assert_refused(&store, put_at(ts), ts);
        assert_refused(&store, Prewrite { min_commit_ts: ts, ..put_at(START) }, ts);
        assert_refused(&store, Prewrite { for_update_ts: ts, ..put_at(START) }, ts);
        let lock = || requests::locking_read("other", START.0);
        assert_refused(&store, PessimisticLock { start_ts: ts, ..lock() }, ts);
        assert_refused(&store, PessimisticLock { for_update_ts: ts, ..lock() }, ts);
        assert_refused(&store, PessimisticLock { min_commit_ts: ts, ..lock() }, ts);
        let primary = "k".into();
        let heartbeat = Heartbeat { primary, start_ts: START, advise_ttl_ms: 0, min_commit_ts: ts };
        assert_refused(&store, heartbeat, ts);
        assert_refused(&store, Rollback { keys: keys(), start_ts: ts }, ts);
        assert_refused(&store, Commit { keys: keys(), start_ts: START, commit_ts: ts }, ts);
        assert_refused(&store, Resolve::for_txn(START, TxnDecision::Committed(ts), keys()), ts);
    }
    let all = PessimisticRollback { keys: keys(), start_ts: START, for_update_ts: Timestamp::MAX };
    assert_eq!(execute(&store, all), Ok(()));
    // A calculated commit timestamp is ahead of the scheduler.
    let resolve = Resolve::for_txn(START, TxnDecision::Committed(NOW.next()), keys());
    assert_eq!(execute(&store, resolve), Ok(()));
}

#[test]
fn a_lock_is_never_pushed_to_the_largest_timestamp() {
    let store = checking_store();
    let endless = Prewrite { lock_ttl_ms: u64::MAX, min_commit_ts: START.next(), ..put_at(START) };
    assert!(execute(&store, endless).is_ok());
    let Ok(TxnStatus::Alive { lock, .. }) = execute(&store, status_of(START)) else {
        panic!("the lock has no end");
    };
    assert_eq!(lock.min_commit_ts, NOW.next());
}

#[test]
fn a_stored_rollback_from_the_future_does_not_block_its_key() {
    for ts in [Timestamp::new(NOW.physical_ms() + 86_400_000, 0), Timestamp::MAX] {
        let store = checking_store();
        let rollback = Rollback { keys: keys(), start_ts: ts };
        let damage = kiva_txn::rollback(&*store.engine.snapshot(), &rollback, Default::default())
            .expect("memory");
        store.engine.write(&damage.batch).expect("memory");

        assert!(execute(&store, put_at(START)).is_ok());
        let commit = Commit { keys: keys(), start_ts: START, commit_ts: START.next() };
        assert_eq!(execute(&store, commit), Ok(START.next()));
        assert!(execute(&store, put_at(START.prev())).is_err(), "a commit is still a conflict");
        let lock = PessimisticLock { for_update_ts: NOW, ..requests::locking_read("k", NOW.0) };
        assert_eq!(execute(&store, lock).expect("no conflict")[0].value, Some("v".into()));
    }
}

kiva_testkit::witnesses! {
    TxnFlaw::FutureTsAccepted => no_lock_and_no_commit_lies_in_the_future,
}
