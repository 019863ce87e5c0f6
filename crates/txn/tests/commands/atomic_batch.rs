//! A batch of atomic commits decides each of them as if it came alone.

use bytes::Bytes;
use kiva_api::store::{AtomicCommit, AtomicOp};
use kiva_base::error::{Assertion, ConflictReason};
use kiva_base::{Key, KeyError, KeyRange, Timestamp};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, Order};
use kiva_txn::limits::ROLLBACK_REACH_MS;
use kiva_txn::outcome::KeyResult;
use kiva_txn::write::Write;
use kiva_txn::{
    CheckStatus, CommitBounds, Mutation, MutationOp, Prewrite, RollbackBounds, TxnStatus,
};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use crate::bounded::CountingSnapshot;

const KEYS: [&str; 3] = ["a", "b", "c"];
const NOW: Timestamp = Timestamp::new(3 * ROLLBACK_REACH_MS, 0);
const LONG_AGO: Timestamp = Timestamp::new(ROLLBACK_REACH_MS, 0);

fn add(start_ts: Timestamp) -> AtomicCommit {
    let operations = vec![("total".into(), AtomicOp::Add(1))];
    AtomicCommit { start_ts, operations, ..AtomicCommit::default() }
}

fn commit(
    engine: &MemoryEngine,
    requests: &[AtomicCommit],
    bounds: CommitBounds,
) -> Vec<KeyResult<Timestamp>> {
    let outcome = kiva_txn::atomic_commit(&*engine.snapshot(), requests, bounds).expect("memory");
    engine.write(&outcome.batch).expect("memory");
    outcome.reply
}

fn settle(engine: &MemoryEngine, key: &'static str, lock_ts: Timestamp) -> TxnStatus {
    let check = CheckStatus {
        primary: key.into(),
        lock_ts,
        current_ts: Timestamp::MAX,
        rollback_if_not_exist: true,
        ..CheckStatus::default()
    };
    let outcome = kiva_txn::check_status(&*engine.snapshot(), &check, RollbackBounds::default());
    let outcome = outcome.expect("memory");
    engine.write(&outcome.batch).expect("memory");
    outcome.reply.expect("any key can be settled")
}

fn is_rolled_back(reply: &KeyResult<Timestamp>) -> bool {
    matches!(reply, Err(KeyError::Conflict { reason: ConflictReason::SelfRolledBack, .. }))
}

#[test]
fn a_settled_commit_stays_rolled_back_beside_a_transaction_that_is_hours_old() {
    for gc_watermark in [Timestamp::ZERO, LONG_AGO.next()] {
        let engine = MemoryEngine::new();
        assert!(matches!(settle(&engine, "total", NOW), TxnStatus::RolledBack { .. }));
        let bounds = CommitBounds { max_ts: Some(NOW), gc_watermark };
        let replies = commit(&engine, &[add(NOW), add(LONG_AGO)], bounds);
        assert!(is_rolled_back(&replies[0]), "{replies:?}");
        assert_eq!(replies[1].is_ok(), gc_watermark.is_zero());
    }
}

#[test]
fn a_commit_replaces_no_rollback_that_is_out_of_its_reach() {
    let engine = MemoryEngine::new();
    settle(&engine, "total", NOW);
    let bounds = CommitBounds { max_ts: Some(NOW.prev()), gc_watermark: Timestamp::ZERO };
    assert_eq!(commit(&engine, &[add(LONG_AGO)], bounds), [Ok(NOW.next())]);
    assert!(is_rolled_back(&commit(&engine, &[add(NOW)], bounds)[0]));
}

#[test]
fn an_old_transaction_makes_its_batch_read_only_the_history_of_its_own_keys() {
    let engine = MemoryEngine::new();
    let bounds = CommitBounds { max_ts: Some(LONG_AGO), gc_watermark: Timestamp::ZERO };
    let history = Vec::from_iter((1..=1_000).map(|txn| add(Timestamp(LONG_AGO.0 + txn))));
    commit(&engine, &history, bounds);
    let operations = vec![("other".into(), AtomicOp::Add(1))];
    let batch = [add(NOW), AtomicCommit { operations, ..add(LONG_AGO) }];
    let view = CountingSnapshot::of(&engine);
    let replies = kiva_txn::atomic_commit(&view, &batch, bounds).unwrap().reply;
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    assert!((1..10).contains(&view.steps()), "{}", view.steps());
}

