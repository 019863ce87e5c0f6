//! Matches the peers of a region with the placement rules.
//!
//! Every rule demands a number of peers, each on a store that satisfies its constraints. A store
//! may satisfy several rules, so the assignment is a bipartite matching: an assigned store moves to
//! another slot if that frees one (augmenting path).
//!
//! ```text
//!   slot 1  zone=a|b   ◀── store 1 (a)    store 2 (a) is added: it fits only slot 2, and
//!   slot 2  zone=a     ◀── store 3 (…)    the store there can move to slot 1
//! ```

use kiva_base::{KeyRange, Peer, PeerId, PeerRole, Region, StoreId};

use super::{ClusterView, Locations};
use crate::regions::RegionHeartbeat;
use crate::rules::{Rule, RuleRole};

/// Rule of the slots for the default number of peers.
static ANY_VOTER: Rule = Rule::any_voters(1);

/// Desired number of peers of a region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DesiredPeers {
    /// Number of voters.
    pub voters: usize,
    /// Number of learners.
    pub learners: usize,
}

impl ClusterView {
    /// Returns the desired number of peers of a region.
    pub fn desired_peers(&self, region: &Region) -> DesiredPeers {
        let count = |role| self.rule_slots(&region.range, role).map(|slots| slots.len());
        DesiredPeers {
            voters: count(PeerRole::Voter).unwrap_or(self.replicas),
            learners: count(PeerRole::Learner).unwrap_or(0),
        }
    }

    /// Returns true if the region has the desired number of peers in each role.
    pub fn has_desired_peers(&self, region: &Region) -> bool {
        let voters = region.peers.iter().filter(|peer| peer.role == PeerRole::Voter).count();
        self.desired_peers(region) == DesiredPeers { voters, learners: region.peers.len() - voters }
    }

    /// Returns true if the range, the peers and the leader of a region are as the rules demand.
    pub fn satisfies_rules(&self, report: &RegionHeartbeat) -> bool {
        let region = &report.region;
        let is_placed = |role| self.misplaced_peers(region, role).is_empty();
        self.has_desired_peers(region)
            && [PeerRole::Voter, PeerRole::Learner].into_iter().all(is_placed)
            && report.leader.is_some_and(|leader| self.rules_allow_leader(region, leader.store))
            && self.rules.split_keys(&region.range).is_empty()
    }

    /// Returns the locations of the stores by the labels that keep the peers of a region apart.
    pub fn locations_for(&self, region: &Region) -> Locations {
        let applied = self.rules.groups().of(&region.range);
        let mut levels = applied.rules.into_iter().map(|rule| &rule.location_labels);
        match levels.find(|levels| !levels.is_empty()) {
            Some(levels) => self.locations.with_levels(levels.clone()),
            None => self.locations.clone(),
        }
    }

    /// Returns true if no learner is left over from an unfinished operator.
    pub(super) fn has_no_orphan_learner(&self, region: &Region) -> bool {
        let mut learners = region.peers.iter().filter(|peer| peer.role == PeerRole::Learner);
        learners.all(|peer| !self.misplaced_peers(region, PeerRole::Learner).contains(&peer.id))
    }

    /// Returns the peers in this role that no rule demands on their store.
    pub fn misplaced_peers(&self, region: &Region, role: PeerRole) -> Vec<PeerId> {
        let peers: Vec<_> = region.peers.iter().filter(|peer| peer.role == role).collect();
        match self.rule_slots(&region.range, role) {
            Some(slots) => {
                let mut assignment = RuleAssignment::new(&slots, &self.locations);
                for peer in &peers {
                    _ = assignment.assign(peer.store);
                }
                let is_assigned = |peer: &&&Peer| assignment.assigned.contains(&Some(peer.store));
                peers.iter().filter(|peer| !is_assigned(peer)).map(|peer| peer.id).collect()
            }
            None if role == PeerRole::Learner => peers.iter().map(|peer| peer.id).collect(),
            None => Vec::new(),
        }
    }

    /// Returns the number of voters on these stores that rules demand; zero without such rules.
    pub(crate) fn filled_voter_slots(&self, range: &KeyRange, stores: &[StoreId]) -> usize {
        let slots = self.rule_slots(range, PeerRole::Voter).unwrap_or_default();
        let mut assignment = RuleAssignment::new(&slots, &self.locations);
        stores.iter().filter(|store| assignment.assign(**store)).count()
    }

    /// Returns true if the rules allow a peer in this role on `store`, in place of `removed` if
    /// given.
    pub fn rules_allow(
        &self,
        region: &Region,
        removed: Option<&Peer>,
        role: PeerRole,
        store: StoreId,
    ) -> bool {
        let Some(slots) = self.rule_slots(&region.range, role) else { return true };
        let mut assignment = RuleAssignment::new(&slots, &self.locations);
        for peer in region.peers.iter().filter(|peer| peer.role == role) {
            if removed.is_none_or(|removed| removed.id != peer.id) {
                assignment.assign(peer.store);
            }
        }
        assignment.assign(store)
    }

    /// Returns true if the rules allow the region's leader on `store`.
    pub fn rules_allow_leader(&self, region: &Region, store: StoreId) -> bool {
        let applied = self.rules.groups().of(&region.range);
        if let Some(leader) = applied.rules.iter().rfind(|rule| rule.is_leader) {
            return leader.rule.admits(store, &self.locations);
        }
        let slots = self.rule_slots(&region.range, PeerRole::Voter);
        slots.is_none_or(|slots| {
            let leads =
                |rule: &&Rule| rule.role == RuleRole::Voter && rule.admits(store, &self.locations);
            slots.iter().any(leads)
        })
    }

    /// Returns the rule of each slot for a peer in this role; `None` without such rules.
    pub(crate) fn rule_slots(&self, range: &KeyRange, role: PeerRole) -> Option<Vec<&Rule>> {
        if self.rules.is_empty() {
            return None;
        }
        let applied = self.rules.groups().of(range);
        let added = applied.rules.iter().map(|it| &it.rule).filter(|it| it.role.peer() == role);
        let mut rules = if applied.overrides { Vec::new() } else { self.rules.of(range, role) };
        let adds_voters = role == PeerRole::Voter && added.clone().next().is_some();
        if adds_voters && rules.is_empty() && !applied.overrides {
            rules = vec![&ANY_VOTER; self.replicas];
        }
        rules.extend(added);
        let slots = rules.iter().flat_map(|rule| (0..rule.count).map(|_| *rule));
        Some(slots.collect()).filter(|slots: &Vec<_>| !slots.is_empty())
    }
}

/// Assignment of stores to the slots of rules.
struct RuleAssignment<'a> {
    slots: &'a [&'a Rule],
    locations: &'a Locations,
    /// Store assigned to each slot.
    assigned: Vec<Option<StoreId>>,
}

impl<'a> RuleAssignment<'a> {
    fn new(slots: &'a [&'a Rule], locations: &'a Locations) -> Self {
        Self { slots, locations, assigned: vec![None; slots.len()] }
    }

    /// Assigns a store to a slot, moving other stores if necessary. Returns false if no slot is
    /// left.
    fn assign(&mut self, store: StoreId) -> bool {
        self.try_assign(store, &mut vec![false; self.slots.len()])
    }

    fn try_assign(&mut self, store: StoreId, tried: &mut [bool]) -> bool {
        for slot in 0..self.slots.len() {
            if tried[slot] || !self.slots[slot].admits(store, self.locations) {
                continue;
            }
            tried[slot] = true;
            if self.assigned[slot].is_none_or(|other| self.try_assign(other, tried)) {
                self.assigned[slot] = Some(store);
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests;
