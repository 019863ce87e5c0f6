//! Links between the members, and between the stores that share a region.

use std::collections::{BTreeMap, BTreeSet};

use crate::document::{LinkMatrix, LinkState};
use crate::facts::{ClusterFacts, NodeKind};
use crate::limits::MATRIX_NODES_MAX;

/// Returns the matrices of the members and of the stores, where there are several.
pub(crate) fn matrices(facts: &ClusterFacts) -> Vec<LinkMatrix> {
    let members = Vec::from_iter(0..facts.members.len() as u64);
    let stores = Vec::from_iter(facts.stores.iter().filter(|it| it.regions > 0).map(|it| it.id));
    let all = [(NodeKind::Member, members), (NodeKind::Store, stores)].into_iter();
    all.filter(|(_, nodes)| nodes.len() > 1).map(|(kind, it)| matrix(facts, kind, it)).collect()
}

fn matrix(facts: &ClusterFacts, kind: NodeKind, mut nodes: Vec<u64>) -> LinkMatrix {
    let probes = |node| facts.probing_nodes.contains(&(kind, node));
    let failing = facts.failing_links.iter().filter(|it| it.kind == kind && probes(it.to));
    let failing = BTreeMap::from_iter(failing.map(|it| ([it.from, it.to], it.is_broken)));
    // A node that has just returned has missed many probes, but none of its own.
    let is_broken = |[one, other]: [u64; 2]| {
        [[one, other], [other, one]].iter().all(|ends| failing.get(ends) == Some(&true))
    };
    // Both ends of a link have to be among the few that are shown.
    let mut worst = Vec::from_iter(failing.keys().copied());
    worst.sort_by_key(|ends| !is_broken(*ends));
    let mut shown = BTreeSet::new();
    let first = worst.into_iter().flatten().chain(nodes.iter().copied());
    for node in first {
        if shown.len() < MATRIX_NODES_MAX {
            shown.insert(node);
        }
    }
    let omitted = nodes.extract_if(.., |it| !shown.contains(it)).count();
    let mut used = BTreeSet::new();
    for region in facts.regions.iter().filter(|_| kind == NodeKind::Store) {
        let voters = region.voters.iter().map(|it| it.store).filter(|it| shown.contains(it));
        used.extend(voters.clone().flat_map(|one| voters.clone().map(move |other| [one, other])));
    }
    let state = |from, to| match [from, to] {
        _ if from == to => LinkState::Unused,
        ends if is_broken(ends) => LinkState::Broken,
        ends if failing.contains_key(&ends) => LinkState::Unconfirmed,
        ends if kind == NodeKind::Store && !used.contains(&ends) => LinkState::Unused,
        _ if probes(from) && probes(to) => LinkState::Up,
        _ => LinkState::Unknown,
    };
    let row = |from: &u64| nodes.iter().map(|to| state(*from, *to)).collect();
    LinkMatrix {
        nodes: nodes.iter().map(|node| facts.name(kind, *node)).collect(),
        rows: nodes.iter().map(row).collect(),
        omitted,
    }
}
