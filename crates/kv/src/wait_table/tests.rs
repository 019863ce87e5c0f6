//! Tests of the wait queues: order of wakeups, and deadlock detection.

use futures_util::FutureExt;
use kiva_engine::WriteBatch;

use super::*;

fn region() -> RegionId {
    RegionId::new(2).expect("not zero")
}

fn wait_request(txn: u64, holder: u64, key: &'static str) -> LockWaitRequest {
    LockWaitRequest {
        txn: Timestamp(txn),
        is_shared: false,
        tag: Bytes::new(),
        region: region(),
        key: key.into(),
        holders: vec![Timestamp(holder)],
        now: Moment::default(),
    }
}

fn wait(waits: &WaitTable, txn: u64, holder: u64, key: &'static str) -> WaitHandle {
    let handle = waits.enqueue(None, wait_request(txn, holder, key));
    handle.expect("no deadlock")
}

fn release(waits: &WaitTable, key: &'static str) {
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Lock, Key::from(key).encode().as_bytes());
    waits.apply(&Bytes::copy_from_slice(batch.as_bytes()));
}

fn is_woken(handle: &WaitHandle) -> bool {
    handle.woken().now_or_never().is_some()
}

#[test]
fn a_released_lock_wakes_one_waiter_after_the_other() {
    let waits = WaitTable::default();
    let first = wait(&waits, 2, 1, "k");
    let second = wait(&waits, 3, 1, "k");
    let third = wait(&waits, 4, 1, "k");
    let other = wait(&waits, 5, 1, "l");
    assert!(!is_woken(&first));
    release(&waits, "k");
    assert!(is_woken(&first) && !is_woken(&second) && !is_woken(&other));

    // Another transaction was faster, and the waiter keeps its position.
    let first = waits.enqueue(Some(first), wait_request(2, 9, "k")).expect("no deadlock");
    assert!(!is_woken(&first));
    release(&waits, "k");
    assert!(is_woken(&first) && !is_woken(&second));

    // A cancelled waiter that was neither first nor woken wakes no other.
    drop(second);
    assert!(!is_woken(&third));
    drop(first);
    assert!(is_woken(&third));
    drop((third, other));
    assert!(waits.state().queues.is_empty() && waits.state().waiting_txns.is_empty());
}

#[test]
fn a_range_deletion_wakes_the_waiters_of_its_keys_in_whatever_region() {
    let waits = WaitTable::default();
    let handles = ["j", "k", "l", "m"].map(|key| wait(&waits, 2, 1, key));
    let range = |start: &'static str, end: &'static str| {
        KeyRange::new(Key::from(start).encode().0, Key::from(end).encode().0).expect("in order")
    };
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Lock, &range("k", "l"));
    waits.apply(&Bytes::copy_from_slice(batch.as_bytes()));
    waits.on_range_destroyed(&range("m", "n"));
    assert_eq!(handles.each_ref().map(is_woken), [false, true, false, true]);
}

#[test]
fn all_waiters_retry_when_leadership_is_lost() {
    let waits = WaitTable::default();
    let handles = [wait(&waits, 2, 1, "k"), wait(&waits, 3, 1, "k"), wait(&waits, 4, 1, "l")];
    waits.on_leadership_lost(RegionId::new(3).expect("not zero"));
    assert!(!handles.iter().any(is_woken));
    waits.on_leadership_lost(region());
    assert!(handles.iter().all(is_woken));
}

#[test]
fn a_deadlock_is_rejected_with_its_cycle() {
    let waits = WaitTable::default();
    // 1 → 2 → 3, and 3 requests a lock of 1. 4 also waits for 2 but is not part of the cycle.
    let _handles = [wait(&waits, 1, 2, "b"), wait(&waits, 4, 2, "b"), wait(&waits, 2, 3, "c")];
    let refused = waits.enqueue(None, wait_request(3, 1, "a"));
    let step = |txn, holder, key: &'static str| WaitFor {
        txn: Timestamp(txn),
        holder: Timestamp(holder),
        key: key.into(),
        tag: Bytes::new(),
    };
    let expected = Deadlock {
        lock_ts: Timestamp(1),
        lock_key: "a".into(),
        deadlock_key: "c".into(),
        chain: vec![step(1, 2, "b"), step(2, 3, "c"), step(3, 1, "a")],
    };
    assert_eq!(refused.err(), Some(expected));
    // The last holder that was seen counts for all waiters.
    let _again = wait(&waits, 5, 6, "b");
    assert!(waits.enqueue(None, wait_request(3, 1, "a")).is_ok());
}

