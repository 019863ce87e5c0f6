//! Executes the calls of a transaction, and records them as steps.

use std::collections::BTreeMap;
use std::error::Error;

use kiva_base::{Clock, Key, KeyError, Order, Timestamp};
use kiva_client::{CommitError, KvPair, LargeTransaction, LockWait, Transaction, TxnReadError};

use super::program::{self, Call, Span};
use super::{Shared, SwarmFeature, key, key_range};
use crate::check::Value;
use crate::check::log_replay::{Answer, ObservedTxn, Step, WriteOp};

/// Error that ends an attempt before its commit.
pub(super) type CallError = Box<dyn Error + Send + Sync>;

/// Attempt of a transaction among the observations.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) shared: &'a Shared,
    pub(super) position: usize,
}

impl<'a> Attempt<'a> {
    pub(super) fn begin(shared: &'a Shared, observed: ObservedTxn) -> Self {
        let txns = &mut shared.lock().observed.txns;
        txns.push(observed);
        Self { shared, position: txns.len() - 1 }
    }

    pub(super) fn with<T>(self, access: impl FnOnce(&mut ObservedTxn) -> T) -> T {
        access(&mut self.shared.lock().observed.txns[self.position])
    }

    pub(super) fn start_ts(self) -> Timestamp {
        self.with(|txn| txn.start_ts)
    }

    pub(super) fn add_step(self, key: Key, step: Step) {
        let event = self.shared.log.event();
        self.with(|txn| txn.steps.push((key, step, event)));
    }

    pub(super) fn add_settled(self, key: &Key, commit_ts: Option<Timestamp>) {
        if commit_ts.is_some() {
            return self.add_answer(Answer::Committed(commit_ts));
        }
        let event = self.shared.log.event();
        self.with(|txn| txn.denied_by.push((key.clone(), event)));
        self.add_answer(Answer::Failed);
    }

    pub(super) fn add_answer(self, answer: Answer) {
        let event = self.shared.log.event();
        self.with(|txn| {
            txn.answers.push(answer);
            if answer != Answer::Failed {
                txn.acknowledged.get_or_insert(event);
            }
        });
    }

    /// Records that an insert was refused because its key exists.
    pub(super) fn add_duplicate(self, key: &Key) {
        let event = self.shared.log.event();
        // The models of clients leave the prefix of the keyspace on the keys of errors.
        let is_meant = |it: &Key| key.as_bytes().ends_with(it.as_bytes());
        let key = self.shared.keys().into_iter().find(is_meant).expect("no other key is written");
        self.with(|txn| txn.duplicate = Some((key, event)));
    }

    /// Executes a call.
    pub(super) async fn call(
        self,
        txn: &mut Transaction,
        call: &Call,
        clock: &dyn Clock,
    ) -> Result<(), CallError> {
        match call {
            Call::Get(keys) => {
                let pairs = match &keys[..] {
                    [key] => txn.get(key.clone()).await.map(|value| pair_of(key, value)),
                    _ => txn.batch_get(keys.clone()).await,
                };
                self.add_results(keys, self.read(pairs)?, Step::Read);
            }
            Call::Scan(span, order) | Call::Take(span, order) => {
                let pairs = match order {
                    Order::Forward => txn.scan(key_range(&span.keys), span.limit).await,
                    Order::Reverse => txn.scan_reverse(key_range(&span.keys), span.limit).await,
                };
                let pairs = self.read(pairs)?;
                self.add_scan(span, *order, pairs.clone(), Step::Read);
                for pair in pairs.into_iter().filter(|_| matches!(call, Call::Take(..))) {
                    self.write(txn, &Call::Write(pair.key, WriteOp::Delete));
                }
            }
            Call::Stream(keys, order) => {
                let mut stream = match order {
                    Order::Forward => txn.scan_stream(key_range(keys)),
                    Order::Reverse => txn.scan_stream_reverse(key_range(keys)),
                };
                let mut pairs = Vec::new();
                while let Some(pair) = self.read(stream.next().await)? {
                    pairs.push(pair);
                }
                let span = Span { keys: keys.clone(), limit: usize::MAX };
                self.add_scan(&span, *order, pairs, Step::Read);
            }
            Call::LockingGet(keys, wait) => {
                let pairs = self.lock(txn.batch_get_for_update_with(keys.clone(), *wait).await)?;
                let step = if *wait == LockWait::SkipLocked { if_found } else { Step::LockingRead };
                self.add_results(keys, pairs, step);
            }
            Call::LockingScan(span, wait) => {
                let pairs = txn.scan_for_update(key_range(&span.keys), span.limit, *wait).await;
                self.add_scan(span, Order::Forward, self.lock(pairs)?, if_found);
            }
            Call::Pause(time) => clock.sleep(*time).await,
            Call::Write(..) | Call::Insert(..) | Call::Lock(_) => self.write(txn, call),
        }
        Ok(())
    }

