//! Index of all regions by key, id and store, built from the heartbeats of their leaders.
//!
//! Regions are ordered by end key, because the region that contains a key is the first one that
//! ends after it. An unbounded end sorts last:
//!
//! ```text
//!   ["" , "m") ──▶ end "m"        key "k": first end > "k" is "m"      contains it if start <= "k"
//!   ["m", "" ) ──▶ end ∞          key "m": first end > "m" is ∞
//! ```
//!
//! Heartbeats may be late, duplicated or out of order. A heartbeat older than the known state is
//! rejected: first by epoch, which orders the changes of a region, then by term, which orders its
//! leaders. A newer one removes all regions that it overlaps, because they must have been split or
//! merged since.

mod store_regions;
mod tree;
mod validate;

use std::collections::BTreeSet;
use std::sync::Arc;

use kiva_base::{Epoch, KeyRange, Peer, PeerId, RaftTerm, Region, RegionId, RegionLoad, StoreId};

use crate::limits::{BUSY_KEYS_PER_S, LOAD_BYTES_PER_KEY, REGION_WEIGHT_MIN};

use store_regions::RegionsByStore;
pub use store_regions::{PeerKind, StoreRegionStats};
use tree::RegionTree;
pub use validate::Inconsistency;

/// Heartbeat of a region's leader: its view of the region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionHeartbeat {
    /// Id, range, epoch and peers.
    pub region: Region,
    /// Leader, one of the peers, if known.
    pub leader: Option<Peer>,
    /// Term of the leader. Zero if no heartbeat has arrived since the scheduler started.
    pub term: RaftTerm,
    /// True while the region is in a joint configuration.
    pub is_joint: bool,
    /// Peers that do not respond to the leader.
    pub down: Vec<DownPeer>,
    /// Peers that lag far behind.
    pub pending: Vec<Peer>,
    /// Approximate size in bytes.
    pub size_bytes: u64,
    /// Approximate number of keys.
    pub keys: u64,
    /// Current load.
    pub load: RegionLoad,
}

/// Peer that does not respond.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DownPeer {
    /// The peer.
    pub peer: Peer,
    /// Time without a response in seconds.
    pub seconds: u64,
}

impl RegionHeartbeat {
    /// Creates the state of a region before its first heartbeat. A single peer is its own leader.
    pub fn new(region: Region) -> Self {
        let leader = match region.peers[..] {
            [only] => Some(only),
            _ => None,
        };
        Self {
            region,
            leader,
            term: RaftTerm(0),
            is_joint: false,
            down: Vec::new(),
            pending: Vec::new(),
            size_bytes: 0,
            keys: 0,
            load: RegionLoad::default(),
        }
    }

    /// Returns true if a heartbeat has arrived since the scheduler started.
    pub fn is_reported(&self) -> bool {
        self.term > RaftTerm(0)
    }

    /// Returns the weight for data balancing: a region without data has a cost, too.
    pub fn weight_bytes(&self) -> u64 {
        self.size_bytes.max(REGION_WEIGHT_MIN)
    }

    /// Returns the load of its reads in keys per second. Large results count as several keys.
    pub fn read_load(&self) -> u64 {
        self.load.keys_read.max(self.load.bytes_read / LOAD_BYTES_PER_KEY)
    }

    /// Returns the load of its writes in that unit.
    pub fn write_load(&self) -> u64 {
        self.load.keys_written.max(self.load.bytes_written / LOAD_BYTES_PER_KEY)
    }

    /// Returns the load of its reads and writes in that unit.
    pub fn total_load(&self) -> u64 {
        self.read_load().saturating_add(self.write_load())
    }

    /// Iterates over the peers except the leader.
    pub fn followers(&self) -> impl Iterator<Item = Peer> {
        let leader = self.leader.map(|leader| leader.id);
        self.region.peers.iter().copied().filter(move |peer| Some(peer.id) != leader)
    }

    /// Returns true if this peer lags far behind.
    pub fn is_pending(&self, peer: PeerId) -> bool {
        self.pending.iter().any(|pending| pending.id == peer)
    }

