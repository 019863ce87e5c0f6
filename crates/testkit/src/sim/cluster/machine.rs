//! Machine that runs a store: the state that survives the process, and the faults that end it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kiva_base::{Moment, StoreId};
use kiva_engine::{WriteBatch, tree};
use kiva_kv::{ApiVersion, GcCompactionFilter};
use kiva_raftlog::disk::{Disk, DiskFile, DiskOperation, FileName, MemoryDisk, OpenMode};
use kiva_raftstore::meta;

use super::crash_injection::PlannedCrash;
use super::engine::SimEngine;
use super::invariants::InvariantChecker;
use super::process::StoreProcess;
use super::{SimConfig, scheduler_member};
use crate::sim::{DiskFault, Host, LocalClock, Probability, SimRng, StopMode};

/// Duration of a sync.
const SYNC_TIME: std::ops::Range<Duration> = Duration::from_micros(100)..Duration::from_millis(5);
/// Time between two maintenance tasks.
const MAINTENANCE_INTERVAL: std::ops::Range<Duration> =
    Duration::from_millis(20)..Duration::from_millis(1500);
/// Duration of a sync on a stalled disk.
const NEVER: Duration = Duration::from_secs(1_000_000);

/// Machine that runs one store.
pub(super) struct Machine {
    pub(super) host: Host,
    pub(super) clock: LocalClock,
    pub(super) dir: Directory,
    /// The right directory, while the machine has another one.
    pub(super) shelved: Option<Directory>,
    /// True while the process registers, before it opens its replicas.
    pub(super) is_starting: bool,
    /// True while the administrator keeps the process stopped.
    pub(super) is_held: bool,
    pub(super) process: Option<StoreProcess>,
    pub(super) is_paused: bool,
    /// True after a power failure: clients get no error from a closed connection.
    pub(super) has_lost_power: bool,
    /// Error that ended the process, if any.
    pub(super) failure: Option<String>,
    api: ApiVersion,
    tree: Option<tree::Options>,
    rng: SimRng,
    extra_sync_time: Duration,
    is_log_stalled: bool,
    /// True while the engine stalls writes: committed entries wait.
    is_write_stalled: bool,
    /// Injected crash that is scheduled for this store.
    pub(super) planned_crash: Option<PlannedCrash>,
    /// Time of the restart after an injected crash.
    pub(super) restart_at: Option<Moment>,
    fails_next_sync: bool,
    has_disk_fault: bool,
    /// True when a received snapshot was damaged: the process may end when it reads it.
    has_damaged_snapshot: bool,
    /// Peers with ids below this were on an earlier disk.
    pub(super) lost_below: u64,
    /// True if the next start is taken for one from an older copy of the directory.
    pub(super) will_be_excluded: bool,
    /// True if the last start was: the process has excluded all its replicas.
    pub(super) is_excluded: bool,
}

/// Data directory of a store.
pub(super) struct Directory {
    /// Id of the store; [`UNREGISTERED`] before its first start.
    pub(super) id: StoreId,
    /// Disk of the Raft log.
    pub(super) log_disk: MemoryDisk,
    /// Disk of received snapshots.
    pub(super) snapshot_disk: MemoryDisk,
    pub(super) engine: SimEngine,
    /// Compaction filter of the engine.
    pub(super) filter: Arc<GcCompactionFilter>,
}

/// Id that no store gets.
pub(super) const UNREGISTERED: StoreId = StoreId::new(u64::MAX).expect("not zero");

impl Directory {
    fn empty(api: ApiVersion, tree: Option<&tree::Options>) -> Self {
        let filter = Arc::new(GcCompactionFilter::new(api));
        let engine = SimEngine::new(tree, filter.clone());
        Self {
            id: UNREGISTERED,
            log_disk: MemoryDisk::new(),
            snapshot_disk: MemoryDisk::new(),
            engine,
            filter,
        }
    }

    /// Copies the durable contents. The process must be stopped.
    pub(super) fn copy(&mut self) -> Self {
        let durable = || Self {
            id: self.id,
            log_disk: self.log_disk.crash(&mut |_| 0),
            snapshot_disk: MemoryDisk::new(),
            engine: self.engine.crash(|_| 0),
            filter: self.filter.clone(),
        };
        let copy = durable();
        *self = durable();
        copy
    }
}

impl Machine {
    pub(super) fn new(host: Host, clock: LocalClock, rng: SimRng, config: &SimConfig) -> Self {
        Self {
            host,
            dir: Directory::empty(config.api, config.tree.as_ref()),
            api: config.api,
            tree: config.tree.clone(),
            clock,
            shelved: None,
            is_starting: false,
            is_held: false,
            process: None,
            is_paused: false,
            has_lost_power: false,
            failure: None,
            rng,
            extra_sync_time: Duration::ZERO,
            is_log_stalled: false,
            is_write_stalled: false,
            planned_crash: None,
            restart_at: None,
            fails_next_sync: false,
            has_disk_fault: false,
            has_damaged_snapshot: false,
            lost_below: 0,
            will_be_excluded: false,
            is_excluded: false,
        }
    }

