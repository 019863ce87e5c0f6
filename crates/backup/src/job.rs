//! Access of a backup or a restore to its cluster: retries, rate limit, progress, GC barriers.

use std::cell::Cell;
use std::num::{NonZeroU64, NonZeroUsize};
use std::rc::Rc;
use std::time::Duration;

use kiva_base::{Clock, Moment, Timestamp};
use kiva_client::limits::GC_BARRIER_TTL;
use kiva_client::{ApiVersion, Client};
use tokio::sync::Semaphore;

use crate::crypto::short_hash;
use crate::dispatch::Dispatcher;
use crate::error::BackupError;
use crate::limits::{RATE_BURST, RETRY_FOR, RETRY_PAUSE};
use crate::manifest::to_json;
use crate::runtime;
use crate::scope::{BackupScope, DataSet};
use crate::storage::BackupLocation;

/// Receiver of progress reports.
pub trait BackupProgress: Sync {
    /// Begins a stage with this number of steps.
    fn begin(&self, stage: &'static str, steps: u64);
    /// Begins a stage whose steps are the transferred bytes, with an estimate if there is one.
    fn begin_transfer(&self, stage: &'static str, bytes: Option<u64>);
    /// Reports something that the user should know.
    fn note(&self, text: &str);
    /// Adds finished steps and transferred bytes to the stage.
    fn advance(&self, steps: u64, bytes: u64);
    /// Reports the first failure of a step that is repeated.
    fn retry(&self, cause: &BackupError);
}

/// Limits on the load of a backup or a restore.
#[derive(Debug, Clone, Copy)]
pub struct TransferLimits {
    /// Number of regions or files in progress. Memory is proportional to it.
    pub concurrency: NonZeroUsize,
    /// Most bytes of keys and values per second; `None` for no limit.
    pub bytes_per_s: Option<NonZeroU64>,
}

/// A cluster and a location, between which backups and restores copy.
pub struct BackupJob<'a> {
    client: Client,
    pub(crate) location: &'a BackupLocation,
    pub(crate) progress: &'a dyn BackupProgress,
    pub(crate) concurrency: usize,
    pub(crate) cluster_id: u64,
    pub(crate) api_version: ApiVersion,
    started: Moment,
    pub(crate) rate_limit: Option<Rc<RateLimit>>,
    /// Slots for the tasks that this process executes.
    pub(crate) slots: Semaphore,
    /// `None` if it executes all of them.
    pub(crate) dispatcher: Option<Dispatcher>,
    /// False on a store, which leaves retries to the command.
    retries: bool,
}

impl<'a> BackupJob<'a> {
    /// Asks the cluster for its id and API version. Those of `client` do not matter.
    pub async fn new(
        client: Client,
        location: &'a BackupLocation,
        limits: TransferLimits,
        progress: &'a dyn BackupProgress,
    ) -> Result<Self, BackupError> {
        let scheduler = client.scheduler();
        let cluster_id = scheduler.members().await?.cluster.get();
        let api_version = scheduler.api_version().await?;
        let concurrency = limits.concurrency.get().min(u16::MAX.into());
        Ok(Self {
            cluster_id,
            concurrency,
            slots: Semaphore::new(concurrency),
            retries: true,
            ..Self::for_task(client, location, api_version, limits.bytes_per_s, progress)
        })
    }

    /// Creates the job of a store for one task.
    pub(crate) fn for_task(
        client: Client,
        location: &'a BackupLocation,
        api_version: ApiVersion,
        bytes_per_s: Option<NonZeroU64>,
        progress: &'a dyn BackupProgress,
    ) -> Self {
        Self {
            cluster_id: 0,
            api_version,
            started: client.clock().now(),
            client,
            location,
            progress,
            concurrency: 1,
            rate_limit: bytes_per_s.map(RateLimit::new),
            slots: Semaphore::new(1),
            dispatcher: None,
            retries: false,
        }
    }

    /// Returns the number of tasks in progress, on all stores together.
    pub(crate) fn tasks_at_once(&self) -> usize {
        self.concurrency * self.dispatcher.as_ref().map_or(1, |dispatcher| dispatcher.stores)
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.clock().now().since(self.started)
    }

    /// Returns a client for requests that name no keys.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        self.client.clock()
    }

    /// Returns a client for the keys of a data set.
    pub(crate) async fn client_for(&self, set: &DataSet) -> Result<Client, BackupError> {
        let (api_version, keyspace) = match &set.keyspace {
            Some(keyspace) => (ApiVersion::V2, keyspace.as_str()),
            None => (ApiVersion::V1, ""),
        };
        self.retry(|| self.client.with_keyspace(api_version, keyspace)).await
    }

    /// Repeats a step while the cluster is unavailable, for up to [`RETRY_FOR`].
    pub(crate) async fn retry<T, E: Into<BackupError>, F: Future<Output = Result<T, E>>>(
        &self,
        mut step: impl FnMut() -> F,
    ) -> Result<T, BackupError> {
        let mut attempts = Attempts::default();
        loop {
            match step().await {
                Ok(result) => return Ok(result),
                Err(error) => self.pause_or_fail(error.into(), &mut attempts).await?,
            }
        }
    }

