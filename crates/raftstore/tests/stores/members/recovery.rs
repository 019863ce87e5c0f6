//! Recovery after the loss of a majority: plans and rebuilds on running stores, with crashes.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::{KeyRange, Peer, PeerRole, Region};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_raftstore::recovery::{
    Plan, PlannedStep, ReplicaState, Unsettled, force_single_voter, plan,
};
use kiva_testkit::stepped::{
    MachinePart, REGION, TestCluster, full_region, learner, peer, peer_id, put, region_id, store_id,
};
use proptest::prelude::*;

/// Ticks in which every group that can elect a leader has done so.
const SETTLE_TICKS: u32 = 60;

fn lose(cluster: &mut TestCluster, stores: &[u64]) {
    cluster.stores.retain(|number, _| !stores.contains(number));
    cluster.heal();
    cluster.tick(SETTLE_TICKS);
}

fn make_plan(cluster: &TestCluster, known: &[Region]) -> Result<Plan, Unsettled> {
    let states = |number: &u64| cluster.router(*number).replica_states().expect("memory");
    let replicas: Vec<_> = cluster.stores.keys().flat_map(states).collect();
    let stores: Vec<_> = cluster.stores.keys().copied().map(store_id).collect();
    plan(&replicas, known, &[], &stores)
}

/// Runs a step; false if it was refused, or its store has crashed.
fn run_step(cluster: &mut TestCluster, step: &PlannedStep) -> bool {
    let first = cluster.next_id;
    cluster.next_id += 2 * step.ranges.len() as u64;
    let ids = (first..).step_by(2).map(|id| (region_id(id), peer_id(id + 1)));
    let router = cluster.router(step.store.get());
    let outcome = cluster.poll(router.rebuild(step.to_rebuild(ids)));
    cluster.run_until_idle();
    outcome == Some(Ok(()))
}

fn recover(cluster: &mut TestCluster, known: &[Region]) -> Plan {
    let plan = make_plan(cluster, known).expect("the groups have settled");
    for step in &plan.steps {
        assert!(run_step(cluster, step), "{step:?}");
    }
    cluster.tick(SETTLE_TICKS);
    assert_eq!(make_plan(cluster, &[]), Ok(Plan::default()));
    plan
}

/// Returns the serving leaders in key order.
fn leaders(cluster: &TestCluster) -> Vec<Arc<PeerInfo>> {
    let peers = cluster.stores.keys().flat_map(|number| cluster.router(*number).regions());
    let mut leaders: Vec<_> = peers.filter(|peer| peer.is_serving).collect();
    leaders.sort_by_key(|leader| leader.region.range.start().clone());
    leaders
}

fn leader_of(cluster: &TestCluster, key: &str) -> Option<Arc<PeerInfo>> {
    let has_key = |leader: &Arc<PeerInfo>| leader.region.range.contains(key.as_bytes());
    leaders(cluster).into_iter().filter(has_key).max_by_key(|it| (it.region.epoch.version, it.term))
}

/// Returns the keys that clients can read, after checking that each key has exactly one leader.
fn served_keys(cluster: &TestCluster) -> BTreeSet<Bytes> {
    let leaders = leaders(cluster);
    let ranges = Vec::from_iter(leaders.iter().map(|leader| leader.region.range.clone()));
    let whole = ranges.iter().cloned().map(Some).reduce(|all, next| all?.merge(&next?));
    assert_eq!(whole.flatten(), Some(KeyRange::ALL), "{ranges:?}");
    let keys = leaders.iter().flat_map(|leader| {
        let keys = cluster.data(leader.peer.store.get()).into_iter().map(|(key, _)| key);
        keys.filter(|key| leader.region.range.contains(key))
    });
    keys.collect()
}

