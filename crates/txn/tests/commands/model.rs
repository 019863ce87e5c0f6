//! Random interleavings of commands, compared with a simple model. The model of a key is its lock,
//! all commits on it, and all transactions rolled back on it.
//!
//! After every step the replies are equal, the engine has exactly the locks of the model, every
//! read returns the value of the model, writes touched latched keys only, an error wrote nothing,
//! and a repetition of the command changes nothing.

#![expect(clippy::unwrap_used, reason = "a test fails where it panics")]

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kiva_base::error::{Assertion, ConflictReason, KeyError, LockKind};
use kiva_base::{EncodedKey, Key, KeyRange, Timestamp};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, EngineSnapshot, Op as BatchOp, Order, WriteBatch};
use kiva_txn::*;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};

use crate::support::{rules_of, stream};

const KEYS: usize = 4;
const TXNS: u64 = 5;

/// The physical part is always zero, so only the caller's timestamp decides about expiry.
fn start_ts(txn: u64) -> Timestamp {
    Timestamp(10 * txn + 10)
}

/// Lies between two start timestamps, or equals the start of a later transaction.
fn commit_ts(txn: u64, equals_start_ts: bool) -> Timestamp {
    Timestamp(start_ts(txn).0 + if equals_start_ts { 20 } else { 5 })
}

const ALIVE: Timestamp = Timestamp(1);
const EXPIRED: Timestamp = Timestamp::new(100_000, 0);

fn key(position: usize) -> Key {
    // The keys are prefixes of each other, near the group size of the encoding.
    Key::from(["k", "kkkkkkk", "kkkkkkkk", "kkkkkkkk\0"][position])
}

fn primary(txn: u64) -> Key {
    key(txn as usize % KEYS)
}

/// Returns a short value for even transactions and a long one for odd ones.
fn value(txn: u64, key: &Key) -> Bytes {
    let size = if txn.is_multiple_of(2) { 1 } else { 600 };
    Bytes::from(format!("{txn} {}", key.escaped()).repeat(size))
}

#[derive(Debug, Clone)]
enum Step {
    Prewrite {
        txn: u64,
        ops: Vec<(usize, u8)>,
        sets_min_commit_ts: bool,
        mode: CommitMode,
        max_ts: Timestamp,
    },
    CheckSecondaries {
        txn: u64,
        keys: Vec<usize>,
    },
    Commit {
        txn: u64,
        keys: Vec<usize>,
    },
    Rollback {
        txn: u64,
        keys: Vec<usize>,
    },
    CheckStatus {
        txn: u64,
        key: usize,
        now: Timestamp,
        caller: Timestamp,
        rolls_back: bool,
    },
    Cleanup {
        txn: u64,
        key: usize,
        now: Timestamp,
    },
    ResolveRegion {
        txn: u64,
        commits: bool,
    },
    ResolveKeys {
        txn: u64,
        keys: Vec<usize>,
        commits: bool,
    },
    Heartbeat {
        txn: u64,
        key: usize,
        ttl_ms: u64,
    },
}

