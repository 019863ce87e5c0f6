//! Migration from a source that misbehaves at chosen moments. The simulator has the random ones.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, poll_fn, ready};
use std::sync::MutexGuard;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};

use super::*;
use crate::follow::rules::revision_of;
use crate::follow::{FollowSource, TakeoverOrder};
use crate::keys::span;
use crate::limits::{BATCH_SIZE, FENCE_TIME_MAX, FOLLOW_BATCH, TAKEOVER_EXPIRY};
use crate::pb::alarm_request::AlarmAction;
use crate::records::{initial_state, set_state};

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
/// Time for a restart of the following, and for all that it then does.
const SETTLE: Duration = Duration::from_millis(1_500);

#[derive(Clone, Default)]
struct FakeEtcd(Arc<Mutex<FakeData>>);

#[derive(Default)]
struct FakeData {
    /// Number of times that another cluster has taken its place.
    replacements: u64,
    /// Events from revision 2 on. A watch can start only where each has a revision of its own.
    events: Vec<Event>,
    keys: BTreeMap<Bytes, KeyValue>,
    leases: BTreeMap<i64, i64>,
    auth: AuthState,
    fences: BTreeSet<u64>,
    /// Number of calls that have raised or removed an alarm.
    alarm_changes: usize,
    restarts: usize,
    reads: usize,
    /// Watches get no events from this position on.
    withheld_from: Option<usize>,
    /// Runs just before the next alarm is raised.
    before_fence: Option<fn(&mut FakeData)>,
    /// True to overwrite the first key while the next page is on its way.
    overtakes_page: bool,
    /// True to execute a fence without an answer.
    loses_fence_answer: bool,
}

impl FakeData {
    fn revision(&self) -> i64 {
        self.events.last().map_or(1, revision_of)
    }

    fn header(&self) -> Option<ResponseHeader> {
        let cluster_id = 9 + self.replacements;
        Some(ResponseHeader { cluster_id, revision: self.revision(), ..Default::default() })
    }

    fn put(&mut self, key: impl Into<Bytes>, value: &'static str) {
        self.put_at(self.revision() + 1, key, value.into(), 0);
    }

    fn put_at(&mut self, mod_revision: i64, key: impl Into<Bytes>, value: Bytes, lease: i64) {
        let new = KeyValue { key: key.into(), create_revision: mod_revision, ..Default::default() };
        let kv = self.keys.entry(new.key.clone()).or_insert(new);
        kv.mod_revision = mod_revision;
        kv.version += 1;
        kv.value = value;
        kv.lease = lease;
        self.events.push(Event { kv: Some(kv.clone()), ..Default::default() });
    }

    fn delete(&mut self, key: &'static str) {
        self.keys.remove(key.as_bytes());
        let mod_revision = self.revision() + 1;
        let kv = Some(KeyValue { key: key.into(), mod_revision, ..Default::default() });
        self.events.push(Event { r#type: EventType::Delete.into(), kv, prev_kv: None });
    }

    /// Writes a key that no watch hears of.
    fn put_unseen(&mut self) {
        self.withheld_from = Some(self.events.len());
        self.put("late", "");
    }

    fn set_password(&mut self, password: &'static str) {
        let user = User { password: password.into(), ..Default::default() };
        self.auth.users.insert("ann".into(), user);
        self.auth.revision += 1;
    }
}

impl FakeEtcd {
    fn data(&self) -> MutexGuard<'_, FakeData> {
        self.0.lock().unwrap()
    }

    fn answer<T: Send + 'static>(
        &self,
        serve: impl FnOnce(&FakeData) -> T,
    ) -> BoxFuture<'_, EtcdResult<T>> {
        let mut data = self.data();
        data.reads += 1;
        ready(Ok(serve(&data))).boxed()
    }
}

