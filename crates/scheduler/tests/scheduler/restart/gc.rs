//! Snapshots in use, older collectors, and stalled garbage collection.

use kiva_scheduler::gc::GC_WORKER;
use kiva_scheduler::gc::progress::GcObstacle;
use kiva_scheduler::limits::{GC_LIFE_TIME, GC_SNAPSHOT_LIFE_TIME, GC_SNAPSHOT_STEPS};

use super::*;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// Scheduler of a cluster that is a day old, with one store.
struct Collected {
    it: TestScheduler,
    store: StoreId,
}

impl Collected {
    fn new() -> Self {
        let it = TestScheduler::new();
        let store = it.bootstrap().0.id;
        let this = Self { it, store };
        this.pass(24 * HOUR);
        this
    }

    fn scheduler(&self) -> &Scheduler {
        &self.it.scheduler
    }

    fn ago(&self, age: Duration) -> Timestamp {
        Timestamp::new(self.scheduler().time_ms() - age.as_millis() as u64, 0)
    }

    fn pass(&self, time: Duration) {
        self.it.clock.advance(time);
        done(self.scheduler().maintain()).unwrap();
    }

    fn report(&self, report: NodeReport) {
        self.scheduler().on_node_report(ClusterNode::Store(self.store), report);
        self.pass(Duration::ZERO);
    }

    fn read(&self, ts: Timestamp) {
        self.report(NodeReport { oldest_read: Some(ts), ..NodeReport::default() });
    }

    fn write(&self) {
        let stats = StoreStats { keys_written: 1, ..StoreStats::default() };
        self.scheduler().on_store_heartbeat(self.store.get(), stats).unwrap();
    }

    /// Advances the safe point as a round does, and returns it.
    fn collect(&self) -> Timestamp {
        done(self.scheduler().collect_up_to(self.ago(GC_LIFE_TIME))).unwrap()
    }

    fn register_collector(&self, at: Timestamp) {
        done(self.scheduler().update_service_safe_point(GC_WORKER.into(), i64::MAX, at)).unwrap();
    }

    /// Passes on a `KvGC`, and returns the safe point.
    fn kv_gc(&self, ts: Timestamp) -> Timestamp {
        self.report(NodeReport { requested_safe_point: Some(ts), ..NodeReport::default() });
        done(self.scheduler().safe_point()).unwrap()
    }
}

#[test]
fn a_snapshot_lasts_three_hours_with_pauses_and_crashes() {
    let mut cluster = Collected::new();
    let ts = cluster.ago(Duration::ZERO);
    let pause = GC_LIFE_TIME;
    for _ in 0..GC_SNAPSHOT_LIFE_TIME.as_secs() / pause.as_secs() {
        cluster.pass(pause);
        cluster.read(ts);
        assert!(cluster.collect() < ts);
        cluster.it.crash(0);
    }
    cluster.pass(2 * MINUTE);
    cluster.read(ts);
    assert!(cluster.collect() > ts, "reads do not extend the bound");
}

#[test]
fn an_unused_snapshot_gives_way_to_a_newer_one_that_it_has_hidden() {
    let cluster = Collected::new();
    let older = cluster.ago(9 * MINUTE);
    let newer = cluster.ago(5 * MINUTE);
    cluster.read(older);
    cluster.pass(5 * MINUTE);
    cluster.read(newer);
    cluster.pass(5 * MINUTE);
    assert_eq!(cluster.collect(), older.prev());
    cluster.pass(2 * MINUTE);
    assert_eq!(cluster.collect(), newer.prev());
    cluster.pass(5 * MINUTE);
    assert_eq!(cluster.collect(), cluster.ago(GC_LIFE_TIME));
    let points = done(cluster.scheduler().safe_points()).unwrap();
    assert_eq!(points.barriers().count(), 0, "no record is left");
}

#[test]
fn ordinary_reads_set_no_barrier_and_steady_stale_ones_few() {
    let cluster = Collected::new();
    for ts in [cluster.ago(MINUTE / 2), Timestamp(u64::MAX - 1), Timestamp::MAX] {
        cluster.read(ts);
        assert_eq!(cluster.scheduler().gc_barriers(), []);
    }
    for _ in 0..1_000 {
        cluster.pass(Duration::from_secs(1));
        cluster.read(cluster.ago(2 * MINUTE));
        assert!(cluster.scheduler().gc_barriers().len() <= GC_SNAPSHOT_STEPS as usize + 2);
    }
    assert!(cluster.collect() >= cluster.ago(GC_LIFE_TIME + 4 * MINUTE));
}

#[test]
fn an_absurdly_old_read_holds_no_more_than_the_bound() {
    let cluster = Collected::new();
    cluster.read(Timestamp::ZERO);
    let bound = cluster.ago(GC_SNAPSHOT_LIFE_TIME + MINUTE)..=cluster.ago(GC_SNAPSHOT_LIFE_TIME);
    assert!(bound.contains(&cluster.collect()));
}

