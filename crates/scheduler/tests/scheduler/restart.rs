//! Crashes of the scheduler at any moment, with a system clock that jumps arbitrarily, and restarts
//! with another binary.

mod clocks;
mod gc;
mod leadership;
mod many_regions;
mod permits;
mod range_journal;
mod users;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use kiva_base::{
    ClusterId, ClusterVersion, Epoch, KeyRange, ManualClock, Moment, RaftTerm, Region, RegionId,
    StoreId, Timestamp, fixtures,
};
use kiva_engine::memory::{FailedWrite, MemoryEngine};
use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_scheduler::config::GcCollector;
use kiva_scheduler::error::RequestError;
use kiva_scheduler::flaw::SchedulerFlaws;
use kiva_scheduler::limits::TIMESTAMPS_MAX;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::state::{ClusterMeta, ETCD_FOUNDER, StateCommand};
use kiva_scheduler::upgrade::{ClusterNode, VersionReport};
use kiva_scheduler::{
    ApiVersion, ClusterSettings, Error, Options, RegionHeartbeat, RequestedSettings, Scheduler,
    Store, StoreStats,
};
use proptest::prelude::*;

use crate::support::{done, open};

/// A sequence of schedulers on the same disk.
struct TestScheduler {
    engine: MemoryEngine,
    clock: ManualClock,
    scheduler: Scheduler,
}

impl TestScheduler {
    fn new() -> Self {
        let engine = MemoryEngine::new();
        let clock = ManualClock::new(Moment::default(), 1_000_000);
        let scheduler = open(&engine, &clock, None);
        Self { engine, clock, scheduler }
    }

    /// Crashes the scheduler and restarts it with `survivors` / 255 of the unsynced writes.
    fn crash(&mut self, survivors: u8) {
        let unsynced = self.engine.unsynced();
        self.engine = self.engine.crash(unsynced * usize::from(survivors) / 255);
        self.scheduler = open(&self.engine, &self.clock, None);
    }

    /// Creates a first store with the region of all keys.
    fn bootstrap(&self) -> (Store, RegionHeartbeat) {
        let last = done(self.scheduler.ids(3)).unwrap();
        let store = store(last - 2);
        let region = region(last - 1, last - 2, last, "", "", 1);
        done(self.scheduler.bootstrap(store.clone(), region.clone())).unwrap();
        (store, region)
    }
}

fn store(id: u64) -> Store {
    Store {
        version: "8.5.0".to_owned(),
        ..Store::new(StoreId::new(id).unwrap(), format!("127.0.0.1:{id}"))
    }
}

fn region(
    id: u64,
    store: u64,
    peer: u64,
    start: &'static str,
    end: &'static str,
    version: u64,
) -> RegionHeartbeat {
    let epoch = Epoch { conf_ver: 1, version };
    let peers = vec![fixtures::voter(peer, store)];
    RegionHeartbeat::new(fixtures::region(id, start, end, epoch, peers))
}

#[derive(Debug, Clone)]
enum Event {
    AllocateTimestamps(u32),
    TryTimestamps(u32),
    AllocateIds(u32),
    AdvanceTime(u64),
    SetClock(u64),
    Maintain,
    PrepareTransfer,
    Crash(u8),
    FailWrite(bool),
    FailFlush,
}

