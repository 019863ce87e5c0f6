//! Signals between writers and background threads: due work, write pressure and write stalls.
//!
//! Two things may pile up: sealed memtables that wait for a flush, and L0 runs that wait for a
//! compaction. There are three defences, of which the first should be enough:
//!
//! 1. The write pressure rises, and [flow control](crate::flow_control) slows clients down.
//! 2. The engine reports [`Health::Slowdown`](crate::Health::Slowdown), and applying pauses.
//! 3. Flushes, and then writes, block.

mod maintenance;
pub(crate) mod runtime;
pub(crate) mod stepped;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use kiva_base::IgnorePoison;

use super::compaction::CompactionOutcome;
use super::compaction::picker::CompactionBacklog;
use crate::limits::{
    COMPACTION_RETRY_DELAY, L0_RUNS_MAX, L0_RUNS_SLOWDOWN, L0_RUNS_STOP, PACING_THREADS_MIN,
    PACING_WINDOW, PRESSURE_URGENT, SEALED_MEMTABLES_MAX,
};
use crate::stats::{EngineStats, StallCause};

/// State shared by the engine and its threads.
#[derive(Default)]
pub(super) struct Background {
    state: Mutex<State>,
    changed: Condvar,
    memtable_bytes: u64,
    active_bytes: AtomicU64,
    /// Number of callers that wait for compactions.
    unpaced: AtomicUsize,
    // Changed under the lock, and read without it.
    sealed_bytes: AtomicU64,
    /// Bits of the pressure from compactions.
    pressure: AtomicU64,
    is_stalled: AtomicBool,
    is_closed: AtomicBool,
}

#[derive(Default)]
struct State {
    is_flush_due: bool,
    /// Number of versions so far.
    generation: u64,
    /// The last generation in which a thread has found nothing to do.
    idle_generation: u64,
    busy_threads: usize,
    /// Bytes of all memtables that have been sealed.
    sealed_total: u64,
    backlog: CompactionBacklog,
    /// Moving average of the urgency, with the time of its last update.
    mean_urgency: Option<(f64, Instant)>,
    /// Statistics of the current version, and of the stalls that have ended.
    stats: EngineStats,
    /// True while compactions do not fit on the disk. Waiting for them would keep out the deletes
    /// that free space.
    is_out_of_space: bool,
    stall: Option<(StallCause, Instant)>,
}

impl State {
    fn has_l0_runs(&self, runs: usize) -> bool {
        let is_blocked = self.is_out_of_space || self.backlog.has_pinned_tables;
        let extra = if is_blocked { L0_RUNS_MAX - L0_RUNS_STOP } else { 0 };
        self.stats.l0_runs >= runs + extra
    }
}

impl Background {
    pub(super) fn new(memtable_bytes: u64) -> Self {
        Self { memtable_bytes, ..Self::default() }
    }

