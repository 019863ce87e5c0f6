//! Fields of requests to a store, over real gRPC: each has the effect for which clients set it.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

use futures_util::StreamExt;
use kiva_coprocessor::tipb::ChecksumResponse;
use kiva_proto::coprocessor;
use kiva_proto::kvrpcpb::*;
use kiva_proto::tikvpb::batch_commands_request::Request as BatchRequest;
use kiva_proto::tikvpb::batch_commands_request::request::Cmd as Command;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use kiva_proto::tikvpb::tikv_client::TikvClient;
use kiva_proto::tikvpb::{BatchCommandsEmptyRequest, BatchCommandsRequest};
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::cluster::{Cluster, get, put};
use crate::requests::{self, TTL_MS};

/// Prewrites a value to each key; the first key is the primary.
async fn prewrite(store: &TikvClient<Channel>, context: &Context, keys: &[&str], start: u64) {
    let mutation = |key: &&str| requests::put(key.to_string(), format!("{key}{start}"));
    let request = requests::prewrite(context, keys.iter().map(mutation).collect(), start, TTL_MS);
    let response = store.clone().kv_prewrite(request).await.unwrap().into_inner();
    assert_eq!(response, PrewriteResponse::default());
}

async fn commit(store: &TikvClient<Channel>, context: &Context, keys: &[&str], start: u64) {
    let request = requests::commit(context, keys, start, start + 5);
    let response = store.clone().kv_commit(request).await.unwrap().into_inner();
    assert_eq!((response.error, response.commit_version), (None, start + 5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_say_when_a_value_was_committed_if_asked() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let mut context = cluster.context().await;
    prewrite(&store, &context, &["a", "b"], 10).await;
    commit(&store, &context, &["a", "b"], 10).await;
    prewrite(&store, &context, &["b"], 20).await;

    // Lock of a transaction that the client knows to be committed.
    context.committed_locks = vec![20];
    let mut get = async |key: &str, need_commit_ts| {
        let context = Some(context.clone());
        let key = key.to_owned().into();
        let request = GetRequest { context, key, version: 30, need_commit_ts };
        store.kv_get(request).await.unwrap().into_inner()
    };
    let found = get("a", false).await;
    assert_eq!((&found.value[..], found.commit_ts), (&b"a10"[..], 0));
    let found = get("a", true).await;
    assert_eq!((&found.value[..], found.commit_ts), (&b"a10"[..], 15));
    assert!(get("missing", true).await.not_found);
    // The read passes the lock, unless the client needs the commit timestamp, which only the record
    // contains.
    let found = get("b", false).await;
    assert_eq!((&found.value[..], found.commit_ts), (&b"b20"[..], 0));
    let locked = get("b", true).await.error.expect("a lock is in the way").locked;
    assert_eq!(locked.map(|lock| lock.lock_version), Some(20));

    context.committed_locks = vec![];
    let mut batch_get = async |need_commit_ts| {
        let keys = ["a", "b", "missing"].map(Into::into).to_vec();
        let context = Some(context.clone());
        let request = BatchGetRequest { context, keys, version: 19, need_commit_ts };
        let pairs = store.kv_batch_get(request).await.unwrap().into_inner().pairs;
        pairs.into_iter().map(|pair| (pair.key, pair.commit_ts)).collect::<Vec<_>>()
    };
    assert_eq!(batch_get(true).await, [("a".into(), 15), ("b".into(), 15)]);
    assert_eq!(batch_get(false).await, [("a".into(), 0), ("b".into(), 0)]);
}

/// Clients look for health feedback in the frames only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_feedback_is_in_the_first_frame_and_sent_on_request() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let request = GetHealthFeedbackRequest::default();
    let requested = store.get_health_feedback(request.clone()).await.unwrap().into_inner();
    let first = requested.health_feedback.expect("it has feedback");
    assert!(first.store_id > 0 && first.slow_score == 1, "{first:?}");

    let (sender, requests) = mpsc::channel(4);
    let mut frames =
        store.batch_commands(ReceiverStream::new(requests)).await.unwrap().into_inner();
    let mut feedback = vec![first];
    for (id, cmd) in [
        (1, Command::Empty(BatchCommandsEmptyRequest { test_id: 7, delay_time: 1 })),
        (2, Command::GetHealthFeedback(request.clone())),
        (3, Command::GetHealthFeedback(request)),
    ] {
        let requests = vec![BatchRequest { cmd: Some(cmd) }];
        sender.send(BatchCommandsRequest { requests, request_ids: vec![id] }).await.unwrap();
        let frame = frames.next().await.expect("an answer").unwrap();
        assert_eq!(frame.request_ids, [id]);
        feedback.push(frame.health_feedback.expect("the frame has feedback"));
        if let Some(Reply::GetHealthFeedback(reply)) = &frame.responses[0].cmd {
            assert_eq!(reply.health_feedback.as_ref(), feedback.last());
        }
    }
    let is_later = |pair: &[HealthFeedback]| pair[0].feedback_seq_no < pair[1].feedback_seq_no;
    assert!(feedback.windows(2).all(is_later), "{feedback:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compare_and_swap_can_delete() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    store.raw_put(put(&context, "k", "v")).await.unwrap();
    let swap = |previous: &str| RawCasRequest {
        context: Some(context.clone()),
        key: "k".into(),
        value: "ignored".into(),
        previous_value: previous.to_owned().into(),
        delete: true,
        ..Default::default()
    };
    let response = store.raw_compare_and_swap(swap("w")).await.unwrap().into_inner();
    assert_eq!((response.succeed, &response.previous_value[..]), (false, &b"v"[..]));
    let response = store.raw_compare_and_swap(swap("v")).await.unwrap().into_inner();
    assert_eq!((response.succeed, &response.previous_value[..]), (true, &b"v"[..]));
    assert!(store.raw_get(get(&context, "k")).await.unwrap().into_inner().not_found);
    let absent = RawCasRequest { previous_not_exist: true, ..swap("") };
    let response = store.raw_compare_and_swap(absent).await.unwrap().into_inner();
    assert!(response.succeed && response.previous_not_exist, "{response:?}");
}

/// Same behaviour as TiKV.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_is_destroyed_with_both_its_bounds_only() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    prewrite(&store, &context, &["a", "b"], 10).await;
    commit(&store, &context, &["a", "b"], 10).await;
    let mut destroy = async |start: &str, end: &str| {
        let request = UnsafeDestroyRangeRequest {
            context: Some(context.clone()),
            start_key: start.to_owned().into(),
            end_key: end.to_owned().into(),
        };
        store.unsafe_destroy_range(request).await.unwrap().into_inner()
    };
    for (start, end) in [("", ""), ("a", ""), ("", "z")] {
        let refused = destroy(start, end).await;
        assert!(refused.error.contains("both bounds"), "{start:?} {end:?}: {refused:?}");
    }
    assert_eq!(scan(&cluster, &context).await, ["a", "b"]);
    assert_eq!(destroy("a", "b").await, UnsafeDestroyRangeResponse::default());
    assert_eq!(scan(&cluster, &context).await, ["b"]);
}

/// Keys of a region in the latest version.
async fn scan(cluster: &Cluster, context: &Context) -> Vec<String> {
    let context = Some(context.clone());
    let request = ScanRequest { context, limit: 100, version: u64::MAX, ..Default::default() };
    let response = cluster.store_client().await.kv_scan(request).await.unwrap().into_inner();
    let key = |pair: KvPair| String::from_utf8(pair.key.to_vec()).unwrap();
    response.pairs.into_iter().map(key).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_of_a_region_is_deleted_with_its_versions_and_locks() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let mut context = cluster.context().await;
    for start in [10, 20] {
        prewrite(&store, &context, &["a", "b", "c", "m"], start).await;
        commit(&store, &context, &["a", "b", "c", "m"], start).await;
    }
    prewrite(&store, &context, &["b"], 30).await;
    let delete = |context: &Context, start: &str, end: &str, notify_only| DeleteRangeRequest {
        context: Some(context.clone()),
        start_key: start.to_owned().into(),
        end_key: end.to_owned().into(),
        notify_only,
    };
    let done = DeleteRangeResponse::default();
    let request = delete(&context, "a", "z", true);
    assert_eq!(store.kv_delete_range(request).await.unwrap().into_inner(), done);
    let request = requests::scan_locks(&context, u64::MAX);
    let locks = store.kv_scan_lock(request.clone()).await.unwrap().into_inner().locks;
    assert_eq!(locks.len(), 1, "an announcement deletes nothing");

    let request_b = delete(&context, "b", "c", false);
    assert_eq!(store.kv_delete_range(request_b).await.unwrap().into_inner(), done);
    assert_eq!(store.kv_scan_lock(request).await.unwrap().into_inner().locks, []);
    assert_eq!(scan(&cluster, &context).await, ["a", "c", "m"]);
    let request = MvccGetByKeyRequest { context: Some(context.clone()), key: "b".into() };
    let left = store.mvcc_get_by_key(request).await.unwrap().into_inner().info;
    assert_eq!(left, Some(MvccInfo::default()));

    // A range that extends into another region is refused, and nothing is deleted.
    let request = SplitRegionRequest {
        context: Some(context.clone()),
        split_key: "m".into(),
        split_keys: vec!["c".into()],
        ..Default::default()
    };
    let split = store.split_region(request).await.unwrap().into_inner();
    assert_eq!(split.regions.len(), 2, "an older client's key is the only one that counts");
    assert_eq!(
        (split.left, split.right),
        (split.regions.first().cloned(), split.regions.last().cloned())
    );
    let Context { region_epoch, .. } = &mut context;
    region_epoch.clone_from(&split.regions[0].region_epoch);
    let refused = loop {
        let request = delete(&context, "a", "z", false);
        let refused = store.kv_delete_range(request).await.unwrap().into_inner();
        let error = refused.region_error.expect("a region error");
        // The new epoch may not be visible yet.
        if error.epoch_not_match.is_none() {
            break error;
        }
    };
    assert!(refused.key_not_in_region.is_some(), "{refused:?}");
    assert_eq!(scan(&cluster, &context).await, ["a", "c"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_coprocessor_reads_a_snapshot_and_stops_at_a_lock() {
    let cluster = Cluster::start("1");
    let store = cluster.store_client().await;
    let context = cluster.context().await;
    let keys = Vec::from_iter((0..100).map(|number| format!("k{number:02}")));
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    prewrite(&store, &context, &keys, 10).await;
    commit(&store, &context, &keys, 10).await;
    prewrite(&store, &context, &["k70"], 20).await;
    let checksum = async |end: &'static str, start_ts| {
        let ranges = vec![coprocessor::KeyRange { start: "k".into(), end: end.into() }];
        let context = Some(context.clone());
        let request =
            coprocessor::Request { context, tp: 105, ranges, start_ts, ..Default::default() };
        let response = store.clone().coprocessor(request).await.unwrap().into_inner();
        let pairs = ChecksumResponse::decode(response.data).unwrap().total_kvs;
        let scan = response.exec_details_v2.and_then(|it| it.scan_detail_v2).unwrap_or_default();
        assert_eq!(scan.processed_versions, pairs);
        (pairs, response.locked.map(|lock| lock.lock_version))
    };
    assert_eq!(checksum("l", 14).await, (0, None));
    assert_eq!(checksum("l", 19).await, (100, None));
    assert_eq!(checksum("k70", 30).await, (70, None));
    assert_eq!(checksum("l", 30).await, (0, Some(20)));
}

/// A client without a response, or with a status, would retry until its timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_coprocessor_request_is_refused_with_a_text() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = Some(cluster.context().await);
    let request = coprocessor::Request { context, tp: 106, ..Default::default() };
    let refused = store.coprocessor(request.clone()).await.unwrap().into_inner();
    assert!(refused.other_error.contains("request type 106"), "{refused:?}");

    let (sender, requests) = mpsc::channel(1);
    let frames = store.batch_commands(ReceiverStream::new(requests)).await.unwrap();
    let requests = vec![BatchRequest { cmd: Some(Command::Coprocessor(request)) }];
    sender.send(BatchCommandsRequest { requests, request_ids: vec![1] }).await.unwrap();
    let frame = frames.into_inner().next().await.expect("an answer").unwrap();
    assert_eq!(frame.responses[0].cmd, Some(Reply::Coprocessor(refused)));
}