#[test]
fn a_new_holder_may_cause_a_deadlock_with_a_later_waiter() {
    let waits = WaitTable::default();
    let [fifth, third] = [5, 3].map(|txn| wait(&waits, txn, 1, "k"));
    // 2 gets the lock, and requests one of 3 before the waiters have tried.
    let _second = wait(&waits, 2, 3, "c");
    assert!(!is_woken(&third));
    let fifth = waits.enqueue(Some(fifth), wait_request(5, 2, "k"));
    assert!(!is_woken(&fifth.expect("no deadlock")));
    assert!(is_woken(&third));
    assert!(waits.enqueue(Some(third), wait_request(3, 2, "k")).is_err());
}

#[test]
fn a_wait_in_a_deadlock_across_stores_is_ended() {
    let waits = WaitTable::default();
    let handle = wait(&waits, 2, 1, "k");
    let other = wait(&waits, 3, 1, "k");
    let step = |txn, holder, key: &'static str| WaitFor {
        txn: Timestamp(txn),
        holder: Timestamp(holder),
        key: key.into(),
        tag: Bytes::new(),
    };
    let cycle = |holder| vec![step(1, 2, "elsewhere"), step(2, holder, "k")];
    waits.break_deadlock(cycle(9));
    assert!(!is_woken(&handle), "the waiter has another holder by now");
    waits.break_deadlock(cycle(1));
    assert!(is_woken(&handle) && !is_woken(&other));
    assert_eq!(handle.take_deadlock(), Some(Deadlock::of(cycle(1))));
}

#[test]
fn waiters_go_by_age_and_only_an_older_transaction_overtakes_a_woken_one() {
    let waits = WaitTable::default();
    let keys = || vec![Key::from("j").encode(), Key::from("k").encode()];
    let next = |txn| waits.blocking_waiters(Timestamp(txn), false, keys).pop().map(|it| it.holders);
    let younger = wait(&waits, 5, 1, "k");
    let older = wait(&waits, 3, 1, "k");
    assert_eq!(next(9), None, "the waiter has not been woken");
    release(&waits, "k");
    assert!(is_woken(&older) && !is_woken(&younger));
    assert_eq!(next(9), Some(vec![Timestamp(3)]));
    assert_eq!([next(3), next(2)], [None, None]);
    drop(older);
    assert!(is_woken(&younger));
    assert_eq!(next(9), Some(vec![Timestamp(5)]));
}

#[test]
fn a_key_is_kept_for_one_waiter_that_has_to_come_again() {
    let waits = WaitTable::default();
    let keys = [Key::from("k")];
    let start = Moment::default();
    let is_kept = |txn, now| !waits.kept_keys(Timestamp(txn), keys.iter(), now).is_empty();
    wait(&waits, 3, 1, "k").keep_turn(start);
    assert_eq!([2, 3, 4].map(|txn| is_kept(txn, start)), [false, false, true]);

    // It has not returned. A turn for each of the others would add up to a long pause.
    let later = start + LOCK_TURN;
    wait(&waits, 4, 1, "k").keep_turn(later);
    assert!(!is_kept(5, later));

    waits.end_turns(keys.iter());
    wait(&waits, 5, 4, "k").keep_turn(later);
    assert!(is_kept(6, later));
}

/// The queue still names the former holder while the new one has not left it.
#[test]
fn a_woken_waiter_that_has_taken_the_lock_is_in_no_deadlock() {
    let waits = WaitTable::default();
    let new_holder = wait(&waits, 4, 3, "k");
    release(&waits, "k");
    assert!(is_woken(&new_holder));
    assert!(waits.enqueue(None, wait_request(3, 4, "k")).is_ok());
}
