//! Versions: the tables of the tree at one time.
//!
//! ```text
//! height 7   [  ][  ][  ]      L0: a run per flush
//!        6   [   ][  ][ ]
//!        5                     L1
//!        …
//!        1   [ ][ ][ ][ ]      L5
//!        0   [][][][][][]      L6, the last level
//! ```
//!
//! Invariant: of two entries of a key, the one in the higher run is newer.

pub(crate) mod approximate_size;
pub(crate) mod excise;
pub(crate) mod file_usage;
pub(crate) mod lost;
pub(crate) mod run;
pub(crate) mod version_set;

use std::sync::Arc;

use self::lost::LostSpans;
use self::run::SortedRun;
use super::format::table::{Sstable, TableTotals};
use super::span::{KeySpan, family_of};
use crate::Cf;

/// Position of a run, from the bottom.
pub(crate) type Height = u64;

/// Height of the lowest run of L0.
pub(crate) const L0: Height = 6;

/// Format that an engine writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum TreeFormat {
    /// [Format 2](super::format::legacy): whole tables, and one set of levels for all families.
    Legacy,
    /// Format 4: our own tables, with separated values.
    Separated,
    /// Format 7: also zstd, statistics of tables, and lost spans.
    Current,
}

/// Runs of a family, the highest first. None is empty.
#[derive(Clone, Default)]
pub(crate) struct Levels(pub(super) Vec<(Height, Arc<SortedRun>)>);

/// Immutable set of tables. Its files exist as long as it does.
#[derive(Clone)]
pub(crate) struct TreeVersion {
    pub(crate) format: TreeFormat,
    pub(crate) families: [Levels; Cf::ALL.len()],
    /// Keys whose entries cannot be read at present. Their tables stay, and compactions avoid them.
    /// No answer depends on these spans: a read finds out for itself.
    pub(crate) unreadable: LostSpans,
    /// Keys whose entries were dropped, by a salvage of other keys or by an earlier release. Their
    /// reads fail.
    pub(crate) lost: LostSpans,
}

/// Difference between two versions. Removals come first.
#[derive(Default)]
pub(crate) struct VersionEdit {
    pub(crate) removed: Vec<(Height, Arc<Sstable>)>,
    pub(crate) added: Vec<(Height, Arc<Sstable>)>,
    pub(crate) changes_lost: bool,
}

impl Levels {
    pub(crate) fn runs(&self) -> impl Iterator<Item = &Arc<SortedRun>> {
        self.0.iter().map(|(_, run)| run)
    }

    pub(crate) fn run(&self, height: Height) -> Option<&Arc<SortedRun>> {
        self.0.iter().find(|(at, _)| *at == height).map(|(_, run)| run)
    }

    /// Returns the runs at or above a height, and those below.
    pub(crate) fn split(&self, height: Height) -> [&[(Height, Arc<SortedRun>)]; 2] {
        self.0.split_at(self.0.partition_point(|(at, _)| *at >= height)).into()
    }

    pub(crate) fn l0(&self) -> &[(Height, Arc<SortedRun>)] {
        self.split(L0)[0]
    }

    pub(crate) fn totals(&self) -> TableTotals {
        self.runs().map(|run| run.totals).sum()
    }

    fn edit(&mut self, height: Height, change: impl FnOnce(&mut SortedRun)) {
        let position = self.0.partition_point(|(at, _)| *at > height);
        if self.run(height).is_none() {
            self.0.insert(position, (height, Arc::default()));
        }
        change(Arc::make_mut(&mut self.0[position].1));
        self.0.retain(|(_, run)| run.count > 0);
    }
}

impl TreeVersion {
    pub(crate) fn new(format: TreeFormat) -> Self {
        let (families, unreadable, lost) = Default::default();
        Self { format, families, unreadable, lost }
    }

    /// Returns true if some keys of a span are unreadable or lost.
    pub(crate) fn has_damage_in(&self, span: &KeySpan) -> bool {
        [&self.unreadable, &self.lost].iter().any(|it| !it.overlapping(span).is_empty())
    }

    /// Returns true if a table has unreadable entries, so that no compaction can replace it.
    pub(crate) fn is_pinned(&self, table: &Sstable) -> bool {
        let unreadable = &self.unreadable;
        unreadable.has_file(table.file.id())
            || !unreadable.overlapping(&table.span).is_empty()
                && table.blobs.iter().any(|(file, _)| unreadable.has_file(file.id()))
    }

    /// Returns the parts of a span within one family that have no such table at any height.
    pub(crate) fn unpinned_parts(&self, span: &KeySpan) -> Vec<KeySpan> {
        let runs = self.levels_of(&span.start).runs().filter(|_| !self.unreadable.is_empty());
        let pinned = runs.flat_map(|run| run.overlapping(span)).filter(|it| self.is_pinned(it));
        pinned.fold(vec![span.clone()], |parts, table| {
            parts.iter().flat_map(|it| it.without(std::slice::from_ref(&table.span))).collect()
        })
    }

    /// Returns true if a span has such a table.
    pub(crate) fn is_pinned_in(&self, span: &KeySpan) -> bool {
        !self.unreadable.is_empty() && self.unpinned_parts(span) != [span.clone()]
    }

