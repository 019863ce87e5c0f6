//! State shared by all handles of a log.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use bytes::Bytes;
use kiva_base::map::SeededMap;
use kiva_base::{IgnorePoison, RegionId, is_out_of_space};
use kiva_raft::Index;

use crate::disk::Disk;
use crate::disk_space::DiskSpaceMonitor;
use crate::index::{LiveBytesDelta, RegionIndex};
use crate::limits::SYNCS_MAX;
use crate::repair::KnownDamage;
use crate::scrub::LogScrub;
use crate::segment::{Segment, SpareSegments};
use crate::slow_store::SlowStoreDetector;
use crate::writer::SegmentWriter;
use crate::{LogStatus, LogWriteError, Options, Position, Tombstone};

/// Index of one region, shared with its readers. A plain mutex: it is held briefly, never across
/// I/O.
pub(crate) type RegionHandle = Arc<Mutex<RegionIndex>>;

/// State shared by all handles of a log.
///
/// Lock order: `gc_lock`, `writer`, `spares`, `damage`, then any one of the others. Only the first
/// three are held during I/O.
pub(crate) struct Shared {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) options: Options,
    /// End of the log. Held during writes to the disk.
    pub(crate) writer: Mutex<SegmentWriter>,
    /// Held by each sync in flight, together with the writer's file handle of the same position.
    pub(crate) sync_slots: [Mutex<()>; SYNCS_MAX],
    /// Position up to which the log is durable.
    pub(crate) durable: AtomicU64,
    pub(crate) regions: RwLock<SeededMap<RegionId, RegionHandle>>,
    /// Upper bound for the [truncations](RegionIndex::truncations) of all forgotten regions. A
    /// region that is created again starts with it, so that GC never rewrites old state for the new
    /// region.
    pub(crate) truncations: AtomicU32,
    pub(crate) segments: RwLock<BTreeMap<u32, Arc<Segment>>>,
    pub(crate) spares: Mutex<SpareSegments>,
    pub(crate) store_items: Mutex<StoreItems>,
    /// All segments up to this one are dropped.
    pub(crate) dropped: AtomicU32,
    /// Held during GC, the scrub and repairs.
    pub(crate) gc_lock: Mutex<LogScrub>,
    pub(crate) damage: Mutex<KnownDamage>,
    /// First failure.
    pub(crate) poison: OnceLock<Arc<io::Error>>,
    pub(crate) counters: LogCounters,
    pub(crate) disk_space: DiskSpaceMonitor,
    pub(crate) slow_store: SlowStoreDetector,
}

/// Items that belong to no region, each with the segment that holds it.
#[derive(Default)]
pub(crate) struct StoreItems {
    pub(crate) ident: Option<(Bytes, u32)>,
    pub(crate) tombstones: BTreeMap<RegionId, (Tombstone, u32)>,
    /// Incremented by every change.
    pub(crate) version: u64,
}

/// Counters since the log was opened.
#[derive(Default)]
pub(crate) struct LogCounters {
    pub(crate) writes: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
    pub(crate) syncs: AtomicU64,
    pub(crate) disk_reads: AtomicU64,
    pub(crate) segments_dropped: AtomicU64,
    pub(crate) rewritten_bytes: AtomicU64,
}

impl LogCounters {
    pub(crate) fn add(counter: &AtomicU64, count: u64) {
        counter.fetch_add(count, Ordering::Relaxed);
    }
}

impl Shared {
    /// Returns the region, created if it does not exist.
    pub(crate) fn region(&self, id: RegionId) -> RegionHandle {
        self.existing_region(id).unwrap_or_else(|| {
            let mut regions = self.regions.write().ignore_poison();
            let new = || {
                RegionHandle::new(RegionIndex::new(self.truncations.load(Ordering::Relaxed)).into())
            };
            RegionHandle::clone(regions.entry(id).or_insert_with(new))
        })
    }

    /// Returns the region, if it exists.
    pub(crate) fn existing_region(&self, id: RegionId) -> Option<RegionHandle> {
        self.regions.read().ignore_poison().get(&id).cloned()
    }

