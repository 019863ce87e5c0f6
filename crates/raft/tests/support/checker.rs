//! Invariants of Raft (figure 3 and their consequences), checked after every step.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_raft::{
    Body, Entry, EntryId, Index, LogStore, LogWrite, Membership, Message, Node, NodeId, Payload,
    RoleName, Term,
};

use super::peer::{Peer, State};

/// Checker with the history of a run.
#[derive(Default)]
pub(crate) struct Checker {
    leaders: BTreeMap<Term, NodeId>,
    /// Predecessor and payload of each entry.
    entries: BTreeMap<EntryId, (EntryId, Payload)>,
    /// Committed entries, each with the term in which the commit was first observed.
    committed: BTreeMap<Index, (EntryId, Term)>,
    /// State of the state machine after each applied entry.
    states: BTreeMap<Index, State>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
    history: BTreeMap<NodeId, NodeHistory>,
    reads: BTreeMap<Bytes, Index>,
    /// Number of reads served, of either kind. A run without reads proves nothing about them.
    pub(crate) reads_checked: u64,
    pub(crate) leases_checked: u64,
}

/// Last observed state of a node.
#[derive(Default)]
struct NodeHistory {
    term: Term,
    commit: Index,
    applied: Index,
    durable_term: Term,
    led: Option<Term>,
    /// Log of the node, from the writes that were handed out.
    base: EntryId,
    log: BTreeMap<Index, EntryId>,
    /// Entries of `log` that the node still has.
    kept: Index,
}

impl NodeHistory {
    fn last(&self) -> EntryId {
        self.log.last_key_value().map_or(self.base, |(_, id)| *id)
    }

    fn id_at(&self, index: Index) -> Option<EntryId> {
        if index == self.base.index {
            return Some(self.base);
        }
        self.log.get(&index).copied()
    }

    /// Lowers `kept` to the entries that `node` still has. If both have an entry, all entries
    /// before it are equal (Log Matching). Compacted entries count as present.
    fn truncate_kept(&mut self, node: &Node) {
        while let Some(written) = self.log.get(&self.kept) {
            let is_other = node.term_at(self.kept).is_some_and(|term| term != written.term);
            if self.kept <= node.last_index() && !is_other {
                return;
            }
            self.kept = self.kept.previous();
        }
    }
}

impl Checker {
    /// Returns the highest commit index known to any node.
    pub(crate) fn committed(&self) -> Index {
        self.committed.last_key_value().map_or(Index::ZERO, |(index, _)| *index)
    }

    /// Records that a node has started from its durable state.
    pub(crate) fn started(&mut self, id: NodeId, peer: &Peer) {
        let first = peer.store.first_index();
        let base_term =
            peer.store.term(first.previous()).expect("the term before the first entry is known");
        let log = peer.store.all_entries().iter().map(|entry| (entry.index, entry.id())).collect();
        let node = peer.node.as_ref().expect("the node started");
        let history = self.history.entry(id).or_default();
        assert!(node.term() >= history.durable_term, "node {id} forgot its term");
        *history = NodeHistory {
            base: EntryId::new(base_term, first.previous()),
            kept: peer.store.last().index,
            log,
            durable_term: history.durable_term,
            ..NodeHistory::default()
        };
    }

