//! Reclaiming space on a nearly full disk: dead data of the engine, and idle segments of the log.

use kiva_engine::{Engine, ReclaimEffort};
use kiva_raftlog::{Log, Position};

use crate::limits::RECLAIM_PAUSE_STEPS_MAX;
use crate::log_gc::{self, LogGcError};

/// Searches for space while the disk is nearly full. A search reads tables, so one that has found
/// nothing is repeated only after a change, and after a pause that doubles.
#[derive(Default)]
pub struct SpaceReclaimer {
    /// State at the start of the last search, if that has found nothing.
    searched: Option<StorageState>,
    /// Steps of the pause after it, and those that have passed.
    pause: u32,
    paused: u32,
}

/// Values of which one changes whenever data can have died. Garbage collection and expiry do not
/// pass the log.
#[derive(PartialEq, Eq)]
struct StorageState {
    log: Position,
    memtable_bytes: u64,
    flushes: u64,
    file_bytes: u64,
    dead_bytes: u64,
}

impl SpaceReclaimer {
    /// Frees some space, if that is needed. Slow: must run on a background thread, about once a
    /// second.
    pub fn step(&mut self, engine: &dyn Engine, log: &Log) -> Result<(), LogGcError> {
        if !log.is_disk_space_low() {
            *self = Self::default();
            return Ok(());
        }
        self.paused = self.paused.saturating_add(1);
        let state = StorageState::of(engine, log);
        if self.searched.as_ref() == Some(&state) {
            return Ok(());
        }
        // The log goes first, since the engine needs space to free any, and again after its flush.
        log_gc::compact_flushed(engine, log, || ())?;
        if self.paused <= self.pause {
            return Ok(());
        }
        let freed = engine.reclaim_space(ReclaimEffort::Utmost)?;
        log_gc::compact_flushed(engine, log, || ())?;
        if freed > 0 {
            tracing::info!(bytes = freed, "reclaimed disk space of deleted data");
        }
        let pause = if freed > 0 { 0 } else { RECLAIM_PAUSE_STEPS_MAX.min(2 * self.pause + 1) };
        *self = Self { searched: (freed == 0).then_some(state), pause, paused: 0 };
        Ok(())
    }
}

impl StorageState {
    fn of(engine: &dyn Engine, log: &Log) -> Self {
        let stats = engine.stats();
        Self {
            log: log.position(),
            memtable_bytes: stats.memtable_bytes,
            flushes: stats.flushes,
            file_bytes: stats.file_bytes,
            dead_bytes: stats.dead_bytes(),
        }
    }
}
