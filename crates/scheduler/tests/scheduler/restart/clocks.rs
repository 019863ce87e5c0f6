//! Leaders and other nodes with wrong clocks.

use std::future::ready;
use std::pin::pin;

use kiva_api::store::RangeChange;
use kiva_base::Clock;
use kiva_base::clock::BoxFuture;
use kiva_scheduler::limits::CLOCK_VOTE_WAIT_MAX;
use kiva_scheduler::storage::RecordStorage;
use kiva_scheduler::{LeadershipLost, Member};

use super::*;

const START_MS: u64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;
const SECOND: Duration = Duration::from_secs(1);

/// Records that every member finds.
pub(super) struct SharedRecords(pub(super) MemoryEngine);

impl RecordStorage for SharedRecords {
    fn save(&self, records: WriteBatch) -> BoxFuture<'static, Result<(), LeadershipLost>> {
        Box::pin(ready(self.0.write(&records).map_err(|_| LeadershipLost)))
    }

    fn has_lease(&self) -> bool {
        true
    }

    fn confirm_leadership(&self) -> BoxFuture<'static, Result<(), LeadershipLost>> {
        Box::pin(ready(Ok(())))
    }
}

fn member(id: u64) -> ClusterNode {
    ClusterNode::Member(StoreId::new(id).unwrap())
}

fn store_node(id: u64) -> ClusterNode {
    ClusterNode::Store(StoreId::new(id).unwrap())
}

/// Creates a cluster that has allocated a timestamp, and has a barrier of ten minutes there.
fn cluster(members: u64, stores: u64) -> TestScheduler {
    let mut test = TestScheduler::new();
    for id in 1..=members {
        let member = Member {
            id: StoreId::new(id).unwrap(),
            name: format!("m{id}"),
            peer_address: format!("m{id}:2380"),
            client_address: format!("m{id}:2379"),
            is_removed: false,
            attributes: Default::default(),
            cluster_token: String::new(),
            generation: 0,
        };
        test.engine.write(&StateCommand::PutMember(member).records()).unwrap();
    }
    for id in 1..=stores {
        test.engine.write(&StateCommand::PutStore(store(id)).records()).unwrap();
    }
    test.elect(0);
    let first = done(test.scheduler.timestamps(1)).unwrap();
    done(test.scheduler.set_gc_barrier(b"backup", 600, first)).unwrap();
    test
}

impl TestScheduler {
    /// Returns the reading of a clock that is ahead of the true time by this much.
    fn reading(&self, ahead_ms: i64) -> u64 {
        (START_MS + self.clock.now().elapsed().as_millis() as u64).strict_add_signed(ahead_ms)
    }

    /// Makes member 1 the new leader, with a clock that is ahead by this much.
    fn elect(&mut self, ahead_ms: i64) {
        self.clock.set_wall_ms(self.reading(ahead_ms));
        let records = Arc::new(SharedRecords(self.engine.clone()));
        let view = self.engine.snapshot();
        let clock = Arc::new(self.clock.clone());
        self.scheduler =
            Scheduler::open(records, &*view, clock, kiva_testkit::witness::active()).unwrap();
        done(self.scheduler.maintain()).unwrap();
    }

    fn report(&self, node: ClusterNode, ahead_ms: i64) {
        let wall_ms = Some(self.reading(ahead_ms));
        let is_leader = node == member(1);
        self.scheduler
            .on_node_report(node, NodeReport { wall_ms, is_leader, ..Default::default() });
    }

    /// Returns by how much a timestamp is ahead of the true time; `None` if it has to wait.
    fn timestamp_lead_ms(&self) -> Option<i64> {
        let ts = self.scheduler.timestamps(1).now_or_never()?.unwrap();
        ts.physical_ms().checked_signed_diff(self.reading(0))
    }

    fn barrier_ttl(&self) -> Option<i64> {
        self.scheduler.gc_barriers().first().map(|(_, ttl)| *ttl)
    }

