//! Executor of a simulation: polls futures one at a time, in an order drawn from the seed.
//!
//! A future belongs to a [`Host`]: a crash of the host drops it, and while the host is paused it is
//! not polled. Dropping a single future simulates a client that disconnects.
//!
//! A waker only marks its task as ready. So polling cannot recurse, and any code may wake any task
//! at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, IgnorePoison};

use super::{Host, SimRng};

/// Id of a task, unique within a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TaskId(u64);

/// Executor of a simulation.
pub struct SimExecutor {
    tasks: BTreeMap<TaskId, SimTask>,
    paused: BTreeSet<Host>,
    shared: Arc<Shared>,
    rng: SimRng,
    last_task: u64,
}

struct SimTask {
    owner: Host,
    name: &'static str,
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

/// State that wakers and spawners access.
#[derive(Default)]
struct Shared {
    ready: Mutex<BTreeSet<TaskId>>,
    spawned: Mutex<Vec<(Host, &'static str, BoxFuture<'static, ()>)>>,
}

/// Result of [`SimExecutor::poll_one`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PolledTask {
    /// Id of the task.
    pub task: TaskId,
    /// Host that owns the task.
    pub owner: Host,
    /// Name of the task.
    pub name: &'static str,
    /// True when the task has finished.
    pub is_done: bool,
}

impl SimExecutor {
    /// Creates an executor without tasks; `rng` picks the next task among the ready ones.
    pub fn new(rng: SimRng) -> Self {
        Self {
            tasks: BTreeMap::new(),
            paused: BTreeSet::new(),
            shared: Arc::default(),
            rng,
            last_task: 0,
        }
    }

    /// Spawns a future, ready to be polled.
    pub fn start(
        &mut self,
        owner: Host,
        name: &'static str,
        future: impl Future<Output = ()> + 'static,
    ) -> TaskId {
        self.insert(owner, name, Box::pin(future))
    }

    /// Returns a handle for code that spawns tasks while it is polled.
    pub fn spawner(&self, owner: Host) -> SimSpawner {
        SimSpawner { owner, shared: Arc::clone(&self.shared) }
    }

    /// Polls one ready task, if any.
    pub fn poll_one(&mut self) -> Option<PolledTask> {
        self.insert_spawned();
        let id = self.choose()?;
        self.shared.ready().remove(&id);
        let task = self.tasks.get_mut(&id).expect("only existing tasks are chosen");
        let owner = task.owner;
        let name = task.name;
        let poll = task.future.as_mut().poll(&mut Context::from_waker(&task.waker));
        let is_done = poll == Poll::Ready(());
        if is_done {
            self.tasks.remove(&id);
        }
        Some(PolledTask { task: id, owner, name, is_done })
    }

    /// Returns true when [`SimExecutor::poll_one`] has a task to poll.
    pub fn has_ready(&mut self) -> bool {
        self.insert_spawned();
        let can_run = |task: &SimTask| !self.paused.contains(&task.owner);
        self.shared.ready().iter().any(|id| self.tasks.get(id).is_some_and(can_run))
    }

    /// Drops a task after its caller disconnected. Ignored when the task has finished.
    pub fn drop_task(&mut self, task: TaskId) {
        self.tasks.remove(&task);
    }

    /// Drops all tasks of a crashed host.
    pub fn drop_tasks_of(&mut self, owner: Host) {
        self.insert_spawned();
        self.tasks.retain(|_, task| task.owner != owner);
        self.paused.remove(&owner);
    }

    /// Stops polling the tasks of this host until [`SimExecutor::resume`].
    pub fn pause(&mut self, owner: Host) {
        self.paused.insert(owner);
    }

    /// Polls the tasks of this host again.
    pub fn resume(&mut self, owner: Host) {
        self.paused.remove(&owner);
    }

    /// Returns the unfinished tasks of a host, oldest first.
    pub fn tasks_of(&self, owner: Host) -> impl Iterator<Item = TaskId> {
        self.tasks.iter().filter(move |(_, task)| task.owner == owner).map(|(id, _)| *id)
    }

    /// Returns the number of unfinished tasks.
    pub fn count(&self) -> usize {
        self.tasks.len()
    }

    /// Returns the number of unfinished tasks on hosts that match.
    pub fn count_of(&self, predicate: impl Fn(Host) -> bool) -> usize {
        self.tasks.values().filter(|task| predicate(task.owner)).count()
    }

    /// Lists the unfinished tasks with their hosts.
    pub fn describe(&self) -> String {
        Vec::from_iter(self.tasks.values().map(|task| format!("{} {}", task.owner, task.name)))
            .join(", ")
    }

    fn choose(&mut self) -> Option<TaskId> {
        let candidates = self.candidates();
        self.rng.choose(&candidates).copied()
    }

    fn candidates(&self) -> Vec<TaskId> {
        let mut ready = self.shared.ready();
        // A task may have been woken after it finished.
        ready.retain(|id| self.tasks.contains_key(id));
        ready.iter().filter(|id| !self.paused.contains(&self.tasks[id].owner)).copied().collect()
    }

