//! Threads of the store loops and of background work.
//!
//! | thread | does |
//! |---|---|
//! | `loop-N` | iterations of store loop *N* when a tick is due or all workers wait for the disk |
//! | `work-N` | two per loop: all other iterations, and the log writes that they produce |
//! | `urgent` | flushes splits and merges, on which regions wait |
//! | `install` | installs snapshots, deletes the data of destroyed peers |
//! | `digest` | reads whole regions for consistency and split checks, at low priority |
//! | `log-fetch` | reads log entries that are not in the page cache |
//! | `flush` | flushes `data` periodically, so that the log can be truncated |
//! | `disk-space` | monitors the free disk space |
//!
//! A machine gets one store loop per four cores, and at least one. The `workers` module distributes
//! the work among the three threads of a loop; threads that serve clients run iterations, too
//! (`inline`). When a thread ends unexpectedly, the others stop as well, and
//! [`StoreThreads::start`]'s `alive` is dropped: a partly running store is worse than none.

mod inline;
mod workers;

use std::collections::VecDeque;
use std::io;
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kiva_base::{Clock, IgnorePoison, Moment};
use kiva_engine::{Engine, Health};
use kiva_raftlog::limits::SYNCS_MAX;
use kiva_raftlog::{Log, LogWriteError};

use crate::apply::ApplyLoop;
use crate::apply::queue::{ApplyQueue, EngineWork};
use crate::full_disk::SpaceReclaimer;
use crate::limits::{
    APPLY_TIME_MAX, DIGEST_BYTES_PER_SECOND, DISK_SPACE_CHECK_INTERVAL, FLUSH_CHECK_INTERVAL,
    FLUSH_INTERVAL, FLUSH_LOG_BYTES, LOG_DELETE_PAUSE, SHUTDOWN_GRACE,
};
use crate::log_gc;
use crate::mailbox::{Mailbox, route_result};
use crate::message::{BackgroundTask, Outbox, StoreMsg, TaskQueue};
use crate::placement::Placement;
use crate::snapshot::RateLimiter;
use crate::store::StoreLoop;
use crate::sync::mpsc::{
    Receiver, RecvTimeoutError, Sender, SyncSender, TryRecvError, channel, sync_channel,
};
use crate::sync::thread::{self, JoinHandle};
use crate::timings::ReplicaTimings;
use crate::transport::Transport;
use inline::InlineLoop;
pub use inline::InlineRunner;
use workers::{IterationEnd, LogWriteJob, LoopWorkers, NextWork, WorkerRole};

/// Returns the number of store loops for a machine with this many cores.
pub fn loops(cores: usize) -> usize {
    (cores / 4).max(1)
}

/// Store loop with its ports.
pub struct LoopParts {
    /// The store loop.
    pub store: StoreLoop,
    /// The apply loop of its regions.
    pub apply: ApplyLoop,
    /// Incoming messages.
    pub mailbox: Mailbox,
    /// Connection to other stores.
    pub transport: Box<dyn Transport>,
    /// Connection to the scheduler.
    pub placement: Box<dyn Placement>,
}

/// All threads of a store's replicas.
#[must_use = "dropping it stops the threads"]
pub struct StoreThreads {
    mailboxes: Vec<Mailbox>,
    inline: InlineRunner,
    loops: Vec<JoinHandle<()>>,
    worker: Option<JoinHandle<()>>,
    /// Background threads, each with a sender that stops it when dropped.
    maintenance: Vec<(SyncSender<()>, JoinHandle<()>)>,
}

