//! Data balancing: fills stores in proportion to their disks and weights.
//!
//! Stores with the most data come first. One of their peers moves to the store with the least data,
//! provided that the source still has more data afterwards:
//!
//! ```text
//!   from  ├──────────────────────────┤        the difference is more than twice the region,
//!   to    ├───────────────┤  ├ region ┤       so the peer does not move back
//! ```
//!
//! The data of a store with half the share counts twice. Only stores above the mean give, and only
//! those below it take, so no peer moves twice. Hot regions stay, because load balancing places
//! them and would move them back.
//!
//! A store whose disk is nearly full comes before all others, and gives any peer to any store with
//! room.
//!
//! Cheap moves come first: peers that are far behind and need a snapshot anyway, then followers,
//! and leaders last.

use std::collections::BTreeSet;

use kiva_base::{Peer, Region, RegionId, StoreId};

use crate::cluster::{ClusterView, FreeSpace, StoreCondition, per_share};
use crate::flaw::SchedulerFlaw;
use crate::limits::BALANCE_ATTEMPTS;
use crate::operator::OperatorPlan;
use crate::regions::{PeerKind, RegionHeartbeat, RegionMap};

/// Returns the next region to move a peer of, among those that `is_free` accepts. `None` if the
/// shares are equal as far as a sample of each store's regions shows. The sample begins at `next`,
/// which is advanced.
pub fn next_data_move(
    regions: &RegionMap,
    cluster: &ClusterView,
    next: &mut RegionId,
    is_free: impl Fn(RegionId) -> bool,
) -> Option<(RegionId, OperatorPlan)> {
    let sound = cluster.stores.iter().filter(|(_, store)| store.is_healthy());
    let bounds = ClusterBounds::new(regions, cluster)?;
    let mut sources =
        Vec::from_iter(sound.map(|(&id, it)| (must_shed(it), it.weighted_data(), id)));
    sources.sort_unstable_by(|one, other| other.cmp(one));
    for (.., source) in sources {
        let first = *next;
        let kinds = [PeerKind::Pending, PeerKind::Follower, PeerKind::Leader];
        let there = kinds.into_iter().flat_map(|kind| regions.on_store(source, kind, first));
        let plans = there.take(BALANCE_ATTEMPTS).filter_map(|report| {
            let id = report.region.id;
            *next = RegionId::new(id.get().wrapping_add(1)).unwrap_or(id);
            let (plan, data) =
                is_free(id).then(|| plan_move(report, source, &bounds, cluster))??;
            Some((data, id, plan))
        });
        // The store with the least data among all candidates: otherwise data would move from one
        // full store to another, and on from there.
        if let Some((_, id, plan)) = plans.min_by_key(|(data, ..)| *data) {
            return Some((id, plan));
        }
    }
    None
}

/// Facts about all stores. In a balanced cluster they save a look at every store for every region.
struct ClusterBounds<'a> {
    /// Of the stores that can take more, the emptiest of each zone and share; the emptiest first.
    takers: Vec<(u64, StoreId, &'a StoreCondition)>,
    /// Largest share among them.
    share_max: u64,
    /// Peers from which a store has nearly every region, and so cannot get its share.
    saturated_peers: usize,
}

impl<'a> ClusterBounds<'a> {
    /// Returns `None` if no store can take more.
    fn new(regions: &RegionMap, cluster: &'a ClusterView) -> Option<Self> {
        let takers =
            cluster.stores.iter().filter(|(_, it)| it.can_accept_peer() && it.has_room_for(0));
        let mut takers = Vec::from_iter(takers.map(|(id, it)| (it.weighted_data(), *id, it)));
        takers.sort_unstable_by_key(|(data, id, _)| (*data, *id));
        let locations = &cluster.locations;
        let zone = |id| locations.label(id, locations.levels().first()?);
        let mut kinds = BTreeSet::new();
        takers.retain(|(_, id, store)| kinds.insert((zone(*id), store.share())));
        let share_max = takers.iter().map(|(.., store)| store.share()).max()?;
        Some(Self { takers, share_max, saturated_peers: regions.len() - regions.len() / 10 })
    }

    /// Returns false if each store that could replace `old` would have `left` or more afterwards.
    fn may_help(
        &self,
        cluster: &ClusterView,
        (region, old): (&Region, &Peer),
        bytes: u64,
        left: u64,
    ) -> bool {
        let added_min = per_share(bytes, self.share_max);
        let has_own_levels =
            || cluster.locations_for(region).levels() != cluster.locations.levels();
        let neighbours = |store| cluster.shared_locations(region, old, store).first().copied();
        let takers = self.takers.iter();
        takers.take_while(|(data, ..)| data.saturating_add(added_min) < left).any(|(_, id, to)| {
            to.weighted_data_with(bytes) < left
                && (neighbours(*id) <= neighbours(old.store) || has_own_levels())
        })
    }
}

fn must_shed(store: &StoreCondition) -> bool {
    store.free_space() >= FreeSpace::Critical
}

/// Plans to move the region's peer away from `source`. Returns the plan and the data of the target
/// store; `None` if the region should stay.
fn plan_move(
    report: &RegionHeartbeat,
    source: StoreId,
    bounds: &ClusterBounds<'_>,
    cluster: &ClusterView,
) -> Option<(OperatorPlan, u64)> {
    let region = &report.region;
    let from = cluster.stores.get(&source)?;
    let has_tolerance = !cluster.flaws.has(SchedulerFlaw::NoBalanceTolerance);
    let bytes = if has_tolerance { report.weight_bytes() } else { 0 };
    let left = per_share(from.weight_bytes.saturating_sub(bytes), from.share());
    let old = region.peer_on(source)?;
    let may_help =
        || !cluster.is_hot(report) && bounds.may_help(cluster, (region, &old), bytes, left);
    if !must_shed(from) && !may_help() {
        return None;
    }
    if !cluster.has_desired_peers(region) || !cluster.is_region_healthy_except(report, Some(&old)) {
        return None;
    }
    let targets = Vec::from_iter(cluster.replacement_stores(region, &old, report.size_bytes));
    // Without failure domains, the stores of the other peers take from the source too.
    let is_flat = cluster.locations_for(region).has_no_levels();
    let others = region.peers.iter().filter(|peer| is_flat && peer.id != old.id);
    let others = others.filter_map(|peer| cluster.stores.get(&peer.store)).filter(|store| {
        store.peers < bounds.saturated_peers && store.has_room_for(report.size_bytes)
    });
    let mean = mean_data(targets.iter().map(|(_, store)| *store).chain(others).chain([from]));
    let helps = |to: &StoreCondition| {
        left > to.weighted_data_with(bytes)
            && from.weighted_data() > mean
            && to.weighted_data() < mean
    };
    let free = targets.iter().filter(|(_, to)| !to.is_at_arriving_limit());
    let useful = free.filter(|(_, to)| must_shed(from) || helps(to));
    let (store, to) = useful.min_by_key(|(id, to)| (to.weighted_data_with(bytes), *id))?;
    Some((OperatorPlan::ReplacePeer { old, store: *store }, to.weighted_data()))
}

/// Returns the weighted data that each of these stores has once they are balanced.
fn mean_data<'a>(stores: impl Iterator<Item = &'a StoreCondition>) -> u64 {
    let (bytes, shares) = stores.fold((0_u64, 0), |(bytes, shares), store| {
        (bytes.saturating_add(store.weight_bytes), shares + store.share())
    });
    per_share(bytes, shares)
}

#[cfg(test)]
mod tests;
