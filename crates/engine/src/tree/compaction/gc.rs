//! Garbage collection of files: the choice of the next table to rewrite.
//!
//! A file is freed by rewriting every table that uses it. The blob file of a flush may be used by
//! all tables, so the files with the most garbage are collected together, in one pass. The pass
//! needs no state: each rewrite adds to their garbage, and so keeps them first.

use std::collections::BTreeSet;

use super::Compaction;
use super::picker::CompactionPicker;
use crate::knobs::{GC_BATCH_FILES_MAX, PICK_CANDIDATES};
use crate::limits::{CHEAP_FILE_TABLES_MAX, GARBAGE_SHARE_CHEAP, GC_BATCH_SHARE};
use crate::tree::version::file_usage::UsedFile;

impl CompactionPicker<'_> {
    /// Picks a rewrite if the garbage of all files exceeds this share, or a file is cheap to free.
    pub(super) fn pick_garbage(&mut self, share_max: f64) -> Option<Compaction> {
        let usage = &self.versions.usage;
        // In a tiny tree a large share can be a few bytes, which are not worth a rewrite.
        let garbage_min = self.options.small_table_bytes();
        let is_due = usage.garbage_share() > share_max && usage.garbage_bytes >= garbage_min;
        // Files below the allowed share are not the cause of an excess, and have more to copy.
        let share_min = if is_due { share_max } else { GARBAGE_SHARE_CHEAP };
        let files = usage.most_garbage().take_while(|it| it.garbage_share() >= share_min);
        let files = files.filter(|it| !self.versions.current.unreadable.has_file(it.file.id()));
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        let mut live_bytes = 0;
        for used in GC_BATCH_FILES_MAX.take(files) {
            let is_cheap =
                used.tables <= CHEAP_FILE_TABLES_MAX && used.garbage_bytes() >= garbage_min;
            if !is_due && !is_cheap {
                continue;
            }
            // A file is deleted only after its last table, so the copies of the whole pass must
            // fit.
            if live_bytes + used.live_bytes > self.space {
                self.lacks_space = true;
            } else if batch_bytes <= usage.bytes / GC_BATCH_SHARE {
                batch_bytes += used.file.meta.size;
                live_bytes += used.live_bytes;
                batch.push(used);
            }
        }
        let ids = BTreeSet::from_iter(batch.iter().map(|used| used.file.id()));
        batch.iter().take(PICK_CANDIDATES.get()).find_map(|used| self.pick_user(used, &ids))
    }

    /// Picks a table that uses a file, to be rewritten without any file of the batch.
    fn pick_user(&mut self, used: &UsedFile, batch: &BTreeSet<u64>) -> Option<Compaction> {
        let version = &self.versions.current;
        let id = used.file.id();
        // A file does not know its tables, but they all overlap its keys.
        let span = &used.file.meta.span;
        for (height, run) in version.families.iter().flat_map(|levels| &levels.0) {
            let tables = run.overlapping(span);
            let users = tables.filter(|it| it.uses_file(id));
            for table in users.take(PICK_CANDIDATES.get()) {
                let mut job = Compaction::rewrite(version, *height, table);
                if self.is_free(&job) {
                    // Values of the whole batch move now, or the table would be rewritten once for
                    // each file.
                    let blobs = table.blobs.iter().map(|(file, _)| file.id());
                    job.relocated.extend(blobs.filter(|id| batch.contains(id)));
                    if self.fits(&job) {
                        return Some(job);
                    }
                }
            }
        }
        None
    }
}