    /// Returns all regions, by id.
    pub(crate) fn all_regions(&self) -> Vec<(RegionId, RegionHandle)> {
        let regions = self.regions.read().ignore_poison();
        let all = regions.iter().map(|(id, region)| (*id, RegionHandle::clone(region)));
        let mut all: Vec<_> = all.collect();
        all.sort_unstable_by_key(|(id, _)| *id);
        all
    }

    /// Returns the segment, unless it was dropped.
    pub(crate) fn segment(&self, number: u32) -> Option<Arc<Segment>> {
        self.segments.read().ignore_poison().get(&number).cloned()
    }

    /// Returns all segments in use, oldest first.
    pub(crate) fn all_segments(&self) -> Vec<Arc<Segment>> {
        let segments = self.segments.read().ignore_poison();
        segments.values().cloned().collect()
    }

    /// Returns the position up to which the log is durable.
    pub(crate) fn durable(&self) -> Position {
        Position(self.durable.load(Ordering::Acquire))
    }

    /// Updates a region, and then the live bytes of the segments.
    pub(crate) fn update_region(
        &self,
        region: &RegionHandle,
        change: impl FnOnce(&mut RegionIndex, &mut LiveBytesDelta),
    ) {
        let mut delta = LiveBytesDelta::default();
        change(&mut region.lock().ignore_poison(), &mut delta);
        self.add_live_bytes(&delta);
    }

    /// Adds the changes to the live bytes of the segments.
    pub(crate) fn add_live_bytes(&self, delta: &LiveBytesDelta) {
        let mut live = delta.per_segment().peekable();
        if live.peek().is_some() {
            let segments = self.segments.read().ignore_poison();
            for (number, bytes) in live {
                if let Some(segment) = segments.get(&number) {
                    segment.add_live(bytes);
                }
            }
        }
    }

    pub(crate) fn compact(&self, region: RegionId, upto: Index) {
        let region = self.region(region);
        self.update_region(&region, |region, delta| region.compact(upto, delta));
    }

    /// Removes a region without data.
    pub(crate) fn remove_unknown(&self, id: RegionId) {
        self.regions.write().ignore_poison().remove(&id);
    }

    pub(crate) fn forget(&self, id: RegionId) -> bool {
        // A write is indexed under this lock, and GC rewrites nothing of an unknown region.
        let mut regions = self.regions.write().ignore_poison();
        let Some(region) = regions.get(&id).map(|region| region.lock().ignore_poison()) else {
            return true;
        };
        if region.is_known() {
            return false;
        }
        self.truncations.fetch_max(region.truncations.saturating_add(1), Ordering::Relaxed);
        drop(region);
        regions.remove(&id);
        true
    }

    /// Fails if an earlier write or sync has failed.
    pub(crate) fn check(&self) -> Result<(), LogWriteError> {
        match self.poison.get() {
            Some(error) => Err(LogWriteError::Poisoned(Arc::clone(error))),
            None => Ok(()),
        }
    }

    /// Records the first failure.
    pub(crate) fn fail(&self, error: io::Error) -> LogWriteError {
        let error = Arc::new(error);
        // A second failure returns its own error, but the first one is kept.
        let _ = self.poison.set(Arc::clone(&error));
        if is_out_of_space(&error) {
            LogWriteError::Full(error)
        } else {
            LogWriteError::Disk(error)
        }
    }

    pub(crate) fn status(&self) -> LogStatus {
        let segments = self.all_segments();
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LogStatus {
            segments: segments.len() as u64,
            bytes: segments.iter().map(|segment| get(&segment.used)).sum(),
            live_bytes: segments.iter().map(|segment| segment.live()).sum(),
            regions: self.regions.read().ignore_poison().len() as u64,
            writes: get(&self.counters.writes),
            written_bytes: get(&self.counters.written_bytes),
            syncs: get(&self.counters.syncs),
            disk_reads: get(&self.counters.disk_reads),
            segments_dropped: get(&self.counters.segments_dropped),
            rewritten_bytes: get(&self.counters.rewritten_bytes),
            damaged_segments: self.damage.lock().ignore_poison().segments_total,
            is_poisoned: self.poison.get().is_some(),
        }
    }
}
