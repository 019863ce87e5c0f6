//! Failure domains: the zones, racks and hosts that can be lost, and those that cannot.
//!
//! Each one is judged by the voters that work now, not by where placement wants them. A store
//! without a label may be anywhere, so it counts as lost with each domain that it may be in.
//! Members count only for the zone that they name.

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::ZONE_LABEL;

use crate::document::{FailureDomain, StoreSummary};
use crate::facts::ClusterFacts;
use crate::quorum::Quorum;

/// Values of the location labels of a store, the outermost first.
type LabelValues<'a> = Vec<Option<&'a str>>;

/// Returns the domains of all levels, the outermost first.
pub(crate) fn assess(
    facts: &ClusterFacts,
    regions: &[Quorum],
    members: &Quorum,
) -> Vec<FailureDomain> {
    let depths = 1..=facts.location_labels.len();
    depths
        .flat_map(|depth| assess_level(facts, regions, members, &facts.location_labels[..depth]))
        .collect()
}

/// Returns the domains of the last of these labels.
fn assess_level(
    facts: &ClusterFacts,
    regions: &[Quorum],
    members: &Quorum,
    labels: &[String],
) -> Vec<FailureDomain> {
    let mut paths = BTreeSet::from_iter(facts.stores.iter().map(|store| values(store, labels)));
    if labels == [ZONE_LABEL] {
        paths.extend(facts.members.iter().filter_map(|it| Some(vec![Some(it.zone.as_deref()?)])));
    }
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
    for region in regions {
        let is_available = region.can_spare(|_| false);
        unavailable_now += usize::from(!is_available);
        let working = region.voters.iter().filter(|it| it.is_working).map(|it| it.node);
        for position in BTreeSet::from_iter(working.clone().flat_map(|store| &homes[&store])) {
            let is_there = |store| homes.get(&store).is_some_and(|it| it.contains(position));
            let domain = &mut domains[*position];
            domain.regions_unavailable += usize::from(is_available && !region.can_spare(is_there));
            domain.regions_lost += usize::from(working.clone().all(is_there));
        }
    }
    for (domain, path) in domains.iter_mut().zip(&paths) {
        let zone = path.last().copied().flatten().filter(|_| domain.label == ZONE_LABEL);
        let is_there = |member| facts.members[member as usize].zone.as_deref() == zone;
        domain.stops_scheduler = zone.is_some() && !members.can_spare(is_there);
        domain.regions_unavailable += unavailable_now;
        domain.can_be_lost = domain.regions_unavailable == 0 && !domain.stops_scheduler;
        domain.is_lost =
            !domain.stores.is_empty() && !domain.stores.iter().any(|it| homes.contains_key(it));
    }
    domains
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
