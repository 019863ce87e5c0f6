//! Blocks of sorted entries, for the data and the indexes of tables.
//!
//! ```text
//! block = entry* count(4) size_of_all_keys(4)
//! entry = varint(shared) varint(size of suffix) varint(size of value × 4 + kind) suffix value
//! ```
//!
//! A key begins with `shared` bytes of the key before. Keys are expanded once, when the block is
//! loaded. So a cached block is searched and iterated in either direction without decoding or
//! copying, and needs no restart points.

use bytes::Bytes;

use super::encoding::{ByteReader, put_varints};
use crate::knobs::BLOCK_SIZE;
use crate::limits::FRAME_SIZE_MAX;
use crate::tree::span::common_prefix_len;

/// Lowest bits of the size of a value, which have its [`ValueKind`].
const KIND_BITS: u32 = 2;
/// Size of an entry without any bytes: its three varints.
const ENTRY_SIZE_MIN: usize = 3;

/// Meaning of the value of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ValueKind {
    Inline = 0,
    Tombstone = 1,
    /// Position of the value in a blob file.
    Blob = 2,
}

/// Builder of one block after the other.
#[derive(Default)]
pub(crate) struct BlockBuilder {
    bytes: Vec<u8>,
    last_key: Vec<u8>,
    count: usize,
    key_bytes: usize,
}

impl BlockBuilder {
    /// Adds an entry above all earlier ones.
    pub(crate) fn add(&mut self, key: &[u8], kind: ValueKind, value: &[u8]) {
        let shared = if self.count == 0 { 0 } else { common_prefix_len(key, &self.last_key) };
        let suffix = &key[shared..];
        let sizes = [shared, suffix.len(), value.len() << KIND_BITS | kind as usize];
        put_varints(&mut self.bytes, sizes.map(|size| size as u64));
        self.bytes.extend_from_slice(suffix);
        self.bytes.extend_from_slice(value);
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(suffix);
        self.count += 1;
        self.key_bytes += key.len();
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn is_full(&self) -> bool {
        // Long keys with a common prefix are small in the file, but are expanded in the cache.
        BLOCK_SIZE.is_reached(self.bytes.len()) || self.key_bytes >= 4 * BLOCK_SIZE.get()
    }

    /// Returns the last key that was added, also to a finished block.
    pub(crate) fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    /// Passes the block to `write`, and starts the next one.
    pub(crate) fn finish<T>(&mut self, write: impl FnOnce(&[u8]) -> T) -> T {
        for number in [&mut self.count, &mut self.key_bytes] {
            self.bytes.extend((std::mem::take(number) as u32).to_le_bytes());
        }
        let written = write(&self.bytes);
        self.bytes.clear();
        written
    }
}

/// Decoded block.
pub(crate) struct Block {
    bytes: Bytes,
    keys: Bytes,
    slots: Box<[BlockSlot]>,
}

/// Position of an entry in [`Block::keys`] and [`Block::bytes`].
struct BlockSlot {
    key: u32,
    value: u32,
    value_end: u32,
    key_len: u16,
    kind: ValueKind,
}

impl Block {
    /// Decodes a block; `None` if it is malformed.
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let (entries, trailer) = bytes.split_last_chunk::<8>()?;
        let mut fields = ByteReader(entries);
        let mut trailer = ByteReader(trailer);
        let count = trailer.u32()? as usize;
        let key_bytes = trailer.u32()? as usize;
        // Both numbers size an allocation, so they must be plausible first.
        if count > entries.len() / ENTRY_SIZE_MIN
            || key_bytes > FRAME_SIZE_MAX.min(count * entries.len())
        {
            return None;
        }
        let mut keys = Vec::with_capacity(key_bytes);
        let mut slots = Vec::with_capacity(count);
        let mut previous = 0;
        for _ in 0..count {
            let shared = fields.size()?;
            let suffix = fields.size()?;
            let tag = fields.size()?;
            let key = keys.len();
            let key_len = u16::try_from(shared + suffix).ok()?;
            // The shared bytes must lie within the key before, which ends where this one begins.
            if previous + shared > key || key_len == 0 || key + shared + suffix > key_bytes {
                return None;
            }
            keys.extend_from_within(previous..previous + shared);
            keys.extend_from_slice(fields.bytes(suffix)?);
            let value = (entries.len() - fields.0.len()) as u32;
            let value_end = value + fields.bytes(tag >> KIND_BITS)?.len() as u32;
            let kind = *[ValueKind::Inline, ValueKind::Tombstone, ValueKind::Blob]
                .get(tag % (1 << KIND_BITS))?;
            slots.push(BlockSlot { key: key as u32, value, value_end, key_len, kind });
            previous = key;
        }
        fields.0.is_empty().then(|| Self { bytes, keys: keys.into(), slots: slots.into() })
    }

    pub(crate) fn count(&self) -> usize {
        self.slots.len()
    }

    /// Returns the share of the encoded block that an entry takes.
    pub(crate) fn share_of(&self, position: usize) -> f64 {
        let start = position.checked_sub(1).map_or(0, |before| self.slots[before].value_end);
        f64::from(self.slots[position].value_end - start) / self.bytes.len() as f64
    }

    /// Returns the bytes that the block takes in memory.
    pub(crate) fn memory(&self) -> usize {
        self.bytes.len() + self.keys.len() + size_of_val(&*self.slots)
    }

    #[inline]
    pub(crate) fn key(&self, position: usize) -> &[u8] {
        self.key_of(&self.slots[position])
    }

    #[inline]
    pub(crate) fn value(&self, position: usize) -> (ValueKind, &[u8]) {
        let slot = &self.slots[position];
        (slot.kind, &self.bytes[slot.value as usize..slot.value_end as usize])
    }

    /// Returns a key that shares the memory of the block.
    #[inline]
    pub(crate) fn shared_key(&self, position: usize) -> Bytes {
        let BlockSlot { key, key_len, .. } = self.slots[position];
        self.keys.slice(key as usize..key as usize + usize::from(key_len))
    }

    /// Returns a value that shares the memory of the block.
    #[inline]
    pub(crate) fn shared_value(&self, position: usize) -> Bytes {
        let slot = &self.slots[position];
        self.bytes.slice(slot.value as usize..slot.value_end as usize)
    }

    /// Returns the position of the first entry at or above `key`, or the number of entries.
    pub(crate) fn seek(&self, key: &[u8]) -> usize {
        self.slots.partition_point(|slot| self.key_of(slot) < key)
    }

    /// Like [`Self::seek`], among the entries from `first` on. Costs less the nearer the key is.
    pub(crate) fn seek_from(&self, mut first: usize, key: &[u8]) -> usize {
        let mut step = 1;
        while first + step <= self.count() && self.key(first + step - 1) < key {
            first += step;
            step *= 2;
        }
        let candidates = &self.slots[first..self.count().min(first + step - 1)];
        first + candidates.partition_point(|slot| self.key_of(slot) < key)
    }

    /// Returns the positions of the entries from `start` to before `end`.
    pub(crate) fn range(&self, start: &[u8], end: &[u8]) -> std::ops::Range<usize> {
        // A scan takes most blocks whole, and a point read hardly more than one entry.
        let is_below = |position, key| position < self.count() && self.key(position) < key;
        let first = if is_below(0, start) { self.seek(start) } else { 0 };
        if !is_below(first, end) {
            return first..first;
        }
        first..if is_below(self.count() - 1, end) { self.count() } else { self.seek(end) }
    }

    #[inline]
    fn key_of(&self, slot: &BlockSlot) -> &[u8] {
        &self.keys[slot.key as usize..][..slot.key_len.into()]
    }
}
