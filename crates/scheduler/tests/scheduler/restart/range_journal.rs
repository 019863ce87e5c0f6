//! The range journal across restarts, recoveries and the upgrade that begins it.

use kiva_api::store::RangeChange;
use kiva_base::Clock;
use kiva_scheduler::limits::VERSION_REPORT_TTL;
use kiva_scheduler::recovery::records_of_last_member;
use kiva_scheduler::state;

use super::*;

impl TestScheduler {
    fn now(&self) -> Timestamp {
        done(self.scheduler.timestamps(1)).unwrap()
    }

    fn changes_since(&self, since: Timestamp) -> Option<Vec<RangeChange>> {
        done(self.scheduler.range_changes(since)).unwrap().map(|journal| journal.changes)
    }

    fn is_complete_since(&self, since: Timestamp) -> bool {
        self.changes_since(since).is_some_and(|all| !all.iter().any(RangeChange::is_gap))
    }

    fn record_gap(&self) {
        done(self.scheduler.record_journal_gap(self.scheduler.timestamps(1))).unwrap();
    }
}

#[test]
fn a_change_lasts_for_its_lease_until_it_is_finished() {
    let mut test = TestScheduler::new();
    let before = test.now();
    let record = |test: &TestScheduler, begin_ts, is_finished| {
        let range = KeyRange::prefix("a");
        let change = RangeChange { range, commit_ts: before, begin_ts, end_ts: Timestamp::ZERO };
        let now = test.scheduler.timestamps(1);
        done(test.scheduler.record_range_change(change, is_finished, now)).unwrap()
    };
    let begin_ts = record(&test, Timestamp::ZERO, false);
    test.crash(0);
    let running = test.changes_since(before).unwrap().remove(0);
    assert!(before < begin_ts && running.begin_ts == begin_ts);
    let lease_ms = running.end_ts.physical_ms() - begin_ts.physical_ms();
    assert_eq!(Duration::from_millis(lease_ms), RangeChange::LEASE);

    assert_eq!(record(&test, begin_ts, true), begin_ts);
    assert_eq!(test.changes_since(begin_ts).unwrap().len(), 1);
    assert_eq!(test.changes_since(test.now()), Some(Vec::new()));
}

#[test]
fn the_journal_is_complete_from_the_creation_of_the_cluster_up_to_a_recovery() {
    let mut test = TestScheduler::new();
    test.crash(0);
    assert!(test.is_complete_since(Timestamp::ZERO));

    let before = test.now();
    test.record_gap();
    test.crash(0);
    assert!(!test.is_complete_since(before) && test.is_complete_since(test.now()));

    // The lost members went on for an hour.
    let state = state::load(&*test.engine.snapshot()).unwrap().unwrap();
    test.clock.advance(Duration::from_secs(3_600));
    let wall_ms = test.clock.wall_ms();
    let survivor = StoreId::new(1).unwrap();
    test.engine.write(&records_of_last_member(&state, None, survivor, wall_ms)).unwrap();
    test.crash(u8::MAX);
    assert!(!test.is_complete_since(Timestamp::new(wall_ms, 0)));
    assert!(test.is_complete_since(test.now()));
}

#[test]
fn the_journal_is_complete_once_the_stores_have_heard_of_the_upgrade() {
    let (mut test, nodes) = TestScheduler::without_version(WriteBatch::new());
    test.record_gap();
    assert_eq!(test.changes_since(Timestamp::ZERO), None);
    test.version_after(Duration::ZERO, &nodes);
    done(test.scheduler.finish_upgrade()).unwrap();
    let finished = test.now();
    test.clock.advance(VERSION_REPORT_TTL - Duration::from_secs(1));
    assert!(!test.is_complete_since(test.now()));
    test.clock.advance(Duration::from_secs(2));
    let later = test.now();
    test.crash(0);
    assert!(!test.is_complete_since(finished) && test.is_complete_since(later));
}

#[test]
fn a_deletion_is_recorded() {
    let test = TestScheduler::new();
    let before = test.now();
    let range = KeyRange::prefix("a");
    let zero = Timestamp::ZERO;
    let deletion =
        RangeChange { range: range.clone(), commit_ts: zero, begin_ts: zero, end_ts: zero };
    done(test.scheduler.record_range_change(deletion, true, test.scheduler.timestamps(1))).unwrap();
    assert!(matches!(&test.changes_since(before).unwrap()[..], [only] if only.range == range));
}

kiva_testkit::witnesses! {
    SchedulerFlaw::UnjournaledDeletion => a_deletion_is_recorded,
    SchedulerFlaw::UnjournaledImport => a_change_lasts_for_its_lease_until_it_is_finished,
    SchedulerFlaw::UnrecordedJournalGap =>
        the_journal_is_complete_from_the_creation_of_the_cluster_up_to_a_recovery,
}