fn keys(texts: &[&'static str]) -> BTreeSet<Bytes> {
    texts.iter().copied().map(Bytes::from).collect()
}

/// Writes a key that only the leader on store 1 and this follower have, and whose commit the
/// follower does not learn.
fn acknowledge_with(cluster: &mut TestCluster, follower: u64, key: &str) {
    cluster.message_filter = Box::new(move |it| [1, follower].contains(&it.to.store.get()));
    put(cluster, 1, key).expect("two of three have it");
    assert_eq!(cluster.stored_value(follower, key), None);
}

#[test]
fn an_acknowledged_write_that_the_survivor_has_not_applied_is_kept() {
    let mut cluster = TestCluster::led(3);
    put(&mut cluster, 1, "a").unwrap();
    acknowledge_with(&mut cluster, 3, "b");
    lose(&mut cluster, &[1, 2]);
    assert_eq!(cluster.leader(), None);

    recover(&mut cluster, &[full_region(3)]);
    put(&mut cluster, 3, "c").unwrap();
    cluster.crash(3);
    cluster.tick(SETTLE_TICKS);
    assert_eq!(served_keys(&cluster), keys(&["a", "b", "c"]));
}

#[test]
fn the_survivor_with_the_longest_log_continues_and_the_other_is_deleted() {
    for best in [4, 5] {
        let mut cluster = TestCluster::led(5);
        put(&mut cluster, 1, "a").unwrap();
        cluster.tick(4);
        let other = 9 - best;
        cluster.isolate(other);
        put(&mut cluster, 1, "b").unwrap();
        lose(&mut cluster, &[1, 2, 3]);
        recover(&mut cluster, &[]);
        assert_eq!(served_keys(&cluster), keys(&["a", "b"]));
        assert_eq!((cluster.leader(), cluster.data(other)), (Some(best), Vec::new()));
    }
}

#[test]
fn a_survivor_that_has_missed_a_split_is_named_as_outdated() {
    let mut cluster = TestCluster::led(3);
    put(&mut cluster, 1, "x").unwrap();
    cluster.tick(4);
    cluster.isolate(3);
    let halves = cluster.split(1, &full_region(3), &["m"]).unwrap();
    put(&mut cluster, 1, "y").unwrap();
    lose(&mut cluster, &[1, 2]);
    let plan = recover(&mut cluster, &halves);
    let [planned] = &plan.steps[0].ranges[..] else { panic!("{plan:?}") };
    assert!(planned.is_outdated && planned.version > halves[1].epoch.version, "{planned:?}");
    assert_eq!(served_keys(&cluster), keys(&["x"]));
}

#[test]
fn keys_without_a_survivor_get_empty_regions_with_their_old_bounds() {
    let mut cluster = TestCluster::with(4, 3);
    cluster.elect(1);
    put(&mut cluster, 1, "a").unwrap();
    let halves = cluster.split(1, &full_region(3), &["m"]).unwrap();
    lose(&mut cluster, &[1, 2, 3]);
    recover(&mut cluster, &halves);
    let region = |start: &str, end: &str| (start.to_owned(), end.to_owned(), Some(4));
    assert_eq!(cluster.regions(4), [region("", "m"), region("m", "")]);
    put(&mut cluster, 4, "x").unwrap();
    assert_eq!(served_keys(&cluster), keys(&["x"]));
}

#[test]
fn a_region_with_a_majority_is_left_alone_and_its_leader_refuses_a_rebuild() {
    let mut cluster = TestCluster::led(3);
    let alone = cluster.router(1).replica_states().unwrap();
    lose(&mut cluster, &[3]);
    assert_eq!(make_plan(&cluster, &[]), Ok(Plan::default()));

    let mut mistaken = alone;
    mistaken[0].is_leading = false;
    let plan = plan(&mistaken, &[], &[], &[store_id(1)]).unwrap();
    assert!(!run_step(&mut cluster, &plan.steps[0]));
    put(&mut cluster, 1, "a").unwrap();
}

#[test]
fn of_two_survivors_with_the_same_log_the_undamaged_one_is_chosen() {
    let mut cluster = TestCluster::led(5);
    lose(&mut cluster, &[1, 2, 3]);
    let damages: [fn(&mut ReplicaState); 2] =
        [|it| it.has_lost_entries = true, |it| it.has_lost_keys = true];
    for (damage, damaged) in damages.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        let mut replicas = [4, 5].map(|it| cluster.router(it).replica_states().unwrap().remove(0));
        damage(&mut replicas[damaged]);
        let plan = plan(&replicas, &[], &[], &[store_id(4)]).unwrap();
        assert_eq!(plan.steps[0].source.as_ref(), Some(&replicas[1 - damaged]));
    }
}

