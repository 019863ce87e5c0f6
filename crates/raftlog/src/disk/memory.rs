//! [`MemoryDisk`]: an in-memory disk that simulates crashes and failures.
//!
//! The result of a [crash](MemoryDisk::crash) is random, and as bad as the contract of [`Disk`]
//! allows:
//!
//! ```text
//!          synced      since then             after a crash, for example
//! sectors  A B C D     write X Y over B C     A X C D    A B Y D    A X Y D
//! size     4           6, then 8              4          6          8
//! names    a b         rename b c, remove a   a b        a c        c
//! ```
//!
//! Every sector and every size is drawn independently. Changes of names survive in order, as in a
//! journaling file system, but independently of the data: a new name may survive without the bytes
//! of its file.
//!
//! All state is behind one lock. Results do not depend on addresses, time or hashing, so runs are
//! reproducible.

mod contents;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use kiva_base::IgnorePoison;

use self::contents::FileContents;
use super::{Disk, DiskCounters, DiskFile, FileName, OpenMode, Space};

/// In-memory disk with simulated crashes. A clone is another handle to it.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    shared: Arc<Mutex<State>>,
}

/// Kind of disk operation for fault injection. Every kind but reads is a possible crash point.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DiskOperation {
    /// [`Disk::open`] of a new file.
    Create,
    /// [`Disk::rename`].
    Rename,
    /// [`Disk::remove`].
    Remove,
    /// [`Disk::sync_directory`].
    SyncDirectory,
    /// [`DiskFile::read_at`].
    Read,
    /// [`DiskFile::write_at`].
    Write,
    /// [`DiskFile::sync`].
    Sync,
    /// [`DiskFile::allocate`].
    Allocate,
    /// [`DiskFile::truncate`].
    Truncate,
}

/// State of a disk.
///
/// - Every number in `names` and `older_names` has its file. Every file is open or in one of them.
#[derive(Default)]
struct State {
    files: BTreeMap<u64, FileNode>,
    files_made: u64,
    names: Names,
    /// Names before each change since the last directory sync, oldest first.
    older_names: Vec<Names>,
    /// Capacity in bytes; `None` is unlimited.
    capacity: Option<u64>,
    is_nearly_full: bool,
    /// Error at the capacity limit.
    full: FullReason,
    failing: BTreeSet<DiskOperation>,
    operations: u64,
    /// Number of operations before the simulated crash.
    crash_at: Option<u64>,
    crashed: bool,
    is_cache_cold: bool,
    is_unreadable: bool,
    counters: DiskCounters,
    read_size_max: usize,
    /// Called after the next sync has failed, before the error is returned.
    on_sync_failure: Option<Box<dyn FnOnce() + Send>>,
}

/// Kind of capacity limit.
#[derive(Clone, Copy, Default)]
enum FullReason {
    #[default]
    Disk,
    Quota,
}

/// File names with their file numbers.
type Names = BTreeMap<FileName, u64>;

#[derive(Default)]
struct FileNode {
    contents: FileContents,
    /// Bytes whose reads fail, also after a crash.
    bad_sector: Range<u64>,
    handles: usize,
    /// Number of failed syncs.
    failures: u64,
    /// Last failure reported to any handle. A new handle gets only later ones.
    reported_failures: u64,
}

/// Injected fault of one operation.
enum InjectedFault {
    None,
    /// The operation fails, the disk continues.
    Error,
    /// The operation is interrupted by a crash: executed, but not synced and not confirmed.
    Crash,
}

