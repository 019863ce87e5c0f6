//! [`SnapshotDir`]: received snapshots on disk.
//!
//! | file | state |
//! |---|---|
//! | `7-3-17.receiving` | being received; removed if found at start |
//! | `7-3-17.snapshot` | complete and durable: region 7, term 3, index 17 |
//! | `5.sending` | [spool](super::SnapshotSpool) of an outgoing one; removed if found at start |
//!
//! Files are removed when they are installed, replaced by a newer snapshot of the region, or older
//! than the retention time ([`SnapshotDir::gc`]), but never while a [`ReceivedSnapshot`] of them
//! exists.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use kiva_base::{IgnorePoison, Moment, RegionId};
use kiva_engine::{Engine, EngineError, Ingestion};
use kiva_raft::{EntryId, Index, Term};
use kiva_raftlog::disk::{Disk, DiskFile, FileName, OpenMode};

use super::chunk::{Chunk, ChunkKind, HEADER_SIZE, TAIL_SIZE};
use super::reader::{ChunkReadError, SnapshotPairs, read_at};
use super::{SnapshotId, SnapshotMeta, SnapshotTotals};
use crate::limits::SNAPSHOT_RETENTION;

const COMPLETE: &str = ".snapshot";
const PARTIAL: &str = ".receiving";
const SPOOL: &str = ".sending";

/// Received snapshots of a store, on a disk of their own. A clone is another handle.
#[derive(Clone)]
pub struct SnapshotDir {
    pub(super) shared: Arc<Shared>,
    /// Engine in which snapshots from this size on are staged.
    pub(super) staging: Option<(Weak<dyn Engine>, u64)>,
}

/// State shared by all handles.
pub(super) struct Shared {
    pub(super) disk: Arc<dyn Disk>,
    /// Held for lookups and removals, never while data is written or synced.
    state: Mutex<State>,
    /// Number of the next spool.
    spools: AtomicU64,
}

/// State of the directory.
///
/// - `complete` lists the files with a final name.
#[derive(Default)]
struct State {
    complete: BTreeMap<SnapshotId, DirEntry>,
    /// Snapshots being received, at most one for each region.
    receiving: BTreeMap<RegionId, SnapshotId>,
}

struct DirEntry {
    /// File handle. Other references mean that the file is in use; they are created from this one,
    /// under the lock.
    file: Arc<SnapshotFile>,
    /// Time when the file was received or found.
    since: Moment,
}

/// Snapshot file, shared by its users.
pub(super) struct SnapshotFile {
    pub(super) meta: SnapshotMeta,
    totals: SnapshotTotals,
    /// True once the snapshot is installed.
    is_retired: AtomicBool,
    /// True once the whole file was verified since the start.
    is_checked: AtomicBool,
    /// True if the file is damaged: it gets no new users.
    is_damaged: AtomicBool,
    /// The pairs of a staged snapshot, which has no file.
    staged: Mutex<Option<Box<dyn Ingestion>>>,
}

/// Result of claiming a region for receiving a snapshot.
pub(super) enum ReceiveSlot {
    /// The snapshot is here already.
    Present(ReceivedSnapshot),
    /// The region is receiving this snapshot.
    Busy(SnapshotId),
    /// The region was free and is claimed now.
    Free,
}

/// Listing of a received snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotInfo {
    /// Snapshot id.
    pub id: SnapshotId,
    /// Totals.
    pub totals: SnapshotTotals,
    /// True if the snapshot is in use.
    pub is_held: bool,
}

/// Complete snapshot. Its file is not removed while this or a clone exists.
#[derive(Clone)]
pub struct ReceivedSnapshot {
    dir: SnapshotDir,
    file: Arc<SnapshotFile>,
}

impl SnapshotDir {
    /// Opens the directory. Keeps complete snapshots, removes partial ones, and ignores foreign
    /// files.
    pub fn open(disk: Arc<dyn Disk>, now: Moment) -> io::Result<Self> {
        let mut complete = BTreeMap::new();
        for name in disk.list()? {
            if let Some(id) = parse(&name, COMPLETE) {
                if let Some((meta, totals)) = load(&*disk, &name, id)? {
                    complete.insert(id, DirEntry::new(meta, totals, now, false));
                    continue;
                }
            } else if parse(&name, PARTIAL).is_none() && !name.as_str().ends_with(SPOOL) {
                continue;
            }
            tracing::info!(%name, "removing a partial snapshot");
            disk.remove(&name)?;
        }
        disk.sync_directory()?;
        let state = State { complete, receiving: BTreeMap::new() };
        let shared = Shared { disk, state: Mutex::new(state), spools: 0.into() };
        Ok(Self { shared: Arc::new(shared), staging: None })
    }

    /// Writes snapshots of at least `bytes_min` straight to tables of the engine, instead of to a
    /// file first. They are not listed, and last only as long as their handle.
    #[must_use]
    pub fn with_staging(self, engine: &Arc<dyn Engine>, bytes_min: u64) -> Self {
        Self { staging: Some((Arc::downgrade(engine), bytes_min)), ..self }
    }

