//! Block property by which scans skip deleted keys without reading them.
//!
//! A transaction deletes a key by another version, and all of them stay until garbage collection.
//! A block or partition is *deleted* if it has no put that is the newest change of its key in the
//! table. Its index entry then ends with the largest timestamp in it:
//!
//! ```text
//!  block   a@9 delete, a@4 put, b@7 delete │ b@3 put, c@8 delete │ c@2 put, d@5 put
//!  index   handle 9                        │ handle 8            │ handle
//! ```
//!
//! This is a fact about one file, so nothing ever invalidates it. It proves nothing about a key
//! that has further versions in another block or run.

use kiva_base::{Timestamp, codec};

use crate::tree::format::block::{Block, ValueKind};
use crate::tree::format::encoding::{ByteReader, put_varints};
use crate::tree::format::frame::FrameHandle;
use crate::{Cf, CompactionFilterFactory, VersionKind};

/// Timestamp from which some entries show no value; `MAX` if they may show one for ever.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct DeletedSince(Timestamp);

impl DeletedSince {
    const NEVER: Self = Self(Timestamp::MAX);

    /// Reads the field after the handles of an index entry.
    pub(super) fn decode(fields: &mut ByteReader<'_>) -> Self {
        fields.varint().map_or(Self::NEVER, |ts| Self(Timestamp(ts)))
    }

    /// Reads the field of an entry that begins with this many handles.
    pub(super) fn of_entry(entry: &[u8], handles: usize) -> Self {
        let mut fields = ByteReader(entry);
        let has_handles = (0..handles).all(|_| FrameHandle::decode(&mut fields).is_some());
        if has_handles { Self::decode(&mut fields) } else { Self::NEVER }
    }

    /// Returns the property of a whole table.
    pub(super) fn of_top(top: &Block) -> Self {
        let partitions = (0..top.count()).map(|it| Self::of_entry(top.value(it).1, 2));
        partitions.max().unwrap_or(Self::NEVER)
    }

    pub(super) fn holds_at(self, ts: Timestamp) -> bool {
        self != Self::NEVER && self.0 <= ts
    }

    fn encode(self, out: &mut Vec<u8>) {
        if self != Self::NEVER {
            put_varints(out, [self.0.0]);
        }
    }
}

/// Collector of the property for the block and the partition that are being written.
#[derive(Default)]
pub(super) struct DeletedCollector {
    block: DeletedSince,
    partition: DeletedSince,
    /// Last key with a put or a delete, without its timestamp.
    changed_key: Vec<u8>,
}

impl DeletedCollector {
    pub(super) fn add(
        &mut self,
        factory: Option<&dyn CompactionFilterFactory>,
        key: &[u8],
        value: (ValueKind, &[u8]),
    ) {
        let since = factory.and_then(|factory| self.deleted_since(factory, key, value));
        self.block = self.block.max(since.map_or(DeletedSince::NEVER, DeletedSince));
    }

    /// Completes the index entry of a block.
    pub(super) fn finish_block(&mut self, entry: &mut Vec<u8>) {
        self.partition = self.partition.max(self.block);
        std::mem::take(&mut self.block).encode(entry);
    }

    /// Completes the entry of a partition in the top index. Only a last field can be left out.
    pub(super) fn finish_partition(&mut self, entry: &mut Vec<u8>, heads: Option<FrameHandle>) {
        let since = std::mem::take(&mut self.partition);
        let Some(heads) = heads else { return since.encode(entry) };
        put_varints(entry, [since.0.0]);
        heads.encode(entry);
    }

    fn deleted_since(
        &mut self,
        factory: &dyn CompactionFilterFactory,
        stored_key: &[u8],
        value: (ValueKind, &[u8]),
    ) -> Option<Timestamp> {
        let (key, ts) = codec::split_version(stored_key.strip_prefix(&[Cf::Write.byte()])?)?;
        let kind = match value {
            (ValueKind::Inline, value) => factory.version_kind(value)?,
            (ValueKind::Tombstone, _) => return Some(Timestamp::ZERO),
            (ValueKind::Blob, _) => return None,
        };
        // The versions of a key come newest first.
        if kind == VersionKind::Unchanged || self.changed_key == key {
            return Some(ts);
        }
        key.clone_into(&mut self.changed_key);
        (kind == VersionKind::Delete).then_some(ts)
    }
}
