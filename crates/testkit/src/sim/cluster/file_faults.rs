//! Flipped bits, bad sectors, and failed and wrong reads in the files of the engines.
//!
//! Any store may be damaged at any time, also where others have lost the same keys. But damage that
//! stays is taken back unless each key keeps a good copy on a voter that is not leaving. So only a
//! later step of Kiva can take the last one. Faults that pass may hit all copies at once. An
//! administrator, who can give keys up, also [loses some of its own](SimCluster::lose_keys).

use kiva_base::{KeyRange, Peer, PeerRole, RangeSet, Region, StoreId, Timestamp};
use kiva_engine::tree::TreeStep;
use kiva_engine::{Cf, Engine};
use kiva_raftstore::meta::{ApplyState, load_regions};
use kiva_raftstore::options::Options;
use kiva_raftstore::recovery::ReplicaState;
use kiva_raftstore::repair::widen;

use super::SimCluster;
use super::engine::SimEngine;
use super::machine::Machine;
use super::tree_disk::FileDamage;
use crate::sim::SimContext;

/// Data of one store.
struct StoredCopy {
    store: StoreId,
    records: Vec<(Region, ApplyState)>,
    regions: RangeSet,
    /// Parts of them that cannot be read, whether or not the store knows that.
    lost: Vec<(Cf, KeyRange)>,
}

impl StoredCopy {
    fn of(machine: &Machine) -> Self {
        let engine = &machine.dir.engine;
        let records = engine.inspect(|| load_regions(&*engine.snapshot())).expect("is intact");
        let records = Vec::from_iter(records.into_iter().map(|(it, state)| (it.region, state)));
        let regions = RangeSet::from_iter(records.iter().map(|(it, _)| it.range.clone()));
        let mut lost = Vec::new();
        for it in engine.unreadable_ranges() {
            let whole_keys = regions.within(&widen(it.cf, &it.range, Timestamp::MAX));
            lost.extend(whole_keys.ranges().iter().map(|range| (it.cf, range.clone())));
        }
        Self { store: machine.dir.id, records, regions, lost }
    }

    fn lost_in(&self, cf: Cf) -> RangeSet {
        self.lost.iter().filter(|(it, _)| *it == cf).map(|(_, range)| range.clone()).collect()
    }
}

impl SimCluster {
    /// Damages a table or blob file of a store, every other time.
    pub(super) fn damage_files(&mut self, position: usize, sim: &SimContext) {
        if !self.config.damages_files() || self.have_faults_ended || self.rng.index(2) == 0 {
            return;
        }
        let engine = self.machines[position].dir.engine.clone();
        let bits = engine.draw_bits(&mut self.rng);
        let (Some(disk), Some(bit)) = (engine.disk(), self.rng.choose(&bits)) else { return };
        let is_sector =
            self.config.has_bad_sectors && (!self.config.flips_bits || self.rng.index(2) == 0);
        let (damage, event, counted) = if is_sector {
            (FileDamage::BadSector, "a sector goes bad", "bad sectors")
        } else {
            (FileDamage::FlippedBit, "a bit flips", "damaged files")
        };
        disk.damage(bit, damage);
        let copies = Vec::from_iter(self.machines.iter().map(StoredCopy::of));
        let own = &copies[position];
        let is_hit = |region: &Region| own.lost.iter().any(|(_, it)| it.overlaps(&region.range));
        let mut regions = copies.iter().flat_map(|it| &it.records).filter(|(it, _)| is_hit(it));
        let is_lost_twice = own.lost.iter().any(|(cf, range)| {
            copies.iter().filter(|it| !it.lost_in(*cf).within(range).is_empty()).count() > 1
        });
        // A leader keeps its log for the last good copy only up to this size.
        let is_log_small = self.config.options.log_bytes_max < Options::new(0).log_bytes_max;
        if self.without_copy(&copies).is_some()
            || is_lost_twice && is_log_small
            || !regions.all(|(region, state)| self.has_sources((region, state), own, &copies))
        {
            return disk.undo(bit, damage);
        }
        if is_lost_twice {
            self.count("keys lost on two stores", 1);
            // The last good copy is of no use once it has fallen behind the log, which a leader
            // prevents only if it knows of its damage.
            if self.config.options.log_entries_max < Options::new(0).log_entries_max {
                self.scrub_all();
            }
        }
        self.trace(sim, self.machines[position].host, format_args!("{event} in the engine"));
        self.count(counted, 1);
        let damaged = copies.iter().filter(|it| !it.lost.is_empty()).count();
        self.count("times with three damaged stores", u64::from(damaged >= 3));
    }

