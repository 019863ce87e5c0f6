//! Updates of the region cache after refusals, and batching of timestamp requests.

use std::time::Duration;

use futures_util::future::join_all;
use kiva_base::fixtures::voter;
use kiva_base::{PeerId, RegionError, RegionId, StoreId, Timestamp};
use kiva_client::{RetryCause, SchedulerError};
use kiva_testkit::client_world::{CallFault, World};

fn region() -> RegionId {
    RegionId::new(1).unwrap()
}

#[test]
fn a_leader_hint_is_followed_at_once_and_cached() {
    let world = World::raw(&["m"]);
    let raw = world.client().raw();
    world.run(raw.put("a", "1")).unwrap();
    world.set_leader(1, 2);
    world.trace();
    assert_eq!(world.run(raw.get("a")), Ok(Some("1".into())));
    assert_eq!(world.run(raw.get("a")), Ok(Some("1".into())));
    assert_eq!(world.trace(), ["s1 RawGet r1 a: not leader", "s2 RawGet r1 a", "s2 RawGet r1 a"]);
    assert_eq!(world.elapsed(), Duration::ZERO);
}

#[test]
fn without_a_hint_the_route_is_reloaded_after_a_backoff() {
    let world = World::raw(&[]);
    let raw = world.client().raw();
    world.run(raw.get("a")).unwrap();
    world.trace();
    let error = RegionError::NotLeader { region: region(), leader: None };
    world.fault("RawGet", CallFault::Refuse(error));
    world.run(raw.get("a")).unwrap();
    assert_eq!(world.trace(), ["s1 RawGet r1 a: refused", "region?", "s1 RawGet r1 a"]);
    assert!(world.elapsed() > Duration::ZERO);
}

/// The old leader is cut off from its peers, and the scheduler has not heard of the new one.
#[test]
fn without_a_hint_the_other_peers_are_asked() {
    let world = World::raw(&["m", "t"]);
    let raw = world.client().raw();
    world.run(raw.get("a")).unwrap();
    let stale = world.regions();
    world.state().scheduler_regions = Some(stale);
    world.set_leader(1, 3);
    let error = RegionError::NotLeader { region: region(), leader: None };
    world.fault("RawGet", CallFault::Refuse(error));
    world.trace();
    world.run(raw.get("a")).unwrap();
    let trace = world.trace();
    assert_eq!(trace, ["s1 RawGet r1 a: refused", "s2 RawGet r1 a: not leader", "s3 RawGet r1 a"]);
}

#[test]
fn the_scheduler_is_asked_again_after_a_turn_through_the_peers() {
    let world = World::raw(&["m", "t"]);
    let raw = world.client().raw();
    world.run(raw.get("a")).unwrap();
    for _ in 0..3 {
        let error = RegionError::NotLeader { region: region(), leader: None };
        world.fault("RawGet", CallFault::Refuse(error));
    }
    world.trace();
    world.run(raw.get("a")).unwrap();
    let trace = world.trace();
    assert!(
        trace
            .ends_with(&["s3 RawGet r1 a: refused", "region?", "s1 RawGet r1 a"].map(String::from)),
        "{trace:?}"
    );
}

#[test]
fn a_leader_that_the_scheduler_does_not_know_is_found_through_the_peers() {
    let world = World::raw(&["m", "t"]);
    let mut stale = world.regions();
    stale[0].leader = None;
    world.state().scheduler_regions = Some(stale);
    world.set_leader(1, 3);
    assert_eq!(world.run(world.client().raw().get("a")), Ok(None));
    assert_eq!(world.trace().last().map(String::as_str), Some("s3 RawGet r1 a"));
}

#[test]
fn a_split_is_learned_from_epoch_not_match() {
    let world = World::raw(&[]);
    let raw = world.client().raw();
    world.run(raw.get("a")).unwrap();
    world.split(1, 7, "m");
    world.trace();
    world.run(raw.get("z")).unwrap();
    world.run(raw.get("a")).unwrap();
    assert_eq!(world.trace(), ["s1 RawGet r1 z: epoch", "s1 RawGet r7 z", "s1 RawGet r1 a"]);
}

