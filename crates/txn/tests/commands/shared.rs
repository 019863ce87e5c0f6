//! Shared locks, compared with a model that only knows the holders of the key. Transactions lock
//! the key exclusively or shared, prewrite it, and end by themselves or are resolved.

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::error::{Assertion, KeyError, LockKind};
use kiva_base::{Key, KeyRange, Timestamp};
use kiva_engine::Engine;
use kiva_engine::memory::MemoryEngine;
use kiva_txn::outcome::KeyResult;
use kiva_txn::*;
use proptest::prelude::*;

/// Next step of a transaction, if it is possible.
#[derive(Debug, Clone)]
enum Step {
    Lock {
        txn: u64,
        is_shared: bool,
    },
    Unlock {
        txn: u64,
    },
    Prewrite {
        txn: u64,
    },
    Commit {
        txn: u64,
    },
    RollBack {
        txn: u64,
    },
    /// Resolves several transactions at once and commits the even ones.
    Resolve {
        txns: BTreeSet<u64>,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let txn = || 1..=6_u64;
    prop_oneof![
        4 => (txn(), prop::bool::weighted(0.8))
            .prop_map(|(txn, is_shared)| Step::Lock { txn, is_shared }),
        1 => txn().prop_map(|txn| Step::Unlock { txn }),
        3 => txn().prop_map(|txn| Step::Prewrite { txn }),
        1 => txn().prop_map(|txn| Step::Commit { txn }),
        1 => txn().prop_map(|txn| Step::RollBack { txn }),
        1 => prop::collection::btree_set(txn(), 1..4).prop_map(|txns| Step::Resolve { txns }),
    ]
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Holder {
    is_shared: bool,
    is_prewritten: bool,
}

#[derive(Default)]
struct World {
    engine: MemoryEngine,
    holders: BTreeMap<u64, Holder>,
    /// Ended transactions; true if committed.
    ended: BTreeMap<u64, bool>,
    clock: u64,
}

fn key() -> Key {
    Key::from("k")
}

impl World {
    fn apply<T>(&self, outcome: Result<Outcome<T>, TxnError>) -> T {
        let Outcome { batch, reply } = outcome.expect("records are valid");
        self.engine.write(&batch).expect("memory can be written");
        reply
    }

    fn now(&mut self) -> Timestamp {
        self.clock += 10;
        Timestamp(100 + self.clock)
    }

    fn run_step(&mut self, step: Step) {
        let view = self.engine.snapshot();
        let now = self.now();
        match step {
            Step::Lock { txn, is_shared } => {
                let request = PessimisticLock {
                    keys: vec![(key(), Assertion::None)],
                    primary: Key::from("p"),
                    start_ts: Timestamp(txn),
                    ttl_ms: 3_000,
                    for_update_ts: now,
                    is_shared,
                    ..PessimisticLock::default()
                };
                let locked = self.apply(pessimistic_lock(&*view, &request, 100));
                self.check_locked(txn, is_shared, locked);
            }
            Step::Unlock { txn } => {
                let keys = vec![key()];
                let start_ts = Timestamp(txn);
                let request = PessimisticRollback { keys, start_ts, for_update_ts: now };
                self.apply(pessimistic_rollback(&*view, &request))
                    .expect("a pessimistic rollback is never refused");
                self.holders.retain(|holder, it| *holder != txn || it.is_prewritten);
            }
            Step::Prewrite { txn } => {
                let Some(own) = self.holders.get_mut(&txn) else { return };
                own.is_prewritten = true;
                let op = if own.is_shared { MutationOp::SharedLock } else { MutationOp::Lock };
                let request = Prewrite {
                    mutations: vec![Mutation { key: key(), op, assertion: Assertion::None }],
                    primary: Key::from("p"),
                    start_ts: Timestamp(txn),
                    lock_ttl_ms: 3_000,
                    txn_size: 1,
                    for_update_ts: now,
                    pessimistic_actions: vec![PessimisticAction::PessimisticCheck],
                    ..Prewrite::default()
                };
                self.apply(prewrite(&*view, &request, now)).expect("the lock is held");
            }
            Step::Commit { txn } => {
                if self.holders.get(&txn).is_some_and(|own| own.is_prewritten) {
                    let keys = vec![key()];
                    let start_ts = Timestamp(txn);
                    let request = Commit { keys, start_ts, commit_ts: now };
                    self.apply(commit(&*view, &request)).expect("the lock is held");
                    self.end(txn, true);
                }
            }
            Step::RollBack { txn } => {
                let request = Rollback { keys: vec![key()], start_ts: Timestamp(txn) };
                let is_committed =
                    self.apply(rollback(&*view, &request, Default::default())).is_err();
                assert_eq!(is_committed, self.ended.get(&txn) == Some(&true));
                self.end(txn, is_committed);
            }
            Step::Resolve { txns } => self.resolve(txns),
        }
    }

    fn check_locked(&mut self, txn: u64, is_shared: bool, locked: KeyResult<Vec<LockedKey>>) {
        let others: Vec<_> = self.holders.keys().filter(|it| **it != txn).copied().collect();
        let own = self.holders.get(&txn).copied();
        let is_free = others.is_empty()
            || is_shared && others.iter().all(|other| self.holders[other].is_shared);
        match locked {
            Ok(_) => {
                assert!(is_free, "{txn} holds the lock beside {others:?}");
                // A rollback record may have been collapsed into a newer one, except on the
                // primary.
                assert_ne!(self.ended.remove(&txn), Some(true), "{txn} is committed");
                let is_shared = is_shared && own.is_none_or(|own| own.is_shared);
                self.holders.insert(txn, Holder { is_shared, is_prewritten: false });
            }
            Err(KeyError::Locked(lock)) => {
                assert!(!is_free, "{txn} is blocked by {lock:?}");
                assert!(lock.holders().iter().map(|holder| holder.0).eq(others));
            }
            Err(KeyError::Abort(reason)) => {
                let has_ended =
                    self.ended.contains_key(&txn) || own.is_some_and(|own| own.is_prewritten);
                assert!(has_ended, "{txn}: {reason}");
            }
            Err(refusal) => panic!("{refusal:?}"),
        }
    }

    fn resolve(&mut self, txns: BTreeSet<u64>) {
        let now = self.now();
        let decision = |txn: u64| match txn % 2 {
            0 => TxnDecision::Committed(Timestamp(now.0 + txn)),
            _ => TxnDecision::RolledBack,
        };
        let decisions: BTreeMap<_, _> =
            txns.iter().map(|&txn| (Timestamp(txn), decision(txn))).collect();
        let mut remaining = Some(KeyRange::ALL);
        for _ in 0..=txns.len() {
            let Some(range) = remaining.take() else { break };
            let view = self.engine.snapshot();
            let request = FindLocks { decisions: decisions.clone(), range };
            let found = find_locks(&*view, &request).expect("records are valid").expect("in order");
            self.apply(resolve(&*view, &found.resolve, Default::default()))
                .expect("the decisions are known");
            remaining = found.remaining;
        }
        assert_eq!(remaining, None, "one step for each holder");
        for txn in txns {
            match self.holders.get(&txn) {
                // Committing a lock that was not prewritten removes it and leaves no record.
                Some(own) if !own.is_prewritten && txn % 2 == 0 => drop(self.holders.remove(&txn)),
                Some(_) => self.end(txn, txn % 2 == 0),
                None => {}
            }
        }
    }

    fn end(&mut self, txn: u64, is_committed: bool) {
        self.holders.remove(&txn);
        self.ended.insert(txn, is_committed);
    }

    fn check(&self) {
        let request =
            ScanLock { max_version: Timestamp::MAX, limit: usize::MAX, ..Default::default() };
        let found = scan_lock(&*self.engine.snapshot(), &request, &KeyRange::ALL)
            .expect("records are valid");
        let of = |lock: &kiva_base::LockInfo, is_shared| {
            let is_prewritten = lock.kind == LockKind::Lock;
            (lock.start_ts.0, Holder { is_shared, is_prewritten })
        };
        let found: BTreeMap<_, _> = match &found[..] {
            [] => BTreeMap::new(),
            [lock] if lock.shared.is_empty() => [of(lock, false)].into(),
            [lock] => lock.shared.iter().map(|lock| of(lock, true)).collect(),
            several => panic!("one key has {several:?}"),
        };
        assert_eq!(found, self.holders);
    }
}

proptest! {
    #[test]
    fn the_holders_agree_with_the_model(steps in prop::collection::vec(step(), 1..60)) {
        let mut world = World::default();
        for step in steps {
            world.run_step(step);
            world.check();
        }
    }
}
