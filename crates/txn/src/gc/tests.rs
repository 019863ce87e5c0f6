//! Tests of the garbage collection decisions, by example and with random records.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::Key;
use proptest::collection::btree_map;
use proptest::prelude::*;

use super::*;

fn write(kind: WriteKind, start_ts: u64, is_long: bool) -> Write {
    Write::new(
        kind,
        Timestamp(start_ts),
        (kind == WriteKind::Put && !is_long).then(|| Bytes::from("v")),
    )
}

/// Returns the decisions on records given newest first.
fn judge(safe_point: u64, records: &[(u64, Write)]) -> Vec<GcDecision> {
    let mut gc = KeyGc::new(Timestamp(safe_point));
    records.iter().map(|(commit_ts, write)| gc.decide(Timestamp(*commit_ts), write)).collect()
}

/// The drawing in the module documentation. Covers 4C-gc-safe-point.
#[test]
fn the_newest_put_at_the_safe_point_stays_and_older_versions_go() {
    let records = [
        (60, write(WriteKind::Put, 59, true)),
        (55, write(WriteKind::Lock, 54, false)),
        (48, write(WriteKind::Rollback, 48, false)),
        (40, write(WriteKind::Put, 39, true)),
        (30, write(WriteKind::Delete, 29, false)),
        (20, write(WriteKind::Put, 19, true)),
        (10, write(WriteKind::Put, 9, false)),
    ];
    use GcDecision::*;
    assert_eq!(
        judge(50, &records),
        [Keep, Keep, DropRecord, Keep, DropRecord, DropRecordAndValue, DropRecord]
    );
    assert_eq!(judge(9, &records), [Keep; 7]);
    assert_eq!(judge(40, &records)[3], Keep, "the newest version at the safe point stays");
    assert_eq!(judge(39, &records)[3], Keep);
}

/// Covers 4C-gc-safe-point: deletes go together with the versions that they hide.
#[test]
fn a_delete_at_the_safe_point_is_removed_with_all_older_versions() {
    let records = [
        (40, write(WriteKind::Delete, 39, false)),
        (30, write(WriteKind::Put, 29, true)),
        (20, write(WriteKind::Lock, 19, false)),
    ];
    use GcDecision::*;
    assert_eq!(judge(40, &records), [DropRecord, DropRecordAndValue, DropRecord]);
    // A delete above the safe point stays, and so do the versions that it hides.
    assert_eq!(judge(39, &records), [Keep, Keep, DropRecord]);
}

/// Returns the start timestamp of the transaction whose value a read returns.
fn read(records: &BTreeMap<u64, Write>, ts: u64) -> Option<Timestamp> {
    let mut data = records.range(..=ts).rev();
    data.find(|(_, write)| write.is_data())
        .filter(|(_, write)| write.kind == WriteKind::Put)
        .map(|(_, write)| write.start_ts)
}

/// The drawing in the documentation of [`CompactionGc`].
#[test]
fn a_compaction_drops_records_hidden_by_a_newer_version() {
    let dropped = |records: &[(u64, Write)]| -> Vec<bool> {
        let mut merged = CompactionGc::new(Timestamp(50));
        let decisions = records.iter().map(|(commit_ts, write)| {
            let stored = Key::from("key").encode().append_ts(Timestamp(*commit_ts));
            merged.is_garbage(&stored, &write.encode().into())
        });
        decisions.collect()
    };
    let put = |ts, is_long| (ts, write(WriteKind::Put, ts - 1, is_long));
    let delete = |ts| (ts, write(WriteKind::Delete, ts - 1, false));
    let rollback = |ts| (ts, write(WriteKind::Rollback, ts, false));
    assert_eq!(dropped(&[put(40, false), put(20, false), rollback(15)]), [false, true, true]);
    // Another table may have a version that the delete hides.
    assert_eq!(dropped(&[rollback(45), delete(40), put(30, false)]), [true, false, true]);
    assert_eq!(
        dropped(&[put(60, false), put(40, false)]),
        [false, false],
        "60 is above the safe point"
    );
    assert_eq!(dropped(&[put(40, true), put(20, true)]), [false, false], "values would stay");
}

proptest! {
    /// Covers 4C-gc-safe-point: a compaction of any tables changes no read at or above the safe
    /// point.
    #[test]
    fn compactions_of_some_records_change_no_read(
        records in btree_map(1..40_u64, (0..4_u8, any::<bool>(), any::<bool>()), 0..20),
        safe_point in 0..45_u64,
    ) {
        let kinds = [WriteKind::Put, WriteKind::Delete, WriteKind::Lock, WriteKind::Rollback];
        let mut merged = CompactionGc::new(Timestamp(safe_point));
        let mut before = BTreeMap::new();
        let mut after = BTreeMap::new();
        for (&ts, &(kind, is_long, is_merged)) in records.iter().rev() {
            let write = write(kinds[usize::from(kind)], ts - 1, is_long);
            let stored = Key::from("key").encode().append_ts(Timestamp(ts));
            if !(is_merged && merged.is_garbage(&stored, &write.encode().into())) {
                after.insert(ts, write.clone());
            }
            before.insert(ts, write);
        }
        for ts in safe_point..50 {
            prop_assert_eq!(read(&before, ts), read(&after, ts), "at {}", ts);
        }
    }

    /// Covers 4C-gc-safe-point: no read at or above the safe point changes, no record above it is
    /// dropped, and at most one record at or below it stays.
    #[test]
    fn reads_at_or_above_the_safe_point_do_not_change(
        records in btree_map(1..40_u64, (0..4_u8, any::<bool>()), 0..20),
        safe_point in 0..45_u64,
    ) {
        let kinds = [WriteKind::Put, WriteKind::Delete, WriteKind::Lock, WriteKind::Rollback];
        let before: BTreeMap<u64, Write> = records
            .iter()
            .map(|(&ts, &(kind, is_long))| (ts, write(kinds[usize::from(kind)], ts - 1, is_long)))
            .collect();
        let mut gc = KeyGc::new(Timestamp(safe_point));
        let mut after = before.clone();
        for (&ts, write) in before.iter().rev() {
            match gc.decide(Timestamp(ts), write) {
                GcDecision::Keep => {}
                verdict => {
                    let takes_value = verdict == GcDecision::DropRecordAndValue;
                    prop_assert_eq!(takes_value, write.has_long_value());
                    after.remove(&ts);
                }
            }
        }
        for ts in safe_point..50 {
            prop_assert_eq!(read(&before, ts), read(&after, ts), "at {}", ts);
        }
        prop_assert!(after.range(..=safe_point).count() <= 1);
        let above = |records: &BTreeMap<u64, Write>| records.range(safe_point + 1..).count();
        prop_assert_eq!(above(&before), above(&after));
    }
}