fn event() -> impl Strategy<Value = Event> {
    let count = prop_oneof![1..100_u32, Just(TIMESTAMPS_MAX), 1..=TIMESTAMPS_MAX];
    prop_oneof![
        6 => count.clone().prop_map(Event::AllocateTimestamps),
        2 => count.prop_map(Event::TryTimestamps),
        3 => (0..2_500_u32).prop_map(Event::AllocateIds),
        4 => (0..4_000_u64).prop_map(Event::AdvanceTime),
        2 => (0..3_000_000_u64).prop_map(Event::SetClock),
        2 => Just(Event::Maintain),
        2 => Just(Event::PrepareTransfer),
        3 => any::<u8>().prop_map(Event::Crash),
        1 => any::<bool>().prop_map(Event::FailWrite),
        1 => Just(Event::FailFlush),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn timestamps_rise_and_ids_are_unique_across_crashes(
        events in proptest::collection::vec(event(), 1..120),
    ) {
        let mut test = TestScheduler::new();
        let mut last_ts = Timestamp::ZERO;
        let mut last_id = 0;
        for event in events {
            let taken = match event {
                Event::AllocateTimestamps(count) => {
                    done(test.scheduler.timestamps(count)).ok().map(|ts| (ts, count))
                }
                Event::TryTimestamps(count) => {
                    test.scheduler.try_timestamps(count).unwrap().map(|ts| (ts, count))
                }
                Event::AllocateIds(count) => {
                    if let Ok(last) = done(test.scheduler.ids(count)) {
                        prop_assert!(last - u64::from(count.max(1)) + 1 > last_id);
                        last_id = last;
                    }
                    None
                }
                Event::AdvanceTime(ms) => {
                    test.clock.advance(Duration::from_millis(ms));
                    None
                }
                Event::SetClock(ms) => {
                    test.clock.set_wall_ms(ms);
                    None
                }
                Event::Maintain => {
                    let _ = done(test.scheduler.maintain());
                    None
                }
                Event::PrepareTransfer => {
                    done(test.scheduler.prepare_transfer());
                    None
                }
                Event::Crash(survivors) => {
                    test.crash(survivors);
                    None
                }
                Event::FailWrite(happens) => {
                    test.engine.fail_next_write(if happens {
                        FailedWrite::Happened
                    } else {
                        FailedWrite::Lost
                    });
                    None
                }
                Event::FailFlush => {
                    test.engine.fail_next_flush();
                    None
                }
            };
            if let Some((last, count)) = taken {
                let first = last.0 - u64::from(count) + 1;
                prop_assert!(first > last_ts.0, "{first} after {last_ts}");
                prop_assert_eq!(Timestamp(first).physical_ms(), last.physical_ms());
                last_ts = last;
            }
        }
    }
}

#[test]
fn a_crash_between_saving_a_window_and_using_it_loses_nothing() {
    let mut test = TestScheduler::new();
    let before = done(test.scheduler.timestamps(1)).unwrap();
    test.clock.advance(Duration::from_secs(10));
    done(test.scheduler.maintain()).unwrap();
    // The maintenance has saved a window that is not used yet; now the clock is set back.
    test.clock.set_wall_ms(1);
    test.crash(0);
    let after = done(test.scheduler.timestamps(1)).unwrap();
    assert!(after > before);
    assert!(after.physical_ms() >= 1_010_000, "it begins above the window");
}

#[test]
fn a_count_of_zero_or_above_the_limit_is_rejected() {
    let test = TestScheduler::new();
    for count in [0, TIMESTAMPS_MAX + 1, u32::MAX] {
        let refused = done(test.scheduler.timestamps(count)).unwrap_err();
        assert!(
            matches!(refused, Error::Rejected(RequestError::TimestampCount { .. })),
            "{refused}"
        );
    }
    assert!(matches!(
        done(test.scheduler.ids(u32::MAX)),
        Err(Error::Rejected(RequestError::IdCount { .. }))
    ));
}

#[test]
fn a_failed_disk_fails_every_later_save_and_no_lookup() {
    let test = TestScheduler::new();
    let (_, region) = test.bootstrap();
    test.engine.fail_next_flush();
    assert!(matches!(
        done(test.scheduler.update_safe_point(Timestamp(5))),
        Err(Error::LeadershipLost(_))
    ));
    assert!(done(test.scheduler.safe_point()).is_err(), "the result of the write is unknown");
    assert!(matches!(
        done(test.scheduler.update_safe_point(Timestamp(6))),
        Err(Error::LeadershipLost(_))
    ));
    assert!(done(test.scheduler.timestamps(1)).is_err());
    let found = test.scheduler.region_by_key(b"k").unwrap().unwrap();
    assert_eq!(*found, region);
}

/// Covers 3C-bootstrap, with the next.
#[test]
fn a_cluster_is_bootstrapped_exactly_once() {
    let mut test = TestScheduler::new();
    let refused = test.scheduler.region_by_key(b"").unwrap_err();
    assert_eq!(refused, RequestError::NotBootstrapped);
    let (store, region) = test.bootstrap();
    for _ in 0..2 {
        let again = done(test.scheduler.bootstrap(store.clone(), region.clone())).unwrap_err();
        assert!(matches!(again, Error::Rejected(RequestError::AlreadyBootstrapped)));
        assert_eq!(test.scheduler.stores().len(), 1);
        test.crash(0);
    }
    assert_eq!(test.scheduler.cluster_id().get(), 7);
    let found = test.scheduler.region_by_key(b"any").unwrap().unwrap();
    assert_eq!(found.leader, region.leader, "routing works right after a restart");
}

#[test]
fn a_first_region_without_all_keys_is_rejected() {
    let test = TestScheduler::new();
    let last = done(test.scheduler.ids(3)).unwrap();
    let id = last - 1;
    let peer = last;
    let refuse = |region, reason: &str| {
        let refused = done(test.scheduler.bootstrap(store(last - 2), region)).unwrap_err();
        assert!(refused.to_string().contains(reason), "{refused}");
    };
    refuse(region(id, last - 2, peer, "a", "", 1), "has all keys");
    refuse(region(id, last + 9, peer, "", "", 1), "is on the first store");
    refuse(region(last + 1, last - 2, peer, "", "", 1), "region id 4 was never allocated");
    let mut crowded = region(id, last - 2, peer, "", "", 1);
    crowded.region.peers.clear();
    refuse(crowded, "has one peer");
    assert!(!test.scheduler.is_bootstrapped());
}

/// Covers 3C-stores.
#[test]
fn stores_are_known_by_id_and_address() {
    let mut test = TestScheduler::new();
    let (first, _) = test.bootstrap();
    let second = store(done(test.scheduler.ids(1)).unwrap());
    done(test.scheduler.put_store(second.clone())).unwrap();
    let unknown = test.scheduler.store(99).unwrap_err().to_string();
    assert_eq!(unknown, "invalid store ID 99, not found");
    assert!(test.scheduler.store(0).is_err());
    let duplicate = Store { address: first.address.clone(), ..second.clone() };
    let refused = done(test.scheduler.put_store(duplicate)).unwrap_err();
    assert!(matches!(refused, Error::Rejected(RequestError::AddressTaken { .. })), "{refused}");
    let invented = done(test.scheduler.put_store(store(5_000))).unwrap_err();
    assert!(matches!(invented, Error::Rejected(RequestError::IdNotAllocated { .. })), "{invented}");
    let moved = Store { address: "127.0.0.1:9999".to_owned(), ..second };
    done(test.scheduler.put_store(moved.clone())).unwrap();
    test.crash(0);
    let view = test.scheduler.store(moved.id.get()).unwrap();
    assert_eq!((view.store, view.last_heartbeat_ms), (moved.clone(), 0));
    let stats = StoreStats { capacity: 5, ..StoreStats::default() };
    test.scheduler.on_store_heartbeat(moved.id.get(), stats).unwrap();
    let view = test.scheduler.store(moved.id.get()).unwrap();
    assert_eq!((view.stats, view.last_heartbeat_ms), (stats, 1_000_000));
    assert_eq!(test.scheduler.last_write_ms(), 0, "it has reported no writes");
    let stats = StoreStats { keys_written: 1, ..stats };
    test.scheduler.on_store_heartbeat(moved.id.get(), stats).unwrap();
    assert_eq!(test.scheduler.last_write_ms(), 1_000_000);
    // A store that was killed has not reported its last writes, whose garbage must be collected
    // too.
    test.crash(0);
    let start = kiva_scheduler::log_loss::LogReport { position: 0, is_start: true, log_id: None };
    done(test.scheduler.on_log_report(moved.id.get(), start)).unwrap();
    assert_eq!(test.scheduler.last_write_ms(), 1_000_000);
}

#[test]
fn the_census_counts_missing_and_down_peers() {
    let test = TestScheduler::new();
    let (first, mut report) = test.bootstrap();
    let count = || {
        let census = test.scheduler.region_census();
        [census.missing_peers, census.down_peers, census.without_majority]
    };
    assert_eq!(count(), [1, 0, 0]);
    let mut stores = vec![first.id.get()];
    for _ in 0..2 {
        let id = done(test.scheduler.ids(2)).unwrap();
        done(test.scheduler.put_store(store(id))).unwrap();
        report.region.peers.extend(region(1, id, id - 1, "", "", 1).region.peers);
        stores.push(id);
    }
    report.region.epoch.conf_ver = 3;
    report.term = RaftTerm(2);
    test.scheduler.on_region_heartbeat(report).unwrap();
    for (running, expected) in [(3, [0, 0, 0]), (2, [0, 1, 0]), (1, [0, 1, 1]), (3, [0, 0, 0])] {
        test.clock.advance(kiva_scheduler::limits::STORE_DISCONNECTED);
        for id in &stores[..running] {
            test.scheduler.on_store_heartbeat(*id, StoreStats::default()).unwrap();
        }
        assert_eq!(count(), expected, "{running} stores run");
    }
}

#[test]
fn heartbeats_are_visible_at_once_and_saved_by_maintenance() {
    let mut test = TestScheduler::new();
    let (store, first) = test.bootstrap();
    let id = first.region.id.get();
    let store = store.id.get();
    let ids = done(test.scheduler.ids(2)).unwrap();
    let left = region(id, store, first.region.peers[0].id.get(), "", "m", 2);
    let right = RegionHeartbeat {
        term: RaftTerm(3),
        leader: None,
        ..region(ids - 1, store, ids, "m", "", 2)
    };
    for report in [&left, &right] {
        test.scheduler.on_region_heartbeat(report.clone()).unwrap();
    }
    let all = |scheduler: &Scheduler| {
        let found = scheduler.regions(&KeyRange::ALL, usize::MAX).unwrap();
        found.iter().map(|r| (r.region.clone(), r.leader)).collect::<Vec<_>>()
    };
    let expected = [(left.region.clone(), left.leader), (right.region.clone(), None)];
    assert_eq!(all(&test.scheduler), expected);
    assert_eq!(*test.scheduler.region_before(b"m").unwrap().unwrap(), left);
    assert_eq!(*test.scheduler.region_by_id(ids - 1).unwrap().unwrap(), right);
    test.crash(0);
    assert_eq!(all(&test.scheduler), [(first.region.clone(), first.leader)]);
    for report in [&left, &right] {
        test.scheduler.on_region_heartbeat(report.clone()).unwrap();
    }
    done(test.scheduler.maintain()).unwrap();
    assert_eq!(test.engine.unsynced(), 0);
    test.crash(0);
    assert_eq!(all(&test.scheduler), expected);
}

#[test]
fn safe_points_survive() {
    let mut test = TestScheduler::new();
    assert_eq!(done(test.scheduler.update_safe_point(Timestamp(8))).unwrap(), Timestamp(8));
    assert_eq!(done(test.scheduler.update_safe_point(Timestamp(3))).unwrap(), Timestamp(8));
    let hold = |scheduler: &Scheduler, service: &'static str, ttl, ts| {
        done(scheduler.update_service_safe_point(
            Bytes::from_static(service.as_bytes()),
            ttl,
            Timestamp(ts),
        ))
    };
    hold(&test.scheduler, "gc_worker", i64::MAX, 20).unwrap();
    hold(&test.scheduler, "backup", 60, 30).unwrap();
    hold(&test.scheduler, "gc_worker", i64::MAX, 40).unwrap();
    test.crash(0);
    assert_eq!(done(test.scheduler.safe_point()), Ok(Timestamp(8)));
    let (minimum, ttl) = hold(&test.scheduler, "late", 60, 10).unwrap();
    assert_eq!((&minimum.service[..], minimum.safe_point), (&b"backup"[..], Timestamp(30)));
    assert_eq!(ttl, 60);
    assert!(hold(&test.scheduler, "gc_worker", 0, 0).is_err(), "the collector stays");
    assert!(hold(&test.scheduler, "", 5, 50).is_err());
}

