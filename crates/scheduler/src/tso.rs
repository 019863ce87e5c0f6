//! Timestamp oracle (TSO): a counter that follows the clock and never decreases.
//!
//! A timestamp consists of a time in milliseconds and a counter. All timestamps of one request
//! share the millisecond, so that a client needs only the last one and the count.
//!
//! **Restarts** do not break the order because of a *window*: its end is saved before any timestamp
//! below it is allocated. After a restart the oracle continues at the saved window end.
//!
//! ```text
//!            allocated        reserved             free
//!   ────────────────────────┼───────────────┼──────────────▶ time
//!                           last            saved window end
//!                                           └ a restart continues here
//! ```
//!
//! A leader that is about to hand over gives most of its window back, so that no lock expires.
//!
//! **The system clock is not trusted.** TTLs are measured by the physical part of timestamps, so it
//! has to advance like time: at normal speed while the system clock is close, at half speed while
//! that is behind (after it was set back), and at double speed while that is far ahead (after it
//! was set wrong). So a clock that jumps back stops nothing, and one that jumps a year ahead
//! expires no locks and has no lasting effect once it is corrected. On start there is no reference,
//! and the clock is accepted. The scheduler passes the [cluster time](crate::cluster_time) for the
//! system clock, so all this takes a majority of wrong clocks.
//!
//! Invariants:
//!
//! - Every timestamp is larger than all that were allocated before, by this or an earlier process.
//! - Every timestamp is below the window end that was saved last.

use std::time::Duration;

use kiva_base::{Moment, Timestamp};

use crate::limits::{
    CLOCK_CORRECTION_MAX, TIMESTAMP_ADVANCE_MAX, TIMESTAMP_AHEAD_MAX, TIMESTAMP_WINDOW,
    TIMESTAMP_WINDOW_SHORT, WALL_MAX_MS,
};

/// The oracle. Pure: it gets the time and confirmations of saved windows as arguments.
///
/// Invariants: `last` never decreases, and is below `window_end_ms` once something was allocated.
#[derive(Debug)]
pub struct TimestampOracle {
    clock: SmoothedClock,
    /// Last allocated timestamp.
    last: Timestamp,
    /// End of the saved window, exclusive.
    window_end_ms: u64,
    /// True if a timestamp was allocated since the window was last extended.
    is_used: bool,
    /// End of the time in which windows are short.
    short_until: Moment,
}

impl TimestampOracle {
    /// Creates an oracle after a start; `window_end_ms` is the last saved value, or 0.
    ///
    /// It allocates nothing before a new window is saved.
    pub fn new(window_end_ms: u64, now: Moment, wall_ms: u64) -> Self {
        Self {
            clock: SmoothedClock::new(window_end_ms.max(wall_ms.min(WALL_MAX_MS)), now),
            // The former process may have used its whole window.
            last: Timestamp::new(window_end_ms, 0).prev(),
            window_end_ms,
            is_used: true,
            short_until: now,
        }
    }

    /// Allocates `count` consecutive timestamps and returns the last one, or `None` if the window
    /// ends before them. `count` is 1 to [`TIMESTAMPS_MAX`](crate::limits::TIMESTAMPS_MAX).
    pub fn allocate(&mut self, count: u32, now: Moment, wall_ms: u64) -> Option<Timestamp> {
        let count = u64::from(count);
        debug_assert!((1..=Timestamp::PER_MS).contains(&count));
        self.clock.advance(now, wall_ms);
        let mut physical_ms = self.physical_ms();
        let used = if physical_ms == self.last.physical_ms() { self.last.logical() + 1 } else { 0 };
        let mut last_logical = used + count - 1;
        // The millisecond is used up. The request moves to the next one as a whole, ahead of the
        // clock if need be.
        if last_logical >= Timestamp::PER_MS {
            physical_ms += 1;
            last_logical = count - 1;
        }
        if physical_ms >= self.window_end_ms {
            return None;
        }
        let last = Timestamp::new(physical_ms, last_logical);
        assert!(last > self.last, "timestamps went from {} to {last}", self.last);
        self.last = last;
        self.is_used = true;
        Some(last)
    }

    /// Returns the next window end to save; `None` if the oracle is ahead of its clock by more than
    /// [`TIMESTAMP_AHEAD_MAX`].
    pub fn next_window(&mut self, now: Moment, wall_ms: u64) -> Option<u64> {
        self.clock.advance(now, wall_ms);
        let physical_ms = self.physical_ms();
        let ahead_ms = physical_ms - self.clock.physical_ms();
        (ahead_ms <= millis(TIMESTAMP_AHEAD_MAX))
            .then(|| self.window_end_ms.max(physical_ms + 1 + self.window_ms(now)))
    }

    /// Returns true if a new window should be saved before requests have to wait for it: the oracle
    /// is in use, and half of the window is over.
    pub fn is_window_due(&mut self, now: Moment, wall_ms: u64) -> bool {
        self.clock.advance(now, wall_ms);
        self.is_used && self.physical_ms() + self.window_ms(now) / 2 >= self.window_end_ms
    }

