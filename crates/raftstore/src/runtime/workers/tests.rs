//! Tests of the scheduling alone, and with threads under random interleavings.

use std::collections::VecDeque;
use std::sync::Arc;

use kiva_base::ManualClock;
use shuttle::thread;

use super::*;
use crate::mailbox::Mailbox;
use crate::message::StoreMsg;

fn moment(ms: u64) -> Moment {
    Moment::after_start(Duration::from_millis(ms))
}

/// Returns a clock that stands still.
fn at(ms: u64) -> ManualClock {
    ManualClock::new(moment(ms), 0)
}

fn job() -> LogWriteJob {
    LogWriteJob { batch: LogBatch::default(), after_sync: Default::default() }
}

fn end(next_tick: u64, has_more: bool) -> IterationEnd {
    IterationEnd { messages: 1, next_tick: moment(next_tick), has_more, is_last: false }
}

/// Runs a test on one thread.
fn alone(test: impl Fn() + Send + Sync + 'static) {
    shuttle::check_random(test, 1);
}

#[test]
fn one_worker_serves_a_single_client() {
    alone(|| {
        let workers = LoopWorkers::new(moment(50));
        workers.wake();
        assert!(matches!(workers.next(WorkerRole::Worker, &at(0)), NextWork::Iteration));
        workers.add_write(job(), false);
        workers.end_iteration(end(50, false));
        assert!(
            matches!(workers.next(WorkerRole::Worker, &at(0)), NextWork::Write(it) if it.len() == 1)
        );
        workers.written(moment(0));
        workers.synced(moment(0), moment(0));
        assert!(
            matches!(workers.next(WorkerRole::Worker, &at(0)), NextWork::Iteration),
            "for the receipt"
        );
    });
}

#[test]
fn the_ticker_never_writes_to_disk() {
    alone(|| {
        let workers = LoopWorkers::new(moment(50));
        workers.add_write(job(), false);
        assert!(
            matches!(workers.next(WorkerRole::Ticker, &at(50)), NextWork::Iteration),
            "a tick is due"
        );
        workers.add_write(job(), true);
        workers.end_iteration(end(100, false));
        let next = workers.next(WorkerRole::Worker, &at(50));
        assert!(matches!(next, NextWork::Write(jobs) if jobs.len() == 2));
        // During a write the next one waits, and iterations continue.
        workers.add_write(job(), false);
        workers.wake();
        assert!(matches!(workers.next(WorkerRole::Worker, &at(50)), NextWork::Iteration));
        workers.end_iteration(end(100, true));
        assert!(
            matches!(workers.next(WorkerRole::Worker, &at(50)), NextWork::Iteration),
            "more messages were waiting"
        );
        workers.end_iteration(end(100, false));
        workers.written(moment(50));
        assert!(matches!(workers.next(WorkerRole::Worker, &at(50)), NextWork::Write(_)));
    });
}

#[test]
fn pending_writes_finish_on_shutdown_and_are_dropped_on_failure() {
    alone(|| {
        let workers = LoopWorkers::new(moment(50));
        workers.add_write(job(), false);
        workers.end_iteration(IterationEnd { is_last: true, ..end(50, true) });
        assert!(matches!(workers.next(WorkerRole::Ticker, &at(60)), NextWork::Stop));
        assert!(matches!(workers.next(WorkerRole::Worker, &at(60)), NextWork::Write(_)));
        workers.written(moment(50));
        workers.add_write(job(), false);
        workers.fail();
        assert!(matches!(workers.next(WorkerRole::Worker, &at(60)), NextWork::Stop));
    });
}

#[test]
fn a_second_sync_gathers_more_writes_on_a_slow_disk() {
    alone(|| {
        let workers = LoopWorkers::new(moment(100));
        let write = |now| {
            workers.add_write(job(), false);
            assert!(matches!(workers.next(WorkerRole::Worker, &at(now)), NextWork::Write(_)));
            workers.written(moment(now));
        };
        // The duration of a sync is unknown at first.
        write(0);
        write(1);
        workers.synced(moment(0), moment(20));
        workers.synced(moment(1), moment(21));
        assert!(
            matches!(workers.next(WorkerRole::Worker, &at(21)), NextWork::Iteration),
            "for the receipts"
        );
        workers.end_iteration(end(100, false));
        // A single write waits for nothing, and the next one for a quarter of 20 ms.
        write(30);
        let left = |now| workers.lock().left_to_gather(moment(now)).as_millis();
        assert_eq!((left(30), left(33), left(35)), (5, 2, 0));
        write(35);
        // On a fast disk no write waits.
        workers.synced(moment(35), moment(35));
        assert_eq!(left(35), 0);
    });
}

#[test]
fn an_iteration_that_outlasts_a_failure_writes_nothing() {
    alone(|| {
        let workers = LoopWorkers::new(moment(50));
        workers.add_write(job(), false);
        workers.fail();
        workers.add_write(job(), false);
        assert!(matches!(workers.next(WorkerRole::Worker, &at(0)), NextWork::Stop));
    });
}

/// Number of clients with one request each. Each request causes a write, whose receipt is another
/// message.
const CLIENTS: usize = 4;

