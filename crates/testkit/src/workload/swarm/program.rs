//! Random content of a transaction, which is the same in each of its attempts.

use std::iter::repeat_n;
use std::ops::Range;
use std::time::Duration;

use kiva_base::{Key, Order};
use kiva_client::{LockWait, Transaction};
use kiva_txn::MutationOp;

use super::SwarmFeature::{self, *};
use super::{Shared, SwarmClient, key};
use crate::check::Value;
use crate::check::log_replay::{Step, WriteOp};
use crate::sim::{Probability, SimRng};

/// Features that a transaction without writes and locks can use.
pub(super) const READS: &[SwarmFeature] = &[Gets, Scans];
/// Features that need no answer before the commit.
pub(super) const WRITES: &[SwarmFeature] = &[Puts, Deletes, Inserts, Atomics, CommitTsValues];
/// Writes of the transaction service.
pub(super) const SERVICE_WRITES: &[SwarmFeature] = &[Puts, Deletes, Atomics, CommitTsValues];
/// Features of the official clients.
pub(super) const OFFICIAL: &[SwarmFeature] = &[Gets, Puts, Deletes, Inserts, Locks, SlowTxns];
/// Features of large transactions.
pub(super) const LARGE: &[SwarmFeature] = &[Gets, Scans, Puts, Deletes, Inserts, Locks, SlowTxns];
/// Features of all other transactions.
pub(super) const ALL: &[SwarmFeature] = &[
    Gets,
    Scans,
    Puts,
    Deletes,
    Inserts,
    Locks,
    Atomics,
    CommitTsValues,
    LockingGets,
    LockingScans,
    SlowTxns,
];

/// Most keys of a sweep: more than a real batch has.
const SWEEP_KEYS_MAX: usize = 1_200;

/// Call of a transaction.
#[derive(Clone, Debug)]
pub(super) enum Call {
    Get(Vec<Key>),
    Scan(Span, Order),
    Stream(Range<usize>, Order),
    /// Scan that deletes the keys which it returns.
    Take(Span, Order),
    LockingGet(Vec<Key>, LockWait),
    LockingScan(Span, LockWait),
    Write(Key, WriteOp),
    Insert(Key, Value),
    Lock(Key),
    Pause(Duration),
}

/// Numbers of the keys to scan, with the most pairs to return.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) keys: Range<usize>,
    pub(super) limit: usize,
}

impl Call {
    /// Returns a put, a delete, an insert or a lock as the protocol has it, and as a step.
    pub(super) fn into_mutation(self) -> (Key, MutationOp, Step) {
        match self {
            Self::Write(key, WriteOp::Put(value)) => {
                (key, MutationOp::Put(value.clone()), Step::Write(WriteOp::Put(value)))
            }
            Self::Write(key, op @ WriteOp::Delete) => (key, MutationOp::Delete, Step::Write(op)),
            Self::Insert(key, value) => {
                (key, MutationOp::Insert(value.clone()), Step::Insert(value))
            }
            Self::Lock(key) => (key, MutationOp::Lock, Step::Lock),
            call => unreachable!("{call:?} is no mutation"),
        }
    }

    fn keys(&self) -> Vec<Key> {
        match self.clone() {
            Self::Get(keys) | Self::LockingGet(keys, _) => keys,
            Self::Scan(Span { keys, .. }, _)
            | Self::Take(Span { keys, .. }, _)
            | Self::LockingScan(Span { keys, .. }, _)
            | Self::Stream(keys, _) => keys.map(key).collect(),
            Self::Write(key, _) | Self::Insert(key, _) | Self::Lock(key) => vec![key],
            Self::Pause(_) => Vec::new(),
        }
    }
}

impl SwarmClient {
    /// Draws calls of those of the features that are on; none if all are off.
    pub(super) fn draw_calls(&mut self, among: &[SwarmFeature]) -> Vec<Call> {
        let weighted = |it: &SwarmFeature| repeat_n(*it, self.shared.features.weight(*it));
        let features = Vec::from_iter(among.iter().flat_map(weighted));
        let rng = &mut self.client.rng;
        if rng.happens(Probability::percent(50)) || !self.shared.live().contains(&self.favourite) {
            self.favourite = self.shared.draw_key(rng);
        }
        let count = if features.is_empty() { 0 } else { rng.number(1..6) };
        let draw = |_| {
            let feature = features[rng.index(features.len())];
            let call = draw_call(&self.shared, feature, self.favourite, rng);
            self.shared.note([feature], &call.keys());
            self.used.extend((feature == SlowTxns).then_some(feature));
            self.used_keys.extend(call.keys());
            call
        };
        let mut calls = Vec::from_iter((0..count).map(draw));
        // Programs have loops.
        if rng.happens(Probability::percent(30)) {
            calls.extend_from_within(..);
        }
        calls
    }

