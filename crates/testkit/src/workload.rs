//! Client workloads, each with an invariant that clients can verify.
//!
//! A workload consists of several clients and a check of their observations. It accesses the
//! cluster through [`KvClient`] and time through [`Clock`], and only awaits futures. So the same
//! workload runs on the simulated cluster and on real processes.
//!
//! | workload | clients | invariant |
//! |---|---|---|
//! | `swarm` | use all transactional features on a few keys | a replay of the commit log |
//! | [`register`] | read, write and compare-and-swap a few keys | every key is linearizable |
//! | `bank` | transfer money between many regions | the total is constant |
//! | `lists` | append to lists in transactions, and insert keys | snapshot isolation |
//! | `rivals` | contend for the same keys without pauses | each commits in time, and only once |
//! | `raw_snapshots` | write sequences of raw keys, and take snapshots | each has a prefix |
//! | `tenants` | scan and delete whole keyspaces, beside another workload | each stays in its own |
//! | [`scheduler`] | request timestamps, ids and safe points | never repeated or revoked |
//! | `etcd` | use keys, leases and watches of etcd's API | its guarantees |
//! | `follow` | write to a model of etcd, and ask for a takeover | no revision or lease is lost |
//! | [`append`] | write lists and read them back | each list is complete and in order |
//!
//! # A run
//!
//! 1. Every [`Workload::client`] is started. Faults begin.
//! 2. Faults end. If the workload asks for it, the [`liveness`] phase follows.
//! 3. [`Workload::stop`] is called, and every client finishes. If a client's host is discarded
//!    instead, its last operation has an unknown outcome.
//! 4. [`Workload::verify`] reads all data back, and retries until it succeeds. The simulation
//!    requires that it finishes in time, which checks liveness.
//! 5. [`Workload::verdict`] returns the result.

pub mod append;
#[cfg(feature = "cluster")]
pub mod bank;
#[cfg(feature = "cluster")]
mod commit;
#[cfg(feature = "cluster")]
pub mod etcd;
#[cfg(feature = "cluster")]
pub mod follow;
#[cfg(feature = "cluster")]
pub mod lists;
pub mod liveness;
#[cfg(feature = "cluster")]
pub mod long_reads;
#[cfg(feature = "cluster")]
pub mod manual_large_txn;
#[cfg(feature = "cluster")]
pub mod official;
#[cfg(feature = "cluster")]
pub mod raw_snapshots;
pub mod register;
#[cfg(feature = "cluster")]
pub mod rivals;
pub mod scheduler;
#[cfg(feature = "cluster")]
pub mod swarm;
#[cfg(feature = "cluster")]
pub mod tenants;
#[cfg(feature = "cluster")]
mod wrong_clock;

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Key};

pub use append::Append;
#[cfg(feature = "cluster")]
pub use bank::Bank;
#[cfg(feature = "cluster")]
pub use lists::Lists;
pub use register::Register;
pub use scheduler::SchedulerWorkload;

use crate::check::Value;
use crate::check::commit_log::CommitLog;
use crate::sim::SimRng;

/// Backoff between attempts of an operation that must succeed in the end.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Connection of a workload to a cluster. Every operation completes in bounded time.
pub trait KvClient: Send + Sync {
    /// Reads a key.
    fn get(&self, key: Key) -> BoxFuture<'_, Result<Option<Value>, OpError>>;

    /// Writes a key.
    fn put(&self, key: Key, value: Value) -> BoxFuture<'_, Result<(), OpError>>;

    /// Deletes a key.
    fn delete(&self, key: Key) -> BoxFuture<'_, Result<(), OpError>>;

    /// Writes `new` if the key has the value `expected`.
    fn compare_and_swap(
        &self,
        key: Key,
        expected: Option<Value>,
        new: Value,
    ) -> BoxFuture<'_, Result<CasResult, OpError>>;

    /// Reads the first pairs of a range, in key order.
    fn scan(
        &self,
        range: Range<Key>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<(Key, Value)>, OpError>>;

    /// Returns the real client, which supports transactions; `None` for a cluster without them.
    #[cfg(feature = "cluster")]
    fn txn_client(&self) -> Option<kiva_client::Client> {
        None
    }

    /// Returns a real client that shares nothing with that one.
    #[cfg(feature = "cluster")]
    fn another_txn_client(&self) -> Option<kiva_client::Client> {
        None
    }

    /// Returns the connections for a model of an official client, likewise.
    #[cfg(feature = "cluster")]
    fn official_ports(&self) -> Option<Arc<dyn official::OfficialPorts>> {
        None
    }

    /// Lets the stores reach a location of backups.
    #[cfg(feature = "cluster")]
    fn mount(&self, _location: kiva_backup::BackupLocation) {}

    /// Sends a request of a manually driven large transaction. Refused by clusters without
    /// transactions.
    #[cfg(feature = "cluster")]
    fn large_txn(
        &self,
        _: manual_large_txn::LargeTxnRequest,
    ) -> BoxFuture<'_, Result<manual_large_txn::LargeTxnResult, OpError>> {
        Box::pin(std::future::ready(Err(OpError::Refused)))
    }