/// A new leader leaves garbage collection to the same client until an administrator takes it back.
#[test]
fn a_client_that_collects_is_left_alone_by_every_leader() {
    let mut test = TestScheduler::new();
    let now = done(test.scheduler.timestamps(1)).unwrap();
    let own = Timestamp(now.0 / 2);
    let wanted = Timestamp(now.0 / 4);
    assert_eq!(done(test.scheduler.collect_up_to(own)).unwrap(), own);
    // The client keeps old versions longer than the scheduler did, and its first request comes too
    // late.
    let refused = done(test.scheduler.advance_txn_safe_point(wanted)).unwrap_err().to_string();
    assert!(refused.contains("PD:gc:ErrDecreasingTxnSafePoint"), "{refused}");
    for _ in 0..2 {
        assert_eq!(test.scheduler.config().gc_collector, GcCollector::Client);
        assert_eq!(
            done(test.scheduler.collect_up_to(now)).unwrap(),
            own,
            "the scheduler leaves it to the client"
        );
        test.crash(0);
    }
    let next = Timestamp(own.0 + 1);
    assert_eq!(done(test.scheduler.advance_txn_safe_point(next)).unwrap().now, next);
    done(test.scheduler.set_setting("gc-collector", "scheduler")).unwrap();
    test.crash(0);
    assert_eq!(
        done(test.scheduler.collect_up_to(now)).unwrap(),
        now,
        "the barrier of the client is removed"
    );
}

