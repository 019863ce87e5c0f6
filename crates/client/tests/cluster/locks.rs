//! Pessimistic locks: waiting, release, and remaining errors.

use std::time::Duration;

use futures_util::future::join;
use kiva_client::CommitError;
use kiva_testkit::client_world::World;

use crate::transaction::write;

#[test]
fn the_first_locked_key_is_the_primary() {
    let world = World::txn(&["m"]);
    let client = world.client();
    write(&world, &client, &["b", "z"]);
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        assert_eq!(txn.get_for_update("z").await, Ok(Some("z".into())));
        assert_eq!(txn.get_for_update("z").await, Ok(Some("z".into())));
        txn.put("b", "2");
        txn.commit().await.unwrap();
    });
    world.run_ready_tasks();
    let mut trace = world.trace();
    trace.retain(|line| line != "region?" && !line.starts_with("tso"));
    assert_eq!(
        trace,
        [
            "s2 KvPessimisticLock r2 z primary=z",
            "s2 KvPrewrite r2 z primary=z",
            "s1 KvPrewrite r1 b primary=z",
            "s2 KvCommit r2 z",
            "s1 KvCommit r1 b",
        ]
    );
    assert!(world.locks().is_empty());
}

/// Locked keys cannot conflict, even under contention.
#[test]
fn a_locking_increment_waits_instead_of_conflicting() {
    let world = World::txn(&[]);
    let client = world.client();
    let increment = async || {
        let mut txn = client.begin().await.unwrap();
        let found = txn.get_for_update("n").await.unwrap();
        let count = found.map_or(0, |found| found[0]);
        // Lets the other transactions begin.
        world.sleep(Duration::from_millis(20)).await;
        txn.put("n", vec![count + 1]);
        txn.commit().await.unwrap();
    };
    world.run(join(join(increment(), increment()), join(increment(), increment())));
    let found = world.run(async { client.begin().await.unwrap().get("n").await });
    assert_eq!(found, Ok(Some(vec![4].into())));
}

#[test]
fn a_value_read_for_update_does_not_change() {
    let world = World::txn(&[]);
    let client = world.client();
    write(&world, &client, &["a"]);
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        let mut other = client.begin().await.unwrap();
        other.put("a", "newer");
        other.commit().await.unwrap();
        assert_eq!(txn.get("a").await, Ok(Some("a".into())), "as of its start");
        assert_eq!(txn.get_for_update("a").await, Ok(Some("newer".into())));
        assert_eq!(txn.get("a").await, Ok(Some("newer".into())));
        txn.put("a", "newest");
        txn.commit().await.unwrap().expect("it has written");
    });
}

/// The overwritten version may have a calculated commit timestamp that the scheduler allocates only
/// now.
#[test]
fn a_commit_never_overwrites_a_newer_version_than_it_locked() {
    let world = World::txn(&["m"]);
    let client = world.client();
    let mut txn = world.run(client.begin()).unwrap();
    let other = world.fast_client();
    let before = world.run(async {
        let mut other = other.begin().await.unwrap();
        other.put("z", "old");
        other.commit().await.unwrap().expect("it has written")
    });
    for key in ["a", "z"] {
        world.run(txn.get_for_update(key)).unwrap();
        txn.put(key, "new");
    }
    world.state().next_ts = Some(before.0);
    let commit_ts = world.run(txn.commit()).unwrap().expect("it has written");
    assert!(commit_ts > before, "{commit_ts} is not above {before}");
    let value = |at| world.run(client.snapshot(at).get("z")).unwrap();
    assert_eq!((value(before), value(commit_ts)), (Some("old".into()), Some("new".into())));
}

#[test]
fn locks_of_a_dropped_transaction_are_released() {
    let world = World::txn(&["m"]);
    let client = world.client();
    world.run(async {
        for commits in [false, true] {
            let mut txn = client.begin().await.unwrap();
            txn.get_for_update("a").await.unwrap();
            txn.get_for_update("z").await.unwrap();
            assert_eq!(world.locks(), ["a", "z"]);
            // Without writes there is nothing to commit.
            if commits {
                assert_eq!(txn.commit().await, Ok(None))
            } else {
                txn.rollback()
            }
            world.sleep(Duration::from_millis(10)).await;
            assert!(world.locks().is_empty());
        }
    });
}

/// The transaction lives longer than the TTL of its locks, three seconds.
#[test]
fn a_lock_is_renewed_while_its_transaction_is_open() {
    let world = World::txn(&[]);
    let client = world.client();
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        txn.get_for_update("a").await.unwrap();
        world.sleep(Duration::from_secs(10)).await;
        let mut other = client.begin().await.unwrap().with_timeout(Duration::from_secs(1));
        let refused = other.get_for_update("a").await;
        assert!(matches!(refused, Err(CommitError::GaveUp(_))), "{refused:?}");
        txn.put("a", "1");
        txn.commit().await.unwrap().expect("it has written");
    });
}