/// Uses few keys per command, and mostly the primary for commands that need it, so that most
/// commands meet a lock or a record.
fn steps() -> impl Strategy<Value = (bool, Vec<Step>)> {
    let txn = || 0..TXNS;
    let keys = || vec(0..KEYS, 1..3);
    let now = || select(vec![ALIVE, ALIVE, ALIVE, EXPIRED]);
    let txn_and_key = || {
        (txn(), select(vec![None, None, None, Some(0), Some(1), Some(2), Some(3)]))
            .prop_map(|(txn, key)| (txn, key.unwrap_or(txn as usize % KEYS)))
    };
    let caller = || select(vec![0, 25, 47, 47, 80, u64::MAX]).prop_map(Timestamp);
    // Commands on locks need two-phase transactions, whose locks exist for some time.
    let modes = || {
        let is_async = CommitMode::Async { secondaries: vec![key(0)] };
        select(vec![CommitMode::TwoPhases, CommitMode::TwoPhases, is_async, CommitMode::OnePhase])
    };
    let read = || select(vec![0, 29, 44, 49]).prop_map(Timestamp);
    let ops = || vec((0..KEYS, 0..6_u8), 0..3);
    let step = prop_oneof![
        10 => (txn_and_key(), 0..6_u8, ops(), any::<bool>(), modes(), read()).prop_map(
            |((txn, key), op, mut ops, sets_min_commit_ts, mode, max_ts)| {
                ops.insert(0, (key, op));
                Step::Prewrite { txn, ops, sets_min_commit_ts, mode, max_ts }
            }
        ),
        2 => (txn(), keys()).prop_map(|(txn, keys)| Step::CheckSecondaries { txn, keys }),
        10 => (txn_and_key(), any::<bool>(), 0..KEYS).prop_map(|((txn, key), is_pair, second)| {
            let keys = if is_pair { vec![key, second] } else { vec![key] };
            Step::Commit { txn, keys }
        }),
        1 => (txn(), keys()).prop_map(|(txn, keys)| Step::Rollback { txn, keys }),
        3 => (txn_and_key(), now(), caller(), select(vec![false, false, false, true])).prop_map(
            |((txn, key), now, caller, rolls_back)| {
                Step::CheckStatus { txn, key, now, caller, rolls_back }
            }
        ),
        1 => (txn_and_key(), now())
            .prop_map(|((txn, key), now)| Step::Cleanup { txn, key, now }),
        1 => (txn(), any::<bool>())
            .prop_map(|(txn, commits)| Step::ResolveRegion { txn, commits }),
        1 => (txn(), keys(), any::<bool>())
            .prop_map(|(txn, keys, commits)| Step::ResolveKeys { txn, keys, commits }),
        1 => (txn_and_key(), 2_000..5_000_u64)
            .prop_map(|((txn, key), ttl_ms)| Step::Heartbeat { txn, key, ttl_ms }),
    ];
    (any::<bool>(), vec(step, 1..60))
}

// --- the model ---------------------------------------------------------------------------------

#[derive(Debug, Clone, Default)]
struct ModelKey {
    lock: Option<ModelLock>,
    /// Committed writes by commit timestamp.
    commits: BTreeMap<Timestamp, (Timestamp, LockKind, Option<Bytes>)>,
    /// Rolled back transactions by start timestamp. True for a protected rollback, whose record
    /// must stay; false if the transaction merely cannot lock the key again.
    rollbacks: BTreeMap<Timestamp, bool>,
}

#[derive(Debug, Clone)]
struct ModelLock {
    start_ts: Timestamp,
    kind: LockKind,
    primary: Key,
    value: Option<Bytes>,
    ttl_ms: u64,
    min_commit_ts: Timestamp,
    is_async: bool,
}

/// Result of a request, in the precision of the model.
#[derive(Debug, Clone, PartialEq, Eq)]
enum StepResult {
    Ok,
    Committed(Timestamp),
    RolledBack,
    Alive,
    Refused(&'static str),
}

impl ModelKey {
    fn is_locked_by(&self, txn: Timestamp) -> bool {
        self.lock.as_ref().is_some_and(|lock| lock.start_ts == txn)
    }

    fn own_commit(&self, txn: Timestamp) -> Option<Timestamp> {
        let mut own = self.commits.iter().filter(|(_, (start, ..))| *start == txn);
        own.next().map(|(&commit_ts, _)| commit_ts)
    }

    fn newest(&self) -> Option<Timestamp> {
        let commit = self.commits.last_key_value().map(|(&ts, _)| ts);
        commit.max(self.rollbacks.last_key_value().map(|(&ts, _)| ts))
    }

    fn read(&self, ts: Timestamp) -> Option<Bytes> {
        let mut data = self.commits.range(..=ts).rev();
        data.find(|(_, (_, kind, _))| *kind != LockKind::Lock)
            .and_then(|(_, (_, _, value))| value.clone())
    }

    fn blocks(&self, key: &Key, ts: Timestamp) -> bool {
        self.lock.as_ref().is_some_and(|lock| {
            lock.kind != LockKind::Lock
                && lock.start_ts <= ts
                && lock.min_commit_ts <= ts
                && !(ts == Timestamp::MAX && lock.primary == *key && !lock.is_async)
        })
    }

