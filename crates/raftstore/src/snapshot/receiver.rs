//! [`SnapshotReceiver`]: writes received chunks to a file, or their pairs to tables.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::codec::DecodeError;
use kiva_base::{Moment, RegionId};
use kiva_engine::Ingestion;
use kiva_raftlog::disk::{DiskFile, FileName, OpenMode};

use super::chunk::{Chunk, ChunkError, ChunkKind, ChunkTotals};
use super::dir::{ReceiveSlot, ReceivedSnapshot, SnapshotDir, complete_name, partial_name};
use super::reader::PayloadDecoder;
use super::{SnapshotId, SnapshotMeta, space};
use crate::knobs::SNAPSHOT_SYNC_BYTES;
use crate::limits::SNAPSHOT_TIMEOUT;

/// Result of the first chunk.
#[derive(Debug)]
pub enum ReceiveStart {
    /// The snapshot is here already; the sender can stop.
    Present(ReceivedSnapshot),
    /// The remaining chunks are expected.
    Receiving(Box<SnapshotReceiver>),
}

/// Snapshot being received. Dropping it before the end removes the file.
///
/// Invariants:
/// - The file has exactly the accepted chunks, in order, from number 0 on.
/// - No other snapshot of this region is being received.
pub struct SnapshotReceiver {
    dir: SnapshotDir,
    meta: SnapshotMeta,
    /// `None` if the snapshot is staged.
    file: Option<Arc<dyn DiskFile>>,
    staged: Option<(PayloadDecoder, Box<dyn Ingestion>)>,
    name: FileName,
    count: ChunkTotals,
    written: u64,
    synced: u64,
    last_chunk: Moment,
    stage: ReceiveStage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReceiveStage {
    Receiving,
    Complete,
    Failed,
}

/// Error of receiving a snapshot. The file is removed, and the snapshot can be sent again from the
/// start.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// Another sender is sending a snapshot of the region.
    #[error("region {region} is already receiving snapshot {receiving}")]
    Busy {
        /// Region id.
        region: RegionId,
        /// Snapshot being received.
        receiving: SnapshotId,
    },
    /// The disk does not have enough space.
    #[error("snapshot {id} needs {needed} bytes of disk space, but {free} are free")]
    NotEnoughSpace {
        /// Snapshot id.
        id: SnapshotId,
        /// Required bytes: for the remaining chunks, for installing them, and the reserve.
        needed: u64,
        /// Free bytes.
        free: u64,
    },
    /// Invalid chunk, or one of a newer version.
    #[error(transparent)]
    Chunk(#[from] ChunkError),
    /// Chunk of another snapshot.
    #[error("received a chunk of snapshot {found}, expected snapshot {expected}")]
    WrongSnapshot {
        /// Snapshot being received.
        expected: SnapshotId,
        /// Snapshot of the chunk.
        found: SnapshotId,
    },
    /// Missing or repeated chunk.
    #[error("received chunk {found} of snapshot {id}, expected chunk {expected}")]
    OutOfOrder {
        /// Snapshot id.
        id: SnapshotId,
        /// Expected chunk number.
        expected: u32,
        /// Received chunk number.
        found: u32,
    },
    /// The totals do not match the received chunks.
    #[error("totals of snapshot {id} do not match its chunks")]
    TotalsMismatch {
        /// Snapshot id.
        id: SnapshotId,
    },
    /// The snapshot is complete or has failed before.
    #[error("snapshot {id} is already complete or has failed")]
    Ended {
        /// Snapshot id.
        id: SnapshotId,
    },
    /// The disk failed. Affects this snapshot only, because partial files are never used.
    #[error("{action} the file of snapshot {id}: {source}")]
    Io {
        /// Failed operation.
        action: &'static str,
        /// Snapshot id.
        id: SnapshotId,
        /// Disk error.
        source: io::Error,
    },
}

impl SnapshotDir {
    /// Starts receiving a snapshot with its first chunk. Fails while another snapshot of the region
    /// is being received, so that two senders cannot mix.
    pub fn begin_receive(&self, first: Bytes, now: Moment) -> Result<ReceiveStart, ReceiveError> {
        let chunk = Chunk::decode(first)?;
        let id = chunk.id();
        if chunk.number() != 0 {
            return Err(ReceiveError::OutOfOrder { id, expected: 0, found: chunk.number() });
        }
        let meta = chunk.meta()?;
        if let Some(received) = self.get(id) {
            return Ok(ReceiveStart::Present(received));
        }
        self.check_space(&meta, 0)?;
        match self.claim(id) {
            ReceiveSlot::Present(received) => return Ok(ReceiveStart::Present(received)),
            ReceiveSlot::Busy(receiving) => {
                return Err(ReceiveError::Busy { region: id.region, receiving });
            }
            ReceiveSlot::Free => {}
        }
        let name = partial_name(id);
        let staging = self.staging.as_ref().filter(|(_, bytes_min)| meta.size >= *bytes_min);
        let engine = staging.and_then(|(engine, _)| engine.upgrade());
        let staged = engine.map(|engine| (PayloadDecoder::default(), engine.begin_ingestion()));
        let file = match staged.is_none().then(|| self.create_file(&name)).transpose() {
            Ok(file) => file,
            Err(source) => {
                self.release(id);
                return Err(ReceiveError::Io { action: "make", id, source });
            }
        };
        let mut receiver = SnapshotReceiver {
            dir: self.clone(),
            meta,
            file,
            staged,
            name,
            count: ChunkTotals::default(),
            written: 0,
            synced: 0,
            last_chunk: now,
            stage: ReceiveStage::Receiving,
        };
        receiver.write(&chunk)?;
        Ok(ReceiveStart::Receiving(receiver.into()))
    }

