//! Deletions without a log entry, on a replica that has not applied all entries.

use std::pin::pin;

use kiva_base::{Key, KeyRange, Timestamp};
use kiva_engine::{Cf, Order};
use kiva_kv::gc::GcWorker;
use kiva_testkit::stepped::TestCluster;
use kiva_txn::{WriteVersions, write_versions};

/// Store of the follower.
const FOLLOWER: u64 = 3;

fn import(cluster: &mut TestCluster, ts: u64, value: Option<&'static str>) {
    let pairs = vec![("k".into(), value.map(Into::into))];
    let versions = WriteVersions { start_ts: Timestamp(ts), commit_ts: Timestamp(ts), pairs };
    let leader = cluster.replica(1, "k").expect("store 1 leads");
    let view = cluster.run(leader.read_view()).expect("it has a majority");
    let batch = write_versions(&*view.snapshot, &versions, kiva_base::ClusterVersion::CURRENT);
    cluster.run(leader.propose(view.term, batch.expect("memory"), Box::new(()))).expect("applied");
    cluster.tick(5);
}

/// Advances the time until a call has ended.
fn finish<T>(cluster: &mut TestCluster, call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    let step = |_| {
        cluster.tick(1);
        cluster.poll(&mut call)
    };
    (0..1_000).find_map(step).expect("the call ends")
}

fn records(cluster: &TestCluster) -> usize {
    let view = cluster.router(FOLLOWER).engine().snapshot();
    let mut records = view.iter(Cf::Write, &KeyRange::ALL, Order::Forward);
    std::iter::from_fn(|| records.next().expect("memory")).count()
}

/// Returns a cluster whose follower has a put and a delete, and lacks an import between them.
fn lagging_cluster() -> TestCluster {
    let mut cluster = TestCluster::led(3);
    import(&mut cluster, 10, Some("old"));
    import(&mut cluster, 30, None);
    cluster.isolate(FOLLOWER);
    import(&mut cluster, 20, Some("hidden"));
    cluster
}

/// The import might be applied between the search for garbage and its removal.
#[test]
fn a_delete_is_collected_only_after_the_imports_below_it() {
    let mut cluster = lagging_cluster();
    let executor = cluster.executor(FOLLOWER);
    let mut worker = GcWorker::default();
    let removed = finish(&mut cluster, worker.run(&executor, Timestamp(40))).unwrap();
    assert_eq!((removed, records(&cluster)), (1, 1));

    cluster.heal();
    cluster.tick(30);
    let removed = finish(&mut cluster, worker.run(&executor, Timestamp(41))).unwrap();
    assert_eq!((removed, records(&cluster)), (2, 0));
}

#[test]
fn a_range_is_destroyed_only_after_the_last_writes_to_it() {
    let mut cluster = lagging_cluster();
    let executor = cluster.executor(FOLLOWER);
    let [start, end] = ["a", "z"].map(Key::from);
    let refusal = finish(&mut cluster, executor.destroy_range(&start, &end)).unwrap_err();
    assert!(refusal.to_string().contains("lags here"), "{refusal}");

    cluster.heal();
    finish(&mut cluster, executor.destroy_range(&start, &end)).unwrap();
    cluster.tick(30);
    assert_eq!(records(&cluster), 0);
}
