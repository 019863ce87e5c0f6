//! Client that performs every operation in a transaction of one key, and leaves locks behind when a
//! request fails. Every second compare-and-swap is pessimistic: it locks the key first, and waits
//! for the lock. Commits rotate among two-phase commit, async commit and 1PC.

use std::ops::Range;
use std::time::Duration;

use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Key, KeyError, LockInfo, Timestamp};
use kiva_kv::{CommandContext, Error, Executor};
use kiva_txn::{
    CheckStatus, Commit, CommitMode, Get, LockedKey, Mutation, MutationOp, Pair, PessimisticAction,
    PessimisticLock, PessimisticRollback, Prewrite, PrewriteReply, Scan, TxnStatus,
};

use super::client::SimClient;
use super::message::{RequestBody, StoreReply};
use super::tso::SimTso;
use crate::check::Value;
use crate::workload::{CasResult, KvClient, OpError};

/// TTL of a lock in milliseconds. Each timestamp drawn advances the TSO by one.
const LOCK_TTL_MS: u64 = 30;
/// Maximum number of attempts after a conflict.
const ATTEMPTS_MAX: usize = 20;
/// Maximum wait for a pessimistic lock.
const LOCK_WAIT: Duration = Duration::from_millis(200);
/// Backoff after a conflict.
const RETRY_PAUSE: Duration = Duration::from_millis(30);

/// Request of a transaction. All may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum TxnRequest {
    Get(Get),
    Scan(Scan),
    Lock(PessimisticLock),
    Unlock(PessimisticRollback),
    Prewrite(Prewrite),
    Commit(Commit),
    CheckStatus(CheckStatus),
}

/// Reply to a request of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum TxnReply {
    Got(Option<Value>),
    Pairs(Vec<Pair>),
    Locked(LockedKey),
    Prewritten(PrewriteReply),
    Done,
    Status(TxnStatus),
}

impl TxnRequest {
    pub(super) fn is_read(&self) -> bool {
        matches!(self, Self::Get(_) | Self::Scan(_))
    }

    pub(super) async fn run(
        self,
        executor: &Executor,
        target: &CommandContext,
    ) -> Result<StoreReply, Error> {
        let first_error = |errors: Vec<KeyError>| {
            errors.into_iter().next().expect("a failed prewrite has errors")
        };
        let result = match self {
            Self::Get(get) => executor.read(target, get).await?.map(TxnReply::Got),
            Self::Scan(scan) => executor.read(target, scan).await?.map(TxnReply::Pairs),
            Self::Lock(lock) => {
                let found = executor.lock(target, lock, LOCK_WAIT).await?;
                found.map(|mut found| TxnReply::Locked(found.remove(0)))
            }
            Self::Unlock(unlock) => executor.write(target, unlock).await?.map(|()| TxnReply::Done),
            Self::Prewrite(prewrite) => {
                let reply = executor.write(target, prewrite).await?;
                reply.map(TxnReply::Prewritten).map_err(first_error)
            }
            Self::Commit(commit) => executor.write(target, commit).await?.map(|_| TxnReply::Done),
            Self::CheckStatus(check) => executor.write(target, check).await?.map(TxnReply::Status),
        };
        Ok(StoreReply::Txn(result))
    }
}

/// Client that uses single-key transactions.
pub(super) struct SingleKeyTxnClient {
    pub(super) client: SimClient,
    pub(super) tso: SimTso,
}

impl SingleKeyTxnClient {
    async fn request(&self, step: TxnRequest) -> Result<Result<TxnReply, KeyError>, OpError> {
        match self.client.request(RequestBody::Txn(step)).await? {
            StoreReply::Txn(result) => Ok(result),
            reply => panic!("unexpected reply to a transaction request: {reply:?}"),
        }
    }

    async fn pause(&self) {
        self.client.clock.sleep(RETRY_PAUSE).await;
    }

