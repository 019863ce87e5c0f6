//! The durable engine: a leveled LSM tree with value separation, and without a write-ahead log.
//!
//! Callers have already written their data to the Raft log, and replay it after a crash. So a write
//! goes to the memtable only, and [`Engine::flush`] writes memtables to tables.
//!
//! Every key is prefixed by the byte of its family. Families have levels of their own, and share
//! the memtable and the manifest: a batch, a flush and an ingestion are atomic over all of them.
//!
//! | module | content |
//! |---|---|
//! | `format` | frames, blocks, filters, tables, the manifest, and the legacy format |
//! | `files` | files: reading, caching, writing, deleting |
//! | `version` | the set of tables and its edits |
//! | `read` | snapshots, cursors and their merge |
//! | `write` | memtables, flushes and ingestions |
//! | `compaction` | choice and execution of compactions, garbage collection of files |
//! | `damage` | quarantine of damaged files, the scrub, and salvage |
//! | `background` | threads, pacing, write stalls, and maintenance |
//! | `recovery` | opening |
//!
//! **Failures are final.** A write or flush that failed may have happened or not, so all further
//! writes are rejected while snapshots stay readable. The way out is to open the engine again.

mod background;
mod compaction;
mod damage;
mod error;
mod files;
mod format;
#[doc(hidden)]
pub mod fuzzing;
pub mod options;
mod read;
mod recovery;
mod sharded;
mod span;
mod version;
mod write;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use kiva_base::{ClusterVersion, Feature, IgnorePoison, KeyRange};

use self::background::runtime;
pub use self::background::stepped::TreeStep;
pub use self::compaction::dead_data::EngineLoad;
use self::compaction::dead_data::hidden_and_expired;
use self::compaction::picker::CompactionBacklog;
use self::damage::scrub::Scrub;
use self::error::{Result, io_error};
pub use self::files::output::RegionEnds;
use self::files::purge;
use self::files::{FileStore, TABLES_DIR};
use self::format::manifest::ManifestWriter;
pub use self::options::{Compression, Options, ReadHook};
use self::read::snapshot::TreeSnapshot;
use self::read::super_version::{CurrentView, SuperVersion};
pub use self::recovery::integrity::mirror;
use self::recovery::{Tolerance, integrity};
use self::span::KeySpan;
use self::version::version_set::VersionSet;
use self::version::{L0, TreeFormat, TreeVersion, VersionBuilder};
use self::version::{approximate_size, excise};
use self::write::ingest;
use self::write::memtable::Memtable;
use crate::stats::EngineStats;
use crate::{
    Cf, Engine, EngineError, EngineSnapshot, Health, Ingestion, LostRange, ReclaimEffort, Size,
    WriteBatch,
};

/// Position of an operation in the order of all writes.
pub(crate) type SeqNo = u64;

/// LSM engine in a directory. The directory stays locked while a snapshot or iterator is alive.
///
/// Dropping the engine flushes earlier writes as far as possible.
pub struct TreeEngine {
    shared: Arc<Shared>,
    threads: runtime::BackgroundThreads,
}

/// State shared by the handle and its threads. Locks are taken in the order of the fields; readers
/// and writers need none of the first five, which are held while the disk works.
pub(crate) struct Shared {
    /// Held while runs are added, which keeps them in order.
    flush_lock: Mutex<()>,
    /// Held while damaged files are searched, retried and replaced.
    repair_lock: Mutex<()>,
    /// Held for reading by compactions, and for writing to keep them out.
    compaction_lock: RwLock<()>,
    versions: Mutex<VersionSet>,
    manifest: Mutex<ManifestWriter>,
    writers: write::WritePipeline,
    views: CurrentView,
    background: background::Background,
    purge: purge::PurgeQueue,
    path: PathBuf,
    store: Arc<FileStore>,
    region_ends: OnceLock<RegionEnds>,
    /// Number of finished compactions.
    compactions: AtomicU64,
    /// The generation in which sparse tables were last searched.
    reclaimed_generation: AtomicU64,
    scrub: Mutex<Scrub>,
    scrubbed_bytes: AtomicU64,
    /// The first failure of a write or flush.
    poison: OnceLock<String>,
}