    /// Returns the time in seconds since this peer last responded to the leader; `None` if it
    /// responds.
    pub fn down_seconds(&self, peer: PeerId) -> Option<u64> {
        self.down.iter().find(|down| down.peer.id == peer).map(|down| down.seconds)
    }

    /// Returns true if both have the same place in all indexes of a [`RegionMap`].
    fn has_indexes_of(&self, other: &Self) -> bool {
        (&self.region, self.leader, &self.pending) == (&other.region, other.leader, &other.pending)
    }
}

/// Outdated heartbeat, which had no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StaleHeartbeat {
    /// The region has changed since.
    #[error("stale heartbeat of region {region}: epoch {reported:?}, known is {known:?}")]
    Epoch {
        /// Region of the heartbeat.
        region: RegionId,
        /// Epoch in the heartbeat.
        reported: Epoch,
        /// Known epoch of the region, or of another region that has taken over some of its keys.
        known: Epoch,
    },
    /// The region has had another leader since.
    #[error("stale heartbeat of region {region}: term {reported}, known is {known}")]
    Term {
        /// Region of the heartbeat.
        region: RegionId,
        /// Term of the heartbeat.
        reported: RaftTerm,
        /// Known term.
        known: RaftTerm,
    },
}

/// Effect of an accepted heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Observed {
    /// True if more than sizes and load has changed.
    pub has_changed: bool,
    /// Violated invariant, if any.
    pub inconsistency: Option<Inconsistency>,
}

/// All regions with their indexes.
///
/// Invariants: regions never overlap; `stores` always equals a recount over all regions.
#[derive(Clone, Debug, Default)]
pub struct RegionMap {
    tree: RegionTree,
    stores: RegionsByStore,
    /// Regions with a significant load.
    busy: BTreeSet<RegionId>,
    /// Sum of the load of all regions in keys per second.
    total_load: u128,
    /// Regions that differ from their saved record, including removed ones.
    unsaved: BTreeSet<RegionId>,
}

impl RegionMap {
    /// Updates a region from a heartbeat unless that is outdated.
    pub fn observe(&mut self, report: RegionHeartbeat) -> Result<Observed, StaleHeartbeat> {
        let id = report.region.id;
        if let Some(known) = self.tree.get(id) {
            check_fresh(&report, known)?;
            if report.has_indexes_of(known) {
                // The common case.
                let has_changed = known.is_reported() != report.is_reported()
                    || known.is_joint != report.is_joint
                    || known.down != report.down;
                if **known != report {
                    // The known keys stay, because the new ones may pin the buffer of a request.
                    let region = known.region.clone();
                    self.replace(Arc::new(RegionHeartbeat { region, ..report }));
                }
                return Ok(Observed { has_changed, inconsistency: None });
            }
        }
        let known = self.tree.get(id);
        let overlapped = self.overlapping(&report.region.range);
        for other in overlapped.iter().filter(|&&other| other != id) {
            let known = self.expect_region(*other).region.epoch;
            if known.version > report.region.epoch.version {
                return Err(StaleHeartbeat::Epoch {
                    region: id,
                    reported: report.region.epoch,
                    known,
                });
            }
        }
        let others = overlapped.iter().map(|other| &**self.expect_region(*other));
        let inconsistency = validate::find_inconsistency(&report, known.map(|k| &**k), others);
        if known.is_none_or(|k| k.region != report.region || k.leader != report.leader) {
            self.unsaved.insert(id);
        }
        self.remove(id);
        for gone in overlapped.into_iter().filter(|&other| other != id) {
            self.remove(gone);
            self.unsaved.insert(gone);
        }
        self.insert(Arc::new(report));
        Ok(Observed { has_changed: true, inconsistency })
    }

