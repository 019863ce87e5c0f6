//! Threads and real time: flushes, compactions and their pacing.

use std::io;
use std::sync::Arc;
use std::thread::{self, Builder, JoinHandle};
use std::time::Instant;

use super::maintenance::LoadMeter;
use crate::limits::{
    MAINTENANCE_INTERVAL, PACING_ENTRY_BYTES, PACING_PAUSE_MAX, PACING_STEP_BYTES,
    REPAIR_RETRY_DELAY,
};
use crate::tree::Shared;
use crate::tree::compaction::CompactionOutcome;

/// Background threads of one engine.
#[derive(Default)]
pub(crate) struct BackgroundThreads(Vec<JoinHandle<()>>);

impl BackgroundThreads {
    pub(crate) fn start(&mut self, shared: &Arc<Shared>) -> io::Result<()> {
        self.spawn("kiva-flush", shared, |shared| {
            while shared.background.next_flush() && shared.flush_sealed().is_ok() {}
        })?;
        for _ in 0..shared.store.options.compaction_threads() {
            self.spawn("kiva-compact", shared, |shared| {
                while let Some(generation) = shared.background.begin_compaction() {
                    // An error has poisoned the engine.
                    let outcome = shared.compact_once().unwrap_or(CompactionOutcome::Done);
                    shared.background.end_compaction(generation, outcome);
                }
            })?;
        }
        self.spawn("kiva-repair", shared, serve_reports)?;
        self.spawn("kiva-maintain", shared, maintain)?;
        self.spawn("kiva-purge", shared, |shared| shared.purge.run())
    }

    /// Waits for the threads of an engine that closes.
    pub(crate) fn join(&mut self) {
        for thread in self.0.drain(..) {
            // A panic has already poisoned the engine.
            let _ = thread.join();
        }
    }

    fn spawn(&mut self, name: &str, shared: &Arc<Shared>, run: fn(&Shared)) -> io::Result<()> {
        let shared = shared.clone();
        self.0.push(Builder::new().name(name.into()).spawn(move || {
            let _guard = PoisonOnPanic(&shared);
            run(&shared);
        })?);
        Ok(())
    }
}

fn serve_reports(shared: &Shared) {
    while shared.store.reports.wait() {
        while matches!(shared.serve_reports(), Ok(false)) && !shared.background.is_closed() {
            shared.background.sleep(REPAIR_RETRY_DELAY);
        }
    }
}

fn maintain(shared: &Shared) {
    let mut meter = LoadMeter::default();
    let mut last = now();
    let mut has_more = false;
    loop {
        if !has_more {
            shared.background.sleep(MAINTENANCE_INTERVAL);
        }
        if shared.background.is_closed() {
            return;
        }
        let previous = std::mem::replace(&mut last, now());
        // An error has poisoned the engine.
        has_more = shared.maintain(&mut meter, last - previous).unwrap_or(false);
    }
}

/// Maps each item on a thread of its own. The first one, and any without a thread, use this one.
pub(crate) fn in_parallel<I: Sync, T: Send>(items: &[I], work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let work = &work;
        let spawn = |item| Builder::new().spawn_scoped(scope, move || work(item)).ok();
        // Collected, so that all threads have started before this one begins its own work.
        let threads = Vec::from_iter([None].into_iter().chain(items.iter().skip(1).map(spawn)));
        let results = items.iter().zip(threads).map(|(item, thread)| match thread {
            Some(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            None => work(item),
        });
        results.collect()
    })
}

#[expect(clippy::disallowed_methods, reason = "times the threads, which the simulator lacks")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Spreads a compaction over time, so that clients meet a steady load instead of bursts.
///
/// After each step it pauses for a multiple of the time that the step took: the less, the more
/// urgent compactions are. That settles at the pace of the writers on any disk, without a setting.
pub(crate) struct CompactionPacer<'a> {
    shared: &'a Shared,
    step_began: Instant,
    bytes: usize,
}

impl<'a> CompactionPacer<'a> {
    pub(crate) fn new(shared: &'a Shared) -> Self {
        Self { shared, step_began: now(), bytes: 0 }
    }

    /// Counts an entry of this size.
    pub(crate) fn advance(&mut self, bytes: usize) {
        self.bytes += bytes + PACING_ENTRY_BYTES;
        if self.bytes >= PACING_STEP_BYTES {
            let Shared { background, store, .. } = self.shared;
            let factor = background.pause_factor(store.options.compaction_threads());
            if factor > 0.0 {
                background.sleep((now() - self.step_began).mul_f64(factor).min(PACING_PAUSE_MAX));
            }
            *self = Self::new(self.shared);
        }
    }
}

/// Poisons the engine when a thread panics.
pub(crate) struct PoisonOnPanic<'a>(pub(crate) &'a Shared);

impl Drop for PoisonOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.poison("a thread has panicked");
        }
    }
}
