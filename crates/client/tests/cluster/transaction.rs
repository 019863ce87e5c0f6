//! Optimistic transactions: order of requests, conflicts, and reported outcomes.

use std::time::Duration;

use kiva_base::{Key, KeyRange, RegionError, Timestamp};
use kiva_client::{Client, CommitError};
use kiva_testkit::client_world::{CallFault, World};

use crate::raw::keys;

/// Commits a transaction that sets these keys to one value.
pub(crate) async fn commit_puts(
    client: &Client,
    keys: &[&'static str],
    value: &'static str,
) -> Result<Option<Timestamp>, CommitError> {
    let mut txn = client.begin().await.unwrap();
    for &key in keys {
        txn.put(key, value);
    }
    txn.commit().await
}

/// Commits these keys, each with itself as value.
fn commit(world: &World, client: &Client, keys: &[&'static str]) {
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        for &key in keys {
            txn.put(key, key);
        }
        txn.commit().await.unwrap();
    });
}

/// Commits these keys, waits for the secondaries, and clears the trace.
pub(crate) fn write(world: &World, client: &Client, keys: &[&'static str]) {
    commit(world, client, keys);
    world.run_ready_tasks();
    world.trace();
}

/// Values that exceed one request are prewritten by several.
#[test]
fn large_values_are_prewritten_in_several_requests() {
    let world = World::txn(&[]);
    let client = world.client();
    let value = vec![7; 40 * 1024];
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        for key in ["a", "b", "c"] {
            txn.put(key, value.clone());
        }
        txn.commit().await.unwrap();
    });
    world.run_ready_tasks();
    let calls = world.trace().iter().filter(|line| line.contains("KvPrewrite")).count();
    assert_eq!(calls, 3);
    assert!(world.locks().is_empty());
    let found = world.run(async { client.begin().await.unwrap().get("c").await });
    assert_eq!(found, Ok(Some(value.into())));
}

/// Under API version 1 region boundaries may be raw keys, some of which no transactional key can
/// equal.
#[test]
fn transactions_work_across_boundaries_of_raw_keys() {
    let cuts = ["\0", "b", "user:1042", "user:1045", "user:1049", "x"];
    let world = World::raw(&cuts);
    let client = world.client();
    let all = ["", "a", "b", "c", "user:1", "user:1042", "user:1050", "user:2", "x", "y"];
    write(&world, &client, &all);
    let snapshot = world.run(client.begin()).unwrap();
    for limit in [3, 100] {
        let forward = world.run(snapshot.scan(KeyRange::ALL, limit)).unwrap();
        assert_eq!(keys(&forward), all[..limit.min(all.len())].join(" "));
        let backward = world.run(snapshot.scan_reverse(KeyRange::ALL, limit)).unwrap();
        let expected_keys: Vec<_> = all.iter().rev().take(limit).copied().collect();
        assert_eq!(keys(&backward), expected_keys.join(" "));
    }
    let part = world.run(snapshot.scan_reverse(KeyRange::new("c", "user:1045").unwrap(), 100));
    assert_eq!(keys(&part.unwrap()), "user:1042 user:1 c");
}

#[test]
fn the_primary_is_prewritten_first_and_committed_before_the_client_answers() {
    let world = World::txn(&["g", "p"]);
    let client = world.client();
    let committed = world.run(async {
        let mut txn = client.begin().await.unwrap();
        for key in ["a", "b", "h", "z"] {
            txn.put(key, "1");
        }
        txn.commit_primary().await.unwrap().expect("something was written")
    });
    assert_eq!(
        world.requests(),
        [
            "tso 1",
            "s1 KvPrewrite r1 a b primary=a",
            "s2 KvPrewrite r2 h primary=a",
            "s3 KvPrewrite r3 z primary=a",
            "tso 1",
            "s1 KvCommit r1 a b",
        ]
    );
    assert_eq!(world.locks(), ["h", "z"]);
    world.run(committed.secondaries.expect("two regions are left"));
    assert_eq!(world.requests(), ["s2 KvCommit r2 h", "s3 KvCommit r3 z"]);
    assert!(world.locks().is_empty());
}

