//! The durable engine without threads. A test decides when compactions start and end, and so which
//! levels they meet.

mod dead_entries;
mod excision;
mod merge;
mod model;
mod quarantine;
mod space;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::tree::{Options, TreeEngine, TreeStep};
use kiva_engine::{
    Cf, CompactionFilter, CompactionFilterFactory, Engine, FilterDecision, Order, WriteBatch,
};
use tempfile::TempDir;

use crate::contract::harness::{SortedItem, noise, replace};

/// Start of the values that [`Expiry`] removes.
const EXPIRED: &[u8] = b"expired";

/// Filter that removes expired values.
struct Expiry {
    header_len: Option<usize>,
}

impl CompactionFilterFactory for Expiry {
    fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter> {
        Box::new(|_: Cf, _: &[u8], value: &Bytes| {
            if value.starts_with(EXPIRED) { FilterDecision::Remove } else { FilterDecision::Keep }
        })
    }

    fn header_len(&self, _: Cf) -> Option<usize> {
        self.header_len
    }
}

/// Returns options for tables of 64 KiB, with [`Expiry`] as the filter.
fn options() -> Options {
    Options {
        memtable_bytes: 4 << 20,
        table_bytes: 1 << 20,
        compaction_filter: Some(Arc::new(Expiry { header_len: Some(EXPIRED.len()) })),
        ..Options::default()
    }
}

fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn key_range(numbers: Range<u32>) -> KeyRange {
    KeyRange::new(key(numbers.start), key(numbers.end)).expect("runs forward")
}

/// Returns pairs with incompressible values of this size.
fn pairs(numbers: impl IntoIterator<Item = u32>, size: usize) -> Vec<(u32, Bytes)> {
    numbers.into_iter().map(|number| (number, noise(number, size))).collect()
}

fn put_all(batch: &mut WriteBatch, cf: Cf, pairs: &[(u32, Bytes)]) {
    for (number, value) in pairs {
        batch.put(cf, &key(*number), value);
    }
}

fn expired(size: usize) -> Bytes {
    [EXPIRED, &noise(0, size)].concat().into()
}

/// Engine with numbers as the keys of its default family.
struct SteppedTree {
    engine: TreeEngine,
    directory: TempDir,
}

impl SteppedTree {
    fn new(options: Options) -> Self {
        let tree = Self::legacy(options);
        tree.engine.upgrade_format().expect("upgrades");
        tree
    }

    fn legacy(options: Options) -> Self {
        Self::open(TempDir::new().expect("makes a directory"), options)
    }

    fn open(directory: TempDir, options: Options) -> Self {
        let engine = TreeEngine::open_stepped(directory.path(), options).expect("opens");
        Self { engine, directory }
    }

    fn close(self) -> TempDir {
        self.directory
    }

    fn write(&self, build: impl FnOnce(&mut WriteBatch)) {
        let mut batch = WriteBatch::new();
        build(&mut batch);
        self.engine.write(&batch).expect("writes");
    }

    /// Writes a batch to a run of its own.
    fn flush(&self, build: impl FnOnce(&mut WriteBatch)) {
        self.write(build);
        self.engine.flush().expect("flushes");
    }

    /// Ingests pairs in place of a range, which may be empty.
    fn replace(&self, numbers: Range<u32>, pairs: &[(u32, Bytes)]) {
        let item = |(number, value): &(u32, Bytes)| SortedItem {
            cf: Cf::Default,
            key: key(*number),
            value: Some(value.clone()),
        };
        replace(&self.engine, &[(Cf::Default, key_range(numbers))], pairs.iter().map(item));
    }

    fn ingest(&self, pairs: &[(u32, Bytes)]) {
        self.replace(0..0, pairs);
    }

    fn step(&self, step: TreeStep) {
        self.engine.step(step).expect("runs");
    }

    /// Runs the most urgent compaction, which must exist.
    #[track_caller]
    fn compact_once(&self) {
        let before = self.engine.stats().compactions;
        self.step(TreeStep::StartCompaction);
        self.step(TreeStep::FinishCompaction(0));
        assert_eq!(self.engine.stats().compactions, before + 1, "no compaction is due");
    }

    fn settle(&self) {
        self.engine.settle().expect("runs");
    }

    fn get(&self, number: u32) -> Option<Bytes> {
        self.engine.snapshot().get(Cf::Default, &key(number)).expect("reads")
    }

    fn scan(&self) -> Vec<(u32, Bytes)> {
        let mut pairs = self.engine.snapshot().iter(Cf::Default, &KeyRange::ALL, Order::Forward);
        let number = |key: Bytes| u32::from_be_bytes(key[..].try_into().expect("has four bytes"));
        let pairs = std::iter::from_fn(|| pairs.next().expect("iterates"));
        pairs.map(|(key, value)| (number(key), value)).collect()
    }

    fn numbers(&self) -> Vec<u32> {
        self.scan().into_iter().map(|(number, _)| number).collect()
    }
}
