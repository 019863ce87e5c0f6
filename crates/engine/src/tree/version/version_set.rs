//! The current version and the running compactions, and the edits that lead to the next version.
//! Nothing here writes to the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::excise::excise;
use super::file_usage::FileUsage;
use super::{Height, L0, TreeVersion, VersionBuilder};
use crate::tree::compaction::Compaction;
use crate::tree::format::table::Sstable;
use crate::tree::span::KeySpan;

/// State from which compactions are picked.
pub(crate) struct VersionSet {
    pub(crate) current: Arc<TreeVersion>,
    pub(crate) usage: FileUsage,
    /// Compactions, each with the spans that were excised since it began.
    running: Vec<(Arc<Compaction>, Vec<KeySpan>)>,
    /// End of the last compaction, by family and height.
    pub(crate) cursors: BTreeMap<(usize, Height), Bytes>,
}

impl VersionSet {
    pub(crate) fn new(version: TreeVersion) -> Self {
        let mut usage = FileUsage::default();
        for (_, table) in version.tables() {
            usage.add(table);
        }
        Self { current: Arc::new(version), usage, running: Vec::new(), cursors: BTreeMap::new() }
    }

    pub(crate) fn running(&self) -> impl ExactSizeIterator<Item = &Compaction> {
        self.running.iter().map(|(job, _)| &**job)
    }

    pub(crate) fn running_at(&self, position: usize) -> Option<Arc<Compaction>> {
        self.running.get(position).map(|(job, _)| job.clone())
    }

    /// Returns true if a compaction could start now.
    pub(crate) fn is_free(&self, job: &Compaction) -> bool {
        !self.running().any(|other| other.conflicts_with(job))
    }

    /// Registers a compaction that conflicts with no other.
    pub(crate) fn start(&mut self, job: Compaction) -> Arc<Compaction> {
        assert!(self.is_free(&job), "compactions overlap");
        // Only a compaction from one level to the next advances the round through that level.
        if (job.output + 1..L0).contains(&job.top()) {
            let family = self.current.family_index(&job.span.start);
            self.cursors.insert((family, job.top()), job.span.end.clone());
        }
        let job = Arc::new(job);
        self.running.push((job.clone(), Vec::new()));
        job
    }

    /// Ends a compaction, and returns the spans that were excised meanwhile.
    pub(crate) fn end(&mut self, job: &Arc<Compaction>) -> Vec<KeySpan> {
        let ended = self.running.extract_if(.., |(other, _)| Arc::ptr_eq(other, job));
        ended.flat_map(|(_, excised)| excised).collect()
    }

    /// Returns the edit that replaces the inputs of a compaction by its outputs. What was excised
    /// from the first is excised from the second, so an ingestion need not wait for a compaction.
    pub(crate) fn replace(
        &self,
        job: &Compaction,
        mut outputs: Vec<Arc<Sstable>>,
        excised: &[KeySpan],
    ) -> VersionBuilder {
        let mut next = VersionBuilder::new(&self.current);
        for (height, inputs) in &job.inputs {
            let Some(run) = self.current.levels_of(&job.span.start).run(*height) else { continue };
            for input in inputs.tables() {
                // Excisions may have narrowed or split the input, and a flush may have put another
                // table between its parts. The file tells them apart.
                let taken = input.span.intersect(&job.span);
                for part in run.overlapping(&taken).filter(|it| it.file.id() == input.file.id()) {
                    next.remove(*height, part);
                    // The compaction of a range takes only a part of the tables at its bounds.
                    for rest in excise(part, &job.span) {
                        next.insert(*height, rest);
                    }
                }
            }
        }
        for span in excised {
            outputs = outputs.iter().flat_map(|table| excise(table, span)).collect();
        }
        for table in outputs {
            next.insert(job.output, table);
        }
        next
    }

    /// Removes a span within one family from all levels. The edit must be installed.
    pub(crate) fn excise(&mut self, next: &mut VersionBuilder, span: &KeySpan) {
        for (height, run) in next.version.levels_of(&span.start).0.clone() {
            for table in run.overlapping(span) {
                next.remove(height, table);
                for part in excise(table, span) {
                    next.insert(height, part);
                }
            }
        }
        // Running compactions still read the old tables, and would bring the span back.
        for (_, excised) in self.running.iter_mut().filter(|(job, _)| job.span.overlaps(span)) {
            excised.push(span.clone());
        }
    }

    /// Adds a run that is newer than all tables. A table of at least `bytes_min` that overlaps
    /// nothing goes straight to the last level, and is not written again. The others go to L0.
    pub(crate) fn add_run(
        &self,
        next: &mut VersionBuilder,
        run: Vec<Arc<Sstable>>,
        bytes_min: u64,
    ) {
        next.forget_lost_keys(&run);
        let tops = next.version.families.iter().filter_map(|levels| Some(levels.0.first()?.0));
        // A compaction within L0 may write to a height that excisions have emptied.
        let tops = tops.chain(self.running().map(Compaction::top));
        let above_all = tops.map(|top| top + 1).fold(L0, Ord::max);
        for table in run {
            let span = &table.span;
            // Nothing would drop tombstones in the last level. And the output of a running
            // compaction may cover keys that no table covers now, unless they will be excised from
            // it.
            let is_final = table.totals.data_bytes() >= bytes_min
                && table.totals.tombstones == 0
                && !next.version.levels_of(&span.start).runs().any(|run| run.overlaps(span))
                && self.running.iter().all(|(job, excised)| {
                    !job.span.overlaps(span) || excised.iter().any(|it| it.covers(span))
                });
            next.insert(if is_final { 0 } else { above_all }, table);
        }
    }

    /// Switches to a version that is durable.
    pub(crate) fn install(&mut self, VersionBuilder { version, edit }: VersionBuilder) {
        // In this order, or a file that only moves would become obsolete.
        for (_, table) in &edit.added {
            self.usage.add(table);
        }
        for (_, table) in &edit.removed {
            self.usage.remove(table);
        }
        self.current = Arc::new(version);
    }
}
