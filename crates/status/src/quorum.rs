//! The question "can these nodes stop?", for regions and for the members alike.
//!
//! Writes go on if a majority of the voters remains that are in sync, have disk space, and all
//! reach each other. Reaching one of them would not do: the others may have longer logs.

use std::collections::{BTreeMap, BTreeSet};

use crate::document::{MemberState, NodeStanding};
use crate::facts::{ClusterFacts, NodeKind, RegionFacts, VoterFacts};
use crate::limits::{OBSTACLES_NAMED_MAX, VOTERS_MIN};
use crate::units::plural;

/// Voters of a Raft group.
pub(crate) struct Quorum {
    pub(crate) voters: Vec<Voter>,
    /// Nodes of the voter that leaves and of the one that arrives, during joint consensus.
    swapped: Option<[u64; 2]>,
    /// Pairs of voters that may not reach each other.
    cuts: Vec<[u64; 2]>,
    /// True if it is about to get a further voter.
    awaits_voter: bool,
}

pub(crate) struct Voter {
    /// Id of a store, or position of a member.
    pub(crate) node: u64,
    /// True if it answers, however far behind it is.
    pub(crate) is_working: bool,
    is_in_sync: bool,
    has_permit: bool,
    is_full: bool,
}

/// Effect of stopping some nodes together.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StopVerdict {
    /// Reason why they cannot stop now.
    pub obstacle: Option<String>,
    /// True if a region with too few voters to spare any would pause.
    pub pauses_regions: bool,
    /// True if the members would, likewise.
    pub pauses_members: bool,
}

impl Quorum {
    pub(crate) fn of_regions(facts: &ClusterFacts) -> Vec<Self> {
        let live = facts.stores.iter().filter(|it| it.is_live());
        let live = BTreeMap::from_iter(live.map(|it| (it.id, &it.standing)));
        let holders = facts.stores.iter().filter(|it| it.standing.has_permit());
        let holders = BTreeSet::from_iter(holders.map(|it| it.id));
        let cuts = cuts(facts, NodeKind::Store);
        let voter = |voter: &VoterFacts| {
            let store = live.get(&voter.store).filter(|_| voter.can_vote());
            Voter {
                node: voter.store,
                is_working: store.is_some(),
                is_in_sync: store.is_some_and(|it| !it.has_permit()) && !voter.is_behind,
                has_permit: holders.contains(&voter.store),
                is_full: store.is_some_and(|it| it.is_full),
            }
        };
        let region = |it: &RegionFacts| Self {
            swapped: it.swapped_stores,
            awaits_voter: it.awaits_voter,
            ..Self::new(it.voters.iter().chain(&it.promoted).map(voter).collect(), &cuts)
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
            let has_permit = member.standing.has_permit();
            let is_in_sync = is_working && !is_behind && !has_permit;
            Voter { node, is_working, is_in_sync, has_permit, is_full }
        });
        let quorum = Self::new(voters.collect(), &cuts(facts, NodeKind::Member));
        // A learner of `kiva etcd`, which has no stores, may stay one for good.
        let awaits_voter = !facts.stores.is_empty()
            && quorum.voters.len() < VOTERS_MIN
            && facts.members.len() >= VOTERS_MIN;
        Self { awaits_voter, ..quorum }
    }

    fn new(voters: Vec<Voter>, cuts: &BTreeSet<[u64; 2]>) -> Self {
        let in_sync = voters.iter().filter(|it| it.is_in_sync).map(|it| it.node);
        let pairs = in_sync.clone().flat_map(|one| in_sync.clone().map(move |other| [one, other]));
        let cuts = pairs.filter(|pair| cuts.contains(pair)).collect();
        Self { voters, swapped: None, cuts, awaits_voter: false }
    }

    /// Returns true if writes go on when these nodes stop.
    pub(crate) fn can_spare(&self, stops: impl Fn(u64) -> bool) -> bool {
        if 2 * self.voters.iter().filter(|it| !it.is_full).count() > self.voters.len() {
            return self.has_majority(&|it| !it.is_full && !stops(it.node));
        }
        // Most disks are full, and it may take restarts to enlarge them. One voter has to lead.
        let mut leaders = self.voters.iter().filter(|it| it.is_in_sync && !it.is_full).peekable();
        self.has_majority(&|it| !stops(it.node))
            && (leaders.peek().is_none() || leaders.any(|it| !stops(it.node)))
    }

    /// Returns true if enough of these voters are in sync and reach each other.
    fn has_majority(&self, is_there: &dyn Fn(&Voter) -> bool) -> bool {
        let counts = |voter: &&Voter| voter.is_in_sync && is_there(voter);
        let is_majority_without = |node: Option<u64>| {
            let voters = self.voters.iter().filter(|voter| Some(voter.node) != node);
            2 * voters.clone().filter(counts).count() > voters.count()
        };
        let are_enough = match self.swapped {
            Some(nodes) => nodes.into_iter().map(Some).all(is_majority_without),
            None => is_majority_without(None),
        };
        let is_counted = |node: &u64| self.voters.iter().filter(counts).any(|it| it.node == *node);
        let is_enough_without =
            |end: &u64| self.has_majority(&|it| it.node != *end && is_there(it));
        let cut = self.cuts.iter().find(|ends| ends.iter().all(is_counted));
        are_enough && cut.is_none_or(|ends| ends.iter().any(is_enough_without))
    }

    /// Returns the number of nodes that it can spare, whichever they are.
    pub(crate) fn margin(&self) -> usize {
        let mut worst = Vec::from_iter(self.voters.iter().filter(|it| it.is_in_sync));
        worst.sort_by_key(|it| {
            let cuts = self.cuts.iter().filter(|ends| ends.contains(&it.node)).count();
            (it.is_full, cuts, self.swapped.is_some_and(|nodes| nodes.contains(&it.node)))
        });
        let spares =
            |count: &usize| self.can_spare(|node| worst[..*count].iter().any(|it| it.node == node));
        (1..=worst.len()).take_while(spares).count()
    }
}

