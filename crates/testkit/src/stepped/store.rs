//! Store of a test cluster: does the work of the product's threads at once, or holds it back.

use kiva_base::{Moment, StoreId};
use kiva_kv::Executor;
use kiva_raftstore::mailbox::route_result;
use kiva_raftstore::message::{BackgroundTask, Outbox, StoreMsg};
use kiva_raftstore::open::OpenedStore;
use kiva_raftstore::placement::RegionReport;
use kiva_raftstore::snapshot::SnapshotDir;

use super::open::StoreResult;
use super::{TestCluster, TestMachine};
use crate::engine::TestEngine;
use crate::sim::backlog::LoopBacklog;

/// Running store with its machine.
pub struct TestStore {
    /// Id of the store.
    pub id: StoreId,
    /// Machine that survives it.
    pub machine: TestMachine,
    /// Engine of the machine.
    pub engine: TestEngine,
    /// Received snapshots.
    pub snapshot_dir: SnapshotDir,
    /// Replicas, on one loop.
    pub opened: OpenedStore,
    /// Executor of commands.
    pub executor: Executor,
    /// Reports for the scheduler so far.
    pub reports: Vec<RegionReport>,
    /// Number of stale-peer checks so far.
    pub stale_peer_checks: usize,
    /// True while log writes are held back.
    pub is_disk_stalled: bool,
    /// True while background tasks are held back: installing snapshots and deleting data.
    pub is_task_stalled: bool,
    /// True while committed entries are not applied, and the tasks after them are held back.
    pub is_apply_stalled: bool,
    backlog: LoopBacklog,
}

impl TestStore {
    pub(super) fn new(
        machine: TestMachine,
        opened: OpenedStore,
        executor: Executor,
        snapshot_dir: SnapshotDir,
    ) -> Self {
        Self {
            id: opened.router.store(),
            engine: machine.engine.clone(),
            machine,
            snapshot_dir,
            opened,
            executor,
            reports: Vec::new(),
            stale_peer_checks: 0,
            is_disk_stalled: false,
            is_task_stalled: false,
            is_apply_stalled: false,
            backlog: LoopBacklog::default(),
        }
    }

    /// Returns the size of the log writes that a stalled disk holds back, in bytes.
    pub fn unwritten_bytes(&self) -> usize {
        self.backlog.unwritten_bytes()
    }

    /// Executes the output of an iteration. After an error the store has crashed.
    pub(super) fn execute(&mut self, out: Outbox, syncs_first: bool) -> StoreResult<()> {
        self.reports.extend(out.reports);
        self.stale_peer_checks += out.stale_peer_checks.len();
        self.backlog.add_write(out.log, out.after_sync);
        self.backlog.add_apply(out.apply);
        for task in out.tasks {
            // With equal times, tasks of all kinds run in the order in which they were added.
            self.backlog.add_task(task, Moment::default());
        }
        if !syncs_first {
            self.apply()?;
        }
        if !self.is_disk_stalled {
            self.sync()?;
        }
        self.apply()
    }

    /// Applies committed entries and runs the tasks between them, as far as neither is stalled.
    fn apply(&mut self) -> StoreResult<()> {
        if self.is_apply_stalled {
            return Ok(());
        }
        self.run_tasks()?;
        while let Some(batch) = self.backlog.take_apply() {
            let core = &mut self.opened.loops[0];
            let applied = core.apply.handle(batch)?;
            if !applied.is_empty() {
                core.mailbox.send(StoreMsg::Applied(applied));
            }
            self.run_tasks()?;
        }
        Ok(())
    }

    fn run_tasks(&mut self) -> StoreResult<()> {
        while !self.is_task_stalled
            && let Some(task) = self.backlog.take_task()
        {
            self.run_task(task)?;
        }
        Ok(())
    }

    fn run_task(&self, task: BackgroundTask) -> StoreResult<()> {
        let done = task.run(&self.engine)?;
        route_result(std::slice::from_ref(&self.opened.loops[0].mailbox), 0, done);
        Ok(())
    }

    fn sync(&mut self) -> StoreResult<()> {
        self.backlog.write_log(&self.opened.log)?;
        Ok(self.backlog.sync_log(&self.opened.log, &self.opened.loops[0].mailbox)?)
    }
}

impl TestCluster {
    /// Resumes a stalled disk.
    pub fn resume_disk(&mut self, number: u64) {
        self.store(number).is_disk_stalled = false;
        self.sync_once(number);
    }

    /// Syncs the writes that a stalled disk has held back so far.
    pub fn sync_once(&mut self, number: u64) {
        self.store(number).sync().expect("memory");
        self.run_until_idle();
    }

    /// Applies the held-back entries, and resumes applying.
    pub fn resume_apply(&mut self, number: u64) {
        self.apply_held_back(number);
        self.run_until_idle();
    }

    /// Like [`Self::resume_apply`], but leaves the results in the mailbox.
    pub fn apply_held_back(&mut self, number: u64) {
        let store = self.store(number);
        store.is_apply_stalled = false;
        store.apply().expect("memory");
    }

    /// Runs the held-back tasks, and resumes them.
    pub fn resume_tasks(&mut self, number: u64) {
        let store = self.store(number);
        store.is_task_stalled = false;
        store.run_tasks().expect("memory");
        self.run_until_idle();
    }

    /// Removes the first held-back task.
    pub fn take_next_task(&mut self, number: u64) -> BackgroundTask {
        self.store(number).backlog.take_task().expect("a task is held back")
    }

    /// Runs only the first held-back task.
    pub fn run_next_task(&mut self, number: u64) {
        let task = self.take_next_task(number);
        self.store(number).run_task(task).expect("memory");
        self.run_until_idle();
    }
}
