//! Writes of a successful prewrite: locks, or in 1PC the commit records.
//!
//! For async commit and 1PC the commit timestamp is *calculated*: it is above every timestamp at
//! which the keys were read, so no earlier read has missed the write.
//!
//! | [`CommitMode`] | writes | the transaction is committed |
//! |---|---|---|
//! | `TwoPhases` | locks | with its primary |
//! | `Async` | locks, each with its `min_commit_ts` | by the last lock, at the largest of them |
//! | `OnePhase` | commit records at one timestamp for all keys | at once |
//! | `Large` | locks, which may replace its own | with its primary |
//!
//! `Async` and `OnePhase` fall back to two-phase commit in three cases: the timestamp would exceed
//! the client's limit, a lock is shared, or the transaction already has a two-phase lock, since
//! such a lock says that the primary decides. `Async` also falls back if a key is only checked for
//! existence: no lock could tell other clients, or a repetition, that the check has passed. Zero
//! timestamps in the reply report the fallback.
//!
//! A client that [accepts no fallback](super::PrewriteRules) gets none from `Async`. TiKV's Rust
//! client lists its checked keys among the secondaries and commits them, so they are locked like
//! the others. In the remaining cases it is refused.

use kiva_base::error::{KeyError, LockKind};
use kiva_base::{ClusterVersion, EncodedKey, Timestamp};

use super::{CommitMode, Mutation, MutationOp, Prewrite, PrewriteReply};
use crate::flaw::{self, TxnFlaw};
use crate::lock::Lock;
use crate::outcome::{Outcome, TxnError};
use crate::reader::MvccReader;
use crate::rollback::make_room_for_commit;
use crate::write::Write;
use crate::writer::MvccWriter;

/// Mutations of a prewrite that have passed all checks.
#[derive(Default)]
pub(super) struct AcceptedMutations<'a> {
    mutations: Vec<AcceptedMutation<'a>>,
    /// Largest `min_commit_ts` of the async-commit locks from earlier prewrites.
    locked_min_commit_ts: Timestamp,
    /// Set if an earlier prewrite left a two-phase lock.
    has_two_phase_lock: bool,
    /// Set if the request has mere existence checks.
    has_checks: bool,
    /// Set for an async commit that must not fall back.
    must_stay_async: bool,
}

struct AcceptedMutation<'a> {
    mutation: &'a Mutation,
    key: EncodedKey,
    /// Own lock to be replaced: a pessimistic one, or one of an earlier generation.
    own_lock: Option<Lock>,
}

impl<'a> AcceptedMutations<'a> {
    pub(super) fn of(request: &Prewrite, accepts_fallback: bool) -> Self {
        let is_async = matches!(request.mode, CommitMode::Async { .. });
        Self { must_stay_async: is_async && !accepts_fallback, ..Self::default() }
    }

    /// Adds a mutation.
    pub(super) fn add(&mut self, mutation: &'a Mutation, key: EncodedKey, own_lock: Option<Lock>) {
        match mutation.op {
            MutationOp::CheckNotExists if !self.must_stay_async => self.has_checks = true,
            _ => self.mutations.push(AcceptedMutation { mutation, key, own_lock }),
        }
    }

    /// Adds a key that an earlier prewrite of the transaction has locked.
    pub(super) fn add_locked(&mut self, lock: &Lock) {
        match lock.async_commit {
            Some(_) => {
                self.locked_min_commit_ts = self.locked_min_commit_ts.max(lock.min_commit_ts)
            }
            None => self.has_two_phase_lock = true,
        }
    }

    /// Writes the locks or the commit records. Every earlier read of the keys was at or below
    /// `max_ts`.
    pub(super) fn write(
        self,
        request: &Prewrite,
        reader: &MvccReader<'_>,
        max_ts: Timestamp,
        version: ClusterVersion,
    ) -> Result<Outcome<Result<PrewriteReply, Vec<KeyError>>>, TxnError> {
        let mut writer = MvccWriter::for_version(version);
        let max_read_ts =
            if flaw::has(TxnFlaw::CommitTsIgnoresMaxTs) { Timestamp::ZERO } else { max_ts };
        let lower_bound = max_read_ts.max(request.start_ts).max(request.for_update_ts).next();
        let lower_bound = lower_bound.max(request.min_commit_ts);
        let commit_ts = self
            .mutations
            .iter()
            .map(|accepted| accepted.min_commit_ts(lower_bound))
            .max()
            .unwrap_or(lower_bound);
        let max_commit_ts = match request.max_commit_ts {
            Timestamp::ZERO => Timestamp::MAX.prev(),
            max_commit_ts => max_commit_ts,
        };
        // Existing locks keep their `min_commit_ts`, since other clients may have acted on it.
        let is_repetition = self.mutations.is_empty() && !self.locked_min_commit_ts.is_zero();
        let has_shared_lock =
            self.mutations.iter().any(|accepted| accepted.mutation.op == MutationOp::SharedLock);
        let is_calculated = (commit_ts <= max_commit_ts || is_repetition)
            && !self.has_two_phase_lock
            && !has_shared_lock;
        let relies_on_checks = self.has_checks && !self.mutations.is_empty();
        let mut reply = PrewriteReply::default();
        match &request.mode {
            CommitMode::OnePhase if is_calculated && self.locked_min_commit_ts.is_zero() => {
                for accepted in &self.mutations {
                    accepted.write_committed(request, reader, &mut writer, commit_ts)?;
                }
                reply.one_pc_commit_ts = commit_ts;
            }
            CommitMode::Async { secondaries } if is_calculated && !relies_on_checks => {
                // Must equal the result that another client calculates from the locks. A
                // transaction that only read commits right after its start timestamp.
                let locked_min_commit_ts = self.locked_min_commit_ts.max(request.start_ts.next());
                reply.min_commit_ts = if self.mutations.is_empty() {
                    locked_min_commit_ts
                } else {
                    locked_min_commit_ts.max(commit_ts)
                };
                for accepted in &self.mutations {
                    let is_primary = accepted.mutation.key == request.primary;
                    let others = if is_primary { secondaries.clone() } else { Vec::new() };
                    let lock = Lock {
                        min_commit_ts: accepted.min_commit_ts(lower_bound),
                        async_commit: Some(others),
                        ..accepted.to_lock(request, &mut writer)
                    };
                    writer.put_lock(&accepted.key, &lock);
                }
            }
            _ if self.must_stay_async => {
                let reason = "this async commit needs two phases: repeat it without async commit";
                return Ok(Outcome::refused(vec![KeyError::Abort(reason.to_owned())]));
            }
            _ => {
                for accepted in &self.mutations {
                    let shared_with = accepted.shared_with(reader)?;
                    let lock = Lock { shared_with, ..accepted.to_lock(request, &mut writer) };
                    writer.put_lock(&accepted.key, &lock);
                }
                // These keys have their part in an async commit, whatever this request asks for.
                if is_repetition && !self.has_two_phase_lock {
                    reply.min_commit_ts = self.locked_min_commit_ts;
                }
            }
        }
        Ok(Outcome { batch: writer.into_batch(), reply: Ok(reply) })
    }
}