#[test]
fn a_stale_scheduler_does_not_replace_newer_routes() {
    let world = World::raw(&[]);
    let raw = world.client().raw();
    world.run(raw.get("a")).unwrap();
    let stale = world.regions();
    world.state().scheduler_regions = Some(stale);
    world.split(1, 8, "t");
    world.split(1, 7, "m");
    // The refusal lists both new regions. The route for `z` is then invalidated.
    world.run(raw.get("n")).unwrap();
    world.fault("RawGet", CallFault::Refuse(RegionError::RegionNotFound { region: 8 }));
    world.run(raw.get("z")).unwrap();
    world.trace();
    world.run(raw.get("n")).unwrap();
    world.run(raw.get("z")).unwrap();
    assert_eq!(world.trace(), ["s1 RawGet r7 n", "s1 RawGet r8 z"]);
}

#[test]
fn other_region_errors_reload_the_route() {
    let other = StoreId::new(9).unwrap();
    let refusals = [
        RegionError::RegionNotFound { region: 1 },
        RegionError::KeyNotInRegion {
            key: "a".into(),
            region: region(),
            start: "b".into(),
            end: "c".into(),
        },
        RegionError::EpochNotMatch { current: vec![] },
        RegionError::StaleCommand,
        RegionError::StoreNotMatch { requested: 1, actual: other },
        RegionError::MismatchPeerId { requested: 1, actual: PeerId::new(2).unwrap() },
        RegionError::Other("the store is shutting down".into()),
        RegionError::NotLeader { region: region(), leader: Some(voter(77, 9)) },
    ];
    for refusal in refusals {
        let world = World::raw(&[]);
        let raw = world.client().raw();
        world.run(raw.get("a")).unwrap();
        world.trace();
        world.fault("RawGet", CallFault::Refuse(refusal.clone()));
        world.run(raw.get("a")).unwrap();
        assert_eq!(
            world.trace(),
            ["s1 RawGet r1 a: refused", "region?", "s1 RawGet r1 a"],
            "{refusal}"
        );
    }
}

#[test]
fn server_is_busy_backs_off_and_keeps_the_route() {
    for refusal in [
        RegionError::ServerIsBusy { reason: "disk full".into() },
        RegionError::DiskFull { store: StoreId::new(1).unwrap(), reason: "full".into() },
    ] {
        let world = World::raw(&[]);
        let raw = world.client().raw();
        world.run(raw.get("a")).unwrap();
        world.trace();
        world.fault("RawGet", CallFault::Refuse(refusal));
        world.run(raw.get("a")).unwrap();
        assert_eq!(world.trace(), ["s1 RawGet r1 a: refused", "s1 RawGet r1 a"]);
        assert!(world.elapsed() >= Duration::from_millis(50));
    }
}

/// Two peers that name each other must not use up the attempts at once.
#[test]
fn cyclic_leader_hints_are_backed_off() {
    let world = World::raw(&["m"]);
    let raw = world.client().raw().with_timeout(Duration::from_secs(1));
    for i in 0..200 {
        let info = world.regions()[0].clone();
        let leader = info.region.peers[(i + 1) % 2];
        let error = RegionError::NotLeader { region: region(), leader: Some(leader) };
        world.fault("RawGet", CallFault::Refuse(error));
    }
    assert!(world.run(raw.get("a")).unwrap_err().is_retryable());
    let calls = world.trace().iter().filter(|line| line.contains("RawGet")).count();
    assert!(calls < 80, "{calls} calls in a second");
}

/// The other replicas may know the new leader before the scheduler does.
#[test]
fn an_unreachable_leader_is_looked_up_on_another_replica() {
    let world = World::raw(&["m", "t"]);
    let raw = world.client().raw();
    world.run(raw.get("a")).unwrap();
    let stale = world.regions();
    world.state().scheduler_regions = Some(stale);
    world.set_leader(1, 2);
    world.fault("RawGet", CallFault::LoseBefore);
    world.trace();
    world.run(raw.get("a")).unwrap();
    world.run(raw.get("a")).unwrap();
    let trace = world.trace();
    let (first, others) = trace.split_first().expect("a request");
    assert_eq!(first, "s1 RawGet r1 a: lost");
    assert!(!others.iter().any(|line| line.starts_with("s1 ")), "{trace:?}");
    assert_eq!(trace.last().map(String::as_str), Some("s2 RawGet r1 a"));
    assert!(world.elapsed() < Duration::from_millis(50));
}