impl StoreThreads {
    /// Starts the threads. `alive` is dropped when one of them ends. If that was unexpected, the
    /// engine or the log has failed, and the store is unusable.
    pub fn start(
        loops: Vec<LoopParts>,
        engine: Arc<dyn Engine>,
        log: Log,
        clock: Arc<dyn Clock>,
        alive: impl Send + Sync + 'static,
    ) -> io::Result<Self> {
        let mailboxes: Vec<_> = loops.iter().map(|parts| parts.mailbox.clone()).collect();
        let scrub_interval = loops.first().map_or(Duration::ZERO, |it| it.store.scrub_interval());
        let all_workers: Vec<_> =
            loops.iter().map(|parts| Arc::new(LoopWorkers::new(parts.store.next_tick()))).collect();
        let group = Arc::new(ThreadGroup {
            mailboxes: mailboxes.clone(),
            all_workers: all_workers.clone(),
            alive: Mutex::new(Some(Box::new(alive))),
        });
        let (urgent, waiting) = channel();
        let worker = {
            let engine = engine.clone();
            let mailboxes = mailboxes.clone();
            let run = move || run_tasks(&waiting, &*engine, &mailboxes, &mut |_| true);
            spawn("urgent".into(), &group, run)?
        };
        let mut maintenance = Vec::new();
        let mut start_queue = |name: &str| {
            let (stop, stopped) = sync_channel::<()>(1);
            let (queue, waiting) = channel();
            let engine = engine.clone();
            let mailboxes = mailboxes.clone();
            // The queue may be long. Tasks left at shutdown are started again after the restart.
            let mut should_continue = move |_| stopped.try_recv() == Err(TryRecvError::Empty);
            let run = move || run_tasks(&waiting, &*engine, &mailboxes, &mut should_continue);
            maintenance.push((stop, spawn(name.into(), &group, run)?));
            io::Result::Ok(queue)
        };
        let data = start_queue("install")?;
        let log_fetch = start_queue("log-fetch")?;
        let (stop, stopped) = sync_channel(1);
        let (low_priority, waiting) = channel();
        let slow_worker = {
            let engine = engine.clone();
            let mailboxes = mailboxes.clone();
            let throttle = RateLimiter::new(NonZeroU64::new(DIGEST_BYTES_PER_SECOND));
            let mut reader = ThrottledReader { throttle, read: 0, clock: clock.clone(), stopped };
            let mut should_continue = move |bytes| reader.wait_for_turn(bytes);
            move || run_tasks(&waiting, &*engine, &mailboxes, &mut should_continue)
        };
        maintenance.push((stop, spawn("digest".into(), &group, slow_worker)?));
        let (stop, stopped) = sync_channel(1);
        let flushed = log.clone();
        let own = engine.clone();
        let flush = move || flush(&*own, &flushed, scrub_interval, &stopped);
        maintenance.push((stop, spawn("flush".into(), &group, flush)?));
        let (stop, stopped) = sync_channel(1);
        let watched = log.clone();
        let watch = move || watch_disk_space(&watched, &stopped);
        maintenance.push((stop, spawn("disk-space".into(), &group, watch)?));
        let queues = TaskSenders { urgent, data, low_priority, log_fetch };
        let mut threads = Vec::new();
        let mut inline_loops = Vec::new();
        for (number, (parts, workers)) in loops.into_iter().zip(all_workers).enumerate() {
            let mailbox = parts.mailbox.clone();
            let timings = parts.store.timings().clone();
            mailbox.set_waker(workers.clone());
            let driver = LoopDriver {
                number,
                parts,
                queues: queues.clone(),
                messages: VecDeque::new(),
                stopping: None,
                engine: engine.clone(),
                apply_queue: ApplyQueue::default(),
                stalled_since: None,
            };
            let loop_worker = LoopWorker {
                workers,
                driver: Arc::new(Mutex::new(driver)),
                mailbox,
                log: log.clone(),
                timings,
                clock: clock.clone(),
            };
            // Weak, or it would keep the replicas alive after a failure, and with them the waiters,
            // which are answered by being dropped.
            inline_loops.push(InlineLoop {
                workers: loop_worker.workers.clone(),
                driver: Arc::downgrade(&loop_worker.driver),
                clock: loop_worker.clock.clone(),
            });
            for worker in 0..SYNCS_MAX {
                let name = format!("work-{}", number * SYNCS_MAX + worker);
                let loop_worker = loop_worker.clone();
                threads.push(spawn(name, &group, move || loop_worker.serve(WorkerRole::Worker))?);
            }
            let serve = move || loop_worker.serve(WorkerRole::Ticker);
            threads.push(spawn(format!("loop-{number}"), &group, serve)?);
        }
        Ok(Self {
            mailboxes,
            inline: InlineRunner { loops: inline_loops, group },
            loops: threads,
            worker: Some(worker),
            maintenance,
        })
    }