    pub(super) fn empty_directory(&self) -> Directory {
        Directory::empty(self.api, self.tree.as_ref())
    }

    /// Writes the initial regions to the engine.
    pub(super) fn bootstrap(&self, regions: &[kiva_base::Region], config: &SimConfig) {
        let mut batch = WriteBatch::new();
        if config.hosts_scheduler {
            let members: Vec<_> = regions[0].peers.iter().map(|peer| peer.store).collect();
            scheduler_member::bootstrap_records(&members, &mut batch);
        }
        if config.followed.is_some() {
            kiva_etcd::backup::begin_to_follow(&*self.dir.engine, &mut batch)
                .expect("a new engine does not fail");
        }
        for region in regions.iter() {
            meta::save_initial_region(region.clone(), &mut batch);
        }
        self.dir.engine.write(&batch).expect("a new engine does not fail");
        self.dir.engine.flush().expect("a new engine does not fail");
    }

    pub(super) fn running(&self) -> Option<&StoreProcess> {
        self.process.as_ref().filter(|_| !self.is_paused)
    }

    /// Returns true while a write waits for a stalled disk.
    pub(super) fn is_hung(&self) -> bool {
        self.is_log_stalled && self.running().is_some_and(|it| it.sync_due().is_some())
    }

    /// Shelves the right directory, and puts another one in its place.
    pub(super) fn mount(&mut self, wrong: Directory) {
        self.shelved = Some(std::mem::replace(&mut self.dir, wrong));
    }

    /// Returns the process if its store loop can run. During a write stall it cannot, unless
    /// entries are applied separately.
    pub(super) fn running_loop(&self) -> Option<&StoreProcess> {
        self.running().filter(|process| !self.is_write_stalled || process.applies_separately)
    }

    /// Returns the process if it can write to the engine.
    pub(super) fn running_apply(&self) -> Option<&StoreProcess> {
        self.running().filter(|_| !self.is_write_stalled)
    }

    /// Returns the time of the next injected crash or restart.
    pub(super) fn next_crash_or_restart(&self) -> Option<Moment> {
        self.planned_crash.map(|crash| crash.crash_at).into_iter().chain(self.restart_at).min()
    }

    /// Ends the process.
    pub(super) fn stop(&mut self, mode: StopMode, check: &mut InvariantChecker) {
        self.is_paused = false;
        self.is_starting = false;
        self.clock.resume();
        self.has_lost_power |= mode == StopMode::PowerLoss;
        let Some(mut process) = self.process.take() else { return };
        match mode {
            StopMode::Graceful => {
                if let Err(error) = process.shut_down(check) {
                    self.failure = Some(error);
                }
                drop(process);
                self.lose_unflushed();
            }
            StopMode::Killed => {
                drop(process);
                self.lose_unflushed();
            }
            StopMode::PowerLoss => {
                drop(process);
                self.lose_unflushed();
                self.lose_power();
            }
            StopMode::DiskLoss => unreachable!("handled by `lose_disk`"),
        }
    }

    fn lose_power(&mut self) {
        let rng = &mut self.rng;
        self.dir.log_disk = self.dir.log_disk.crash(&mut |count| rng.index(count));
        self.dir.snapshot_disk = self.dir.snapshot_disk.crash(&mut |count| rng.index(count));
    }

    /// Schedules a power failure between two of the next operations on the log disk.
    pub(super) fn crash_mid_write(&mut self) {
        self.dir.log_disk.crash_after(self.rng.number(0..8));
    }

    /// Cancels injected crashes.
    pub(super) fn clear_faults(&mut self) {
        self.dir.engine.disk().inspect(|disk| disk.end_passing_faults());
        self.planned_crash = None;
        self.restart_at = None;
        self.dir.log_disk.crash_after(u64::from(u32::MAX));
        // Otherwise each fetch of an entry that was just written would wait for the disk.
        self.dir.log_disk.set_cache_cold(false);
        if let Some(process) = &mut self.process {
            process.request_delays = Probability::NEVER;
            process.has_slow_tasks = false;
        }
    }

    /// Returns true when the power failed between two disk operations.
    pub(super) fn is_crashed(&self) -> bool {
        self.dir.log_disk.is_crashed()
    }

    /// Returns true when the process may end with an error and has to be restarted.
    pub(super) fn may_fail(&self) -> bool {
        self.is_crashed() || self.has_damaged_snapshot || self.dir.engine.has_failed_reads()
    }

    pub(super) fn apply_crash(&mut self) {
        if self.is_crashed() {
            self.lose_power();
        }
    }

    /// Loses unflushed writes: the engine has no WAL, so any of them may be missing, however the
    /// process ended.
    fn lose_unflushed(&mut self) {
        self.dir.engine = self.dir.engine.crash(|unflushed| self.rng.index(unflushed + 1));
    }

