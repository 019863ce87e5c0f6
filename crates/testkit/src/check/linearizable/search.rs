//! Linearizability search for one key.

use std::collections::BTreeMap;

use super::explain::violation;
use super::{COMPARISONS_MAX, Reason, Violation};
use crate::check::history::{KvOp, ObservedReply, OpOutcome, RecordedOp, Value};

/// Value of the key, as an index into [`ValueIds`]; zero means that the key does not exist.
type State = usize;
/// Set of concurrent operations, one bit each.
type Slots = u128;

/// Maximum number of concurrent operations.
const SLOTS: usize = Slots::BITS as usize;

/// Effect of an operation on the key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Effect {
    /// Reads this value and changes nothing.
    Read(State),
    /// Writes this value.
    Write(State),
    /// Replaces `from` by `to`.
    Swap { from: State, to: State },
}

impl Effect {
    fn sees(self) -> Option<State> {
        match self {
            Self::Read(state) | Self::Swap { from: state, .. } => Some(state),
            Self::Write(_) => None,
        }
    }

    fn writes(self) -> Option<State> {
        match self {
            Self::Write(state) | Self::Swap { to: state, .. } => Some(state),
            Self::Read(_) => None,
        }
    }
}

/// Operation that took effect, or may have.
#[derive(Clone, Copy, Debug)]
struct SearchOp {
    effect: Effect,
    begin: u64,
    /// Upper bound for the effect; `None` if the operation may take effect at any time or never.
    end: Option<u64>,
    /// Event number of the acknowledgement.
    acknowledged: Option<u64>,
    /// Index in the list of operations.
    index: usize,
}

/// Checks the operations of one key, in order of their invocations. Returns the largest number of
/// configurations at one moment.
pub(super) fn check(operations: &[&RecordedOp]) -> Result<usize, Box<Violation>> {
    let fail = |op: &SearchOp, reason, possible| {
        Err(violation(operations, operations[op.index], reason, possible))
    };
    let mut values = ValueIds::default();
    let mut ops = Vec::new();
    for (index, operation) in operations.iter().enumerate() {
        let begin = operation.invoked.0;
        let end = match operation.outcome {
            OpOutcome::Replied(_) => operation.completed.map(|(number, _)| number),
            OpOutcome::Refused | OpOutcome::Unknown => None,
        };
        match values.effect(operation) {
            Ok(Some(effect)) => ops.push(SearchOp { effect, begin, end, acknowledged: end, index }),
            Ok(None) => {}
            Err(ReplyMismatch) => {
                let reason = Reason::InvalidReply;
                return Err(violation(operations, operation, reason, Vec::new()));
            }
        }
    }
    if let Err((op, mut reason)) = tighten_bounds(&mut ops, values.list.len()) {
        let seen = op.effect.sees().and_then(|state| values.list[state].as_ref());
        let writes_value = |o: &&&RecordedOp| seen.is_some() && o.op.writes() == Some(seen);
        if reason == Reason::NeverWritten && operations.iter().any(|o| writes_value(&o)) {
            reason = Reason::OnlyRefused;
        }
        return fail(&op, reason, Vec::new());
    }
    drop_unobserved_writes(&mut ops, values.list.len());
    Search::new(&ops, values.list.len()).run().or_else(|failure| {
        let failure = find_clearer_witness(&ops, values.list.len()).unwrap_or(failure);
        let possible = failure.possible.iter().map(|&state| values.list[state].clone()).collect();
        fail(&ops[failure.op], failure.reason, possible)
    })
}

/// Searches for a clearer witness. The optimisations detect that a value is overwritten before its
/// last read; a reader of the report expects that read to be marked.
fn find_clearer_witness(ops: &[SearchOp], states: usize) -> Option<SearchFailure> {
    let ops: Vec<_> =
        ops.iter().map(|op| SearchOp { end: op.acknowledged.or(op.end), ..*op }).collect();
    let mut search = Search::new(&ops, states);
    search.is_written_once.fill(false);
    search.run().err().filter(|failure| failure.reason == Reason::NotLinearizable)
}

/// Reply that does not match its operation.
struct ReplyMismatch;

/// Written and observed values, numbered.
struct ValueIds {
    list: Vec<Option<Value>>,
    numbers: BTreeMap<Option<Value>, State>,
}

impl Default for ValueIds {
    fn default() -> Self {
        Self { list: vec![None], numbers: BTreeMap::from([(None, 0)]) }
    }
}