impl TreeEngine {
    /// Opens the engine in `path`, or creates one in an empty directory. A new one writes the
    /// oldest format until [`Engine::upgrade_format`] is called.
    ///
    /// Damage, a foreign file, or a directory in use is an error that names the file and changes
    /// nothing.
    pub fn open(path: impl AsRef<Path>, options: Options) -> Result<Self> {
        let tolerance = Tolerance::of(&options);
        let mut engine = Self::open_without_threads(path.as_ref(), options, false, tolerance)?;
        let started = engine.threads.start(&engine.shared);
        started.map_err(|error| io_error("start the threads of", engine.path(), error))?;
        Ok(engine)
    }

    fn open_without_threads(
        path: &Path,
        options: Options,
        is_stepped: bool,
        tolerance: Tolerance,
    ) -> Result<Self> {
        let path = path.to_owned();
        let (found, directory_lock) = integrity::check(&path, tolerance)?;
        let store =
            FileStore::new(path.join(integrity::TREE_DIR), options, directory_lock, is_stepped);
        let (version, number, marked) = match found {
            Some(found) => {
                let mut version = found.tables.open(&store)?;
                if version.format != TreeFormat::Legacy {
                    version.format = version.format.max(found.format);
                }
                for error in &found.damage {
                    store.reports.on_error(error);
                }
                for file in version.unreadable.files() {
                    store.reports.check_again(*file);
                }
                recovery::remove_unlisted(&store, &version, &found.manifest.path)?;
                (version, found.manifest.number, Some(found.format))
            }
            None => (TreeVersion::new(TreeFormat::Legacy), 0, None),
        };
        let shared = Arc::new(Shared::new(path, store, version, number));
        match marked {
            None => shared.create()?,
            // An upgrade may have been interrupted.
            Some(format) => shared.upgrade_format(format)?,
        }
        shared.announce(&shared.versions.lock().ignore_poison(), 0);
        Ok(Self { shared, threads: Default::default() })
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    /// Makes compactions cut their tables at regions. Only the first call counts.
    pub fn set_region_ends(&self, region_ends: RegionEnds) {
        self.shared.region_ends.get_or_init(|| region_ends);
    }

    /// Flushes the memtables and then compacts all tables, which passes every pair to the filter.
    /// Takes as long as rewriting the whole tree.
    pub fn compact(&self) -> Result<()> {
        self.shared.flush()?;
        self.shared.compact_all()
    }

    /// Waits until no compaction is running or due, and obsolete files without a reader are gone.
    pub fn wait_for_compactions(&self) {
        assert!(!self.shared.store.is_stepped, "no thread would run them");
        self.shared.background.wait_until_idle();
        self.shared.purge.purge();
    }
}

impl Shared {
    fn new(path: PathBuf, store: Arc<FileStore>, version: TreeVersion, manifest: u64) -> Self {
        let legacy = version.tables().filter_map(|(_, table)| table.file.legacy.as_ref());
        // Only legacy tables store sequence numbers, and new entries must be above them. Zero
        // stands for all tables in a read.
        let seqno = legacy.map(|table| table.highest_seqno()).max().unwrap_or(0) + 1;
        let versions = VersionSet::new(version);
        let active = Memtable::new(0, &store.options);
        let memtables = vec![active.clone()];
        let version = versions.current.clone();
        Self {
            flush_lock: Mutex::default(),
            compaction_lock: RwLock::default(),
            repair_lock: Mutex::default(),
            versions: versions.into(),
            manifest: ManifestWriter::new(store.clone(), manifest).into(),
            writers: write::WritePipeline::new(active, seqno),
            views: CurrentView::new(
                SuperVersion {
                    memtables,
                    version,
                    store: store.clone(),
                    is_replaced: false.into(),
                },
                seqno,
            ),
            background: background::Background::new(store.options.memtable_bytes),
            purge: purge::PurgeQueue::default(),
            path,
            store,
            region_ends: OnceLock::new(),
            compactions: AtomicU64::new(0),
            reclaimed_generation: AtomicU64::new(0),
            scrub: Mutex::default(),
            scrubbed_bytes: AtomicU64::new(0),
            poison: OnceLock::new(),
        }
    }

    /// Writes the files of an empty tree.
    fn create(&self) -> Result<()> {
        let tables = self.store.directory.join(TABLES_DIR);
        self.store.io("make", &tables, || std::fs::create_dir_all(&tables))?;
        let empty = VersionBuilder::new(&TreeVersion::new(TreeFormat::Legacy));
        self.commit(&mut self.versions.lock().ignore_poison(), empty, 0)?;
        integrity::write_marker(&self.path, TreeFormat::Legacy)
    }