    /// Executes a call that needs no answer.
    pub(super) fn write(self, txn: &mut Transaction, call: &Call) {
        match call.clone() {
            Call::Write(key, op) => {
                self.add_step(key.clone(), Step::Write(op.clone()));
                program::write(txn, key, op);
            }
            // It is refused, without effect, after an own write.
            Call::Insert(key, value) => {
                if txn.insert(key.clone(), value.clone()).is_ok() {
                    self.add_step(key, Step::Insert(value));
                }
            }
            Call::Lock(key) => {
                self.add_step(key.clone(), Step::Lock);
                txn.lock(key);
            }
            call => unreachable!("{call:?} is no write"),
        }
    }

    /// Executes a call of a large transaction.
    pub(super) async fn call_large(
        self,
        txn: &mut LargeTransaction,
        call: &Call,
        clock: &dyn Clock,
    ) -> Result<(), CallError> {
        match call.clone() {
            Call::Get(keys) => {
                let pairs = self.read(txn.batch_get(keys.clone()).await)?;
                self.add_results(&keys, pairs, Step::Read);
            }
            Call::Scan(Span { keys, .. }, _) | Call::Stream(keys, _) => {
                let pairs = self.read(txn.scan(key_range(&keys), usize::MAX).await)?;
                self.add_scan(&Span { keys, limit: usize::MAX }, Order::Forward, pairs, Step::Read);
            }
            Call::Insert(key, value) => {
                self.add_step(key.clone(), Step::Insert(value.clone()));
                self.lock(txn.insert(key, value).await)?;
            }
            Call::Write(key, op) => {
                self.add_step(key.clone(), Step::Write(op.clone()));
                self.lock(match op {
                    WriteOp::Put(value) => txn.put(key, value).await,
                    _ => txn.delete(key).await,
                })?;
            }
            Call::Lock(key) => {
                self.add_step(key.clone(), Step::Lock);
                self.lock(txn.lock(key).await)?;
            }
            Call::Pause(time) => clock.sleep(time).await,
            call => unreachable!("{call:?} is no call of a large transaction"),
        }
        Ok(())
    }

    /// Records a step for each key, which the pairs must follow in order.
    pub(super) fn add_results(
        self,
        keys: &[Key],
        pairs: Vec<KvPair>,
        step: fn(Option<Value>) -> Step,
    ) {
        let mut pairs = pairs.into_iter().peekable();
        for key in keys {
            let value = pairs.next_if(|pair| pair.key == *key).map(|pair| pair.value);
            self.add_step(key.clone(), step(value));
        }
        if let Some(pair) = pairs.next() {
            self.fail(&format_args!("{} out of place among {keys:?}", pair.key.escaped()));
        }
    }