    /// Draws puts, deletes or locks of adjacent keys.
    pub(super) fn draw_sweep(&mut self) -> Vec<Call> {
        let rng = &mut self.client.rng;
        let first = self.shared.draw_key(rng);
        let end = self.shared.live().end.min(first + 1 + rng.index(SWEEP_KEYS_MAX));
        let feature = [Puts, Puts, Deletes, Deletes, Locks][rng.index(5)];
        let keys = Vec::from_iter((first..end).map(key));
        self.used_keys.extend(keys.iter().cloned());
        let call = |key| match feature {
            Puts => Call::Write(key, WriteOp::Put(self.shared.draw_value(rng))),
            Deletes => Call::Write(key, WriteOp::Delete),
            _ => Call::Lock(key),
        };
        keys.into_iter().map(call).collect()
    }

    /// Draws the call of a queue's worker.
    pub(super) fn draw_take(&mut self) -> Call {
        let rng = &mut self.client.rng;
        let keys = self.shared.live();
        let limit = 1 + rng.index(keys.len().div_ceil(10));
        self.used_keys.insert(key(keys.start));
        Call::Take(Span { keys, limit }, [Order::Forward, Order::Reverse][rng.index(2)])
    }
}

/// Adds a write to a transaction.
pub(super) fn write(txn: &mut Transaction, key: Key, op: WriteOp) {
    match op {
        WriteOp::Put(value) => txn.put(key, value),
        WriteOp::Delete => txn.delete(key),
        WriteOp::Add(operand) => txn.add(key, operand),
        WriteOp::Min(operand) => txn.min(key, operand),
        WriteOp::Max(operand) => txn.max(key, operand),
        WriteOp::PutCommitTs => txn.put_commit_ts(key),
    }
}

fn draw_call(shared: &Shared, feature: SwarmFeature, favourite: usize, rng: &mut SimRng) -> Call {
    let draw_key = |rng: &mut SimRng| {
        let is_favourite = rng.happens(Probability::percent(60));
        key(if is_favourite { favourite } else { shared.draw_key(rng) })
    };
    let draw_batch = |rng: &mut SimRng| {
        let mut keys = Vec::from_iter((0..[1, 1, 3][rng.index(3)]).map(|_| draw_key(rng)));
        keys.sort();
        keys.dedup();
        rng.shuffle(&mut keys);
        keys
    };
    let draw_span = |rng: &mut SimRng| Span {
        keys: shared.draw_keys(rng),
        limit: [1, 3, usize::MAX][rng.index(3)],
    };
    let order = [Order::Forward, Order::Forward, Order::Reverse][rng.index(3)];
    let wait = [LockWait::Wait, LockWait::NoWait, LockWait::SkipLocked][rng.index(3)];
    let operand = rng.number(0..200) as i64 - 100;
    match feature {
        Gets => Call::Get(draw_batch(rng)),
        Scans if rng.index(4) == 0 => Call::Stream(shared.draw_keys(rng), order),
        Scans => Call::Scan(draw_span(rng), order),
        Puts => Call::Write(draw_key(rng), WriteOp::Put(shared.draw_value(rng))),
        Deletes => Call::Write(draw_key(rng), WriteOp::Delete),
        Inserts => Call::Insert(draw_key(rng), shared.draw_value(rng)),
        Locks => Call::Lock(draw_key(rng)),
        Atomics if shared.features.has(Overflows) && rng.index(20) == 0 => {
            let key = draw_key(rng);
            shared.note([Overflows], [&key]);
            Call::Write(key, WriteOp::Add(i64::MAX))
        }
        Atomics => {
            let ops = [WriteOp::Add, WriteOp::Add, WriteOp::Add, WriteOp::Min, WriteOp::Max];
            Call::Write(draw_key(rng), ops[rng.index(ops.len())](operand))
        }
        CommitTsValues => Call::Write(draw_key(rng), WriteOp::PutCommitTs),
        LockingGets => Call::LockingGet(draw_batch(rng), wait),
        LockingScans => Call::LockingScan(draw_span(rng), wait),
        SlowTxns => Call::Pause(Duration::from_millis(1 << rng.number(2..11))),
        _ => unreachable!("{feature} is no call of a transaction"),
    }
}
