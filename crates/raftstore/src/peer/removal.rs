//! Removal of peers: disclosure of the commit index, and the destruction of removed peers.
//!
//! Three rules protect the others from acting on a commit index too early:
//!
//! - **A follower never applies an entry before its leader.** A leader serves reads under its lease
//!   from its applied state, and a follower serves replica reads from its own. If the follower were
//!   ahead, its reader would see a write that the next reader at the leader does not. A leader with
//!   a slow disk lags behind its own commit index, because it applies only entries that are durable
//!   locally.
//! - **No peer is destroyed before its removal is durable.** The commit index is not synced by
//!   itself. If the last other voter destroyed itself and the leader then lost power, the leader
//!   would restart in a group whose second vote is gone forever. So a removal is disclosed once the
//!   commit index is durable on the leader; then the removed peer is notified directly.
//! - **A removed peer stays until it is notified.** It may be the only one that knows of the
//!   change, such as a leader removed by joint consensus: it discloses the commit index and votes
//!   in the old configuration until a member of the new one tells it to go.

use std::collections::VecDeque;

use kiva_base::Peer;
use kiva_raft::{Body, Index, Message};

use super::{PeerFsm, PeerPhase};
use crate::flaw::StoreFlaw;
use crate::message::{AfterSync, Outbox};
use crate::meta::node_id;
use crate::options::Options;
use crate::transport::{Content, Envelope};

/// Removed peers to be notified, and delayed read replies.
///
/// Hot fields come last.
#[derive(Default)]
#[repr(C)]
pub(super) struct Removals {
    /// Removed peers that are not notified yet, by the index of their removal.
    pending: VecDeque<(Index, Vec<Peer>)>,
    is_saving: bool,
    /// True after a membership change. An idle group would never save its commit index, and a
    /// restarted peer would not count the vote of a new voter.
    has_unsaved_change: bool,
    /// Tick at which a removed peer sends its commit index again.
    next_announcement_at: u64,
    /// Replies to follower reads that would disclose the commit index too early.
    held_replies: Vec<Message>,
}

impl Removals {
    pub(super) fn are_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Adds the peers that the entry at `index` removed.
    pub(super) fn add(&mut self, index: Index, removed: Vec<Peer>) {
        self.has_unsaved_change = true;
        if !removed.is_empty() {
            self.pending.push_back((index, removed));
        }
    }
}

impl PeerFsm {
    /// Returns true if every removal applied here is durable. Only then may nonmembers be told that
    /// they were removed, and the scheduler be told the remaining members. Voters only: the
    /// knowledge of a learner wins no election.
    pub(crate) fn are_removals_durable(&self) -> bool {
        self.removals.pending.is_empty() && self.is_voter()
    }

    fn is_voter(&self) -> bool {
        self.node.membership().is_voter(self.node.id())
    }

    /// Lowers the commit index of a leader's message to the index that followers may know. Holds
    /// back a read reply above it.
    pub(super) fn cap_commit_index(&mut self, mut message: Message) -> Option<Message> {
        if !self.node.is_leader() || self.flaws.has(StoreFlaw::FollowerAppliesAhead) {
            return Some(message);
        }
        let bound = self.disclosed_commit();
        match &mut message.body {
            Body::Append { commit, .. } | Body::Heartbeat { commit, .. } => {
                *commit = (*commit).min(bound);
            }
            Body::ReadConfirmed { index, .. } if *index > bound => {
                self.removals.held_replies.push(message);
                return None;
            }
            _ => {}
        }
        Some(message)
    }

    /// Returns the commit index that followers may know.
    fn disclosed_commit(&self) -> Index {
        let applied = self.hot.state.applied.index;
        let removed = self.removals.pending.front();
        removed.map_or(applied, |(index, _)| index.previous().min(applied))
    }

    /// Sends the replies that need not be held back any longer.
    pub(super) fn send_held_replies(&mut self, out: &mut Outbox) {
        if self.removals.held_replies.is_empty() {
            return;
        }
        let bound = self.disclosed_commit();
        let is_due = |message: &mut Message| match &message.body {
            Body::ReadConfirmed { index, .. } => *index <= bound,
            _ => true,
        };
        let due: Vec<_> = self.removals.held_replies.extract_if(.., is_due).collect();
        if !due.is_empty() {
            // Followers need the commit index, too, before they can serve the reads.
            self.node.announce_commit();
            self.send(due, out);
        }
    }

    /// Saves the commit index after a membership change.
    pub(super) fn save_commit_index(&mut self, out: &mut Outbox) {
        let is_waiting = (self.removals.has_unsaved_change || self.removals.are_pending())
            && !self.removals.is_saving;
        if !is_waiting || matches!(self.hot.phase, PeerPhase::InstallingSnapshot(_)) {
            return;
        }
        self.removals.has_unsaved_change = false;
        // The node has no pending writes at the end of an iteration, so this differs from the log
        // in the commit index only.
        let hard_state = self.node.status().hard_state;
        if self.flaws.has(StoreFlaw::RemovalSentBeforeCommitSaved) {
            return self.on_commit_saved(hard_state.commit, out);
        }
        self.removals.is_saving = true;
        out.log.save_hard_state(self.region, hard_state);
        let region = self.region;
        let peer = self.peer;
        let commit = hard_state.commit;
        out.after_sync.push(AfterSync::Commit { region, peer, commit });
    }

    /// Makes a removed peer send its commit index to the others; a member that knows of the removal
    /// replies.
    pub(super) fn announce_commit_when_removed(&mut self, options: &Options, out: &mut Outbox) {
        if !self.is_removed() || self.clock.ticks < self.removals.next_announcement_at {
            return;
        }
        self.removals.next_announcement_at = self.clock.ticks + u64::from(options.election_ticks);
        self.send_committed(out);
    }

    /// Sends every known member the last entry that this peer knows to be committed. A member that
    /// knows more replies that the peer was removed, or that its region has merged into another
    /// one.
    pub(crate) fn send_committed(&self, out: &mut Outbox) {
        let Some(record) = self.record.clone() else { return };
        let epoch = self.epoch();
        for to in record.region.peers.iter().filter(|to| to.id != self.peer.id) {
            let message = Message {
                from: node_id(self.peer.id),
                to: node_id(to.id),
                term: self.node.term(),
                body: Body::Committed { last: self.hot.state.applied },
            };
            let content = Content::Raft(message);
            let envelope = Envelope::new(self.region, self.peer, *to, epoch, content);
            out.envelopes.push((to.store, envelope));
        }
    }

    /// Notifies the peers whose removal is durable, now that the commit index is saved up to
    /// `commit`.
    pub(crate) fn on_commit_saved(&mut self, commit: Index, out: &mut Outbox) {
        if self.is_destroying() {
            return;
        }
        self.removals.is_saving = false;
        let epoch = self.epoch();
        while let Some((_, removed)) =
            self.removals.pending.pop_front_if(|(index, _)| *index <= commit)
        {
            for to in removed.into_iter().filter(|_| self.is_voter()) {
                let notice = Envelope::new(self.region, self.peer, to, epoch, Content::Removed);
                out.envelopes.push((to.store, notice));
            }
        }
        self.node.announce_commit();
        self.send_held_replies(out);
    }
}
