//! End of a transaction: the checks and locks that precede its commit, and the choice of the way.

use bytes::Bytes;
use kiva_api::store::MutationOp;
use kiva_base::{Key, Timestamp};
use tracing::instrument;

use super::Transaction;
use crate::committer::{Committed, Committer};
use crate::error::CommitError;
use crate::knobs::EARLY_VALIDATION_PAIRS;
use crate::options::LockWait;
use crate::own_writes::{self, PendingWrite};
use crate::pessimistic_locks::PessimisticLocks;
use crate::read_set::ReadSet;
use crate::snapshot::Snapshot;

/// Prewritten value of a key that gets the commit timestamp: a number below all of them.
const UNSTAMPED: Bytes = Bytes::from_static(b"0");

impl Transaction {
    /// Commits. Returns the commit timestamp, or `None` if there were no writes.
    ///
    /// After success the writes are durable and visible to every later transaction, while the
    /// secondary locks are resolved in the background. [`CommitError::is_unknown`] distinguishes
    /// errors after which the transaction may be committed.
    pub async fn commit(mut self) -> Result<Option<Timestamp>, CommitError> {
        let committed = self.commit_in_place().await?;
        Ok(self.finish_in_background(committed))
    }

    /// Commits like [`Transaction::commit`], and [settles](crate::Client::settle) an unknown
    /// outcome. It stays unknown only if that fails too; a transaction that did not commit fails
    /// with [`CommitError::RolledBack`].
    pub async fn commit_settled(mut self) -> Result<Option<Timestamp>, CommitError> {
        self.commit_and_settle().await
    }

    /// Commits like [`Transaction::commit`], and returns the background work to the caller.
    pub async fn commit_primary(mut self) -> Result<Option<Committed>, CommitError> {
        self.commit_in_place().await
    }

    /// Does the work of [`Self::commit_settled`]. Afterwards the transaction only tells its
    /// priority.
    pub(crate) async fn commit_and_settle(&mut self) -> Result<Option<Timestamp>, CommitError> {
        match self.commit_in_place().await {
            Ok(committed) => Ok(self.finish_in_background(committed)),
            Err(error) if error.is_unknown() => Box::pin(self.settle_own(error)).await.map(Some),
            Err(error) => Err(error),
        }
    }

    /// Fails with a conflict if a serializable transaction has seen two moments: its snapshot, and
    /// the latest values of the keys that it has locked.
    pub(crate) async fn check_one_moment(&mut self) -> Result<(), CommitError> {
        if self.locks.is_none() {
            return Ok(());
        }
        match self.take_reads() {
            Some(reads) => {
                let validated = self.validate_now(&reads).await;
                self.reads.update(|own| *own = reads);
                validated
            }
            None => Ok(()),
        }
    }

    fn finish_in_background(&self, committed: Option<Committed>) -> Option<Timestamp> {
        let Committed { commit_ts, secondaries } = committed?;
        if let Some(secondaries) = secondaries {
            self.snapshot.core().spawn_cleanup(secondaries);
        }
        Some(commit_ts)
    }

