//! Engine for tests that count its operations, stall it, crash it or watch its calls.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kiva_base::{IgnorePoison, KeyRange, RangeSet};
use kiva_engine::memory::{FailedWrite, MemoryEngine};
use kiva_engine::{
    Cf, Engine, EngineError, EngineSnapshot, Health, Ingestion, Iter, LostRange, Op, Order, Size,
    WriteBatch,
};

/// Memory engine under the control of a test. A clone is another handle to the same engine.
#[derive(Clone, Default)]
pub struct TestEngine {
    /// Engine with the data. Calls that go to it directly are neither counted nor watched.
    pub memory: MemoryEngine,
    controls: Arc<EngineControls>,
    watcher: Option<EngineWatcher>,
    hides_sizes: bool,
}

type EngineWatcher = Arc<dyn Fn(EngineCall<'_>) + Send + Sync>;

/// State that all handles share.
#[derive(Default)]
struct EngineControls {
    operations: AtomicU64,
    /// Number of the operation that fails; zero for none.
    failing_operation: AtomicU64,
    is_stalled: AtomicBool,
    lost: Mutex<Vec<LostRange>>,
    unreadable: Mutex<Option<(Cf, KeyRange)>>,
}

/// Call of a [watched](TestEngine::watched) engine.
pub enum EngineCall<'a> {
    /// A snapshot is about to be taken.
    BeforeSnapshot,
    /// A snapshot was taken.
    AfterSnapshot,
    /// A batch is about to be written.
    BeforeWrite(&'a WriteBatch),
    /// A batch was written, and the writer does not know it yet.
    AfterWrite,
    /// The engine is about to be flushed.
    BeforeFlush,
    /// An ingestion is about to begin.
    BeforeIngestion,
}

impl TestEngine {
    /// Takes control of an engine.
    pub fn new(memory: MemoryEngine) -> Self {
        Self { memory, ..Self::default() }
    }

    /// Makes this handle report its calls. The watcher runs on the caller's thread, so it may delay
    /// the call, or end it with a panic.
    #[must_use]
    pub fn watched(self, watcher: impl Fn(EngineCall<'_>) + Send + Sync + 'static) -> Self {
        Self { watcher: Some(Arc::new(watcher)), ..self }
    }

    /// Makes this handle report empty tables, as if all data were in the memtable.
    #[must_use]
    pub fn without_sizes(self) -> Self {
        Self { hides_sizes: true, ..self }
    }

    /// Returns the number of writes, flushes and ingestions so far.
    pub fn operations(&self) -> u64 {
        self.controls.operations.load(Ordering::SeqCst)
    }

    /// Lets `count` more operations succeed. The next one fails, which poisons the engine.
    pub fn crash_after(&self, count: u64) {
        self.controls.failing_operation.store(self.operations() + count + 1, Ordering::SeqCst);
    }

    /// Begins or ends a write stall. A write during the stall panics: it would block its thread.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.controls.is_stalled.store(is_stalled, Ordering::SeqCst);
    }

    /// Deletes a range, and reports it as lost until a batch deletes it again. Reads do not fail.
    pub fn lose(&self, cf: Cf, range: KeyRange) {
        let mut batch = WriteBatch::new();
        batch.delete_range(cf, &range);
        self.memory.write(&batch).expect("the engine works");
        self.controls.lost.lock().ignore_poison().push(LostRange { cf, range, path: "7".into() });
    }

    /// Lets the reads of some keys fail in later snapshots, without reporting them as lost.
    pub fn set_unreadable(&self, keys: Option<(Cf, KeyRange)>) {
        *self.controls.unreadable.lock().ignore_poison() = keys;
    }

    fn forget_lost(&self, batch: &WriteBatch) {
        let mut all = self.controls.lost.lock().ignore_poison();
        for lost in std::mem::take(&mut *all) {
            let deleted = batch.ops().filter_map(|op| match op {
                Op::DeleteRange { cf, start, end } if cf == lost.cf => {
                    KeyRange::new(start.to_vec(), end.to_vec())
                }
                _ => None,
            });
            let rest = RangeSet::from_iter([lost.range.clone()]).without(&deleted.collect());
            all.extend(
                rest.ranges().iter().map(|it| LostRange { range: it.clone(), ..lost.clone() }),
            );
        }
    }

    fn is_stalled(&self) -> bool {
        self.controls.is_stalled.load(Ordering::SeqCst)
    }

    fn report(&self, call: EngineCall<'_>) {
        if let Some(watcher) = &self.watcher {
            watcher(call);
        }
    }

    /// Counts an operation. Returns true if it is the one that fails.
    fn count_operation(&self) -> bool {
        let number = self.controls.operations.fetch_add(1, Ordering::SeqCst) + 1;
        number == self.controls.failing_operation.load(Ordering::SeqCst)
    }

    fn count_write(&self) {
        if self.count_operation() {
            // The crash decides whether the write survives.
            self.memory.fail_next_write(FailedWrite::Happened);
        }
    }
}

impl Engine for TestEngine {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        self.report(EngineCall::BeforeSnapshot);
        let snapshot = self.memory.snapshot();
        self.report(EngineCall::AfterSnapshot);
        match self.controls.unreadable.lock().ignore_poison().clone() {
            Some((cf, keys)) => Arc::new(DamagedSnapshot { snapshot, cf, keys }),
            None => snapshot,
        }
    }

    fn durable_snapshot(&self) -> Option<Arc<dyn EngineSnapshot>> {
        self.memory.durable_snapshot()
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        assert!(!self.is_stalled(), "a write during a write stall");
        self.report(EngineCall::BeforeWrite(batch));
        self.count_write();
        self.memory.write(batch)?;
        self.forget_lost(batch);
        self.report(EngineCall::AfterWrite);
        Ok(())
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.report(EngineCall::BeforeFlush);
        if self.count_operation() {
            self.memory.fail_next_flush();
        }
        self.memory.flush()
    }

    fn begin_ingestion(&self) -> Box<dyn Ingestion> {
        self.report(EngineCall::BeforeIngestion);
        self.count_write();
        self.memory.begin_ingestion()
    }

    fn approximate_size(&self, cf: Cf, range: &KeyRange) -> Size {
        if self.hides_sizes { Size::default() } else { self.memory.approximate_size(cf, range) }
    }

    fn lost_ranges(&self) -> Vec<LostRange> {
        self.controls.lost.lock().ignore_poison().clone()
    }

    fn health(&self) -> Health {
        if self.is_stalled() { Health::Slowdown } else { self.memory.health() }
    }

    fn write_pressure(&self) -> f64 {
        self.memory.write_pressure()
    }
}

/// Snapshot in which some keys cannot be read.
struct DamagedSnapshot {
    snapshot: Arc<dyn EngineSnapshot>,
    cf: Cf,
    keys: KeyRange,
}

struct FailingIter;

impl EngineSnapshot for DamagedSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if cf == self.cf && self.keys.contains(key) {
            return Err(damage());
        }
        self.snapshot.get(cf, key)
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        if cf == self.cf && self.keys.overlaps(range) {
            return Box::new(FailingIter);
        }
        self.snapshot.iter(cf, range, order)
    }
}

impl Iter for FailingIter {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        Err(damage())
    }
}

fn damage() -> EngineError {
    EngineError::Damaged { path: "7".into(), reason: "a checksum does not match".into() }
}
