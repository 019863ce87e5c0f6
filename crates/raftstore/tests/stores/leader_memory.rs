//! In-memory state of a leader, which is written to the log before a leader transfer, a split or a
//! merge.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kiva_base::{RaftTerm, Region, RegionError, RegionId, Timestamp};
use kiva_engine::{Cf, WriteBatch};
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::observer::{RegionEvent, RegionObserver, SafeTsEstimate};
use kiva_raftstore::proposal::{ProposalError, ProposalOptions};
use kiva_testkit::stepped::{TestCluster, full_region, peer, put_batch};

/// Observer with in-memory state, which it returns once.
#[derive(Default)]
struct InMemoryState {
    asked: AtomicUsize,
}

impl RegionObserver for InMemoryState {
    fn on_event(&self, _: &RegionEvent<'_>) {}

    fn unlogged_writes(&self, _: RegionId) -> WriteBatch {
        let mut batch = WriteBatch::new();
        if self.asked.fetch_add(1, Ordering::Relaxed) == 0 {
            batch.put(Cf::Default, b"in mind", b"value");
        }
        batch
    }

    fn on_timestamp(&self, _: &Region, _: RaftTerm, _: Timestamp) -> SafeTsEstimate {
        SafeTsEstimate::default()
    }
}

/// Creates three stores, led by the first.
fn cluster() -> TestCluster {
    let mut cluster = TestCluster::new(3);
    cluster.observer = Some(Arc::new(InMemoryState::default()));
    for number in 1..=3 {
        cluster.crash(number);
    }
    cluster.elect(1);
    cluster
}

fn assert_all_stores_have_it(cluster: &TestCluster) {
    for number in 1..=3 {
        assert_eq!(
            cluster.stored_value(number, "in mind").as_deref(),
            Some("value"),
            "store {number}"
        );
    }
}

#[test]
fn the_next_leader_has_the_in_memory_state_of_the_last_one() {
    let mut cluster = cluster();
    cluster.admin(AdminCommand::TransferLeader(peer(2))).expect("it can lead");
    cluster.tick(4);
    assert_eq!(cluster.leader(), Some(2));
    assert_all_stores_have_it(&cluster);
}

#[test]
fn both_halves_of_a_split_have_the_in_memory_state() {
    let mut cluster = cluster();
    cluster.split(1, &full_region(3), &["b"]).expect("it can be cut");
    assert_all_stores_have_it(&cluster);
}

#[test]
fn a_merge_takes_over_the_in_memory_state() {
    let mut cluster = TestCluster::led(3);
    cluster.split(1, &full_region(3), &["b"]).expect("it can be cut");
    cluster.observer = Some(Arc::new(InMemoryState::default()));
    for number in 1..=3 {
        cluster.crash(number);
    }
    cluster.elect(1);
    let leader = loop {
        let leads = |number: &u64| cluster.peer_for_key(*number, "in mind").is_serving;
        if let Some(leader) = (1..=3).find(leads) {
            break leader;
        }
        cluster.tick(1);
    };
    let [left, right] = ["a", "in mind"].map(|key| cluster.region(1, key));
    let merge = AdminCommand::Merge(Box::new(left));
    cluster.admin_on(leader, &right, merge).expect("they are neighbours");
    cluster.tick(10);
    assert_all_stores_have_it(&cluster);
}

/// An early acknowledgement does not wait for other replicas, except before a split: after it in
/// the log the write may be rejected, and the caller would not notice.
#[test]
fn an_early_write_is_answered_when_the_leader_has_it() {
    let mut cluster = TestCluster::new(3);
    let term = cluster.elect(1);
    let replica = cluster.replica(1, "k").unwrap();
    let options = ProposalOptions { is_pipelined: true, ..ProposalOptions::default() };
    let write = || replica.propose_with(term, put_batch("k", b"value"), Box::new(()), options);
    cluster.isolate(1);
    assert_eq!(cluster.poll(write()), Some(Ok(())));
    assert_eq!(cluster.stored_value(1, "k"), None);

    let router = cluster.router(1);
    let region = replica.region().clone();
    let mut cut = Box::pin(router.split(region.id, region.epoch.version, vec!["b".into()]));
    assert!(cluster.poll(&mut cut).is_none());
    let mut late = Box::pin(write());
    assert!(cluster.poll(&mut late).is_none());
    cluster.heal();
    cluster.tick(2);
    assert_eq!(cluster.stored_value(2, "k").as_deref(), Some("value"));
    let refused = cluster.run(late).unwrap_err();
    assert!(matches!(refused, ProposalError::Refused(RegionError::EpochNotMatch { .. })));
}

kiva_testkit::witnesses! {
    StoreFlaw::LeaderMemoryLost => [
        the_next_leader_has_the_in_memory_state_of_the_last_one,
        both_halves_of_a_split_have_the_in_memory_state,
        a_merge_takes_over_the_in_memory_state,
    ],
}
