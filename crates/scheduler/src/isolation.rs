//! The check that every operator passes: no step leaves a region less isolated.
//!
//! The isolation of a region counts the voters that work now. Learners have no vote, and do not
//! count. A joint configuration needs a majority of the old voters and of the new ones, so it is as
//! isolated as the weaker of the two. With zones a, b and c:
//!
//! ```text
//!   a b c ── swap ─────▶ a b c     passes: any zone may fail before, during and after the step
//!   a b c ── swap ─────▶ a b b     refused
//!   a b c ── promote ──▶ a a b c   refused: zone a has half of the votes
//!   a b † ── swap ─────▶ a b b     passes: a voter that does not work protects nothing
//! ```
//!
//! An administrator can demand a change that has no harmless way: another number of voters, or the
//! removal of a store. Such a step passes if no other choice of store would be better. A store that
//! is disconnected or slow counts as a choice, so the step waits for it. No step may cost a voter
//! that a placement rule demands.

use kiva_base::{PeerRole, StoreId};

use crate::cluster::{ClusterView, Locations};
use crate::flaw::SchedulerFlaw;
use crate::operator::OperatorStep;
use crate::regions::RegionHeartbeat;
use crate::store::StoreState;

/// Reason why a step is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Weakening {
    /// A placement rule would lose a voter.
    #[error("fewer voters would satisfy the placement rules")]
    Rules,
    /// Fewer failures at the level of this location label would cost the majority or the data.
    #[error("the loss of a {0} could do more harm")]
    Location(String),
}

/// Quality of the places of a region's voters. Greater is better: rules come first, because an
/// administrator has asked for them, and then the location levels from the outermost.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct RegionIsolation {
    /// Number of voters that placement rules demand where they are.
    filled_slots: usize,
    levels: Vec<LevelIsolation>,
}

/// Isolation among the failure domains of one level, such as the zones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct LevelIsolation {
    /// Number of domains, whichever they are, that can fail without costing the majority.
    tolerated: usize,
    /// Number of domains that have the data.
    domains: usize,
}

/// Judge of the changes of one region.
pub(crate) struct IsolationCheck<'a> {
    report: &'a RegionHeartbeat,
    cluster: &'a ClusterView,
    locations: Locations,
    /// Stores of the current voters.
    voters: Vec<StoreId>,
}

/// Change of the voters: the store that gets a vote, and the one that loses it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoterChange {
    pub(crate) added: Option<StoreId>,
    pub(crate) removed: Option<StoreId>,
}

impl<'a> IsolationCheck<'a> {
    pub(crate) fn new(report: &'a RegionHeartbeat, cluster: &'a ClusterView) -> Self {
        let voters = report.region.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
        let voters = voters.map(|peer| peer.store).collect();
        Self { report, cluster, locations: cluster.locations_for(&report.region), voters }
    }

    /// Checks each of these steps against the state that the earlier ones leave.
    pub(crate) fn check(mut self, steps: &[OperatorStep]) -> Result<(), Weakening> {
        let flaws = [SchedulerFlaw::IsolationUnchecked, SchedulerFlaw::MergeIgnoresIsolation];
        if flaws.into_iter().any(|flaw| self.cluster.flaws.has(flaw)) {
            return Ok(());
        }
        for step in steps {
            let (added, removed) = match step {
                OperatorStep::Promote(new) => (Some(new.store), None),
                OperatorStep::Swap { promoted, demoted } => {
                    (Some(promoted.store), Some(demoted.store))
                }
                OperatorStep::Remove(old) => (None, Some(old.store)),
                // A merge needs both regions on the same stores.
                OperatorStep::Merge(_)
                | OperatorStep::Split { .. }
                | OperatorStep::AddLearner(_)
                | OperatorStep::TransferLeader(_)
                | OperatorStep::EvictLeader { .. } => continue,
            };
            let change = VoterChange { added, removed };
            // A joint configuration lists the voters of both halves, and has no way back.
            let has_begun = added.is_some_and(|store| self.voters.contains(&store));
            if !has_begun {
                self.check_change(change)?;
            }
            self.voters = self.voters_after(change);
        }
        Ok(())
    }

    /// Returns the isolation that a change would leave.
    pub(crate) fn isolation_after(&self, change: VoterChange) -> RegionIsolation {
        self.isolation(&self.voters_after(change))
    }

    fn check_change(&self, change: VoterChange) -> Result<(), Weakening> {
        let before = self.isolation(&self.voters);
        let after = self.isolation_after(change);
        if after >= before {
            return Ok(());
        }
        if after.filled_slots < before.filled_slots {
            return Err(Weakening::Rules);
        }
        let is_best =
            |others: Vec<_>| others.into_iter().all(|it| self.isolation_after(it) <= after);
        if self.choices_if_demanded(change).is_some_and(is_best) {
            return Ok(());
        }
        let equal = before.levels.iter().zip(&after.levels).take_while(|(old, new)| old == new);
        Err(Weakening::Location(self.locations.levels()[equal.count()].clone()))
    }

    /// Returns all changes with the same purpose, if the configuration demands one of them.
    fn choices_if_demanded(&self, change: VoterChange) -> Option<Vec<VoterChange>> {
        let region = &self.report.region;
        let desired = self.cluster.desired_peers(region).voters;
        let is_demanded = match (change.added, change.removed) {
            (None, _) => self.voters.len() > desired,
            (Some(_), None) => self.voters.len() < desired,
            (Some(_), Some(old)) => {
                self.cluster.stores.get(&old).is_some_and(|it| it.state == StoreState::Offline)
            }
        };
        if !is_demanded {
            return None;
        }
        if change.added.is_none() {
            let removal = |store: &StoreId| VoterChange { removed: Some(*store), ..change };
            return Some(self.voters.iter().map(removal).collect());
        }
        let old = change.removed.and_then(|store| region.peer_on(store));
        let free = self.cluster.stores.iter().filter(|(id, store)| {
            store.may_accept_peer_soon()
                && region.peer_on(**id).is_none()
                && self.cluster.rules_allow(region, old.as_ref(), PeerRole::Voter, **id)
        });
        Some(free.map(|(id, _)| VoterChange { added: Some(*id), ..change }).collect())
    }

    fn voters_after(&self, change: VoterChange) -> Vec<StoreId> {
        let is_changed = |store: &StoreId| [change.added, change.removed].contains(&Some(*store));
        self.voters.iter().copied().filter(|store| !is_changed(store)).chain(change.added).collect()
    }

    fn isolation(&self, voters: &[StoreId]) -> RegionIsolation {
        let region = &self.report.region;
        // A new voter is promoted only once it works.
        let works = |store: &StoreId| {
            let voter = region.peer_on(*store).filter(|peer| peer.role == PeerRole::Voter);
            voter.is_none_or(|voter| self.cluster.is_working(self.report, &voter))
        };
        let working = Vec::from_iter(voters.iter().copied().filter(works));
        let level = |level| {
            let sizes = self.locations.domain_sizes(level, &working);
            LevelIsolation { tolerated: tolerated(&sizes, voters.len()), domains: sizes.len() }
        };
        RegionIsolation {
            filled_slots: self.cluster.filled_voter_slots(&region.range, &working),
            levels: (0..self.locations.levels().len()).map(level).collect(),
        }
    }
}

/// Returns the number of domains, the largest first, whose loss leaves a majority of `voters`.
fn tolerated(sizes: &[usize], voters: usize) -> usize {
    let keeps_majority = |failed: &usize| sizes[*failed..].iter().sum::<usize>() > voters / 2;
    (1..sizes.len()).take_while(keeps_majority).count()
}

#[cfg(test)]
mod tests;