    /// Takes over a region from another map, in the order in which that has accepted heartbeats.
    pub(crate) fn adopt(&mut self, report: Arc<RegionHeartbeat>) {
        match self.tree.get(report.region.id) {
            Some(known) if Arc::ptr_eq(known, &report) => {}
            Some(known) if report.has_indexes_of(known) => self.replace(report),
            _ => {
                self.remove(report.region.id);
                for gone in self.overlapping(&report.region.range) {
                    self.remove(gone);
                }
                self.insert(report);
            }
        }
    }

    /// Removes a region without a heartbeat.
    pub(crate) fn forget(&mut self, id: RegionId) {
        self.remove(id);
    }

    /// Returns the region that contains an encoded key.
    pub fn by_key(&self, key: &[u8]) -> Option<&Arc<RegionHeartbeat>> {
        let found = self.ending_after(key).next()?;
        found.region.contains(key).then_some(found)
    }

    /// Returns the region with this id.
    pub fn by_id(&self, id: RegionId) -> Option<&Arc<RegionHeartbeat>> {
        self.tree.get(id)
    }

    /// Returns a region that another index refers to.
    fn expect_region(&self, id: RegionId) -> &Arc<RegionHeartbeat> {
        self.tree.get(id).expect("all indexes contain the same regions")
    }

    /// Returns the region to the left of the one that contains `key`.
    pub fn previous(&self, key: &[u8]) -> Option<&Arc<RegionHeartbeat>> {
        let start = self.by_key(key)?.region.range.start();
        if start.is_empty() {
            return None;
        }
        self.tree.ending_at(start)
    }

    /// Returns the regions that overlap `range`, in key order.
    pub fn covering<'a>(
        &'a self,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = &'a Arc<RegionHeartbeat>> {
        self.ending_after(range.start()).take_while(|report| {
            let begins_inside = range.end().is_empty() || report.region.range.start() < range.end();
            begins_inside && !range.is_empty()
        })
    }

    /// Iterates over all regions in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<RegionHeartbeat>> {
        self.tree.iter()
    }

    /// Iterates over the regions with a significant load, by id.
    pub fn busy(&self) -> impl Iterator<Item = &RegionHeartbeat> {
        self.busy.iter().map(|id| &**self.expect_region(*id))
    }

    /// Returns the load of all regions in keys per second.
    pub fn total_load(&self) -> u64 {
        u64::try_from(self.total_load).unwrap_or(u64::MAX)
    }

    /// Returns the number of regions.
    pub fn len(&self) -> usize {
        self.tree.len()
    }

    /// Returns true if there are no regions.
    pub fn is_empty(&self) -> bool {
        self.tree.len() == 0
    }

    /// Returns the statistics of the regions on `store`.
    pub fn store_regions(&self, store: StoreId) -> StoreRegionStats {
        self.stores.stats(store)
    }

    /// Returns true if at least this percentage of every store's regions has sent a heartbeat.
    pub fn are_reported(&self, percent: usize) -> bool {
        self.stores.are_reported(percent)
    }

    /// Iterates over the regions with a peer of this kind on `store`, by id, starting at `first`
    /// and wrapping around.
    pub fn on_store(
        &self,
        store: StoreId,
        kind: PeerKind,
        first: RegionId,
    ) -> impl Iterator<Item = &Arc<RegionHeartbeat>> {
        self.stores.on_store(store, kind, first).map(|id| self.expect_region(id))
    }

    /// Returns up to `count` regions by id, starting at `first`.
    pub fn page(
        &self,
        first: RegionId,
        count: usize,
    ) -> impl Iterator<Item = &Arc<RegionHeartbeat>> {
        self.tree.from(first).take(count)
    }

    /// Returns the number of regions that differ from their saved record.
    pub(crate) fn unsaved_len(&self) -> usize {
        self.unsaved.len()
    }

    /// Takes up to `count` ids of regions that differ from their saved record. The caller must save
    /// them.
    pub fn take_unsaved(&mut self, count: usize) -> Vec<RegionId> {
        let taken: Vec<_> = self.unsaved.iter().copied().take(count).collect();
        for id in &taken {
            self.unsaved.remove(id);
        }
        taken
    }

    /// Marks all regions as saved, except the loaded records of regions that no longer exist: those
    /// have to be deleted.
    pub fn on_loaded(&mut self, on_disk: impl IntoIterator<Item = RegionId>) {
        let gone = on_disk.into_iter().filter(|id| self.tree.get(*id).is_none());
        self.unsaved = gone.collect();
    }

    fn ending_after(&self, key: &[u8]) -> impl Iterator<Item = &Arc<RegionHeartbeat>> {
        self.tree.ending_after(key)
    }

    fn overlapping(&self, range: &KeyRange) -> Vec<RegionId> {
        self.covering(range).map(|report| report.region.id).collect()
    }

    /// Replaces a region with one that has the same place in all indexes.
    fn replace(&mut self, report: Arc<RegionHeartbeat>) {
        let known = self.tree.get_mut(report.region.id).expect("the region is known");
        self.stores.adjust(known, &report);
        if known.load != report.load {
            self.total_load += u128::from(report.total_load());
            self.total_load -= u128::from(known.total_load());
            update_busy(&mut self.busy, &report);
        }
        *known = report;
    }

    fn insert(&mut self, report: Arc<RegionHeartbeat>) {
        self.stores.add(&report);
        self.total_load += u128::from(report.total_load());
        update_busy(&mut self.busy, &report);
        self.tree.insert(report);
    }

    fn remove(&mut self, id: RegionId) {
        if let Some(report) = self.tree.remove(id) {
            self.stores.remove(&report);
            self.total_load -= u128::from(report.total_load());
            self.busy.remove(&id);
        }
    }
}

