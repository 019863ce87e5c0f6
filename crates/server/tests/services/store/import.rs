//! Bulk import over gRPC.

use kiva_base::Key;
use kiva_proto::import_sstpb::import_sst_client::ImportSstClient;
use kiva_proto::import_sstpb::write_request::Chunk;
use kiva_proto::import_sstpb::{
    DuplicateDetectRequest, MultiIngestRequest, Pair, SstMeta, WriteBatch, WriteRequest,
};
use prost::Message;
use tonic::Status;

use super::*;

fn key(number: usize) -> Bytes {
    format!("k{number:05}").into()
}

async fn upload(
    cluster: &Cluster,
    context: &Context,
    commit_ts: u64,
    numbers: &[usize],
) -> Result<Vec<SstMeta>, Status> {
    let batches = numbers.chunks(500).map(|numbers| {
        let pair = |&number| Pair { key: key(number), value: "v".repeat(200).into(), op: 0 };
        WriteBatch { commit_ts, pairs: numbers.iter().map(pair).collect() }
    });
    upload_batches(cluster, context, batches.collect()).await
}

async fn upload_batches(
    cluster: &Cluster,
    context: &Context,
    batches: Vec<WriteBatch>,
) -> Result<Vec<SstMeta>, Status> {
    let meta = SstMeta {
        uuid: vec![7; 16].into(),
        region_id: context.region_id,
        region_epoch: context.region_epoch,
        ..Default::default()
    };
    let batches = batches.iter().map(|batch| Chunk::Batch(batch.encode_to_vec().into()));
    let chunks = [Chunk::Meta(meta)].into_iter().chain(batches);
    let requests: Vec<_> =
        chunks.map(|it| WriteRequest { chunk: Some(it), context: None }).collect();
    let mut client = ImportSstClient::new(cluster.channel().await);
    let response = client.write(tokio_stream::iter(requests)).await?.into_inner();
    assert_eq!(response.error, None, "Java's client does not read it");
    Ok(response.metas)
}

async fn ingest(cluster: &Cluster, context: &Context, ssts: Vec<SstMeta>) -> Option<String> {
    let mut client = ImportSstClient::new(cluster.channel().await);
    let request = MultiIngestRequest { context: Some(context.clone()), ssts };
    let response = client.multi_ingest(request).await.expect("a response").into_inner();
    response.error.map(|error| error.message)
}

/// Counts the keys of the region, from `start` on.
async fn count(cluster: &Cluster, context: &Context, start: usize) -> usize {
    let context = Some(context.clone());
    let start_key = key(start);
    let scan = ScanRequest {
        context,
        start_key,
        limit: 99_999,
        version: 20,
        key_only: true,
        ..Default::default()
    };
    let response = cluster.store_client().await.kv_scan(scan).await.expect("a response");
    response.into_inner().pairs.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ingestion_continues_across_a_split() {
    let cluster = Cluster::start("1");
    let context = cluster.context().await;
    let uploaded = upload(&cluster, &context, 10, &Vec::from_iter(0..40_000)).await.unwrap();
    let split = async {
        while count(&cluster, &context, 4_090).await == 0 {}
        let context = Some(context.clone());
        let split_key = key(39_000);
        let request = SplitRegionRequest { context, split_key, ..Default::default() };
        cluster.store_client().await.split_region(request).await.unwrap().into_inner()
    };
    let (error, split) = tokio::join!(ingest(&cluster, &context, uploaded), split);
    assert_eq!((error, split.region_error), (None, None));
    for (start, expected) in [(0, 39_000), (39_000, 1_000)] {
        let context = loop {
            let now = cluster.context_of(Key(key(start)).encode().as_bytes()).await;
            if now.region_epoch != context.region_epoch {
                break now;
            }
        };
        assert_eq!(count(&cluster, &context, start).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_keeps_ingested_pairs_and_loses_uploads() {
    let mut cluster = Cluster::start("1");
    let context = cluster.context().await;
    assert_eq!(ingest(&cluster, &Context::default(), Vec::new()).await, None, "TiDB's probe");
    for (commit_ts, numbers) in [(10, [1, 2]), (11, [2, 3])] {
        let uploaded = upload(&cluster, &context, commit_ts, &numbers).await.unwrap();
        assert_eq!(ingest(&cluster, &context, uploaded).await, None);
    }
    let lost = upload(&cluster, &context, 12, &[3, 4]).await.unwrap();
    cluster.restart_store();
    let error = ingest(&cluster, &context, lost).await.unwrap();
    assert!(error.contains("does not have the upload"), "{error}");
    assert_eq!(count(&cluster, &context, 0).await, 3);

    let request = DuplicateDetectRequest { context: Some(context), ..Default::default() };
    let mut client = ImportSstClient::new(cluster.channel().await);
    let mut pages = client.duplicate_detect(request).await.unwrap().into_inner();
    let pairs = pages.message().await.unwrap().unwrap().pairs;
    let versions: Vec<_> = pairs.into_iter().map(|pair| (pair.key, pair.commit_ts)).collect();
    assert_eq!(versions, [(key(2), 11), (key(2), 10)]);
    assert_eq!(pages.message().await.unwrap(), None);
}

/// After this status TiDB does not repeat the upload, and Java's client throws.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_upload_fails_with_a_final_status() {
    let cluster = Cluster::start("1");
    let context = cluster.context().await;
    let batch = |commit_ts, number, size| WriteBatch {
        commit_ts,
        pairs: vec![Pair { key: key(number), value: vec![0; size].into(), op: 0 }],
    };
    for (batches, reason) in [
        (vec![batch(10, 2, 1), batch(10, 1, 1)], "ascending"),
        (vec![batch(10, 1, 1), batch(11, 2, 1)], "one commit timestamp"),
        (vec![batch(10, 1, 17 << 20)], "16777216"),
    ] {
        let refused = upload_batches(&cluster, &context, batches).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
        assert!(refused.message().contains(reason), "{refused}");
    }
}