#[test]
fn replicas_whose_logs_have_lost_votes_continue_from_the_most_recent_one() {
    let mut cluster = TestCluster::led(3);
    put(&mut cluster, 1, "a").unwrap();
    acknowledge_with(&mut cluster, 3, "b");
    for store in [2, 3] {
        cluster.lost_peers.insert(store, LostPeers::below(200));
        cluster.crash(store);
    }
    cluster.next_id = 200;
    lose(&mut cluster, &[1]);
    recover(&mut cluster, &[full_region(3)]);
    assert_eq!((cluster.leader(), cluster.data(2)), (Some(3), Vec::new()));
    cluster.crash(3);
    cluster.tick(SETTLE_TICKS);
    assert_eq!(served_keys(&cluster), keys(&["a", "b"]));
}

/// As when a store returns to the directory that it had before a recovery.
#[test]
fn a_group_whose_keys_the_scheduler_has_elsewhere_does_not_count_as_working() {
    let cluster = TestCluster::led(1);
    let mut newer = Region { id: region_id(90), ..full_region(1) };
    newer.epoch.version += 1;
    assert_eq!(make_plan(&cluster, &[newer]), Err(Unsettled(region_id(REGION))));
}

#[test]
fn a_crash_at_any_point_of_a_rebuild_loses_nothing() {
    for part in [MachinePart::Log, MachinePart::Engine] {
        for operations in 0.. {
            let mut cluster = TestCluster::led(3);
            put(&mut cluster, 1, "a").unwrap();
            acknowledge_with(&mut cluster, 3, "b");
            lose(&mut cluster, &[1, 2]);
            let plan = make_plan(&cluster, &[]).unwrap();
            cluster.store(3).machine.crash_after(part, operations);
            run_step(&mut cluster, &plan.steps[0]);
            let Some(machine) = cluster.dead_machines.remove(&3) else {
                assert!(operations > 1, "{part:?}");
                break;
            };
            cluster.start(3, machine.crash(&mut |_| 0)).unwrap();
            cluster.tick(SETTLE_TICKS);
            recover(&mut cluster, &[]);
            assert_eq!(served_keys(&cluster), keys(&["a", "b"]), "{part:?} {operations}");
        }
    }
}

#[test]
fn a_forced_single_voter_serves_and_dissolves_the_old_group_if_that_returns() {
    let mut cluster = TestCluster::led(3);
    acknowledge_with(&mut cluster, 3, "a");
    cluster.isolate(3);
    let store = cluster.store(3);
    let force = |planned| {
        force_single_voter(&store.engine, &store.opened.log, (region_id(REGION), store.id), planned)
    };
    assert!(force(kiva_raft::Index(u64::MAX / 2)).is_err(), "the log ends before the plan does");
    let forced = force(kiva_raft::Index::ZERO);
    assert!(forced.unwrap().is_some());
    cluster.crash(3);
    cluster.tick(SETTLE_TICKS);
    put(&mut cluster, 3, "b").unwrap();
    put(&mut cluster, 1, "of the old group").unwrap();

    cluster.heal();
    cluster.tick(SETTLE_TICKS);
    assert_eq!((cluster.regions(1), cluster.regions(2)), (Vec::new(), Vec::new()));
    assert_eq!(served_keys(&cluster), keys(&["a", "b"]));
    let kept = BTreeSet::from_iter(cluster.data(1).into_iter().map(|(key, _)| key));
    assert_eq!(kept, keys(&["a", "of the old group"]));
}

/// Event before the loss. Numbers select a key or a store.
/// By the newest membership two of three voters survive. But only a learner has heard that it is
/// committed, and the one voter still waits for the lost store.
#[test]
fn a_majority_that_only_a_learner_knows_of_is_recovered() {
    let mut cluster = TestCluster::with(4, 2);
    cluster.elect(1);
    cluster.put(1, "k", "v").unwrap();
    cluster.change_peer(PeerChange::Add(learner(3))).unwrap();
    cluster.tick(4);
    cluster.change_peer(PeerChange::Add(learner(4))).unwrap();
    cluster.tick(4);
    cluster.change_peer(PeerChange::Add(peer(3))).unwrap();
    cluster.message_filter = Box::new(|envelope| envelope.to.store.get() == 4);
    cluster.tick(2);
    let role_of_third = |number| cluster.region(number, "k").peer_on(store_id(3)).unwrap().role;
    assert_eq!(
        [2, 3, 4].map(role_of_third),
        [PeerRole::Learner, PeerRole::Learner, PeerRole::Voter]
    );
    lose(&mut cluster, &[1]);
    assert_eq!(cluster.leader(), None);

    recover(&mut cluster, &[]);
    assert_eq!(served_keys(&cluster), BTreeSet::from(["k".into()]));
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Write(u8),
    Split(u8),
    Merge(u8),
    AddOrRemove(u8, u64),
    Isolate(u64),
    Tick(u32),
}