    /// Checks that the disk has space for the remaining chunks and for installing them.
    fn check_space(&self, meta: &SnapshotMeta, written: u64) -> Result<(), ReceiveError> {
        let id = meta.id;
        let space = self.shared.disk.space();
        let space = space.map_err(|source| ReceiveError::Io {
            action: "check the disk space for",
            id,
            source,
        })?;
        let needed = space::space_needed(meta.size, written, space);
        if needed <= space.free {
            Ok(())
        } else {
            Err(ReceiveError::NotEnoughSpace { id, needed, free: space.free })
        }
    }

    /// Creates a new file. Replaces a leftover one that could not be removed.
    fn create_file(&self, name: &FileName) -> io::Result<Arc<dyn DiskFile>> {
        let disk = &self.shared.disk;
        match disk.open(name, OpenMode::New) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                disk.remove(name)?;
                disk.open(name, OpenMode::New)
            }
            opened => opened,
        }
    }
}

impl SnapshotReceiver {
    /// Returns the metadata.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the number of received bytes.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Returns whether the sender has timed out, and the receiver should be dropped.
    pub fn is_stalled(&self, now: Moment) -> bool {
        self.stage == ReceiveStage::Receiving && now.since(self.last_chunk) >= SNAPSHOT_TIMEOUT
    }

    /// Accepts the next chunk. Returns the snapshot after the last one. Rejects all chunks after an
    /// error.
    pub fn on_chunk(
        &mut self,
        bytes: Bytes,
        now: Moment,
    ) -> Result<Option<ReceivedSnapshot>, ReceiveError> {
        if self.stage != ReceiveStage::Receiving {
            return Err(ReceiveError::Ended { id: self.meta.id });
        }
        let outcome = self.take(bytes, now);
        match &outcome {
            Ok(None) => self.last_chunk = now,
            Ok(Some(_)) => self.stage = ReceiveStage::Complete,
            Err(_) => self.stage = ReceiveStage::Failed,
        }
        outcome
    }

