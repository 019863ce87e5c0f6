//! Bulk writes, which a background task ingests as tables.

use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_raftstore::limits::{INGEST_BYTES_MIN, INGEST_PAIRS_MIN};
use kiva_raftstore::message::BackgroundTask;
use kiva_raftstore::options::Options;
use kiva_testkit::stepped::TestCluster;

/// Creates three stores that ingest the value `bulk`. The tasks of the third one do not run.
fn cluster() -> TestCluster {
    let is_bulk_write = |command: &[u8]| command.ends_with(b"bulk");
    let options =
        Options { is_bulk_write, log_entries_max: 10, log_gc_ticks: 1, ..Options::new(7) };
    let mut cluster = TestCluster::led_with(options, 3);
    cluster.store(3).is_task_stalled = true;
    cluster
}

#[test]
fn an_import_is_ingested_by_each_replica_and_survives_a_crash() {
    let mut cluster = TestCluster::led(3);
    cluster.store(3).is_task_stalled = true;
    let mut batch = WriteBatch::new();
    for key in (0..INGEST_PAIRS_MIN as u8).rev() {
        batch.put(Cf::Value, &[key], &vec![7; INGEST_BYTES_MIN / INGEST_PAIRS_MIN]);
    }
    batch.put(Cf::Value, &[5], b"last");
    let (replica, term) = (cluster.any_replica(1), cluster.peer_info(1).term);
    cluster.run(replica.propose(term, batch, Box::new(()))).unwrap();
    cluster.tick(2);
    assert!(matches!(cluster.take_next_task(3), BackgroundTask::Ingest { .. }));
    for number in 1..=3 {
        cluster.crash(number);
        cluster.tick(40);
        let stored = cluster.store(number).engine.snapshot().get(Cf::Value, &[5]).unwrap();
        assert_eq!(stored.unwrap(), "last", "store {number}");
    }
}

#[test]
fn later_entries_wait_for_an_ingestion() {
    let mut cluster = cluster();
    for (key, value) in [("a", "before"), ("a", "bulk"), ("b", "bulk"), ("b", "after")] {
        cluster.put(1, key, value).unwrap();
    }
    cluster.tick(2);
    assert_eq!(cluster.data(3), [("a".into(), "before".into())]);
    cluster.resume_tasks(3);
    cluster.tick(2);
    assert_eq!(cluster.data(3), [("a".into(), "bulk".into()), ("b".into(), "after".into())]);
    assert_eq!(cluster.status(3).state, cluster.status(1).state);
}

#[test]
fn a_snapshot_overtakes_an_ingestion_and_the_entries_behind_it() {
    let mut cluster = cluster();
    cluster.put(1, "a", "bulk").unwrap();
    cluster.put(1, "a", "held").unwrap();
    cluster.tick(2);
    cluster.isolate(3);
    for number in 0..25 {
        cluster.put(1, "a", &number.to_string()).unwrap();
        cluster.tick(1);
    }
    cluster.heal();
    cluster.tick(10);
    assert!(cluster.status(3).is_installing);
    cluster.resume_tasks(3);
    cluster.put(1, "b", "after").unwrap();
    cluster.tick(10);
    assert_eq!(cluster.data(3), [("a".into(), "24".into()), ("b".into(), "after".into())]);
}
