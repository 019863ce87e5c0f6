//! Compactions: what they consist of, and their course from the pick to the commit.

pub(crate) mod dead_data;
mod gc;
pub(crate) mod measure;
mod merge;
pub(crate) mod picker;
pub(crate) mod range;
pub(crate) mod read_triggered;
mod reclaim;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLockWriteGuard};

use kiva_base::IgnorePoison;

use self::picker::CompactionPicker;
use super::Shared;
use super::error::{Result, is_out_of_space};
use super::format::table::{Sstable, TableTotals};
use super::span::KeySpan;
use super::version::run::SortedRun;
use super::version::version_set::VersionSet;
use super::version::{Height, TreeVersion};
use crate::EngineError;
use crate::knobs::BLOB_REFERENCES_MAX;
use crate::limits::{BLOB_REFERENCES_KEPT_SHARE, COMPACTION_SPACE_SHARE};

/// Replacement of some tables by one run.
pub(crate) struct Compaction {
    pub(crate) kind: CompactionKind,
    /// Version in which it was picked.
    pub(crate) version: Arc<TreeVersion>,
    /// Tables by run, the highest first.
    pub(crate) inputs: Vec<(Height, Arc<SortedRun>)>,
    pub(crate) output: Height,
    /// Bounds of all inputs. Tables that reach beyond them keep that part.
    pub(crate) span: KeySpan,
    /// Ascending spans of the inputs that cannot be read, and are dropped.
    pub(crate) unreadable: Vec<KeySpan>,
    /// Blob files whose values are copied to new ones.
    pub(crate) relocated: BTreeSet<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CompactionKind {
    /// Merges runs.
    Merge,
    /// Moves tables down without reading them.
    Move,
    /// Rewrites a table in its place, without the entries that runs above have replaced.
    Rewrite,
}

/// Result of a search for a compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CompactionOutcome {
    /// One has run, or none is due.
    Done,
    /// One is due and does not fit on the disk.
    OutOfSpace,
    /// One waits for another, for the repair of a damaged file, or for a disk that fails reads.
    Blocked,
}

impl Compaction {
    /// Creates a merge of at least one table.
    fn merge(
        version: &Arc<TreeVersion>,
        mut inputs: Vec<(Height, Arc<SortedRun>)>,
        output: Height,
    ) -> Self {
        inputs.retain(|(_, run)| run.count > 0);
        let mut relocated = BTreeSet::new();
        // Gathering the smallest parts keeps the manifest small, and scans local.
        for table in inputs.iter().flat_map(|(_, run)| run.tables()) {
            if BLOB_REFERENCES_MAX.is_exceeded(table.blobs.len()) {
                let mut blobs = Vec::from_iter(table.blobs.iter().map(|it| (it.1, it.0.id())));
                blobs.sort_unstable();
                let kept = BLOB_REFERENCES_MAX.get() / BLOB_REFERENCES_KEPT_SHARE;
                relocated.extend(blobs.iter().rev().skip(kept).map(|it| it.1));
            }
        }
        relocated.retain(|file| !version.unreadable.has_file(*file));
        let version = version.clone();
        let span = span_of(&inputs);
        let unreadable = Vec::new();
        Self { kind: CompactionKind::Merge, version, inputs, output, span, unreadable, relocated }
    }

    /// Creates the copy of a table that does without a damaged file, and without these spans.
    pub(crate) fn repair(
        version: &Arc<TreeVersion>,
        (height, table): (Height, &Arc<Sstable>),
        file: u64,
        unreadable: Vec<KeySpan>,
    ) -> Self {
        // No rewrite, which would read the runs above. They may be damaged too.
        let mut job = Self::merge(version, vec![run_of(height, table)], height);
        job.relocated = BTreeSet::from([file]);
        Self { unreadable, ..job }
    }

    fn rewrite(version: &Arc<TreeVersion>, height: Height, table: &Arc<Sstable>) -> Self {
        let merge = Self::merge(version, vec![run_of(height, table)], height);
        Self { kind: CompactionKind::Rewrite, ..merge }
    }

