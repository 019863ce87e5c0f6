//! Prewrite: locks keys and stores the new values with the locks (Percolator §2.2).
//!
//! Each key is checked in the order of the request, first its lock, then its newest write record:
//!
//! | state of the key | result |
//! |---|---|
//! | lock of another transaction | fails; the error lists all such locks |
//! | own lock | succeeds as a repetition, rewrites nothing |
//! | any record above `start_ts` | write conflict |
//! | own rollback record, or an overlapped rollback | write conflict: the rollback is final |
//! | none of these | locks the key |
//!
//! Before one of these errors is returned, the transaction's own commit record is looked up. If it
//! exists the request is a late repetition, succeeds as a whole and writes nothing. A key with a
//! mere existence check leaves no record, so such keys are checked last.
//!
//! A commit *at* the start timestamp is no conflict: the snapshot includes it. Only calculated
//! commit timestamps can be equal to a start timestamp. This often happens to a client that starts
//! its next transaction right after a commit.
//!
//! **Pessimistic transactions** have locked their keys already, so there should be no newer write.
//! The client chooses the check for each key:
//!
//! | [`PessimisticAction`] | own pessimistic lock | no lock | lock of another transaction |
//! |---|---|---|---|
//! | `PessimisticCheck` | replaced | lock lost, if written after `start_ts` | lock lost |
//! | `Skip` | replaced | conflict, if written after `for_update_ts` | fails with that lock |
//! | `ConstraintCheck` | replaced | as an optimistic prewrite | fails with that lock |
//!
//! An own lock does not excuse a write that the client has not seen: one after `start_ts` under
//! `ConstraintCheck`, or after the key's [timestamp](Prewrite::expected_for_update).
//!
//! **Large transactions** prewrite while they run and may write a key again; see the module
//! `generations`.
//!
//! [`CommitMode`] and the module `write_locks` define which locks or records are written, and when
//! the transaction is committed.

mod generations;
mod write_locks;

use std::collections::BTreeMap;

use kiva_api::store::{
    AssertionLevel, CommitMode, Mutation, MutationOp, PessimisticAction, Prewrite, PrewriteReply,
};
use kiva_base::error::{Assertion, ConflictReason, KeyError, LockKind};
use kiva_base::{ClusterVersion, EncodedKey, Key, Timestamp};
use kiva_engine::EngineSnapshot;

use crate::conflict::{IntendedWrite, RecordTimes};
use crate::flaw::{self, TxnFlaw};
use crate::limits::encode_key;
use crate::outcome::{Outcome, TxnError};
use crate::reader::{MvccReader, OwnRecord};
use crate::requirements::{Requirements, StoredTs};
use crate::write::{Write, WriteKind};
use write_locks::AcceptedMutations;

impl Requirements for Prewrite {
    fn keys(&self) -> Vec<EncodedKey> {
        self.mutations.iter().map(|m| m.key.encode()).collect()
    }

    /// Timestamp to which max-ts must be raised before the snapshot is taken: a mutation that
    /// checks for a value is a read.
    fn max_ts(&self) -> Option<Timestamp> {
        self.mutations
            .iter()
            .any(|m| matches!(m.op, MutationOp::Insert(_) | MutationOp::CheckNotExists))
            .then_some(self.start_ts)
            .and_then(crate::raises_max_ts)
    }

    fn stored_ts(&self) -> StoredTs {
        StoredTs::of([self.start_ts, self.for_update_ts, self.min_commit_ts])
    }
}

/// Locks every key, or none. The error lists all blocking locks, or contains a single error of
/// another kind.
///
/// This is for the current formats, and a client that accepts a fallback. `max_ts` is as in
/// [`PrewriteRules`].
pub fn prewrite(
    view: &dyn EngineSnapshot,
    request: &Prewrite,
    max_ts: Timestamp,
) -> Result<Outcome<Result<PrewriteReply, Vec<KeyError>>>, TxnError> {
    let version = ClusterVersion::CURRENT;
    prewrite_with(view, request, PrewriteRules { max_ts, version, accepts_fallback: true })
}

