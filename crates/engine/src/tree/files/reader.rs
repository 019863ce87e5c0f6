//! Reading of frames: through the block cache, or around it with readahead.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kiva_durable::DeviceFile;
use xxhash_rust::xxh3::Xxh3;

use super::cache::CachedFrame;
use super::os;
use super::{FileStore, TreeFile};
use crate::knobs::{READAHEAD_BYTES_MAX, READAHEAD_MEMORY, READAHEAD_TRIGGER};
use crate::limits::{DEVICE_FILES_MAX, READAHEAD_GAP_MAX, SCAN_CACHE_SHARE};
use crate::tree::error::{Result, damaged, read_error};
use crate::tree::format::block::Block;
use crate::tree::format::frame::{self, FrameHandle};
use crate::{EngineError, non_blocking};

/// State of one get, scan or compaction.
#[derive(Default)]
pub(crate) struct BlockReader {
    /// True if the cache is neither read nor filled.
    bypasses_cache: bool,
    /// Bytes added to the cache.
    filled: u64,
    hits: u64,
    misses: u64,
    pub(crate) data_blocks: u64,
    /// The last read of each file, with its offset.
    readahead: BTreeMap<u64, (u64, Bytes)>,
    readahead_bytes: usize,
    /// Open files of a reader that passes the page cache by as well.
    device: Option<BTreeMap<u64, DeviceFile>>,
}

impl BlockReader {
    /// Creates a reader for background work.
    pub(crate) fn uncached() -> Self {
        Self { bypasses_cache: true, ..Self::default() }
    }

    /// Creates a reader that checks what the device has.
    pub(crate) fn from_device() -> Self {
        Self { device: Some(BTreeMap::new()), ..Self::uncached() }
    }

    /// Creates a reader that adds nothing to the cache.
    pub(crate) fn without_fill() -> Self {
        Self { filled: u64::MAX, ..Self::default() }
    }

    pub(crate) fn bypasses_cache(&self) -> bool {
        self.bypasses_cache
    }

    /// Reads a block.
    pub(crate) fn block(&mut self, file: &TreeFile, handle: FrameHandle) -> Result<Arc<Block>> {
        if let Some(CachedFrame::Block(block)) = self.cached(file, handle) {
            return Ok(block);
        }
        let block = Block::decode(self.read(file, handle)?);
        let block = Arc::new(block.ok_or_else(|| malformed(file))?);
        self.fill(file, handle, block.memory(), || CachedFrame::Block(block.clone()));
        Ok(block)
    }

    /// Reads a filter or a separated value.
    pub(crate) fn bytes(&mut self, file: &TreeFile, handle: FrameHandle) -> Result<Bytes> {
        if let Some(CachedFrame::Bytes(bytes)) = self.cached(file, handle) {
            return Ok(bytes);
        }
        let bytes = self.read(file, handle)?;
        self.fill(file, handle, bytes.len(), || CachedFrame::Bytes(bytes.clone()));
        Ok(bytes)
    }