impl FollowSource for FakeEtcd {
    fn status(&self) -> BoxFuture<'_, EtcdResult<AuthStatusResponse>> {
        self.answer(|data| AuthStatusResponse {
            header: data.header(),
            enabled: data.auth.is_enabled,
            auth_revision: data.auth.revision,
        })
    }

    /// Wakes nobody: the test polls at each step.
    fn watch(&self, from: i64) -> BoxStream<'_, EtcdResult<Vec<Event>>> {
        let data = self.data();
        let restarts = data.restarts;
        let mut sent = if from == 0 { data.events.len() } else { from.max(2) as usize - 2 };
        let mut is_new = true;
        Box::pin(stream::poll_fn(move |_| {
            let data = self.data();
            let end = data.withheld_from.unwrap_or(data.events.len()).max(sent);
            if data.restarts != restarts {
                return Poll::Ready(None);
            }
            if !std::mem::take(&mut is_new) && end == sent {
                return Poll::Pending;
            }
            Poll::Ready(Some(Ok(data.events[std::mem::replace(&mut sent, end)..end].to_vec())))
        }))
    }

    fn range(&self, request: RangeRequest) -> BoxFuture<'_, EtcdResult<RangeResponse>> {
        /// Polls in which the member copies a write.
        const DELAY: usize = 40;
        let mut page = self.answer(|data| {
            let keys = span(&request.key, &request.range_end);
            let mut found = data.keys.values().filter(|it| keys.contains(&it.key)).cloned();
            let kvs = found.by_ref().take(request.limit as usize).collect();
            RangeResponse { header: data.header(), kvs, more: found.next().is_some(), count: 0 }
        });
        let mut data = self.data();
        if !std::mem::take(&mut data.overtakes_page) {
            return page;
        }
        data.put(KEYS[0], "overtaking");
        let mut polls = 0..DELAY;
        poll_fn(move |it| if polls.next().is_some() { Poll::Pending } else { page.poll_unpin(it) })
            .boxed()
    }

    fn leases(&self) -> BoxFuture<'_, EtcdResult<BTreeSet<i64>>> {
        self.answer(|data| data.leases.keys().copied().collect())
    }

    fn lease(&self, id: i64) -> BoxFuture<'_, EtcdResult<LeaseRecord>> {
        self.answer(|data| LeaseRecord { id, ttl: data.leases.get(&id).copied().unwrap_or(0) })
    }

    fn auth(&self) -> BoxFuture<'_, EtcdResult<AuthState>> {
        self.answer(|data| data.auth.clone())
    }

    fn alarm(&self, request: AlarmRequest) -> BoxFuture<'_, EtcdResult<AlarmResponse>> {
        let mut data = self.data();
        data.alarm_changes += usize::from(request.action() != AlarmAction::Get);
        match request.action() {
            AlarmAction::Get => {}
            AlarmAction::Deactivate => _ = data.fences.remove(&request.member_id),
            AlarmAction::Activate => {
                if let Some(event) = data.before_fence.take() {
                    event(&mut data);
                }
                data.fences.insert(request.member_id);
                if data.loses_fence_answer {
                    return pending().boxed();
                }
            }
        }
        let alarm = |id: &u64| AlarmMember { member_id: *id, alarm: request.alarm };
        let alarms = data.fences.iter().map(alarm).collect();
        ready(Ok(AlarmResponse { header: data.header(), alarms })).boxed()
    }
}

/// Member that has copied [`KEYS`], a lease and a user.
struct TestMigration {
    test: TestMember,
    etcd: FakeEtcd,
    following: BoxFuture<'static, ()>,
}

impl TestMigration {
    fn start() -> Self {
        Self::start_in(FollowStage::Following)
    }

