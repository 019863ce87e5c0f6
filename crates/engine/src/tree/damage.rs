//! Files that cannot be read, and the salvage of an engine without a second copy.
//!
//! ```text
//! a read, a compaction or the scrub fails ─▶ record the unreadable keys, and keep trying them
//! they are readable again, or replaced    ─▶ copy the tables, if the file is still bad
//! ```
//!
//! An I/O error, wrong bytes and a missing file are alike: each may pass, and may hit all replicas
//! at once. So the tables stay as they are, and compactions work around them. Reads of the keys
//! fail, and all else works as before. The caller replaces the range from another replica.
//!
//! Only a salvage drops entries that cannot be read, and it tries them once more.

pub(crate) mod scrub;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::{IgnorePoison, KeyRange};

use super::compaction::Compaction;
use super::error::{Result, damaged};
use super::files::TreeFile;
use super::format::table::Sstable;
use super::recovery::Tolerance;
use super::span::{KeySpan, family_of};
use super::version::lost::{LostSpan, LostSpans};
use super::version::{Height, TreeFormat, TreeVersion, VersionBuilder};
use super::{Options, Shared, TreeEngine};
use crate::flaw::{self, EngineFlaw};
use crate::knobs::LOST_RANGES_PER_TABLE_MAX;
use crate::{Cf, LostRange};

impl TreeEngine {
    /// Opens an engine without threads, whatever has happened to its tables and blob files.
    pub fn open_for_salvage(path: &Path, options: Options) -> Result<Self> {
        Self::open_without_threads(path, options, true, Tolerance::Anything)
    }

    /// Reads all data, and returns the ranges that are lost. Changes nothing. `on_progress` gets
    /// the bytes of each table.
    pub fn verify(&self, on_progress: &mut dyn FnMut(u64)) -> Result<Vec<LostRange>> {
        let version = self.shared.views.current().version.clone();
        let mut all = VersionBuilder::new(&version);
        all.set_unreadable(LostSpans::default());
        for (height, table) in version.tables() {
            let unreadable = table.unreadable_spans(&KeySpan::ALL, &|_| true)?;
            all.add_lost(&lost_spans(&version, height, table.file.id(), &unreadable));
            on_progress(table.totals.data_bytes());
        }
        Ok(self.shared.describe_lost(&all.version))
    }

    /// Returns the files that have only data of clients, which other replicas can replace.
    pub fn client_files(&self) -> Vec<PathBuf> {
        let mut files = [BTreeSet::new(), BTreeSet::new()];
        for (_, table) in self.shared.views.current().version.tables() {
            let used = table.blobs.iter().map(|(file, _)| file).chain([&table.file]);
            let is_local = family_of(&table.span.start) == Some(Cf::Local);
            files[usize::from(is_local)].extend(used.map(|file| file.id()));
        }
        files[0].difference(&files[1]).map(|id| self.shared.store.path_of(*id)).collect()
    }

    /// Returns true if the format of the engine can record lost ranges.
    pub fn records_lost_ranges(&self) -> bool {
        self.shared.views.current().version.format == TreeFormat::Current
    }

    /// Makes the accepted ranges readable: keys in them may be missing or have older values. Other
    /// damage that [`Self::verify`] has found stays, if the format
    /// [records that](Self::records_lost_ranges).
    pub fn salvage(&self, accepted: &[KeyRange]) -> Result<()> {
        let in_all_families = |range| Cf::OF_CLIENTS.map(|cf| KeySpan::of(cf, range));
        self.shared.accept_loss(&Vec::from_iter(accepted.iter().flat_map(in_all_families)))
    }
}

/// Treatment of the entries of a table that cannot be read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UnreadableEntries {
    Keep,
    Drop,
}

impl Shared {
    /// Drops the entries of the files that cannot be read in these spans, and makes the spans
    /// readable as they are.
    pub(crate) fn accept_loss(&self, spans: &[KeySpan]) -> Result<()> {
        let _alone = self.repair_lock.lock().ignore_poison();
        self.keep_and_repair()?;
        while let Some(file) = self.next_file_to_give_up(spans) {
            self.replace_file(file, UnreadableEntries::Drop)?;
            self.keep_and_repair()?;
        }
        let mut versions = self.versions.lock().ignore_poison();
        let mut next = VersionBuilder::new(&versions.current);
        for span in spans {
            next.forget_lost(span);
        }
        self.commit(&mut versions, next, 0)
    }

    fn next_file_to_give_up(&self, accepted: &[KeySpan]) -> Option<u64> {
        let version = &self.views.current().version;
        // The engine would not start with these.
        let cannot_stay = |file: u64| {
            let mut tables = version.tables().map(|(_, table)| &table.file);
            version.format != TreeFormat::Current
                || tables.any(|it| it.id() == file && it.legacy.is_some())
        };
        let mut spans = version.unreadable.all().into_iter();
        let found = spans.find(|it| accepted.iter().any(|span| span.overlaps(&it.span)));
        let mut files = version.unreadable.files().iter().copied();
        found.map(|it| it.file).or_else(|| files.find(|file| cannot_stay(*file)))
    }

