//! Limits the number of messages per proposal in a group of three: each message costs work on two
//! stores.

use std::pin::Pin;

use kiva_raftstore::proposal::ProposalError;
use kiva_testkit::stepped::{self, TestCluster, put_batch};

type Answer = Pin<Box<dyn Future<Output = Result<(), ProposalError>>>>;

/// Returns the number of messages for this many concurrent proposals, until the stores are idle.
fn messages(burst: usize) -> usize {
    let mut cluster = TestCluster::new(3);
    let term = cluster.elect(1);
    cluster.tick(4);
    let sent = cluster.sent.len();
    let propose = |number| -> Answer {
        let replica = cluster.replica(1, "").expect("store 1 leads");
        let batch = put_batch(&format!("k{number}"), &[7; 256]);
        Box::pin(async move { replica.propose(term, batch, Box::new(())).await })
    };
    let mut answers: Vec<_> = (0..burst).map(propose).collect();
    // All proposals are in the mailbox before the next iteration of the store.
    assert!(answers.iter_mut().all(|answer| stepped::poll_once(answer).is_none()));
    cluster.run_until_idle();
    for answer in &mut answers {
        assert_eq!(stepped::poll_once(answer), Some(Ok(())));
    }
    cluster.sent.len() - sent
}

#[test]
fn a_proposal_alone_takes_an_append_and_an_answer_of_each_follower() {
    assert!(messages(1) <= 4);
}

#[test]
fn of_64_proposals_at_a_time_each_takes_a_fifth_of_a_message() {
    assert!(messages(64) as f64 <= 0.2 * 64.0);
}