    fn start_in(stage: FollowStage) -> Self {
        let follow = Some(FollowState { stage: stage.into(), ..Default::default() });
        let mut initial = WriteBatch::new();
        set_state(&mut initial, &GroupState { follow, ..initial_state() });
        let options = Options { compare_page_size: 1, ..Default::default() };
        let test = TestMember::start_on(options, initial);
        let etcd = FakeEtcd::default();
        for key in KEYS {
            etcd.data().put(key, "first");
        }
        etcd.data().leases.insert(1, 60);
        etcd.data().auth.revision = 1;
        etcd.data().set_password("first");
        let member = test.member.clone();
        let source = etcd.clone();
        let follow = async move { member.follow(|| ready(Ok(source.clone()))).await };
        let mut migration = Self { test, etcd, following: follow.fuse().boxed() };
        migration.wait(TICK);
        migration
    }

    /// Runs the member and the clock until the request ends; `None` if it is dropped at `limit`.
    fn run<T>(&mut self, limit: Duration, request: impl Future<Output = T>) -> Option<T> {
        /// Rounds between member and replica in which no time passes.
        const ROUNDS: usize = 4;
        let mut request = pin!(request);
        for _ in 0..limit.as_millis() / RETRY_INTERVAL.as_millis() {
            for _ in 0..ROUNDS {
                self.following.as_mut().now_or_never();
                if let Some(output) = request.as_mut().now_or_never() {
                    return Some(output);
                }
                self.test.step();
            }
            self.test.clock.advance(RETRY_INTERVAL);
        }
        None
    }

    fn wait(&mut self, time: Duration) {
        self.run(time, pending::<()>());
    }

    /// Takes over if `on_plan` says so.
    fn ask(&mut self, on_plan: fn(&mut FakeData) -> bool) -> EtcdResult<TakeoverReport> {
        let member = self.test.member.clone();
        let etcd = self.etcd.clone();
        let confirmation = async { on_plan(&mut etcd.data()) }.boxed();
        let order =
            TakeoverOrder { is_forced: false, timeout: None, report: &|_| (), confirmation };
        let takeover = member.take_over(&INTERNAL, ready(Ok(etcd.clone())), order);
        self.run(2 * REQUEST_TIMEOUT, takeover).expect("the request ends")
    }

    /// Asks for the plan, and returns all reports, with the result as the last.
    fn reports(&mut self, is_forced: bool) -> Vec<TakeoverReport> {
        let member = self.test.member.clone();
        let reports = Mutex::new(Vec::new());
        let report = |report| reports.lock().unwrap().push(report);
        let confirmation = ready(false).boxed();
        let order = TakeoverOrder { is_forced, timeout: None, report: &report, confirmation };
        let rehearsal = member.take_over(&INTERNAL, ready(Ok(self.etcd.clone())), order);
        report(self.run(SETTLE, rehearsal).unwrap().unwrap());
        reports.into_inner().unwrap()
    }

    /// Puts the key for a caller that announces a timeout, and leaves after `patience`.
    fn put(
        &mut self,
        value: &str,
        timeout: Duration,
        patience: Duration,
    ) -> Option<EtcdResult<i64>> {
        let member = self.test.member.clone();
        let connect = ready(Ok(self.etcd.clone()));
        let put = member.take_over_by_key(&INTERNAL, connect, value.as_bytes(), Some(timeout));
        self.run(patience, put).map(|put| put.map(|it| it.header.unwrap().revision))
    }

    fn put_patiently(&mut self, value: &str) -> EtcdResult<i64> {
        self.put(value, SETTLE, SETTLE).expect("the answer comes within the timeout")
    }

    fn view(&self) -> MvccView {
        self.test.member.local_view().unwrap()
    }

    fn leases(&self) -> Vec<(i64, i64)> {
        self.view().leases().unwrap().iter().map(|lease| (lease.id, lease.ttl)).collect()
    }

    /// Checks that a takeover was refused, and that the source takes writes as before.
    #[track_caller]
    fn assert_refused<T: std::fmt::Debug>(&self, result: EtcdResult<T>, reason: &str) {
        let error = result.unwrap_err();
        assert!(error.is_refusal() && error.text.contains(reason), "{error}");
        assert_eq!(self.view().state.follow.unwrap().stage(), FollowStage::Following);
        assert!(self.etcd.data().fences.is_empty());
    }
}

