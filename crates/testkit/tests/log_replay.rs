//! Tests of the checker for all transactional features, with correct histories and wrong ones.

use kiva_base::{Key, Timestamp};
use kiva_testkit::check::Value;
use kiva_testkit::check::commit_log::{Change, CommitLog};
use kiva_testkit::check::log_replay::{
    Answer, FedChange, Observations, ObservedBulkChange, ObservedFeed, ObservedFlashback,
    ObservedTxn, Step, WriteOp, check,
};

/// Run on the keys `a` to `c`, in which `a` has become 100 at timestamp 2.
struct Run {
    log: CommitLog,
    observed: Observations,
}

fn put(value: &'static str) -> Step {
    Step::Write(WriteOp::Put(value.into()))
}

fn read(value: &'static str) -> Step {
    Step::Read(Some(value.into()))
}

fn locking_read(value: &'static str) -> Step {
    Step::LockingRead(Some(value.into()))
}

impl Run {
    fn new() -> Self {
        let log = CommitLog::new(["a", "b", "c"].map(Key::from));
        let mut run = Self { log, observed: Observations::default() };
        run.txn(1, &[("a", put("100"))]);
        run.version("a", 1, 2, "100");
        run
    }

    /// Returns a run in which a rival has added 50 at timestamp 12.
    fn with_rival() -> Self {
        let mut run = Self::new();
        run.txn(11, &[("a", Step::Write(WriteOp::Add(50)))]);
        run.version("a", 11, 12, "150");
        run
    }

