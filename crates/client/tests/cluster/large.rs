//! Large transactions: flushes, reads of flushed writes, and the resolution of their locks.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Key, KeyRange, RegionError};
use kiva_client::limits::FLUSH_KEY_OVERHEAD;
use kiva_client::{ApiVersion, Client, CommitError, KvPair, LargeTransaction};
use kiva_testkit::client_world::{CallFault, World};

use crate::resolver::crash_in;
use crate::transaction::write;

/// Begins a transaction that flushes after two short keys.
async fn begin(client: &Client) -> LargeTransaction {
    client.begin_large().await.unwrap().with_flush_size(2 * FLUSH_KEY_OVERHEAD)
}

/// Data visible to a later client.
fn read_all(world: &World) -> String {
    let found = world.pairs(1_000);
    text(&found)
}

fn text(pairs: &[KvPair]) -> String {
    let pair = |pair: &KvPair| format!("{}={}", pair.key.escaped(), pair.value.escape_ascii());
    pairs.iter().map(pair).collect::<Vec<_>>().join(" ")
}

fn requests(world: &World) -> Vec<String> {
    let mut trace = world.trace();
    trace.retain(|line| line != "region?" && !line.starts_with("tso"));
    trace
}

#[test]
fn writes_are_flushed_before_commit_and_the_primary_decides() {
    let world = World::txn(&["m"]);
    let client = world.client();
    world.run(async {
        let mut txn = begin(&client).await;
        for key in ["b", "z", "a", "y", "b"] {
            txn.put(key, "1").await.unwrap();
        }
        world.sleep(Duration::from_millis(10)).await;
        let busy = RegionError::ServerIsBusy { reason: "slow".into() };
        world.fault("KvFlush", CallFault::Refuse(busy));
        txn.commit().await.unwrap().expect("something was written");
    });
    assert_eq!(
        requests(&world),
        [
            "s1 KvFlush r1 b primary=b part 1",
            "s2 KvFlush r2 z primary=b part 1",
            "s1 KvFlush r1 a primary=b part 2",
            "s2 KvFlush r2 y primary=b part 2",
            "s1 KvFlush r1 b primary=b part 3: refused",
            "s1 KvFlush r1 b primary=b part 3",
            "s1 KvCommit r1 b",
        ]
    );
    assert_eq!(world.locks(), ["a", "y", "z"]);
    world.run_ready_tasks();
    let mut ending = requests(&world);
    ending[2..4].sort();
    assert_eq!(
        ending,
        [
            "s1 status: committed",
            "s2 status: committed",
            "s1 KvResolveLock r1",
            "s2 KvResolveLock r2",
            "s1 status: resolved",
            "s2 status: resolved",
        ]
    );
    assert!(world.locks().is_empty());
    assert_eq!(read_all(&world), "a=1 b=1 y=1 z=1");
}

#[test]
fn a_small_transaction_commits_without_a_flush() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    world.run(async {
        assert_eq!(client.begin_large().await.unwrap().commit().await, Ok(None));
        let mut txn = client.begin_large().await.unwrap();
        txn.put("a", "1").await.unwrap();
        txn.commit().await.unwrap().expect("something was written");
    });
    assert_eq!(requests(&world), ["s1 KvPrewrite r1 a primary=a one phase"]);
}

/// Deterministic random numbers: xorshift (Marsaglia, 2003).
struct RandomWrites(u64);

impl RandomWrites {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }

    fn key(&mut self) -> Key {
        Key::from(format!("k{:02}", self.below(60)))
    }

    /// Some values are empty, and some too long to be stored in a lock.
    fn value(&mut self) -> Bytes {
        let length = [0, 3, 300, 600][self.below(4) as usize];
        vec![b'a' + self.below(26) as u8; length].into()
    }
}