fn event() -> impl Strategy<Value = Event> {
    let key = || b'b'..b'h';
    prop_oneof![
        4 => key().prop_map(Event::Write),
        2 => key().prop_map(Event::Split),
        2 => key().prop_map(Event::Merge),
        3 => (key(), 1..=5_u64).prop_map(|(key, store)| Event::AddOrRemove(key, store)),
        1 => (0..=5_u64).prop_map(Event::Isolate),
        3 => (1..25_u32).prop_map(Event::Tick),
    ]
}

/// Starts the event, which may fail or stay unfinished.
fn apply(cluster: &mut TestCluster, event: Event, number: usize) -> Option<()> {
    let key = match event {
        Event::Isolate(store) => {
            cluster.isolate(if store == 0 { 9 } else { store });
            return None;
        }
        Event::Tick(count) => {
            cluster.tick(count);
            return None;
        }
        Event::Write(key) | Event::Split(key) | Event::Merge(key) | Event::AddOrRemove(key, _) => {
            char::from(key).to_string()
        }
    };
    let leader = leader_of(cluster, &key)?;
    let region = &leader.region;
    let router = cluster.router(leader.peer.store.get());
    let command = match event {
        Event::Split(_) => {
            let split = router.split(region.id, region.epoch.version, vec![key.into()]);
            return cluster.poll(split).map(drop);
        }
        Event::Merge(_) => {
            let is_next = |it: &Arc<PeerInfo>| it.region.range.merge(&region.range).is_some();
            let next = leaders(cluster).into_iter().find(is_next)?;
            AdminCommand::Merge(Box::new(Region::clone(&next.region)))
        }
        Event::AddOrRemove(_, store) => {
            cluster.next_id += 1;
            let id = peer_id(cluster.next_id - 1);
            let change = match region.peer_on(store_id(store)) {
                Some(peer) if peer.role == PeerRole::Voter => PeerChange::Remove(peer),
                Some(peer) => PeerChange::Add(Peer { role: PeerRole::Voter, ..peer }),
                None => {
                    PeerChange::Add(Peer { id, store: store_id(store), role: PeerRole::Learner })
                }
            };
            AdminCommand::ChangePeers(vec![change])
        }
        _ => return cluster.write(leader.peer.store.get(), &format!("{key}{number}")).map(drop),
    };
    cluster.poll(router.admin(region.id, region.epoch, command)).map(drop)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    /// Stores are lost amid splits, merges and membership changes, and the recovery is interrupted.
    #[test]
    fn every_key_on_a_survivor_is_served_again(
        events in proptest::collection::vec(event(), 5..60),
        lost in proptest::sample::subsequence(vec![1_u64, 2, 3, 4, 5], 2..=4),
        steps_before_crash in 0..4_usize,
    ) {
        let mut cluster = TestCluster::with(5, 3);
        cluster.elect(1);
        for (number, event) in events.into_iter().enumerate() {
            apply(&mut cluster, event, number);
        }
        let known = Vec::from_iter(leaders(&cluster).iter().map(|it| Region::clone(&it.region)));
        lose(&mut cluster, &lost);
        cluster.tick(2 * SETTLE_TICKS);
        let survivors: Vec<_> = cluster.stores.keys().copied().collect();
        let stored = survivors.iter().flat_map(|number| cluster.data(*number));
        let stored: BTreeSet<_> = stored.map(|(key, _)| key).collect();

        let first = make_plan(&cluster, &known).expect("the groups have settled");
        for step in first.steps.iter().take(steps_before_crash) {
            prop_assert!(run_step(&mut cluster, step), "{step:?}");
        }
        for number in survivors.iter() {
cluster.crash(*number);
}
        cluster.tick(2 * SETTLE_TICKS);
        recover(&mut cluster, &known);

        let missing = &stored - &served_keys(&cluster);
        prop_assert!(missing.is_empty(), "{missing:?}");
        for key in ["a", "c", "e", "g"] {
            let leader = leader_of(&cluster, key).expect("each key has one").peer.store.get();
            prop_assert_eq!(cluster.write(leader, key), Some(Ok(())));
        }
    }
}
