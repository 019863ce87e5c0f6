//! Combines several writes of one transaction to the same key into one mutation.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kiva_api::store::{Mutation, MutationOp, PessimisticAction, Prewrite};
use kiva_base::{Key, KeyRange, Timestamp};

use crate::error::AlreadyWritten;

/// Write of a transaction that waits for its prewrite.
#[derive(Debug, Clone)]
pub(crate) struct PendingWrite {
    /// Key in wire form.
    pub(crate) key: Bytes,
    pub(crate) change: MutationOp,
    /// True if the key has a pessimistic lock.
    pub(crate) is_locked: bool,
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
        if write.is_locked {
            PessimisticAction::PessimisticCheck
        } else {
            PessimisticAction::ConstraintCheck
        }
    };
    Prewrite {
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
pub(crate) fn in_range<'c>(
    changes: &'c BTreeMap<Key, MutationOp>,
    range: &KeyRange,
) -> impl Iterator<Item = (&'c Key, &'c MutationOp)> {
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
