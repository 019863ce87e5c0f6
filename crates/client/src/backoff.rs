//! Retry budget of one operation: exponential backoff with jitter.
//!
//! An operation has one budget: a deadline, and a number of attempts without a sleep. Between
//! attempts it sleeps 2, 4, 8 … 200 milliseconds, each time a random duration between half and all
//! of that, so that clients refused at the same moment do not retry at the same moment. After a
//! refusal that names the right leader or region it retries without a sleep, a few times in a row.
//!
//! The deadline measures the time without progress: each finished part of an operation, such as a
//! page or a region, renews it.
//!
//! This module neither waits nor reads a clock: [`Backoff::next_delay`] takes the time and returns
//! the duration to sleep, or an error when the budget is spent.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kiva_base::{Moment, split_mix};

use crate::error::{GaveUp, RetryCause};
use crate::limits::{
    ATTEMPT_TIME_MIN, ATTEMPTS_MAX, BACKOFF_MAX, BACKOFF_MIN, BUSY_BACKOFF_MAX, BUSY_BACKOFF_MIN,
    HINTS_MAX, SLOW_ANSWERS_MAX,
};
use crate::rpc::CallError;

/// Cause of a retry, which decides the delay before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackoffKind {
    /// No delay: the last attempt made progress, and repeating it continues the work.
    Progress,
    /// No delay, a few times in a row: the refusal named the leader or the regions to try.
    Hint,
    /// Short delay, while a leader is elected or a region splits.
    Soon,
    /// Long delay, while an overloaded store recovers.
    Busy,
}

/// Remaining budget of one operation.
///
/// Invariants: `attempts` is at most [`ATTEMPTS_MAX`] above `sleeps`, and `hints` at most
/// [`HINTS_MAX`].
#[derive(Debug, Clone)]
pub(crate) struct Backoff {
    started: Moment,
    timeout: Duration,
    deadline: Moment,
    attempts: u32,
    /// Number of sleeps so far; each doubles the next one.
    sleeps: u32,
    hints: u32,
    /// Number of slow answers that have renewed the deadline.
    slow_answers: u32,
    /// Cause of the last failure.
    last: Option<RetryCause>,
    /// Start of the attempt after it.
    retried: Moment,
}

impl Backoff {
    /// Returns the budget of an operation that begins now.
    pub(crate) fn new(now: Moment, timeout: Duration) -> Self {
        Self {
            started: now,
            timeout,
            deadline: now + timeout,
            attempts: 0,
            sleeps: 0,
            hints: 0,
            slow_answers: 0,
            last: None,
            retried: now,
        }
    }

    /// Returns the time left until the deadline.
    pub(crate) fn remaining(&self, now: Moment) -> Duration {
        self.deadline.since(now)
    }

    /// Returns the number of failed attempts.
    pub(crate) fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Restores the whole budget after a finished part of the operation.
    pub(crate) fn reset(&mut self, now: Moment) {
        self.attempts = 0;
        self.sleeps = 0;
        self.hints = 0;
        self.slow_answers = 0;
        self.renew(now);
    }

    /// Makes the timeout count from a moment of progress, unless it counts from a later one.
    pub(crate) fn renew(&mut self, progress: Moment) {
        self.deadline = self.deadline.max(progress + self.timeout);
    }

    /// Renews the deadline after an answer that a slow link has delayed beyond the timeout of its
    /// call. It may be a refusal, and a retry needs time too.
    pub(crate) fn on_slow_answer(&mut self, now: Moment) {
        if self.slow_answers < SLOW_ANSWERS_MAX {
            self.slow_answers += 1;
            self.renew(now);
        }
    }

