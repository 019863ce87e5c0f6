//! Load balancing: spreads hot regions over the stores.
//!
//! Leaders serve reads, and every replica applies writes. A store with too many reads therefore
//! transfers the leaders of hot regions, and a store with too many writes moves peers of hot
//! regions away:
//!
//! ```text
//!   reads on    ├────────────┤├────┤├──┤      the hottest region that fits moves: afterwards the
//!   store 1       region 7      9    4        source has no less load than the target
//!   store 2     ├────┤          │
//!                     ◀─────────┘
//! ```
//!
//! A region that makes up most of the load of its store stays: moving it would only move the
//! problem. A moved region is not moved again for a while, and its load counts on the target until
//! the new leader has reported it; otherwise the same load would be moved repeatedly.

use std::collections::BTreeMap;

use kiva_base::{Moment, RegionId, StoreId};

use crate::cluster::{ClusterView, FreeSpace};
use crate::limits::{LOAD_MOVE_COOLDOWN, LOAD_TOLERANCE_PERCENT};
use crate::operator::OperatorPlan;
use crate::regions::{RegionHeartbeat, RegionMap};

/// Kind of load that a region causes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoadKind {
    /// Keys read, or their size if that weighs more, on its leader.
    Read,
    /// Keys written, or their size if that weighs more, on all its stores.
    Written,
}

impl LoadKind {
    fn of(self, report: &RegionHeartbeat) -> u64 {
        match self {
            Self::Read => report.read_load(),
            Self::Written => report.write_load(),
        }
    }
}

/// Regions that were moved for their load recently.
#[derive(Debug, Default)]
pub struct RecentLoadMoves {
    regions: BTreeMap<RegionId, RecentLoadMove>,
}

#[derive(Debug)]
struct RecentLoadMove {
    kind: LoadKind,
    from: StoreId,
    to: StoreId,
    /// Keys per second at the time of the move.
    load: u64,
    moved_at: Moment,
}

impl RecentLoadMoves {
    /// Removes the moves that are older than [`LOAD_MOVE_COOLDOWN`].
    pub fn remove_expired(&mut self, now: Moment) {
        self.regions.retain(|_, moved| now.since(moved.moved_at) < LOAD_MOVE_COOLDOWN);
    }

    /// Returns true if the region was moved recently.
    pub fn contains(&self, region: RegionId) -> bool {
        self.regions.contains_key(&region)
    }

    /// Records the move of a region.
    pub fn record(&mut self, found: &LoadMove, report: &RegionHeartbeat, now: Moment) {
        let LoadMove { kind, from, to, .. } = *found;
        let moved = RecentLoadMove { kind, from, to, load: kind.of(report), moved_at: now };
        self.regions.insert(report.region.id, moved);
    }

    /// Returns the load of a region and the stores that bear it.
    fn region_load(&self, report: &RegionHeartbeat, kind: LoadKind) -> (u64, Vec<StoreId>) {
        let leader = report.leader.map(|leader| leader.store);
        let mut stores = match kind {
            LoadKind::Read => leader.into_iter().collect(),
            LoadKind::Written => {
                report.region.peers.iter().map(|peer| peer.store).collect::<Vec<_>>()
            }
        };
        match self.regions.get(&report.region.id).filter(|moved| moved.kind == kind) {
            Some(moved) => {
                // Reports may be from before or after the move, and a new leader has measured
                // little yet.
                stores.retain(|store| *store != moved.from && *store != moved.to);
                stores.push(moved.to);
                (moved.load.max(kind.of(report)), stores)
            }
            None => (kind.of(report), stores),
        }
    }
}

/// Planned move of a region for its load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadMove {
    /// Region to move.
    pub region: RegionId,
    /// Plan of the move.
    pub plan: OperatorPlan,
    kind: LoadKind,
    from: StoreId,
    to: StoreId,
}

/// Returns the load of each healthy store in keys per second, summed over the busy regions.
pub fn store_loads(
    regions: &RegionMap,
    cluster: &ClusterView,
    moved: &RecentLoadMoves,
    kind: LoadKind,
) -> BTreeMap<StoreId, u64> {
    let sound = cluster.stores.iter().filter(|(_, store)| store.is_healthy());
    let mut loads: BTreeMap<StoreId, u64> = sound.map(|(id, _)| (*id, 0)).collect();
    for report in regions.busy() {
        let (load, stores) = moved.region_load(report, kind);
        for store in stores {
            if let Some(sum) = loads.get_mut(&store) {
                *sum = sum.saturating_add(load);
            }
        }
    }
    loads
}

