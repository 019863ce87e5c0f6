//! Newest versions, kept apart from the old ones.
//!
//! A scan of keys with long histories would read a block for each key. So such a partition has
//! one more block, with a copy of the first entry of each key: its *head*.
//!
//! ```text
//!  data    a@90 a@89 … │ … a@1 b@95 b@94 … │ … │ … b@2 c@70 …
//!  heads   a@90 b@95 c@70
//! ```
//!
//! A seek past all versions of a key ends at a head, so it finds the same entry in either place.

use kiva_base::codec::TIMESTAMP_SIZE;

use crate::Cf;
use crate::knobs::{BLOCK_SIZE, HEADS_SHARE, PARTITION_BLOCKS};
use crate::tree::format::block::{BlockBuilder, ValueKind};
use crate::tree::format::bloom::prefix;

/// Collector of the heads of the partition that is being written.
#[derive(Default)]
pub(super) struct HeadsCollector {
    block: BlockBuilder,
    /// Bytes of the heads, and of all entries.
    head_bytes: usize,
    bytes: usize,
    entries: usize,
}

impl HeadsCollector {
    pub(super) fn add(&mut self, previous: &[u8], key: &[u8], kind: ValueKind, value: &[u8]) {
        // Most partitions have more heads, and are not examined any further.
        let bytes_max = BLOCK_SIZE.get() * PARTITION_BLOCKS.get() / HEADS_SHARE.get();
        if self.head_bytes > bytes_max || key.first() != Some(&Cf::Write.byte()) {
            self.head_bytes = usize::MAX;
            return;
        }
        let bytes = key.len() + value.len();
        self.bytes += bytes;
        self.entries += 1;
        // An entry that is no version counts as a head.
        let is_older =
            |it: &[u8]| it.len() + TIMESTAMP_SIZE == key.len() && previous.starts_with(it);
        if !prefix(key).is_some_and(is_older) {
            self.head_bytes += bytes;
            self.block.add(key, kind, value);
        }
    }

    /// Passes the block to `write` if it is worth its space, and starts the next partition.
    pub(super) fn finish<T>(&mut self, write: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let Self { mut block, head_bytes, bytes, entries } = std::mem::take(self);
        let is_small = head_bytes <= bytes / HEADS_SHARE.get();
        let are_few = (1..=entries / HEADS_SHARE.get()).contains(&block.count());
        HEADS_SHARE.crossed_if(is_small && are_few).then(|| block.finish(write))
    }
}

/// Returns true if a stored key lies behind all versions of its prefix, so that a head follows.
pub(super) fn is_past_versions(target: &[u8]) -> bool {
    prefix(target).is_some_and(|it| target[it.len()..] > [u8::MAX; TIMESTAMP_SIZE][..])
}
