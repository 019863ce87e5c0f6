//! Background threads for flushes and compactions, the only threads of this crate.

use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use super::Shared;
use super::background::{BackgroundJob, ThreadRole};

/// Background threads of one engine.
pub(super) struct BackgroundThreads(Vec<JoinHandle<()>>);

impl BackgroundThreads {
    /// Starts `count` threads, at least one. Of several, the first only flushes, so that no
    /// memtable waits for a compaction.
    pub(super) fn start(shared: &Arc<Shared>, count: usize) -> io::Result<Self> {
        let mut threads = Self(Vec::new());
        for position in 0..count.max(1) {
            let role = match position {
                _ if count <= 1 => ThreadRole::Both,
                0 => ThreadRole::Flush,
                _ => ThreadRole::Compact,
            };
            let own = Arc::clone(shared);
            let thread = Builder::new()
                .name(format!("kiva-tree-{position}"))
                .spawn(move || run(&own, role))
                .inspect_err(|_| shared.background.close())?;
            threads.0.push(thread);
        }
        let own = Arc::clone(shared);
        let purge = Builder::new().name("kiva-purge".into()).spawn(move || {
            let _guard = PoisonOnPanic(&own);
            own.purge.run();
        });
        threads.0.push(purge.inspect_err(|_| shared.background.close())?);
        Ok(threads)
    }

    /// Waits for all threads to end. [`close`](super::background::Background::close) makes them
    /// stop.
    pub(super) fn join(&mut self) {
        for thread in self.0.drain(..) {
            // A panic has already poisoned the engine.
            let _ = thread.join();
        }
    }
}

fn run(shared: &Shared, role: ThreadRole) {
    let _guard = PoisonOnPanic(shared);
    while let Some(job) = shared.background.next(role) {
        let done = match job {
            BackgroundJob::Flush => shared.flush_full_memtable(),
            BackgroundJob::Compact => {
                let done = shared.compact_once();
                shared.background.on_compaction_done();
                done
            }
        };
        // The error has poisoned the engine and closed the job queue.
        if done.is_err() {
            break;
        }
    }
}

/// Poisons the engine when a thread panics.
struct PoisonOnPanic<'a>(&'a Shared);

impl Drop for PoisonOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.poison("a background thread has panicked");
        }
    }
}
