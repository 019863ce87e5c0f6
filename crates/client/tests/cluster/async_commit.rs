//! Async commit and 1PC: number of requests, and outcomes after lost answers.

use std::time::Duration;

use kiva_api::store::KvReply;
use kiva_base::{Key, KeyError, RegionError};
use kiva_client::{Client, CommitError, CommitModes, KvPair};
use kiva_testkit::client_world::{CallFault, World};

use crate::lost_answers::{lose_commit_answer, withhold_commit_ts};
use crate::resolver::crash_in_commit;
use crate::transaction::commit_puts;

async fn commit(
    client: &Client,
    keys: &[&'static str],
) -> Result<kiva_base::Timestamp, CommitError> {
    commit_puts(client, keys, "new")
        .await
        .map(|commit_ts| commit_ts.expect("something was written"))
}

/// Number of pairs visible to a later client.
fn count_pairs(world: &World) -> usize {
    world.pairs(1_000).len()
}

#[test]
fn a_transaction_of_one_request_commits_in_one_phase() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let commit_ts = world.run(commit(&client, &["a", "b"])).unwrap();
    assert_eq!(world.requests(), ["tso 1", "tso 1", "s1 KvPrewrite r1 a b primary=a one phase"]);
    assert!(world.locks().is_empty());
    assert_eq!(count_pairs(&world), 2);
    let before = client.snapshot(commit_ts.prev());
    assert_eq!(world.run(before.get("a")).unwrap(), None, "visible at the returned timestamp");
    assert_eq!(world.run(client.snapshot(commit_ts).get("a")).unwrap(), Some("new".into()));
    // The next transaction must not conflict with the previous one.
    for _ in 0..10 {
        world.run(commit(&client, &["a"])).unwrap();
    }
}

#[test]
fn a_bulk_put_commits_each_region_in_one_phase_and_leaves_no_lock_after_a_split() {
    let world = World::txn(&["g"]);
    let client = world.fast_client();
    let pair = |(key, value): (&'static str, &'static str)| KvPair {
        key: key.into(),
        value: value.into(),
    };
    let pairs = [("z", "old"), ("a", "1"), ("h", "2"), ("z", "3")].map(pair);
    world.run(client.bulk_put(pairs.to_vec())).unwrap();
    let mut trace = Vec::from_iter(world.requests().into_iter().filter(|it| it.starts_with('s')));
    trace.sort();
    assert_eq!(
        trace,
        ["s1 KvPrewrite r1 a primary=a one phase", "s2 KvPrewrite r2 h z primary=h one phase"]
    );
    assert_eq!(world.pairs(9), pairs[1..]);

    world.split(2, 9, Key::from("p").encode().0);
    // The new leader needs a timestamp for 1PC.
    world.stores().tick(1);
    world.run(client.bulk_put(pairs[..3].to_vec())).unwrap();
    assert!(world.locks().is_empty());
    assert_eq!(world.pairs(9)[2], pairs[0]);
}

#[test]
fn async_commit_prewrites_in_parallel_and_commits_in_the_background() {
    let world = World::txn(&["g", "p"]);
    let client = world.fast_client();
    world.run(commit(&client, &["a", "h", "z"])).unwrap();
    let mut trace = world.requests();
    trace[2..].sort();
    assert_eq!(
        trace,
        [
            "tso 1",
            "tso 1",
            "s1 KvPrewrite r1 a primary=a async",
            "s2 KvPrewrite r2 h primary=a async",
            "s3 KvPrewrite r3 z primary=a async",
        ]
    );
    assert_eq!(world.locks(), ["a", "h", "z"]);
    world.run_ready_tasks();
    assert!(world.locks().is_empty());
    assert_eq!(count_pairs(&world), 3);
}

