//! Random placement: tracks the reported regions, checks them, and sends steps that no sensible
//! scheduler would.
//!
//! A violation is a bug of a store, so it fails the run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Epoch, Moment, Peer, PeerId, PeerRole, RaftTerm, Region, RegionId, StoreId};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::meta::{MergeState, RegionRecord};
use kiva_raftstore::placement::{PlacementCommand, RegionReport};

use super::scheduler::SimScheduler;
use crate::sim::SimRng;

/// Time after which an unfinished placement goal is abandoned.
const GOAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Regions as their leaders have reported them, and the placement goals for them.
#[derive(Default)]
pub(super) struct RandomPlacement {
    known: BTreeMap<RegionId, KnownRegion>,
    /// Peers of each reported region in each configuration version.
    versions: BTreeMap<(RegionId, u64), BTreeSet<Peer>>,
    /// Stores that lost their disk, with the id below which their peers are lost.
    lost_disks: BTreeMap<StoreId, u64>,
    goals: BTreeMap<RegionId, RegionGoals>,
    /// Number of voters below which no region may shrink.
    voters_min: usize,
    /// True if a demotion must leave two voters with data: a damaged one alone would compact the
    /// log that the others need.
    keeps_two_voters: bool,
    /// Peers that a command has named, with its configuration version.
    changing: BTreeMap<PeerId, u64>,
    /// Regions that were merged into others.
    merged: BTreeSet<RegionId>,
}

struct KnownRegion {
    record: RegionRecord,
    leader: Peer,
    term: RaftTerm,
    pending: Vec<Peer>,
}

/// Placement goals of one region.
#[derive(Default)]
struct RegionGoals {
    queue: VecDeque<PlacementGoal>,
    /// Current goal, its deadline, and the region's epoch when it started.
    current: Option<(PlacementGoal, Moment, Epoch)>,
}

/// Placement change to achieve.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum PlacementGoal {
    ChangePeers(Vec<PeerChange>),
    TransferLeader(Peer),
    Split(Bytes),
    Merge(RegionId),
}

impl RandomPlacement {
    pub(super) fn new(voters_min: usize, keeps_two_voters: bool) -> Self {
        Self { voters_min, keeps_two_voters, ..Self::default() }
    }

    /// Returns true if a change of this peer may be under way.
    pub(super) fn is_changing(&self, region: &Region, peer: &Peer) -> bool {
        self.changing.get(&peer.id).is_some_and(|asked| *asked >= region.epoch.conf_ver)
    }

    pub(super) fn has_goals(&self) -> bool {
        self.goals.values().any(|it| it.current.is_some() || !it.queue.is_empty())
    }

    /// Discards all goals.
    pub(super) fn drop_goals(&mut self) {
        self.goals.clear();
    }

    pub(super) fn record(&self, region: RegionId) -> Option<&RegionRecord> {
        self.known.get(&region).map(|known| &known.record)
    }

    /// Returns all known regions, by id.
    pub(super) fn records(&self) -> impl Iterator<Item = &RegionRecord> {
        self.known.values().map(|known| &known.record)
    }

    /// Plans to split a region at this key.
    pub(super) fn split(&mut self, region: RegionId, key: Bytes) {
        self.goals.entry(region).or_default().queue.push_back(PlacementGoal::Split(key));
    }

    /// Plans to merge a region into a random neighbour.
    pub(super) fn merge(&mut self, region: RegionId, seed: u64) {
        let Some(known) = self.known.get(&region) else { return };
        let range = &known.record.region.range;
        let others = self.records().map(|record| &record.region);
        let neighbours: Vec<_> =
            others.filter(|other| range.merge(&other.range).is_some()).map(|it| it.id).collect();
        let Some(&target) = SimRng::from_seed(seed).choose(&neighbours) else { return };
        self.goals.entry(region).or_default().queue.push_back(PlacementGoal::Merge(target));
    }

    /// Returns the number of regions ever created.
    pub(super) fn regions_created(&self) -> u64 {
        BTreeSet::from_iter(self.versions.keys().map(|(region, _)| region)).len() as u64
    }

    /// Returns the number of regions merged into others.
    pub(super) fn merges(&self) -> u64 {
        self.merged.len() as u64
    }

