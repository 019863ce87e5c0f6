//! Disks and clock of a server's machine, for its probes, its log and its reports to the scheduler.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use kiva_base::{Clock, ClusterVersion, IgnorePoison};
use kiva_metrics::MetricsText;
use kiva_raftlog::Log;
use kiva_raftlog::disk::Space;

use crate::cluster_clock::ClusterClock;
use crate::limits::DISK_HUNG_AFTER;
use crate::node_report::{HungDisk, NodeReport};

/// Observer of the Raft logs and the clock of one server.
pub struct MachineMonitor {
    /// Clock that follows the cluster time.
    pub clock: Arc<ClusterClock>,
    /// Logs with their directories.
    logs: Mutex<Vec<(String, Log)>>,
    /// True if the last report had a hung disk.
    was_hung: AtomicBool,
    started_ms: u64,
    is_starting: AtomicBool,
    is_stopping: AtomicBool,
}

impl MachineMonitor {
    /// Creates the observer of a machine with this system clock.
    pub fn new(system: Arc<dyn Clock>) -> Self {
        let clock = Arc::new(ClusterClock::new(system));
        Self {
            started_ms: clock.system.wall_ms(),
            clock,
            logs: Mutex::default(),
            was_hung: false.into(),
            is_starting: true.into(),
            is_stopping: false.into(),
        }
    }

    /// Watches the writes of the log in the directory at `path`.
    pub fn add_log(&self, path: &Path, log: Log) {
        let mut logs = self.logs.lock().ignore_poison();
        logs.push((path.display().to_string(), log));
    }

    /// Returns the disk on which a write has been waiting for [`DISK_HUNG_AFTER`], if any.
    pub fn hung_disk(&self) -> Option<HungDisk> {
        let now = self.clock.now();
        let logs = self.logs.lock().ignore_poison();
        let waits = logs.iter().map(|(path, log)| (log.slow_store().longest_wait(now), path));
        let (waited, path) = waits.max().filter(|(waited, _)| *waited >= DISK_HUNG_AFTER)?;
        Some(HungDisk { path: path.clone(), waited })
    }

    /// Returns true until all groups could rely on this node after its start.
    pub fn is_starting(&self) -> bool {
        self.is_starting.load(Ordering::Relaxed)
    }

    /// Takes what the scheduler has answered about that; `None` if it has not.
    pub fn on_verdict(&self, is_behind: Option<bool>, version: ClusterVersion) {
        // The schedulers of the first versions lack the call.
        let is_behind = is_behind.unwrap_or(version > ClusterVersion::UNRECORDED);
        self.is_starting.fetch_and(is_behind, Ordering::Relaxed);
    }

    /// Returns true during an orderly stop.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Marks the beginning of an orderly stop.
    pub fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Returns the space of the fullest disk, as last measured.
    pub fn space(&self) -> Option<Space> {
        let logs = self.logs.lock().ignore_poison();
        logs.iter().filter_map(|(_, log)| log.disk_space()).min_by_key(|it| it.free)
    }

    /// Returns the next report to the scheduler, and logs when a disk hangs or recovers.
    pub fn report(&self) -> NodeReport {
        let hung_disk = self.hung_disk();
        match (self.was_hung.swap(hung_disk.is_some(), Ordering::Relaxed), &hung_disk) {
            (false, Some(disk)) => tracing::error!("the disk hangs: {disk}"),
            (true, None) => tracing::info!("the disk responds again"),
            _ => {}
        }
        NodeReport {
            wall_ms: Some(self.clock.system.wall_ms()),
            hung_disk,
            space: self.space(),
            started_ms: self.started_ms,
            is_starting: self.is_starting(),
            is_stopping: self.is_stopping(),
            ..NodeReport::default()
        }
    }

    /// Writes the state of disks and clock.
    pub fn write_metrics(&self, out: &mut MetricsText) {
        out.gauge("kiva_disk_hung", "1 while a write of the Raft log does not finish.")
            .sample(&[], u8::from(self.hung_disk().is_some()));
        if let Some(space) = self.space() {
            out.gauge("kiva_disk_bytes", "Size and free space of the disk with the Raft log.")
                .sample(&[("type", "capacity")], space.total)
                .sample(&[("type", "available")], space.free);
        }
        out.gauge("kiva_clock_offset_seconds", "Lead of the system clock over the cluster time.")
            .sample(&[], self.clock.offset_ms() as f64 / 1_000.0);
    }
}
