//! State of a flashback in the region's record, which rules out splits and merges.

use kiva_base::Timestamp;
use kiva_raftstore::flashback::FlashbackStep::{self, Finish, Prepare};
use kiva_testkit::stepped::put_batch;

use super::*;

const START: Timestamp = Timestamp(50);

/// Proposes a step for the region of "a", through the store that leads it.
fn step(cluster: &mut TestCluster, number: u64, step: FlashbackStep) -> Result<(), ProposalError> {
    let region = cluster.region(number, "a");
    let result = cluster.admin_on(number, &region, AdminCommand::Flashback(step));
    cluster.tick(3);
    result
}

fn states(cluster: &TestCluster) -> [Option<Timestamp>; 3] {
    [1, 2, 3].map(|number| cluster.peer_for_key(number, "a").flashback)
}

#[test]
fn a_flashback_survives_crashes_and_leader_changes() {
    for is_flushed in [false, true] {
        let mut cluster = TestCluster::led(3);
        step(&mut cluster, 1, Prepare(START)).unwrap();
        for number in 1..=3 {
            if is_flushed {
                cluster.flush(number);
            }
            cluster.crash(number);
        }
        cluster.elect(2);
        cluster.tick(3);
        assert_eq!(states(&cluster), [Some(START); 3]);
        step(&mut cluster, 2, Finish(START)).unwrap();
        assert_eq!(states(&cluster), [None; 3]);
        let not_prepared = RegionError::FlashbackNotPrepared { region: region_id(REGION) };
        assert_eq!(step(&mut cluster, 2, Finish(START)), Err(not_prepared.into()));
    }
}

#[test]
fn a_flashback_survives_a_membership_change_and_a_snapshot() {
    let mut cluster = TestCluster::with(3, 2);
    cluster.elect(1);
    step(&mut cluster, 1, Prepare(START)).unwrap();
    change_peers(&mut cluster, "a", PeerChange::Add(peer(3)));
    assert_eq!(states(&cluster), [Some(START); 3]);
}

#[test]
fn a_region_in_flashback_neither_splits_nor_merges() {
    let (mut cluster, [_, right]) = two(Options::new(7));
    step(&mut cluster, 1, Prepare(START)).unwrap();
    let left = cluster.peer_for_key(1, "a").region.clone();
    let in_progress = RegionError::FlashbackInProgress { region: left.id, start_ts: START };
    let refused = Err(ProposalError::from(in_progress));
    assert_eq!(cluster.split(1, &left, &["c"]).map(drop), refused);
    assert_eq!(merge(&mut cluster, 1, &left, &right), refused);
    assert_eq!(step(&mut cluster, 1, Prepare(START.prev())), refused);

    merge(&mut cluster, 1, &right, &left).unwrap();
    cluster.tick(10);
    assert_eq!(cluster.regions(1).len(), 2);
    assert_eq!(states(&cluster), [Some(START); 3]);
}

#[test]
fn a_write_that_was_decided_before_the_preparation_has_no_effect() {
    let mut cluster = TestCluster::led(3);
    let replica = cluster.replica(1, "a").unwrap();
    step(&mut cluster, 1, Prepare(START)).unwrap();
    let batch = put_batch("a", b"late");
    assert!(cluster.run(replica.propose(replica.term(), batch, Box::new(()))).is_err());
    assert_eq!(cluster.stored_value(1, "a"), None);
}
