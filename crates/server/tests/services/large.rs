//! Large transactions and large values with Kiva's client, over real sockets.

use bytes::Bytes;
use kiva_base::api_version::KeyMode;
use kiva_base::split_mix;
use kiva_client::{Client, Key, KeyRange, KvPair, Options, Wire};
use kiva_proto::kvrpcpb::ScanLockRequest;

use crate::cluster::Cluster;

const KEYS: usize = 1_000;
/// Makes about twenty flushes, so most keys are on the store long before the commit.
const PART_SIZE: usize = 64 * 1024;

fn key(number: usize) -> Key {
    Key::from(format!("k{number:03}"))
}

fn value(number: usize) -> Bytes {
    format!("{number:04}").repeat(256).into()
}

/// Number of locks in all regions.
async fn locks(cluster: &Cluster, client: &Client, cuts: &[Key]) -> usize {
    let mut count = 0;
    let now = client.timestamp().await.expect("the scheduler answers");
    for start in [Key::default()].iter().chain(cuts) {
        let request = ScanLockRequest {
            context: Some(cluster.context_of(start.encode().as_bytes()).await),
            max_version: now.0,
            limit: 10_000,
            ..Default::default()
        };
        let response = cluster.store_client().await.kv_scan_lock(request).await;
        let response = response.expect("the store answers").into_inner();
        assert_eq!((response.region_error, response.error), (None, None));
        count += response.locks.len();
    }
    count
}

/// The transaction writes much more than its client keeps, in any order, to three regions, and
/// reads back values that the client has dropped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_may_write_more_than_its_client_keeps() {
    for wire in [Wire::Unary, Wire::Batch] {
        let cluster = Cluster::start("1");
        let scheduler = cluster.scheduler_address.to_string();
        let client = Client::connect([scheduler], Options { wire, ..Options::default() });
        let client = client.await.unwrap();
        let cuts = [key(300), key(600)];
        let there = client.scheduler().split(&cuts, KeyMode::Txn).await.unwrap();
        assert_eq!(there.len(), cuts.len());

        let mut txn = client.begin_large().await.unwrap().with_flush_size(PART_SIZE);
        // Written in the first flush, and dropped by the client after it.
        txn.put(key(0), "").await.unwrap();
        txn.put(key(1), "goes").await.unwrap();
        txn.delete(key(1)).await.unwrap();
        for number in (0..KEYS).map(|number| number * 7 % KEYS).filter(|number| *number > 1) {
            txn.put(key(number), value(number)).await.unwrap();
        }
        let kept = 2 * PART_SIZE / value(0).len();
        let written = locks(&cluster, &client, &cuts).await;
        assert!(written >= KEYS - 2 - kept, "{written} of {KEYS} keys are on the store");

        assert_eq!(txn.get(key(0)).await, Ok(Some(Bytes::new())));
        assert_eq!(txn.get(key(1)).await, Ok(None));
        let expected: Vec<_> = [0].into_iter().chain(2..KEYS).collect();
        let expected = expected.into_iter().map(|number| KvPair {
            key: key(number),
            value: if number == 0 { Bytes::new() } else { value(number) },
        });
        let expected: Vec<KvPair> = expected.collect();
        assert!(txn.scan(KeyRange::ALL, usize::MAX).await.unwrap() == expected);
        let before = client.snapshot(client.timestamp().await.unwrap());
        assert_eq!(before.scan(KeyRange::ALL, 9).await, Ok(vec![]), "invisible before the commit");

        let commit_ts = txn.commit().await.unwrap().expect("it has written");
        let after = client.snapshot(commit_ts);
        assert!(after.scan(KeyRange::ALL, usize::MAX).await.unwrap() == expected);
    }
}

/// Large values arrive in several responses, for clients that request them at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_may_exceed_one_response() {
    // Noise, because a debug build takes seconds to decompress megabytes of one byte.
    let value = Bytes::from_iter((0..625_000).flat_map(|it| split_mix::mix(it).to_le_bytes()));
    let keys: Vec<Key> = (0..13).map(key).collect();
    let check = |found: Vec<KvPair>| {
        assert!(found.iter().map(|pair| &pair.key).eq(&keys), "{} are found", found.len());
        assert!(found.iter().all(|pair| pair.value == value));
    };
    for is_raw in [true, false] {
        let cluster = Cluster::start("1");
        let scheduler = cluster.scheduler_address.to_string();
        let client = Client::connect([scheduler], Options::default()).await.unwrap();
        if is_raw {
            let raw = client.raw();
            for key in &keys {
                raw.put(key.clone(), value.clone()).await.unwrap();
            }
            check(raw.batch_get(keys.clone()).await.unwrap());
            check(raw.scan(KeyRange::ALL, 1_000).await.unwrap());
            continue;
        }
        for key in &keys {
            let mut txn = client.begin().await.unwrap();
            txn.put(key.clone(), value.clone());
            txn.commit().await.unwrap();
        }
        let txn = client.begin().await.unwrap();
        check(txn.batch_get(keys.clone()).await.unwrap());
        check(txn.scan(KeyRange::ALL, 1_000).await.unwrap());
        check(txn.scan_reverse(KeyRange::ALL, 1_000).await.unwrap().into_iter().rev().collect());
        let mut txn = client.begin().await.unwrap();
        check(txn.batch_get_for_update(keys.clone()).await.unwrap());
    }
}
