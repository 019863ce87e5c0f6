//! Deterministic simulation of a group in one thread: nodes with separate clocks, disks that finish
//! late, and a network that loses, duplicates, delays and reorders messages.
//!
//! Time is a number, and the next event is the earliest in a queue. Every choice is drawn from the
//! seed, so that a seed determines the whole run. The seed also selects the workload, see
//! [`Workload`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kiva_raft::{
    Body, Change, Config, EntryId, Flaws, Leave, Membership, MembershipChange, MemoryLogStore,
    Message, NodeId, Proposed, ReadMode, ReadOutcome, SnapshotOutcome,
};

use super::checker::Checker;
use super::group::{at, id};
use super::peer::Peer;
use super::print;

/// Length of a tick of an exact clock.
pub(super) const TICK: u64 = 100;
/// Lease in ticks, and the clock error allowed with it, in percent. Each pair is close to the limit
/// of `ReadMode::Lease`: 95 / 105 is just above 8 / 9, and so on.
const LEASES: [(u32, u64); 3] = [(8, 5), (7, 12), (4, 38)];
/// Duration of the phase with faults.
const FAULTS_DURATION: u64 = 300 * TICK;
/// Longest time without a leader after the faults have stopped: twenty election timeouts.
const LEADERLESS_MAX: u64 = 20 * 10 * TICK;
/// Longest time after the faults have stopped until every node has applied a new entry.
const RECOVERY_MAX: u64 = 600 * TICK;

/// Settings common to all runs of a test.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    /// Planted bugs.
    pub(crate) flaws: Flaws,
    /// Adjusts the configuration drawn from the seed.
    pub(crate) adjust: fn(&mut Config),
    /// Workload of all runs. Drawn from the seed if `None`.
    pub(crate) workload: Option<Workload>,
}

impl Default for Plan {
    fn default() -> Self {
        Self { flaws: Flaws::NONE, adjust: |_| (), workload: None }
    }
}

/// Workload of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Workload {
    /// Mixed requests.
    #[default]
    Plain,
    /// Reads, mostly with leases. Leaders are partitioned or slow, and other nodes campaign as
    /// early as possible.
    Reads,
    /// Membership changes, on nodes that apply them late.
    Members,
}

/// Discards an error that a driver would only log.
pub(super) fn ignore<T, E>(_: Result<T, E>) {}

/// Seeded random numbers (SplitMix64).
#[derive(Default)]
pub(crate) struct SeededRng(u64);

impl SeededRng {
    pub(super) fn seeded(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `end`.
    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.next() % end.max(1)
    }

    pub(super) fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

pub(super) enum Event {
    Tick(NodeId),
    Deliver(Message),
    /// Some writes of this node are synced. The number identifies the start of the node that issued
    /// them.
    Sync(NodeId, u64),
    Apply(NodeId, u64),
    Restart(NodeId),
    Report(NodeId, NodeId, SnapshotOutcome),
    /// The log store has fetched the missing entries.
    Fetched(NodeId),
    Heal,
    /// Messages from this node are lost from now on.
    Silence(NodeId),
    Client,
    Fault,
}

/// Statistics of a run.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) steps: usize,
    pub(crate) committed: u64,
    pub(crate) elections: u64,
    pub(crate) snapshots: u64,
    pub(crate) changes: u64,
    pub(crate) crashes: u64,
    pub(crate) reads: u64,
    pub(crate) leases: u64,
    pub(crate) quiesced: u64,
    /// Time without a leader after the faults have stopped.
    pub(crate) leaderless: u64,
}