#[test]
fn leases_and_users_arrive_without_a_takeover() {
    let mut migration = TestMigration::start();
    migration.etcd.data().leases = BTreeMap::from([(2, 80)]);
    migration.etcd.data().set_password("second");
    migration.wait(SETTLE);
    assert_eq!(migration.leases(), [(2, 80)]);
    assert_eq!(migration.view().auth().unwrap().users["ann"].password, "second");
}

/// A forced takeover may come before the next look at the leases.
#[test]
fn a_key_arrives_with_its_lease_even_if_that_has_ended() {
    let mut migration = TestMigration::start();
    migration.etcd.data().leases.insert(2, 80);
    for (revision, lease) in [(7, 0), (8, 2), (9, 3)] {
        migration.etcd.data().put_at(revision, format!("of {lease}"), Bytes::new(), lease);
    }
    migration.wait(TICK);
    assert_eq!(migration.leases(), [(1, 60), (2, 80), (3, 1)]);
}

#[test]
fn a_revision_arrives_whole_whatever_its_size() {
    let mut migration = TestMigration::start();
    for (revision, size) in [(7, 1), (8, BATCH_SIZE), (9, 1)] {
        for key in KEYS {
            let key = format!("{key}{revision}");
            migration.etcd.data().put_at(revision, key, vec![0; size].into(), 0);
        }
    }
    migration.wait(TICK);
    let copied = migration.view().range(&prefix("")).unwrap().kvs;
    assert!(copied.iter().eq(migration.etcd.data().keys.values()), "{} keys", copied.len());
}

#[test]
fn a_source_that_changes_behind_a_running_watch_is_left_for_good() {
    let changes: [(fn(&mut FakeData), _); 2] =
        [(|data| data.replacements += 1, "replaced"), (|data| data.events.truncate(3), "restored")];
    for (change, reason) in changes {
        let mut migration = TestMigration::start();
        change(&mut migration.etcd.data());
        migration.wait(SETTLE);
        assert!(migration.view().follow_failure().unwrap().text.contains(reason));
        let reads = migration.etcd.data().reads;
        migration.wait(SETTLE);
        assert_eq!(migration.etcd.data().reads, reads);
    }
}

/// Later writes hide the difference from the comparison of keys.
#[test]
fn the_last_revision_is_compared_however_the_watch_divides_its_responses() {
    for withheld_from in [KEYS.len() - 1, KEYS.len()] {
        let mut migration = TestMigration::start();
        let mut etcd = migration.etcd.data();
        etcd.events.pop();
        etcd.keys.remove("e".as_bytes());
        etcd.put("e", "other");
        etcd.put("e", "later");
        etcd.restarts += 1;
        etcd.withheld_from = Some(withheld_from);
        drop(etcd);
        migration.wait(SETTLE);
        migration.etcd.data().withheld_from = None;
        migration.wait(TICK);
        assert!(migration.view().follow_failure().unwrap().text.contains("restore"));
    }
}

/// Both histories end with the same keys, at the same revision.
#[test]
fn a_restore_is_noticed_when_the_last_revision_deletes_another_key() {
    let mut migration = TestMigration::start();
    migration.etcd.data().put("before", "");
    migration.etcd.data().delete("before");
    migration.wait(SETTLE);
    migration.etcd.data().restarts += 1;
    migration.wait(SETTLE);
    assert_eq!(migration.view().follow_failure(), None, "a restart is no restore");

    let mut etcd = migration.etcd.data();
    etcd.events.truncate(KEYS.len());
    etcd.put("after", "");
    etcd.delete("after");
    etcd.restarts += 1;
    drop(etcd);
    migration.wait(SETTLE);
    assert!(migration.view().follow_failure().unwrap().text.contains("restored"));
}

