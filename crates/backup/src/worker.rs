//! Execution of tasks on a store, with a client of its own.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Mutex;

use kiva_base::IgnorePoison;
use kiva_client::Client;

use crate::error::BackupError;
use crate::job::{BackupJob, BackupProgress};
use crate::manifest::to_json;
use crate::storage::BackupLocation;
use crate::task::{BackupTask, TaskError, TaskOrder, TaskOutcome, TaskResult};

/// Executor of the tasks of one store. It keeps neither locations nor credentials.
pub struct BackupWorker {
    client: Client,
    /// Clients by keyspace, for their caches.
    clients: RefCell<BTreeMap<Option<String>, Client>>,
    memory: Option<BackupLocation>,
}

/// Steps and bytes of one task.
#[derive(Default)]
struct TaskProgress(Mutex<(u64, u64)>);

impl BackupWorker {
    /// Creates a worker. The client should prefer the replicas of its store.
    pub fn new(client: Client) -> Self {
        Self { client, clients: RefCell::default(), memory: None }
    }

    /// Lets tasks use a location [in memory](BackupLocation::in_memory).
    #[must_use]
    pub fn with_memory(self, memory: Option<BackupLocation>) -> Self {
        Self { memory, ..self }
    }

    /// Runs an encoded task, and returns its encoded outcome. Only a sender with a certificate may
    /// make the store call a server.
    pub async fn run(&self, order: &[u8], is_authenticated: bool) -> Vec<u8> {
        let outcome: TaskOutcome = match serde_json::from_slice(order) {
            Ok(order) => self.execute(order, is_authenticated).await.map_err(Into::into),
            // Without the parser's message, which may quote a secret.
            Err(_) => Err(TaskError::Unfit("it does not understand the task".to_owned())),
        };
        to_json(&outcome)
    }

    async fn execute(
        &self,
        order: TaskOrder,
        is_authenticated: bool,
    ) -> Result<TaskResult, BackupError> {
        let location = order.location.open(self.memory.as_ref(), is_authenticated)?;
        let progress = TaskProgress::default();
        let client = self.client.clone();
        let job =
            BackupJob::for_task(client, &location, order.api_version, order.bytes_per_s, &progress);
        let set = order.task.data_set();
        let known = self.clients.borrow().get(&set.keyspace).cloned();
        let client = match known {
            Some(client) => client,
            None => job.client_for(set).await?,
        };
        self.clients.borrow_mut().insert(set.keyspace.clone(), client.clone());
        let mut result = TaskResult::default();
        match &order.task {
            BackupTask::Copy { part, probe } => {
                location.check_probe(&part.folder, probe).await?;
                (result.files, result.has_more) =
                    job.begin_copy(&client, part).await?.next().await?;
            }
            BackupTask::Write { file, target, commit_ts } => {
                result.sum = job.write_file(file, target, &client, Some(*commit_ts)).await?;
            }
            BackupTask::Sum { target, range, ts } => {
                (result.sum, result.keys) = job.sum_range(&client, target, &range.0, *ts).await?;
            }
        }
        result.progress = *progress.0.lock().ignore_poison();
        Ok(result)
    }
}

impl BackupProgress for TaskProgress {
    fn begin(&self, _: &'static str, _: u64) {}
    fn begin_transfer(&self, _: &'static str, _: Option<u64>) {}
    fn note(&self, _: &str) {}
    fn retry(&self, _: &BackupError) {}

    fn advance(&self, steps: u64, bytes: u64) {
        let mut sums = self.0.lock().ignore_poison();
        *sums = (sums.0.saturating_add(steps), sums.1.saturating_add(bytes));
    }
}