    /// Returns the height of the highest input.
    pub(crate) fn top(&self) -> Height {
        self.inputs[0].0
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Sstable>> {
        self.inputs.iter().flat_map(|(_, run)| run.tables())
    }

    fn totals(&self) -> TableTotals {
        self.inputs.iter().map(|(_, run)| run.totals).sum()
    }

    fn relocated_bytes(&self) -> u64 {
        let blobs = self.tables().flat_map(|table| &table.blobs);
        blobs.filter(|(file, _)| self.relocated.contains(&file.id())).map(|(_, bytes)| bytes).sum()
    }

    /// Returns the bytes that it writes at most.
    pub(crate) fn cost(&self) -> u64 {
        match self.kind {
            CompactionKind::Move => 0,
            _ if self.relocated.is_empty() => self.totals().bytes,
            _ => self.totals().bytes + self.relocated_bytes(),
        }
    }

    /// Returns true if it would have to read a table that is [pinned](TreeVersion::is_pinned).
    pub(crate) fn meets_damage(&self) -> bool {
        match self.kind {
            _ if self.version.unreadable.is_empty() => false,
            CompactionKind::Move => false,
            CompactionKind::Merge => self.tables().any(|table| self.version.is_pinned(table)),
            CompactionKind::Rewrite => self.version.is_pinned_in(&self.span),
        }
    }

    /// Returns true if both have keys and heights in common.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        // Two such compactions could take the same table, write overlapping tables into one run, or
        // bring an entry below an older one of its key.
        self.output <= other.top() && other.output <= self.top() && self.span.overlaps(&other.span)
    }
}

fn run_of(height: Height, table: &Arc<Sstable>) -> (Height, Arc<SortedRun>) {
    (height, Arc::new(SortedRun::from_iter([table.clone()])))
}

fn span_of(runs: &[(Height, Arc<SortedRun>)]) -> KeySpan {
    let spans = runs.iter().filter_map(|(_, run)| run.span());
    spans.reduce(KeySpan::union).expect("a compaction has a table")
}

impl Shared {
    /// Runs the most urgent compaction.
    pub(crate) fn compact_once(&self) -> Result<CompactionOutcome> {
        let _concurrent = self.compaction_lock.read().ignore_poison();
        let space = self.free_bytes() / COMPACTION_SPACE_SHARE;
        let mut versions = self.versions.lock().ignore_poison();
        let mut picker = CompactionPicker::new(&versions, &self.store.options, space);
        let picked = picker.pick();
        let lacks_space = picker.lacks_space;
        // Registered under the lock of the pick, or another thread could pick the same tables.
        let job = picked.map(|job| versions.start(job));
        let is_alone = versions.running().len() == 0;
        drop(versions);
        match job.map(|job| self.run_compaction(job)) {
            Some(Ok(())) => Ok(CompactionOutcome::Done),
            Some(Err(error)) => self.on_background_error(error),
            // The end of another compaction starts the next search.
            None if !lacks_space || !is_alone => Ok(CompactionOutcome::Done),
            None => Ok(CompactionOutcome::OutOfSpace),
        }
    }

    /// Handles the failure of work that no caller waits for. Poisons the engine, unless the work
    /// can be repeated: the inputs are intact, and dropping the outputs has deleted them.
    pub(crate) fn on_background_error(&self, error: EngineError) -> Result<CompactionOutcome> {
        // Closing aborts a compaction with an error.
        if self.background.is_closed() && self.check_poison().is_ok() {
            Ok(CompactionOutcome::Done)
        } else if is_out_of_space(&error) {
            // Another writer has taken the space.
            tracing::warn!(%error, "not enough disk space to compact tables");
            self.check_poison().map(|()| CompactionOutcome::OutOfSpace)
        } else if error.is_read_failure() || error.is_damage() && self.quarantines_damage() {
            self.store.reports.on_error(&error);
            Ok(CompactionOutcome::Blocked)
        } else {
            Err(self.fail(error))
        }
    }