    /// Changes keys past transactions. Refused by clusters without transactions.
    #[cfg(feature = "cluster")]
    fn change_range(&self, _: swarm::BulkRequest) -> BoxFuture<'_, Result<(), OpError>> {
        Box::pin(std::future::ready(Err(OpError::Refused)))
    }

    /// Deletes the transactional keys of a keyspace from `start` on, with their history. Refused
    /// unless one region has them all.
    #[cfg(feature = "cluster")]
    fn delete_to_keyspace_end(
        &self,
        _keyspace: u32,
        _start: Key,
    ) -> BoxFuture<'_, Result<(), OpError>> {
        Box::pin(std::future::ready(Err(OpError::Refused)))
    }

    /// Sends a request to a member of etcd's group; `member` counts modulo their number.
    #[cfg(feature = "cluster")]
    fn call_etcd(
        &self,
        _member: u64,
        _: etcd::EtcdCall,
    ) -> BoxFuture<'_, kiva_etcd::EtcdResult<etcd::EtcdReply>> {
        Box::pin(std::future::ready(Err(kiva_etcd::EtcdError::NOT_CAPABLE)))
    }

    /// Sends a request to the scheduler. Refused by clusters without one.
    fn call_scheduler(
        &self,
        _: scheduler::SchedulerCall,
    ) -> BoxFuture<'_, Result<scheduler::SchedulerReply, OpError>> {
        Box::pin(std::future::ready(Err(OpError::Refused)))
    }
}

/// Result of a compare-and-swap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CasResult {
    /// True when the value was replaced.
    pub swapped: bool,
    /// Previous value.
    pub previous: Option<Value>,
}

/// Error of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpError {
    /// Refused: the operation has no effect, now or later.
    Refused,
    /// Unknown outcome: the operation may have taken effect, or may do so later.
    Unknown,
}

impl fmt::Display for OpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refused => "refused without effect",
            Self::Unknown => "unknown outcome",
        })
    }
}

impl Error for OpError {}

/// Context of one client.
#[derive(Clone)]
pub struct WorkloadClient {
    /// Number of the client, from zero.
    pub number: u64,
    /// Connection to the cluster.
    pub kv: Arc<dyn KvClient>,
    /// Clock of the client.
    pub clock: Arc<dyn Clock>,
    /// Random numbers of the client.
    pub rng: SimRng,
}

impl WorkloadClient {
    /// Repeats an operation until it succeeds.
    async fn retry<T, F>(&self, ask: impl Fn() -> F) -> T
    where
        F: Future<Output = Result<T, OpError>>,
    {
        loop {
            match ask().await {
                Ok(answer) => return answer,
                Err(OpError::Refused | OpError::Unknown) => self.clock.sleep(RETRY_PAUSE).await,
            }
        }
    }
}

/// Task of a client, which stays on its thread.
pub type ClientTask = Pin<Box<dyn Future<Output = ()>>>;

/// Several clients, and a check of their observations.
pub trait Workload: Send + Sync {
    /// Returns the command-line name.
    fn name(&self) -> &'static str;

    /// Returns the number of clients.
    fn clients(&self) -> u64;

    /// Runs one client until its work is done or it is stopped.
    fn client(&self, client: WorkloadClient) -> ClientTask;

    /// Returns the progress of the clients, if each must commit within a bound after the faults.
    fn liveness(&self) -> Option<&liveness::Liveness> {
        None
    }

    /// Returns the number of [probes](crate::sim::runner).
    fn probes(&self) -> u64 {
        0
    }

    /// Runs one probe: work that must succeed during a fault, and is retried until it does.
    fn probe(&self, _: WorkloadClient) -> ClientTask {
        Box::pin(std::future::ready(()))
    }

    /// Returns the log in which the cluster is to record the versions of the workload's keys.
    fn commit_log(&self) -> Option<CommitLog> {
        None
    }

    /// Makes all clients finish after their current operation.
    fn stop(&self);

    /// Returns true when a violation was found, so that the run can end early.
    fn has_failed(&self) -> bool;

    /// Reads all data back after the clients have finished; retries until it succeeds.
    fn verify(&self, client: WorkloadClient) -> ClientTask;

    /// Checks all observations, and returns a summary.
    fn verdict(&self) -> Result<String, Box<dyn Error>>;
}
