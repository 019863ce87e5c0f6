//! Block cache, for blocks, filters and separated values.

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::map::SeededState;
use quick_cache::Weighter;
use quick_cache::sync::{Cache, DefaultLifecycle};

use crate::knobs::BLOCK_SIZE;
use crate::tree::format::block::Block;

/// Memory of an entry besides its content: the slot, and the headers of its allocations.
const ENTRY_OVERHEAD: usize = 256;

/// Cache by file and offset. Entries that are read once are evicted first.
pub(crate) type BlockCache = Cache<(u64, u64), CachedFrame, MemoryWeighter, SeededState>;

/// Decoded content of a frame.
#[derive(Clone)]
pub(crate) enum CachedFrame {
    Block(Arc<Block>),
    Bytes(Bytes),
}

#[derive(Clone)]
pub(crate) struct MemoryWeighter;

impl Weighter<(u64, u64), CachedFrame> for MemoryWeighter {
    fn weight(&self, _: &(u64, u64), frame: &CachedFrame) -> u64 {
        let content = match frame {
            CachedFrame::Block(block) => block.memory(),
            CachedFrame::Bytes(bytes) => bytes.len(),
        };
        // The allocator rounds up.
        (content + content / 8 + ENTRY_OVERHEAD) as u64
    }
}

pub(crate) fn with_capacity(bytes: u64) -> BlockCache {
    let entries = bytes as usize / BLOCK_SIZE.get() + 1;
    Cache::with(entries, bytes, MemoryWeighter, SeededState::new(0), DefaultLifecycle::default())
}
