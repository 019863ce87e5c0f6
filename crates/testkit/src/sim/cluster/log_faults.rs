//! Flipped bits in the Raft logs of all stores, and crashes of all stores with such logs.
//!
//! A bit may be in any durable record whose directory has its second copy. A segment gets one, and
//! it is taken back only if it hits an entry that two other stores have not applied, or that has
//! been hit before. So the repair never needs an operator.

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::RegionId;
use kiva_raft::Index;
use kiva_raftlog::disk::MemoryDisk;
use kiva_raftlog::{InspectedRecord, file_name, inspect};
use kiva_raftstore::meta::load_apply_state;

use super::SimCluster;
use super::machine::Machine;
use crate::sim::{Fault, SimContext, StopMode, SystemUnderTest};

/// Places that have been damaged.
#[derive(Default)]
pub(super) struct LogDamage {
    /// Segments, by the position of their machine.
    segments: BTreeSet<(usize, u32)>,
    entries: BTreeSet<(RegionId, Index)>,
}

impl SimCluster {
    /// Flips a bit in each log now and then. Half of the time, all stores crash at once.
    pub(super) fn damage_logs(&mut self, sim: &mut SimContext) {
        if !self.config.damages_logs || self.have_faults_ended || self.rng.index(6) > 0 {
            return;
        }
        let mut damaged = 0;
        for position in 0..self.machines.len() {
            if self.flip_log_bit(position).is_some() {
                damaged += 1;
                self.trace(
                    sim,
                    self.machines[position].host,
                    format_args!("a bit of the log flips"),
                );
            }
        }
        self.count("damaged logs", damaged);
        if damaged == 0 || self.rng.index(2) == 0 {
            return;
        }
        self.count("crashes with three damaged logs", u64::from(damaged >= 3));
        // The others are left to the fault that will start them.
        let is_up = |machine: &&Machine| machine.running().is_some() && !machine.has_disk_fault();
        for host in Vec::from_iter(self.machines.iter().filter(is_up).map(|it| it.host)) {
            self.trace(sim, host, format_args!("crashes with the others"));
            self.inject(&Fault::StopProcess(host, StopMode::Killed), sim);
            self.inject(&Fault::StartProcess(host), sim);
        }
    }

    /// Returns `None` if it has flipped nothing.
    fn flip_log_bit(&mut self, position: usize) -> Option<()> {
        let machine = &self.machines[position];
        // After a failed sync the copy of a directory may not be durable.
        machine.running().filter(|_| !machine.has_disk_fault())?;
        let disk = machine.dir.log_disk.clone();
        let mut bases = BTreeMap::new();
        let note_base =
            |it: InspectedRecord| _ = bases.insert(it.position.0 - it.offset, it.segment);
        let end = inspect(&disk, &mut { note_base }).ok()?.copied.0;
        // The newest entries are those that a crash makes necessary.
        let first = *bases.first_key_value()?.0;
        let start = first.max(end.saturating_sub([1_000, u64::MAX][self.rng.index(2)]));
        let at = (start < end).then(|| self.rng.number(start..end))?;
        let (base, segment) = bases.range(..=at).next_back()?;
        if self.log_damage.segments.contains(&(position, *segment)) {
            return None;
        }
        let bit = self.rng.index(8) as u8;
        let flip = || disk.flip_bit(&file_name(*segment), at - base, bit);
        flip();
        let hit = corrupt_entries(&disk, *segment);
        if hit.iter().any(|entry| !self.has_spare_copies(position, *entry)) {
            flip();
            return None;
        }
        self.log_damage.segments.insert((position, *segment));
        self.log_damage.entries.extend(hit);
        Some(())
    }

    fn has_spare_copies(&self, position: usize, (region, index): (RegionId, Index)) -> bool {
        let has_applied = |(other, machine): &(usize, &Machine)| {
            let engine = &machine.dir.engine;
            let state = engine.inspect(|| load_apply_state(&*engine.snapshot(), region));
            *other != position && state.ok().flatten().is_some_and(|it| it.applied.index >= index)
        };
        !self.log_damage.entries.contains(&(region, index))
            && self.machines.iter().enumerate().filter(has_applied).count() >= 2
    }
}

fn corrupt_entries(disk: &MemoryDisk, segment: u32) -> Vec<(RegionId, Index)> {
    let mut corrupt = Vec::new();
    let note =
        |it: InspectedRecord| corrupt.extend(it.corrupt.iter().filter(|_| it.segment == segment));
    inspect(disk, &mut { note }).expect("it was just read");
    corrupt
}
