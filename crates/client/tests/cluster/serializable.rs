//! Serializable transactions, on stores that leave the validation to the client.

use kiva_api::store::SerializablePrewrite;
use kiva_client::IsolationLevel::{Serializable, Snapshot};
use kiva_client::{CommitError, KeyRange, RunError, Transaction};
use kiva_testkit::client_world::{CallFault, World};

use crate::transaction::commit_puts;

/// Returns the keys whose write, by a snapshot transaction, fails a transaction with these reads.
/// `b`, `d` and `f` exist.
fn conflicts(read: impl AsyncFn(&mut Transaction)) -> String {
    let fails = |isolation, key| {
        let world = World::txn(&["c"]);
        let client = world.fast_client();
        let committed = world.run(async {
            commit_puts(&client, &["b", "d", "f"], "old").await.expect("no contention");
            let mut txn = client.begin_with(isolation).await.expect("a timestamp");
            read(&mut txn).await;
            commit_puts(&client, &[key], "new").await.expect("readers block nobody");
            txn.put("z", "result");
            txn.commit().await
        });
        world.run_ready_tasks();
        assert_eq!(world.locks(), [""; 0]);
        assert_eq!(world.pairs(9).iter().any(|pair| pair.value == "result"), committed.is_ok());
        assert!(matches!(committed, Ok(_) | Err(CommitError::Conflict(_))), "{committed:?}");
        committed.is_err()
    };
    let keys = ["a", "b", "c", "d", "e", "f", "g"].into_iter();
    assert!(!keys.clone().any(|key| fails(Snapshot, key)));
    keys.filter(|key| fails(Serializable, key)).collect()
}

#[test]
fn exactly_the_keys_and_gaps_that_were_read_conflict() {
    let all = || KeyRange::prefix("");
    assert_eq!(conflicts(async |txn| drop(txn.get("b").await)), "b");
    assert_eq!(conflicts(async |txn| drop(txn.get("c").await)), "c");
    let keys = || vec!["e".into(), "b".into()];
    assert_eq!(conflicts(async |txn| drop(txn.batch_get(keys()).await)), "be");
    assert_eq!(conflicts(async |txn| drop(txn.scan(all(), 9).await)), "abcdefg");
    assert_eq!(conflicts(async |txn| drop(txn.scan(all(), 2).await)), "abcd");
    assert_eq!(conflicts(async |txn| drop(txn.scan_reverse(all(), 2).await)), "defg");
    assert_eq!(conflicts(async |txn| drop(txn.scan(KeyRange::prefix("e"), 1).await)), "e");
    let beside_a_lock = async |txn: &mut Transaction| {
        txn.get_for_update("y").await.unwrap();
        txn.get("d").await.unwrap();
    };
    assert_eq!(conflicts(beside_a_lock), "d");
}

#[test]
fn one_changed_value_among_many_scanned_ones_conflicts() {
    const KEYS: usize = 200;
    let world = World::txn(&[]);
    let client = world.fast_client();
    let committed = world.run(async {
        let mut fill = client.begin().await.expect("a timestamp");
        for number in 0..KEYS {
            fill.put(format!("k{number}"), "old");
        }
        fill.commit().await.expect("no contention");
        let mut txn = client.begin_with(Serializable).await.expect("a timestamp");
        assert_eq!(txn.scan(KeyRange::prefix("k"), KEYS).await.expect("no lock").len(), KEYS);
        commit_puts(&client, &["k7"], "new").await.expect("readers block nobody");
        txn.put("z", "result");
        txn.commit().await
    });
    assert!(matches!(committed, Err(CommitError::Conflict(_))), "{committed:?}");
}

/// Returns the reads that the commit of a write to `z` asks its store to validate, if it does.
fn offered_reads(read: impl AsyncFn(&mut Transaction)) -> Option<Vec<KeyRange>> {
    let world = World::txn(&[]);
    let client = world.fast_client();
    world.run(async {
        let mut txn = client.begin_with(Serializable).await.expect("a timestamp");
        read(&mut txn).await;
        txn.put("z", "result");
        txn.commit().await.expect("no contention");
    });
    world.state().offered_reads.pop()
}

/// A store commits in one phase if these are unchanged, so a missing one would allow write skew.
#[test]
fn a_store_is_asked_to_validate_all_reads_or_none() {
    let key_and_range = offered_reads(async |txn| {
        txn.get("a").await.unwrap();
        txn.scan(KeyRange::prefix("c"), 9).await.unwrap();
    });
    let key = KeyRange::new("a", "a\0").unwrap();
    assert_eq!(key_and_range, Some(vec![key, KeyRange::prefix("c")]));
    let only_the_written_key = offered_reads(async |txn| drop(txn.get("z").await));
    assert_eq!(only_the_written_key, None, "the prewrite checks that one");

    let count_with_a_scan = |keys: usize| {
        let offered = offered_reads(async |txn| {
            let keys = (0..keys).map(|number| format!("k{number}").into());
            txn.batch_get(keys.collect()).await.unwrap();
            txn.scan(KeyRange::prefix("c"), 9).await.unwrap();
        });
        offered.map(|reads| reads.len())
    };
    let most = SerializablePrewrite::READS_MAX;
    assert_eq!([most - 1, most].map(count_with_a_scan), [Some(most), None]);
}

#[test]
fn run_repeats_after_a_conflict_but_not_after_an_error_or_a_lost_answer() {
    let world = World::txn(&[]);
    let client = world.client();
    let attempts = std::cell::Cell::new(0);
    let seen = world.run(client.run(Serializable, async |txn| {
        attempts.update(|it| it + 1);
        let seen = txn.get("a").await?;
        if seen.is_none() {
            commit_puts(&client, &["a"], "new").await?;
        }
        txn.put("b", "copy");
        Ok(seen)
    }));
    assert_eq!((seen.unwrap(), attempts.get()), (Some("new".into()), 2));

    let failed = world.run(client.run::<()>(Serializable, async |txn| {
        txn.delete("a");
        Err("no funds".into())
    }));
    assert!(matches!(failed, Err(RunError::Body(_))));
    assert_eq!(world.pairs(9).len(), 2);

    for _ in 0..1000 {
        world.fault("KvCommit", CallFault::LoseAfter);
    }
    let settled = world.run(client.run(Serializable, async |txn| {
        attempts.update(|it| it + 1);
        txn.delete("a");
        Ok(())
    }));
    settled.unwrap();
    assert_eq!((world.pairs(9).len(), attempts.get()), (1, 3));
}
