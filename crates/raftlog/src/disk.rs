//! File abstraction for the log and for snapshots.
//!
//! A [`Disk`] is one directory. Synced data survives a crash; unsynced data may be lost or torn.
//! The same holds for names: creating, renaming or removing a file is durable only after
//! [`Disk::sync_directory`].
//!
//! [`FileDisk`] is a directory of the operating system. [`MemoryDisk`] simulates crashes and disk
//! failures, for tests and simulations.
//!
//! Deliberately without retries and caches. A failed sync is final, and the caller must stop:
//! `fsync` marks dirty pages clean when it fails, so a successful second call proves nothing.

#[cfg(test)]
mod contract;
mod files;
mod memory;
mod name;
mod runtime;

use std::io;
use std::sync::Arc;

pub use files::{FileDisk, FileDiskOptions};
pub use memory::{DiskOperation, MemoryDisk};
pub use name::FileName;

use crate::limits::{DISK_RESERVE_MAX, DISK_RESERVE_PERCENT, WRITE_RESERVE_MIN};

/// Directory of files.
pub trait Disk: Send + Sync {
    /// Opens a file. Any number of handles can read and write it.
    fn open(&self, name: &FileName, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Reads from a file past the page cache, where the system can do that.
    fn read_device(&self, name: &FileName, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.open(name, OpenMode::Existing)?.read_at(offset, buffer)
    }

    /// Renames a file. Replaces an existing file of that name.
    fn rename(&self, from: &FileName, to: &FileName) -> io::Result<()>;

    /// Removes a file. Open handles stay valid.
    fn remove(&self, name: &FileName) -> io::Result<()>;

    /// Returns all files, sorted by name.
    fn list(&self) -> io::Result<Vec<FileName>>;

    /// Makes created, renamed and removed names durable.
    fn sync_directory(&self) -> io::Result<()>;

    /// Returns total and free disk space.
    fn space(&self) -> io::Result<Space>;
}

/// Usual size of a sector: a page of the page cache.
const SECTOR_BYTES: usize = 4096;

/// Open file. Methods take `&self`, so readers and a writer can share it.
pub trait DiskFile: Send + Sync {
    /// Reads into `buffer` from `offset`. Fails with `UnexpectedEof` if the file is too short.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Like [`read_at`](Self::read_at), but fails with `WouldBlock` instead of waiting for the
    /// device, where the system can tell.
    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_at(offset, buffer)
    }

    /// Writes all of `bytes` at `offset`, and extends the file if necessary. Not durable before a
    /// sync.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes all earlier writes and the file size durable, but not the name.
    fn sync(&self) -> io::Result<()>;

    /// Returns the size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Returns the unit in which reads fail, in bytes.
    fn sector_size(&self) -> usize {
        SECTOR_BYTES
    }

    /// Extends the file to `size` bytes and reserves the disk space, so that later writes into it
    /// cannot fail for lack of space. New bytes are zero. Does nothing if the file is long enough.
    fn allocate(&self, size: u64) -> io::Result<()>;

    /// Truncates the file. Does nothing if it is not longer.
    fn truncate(&self, size: u64) -> io::Result<()>;
}

/// Mode of [`Disk::open`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Opens an existing file for reading and writing; `NotFound` if there is none.
    Existing,
    /// Creates a file; `AlreadyExists` if there is one.
    New,
}

/// Disk space in bytes that is available to this process, without the blocks reserved for root.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Free and used space.
    pub total: u64,
    /// Free space.
    pub free: u64,
}

impl Space {
    /// Returns the part of the disk that writes and snapshots leave free, in bytes.
    pub fn reserve(self) -> u64 {
        (self.total / 100 * DISK_RESERVE_PERCENT).min(DISK_RESERVE_MAX)
    }

    /// Returns the free space below which a store rejects writes, in bytes.
    pub fn low_watermark(self) -> u64 {
        // A disk less than four times as large as the log is too small for any reserve.
        self.reserve().max(WRITE_RESERVE_MIN.min(self.total / 4))
    }
}

/// Counters of disk operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskCounters {
    /// Calls of [`DiskFile::write_at`].
    pub writes: u64,
    /// Bytes written by them.
    pub written_bytes: u64,
    /// Calls of [`DiskFile::sync`].
    pub syncs: u64,
    /// Calls of [`Disk::sync_directory`].
    pub directory_syncs: u64,
}