impl MemoryDisk {
    /// Creates an empty disk of unlimited capacity.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a crash and returns the disk as found afterwards. All further operations on `self`
    /// fail.
    ///
    /// `draw(n)` returns a number below `n`. Larger numbers keep more unsynced data: 0 keeps none
    /// of it, `n - 1` all.
    ///
    /// # Panics
    /// If a drawn number is too large.
    #[must_use]
    pub fn crash(&self, draw: &mut dyn FnMut(usize) -> usize) -> Self {
        let mut draw = |count| {
            let drawn = draw(count);
            assert!(drawn < count, "{drawn} was drawn of {count}");
            drawn
        };
        let state = &mut *self.lock();
        state.crashed = true;
        let names = match state.older_names.len() {
            0 => &state.names,
            older => state.older_names.get(draw(older + 1)).unwrap_or(&state.names),
        };
        let mut found = State {
            names: names.clone(),
            files_made: state.files_made,
            capacity: state.capacity,
            full: state.full,
            ..State::default()
        };
        for number in names.values() {
            let contents = state.files[number].contents.crash(&mut draw);
            let bad_sector = state.files[number].bad_sector.clone();
            found.files.insert(*number, FileNode { contents, bad_sector, ..FileNode::default() });
        }
        Self { shared: Arc::new(Mutex::new(found)) }
    }

    /// Schedules a crash after `count` more operations. The next one is interrupted: its effect may
    /// survive like other unsynced data, and it fails like all later ones. Continue with the result
    /// of [`crash`](Self::crash).
    pub fn crash_after(&self, count: u64) {
        let mut state = self.lock();
        state.crash_at = Some(state.operations + count);
    }

    /// Returns whether the disk has crashed.
    pub fn is_crashed(&self) -> bool {
        self.lock().crashed
    }

    /// Returns the number of possible crash points so far.
    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    /// Makes the next operation of this kind fail.
    ///
    /// A failed write has written its first half. After a failed sync the data stays readable, but
    /// never becomes durable, not even by a later successful sync, as on real systems. Every handle
    /// of the file reports the failure once, unless it was opened after the first report. Other
    /// failed operations have no effect.
    pub fn fail_next(&self, operation: DiskOperation) {
        self.lock().failing.insert(operation);
    }

    /// Makes all reads fail, or work again.
    pub fn set_unreadable(&self, is_unreadable: bool) {
        self.lock().is_unreadable = is_unreadable;
    }

    /// Calls `call` once, after the next sync has failed and before the error is returned.
    pub fn on_next_sync_failure(&self, call: impl FnOnce() + Send + 'static) {
        self.lock().on_sync_failure = Some(Box::new(call));
    }

    /// Cancels all scheduled failures.
    pub fn clear_faults(&self) {
        self.lock().failing.clear();
    }

    /// Makes every [`DiskFile::read_cached_at`] fail, or none.
    pub fn set_cache_cold(&self, is_cold: bool) {
        self.lock().is_cache_cold = is_cold;
    }

    /// Limits the total size of all files. Operations beyond it fail with `StorageFull`.
    pub fn set_capacity(&self, bytes: u64) {
        let mut state = self.lock();
        state.capacity = Some(bytes);
        state.full = FullReason::Disk;
    }

    /// Lets the disk report that only its reserve is left, or ends that. No operation fails.
    pub fn set_nearly_full(&self, is_nearly_full: bool) {
        self.lock().is_nearly_full = is_nearly_full;
    }

    /// Limits the total size by a quota. Operations beyond it fail with `QuotaExceeded`.
    pub fn set_quota(&self, bytes: u64) {
        let mut state = self.lock();
        state.capacity = Some(bytes);
        state.full = FullReason::Quota;
    }

    /// Flips a bit of a file on the disk, in the current and in all recoverable contents.
    ///
    /// # Panics
    /// If the file does not exist or is too short, or if `bit` is above 7.
    pub fn flip_bit(&self, name: &FileName, offset: u64, bit: u8) {
        assert!(bit < 8, "a byte has no bit {bit}");
        let state = &mut *self.lock();
        let number = state.names.get(name).unwrap_or_else(|| panic!("there is no {name}"));
        let contents = &mut state.files.get_mut(number).expect("a name has its file").contents;
        let size = contents.size();
        assert!(offset < size, "{name} has {size} bytes, there is none at {offset}");
        contents.flip_bit(offset, bit);
    }