/// Prewrites are sent in parallel, so more regions need no more round trips.
#[test]
fn a_slow_prewrite_does_not_delay_other_regions() {
    let world = World::txn(&["m"]);
    let client = world.client();
    world.fault("KvPrewrite", CallFault::LoseBefore);
    commit(&world, &client, &["a", "z"]);
    assert_eq!(
        world.requests()[..3],
        ["tso 1", "s1 KvPrewrite r1 a primary=a: lost", "s2 KvPrewrite r2 z primary=a"]
    );
}

#[test]
fn secondaries_are_committed_in_the_background() {
    let world = World::txn(&["g"]);
    let client = world.client();
    world.run(commit_puts(&client, &["a", "z"], "1")).unwrap();
    assert_eq!(world.locks(), ["z"]);
    world.run_ready_tasks();
    assert!(world.locks().is_empty());
}

#[test]
fn a_transaction_of_one_region_needs_two_requests() {
    let world = World::txn(&[]);
    let client = world.client();
    write(&world, &client, &["x"]);
    write(&world, &client, &["a", "b", "c"]);
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        txn.put("a", "2");
        txn.delete("b");
        assert!(txn.commit().await.unwrap().is_some());
        assert!(client.begin().await.unwrap().commit().await.unwrap().is_none());
    });
    let trace = world.requests();
    assert_eq!(
        trace,
        ["tso 1", "s1 KvPrewrite r1 a b primary=a", "tso 1", "s1 KvCommit r1 a b", "tso 1"]
    );
}

#[test]
fn reads_see_own_writes_over_the_snapshot() {
    let world = World::txn(&["c"]);
    let client = world.client();
    write(&world, &client, &["a", "b", "c", "d"]);
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        let mut other = client.begin().await.unwrap();
        other.put("e", "later");
        other.commit().await.unwrap();
        txn.put("bb", "own");
        txn.delete("c");
        assert_eq!(txn.get("e").await.unwrap(), None, "committed after the start");
        assert_eq!(txn.get("c").await.unwrap(), None);
        assert_eq!(txn.get("bb").await.unwrap(), Some("own".into()));
        assert_eq!(keys(&txn.scan(KeyRange::ALL, 9).await.unwrap()), "a b bb d");
        assert_eq!(keys(&txn.scan(KeyRange::ALL, 2).await.unwrap()), "a b");
        assert_eq!(keys(&txn.scan_reverse(KeyRange::ALL, 3).await.unwrap()), "d bb b");
        let selected = ["d", "c", "bb", "no"].map(Key::from).to_vec();
        assert_eq!(keys(&txn.batch_get(selected).await.unwrap()), "d bb");
        txn.rollback();
    });
}

#[test]
fn one_of_two_concurrent_writers_gets_a_conflict() {
    let world = World::txn(&[]);
    let client = world.client();
    let error = world.run(async {
        let mut one = client.begin().await.unwrap();
        let mut two = client.begin().await.unwrap();
        one.put("a", "1");
        two.put("a", "2");
        one.commit().await.unwrap();
        two.commit().await.unwrap_err()
    });
    assert!(matches!(error, CommitError::Conflict(_)), "{error}");
    assert!(error.is_retryable() && !error.is_unknown());
    world.run_ready_tasks();
    let trace = world.trace();
    assert!(!trace.iter().any(|line| line.contains("Rollback")), "nothing was locked: {trace:?}");
}

#[test]
fn a_conflict_in_one_region_rolls_back_locks_in_others() {
    let world = World::txn(&["m"]);
    let client = world.client();
    let error = world.run(async {
        let mut one = client.begin().await.unwrap();
        let mut two = client.begin().await.unwrap();
        one.put("z", "1");
        one.commit().await.unwrap();
        two.put("a", "2");
        two.put("z", "2");
        two.commit().await.unwrap_err()
    });
    assert!(matches!(error, CommitError::Conflict(_)), "{error}");
    assert_eq!(world.locks(), ["a"]);
    world.run_ready_tasks();
    assert!(world.locks().is_empty());
}