    /// Checks a write that was handed out: Log Matching (§5.3), no committed entry is replaced, and
    /// no entry is written twice unless it was removed in between.
    pub(crate) fn writes(&mut self, id: NodeId, write: &LogWrite) {
        let history = self.history.entry(id).or_default();
        if let Some(snapshot) = &write.snapshot {
            let known = self.committed.get(&snapshot.last.index);
            if let Some((known, _)) = known {
                assert_eq!(*known, snapshot.last, "a snapshot contains committed entries only");
            }
            history.base = snapshot.last;
            history.log.clear();
            history.kept = snapshot.last.index;
        }
        let Some(first) = write.entries.first() else { return };
        assert!(first.index > history.kept, "node {id} writes {} twice", first.id());
        for (index, dropped) in history.log.split_off(&first.index) {
            let committed = self.committed.get(&index).map(|(id, _)| *id);
            assert!(committed != Some(dropped), "node {id} takes back {dropped}");
        }
        for entry in &write.entries {
            let before = history.last();
            assert_eq!(before.index.next(), entry.index, "node {id} writes a gap");
            history.log.insert(entry.index, entry.id());
            let new = (before, entry.payload.clone());
            let old = self.entries.entry(entry.id()).or_insert_with(|| new.clone());
            assert_eq!(*old, new, "log matching at {} on node {id}", entry.id());
        }
        history.kept = history.last().index;
    }

    /// Checks a message that is sent: the state it depends on is durable.
    pub(crate) fn leaves(&mut self, message: &Message, sender: &Peer) {
        let Message { from, to, term, body } = message;
        let hard = sender.store.hard_state();
        let voted = match body {
            Body::VoteReply { granted: true } => Some(to),
            Body::Vote { .. } => Some(from),
            _ => None,
        };
        if let Some(candidate) = voted {
            let durable = hard.term > *term || (hard.term, hard.vote) == (*term, Some(*candidate));
            assert!(durable, "the vote of {from} for {candidate} in term {term}: {hard:?}");
            let first = self.votes.entry((*from, *term)).or_insert(*candidate);
            assert_eq!(first, candidate, "node {from} votes twice in term {term}");
        }
        if let Body::AppendAccepted { matched, .. } = body {
            assert!(hard.term >= *term, "node {from} acknowledges in term {term}, not durable");
            let is_held = holds(sender, *matched);
            let was_committed = self.committed.get(&matched.index).map(|(id, _)| id);
            let is_held = is_held || was_committed == Some(matched);
            assert!(is_held, "node {from} acknowledges {matched}, which is not durable");
        }
    }

    /// Checks a node after an event.
    pub(crate) fn check_node(&mut self, peers: &BTreeMap<NodeId, Peer>, id: NodeId) {
        let peer = &peers[&id];
        let Some(node) = peer.node.as_ref() else { return };
        let term = node.term();
        let commit = node.commit();
        let applied = node.applied();
        let durable_term = peer.store.hard_state().term;
        let history = self.history.entry(id).or_default();
        assert!(term >= history.term, "the term of node {id} falls to {term}");
        assert!(durable_term >= history.durable_term, "the durable term of node {id} falls");
        assert!(commit >= history.commit, "the commit of node {id} falls to {commit}");
        assert!(applied >= history.applied, "the applied index of node {id} falls to {applied}");
        assert!(applied <= commit, "node {id} applied {applied} above its commit {commit}");
        assert!(commit <= node.last_index(), "node {id} commits beyond its log");
        history.term = term;
        history.commit = commit;
        history.applied = applied;
        history.durable_term = durable_term;
        history.truncate_kept(node);
        let led = std::mem::replace(&mut history.led, node.is_leader().then_some(term));
        if node.is_leader() {
            let first = self.leaders.entry(term).or_insert(id);
            assert_eq!(*first, id, "election safety: two leaders in term {term}");
            if led != Some(term) {
                self.leader_completeness(id, node);
            }
            self.one_pending_change(id, node);
        }
        self.commits(peers, id, node);
    }

    /// §5.4: a leader has all entries committed in earlier terms.
    fn leader_completeness(&self, id: NodeId, node: &Node) {
        let older = self.committed.iter().rev().find(|(_, (_, found))| *found < node.term());
        let Some((index, (committed, _))) = older else { return };
        let held = term_at(node, &self.history[&id], *index);
        assert!(
            held.is_none_or(|held| held == committed.term) && node.last_index() >= *index,
            "leader completeness: node {id} leads term {} without {committed}",
            node.term()
        );
    }