    /// Lists complete snapshots by region, oldest first.
    pub fn list(&self) -> Vec<SnapshotInfo> {
        let state = self.lock();
        let info = |(id, entry): (&SnapshotId, &DirEntry)| SnapshotInfo {
            id: *id,
            totals: entry.file.totals,
            is_held: entry.is_held(),
        };
        state.complete.iter().map(info).collect()
    }

    /// Returns a complete snapshot. A file found at start is verified first: installing a damaged
    /// one would fail, and again after every restart.
    pub fn get(&self, id: SnapshotId) -> Option<ReceivedSnapshot> {
        let received = self.open_handle(&self.lock(), id)?;
        received.verify_once().then_some(received)
    }

    fn open_handle(&self, state: &State, id: SnapshotId) -> Option<ReceivedSnapshot> {
        let file = &state.complete.get(&id)?.file;
        if file.is_damaged.load(Ordering::Relaxed) {
            return None;
        }
        // A new user needs the file again.
        file.is_retired.store(false, Ordering::Relaxed);
        Some(ReceivedSnapshot { dir: self.clone(), file: file.clone() })
    }

    /// Removes unused files that are [retired](ReceivedSnapshot::retire), damaged, older than
    /// another snapshot of the region, or older than [`SNAPSHOT_RETENTION`]. To be called
    /// periodically. Returns the removed snapshots.
    pub fn gc(&self, now: Moment) -> io::Result<Vec<SnapshotId>> {
        // The lock keeps out new users and new files of the same name.
        let state = &mut *self.lock();
        let mut newer: Option<RegionId> = None;
        let mut obsolete = Vec::new();
        for (id, entry) in state.complete.iter().rev() {
            let is_needed = newer != Some(id.region)
                && !entry.file.is_retired.load(Ordering::Relaxed)
                && !entry.file.is_damaged.load(Ordering::Relaxed)
                && now.since(entry.since) < SNAPSHOT_RETENTION;
            newer = Some(id.region);
            if !is_needed && !entry.is_held() {
                obsolete.push(*id);
            }
        }
        obsolete.reverse();
        for id in &obsolete {
            self.shared.disk.remove(&complete_name(*id))?;
            state.complete.remove(id);
        }
        Ok(obsolete)
    }

    /// Claims a region for receiving `id`, unless the snapshot is here or the region is receiving
    /// one.
    pub(super) fn claim(&self, id: SnapshotId) -> ReceiveSlot {
        let state = &mut *self.lock();
        if let Some(received) = self.open_handle(state, id) {
            return ReceiveSlot::Present(received);
        }
        if let Some(other) = state.receiving.get(&id.region) {
            return ReceiveSlot::Busy(*other);
        }
        // Remove a damaged file; current readers have it open.
        if state.complete.remove(&id).is_some()
            && let Err(error) = self.shared.disk.remove(&complete_name(id))
        {
            tracing::info!(%id, %error, "failed to remove a damaged snapshot");
        }
        state.receiving.insert(id.region, id);
        ReceiveSlot::Free
    }

    pub(super) fn release(&self, id: SnapshotId) {
        self.lock().receiving.remove(&id.region);
    }

    /// Adds a file that is durable under its final name, or wraps staged pairs.
    pub(super) fn add(
        &self,
        meta: SnapshotMeta,
        totals: SnapshotTotals,
        staged: Option<Box<dyn Ingestion>>,
        now: Moment,
    ) -> ReceivedSnapshot {
        let id = meta.id;
        let entry = DirEntry::new(meta, totals, now, true);
        let file = entry.file.clone();
        if staged.is_none() {
            self.lock().complete.insert(id, entry);
        }
        *file.staged.lock().ignore_poison() = staged;
        ReceivedSnapshot { dir: self.clone(), file }
    }

    pub(super) fn next_spool_name(&self) -> FileName {
        let number = self.shared.spools.fetch_add(1, Ordering::Relaxed);
        FileName::new(&format!("{number}{SPOOL}")).expect("a number and an ending")
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().ignore_poison()
    }
}

impl DirEntry {
    fn new(meta: SnapshotMeta, totals: SnapshotTotals, since: Moment, is_checked: bool) -> Self {
        let file = SnapshotFile {
            meta,
            totals,
            is_retired: AtomicBool::new(false),
            is_checked: AtomicBool::new(is_checked),
            is_damaged: AtomicBool::new(false),
            staged: Mutex::default(),
        };
        Self { file: Arc::new(file), since }
    }

    fn is_held(&self) -> bool {
        Arc::strong_count(&self.file) > 1
    }
}

impl SnapshotFile {
    /// Marks the file as damaged, so that the snapshot can be sent again.
    pub(super) fn report_damage(&self) {
        self.is_damaged.store(true, Ordering::Relaxed);
    }
}

impl ReceivedSnapshot {
    /// Returns the snapshot id.
    pub fn id(&self) -> SnapshotId {
        self.file.meta.id
    }

