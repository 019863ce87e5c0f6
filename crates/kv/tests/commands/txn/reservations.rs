//! Writes into the keys that an older transaction has reserved or locked.

use std::pin::pin;
use std::time::Duration;

use futures_executor::block_on;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kiva_api::store::{AtomicCommit, LockScan, PessimisticLock, PessimisticRollback, Reserve};
use kiva_base::deadlock::{ReservationWait, find_cycle};
use kiva_base::{Clock, Key, KeyError, KeyRange, RegionError, Timestamp};
use kiva_kv::limits::LOCK_WAIT_MAX;
use kiva_kv::{CommandContext, CommandKind, CommandStage, Error, WaitPolicy};
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::MutationOp;

use crate::async_commit::{deliver_timestamp, leader_store};
use crate::requests::{lock_request, prewrite};

const AGE: Timestamp = Timestamp(5);

fn claim_all_keys(store: &Store) {
    claim(store, KeyRange::ALL);
}

fn claim(store: &Store, keys: KeyRange) {
    let queue =
        Reserve { age: AGE, hold: Reserve::HOLD_MAX, reads: vec![keys], ..Reserve::default() };
    for request in [queue.clone(), Reserve { start_ts: AGE, ..queue }] {
        assert_eq!(
            block_on(store.executor.reserve(&store.ctx, request)).expect("the store works"),
            0
        );
    }
}

#[test]
fn after_its_wait_only_a_write_that_will_be_repeated_is_refused() {
    let store = leader_store();
    let Store { executor, ctx, clock, .. } = &store;
    claim_all_keys(&store);
    let write = |retries_when_busy| {
        let mut ctx = ctx.clone();
        ctx.client.retries_when_busy = retries_when_busy;
        let mut write = pin!(executor.write(&ctx, prewrite(&[("k", MutationOp::Delete)], 10)));
        assert!(write.as_mut().now_or_never().is_none());
        clock.advance(LOCK_WAIT_MAX);
        block_on(write)
    };
    let refused = write(true);
    assert!(matches!(refused, Err(Error::Region(RegionError::ServerIsBusy { .. }))), "{refused:?}");
    write(false).unwrap().unwrap();
}

/// Starts a command of a younger transaction on the key `k`. It returns true if it has succeeded.
fn start(store: &Store, kind: CommandKind) -> LocalBoxFuture<'_, bool> {
    let Store { executor, ctx, .. } = store;
    let write = prewrite(&[("k", MutationOp::Delete)], 10);
    let start_ts = write.start_ts;
    Box::pin(async move {
        match kind {
            CommandKind::Prewrite => {
                executor.write(ctx, write).await.expect("the store works").is_ok()
            }
            CommandKind::PessimisticLock => executor
                .lock(ctx, lock_request("k", 10), WaitPolicy::DEFAULT)
                .await
                .expect("the store works")
                .is_ok(),
            CommandKind::AtomicCommit => {
                let request =
                    AtomicCommit { start_ts, mutations: write.mutations, ..<_>::default() };
                executor
                    .commit_atomic(ctx, request)
                    .await
                    .expect("the store works")
                    .is_ok_and(|ts| ts > start_ts)
            }
            _ => {
                let writes = vec![KeyRange::ALL];
                let request =
                    Reserve { age: start_ts, hold: LOCK_WAIT_MAX, writes, ..<_>::default() };
                executor.reserve(ctx, request).await.expect("the store works") == 0
            }
        }
    })
}

#[test]
fn every_wait_for_a_reservation_ends_with_it_and_is_timed() {
    use CommandKind::{AtomicCommit, Other, PessimisticLock, Prewrite};
    for kind in [Prewrite, PessimisticLock, AtomicCommit, Other] {
        let store = leader_store();
        deliver_timestamp(&store, 50);
        claim_all_keys(&store);
        let mut command = start(&store, kind);
        assert!(command.as_mut().now_or_never().is_none());
        store.clock.advance(Duration::from_millis(30));
        let release = Reserve { age: AGE, ..Reserve::default() };
        block_on(store.executor.reserve(&store.ctx, release)).unwrap();
        assert!(block_on(command), "{kind:?}");
        let waited = store.executor.totals().of(kind).stage(CommandStage::LockWait).sum;
        assert_eq!(waited, 30_000, "{kind:?}");
    }
}

/// The clock hardly moves, so no wait ends by its deadline.
#[test]
fn an_atomic_commit_waits_for_every_lock_but_its_own() {
    let store = leader_store();
    deliver_timestamp(&store, 50);
    let release = |txn| {
        let PessimisticLock { start_ts, for_update_ts, primary, .. } = lock_request("k", txn);
        let rollback = PessimisticRollback { keys: vec![primary], start_ts, for_update_ts };
        store.write(rollback).unwrap().unwrap();
    };
    store.write(lock_request("k", 10)).unwrap().unwrap();
    assert!(!block_on(start(&store, CommandKind::AtomicCommit)));
    release(10);

    store.write(lock_request("k", 5)).unwrap().unwrap();
    let mut commit = start(&store, CommandKind::AtomicCommit);
    while store.executor.lock_waits().is_empty() {
        assert!(commit.as_mut().now_or_never().is_none());
    }
    store.clock.advance(Duration::from_millis(30));
    release(5);
    assert!(block_on(commit));
    let totals = store.executor.totals();
    let commits = totals.of(CommandKind::AtomicCommit);
    assert_eq!((commits.took.count(), commits.stage(CommandStage::LockWait).sum), (2, 30_000));
}

