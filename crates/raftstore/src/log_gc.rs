//! Raft log GC: flushes the engine and drops log entries that are no longer needed.
//!
//! The engine has no WAL: a crash loses the writes since its last flush, and the log replays them.
//! So an entry can be dropped only when two things are durable in the engine: its effect, and the
//! truncation point that keeps it from being sent again. Both are in the region's apply state,
//! which is written in the same batch. So it is enough to read all apply states, flush, and compact
//! the log according to them.

use kiva_base::RegionId;
use kiva_engine::{Engine, EngineError};
use kiva_raftlog::{Log, LogWriteError};

use crate::limits::LOG_DELETE_BURST;
use crate::meta::{self, ApplyState, MetaError};

/// Error of log GC. All of them are final.
#[derive(Debug, thiserror::Error)]
pub enum LogGcError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The apply states are unreadable.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The log failed.
    #[error(transparent)]
    Log(#[from] LogWriteError),
}

impl LogGcError {
    /// Returns true if the disk has failed a read, so that a later attempt may succeed.
    pub(crate) fn is_read_failure(&self) -> bool {
        match self {
            Self::Engine(error) | Self::Meta(MetaError::Engine(error)) => error.is_read_failure(),
            Self::Meta(_) | Self::Log(_) => false,
        }
    }
}

/// Flushes the engine, then compacts the log up to the truncation points read before. Slow: must
/// run on a background thread. Calls `pause` to pace the deletion of many segments.
pub fn flush_and_compact(
    engine: &dyn Engine,
    log: &Log,
    pause: impl FnMut(),
) -> Result<(), LogGcError> {
    let seen = meta::load_apply_states(&*engine.snapshot())?;
    engine.flush()?;
    compact(log, seen, pause)
}

/// Compacts the log as far as the engine's own flushes allow. That keeps its memtables full.
pub fn compact_flushed(
    engine: &dyn Engine,
    log: &Log,
    pause: impl FnMut(),
) -> Result<(), LogGcError> {
    let Some(durable) = engine.durable_snapshot() else {
        return flush_and_compact(engine, log, pause);
    };
    let mut states = meta::load_apply_states(&*durable)?;
    drop(durable);
    // A peer may have been destroyed since the flush.
    let current = meta::load_apply_states(&*engine.snapshot())?;
    states.retain(|region, old| {
        current.get(region).is_some_and(|now| now.truncated.index >= old.truncated.index)
    });
    compact(log, states, pause)
}

fn compact(
    log: &Log,
    durable: impl IntoIterator<Item = (RegionId, ApplyState)>,
    mut pause: impl FnMut(),
) -> Result<(), LogGcError> {
    for (region, state) in durable {
        log.compact(region, state.truncated.index);
    }
    let before = log.status();
    while log.gc()?.is_some() {
        let now = log.status();
        // Only while the log shrinks half as fast as GC frees it: writes must not outrun GC.
        let dropped = now.segments_dropped - before.segments_dropped;
        let shrinks = now.segments + dropped / 2 <= before.segments;
        if dropped > LOG_DELETE_BURST && shrinks && !log.is_disk_space_low() {
            pause();
        }
    }
    Ok(())
}
