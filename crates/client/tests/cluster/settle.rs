//! Unknown outcomes that are settled.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join;
use kiva_api::store::RangeChange;
use kiva_base::KeyRange;
use kiva_client::IsolationLevel::Snapshot;
use kiva_client::{Client, Timestamp, Transaction, TxnReadError};
use kiva_testkit::client_world::{CallFault, World};

use crate::atomic::{contents, number};
use crate::resolver::crash_in;

/// More than one operation retries.
const FAULTS: usize = 1_000;

/// Protocol by which a transaction commits `a` and `z`.
#[derive(Debug, Clone, Copy)]
enum Protocol {
    OnePhase,
    Async,
    TwoPhases,
}

impl Protocol {
    const ALL: [Self; 3] = [Self::OnePhase, Self::Async, Self::TwoPhases];

    fn world(self) -> World {
        World::txn(if matches!(self, Self::OnePhase) { &[] } else { &["m"] })
    }

    /// Returns a client that crashes after this many calls to stores.
    fn client(self, world: &World, calls: u64) -> Client {
        match self {
            Self::TwoPhases => world.crashing_client(calls),
            Self::OnePhase | Self::Async => world.fast_crashing_client(calls),
        }
    }

    /// Number of calls after which the transaction is committed.
    fn calls_to_commit(self) -> u64 {
        match self {
            Self::OnePhase => 1,
            Self::Async => 2,
            Self::TwoPhases => 3,
        }
    }

    /// Loses every call that can commit the transaction, or its answer.
    fn lose_commits(self, world: &World, is_executed: bool) {
        let call = if matches!(self, Self::TwoPhases) { "KvCommit" } else { "KvPrewrite" };
        for _ in 0..FAULTS {
            world.fault(
                call,
                if is_executed { CallFault::LoseAfter } else { CallFault::LoseBefore },
            );
        }
    }
}

fn begin(world: &World, client: &Client) -> Transaction {
    let mut txn = world.run(client.begin()).unwrap();
    txn.put("a", "new");
    txn.put("z", "new");
    txn
}

#[test]
fn any_key_settles_a_commit_that_has_stopped_at_any_call() {
    for protocol in Protocol::ALL {
        for calls in 0..=4 {
            for keys in [["a", "z"], ["z", "a"]] {
                let case = format!("{protocol:?} after {calls} calls, by {keys:?}");
                let world = protocol.world();
                let txn = begin(&world, &protocol.client(&world, calls));
                let start_ts = txn.start_ts();
                let mut answer = None;
                crash_in(&world, async { answer = Some(txn.commit().await) });

                let settle = |key| world.run(world.client().settle(start_ts, key)).unwrap();
                let [outcome, again] = keys.map(settle);
                assert_eq!(outcome.is_some(), calls >= protocol.calls_to_commit(), "{case}");
                assert_eq!(again, outcome, "{case}");
                assert!(answer.is_none_or(|answer| answer == Ok(outcome)), "{case}");
                let expected = if outcome.is_some() { "a=new z=new" } else { "" };
                assert_eq!(contents(&world), expected, "{case}");
            }
        }
    }
}

#[test]
fn a_running_transaction_that_is_settled_cannot_commit() {
    for protocol in Protocol::ALL {
        for (key, is_locked) in [("a", false), ("z", false), ("a", true), ("z", true)] {
            let case = format!("{protocol:?}, by {key}, locked: {is_locked}");
            let world = protocol.world();
            let mut txn = begin(&world, &protocol.client(&world, u64::MAX));
            if is_locked {
                world.run(txn.batch_get_for_update(vec!["a".into(), "z".into()])).unwrap();
            }
            assert_eq!(world.run(world.client().settle(txn.start_ts(), key)), Ok(None), "{case}");
            let refused = world.run(txn.commit());
            assert!(refused.as_ref().is_err_and(|it| it.is_conflict()), "{case}: {refused:?}");
            assert_eq!(contents(&world), "", "{case}");
        }
    }
}

#[test]
fn a_running_addition_that_is_settled_cannot_commit() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let mut txn = world.run(client.begin()).unwrap();
    txn.add("a", 1);
    assert_eq!(world.run(client.settle(txn.start_ts(), "a")), Ok(None));
    world.run(client.write(|txn| txn.add("a", 10))).unwrap();
    assert!(world.run(txn.commit()).unwrap_err().is_conflict());
    assert_eq!(contents(&world), "a=10");
}

#[test]
fn a_commit_is_found_below_later_versions() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let txn = begin(&world, &client);
    let start_ts = txn.start_ts();
    let commit_ts = world.run(txn.commit()).unwrap();
    for _ in 0..20 {
        world.run(client.write(|txn| txn.put("z", "later"))).unwrap();
    }
    assert_eq!(world.run(client.settle(start_ts, "z")), Ok(commit_ts));
}

