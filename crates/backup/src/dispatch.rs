//! Dispatch of tasks to the stores that have their keys.
//!
//! A store that cannot use the location leaves its tasks to the command. The command also repeats
//! what fails, so that it can tell the user, and choose another store.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::StoreId;
use kiva_client::rpc::{CallError, StoreStatus};
use kiva_client::{Client, Key};
use tokio::sync::Semaphore;

use crate::error::BackupError;
use crate::job::{BackupJob, RateLimit};
use crate::knobs::STORE_FAILING_MAX;
use crate::limits::{TASK_BYTES_MAX, TASK_TIMEOUT};
use crate::manifest::to_json;
use crate::task::{BackupTask, TaskError, TaskOrder, TaskOutcome, TaskResult};

/// Terms on which the stores do the work of a job.
#[derive(Debug, Clone, Copy)]
pub struct StoreWorkers {
    /// True if the job fails instead of doing what a store cannot.
    pub are_required: bool,
    /// True if the connections have TLS, without which credentials and keys are not sent.
    pub have_tls: bool,
    /// True if each store has the whole rate limit.
    pub have_own_rate: bool,
}

/// Stores of a job.
pub(crate) struct Dispatcher {
    terms: StoreWorkers,
    /// Number of stores when the job began.
    pub(crate) stores: usize,
    workers: RefCell<BTreeMap<StoreId, Rc<StoreWorker>>>,
    /// True once the user knows that the command does some of the work.
    has_noted: Cell<bool>,
}

struct StoreWorker {
    slots: Arc<Semaphore>,
    rate_limit: Option<Rc<RateLimit>>,
    /// True if it has finished a task; false if it was unfit before that, or has hung.
    is_fit: Cell<Option<bool>>,
    /// Start of the first of the tasks that it has failed in a row.
    failing_since: Cell<Option<Duration>>,
    /// Number of its failures after which the routes to it were looked up again.
    times_avoided: Cell<u64>,
}