    /// Keeps windows short for a while. Returns the end to save if the present one has shrunk.
    pub fn shorten_window(&mut self, now: Moment, wall_ms: u64) -> Option<u64> {
        self.short_until = now + TIMESTAMP_WINDOW;
        let end_ms = self.now_ms(now, wall_ms) + 1 + self.window_ms(now);
        if end_ms >= self.window_end_ms {
            return None;
        }
        // Before the write, because requests go on meanwhile.
        self.window_end_ms = end_ms;
        Some(end_ms)
    }

    /// Sets the clock forward, so that all later timestamps are above `ts`. The next window makes
    /// that durable. Returns false, without a change, if `ts` is more than
    /// [`TIMESTAMP_ADVANCE_MAX`] ahead of both clocks.
    pub fn advance_past(&mut self, ts: Timestamp, now: Moment, wall_ms: u64) -> bool {
        self.clock.advance(now, wall_ms);
        if ts.physical_ms() < self.physical_ms() {
            return true;
        }
        // Measured from the system clock, so that repeated requests do not add up.
        let limit_ms = wall_ms.min(WALL_MAX_MS) + millis(TIMESTAMP_ADVANCE_MAX);
        let is_near = ts.physical_ms() <= limit_ms.max(self.physical_ms());
        if is_near {
            self.clock = SmoothedClock::new(ts.physical_ms() + 1, now);
        }
        is_near
    }

    /// Returns the physical part that a timestamp would have now.
    pub fn now_ms(&mut self, now: Moment, wall_ms: u64) -> u64 {
        self.clock.advance(now, wall_ms);
        self.physical_ms()
    }

    /// Extends the window to an end that has been saved.
    pub fn on_saved(&mut self, window_end_ms: u64) {
        let before = self.window_end_ms;
        assert!(window_end_ms >= before, "window went from {before} to {window_end_ms}");
        self.window_end_ms = window_end_ms;
        self.is_used = false;
    }

    fn window_ms(&self, now: Moment) -> u64 {
        millis(if now < self.short_until { TIMESTAMP_WINDOW_SHORT } else { TIMESTAMP_WINDOW })
    }

    fn physical_ms(&self) -> u64 {
        self.clock.physical_ms().max(self.last.physical_ms())
    }
}

/// Clock that follows the system clock without its jumps.
///
/// Invariant: it never goes back, and is never faster than twice real time, except to make up at
/// most [`CLOCK_CORRECTION_MAX`].
#[derive(Debug)]
struct SmoothedClock {
    physical: Duration,
    updated_at: Moment,
}

impl SmoothedClock {
    fn new(physical_ms: u64, now: Moment) -> Self {
        Self { physical: Duration::from_millis(physical_ms), updated_at: now }
    }

    fn physical_ms(&self) -> u64 {
        millis(self.physical)
    }

