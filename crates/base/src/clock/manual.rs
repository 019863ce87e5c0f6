//! Clock that is advanced by hand.

use std::collections::BTreeMap;
use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::{BoxFuture, Clock, Moment};
use crate::IgnorePoison;

const NANOS_PER_MS: u64 = 1_000_000;

/// A clock that only moves when it is advanced. Clones are the same clock.
///
/// For tests and benchmarks, and for code that evaluates everything as of one time. It stops after
/// 584 years.
///
/// ```
/// use std::time::Duration;
/// use kiva_base::{Clock, ManualClock, Moment};
///
/// let clock = ManualClock::new(Moment::default(), 5_000);
/// clock.advance(Duration::from_secs(2));
/// assert_eq!(clock.now(), Moment::after_start(Duration::from_secs(2)));
/// assert_eq!(clock.wall_ms(), 7_000);
/// ```
#[derive(Clone, Default)]
pub struct ManualClock {
    shared: Arc<Shared>,
}

/// Times are stored outside the lock, so that reading the clock is cheap.
#[derive(Default)]
struct Shared {
    /// Written under the lock only.
    elapsed_ns: AtomicU64,
    /// Wall time at the start of the clock. Wraps around if that was before 1970.
    wall_at_start_ms: AtomicU64,
    timers: Mutex<Timers>,
}

/// Pending sleeps.
///
/// Invariant: the deadlines of all sleeps in `waiting` are in the future.
#[derive(Default)]
struct Timers {
    /// Wakers by deadline and sequence number.
    waiting: BTreeMap<(Moment, u64), Waker>,
    next_number: u64,
}

impl ManualClock {
    /// Creates a clock at this instant, with this wall time in Unix milliseconds.
    pub fn new(now: Moment, wall_ms: u64) -> Self {
        let clock = Self::default();
        clock.advance(now.elapsed());
        clock.set_wall_ms(wall_ms);
        clock
    }

    /// Advances the clock and the wall time. Wakes expired sleeps in the order of their deadlines.
    pub fn advance(&self, duration: Duration) {
        let mut timers = self.timers();
        let elapsed = (self.now() + duration).elapsed();
        let elapsed_ns = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
        self.shared.elapsed_ns.store(elapsed_ns, Ordering::SeqCst);
        let later = timers.waiting.split_off(&(self.now(), u64::MAX));
        let over = mem::replace(&mut timers.waiting, later);
        // A woken task may read the clock or sleep again at once.
        drop(timers);
        for waker in over.into_values() {
            waker.wake();
        }
    }

    /// Sets the wall time in Unix milliseconds, as an administrator might. Wakes no sleep.
    pub fn set_wall_ms(&self, wall_ms: u64) {
        let wall_at_start_ms = wall_ms.wrapping_sub(self.elapsed_ms());
        self.shared.wall_at_start_ms.store(wall_at_start_ms, Ordering::SeqCst);
    }

    fn elapsed_ms(&self) -> u64 {
        self.shared.elapsed_ns.load(Ordering::SeqCst) / NANOS_PER_MS
    }

    fn timers(&self) -> MutexGuard<'_, Timers> {
        self.shared.timers.lock().ignore_poison()
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Moment {
        Moment::after_start(Duration::from_nanos(self.shared.elapsed_ns.load(Ordering::SeqCst)))
    }

    fn wall_ms(&self) -> u64 {
        self.shared.wall_at_start_ms.load(Ordering::SeqCst).wrapping_add(self.elapsed_ms())
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let mut timers = self.timers();
        let key = (self.now() + duration, timers.next_number);
        timers.next_number += 1;
        Box::pin(ManualSleep { clock: self.clone(), key })
    }
}

struct ManualSleep {
    clock: ManualClock,
    /// Deadline and sequence number.
    key: (Moment, u64),
}

impl Future for ManualSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut timers = self.clock.timers();
        if self.clock.now() >= self.key.0 {
            return Poll::Ready(());
        }
        let former = timers.waiting.insert(self.key, context.waker().clone());
        // Dropping the last waker of a task may drop the task, with other sleeps of this clock in
        // it.
        drop(timers);
        drop(former);
        Poll::Pending
    }
}