    /// Returns a handle for threads that serve clients.
    pub fn inline_runner(&self) -> InlineRunner {
        self.inline.clone()
    }
}

impl Drop for StoreThreads {
    /// Refuses new requests, gives the loops a short time to finish, and returns when every waiter
    /// is answered and every thread has ended.
    fn drop(&mut self) {
        for mailbox in &self.mailboxes {
            mailbox.close();
        }
        for thread in self.loops.drain(..) {
            join(thread);
        }
        // Late requests are answered by being dropped.
        for mailbox in &self.mailboxes {
            mailbox.abandon();
        }
        // Ends when the last loop has dropped its sender.
        if let Some(thread) = self.worker.take() {
            join(thread);
        }
        for (stop, thread) in self.maintenance.drain(..) {
            drop(stop);
            join(thread);
        }
    }
}

fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a thread of the store has panicked");
    }
}

/// Result of a thread or an iteration, on which the others depend.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ThreadEnd {
    /// The thread was told to stop.
    Stopped,
    /// The iteration is over, and its thread continues.
    Running,
    Failed,
}

/// Threads that all stop when one of them fails.
struct ThreadGroup {
    mailboxes: Vec<Mailbox>,
    all_workers: Vec<Arc<LoopWorkers>>,
    /// Dropped when the first thread ends.
    alive: Mutex<Option<Box<dyn Send + Sync>>>,
}

/// Stops the group when a thread ends unexpectedly, including by a panic.
struct ThreadGuard {
    group: Arc<ThreadGroup>,
    how: ThreadEnd,
}

impl Drop for ThreadGuard {
    fn drop(&mut self) {
        if self.how == ThreadEnd::Failed {
            // Waiters keep the mailbox alive, and would wait forever.
            for mailbox in &self.group.mailboxes {
                mailbox.abandon();
            }
            for workers in &self.group.all_workers {
                workers.fail();
            }
        }
        if self.how != ThreadEnd::Running {
            drop(self.group.alive.lock().ignore_poison().take());
        }
    }
}

fn spawn(
    name: String,
    group: &Arc<ThreadGroup>,
    serve: impl FnOnce() -> ThreadEnd + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let end = ThreadGuard { group: group.clone(), how: ThreadEnd::Failed };
    thread::Builder::new().name(name).spawn(move || {
        let mut end = end;
        end.how = serve();
    })
}

/// State shared by the threads of a loop.
#[derive(Clone)]
struct LoopWorker {
    workers: Arc<LoopWorkers>,
    /// Locked by the thread that runs the current iteration.
    driver: Arc<Mutex<LoopDriver>>,
    mailbox: Mailbox,
    log: Log,
    timings: Arc<ReplicaTimings>,
    clock: Arc<dyn Clock>,
}

impl LoopWorker {
    fn serve(self, role: WorkerRole) -> ThreadEnd {
        loop {
            match self.workers.next(role, &*self.clock) {
                NextWork::Iteration => {
                    let result = run_iteration(&self.driver, &self.workers, &*self.clock);
                    let Some(end) = result else { return ThreadEnd::Failed };
                    self.workers.end_iteration(end);
                }
                NextWork::Write(jobs) => {
                    if let Err(error) = self.write(jobs) {
                        tracing::error!(%error, "log write failed; shutting down");
                        return ThreadEnd::Failed;
                    }
                }
                NextWork::Stop => return ThreadEnd::Stopped,
            }
        }
    }