    /// Returns true if a damaged file does not stop the engine.
    pub(crate) fn quarantines_damage(&self) -> bool {
        self.store.options.quarantines_damage
            && self.views.current().version.format == TreeFormat::Current
    }

    pub(crate) fn describe_lost(&self, version: &TreeVersion) -> Vec<LostRange> {
        let describe = |lost: LostSpan| {
            let (cf, range) = lost.span.to_range()?;
            Some(LostRange { cf, range, path: self.store.path_of(lost.file) })
        };
        let listed = if version.unreadable.is_empty() {
            version.lost.listed()
        } else if version.lost.is_empty() {
            version.unreadable.listed()
        } else {
            LostSpans::from_iter([version.lost.listed(), version.unreadable.listed()].concat())
                .listed()
        };
        listed.into_iter().filter_map(describe).collect()
    }

    /// Does what can be done about the reported files. Returns false if some have to be tried
    /// again.
    pub(crate) fn repair_files(&self) -> Result<bool> {
        let _alone = self.repair_lock.lock().ignore_poison();
        self.keep_and_repair()?;
        Ok(self.store.reports.damaged_files().is_empty())
    }

    fn keep_and_repair(&self) -> Result<()> {
        let reports = &self.store.reports;
        // First, because the copies take long, and the caller should soon know what to replace.
        for file in reports.take_unchecked() {
            let users = self.find_tables(|_, table| table.uses_file(file));
            let checked = users.into_iter().try_for_each(|(height, key)| {
                if self.record_loss(file, (height, &key), UnreadableEntries::Keep)?.is_none() {
                    // A compaction may have passed the damage on to a new table.
                    reports.check_again(file);
                }
                Ok(())
            });
            self.postpone_if_unreadable(file, checked)?;
        }
        for file in reports.damaged_files() {
            self.postpone_if_unreadable(file, self.repair_file(file))?;
        }
        Ok(())
    }

    /// Leaves a file for the next round if a read has failed, so that it keeps no other waiting.
    fn postpone_if_unreadable(&self, file: u64, work: Result<()>) -> Result<()> {
        match work {
            Err(error) if error.is_unreadable() && self.check_poison().is_ok() => {
                self.store.reports.on_error(&error);
                self.store.reports.check_again(file);
                Ok(())
            }
            other => other,
        }
    }

    /// Tries the unreadable keys of a file again. If none are left, the file has to be intact, or
    /// its tables are copied.
    fn repair_file(&self, id: u64) -> Result<()> {
        let used = self.versions.lock().ignore_poison().usage.get(id).map(|it| it.file.clone());
        if !flaw::has(EngineFlaw::UnreadableForGood) {
            self.retry_unreadable(id, used.as_deref())?;
        }
        if self.views.current().version.unreadable.has_file(id) {
            // Scans of the other parts of a table file would still meet blocks of replaced keys.
            let is_spare = |version: &TreeVersion, table: &Sstable| {
                table.file.id() == id && version.unreadable.overlapping(&table.span).is_empty()
            };
            return self.copy_tables(id, is_spare, UnreadableEntries::Keep).map(drop);
        }
        // The blocks of a legacy table may come from its cache, so its checksum proves too little.
        if let Some(file) = used.filter(|it| it.legacy.is_none() && it.is_intact()) {
            tracing::warn!(path = %file.guard.path().display(), "a file can be read again");
            file.evict();
            self.store.reports.on_repaired(id);
            return Ok(());
        }
        self.replace_file(id, UnreadableEntries::Keep)
    }

    /// Forgets those unreadable spans of a file that the device delivers now.
    fn retry_unreadable(&self, id: u64, file: Option<&TreeFile>) -> Result<()> {
        let version = self.views.current().version.clone();
        let [own, _] = version.unreadable.split_off(id);
        let mut readable = Vec::new();
        for LostSpan { span, .. } in own.joined() {
            self.check_open()?;
            let tables = version.levels_of(&span.start).runs().flat_map(|it| it.overlapping(&span));
            let mut parts = vec![span.clone()];
            for table in tables.filter(|table| table.uses_file(id)) {
                let unreadable = table.unreadable_spans(&span, &|blob| blob == id)?;
                // Keys between unreadable ones were included on purpose, to have few spans.
                let hull = Vec::from_iter(unreadable.into_iter().reduce(KeySpan::union));
                parts = parts.iter().flat_map(|part| part.without(&hull)).collect();
            }
            readable.extend(parts);
        }
        if readable.is_empty() {
            return Ok(());
        }
        file.inspect(|file| file.evict());
        self.change_unreadable_of(id, |own| own.without(&readable))
    }