    fn advance(&mut self, now: Moment, wall_ms: u64) {
        let elapsed = now.since(self.updated_at);
        // In steps of a millisecond: smaller ones are invisible, and rounding errors would add up.
        if elapsed < Duration::from_millis(1) {
            return;
        }
        let wall = Duration::from_millis(wall_ms.min(WALL_MAX_MS));
        let expected = self.physical + elapsed;
        // Behind the expected time: at least half speed. Slightly ahead: follow at once. Far ahead:
        // double speed, so that a wrong clock does little before it is corrected.
        self.physical = if wall <= expected {
            wall.max(self.physical + elapsed / 2)
        } else if wall - expected <= CLOCK_CORRECTION_MAX {
            wall
        } else {
            expected + elapsed
        };
        self.updated_at = now;
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::TIMESTAMPS_MAX;

    const START: u64 = 1_000_000;

    fn at(ms: u64) -> Moment {
        Moment::after_start(Duration::from_millis(ms))
    }

    /// An oracle started at `START` with a saved window, at moment zero.
    fn oracle() -> TimestampOracle {
        let mut oracle = TimestampOracle::new(0, at(0), START);
        let end = oracle.next_window(at(0), START).unwrap();
        oracle.on_saved(end);
        oracle
    }

    #[test]
    fn nothing_is_allocated_before_a_window_is_saved() {
        let mut oracle = TimestampOracle::new(0, at(0), START);
        assert_eq!(oracle.allocate(1, at(0), START), None);
        let end = oracle.next_window(at(0), START).unwrap();
        assert_eq!(oracle.allocate(1, at(0), START), None);
        oracle.on_saved(end);
        let first = Timestamp::new(START, 0);
        assert_eq!(oracle.allocate(1, at(0), START), Some(first));
    }

    #[test]
    fn an_advance_needs_a_new_window_and_is_limited_to_a_day() {
        let mut oracle = oracle();
        assert!(oracle.advance_past(Timestamp::new(START - 1, 7), at(0), START));
        assert_eq!(oracle.allocate(1, at(0), START), Some(Timestamp::new(START, 0)));
        let day = millis(TIMESTAMP_ADVANCE_MAX);
        assert!(oracle.advance_past(Timestamp::new(START + day, 7), at(0), START));
        assert!(!oracle.advance_past(Timestamp::new(START + day + 2, 0), at(0), START));
        assert_eq!(oracle.allocate(1, at(0), START), None);
        let end = oracle.next_window(at(0), START).unwrap();
        oracle.on_saved(end);
        assert_eq!(oracle.allocate(1, at(0), START), Some(Timestamp::new(START + day + 1, 0)));
    }

    #[test]
    fn the_last_of_a_batch_is_returned_and_all_share_the_millisecond() {
        let mut oracle = oracle();
        let mut take = |count| oracle.allocate(count, at(0), START).unwrap();
        assert_eq!(take(10), Timestamp::new(START, 9));
        assert_eq!(take(TIMESTAMPS_MAX - 10), Timestamp::new(START, (1 << 18) - 1));
        assert_eq!(take(1), Timestamp::new(START + 1, 0));
        // A batch that does not fit into the rest of a millisecond starts at the next one.
        assert_eq!(take(TIMESTAMPS_MAX), Timestamp::new(START + 2, (1 << 18) - 1));
    }

    #[test]
    fn an_overflowing_counter_stops_at_the_window() {
        let mut oracle = oracle();
        let taken = std::iter::from_fn(|| oracle.allocate(TIMESTAMPS_MAX, at(0), START)).count();
        assert_eq!(taken as u64, millis(TIMESTAMP_WINDOW) + 1);
        let end = oracle.window_end_ms;
        assert_eq!(oracle.last.physical_ms(), end - 1);
        let next = oracle.next_window(at(0), START).unwrap();
        oracle.on_saved(next);
        assert!(oracle.allocate(1, at(0), START).unwrap().physical_ms() >= end);
    }

    #[test]
    fn the_oracle_does_not_run_away_from_its_clock() {
        let mut oracle = oracle();
        while let Some(end) = oracle.next_window(at(0), START) {
            oracle.on_saved(end);
            while oracle.allocate(TIMESTAMPS_MAX, at(0), START).is_some() {}
        }
        let ahead = oracle.last.physical_ms() - START;
        assert!(
            ahead > millis(TIMESTAMP_AHEAD_MAX)
                && ahead <= millis(TIMESTAMP_AHEAD_MAX + TIMESTAMP_WINDOW) + 1,
            "{ahead}"
        );
        // More timestamps become available with time.
        assert!(oracle.next_window(at(5_000), START + 5_000).is_some());
    }

    #[test]
    fn a_restart_begins_at_the_end_of_the_window() {
        let mut before = oracle();
        let last = before.allocate(1, at(0), START).unwrap();
        let end = before.window_end_ms;
        // The clock of the new process is an hour behind.
        let wall = START.saturating_sub(3_600_000);
        let mut after = TimestampOracle::new(end, at(0), wall);
        assert_eq!(after.allocate(1, at(0), wall), None);
        let next = after.next_window(at(0), wall).unwrap();
        after.on_saved(next);
        let first = after.allocate(1, at(0), wall).unwrap();
        assert!(first > last);
        assert_eq!(first, Timestamp::new(end, 0));
    }

    #[test]
    fn a_clock_that_is_set_back_slows_time_and_does_not_stop_it() {
        let mut clock = SmoothedClock::new(START, at(0));
        clock.advance(at(1_000), START - 60_000);
        assert_eq!(clock.physical_ms(), START + 500);
        // Two minutes later the system clock has caught up.
        clock.advance(at(121_000), START + 60_000);
        assert_eq!(clock.physical_ms(), START + 60_500);
        clock.advance(at(122_000), START + 61_000);
        assert_eq!(clock.physical_ms(), START + 61_000);
    }

    #[test]
    fn a_clock_that_jumps_ahead_is_approached_and_not_believed() {
        let year = 365 * 86_400_000;
        let mut clock = SmoothedClock::new(START, at(0));
        clock.advance(at(1_000), START + 1_000 + year);
        assert_eq!(clock.physical_ms(), START + 2_000);
        // A small correction is followed at once.
        clock.advance(at(2_000), START + 3_800);
        assert_eq!(clock.physical_ms(), START + 3_800);
    }

    #[test]
    fn polls_within_a_millisecond_do_not_lose_time() {
        let mut clock = SmoothedClock::new(START, at(0));
        for step in 1..=30_000_u64 {
            let now = Moment::after_start(Duration::from_micros(step * 100));
            clock.advance(now, 0);
        }
        assert_eq!(clock.physical_ms(), START + 1_500);
    }

    #[test]
    fn an_absurd_clock_is_limited_at_the_start() {
        let oracle = TimestampOracle::new(0, at(0), u64::MAX);
        assert_eq!(oracle.clock.physical_ms(), WALL_MAX_MS);
    }

    #[test]
    fn an_idle_oracle_asks_for_no_window() {
        let mut oracle = oracle();
        assert!(!oracle.is_window_due(at(60_000), START + 60_000));
        let mut oracle = self::oracle();
        oracle.allocate(1, at(0), START).unwrap();
        assert!(!oracle.is_window_due(at(1_000), START + 1_000));
        assert!(oracle.is_window_due(at(2_000), START + 2_000));
    }
}
