//! Lost and nearly full disks, damaged logs, and stores that exclude their replicas for a while.

use super::SimCluster;
use super::machine::Machine;
use crate::sim::{Fault, Host, SimContext, StopMode, SystemUnderTest};

impl SimCluster {
    /// Restarts a store on a log with one flipped bit. If the store detects it, the store is
    /// replaced, as administrators are told to do. If it has not read that part, the bit is
    /// restored: otherwise the damage would show at a later start, when the group may need this
    /// disk.
    pub(super) fn damage_log(&mut self, host: Host, sim: &mut SimContext) {
        self.inject(&Fault::StopProcess(host, StopMode::Killed), sim);
        let bit = self.machine(host).damage_log();
        self.inject(&Fault::StartProcess(host), sim);
        let Some(error) = self.machine(host).failure.clone() else {
            if let Some(bit) = &bit {
                self.machine(host).flip_bit(bit);
            }
            return;
        };
        self.trace(sim, host, format_args!("store is replaced: {error}"));
        self.lose_disk(host, sim);
        self.inject(&Fault::StartProcess(host), sim);
    }

    /// Leaves a store only the reserve of its disk now and then, and mostly ends that.
    pub(super) fn fill_disk(&mut self, position: usize, sim: &SimContext) {
        if !self.config.fills_disks {
            return;
        }
        let machine = &self.machines[position];
        let Some(log) = machine.process.as_ref().map(|it| it.router.log()) else { return };
        let was_full = log.is_disk_space_low();
        let is_full = !self.have_faults_ended && self.rng.index(if was_full { 2 } else { 6 }) == 0;
        machine.dir.log_disk.set_nearly_full(is_full);
        if log.refresh_disk_space().unwrap_or(false) {
            self.trace(sim, machine.host, format_args!("the disk is nearly full: {is_full}"));
            self.count("nearly full disks", u64::from(is_full));
        }
    }

    pub(super) fn lose_disk(&mut self, host: Host, sim: &mut SimContext) {
        let below = self.scheduler.accepted(self.scheduler.leader.ids(1));
        let machine = self.machine(host);
        let id = machine.dir.id;
        machine.lose_disk(below);
        self.placement.on_disk_lost(id, below);
        self.invariants.on_disk_lost(id, below);
        self.disconnect(host, sim);
    }

    /// Stops the stores that have excluded their replicas, so that they start as they were. If one
    /// has deleted a replica that its region still needs, the run does not recover.
    pub(super) fn end_exclusions(&mut self, sim: &mut SimContext) {
        for host in self.hosts() {
            self.machine(host).will_be_excluded = false;
            if self.machine(host).is_excluded {
                self.inject(&Fault::StopProcess(host, StopMode::Killed), sim);
            }
        }
    }

    /// Returns true when every region certainly survives the loss of one disk: all peers are up and
    /// know the same members, and no membership change is pending.
    pub(super) fn tolerates_lost_disk(&self) -> bool {
        let known = |region| self.placement.record(region);
        let is_stable = |machine: &Machine| {
            machine.running().is_some_and(|process| {
                process.store.statuses().all(|status| {
                    let record = status.record.as_deref();
                    let is_same = record
                        .is_some_and(|it| it.merge.is_none() && known(it.region.id) == Some(it));
                    is_same && !process.may_reconfigure(&status)
                })
            })
        };
        self.machines.iter().all(|machine| !machine.is_excluded && is_stable(machine))
            && !self.config.damages_files()
            && !self.config.damages_logs
            // The loss takes an id within its step.
            && self.members.is_none()
            && !self.scheduler.is_down
            && !self.placement.has_goals()
            && self.covers_all()
            && self.placement.records().all(|it| self.placement.tolerates_lost_disk(it.region.id))
    }
}
