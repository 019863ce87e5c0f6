//! Atomic operations, and transactions that only write.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use kiva_client::{CommitError, KeyRange, KvPair, LockWait, Transaction};
use kiva_testkit::client_world::{CallFault, World};

use crate::transaction::commit_puts;

/// Boundaries with which `a` and `z` are in one region, and in two.
pub(crate) const LAYOUTS: [&[&str]; 2] = [&[], &["m"]];

/// Formats pairs as `a=1 b=2`.
pub(crate) fn show(pairs: &[KvPair]) -> String {
    let show = |it: &KvPair| format!("{}={}", it.key.escaped(), String::from_utf8_lossy(&it.value));
    Vec::from_iter(pairs.iter().map(show)).join(" ")
}

/// Returns all that a later client sees, as `a=1 b=2`.
pub(crate) fn contents(world: &World) -> String {
    show(&world.pairs(usize::MAX))
}

/// Parses a value; an absent one is zero.
pub(crate) fn number(value: Option<Bytes>) -> i64 {
    value.map_or(0, |value| str::from_utf8(&value).unwrap().parse().unwrap())
}

/// Commits once, without the retries of `write`.
fn commit(world: &World, writes: impl FnOnce(&mut Transaction)) -> Result<u64, CommitError> {
    let client = world.fast_client();
    let mut txn = world.run(client.begin()).unwrap();
    writes(&mut txn);
    let committed = world.run(txn.commit());
    world.run(client.close());
    Ok(committed?.expect("it has written").0)
}

#[test]
fn operations_start_from_an_absent_key_and_then_from_its_number() {
    for layout in LAYOUTS {
        let world = World::txn(layout);
        for (operand, expected) in
            [(5, "a=5 b=5 z=5"), (-7, "a=-2 b=-7 z=5"), (10, "a=8 b=-7 z=10")]
        {
            let writes = |txn: &mut Transaction| {
                txn.add("a", operand);
                txn.min("b", operand);
                txn.max("z", operand);
            };
            commit(&world, writes).unwrap();
            assert_eq!(world.locks(), [""; 0]);
            assert_eq!(contents(&world), expected);
        }
    }
}

#[test]
fn a_transaction_reads_its_operations_in_their_order() {
    for layout in LAYOUTS {
        let world = World::txn(layout);
        let client = world.fast_client();
        world.run(commit_puts(&client, &["a", "b", "c", "d", "z"], "10")).unwrap();
        let mut txn = world.run(client.begin()).unwrap();
        txn.add("a", 5);
        txn.min("a", 12);
        txn.add("a", 1);
        txn.put("b", "1");
        txn.add("b", 1);
        txn.delete("c");
        txn.max("c", -3);
        txn.add("d", 1);
        txn.put("d", "word");
        txn.add("y", 4);
        txn.add("z", 1);
        txn.delete("z");
        let expected = "a=13 b=2 c=-3 d=word y=4";
        assert_eq!(world.run(txn.get("a")), Ok(Some("13".into())));
        let keys = ["a", "b", "c", "d", "y", "z"].map(Into::into).to_vec();
        assert_eq!(show(&world.run(txn.batch_get(keys)).unwrap()), expected);
        assert_eq!(show(&world.run(txn.scan(KeyRange::ALL, 9)).unwrap()), expected);
        assert_eq!(show(&world.run(txn.scan_reverse(KeyRange::ALL, 1)).unwrap()), "y=4");
        world.run(txn.commit()).unwrap();
        assert_eq!(contents(&world), expected);
    }
}

#[test]
fn an_addition_applies_to_the_newest_value_not_to_the_snapshot() {
    for layout in LAYOUTS {
        let world = World::txn(layout);
        let client = world.fast_client();
        let mut txn = world.run(client.begin()).unwrap();
        txn.add("a", 1);
        txn.put("z", "done");
        world.run(commit_puts(&client, &["a"], "41")).unwrap();
        world.run(txn.commit()).unwrap();
        assert_eq!(contents(&world), "a=42 z=done");
    }
}

#[test]
fn a_put_beside_an_addition_still_conflicts() {
    for layout in LAYOUTS {
        let world = World::txn(layout);
        let client = world.fast_client();
        let mut txn = world.run(client.begin()).unwrap();
        txn.add("a", 1);
        txn.put("z", "ours");
        world.run(commit_puts(&client, &["z"], "theirs")).unwrap();
        assert!(world.run(txn.commit()).unwrap_err().is_conflict());
        assert_eq!(contents(&world), "z=theirs");
    }
}