    /// Makes these bytes a sector of a file whose reads fail, as those of no other. A write to it
    /// ends that, as a disk then remaps the sector.
    ///
    /// # Panics
    /// If the file does not exist.
    pub fn set_bad_sector(&self, name: &FileName, bytes: Range<u64>) {
        let state = &mut *self.lock();
        let number = state.names.get(name).unwrap_or_else(|| panic!("there is no {name}"));
        state.files.get_mut(number).expect("a name has its file").bad_sector = bytes;
    }

    /// Returns true if a file has a [bad sector](Self::set_bad_sector).
    pub fn has_bad_sector(&self, name: &FileName) -> bool {
        let state = self.lock();
        state.names.get(name).is_some_and(|it| !state.files[it].bad_sector.is_empty())
    }

    /// Returns the counters since the disk was created.
    pub fn counters(&self) -> DiskCounters {
        self.lock().counters
    }

    /// Returns the largest read in bytes: an upper bound for the memory of a reader.
    pub fn read_size_max(&self) -> usize {
        self.lock().read_size_max
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: after a failed assertion the test still drops its handles.
        self.shared.lock().ignore_poison()
    }
}

impl Disk for MemoryDisk {
    fn open(&self, name: &FileName, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let state = &mut *self.lock();
        state.check_alive()?;
        let number = match (state.names.get(name).copied(), mode) {
            (Some(number), OpenMode::Existing) => number,
            (None, OpenMode::New) => state.create(name)?,
            (None, OpenMode::Existing) => return Err(not_found(name)),
            (Some(_), OpenMode::New) => {
                return Err(error(io::ErrorKind::AlreadyExists, format!("{name} exists")));
            }
        };
        let node = state.files.get_mut(&number).expect("a name has its file");
        node.handles += 1;
        let seen_failures = AtomicU64::new(node.reported_failures);
        Ok(Arc::new(MemoryFile { disk: self.clone(), number, seen_failures }))
    }

    fn rename(&self, from: &FileName, to: &FileName) -> io::Result<()> {
        let state = &mut *self.lock();
        state.check_alive()?;
        if !state.names.contains_key(from) {
            return Err(not_found(from));
        }
        let from = from.clone();
        let to = to.clone();
        state.change_names(DiskOperation::Rename, |names| {
            let number = names.remove(&from).expect("looked up above");
            names.insert(to, number);
        })
    }

    fn remove(&self, name: &FileName) -> io::Result<()> {
        let state = &mut *self.lock();
        state.check_alive()?;
        if !state.names.contains_key(name) {
            return Err(not_found(name));
        }
        state.change_names(DiskOperation::Remove, |names| {
            names.remove(name);
        })
    }

    fn list(&self) -> io::Result<Vec<FileName>> {
        let state = self.lock();
        state.check_alive()?;
        Ok(state.names.keys().cloned().collect())
    }

    fn sync_directory(&self) -> io::Result<()> {
        let state = &mut *self.lock();
        state.check_alive()?;
        state.counters.directory_syncs += 1;
        match state.next_fault(DiskOperation::SyncDirectory) {
            InjectedFault::None => {}
            InjectedFault::Error => return Err(injected_error()),
            InjectedFault::Crash => return Err(crashed()),
        }
        state.older_names.clear();
        state.remove_unreferenced();
        Ok(())
    }

    fn space(&self) -> io::Result<Space> {
        let state = self.lock();
        state.check_alive()?;
        let free = if state.is_nearly_full { state.free().min(1 << 30) } else { state.free() };
        Ok(Space { total: state.capacity.unwrap_or(u64::MAX), free })
    }
}

impl State {
    fn check_alive(&self) -> io::Result<()> {
        if self.crashed { Err(crashed()) } else { Ok(()) }
    }