impl ValueIds {
    fn number(&mut self, value: Option<&Value>) -> State {
        let Self { list, numbers } = self;
        *numbers.entry(value.cloned()).or_insert_with(|| {
            list.push(value.cloned());
            list.len() - 1
        })
    }

    /// Returns the effect of an operation; `None` when it has none, or when its reply tells
    /// nothing.
    fn effect(&mut self, operation: &RecordedOp) -> Result<Option<Effect>, ReplyMismatch> {
        let effect = match (&operation.op, &operation.outcome) {
            (_, OpOutcome::Refused) | (KvOp::Get, OpOutcome::Unknown) => return Ok(None),
            (KvOp::Get, OpOutcome::Replied(ObservedReply::Got(value))) => {
                Effect::Read(self.number(value.as_ref()))
            }
            (KvOp::Put(value), OpOutcome::Replied(ObservedReply::Done) | OpOutcome::Unknown) => {
                Effect::Write(self.number(Some(value)))
            }
            (KvOp::Delete, OpOutcome::Replied(ObservedReply::Done) | OpOutcome::Unknown) => {
                Effect::Write(0)
            }
            (
                KvOp::CompareAndSwap { expected, new },
                OpOutcome::Replied(ObservedReply::Compared { swapped, previous }),
            ) => {
                if *swapped != (expected == previous) {
                    return Err(ReplyMismatch);
                }
                let from = self.number(previous.as_ref());
                let to = if *swapped { self.number(Some(new)) } else { from };
                if from == to { Effect::Read(from) } else { Effect::Swap { from, to } }
            }
            (KvOp::CompareAndSwap { expected, new }, OpOutcome::Unknown) => {
                let from = self.number(expected.as_ref());
                let to = self.number(Some(new));
                if from == to {
                    return Ok(None);
                }
                Effect::Swap { from, to }
            }
            _ => return Err(ReplyMismatch),
        };
        Ok(Some(effect))
    }
}

/// Returns the writers of each value.
fn writers(ops: &[SearchOp], states: usize) -> Vec<Vec<usize>> {
    let mut writers = vec![Vec::new(); states];
    for (position, op) in ops.iter().enumerate() {
        if let Some(state) = op.effect.writes() {
            writers[state].push(position);
        }
    }
    writers
}

/// Moves the completion of each write before the completion of the first read of its value.
fn tighten_bounds(ops: &mut [SearchOp], states: usize) -> Result<(), (SearchOp, Reason)> {
    let writers = writers(ops, states);
    loop {
        let mut has_changed = false;
        let mut in_order: Vec<_> = (0..ops.len()).filter(|&i| ops[i].end.is_some()).collect();
        in_order.sort_by_key(|&position| ops[position].end);
        for position in in_order {
            let observer = ops[position];
            let (Some(state), Some(end)) = (observer.effect.sees(), observer.end) else { continue };
            match writers[state][..] {
                _ if state == 0 => {}
                [] => return Err((observer, Reason::NeverWritten)),
                [only] if ops[only].begin > end => {
                    return Err((observer, Reason::NotYetWritten));
                }
                [only] if ops[only].end.is_none_or(|old| old > end) => {
                    ops[only].end = Some(end);
                    has_changed = true;
                }
                _ => {}
            }
        }
        if !has_changed {
            return Ok(());
        }
    }
}

/// Drops writes with an unknown outcome and an unobserved value.
fn drop_unobserved_writes(ops: &mut Vec<SearchOp>, states: usize) {
    loop {
        let mut is_seen = vec![false; states];
        for state in ops.iter().filter_map(|op| op.effect.sees()) {
            is_seen[state] = true;
        }
        let before = ops.len();
        ops.retain(|op| op.end.is_some() || op.effect.writes().is_some_and(|state| is_seen[state]));
        if ops.len() == before {
            return;
        }
    }
}

/// Explanation of the replies so far: the value of the key, the concurrent operations that have
/// taken effect, and the number of those with unknown outcome, by kind.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Configuration {
    state: State,
    applied: Slots,
    open_applied: Vec<u32>,
}

/// Configurations of which none covers another.
#[derive(Default)]
struct ParetoFront {
    by_state: BTreeMap<(State, Slots), Vec<Vec<u32>>>,
}

