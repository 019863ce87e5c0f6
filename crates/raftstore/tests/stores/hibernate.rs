//! Hibernation: idle regions cause no load, and fail over as fast as busy ones.

use std::collections::BTreeMap;

use kiva_base::{Epoch, KeyRange, Timestamp, fixtures};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::limits::{CONCURRENT_ELECTIONS_MAX, ROLL_CALL_TIMEOUT};
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::options::Options;
use kiva_raftstore::router::RequestContext;
use kiva_raftstore::transport::{Content, Envelope};
use kiva_testkit::stepped::{self, TestCluster, TestMachine, full_region, peer};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// Creates three stores with this many hibernating regions; the peers on store 1 lead.
fn hibernating(regions: usize) -> TestCluster {
    hibernating_with(Options { hibernate_ticks: 20, ..Options::new(7) }, regions)
}

fn hibernating_with(options: Options, regions: usize) -> TestCluster {
    let mut cluster = TestCluster::led_with(options, 3);
    if regions > 1 {
        cluster.split(1, &full_region(3), &KEYS[..regions - 1]).expect("the region can be split");
    }
    cluster.tick(60);
    assert_eq!(awake(&cluster), 0, "awake peers");
    cluster
}

/// Returns the number of awake peers.
fn awake(cluster: &TestCluster) -> usize {
    let statuses = cluster.stores.values().flat_map(|store| store.opened.loops[0].store.statuses());
    statuses.filter(|status| !status.raft.is_quiescent).count()
}

/// Returns the number of messages sent during this many ticks.
fn sent(cluster: &mut TestCluster, ticks: u32) -> usize {
    cluster.sent.clear();
    cluster.tick(ticks);
    cluster.sent.len()
}

#[test]
fn many_idle_regions_cost_as_many_messages_as_one() {
    let mut one = hibernating(1);
    let mut many = hibernating(5);
    // Every other tick, each store sends a heartbeat to the stores with which it shares leaders or
    // followers.
    assert_eq!(sent(&mut one, 40), 4 * 20);
    assert_eq!(sent(&mut many, 40), 4 * 20);
    assert!(many.sent.iter().all(|envelope| envelope.content == Content::StoreAlive));
}

#[test]
fn the_first_request_wakes_a_hibernating_region() {
    let mut cluster = hibernating(5);
    assert_eq!(
        cluster.replica(1, "b").map(|it| it.region().id),
        Ok(cluster.peer_for_key(2, "b").region.id)
    );
    stepped::put(&mut cluster, 1, "b").unwrap();
    assert_eq!(
        cluster.stored_value(3, "b").as_deref(),
        None,
        "a follower hears of the commit later"
    );
    assert_eq!(awake(&cluster), 3, "the other regions still hibernate");
    cluster.tick(2);
    assert_eq!(cluster.stored_value(3, "b").as_deref(), Some("value"));
    // Reads keep the region awake, although the lease saves them any message.
    for _ in 0..40 {
        let replica = cluster.replica(1, "c").unwrap();
        cluster.run(replica.read_view()).unwrap();
        cluster.tick(1);
    }
    assert_eq!(awake(&cluster), 3);
    cluster.tick(60);
    assert_eq!(awake(&cluster), 0);
}

#[test]
fn hibernating_regions_of_a_dead_store_elect_new_leaders_in_time() {
    let mut cluster = hibernating(5);
    let dead = cluster.stores.remove(&1).unwrap();
    // The longest election timeout is twice the shortest one, and an election ends in the tick in
    // which it begins. One more tick each for the last heartbeat and for split votes.
    let leaders = |cluster: &TestCluster| {
        cluster.regions(2).iter().filter(|it| it.2.is_some_and(|it| it != 1)).count()
    };
    let mut ticks = 0;
    while leaders(&cluster) < 5 {
        cluster.tick(1);
        ticks += 1;
        assert!(ticks <= 2 * 20, "{} of 5 regions are led", leaders(&cluster));
    }
    // The remaining peers hibernate again, and wake when the store returns.
    cluster.tick(60);
    assert_eq!(awake(&cluster), 0);
    cluster.start(1, dead.machine).unwrap();
    cluster.tick(30);
    assert!(cluster.regions(1).iter().all(|region| region.2.is_some_and(|it| it != 1)));
    cluster.tick(60);
    assert_eq!(awake(&cluster), 0);
}