#[test]
fn a_bound_of_zero_releases_snapshots_and_survives_a_restart() {
    let mut cluster = Collected::new();
    cluster.read(cluster.ago(HOUR));
    done(cluster.scheduler().set_setting("gc-snapshot-life-ms", "0")).unwrap();
    cluster.it.crash(0);
    cluster.read(cluster.ago(HOUR));
    assert_eq!(cluster.collect(), cluster.ago(GC_LIFE_TIME));
}

#[test]
fn a_lower_life_time_shortens_the_holds_that_exist() {
    let cluster = Collected::new();
    cluster.read(cluster.ago(HOUR));
    done(cluster.scheduler().set_setting("gc-life-ms", "1000")).unwrap();
    cluster.pass(Duration::ZERO);
    cluster.pass(Duration::from_secs(2));
    assert_eq!(cluster.scheduler().gc_barriers(), []);
}

#[test]
fn a_round_learns_for_how_long_reads_may_be_unreported() {
    let cluster = Collected::new();
    let ts = cluster.ago(9 * MINUTE);
    let report = NodeReport { oldest_read: Some(ts), ..NodeReport::default() };
    cluster.scheduler().on_node_report(ClusterNode::Store(cluster.store), report);
    let lag = Duration::from_millis(700);
    cluster.it.clock.advance(lag);
    assert_eq!(done(cluster.scheduler().hold_snapshots()), Ok(lag));
    assert_eq!(cluster.scheduler().gc_limit(), ts.prev());
}

#[test]
fn kv_gc_advances_the_safe_point_as_far_as_its_collector_was_allowed() {
    let cluster = Collected::new();
    assert_eq!(cluster.kv_gc(Timestamp::MAX), Timestamp::ZERO, "there is no collector");
    let backup = cluster.ago(HOUR);
    done(cluster.scheduler().set_gc_barrier(b"backup", 60, backup)).unwrap();
    cluster.register_collector(cluster.ago(MINUTE));
    assert_eq!(cluster.kv_gc(Timestamp::ZERO), Timestamp::ZERO, "the first request is forgotten");
    assert_eq!(cluster.kv_gc(backup.prev()), backup.prev());
    assert_eq!(cluster.kv_gc(Timestamp::MAX), backup);
}

#[test]
fn no_client_moves_a_safe_point_into_the_future() {
    let cluster = Collected::new();
    let scheduler = cluster.scheduler();
    let now = done(scheduler.timestamps(1)).unwrap();
    let ahead = Timestamp::new(now.physical_ms() + 1, 0);
    let errors = [
        done(scheduler.update_safe_point(ahead)).err(),
        done(scheduler.advance_txn_safe_point(ahead)).err(),
        done(scheduler.update_service_safe_point(GC_WORKER.into(), i64::MAX, ahead)).err(),
    ];
    for error in errors {
        assert!(error.is_some_and(|error| error.to_string().contains("is in the future")));
    }
    assert!(done(scheduler.advance_safe_point(ahead)).is_err());
    assert_eq!(cluster.kv_gc(ahead), Timestamp::ZERO);
    assert_eq!(done(scheduler.update_safe_point(now)).unwrap(), now);
}

#[test]
fn collection_stalls_four_hours_after_its_client_has_stopped_advancing() {
    let cluster = Collected::new();
    let after = |time| {
        cluster.write();
        cluster.pass(Duration::ZERO);
        cluster.pass(time);
        let progress = cluster.scheduler().gc_progress();
        (progress.obstacle, progress.is_stalled)
    };
    cluster.register_collector(cluster.ago(GC_LIFE_TIME));
    cluster.pass(24 * HOUR);
    assert_eq!(cluster.scheduler().gc_progress().obstacle, None, "nothing was written");
    assert_eq!(after(3 * HOUR), (Some(GcObstacle::Client), false));
    cluster.register_collector(cluster.ago(GC_LIFE_TIME));
    assert_eq!(after(HOUR), (Some(GcObstacle::Client), true), "registering deletes nothing");

    let safe_point = cluster.kv_gc(Timestamp::MAX);
    assert_eq!(after(3 * HOUR), (Some(GcObstacle::Client), false));
    done(cluster.scheduler().update_safe_point(safe_point.prev())).unwrap();
    assert_eq!(after(3 * HOUR), (Some(GcObstacle::Client), false), "it wants to keep more");

    done(cluster.scheduler().set_gc_barrier(b"backup", i64::MAX, safe_point)).unwrap();
    assert_eq!(after(HOUR), (Some(GcObstacle::Barrier("backup".into())), true));
    done(cluster.scheduler().set_setting("gc-collector", "scheduler")).unwrap();
    assert_eq!(after(HOUR), (None, false));
}

#[test]
fn the_rounds_of_the_scheduler_stall_on_anything_but_a_snapshot() {
    let cluster = Collected::new();
    for (obstacle, is_stalled) in [(GcObstacle::Snapshot, false), (GcObstacle::Failure, true)] {
        cluster.scheduler().on_gc_round(Some(obstacle));
        cluster.pass(Duration::ZERO);
        cluster.pass(4 * HOUR);
        assert_eq!(cluster.scheduler().gc_progress().is_stalled, is_stalled);
    }
}