    fn insert_spawned(&mut self) {
        let spawned = std::mem::take(&mut *self.shared.spawned());
        for (owner, name, future) in spawned {
            self.insert(owner, name, future);
        }
    }

    fn insert(
        &mut self,
        owner: Host,
        name: &'static str,
        future: Pin<Box<dyn Future<Output = ()>>>,
    ) -> TaskId {
        self.last_task += 1;
        let id = TaskId(self.last_task);
        let waker = Waker::from(Arc::new(TaskWaker { id, shared: Arc::clone(&self.shared) }));
        self.tasks.insert(id, SimTask { owner, name, future, waker });
        self.shared.ready().insert(id);
        id
    }
}

impl Shared {
    fn ready(&self) -> MutexGuard<'_, BTreeSet<TaskId>> {
        self.ready.lock().ignore_poison()
    }

    fn spawned(&self) -> MutexGuard<'_, Vec<(Host, &'static str, BoxFuture<'static, ()>)>> {
        self.spawned.lock().ignore_poison()
    }
}

/// Handle that spawns tasks from within a task. The executor takes them over before the next poll.
#[derive(Clone)]
pub struct SimSpawner {
    owner: Host,
    shared: Arc<Shared>,
}

impl SimSpawner {
    /// Returns a spawner for another host.
    pub fn for_host(&self, owner: Host) -> Self {
        Self { owner, shared: Arc::clone(&self.shared) }
    }

    /// Spawns a future.
    pub fn start(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        self.shared.spawned().push((self.owner, name, Box::pin(future)));
    }
}

/// Runs `task`, but leaves it unpolled for `delay` after it was woken for the `wake`th time, like a
/// thread that is not scheduled.
pub async fn stall<T>(
    task: impl Future<Output = T>,
    mut wake: u64,
    delay: Duration,
    clock: &dyn Clock,
) -> T {
    let mut task = pin!(task);
    let before = poll_fn(|context| {
        let Some(left) = wake.checked_sub(1) else { return Poll::Ready(None) };
        wake = left;
        task.as_mut().poll(context).map(Some)
    });
    if let Some(output) = before.await {
        return output;
    }
    clock.sleep(delay).await;
    task.await
}

/// Waker that marks a task as ready.
struct TaskWaker {
    id: TaskId,
    shared: Arc<Shared>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.shared.ready().insert(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::super::SimTime;
    use super::*;

    type Log = Arc<Mutex<Vec<u64>>>;

    fn executor(seed: u64) -> (SimExecutor, Log) {
        (SimExecutor::new(SimRng::from_seed(seed)), Log::default())
    }

    fn append(log: &Log, number: u64) -> impl Future<Output = ()> + Send + use<> {
        let log = Arc::clone(log);
        async move { log.lock().expect("no task panics").push(number) }
    }

    fn run(executor: &mut SimExecutor) {
        while executor.poll_one().is_some() {}
    }

    #[test]
    fn the_seed_decides_the_next_task() {
        let order = |seed| {
            let (mut executor, log) = executor(seed);
            for number in 0..20 {
                executor.start(Host::Client(number), "append", append(&log, number));
            }
            run(&mut executor);
            assert_eq!(executor.count(), 0);
            log.lock().expect("no task panics").clone()
        };
        assert_eq!(order(1), order(1));
        assert_ne!(order(1), order(2));
        assert_eq!(order(1).len(), 20);
    }

    #[test]
    fn a_sleeping_task_resumes_when_its_timer_expires() {
        let (mut executor, log) = executor(1);
        let time = SimTime::new();
        let clock = time.clock();
        let sleep = clock.sleep(Duration::from_secs(3));
        let record = append(&log, 1);
        executor.start(Host::store(1), "sleeper", async move {
            sleep.await;
            record.await;
        });
        run(&mut executor);
        assert_eq!(executor.count(), 1);
        time.advance(time.next_at().expect("a timer is pending"));
        assert!(executor.has_ready());
        run(&mut executor);
        assert_eq!(*log.lock().expect("no task panics"), [1]);
    }

    #[test]
    fn paused_tasks_wait_and_tasks_of_a_crashed_host_are_dropped() {
        let (mut executor, log) = executor(1);
        executor.start(Host::store(1), "append", append(&log, 1));
        executor.start(Host::store(2), "append", append(&log, 2));
        executor.pause(Host::store(1));
        executor.drop_tasks_of(Host::store(2));
        run(&mut executor);
        assert!(log.lock().expect("no task panics").is_empty());
        executor.resume(Host::store(1));
        run(&mut executor);
        assert_eq!(*log.lock().expect("no task panics"), [1]);
    }

    #[test]
    fn tasks_spawn_tasks_and_are_dropped() {
        let (mut executor, log) = executor(1);
        let spawner = executor.spawner(Host::Client(1));
        let child = append(&log, 7);
        let parent = executor.start(Host::Client(1), "parent", async move {
            spawner.start("child", child);
            std::future::pending().await
        });
        run(&mut executor);
        assert_eq!(*log.lock().expect("no task panics"), [7]);
        assert!(executor.tasks_of(Host::Client(1)).eq([parent]));
        executor.drop_task(parent);
        assert_eq!(executor.count(), 0);
    }
}
