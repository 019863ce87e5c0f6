//! Outcome of proposals: their entries, their visibility, and the responses to their waiters.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures_channel::oneshot;
use kiva_base::{Epoch, RaftTerm, RegionError};
use kiva_engine::{Cf, Engine, Order, WriteBatch};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::limits::APPLY_BATCH_MAX;
use kiva_raftstore::message::{AdminCommand, AdminRequest, StoreMsg};
use kiva_raftstore::meta;
use kiva_raftstore::proposal::{Guard, ProposalError};
use kiva_testkit::engine::TestEngine;
use kiva_testkit::stepped::{
    Answer, REGION, TestCluster, learner, peer, proposal, put_batch, region_id, removal,
};

/// Puts a write directly into a store's mailbox, so that a lost response is not reported as an
/// unknown outcome.
fn propose(
    cluster: &TestCluster,
    number: u64,
    term: RaftTerm,
    batch: WriteBatch,
    guard: Guard,
) -> Answer {
    let (write, answer) = proposal(term, batch, guard);
    request(cluster, number, StoreMsg::Propose(region_id(REGION), write));
    answer
}

fn request(cluster: &TestCluster, number: u64, message: StoreMsg) {
    cluster.stores[&number].opened.loops[0].mailbox.request(message).expect("it has capacity");
}

/// Returns the response, if there is one by now.
fn heard(answer: &mut Answer) -> Option<Result<(), ProposalError>> {
    answer.try_recv().expect("every request gets a response")
}

/// Covers OPT-propose-batch.
#[test]
fn a_thousand_writes_share_an_entry_and_each_gets_a_response() {
    let mut cluster = TestCluster::with(4, 3);
    let term = cluster.elect(1);
    let last = cluster.status(1).raft.last;
    let write = |number: usize| put_batch(&format!("k{number}"), b"v");
    let mut answers: Vec<_> =
        (0..500).map(|number| propose(&cluster, 1, term, write(number), Box::new(()))).collect();
    let (mut misplaced, mut other_range) = proposal(term, write(1_000), Box::new(()));
    misplaced.version = 2;
    request(&cluster, 1, StoreMsg::Propose(region_id(REGION), misplaced));
    let mut other_term = propose(&cluster, 1, RaftTerm(term.0 - 1), write(1_001), Box::new(()));
    let (waiter, mut changed) = oneshot::channel();
    let command = AdminCommand::ChangePeers(vec![PeerChange::Add(learner(4))]);
    let admin = AdminRequest { epoch: Epoch::FIRST, command, waiter };
    request(&cluster, 1, StoreMsg::Admin(region_id(REGION), admin));
    answers.extend((500..1_000).map(|n| propose(&cluster, 1, term, write(n), Box::new(()))));
    cluster.run_until_idle();
    assert!(answers.iter_mut().all(|answer| heard(answer) == Some(Ok(()))));
    assert!((0..1_000).all(|number| cluster.stored_value(1, &format!("k{number}")).is_some()));
    assert_eq!(heard(&mut changed), Some(Ok(())));
    assert!(cluster.peer_info(1).region.peers.contains(&learner(4)));
    // A write that does not fit the entry is refused alone.
    let refused = heard(&mut other_range);
    assert!(matches!(
        refused,
        Some(Err(ProposalError::Refused(RegionError::EpochNotMatch { .. })))
    ));
    assert_eq!(heard(&mut other_term), Some(Err(RegionError::StaleCommand.into())));
    assert_eq!([1_000, 1_001].map(|n| cluster.stored_value(1, &format!("k{n}"))), [None, None]);
    assert_eq!(cluster.status(1).raft.last.since(last), 2, "one of writes, one of members");
}

