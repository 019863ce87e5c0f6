//! A store loop and its mailbox serve all regions of a store. Requirements on a mailbox or state
//! machine per region apply here to the region's messages in that mailbox, and to its peer.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use kiva_base::{Epoch, KeyRange, Peer, RaftTerm, Region, RegionError};
use kiva_raft::{Body, EntryId, Index, Round, Term};
use kiva_raftstore::limits::{
    APPLY_BATCH_MAX, BATCHED_WRITES_MAX, ITERATION_MESSAGES_MAX, MAILBOX_BYTES_MAX,
};
use kiva_raftstore::mailbox::{Inbox, Mailbox};
use kiva_raftstore::message::StoreMsg;
use kiva_raftstore::options::Options;
use kiva_raftstore::transport::{Content, Envelope, Feedback};
use kiva_testkit::engine::EngineCall;
use kiva_testkit::stepped::{
    Answer, TestCluster, peer, peer_id, proposal, put_batch, raft_envelope, region_id, store_id,
};

/// Term of every region after its first election.
const TERM: RaftTerm = RaftTerm(6);

/// Returns the start key of a region.
fn key(region: u64) -> String {
    format!("{region:08}")
}

/// Creates a single store that leads this many regions.
fn alone(
    regions: u64,
    watch: impl Fn(EngineCall<'_>) + Clone + Send + Sync + 'static,
) -> TestCluster {
    let region = |number| Region {
        id: region_id(number),
        range: KeyRange::new(key(number), key(number + 1)).expect("it runs forward"),
        epoch: Epoch::FIRST,
        peers: vec![Peer { id: peer_id(number), ..peer(1) }],
    };
    let mut cluster = TestCluster::of(Options::new(7), [(1, (1..=regions).map(region).collect())]);
    cluster.wrap_engine = Box::new(move |engine| engine.watched(watch.clone()));
    // The store has no state yet, so this is its first start.
    cluster.crash(1);
    cluster.run_until_idle();
    let peer_infos = cluster.router(1).regions();
    assert!(peer_infos.iter().all(|peer_info| peer_info.is_serving && peer_info.term == TERM));
    cluster
}

/// Returns a write of this size, and the receiver of its response.
fn write(region: u64, number: usize, bytes: usize) -> (StoreMsg, Answer) {
    let batch = put_batch(&format!("{} {number}", key(region)), &vec![7; bytes]);
    let (write, answer) = proposal(TERM, batch, Box::new(()));
    (StoreMsg::Propose(region_id(region), write), answer)
}

fn mailbox(cluster: &TestCluster) -> Mailbox {
    cluster.stores[&1].opened.loops[0].mailbox.clone()
}

fn is_done(answer: &mut Answer) -> bool {
    answer.try_recv().expect("every request gets a response") == Some(Ok(()))
}

/// Covers OPT-bs-router: registration means having a region, the address is the region's id, and
/// forced messages are internal ones.
#[test]
fn a_full_mailbox_refuses_requests_and_accepts_internal_messages() {
    let cluster = alone(1, |_| {});
    let mailbox = mailbox(&cluster);
    let size = MAILBOX_BYTES_MAX / 16;
    // The capacity is available again once the messages are taken.
    let mut capacity = Vec::new();
    for _ in 0..2 {
        let mut answers = Vec::new();
        let refused = loop {
            let (message, answer) = write(1, 0, size);
            match mailbox.request(message) {
                Ok(()) => answers.push(answer),
                Err(refusal) => break refusal,
            }
        };
        assert!(matches!(refused, RegionError::ServerIsBusy { .. }), "{refused}");
        let count = mailbox.len();
        assert_eq!(count, answers.len());
        let feedback = Feedback::Unreachable(store_id(9));
        cluster.stores[&1].opened.inbox.report(&feedback);
        assert_eq!(mailbox.len(), count + 1);
        let mut taken = VecDeque::new();
        mailbox.take(&mut taken);
        drop(taken);
        assert!(
            answers.iter_mut().all(|answer| answer.try_recv().is_err()),
            "the requests were dropped"
        );
        capacity.push(count);
    }
    assert!((15..=17).contains(&capacity[0]) && capacity[0] == capacity[1], "{capacity:?}");
}

/// Covers OPT-bs-router, the remaining part.
#[test]
fn an_unknown_region_is_refused_and_a_broadcast_reaches_every_loop() {
    let mut cluster = alone(1, |_| {});
    let (message, mut answer) = write(77, 0, 1);
    mailbox(&cluster).request(message).unwrap();
    cluster.run_until_idle();
    let refused = answer.try_recv().unwrap().expect("an answer");
    assert_eq!(refused, Err(RegionError::RegionNotFound { region: 77 }.into()));

    let loops: Arc<[Mailbox]> = (0..3).map(|_| Mailbox::new()).collect();
    Inbox::new(loops.clone()).report(&Feedback::Unreachable(store_id(9)));
    assert!(loops.iter().all(|mailbox| mailbox.len() == 1));

    let closed = mailbox(&cluster);
    closed.close();
    let refused = closed.request(write(1, 0, 1).0).unwrap_err();
    assert_eq!(refused, RegionError::Other("store is shutting down".into()));
}

/// Covers OPT-bs-trace.
#[test]
fn destroyed_peers_leave_nothing_behind() {
    let mut cluster = alone(1, |_| {});
    let here = cluster.stores[&1].opened.log.status().regions;
    let last = EntryId::new(Term(5), Index(9));
    let pre_vote = |region, conf_ver| {
        let to = Peer { id: peer_id(region), ..peer(1) };
        let vote = raft_envelope(region, peer(2), to, Term(6), Body::PreVote { last });
        Envelope { epoch: Epoch { conf_ver, version: 1 }, ..vote }
    };
    let inbox = cluster.stores[&1].opened.inbox.clone();
    inbox.deliver((1_000..2_000).map(|region| pre_vote(region, 2)));
    cluster.run_until_idle();
    let peer_infos: Vec<_> = cluster.router(1).regions().iter().map(Arc::downgrade).collect();
    assert_eq!(peer_infos.len(), 1_001);
    let removed = |region| Envelope { content: Content::Removed, ..pre_vote(region, 3) };
    inbox.deliver((1_000..2_000).map(removed));
    cluster.run_until_idle();
    assert_eq!(cluster.router(1).regions().len(), 1);
    assert_eq!(cluster.stores[&1].opened.loops[0].store.statuses().count(), 1);
    assert_eq!(peer_infos.iter().filter(|peer_info| peer_info.upgrade().is_some()).count(), 1);
    assert_eq!(cluster.stores[&1].opened.log.status().regions, here);
    assert!(mailbox(&cluster).is_empty());
}

/// Covers OPT-bs-batch: of a thousand regions five are busy, and the others write once.
#[test]
fn busy_and_idle_regions_progress_in_bounded_batches() {
    let largest = Arc::new(Mutex::new(0));
    let shared = largest.clone();
    let mut cluster = alone(1_000, move |touch| {
        if let EngineCall::BeforeWrite(batch) = touch {
            let mut largest = shared.lock().unwrap();
            *largest = batch.size().max(*largest);
        }
    });
    *largest.lock().unwrap() = 0;
    let last = |cluster: &TestCluster| {
        let statuses = cluster.stores[&1].opened.loops[0].store.statuses();
        statuses.map(|status| status.raft.last.0).collect::<Vec<_>>()
    };
    let before = last(&cluster);
    let mailbox = mailbox(&cluster);
    let mut answers = Vec::new();
    for number in 0..300 {
        for region in 1..=5 {
            let (message, answer) = write(region, number, 4_096);
            mailbox.request(message).unwrap();
            answers.push(answer);
        }
    }
    for region in 6..=1_000 {
        let (message, answer) = write(region, 0, 10);
        mailbox.request(message).unwrap();
        answers.push(answer);
    }
    cluster.run_until_idle();
    assert!(answers.iter_mut().all(is_done));
    let entries: Vec<_> =
        last(&cluster).iter().zip(before).map(|(last, before)| last - before).collect();
    // 1.2 MB for each of the busy regions, in the minimum number of entries.
    let least = (300 * 4_096 / BATCHED_WRITES_MAX) as u64;
    assert!(entries[..5].iter().all(|count| (least..=least + 2).contains(count)), "{entries:?}");
    assert!(entries[5..].iter().all(|count| *count == 1));
    let largest = *largest.lock().unwrap();
    assert!(largest > BATCHED_WRITES_MAX, "several entries share a batch: {largest}");
    assert!(largest < APPLY_BATCH_MAX + 2 * BATCHED_WRITES_MAX, "{largest}");
}

/// Covers OPT-bs-fairness: the ticks of all regions pass between two iterations, and the messages
/// of one iteration are limited.
#[test]
fn a_hot_region_delays_neither_ticks_nor_other_regions() {
    let mut cluster = alone(1_000, |_| {});
    let mailbox = mailbox(&cluster);
    let iterations = 5;
    for number in 0..iterations * ITERATION_MESSAGES_MAX {
        mailbox.request(write(1, number, 1).0).unwrap();
    }
    for iteration in 1..=iterations {
        let before = mailbox.len();
        cluster.advance(cluster.options.tick);
        cluster.run_iteration(1);
        let now = cluster.time.now();
        let store = &cluster.stores[&1].opened.loops[0].store;
        assert_eq!(
            store.next_tick(),
            now + cluster.options.tick,
            "the tick of this moment has passed"
        );
        // Messages produced by the iteration itself are queued behind the rest.
        assert!(
            mailbox.len() + ITERATION_MESSAGES_MAX >= before,
            "iteration {iteration} took too many messages"
        );
    }
    cluster.run_until_idle();
    assert!(cluster.stores[&1].opened.loops[0].store.is_idle());
}

/// A loop with more awake regions than the limit would get more heartbeats than it takes.
#[test]
fn heartbeats_do_not_count_against_the_limit_of_an_iteration() {
    let mailbox = Mailbox::new();
    let inbox = Inbox::new([mailbox.clone()].into());
    let heartbeat = Body::Heartbeat { commit: Index::ZERO, round: Round(1) };
    let reply = Body::HeartbeatReply { round: Round(1) };
    let envelope = |body: &Body| raft_envelope(1, peer(2), peer(1), Term(6), body.clone());
    for number in 0..=ITERATION_MESSAGES_MAX {
        inbox.deliver([&heartbeat, &reply].map(envelope));
        mailbox.request(write(1, number, 1).0).unwrap();
    }
    mailbox.take(&mut VecDeque::new());
    assert_eq!(mailbox.len(), 1, "only the last write has to wait");
}
