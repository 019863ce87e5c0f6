//! Reads that are in flight when their leader fails.

use kiva_base::{RegionError, Timestamp};
use kiva_engine::Cf;
use kiva_raft::Body;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::transport::{Content, Envelope};
use kiva_testkit::stepped::{TestCluster, peer, store_id};

/// Returns the context of a ReadIndex request.
fn read_context(envelope: &Envelope) -> Option<&[u8]> {
    let Content::Raft(message) = &envelope.content else { return None };
    let Body::ReadIndex { context } = &message.body else { return None };
    Some(context)
}

#[test]
fn follower_reads_end_with_the_election_on_its_winner_and_on_the_other() {
    let mut cluster = TestCluster::led(3);
    // The followers have this write, but do not know yet that it is committed.
    cluster.put(1, "k", "v").unwrap();
    cluster.isolate(1);
    let replicas = [2, 3].map(|number| cluster.any_replica(number));
    let mut reads = replicas.each_ref().map(|replica| Box::pin(replica.read_view()));
    while ![2, 3].iter().any(|number| cluster.peer_info(*number).is_serving) {
        assert!(reads.iter_mut().all(|read| cluster.poll(read).is_none()));
        cluster.tick(1);
    }
    for read in reads {
        let view = cluster.run(read).unwrap();
        assert_eq!(view.snapshot.get(Cf::Default, b"k").unwrap().as_deref(), Some(&b"v"[..]));
    }
}

/// The new leader needs it to keep calculated commit timestamps above the reads.
#[test]
fn a_repeated_request_has_the_largest_timestamp_of_its_reads() {
    let mut cluster = TestCluster::led(3);
    cluster.message_filter =
        Box::new(|it| it.to.store != store_id(1) || read_context(it).is_none());
    let replica = cluster.any_replica(3);
    let mut reads = [9, 7].map(|ts| Box::pin(replica.read_view_at(Timestamp(ts))));
    assert!(reads.iter_mut().all(|read| cluster.poll(read).is_none()));
    cluster.elect(2);
    let repeated = cluster.sent.iter().filter(|it| it.to.store == store_id(2));
    let repeated = Vec::from_iter(repeated.filter_map(read_context));
    assert!(matches!(repeated[..], [it] if it.ends_with(&9_u64.to_be_bytes())), "{repeated:?}");
    assert!(reads.into_iter().all(|read| cluster.run(read).is_ok()));
}

#[test]
fn a_read_at_a_deposed_leader_does_not_become_a_follower_read() {
    let mut cluster = TestCluster::led(3);
    let replica = cluster.replica(1, "").unwrap();
    // The transfer ends the lease, and nothing that could confirm the read arrives.
    cluster.message_filter = Box::new(|it| it.to.store != store_id(1));
    cluster.admin(AdminCommand::TransferLeader(peer(2))).unwrap();
    let mut read = Box::pin(replica.read_view());
    assert!(cluster.poll(&mut read).is_none());
    cluster.heal();
    cluster.tick(cluster.options.heartbeat_ticks);
    assert!(matches!(cluster.run(read), Err(RegionError::NotLeader { .. })));
}

kiva_testkit::witnesses! {
    StoreFlaw::LeaseAcrossTransfer => a_read_at_a_deposed_leader_does_not_become_a_follower_read,
}