/// Compares reads with a model while writes are in the buffer, in a running flush, or on a store.
#[test]
fn reads_see_buffered_and_flushed_writes() {
    for seed in 1..=60 {
        let mut random = RandomWrites(seed);
        // One store, because replication would take most of the time.
        let boundaries = ["k1", "k25", "k4"].map(|key| Key::from(key).encode().0);
        let world = World::new(ApiVersion::V1, 1, &boundaries);
        let client = world.client();
        let mut model: BTreeMap<Key, Bytes> = BTreeMap::new();
        world.run(async {
            let mut before = client.begin().await.unwrap();
            for _ in 0..30 {
                let key = random.key();
                let value = random.value();
                before.put(key.clone(), value.clone());
                model.insert(key, value);
            }
            before.commit().await.unwrap();
            let size = (1 + random.below(12)) as usize * FLUSH_KEY_OVERHEAD;
            let mut txn = client.begin_large().await.unwrap().with_flush_size(size);
            for _ in 0..150 {
                let key = random.key();
                match random.below(7) {
                    0..=2 => {
                        let value = random.value();
                        txn.put(key.clone(), value.clone()).await.unwrap();
                        model.insert(key, value);
                    }
                    3 => {
                        txn.delete(key.clone()).await.unwrap();
                        model.remove(&key);
                    }
                    4 => txn.lock(key).await.unwrap(),
                    5 => {
                        let keys: Vec<Key> = (0..random.below(8)).map(|_| random.key()).collect();
                        let found = txn.batch_get(keys.clone()).await.unwrap();
                        let pair = |key: Key| {
                            let value = model.get(&key)?.clone();
                            Some(KvPair { key, value })
                        };
                        let expected: Vec<_> = keys.into_iter().filter_map(pair).collect();
                        assert_eq!(found, expected, "seed {seed}");
                        assert_eq!(txn.get(key.clone()).await.unwrap(), model.get(&key).cloned());
                    }
                    _ => {
                        let mut bounds = [key.0, random.key().0];
                        bounds.sort();
                        let [start, end] = bounds;
                        let limit = [1, 3, 9, 99][random.below(4) as usize];
                        let (range, bounds) = match random.below(3) {
                            0 => (KeyRange::ALL, (Bound::Unbounded, Bound::Unbounded)),
                            _ => (
                                KeyRange::new(start.clone(), end.clone()).unwrap(),
                                (Bound::Included(Key(start)), Bound::Excluded(Key(end))),
                            ),
                        };
                        let is_empty = range.is_empty();
                        let found = txn.scan(range, limit).await.unwrap();
                        let expected = if is_empty {
                            Vec::new()
                        } else {
                            model
                                .range(bounds)
                                .take(limit)
                                .map(|(key, value)| KvPair {
                                    key: key.clone(),
                                    value: value.clone(),
                                })
                                .collect()
                        };
                        assert_eq!(text(&found), text(&expected), "seed {seed}");
                    }
                }
            }
            txn.commit().await.unwrap();
        });
        world.run_ready_tasks();
        assert!(world.locks().is_empty(), "seed {seed}: {:?}", world.locks());
        let pair = |(key, value)| KvPair { key, value };
        assert_eq!(read_all(&world), text(&model.into_iter().map(pair).collect::<Vec<_>>()));
    }
}

#[test]
fn a_conflict_in_a_flush_fails_the_next_call_and_leaves_no_locks() {
    for is_last in [false, true] {
        let world = World::txn(&["m"]);
        let client = world.client();
        world.run(async {
            let mut txn = begin(&client).await;
            txn.put("a", "1").await.unwrap();
            txn.put("b", "1").await.unwrap();
            let mut other = client.begin().await.unwrap();
            other.put("z", "other");
            other.commit().await.unwrap();
            txn.put("y", "1").await.unwrap();
            txn.put("z", "1").await.unwrap();
            // Waits until the flush has failed.
            world.sleep(Duration::from_millis(10)).await;
            if !is_last {
                let refused = txn.put("c", "1").await.unwrap_err();
                assert!(matches!(refused, CommitError::Conflict(_)), "{refused}");
            }
            let refused = txn.commit().await.unwrap_err();
            assert!(matches!(refused, CommitError::Conflict(_)), "{refused}");
        });
        world.run_ready_tasks();
        assert!(world.locks().is_empty(), "{:?}", world.locks());
        assert_eq!(read_all(&world), "z=other");
    }
}

