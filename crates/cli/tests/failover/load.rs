//! Clients that run during a round, with the history of their operations.
//!
//! [`overwrites`] and [`inserts`] are the two ways to write, each with its check.

mod inserts;
mod overwrites;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Key, Moment};
use kiva_client::RawError;
use kiva_testkit::check::{KvOp, OpHistory, OpOutcome};
use tokio::task::JoinSet;

pub(crate) use self::inserts::Inserts;
pub(crate) use self::overwrites::{Overwrites, middle};
use crate::client::TestClient;
use crate::cluster::TIMEOUT;
use crate::success_times::SuccessTimes;

/// Number of successes per client after which the load counts as recovered.
const PROGRESS_COUNT: usize = 25;

const POLL_INTERVAL: Duration = Duration::from_millis(4);

/// Running clients. They stop on drop.
#[derive(Default)]
pub(crate) struct Load {
    shared: Arc<Shared>,
    worker_count: u64,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    history: OpHistory,
    is_stopped: AtomicBool,
    successes: SuccessTimes,
}

impl Load {
    /// Adds a worker whose successes count as progress.
    pub(crate) fn add_measured(&mut self) -> Worker {
        let worker = self.add_unmeasured();
        self.shared.successes.add_client(worker.number);
        worker
    }

    fn add_unmeasured(&mut self) -> Worker {
        let worker = Worker { number: self.worker_count, shared: self.shared.clone() };
        self.worker_count += 1;
        worker
    }

    /// Runs the loop of a worker.
    pub(crate) fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(work);
    }

    pub(crate) fn successes(&self) -> &SuccessTimes {
        &self.shared.successes
    }

    /// Returns the time since the start of the load.
    pub(crate) fn now(&self) -> Moment {
        self.successes().now()
    }

    /// Waits until the load has recovered after `since`.
    pub(crate) async fn wait_for_progress(&self, since: Moment) {
        assert!(
            self.succeeds(since, PROGRESS_COUNT, TIMEOUT).await,
            "the clients make no progress"
        );
    }

    /// Waits until every measured worker has had `count` successes after `since`. Returns false
    /// after `patience`.
    async fn succeeds(&self, since: Moment, count: usize, patience: Duration) -> bool {
        while !self.successes().all_succeeded(since, count) {
            if self.now().since(since) > patience {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Stops the workers after their current operations. Fails if one has panicked.
    pub(crate) async fn stop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        while let Some(result) = self.tasks.join_next().await {
            result.expect("no worker panics");
        }
    }

    /// Stops the workers at once, also those that still wait for the cluster.
    async fn abort(&mut self) {
        self.tasks.abort_all();
        while let Some(ended) = self.tasks.join_next().await {
            assert!(ended.is_err_and(|error| error.is_cancelled()), "a worker has panicked");
        }
    }
}

/// Access of one client to the records of its load.
pub(crate) struct Worker {
    /// Counted from 0, in the order of adding.
    number: u64,
    shared: Arc<Shared>,
}

impl Worker {
    pub(crate) fn is_stopped(&self) -> bool {
        self.shared.is_stopped.load(Ordering::Relaxed)
    }

    pub(crate) fn record_success(&self) {
        self.shared.successes.record(self.number);
    }

    /// Runs a put, which is a success if it is acknowledged.
    async fn put(&self, client: &mut TestClient, key: Key, value: Bytes) -> Result<(), RawError> {
        if let OpOutcome::Replied(_) = self.run(client, key, KvOp::Put(value)).await? {
            self.record_success();
        }
        Ok(())
    }

    /// Runs an operation and records it in the history.
    async fn run(
        &self,
        client: &mut TestClient,
        key: Key,
        action: KvOp,
    ) -> Result<OpOutcome, RawError> {
        let Shared { history, successes, .. } = &*self.shared;
        let operation = history.invoke(self.number, successes.now(), key.clone(), action.clone());
        let outcome = client.run(key, action).await?;
        history.complete(operation, successes.now(), outcome.clone());
        Ok(outcome)
    }
}
