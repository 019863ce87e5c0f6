//! Garbage collection with clients that set no barrier, and with older collectors.

use kiva_base::Timestamp;

use super::*;

/// Writes three versions of the key `k`, and returns their timestamps.
async fn write_versions(cluster: &Cluster) -> (Client, Vec<Timestamp>) {
    let scheduler = cluster.scheduler_address.to_string();
    let client = Client::connect([scheduler], Options::default()).await.expect("a cluster");
    let mut written = Vec::new();
    for value in ["0", "1", "2"] {
        let mut txn = client.begin().await.expect("a timestamp");
        txn.put("k", value);
        written.push(txn.commit().await.expect("no conflict").expect("it has written"));
    }
    (client, written)
}

/// Returns what holds the safe point, according to the status.
fn holder(cluster: &Cluster) -> serde_json::Value {
    let (_, status) = crate::http::send(cluster.scheduler_address, "GET", "/kiva/v1/status", "");
    status["gc"]["held_by"]["kind"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_keeps_its_versions_until_it_is_no_longer_read() {
    let cluster = Cluster::start("1");
    let (client, written) = write_versions(&cluster).await;
    let snapshot = client.snapshot(written[1]);
    let set = ConfigChange::Set { name: "gc-life-ms".into(), value: "2000".into() };
    client.scheduler().change_config(set).await.unwrap();
    while holder(&cluster) != "snapshot" {
        assert_eq!(snapshot.get("k").await, Ok(Some("1".into())));
    }
    assert_eq!(client.scheduler().safe_point().await.unwrap(), written[1].prev());

    let context = cluster.context().await;
    while versions(&cluster, &context, "k").await > 1 {}
    assert_eq!(snapshot.get("k").await, Err(TxnReadError::TooOld { as_of: written[1] }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collector_that_calls_kv_gc_gets_old_versions_deleted() {
    let cluster = Cluster::start("1");
    let (client, written) = write_versions(&cluster).await;
    let context = cluster.context().await;
    let register = UpdateServiceGcSafePointRequest {
        header: Some(cluster.header().await),
        service_id: "gc_worker".into(),
        ttl: i64::MAX,
        safe_point: written[1].0,
    };
    cluster.scheduler_client().await.update_service_gc_safe_point(register).await.unwrap();
    let request = |safe_point| GcRequest { context: Some(context.clone()), safe_point };

    let response = cluster.store_client().await.kv_gc(request(written[0].0)).await.unwrap();
    assert_eq!(response.into_inner(), GcResponse::default());
    while client.scheduler().safe_point().await.unwrap() != written[0] {}

    // More than the collector has registered has no effect.
    let mut batch = BatchClient::open(&cluster).await;
    batch.send([(1, Some(Command::Gc(request(u64::MAX))))]).await;
    assert_eq!(batch.answers(1).await[&1], Some(Reply::Gc(GcResponse::default())));
    while versions(&cluster, &context, "k").await == 3 {}
    assert_eq!(client.scheduler().safe_point().await.unwrap(), written[1]);
    assert_eq!(client.snapshot(written[1]).get("k").await, Ok(Some("1".into())));
    let refused = client.snapshot(written[0]).get("k").await;
    assert_eq!(refused, Err(TxnReadError::TooOld { as_of: written[0] }));
}