    fn one_pending_change(&self, id: NodeId, node: &Node) {
        let from = self.committed().next();
        let pending = self.history[&id].log.range(from..).filter(|(_, entry)| {
            matches!(self.entries.get(entry), Some((_, Payload::Membership(_))))
        });
        assert!(pending.count() <= 1, "two changes in progress on leader {id} in {}", node.term());
    }

    /// §5.4: committed entries are never lost, and a quorum has them durably when they are
    /// committed.
    fn commits(&mut self, peers: &BTreeMap<NodeId, Peer>, id: NodeId, node: &Node) {
        let known = self.committed();
        let commit = node.commit();
        let history = &self.history[&id];
        if let Some(term) = term_at(node, history, commit)
            && let Some((old, _)) = self.committed.get(&commit)
        {
            assert_eq!(old.term, term, "node {id} commits another entry at {commit}");
        }
        if commit <= known {
            return;
        }
        for index in known.next().0..=commit.0 {
            let Some(term) = term_at(node, history, Index(index)) else { continue };
            let entry = EntryId::new(term, Index(index));
            self.committed.insert(Index(index), (entry, node.term()));
        }
        if commit <= peers[&id].flushed.applied {
            // Start of the group's log.
            return;
        }
        let Some((newest, _)) = self.committed.get(&commit) else { return };
        let holders = |id: &NodeId| peers.get(id).is_some_and(|peer| holds(peer, *newest));
        let is_quorum = |half: &[NodeId]| {
            half.is_empty() || half.iter().filter(|id| holders(id)).count() > half.len() / 2
        };
        let members: &Membership = node.membership();
        assert!(
            is_quorum(members.voters()) && is_quorum(members.outgoing()),
            "node {id}, {:?} of term {}, commits {newest} without a durable quorum of {members:?}",
            node.role(),
            node.term()
        );
        assert!(
            node.role() != RoleName::Leader || newest.term == node.term(),
            "leader {id} of term {} commits {newest} by counting (§5.4.2)",
            node.term()
        );
    }

    /// Records an applied entry: State Machine Safety (§5.4.3).
    pub(crate) fn applies(&mut self, id: NodeId, entry: &Entry, state: State) {
        if let Some((committed, _)) = self.committed.get(&entry.index) {
            assert_eq!(*committed, entry.id(), "node {id} applies an uncommitted entry");
        }
        self.state(id, state);
    }

    /// Records the state of a node, after an entry or from a snapshot.
    pub(crate) fn state(&mut self, id: NodeId, state: State) {
        let known = self.states.entry(state.applied).or_insert(state);
        assert_eq!(*known, state, "state machine safety at {} on node {id}", state.applied);
    }

    /// Records the start of a read.
    pub(crate) fn asks(&mut self, context: Bytes) {
        self.reads.insert(context, self.committed());
    }

    /// Checks a confirmed read: it sees everything committed before the request.
    pub(crate) fn confirms(&mut self, id: NodeId, context: &Bytes, index: Index) {
        let expected = self.reads[context];
        assert!(
            index >= expected,
            "node {id} reads at {index}, but {expected} was committed before"
        );
        self.reads_checked += 1;
    }

    /// Checks a read under a lease.
    pub(crate) fn leases(&mut self, id: NodeId, index: Index) {
        let committed = self.committed();
        assert!(index >= committed, "node {id} reads at {index} in its lease, not {committed}");
        self.leases_checked += 1;
    }
}

fn term_at(node: &Node, history: &NodeHistory, index: Index) -> Option<Term> {
    node.term_at(index).or_else(|| history.id_at(index).map(|id| id.term))
}

/// True if an entry is durable on a node, in its log or in its state machine.
fn holds(peer: &Peer, entry: EntryId) -> bool {
    let store = &peer.store;
    entry.index < store.first_index().previous() || store.term(entry.index) == Ok(entry.term)
}
