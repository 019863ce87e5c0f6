//! Uploads: pairs on their way into a temporary file, in chunks that fit a log entry.

use std::fs::File;
use std::io;
use std::mem;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kiva_base::{Key, RegionError, Timestamp, codec};
use kiva_engine::{Cf, Op, WriteBatch, ops_of};
use kiva_txn::WriteVersions;

use super::{UploadId, Usage};
use crate::error::{Error, Failure, Refusal};
use crate::executor::Executor;
use crate::knobs::{IMPORT_CHUNK_BYTES, IMPORT_CHUNK_PAIRS, IMPORT_ENTRY_BYTES};
use crate::limits::{KEY_SIZE_MAX, UPLOADS_MAX, check_value};

/// Upload in progress. Dropping it frees its space.
pub struct Upload {
    id: UploadId,
    executor: Executor,
    file: UploadFile,
    /// Pairs that are not in the file yet. The batch is their encoding, and is never applied.
    buffer: WriteBatch,
    /// Upper bound of their size in a log entry.
    stored_size: usize,
    /// Greatest key so far.
    last_key: Option<Key>,
}

/// File of an upload, counted against the limits of the store while it exists.
pub(super) struct UploadFile {
    file: Arc<File>,
    usage: Arc<Usage>,
    size: u64,
    /// Commit timestamp of all pairs; zero before the first.
    pub(super) commit_ts: Timestamp,
    chunks: Vec<Chunk>,
}

/// Place of some pairs in the file.
#[derive(Clone, Copy)]
pub(super) struct Chunk {
    offset: u64,
    size: usize,
    checksum: u32,
    /// Upper bound of their size in a log entry.
    stored_size: usize,
}

impl Upload {
    pub(super) fn new(id: UploadId, executor: Executor, file: UploadFile) -> Self {
        Self { id, executor, file, buffer: WriteBatch::new(), stored_size: 0, last_key: None }
    }

    /// Adds keys with their values, or `None` for a delete. Keys must ascend, and all pairs of an
    /// upload have the same timestamp.
    pub async fn append(
        &mut self,
        commit_ts: Timestamp,
        pairs: impl IntoIterator<Item = (Key, Option<Bytes>)>,
    ) -> Result<(), Error> {
        let earlier = mem::replace(&mut self.file.commit_ts, commit_ts);
        if commit_ts.is_zero() || !earlier.is_zero() && earlier != commit_ts {
            return Err(Refusal::Upload("all its pairs need one commit timestamp above zero"))?;
        }
        if earlier.is_zero() {
            self.executor.concurrency_manager().future_ts().check_past(commit_ts).await?;
        }
        for (key, value) in pairs {
            // A value that may fill a log entry gets a chunk of its own.
            let is_large = value.as_ref().is_some_and(|it| IMPORT_CHUNK_BYTES.is_reached(it.len()));
            if is_large && !self.buffer.is_empty() {
                self.flush().await?;
            }
            self.push(key, value)?;
            if IMPORT_CHUNK_PAIRS.is_reached(self.buffer.len())
                || IMPORT_CHUNK_BYTES.is_reached(self.buffer.size())
            {
                self.flush().await?;
            }
        }
        // A copy, because the key would keep its whole message in memory.
        self.last_key = self.last_key.take().map(|key| Key(Bytes::copy_from_slice(key.as_bytes())));
        Ok(())
    }

    fn push(&mut self, key: Key, value: Option<Bytes>) -> Result<(), Refusal> {
        let size = codec::encoded_len(key.as_bytes().len());
        if size > KEY_SIZE_MAX {
            return Err(Refusal::KeyTooLarge { size });
        }
        if self.last_key.as_ref().is_some_and(|last| *last >= key) {
            return Err(Refusal::Upload("its keys must be in ascending order, each once"));
        }
        self.stored_size +=
            WriteVersions::stored_size(key.as_bytes(), value.as_deref().unwrap_or_default());
        match value {
            Some(value) => {
                check_value(&value)?;
                self.buffer.put(Cf::Default, key.as_bytes(), &value);
            }
            None => self.buffer.delete(Cf::Default, key.as_bytes()),
        }
        self.last_key = Some(key);
        Ok(())
    }

