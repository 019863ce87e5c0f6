//! Flipped bits and bad sectors in the Raft logs of all stores, and crashes with such logs.
//!
//! Damage may hit any durable record whose directory has its second copy. A segment gets it once,
//! and it is taken back only if it hits an entry that two other stores have not applied, or that
//! has been hit before, or if a sector has both copies of a directory. So the repair never needs an
//! operator. The [administrator](super::administrator) meets the other kinds: a bit in any entry of
//! a recovery's survivor, and a bad sector at the end of a log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kiva_base::RegionId;
use kiva_raft::Index;
use kiva_raftlog::disk::{Disk, MemoryDisk};
use kiva_raftlog::{InspectedRecord, Log, file_name, inspect};
use kiva_raftstore::meta::load_apply_state;

use super::SimCluster;
use super::machine::Machine;
use crate::sim::{Fault, Host, SimContext, StopMode, SystemUnderTest};

/// Places that have been damaged.
#[derive(Default)]
pub(super) struct LogDamage {
    /// Segments, by the position of their machine.
    segments: BTreeSet<(usize, u32)>,
    entries: BTreeSet<(RegionId, Index)>,
    /// Bits that will flip back, by the position of their machine.
    passing: Vec<(usize, LogBit)>,
    /// True once the administrator has given up records, so that a log may have unreadable ranges.
    pub(super) is_salvaged: bool,
}

/// Size of a sector, in proportion to the tiny segments.
const SECTOR_BYTES: u64 = 32;

/// Bit in a log.
#[derive(Clone, Copy)]
struct LogBit {
    segment: u32,
    offset: u64,
    number: u8,
    /// Offset from which the directories of records have no second copy.
    copied: u64,
}

impl LogDamage {
    pub(super) fn has_happened(&self) -> bool {
        !self.segments.is_empty()
    }
}

impl LogBit {
    /// Flips it, unless its segment is gone.
    fn flip(self, disk: &MemoryDisk) {
        let name = file_name(self.segment);
        if disk.list().is_ok_and(|names| names.contains(&name)) {
            disk.flip_bit(&name, self.offset, self.number);
        }
    }
}

impl SimCluster {
    /// Flips a bit in each log now and then. Half of the time, all stores crash at once.
    pub(super) fn damage_logs(&mut self, sim: &mut SimContext) {
        if !self.config.damages_logs || self.have_faults_ended || self.rng.index(6) > 0 {
            return;
        }
        let mut damaged = 0;
        for position in 0..self.machines.len() {
            if self.damage_segment(position).is_some() {
                damaged += 1;
                self.trace(sim, self.machines[position].host, format_args!("the log gets damaged"));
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

    /// Flips a bit in the log of each running store, which may be the last copy, and crashes it.
    pub(super) fn damage_logs_for_a_while(&mut self, sim: &mut SimContext) {
        for position in 0..self.machines.len() {
            let Some(bit) = self.draw_log_bit(position) else { continue };
            let Machine { host, ref dir, .. } = self.machines[position];
            bit.flip(&dir.log_disk);
            self.log_damage.segments.insert((position, bit.segment));
            self.log_damage.passing.push((position, bit));
            self.trace(sim, host, format_args!("crashes with a bit that will flip back"));
            self.inject(&Fault::StopProcess(host, StopMode::Killed), sim);
            self.inject(&Fault::StartProcess(host), sim);
        }
    }

    /// Makes the sector with the last record of a stopped store's log bad, for good.
    pub(super) fn damage_log_end(&mut self, host: Host) {
        let disk = self.machine(host).dir.log_disk.clone();
        let mut last = None;
        inspect(&disk, &mut |it| last = Some((it.segment, it.offset))).expect("it has just run");
        let (segment, offset) = last.expect("each start writes a record");
        let start = offset / SECTOR_BYTES * SECTOR_BYTES;
        disk.set_bad_sector(&file_name(segment), start..start + SECTOR_BYTES);
        self.log_damage.segments.insert((Self::position(host), segment));
    }

    /// Does what `kiva ctl data salvage` does for the log of a stopped store.
    pub(super) fn salvage_log(&mut self, host: Host) {
        self.machine(host).apply_crash();
        let disk = self.machine(host).dir.log_disk.clone();
        if has_hidden_records(&disk) {
            Log::give_up_hidden_records(&disk).expect("the disk works otherwise");
            self.log_damage.is_salvaged = true;
            self.count("salvaged logs", 1);
        }
    }

    /// Takes back a bad sector that a recycled segment has brought to the end of a log, where it
    /// prevents the start. Returns true if there may have been one.
    pub(super) fn mend_recycled_sectors(&mut self, host: Host) -> bool {
        let position = Self::position(host);
        let disk = &self.machines[position].dir.log_disk;
        let hit = self.log_damage.segments.iter().filter(|it| it.0 == position);
        let hit = Vec::from_iter(hit.map(|it| file_name(it.1)));
        if hit.is_empty() || !self.config.damages_logs {
            return false;
        }
        let mut names = disk.list().unwrap_or_default();
        names.retain(|name| !hit.contains(name) && disk.has_bad_sector(name));
        for name in &names {
            disk.set_bad_sector(name, 0..0);
        }
        !names.is_empty()
    }

    /// Leaves these bits flipped for good.
    pub(super) fn keep_log_damage(&mut self) {
        let bits = self.log_damage.passing.drain(..).count();
        self.count("damaged logs after recoveries", bits as u64);
    }

    /// Flips these bits back.
    pub(super) fn end_log_damage(&mut self) {
        for (position, bit) in self.log_damage.passing.drain(..) {
            bit.flip(&self.machines[position].dir.log_disk);
        }
    }

    /// Returns `None` if it has damaged nothing.
    fn damage_segment(&mut self, position: usize) -> Option<()> {
        let bit = self.draw_log_bit(position)?;
        let start = bit.offset / SECTOR_BYTES * SECTOR_BYTES;
        let sector = start..start + SECTOR_BYTES;
        let is_sector = self.config.has_bad_sectors && bit.number < 4 && sector.end <= bit.copied;
        let disk = self.machines[position].dir.log_disk.clone();
        let toggle = |sector| {
            if is_sector {
                disk.set_bad_sector(&file_name(bit.segment), sector);
            } else {
                bit.flip(&disk);
            }
        };
        toggle(sector);
        let hit = corrupt_entries(&disk, bit.segment);
        if hit.iter().any(|entry| !self.has_spare_copies(position, *entry))
            || is_sector && has_hidden_records(&disk)
        {
            toggle(0..0);
            return None;
        }
        self.count("bad sectors in logs", u64::from(is_sector));
        self.log_damage.segments.insert((position, bit.segment));
        self.log_damage.entries.extend(hit);
        Some(())
    }

    fn draw_log_bit(&mut self, position: usize) -> Option<LogBit> {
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
        let number = self.rng.index(8) as u8;
        Some(LogBit { segment: *segment, offset: at - base, number, copied: end - base })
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

fn has_hidden_records(disk: &MemoryDisk) -> bool {
    let opened = Log::open_read_only(Arc::new(disk.clone()));
    !opened.is_ok_and(|it| it.is_some_and(|it| !it.has_hidden_records))
}

fn corrupt_entries(disk: &MemoryDisk, segment: u32) -> Vec<(RegionId, Index)> {
    let mut corrupt = Vec::new();
    let note =
        |it: InspectedRecord| corrupt.extend(it.corrupt.iter().filter(|_| it.segment == segment));
    inspect(disk, &mut { note }).expect("it was just read");
    corrupt
}
