//! [`LoopWorkers`]: distributes the work of one loop among its threads.
//!
//! A loop has iterations, which one thread at a time may run, and log writes, which take as long as
//! the disk does. With separate threads for the two, every write of a single client would pay for
//! waking both in turn. So the thread that has run an iteration writes and syncs its output, and
//! then runs the iteration that handles the receipt; the others sleep. They join only if more
//! messages are waiting: the next iteration gathers while the last one is being synced.
//!
//! ```text
//!   one client:    ─ iteration ─ write, sync ─ iteration ─────────── one thread, woken once
//!   many clients:  ─ iteration ─ write, sync ─ iteration ─ write, sync ─
//!                                ─ iteration ─ write, sync ─ iteration ─
//! ```
//!
//! On a slow disk, a second sync is delayed by a part of the first one's duration. Related writes,
//! such as the keys of a transaction in several regions, arrive one after the other: without the
//! delay, the first of them would occupy both syncs, and the rest would wait for two.
//!
//! One thread is the ticker: it runs iterations in which only a tick is due, and those that are due
//! while all others wait for the disk. It never writes, so a slow disk delays no tick.

use std::mem;
use std::time::Duration;

use kiva_base::{Clock, IgnorePoison, Moment};
use kiva_raftlog::LogBatch;

use super::inline;
use crate::limits::{GROUP_SYNC_DELAY_DIVISOR, GROUP_SYNC_LATENCY_MIN};
use crate::mailbox::MailboxWaker;
use crate::message::AfterSyncList;
use crate::sync::{Condvar, Mutex, MutexGuard};

/// Role of a loop's thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WorkerRole {
    /// Runs iterations and log writes.
    Worker,
    /// Runs iterations only, so that ticks are never late.
    Ticker,
}

/// Next work of a thread.
pub(super) enum NextWork {
    /// An iteration of the loop, to be ended with [`LoopWorkers::end_iteration`].
    Iteration,
    /// Log writes in order. After [`LoopWorkers::written`] the next ones may follow.
    Write(Vec<LogWriteJob>),
    /// The thread has to end.
    Stop,
}

/// Log write of one iteration, and the work that is due once it is durable.
pub(super) struct LogWriteJob {
    pub(super) batch: LogBatch,
    pub(super) after_sync: AfterSyncList,
}

/// Result of an iteration.
pub(super) struct IterationEnd {
    /// Number of messages handled.
    pub(super) messages: usize,
    pub(super) next_tick: Moment,
    /// True if another iteration is due.
    pub(super) has_more: bool,
    /// True if the loop has stopped.
    pub(super) is_last: bool,
}

/// Pause of the ticker while another thread's iteration takes longer than a tick.
const LATE_ITERATION_WAIT: Duration = Duration::from_millis(1);

/// Messages of an iteration that is over sooner than another thread could be woken.
const SHORT_ITERATION_MESSAGES: usize = 8;

/// Scheduler of a loop's threads.
///
/// Invariants:
/// - At most one iteration and one log write run at a time; syncs may overlap.
/// - If `has_messages` is set or a write is pending, a thread is awake or was woken.
pub(super) struct LoopWorkers {
    state: Mutex<WorkerState>,
    /// Wakes idle workers.
    work_available: Condvar,
    /// Wakes the ticker.
    ticker_wakeup: Condvar,
}

struct WorkerState {
    has_messages: bool,
    /// True if a worker was woken for the messages, or will see them anyway. An inline runner does
    /// not count, as it may be late.
    is_notified: bool,
    in_iteration: bool,
    /// True if the last iteration was long.
    is_busy: bool,
    next_tick: Moment,
    writes: Vec<LogWriteJob>,
    in_write: bool,
    /// Syncs in progress, the begin of the last one, and the duration of the last finished one.
    syncs: usize,
    last_sync: Moment,
    sync_time: Duration,
    /// Number of idle workers, and whether the ticker sleeps.
    idle: usize,
    is_ticker_waiting: bool,
    is_over: bool,
}

impl LoopWorkers {
    pub(super) fn new(next_tick: Moment) -> Self {
        let state = WorkerState {
            has_messages: false,
            is_notified: false,
            in_iteration: false,
            is_busy: false,
            next_tick,
            writes: Vec::new(),
            in_write: false,
            syncs: 0,
            last_sync: Moment::default(),
            sync_time: Duration::ZERO,
            idle: 0,
            is_ticker_waiting: false,
            is_over: false,
        };
        Self {
            state: Mutex::new(state),
            work_available: Condvar::new(),
            ticker_wakeup: Condvar::new(),
        }
    }

