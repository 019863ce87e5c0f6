//! Snapshots and iterators: views of the tree that are limited to one family.

use std::ops::Range;

use bytes::{Buf, Bytes};
use kiva_base::{KeyRange, Timestamp};

use super::cursor::{RunCursor, StoredValue};
use super::dead_stretch::DeadStretch;
use super::merging_iter::{MergedEntry, MergingIter};
use super::super_version::{CurrentView, LocalVersion};
use crate::limits::{KEY_SIZE_MAX, VERSION_STEPS};
use crate::tree::SeqNo;
use crate::tree::error::{Result, damaged, unreadable_file};
use crate::tree::files::reader::BlockReader;
use crate::tree::files::reports::{DeadEntries, StretchCost};
use crate::tree::format::bloom::KeyHash;
use crate::tree::format::table::ScanState;
use crate::tree::span::{KeySpan, stored_key};
use crate::tree::write::memtable::MemtableCursor;
use crate::{Cf, EngineError, EngineSnapshot, Iter, Order, ValueFilter, non_blocking};

pub(crate) struct TreeSnapshot {
    view: LocalVersion,
    seqno: SeqNo,
}

impl TreeSnapshot {
    pub(crate) fn new(current: &CurrentView) -> Self {
        let (view, seqno) = current.get();
        Self { view, seqno }
    }

    /// Creates a snapshot of the tables alone.
    pub(crate) fn of_tables(current: &CurrentView) -> Self {
        Self { view: current.current(), seqno: 0 }
    }

    fn scan(&self, cf: Cf, range: &KeyRange, order: Order, reader: BlockReader) -> Box<dyn Iter> {
        let scan = ScanState::new(KeySpan::of(cf, range), order, reader);
        let state = if range.is_empty() { IterState::Ended } else { IterState::Unopened };
        let snapshot = Self { view: self.view.clone(), seqno: self.seqno };
        let entries = MergingIter::new(scan);
        Box::new(TreeIter { entries, cf, rest: None, state, dead: None, snapshot })
    }

    /// Returns the sequence numbers that are visible at a key. Tables count as zero.
    fn visible_at(&self, key: &[u8]) -> Range<SeqNo> {
        let deleting = self.view.memtables.iter().filter(|it| it.has_range_tombstones());
        deleting.map(|it| it.deleted_at(key, self.seqno)).max().unwrap_or(0)..self.seqno
    }

    /// Fails if a damaged table may have had the newest entry of a key.
    fn check_not_lost(&self, key: &[u8]) -> Result<()> {
        let Some(lost) = self.view.version.lost.of(key) else { return Ok(()) };
        let visible = self.visible_at(key);
        let mut memtables = self.view.memtables.iter();
        if lost.span == KeySpan::inclusive(key, key)
            && memtables.any(|it| it.get(key, KeyHash::of_key(key), &visible).is_some())
        {
            return Ok(());
        }
        Err(damaged(&self.view.store.path_of(lost.file), "some of its keys are lost"))
    }

    /// Reports the error of a read in a span. If that is known to be unreadable, the error is
    /// damage whatever its cause.
    #[cold]
    fn on_error(&self, span: &KeySpan, error: EngineError) -> EngineError {
        let unreadable = &self.view.version.unreadable;
        let is_known = unreadable_file(&error).is_some_and(|file| unreadable.has_file(file))
            && !unreadable.overlapping(span).is_empty();
        match error {
            EngineError::Io { path, source, .. } if is_known => damaged(&path, &source.to_string()),
            error if is_known => error,
            error => {
                self.view.store.reports.on_error(&error);
                error
            }
        }
    }

    /// Ends a scan at the first bound of a range tombstone or a lost span, and returns the rest.
    fn cut_at_bound(&self, ScanState { span, order, .. }: &mut ScanState) -> Option<KeySpan> {
        let deleting = self.view.memtables.iter().filter(|it| it.has_range_tombstones());
        let ranges = deleting.flat_map(|memtable| memtable.range_tombstones());
        let lost = self.view.version.lost.overlapping(span);
        let (nearest, _) = order.orient(lost.first(), lost.last());
        let lost = nearest.into_iter().flat_map(|it| [&*it.span.start, &*it.span.end]);
        let bounds = ranges.flat_map(|(range, _)| [range.start, range.end]).chain(lost);
        let inner = bounds.filter(|bound| *span.start < **bound && **bound < *span.end);
        let cut = if *order == Order::Forward { inner.min() } else { inner.max() };
        let cut = Bytes::copy_from_slice(cut?);
        let low = KeySpan { start: span.start.clone(), end: cut.clone() };
        let (first, rest) = order.orient(low, KeySpan { start: cut, end: span.end.clone() });
        *span = first;
        Some(rest)
    }

