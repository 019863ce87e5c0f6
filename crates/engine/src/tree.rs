//! The durable engine: one LSM tree of the `lsm-tree` library, without a write-ahead log.
//!
//! Callers have already written their data to the Raft log, and replay it after a crash. So a write
//! goes to the memtable only, and [`Engine::flush`] writes memtables to tables.
//!
//! **One tree.** Every key is prefixed by the byte of its family, so a batch, a table and an
//! ingestion cover all families at once, and a crash leaves a prefix of the one memtable.
//!
//! **Division of work.** The library provides memtables, tables, manifests and the switch from one
//! version to the next. It has no threads, no write-ahead log and no batches. This module adds:
//!
//! | module | adds |
//! |---|---|
//! | [`options`] | settings of an engine |
//! | `integrity`, `manifest` | integrity check on open |
//! | `batch` | batches: operations in order, range deletes as single deletes |
//! | `super_version` | consistent views of whole batches, read without waiting for the disk |
//! | `snapshot` | snapshots and iterators of one family |
//! | `memtable` | prefix Bloom filters of memtables |
//! | `merging_iter` | forward iteration with cheap seeks |
//! | `flush` | flushes and compactions |
//! | `compaction_picker`, `compaction_strategy` | choice of the next compaction |
//! | `background`, `runtime` | background threads, slowdown and write stalls |
//! | `purge` | release of obsolete memtables and tables in the background |
//! | `table_sync` | incremental syncs of the output of compactions |
//! | `disk_space` | free space, which limits compactions |
//! | `drop_tables` | removal of fully deleted tables without a compaction |
//! | `sparse_compaction` | compaction of mostly deleted tables on a nearly full disk |
//! | `ingest` | atomic ingestion of many pairs |
//! | `compaction_filter` | adapter between Kiva's compaction filters and the library's |
//! | `used_families` | families that certainly have no pairs |
//! | `approximate_size` | size estimates of ranges |
//!
//! **Cost of a write.** One insertion per operation into a skip list, under the memtable lock; no
//! system call. The memtable is sealed between batches, under the same lock, so tables always hold
//! a prefix of the batches.
//!
//! **Locks.** Every flush and compaction installs a new version, and the library syncs its manifest
//! under a lock that its own reads and writes need. Reads and writes here do not take that lock:
//! they use the active memtable and the current super version. Only sealing a memtable needs it,
//! which is left to a background thread.
//!
//! **Failures are final.** A write or flush that failed may have happened or not, so all further
//! writes are rejected while snapshots stay readable. The way out is to open the engine again.

mod approximate_size;
mod background;
mod batch;
mod compaction_filter;
mod compaction_picker;
mod compaction_strategy;
mod disk_space;
mod drop_tables;
mod error;
mod flush;
mod ingest;
mod integrity;
mod manifest;
mod memtable;
mod merging_iter;
pub mod options;
mod purge;
mod runtime;
mod snapshot;
mod sparse_compaction;
mod super_version;
mod table_sync;
mod used_families;

use std::fs::File;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard};

use kiva_base::KeyRange;
use lsm_tree::{AbstractTree, AnyTree, SequenceNumberCounter, Tree};
use memtable::FilteredMemtable;

pub use self::integrity::mirror;
pub use self::options::Options;
use crate::limits::TABLE_BYTES_TARGET;
use crate::{Cf, Engine, EngineError, EngineSnapshot, Health, Size, SortedItems, WriteBatch};

/// LSM engine in a directory. The directory stays locked while a snapshot or iterator is alive.
///
/// Dropping the engine flushes earlier writes as far as possible.
pub struct TreeEngine {
    shared: Arc<Shared>,
    threads: runtime::BackgroundThreads,
}