    fn next_fault(&mut self, operation: DiskOperation) -> InjectedFault {
        if operation != DiskOperation::Read {
            if self.crash_at.is_some_and(|at| self.operations >= at) {
                self.crashed = true;
                return InjectedFault::Crash;
            }
            self.operations += 1;
        } else if self.is_unreadable {
            return InjectedFault::Error;
        }
        if self.failing.remove(&operation) { InjectedFault::Error } else { InjectedFault::None }
    }

    fn create(&mut self, name: &FileName) -> io::Result<u64> {
        let number = self.files_made;
        self.files_made += 1;
        self.files.insert(number, FileNode::default());
        let made = self.change_names(DiskOperation::Create, |names| {
            names.insert(name.clone(), number);
        });
        if made.is_err() {
            self.remove_unreferenced();
        }
        made.map(|()| number)
    }

    fn change_names(
        &mut self,
        operation: DiskOperation,
        change: impl FnOnce(&mut Names),
    ) -> io::Result<()> {
        let fault = self.next_fault(operation);
        if matches!(fault, InjectedFault::Error) {
            return Err(injected_error());
        }
        self.older_names.push(self.names.clone());
        change(&mut self.names);
        if matches!(fault, InjectedFault::Crash) { Err(crashed()) } else { Ok(()) }
    }

    /// Returns the free space. A removed file takes space until it is closed.
    fn free(&self) -> u64 {
        let Some(capacity) = self.capacity else {
            return u64::MAX;
        };
        let named: BTreeSet<u64> = self.names.values().copied().collect();
        let takes_room =
            |(number, node): &(&u64, &FileNode)| node.handles > 0 || named.contains(number);
        let used: u64 =
            self.files.iter().filter(takes_room).map(|(_, node)| node.contents.size()).sum();
        capacity.saturating_sub(used)
    }

    /// Drops files that have no name and no open handle.
    fn remove_unreferenced(&mut self) {
        let tables = self.older_names.iter().chain([&self.names]);
        let named: BTreeSet<u64> = tables.flat_map(BTreeMap::values).copied().collect();
        self.files.retain(|number, node| node.handles > 0 || named.contains(number));
    }

    fn contents(&mut self, number: u64) -> &mut FileContents {
        &mut self.files.get_mut(&number).expect("an open file is kept").contents
    }
}

/// Open file of an in-memory disk.
struct MemoryFile {
    disk: MemoryDisk,
    number: u64,
    /// Last sync failure that this handle has reported.
    seen_failures: AtomicU64,
}