    /// Writes the log batch of each iteration and syncs once for all of them. Receipts may arrive
    /// out of order: each covers the earlier ones, and so does a sync.
    fn write(&self, jobs: Vec<LogWriteJob>) -> Result<(), LogWriteError> {
        let mut end = None;
        let started = self.clock.now();
        // A disk can hang in a write as well as in a sync.
        self.log.slow_store().begin_wait(started);
        for job in &jobs {
            end = Some(self.log.write(&job.batch)?);
        }
        let began = self.clock.now();
        self.workers.written(began);
        if let Some(end) = end {
            self.log.sync(&end)?;
            let now = self.clock.now();
            self.timings.log_sync.record_duration(now.since(began));
            self.timings.log_append.record_duration(now.since(started));
        }
        for job in jobs {
            self.mailbox.send_without_wake(StoreMsg::Synced(job.after_sync));
        }
        let ended = self.clock.now();
        self.log.slow_store().end_wait(started, ended);
        self.workers.synced(began, ended);
        Ok(())
    }
}

/// Runs an iteration on the calling thread. Returns `None` if this or an earlier one has failed.
fn run_iteration(
    driver: &Mutex<LoopDriver>,
    workers: &LoopWorkers,
    clock: &dyn Clock,
) -> Option<IterationEnd> {
    driver.lock().ok()?.iterate(workers, clock)
}

/// A loop with the state of its driver.
struct LoopDriver {
    number: usize,
    parts: LoopParts,
    queues: TaskSenders,
    /// Internal messages for the next iteration.
    messages: VecDeque<StoreMsg>,
    /// Deadline of the shutdown, once it has begun.
    stopping: Option<Moment>,
    engine: Arc<dyn Engine>,
    apply_queue: ApplyQueue,
    /// Moment since which committed entries wait for a stalled engine.
    stalled_since: Option<Moment>,
}

impl LoopDriver {
    /// Runs one iteration; `None` if the engine has failed.
    fn iterate(&mut self, workers: &LoopWorkers, clock: &dyn Clock) -> Option<IterationEnd> {
        let now = clock.now();
        // Messages that arrived before the mailbox was closed are handled below.
        if self.stopping.is_none() && self.parts.mailbox.is_closed() {
            self.stopping = Some(now + SHUTDOWN_GRACE);
        }
        self.parts.mailbox.take(&mut self.messages);
        let messages = self.messages.len();
        self.parts.store.begin(now);
        while let Some(message) = self.messages.pop_front() {
            self.parts.store.handle(message, now);
        }
        let out = self.parts.store.end();
        self.carry_out(out, workers, clock)?;
        self.track_apply_stall(now);
        let has_more = !self.messages.is_empty()
            || !self.parts.mailbox.is_empty()
            || !self.apply_queue.is_empty() && self.engine.health() != Health::Slowdown;
        let is_over = self.stopping.is_some_and(|end| now >= end || self.parts.store.is_idle());
        let next_tick = self.parts.store.next_tick();
        Some(IterationEnd { messages, next_tick, has_more, is_last: is_over && !has_more })
    }

    /// Records the begin and end of write stalls that delay committed entries.
    fn track_apply_stall(&mut self, now: Moment) {
        let delay = self.parts.store.apply_delay();
        match self.stalled_since {
            None if !self.apply_queue.is_empty() => {
                delay.begin_wait(now);
                self.stalled_since = Some(now);
            }
            Some(began) if self.apply_queue.is_empty() => {
                delay.end_wait(began, now);
                self.parts.store.timings().write_stall.record_duration(now.since(began));
                self.stalled_since = None;
            }
            _ => {}
        }
    }

