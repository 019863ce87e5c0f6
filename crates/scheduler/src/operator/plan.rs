//! Plans for a region, and their translation into steps.

use std::iter::once;

use kiva_base::{Moment, Peer, PeerId, PeerRole, RegionId, StoreId};

use super::{Operator, OperatorOrigin, OperatorStep};
use crate::cluster::{ClusterView, PeerHealth};
use crate::flaw::SchedulerFlaw;
use crate::isolation::{IsolationCheck, Weakening};
use crate::regions::{RegionHeartbeat, RegionMap};

/// Id of the new peer of a plan that is only checked.
const PLANNED_PEER: Option<PeerId> = PeerId::new(u64::MAX);

/// Desired change of a region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OperatorPlan {
    /// Add a voter on this store.
    AddPeer(StoreId),
    /// Add a learner on this store.
    AddLearner(StoreId),
    /// Promote a learner to voter.
    Promote(Peer),
    /// Replace a voter with an existing learner.
    SwapLearner {
        /// Learner to promote.
        new: Peer,
        /// Voter to remove.
        old: Peer,
    },
    /// Replace a peer with a new one on another store.
    ReplacePeer {
        /// Peer to remove.
        old: Peer,
        /// Store of the new peer.
        store: StoreId,
    },
    /// Replace the leader's peer with a new one on another store, which becomes the leader.
    MoveLeader {
        /// Voter to remove.
        old: Peer,
        /// Store of the new leader.
        store: StoreId,
    },
    /// Remove a peer.
    RemovePeer(Peer),
    /// Transfer leadership to this voter.
    TransferLeader(Peer),
    /// Merge the region into this neighbour.
    Merge(RegionId),
    /// Split the region at the boundaries of placement rules.
    Split,
    /// Place the region as part of a group that is scattered over the stores.
    Scatter {
        /// Voter to remove, and the store of its replacement.
        moved: Option<(Peer, StoreId)>,
        /// Store that will lead the region; not that of the removed voter.
        leader: StoreId,
    },
}

/// Operator that an administrator requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ManualOperator {
    /// Kind of change.
    pub kind: ManualOperatorKind,
    /// Region to change.
    pub region: u64,
    /// Store to change the region on.
    pub store: u64,
}

/// Kind of a manual operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ManualOperatorKind {
    /// Transfer leadership to the region's peer on the store.
    TransferLeader,
    /// Add a voter on the store. It replaces the closest one if both together would weaken the
    /// region.
    AddPeer,
    /// Remove the peer on the store. It is replaced first if the region would be weaker without.
    RemovePeer,
    /// Merge the region into this one; the store is ignored.
    MergeInto(u64),
}

/// Reason why an operator is not possible.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidOperator {
    /// The region does not exist, or its leader has not reported yet.
    #[error("region {0} is unknown, or its leader has not sent a heartbeat yet")]
    RegionNotFound(u64),
    /// Another manual operator is running.
    #[error("region {0} already has a running operator")]
    AlreadyRunning(u64),
    /// The store already has a peer of the region, and two would fail together.
    #[error("store {store} has a peer of region {region} already")]
    PeerExists {
        /// Region of the request.
        region: u64,
        /// Store of the request.
        store: u64,
    },
    /// The store has no peer of the region.
    #[error("store {store} has no peer of region {region}")]
    NoPeer {
        /// Region of the request.
        region: u64,
        /// Store of the request.
        store: u64,
    },
    /// The store is unknown, not up, full or slow.
    #[error("store {0} cannot take another peer now")]
    StoreUnavailable(u64),
    /// The peer is a learner, has not caught up, or does not respond.
    #[error("the peer of region {region} on store {store} cannot lead now")]
    CannotLead {
        /// Region of the request.
        region: u64,
        /// Store of the request.
        store: u64,
    },
    /// Only adjacent regions can be merged.
    #[error("regions {region} and {other} are not adjacent")]
    NotAdjacent {
        /// Region to merge.
        region: u64,
        /// Target region.
        other: u64,
    },
    /// A merge moves no data, so both regions need peers on the same stores.
    #[error(
        "regions {region} and {other} do not have their peers on the same stores: move them with \
         add-peer and remove-peer first"
    )]
    DifferentStores {
        /// Region to merge.
        region: u64,
        /// Target region.
        other: u64,
    },
    /// Rules apply only to regions that they cover entirely.
    #[error("a placement rule starts or ends within regions {region} and {other}: remove it first")]
    RuleBoundary {
        /// Region to merge.
        region: u64,
        /// Target region.
        other: u64,
    },
    /// A voter on the store would weaken the region, also in place of another one.
    #[error(
        "region {region} cannot have a voter on store {store}: {reason}. Choose a store in another \
         location, or one with the labels of the store that it is to replace"
    )]
    WeakeningAddition {
        /// Region of the request.
        region: u64,
        /// Store of the request.
        store: u64,
        /// Loss that the voter would cause.
        reason: Weakening,
    },
    /// The region would be weaker without the voter, and no store is as good.
    #[error(
        "region {region} needs its voter on store {store}: without it, {reason}. No other store \
         can take its place: add a store with the same labels, or stop store {store} first"
    )]
    WeakeningRemoval {
        /// Region of the request.
        region: u64,
        /// Store of the request.
        store: u64,
        /// Loss that the removal would cause.
        reason: Weakening,
    },
    /// The remaining peers would not have a reliable majority.
    #[error("without its peer on store {store} region {region} would have no majority")]
    NoMajority {
        /// Region of the request.
        region: u64,
        /// Store of the request.
        store: u64,
    },
}