    /// Records a step for each key that a scan has passed.
    pub(super) fn add_scan(
        self,
        span: &Span,
        order: Order,
        pairs: Vec<KvPair>,
        step: fn(Option<Value>) -> Step,
    ) {
        let mut keys = Vec::from_iter(span.keys.clone().map(key));
        if order == Order::Reverse {
            keys.reverse();
        }
        if let Some(last) = pairs.get(span.limit - 1) {
            keys.truncate(keys.iter().position(|key| *key == last.key).map_or(0, |at| at + 1));
        }
        self.add_results(&keys, pairs, step);
    }

    /// Passes on the result of a read, and checks that its error has a reason.
    pub(super) fn read<T>(self, result: Result<T, TxnReadError>) -> Result<T, CallError> {
        Ok(result.inspect_err(|error| {
            let is_allowed = match error {
                TxnReadError::GaveUp(_) => true,
                TxnReadError::TooOld { .. } => self.shared.features.has(SwarmFeature::Gc),
                TxnReadError::Refused(KeyError::Abort(_)) => self.accept_refusal(),
                _ => false,
            };
            if !is_allowed {
                self.fail(error);
            }
        })?)
    }

    /// Does the same for a locking read.
    fn lock<T>(self, result: Result<T, CommitError>) -> Result<T, CallError> {
        Ok(result.inspect_err(|error| {
            if !error.is_locked() {
                self.check_error(error);
            }
        })?)
    }

    /// Checks that the error of a lock or a commit has a reason.
    pub(super) fn check_error(self, error: &CommitError) {
        let is_allowed = match error {
            CommitError::GaveUp(_)
            | CommitError::Undetermined { .. }
            | CommitError::RolledBack(_)
            | CommitError::Deadlock(_) => true,
            CommitError::Conflict(_) => !self.is_only_atomic(),
            CommitError::AlreadyExists(key) => return self.add_duplicate(key),
            CommitError::Refused(KeyError::TooOld { .. }) => {
                self.shared.features.has(SwarmFeature::Gc)
            }
            CommitError::Refused(KeyError::Abort(_)) => self.accept_refusal(),
            _ => false,
        };
        if !is_allowed {
            self.fail(error);
        }
    }

    fn has_step(self, is: impl Fn(&Key, &Step) -> bool) -> bool {
        self.with(|txn| txn.steps.iter().any(|(key, step, _)| is(key, step)))
    }

    /// Counts a refused calculation. Returns true if it has a reason: an overflow, or a commit
    /// timestamp, which is not known yet.
    pub(super) fn accept_refusal(self) -> bool {
        self.shared.lock().refused += 1;
        self.has_step(|_, step| match step {
            Step::Write(WriteOp::Add(_)) => self.shared.features.has(SwarmFeature::Overflows),
            step => *step == Step::Write(WriteOp::PutCommitTs),
        })
    }

    /// Returns true if it has only atomic operations so far, which conflict with nothing.
    pub(super) fn is_only_atomic(self) -> bool {
        let is_atomic = |step: &Step| match step {
            Step::Write(op) => !matches!(op, WriteOp::Put(_) | WriteOp::Delete),
            _ => false,
        };
        self.has_step(|_, step| is_atomic(step)) && !self.has_step(|_, step| !is_atomic(step))
    }

    pub(super) fn fail(self, result: &dyn std::fmt::Display) {
        let txn = self.with(|txn| txn.to_string());
        self.shared.fail(format!("unexpected result: {result}\n{txn}"));
    }

    /// Records the pairs of all keys as read.
    pub(super) fn add_copy(self, copy: &BTreeMap<Key, Value>) {
        let keys = self.shared.keys();
        let pairs = copy.clone().into_iter().map(|(key, value)| KvPair { key, value });
        self.add_results(&keys, pairs.collect(), Step::Read);
    }
}

fn pair_of(key: &Key, value: Option<Value>) -> Vec<KvPair> {
    Vec::from_iter(value.map(|value| KvPair { key: key.clone(), value }))
}

/// Returns the step of a locking read that is silent about the keys that it does not return.
fn if_found(value: Option<Value>) -> Step {
    if value.is_some() { Step::LockingRead(value) } else { Step::Skipped }
}