    pub(super) fn leader(&self, region: RegionId) -> Option<Peer> {
        self.known.get(&region).map(|known| known.leader)
    }

    /// Returns true when the region survives the loss of one disk: it has enough voters, and none
    /// lost its disk before.
    pub(super) fn tolerates_lost_disk(&self, region: RegionId) -> bool {
        self.known.get(&region).is_some_and(|known| {
            let RegionRecord { region, membership, .. } = &known.record;
            membership.voters().len() >= 3
                && !membership.is_joint()
                && region.peers.iter().all(|peer| !self.was_on_lost_disk(peer))
        })
    }

    /// Marks the peers of a store with ids below `below` as lost with their disk.
    pub(super) fn on_disk_lost(&mut self, store: StoreId, below: u64) {
        self.lost_disks.insert(store, below);
    }

    fn was_on_lost_disk(&self, peer: &Peer) -> bool {
        self.lost_disks.get(&peer.store).is_some_and(|below| peer.id.get() < *below)
    }

    /// Plans a random change of a region: a leader transfer or, given an id for a new peer, perhaps
    /// peers added, removed or replaced.
    pub(super) fn change_placement(
        &mut self,
        region: RegionId,
        seed: u64,
        new_peer: Option<PeerId>,
        scheduler: &SimScheduler,
    ) {
        let Some(known) = self.known.get(&region) else { return };
        let mut rng = SimRng::from_seed(seed);
        let mut goals = Vec::new();
        let peers = known.record.region.peers.clone();
        let leader = known.leader;
        let voters: Vec<_> =
            peers.iter().filter(|peer| peer.role == PeerRole::Voter).copied().collect();
        let Some(id) = new_peer.filter(|_| rng.number(0..3) > 0) else {
            goals.extend(rng.choose(&voters).map(|voter| PlacementGoal::TransferLeader(*voter)));
            self.goals.entry(region).or_default().queue.extend(goals);
            return;
        };
        let Some(store) = rng.choose(&scheduler.leader.stores()).map(|it| it.store.id) else {
            return;
        };
        let existing = peers.iter().find(|peer| peer.store == store).copied();
        let choice = rng.number(0..4);
        match existing {
            Some(peer) if peer.role == PeerRole::Learner => {
                let promoted = Peer { role: PeerRole::Voter, ..peer };
                goals.push(PlacementGoal::ChangePeers(vec![PeerChange::Add(promoted)]));
            }
            Some(peer) if choice == 0 && voters.len() > 2 && peer.id != leader.id => {
                let demoted = Peer { role: PeerRole::Learner, ..peer };
                goals.push(PlacementGoal::ChangePeers(vec![PeerChange::Add(demoted)]));
            }
            Some(peer) if peers.len() > 1 => {
                goals.push(PlacementGoal::ChangePeers(vec![PeerChange::Remove(peer)]));
            }
            Some(_) => {}
            None if choice == 0 => {
                let peer = Peer { id, store, role: PeerRole::Learner };
                goals.push(PlacementGoal::ChangePeers(vec![PeerChange::Add(peer)]));
                let promoted = Peer { role: PeerRole::Voter, ..peer };
                goals.push(PlacementGoal::ChangePeers(vec![PeerChange::Add(promoted)]));
            }
            None if choice == 1 => {
                let peer = Peer { id, store, role: PeerRole::Voter };
                let mut changes = vec![PeerChange::Add(peer)];
                let others: Vec<_> =
                    voters.iter().filter(|voter| voter.id != leader.id).copied().collect();
                changes.extend(rng.choose(&others).map(|other| PeerChange::Remove(*other)));
                goals.push(PlacementGoal::ChangePeers(changes));
            }
            None => {
                let peer = Peer { id, store, role: PeerRole::Voter };
                goals.push(PlacementGoal::ChangePeers(vec![PeerChange::Add(peer)]));
            }
        }
        self.goals.entry(region).or_default().queue.extend(goals);
    }

