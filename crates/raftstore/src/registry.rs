//! Regions of a store, as seen by all of its threads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kiva_base::map::SeededMap;
use kiva_base::{IgnorePoison, KeyRange, Moment, Region, RegionId, StoreId, Timestamp};
use kiva_engine::LostRange;
use kiva_raftlog::slow_store::SlowStoreDetector;

use crate::consistency_check::{ConsistencyStats, DestroyedRanges};
use crate::gc_watermark::GcWatermark;
use crate::handover::HandoverOffers;
use crate::knobs::REGION_HINTS_MAX;
use crate::link_probe::LinkProbes;
use crate::placement::FollowerLag;
use crate::read_delegate::{PeerInfo, ReadDelegate};
use crate::region_ranges::RegionRanges;
use crate::roll_call::RollCalls;
use crate::sync::RwLock;
use crate::timings::ReplicaTimings;

/// Regions of a store, shared by all threads. Clones share the data.
#[derive(Clone, Default)]
pub struct RegionRegistry {
    /// Read by every request, written when a peer is created or destroyed.
    delegates: Arc<RwLock<SeededMap<RegionId, Arc<ReadDelegate>>>>,
    /// Key ranges of the regions.
    pub(crate) ranges: RegionRanges,
    /// Results of the consistency checks.
    pub(crate) tally: Arc<ConsistencyStats>,
    /// Ranges that these leave out.
    pub(crate) destroyed: Arc<DestroyedRanges>,
    /// GC watermark of the store.
    pub(crate) gc_watermark: Arc<GcWatermark>,
    /// Delay of committed entries that wait for the engine.
    pub(crate) apply_delay: Arc<SlowStoreDetector>,
    /// Durations of log writes and of applying.
    pub(crate) timings: Arc<ReplicaTimings>,
    /// Hibernating peers.
    pub(crate) roll_calls: Arc<RollCalls>,
    /// Offers to take over leaders.
    pub(crate) handover: Arc<HandoverOffers>,
    /// State of the links to other stores.
    pub(crate) link_probes: Arc<LinkProbes>,
}

impl RegionRegistry {
    /// Creates an empty set of regions on a store with this GC watermark.
    pub(crate) fn with_gc_watermark(gc_watermark: GcWatermark) -> Self {
        Self { gc_watermark: Arc::new(gc_watermark), ..Self::default() }
    }

    /// Returns the read delegate of a region; `None` without a local peer.
    pub fn get(&self, region: RegionId) -> Option<Arc<ReadDelegate>> {
        self.delegates.read().ignore_poison().get(&region).cloned()
    }

    /// Returns all local peers, by region id.
    pub fn all(&self) -> Vec<Arc<PeerInfo>> {
        let delegates = self.delegates.read().ignore_poison();
        let mut all: Vec<_> = delegates.values().map(|delegate| delegate.info()).collect();
        all.sort_unstable_by_key(|info| info.region.id);
        all
    }

    /// Returns the leaders that serve keys of a range, in no order.
    pub(crate) fn serving(&self, range: &KeyRange) -> Vec<(Arc<ReadDelegate>, Arc<PeerInfo>)> {
        let delegates = self.ranges.owners_of(range).into_iter().filter_map(|it| self.get(it));
        let peers = delegates.map(|delegate| (delegate.clone(), delegate.info()));
        let serves = |info: &PeerInfo| info.is_serving && info.merges_into.is_none();
        peers.filter(|(_, info)| serves(info) && info.region.range.overlaps(range)).collect()
    }

    /// Returns the regions whose leader is local and holds a lease at `now`, in no order.
    pub(crate) fn leased_regions(&self, now: Moment) -> Vec<Arc<Region>> {
        let delegates = self.delegates.read().ignore_poison();
        let leased_regions = delegates.values().filter_map(|delegate| {
            let info = delegate.info();
            delegate.holds_lease(&info, now).then(|| info.region.clone())
        });
        leased_regions.collect()
    }

