//! Operations that outlast their timeout, because they make progress.

use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Key, KeyRange, RegionError};
use kiva_client::limits::OPERATION_TIMEOUT;
use kiva_client::{ApiVersion, KvPair, RawError};
use kiva_testkit::client_world::{CallFault, World};

use crate::raw::fill;

/// So many that even parallel calls take longer than the timeout.
const REGIONS: usize = 200;
const LATENCY: Duration = Duration::from_secs(1);

fn keys() -> Vec<Key> {
    (0..REGIONS).map(|number| Key::from(format!("k{number:03}"))).collect()
}

/// Returns a distant cluster with a region for each key, and with some raw keys.
fn distant(boundary: fn(&Key) -> Bytes, raw_keys: &[&'static str]) -> World {
    let world = World::new(ApiVersion::V1, 2, &Vec::from_iter(keys()[1..].iter().map(boundary)));
    fill(&world, raw_keys.iter().copied());
    world.state().latency = LATENCY;
    world
}

fn distant_raw(keys: &[&'static str]) -> World {
    distant(|key| key.0.clone(), keys)
}

fn distant_txn() -> World {
    distant(|key| key.encode().0, &[])
}

#[test]
fn scans_checksums_and_deletions_cross_any_number_of_empty_regions() {
    let world = distant_raw(&["k100"]);
    let raw = world.client().raw();
    assert_eq!(world.run(raw.scan(KeyRange::ALL, 2)).unwrap().len(), 1);
    assert_eq!(world.run(raw.scan_reverse(KeyRange::ALL, 2)).unwrap().len(), 1);
    assert_eq!(world.run(raw.checksum(KeyRange::ALL)).unwrap().pairs, 1);
    world.run(raw.delete_range(KeyRange::ALL)).unwrap();
    assert_eq!(world.run(raw.get("k100")), Ok(None));
    assert_eq!(distant_txn().pairs(1), []);
}

#[test]
fn batch_calls_reach_any_number_of_regions() {
    let world = distant_raw(&[]);
    let pairs = Vec::from_iter(keys().into_iter().map(|key| KvPair { key, value: "v".into() }));
    world.run(world.client().raw().batch_put(pairs, Duration::ZERO)).unwrap();
    assert_eq!(world.run(world.client().raw().batch_get(keys())).unwrap().len(), REGIONS);
}

#[test]
fn a_transaction_locks_and_commits_in_any_number_of_regions() {
    let world = distant_txn();
    let client = world.client();
    world.run(async {
        let mut txn = client.begin().await.unwrap();
        txn.batch_get_for_update(keys()).await.unwrap();
        for key in keys() {
            txn.put(key, "v");
        }
        txn.commit().await.unwrap();
    });
    assert_eq!(world.pairs(usize::MAX).len(), REGIONS);
}

#[test]
fn the_locks_of_many_crashed_transactions_are_resolved_in_one_page() {
    let world = World::txn(&[]);
    for key in &keys()[..20] {
        let client = world.crashing_client(1);
        let mut txn = world.run(client.begin()).unwrap();
        txn.put(key.clone(), "v");
        assert!(world.try_run(txn.commit()).is_none());
    }
    assert_eq!(world.locks().len(), 20);
    world.advance_clock(Duration::from_secs(60));
    world.state().latency = LATENCY;
    let client = world.client();
    let now = world.run(client.timestamp()).unwrap();
    assert_eq!(world.run(client.resolve_locks(now)), Ok(now));
    assert_eq!(world.locks(), [""; 0]);
}

#[test]
fn a_scan_that_stops_making_progress_fails_and_is_continued() {
    let world = distant_raw(&["k150"]);
    // Region 101 is the only one that store 1 leads.
    world.set_leader(1, 2);
    world.set_leader(101, 1);
    world.state().down.insert(1);
    let raw = world.client().raw();
    let mut rest = KeyRange::ALL;
    let failed = world.run(raw.scan_next_page(&mut rest, 10));
    assert!(matches!(failed, Err(RawError::GaveUp(_))), "{failed:?}");
    assert_eq!(rest.start(), "k100");
    // A lookup and a call for each region before it.
    assert!(world.elapsed() <= 2 * 100 * LATENCY + OPERATION_TIMEOUT + LATENCY);

    world.state().down.clear();
    world.trace();
    assert_eq!(world.run(raw.scan_next_page(&mut rest, 10)).unwrap().len(), 1);
    assert_eq!(world.requests().len(), 51);
    assert_eq!(world.run(raw.scan_next_page(&mut rest, 10)), Ok(Vec::new()));
    assert!(rest.is_empty());
}

/// The port of the product keeps a call open for as long as its bytes move.
#[test]
fn a_refusal_after_a_slow_upload_is_retried_a_few_times() {
    for (refusals, is_written) in [(3, true), (4, false)] {
        let world = World::raw(&[]);
        let raw = world.client().raw();
        world.run(raw.get("a")).unwrap();
        world.state().latency = 2 * OPERATION_TIMEOUT;
        for _ in 0..refusals {
            let busy = RegionError::ServerIsBusy { reason: "busy".into() };
            world.fault("RawPut", CallFault::Refuse(busy));
        }
        assert_eq!(world.run(raw.put("a", "large")).is_ok(), is_written);
    }
}