/// Followers name a crashed leader until the election timeout. Its store is avoided meanwhile, and
/// tried again afterwards.
#[test]
fn a_hint_to_an_unreachable_store_is_ignored_for_a_while() {
    let world = World::raw(&["m", "t"]);
    let raw = world.client().raw();
    world.run(raw.get("a")).unwrap();
    world.trace();
    world.fault("RawGet", CallFault::LoseBefore);
    world.run(raw.get("a")).unwrap();
    let trace = world.trace();
    let asked: Vec<_> = trace.iter().filter(|line| line.starts_with("s1 ")).collect();
    assert_eq!(asked, ["s1 RawGet r1 a: lost", "s1 RawGet r1 a"], "{trace:?}");
    let elapsed = world.elapsed();
    let least = Duration::from_secs(1);
    let most = Duration::from_millis(1_300);
    assert!(elapsed >= least && elapsed < most, "{elapsed:?}");
}

#[test]
fn a_region_without_a_leader_is_waited_for() {
    let world = World::raw(&["m"]);
    let raw = world.client().raw().with_timeout(Duration::from_secs(1));
    world.stores().isolate(1);
    // Long enough for both peers to give up their leader.
    world.stores().tick(40);
    let error = world.run(raw.get("a")).unwrap_err();
    assert!(error.to_string().contains("region 1 has no leader"), "{error}");
    world.stores().heal();
    world.set_leader(1, 1);
    assert_eq!(world.run(raw.get("a")), Ok(None));
}

#[test]
fn waiters_share_one_timestamp_request() {
    let world = World::raw(&[]);
    let client = world.client();
    let drawn = world.run(join_all((0..100).map(|_| client.timestamp())));
    let drawn: Vec<Timestamp> = drawn.into_iter().collect::<Result<_, _>>().unwrap();
    assert!(drawn.is_sorted_by(|a, b| a < b), "each waiter gets its own timestamp, in order");
    // All callers are queued before the background task starts.
    assert_eq!(world.trace(), ["tso 100"]);
}

#[test]
fn a_waiter_that_comes_during_a_request_waits_for_the_next() {
    let world = World::raw(&[]);
    let client = world.client();
    let (one, two) = world.run(async {
        let late = async {
            world.sleep(Duration::from_micros(500)).await;
            client.timestamp().await
        };
        futures_util::join!(client.timestamp(), late)
    });
    assert!(one.unwrap() < two.unwrap());
    assert_eq!(world.trace(), ["tso 1", "tso 1"]);
}

#[test]
fn a_cancelled_waiter_does_not_affect_others() {
    let world = World::raw(&[]);
    let client = world.client();
    let ts = world.run(async {
        let mut gone = Box::pin(client.timestamp());
        assert!(futures_util::poll!(&mut gone).is_pending());
        drop(gone);
        client.timestamp().await
    });
    assert!(ts.is_ok());
}

#[test]
fn a_timestamp_that_goes_back_is_refused() {
    let world = World::raw(&[]);
    let client = world.client();
    let last = world.run(client.timestamp()).unwrap();
    world.state().next_ts = Some(last.0);
    let error = world.run(client.timestamp()).unwrap_err();
    assert_eq!(error, SchedulerError::WentBack { last, got: last });
}

#[test]
fn an_unreachable_scheduler_fails_the_call_in_time() {
    let world = World::raw(&[]);
    let client = world.client();
    world.state().scheduler_down = true;
    let error = world.run(client.timestamp()).unwrap_err();
    let SchedulerError::GaveUp(gave_up) = error else {
        panic!("{error}");
    };
    assert!(matches!(gave_up.last, RetryCause::Scheduler(_)));
    assert!(world.elapsed() <= Duration::from_secs(10));
}

#[test]
fn regions_are_listed_in_order_and_up_to_a_limit() {
    let world = World::raw(&["g", "p"]);
    let scheduler = world.client().scheduler();
    let ids = |limit| {
        let found = world.run(scheduler.regions(kiva_base::KeyRange::ALL, limit)).unwrap();
        found.iter().map(|info| info.region.id.get()).collect::<Vec<_>>()
    };
    assert_eq!(ids(9), [1, 2, 3]);
    assert_eq!(ids(2), [1, 2]);
    assert_eq!(ids(0), [0; 0]);
}