    /// Runs the compaction that `pick` finds in the current version, beside the running ones.
    fn run_if_free(
        &self,
        pick: impl FnOnce(&Arc<TreeVersion>) -> Option<Compaction>,
    ) -> Result<CompactionOutcome> {
        let _concurrent = self.compaction_lock.read().ignore_poison();
        let space = self.free_bytes() / COMPACTION_SPACE_SHARE;
        let mut versions = self.versions.lock().ignore_poison();
        let Some(job) = pick(&versions.current) else { return Ok(CompactionOutcome::Done) };
        if !versions.is_free(&job) || job.meets_damage() {
            return Ok(CompactionOutcome::Blocked);
        } else if !CompactionPicker::new(&versions, &self.store.options, space).fits(&job) {
            return Ok(CompactionOutcome::OutOfSpace);
        }
        let job = versions.start(job);
        drop(versions);
        self.run_compaction(job).map(|()| CompactionOutcome::Done)
    }

    /// Picks and runs a compaction while no other one runs. Returns false if there is none.
    pub(crate) fn run_alone(
        &self,
        pick: impl FnOnce(&VersionSet) -> Option<Compaction>,
    ) -> Result<bool> {
        let _exclusive = self.stop_compactions();
        let mut versions = self.versions.lock().ignore_poison();
        let Some(job) = pick(&versions).map(|job| versions.start(job)) else { return Ok(false) };
        drop(versions);
        self.run_compaction(job).map(|()| true)
    }

    /// Merges each family into its last level, and copies all separated values. Leaves out the
    /// spans of tables with unreadable entries.
    pub(crate) fn compact_all(&self) -> Result<()> {
        let _exclusive = self.stop_compactions();
        for family in 0..crate::Cf::ALL.len() {
            let version = self.views.current().version.clone();
            let runs = &version.families[family].0;
            let parts = (!runs.is_empty()).then(|| version.unpinned_parts(&span_of(runs)));
            drop(version);
            for part in parts.unwrap_or_default() {
                let mut versions = self.versions.lock().ignore_poison();
                let version = &versions.current;
                let runs = &version.families[family].0;
                let job = if version.unreadable.is_empty() && !runs.is_empty() {
                    Some(Compaction::merge(version, runs.clone(), 0))
                } else {
                    Compaction::slice(version, &part, u64::MAX)
                };
                let Some(mut job) = job else { continue };
                let blobs = job.tables().flat_map(|it| &it.blobs).map(|it| it.0.id());
                job.relocated = blobs.filter(|id| !version.unreadable.has_file(*id)).collect();
                let job = versions.start(job);
                drop(versions);
                self.run_compaction(job)?;
            }
        }
        Ok(())
    }

    /// Waits for the running compactions, and keeps others from starting.
    pub(crate) fn stop_compactions(&self) -> (RwLockWriteGuard<'_, ()>, impl Drop) {
        self.finish_steps();
        // Before the wait, or it would include the pauses of the running compactions.
        let unpaced = self.background.suspend_pacing();
        (self.compaction_lock.write().ignore_poison(), unpaced)
    }

    /// Runs and commits a compaction that has been registered.
    pub(crate) fn run_compaction(&self, job: Arc<Compaction>) -> Result<()> {
        let outputs = merge::write_outputs(self, &job);
        let mut versions = self.versions.lock().ignore_poison();
        // Also after an error, or its tables could never be picked again. The lock is held until
        // the commit, so that no excision falls between the two.
        let excised = versions.end(&job);
        let next = versions.replace(&job, outputs?, &excised);
        self.commit(&mut versions, next, 0)?;
        if job.kind == CompactionKind::Rewrite {
            // It has dropped what they hid.
            let [above, _] = versions.current.around(job.output, &job.span);
            for table in above {
                table.stats.set_hidden_bytes(None);
            }
        }
        self.compactions.fetch_add(1, Ordering::Relaxed);
        // The next compaction may need the space. The job would keep the files of its inputs.
        drop((versions, job));
        self.purge.purge();
        Ok(())
    }

    fn free_bytes(&self) -> u64 {
        (self.store.options.free_bytes)(&self.path).unwrap_or(u64::MAX)
    }
}
