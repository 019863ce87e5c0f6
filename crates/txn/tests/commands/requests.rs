//! Tests of the requirements that a request has on its caller: latches, and max-ts.

use bytes::Bytes;
use kiva_base::error::Assertion;
use kiva_base::{Key, Timestamp};
use kiva_txn::*;

const TS: Timestamp = Timestamp(7);
const MAX: Timestamp = Timestamp::MAX;

fn read_at(version: Timestamp) -> [Option<Timestamp>; 4] {
    [
        Get { key: Key::from("k"), version }.max_ts(),
        BatchGet { keys: vec![Key::from("k")], version }.max_ts(),
        Scan { limit: 1, version, ..Scan::default() }.max_ts(),
        ScanLock { max_version: version, limit: 1, ..ScanLock::default() }.max_ts(),
    ]
}

fn prewrite_of(ops: impl IntoIterator<Item = MutationOp>, start_ts: Timestamp) -> Prewrite {
    let mutation = |op| Mutation { key: Key::from("k"), op, assertion: Assertion::None };
    Prewrite {
        mutations: ops.into_iter().map(mutation).collect(),
        primary: Key::from("p"),
        start_ts,
        ..Prewrite::default()
    }
}

#[test]
fn reads_raise_max_ts_to_their_timestamp_and_never_to_the_largest() {
    assert_eq!(read_at(TS), [Some(TS); 4]);
    assert_eq!(read_at(MAX), [None; 4]);
}

#[test]
fn a_prewrite_that_checks_for_a_value_is_a_read() {
    let value = Bytes::from("v");
    for op in [MutationOp::Put(value.clone()), MutationOp::Delete, MutationOp::Lock] {
        assert_eq!(prewrite_of([op], TS).max_ts(), None);
    }
    for op in [MutationOp::Insert(value), MutationOp::CheckNotExists] {
        assert_eq!(prewrite_of([MutationOp::Lock, op.clone()], TS).max_ts(), Some(TS));
        assert_eq!(prewrite_of([op], MAX).max_ts(), None);
    }
}

#[test]
fn a_status_check_raises_max_ts_to_the_largest_timestamp_it_names() {
    let max_ts = |lock_ts, caller_start_ts, current_ts| {
        CheckStatus {
            primary: Key::from("p"),
            lock_ts: Timestamp(lock_ts),
            caller_start_ts: Timestamp(caller_start_ts),
            current_ts: Timestamp(current_ts),
            verify_is_primary: true,
            ..CheckStatus::default()
        }
        .max_ts()
    };
    assert_eq!(max_ts(3, 2, 1), Some(Timestamp(3)));
    assert_eq!(max_ts(1, 3, 2), Some(Timestamp(3)));
    assert_eq!(max_ts(1, 2, 3), Some(Timestamp(3)));
    assert_eq!(max_ts(1, u64::MAX, 3), Some(Timestamp(3)));
    assert_eq!(max_ts(1, u64::MAX, u64::MAX), Some(Timestamp(1)));
}

#[test]
fn a_lock_request_that_returns_values_is_a_read_at_for_update_ts() {
    let request = |assertion, change: fn(&mut PessimisticLock)| {
        let mut request = PessimisticLock {
            keys: vec![(Key::from("k"), assertion)],
            primary: Key::from("k"),
            start_ts: TS,
            for_update_ts: Timestamp(9),
            ..PessimisticLock::default()
        };
        change(&mut request);
        request.max_ts()
    };
    assert_eq!(request(Assertion::None, |_| ()), None);
    for found in [
        request(Assertion::NotExist, |_| ()),
        request(Assertion::None, |it| it.returns_values = true),
        request(Assertion::None, |it| it.checks_existence = true),
        request(Assertion::None, |it| it.is_forced = true),
    ] {
        assert_eq!(found, Some(Timestamp(9)));
    }
}

#[test]
fn a_cleanup_raises_max_ts_and_other_writes_do_not() {
    let keys = vec![Key::from("k")];
    let cleanup = Cleanup { key: Key::from("k"), start_ts: TS, current_ts: Timestamp(9) };
    assert_eq!(cleanup.max_ts(), Some(TS));
    assert_eq!(CheckSecondaries { keys: keys.clone(), start_ts: TS }.max_ts(), Some(TS));
    let commit = Commit { keys: keys.clone(), start_ts: TS, commit_ts: Timestamp(9) };
    assert_eq!(commit.max_ts(), None);
    let rollback = Rollback { keys: keys.clone(), start_ts: TS };
    assert_eq!(rollback.max_ts(), None);
    assert_eq!(Resolve::for_txn(TS, TxnDecision::RolledBack, keys).max_ts(), None);
    let heartbeat = Heartbeat {
        primary: Key::from("k"),
        start_ts: TS,
        advise_ttl_ms: 1,
        min_commit_ts: Timestamp(9),
    };
    assert_eq!(heartbeat.max_ts(), None);
}

#[test]
fn a_commit_version_of_zero_means_rolled_back() {
    assert_eq!(TxnDecision::from_commit_version(Timestamp::ZERO), TxnDecision::RolledBack);
    assert_eq!(TxnDecision::from_commit_version(TS), TxnDecision::Committed(TS));
}