#[test]
fn a_settled_commit_has_a_known_outcome_although_no_commit_is_answered() {
    for protocol in Protocol::ALL {
        for is_executed in [false, true] {
            let world = protocol.world();
            let txn = begin(&world, &protocol.client(&world, u64::MAX));
            protocol.lose_commits(&world, is_executed);
            match world.run(txn.commit_settled()) {
                Ok(commit_ts) => assert!(is_executed && commit_ts.is_some(), "{protocol:?}"),
                Err(error) => {
                    assert!(!is_executed && error.is_retryable(), "{protocol:?}: {error}")
                }
            }
            world.state().faults.clear();
            assert_eq!(contents(&world), if is_executed { "a=new z=new" } else { "" });
        }
    }
}

#[test]
fn run_applies_its_body_once_after_lost_answers() {
    for protocol in Protocol::ALL {
        for is_executed in [false, true] {
            let case = format!("{protocol:?}, executed: {is_executed}");
            let world = protocol.world();
            let client = protocol.client(&world, u64::MAX);
            protocol.lose_commits(&world, is_executed);
            // The commit and its settling take longer than the timeout.
            world.state().latency = Duration::from_millis(300);
            let attempts = Cell::new(0);
            let outcome = world.run(client.run(Snapshot, async |txn| {
                attempts.update(|it| it + 1);
                if attempts.get() == 2 {
                    world.state().faults.clear();
                }
                for key in ["a", "z"] {
                    let count = number(txn.get(key).await?);
                    txn.put(key, (count + 1).to_string());
                }
                Ok(())
            }));
            assert!(outcome.is_ok(), "{case}: {outcome:?}");
            assert_eq!(attempts.get(), if is_executed { 1 } else { 2 }, "{case}");
            world.state().faults.clear();
            assert_eq!(contents(&world), "a=1 z=1", "{case}");
        }
    }
}

#[test]
fn an_outcome_stays_unknown_while_its_store_is_down() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let txn = begin(&world, &client);
    let start_ts = txn.start_ts();
    Protocol::OnePhase.lose_commits(&world, true);
    let outage = async {
        world.sleep(Duration::from_millis(100)).await;
        world.state().down.insert(1);
    };
    let unknown = world.run(join(txn.commit_settled(), outage)).0.unwrap_err();
    assert!(unknown.is_unknown(), "{unknown}");
    world.state().down.clear();
    assert!(world.run(client.settle(start_ts, "a")).unwrap().is_some());
}

#[test]
fn a_missing_record_below_the_safe_point_proves_nothing() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let start_ts = world.run(client.timestamp()).unwrap();
    world.state().safe_point = start_ts.next();
    let refused = world.run(client.settle(start_ts, "a"));
    assert_eq!(refused, Err(TxnReadError::TooOld { as_of: start_ts }));
}

#[test]
fn a_missing_record_proves_nothing_where_a_range_change_may_have_removed_it() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let start_ts = world.run(client.timestamp()).unwrap();
    let later = start_ts.next();
    let change = |prefix: &'static str, commit_ts, end_ts| RangeChange {
        range: KeyRange::prefix(prefix),
        commit_ts,
        begin_ts: end_ts,
        end_ts,
    };
    for (change, is_known) in [
        (change("a", Timestamp::ZERO, later), false),
        (change("a", start_ts.prev(), later), false),
        (change("a", Timestamp::MAX, later), false),
        (RangeChange::gap(later), false),
        (change("z", Timestamp::ZERO, later), true),
        (change("a", Timestamp::ZERO, start_ts.prev()), true),
    ] {
        world.state().journal = vec![change.clone()];
        let expected =
            if is_known { Ok(None) } else { Err(TxnReadError::TooOld { as_of: start_ts }) };
        assert_eq!(world.run(client.settle(start_ts, "a")), expected, "{change:?}");
    }
}

#[test]
fn a_range_change_at_the_primary_makes_the_outcome_of_a_secondary_unknown() {
    let world = Protocol::TwoPhases.world();
    let txn = begin(&world, &Protocol::TwoPhases.client(&world, 2));
    let start_ts = txn.start_ts();
    crash_in(&world, txn.commit());
    let range = KeyRange::prefix("a");
    world.state().journal.push(RangeChange { range, ..RangeChange::gap(start_ts.next()) });
    let settled = world.run(world.client().settle(start_ts, "z"));
    assert_eq!(settled, Err(TxnReadError::TooOld { as_of: start_ts }));
}

/// Its rollback record would conflict with every write until that time.
#[test]
fn a_mistyped_timestamp_in_the_future_is_refused_and_blocks_no_writer() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let now = world.run(client.timestamp()).unwrap();
    for ahead_ms in [500, 3_600_000] {
        let future = Timestamp(now.0 + ahead_ms * Timestamp::PER_MS);
        let refused = world.run(client.settle(future, "a"));
        assert!(refused.is_err(), "{ahead_ms} ms: {refused:?}");
        world.run(begin(&world, &client).commit()).unwrap();
    }
}

kiva_testkit::witnesses! {
    TxnFlaw::AtomicIgnoresRollback => a_running_addition_that_is_settled_cannot_commit,
    TxnFlaw::SettleIgnoresJournal =>
        a_missing_record_proves_nothing_where_a_range_change_may_have_removed_it,
}
