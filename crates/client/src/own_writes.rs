//! Combines several writes of one transaction to the same key into one mutation, and merges them
//! into its scans.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kiva_api::store::{Mutation, MutationOp, PessimisticAction, Prewrite};
use kiva_base::{Key, KeyRange, Order, Timestamp};

use crate::atomic_writes::AtomicWrites;
use crate::error::{AlreadyWritten, TxnReadError};
use crate::raw::KvPair;

/// Write of a transaction that waits for its prewrite.
#[derive(Debug, Clone)]
pub(crate) struct PendingWrite {
    /// Key in wire form.
    pub(crate) key: Bytes,
    pub(crate) change: MutationOp,
    /// Timestamp of the locking read on which the write rests, zero if unknown; `None` if it rests
    /// on the snapshot. The prewrite fails if the key has changed since.
    pub(crate) locked_at: Option<Timestamp>,
}

/// Returns the part of a prewrite that follows from its writes. `for_update_ts` is zero for an
/// optimistic transaction.
pub(crate) fn prewrite_of(writes: &[PendingWrite], for_update_ts: Timestamp) -> Prewrite {
    let mutation = |write: &PendingWrite| Mutation {
        key: Key(write.key.clone()),
        op: write.change.clone(),
        assertion: Default::default(),
    };
    let action = |write: &PendingWrite| {
        if write.locked_at.is_some() {
            PessimisticAction::PessimisticCheck
        } else {
            PessimisticAction::ConstraintCheck
        }
    };
    let expected = |(position, write): (usize, &PendingWrite)| {
        Some((position, write.locked_at.filter(|ts| !ts.is_zero())?))
    };
    Prewrite {
        expected_for_update: writes.iter().enumerate().filter_map(expected).collect(),
        mutations: writes.iter().map(mutation).collect(),
        for_update_ts,
        pessimistic_actions: if for_update_ts.is_zero() {
            Vec::new()
        } else {
            writes.iter().map(action).collect()
        },
        ..Prewrite::default()
    }
}

/// Returns the mutation of a key after a put.
pub(crate) fn put(before: Option<&MutationOp>, value: Bytes) -> MutationOp {
    match before {
        // The transaction has claimed that the key does not exist: the claim is still to be
        // checked.
        Some(MutationOp::Insert(_) | MutationOp::CheckNotExists) => MutationOp::Insert(value),
        _ => MutationOp::Put(value),
    }
}

/// Returns the mutation of a key after an insert, or an error if the transaction has written a
/// value before.
pub(crate) fn insert(
    before: Option<&MutationOp>,
    value: Bytes,
) -> Result<MutationOp, AlreadyWritten> {
    match before {
        Some(MutationOp::Put(_) | MutationOp::Insert(_)) => Err(AlreadyWritten),
        // The transaction has deleted the key itself, so its stored value does not matter.
        Some(MutationOp::Delete) => Ok(MutationOp::Put(value)),
        Some(MutationOp::Lock | MutationOp::SharedLock | MutationOp::CheckNotExists) | None => {
            Ok(MutationOp::Insert(value))
        }
    }
}

/// Returns the mutation of a key after a delete.
pub(crate) fn delete(before: Option<&MutationOp>) -> MutationOp {
    match before {
        // The transaction has claimed that the key does not exist; only the check remains.
        Some(MutationOp::Insert(_) | MutationOp::CheckNotExists) => MutationOp::CheckNotExists,
        _ => MutationOp::Delete,
    }
}

/// Value that a transaction reads from its own mutation: `Some(None)` for a deletion, `None` if it
/// has only locked the key.
pub(crate) fn visible_value(change: &MutationOp) -> Option<Option<&Bytes>> {
    match change {
        MutationOp::Put(value) | MutationOp::Insert(value) => Some(Some(value)),
        MutationOp::Delete | MutationOp::CheckNotExists => Some(None),
        MutationOp::Lock | MutationOp::SharedLock => None,
    }
}

/// Returns the mutations of a key range, in key order.
pub(crate) fn in_range<'c, T>(
    changes: &'c BTreeMap<Key, T>,
    range: &KeyRange,
) -> impl Iterator<Item = (&'c Key, &'c T)> + use<'c, T> {
    // `BTreeMap::range` panics on bounds in reverse order.
    let bounds = (!range.is_empty()).then(|| {
        let upper = if range.end().is_empty() {
            Bound::Unbounded
        } else {
            Bound::Excluded(Key(range.end().clone()))
        };
        (Bound::Included(Key(range.start().clone())), upper)
    });
    bounds.into_iter().flat_map(|bounds| changes.range(bounds))
}

/// Writes of a transaction within the range of a scan.
#[derive(Default)]
pub(crate) struct OwnRange {
    /// Values that replace the stored ones; `None` for absent keys.
    pub(crate) values: BTreeMap<Key, Option<Bytes>>,
    /// Operations on top of either.
    pub(crate) atomics: AtomicWrites,
}

impl OwnRange {
    /// Returns the number of stored pairs that deletions may hide.
    pub(crate) fn deletions(&self) -> usize {
        self.values.values().filter(|value| value.is_none()).count()
    }

    /// Merges the writes within `range` into its stored pairs, and returns the first `limit`. If
    /// `stored` ends early, at least `limit` of its pairs must remain.
    pub(crate) fn merge(
        &self,
        range: &KeyRange,
        mut stored: Vec<KvPair>,
        limit: usize,
        order: Order,
    ) -> Result<Vec<KvPair>, TxnReadError> {
        if self.values.is_empty() && self.atomics.is_empty() {
            stored.truncate(limit);
            return Ok(stored);
        }
        let mut merged =
            BTreeMap::from_iter(stored.into_iter().map(|pair| (pair.key, Some(pair.value))));
        for (key, value) in in_range(&self.values, range) {
            match value {
                Some(_) => merged.insert(key.clone(), value.clone()),
                None => merged.remove(key),
            };
        }
        // An operation gives an absent key a value.
        for key in self.atomics.keys_in(range) {
            merged.entry(key.clone()).or_default();
        }
        let pair = |(key, value): (Key, Option<Bytes>)| {
            let value = self.atomics.apply(&key, value).map_err(TxnReadError::Refused)?;
            Ok(KvPair { key, value: value.unwrap_or_default() })
        };
        match order {
            Order::Forward => merged.into_iter().take(limit).map(pair).collect(),
            Order::Reverse => merged.into_iter().rev().take(limit).map(pair).collect(),
        }
    }
}