    fn change_unreadable_of(
        &self,
        file: u64,
        change: impl FnOnce(LostSpans) -> LostSpans,
    ) -> Result<()> {
        let mut versions = self.versions.lock().ignore_poison();
        let [own, others] = versions.current.unreadable.split_off(file);
        let mut next = VersionBuilder::new(&versions.current);
        next.set_unreadable(others.union(&change(own)));
        if next.edit.changes_lost { self.commit(&mut versions, next, 0) } else { Ok(()) }
    }

    /// Copies all tables that use a file, unless one has entries to keep.
    fn replace_file(&self, file: u64, entries: UnreadableEntries) -> Result<()> {
        if self.copy_tables(file, |_, table| table.uses_file(file), entries)? {
            self.change_unreadable_of(file, |_| LostSpans::default())?;
            self.store.reports.on_repaired(file);
        }
        Ok(())
    }

    /// Copies some tables without a file. Stops at one that has entries to keep, and returns false.
    fn copy_tables(
        &self,
        file: u64,
        is_wanted: impl Fn(&TreeVersion, &Sstable) -> bool,
        entries: UnreadableEntries,
    ) -> Result<bool> {
        // One at a time, because a compaction may pass the damage on to a new table.
        while let Some((height, key)) = self.find_tables(&is_wanted).pop() {
            let Some(loss) = self.record_loss(file, (height, &key), entries)? else { continue };
            let TableLoss { table, unreadable, costs_keys } = loss;
            if costs_keys && entries == UnreadableEntries::Keep {
                return Ok(false);
            }
            self.run_alone(move |versions| {
                let version = &versions.current;
                let is_unchanged = version.has_table(height, &table);
                is_unchanged
                    .then(|| Compaction::repair(version, (height, &table), file, unreadable))
            })?;
        }
        Ok(true)
    }

    /// Returns some tables by height and key: holding them would keep their files.
    fn find_tables(
        &self,
        is_wanted: impl Fn(&TreeVersion, &Sstable) -> bool,
    ) -> Vec<(Height, Bytes)> {
        let version = &self.views.current().version;
        let found = version.tables().filter(|(_, table)| is_wanted(version, table));
        found.map(|(height, table)| (height, table.span.start.clone())).collect()
    }

    /// Records what a table cannot read of a file. Returns `None` if it has been replaced.
    fn record_loss(
        &self,
        file: u64,
        (height, key): (Height, &[u8]),
        entries: UnreadableEntries,
    ) -> Result<Option<TableLoss>> {
        self.check_open()?;
        let version = self.views.current().version.clone();
        let table = version.table_at(height, key).filter(|table| table.uses_file(file));
        let Some(table) = table.cloned() else { return Ok(None) };
        let unreadable = table.unreadable_spans(&KeySpan::ALL, &|blob| blob == file)?;
        let mut versions = self.versions.lock().ignore_poison();
        // Otherwise the range may have new data by now.
        if !versions.current.has_table(height, &table) {
            return Ok(None);
        }
        // Under the lock, or a key that is flushed meanwhile would count as lost.
        let lost = lost_spans(&versions.current, height, file, &unreadable);
        if !lost.is_empty() && family_of(key) == Some(Cf::Local) {
            // No other replica has these records.
            let reason = "it has records of the store itself, which cannot be rebuilt";
            drop(versions);
            return Err(self.fail(damaged(&self.store.path_of(file), reason)));
        }
        let mut next = VersionBuilder::new(&versions.current);
        match entries {
            UnreadableEntries::Keep => next.set_unreadable(next.version.unreadable.union(&lost)),
            UnreadableEntries::Drop => next.add_lost(&lost),
        }
        if next.edit.changes_lost {
            self.commit(&mut versions, next, 0)?;
        }
        Ok(Some(TableLoss { table, unreadable, costs_keys: !lost.is_empty() }))
    }
}

/// Damage in one table.
struct TableLoss {
    table: Arc<Sstable>,
    unreadable: Vec<KeySpan>,
    /// False if newer entries have replaced all that cannot be read.
    costs_keys: bool,
}

/// Returns spans that cover the unreadable ones of a table, except for replaced keys.
fn lost_spans(
    version: &TreeVersion,
    height: Height,
    file: u64,
    unreadable: &[KeySpan],
) -> LostSpans {
    let Some(first) = unreadable.first() else { return LostSpans::default() };
    let [above, _] = version.levels_of(&first.start).split(height + 1);
    let above = Vec::from_iter(above.iter().map(|(_, run)| run.clone()));
    let joined_by = |count: usize| {
        let spans =
            unreadable.chunks(count).filter_map(|it| it.iter().cloned().reduce(KeySpan::union));
        LostSpans::from_iter(spans.map(|span| LostSpan { span, file })).without_keys_of(&above)
    };
    let exact = joined_by(1);
    match unreadable.len().div_ceil(LOST_RANGES_PER_TABLE_MAX.cap(unreadable.len())) {
        count if count > 1 && !exact.is_empty() => joined_by(count),
        _ => exact,
    }
}