impl OperatorPlan {
    /// Turns a request into a plan for the current state of the region.
    pub fn from_manual(
        request: ManualOperator,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
        regions: &RegionMap,
    ) -> Result<Self, InvalidOperator> {
        let ManualOperator { kind, region, store } = request;
        let id = StoreId::new(store);
        let peer = id.and_then(|id| report.region.peer_on(id));
        match kind {
            ManualOperatorKind::AddPeer => {
                if peer.is_some() {
                    return Err(InvalidOperator::PeerExists { region, store });
                }
                let known = id.and_then(|id| Some((id, cluster.stores.get(&id)?)));
                match known {
                    Some((id, condition)) if condition.can_accept_peer() => {
                        Self::manual_addition(id, report, cluster).map_err(|reason| {
                            InvalidOperator::WeakeningAddition { region, store, reason }
                        })
                    }
                    _ => Err(InvalidOperator::StoreUnavailable(store)),
                }
            }
            ManualOperatorKind::RemovePeer => {
                let peer = peer.ok_or(InvalidOperator::NoPeer { region, store })?;
                if keeps_majority(report, cluster, &peer, None) {
                    Self::manual_removal(peer, report, cluster).map_err(|reason| {
                        InvalidOperator::WeakeningRemoval { region, store, reason }
                    })
                } else {
                    Err(InvalidOperator::NoMajority { region, store })
                }
            }
            ManualOperatorKind::MergeInto(other) => {
                let target = RegionId::new(other).and_then(|id| regions.by_id(id));
                let target = &target.ok_or(InvalidOperator::RegionNotFound(other))?.region;
                let merged = report.region.range.merge(&target.range);
                let merged = merged.ok_or(InvalidOperator::NotAdjacent { region, other })?;
                if !cluster.rules.split_keys(&merged).is_empty() {
                    return Err(InvalidOperator::RuleBoundary { region, other });
                }
                if report.region.has_same_placement(target) {
                    Ok(Self::Merge(target.id))
                } else {
                    Err(InvalidOperator::DifferentStores { region, other })
                }
            }
            ManualOperatorKind::TransferLeader => {
                let peer = peer.ok_or(InvalidOperator::NoPeer { region, store })?;
                let leads = report.leader.is_some_and(|leader| leader.id == peer.id);
                let counts = peer.role == PeerRole::Voter;
                if leads || (counts && cluster.is_reliable(report, &peer)) {
                    Ok(Self::TransferLeader(peer))
                } else {
                    Err(InvalidOperator::CannotLead { region, store })
                }
            }
        }
    }

    /// Plans a voter on a store. The replica checker would remove a surplus voter right afterwards,
    /// so a replacement has the same result without the weak moment in between.
    fn manual_addition(
        store: StoreId,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
    ) -> Result<Self, Weakening> {
        let addition = Self::AddPeer(store);
        let Err(reason) = addition.check_isolation(report, cluster) else { return Ok(addition) };
        if voters(report).count() < cluster.desired_peers(&report.region).voters {
            return Err(reason);
        }
        let locations = cluster.locations_for(&report.region);
        let replacement = |old: &Peer| Self::ReplacePeer { old: *old, store };
        let replaceable =
            voters(report).filter(|old| replacement(old).keeps_isolation(report, cluster));
        let closest = replaceable.max_by_key(|old| locations.shared_by(store, once(old.store)));
        closest.map(replacement).ok_or(reason)
    }