    fn commit(&mut self, txn: Timestamp, commit_ts: Timestamp) -> StepResult {
        if commit_ts <= txn {
            return StepResult::Refused("abort");
        }
        if !self.is_locked_by(txn) {
            return match self.own_commit(txn) {
                Some(_) => StepResult::Ok,
                None => StepResult::Refused("no lock"),
            };
        }
        let lock = self.lock.take().expect("it is locked");
        if commit_ts < lock.min_commit_ts {
            return StepResult::Refused("expired");
        }
        self.commits.insert(commit_ts, (txn, lock.kind, lock.value));
        StepResult::Ok
    }

    fn roll_back(&mut self, key: &Key, txn: Timestamp, protects_missing: bool) -> StepResult {
        if self.is_locked_by(txn) {
            let lock = self.lock.take().expect("it is locked");
            self.add_rollback(txn, lock.primary == *key);
            return StepResult::Ok;
        }
        if let Some(commit_ts) = self.own_commit(txn) {
            return StepResult::Committed(commit_ts);
        }
        if !self.rollbacks.contains_key(&txn) {
            self.add_rollback(txn, protects_missing);
        }
        StepResult::Ok
    }

    fn add_rollback(&mut self, txn: Timestamp, protects: bool) {
        *self.rollbacks.entry(txn).or_default() |= protects;
    }
}

type Model = BTreeMap<Key, ModelKey>;

/// Applies a change to several keys, or to none.
fn all_or_none(
    model: &mut Model,
    keys: impl IntoIterator<Item = Key>,
    mut act: impl FnMut(&Key, &mut ModelKey) -> StepResult,
) -> StepResult {
    let mut changed = model.clone();
    for key in keys {
        match act(&key, changed.entry(key.clone()).or_default()) {
            StepResult::Ok => {}
            refused => return refused,
        }
    }
    *model = changed;
    StepResult::Ok
}

fn model_prewrite(model: &mut Model, request: &Prewrite, max_ts: Timestamp) -> StepResult {
    let txn = request.start_ts;
    let calculated = max_ts.max(txn).next().max(request.min_commit_ts);
    let own =
        request.mutations.iter().filter_map(|mutation| model.get(&mutation.key)?.lock.as_ref());
    let mut own = own.filter(|lock| lock.start_ts == txn);
    // The last mutation of a key wins, and existence checks come last.
    let mutations = request.mutations.iter().enumerate();
    let last = mutations.filter(|(position, mutation)| {
        !request.mutations[position + 1..].iter().any(|other| other.key == mutation.key)
    });
    let (checks, writes): (Vec<_>, Vec<_>) =
        last.map(|(_, mutation)| mutation).partition(|it| it.op == MutationOp::CheckNotExists);
    let is_own = |key: &Key| model.get(key).is_some_and(|model| model.is_locked_by(txn));
    let must_stay_async =
        matches!(request.mode, CommitMode::Async { .. }) && request.min_commit_ts.is_zero();
    let relies_on_checks = !must_stay_async && checks.iter().any(|check| !is_own(&check.key));
    let mode = match &request.mode {
        CommitMode::Async { .. } if relies_on_checks => &CommitMode::TwoPhases,
        CommitMode::OnePhase if own.next().is_some() => &CommitMode::TwoPhases,
        CommitMode::Async { .. } if own.any(|lock| !lock.is_async) => &CommitMode::TwoPhases,
        mode => mode,
    };
    let mut changed = model.clone();
    let mut is_locked = false;
    for mutation in writes.into_iter().chain(checks) {
        let key = changed.entry(mutation.key.clone()).or_default();
        if key.is_locked_by(txn) {
            continue;
        }
        let is_rolled_back = key.rollbacks.contains_key(&txn);
        let newest = key.newest().filter(|&ts| ts > txn || is_rolled_back);
        if (key.lock.is_some() || newest.is_some())
            && let Some(commit_ts) = key.own_commit(txn)
        {
            return match request.mode {
                CommitMode::OnePhase => StepResult::Committed(commit_ts),
                _ => StepResult::Ok,
            };
        }
        if key.lock.is_some() {
            is_locked = true;
            continue;
        }
        if let Some(newest) = newest {
            return StepResult::Refused(if newest == txn { "rolled back" } else { "conflict" });
        }
        let (kind, value) = match &mutation.op {
            MutationOp::Insert(_) | MutationOp::CheckNotExists
                if key.read(Timestamp::MAX).is_some() =>
            {
                return StepResult::Refused("exists");
            }
            MutationOp::CheckNotExists if !must_stay_async => continue,
            MutationOp::Put(value) | MutationOp::Insert(value) => {
                (LockKind::Put, Some(value.clone()))
            }
            MutationOp::Delete => (LockKind::Delete, None),
            MutationOp::Lock | MutationOp::SharedLock | MutationOp::CheckNotExists => {
                (LockKind::Lock, None)
            }
        };
        if *mode == CommitMode::OnePhase {
            key.commits.insert(calculated, (txn, kind, value));
            continue;
        }
        let is_async = *mode != CommitMode::TwoPhases;
        key.lock = Some(ModelLock {
            start_ts: txn,
            kind,
            primary: request.primary.clone(),
            value,
            ttl_ms: request.lock_ttl_ms,
            min_commit_ts: if is_async { calculated } else { request.min_commit_ts },
            is_async,
        });
    }
    if is_locked {
        return StepResult::Refused("locked");
    }
    if must_stay_async && *mode == CommitMode::TwoPhases {
        return StepResult::Refused("abort");
    }
    *model = changed;
    if *mode == CommitMode::OnePhase { StepResult::Committed(calculated) } else { StepResult::Ok }
}

/// Commits the locked keys at the timestamp of those that are committed already, if there are any.
fn model_commit(
    model: &mut Model,
    keys: BTreeSet<Key>,
    txn: Timestamp,
    requested: Timestamp,
) -> StepResult {
    let commit =
        |model: &mut Model, ts| all_or_none(model, keys.clone(), |_, it| it.commit(txn, ts));
    let unlocked = keys.iter().filter_map(|key| model.get(key)).filter(|it| !it.is_locked_by(txn));
    let earlier = unlocked.filter_map(|it| it.own_commit(txn)).rfind(|ts| *ts != requested);
    match commit(&mut model.clone(), requested) {
        StepResult::Ok => commit(model, earlier.unwrap_or(requested)),
        refused => refused,
    }
}

/// Stops at the first key without a lock.
fn model_check_secondaries(model: &mut Model, txn: Timestamp, keys: &[usize]) -> StepResult {
    for position in keys {
        let model = model.entry(key(*position)).or_default();
        if model.is_locked_by(txn) {
            continue;
        }
        if let Some(commit_ts) = model.own_commit(txn) {
            return StepResult::Committed(commit_ts);
        }
        if !model.rollbacks.contains_key(&txn) {
            model.add_rollback(txn, true);
        }
        return StepResult::RolledBack;
    }
    StepResult::Alive
}

fn model_check_status(key: &mut ModelKey, request: &CheckStatus) -> StepResult {
    let txn = request.lock_ts;
    if let Some(lock) = key.lock.as_mut().filter(|lock| lock.start_ts == txn) {
        if lock.primary != request.primary {
            return StepResult::Refused("another primary");
        }
        if lock.is_async {
            return StepResult::Alive;
        }
        if request.current_ts == EXPIRED {
            key.lock = None;
            key.add_rollback(txn, true);
            return StepResult::RolledBack;
        }
        let min = lock.min_commit_ts;
        let caller = request.caller_start_ts;
        if !min.is_zero() && caller != Timestamp::MAX && caller >= min {
            lock.min_commit_ts = caller.next().max(request.current_ts);
        }
        return StepResult::Alive;
    }
    if let Some(commit_ts) = key.own_commit(txn) {
        return StepResult::Committed(commit_ts);
    }
    match key.rollbacks.get(&txn) {
        Some(true) => StepResult::RolledBack,
        Some(false) => StepResult::Refused("not found or rolled back"),
        None if request.rollback_if_not_exist => {
            key.add_rollback(txn, true);
            StepResult::RolledBack
        }
        None => StepResult::Refused("not found"),
    }
}

// --- the rules, in terms of the model -----------------------------------------------------------

fn error_name(error: &KeyError) -> &'static str {
    match error {
        KeyError::Locked(_) => "locked",
        KeyError::Conflict { reason: ConflictReason::SelfRolledBack, .. } => "rolled back",
        KeyError::Conflict { .. } => "conflict",
        KeyError::AlreadyExist { .. } => "exists",
        KeyError::CommitTsExpired { .. } => "expired",
        KeyError::TxnNotFound { .. } => "not found",
        KeyError::PrimaryMismatch(_) => "another primary",
        KeyError::TxnLockNotFound { .. } | KeyError::PessimisticLockLost { .. } => "no lock",
        KeyError::AssertionFailed { .. } => "assertion",
        KeyError::Deadlock(_) => "deadlock",
        KeyError::TooOld { .. } => "too old",
        KeyError::Abort(_) => "abort",
    }
}

