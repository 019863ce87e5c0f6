//! Writes into the keys that an older transaction has reserved or locked.

use std::pin::pin;
use std::time::Duration;

use futures_executor::block_on;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kiva_api::store::{AtomicCommit, PessimisticLock, PessimisticRollback, Reserve};
use kiva_base::{Clock, KeyRange, RegionError, Timestamp};
use kiva_kv::limits::LOCK_WAIT_MAX;
use kiva_kv::{CommandContext, CommandKind, CommandStage, Error};
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::MutationOp;

use crate::async_commit::{deliver_timestamp, leader_store};
use crate::requests::{lock_request, prewrite};

const AGE: Timestamp = Timestamp(5);

fn claim_all_keys(store: &Store) {
    let queue = Reserve {
        age: AGE,
        hold: Reserve::HOLD_MAX,
        reads: vec![KeyRange::ALL],
        ..Reserve::default()
    };
    for request in [queue.clone(), Reserve { start_ts: AGE, ..queue }] {
        assert_eq!(
            block_on(store.executor.reserve(&store.ctx, request)).expect("the store works"),
            0
        );
    }
}

#[test]
fn after_its_wait_only_a_write_with_a_deadline_is_refused() {
    let store = leader_store();
    let Store { executor, ctx, clock, .. } = &store;
    claim_all_keys(&store);
    let write = |deadline| {
        let ctx = CommandContext { deadline, ..ctx.clone() };
        let mut write = pin!(executor.write(&ctx, prewrite(&[("k", MutationOp::Delete)], 10)));
        assert!(write.as_mut().now_or_never().is_none());
        clock.advance(LOCK_WAIT_MAX);
        block_on(write)
    };
    let refused = write(Some(clock.now() + Reserve::HOLD_MAX));
    assert!(matches!(refused, Err(Error::Region(RegionError::ServerIsBusy { .. }))), "{refused:?}");
    write(None).unwrap().unwrap();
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
                .lock(ctx, lock_request("k", 10), LOCK_WAIT_MAX)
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

/// The clock stands still, so no wait ends by its deadline.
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
    release(5);
    assert!(block_on(commit));
}

kiva_testkit::witnesses! {
    TxnFlaw::ReservationRefusesAll => after_its_wait_only_a_write_with_a_deadline_is_refused,
}