    fn take(
        &mut self,
        bytes: Bytes,
        now: Moment,
    ) -> Result<Option<ReceivedSnapshot>, ReceiveError> {
        let chunk = Chunk::decode(bytes)?;
        let id = self.meta.id;
        let expected = self.count.chunks();
        if chunk.id() != id {
            return Err(ReceiveError::WrongSnapshot { expected: id, found: chunk.id() });
        }
        if chunk.number() != expected {
            return Err(ReceiveError::OutOfOrder { id, expected, found: chunk.number() });
        }
        match chunk.kind() {
            ChunkKind::Head => Err(ReceiveError::TotalsMismatch { id }),
            ChunkKind::Pairs => {
                self.write(&chunk)?;
                if SNAPSHOT_SYNC_BYTES.is_reached(self.written - self.synced) {
                    self.sync()?;
                    // Other writers use the disk too, and the announced size was an estimate.
                    self.dir.check_space(&self.meta, self.written)?;
                }
                Ok(None)
            }
            ChunkKind::Tail => {
                let totals = chunk.totals()?;
                // The number of pairs is verified when they are read.
                if totals != self.count.totals(totals.pairs) {
                    return Err(ReceiveError::TotalsMismatch { id });
                }
                if let Some((decoder, mut tables)) = self.staged.take() {
                    if decoder.count() != Some(totals.pairs) {
                        return Err(ReceiveError::TotalsMismatch { id });
                    }
                    tables.sync().map_err(|error| self.failed("sync", io::Error::other(error)))?;
                    return Ok(Some(self.dir.add(self.meta.clone(), totals, Some(tables), now)));
                }
                self.write(&chunk)?;
                self.sync()?;
                self.publish()?;
                Ok(Some(self.dir.add(self.meta.clone(), totals, None, now)))
            }
        }
    }

    fn write(&mut self, chunk: &Chunk) -> Result<(), ReceiveError> {
        let bytes = chunk.encoded();
        let mut written = self.file.iter().try_for_each(|file| file.write_at(self.written, bytes));
        if let Some((decoder, tables)) = &mut self.staged
            && chunk.kind() == ChunkKind::Pairs
        {
            decoder.append(chunk.payload());
            let malformed = |reason| ChunkError::from(DecodeError::Malformed(reason));
            while written.is_ok()
                && let Some((cf, key, value)) =
                    decoder.next_pair(&self.meta.range).map_err(malformed)?
            {
                written = tables.add(cf, &key, Some(&value)).map_err(io::Error::other);
            }
        }
        written.map_err(|source| self.failed("write", source))?;
        self.written += bytes.len() as u64;
        self.count.add(chunk);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), ReceiveError> {
        let synced = self.file.iter().try_for_each(|file| file.sync());
        synced.map_err(|source| self.failed("sync", source))?;
        self.synced = self.written;
        Ok(())
    }

    /// Gives the durable file its final name, and makes the name durable.
    fn publish(&mut self) -> Result<(), ReceiveError> {
        let disk = &self.dir.shared.disk;
        let name = complete_name(self.meta.id);
        disk.rename(&self.name, &name).map_err(|source| self.failed("rename", source))?;
        // Remove this name if it cannot be made durable.
        self.name = name;
        disk.sync_directory().map_err(|source| self.failed("sync the name of", source))
    }

    fn failed(&self, action: &'static str, source: io::Error) -> ReceiveError {
        ReceiveError::Io { action, id: self.meta.id, source }
    }
}

impl Drop for SnapshotReceiver {
    fn drop(&mut self) {
        if self.stage != ReceiveStage::Complete
            && self.file.is_some()
            && let Err(error) = self.dir.shared.disk.remove(&self.name)
        {
            // The next attempt or the next start removes the file.
            tracing::info!(name = %self.name, %error, "failed to remove a partial snapshot");
        }
        self.dir.release(self.meta.id);
    }
}

impl std::fmt::Debug for SnapshotReceiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Receiver({}, {} bytes so far)", self.meta.id, self.written)
    }
}
