//! Model checking of two transactions on two keys, over all interleavings.
//!
//! Each transaction reads both keys and writes both, incremented by one. Requests to stores are
//! messages, which may be duplicated or delayed, or lose their response, and one client may crash
//! at any moment. A client that meets a lock checks its transaction, and may find it expired at any
//! time. The stores run the transaction functions of the product; the clients follow the protocol
//! of the client library. A large transaction first writes a wrong value and then the right one.
//! Every reachable state is visited once, and in each of them
//!
//! - a read of both keys returns equal values
//! - no transaction is committed on one key and rolled back on the other, or committed at two
//!   timestamps
//! - a client with the result "committed" finds its writes, and one with "aborted" finds none
//! - no write is lost: the values count the committed transactions
//!
//! States are compared by a 64-bit hash. `KIVA_ASTRAY=2` allows two lost or duplicated messages
//! instead of one, and visits four times as many states.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::error::{KeyError, LockInfo};
use kiva_base::{Key, Timestamp, map};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, EngineSnapshot, Op as Change, WriteBatch};
use kiva_txn::reader::{MvccReader, OwnRecord};
use kiva_txn::{
    CheckSecondaries, CheckStatus, Commit, CommitMode, Get, Mutation, MutationOp, Outcome,
    Prewrite, ReadRules, Resolve, Rollback, Secondaries, StatusAction, TxnDecision, TxnStatus,
};

/// Keys of the model. The first is the primary of the first transaction, the second of the second.
const KEYS: [&str; 2] = ["a", "b"];
/// Timestamp at which every lock has expired.
const ALL_EXPIRED: Timestamp = Timestamp::new(1 << 40, 0);
/// Number of generations of a large transaction.
const GENERATIONS: u8 = 2;

fn key(position: usize) -> Key {
    Key::from(KEYS[position])
}