    /// Plans the removal of a peer. The replica checker would add a missing voter right afterwards,
    /// so here too a replacement has the same result.
    fn manual_removal(
        old: Peer,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
    ) -> Result<Self, Weakening> {
        let removal = Self::RemovePeer(old);
        let Err(reason) = removal.check_isolation(report, cluster) else { return Ok(removal) };
        let store = cluster.select_store(report, Some(&old), old.role);
        let replacement = store.map(|store| Self::ReplacePeer { old, store });
        replacement.filter(|plan| plan.keeps_isolation(report, cluster)).ok_or(reason)
    }

    /// Checks the steps that the plan has now for [isolation](crate::isolation).
    pub fn check_isolation(
        &self,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
    ) -> Result<(), Weakening> {
        let steps = self.steps(report, cluster, PLANNED_PEER).unwrap_or_default();
        IsolationCheck::new(report, cluster).check(&steps)
    }

    /// Returns true if the plan passes [`check_isolation`](Self::check_isolation).
    pub fn keeps_isolation(&self, report: &RegionHeartbeat, cluster: &ClusterView) -> bool {
        self.check_isolation(report, cluster).is_ok()
    }

    /// Name of scatter operators. Some clients wait for operators with this name.
    pub(crate) const SCATTER: &'static str = "scatter-region";

    /// Returns the short name of the plan.
    pub fn description(&self) -> &'static str {
        match self {
            Self::AddPeer(_) => "add-peer",
            Self::AddLearner(_) => "add-learner",
            Self::Promote(_) => "promote-peer",
            Self::SwapLearner { .. } | Self::ReplacePeer { .. } => "replace-peer",
            Self::RemovePeer(_) => "remove-peer",
            Self::TransferLeader(_) => "transfer-leader",
            Self::MoveLeader { .. } => "move-leader",
            Self::Merge(_) => "merge",
            Self::Split => "split",
            Self::Scatter { .. } => Self::SCATTER,
        }
    }

    /// Returns the store of the new peer, which needs an id.
    pub fn receiving_store(&self) -> Option<StoreId> {
        match *self {
            Self::AddPeer(store)
            | Self::AddLearner(store)
            | Self::ReplacePeer { store, .. }
            | Self::MoveLeader { store, .. } => Some(store),
            Self::Scatter { moved, .. } => moved.map(|(_, store)| store),
            _ => None,
        }
    }

    /// Returns the steps for the current state of a region. `new_id` is the id of the new peer, if
    /// there is one. `None` if the plan is not possible now: the new peer has no id, or no other
    /// peer could take over from a leader that is to be removed.
    pub fn steps(
        &self,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
        new_id: Option<PeerId>,
    ) -> Option<Vec<OperatorStep>> {
        let new = |store| new_id.map(|id| Peer { id, store, role: PeerRole::Learner });
        match *self {
            Self::AddPeer(store) => {
                let new = new(store)?;
                // A learner first: as a voter it would count for the majority before it has any
                // data.
                Some(vec![OperatorStep::AddLearner(new), OperatorStep::Promote(voter(new))])
            }
            Self::AddLearner(store) => Some(vec![OperatorStep::AddLearner(new(store)?)]),
            Self::Promote(learner) => Some(vec![OperatorStep::Promote(voter(learner))]),
            Self::TransferLeader(to) => Some(vec![OperatorStep::TransferLeader(to)]),
            Self::Merge(target) => Some(vec![OperatorStep::Merge(target)]),
            Self::Split => Some(vec![OperatorStep::Split { version: report.region.epoch.version }]),
            Self::RemovePeer(old) => {
                let mut steps = Vec::from_iter(evict_leader(report, cluster, old)?);
                steps.push(OperatorStep::Remove(old));
                Some(steps)
            }
            Self::SwapLearner { new, old } => Some(swap_steps(report, cluster, new, old)),
            Self::Scatter { moved, leader } => {
                let mut steps = match moved {
                    Some((old, store)) => {
                        Self::ReplacePeer { old, store }.steps(report, cluster, new_id)?
                    }
                    None => Vec::new(),
                };
                // If the store has no peer yet, the new one will lead.
                let leader = report.region.peer_on(leader).or(new(leader).map(voter))?;
                steps.push(OperatorStep::TransferLeader(leader));
                Some(steps)
            }
            Self::MoveLeader { old, store } => {
                // Four voters for a moment, but one leader transfer instead of two.
                let leads = voter(new(store)?);
                let new = new(store)?;
                let direct = vec![
                    OperatorStep::AddLearner(new),
                    OperatorStep::Promote(leads),
                    OperatorStep::TransferLeader(leads),
                    OperatorStep::Remove(old),
                ];
                if IsolationCheck::new(report, cluster).check(&direct).is_ok() {
                    return Some(direct);
                }
                // Two of the four would be in one zone.
                let mut steps = Self::ReplacePeer { old, store }.steps(report, cluster, new_id)?;
                steps.push(OperatorStep::TransferLeader(leads));
                Some(steps)
            }
            Self::ReplacePeer { old, store } if old.role == PeerRole::Learner => {
                Some(vec![OperatorStep::AddLearner(new(store)?), OperatorStep::Remove(old)])
            }
            Self::ReplacePeer { old, store }
                if cluster.flaws.has(SchedulerFlaw::RemovalBeforeAddition) =>
            {
                let mut steps = Self::RemovePeer(old).steps(report, cluster, None)?;
                steps.extend(Self::AddPeer(store).steps(report, cluster, new_id)?);
                Some(steps)
            }
            Self::ReplacePeer { old, store } => {
                let new = new(store)?;
                let mut steps = vec![OperatorStep::AddLearner(new)];
                steps.extend(swap_steps(report, cluster, new, old));
                Some(steps)
            }
        }
    }

    /// Creates the operator for the plan. `None` if it is not possible now, or would weaken the
    /// region.
    pub fn into_operator(
        self,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
        new_id: Option<PeerId>,
        origin: OperatorOrigin,
        now: Moment,
    ) -> Option<Operator> {
        let steps = self.steps(report, cluster, new_id)?;
        let operator = Operator::new(report, self.description(), origin, steps, now);
        operator.keeps_isolation(report, cluster).then_some(operator)
    }
}