fn result_of<T>(reply: Result<T, KeyError>, ok: impl FnOnce(T) -> StepResult) -> StepResult {
    reply.map_or_else(|error| StepResult::Refused(error_name(&error)), ok)
}

fn agree(model: &StepResult, rules: &StepResult) -> bool {
    match (model, rules) {
        (
            StepResult::Refused("not found or rolled back"),
            StepResult::Refused("not found") | StepResult::RolledBack,
        ) => true,
        _ => model == rules,
    }
}

/// Engine and model side by side.
struct World {
    engine: MemoryEngine,
    model: Model,
    equals_start_ts: bool,
}

type RulesResult = (WriteBatch, StepResult, Vec<EncodedKey>);

impl World {
    fn run_rules(&self, view: &dyn EngineSnapshot, step: &Step) -> RulesResult {
        match step {
            Step::Prewrite { max_ts, .. } => {
                let request = prewrite_of(step);
                let outcome = prewrite_with(view, &request, rules_of(&request, *max_ts)).unwrap();
                let result = match outcome.reply {
                    Ok(reply) if reply.one_pc_commit_ts.is_zero() => StepResult::Ok,
                    Ok(reply) => StepResult::Committed(reply.one_pc_commit_ts),
                    Err(errors) => {
                        let all_locked = errors.iter().all(|e| error_name(e) == "locked");
                        assert!(errors.len() == 1 || all_locked, "{errors:?}");
                        StepResult::Refused(error_name(&errors[0]))
                    }
                };
                (outcome.batch, result, request.keys())
            }
            Step::Commit { txn, keys } => {
                let request = Commit {
                    keys: keys.iter().copied().map(key).collect(),
                    start_ts: start_ts(*txn),
                    commit_ts: commit_ts(*txn, self.equals_start_ts),
                };
                let outcome = commit(view, &request).unwrap();
                (outcome.batch, result_of(outcome.reply, |_| StepResult::Ok), request.keys())
            }
            Step::Rollback { txn, keys } => {
                let request = Rollback {
                    keys: keys.iter().copied().map(key).collect(),
                    start_ts: start_ts(*txn),
                };
                let outcome = rollback(view, &request, Default::default()).unwrap();
                (outcome.batch, result_of(outcome.reply, |()| StepResult::Ok), request.keys())
            }
            Step::CheckStatus { .. } => {
                let request = check_status_of(step);
                let outcome = check_status(view, &request, Default::default()).unwrap();
                let result = result_of(outcome.reply, |status| match status {
                    TxnStatus::RolledBack { .. } => StepResult::RolledBack,
                    TxnStatus::Committed { commit_ts } => StepResult::Committed(commit_ts),
                    TxnStatus::Alive { .. } => StepResult::Alive,
                });
                (outcome.batch, result, request.keys())
            }
            Step::CheckSecondaries { txn, keys } => {
                let keys = keys.iter().copied().map(key).collect();
                let request = CheckSecondaries { keys, start_ts: start_ts(*txn) };
                let outcome = check_secondaries(view, &request, Default::default()).unwrap();
                let result = result_of(outcome.reply, |found| match found {
                    Secondaries::Locked(_) => StepResult::Alive,
                    Secondaries::Committed { commit_ts } => StepResult::Committed(commit_ts),
                    Secondaries::RolledBack => StepResult::RolledBack,
                });
                (outcome.batch, result, request.keys())
            }
            Step::Cleanup { txn, key: position, now } => {
                let request =
                    Cleanup { key: key(*position), start_ts: start_ts(*txn), current_ts: *now };
                let outcome = cleanup(view, &request, Default::default()).unwrap();
                let result = result_of(outcome.reply, |commit_ts| match commit_ts {
                    Some(commit_ts) => StepResult::Committed(commit_ts),
                    None => StepResult::RolledBack,
                });
                (outcome.batch, result, request.keys())
            }
            Step::ResolveRegion { txn, commits } => {
                let decisions = [(start_ts(*txn), self.decision(*txn, *commits))];
                let request = FindLocks { decisions: decisions.into(), range: KeyRange::ALL };
                let found = find_locks(view, &request).unwrap().unwrap();
                assert_eq!(found.remaining, None, "four keys are few");
                let outcome = resolve(view, &found.resolve, Default::default()).unwrap();
                let result = result_of(outcome.reply, |()| StepResult::Ok);
                (outcome.batch, result, found.resolve.keys())
            }
            Step::ResolveKeys { txn, keys, commits } => {
                let keys = keys.iter().copied().map(key);
                let request = Resolve::for_txn(start_ts(*txn), self.decision(*txn, *commits), keys);
                let outcome = resolve(view, &request, Default::default()).unwrap();
                (outcome.batch, result_of(outcome.reply, |()| StepResult::Ok), request.keys())
            }
            Step::Heartbeat { txn, key: position, ttl_ms } => {
                let request = Heartbeat {
                    primary: key(*position),
                    start_ts: start_ts(*txn),
                    advise_ttl_ms: *ttl_ms,
                    min_commit_ts: Timestamp::ZERO,
                };
                let outcome = heartbeat(view, &request).unwrap();
                (outcome.batch, result_of(outcome.reply, |_| StepResult::Ok), request.keys())
            }
        }
    }