/// The first of five stores fails. It has a peer of one region. The other region shares a store
/// with that one, and stays in hibernation.
#[test]
fn a_dead_store_wakes_only_regions_with_a_peer_there() {
    let region = |id, start: &'static str, end: &'static str, stores: [u64; 3]| {
        fixtures::region(id, start, end, Epoch::FIRST, stores.map(peer).to_vec())
    };
    let regions = [region(2, "", "m", [1, 2, 3]), region(3, "m", "", [3, 4, 5])];
    let options = Options { hibernate_ticks: 20, ..Options::new(7) };
    let mut cluster = TestCluster::with_regions(options, 5, &regions);
    cluster.tick(60);
    let leader = |cluster: &TestCluster, on, key| {
        cluster.peer_for_key(on, key).leader.map(|leader| leader.store.get())
    };
    let from = leader(&cluster, 2, "a").expect("there is a leader");
    if from != 1 {
        let transfer = AdminCommand::TransferLeader(peer(1));
        cluster.admin_on(from, &regions[0], transfer).unwrap();
    }
    cluster.tick(60);
    assert_eq!((awake(&cluster), leader(&cluster, 2, "a")), (0, Some(1)));
    cluster.stores.remove(&1);
    let mut most = 0;
    for _ in 0..40 {
        cluster.tick(1);
        most = awake(&cluster).max(most);
    }
    assert_eq!(most, 2, "the members that are left");
    assert!(leader(&cluster, 2, "a").is_some_and(|leader| leader != 1));
}

#[test]
fn a_follower_that_returns_is_not_reported_as_down_throughout_the_hibernation() {
    let down = |cluster: &mut TestCluster| cluster.store(1).reports.last().unwrap().down.len();
    let mut noticed = 0;
    for absence in 20..60 {
        let options = Options { hibernate_ticks: 33, report_ticks: 20, ..Options::new(7) };
        let mut cluster = hibernating_with(options, 1);
        cluster.isolate(3);
        cluster.tick(absence);
        noticed += down(&mut cluster);
        cluster.heal();
        cluster.tick(100);
        assert_eq!((down(&mut cluster), awake(&cluster)), (0, 0), "after {absence} ticks");
    }
    assert!(noticed > 0);
}

#[test]
fn a_lost_hibernate_message_causes_no_election() {
    let mut cluster = hibernating(1);
    let term = cluster.peer_info(1).term;
    cluster.put(1, "k", "v").unwrap();
    cluster.message_filter = Box::new(|envelope| {
        !matches!(envelope.content, Content::Hibernate { .. }) || envelope.to.store.get() != 3
    });
    cluster.tick(200);
    assert_eq!((cluster.leader(), cluster.peer_info(1).term), (Some(1), term));
    cluster.heal();
    cluster.tick(60);
    assert_eq!(awake(&cluster), 0);
}

/// The others could not reach it, replaced it, and are alive on the same stores as before. Its next
/// message is answered with the notice of its removal. Seed 300079 of the simulator.
#[test]
fn a_leader_replaced_during_hibernation_learns_of_it() {
    replace_hibernating_leader(20);
}

/// The leader would hibernate again before it notices that it has no followers. Seed 12001433 of
/// the simulator's `large-bank`.
#[test]
fn a_replaced_leader_stays_awake_for_an_election_timeout() {
    replace_hibernating_leader(1);
}