/// A single call that removes more old versions than the scheduler would does not make the caller
/// the collector.
#[test]
fn a_single_collection_does_not_make_the_client_the_collector() {
    let test = TestScheduler::new();
    let now = done(test.scheduler.timestamps(1)).unwrap();
    done(test.scheduler.update_safe_point(now)).unwrap();
    assert_eq!(test.scheduler.config().gc_collector, GcCollector::Scheduler);
    done(test.scheduler.update_safe_point(Timestamp(0))).unwrap();
    assert_eq!(test.scheduler.config().gc_collector, GcCollector::Scheduler, "it only asked");
    done(test.scheduler.update_safe_point(Timestamp(now.0 / 4))).unwrap();
    assert_eq!(test.scheduler.config().gc_collector, GcCollector::Client);
}

/// Covers 3C-cluster-id, with `a_stream_for_another_cluster_fails` of the server.
#[test]
fn a_different_setting_is_rejected_at_the_next_start() {
    let test = TestScheduler::new();
    let open = |settings| {
        let options = Options {
            cluster_id_if_new: ClusterId::new(8).unwrap(),
            settings,
            flaws: SchedulerFlaws::NONE,
        };
        let engine = test.engine.clone();
        let clock = test.clock.clone();
        Scheduler::open_single(Arc::new(engine), Arc::new(clock), options)
    };
    let wanted = |api_version| RequestedSettings {
        api_version: Some(api_version),
        ..RequestedSettings::default()
    };
    let Err(refused) = open(wanted(ApiVersion::V2)) else {
        panic!("it was created with version 1");
    };
    assert!(refused.to_string().contains("API version 1 "), "{refused}");
    let again = open(wanted(ApiVersion::V1)).unwrap();
    assert_eq!(again.cluster_id().get(), 7, "an id is drawn once");
}

