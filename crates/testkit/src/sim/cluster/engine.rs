//! Engine of a simulated store: the memory engine, or the LSM tree without its threads.
//!
//! The tree has real files, and sizes so small that a run has several levels and blob files.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use kiva_engine::memory::MemoryEngine;
use kiva_engine::stats::WriteJob;
use kiva_engine::tree::{Options, TreeEngine, TreeStep};
use kiva_engine::{CompactionFilterFactory, Engine, EngineError};

use crate::sim::SimRng;

/// Handle to an engine.
#[derive(Clone)]
pub(super) enum SimEngine {
    Memory(MemoryEngine),
    Tree(Arc<TreeEngine>, Options),
}

impl SimEngine {
    /// Creates an empty engine: a tree if there are options for one.
    pub(super) fn new(tree: Option<&Options>, filter: Arc<dyn CompactionFilterFactory>) -> Self {
        match tree {
            None => Self::Memory(MemoryEngine::with_filter(filter)),
            Some(it) => {
                Self::open_tree(None, Options { compaction_filter: Some(filter), ..it.clone() })
            }
        }
    }

    /// Opens a tree in a new directory, which may start as a copy.
    fn open_tree(original: Option<&Path>, options: Options) -> Self {
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let directory = directory.expect("makes a directory");
        let path = directory.path().to_owned();
        original.inspect(|it| copy_files(it, &path).expect("copies the engine"));
        // The hook lives as long as any reader of the files.
        let hook = move |_, _: &Path| {
            let _kept = &directory;
            Ok(())
        };
        let hooked = Options { io_hook: Some(Arc::new(hook)), ..options.clone() };
        let tree = TreeEngine::open_stepped(&path, hooked).expect("the engine opens");
        tree.upgrade_format().expect("the engine upgrades");
        Self::Tree(Arc::new(tree), options)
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
            Self::Tree(engine, options) => {
                engine.abort();
                Self::open_tree(Some(engine.path()), options.clone())
            }
        }
    }

    /// Passes pairs to the compaction filter: of a tree rarely, to let its levels grow.
    pub(super) fn compact(&self, rng: &mut SimRng) -> Result<(), EngineError> {
        match self {
            Self::Memory(engine) => engine.compact(),
            Self::Tree(engine, _) if rng.index(8) == 0 => engine.compact(),
            Self::Tree(engine, _) => engine.reclaim_space().map(drop),
        }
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
