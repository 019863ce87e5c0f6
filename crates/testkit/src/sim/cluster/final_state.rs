//! Detects that a cluster has settled after the last fault, and checks its final state.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::RegionId;
use kiva_raft::Index;
use kiva_raftstore::meta::{self, RegionRecord};

use super::SimCluster;
use super::invariants::has_orphaned_data;
use super::scheduler::REPLICAS;
use crate::sim::SimContext;

impl SimCluster {
    /// Returns true when every store is idle, all replicas have applied the same index, and the
    /// scheduler knows all regions.
    pub(super) fn is_converged(&self, sim: &SimContext) -> bool {
        let is_settled =
            |record: &RegionRecord| !record.membership.is_joint() && record.merge.is_none();
        let is_idle = |machine: &super::Machine| machine.running().is_some_and(|it| it.is_idle());
        if !self.machines.iter().all(is_idle)
            || self.placement.has_goals()
            || self.scheduler.is_down
            || self.scheduler.is_busy(sim.time.now())
            || !self.covers_all()
            || !self.placement.records().all(is_settled)
        {
            return false;
        }
        let mut applied: BTreeMap<RegionId, Vec<Index>> = BTreeMap::new();
        for machine in &self.machines {
            let Some(process) = machine.running() else { return false };
            // An excluded replica has no status, and stays until it learns of its removal.
            let is_open =
                |(_, region): &(_, RegionId)| process.router.read_delegate(*region).is_some();
            if !process.router.ranges().iter().all(is_open) {
                return false;
            }
            for status in process.store.statuses() {
                // A peer that never had data has none to delete.
                let Some(here) = &status.record else { continue };
                let known = self.placement.record(here.region.id);
                if known.is_none_or(|it| it.region.peers.iter().all(|it| it.id != status.peer.id)) {
                    return false;
                }
                applied.entry(here.region.id).or_default().push(status.state.applied.index);
            }
        }
        let is_applied_everywhere = |record: &RegionRecord| {
            applied.get(&record.region.id).is_some_and(|applied| {
                applied.len() == record.region.peers.len()
                    && applied.windows(2).all(|pair| pair[0] == pair[1])
            })
        };
        // Tasks that never end: on each store its agent, and a member of the scheduler or of etcd;
        // on the scheduler its members, the checks of its streams, and perhaps its elections.
        // With users, each node follows them.
        let has_members = self.config.hosts_scheduler || self.config.etcd.is_some();
        let members = if has_members { self.machines.len() } else { 0 };
        let schedulers = self.members.as_ref().map_or(1, |it| it.machines.len());
        let others = self.machines.len()
            + schedulers
            + 1
            + self.user_tables().count()
            + usize::from(self.config.scheduler_term.is_some());
        let is_whole = |machine: &super::Machine| {
            machine.running().is_some_and(|it| machine.dir.engine.is_whole(&it.router.ranges()))
        };
        let has_whole_log = |it: &super::Machine| {
            it.running().is_some_and(|it| it.router.damaged_regions().is_empty())
        };
        self.placement.records().all(is_applied_everywhere)
            && (!self.config.damages_logs || self.machines.iter().all(has_whole_log))
            && sim.executor.count_of(|host| !host.is_client()) == members + others
            && (!self.config.has_file_faults() || self.machines.iter().all(is_whole))
    }

    /// Checks that every store has exactly the regions that the scheduler expects, with the same
    /// data on all replicas, and no data of removed peers.
    pub(super) fn check_converged(&self) -> Result<(), String> {
        for machine in &self.machines {
            let host = machine.host;
            let view = machine.dir.engine.snapshot();
            let here = meta::load_regions(&*view).map_err(|error| error.to_string())?;
            let is_member = |(record, _): &(RegionRecord, _)| {
                let known = self.placement.record(record.region.id);
                known.is_some_and(|it| it.region.peer_on(machine.dir.id).is_some())
            };
            if has_orphaned_data(&*view) || !here.iter().all(is_member) {
                return Err(format!("{host} has data or metadata of a removed peer"));
            }
            let range =
                |(record, _): &(RegionRecord, _)| (record.region.range.clone(), record.region.id);
            let ranges: Vec<_> = here.iter().map(range).collect();
            let process = machine.process.as_ref().ok_or("a store is down")?;
            let mut routed = process.router.ranges();
            routed.sort_by_key(|(_, region)| *region);
            if routed != ranges {
                return Err(format!(
                    "{host} has stored regions {ranges:?}, but its router has {routed:?}"
                ));
            }
        }
        for record in self.placement.records() {
            let region = &record.region;
            let members = self.machines.iter().filter(|it| region.peer_on(it.dir.id).is_some());
            let mut found = Vec::new();
            for machine in members {
                let view = machine.dir.engine.snapshot();
                if self.config.uses_transactions {
                    self.invariants.check_stale_reads_are_final(&*view)?;
                }
                let host = machine.host;
                let data = self.invariants.data_hash(&*view, &region.range, &[]);
                found.push((host, data.map_err(|error| format!("{host} cannot read: {error}"))?));
            }
            if let Some((host, _)) = found.iter().find(|(_, data)| *data != found[0].1) {
                let one = found[0].0;
                let id = region.id;
                return Err(format!("{host} and {one} have different data of region {id}"));
            }
        }
        Ok(())
    }

    /// Checks that the scheduler knows every region as it is, with all its replicas.
    pub(super) fn check_placement(&self) -> Result<(), String> {
        let mut reported = Vec::from_iter(self.placement.records().map(|it| it.region.clone()));
        reported.sort_by(|one, other| one.range.start().cmp(other.range.start()));
        let known = Vec::from_iter(self.scheduler.regions().iter().map(|it| it.region.clone()));
        if known != reported {
            return Err(format!("the scheduler has regions {known:?}, expected {reported:?}"));
        }
        let wrong = known.iter().find(|region| region.peers.len() != REPLICAS);
        wrong.map_or(Ok(()), |region| Err(format!("wrong number of peers: {region:?}")))
    }

    /// Returns true when the regions known to the scheduler cover every key exactly once.
    pub(super) fn covers_all(&self) -> bool {
        let mut ranges: Vec<_> = self.placement.records().map(|it| &it.region.range).collect();
        ranges.sort_by_key(|range| range.start().clone());
        let is_seamless = ranges.windows(2).all(|pair| pair[0].end() == pair[1].start());
        let is_open = |bound: Option<&Bytes>| bound.is_some_and(Bytes::is_empty);
        let first = ranges.first().map(|range| range.start());
        let last = ranges.last().map(|range| range.end());
        is_seamless && is_open(first) && is_open(last)
    }
}