impl Drop for ManualSleep {
    fn drop(&mut self) {
        // Not in one expression, so that the waker is dropped without the lock.
        let waker = self.clock.timers().waiting.remove(&self.key);
        drop(waker);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Waker that records its name.
    struct RecordingWaker {
        name: char,
        woken: Arc<Mutex<String>>,
    }

    impl Wake for RecordingWaker {
        fn wake(self: Arc<Self>) {
            self.woken.lock().expect("no thread panics").push(self.name);
        }
    }

    #[derive(Default)]
    struct WakeLog(Arc<Mutex<String>>);

    impl WakeLog {
        fn poll(&self, name: char, sleep: &mut BoxFuture<'static, ()>) -> Poll<()> {
            let waker = Waker::from(Arc::new(RecordingWaker { name, woken: self.0.clone() }));
            sleep.as_mut().poll(&mut Context::from_waker(&waker))
        }

        /// Names of the wakers called since the last call, in order.
        fn woken(&self) -> String {
            mem::take(&mut self.0.lock().expect("no thread panics"))
        }
    }

    fn waiting(clock: &ManualClock) -> usize {
        clock.timers().waiting.len()
    }

    #[test]
    fn the_clock_moves_only_when_advanced() {
        let clock = ManualClock::new(Moment::after_start(SECOND), 10);
        let other = clock.clone();
        assert_eq!((clock.now().elapsed(), clock.wall_ms()), (SECOND, 10));
        other.advance(Duration::from_micros(1_500));
        assert_eq!(clock.now().since(Moment::after_start(SECOND)), Duration::from_micros(1_500));
        assert_eq!(clock.wall_ms(), 11, "the wall clock has whole milliseconds");
        clock.set_wall_ms(3);
        assert_eq!(other.wall_ms(), 3);
        assert_eq!(other.now(), Moment::after_start(SECOND + Duration::from_micros(1_500)));
        clock.advance(Duration::MAX);
        assert_eq!(clock.now().elapsed(), Duration::from_nanos(u64::MAX));
    }

    #[test]
    fn sleeps_end_in_the_order_of_their_deadlines() {
        let clock = ManualClock::default();
        let wakes = WakeLog::default();
        let [mut a, mut b, mut c, mut d] =
            [3, 1, 2, 2].map(|seconds| clock.sleep(seconds * SECOND));
        for (name, sleep) in [('a', &mut a), ('b', &mut b), ('c', &mut c), ('d', &mut d)] {
            assert!(wakes.poll(name, sleep).is_pending());
        }
        clock.advance(SECOND - Duration::from_nanos(1));
        clock.set_wall_ms(1_000_000);
        assert_eq!(wakes.woken(), "", "no timer uses the wall clock");
        clock.advance(SECOND + Duration::from_nanos(1));
        assert_eq!(wakes.woken(), "bcd");
        assert!(wakes.poll('a', &mut a).is_pending());
        assert!([b, c, d].iter_mut().all(|sleep| wakes.poll('-', sleep).is_ready()));
        clock.advance(SECOND);
        assert_eq!(wakes.woken(), "a", "once, regardless of the number of polls");
        assert!(wakes.poll('a', &mut a).is_ready());
        assert!(wakes.poll('-', &mut clock.sleep(Duration::ZERO)).is_ready());
    }

    #[test]
    fn a_sleep_counts_from_its_call_and_wakes_the_last_waker() {
        let clock = ManualClock::default();
        let wakes = WakeLog::default();
        let mut late = clock.sleep(SECOND);
        let mut moved = clock.sleep(2 * SECOND);
        clock.advance(SECOND);
        assert!(wakes.poll('-', &mut late).is_ready(), "it was not polled before");
        assert!(wakes.poll('a', &mut moved).is_pending());
        assert!(wakes.poll('b', &mut moved).is_pending());
        clock.advance(SECOND);
        assert_eq!(wakes.woken(), "b");
    }

    #[test]
    fn a_dropped_sleep_wakes_no_task() {
        let clock = ManualClock::default();
        let wakes = WakeLog::default();
        let mut a = clock.sleep(SECOND);
        let mut b = clock.sleep(SECOND);
        assert!(wakes.poll('a', &mut a).is_pending());
        assert!(wakes.poll('b', &mut b).is_pending());
        drop(a);
        assert_eq!(waiting(&clock), 1);
        clock.advance(SECOND);
        assert_eq!(wakes.woken(), "b");
        assert_eq!(waiting(&clock), 0);
    }

    /// A task that is owned by its own waker, as in real executors.
    struct Task {
        _sleep: Mutex<BoxFuture<'static, ()>>,
    }

    impl Wake for Task {
        fn wake(self: Arc<Self>) {}
    }

    #[test]
    fn a_waker_may_take_another_sleep_with_it() {
        let clock = ManualClock::default();
        let mut sleep = clock.sleep(SECOND);
        for _ in 0..2 {
            // The second poll drops the first task, and with it a sleep on the same clock.
            let waker = Waker::from(Arc::new(Task { _sleep: Mutex::new(clock.sleep(SECOND)) }));
            assert!(sleep.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        }
        drop(sleep);
        assert_eq!(waiting(&clock), 0);
    }
}