    #[instrument(
        name = "commit",
        level = "debug",
        skip_all,
        fields(start_ts = %self.start_ts(), keys = self.writes.len())
    )]
    async fn commit_in_place(&mut self) -> Result<Option<Committed>, CommitError> {
        match self.try_commit().await {
            Err(error) if self.is_resumed && !error.is_unknown() => {
                let commit_ts = Box::pin(self.confirm_failure(error)).await?;
                Ok(Some(Committed { commit_ts, secondaries: None }))
            }
            outcome => outcome,
        }
    }

    async fn try_commit(&mut self) -> Result<Option<Committed>, CommitError> {
        // Both are rare, and boxed to keep the future of other commits small.
        if !self.atomics.is_empty()
            && let Some(committed) = Box::pin(self.commit_atomics()).await?
        {
            return Ok(Some(committed));
        }
        if self.locks.is_some() {
            Box::pin(self.check_inserts()).await?;
        }
        let reads = self.take_reads();
        let committed = self.commit_writes(reads.as_ref()).await;
        if let Some(reads) = reads {
            self.reads.update(|own| *own = reads);
        }
        committed
    }

    async fn commit_writes(
        &mut self,
        reads: Option<&ReadSet>,
    ) -> Result<Option<Committed>, CommitError> {
        // Keys that are locked but not written need no commit, except as the proof that values
        // from different moments were all current at once.
        let is_mere_lock = |(key, change): (_, &_)| {
            *change == MutationOp::Lock && self.locked_at(key, change).is_some()
        };
        if self.writes.is_empty() || (reads.is_none() && self.writes.iter().all(is_mere_lock)) {
            return Ok(None);
        }
        if let Some(reads) = reads.filter(|reads| EARLY_VALIDATION_PAIRS.is_reached(reads.len())) {
            Box::pin(self.validate_now(reads)).await?;
        }
        let locks = self.locks.as_ref();
        let codec = &self.snapshot.core().txn;
        let committer = Committer {
            primary: locks.and_then(|locks| locks.primary().cloned()),
            for_update_ts: locks.map_or(Timestamp::ZERO, PessimisticLocks::for_update_ts),
            reads: reads.filter(|reads| !reads.is_empty()),
            stamped: self.atomics.keys().map(|key| codec.wire(key)).collect(),
            ..self.committer()
        };
        // Otherwise each caller up the chain would copy its kilobytes once more.
        let committed = Box::pin(committer.commit(self.pending_writes())).await;
        // If the transaction may be committed, its primary decides about the locks.
        if let Some(locks) = &mut self.locks
            && committed.as_ref().map_or_else(CommitError::is_unknown, |_| true)
        {
            locks.hand_over();
        }
        committed
    }

    fn committer<'r>(&self) -> Committer<'r> {
        let core = self.snapshot.core();
        let committer = Committer::new(core, self.start_ts(), self.began, self.snapshot.timeout());
        Committer {
            modes: self.modes,
            fresh_ts: self.fresh_ts,
            is_resumed: self.is_resumed,
            ..committer
        }
    }

    fn locked_at(&self, key: &Key, change: &MutationOp) -> Option<Timestamp> {
        self.locks.as_ref()?.locked_at(key, change)
    }

    fn pending_writes(&self) -> Vec<PendingWrite> {
        let mutation = |(key, change): (&Key, &MutationOp)| PendingWrite {
            key: self.snapshot.core().txn.wire(key),
            change: change.clone(),
            locked_at: self.locked_at(key, change),
        };
        self.writes.iter().map(mutation).collect()
    }

    /// Commits the transaction if one store can evaluate its atomic operations. Otherwise turns
    /// them into puts under locks; only those of the commit timestamp stay.
    async fn commit_atomics(&mut self) -> Result<Option<Committed>, CommitError> {
        self.atomics.check().map_err(CommitError::Refused)?;
        self.check_if_read(self.atomics.keys().cloned().collect());
        // These keys are checked for conflicts anyway, so their values in this transaction count.
        let is_written = |key: &&Key| self.writes.contains_key(key);
        let written = Vec::from_iter(self.atomics.keys().filter(is_written).cloned());
        self.evaluate(written).await?;
        let has_reads = self.reads_to_validate().is_some_and(|reads| {
            reads.update(|reads| {
                self.drop_checked_reads(reads);
                !reads.is_empty()
            })
        });
        if !self.atomics.is_empty() && self.modes.one_phase && self.locks.is_none() && !has_reads {
            let codec = &self.snapshot.core().txn;
            let operations = self.atomics.operations().map(|(key, op)| (Key(codec.wire(key)), op));
            let operations = operations.collect();
            let committer = self.committer();
            let committed = committer.commit_atomic(self.pending_writes(), operations).await?;
            if committed.is_some() {
                return Ok(committed);
            }
        }
        let is_unwritten = |key: &&Key| !self.writes.contains_key(key);
        let unwritten = Vec::from_iter(self.atomics.keys().filter(is_unwritten).cloned());
        if !unwritten.is_empty() {
            self.lock_all(&unwritten, LockWait::Wait).await?;
        }
        self.evaluate(unwritten).await?;
        Ok(None)
    }

    /// Turns the atomic operations of these keys into puts.
    async fn evaluate(&mut self, keys: Vec<Key>) -> Result<(), CommitError> {
        for key in keys {
            if self.atomics.is_commit_ts(&key) {
                let change = own_writes::put(self.writes.get(&key), UNSTAMPED);
                self.writes.insert(key, change);
            } else {
                let value = self.get(key.clone()).await.map_err(CommitError::from_read)?;
                self.put(key, value.expect("an operation leaves a value"));
            }
        }
        Ok(())
    }

    /// Takes the reads that the check for write conflicts does not cover.
    fn take_reads(&self) -> Option<ReadSet> {
        let mut reads = self.reads_to_validate()?.update(std::mem::take);
        self.drop_checked_reads(&mut reads);
        Some(reads)
    }

    fn drop_checked_reads(&self, reads: &mut ReadSet) {
        // A pessimistic lock accepts writes that are newer than the snapshot.
        reads.retain_keys(|key| self.is_locked(key) || !self.writes.contains_key(key));
        let checks = self.writes.iter().filter(|(_, it)| **it == MutationOp::CheckNotExists);
        for (key, _) in checks {
            reads.add_key(key.clone(), None);
        }
    }

    /// Fails with a conflict if one of the reads has changed by now.
    async fn validate_now(&self, reads: &ReadSet) -> Result<(), CommitError> {
        if reads.is_empty() {
            return Ok(());
        }
        let core = self.snapshot.core();
        let timeout = self.snapshot.timeout();
        let now = core.timestamp(&mut core.retry_state(timeout)).await?;
        let at = Snapshot::new(core.clone(), now).with_timeout(timeout);
        reads.validate(at, self.start_ts()).await
    }

    /// Checks that inserted keys are absent. Locked keys have a known value; the others are locked
    /// now, because stores do not check inserts of pessimistic transactions.
    async fn check_inserts(&mut self) -> Result<(), CommitError> {
        let claims = |(_, change): &(&Key, &MutationOp)| {
            matches!(change, MutationOp::Insert(_) | MutationOp::CheckNotExists)
        };
        let keys: Vec<Key> =
            self.writes.iter().filter(claims).map(|(key, _)| key.clone()).collect();
        self.lock_all(&keys, LockWait::Wait).await?;
        for key in keys {
            if self.locks.as_ref().and_then(|it| it.value_of(&key)).is_some_and(Option::is_some) {
                // The key may have been absent in the snapshot, on which the insert was decided.
                self.check_one_moment().await?;
                return Err(CommitError::AlreadyExists(key));
            }
            if let Some(change) = self.writes.get_mut(&key) {
                *change = match std::mem::replace(change, MutationOp::Lock) {
                    MutationOp::Insert(value) => MutationOp::Put(value),
                    _ => MutationOp::Lock,
                };
            }
        }
        Ok(())
    }
}
