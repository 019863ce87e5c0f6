//! Threads of a store for long reads.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::{io, thread};

use kiva_base::IgnorePoison;
use kiva_kv::BlockingPool;
use kiva_server_rpc::runtime::Supervisor;

use crate::limits::READ_QUEUE_MAX;

type ReadJob = Box<dyn FnOnce() + Send>;

/// Thread pool for long reads, which would block short requests. The threads end when the pool is
/// dropped.
pub(super) struct ReadPool {
    jobs: SyncSender<ReadJob>,
}

impl ReadPool {
    pub(super) fn start(threads: usize, supervisor: &Supervisor) -> io::Result<Self> {
        let (jobs, queue) = sync_channel(READ_QUEUE_MAX);
        let queue = Arc::new(Mutex::new(queue));
        for number in 0..threads.max(1) {
            let queue = Arc::clone(&queue);
            let name = format!("read-{number}");
            let run = supervisor.thread("a read thread", move || work(&queue));
            thread::Builder::new().name(name).spawn(run)?;
        }
        Ok(Self { jobs })
    }
}

impl BlockingPool for ReadPool {
    /// Runs the job on the calling thread when the queue is full: backpressure on the callers.
    fn run(&self, job: ReadJob) {
        match self.jobs.try_send(job) {
            Ok(()) => {}
            Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) => job(),
        }
    }
}

fn work(queue: &Mutex<Receiver<ReadJob>>) {
    loop {
        // The lock is held during `recv`: one thread waits for the next job, the others for the
        // lock.
        let job = queue.lock().ignore_poison().recv();
        match job {
            // A job belongs to one request. If its panic failed the store, the retries of one
            // client could take down one store after the other.
            Ok(job) => {
                if catch_unwind(AssertUnwindSafe(job)).is_err() {
                    tracing::error!("a read has panicked: failing its request");
                }
            }
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_in_a_read_costs_neither_the_thread_nor_the_store() {
        let supervisor = Supervisor::default();
        let pool = ReadPool::start(1, &supervisor).unwrap();
        pool.run(Box::new(|| panic!("a bug")));
        let (sender, ran_on) = sync_channel(1);
        pool.run(Box::new(move || sender.send(thread::current()).unwrap()));
        assert_eq!(ran_on.recv().unwrap().name(), Some("read-0"));
        assert_eq!(supervisor.check(), Ok(()));
    }
}
