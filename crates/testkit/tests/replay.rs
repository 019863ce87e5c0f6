//! Tests of the checker for atomic operations, with a correct history and wrong ones.

use kiva_base::{Key, KeyRange, Timestamp};
use kiva_testkit::check::Value;
use kiva_testkit::check::replay::WriteOp::{Add, Delete, Max, Min, Put, PutCommitTs};
use kiva_testkit::check::replay::{ObservedCommit, ObservedSnapshot, WriteOp, check};

/// Creates a commit that overlaps all others in real time.
fn commit(ts: u64, writes: &[(&'static str, WriteOp)]) -> ObservedCommit {
    let writes = writes.iter().map(|(key, op)| (Key::from(*key), op.clone())).collect();
    ObservedCommit { commit_ts: Timestamp(ts), end_event: 100 + ts, writes, ..Default::default() }
}

/// Creates a snapshot of all keys that overlaps all commits in real time.
fn snapshot(ts: u64, pairs: &[(&'static str, &'static str)]) -> ObservedSnapshot {
    let pairs = pairs.iter().map(|(key, value)| (Key::from(*key), Value::from(*value))).collect();
    ObservedSnapshot { ts: Timestamp(ts), begin_event: 0, range: KeyRange::ALL, pairs }
}

#[track_caller]
fn assert_rejected(commits: &[ObservedCommit], snapshots: &[ObservedSnapshot], reason: &str) {
    let anomaly = check(commits, snapshots).expect_err("the history is wrong").to_string();
    assert!(anomaly.contains(reason), "{anomaly}");
}

#[test]
fn operations_apply_in_the_order_of_commit_timestamps() {
    let commits = [
        commit(30, &[("n", Max(4)), ("n", Add(-10)), ("low", Delete)]),
        commit(10, &[("n", Add(5)), ("low", Min(7)), ("high", Max(-7))]),
        commit(20, &[("n", Min(2)), ("ts", PutCommitTs)]),
    ];
    let snapshots = [
        snapshot(9, &[]),
        snapshot(10, &[("high", "-7"), ("low", "7"), ("n", "5")]),
        ObservedSnapshot { range: KeyRange::prefix("n"), ..snapshot(29, &[("n", "2")]) },
        snapshot(30, &[("high", "-7"), ("n", "-6"), ("ts", "20")]),
    ];
    assert_eq!(check(&commits, &snapshots), Ok(()));
}

#[test]
fn a_lost_or_repeated_addition_is_rejected() {
    let commits = [commit(10, &[("n", Add(1))]), commit(11, &[("n", Add(2))])];
    for wrong in ["2", "5"] {
        assert_rejected(&commits, &[snapshot(11, &[("n", wrong)])], "the commits give");
    }
}

#[test]
fn a_marker_must_agree_with_the_outcome() {
    let commits = [commit(10, &[("marker", Put("1".into()))])];
    assert_rejected(&commits, &[snapshot(10, &[])], "marker = nothing");
    assert_rejected(&commits, &[snapshot(9, &[("marker", "1")])], "give nothing");
    assert_rejected(&[], &[snapshot(10, &[("marker", "1")])], "give nothing");
}

#[test]
fn a_value_that_is_not_the_reported_commit_timestamp_is_rejected() {
    let commits = [commit(10, &[("ts", PutCommitTs)])];
    assert_rejected(&commits, &[snapshot(12, &[("ts", "9")])], "the commits give");
}

#[test]
fn a_scan_with_a_repeated_key_or_one_beyond_its_range_is_rejected() {
    let commits = [commit(10, &[("n", Add(1))])];
    assert_rejected(&commits, &[snapshot(10, &[("n", "1"), ("n", "1")])], "twice");
    let beyond = ObservedSnapshot { range: KeyRange::prefix("a"), ..snapshot(10, &[("n", "1")]) };
    assert_rejected(&commits, &[beyond], "give nothing");
}

#[test]
fn a_write_over_an_unseen_addition_is_rejected() {
    let overwrite = commit(20, &[("n", Put("1".into()))]);
    let overwrite = ObservedCommit { reads: vec![("n".into(), None)], ..overwrite };
    assert_eq!(check(&[overwrite.clone(), commit(21, &[("n", Add(1))])], &[]), Ok(()));
    assert_rejected(&[overwrite, commit(19, &[("n", Add(1))])], &[], "has read n = nothing");
}

#[test]
fn a_committed_overflow_or_sum_of_text_is_rejected() {
    for first in [Add(i64::MAX), Put("text".into())] {
        let commits = [commit(10, &[("n", first)]), commit(11, &[("n", Add(1))])];
        assert_rejected(&commits, &[], "is committed at 11");
    }
}

#[test]
fn only_commits_of_different_keys_may_share_a_timestamp() {
    let first = commit(10, &[("n", Add(1))]);
    assert_eq!(check(&[first.clone(), commit(10, &[("m", Add(1))])], &[]), Ok(()));
    assert_rejected(&[first.clone(), first], &[], "two commits write n");
}

#[test]
fn nothing_is_ordered_before_a_commit_that_was_acknowledged_earlier() {
    let first = commit(20, &[("n", Add(1))]);
    let begin_event = first.end_event + 1;
    let stale = ObservedSnapshot { begin_event, ..snapshot(19, &[]) };
    assert_rejected(std::slice::from_ref(&first), &[stale], "was acknowledged");
    let late = ObservedCommit { begin_event, end_event: 200, ..commit(19, &[("n", Add(1))]) };
    assert_rejected(&[first, late], &[], "was acknowledged");
}