    /// Returns the regions whose local peer has data, is awake and knows no leader, in no order.
    pub(crate) fn leaderless(&self) -> Vec<RegionId> {
        let delegates = self.delegates.read().ignore_poison();
        let awake = delegates.values().filter(|it| !it.is_hibernating()).map(|it| it.info());
        let leaderless = awake.filter(|it| it.leader.is_none() && !it.region.peers.is_empty());
        leaderless.map(|info| info.region.id).collect()
    }

    /// Returns the stores of all peers of the local regions.
    pub(crate) fn stores(&self) -> BTreeSet<StoreId> {
        let mut stores = BTreeSet::new();
        for delegate in self.delegates.read().ignore_poison().values() {
            stores.extend(delegate.info().region.peers.iter().map(|peer| peer.store));
        }
        stores
    }

    pub(crate) fn follower_lags(&self) -> BTreeMap<StoreId, FollowerLag> {
        let mut sums = BTreeMap::new();
        let delegates = self.delegates.read().ignore_poison();
        for (store, lag) in delegates.values().flat_map(|it| it.follower_lags()) {
            *sums.entry(store).or_default() += lag;
        }
        sums
    }

    /// Returns the regions that have keys in a lost range of the engine.
    pub(crate) fn damaged(&self, lost: &[LostRange]) -> BTreeSet<RegionId> {
        let mut damaged = BTreeSet::new();
        for lost in lost {
            // A region also owns the range of a snapshot that is about to replace the damage.
            let has_keys = |region: &RegionId| {
                let info = self.get(*region).map(|delegate| delegate.info());
                info.is_some_and(|it| {
                    !it.region.peers.is_empty() && it.region.range.overlaps(&lost.range)
                })
            };
            damaged.extend(self.ranges.owners_of(&lost.range).into_iter().filter(has_keys));
        }
        damaged
    }

    /// Returns the smallest safe timestamp of the regions that overlap `range`. Ignores hibernating
    /// regions, whose safe timestamp is updated on demand, and regions without one.
    pub(crate) fn safe_ts_in_range(&self, range: &KeyRange) -> Option<Timestamp> {
        let delegates = self.delegates.read().ignore_poison();
        let known = delegates
            .values()
            .filter(|delegate| !delegate.is_hibernating() && !delegate.safe_ts().is_zero());
        let known = known.filter(|delegate| delegate.info().region.range.overlaps(range));
        known.map(|delegate| delegate.safe_ts()).min()
    }

    /// Returns a timestamp up to which every replica has all writes; zero if one of them has not
    /// heard of any since the start.
    pub(crate) fn complete_ts(&self) -> Timestamp {
        let delegates = self.delegates.read().ignore_poison();
        // A hibernating region has had no write since its safe timestamp.
        let limiting =
            delegates.values().filter(|it| !it.is_hibernating() || it.safe_ts().is_zero());
        let latest = || delegates.values().map(|delegate| delegate.safe_ts()).max();
        limiting.map(|delegate| delegate.safe_ts()).min().or_else(latest).unwrap_or_default()
    }

    /// Returns the region and the local ones that were split off from it since `version`, to update
    /// clients with a stale epoch.
    pub(crate) fn split_since(&self, region: &Region, version: u64) -> Vec<Region> {
        let splits = region.epoch.version.saturating_sub(version);
        let splits = REGION_HINTS_MAX.cap(usize::try_from(splits).unwrap_or(usize::MAX));
        let mut found = vec![region.clone()];
        while found.len() <= splits
            && let Some(end) = found.last().map(|last| last.range.end()).filter(|it| !it.is_empty())
            && let Some(delegate) =
                self.ranges.region_starting_at(end).and_then(|next| self.get(next))
        {
            let next = delegate.info();
            if next.region.peers.is_empty() {
                // A new peer that has no data yet.
                break;
            }
            found.push(Region::clone(&next.region));
        }
        found
    }

    pub(crate) fn insert(&self, region: RegionId, delegate: Arc<ReadDelegate>) {
        self.delegates.write().ignore_poison().insert(region, delegate);
    }

    pub(crate) fn remove(&self, region: RegionId) {
        self.delegates.write().ignore_poison().remove(&region);
    }
}
