//! Failure domains: the zones, racks and hosts that can be lost, and those that cannot.
//!
//! Each one is judged by the voters that work now, not by where placement wants them. A store
//! without a label may be anywhere, so it counts as lost with each domain that it may be in.

use std::collections::{BTreeMap, BTreeSet};

use crate::document::{FailureDomain, StoreSummary};
use crate::facts::{ClusterFacts, RegionFacts, VoterFacts};

/// Values of the location labels of a store, the outermost first.
type LabelValues<'a> = Vec<Option<&'a str>>;

/// Returns the domains of all levels, the outermost first.
pub(crate) fn assess(facts: &ClusterFacts) -> Vec<FailureDomain> {
    let depths = 1..=facts.location_labels.len();
    depths.flat_map(|depth| assess_level(facts, &facts.location_labels[..depth])).collect()
}

/// Returns the domains of the last of these labels.
fn assess_level(facts: &ClusterFacts, labels: &[String]) -> Vec<FailureDomain> {
    let paths = BTreeSet::from_iter(facts.stores.iter().map(|store| values(store, labels)));
    let mut domains = Vec::from_iter(paths.iter().map(|path| domain(labels, path)));
    // Positions of the domains that each live store fails with.
    let mut homes = BTreeMap::<u64, Vec<usize>>::new();
    for store in &facts.stores {
        let own = values(store, labels);
        for (position, path) in paths.iter().enumerate() {
            if own.iter().zip(path).all(|(own, value)| own.is_none() || own == value) {
                domains[position].stores.push(store.id);
                if store.is_live() {
                    homes.entry(store.id).or_default().push(position);
                }
            }
        }
    }
    let mut unavailable_now = 0;
    for region in &facts.regions {
        let homes_of = |voter: &VoterFacts| homes.get(&voter.store).filter(|_| voter.can_vote());
        let works = |voter: &VoterFacts| homes_of(voter).is_some();
        let is_available = has_majority(region, works);
        unavailable_now += usize::from(!is_available);
        for position in BTreeSet::from_iter(region.voters.iter().filter_map(homes_of).flatten()) {
            let survives =
                |voter: &VoterFacts| homes_of(voter).is_some_and(|it| !it.contains(position));
            let domain = &mut domains[*position];
            domain.regions_unavailable +=
                usize::from(is_available && !has_majority(region, survives));
            domain.regions_lost += usize::from(!region.voters.iter().any(survives));
        }
    }
    for domain in &mut domains {
        domain.regions_unavailable += unavailable_now;
        domain.can_be_lost = domain.regions_unavailable == 0;
    }
    domains
}

/// Returns true if the voters that `counts` accepts are a majority; during a swap, of the old
/// voters and of the new ones.
fn has_majority(region: &RegionFacts, counts: impl Fn(&VoterFacts) -> bool) -> bool {
    let is_majority_without = |store: Option<u64>| {
        let voters = region.voters.iter().filter(|voter| Some(voter.store) != store);
        2 * voters.clone().filter(|voter| counts(voter)).count() > voters.count()
    };
    match region.swapped_stores {
        Some(stores) => stores.into_iter().map(Some).all(is_majority_without),
        None => is_majority_without(None),
    }
}

fn values<'a>(store: &'a StoreSummary, labels: &[String]) -> LabelValues<'a> {
    let value = |label: &String| {
        let found = store.labels.iter().find(|(name, value)| name == label && !value.is_empty());
        found.map(|(_, value)| value.as_str())
    };
    labels.iter().map(value).collect()
}

fn domain(labels: &[String], path: &LabelValues<'_>) -> FailureDomain {
    let parts = labels.iter().zip(path).map(|(name, it)| format!("{name}={}", it.unwrap_or("?")));
    FailureDomain {
        label: labels.last().cloned().unwrap_or_default(),
        name: Vec::from_iter(parts).join(","),
        ..FailureDomain::default()
    }
}
