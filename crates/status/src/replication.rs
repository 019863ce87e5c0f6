//! Availability of the regions, and the failures that they would survive.
//!
//! A region is available while a majority of its voters works. Its *margin* is the number of
//! working voters above that majority, and the cluster tolerates the smallest margin of any region.

use std::collections::BTreeMap;

use crate::document::{FaultTolerance, MemberState, RegionTotals, StoreSummary};
use crate::facts::ClusterFacts;

/// Counts the regions by their state, and finds the fault tolerance.
pub(crate) fn assess(facts: &ClusterFacts) -> (RegionTotals, FaultTolerance) {
    let live = facts.stores.iter().filter(|store| store.is_live());
    let locations = BTreeMap::from_iter(live.map(|it| (it.id, location(facts, it))));
    let mut totals = RegionTotals { count: facts.regions.len(), ..RegionTotals::default() };
    let (mut margin_min, mut survives_location) = (None::<usize>, true);
    let mut working = Vec::new();
    for region in &facts.regions {
        totals.size_bytes = totals.size_bytes.saturating_add(region.size_bytes);
        working.clear();
        let voters = region.voters.iter().filter(|voter| voter.is_working);
        working.extend(voters.filter_map(|voter| locations.get(&voter.store).copied()));
        let margin = margin(working.len(), region.voters.len());
        if margin.is_none() {
            totals.unavailable += 1;
        } else {
            let is_led = region.leader_store.is_some_and(|store| locations.contains_key(&store));
            totals.leaderless += usize::from(!is_led);
            totals.under_replicated += usize::from(working.len() < region.voters_wanted);
        }
        let margin = margin.unwrap_or(0);
        margin_min = Some(margin_min.map_or(margin, |least| least.min(margin)));
        // A store without the label may be anywhere.
        let lost_with = |place| working.iter().filter(|it| it.is_none() || *it == place).count();
        survives_location &= margin > 0 && working.iter().all(|it| lost_with(it) <= margin);
    }
    let count = |states: &[_]| facts.members.iter().filter(|it| states.contains(&it.state)).count();
    let voting = facts.members.len() - count(&[MemberState::Learner]);
    let tolerance = FaultTolerance {
        stores: margin_min.unwrap_or(0),
        members: margin(count(&[MemberState::Leader, MemberState::Follower]), voting).unwrap_or(0),
        location: facts.location_label.clone().filter(|_| survives_location && totals.count > 0),
    };
    (totals, tolerance)
}

/// Returns the number of working voters above a majority; `None` without a majority.
fn margin(working: usize, voters: usize) -> Option<usize> {
    working.checked_sub(voters / 2 + 1)
}

fn location<'a>(facts: &ClusterFacts, store: &'a StoreSummary) -> Option<&'a str> {
    let label = store.labels.iter().find(|(name, _)| Some(name) == facts.location_label.as_ref());
    label.map(|(_, value)| value.as_str())
}