fn replace_hibernating_leader(hibernate_ticks: u64) {
    const REPORT_TICKS: u32 = 50;
    let options = Options { report_ticks: REPORT_TICKS.into(), hibernate_ticks, ..Options::new(7) };
    let mut cluster = hibernating_with(options, 2);
    let region = cluster.region(1, "z");
    let asleep = region.id;
    cluster.message_filter = Box::new(move |it| {
        it.region != asleep || (it.from.store.get() != 1 && it.to.store.get() != 1)
    });
    cluster.tick(4 * REPORT_TICKS);
    let leader = cluster.peer_for_key(2, "z").leader.expect("there is a new leader").store.get();
    assert_ne!(leader, 1);
    let change = AdminCommand::ChangePeers(vec![PeerChange::Remove(region.peers[0])]);
    cluster.admin_on(leader, &region, change).expect("it leads");
    assert_eq!(cluster.regions(1).len(), 2, "the old leader still hibernates");
    cluster.heal();
    cluster.tick(2 * REPORT_TICKS);
    assert_eq!(cluster.regions(1).len(), 1);
}

/// A store that was away when the region was created has no peer to wake. Seed 300093 of the
/// simulator.
#[test]
fn a_hibernating_leader_creates_a_missing_peer() {
    let options = Options { report_ticks: 50, hibernate_ticks: 20, ..Options::new(7) };
    let mut cluster = TestCluster::with_regions(options, 2, &[full_region(3)]);
    cluster.elect(1);
    cluster.tick(100);
    assert_eq!(awake(&cluster), 0, "the others hibernate without it");
    cluster.start(3, TestMachine::default()).unwrap();
    cluster.tick(100);
    assert_eq!(cluster.regions(3), cluster.regions(1));
}

#[test]
fn a_stale_read_wakes_a_hibernating_replica() {
    let mut cluster = hibernating(1);
    let replica = cluster.any_replica(2);
    assert!(replica.stale_read_view(Timestamp(9)).is_err(), "the timestamp is not safe yet");
    cluster.run_until_idle();
    assert!(!cluster.status(1).raft.is_quiescent, "the leader has to update the safe timestamp");
}

#[test]
fn peers_of_a_starting_store_wake_gradually() {
    let mut cluster = hibernating(5);
    cluster.crash(1);
    assert_eq!(cluster.regions(1).len(), 5);
    cluster.tick(1);
    assert!(awake(&cluster) >= 5);
    cluster.tick(100);
    let is_led = |cluster: &TestCluster| cluster.regions(1).iter().all(|region| region.2.is_some());
    assert!(is_led(&cluster));
    assert_eq!(awake(&cluster), 0);
}

/// An iteration takes longer than many ticks. Leaders that sent heartbeats in every iteration would
/// get replies in every iteration, and never become idle.
#[test]
fn regions_hibernate_on_overloaded_stores() {
    let mut cluster = hibernating(5);
    for key in ["A", "a", "b", "c", "d"] {
        stepped::put(&mut cluster, 1, key).unwrap();
    }
    assert_eq!(awake(&cluster), 15);
    for _ in 0..8 {
        cluster.advance(cluster.options.tick * 20);
        cluster.run_until_idle();
    }
    assert_eq!(awake(&cluster), 0);
}

/// Some replies to heartbeats arrive after the leader has begun to hibernate.
#[test]
fn regions_hibernate_over_a_slow_link() {
    hibernate_over(|sent_at| sent_at + 3);
}

/// A follower gets the last heartbeats and the announcement in one iteration.
#[test]
fn regions_hibernate_when_messages_arrive_in_bursts() {
    hibernate_over(|sent_at| sent_at.next_multiple_of(3) + 1);
}

