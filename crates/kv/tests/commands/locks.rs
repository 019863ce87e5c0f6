//! Pessimistic locks on one store: lock waits, timeouts and wakeups.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use futures_executor::block_on;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kiva_base::error::KeyError;
use kiva_base::{Key, RegionId, Timestamp};
use kiva_kv::limits::LOCK_WAIT_MAX;
use kiva_kv::{Options, WaitPolicy};
use kiva_raftstore::observer::{RegionEvent, RegionObserver};
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::outcome::KeyResult;
use kiva_txn::{
    Commit, LockedKey, PessimisticLock, PessimisticRollback, Prewrite, Rollback, ScanLock,
};

use crate::requests::{self, lock_request, locking_read};

fn lock(store: &Store, key: &str, txn: u64, timeout: Duration) -> KeyResult<Vec<LockedKey>> {
    let future = store.executor.lock(&store.ctx, lock_request(key, txn), WaitPolicy::Wait(timeout));
    block_on(future).expect("the store works")
}

fn roll_back(store: &Store, key: &str, txn: u64) {
    let command = Rollback { keys: vec![Key(key.to_owned().into())], start_ts: Timestamp(txn) };
    let reply = store.write(command).expect("the store works");
    reply.expect("it is not committed");
}

/// The clock stands still, so only the release of the lock can end these waits.
#[test]
fn all_waiters_get_a_released_lock() {
    let store = Store::new();
    lock(&store, "k", 1, Duration::ZERO).expect("the key is unlocked");
    thread::scope(|threads| {
        for txn in 2..=20 {
            let store = &store;
            threads.spawn(move || {
                lock(store, "k", txn, LOCK_WAIT_MAX).expect("it waits");
                roll_back(store, "k", txn);
            });
        }
        roll_back(&store, "k", 1);
    });
}

#[test]
fn a_lock_wait_times_out() {
    let store = Store::new();
    lock(&store, "k", 1, Duration::ZERO).expect("the key is unlocked");
    let refused = lock(&store, "k", 2, Duration::ZERO);
    assert!(matches!(&refused, Err(KeyError::Locked(lock)) if lock.start_ts == Timestamp(1)));
    let waiting = start_lock_wait(&store, lock_request("k", 2));
    store.clock.advance(LOCK_WAIT_MAX);
    assert_eq!(block_on(waiting).expect("the store works"), refused);
    // A cancelled waiter does not block others.
    roll_back(&store, "k", 1);
    lock(&store, "k", 3, Duration::ZERO).expect("the key is unlocked");
}

/// Each newcomer tries to take the lock after the previous waiter was woken and before it has
/// tried.
#[test]
fn forced_lock_requests_are_granted_in_order_of_arrival() {
    let store = Store::new();
    lock(&store, "k", 1, Duration::ZERO).expect("the key is unlocked");
    let request = |txn| {
        let command = PessimisticLock { is_forced: true, ..lock_request("k", txn) };
        Box::pin(store.executor.lock(&store.ctx, command, WaitPolicy::DEFAULT))
    };
    let waits = |txn| store.executor.lock_waits().iter().any(|wait| wait.txn == Timestamp(txn));
    let start_waiting = |txn| {
        let mut future = request(txn);
        while !waits(txn) {
            let polled = block_on(async { futures_util::poll!(&mut future) });
            assert!(polled.is_pending(), "{txn} has overtaken an earlier request");
            thread::yield_now();
        }
        future
    };
    let mut next = start_waiting(2);
    for txn in 3..=9 {
        roll_back(&store, "k", txn - 2);
        let next_waiter = start_waiting(txn);
        block_on(next).expect("the store works").expect("the lock is granted");
        next = next_waiter;
    }
}

