//! Immutable files of the tree, with their caches. A file is deleted when it is obsolete and its
//! last reader is gone.

pub(crate) mod cache;
pub(crate) mod os;
pub(crate) mod output;
pub(crate) mod purge;
mod quarantine;
pub(crate) mod reader;
pub(crate) mod reports;

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use xxhash_rust::xxh3::Xxh3;

use self::cache::BlockCache;
use self::quarantine::Quarantine;
use self::reports::ReadReports;
use super::error::{Result, io_error};
use super::format::frame::{FrameEncoder, FrameHandle};
use super::format::legacy::{DescriptorCache, LegacyCache, LegacyTable};
use super::sharded::Sharded;
use super::span::KeySpan;
use super::{Compression, Options};
use crate::knobs::WRITE_BUFFER_BYTES;
use crate::stats::WriteJob;

/// Directory of tables and blob files, within that of the tree.
pub(crate) const TABLES_DIR: &str = "tables";

/// Directory of a tree, and the state that all its files share.
pub(crate) struct FileStore {
    pub(crate) directory: PathBuf,
    pub(crate) options: Options,
    pub(crate) cache: BlockCache,
    pub(crate) legacy_cache: LegacyCache,
    /// Part of the cache size that is set aside for the legacy cache.
    pub(crate) reserved_cache: AtomicU64,
    pub(crate) descriptors: DescriptorCache,
    pub(crate) reads: Sharded<ReadCounters>,
    pub(crate) reports: ReadReports,
    quarantine: Mutex<Quarantine>,
    /// Bytes written, by [`WriteJob`].
    pub(crate) written: [AtomicU64; WriteJob::ALL.len()],
    /// True if no read waits for a disk.
    pub(crate) is_in_memory: bool,
    /// True if the engine has [no threads](super::background::stepped).
    pub(crate) is_stepped: bool,
    /// True if the running flush has started late. It then syncs each file only once.
    pub(crate) is_flush_late: AtomicBool,
    pub(crate) next_id: AtomicU64,
    /// Keeps the directory locked while any file may be read or deleted.
    _lock: File,
}

/// Counters of the reads of clients.
#[derive(Default)]
pub(crate) struct ReadCounters {
    pub(crate) cache_hits: AtomicU64,
    pub(crate) cache_misses: AtomicU64,
    pub(crate) data_blocks: AtomicU64,
}

