//! Iteration over a table, in either direction.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::Timestamp;

use super::Sstable;
use super::deleted::DeletedSince;
use super::heads::is_past_versions;
use crate::Order;
use crate::tree::error::Result;
use crate::tree::files::reader::BlockReader;
use crate::tree::format::block::{Block, ValueKind};
use crate::tree::format::bloom::KeyHash;
use crate::tree::format::encoding::ByteReader;
use crate::tree::span::KeySpan;

/// Bytes of filters and indexes for each entry, roughly.
const INDEX_BYTES_PER_KEY: f64 = 1.5;

/// State that all cursors of a scan share.
pub(crate) struct ScanState {
    pub(crate) span: KeySpan,
    pub(crate) order: Order,
    /// Hash of the prefix, if all keys of the span have the same.
    pub(crate) prefix: Option<KeyHash>,
    pub(crate) reader: BlockReader,
}

impl ScanState {
    pub(crate) fn new(span: KeySpan, order: Order, reader: BlockReader) -> Self {
        Self { prefix: KeyHash::of_range(&span.start, &span.end), span, order, reader }
    }
}

/// Cursor at an entry of a table.
pub(crate) struct TableCursor {
    pub(crate) table: Arc<Sstable>,
    blocks: DataBlocks,
    data: BlockRange,
    position: usize,
    /// True if `data` is the [heads](super::heads) of the partition, which serve only seeks.
    is_at_head: bool,
}

/// The data blocks that a scan has left.
struct DataBlocks {
    top: BlockRange,
    index: Option<BlockRange>,
    /// Size of the current one in the file.
    frame_len: usize,
}

/// The entries of a block that a scan has left.
struct BlockRange {
    block: Arc<Block>,
    positions: Range<usize>,
}

impl TableCursor {
    /// Opens a cursor at the first entry of the scan; `None` if the table has none.
    pub(crate) fn open(table: &Arc<Sstable>, scan: &mut ScanState) -> Result<Option<Self>> {
        let top = table.read_top(&mut scan.reader)?;
        table.stats.deleted_since.get_or_init(|| DeletedSince::of_top(&top));
        let top = BlockRange::of_index(top, table, scan);
        let mut blocks = DataBlocks { top, index: None, frame_len: 0 };
        let first = blocks.next(table, scan)?;
        Ok(first.map(|(data, position)| Self {
            table: table.clone(),
            blocks,
            data,
            position,
            is_at_head: false,
        }))
    }

    /// Moves to the next entry. Returns false at the end.
    #[inline]
    pub(crate) fn advance(&mut self, scan: &mut ScanState) -> Result<bool> {
        if self.is_at_head {
            return self.reopen_at(kiva_base::successor(self.key()), scan);
        }
        if let Some(position) = self.data.next(scan.order) {
            self.position = position;
            return Ok(true);
        }
        let Some(next) = self.blocks.next(&self.table, scan)? else { return Ok(false) };
        (self.data, self.position) = next;
        Ok(true)
    }

    /// Moves forward to the start of the scan, which has passed the cursor. Returns false at the
    /// end. Reads no block that it already holds.
    pub(crate) fn seek(&mut self, scan: &mut ScanState) -> Result<bool> {
        let is_in_block = self.data.skip_below(&scan.span.start);
        if (self.is_at_head || !is_in_block)
            && is_past_versions(&scan.span.start)
            && self.seek_head(scan)?
        {
            return Ok(true);
        }
        let target = &scan.span.start;
        if self.is_at_head {
            return self.reopen_at(target.clone(), scan);
        }
        // An index has last keys, so the same search serves each of the three levels.
        if !is_in_block && !self.blocks.index.as_mut().is_some_and(|index| index.skip_below(target))
        {
            self.blocks.top.skip_below(target);
        }
        self.advance(scan)
    }

    /// Moves to the head at the start of the scan. Returns false, and stays, if it finds none.
    fn seek_head(&mut self, scan: &mut ScanState) -> Result<bool> {
        if let Some(position) = self.data.next(Order::Forward) {
            self.position = position;
            return Ok(true);
        }
        let top = &mut self.blocks.top;
        let partition = top.block.seek_from(top.current(Order::Forward), &scan.span.start);
        if partition >= top.positions.end {
            return Ok(false);
        }
        let Some(heads) = self.table.read_heads(&top.block, partition, &mut scan.reader)? else {
            return Ok(false);
        };
        let mut heads = BlockRange::new(heads, &self.table, scan);
        let Some(first) = heads.next(Order::Forward) else { return Ok(false) };
        top.positions.start = partition + 1;
        self.blocks.index = None;
        self.data = heads;
        self.position = first;
        self.is_at_head = true;
        Ok(true)
    }

    /// Returns from the heads to the data blocks. Returns false at the end.
    #[cold]
    fn reopen_at(&mut self, key: Bytes, scan: &mut ScanState) -> Result<bool> {
        let start = std::mem::replace(&mut scan.span.start, key);
        let reopened = Self::open(&self.table, scan);
        scan.span.start = start;
        Ok(reopened?.map(|cursor| *self = cursor).is_some())
    }

