//! Two-phase commit across regions: prewrite, commit timestamp, commit.
//!
//! ```text
//!  prewrite all regions, several at once
//!                    │
//!        get the commit timestamp
//!                    │
//!           commit the primary  ◀── the transaction is committed here, or not at all
//!                    │
//!           answer the caller ─▶ commit the secondaries
//! ```
//!
//! - The primary's prewrite is sent first. A client that meets a secondary lock before the primary
//!   lock exists waits while the secondary's TTL lasts; after that it makes sure that the primary
//!   can never be locked.
//! - The commit timestamp is fetched when all locks exist. So a reader at a later timestamp meets
//!   the locks, and a reader at an earlier timestamp does not need the writes.
//! - One request to one region decides: the commit of the primary. Keys of the same batch and
//!   region are committed by the same request.
//! - Every request may be repeated, because stores identify a transaction by its start timestamp. A
//!   commit without an answer is repeated, too.
//! - Heartbeats extend the TTL of the primary lock while a transaction of several batches commits.
//!
//! The source is "Percolator" (Peng and Dabek, OSDI 2010), section 2.2.
//!
//! **Async commit and 1PC.** Stores can calculate the commit timestamp, above every timestamp the
//! keys were read at. Then a transaction is committed as soon as all its keys are prewritten, and
//! all regions are prewritten in parallel (async commit). If one request has all keys, that request
//! commits the transaction (one-phase commit). Both are used where they fit ([`CommitModes`]). The
//! price: after a lost answer to *any* prewrite the outcome is unknown. The commit timestamp must
//! also exceed those of all transactions committed before, in any region, so a timestamp is fetched
//! first as its lower bound.
//!
//! **Commit wait.** A calculated timestamp can be ahead of the scheduler, if some client has read
//! there. Transactions that begin then would miss the commit, so it is reported only when this
//! client has received a timestamp that proves the opposite. Mostly it has one already.
//!
//! **Serializable transactions** validate their reads at the commit timestamp, before the primary
//! is committed. Readers wait for their locks instead of pushing them, or a long validation would
//! never end. In 1PC the store validates, and falls back to two phases when in doubt. Async commit
//! has no moment at which they could be validated.
//!
//! **Atomic operations** are evaluated by the store if one request has all keys (module `atomic`).
//! Otherwise the transaction has locked their keys and evaluated them itself. Values that hold the
//! commit timestamp then need two phases, and are set before the primary is committed.
//!
//! # Outcomes
//!
//! After "not committed" the transaction never appears, even if its requests are still in the
//! network. A request without an answer may be executed now, later or never, with the keys it was
//! sent with, even if its region has split since. So after a lost answer to a request that can
//! commit the transaction, the outcome is known only with a proof:
//!
//! | answer lost to | proof | outcome |
//! |---|---|---|
//! | prewrites of two-phase commit, or none | no commit was sent | not committed |
//! | a prewrite of 1PC or async commit | a retry succeeds | committed |
//! | the same | a newer write record, a value under an insert, a rollback record | not committed |
//! | the same | a foreign lock, a missing pessimistic lock | unknown |
//! | the same | the start timestamp is below the GC safe point | unknown |
//! | the same | its region has split, and the parts are prewritten for 2PC | that of the primary |
//! | the same, of some keys | another key was refused and never locked | not committed |
//! | the commit of the primary | a retry succeeds | committed |
//! | the same | the primary has neither lock nor write record | not committed |
//! | any of these but the first | refused by a region, timeout, no timestamp | unknown |
//! | none | no timestamp for the commit wait | unknown |
//!
//! - Write and rollback records are permanent: the record that refuses the retry also refuses a
//!   delayed original. A lock may disappear without a record, and then a delayed original succeeds.
//! - A key that is only checked for absence gets neither lock nor record, so it proves nothing
//!   afterwards. Transactions with such keys use two-phase commit.
//! - The locks of a transaction with unknown outcome stay: the primary decides about them.

mod atomic;
mod cleanup;
mod plan;
mod prewrite;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, select_biased};
use kiva_api::flaw::{self, TxnFlaw};
use kiva_api::store::{Commit, CommitMode, KvReply, KvRequest, MutationOp};
use kiva_base::clock::BoxFuture;
use kiva_base::error::ConflictReason;
use kiva_base::{Key, KeyError, Timestamp};