impl BackupJob<'_> {
    /// Lets the stores copy between their regions and the location. The limit of concurrency then
    /// applies to each of them.
    pub async fn on_stores(mut self, terms: StoreWorkers) -> Result<Self, BackupError> {
        if self.location.has_secrets() && !terms.have_tls {
            let reason = "stores get credentials and encryption keys only over TLS";
            return if terms.are_required {
                Err(BackupError::StoreUnfit(reason.into()))
            } else {
                Ok(self)
            };
        }
        let scheduler = self.client().scheduler();
        let stores = self.retry(|| scheduler.stores()).await?;
        let stores = stores.iter().filter(|it| it.state != StoreStatus::Tombstone).count().max(1);
        let (workers, has_noted) = Default::default();
        self.dispatcher = Some(Dispatcher { terms, stores, workers, has_noted });
        Ok(self)
    }

    /// Returns true if the user has asked for the stores.
    pub(crate) fn requires_stores(&self) -> bool {
        self.dispatcher.as_ref().is_some_and(|it| it.terms.are_required)
    }

    /// Runs a task on the store of a key. Returns `None` if it is left to the caller.
    pub(crate) async fn dispatch(
        &self,
        client: &Client,
        key: &Bytes,
        task: &BackupTask,
    ) -> Result<Option<TaskResult>, BackupError> {
        let Some(dispatcher) = &self.dispatcher else { return Ok(None) };
        let mut failing_since = None;
        loop {
            match self.retry(|| self.dispatch_once(dispatcher, client, key, task)).await {
                Ok(result) => return Ok(result),
                Err(error) => self.location.wait_for_outage(error, &mut failing_since).await?,
            }
        }
    }

    async fn dispatch_once(
        &self,
        dispatcher: &Dispatcher,
        client: &Client,
        key: &Bytes,
        task: &BackupTask,
    ) -> Result<Option<TaskResult>, BackupError> {
        let mode = task.data_set().kind.mode();
        let is_read = matches!(task, BackupTask::Copy { .. });
        let key = Key(key.clone());
        let mut worker;
        let (store, _slot) = loop {
            let store = client.store_of_key(&key, mode, is_read).await?;
            worker = self.worker(dispatcher, store.id);
            let avoided = worker.times_avoided.get();
            let slot = Arc::clone(&worker.slots).acquire_owned().await;
            // Otherwise a task ahead of this one has failed, and another store may have the keys.
            if worker.times_avoided.get() == avoided {
                break (store, slot);
            }
        };
        if worker.is_fit.get() == Some(false) {
            return Ok(None);
        }
        // Each running task holds its limit, and paces itself with its share.
        let limit = worker.rate_limit.as_ref().or(self.rate_limit.as_ref()).cloned();
        let share =
            |limit: &Rc<RateLimit>| limit.bytes_per_s.get() / (Rc::strong_count(limit) as u64 - 1);
        let bytes_per_s = limit.as_ref().and_then(|limit| NonZeroU64::new(share(limit).max(1)));
        let mut task = task.clone();
        if let BackupTask::Write { commit_ts, .. } = &mut task {
            *commit_ts = client.timestamp().await?;
        }
        let probed = if let BackupTask::Copy { part, .. } = &task {
            Some(part.folder.clone())
        } else {
            None
        };
        let location = self.location.share(worker.is_fit.get() == Some(true)).await?;
        let order = TaskOrder { task, location, api_version: self.api_version, bytes_per_s };
        let paced = bytes_per_s.map_or(0, |rate| TASK_BYTES_MAX / rate.get());
        let timeout = TASK_TIMEOUT + Duration::from_secs(paced);
        let began = self.elapsed();
        let mut outcome =
            decode(client.run_backup_task(&store, to_json(&order).into(), timeout).await);
        // Also if the store has proved unfit while this task was running.
        if let (Ok(result), Some(folder)) = (&outcome, probed)
            && worker.is_fit.get() != Some(true)
            && let Err(error) = self.location.check_readable(&folder, &result.files).await
        {
            outcome = Err(TaskError::Unfit(format!("its files are not readable here: {error}")));
        }
        // A store that cannot reach the scheduler hands its regions over, but does not say so.
        if let Err(TaskError::Unavailable(_)) = outcome {
            client.avoid_store(&store);
            worker.times_avoided.update(|times| times + 1);
        }
        let failing_since = worker.failing_since.get().unwrap_or(began);
        worker.failing_since.set(outcome.is_err().then_some(failing_since));
        match outcome {
            Ok(result) => {
                let (steps, bytes) = result.progress;
                // An empty range proves nothing about the location.
                worker.is_fit.set(worker.is_fit.get().or((bytes > 0).then_some(true)));
                self.progress.advance(steps, bytes);
                let paid = limit.map_or(began, |limit| began + limit.take(bytes, began));
                self.clock().sleep(paid.saturating_sub(self.elapsed())).await;
                Ok(Some(result))
            }
            Err(TaskError::Unfit(cause)) if dispatcher.terms.are_required => {
                Err(BackupError::StoreUnfit(unfit(store.id, &cause)))
            }
            Err(error) if dispatcher.terms.are_required => Err(error.into()),
            // It hangs, or still leads its regions but cannot reach the rest of the cluster.
            Err(TaskError::Unavailable(cause))
                if STORE_FAILING_MAX.is_reached(self.elapsed() - failing_since) =>
            {
                worker.is_fit.set(Some(false));
                self.note_takeover(dispatcher, store.id, &cause);
                Ok(None)
            }
            Err(TaskError::Unfit(cause) | TaskError::Outage(cause)) => {
                worker.is_fit.set(worker.is_fit.get().or(Some(false)));
                self.note_takeover(dispatcher, store.id, &cause);
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn note_takeover(&self, dispatcher: &Dispatcher, store: StoreId, cause: &str) {
        if !dispatcher.has_noted.replace(true) {
            let cause = unfit(store, cause);
            self.progress.note(&format!("the data passes through this command, because {cause}"));
        }
    }

    fn worker(&self, dispatcher: &Dispatcher, store: StoreId) -> Rc<StoreWorker> {
        let new = || {
            let own = self.rate_limit.as_ref().filter(|_| dispatcher.terms.have_own_rate);
            Rc::new(StoreWorker {
                slots: Arc::new(Semaphore::new(self.concurrency)),
                rate_limit: own.map(|limit| RateLimit::new(limit.bytes_per_s)),
                is_fit: Cell::new(None),
                failing_since: Cell::new(None),
                times_avoided: Cell::new(0),
            })
        };
        dispatcher.workers.borrow_mut().entry(store).or_insert_with(new).clone()
    }
}

fn unfit(store: StoreId, cause: &str) -> String {
    format!("store {store} cannot do its part: {cause}")
}

fn decode(answer: Result<Bytes, CallError>) -> TaskOutcome {
    match answer {
        Ok(outcome) => serde_json::from_slice(&outcome)
            .unwrap_or_else(|_| Err(TaskError::Unfit("its answer is malformed".to_owned()))),
        Err(error @ (CallError::Unserved(_) | CallError::TurnedAway(_))) => {
            Err(TaskError::Unfit(error.to_string()))
        }
        Err(error) => Err(TaskError::Unavailable(error.to_string())),
    }
}