    fn decision(&self, txn: u64, commits: bool) -> TxnDecision {
        if commits {
            TxnDecision::Committed(commit_ts(txn, self.equals_start_ts))
        } else {
            TxnDecision::RolledBack
        }
    }

    fn run_model(&mut self, step: &Step) -> StepResult {
        let equals_start_ts = self.equals_start_ts;
        let committed = |result| match result {
            StepResult::Committed(_) => StepResult::Refused("abort"),
            result => result,
        };
        match step {
            Step::Prewrite { max_ts, .. } => {
                model_prewrite(&mut self.model, &prewrite_of(step), *max_ts)
            }
            Step::CheckSecondaries { txn, keys } => {
                model_check_secondaries(&mut self.model, start_ts(*txn), keys)
            }
            Step::Commit { txn, keys } => {
                // In key order: the first error is returned.
                let keys: BTreeSet<Key> = keys.iter().copied().map(key).collect();
                model_commit(
                    &mut self.model,
                    keys,
                    start_ts(*txn),
                    commit_ts(*txn, equals_start_ts),
                )
            }
            Step::Rollback { txn, keys } => {
                let keys = keys.iter().copied().map(key);
                committed(all_or_none(&mut self.model, keys, |key, model| {
                    model.roll_back(key, start_ts(*txn), false)
                }))
            }
            Step::CheckStatus { key: position, .. } => {
                let model = self.model.entry(key(*position)).or_default();
                model_check_status(model, &check_status_of(step))
            }
            Step::Cleanup { txn, key: position, now } => {
                let model = self.model.entry(key(*position)).or_default();
                let is_async = model.lock.as_ref().is_some_and(|lock| lock.is_async);
                if model.is_locked_by(start_ts(*txn)) && (*now == ALIVE || is_async) {
                    return StepResult::Refused("locked");
                }
                match model.roll_back(&key(*position), start_ts(*txn), true) {
                    StepResult::Ok => StepResult::RolledBack,
                    result => result,
                }
            }
            Step::ResolveRegion { txn, commits } => {
                let txn_ts = start_ts(*txn);
                let locked = self.model.iter().filter(|(_, model)| model.is_locked_by(txn_ts));
                let keys: Vec<Key> = locked.map(|(key, _)| key.clone()).collect();
                self.resolve_model(*txn, keys, *commits)
            }
            Step::ResolveKeys { txn, keys, commits } => {
                self.resolve_model(*txn, keys.iter().copied().map(key).collect(), *commits)
            }
            Step::Heartbeat { txn, key: position, ttl_ms } => {
                let model = self.model.entry(key(*position)).or_default();
                match model.lock.as_mut() {
                    Some(lock) if lock.start_ts == start_ts(*txn) => {
                        lock.ttl_ms = lock.ttl_ms.max(*ttl_ms);
                        StepResult::Ok
                    }
                    _ => StepResult::Refused("not found"),
                }
            }
        }
    }

