//! One transaction that two processes resume and commit, as after a retry by a proxy.

use std::time::Duration;

use futures_util::future::join;
use kiva_client::IsolationLevel::{self, Serializable, Snapshot};
use kiva_client::{KeyRange, Transaction};
use kiva_testkit::client_world::World;

use crate::atomic::{LAYOUTS, contents};

/// Delay at which the first commit has ended before the second begins.
const APART_MS: u64 = 40;

/// Commits twice at every distance. `expected` has `T` for the commit timestamp.
fn assert_one_outcome(isolation: IsolationLevel, replay: fn(&mut Transaction), expected: &str) {
    for layout in LAYOUTS {
        for delay_ms in (0..20).chain([APART_MS]) {
            let world = World::txn(layout);
            world.state().latency = Duration::from_millis(2);
            let clients = [(); 2].map(|()| world.fast_client());
            let start_ts = world.run(clients[0].timestamp()).unwrap();
            let commit = async |number: usize| {
                world.sleep(Duration::from_millis(number as u64 * delay_ms)).await;
                let mut txn = clients[number].resume(start_ts, isolation).await.unwrap();
                replay(&mut txn);
                txn.commit().await.unwrap_or_else(|error| {
                    assert!(error.is_conflict() && delay_ms < APART_MS, "{delay_ms} ms: {error}");
                    None
                })
            };
            let (first, second) = world.run(join(commit(0), commit(1)));
            assert_eq!(first, second, "{layout:?}, {delay_ms} ms");
            world.run(join(clients[0].close(), clients[1].close()));
            assert_eq!(world.locks(), [""; 0], "{layout:?}, {delay_ms} ms");
            let expected = first.map(|ts| expected.replace('T', &ts.0.to_string()));
            assert_eq!(contents(&world), expected.unwrap_or_default(), "{layout:?}, {delay_ms} ms");
        }
    }
}

#[test]
fn additions_are_applied_once() {
    let replay = |txn: &mut Transaction| {
        txn.add("a", 1);
        txn.add("z", 1);
    };
    assert_one_outcome(Snapshot, replay, "a=1 z=1");
}

#[test]
fn values_hold_the_timestamp_of_the_commit_that_wins() {
    let replay = |txn: &mut Transaction| {
        txn.put_commit_ts("a");
        txn.put_commit_ts("z");
    };
    assert_one_outcome(Snapshot, replay, "a=T z=T");
}

#[test]
fn a_serializable_transaction_does_not_lose_to_its_own_commit() {
    let replay = |txn: &mut Transaction| {
        txn.add_read_range(KeyRange::ALL);
        txn.put("a", "1");
        txn.put("z", "2");
    };
    assert_one_outcome(Serializable, replay, "a=1 z=2");
}

kiva_testkit::witnesses! {
    TxnFlaw::RepetitionSoughtTooLate => additions_are_applied_once,
    TxnFlaw::ResumedCommitFailsAlone => [
        additions_are_applied_once,
        a_serializable_transaction_does_not_lose_to_its_own_commit,
    ],
}
