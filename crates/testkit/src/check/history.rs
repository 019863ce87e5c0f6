//! History of operations on keys, with their replies.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use kiva_base::{IgnorePoison, Key, Moment};

use crate::script::format_bytes;

/// Value of a key.
pub type Value = Bytes;

/// Operation on one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KvOp {
    /// Reads the value.
    Get,
    /// Writes a value.
    Put(Value),
    /// Deletes the value.
    Delete,
    /// Replaces `expected` by `new`; changes nothing when the key has another value.
    CompareAndSwap {
        /// Expected value; `None` when the key must not exist.
        expected: Option<Value>,
        /// New value.
        new: Value,
    },
}

impl KvOp {
    /// Returns the value after a successful write; `None` for an operation that never writes.
    pub(crate) fn writes(&self) -> Option<Option<&Value>> {
        match self {
            Self::Get => None,
            Self::Put(value) | Self::CompareAndSwap { new: value, .. } => Some(Some(value)),
            Self::Delete => Some(None),
        }
    }
}

/// Reply to an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ObservedReply {
    /// Value of a get.
    Got(Option<Value>),
    /// Success of a put or a delete.
    Done,
    /// Result of a compare-and-swap.
    Compared {
        /// True when the value was replaced.
        swapped: bool,
        /// Previous value.
        previous: Option<Value>,
    },
}

/// Outcome of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OpOutcome {
    /// Reply received: the operation took effect between its invocation and its completion.
    Replied(ObservedReply),
    /// Rejected: the operation has no effect, now or later.
    Refused,
    /// Unknown: the operation takes effect at any time after its invocation, or never.
    Unknown,
}

/// Operation with its client, times and outcome.
///
/// Invariants:
/// - `invoked < completed` if the operation completed. All event numbers of a history are distinct.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordedOp {
    /// Client that invoked the operation.
    pub client: u64,
    /// Key of the operation.
    pub key: Key,
    /// Requested operation.
    pub op: KvOp,
    /// Event number and time of the invocation; the time is only for printing.
    pub invoked: (u64, Moment),
    /// Event number and time of the completion; `None` when the client never learned the outcome.
    pub completed: Option<(u64, Moment)>,
    /// Outcome; unknown until the operation completes.
    pub outcome: OpOutcome,
}

/// Records operations as they begin and complete. Clones refer to the same history.
///
/// The order of the calls defines real time: call [`OpHistory::invoke`] before the request is sent,
/// and [`OpHistory::complete`] after the reply has arrived.
#[derive(Clone, Default)]
pub struct OpHistory {
    shared: Arc<Mutex<HistoryState>>,
}

#[derive(Default)]
struct HistoryState {
    operations: Vec<RecordedOp>,
    events: u64,
}

/// Operation that has begun and not completed.
#[must_use = "an operation whose end is not recorded may happen at any time"]
#[derive(Debug)]
pub struct PendingOp(usize);

impl OpHistory {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the invocation of an operation.
    pub fn invoke(&self, client: u64, at: Moment, key: Key, op: KvOp) -> PendingOp {
        let mut state = self.lock();
        let invoked = (state.next(), at);
        let outcome = OpOutcome::Unknown;
        state.operations.push(RecordedOp { client, key, op, invoked, completed: None, outcome });
        PendingOp(state.operations.len() - 1)
    }

    /// Records the outcome of an operation.
    pub fn complete(&self, pending: PendingOp, at: Moment, outcome: OpOutcome) {
        let mut state = self.lock();
        let completed = (state.next(), at);
        let operation = &mut state.operations[pending.0];
        operation.completed = Some(completed);
        operation.outcome = outcome;
    }

    /// Returns all operations, in order of their invocations.
    pub fn operations(&self) -> Vec<RecordedOp> {
        self.lock().operations.clone()
    }

    fn lock(&self) -> MutexGuard<'_, HistoryState> {
        self.shared.lock().ignore_poison()
    }
}

impl HistoryState {
    fn next(&mut self) -> u64 {
        self.events += 1;
        self.events
    }
}

/// Formats a value for printing.
pub(crate) fn format_value(value: Option<&Value>) -> String {
    value.map_or_else(|| "nothing".into(), |value| format_bytes(value))
}

impl fmt::Display for KvOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get => f.write_str("get"),
            Self::Put(value) => write!(f, "put {}", format_bytes(value)),
            Self::Delete => f.write_str("delete"),
            Self::CompareAndSwap { expected, new } => {
                write!(f, "cas {} -> {}", format_value(expected.as_ref()), format_bytes(new))
            }
        }
    }
}

impl fmt::Display for OpOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replied(ObservedReply::Done) => f.write_str("done"),
            Self::Replied(ObservedReply::Got(value)) => {
                write!(f, "got {}", format_value(value.as_ref()))
            }
            Self::Replied(ObservedReply::Compared { swapped, previous }) => {
                let verb = if *swapped { "swapped" } else { "kept" };
                write!(f, "{verb} {}", format_value(previous.as_ref()))
            }
            Self::Refused => f.write_str("refused"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

/// Prints client, invocation and completion in seconds, operation and outcome.
impl fmt::Display for RecordedOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, op, invoked, completed, outcome, .. } = self;
        let seconds = |at: Moment| format!("{:.6}", at.elapsed().as_secs_f64());
        let end = completed.map_or_else(|| "never".into(), |(_, at)| seconds(at));
        write!(f, "{:>10} .. {end:>10}  c{client}  {op}  {outcome}", seconds(invoked.1))
    }
}