    /// Waits until there is work for `role`.
    pub(super) fn next(&self, role: WorkerRole, clock: &dyn Clock) -> NextWork {
        let mut state = self.lock();
        loop {
            let now = clock.now();
            let is_iteration_due = !state.is_over
                && !state.in_iteration
                && (state.has_messages || now >= state.next_tick);
            let left = state.left_to_gather(now);
            let is_write_due = role == WorkerRole::Worker && state.is_write_due() && left.is_zero();
            // With both an iteration and a write due, a sleeping worker takes the write. If all of
            // them wait for the disk, the ticker has to take the iteration, because it cannot
            // write.
            let leave_to_ticker = is_write_due && state.idle == 0 && state.is_ticker_waiting;
            if is_iteration_due && !leave_to_ticker {
                state.begin_iteration();
                self.notify_writer(state);
                return NextWork::Iteration;
            }
            if is_write_due {
                state.in_write = true;
                let writes = mem::take(&mut state.writes);
                if is_iteration_due {
                    unlock_and_notify(state, &self.ticker_wakeup);
                }
                return NextWork::Write(writes);
            }
            if state.is_over {
                return NextWork::Stop;
            }
            state = match role {
                WorkerRole::Worker => {
                    state.idle += 1;
                    let mut state = if state.is_write_due() {
                        let waited = self.work_available.wait_timeout(state, left);
                        waited.ignore_poison().0
                    } else {
                        self.work_available.wait(state).ignore_poison()
                    };
                    state.idle -= 1;
                    state
                }
                WorkerRole::Ticker => {
                    if state.needs_writer() {
                        self.work_available.notify_one();
                    }
                    let pause = state.next_tick.since(now).max(LATE_ITERATION_WAIT);
                    state.is_ticker_waiting = true;
                    let (mut state, _) =
                        self.ticker_wakeup.wait_timeout(state, pause).ignore_poison();
                    state.is_ticker_waiting = false;
                    state
                }
            };
        }
    }

    /// Adds the log write of the current iteration. The thread that runs the iteration writes it
    /// afterwards; if `is_urgent`, an idle worker does so at once.
    pub(super) fn add_write(&self, job: LogWriteJob, is_urgent: bool) {
        let mut state = self.lock();
        if state.is_over {
            // A failure has dropped the earlier writes, so this one would leave a gap in the log.
            return;
        }
        state.writes.push(job);
        if is_urgent {
            self.notify_writer(state);
        }
    }

    /// Ends an iteration.
    pub(super) fn end_iteration(&self, end: IterationEnd) {
        let mut state = self.lock();
        state.in_iteration = false;
        state.is_busy = end.messages > SHORT_ITERATION_MESSAGES;
        state.next_tick = end.next_tick;
        state.has_messages |= end.has_more;
        if end.is_last {
            state.is_over = true;
            self.work_available.notify_all();
            self.ticker_wakeup.notify_all();
        }
    }

    /// Starts an iteration on a thread that is no worker, if one is due and none is running. To be
    /// ended with [`Self::end_inline`].
    pub(super) fn try_begin_inline(&self) -> bool {
        let mut state = self.lock();
        let may_run = state.has_messages && !state.in_iteration && !state.is_over;
        if may_run {
            state.begin_iteration();
        }
        may_run
    }

    /// Ends the iteration of an inline runner. Its log write is left to the workers. Returns true
    /// if another iteration is due, which the runner has to run.
    pub(super) fn end_inline(&self, end: IterationEnd) -> bool {
        self.end_iteration(end);
        let state = self.lock();
        let is_due = state.has_messages && !state.in_iteration;
        self.notify_writer(state);
        is_due
    }

    /// Notes that the batches are written and their sync begins: the next write may start.
    pub(super) fn written(&self, now: Moment) {
        let mut state = self.lock();
        state.in_write = false;
        state.syncs += 1;
        state.last_sync = now;
        self.notify_writer(state);
    }

    /// Notes that a sync has finished and its message is in the mailbox. The caller asks for work
    /// next.
    pub(super) fn synced(&self, began: Moment, now: Moment) {
        let mut state = self.lock();
        state.syncs -= 1;
        state.sync_time = now.since(began);
        state.has_messages = true;
        state.is_notified = true;
    }

    /// Stops all threads after a fatal failure.
    pub(super) fn fail(&self) {
        let mut state = self.lock();
        state.is_over = true;
        state.writes.clear();
        self.work_available.notify_all();
        self.ticker_wakeup.notify_all();
    }

    fn notify_writer(&self, state: MutexGuard<'_, WorkerState>) {
        if state.needs_writer() {
            unlock_and_notify(state, &self.work_available);
        }
    }

    fn lock(&self) -> MutexGuard<'_, WorkerState> {
        self.state.lock().ignore_poison()
    }
}

/// Wakes a thread. Under the lock, it would preempt this one only to wait again.
fn unlock_and_notify(state: MutexGuard<'_, WorkerState>, wakeup: &Condvar) {
    drop(state);
    wakeup.notify_one();
}

impl WorkerState {
    fn begin_iteration(&mut self) {
        self.in_iteration = true;
        self.has_messages = false;
        self.is_notified = false;
    }

    fn is_write_due(&self) -> bool {
        !self.in_write && !self.writes.is_empty()
    }

    fn needs_writer(&self) -> bool {
        self.is_write_due() && self.idle > 0
    }

    /// Returns the time for which a write gathers more batches, while another sync is in progress.
    fn left_to_gather(&self, now: Moment) -> Duration {
        if self.syncs == 0 || self.is_over || self.sync_time < GROUP_SYNC_LATENCY_MIN {
            return Duration::ZERO;
        }
        (self.last_sync + self.sync_time / GROUP_SYNC_DELAY_DIVISOR).since(now)
    }
}

impl MailboxWaker for LoopWorkers {
    /// Wakes a thread for a message: the inline runner of this thread while iterations are short,
    /// and a worker otherwise.
    fn wake(&self) {
        let mut state = self.lock();
        state.has_messages = true;
        if !state.is_busy && inline::wake_local_runner() {
            return;
        }
        // The thread that runs the iteration checks for messages afterwards.
        if state.in_iteration || mem::replace(&mut state.is_notified, true) {
            return;
        }
        if state.idle > 0 {
            unlock_and_notify(state, &self.work_available);
        } else if state.is_ticker_waiting {
            unlock_and_notify(state, &self.ticker_wakeup);
        }
    }
}

#[cfg(test)]
mod tests;