/// A waiter that is not forced gets a write conflict after the holder's commit, and its client has
/// to request the lock again.
#[test]
fn a_waiter_keeps_its_place_while_its_client_requests_the_lock_again() {
    let store = Store::new();
    let request = |txn, for_update_ts| {
        let for_update_ts = Timestamp(for_update_ts);
        let command = PessimisticLock { for_update_ts, ..lock_request("k", txn) };
        Box::pin(store.executor.lock(&store.ctx, command, WaitPolicy::DEFAULT))
    };
    let waits = |txn| store.executor.lock_waits().iter().any(|wait| wait.txn == Timestamp(txn));
    let start_waiting = |txn| {
        let mut future = request(txn, 5);
        while !waits(txn) {
            assert!(future.as_mut().now_or_never().is_none(), "the key is locked");
            thread::yield_now();
        }
        future
    };
    let put = kiva_txn::MutationOp::Put("v".into());
    store.write(requests::prewrite(&[("k", put)], 1)).expect("the store works").expect("no lock");
    let mut younger = start_waiting(3);
    let older = start_waiting(2);
    let commit =
        Commit { keys: vec!["k".into()], start_ts: Timestamp(1), commit_ts: Timestamp(10) };
    store.write(commit).expect("the store works").expect("it has the lock");

    assert!(matches!(block_on(older), Ok(Err(KeyError::Conflict { .. }))));
    let mut newcomer = request(11, 11);
    // The clock stands still, so the turn does not end.
    for _ in 0..1_000 {
        assert!(younger.as_mut().now_or_never().is_none(), "the younger waiter tries too early");
        assert!(newcomer.as_mut().now_or_never().is_none(), "a newcomer has taken the lock");
        thread::yield_now();
    }
    block_on(request(2, 12)).expect("the store works").expect("the key was kept");
}

/// The clock moves past the end of the turn, but not so far that any other wait would end.
#[test]
fn all_waiters_try_when_a_kept_key_is_not_taken() {
    let store = Store::new();
    let put = kiva_txn::MutationOp::Put("v".into());
    store.write(requests::prewrite(&[("k", put)], 1)).expect("the store works").expect("no lock");
    let [first, mut second, third] = [2, 3, 4].map(|txn| {
        let request = PessimisticLock { for_update_ts: Timestamp(5), ..lock_request("k", txn) };
        start_lock_wait(&store, request)
    });
    let commit =
        Commit { keys: vec!["k".into()], start_ts: Timestamp(1), commit_ts: Timestamp(10) };
    store.write(commit).expect("the store works").expect("it has the lock");
    let conflicts = |waiter| matches!(block_on(waiter), Ok(Err(KeyError::Conflict { .. })));
    assert!(conflicts(first));
    // A wait for a kept key has no holder.
    while !store.executor.lock_waits().is_empty() {
        assert!(second.as_mut().now_or_never().is_none());
    }
    store.clock.advance(LOCK_WAIT_MAX / 10);
    assert!(conflicts(second));
    assert_eq!(store.executor.forgotten_waiter(), None);
    assert!(conflicts(third));
}

#[test]
fn a_holder_locks_its_key_again_while_an_older_waiter_is_awake() {
    let store = Store::new();
    lock(&store, "k", 9, Duration::ZERO).expect("the key is unlocked");
    let [cancelled, _woken] = [2, 3].map(|txn| start_lock_wait(&store, lock_request("k", txn)));
    drop(cancelled);
    let mut again =
        Box::pin(store.executor.lock(&store.ctx, lock_request("k", 9), WaitPolicy::DEFAULT));
    let reply = loop {
        if let Some(reply) = again.as_mut().now_or_never() {
            break reply;
        }
        assert!(store.executor.lock_waits().iter().all(|wait| wait.txn != Timestamp(9)));
    };
    assert!(matches!(reply, Ok(Ok(_))), "{reply:?}");
}

/// The transaction that closes the cycle fails, and the other one continues.
#[test]
fn of_two_deadlocked_transactions_one_is_refused() {
    let store = Store::new();
    lock(&store, "a", 1, Duration::ZERO).expect("the key is unlocked");
    lock(&store, "b", 2, Duration::ZERO).expect("the key is unlocked");
    let lock_both = |txn, own, other| {
        let result = lock(&store, other, txn, LOCK_WAIT_MAX);
        if result.is_err() {
            roll_back(&store, own, txn);
        }
        result
    };
    let (one, two) = thread::scope(|threads| {
        let one = threads.spawn(|| lock_both(1, "a", "b"));
        let two = threads.spawn(|| lock_both(2, "b", "a"));
        (one.join().expect("no panic"), two.join().expect("no panic"))
    });
    let refusal = match (one, two) {
        (Ok(_), Err(refusal)) | (Err(refusal), Ok(_)) => refusal,
        both => panic!("expected one deadlock error: {both:?}"),
    };
    let KeyError::Deadlock(deadlock) = refusal else { panic!("{refusal:?}") };
    assert_eq!(deadlock.chain.len(), 2);
}