/// Covers 3C-ask-split and 3B-split-ask-stale: the ids for a split are refused if the region has
/// changed or is unknown, so that the leader asks again later.
#[test]
fn ids_for_a_split_require_the_current_region() {
    let test = TestScheduler::new();
    let (_, report) = test.bootstrap();
    let region = report.region;
    let first = done(test.scheduler.split_ids(&region, 3)).unwrap();
    // Three regions with one peer each.
    assert_eq!(done(test.scheduler.ids(1)).unwrap(), first + 6);
    let newer = Epoch { version: region.epoch.version + 1, ..region.epoch };
    let halved = RegionHeartbeat::new(Region { epoch: newer, ..region.clone() });
    test.scheduler.on_region_heartbeat(halved).unwrap();
    let stale = done(test.scheduler.split_ids(&region, 1)).unwrap_err().to_string();
    assert!(stale.contains("stale heartbeat"), "{stale}");
    let unheard = Region { id: RegionId::new(999).unwrap(), ..region };
    let unknown = done(test.scheduler.split_ids(&unheard, 1)).unwrap_err().to_string();
    assert!(unknown.contains("region 999 is unknown"), "{unknown}");
}

const NEW_BINARY: VersionReport =
    VersionReport { binary: ClusterVersion::CURRENT, in_use: ClusterVersion::OLDEST };
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