impl AcceptedMutation<'_> {
    /// Returns the least commit timestamp of this key, given the one of the request. A pessimistic
    /// lock that ignored a newer write must commit above that write.
    fn min_commit_ts(&self, lower_bound: Timestamp) -> Timestamp {
        match &self.own_lock {
            Some(own) => lower_bound.max(own.min_commit_ts).max(own.for_update_ts.next()),
            None => lower_bound,
        }
    }

    /// Creates a two-phase lock, and writes its value if it is long.
    fn to_lock(&self, request: &Prewrite, writer: &mut MvccWriter) -> Lock {
        let (kind, value) = match &self.mutation.op {
            MutationOp::Put(value) | MutationOp::Insert(value) => (LockKind::Put, Some(value)),
            MutationOp::Delete => (LockKind::Delete, None),
            MutationOp::Lock | MutationOp::SharedLock | MutationOp::CheckNotExists => {
                (LockKind::Lock, None)
            }
        };
        let short_value = value.filter(|value| writer.is_short(value));
        let own = self.own_lock.as_ref();
        let long_value = value.filter(|_| short_value.is_none());
        // Long value of the replaced lock. If it is not deleted or overwritten, it stays without a
        // record that refers to it.
        let old = own.filter(|own| own.has_long_value()).map(|own| own.value_family);
        let new = long_value.map(|value| writer.put_value(&self.key, request.start_ts, value));
        if let Some(old) = old
            && new != Some(old)
        {
            writer.delete_value(&self.key, request.start_ts, old);
        }
        let (ttl_ms, min_commit_ts, for_update_ts) =
            own.map(|own| (own.ttl_ms, own.min_commit_ts, own.for_update_ts)).unwrap_or_default();
        Lock {
            kind,
            primary: request.primary.clone(),
            start_ts: request.start_ts,
            ttl_ms: request.lock_ttl_ms.max(ttl_ms),
            txn_size: request.txn_size,
            short_value: short_value.cloned(),
            value_family: new.unwrap_or_default(),
            min_commit_ts: request.min_commit_ts.max(min_commit_ts),
            for_update_ts: request.for_update_ts.max(for_update_ts),
            async_commit: None,
            rollbacks: Vec::new(),
            generation: request.mode.generation(),
            shared_with: None,
        }
    }

    /// Returns the locks that share the key, if the new lock is shared. An exclusive lock stays
    /// exclusive.
    fn shared_with(&self, reader: &MvccReader<'_>) -> Result<Option<Vec<Lock>>, TxnError> {
        Ok(match &self.own_lock {
            _ if self.mutation.op != MutationOp::SharedLock => None,
            Some(own) => own.shared_with.clone(),
            None => Some(reader.lock(&self.key)?.map(Lock::into_all).unwrap_or_default()),
        })
    }

    /// Writes the commit record directly, as a lock and its commit would.
    fn write_committed(
        &self,
        request: &Prewrite,
        reader: &MvccReader<'_>,
        writer: &mut MvccWriter,
        commit_ts: Timestamp,
    ) -> Result<(), TxnError> {
        let lock = self.to_lock(request, writer);
        if self.own_lock.is_some() {
            writer.delete_lock(&self.key);
        }
        let mut write = Write::from_lock(&lock).expect("no mutation is a pessimistic lock");
        // As in `commit`, there may be a rollback record at exactly this timestamp. An optimistic
        // prewrite has already ensured that no record is newer than its start.
        let is_free = request.for_update_ts.is_zero() && !request.skip_constraint_check;
        write.has_overlapped_rollback =
            !is_free && make_room_for_commit(reader, writer, &self.key, commit_ts)?;
        writer.put_commit(reader, (&self.key, commit_ts), write)
    }
}