/// Circumstances of a prewrite that its request does not tell.
#[derive(Clone, Copy, Debug)]
pub struct PrewriteRules {
    /// Bound of a [calculated](CommitMode::calculates_commit_ts) commit timestamp: every earlier
    /// read of the keys was at or below it, and later reads see this write.
    pub max_ts: Timestamp,
    /// Version of the cluster, which limits the formats to write.
    pub version: ClusterVersion,
    /// True if the client goes on with two phases when no commit timestamp is calculated.
    pub accepts_fallback: bool,
}

/// Does the same as [`prewrite`], under these rules.
pub fn prewrite_with(
    view: &dyn EngineSnapshot,
    request: &Prewrite,
    PrewriteRules { max_ts, version, accepts_fallback }: PrewriteRules,
) -> Result<Outcome<Result<PrewriteReply, Vec<KeyError>>>, TxnError> {
    if let Err(refusal) = encode_key(&request.primary) {
        return Ok(Outcome::refused(vec![refusal]));
    }
    // The last mutation of a key replaces the earlier ones.
    let last_positions: BTreeMap<&Key, usize> = (request.mutations.iter().enumerate())
        .map(|(position, mutation)| (&mutation.key, position))
        .collect();
    let mut checker = PrewriteChecker {
        request,
        reader: MvccReader::new(view),
        accepted: AcceptedMutations::of(request, accepts_fallback),
        locked: Vec::new(),
        assertion_failed: None,
    };
    // Existence checks come last. They leave no record, so only the other keys can tell that this
    // is a late repetition, which must not fail because of newer writes.
    let is_check = |(_, mutation): &(usize, &Mutation)| mutation.op == MutationOp::CheckNotExists;
    let all = || request.mutations.iter().enumerate();
    let written_first = all().filter(|it| !is_check(it)).chain(all().filter(is_check));
    for (position, mutation) in written_first {
        if last_positions[&mutation.key] != position {
            continue;
        }
        match checker.prewrite(position, mutation)? {
            KeyCheck::Continue => {}
            KeyCheck::AlreadyCommitted { commit_ts } => {
                let mut reply = PrewriteReply::default();
                match request.mode {
                    CommitMode::Large { .. } => {}
                    // Its primary may still have the lock of another process's async commit.
                    CommitMode::TwoPhases | CommitMode::Async { .. } => {
                        reply.min_commit_ts = commit_ts
                    }
                    CommitMode::OnePhase => reply.one_pc_commit_ts = commit_ts,
                }
                return Ok(Outcome::unchanged(Ok(reply)));
            }
            KeyCheck::Refuse(refusal) => return Ok(Outcome::refused(vec![refusal])),
        }
    }
    checker.finish(max_ts, version)
}

/// State of a prewrite while it checks its keys.
struct PrewriteChecker<'a> {
    request: &'a Prewrite,
    reader: MvccReader<'a>,
    accepted: AcceptedMutations<'a>,
    /// Blocking locks on all keys.
    locked: Vec<KeyError>,
    /// First failed assertion. Reported if there is no worse error.
    assertion_failed: Option<KeyError>,
}

/// Effect of one key's check on the request.
enum KeyCheck {
    /// The next key is checked.
    Continue,
    /// The transaction is committed already, so the request is a late repetition.
    AlreadyCommitted {
        /// Commit timestamp of the transaction.
        commit_ts: Timestamp,
    },
    /// The request fails with this error alone.
    Refuse(KeyError),
}

/// Error for a missing pessimistic lock. Other transactions may have written the key since.
fn pessimistic_lock_lost(start_ts: Timestamp, mutation: &Mutation) -> KeyError {
    KeyError::PessimisticLockLost { start_ts, key: mutation.key.clone() }
}

/// Returns true if the newest put or delete is a put.
fn exists(data: Option<&(Timestamp, Write)>) -> bool {
    data.is_some_and(|(_, write)| write.kind == WriteKind::Put)
}

fn holds(assertion: Assertion, data: Option<&(Timestamp, Write)>) -> bool {
    match assertion {
        Assertion::None => true,
        Assertion::Exist => exists(data),
        Assertion::NotExist => !exists(data),
    }
}