    /// Counts a failed attempt and returns the delay before the next one, or an error when the
    /// budget is spent. An attempt is not worth waiting for if it would begin after the deadline,
    /// or too shortly before it for an answer.
    pub(crate) fn next_delay(
        &mut self,
        kind: BackoffKind,
        now: Moment,
        jitter: &Jitter,
        last: RetryCause,
    ) -> Result<Duration, GaveUp> {
        self.attempts += 1;
        let sleep = match kind {
            BackoffKind::Progress => Duration::ZERO,
            BackoffKind::Hint if self.hints < HINTS_MAX => {
                self.hints += 1;
                Duration::ZERO
            }
            BackoffKind::Hint | BackoffKind::Soon => {
                self.exponential_delay(BACKOFF_MIN, BACKOFF_MAX, jitter)
            }
            BackoffKind::Busy => self.exponential_delay(BUSY_BACKOFF_MIN, BUSY_BACKOFF_MAX, jitter),
        };
        let without_sleep = self.attempts - self.sleeps;
        if without_sleep >= ATTEMPTS_MAX || now + sleep + ATTEMPT_TIME_MIN >= self.deadline {
            // A call that the deadline has cut off does not explain why the operation was retried;
            // the failure before it does. But a store's silence counts if it has lasted.
            let was_cut_off = now >= self.deadline
                && match &last {
                    RetryCause::Scheduler(_) => true,
                    RetryCause::Call(error) => {
                        matches!(**error, CallError::Unsent(_) | CallError::Lost(_))
                            && self.deadline.since(self.retried) < self.timeout / 10
                    }
                    _ => false,
                };
            let last = self.last.take().filter(|_| was_cut_off).unwrap_or(last);
            return Err(GaveUp { attempts: self.attempts, waited: now.since(self.started), last });
        }
        self.last = Some(last);
        self.retried = now + sleep;
        Ok(sleep)
    }

    fn exponential_delay(
        &mut self,
        first: Duration,
        longest: Duration,
        jitter: &Jitter,
    ) -> Duration {
        let delay = jitter.exponential_delay(first, longest, self.sleeps);
        self.sleeps += 1;
        self.hints = 0;
        delay
    }
}

/// Random number generator shared by all operations of a client: SplitMix64 (Steele, Lea and Flood,
/// OOPSLA 2014). Its state is a counter, so drawing needs no lock.
#[derive(Debug)]
pub(crate) struct Jitter(AtomicU64);

