//! Steps and operators against different heartbeats.

use std::time::Duration;

use kiva_base::{Epoch, Peer, PeerId, PeerRole, RaftTerm, StoreId, fixtures};

use super::*;
use crate::limits::{CHANGE_TIMEOUT, TRANSFER_TIMEOUT};

fn peer(id: u64, role: PeerRole) -> Peer {
    Peer { id: PeerId::new(id).unwrap(), store: StoreId::new(id).unwrap(), role }
}

fn voter(id: u64) -> Peer {
    peer(id, PeerRole::Voter)
}

fn learner(id: u64) -> Peer {
    peer(id, PeerRole::Learner)
}

/// A region that is led by the first of these peers.
fn region(conf_ver: u64, peers: &[Peer]) -> RegionHeartbeat {
    RegionHeartbeat {
        leader: peers.first().copied(),
        term: RaftTerm(6),
        ..RegionHeartbeat::new(fixtures::region(
            1,
            "",
            "",
            Epoch { conf_ver, version: 1 },
            peers.to_vec(),
        ))
    }
}

fn at(seconds: u64) -> Moment {
    Moment::after_start(Duration::from_secs(seconds))
}

/// Covers 3C-operator-basics and 3C-peer-state: completion is judged from the region.
#[test]
fn a_step_is_done_when_a_heartbeat_shows_its_effect() {
    let three = region(5, &[voter(1), voter(2), voter(3)]);
    let with = |peer| region(6, &[voter(1), voter(2), peer]);
    let add = OperatorStep::AddLearner(learner(3));
    assert!(!add.is_done(&region(5, &[voter(1), voter(2)])));
    assert!(add.is_done(&with(learner(3))));
    let behind = RegionHeartbeat { pending: vec![learner(3)], ..with(learner(3)) };
    assert!(!add.is_done(&behind), "it has not caught up");
    assert_eq!(
        add.action(&behind, &ClusterView::healthy(3, 3), &RegionMap::default()),
        None,
        "there is nothing more to say"
    );

    let promote = OperatorStep::Promote(voter(3));
    assert!(!promote.is_done(&with(learner(3))) && promote.is_done(&three));

    let swap = OperatorStep::Swap { promoted: voter(4), demoted: learner(3) };
    let joint = region(7, &[voter(1), voter(2), voter(3), voter(4)]);
    let left = region(8, &[voter(1), voter(2), learner(3), voter(4)]);
    assert!(!swap.is_done(&joint), "voters of either half count");
    assert_eq!(swap.action(&joint, &ClusterView::healthy(3, 3), &RegionMap::default()), None);
    assert!(swap.is_done(&left));
    assert!(!swap.is_done(&RegionHeartbeat { is_joint: true, ..left.clone() }));

    let remove = OperatorStep::Remove(learner(3));
    assert!(!remove.is_done(&left) && remove.is_done(&region(9, &[voter(1), voter(2), voter(4)])));

    let evict = OperatorStep::EvictLeader { from: voter(2), to: voter(3) };
    assert!(
        OperatorStep::TransferLeader(voter(1)).is_done(&three)
            && !OperatorStep::TransferLeader(voter(2)).is_done(&three)
    );
    assert!(evict.is_done(&three));
    let none = RegionHeartbeat { leader: None, ..three };
    assert!(!evict.is_done(&none), "without a known leader it may lead");
}

#[test]
fn a_step_that_has_become_impossible_is_detected() {
    let two = region(5, &[voter(1), voter(2)]);
    let other = Peer { id: PeerId::new(9).unwrap(), ..learner(2) };
    assert!(!OperatorStep::AddLearner(other).is_possible(&two), "the store has another peer");
    assert!(!OperatorStep::Promote(voter(3)).is_possible(&two));
    assert!(!OperatorStep::TransferLeader(voter(3)).is_possible(&two));
    let only = region(5, &[voter(1), learner(2)]);
    assert!(!OperatorStep::Remove(voter(1)).is_possible(&only), "no voter would be left");
    assert!(!OperatorStep::TransferLeader(voter(2)).is_possible(&only), "it does not count");
    assert!(OperatorStep::Remove(learner(2)).is_possible(&only));
}

/// Covers 3C-operator-outdated.
#[test]
fn an_operator_is_cancelled_by_changes_that_its_steps_do_not_explain() {
    let start = region(5, &[voter(1), voter(2), voter(3)]);
    let steps = vec![OperatorStep::AddLearner(learner(4)), OperatorStep::Promote(voter(4))];
    let operator =
        Operator::new(&start, "add-peer", OperatorOrigin::Task(Task::Replicas), steps, at(0));
    let advance = |reports: &[RegionHeartbeat]| {
        let mut operator = operator.clone();
        let step = |report| operator.advance(Some(report), at(1));
        reports.iter().map(step).collect::<Vec<_>>()
    };
    let added = region(6, &[voter(1), voter(2), voter(3), learner(4)]);
    let done = region(7, &[voter(1), voter(2), voter(3), voter(4)]);
    assert_eq!(advance(&[start.clone(), added.clone()]), [OperatorStatus::Running; 2]);
    assert_eq!(advance(&[added, done.clone()]).last(), Some(&OperatorStatus::Success));
    assert_eq!(advance(&[done]), [OperatorStatus::Success], "what was not seen may be done");
    let mut strange = start;
    strange.region.epoch.conf_ver = 7;
    assert_eq!(advance(&[strange]), [OperatorStatus::Cancelled]);
    assert_eq!(
        operator.clone().advance(None, at(1)),
        OperatorStatus::Cancelled,
        "the region is gone"
    );
}

/// Covers 3C-operator-basics: timeouts by kind.
#[test]
fn each_step_has_its_own_timeout() {
    let start = region(5, &[voter(1), voter(2), voter(3)]);
    let steps = vec![OperatorStep::TransferLeader(voter(2)), OperatorStep::Remove(voter(1))];
    let mut operator = Operator::new(&start, "test", OperatorOrigin::Administrator, steps, at(0));
    let late = at(0) + TRANSFER_TIMEOUT;
    assert_eq!(operator.clone().advance(Some(&start), late), OperatorStatus::Timeout);
    let moved = RegionHeartbeat { leader: Some(voter(2)), ..start };
    let seconds = TRANSFER_TIMEOUT.as_secs() - 1;
    assert_eq!(operator.advance(Some(&moved), at(seconds)), OperatorStatus::Running);
    assert_eq!(operator.done(), 1);
    let last = at(seconds) + CHANGE_TIMEOUT;
    let nearly = at(seconds) + CHANGE_TIMEOUT.saturating_sub(Duration::from_secs(1));
    assert_eq!(operator.clone().advance(Some(&moved), nearly), OperatorStatus::Running);
    assert_eq!(operator.advance(Some(&moved), last), OperatorStatus::Timeout);
}
