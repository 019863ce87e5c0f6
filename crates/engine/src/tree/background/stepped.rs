//! An engine without threads, for the simulator: its caller runs the background work in steps.
//!
//! Equal calls give equal results. A call that would wait for a flush or a compaction runs it.

use std::path::Path;
use std::time::Duration;

use kiva_base::IgnorePoison;

use super::runtime;
use crate::tree::compaction::dead_data::EngineLoad;
use crate::tree::compaction::picker::CompactionPicker;
use crate::tree::error::Result;
use crate::tree::recovery::Tolerance;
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
    /// Repairs the damage that reads have found, and drops the dead entries that slow them down.
    ServeReports,
    /// Scrubs for this much time, and does one piece of work against dead data.
    Maintain(EngineLoad, Duration),
}

impl TreeEngine {
    /// Opens an engine for one thread, which calls [`Self::step`].
    pub fn open_stepped(path: &Path, options: Options) -> Result<Self> {
        let tolerance = Tolerance::of(&options);
        Self::open_without_threads(path, options, true, tolerance)
    }

    /// Runs a piece of the background work of a stepped engine.
    pub fn step(&self, step: TreeStep) -> Result<()> {
        assert!(self.shared.store.is_stepped, "the engine has threads for that");
        self.shared.step(step)
    }

    /// Runs the background work of a stepped engine until there is none, as an idle one does.
    /// Reported scans count as repeated often enough to pay for their compactions.
    pub fn settle(&self) -> Result<()> {
        let shared = &self.shared;
        shared.flush()?;
        shared.store.reports.make_stretches_due();
        loop {
            let generation = shared.background.generation();
            self.step(TreeStep::ServeReports)?;
            self.step(TreeStep::StartCompaction)?;
            shared.finish_steps();
            if shared.background.generation() == generation {
                self.step(TreeStep::Maintain(EngineLoad::Idle, Duration::ZERO))?;
            }
            if shared.background.generation() == generation {
                // That work may have met damage.
                self.step(TreeStep::ServeReports)?;
            }
            if shared.background.generation() == generation {
                return shared.check_poison();
            }
        }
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
                match job.map_or(Ok(()), |job| self.run_compaction(job)) {
                    Ok(()) => Ok(()),
                    Err(error) => self.on_background_error(error).map(drop),
                }
            }
            TreeStep::ServeReports => self.serve_reports().map(drop),
            TreeStep::Maintain(load, elapsed) => self.maintain_at(load, elapsed).map(drop),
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
            if self.versions.lock().ignore_poison().running().len() == 0 {
                let is_damaged = !self.views.current().version.unreadable.is_empty();
                assert!(is_damaged, "nothing would end the write stall");
                return Ok(());
            }
            self.step(TreeStep::FinishCompaction(0))?;
            if self.quarantines_damage() {
                self.repair_files()?;
            }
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