impl Jitter {
    /// Returns a generator with this seed.
    pub(crate) fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }

    fn next(&self) -> u64 {
        split_mix::next(&mut self.0.fetch_add(split_mix::STEP, Ordering::Relaxed))
    }

    /// Returns a random index below `count`; zero if `count` is zero.
    pub(crate) fn index_below(&self, count: usize) -> usize {
        (self.next() % count.max(1) as u64) as usize
    }

    /// Returns the sleep that follows so many earlier ones.
    pub(crate) fn exponential_delay(
        &self,
        first: Duration,
        longest: Duration,
        sleeps: u32,
    ) -> Duration {
        // Sixteen doublings exceed the longest sleep.
        let full = first.saturating_mul(1 << sleeps.min(16)).min(longest);
        let half = full / 2;
        half + self.below(full - half)
    }

    /// Returns a random duration below `limit`; zero if `limit` is zero.
    fn below(&self, limit: Duration) -> Duration {
        let micros = limit.as_micros() as u64;
        Duration::from_micros(self.next() % micros.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::SchedulerCallError;

    fn at(ms: u64) -> Moment {
        Moment::after_start(Duration::from_millis(ms))
    }

    #[test]
    fn sleeps_double_up_to_their_limit() {
        let mut backoff = Backoff::new(at(0), Duration::from_secs(60));
        let jitter = Jitter::new(1);
        for full in [2, 4, 8, 16, 32, 64, 128, 200, 200] {
            let sleep = backoff
                .next_delay(BackoffKind::Soon, at(0), &jitter, RetryCause::NoRegion)
                .expect("a minute is left");
            let full = Duration::from_millis(full);
            assert!(sleep >= full / 2 && sleep < full, "{sleep:?} of {full:?}");
        }
    }

    #[test]
    fn hints_are_followed_at_once_only_a_few_times_in_a_row() {
        let mut backoff = Backoff::new(at(0), Duration::from_secs(60));
        let jitter = Jitter::new(1);
        let mut pause = || {
            backoff
                .next_delay(BackoffKind::Hint, at(0), &jitter, RetryCause::NoRegion)
                .expect("a minute is left")
        };
        let slept: Vec<bool> = (0..8).map(|_| !pause().is_zero()).collect();
        assert_eq!(slept, [false, false, false, true, false, false, false, true]);
    }

    #[test]
    fn a_timeout_reports_the_last_retry_cause() {
        let mut backoff = Backoff::new(at(5), Duration::from_millis(20));
        let jitter = Jitter::new(1);
        let pause = backoff.next_delay(BackoffKind::Soon, at(8), &jitter, RetryCause::NoRegion);
        assert!(pause.is_ok());
        let gave_up = backoff
            .next_delay(BackoffKind::Busy, at(9), &jitter, RetryCause::NoLeader { region: 3 })
            .expect_err("the sleep would pass the deadline");
        assert_eq!(gave_up.attempts, 2);
        assert_eq!(gave_up.waited, Duration::from_millis(4));
        assert_eq!(gave_up.last, RetryCause::NoLeader { region: 3 });
    }

    /// After each refusal a client asks the scheduler for the region again, and its time may end
    /// during that call.
    #[test]
    fn a_scheduler_call_cut_off_by_the_deadline_is_not_the_reported_cause() {
        let unreachable =
            || RetryCause::Scheduler(SchedulerCallError::Unreachable("silence".into()));
        let jitter = Jitter::new(1);
        let mut backoff = Backoff::new(at(0), Duration::from_millis(100));
        let pause = backoff.next_delay(
            BackoffKind::Soon,
            at(1),
            &jitter,
            RetryCause::NoLeader { region: 3 },
        );
        assert!(pause.is_ok());
        let gave_up = backoff.next_delay(BackoffKind::Soon, at(100), &jitter, unreachable());
        assert_eq!(gave_up.unwrap_err().last, RetryCause::NoLeader { region: 3 });
        let mut backoff = Backoff::new(at(0), Duration::from_millis(100));
        let gave_up = backoff.next_delay(BackoffKind::Soon, at(100), &jitter, unreachable());
        assert_eq!(gave_up.unwrap_err().last, unreachable(), "there was nothing else");
    }

    #[test]
    fn a_silent_store_is_the_reported_cause_only_if_it_had_time_to_answer() {
        let refusal = RetryCause::NoLeader { region: 3 };
        let silence = RetryCause::Call(CallError::Unsent("timed out".into()).into());
        for (retried_ms, expected) in [(9_500, &refusal), (5_000, &silence)] {
            let mut backoff = Backoff::new(at(0), Duration::from_secs(10));
            let mut fail = |ms, cause: &RetryCause| {
                backoff.next_delay(BackoffKind::Soon, at(ms), &Jitter::new(1), cause.clone())
            };
            assert!(fail(retried_ms, &refusal).is_ok());
            assert_eq!(fail(10_000, &silence).unwrap_err().last, *expected);
        }
    }

    #[test]
    fn attempts_are_bounded_even_when_each_makes_progress() {
        let mut backoff = Backoff::new(at(0), Duration::from_secs(60));
        let jitter = Jitter::new(1);
        let mut tries = 0;
        while backoff
            .next_delay(BackoffKind::Progress, at(0), &jitter, RetryCause::NoRegion)
            .is_ok()
        {
            tries += 1;
        }
        assert_eq!(tries + 1, ATTEMPTS_MAX);
    }

    #[test]
    fn attempts_with_sleeps_are_bounded_by_the_deadline_only() {
        let mut backoff = Backoff::new(at(0), Duration::from_secs(60));
        let jitter = Jitter::new(1);
        let mut now = at(0);
        while let Ok(sleep) =
            backoff.next_delay(BackoffKind::Soon, now, &jitter, RetryCause::NoRegion)
        {
            now = now + sleep;
        }
        assert!(now > at(59_000), "it gave up after {:?}", now.since(at(0)));
    }

    #[test]
    fn the_same_seed_gives_the_same_delays() {
        let draw = |seed| {
            let jitter = Jitter::new(seed);
            [(); 4].map(|()| jitter.below(Duration::from_secs(1)))
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }
}
