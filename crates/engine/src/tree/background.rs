//! Jobs of the background threads, and write stalls.
//!
//! Jobs are flags and small counts, never a queue: requesting a job twice is requesting it once. A
//! flush requests compactions, and a compaction requests the next one as long as there is work.
//!
//! Two things may pile up: sealed memtables that wait for a flush, and L0 runs that wait for a
//! compaction. Neither may grow without bound: the manifest counts runs in one byte, and on a
//! nearly full disk a large L0 could never be compacted. So beyond a limit writers stall here.
//! Callers that slow down on [`Health::Slowdown`](crate::Health::Slowdown) rarely do.
//!
//! An ingestion waits earlier. It adds up to three runs and can wait, while a slowdown makes
//! callers reject writes. So it lets an L0 compaction finish first if one is due.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use crate::limits::{
    COMPACTION_RETRY_DELAY, DELAYED_WRITE_RATES, L0_RUNS_SLOWDOWN, L0_RUNS_STOP, L0_TABLES_TRIGGER,
    SEALED_MEMTABLES_SLOWDOWN, SEALED_MEMTABLES_STOP,
};

/// Job of a background thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BackgroundJob {
    /// Flush the sealed memtables.
    Flush,
    /// Run one compaction, if the picker finds one.
    Compact,
}

/// Kinds of jobs that a thread runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ThreadRole {
    /// The only thread: flushes first, then compacts.
    Both,
    /// Flushes only, so that no memtable waits for a compaction.
    Flush,
    /// Compacts only.
    Compact,
}

/// Job requests and stall conditions, shared by the engine and its threads.
#[derive(Default)]
pub(super) struct Background {
    state: Mutex<State>,
    /// Signals a new job or the close of the engine.
    job_ready: Condvar,
    /// Signals the possible end of a stall.
    stall_ended: Condvar,
    /// The latest statistics, readable without the lock.
    sealed: AtomicUsize,
    runs: AtomicUsize,
    is_l0_oversized: AtomicBool,
    /// Orders updates of the statistics, so that the latest one stays. A separate lock, because
    /// collecting them waits for the lock of the LSM library, and requests for jobs must not.
    update_lock: Mutex<()>,
}

/// Statistics that decide about slowdowns and stalls.
#[derive(Clone, Copy, Default)]
pub(super) struct StallStats {
    /// Sealed memtables that wait for a flush.
    pub(super) sealed: usize,
    /// Runs in L0.
    pub(super) runs: usize,
    /// True if L0 has to be compacted now, while it still fits on the disk.
    pub(super) is_l0_oversized: bool,
    /// True if compactions do not keep up with writes.
    pub(super) is_compaction_behind: bool,
}

#[derive(Default)]
struct State {
    flush: bool,
    /// Number of threads that should look for a compaction.
    compactions_due: usize,
    /// Number of running compactions.
    compactions_running: usize,
    /// True if a single compaction at a time does not keep up. Parallel ones are avoided otherwise:
    /// each needs the space of its tables twice.
    is_compaction_behind: bool,
    /// Number of live pause guards.
    pauses: usize,
    /// Ingestions that wait for a compaction.
    waiting_ingestions: usize,
    /// True if L0 cannot be compacted at the moment, so that waiting for it is pointless.
    is_l0_blocked: bool,
    /// True once the engine closes: no further job starts, and all stalls end.
    is_closed: bool,
}

impl State {
    fn is_compaction_due(&self) -> bool {
        self.compactions_due > 0 && (self.compactions_running == 0 || self.is_compaction_behind)
    }

    /// Records that a thread found no L0 compaction. L0 counts as blocked unless another thread is
    /// compacting.
    fn note_l0_blocked(&mut self) {
        self.is_l0_blocked = self.compactions_running <= 1;
    }
}