impl FileStore {
    pub(crate) fn new(
        directory: PathBuf,
        options: Options,
        lock: File,
        is_stepped: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            cache: cache::with_capacity(options.cache_bytes),
            legacy_cache: LegacyCache::new(options.cache_bytes),
            reserved_cache: AtomicU64::new(0),
            descriptors: DescriptorCache::new(options.open_files),
            reads: Sharded::new(ReadCounters::default),
            reports: ReadReports::default(),
            quarantine: Mutex::default(),
            written: Default::default(),
            // The page cache is not reproducible.
            is_in_memory: is_stepped || os::is_in_memory(&lock),
            is_stepped,
            is_flush_late: false.into(),
            next_id: AtomicU64::new(0),
            _lock: lock,
            directory,
            options,
        })
    }

    pub(crate) fn path_of(&self, id: u64) -> PathBuf {
        self.directory.join(TABLES_DIR).join(id.to_string())
    }

    /// Runs a system call that changes the disk.
    pub(crate) fn io<T>(
        &self,
        action: &'static str,
        path: &Path,
        call: impl FnOnce() -> io::Result<T>,
    ) -> Result<T> {
        let hooked = self.options.io_hook.as_ref().map_or(Ok(()), |hook| hook(action, path));
        hooked.and_then(|()| call()).map_err(|error| io_error(action, path, error))
    }

    /// Makes the names in a directory durable.
    pub(crate) fn sync_directory(&self, path: &Path) -> Result<()> {
        self.io("sync", path, || File::open(path)?.sync_all())
    }

    pub(crate) fn count_written(&self, job: WriteJob, bytes: u64) {
        self.written[job as usize].fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Owner of the name of a file.
pub(crate) struct FileGuard {
    pub(crate) id: u64,
    pub(crate) store: Arc<FileStore>,
    /// True while no manifest that may be the current one lists the file.
    is_obsolete: AtomicBool,
}

impl FileGuard {
    /// Reserves the name of a new file.
    pub(crate) fn new(store: &Arc<FileStore>) -> Self {
        let id = store.next_id.fetch_add(1, Ordering::Relaxed);
        Self { id, store: store.clone(), is_obsolete: true.into() }
    }

    /// Takes over a file of the manifest.
    pub(crate) fn existing(store: &Arc<FileStore>, id: u64) -> Self {
        Self { id, store: store.clone(), is_obsolete: false.into() }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.store.path_of(self.id)
    }

    pub(crate) fn set_obsolete(&self, is_obsolete: bool) {
        self.is_obsolete.store(is_obsolete, Ordering::Relaxed);
    }
}

impl Drop for FileGuard {
    fn drop(&mut self) {
        if *self.is_obsolete.get_mut() {
            self.store.descriptors.remove(self.id);
            self.store.remove_unused(self.id);
        }
    }
}

/// Description of a file in the manifest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FileMeta {
    pub(crate) format: FileFormat,
    pub(crate) size: u64,
    pub(crate) checksum: u128,
    /// Keys that it has, or has the values of.
    pub(crate) span: KeySpan,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileFormat {
    /// Table with its top-level index.
    Table(FrameHandle),
    /// Separated values, one per frame, in the order of their keys.
    Blob,
    /// Table of `lsm-tree`.
    Legacy,
}

/// Complete table or blob file.
pub(crate) struct TreeFile {
    pub(crate) meta: FileMeta,
    /// Reader of a file in [`FileFormat::Legacy`].
    pub(crate) legacy: Option<LegacyTable>,
    pub(crate) guard: FileGuard,
}

impl TreeFile {
    pub(crate) fn id(&self) -> u64 {
        self.guard.id
    }
}

/// Writer of a file of frames. Dropping it deletes the file.
pub(crate) struct FrameWriter {
    file: File,
    guard: FileGuard,
    job: WriteJob,
    encoder: FrameEncoder,
    checksum: Box<Xxh3>,
    buffer: Vec<u8>,
    written: u64,
    synced: u64,
}

impl FrameWriter {
    pub(crate) fn create(
        store: &Arc<FileStore>,
        job: WriteJob,
        compression: Compression,
    ) -> Result<Self> {
        let guard = FileGuard::new(store);
        let path = guard.path();
        let file = store.io("create", &path, || File::create_new(&path))?;
        let encoder = FrameEncoder::new(compression);
        let (checksum, buffer) = Default::default();
        Ok(Self { file, guard, job, encoder, checksum, buffer, written: 0, synced: 0 })
    }

    pub(crate) fn id(&self) -> u64 {
        self.guard.id
    }

    pub(crate) fn size(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Leaves the next frame uncompressed.
    pub(crate) fn skip_compression(&mut self) {
        self.encoder.backoff = self.encoder.backoff.max(1);
    }

    pub(crate) fn append(&mut self, content: &[u8]) -> Result<FrameHandle> {
        let offset = self.size();
        self.encoder.encode(content, self.guard.id, offset, &mut self.buffer);
        if WRITE_BUFFER_BYTES.is_reached(self.buffer.len()) {
            let store = &self.guard.store;
            let hurries =
                self.job == WriteJob::Flush && store.is_flush_late.load(Ordering::Relaxed);
            self.write(!hurries && self.size() - self.synced >= store.options.bytes_per_sync)?;
        }
        Ok(FrameHandle { offset, len: (self.size() - offset) as usize })
    }

    /// Makes the content durable. The name is not, until its directory is synced.
    pub(crate) fn finish(mut self, format: FileFormat, span: KeySpan) -> Result<Arc<TreeFile>> {
        self.write(true)?;
        let checksum = self.checksum.digest128();
        let meta = FileMeta { format, size: self.written, checksum, span };
        Ok(Arc::new(TreeFile { meta, legacy: None, guard: self.guard }))
    }

    fn write(&mut self, syncs: bool) -> Result<()> {
        let store = &self.guard.store;
        let path = self.guard.path();
        let len = self.buffer.len() as u64;
        store.io("write", &path, || self.file.write_all(&self.buffer))?;
        store.count_written(self.job, len);
        self.checksum.update(&self.buffer);
        self.buffer.clear();
        self.written += len;
        if syncs {
            store.io("sync", &path, || self.file.sync_data())?;
            self.synced = self.written;
        } else {
            // So that the next sync finds little left to write.
            os::start_writeback(&self.file, self.written - len, len);
        }
        Ok(())
    }
}
