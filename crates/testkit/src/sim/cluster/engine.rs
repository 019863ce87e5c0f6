//! Engine of a simulated store: the memory engine, or the LSM tree without its threads.
//!
//! The tree has real files, and sizes so small that a run has several levels and blob files.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use kiva_base::{KeyRange, RegionId};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::stats::WriteJob;
use kiva_engine::tree::{EngineLoad, Options, TreeEngine, TreeStep};
use kiva_engine::{Cf, CompactionFilterFactory, Engine, EngineError, LostRange, ReclaimEffort};

use super::tree_disk::{FileBit, TreeDisk};
use crate::sim::SimRng;

/// Bytes of the index, filter and footer of a table, which here has only a few entries.
const TABLE_OVERHEAD_BYTES: u64 = 160;

/// Handle to an engine.
#[derive(Clone)]
pub(super) enum SimEngine {
    Memory(MemoryEngine),
    Tree(Arc<TreeEngine>, Arc<TreeDisk>),
}

impl SimEngine {
    /// Creates an empty engine: a tree if there are options for one.
    pub(super) fn new(tree: Option<&Options>, filter: Arc<dyn CompactionFilterFactory>) -> Self {
        match tree {
            None => Self::Memory(MemoryEngine::with_filter(filter)),
            Some(it) => {
                let options = Options { compaction_filter: Some(filter), ..it.clone() };
                Self::open_tree(None, TreeDisk::new(options))
            }
        }
    }

    /// Opens a tree in a new directory, which may start as a copy.
    fn open_tree(original: Option<&Path>, disk: Arc<TreeDisk>) -> Self {
        let directory = new_directory(original);
        let path = directory.path().to_owned();
        // The hook lives as long as any reader of the files.
        let hook = move |_, _: &Path| {
            let _kept = &directory;
            Ok(())
        };
        let hooked = Options { io_hook: Some(Arc::new(hook)), ..disk.hooked_options() };
        let tree = TreeEngine::open_stepped(&path, hooked).expect("the engine opens");
        tree.upgrade_format().expect("the engine upgrades");
        Self::Tree(Arc::new(tree), disk)
    }

    pub(super) fn port(&self) -> Arc<dyn Engine> {
        match self {
            Self::Memory(engine) => Arc::new(engine.clone()),
            Self::Tree(engine, _) => engine.clone(),
        }
    }

    pub(super) fn tree(&self) -> Option<Arc<TreeEngine>> {
        match self {
            Self::Memory(_) => None,
            Self::Tree(engine, _) => Some(engine.clone()),
        }
    }

    /// Ends the engine, and returns its successor. A tree keeps what it has flushed. For the memory
    /// engine, `survivors` chooses a part of the number of unflushed batches.
    pub(super) fn crash(&self, survivors: impl FnOnce(usize) -> usize) -> Self {
        match self {
            Self::Memory(engine) => Self::Memory(engine.crash(survivors(engine.unsynced()))),
            Self::Tree(engine, disk) => {
                engine.abort();
                Self::open_tree(Some(engine.path()), disk.after_restart(&engine.client_files()))
            }
        }
    }

    /// Passes pairs to the compaction filter: of a tree rarely, to let its levels grow.
    pub(super) fn compact(&self, rng: &mut SimRng) -> Result<(), EngineError> {
        let engine = match self {
            Self::Memory(engine) => return engine.compact(),
            Self::Tree(engine, _) => engine,
        };
        let done = match rng.index(8) {
            0 => engine.compact(),
            1 | 2 => {
                let cf = Cf::ALL[rng.index(Cf::ALL.len())];
                engine.compact_range(cf, &KeyRange::ALL).map(drop)
            }
            _ => engine.reclaim_space(ReclaimEffort::Moderate).map(drop),
        };
        // Such a request fails, and the engine goes on.
        done.or_else(|error| if error.is_unreadable() { Ok(()) } else { Err(error) })
    }

    /// Returns the disk of a tree.
    pub(super) fn disk(&self) -> Option<&TreeDisk> {
        match self {
            Self::Memory(_) => None,
            Self::Tree(_, disk) => Some(disk),
        }
    }

    /// Draws a bit in each file with data of clients.
    pub(super) fn draw_bits(&self, rng: &mut SimRng) -> Vec<FileBit> {
        let files = self.tree().map(|tree| tree.client_files()).unwrap_or_default();
        files.into_iter().map(|path| FileBit::draw(path, rng)).collect()
    }

