//! Search for the keys of a table that cannot be read.

use std::sync::Arc;

use bytes::Bytes;

use super::{ScanState, Sstable};
use crate::flaw::{self, EngineFlaw};
use crate::tree::error::Result;
use crate::tree::files::reader::BlockReader;
use crate::tree::format::block::{Block, ValueKind};
use crate::tree::format::encoding::ByteReader;
use crate::tree::format::legacy::{LegacyCursor, LegacyTable};
use crate::tree::span::{KeySpan, family_of};
use crate::{Cf, Order};

/// Walk through the blocks of one table, on the device and not in a cache.
struct Verifier<'a> {
    table: &'a Sstable,
    reader: BlockReader,
    /// Says whether the values in a blob file are read too.
    checks_blobs_of: &'a dyn Fn(u64) -> bool,
    unreadable: Vec<KeySpan>,
}

impl Sstable {
    /// Returns the ascending spans of the blocks and values within a span that cannot be read.
    /// Reports their files.
    pub(crate) fn unreadable_spans(
        &self,
        within: &KeySpan,
        checks_blobs_of: &dyn Fn(u64) -> bool,
    ) -> Result<Vec<KeySpan>> {
        let span = self.span.intersect(within);
        let reader = BlockReader::from_device();
        let mut verifier =
            Verifier { table: self, reader, checks_blobs_of, unreadable: Vec::new() };
        match &self.file.legacy {
            Some(legacy) => verifier.check_legacy(legacy, span)?,
            None => verifier.check_table(&span)?,
        }
        Ok(verifier.unreadable)
    }
}

impl Verifier<'_> {
    fn check_table(&mut self, span: &KeySpan) -> Result<()> {
        let table = self.table;
        let top = table.read_top(&mut self.reader);
        let Some(top) = self.accept(top, span)? else { return Ok(()) };
        for (position, span) in children(&top, span) {
            let index = table.read_index(&top, position, None, &mut self.reader);
            if let Some(index) = self.accept(index, &span)?.flatten() {
                self.check_partition(&index, &span)?;
            }
        }
        Ok(())
    }

    fn check_partition(&mut self, index: &Block, partition: &KeySpan) -> Result<()> {
        let table = self.table;
        for (position, span) in children(index, partition) {
            let handle = table.handle(&mut ByteReader(index.value(position).1));
            let block = handle.and_then(|handle| self.reader.block(&table.file, handle));
            if let Some(block) = self.accept(block, &span)? {
                self.check_blobs(&block, &span)?;
            }
        }
        Ok(())
    }

    fn check_blobs(&mut self, block: &Arc<Block>, span: &KeySpan) -> Result<()> {
        for position in block.range(&span.start, &span.end) {
            let (ValueKind::Blob, pointer) = block.value(position) else { continue };
            if self.table.pointer(pointer).is_ok_and(|it| !(self.checks_blobs_of)(it.file)) {
                continue;
            }
            if let Err(error) = self.table.read_value(block, position, &mut self.reader) {
                let key = block.key(position);
                self.accept::<()>(Err(error), &KeySpan::inclusive(key, key))?;
            }
        }
        Ok(())
    }

    /// The library has no way past a damaged block, so the table is read from both ends.
    fn check_legacy(&mut self, legacy: &LegacyTable, mut unread: KeySpan) -> Result<()> {
        let Err(error) = read_legacy(legacy, &mut unread, Order::Forward) else { return Ok(()) };
        // It fails in the same place at the latest.
        let _ = read_legacy(legacy, &mut unread, Order::Reverse);
        // The cache may have served the second read. A copy uses it only after a lost span.
        if unread.is_empty() {
            unread = KeySpan::inclusive(&unread.start, &unread.start);
        }
        self.accept::<()>(Err(error), &unread).map(drop)
    }

    /// Returns the result of a read; `None` if it has failed, which costs the span.
    fn accept<T>(&mut self, read: Result<T>, span: &KeySpan) -> Result<Option<T>> {
        // Losing its own records ends the store, so only proven damage counts for them.
        let is_own = family_of(&self.table.span.start) == Some(Cf::Local);
        let counts_failures = !is_own && !flaw::has(EngineFlaw::BadSectorIgnored);
        let error = match read {
            Err(error) if error.is_damage() || error.is_read_failure() && counts_failures => error,
            other => return other.map(Some),
        };
        self.table.file.guard.store.reports.on_repair_error(&error);
        if !span.is_empty() {
            let neighbour = self.unreadable.pop_if(|last| last.end == span.start);
            self.unreadable.push(neighbour.into_iter().fold(span.clone(), KeySpan::union));
        }
        Ok(None)
    }
}

/// Returns the entries of an index within a span, each with the keys that it stands for.
fn children<'a>(
    index: &'a Block,
    span: &'a KeySpan,
) -> impl Iterator<Item = (usize, KeySpan)> + 'a {
    let ends = (0..index.count()).map(|position| kiva_base::successor(index.key(position)));
    let spans = ends.scan(Bytes::new(), |start, end| {
        Some(span.intersect(&KeySpan { start: std::mem::replace(start, end.clone()), end }))
    });
    spans.enumerate().filter(|(_, span)| !span.is_empty())
}

/// Reads a span from one end, and removes from it what was read.
fn read_legacy(table: &LegacyTable, unread: &mut KeySpan, order: Order) -> Result<()> {
    let scan = ScanState::new(unread.clone(), order, BlockReader::uncached());
    let Some(mut cursor) = LegacyCursor::open(table, &scan.span, &scan)? else { return Ok(()) };
    loop {
        match order {
            Order::Forward => unread.start = kiva_base::successor(cursor.key()),
            Order::Reverse => unread.end = Bytes::copy_from_slice(cursor.key()),
        }
        if !cursor.advance(order)? {
            return Ok(());
        }
    }
}