    /// Returns the metadata.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.file.meta
    }

    /// Returns the totals.
    pub fn totals(&self) -> SnapshotTotals {
        self.file.totals
    }

    /// Returns an iterator over all pairs of the file, which it keeps in use.
    pub fn pairs(&self) -> Result<SnapshotPairs, EngineError> {
        let name = complete_name(self.id());
        let opened = self.dir.shared.disk.open(&name, OpenMode::Existing);
        let file = opened.map_err(|source| {
            self.file.report_damage();
            EngineError::Io { action: "open", path: PathBuf::from(name.as_str()), source }
        })?;
        Ok(SnapshotPairs::new(file, name, self.file.clone()))
    }

    /// Takes the pairs of a staged snapshot, which can be installed once.
    pub(super) fn take_staged(&self) -> Option<Box<dyn Ingestion>> {
        self.file.staged.lock().ignore_poison().take()
    }

    fn verify_once(&self) -> bool {
        let is_checked = &self.file.is_checked;
        if !is_checked.load(Ordering::Relaxed) {
            if let Err(error) = self.read_through() {
                tracing::warn!(id = %self.id(), %error, "received snapshot is damaged");
                return false;
            }
            is_checked.store(true, Ordering::Relaxed);
        }
        true
    }

    fn read_through(&self) -> Result<(), EngineError> {
        let mut pairs = self.pairs()?;
        while pairs.next_pair()?.is_some() {}
        Ok(())
    }

    /// Marks the snapshot as installed. A [`SnapshotDir::gc`] after the last use removes the file.
    pub fn retire(&self) {
        self.file.is_retired.store(true, Ordering::Relaxed);
    }
}

impl fmt::Debug for ReceivedSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Received({}, {} bytes)", self.id(), self.totals().bytes)
    }
}

/// Loads metadata and totals of a file, if its first and last chunk are valid and match its size.
/// The chunks in between are verified on first use.
fn load(
    disk: &dyn Disk,
    name: &FileName,
    id: SnapshotId,
) -> io::Result<Option<(SnapshotMeta, SnapshotTotals)>> {
    let file = disk.open(name, OpenMode::Existing)?;
    match check(&*file, id) {
        Ok(found) => Ok(Some(found)),
        Err(ChunkReadError::Io(error)) => Err(error),
        Err(ChunkReadError::Damaged(reason)) => {
            tracing::warn!(%name, reason, "received snapshot is damaged");
            Ok(None)
        }
    }
}

fn check(
    file: &dyn DiskFile,
    id: SnapshotId,
) -> Result<(SnapshotMeta, SnapshotTotals), ChunkReadError> {
    let damaged = |what: &str| ChunkReadError::Damaged(what.to_owned());
    let unreadable = |error: super::ChunkError| ChunkReadError::Damaged(error.to_string());
    let size = file.size().map_err(ChunkReadError::Io)?;
    let tail_at = size.checked_sub(TAIL_SIZE as u64).ok_or_else(|| damaged("truncated file"))?;
    let head = read_at(file, 0)?;
    let tail = read_at(file, tail_at)?;
    let is_end = |chunk: &Chunk, kind, number| {
        chunk.kind() == kind && chunk.id() == id && chunk.number() == number
    };
    let meta = head.meta().map_err(unreadable)?;
    let totals = tail.totals().map_err(unreadable)?;
    if !is_end(&head, ChunkKind::Head, 0)
        || !is_end(&tail, ChunkKind::Tail, totals.chunks.wrapping_sub(1))
    {
        return Err(damaged("first or last chunk of another snapshot"));
    }
    let between = u64::from(totals.chunks.saturating_sub(2)) * HEADER_SIZE as u64;
    let ends = (head.encoded().len() + TAIL_SIZE) as u64;
    let expected = ends.saturating_add(between).saturating_add(totals.bytes);
    if size != expected {
        return Err(ChunkReadError::Damaged(format!(
            "file has {size} bytes instead of {expected}"
        )));
    }
    Ok((meta, totals))
}

pub(super) fn complete_name(id: SnapshotId) -> FileName {
    file_name(id, COMPLETE)
}

pub(super) fn partial_name(id: SnapshotId) -> FileName {
    file_name(id, PARTIAL)
}

fn file_name(id: SnapshotId, ending: &str) -> FileName {
    FileName::new(&format!("{id}{ending}")).expect("three numbers and an ending")
}

/// Parses a file name with this ending.
fn parse(name: &FileName, ending: &str) -> Option<SnapshotId> {
    let mut numbers = name.as_str().strip_suffix(ending)?.split('-');
    let mut number = || numbers.next()?.parse().ok();
    let region = RegionId::new(number()?)?;
    let last = EntryId::new(Term(number()?), Index(number()?));
    let id = SnapshotId { region, last };
    // Each snapshot has one valid name: no sign, no leading zeros, no suffix.
    (file_name(id, ending) == *name).then_some(id)
}
