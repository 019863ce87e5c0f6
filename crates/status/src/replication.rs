//! Availability of the regions, and the failures that they would survive.
//!
//! A region is available while a majority of its voters works. The cluster tolerates the smallest
//! [margin](Quorum::margin) of any region.
//!
//! A store that is silent towards the scheduler may still serve clients. So a region whose majority
//! depends on such stores is unavailable only if they have stopped, or if a voter that does report
//! finds no leader.

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::RegionLoad;

use crate::document::{FaultTolerance, RegionTotals};
use crate::domains;
use crate::facts::{ClusterFacts, RegionFacts, VoterFacts};
use crate::quorum::{Quorum, judge_nodes};

/// Counts the regions by their state, and finds the fault tolerance. Removes leaders that cannot be
/// serving from the facts, with their load.
pub(crate) fn assess(facts: &mut ClusterFacts) -> (RegionTotals, FaultTolerance) {
    let live = facts.stores.iter().filter(|store| store.is_live());
    let live = BTreeSet::from_iter(live.map(|store| store.id));
    let mut leaders = BTreeMap::<u64, usize>::new();
    let mut totals = RegionTotals { count: facts.regions.len(), ..RegionTotals::default() };
    for region in &mut facts.regions {
        totals.size_bytes = totals.size_bytes.saturating_add(region.size_bytes);
        let works = |voter: &&VoterFacts| voter.can_vote() && live.contains(&voter.store);
        let working = region.voters.iter().filter(works).count();
        let has_majority = 2 * working > region.voters.len();
        region.leader_store.take_if(|store| !has_majority || !live.contains(store));
        match region.leader_store {
            Some(store) => *leaders.entry(store).or_default() += 1,
            None => region.load = RegionLoad::default(),
        }
        if has_majority {
            totals.leaderless += usize::from(region.leader_store.is_none());
            totals.under_replicated += usize::from(working < region.voters_wanted);
        } else if may_be_served(region, working, &facts.unreachable_stores) {
            totals.unknown += 1;
        } else {
            totals.unavailable += 1;
        }
    }
    let regions = Quorum::of_regions(facts);
    let members = Quorum::of_members(facts);
    judge_nodes(facts, &regions, &members);
    let domains = domains::assess(facts, &regions, &members);
    let is_safe = |label: &&String| domains.iter().all(|it| it.can_be_lost || it.label != **label);
    let tolerance = FaultTolerance {
        stores: regions.iter().map(Quorum::margin).min().unwrap_or(0),
        members: members.margin(),
        location: facts.location_labels.iter().find(is_safe).filter(|_| totals.count > 0).cloned(),
        domains,
    };
    for store in &mut facts.stores {
        store.leaders = leaders.get(&store.id).copied().unwrap_or(0);
    }
    (totals, tolerance)
}

/// Returns true if a region with too few `working` voters on live stores may have a majority.
fn may_be_served(region: &RegionFacts, working: usize, unreachable: &[u64]) -> bool {
    let may_work = |voter: &&VoterFacts| voter.is_working && unreachable.contains(&voter.store);
    let at_most = working + region.voters.iter().filter(may_work).count();
    2 * at_most > region.voters.len() && !region.voters.iter().any(|voter| voter.is_leaderless)
}