    /// Adds the counts of a finished read to those of the engine.
    pub(crate) fn report(&self, store: &FileStore) {
        let all = store.reads.local();
        let counters = [&all.cache_hits, &all.cache_misses, &all.data_blocks];
        for (counter, count) in counters.iter().zip([self.hits, self.misses, self.data_blocks]) {
            if count > 0 {
                counter.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    fn cached(&mut self, file: &TreeFile, handle: FrameHandle) -> Option<CachedFrame> {
        if self.bypasses_cache {
            return None;
        }
        file.guard.store.cache.get(&(file.id(), handle.offset)).inspect(|_| self.hits += 1)
    }

    /// Adds a frame to the cache, unless this scan has used up its share.
    fn fill(
        &mut self,
        file: &TreeFile,
        handle: FrameHandle,
        size: usize,
        frame: impl FnOnce() -> CachedFrame,
    ) {
        let store = &file.guard.store;
        if !self.bypasses_cache && self.filled < store.options.cache_bytes / SCAN_CACHE_SHARE {
            self.filled += size as u64;
            store.cache.insert((file.id(), handle.offset), frame());
        }
    }

    fn read(&mut self, file: &TreeFile, handle: FrameHandle) -> Result<Bytes> {
        // A handle comes from the disk, and must not lead a read beyond the file.
        if handle.end() > file.meta.size {
            return Err(malformed(file));
        }
        self.misses += 1;
        let frame = if READAHEAD_TRIGGER.is_exceeded(self.misses)
            && !READAHEAD_BYTES_MAX.is_reached(handle.len)
        {
            self.read_ahead(file, handle)?
        } else {
            read_at(&mut self.device, file, handle.offset, handle.len)?
        };
        frame::decode(frame, file.id(), handle.offset).ok_or_else(|| {
            let reason = format!("the checksum at byte {} does not match", handle.offset);
            damaged(&file.guard.path(), &reason)
        })
    }

    /// Reads a frame, and twice as much as the last time if the reads of its file are sequential.
    fn read_ahead(&mut self, file: &TreeFile, handle: FrameHandle) -> Result<Bytes> {
        if READAHEAD_MEMORY.is_exceeded(self.readahead_bytes) {
            (self.readahead, self.readahead_bytes) = Default::default();
        }
        // A scan of separated values may read from hundreds of files, which share the memory.
        let ahead_max =
            READAHEAD_BYTES_MAX.get().min(READAHEAD_MEMORY.get() / 2 / (self.readahead.len() + 1));
        let (start, bytes) = self.readahead.entry(file.id()).or_default();
        let end = *start + bytes.len() as u64;
        if handle.offset < *start || handle.end() > end {
            let is_sequential = (*start..=end + READAHEAD_GAP_MAX).contains(&handle.offset);
            let ahead = if is_sequential { ahead_max.min(2 * bytes.len()) } else { 0 };
            let len = (handle.len + ahead).min((file.meta.size - handle.offset) as usize);
            let read = match read_at(&mut self.device, file, handle.offset, len) {
                // A bad sector further on must not cost this frame.
                Err(error) if error.is_unreadable() && len > handle.len => {
                    read_at(&mut self.device, file, handle.offset, handle.len)
                }
                read => read,
            }?;
            self.readahead_bytes = self.readahead_bytes + read.len() - bytes.len();
            *bytes = read;
            // Only now: after an error the old bytes must keep their offset.
            *start = handle.offset;
        }
        let frame = &bytes[(handle.offset - *start) as usize..][..handle.len];
        // A frame in the cache or in a response must not keep the whole buffer alive.
        let is_shared = self.bypasses_cache || frame.len() == bytes.len();
        Ok(if is_shared { bytes.slice_ref(frame) } else { Bytes::copy_from_slice(frame) })
    }
}

/// Returns the error for content that has a valid checksum and makes no sense.
pub(crate) fn malformed(file: &TreeFile) -> EngineError {
    damaged(&file.guard.path(), "it has a malformed block")
}

impl TreeFile {
    /// Returns true if the device has all of it as it was written.
    pub(crate) fn is_intact(&self) -> bool {
        let mut device = Some(BTreeMap::new());
        let mut checksum = Xxh3::new();
        let step = READAHEAD_MEMORY.get();
        for offset in (0..self.meta.size).step_by(step) {
            let len = step.min((self.meta.size - offset) as usize);
            let Ok(bytes) = read_at(&mut device, self, offset, len) else { return false };
            checksum.update(&bytes);
        }
        checksum.digest128() == self.meta.checksum
    }

    /// Makes the next reads open it again and ask the device, since caches keep wrong bytes too.
    pub(crate) fn evict(&self) {
        self.guard.store.descriptors.remove(self.id());
        if let Ok(file) = DeviceFile::open(&self.guard.path()) {
            file.evict();
        }
    }
}

fn read_at(
    device: &mut Option<BTreeMap<u64, DeviceFile>>,
    file: &TreeFile,
    offset: u64,
    len: usize,
) -> Result<Bytes> {
    let mut buffer = vec![0; len];
    match device {
        Some(open) => read_device(open, file, &mut buffer, offset)
            .map_err(|error| read_error(&file.guard.path(), error))?,
        None => read_buffered(file, &mut buffer, offset)?,
    }
    if let Some(hook) = &file.guard.store.options.read_hook {
        let hooked = hook(file.id(), offset, &mut buffer);
        hooked.map_err(|error| read_error(&file.guard.path(), error))?;
    }
    Ok(buffer.into())
}

fn read_buffered(file: &TreeFile, buffer: &mut [u8], offset: u64) -> Result<()> {
    let store = &file.guard.store;
    let failed = |error| read_error(&file.guard.path(), error);
    let open = store.descriptors.get(file.id());
    // This thread serves other requests too. It reads only from the page cache, and opens no file,
    // which may need the disk as well.
    if !non_blocking::may_block() && !store.is_in_memory {
        if open.as_ref().is_some_and(|open| os::read_from_page_cache(open, buffer, offset)) {
            return Ok(());
        }
        non_blocking::check_disk_read()?;
    }
    let open = match open {
        Some(open) => open,
        None => {
            let open = Arc::new(File::open(file.guard.path()).map_err(failed)?);
            store.descriptors.insert(file.id(), open.clone());
            open
        }
    };
    open.read_exact_at(buffer, offset).map_err(failed)
}

fn read_device(
    open: &mut BTreeMap<u64, DeviceFile>,
    file: &TreeFile,
    buffer: &mut [u8],
    offset: u64,
) -> io::Result<()> {
    if !open.contains_key(&file.id()) {
        if open.len() >= DEVICE_FILES_MAX {
            open.clear();
        }
        open.insert(file.id(), DeviceFile::open(&file.guard.path())?);
    }
    open[&file.id()].read_exact_at(buffer, offset)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::WriteJob;
    use crate::tree::Options;
    use crate::tree::files::{FileFormat, FrameWriter, TABLES_DIR};
    use crate::tree::span::KeySpan;

    #[test]
    fn a_read_that_has_failed_can_be_repeated() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join(TABLES_DIR)).unwrap();
        let lock = tempfile::tempfile().unwrap();
        let store = FileStore::new(directory.path().into(), Options::default(), lock, false);
        let mut writer = FrameWriter::create(&store, WriteJob::Flush, Default::default()).unwrap();
        let first = writer.append(b"first").unwrap();
        let other = writer.append(b"other").unwrap();
        let span = KeySpan { start: Bytes::new(), end: Bytes::new() };
        let file = writer.finish(FileFormat::Legacy, span).unwrap();
        let mut reader = BlockReader { misses: READAHEAD_TRIGGER.get(), ..BlockReader::uncached() };
        assert_eq!(reader.bytes(&file, first).unwrap(), "first");

        let path = file.guard.path();
        let content = std::fs::read(&path).unwrap();
        std::fs::write(&path, []).unwrap();
        assert!(reader.bytes(&file, other).is_err());
        std::fs::write(&path, content).unwrap();
        assert_eq!(reader.bytes(&file, other).unwrap(), "other");
    }
}