#[test]
fn a_rehearsal_counts_what_it_has_compared_and_changes_nothing() {
    let mut migration = TestMigration::start();
    let plan = migration.ask(|_| false).unwrap();
    assert_eq!(plan.phase(), TakeoverPhase::Planned);
    assert_eq!((plan.revision, plan.keys, plan.leases, plan.users, plan.roles), (6, 5, 1, 1, 0));
    assert_eq!((plan.source_revision, plan.is_auth_enabled), (6, false));
    let mut etcd = migration.etcd.data();
    etcd.auth.roles.insert("reader".into(), Default::default());
    etcd.auth.is_enabled = true;
    drop(etcd);
    let plan = migration.ask(|_| false).unwrap();
    assert_eq!((plan.roles, plan.is_auth_enabled), (1, true));
    assert_eq!(migration.etcd.data().alarm_changes, 0);
    assert!(migration.view().is_following());
}

#[test]
fn a_takeover_has_all_that_came_before_the_fence() {
    let mut migration = TestMigration::start();
    // Neither is visible in the ids of the leases, or in the version of the users.
    migration.etcd.data().leases.insert(1, 70);
    migration.etcd.data().auth.users.get_mut("ann").unwrap().roles.push("root".into());
    migration.etcd.data().before_fence = Some(|data| {
        data.put("a", "last");
        data.leases.insert(2, 80);
    });
    let done = migration.ask(|_| true).unwrap();
    assert_eq!((done.phase(), done.revision, done.changes), (TakeoverPhase::Done, 7, 1));
    let view = migration.view();
    let etcd = migration.etcd.data();
    assert!(!view.is_following() && !done.was_fenced && !etcd.fences.is_empty());
    assert_eq!(view.range(&prefix("")).unwrap().kvs, Vec::from_iter(etcd.keys.values().cloned()));
    assert_eq!(Vec::from_iter(view.leases().unwrap().iter().map(|it| it.ttl)), [70, 80]);
    assert_eq!(view.auth().unwrap().users, etcd.auth.users);
}

#[test]
fn changes_while_the_operator_reads_the_plan_are_compared_too() {
    let mut migration = TestMigration::start();
    let done = migration.ask(|data| {
        for number in 0..2 * FOLLOW_BATCH {
            data.put(format!("new{number}"), "");
        }
        data.set_password("second");
        true
    });
    assert_eq!(done.unwrap().changes, 2 * FOLLOW_BATCH as u64);
    assert_eq!(migration.view().auth().unwrap().users["ann"].password, "second");
}

#[test]
fn a_comparison_reports_its_progress() {
    let first = TestMigration::start().reports(false).remove(0);
    assert_eq!((first.phase(), first.keys, first.keys_total), (TakeoverPhase::Comparing, 1, 5));
}

#[test]
fn the_plan_of_a_forced_takeover_tells_the_state_of_both_sides() {
    let mut migration = TestMigration::start();
    migration.etcd.data().events.truncate(3);
    migration.wait(SETTLE);
    let plan = migration.reports(true).remove(0);
    assert_eq!((plan.revision, plan.source_revision, plan.was_fenced), (6, 4, false));
    assert!(plan.stop_reason.contains("restored"), "{plan:?}");

    migration.etcd.data().fences.insert(77);
    assert_eq!(migration.put_patiently("force"), Ok(6));
    migration.test.grant(5, "later");
    let repeated = migration.reports(true).remove(0);
    assert_eq!((repeated.phase(), repeated.revision), (TakeoverPhase::DoneBefore, 6));
    assert!(repeated.was_fenced);
}

