//! Writes of transactions, evaluated apart from the product's code.

use kiva_base::Timestamp;

use crate::check::Value;

/// Write to a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteOp {
    /// Writes a value.
    Put(Value),
    /// Deletes the value.
    Delete,
    /// Adds to a number; an absent key counts as zero.
    Add(i64),
    /// Keeps the smaller number; an absent key takes the operand.
    Min(i64),
    /// Keeps the larger number; an absent key takes the operand.
    Max(i64),
    /// Writes the commit timestamp in decimal.
    PutCommitTs,
}

impl WriteOp {
    /// Returns the new value; `None` after an overflow, or if the old value is no number.
    pub(super) fn evaluate(
        &self,
        old: Option<&Value>,
        commit_ts: Timestamp,
    ) -> Option<Option<Value>> {
        let number_or = |absent: i64| match old {
            Some(old) => std::str::from_utf8(old).ok()?.parse().ok(),
            None => Some(absent),
        };
        let text = match *self {
            Self::Put(ref value) => return Some(Some(value.clone())),
            Self::Delete => return Some(None),
            Self::Add(operand) => number_or(0)?.checked_add(operand)?.to_string(),
            Self::Min(operand) => number_or(operand)?.min(operand).to_string(),
            Self::Max(operand) => number_or(operand)?.max(operand).to_string(),
            Self::PutCommitTs => commit_ts.0.to_string(),
        };
        Some(Some(text.into()))
    }
}