/// Returns a store on which an older transaction has locked or reserved the existing key `k`.
fn store_with(blocker: &str) -> Store {
    let store = leader_store();
    deliver_timestamp(&store, 50);
    super::import::import(&store, 2, [("k".into(), Some("v".into()))]);
    match blocker {
        "lock" => assert!(matches!(store.write(lock_request("k", AGE.0)), Ok(Ok(_)))),
        "claim" => claim_all_keys(&store),
        _ => {}
    }
    store
}

/// The clock moves only once a request is in the wait table, so no other one has waited.
#[test]
fn every_policy_meets_every_blocker() {
    let timeout = Duration::from_millis(30);
    for (policy, outcomes) in [
        (WaitPolicy::Wait(timeout), ["granted", "locked", "busy"]),
        (WaitPolicy::Fail, ["granted", "locked", "reserved"]),
        (WaitPolicy::Overtake, ["granted", "locked", "granted"]),
    ] {
        for (blocker, expected) in ["none", "lock", "claim"].into_iter().zip(outcomes) {
            let store = store_with(blocker);
            let Store { executor, clock, .. } = &store;
            let deadline = Some(clock.now() + LOCK_WAIT_MAX);
            let ctx = CommandContext { deadline, ..store.ctx.clone() };
            let mut lock = pin!(executor.lock(&ctx, lock_request("k", 10), policy));
            let outcome = loop {
                match lock.as_mut().now_or_never() {
                    Some(Ok(Ok(_))) => break "granted",
                    Some(Ok(Err(KeyError::Locked(it)))) if it.is_reservation() => break "reserved",
                    Some(Ok(Err(KeyError::Locked(_)))) => break "locked",
                    Some(Err(Error::Region(RegionError::ServerIsBusy { .. }))) => break "busy",
                    Some(other) => panic!("{other:?}"),
                    None if executor.waits().is_empty() => {}
                    None => clock.advance(timeout),
                }
            };
            let totals = executor.totals();
            let waited_us =
                totals.of(CommandKind::PessimisticLock).stage(CommandStage::LockWait).sum;
            let waits = policy == WaitPolicy::Wait(timeout) && blocker != "none";
            assert_eq!(
                (outcome, waited_us),
                (expected, u64::from(waits) * 30_000),
                "{policy:?}, {blocker}"
            );
        }
    }
}

/// Locks the first free key for a younger transaction.
fn lock_first_free_key(store: &Store) -> Option<Key> {
    let start_ts = Timestamp(10);
    let request = LockScan {
        start: "a".into(),
        end: "z".into(),
        limit: 1,
        primary: None,
        start_ts,
        ttl_ms: 3_000,
        for_update_ts: start_ts,
    };
    let page = block_on(store.executor.lock_scan(&store.ctx, request)).expect("the store works");
    page.expect("nothing refuses it").pairs.pop().map(|(key, _)| key)
}

#[test]
fn a_locking_scan_skips_every_blocker() {
    for (blocker, is_found) in [("none", true), ("lock", false), ("claim", false)] {
        assert_eq!(lock_first_free_key(&store_with(blocker)).is_some(), is_found, "{blocker}");
    }
}

#[test]
fn a_locking_scan_passes_a_reserved_range_in_one_step() {
    let store = store_with("none");
    let jobs = (0..1_000).map(|job| (Key(format!("job/{job:04}").into()), Some("v".into())));
    super::import::import(&store, 3, jobs);
    claim(&store, KeyRange::prefix("job/"));
    assert_eq!(lock_first_free_key(&store), Some("k".into()));
    let totals = store.executor.totals();
    let commands = [CommandKind::Scan, CommandKind::PessimisticLock];
    assert_eq!(commands.map(|kind| totals.of(kind).took.count()), [2, 1]);
}

#[test]
fn a_writer_passes_a_claim_whose_owner_waits_for_it_through_another() {
    let store = store_with("none");
    store.write(lock_request("other", 10)).unwrap().unwrap();
    store.write(lock_request("third", 4)).unwrap().unwrap();
    claim_all_keys(&store);
    let mut writer = start(&store, CommandKind::Prewrite);
    assert!(writer.as_mut().now_or_never().is_none());
    let cycle = || {
        let waits = store.executor.waits();
        let own =
            waits.iter().find(|it| ReservationWait::of(it) == Some(ReservationWait::Claim))?;
        find_cycle(own, |txn| waits.iter().filter(|it| it.txn == txn).cloned().collect())
    };
    for (key, txn) in [("third", AGE.0), ("other", 4)].repeat(2) {
        assert_eq!(cycle(), None);
        store.write(prewrite(&[(key, MutationOp::Delete)], txn)).unwrap().unwrap_err();
    }
    store.executor.break_deadlock(cycle().expect("both poll for a lock"));
    assert!(block_on(writer));
}

kiva_testkit::witnesses! {
    TxnFlaw::ReservationRefusesAll => after_its_wait_only_a_write_that_will_be_repeated_is_refused,
    TxnFlaw::ReservedKeysTriedOneByOne => a_locking_scan_passes_a_reserved_range_in_one_step,
}