#[test]
fn a_crashed_client_has_committed_all_or_nothing() {
    for calls in 0..=6 {
        let world = World::txn(&["g", "p"]);
        crash_in_commit(&world, &world.fast_crashing_client(calls), &["a", "h", "z"]);
        let expected = if calls < 3 { 0 } else { 3 };
        assert_eq!(count_pairs(&world), expected, "after {calls} calls");
        assert!(world.locks().is_empty(), "after {calls} calls: {:?}", world.locks());
    }
}

#[test]
fn a_lost_answer_is_retried() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    world.state().faults.push_back(("KvPrewrite", CallFault::LoseAfter));
    let commit_ts = world.run(commit(&client, &["a"])).unwrap();
    assert_eq!(world.run(client.snapshot(commit_ts).get("a")).unwrap(), Some("new".into()));
    assert_eq!(world.run(client.snapshot(commit_ts.prev()).get("a")).unwrap(), None);
}

/// The first attempt has committed the transaction. The rest continues with two-phase commit, and
/// must return the original commit timestamp, whichever phase learns it.
#[test]
fn a_split_after_a_lost_answer_keeps_the_commit_timestamp() {
    for is_withheld in [false, true] {
        let world = World::txn(&[]);
        let client = world.fast_client();
        lose_commit_answer(&world);
        if is_withheld {
            withhold_commit_ts(&world);
        }
        let commit_ts = world.run(commit(&client, &["a", "z"])).unwrap();
        world.run_ready_tasks();
        assert_eq!(world.trace().iter().any(|line| line.contains("KvCommit")), is_withheld);
        for key in ["a", "z"] {
            let read = |ts| world.run(client.snapshot(ts).get(key)).unwrap();
            assert_eq!([commit_ts.prev(), commit_ts].map(read), [None, Some("new".into())]);
        }
    }
}

/// The first attempt has committed the transaction, but at the last attempt its records have been
/// garbage-collected.
#[test]
fn an_old_commit_that_cannot_be_found_is_undetermined() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    lose_commit_answer(&world);
    withhold_commit_ts(&world);
    let too_old = KeyError::TooOld { as_of: kiva_base::Timestamp(1) };
    world.fault("KvCommit", CallFault::Answer(KvReply::Commit(Err(too_old))));
    let error = world.run(commit(&client, &["a", "z"])).unwrap_err();
    assert!(error.is_unknown(), "{error}");
    world.run_ready_tasks();
    assert!(!world.trace().iter().any(|line| line.contains("Rollback")));
    assert_eq!(count_pairs(&world), 2, "committed");
}

#[test]
fn lost_answers_leave_the_outcome_undetermined_and_keep_the_locks() {
    for (splits, keys) in [(&[][..], &["a"][..]), (&["m"], &["a", "z"])] {
        let world = World::txn(splits);
        let client = world.fast_client();
        for _ in 0..1_000 {
            world.state().faults.push_back(("KvPrewrite", CallFault::LoseAfter));
        }
        let error = world.run(commit(&client, keys)).unwrap_err();
        assert!(matches!(error, CommitError::Undetermined { .. }), "{error}");
        world.state().faults.clear();
        world.run_ready_tasks();
        assert!(!world.trace().iter().any(|line| line.contains("Rollback")));
        assert_eq!(count_pairs(&world), keys.len(), "committed");
    }
}

#[test]
fn a_conflict_rolls_back_the_other_locks() {
    let world = World::txn(&["m"]);
    let client = world.fast_client();
    let error = world.run(async {
        let mut late = client.begin().await.unwrap();
        commit(&client, &["z"]).await.unwrap();
        late.put("a", "late");
        late.put("z", "late");
        late.commit().await.unwrap_err()
    });
    assert!(matches!(error, CommitError::Conflict(_)), "{error}");
    world.run_ready_tasks();
    assert!(world.locks().is_empty());
    assert_eq!(count_pairs(&world), 1);
}

#[test]
fn a_one_phase_commit_that_is_split_falls_back_to_two_phases() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    world.run(commit(&client, &["a"])).unwrap();
    world.trace();
    world.split(1, 2, Key::from("m").encode().0);
    world.run(commit(&client, &["a", "z"])).unwrap();
    world.run_ready_tasks();
    assert!(world.trace().iter().any(|line| line.contains("KvCommit")));
    assert_eq!(count_pairs(&world), 2);
}