/// Covers 2B-callback-once: leadership is transferred every 200 ms, and at times the leader is
/// isolated for long enough to lose it.
#[test]
fn under_changing_leaders_every_proposal_gets_its_true_outcome() {
    let mut cluster = TestCluster::led(3);
    let held = Arc::new(());
    let mut answers: BTreeMap<usize, Answer> = BTreeMap::new();
    for tick in 0..500 {
        if tick % 4 == 0 {
            let from = 1 + tick / 4 % 3;
            let to = 1 + (tick / 4 + 1) % 3;
            let command = AdminCommand::TransferLeader(peer(to));
            let router = cluster.router(from);
            let epoch = Epoch::FIRST;
            // Refused on a follower.
            let _ = cluster.poll(router.admin(region_id(REGION), epoch, command));
        }
        if tick % 60 == 0 {
            cluster.isolate(cluster.leader().unwrap_or(1));
        }
        if tick % 60 == 30 {
            cluster.heal();
        }
        for _ in 0..2 {
            // Proposed on any store that believes it leads, even a deposed leader.
            let number = answers.len();
            let believes = |store: &u64| cluster.peer_info(*store).is_leader();
            let believers: Vec<_> = (1..=3).filter(believes).collect();
            let store = believers.get(number % believers.len().max(1)).copied().unwrap_or(1);
            let term = cluster.peer_info(store).term;
            let batch = put_batch(&format!("k{number}"), b"v");
            answers.insert(number, propose(&cluster, store, term, batch, Box::new(held.clone())));
        }
        cluster.tick(1);
    }
    cluster.heal();
    cluster.tick(30);
    cluster.elect(1);
    cluster.tick(10);
    let mut done = 0;
    let mut refused = 0;
    let mut unknown = 0;
    for (number, answer) in &mut answers {
        let stored =
            [1, 2, 3].map(|store| cluster.stored_value(store, &format!("k{number}")).is_some());
        match heard(answer).expect("every request is answered by now") {
            Ok(()) => {
                assert_eq!(stored, [true; 3], "k{number} was acknowledged");
                done += 1;
            }
            Err(ProposalError::Refused(refusal)) => {
                assert_eq!(stored, [false; 3], "k{number} was refused: {refusal}");
                refused += 1;
            }
            Err(ProposalError::Unknown) => unknown += 1,
            Err(error @ ProposalError::CommitTsTooSmall { .. }) => panic!("{error}"),
        }
    }
    assert!(done > 300 && refused > 20 && unknown > 0, "{done}, {refused}, {unknown}");
    assert!(cluster.stores.values().all(|store| store.opened.loops[0].store.is_idle()));
    assert_eq!(Arc::strong_count(&held), 1, "finished proposals hold no guard");
}

/// Covers 2B-apply-atomic. Each write depends on the one before: it increments the counter, writes
/// a new mark, and deletes the previous one.
#[test]
fn after_any_crash_the_applied_index_matches_the_data() {
    let mut cluster = TestCluster::new(1);
    let term = cluster.elect(1);
    let count = |cluster: &mut TestCluster| {
        let counted =
            cluster.get(1, "count").unwrap().map_or(0, |text| text.parse::<u64>().unwrap());
        let mut batch = put_batch("count", (counted + 1).to_string().as_bytes());
        batch.put(Cf::Default, format!("mark {}", counted + 1).as_bytes(), b"");
        batch.delete(Cf::Default, format!("mark {counted}").as_bytes());
        let replica = cluster.replica(1, "").unwrap();
        let term = cluster.peer_info(1).term;
        cluster.run(replica.propose(term, batch, Box::new(()))).unwrap();
        counted + 1
    };
    let marks = |engine: &TestEngine| {
        let view = engine.snapshot();
        let mut pairs = view.iter(Cf::Default, &kiva_base::KeyRange::ALL, Order::Forward);
        let pairs = std::iter::from_fn(|| pairs.next().unwrap());
        pairs.map(|(key, value)| [&key[..], &value[..]].concat()).collect::<Vec<_>>()
    };
    let expected = |count: u64| match count {
        0 => vec![],
        _ => vec![format!("count{count}").into_bytes(), format!("mark {count}").into_bytes()],
    };
    assert!(term.0 > 0);
    let mut counts = BTreeMap::from([(cluster.status(1).state.applied.index, 0)]);
    for _ in 0..12 {
        let counted = count(&mut cluster);
        counts.insert(cluster.status(1).state.applied.index, counted);
    }
    let left = cluster.stores.remove(&1).unwrap().machine;
    let unsynced = left.engine.memory.unsynced();
    assert!(unsynced >= 12, "{unsynced}");
    for survivors in 0..=unsynced {
        // The first draw is for the engine.
        let mut drawn = Some(survivors);
        let found = left.crash(&mut |_| drawn.take().unwrap_or(0));
        let engine = found.engine.clone();
        let states = meta::load_apply_states(&*engine.snapshot()).unwrap();
        let applied = states.values().next().unwrap().applied.index;
        let counted = counts.range(..=applied).next_back().map_or(0, |(_, count)| *count);
        assert_eq!(marks(&engine), expected(counted), "applied up to {applied}");
        cluster.start(1, found).unwrap();
        cluster.elect(1);
        assert_eq!(marks(&cluster.stores[&1].engine), expected(12), "{survivors} batches survived");
        assert_eq!(count(&mut cluster), 13);
    }
}

