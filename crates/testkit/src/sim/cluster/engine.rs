//! Engine of a simulated store: the memory engine, or the LSM tree without its threads.
//!
//! The tree has real files, and sizes so small that a run has several levels and blob files.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, io};

use kiva_base::{KeyRange, RegionId};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::stats::WriteJob;
use kiva_engine::tree::{EngineLoad, Options, TreeEngine, TreeStep};
use kiva_engine::{Cf, CompactionFilterFactory, Engine, EngineError, LostRange};

use crate::sim::SimRng;

/// Bytes of the index, filter and footer of a table, which here has only a few entries.
const TABLE_OVERHEAD_BYTES: u64 = 160;

/// Error number of a device that fails.
const EIO: i32 = 5;

/// Handle to an engine.
#[derive(Clone)]
pub(super) enum SimEngine {
    Memory(MemoryEngine),
    Tree(Arc<TreeEngine>, Arc<TreeDisk>),
}

/// Options of a tree, and the faults of its disk.
pub(super) struct TreeDisk {
    options: Options,
    /// Number of the next reads that fail.
    failing_reads: AtomicU64,
    has_failed_reads: AtomicBool,
    /// False if no bit has flipped since all files were last found intact.
    may_be_damaged: AtomicBool,
}

/// Bit in a file of a tree.
pub(super) struct FileBit(PathBuf, usize);

impl FileBit {
    pub(super) fn flip(&self) {
        let Self(path, position) = self;
        let mut bytes = fs::read(path).expect("reads a file of the engine");
        bytes[position / 8] ^= 1 << (position % 8);
        fs::write(path, bytes).expect("writes a file of the engine");
    }
}

impl TreeDisk {
    fn read(&self) -> io::Result<()> {
        let Some(left) = self.failing_reads.load(Relaxed).checked_sub(1) else { return Ok(()) };
        self.failing_reads.store(left, Relaxed);
        self.has_failed_reads.store(true, Relaxed);
        Err(io::Error::from_raw_os_error(EIO))
    }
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
        let directory = new_directory(original);
        let path = directory.path().to_owned();
        // The hook lives as long as any reader of the files.
        let hook = move |_, _: &Path| {
            let _kept = &directory;
            Ok(())
        };
        let disk = Arc::new(TreeDisk {
            options: options.clone(),
            failing_reads: 0.into(),
            has_failed_reads: false.into(),
            may_be_damaged: original.is_some().into(),
        });
        let reader = disk.clone();
        let hooked = Options {
            io_hook: Some(Arc::new(hook)),
            read_hook: Some(Arc::new(move || reader.read())),
            ..options
        };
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
                Self::open_tree(Some(engine.path()), disk.options.clone())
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
            _ => engine.reclaim_space().map(drop),
        };
        // Such a request fails, and the engine goes on.
        done.or_else(|error| if error.is_unreadable() { Ok(()) } else { Err(error) })
    }

    /// Draws a bit to flip, in a file with data of clients.
    pub(super) fn draw_bit(&self, rng: &mut SimRng) -> Option<FileBit> {
        let Self::Tree(tree, disk) = self else { return None };
        let path = rng.choose(&tree.client_files())?.clone();
        let size = path.metadata().expect("finds a file of the engine").len();
        disk.may_be_damaged.store(true, Relaxed);
        Some(FileBit(path, rng.index(8 * size as usize)))
    }

    /// Returns the ranges that are lost or about to be, without letting the engine know.
    pub(super) fn unreadable_ranges(&self) -> Vec<LostRange> {
        let Self::Tree(tree, disk) = self else { return Vec::new() };
        if !disk.may_be_damaged.load(Relaxed) {
            return Vec::new();
        }
        let directory = new_directory(Some(tree.path()));
        let copy = TreeEngine::open_for_salvage(directory.path(), disk.options.clone())
            .expect("the engine opens");
        let lost = copy.verify(&mut |_| ()).expect("reads the files");
        disk.may_be_damaged.store(!lost.is_empty() || copy.stats().damaged_files > 0, Relaxed);
        lost
    }

    /// Lets this many reads of files fail. Returns the number that were still to fail.
    pub(super) fn fail_reads(&self, count: u64) -> u64 {
        let Self::Tree(_, disk) = self else { return 0 };
        disk.failing_reads.swap(count, Relaxed)
    }

    pub(super) fn has_failed_reads(&self) -> bool {
        matches!(self, Self::Tree(_, disk) if disk.has_failed_reads.load(Relaxed))
    }

    /// Runs a check, whose reads do not fail in this way.
    pub(super) fn inspect<T>(&self, check: impl FnOnce() -> T) -> T {
        let failing = self.fail_reads(0);
        let result = check();
        self.fail_reads(failing);
        result
    }

    /// Reads all files. Returns true if no key of these ranges is lost, or about to be.
    pub(super) fn is_whole(&self, ranges: &[(KeyRange, RegionId)]) -> bool {
        let lost = self.tree().map(|tree| tree.verify(&mut |_| ()).expect("reads the files"));
        let has_keys = |lost: &LostRange| ranges.iter().any(|(it, _)| it.overlaps(&lost.range));
        !lost.iter().flatten().any(has_keys)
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