impl ParetoFront {
    /// Adds a configuration unless another one covers it. Returns true when it was added, and
    /// counts the comparisons.
    fn insert(&mut self, configuration: &Configuration, comparisons: &mut usize) -> bool {
        let key = (configuration.state, configuration.applied);
        let others = self.by_state.entry(key).or_default();
        let open_applied = &configuration.open_applied;
        *comparisons += 1 + others.len() * (1 + open_applied.len());
        let at_most = |a: &[u32], b: &[u32]| a.iter().zip(b).all(|(a, b)| a <= b);
        if others.iter().any(|other| at_most(other, open_applied)) {
            return false;
        }
        others.retain(|other| !at_most(open_applied, other));
        others.push(open_applied.clone());
        true
    }

    fn into_list(self) -> Vec<Configuration> {
        let all = self.by_state.into_iter().flat_map(|((state, applied), all)| {
            all.into_iter().map(move |open_applied| Configuration { state, applied, open_applied })
        });
        all.collect()
    }
}

/// Point at which no configuration remained, or the search gave up.
struct SearchFailure {
    op: usize,
    reason: Reason,
    possible: Vec<State>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OpEvent {
    Begin(usize),
    End(usize),
}

/// Search over the configurations of one key. Each concurrent operation holds a slot, which is one
/// bit of the masks.
struct Search<'a> {
    ops: &'a [SearchOp],
    /// True for a value with exactly one writer: once overwritten, it never returns.
    is_written_once: Vec<bool>,
    /// Number of operations that observe each value and have not begun.
    future_observers: Vec<usize>,
    /// Concurrent operations that observe each value; `reads` has those that change nothing.
    observers: Vec<Slots>,
    reads: Vec<Slots>,
    /// Concurrent writes of values that no operation observes.
    unobserved_writes: Slots,
    /// Concurrent operations that change the value.
    writes: Slots,
    slot_ops: Vec<Option<usize>>,
    op_slots: Vec<usize>,
    /// Kinds of operations with unknown outcome, with the number of each that has begun.
    open_kinds: Vec<(Effect, u32)>,
    configurations: Vec<Configuration>,
    comparisons: usize,
}

impl<'a> Search<'a> {
    fn new(ops: &'a [SearchOp], states: usize) -> Self {
        let writers = writers(ops, states);
        let mut future_observers = vec![0; states];
        for op in ops.iter().filter(|op| op.end.is_some()) {
            if let Some(state) = op.effect.sees() {
                future_observers[state] += 1;
            }
        }
        let mut open_kinds: Vec<_> =
            ops.iter().filter(|op| op.end.is_none()).map(|op| (op.effect, 0)).collect();
        open_kinds.sort_unstable();
        open_kinds.dedup();
        Self {
            ops,
            // The initial state has no writer.
            is_written_once: writers
                .iter()
                .enumerate()
                .map(|(s, w)| s != 0 && w.len() == 1)
                .collect(),
            future_observers,
            observers: vec![0; states],
            reads: vec![0; states],
            unobserved_writes: 0,
            writes: 0,
            slot_ops: vec![None; SLOTS],
            op_slots: vec![0; ops.len()],
            configurations: vec![Configuration {
                state: 0,
                applied: 0,
                open_applied: vec![0; open_kinds.len()],
            }],
            open_kinds,
            comparisons: 0,
        }
    }

    fn run(mut self) -> Result<usize, SearchFailure> {
        let mut events = Vec::new();
        for (position, op) in self.ops.iter().enumerate() {
            events.push((op.begin, OpEvent::Begin(position)));
            events.extend(op.end.map(|end| (end, OpEvent::End(position))));
        }
        // A read may complete together with the write of its value, and is the better witness.
        events.sort_by_key(|(at, event)| match event {
            OpEvent::Begin(_) => (*at, false, *event),
            OpEvent::End(position) => (*at, self.ops[*position].effect.sees().is_none(), *event),
        });
        let mut most = 1;
        for (_, event) in events {
            match event {
                OpEvent::Begin(position) => self.begin(position)?,
                OpEvent::End(position) => self.end(position)?,
            }
            most = most.max(self.configurations.len());
        }
        Ok(most)
    }

