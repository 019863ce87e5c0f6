//! [`SnapshotPairs`]: reads the pairs of a received file and verifies each chunk again.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kiva_base::KeyRange;
use kiva_base::codec::{DecodeError, decode_varint};
use kiva_engine::limits::{KEY_SIZE_MAX, VALUE_SIZE_MAX};
use kiva_engine::{Cf, EngineError};
use kiva_raftlog::disk::{DiskFile, FileName};

use super::REPLICATED_CFS;
use super::chunk::{Chunk, ChunkHeader, ChunkKind, ChunkTotals, HEADER_SIZE};
use super::dir::SnapshotFile;

/// Iterator over the pairs of a snapshot. Holds one chunk and one pair in memory.
///
/// Keys are strictly ascending, in the snapshot's range and in a replicated column family. The
/// iterator ends without an error only if the totals match. An error, `Damaged` or `Io`, marks the
/// file as damaged, so that the snapshot can be sent again.
pub struct SnapshotPairs {
    file: Arc<dyn DiskFile>,
    name: FileName,
    snapshot: Arc<SnapshotFile>,
    /// Offset of the next chunk.
    offset: u64,
    count: ChunkTotals,
    decoder: PayloadDecoder,
    is_at_end: bool,
}

impl SnapshotPairs {
    pub(super) fn new(
        file: Arc<dyn DiskFile>,
        name: FileName,
        snapshot: Arc<SnapshotFile>,
    ) -> Self {
        Self {
            file,
            name,
            snapshot,
            offset: 0,
            count: ChunkTotals::default(),
            decoder: PayloadDecoder::default(),
            is_at_end: false,
        }
    }

    /// Returns the next column family, key and value; `None` at the end.
    pub fn next_pair(&mut self) -> Result<Option<(Cf, Bytes, Bytes)>, EngineError> {
        let next = self.advance();
        if next.is_err() {
            self.snapshot.report_damage();
        }
        next
    }

    fn advance(&mut self) -> Result<Option<(Cf, Bytes, Bytes)>, EngineError> {
        loop {
            let pair = self.decoder.next_pair(&self.snapshot.meta.range);
            if let Some(pair) = pair.map_err(|reason| self.damaged(reason))? {
                return Ok(Some(pair));
            }
            if self.is_at_end {
                return Ok(None);
            }
            self.read_chunk()?;
        }
    }

    /// Reads the next chunk. The tail must match the chunks before it.
    fn read_chunk(&mut self) -> Result<(), EngineError> {
        let chunk = read_at(&*self.file, self.offset).map_err(|error| self.failed(error))?;
        if chunk.id() != self.snapshot.meta.id || chunk.number() != self.count.chunks() {
            return Err(self.damaged("chunk out of order"));
        }
        match chunk.kind() {
            ChunkKind::Head if chunk.number() == 0 => {}
            ChunkKind::Pairs if chunk.number() > 0 => self.decoder.append(chunk.payload()),
            ChunkKind::Tail => {
                let totals = self.decoder.count().map(|pairs| self.count.totals(pairs));
                if totals.is_none() || chunk.totals().ok() != totals {
                    return Err(self.damaged("totals do not match the chunks"));
                }
                self.is_at_end = true;
            }
            ChunkKind::Head | ChunkKind::Pairs => {
                return Err(self.damaged("unexpected kind of chunk"));
            }
        }
        self.offset += chunk.encoded().len() as u64;
        self.count.add(&chunk);
        Ok(())
    }

    fn damaged(&self, reason: impl Into<String>) -> EngineError {
        EngineError::Damaged { path: PathBuf::from(self.name.as_str()), reason: reason.into() }
    }

    fn failed(&self, error: ChunkReadError) -> EngineError {
        match error {
            ChunkReadError::Io(source) => {
                let path = PathBuf::from(self.name.as_str());
                EngineError::Io { action: "read", path, source }
            }
            ChunkReadError::Damaged(reason) => self.damaged(reason),
        }
    }
}

/// Decoder of the pairs in the payloads of chunks.
#[derive(Default)]
pub(super) struct PayloadDecoder {
    /// Bytes received but not returned yet.
    buffer: Bytes,
    pairs: u64,
    last: Option<(Cf, Bytes)>,
}

