//! A follower behind a slow link: it answers heartbeats, but its entries are still on their way.

use kiva_base::Peer;
use kiva_raft::{Body, Index};
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::placement::FollowerLag;
use kiva_raftstore::transport::Content;
use kiva_testkit::stepped::{TestCluster, peer, store_id};

/// Returns a cluster in which the third store lacks two entries.
fn cluster() -> TestCluster {
    let mut cluster = TestCluster::led(3);
    let inbox = cluster.stores[&3].opened.inbox.clone();
    let time = cluster.time.clone();
    let mut last_heartbeat = None;
    cluster.message_filter = Box::new(move |envelope| {
        let mut heartbeat = envelope.clone();
        if let Content::Raft(message) = &mut heartbeat.content
            && let Body::Append { round, .. } = message.body
            && envelope.to == peer(3)
        {
            message.body = Body::Heartbeat { commit: Index::ZERO, round };
            let is_due = last_heartbeat.replace(time.now()) != Some(time.now());
            inbox.deliver(is_due.then_some(heartbeat));
            return false;
        }
        true
    });
    for key in ["a", "b"] {
        cluster.put(1, key, "1").expect("it leads");
    }
    cluster
}

fn pending(cluster: &TestCluster) -> Vec<Peer> {
    cluster.stores[&1].reports.last().expect("it leads").pending.clone()
}

#[test]
fn a_follower_is_pending_from_an_election_timeout_behind_until_it_has_caught_up() {
    let mut cluster = cluster();
    cluster.tick(9);
    assert_eq!(pending(&cluster), []);
    cluster.tick(11);
    assert_eq!(pending(&cluster), [peer(3)]);
    let lag = FollowerLag { entries: 2, is_down: false };
    assert_eq!(cluster.router(1).follower_lags(), [(store_id(3), lag)].into());
    cluster.heal();
    cluster.tick(30);
    assert_eq!((pending(&cluster), cluster.router(1).follower_lags().len()), (vec![], 0));
}

#[test]
fn no_write_is_held_while_the_target_of_a_transfer_catches_up() {
    let mut cluster = cluster();
    for _ in 0..10 {
        cluster.admin(AdminCommand::TransferLeader(peer(3))).expect("it answers");
        assert!(matches!(cluster.write(1, "c"), Some(Ok(()))));
        cluster.tick(5);
    }
    cluster.heal();
    cluster.tick(30);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_silent_follower_gets_no_transfer() {
    let mut cluster = TestCluster::led(3);
    cluster.isolate(3);
    cluster.tick(15);
    let refusal = cluster.admin(AdminCommand::TransferLeader(peer(3))).unwrap_err();
    assert!(refusal.to_string().contains("does not answer"), "{refusal}");
}

kiva_testkit::witnesses! {
    StoreFlaw::LagUnreported =>
        a_follower_is_pending_from_an_election_timeout_behind_until_it_has_caught_up,
}