/// Returns the links with a missed probe, each with its lower end first.
fn cuts(facts: &ClusterFacts, kind: NodeKind) -> BTreeSet<[u64; 2]> {
    let links = facts.failing_links.iter().filter(|it| it.kind == kind && it.from != it.to);
    links.map(|it| [it.from.min(it.to), it.from.max(it.to)]).collect()
}

/// Groups that need some nodes.
#[derive(Default)]
struct Dependants {
    /// Number of those that are meant to do without a node.
    waiting: usize,
    /// Causes that keep them from it.
    causes: BTreeSet<Cause>,
    /// True if there are others, with too few voters for that.
    has_small: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Node(u64),
    FullDisk(u64),
    Link([u64; 2]),
    MissingVoter,
}

impl Dependants {
    /// Adds a group that cannot spare the nodes that stop.
    fn add(&mut self, group: &Quorum, stops: impl Fn(u64) -> bool) {
        let has_other_holder = group.voters.iter().any(|it| it.has_permit && !stops(it.node));
        if group.voters.len() < VOTERS_MIN && !group.awaits_voter && !has_other_holder {
            self.has_small = true;
            return;
        }
        self.waiting += 1;
        for voter in group.voters.iter().filter(|it| !stops(it.node)) {
            self.causes.extend((!voter.is_in_sync).then_some(Cause::Node(voter.node)));
            self.causes.extend(voter.is_full.then_some(Cause::FullDisk(voter.node)));
        }
        let cuts = group.cuts.iter().filter(|ends| !ends.iter().any(|it| stops(*it)));
        self.causes.extend(cuts.copied().map(Cause::Link));
        self.causes.extend(group.awaits_voter.then_some(Cause::MissingVoter));
    }

