//! Sorted runs: tables that do not overlap, in key order.
//!
//! Each version of the tree has its own runs, and a run may have tens of thousands of tables. So
//! versions share chunks of tables, and an edit copies only the chunks that it changes.

use std::sync::Arc;

use crate::tree::format::table::{Sstable, TableTotals};
use crate::tree::span::KeySpan;

/// Largest number of tables in a chunk. Tests have few tables, and need several chunks.
const CHUNK_MAX: usize = if cfg!(debug_assertions) { 8 } else { 256 };

/// Sorted run.
#[derive(Clone, Default)]
pub(crate) struct SortedRun {
    /// None is empty.
    chunks: Vec<Arc<Vec<Arc<Sstable>>>>,
    pub(crate) totals: TableTotals,
    pub(crate) count: usize,
}

impl SortedRun {
    pub(crate) fn tables(&self) -> impl DoubleEndedIterator<Item = &Arc<Sstable>> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// Returns the tables that end after `key`.
    pub(crate) fn tables_from<'a>(
        &'a self,
        key: &[u8],
    ) -> impl Iterator<Item = &'a Arc<Sstable>> + use<'a> {
        let (chunk, position) = self.partition_point(|table| *table.span.end <= *key);
        self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter()).skip(position)
    }

    /// Returns the first table that ends after `key`.
    pub(crate) fn first_from(&self, key: &[u8]) -> Option<&Arc<Sstable>> {
        let (chunk, position) = self.partition_point(|table| *table.span.end <= *key);
        self.chunks.get(chunk)?.get(position)
    }

    /// Returns the last table that starts before `key`.
    pub(crate) fn last_before(&self, key: &[u8]) -> Option<&Arc<Sstable>> {
        match self.partition_point(|table| *table.span.start < *key) {
            (chunk, 0) => self.chunks[chunk.checked_sub(1)?].last(),
            (chunk, position) => self.chunks[chunk].get(position - 1),
        }
    }

    pub(crate) fn table_of(&self, key: &[u8]) -> Option<&Arc<Sstable>> {
        self.first_from(key).filter(|table| *table.span.start <= *key)
    }

    pub(crate) fn overlapping(&self, span: &KeySpan) -> impl Iterator<Item = &Arc<Sstable>> {
        self.tables_from(&span.start).take_while(|table| table.span.start < span.end)
    }

    pub(crate) fn overlaps(&self, span: &KeySpan) -> bool {
        self.first_from(&span.start).is_some_and(|table| table.span.start < span.end)
    }

    /// Returns the bounds of all tables; `None` without a table.
    pub(crate) fn span(&self) -> Option<KeySpan> {
        let first = self.tables().next()?;
        let last = self.tables().next_back()?;
        Some(KeySpan { start: first.span.start.clone(), end: last.span.end.clone() })
    }

    pub(crate) fn insert(&mut self, table: Arc<Sstable>) {
        assert!(!self.overlaps(&table.span), "tables of a run would overlap");
        self.totals = self.totals.zip(table.totals, |sum, one| sum + one);
        self.count += 1;
        let (chunk, position) = self.partition_point(|other| other.span.start < table.span.start);
        let Some(tables) = self.chunks.get_mut(chunk).map(Arc::make_mut) else {
            return self.chunks.push(Arc::new(vec![table]));
        };
        tables.insert(position, table);
        if tables.len() > CHUNK_MAX {
            let second = tables.split_off(CHUNK_MAX / 2);
            self.chunks.insert(chunk + 1, Arc::new(second));
        }
    }

    pub(crate) fn remove(&mut self, table: &Arc<Sstable>) {
        let (chunk, position) = self.partition_point(|other| other.span.start < table.span.start);
        let removed = Arc::make_mut(&mut self.chunks[chunk]).remove(position);
        assert!(Arc::ptr_eq(&removed, table), "the run lacks the table");
        self.totals = self.totals.zip(table.totals, |sum, one| sum - one);
        self.count -= 1;
        if self.chunks[chunk].is_empty() {
            self.chunks.remove(chunk);
        }
    }

    /// Returns the chunk and position of the first table that fails the test, or else the end of
    /// the last chunk.
    fn partition_point(&self, is_before: impl Fn(&Arc<Sstable>) -> bool) -> (usize, usize) {
        let Some((_, earlier)) = self.chunks.split_last() else { return (0, 0) };
        let chunk = earlier.partition_point(|chunk| chunk.last().is_some_and(&is_before));
        (chunk, self.chunks[chunk].partition_point(is_before))
    }
}

impl FromIterator<Arc<Sstable>> for SortedRun {
    fn from_iter<I: IntoIterator<Item = Arc<Sstable>>>(tables: I) -> Self {
        let mut run = Self::default();
        for table in tables {
            run.insert(table);
        }
        run
    }
}
