//! Three nodes in one thread: a smoke test, and cases that need access to internals.

use std::collections::VecDeque;

use bytes::Bytes;

use super::*;
use crate::entry::Entry;
use crate::id::EntryId;
use crate::membership::Change;
use crate::ready::{LogWrite, ReadOutcome};
use crate::status::RoleName;
use crate::storage::{HardState, MemoryLogStore};

fn id(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

/// A node with its disk and its state machine.
struct Member {
    node: Node,
    store: MemoryLogStore,
    /// Writes that are not synced yet.
    writes: VecDeque<LogWrite>,
    applied: Vec<Entry>,
    reads: Vec<ReadOutcome>,
}

struct Group {
    members: Vec<Member>,
    mail: VecDeque<Message>,
    sent: usize,
    /// Nodes with disks that do not finish writes.
    slow: Vec<NodeId>,
    /// Partitioned nodes.
    partitioned: Vec<NodeId>,
    seed: u64,
    configure: fn(&mut Config),
}

impl Group {
    fn new(count: u64, configure: fn(&mut Config)) -> Self {
        let mut group = Self {
            members: Vec::new(),
            mail: VecDeque::new(),
            sent: 0,
            slow: Vec::new(),
            partitioned: Vec::new(),
            seed: 7,
            configure,
        };
        for raw in 1..=count {
            let store = MemoryLogStore::new(Membership::new((1..=count).map(id), []));
            group.add(raw, store);
        }
        group
    }

    fn add(&mut self, raw: u64, store: MemoryLogStore) {
        let node = self.open(raw, &store);
        let (writes, applied, reads) = Default::default();
        self.members.push(Member { node, store, writes, applied, reads });
    }

    fn open(&self, raw: u64, store: &MemoryLogStore) -> Node {
        let mut config = Config::new(id(raw));
        (self.configure)(&mut config);
        Node::open(config, Rng::seeded(self.seed), Box::new(store.clone())).unwrap()
    }

    fn node(&mut self, raw: u64) -> &mut Node {
        &mut self.member(raw).node
    }

    fn member(&mut self, raw: u64) -> &mut Member {
        self.members.iter_mut().find(|member| member.node.id() == id(raw)).unwrap()
    }

    fn post(&mut self, messages: Vec<Message>) {
        self.sent += messages.len();
        self.mail.extend(messages);
    }

    /// Does the pending work of a node. Returns true if there was any.
    fn drive(&mut self, raw: u64) -> bool {
        let is_slow = self.slow.contains(&id(raw));
        let member = self.member(raw);
        let mut messages = Vec::new();
        let mut busy = false;
        while let Some(ready) = member.node.ready() {
            busy = true;
            messages.extend(ready.messages);
            member.reads.extend(ready.reads);
            for entry in &ready.committed {
                if let Payload::Membership(_) = entry.payload {
                    let members = member.node.apply_membership(entry.index).cloned();
                    if let Ok(members) = members {
                        member.store.set_applied(entry.index, members);
                    }
                }
                member.applied.push(entry.clone());
            }
            if let Some(last) = ready.committed.last() {
                member.node.on_applied(last.index);
            }
            member.writes.extend(ready.write);
        }
        while !is_slow && let Some(write) = member.writes.pop_front() {
            busy = true;
            member.store.write(&write);
            messages.extend(member.node.on_synced(write.synced()));
        }
        self.post(messages);
        busy
    }

    /// Runs all nodes until no work is pending.
    fn settle(&mut self) {
        loop {
            let mut busy = false;
            for raw in self.ids() {
                busy |= self.drive(raw);
            }
            while let Some(message) = self.mail.pop_front() {
                busy = true;
                let is_partitioned = self.partitioned.contains(&message.from)
                    || self.partitioned.contains(&message.to);
                let known = self.members.iter().any(|member| member.node.id() == message.to);
                if !is_partitioned && known {
                    self.member(message.to.get()).node.step(message).unwrap();
                }
            }
            if !busy {
                return;
            }
        }
    }

    fn ids(&self) -> Vec<u64> {
        self.members.iter().map(|member| member.node.id().get()).collect()
    }

    fn tick(&mut self, ticks: u32) {
        for _ in 0..ticks {
            for member in &mut self.members {
                member.node.tick();
            }
            self.settle();
        }
    }

    fn elect(&mut self, raw: u64) {
        self.node(raw).campaign().unwrap();
        self.settle();
        assert!(self.node(raw).is_leader(), "{:?}", self.node(raw).status());
    }

    fn commands(&mut self, raw: u64) -> Vec<Bytes> {
        let command = |entry: &Entry| match &entry.payload {
            Payload::Command(bytes) => Some(bytes.clone()),
            _ => None,
        };
        self.member(raw).applied.iter().filter_map(command).collect()
    }

    /// Drops unsynced writes and restarts the node.
    fn restart(&mut self, raw: u64) {
        let store = self.member(raw).store.clone();
        let node = self.open(raw, &store);
        let member = self.member(raw);
        member.writes.clear();
        member.node = node;
        let applied = member.node.applied();
        member.applied.retain(|entry| entry.index <= applied);
    }
}

fn command(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

#[test]
fn three_nodes_elect_replicate_and_apply() {
    let mut group = Group::new(3, |_| {});
    group.elect(1);
    for text in ["a", "b", "c"] {
        group.node(1).propose(command(text)).unwrap();
        group.settle();
    }
    group.tick(2);
    for raw in 1..=3 {
        assert_eq!(group.commands(raw), ["a", "b", "c"], "node {raw}");
        assert_eq!(group.node(raw).commit(), Index(4));
    }
}

#[test]
fn a_timeout_elects_a_leader_and_a_lost_leader_is_replaced() {
    let mut group = Group::new(3, |_| {});
    group.tick(40);
    let first = group.ids().into_iter().find(|&raw| group.node(raw).is_leader()).unwrap();
    group.partitioned.push(id(first));
    group.tick(60);
    assert!(!group.node(first).is_leader(), "it has no quorum");
    let second = group.ids().into_iter().find(|&raw| group.node(raw).is_leader()).unwrap();
    group.node(second).propose(command("x")).unwrap();
    group.settle();
    group.partitioned.clear();
    group.tick(10);
    assert_eq!(group.commands(first), ["x"]);
    let term = group.node(second).term();
    assert_eq!(group.node(first).term(), term, "pre-votes raise no term");
}

#[test]
fn a_single_proposal_takes_four_messages_and_a_burst_no_more() {
    let mut group = Group::new(3, |_| {});
    group.elect(1);
    group.sent = 0;
    group.node(1).propose(command("a")).unwrap();
    group.settle();
    assert_eq!(group.sent, 4);
    group.sent = 0;
    for _ in 0..64 {
        group.node(1).propose(command("b")).unwrap();
    }
    group.settle();
    assert_eq!(group.sent, 4);
}

#[test]
fn a_single_node_leads_and_commits_when_its_writes_are_durable() {
    let mut group = Group::new(1, |_| {});
    group.node(1).campaign().unwrap();
    group.slow.push(id(1));
    group.settle();
    assert_eq!(group.node(1).role(), RoleName::Candidate, "its vote is not durable");
    group.slow.clear();
    group.settle();
    assert!(group.node(1).is_leader());
    group.slow.push(id(1));
    group.node(1).propose(command("a")).unwrap();
    group.settle();
    assert!(group.commands(1).is_empty());
    group.slow.clear();
    group.settle();
    assert_eq!(group.commands(1), ["a"]);
    assert_eq!(group.sent, 0);
}

/// Covers OPT-async-leader.
#[test]
fn a_quorum_of_others_commits_and_the_slow_leader_applies_later() {
    let mut group = Group::new(3, |_| {});
    group.elect(1);
    group.slow.push(id(1));
    group.node(1).propose(command("a")).unwrap();
    group.settle();
    assert_eq!(group.node(1).commit(), Index(2));
    assert!(group.commands(1).is_empty(), "the entry is not durable on the leader");
    group.slow.clear();
    group.settle();
    assert_eq!(group.commands(1), ["a"]);
}

#[test]
fn an_acknowledgement_waits_for_the_sync() {
    let mut group = Group::new(3, |_| {});
    group.elect(1);
    group.slow.extend([id(2), id(3)]);
    group.node(1).propose(command("a")).unwrap();
    group.settle();
    assert_eq!(group.node(1).commit(), Index(1));
    // Acknowledgements of several writes are merged at the receipt of the last one.
    group.node(1).propose(command("b")).unwrap();
    group.settle();
    assert_eq!(group.member(2).writes.len(), 2);
    group.slow.clear();
    group.settle();
    assert_eq!(group.node(1).commit(), Index(3));
}

/// Covers 2A-elect-vote-durable.
#[test]
fn a_vote_survives_a_restart() {
    let mut group = Group::new(3, |config| config.pre_vote = false);
    let last = EntryId::ZERO;
    let vote = |from| Message {
        from: id(from),
        to: id(1),
        term: Term(1),
        body: Body::Vote { last, reason: VoteReason::Timeout },
    };
    group.node(1).step(vote(2)).unwrap();
    let ready = group.node(1).ready().unwrap();
    assert_eq!(ready.messages, [], "the vote is held until it is durable");
    let write = ready.write.unwrap();
    let saved = HardState { term: Term(1), vote: Some(id(2)), commit: Index::ZERO };
    assert_eq!(write.hard_state, Some(saved));
    group.member(1).store.write(&write);
    let messages = group.node(1).on_synced(write.synced());
    assert_eq!(messages[0].body, Body::VoteReply { granted: true });
    group.restart(1);
    group.node(1).step(vote(3)).unwrap();
    let ready = group.node(1).ready().unwrap();
    assert_eq!(ready.messages[0].body, Body::VoteReply { granted: false });
}

#[test]
fn a_follower_that_lags_gets_a_snapshot_and_then_the_log() {
    let mut group = Group::new(3, |_| {});
    group.elect(1);
    group.partitioned.push(id(3));
    for _ in 0..20 {
        group.node(1).propose(command("a")).unwrap();
        group.settle();
    }
    // The leader keeps the follower's entries in memory until the follower is inactive.
    group.tick(25);
    let members = group.node(1).membership().clone();
    let store = group.member(1).store.clone();
    store.build_snapshot(Index(15), members, command("state")).unwrap();
    store.compact(Index(15)).unwrap();
    group.partitioned.clear();
    group.tick(30);
    assert_eq!(group.node(3).status().first, Index(16));
    assert_eq!(group.node(3).commit(), Index(21));
    assert_eq!(group.node(3).applied(), Index(21));
    assert_eq!(group.node(1).status().counters.snapshots_sent, 1);
}

#[test]
fn members_come_and_go_jointly_and_the_leader_removes_itself() {
    let mut group = Group::new(3, |_| {});
    group.elect(1);
    // The new node replays the log from its first entry, so it starts with the initial members.
    group.add(4, MemoryLogStore::new(Membership::new([1, 2, 3].map(id), [])));
    let changes = vec![Change::AddVoter(id(4)), Change::Remove(id(1))];
    let change = MembershipChange::new(changes, Bytes::new());
    group.node(1).propose_membership(change.clone()).unwrap();
    let refused = group.node(1).propose_membership(change);
    assert!(matches!(refused, Err(ProposeError::ChangePending { .. })));
    group.settle();
    group.tick(60);
    for raw in 2..=4 {
        let members = group.node(raw).membership().clone();
        assert_eq!(members, Membership::new([2, 3, 4].map(id), []), "node {raw}");
    }
    assert_eq!(group.node(1).role(), RoleName::Follower);
    assert_eq!(group.node(1).campaign(), Err(CampaignError::NotVoter));
    let leader = group.ids().into_iter().find(|&raw| group.node(raw).is_leader()).unwrap();
    group.node(leader).propose(command("x")).unwrap();
    group.tick(3);
    assert_eq!(group.commands(4), ["x"]);
}

#[test]
fn leadership_is_transferred_and_back() {
    let mut group = Group::new(3, |config| config.reads = ReadMode::Lease { ticks: 8 });
    group.elect(1);
    group.tick(2);
    assert!(group.node(1).lease_read().is_some());
    group.node(1).transfer_leadership(id(2)).unwrap();
    assert_eq!(group.node(1).lease_read(), None);
    let refused = group.node(1).propose(command("a"));
    assert_eq!(refused, Err(ProposeError::TransferInProgress { target: id(2) }));
    group.settle();
    assert!(group.node(2).is_leader());
    group.node(3).transfer_leadership(id(1)).unwrap();
    group.settle();
    assert!(group.node(1).is_leader(), "a follower forwards the request");
}

/// Covers OPT-lease-transfer.
#[test]
fn an_abandoned_transfer_ends_the_lease_until_a_later_round() {
    let mut group = Group::new(3, |config| config.reads = ReadMode::Lease { ticks: 8 });
    group.elect(1);
    group.tick(2);
    group.partitioned.push(id(3));
    group.node(1).transfer_leadership(id(3)).unwrap();
    group.tick(9);
    assert_eq!(group.node(1).lease_read(), None, "node 3 may be elected");
    group.node(1).tick();
    assert!(group.node(1).is_leader());
    assert_eq!(group.node(1).propose(command("a")).map(|_| ()), Ok(()));
    assert_eq!(group.node(1).lease_read(), None, "node 2 may vote for node 3");
    group.tick(2);
    assert!(group.node(1).lease_read().is_some(), "node 2 has acknowledged a later round");
}

#[test]
fn many_reads_are_confirmed_by_few_rounds() {
    let mut group = Group::new(3, |_| {});
    group.elect(1);
    let rounds = group.node(1).status().counters.rounds;
    for _ in 0..1000 {
        group.node(1).read_index(command("r")).unwrap();
        group.node(2).read_index(command("f")).unwrap();
    }
    group.settle();
    assert_eq!(group.member(1).reads.len(), 1000);
    assert_eq!(group.member(2).reads.len(), 1000);
    let expected = ReadOutcome::Confirmed { context: command("f"), index: Index(1) };
    assert_eq!(group.member(2).reads[0], expected);
    assert!(group.node(1).status().counters.rounds - rounds <= 2);
    assert_eq!(
        group.node(2).applied(),
        Index(1),
        "a follower with a pending read gets the commit index at once"
    );
}

#[test]
fn an_idle_group_quiesces_and_wakes() {
    let mut group = Group::new(3, |_| {});
    group.elect(1);
    group.node(1).propose(command("a")).unwrap();
    group.settle();
    assert_eq!(group.node(1).quiesce(), Err(QuiesceError::Busy));
    group.tick(4);
    for raw in 1..=3 {
        assert_eq!(group.node(raw).quiesce(), Ok(()), "node {raw}");
    }
    group.sent = 0;
    group.tick(100);
    assert_eq!(group.sent, 0);
    group.node(1).propose(command("b")).unwrap();
    group.tick(3);
    assert_eq!(group.commands(3), ["a", "b"]);
    assert!(group.node(1).is_leader());
}
