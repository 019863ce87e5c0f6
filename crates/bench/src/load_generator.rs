//! Load generator: runs the clients in a closed loop, and collects their measurements every second.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use kiva_base::IgnorePoison;
use kiva_console::exit::CliError;
use kiva_console::output::{Output, warn_if_unoptimised};
use kiva_console::signals::Signals;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

use super::contention::CommitCounts;
use super::expectation::Expectation;
use super::progress::{ClientProgress, MeasuredTime};
use super::target::{self, BenchTarget};
use super::workload::{ClientReport, ClientWorkload, OperationStats, Shared};
use super::{BenchPlan, report, runtime};

/// Pause of a client after an error, so that an unavailable server does not cause a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(10);
/// Maximum latency of the histogram; longer ones count as this.
const LATENCY_MAX: Duration = Duration::from_secs(60);
/// Significant digits of the histogram.
const LATENCY_DIGITS: u8 = 3;

/// Measurements of an interval.
pub(crate) struct Interval {
    /// Number of successful operations.
    pub(crate) operations: u64,
    /// Number of failed operations.
    pub(crate) errors: u64,
    /// Pairs and conflicts.
    pub(super) done: OperationStats,
    /// Duration of the interval.
    pub(crate) elapsed: Duration,
    /// Latencies of the successful operations, in nanoseconds.
    pub(crate) latencies: Histogram<u64>,
}

/// Result of a run.
pub(crate) struct Measurement {
    /// Sum of all measured seconds.
    pub(crate) total: Interval,
    /// CPU time of this process in that time.
    pub(crate) processor_time: Duration,
    /// First error of an operation.
    pub(crate) first_error: Option<CliError>,
    /// Longest time for which a client has tried without success.
    pub(crate) longest_wait: Duration,
    /// Number of clients without a successful operation in the measured time.
    pub(crate) starved_clients: u64,
    /// Commits of a contended workload.
    pub(super) commits: CommitCounts,
    /// Expected values of the written keys.
    pub(super) writes: Vec<(u64, Expectation)>,
    /// Received timestamps.
    pub(super) timestamps: Vec<u64>,
    /// Number of verified answers.
    pub(super) compared: u64,
    /// Number of wrong answers.
    pub(super) wrong: u64,
    /// First wrong answer.
    pub(super) first_wrong: Option<String>,
    /// True if a signal ended the run early.
    pub(crate) is_interrupted: bool,
}

impl Interval {
    fn new() -> Self {
        let highest = LATENCY_MAX.as_nanos() as u64;
        Self {
            operations: 0,
            errors: 0,
            done: OperationStats::default(),
            elapsed: Duration::ZERO,
            latencies: Histogram::new_with_bounds(1, highest, LATENCY_DIGITS)
                .expect("the bounds are constants that the library takes"),
        }
    }

    fn add(&mut self, other: &Self) {
        self.operations += other.operations;
        self.errors += other.errors;
        self.done.add(other.done);
        self.elapsed += other.elapsed;
        self.latencies.add(&other.latencies).expect("all histograms have the same bounds");
    }

    /// Returns the number of operations per second.
    pub(crate) fn rate(&self) -> f64 {
        self.per_second(self.operations)
    }

    /// Returns the number of attempts, also of failed operations, for each successful one.
    pub(crate) fn tries_per_operation(&self) -> Option<f64> {
        let tries = self.operations + self.errors + self.done.conflicts;
        (self.operations > 0).then(|| tries as f64 / self.operations as f64)
    }

    /// Converts a count to a rate.
    pub(crate) fn per_second(&self, count: u64) -> f64 {
        match self.elapsed.as_secs_f64() {
            0.0 => 0.0,
            seconds => count as f64 / seconds,
        }
    }
}

/// Measurements of the clients of one thread. The mutex is locked by that thread for every
/// operation, and by the main thread once per second.
struct Recorder(Mutex<Interval>);