    /// Waits before the next attempt of a step, or returns the error if there is none.
    pub(crate) async fn pause_or_fail(
        &self,
        error: BackupError,
        attempts: &mut Attempts,
    ) -> Result<(), BackupError> {
        if !self.retries || !matches!(error, BackupError::Unavailable(_)) {
            return Err(error);
        }
        let first_failure = *attempts.first_failure.get_or_insert_with(|| {
            self.progress.retry(&error);
            self.clock().now()
        });
        if self.clock().now().since(first_failure) > RETRY_FOR {
            return Err(error);
        }
        self.clock().sleep(RETRY_PAUSE).await;
        Ok(())
    }

    /// Counts bytes that are transferred, and waits as long as the rate limit demands.
    pub(crate) async fn throttle(&self, bytes: usize) {
        if let Some(limit) = &self.rate_limit {
            self.clock().sleep(limit.take(bytes as u64, self.elapsed())).await;
        }
        self.progress.advance(0, bytes as u64);
    }

    pub(crate) async fn timestamp(&self) -> Result<Timestamp, BackupError> {
        self.retry(|| self.client.timestamp()).await
    }

    /// Returns the names of the cluster's keyspaces, in the order of their ids.
    pub(crate) async fn keyspaces(&self) -> Result<Vec<String>, BackupError> {
        if self.api_version != ApiVersion::V2 {
            return Ok(Vec::new());
        }
        let scheduler = self.client.scheduler();
        let keyspaces = self.retry(|| scheduler.keyspaces()).await?;
        Ok(keyspaces.into_iter().map(|keyspace| keyspace.name).collect())
    }

    /// Runs `work` while the versions as of `ts` are kept. Fails if they were not kept to its end.
    pub(crate) async fn with_versions<T>(
        &self,
        ts: Timestamp,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        let name = format!("backup-{}", hex::encode(runtime::random::<8>()));
        let checked = async {
            let result = work.await?;
            self.set_barrier(&name, ts, GC_BARRIER_TTL).await?;
            Ok(result)
        };
        self.client.scheduler().with_gc_barrier(&name, ts, checked).await?
    }

    /// Sets a GC barrier, or removes it if `ttl` is zero.
    pub(crate) async fn set_barrier(
        &self,
        name: &str,
        ts: Timestamp,
        ttl: Duration,
    ) -> Result<(), BackupError> {
        let scheduler = self.client.scheduler();
        if ttl.is_zero() {
            self.retry(|| scheduler.remove_gc_barrier(name)).await
        } else {
            self.retry(|| scheduler.set_gc_barrier(name, ts, ttl)).await
        }
    }

    /// Returns the names of the barriers of a series: for the next backup, the log, and a resume.
    pub(crate) fn barrier_names(&self, series: &str) -> [String; 3] {
        let location = self.location_hash();
        ["hold", "log", "resume"].map(|purpose| format!("backup-{purpose}-{location}-{series}"))
    }

    pub(crate) fn location_hash(&self) -> String {
        short_hash(self.location.to_string().as_bytes())
    }

    /// Returns the series of this cluster's backups with a scope.
    pub(crate) fn series(&self, scope: &BackupScope) -> String {
        let identity = to_json(&(self.cluster_id, scope));
        match self.location.key() {
            Some(key) => key.fingerprint(&identity),
            None => short_hash(&identity),
        }
    }
}

/// Failures of one step.
#[derive(Default)]
pub(crate) struct Attempts {
    first_failure: Option<Moment>,
}

/// Rate limit that all workers share.
pub(crate) struct RateLimit {
    pub(crate) bytes_per_s: NonZeroU64,
    /// Time since the start at which all bytes so far are within the limit.
    paid_until: Cell<Duration>,
}

impl RateLimit {
    pub(crate) fn new(bytes_per_s: NonZeroU64) -> Rc<Self> {
        Rc::new(Self { bytes_per_s, paid_until: Cell::default() })
    }

    /// Adds bytes at `now`, and returns the time to wait.
    pub(crate) fn take(&self, bytes: u64, now: Duration) -> Duration {
        let cost = bytes.min(u32::MAX.into()) as f64 / self.bytes_per_s.get() as f64;
        let begin = self.paid_until.get().max(now.saturating_sub(RATE_BURST));
        self.paid_until.set(begin + Duration::from_secs_f64(cost));
        self.paid_until.get().saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_share_the_rate_and_a_pause_earns_no_burst() {
        let bytes_per_s = NonZeroU64::new(100).unwrap();
        let limit = RateLimit::new(bytes_per_s);
        let wait = |bytes, now_s| limit.take(bytes, Duration::from_secs(now_s));
        assert_eq!([wait(100, 0), wait(200, 0)], [1, 3].map(Duration::from_secs));
        assert_eq!(wait(100, 60), Duration::from_secs(1) - RATE_BURST);
    }
}
