//! Large transactions, driven request by request.
//!
//! The real client decides when to flush its writes. This client is driven by the workload instead,
//! with parts of any size and short lock TTLs:
//!
//! ```text
//!  flush 1 ─▶ flush 2 ─▶ … ─▶ commit the primary ─▶ broadcast the status ─▶ resolve other locks
//!       └── read back, extend the TTL, raise the minimum commit timestamp ──┘
//! ```
//!
//! A store must keep the latest write of each key, even if requests arrive late or twice, or if
//! other clients check the transaction's status. So this client remembers all its writes, which a
//! real one does not, and compares.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use kiva_base::clock::with_timeout;
use kiva_base::{Clock, Key, KeyError, KeyRange, Moment, Timestamp};
use kiva_txn::{
    BufferBatchGet, BufferedWrite, Commit, CommitMode, FindLocks, Heartbeat, Mutation, MutationOp,
    Prewrite, TxnDecision,
};

use super::{KvClient, OpError, RETRY_PAUSE, WorkloadClient};
use crate::check::Value;

/// Maximum number of attempts when a lock of another transaction conflicts.
const ATTEMPTS_MAX: usize = 10;
/// Timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Request of a large transaction. All may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LargeTxnRequest {
    /// Writes one part of the mutations.
    Flush(Prewrite),
    /// Reads the transaction's own writes.
    ReadBack(BufferBatchGet),
    /// Extends the TTL and raises the minimum commit timestamp.
    Heartbeat(Heartbeat),
    /// Commits these keys.
    Commit(Commit),
    /// Resolves all locks in the region of this key.
    ResolveLocks(Key, FindLocks),
    /// Notifies every store, without waiting for replies, of the timestamp from which on the writes
    /// may be visible; `None` when no locks are left.
    BroadcastStatus(Timestamp, Option<Timestamp>),
}

/// Reply to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LargeTxnReply {
    /// Success.
    Done,
    /// Committed at this timestamp.
    Committed(Timestamp),
    /// The transaction's writes to the requested keys.
    Writes(Vec<BufferedWrite>),
}

/// Reply, or the errors of all keys.
pub type LargeTxnResult = Result<LargeTxnReply, Vec<KeyError>>;

impl LargeTxnRequest {
    /// Returns the keys that determine the region; empty for a request to all stores.
    pub fn keys(&self) -> Vec<&Key> {
        match self {
            Self::Flush(part) => part.mutations.iter().map(|mutation| &mutation.key).collect(),
            Self::ReadBack(request) => request.keys.iter().collect(),
            Self::Heartbeat(request) => vec![&request.primary],
            Self::Commit(request) => request.keys.iter().collect(),
            Self::ResolveLocks(key, _) => vec![key],
            Self::BroadcastStatus(..) => Vec::new(),
        }
    }

    /// Returns all keys, the primary of a part included.
    pub fn keys_mut(&mut self) -> Vec<&mut Key> {
        match self {
            Self::Flush(Prewrite { mutations, primary, .. }) => {
                mutations.iter_mut().map(|mutation| &mut mutation.key).chain([primary]).collect()
            }
            Self::ReadBack(request) => request.keys.iter_mut().collect(),
            Self::Heartbeat(request) => vec![&mut request.primary],
            Self::Commit(request) => request.keys.iter_mut().collect(),
            Self::ResolveLocks(key, _) => vec![key],
            Self::BroadcastStatus(..) => Vec::new(),
        }
    }

    /// Moves half of the keys into a second request, if there are several.
    pub fn split_off_half(&mut self) -> Option<Self> {
        fn half<T>(all: &mut Vec<T>) -> Option<Vec<T>> {
            (all.len() > 1).then(|| all.split_off(all.len() / 2))
        }
        match self {
            Self::Flush(part) => {
                let mutations = half(&mut part.mutations)?;
                Some(Self::Flush(Prewrite { mutations, ..part.clone() }))
            }
            Self::ReadBack(request) => {
                let keys = half(&mut request.keys)?;
                Some(Self::ReadBack(BufferBatchGet { keys, ..*request }))
            }
            Self::Commit(request) => {
                let keys = half(&mut request.keys)?;
                Some(Self::Commit(Commit { keys, ..*request }))
            }
            Self::Heartbeat(_) | Self::ResolveLocks(..) | Self::BroadcastStatus(..) => None,
        }
    }
}