    /// Writes the buffer as a chunk.
    async fn flush(&mut self) -> Result<(), Error> {
        self.executor.router().check_disk_space()?;
        let pairs = mem::take(&mut self.buffer);
        let stored_size = mem::take(&mut self.stored_size);
        let offset = self.file.reserve(pairs.size())?;
        let file = self.file.file.clone();
        let write = move || {
            let bytes = pairs.as_bytes();
            file.write_all_at(bytes, offset)?;
            Ok(Chunk { offset, size: bytes.len(), checksum: crc32fast::hash(bytes), stored_size })
        };
        let chunk = self.executor.run_blocking(write).await?.map_err(Failure::Upload)?;
        self.file.chunks.push(chunk);
        Ok(())
    }

    pub(super) async fn finish(mut self) -> Result<(UploadId, UploadFile), Error> {
        if !self.buffer.is_empty() {
            self.flush().await?;
        }
        Ok((self.id, self.file))
    }
}

impl UploadFile {
    pub(super) fn new(file: File, usage: Arc<Usage>) -> Result<Self, RegionError> {
        let others = usage.files.fetch_add(1, Ordering::Relaxed);
        let file = Arc::new(file);
        let commit_ts = Timestamp::ZERO;
        let file = Self { file, usage, size: 0, commit_ts, chunks: Vec::new() };
        if others >= UPLOADS_MAX {
            return Err(RegionError::ServerIsBusy { reason: format!("{others} uploads are open") });
        }
        Ok(file)
    }

    /// Counts more bytes at the end of the file, and returns their offset.
    fn reserve(&mut self, size: usize) -> Result<u64, RegionError> {
        let offset = self.size;
        let size = size as u64;
        self.size += size;
        let total = self.usage.bytes.fetch_add(size, Ordering::Relaxed) + size;
        if total > self.usage.bytes_max {
            let reason = format!("uploads take more than {} bytes", self.usage.bytes_max);
            return Err(RegionError::ServerIsBusy { reason });
        }
        Ok(offset)
    }

    /// Returns the chunks in key order. None is empty.
    pub(super) fn chunks(&self) -> &[Chunk] {
        &self.chunks
    }

    /// Divides the chunks into log entries of about equal size.
    pub(super) fn entries(&self) -> Vec<&[Chunk]> {
        let total: usize = self.chunks.iter().map(|chunk| chunk.stored_size).sum();
        let share = total / total.div_ceil(IMPORT_ENTRY_BYTES.cap(total).max(1)).max(1);
        let mut size = 0;
        let share_entry = |chunk: &Chunk, next: &Chunk| {
            size += chunk.stored_size;
            if size >= share || size + next.stored_size > IMPORT_ENTRY_BYTES.get() {
                size = 0;
            }
            size > 0
        };
        self.chunks.chunk_by(share_entry).collect()
    }

    /// Reads the versions of consecutive chunks.
    pub(super) async fn read(
        &self,
        executor: &Executor,
        chunks: &[Chunk],
    ) -> Result<WriteVersions, Error> {
        let file = self.file.clone();
        let chunks = chunks.to_vec();
        let reading = executor.run_blocking(move || {
            chunks.into_iter().try_fold(Vec::new(), |mut pairs, chunk| {
                pairs.extend(read_pairs(&file, chunk)?);
                Ok(pairs)
            })
        });
        let pairs = reading.await?.map_err(Failure::Upload)?;
        Ok(WriteVersions { start_ts: self.commit_ts, commit_ts: self.commit_ts, pairs })
    }
}

impl Drop for UploadFile {
    fn drop(&mut self) {
        self.usage.files.fetch_sub(1, Ordering::Relaxed);
        self.usage.bytes.fetch_sub(self.size, Ordering::Relaxed);
    }
}

fn read_pairs(file: &File, chunk: Chunk) -> io::Result<Vec<(Key, Option<Bytes>)>> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "a chunk is damaged");
    let mut bytes = vec![0; chunk.size];
    file.read_exact_at(&mut bytes, chunk.offset)?;
    if crc32fast::hash(&bytes) != chunk.checksum {
        return Err(damaged());
    }
    let bytes = Bytes::from(bytes);
    let pair = |op| match op {
        Ok(Op::Put { key, value, .. }) => {
            Ok((Key(bytes.slice_ref(key)), Some(bytes.slice_ref(value))))
        }
        Ok(Op::Delete { key, .. }) => Ok((Key(bytes.slice_ref(key)), None)),
        Ok(Op::DeleteRange { .. }) | Err(_) => Err(damaged()),
    };
    ops_of(&bytes).map(pair).collect()
}
