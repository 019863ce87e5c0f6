//! Fault injection: crashes, partitions, slow links, and nodes that apply or receive late.

use kiva_raft::NodeId;

use super::simulation::{Event, Simulation, TICK, Workload};

impl Simulation {
    /// Injects a random fault.
    pub(super) fn inject_fault(&mut self) {
        let wait = self.rng.below(if self.workload == Workload::Reads { 12 } else { 25 } * TICK);
        self.after(wait, Event::Fault);
        let all: Vec<NodeId> = self.peers.keys().copied().collect();
        if self.has_faults_stopped {
            // Snapshots are still built after the faults have stopped.
            for node in &all {
                self.compact(*node);
            }
            return;
        }
        let node = self.rng.pick(&all);
        if self.workload == Workload::Reads && self.rng.percent(60) {
            return self.isolate_leader(&all);
        }
        match self.rng.below(14) {
            0..5 => {
                let outstanding = self.peers[&node].writes.len() as u64;
                let kept = self.rng.below(outstanding + 1);
                self.crash(node, kept as usize);
            }
            5 => {
                for node in &all {
                    self.crash(*node, 0);
                }
            }
            6..8 => {
                let is_inbound_only = self.rng.percent(20);
                self.cut_off(node, &all, !is_inbound_only, true);
            }
            8..10 => self.split(&all),
            10 => self.delay(node),
            11 | 12 => {
                let length = self.rng.below(20 * TICK);
                self.trace(|| format!("{node} applies nothing for {length}"));
                self.paused.insert(node, self.now + length);
            }
            _ => {
                self.trace(|| format!("the log of {node} is slow"));
                self.peers[&node].log.set_slow(true);
                let length = self.rng.below(10 * TICK);
                self.after(length, Event::Fetched(node));
            }
        }
    }

    /// Partitions the leader for incoming messages, outgoing ones, or both. Messages may also be
    /// delayed.
    fn isolate_leader(&mut self, all: &[NodeId]) {
        let leaders: Vec<NodeId> = all.iter().copied().filter(|node| self.leads(*node)).collect();
        if leaders.is_empty() {
            return;
        }
        let leader = self.rng.pick(&leaders);
        match self.rng.below(7) {
            0 => self.cut_off(leader, all, true, false),
            1 => self.cut_off(leader, all, false, true),
            2 => self.delay(leader),
            // Delays the responses to its last heartbeats until the granted leases have expired.
            3 => {
                self.trace(|| format!("{leader} receives everything late"));
                self.delayed_inbound.insert(leader);
                let length = self.rng.below(8 * TICK);
                self.after(length, Event::Silence(leader));
            }
            _ => self.cut_off(leader, all, true, true),
        }
    }

    pub(super) fn cut_off(
        &mut self,
        node: NodeId,
        all: &[NodeId],
        cuts_outbound: bool,
        cuts_inbound: bool,
    ) {
        self.trace(|| format!("{node} is partitioned"));
        for other in all {
            if cuts_outbound {
                self.broken_links.insert((node, *other));
            }
            if cuts_inbound {
                self.broken_links.insert((*other, node));
            }
        }
        self.heal_later();
    }

    fn split(&mut self, all: &[NodeId]) {
        let half: Vec<bool> = all.iter().map(|_| self.rng.percent(50)).collect();
        for (left, left_half) in all.iter().zip(&half) {
            for (right, right_half) in all.iter().zip(&half) {
                if left_half != right_half {
                    self.broken_links.insert((*left, *right));
                }
            }
        }
        self.heal_later();
    }

    fn delay(&mut self, node: NodeId) {
        self.trace(|| format!("messages from and to {node} are late"));
        self.slow.insert(node);
        self.heal_later();
    }

    fn heal_later(&mut self) {
        let length = self.rng.below(40 * TICK);
        self.after(length, Event::Heal);
    }

    pub(super) fn crash(&mut self, node: NodeId, kept: usize) {
        let peer = self.peers.get_mut(&node).expect("the node exists");
        if peer.node.is_none() {
            return;
        }
        peer.crash(kept);
        self.summary.crashes += 1;
        *self.starts.get_mut(&node).expect("the node exists") += 1;
        self.trace(|| format!("{node} crashes, {kept} writes survive"));
        let delay = self.rng.below(20 * TICK);
        self.after(delay, Event::Restart(node));
    }

    pub(super) fn restart(&mut self, node: NodeId) {
        let peer = self.peers.get_mut(&node).expect("the node exists");
        if peer.node.is_some() {
            return;
        }
        peer.restart().expect("the node restarts");
        self.trace(|| format!("{node} restarts"));
        self.checker.started(node, &self.peers[&node]);
        self.with(node, |_| ());
    }
}
