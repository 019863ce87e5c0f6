//! Replicas that have collected different garbage apply the same write.

#![expect(clippy::unwrap_used, reason = "a test fails where it panics")]

use bytes::Bytes;
use kiva_base::{ClusterVersion, Key, KeyRange, Timestamp};
use kiva_engine::Engine;
use kiva_engine::memory::MemoryEngine;
use kiva_txn::reader::{MvccReader, OwnRecord};
use kiva_txn::write::{Write, WriteKind};
use kiva_txn::writer::MvccWriter;
use kiva_txn::*;

const PUT_TS: Timestamp = Timestamp(10);
const DELETE_TS: Timestamp = Timestamp(20);
const SAFE_POINT: Timestamp = Timestamp(30);
/// Last version whose rollbacks rewrite and replace commit records.
const OLD: ClusterVersion = ClusterVersion(5);

fn key() -> Key {
    "k".into()
}

/// Returns a replica of a deleted key, after its garbage collection up to this timestamp.
fn replica(gc_watermark: Timestamp) -> MemoryEngine {
    let engine = MemoryEngine::new();
    let mut writer = MvccWriter::new();
    let put = Write::new(WriteKind::Put, Timestamp(5), Some("deleted".into()));
    writer.put_write(&key().encode(), PUT_TS, &put);
    let delete = Write::new(WriteKind::Delete, Timestamp(15), None);
    writer.put_write(&key().encode(), DELETE_TS, &delete);
    engine.write(&writer.into_batch()).unwrap();
    let garbage = gc::gc_range(&*engine.snapshot(), &KeyRange::ALL.into(), gc_watermark).unwrap();
    engine.write(&garbage.batch).unwrap();
    engine
}

/// Rolls back on a leader, and returns what a follower has then: the value and the transaction.
fn on_follower(
    start_ts: Timestamp,
    [of_leader, of_follower]: [Timestamp; 2],
    version: ClusterVersion,
) -> (Option<Bytes>, OwnRecord) {
    let request = Rollback { keys: vec![key()], start_ts };
    let bounds = RollbackBounds { gc_watermark: of_leader, version };
    let outcome = rollback(&*replica(of_leader).snapshot(), &request, bounds).unwrap();
    let follower = replica(of_follower);
    follower.write(&outcome.batch).unwrap();
    let view = follower.snapshot();
    let read = Get { key: key(), version: Timestamp(100) };
    let value = get(&*view, &read, &ReadRules::default()).unwrap().unwrap();
    (value, MvccReader::new(&*view).own_record(&key().encode(), start_ts).unwrap())
}

#[test]
fn a_rollback_does_not_bring_back_a_put_that_a_follower_has_collected() {
    let roll_back = |version| on_follower(PUT_TS, [Timestamp::ZERO, SAFE_POINT], version);
    assert_eq!(roll_back(ClusterVersion::CURRENT), (None, OwnRecord::RolledBack));
    assert_eq!(roll_back(OLD).0, Some("deleted".into()));
}

#[test]
fn a_rollback_does_not_replace_a_delete_that_only_the_leader_has_collected() {
    let roll_back = |version| on_follower(DELETE_TS, [SAFE_POINT, Timestamp::ZERO], version);
    assert_eq!(roll_back(ClusterVersion::CURRENT), (None, OwnRecord::RolledBack));
    assert_eq!(roll_back(OLD).0, Some("deleted".into()));
}

#[test]
fn a_rollback_does_not_hide_a_commit_that_only_the_leader_has_collected() {
    let found = on_follower(Timestamp(15), [SAFE_POINT, Timestamp::ZERO], ClusterVersion::CURRENT);
    assert_eq!(found, (None, OwnRecord::Committed { commit_ts: DELETE_TS }));
}

#[test]
fn an_import_stays_hidden_below_a_delete_that_a_follower_has_collected() {
    let ts = DELETE_TS.prev();
    let pairs = vec![(key(), Some("imported".into()))];
    let request = WriteVersions { start_ts: ts, commit_ts: ts, pairs };
    let leader = replica(Timestamp::ZERO).snapshot();
    let follower = replica(SAFE_POINT);
    follower.write(&write_versions(&*leader, &request, ClusterVersion::CURRENT).unwrap()).unwrap();
    let read = Get { key: key(), version: SAFE_POINT };
    assert_eq!(get(&*follower.snapshot(), &read, &ReadRules::default()).unwrap(), Ok(None));
}

kiva_testkit::witnesses! {
    TxnFlaw::RollbackReplacesRecord => [
        a_rollback_does_not_bring_back_a_put_that_a_follower_has_collected,
        a_rollback_does_not_replace_a_delete_that_only_the_leader_has_collected,
    ],
}
