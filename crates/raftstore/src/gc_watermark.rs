//! GC watermark: the timestamp below which this store may have deleted old versions.
//!
//! Each store deletes obsolete versions on its own, without log entries, so replicas at the same
//! applied index can differ in unreadable data. The watermark is therefore specific to a store, and
//! travels with the data:
//!
//! ```text
//!   GC on this store        ──▶ raise ──▶ delete       reader: take a view ──▶ check the watermark
//!   snapshot of another one ──▶ raise ──▶ install
//! ```
//!
//! A reader that checks the watermark after taking its view learns of every version that may be
//! missing there. The watermark is durable before any version is deleted, because a deletion may
//! become durable at once.
//!
//! A snapshot may bring back versions that this store has deleted already. Garbage that was found
//! before its installation is therefore no garbage afterwards: a delete marker may hide one of
//! these versions again. So a step of GC and an installation exclude each other.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, TryLockError};

use kiva_base::{IgnorePoison, Timestamp};
use kiva_engine::{Engine, EngineError, WriteBatch};

use crate::meta;

/// Timestamp below which versions may be missing on this store. Never decreases.
#[derive(Debug, Default)]
pub struct GcWatermark {
    ts: AtomicU64,
    /// Held while a new value is saved.
    save_lock: Mutex<()>,
    /// Held during a step of GC, and while a snapshot is installed.
    install_lock: Mutex<()>,
}

impl GcWatermark {
    /// Creates the watermark with its saved value.
    pub(crate) fn new(ts: Timestamp) -> Self {
        Self { ts: AtomicU64::new(ts.0), ..Self::default() }
    }

    /// Returns the watermark. Reads at this timestamp or later are complete.
    pub fn get(&self) -> Timestamp {
        // Sequentially consistent: this load must not be reordered before taking the view.
        Timestamp(self.ts.load(Ordering::SeqCst))
    }

    /// Raises the watermark to `to`. Durable on return; a larger value than before costs a flush of
    /// the engine.
    pub fn raise(&self, to: Timestamp, engine: &dyn Engine) -> Result<(), EngineError> {
        let _guard = self.save_lock.lock().ignore_poison();
        if to <= self.get() {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        meta::save_gc_watermark(to, &mut batch);
        engine.write(&batch)?;
        engine.flush()?;
        self.ts.store(to.0, Ordering::SeqCst);
        Ok(())
    }

    /// Runs a short step that finds garbage and deletes it; installations wait meanwhile. Returns
    /// `None` at once while a snapshot is being installed, which may take seconds.
    pub fn unless_installing<T>(&self, step: impl FnOnce() -> T) -> Option<T> {
        let guard = self.install_lock.try_lock();
        (!matches!(guard, Err(TryLockError::WouldBlock))).then(step)
    }

    /// Pauses GC for the installation of a snapshot, until the guard is dropped.
    pub(crate) fn pause_gc(&self) -> MutexGuard<'_, ()> {
        self.install_lock.lock().ignore_poison()
    }
}