use crate::backoff::BackoffKind;
use crate::error::{CommitError, RetryCause};
use crate::limits::HEARTBEAT_INTERVAL;
use crate::multi_region::{
    BatchAnswers, PartialFailure, RegionBatch, group_by_region, send_batches, send_to_regions,
};
use crate::options::CommitModes;
use crate::own_writes::PendingWrite;
use crate::read_set::ReadSet;
use crate::region_request::{
    ClientCore, ClientRequestError, RetryPolicy, RetryState, RouteLookup, unexpected_reply,
};
use crate::rollback::RollbackKeys;
use crate::rpc::CallError;
use crate::snapshot::Snapshot;
use cleanup::CommitSecondaries;
pub(crate) use cleanup::{Began, lock_ttl_ms, send_heartbeat};
use plan::{CommitPlan, TxnShape};
pub(crate) use prewrite::Prewriter;

/// Result of a committed transaction.
#[must_use = "run the future `secondaries` in a task"]
pub struct Committed {
    /// Timestamp at which the writes become visible.
    pub commit_ts: Timestamp,
    /// Commits the secondary keys, if there are any. Without it they stay locked until a reader or
    /// writer meets a lock and asks the primary; correctness does not depend on it.
    pub secondaries: Option<BoxFuture<'static, ()>>,
}

/// State of one transaction during its commit.
pub(crate) struct Committer<'r> {
    pub(crate) core: Arc<ClientCore>,
    pub(crate) start_ts: Timestamp,
    pub(crate) began: Began,
    pub(crate) timeout: Duration,
    /// Primary key, if a pessimistic lock has chosen one; otherwise the first written key becomes
    /// the primary.
    pub(crate) primary: Option<Bytes>,
    /// Timestamp of the pessimistic locks; zero for optimistic transactions.
    pub(crate) for_update_ts: Timestamp,
    /// Commit protocols the transaction may use.
    pub(crate) modes: CommitModes,
    /// Reads to validate.
    pub(crate) reads: Option<&'r ReadSet>,
    /// Keys in wire form and in order, whose value becomes the commit timestamp.
    pub(crate) stamped: Vec<Bytes>,
    /// Timestamp that was fetched after the commit was requested, which saves fetching another.
    pub(crate) fresh_ts: Option<Timestamp>,
    /// True if another process may be committing the same transaction.
    pub(crate) is_resumed: bool,
}

/// Keys to commit after the prewrite.
struct PrewrittenKeys {
    primary: Bytes,
    /// Other keys of the primary's batch.
    primary_batch: Vec<Bytes>,
    /// Keys of all other batches.
    secondaries: Vec<Bytes>,
    /// Largest timestamp that a store has calculated for a lock before a fallback, or zero. The
    /// primary would accept a commit below it, and that lock never.
    calculated_ts: Timestamp,
}

/// Failed commit, with a flag for locks that it may have left.
struct CommitFailure {
    error: CommitError,
    has_locks: bool,
}

impl CommitFailure {
    /// Returns a failure from before the first lock.
    fn without_locks(error: CommitError) -> Self {
        Self { error, has_locks: false }
    }
}

