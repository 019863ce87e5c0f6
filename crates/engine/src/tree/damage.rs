//! Damaged files: their quarantine, and the salvage of an engine without a second copy.
//!
//! ```text
//! a read, a compaction or the scrub fails ─▶ find the unreadable keys ─▶ record them as lost
//!                                          ─▶ copy the rest of each table
//! ```
//!
//! Reads of lost keys fail, also after a restart, and all else works as before. The caller replaces
//! the range from another replica. Only a salvage makes it readable as it is. The file stays until
//! one of the two has happened.
//!
//! An I/O error proves nothing about the data, and may hit all replicas at once. It fails the read,
//! and postpones background work; only a salvage gives such data up.

pub(crate) mod scrub;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::{IgnorePoison, KeyRange};

use super::compaction::Compaction;
use super::error::{Result, damaged};
use super::format::table::Sstable;
use super::recovery::Tolerance;
use super::span::{KeySpan, family_of};
use super::version::lost::{LostSpan, LostSpans};
use super::version::{Height, TreeFormat, TreeVersion, VersionBuilder};
use super::{Options, Shared, TreeEngine};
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
        for (height, table) in version.tables() {
            let unreadable = table.unreadable_spans(&|_| true)?;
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

    /// Drops the damage that [`Self::verify`] has found. The accepted ranges become readable: keys
    /// in them may be missing or have older values. The others stay lost, if the format
    /// [records that](Self::records_lost_ranges).
    pub fn salvage(&self, accepted: &[KeyRange]) -> Result<()> {
        let in_all_families = |range| Cf::OF_CLIENTS.map(|cf| KeySpan::of(cf, range));
        self.shared.accept_loss(accepted.iter().flat_map(in_all_families))
    }
}

impl Shared {
    /// Drops all known damage, and makes these spans readable as they are.
    pub(crate) fn accept_loss(&self, spans: impl Iterator<Item = KeySpan>) -> Result<()> {
        self.repair_files()?;
        let mut versions = self.versions.lock().ignore_poison();
        let mut next = VersionBuilder::new(&versions.current);
        for span in spans {
            next.forget_lost(&span);
        }
        self.commit(&mut versions, next, 0)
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
        version.lost.listed().into_iter().filter_map(describe).collect()
    }

    /// Replaces the tables that use a reported file.
    pub(crate) fn repair_files(&self) -> Result<()> {
        // The copies take long, and the caller should soon know what it has to replace.
        for file in self.store.reports.damaged_files() {
            for (height, key) in self.users_of(file) {
                self.record_loss(file, height, &key)?;
            }
        }
        // A copy may find another file, and a compaction may pass the damage on to a new table.
        while let Some(file) = self.store.reports.damaged_files().pop() {
            let users = self.users_of(file);
            if users.is_empty() {
                self.store.reports.on_repaired(file);
            }
            for (height, key) in users {
                let Some((table, unreadable)) = self.record_loss(file, height, &key)? else {
                    continue;
                };
                self.run_alone(move |versions| {
                    let version = &versions.current;
                    let is_unchanged = version.has_table(height, &table);
                    is_unchanged
                        .then(|| Compaction::repair(version, (height, &table), file, unreadable))
                })?;
            }
        }
        Ok(())
    }

    /// Returns the tables that use a file, by height and key: holding them would keep their files.
    fn users_of(&self, file: u64) -> Vec<(Height, Bytes)> {
        let version = &self.views.current().version;
        let users = version.tables().filter(|(_, table)| table.uses_file(file));
        users.map(|(height, table)| (height, table.span.start.clone())).collect()
    }

    /// Records what a table has lost in a file. Returns the table with its unreadable spans, unless
    /// it has been replaced.
    fn record_loss(
        &self,
        file: u64,
        height: Height,
        key: &[u8],
    ) -> Result<Option<(Arc<Sstable>, Vec<KeySpan>)>> {
        self.check_open()?;
        let version = self.views.current().version.clone();
        let table = version.table_at(height, key).filter(|table| table.uses_file(file));
        let Some(table) = table.cloned() else { return Ok(None) };
        let unreadable = table.unreadable_spans(&|blob| blob == file)?;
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
        next.add_lost(&lost);
        if next.edit.changes_lost {
            self.commit(&mut versions, next, 0)?;
        }
        Ok(Some((table, unreadable)))
    }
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
    let neighbours = unreadable
        .chunks(unreadable.len().div_ceil(LOST_RANGES_PER_TABLE_MAX.cap(unreadable.len())));
    let spans = neighbours.filter_map(|some| some.iter().cloned().reduce(KeySpan::union));
    let lost = LostSpans::from_iter(spans.map(|span| LostSpan { span, file }));
    lost.without_keys_of(&Vec::from_iter(above.iter().map(|(_, run)| run.clone())))
}