/// Checks the data at the moment at which the write is reported as done.
struct Witness {
    engine: TestEngine,
    keys: [String; 2],
    observed: Arc<Mutex<Vec<[bool; 2]>>>,
}

impl Drop for Witness {
    fn drop(&mut self) {
        let view = self.engine.snapshot();
        let is_there =
            |key: &String| view.get(Cf::Default, key.as_bytes()).expect("memory").is_some();
        self.observed
            .lock()
            .expect("nothing panics under it")
            .push(self.keys.each_ref().map(is_there));
    }
}

/// Covers OPT-apply-yield: the entries of a large iteration reach the engine in several batches.
#[test]
fn a_write_is_acknowledged_only_when_it_is_visible() {
    let mut cluster = TestCluster::new(1);
    let term = cluster.elect(1);
    let observed = Arc::new(Mutex::new(Vec::new()));
    let engine = cluster.stores[&1].engine.clone();
    let before = engine.memory.unsynced();
    let value = vec![7; APPLY_BATCH_MAX / 3];
    for number in 0..10 {
        let keys = [format!("k{number}"), "k9".to_owned()];
        let batch = put_batch(&keys[0], &value);
        let guard = Witness { engine: engine.clone(), keys, observed: observed.clone() };
        drop(propose(&cluster, 1, term, batch, Box::new(guard)));
    }
    cluster.run_until_idle();
    let batches = engine.memory.unsynced() - before;
    assert!((3..10).contains(&batches), "{batches} batches");
    let observed = observed.lock().unwrap();
    assert_eq!(observed.len(), 10);
    assert!(observed.iter().all(|[own, _]| *own), "acknowledged too early: {observed:?}");
    assert!(observed.iter().any(|[_, last]| !last), "acknowledged only at the end: {observed:?}");
}

/// Covers OPT-apply-destroy. Committed entries are waiting when the peer learns of its removal, and
/// the last messages to it are repeated after its destruction.
#[test]
fn a_destroyed_peer_applies_no_more_entries() {
    let mut cluster = TestCluster::led(3);
    cluster.put(1, "early", "v").unwrap();
    cluster.tick(4);
    cluster.store(3).is_apply_stalled = true;
    cluster.put(1, "waits", "v").unwrap();
    cluster.tick(4);
    let sent: Vec<_> = cluster.sent.iter().filter(|it| it.to == peer(3)).cloned().collect();
    cluster.store(3).is_disk_stalled = true;
    cluster.stores[&3].opened.inbox.deliver([removal()]);
    cluster.run_until_idle();
    cluster.resume_apply(3);
    assert!(
        cluster.stored_value(3, "early").is_some(),
        "data stays until the tombstone is durable"
    );
    let everything = |cluster: &TestCluster| {
        let view = cluster.stores[&3].engine.snapshot();
        let mut all = Cf::ALL.map(|cf| view.iter(cf, &kiva_base::KeyRange::ALL, Order::Forward));
        all.iter_mut().map(|pairs| usize::from(pairs.next().unwrap().is_some())).sum::<usize>()
    };
    cluster.resume_disk(3);
    assert_eq!(everything(&cluster), 0);
    cluster.stores[&3].opened.inbox.deliver(sent);
    cluster.message_filter = Box::new(|_| false);
    cluster.tick(4);
    assert_eq!((everything(&cluster), cluster.router(3).regions().len()), (0, 0));
}

kiva_testkit::witnesses! {
    StoreFlaw::AppliedIndexWrittenFirst => after_any_crash_the_applied_index_matches_the_data,
}
