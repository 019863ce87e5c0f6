//! Machine of a store: its disks and engine, with crashes at chosen operations.

use kiva_engine::{Engine, Health};
use kiva_raftlog::disk::MemoryDisk;

use crate::engine::TestEngine;

/// Disks and engine of a store, which survive its process. A clone is another handle.
#[derive(Clone, Default)]
pub struct TestMachine {
    /// Engine of the data.
    pub engine: TestEngine,
    /// Disk of the log.
    pub disk: MemoryDisk,
    /// Disk of received snapshots.
    pub snapshots: MemoryDisk,
}

/// Part of a machine in which a crash can happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MachinePart {
    /// Disk of the log.
    Log,
    /// Disk of received snapshots.
    Snapshots,
    /// Engine.
    Engine,
}

impl MachinePart {
    /// All parts.
    pub const ALL: [Self; 3] = [Self::Log, Self::Snapshots, Self::Engine];
}

impl TestMachine {
    /// Returns the number of operations of a part since the machine was created or recovered.
    pub fn operations(&self, part: MachinePart) -> u64 {
        match part {
            MachinePart::Log => self.disk.operations(),
            MachinePart::Snapshots => self.snapshots.operations(),
            MachinePart::Engine => self.engine.operations(),
        }
    }

    /// Schedules a crash after `count` more operations of a part.
    pub fn crash_after(&self, part: MachinePart, count: u64) {
        match part {
            MachinePart::Log => self.disk.crash_after(count),
            MachinePart::Snapshots => self.snapshots.crash_after(count),
            MachinePart::Engine => self.engine.crash_after(count),
        }
    }

    /// Returns true once a part has crashed.
    pub fn is_dead(&self) -> bool {
        let is_engine_dead = self.engine.health() == Health::Poisoned;
        is_engine_dead || self.disk.is_crashed() || self.snapshots.is_crashed()
    }

    /// Crashes the machine and returns the recovered one. `draw` selects the surviving data, as for
    /// [`MemoryDisk::crash`].
    #[must_use]
    pub fn crash(&self, draw: &mut dyn FnMut(usize) -> usize) -> Self {
        let survivors = draw(self.engine.memory.unsynced() + 1);
        let engine = TestEngine::new(self.engine.memory.crash(survivors));
        Self { engine, disk: self.disk.crash(draw), snapshots: self.snapshots.crash(draw) }
    }
}
