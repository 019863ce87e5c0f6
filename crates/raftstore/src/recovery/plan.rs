//! Choice of the replica from which each key continues.
//!
//! All boundaries cut the key space into intervals. An interval of a region with a majority is left
//! alone. Otherwise the region with the highest version wins, and among its replicas the one that
//! would win an election.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kiva_base::{Epoch, KeyRange, Peer, PeerId, PeerRole, Region, RegionId, StoreId};
use kiva_raft::{Membership, NodeId};

use super::{Rebuild, ReplicaState};
use crate::meta::node_id;

/// Steps of a recovery, in the order in which they have to run.
///
/// Older replicas come first: once the scheduler has heard of a newer region at a replica's first
/// key, it takes that replica for a stale one. Replicas are only deleted at the end.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// Empty if every key has a region with a majority.
    pub steps: Vec<PlannedStep>,
}

/// Step of a recovery, before its regions have ids.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedStep {
    /// Store that runs the step.
    pub store: StoreId,
    /// Replica to replace; `None` for keys of which no replica is left.
    pub source: Option<ReplicaState>,
    /// New regions in key order; none if the replica is only deleted.
    pub ranges: Vec<PlannedRange>,
}

/// Range of a new region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedRange {
    /// The keys.
    pub range: KeyRange,
    /// Version above all that the keys are known to have had.
    pub version: u64,
    /// True if the source has missed a split, a merge or a membership change that the scheduler
    /// knows of, and with it all later writes.
    pub is_outdated: bool,
}

/// Refusal to plan while a region with a majority has yet to apply a split or a merge.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("region {0} has a majority, but is behind a split or a merge of its keys")]
pub struct Unsettled(pub RegionId);

/// Replicas and regions that have one interval.
#[derive(Clone, Default)]
struct Interval<'a> {
    /// Newest region with a majority.
    working: Option<&'a Region>,
    /// Region with a majority that has given these keys away, though one of its members lags.
    lagging: Option<&'a Region>,
    /// Replicas that no working group counts on.
    orphans: Vec<&'a ReplicaState>,
    /// Region according to the scheduler.
    known: Option<&'a Region>,
}

/// Plans a recovery from the `replicas` of all surviving stores, and the regions `known` to the
/// scheduler. Empty regions go to `stores` in turn, and do not span any of the `required`
/// boundaries.
///
/// # Panics
/// If `stores` is empty.
pub fn plan(
    replicas: &[ReplicaState],
    known: &[Region],
    required: &[Bytes],
    stores: &[StoreId],
) -> Result<Plan, Unsettled> {
    let working = working_regions(replicas);
    let ranges = replicas.iter().map(|it| &it.record.region).chain(known).map(|it| &it.range);
    let bounds = ranges.flat_map(|range| [range.start(), range.end()]).chain(required);
    let starts = Vec::from_iter(BTreeSet::from_iter(bounds.cloned().chain([Bytes::new()])));
    let intervals = intervals(&starts, replicas, known, &working);

    let mut rebuilt: BTreeMap<PeerId, PlannedStep> = BTreeMap::new();
    let mut empty: Vec<PlannedRange> = Vec::new();
    for (number, interval) in intervals.iter().enumerate() {
        let best = interval.best_orphan()?;
        if interval.working.is_some() {
            continue;
        }
        let end = starts.get(number + 1).cloned().unwrap_or_default();
        let range = KeyRange::new(starts[number].clone(), end).expect("the starts ascend");
        let epoch = best.map(|best| best.record.region.epoch);
        let all = interval.orphans.iter().map(|it| &it.record.region).chain(interval.known);
        let planned = PlannedRange {
            // Above every version that these keys have had, or the scheduler would take the new
            // region for a stale one.
            version: all.map(|region| region.epoch.version).max().unwrap_or(0) + 1,
            is_outdated: epoch.zip(interval.known).is_some_and(|(own, known)| {
                own.version < known.epoch.version || own.conf_ver < known.epoch.conf_ver
            }),
            range,
        };
        let start = planned.range.start();
        let is_required = required.contains(start);
        match best {
            Some(best) => {
                let step = rebuilt.entry(best.peer.id).or_insert_with(|| PlannedStep::of(best));
                extend(&mut step.ranges, planned, is_required);
            }
            None => {
                let is_known = interval.known.is_some_and(|it| it.range.start() == start);
                extend(&mut empty, planned, is_required || is_known);
            }
        }
    }

    let is_obsolete = |replica: &&ReplicaState| {
        // The target of a merge may still need its source on this store.
        let target = replica.record.merge_target().map(|target| target.id);
        !rebuilt.contains_key(&replica.peer.id)
            && !working.contains_key(&replica.record.region.id)
            && !target.is_some_and(|target| working.contains_key(&target))
    };
    let obsolete: Vec<_> = replicas.iter().filter(is_obsolete).map(PlannedStep::of).collect();
    let mut steps: Vec<_> = rebuilt.into_values().collect();
    steps.sort_by_key(|step| step.source.as_ref().map(|it| it.record.region.epoch.version));
    for (range, &store) in empty.into_iter().zip(stores.iter().cycle()) {
        steps.push(PlannedStep { store, source: None, ranges: vec![range] });
    }
    steps.extend(obsolete);
    Ok(Plan { steps })
}