    /// Carries out the outbox, except for the log write, which is left to the workers. Returns
    /// `None` if the engine has failed.
    fn carry_out(&mut self, out: Outbox, workers: &LoopWorkers, clock: &dyn Clock) -> Option<()> {
        let Outbox { log, after_sync, envelopes, snapshots, apply, tasks, .. } = out;
        let Outbox { reports, stale_peer_checks, split_id_requests, request_timestamp, .. } = out;
        if !log.is_empty() {
            // Applying takes long enough to wake another worker for the log.
            let is_urgent = !apply.is_empty();
            workers.add_write(LogWriteJob { batch: log, after_sync }, is_urgent);
        }
        let transport = &mut self.parts.transport;
        if !envelopes.is_empty() {
            for (to, envelope) in envelopes {
                transport.send(to, envelope);
            }
            transport.flush();
        }
        for (to, snapshot) in snapshots {
            transport.send_snapshot(to, snapshot);
        }
        self.apply_queue.push(apply, tasks);
        self.run_engine_work(clock)?;
        for report in reports {
            self.parts.placement.report_region(report);
        }
        for (record, peer) in stale_peer_checks {
            self.parts.placement.check_stale_peer(record, peer);
        }
        for request in split_id_requests {
            self.parts.placement.request_split_ids(request);
        }
        if let Some(now) = request_timestamp {
            self.parts.placement.request_timestamp(now);
        }
        Some(())
    }

    /// Passes queued work to the engine, unless a write stall is near. In that case the next
    /// iteration retries, at the latest with the next tick. Returns `None` if the engine has
    /// failed.
    fn run_engine_work(&mut self, clock: &dyn Clock) -> Option<()> {
        let mut spent = Duration::ZERO;
        while spent < APPLY_TIME_MAX
            && let Some(work) = self.apply_queue.next(self.engine.health())
        {
            match work {
                EngineWork::Apply(messages) => {
                    let began = clock.now();
                    match self.parts.apply.handle(messages) {
                        Ok(applied) if applied.is_empty() => {}
                        Ok(applied) => self.messages.push_back(StoreMsg::Applied(applied)),
                        Err(error) => {
                            tracing::error!(%error, "engine failed; shutting down");
                            return None;
                        }
                    }
                    let took = clock.now().since(began);
                    self.parts.store.timings().apply.record_duration(took);
                    spent += took;
                }
                // If the thread has ended, the whole store stops.
                EngineWork::Task(task) => {
                    drop(self.queues.of(task.queue()).send((self.number, task)));
                }
            }
        }
        Some(())
    }
}

/// Senders to the background threads.
#[derive(Clone)]
struct TaskSenders {
    urgent: Sender<(usize, BackgroundTask)>,
    data: Sender<(usize, BackgroundTask)>,
    log_fetch: Sender<(usize, BackgroundTask)>,
    low_priority: Sender<(usize, BackgroundTask)>,
}

impl TaskSenders {
    fn of(&self, kind: TaskQueue) -> &Sender<(usize, BackgroundTask)> {
        match kind {
            TaskQueue::Urgent => &self.urgent,
            TaskQueue::Data => &self.data,
            TaskQueue::LowPriority => &self.low_priority,
            TaskQueue::LogFetch => &self.log_fetch,
        }
    }
}

/// Runs background tasks in order.
fn run_tasks(
    tasks: &Receiver<(usize, BackgroundTask)>,
    engine: &dyn Engine,
    mailboxes: &[Mailbox],
    should_continue: &mut dyn FnMut(usize) -> bool,
) -> ThreadEnd {
    while let Ok((loop_number, task)) = tasks.recv() {
        if !should_continue(0) {
            break;
        }
        match task.run_throttled(engine, should_continue) {
            Ok(done) => route_result(mailboxes, loop_number, done),
            Err(error) => {
                tracing::error!(%error, "engine failed; shutting down");
                return ThreadEnd::Failed;
            }
        }
    }
    ThreadEnd::Stopped
}