    /// Opens the sources for the first part of a scan, and returns the span that remains.
    fn open_cursors(&self, cf: Cf, entries: &mut MergingIter) -> Result<Option<KeySpan>> {
        // Between two bounds the same range tombstones cover all keys, so one range of sequence
        // numbers serves the whole part.
        let rest = self.cut_at_bound(&mut entries.scan);
        let visible = self.visible_at(&entries.scan.span.start);
        for memtable in &self.view.memtables {
            if memtable.may_contain(cf, entries.scan.prefix) {
                let cursor = MemtableCursor::open(memtable, visible.clone(), &entries.scan);
                entries.add(cursor.map(RunCursor::of_memtable));
            }
        }
        // Tables are older than every memtable, so a range tombstone hides them entirely.
        if visible.start == 0 {
            self.check_not_lost(&entries.scan.span.start)?;
            let levels = self.view.version.levels_of(&[cf.byte()]);
            levels.runs().try_for_each(|run| entries.add_run(run))?;
        }
        Ok(rest)
    }
}

impl EngineSnapshot for TreeSnapshot {
    fn is_outdated(&self) -> bool {
        self.view.is_outdated()
    }

    fn may_contain(&self, cf: Cf) -> bool {
        let start = [cf.byte()];
        let mut tables =
            self.view.version.levels_of(&start).runs().flat_map(|it| it.first_from(&start));
        self.view.memtables.iter().any(|memtable| memtable.has_family(cf))
            || tables.any(|table| table.span.start[0] <= cf.byte())
            || !self.view.version.lost.is_empty()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        if key.len() > KEY_SIZE_MAX {
            return Ok(None);
        }
        let key = stored_key(cf, key);
        let hash = KeyHash::of_key(&key);
        let visible = self.visible_at(&key);
        let mut memtables = self.view.memtables.iter().filter(|it| it.may_contain(cf, Some(hash)));
        let found = memtables.find_map(|memtable| memtable.get(&key, hash, &visible));
        // The first entry is the newest, and a tombstone of either kind hides all tables.
        if found.is_some() || visible.start > 0 {
            return Ok(found.flatten());
        }
        self.check_not_lost(&key)?;
        let mut reader = BlockReader::default();
        let mut tables = self.view.version.levels_of(&key).runs().flat_map(|it| it.table_of(&key));
        let found = tables.find_map(|table| table.get(&key, hash, &mut reader).transpose());
        reader.report(&self.view.store);
        found.unwrap_or(Ok(None)).map_err(|it| self.on_error(&KeySpan::inclusive(&key, &key), it))
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        self.scan(cf, range, order, BlockReader::default())
    }

    fn iter_uncached(&self, cf: Cf, range: &KeyRange) -> Box<dyn Iter> {
        self.scan(cf, range, Order::Forward, BlockReader::without_fill())
    }

    fn iter_from_files(&self, cf: Cf, range: &KeyRange) -> Box<dyn Iter> {
        self.scan(cf, range, Order::Forward, BlockReader::from_device())
    }
}

struct TreeIter {
    entries: MergingIter,
    cf: Cf,
    /// Span that follows that of `entries`.
    rest: Option<KeySpan>,
    state: IterState,
    dead: Option<DeadStretch>,
    /// Dropped after the cursors, which therefore are not the last owners of a table.
    snapshot: TreeSnapshot,
}

enum IterState {
    Unopened,
    Open,
    Ended,
}

