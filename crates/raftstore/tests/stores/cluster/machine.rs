//! Simulated machine of a store: its disks and engine, with crashes at chosen operations.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::memory::{FailedWrite, MemoryEngine};
use kiva_engine::{
    Cf, Engine, EngineError, EngineSnapshot, Health, Ingestion, Iter, Order, Size, WriteBatch,
};
use kiva_raftlog::disk::MemoryDisk;

/// Disks and engine of a store, which survive its process. A clone is another handle.
#[derive(Clone, Default)]
pub(crate) struct Machine {
    pub(crate) engine: CountingEngine,
    /// Disk of the log.
    pub(crate) disk: MemoryDisk,
    /// Disk of received snapshots.
    pub(crate) snapshots: MemoryDisk,
}

/// Part of a machine in which a crash can happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MachinePart {
    /// Disk of the log.
    Log,
    /// Disk of received snapshots.
    Snapshots,
    /// Engine.
    Engine,
}

impl MachinePart {
    pub(crate) const ALL: [Self; 3] = [Self::Log, Self::Snapshots, Self::Engine];
}

impl Machine {
    /// Returns the number of operations of a part since the machine was created or recovered.
    pub(crate) fn operations(&self, part: MachinePart) -> u64 {
        match part {
            MachinePart::Log => self.disk.operations(),
            MachinePart::Snapshots => self.snapshots.operations(),
            MachinePart::Engine => self.engine.count.done.load(Ordering::SeqCst),
        }
    }

    /// Schedules a crash after `count` more operations of a part.
    pub(crate) fn crash_after(&self, part: MachinePart, count: u64) {
        match part {
            MachinePart::Log => self.disk.crash_after(count),
            MachinePart::Snapshots => self.snapshots.crash_after(count),
            MachinePart::Engine => {
                let last = self.operations(part) + count + 1;
                self.engine.count.last.store(last, Ordering::SeqCst);
            }
        }
    }

    pub(crate) fn is_dead(&self) -> bool {
        let is_engine_dead = self.engine.health() == Health::Poisoned;
        is_engine_dead || self.disk.is_crashed() || self.snapshots.is_crashed()
    }

    /// Crashes the machine and returns the recovered one. `draw` selects the surviving data, as for
    /// [`MemoryDisk::crash`].
    pub(crate) fn crash(&self, draw: &mut dyn FnMut(usize) -> usize) -> Self {
        let survivors = draw(self.engine.memory.unsynced() + 1);
        let engine =
            CountingEngine { memory: self.engine.memory.crash(survivors), ..Default::default() };
        Self { engine, disk: self.disk.crash(draw), snapshots: self.snapshots.crash(draw) }
    }
}

/// In-memory engine that counts its operations.
#[derive(Clone, Default)]
pub(crate) struct CountingEngine {
    pub(crate) memory: MemoryEngine,
    count: Arc<OperationCount>,
}

#[derive(Default)]
struct OperationCount {
    done: AtomicU64,
    /// Number of the operation that fails; zero for none.
    last: AtomicU64,
}

impl CountingEngine {
    /// Returns whether this operation is the failing one.
    fn is_last(&self) -> bool {
        let number = self.count.done.fetch_add(1, Ordering::SeqCst) + 1;
        number == self.count.last.load(Ordering::SeqCst)
    }

    fn begin_write(&self) {
        if self.is_last() {
            // The crash decides whether the write survives.
            self.memory.fail_next_write(FailedWrite::Happened);
        }
    }
}

impl Engine for CountingEngine {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        self.memory.snapshot()
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.begin_write();
        self.memory.write(batch)
    }

    fn flush(&self) -> Result<(), EngineError> {
        if self.is_last() {
            self.memory.fail_next_flush();
        }
        self.memory.flush()
    }

    fn begin_ingestion(&self) -> Box<dyn Ingestion> {
        self.begin_write();
        self.memory.begin_ingestion()
    }

    fn approximate_size(&self, cf: Cf, range: &KeyRange) -> Size {
        self.memory.approximate_size(cf, range)
    }

    fn health(&self) -> Health {
        self.memory.health()
    }
}

/// Call of an [`ObservedEngine`].
pub(crate) enum EngineCall<'a> {
    /// Before a snapshot is taken.
    BeforeSnapshot,
    /// After a snapshot was taken.
    AfterSnapshot,
    /// Write of a batch.
    Write(&'a WriteBatch),
}

/// Engine that reports its calls to a test. Its tables are always empty, as if all data were in the
/// memtable.
pub(crate) struct ObservedEngine<F> {
    pub(crate) engine: CountingEngine,
    pub(crate) watch: F,
}

impl<F: Fn(EngineCall<'_>) + Send + Sync> Engine for ObservedEngine<F> {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        (self.watch)(EngineCall::BeforeSnapshot);
        let snapshot = self.engine.snapshot();
        (self.watch)(EngineCall::AfterSnapshot);
        snapshot
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        (self.watch)(EngineCall::Write(batch));
        self.engine.write(batch)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.engine.flush()
    }

    fn begin_ingestion(&self) -> Box<dyn Ingestion> {
        self.engine.begin_ingestion()
    }

    fn approximate_size(&self, _: Cf, _: &KeyRange) -> Size {
        Size::default()
    }

    fn health(&self) -> Health {
        self.engine.health()
    }
}

/// Engine snapshot whose reads fail.
pub(crate) struct UnreadableSnapshot;

impl EngineSnapshot for UnreadableSnapshot {
    fn get(&self, _: Cf, _: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Err(EngineError::Malformed("a block"))
    }

    fn iter(&self, _: Cf, _: &KeyRange, _: Order) -> Box<dyn Iter> {
        Box::new(Self)
    }
}

impl Iter for UnreadableSnapshot {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        Err(EngineError::Malformed("a block"))
    }
}
