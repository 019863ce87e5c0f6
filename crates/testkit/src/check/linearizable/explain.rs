//! Report of a linearizability violation.

use std::fmt;

use super::{Reason, Violation};
use crate::check::history::{OpOutcome, RecordedOp, format_value};
use crate::check::{ObservedReply, Value};
use crate::script::format_bytes;

/// Maximum number of operations shown that completed before the witness.
const BEFORE_MAX: usize = 6;
/// Maximum number of operations shown that involve the observed value, from each end of the
/// history.
const RELATED_MAX: usize = 6;

/// Returns the value of the key according to a reply; `None` when the reply does not tell.
fn observed_value(operation: &RecordedOp) -> Option<Option<&Value>> {
    match &operation.outcome {
        OpOutcome::Replied(ObservedReply::Got(value)) => Some(value.as_ref()),
        OpOutcome::Replied(ObservedReply::Compared { previous, .. }) => Some(previous.as_ref()),
        OpOutcome::Replied(ObservedReply::Done) | OpOutcome::Refused | OpOutcome::Unknown => None,
    }
}

/// Selects the operations that show why a history is not linearizable.
pub(super) fn violation(
    operations: &[&RecordedOp],
    witness: &RecordedOp,
    reason: Reason,
    possible_values: Vec<Option<Value>>,
) -> Box<Violation> {
    let end = witness.completed.map_or(u64::MAX, |(number, _)| number);
    let mut completed: Vec<_> =
        operations.iter().filter(|o| o.completed.is_some_and(|(number, _)| number < end)).collect();
    completed.sort_by_key(|operation| operation.completed);
    let recent = completed.split_off(completed.len().saturating_sub(BEFORE_MAX));
    let oldest_recent = recent.iter().map(|operation| operation.invoked.0).min().unwrap_or(0);

    let value = observed_value(witness).flatten();
    let involves_value = |operation: &RecordedOp| {
        let writes_value = operation.op.writes().flatten() == value;
        value.is_some() && (writes_value || observed_value(operation).flatten() == value)
    };
    let related: Vec<_> = operations.iter().filter(|o| involves_value(o)).collect();
    let is_shown = |operation: &RecordedOp| {
        let is = |other: &&&&RecordedOp| other.invoked == operation.invoked;
        let first = related.iter().take(RELATED_MAX).any(|o| is(&o));
        let last = related.iter().rev().take(RELATED_MAX).any(|o| is(&o));
        let overlaps =
            operation.invoked.0 < end && operation.completed.is_none_or(|(n, _)| n >= end);
        // Most operations that never completed have failed or taken effect long ago.
        let is_old = operation.completed.is_none() && operation.invoked.0 < oldest_recent;
        first || last || recent.iter().any(|o| is(&o)) || (overlaps && !is_old)
    };
    let context = operations.iter().filter(|o| is_shown(o)).map(|&o| o.clone()).collect();
    let key = witness.key.clone();
    let witness = witness.clone();
    Box::new(Violation { key, witness, reason, possible_values, context })
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = format_bytes(self.key.as_bytes());
        writeln!(f, "key {key}, marked operation: {}", self.reason)?;
        if !self.possible_values.is_empty() {
            let values: Vec<_> =
                self.possible_values.iter().map(|v| format_value(v.as_ref())).collect();
            writeln!(f, "possible values before it: {}", values.join(", or "))?;
        }
        for operation in &self.context {
            let mark = if *operation == self.witness { "=>" } else { "  " };
            writeln!(f, "{mark} {operation}")?;
        }
        Ok(())
    }
}