fn voter(peer: Peer) -> Peer {
    Peer { role: PeerRole::Voter, ..peer }
}

fn learner(peer: Peer) -> Peer {
    Peer { role: PeerRole::Learner, ..peer }
}

fn voters(report: &RegionHeartbeat) -> impl Iterator<Item = &Peer> {
    report.region.peers.iter().filter(|peer| peer.role == PeerRole::Voter)
}

/// Returns true if the region can do without `removed`: a majority of the remaining voters,
/// including `new`, is reliable.
pub(crate) fn keeps_majority(
    report: &RegionHeartbeat,
    cluster: &ClusterView,
    removed: &Peer,
    new: Option<&Peer>,
) -> bool {
    let mut count = 0;
    let mut reliable = 0;
    for other in voters(report).filter(|other| other.id != removed.id).chain(new) {
        count += 1;
        reliable += usize::from(cluster.is_reliable(report, other));
    }
    // Removing a learner never affects the majority.
    removed.role == PeerRole::Learner && new.is_none() || reliable > count / 2
}

/// Returns the steps that replace a voter with a learner. If no other peer could lead in the
/// meantime, the learner is promoted first and becomes the leader.
fn swap_steps(
    report: &RegionHeartbeat,
    cluster: &ClusterView,
    new: Peer,
    old: Peer,
) -> Vec<OperatorStep> {
    match evict_leader(report, cluster, old) {
        Some(evict) => {
            // One joint change, so that the region never has a voter more or less than before.
            let swap = OperatorStep::Swap { promoted: voter(new), demoted: learner(old) };
            evict.into_iter().chain([swap, OperatorStep::Remove(learner(old))]).collect()
        }
        None => vec![
            OperatorStep::Promote(voter(new)),
            OperatorStep::EvictLeader { from: old, to: voter(new) },
            OperatorStep::Remove(old),
        ],
    }
}

/// Returns the step that makes sure that `old` does not lead, if it could. `None` if it leads and
/// no other peer could take over.
fn evict_leader(
    report: &RegionHeartbeat,
    cluster: &ClusterView,
    old: Peer,
) -> Option<Option<OperatorStep>> {
    let leads = |peer: &Peer| report.leader.is_some_and(|leader| leader.id == peer.id);
    let can_lead =
        matches!(cluster.peer_health(report, &old), PeerHealth::Healthy | PeerHealth::Offline);
    // A follower that could lead gets the step too: it may be elected before its removal.
    if !leads(&old) && (old.role == PeerRole::Learner || !can_lead) {
        return Some(None);
    }
    // A current leader is preferred, for which the step is done without a transfer.
    let successor = voters(report)
        .filter(|peer| peer.id != old.id && cluster.is_reliable(report, peer))
        .max_by_key(|peer| {
            let candidate = cluster.candidate(report, peer.store);
            candidate.map(|it| (it.can_lead(), leads(peer), std::cmp::Reverse(it.rank())))
        })?;
    Some(Some(OperatorStep::EvictLeader { from: old, to: *successor }))
}