    /// Removes a peer next, if its region has three or more.
    pub(super) fn remove_peer(&mut self, region: u64, peer: u64) {
        let Some(known) = RegionId::new(region).and_then(|id| self.known.get(&id)) else { return };
        let peers = &known.record.region.peers;
        let removed = peers.iter().find(|it| it.id.get() == peer && peers.len() > 2);
        let goal = removed.map(|it| PlacementGoal::ChangePeers(vec![PeerChange::Remove(*it)]));
        self.goals.entry(known.record.region.id).or_default().queue.extend(goal);
    }

    /// Handles a region report; returns the next step for the leader, or the violated rule.
    pub(super) fn on_report(
        &mut self,
        report: RegionReport,
        now: Moment,
    ) -> Result<Option<PlacementCommand>, String> {
        let RegionReport { record, leader, term, pending, .. } = report;
        let region = record.region.id;
        self.check_region_rules(&record)?;
        self.check_voter_count(&record)?;
        let epoch = record.region.epoch;
        if let Some(known) = self.known.get(&region) {
            let known_epoch = known.record.region.epoch;
            let is_old = epoch.is_stale_against(known_epoch);
            if is_old || (epoch == known_epoch && term < known.term) {
                return Ok(None);
            }
        }
        // A deposed leader does not know that the region was split.
        let is_before_split = self.records().any(|known| {
            known.region.id != region
                && known.region.epoch.version > epoch.version
                && known.region.range.overlaps(&record.region.range)
        });
        if is_before_split {
            return Ok(None);
        }
        if let Some(MergeState::From { source, .. }) = &record.merge {
            self.merged.insert(source.id);
        }
        // Regions that overlap this one have changed or were merged; their leaders will report
        // them.
        let range = &record.region.range;
        let replaced: Vec<_> = self
            .records()
            .map(|known| &known.region)
            .filter(|known| known.id != region && known.range.overlaps(range))
            .map(|known| known.id)
            .collect();
        for replaced in replaced {
            self.known.remove(&replaced);
            self.goals.remove(&replaced);
        }
        let record = RegionRecord::clone(&record);
        self.known.insert(region, KnownRegion { record, leader, term, pending });
        Ok(self.next_step(region, now))
    }

    /// Checks that the real scheduler never reduces a region's voters below the replica count,
    /// unless it had fewer before.
    fn check_voter_count(&self, record: &RegionRecord) -> Result<(), String> {
        let Some(known) = self.known.get(&record.region.id) else {
            return Ok(());
        };
        let voters = |record: &RegionRecord| record.membership.voters().len();
        if voters(record) < voters(&known.record).min(self.voters_min) {
            Err(format!(
                "region {} is left with {} of {} voters",
                record.region.id,
                voters(record),
                voters(&known.record)
            ))
        } else {
            Ok(())
        }
    }

    fn check_region_rules(&mut self, record: &RegionRecord) -> Result<(), String> {
        let region = &record.region;
        let peers: BTreeSet<_> = region.peers.iter().copied().collect();
        let stores: BTreeSet<_> = region.peers.iter().map(|peer| peer.store).collect();
        if stores.len() != peers.len() || peers.is_empty() {
            return Err(format!(
                "region {} has no peers, or two on one store: {peers:?}",
                region.id
            ));
        }
        let version = region.epoch.conf_ver;
        let key = (region.id, version);
        if let Some(known) = self.versions.get(&key)
            && *known != peers
        {
            return Err(format!(
                "configuration {version} of region {} has peers {known:?} and {peers:?}",
                region.id
            ));
        }
        let before = version.checked_sub(1).and_then(|v| self.versions.get(&(region.id, v)));
        if let Some(before) = before {
            let ids: BTreeSet<_> =
                before.symmetric_difference(&peers).map(|peer| peer.id).collect();
            // Leaving a joint configuration may change no listed peer.
            if ids.len() > 1 {
                return Err(format!(
                    "configuration {version} of region {} changes several peers at once: {ids:?}",
                    region.id
                ));
            }
        }
        self.versions.insert(key, peers);
        Ok(())
    }

