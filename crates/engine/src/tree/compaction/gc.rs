//! Garbage collection of files: the choice of the next table to rewrite.
//!
//! A file is freed by rewriting every table that uses it. The blob file of a flush may be used by
//! all tables, so the files with the most garbage are collected together, in one pass. The pass
//! needs no state: each rewrite adds to their garbage, and so keeps them first.

use std::collections::BTreeSet;

use super::Compaction;
use super::picker::CompactionPicker;
use crate::limits::{GC_BATCH_FILES_MAX, GC_BATCH_SHARE, PICK_CANDIDATES};
use crate::tree::version::file_usage::UsedFile;

impl CompactionPicker<'_> {
    /// Picks a rewrite if the garbage of all files exceeds this share, or a file is cheap to free.
    pub(super) fn pick_garbage(&mut self, share_max: f64) -> Option<Compaction> {
        let (usage, least) = (&self.versions.usage, self.options.small_table_bytes());
        let is_due = usage.garbage_share() > share_max && usage.garbage_bytes >= least;
        let share_min = if is_due { share_max } else { 0.5 };
        let files = usage.most_garbage().take_while(|it| it.garbage_share() >= share_min);
        // Copies take space until the pass is over.
        let (mut batch, mut size, mut live) = (Vec::new(), 0, 0);
        for used in files.take(GC_BATCH_FILES_MAX) {
            if !is_due && (used.tables > 2 || used.garbage_bytes() < least) {
                continue;
            }
            if live + used.live_bytes > self.space {
                self.lacks_space = true;
            } else if size <= usage.bytes / GC_BATCH_SHARE {
                (size, live) = (size + used.file.meta.size, live + used.live_bytes);
                batch.push(used);
            }
        }
        let ids = BTreeSet::from_iter(batch.iter().map(|used| used.file.id()));
        batch.iter().take(PICK_CANDIDATES).find_map(|used| self.pick_user(used, &ids))
    }

    /// Picks a table that uses a file, to be rewritten without any file of the batch.
    fn pick_user(&mut self, used: &UsedFile, batch: &BTreeSet<u64>) -> Option<Compaction> {
        let (version, id, span) = (&self.versions.current, used.file.id(), &used.file.meta.span);
        for (height, run) in version.families.iter().flat_map(|levels| &levels.0) {
            let tables = run.overlapping(span);
            let users = tables.filter(|it| it.file.id() == id || it.blob_file(id).is_some());
            for table in users.take(PICK_CANDIDATES) {
                let mut job = Compaction::rewrite(version, *height, table);
                if self.is_free(&job) {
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