impl PayloadDecoder {
    /// Appends a chunk. Copies only if a pair spans two chunks.
    pub(super) fn append(&mut self, payload: Bytes) {
        if self.buffer.is_empty() {
            self.buffer = payload;
            return;
        }
        let mut joined = match std::mem::take(&mut self.buffer).try_into_mut() {
            Ok(joined) => joined,
            Err(shared) => BytesMut::from(&shared[..]),
        };
        joined.extend_from_slice(&payload);
        self.buffer = joined.freeze();
    }

    /// Takes the next pair, which must be in order and in the range; `None` if it is incomplete.
    pub(super) fn next_pair(
        &mut self,
        range: &KeyRange,
    ) -> Result<Option<(Cf, Bytes, Bytes)>, &'static str> {
        let Some(layout) = layout(&self.buffer)? else { return Ok(None) };
        let mut pair = self.buffer.split_to(layout.size);
        let value = pair.split_off(layout.size - layout.value_size);
        let key = pair.slice(layout.key_at..layout.key_at + layout.key_size);
        if !range.contains(&key) {
            return Err("key outside of the snapshot's range");
        }
        if self.last.replace((layout.cf, key.clone())) >= self.last {
            return Err("keys out of order");
        }
        self.pairs += 1;
        Ok(Some((layout.cf, key, value)))
    }

    /// Returns the number of pairs so far; `None` in the middle of one.
    pub(super) fn count(&self) -> Option<u64> {
        self.buffer.is_empty().then_some(self.pairs)
    }
}

/// Error of reading a chunk from a file.
#[derive(Debug)]
pub(super) enum ChunkReadError {
    Io(std::io::Error),
    Damaged(String),
}

/// Reads the chunk at `offset`.
pub(super) fn read_at(file: &dyn DiskFile, offset: u64) -> Result<Chunk, ChunkReadError> {
    let read = |buffer: &mut [u8], offset| {
        file.read_at(offset, buffer).map_err(|error| match error.kind() {
            std::io::ErrorKind::UnexpectedEof => ChunkReadError::Damaged("truncated file".into()),
            _ => ChunkReadError::Io(error),
        })
    };
    let mut header = [0; HEADER_SIZE];
    read(&mut header, offset)?;
    let length = ChunkHeader::decode(&header)
        .map_err(|error| ChunkReadError::Damaged(error.to_string()))?
        .length;
    let mut bytes = vec![0; HEADER_SIZE + length];
    let (start, payload) = bytes.split_at_mut(HEADER_SIZE);
    start.copy_from_slice(&header);
    read(payload, offset + HEADER_SIZE as u64)?;
    Chunk::decode(bytes.into()).map_err(|error| ChunkReadError::Damaged(error.to_string()))
}

/// Layout of an encoded pair.
struct PairLayout {
    cf: Cf,
    key_at: usize,
    key_size: usize,
    value_size: usize,
    size: usize,
}

/// Returns the layout of the first pair; `None` if it is incomplete.
fn layout(bytes: &[u8]) -> Result<Option<PairLayout>, &'static str> {
    let Some((&family, rest)) = bytes.split_first() else {
        return Ok(None);
    };
    let cf = Cf::from_byte(family)
        .filter(|cf| REPLICATED_CFS.contains(cf))
        .ok_or("pair in a column family that is not replicated")?;
    let Some((key_size, rest)) = size(rest, KEY_SIZE_MAX)? else {
        return Ok(None);
    };
    let key_at = bytes.len() - rest.len();
    let Some(rest) = rest.get(key_size..) else {
        return Ok(None);
    };
    let Some((value_size, rest)) = size(rest, VALUE_SIZE_MAX)? else {
        return Ok(None);
    };
    if rest.len() < value_size {
        return Ok(None);
    }
    let size = bytes.len() - rest.len() + value_size;
    Ok(Some(PairLayout { cf, key_at, key_size, value_size, size }))
}

/// Reads a length and returns the bytes after it; `None` if it is incomplete. The limit bounds the
/// memory for one pair.
fn size(bytes: &[u8], limit: usize) -> Result<Option<(usize, &[u8])>, &'static str> {
    match decode_varint(bytes) {
        Ok((size, rest)) if size <= limit as u64 => Ok(Some((size as usize, rest))),
        Ok(_) => Err("key or value is too long"),
        Err(DecodeError::Truncated(_)) => Ok(None),
        Err(DecodeError::Malformed(_)) => Err("a length is malformed"),
    }
}
