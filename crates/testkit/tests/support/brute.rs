//! Brute-force check of linearizability: tries every subset of the uncertain operations in every
//! order.

use kiva_testkit::check::{KvOp, ObservedReply, OpOutcome, RecordedOp, Value};

/// Returns true when the operations of one key have a valid order. Takes exponential time.
pub(crate) fn is_linearizable(history: &[RecordedOp]) -> bool {
    let candidates: Vec<_> =
        history.iter().filter(|operation| operation.outcome != OpOutcome::Refused).collect();
    extend(&candidates, &mut vec![false; candidates.len()], None)
}

fn extend(history: &[&RecordedOp], applied: &mut [bool], register: Option<&Value>) -> bool {
    let must_happen = |operation: &RecordedOp| matches!(operation.outcome, OpOutcome::Replied(_));
    if history.iter().zip(&*applied).all(|(operation, applied)| *applied || !must_happen(operation))
    {
        return true;
    }
    // The next operation must have begun before any of the remaining ones completed.
    let remaining =
        history.iter().zip(&*applied).filter(|(o, applied)| !**applied && must_happen(o));
    let first_end = remaining.filter_map(|(operation, _)| operation.completed).min();
    for position in 0..history.len() {
        let operation = history[position];
        if applied[position] || first_end.is_some_and(|end| operation.invoked > end) {
            continue;
        }
        if let Some(next) = step(operation, register) {
            applied[position] = true;
            let found = extend(history, applied, next);
            applied[position] = false;
            if found {
                return true;
            }
        }
    }
    false
}

/// Returns the value after an operation, if its reply is correct.
fn step<'a>(operation: &'a RecordedOp, register: Option<&'a Value>) -> Option<Option<&'a Value>> {
    let reply = match &operation.outcome {
        OpOutcome::Replied(reply) => Some(reply),
        OpOutcome::Refused | OpOutcome::Unknown => None,
    };
    match (&operation.op, reply) {
        (KvOp::Get, Some(ObservedReply::Got(value))) => {
            (value.as_ref() == register).then_some(register)
        }
        (KvOp::Get, _) => Some(register),
        (KvOp::Put(value), _) => Some(Some(value)),
        (KvOp::Delete, _) => Some(None),
        (KvOp::CompareAndSwap { expected, new }, reply) => {
            let swaps = expected.as_ref() == register;
            let is_valid = match reply {
                Some(ObservedReply::Compared { swapped, previous }) => {
                    *swapped == swaps && previous.as_ref() == register
                }
                _ => true,
            };
            is_valid.then_some(if swaps { Some(new) } else { register })
        }
    }
}
