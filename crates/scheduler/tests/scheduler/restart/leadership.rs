//! Timestamps of a leader whose group has stopped answering.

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

kiva_testkit::witnesses! {
    SchedulerFlaw::UnsavedTimestampWindow => a_timestamp_needs_a_saved_window_and_a_lease,
    SchedulerFlaw::UncheckedLease => a_timestamp_needs_a_saved_window_and_a_lease,
}