/// State shared by the handle, its threads, snapshots and iterators.
struct Shared {
    path: PathBuf,
    tree: Tree,
    /// Locked from the first sequence number of a batch until the batch is visible. So batches have
    /// one order, and no batch is half inserted while the lock is held elsewhere. A plain mutex: it
    /// is held for microseconds, and the memtable would serialise writers anyway.
    memtables: Mutex<Memtables>,
    /// Sequence numbers of operations and of the library's versions.
    seqno: SequenceNumberCounter,
    current: super_version::CurrentView,
    used_families: used_families::UsedFamilies,
    background: background::Background,
    purge: purge::PurgeQueue,
    /// Number of compaction threads.
    compaction_threads: usize,
    memtable_bytes: u64,
    free_bytes: fn(&Path) -> Option<u64>,
    /// Aborts running compactions.
    closing: Arc<AtomicBool>,
    /// The version in which sparse tables were last searched.
    last_sparse_version: AtomicU64,
    /// Held for reading by compactions and ingestions, and for writing to keep them out. Flushes
    /// have a lock of the library.
    compaction_lock: RwLock<()>,
    /// The first failure of a write or flush.
    poison: OnceLock<String>,
    /// Dropped last, which unlocks the directory.
    _lock: File,
}

/// The active and the sealed memtables.
struct Memtables {
    /// The active memtable of the tree. Kept here because the library returns it under a lock that
    /// is held during syncs.
    active: Arc<FilteredMemtable>,
    /// Memtables whose tables may not exist yet, newest first.
    sealed: Vec<Arc<FilteredMemtable>>,
}

impl Memtables {
    /// The memtables of a tree whose entries are all in tables.
    fn new(tree: &Tree, memtable_bytes: u64) -> Self {
        Self {
            active: FilteredMemtable::new(tree.active_memtable(), memtable_bytes),
            sealed: Vec::new(),
        }
    }

    /// All memtables, newest first.
    fn newest_first(&self) -> Vec<Arc<FilteredMemtable>> {
        std::iter::once(&self.active).chain(&self.sealed).cloned().collect()
    }
}

impl TreeEngine {
    /// Opens the engine in `path`, or creates one in an empty directory.
    ///
    /// Every file is checked first. Damage, a foreign file, or a directory in use is an error that
    /// names the file and changes nothing.
    pub fn open(path: impl AsRef<Path>, options: Options) -> Result<Self, EngineError> {
        let path = path.as_ref().to_owned();
        let (found, lock) = integrity::check(&path)?;
        let closing = Arc::<AtomicBool>::default();
        // Zero would read the oldest version of the tree.
        let seqno = SequenceNumberCounter::new(1);
        let directory = path.join(integrity::TREE_DIR);
        let adapters = compaction_filter::FilterAdapterFactory::new(
            options.compaction_filter,
            Arc::clone(&closing),
            options
                .bytes_per_sync
                .map(|bytes| table_sync::TableSyncer::new(&directory, bytes, options.threads)),
        );
        let tree = options::config(&directory, options.cache_bytes, &seqno, adapters)
            .open()
            .map_err(|error| error::of(&path, "open", error))?;
        let AnyTree::Standard(tree) = tree else {
            return Err(error::damaged(&directory, "values are stored apart from their keys"));
        };
        if let Some(highest) = tree.get_highest_persisted_seqno() {
            seqno.fetch_max(highest + 1);
        }
        if found == integrity::DirectoryState::New {
            integrity::write_marker(&path)?;
        }
        let memtables = Memtables::new(&tree, options.memtable_bytes);
        let current = super_version::CurrentView::new(&tree, memtables.newest_first(), seqno.get());
        let shared = Arc::new(Shared {
            used_families: used_families::UsedFamilies::load(&current.get()),
            current,
            memtables: Mutex::new(memtables),
            background: background::Background::default(),
            purge: purge::PurgeQueue::default(),
            compaction_threads: options.threads.saturating_sub(1).max(1),
            memtable_bytes: options.memtable_bytes,
            free_bytes: options.free_bytes,
            last_sparse_version: AtomicU64::new(u64::MAX),
            compaction_lock: RwLock::new(()),
            poison: OnceLock::new(),
            _lock: lock,
            path,
            tree,
            seqno,
            closing,
        });
        let threads =
            runtime::BackgroundThreads::start(&shared, options.threads).map_err(|error| {
                error::io_error("start the background threads of", &shared.path, error)
            })?;
        // Resume compactions that were due at the last close.
        shared.publish_version();
        shared.background.request_compactions(shared.compaction_threads);
        Ok(Self { shared, threads })
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    /// Flushes the memtables and then compacts all tables, which passes every pair to the filter.
    /// Takes as long as rewriting the whole tree.
    pub fn compact(&self) -> Result<(), EngineError> {
        let shared = &*self.shared;
        shared.flush()?;
        let _compacting = shared.lock_for_compaction();
        shared
            .tree
            .major_compact(TABLE_BYTES_TARGET, shared.current.seqno())
            .map_err(|error| shared.fail(error::of(&shared.path, "compact tables of", error)))?;
        shared.publish_version();
        shared.purge.purge();
        Ok(())
    }
}

impl Shared {
    fn check_poison(&self) -> Result<(), EngineError> {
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
        let reason = self.poison.get_or_init(|| reason.to_owned());
        tracing::error!(path = %self.path.display(), %reason, "engine stopped: rejecting writes");
        // A compaction that went on would overwrite the manifest that may be the current one on
        // disk.
        self.closing.store(true, Ordering::Relaxed);
        self.background.close();
    }

