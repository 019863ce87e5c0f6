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
    /// Spans of tables, with the steps that scans have taken over their dead entries.
    stretches: Vec<(KeySpan, u64)>,
    is_flush_wanted: bool,
    /// True if there is work that [`ReadReports::wait`] has not announced.
    is_due: bool,
    is_closed: bool,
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

    /// Adds the steps of a scan over dead entries in tables.
    pub(crate) fn on_dead_stretch(&self, mut span: KeySpan, mut steps: u64) {
        let mut state = self.state();
        let reported = span.clone();
        for (other, earlier) in state.stretches.extract_if(.., |it| it.0.overlaps(&reported)) {
            span = span.union(other);
            steps += earlier;
        }
        let position = state.stretches.partition_point(|(_, other)| *other > steps);
        if DEAD_STRETCHES_MAX.is_reached(state.stretches.len()) {
            state.stretches.pop();
        }
        let position = position.min(state.stretches.len());
        state.stretches.insert(position, (span, steps));
        if DEAD_STEPS_MAX.is_reached(steps) {
            self.wake(state);
        }
    }

    /// Removes the stretch that has cost the most, if that justifies its compaction.
    pub(crate) fn take_dead_stretch(&self) -> Option<KeySpan> {
        let stretches = &mut self.state().stretches;
        let is_due = stretches.first().is_some_and(|(_, steps)| *steps >= DEAD_STEPS_MAX.get());
        is_due.then(|| stretches.remove(0).0)
    }

    /// Makes all stretches due, as if their scans had been repeated often enough.
    pub(crate) fn make_stretches_due(&self) {
        for (_, steps) in &mut self.state().stretches {
            *steps = u64::MAX / 2;
        }
    }

    /// Asks for a look at the dead entries of the active memtable.
    pub(crate) fn request_flush(&self) {
        let mut state = self.state();
        if !std::mem::replace(&mut state.is_flush_wanted, true) {
            self.wake(state);
        }
    }

    pub(crate) fn take_flush_request(&self) -> bool {
        std::mem::take(&mut self.state().is_flush_wanted)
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
