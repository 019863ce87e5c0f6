//! True time of a simulation and the local clocks of its hosts.
//!
//! A simulation has one true time, which only the simulator advances. Each host has a clock that
//! runs at its own rate, and administrators can set its wall time to any value. The monotonic part
//! never goes back. It can be made to jump ahead; but leases rely on monotonic clocks that run at
//! about the same rate, so a simulation with such jumps must not expect leases to hold.
//!
//! A sleeping future wakes when its own host's clock has reached the deadline. Suspending a host
//! does not involve its clock: a monotonic clock counts the time its machine slept, so a paused
//! host is just not run ([`SimExecutor::pause`](super::SimExecutor::pause)). The clock of a
//! virtual machine may not count it ([`LocalClock::stop`]).

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, IgnorePoison, Moment};

/// Unix time in milliseconds at which every simulation begins: 2023-11-14 22:13:20 UTC.
pub const WALL_START_MS: u64 = 1_700_000_000_000;

/// Unit of clock rates: a clock that drifts by this many millionths stands still, or runs at double
/// speed.
const MILLION: u64 = 1_000_000;

/// True time of a simulation, and the clocks that follow it. Clones refer to the same time.
#[derive(Clone, Default)]
pub struct SimTime {
    shared: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    now: Moment,
    clocks: Vec<ClockState>,
    /// Sum of the jumps of all clocks together.
    skipped: Duration,
    /// Id of the last timer; makes timers with equal deadlines distinct.
    last_timer: u64,
}

/// State of one clock.
///
/// Invariants:
/// - At the true time `base_time` the clock read `base_reading`; it has run at its current rate
///   since.
struct ClockState {
    base_time: Moment,
    base_reading: Moment,
    /// Deviation from the true rate, in millionths; positive is faster.
    drift: i32,
    /// True while the clock all but stands still.
    is_stopped: bool,
    wall_offset_ms: i64,
    /// Step in which the readings advance, in milliseconds; zero if they are exact.
    step_ms: u64,
    /// Wakers of sleeping futures, by the reading they wait for, then by timer id.
    timers: BTreeMap<(Moment, u64), Waker>,
    /// True time of the first timer, which every step of a simulation asks for.
    due: Option<Moment>,
}

impl SimTime {
    /// Creates a simulation time that starts at zero.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the true time.
    pub fn now(&self) -> Moment {
        self.lock().now
    }

    /// Adds a clock, accurate so far.
    pub fn clock(&self) -> LocalClock {
        let mut state = self.lock();
        let now = state.now;
        let base_reading = now + state.skipped;
        state.clocks.push(ClockState {
            base_time: now,
            base_reading,
            drift: 0,
            is_stopped: false,
            wall_offset_ms: 0,
            step_ms: 0,
            timers: BTreeMap::new(),
            due: None,
        });
        LocalClock { number: state.clocks.len() - 1, shared: Arc::clone(&self.shared) }
    }

    /// Returns the true time at which the next sleeping future wakes; `None` when no future sleeps.
    /// May be now or earlier after a clock jumped ahead.
    pub fn next_at(&self) -> Option<Moment> {
        self.lock().clocks.iter().filter_map(|clock| clock.due).min()
    }

    /// Advances the true time, and wakes all futures with an expired deadline.
    ///
    /// # Panics
    ///
    /// When `to` is in the past.
    pub fn advance(&self, to: Moment) {
        let mut due = Vec::new();
        {
            let mut state = self.lock();
            assert!(to >= state.now, "the time cannot go back from {:?} to {to:?}", state.now);
            state.now = to;
            for clock in state.clocks.iter_mut().filter(|it| it.due.is_some_and(|due| due <= to)) {
                let expired = ..(clock.reading_at(to), u64::MAX);
                due.extend(clock.timers.extract_if(expired, |_, _| true).map(|(_, waker)| waker));
                clock.update_due();
            }
        }
        // Wakers run other code, so the lock must be released first.
        for waker in due {
            waker.wake();
        }
    }

    /// Makes all clocks jump ahead, as if every host had been suspended for so long. The true time
    /// leaves that out, so the schedule of faults and the deadlines of a run stay as they are.
    pub fn jump_ahead(&self, by: Duration) {
        let mut state = self.lock();
        let now = state.now;
        state.skipped += by;
        for clock in &mut state.clocks {
            clock.rebase(now);
            clock.base_reading = clock.base_reading + by;
            clock.update_due();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.shared)
    }
}

fn lock(shared: &Mutex<State>) -> MutexGuard<'_, State> {
    shared.lock().ignore_poison()
}

impl ClockState {
    /// Returns the reading at a true time that is not before `base_time`.
    fn reading_at(&self, now: Moment) -> Moment {
        self.base_reading + scale(now.since(self.base_time), self.rate(), 0, MILLION)
    }