/// Pairs of all stores, in order.
type StoredPairs = Vec<(Cf, Vec<u8>, Vec<u8>)>;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct State {
    pairs: StoredPairs,
    /// Max-ts of each key's store.
    max_ts: [Timestamp; 2],
    /// Number of timestamps handed out by the scheduler.
    clock: u64,
    clients: [Client; 2],
    network: Vec<Message>,
    /// Number of messages that may still be lost or duplicated.
    fault_budget: u8,
    /// Number of clients that may still crash.
    crashes: u8,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Client {
    start_ts: Timestamp,
    values_read: [Option<u8>; 2],
    /// Transactions whose locks the client may ignore.
    resolved_locks: Vec<Timestamp>,
    /// Set if a response may have been lost.
    may_have_lost_reply: bool,
    stage: Stage,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Reading,
    /// Met a lock on a key, and checks the primary of its transaction.
    CheckingStatus(MetLock),
    /// Checks the secondary key of an expired async commit.
    CheckingSecondaries(MetLock, Timestamp),
    /// Resolves the locks of a transaction on the remaining keys.
    Resolving(Timestamp, Option<Timestamp>, Vec<usize>),
    /// Waits for the responses to its prewrites.
    Prewriting([Option<Timestamp>; 2]),
    /// Waits for the commit of its primary.
    Committing,
    Finished(TxnResult),
    Crashed,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct MetLock {
    start_ts: Timestamp,
    primary: usize,
    at: usize,
    /// Set if one of its locks is a two-phase lock, so the primary decides.
    is_forced: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum TxnResult {
    Committed(Timestamp),
    Aborted,
    Unknown,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct Message {
    from: usize,
    request: Request,
    /// Set if no client waits for the response.
    is_reply_lost: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Request {
    /// Prewrite of one key, or of both, with the generation of a large transaction.
    Prewrite(Option<usize>, u8),
    Commit(usize, Timestamp),
    Rollback(usize),
}

/// Commit protocol of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    TwoPhases,
    Async,
    OnePhase,
    Large,
}

/// Event in the trace of a failure.
#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "they are printed")]
enum Step {
    Nothing,
    Client { number: usize, finds_expired: bool },
    ResolvesLock { number: usize, key_index: usize },
    Crashes { number: usize },
    Delivered(Message),
    Duplicated(Message),
    ReplyLost(Message),
}

struct Model {
    modes: [Mode; 2],
}

type Next = Vec<(Step, State)>;

impl State {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        let engine = MemoryEngine::new();
        let mut batch = WriteBatch::new();
        for (cf, key, value) in &self.pairs {
            batch.put(*cf, key, value);
        }
        engine.write(&batch).expect("memory can be written");
        engine.snapshot()
    }

    fn apply(&mut self, batch: &WriteBatch) {
        for change in batch.ops() {
            let (cf, key, value) = match change {
                Change::Put { cf, key, value } => (cf, key, Some(value)),
                Change::Delete { cf, key } => (cf, key, None),
                other => panic!("{other:?} is not from a transaction"),
            };
            let found = self.pairs.binary_search_by(|row| (row.0, &row.1[..]).cmp(&(cf, key)));
            match (found, value) {
                (Ok(position), Some(value)) => self.pairs[position].2 = value.to_vec(),
                (Ok(position), None) => drop(self.pairs.remove(position)),
                (Err(position), Some(value)) => {
                    self.pairs.insert(position, (cf, key.to_vec(), value.to_vec()));
                }
                (Err(_), None) => {}
            }
        }
    }

    fn apply_outcome<T>(&mut self, outcome: Result<Outcome<T>, kiva_txn::TxnError>) -> T {
        let outcome = outcome.expect("records are valid");
        self.apply(&outcome.batch);
        outcome.reply
    }

    fn now(&self) -> Timestamp {
        Timestamp::new(self.clock, 0)
    }

    fn next_timestamp(&mut self) -> Timestamp {
        self.clock += 1;
        self.now()
    }

    fn send(&mut self, from: usize, request: Request) {
        self.network.push(Message { from, request, is_reply_lost: false });
        self.network.sort_unstable();
    }
}

impl Model {
    /// Returns the store of a key. With 1PC both keys are on one store.
    fn store_of(&self, key: usize) -> usize {
        if self.modes.contains(&Mode::OnePhase) { 0 } else { key }
    }

    fn next(&self, state: &State) -> Result<Next, String> {
        let mut next = Vec::new();
        for number in 0..2 {
            if matches!(state.clients[number].stage, Stage::Finished(_) | Stage::Crashed) {
                continue;
            }
            if state.crashes > 0 && state.clients[number].stage != Stage::Idle {
                let mut crashed = state.clone();
                crashed.crashes -= 1;
                crashed.clients[number].stage = Stage::Crashed;
                next.push((Step::Crashes { number }, crashed));
            }
            self.step_client(state, number, &mut next)?;
        }
        for (position, &message) in state.network.iter().enumerate() {
            let deliver = |client_waits: bool, is_repeated: bool| {
                let mut next = state.clone();
                next.network.remove(position);
                if is_repeated {
                    next.fault_budget -= 1;
                    next.clients[message.from].may_have_lost_reply = true;
                    next.network.push(Message { is_reply_lost: client_waits, ..message });
                    next.network.sort_unstable();
                }
                self.deliver(&mut next, message, client_waits && !message.is_reply_lost);
                next
            };
            next.push((Step::Delivered(message), deliver(true, false)));
            if state.fault_budget > 0 && !message.is_reply_lost {
                next.push((Step::Duplicated(message), deliver(true, true)));
                next.push((Step::ReplyLost(message), deliver(false, true)));
            }
        }
        Ok(next)
    }

    /// Adds the next states that a client reaches by itself.
    fn step_client(&self, state: &State, number: usize, next: &mut Next) -> Result<(), String> {
        let client = &state.clients[number];
        let mut next_state = state.clone();
        let step = Step::Client { number, finds_expired: false };
        match &client.stage {
            Stage::Idle => {
                next_state.clients[number].start_ts = next_state.next_timestamp();
                next_state.clients[number].stage = Stage::Reading;
                next.push((step, next_state));
            }
            Stage::Reading => {
                self.read(&mut next_state, number)?;
                next.push((step, next_state));
            }
            Stage::CheckingStatus(met_lock) => {
                if !met_lock.is_forced {
                    check_txn(&mut next_state, number, *met_lock, false);
                    next.push((step, next_state));
                }
                let mut next_state = state.clone();
                check_txn(&mut next_state, number, *met_lock, true);
                next.push((Step::Client { number, finds_expired: true }, next_state));
            }
            Stage::CheckingSecondaries(met_lock, min_commit_ts) => {
                check_other_key(&mut next_state, number, *met_lock, *min_commit_ts);
                next.push((step, next_state));
            }
            Stage::Resolving(start_ts, commit_ts, remaining_keys) => {
                for &key_index in remaining_keys {
                    let mut next_state = state.clone();
                    let decision =
                        commit_ts.map_or(TxnDecision::RolledBack, TxnDecision::Committed);
                    let request = Resolve::for_txn(*start_ts, decision, [key(key_index)]);
                    // The lock may be resolved already.
                    let _ = next_state.apply_outcome(kiva_txn::resolve(
                        &*state.snapshot(),
                        &request,
                        Default::default(),
                    ));
                    let remaining_keys: Vec<_> =
                        remaining_keys.iter().copied().filter(|it| *it != key_index).collect();
                    next_state.clients[number].stage = if remaining_keys.is_empty() {
                        Stage::Reading
                    } else {
                        Stage::Resolving(*start_ts, *commit_ts, remaining_keys)
                    };
                    next.push((Step::ResolvesLock { number, key_index }, next_state));
                }
            }
            Stage::Prewriting(_) | Stage::Committing | Stage::Finished(_) | Stage::Crashed => {}
        }
        Ok(())
    }

    fn read(&self, state: &mut State, number: usize) -> Result<(), String> {
        let client = &state.clients[number];
        let at = client
            .values_read
            .iter()
            .position(Option::is_none)
            .expect("a reading client has a key left");
        let rules = ReadRules {
            resolved_locks: client.resolved_locks.iter().copied().collect(),
            ..ReadRules::default()
        };
        let version = client.start_ts;
        let store = self.store_of(at);
        state.max_ts[store] = state.max_ts[store].max(version);
        let get = Get { key: key(at), version };
        let found = kiva_txn::get(&*state.snapshot(), &get, &rules).expect("records are valid");
        let client = &mut state.clients[number];
        match found {
            Ok(value) => client.values_read[at] = Some(value.map_or(0, |value| value[0])),
            Err(KeyError::Locked(lock)) => {
                client.stage = Stage::CheckingStatus(met_lock(&lock, at));
                return Ok(());
            }
            Err(error) => return Err(format!("a read is refused: {error}")),
        }
        if let [Some(one), Some(other)] = client.values_read {
            if one != other {
                return Err(format!("client {number} sees {one} and {other}"));
            }
            client.stage = Stage::Prewriting([None; 2]);
            client.resolved_locks.clear();
            match self.modes[number] {
                Mode::OnePhase => state.send(number, Request::Prewrite(None, 1)),
                _ => {
                    for at in 0..2 {
                        state.send(number, Request::Prewrite(Some(at), 1));
                    }
                }
            }
        }
        Ok(())
    }

    /// Executes a message on its store, and handles the response if a client waits for it.
    fn deliver(&self, state: &mut State, message: Message, client_waits: bool) {
        let Message { from: number, request, .. } = message;
        let view = state.snapshot();
        let start_ts = state.clients[number].start_ts;
        let primary = number;
        match request {
            Request::Prewrite(key_index, generation) => {
                let read = state.clients[number].values_read[0].expect("it has read");
                let is_final_generation =
                    self.modes[number] != Mode::Large || generation == GENERATIONS;
                let value = if is_final_generation { read + 1 } else { u8::MAX };
                let all = match key_index {
                    Some(one) => vec![one],
                    None => vec![0, 1],
                };
                let request = Prewrite {
                    mutations: (all.iter())
                        .map(|&at| Mutation {
                            key: key(at),
                            op: MutationOp::Put(Bytes::from(vec![value])),
                            assertion: Default::default(),
                        })
                        .collect(),
                    primary: key(primary),
                    start_ts,
                    lock_ttl_ms: 1_000,
                    txn_size: 2,
                    min_commit_ts: start_ts.next(),
                    mode: match self.modes[number] {
                        Mode::TwoPhases => CommitMode::TwoPhases,
                        Mode::Async => CommitMode::Async { secondaries: vec![key(1 - primary)] },
                        Mode::OnePhase => CommitMode::OnePhase,
                        Mode::Large => CommitMode::Large {
                            generation: NonZeroU64::new(generation.into()).expect("from 1 on"),
                        },
                    },
                    ..Prewrite::default()
                };
                let max_ts = state.max_ts[self.store_of(all[0])];
                let reply = state.apply_outcome(kiva_txn::prewrite(&*view, &request, max_ts));
                let is_waiting = matches!(state.clients[number].stage, Stage::Prewriting(_));
                if client_waits && is_waiting {
                    let reply = reply.map(|it| it.min_commit_ts.max(it.one_pc_commit_ts));
                    self.on_prewritten(state, number, (&all, generation), reply);
                }
            }
            Request::Commit(key_index, commit_ts) => {
                let request = Commit { keys: vec![key(key_index)], start_ts, commit_ts };
                let reply = state.apply_outcome(kiva_txn::commit(&*view, &request));
                if client_waits && state.clients[number].stage == Stage::Committing {
                    on_committed(state, number, reply);
                }
            }
            Request::Rollback(key_index) => {
                let request = Rollback { keys: vec![key(key_index)], start_ts };
                // Fails if the transaction is committed. The state checks notice a wrong result.
                let _ =
                    state.apply_outcome(kiva_txn::rollback(&*view, &request, Default::default()));
            }
        }
    }

    fn on_prewritten(
        &self,
        state: &mut State,
        number: usize,
        (keys, generation): (&[usize], u8),
        reply: Result<Timestamp, Vec<KeyError>>,
    ) {
        let client = &mut state.clients[number];
        let Stage::Prewriting(answers) = &mut client.stage else { return };
        let commit_ts = match reply {
            Ok(commit_ts) => commit_ts,
            Err(errors) => {
                // A conflict is permanent. A lock may disappear, and then a delayed prewrite locks
                // the key.
                let is_final = errors.iter().all(|it| matches!(it, KeyError::Conflict { .. }));
                let primary_decides = matches!(self.modes[number], Mode::TwoPhases | Mode::Large);
                let is_certain = primary_decides || !client.may_have_lost_reply || is_final;
                client.stage = Stage::Finished(if is_certain {
                    TxnResult::Aborted
                } else {
                    TxnResult::Unknown
                });
                for at in 0..2 {
                    state.send(number, Request::Rollback(at));
                }
                return;
            }
        };
        for &at in keys.iter() {
            answers[at] = Some(commit_ts);
        }
        let [Some(one), Some(other)] = *answers else { return };
        if self.modes[number] == Mode::Large && generation < GENERATIONS {
            *answers = [None; 2];
            for at in 0..2 {
                state.send(number, Request::Prewrite(Some(at), generation + 1));
            }
            return;
        }
        if one.is_zero() || other.is_zero() {
            client.stage = Stage::Committing;
            let commit_ts = state.next_timestamp();
            state.send(number, Request::Commit(number, commit_ts));
            return;
        }
        let commit_ts = one.max(other);
        client.stage = Stage::Finished(TxnResult::Committed(commit_ts));
        if self.modes[number] == Mode::Async {
            for at in 0..2 {
                state.send(number, Request::Commit(at, commit_ts));
            }
        }
    }

    /// Checks the invariants of a state.
    fn check(&self, state: &State) -> Result<(), String> {
        let view = state.snapshot();
        let reader = MvccReader::new(&*view);
        for (number, client) in state.clients.iter().enumerate() {
            let start_ts = client.start_ts;
            if start_ts.is_zero() {
                continue;
            }
            let found = [0, 1].map(|at| {
                let encoded_key = key(at).encode();
                let record = reader.own_record(&encoded_key, start_ts).expect("records are valid");
                let lock = reader.own_lock(&encoded_key, start_ts).expect("records are valid");
                (record, lock.is_some())
            });
            let violation = |what: &str| Err(format!("{what}: client {number}, {found:?}"));
            match [&found[0].0, &found[1].0] {
                [
                    OwnRecord::Committed { commit_ts: one },
                    OwnRecord::Committed { commit_ts: other },
                ] if one != other => {
                    return violation("it is committed at two timestamps");
                }
                [OwnRecord::Committed { .. }, OwnRecord::RolledBack]
                | [OwnRecord::RolledBack, OwnRecord::Committed { .. }] => {
                    return violation("it is committed and rolled back");
                }
                _ => {}
            }
            for (record, is_locked) in &found {
                match (&client.stage, record) {
                    (
                        Stage::Finished(TxnResult::Committed(reported)),
                        OwnRecord::Committed { commit_ts },
                    ) if reported != commit_ts => {
                        return violation("the client was told another commit timestamp");
                    }
                    (Stage::Finished(TxnResult::Committed(_)), OwnRecord::Committed { .. }) => {}
                    (Stage::Finished(TxnResult::Committed(_)), _) if !is_locked => {
                        return violation("the client was told that it is committed");
                    }
                    (Stage::Finished(TxnResult::Aborted), OwnRecord::Committed { .. }) => {
                        return violation("the client was told that it is not committed");
                    }
                    _ => {}
                }
            }
        }
        for name in KEYS {
            let mut records = reader.records(&Key::from(name).encode(), Timestamp::MAX);
            let mut newer = None;
            while let Some((_, write)) = records.next().expect("records are valid") {
                let Some(value) = write.short_value.map(|value| value[0]) else { continue };
                if newer.is_some_and(|newer| newer != value + 1) {
                    return Err(format!("a write of {name} is lost"));
                }
                newer = Some(value);
            }
        }
        Ok(())
    }

    /// Visits every state. Returns their number, or the trace of a failure.
    fn explore(&self) -> Result<usize, String> {
        let start = State {
            pairs: StoredPairs::new(),
            max_ts: [Timestamp::ZERO; 2],
            clock: 0,
            clients: Default::default(),
            network: Vec::new(),
            fault_budget: fault_budget(),
            crashes: 1,
        };
        let mut visited = map::with_seed::<u64, ()>(0);
        visited.insert(hash(&start), ());
        // Previous state and event of each state.
        let mut parents = vec![(0, Step::Nothing)];
        let mut unexplored = vec![(0, start)];
        let trace = |parents: &[(usize, Step)], mut at: usize, last: Step, violation: String| {
            let mut steps = vec![format!("{last:?}")];
            while at > 0 {
                steps.push(format!("{:?}", parents[at].1));
                at = parents[at].0;
            }
            steps.reverse();
            format!("{violation}\n  {}", steps.join("\n  "))
        };
        while let Some((number, state)) = unexplored.pop() {
            let next = self.next(&state);
            let next =
                next.map_err(|violation| trace(&parents, number, Step::Nothing, violation))?;
            for (step, next) in next {
                if visited.insert(hash(&next), ()).is_some() {
                    continue;
                }
                self.check(&next).map_err(|violation| trace(&parents, number, step, violation))?;
                parents.push((number, step));
                unexplored.push((parents.len() - 1, next));
            }
        }
        Ok(parents.len())
    }
}

fn fault_budget() -> u8 {
    let configured = std::env::var("KIVA_ASTRAY").ok();
    configured.and_then(|count| count.parse().ok()).unwrap_or(1)
}

fn hash(state: &State) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}

fn met_lock(lock: &LockInfo, at: usize) -> MetLock {
    let primary = usize::from(lock.primary == key(1));
    MetLock { start_ts: lock.start_ts, primary, at, is_forced: false }
}

/// Checks the transaction of a blocking lock.
fn check_txn(state: &mut State, number: usize, met_lock: MetLock, is_expired: bool) {
    let check = CheckStatus {
        primary: key(met_lock.primary),
        lock_ts: met_lock.start_ts,
        caller_start_ts: state.clients[number].start_ts,
        current_ts: if is_expired { ALL_EXPIRED } else { state.now() },
        rollback_if_not_exist: is_expired,
        force_sync_commit: met_lock.is_forced,
        resolving_pessimistic_lock: false,
        verify_is_primary: true,
    };
    let view = state.snapshot();
    let status = state.apply_outcome(kiva_txn::check_status(&*view, &check, Default::default()));
    let client = &mut state.clients[number];
    client.stage = match status {
        Ok(TxnStatus::Committed { commit_ts }) => {
            Stage::Resolving(met_lock.start_ts, Some(commit_ts), vec![met_lock.at])
        }
        Ok(TxnStatus::RolledBack { .. }) => {
            Stage::Resolving(met_lock.start_ts, None, vec![met_lock.at])
        }
        Ok(TxnStatus::Alive { lock, .. }) if lock.use_async_commit && is_expired => {
            Stage::CheckingSecondaries(met_lock, lock.min_commit_ts)
        }
        Ok(TxnStatus::Alive { lock, action }) => {
            if action == StatusAction::MinCommitTsPushed && !lock.use_async_commit {
                client.resolved_locks.push(met_lock.start_ts);
            }
            Stage::Reading
        }
        // Not decided yet.
        Err(_) => Stage::Reading,
    };
}

/// Checks the secondary key of an async commit.
fn check_other_key(state: &mut State, number: usize, met_lock: MetLock, min_commit_ts: Timestamp) {
    let request =
        CheckSecondaries { keys: vec![key(1 - met_lock.primary)], start_ts: met_lock.start_ts };
    let view = state.snapshot();
    let found =
        state.apply_outcome(kiva_txn::check_secondaries(&*view, &request, Default::default()));
    let resolving = |end| Stage::Resolving(met_lock.start_ts, end, vec![0, 1]);
    state.clients[number].stage = match found.expect("the check is never refused") {
        Secondaries::Committed { commit_ts } => resolving(Some(commit_ts)),
        Secondaries::RolledBack => resolving(None),
        Secondaries::Locked(locks) if locks.iter().all(|lock| lock.use_async_commit) => {
            resolving(locks.iter().map(|lock| lock.min_commit_ts).chain([min_commit_ts]).max())
        }
        Secondaries::Locked(_) => Stage::CheckingStatus(MetLock { is_forced: true, ..met_lock }),
    };
}

/// Handles the response to the commit of the primary.
fn on_committed(state: &mut State, number: usize, reply: Result<Timestamp, KeyError>) {
    let reported = match reply {
        Ok(commit_ts) => {
            state.send(number, Request::Commit(1 - number, commit_ts));
            TxnResult::Committed(commit_ts)
        }
        Err(KeyError::CommitTsExpired { .. }) => {
            let commit_ts = state.next_timestamp();
            state.send(number, Request::Commit(number, commit_ts));
            return;
        }
        Err(KeyError::TxnLockNotFound { .. }) => TxnResult::Aborted,
        Err(_) => TxnResult::Unknown,
    };
    state.clients[number].stage = Stage::Finished(reported);
}

const MODES: [[Mode; 2]; 7] = [
    [Mode::TwoPhases, Mode::TwoPhases],
    [Mode::TwoPhases, Mode::Async],
    [Mode::Async, Mode::Async],
    [Mode::OnePhase, Mode::TwoPhases],
    [Mode::OnePhase, Mode::Async],
    [Mode::OnePhase, Mode::OnePhase],
    [Mode::Large, Mode::TwoPhases],
];

#[test]
fn no_interleaving_violates_an_invariant() {
    for modes in MODES {
        match (Model { modes }).explore() {
            Ok(states) => println!("{modes:?}: {states} states"),
            Err(trace) => panic!("{modes:?}: {trace}"),
        }
    }
}

/// Each seeded bug must violate an invariant.
#[test]
#[ignore = "needs an optimised build with debug assertions: the profile sim"]
fn every_seeded_bug_violates_an_invariant() {
    use kiva_base::flaw::SeededFlaws;
    use kiva_txn::flaw::{TxnFlaw, plant};
    // The other bugs concern pessimistic locks, garbage collection, splits, or the executor. The
    // simulated bank finds them.
    let flaws = [
        TxnFlaw::PrewriteAfterRollback,
        TxnFlaw::PrewriteIgnoresConflict,
        TxnFlaw::ReadIgnoresLock,
        TxnFlaw::CommitBelowMinCommitTs,
        TxnFlaw::PushedMinCommitTsNotSaved,
        TxnFlaw::CheckedSecondaryNotRolledBack,
        TxnFlaw::AsyncCommitExpiresOnPrimary,
        TxnFlaw::CommitTsIgnoresMaxTs,
    ];
    let mut missed = Vec::new();
    for flaw in flaws {
        plant(SeededFlaws::seeded_with(flaw));
        match MODES.iter().find_map(|&modes| (Model { modes }).explore().err()) {
            Some(trace) => println!("{flaw:?}: {trace}"),
            None => missed.push(flaw),
        }
    }
    plant(SeededFlaws::NONE);
    assert!(missed.is_empty(), "no violation found for {missed:?}");
}
