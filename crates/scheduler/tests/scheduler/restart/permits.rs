//! Permits to stop, and events.

use kiva_api::placement::StopTarget;
use kiva_base::clock::BoxFuture;
use kiva_scheduler::LeadershipLost;
use kiva_scheduler::limits::NODE_REPORT_AGE_MAX;
use kiva_scheduler::storage::RecordStorage;

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

impl TestScheduler {
    fn wall_ms(&self) -> u64 {
        kiva_base::Clock::wall_ms(&self.clock)
    }

    fn report_process(&self, node: ClusterNode, started_ms: u64, is_starting: bool) {
        let wall_ms = Some(self.wall_ms());
        let report = NodeReport { wall_ms, started_ms, is_starting, ..NodeReport::default() };
        self.scheduler.on_store_heartbeat(node.id().get(), StoreStats::default()).unwrap();
        self.scheduler.on_node_report(node, report);
    }

    fn grant(&self, node: ClusterNode) {
        let revision = self.scheduler.permits().revision();
        done(self.scheduler.grant_permits(&[node], HOUR, 0, revision)).unwrap().unwrap();
    }

    fn has_permit(&self, node: ClusterNode) -> bool {
        done(self.scheduler.maintain()).unwrap();
        self.scheduler.permits().held().contains_key(&node)
    }

    fn events(&self) -> Vec<String> {
        let events = self.scheduler.events(usize::MAX).into_iter().rev();
        events.map(|it| format!("{} {}", it.subject, it.text)).collect()
    }
}

#[test]
fn a_permit_outlasts_its_leader_and_ends_when_another_process_has_caught_up() {
    let mut test = TestScheduler::new();
    let node = ClusterNode::Store(test.bootstrap().0.id);
    test.report_process(node, 7, false);
    test.grant(node);
    test.crash(0);
    test.report_process(node, 7, false);
    assert!(test.has_permit(node) && test.scheduler.is_draining(node));
    test.crash(0);
    test.report_process(node, test.wall_ms(), true);
    assert!(test.has_permit(node) && !test.scheduler.is_draining(node));
    test.scheduler.review_starting_stores();
    assert!(!test.has_permit(node));
    test.crash(0);
    let expected = [
        "store 1 has joined at 127.0.0.1:1",
        "store 1 has got a permit to stop",
        "store 1 has restarted and caught up",
    ];
    assert_eq!(test.events(), expected);
}

#[test]
fn a_permit_of_a_silent_node_does_not_end_when_it_merely_reconnects() {
    let test = TestScheduler::new();
    let node = ClusterNode::Store(test.bootstrap().0.id);
    test.grant(node);
    for is_starting in [true, false] {
        test.report_process(node, 7, is_starting);
        test.scheduler.review_starting_stores();
        assert!(test.has_permit(node));
    }
    test.clock.advance(HOUR);
    test.report_process(node, 7, false);
    assert!(!test.has_permit(node));
    assert!(test.events().contains(&"store 1 has let its permit to stop expire".to_owned()));
}

#[test]
fn a_permit_of_a_silent_node_ends_after_its_restart() {
    let test = TestScheduler::new();
    let node = ClusterNode::Store(test.bootstrap().0.id);
    test.grant(node);
    test.report_process(node, test.wall_ms(), true);
    test.scheduler.review_starting_stores();
    assert!(!test.has_permit(node));
}

#[test]
fn a_restart_just_before_the_grant_does_not_use_the_permit_up() {
    let test = TestScheduler::new();
    let node = ClusterNode::Store(test.bootstrap().0.id);
    test.report_process(node, 7, false);
    let restart_ms = test.wall_ms();
    test.clock.advance(Duration::from_millis(50));
    test.grant(node);
    test.report_process(node, restart_ms, false);
    assert!(test.has_permit(node) && test.scheduler.is_draining(node));
}

#[test]
fn a_requester_neither_undoes_nor_shortens_a_permit_that_another_has_got() {
    let mut test = TestScheduler::new();
    let node = ClusterNode::Store(test.bootstrap().0.id);
    let grant = |test: &TestScheduler, time, requester| {
        let revision = test.scheduler.permits().revision();
        done(test.scheduler.grant_permits(&[node], time, requester, revision)).unwrap().unwrap();
    };
    let undo = |test: &TestScheduler, requester| {
        done(test.scheduler.return_permits(&[node], requester)).unwrap() == [node]
    };
    grant(&test, HOUR, 1);
    test.crash(0);
    assert!(!undo(&test, 2) && undo(&test, 1));
    grant(&test, HOUR, 1);
    grant(&test, HOUR / 60, 2);
    test.clock.advance(HOUR / 2);
    test.report_process(node, 7, false);
    assert!(!undo(&test, 1) && !undo(&test, 2) && test.has_permit(node));
    assert!(undo(&test, 0));
}

#[test]
fn a_restore_has_two_events_and_its_empty_record_has_none() {
    let test = TestScheduler::new();
    for value in ["", "planned", "running", "", ""] {
        let key = Bytes::from("/kiva/restore/state");
        done(test.scheduler.update_tool_record(key, |_| Some(value.into()))).unwrap();
    }
    assert_eq!(test.events(), ["a restore has begun", "a restore has ended"]);
}

#[test]
fn a_decision_is_not_saved_after_another_permit() {
    let test = TestScheduler::new();
    let first = ClusterNode::Store(test.bootstrap().0.id);
    let revision = test.scheduler.permits().revision();
    test.grant(first);
    let second = ClusterNode::Store(StoreId::new(9).unwrap());
    assert_eq!(done(test.scheduler.grant_permits(&[second], HOUR, 0, revision)).unwrap(), None);
    assert!(!test.has_permit(second));
}

