//! Work that a store loop hands to the other threads of its store, done here in single steps.
//!
//! A seed chooses the next step in the simulated cluster, and a test in [`crate::stepped`]. The
//! backlog allows only orders that the product's threads allow: log batches are written in order,
//! entries are applied in order, and a task runs after the entries that were committed before it,
//! and after the earlier tasks of its kind.
#![cfg_attr(not(feature = "cluster"), expect(dead_code, reason = "only a seed needs all steps"))]

use std::collections::VecDeque;

use kiva_base::Moment;
use kiva_raftlog::{Log, LogBatch, LogWriteError, UnsyncedWrite};
use kiva_raftstore::mailbox::Mailbox;
use kiva_raftstore::message::{AfterSyncList, ApplyMsg, BackgroundTask, StoreMsg, TaskQueue};

/// Log writes, committed entries and background tasks of one store loop. A crash destroys them.
#[derive(Default)]
pub(crate) struct LoopBacklog {
    /// Batches for the log writer.
    log_jobs: Vec<LogJob>,
    /// Batches that are written and not synced.
    unsynced: Option<(UnsyncedWrite, Vec<LogJob>)>,
    /// Batches to apply, with their numbers.
    apply_queue: VecDeque<(u64, Vec<ApplyMsg>)>,
    /// Number of the last batch that was added to `apply_queue`.
    apply_batches: u64,
    tasks: VecDeque<QueuedTask>,
}

struct LogJob {
    batch: LogBatch,
    after_sync: AfterSyncList,
}

struct QueuedTask {
    task: BackgroundTask,
    /// Number of the apply batch that the task must wait for.
    after: u64,
    /// Time at which the task completes.
    due: Moment,
}

impl LoopBacklog {
    /// Returns true when no work is pending.
    pub(crate) fn is_empty(&self) -> bool {
        self.log_jobs.is_empty()
            && self.unsynced.is_none()
            && self.apply_queue.is_empty()
            && self.tasks.is_empty()
    }

    /// Adds a batch for the log, unless it is empty.
    pub(crate) fn add_write(&mut self, batch: LogBatch, after_sync: AfterSyncList) {
        if !batch.is_empty() {
            self.log_jobs.push(LogJob { batch, after_sync });
        }
    }

    /// Returns true if a batch waits for the log writer.
    pub(crate) fn can_write(&self) -> bool {
        !self.log_jobs.is_empty()
    }

    /// Returns the size of the batches that wait for the log writer, in bytes.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.log_jobs.iter().map(|job| job.batch.size()).sum()
    }

    /// Writes all queued batches to the log. The previous write must be synced.
    pub(crate) fn write_log(&mut self, log: &Log) -> Result<(), LogWriteError> {
        assert!(self.unsynced.is_none(), "the receipts of the previous write would be lost");
        let jobs = std::mem::take(&mut self.log_jobs);
        let mut last = None;
        for job in &jobs {
            last = Some(log.write(&job.batch)?);
        }
        self.unsynced = last.map(|written| (written, jobs));
        Ok(())
    }

    /// Syncs the written batches, and sends their receipts to the store loop.
    pub(crate) fn sync_log(&mut self, log: &Log, mailbox: &Mailbox) -> Result<(), LogWriteError> {
        let Some((written, jobs)) = self.unsynced.take() else { return Ok(()) };
        log.sync(&written)?;
        for job in jobs {
            mailbox.send(StoreMsg::Synced(job.after_sync));
        }
        Ok(())
    }

    /// Adds a batch for the apply loop, unless it is empty.
    pub(crate) fn add_apply(&mut self, batch: Vec<ApplyMsg>) {
        if !batch.is_empty() {
            self.apply_batches += 1;
            self.apply_queue.push_back((self.apply_batches, batch));
        }
    }

    /// Returns true if a batch waits for the apply loop.
    pub(crate) fn can_apply(&self) -> bool {
        !self.apply_queue.is_empty()
    }

    /// Removes the oldest batch for the apply loop.
    pub(crate) fn take_apply(&mut self) -> Option<Vec<ApplyMsg>> {
        self.apply_queue.pop_front().map(|(_, batch)| batch)
    }

    /// Adds a task, which waits for all batches that were added for the apply loop so far.
    pub(crate) fn add_task(&mut self, task: BackgroundTask, due: Moment) {
        self.tasks.push_back(QueuedTask { task, after: self.apply_batches, due });
    }

    /// Returns the completion time of the next task that is not blocked by an apply batch.
    pub(crate) fn task_due(&self) -> Option<Moment> {
        self.next_task().map(|at| self.tasks[at].due)
    }

    /// Removes the next task that is not blocked by an apply batch.
    pub(crate) fn take_task(&mut self) -> Option<BackgroundTask> {
        let at = self.next_task()?;
        self.tasks.remove(at).map(|queued| queued.task)
    }

    /// Returns the index of the next task to complete: each kind of task has its own thread.
    fn next_task(&self) -> Option<usize> {
        // Every step asks, and there rarely is a task.
        if self.tasks.is_empty() {
            return None;
        }
        let first = |kind| self.tasks.iter().position(|queued| queued.task.queue() == kind);
        let is_free = |at: &usize| {
            let after = self.tasks[*at].after;
            self.apply_queue.front().is_none_or(|(number, _)| *number > after)
        };
        let first_of_each = TaskQueue::ALL.into_iter().filter_map(first).filter(is_free);
        first_of_each.min_by_key(|at| (self.tasks[*at].due, *at))
    }
}