    pub(super) fn set_active_bytes(&self, bytes: u64) {
        self.active_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn on_sealed(&self, bytes: u64) {
        self.set_active_bytes(0);
        self.update(|state| {
            state.sealed_total += bytes;
            self.sealed_bytes.fetch_add(bytes, Ordering::Relaxed);
        });
    }

    /// Returns the bytes of all memtables so far.
    pub(super) fn written_bytes(&self) -> u64 {
        self.state.lock().ignore_poison().sealed_total + self.active_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn request_flush(&self) {
        self.update(|state| state.is_flush_due = true);
    }

    /// Announces a new version, which has `flushed_bytes` of the sealed memtables.
    pub(super) fn on_version(
        &self,
        stats: EngineStats,
        backlog: CompactionBacklog,
        flushed_bytes: u64,
    ) {
        self.update(|state| {
            self.sealed_bytes.fetch_sub(flushed_bytes, Ordering::Relaxed);
            let former = std::mem::replace(&mut state.stats, stats);
            state.stats.flushes = former.flushes + u64::from(flushed_bytes > 0);
            state.stats.stalls = former.stalls;
            state.backlog = backlog;
            state.generation += 1;
        });
    }

    /// Lets no further job start, aborts compactions, and ends all waits.
    pub(super) fn close(&self) {
        self.update(|_| self.is_closed.store(true, Ordering::Relaxed));
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    pub(super) fn generation(&self) -> u64 {
        self.state.lock().ignore_poison().generation
    }

    pub(super) fn write_pressure(&self) -> f64 {
        // One memtable is flushed while the next one fills.
        let memtables = self.unflushed_bytes() as f64 / self.memtable_bytes as f64;
        let flush_pressure = (memtables - 1.0) / (SEALED_MEMTABLES_MAX - 1) as f64;
        f64::from_bits(self.pressure.load(Ordering::Relaxed)).max(flush_pressure).min(1.0)
    }

    /// Returns true if the next memtable has a quarter of its size already.
    pub(super) fn is_flush_late(&self) -> bool {
        self.unflushed_bytes() / 5 >= self.memtable_bytes / 4
    }

    /// See [`CompactionBacklog::urgency`].
    pub(super) fn urgency(&self) -> f64 {
        let is_awaited = self.unpaced.load(Ordering::Relaxed) > 0;
        if is_awaited { 1.0 } else { self.state.lock().ignore_poison().backlog.urgency }
    }

    /// Returns the pause of a compaction relative to its work, so that all of them together keep
    /// as many of `threads` busy as the urgency calls for.
    pub(super) fn pause_factor(&self, threads: usize) -> f64 {
        let mut state = self.state.lock().ignore_poison();
        let now = runtime::now();
        // Garbage is found and freed in steps, and can wait a while. Write pressure cannot.
        let CompactionBacklog { urgency, pressure, .. } = state.backlog;
        let (mean, updated) = state.mean_urgency.get_or_insert((urgency, now));
        let weight = (now - std::mem::replace(updated, now)).div_duration_f64(PACING_WINDOW);
        *mean += (urgency - *mean) * weight.min(1.0);
        // A flush that is a whole memtable behind needs the disk first.
        let yields = self.unflushed_bytes() / 2 >= self.memtable_bytes;
        let urgency = (pressure / PRESSURE_URGENT).max(if yields { 0.0 } else { *mean });
        // Geometric, from the minimum without urgency to all threads at full urgency.
        let wanted = PACING_THREADS_MIN * (threads as f64 / PACING_THREADS_MIN).powf(urgency);
        let is_awaited = self.unpaced.load(Ordering::Relaxed) > 0;
        if is_awaited { 0.0 } else { (state.busy_threads as f64 / wanted - 1.0).max(0.0) }
    }

    /// Runs compactions at full speed until the guard is dropped.
    pub(super) fn suspend_pacing(&self) -> UnpacedGuard<'_> {
        self.unpaced.fetch_add(1, Ordering::Relaxed);
        UnpacedGuard(&self.unpaced)
    }

    pub(super) fn stats(&self) -> EngineStats {
        let state = self.state.lock().ignore_poison();
        let mut stats = state.stats.clone();
        if let Some((cause, since)) = state.stall {
            stats.stalls[cause as usize].1 += runtime::now() - since;
        }
        stats.running_compactions = state.busy_threads;
        stats.memtable_bytes = self.unflushed_bytes();
        stats.write_pressure = self.write_pressure();
        stats
    }

    /// Waits until a flush is due. Returns false once the engine closes.
    pub(super) fn next_flush(&self) -> bool {
        self.wait_while(|state| !state.is_flush_due).is_flush_due = false;
        !self.is_closed()
    }

    /// Waits until a compaction may be due, and returns the generation; `None` once the engine
    /// closes. [`Self::end_compaction`] must follow.
    pub(super) fn begin_compaction(&self) -> Option<u64> {
        let mut state = self.wait_while(|state| state.idle_generation == state.generation);
        state.busy_threads += 1;
        (!self.is_closed()).then_some(state.generation)
    }

    /// Ends a compaction, or the search for one in this generation.
    pub(super) fn end_compaction(&self, generation: u64, outcome: CompactionOutcome) {
        self.update(|state| {
            state.busy_threads -= 1;
            // A compaction that was committed has begun a later generation, so the search goes on.
            // Otherwise the threads sleep until the next version.
            state.idle_generation = state.idle_generation.max(generation);
            state.is_out_of_space = outcome == CompactionOutcome::OutOfSpace;
        });
        if outcome != CompactionOutcome::Done {
            // Freed space sends no signal.
            self.sleep_while(COMPACTION_RETRY_DELAY, |state| state.generation == generation);
            self.state.lock().ignore_poison().idle_generation = 0;
        }
    }

    /// Counts the caller among the threads that compact, and share their pace.
    fn begin_maintenance(&self) -> MaintenanceGuard<'_> {
        self.state.lock().ignore_poison().busy_threads += 1;
        MaintenanceGuard(self)
    }

    /// Starts a search for compactions, which may have waited for a job that has failed.
    fn wake_compactions(&self) {
        self.update(|state| state.idle_generation = 0);
    }

    /// Waits until no compaction is running or possible.
    pub(super) fn wait_until_idle(&self) {
        let _unpaced = self.suspend_pacing();
        drop(self.wait_while(|it| it.busy_threads > 0 || it.idle_generation < it.generation));
    }

    /// Blocks a writer until another memtable may be sealed.
    pub(super) fn wait_for_memtable(&self) {
        drop(self.wait_while(|_| self.are_memtables_full()));
    }

    /// Blocks until L0 has fewer runs than this.
    pub(super) fn wait_for_l0(&self, runs: usize) {
        drop(self.wait_while(|state| state.has_l0_runs(runs)));
    }

    /// Sleeps, unless the engine closes.
    pub(super) fn sleep(&self, duration: Duration) {
        self.sleep_while(duration, |_| true);
    }

    fn sleep_while(&self, duration: Duration, waits: impl Fn(&State) -> bool) {
        let waits = |state: &mut State| waits(state) && !self.is_closed();
        drop(self.changed.wait_timeout_while(self.state.lock().ignore_poison(), duration, waits));
    }

    fn wait_while(&self, waits: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let waits = |state: &mut State| waits(state) && !self.is_closed();
        self.changed.wait_while(self.state.lock().ignore_poison(), waits).ignore_poison()
    }

    fn unflushed_bytes(&self) -> u64 {
        self.sealed_bytes.load(Ordering::Relaxed) + self.active_bytes.load(Ordering::Relaxed)
    }

    fn are_memtables_full(&self) -> bool {
        self.sealed_bytes.load(Ordering::Relaxed) / SEALED_MEMTABLES_MAX >= self.memtable_bytes
    }

    /// Changes the state, derives the rest from it, and wakes all waiters.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock().ignore_poison();
        change(&mut state);
        let l0_stall = state.has_l0_runs(L0_RUNS_SLOWDOWN).then_some(StallCause::L0Runs);
        let cause = l0_stall.or(self.are_memtables_full().then_some(StallCause::Memtables));
        if let Some((ended, since)) = state.stall.take_if(|(old, _)| Some(*old) != cause) {
            state.stats.stalls[ended as usize].1 += runtime::now() - since;
        }
        if let Some(cause) = cause.filter(|_| state.stall.is_none()) {
            state.stats.stalls[cause as usize].0 += 1;
            state.stall = Some((cause, runtime::now()));
        }
        self.is_stalled.store(cause.is_some(), Ordering::Relaxed);
        self.pressure.store(state.backlog.pressure.to_bits(), Ordering::Relaxed);
        self.changed.notify_all();
    }
}

