//! [`SnapshotBuilder`]: converts an engine snapshot into chunks, one at a time.

use std::mem;
use std::sync::Arc;

use kiva_base::codec::encode_varint;
use kiva_engine::{EngineError, EngineSnapshot, Iter};

use super::chunk::{self, Chunk, ChunkBuffer, ChunkKind, ChunkTotals};
use super::{REPLICATED_CFS, SnapshotMeta};
use crate::limits::{SNAPSHOT_CHUNK_SIZE, SNAPSHOT_CHUNK_SIZE_MAX};

/// Outgoing snapshot. Reads from the engine only as fast as chunks are taken.
///
/// Invariants:
/// - The view has exactly the entries up to that in `meta`; the caller guarantees it.
/// - `rest[rest_at..]` is the part of the last pair that did not fit into a chunk.
pub struct SnapshotBuilder {
    meta: SnapshotMeta,
    view: Arc<dyn EngineSnapshot>,
    chunk_size: usize,
    stage: BuildStage,
    rest: Vec<u8>,
    rest_at: usize,
    pairs: u64,
    count: ChunkTotals,
}

/// Next part of the stream.
enum BuildStage {
    Head,
    /// Pairs of the column family at this position; no iterator before the first read.
    Pairs(usize, Option<Box<dyn Iter>>),
    End,
}

impl SnapshotBuilder {
    /// Creates a snapshot of `view`, which is the state after the entry in `meta`.
    ///
    /// # Panics
    /// If `meta` does not fit into a chunk.
    pub fn new(view: Arc<dyn EngineSnapshot>, meta: SnapshotMeta) -> Self {
        Self::with_chunk_size(view, meta, SNAPSHOT_CHUNK_SIZE)
    }

    /// Like [`new`](Self::new), with another chunk size.
    ///
    /// # Panics
    /// If `meta` does not fit into a chunk, or if receivers would reject the chunk size.
    pub fn with_chunk_size(
        view: Arc<dyn EngineSnapshot>,
        meta: SnapshotMeta,
        chunk_size: usize,
    ) -> Self {
        assert!(
            (1..=SNAPSHOT_CHUNK_SIZE_MAX).contains(&chunk_size),
            "chunks of {chunk_size} bytes"
        );
        Self {
            meta,
            view,
            chunk_size,
            stage: BuildStage::Head,
            rest: Vec::new(),
            rest_at: 0,
            pairs: 0,
            count: ChunkTotals::default(),
        }
    }

    /// Returns the metadata.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.view.is_outdated()
    }

    /// Returns the next chunk, or `None` after the last. An error ends the stream: a snapshot
    /// without a tail is incomplete, and must be built again.
    pub fn next_chunk(&mut self) -> Result<Option<Chunk>, EngineError> {
        match self.advance() {
            Ok(Some(chunk)) => {
                self.count.add(&chunk);
                Ok(Some(chunk))
            }
            Ok(None) => Ok(None),
            Err(error) => {
                self.stage = BuildStage::End;
                Err(error)
            }
        }
    }

    fn advance(&mut self) -> Result<Option<Chunk>, EngineError> {
        match self.stage {
            BuildStage::Head => {
                self.stage = BuildStage::Pairs(0, None);
                Ok(Some(chunk::head(&self.meta)))
            }
            BuildStage::Pairs(..) => {
                let buffer = self.fill()?;
                if buffer.len() > 0 {
                    let number = self.count.chunks();
                    return Ok(Some(buffer.finish(ChunkKind::Pairs, self.meta.id, number)));
                }
                self.stage = BuildStage::End;
                Ok(Some(chunk::tail(self.meta.id, self.count.totals(self.pairs))))
            }
            BuildStage::End => Ok(None),
        }
    }

    /// Fills a chunk with pairs. Only the last one is not full.
    fn fill(&mut self) -> Result<ChunkBuffer, EngineError> {
        let mut buffer = ChunkBuffer::with_capacity(self.chunk_size);
        loop {
            let free = self.chunk_size - buffer.len();
            let rest = &self.rest[self.rest_at..];
            let taken = rest.len().min(free);
            buffer.payload().extend_from_slice(&rest[..taken]);
            self.rest_at += taken;
            if taken == free || !self.read_pair()? {
                return Ok(buffer);
            }
        }
    }

    /// Encodes the next pair into `rest`. Returns false at the end.
    fn read_pair(&mut self) -> Result<bool, EngineError> {
        let BuildStage::Pairs(position, iter) = &mut self.stage else {
            return Ok(false);
        };
        while let Some(&cf) = REPLICATED_CFS.get(*position) {
            let view = &self.view;
            let range = &self.meta.range;
            let pairs = iter.get_or_insert_with(|| view.iter_uncached(cf, range));
            if let Some((key, value)) = pairs.next()? {
                let mut rest = mem::take(&mut self.rest);
                rest.clear();
                rest.push(cf.byte());
                for bytes in [&key, &value] {
                    encode_varint(bytes.len() as u64, &mut rest);
                    rest.extend_from_slice(bytes);
                }
                self.rest = rest;
                self.rest_at = 0;
                self.pairs += 1;
                return Ok(true);
            }
            *position += 1;
            *iter = None;
        }
        Ok(false)
    }
}