/// Reason why a large transaction cannot continue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum LargeTxnError {
    /// Aborted by a conflict or because no store replies.
    Aborted(&'static str),
    /// Aborted because this inserted key exists.
    Duplicate(Key),
    /// Unknown outcome.
    Unknown,
    /// Reply that violates the protocol.
    Violation(String),
}

/// Way in which the locks of a finished transaction are removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LockCleanup {
    /// Key by key.
    ByKey,
    /// Region by region.
    ByRegion,
    /// By the clients that encounter them.
    LeftToOthers,
}

/// Manually driven large transaction.
pub(super) struct ManualLargeTxn {
    kv: Arc<dyn KvClient>,
    clock: Arc<dyn Clock>,
    txn_client: kiva_client::Client,
    start_ts: Timestamp,
    start_time: Moment,
    /// Lifetime of the locks after each heartbeat.
    lock_lifetime: Duration,
    /// Primary key: the first key written.
    primary: Option<Key>,
    generation: NonZeroU64,
    /// Expected value of each written key; keys that are only locked are not included.
    written: BTreeMap<Key, Option<Value>>,
    locked: Vec<Key>,
    /// Evidence that the transaction was rolled back and must not commit.
    rolled_back: Option<String>,
}

impl ManualLargeTxn {
    /// Creates a transaction that reads at `start_ts`, a new timestamp.
    pub(super) fn new(
        client: &WorkloadClient,
        txn_client: kiva_client::Client,
        start_ts: Timestamp,
        lock_lifetime: Duration,
    ) -> Self {
        Self {
            kv: client.kv.clone(),
            clock: client.clock.clone(),
            txn_client,
            start_ts,
            start_time: client.clock.now(),
            lock_lifetime,
            primary: None,
            generation: NonZeroU64::MIN,
            written: BTreeMap::new(),
            locked: Vec::new(),
            rolled_back: None,
        }
    }

    async fn request(&self, request: LargeTxnRequest) -> Result<LargeTxnResult, OpError> {
        let reply = with_timeout(&*self.clock, REQUEST_TIMEOUT, self.kv.large_txn(request)).await;
        reply.unwrap_or(Err(OpError::Unknown))
    }

    /// Returns the TTL, which is counted from the start of the transaction.
    fn ttl_ms(&self) -> u64 {
        (self.clock.now().since(self.start_time) + self.lock_lifetime).as_millis() as u64
    }

    /// Writes the next part, with one change per key.
    pub(super) async fn flush(
        &mut self,
        changes: Vec<(Key, MutationOp)>,
    ) -> Result<(), LargeTxnError> {
        let Some((first, _)) = changes.first() else { return Ok(()) };
        let primary = self.primary.get_or_insert_with(|| first.clone()).clone();
        let mutation = |(key, op): &(Key, MutationOp)| Mutation {
            key: key.clone(),
            op: op.clone(),
            assertion: Default::default(),
        };
        for _ in 0..ATTEMPTS_MAX {
            let part = Prewrite {
                mutations: changes.iter().map(mutation).collect(),
                primary: primary.clone(),
                start_ts: self.start_ts,
                lock_ttl_ms: self.ttl_ms(),
                txn_size: u64::MAX,
                min_commit_ts: self.start_ts.next(),
                mode: CommitMode::Large { generation: self.generation },
                ..Prewrite::default()
            };
            match self.request(LargeTxnRequest::Flush(part)).await {
                Ok(Ok(_)) => {
                    self.remember(changes);
                    self.generation = self.generation.saturating_add(1);
                    return Ok(());
                }
                Ok(Err(errors)) => errors.into_iter().try_for_each(check_retryable)?,
                Err(_) => return Err(LargeTxnError::Aborted("no store accepts a part")),
            }
            // Other transactions hold locks. Those of finished transactions can be resolved.
            if let Ok(now) = self.txn_client.timestamp().await {
                let _ = self.txn_client.resolve_locks(now).await;
            }
            self.clock.sleep(RETRY_PAUSE).await;
        }
        Err(LargeTxnError::Aborted("a conflicting lock remains"))
    }

