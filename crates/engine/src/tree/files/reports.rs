//! Findings of reads that call for background work: damaged files, and stretches of dead entries.

use std::collections::BTreeSet;
use std::sync::{Condvar, Mutex, MutexGuard};

use kiva_base::IgnorePoison;

use crate::EngineError;
use crate::knobs::{DEAD_STEPS_MAX, DEAD_STRETCHES_MAX};
use crate::tree::error::unreadable_file;
use crate::tree::span::KeySpan;

/// Reports of one tree.
#[derive(Default)]
pub(crate) struct ReadReports {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Files of which a read has failed, until they are found intact or no table uses them.
    damaged: BTreeSet<u64>,
    /// Those that have not been searched for lost keys since that read.
    unchecked: BTreeSet<u64>,
    /// All so far, so that each is logged once.
    ever_damaged: BTreeSet<u64>,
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
    /// Records the file of an error, if it is a table or blob file that cannot be read.
    pub(crate) fn on_error(&self, error: &EngineError) {
        let Some(id) = unreadable_file(error) else { return };
        if self.state().ever_damaged.insert(id) {
            if error.is_damage() {
                tracing::error!(%error, "found a damaged file");
            } else {
                tracing::error!(%error, "the disk fails to read a file");
            }
        }
        self.check_again(id);
    }

    /// Does the same, unless the file is being repaired: for the errors of that repair.
    pub(crate) fn on_repair_error(&self, error: &EngineError) {
        if unreadable_file(error).is_some_and(|id| !self.state().damaged.contains(&id)) {
            self.on_error(error);
        }
    }

    /// Has a file searched for lost keys.
    pub(crate) fn check_again(&self, id: u64) {
        let mut state = self.state();
        state.damaged.insert(id);
        if state.unchecked.insert(id) {
            self.wake(state);
        }
    }

    /// Removes the files that wait for that search.
    pub(crate) fn take_unchecked(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.state().unchecked)
    }

    /// Returns the files that wait for their repair.
    pub(crate) fn damaged_files(&self) -> Vec<u64> {
        self.state().damaged.iter().copied().collect()
    }

    /// Returns the number of damaged files so far.
    pub(crate) fn damaged_total(&self) -> u64 {
        self.state().ever_damaged.len() as u64
    }

    /// Forgets a file that is intact, or that no table uses any more.
    pub(crate) fn on_repaired(&self, id: u64) {
        let mut state = self.state();
        // Another read may have failed meanwhile.
        if !state.unchecked.contains(&id) {
            state.damaged.remove(&id);
        }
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
