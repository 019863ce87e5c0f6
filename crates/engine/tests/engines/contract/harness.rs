//! Test harness: opens, closes and crashes each kind of engine, with helpers to write and read.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::memory::MemoryEngine;
use kiva_engine::tree::{Options, TreeEngine};
use kiva_engine::{
    Cf, CompactionFilterFactory, Engine, EngineError, EngineSnapshot, Iter, Order, WriteBatch,
};
use tempfile::TempDir;

/// One kind of engine.
pub(crate) trait Harness: Sized {
    /// Opens an empty engine.
    fn open_with(filter: Option<Arc<dyn CompactionFilterFactory>>) -> Self;

    /// The engine behind its public trait.
    fn engine(&self) -> &Arc<dyn Engine>;

    /// Closes the engine cleanly and opens it again.
    fn reopen(self) -> Self;

    /// Crashes the engine, which may lose unflushed batches, and opens it again.
    fn crash(self) -> Self;

    /// Passes every pair to the filter.
    fn compact(&self);

    fn open() -> Self {
        Self::open_with(None)
    }

    fn write(&self, build: impl FnOnce(&mut WriteBatch)) {
        let mut batch = WriteBatch::new();
        build(&mut batch);
        self.engine().write(&batch).expect("writes");
    }

    fn ingest(&self, items: &[(Cf, &str, Option<&str>)]) -> Result<(), EngineError> {
        let mut ingestion = self.engine().begin_ingestion();
        for (cf, key, value) in items {
            ingestion.add(*cf, key.as_bytes(), value.map(str::as_bytes))?;
        }
        ingestion.commit(&[])
    }

    fn put(&self, cf: Cf, key: &str, value: &str) {
        self.write(|batch| batch.put(cf, key.as_bytes(), value.as_bytes()));
    }

    fn get(&self, cf: Cf, key: &str) -> Option<String> {
        get(&*self.engine().snapshot(), cf, key)
    }

    /// All pairs of a family as `key=value`, separated by spaces.
    fn show(&self, cf: Cf) -> String {
        show(&*self.engine().snapshot(), cf, &KeyRange::ALL, Order::Forward)
    }
}

pub(crate) fn get(snapshot: &dyn EngineSnapshot, cf: Cf, key: &str) -> Option<String> {
    let value = snapshot.get(cf, key.as_bytes()).expect("reads")?;
    Some(String::from_utf8(value.to_vec()).expect("values are text"))
}

pub(crate) fn show(
    snapshot: &dyn EngineSnapshot,
    cf: Cf,
    range: &KeyRange,
    order: Order,
) -> String {
    drain(&mut *snapshot.iter(cf, range, order))
}

pub(crate) fn drain(iter: &mut dyn Iter) -> String {
    let mut pairs = Vec::new();
    while let Some((key, value)) = iter.next().expect("iterates") {
        pairs.push(format!("{}={}", key.escape_ascii(), value.escape_ascii()));
    }
    pairs.join(" ")
}

pub(crate) fn range(start: &'static str, end: &'static str) -> KeyRange {
    KeyRange::new(start, end).expect("runs forward")
}

/// One put or delete of an ingestion.
#[derive(Clone)]
pub(crate) struct SortedItem {
    pub(crate) cf: Cf,
    pub(crate) key: Bytes,
    pub(crate) value: Option<Bytes>,
}

/// Opens a durable engine in the newest format.
pub(crate) fn open_tree(path: &Path, options: Options) -> TreeEngine {
    let engine = TreeEngine::open(path, options).expect("opens");
    engine.upgrade_format().expect("upgrades");
    engine
}

/// All pairs of all families.
pub(crate) fn all(snapshot: &dyn EngineSnapshot) -> Vec<(Cf, Bytes, Bytes)> {
    let mut found = Vec::new();
    for cf in Cf::ALL {
        let mut iter = snapshot.iter(cf, &KeyRange::ALL, Order::Forward);
        while let Some((key, value)) = iter.next().expect("iterates") {
            found.push((cf, key, value));
        }
    }
    found
}

