//! Resolve: commits or rolls back locks of transactions that have ended.
//!
//! A client that names keys sends one [`Resolve`]. A request for a whole region is answered when no
//! lock is left, which may take a hundred thousand locks; so the executor loops:
//!
//! ```text
//! remaining = range of the region
//! while remaining is not None:
//!     found = find_locks(read view without latches, { decisions, remaining })
//!     if found.resolve has locks: execute it like any other command, latches first
//!     remaining = found.remaining
//! ```
//!
//! Other clients may resolve a lock between the search and the latch. [`Resolve::skip_missing`]
//! allows for that.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kiva_api::store::TxnDecision;
use kiva_base::{EncodedKey, Key, KeyError, KeyRange, Timestamp};
use kiva_engine::{Cf, EngineSnapshot, Order};

use crate::commit::{check_commit_ts, commit_key};
use crate::flaw::{self, TxnFlaw};
use crate::knobs::{RESOLVE_KEY_BYTES_MAX, RESOLVE_LOCKS_EXAMINED_MAX, RESOLVE_LOCKS_MAX};
use crate::outcome::{KeyResult, Outcome, TxnError};
use crate::reader::{MvccReader, OwnRecord, decode_lock_entry};
use crate::requirements::{Requirements, StoredTs};
use crate::rollback::{RollbackBounds, roll_back_key};
use crate::writer::MvccWriter;

/// Request to resolve locks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolve {
    /// Locks to resolve.
    pub locks: Vec<LockToResolve>,
    /// Skips keys with neither lock nor record of the transaction. Otherwise a commit fails on such
    /// a key, and a rollback writes a record.
    pub skip_missing: bool,
}

/// Lock to resolve, with the decision of its transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockToResolve {
    /// Locked key.
    pub key: Key,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Decision of the transaction.
    pub decision: TxnDecision,
}

impl Resolve {
    /// Creates the request for named keys of one transaction.
    pub fn for_txn(
        start_ts: Timestamp,
        decision: TxnDecision,
        keys: impl IntoIterator<Item = Key>,
    ) -> Self {
        let to_resolve = |key| LockToResolve { key, start_ts, decision };
        Self { locks: keys.into_iter().map(to_resolve).collect(), skip_missing: false }
    }
}

impl Requirements for Resolve {
    fn keys(&self) -> Vec<EncodedKey> {
        self.locks.iter().map(|lock| lock.key.encode()).collect()
    }

    fn stored_ts(&self) -> StoredTs {
        let mut stored = StoredTs::default();
        for LockToResolve { start_ts, decision, .. } in &self.locks {
            stored.largest = stored.largest.max(*start_ts).max(decision.commit_version());
            if *decision == TxnDecision::RolledBack && !self.skip_missing {
                stored.rolled_back = stored.rolled_back.max(*start_ts);
            }
        }
        stored
    }
}

/// Resolves every lock, or none.
pub fn resolve(
    view: &dyn EngineSnapshot,
    request: &Resolve,
    bounds: RollbackBounds,
) -> Result<Outcome<KeyResult<()>>, TxnError> {
    let reader = MvccReader::new(view);
    let mut writer = MvccWriter::for_rollbacks(bounds);
    let mut resolved_locks = BTreeSet::new();
    for lock in &request.locks {
        if !resolved_locks.insert((&lock.key, lock.start_ts)) {
            continue;
        }
        if request.skip_missing && is_missing(&reader, lock)? {
            continue;
        }
        let resolved = match lock.decision {
            TxnDecision::Committed(commit_ts) => {
                commit_lock(&reader, &mut writer, lock, commit_ts)?.map(drop)
            }
            TxnDecision::RolledBack => {
                roll_back_key(&reader, &mut writer, &lock.key, lock.start_ts)?
            }
        };
        if let Err(refusal) = resolved {
            return Ok(Outcome::refused(refusal));
        }
    }
    Ok(Outcome { batch: writer.into_batch(), reply: Ok(()) })
}