/// A simulated group.
#[derive(Default)]
pub(crate) struct Simulation {
    pub(super) workload: Workload,
    has_leases: bool,
    pub(super) rng: SeededRng,
    pub(super) now: u64,
    sequence: u64,
    queue: BTreeMap<(u64, u64), Event>,
    pub(super) peers: BTreeMap<NodeId, Peer>,
    periods: BTreeMap<NodeId, u64>,
    pub(super) starts: BTreeMap<NodeId, u64>,
    pub(super) broken_links: BTreeSet<(NodeId, NodeId)>,
    /// Nodes with slow links, in both directions.
    pub(super) slow: BTreeSet<NodeId>,
    /// Nodes that receive all messages late.
    pub(super) delayed_inbound: BTreeSet<NodeId>,
    /// Nodes that apply nothing, each with the end of the pause.
    pub(super) paused: BTreeMap<NodeId, u64>,
    pub(super) checker: Checker,
    pub(super) has_faults_stopped: bool,
    loss: u64,
    repeats: u64,
    delay: u64,
    disk: u64,
    names: u64,
    pub(super) summary: Summary,
    is_traced: bool,
}

impl Simulation {
    /// Runs the simulation of this seed to its end. Panics when an invariant is violated.
    pub(crate) fn run(seed: u64, trace: bool, plan: &Plan) -> Summary {
        let mut simulation = Self::new(seed, trace, plan);
        while simulation.now < FAULTS_DURATION {
            simulation.step();
        }
        simulation.stop_faults();
        let first = simulation.checker.committed();
        let mut proposed: Option<EntryId> = None;
        let end = simulation.now + RECOVERY_MAX;
        while simulation.now < end {
            simulation.step();
            simulation.check_leader(end - RECOVERY_MAX);
            if simulation.is_done(&mut proposed) {
                return simulation.finish();
            }
        }
        panic!(
            "no new entry was applied on all nodes after {first}, {proposed:?}: {}",
            simulation.describe()
        );
    }

    fn new(seed: u64, trace: bool, plan: &Plan) -> Self {
        let mut rng = SeededRng(seed.wrapping_mul(0x2545_f491_4f6c_dd1d) ^ 0x1234_5678);
        let count = rng.pick(&[3, 3, 5, 5, 7]);
        let drawn =
            rng.pick(&[Workload::Plain, Workload::Plain, Workload::Reads, Workload::Members]);
        let workload = plan.workload.unwrap_or(drawn);
        let spares = rng.below(3) + if workload == Workload::Members { 2 } else { 0 };
        let voters = if rng.percent(80) { count } else { count - 1 };
        let members = Membership::new((1..=voters).map(id), (voters + 1..=count).map(id));
        let start = rng.pick(&[EntryId::ZERO, at(5, 5)]);
        let (lease, skew) = if workload == Workload::Plain { LEASES[0] } else { rng.pick(&LEASES) };
        let mut config = Self::settings(&mut rng, workload, lease);
        config.flaws = plan.flaws;
        (plan.adjust)(&mut config);
        let mut simulation = Self {
            workload,
            has_leases: matches!(config.reads, ReadMode::Lease { .. }),
            loss: rng.pick(&[0, 2, 10, 25]),
            repeats: rng.pick(&[0, 5, 20]),
            delay: rng.pick(&[5, 30, 150, 400]),
            disk: rng.pick(&[1, 20, 100, 600]),
            is_traced: trace,
            rng,
            ..Self::default()
        };
        for number in 1..=count + spares {
            let store = match (start, number <= count) {
                (EntryId::ZERO, _) => MemoryLogStore::new(members.clone()),
                (start, true) => MemoryLogStore::starting_at(start, members.clone()),
                (_, false) => MemoryLogStore::new(Membership::default()),
            };
            let node = id(number);
            let peer = Peer::open(Config { id: node, ..config.clone() }, store, seed)
                .expect("the node starts");
            simulation.checker.started(node, &peer);
            simulation.peers.insert(node, peer);
            simulation.starts.insert(node, 0);
            // Clocks at the limits are the most likely to reveal errors.
            let period = match simulation.rng.below(3) {
                0 => TICK - skew,
                1 => TICK + skew,
                _ => TICK - skew + simulation.rng.below(2 * skew + 1),
            };
            simulation.periods.insert(node, period);
            simulation.after(period, Event::Tick(node));
        }
        simulation.after(1, Event::Client);
        simulation.after(20 * TICK, Event::Fault);
        simulation
    }