/// With and without a running flush.
#[test]
fn a_dropped_transaction_is_rolled_back() {
    for waits in [false, true] {
        let world = World::txn(&["m"]);
        let client = world.client();
        write(&world, &client, &["a", "z"]);
        world.run(async {
            let mut txn = begin(&client).await;
            for key in ["a", "b", "y", "z"] {
                txn.put(key, "1").await.unwrap();
            }
            if waits {
                world.sleep(Duration::from_millis(10)).await;
                assert_eq!(world.locks(), ["a", "b", "y", "z"]);
            }
            txn.rollback();
        });
        world.run_ready_tasks();
        assert!(world.locks().is_empty(), "{:?}", world.locks());
        assert_eq!(read_all(&world), "a=a z=z");
    }
}

/// Without heartbeats the locks would expire after twenty seconds.
#[test]
fn heartbeats_keep_its_locks_alive_and_readers_bypass_them() {
    let world = World::txn(&["m"]);
    let client = world.client();
    write(&world, &client, &["a", "z"]);
    world.run(async {
        let mut txn = begin(&client).await;
        txn.put("a", "1").await.unwrap();
        txn.put("z", "1").await.unwrap();
        world.sleep(Duration::from_secs(60)).await;
        let other = client.begin().await.unwrap();
        let mut other = other.with_timeout(Duration::from_secs(1));
        assert_eq!(other.get("z").await, Ok(Some("z".into())));
        other.put("z", "other");
        let refused = other.commit().await;
        assert!(matches!(refused, Err(CommitError::GaveUp(_))), "{refused:?}");
        txn.commit().await.unwrap().expect("it has written");
    });
    assert!(requests(&world).contains(&"s2 status: running".to_owned()));
    assert_eq!(read_all(&world), "a=1 z=1");
}

#[test]
fn a_transaction_rolled_back_by_others_commits_nothing() {
    for writes_on in [false, true] {
        let world = World::txn(&["m"]);
        let client = world.client();
        world.run(async {
            let mut txn = begin(&client).await;
            txn.put("a", "1").await.unwrap();
            txn.put("z", "1").await.unwrap();
            world.sleep(Duration::from_millis(10)).await;
            if writes_on {
                // Rolled back by another client while the transaction runs.
                world.roll_back("a", txn.start_ts())
            } else {
                // The client process was suspended.
                world.drop_tasks();
                world.advance_clock(Duration::from_secs(30));
            }
            let mut other = client.begin().await.unwrap();
            other.put("z", "other");
            other.commit().await.unwrap();
            if writes_on {
                world.sleep(Duration::from_secs(2)).await;
                let refused = txn.put("b", "1").await.unwrap_err();
                assert!(matches!(refused, CommitError::RolledBack(_)), "{refused}");
            }
            let refused = txn.commit().await.unwrap_err();
            assert!(matches!(refused, CommitError::RolledBack(_)), "{refused}");
        });
        world.run_ready_tasks();
        assert!(world.locks().is_empty(), "{:?}", world.locks());
        assert_eq!(read_all(&world), "z=other");
    }
}

#[test]
fn an_insert_is_checked_and_its_key_stays_locked() {
    let world = World::txn(&[]);
    let client = world.client();
    write(&world, &client, &["a"]);
    world.run(async {
        let mut txn = begin(&client).await;
        txn.insert("a", "1").await.unwrap();
        txn.put("b", "1").await.unwrap();
        assert_eq!(txn.commit().await, Err(CommitError::AlreadyExists("a".into())));

        let mut txn = begin(&client).await;
        txn.delete("a").await.unwrap();
        txn.insert("c", "1").await.unwrap();
        let refused = txn.insert("c", "2").await;
        assert_eq!(refused, Err(CommitError::AlreadyExists("c".into())), "known at once");
        // One key must stay absent, and the other was deleted by the previous flush.
        txn.insert("d", "1").await.unwrap();
        txn.delete("d").await.unwrap();
        txn.insert("a", "new").await.unwrap();
        txn.put("e", "1").await.unwrap();
        txn.put("f", "1").await.unwrap();
        let other = client.begin().await.unwrap();
        let mut other = other.with_timeout(Duration::from_secs(1));
        other.insert("d", "other").unwrap();
        let refused = other.commit().await;
        assert!(matches!(refused, Err(CommitError::GaveUp(_))), "{refused:?}");
        txn.commit().await.unwrap().expect("it has written");
    });
    assert_eq!(read_all(&world), "a=new c=1 e=1 f=1");
}

