//! Facts that only the simulator knows, and their comparison with the status of the cluster.

use kiva_base::{KeyRange, Peer, PeerRole, Region, StoreId};
use kiva_control::status::LeaderView;
use kiva_raftstore::message::PeerStatus;
use kiva_raftstore::meta::load_regions;
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_status::ClusterHealth;

use super::SimCluster;
use super::machine::Machine;
use crate::sim::Host;

impl SimCluster {
    /// Checks that every key is in some directory. A store that runs on an older copy cannot know
    /// that the later one still exists.
    pub(super) fn check_last_copy(&mut self) {
        self.check_good_copies();
        let directories = self.machines.iter().flat_map(|machine| {
            machine.shelved.iter().filter(|it| it.id != machine.dir.id).chain([&machine.dir])
        });
        let records = directories
            .flat_map(|it| it.engine.inspect(|| load_regions(&*it.engine.snapshot())))
            .flatten();
        let ranges = Vec::from_iter(records.map(|(record, _)| record.region.range));
        // A gap would begin at the first key, or at the end of a range.
        let first = KeyRange::ALL.start().clone();
        let mut starts = ranges.iter().map(KeyRange::end).chain([&first]);
        let gap = starts.find(|key| !ranges.iter().any(|range| range.contains(key)));
        if let Some(key) = gap.filter(|_| self.scheduler.leader.is_bootstrapped()) {
            self.invariants.fail(format!("the last copy of the keys from {key:?} is deleted"));
        }
    }

    /// Checks that the status shows which stores run, which disks hang, and how many regions lack a
    /// majority, and that the scheduler names the leaders of the others.
    pub(super) fn check_status(&self) -> Result<(), String> {
        let status = self.leader_view().status();
        for store in &status.stores {
            let machine = StoreId::new(store.id).and_then(|id| self.store(id));
            if store.is_live() != machine.and_then(Machine::running).is_some() {
                return Err(format!("the status has store {} as {:?}", store.id, store.state));
            }
        }
        let hung = self.machines.iter().filter(|machine| machine.is_hung()).count();
        if status.messages.iter().filter(|it| it.name == "disk_hung").count() != hung {
            return Err(format!("the status does not show {hung} hung disks"));
        }
        let mut unavailable = 0;
        for report in self.scheduler.regions() {
            let leader = report.leader.and_then(|peer| self.working_peer(&report.region, &peer));
            if !self.has_majority(&report.region) {
                unavailable += 1;
            } else if !leader.is_some_and(|it| it.is_serving) {
                return Err(format!("the scheduler names the wrong leader: {report:?}"));
            }
        }
        if unavailable > 0 && status.restart_obstacle().is_none() {
            return Err("the check before a restart passes".into());
        }
        if status.regions.unavailable != unavailable {
            return Err(format!(
                "{unavailable} regions are unavailable; status: {:?}",
                status.regions
            ));
        }
        Ok(())
    }

    /// Checks that every region has a working majority.
    pub(super) fn check_available(&self) -> Result<(), String> {
        let lost = self.scheduler.regions().into_iter().find(|it| !self.has_majority(&it.region));
        lost.map_or(Ok(()), |it| Err(format!("no majority: {:?}", it.region)))
    }

    /// Checks that all stores run, all replicas work and are in place, and the status says so.
    pub(super) fn check_healthy(&self) -> Result<(), String> {
        if let Some(machine) = self.machines.iter().find(|machine| machine.running().is_none()) {
            return Err(format!("{} does not run: {:?}", machine.host, machine.failure));
        }
        let status = self.leader_view().status();
        if status.health != ClusterHealth::Healthy
            || status.operator_count > 0
            || !self.covers_all()
        {
            return Err(format!("not healthy: {:?}, {:?}", status.messages, status.operators));
        }
        if let Some(obstacle) = status.restart_obstacle() {
            return Err(format!("healthy, but the check before a restart fails: {obstacle}"));
        }
        self.check_status()?;
        self.check_placement()?;
        let is_whole = |region: &Region| {
            let is_current =
                |peer| self.working_peer(region, peer).is_some_and(|it| *it.region == *region);
            region.peers.iter().all(is_current)
        };
        let broken = self.placement.records().find(|record| !is_whole(&record.region));
        broken.map_or(Ok(()), |it| Err(format!("healthy, but a replica does not work: {it:?}")))
    }

    /// Checks that other machines have synced every entry that the `lost` ones have.
    pub(super) fn check_survivors(&self, lost: [Host; 2]) -> Result<(), String> {
        let replicas = |is_lost| {
            let machines =
                self.machines.iter().filter(move |it| lost.contains(&it.host) == is_lost);
            machines.filter_map(Machine::running).flat_map(|process| process.store.statuses())
        };
        let survives = |lost: &PeerStatus| {
            replicas(false).any(|it| {
                it.record == lost.record
                    && it.raft.hard_state.term == lost.raft.hard_state.term
                    && it.raft.durable >= lost.raft.last
                    && it.raft.hard_state.commit >= lost.raft.hard_state.commit
            })
        };
        let ahead = replicas(true).find(|it| it.record.is_some() && !survives(it));
        ahead.map_or(Ok(()), |it| Err(format!("no other replica catches up with {it:?}")))
    }

    pub(super) fn leader_view(&self) -> LeaderView {
        let of_group = StoreId::new(self.scheduler.leader_id).filter(|_| self.members.is_some());
        let leader = of_group.unwrap_or_else(|| self.scheduler.leader.members()[0].id);
        LeaderView { scheduler: self.scheduler.leader.clone(), leader }
    }

    fn has_majority(&self, region: &Region) -> bool {
        let voters = region.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
        2 * voters.clone().filter_map(|it| self.working_peer(region, it)).count() > voters.count()
    }

    fn working_peer(&self, region: &Region, peer: &Peer) -> Option<std::sync::Arc<PeerInfo>> {
        let process = self.store(peer.store).filter(|machine| !machine.is_hung())?.running()?;
        Some(process.router.read_delegate(region.id)?.info()).filter(|it| it.peer.id == peer.id)
    }
}