    fn settings(rng: &mut SeededRng, workload: Workload, lease: u32) -> Config {
        let mut config = Config::new(id(1));
        config.pre_vote = rng.percent(70);
        config.check_quorum = rng.percent(if workload == Workload::Reads { 90 } else { 70 });
        if config.check_quorum && rng.percent(if workload == Workload::Reads { 80 } else { 60 }) {
            config.reads = ReadMode::Lease { ticks: lease };
        }
        config.forward_proposals = rng.percent(30);
        config.eager_commit = rng.percent(30);
        config.append_bytes_max = rng.pick(&[1, 20, 1024 * 1024]);
        config.inflight_messages_max = rng.pick(&[1, 2, 4, 256]);
        config.inflight_bytes_max = rng.pick(&[0, 50, 16 * 1024 * 1024]);
        config.apply_bytes_max = rng.pick(&[0, 20, 1024 * 1024]);
        config.applying_bytes_max = rng.pick(&[0, 50, 16 * 1024 * 1024]);
        config.uncommitted_bytes_max = rng.pick(&[100, 64 * 1024 * 1024]);
        config.tail_bytes_max = rng.pick(&[0, 30, 1024 * 1024]);
        config
    }

    pub(super) fn after(&mut self, delay: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + delay.max(1), self.sequence), event);
    }

    #[expect(clippy::print_stdout, reason = "a replayed seed prints its steps")]
    pub(super) fn trace(&self, line: impl FnOnce() -> String) {
        if self.is_traced {
            println!("{:>7} {}", self.now, line());
        }
    }

    fn step(&mut self) {
        let ((now, _), event) = self.queue.pop_first().expect("clocks never stop");
        self.now = now;
        self.summary.steps += 1;
        match event {
            Event::Tick(node) => {
                let period = self.periods[&node];
                self.after(period, Event::Tick(node));
                self.with(node, |peer| peer.node().tick());
                // Refused during a lease, so frequent attempts are harmless.
                let campaign_percent = if self.has_leases { 60 } else { 6 };
                if self.workload == Workload::Reads
                    && !self.has_faults_stopped
                    && self.rng.percent(campaign_percent)
                {
                    self.with(node, |peer| ignore(peer.node().campaign()));
                }
            }
            Event::Deliver(message) => {
                self.trace(|| format!("deliver {}", print::message(&message)));
                let to = message.to;
                self.with(to, |peer| ignore(peer.node().step(message)));
            }
            Event::Sync(node, start) if self.starts[&node] == start => self.sync(node),
            Event::Apply(node, start) if self.starts[&node] == start => self.apply(node),
            Event::Sync(..) | Event::Apply(..) => {}
            Event::Restart(node) => self.restart(node),
            Event::Report(node, other, outcome) => {
                self.with(node, |peer| peer.node().report_snapshot(other, outcome));
            }
            Event::Fetched(node) => {
                self.peers[&node].log.set_slow(false);
                self.with(node, |peer| peer.node().on_log_fetched());
            }
            Event::Heal => {
                self.broken_links.clear();
                self.slow.clear();
                self.delayed_inbound.clear();
            }
            Event::Silence(node) => {
                let all: Vec<NodeId> = self.peers.keys().copied().collect();
                self.cut_off(node, &all, true, false);
            }
            Event::Client => self.client(),
            Event::Fault => self.inject_fault(),
        }
        for (node, peer) in &self.peers {
            if let Some(index) = peer.node.as_ref().and_then(kiva_raft::Node::lease_read) {
                self.checker.leases(*node, index);
            }
        }
    }

    /// Runs `act` on a running node, then processes its pending work.
    pub(super) fn with(&mut self, node: NodeId, act: impl FnOnce(&mut Peer)) {
        let peer = self.peers.get_mut(&node).expect("the node exists");
        if peer.node.is_none() {
            return;
        }
        act(peer);
        self.checker.check_node(&self.peers, node);
        // Sometimes the driver is late.
        if self.has_faults_stopped || !self.rng.percent(10) {
            self.drain(node);
        }
    }

    fn drain(&mut self, node: NodeId) {
        loop {
            let peer = self.peers.get_mut(&node).expect("the node exists");
            let Some(mut ready) = peer.node().ready() else { return };
            let start = self.starts[&node];
            if let Some(write) = &ready.write {
                self.checker.writes(node, write);
                let line = print::write(write);
                let delay = self.rng.below(self.disk);
                self.after(delay, Event::Sync(node, start));
                self.trace(|| format!("{node} writes {line}"));
            }
            if !ready.committed.is_empty() {
                let delay = self.rng.below(20);
                self.after(delay, Event::Apply(node, start));
            }
            self.peers.get_mut(&node).expect("the node exists").absorb(&mut ready);
            if let Some(change) = &ready.change {
                self.trace(|| format!("{node} becomes {}", print::role(change)));
            }
            for outcome in &ready.reads {
                if let ReadOutcome::Confirmed { context, index } = outcome {
                    self.trace(|| format!("{node} reads {}", print::read(outcome)));
                    self.checker.confirms(node, context, *index);
                }
            }
            self.send(node, ready.messages);
            self.checker.check_node(&self.peers, node);
        }
    }

    fn send(&mut self, node: NodeId, messages: Vec<Message>) {
        for message in messages {
            self.checker.leaves(&message, &self.peers[&node]);
            let is_snapshot = matches!(message.body, Body::Snapshot(_));
            self.summary.snapshots += u64::from(is_snapshot);
            let is_broken = self.broken_links.contains(&(message.from, message.to));
            let is_down = self.peers.get(&message.to).is_none_or(|peer| peer.node.is_none());
            let is_lost =
                is_broken || is_down || (!self.has_faults_stopped && self.rng.percent(self.loss));
            let lost = if is_lost { " (lost)" } else { "" };
            self.trace(|| format!("{}{lost}", print::message(&message)));
            // Some messages are so late that another leader may have been elected meanwhile.
            let is_late = !self.has_faults_stopped && self.rng.percent(3);
            let from = message.from;
            let to = message.to;
            let is_slow = self.slow.contains(&from) || self.slow.contains(&to);
            let delay = self.rng.below(match is_late {
                true => 30 * TICK,
                false if self.delayed_inbound.contains(&to) => 24 * TICK,
                false if is_slow => 12 * TICK,
                false => self.delay,
            });
            if is_snapshot {
                let outcome = if is_lost { SnapshotOutcome::Failed } else { SnapshotOutcome::Sent };
                let late = self.rng.below(2 * self.delay);
                self.after(late, Event::Report(from, to, outcome));
            }
            if is_lost {
                if self.rng.percent(5) {
                    self.peers.get_mut(&from).expect("it sent").node().report_unreachable(to);
                }
                continue;
            }
            if !self.has_faults_stopped && self.rng.percent(self.repeats) {
                let late = self.rng.below(4 * self.delay);
                self.after(late, Event::Deliver(message.clone()));
            }
            self.after(delay, Event::Deliver(message));
        }
    }

    fn sync(&mut self, node: NodeId) {
        let outstanding = self.peers[&node].writes.len() as u64;
        if outstanding == 0 {
            return;
        }
        // Sometimes several writes finish at once.
        let count = if self.rng.percent(70) { 1 } else { 1 + self.rng.below(outstanding) };
        self.trace(|| format!("{node} synced {count} of {outstanding}"));
        let peer = self.peers.get_mut(&node).expect("the node exists");
        let messages = peer.sync(count as usize);
        let state = peer.state;
        if state.applied > kiva_raft::Index::ZERO {
            self.checker.state(node, state);
        }
        self.send(node, messages);
        self.with(node, |_| ());
        if !self.peers[&node].writes.is_empty() {
            let delay = self.rng.below(self.disk);
            let start = self.starts[&node];
            self.after(delay, Event::Sync(node, start));
        }
    }

    fn apply(&mut self, node: NodeId) {
        let until = self.paused.get(&node).copied().unwrap_or(0);
        if self.now < until && !self.has_faults_stopped {
            let start = self.starts[&node];
            return self.after(until - self.now, Event::Apply(node, start));
        }
        while self.has_faults_stopped || !self.rng.percent(20) {
            let peer = self.peers.get_mut(&node).expect("the node exists");
            let done = peer.apply(1);
            let state = peer.state;
            let Some(applied) = done.first() else { return };
            self.trace(|| format!("{node} applies {}", print::entry(&applied.entry)));
            self.checker.applies(node, &applied.entry, state);
            if let Some(Ok(_)) = applied.members {
                self.summary.changes += 1;
            }
            self.checker.check_node(&self.peers, node);
        }
        self.with(node, |_| ());
        let delay = self.rng.below(50);
        let start = self.starts[&node];
        self.after(delay, Event::Apply(node, start));
    }

    /// Issues a random client request.
    fn client(&mut self) {
        let wait = self.rng.below(40);
        self.after(wait, Event::Client);
        let all: Vec<NodeId> = self.peers.keys().copied().collect();
        let leaders: Vec<NodeId> = all.iter().copied().filter(|node| self.leads(*node)).collect();
        let anybody = self.rng.pick(&all);
        let node = if leaders.is_empty() || self.rng.percent(20) {
            anybody
        } else {
            self.rng.pick(&leaders)
        };
        if self.peers[&node].node.is_none() {
            return;
        }
        let choice = self.rng.below(100);
        let name = self.name();
        match choice {
            _ if self.has_faults_stopped => {}
            0..25 if self.workload == Workload::Members => self.change_members(node, &all),
            0..25 if self.workload == Workload::Reads => self.read(node, name),
            0..45 => self.with(node, |peer| ignore(peer.node().propose(name))),
            45..75 => self.read(node, name),
            75..88 => {
                let target = self.rng.pick(&all);
                self.trace(|| format!("transfer from {node} to {target}"));
                self.with(node, |peer| ignore(peer.node().transfer_leadership(target)));
            }
            88..93 => self.change_members(node, &all),
            93..98 => self.compact(node),
            98 => match self.rng.below(3) {
                0 => self.with(node, |peer| peer.node().announce_commit()),
                1 => self.quiesce(&all),
                _ => {
                    for node in &all {
                        self.with(*node, |peer| peer.node().wake());
                    }
                }
            },
            _ => {
                self.trace(|| format!("{anybody} campaigns"));
                self.with(anybody, |peer| ignore(peer.node().campaign()));
            }
        }
    }

    fn read(&mut self, node: NodeId, name: Bytes) {
        self.checker.asks(name.clone());
        self.with(node, |peer| ignore(peer.node().read_index(name)));
    }

    fn name(&mut self) -> Bytes {
        self.names += 1;
        format!("p{}", self.names).into()
    }

    pub(super) fn leads(&self, node: NodeId) -> bool {
        self.peers[&node].node.as_ref().is_some_and(kiva_raft::Node::is_leader)
    }

    fn change_members(&mut self, node: NodeId, all: &[NodeId]) {
        let steps = if self.rng.percent(60) { 1 } else { 1 + self.rng.below(3) };
        let mut changes = Vec::new();
        for _ in 0..steps {
            let target = self.rng.pick(all);
            changes.push(match self.rng.below(5) {
                0..2 => Change::AddVoter(target),
                2 => Change::AddLearner(target),
                _ => Change::Remove(target),
            });
        }
        if self.workload == Workload::Members && self.rng.percent(50) {
            // A completely different set of members: the halves of the joint configuration share
            // few nodes.
            changes = all.iter().map(|node| Change::Remove(*node)).collect();
            for _ in 0..3 {
                changes.push(Change::AddVoter(self.rng.pick(all)));
            }
        }
        let context = Bytes::new();
        let change = match self.rng.below(4) {
            0 => MembershipChange::Leave { context },
            1 => MembershipChange::Joint { changes, leave: Leave::OnRequest, context },
            2 => MembershipChange::Joint { changes, leave: Leave::Automatic, context },
            _ => MembershipChange::new(changes, context),
        };
        self.trace(|| format!("{node} gets a proposal: {}", print::change(&change)));
        self.with(node, |peer| ignore(peer.node().propose_membership(change)));
    }

    /// Quiesces those nodes of a group that are idle.
    fn quiesce(&mut self, all: &[NodeId]) {
        for node in all {
            let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.node.is_some()) else {
                continue;
            };
            if peer.node().quiesce().is_ok() {
                self.summary.quiesced += 1;
                self.trace(|| format!("{node} quiesces"));
            }
        }
    }

    /// Flushes the state machine and compacts the log up to there.
    pub(super) fn compact(&mut self, node: NodeId) {
        let is_short = self.rng.percent(70);
        self.with(node, |peer| {
            if let Some(snapshot) = peer.build_snapshot()
                && is_short
            {
                peer.store.compact(snapshot.last.index).expect("what is applied is in the log");
            }
            peer.node().on_log_fetched();
        });
    }

    fn stop_faults(&mut self) {
        self.has_faults_stopped = true;
        self.broken_links.clear();
        self.slow.clear();
        self.delayed_inbound.clear();
        self.delay = 20;
        self.disk = 20;
        let all: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in all {
            self.restart(node);
            self.compact(node);
            self.after(1, Event::Fetched(node));
            self.with(node, |peer| peer.node().wake());
        }
    }

    /// Checks that a leader is elected soon after the faults have stopped at `since`.
    fn check_leader(&mut self, since: u64) {
        let all: Vec<NodeId> = self.peers.keys().copied().collect();
        if self.summary.leaderless == 0 && all.iter().any(|node| self.leads(*node)) {
            self.summary.leaderless = (self.now - since).max(1);
        }
        let leaderless = self.summary.leaderless;
        assert!(
            leaderless > 0 || self.now < since + LEADERLESS_MAX,
            "no leader: {}",
            self.describe()
        );
    }

    /// True if an entry proposed after the faults is applied on every member.
    fn is_done(&mut self, proposed: &mut Option<EntryId>) -> bool {
        let leads = |peer: &&mut Peer| peer.node.as_ref().is_some_and(|node| node.is_leader());
        let leader = self
            .peers
            .values_mut()
            .filter(leads)
            .max_by_key(|peer| peer.node.as_ref().map(kiva_raft::Node::term));
        let Some(leader) = leader else { return false };
        let leader_id = leader.config.id;
        let term = leader.node().term();
        if proposed.is_none_or(|id| id.term != term) {
            let Ok(Proposed::Appended(id)) = leader.node().propose(Bytes::from_static(b"last"))
            else {
                return false;
            };
            *proposed = Some(id);
            self.drain(leader_id);
        }
        let members = self.peers[&leader_id].node.as_ref().map(|node| node.membership().members());
        let members = members.unwrap_or_default();
        let index = proposed.expect("proposed above").index;
        if self.peers[&leader_id].state.applied < index {
            return false;
        }
        if !self.peers[&leader_id].config.check_quorum {
            // Without check-quorum, a removed node that missed its removal disturbs the others for
            // ever (§6). Its driver must stop it.
            let removed: Vec<NodeId> =
                self.peers.keys().copied().filter(|node| !members.contains(node)).collect();
            for node in removed {
                self.peers.get_mut(&node).expect("the node exists").crash(0);
                *self.starts.get_mut(&node).expect("the node exists") += 1;
            }
        }
        members.iter().all(|node| self.peers[node].state.applied >= index)
    }

    fn finish(mut self) -> Summary {
        for peer in self.peers.values_mut() {
            let elections =
                peer.node.as_ref().map_or(0, |node| node.status().counters.elections_won);
            self.summary.elections += elections;
        }
        self.summary.committed = self.checker.committed().0;
        self.summary.reads = self.checker.reads_checked;
        self.summary.leases = self.checker.leases_checked;
        self.summary
    }

    fn describe(&self) -> String {
        let nodes = self.peers.values().filter_map(|peer| peer.node.as_ref());
        let lines: Vec<String> = nodes.flat_map(|node| print::status(&node.status())).collect();
        format!("\n{}\n{:#?}", lines.join("\n"), self.peers.values().next().map(|p| &p.config))
    }
}