impl<'a> PrewriteChecker<'a> {
    fn prewrite(&mut self, position: usize, mutation: &'a Mutation) -> Result<KeyCheck, TxnError> {
        let start_ts = self.request.start_ts;
        let is_pessimistic = !self.request.for_update_ts.is_zero();
        let action = self.request.pessimistic_actions.get(position).copied().unwrap_or_default();
        if is_pessimistic && mutation.op == MutationOp::CheckNotExists {
            return Ok(KeyCheck::Refuse(KeyError::Abort(
                "CheckNotExists is not for pessimistic transactions: they check when they lock"
                    .to_owned(),
            )));
        }
        let is_shared = mutation.op == MutationOp::SharedLock;
        if is_shared && !is_pessimistic {
            return Ok(KeyCheck::Refuse(KeyError::Abort(
                "only pessimistic transactions can take shared locks".to_owned(),
            )));
        }
        let key = match encode_key(&mutation.key) {
            Ok(key) => key,
            Err(refusal) => return Ok(KeyCheck::Refuse(refusal)),
        };
        match self.reader.lock_for_txn(&key, start_ts)? {
            None => {}
            // The own shared lock is lost, and may be taken again.
            Some(lock) if lock.start_ts != start_ts && is_shared && lock.shared_with.is_some() => {}
            Some(lock) if lock.start_ts != start_ts => {
                return self.refuse_unless_committed(&key, |checker| {
                    if is_pessimistic && action == PessimisticAction::PessimisticCheck {
                        return KeyCheck::Refuse(pessimistic_lock_lost(start_ts, mutation));
                    }
                    let mut info = lock.info(&mutation.key);
                    if is_pessimistic && info.shared.is_empty() {
                        // A pessimistic transaction has priority at its prewrite: the client should
                        // resolve the other lock at once.
                        info.ttl_ms = 0;
                    }
                    checker.locked.push(KeyError::Locked(Box::new(info)));
                    KeyCheck::Continue
                });
            }
            Some(lock) if lock.shared_with.is_some() && !is_shared => {
                return Ok(KeyCheck::Refuse(KeyError::Abort(format!(
                    "transaction {start_ts} writes a key on which it holds a shared lock"
                ))));
            }
            Some(lock) if lock.kind == LockKind::Pessimistic && is_pessimistic => {
                let expected = self.request.expected_for_update.get(&position);
                if let Some(seen_ts) = expected
                    && !self.has_protected(&key, lock.for_update_ts, *seen_ts)?
                    && !flaw::has(TxnFlaw::RenewedLockUnchecked)
                {
                    return Ok(KeyCheck::Refuse(pessimistic_lock_lost(start_ts, mutation)));
                }
                // The write rests on the snapshot, and the lock may have ignored a newer one.
                if action == PessimisticAction::ConstraintCheck
                    && !flaw::has(TxnFlaw::LockExcusesConflict)
                {
                    let newest = self.newest_record(&key)?;
                    if let Some(conflict) = self.conflict(&mutation.key, newest.as_ref()) {
                        return Ok(KeyCheck::Refuse(conflict));
                    }
                }
                if self.must_check_assertion(mutation, false) {
                    self.check_assertion(mutation, &key, self.newest_record(&key)?)?;
                }
                self.accepted.add(mutation, key, Some(lock));
                return Ok(KeyCheck::Continue);
            }
            Some(lock) if lock.kind == LockKind::Pessimistic => {
                return Ok(KeyCheck::Refuse(KeyError::Abort(format!(
                    "transaction {start_ts} holds a pessimistic lock on a key that it \
                     prewrites as optimistic"
                ))));
            }
            Some(lock) if lock.generation.is_some() != self.request.mode.generation().is_some() => {
                return Ok(KeyCheck::Refuse(KeyError::Abort(format!(
                    "transaction {start_ts} is sent as a large transaction for some keys only"
                ))));
            }
            Some(lock) if lock.generation.is_some() => {
                return self.rewrite_key(mutation, key, lock);
            }
            Some(lock) => {
                self.accepted.add_locked(&lock);
                return Ok(KeyCheck::Continue);
            }
        }

        if is_pessimistic && action != PessimisticAction::ConstraintCheck {
            return self.prewrite_without_lock(mutation, key, action);
        }

        // The check is not skipped for a transaction that has ended. Otherwise this repetition
        // would write locks, and a client that resolves them would commit the transaction again at
        // another timestamp.
        let checks_records = !self.request.skip_constraint_check
            || self.request.mode.calculates_commit_ts()
                && self.reader.own_record(&key, start_ts)? != OwnRecord::Nothing;
        let newest = if checks_records { self.newest_record(&key)? } else { None };
        if let Some(conflict) = self.conflict(&mutation.key, newest.as_ref()) {
            return self.refuse_unless_committed(&key, |_| KeyCheck::Refuse(conflict));
        }
        let must_be_absent =
            matches!(mutation.op, MutationOp::Insert(_) | MutationOp::CheckNotExists);
        let is_asserted = self.must_check_assertion(mutation, checks_records);
        if (must_be_absent && checks_records) || is_asserted {
            let data = if checks_records {
                self.reader.newest_data_given(&key, newest)?
            } else {
                self.reader.newest_data(&key, Timestamp::MAX)?
            };
            if must_be_absent && checks_records && exists(data.as_ref()) {
                return Ok(KeyCheck::Refuse(KeyError::AlreadyExist { key: mutation.key.clone() }));
            }
            if is_asserted && !holds(mutation.assertion, data.as_ref()) {
                return self.on_assertion_failed(mutation, &key, data);
            }
        }
        self.accepted.add(mutation, key, None);
        Ok(KeyCheck::Continue)
    }