/// An incompressible value.
pub(crate) fn noise(seed: u32, size: usize) -> Bytes {
    let next = |number: &u32| Some(number.wrapping_mul(1_664_525).wrapping_add(1_013_904_223));
    let numbers = std::iter::successors(Some(seed.wrapping_mul(2_654_435_769)), next);
    numbers.map(|number| (number >> 24) as u8).take(size).collect()
}

/// Harness of the memory engine. A crash keeps half of the unflushed batches.
pub(crate) struct MemoryHarness {
    memory: MemoryEngine,
    engine: Arc<dyn Engine>,
}

impl MemoryHarness {
    fn new(memory: MemoryEngine) -> Self {
        let engine = Arc::new(memory.clone());
        Self { memory, engine }
    }
}

impl Harness for MemoryHarness {
    fn open_with(filter: Option<Arc<dyn CompactionFilterFactory>>) -> Self {
        Self::new(match filter {
            Some(filter) => MemoryEngine::with_filter(filter),
            None => MemoryEngine::new(),
        })
    }

    fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    fn reopen(self) -> Self {
        Self::new(self.memory.crash(self.memory.unsynced()))
    }

    fn crash(self) -> Self {
        Self::new(self.memory.crash(self.memory.unsynced() / 2))
    }

    fn compact(&self) {
        self.memory.compact().expect("compacts");
    }
}

/// Harness of the durable engine. A crash continues with a copy of the files of the running engine,
/// as after a killed process.
pub(crate) struct TreeHarness<const UPGRADES: bool> {
    directory: TempDir,
    filter: Option<Arc<dyn CompactionFilterFactory>>,
    tree: Arc<TreeEngine>,
    engine: Arc<dyn Engine>,
}

impl<const UPGRADES: bool> TreeHarness<UPGRADES> {
    fn new(directory: TempDir, filter: Option<Arc<dyn CompactionFilterFactory>>) -> Self {
        let options =
            Options { compaction_filter: filter.clone(), threads: 1, ..Options::default() };
        let tree = Arc::new(TreeEngine::open(directory.path(), options).expect("opens"));
        if UPGRADES {
            tree.upgrade_format().expect("upgrades");
        }
        let engine = Arc::clone(&tree) as Arc<dyn Engine>;
        Self { directory, filter, tree, engine }
    }
}

impl<const UPGRADES: bool> Harness for TreeHarness<UPGRADES> {
    fn open_with(filter: Option<Arc<dyn CompactionFilterFactory>>) -> Self {
        Self::new(TempDir::new().expect("makes a directory"), filter)
    }

    fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    fn reopen(self) -> Self {
        let Self { directory, filter, tree, engine } = self;
        drop((tree, engine));
        Self::new(directory, filter)
    }

    fn crash(self) -> Self {
        // Copying takes time while threads of the engine go on. But files named by `current` exist
        // as long as it names them.
        let from = self.directory.path();
        let current = || fs::read(from.join("tree/current")).ok();
        let copy = loop {
            let copy = TempDir::new().expect("makes a directory");
            let before = current();
            copy_directory(from, copy.path());
            if current() == before {
                break copy;
            }
        };
        Self::new(copy, self.filter.clone())
    }

    fn compact(&self) {
        self.tree.compact().expect("compacts");
    }
}

/// Copies a directory in use. Files that disappear meanwhile are not needed.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("lists") {
        let name = entry.expect("lists").file_name();
        let source = from.join(&name);
        let target = to.join(&name);
        if source.is_dir() {
            fs::create_dir(&target).expect("makes a directory");
            copy_directory(&source, &target);
            continue;
        }
        match fs::copy(&source, &target) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            done => drop(done.expect("copies")),
        }
    }
}

/// Ingests items that are in order.
pub(crate) fn ingest(engine: &dyn Engine, items: impl IntoIterator<Item = SortedItem>) {
    replace(engine, &[], items);
}

/// Ingests items in place of some ranges.
pub(crate) fn replace(
    engine: &dyn Engine,
    ranges: &[(Cf, KeyRange)],
    items: impl IntoIterator<Item = SortedItem>,
) {
    let mut ingestion = engine.begin_ingestion();
    for SortedItem { cf, key, value } in items {
        ingestion.add(cf, &key, value.as_deref()).expect("adds");
    }
    ingestion.commit(ranges).expect("ingests");
}
