//! Sampling on a thread beside a workload.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, thread};

use kiva_launcher::Process;

/// Microseconds by the name of locks, or of threads without their numbers.
pub(crate) type CpuTimes = BTreeMap<String, f64>;

/// Name for the threads that have ended: subcompactions, and parts of flushes.
pub(crate) const ENDED: &str = "ended";

/// Runs `work`, and returns the CPU time that a process uses in its first seconds.
#[expect(clippy::disallowed_methods, reason = "samples a real process")]
pub(crate) fn cpu_by_thread<T>(
    process: &Process,
    seconds: u64,
    work: impl FnOnce() -> T,
) -> (T, CpuTimes) {
    let tasks = format!("/proc/{}/task", process.id().as_raw_nonzero());
    let sample = || {
        let mut times = CpuTimes::new();
        let mut add = |sign: f64| {
            let mut rest = process.processor_time().unwrap_or_default().as_micros() as f64;
            for (name, micros) in read_threads(&tasks) {
                *times.entry(name).or_default() += sign * micros;
                rest -= micros;
            }
            *times.entry(ENDED.into()).or_default() += sign * rest;
        };
        add(-1.0);
        thread::sleep(Duration::from_secs(seconds));
        add(1.0);
        times
    };
    thread::scope(|scope| {
        let sampling = scope.spawn(sample);
        (work(), sampling.join().unwrap_or_default())
    })
}

/// Runs `work`, and takes a sample at its start and after each second.
pub(crate) fn sample_each_second<S: Send, T>(
    sample: impl Fn() -> S + Send,
    work: impl FnOnce() -> T,
) -> (T, Vec<S>) {
    thread::scope(|scope| {
        let (running, ended) = mpsc::sync_channel::<()>(0);
        let sampling = scope.spawn(move || {
            let mut samples = vec![sample()];
            while ended.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                samples.push(sample());
            }
            samples
        });
        let result = work();
        drop(running);
        (result, sampling.join().expect("sampling does not panic"))
    })
}

/// Runs `work` beside this many numbered workers, and returns their results.
pub(crate) fn beside_workers<T: Send>(
    count: usize,
    worker: impl Fn(usize) -> T + Sync,
    work: impl FnOnce(),
) -> Vec<T> {
    thread::scope(|scope| {
        let worker = &worker;
        let running = Vec::from_iter((0..count).map(|it| scope.spawn(move || worker(it))));
        work();
        running.into_iter().map(|it| it.join().expect("a worker does not panic")).collect()
    })
}

/// Reads the threads that exist now.
fn read_threads(tasks: &str) -> impl Iterator<Item = (String, f64)> {
    fs::read_dir(tasks).into_iter().flatten().flatten().filter_map(|task| {
        let read = |file| fs::read_to_string(task.path().join(file)).ok();
        let name = read("comm")?.trim_end_matches(|it: char| !it.is_alphabetic()).to_owned();
        Some((name, read("schedstat")?.split(' ').next()?.parse::<f64>().ok()? / 1e3))
    })
}
