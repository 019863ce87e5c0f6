//! Iterator that merges memtables and runs.
//!
//! Most reads want the first key of a range, or long stretches of one run. So cursors are kept in a
//! sorted list instead of a heap, and move only when the next key is asked for.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::Timestamp;

use super::cursor::RunCursor;
use crate::Order;
use crate::tree::error::Result;
use crate::tree::files::reader::BlockReader;
use crate::tree::format::bloom::prefix;
use crate::tree::format::table::ScanState;
use crate::tree::span::KeySpan;
use crate::tree::version::run::SortedRun;

/// Iterator over the newest entry of each key, tombstones included. Unusable after an error.
pub(crate) struct MergingIter {
    pub(crate) scan: ScanState,
    /// Cursors with the numbers of their sources. The current one is last.
    cursors: Vec<(usize, Box<RunCursor>)>,
    sources: usize,
    has_started: bool,
    /// False if no other cursor is at the current key.
    may_be_tied: bool,
}

/// Entry of a [`MergingIter`].
pub(crate) struct MergedEntry<'a> {
    pub(crate) cursor: &'a RunCursor,
    /// Number of sources that were added before its own.
    pub(crate) source: usize,
    pub(crate) reader: &'a mut BlockReader,
}

impl MergingIter {
    pub(crate) fn new(scan: ScanState) -> Self {
        Self { scan, cursors: Vec::new(), sources: 0, has_started: false, may_be_tied: true }
    }

    /// Creates a forward iterator for background work. The newest run comes first.
    pub(crate) fn uncached<'a>(
        span: &KeySpan,
        runs: impl IntoIterator<Item = &'a Arc<SortedRun>>,
    ) -> Result<Self> {
        let mut all =
            Self::new(ScanState::new(span.clone(), Order::Forward, BlockReader::uncached()));
        runs.into_iter().try_for_each(|run| all.add_run(run))?;
        Ok(all)
    }

    /// Starts over in another span, without sources.
    pub(crate) fn restart(&mut self, span: KeySpan) {
        self.cursors.clear();
        self.scan.span = span;
        self.sources = 0;
        self.has_started = false;
        self.may_be_tied = true;
    }

    /// Adds a source that is older than those before; `None` if it is empty.
    pub(crate) fn add(&mut self, cursor: Option<RunCursor>) {
        if let Some(cursor) = cursor {
            self.insert((self.sources, Box::new(cursor)));
        }
        self.sources += 1;
    }

    pub(crate) fn add_run(&mut self, run: &Arc<SortedRun>) -> Result<()> {
        RunCursor::of_run(run, None, &mut self.scan).map(|cursor| self.add(cursor))
    }

    #[inline]
    pub(crate) fn next(&mut self) -> Result<Option<MergedEntry<'_>>> {
        if std::mem::replace(&mut self.has_started, true) {
            self.advance()?;
        }
        let current = self.cursors.last();
        let reader = &mut self.scan.reader;
        Ok(current.map(|(source, cursor)| MergedEntry { cursor, source: *source, reader }))
    }

    /// See [`Iter::deleted_until`](crate::Iter::deleted_until).
    pub(crate) fn deleted_until(&self, ts: Timestamp) -> Option<&[u8]> {
        let ((_, current), others) = self.cursors.split_last().filter(|_| self.has_started)?;
        let ScanState { span, order, .. } = &self.scan;
        let (_, far_bound) = order.orient(&span.start, &span.end);
        // A run knows only its own versions. Any entry of another source may revive a key.
        let limit = others.last().map_or(&**far_bound, |(_, next)| next.key());
        current.deleted_until(ts, *order, limit).filter(|it| prefix(it) != prefix(current.key()))
    }

    /// Returns true if [`Self::seek`] may be called.
    pub(crate) fn can_seek(&self) -> bool {
        self.scan.order == Order::Forward && self.cursors.iter().all(|(_, it)| it.can_seek())
    }

    /// Skips the entries below a key. Only the cursors that are behind it move.
    pub(crate) fn seek(&mut self, target: Bytes) -> Result<()> {
        if self.cursors.last().is_none_or(|(_, current)| *current.key() >= *target) {
            return Ok(());
        }
        self.scan.span.start = target;
        while let Some(mut behind) = self.cursors.pop_if(|it| *it.1.key() < *self.scan.span.start) {
            if behind.1.seek(&mut self.scan)? {
                self.insert(behind);
            }
        }
        self.has_started = false;
        self.may_be_tied = true;
        Ok(())
    }

    /// Returns the newest entry of a key. Keys must ascend, and [`Self::next`] is not called.
    pub(crate) fn find(&mut self, key: Bytes) -> Result<Option<&RunCursor>> {
        self.seek(key.clone())?;
        Ok(self.cursors.last().map(|(_, cursor)| &**cursor).filter(|it| *it.key() == *key))
    }

    #[inline]
    fn advance(&mut self) -> Result<()> {
        if self.may_be_tied {
            self.skip_older_entries()?;
        }
        let Some(((_, current), others)) = self.cursors.split_last_mut() else { return Ok(()) };
        let has_moved = current.advance(&mut self.scan)?;
        let is_first = has_moved
            && others
                .last()
                .is_none_or(|(_, next)| compare(current, next, self.scan.order).is_lt());
        // A cursor that is still strictly ahead of all others costs this one comparison.
        self.may_be_tied = !is_first;
        if !is_first && let Some(moved) = self.cursors.pop().filter(|_| has_moved) {
            self.insert(moved);
        }
        Ok(())
    }

    /// Moves the other cursors past the current key.
    fn skip_older_entries(&mut self) -> Result<()> {
        while matches!(&self.cursors[..], [.., older, current] if older.1.key() == current.1.key())
        {
            let mut older = self.cursors.remove(self.cursors.len() - 2);
            if older.1.advance(&mut self.scan)? {
                self.insert(older);
            }
        }
        Ok(())
    }

    fn insert(&mut self, (source, cursor): (usize, Box<RunCursor>)) {
        // Descending, and at equal keys the newest source last, so that it is the one shown.
        let position = self.cursors.partition_point(|(other_source, other)| {
            compare(&cursor, other, self.scan.order).then(source.cmp(other_source)).is_lt()
        });
        self.cursors.insert(position, (source, cursor));
    }
}

#[inline]
fn compare(one: &RunCursor, other: &RunCursor, order: Order) -> Ordering {
    let (one, other) = order.orient(one, other);
    one.key().cmp(other.key())
}