    /// Replaces the disk by an empty one; peers with ids below `below` are lost.
    pub(super) fn lose_disk(&mut self, below: u64) {
        self.is_paused = false;
        self.has_lost_power = true;
        self.process = None;
        self.dir = Directory { id: self.dir.id, ..self.empty_directory() };
        self.lost_below = below;
    }

    /// Ends the process after an error of the log or the engine; written data survives.
    pub(super) fn fail(&mut self, error: String, check: &mut InvariantChecker) {
        self.has_lost_power = self.is_crashed();
        self.stop(StopMode::Killed, check);
        self.failure = Some(error);
    }

    /// Returns the completion time of a sync that starts now.
    pub(super) fn sync_due(&mut self, now: Moment) -> Moment {
        let time = self.rng.duration(&SYNC_TIME) + self.extra_sync_time;
        if self.is_log_stalled { now + NEVER } else { now + time }
    }

    /// Makes the next sync fail if such a fault is pending.
    pub(super) fn arm_sync_failure(&mut self) {
        if std::mem::take(&mut self.fails_next_sync) {
            self.dir.log_disk.fail_next(DiskOperation::Sync);
        }
    }

    pub(super) fn next_maintenance(&mut self, now: Moment) -> Moment {
        now + self.rng.duration(&MAINTENANCE_INTERVAL)
    }

    pub(super) fn rng(&mut self) -> &mut SimRng {
        &mut self.rng
    }

    /// Injects a disk fault.
    pub(super) fn inject_disk_fault(&mut self, fault: DiskFault, now: Moment) {
        self.has_disk_fault = true;
        match fault {
            DiskFault::Slow(by) => self.extra_sync_time = by,
            DiskFault::Stalled => {
                self.is_log_stalled = true;
                if let Some(process) = &mut self.process {
                    process.set_sync_due(now + NEVER);
                }
            }
            DiskFault::WriteStall => self.is_write_stalled = true,
            DiskFault::SyncFailure => self.fails_next_sync = true,
            DiskFault::Full => self.dir.log_disk.set_capacity(0),
            DiskFault::BitFlip => self.damage_snapshot(),
        }
    }

    /// Returns true from a fault of the disk until [`Self::recover`].
    pub(super) fn has_disk_fault(&self) -> bool {
        self.has_disk_fault || self.is_crashed()
    }

    /// Ends all disk faults.
    pub(super) fn recover(&mut self, now: Moment) {
        self.has_disk_fault = false;
        self.extra_sync_time = Duration::ZERO;
        self.is_write_stalled = false;
        self.fails_next_sync = false;
        // Without pending writes the armed sync failure has not triggered, and would hit the next
        // sync.
        self.dir.log_disk.clear_faults();
        self.dir.log_disk.set_capacity(u64::MAX);
        if std::mem::take(&mut self.is_log_stalled)
            && let Some(process) = &mut self.process
        {
            process.set_sync_due(now);
        }
    }

    /// Flips a bit of a received snapshot. The store detects it when it reads the snapshot.
    fn damage_snapshot(&mut self) {
        let names = self.dir.snapshot_disk.list().unwrap_or_default();
        if let Some(name) = self.rng.choose(&names).cloned() {
            flip_random_bit(&self.dir.snapshot_disk, &name, &mut self.rng);
            self.has_damaged_snapshot = true;
        }
    }

    /// Flips a bit of the log, at a position that a later record confirms as durable: damage after
    /// that would look like a torn write, which recovery truncates silently. Returns the bit.
    pub(super) fn damage_log(&mut self) -> Option<BitPosition> {
        let mut bases = BTreeMap::new();
        let inspection = kiva_raftlog::inspect(&self.dir.log_disk, &mut |record| {
            bases.insert(record.position.0 - record.offset, record.segment);
        });
        let (&first, _) = bases.first_key_value()?;
        let vouched = inspection.ok()?.known_durable.0;
        if first >= vouched {
            return None;
        }
        let position = self.rng.number(first..vouched);
        let (base, segment) = bases.range(..=position).next_back().expect("the first is below");
        let number = self.rng.number(0..8) as u8;
        let bit = BitPosition {
            file: kiva_raftlog::file_name(*segment),
            offset: position - base,
            number,
        };
        self.flip_bit(&bit);
        Some(bit)
    }

    /// Flips one bit of the log.
    pub(super) fn flip_bit(&self, bit: &BitPosition) {
        self.dir.log_disk.flip_bit(&bit.file, bit.offset, bit.number);
    }
}

/// Position of one bit in a file.
pub(super) struct BitPosition {
    file: FileName,
    offset: u64,
    number: u8,
}

fn flip_random_bit(disk: &MemoryDisk, name: &FileName, rng: &mut SimRng) {
    let size = file_size(disk, name);
    if size > 0 {
        disk.flip_bit(name, rng.number(0..size), rng.number(0..8) as u8);
    }
}

fn file_size(disk: &MemoryDisk, name: &FileName) -> u64 {
    let file: Option<Arc<dyn DiskFile>> = disk.open(name, OpenMode::Existing).ok();
    file.and_then(|file| file.size().ok()).unwrap_or(0)
}
