//! Stores whose log has lost votes: their replicas keep their data until the group removes them.

use kiva_base::Epoch;
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::meta::load_regions;
use kiva_raftstore::placement::PlacementCommand;
use kiva_testkit::stepped::{REGION, TestCluster, peer, region_id};

use super::{again, change, put};

/// Returns a cluster whose stores all have the key `k` on disk.
fn cluster_with_data(stores: u64) -> TestCluster {
    let mut cluster = TestCluster::led(stores);
    put(&mut cluster, "k");
    for store in 1..=stores {
        cluster.flush(store);
    }
    cluster
}

/// Restarts a store with the answer of the scheduler that its first peer is lost.
fn lose_log(cluster: &mut TestCluster, store: u64) {
    cluster.lost_peers.insert(store, LostPeers::below(200));
    cluster.crash(store);
}

fn tell_removed(cluster: &mut TestCluster, store: u64, epoch: Epoch) {
    let region = region_id(REGION);
    let peer = peer(store);
    let command = PlacementCommand::PeerRemoved { region, peer, epoch };
    cluster.router(store).on_placement_command(command);
    cluster.tick(2);
}

#[test]
fn replicas_without_a_majority_keep_their_data_and_serve_when_their_log_is_back() {
    for (stores, lost) in [(1, 1), (3, 2), (3, 3)] {
        let mut cluster = cluster_with_data(stores);
        for store in 1..=lost {
            lose_log(&mut cluster, store);
        }
        cluster.sent.clear();
        cluster.tick(300);
        assert_eq!(cluster.leader(), None);
        assert!(cluster.sent.iter().all(|envelope| envelope.from.store.get() > lost));
        for store in 1..=lost {
            tell_removed(&mut cluster, store, Epoch::FIRST);
            assert_eq!(cluster.stored_value(store, "k").as_deref(), Some("v"));
            let view = cluster.router(store).engine().snapshot();
            assert_eq!(load_regions(&*view).unwrap().len(), 1);
        }
        for lost in cluster.lost_peers.values_mut() {
            lost.intact.push(0..200);
        }
        for store in 1..=lost {
            cluster.crash(store);
        }
        cluster.elect(1);
        assert_eq!(cluster.get(1, "k").unwrap().as_deref(), Some("v"));
    }
}

/// The store hears of the removal from the group, from a message to its successor, or from the
/// scheduler.
#[test]
fn an_excluded_replica_is_deleted_once_its_group_has_removed_it() {
    for source in ["group", "successor", "scheduler"] {
        let mut cluster = cluster_with_data(3);
        lose_log(&mut cluster, 3);
        assert_eq!(put(&mut cluster, "k2"), [1, 2]);
        if source != "group" {
            cluster.isolate(3);
        }
        change(&mut cluster, PeerChange::Remove(peer(3)));
        cluster.heal();
        assert_eq!(cluster.data(3).is_empty(), source == "group");
        if source == "scheduler" {
            cluster.store(3).stale_peer_checks = 0;
            cluster.tick(200);
            assert_eq!(cluster.store(3).stale_peer_checks, 1);
            let epoch = cluster.peer_info(1).region.epoch;
            tell_removed(&mut cluster, 3, epoch);
            assert!(cluster.data(3).is_empty());
        }
        change(&mut cluster, PeerChange::Add(again(3, 2)));
        assert_eq!(put(&mut cluster, "k3"), [1, 2, 3], "{source}");
        assert_eq!(cluster.data(3), cluster.data(1));
    }
}

#[test]
fn a_store_that_has_lost_its_disk_elects_no_leader_without_an_acknowledged_write() {
    let mut cluster = cluster_with_data(3);
    cluster.isolate(2);
    assert_eq!(put(&mut cluster, "acknowledged"), [1, 3]);
    cluster.stores.remove(&3);
    cluster.lost_peers.insert(3, LostPeers::below(200));
    cluster.add_store(3, &[]);
    cluster.isolate(1);
    cluster.tick(200);
    assert_eq!(cluster.leader(), None);
}

kiva_testkit::witnesses! {
    StoreFlaw::VoteAfterLogLoss =>
        a_store_that_has_lost_its_disk_elects_no_leader_without_an_acknowledged_write,
    StoreFlaw::ExcludedReplicaDeleted =>
        replicas_without_a_majority_keep_their_data_and_serve_when_their_log_is_back,
}