    fn begin(&mut self, position: usize) -> Result<(), SearchFailure> {
        let SearchOp { effect, end, .. } = self.ops[position];
        if end.is_none() {
            let kind = self.open_kinds.iter_mut().find(|(kind, _)| *kind == effect);
            kind.expect("all kinds were collected before").1 += 1;
            return Ok(());
        }
        let Some(slot) = self.slot_ops.iter().position(Option::is_none) else {
            return Err(self.failure(position, Reason::SearchLimit));
        };
        self.slot_ops[slot] = Some(position);
        self.op_slots[position] = slot;
        let bit = 1 << slot;
        if let Some(state) = effect.sees() {
            self.future_observers[state] -= 1;
            self.observers[state] |= bit;
        }
        match effect {
            Effect::Read(state) => self.reads[state] |= bit,
            Effect::Write(state) => {
                self.writes |= bit;
                let may_be_seen =
                    self.open_kinds.iter().any(|(kind, _)| kind.sees() == Some(state));
                if self.future_observers[state] == 0 && self.observers[state] == 0 && !may_be_seen {
                    self.unobserved_writes |= bit;
                }
            }
            Effect::Swap { .. } => self.writes |= bit,
        }
        Ok(())
    }

    /// Keeps the configurations in which this operation has taken effect or can.
    fn end(&mut self, position: usize) -> Result<(), SearchFailure> {
        let bit: Slots = 1 << self.op_slots[position];
        let mut open = std::mem::take(&mut self.configurations);
        let before = open.clone();
        let mut expanded = ParetoFront::default();
        let mut completed = ParetoFront::default();
        while let Some(mut configuration) = open.pop() {
            // Operations that change nothing take effect as soon as possible.
            configuration.applied |= self.reads[configuration.state];
            if configuration.applied & bit != 0 {
                configuration.applied &= !bit;
                completed.insert(&configuration, &mut self.comparisons);
            } else if expanded.insert(&configuration, &mut self.comparisons) {
                self.expand(&configuration, &mut open);
            }
            if self.comparisons > COMPARISONS_MAX {
                self.configurations = before;
                return Err(self.failure(position, Reason::SearchLimit));
            }
        }
        self.configurations = completed.into_list();
        if self.configurations.is_empty() {
            self.configurations = before;
            return Err(self.failure(position, Reason::NotLinearizable));
        }
        self.free(position, bit);
        Ok(())
    }

    fn free(&mut self, position: usize, bit: Slots) {
        self.slot_ops[self.op_slots[position]] = None;
        if let Some(state) = self.ops[position].effect.sees() {
            self.observers[state] &= !bit;
            self.reads[state] &= !bit;
        }
        self.unobserved_writes &= !bit;
        self.writes &= !bit;
    }

    /// Adds every configuration that results from one more change.
    fn expand(&self, from: &Configuration, open: &mut Vec<Configuration>) {
        let mut remaining = self.writes & !from.applied;
        while remaining != 0 {
            let slot = remaining.trailing_zeros() as usize;
            let bit = 1 << slot;
            remaining &= !bit;
            let position = self.slot_ops[slot].expect("every used slot has an operation");
            if let Some(next) = self.after(from, self.ops[position].effect, bit) {
                open.push(next);
            }
        }
        for (kind, (effect, started)) in self.open_kinds.iter().enumerate() {
            if from.open_applied[kind] < *started
                && effect.writes() != Some(from.state)
                && let Some(mut next) = self.after(from, *effect, 0)
            {
                next.open_applied[kind] += 1;
                open.push(next);
            }
        }
    }

    /// Returns the configuration after an effect, if it is possible.
    fn after(&self, from: &Configuration, effect: Effect, bit: Slots) -> Option<Configuration> {
        let mut applied = from.applied | bit;
        let state = effect.writes()?;
        if effect.sees().is_some_and(|seen| seen != from.state) {
            return None;
        }
        // A value with one writer must not be overwritten before its last read.
        if self.is_written_once[from.state]
            && (self.future_observers[from.state] > 0 || self.observers[from.state] & !applied != 0)
        {
            return None;
        }
        if effect.sees().is_none() {
            // Writes that are never observed can take effect right before one that overwrites them.
            applied |= self.unobserved_writes;
        }
        Some(Configuration { state, applied, open_applied: from.open_applied.clone() })
    }

    fn failure(&self, op: usize, reason: Reason) -> SearchFailure {
        let mut possible: Vec<_> = self.configurations.iter().map(|c| c.state).collect();
        possible.sort_unstable();
        possible.dedup();
        SearchFailure { op, reason, possible }
    }
}