#[test]
fn a_cluster_that_stalls_after_the_confirmation_does_not_fence() {
    let mut migration = TestMigration::start();
    let member = migration.test.member.clone();
    let clock = migration.test.clock.clone();
    let connect = ready(Ok(migration.etcd.clone()));
    let mut put = pin!(member.take_over_by_key(&INTERNAL, connect, b"now", None));
    let mut stall = Some(FENCE_TIME_MAX + TICK);
    let stalling = poll_fn(|context| {
        let stage = member.local_view().unwrap().state.follow.unwrap().stage();
        if let Some(stall) = stall.take_if(|_| stage == FollowStage::TakingOver) {
            clock.advance(stall);
        }
        put.as_mut().poll(context)
    });
    let error = migration.run(SETTLE, stalling).unwrap().unwrap_err();
    assert!(error.text.contains("has stalled"), "{error}");
    assert_eq!(migration.etcd.data().alarm_changes, 0);
}

#[test]
fn a_page_is_compared_at_the_revision_at_which_it_was_read() {
    let mut migration = TestMigration::start();
    migration.etcd.data().overtakes_page = true;
    assert_eq!(migration.ask(|_| true).unwrap().revision, 7);
}

#[test]
fn only_its_key_asks_for_the_takeover() {
    let asks = |key: &'static str| {
        EtcdMember::asks_for_takeover(&PutRequest { key: key.into(), ..Default::default() })
    };
    assert!(asks("/kiva/takeover") && !asks("/kiva/other"));
}

#[test]
fn a_difference_on_any_page_is_found_before_the_fence() {
    let mut migration = TestMigration::start();
    let keys = migration.etcd.data().keys.clone();
    for key in ["\0", "a", "bb", "e", "z"].map(Bytes::from) {
        let mut etcd = migration.etcd.data();
        etcd.keys = keys.clone();
        if etcd.keys.remove(&key).is_none() {
            etcd.keys.insert(key.clone(), KeyValue { key, ..Default::default() });
        }
        drop(etcd);
        let refused = migration.ask(|_| true);
        migration.assert_refused(refused, "keys differ");
    }
    assert_eq!(migration.etcd.data().alarm_changes, 0);
}