#[test]
fn concurrent_additions_never_conflict() {
    for layout in LAYOUTS {
        let world = World::txn(layout);
        world.state().latency = Duration::from_millis(1);
        let client = world.fast_client();
        let additions = Vec::from_iter((1..=20).map(|operand| {
            let mut txn = world.run(client.begin()).unwrap();
            txn.add("a", operand);
            txn.add("z", -1);
            txn.commit()
        }));
        for outcome in world.run(join_all(additions)) {
            outcome.unwrap();
        }
        assert_eq!(contents(&world), "a=210 z=-20");
    }
}

#[test]
fn additions_that_wait_for_the_disk_share_a_log_entry() {
    const COMMITS: u64 = 32;
    let world = World::txn(&[]);
    let client = world.fast_client();
    let proposed = || world.stores().executor(1).stats().proposed;
    let before = proposed();
    world.stores().store(1).is_disk_stalled = true;
    let additions = join_all((0..COMMITS).map(|_| client.write(|txn| txn.add("a", 1))));
    let disk = async {
        world.sleep(Duration::from_millis(50)).await;
        world.stores().resume_disk(1);
    };
    let (outcomes, ()) = world.run(join(additions, disk));
    let entries = proposed() - before;
    assert!(entries <= COMMITS / 4, "{entries} entries");

    // Each commit is a version of its own.
    let mut commits = Vec::from_iter(outcomes.into_iter().map(|it| it.unwrap().unwrap()));
    commits.sort();
    let values = commits.iter().map(|ts| number(world.run(client.snapshot(*ts).get("a")).unwrap()));
    assert_eq!(Vec::from_iter(values), Vec::from_iter(1..=COMMITS as i64));
}

#[test]
fn a_value_that_is_no_number_or_an_overflow_refuses_the_whole_commit() {
    let cases = [("ten", 1), ("", 1), ("1.5", 1), ("9223372036854775807", 1), ("-2", i64::MIN)];
    for layout in LAYOUTS {
        for (value, operand) in cases {
            let world = World::txn(layout);
            commit(&world, |txn| txn.put("z", value)).unwrap();
            let refused = commit(&world, |txn| {
                txn.add("a", 1);
                txn.put("b", "new");
                txn.add("z", operand);
            });
            assert!(matches!(refused, Err(CommitError::Refused(_))), "{value}: {refused:?}");
            assert_eq!(world.locks(), [""; 0]);
            assert_eq!(contents(&world), format!("z={value}"));
        }
    }
}

#[test]
fn a_value_holds_its_commit_timestamp() {
    for layout in LAYOUTS {
        let world = World::txn(layout);
        let stamp = |txn: &mut Transaction| {
            txn.put_commit_ts("a");
            txn.add("n", 1);
            txn.put_commit_ts("z");
            assert!(world.run(txn.get("a")).is_err(), "not known yet");
        };
        for count in 1..=2 {
            let commit_ts = commit(&world, stamp).unwrap();
            assert_eq!(contents(&world), format!("a={commit_ts} n={count} z={commit_ts}"));
        }
    }
}

#[test]
fn an_addition_is_applied_once_whichever_answer_is_lost() {
    let in_one_region = ["KvAtomicCommit"].map(|call| (LAYOUTS[0], call));
    let in_two = ["KvPessimisticLock", "KvPrewrite", "KvStampLocks", "KvCommit"];
    for (layout, call) in in_one_region.into_iter().chain(in_two.map(|call| (LAYOUTS[1], call))) {
        for fault in [CallFault::LoseBefore, CallFault::LoseAfter] {
            let world = World::txn(layout);
            let client = world.fast_client();
            world.fault(call, fault);
            let write = client.write(|txn| {
                txn.add("a", 1);
                txn.put_commit_ts("t");
                txn.add("z", 1);
            });
            let commit_ts = world.run(write).unwrap().unwrap().0;
            assert!(world.state().faults.is_empty(), "no {call} in {:?}", world.requests());
            assert_eq!(contents(&world), format!("a=1 t={commit_ts} z=1"), "{call}");
        }
    }
}

