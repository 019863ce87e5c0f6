//! Timestamps of a leader that hands over, or whose group has stopped answering.

use std::future::{pending, ready};
use std::pin::pin;

use kiva_base::clock::BoxFuture;
use kiva_scheduler::LeadershipLost;
use kiva_scheduler::storage::RecordStorage;

use super::*;

/// Storage that never confirms the leadership.
struct SilentGroup {
    saves: bool,
    has_lease: bool,
}

impl RecordStorage for SilentGroup {
    fn save(&self, _: WriteBatch) -> BoxFuture<'static, Result<(), LeadershipLost>> {
        if self.saves { Box::pin(ready(Ok(()))) } else { Box::pin(pending()) }
    }

    fn has_lease(&self) -> bool {
        self.has_lease
    }

    fn confirm_leadership(&self) -> BoxFuture<'static, Result<(), LeadershipLost>> {
        Box::pin(pending())
    }
}

/// Returns true if one of two concurrent requests gets a timestamp.
fn serves_timestamps(group: SilentGroup) -> bool {
    let TestScheduler { engine, clock, .. } = TestScheduler::new();
    let flaws = kiva_testkit::witness::active();
    let scheduler =
        Scheduler::open(Arc::new(group), &*engine.snapshot(), Arc::new(clock), flaws).unwrap();
    let requests = [pin!(scheduler.timestamps(1)), pin!(scheduler.timestamps(1))];
    requests.into_iter().any(|request| matches!(request.now_or_never(), Some(Ok(_))))
}

#[test]
fn a_timestamp_needs_a_saved_window_and_a_lease() {
    assert!(serves_timestamps(SilentGroup { saves: true, has_lease: true }));
    assert!(!serves_timestamps(SilentGroup { saves: false, has_lease: true }));
    assert!(!serves_timestamps(SilentGroup { saves: true, has_lease: false }));
}

#[test]
fn a_successor_skips_little_after_a_transfer_even_if_that_is_slow() {
    for delay_ms in [0, 200, 1_000, 2_900] {
        let mut test = TestScheduler::new();
        done(test.scheduler.timestamps(1)).unwrap();
        done(test.scheduler.prepare_transfer());
        test.clock.advance(Duration::from_millis(delay_ms));
        let last = done(test.scheduler.timestamps(1)).unwrap();
        done(test.scheduler.maintain()).unwrap();
        test.crash(0);
        let skipped =
            done(test.scheduler.timestamps(1)).unwrap().physical_ms() - last.physical_ms();
        assert!((1..300).contains(&skipped), "{skipped} ms after {delay_ms}");
    }
}

#[test]
fn windows_are_long_again_after_a_failed_transfer() {
    let test = TestScheduler::new();
    done(test.scheduler.prepare_transfer());
    test.clock.advance(Duration::from_secs(3));
    done(test.scheduler.timestamps(1)).unwrap();
    test.clock.advance(Duration::from_secs(2));
    assert!(test.scheduler.try_timestamps(1).unwrap().is_some());
}

kiva_testkit::witnesses! {
    SchedulerFlaw::UnsavedTimestampWindow => a_timestamp_needs_a_saved_window_and_a_lease,
    SchedulerFlaw::UncheckedLease => a_timestamp_needs_a_saved_window_and_a_lease,
}
