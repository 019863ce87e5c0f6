//! Replicas fetch the log entries that they cannot read from each other.

use kiva_base::{ClusterVersion, Epoch, PeerId};
use kiva_engine::Engine;
use kiva_raftlog::disk::{Disk, OpenMode};
use kiva_raftstore::consistency_check::ConsistencyMsg;
use kiva_raftstore::meta::raise_cluster_version;
use kiva_raftstore::options::Options;
use kiva_raftstore::recovery;
use kiva_raftstore::transport::{Content, Envelope};
use kiva_testkit::stepped::{REGION, TestCluster, is_snapshot, peer, region_id};

const VALUES: [&str; 3] = ["first needle", "second needle", "third needle"];

/// Creates one region whose writes of [`VALUES`] are in the logs, and in no flushed engine.
fn cluster(version: ClusterVersion) -> TestCluster {
    let mut cluster = TestCluster::led_with(Options::new(7), 3);
    for store in cluster.stores.values() {
        raise_cluster_version(&store.engine, version).expect("memory");
        store.engine.flush().expect("memory");
    }
    for value in VALUES {
        cluster.put(1, value, value).expect("it leads");
    }
    cluster.tick(2);
    cluster
}

/// Crashes stores, flips a bit in the entry with a text on each, and starts them again.
fn crash_with_damage(cluster: &mut TestCluster, damage: &[(u64, &str)]) {
    let crash = |(number, text): &(u64, &str)| {
        let store = cluster.stores.remove(number).expect("a store of the cluster");
        store.opened.log.mark_durable().expect("memory");
        let found = store.machine.crash(&mut |_| 0);
        let name = kiva_raftlog::file_name(1);
        let file = found.disk.open(&name, OpenMode::Existing).expect("it is there");
        let mut bytes = vec![0; file.size().expect("memory") as usize];
        file.read_at(0, &mut bytes).expect("memory");
        let at = bytes.windows(text.len()).position(|window| window == text.as_bytes());
        found.disk.flip_bit(&name, at.expect("it was written") as u64, 0);
        (*number, found)
    };
    for (number, machine) in Vec::from_iter(damage.iter().map(crash)) {
        cluster.start(number, machine).expect("a store that can be opened");
    }
}

#[track_caller]
fn assert_whole(cluster: &mut TestCluster) {
    let leader = cluster.leader().expect("there is one");
    cluster.put(leader, "later", "1").expect("it leads");
    cluster.tick(2);
    for store in 1..=3 {
        for value in VALUES {
            assert_eq!(cluster.stored_value(store, value).as_deref(), Some(value), "on {store}");
        }
        assert_eq!(cluster.router(store).damaged_regions(), []);
    }
}

#[test]
fn a_damaged_entry_on_each_replica_costs_nothing() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    crash_with_damage(&mut cluster, &[(1, VALUES[0]), (2, VALUES[1]), (3, VALUES[2])]);
    assert_eq!(cluster.router(2).damaged_regions().len(), 1);
    cluster.tick(100);
    assert_whole(&mut cluster);
    assert!(!cluster.sent.iter().any(is_snapshot));
}

#[test]
fn the_last_copy_of_an_entry_is_waited_for() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    cluster.isolate(3);
    crash_with_damage(&mut cluster, &[(1, VALUES[1]), (2, VALUES[1])]);
    cluster.tick(300);
    assert_eq!([1, 2].map(|store| cluster.stored_value(store, VALUES[2])), [None, None]);
    cluster.heal();
    cluster.tick(400);
    assert_whole(&mut cluster);
}

#[test]
fn a_replica_does_not_lead_with_an_entry_that_it_alone_had() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    cluster.isolate(1);
    assert_eq!(cluster.try_put(1, "lonely needle", "1"), None);
    cluster.tick(1);
    cluster.heal();
    crash_with_damage(&mut cluster, &[(1, "lonely needle")]);
    // It has the longest log, and would be the first to campaign.
    cluster.message_filter = Box::new(|it| {
        let is_campaign = matches!(&it.content, Content::Raft(it) if it.body.name() == "PreVote");
        !is_campaign || it.from.store.get() == 1
    });
    cluster.tick(100);
    cluster.message_filter = Box::new(|_| true);
    cluster.tick(100);
    assert_whole(&mut cluster);
    assert_eq!(cluster.stored_value(1, "lonely needle"), None);
}

#[test]
fn no_entry_is_requested_below_cluster_version_7() {
    let mut cluster = cluster(ClusterVersion(6));
    crash_with_damage(&mut cluster, &[(2, VALUES[1])]);
    cluster.tick(200);
    assert_whole(&mut cluster);
    assert!(!cluster.sent.iter().any(|it| matches!(it.content, Content::Repair(_))));
}

/// A store of release 0.4 reports its damage until it restarts.
#[test]
fn reports_that_outlast_their_snapshot_cause_no_further_one() {
    let mut cluster = cluster(ClusterVersion(5));
    let snapshots_after = |cluster: &mut TestCluster, reports| {
        cluster.sent.clear();
        for _ in 0..reports {
            let report = Content::Compare(ConsistencyMsg::Divergent);
            let envelope = Envelope::new(region_id(REGION), peer(2), peer(1), Epoch::FIRST, report);
            cluster.stores[&1].opened.inbox.deliver([envelope]);
            cluster.tick(cluster.options.election_ticks);
        }
        cluster.sent.iter().filter(|it| is_snapshot(it)).count()
    };
    assert_eq!(snapshots_after(&mut cluster, 50), 1);
    cluster.tick(200);
    assert_eq!(snapshots_after(&mut cluster, 50), 1, "after a pause it is new damage");
}

#[test]
fn a_rebuild_is_refused_if_the_log_has_lost_entries_since_its_plan() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    cluster.isolate(2);
    let survey = |cluster: &TestCluster| {
        let replicas = cluster.router(2).replica_states().unwrap();
        let plan = recovery::plan(&replicas, &[], &[], &[peer(2).store]).unwrap();
        plan.steps[0].to_rebuild([(region_id(77), PeerId::new(78).unwrap())])
    };
    let outdated = survey(&cluster);
    crash_with_damage(&mut cluster, &[(2, VALUES[1])]);
    cluster.tick(50);
    let router = cluster.router(2);
    let refusal = cluster.run(router.rebuild(outdated)).unwrap_err().to_string();
    assert!(refusal.contains("has lost entries since the plan"), "{refusal}");
    let current = survey(&cluster);
    cluster.run(router.rebuild(current)).expect("its plan has shown the loss");
    assert_eq!(VALUES.map(|it| cluster.stored_value(2, it).is_some()), [true, false, false]);
}

#[test]
fn a_survey_tells_of_the_entries_that_a_recovery_would_drop() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    cluster.isolate(1);
    crash_with_damage(&mut cluster, &[(1, VALUES[1])]);
    cluster.tick(50);
    let [damaged, whole] = [1, 2].map(|it| cluster.router(it).replica_states().unwrap().remove(0));
    assert_eq!([damaged.has_lost_entries, whole.has_lost_entries], [true, false]);
    assert!(damaged.last < whole.last);
}

kiva_testkit::witnesses! {
    StoreFlaw::EntriesOnlyBySnapshot => a_damaged_entry_on_each_replica_costs_nothing,
}