#[test]
fn a_transaction_with_many_keys_commits_in_two_phases() {
    let world = World::txn(&["m"]);
    let client = world.fast_client();
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        for number in 0..300 {
            txn.put(format!("a{number}"), "1");
        }
        txn.put("z", "1");
        txn.commit().await.unwrap()
    });
    assert!(!world.trace().iter().any(|line| line.contains("async")));
    world.run(async {
        let mut txn = client.begin().await.unwrap().with_commit_modes(CommitModes::TWO_PHASES);
        txn.put("a", "1");
        txn.commit().await.unwrap()
    });
    assert!(
        world.trace().iter().any(|line| line.contains("KvCommit")),
        "at the returned timestamp"
    );
}

/// A permanent refusal is not retried.
#[test]
fn a_permanent_refusal_is_not_undetermined() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let refusal = RegionError::EntryTooLarge {
        region: kiva_base::RegionId::new(1).unwrap(),
        size: 9,
        limit: 8,
    };
    world.state().faults.push_back(("KvPrewrite", CallFault::Refuse(refusal)));
    let before = world.elapsed();
    let error = world.run(commit(&client, &["a"])).unwrap_err();
    assert!(matches!(error, CommitError::Region(_)), "{error}");
    assert!(world.elapsed() - before < Duration::from_secs(1));
}

/// The stores of this test accept any timestamp, as TiKV and older ones of Kiva do.
#[test]
fn a_commit_after_a_read_in_the_future_is_visible_once_it_is_reported() {
    for keys in [&["a"][..], &["a", "z"]] {
        let world = World::txn(&["g"]);
        let client = world.fast_client();
        let ahead = read_ahead(&world, &client);
        assert!(world.run(commit(&client, keys)).unwrap() > ahead);
        let later = world.run(world.fast_client().begin()).unwrap();
        assert_eq!(world.run(later.get("a")), Ok(Some("new".into())));
    }
}

#[test]
fn a_commit_in_the_future_is_undetermined_without_a_scheduler() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    read_ahead(&world, &client);
    world.fault(
        "KvPrewrite",
        CallFault::First(Box::new(|world| world.state().scheduler_down = true)),
    );
    let error = world.run(commit(&client, &["a"])).unwrap_err();
    assert!(error.is_unknown(), "{error}");
}

/// Reads a key of the first store a second ahead of the scheduler, and returns that timestamp.
fn read_ahead(world: &World, client: &Client) -> kiva_base::Timestamp {
    world.accept_future_timestamps(Duration::from_secs(2));
    let now = world.run(client.timestamp()).unwrap();
    let ahead = kiva_base::Timestamp::new(now.physical_ms() + 1_000, 0);
    assert_eq!(world.run(client.snapshot(ahead).get("b")), Ok(None));
    ahead
}

#[test]
fn after_a_fallback_the_commit_is_not_below_the_async_locks_of_other_stores() {
    let world = World::txn(&["m"]);
    let client = world.fast_client();
    let mut txn = world.run(client.begin()).unwrap();
    world.run(txn.get_for_update("z")).unwrap();
    txn.put("a", "new");
    let ahead = read_ahead(&world, &client);
    // The store of the primary falls back.
    world.fault("KvPrewrite", CallFault::Answer(KvReply::Prewrite(Ok(Default::default()))));
    assert!(world.run(txn.commit()).unwrap() > Some(ahead));
    world.run(client.close());
    assert_eq!(world.locks(), [""; 0]);
    assert_eq!(count_pairs(&world), 1);
}

kiva_testkit::witnesses! {
    TxnFlaw::FallbackIgnoresAsyncLocks =>
        after_a_fallback_the_commit_is_not_below_the_async_locks_of_other_stores,
}