/// Guard of [`Background::suspend_pacing`].
pub(super) struct UnpacedGuard<'a>(&'a AtomicUsize);

impl Drop for UnpacedGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Guard of [`Background::begin_maintenance`].
struct MaintenanceGuard<'a>(&'a Background);

impl Drop for MaintenanceGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock().ignore_poison();
        state.busy_threads -= 1;
        // Otherwise an idle engine would wake all its threads every second.
        if self.0.unpaced.load(Ordering::Relaxed) > 0 {
            self.0.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compactions_share_a_pace_that_follows_the_backlog_and_yields_to_flushes() {
        for (running, urgency, pressure, sealed_bytes, pause) in [
            (1, 0.0, 0.0, 0, 3.0),
            (2, 0.0, 0.0, 0, 7.0),
            (2, 0.5, 0.0, 100, 1.0),
            (2, 0.5, 0.0, 200, 7.0),
            (4, 1.0, 0.2, 200, 0.0),
        ] {
            let background = Background::new(100);
            let backlog = CompactionBacklog { pressure, urgency, ..Default::default() };
            background.on_version(EngineStats::default(), backlog, 0);
            background.on_sealed(sealed_bytes);
            for _ in 0..running {
                background.begin_compaction();
            }
            assert!((background.pause_factor(4) - pause).abs() < 1e-6, "{running} {urgency}");
        }
    }
}