impl Committer<'_> {
    /// Returns the committer of an optimistic transaction without reads to validate.
    pub(crate) fn new(
        core: &Arc<ClientCore>,
        start_ts: Timestamp,
        began: Began,
        timeout: Duration,
    ) -> Self {
        Self {
            core: core.clone(),
            start_ts,
            began,
            timeout,
            primary: None,
            for_update_ts: Timestamp::ZERO,
            modes: core.commit_modes,
            reads: None,
            stamped: Vec::new(),
            fresh_ts: None,
            is_resumed: false,
        }
    }

    /// Commits mutations of distinct keys, at least one. Returns `None` if all of them are only
    /// checks.
    pub(crate) async fn commit(
        self,
        mut mutations: Vec<PendingWrite>,
    ) -> Result<Option<Committed>, CommitError> {
        // A check leaves no lock, so it cannot be the primary.
        let is_write = |mutation: &PendingWrite| mutation.change != MutationOp::CheckNotExists;
        let position = match &self.primary {
            Some(primary) => mutations.iter().position(|mutation| mutation.key == *primary),
            None => mutations.iter().position(is_write),
        };
        let is_check_only = position.is_none();
        mutations.swap(0, position.unwrap_or(0));
        let Some(primary) = mutations.first().map(|mutation| mutation.key.clone()) else {
            return Ok(None);
        };
        let keys: Vec<Bytes> = mutations
            .iter()
            .filter(|mutation| is_write(mutation))
            .map(|mutation| mutation.key.clone())
            .collect();

        let mut retry = self.core.retry_state(self.timeout);
        let outcome = self.lock_and_commit(&primary, mutations, is_check_only, &mut retry);
        let (error, has_locks) = match outcome.await {
            Ok(None) => return Ok(None),
            Ok(Some(committed)) => return self.commit_wait(committed).await.map(Some),
            Err(failed) => (failed.error, failed.has_locks),
        };
        // The locks stay if the transaction may be committed: the primary decides about them.
        let is_final =
            if self.is_resumed { is_write_conflict(&error, &keys) } else { !error.is_unknown() };
        if has_locks && is_final {
            self.core.spawn_cleanup(self.roll_back(keys));
        }
        Err(match error {
            // The prewrite has given way to the owner of this lock.
            CommitError::Refused(KeyError::Locked(lock)) => {
                let reason = ConflictReason::Optimistic;
                CommitError::conflict(self.start_ts, lock.key, lock.start_ts, reason)
            }
            error => error,
        })
    }

    /// Returns a timestamp above all that any client had received when the commit was requested.
    async fn min_commit_ts(&self, retry: &mut RetryState) -> Result<Timestamp, ClientRequestError> {
        match self.fresh_ts {
            Some(fresh_ts) => Ok(fresh_ts),
            None => self.core.timestamp(retry).await,
        }
    }

    /// Returns true if the commit has work to do at its timestamp, which each push would repeat.
    fn is_unpushable(&self) -> bool {
        self.reads.is_some() || !self.stamped.is_empty()
    }

    /// Commits the primary of a transaction whose keys are all locked. The caller commits the
    /// secondaries.
    pub(crate) async fn commit_locked(&self, primary: Bytes) -> Result<Timestamp, CommitError> {
        let prewritten = PrewrittenKeys {
            primary,
            primary_batch: Vec::new(),
            secondaries: Vec::new(),
            calculated_ts: Timestamp::ZERO,
        };
        let mut retry = self.core.retry_state(self.timeout);
        Ok(self.commit_phase(prewritten, &mut retry).await?.commit_ts)
    }

    async fn lock_and_commit(
        &self,
        primary: &Bytes,
        mutations: Vec<PendingWrite>,
        is_check_only: bool,
        retry: &mut RetryState,
    ) -> Result<Option<Committed>, CommitFailure> {
        let without_locks =
            |failure: ClientRequestError| CommitFailure::without_locks(failure.into());
        let size = mutations.len() as u64;
        let reads = self.reads.and_then(|reads| reads.wire_ranges(&self.core.txn));
        retry.one_phase_reads = reads.map(Arc::from);
        let shape = TxnShape {
            start_ts: self.start_ts,
            for_update_ts: self.for_update_ts,
            modes: self.modes,
            has_locks: self.primary.is_some(),
            has_checks: mutations.iter().any(|it| it.change == MutationOp::CheckNotExists),
            has_stamps: !self.stamped.is_empty(),
            has_reads: self.reads.is_some(),
            can_send_reads: retry.one_phase_reads.is_some(),
        };
        let mut batches = group_by_region(&self.core, &self.core.txn, mutations, retry)
            .await
            .map_err(without_locks)?;
        let keys = |batches: &[RegionBatch<PendingWrite>]| -> Vec<Bytes> {
            let items = batches.iter().flat_map(|batch| &batch.items);
            items
                .filter(|item| item.change != MutationOp::CheckNotExists && item.key != *primary)
                .map(|item| item.key.clone())
                .collect()
        };
        let CommitPlan { mode, rivalry, min_commit_ts } =
            shape.plan(batches.len(), || keys(&batches));
        for batch in &mut batches {
            batch.retry.rivalry = rivalry;
        }
        let prewriter = Prewriter {
            core: &self.core,
            primary: primary.clone(),
            start_ts: self.start_ts,
            began: self.began,
            for_update_ts: self.for_update_ts,
            txn_size: size,
            mode,
            rivalry,
            min_commit_ts: match min_commit_ts {
                Some(ts) => ts,
                None => self.min_commit_ts(retry).await.map_err(without_locks)?,
            },
        };
        if prewriter.may_commit() {
            let primary_batch = keys(&batches);
            let commit = self.commit_by_prewrite(&prewriter, batches, primary_batch, retry);
            return self.with_heartbeats(&prewriter, commit).await.map(Some);
        }
        // The primary is the first mutation, so its batch is the first.
        let (first, rest) = batches.split_at(1);
        let prewritten = PrewrittenKeys {
            primary: primary.clone(),
            primary_batch: keys(first),
            secondaries: keys(rest),
            calculated_ts: Timestamp::ZERO,
        };
        let finish = async {
            self.prewrite(&prewriter, batches).await?;
            if is_check_only {
                return Ok(None);
            }
            self.commit_phase(prewritten, retry)
                .await
                .map(Some)
                .map_err(|error| CommitFailure { error, has_locks: true })
        };
        self.with_heartbeats(&prewriter, finish).await
    }

    /// Commits by async commit or 1PC. Falls back to a commit of the primary if a store has not
    /// calculated a timestamp.
    async fn commit_by_prewrite(
        &self,
        prewriter: &Prewriter<'_>,
        batches: Vec<RegionBatch<PendingWrite>>,
        primary_batch: Vec<Bytes>,
        retry: &mut RetryState,
    ) -> Result<Committed, CommitFailure> {
        let answered = send_batches(&self.core, prewriter, batches).await.map_err(|failure| {
            let PartialFailure { done, is_lost, are_all_lost, error } = failure;
            let error = if are_all_lost && !proves_not_committed(&error) {
                CommitError::Undetermined { start_ts: self.start_ts, last: into_retry_cause(error) }
            } else {
                error
            };
            CommitFailure { error, has_locks: done > 0 || is_lost }
        })?;
        let BatchAnswers { answers, was_lost } = answered;
        let commit_ts = answers.iter().copied().max().unwrap_or_default();
        if answers.iter().any(|commit_ts| commit_ts.is_zero()) {
            let prewritten = PrewrittenKeys {
                primary: prewriter.primary.clone(),
                primary_batch,
                secondaries: Vec::new(),
                calculated_ts: commit_ts,
            };
            // The region has split since: the original request, with all keys, may have committed
            // the transaction.
            retry.is_lost = was_lost;
            let committed = self.commit_phase(prewritten, retry).await;
            return committed.map_err(|error| CommitFailure { error, has_locks: true });
        }
        let remaining = match prewriter.mode {
            CommitMode::OnePhase => Vec::new(),
            _ => std::iter::once(prewriter.primary.clone()).chain(primary_batch).collect(),
        };
        Ok(Committed { commit_ts, secondaries: self.commit_secondaries(commit_ts, remaining) })
    }

    /// Waits until every transaction that begins is sure to see a commit.
    async fn commit_wait(&self, committed: Committed) -> Result<Committed, CommitError> {
        let Err(failure) = self.core.wait_until_past(committed.commit_ts).await else {
            return Ok(committed);
        };
        if let Some(secondaries) = committed.secondaries {
            self.core.spawn_cleanup(secondaries);
        }
        Err(CommitError::Undetermined { start_ts: self.start_ts, last: retry_cause(&failure) })
    }

    /// Runs a commit and extends the TTL of the primary lock meanwhile.
    async fn with_heartbeats<T>(
        &self,
        prewriter: &Prewriter<'_>,
        operation: impl Future<Output = Result<T, CommitFailure>>,
    ) -> Result<T, CommitFailure> {
        let is_short = prewriter.txn_size == 1 || prewriter.mode == CommitMode::OnePhase;
        if is_short && !self.is_unpushable() {
            return operation.await;
        }
        let mut operation = pin!(operation.fuse());
        let mut renew = pin!(self.send_heartbeats(prewriter).fuse());
        select_biased! {
            outcome = operation => outcome,
            never = renew => match never {},
        }
    }

    async fn prewrite(
        &self,
        prewriter: &Prewriter<'_>,
        batches: Vec<RegionBatch<PendingWrite>>,
    ) -> Result<(), CommitFailure> {
        match send_batches(&self.core, prewriter, batches).await {
            Ok(_) => Ok(()),
            Err(PartialFailure { done, is_lost, error, .. }) => Err(CommitFailure {
                error,
                // A refused batch locks no key.
                has_locks: done > 0 || is_lost,
            }),
        }
    }

    /// Fetches the commit timestamp, commits the primary, and prepares the commit of the
    /// secondaries. `retry.is_lost` is set if the transaction may already be committed.
    async fn commit_phase(
        &self,
        prewritten: PrewrittenKeys,
        retry: &mut RetryState,
    ) -> Result<Committed, CommitError> {
        let core = &self.core;
        retry.backoff.reset(core.clock.now());
        let boundary = core.txn.boundary(&prewritten.primary);
        let undetermined = |retry: &RetryState, error: CommitError, last: RetryCause| {
            if !retry.is_lost {
                return error;
            }
            CommitError::Undetermined { start_ts: self.start_ts, last }
        };
        let stopped = |retry: &RetryState, failure: ClientRequestError| {
            let last = retry_cause(&failure);
            undetermined(retry, failure.into(), last)
        };
        let mut commit_ts = match self.fetch_commit_ts(&prewritten, retry).await {
            Ok(commit_ts) => commit_ts,
            Err(failure) => return Err(stopped(retry, failure)),
        };
        let mut prepared_at = Timestamp::ZERO;
        loop {
            if self.is_unpushable() && prepared_at != commit_ts {
                let left = retry.backoff.remaining(core.clock.now());
                if let Err(error) = Box::pin(self.prepare_commit(commit_ts, left)).await {
                    return Err(undetermined(retry, error.clone(), into_retry_cause(error)));
                }
                prepared_at = commit_ts;
                retry.backoff.renew(core.clock.now());
            }
            let route = match core.route(RouteLookup::Key(&boundary), retry).await {
                Ok(route) => route,
                Err(failure) => return Err(stopped(retry, failure)),
            };
            // The region may have split since the prewrite.
            let (primary_batch, remaining): (Vec<Bytes>, Vec<Bytes>) = prewritten
                .primary_batch
                .iter()
                .cloned()
                .partition(|key| route.region.contains(&core.txn.boundary(key)));
            let keys =
                std::iter::once(prewritten.primary.clone()).chain(primary_batch).map(Key).collect();
            let command = KvRequest::Commit(Commit { start_ts: self.start_ts, keys, commit_ts });
            let refused = match core.call_once(&route, &core.txn, &command, retry).await {
                Ok(KvReply::Commit(Ok(committed))) => {
                    // The store returns the timestamp of an earlier 1PC whose answer was lost.
                    let commit_ts = if committed.is_zero() { commit_ts } else { committed };
                    let others = prewritten.secondaries.into_iter().chain(remaining).collect();
                    return Ok(Committed {
                        commit_ts,
                        secondaries: self.commit_secondaries(commit_ts, others),
                    });
                }
                Ok(KvReply::Commit(Err(error))) => error,
                Ok(_) => {
                    retry.is_lost = true;
                    return Err(stopped(retry, unexpected_reply()));
                }
                Err(error) => {
                    let recovered =
                        core.handle_error(&route, error, RetryPolicy::Always, retry).await;
                    if let Err(failure) = recovered {
                        return Err(stopped(retry, failure));
                    }
                    continue;
                }
            };
            match refused {
                // A reader has pushed `min_commit_ts` above this commit timestamp. It never
                // decreases, so no earlier attempt with this timestamp can succeed any more.
                KeyError::CommitTsExpired { .. } => {
                    let next =
                        core.back_off(BackoffKind::Progress, RetryCause::CommitTsPushed, retry);
                    if let Err(failure) = next.await {
                        return Err(stopped(retry, failure));
                    }
                    commit_ts = match core.timestamp(retry).await {
                        Ok(commit_ts) => commit_ts,
                        Err(failure) => return Err(stopped(retry, failure)),
                    };
                }
                // A proof, even after a lost answer: an earlier commit would have left a write
                // record.
                KeyError::TxnLockNotFound { .. } => return Err(CommitError::RolledBack(refused)),
                refused => {
                    let last = RetryCause::Refused(Box::new(refused.clone()));
                    return Err(undetermined(retry, CommitError::Refused(refused), last));
                }
            }
        }
    }

    /// Returns a new timestamp at which all locks can commit, unless a reader has pushed them.
    async fn fetch_commit_ts(
        &self,
        prewritten: &PrewrittenKeys,
        retry: &mut RetryState,
    ) -> Result<Timestamp, ClientRequestError> {
        let least = prewritten.calculated_ts.max(self.for_update_ts.next());
        loop {
            let commit_ts = self.core.timestamp(retry).await?;
            if commit_ts >= least || flaw::has(TxnFlaw::FallbackIgnoresAsyncLocks) {
                return Ok(commit_ts);
            }
            self.core.back_off(BackoffKind::Soon, RetryCause::CommitTsPushed, retry).await?;
        }
    }

    /// Validates the reads at the commit timestamp, and sets the values that hold it.
    async fn prepare_commit(
        &self,
        commit_ts: Timestamp,
        timeout: Duration,
    ) -> Result<(), CommitError> {
        if let Some(reads) = self.reads {
            let at = Snapshot::new(self.core.clone(), commit_ts).with_timeout(timeout);
            reads.validate(at, self.start_ts).await?;
        }
        self.stamp_locks(commit_ts).await
    }

    /// Returns a future that commits the secondaries of a committed transaction.
    fn commit_secondaries(
        &self,
        commit_ts: Timestamp,
        keys: Vec<Bytes>,
    ) -> Option<BoxFuture<'static, ()>> {
        if keys.is_empty() {
            return None;
        }
        let core = self.core.clone();
        let command = CommitSecondaries { start_ts: self.start_ts, commit_ts };
        Some(Box::pin(async move {
            let retry = core.retry_state(core.timeout);
            if let Err(failure) = send_to_regions(&core, &command, keys, retry).await {
                let start_ts = command.start_ts;
                let error = failure.error;
                tracing::debug!(%start_ts, %error, "secondary locks are left to later accesses");
            }
        }))
    }

    /// Rolls back the locks of a transaction that is not committed.
    fn roll_back(&self, keys: Vec<Bytes>) -> BoxFuture<'static, ()> {
        let command = RollbackKeys { start_ts: self.start_ts, is_pessimistic: false };
        command.run(self.core.clone(), keys)
    }

    /// Extends the TTL of the primary lock until this future is dropped.
    async fn send_heartbeats(&self, prewriter: &Prewriter<'_>) -> Infallible {
        loop {
            self.core.clock.sleep(HEARTBEAT_INTERVAL).await;
            send_heartbeat(&self.core, &prewriter.primary, self.start_ts, self.began).await;
        }
    }
}