    /// Damages the files of all stores within a range, until some of its keys have no good
    /// copy. Returns those. Only damage that reaches other keys is taken back.
    pub(super) fn lose_keys(&mut self, range: &KeyRange) -> RangeSet {
        let engines = Vec::from_iter(self.machines.iter().map(|it| it.dir.engine.clone()));
        for engine in &engines {
            // A running compaction has read its inputs, and would undo their damage.
            let tree = engine.tree().expect("only a tree has files");
            tree.flush().expect("the engine flushes");
            tree.settle().expect("the engine settles");
        }
        loop {
            let engine = &engines[self.rng.index(engines.len())];
            let bits = engine.draw_bits(&mut self.rng);
            let (Some(disk), Some(bit)) = (engine.disk(), self.rng.choose(&bits)) else { continue };
            let damage = [FileDamage::FlippedBit, FileDamage::BadSector][self.rng.index(2)];
            disk.damage(bit, damage);
            if engine.unreadable_ranges().iter().any(|it| it.range.intersect(range) != it.range) {
                disk.undo(bit, damage);
                continue;
            }
            let lost = self.raw_keys_without_copy();
            if !lost.is_empty() {
                self.scrub_all();
                // The tools know what a store has recorded, which a thread does at once.
                for tree in engines.iter().filter_map(SimEngine::tree) {
                    tree.step(TreeStep::ServeReports).expect("records the damage");
                }
                return lost;
            }
        }
    }

    pub(super) fn raw_keys_without_copy(&self) -> RangeSet {
        lost_everywhere(&Vec::from_iter(self.machines.iter().map(StoredCopy::of)), Cf::Default)
    }

    /// Checks that the plan of a recovery warns if its source has lost keys.
    pub(super) fn check_planned_source(&mut self, source: &ReplicaState) {
        let Some(copy) = self.store(source.peer.store).map(StoredCopy::of) else { return };
        let is_hit = copy.lost.iter().any(|(_, it)| it.overlaps(&source.record.region.range));
        if is_hit && !source.has_lost_keys {
            self.invariants.fail(format!("a plan is silent on the lost keys of {:?}", source.peer));
        }
        self.count("plans with lost keys", is_hit.into());
    }

    fn scrub_all(&self) {
        for engine in self.machines.iter().map(|it| &it.dir.engine) {
            let tree = engine.tree().expect("only a tree has files");
            engine.inspect(|| tree.verify(&mut |_| ())).expect("reads the files");
        }
    }

    /// Returns true if each key of a region that `own` has lost is intact on a lasting source.
    fn has_sources(
        &self,
        (region, state): (&Region, &ApplyState),
        own: &StoredCopy,
        copies: &[StoredCopy],
    ) -> bool {
        let peers = region.peers.iter().filter(|it| self.stays_source((region, state), it, copies));
        let sources = peers.flat_map(|peer| copies.iter().filter(|it| it.store == peer.store));
        let sources = Vec::from_iter(sources);
        Cf::OF_CLIENTS.into_iter().all(|cf| {
            let lost = own.lost_in(cf).within(&region.range);
            let good = sources.iter().map(|it| it.regions.without(&it.lost_in(cf)));
            good.fold(lost, |rest, good| rest.without(&good)).is_empty()
        })
    }

    /// Returns true for a voter with one of these copies, whose removal has not begun. One that
    /// needs a snapshot to catch up with a replica in this state has no copy of its latest writes.
    fn stays_source(
        &self,
        (region, state): (&Region, &ApplyState),
        peer: &Peer,
        copies: &[StoredCopy],
    ) -> bool {
        let mut stored =
            copies.iter().filter(|it| it.store == peer.store).flat_map(|it| &it.records);
        peer.role == PeerRole::Voter
            && !self.placement.is_changing(region, peer)
            && stored.any(|(it, own)| {
                it.peers.contains(peer) && own.applied.index >= state.truncated.index
            })
    }

