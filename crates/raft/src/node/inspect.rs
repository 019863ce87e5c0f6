//! Read-only access to a node.

use super::Node;
use crate::id::{Index, NodeId, Term};
use crate::membership::Membership;
use crate::progress::Progress;
use crate::role::Role;
use crate::role::leader::Leader;
use crate::status::{ProgressStatus, RoleName, Status};

impl Node {
    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.state.id()
    }

    /// Returns the role of this node.
    pub fn role(&self) -> RoleName {
        self.role.name()
    }

    /// True if this node is the leader, as far as it knows.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns the leader of this term, if known.
    pub fn leader(&self) -> Option<NodeId> {
        self.state.leader
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        self.state.term
    }

    /// Returns the commit index.
    pub fn commit(&self) -> Index {
        self.state.log.commit()
    }

    /// Returns the applied index reported by the driver.
    pub fn applied(&self) -> Index {
        self.state.log.applied()
    }

    /// True if the log has entries that are not applied here, or that an active follower lacks.
    pub fn has_entries_in_flight(&self) -> bool {
        let replicated = match &self.role {
            Role::Leader(leader) => leader.first_needed(&self.state.config),
            _ => Index::MAX,
        };
        replicated.min(self.applied()) < self.state.log.last().index
    }

    /// Returns the last index that is durable on this node.
    pub fn durable(&self) -> Index {
        self.state.log.durable()
    }

    /// Returns the last index of the log.
    pub fn last_index(&self) -> Index {
        self.state.log.last().index
    }

    /// Returns the term of the entry at `index`, if known.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.state.log.term(index).ok()
    }

    /// True if a snapshot has replaced the entry at `index`. The members are then those of the
    /// snapshot.
    pub fn is_overtaken(&self, index: Index) -> bool {
        index <= self.state.log.restored()
    }

    /// Returns the members, as of the last applied change.
    pub fn membership(&self) -> &Membership {
        &self.state.membership
    }

    /// True if this node is the leader and a leadership transfer is in progress.
    pub fn is_handing_over(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.transfer_target().is_some())
    }

    /// True if the timers are stopped.
    pub fn is_quiescent(&self) -> bool {
        self.is_quiescent
    }

    /// Returns the status of the node.
    pub fn status(&self) -> Status {
        let state = &self.state;
        let leader = match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        };
        Status {
            id: state.id(),
            role: self.role.name(),
            leader: state.leader,
            hard_state: state.hard_state(),
            applied: state.log.applied(),
            handed_out: state.log.handed_out(),
            durable: state.log.durable(),
            first: state.log.first(),
            last: state.log.last().index,
            membership: state.membership.clone(),
            progress: leader.map(|leader| self.progress_of(leader)).unwrap_or_default(),
            transfer: leader.and_then(|leader| leader.transfer_target()),
            uncommitted_bytes: leader.map_or(0, |leader| leader.uncommitted_bytes()),
            reads_waiting: leader.map_or(0, |leader| leader.reads_waiting()),
            is_quiescent: self.is_quiescent,
            log_fault: state.log.fault,
            counters: state.counters,
        }
    }

    fn progress_of(&self, leader: &Leader) -> Vec<ProgressStatus> {
        let show = |progress: &Progress| {
            let is_self = progress.id == self.state.id();
            let (matched, next) = if is_self {
                (self.state.log.durable(), self.state.log.last().index.next())
            } else {
                (progress.matched, progress.next)
            };
            ProgressStatus {
                id: progress.id,
                matched,
                next,
                state: progress.state,
                is_learner: !progress.joint_role.is_voter(),
                is_active: progress.is_active(&self.state.config) || is_self,
                silence: if is_self { 0 } else { progress.silent_ticks },
                inflight: progress.inflights.count(),
            }
        };
        leader.progress().iter().map(show).collect()
    }
}