    fn resolve_model(&mut self, txn: u64, keys: Vec<Key>, commits: bool) -> StepResult {
        let equals_start_ts = self.equals_start_ts;
        let result = all_or_none(&mut self.model, keys, |key, model| {
            if commits {
                let follower = model.lock.as_ref().filter(|it| it.primary != *key || it.is_async);
                let least = follower.map_or(Timestamp::ZERO, |lock| lock.min_commit_ts);
                model.commit(start_ts(txn), commit_ts(txn, equals_start_ts).max(least))
            } else {
                model.roll_back(key, start_ts(txn), false)
            }
        });
        match result {
            StepResult::Committed(_) => StepResult::Refused("abort"),
            result => result,
        }
    }

    fn step(&mut self, step: &Step) -> StepResult {
        let (batch, result, latched) = self.run_rules(&*self.engine.snapshot(), step);
        let expected = self.run_model(step);
        assert!(agree(&expected, &result), "the model says {expected:?}, the rules {result:?}");
        if matches!(result, StepResult::Refused(_)) {
            assert!(batch.is_empty(), "a refusal writes nothing");
        }
        for op in batch.ops() {
            let (BatchOp::Put { cf, key, .. } | BatchOp::Delete { cf, key }) = op else {
                panic!("no rule deletes a range");
            };
            let size = if cf == Cf::Lock { key.len() } else { key.len() - 8 };
            let is_latched = latched.iter().any(|latch| latch.as_bytes() == &key[..size]);
            assert!(is_latched, "a write outside the latched keys");
        }
        self.engine.write(&batch).unwrap();

        // The repetition has the same result and changes nothing.
        let (repeated_batch, repeated_result, _) = self.run_rules(&*self.engine.snapshot(), step);
        assert_eq!(repeated_result, result, "the repeated step");
        assert!(repeated_batch.is_empty(), "the repeated step changes {repeated_batch:?}");
        result
    }