    /// Returns the position in [`Self::families`] of the levels with a stored key.
    pub(crate) fn family_index(&self, key: &[u8]) -> usize {
        family_of(key).filter(|_| self.format != TreeFormat::Legacy).map_or(0, Cf::index)
    }

    pub(crate) fn levels_of(&self, key: &[u8]) -> &Levels {
        &self.families[self.family_index(key)]
    }

    /// Returns all tables, from the top of each family.
    pub(crate) fn tables(&self) -> impl DoubleEndedIterator<Item = (Height, &Arc<Sstable>)> {
        let runs = self.families.iter().flat_map(|levels| &levels.0);
        runs.flat_map(|(height, run)| run.tables().map(|table| (*height, table)))
    }

    /// Returns the table with a key at a height.
    pub(crate) fn table_at(&self, height: Height, key: &[u8]) -> Option<&Arc<Sstable>> {
        self.levels_of(key).run(height)?.table_of(key)
    }

    /// Returns true if this very table is at a height.
    pub(crate) fn has_table(&self, height: Height, table: &Arc<Sstable>) -> bool {
        self.table_at(height, &table.span.start).is_some_and(|found| Arc::ptr_eq(found, table))
    }

    /// Returns the tables above a height that overlap a span, and those below.
    pub(crate) fn around<'a>(
        &'a self,
        height: Height,
        span: &'a KeySpan,
    ) -> [impl Iterator<Item = &'a Arc<Sstable>>; 2] {
        let levels = self.levels_of(&span.start);
        let sides = [levels.split(height + 1)[0], levels.split(height)[1]];
        sides.map(|runs| runs.iter().flat_map(|(_, run)| run.overlapping(span)))
    }

    /// Returns the bytes of all tables and of their separated values.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.families.iter().map(|levels| levels.totals().data_bytes()).sum()
    }

    /// Returns the largest number of L0 runs in a family.
    pub(crate) fn l0_runs(&self) -> usize {
        self.families.iter().map(|levels| levels.l0().len()).max().unwrap_or(0)
    }

    pub(crate) fn insert(&mut self, height: Height, table: &Arc<Sstable>) {
        let family = self.family_index(&table.span.start);
        self.families[family].edit(height, |run| run.insert(table.clone()));
    }

    pub(crate) fn remove(&mut self, height: Height, table: &Arc<Sstable>) {
        let family = self.family_index(&table.span.start);
        self.families[family].edit(height, |run| run.remove(table));
    }
}

/// Builder of the next version, which records its edit.
pub(crate) struct VersionBuilder {
    pub(crate) version: TreeVersion,
    pub(crate) edit: VersionEdit,
}

impl VersionBuilder {
    pub(crate) fn new(base: &TreeVersion) -> Self {
        Self { version: base.clone(), edit: VersionEdit::default() }
    }

    pub(crate) fn insert(&mut self, height: Height, table: Arc<Sstable>) {
        self.version.insert(height, &table);
        self.edit.added.push((height, table));
    }

    pub(crate) fn remove(&mut self, height: Height, table: &Arc<Sstable>) {
        self.version.remove(height, table);
        // A table that this edit has added is in no manifest. Removals are replayed first, and
        // would not find it.
        match self.edit.added.iter().position(|(_, added)| Arc::ptr_eq(added, table)) {
            Some(position) => drop(self.edit.added.remove(position)),
            None => self.edit.removed.push((height, table.clone())),
        }
    }

    /// Makes reads of some spans fail.
    pub(crate) fn add_lost(&mut self, new: &LostSpans) {
        let lost = self.version.lost.union(new);
        self.edit.changes_lost |= lost != self.version.lost;
        self.version.lost = lost;
    }

    pub(crate) fn set_unreadable(&mut self, unreadable: LostSpans) {
        self.edit.changes_lost |= unreadable != self.version.unreadable;
        self.version.unreadable = unreadable;
    }

    /// Makes a span readable, because its data has been deleted, or its loss accepted.
    pub(crate) fn forget_lost(&mut self, span: &KeySpan) {
        self.shrink_lost(|lost| {
            let overlaps = !lost.overlapping(span).is_empty();
            overlaps.then(|| lost.without(std::slice::from_ref(span)))
        });
    }

    /// Makes the keys of a run readable that is newer than all tables.
    fn forget_lost_keys(&mut self, run: &[Arc<Sstable>]) {
        self.shrink_lost(|lost| {
            let overlaps = run.iter().any(|table| !lost.overlapping(&table.span).is_empty());
            overlaps.then(|| lost.without_keys_of(&[Arc::new(run.iter().cloned().collect())]))
        });
    }

    /// Replaces the spans of either kind for which there is a result.
    fn shrink_lost(&mut self, shrink: impl Fn(&LostSpans) -> Option<LostSpans>) {
        for spans in [&mut self.version.unreadable, &mut self.version.lost] {
            if let Some(rest) = shrink(spans).filter(|rest| rest != spans) {
                *spans = rest;
                self.edit.changes_lost = true;
            }
        }
    }
}