    fn lock_for_compaction(&self) -> RwLockReadGuard<'_, ()> {
        self.compaction_lock.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    fn lock_memtables(&self) -> Result<MutexGuard<'_, Memtables>, EngineError> {
        let memtables = self.memtables.lock().unwrap_or_else(|poisoned| {
            self.poison("a thread panicked during a write");
            poisoned.into_inner()
        });
        self.check_poison()?;
        Ok(memtables)
    }
}

impl Engine for TreeEngine {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        Arc::new(snapshot::TreeSnapshot::new(&self.shared))
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        batch.check()?;
        let shared = &*self.shared;
        shared.background.wait_until_writable();
        let mut memtables = shared.lock_memtables()?;
        batch::insert(shared, &memtables.active, batch)?;
        shared.current.publish(shared.seqno.get());
        let size = memtables.active.entries.size();
        if size >= shared.memtable_bytes {
            // Normally a background thread seals it; this is the fallback when the thread is late.
            if size >= shared.memtable_bytes.saturating_add(shared.memtable_bytes / 4) {
                shared.seal(&mut memtables);
            }
            shared.background.request_flush();
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.shared.flush()
    }

    fn reclaim_space(&self) -> Result<u64, EngineError> {
        let dropped = drop_tables::drop_deleted(&self.shared)?;
        self.shared.purge.purge();
        let compacted = sparse_compaction::compact_sparse(&self.shared)?;
        self.shared.purge.purge();
        Ok(dropped + compacted)
    }

    fn pause_compactions(&self) -> Box<dyn Send> {
        self.shared.background.pause_compactions();
        Box::new(CompactionPause(Arc::clone(&self.shared)))
    }

    fn ingest(&self, items: &mut dyn SortedItems) -> Result<(), EngineError> {
        self.shared.check_poison()?;
        ingest::ingest(&self.shared, items)
    }

    fn approximate_size(&self, cf: Cf, range: &KeyRange) -> Size {
        self.shared.current.get().size(&snapshot::bounds(cf, range))
    }

    fn health(&self) -> Health {
        if self.shared.poison.get().is_some() {
            Health::Poisoned
        } else if self.shared.background.is_slowdown_due() {
            Health::Slowdown
        } else {
            Health::Good
        }
    }

    fn delayed_write_rate(&self) -> Option<NonZeroU64> {
        self.shared.background.delayed_write_rate()
    }
}

/// Guard that pauses compactions.
struct CompactionPause(Arc<Shared>);