#[test]
fn an_insert_over_a_value_fails_with_already_exists() {
    let world = World::txn(&[]);
    let client = world.client();
    write(&world, &client, &["a"]);
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        txn.insert("a", "2").unwrap();
        assert!(txn.insert("a", "3").is_err(), "the transaction itself has written it");
        let error = txn.commit().await.unwrap_err();
        assert_eq!(error, CommitError::AlreadyExists("a".into()));

        let mut txn = client.begin().await.unwrap();
        txn.delete("a");
        txn.insert("a", "2").unwrap();
        txn.insert("b", "1").unwrap();
        txn.delete("b");
        txn.commit().await.unwrap();

        // A transaction with only a check: no lock, no commit.
        let mut txn = client.begin().await.unwrap();
        txn.insert("c", "1").unwrap();
        txn.delete("c");
        assert_eq!(txn.commit().await, Ok(None));
    });
    assert!(world.locks().is_empty());
}

/// A check leaves no lock, so it could not decide about other locks.
#[test]
fn a_check_only_key_is_never_the_primary() {
    let world = World::txn(&[]);
    let client = world.client();
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        txn.insert("a", "1").unwrap();
        txn.delete("a");
        txn.put("b", "1");
        txn.commit().await.unwrap()
    });
    let trace = world.requests();
    assert_eq!(trace, ["tso 1", "s1 KvPrewrite r1 b a primary=b", "tso 1", "s1 KvCommit r1 b"]);
}

#[test]
fn a_lock_only_key_conflicts_with_concurrent_writers() {
    let world = World::txn(&[]);
    let client = world.client();
    let error = world.run(async {
        let mut reader = client.begin().await.unwrap();
        let mut writer = client.begin().await.unwrap();
        reader.lock("a");
        reader.put("b", "1");
        writer.put("a", "1");
        writer.commit().await.unwrap();
        reader.commit().await.unwrap_err()
    });
    assert!(matches!(error, CommitError::Conflict(_)), "{error}");
}

#[test]
fn a_split_between_prewrite_and_commit_is_handled() {
    let world = World::txn(&[]);
    let client = world.client();
    let split = CallFault::First(Box::new(|world| world.split(1, 9, Key::from("m").encode().0)));
    world.fault("KvCommit", split);
    world.run(commit_puts(&client, &["a", "z"], "1")).unwrap();
    world.run_ready_tasks();
    assert_eq!(
        world.requests()[2..],
        ["tso 1", "s1 KvCommit r1 a z: epoch", "s1 KvCommit r1 a", "s1 KvCommit r9 z"]
            .map(String::from)[..]
    );
    assert!(world.locks().is_empty());
}

#[test]
fn a_prewrite_is_regrouped_after_a_region_split() {
    let world = World::txn(&[]);
    let client = world.client();
    write(&world, &client, &["x"]);
    world.split(1, 9, Key::from("m").encode().0);
    commit(&world, &client, &["a", "z"]);
    assert_eq!(
        world.requests()[1..],
        [
            "s1 KvPrewrite r1 a z primary=a: epoch",
            "s1 KvPrewrite r1 a primary=a",
            "s1 KvPrewrite r9 z primary=a",
            "tso 1",
            "s1 KvCommit r1 a",
        ]
        .map(String::from)[..]
    );
}

#[test]
fn a_lost_prewrite_is_retried() {
    for fault in [CallFault::LoseBefore, CallFault::LoseAfter] {
        let world = World::txn(&[]);
        let client = world.client();
        world.fault("KvPrewrite", fault);
        write(&world, &client, &["a"]);
        assert!(world.locks().is_empty());
    }
}