impl Recorder {
    fn success(&self, done: OperationStats, elapsed: Duration) {
        let mut interval = self.lock();
        interval.operations += 1;
        interval.done.add(done);
        let nanos = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
        interval.latencies.saturating_record(nanos);
    }

    fn error(&self) {
        self.lock().errors += 1;
    }

    fn take(&self) -> Interval {
        std::mem::replace(&mut self.lock(), Interval::new())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Interval> {
        // The counters are consistent even after a panic.
        self.0.lock().ignore_poison()
    }
}

/// State shared by the main thread and the client threads.
struct BenchControl {
    recorders: Vec<Arc<Recorder>>,
    shared: Arc<Shared>,
    stop: Arc<AtomicBool>,
    time: Arc<MeasuredTime>,
    go: watch::Sender<bool>,
}

/// Runs the workload.
pub(crate) fn run(plan: &BenchPlan, out: &mut Output) -> Result<Measurement, CliError> {
    let plan = Arc::new(plan.clone());
    let recorder = || Arc::new(Recorder(Mutex::new(Interval::new())));
    let control = BenchControl {
        recorders: (0..plan.threads).map(|_| recorder()).collect(),
        shared: Arc::new(Shared {
            // Milliseconds, leaving 2^20 sequence numbers for each of them.
            first_sequence: runtime::wall_ms() << 20,
            ..Shared::default()
        }),
        stop: Arc::new(AtomicBool::new(false)),
        time: Arc::default(),
        go: watch::channel(false).0,
    };
    let (sender, mut results) = mpsc::unbounded_channel();
    let clients = |thread| {
        let plan = Arc::clone(&plan);
        let sender = sender.clone();
        let mut go = control.go.subscribe();
        let recorder = Arc::clone(&control.recorders[thread]);
        let shared = Arc::clone(&control.shared);
        let stop = Arc::clone(&control.stop);
        let time = Arc::clone(&control.time);
        async move {
            let connected = target::connect(&plan, thread).await;
            let (targets, result) = match connected {
                Ok(targets) => (targets, Ok(())),
                Err(failure) => (Vec::new(), Err(failure)),
            };
            // The main thread waits for every thread to connect.
            let _ = sender.send(result);
            // An error means that the main thread has stopped, which ends the clients as well.
            let _ = go.wait_for(|&go| go).await;
            let clients = plan.clients_of(thread).zip(targets.iter().cycle());
            let clients = clients.map(|(client, target)| LoadClient {
                plan: Arc::clone(&plan),
                client,
                target: target.clone(),
                recorder: Arc::clone(&recorder),
                shared: Arc::clone(&shared),
                stop: Arc::clone(&stop),
                time: Arc::clone(&time),
            });
            let reports = runtime::run_tasks(clients.map(LoadClient::run)).await;
            target::close(&targets).await;
            reports
        }
    };
    let controller = async {
        let measured = measure(&plan, &control, &mut results, out).await;
        control.stop.store(true, Ordering::Relaxed);
        control.go.send_replace(true);
        measured
    };
    let (findings, measured) = runtime::on_threads(plan.threads, clients, controller)?;
    let mut measured = measured?;
    for (findings, progress, error) in findings.into_iter().flatten() {
        measured.longest_wait = measured.longest_wait.max(progress.longest_wait);
        measured.starved_clients += u64::from(!progress.has_succeeded);
        measured.absorb(findings, error);
    }
    Ok(measured)
}

/// Client of the load generator.
struct LoadClient {
    plan: Arc<BenchPlan>,
    client: usize,
    target: BenchTarget,
    recorder: Arc<Recorder>,
    shared: Arc<Shared>,
    stop: Arc<AtomicBool>,
    time: Arc<MeasuredTime>,
}

impl LoadClient {
    async fn run(self) -> (ClientReport, ClientProgress, Option<CliError>) {
        let mut workload = ClientWorkload::new(&self.plan, self.client, &self.shared);
        let mut progress = ClientProgress::default();
        let mut first_error = None;
        // With a rate, the clients are spread over its interval.
        let mut pace = self.plan.interval.map(|interval| {
            let offset = interval.mul_f64(self.client as f64 / self.plan.clients as f64);
            let interval = interval.max(Duration::from_nanos(1));
            tokio::time::interval_at((runtime::now() + offset).into(), interval)
        });
        while !self.stop.load(Ordering::Relaxed) {
            if let Some(pace) = &mut pace {
                pace.tick().await;
            }
            let started = runtime::now();
            progress.on_start(started);
            let outcome = match workload.run_operation(&self.target, &self.shared).await {
                Ok(done) => {
                    let now = runtime::now();
                    self.recorder.success(done, now.duration_since(started));
                    progress.on_success(now, &self.time);
                    workload.audit_if_due(&self.target).await
                }
                Err(failure) => Err(failure),
            };
            if let Err(failure) = outcome {
                self.recorder.error();
                first_error.get_or_insert(failure);
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
        progress.end_wait(runtime::now(), &self.time);
        (workload.finish(), progress, first_error)
    }
}

/// Waits for all threads and the warm-up, then measures second by second.
async fn measure(
    plan: &BenchPlan,
    control: &BenchControl,
    results: &mut mpsc::UnboundedReceiver<Result<(), CliError>>,
    out: &mut Output,
) -> Result<Measurement, CliError> {
    let mut signals = Signals::listen()?;
    for _ in 0..plan.threads {
        match results.recv().await {
            Some(result) => result?,
            None => break,
        }
    }
    // Not earlier, or it would come before the error of a cluster that does not answer.
    warn_if_unoptimised("bench");
    report::head(plan, out)?;
    control.go.send_replace(true);
    let mut measured = Measurement::new();
    tokio::select! {
        () = tokio::time::sleep(plan.warmup) => {}
        () = signals.received() => measured.is_interrupted = true,
    }
    let mut taken = runtime::now();
    // The warm-up does not count.
    take(control, &mut taken);
    control.time.start.get_or_init(|| taken);
    let processor_time = runtime::processor_time();
    let mut ticks = tokio::time::interval_at(taken.into(), Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.tick().await;
    for second in 1..=plan.seconds {
        if measured.is_interrupted {
            break;
        }
        tokio::select! {
            _ = ticks.tick() => {}
            () = signals.received() => measured.is_interrupted = true,
        }
        let interval = take(control, &mut taken);
        report::second(second, &interval, out)?;
        measured.total.add(&interval);
    }
    control.time.end.get_or_init(|| taken);
    measured.processor_time = runtime::processor_time().saturating_sub(processor_time);
    Ok(measured)
}

/// Returns the measurements of all threads since `taken`.
fn take(control: &BenchControl, taken: &mut Instant) -> Interval {
    let mut all = Interval::new();
    for recorder in &control.recorders {
        all.add(&recorder.take());
    }
    all.done.conflicts += control.shared.restarts.swap(0, Ordering::Relaxed);
    let now = runtime::now();
    all.elapsed = now.duration_since(*taken);
    *taken = now;
    all
}

impl Measurement {
    /// Returns an empty result.
    pub(super) fn new() -> Self {
        Self {
            total: Interval::new(),
            processor_time: Duration::ZERO,
            first_error: None,
            longest_wait: Duration::ZERO,
            starved_clients: 0,
            commits: CommitCounts::default(),
            writes: Vec::new(),
            timestamps: Vec::new(),
            compared: 0,
            wrong: 0,
            first_wrong: None,
            is_interrupted: false,
        }
    }

    /// Adds the report of a client.
    pub(super) fn absorb(&mut self, findings: ClientReport, error: Option<CliError>) {
        self.writes.extend(findings.writes.into_keys());
        self.commits.add(findings.commits);
        self.timestamps.extend(findings.timestamps);
        self.compared += findings.compared;
        self.wrong += findings.wrong;
        self.first_wrong = self.first_wrong.take().or(findings.first_wrong);
        self.first_error = self.first_error.take().or(error);
    }
}
