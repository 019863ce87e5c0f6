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

/// Applies operations to a value; `None` if they have no result, or it overflows. Steps on the way
/// may overflow, because clients combine additions and drop what is overwritten.
pub(super) fn apply(
    ops: &[WriteOp],
    value: Option<&Value>,
    commit_ts: Timestamp,
) -> Option<Option<Value>> {
    let result =
        ops.iter().try_fold(value.cloned(), |value, op| op.evaluate(value.as_ref(), commit_ts))?;
    let overflows = result.as_ref().and_then(number).is_some_and(|it| i64::try_from(it).is_err());
    (!overflows).then_some(result)
}

impl WriteOp {
    /// Returns the new value; `None` if it needs a number, and the old value is none.
    fn evaluate(&self, old: Option<&Value>, commit_ts: Timestamp) -> Option<Option<Value>> {
        let number_or = |absent: i64| old.map_or(Some(absent.into()), number);
        let result = match *self {
            Self::Put(ref value) => return Some(Some(value.clone())),
            Self::Delete => return Some(None),
            Self::Add(operand) => number_or(0)? + i128::from(operand),
            Self::Min(operand) => number_or(operand)?.min(operand.into()),
            Self::Max(operand) => number_or(operand)?.max(operand.into()),
            Self::PutCommitTs => commit_ts.0.into(),
        };
        Some(Some(result.to_string().into()))
    }
}

fn number(value: &Value) -> Option<i128> {
    std::str::from_utf8(value).ok()?.parse().ok()
}
