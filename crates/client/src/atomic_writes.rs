//! Atomic operations of a transaction that wait for its commit.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_api::store::{AtomicOp, KeyResult};
use kiva_base::{Key, KeyError, KeyRange, Timestamp};

use crate::own_writes::in_range;

/// Operations by key, each list in order and not empty. They follow the other writes of their key.
#[derive(Clone, Default)]
pub(crate) struct AtomicWrites(BTreeMap<Key, Vec<AtomicOp>>);

impl AtomicWrites {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.0.contains_key(key)
    }

    /// Appends an operation, or combines it with the last one of its kind.
    pub(crate) fn push(&mut self, key: Key, op: AtomicOp) {
        let ops = self.0.entry(key).or_default();
        match (ops.last_mut(), op) {
            (_, AtomicOp::PutCommitTs) => *ops = vec![op],
            (Some(AtomicOp::Add(sum)), AtomicOp::Add(more)) if sum.checked_add(more).is_some() => {
                *sum += more;
            }
            (Some(AtomicOp::Min(least)), AtomicOp::Min(other)) => *least = other.min(*least),
            (Some(AtomicOp::Max(most)), AtomicOp::Max(other)) => *most = other.max(*most),
            _ => ops.push(op),
        }
    }

    /// Discards the operations of a key, which a later write replaces.
    pub(crate) fn remove(&mut self, key: &Key) {
        self.0.remove(key);
    }

    /// Returns the keys in order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.keys()
    }

    pub(crate) fn keys_in(&self, range: &KeyRange) -> impl Iterator<Item = &Key> + use<'_> {
        in_range(&self.0, range).map(|(key, _)| key)
    }

    /// Returns a copy of the operations within a range.
    pub(crate) fn within(&self, range: &KeyRange) -> Self {
        Self(in_range(&self.0, range).map(|(key, ops)| (key.clone(), ops.clone())).collect())
    }

    /// Returns all operations with their keys, in order.
    pub(crate) fn operations(&self) -> impl Iterator<Item = (&Key, AtomicOp)> {
        self.0.iter().flat_map(|(key, ops)| ops.iter().map(move |op| (key, *op)))
    }

    /// Returns true if the value of a key is just the commit timestamp.
    pub(crate) fn is_commit_ts(&self, key: &Key) -> bool {
        self.0.get(key).is_some_and(|ops| *ops == [AtomicOp::PutCommitTs])
    }

    /// Fails if an operation has a commit timestamp as its input.
    pub(crate) fn check(&self) -> KeyResult<()> {
        let is_on_commit_ts =
            |ops: &Vec<AtomicOp>| matches!(ops[..], [AtomicOp::PutCommitTs, _, ..]);
        if self.0.values().any(is_on_commit_ts) { Err(unknown_value()) } else { Ok(()) }
    }

    /// Returns the value of a key after its operations, given the one before.
    pub(crate) fn apply(&self, key: &Key, mut value: Option<Bytes>) -> KeyResult<Option<Bytes>> {
        for op in self.0.get(key).into_iter().flatten() {
            if *op == AtomicOp::PutCommitTs {
                return Err(unknown_value());
            }
            value = Some(op.apply(value.as_deref(), Timestamp::ZERO)?);
        }
        Ok(value)
    }
}

fn unknown_value() -> KeyError {
    let reason = "a transaction cannot read or change a value that holds its own commit timestamp";
    KeyError::Abort(reason.into())
}