#[test]
fn a_retry_finds_its_commit_below_later_additions() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let other = world.fast_client();
    world.fault("KvAtomicCommit", CallFault::LoseAfter);
    let later = async {
        world.sleep(Duration::from_millis(1)).await;
        other.write(|txn| txn.add("a", 10)).await
    };
    let (first, second) = world.run(join(client.write(|txn| txn.add("a", 1)), later));
    assert!(first.unwrap() < second.unwrap());
    assert_eq!(contents(&world), "a=11");
}

#[test]
fn a_write_takes_one_timestamp_and_one_request() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let writes: [fn(&mut Transaction); 3] =
        [|txn| txn.put("a", "1"), |txn| txn.add("a", 1), |txn| txn.delete("b")];
    for write in writes {
        world.run(client.write(write)).unwrap().expect("it has written");
        world.run(client.close());
        let requests = world.requests();
        assert!(requests.len() == 2 && requests[0] == "tso 1", "{requests:?}");
    }
    assert_eq!(world.run(client.write(|_| ())), Ok(None));
    assert_eq!(contents(&world), "a=2");
}

#[test]
fn a_store_without_atomic_commits_gets_locks_instead() {
    let world = World::txn(&[]);
    commit(&world, |txn| txn.put("a", "1")).unwrap();
    world.fault("KvAtomicCommit", CallFault::Unserved);
    commit(&world, |txn| txn.add("a", 1)).unwrap();
    assert!(world.requests().iter().any(|line| line.contains("KvPessimisticLock")));
    assert_eq!(contents(&world), "a=2");
}

/// Sells the last item of the stock `a` while a rival does. Returns true after a conflict.
fn sale_conflicts(sell: impl AsyncFn(&mut Transaction)) -> bool {
    let [in_one_region, in_two] = LAYOUTS.map(|layout| {
        let world = World::txn(layout);
        commit(&world, |txn| txn.put("a", "1")).unwrap();
        let mut txn = world.run(world.fast_client().begin()).unwrap();
        commit(&world, |rival| rival.add("a", -1)).unwrap();
        world.run(sell(&mut txn));
        txn.add("z", 1);
        let conflicts = world.run(txn.commit()).is_err_and(|it| it.is_conflict());
        assert_eq!(contents(&world), if conflicts { "a=0" } else { "a=-1 z=1" });
        conflicts
    });
    assert_eq!(in_one_region, in_two);
    in_two
}

#[test]
fn an_operation_conflicts_if_its_key_was_read_from_the_snapshot() {
    assert!(sale_conflicts(async |txn| {
        txn.get("a").await.unwrap();
        txn.add("a", -1);
    }));
    assert!(sale_conflicts(async |txn| {
        txn.add("a", -1);
        txn.batch_get(vec!["a".into()]).await.unwrap();
    }));
    assert!(sale_conflicts(async |txn| {
        txn.scan(KeyRange::ALL, 1).await.unwrap();
        txn.add("a", -1);
        txn.get_for_update("a").await.unwrap();
    }));
    assert!(sale_conflicts(async |txn| {
        txn.scan_stream(KeyRange::ALL).next().await.unwrap().unwrap();
        txn.add("a", -1);
        txn.scan_for_update(KeyRange::ALL, 1, LockWait::SkipLocked).await.unwrap();
    }));
}

#[test]
fn an_operation_does_not_conflict_after_other_reads() {
    assert!(!sale_conflicts(async |txn| {
        txn.get("b").await.unwrap();
        txn.scan(KeyRange::prefix("c"), 9).await.unwrap();
        txn.add("a", -1);
    }));
    assert!(!sale_conflicts(async |txn| {
        txn.get("a").await.unwrap();
        assert_eq!(number(txn.get_for_update("a").await.unwrap()), 0);
        txn.add("a", -1);
    }));
}

kiva_testkit::witnesses! {
    TxnFlaw::AtomicRepeatsCommit => an_addition_is_applied_once_whichever_answer_is_lost,
    TxnFlaw::AtomicIgnoresEarlierOfBatch => additions_that_wait_for_the_disk_share_a_log_entry,
    TxnFlaw::AtomicIgnoresRead => an_operation_conflicts_if_its_key_was_read_from_the_snapshot,
}