    /// Switches to a later format. No table is rewritten.
    fn upgrade_format(&self, format: TreeFormat) -> Result<()> {
        if self.views.current().version.format >= format {
            return Ok(());
        }
        let _exclusive = (self.flush_lock.lock().ignore_poison(), self.stop_compactions());
        let mut versions = self.versions.lock().ignore_poison();
        let next = match versions.current.format {
            current if current >= format => return Ok(()),
            TreeFormat::Legacy => with_levels_per_family(&versions.current, format),
            _ => VersionBuilder::new(&TreeVersion { format, ..(*versions.current).clone() }),
        };
        // First, so that an older binary says that the data is newer instead of damaged.
        integrity::write_marker(&self.path, format)?;
        self.commit(&mut versions, next, 0)
    }

    /// Makes a version durable, and then visible. With `flushed_bytes` it replaces the oldest
    /// memtable. After an error nothing has changed, or the engine is poisoned.
    fn commit(
        &self,
        versions: &mut VersionSet,
        next: VersionBuilder,
        flushed_bytes: u64,
    ) -> Result<()> {
        self.check_poison()?;
        let _guard = runtime::PoisonOnPanic(self);
        let mut manifest = self.manifest.lock().ignore_poison();
        let prepared = manifest.prepare(&next, &|id| versions.usage.get(id).is_some())?;
        // Before the commit: after its failure the manifest may list these files, and a restart
        // would miss them if they were deleted.
        for (file, _) in next.edit.added.iter().flat_map(|(_, table)| table.files()) {
            file.guard.set_obsolete(false);
        }
        manifest.commit(prepared).map_err(|error| self.fail(error))?;
        if next.edit.changes_lost {
            self.store.quarantine(&next.version.lost);
        }
        versions.install(next);
        // Tables and memtable change places in one step, so that a reader has the flushed entries
        // in either.
        self.purge.push(self.views.update(|view| {
            view.version = versions.current.clone();
            view.memtables.pop_if(|_| flushed_bytes > 0);
        }));
        self.announce(versions, flushed_bytes);
        Ok(())
    }

    /// Updates all that depends on the current version.
    fn announce(&self, versions: &VersionSet, flushed_bytes: u64) {
        let store = &self.store;
        let usage = &versions.usage;
        let reserved = store.legacy_cache.reserved(usage.legacy_bytes);
        if store.reserved_cache.swap(reserved, Ordering::Relaxed) != reserved {
            store.cache.set_capacity(store.options.cache_bytes - reserved);
        }
        let backlog = CompactionBacklog::of(versions, &store.options);
        let mut stats = EngineStats {
            l0_runs: versions.current.l0_runs(),
            blob_files: usage.blob_files,
            blob_bytes: usage.blob_bytes,
            garbage_bytes: usage.garbage_bytes,
            file_bytes: usage.bytes,
            debt_bytes: backlog.debt_bytes,
            ..EngineStats::default()
        };
        for (height, run) in versions.current.families.iter().flat_map(|levels| &levels.0) {
            let level = &mut stats.levels[L0.saturating_sub(*height) as usize];
            level.tables += run.count as u64;
            level.bytes += run.totals.data_bytes();
        }
        self.background.on_version(stats, backlog, flushed_bytes);
    }

    fn stats(&self) -> EngineStats {
        let store = &self.store;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let [hidden_bytes, expired_bytes] =
            hidden_and_expired(&self.views.current().version, store.options.now());
        EngineStats {
            hidden_bytes,
            expired_bytes,
            written_bytes: store.written.each_ref().map(read),
            compactions: read(&self.compactions),
            flush_trigger_bytes: store.options.memtable_bytes,
            cache_bytes: store.cache.weight() + store.legacy_cache.reserved(0),
            cache_hits: store.reads.iter().map(|it| read(&it.cache_hits)).sum(),
            cache_misses: store.reads.iter().map(|it| read(&it.cache_misses)).sum(),
            data_blocks_read: store.reads.iter().map(|it| read(&it.data_blocks)).sum(),
            scrubbed_bytes: read(&self.scrubbed_bytes),
            damaged_files: store.reports.damaged_total(),
            // Without a quarantine nothing tells when a file is readable again.
            unreadable_files: store.reports.damaged_files().len() as u64
                * u64::from(self.quarantines_damage()),
            ..self.background.stats()
        }
    }