impl TestScheduler {
    /// Opens a cluster of two stores that a binary without cluster versions has left, with these
    /// further records.
    fn without_version(mut records: WriteBatch) -> (Self, [ClusterNode; 2]) {
        let mut test = Self::new();
        let (first, _) = test.bootstrap();
        let second = store(done(test.scheduler.ids(1)).unwrap());
        done(test.scheduler.put_store(second.clone())).unwrap();
        records.delete(Cf::Default, b"s/version");
        test.engine.write(&records).unwrap();
        test.crash(u8::MAX);
        (test, [first.id, second.id].map(ClusterNode::Store))
    }

    /// Lets the time pass, and the nodes report the new binary. Returns the cluster version after a
    /// look for the automatic finish.
    fn version_after(&self, time: Duration, nodes: &[ClusterNode]) -> u32 {
        self.clock.advance(time);
        for node in nodes {
            self.scheduler.on_version_report(*node, NEW_BINARY).unwrap();
        }
        done(self.scheduler.finish_upgrade_after(DAY)).unwrap();
        self.scheduler.cluster_version().0
    }
}

#[test]
fn an_upgrade_finishes_only_while_all_nodes_run_the_new_binary() {
    let (mut test, nodes) = TestScheduler::without_version(WriteBatch::new());
    let missing = |test: &TestScheduler| match done(test.scheduler.finish_upgrade()) {
        Err(Error::Rejected(RequestError::NodesNotUpgraded { nodes })) => nodes,
        other => other.map(|()| Vec::new()).unwrap(),
    };
    test.version_after(Duration::ZERO, &nodes[..1]);
    assert_eq!(missing(&test), nodes[1..], "it has never reported");
    test.version_after(Duration::ZERO, &nodes);
    done(test.scheduler.admit_node(Some(nodes[0]), None)).unwrap();
    assert_eq!(missing(&test), nodes[..1], "it has gone back");
    test.version_after(Duration::from_secs(60), &nodes[..1]);
    assert_eq!(missing(&test), nodes[1..], "it is down");
    test.version_after(Duration::ZERO, &nodes);
    test.crash(0);
    assert_eq!(missing(&test), nodes, "an old leader may have served in between");

    test.version_after(Duration::ZERO, &nodes);
    assert_eq!(missing(&test), []);
    test.crash(0);
    let refusal = done(test.scheduler.admit_node(Some(nodes[0]), None)).unwrap_err().to_string();
    assert!(refusal.starts_with(&format!("{} runs a binary that is too old", nodes[0])));
}

#[test]
fn an_upgrade_finishes_by_itself_a_day_after_the_last_old_binary_unless_it_is_held() {
    let (mut test, nodes) = TestScheduler::without_version(WriteBatch::new());
    done(test.scheduler.hold_upgrade(true)).unwrap();
    test.crash(0);
    assert_eq!([DAY, DAY].map(|time| test.version_after(time, &nodes)), [1, 1]);
    done(test.scheduler.hold_upgrade(false)).unwrap();
    assert_eq!([DAY, DAY / 2].map(|time| test.version_after(time, &nodes)), [1, 1]);
    done(test.scheduler.admit_node(Some(nodes[1]), None)).unwrap();
    let versions = [DAY, DAY / 2, DAY / 2].map(|time| test.version_after(time, &nodes));
    assert_eq!(versions, [1, 1, ClusterVersion::CURRENT.0]);
}

