//! The question "can these nodes stop?", for regions and for the members alike.
//!
//! Writes go on if the remaining voters that are in sync form a majority, and one of them can lead.

use std::collections::{BTreeMap, BTreeSet};

use crate::document::{MemberState, NodeStanding};
use crate::facts::{ClusterFacts, RegionFacts, VoterFacts};
use crate::limits::VOTERS_MIN;
use crate::units::plural;

/// Voters of a Raft group.
pub(crate) struct Quorum {
    pub(crate) voters: Vec<Voter>,
    /// Nodes of the voter that leaves and of the one that arrives, during joint consensus.
    swapped: Option<[u64; 2]>,
}

pub(crate) struct Voter {
    /// Id of a store, or position of a member.
    pub(crate) node: u64,
    /// True if it answers, however far behind it is.
    pub(crate) is_working: bool,
    is_in_sync: bool,
    is_full: bool,
}

impl Quorum {
    pub(crate) fn of_regions(facts: &ClusterFacts) -> Vec<Self> {
        let live = facts.stores.iter().filter(|it| it.is_live());
        let live = BTreeMap::from_iter(live.map(|it| (it.id, &it.standing)));
        let voter = |voter: &VoterFacts| {
            let store = live.get(&voter.store).filter(|_| voter.can_vote());
            Voter {
                node: voter.store,
                is_working: store.is_some(),
                is_in_sync: store.is_some() && !voter.is_behind,
                is_full: store.is_some_and(|it| it.is_full),
            }
        };
        let region = |it: &RegionFacts| Self {
            voters: it.voters.iter().map(voter).collect(),
            swapped: it.swapped_stores,
        };
        facts.regions.iter().map(region).collect()
    }

    pub(crate) fn of_members(facts: &ClusterFacts) -> Self {
        let voting = (0..)
            .zip(&facts.members)
            .filter(|(_, it)| !it.is_learner && it.state != MemberState::Learner);
        let voters = voting.map(|(node, member)| {
            let is_working = matches!(member.state, MemberState::Leader | MemberState::Follower);
            let NodeStanding { is_behind, is_full, .. } = member.standing;
            Voter { node, is_working, is_in_sync: is_working && !is_behind, is_full }
        });
        Self { voters: voters.collect(), swapped: None }
    }

    /// Returns true if writes go on when these nodes stop.
    pub(crate) fn can_spare(&self, stops: impl Fn(u64) -> bool) -> bool {
        let counts = |voter: &&Voter| voter.is_in_sync && !stops(voter.node);
        let is_majority_without = |node: Option<u64>| {
            let voters = self.voters.iter().filter(|voter| Some(voter.node) != node);
            2 * voters.clone().filter(counts).count() > voters.count()
        };
        let has_majority = match self.swapped {
            Some(nodes) => nodes.into_iter().map(Some).all(is_majority_without),
            None => is_majority_without(None),
        };
        // If all disks are full, no stop makes that worse.
        let mut leaders = self.voters.iter().filter(|it| it.is_in_sync && !it.is_full).peekable();
        has_majority && (leaders.peek().is_none() || leaders.any(|it| counts(&it)))
    }

    /// Returns the number of nodes that it can spare, whichever they are.
    pub(crate) fn margin(&self) -> usize {
        let mut worst = Vec::from_iter(self.voters.iter().filter(|it| it.is_in_sync));
        worst.sort_by_key(|it| {
            (it.is_full, self.swapped.is_some_and(|nodes| nodes.contains(&it.node)))
        });
        let spares =
            |count: &usize| self.can_spare(|node| worst[..*count].iter().any(|it| it.node == node));
        (1..=worst.len()).take_while(spares).count()
    }
}

/// Groups that need a node.
#[derive(Default)]
struct Dependants {
    /// Number of those with enough voters to do without it, once their other nodes are well.
    waiting: usize,
    /// These nodes.
    awaited: BTreeSet<u64>,
}

/// Tells each store and member whether it can stop.
pub(crate) fn judge_nodes(facts: &mut ClusterFacts, regions: &[Quorum], members: &Quorum) {
    let needed = needed_nodes(regions);
    let voters = regions.iter().flat_map(|it| &it.voters);
    let behind = BTreeSet::from_iter(voters.filter(|it| !it.is_in_sync).map(|it| it.node));
    for store in &mut facts.stores {
        store.standing.is_behind = behind.contains(&store.id);
        judge(
            &mut store.standing,
            needed.get(&store.id),
            |count| plural(count, "region"),
            |id| format!("store {id}"),
        );
    }
    let needed = needed_nodes(std::slice::from_ref(members));
    let names = Vec::from_iter(facts.members.iter().map(|it| format!("member {}", it.name)));
    for (node, member) in (0..).zip(&mut facts.members) {
        judge(
            &mut member.standing,
            needed.get(&node),
            |_| "writes".into(),
            |at| names[at as usize].clone(),
        );
    }
}

fn needed_nodes(groups: &[Quorum]) -> BTreeMap<u64, Dependants> {
    let mut needed = BTreeMap::<u64, Dependants>::new();
    for group in groups {
        for voter in group.voters.iter().filter(|it| !group.can_spare(|node| node == it.node)) {
            let dependants = needed.entry(voter.node).or_default();
            if group.voters.len() >= VOTERS_MIN {
                let unwell = group
                    .voters
                    .iter()
                    .filter(|it| it.node != voter.node && (!it.is_in_sync || it.is_full));
                dependants.waiting += 1;
                dependants.awaited.extend(unwell.map(|it| it.node));
            }
        }
    }
    needed
}

fn judge(
    standing: &mut NodeStanding,
    dependants: Option<&Dependants>,
    groups: impl Fn(usize) -> String,
    name: impl Fn(u64) -> String,
) {
    standing.can_stop = Some(dependants.is_none());
    standing.stop_obstacle = dependants.filter(|it| !it.awaited.is_empty()).map(|it| {
        let awaited = Vec::from_iter(it.awaited.iter().copied().map(name)).join(", ");
        format!("{} would have to wait for {awaited}", groups(it.waiting))
    });
}
