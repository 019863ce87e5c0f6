//! Steps of operators.
//!
//! Only heartbeats show that a step is done, not whether it was sent or acknowledged: messages get
//! lost, leaders change, and the same change may have another cause.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Epoch, Peer, PeerId, PeerRole, Region, RegionId, StoreId};

use super::keeps_majority;
use crate::cluster::ClusterView;
use crate::limits::{CHANGE_TIMEOUT, COPY_TIMEOUT, RESEND_FAST, RESEND_SLOW, TRANSFER_TIMEOUT};
use crate::regions::{RegionHeartbeat, RegionMap};

/// Single step of an operator. Peers have the role that they will get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OperatorStep {
    /// Add a learner, which receives the log. Done when it has caught up.
    AddLearner(Peer),
    /// Promote a learner to voter.
    Promote(Peer),
    /// Promote a learner and demote a voter atomically, by joint consensus.
    Swap {
        /// Learner to promote.
        promoted: Peer,
        /// Voter to demote.
        demoted: Peer,
    },
    /// Remove a peer.
    Remove(Peer),
    /// Transfer leadership to this voter.
    TransferLeader(Peer),
    /// Merge the region into this neighbour. Done when the region no longer exists.
    Merge(RegionId),
    /// Split the region at the boundaries of placement rules. Done when its version is above this
    /// one.
    Split {
        /// Version of the region before the split.
        version: u64,
    },
    /// Make sure that this peer does not lead, so that it can be removed.
    EvictLeader {
        /// Peer that should not lead.
        from: Peer,
        /// Preferred new leader.
        to: Peer,
    },
}

/// Action that a region leader should take.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Change the peers of the region, by joint consensus if there are several changes.
    ChangePeers(Vec<ChangePeer>),
    /// Transfer leadership to this voter.
    TransferLeader(Peer),
    /// Split the region at these encoded keys.
    Split(Vec<Bytes>),
    /// Merge the region into this neighbour.
    Merge(Box<Region>),
}

/// Change of one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangePeer {
    /// Add the peer, or change its role.
    Put(Peer),
    /// Remove the peer.
    Remove(Peer),
}

/// Instruction for the leader of a region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Instruction {
    /// Region to change.
    pub region: RegionId,
    /// Epoch that the decision is based on. A leader with another `conf_ver` ignores the
    /// instruction.
    pub epoch: Epoch,
    /// Recipient. Other peers ignore the instruction.
    pub leader: Peer,
    /// Action to take.
    pub action: Action,
}

impl OperatorStep {
    /// Returns true if the heartbeat shows the effect of the step.
    pub fn is_done(&self, report: &RegionHeartbeat) -> bool {
        let role = |peer: &Peer| role(report, peer.id);
        match self {
            Self::AddLearner(peer) => role(peer).is_some() && !report.is_pending(peer.id),
            Self::Promote(peer) => role(peer) == Some(PeerRole::Voter) && !report.is_joint,
            Self::Swap { promoted, demoted } => {
                role(promoted) == Some(PeerRole::Voter)
                    && role(demoted) != Some(PeerRole::Voter)
                    && !report.is_joint
            }
            Self::Remove(peer) => role(peer).is_none() && !report.is_joint,
            Self::Merge(_) => false,
            Self::Split { version } => report.region.epoch.version > *version,
            Self::TransferLeader(peer) => leads(report, peer.id),
            Self::EvictLeader { from, .. } => report.leader.is_some() && !leads(report, from.id),
        }
    }

    /// Returns true if the step is still possible, given a heartbeat that does not show its effect.
    pub fn is_possible(&self, report: &RegionHeartbeat) -> bool {
        let role = |peer: &Peer| role(report, peer.id);
        match self {
            Self::AddLearner(peer) => {
                report.region.peer_on(peer.store).is_none_or(|other| other.id == peer.id)
            }
            Self::Promote(peer) => role(peer).is_some(),
            Self::Swap { promoted, demoted } => role(promoted).is_some() && role(demoted).is_some(),
            Self::Remove(peer) => {
                let voter = |other: &&Peer| other.id != peer.id && other.role == PeerRole::Voter;
                report.region.peers.iter().any(|other| voter(&other))
            }
            Self::Merge(_) | Self::Split { .. } => true,
            Self::TransferLeader(peer) | Self::EvictLeader { to: peer, .. } => {
                role(peer) == Some(PeerRole::Voter)
            }
        }
    }

