//! Orphans: selection and timing of the expired locks that a store reports.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use futures_executor::block_on;
use futures_util::future::join;
use futures_util::poll;
use kiva_api::store::{PessimisticAction, StatusAction};
use kiva_base::error::KeyError;
use kiva_base::{Clock, Key, LockInfo, RegionId, Timestamp};
use kiva_kv::WaitPolicy;
use kiva_kv::limits::PRIMARY_WAIT_MAX;
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::outcome::KeyResult;
use kiva_txn::{CheckStatus, Get, MutationOp, Prewrite, Rollback, TxnStatus};

use crate::requests::{lock_request, prewrite};

/// Start of the transactions and TTL of their locks, in milliseconds.
const START_MS: u64 = 10_000;
const TTL_MS: u64 = 3_000;

const START: Timestamp = Timestamp::new(START_MS, 0);

fn at(ms: u64) -> Timestamp {
    Timestamp::new(ms, 0)
}

/// Locks a secondary key of a transaction whose primary was never written.
fn lock_secondary(store: &Store, key: &'static str) {
    let prewrite = Prewrite {
        primary: "primary".into(),
        txn_size: 2,
        ..prewrite(&[(key, MutationOp::Put("new".into()))], START.0)
    };
    let reply = store.write(prewrite);
    reply.expect("the store works").expect("no conflict");
}

fn roll_back(store: &Store, key: &'static str, start_ts: Timestamp) {
    let command = Rollback { keys: vec![key.into()], start_ts };
    let reply = block_on(store.executor.roll_back(&store.ctx, command));
    reply.expect("the store works").expect("it is not committed");
}

fn read(store: &Store, key: &'static str, version: Timestamp) -> KeyResult<Option<Bytes>> {
    let get = Get { key: key.into(), version };
    store.read(get).expect("the store works")
}

/// Returns the keys of the orphans at this time.
fn orphans(store: &Store, now_ms: u64) -> Vec<Vec<Key>> {
    let found = store.executor.orphans(at(now_ms)).expect("it is in memory");
    let keys = |locks: Vec<LockInfo>| locks.into_iter().map(|lock| lock.key).collect();
    found.into_iter().map(keys).collect()
}

#[test]
fn a_met_lock_is_reported_once_it_has_expired() {
    let store = Store::new();
    assert!(!store.executor.may_have_orphans());
    lock_secondary(&store, "a");
    lock_secondary(&store, "b");
    for key in ["a", "b"] {
        let refused = read(&store, key, at(START_MS + 1));
        assert!(matches!(refused, Err(KeyError::Locked(_))), "{refused:?}");
    }
    assert!(store.executor.may_have_orphans());
    assert_eq!(orphans(&store, START_MS + TTL_MS), [[] as [Key; 0]; 0]);
    let both: Vec<Key> = vec!["a".into(), "b".into()];
    assert_eq!(orphans(&store, START_MS + TTL_MS + 1), std::slice::from_ref(&both));
    // Reported locks are being resolved, so they are not reported again at once.
    assert_eq!(orphans(&store, START_MS + TTL_MS + 2), [[] as [Key; 0]; 0]);
    // Only `a` was resolved.
    roll_back(&store, "a", START);
    assert_eq!(orphans(&store, 2 * (START_MS + TTL_MS)), [[Key::from("b")]]);
    roll_back(&store, "b", START);
    assert_eq!(orphans(&store, 3 * (START_MS + TTL_MS)), [[] as [Key; 0]; 0]);
    assert!(!store.executor.may_have_orphans());
}

/// The lock limits the safe timestamp and so blocks stale reads.
#[test]
fn an_unmet_lock_is_reported_if_it_limits_the_safe_timestamp() {
    let store = Store::new();
    let router = store.executor.router();
    let region = RegionId::new(2).expect("not zero");
    lock_secondary(&store, "k");
    // The locks of the region are scanned after it has a timestamp of its term.
    while !store.executor.may_have_orphans() {
        store.clock.advance(Duration::from_secs(1));
        block_on(router.inspect(region));
        router.on_timestamp(store.clock.now(), at(START_MS + 1));
        thread::yield_now();
    }
    assert_eq!(orphans(&store, START_MS + TTL_MS), [[] as [Key; 0]; 0]);
    assert_eq!(orphans(&store, START_MS + TTL_MS + 1), [[Key::from("k")]]);
}

/// Pessimistic locks are kept in memory only, and reads ignore them.
#[test]
fn an_expired_pessimistic_lock_met_by_a_writer_is_reported() {
    let store = Store::new();
    let lock = |start_ts: Timestamp| {
        let future =
            store.executor.lock(&store.ctx, lock_request("k", start_ts.0), WaitPolicy::Fail);
        block_on(future).expect("the store works")
    };
    lock(START).expect("the key is unlocked");
    assert_eq!(orphans(&store, 2 * START_MS), [[] as [Key; 0]; 0]);
    lock(START.next()).expect_err("the key is locked");
    assert_eq!(orphans(&store, 2 * START_MS), [[Key::from("k")]]);
}