#[test]
fn an_address_names_the_store_that_runs_there() {
    let mut test = TestScheduler::new();
    let (first, _) = test.bootstrap();
    let second = store(done(test.scheduler.ids(1)).unwrap());
    done(test.scheduler.put_store(second.clone())).unwrap();
    test.crash(0);
    let target = StopTarget::StoreAt(second.address.clone());
    done(test.scheduler.put_store(Store { address: second.address, ..first.clone() })).unwrap();
    let node = ClusterNode::Store(first.id);
    test.report_process(node, 7, false);
    assert_eq!(test.scheduler.nodes_to_stop(&target), Ok(vec![node]));
    test.clock.advance(NODE_REPORT_AGE_MAX);
    let refusal = test.scheduler.nodes_to_stop(&target);
    assert!(matches!(refusal, Err(RequestError::SharedAddress { .. })), "{refusal:?}");
}

#[test]
fn a_store_gets_its_address_back_only_from_one_that_has_stopped() {
    for is_running in [true, false] {
        let mut test = TestScheduler::new();
        let (first, _) = test.bootstrap();
        let second = store(done(test.scheduler.ids(1)).unwrap());
        done(test.scheduler.put_store(second.clone())).unwrap();
        test.crash(0);
        let copied = Store { address: first.address.clone(), ..second.clone() };
        done(test.scheduler.put_store(copied)).unwrap();
        let mut start = Box::pin(test.scheduler.put_store(first));
        let mut seconds = 0;
        let started = loop {
            // The first report may have been on its way.
            if is_running || seconds == 0 {
                test.report_process(ClusterNode::Store(second.id), 7, false);
            }
            if let Some(started) = start.as_mut().now_or_never() {
                break started;
            }
            test.clock.advance(Duration::from_secs(1));
            seconds += 1;
        };
        match started {
            Ok(()) => assert_eq!((is_running, seconds), (false, 3)),
            Err(Error::Rejected(RequestError::AddressTaken { other, .. })) => {
                assert_eq!((is_running, seconds, other), (true, 1, second.id));
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Storage whose saves take a millisecond.
struct SlowGroup(ManualClock);

impl RecordStorage for SlowGroup {
    fn save(&self, _: WriteBatch) -> BoxFuture<'static, Result<(), LeadershipLost>> {
        Box::pin(kiva_base::Clock::sleep(&self.0, Duration::from_millis(1)).map(Ok))
    }

    fn has_lease(&self) -> bool {
        true
    }

    fn confirm_leadership(&self) -> BoxFuture<'static, Result<(), LeadershipLost>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

#[test]
fn two_stores_that_start_at_once_do_not_both_get_an_address() {
    let test = TestScheduler::new();
    let (first, _) = test.bootstrap();
    let second = store(done(test.scheduler.ids(1)).unwrap());
    done(test.scheduler.put_store(second.clone())).unwrap();
    let TestScheduler { engine, clock, .. } = test;
    let group = Arc::new(SlowGroup(clock.clone()));
    let scheduler =
        Scheduler::open(group, &*engine.snapshot(), Arc::new(clock.clone()), SchedulerFlaws::NONE);
    let scheduler = scheduler.unwrap();
    scheduler.load_regions().unwrap();
    let copied = Store { address: first.address.clone(), ..second };
    let mut starts = [copied, first].map(|it| Box::pin(scheduler.put_store(it).fuse()));
    let mut admitted = 0;
    for _ in 0..100 {
        let answers = starts.iter_mut().filter_map(|start| start.now_or_never());
        admitted += answers.filter(Result::is_ok).count();
        clock.advance(Duration::from_millis(1));
    }
    assert_eq!(admitted, 1);
}

#[test]
fn an_empty_store_has_not_caught_up_while_a_region_lacks_a_voter() {
    let test = TestScheduler::new();
    let (_, mut region) = test.bootstrap();
    let last = done(test.scheduler.ids(2)).unwrap();
    let second = store(last - 1);
    done(test.scheduler.put_store(second.clone())).unwrap();
    let node = ClusterNode::Store(second.id);
    let has_caught_up = || {
        test.report_process(node, 7, true);
        test.scheduler.review_starting_stores();
        test.scheduler.has_caught_up(node)
    };
    assert!(!has_caught_up());
    let peer = kiva_base::PeerId::new(last).unwrap();
    region.region.peers.push(kiva_base::Peer {
        id: peer,
        store: second.id,
        ..region.region.peers[0]
    });
    region.region.epoch.conf_ver += 1;
    test.scheduler.accept_heartbeat(region).unwrap();
    assert!(has_caught_up());
}

#[test]
fn a_lost_node_and_a_changed_setting_are_one_event_each_whoever_leads() {
    let mut test = TestScheduler::new();
    let node = ClusterNode::Store(test.bootstrap().0.id);
    done(test.scheduler.set_setting("merges-max", "3")).unwrap();
    for _ in 0..2 {
        test.clock.advance(Duration::from_secs(30));
        done(test.scheduler.maintain()).unwrap();
        test.crash(0);
    }
    test.report_process(node, 7, false);
    done(test.scheduler.maintain()).unwrap();
    let events = test.events();
    assert!(events[1].starts_with("merges-max was changed from") && events[1].ends_with("`3`"));
    assert_eq!(events[2..], ["store 1 is silent", "store 1 is back"]);
}