/// Wakes five regions, and checks that they hibernate again without an election. `arrival` returns
/// the tick at which a message arrives.
fn hibernate_over(arrival: impl Fn(u32) -> u32) {
    let mut cluster = hibernating(5);
    for key in ["A", "a", "b", "c", "d"] {
        stepped::put(&mut cluster, 1, key).expect("store 1 leads");
    }
    assert_eq!(awake(&cluster), 15);
    let term = cluster.peer_for_key(1, "a").term;
    cluster.message_filter = Box::new(|_| false);
    cluster.sent.clear();
    let mut in_flight = BTreeMap::<u32, Vec<Envelope>>::new();
    for tick in 0..50 {
        for envelope in in_flight.remove(&tick).unwrap_or_default() {
            cluster.store(envelope.to.store.get()).opened.inbox.deliver([envelope]);
        }
        cluster.tick(1);
        in_flight.entry(arrival(tick)).or_default().append(&mut cluster.sent);
    }
    assert_eq!((awake(&cluster), cluster.peer_for_key(1, "a").term), (0, term));
}

/// A follower of release 0.4 would stay awake, and so would its region during a rolling upgrade.
#[test]
fn the_announcement_replaces_a_heartbeat_that_is_due() {
    // The phase of the heartbeats depends on the tick at which the leader wakes.
    for delay in 0..5 {
        let mut cluster = hibernating(1);
        cluster.tick(delay);
        stepped::put(&mut cluster, 1, "a").unwrap();
        let hibernates = (0..60).any(|_| {
            cluster.sent.clear();
            cluster.tick(1);
            awake(&cluster) == 0
        });
        assert!(hibernates);
        let is_raft = |envelope: &&Envelope| matches!(envelope.content, Content::Raft(_));
        assert_eq!(cluster.sent.iter().find(is_raft), None, "after a delay of {delay}");
    }
}

/// Creates three stores with 400 hibernating regions led by store 1, and returns a key of each
/// region.
fn many_hibernating() -> (TestCluster, Vec<String>) {
    let mut cluster = hibernating(1);
    let keys: Vec<_> = (0..400).map(|number| format!("k{number:03}")).collect();
    let split_keys: Vec<_> = keys[1..].iter().map(String::as_str).collect();
    cluster.split(1, &full_region(3), &split_keys).expect("the region can be split");
    cluster.tick(60);
    assert_eq!((leaderless(&cluster), awake(&cluster)), (0, 0));
    (cluster, keys)
}

/// Returns the number of regions without a leader known to store 2.
fn leaderless(cluster: &TestCluster) -> usize {
    cluster.regions(2).iter().filter(|it| it.2.is_none()).count()
}

/// If all regions campaigned together, votes would arrive too late for each of them.
#[test]
fn concurrent_elections_are_limited() {
    let (mut cluster, _) = many_hibernating();
    // Without any messages, no election ends.
    cluster.message_filter = Box::new(|_| false);
    cluster.tick(30);
    assert_eq!(leaderless(&cluster), CONCURRENT_ELECTIONS_MAX);
    // Store 1 has woken all regions that it led. On the other stores, more elections would only
    // slow each other down.
    assert_eq!(awake(&cluster), 400 + 2 * CONCURRENT_ELECTIONS_MAX);
    // Regions that cannot elect a leader do not block the others forever.
    cluster.tick(80);
    assert_eq!(leaderless(&cluster), 400);
    cluster.heal();
    cluster.tick(100);
    assert_eq!(leaderless(&cluster), 0);
}

/// All stores have restarted, and most regions were not woken yet. Their election timeouts have
/// passed like any other, so they campaign and vote at once.
#[test]
fn a_requested_region_elects_its_leader_first() {
    let (mut cluster, keys) = many_hibernating();
    for number in 1..=3 {
        cluster.crash(number);
    }
    cluster.message_filter = Box::new(|_| false);
    cluster.tick(30);
    cluster.heal();
    assert_eq!(leaderless(&cluster), 400);
    for key in &keys {
        stepped::put(&mut cluster, 1, key).expect_err("the store leads no region yet");
    }
    cluster.tick(2);
    // A peer that lost its election waits for another timeout.
    let left = leaderless(&cluster);
    assert!(left <= CONCURRENT_ELECTIONS_MAX, "{left} of 400 regions have no leader");
}