/// Returns the next region to move for its load, among those that `is_free` accepts. `None` if the
/// load is balanced or no move would help.
pub fn next_load_move(
    regions: &RegionMap,
    cluster: &ClusterView,
    moved: &RecentLoadMoves,
    is_free: impl Fn(RegionId) -> bool,
) -> Option<LoadMove> {
    [LoadKind::Written, LoadKind::Read].into_iter().find_map(|kind| {
        let loads = store_loads(regions, cluster, moved, kind);
        let all = loads.values().fold(0_u64, |all, load| all.saturating_add(*load));
        let mean = all / (loads.len() as u64).max(1);
        let mut sources: Vec<_> = loads.iter().map(|(id, load)| (*load, *id)).collect();
        sources.sort_unstable_by(|one, other| other.cmp(one));
        let is_high = |load: u64| load > mean.saturating_add(mean / 100 * LOAD_TOLERANCE_PERCENT);
        let mut sources = sources.into_iter().take_while(|(load, _)| is_high(*load));
        sources.find_map(|(_, from)| {
            let serves =
                |report: &&RegionHeartbeat| moved.region_load(report, kind).1.contains(&from);
            let hot = regions.busy().filter(|report| cluster.is_hot(report)).filter(serves);
            let mut hot: Vec<_> = hot.filter(|report| is_free(report.region.id)).collect();
            hot.sort_by_key(|report| std::cmp::Reverse(kind.of(report)));
            hot.into_iter().find_map(|report| plan_move(report, cluster, &loads, kind, from))
        })
    })
}

/// Plans a move of the region that reduces the load of `from`, if there is one.
fn plan_move(
    report: &RegionHeartbeat,
    cluster: &ClusterView,
    loads: &BTreeMap<StoreId, u64>,
    kind: LoadKind,
    from: StoreId,
) -> Option<LoadMove> {
    let region = &report.region;
    let old = region.peer_on(from)?;
    let load = kind.of(report);
    if load == 0 || !cluster.has_desired_peers(region) || !cluster.is_region_healthy(report) {
        return None;
    }
    let difference = |to: StoreId| loads.get(&from)?.checked_sub(*loads.get(&to)?);
    // With half of the difference at most, the target does not become the busier one, which would
    // move the region back.
    let helps = |to: &StoreId| difference(*to).is_some_and(|difference| difference / 2 >= load);
    let least = |stores: &mut dyn Iterator<Item = StoreId>| {
        stores.filter(helps).min_by_key(|store| (loads.get(store).copied(), *store))
    };
    let found = |to, plan| Some(LoadMove { region: region.id, plan, kind, from, to });
    let leader = cluster.candidate(report, report.leader?.store)?;
    let can_lead = |store: &StoreId| {
        let candidate = cluster.candidate(report, *store).filter(|it| it.space == FreeSpace::Ample);
        candidate.is_some_and(|it| it.may_replace(&leader).is_some())
    };
    if kind == LoadKind::Read {
        // A leader transfer moves no data, so it is preferred.
        let voters = report.followers().filter(|peer| peer.role == old.role);
        if let Some(to) = least(&mut voters.map(|peer| peer.store).filter(can_lead)) {
            return found(to, OperatorPlan::TransferLeader(region.peer_on(to)?));
        }
    }
    let free = cluster.replacement_stores(region, &old, report.size_bytes);
    let mut free = free.filter(|(_, store)| !store.is_at_arriving_limit()).map(|(id, _)| id);
    let to = match kind {
        LoadKind::Read => least(&mut free.filter(can_lead))?,
        LoadKind::Written => least(&mut free)?,
    };
    let plan = if report.leader.is_some_and(|leader| leader.id == old.id) && can_lead(&to) {
        OperatorPlan::MoveLeader { old, store: to }
    } else {
        OperatorPlan::ReplacePeer { old, store: to }
    };
    found(to, plan)
}

#[cfg(test)]
mod tests;