    fn skewed(&self) -> Vec<(ClusterNode, i64)> {
        let conditions = self.scheduler.node_conditions().into_iter();
        conditions.filter_map(|(node, it)| Some((node, it.clock_skew_ms?))).collect()
    }
}

#[test]
fn a_new_leader_with_a_wrong_clock_follows_the_others_and_is_named() {
    for ahead_ms in [3 * HOUR_MS, -3 * HOUR_MS] {
        let mut test = cluster(3, 0);
        test.clock.advance(60 * SECOND);
        test.elect(ahead_ms);
        test.report(member(1), ahead_ms);
        test.report(member(2), 0);
        assert_eq!(test.timestamp_lead_ms(), None, "one against one");
        test.report(member(3), 0);
        assert_eq!(test.timestamp_lead_ms(), Some(0));
        assert_eq!(test.skewed(), [(member(1), ahead_ms)]);
        test.clock.advance(100 * SECOND);
        assert_eq!((test.timestamp_lead_ms(), test.barrier_ttl()), (Some(0), Some(440)));
    }
}

#[test]
fn a_tie_is_decided_by_the_saved_timestamps_after_a_short_wait() {
    for (own_ms, other_ms) in [(3, 0), (0, 3), (-3, 0), (0, -3)] {
        let mut test = cluster(3, 0);
        test.clock.advance(60 * SECOND);
        test.elect(own_ms * HOUR_MS);
        test.report(member(2), other_ms * HOUR_MS);
        let mut waiting = pin!(test.scheduler.timestamps(1));
        assert!(waiting.as_mut().now_or_never().is_none());
        test.clock.advance(CLOCK_VOTE_WAIT_MAX);
        assert_eq!(done(waiting).unwrap().physical_ms(), test.reading(0));
        test.report(member(2), other_ms * HOUR_MS);
        assert_eq!(test.scheduler.time_ms(), test.reading(0));
    }
}

#[test]
fn a_busy_cluster_fails_over_without_a_vote() {
    let mut test = cluster(3, 0);
    test.clock.advance(4 * SECOND);
    test.elect(0);
    assert_eq!(test.timestamp_lead_ms(), Some(0));
}

#[test]
fn a_step_on_the_leader_moves_neither_timestamps_nor_barriers() {
    for ahead_ms in [3 * HOUR_MS, -3 * HOUR_MS] {
        let test = cluster(3, 0);
        let limit = test.scheduler.gc_limit();
        test.clock.set_wall_ms(test.reading(ahead_ms));
        for _ in 0..100 {
            test.clock.advance(SECOND);
            assert_eq!(test.timestamp_lead_ms(), Some(0));
            test.report(member(2), 0);
        }
        assert_eq!((test.barrier_ttl(), test.scheduler.gc_limit()), (Some(500), limit));
    }
}

#[test]
fn a_cluster_that_was_stopped_for_days_continues_at_the_present_time() {
    for (members, stores, witness) in [(3, 3, member(2)), (1, 1, store_node(1))] {
        let mut test = cluster(members, stores);
        test.clock.advance(3 * 86_400 * SECOND);
        test.elect(0);
        assert_eq!(test.timestamp_lead_ms(), None);
        test.report(witness, 0);
        assert_eq!((test.timestamp_lead_ms(), test.barrier_ttl()), (Some(0), None));
    }
}

#[test]
fn stores_outvote_a_single_member_however_late_they_start() {
    let mut test = cluster(1, 3);
    test.elect(3 * HOUR_MS);
    test.clock.advance(60 * SECOND);
    done(test.scheduler.maintain()).unwrap();
    for id in 1..=3 {
        test.report(store_node(id), 0);
    }
    assert_eq!((test.timestamp_lead_ms(), test.barrier_ttl()), (Some(0), Some(540)));
}