    /// Returns the ranges that are lost or about to be, without letting the engine know.
    pub(super) fn unreadable_ranges(&self) -> Vec<LostRange> {
        let Self::Tree(tree, disk) = self else { return Vec::new() };
        if !disk.may_be_damaged() {
            return Vec::new();
        }
        let directory = new_directory(Some(tree.path()));
        let copy = TreeEngine::open_for_salvage(directory.path(), disk.hooked_options())
            .expect("the engine opens");
        let lost = self.inspect(|| copy.verify(&mut |_| ())).expect("reads the files");
        disk.set_may_be_damaged(!lost.is_empty() || copy.stats().damaged_files > 0);
        lost
    }

    pub(super) fn has_failed_reads(&self) -> bool {
        self.disk().is_some_and(TreeDisk::has_failed_reads)
    }

    /// Runs a check, whose reads meet only the faults that stay.
    pub(super) fn inspect<T>(&self, check: impl FnOnce() -> T) -> T {
        match self.disk() {
            Some(disk) => disk.without_passing_faults(check),
            None => check(),
        }
    }

    /// Reads all files. Returns true if no key of these ranges is lost, or about to be.
    pub(super) fn is_whole(&self, ranges: &[(KeyRange, RegionId)]) -> bool {
        let Some(tree) = self.tree() else { return true };
        let has_keys = |lost: &LostRange| ranges.iter().any(|(it, _)| it.overlaps(&lost.range));
        !tree.lost_ranges().iter().any(has_keys)
            && tree.verify(&mut |_| ()).is_ok_and(|lost| !lost.iter().any(has_keys))
    }

    /// Checks that an idle tree ends within 1.5 times the size that a full compaction leaves.
    pub(super) fn check_space(&self) -> Result<(), String> {
        let Self::Tree(tree, disk) = self else { return Ok(()) };
        tree.settle().map_err(|error| format!("cannot settle: {error}"))?;
        let stats = tree.stats();
        let idle = stats.file_bytes;
        let tables: u64 = stats.levels.iter().map(|level| level.tables).sum();
        tree.compact().map_err(|error| format!("cannot compact: {error}"))?;
        let live = tree.stats().file_bytes;
        if idle > (live + tables * TABLE_OVERHEAD_BYTES) * 3 / 2 + disk.options.memtable_bytes {
            return Err(format!("keeps {idle} bytes for {live} of live data: {stats:?}"));
        }
        Ok(())
    }

    /// Gives the background threads a turn, or lets the write pressure rise. Returns the name under
    /// which the finished work is counted.
    pub(super) fn step(
        &self,
        is_overloaded: bool,
        rng: &mut SimRng,
    ) -> Result<Option<&'static str>, EngineError> {
        let tree = match self {
            Self::Tree(tree, _) => tree,
            Self::Memory(engine) => {
                engine.set_write_pressure(f64::from(is_overloaded));
                return Ok(None);
            }
        };
        let step = match rng.index(if is_overloaded { 500 } else { 24 }) {
            position @ 0..3 => TreeStep::FinishCompaction(position),
            3..7 => TreeStep::StartCompaction,
            7..10 => TreeStep::Flush,
            10 | 11 => TreeStep::ServeReports,
            12 => {
                let load = [EngineLoad::Idle, EngineLoad::Busy][rng.index(2)];
                TreeStep::Maintain(load, Duration::from_millis(200))
            }
            _ => return Ok(None),
        };
        let before = tree.stats().written_bytes;
        tree.step(step)?;
        let after = tree.stats().written_bytes;
        let jobs = [
            (WriteJob::Flush, "flushes"),
            (WriteJob::Compaction, "compactions"),
            (WriteJob::GarbageCollection, "table rewrites"),
        ];
        Ok(jobs.into_iter().find(|it| after[it.0 as usize] > before[it.0 as usize]).map(|it| it.1))
    }
}

impl Deref for SimEngine {
    type Target = dyn Engine;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Memory(engine) => engine,
            Self::Tree(engine, _) => &**engine,
        }
    }
}

fn new_directory(original: Option<&Path>) -> tempfile::TempDir {
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let directory = directory.expect("makes a directory");
    original.inspect(|it| copy_files(it, directory.path()).expect("copies the engine"));
    directory
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(to)?;
    fs::read_dir(from)?.try_for_each(|entry| {
        let name = entry?.file_name();
        copy_files(&from.join(&name), &to.join(name))
    })
}