    /// Resolves a conflicting lock: rolls it back once its TTL has expired.
    async fn resolve_lock(&self, lock: LockInfo) -> Result<(), OpError> {
        let check = CheckStatus {
            primary: lock.primary,
            lock_ts: lock.start_ts,
            caller_start_ts: Timestamp::ZERO,
            current_ts: self.tso.next(),
            rollback_if_not_exist: true,
            force_sync_commit: false,
            resolving_pessimistic_lock: false,
            verify_is_primary: false,
        };
        let status = self.request(TxnRequest::CheckStatus(check)).await?;
        match status {
            // An async commit of one key is committed as soon as its lock exists.
            Ok(TxnReply::Status(TxnStatus::Alive { lock, .. })) if lock.use_async_commit => {
                let keys = vec![lock.key];
                let commit_ts = lock.min_commit_ts;
                let commit = Commit { keys, start_ts: lock.start_ts, commit_ts };
                let _ = self.request(TxnRequest::Commit(commit)).await?;
            }
            Ok(TxnReply::Status(TxnStatus::Alive { .. })) => self.pause().await,
            // The lock was on its own primary, so the status check has removed it.
            _ => {}
        }
        Ok(())
    }

    /// Reads a key at a timestamp.
    async fn read(&self, key: &Key, version: Timestamp) -> Result<Option<Value>, OpError> {
        for _ in 0..ATTEMPTS_MAX {
            let get = Get { key: key.clone(), version };
            match self.request(TxnRequest::Get(get)).await? {
                Ok(TxnReply::Got(value)) => return Ok(value),
                Err(KeyError::Locked(lock)) => self.resolve_lock(*lock).await?,
                other => panic!("unexpected reply to a get: {other:?}"),
            }
        }
        Err(OpError::Refused)
    }

    /// Locks a key, and returns its value with the timestamp of the read; `None` on a conflict.
    async fn lock(
        &self,
        key: &Key,
        start_ts: Timestamp,
    ) -> Result<Option<(Option<Value>, Timestamp)>, OpError> {
        let for_update_ts = self.tso.next();
        let lock = PessimisticLock {
            keys: vec![(key.clone(), Default::default())],
            primary: key.clone(),
            start_ts,
            ttl_ms: LOCK_TTL_MS,
            for_update_ts,
            min_commit_ts: Timestamp::ZERO,
            returns_values: true,
            checks_existence: false,
            locks_only_existing: false,
            is_forced: false,
            is_shared: false,
            tag: Default::default(),
        };
        match self.request(TxnRequest::Lock(lock)).await? {
            Ok(TxnReply::Locked(found)) => return Ok(Some((found.value, for_update_ts))),
            Err(KeyError::Locked(lock)) => self.resolve_lock(*lock).await?,
            // Another transaction has committed since, or rolled this one back.
            Err(KeyError::Conflict { .. } | KeyError::Abort(_)) => {}
            other => panic!("unexpected reply to a lock request: {other:?}"),
        }
        Ok(None)
    }

    /// Writes a key at `start_ts`; returns false when another transaction won. A nonzero
    /// `for_update_ts` means that the key was locked before.
    async fn write(
        &self,
        key: &Key,
        op: &MutationOp,
        start_ts: Timestamp,
        for_update_ts: Timestamp,
    ) -> Result<bool, OpError> {
        let mutation = Mutation { key: key.clone(), op: op.clone(), assertion: Default::default() };
        let prewrite = Prewrite {
            mutations: vec![mutation],
            primary: key.clone(),
            start_ts,
            lock_ttl_ms: LOCK_TTL_MS,
            txn_size: 1,
            min_commit_ts: Timestamp::ZERO,
            assertion_level: Default::default(),
            skip_constraint_check: false,
            for_update_ts,
            pessimistic_actions: if for_update_ts.is_zero() {
                Vec::new()
            } else {
                vec![PessimisticAction::PessimisticCheck]
            },
            expected_for_update: Default::default(),
            mode: match start_ts.0 / 2 % 3 {
                0 => CommitMode::TwoPhases,
                1 => CommitMode::Async { secondaries: Vec::new() },
                _ => CommitMode::OnePhase,
            },
            max_commit_ts: Timestamp::ZERO,
        };
        let on_lost_reply = match prewrite.mode {
            // No other client would commit a two-phase lock, so the write certainly fails.
            CommitMode::TwoPhases | CommitMode::Large { .. } => OpError::Refused,
            CommitMode::Async { .. } | CommitMode::OnePhase => OpError::Unknown,
        };
        match self.request(TxnRequest::Prewrite(prewrite)).await.map_err(|_| on_lost_reply)? {
            Ok(TxnReply::Prewritten(reply)) if !reply.one_pc_commit_ts.is_zero() => {
                return Ok(true);
            }
            Ok(TxnReply::Prewritten(reply)) if !reply.min_commit_ts.is_zero() => {
                // The write is committed. Some clients leave its lock to be resolved by others.
                if start_ts.0.is_multiple_of(4) {
                    let commit_ts = reply.min_commit_ts;
                    let commit = Commit { keys: vec![key.clone()], start_ts, commit_ts };
                    let _ = self.request(TxnRequest::Commit(commit)).await;
                }
                return Ok(true);
            }
            Ok(_) => {}
            Err(KeyError::Locked(lock)) => {
                self.resolve_lock(*lock).await.map_err(|_| OpError::Refused)?;
                return Ok(false);
            }
            Err(_) => return Ok(false),
        }
        let commit_ts = self.tso.next();
        let commit = Commit { keys: vec![key.clone()], start_ts, commit_ts };
        match self.request(TxnRequest::Commit(commit)).await.map_err(|_| OpError::Unknown)? {
            Ok(_) => Ok(true),
            // Another client has rolled back the lock.
            Err(_) => Ok(false),
        }
    }