/// Transactions that read and write under a pessimistic lock never have a conflict at commit.
#[test]
fn an_increment_under_a_pessimistic_lock_never_conflicts() {
    let store = Store::new();
    let now = AtomicU64::new(100);
    thread::scope(|threads| {
        for txn in 2..=20 {
            let store = &store;
            let now = &now;
            threads.spawn(move || {
                // After a conflict the request is repeated at a newer timestamp, as clients do.
                let (for_update_ts, found) = loop {
                    let for_update_ts = Timestamp(now.load(Ordering::SeqCst));
                    let command = PessimisticLock { for_update_ts, ..locking_read("n", txn) };
                    let future = store.executor.lock(&store.ctx, command, WaitPolicy::DEFAULT);
                    match block_on(future).expect("the store works") {
                        Ok(found) => break (for_update_ts, found),
                        Err(KeyError::Conflict { .. }) => {}
                        Err(error) => panic!("{error:?}"),
                    }
                };
                let count = found[0].value.as_ref().map_or(0, |value| value[0]);
                let put = kiva_txn::MutationOp::Put(vec![count + 1].into());
                let prewrite = Prewrite {
                    for_update_ts,
                    pessimistic_actions: vec![kiva_txn::PessimisticAction::PessimisticCheck],
                    ..requests::prewrite(&[("n", put)], txn)
                };
                let result = store.write(prewrite);
                result.expect("the store works").expect("it has the lock");
                let commit = Commit {
                    keys: vec!["n".into()],
                    start_ts: Timestamp(txn),
                    commit_ts: Timestamp(now.fetch_add(1, Ordering::SeqCst) + 1),
                };
                let result = store.write(commit);
                result.expect("the store works").expect("it has the lock");
            });
        }
    });
    let read = store.executor.lock(&store.ctx, locking_read("n", 99), WaitPolicy::Fail);
    let found = block_on(read).expect("the store works").expect("the key is unlocked");
    assert_eq!(found[0].value.as_deref(), Some(&[19][..]));
}

/// An uncontested lock causes no write to the log until its transaction writes.
#[test]
fn an_uncontested_lock_is_not_written_to_the_log() {
    let store = Store::new();
    let written = || store.disk.counters().written_bytes;
    let before = written();
    lock(&store, "k", 1, Duration::ZERO).expect("the key is unlocked");
    let refused = lock(&store, "k", 2, Duration::ZERO);
    assert!(matches!(&refused, Err(KeyError::Locked(lock)) if lock.start_ts == Timestamp(1)));
    let release = |txn| PessimisticRollback {
        keys: vec![Key("k".into())],
        start_ts: Timestamp(txn),
        for_update_ts: Timestamp(1_000),
    };
    let released = store.write(release(1));
    released.expect("the store works").expect("releasing a lock succeeds");
    lock(&store, "k", 2, Duration::ZERO).expect("the key is unlocked again");
    assert_eq!((written(), store.executor.stats().proposed), (before, 0));

    let listed = ScanLock { max_version: Timestamp(9), limit: 9, ..Default::default() };
    let listed = store.read(listed).expect("the store works");
    assert_eq!(listed.len(), 1, "a lock scan returns locks in memory");
    roll_back(&store, "k", 2);
    assert!(written() > before);
    assert_eq!(store.executor.stats().proposed, 1);
    lock(&store, "k", 3, Duration::ZERO).expect("the key is unlocked again");
}

#[test]
fn only_a_replicated_lock_survives_a_crash() {
    for replicates_pessimistic_locks in [false, true] {
        let options = Options { replicates_pessimistic_locks, ..Options::new(7) };
        let store = Store::new().crash(options.clone());
        lock(&store, "k", 1, Duration::ZERO).expect("the key is unlocked");
        let refused = lock(&store.crash(options), "k", 2, Duration::ZERO);
        assert_eq!(matches!(refused, Err(KeyError::Locked(_))), replicates_pessimistic_locks);
    }
}