    fn txn(&mut self, start_ts: u64, steps: &[(&'static str, Step)]) -> &mut ObservedTxn {
        let begin = self.log.event();
        let steps = steps.iter().map(|(key, step)| ((*key).into(), step.clone(), self.log.event()));
        let start_ts = Timestamp(start_ts);
        let txn = ObservedTxn { start_ts, begin, steps: steps.collect(), ..Default::default() };
        self.observed.txns.push(ObservedTxn { reads_from_leader: true, ..txn });
        self.observed.txns.last_mut().expect("it was added")
    }

    fn version(&self, key: &'static str, start_ts: u64, commit_ts: u64, value: &'static str) {
        let change = Change::Data(Some(value.into()));
        self.log.add_version(&key.into(), Timestamp(start_ts), Timestamp(commit_ts), change);
    }

    /// Requests an import into `a`, or its deletion, and lets `apply` change the log.
    fn bulk(&mut self, import: Option<(Timestamp, Value)>, apply: fn(&Self), has_answer: bool) {
        let begin = self.log.event();
        apply(self);
        let acknowledged = has_answer.then(|| self.log.event());
        let change = ObservedBulkChange { keys: vec!["a".into()], import, begin, acknowledged };
        self.observed.bulk_changes.push(change);
    }

    #[track_caller]
    fn assert_accepted(&self) {
        assert_eq!(check(&self.log.keys(), &self.observed).map_err(|it| it.to_string()), Ok(()));
    }

    #[track_caller]
    fn assert_rejected(&self, reason: &str) {
        let anomaly = check(&self.log.keys(), &self.observed).expect_err("the history is wrong");
        assert!(anomaly.to_string().contains(reason), "{anomaly}");
    }
}

#[test]
fn a_read_has_the_value_of_its_snapshot_with_its_own_writes() {
    let mut run = Run::with_rival();
    run.txn(10, &[("a", read("100")), ("a", Step::Write(WriteOp::Add(1))), ("a", read("101"))]);
    run.assert_accepted();
    run.txn(12, &[("a", read("100"))]);
    run.assert_rejected("but the commits give");
}

#[test]
fn a_write_may_rest_on_a_locking_read_after_a_rival() {
    let mut run = Run::with_rival();
    run.txn(10, &[("a", read("100")), ("a", locking_read("150")), ("a", put("140"))]);
    run.version("a", 10, 20, "140");
    run.assert_accepted();
}

#[test]
fn lost_updates_are_found() {
    let add = || Step::Write(WriteOp::Add(-10));
    let cases = [
        (vec![read("100"), put("90")], "90", "has read a"),
        (vec![locking_read("100"), put("90")], "90", "has read a"),
        (vec![read("100"), put("90"), locking_read("90")], "90", "has read a"),
        (vec![read("100"), Step::Skipped, put("90")], "90", "has read a"),
        (vec![read("100"), add()], "140", "has read a"),
        (vec![put("90")], "90", "ignores the commit"),
        (vec![Step::Insert("90".into())], "90", "inserts a"),
        (vec![add()], "90", "turns a"),
    ];
    for (steps, left, reason) in cases {
        let mut run = Run::with_rival();
        run.txn(10, &Vec::from_iter(steps.into_iter().map(|step| ("a", step))));
        run.version("a", 10, 20, left);
        run.assert_rejected(reason);
    }
}

#[test]
fn atomic_operations_apply_in_their_order_to_the_value_before_the_commit() {
    use WriteOp::{Add, Delete, Max, Min, Put, PutCommitTs};
    let cases = [
        (vec![Max(200), Add(-10)], Some("190")),
        (vec![Add(-10), Min(145)], Some("140")),
        (vec![Delete, Max(-7)], Some("-7")),
        (vec![PutCommitTs], Some("20")),
        (vec![Add(i64::MAX), Put("1".into())], Some("1")),
        (vec![Add(i64::MAX)], None),
        (vec![Put("text".into()), Add(0)], None),
    ];
    for (ops, result) in cases {
        let steps = Vec::from_iter(ops.into_iter().map(|op| ("a", Step::Write(op))));
        for left in result.into_iter().chain([
            "150",
            "0",
            "text",
            "9223372036854775807",
            "9223372036854775957",
        ]) {
            let mut run = Run::with_rival();
            run.txn(13, &steps);
            run.version("a", 13, 20, left);
            if Some(left) == result {
                run.assert_accepted()
            } else {
                run.assert_rejected("turns a")
            }
        }
    }
}

#[test]
fn only_commits_of_different_keys_may_share_a_timestamp() {
    let mut run = Run::with_rival();
    run.txn(9, &[("b", Step::Write(WriteOp::Add(1)))]);
    run.version("b", 9, 12, "1");
    run.assert_accepted();
    run.txn(10, &[("a", Step::Write(WriteOp::Add(1)))]);
    run.version("a", 10, 12, "101");
    run.assert_rejected("ignores the commit");
}

#[test]
fn only_serializable_transactions_have_no_write_skew() {
    let mut run = Run::with_rival();
    run.txn(10, &[("a", read("100")), ("b", put("1"))]);
    run.version("b", 10, 20, "1");
    run.assert_accepted();
    run.observed.txns[2].is_serializable = true;
    run.assert_rejected("has read a");
}

#[test]
fn a_serializable_commit_precedes_or_follows_all_others_at_its_timestamp() {
    let run_with = |reads: &[(&'static str, Step)]| {
        // The first rival changes `a`, and the second one changes it back.
        let mut run = Run::with_rival();
        run.txn(19, &[("a", put("100")), ("b", put("1"))]);
        run.version("a", 19, 20, "100");
        run.version("b", 19, 20, "1");
        run.txn(10, &[reads, &[("c", put("2"))]].concat()).is_serializable = true;
        run.version("c", 10, 20, "2");
        run
    };
    let follows = ("a", read("100"));
    let precedes = ("b", Step::Read(None));
    run_with(std::slice::from_ref(&follows)).assert_accepted();
    run_with(std::slice::from_ref(&precedes)).assert_accepted();
    run_with(&[follows, precedes]).assert_rejected("has read a");
}

#[test]
fn a_commit_is_whole_and_agrees_with_every_answer() {
    let mut run = Run::new();
    run.txn(10, &[("a", put("1")), ("b", put("2"))]).answers.push(Answer::Committed(None));
    run.assert_rejected("an answer is wrong");
    run.version("a", 10, 20, "1");
    run.assert_rejected("0 versions of b");
    run.version("b", 10, 20, "2");
    run.assert_accepted();
    run.observed.txns[1].answers.push(Answer::Failed);
    run.assert_rejected("an answer is wrong");
    run.version("b", 10, 21, "2");
    run.assert_rejected("committed at");
    run.version("b", 30, 31, "3");
    run.assert_rejected("nobody wrote");
}

#[test]
fn a_transaction_begins_after_the_commits_that_are_acknowledged() {
    let mut run = Run::with_rival();
    run.observed.txns[1].acknowledged = Some(run.log.event());
    run.txn(10, &[("a", read("100"))]);
    run.assert_rejected("was acknowledged");
}

#[test]
fn an_import_without_an_answer_must_be_seen_once_a_leader_has_shown_it() {
    let mut run = Run::new();
    run.bulk(Some((Timestamp(5), "7".into())), |run| run.version("a", 5, 5, "7"), false);
    run.txn(10, &[("a", read("100"))]);
    run.txn(11, &[("a", read("7"))]);
    run.assert_accepted();
    run.txn(12, &[("a", read("100"))]);
    run.assert_rejected("but the commits give");
}

#[test]
fn a_successful_range_deletion_removes_the_history() {
    let mut run = Run::new();
    run.bulk(None, |run| run.log.add_deletion(&"a".into()), true);
    run.txn(3, &[("a", Step::Read(None))]);
    run.assert_accepted();
    run.txn(4, &[("a", read("100"))]);
    run.assert_rejected("but the commits give");

    let mut run = Run::new();
    run.bulk(None, |_| {}, true);
    run.assert_rejected("has left out a");
}

#[test]
fn an_insert_is_refused_only_over_a_value() {
    let delete = Step::Write(WriteOp::Delete);
    let cases = [
        ("a", Step::Lock, true),
        ("b", put("1"), true),
        ("b", Step::Lock, false),
        ("a", delete, false),
    ];
    for (key, before, exists) in cases {
        let mut run = Run::new();
        run.txn(10, &[(key, before), (key, Step::Insert("2".into()))]);
        run.observed.txns[1].duplicate = Some((key.into(), run.log.event()));
        if exists { run.assert_accepted() } else { run.assert_rejected("as a duplicate") }
    }
}

#[test]
fn a_feed_has_each_version_once() {
    for (count, start_ts, is_right) in
        [(1, 11, true), (0, 11, false), (2, 11, false), (1, 10, false)]
    {
        let [start_ts, commit_ts] = [start_ts, 12].map(Timestamp);
        let change = FedChange { commit_ts, start_ts, key: "a".into(), value: Some("150".into()) };
        let mut run = Run::with_rival();
        let changes = vec![change; count];
        run.observed.feeds.push(ObservedFeed {
            after: Timestamp(2),
            until: Timestamp(12),
            end: run.log.event(),
            changes,
        });
        if is_right { run.assert_accepted() } else { run.assert_rejected("the feed from") }
    }
}

#[test]
fn a_later_range_deletion_excuses_no_gap_of_a_feed() {
    let mut run = Run::with_rival();
    let end = run.log.event();
    run.observed.feeds.push(ObservedFeed {
        after: Timestamp(2),
        until: Timestamp(12),
        end,
        changes: Vec::new(),
    });
    run.bulk(None, |run| run.log.add_deletion(&"a".into()), true);
    run.assert_rejected("the feed from");
    run.observed.feeds[0].end = run.log.event();
    run.assert_accepted();
}

#[test]
fn a_flashback_restores_the_values_of_its_version() {
    let mut run = Run::with_rival();
    let [version, start_ts, commit_ts] = [5, 20, 21].map(Timestamp);
    let prepared = run.log.event();
    run.observed.flashbacks.push(ObservedFlashback { version, start_ts, commit_ts, prepared });
    run.assert_rejected("the flashback at");
    run.version("a", 20, 21, "100");
    run.assert_accepted();
}