    /// Fails once the engine closes. It waits for its threads, and loses nothing if their work is
    /// left undone.
    fn check_open(&self) -> Result<()> {
        if self.background.is_closed() {
            return Err(io_error("compact", &self.path, std::io::ErrorKind::Interrupted.into()));
        }
        Ok(())
    }

    fn check_poison(&self) -> Result<()> {
        match self.poison.get() {
            Some(reason) => Err(EngineError::Poisoned { reason: reason.clone() }),
            None => Ok(()),
        }
    }

    /// Poisons the engine with the first failure, and returns the error.
    fn fail(&self, error: EngineError) -> EngineError {
        self.poison(&error.to_string());
        error
    }

    fn poison(&self, reason: &str) {
        if self.poison.set(reason.to_owned()).is_ok() {
            let path = self.path.display();
            tracing::error!(%path, %reason, "engine stopped: rejecting writes");
        }
        self.background.close();
        self.writers.abort();
    }
}

/// Returns the edit that gives each family of a legacy tree its own levels.
fn with_levels_per_family(legacy: &TreeVersion, format: TreeFormat) -> VersionBuilder {
    let mut next = VersionBuilder::new(&TreeVersion::new(format));
    let families = Cf::ALL.map(|cf| KeySpan::of(cf, &KeyRange::ALL));
    for (height, table) in legacy.tables() {
        next.edit.removed.push((height, table.clone()));
        // A legacy table may have several families. Each gets a table with its part of the file.
        for part in families.iter().filter_map(|family| excise::narrow(table, family)) {
            next.insert(height, part);
        }
    }
    next
}

impl Engine for TreeEngine {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        Arc::new(TreeSnapshot::new(&self.shared.views))
    }

    fn durable_snapshot(&self) -> Option<Arc<dyn EngineSnapshot>> {
        Some(Arc::new(TreeSnapshot::of_tables(&self.shared.views)))
    }

    fn write(&self, batch: &WriteBatch) -> Result<()> {
        self.shared.write(batch)
    }

    fn flush(&self) -> Result<()> {
        self.shared.flush()
    }

    fn reclaim_space(&self, effort: ReclaimEffort) -> Result<u64> {
        self.shared.reclaim_space(effort)
    }

    fn begin_ingestion(&self) -> Box<dyn Ingestion> {
        Box::new(ingest::TreeIngestion::new(&self.shared))
    }

    fn compact_range(&self, cf: Cf, range: &KeyRange) -> Result<Option<KeyRange>> {
        let rest = self.shared.compact_on_request(&KeySpan::of(cf, range))?;
        Ok(rest.and_then(|span| span.to_range()).map(|(_, range)| range))
    }

    fn lost_ranges(&self) -> Vec<LostRange> {
        self.shared.describe_lost(&self.shared.views.current().version)
    }

    fn accept_loss(&self, lost: &[LostRange]) -> Result<()> {
        self.shared
            .accept_loss(&Vec::from_iter(lost.iter().map(|it| KeySpan::of(it.cf, &it.range))))
    }

    fn upgrade_format_for(&self, version: ClusterVersion) -> Result<()> {
        self.shared.upgrade_format(if version.allows(Feature::TableStats) {
            TreeFormat::Current
        } else if version.allows(Feature::ValueSeparation) {
            TreeFormat::Separated
        } else {
            TreeFormat::Legacy
        })
    }

    fn approximate_size(&self, cf: Cf, range: &KeyRange) -> Size {
        let view = self.shared.views.current();
        let span = KeySpan::of(cf, range);
        approximate_size::approximate(view.version.levels_of(&span.start), &span)
    }

    fn health(&self) -> Health {
        if self.shared.poison.get().is_some() {
            Health::Poisoned
        } else if self.shared.background.is_stalled() {
            Health::Slowdown
        } else {
            Health::Good
        }
    }

    fn write_pressure(&self) -> f64 {
        self.shared.background.write_pressure()
    }

    fn stats(&self) -> EngineStats {
        self.shared.stats()
    }
}

impl Drop for TreeEngine {
    fn drop(&mut self) {
        self.shared.background.close();
        self.shared.purge.close();
        self.shared.store.reports.close();
        self.threads.join();
        // The error has been logged, and there is no caller to return it to.
        let _ = self.shared.flush();
    }
}

impl std::fmt::Debug for TreeEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TreeEngine({})", self.shared.path.display())
    }
}
