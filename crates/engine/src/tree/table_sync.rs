//! Incremental syncs of the tables that a compaction writes, as by RocksDB's `bytes_per_sync`.
//!
//! The library syncs a table when it is complete. The disk then writes tens of megabytes at once,
//! and a sync of the Raft log waits behind all of them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Counter of the bytes of one compaction.
#[derive(Clone)]
pub(super) struct TableSyncer {
    directory: PathBuf,
    bytes_per_sync: u64,
    /// Number of threads that write tables, each one at a time.
    writers: usize,
    unsynced: u64,
}

impl TableSyncer {
    /// Creates a counter for the tables of the tree in `directory`.
    pub(super) fn new(directory: &Path, bytes_per_sync: u64, writers: usize) -> Self {
        Self { directory: directory.join("tables"), bytes_per_sync, writers, unsynced: 0 }
    }

    /// Counts a pair, and syncs if that is due. A failure is left to the library's own sync: Linux
    /// reports it on every descriptor that was open at the time.
    pub(super) fn on_pair(&mut self, size: usize) {
        for table in self.due_tables(size) {
            let _ = File::open(table).and_then(|file| file.sync_data());
        }
    }

    /// The library does not tell which tables it writes, but they have the highest numbers.
    fn due_tables(&mut self, size: usize) -> Vec<PathBuf> {
        self.unsynced += size as u64;
        if self.unsynced < self.bytes_per_sync {
            return Vec::new();
        }
        self.unsynced = 0;
        let files = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let mut ids = Vec::from_iter(files.filter_map(|it| it.file_name().to_str()?.parse().ok()));
        ids.sort_unstable_by(|one: &u64, other| other.cmp(one));
        ids.iter().take(self.writers).map(|id| self.directory.join(id.to_string())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_tables_are_due_after_each_share_of_bytes() {
        let tree = tempfile::tempdir().unwrap();
        let table = |name| tree.path().join("tables").join(name);
        fs::create_dir(table("")).unwrap();
        for name in ["8", "9", "10", "11"] {
            File::create(table(name)).unwrap();
        }
        let mut syncer = TableSyncer::new(tree.path(), 100, 3);
        let due = [60, 60, 60].map(|size| syncer.due_tables(size));
        assert_eq!(due, [vec![], vec![table("11"), table("10"), table("9")], vec![]]);
    }
}