    /// Returns the action for the leader; `None` if the leader is already executing the step.
    pub fn action(
        &self,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
        regions: &RegionMap,
    ) -> Option<Action> {
        let role = |peer: &Peer| role(report, peer.id);
        let is_running = match self {
            Self::AddLearner(peer) => role(peer).is_some(),
            // Both are voters until the joint configuration is left.
            Self::Swap { promoted, .. } => role(promoted) == Some(PeerRole::Voter),
            _ => false,
        };
        if is_running || report.is_joint {
            return None;
        }
        Some(match *self {
            Self::AddLearner(peer) | Self::Promote(peer) => {
                Action::ChangePeers(vec![ChangePeer::Put(peer)])
            }
            Self::Swap { promoted, demoted } => {
                Action::ChangePeers(vec![ChangePeer::Put(promoted), ChangePeer::Put(demoted)])
            }
            Self::Remove(peer) => Action::ChangePeers(vec![ChangePeer::Remove(peer)]),
            Self::Split { .. } => Action::Split(cluster.rules.split_keys(&report.region.range)),
            Self::Merge(target) => Action::Merge(Box::new(regions.by_id(target)?.region.clone())),
            Self::TransferLeader(peer) | Self::EvictLeader { to: peer, .. } => {
                Action::TransferLeader(peer)
            }
        })
    }

    /// Returns the maximum increase of `conf_ver`: one per peer, and as much again on leaving a
    /// joint configuration.
    pub fn conf_changes(&self) -> u64 {
        match self {
            // A merge that is rolled back raises it once more.
            Self::AddLearner(_) | Self::Promote(_) | Self::Remove(_) | Self::Merge(_) => 1,
            Self::Swap { .. } => 4,
            Self::TransferLeader(_) | Self::EvictLeader { .. } | Self::Split { .. } => 0,
        }
    }

    /// Returns the peer that is or will become a voter through this step.
    pub fn added_voter(&self) -> Option<&Peer> {
        match self {
            Self::AddLearner(peer) | Self::Promote(peer) => Some(peer),
            Self::Swap { promoted, .. } => Some(promoted),
            _ => None,
        }
    }

    /// Returns true if the region keeps a reliable majority after this step, as far as is known
    /// now.
    pub fn is_safe(&self, report: &RegionHeartbeat, cluster: &ClusterView) -> bool {
        match self {
            // An additional voter that does not respond reduces the number of tolerated failures.
            Self::Promote(peer) => cluster.is_reliable(report, peer),
            Self::Remove(peer) => keeps_majority(report, cluster, peer, None),
            Self::Swap { promoted, demoted } => {
                keeps_majority(report, cluster, demoted, Some(promoted))
            }
            _ => true,
        }
    }

    /// Returns the store that receives data.
    pub fn receiving_store(&self) -> Option<StoreId> {
        match self {
            Self::AddLearner(peer) => Some(peer.store),
            _ => None,
        }
    }

    /// Returns the time after which the step has failed.
    pub fn timeout(&self, report: &RegionHeartbeat) -> Duration {
        match self {
            // A region with a silent peer may need a repair, which waits for this operator.
            Self::AddLearner(peer) if report.is_pending(peer.id) && report.down.is_empty() => {
                COPY_TIMEOUT
            }
            Self::AddLearner(_) | Self::Promote(_) | Self::Swap { .. } | Self::Remove(_) => {
                CHANGE_TIMEOUT
            }
            _ => TRANSFER_TIMEOUT,
        }
    }

    /// Returns the time after which the instruction is sent again.
    pub fn resend_after(&self) -> Duration {
        match self {
            Self::AddLearner(_) | Self::Remove(_) => RESEND_SLOW,
            _ => RESEND_FAST,
        }
    }
}

/// Returns the role of a peer; `None` if the region has no such peer.
fn role(report: &RegionHeartbeat, peer: PeerId) -> Option<PeerRole> {
    report.region.peers.iter().find(|other| other.id == peer).map(|other| other.role)
}

fn leads(report: &RegionHeartbeat, peer: PeerId) -> bool {
    report.leader.is_some_and(|leader| leader.id == peer)
}

/// Prints peers as `peer@store`.
impl fmt::Display for OperatorStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = |peer: &Peer| format!("{}@{}", peer.id, peer.store);
        match self {
            Self::AddLearner(peer) => write!(f, "add learner {}", at(peer)),
            Self::Promote(peer) => write!(f, "promote {}", at(peer)),
            Self::Swap { promoted, demoted } => {
                write!(f, "promote {} and demote {}", at(promoted), at(demoted))
            }
            Self::Remove(peer) => write!(f, "remove {}", at(peer)),
            Self::Merge(target) => write!(f, "merge into region {target}"),
            Self::Split { .. } => f.write_str("split at the boundaries of rules"),
            Self::TransferLeader(peer) => write!(f, "transfer leader to {}", at(peer)),
            Self::EvictLeader { from, to } => {
                write!(f, "if {} leads, transfer leader to {}", at(from), at(to))
            }
        }
    }
}