    fn remember(&mut self, changes: Vec<(Key, MutationOp)>) {
        for (key, op) in changes {
            self.locked.push(key.clone());
            match op {
                MutationOp::Put(value) | MutationOp::Insert(value) => {
                    drop(self.written.insert(key, Some(value)))
                }
                MutationOp::Delete => drop(self.written.insert(key, None)),
                MutationOp::Lock | MutationOp::SharedLock | MutationOp::CheckNotExists => {}
            }
        }
    }

    /// Reads these keys back, and compares them with the expected values.
    pub(super) async fn read_back(&mut self, keys: Vec<Key>) -> Result<(), LargeTxnError> {
        let request = BufferBatchGet { keys: keys.clone(), start_ts: self.start_ts };
        let writes = match self.request(LargeTxnRequest::ReadBack(request)).await {
            Ok(Ok(LargeTxnReply::Writes(writes))) => BTreeMap::from_iter(writes),
            Ok(reply) => return Err(violation("read-back", &reply)),
            Err(_) => return Ok(()),
        };
        for (key, value) in &writes {
            if self.written.get(key) != Some(value) {
                let wrote = self.written.get(key);
                let error = format!("{} reads back {key:?}: {value:?}", self.start_ts);
                return Err(LargeTxnError::Violation(format!("{error}, but wrote {wrote:?}")));
            }
        }
        let is_missing = |key: &&Key| self.written.contains_key(key) && !writes.contains_key(key);
        if let Some(key) = keys.iter().find(is_missing) {
            // Another client has rolled back the lock.
            self.rolled_back = Some(format!("{key:?} was no longer locked"));
        }
        Ok(())
    }

    /// Extends the TTL, and raises the minimum commit timestamp to the current time.
    pub(super) async fn heartbeat(&mut self) -> Result<(), LargeTxnError> {
        let Some(primary) = self.primary.clone() else { return Ok(()) };
        let Ok(min_commit_ts) = self.txn_client.timestamp().await else { return Ok(()) };
        let start_ts = self.start_ts;
        let advise_ttl_ms = self.ttl_ms();
        let request = Heartbeat { primary, start_ts, advise_ttl_ms, min_commit_ts };
        match self.request(LargeTxnRequest::Heartbeat(request)).await {
            Ok(Ok(_)) => self.broadcast_status(Some(min_commit_ts)).await,
            Ok(Err(errors)) => match &*errors {
                [KeyError::TxnNotFound { .. }] => {
                    self.rolled_back = Some("its primary was no longer locked".to_owned());
                }
                _ => return Err(violation("heartbeat", &errors)),
            },
            Err(_) => {}
        }
        Ok(())
    }

    async fn broadcast_status(&self, appears_from: Option<Timestamp>) {
        let _ = self.request(LargeTxnRequest::BroadcastStatus(self.start_ts, appears_from)).await;
    }

    /// Allows a commit although locks were missing, which a later part may have written again.
    pub(super) fn excuse_lost_locks(&mut self) {
        self.rolled_back = None;
    }