impl TreeIter {
    /// Returns the next key for which `read` has a result. The others count as dead.
    #[inline]
    fn find<T>(
        &mut self,
        read: impl Fn(&mut MergedEntry<'_>) -> Result<Option<T>>,
    ) -> Result<Option<(Bytes, T)>> {
        self.search(read).map_err(|error| self.snapshot.on_error(&self.entries.scan.span, error))
    }

    #[inline]
    fn search<T>(
        &mut self,
        read: impl Fn(&mut MergedEntry<'_>) -> Result<Option<T>>,
    ) -> Result<Option<(Bytes, T)>> {
        // An error ends the iteration.
        match std::mem::replace(&mut self.state, IterState::Ended) {
            IterState::Unopened => {
                self.rest = self.snapshot.open_cursors(self.cf, &mut self.entries)?
            }
            IterState::Open => {}
            IterState::Ended => return Ok(None),
        }
        loop {
            while let Some(mut entry) = self.entries.next()? {
                non_blocking::count_step()?;
                if let Some(found) = read(&mut entry)? {
                    let mut key = entry.cursor.shared_key();
                    key.advance(1);
                    self.state = IterState::Open;
                    if let Some(ended) = self.dead.take_if(DeadStretch::add_live) {
                        ended.report(&self.snapshot.view);
                    }
                    return Ok(Some((key, found)));
                }
                let cursor = entry.cursor;
                self.dead.get_or_insert_with(|| DeadStretch::new(cursor)).add_dead(cursor);
            }
            let Some(rest) = self.rest.take() else { return Ok(None) };
            self.entries.restart(rest);
            self.rest = self.snapshot.open_cursors(self.cf, &mut self.entries)?;
        }
    }
}

impl Iter for TreeIter {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        self.find(|entry| entry.cursor.read_value(entry.reader))
    }

    fn next_key(&mut self) -> Result<Option<(Bytes, usize)>> {
        self.find(|entry| Ok(entry.cursor.stored_value()?.size()))
    }

    fn next_live(&mut self, filter: ValueFilter<'_>) -> Result<Option<(Bytes, Bytes)>> {
        self.find(|entry| {
            let stored = entry.cursor.stored_value()?;
            let (Some(header), Some(size)) = (stored.header(), stored.size()) else {
                return Ok(None);
            };
            if header.len() < filter.header_len.min(size) {
                return Ok(entry
                    .cursor
                    .read_value(entry.reader)?
                    .filter(|it| !(filter.is_dead)(it)));
            }
            match stored {
                _ if (filter.is_dead)(header) => Ok(None),
                StoredValue::Blob(..) if filter.is_header_enough => {
                    Ok(Some(Bytes::copy_from_slice(header)))
                }
                _ => entry.cursor.read_value(entry.reader),
            }
        })
    }

    fn seek(&mut self, target: &[u8]) -> Result<bool> {
        if !matches!(self.state, IterState::Open) || !self.entries.can_seek() {
            return Ok(false);
        }
        let target = stored_key(self.cf, target);
        // Beyond the bound of a range tombstone, other sources are visible.
        if self.rest.is_some() && *target >= *self.entries.scan.span.end {
            return Ok(false);
        }
        // A stretch has no keys that the scan has not seen.
        if let Some(ended) = self.dead.take() {
            ended.report(&self.snapshot.view);
        }
        self.entries.seek(target.into()).inspect_err(|error| {
            self.state = IterState::Ended;
            self.snapshot.view.store.reports.on_error(error);
        })?;
        Ok(true)
    }

    fn deleted_until(&self, ts: Timestamp) -> Option<Bytes> {
        let is_open = matches!(self.state, IterState::Open);
        let bound = is_open.then(|| self.entries.deleted_until(ts)).flatten()?;
        let bound = bound.strip_prefix(&[self.cf.byte()]).filter(|bound| !bound.is_empty())?;
        Some(Bytes::copy_from_slice(bound))
    }

    fn report_deleted(&self, keys: &KeyRange, steps: u64) {
        let view = &self.snapshot.view;
        if !view.is_outdated() {
            let span = KeySpan::of(self.cf, keys);
            let stretch = StretchCost::new(span, DeadEntries::Versions, steps * VERSION_STEPS);
            view.store.reports.on_stretch(stretch);
        }
    }
}

impl Drop for TreeIter {
    fn drop(&mut self) {
        self.entries.scan.reader.report(&self.snapshot.view.store);
        if let Some(ended) = self.dead.take() {
            ended.report(&self.snapshot.view);
        }
    }
}
