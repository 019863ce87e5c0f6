//! Members and watches that are behind.

use kiva_testkit::stepped::{TestCluster, full_region};

use super::*;
use crate::flaw::EtcdFlaw;
use crate::pb::WatchCreateRequest;
use crate::watch::WatchStream;

fn options() -> Options {
    Options { flaws: kiva_testkit::witness::active(), ..Options::default() }
}

/// After a crash its engine may be behind what it has served.
#[test]
fn the_first_serializable_read_of_a_member_needs_a_leader() {
    let region = Region { id: REGION, ..full_region(3) };
    let replicas = kiva_raftstore::options::Options::new(1);
    let mut cluster = TestCluster::with_regions(replicas, 3, &[region]);
    let clock = Arc::new(cluster.clock(1).clone());
    let id = ClusterId::new(1).unwrap();
    let member = EtcdMember::open(id, cluster.router(1), clock, options());
    assert!(cluster.poll(member.serializable_view()).is_none());
    cluster.tick(100);
    assert!(cluster.run(member.serializable_view()).is_ok());
    cluster.isolate(1);
    cluster.tick(100);
    assert!(cluster.run(member.serializable_view()).is_ok());
}

#[test]
fn a_write_during_the_catch_up_of_a_watch_arrives_once() {
    let mut test = TestMember::start(options());
    let mut stream = WatchStream::new(test.member.clone());
    let request = WatchCreateRequest { key: "k".into(), ..Default::default() };
    stream.create(Ok(INTERNAL.clone()), request).unwrap();
    assert!(block_on(stream.next_response()).unwrap().created);
    for version in 1..=2 {
        let put = PutRequest { key: "k".into(), ..Default::default() };
        test.drive(async |member| member.put(&INTERNAL, put).await).unwrap();
        let events = block_on(stream.next_response()).unwrap().events;
        assert_eq!(Vec::from_iter(events.into_iter().map(|it| it.kv.unwrap().version)), [version]);
    }
}

kiva_testkit::witnesses! {
    EtcdFlaw::ServedBeforeCatchUp => the_first_serializable_read_of_a_member_needs_a_leader,
    EtcdFlaw::CatchUpRepeatsRevision => a_write_during_the_catch_up_of_a_watch_arrives_once,
}