    fn check(&self) {
        let view = self.engine.snapshot();
        self.check_locks(&*view);
        for ts in [12, 30, 33, 50, 1_000, u64::MAX].map(Timestamp) {
            self.check_reads(&*view, ts);
        }
    }

    fn check_locks(&self, view: &dyn EngineSnapshot) {
        let request =
            ScanLock { max_version: Timestamp::MAX, limit: usize::MAX, ..Default::default() };
        let locks = scan_lock(view, &request, &KeyRange::ALL).unwrap().into_iter();
        let found: Vec<_> = locks
            .map(|lock| (lock.key, lock.start_ts, lock.kind, lock.min_commit_ts, lock.ttl_ms))
            .collect();
        let expected: Vec<_> = self
            .model
            .iter()
            .filter_map(|(key, model)| Some((key, model.lock.as_ref()?)))
            .map(|(key, lock)| {
                (key.clone(), lock.start_ts, lock.kind, lock.min_commit_ts, lock.ttl_ms)
            })
            .collect();
        assert_eq!(found, expected, "locks");
    }

    fn check_reads(&self, view: &dyn EngineSnapshot, ts: Timestamp) {
        let mut expected = Vec::new();
        for position in 0..KEYS {
            let key = key(position);
            let model = self.model.get(&key).cloned().unwrap_or_default();
            let read_result =
                if model.blocks(&key, ts) { Some(Err(())) } else { model.read(ts).map(Ok) };
            let request = Get { key: key.clone(), version: ts };
            let found = match get(view, &request, &ReadRules::default()).unwrap() {
                Ok(value) => value.map(Ok),
                Err(KeyError::Locked(_)) => Some(Err(())),
                Err(error) => panic!("{error}"),
            };
            assert_eq!(found, read_result, "get {} at {ts:?}", key.escaped());
            expected.extend(read_result.map(|read_result| (key, read_result)));
        }
        for order in [Order::Forward, Order::Reverse] {
            let request = Scan { order, limit: usize::MAX, version: ts, ..Scan::default() };
            let pairs = scan(view, &request, &KeyRange::ALL, &ReadRules::default())
                .unwrap()
                .unwrap()
                .into_iter();
            let found: Vec<_> = pairs
                .map(|pair| match pair {
                    Pair::Value { key, value, .. } => (key, Ok(value)),
                    Pair::Locked(lock) => (lock.key, Err(())),
                })
                .collect();
            assert_eq!(found, expected, "scan {order:?} at {ts:?}");
            stream::assert_stream_agrees(view, &request, &ReadRules::default());
            expected.reverse();
        }
    }
}

