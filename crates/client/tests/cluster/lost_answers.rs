//! Outcomes reported after a lost answer. "Not committed" must be certain.

use std::time::Duration;

use kiva_api::store::KvReply;
use kiva_base::error::ConflictReason;
use kiva_base::{Key, KeyError, RegionError, RegionId, Timestamp};
use kiva_client::{Client, CommitError, Transaction};
use kiva_testkit::client_world::{CallFault, World};

use crate::transaction::write;

/// Data visible to a later client.
fn read_all(world: &World) -> Vec<(Key, String)> {
    let pairs = world.pairs(100);
    let text = |value: &[u8]| String::from_utf8(value.to_vec()).unwrap();
    pairs.into_iter().map(|pair| (pair.key, text(&pair.value))).collect()
}

fn begin(world: &World, client: &Client, keys: &[&'static str]) -> Transaction {
    let mut txn = world.run(client.begin()).unwrap();
    for &key in keys.iter() {
        txn.put(key, "new");
    }
    txn
}

/// The next prewrite commits `a` and `z` by 1PC, its answer is lost, and the region splits.
pub(crate) fn lose_commit_answer(world: &World) {
    world.fault("KvPrewrite", CallFault::LoseAfter);
    let split = |world: &World| world.split(1, 2, Key::from("m").encode().0);
    world.fault("KvPrewrite", CallFault::First(Box::new(split)));
}

/// The next two prewrites succeed without the timestamp of that commit, as on stores of 0.4.
pub(crate) fn withhold_commit_ts(world: &World) {
    for _ in 0..2 {
        world.fault("KvPrewrite", CallFault::Answer(KvReply::Prewrite(Ok(Default::default()))));
    }
}

fn assert_undetermined(world: &World, error: &CommitError) {
    assert!(matches!(error, CommitError::Undetermined { .. }), "{error}");
    world.state().faults.clear();
    world.state().scheduler_down = false;
    world.run_ready_tasks();
    assert!(!world.trace().iter().any(|line| line.contains("Rollback")), "no rollback");
    let new = |key: &'static str| (Key::from(key), "new".to_owned());
    assert_eq!(read_all(world), [new("a"), new("z")], "committed");
}

/// Continues with two-phase commit, whose commit times out.
#[test]
fn a_commit_refused_until_timeout_stays_undetermined() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let txn = begin(&world, &client, &["a", "z"]);
    lose_commit_answer(&world);
    withhold_commit_ts(&world);
    for _ in 0..1_000 {
        let busy = RegionError::ServerIsBusy { reason: "overloaded".into() };
        world.fault("KvCommit", CallFault::Refuse(busy));
    }
    let error = world.run(txn.commit()).unwrap_err();
    assert_undetermined(&world, &error);
}

#[test]
fn a_missing_timestamp_leaves_a_lost_commit_undetermined() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let txn = begin(&world, &client, &["a", "z"]);
    lose_commit_answer(&world);
    world.fault(
        "KvPrewrite",
        CallFault::First(Box::new(|world| world.state().scheduler_down = true)),
    );
    withhold_commit_ts(&world);
    let error = world.run(txn.commit()).unwrap_err();
    assert_undetermined(&world, &error);
}

/// The lock may be removed without a record, and then the delayed first attempt succeeds.
#[test]
fn a_lock_found_by_a_retry_proves_nothing() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let txn = begin(&world, &client, &["a"]);
    let mut later = world.run(client.begin()).unwrap();
    assert_eq!(world.run(later.get_for_update("a")), Ok(None));
    world.fault("KvPrewrite", CallFault::LoseBefore);
    let error = world.run(txn.commit()).unwrap_err();
    assert!(error.is_unknown(), "{error}");
}

/// A missing lock proves nothing either.
#[test]
fn a_pessimistic_lock_missing_on_retry_proves_nothing() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let mut txn = world.run(client.begin()).unwrap();
    assert_eq!(world.run(txn.get_for_update("a")), Ok(None));
    txn.put("a", "new");
    world.fault("KvPrewrite", CallFault::LoseBefore);
    let gone = KeyError::PessimisticLockLost { start_ts: txn.start_ts(), key: "a".into() };
    world.fault("KvPrewrite", CallFault::Answer(KvReply::Prewrite(Err(vec![gone]))));
    let error = world.run(txn.commit()).unwrap_err();
    assert!(error.is_unknown(), "{error}");
}

/// The existing value stays, or is covered by a newer record.
#[test]
fn a_value_found_by_a_retried_insert_is_proof() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    write(&world, &client, &["a"]);
    let mut txn = world.run(client.begin()).unwrap();
    txn.insert("a", "new").unwrap();
    world.fault("KvPrewrite", CallFault::LoseBefore);
    assert_eq!(world.run(txn.commit()), Err(CommitError::AlreadyExists("a".into())));
}

/// Async commit needs the locks of all keys, and one was refused.
#[test]
fn a_refusal_of_another_region_decides_a_lost_answer() {
    let world = World::txn(&["m"]);
    let client = world.fast_client();
    let txn = begin(&world, &client, &["a", "z"]);
    world.fault("KvPrewrite", CallFault::LoseAfter);
    let region = RegionId::new(1).unwrap();
    let refusal = RegionError::EntryTooLarge { region, size: 9, limit: 8 };
    world.fault("KvPrewrite", CallFault::Refuse(refusal));
    let error = world.run(txn.commit()).unwrap_err();
    assert!(matches!(error, CommitError::Region(_)), "{error}");
    // The store stays marked as unreachable for a while.
    world.run(world.sleep(Duration::from_secs(2)));
    assert!(world.locks().is_empty());
    assert_eq!(read_all(&world), []);
}

/// A key that is only checked has no record of the transaction, so a later write looks like an
/// earlier one.
#[test]
fn a_conflict_on_a_check_only_key_is_reported() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let mut txn = begin(&world, &client, &["a"]);
    txn.insert("x", "never").unwrap();
    txn.delete("x");
    world.fault("KvPrewrite", CallFault::LoseAfter);
    let conflict = KeyError::Conflict {
        start_ts: txn.start_ts(),
        conflict_start_ts: txn.start_ts().next(),
        conflict_commit_ts: Timestamp(txn.start_ts().0 + 2),
        key: "x".into(),
        primary: "a".into(),
        reason: ConflictReason::Optimistic,
    };
    world.fault("KvPrewrite", CallFault::Answer(KvReply::Prewrite(Err(vec![conflict]))));
    let error = world.run(txn.commit()).unwrap_err();
    assert!(matches!(error, CommitError::Conflict(_)), "{error}");
    world.run_ready_tasks();
    assert_eq!(read_all(&world), [], "not committed, as reported");
}

/// A reply to another command says nothing about this one.
#[test]
fn a_malformed_response_leaves_the_outcome_undetermined() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let txn = begin(&world, &client, &["a"]);
    world.fault("KvPrewrite", CallFault::Answer(KvReply::Rollback(Ok(()))));
    let error = world.run(txn.commit()).unwrap_err();
    assert!(error.is_unknown(), "{error}");
}