    /// Returns the key up to which the blocks ahead are [deleted](super::deleted) at `ts`, but none
    /// beyond `limit`. `None` if the current block is not. Reads nothing.
    pub(crate) fn deleted_until<'a>(
        &'a self,
        ts: Timestamp,
        order: Order,
        limit: &'a [u8],
    ) -> Option<&'a [u8]> {
        let (_, table_bound) = order.orient(&self.table.span.start, &self.table.span.end);
        let limit = nearer(order, limit, table_bound);
        let is_deleted =
            |entry: &[u8], handles| DeletedSince::of_entry(entry, handles).holds_at(ts);
        // Each with the number of handles in its entries. At a head there is only the top one.
        let mut indexes = self.blocks.index.iter().map(|it| (it, 1)).chain([(&self.blocks.top, 2)]);
        let (lowest, handles) = indexes.clone().next()?;
        if !is_deleted(lowest.block.value(lowest.current(order)).1, handles) {
            return None;
        }
        let bound = indexes.find_map(|(index, handles)| {
            index.bound_ahead(order, limit, |entry| is_deleted(entry, handles))
        });
        Some(bound.map_or(limit, |bound| nearer(order, bound, limit)))
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        self.data.block.key(self.position)
    }

    #[inline]
    pub(crate) fn value(&self) -> (ValueKind, &[u8]) {
        self.data.block.value(self.position)
    }

    #[inline]
    pub(crate) fn shared_key(&self) -> Bytes {
        self.data.block.shared_key(self.position)
    }

    /// Estimates the bytes of the table file that the entry takes.
    pub(crate) fn file_bytes(&self) -> f64 {
        // The index has a key for each block, which counts where blocks have few.
        let block_bytes = self.blocks.frame_len + self.key().len();
        block_bytes as f64 * self.data.block.share_of(self.position) + INDEX_BYTES_PER_KEY
    }

    /// Returns the value, from its blob file if need be; `None` for a tombstone.
    #[inline]
    pub(crate) fn read_value(&self, reader: &mut BlockReader) -> Result<Option<Bytes>> {
        self.table.read_value(&self.data.block, self.position, reader)
    }
}

impl DataBlocks {
    /// Returns the next block with entries of the scan, and the first of them.
    fn next(
        &mut self,
        table: &Sstable,
        scan: &mut ScanState,
    ) -> Result<Option<(BlockRange, usize)>> {
        loop {
            if let Some(index) = &mut self.index
                && let Some(position) = index.next(scan.order)
            {
                let handle = table.handle(&mut ByteReader(index.block.value(position).1))?;
                scan.reader.data_blocks += 1;
                self.frame_len = handle.len;
                let mut data =
                    BlockRange::new(scan.reader.block(&table.file, handle)?, table, scan);
                if let Some(first) = data.next(scan.order) {
                    return Ok(Some((data, first)));
                }
            } else {
                let Some(next) = self.top.next(scan.order) else { return Ok(None) };
                let index =
                    table.read_index(&self.top.block, next, scan.prefix, &mut scan.reader)?;
                self.index = index.map(|index| BlockRange::of_index(index, table, scan));
            }
        }
    }
}

impl BlockRange {
    fn new(block: Arc<Block>, table: &Sstable, scan: &ScanState) -> Self {
        let start = (&scan.span.start).max(&table.span.start);
        Self { positions: block.range(start, (&scan.span.end).min(&table.span.end)), block }
    }

    /// An index has last keys, so the entry after the span may stand for keys within it.
    fn of_index(block: Arc<Block>, table: &Sstable, scan: &ScanState) -> Self {
        let mut range = Self::new(block, table, scan);
        // Unless the span ends with a block. The next one is not read then, and may be damaged.
        let last = (&scan.span.end).min(&table.span.end).strip_suffix(&[0]);
        if range.positions.is_empty() || last != Some(range.block.key(range.positions.end - 1)) {
            range.positions.end = (range.positions.end + 1).min(range.block.count());
        }
        range
    }

    /// Returns the position that [`Self::next`] has returned last.
    fn current(&self, order: Order) -> usize {
        match order {
            Order::Forward => self.positions.start - 1,
            Order::Reverse => self.positions.end,
        }
    }

    /// Returns the key at which the first entry of an index begins, in the order of the scan, that
    /// is not skipped or lies beyond `limit`. `None` if all after the current one are skipped.
    fn bound_ahead(
        &self,
        order: Order,
        limit: &[u8],
        is_skipped: impl Fn(&[u8]) -> bool,
    ) -> Option<&[u8]> {
        let block = &*self.block;
        let stops = |position| !is_skipped(block.value(position).1);
        let current = self.current(order);
        // An index has last keys.
        let found = match order {
            Order::Forward => {
                (current..block.count() - 1).find(|at| stops(at + 1) || block.key(*at) >= limit)
            }
            Order::Reverse => (0..current).rfind(|at| stops(*at) || block.key(*at) <= limit),
        };
        found.map(|position| block.key(position))
    }

    /// Drops the entries below a key. Returns false if none remain.
    fn skip_below(&mut self, key: &[u8]) -> bool {
        let Range { start, end } = self.positions;
        let remains = start < end && self.block.key(end - 1) >= key;
        self.positions.start = if remains { self.block.seek_from(start, key) } else { end };
        remains
    }

    #[inline]
    fn next(&mut self, order: Order) -> Option<usize> {
        match order {
            Order::Forward => self.positions.next(),
            Order::Reverse => self.positions.next_back(),
        }
    }
}

/// Returns the key that a scan reaches first.
pub(crate) fn nearer<'a>(order: Order, one: &'a [u8], other: &'a [u8]) -> &'a [u8] {
    match order {
        Order::Forward => one.min(other),
        Order::Reverse => one.max(other),
    }
}