/// After its locks have expired, a transaction fails only if another one has written its keys.
#[test]
fn an_expired_pessimistic_lock_is_removed_without_a_rollback() {
    let world = World::txn(&["m"]);
    let client = world.client();
    world.run(async {
        for writes in [false, true] {
            let mut slow = client.begin().await.unwrap();
            slow.get_for_update("a").await.unwrap();
            slow.get_for_update("z").await.unwrap();
            // Stops the heartbeats.
            world.drop_tasks();
            world.advance_clock(Duration::from_secs(4));
            let mut other = client.begin().await.unwrap();
            other.get_for_update("z").await.unwrap();
            if writes {
                other.put("z", "other");
                other.commit().await.unwrap();
            } else {
                other.rollback();
                world.sleep(Duration::from_millis(10)).await;
            }
            slow.put("z", "slow");
            match slow.commit().await {
                Ok(committed) => assert!(committed.is_some() && !writes),
                Err(error) => assert!(error.is_retryable() && writes, "{error}"),
            }
        }
        assert_eq!(client.begin().await.unwrap().get("z").await, Ok(Some("other".into())));
    });
}

#[test]
fn an_insert_of_a_pessimistic_transaction_is_checked() {
    let world = World::txn(&[]);
    let client = world.client();
    write(&world, &client, &["a"]);
    world.run(async {
        for is_locked in [false, true] {
            let mut txn = client.begin().await.unwrap();
            txn.get_for_update(if is_locked { "a" } else { "b" }).await.unwrap();
            txn.insert("a", "2").unwrap();
            assert_eq!(txn.commit().await, Err(CommitError::AlreadyExists("a".into())));
        }
        let mut txn = client.begin().await.unwrap();
        txn.get_for_update("b").await.unwrap();
        txn.insert("b", "2").unwrap();
        txn.insert("c", "3").unwrap();
        txn.commit().await.unwrap().expect("it has written");
    });
}

/// The next locked key becomes the primary, and no write is lost.
#[test]
fn a_key_that_failed_to_lock_is_not_the_primary() {
    let world = World::txn(&["m"]);
    let client = world.client();
    world.run(async {
        let mut first = client.begin().await.unwrap();
        first.get_for_update("a").await.unwrap();
        for locks_another in [false, true] {
            let mut txn = client.begin().await.unwrap().with_timeout(Duration::from_secs(1));
            let refused = txn.get_for_update("a").await;
            assert!(matches!(refused, Err(CommitError::GaveUp(_))), "{refused:?}");
            if locks_another {
                txn.get_for_update("z").await.unwrap();
            }
            txn.put("z", "written");
            txn.commit().await.unwrap().expect("it has written");
            assert_eq!(client.begin().await.unwrap().get("z").await, Ok(Some("written".into())));
        }
    });
}

#[test]
fn many_keys_are_locked_with_one_request_per_region() {
    let world = World::txn(&["m"]);
    let client = world.client();
    write(&world, &client, &["b", "z"]);
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        let keys = ["z", "y", "b", "a", "z"].map(Into::into).to_vec();
        let found = txn.batch_get_for_update(keys).await.unwrap();
        let found: Vec<_> = found.iter().map(|pair| (&pair.key.0[..], &pair.value[..])).collect();
        assert_eq!(
            found,
            [(b"z", b"z"), (b"b", b"b"), (b"z", b"z")].map(|(k, v)| (&k[..], &v[..]))
        );
        assert_eq!(world.locks(), ["a", "b", "y", "z"]);
    });
    let mut trace = world.trace();
    trace.retain(|line| line.contains("KvPessimisticLock"));
    let expected =
        ["s1 KvPessimisticLock r1 a b primary=a", "s2 KvPessimisticLock r2 y z primary=a"];
    assert_eq!(trace, expected);
}

/// For any order of the keys, and with writes since the start.
#[test]
fn transactions_lock_the_same_keys_one_after_another() {
    let world = World::txn(&["m"]);
    let client = world.client();
    let increment = async |keys: [&'static str; 3]| {
        let mut txn = client.begin().await.unwrap();
        // Lets all transactions begin before the first write.
        world.sleep(Duration::from_millis(20)).await;
        let found = txn.batch_get_for_update(keys.map(Into::into).to_vec()).await.unwrap();
        let count = found.first().map_or(0, |found| found.value[0]);
        assert!(found.iter().all(|found| found.value[0] == count));
        world.sleep(Duration::from_millis(20)).await;
        for key in keys {
            txn.put(key, vec![count + 1]);
        }
        txn.commit().await.unwrap();
    };
    let one = ["a", "b", "z"];
    let other = ["z", "b", "a"];
    world.run(join(join(increment(one), increment(other)), join(increment(other), increment(one))));
    let found = world.run(async { client.begin().await.unwrap().get("z").await });
    assert_eq!(found, Ok(Some(vec![4].into())));
}

/// The locked keys are readable, and released or written with the rest.
#[test]
fn keys_locked_before_a_refusal_stay_locked() {
    let world = World::txn(&["m"]);
    let client = world.client();
    write(&world, &client, &["a"]);
    world.run(async {
        let mut txn = client.begin().await.unwrap().with_timeout(Duration::from_secs(1));
        let mut other = client.begin().await.unwrap();
        other.put("a", "newer");
        other.commit().await.unwrap();
        let mut other = client.begin().await.unwrap();
        other.get_for_update("z").await.unwrap();
        let refused = txn.batch_get_for_update(vec!["a".into(), "z".into()]).await;
        assert!(matches!(refused, Err(CommitError::GaveUp(_))), "{refused:?}");
        assert_eq!(txn.get("a").await, Ok(Some("newer".into())));
        txn.put("q", "written");
        txn.commit().await.unwrap().expect("it has written");
        assert_eq!(client.begin().await.unwrap().get("q").await, Ok(Some("written".into())));
        other.rollback();
    });
    world.run_ready_tasks();
    assert!(world.locks().is_empty(), "{:?}", world.locks());
}
