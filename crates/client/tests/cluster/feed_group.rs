//! Feeds that share their rounds.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::{join, join_all};
use kiva_base::clock::with_timeout;
use kiva_client::{
    ApiVersion, Client, CommittedTxn, Feed, FeedBuilder, FeedEvent, FeedGroup, KeyRange, Options,
    Timestamp,
};
use kiva_testkit::client_world::World;
use kiva_testkit::sim::SimRng;

const SECOND: Duration = Duration::from_secs(1);
const MEMORY: usize = 64 << 20;

fn start(world: &World, group: &FeedGroup, watch: FeedBuilder) -> Feed {
    world.run(watch.in_group(group).start()).unwrap()
}

/// Follows feeds for a while, and returns the events of each.
fn follow(world: &World, feeds: &mut [Feed], time: Duration) -> Vec<Vec<FeedEvent>> {
    let events = &RefCell::new(vec![Vec::new(); feeds.len()]);
    let all = join_all(feeds.iter_mut().enumerate().map(async |(at, feed)| {
        while let Ok(event) = feed.next().await {
            events.borrow_mut()[at].extend(event);
        }
    }));
    world.run(with_timeout(world.client().clock(), time, all));
    events.take()
}

fn put(world: &World, client: &Client, key: &'static str) {
    world.run(client.write(|txn| txn.put(key, "v"))).unwrap();
}

/// Returns the transactions among events, with their parts joined.
fn commits(events: &[FeedEvent]) -> Vec<CommittedTxn> {
    let mut all = Vec::<CommittedTxn>::new();
    for event in events {
        let FeedEvent::Commit(mut txn) = event.clone() else { continue };
        if let Some(earlier) = all.pop_if(|it| !it.is_complete) {
            txn.changes.splice(..0, earlier.changes);
        }
        all.push(txn);
    }
    all
}

#[test]
fn a_hundred_feeds_send_the_requests_of_one_and_none_once_they_are_dropped() {
    let [one, hundred] = [1, 100].map(|count| {
        let world = World::txn(&[]);
        let client = world.fast_client();
        let group = FeedGroup::new(MEMORY);
        let watch = |n| start(&world, &group, client.watch(KeyRange::prefix(format!("{n}/"))));
        let mut feeds = Vec::from_iter((0..count).map(watch));
        follow(&world, &mut feeds, SECOND);
        world.trace();
        put(&world, &client, "0/a");
        let events = follow(&world, &mut feeds, SECOND / 4);
        assert_eq!(commits(&events.concat()).len(), 1, "a change does not wait for the idle ones");
        let events = follow(&world, &mut feeds, 5 * SECOND);
        assert!(events.iter().all(|it| (5..10).contains(&it.len())), "{events:?}");
        let requests = world.trace().len();

        drop(feeds);
        world.run(world.sleep(SECOND));
        world.trace();
        world.run(world.sleep(SECOND));
        assert_eq!(world.trace(), [""; 0]);
        requests
    });
    assert!(hundred <= one + one / 10, "{hundred} requests instead of {one}");
}

#[test]
fn a_burst_for_one_feed_costs_the_others_no_request() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let group = FeedGroup::new(0);
    let watch = |n| start(&world, &group, client.watch(KeyRange::prefix(format!("{n}/"))));
    let mut feeds = Vec::from_iter((0..100).map(watch));
    follow(&world, &mut feeds, SECOND);
    world.run(client.write(|txn| txn.put("0/a", vec![0; 100_000]))).unwrap();
    world.trace();
    assert_eq!(commits(&follow(&world, &mut feeds, SECOND).concat()).len(), 1);
    assert!(world.requests().len() < 30);
}

#[test]
fn a_crowd_catches_up_in_turns_and_then_shares_its_rounds() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let group = FeedGroup::new(MEMORY);
    let mut feeds =
        Vec::from_iter((0..400).map(|_| start(&world, &group, client.watch(KeyRange::ALL))));
    put(&world, &client, "a");
    let mut delivered = |time| commits(&follow(&world, &mut feeds, time).concat()).len();
    assert_eq!([SECOND / 12, SECOND].map(&mut delivered), [128, 272]);
    world.trace();
    assert_eq!(delivered(SECOND), 0);
    assert!(world.requests().len() <= 20, "ten rounds, each with a timestamp and a scan");
}

#[test]
fn a_region_that_is_down_holds_up_only_its_own_feeds() {
    let world = World::txn(&["h", "p"]);
    for (region, store) in world.regions().iter().zip(1..) {
        world.set_leader(region.region.id.get(), store);
    }
    let client = world.fast_client();
    let group = FeedGroup::new(MEMORY);
    let mut feeds =
        ["a", "k", "z"].map(|it| start(&world, &group, client.watch(KeyRange::prefix(it))));
    let counts = |events: Vec<Vec<_>>| Vec::from_iter(events.iter().map(|it| commits(it).len()));
    follow(&world, &mut feeds, SECOND);
    put(&world, &client, "k");
    world.state().down.insert(2);
    follow(&world, &mut feeds, 4 * SECOND);
    for _ in 0..4 {
        put(&world, &client, "a");
        put(&world, &client, "z");
        assert_eq!(counts(follow(&world, &mut feeds, SECOND / 4)), [1, 0, 1]);
    }
    world.state().down.clear();
    assert_eq!(counts(follow(&world, &mut feeds, 4 * SECOND)), [0, 1, 0]);
}