    async fn retry_write(&self, key: Key, op: MutationOp) -> Result<(), OpError> {
        for _ in 0..ATTEMPTS_MAX {
            if self.write(&key, &op, self.tso.next(), Timestamp::ZERO).await? {
                return Ok(());
            }
            self.pause().await;
        }
        Err(OpError::Refused)
    }
}

impl KvClient for SingleKeyTxnClient {
    fn get(&self, key: Key) -> BoxFuture<'_, Result<Option<Value>, OpError>> {
        Box::pin(async move { self.read(&key, self.tso.next()).await })
    }

    fn put(&self, key: Key, value: Value) -> BoxFuture<'_, Result<(), OpError>> {
        Box::pin(self.retry_write(key, MutationOp::Put(value)))
    }

    fn delete(&self, key: Key) -> BoxFuture<'_, Result<(), OpError>> {
        Box::pin(self.retry_write(key, MutationOp::Delete))
    }

    fn compare_and_swap(
        &self,
        key: Key,
        expected: Option<Value>,
        new: Value,
    ) -> BoxFuture<'_, Result<CasResult, OpError>> {
        Box::pin(async move {
            for _ in 0..ATTEMPTS_MAX {
                let start_ts = self.tso.next();
                let (previous, for_update_ts) = if start_ts.0.is_multiple_of(2) {
                    let previous = self.read(&key, start_ts).await.map_err(|_| OpError::Refused)?;
                    (previous, Timestamp::ZERO)
                } else {
                    match self.lock(&key, start_ts).await.map_err(|_| OpError::Refused)? {
                        Some(locked) => locked,
                        None => continue,
                    }
                };
                if previous != expected {
                    if !for_update_ts.is_zero() {
                        let keys = vec![key.clone()];
                        let unlock = PessimisticRollback { keys, start_ts, for_update_ts };
                        // If the rollback fails, the lock stays behind.
                        let _ = self.request(TxnRequest::Unlock(unlock)).await;
                    }
                    return Ok(CasResult { swapped: false, previous });
                }
                if self.write(&key, &MutationOp::Put(new.clone()), start_ts, for_update_ts).await? {
                    return Ok(CasResult { swapped: true, previous });
                }
                self.pause().await;
            }
            Err(OpError::Refused)
        })
    }

    fn scan(
        &self,
        range: Range<Key>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<(Key, Value)>, OpError>> {
        Box::pin(async move {
            let version = self.tso.next();
            'again: for _ in 0..ATTEMPTS_MAX {
                let scan = Scan {
                    start: range.start.clone(),
                    end: range.end.clone(),
                    limit,
                    version,
                    ..Scan::default()
                };
                let Ok(TxnReply::Pairs(pairs)) = self.request(TxnRequest::Scan(scan)).await? else {
                    panic!("a scan returns pairs");
                };
                let mut found = Vec::with_capacity(pairs.len());
                for pair in pairs {
                    match pair {
                        Pair::Value { key, value, .. } => found.push((key, value)),
                        Pair::Locked(lock) => {
                            self.resolve_lock(*lock).await?;
                            continue 'again;
                        }
                    }
                }
                return Ok(found);
            }
            Err(OpError::Refused)
        })
    }
}