    /// Returns the reading as its host sees it: that of the last step.
    fn shown_at(&self, now: Moment) -> Moment {
        let reading = self.reading_at(now);
        if self.step_ms == 0 {
            return reading;
        }
        let reading_ms = reading.elapsed().as_millis() as u64;
        Moment::after_start(Duration::from_millis(reading_ms - reading_ms % self.step_ms))
    }

    /// Returns the first true time at which the clock shows `reading`.
    fn true_time_of(&self, reading: Moment) -> Moment {
        let rate = self.rate();
        self.base_time + scale(reading.since(self.base_reading), MILLION, rate - 1, rate)
    }

    fn update_due(&mut self) {
        self.due = self.timers.keys().next().map(|(deadline, _)| self.true_time_of(*deadline));
    }

    /// Returns the rate, in millionths of a second per second.
    fn rate(&self) -> u64 {
        if self.is_stopped { 1 } else { MILLION.saturating_add_signed(self.drift.into()) }
    }

    /// Makes the current reading the new base, before the rate or the reading changes.
    fn rebase(&mut self, now: Moment) {
        self.base_reading = self.reading_at(now);
        self.base_time = now;
    }
}

/// Returns `(duration * factor + rounding) / divisor` in nanoseconds, without the slow division of
/// 128 bits where possible.
#[inline]
fn scale(duration: Duration, factor: u64, rounding: u64, divisor: u64) -> Duration {
    if factor == divisor {
        return duration;
    }
    let product = duration.as_nanos() * u128::from(factor) + u128::from(rounding);
    Duration::from_nanos(match u64::try_from(product) {
        Ok(product) => product / divisor,
        Err(_) => u64::try_from(product / u128::from(divisor)).unwrap_or(u64::MAX),
    })
}

/// Clock of one host. Clones refer to the same clock.
#[derive(Clone)]
pub struct LocalClock {
    number: usize,
    shared: Arc<Mutex<State>>,
}

impl LocalClock {
    /// Sets the deviation from the true rate, in millionths; positive is faster.
    ///
    /// # Panics
    ///
    /// When the clock would stand still or go backwards.
    pub fn set_drift(&self, millionths: i32) {
        self.change(|clock| {
            clock.drift = millionths;
            assert!(
                clock.rate() > 0,
                "a clock that drifts by {millionths} millionths stands still"
            );
        });
    }

    /// Slows the clock to a millionth of its rate until [`Self::resume`], as in a paused virtual
    /// machine.
    pub fn stop(&self) {
        self.change(|clock| clock.is_stopped = true);
    }

    /// Lets a stopped clock run on from its reading.
    pub fn resume(&self) {
        if lock(&self.shared).clocks[self.number].is_stopped {
            self.change(|clock| clock.is_stopped = false);
        }
    }

    /// Makes the monotonic and the wall time advance in steps of this many whole milliseconds.
    /// Sleeps keep their length.
    pub fn make_coarse(&self, step: Duration) {
        self.change(|clock| clock.step_ms = step.as_millis() as u64);
    }

    /// Changes the wall time by this many milliseconds, as an administrator would.
    pub fn jump_wall(&self, by_ms: i64) {
        self.change(|clock| clock.wall_offset_ms = clock.wall_offset_ms.saturating_add(by_ms));
    }

    /// Makes the monotonic clock jump ahead, which a real clock should not do. Futures with a
    /// skipped deadline wake at the next [`SimTime::advance`].
    pub fn jump_ahead(&self, by: Duration) {
        self.change(|clock| clock.base_reading = clock.base_reading + by);
    }

    /// Returns the first true time at which the clock shows `reading` if it is not adjusted. May be
    /// in the past.
    pub fn true_time_of(&self, reading: Moment) -> Moment {
        lock(&self.shared).clocks[self.number].true_time_of(reading)
    }

    fn change(&self, change: impl FnOnce(&mut ClockState)) {
        let mut state = lock(&self.shared);
        let now = state.now;
        let clock = &mut state.clocks[self.number];
        clock.rebase(now);
        change(clock);
        clock.update_due();
    }
}

impl Clock for LocalClock {
    fn now(&self) -> Moment {
        let state = lock(&self.shared);
        state.clocks[self.number].shown_at(state.now)
    }

    fn wall_ms(&self) -> u64 {
        let state = lock(&self.shared);
        let clock = &state.clocks[self.number];
        let elapsed = clock.shown_at(state.now).elapsed().as_millis() as u64;
        (WALL_START_MS + elapsed).saturating_add_signed(clock.wall_offset_ms)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let state = lock(&self.shared);
        let deadline = state.clocks[self.number].reading_at(state.now) + duration;
        Box::pin(SimSleep { clock: self.clone(), deadline, timer: None })
    }
}