    /// Returns true if an own lock has kept its key as the client saw it at `seen_ts`. A later
    /// request may have renewed the lock, or taken it again after its loss.
    fn has_protected(
        &self,
        key: &EncodedKey,
        locked_ts: Timestamp,
        seen_ts: Timestamp,
    ) -> Result<bool, TxnError> {
        Ok(locked_ts == seen_ts
            || locked_ts > seen_ts && !self.reader.has_commit_after(key, seen_ts)?)
    }

    fn newest_record(&self, key: &EncodedKey) -> Result<Option<(Timestamp, Write)>, TxnError> {
        self.reader.newest_record_for(key, self.request.start_ts.max(self.request.for_update_ts))
    }

    /// Prewrites a key on which a pessimistic transaction has no lock, because it never locked the
    /// key or lost the lock.
    fn prewrite_without_lock(
        &mut self,
        mutation: &'a Mutation,
        key: EncodedKey,
        action: PessimisticAction,
    ) -> Result<KeyCheck, TxnError> {
        let Prewrite { start_ts, for_update_ts, .. } = *self.request;
        let was_locked = action == PessimisticAction::PessimisticCheck;
        let newest = self.newest_record(&key)?;
        let has_newer_write = match (&newest, action) {
            (None, _) => false,
            (Some((commit_ts, _)), PessimisticAction::PessimisticCheck) => *commit_ts >= start_ts,
            // A committed write may be hidden below the rollback record.
            (Some((commit_ts, write)), _) => {
                *commit_ts > for_update_ts
                    && (write.kind != WriteKind::Rollback
                        || self.reader.has_commit_after(&key, for_update_ts)?)
            }
        };
        match self.reader.own_record_given(&key, start_ts, newest.as_ref())? {
            OwnRecord::Committed { commit_ts } => {
                return Ok(KeyCheck::AlreadyCommitted { commit_ts });
            }
            OwnRecord::RolledBack => {
                return Ok(KeyCheck::Refuse(pessimistic_lock_lost(start_ts, mutation)));
            }
            OwnRecord::Nothing
                if has_newer_write && !flaw::has(TxnFlaw::PrewriteIgnoresLostLock) =>
            {
                // Clients retry a conflict, and take a lost lock for a fault.
                let conflict =
                    self.conflict(&mutation.key, newest.as_ref()).filter(|_| !was_locked);
                let refusal = conflict.unwrap_or_else(|| pessimistic_lock_lost(start_ts, mutation));
                return Ok(KeyCheck::Refuse(refusal));
            }
            OwnRecord::Nothing => {}
        }
        // TiKV reads no record of a key that was never locked. TiDB relies on that, to delete a row
        // whose index entry is missing.
        if self.must_check_assertion(mutation, was_locked) {
            self.check_assertion(mutation, &key, newest)?;
        }
        self.accepted.add(mutation, key, None);
        Ok(KeyCheck::Continue)
    }