#[test]
fn a_client_that_asks_before_the_stores_run_does_not_settle_a_wrong_clock() {
    let mut test = cluster(1, 3);
    test.elect(3 * HOUR_MS);
    let mut waiting = pin!(test.scheduler.timestamps(1));
    for _ in 0..3 {
        assert!(waiting.as_mut().now_or_never().is_none());
        test.clock.advance(20 * SECOND);
    }
    for id in 1..=3 {
        test.report(store_node(id), 0);
    }
    assert_eq!(done(waiting).unwrap().physical_ms(), test.reading(0));
}

#[test]
fn a_step_of_all_clocks_is_followed_and_expires_no_barrier() {
    let test = cluster(1, 1);
    test.clock.set_wall_ms(test.reading(3 * HOUR_MS));
    test.report(store_node(1), 3 * HOUR_MS);
    assert_eq!(test.scheduler.time_ms(), test.reading(3 * HOUR_MS));
    test.clock.advance(10 * SECOND);
    // Timestamps catch up at double speed.
    assert_eq!((test.timestamp_lead_ms(), test.barrier_ttl()), (Some(10_000), Some(580)));
}

#[test]
fn an_advance_of_the_timestamps_changes_neither_barriers_nor_the_cluster_time() {
    let test = cluster(1, 0);
    done(test.scheduler.advance_timestamp(Timestamp::new(test.reading(HOUR_MS), 0))).unwrap();
    assert_eq!((test.barrier_ttl(), test.scheduler.time_ms()), (Some(600), test.reading(0)));
}

#[test]
fn reports_that_a_partition_has_delayed_neither_raise_an_alarm_nor_set_the_time_back() {
    let test = cluster(3, 0);
    for (pause_ms, delay_ms) in [(20_000, 14_000), (0, 13_800), (700, 10_000), (300, 0)] {
        test.clock.advance(Duration::from_millis(pause_ms));
        test.clock.set_wall_ms(test.reading(0));
        test.report(member(1), 0);
        test.report(member(2), -delay_ms);
        test.report(member(3), -delay_ms);
        assert_eq!(test.skewed(), [], "after {delay_ms} ms");
        assert_eq!(test.scheduler.time_ms(), test.reading(0));
    }
}

#[test]
fn a_clock_that_is_behind_is_named_from_its_second_report_on() {
    let test = cluster(3, 0);
    test.report(member(2), -HOUR_MS);
    for pause in [SECOND, Duration::ZERO, SECOND] {
        test.clock.advance(pause);
        test.clock.set_wall_ms(test.reading(0));
        test.report(member(2), -HOUR_MS);
        assert_eq!(test.skewed(), [(member(2), -HOUR_MS)]);
    }
}

#[test]
fn a_deposed_leader_refuses_the_requests_that_waited_for_a_first_store() {
    let mut test = cluster(1, 1);
    test.clock.advance(60 * SECOND);
    test.elect(3 * HOUR_MS);
    let mut waiting = pin!(test.scheduler.timestamps(1));
    test.clock.advance(2 * CLOCK_VOTE_WAIT_MAX);
    assert!(waiting.as_mut().now_or_never().is_none());
    test.scheduler.close();
    test.clock.advance(SECOND);
    assert!(matches!(waiting.now_or_never(), Some(Err(Error::LeadershipLost(_)))));
}

#[test]
fn a_salvaged_store_gets_its_timestamp_before_it_has_reported_its_clock() {
    let mut test = cluster(1, 1);
    test.clock.advance(60 * SECOND);
    test.elect(0);
    let (commit_ts, begin_ts, end_ts) = Default::default();
    let change = RangeChange { range: KeyRange::ALL, commit_ts, begin_ts, end_ts };
    let scheduler = &test.scheduler;
    let mut waiting = pin!(scheduler.record_range_change(change, true, scheduler.timestamps(1)));
    assert!(waiting.as_mut().now_or_never().is_none());
    test.clock.advance(CLOCK_VOTE_WAIT_MAX);
    assert_eq!(done(waiting).unwrap().physical_ms(), test.reading(0));
}

kiva_testkit::witnesses! {
    SchedulerFlaw::NewLeaderTrustsItsClock =>
        a_new_leader_with_a_wrong_clock_follows_the_others_and_is_named,
}