#[test]
fn a_feed_that_is_called_again_after_an_error_has_lost_nothing() {
    let world = World::txn(&["h"]);
    for (region, store) in world.regions().iter().zip(1..) {
        world.set_leader(region.region.id.get(), store);
    }
    let client = world.fast_client();
    let mut feed = world.run(client.watch(KeyRange::ALL).start()).unwrap();
    put(&world, &client, "a");
    put(&world, &client, "k");
    world.state().down.insert(2);
    let mut events = Vec::new();
    let error = loop {
        match world.run(feed.next()) {
            Ok(event) => events.extend(event),
            Err(error) => break error,
        }
    };
    assert!(error.is_retryable(), "{error}");
    world.state().down.clear();
    events.extend(follow(&world, &mut [feed], 4 * SECOND).concat());
    assert_eq!(commits(&events).len(), 2, "{events:?}");
}

#[test]
fn keyspaces_share_no_changes() {
    let world = World::new(ApiVersion::V2, 1, &[]);
    let group = FeedGroup::new(MEMORY);
    let clients = ["DEFAULT", "other"].map(|name| {
        let keyspace = name.into();
        world.client_with(Options { api_version: ApiVersion::V2, keyspace, ..Options::default() })
    });
    let mut feeds = clients.each_ref().map(|it| start(&world, &group, it.watch(KeyRange::ALL)));
    follow(&world, &mut feeds, SECOND);
    put(&world, &clients[1], "a");
    let events = follow(&world, &mut feeds, SECOND);
    assert_eq!(commits(&events[0]), []);
    assert_eq!(commits(&events[1])[0].changes[0].key, "a".into());
}

#[test]
fn stalled_consumers_keep_little_more_than_the_budget_and_starve_nobody() {
    const PAIRS: usize = 100;
    const SIZE: usize = 4_000;
    let world = World::txn(&[]);
    let client = world.fast_client();
    // The first pair says nothing about the others.
    put(&world, &client, "0");
    for key in 1..PAIRS {
        world.run(client.write(|txn| txn.put(key.to_string(), vec![0; SIZE]))).unwrap();
    }
    let memory = 4 << 20;
    let group = FeedGroup::new(memory);
    let watch = || start(&world, &group, client.watch(KeyRange::ALL).with_snapshot());
    let page = |feed: &mut Feed| match world.run(feed.next()).unwrap() {
        Some(FeedEvent::Snapshot { pairs, .. }) => Some(pairs.len()),
        _ => None,
    };
    let mut stalled = [(); 100].map(|()| watch());
    for _ in 0..2 {
        let kept = stalled.iter_mut().map(|it| page(it).unwrap()).sum::<usize>() * SIZE;
        assert!(kept < memory, "{kept} bytes");
    }
    let mut last = watch();
    assert_eq!(std::iter::from_fn(|| page(&mut last)).sum::<usize>(), PAIRS);
}

#[test]
fn a_feed_in_a_group_delivers_what_it_would_alone() {
    for seed in 0..6 {
        let world = &World::txn(&["08", "16"]);
        world.state().latency = Duration::from_millis(seed);
        let client = world.fast_client();
        let group = FeedGroup::new([0, MEMORY][seed as usize % 2]);
        let rng = RefCell::new(SimRng::from_seed(seed));
        let below = |end: usize| rng.borrow_mut().index(end);
        let pause = |ms| world.sleep(Duration::from_millis(below(ms) as u64));
        let key = |number: usize| format!("{number:02}");
        let end = Cell::new(Timestamp::MAX);
        let writer = async {
            for _ in 0..80 {
                let mut txn = client.begin().await.unwrap();
                for _ in 0..3 {
                    txn.put(key(below(24)), vec![below(256) as u8; [1, 9, 90, 9_000][below(4)]]);
                }
                txn.delete(key(below(24)));
                txn.commit().await.unwrap();
                pause(200).await;
            }
            end.set(client.timestamp().await.unwrap());
        };
        let consumer = async |_| {
            pause(3_000).await;
            let first = below(24);
            let range = KeyRange::new(key(first), key(first + 1 + below(8))).unwrap();
            let watch = client.watch(range).after(client.timestamp().await.unwrap());
            let watch = if below(3) == 0 { watch.with_old_values() } else { watch };
            let mut feed = watch.clone().in_group(&group).start().await.unwrap();
            let mut shared = Vec::new();
            while !matches!(shared.last(), Some(FeedEvent::Resolved(ts)) if *ts >= end.get()) {
                shared.extend(feed.next().await.unwrap());
                pause(if below(30) == 0 { 6_000 } else { 10 }).await;
            }
            let mut feed = watch.until(end.get()).start().await.unwrap();
            let mut alone = Vec::new();
            while let Some(event) = feed.next().await.unwrap() {
                alone.push(event);
            }
            assert!(!commits(&alone).is_empty() && commits(&shared) == commits(&alone), "{seed}");
        };
        world.run(join(writer, join_all((0..8).map(consumer))));
    }
}

kiva_testkit::witnesses! {
    TxnFlaw::FeedForgetsFailedRequest =>
        a_feed_that_is_called_again_after_an_error_has_lost_nothing,
}