#[test]
fn a_locking_read_is_replicated_if_its_client_would_miss_the_loss() {
    for detects_lost_locks in [false, true] {
        let mut store = Store::new();
        store.ctx.client.detects_lost_locks = detects_lost_locks;
        let read = locking_read("k", 1);
        let locked = block_on(store.executor.lock(&store.ctx, read, WaitPolicy::Fail));
        locked.expect("the store works").expect("the key is unlocked");
        let rival = lock(&store.crash(Options::new(7)), "k", 2, Duration::ZERO);
        assert_eq!(rival.is_ok(), detects_lost_locks);
    }
}

#[test]
fn a_lock_of_a_sql_server_is_replicated_if_there_are_several_replicas() {
    let survives = |mut store: Store, is_sql, replicates_sql_locks| {
        let options = Options { replicates_sql_locks, ..Options::new(7) };
        store = store.crash(options.clone());
        store.ctx.client.is_sql = is_sql;
        lock(&store, "k", 1, Duration::ZERO).expect("the key is unlocked");
        lock(&store.crash(options), "k", 2, Duration::ZERO).is_err()
    };
    assert!(survives(Store::with_learner(), true, Options::new(7).replicates_sql_locks));
    assert!(!survives(Store::with_learner(), true, false));
    assert!(!survives(Store::with_learner(), false, true));
    assert!(!survives(Store::new(), true, true));
}

/// The split is applied, and requests with the old epoch still pass the router. A lock kept in
/// memory now might be for a key of the new region, and would overwrite a prewrite there when it is
/// moved to the log. Seed 12008053 of the simulator's `bank`.
#[test]
fn a_lock_decided_before_a_split_is_not_kept_in_memory() {
    for (version, proposed) in [(5, 0), (6, 1)] {
        let store = Store::new();
        let region = RegionId::new(store.ctx.region).expect("not zero");
        store.executor.concurrency_manager().on_event(&RegionEvent::Shrunk { region, version });
        lock(&store, "k", 1, Duration::ZERO).expect("the key is unlocked");
        assert_eq!(store.executor.stats().proposed, proposed, "split to version {version}");
    }
}

/// Locks above the memory limit go to the log, and are granted before they are applied. Other
/// transactions see them, and their own transaction can prewrite.
#[test]
fn a_lock_above_the_memory_limit_is_granted_through_the_log() {
    let store = Store::new();
    let long = |number| format!("{number:0>4000}");
    for number in 0..160 {
        lock(&store, &long(number), 1, Duration::ZERO).expect("the key is unlocked");
    }
    assert!(store.executor.stats().proposed > 0, "no lock went through the log");
    let last = long(159);
    let refused = lock(&store, &last, 2, Duration::ZERO);
    assert!(matches!(&refused, Err(KeyError::Locked(lock)) if lock.start_ts == Timestamp(1)));
    roll_back(&store, &last, 1);
    lock(&store, &last, 2, Duration::ZERO).expect("the key is unlocked again");
}

/// Starts a lock request that has to wait. Returns once the wait is registered.
fn start_lock_wait(
    store: &Store,
    command: PessimisticLock,
) -> LocalBoxFuture<'_, Result<KeyResult<Vec<LockedKey>>, kiva_kv::Error>> {
    let txn = command.start_ts;
    let mut future = store.executor.lock(&store.ctx, command, WaitPolicy::DEFAULT).boxed_local();
    while !store.executor.lock_waits().iter().any(|wait| wait.txn == txn) {
        let polled = block_on(async { futures_util::poll!(&mut future) });
        assert!(polled.is_pending(), "{txn} does not wait: {polled:?}");
        thread::yield_now();
    }
    future
}

fn shared_lock_request(key: &str, txn: u64) -> PessimisticLock {
    PessimisticLock { is_shared: true, ..lock_request(key, txn) }
}

fn lock_shared(store: &Store, key: &str, txn: u64) {
    let future = store.executor.lock(&store.ctx, shared_lock_request(key, txn), WaitPolicy::Fail);
    block_on(future).expect("the store works").expect("it is shared");
}

