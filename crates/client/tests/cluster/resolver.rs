//! Locks of other transactions: running, expired, committed, rolled back.

use std::time::Duration;

use kiva_base::{Key, KeyError, KeyRange};
use kiva_client::rpc::KvReply;
use kiva_client::{Client, CommitError, RetryCause, TxnReadError};
use kiva_testkit::client_world::{CallFault, World};

use crate::transaction::{commit_puts, write};

/// Commits `keys` with a client that crashes after some calls to stores.
pub(crate) fn crash_after(world: &World, calls: u64, keys: &[&'static str]) {
    crash_in_commit(world, &world.crashing_client(calls), keys);
}

/// Commits `keys` with a client that crashes.
pub(crate) fn crash_in_commit(world: &World, client: &Client, keys: &[&'static str]) {
    crash_in(world, commit_puts(client, keys, "dead"));
}

/// Runs the work of a client that crashes.
pub(crate) fn crash_in<T>(world: &World, work: impl Future<Output = T>) {
    let before = world.elapsed();
    // Simulated time hardly advances during the crash.
    let outcome = world.try_run(async {
        let mut work = std::pin::pin!(work);
        for _ in 0..1_000 {
            if futures_util::poll!(&mut work).is_ready() {
                return;
            }
            world.sleep(Duration::from_micros(100)).await;
        }
    });
    assert!(outcome.is_some());
    world.run_ready_tasks();
    world.drop_tasks();
    assert!(world.elapsed() - before < Duration::from_secs(1));
}

fn get(
    world: &World,
    client: &Client,
    key: &'static str,
) -> Result<Option<bytes::Bytes>, TxnReadError> {
    world.run(async {
        let snapshot = client.snapshot(client.timestamp().await.unwrap());
        snapshot.get(key).await
    })
}

#[test]
fn a_reader_bypasses_a_lock_that_will_commit_later() {
    let world = World::txn(&["m"]);
    let client = world.client();
    write(&world, &client, &["a", "z"]);
    crash_after(&world, 2, &["a", "z"]);
    assert_eq!(world.locks(), ["a", "z"]);
    world.trace();
    let before = world.elapsed();
    assert_eq!(get(&world, &client, "z"), Ok(Some("z".into())));
    assert!(world.elapsed() - before < Duration::from_millis(100), "without waiting");
    assert_eq!(
        world.trace(),
        ["tso 1", "s2 KvGet r2 z", "tso 1", "s1 KvCheckTxnStatus r1 a", "s2 KvGet r2 z"]
    );
}

#[test]
fn a_pushed_transaction_takes_a_later_timestamp() {
    let world = World::txn(&[]);
    let client = world.client();
    let reader = world.client();
    let (commit_ts, read_ts) = world.run(async {
        let mut txn = client.begin().await.unwrap();
        txn.put("a", "1");
        let read_ts = reader.timestamp().await.unwrap();
        let snapshot = reader.snapshot(read_ts);
        // Reads while the lock exists; the commit timestamp has been fetched before.
        let read = async {
            loop {
                if world.locks() == ["a"] {
                    return snapshot.get("a").await.unwrap();
                }
                world.sleep(Duration::from_micros(100)).await;
            }
        };
        let (committed, seen) = futures_util::join!(txn.commit(), read);
        assert_eq!(seen, None);
        (committed.unwrap().unwrap(), read_ts)
    });
    assert!(commit_ts > read_ts);
}

/// Between the read and the check, the lock was committed and the primary's record collected.
#[test]
fn a_reader_does_not_fail_if_a_transaction_that_seemed_rolled_back_is_committed() {
    let world = World::txn(&["m"]);
    let client = world.client();
    write(&world, &client, &["a", "z"]);
    crash_after(&world, 2, &["a", "z"]);
    world.advance_clock(Duration::from_secs(4));
    let committed = KeyError::Abort("the transaction is committed".into());
    world.fault("KvResolveLock", CallFault::Answer(KvReply::ResolveLocks(Err(committed))));
    assert_eq!(get(&world, &client, "z"), Ok(Some("z".into())));
}

#[test]
fn an_expired_transaction_is_rolled_back_by_a_reader() {
    let world = World::txn(&["m"]);
    let client = world.client();
    write(&world, &client, &["a", "z"]);
    crash_after(&world, 2, &["a", "z"]);
    world.advance_clock(Duration::from_secs(4));
    world.trace();
    assert_eq!(get(&world, &client, "z"), Ok(Some("z".into())));
    assert_eq!(
        world.trace(),
        [
            "tso 1",
            "s2 KvGet r2 z",
            "tso 1",
            "s1 KvCheckTxnStatus r1 a",
            "s2 KvResolveLock r2 z",
            "s2 KvGet r2 z",
        ]
    );
    assert!(world.locks().is_empty());
}

#[test]
fn a_lock_without_a_primary_is_removed_after_its_ttl() {
    let world = World::txn(&["m"]);
    let client = world.client();
    world.fault("KvPrewrite", CallFault::LoseBefore);
    crash_after(&world, 2, &["a", "z"]);
    assert_eq!(world.locks(), ["z"]);
    let started = world.elapsed();
    assert_eq!(get(&world, &client, "z"), Ok(None));
    let waited = world.elapsed() - started;
    assert!(waited > Duration::from_secs(2) && waited < Duration::from_secs(5), "{waited:?}");
    assert!(world.locks().is_empty());
}

/// Waiting could end in a deadlock.
#[test]
fn a_reader_does_not_wait_for_a_later_transaction() {
    let world = World::txn(&["m"]);
    let client = world.client();
    let mut older = world.run(async { client.begin().await.unwrap() });
    older.put("a", "1");
    older.put("z", "1");
    crash_after(&world, 1, &["z"]);
    assert_eq!(world.locks(), ["z"]);
    let started = world.elapsed();
    let outcome = world.run(async { older.commit().await });
    assert!(matches!(outcome, Err(CommitError::Conflict(_))), "{outcome:?}");
    assert!(world.elapsed() - started < Duration::from_millis(100), "it waited");
    world.run_ready_tasks();
    assert_eq!(world.locks(), ["z"], "its own are taken back");
}

#[test]
fn a_prewrite_after_a_rollback_fails() {
    let world = World::txn(&["m"]);
    let client = world.client();
    let error = world.run(async {
        let mut txn = client.begin().await.unwrap();
        txn.put("a", "1");
        txn.put("z", "1");
        // Another client has found a lock expired and rolled back the primary.
        world.roll_back("a", txn.start_ts());
        txn.commit().await.unwrap_err()
    });
    assert!(matches!(error, CommitError::RolledBack(_)), "{error}");
    assert!(error.is_retryable());
}

#[test]
fn a_reader_resolves_locks_of_a_committed_transaction() {
    let world = World::txn(&["m"]);
    let client = world.client();
    crash_after(&world, 3, &["a", "z"]);
    assert_eq!(world.locks(), ["z"]);
    assert_eq!(get(&world, &client, "z"), Ok(Some("dead".into())));
    assert!(world.locks().is_empty());
}

#[test]
fn a_writer_waits_for_live_locks_and_rolls_back_expired_ones() {
    let world = World::txn(&[]);
    let client = world.client();
    crash_after(&world, 1, &["a"]);
    let started = world.elapsed();
    write(&world, &client, &["a"]);
    let waited = world.elapsed() - started;
    assert!(waited > Duration::from_secs(2) && waited < Duration::from_secs(5), "{waited:?}");
    assert_eq!(get(&world, &client, "a"), Ok(Some("a".into())));
}

#[test]
fn a_timeout_on_a_lock_names_its_transaction() {
    let world = World::txn(&[]);
    let client = world.client();
    crash_after(&world, 1, &["a"]);
    let error = world.run(async {
        let txn = client.begin().await.unwrap();
        let mut txn = txn.with_timeout(Duration::from_secs(1));
        txn.put("a", "1");
        txn.commit().await.unwrap_err()
    });
    let kiva_client::CommitError::GaveUp(gave_up) = error else {
        panic!("{error}");
    };
    assert!(matches!(gave_up.last, RetryCause::Locked(_)), "{gave_up}");
}

#[test]
fn locks_of_a_page_are_resolved_with_one_status_check_per_transaction() {
    let world = World::txn(&["m"]);
    let client = world.client();
    crash_after(&world, 2, &["a", "b", "c", "z"]);
    world.advance_clock(Duration::from_secs(4));
    world.trace();
    world.run(async {
        let snapshot = client.snapshot(client.timestamp().await.unwrap());
        assert_eq!(snapshot.scan(KeyRange::ALL, 9).await, Ok(vec![]));
        let all = ["a", "z"].map(Key::from).to_vec();
        assert_eq!(snapshot.batch_get(all).await, Ok(vec![]));
    });
    let trace = world.trace();
    let asked = trace.iter().filter(|line| line.contains("CheckTxnStatus")).count();
    assert_eq!(asked, 1, "{trace:?}");
    assert!(trace.contains(&"s1 KvResolveLock r1 a b c".to_string()), "{trace:?}");
    assert!(world.locks().is_empty());
}

#[test]
fn a_large_transaction_is_resolved_region_by_region() {
    let world = World::txn(&["m"]);
    let client = world.client();
    let keys: Vec<&'static str> = vec![
        "a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "n", "o", "p", "q", "r", "s",
    ];
    crash_after(&world, 2, &keys);
    world.advance_clock(Duration::from_secs(4));
    world.trace();
    assert_eq!(get(&world, &client, "n"), Ok(None));
    let trace = world.trace();
    assert!(trace.contains(&"s2 KvResolveLock r2".to_string()), "{trace:?}");
    let left = world.locks();
    assert!(left.iter().all(|key| key.as_str() < "m"), "{left:?}");
}

#[test]
fn settling_finishes_half_transactions_and_lists_them() {
    let world = World::txn(&["m"]);
    let client = world.client();
    crash_after(&world, 3, &["a", "z"]);
    crash_after(&world, 2, &["b", "y"]);
    world.advance_clock(Duration::from_secs(4));
    let settled = world.run(async {
        client.settle_transactions(client.timestamp().await.unwrap()).await.unwrap()
    });
    let outcomes = settled.iter().map(|txn| (txn.primary.as_bytes(), txn.commit_ts.is_some()));
    assert_eq!(Vec::from_iter(outcomes), [(&b"a"[..], true), (b"b", false)]);
    assert!(world.locks().is_empty());
}