    /// Returns the next goal that is still valid. Many were planned for an earlier configuration,
    /// and a peer id is never reused.
    fn next_goal(&mut self, region: &Region) -> Option<PlacementGoal> {
        let is_listed = |peer: &Peer| region.peers.iter().any(|it| it.id == peer.id);
        let versions = &self.versions;
        let was_listed =
            |peer: &Peer| versions.values().flatten().any(|it: &Peer| it.id == peer.id);
        let is_valid = |goal: &PlacementGoal| match goal {
            PlacementGoal::TransferLeader(to) => is_listed(to),
            PlacementGoal::Split(key) => region.range.split_at(key).is_some(),
            PlacementGoal::Merge(target) => self
                .known
                .get(target)
                .is_some_and(|target| region.range.merge(&target.record.region.range).is_some()),
            PlacementGoal::ChangePeers(changes) => changes.iter().all(|change| match change {
                PeerChange::Add(peer) => is_listed(peer) || !was_listed(peer),
                PeerChange::Remove(peer) => is_listed(peer),
            }),
        };
        let goals = &mut self.goals.get_mut(&region.id)?.queue;
        let first = goals.iter().position(is_valid);
        let end = first.map_or(goals.len(), |first| first + 1);
        goals.drain(..end).next_back().filter(|_| first.is_some())
    }

    fn next_step(&mut self, region: RegionId, now: Moment) -> Option<PlacementCommand> {
        let known = self.known.get(&region)?;
        let record = known.record.clone();
        let leader = known.leader;
        let epoch = record.region.epoch;
        let goals = self.goals.entry(region).or_default();
        if let Some((goal, until, started)) = &goals.current {
            let is_reached = match goal {
                PlacementGoal::ChangePeers(_) => {
                    epoch.conf_ver != started.conf_ver && !record.membership.is_joint()
                }
                PlacementGoal::TransferLeader(to) => leader.id == to.id,
                PlacementGoal::Split(_) | PlacementGoal::Merge(_) => {
                    epoch.version != started.version
                }
            };
            if is_reached || now >= *until {
                goals.current = None;
            }
        }
        if goals.current.is_none() {
            let lost = record.region.peers.iter().find(|peer| self.was_on_lost_disk(peer));
            let removal = lost.map(|it| PlacementGoal::ChangePeers(vec![PeerChange::Remove(*it)]));
            let goal = removal.or_else(|| self.next_goal(&record.region));
            self.goals.entry(region).or_default().current =
                goal.map(|goal| (goal, now + GOAL_TIMEOUT, epoch));
        }
        let known = &self.known[&region];
        let (goal, _, started) = self.goals[&region].current.as_ref()?;
        match goal {
            PlacementGoal::ChangePeers(_) if started.conf_ver != epoch.conf_ver => None,
            PlacementGoal::ChangePeers(changes) => {
                // A peer without data must not vote yet.
                let is_pending = changes.iter().any(|change| match change {
                    PeerChange::Add(peer) => known.pending.iter().any(|it| it.id == peer.id),
                    PeerChange::Remove(_) => false,
                });
                let is_copy = |peer: &&Peer| {
                    let changes_it =
                        |(PeerChange::Add(it) | PeerChange::Remove(it)): &PeerChange| {
                            it.id == peer.id
                        };
                    peer.role == PeerRole::Voter
                        && known.pending.iter().all(|it| it.id != peer.id)
                        && !changes.iter().any(changes_it)
                };
                let is_demotion = |change: &PeerChange| {
                    let PeerChange::Add(added) = change else { return false };
                    added.role == PeerRole::Learner
                        && record.region.peers.iter().any(|peer| peer.id == added.id)
                };
                let is_risky = self.keeps_two_voters
                    && changes.iter().any(is_demotion)
                    && record.region.peers.iter().filter(is_copy).count() < 2;
                for PeerChange::Add(peer) | PeerChange::Remove(peer) in changes {
                    self.changing.insert(peer.id, epoch.conf_ver);
                }
                let changes = changes.clone();
                (!is_pending && !is_risky).then_some(PlacementCommand::ChangePeers {
                    region,
                    epoch,
                    changes,
                })
            }
            PlacementGoal::TransferLeader(to) => {
                Some(PlacementCommand::TransferLeader { region, to: *to })
            }
            PlacementGoal::Split(key) => {
                Some(PlacementCommand::Split { region, epoch, keys: vec![key.clone()] })
            }
            PlacementGoal::Merge(target) => {
                let target = Box::new(self.known.get(target)?.record.region.clone());
                Some(PlacementCommand::Merge { region, epoch, target })
            }
        }
    }
}