#[test]
fn a_writer_waits_for_the_last_holder_of_a_shared_lock() {
    let store = Store::new();
    lock_shared(&store, "k", 1);
    lock_shared(&store, "k", 2);
    let writer = start_lock_wait(&store, lock_request("k", 3));
    let waits = store.executor.lock_waits();
    assert!(waits.iter().map(|wait| (wait.txn.0, wait.holder.0)).eq([(3, 1), (3, 2)]));
    // A new shared request could be granted at once but would starve the writer. A holder need not
    // wait.
    let reader = start_lock_wait(&store, shared_lock_request("k", 4));
    lock_shared(&store, "k", 2);
    roll_back(&store, "k", 1);
    assert!(store.executor.lock_waits().iter().all(|wait| wait.holder == Timestamp(2)));
    roll_back(&store, "k", 2);
    block_on(writer).expect("the store works").expect("the last holder has released the key");
    roll_back(&store, "k", 3);
    block_on(reader).expect("the store works").expect("the writer has released the key");
    lock_shared(&store, "k", 5);
}

#[test]
fn a_deadlock_through_a_shared_lock_is_detected() {
    let store = Store::new();
    lock_shared(&store, "a", 1);
    lock_shared(&store, "a", 2);
    lock(&store, "b", 1, Duration::ZERO).expect("the key is unlocked");
    let tag = "select".into();
    let _waits = start_lock_wait(&store, PessimisticLock { tag, ..lock_request("b", 2) });
    // For an exclusive lock it must wait for the other holder.
    let refusal = lock(&store, "a", 1, LOCK_WAIT_MAX).expect_err("a deadlock");
    let KeyError::Deadlock(deadlock) = refusal else { panic!("{refusal:?}") };
    let chain: Vec<_> = deadlock.chain.iter().map(|wait| (wait.txn.0, wait.holder.0)).collect();
    assert_eq!(chain, [(2, 1), (1, 2)]);
    assert_eq!(
        (&deadlock.chain[0].tag[..], &deadlock.chain[1].tag[..]),
        (&b"select"[..], &b""[..])
    );
}

/// The client need not check a transaction that has just acquired the lock.
#[test]
fn a_lock_wait_timeout_reports_when_the_holder_changed() {
    let store = Store::new();
    lock(&store, "k", 1, Duration::ZERO).expect("the key is unlocked");
    let second = start_lock_wait(&store, lock_request("k", 2));
    let mut third = start_lock_wait(&store, lock_request("k", 3));
    roll_back(&store, "k", 1);
    block_on(second).expect("the store works").expect("the lock is granted");
    while store.executor.lock_waits()[0].holder != Timestamp(2) {
        let polled = block_on(async { futures_util::poll!(&mut third) });
        assert!(polled.is_pending(), "{polled:?}");
        thread::yield_now();
    }
    store.clock.advance(LOCK_WAIT_MAX);
    match block_on(third).expect("the store works") {
        Err(KeyError::Locked(lock)) => {
            assert_eq!(u128::from(lock.ms_since_last_update), LOCK_WAIT_MAX.as_millis());
        }
        other => panic!("{other:?}"),
    }
}

/// Each transaction that inserts a child row shares the lock of its parent.
#[test]
fn a_thousand_transactions_share_a_lock_and_further_ones_wait() {
    let store = Store::new();
    let share = |txn| {
        let shared = PessimisticLock { is_shared: true, ..lock_request("parent", txn) };
        let shared = PessimisticLock { primary: "child".into(), returns_values: false, ..shared };
        block_on(store.executor.lock(&store.ctx, shared, WaitPolicy::Fail))
            .expect("the store works")
    };
    for txn in 1..=1_000 {
        share(txn).expect("there is room");
    }
    assert!(matches!(share(1_001), Err(KeyError::Locked(_))));
}

kiva_testkit::witnesses! {
    TxnFlaw::TimerPassesNoWakeupOn => all_waiters_try_when_a_kept_key_is_not_taken,
    TxnFlaw::HolderQueuesForItsKey => a_holder_locks_its_key_again_while_an_older_waiter_is_awake,
}
