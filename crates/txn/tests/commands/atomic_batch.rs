//! A batch of atomic commits decides each of them as if it came alone.

use kiva_api::store::{AtomicCommit, AtomicOp};
use kiva_base::error::ConflictReason;
use kiva_base::{KeyError, Timestamp};
use kiva_engine::Engine;
use kiva_engine::memory::MemoryEngine;
use kiva_txn::limits::ROLLBACK_REACH_MS;
use kiva_txn::outcome::KeyResult;
use kiva_txn::{CheckStatus, CommitBounds, RollbackBounds, TxnStatus};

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

kiva_testkit::witnesses! {
    TxnFlaw::OldestOfBatchHidesRollbacks =>
        a_settled_commit_stays_rolled_back_beside_a_transaction_that_is_hours_old,
}
