//! Live bytes and garbage of each file, kept up to date edit by edit.
//!
//! Garbage is what no table refers to: values that compactions have dropped from a blob file, and
//! excised parts of a table file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::tree::files::{FileFormat, TreeFile};
use crate::tree::format::table::Sstable;

/// Usage of all files of a version.
#[derive(Default)]
pub(crate) struct FileUsage {
    files: BTreeMap<u64, UsedFile>,
    /// Files with garbage, by its share in thousandths.
    by_garbage: BTreeSet<(u64, u64)>,
    pub(crate) bytes: u64,
    pub(crate) garbage_bytes: u64,
    pub(crate) blob_files: u64,
    pub(crate) blob_bytes: u64,
    pub(crate) legacy_bytes: u64,
}

pub(crate) struct UsedFile {
    pub(crate) file: Arc<TreeFile>,
    /// Number of tables that use it. This decides about its deletion, never the bytes.
    pub(crate) tables: usize,
    pub(crate) live_bytes: u64,
}

impl UsedFile {
    pub(crate) fn garbage_bytes(&self) -> u64 {
        self.file.meta.size.saturating_sub(self.live_bytes)
    }

    pub(crate) fn garbage_share(&self) -> f64 {
        self.garbage_bytes() as f64 / self.file.meta.size.max(1) as f64
    }

    fn rank(&self) -> (u64, u64) {
        ((1000.0 * self.garbage_share()) as u64, self.file.id())
    }
}

impl FileUsage {
    pub(crate) fn get(&self, id: u64) -> Option<&UsedFile> {
        self.files.get(&id)
    }

    pub(crate) fn garbage_share(&self) -> f64 {
        self.garbage_bytes as f64 / self.bytes.max(1) as f64
    }

    /// Returns the files with garbage, the largest share first.
    pub(crate) fn most_garbage(&self) -> impl Iterator<Item = &UsedFile> {
        self.by_garbage.iter().rev().map(|(_, id)| &self.files[id])
    }

    pub(crate) fn add(&mut self, table: &Sstable) {
        for (file, bytes) in table.files() {
            let (tables, live) = self.take(file.id()).unwrap_or_default();
            self.put(UsedFile { file: file.clone(), tables: tables + 1, live_bytes: live + bytes });
        }
    }

    /// Removes a table, and marks the files as obsolete that no other one uses.
    pub(crate) fn remove(&mut self, table: &Sstable) {
        for (file, bytes) in table.files() {
            match self.take(file.id()).expect("the table was added") {
                (1, _) => file.guard.set_obsolete(true),
                (tables, live) => {
                    let file = file.clone();
                    let tables = tables - 1;
                    let live_bytes = live - bytes;
                    self.put(UsedFile { file, tables, live_bytes });
                }
            }
        }
    }

    /// Removes a file, and returns its number of tables and its live bytes.
    fn take(&mut self, id: u64) -> Option<(usize, u64)> {
        let used = self.files.remove(&id)?;
        self.by_garbage.remove(&used.rank());
        self.count(&used, |sum, part| *sum -= part);
        Some((used.tables, used.live_bytes))
    }

    fn put(&mut self, used: UsedFile) {
        self.by_garbage.extend(Some(used.rank()).filter(|(share, _)| *share > 0));
        self.count(&used, |sum, part| *sum += part);
        self.files.insert(used.file.id(), used);
    }

    fn count(&mut self, used: &UsedFile, change: fn(&mut u64, u64)) {
        let size = used.file.meta.size;
        change(&mut self.bytes, size);
        change(&mut self.garbage_bytes, used.garbage_bytes());
        match used.file.meta.format {
            FileFormat::Blob => {
                change(&mut self.blob_files, 1);
                change(&mut self.blob_bytes, size);
            }
            FileFormat::Legacy => change(&mut self.legacy_bytes, size),
            FileFormat::Table(_) => {}
        }
    }
}