impl Plan {
    /// Returns true if both plans do the same. Leaderless replicas do not change, so a plan that
    /// stays the same for several election timeouts is no artefact of a change in progress.
    pub fn has_same_steps(&self, other: &Self) -> bool {
        let source = |step: &PlannedStep| step.source.as_ref().map(|it| (it.peer, it.last));
        let is_same = |(one, other): (&PlannedStep, &PlannedStep)| {
            source(one) == source(other) && one.ranges == other.ranges
        };
        self.steps.len() == other.steps.len() && self.steps.iter().zip(&other.steps).all(is_same)
    }
}

impl PlannedStep {
    fn of(source: &ReplicaState) -> Self {
        Self { store: source.peer.store, source: Some(source.clone()), ranges: Vec::new() }
    }

    /// Returns the request for the store. `ids` has a region id and a peer id for each range.
    pub fn to_rebuild(&self, ids: impl IntoIterator<Item = (RegionId, PeerId)>) -> Rebuild {
        let region = |(planned, (id, peer)): (&PlannedRange, (RegionId, PeerId))| Region {
            id,
            range: planned.range.clone(),
            epoch: Epoch { version: planned.version, ..Epoch::FIRST },
            peers: vec![Peer { id: peer, store: self.store, role: PeerRole::Voter }],
        };
        let regions: Vec<_> = self.ranges.iter().zip(ids).map(region).collect();
        assert_eq!(regions.len(), self.ranges.len(), "each range needs ids");
        let source = self.source.as_ref().map(|it| (it.record.region.id, it.record.region.epoch));
        let last_index = self.source.as_ref().map_or(0, |it| it.last.index.0);
        Rebuild { source, last_index, regions }
    }
}

impl<'a> Interval<'a> {
    /// Returns the orphan with the newest data.
    fn best_orphan(&self) -> Result<Option<&'a ReplicaState>, Unsettled> {
        let version = |replica: &ReplicaState| replica.record.region.epoch.version;
        let newest = self.orphans.iter().copied().max_by_key(|replica| version(replica));
        let newest_version = newest.map_or(0, version);
        let known_version = self.known.map_or(0, |known| known.epoch.version);
        match (self.working, self.lagging) {
            // In both cases a group that can still apply its log will change who has these keys. A
            // new region for them could overlap its result.
            (Some(working), _) if working.epoch.version < newest_version.max(known_version) => {
                return Err(Unsettled(working.id));
            }
            (None, Some(lagging)) if lagging.epoch.version >= newest_version => {
                return Err(Unsettled(lagging.id));
            }
            _ => {}
        }
        let region = newest.map(|replica| replica.record.region.id);
        let peers = self.orphans.iter().copied().filter(|it| Some(it.record.region.id) == region);
        // Raft's rule for elections: no other survivor has a committed entry that this one lacks.
        let is_whole = |it: &ReplicaState| (!it.has_lost_keys, !it.has_lost_entries);
        Ok(peers.max_by_key(|it| (it.last.term, it.last.index, version(it), is_whole(it))))
    }
}