#[test]
fn a_flush_survives_splits_and_lost_answers() {
    let world = World::txn(&[]);
    let client = world.client();
    let split = |at: &'static str, new| {
        CallFault::First(Box::new(move |world: &World| {
            let old = world.regions().last().unwrap().region.id.get();
            world.split(old, new, Key::from(at).encode().0);
        }))
    };
    world.fault("KvFlush", split("c", 7));
    world.fault("KvFlush", CallFault::LoseAfter);
    world.fault("KvFlush", CallFault::LoseBefore);
    world.fault("KvCommit", CallFault::LoseAfter);
    world.fault("KvCommit", split("e", 8));
    world.fault("KvResolveLock", split("f", 9));
    world.run(async {
        let mut txn = begin(&client).await;
        for key in ["a", "b", "c", "d", "e", "f"] {
            txn.put(key, "1").await.unwrap();
        }
        txn.commit().await.unwrap().expect("it has written");
    });
    world.run(world.sleep(Duration::from_secs(1)));
    assert!(world.state().faults.is_empty());
    assert!(world.locks().is_empty(), "{:?}", world.locks());
    assert_eq!(read_all(&world), "a=1 b=1 c=1 d=1 e=1 f=1");
}

/// The answer never arrives, and the outcome must not be guessed.
#[test]
fn a_commit_without_any_answer_is_undetermined() {
    for is_executed in [false, true] {
        let world = World::txn(&["m"]);
        let client = world.client();
        world.fault(
            "KvCommit",
            if is_executed { CallFault::LoseAfter } else { CallFault::LoseBefore },
        );
        for _ in 0..200 {
            world.fault("KvCommit", CallFault::Refuse(RegionError::StaleCommand));
        }
        let error = world.run(async {
            let mut txn = begin(&client).await;
            txn.put("a", "1").await.unwrap();
            txn.put("z", "1").await.unwrap();
            txn.commit().await.unwrap_err()
        });
        assert!(matches!(error, CommitError::Undetermined { .. }), "{error}");
        world.state().faults.clear();
        world.run_ready_tasks();
        assert_eq!(read_all(&world), if is_executed { "a=1 z=1" } else { "" });
        assert!(world.locks().is_empty(), "{:?}", world.locks());
    }
}

/// Covers 4B-crash-primary for a transaction whose writes are flushed while it runs.
#[test]
fn a_crashed_client_has_committed_all_or_nothing() {
    let commit = async |client: &Client| {
        let mut txn = begin(client).await;
        // The first flush has the middle keys, so that the primary has secondaries on both sides.
        for key in ["h", "p", "a", "z"] {
            txn.put(key, "new").await.unwrap();
        }
        txn.commit().await
    };
    // Four regions with one key each, the commit of the primary, four regions to resolve.
    for calls in 0..=9 {
        let world = World::txn(&["g", "o", "u"]);
        write(&world, &world.client(), &["a", "h", "p", "z"]);
        let client = world.crashing_client(calls);
        crash_in(&world, commit(&client));
        world.advance_clock(Duration::from_secs(30));
        let expected = match calls {
            0..=4 => "a=a h=h p=p z=z",
            _ => "a=new h=new p=new z=new",
        };
        assert_eq!(read_all(&world), expected, "after {calls} calls");
        assert!(world.locks().is_empty(), "after {calls} calls: {:?}", world.locks());
    }
}

/// A cancelled commit is rolled back, unless it has already succeeded.
#[test]
fn a_cancelled_commit_is_all_or_nothing() {
    let mut whole = 0;
    let mut none = 0;
    for polls in 0..60 {
        let world = World::txn(&["g", "o", "u"]);
        let client = world.client();
        world.run(async {
            let mut txn = begin(&client).await;
            for key in ["a", "h", "p", "z"] {
                txn.put(key, "1").await.unwrap();
            }
            let mut commit = Box::pin(txn.commit());
            for _ in 0..polls {
                if futures_util::poll!(&mut commit).is_ready() {
                    break;
                }
                world.sleep(Duration::from_micros(100)).await;
            }
        });
        world.run_ready_tasks();
        match &*read_all(&world) {
            "" => none += 1,
            "a=1 h=1 p=1 z=1" => whole += 1,
            half => panic!("{half} after {polls} polls"),
        }
        assert!(world.locks().is_empty(), "after {polls} polls: {:?}", world.locks());
    }
    assert!(whole > 0 && none > 0, "{whole} {none}");
}