    /// Returns true if the assertion must be checked. `reads_records` says whether the write
    /// records are read anyway.
    fn must_check_assertion(&self, mutation: &Mutation, reads_records: bool) -> bool {
        mutation.assertion != Assertion::None
            && match self.request.assertion_level {
                AssertionLevel::Off => false,
                AssertionLevel::Fast => reads_records,
                AssertionLevel::Strict => true,
            }
    }

    /// Checks the assertion of a pessimistic transaction, which may have seen records newer than
    /// its start.
    fn check_assertion(
        &mut self,
        mutation: &Mutation,
        key: &EncodedKey,
        newest: Option<(Timestamp, Write)>,
    ) -> Result<(), TxnError> {
        let data = self.reader.newest_data_given(key, newest)?;
        if !holds(mutation.assertion, data.as_ref()) {
            self.record_assertion_failure(mutation, data);
        }
        Ok(())
    }

    /// Returns the write conflict between this transaction and the newest record of a key, if any.
    fn conflict(&self, key: &Key, newest: Option<&(Timestamp, Write)>) -> Option<KeyError> {
        let start_ts = self.request.start_ts;
        let (commit_ts, write) = newest?;
        let is_own_rollback =
            write.rolls_back(start_ts, *commit_ts) && !flaw::has(TxnFlaw::PrewriteAfterRollback);
        let reason = match is_own_rollback {
            true => ConflictReason::SelfRolledBack,
            false if self.request.for_update_ts.is_zero() => ConflictReason::Optimistic,
            false => ConflictReason::LazyUniquenessCheck,
        };
        let record = RecordTimes { commit_ts: *commit_ts, start_ts: write.start_ts };
        IntendedWrite { start_ts, key, primary: &self.request.primary }.conflict(record, reason)
    }

    /// Looks up the transaction's own commit record before the request fails.
    fn refuse_unless_committed(
        &mut self,
        key: &EncodedKey,
        refuse: impl FnOnce(&mut Self) -> KeyCheck,
    ) -> Result<KeyCheck, TxnError> {
        Ok(match self.reader.own_record(key, self.request.start_ts)? {
            OwnRecord::Committed { commit_ts } => KeyCheck::AlreadyCommitted { commit_ts },
            OwnRecord::RolledBack | OwnRecord::Nothing => refuse(self),
        })
    }

    /// Prefers a write conflict to a failed assertion, because it is the better explanation. A
    /// conflict is possible here only if the records were not checked before.
    fn on_assertion_failed(
        &mut self,
        mutation: &Mutation,
        key: &EncodedKey,
        data: Option<(Timestamp, Write)>,
    ) -> Result<KeyCheck, TxnError> {
        if self.request.skip_constraint_check {
            let newest = self.newest_record(key)?;
            if let Some(conflict) = self.conflict(&mutation.key, newest.as_ref()) {
                return self.refuse_unless_committed(key, |_| KeyCheck::Refuse(conflict));
            }
        }
        self.record_assertion_failure(mutation, data);
        Ok(KeyCheck::Continue)
    }

    fn record_assertion_failure(&mut self, mutation: &Mutation, data: Option<(Timestamp, Write)>) {
        let (existing_commit_ts, existing_start_ts) =
            data.map(|(commit_ts, write)| (commit_ts, write.start_ts)).unwrap_or_default();
        self.assertion_failed.get_or_insert_with(|| KeyError::AssertionFailed {
            start_ts: self.request.start_ts,
            key: mutation.key.clone(),
            assertion: mutation.assertion,
            existing_start_ts,
            existing_commit_ts,
        });
    }

    fn finish(
        self,
        max_ts: Timestamp,
        version: ClusterVersion,
    ) -> Result<Outcome<Result<PrewriteReply, Vec<KeyError>>>, TxnError> {
        if let Some(refusal) = self.assertion_failed {
            return Ok(Outcome::refused(vec![refusal]));
        }
        if !self.locked.is_empty() {
            return Ok(Outcome::refused(self.locked));
        }
        self.accepted.write(self.request, &self.reader, max_ts, version)
    }
}