/// Returns the regions that can elect a leader, each as its most advanced replica has it.
fn working_regions(replicas: &[ReplicaState]) -> BTreeMap<RegionId, &Region> {
    let mut groups: BTreeMap<RegionId, Vec<&ReplicaState>> = BTreeMap::new();
    for replica in replicas.iter().filter(|replica| replica.can_vote) {
        groups.entry(replica.record.region.id).or_default().push(replica);
    }
    let working = groups.into_values().filter_map(|group| {
        let epoch = |replica: &&ReplicaState| replica.record.region.epoch;
        let newest = group.iter().copied().max_by_key(|it| (epoch(it).conf_ver, epoch(it).version));
        let record = &newest?.record;
        let is_present = |voter: &&NodeId| group.iter().any(|it| node_id(it.peer.id) == **voter);
        let has_majority =
            |voters: &[NodeId]| 2 * voters.iter().filter(is_present).count() > voters.len();
        // A joint configuration needs a majority of both its halves.
        let has_quorum = |membership: &Membership| {
            has_majority(membership.voters())
                && (!membership.is_joint() || has_majority(membership.outgoing()))
        };
        // A candidate counts votes by its own membership. If only a learner has applied the newest
        // one, the voters may wait forever for a majority of the one before.
        let can_win = |replica: &&ReplicaState| {
            let own = &replica.record.membership;
            own.is_voter(node_id(replica.peer.id)) && has_quorum(own)
        };
        let can_elect = has_quorum(&record.membership) && group.iter().any(can_win);
        let works = can_elect || group.iter().any(|replica| replica.is_leading);
        works.then_some((record.region.id, &record.region))
    });
    working.collect()
}

/// Returns the interval of each start key.
fn intervals<'a>(
    starts: &[Bytes],
    replicas: &'a [ReplicaState],
    known: &'a [Region],
    working: &BTreeMap<RegionId, &'a Region>,
) -> Vec<Interval<'a>> {
    let mut intervals = vec![Interval::default(); starts.len()];
    let of = |range: &KeyRange| {
        let position = |key| starts.partition_point(|start| start < key);
        let end = if range.end().is_empty() { starts.len() } else { position(range.end()) };
        position(range.start())..end
    };
    let keep_newer = |slot: &mut Option<&'a Region>, region: &'a Region| {
        *slot = slot.filter(|it| it.epoch.version > region.epoch.version).or(Some(region));
    };
    for region in known {
        for interval in &mut intervals[of(&region.range)] {
            keep_newer(&mut interval.known, region);
        }
    }
    for region in working.values() {
        for interval in &mut intervals[of(&region.range)] {
            keep_newer(&mut interval.working, region);
        }
    }
    for replica in replicas {
        let region = &replica.record.region;
        let is_listed = |group: &&Region| group.peers.iter().any(|it| it.id == replica.peer.id);
        let is_member = replica.can_vote && working.get(&region.id).is_some_and(is_listed);
        for interval in &mut intervals[of(&region.range)] {
            if is_member {
                keep_newer(&mut interval.lagging, region);
            } else {
                interval.orphans.push(replica);
            }
        }
    }
    intervals
}

/// Adds a range to the last one if it continues it, and otherwise as a new one.
fn extend(ranges: &mut Vec<PlannedRange>, next: PlannedRange, starts_region: bool) {
    match ranges.last_mut().filter(|last| !starts_region && last.range.end() == next.range.start())
    {
        Some(last) => {
            last.range = last.range.merge(&next.range).expect("they are adjacent");
            last.version = last.version.max(next.version);
            last.is_outdated |= next.is_outdated;
        }
        None => ranges.push(next),
    }
}