/// Commits a lock of a committed transaction, if need be at the lock's own minimum.
///
/// A range deletion removes a commit record, and a repeated prewrite then locks the key again, with
/// a minimum above the commit. A refusal would leave that lock for good, and readers below its
/// minimum have ignored it. Only the primary of a two-phase commit refuses: it decides by itself.
fn commit_lock(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    LockToResolve { key, start_ts, .. }: &LockToResolve,
    commit_ts: Timestamp,
) -> Result<KeyResult<Timestamp>, TxnError> {
    let committed = commit_key(reader, writer, key, *start_ts, commit_ts)?;
    if let Err(KeyError::CommitTsExpired { min_commit_ts, .. }) = committed
        && let Some(lock) = reader.own_lock(&key.encode(), *start_ts)?
        && (lock.primary != *key || lock.async_commit.is_some())
        && !flaw::has(TxnFlaw::LateLockStays)
    {
        return commit_key(reader, writer, key, *start_ts, min_commit_ts);
    }
    Ok(committed)
}

/// Returns true if the transaction has neither lock nor record on the key.
fn is_missing(reader: &MvccReader<'_>, lock: &LockToResolve) -> Result<bool, TxnError> {
    let encoded = lock.key.encode();
    Ok(reader.own_lock(&encoded, lock.start_ts)?.is_none()
        && reader.own_record(&encoded, lock.start_ts)? == OwnRecord::Nothing)
}

/// Request for the locks of ended transactions in a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FindLocks {
    /// Decisions by start timestamp.
    pub decisions: BTreeMap<Timestamp, TxnDecision>,
    /// Encoded range to search.
    pub range: KeyRange,
}

/// Batch of locks found by [`find_locks`], limited in number and bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundLocks {
    /// Command that resolves them. May be empty although locks remain.
    pub resolve: Resolve,
    /// Range still to be searched; `None` at the end.
    pub remaining: Option<KeyRange>,
}

/// Returns the first locks of these transactions in the range. Fails if a commit timestamp is not
/// above its start timestamp. Needs no latches.
pub fn find_locks(
    view: &dyn EngineSnapshot,
    request: &FindLocks,
) -> Result<KeyResult<FoundLocks>, TxnError> {
    for (&start_ts, decision) in &request.decisions {
        if let TxnDecision::Committed(commit_ts) = *decision
            && let Err(refusal) = check_commit_ts(start_ts, commit_ts)
        {
            return Ok(Err(refusal));
        }
    }
    let mut locks = Vec::new();
    let mut key_bytes = 0;
    // Range from the first key with several such locks.
    let mut resume_range = None;
    let mut iter = view.iter(Cf::Lock, &request.range, Order::Forward);
    for _ in RESOLVE_LOCKS_EXAMINED_MAX.rounds() {
        let Some((encoded, record)) = iter.next()? else {
            return Ok(Ok(FoundLocks::new(locks, resume_range)));
        };
        let Some((key, lock)) = decode_lock_entry(&encoded, &record)? else { continue };
        let mut known = lock.all().filter_map(|lock| {
            request.decisions.get(&lock.start_ts).map(|&decision| (lock.start_ts, decision))
        });
        if let Some((start_ts, decision)) = known.next() {
            if RESOLVE_LOCKS_MAX.is_reached(locks.len())
                || RESOLVE_KEY_BYTES_MAX.is_reached(key_bytes)
            {
                let unscanned = range_from(encoded, &request.range);
                return Ok(Ok(FoundLocks::new(locks, resume_range.or(Some(unscanned)))));
            }
            // A batch changes each key once, so the other locks of a shared key come in the next
            // batches.
            if resume_range.is_none() && known.next().is_some() {
                resume_range = Some(range_from(encoded.clone(), &request.range));
            }
            key_bytes += encoded.len();
            locks.push(LockToResolve { key, start_ts, decision });
        }
    }
    let unscanned = iter.next()?.map(|(key, _)| range_from(key, &request.range));
    Ok(Ok(FoundLocks::new(locks, resume_range.or(unscanned))))
}

impl FoundLocks {
    fn new(locks: Vec<LockToResolve>, remaining: Option<KeyRange>) -> Self {
        Self { resolve: Resolve { locks, skip_missing: true }, remaining }
    }
}

/// Returns the part of `range` from `key` on.
fn range_from(key: Bytes, range: &KeyRange) -> KeyRange {
    KeyRange::new(key, range.end().clone()).expect("a key of the range is before its end")
}
