//! [`SnapshotSpool`]: buffers an outgoing snapshot in a file while its receiver is slow.
//!
//! An engine snapshot pins the memtables and tables of all regions, so its cost grows with every
//! flush and compaction. A copy of the remaining chunks costs one region, however long it waits.

use std::io;
use std::sync::Arc;

use kiva_engine::EngineError;
use kiva_raftlog::disk::{Disk, DiskFile, FileName, OpenMode};

use super::reader::{ChunkReadError, read_at};
use super::{Chunk, SnapshotBuilder, SnapshotDir};
use crate::knobs::SNAPSHOT_SPOOL_MAX;

/// Source of a snapshot's chunks: those in the file, then `unwritten`, then the builder's.
pub struct SnapshotSpool {
    /// `None` after its last chunk.
    builder: Option<SnapshotBuilder>,
    disk: Arc<dyn Disk>,
    name: FileName,
    /// Created on first use, and never synced.
    file: Option<Arc<dyn DiskFile>>,
    read_offset: u64,
    write_offset: u64,
    /// Chunk that the file could not take.
    unwritten: Option<Chunk>,
    may_spool: bool,
}

impl SnapshotSpool {
    /// Wraps a builder. Nothing is written before [`read_ahead`](Self::read_ahead).
    pub fn new(builder: SnapshotBuilder, dir: &SnapshotDir) -> Self {
        Self {
            may_spool: !SNAPSHOT_SPOOL_MAX.is_exceeded(builder.meta().size),
            builder: Some(builder),
            disk: dir.shared.disk.clone(),
            name: dir.next_spool_name(),
            file: None,
            read_offset: 0,
            write_offset: 0,
            unwritten: None,
        }
    }

    /// Returns the next chunk, or `None` after the last. After an error, the snapshot must be built
    /// again.
    pub fn next_chunk(&mut self) -> Result<Option<Chunk>, EngineError> {
        let Some(file) = self.file.as_ref().filter(|_| self.read_offset < self.write_offset) else {
            return self.unwritten.take().map_or_else(|| self.build(), |chunk| Ok(Some(chunk)));
        };
        let chunk = read_at(&**file, self.read_offset).map_err(|error| {
            let path = self.name.as_str().into();
            match error {
                ChunkReadError::Io(source) => EngineError::Io { action: "read", path, source },
                ChunkReadError::Damaged(reason) => EngineError::Damaged { path, reason },
            }
        })?;
        self.read_offset += chunk.encoded().len() as u64;
        Ok(Some(chunk))
    }

    /// Moves a chunk to the file if the engine snapshot is outdated, and releases that after the
    /// last one. To be called while the receiver is behind, until it returns false. Without room
    /// for the file, the rest is sent from the engine.
    pub fn read_ahead(&mut self) -> Result<bool, EngineError> {
        if !self.may_spool || !self.builder.as_ref().is_some_and(SnapshotBuilder::is_outdated) {
            return Ok(false);
        }
        let Some(chunk) = self.build()? else { return Ok(false) };
        if let Err(error) = self.append(chunk.encoded()) {
            tracing::info!(id = %chunk.id(), %error, "sending a snapshot without spooling it");
            self.unwritten = Some(chunk);
            self.may_spool = false;
        }
        Ok(self.may_spool)
    }

    fn build(&mut self) -> Result<Option<Chunk>, EngineError> {
        let Some(mut builder) = self.builder.take() else { return Ok(None) };
        Ok(builder.next_chunk()?.inspect(|_| self.builder = Some(builder)))
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.write_offset + bytes.len() as u64;
        let space = self.disk.space()?;
        if SNAPSHOT_SPOOL_MAX.is_exceeded(end) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if space.free < 2 * space.low_watermark() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(self.disk.open(&self.name, OpenMode::New)?),
        };
        file.write_at(self.write_offset, bytes)?;
        self.write_offset = end;
        Ok(())
    }
}

impl Drop for SnapshotSpool {
    fn drop(&mut self) {
        if self.file.take().is_some()
            && let Err(error) = self.disk.remove(&self.name)
        {
            tracing::warn!(name = %self.name, %error, "failed to remove a spooled snapshot");
        }
    }
}
