//! An engine without threads, for the simulator: its caller runs the background work in steps.
//!
//! Equal calls give equal results. A call that would wait for a flush or a compaction runs it.

use std::path::Path;

use kiva_base::IgnorePoison;

use super::runtime;
use crate::tree::compaction::picker::CompactionPicker;
use crate::tree::error::Result;
use crate::tree::{Options, Shared, TreeEngine};

/// Piece of background work. Anything may happen between the start of a compaction and its end.
#[derive(Clone, Copy, Debug)]
pub enum TreeStep {
    /// Flushes the sealed memtables.
    Flush,
    /// Picks a compaction, if one is due.
    StartCompaction,
    /// Runs and commits the started compaction at this position, if there is one.
    FinishCompaction(usize),
}

impl TreeEngine {
    /// Opens an engine for one thread, which calls [`Self::step`].
    pub fn open_stepped(path: &Path, options: Options) -> Result<Self> {
        Self::open_without_threads(path, options, true)
    }

    /// Runs a piece of the background work of a stepped engine.
    pub fn step(&self, step: TreeStep) -> Result<()> {
        assert!(self.shared.store.is_stepped, "the engine has threads for that");
        self.shared.step(step)
    }

    /// Rejects all further changes, as if the process had ended. The memtables are lost.
    pub fn abort(&self) {
        self.shared.poison("it was aborted");
    }
}

impl Shared {
    fn step(&self, step: TreeStep) -> Result<()> {
        self.check_poison()?;
        self.purge.purge();
        match step {
            TreeStep::Flush => self.flush_sealed(),
            TreeStep::StartCompaction => {
                let mut versions = self.versions.lock().ignore_poison();
                let picked = CompactionPicker::new(&versions, &self.store.options, u64::MAX).pick();
                picked.map(|job| versions.start(job));
                Ok(())
            }
            TreeStep::FinishCompaction(position) => {
                let job = self.versions.lock().ignore_poison().running_at(position);
                job.map_or(Ok(()), |job| self.run_compaction(job).map_err(|it| self.fail(it)))
            }
        }
    }

    /// Blocks a writer until another memtable may be sealed.
    pub(crate) fn wait_for_memtable(&self) -> Result<()> {
        if self.store.is_stepped && self.background.is_stalled() {
            self.step(TreeStep::Flush)?;
        }
        self.background.wait_for_memtable();
        Ok(())
    }

    /// Blocks until L0 has fewer runs than this.
    pub(crate) fn wait_for_l0(&self, runs: usize) -> Result<()> {
        while self.store.is_stepped && self.views.current().version.l0_runs() >= runs {
            self.step(TreeStep::StartCompaction)?;
            assert!(
                self.versions.lock().ignore_poison().running().len() > 0,
                "nothing would end the write stall"
            );
            self.step(TreeStep::FinishCompaction(0))?;
        }
        self.background.wait_for_l0(runs);
        Ok(())
    }

    /// Ends the started compactions of a stepped engine. An error poisons it.
    pub(crate) fn finish_steps(&self) {
        let has_more =
            || self.store.is_stepped && self.versions.lock().ignore_poison().running().len() > 0;
        while has_more() && self.step(TreeStep::FinishCompaction(0)).is_ok() {}
    }

    /// Maps the parts of a job, each on a thread of its own unless the engine is stepped.
    pub(crate) fn map_parts<I: Sync, T: Send>(
        &self,
        parts: &[I],
        work: impl Fn(&I) -> T + Sync,
    ) -> Vec<T> {
        if self.store.is_stepped {
            parts.iter().map(work).collect()
        } else {
            runtime::in_parallel(parts, work)
        }
    }
}