#[test]
fn a_command_that_meets_an_expired_lock_makes_it_urgent() {
    let store = Store::new();
    // Otherwise the store would ask its oracle, by whose time every lock has expired.
    store.executor.observe_timestamp(at(START_MS + TTL_MS), store.clock.now());
    lock_secondary(&store, "a");
    let orphans = store.executor.concurrency_manager().orphans();
    let is_urgent = || block_on(async { poll!(Box::pin(orphans.urgent())) }).is_ready();
    read(&store, "a", at(START_MS + TTL_MS)).expect_err("it is locked");
    assert!(!is_urgent(), "the lock has not expired");
    read(&store, "a", at(START_MS + TTL_MS + 1)).expect_err("it is locked");
    assert!(is_urgent());
    assert!(!is_urgent(), "the signal is sent once");
}

fn status_check() -> CheckStatus {
    CheckStatus {
        primary: "primary".into(),
        lock_ts: START,
        caller_start_ts: START.next(),
        current_ts: START.next(),
        verify_is_primary: true,
        ..CheckStatus::default()
    }
}

/// Clients lock their keys in any order, and some fail if the primary is not found.
#[test]
fn a_status_check_waits_for_a_missing_primary() {
    let store = Store::new();
    let checking = store.executor.check_status(&store.ctx, status_check());
    let prewrite = async {
        let prewrite = prewrite(&[("primary", MutationOp::Put("new".into()))], START.0);
        let reply = store.executor.write(&store.ctx, prewrite).await;
        reply.expect("the store works").expect("no conflict");
        store.clock.advance(PRIMARY_WAIT_MAX);
    };
    // The check gets the latch first.
    let (status, ()) = block_on(join(checking, prewrite));
    assert!(matches!(status, Ok(Ok(TxnStatus::Alive { .. }))), "{status:?}");
}

/// Runs a status check, and lets its wait for the primary pass. The clock moves once: if it raced
/// with the store's threads, it could pass the timeout of a proposal.
fn check_impatiently(store: &Store, command: CheckStatus) -> KeyResult<TxnStatus> {
    let checking = store.executor.check_status(&store.ctx, command);
    let (status, ()) = block_on(join(checking, async { store.clock.advance(PRIMARY_WAIT_MAX) }));
    status.expect("the store works")
}

#[test]
fn a_status_check_reports_a_primary_that_never_appears() {
    let status = check_impatiently(&Store::new(), status_check());
    assert!(matches!(status, Err(KeyError::TxnNotFound { .. })), "{status:?}");
}

#[test]
fn a_newer_rollback_neither_aborts_a_transaction_nor_hides_its_own() {
    let store = Store::new();
    roll_back(&store, "primary", Timestamp(START.0 + 1));
    let status = check_impatiently(&store, status_check());
    assert!(matches!(status, Err(KeyError::TxnNotFound { .. })), "{status:?}");

    let store = Store::new();
    roll_back(&store, "primary", START);
    roll_back(&store, "primary", Timestamp(START.0 + 1));
    let status = check_impatiently(&store, status_check());
    assert!(matches!(status, Ok(TxnStatus::RolledBack { .. })), "{status:?}");
}

/// Locks a primary, and returns the check of a client that meets one of its locks too late.
fn expired_pessimistic_lock(store: &Store) -> CheckStatus {
    let request = lock_request("primary", START.0);
    let locked = block_on(store.executor.lock(&store.ctx, request, WaitPolicy::Fail));
    locked.expect("the store works").expect("the key is unlocked");
    CheckStatus {
        current_ts: at(START_MS + TTL_MS + 1),
        resolving_pessimistic_lock: true,
        ..status_check()
    }
}

/// The official Rust client then rolls back all locks of the transaction.
#[test]
fn an_expired_pessimistic_primary_is_final_for_a_client_that_ignores_the_action() {
    let mut store = Store::new();
    store.ctx.client.reads_status_action = false;
    let late = expired_pessimistic_lock(&store);
    assert!(matches!(check_impatiently(&store, late), Ok(TxnStatus::RolledBack { .. })));
    let request = Prewrite {
        for_update_ts: START,
        pessimistic_actions: vec![PessimisticAction::PessimisticCheck],
        ..prewrite(&[("primary", MutationOp::Delete)], START.0)
    };
    assert!(store.write(request).expect("the store works").is_err());
}

/// The store resolves a lock at the same time as the client that has met it.
#[test]
fn the_second_check_of_an_expired_pessimistic_primary_does_not_fail() {
    let store = Store::new();
    let late = expired_pessimistic_lock(&store);
    for action in [StatusAction::TtlExpirePessimisticRollback, StatusAction::LockNotExistDoNothing]
    {
        assert_eq!(check_impatiently(&store, late.clone()), Ok(TxnStatus::RolledBack { action }));
    }

    let other_txn = CheckStatus { lock_ts: START.next(), ..late.clone() };
    let other_primary = CheckStatus { primary: "other".into(), ..late.clone() };
    // Only a rollback record can keep this transaction from committing.
    let of_prewrite = CheckStatus { resolving_pessimistic_lock: false, ..late };
    for command in [other_txn, other_primary, of_prewrite] {
        let status = check_impatiently(&store, command);
        assert!(matches!(status, Err(KeyError::TxnNotFound { .. })), "{status:?}");
    }
}
