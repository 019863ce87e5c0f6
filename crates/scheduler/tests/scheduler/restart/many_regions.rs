//! More regions than one page, and a new leader that has not loaded them yet.

use kiva_scheduler::StoreState;
use kiva_scheduler::limits::{REGIONS_COPIED_MAX, REGIONS_SAVED_MAX};

use super::clocks::SharedRecords;
use super::*;

const REGIONS: usize = 2 * REGIONS_COPIED_MAX + 1;

/// Creates a store with many regions, and saves them.
fn cluster() -> (TestScheduler, Store) {
    let test = TestScheduler::new();
    let (store, _) = test.bootstrap();
    let bound =
        |at: usize| if at.is_multiple_of(REGIONS) { String::new() } else { format!("{at:05}") };
    for number in 0..REGIONS {
        let id = 1_000 + 2 * number as u64;
        let mut report = region(id, store.id.get(), id + 1, "", "", 2);
        report.region.range = KeyRange::new(bound(number), bound(number + 1)).unwrap();
        test.scheduler.accept_heartbeat(RegionHeartbeat { term: RaftTerm(1), ..report }).unwrap();
    }
    for _ in 0..=REGIONS / REGIONS_SAVED_MAX {
        done(test.scheduler.maintain()).unwrap();
    }
    (test, store)
}

#[test]
fn a_list_of_regions_crosses_pages() {
    let (test, _) = cluster();
    for limit in [0, 1, REGIONS_COPIED_MAX, REGIONS_COPIED_MAX + 1, REGIONS, usize::MAX] {
        let found = test.scheduler.regions(&KeyRange::ALL, limit).unwrap();
        assert_eq!(found.len(), limit.min(REGIONS));
        assert!(found.windows(2).all(|it| it[0].region.range.end() == it[1].region.range.start()));
    }
}

#[test]
fn a_new_leader_serves_timestamps_and_buries_no_store_before_it_has_its_regions() {
    let (test, store) = cluster();
    let before = done(test.scheduler.timestamps(1)).unwrap();
    let offline = Store { state: StoreState::Offline, ..store };
    test.engine.write(&StateCommand::PutStore(offline.clone()).records()).unwrap();
    let records = Arc::new(SharedRecords(test.engine.clone()));
    let view = test.engine.snapshot();
    let clock = Arc::new(test.clock.clone());
    let next = Scheduler::open_without_regions(records, view, clock, SchedulerFlaws::NONE).unwrap();
    done(next.maintain()).unwrap();
    assert!(done(next.timestamps(1)).unwrap() > before);
    assert_eq!(next.store_regions(offline.id).peers, 0);

    next.load_regions().unwrap();
    assert_eq!(next.store_regions(offline.id).peers, REGIONS);
    assert_eq!(next.store(offline.id.get()).unwrap().store, offline);
    assert!(next.explain_region(1_000).unwrap()[0].contains("has not sent a heartbeat"));
}