#[test]
fn events_must_be_exactly_those_of_the_history() {
    let migration = TestMigration::start();
    let view = migration.view();
    let events = migration.etcd.data().events.clone();
    assert_eq!(view.compare_events(&events[1..3], 2), Ok(()));
    assert!(view.compare_events(&events[1..3], 1).is_err());
    assert!(view.compare_events(&[events[1].clone(), events[3].clone()], 2).is_err());
    let deletion = Event { r#type: EventType::Delete.into(), ..events[1].clone() };
    assert!(view.compare_events(&[deletion], 2).is_err());
}

#[test]
fn a_restart_of_the_source_after_the_comparison_ends_the_takeover() {
    let mut migration = TestMigration::start();
    migration.etcd.data().before_fence = Some(|data| data.restarts += 1);
    let refused = migration.ask(|data| {
        data.put("a", "second");
        true
    });
    migration.assert_refused(refused, "watch");
}

#[test]
fn a_takeover_that_fails_after_the_fence_lifts_it() {
    let mishaps: [(fn(&mut FakeData), _); 2] =
        [(FakeData::put_unseen, "in time"), (|data| data.set_password("second"), "users")];
    for (mishap, reason) in mishaps {
        let mut migration = TestMigration::start();
        migration.etcd.data().before_fence = Some(mishap);
        let refused = migration.put_patiently("now");
        migration.assert_refused(refused, reason);
        migration.etcd.data().withheld_from = None;
        assert!(migration.put_patiently("now").is_ok());
    }
}

#[test]
fn a_fence_without_an_answer_is_no_refusal() {
    let mut migration = TestMigration::start();
    migration.etcd.data().loses_fence_answer = true;
    let error = migration.ask(|_| true).unwrap_err();
    assert!(!error.is_refusal() && error.text.contains("may refuse writes"), "{error}");
}

#[test]
fn a_cluster_that_is_behind_does_not_fence() {
    let mut migration = TestMigration::start();
    migration.etcd.data().put_unseen();
    let refused = migration.put_patiently("now");
    migration.assert_refused(refused, "--command-timeout");
    let refused = migration.ask(|_| true);
    migration.assert_refused(refused, "stays at revision 6 of 7");
    assert_eq!(migration.etcd.data().alarm_changes, 0);
}

#[test]
fn a_takeover_whose_caller_has_gone_expires_and_can_be_repeated() {
    let mut migration = TestMigration::start();
    migration.etcd.data().before_fence = Some(FakeData::put_unseen);
    assert_eq!(migration.put("now", REQUEST_TIMEOUT, SETTLE), None);
    migration.etcd.data().withheld_from = None;
    assert_eq!(migration.view().state.follow.unwrap().stage(), FollowStage::TakingOver);
    migration.wait(TAKEOVER_EXPIRY);
    assert_eq!(check_serving(&migration.view().state), Err(EtcdError::FOLLOWING));
    assert_eq!(migration.etcd.data().alarm_changes, 1);
    migration.etcd.data().before_fence = Some(|data| data.set_password("second"));
    assert!(migration.put_patiently("now").unwrap_err().text.contains("earlier attempt"));
    assert!(migration.ask(|_| true).unwrap().was_fenced);
}

#[test]
fn a_stored_takeover_does_not_fence_at_a_start() {
    let mut migration = TestMigration::start_in(FollowStage::TakingOver);
    migration.wait(TAKEOVER_EXPIRY + SETTLE);
    assert_eq!(check_serving(&migration.view().state), Err(EtcdError::FOLLOWING));
    assert_eq!((migration.view().state.revision, migration.etcd.data().alarm_changes), (6, 0));
}

#[test]
fn a_repeated_takeover_is_refused_once_the_source_has_moved_on() {
    let mut migration = TestMigration::start();
    for value in ["now", "now", "force"] {
        assert_eq!(migration.put_patiently(value), Ok(6));
    }
    let again = migration.reports(false).remove(0);
    assert_eq!((again.phase(), again.source_revision), (TakeoverPhase::DoneBefore, 6));
    assert!(again.was_fenced);
    migration.etcd.data().fences.clear();
    for value in ["now", "force"] {
        assert!(migration.put_patiently(value).unwrap_err().text.contains("has moved on"));
    }
    assert_eq!(migration.etcd.data().alarm_changes, 1);
}

#[test]
fn an_alarm_from_elsewhere_is_refused() {
    let mut migration = TestMigration::start();
    migration.etcd.data().fences.insert(77);
    let error = migration.ask(|_| true).unwrap_err();
    assert!(error.text.contains("from elsewhere") && !error.text.contains("earlier"), "{error}");
}

#[test]
fn a_restored_source_stops_the_following_for_good() {
    let restores: [fn(&mut FakeData); 3] = [
        |data| data.events.truncate(3),
        // Another history reaches the same revision, and then overwrites the difference.
        |data| {
            data.events.pop();
            data.keys.remove("e".as_bytes());
            data.put("e", "other");
            data.put("e", "later");
        },
        |data| data.keys.get_mut("a".as_bytes()).unwrap().value = "other".into(),
    ];
    for restore in restores {
        let mut migration = TestMigration::start();
        restore(&mut migration.etcd.data());
        migration.etcd.data().restarts += 1;
        migration.wait(SETTLE);
        for key in KEYS {
            migration.etcd.data().put(key, "after");
        }
        migration.wait(SETTLE);
        assert!(migration.view().follow_failure().unwrap().text.contains("restore"));
        let refused = migration.put_patiently("now");
        migration.assert_refused(refused, "has stopped following");
        for _ in 0..2 {
            assert_eq!(migration.put_patiently("force"), Ok(6));
        }
        assert_eq!(
            (migration.view().follow_failure(), migration.etcd.data().alarm_changes),
            (None, 0)
        );
    }
}
