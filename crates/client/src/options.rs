//! Client options.

use std::time::Duration;

use kiva_base::api_version::ApiVersion;

/// Options of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// API version of the cluster, which is fixed at its bootstrap.
    pub api_version: ApiVersion,
    /// Name of the keyspace. Used under API version 2 only.
    pub keyspace: String,
    /// Default time for which an operation, with its retries, may make no progress. Each finished
    /// page, region or batch renews it, and so does a large message while it is in transit.
    pub timeout: Duration,
    /// Transport of commands to stores.
    pub wire: Wire,
    /// Number of connections per store, at least one. The store distributes them over its cores.
    pub connections: usize,
    /// Default commit protocols of transactions.
    pub commit_modes: CommitModes,
    /// Seed of the backoff jitter. Clients with equal seeds retry at the same moments, so give each
    /// its own.
    pub seed: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            api_version: ApiVersion::V1,
            keyspace: "DEFAULT".into(),
            timeout: crate::limits::OPERATION_TIMEOUT,
            wire: Wire::default(),
            connections: crate::limits::CONNECTIONS,
            commit_modes: CommitModes::default(),
            seed: 0,
        }
    }
}

/// Transport of commands to stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Wire {
    /// A gRPC call for each command: ten times the CPU cost for a server.
    Unary,
    /// Batched commands over an open stream. Commands queued while one message is being sent share
    /// the next one.
    #[default]
    Batch,
}

/// Replica that answers reads.
///
/// A [`Snapshot`](crate::Snapshot) returns the same data in each case: everything committed up to
/// its timestamp. The options differ in latency and in the distribution of load. If a replica
/// cannot answer, the leader is asked. [`Client::in_zone`](crate::Client::in_zone) makes the choice
/// among replicas a near one instead of a random one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ReadFrom {
    /// Leader of the region: one round trip, and all the load on one store.
    #[default]
    Leader,
    /// Random replica (follower read). A follower first asks the leader for its commit index, which
    /// costs a round trip shared by concurrent reads. Suited for many or large reads.
    AnyReplica,
    /// Random replica, without a request to the leader (stale read). Never waits for locks. The
    /// replica's safe timestamp must have passed the snapshot's timestamp, which takes about a
    /// second; before that the read fails over to the leader. Works without a leader if the safe
    /// timestamp is recent enough.
    StaleReplica,
}

/// Isolation level of a transaction. Both read one snapshot; they differ in what a commit checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum IsolationLevel {
    /// Snapshot isolation: no other transaction has written one of the written keys. Allows write
    /// skew.
    #[default]
    Snapshot,
    /// Additionally, all keys and ranges that were read are unchanged at the commit timestamp.
    /// Prevents write skew and phantoms, whatever the level of the other writers.
    Serializable,
}

/// Commit protocols that may replace two-phase commit. The first that fits is used: 1PC if one
/// request has all keys, async commit if there are few keys.
///
/// Both have a lower latency. In return a lost answer to any prewrite makes the outcome unknown,
/// with two-phase commit only a lost answer to the commit of the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct CommitModes {
    /// Allows one-phase commit (1PC): a single request with all keys commits the transaction.
    pub one_phase: bool,
    /// Allows async commit: the transaction is committed once all keys are locked, and the caller
    /// does not wait for the commit records.
    pub async_commit: bool,
}

impl Default for CommitModes {
    fn default() -> Self {
        Self { one_phase: true, async_commit: true }
    }
}

impl CommitModes {
    /// Always two-phase commit.
    pub const TWO_PHASES: Self = Self { one_phase: false, async_commit: false };
}

/// Reaction of a locking read to a key that another transaction has locked or reserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum LockWait {
    /// Waits for the lock. Older transactions get it first.
    #[default]
    Wait,
    /// Fails at once; see [`CommitError::is_locked`](crate::CommitError::is_locked).
    NoWait,
    /// Leaves the key out, as the workers of a queue do.
    SkipLocked,
}