/// Returns the number of regions that store 1 knows that it leads.
fn confirmed(cluster: &mut TestCluster) -> usize {
    let router = cluster.router(1);
    let all = KeyRange::ALL;
    let mut view = Box::pin(router.leaders_view(&all, |_| true));
    let answered = cluster.poll(&mut view);
    let waited = || {
        cluster.advance(ROLL_CALL_TIMEOUT);
        cluster.run(view)
    };
    answered.unwrap_or_else(waited).leaders.len()
}

/// Returns the stores that serve a stale read of a key.
fn stale_readers(cluster: &TestCluster, key: &str, ts: u64) -> Vec<u64> {
    let serves = |store: &u64| {
        let context = stepped::context(&cluster.peer_for_key(*store, key));
        let replica =
            cluster.router(*store).replica(&RequestContext { replica_read: true, ..context });
        replica.is_ok_and(|replica| replica.stale_read_view(Timestamp(ts)).is_ok())
    };
    (1..=3).filter(serves).collect()
}

#[test]
fn a_roll_call_confirms_all_leaders_with_a_message_per_store_and_wakes_none() {
    let mut cluster = hibernating(5);
    cluster.sent.clear();
    assert_eq!(confirmed(&mut cluster), 5);
    assert_eq!((cluster.sent.len(), awake(&cluster)), (4, 0));
    cluster.isolate(3);
    assert_eq!(confirmed(&mut cluster), 5, "a majority is enough");
}

#[test]
fn a_roll_call_does_not_confirm_a_leader_that_was_replaced_in_its_sleep() {
    let mut cluster = hibernating(1);
    assert_eq!(confirmed(&mut cluster), 1);
    cluster.message_filter = Box::new(|it| it.from.store.get() != 1 && it.to.store.get() != 1);
    // Store 1 stands still, as a paused machine does.
    let paused = cluster.stores.remove(&1).unwrap();
    cluster.tick(100);
    assert!(cluster.leader().is_some());
    cluster.stores.insert(1, paused);
    cluster.message_filter = Box::new(|it| matches!(it.content, Content::RollCall(_)));
    assert!(cluster.peer_info(1).is_leader());
    assert_eq!(confirmed(&mut cluster), 0);
}

#[test]
fn hibernating_followers_serve_stale_reads_unless_their_region_has_locks() {
    let mut cluster = hibernating(3);
    let locked = cluster.region(1, "b").id;
    let router = cluster.router(1);
    cluster.run(router.advance_idle_safe_ts(|| (Timestamp(500), vec![locked])));
    cluster.run_until_idle();
    assert_eq!(stale_readers(&cluster, "a", 500), [1, 2, 3]);
    cluster.run_until_idle();
    assert_eq!(awake(&cluster), 0);
    assert_eq!(stale_readers(&cluster, "a", 501), [0; 0]);
    assert_eq!(stale_readers(&cluster, "b", 500), [0; 0]);
}

#[test]
fn the_election_timeout_changes_for_awake_and_hibernating_regions() {
    let mut cluster = hibernating(2);
    stepped::put(&mut cluster, 1, "a").unwrap();
    let set = |cluster: &mut TestCluster, ticks: u32| {
        for store in [2, 3] {
            cluster.router(store).set_election_timeout(Options::new(0).tick * ticks);
        }
    };
    let led = |cluster: &TestCluster| {
        cluster.regions(2).iter().filter(|it| it.2.is_some_and(|it| it != 1)).count()
    };
    // Lowered while the followers grant a longer lease.
    for ticks in [60, 0, 60] {
        set(&mut cluster, ticks);
        stepped::put(&mut cluster, 1, "a").unwrap();
    }
    cluster.stores.remove(&1);
    cluster.tick(50);
    assert_eq!(led(&cluster), 0);
    set(&mut cluster, 0);
    cluster.tick(45);
    assert_eq!(led(&cluster), 2);
}

kiva_testkit::witnesses! {
    StoreFlaw::DeadStoreIgnored => hibernating_regions_of_a_dead_store_elect_new_leaders_in_time,
}