    /// Commits the primary key, which commits the transaction.
    pub(super) async fn commit(&self) -> Result<Timestamp, LargeTxnError> {
        let Some(primary) = &self.primary else { return Err(LargeTxnError::Aborted("no writes")) };
        for _ in 0..ATTEMPTS_MAX {
            let Ok(commit_ts) = self.txn_client.timestamp().await else { break };
            let keys = vec![primary.clone()];
            let request = Commit { keys, start_ts: self.start_ts, commit_ts };
            let errors = match self.request(LargeTxnRequest::Commit(request)).await {
                Ok(Ok(LargeTxnReply::Committed(commit_ts))) => match &self.rolled_back {
                    None => return Ok(commit_ts),
                    Some(evidence) => {
                        let error = format!("{} committed at {commit_ts}", self.start_ts);
                        return Err(LargeTxnError::Violation(format!(
                            "{error} although {evidence}"
                        )));
                    }
                },
                Ok(Ok(reply)) => return Err(violation("commit", &reply)),
                Ok(Err(errors)) => errors,
                Err(_) => return Err(LargeTxnError::Unknown),
            };
            match &*errors {
                // A reader has pushed the minimum commit timestamp.
                [KeyError::CommitTsExpired { .. }] => {}
                [KeyError::TxnLockNotFound { .. }] => {
                    return Err(LargeTxnError::Aborted("rolled back by another client"));
                }
                // An earlier attempt with a lost reply may have committed long ago.
                [KeyError::TooOld { .. }] => return Err(LargeTxnError::Unknown),
                _ => return Err(violation("commit", &errors)),
            }
        }
        Err(LargeTxnError::Aborted("the minimum commit timestamp keeps rising"))
    }

    /// Commits or rolls back all locks, as far as stores can be reached.
    pub(super) async fn clean_up_locks(
        &self,
        outcome: TxnDecision,
        cleanup: LockCleanup,
    ) -> Result<(), LargeTxnError> {
        let start_ts = self.start_ts;
        let requests: Vec<LargeTxnRequest> = match (cleanup, outcome) {
            (LockCleanup::LeftToOthers, _) => return Ok(()),
            (LockCleanup::ByKey, TxnDecision::Committed(commit_ts)) => {
                vec![LargeTxnRequest::Commit(Commit {
                    keys: self.locked.clone(),
                    start_ts,
                    commit_ts,
                })]
            }
            (LockCleanup::ByKey | LockCleanup::ByRegion, _) => {
                let find =
                    FindLocks { decisions: [(start_ts, outcome)].into(), range: KeyRange::ALL };
                self.locked
                    .iter()
                    .map(|key| LargeTxnRequest::ResolveLocks(key.clone(), find.clone()))
                    .collect()
            }
        };
        self.broadcast_status(Some(match outcome {
            TxnDecision::Committed(commit_ts) => commit_ts,
            TxnDecision::RolledBack => Timestamp::MAX,
        }))
        .await;
        for request in requests {
            match self.request(request).await {
                Ok(Ok(_)) => {}
                Ok(Err(errors)) => match &*errors {
                    // Another client has resolved the lock, and its records are already collected.
                    [KeyError::TxnLockNotFound { .. } | KeyError::TooOld { .. }] => {}
                    _ => return Err(violation("lock cleanup", &errors)),
                },
                Err(_) => return Ok(()),
            }
        }
        self.broadcast_status(None).await;
        Ok(())
    }
}

fn violation(action: &str, reply: &dyn std::fmt::Debug) -> LargeTxnError {
    LargeTxnError::Violation(format!(
        "unexpected reply to the {action} of a large transaction: {reply:?}"
    ))
}

/// Checks that a refused part may be retried.
fn check_retryable(error: KeyError) -> Result<(), LargeTxnError> {
    match error {
        KeyError::Locked(_) => Ok(()),
        KeyError::Conflict { .. } => Err(LargeTxnError::Aborted("write conflict")),
        KeyError::TooOld { .. } => Err(LargeTxnError::Aborted("the start timestamp is too old")),
        KeyError::AlreadyExist { key } => Err(LargeTxnError::Duplicate(key)),
        error => Err(violation("flush", &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_with_one_key_cannot_be_split() {
        let keys = ["a", "b", "c"].map(Key::from).to_vec();
        let mut request =
            LargeTxnRequest::ReadBack(BufferBatchGet { keys, start_ts: Timestamp(1) });
        let mut other = request.split_off_half().expect("three keys can be split");
        assert_eq!(request.keys(), [&Key::from("a")]);
        assert_eq!(other.keys(), [&Key::from("b"), &Key::from("c")]);
        assert_eq!(request.split_off_half(), None);
        assert!(other.split_off_half().is_some());
    }
}