#[test]
fn settings_that_version_1_cannot_load_are_refused_until_the_finish() {
    let (test, nodes) = TestScheduler::without_version(WriteBatch::new());
    let set = |(name, value)| done(test.scheduler.set_setting(name, value)).is_ok();
    let new = [("merges-max", "1"), ("gc-collector", "client"), ("arriving-max", "1025")];
    assert_eq!(new.map(set), [false; 3]);
    assert!(set(("arriving-max", "1024")));
    // A collecting client is served as before, without the setting.
    assert_eq!(done(test.scheduler.update_safe_point(Timestamp(1))).unwrap(), Timestamp(1));
    done(test.scheduler.leave_gc_to_client()).unwrap();
    assert_eq!(test.scheduler.config().gc_collector, GcCollector::Scheduler);
    test.version_after(Duration::ZERO, &nodes);
    done(test.scheduler.finish_upgrade()).unwrap();
    assert_eq!(new.map(set), [true; 3]);
}

#[test]
fn a_cluster_that_has_used_features_without_a_version_keeps_them_and_its_nodes() {
    let mut founder = WriteBatch::new();
    founder.put(ETCD_FOUNDER.0, ETCD_FOUNDER.1, &1_u64.to_be_bytes());
    let (test, nodes) = TestScheduler::without_version(founder);
    assert_eq!(test.scheduler.cluster_version(), ClusterVersion::UNRECORDED);
    done(test.scheduler.set_setting("merges-max", "1")).unwrap();
    done(test.scheduler.admit_node(Some(nodes[0]), None)).unwrap();
}

#[test]
fn stores_of_version_1_do_not_run_beside_later_ones_with_another_tick() {
    let settings = ClusterSettings { tick_ms: 200, ..ClusterSettings::default() };
    let meta = ClusterMeta { cluster: ClusterId::new(7).unwrap(), settings, created_ms: 1 };
    let (test, nodes) = TestScheduler::without_version(StateCommand::CreateCluster(meta).records());
    let start = |node: ClusterNode, binary| test.scheduler.on_store_start(node.id(), binary);
    let is_refused = |result| matches!(result, Err(RequestError::MixedTicks { .. }));
    assert!(is_refused(start(nodes[0], Some(ClusterVersion::CURRENT))));
    // Both stores stop.
    test.clock.advance(Duration::from_secs(60));
    start(nodes[0], Some(ClusterVersion::CURRENT)).unwrap();
    test.scheduler.on_store_heartbeat(nodes[0].id().get(), StoreStats::default()).unwrap();
    assert!(is_refused(start(nodes[1], None)));
    start(nodes[1], Some(ClusterVersion::CURRENT)).unwrap();
}

/// Version 1 sends no reports, so nothing tells that the node is back.
#[test]
fn a_node_that_is_rolled_back_to_version_1_does_not_stop_for_ever() {
    let test = TestScheduler::new();
    let node = ClusterNode::Member(StoreId::new(2).unwrap());
    test.scheduler.on_node_report(node, NodeReport { is_stopping: true, ..NodeReport::default() });
    let is_behind_after = |seconds| {
        test.clock.advance(Duration::from_secs(seconds));
        test.scheduler.is_behind(node)
    };
    assert_eq!([0, 10, 10].map(is_behind_after), [true, true, false]);
}

#[test]
fn an_id_is_not_given_again_after_a_crash() {
    let mut test = TestScheduler::new();
    let last = done(test.scheduler.ids(5)).unwrap();
    test.crash(0);
    assert!(done(test.scheduler.ids(1)).unwrap() > last);
}

#[test]
fn a_store_returns_after_another_has_used_its_address() {
    let mut test = TestScheduler::new();
    test.bootstrap();
    let first = store(done(test.scheduler.ids(1)).unwrap());
    done(test.scheduler.put_store(first.clone())).unwrap();
    test.crash(0);
    test.clock.advance(Duration::from_secs(3_600));
    let other = store(done(test.scheduler.ids(1)).unwrap());
    done(test.scheduler.put_store(Store { address: first.address.clone(), ..other })).unwrap();
    done(test.scheduler.put_store(Store { address: "127.0.0.1:9999".into(), ..first })).unwrap();
}

kiva_testkit::witnesses! {
    SchedulerFlaw::UnsavedIdRange => an_id_is_not_given_again_after_a_crash,
    SchedulerFlaw::AddressBansStore => a_store_returns_after_another_has_used_its_address,
    SchedulerFlaw::UnsavedSafePoint => a_failed_disk_fails_every_later_save_and_no_lookup,
}