fn prewrite_of(step: &Step) -> Prewrite {
    let Step::Prewrite { txn, ops, sets_min_commit_ts, mode, .. } = step else {
        panic!("not a prewrite");
    };
    let mutation = |&(position, op): &(usize, u8)| {
        let key = key(position);
        let op = match op {
            0 | 1 => MutationOp::Put(value(*txn, &key)),
            2 => MutationOp::Delete,
            3 => MutationOp::Lock,
            4 => MutationOp::Insert(value(*txn, &key)),
            _ => MutationOp::CheckNotExists,
        };
        Mutation { key, op, assertion: Assertion::None }
    };
    Prewrite {
        mutations: ops.iter().map(mutation).collect(),
        primary: primary(*txn),
        start_ts: start_ts(*txn),
        lock_ttl_ms: 3_000,
        txn_size: 3,
        min_commit_ts: if *sets_min_commit_ts { start_ts(*txn).next() } else { Timestamp::ZERO },
        mode: mode.clone(),
        ..Prewrite::default()
    }
}

fn check_status_of(step: &Step) -> CheckStatus {
    let Step::CheckStatus { txn, key: position, now, caller, rolls_back } = step else {
        panic!("not a status check");
    };
    CheckStatus {
        primary: key(*position),
        lock_ts: start_ts(*txn),
        caller_start_ts: *caller,
        current_ts: *now,
        rollback_if_not_exist: *rolls_back,
        verify_is_primary: true,
        ..CheckStatus::default()
    }
}

/// Covers 4B-latch-cover for the transaction rules.
#[test]
fn every_interleaving_agrees_with_the_model() {
    let counts = RefCell::new(BTreeMap::<String, usize>::new());
    let config = Config { cases: 1_500, failure_persistence: None, ..Config::default() };
    let result = TestRunner::new(config).run(&steps(), |(equals_start_ts, steps)| {
        let mut world = World { engine: MemoryEngine::new(), model: Model::new(), equals_start_ts };
        for step in &steps {
            let result = world.step(step);
            world.check();
            let name = format!("{step:?}");
            let name = name.split(' ').next().unwrap_or_default();
            let result = match result {
                StepResult::Committed(_) => "Committed".into(),
                result => format!("{result:?}"),
            };
            *counts.borrow_mut().entry(format!("{name} {result}")).or_default() += 1;
        }
        Ok(())
    });
    if let Err(error) = result {
        panic!("{error}");
    }
    // The test is only meaningful if all important results occur.
    let counts = counts.into_inner();
    for result in [
        "Prewrite Ok",
        "Prewrite Committed",
        "CheckSecondaries Alive",
        "CheckSecondaries Committed",
        "CheckSecondaries RolledBack",
        "Prewrite Refused(\"locked\")",
        "Prewrite Refused(\"conflict\")",
        "Prewrite Refused(\"rolled back\")",
        "Prewrite Refused(\"exists\")",
        "Commit Ok",
        "Commit Refused(\"no lock\")",
        "Commit Refused(\"expired\")",
        "Rollback Ok",
        "Rollback Refused(\"abort\")",
        "CheckStatus RolledBack",
        "CheckStatus Committed",
        "CheckStatus Alive",
        "CheckStatus Refused(\"another primary\")",
        "CheckStatus Refused(\"not found\")",
        "Cleanup RolledBack",
        "Cleanup Committed",
        "Cleanup Refused(\"locked\")",
        "ResolveRegion Ok",
        "ResolveKeys Ok",
        "ResolveKeys Refused(\"no lock\")",
        "Heartbeat Ok",
    ] {
        let count = counts.get(result).copied().unwrap_or_default();
        assert!(count >= 5, "{result} came up {count} times only: {counts:#?}");
    }
}
