//! Scans as streams.

use futures_util::TryStreamExt;
use kiva_client::IsolationLevel::Serializable;
use kiva_client::limits::SCAN_PAGE;
use kiva_client::{Client, KeyRange, KvPair, ScanStream};
use kiva_testkit::client_world::World;

use crate::atomic::show;
use crate::transaction::{commit_puts, write};

/// Enough for several pages.
const KEYS: u32 = 2 * SCAN_PAGE + 100;

fn collect(world: &World, stream: ScanStream) -> Vec<KvPair> {
    world.run(stream.try_collect()).unwrap()
}

/// Returns two regions with the keys `k0000` and following.
fn filled() -> (World, Client) {
    let world = World::txn(&["k1500"]);
    let client = world.fast_client();
    let fill = client.write(|txn| {
        for number in 0..KEYS {
            txn.put(format!("k{number:04}"), "old");
        }
    });
    world.run(fill).unwrap();
    world.run(client.close());
    world.trace();
    (world, client)
}

#[test]
fn a_stream_crosses_regions_and_merges_own_writes_in_both_directions() {
    let world = World::txn(&["c", "g", "m", "u"]);
    let client = world.fast_client();
    write(&world, &client, &["", "b", "d", "e", "p", "x"]);
    let mut txn = world.run(client.begin()).unwrap();
    for key in ["a", "d", "h", "z"] {
        txn.put(key, "own");
    }
    txn.delete("p");
    txn.delete("q");
    txn.add("n", 7);
    let all = || KeyRange::ALL;
    let forward = "= a=own b=b d=own e=e h=own n=7 x=x z=own";
    assert_eq!(show(&collect(&world, txn.scan_stream(all()))), forward);
    let reverse = "z=own x=x n=7 h=own e=e d=own b=b a=own =";
    assert_eq!(show(&collect(&world, txn.scan_stream_reverse(all()))), reverse);

    let part = || KeyRange::new("b", "h").unwrap();
    assert_eq!(show(&collect(&world, txn.scan_stream(part()))), "b=b d=own e=e");
    assert_eq!(show(&collect(&world, txn.scan_stream_reverse(part()))), "e=e d=own b=b");
    assert_eq!(collect(&world, txn.scan_stream(KeyRange::EMPTY)), []);
}

#[test]
fn a_stream_of_several_pages_equals_the_scan() {
    let (world, client) = filled();
    let mut txn = world.run(client.begin()).unwrap();
    // More than a page is hidden.
    for number in 10..SCAN_PAGE + 200 {
        txn.delete(format!("k{number:04}"));
    }
    for number in (0..KEYS).step_by(7) {
        txn.put(format!("k{number:04}+"), "own");
    }
    let mut expected = world.run(txn.scan(KeyRange::ALL, usize::MAX)).unwrap();
    assert!(collect(&world, txn.scan_stream(KeyRange::ALL)) == expected);
    expected.reverse();
    assert!(collect(&world, txn.scan_stream_reverse(KeyRange::ALL)) == expected);
}

#[test]
fn a_stream_fetches_on_demand_and_keeps_its_snapshot() {
    let (world, client) = filled();
    let now = world.run(client.timestamp()).unwrap();
    let mut stream = client.snapshot(now).scan_stream(KeyRange::ALL);
    assert_eq!(world.run(stream.next()).unwrap().unwrap().key, "k0000".into());
    assert_eq!(world.requests().iter().filter(|line| line.contains("KvScan")).count(), 1);

    world.run(commit_puts(&client, &["k2000", "z"], "new")).unwrap();
    let rest = collect(&world, stream);
    assert_eq!(rest.len() as u32, KEYS - 1);
    assert!(rest.iter().all(|pair| pair.value == "old"));
}

#[test]
fn a_stream_reports_an_unreachable_region_instead_of_ending() {
    let (world, client) = filled();
    let now = world.run(client.timestamp()).unwrap();
    world.state().down.insert(2);
    let stream = client.snapshot(now).scan_stream(KeyRange::ALL);
    assert!(world.run(stream.try_collect::<Vec<_>>()).unwrap_err().is_retryable());
}

#[test]
fn only_the_fetched_part_of_a_stream_conflicts() {
    let (world, client) = filled();
    let conflicts = |is_reverse: bool, count: usize, written: &'static str| {
        let mut txn = world.run(client.begin_with(Serializable)).unwrap();
        let range = KeyRange::prefix("k");
        let mut stream =
            if is_reverse { txn.scan_stream_reverse(range) } else { txn.scan_stream(range) };
        world.run(async {
            for _ in 0..count {
                if stream.next().await.unwrap().is_none() {
                    break;
                }
            }
        });
        // A value that is written again is no change.
        world.run(client.write(|other| other.put_commit_ts(written))).unwrap();
        txn.put("z", "result");
        let error = world.run(txn.commit()).err();
        error.inspect(|error| assert!(error.is_conflict(), "{error}")).is_some()
    };
    assert!(!conflicts(false, 0, "k0000"));
    assert!(conflicts(false, 1, "k0000"));
    assert!(!conflicts(false, 1, "k2100"));
    assert!(conflicts(true, 1, "k9"), "a phantom before the first pair");
    assert!(!conflicts(true, 1, "k0000"));
    assert!(conflicts(false, usize::MAX, "k99"), "a phantom after the last pair");
    assert!(!conflicts(false, usize::MAX, "l"));
}
