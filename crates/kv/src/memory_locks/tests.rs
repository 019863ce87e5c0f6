//! Tests of in-memory locks: changes, replacement and the move to the log.

use kiva_base::error::LockKind;
use kiva_base::{Key, Timestamp};
use kiva_txn::lock::Lock;

use super::*;

fn record(kind: LockKind, ttl_ms: u64) -> Vec<u8> {
    let lock = Lock {
        for_update_ts: Timestamp(8),
        ..Lock::new(kind, Key("k".into()), Timestamp(7), ttl_ms)
    };
    lock.encode()
}

fn put(key: &str, kind: LockKind, ttl_ms: u64) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Lock, key.as_bytes(), &record(kind, ttl_ms));
    batch
}

fn delete(key: &str) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Lock, key.as_bytes());
    batch
}

fn applied(batch: &WriteBatch) -> Bytes {
    Bytes::copy_from_slice(batch.as_bytes())
}

fn names(locks: &MemoryLocks) -> String {
    let all: Vec<_> = locks.in_range(&KeyRange::ALL).map(|(key, _)| key).collect();
    String::from_utf8(all.concat()).expect("text")
}

#[test]
fn only_changes_of_pessimistic_locks_stay_in_memory() {
    assert!(changes_only_pessimistic_locks(&put("a", LockKind::Pessimistic, 1)));
    assert!(changes_only_pessimistic_locks(&delete("a")));
    assert!(!changes_only_pessimistic_locks(&put("a", LockKind::Put, 1)));
    let mut with_record = delete("a");
    with_record.put(Cf::Write, b"a", b"rolled back");
    assert!(!changes_only_pessimistic_locks(&with_record));
}

#[test]
fn a_lock_is_added_changed_and_removed_in_memory() {
    let mut locks = MemoryLocks::default();
    assert!(locks.apply_in_memory(&put("a", LockKind::Pessimistic, 1), &[]));
    assert!(locks.apply_in_memory(&put("a", LockKind::Pessimistic, 9), &[b"a"]));
    assert_eq!(locks.get(b"a").expect("kept").1, record(LockKind::Pessimistic, 9));
    assert!(!locks.apply_in_memory(&delete("b"), &[b"b"]), "that one is stored");
    assert!(locks.apply_in_memory(&delete("a"), &[b"a"]));
    assert_eq!((locks.len(), locks.bytes), (0, 0));
}

#[test]
fn a_replaced_lock_does_not_move_to_the_log() {
    let mut locks = MemoryLocks::default();
    for key in ["a", "b", "c"] {
        assert!(locks.apply_in_memory(&put(key, LockKind::Pessimistic, 1), &[]));
    }
    let prewrite = put("b", LockKind::Put, 1);
    let leaving = locks.begin_replacement(&prewrite);
    locks.on_proposed(&prewrite);
    let written = locks.move_to_log();
    let keys: Vec<_> = written.ops().map(|op| format!("{op:?}")).collect();
    assert_eq!(keys.len(), 2, "{keys:?}");
    assert_eq!(names(&locks), "abc", "until it is applied");

    // From now on all changes go to the log, in order.
    assert!(!locks.apply_in_memory(&delete("a"), &[b"a"]));
    assert!(!locks.apply_in_memory(&put("d", LockKind::Pessimistic, 1), &[]));
    locks.apply(&applied(&written));
    locks.apply(&applied(&prewrite));
    locks.end_replacement(&leaving);
    assert_eq!((names(&locks).as_str(), locks.bytes), ("", 0));
    for _ in 0..MEMORY_LOCKS_PAUSED_TIMESTAMPS {
        assert!(!locks.apply_in_memory(&put("d", LockKind::Pessimistic, 1), &[]));
        locks.on_timestamp();
    }
    assert!(locks.apply_in_memory(&put("d", LockKind::Pessimistic, 1), &[]));
}

/// The write runs into a leader change, and may be rejected because of it.
#[test]
fn a_lock_with_a_planned_replacement_moves_to_the_log() {
    let mut locks = MemoryLocks::default();
    assert!(locks.apply_in_memory(&put("a", LockKind::Pessimistic, 1), &[]));
    let leaving = locks.begin_replacement(&put("a", LockKind::Put, 1));
    assert_eq!(locks.move_to_log().ops().count(), 1);
    locks.end_replacement(&leaving);
    assert!(!locks.apply_in_memory(&delete("a"), &[b"a"]), "the log has it");
}

#[test]
fn a_lock_stays_if_its_replacement_is_rejected() {
    let mut locks = MemoryLocks::default();
    assert!(locks.apply_in_memory(&put("a", LockKind::Pessimistic, 1), &[]));
    let leaving = locks.begin_replacement(&put("a", LockKind::Put, 1));
    assert!(!locks.apply_in_memory(&delete("a"), &[b"a"]));
    locks.end_replacement(&leaving);
    assert!(locks.apply_in_memory(&delete("a"), &[b"a"]));
}

#[test]
fn memory_is_bounded() {
    let mut locks = MemoryLocks::default();
    let key = |number: usize| format!("{number:01000}");
    let most = (0..).take_while(|number| {
        locks.apply_in_memory(&put(&key(*number), LockKind::Pessimistic, 1), &[])
    });
    assert!((400..600).contains(&most.count()));
    assert!(locks.apply_in_memory(&delete(&key(0)), &[key(0).as_bytes()]));
    locks.clear(&KeyRange::ALL);
    assert_eq!((locks.len(), locks.bytes), (0, 0));
}