impl DiskFile for MemoryFile {
    fn sector_size(&self) -> usize {
        let state = self.disk.lock();
        let bad = &state.files[&self.number].bad_sector;
        if bad.is_empty() { super::SECTOR_BYTES } else { (bad.end - bad.start) as usize }
    }

    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        if self.disk.lock().is_cache_cold {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.read_at(offset, buffer)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let state = &mut *self.disk.lock();
        state.check_alive()?;
        match state.next_fault(DiskOperation::Read) {
            InjectedFault::None => {}
            InjectedFault::Error => return Err(injected_error()),
            InjectedFault::Crash => return Err(crashed()),
        }
        state.read_size_max = state.read_size_max.max(buffer.len());
        let bad = &state.files[&self.number].bad_sector;
        if bad.start.max(offset) < bad.end.min(offset.saturating_add(buffer.len() as u64)) {
            Err(injected_error())
        } else if state.contents(self.number).read(offset, buffer) {
            Ok(())
        } else {
            let what = format!("no {} bytes at {offset}", buffer.len());
            Err(error(io::ErrorKind::UnexpectedEof, what))
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let state = &mut *self.disk.lock();
        state.check_alive()?;
        state.counters.writes += 1;
        state.counters.written_bytes += bytes.len() as u64;
        let fault = state.next_fault(DiskOperation::Write);
        let full = state.full;
        let end_max = state.end_max(self.number);
        let bad = &mut state.files.get_mut(&self.number).expect("it is open").bad_sector;
        if bad.start.max(offset) < bad.end.min(offset.saturating_add(bytes.len() as u64)) {
            *bad = 0..0;
        }
        let contents = state.contents(self.number);
        match fault {
            InjectedFault::None if offset.saturating_add(bytes.len() as u64) > end_max => {
                // A write to a full disk writes as much as fits.
                let fits = end_max.saturating_sub(offset) as usize;
                contents.write(offset, &bytes[..fits]);
                Err(full.error())
            }
            InjectedFault::None => {
                contents.write(offset, bytes);
                Ok(())
            }
            InjectedFault::Error => {
                contents.write(offset, &bytes[..bytes.len() / 2]);
                Err(injected_error())
            }
            InjectedFault::Crash => {
                contents.write(offset, bytes);
                Err(crashed())
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.check_alive()?;
        state.counters.syncs += 1;
        let fault = state.next_fault(DiskOperation::Sync);
        let node = state.files.get_mut(&self.number).expect("an open file is kept");
        match fault {
            InjectedFault::None => node.contents.sync(),
            InjectedFault::Error => {
                node.contents.fail_sync();
                node.failures += 1;
            }
            InjectedFault::Crash => return Err(crashed()),
        }
        if self.seen_failures.swap(node.failures, Ordering::Relaxed) == node.failures {
            return Ok(());
        }
        node.reported_failures = node.failures;
        let on_sync_failure = state.on_sync_failure.take();
        drop(state);
        if let Some(call) = on_sync_failure {
            call();
        }
        Err(injected_error())
    }

    fn size(&self) -> io::Result<u64> {
        let mut state = self.disk.lock();
        state.check_alive()?;
        Ok(state.contents(self.number).size())
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        let state = &mut *self.disk.lock();
        state.check_alive()?;
        let fault = state.next_fault(DiskOperation::Allocate);
        if matches!(fault, InjectedFault::Error) {
            return Err(injected_error());
        }
        if size > state.end_max(self.number) {
            return Err(state.full.error());
        }
        state.contents(self.number).grow(size);
        if matches!(fault, InjectedFault::Crash) { Err(crashed()) } else { Ok(()) }
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        let state = &mut *self.disk.lock();
        state.check_alive()?;
        let fault = state.next_fault(DiskOperation::Truncate);
        if matches!(fault, InjectedFault::Error) {
            return Err(injected_error());
        }
        state.contents(self.number).truncate(size);
        if matches!(fault, InjectedFault::Crash) { Err(crashed()) } else { Ok(()) }
    }
}

impl State {
    /// Returns the size to which a file can grow.
    fn end_max(&mut self, number: u64) -> u64 {
        let free = self.free();
        self.contents(number).size().saturating_add(free)
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        let mut state = self.disk.lock();
        if let Some(node) = state.files.get_mut(&self.number) {
            node.handles -= 1;
            if node.handles == 0 {
                state.remove_unreferenced();
            }
        }
    }
}

fn error(kind: io::ErrorKind, what: String) -> io::Error {
    io::Error::new(kind, what)
}

fn not_found(name: &FileName) -> io::Error {
    error(io::ErrorKind::NotFound, format!("there is no {name}"))
}

impl FullReason {
    fn error(self) -> io::Error {
        match self {
            Self::Disk => error(io::ErrorKind::StorageFull, "the disk is full".into()),
            Self::Quota => error(io::ErrorKind::QuotaExceeded, "the quota is used up".into()),
        }
    }
}

fn injected_error() -> io::Error {
    error(io::ErrorKind::Other, "injected failure".into())
}

fn crashed() -> io::Error {
    error(io::ErrorKind::Other, "the disk has crashed".into())
}

#[cfg(test)]
mod tests;