    fn obstacle(&self, facts: &ClusterFacts, kind: NodeKind) -> Option<String> {
        let groups = match kind {
            _ if self.waiting == 0 => return None,
            NodeKind::Store => plural(self.waiting, "region"),
            NodeKind::Member => "writes".into(),
        };
        let name = |node| facts.name(kind, node);
        let describe = |cause: &Cause| match *cause {
            Cause::Node(node) if facts.standing(kind, node).is_some_and(|it| it.has_permit()) => {
                format!("the restart of {}, which has a permit to stop", name(node))
            }
            Cause::Node(node) => name(node),
            Cause::FullDisk(node) => format!("disk space on {}", name(node)),
            Cause::Link([one, other]) => {
                format!("the link between {} and {}", name(one), name(other))
            }
            Cause::MissingVoter => "a further voter".into(),
        };
        let causes = Vec::from_iter(self.causes.iter().take(OBSTACLES_NAMED_MAX).map(describe));
        let more = if self.causes.len() > causes.len() { " and more" } else { "" };
        Some(match causes.join(", ") {
            causes if causes.is_empty() => format!("{groups} would have no majority"),
            causes => format!("{groups} would have to wait for {causes}{more}"),
        })
    }
}

/// Judges the stop of some stores, and of the members at some positions, all at once.
pub fn judge_stop(
    facts: &ClusterFacts,
    stores: &BTreeSet<u64>,
    members: &BTreeSet<u64>,
) -> StopVerdict {
    let dependants = |groups: &[Quorum], nodes: &BTreeSet<u64>| {
        let stops = |node| nodes.contains(&node);
        let mut dependants = Dependants::default();
        for group in groups {
            if group.voters.iter().any(|it| stops(it.node)) && !group.can_spare(stops) {
                dependants.add(group, stops);
            }
        }
        dependants
    };
    let regions = dependants(&Quorum::of_regions(facts), stores);
    let members = dependants(&[Quorum::of_members(facts)], members);
    let of_members = || members.obstacle(facts, NodeKind::Member);
    StopVerdict {
        obstacle: regions.obstacle(facts, NodeKind::Store).or_else(of_members),
        pauses_regions: regions.has_small,
        pauses_members: members.has_small,
    }
}

/// Tells each store and member what [`judge_stop`] would say about it alone.
pub(crate) fn judge_nodes(facts: &mut ClusterFacts, regions: &[Quorum], members: &Quorum) {
    let judge = |standing: &mut NodeStanding, needed: Option<Option<String>>| {
        standing.can_stop = Some(needed.is_none());
        standing.stop_obstacle = needed.flatten();
    };
    let mut needed = needed_nodes(facts, NodeKind::Store, regions);
    let voters = regions.iter().flat_map(|it| &it.voters);
    let behind = BTreeSet::from_iter(voters.filter(|it| !it.is_in_sync).map(|it| it.node));
    for store in &mut facts.stores {
        store.standing.is_behind = behind.contains(&store.id);
        judge(&mut store.standing, needed.remove(&store.id));
    }
    let mut needed = needed_nodes(facts, NodeKind::Member, std::slice::from_ref(members));
    for (node, member) in (0..).zip(&mut facts.members) {
        judge(&mut member.standing, needed.remove(&node));
    }
}

/// Returns the nodes that a group cannot spare, each with its obstacle.
fn needed_nodes(
    facts: &ClusterFacts,
    kind: NodeKind,
    groups: &[Quorum],
) -> BTreeMap<u64, Option<String>> {
    let mut needed = BTreeMap::<u64, Dependants>::new();
    for group in groups {
        for voter in group.voters.iter().filter(|it| !group.can_spare(|node| node == it.node)) {
            needed.entry(voter.node).or_default().add(group, |node| node == voter.node);
        }
    }
    needed.into_iter().map(|(node, it)| (node, it.obstacle(facts, kind))).collect()
}