    /// Lets the next reads of some stores fail, or ends that.
    pub(super) fn fail_reads(&mut self, sim: &SimContext) {
        if !self.config.fails_reads || self.config.tree.is_none() || self.have_faults_ended {
            return;
        }
        let count = match self.rng.index(8) {
            0 => 1 << self.rng.index(9),
            1 | 2 => 0,
            _ => return,
        };
        for machine in &self.machines {
            if let Some(disk) = machine.dir.engine.disk().filter(|_| self.rng.index(3) > 0) {
                disk.fail_reads(count);
                self.trace(sim, machine.host, format_args!("the next {count} reads fail"));
            }
        }
        self.count("periods of read errors", u64::from(count > 0));
    }

    /// Lets a sector of each file of all stores read as zeros, as shared storage may, or ends that.
    pub(super) fn read_zeros(&mut self, sim: &SimContext) {
        if !self.config.reads_zeros || self.config.tree.is_none() || self.have_faults_ended {
            return;
        }
        let begins = match self.rng.index(8) {
            0 => true,
            1 | 2 => false,
            _ => return,
        };
        for machine in &self.machines {
            let engine = &machine.dir.engine;
            let bits = if begins { engine.draw_bits(&mut self.rng) } else { Vec::new() };
            engine.disk().inspect(|disk| disk.read_zeros_at(&bits));
            self.trace(sim, machine.host, format_args!("{} sectors read as zeros", bits.len()));
        }
        self.count("periods of wrong reads", u64::from(begins));
    }

    /// Lets a sector of each file read as zeros from now on, and other such faults follow; or ends
    /// them.
    pub(super) fn disturb_reads(&mut self, is_on: bool) {
        self.config.fails_reads = is_on;
        self.config.reads_zeros = is_on;
        for engine in self.machines.iter().map(|it| &it.dir.engine) {
            match engine.disk() {
                Some(disk) if is_on => disk.read_zeros_at(&engine.draw_bits(&mut self.rng)),
                Some(disk) => disk.end_passing_faults(),
                None => {}
            }
        }
        self.count("recoveries with wrong reads", u64::from(is_on && self.config.tree.is_some()));
    }

    /// Checks that every key can still be read on some store.
    pub(super) fn check_good_copies(&mut self) {
        if !self.config.has_file_faults() {
            return;
        }
        let copies = Vec::from_iter(self.machines.iter().map(StoredCopy::of));
        let Some((cf, keys)) = self.without_copy(&copies) else { return };
        // A range deletion in a memtable hides the damage. After a crash the log repeats it.
        let reads_keys = |(machine, copy): (&Machine, &StoredCopy)| {
            let engine = &machine.dir.engine;
            copy.regions.within(&keys).ranges() == [keys.clone()]
                && engine.inspect(|| {
                    let mut entries = engine.snapshot().iter_from_files(cf, &keys);
                    std::iter::from_fn(|| entries.next().transpose()).all(|entry| entry.is_ok())
                })
        };
        if !self.machines.iter().zip(&copies).any(reads_keys) {
            self.invariants.fail(format!("the last good copy of {keys:?} in {cf:?} is gone"));
        }
    }

    /// Returns keys that have no good copy, other than those that are lost on purpose.
    fn without_copy(&self, copies: &[StoredCopy]) -> Option<(Cf, KeyRange)> {
        let victims = RangeSet::from_iter([self.all_victims()]);
        Cf::OF_CLIENTS.into_iter().find_map(|cf| {
            Some((cf, lost_everywhere(copies, cf).without(&victims).ranges().first()?.clone()))
        })
    }
}

fn lost_everywhere(copies: &[StoredCopy], cf: Cf) -> RangeSet {
    let lost = copies.iter().fold(RangeSet::default(), |all, it| all.union(&it.lost_in(cf)));
    copies.iter().fold(lost, |rest, it| rest.without(&it.regions.without(&it.lost_in(cf))))
}