fn update_busy(busy: &mut BTreeSet<RegionId>, report: &RegionHeartbeat) {
    if report.total_load() >= BUSY_KEYS_PER_S {
        busy.insert(report.region.id)
    } else {
        busy.remove(&report.region.id)
    };
}

fn check_fresh(report: &RegionHeartbeat, known: &RegionHeartbeat) -> Result<(), StaleHeartbeat> {
    let region = report.region.id;
    if report.region.epoch.is_stale_against(known.region.epoch) {
        return Err(StaleHeartbeat::Epoch {
            region,
            reported: report.region.epoch,
            known: known.region.epoch,
        });
    }
    // A heartbeat with term 0 is from before the first election.
    if report.term < known.term {
        return Err(StaleHeartbeat::Term { region, reported: report.term, known: known.term });
    }
    Ok(())
}

#[cfg(test)]
impl RegionHeartbeat {
    /// A region of all keys with peer 10 + n on each store n of the list, led by the first.
    pub(crate) fn healthy(stores: &[u64]) -> Self {
        let peer = |number: &u64| Peer {
            id: PeerId::new(10 + number).unwrap(),
            store: StoreId::new(*number).unwrap(),
            role: kiva_base::PeerRole::Voter,
        };
        let peers: Vec<_> = stores.iter().map(peer).collect();
        let id = RegionId::new(1).unwrap();
        let epoch = Epoch::FIRST;
        let region = Region { id, range: KeyRange::ALL, epoch, peers };
        let leader = region.peers.first().copied();
        Self { leader, term: RaftTerm(6), size_bytes: 10, ..Self::new(region) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use bytes::Bytes;
    use kiva_base::fixtures;

    fn report(id: u64, start: &'static str, end: &'static str, version: u64) -> RegionHeartbeat {
        let peer = fixtures::voter(id + 100, 1);
        RegionHeartbeat::new(fixtures::region(
            id,
            start,
            end,
            Epoch { conf_ver: 1, version },
            vec![peer],
        ))
    }

    fn regions(reports: impl IntoIterator<Item = RegionHeartbeat>) -> RegionMap {
        let mut regions = RegionMap::default();
        for report in reports {
            regions.observe(report).unwrap();
        }
        regions
    }

    fn three() -> RegionMap {
        regions([report(1, "", "g", 3), report(2, "g", "p", 3), report(3, "p", "", 3)])
    }

    fn id(found: Option<&Arc<RegionHeartbeat>>) -> Option<u64> {
        found.map(|report| report.region.id.get())
    }

    fn ids(regions: &RegionMap) -> Vec<u64> {
        regions.iter().map(|report| report.region.id.get()).collect()
    }

    #[test]
    fn a_key_is_in_the_first_region_that_ends_after_it() {
        let regions = three();
        let expected = [("", 1), ("f", 1), ("g", 2), ("o\u{7f}", 2), ("p", 3), ("z", 3)];
        for (key, holder) in expected {
            assert_eq!(id(regions.by_key(key.as_bytes())), Some(holder), "{key}");
        }
        assert_eq!(id(regions.by_id(RegionId::new(2).unwrap())), Some(2));
    }

    #[test]
    fn a_gap_contains_no_key() {
        let regions = regions([report(1, "b", "c", 1), report(2, "d", "", 1)]);
        for key in ["", "a", "c", "cz"] {
            assert_eq!(id(regions.by_key(key.as_bytes())), None, "{key}");
        }
        assert_eq!(id(regions.previous(b"d")), None);
        assert_eq!(id(regions.previous(b"c")), None);
    }

    /// Covers 3C-region-tree, with the four above and below.
    #[test]
    fn the_previous_region_ends_where_this_one_begins() {
        let regions = three();
        assert_eq!(id(regions.previous(b"h")), Some(1));
        assert_eq!(id(regions.previous(b"z")), Some(2));
        assert_eq!(id(regions.previous(b"a")), None);
    }

    #[test]
    fn a_range_is_covered_from_its_first_key_to_its_last() {
        let regions = three();
        let covering = |start, end| {
            let range = KeyRange::new(start, end).unwrap();
            let found = regions.covering(&range).map(|report| report.region.id.get());
            found.collect::<Vec<_>>()
        };
        assert_eq!(covering("", ""), [1, 2, 3]);
        assert_eq!(covering("g", "p"), [2]);
        assert_eq!(covering("f", "pa"), [1, 2, 3]);
        assert_eq!(covering("q", ""), [3]);
    }

    /// Covers 3C-stale-check and 3C-valid-region.
    #[test]
    fn a_stale_heartbeat_is_rejected_by_epoch_then_by_term() {
        let mut regions = three();
        let older = regions.observe(report(2, "g", "p", 2)).unwrap_err();
        assert!(matches!(older, StaleHeartbeat::Epoch { .. }));
        let term = |term| RegionHeartbeat { term: RaftTerm(term), ..report(2, "g", "p", 3) };
        regions.observe(term(7)).unwrap();
        let older = regions.observe(term(6)).unwrap_err();
        assert!(matches!(older, StaleHeartbeat::Term { .. }));
        regions.observe(term(7)).unwrap();
        // A newer term does not compensate for an older epoch, nor the other way round.
        assert!(
            regions
                .observe(RegionHeartbeat { term: RaftTerm(9), ..report(2, "g", "p", 2) })
                .is_err()
        );
    }

    #[test]
    fn a_split_replaces_the_region_whichever_part_reports_first() {
        for order in [[0, 1], [1, 0]] {
            let mut regions = regions([report(1, "", "", 1)]);
            let parts = [report(1, "", "m", 2), report(2, "m", "", 2)];
            for part in order {
                regions.observe(parts[part].clone()).unwrap();
            }
            assert_eq!(ids(&regions), [1, 2]);
            // The heartbeat from before the split is outdated.
            regions.observe(report(1, "", "", 1)).unwrap_err();
            assert_eq!(ids(&regions), [1, 2]);
        }
    }

    /// Covers 3C-hb-split-merge: all regions are split in two seven times, then merged again, and
    /// after each step every key is found in the right region.
    #[test]
    fn splits_and_merges_leave_exactly_the_current_regions() {
        const LEVELS: u64 = 7;
        let size = 1 << LEVELS;
        let key = |at: u64| match at {
            0 => Bytes::new(),
            at if at == size => Bytes::new(),
            at => Bytes::from(vec![at as u8]),
        };
        let mut regions = regions([report(1, "", "", 1)]);
        let mut version = 1;
        // Down to regions of one key, up again, and then both in turns.
        let down_up = (1..=LEVELS).chain((0..LEVELS).rev());
        let turns = (1..=LEVELS).flat_map(|level| [level, level - 1]);
        for level in down_up.chain(turns) {
            version += 1;
            let width = size >> level;
            let ranges: Vec<_> = (0..1 << level).map(|n| (n * width, (n + 1) * width)).collect();
            for &(start, end) in ranges.iter().rev() {
                // The left half of a split keeps the id.
                let mut part = report(start + 1, "", "", version);
                part.region.range = KeyRange::new(key(start), key(end)).unwrap();
                regions.observe(part).unwrap();
            }
            let expected: Vec<_> = ranges.iter().map(|(start, _)| start + 1).collect();
            assert_eq!(ids(&regions), expected, "at level {level}");
            for at in 0..size {
                let holder = at / width * width + 1;
                assert_eq!(id(regions.by_key(&[at as u8])), Some(holder), "key {at}");
            }
        }
    }

    /// Invariants of the heartbeats that correct stores send.
    #[test]
    fn an_inconsistent_heartbeat_is_accepted_and_reported() {
        let with = |conf_ver, stores: &[u64]| {
            let mut report = report(1, "", "m", 5);
            let peer = |&store: &u64| fixtures::voter(100 + store, store);
            report.region.peers = stores.iter().map(peer).collect();
            report.region.epoch.conf_ver = conf_ver;
            report
        };
        let second = |conf_ver, stores: &[u64]| {
            let mut regions = regions([with(3, &[1, 2, 3])]);
            let found = regions.observe(with(conf_ver, stores)).unwrap().inconsistency;
            let known = regions.by_id(RegionId::new(1).unwrap()).unwrap();
            assert_eq!(known.region.peers.len(), stores.len(), "its leader knows best");
            found
        };
        let id = RegionId::new(1).unwrap();
        assert_eq!(second(3, &[1, 2, 3]), None);
        assert_eq!(second(3, &[3, 1, 2]), None, "the order means nothing");
        let changed = Inconsistency::PeersChanged { region: id, conf_ver: 3 };
        assert_eq!(second(3, &[1, 2]), Some(changed));
        assert_eq!(second(3, &[1, 2, 4]), Some(changed));
        assert_eq!(second(4, &[1, 2, 3, 4]), None);
        assert_eq!(second(4, &[1, 3]), None);
        let at_once = Inconsistency::SeveralPeersChanged { region: id, peers: 2, conf_ver: 4 };
        assert_eq!(second(4, &[1, 2, 4]), Some(at_once));
        assert_eq!(second(5, &[1, 2, 4]), None, "a version was not seen");

        let mut regions = regions([with(3, &[1])]);
        let found = regions.observe(report(2, "a", "b", 5)).unwrap().inconsistency;
        let other = RegionId::new(2).unwrap();
        let overlap = Inconsistency::Overlap { region: other, other: id, version: 5 };
        assert_eq!(found, Some(overlap));
    }

    #[test]
    fn a_region_older_than_the_ones_it_overlaps_is_rejected() {
        let mut regions = regions([report(1, "", "", 5)]);
        regions.observe(report(9, "a", "b", 4)).unwrap_err();
        assert_eq!(ids(&regions), [1]);
        regions.observe(report(9, "a", "b", 5)).unwrap();
        assert_eq!(ids(&regions), [9]);
    }

    /// Covers 3C-region-random: iteration over a range or a store returns each existing region
    /// exactly once, wherever it starts.
    #[test]
    fn a_range_returns_its_regions_and_a_gap_none() {
        let regions =
            regions([report(1, "b", "d", 1), report(2, "d", "f", 1), report(3, "m", "", 1)]);
        let within = |start: &'static str, end: &'static str| {
            let range = KeyRange::new(start, end).unwrap();
            regions.covering(&range).map(|it| it.region.id.get()).collect::<Vec<_>>()
        };
        assert_eq!(within("", ""), [1, 2, 3]);
        assert_eq!(
            (within("c", "d"), within("c", "e"), within("e", "n")),
            (vec![1], vec![1, 2], vec![2, 3])
        );
        assert_eq!((within("f", "m"), within("", "b"), within("x", "x")), (vec![], vec![], vec![]));
        for first in 1..=4 {
            let first = RegionId::new(first).unwrap();
            let mut met: Vec<_> = regions
                .on_store(StoreId::new(1).unwrap(), PeerKind::Leader, first)
                .map(|it| it.region.id.get())
                .collect();
            met.sort_unstable();
            assert_eq!(met, [1, 2, 3]);
        }
    }

    #[test]
    fn only_changed_regions_are_unsaved() {
        let mut regions = three();
        let number = |regions: &mut RegionMap| regions.take_unsaved(10).len();
        assert_eq!(number(&mut regions), 3);
        regions.observe(RegionHeartbeat { keys: 5, ..report(2, "g", "p", 3) }).unwrap();
        assert_eq!(number(&mut regions), 0, "sizes are not saved");
        regions.observe(RegionHeartbeat { leader: None, ..report(2, "g", "p", 3) }).unwrap();
        assert_eq!(number(&mut regions), 1);
        regions.observe(report(1, "", "", 4)).unwrap();
        assert_eq!(regions.take_unsaved(2).len(), 2);
        assert_eq!(number(&mut regions), 1, "the two that are gone count as well");
    }

    proptest! {
        /// Covers 3C-regions-index.
        #[test]
        fn regions_never_overlap_in_any_order_of_heartbeats(
            reports in proptest::collection::vec((1..8_u64, 0..6_u8, 1..7_u8, 1..5_u64), 1..40),
        ) {
            let mut regions = RegionMap::default();
            for (id, start, length, version) in reports {
                let key = |at: u8| if at == 0 { Bytes::new() } else { Bytes::from(vec![at]) };
                let end = if start + length > 6 { Bytes::new() } else { key(start + length) };
                let mut report = report(id, "", "", version);
                report.region.range = KeyRange::new(key(start), end).unwrap();
                report.size_bytes = u64::from(length);
                report.pending = report.region.peers.clone();
                let _ = regions.observe(report);
                let all: Vec<_> = regions.iter().collect();
                let recount = StoreRegionStats {
                    peers: all.len(),
                    leaders: all.len(),
                    pending: all.len(),
                    size_bytes: all.iter().map(|report| report.size_bytes).sum(),
                    leader_size_bytes: all.iter().map(|report| report.size_bytes).sum(),
                    weight_bytes: all.iter().map(|report| report.weight_bytes()).sum(),
                    reported: all.iter().filter(|report| report.is_reported()).count(),
                };
                let store = StoreId::new(1).unwrap();
                let middle = RegionId::new(4).unwrap();
                prop_assert_eq!(regions.store_regions(store), recount);
                for kind in [PeerKind::Leader, PeerKind::Pending] {
                    let there = regions.on_store(store, kind, middle).map(|it| it.region.id);
                    let before = regions.tree.from(RegionId::new(1).unwrap());
                    let before = before.take_while(|it| it.region.id < middle);
                    let round = regions.page(middle, 9).chain(before).map(|it| it.region.id);
                    prop_assert!(there.eq(round));
                }
                let followers = regions.on_store(store, PeerKind::Follower, middle);
                prop_assert_eq!(followers.count(), 0);
                prop_assert_eq!(all.len(), regions.len());
                for pair in all.windows(2) {
                    let left = &pair[0].region.range;
                    let right = &pair[1].region.range;
                    prop_assert!(!left.end().is_empty() && left.end() <= right.start());
                }
                for at in 0..8 {
                    let key = key(at);
                    let holder = all.iter().find(|report| report.region.contains(&key));
                    prop_assert_eq!(regions.by_key(&key), holder.copied());
                }
            }
        }
    }
}