/// Event before a batch.
#[derive(Clone, Debug)]
enum EarlierEvent {
    Commit(AtomicCommit),
    Settle(&'static str, Timestamp),
    Prewrite(&'static str, Timestamp),
}

impl EarlierEvent {
    fn apply(&self, engine: &MemoryEngine) {
        match *self {
            Self::Commit(ref request) => {
                let max_ts = Some(request.start_ts);
                let bounds = CommitBounds { max_ts, gc_watermark: Timestamp::ZERO };
                commit(engine, std::slice::from_ref(request), bounds);
            }
            Self::Settle(key, start_ts) => drop(settle(engine, key, start_ts)),
            Self::Prewrite(key, start_ts) => {
                let mutations = vec![mutation(key, MutationOp::Delete)];
                let request =
                    Prewrite { mutations, primary: key.into(), start_ts, ..<_>::default() };
                let outcome = kiva_txn::prewrite(&*engine.snapshot(), &request, Timestamp::ZERO);
                engine.write(&outcome.expect("memory").batch).expect("memory");
            }
        }
    }
}

fn mutation(key: &'static str, op: MutationOp) -> Mutation {
    Mutation { key: key.into(), op, assertion: Assertion::None }
}

/// Draws from few timestamps, so that they collide. Some are neighbours, and some hours apart.
fn timestamps() -> impl Strategy<Value = Timestamp> {
    (1..=5u64, 0..4u64).prop_map(|(age, logical)| {
        Timestamp(Timestamp::new(age * (ROLLBACK_REACH_MS * 2 / 3), 0).0 + logical)
    })
}

fn requests() -> impl Strategy<Value = AtomicCommit> {
    let mutations = select(vec![
        MutationOp::Put("7".into()),
        MutationOp::Put("text".repeat(200).into()),
        MutationOp::Insert("8".into()),
        MutationOp::Delete,
        MutationOp::Lock,
        MutationOp::CheckNotExists,
    ]);
    let operations = select(vec![AtomicOp::Add(1), AtomicOp::Add(i64::MAX), AtomicOp::PutCommitTs]);
    let mutations = btree_map(select(&KEYS), mutations, 0..2);
    let operations = vec((select(&KEYS).prop_map(Key::from), operations), 1..3);
    (timestamps(), mutations, operations).prop_map(|(start_ts, mutations, operations)| {
        let mutations = mutations.into_iter().map(|(key, op)| mutation(key, op)).collect();
        AtomicCommit { start_ts, min_commit_ts: start_ts.next(), mutations, operations }
    })
}

fn earlier_events() -> impl Strategy<Value = EarlierEvent> {
    let key_and_txn = || (select(&KEYS), timestamps());
    prop_oneof![
        3 => requests().prop_map(EarlierEvent::Commit),
        4 => key_and_txn().prop_map(|(key, txn)| EarlierEvent::Settle(key, txn)),
        1 => key_and_txn().prop_map(|(key, txn)| EarlierEvent::Prewrite(key, txn)),
    ]
}

/// Returns all entries, without the hints by which a read skips records.
fn stored(engine: &MemoryEngine) -> Vec<(Cf, Bytes, String)> {
    let mut all = Vec::new();
    for cf in Cf::OF_CLIENTS {
        let mut entries = engine.snapshot().iter(cf, &KeyRange::ALL, Order::Forward);
        while let Some((key, value)) = entries.next().expect("memory") {
            let record = Write::decode(&value).ok().filter(|_| cf == Cf::Write);
            let record = record.map(|it| Write { last_change: <_>::default(), ..it });
            all.push((cf, key, format!("{:?}", record.ok_or(value))));
        }
    }
    all
}

#[test]
fn a_batch_has_the_replies_and_records_of_its_requests_one_by_one() {
    let bounds = (prop::option::weighted(0.9, timestamps()), prop::option::of(timestamps()));
    let cases = (vec(earlier_events(), 0..6), vec(requests(), 2..6), bounds);
    let rng_seed = RngSeed::Fixed(1);
    let config = Config { cases: 1_000, rng_seed, failure_persistence: None, ..<_>::default() };
    let result = TestRunner::new(config).run(&cases, |(events, requests, (max_ts, watermark))| {
        let bounds = CommitBounds { max_ts, gc_watermark: watermark.unwrap_or_default() };
        let [together, alone] = [(); 2].map(|()| MemoryEngine::new());
        for event in &events {
            event.apply(&together);
            event.apply(&alone);
        }
        let replies = requests.chunks(1).flat_map(|request| commit(&alone, request, bounds));
        prop_assert_eq!(commit(&together, &requests, bounds), Vec::from_iter(replies));
        prop_assert_eq!(stored(&together), stored(&alone));
        Ok(())
    });
    result.unwrap();
}

kiva_testkit::witnesses! {
    TxnFlaw::OldestOfBatchHidesRollbacks =>
        a_settled_commit_stays_rolled_back_beside_a_transaction_that_is_hours_old,
    TxnFlaw::AtomicIgnoresEarlierOfBatch =>
        a_batch_has_the_replies_and_records_of_its_requests_one_by_one,
}
