//! Histories of a real register: one value, which operations read and change at one moment between
//! invocation and completion.

use std::time::Duration;

use kiva_base::{Key, Moment};
use kiva_testkit::check::{KvOp, ObservedReply, OpOutcome, RecordedOp, Value};
use kiva_testkit::sim::{Probability, SimRng};

/// Percentage of operations that are refused.
const REFUSED_PERCENT: u64 = 5;

/// Parameters of a history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryShape {
    pub(crate) clients: usize,
    pub(crate) operations: usize,
    /// Percentage of operations without a reply. Half of them take effect, some long after all
    /// clients have given up on them.
    pub(crate) unknown_percent: u64,
    /// True when no value is written twice.
    pub(crate) has_unique_values: bool,
}

/// Pending operation.
struct OpenOp {
    /// Index in the history.
    position: usize,
    /// Reply, once the operation has taken effect.
    reply: Option<ObservedReply>,
    /// Outcome of an operation that gets no reply.
    outcome: Option<OpOutcome>,
}

/// Simulates clients on one register; each step of one of them is the next moment.
pub(crate) fn history(rng: &mut SimRng, shape: &HistoryShape) -> Vec<RecordedOp> {
    let mut history = Vec::new();
    let mut register: Option<Value> = None;
    let mut clients: Vec<Option<OpenOp>> = (0..shape.clients).map(|_| None).collect();
    // Operations without a reply that have yet to take effect.
    let mut delayed: Vec<KvOp> = Vec::new();
    let mut now = 0;
    while history.len() < shape.operations || clients.iter().any(Option::is_some) {
        now += 1;
        let at = (now, Moment::after_start(Duration::from_millis(now)));
        if !delayed.is_empty() && rng.happens(Probability::percent(3)) {
            let op = delayed.swap_remove(rng.index(delayed.len()));
            perform(&op, &mut register);
        }
        let client = rng.index(shape.clients);
        match &mut clients[client] {
            None if history.len() < shape.operations => {
                let op = random_op(rng, shape, history.len(), register.as_ref());
                history.push(RecordedOp {
                    client: client as u64,
                    key: Key::from("x"),
                    op,
                    invoked: at,
                    completed: None,
                    outcome: OpOutcome::Unknown,
                });
                clients[client] = Some(OpenOp {
                    position: history.len() - 1,
                    reply: None,
                    outcome: random_outcome(rng, shape),
                });
            }
            None => {}
            Some(open) => {
                let operation = &mut history[open.position];
                match (&open.outcome, &open.reply) {
                    (Some(outcome), _) => {
                        operation.outcome = outcome.clone();
                        if *outcome == OpOutcome::Unknown {
                            match rng.number(0..4) {
                                0 => drop(perform(&operation.op, &mut register)),
                                1 => delayed.push(operation.op.clone()),
                                _ => {}
                            }
                        }
                    }
                    (None, None) => {
                        open.reply = Some(perform(&operation.op, &mut register));
                        continue;
                    }
                    (None, Some(reply)) => operation.outcome = OpOutcome::Replied(reply.clone()),
                }
                operation.completed = Some(at);
                clients[client] = None;
            }
        }
    }
    history
}

fn random_outcome(rng: &mut SimRng, shape: &HistoryShape) -> Option<OpOutcome> {
    match rng.number(0..100) {
        draw if draw < shape.unknown_percent => Some(OpOutcome::Unknown),
        draw if draw < shape.unknown_percent + REFUSED_PERCENT => Some(OpOutcome::Refused),
        _ => None,
    }
}

fn random_op(
    rng: &mut SimRng,
    shape: &HistoryShape,
    number: usize,
    register: Option<&Value>,
) -> KvOp {
    let new = |rng: &mut SimRng| {
        let number = if shape.has_unique_values { number as u64 } else { rng.number(0..4) };
        Value::from(number.to_string())
    };
    match rng.number(0..10) {
        0..4 => KvOp::Get,
        4..7 => KvOp::Put(new(rng)),
        7 => KvOp::Delete,
        8 => KvOp::CompareAndSwap { expected: register.cloned(), new: new(rng) },
        _ => KvOp::CompareAndSwap { expected: Some(new(rng)), new: new(rng) },
    }
}

fn perform(op: &KvOp, register: &mut Option<Value>) -> ObservedReply {
    match op {
        KvOp::Get => ObservedReply::Got(register.clone()),
        KvOp::Put(value) => {
            *register = Some(value.clone());
            ObservedReply::Done
        }
        KvOp::Delete => {
            *register = None;
            ObservedReply::Done
        }
        KvOp::CompareAndSwap { expected, new } => {
            let previous = register.clone();
            let swapped = previous == *expected;
            if swapped {
                *register = Some(new.clone());
            }
            ObservedReply::Compared { swapped, previous }
        }
    }
}

/// Replaces the value in one reply by another value of the history, or by none.
pub(crate) fn change_a_reply(rng: &mut SimRng, history: &mut [RecordedOp]) {
    let mut values: Vec<Option<Value>> = vec![None];
    for operation in &*history {
        if let KvOp::Put(value) | KvOp::CompareAndSwap { new: value, .. } = &operation.op {
            values.push(Some(value.clone()));
        }
    }
    let has_value = |operation: &&mut RecordedOp| {
        matches!(
            operation.outcome,
            OpOutcome::Replied(ObservedReply::Got(_) | ObservedReply::Compared { .. })
        )
    };
    let mut with_value: Vec<_> = history.iter_mut().filter(has_value).collect();
    if with_value.is_empty() {
        return;
    }
    let index = rng.index(with_value.len());
    let operation = &mut with_value[index];
    let value = rng.choose(&values).cloned().flatten();
    operation.outcome = OpOutcome::Replied(match &operation.op {
        KvOp::CompareAndSwap { expected, .. } => {
            ObservedReply::Compared { swapped: value == *expected, previous: value }
        }
        _ => ObservedReply::Got(value),
    });
}