/// State shared by the threads of a loop, with counters in place of replicas.
struct Loop {
    workers: Arc<LoopWorkers>,
    mailbox: Mailbox,
    counts: Mutex<Counts>,
    /// Notified when the simulated disk has to check the counters.
    changed: Condvar,
}

#[derive(Default)]
struct Counts {
    in_iteration: usize,
    in_write: usize,
    in_sync: usize,
    requests: usize,
    /// Writes produced by iterations, and those taken by workers.
    left: usize,
    taken: usize,
    receipts: usize,
}

impl Loop {
    fn serve(&self, role: WorkerRole) {
        let clock = at(0);
        loop {
            match self.workers.next(role, &clock) {
                NextWork::Iteration => self.iterate(),
                NextWork::Write(jobs) => {
                    assert_eq!(role, WorkerRole::Worker, "the ticker writes");
                    self.write(jobs.len());
                }
                NextWork::Stop => return,
            }
        }
    }

    fn iterate(&self) {
        let end = self.run_iteration();
        self.workers.end_iteration(end);
    }

    /// Runs iterations on a client thread, after it has sent a message.
    fn visit(&self) {
        while self.workers.try_begin_inline() {
            let end = self.run_iteration();
            if !self.workers.end_inline(end) {
                return;
            }
        }
    }

    fn run_iteration(&self) -> IterationEnd {
        assert_eq!(
            mem::replace(&mut self.counts().in_iteration, 1),
            0,
            "two threads run an iteration"
        );
        let mut messages = VecDeque::new();
        self.mailbox.take(&mut messages);
        for message in messages {
            let mut counts = self.counts();
            if let StoreMsg::Synced(_) = message {
                counts.receipts += 1;
                continue;
            }
            counts.requests += 1;
            counts.left += 1;
            let is_urgent = counts.requests.is_multiple_of(2);
            drop(counts);
            self.workers.add_write(job(), is_urgent);
        }
        let mut counts = self.counts();
        counts.in_iteration = 0;
        let is_last = counts.receipts == CLIENTS;
        drop(counts);
        self.changed.notify_all();
        let has_more = !self.mailbox.is_empty();
        IterationEnd { messages: 1, next_tick: moment(50), has_more, is_last }
    }

    /// Simulates a disk whose sync returns only when nothing else can make progress: all requests
    /// have been handled by an iteration, and all writes are being synced.
    fn write(&self, jobs: usize) {
        assert_eq!(mem::replace(&mut self.counts().in_write, 1), 0, "two write");
        let mut counts = self.counts();
        counts.taken += jobs;
        counts.in_write = 0;
        counts.in_sync += 1;
        drop(counts);
        self.changed.notify_all();
        self.workers.written(moment(0));
        let mut counts = self.counts();
        while counts.requests < CLIENTS || (counts.in_sync < 2 && counts.taken < counts.left) {
            counts = self.changed.wait(counts).expect("no thread panics");
        }
        // Reached once, and possibly lost again when the first sync ends.
        counts.in_sync = 2;
        drop(counts);
        self.changed.notify_all();
        for _ in 0..jobs {
            self.mailbox.send_without_wake(StoreMsg::Synced(Default::default()));
        }
        self.workers.synced(moment(0), moment(0));
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().expect("no thread panics")
    }
}

/// Covers OPT-bs-single-owner: a message may arrive at any moment of an iteration, of its end and
/// of a thread's falling asleep. It is handled once, by one thread. Time stands still and syncs
/// last as long as possible, so a missing wake-up shows as a deadlock.
#[test]
fn no_message_is_lost_under_any_interleaving() {
    shuttle::check_random(|| play(false), 5_000);
    shuttle::check_pct(|| play(false), 5_000, 3);
}

/// The same with clients that run iterations inline.
#[test]
fn no_message_is_lost_with_inline_runners() {
    shuttle::check_random(|| play(true), 5_000);
    shuttle::check_pct(|| play(true), 5_000, 3);
}

fn play(are_guests: bool) {
    let workers = Arc::new(LoopWorkers::new(moment(50)));
    let mailbox = Mailbox::new();
    mailbox.set_waker(workers.clone());
    let counts = Mutex::default();
    let changed = Condvar::new();
    let shared = Arc::new(Loop { workers, mailbox: mailbox.clone(), counts, changed });
    let roles = [WorkerRole::Worker, WorkerRole::Worker, WorkerRole::Ticker];
    let members = roles.map(|role| {
        let shared = shared.clone();
        thread::spawn(move || shared.serve(role))
    });
    let clients = [(); CLIENTS].map(|()| {
        let shared = shared.clone();
        thread::spawn(move || {
            if are_guests {
                shared.mailbox.send_without_wake(StoreMsg::Applied(Vec::new()));
                shared.workers.lock().has_messages = true;
                shared.visit();
            } else {
                shared.mailbox.send(StoreMsg::Applied(Vec::new()));
            }
        })
    });
    let threads = members.into_iter().chain(clients);
    for thread in threads {
        thread.join().expect("no thread panics");
    }
    let counts = shared.counts();
    assert_eq!((counts.requests, counts.receipts), (CLIENTS, CLIENTS));
}