/// Rate limiter of low-priority reads.
struct ThrottledReader {
    throttle: RateLimiter,
    /// Bytes read since the last pause.
    read: u64,
    clock: Arc<dyn Clock>,
    stopped: Receiver<()>,
}

impl ThrottledReader {
    /// Accounts for `bytes` read and waits as long as the rate limit demands. Returns false if the
    /// thread has to stop.
    fn wait_for_turn(&mut self, bytes: usize) -> bool {
        const PIECE: u64 = 1 << 20;
        self.read += bytes as u64;
        if self.read < PIECE {
            return true;
        }
        let now = self.clock.now();
        let pause = self.throttle.grant(std::mem::take(&mut self.read), now).since(now);
        matches!(self.stopped.recv_timeout(pause), Err(RecvTimeoutError::Timeout))
    }
}

/// Monitors the free disk space. Has its own thread because a flush may take long under load.
fn watch_disk_space(log: &Log, stopped: &Receiver<()>) -> ThreadEnd {
    while matches!(stopped.recv_timeout(DISK_SPACE_CHECK_INTERVAL), Err(RecvTimeoutError::Timeout))
    {
        match log.refresh_disk_space() {
            Ok(true) if log.is_disk_space_low() => {
                tracing::warn!("disk nearly full: rejecting writes except deletes");
            }
            Ok(true) => tracing::info!("enough disk space again: accepting writes"),
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "failed to read the free disk space"),
        }
    }
    ThreadEnd::Stopped
}

/// Flushes when the log has grown or enough time has passed, and before shutdown. Marks an idle
/// log, which confirms that its content was durable, and scrubs it. Reclaims space while the
/// disk is nearly full.
fn flush(
    engine: &dyn Engine,
    log: &Log,
    scrub_interval: Duration,
    stopped: &Receiver<()>,
) -> ThreadEnd {
    let mut waited = Duration::ZERO;
    let mut flushed = log.position();
    let mut previous = log.position();
    let mut forced = flushed;
    let mut flushes = 0;
    let mut reclaimer = SpaceReclaimer::default();
    loop {
        let is_over =
            !matches!(stopped.recv_timeout(FLUSH_CHECK_INTERVAL), Err(RecvTimeoutError::Timeout));
        waited += FLUSH_CHECK_INTERVAL;
        let now = log.position();
        let grown = now.0.saturating_sub(flushed.0);
        let stats = engine.stats();
        let has_flushed = std::mem::replace(&mut flushes, stats.flushes) < stats.flushes;
        let is_due = grown >= FLUSH_LOG_BYTES + 2 * stats.flush_trigger_bytes && !has_flushed
            || waited >= FLUSH_INTERVAL && now > forced;
        // Shutdown ends the pauses.
        let pause = || _ = stopped.recv_timeout(LOG_DELETE_PAUSE);
        let done = if is_due || is_over {
            waited = Duration::ZERO;
            flushed = now;
            forced = now;
            log_gc::flush_and_compact(engine, log, pause)
        } else if has_flushed && grown >= FLUSH_LOG_BYTES / 2 {
            flushed = now;
            log_gc::compact_flushed(engine, log, pause)
        } else {
            Ok(())
        };
        let done = if is_over { done } else { done.and_then(|()| reclaimer.step(engine, log)) };
        let is_idle = now == previous || is_over;
        let done =
            if is_idle { done.and_then(|()| Ok(log.mark_durable().map(drop)?)) } else { done };
        let maintained = log.maintain(FLUSH_CHECK_INTERVAL, scrub_interval);
        // The engine has logged a failed read, and the log only stays longer.
        if let Err(error) = maintained.map_err(Into::into).and(done)
            && !error.is_read_failure()
        {
            tracing::error!(%error, "flush failed; shutting down");
            return ThreadEnd::Failed;
        }
        if is_over {
            return ThreadEnd::Stopped;
        }
        previous = log.position();
    }
}

#[cfg(test)]
mod tests;