/// Future that completes when a clock reaches `deadline`. Dropping it removes the timer.
struct SimSleep {
    clock: LocalClock,
    deadline: Moment,
    timer: Option<u64>,
}

impl Future for SimSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let mut state = lock(&this.clock.shared);
        let now = state.now;
        if state.clocks[this.clock.number].reading_at(now) >= this.deadline {
            return Poll::Ready(());
        }
        let timer = *this.timer.get_or_insert_with(|| {
            state.last_timer += 1;
            state.last_timer
        });
        let clock = &mut state.clocks[this.clock.number];
        let replaced = clock.timers.insert((this.deadline, timer), context.waker().clone());
        clock.update_due();
        drop(state);
        drop(replaced);
        Poll::Pending
    }
}

impl Drop for SimSleep {
    fn drop(&mut self) {
        let Some(timer) = self.timer else { return };
        let mut state = lock(&self.clock.shared);
        // The waker is dropped after the lock is released: it may own another sleeping task.
        let waker = state.clocks[self.clock.number].timers.remove(&(self.deadline, timer));
        state.clocks[self.clock.number].update_due();
        drop(state);
        drop(waker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn after(seconds: u64) -> Moment {
        Moment::after_start(SECOND * seconds as u32)
    }

    fn is_ready(sleep: &mut BoxFuture<'static, ()>) -> bool {
        sleep.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn clocks_drift_from_the_true_time() {
        let time = SimTime::new();
        let accurate = time.clock();
        let fast = time.clock();
        let slow = time.clock();
        fast.set_drift(100_000);
        slow.set_drift(-100_000);
        time.advance(after(10));
        assert_eq!(accurate.now(), after(10));
        assert_eq!(fast.now(), after(11));
        assert_eq!(slow.now(), after(9));
        fast.set_drift(0);
        time.advance(after(20));
        assert_eq!(fast.now(), after(21), "a past deviation remains");
        assert_eq!(accurate.wall_ms(), WALL_START_MS + 20_000);
    }

    #[test]
    fn wall_time_jumps_and_monotonic_time_does_not() {
        let time = SimTime::new();
        let clock = time.clock();
        time.advance(after(1));
        clock.jump_wall(-5_000);
        assert_eq!(clock.wall_ms(), WALL_START_MS - 4_000);
        assert_eq!(clock.now(), after(1));
        clock.jump_wall(7_000);
        assert_eq!(clock.wall_ms(), WALL_START_MS + 3_000);
    }

    #[test]
    fn a_coarse_clock_advances_in_steps_and_sleeps_exactly() {
        let time = SimTime::new();
        let clock = time.clock();
        clock.make_coarse(10 * SECOND);
        time.advance(after(19));
        assert_eq!((clock.now(), clock.wall_ms()), (after(10), WALL_START_MS + 10_000));
        let mut sleep = clock.sleep(2 * SECOND);
        assert!(!is_ready(&mut sleep));
        assert_eq!(time.next_at(), Some(after(21)));
    }

    #[test]
    fn a_sleep_ends_at_its_deadline_on_the_local_clock() {
        for drift in [0, 1, -1, 333, -333, 100_000, -100_000, 999_999, -999_999] {
            let time = SimTime::new();
            let clock = time.clock();
            clock.set_drift(drift);
            let mut sleep = clock.sleep(Duration::from_micros(1_234_567));
            assert_eq!(time.next_at(), None, "the future was not polled");
            assert!(!is_ready(&mut sleep));
            let due = time.next_at().expect("a timer is pending");
            time.advance(Moment::after_start(due.elapsed() - Duration::from_nanos(1)));
            assert!(!is_ready(&mut sleep), "too early with drift {drift}");
            time.advance(due);
            assert!(is_ready(&mut sleep), "still asleep with drift {drift}");
            assert_eq!(time.next_at(), None);
        }
    }

    #[test]
    fn a_clock_jump_ends_sleeps_that_are_due() {
        let time = SimTime::new();
        let clock = time.clock();
        let mut sleep = clock.sleep(SECOND * 10);
        assert!(!is_ready(&mut sleep));
        clock.jump_ahead(SECOND * 60);
        assert!(time.next_at().expect("a timer is pending") <= time.now());
        time.advance(time.now());
        assert!(is_ready(&mut sleep));
    }

    #[test]
    fn a_dropped_sleep_leaves_no_timer() {
        let time = SimTime::new();
        let mut sleep = time.clock().sleep(SECOND);
        assert!(!is_ready(&mut sleep));
        drop(sleep);
        assert_eq!(time.next_at(), None);
    }
}
