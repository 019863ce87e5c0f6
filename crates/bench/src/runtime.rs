//! Threads, tasks and clocks of a benchmark.
#![expect(
    clippy::disallowed_methods,
    reason = "benchmarks measure real time, with clients on real threads"
)]

use std::future::Future;
use std::io;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

/// Runs `make(0)`, `make(1)`, … on separate threads with single-threaded runtimes, and `controller`
/// on this thread. Returns the results of all.
pub(crate) fn on_threads<T, F, B>(
    threads: usize,
    make: impl Fn(usize) -> F + Sync,
    controller: B,
) -> io::Result<(Vec<T>, B::Output)>
where
    T: Send,
    F: Future<Output = T>,
    B: Future,
{
    let single_threaded = || Builder::new_current_thread().enable_all().build();
    let here = single_threaded()?;
    let runtimes = (0..threads).map(|_| single_threaded()).collect::<io::Result<Vec<_>>>()?;
    thread::scope(|scope| {
        let make = &make;
        let mut handles = Vec::new();
        for (position, runtime) in runtimes.into_iter().enumerate() {
            let run = move || runtime.block_on(make(position));
            let builder = thread::Builder::new().name(format!("bench-{position}"));
            handles.push(builder.spawn_scoped(scope, run)?);
        }
        let controller = here.block_on(controller);
        let results = handles.into_iter().map(|handle| match handle.join() {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        });
        Ok((results.collect(), controller))
    })
}

/// Starts a thread.
pub(crate) fn spawn_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<thread::JoinHandle<T>> {
    thread::Builder::new().name(name.to_owned()).spawn(work)
}

/// Runs tasks concurrently and returns all results.
pub(crate) async fn run_tasks<F>(tasks: impl IntoIterator<Item = F>) -> Vec<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let mut running = JoinSet::new();
    for task in tasks {
        running.spawn(task);
    }
    running.join_all().await
}

/// Returns the current time.
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Returns the Unix time in milliseconds.
pub(crate) fn wall_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}

/// Returns the CPU time of this process, over all threads.
pub(crate) fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u32::try_from(time.tv_nsec).unwrap_or(0);
    Duration::new(seconds, nanos)
}
