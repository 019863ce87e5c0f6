//! Tests of the order of waiters, and of waits that end early.

use std::pin::pin;

use super::*;
use crate::ManualClock;

fn poll<T>(future: &mut (impl Future<Output = T> + Unpin)) -> Option<T> {
    match Pin::new(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

#[test]
fn a_small_request_waits_behind_a_large_one_until_that_leaves() {
    let queue = ByteQueue::new(ByteLimit::Hard(100));
    let _running = queue.try_take(60).unwrap();
    let large = queue.take(90);
    assert!(queue.try_take(10).is_none() && queue.full_backlog().is_none());
    let mut small = queue.take(10);
    assert!(poll(&mut small).is_none());
    assert_eq!(queue.full_backlog(), Some(100));
    drop(large);
    assert!(poll(&mut small).is_some());
    assert_eq!((queue.used(), queue.has_waiters()), (60, false));
}

#[test]
fn a_request_above_a_hard_limit_runs_alone() {
    let queue = ByteQueue::new(ByteLimit::Hard(100));
    let running = queue.try_take(1);
    let mut large = queue.take(5_000);
    assert!(poll(&mut large).is_none());
    drop(running);
    let _large = poll(&mut large).unwrap();
    assert!(queue.try_take(1).is_none());
}

#[test]
fn a_wait_that_is_never_polled_holds_up_no_other_and_leaks_nothing() {
    let queue = ByteQueue::new(ByteLimit::Soft(100));
    let running = queue.track(100);
    let [paused, cancelled, mut last] = [(); 3].map(|()| queue.take(70));
    assert!(poll(&mut last).is_none());
    drop((cancelled, running));
    let mut permit = poll(&mut last).unwrap();
    permit.merge(queue.track(5));
    assert_eq!(queue.used(), 145);
    drop((paused, last, permit));
    assert_eq!(queue.used(), 0);
}

#[test]
fn a_waiter_gives_up_only_when_its_queue_stands_still() {
    let clock = ManualClock::default();
    let queue = ByteQueue::new(ByteLimit::Hard(1));
    let mut ahead = Vec::from_iter((0..4).map(|_| queue.take(1)));
    let mut wait = pin!(queue.take(1).unless_stalled(&clock));
    assert!(poll(&mut wait).is_none());
    while ahead.len() > 1 {
        drop(ahead.remove(0));
        clock.advance(MEMORY_STALL_MAX);
        assert!(poll(&mut wait).is_none());
    }
    clock.advance(MEMORY_STALL_MAX);
    assert!(matches!(poll(&mut wait), Some(None)));
    assert!(!queue.has_waiters());
}
