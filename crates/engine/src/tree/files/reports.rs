//! Findings of reads that call for background work: damaged files, and stretches of dead entries.

use std::collections::BTreeSet;
use std::sync::{Condvar, Mutex, MutexGuard};

use kiva_base::IgnorePoison;

use crate::EngineError;
use crate::knobs::{DEAD_STEPS_MAX, DEAD_STRETCHES_MAX};
use crate::tree::error::is_device_error;
use crate::tree::span::KeySpan;

/// Reports of one tree.
#[derive(Default)]
pub(crate) struct ReadReports {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Damaged files that tables may still use.
    damaged: BTreeSet<u64>,
    /// All so far. Reads of their lost keys report them again.
    ever_damaged: BTreeSet<u64>,
    /// Files of which a read has failed, so that each is logged once.
    ever_failed: BTreeSet<u64>,
    is_salvage: bool,
    /// The most costly first.
    stretches: Vec<StretchCost>,
    /// True if there is work that [`ReadReports::wait`] has not announced.
    is_due: bool,
    is_closed: bool,
}

/// Steps that scans have taken over the dead entries of a span.
pub(crate) struct StretchCost {
    pub(crate) span: KeySpan,
    pub(crate) entries: DeadEntries,
    pub(crate) steps: u64,
    /// Steps from which its compaction is considered.
    due_at: u64,
}

/// Kind of the entries that a scan has stepped over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeadEntries {
    /// Tombstones and expired values, which a compaction drops.
    Droppable,
    /// Versions of deleted keys. They stay until garbage collection, in blocks that scans skip.
    Versions,
}

impl StretchCost {
    pub(crate) fn new(span: KeySpan, entries: DeadEntries, steps: u64) -> Self {
        Self { span, entries, steps, due_at: DEAD_STEPS_MAX.get() }
    }

    /// Returns the stretch for another look: at this many steps, or sooner, as the price may fall.
    pub(crate) fn postponed(self, price: u64) -> Self {
        Self { due_at: price.min(self.steps + DEAD_STEPS_MAX.get()), ..self }
    }

    fn is_due(&self) -> bool {
        self.steps >= self.due_at
    }
}

impl ReadReports {
    /// Lets errors of the device count as damage. Only an operator can tell that they will stay.
    pub(crate) fn begin_salvage(&self) {
        self.state().is_salvage = true;
    }

    /// Returns true if the data behind an error is to be given up.
    pub(crate) fn is_loss(&self, error: &EngineError) -> bool {
        error.is_damage() || is_device_error(error) && self.state().is_salvage
    }

    /// Records the file of an error, if it is a damaged table or blob file.
    pub(crate) fn on_error(&self, error: &EngineError) {
        let (EngineError::Damaged { path, .. } | EngineError::Io { path, .. }) = error else {
            return;
        };
        let id = path.file_name().and_then(|name| name.to_str()?.parse().ok());
        let Some(id) = id.filter(|_| error.is_unreadable()) else { return };
        if !self.is_loss(error) {
            if self.state().ever_failed.insert(id) {
                tracing::error!(%error, "the disk fails to read a file; keeping it");
            }
            return;
        }
        let mut state = self.state();
        if state.ever_damaged.insert(id) {
            tracing::error!(%error, "found a damaged file");
        }
        if state.damaged.insert(id) {
            self.wake(state);
        }
    }

    /// Returns the files that wait for their repair.
    pub(crate) fn damaged_files(&self) -> Vec<u64> {
        self.state().damaged.iter().copied().collect()
    }

    /// Returns the number of damaged files so far.
    pub(crate) fn damaged_total(&self) -> u64 {
        self.state().ever_damaged.len() as u64
    }

    /// Forgets a file that no table uses any more.
    pub(crate) fn on_repaired(&self, id: u64) {
        self.state().damaged.remove(&id);
    }

    /// Adds a stretch to the known ones that it overlaps.
    pub(crate) fn on_stretch(&self, mut stretch: StretchCost) {
        let mut state = self.state();
        let reported = stretch.span.clone();
        let entries = stretch.entries;
        let is_same = |it: &mut StretchCost| it.entries == entries && it.span.overlaps(&reported);
        for earlier in state.stretches.extract_if(.., is_same) {
            stretch.span = stretch.span.union(earlier.span);
            stretch.steps += earlier.steps;
            stretch.due_at = stretch.due_at.max(earlier.due_at);
        }
        if DEAD_STRETCHES_MAX.is_reached(state.stretches.len()) {
            state.stretches.pop();
        }
        let is_due = DEAD_STEPS_MAX.crossed_if(stretch.is_due());
        let position = state.stretches.partition_point(|other| other.steps > stretch.steps);
        state.stretches.insert(position, stretch);
        if is_due {
            self.wake(state);
        }
    }

    /// Removes the most costly stretch that is due.
    pub(crate) fn take_due_stretch(&self) -> Option<StretchCost> {
        let stretches = &mut self.state().stretches;
        stretches.iter().position(StretchCost::is_due).map(|position| stretches.remove(position))
    }

    /// Makes all stretches due, as if their scans had been repeated often enough.
    pub(crate) fn make_stretches_due(&self) {
        for stretch in &mut self.state().stretches {
            stretch.steps = u64::from(u32::MAX);
            stretch.due_at = 0;
        }
    }

    /// Waits for new work. Returns false once the engine closes.
    pub(crate) fn wait(&self) -> bool {
        let waited = self.changed.wait_while(self.state(), |it| !it.is_due && !it.is_closed);
        let mut state = waited.ignore_poison();
        state.is_due = false;
        !state.is_closed
    }

    /// Ends [`Self::wait`].
    pub(crate) fn close(&self) {
        self.state().is_closed = true;
        self.changed.notify_one();
    }

    fn wake(&self, mut state: MutexGuard<'_, State>) {
        state.is_due = true;
        self.changed.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }
}