impl Background {
    /// Waits for the next job of a thread with this role. Returns `None` once the engine closes.
    pub(super) fn next(&self, role: ThreadRole) -> Option<BackgroundJob> {
        let mut state = self.lock();
        loop {
            if state.is_closed {
                return None;
            }
            // A full L0 must be compacted before it takes another run.
            if role != ThreadRole::Compact && state.flush && !self.is_l0_full() {
                state.flush = false;
                return Some(BackgroundJob::Flush);
            }
            if role != ThreadRole::Flush && state.is_compaction_due() && self.may_compact(&state) {
                state.compactions_due -= 1;
                state.compactions_running += 1;
                return Some(BackgroundJob::Compact);
            }
            state = self.job_ready.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Requests a flush, because a memtable is full or sealed.
    pub(super) fn request_flush(&self) {
        self.lock().flush = true;
        self.job_ready.notify_all();
    }

    /// Asks `threads` threads to look for a compaction.
    pub(super) fn request_compactions(&self, threads: usize) {
        let mut state = self.lock();
        state.compactions_due = state.compactions_due.max(threads);
        drop(state);
        self.job_ready.notify_all();
    }

    /// Marks a [`BackgroundJob::Compact`] as finished, whether or not it compacted anything.
    pub(super) fn on_compaction_done(&self) {
        let mut state = self.lock();
        state.compactions_running -= 1;
        if state.waiting_ingestions > 0 && state.compactions_running == 0 {
            state.compactions_due = state.compactions_due.max(1);
        }
        drop(state);
        self.job_ready.notify_all();
    }

    /// Retries a compaction later that did not fit on the disk: freed space sends no signal.
    pub(super) fn delay_compaction(&self) {
        let mut state = self.lock();
        state.note_l0_blocked();
        self.stall_ended.notify_all();
        let waits = |state: &mut State| !state.is_closed;
        let waited = self.stall_ended.wait_timeout_while(state, COMPACTION_RETRY_DELAY, waits);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.compactions_due = state.compactions_due.max(1);
    }

    /// Pauses compactions that can wait, until [`Self::resume_compactions`] was called as often.
    pub(super) fn pause_compactions(&self) {
        self.lock().pauses += 1;
    }

    /// Ends one pause.
    pub(super) fn resume_compactions(&self) {
        self.lock().pauses -= 1;
        self.job_ready.notify_all();
    }

    /// True if compactions are not paused, or are too urgent for a pause.
    fn may_compact(&self, state: &State) -> bool {
        state.pauses == 0 || state.waiting_ingestions > 0 || self.is_slowdown_due()
    }

    /// Lets no further job start. Running jobs finish.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.job_ready.notify_all();
        self.stall_ended.notify_all();
    }

    /// Counts one more sealed memtable.
    pub(super) fn on_memtable_sealed(&self) {
        self.sealed.fetch_add(1, Ordering::Relaxed);
    }

    /// Updates the statistics with the result of `count`.
    pub(super) fn update(&self, count: impl FnOnce() -> StallStats) {
        let order = self.update_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let StallStats { sealed, runs, is_l0_oversized, is_compaction_behind } = count();
        self.sealed.store(sealed, Ordering::Relaxed);
        self.runs.store(runs, Ordering::Relaxed);
        self.is_l0_oversized.store(is_l0_oversized, Ordering::Relaxed);
        drop(order);
        // Locked once, so that no waiter is between its check and its wait. A thread may also have
        // postponed a flush because L0 was full.
        let mut state = self.lock();
        state.is_compaction_behind = is_compaction_behind;
        state.is_l0_blocked = false;
        if is_l0_oversized {
            // Writers stall until a compaction has run, so make sure that one is requested.
            state.compactions_due = state.compactions_due.max(1);
        }
        drop(state);
        self.job_ready.notify_all();
        self.stall_ended.notify_all();
    }

    /// Stalls a write until another memtable and another L0 run fit, or the engine closes.
    pub(super) fn wait_until_writable(&self) {
        self.wait_while(Self::is_write_stalled);
    }

    /// Stalls a flush until another L0 run fits, or the engine closes.
    pub(super) fn wait_until_flushable(&self) {
        self.wait_while(Self::is_flush_stalled);
    }

    /// Delays an ingestion until no L0 compaction is due or possible, so that it causes no
    /// slowdown.
    pub(super) fn wait_for_l0_compaction(&self) {
        if !self.is_l0_at_trigger() {
            return;
        }
        let mut state = self.lock();
        state.waiting_ingestions += 1;
        state.compactions_due = state.compactions_due.max(1);
        self.job_ready.notify_all();
        while self.is_l0_at_trigger() && !state.is_l0_blocked && !state.is_closed {
            state = self.stall_ended.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.waiting_ingestions -= 1;
    }

    fn wait_while(&self, is_stalled: impl Fn(&Self) -> bool) {
        if !is_stalled(self) {
            return;
        }
        let mut state = self.lock();
        while is_stalled(self) && !state.is_closed {
            state = self.stall_ended.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Ends the stall of an oversized L0 that cannot be compacted at the moment, until L0 grows
    /// again.
    pub(super) fn release_l0_stall(&self) {
        let was_oversized = self.is_l0_oversized.swap(false, Ordering::Relaxed);
        let mut state = self.lock();
        state.note_l0_blocked();
        let is_awaited = was_oversized || state.waiting_ingestions > 0;
        drop(state);
        if is_awaited {
            self.job_ready.notify_all();
            self.stall_ended.notify_all();
        }
    }

    /// True if callers should slow down.
    pub(super) fn is_slowdown_due(&self) -> bool {
        self.sealed.load(Ordering::Relaxed) >= SEALED_MEMTABLES_SLOWDOWN
            || self.is_l0_at_slowdown()
            || self.is_l0_oversized.load(Ordering::Relaxed)
    }

    /// Returns the rate for writers: the lower, the closer L0 is to a slowdown.
    pub(super) fn delayed_write_rate(&self) -> Option<NonZeroU64> {
        let runs = self.runs.load(Ordering::Relaxed).min(L0_RUNS_SLOWDOWN - 1);
        let step = (runs + DELAYED_WRITE_RATES.len()).checked_sub(L0_RUNS_SLOWDOWN)?;
        NonZeroU64::new(DELAYED_WRITE_RATES[step])
    }

    pub(super) fn is_l0_at_slowdown(&self) -> bool {
        self.runs.load(Ordering::Relaxed) >= L0_RUNS_SLOWDOWN
    }

    /// True if L0 has enough runs to be compacted next, however small they are.
    fn is_l0_at_trigger(&self) -> bool {
        self.runs.load(Ordering::Relaxed) >= L0_TABLES_TRIGGER
    }

    fn is_write_stalled(&self) -> bool {
        self.is_flush_stalled() || self.is_l0_oversized.load(Ordering::Relaxed)
    }

    fn is_flush_stalled(&self) -> bool {
        self.sealed.load(Ordering::Relaxed) >= SEALED_MEMTABLES_STOP || self.is_l0_at_stop()
    }

    fn is_l0_full(&self) -> bool {
        self.is_l0_at_stop() || self.is_l0_oversized.load(Ordering::Relaxed)
    }

    /// True if L0 must be compacted before another flush.
    pub(super) fn is_l0_at_stop(&self) -> bool {
        self.runs.load(Ordering::Relaxed) >= L0_RUNS_STOP
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Every update leaves the state consistent, also when a thread panics later.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_l0_is_compacted_before_another_flush() {
        let background = Background::default();
        background.request_flush();
        background.request_compactions(1);
        background.update(|| StallStats {
            sealed: 1,
            runs: L0_RUNS_STOP,
            is_l0_oversized: false,
            ..StallStats::default()
        });
        assert_eq!(background.next(ThreadRole::Both), Some(BackgroundJob::Compact));
        background.update(|| StallStats {
            sealed: 1,
            runs: 1,
            is_l0_oversized: false,
            ..StallStats::default()
        });
        assert_eq!(background.next(ThreadRole::Both), Some(BackgroundJob::Flush));
        background.close();
        assert_eq!(background.next(ThreadRole::Both), None);
    }

    #[test]
    fn a_write_stall_requests_a_compaction() {
        let background = Background::default();
        background.update(|| StallStats {
            sealed: 0,
            runs: 2,
            is_l0_oversized: true,
            ..StallStats::default()
        });
        assert_eq!(
            (background.is_write_stalled(), background.next(ThreadRole::Compact)),
            (true, Some(BackgroundJob::Compact))
        );
        background.release_l0_stall();
        assert!(!background.is_write_stalled());
        background.wait_until_writable();
    }

    /// `DD-disk-full`: an ingestion would otherwise wait forever for a compaction that does not fit
    /// on the disk.
    #[test]
    fn an_ingestion_waits_for_a_compaction_while_one_is_possible() {
        let background = Background::default();
        let full = || StallStats { runs: L0_TABLES_TRIGGER, ..StallStats::default() };
        background.pause_compactions();
        for ends in [Background::release_l0_stall, Background::delay_compaction, Background::close]
        {
            background.update(full);
            std::thread::scope(|scope| {
                let waiting = scope.spawn(|| background.wait_for_l0_compaction());
                assert_eq!(
                    background.next(ThreadRole::Compact),
                    Some(BackgroundJob::Compact),
                    "a snapshot needs it"
                );
                assert!(!waiting.is_finished(), "no compaction has run yet");
                ends(&background);
            });
            background.on_compaction_done();
        }
    }

    #[test]
    fn compactions_run_in_parallel_only_when_one_does_not_keep_up() {
        let background = Background::default();
        background.request_compactions(3);
        assert_eq!(background.next(ThreadRole::Compact), Some(BackgroundJob::Compact));
        assert!(!background.lock().is_compaction_due());
        background.update(|| StallStats { is_compaction_behind: true, ..StallStats::default() });
        assert_eq!(background.next(ThreadRole::Compact), Some(BackgroundJob::Compact));
        background.update(StallStats::default);
        background.on_compaction_done();
        assert!(!background.lock().is_compaction_due());
        background.on_compaction_done();
        assert_eq!(background.next(ThreadRole::Compact), Some(BackgroundJob::Compact));
    }

    #[test]
    fn paused_compactions_run_only_when_a_stall_is_near() {
        let background = Background::default();
        background.pause_compactions();
        background.pause_compactions();
        background.request_compactions(1);
        for (runs, is_due) in [(3, false), (L0_RUNS_SLOWDOWN, true)] {
            background.update(|| StallStats {
                runs,
                is_compaction_behind: true,
                ..StallStats::default()
            });
            assert_eq!(background.may_compact(&background.lock()), is_due, "{runs} runs");
        }
        background.update(StallStats::default);
        background.resume_compactions();
        assert!(!background.may_compact(&background.lock()));
        background.resume_compactions();
        assert_eq!(background.next(ThreadRole::Compact), Some(BackgroundJob::Compact));
    }

    #[test]
    fn the_write_rate_falls_before_a_slowdown() {
        let background = Background::default();
        let mebibytes = [0, 8, 9, 10, 11, L0_RUNS_STOP].map(|runs| {
            background.update(|| StallStats { runs, ..StallStats::default() });
            assert_eq!(background.is_slowdown_due(), runs == L0_RUNS_STOP);
            background.delayed_write_rate().map(|rate| rate.get() >> 20)
        });
        assert_eq!(mebibytes, [None, None, Some(24), Some(8), Some(2), Some(2)]);
    }

    #[test]
    fn a_slowdown_is_reported_before_writes_stall() {
        let background = Background::default();
        for (sealed, runs, is_l0_oversized, slowdown, stalled) in [
            (0, 0, false, false, false),
            (SEALED_MEMTABLES_SLOWDOWN, 0, false, true, false),
            (0, L0_RUNS_SLOWDOWN, false, true, false),
            (SEALED_MEMTABLES_STOP, 0, false, true, true),
            (0, L0_RUNS_STOP, false, true, true),
            (0, 2, true, true, true),
        ] {
            background.update(|| StallStats {
                sealed,
                runs,
                is_l0_oversized,
                is_compaction_behind: false,
            });
            assert_eq!(
                (background.is_slowdown_due(), background.is_write_stalled()),
                (slowdown, stalled)
            );
        }
        background.close();
        background.wait_until_writable();
    }
}