/// True if the error proves that no earlier attempt has committed the transaction or ever will: it
/// names a permanent record. Locks are not permanent, and a missing record may have been
/// garbage-collected.
fn proves_not_committed(error: &CommitError) -> bool {
    match error {
        CommitError::Conflict(KeyError::Conflict { conflict_commit_ts, .. }) => {
            !conflict_commit_ts.is_zero()
        }
        CommitError::RolledBack(KeyError::Conflict { .. }) | CommitError::AlreadyExists(_) => true,
        _ => false,
    }
}

/// True if one of the written keys has a newer record, and none of the transaction. That stops
/// every process that tries to commit it.
pub(crate) fn is_write_conflict(error: &CommitError, written: &[Bytes]) -> bool {
    let CommitError::Conflict(KeyError::Conflict { key, reason, .. }) = error else { return false };
    proves_not_committed(error) && *reason != ConflictReason::RcCheckTs && written.contains(&key.0)
}

/// Converts a failed request to the cause reported with an undetermined commit.
fn retry_cause(failure: &ClientRequestError) -> RetryCause {
    match failure {
        ClientRequestError::GaveUp(gave_up) => gave_up.last.clone(),
        ClientRequestError::Region(error) => CallError::Region(error.clone()).into(),
        ClientRequestError::Key(error) => RetryCause::Refused(Box::new(error.clone())),
        ClientRequestError::Scheduler(error) => {
            RetryCause::Scheduler(crate::rpc::SchedulerCallError::Refused(error.to_string()))
        }
        ClientRequestError::Unserved(name) => CallError::Unserved(name).into(),
        ClientRequestError::Unknown(error) => error.clone().into(),
        ClientRequestError::Malformed(error) => CallError::Malformed(*error).into(),
    }
}

/// Converts a commit error to the cause reported with an undetermined commit.
pub(crate) fn into_retry_cause(error: CommitError) -> RetryCause {
    match error {
        CommitError::GaveUp(gave_up) => gave_up.last,
        CommitError::Undetermined { last, .. } => last,
        CommitError::Region(error) => CallError::Region(error).into(),
        CommitError::Unserved(name) => CallError::Unserved(name).into(),
        CommitError::Malformed(error) => CallError::Malformed(error).into(),
        CommitError::AlreadyExists(key) => {
            RetryCause::Refused(Box::new(KeyError::AlreadyExist { key }))
        }
        CommitError::Deadlock(deadlock) => {
            RetryCause::Refused(Box::new(KeyError::Deadlock(deadlock)))
        }
        CommitError::Conflict(error)
        | CommitError::RolledBack(error)
        | CommitError::Refused(error) => RetryCause::Refused(Box::new(error)),
        CommitError::Scheduler(error) => {
            RetryCause::Scheduler(crate::rpc::SchedulerCallError::Refused(error.to_string()))
        }
    }
}
