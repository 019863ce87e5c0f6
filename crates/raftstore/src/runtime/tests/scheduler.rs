//! Shuttle scheduler that pauses threads.
//!
//! A read goes wrong only if it stands still between two of its steps while the stores take
//! thousands. Uniformly random choices practically never produce that.

use std::collections::BTreeMap;

use shuttle::scheduler::{RandomScheduler, Schedule, Scheduler, Task, TaskId};

/// Name of the threads with long pauses.
pub(super) const READER: &str = "reader";

/// Scheduler of one run, which chooses at random among the threads that are not paused.
pub(super) struct PausingScheduler {
    random: RandomScheduler,
    step: u64,
    paused_until: BTreeMap<TaskId, u64>,
}

impl PausingScheduler {
    pub(super) fn new(seed: u64) -> Self {
        let random = RandomScheduler::new_from_seed(seed, 1);
        Self { random, step: 0, paused_until: BTreeMap::new() }
    }
}

impl Scheduler for PausingScheduler {
    fn new_execution(&mut self) -> Option<Schedule> {
        self.random.new_execution()
    }

    fn next_task(
        &mut self,
        runnable: &[&Task],
        current: Option<TaskId>,
        is_yielding: bool,
    ) -> Option<TaskId> {
        // Threads yield at the engine, where a pause does the most harm.
        let odds = if is_yielding { 2 } else { 32 };
        if self.next_u64().is_multiple_of(odds)
            && let Some(task) = runnable.iter().find(|task| Some(task.id()) == current)
        {
            let magnitudes = if task.name().as_deref() == Some(READER) { 6 } else { 2 };
            let pause = 16 << (2 * (self.next_u64() % magnitudes));
            self.paused_until.insert(task.id(), self.step + pause);
        }
        let due = |task: &&Task| self.paused_until.get(&task.id()).copied().unwrap_or(0);
        // If all threads are paused, the shortest pause ends now.
        self.step = runnable.iter().map(due).min()?.max(self.step + 1);
        let awake: Vec<_> = runnable.iter().filter(|task| due(task) <= self.step).collect();
        let task = awake[self.next_u64() as usize % awake.len()];
        Some(task.id())
    }

    fn next_u64(&mut self) -> u64 {
        self.random.next_u64()
    }
}