impl Drop for CompactionPause {
    fn drop(&mut self) {
        self.0.background.resume_compactions();
    }
}

impl Drop for TreeEngine {
    fn drop(&mut self) {
        let shared = &*self.shared;
        shared.closing.store(true, Ordering::Relaxed);
        shared.background.close();
        shared.purge.close();
        self.threads.join();
        if let Ok(mut memtables) = shared.lock_memtables() {
            shared.seal(&mut memtables);
            drop(memtables);
            // The error has been logged, and there is no caller to return it to.
            let _ = shared.flush_sealed();
        }
    }
}

impl std::fmt::Debug for TreeEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TreeEngine({})", self.shared.path.display())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::sync::Condvar;

    use bytes::Bytes;

    use super::*;
    use crate::{CompactionFilter, CompactionFilterFactory, FilterDecision};

    /// Filter that counts its pairs and blocks on the first one.
    #[derive(Default)]
    struct Gate {
        state: Mutex<(usize, bool)>,
        changed: Condvar,
    }

    impl Gate {
        fn wait(&self, until: impl Fn(&(usize, bool)) -> bool) -> MutexGuard<'_, (usize, bool)> {
            let state = self.state.lock().expect("no thread panics");
            self.changed.wait_while(state, |state| !until(state)).expect("no thread panics")
        }
    }

    impl CompactionFilterFactory for Gate {
        fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter> {
            Box::new(move |_: Cf, _: &[u8], _: &Bytes| {
                self.state.lock().expect("no thread panics").0 += 1;
                self.changed.notify_all();
                drop(self.wait(|(_, open)| *open));
                FilterDecision::Keep
            })
        }
    }

    #[test]
    fn a_close_aborts_a_running_compaction_and_loses_nothing() {
        let directory = tempfile::tempdir().expect("makes a directory");
        let gate = Arc::new(Gate::default());
        let filter = Some(Arc::clone(&gate) as Arc<dyn CompactionFilterFactory>);
        let options = Options { compaction_filter: filter, ..Options::default() };
        let engine = TreeEngine::open(directory.path(), options).expect("opens");
        for round in 0..10_u8 {
            let mut batch = WriteBatch::new();
            for key in 0..100_u8 {
                batch.put(Cf::Default, &[key], &[round]);
            }
            engine.write(&batch).expect("writes");
            engine.flush().expect("flushes");
        }
        drop(gate.wait(|(shown, _)| *shown == 1));
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, &[100], &[9]);
        engine.write(&batch).expect("writes");
        // As the first line of `drop` does, so that the compaction resumes only after it.
        engine.shared.closing.store(true, Ordering::Relaxed);
        gate.wait(|_| true).1 = true;
        gate.changed.notify_all();
        drop(engine);
        assert_eq!(gate.wait(|_| true).0, 1, "the compaction continued");

        let engine = TreeEngine::open(directory.path(), Options::default()).expect("opens");
        let snapshot = engine.snapshot();
        for key in 0..=100_u8 {
            let value = snapshot.get(Cf::Default, &[key]).expect("reads");
            assert_eq!(value.as_deref(), Some(&[9][..]));
        }
    }

    /// Empty ingestion.
    struct Nothing;

    impl crate::SortedItems for Nothing {
        fn next(&mut self) -> Result<Option<crate::SortedItem>, EngineError> {
            Ok(None)
        }
    }

    thread_local! {
        /// Writes a pair and seals its memtable at the end of the next flush on this thread.
        static LATE: RefCell<Option<Arc<Shared>>> = const { RefCell::new(None) };
    }

    fn write_late(_: &Path) -> Option<u64> {
        if let Some(shared) = LATE.take() {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Default, b"late", b"1");
            let mut memtables = shared.lock_memtables().expect("is alive");
            batch::insert(&shared, &memtables.active, &batch).expect("inserts");
            shared.current.publish(shared.seqno.get());
            shared.seal(&mut memtables);
        }
        None
    }

    #[test]
    fn an_empty_ingestion_keeps_all_memtables() {
        let directory = tempfile::tempdir().expect("makes a directory");
        let options = Options { free_bytes: write_late, ..Options::default() };
        let engine = TreeEngine::open(directory.path(), options).expect("opens");
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, b"early", b"1");
        engine.write(&batch).expect("writes");
        LATE.set(Some(Arc::clone(&engine.shared)));
        engine.ingest(&mut Nothing).expect("an empty ingestion succeeds");
        for key in ["early", "late"] {
            let found = engine.snapshot().get(Cf::Default, key.as_bytes()).expect("reads");
            assert_eq!(found.as_deref(), Some(&b"1"[..]), "{key}");
        }
    }

    /// Opens an engine with one table and without background threads.
    fn with_a_table(directory: &Path) -> TreeEngine {
        let mut engine = TreeEngine::open(directory, Options::default()).expect("opens");
        engine.shared.background.close();
        engine.shared.purge.close();
        engine.threads.join();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, b"key", b"value");
        engine.write(&batch).expect("writes");
        engine.flush().expect("flushes");
        engine
    }

    #[test]
    fn a_reader_does_not_delete_compacted_tables() {
        let directory = tempfile::tempdir().expect("makes a directory");
        let engine = with_a_table(directory.path());
        let tables = directory.path().join(integrity::TREE_DIR).join("tables");
        let count = || std::fs::read_dir(&tables).expect("lists").count();
        let reader = engine.snapshot().iter(Cf::Default, &KeyRange::ALL, crate::Order::Forward);
        engine.compact().expect("compacts");
        drop(reader);
        assert_eq!(count(), 2);
        engine.shared.purge.purge();
        assert_eq!(count(), 1);
    }

    fn failure(kind: std::io::ErrorKind) -> lsm_tree::Error {
        std::io::Error::from(kind).into()
    }

    #[test]
    fn a_compaction_out_of_disk_space_or_quota_is_retried() {
        use std::io::ErrorKind::{Other, QuotaExceeded, StorageFull};
        let directory = tempfile::tempdir().expect("makes a directory");
        let engine = with_a_table(directory.path());
        for kind in [StorageFull, QuotaExceeded] {
            engine.shared.on_compaction_error(failure(kind)).expect("a retry may succeed");
            assert_eq!(engine.health(), Health::Good);
        }
        engine
            .shared
            .on_compaction_error(failure(Other))
            .expect_err("the state on disk is unknown");
        assert_eq!(engine.health(), Health::Poisoned);
    }

    /// The disk can fill up at the last sync of a version switch.
    #[test]
    fn a_manifest_that_only_the_disk_has_is_fatal() {
        let directory = tempfile::tempdir().expect("makes a directory");
        let engine = with_a_table(directory.path());
        let tree = directory.path().join(integrity::TREE_DIR);
        let version = manifest::current_version(&tree).expect("reads");
        assert_eq!(version, engine.shared.tree.current_version().id());
        // State left by the library at that point: the next manifest is written, and `current`
        // names it.
        let manifest = |version| tree.join(format!("v{version}"));
        std::fs::copy(manifest(version), manifest(version + 1)).expect("copies");
        let mut current = std::fs::read(tree.join("current")).expect("reads");
        current[..8].copy_from_slice(&(version + 1).to_le_bytes());
        std::fs::write(tree.join("current"), current).expect("writes");

        let full = failure(std::io::ErrorKind::StorageFull);
        engine
            .shared
            .on_compaction_error(full)
            .expect_err("the next manifest switch would overwrite it");
        assert!(engine.shared.is_closing(), "a running compaction would");
        assert_eq!(engine.health(), Health::Poisoned);
        drop(engine);
        let engine = TreeEngine::open(directory.path(), Options::default()).expect("opens");
        let found = engine.snapshot().get(Cf::Default, b"key").expect("reads");
        assert_eq!(found.as_deref(), Some(&b"value"[..]));
    }
}