#[test]
fn a_lost_commit_is_retried_and_confirmed() {
    for fault in [CallFault::LoseBefore, CallFault::LoseAfter] {
        let world = World::txn(&[]);
        let client = world.client();
        world.fault("KvCommit", fault);
        write(&world, &client, &["a"]);
        assert!(world.locks().is_empty());
    }
}

#[test]
fn a_commit_without_any_answer_is_undetermined_and_keeps_its_locks() {
    for is_executed in [false, true] {
        let world = World::txn(&[]);
        let client = world.client();
        let lost = if is_executed { CallFault::LoseAfter } else { CallFault::LoseBefore };
        world.fault("KvCommit", lost);
        for _ in 0..200 {
            world.fault("KvCommit", CallFault::Refuse(RegionError::StaleCommand));
        }
        let error = world.run(commit_puts(&client, &["a"], "1")).unwrap_err();
        assert!(matches!(error, CommitError::Undetermined { .. }), "{error}");
        assert!(error.is_unknown() && !error.is_retryable());
        world.run_ready_tasks();
        let trace = world.trace();
        assert!(!trace.iter().any(|line| line.contains("Rollback")), "{trace:?}");

        // A later read resolves the transaction.
        world.state().faults.clear();
        world.advance_clock(Duration::from_secs(4));
        let found = world.run(async {
            let snapshot = client.snapshot(client.timestamp().await.unwrap());
            snapshot.get("a").await.unwrap()
        });
        assert_eq!(found.is_some(), is_executed);
    }
}

#[test]
fn an_unsent_commit_is_not_undetermined() {
    let world = World::txn(&[]);
    let client = world.client();
    for _ in 0..200 {
        world.fault("KvCommit", CallFault::Refuse(RegionError::StaleCommand));
    }
    let error = world.run(commit_puts(&client, &["a"], "1")).unwrap_err();
    assert!(matches!(error, CommitError::GaveUp(_)), "{error}");
    assert!(!error.is_unknown());
    world.run_ready_tasks();
    assert!(world.locks().is_empty(), "rolled back");
}

#[test]
fn scans_and_batches_read_one_snapshot_across_regions() {
    let world = World::txn(&["c", "e"]);
    let client = world.client();
    write(&world, &client, &["a", "b", "c", "d", "e", "f"]);
    world.run(async {
        let snapshot = client.snapshot(client.timestamp().await.unwrap());
        let mut txn = client.begin().await.unwrap();
        txn.delete("d");
        txn.put("bb", "1");
        txn.commit().await.unwrap();
        assert_eq!(keys(&snapshot.scan(KeyRange::ALL, 9).await.unwrap()), "a b c d e f");
        assert_eq!(keys(&snapshot.scan_reverse(KeyRange::ALL, 4).await.unwrap()), "f e d c");
        let found = snapshot.scan_keys(KeyRange::ALL, 3).await.unwrap();
        assert_eq!(found, ["a", "b", "c"].map(Key::from));
        let selected = ["f", "bb", "d"].map(Key::from).to_vec();
        assert_eq!(keys(&snapshot.batch_get(selected).await.unwrap()), "f d");
    });
}

/// The commit takes longer than the TTL of the primary lock.
#[test]
fn a_slow_commit_renews_its_primary_lock() {
    let world = World::txn(&["m"]);
    let client = world.client();
    // Only the second region is slow.
    world.fault("KvPrewrite", CallFault::First(Box::new(|_| {})));
    for _ in 0..12 {
        let busy = RegionError::ServerIsBusy { reason: "slow".into() };
        world.fault("KvPrewrite", CallFault::Refuse(busy));
    }
    world.run(commit_puts(&client, &["a", "z"], "1")).unwrap();
    assert!(world.elapsed() > Duration::from_secs(3));
    let beats = world.trace().iter().filter(|line| line.contains("HeartBeat r1 a")).count();
    assert!(beats >= 2, "{beats}");
}
