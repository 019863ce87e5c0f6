//! Memory limits for data in transit between clients and a store: incoming large requests, and
//! unread responses.

use std::any::Any;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;

use axum::body::Body;
use axum::http;
use futures_util::{FutureExt, StreamExt, stream};
use kiva_proto::codec::FIELDS_MAX;
use kiva_proto::kvrpcpb::{
    KvPair, RawBatchPutRequest, RawPutResponse, RawScanRequest, RawScanResponse,
};
use kiva_proto::tikvpb::batch_commands_request::Request as BatchRequest;
use kiva_proto::tikvpb::batch_commands_request::request::Cmd as Command;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use kiva_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use kiva_proto::tinykvpb::tiny_kv_client::TinyKvClient;
use kiva_proto::{coprocessor, errorpb};
use kiva_server_rpc::grpc_message::framed;
use prost::Message;
use tonic::Code;
use tonic::transport::Channel;
use tower::Service;

use crate::clients::frame;
use crate::cluster::{Cluster, get, put};
use crate::runtime::http_get;

/// Waits for a connection to be ready, and creates a request for it.
async fn request(
    channel: &mut Channel,
    method: &str,
    body: Body,
) -> http::Request<tonic::body::Body> {
    poll_fn(|context| channel.poll_ready(context)).await.expect("it is connected");
    http::Request::post(format!("http://store/tikvpb.Tikv/{method}"))
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "10M")
        .body(tonic::body::Body::new(body))
        .expect("it is well formed")
}

/// Waits until so many calls have had to wait for memory.
async fn until_waits(cluster: &Cluster, count: usize) {
    let waits = |text: String| {
        let value = text.lines().find_map(|it| it.strip_prefix("kiva_backpressure_waits_total "));
        value.and_then(|value| value.parse::<usize>().ok()).expect("the store has the metric")
    };
    while waits(http_get(cluster.status_address(), "/metrics")) < count {
        tokio::task::yield_now().await;
    }
}

/// Starts large requests that never complete. Four take the 64 MiB of the store, and the fifth
/// waits.
async fn fill(cluster: &Cluster) -> Box<dyn Any> {
    let mut started = Vec::new();
    for _ in 0..5 {
        // One connection each, or its share would be used up first.
        let mut channel = cluster.channel().await;
        // The header announces 16 MB, and only 100 bytes follow.
        let head = [&[0][..], &16_000_000_u32.to_be_bytes(), &[0; 100]].concat();
        let pieces = stream::iter([Ok::<_, Infallible>(head)]).chain(stream::pending());
        let request = request(&mut channel, "RawPut", Body::from_stream(pieces)).await;
        started.push((channel.call(request), channel));
    }
    until_waits(cluster, 1).await;
    Box::new(started)
}

/// Large requests wait before they fill the memory together.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incoming_requests_wait_for_memory() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    let large = put(&context, "k", &"v".repeat(100_000));
    let started = fill(&cluster).await;
    let mut channel = cluster.channel().await;
    let unary = request(&mut channel, "RawPut", Body::from(framed(&large, 0))).await;
    let mut unary = channel.call(unary);
    until_waits(&cluster, 2).await;
    let small = put(&context, "k", "v");
    let response = store.raw_put(small.clone()).await.unwrap().into_inner();
    assert_eq!(response, RawPutResponse::default());

    let frames = [small.clone(), large.clone(), large].map(|put| frame([Command::RawPut(put)]));
    let frames = stream::iter(frames).chain(stream::pending());
    let mut replies = store.batch_commands(frames).await.unwrap().into_inner();
    let served = [Some(Reply::RawPut(RawPutResponse::default()))];
    assert_eq!(commands(replies.next().await.unwrap().unwrap()), served);
    for _ in 0..10 {
        store.raw_put(small.clone()).await.unwrap();
    }
    assert!(replies.next().now_or_never().is_none(), "no memory is left for the others");
    assert!((&mut unary).now_or_never().is_none());
    drop(started);
    let response = axum::body::to_bytes(Body::new(unary.await.unwrap().into_body()), 1_000).await;
    assert_eq!(response.unwrap(), framed(&RawPutResponse::default(), 0));
    let mut answered = 0;
    while answered < 2 {
        let replies = commands(replies.next().await.unwrap().unwrap());
        assert!(replies.iter().all(|reply| *reply == served[0]), "{replies:?}");
        answered += replies.len();
    }
}

fn commands(replies: BatchCommandsResponse) -> Vec<Option<Reply>> {
    replies.responses.into_iter().map(|response| response.cmd).collect()
}

/// A waiting stream takes memory of its own, so their number is limited. On further streams the
/// large commands are refused one by one, and the small ones are served.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn few_streams_wait_and_the_others_are_refused() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    let small = put(&context, "k", "v");
    let large = put(&context, "k", &"v".repeat(1_000_000));
    let _started = fill(&cluster).await;

    let pairs = vec![KvPair { key: "k".into(), value: large.value.clone(), ..Default::default() }];
    let many = RawBatchPutRequest { context: Some(context.clone()), pairs, ..Default::default() };
    let commands_sent = frame([
        Command::RawPut(large.clone()),
        Command::RawPut(small.clone()),
        Command::RawBatchPut(many),
        Command::RawGet(get(&context, "k")),
    ]);
    let mut waiting = Vec::new();
    let (mut stream, first) = loop {
        let frames = stream::iter([commands_sent.clone()]).chain(stream::pending());
        // One connection per stream: the window of a single one is too small.
        let mut client = cluster.store_client().await;
        waiting.push(client.batch_commands(frames).await.unwrap().into_inner());
        store.raw_put(small.clone()).await.unwrap();
        let mut answered = waiting.iter_mut().enumerate();
        let answered =
            answered.find_map(|(at, replies)| Some((at, replies.next().now_or_never()?)));
        if let Some((at, first)) = answered {
            break (waiting.swap_remove(at), first);
        }
        assert!(waiting.len() < 64, "more than the 64 MiB that streams may have sent");
    };
    assert!(waiting.len() >= 32, "only {} wait", waiting.len());
    let mut answers = BTreeMap::new();
    let mut frame = first;
    loop {
        let replies = frame.unwrap().unwrap();
        answers.extend(replies.request_ids.clone().into_iter().zip(commands(replies)));
        if answers.len() == 4 {
            break;
        }
        frame = stream.next().await;
    }
    let answers: Vec<_> = answers.into_values().flatten().collect();
    let busy = |error: &Option<Box<errorpb::Error>>| {
        let error = error.as_ref().expect("no memory is left for it");
        error.server_is_busy.as_ref().expect("it has a reason").reason.clone()
    };
    let [
        Reply::RawPut(large),
        Reply::RawPut(small),
        Reply::RawBatchPut(many),
        Reply::RawGet(found),
    ] = &answers[..]
    else {
        panic!("{answers:?}");
    };
    const REASON: &str = "requests that wait for memory take 67207168 bytes";
    assert_eq!(busy(&large.region_error), REASON);
    assert_eq!(busy(&many.region_error), REASON);
    assert_eq!(*small, RawPutResponse::default());
    assert_eq!(found.value, "v");

    // All responses have a region error, but not in the same field.
    let value = vec![0; 100_000].into();
    let plan =
        coprocessor::Request { context: Some(context.clone()), data: value, ..<_>::default() };
    let refused = store.coprocessor(plan).await.unwrap().into_inner();
    assert_eq!(busy(&refused.region_error), REASON);
    let mut tinykv = TinyKvClient::new(cluster.channel().await);
    let refused = tinykv.raw_put(put(&context, "k", &"v".repeat(100_000))).await.unwrap();
    let refused = refused.into_inner().region_error;
    assert_eq!(busy(&refused), REASON);
    assert!(refused.unwrap().server_is_busy.unwrap().backoff_ms > 0);
}

/// A client that requests much and reads nothing is refused before it fills the memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_responses_are_limited() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    store.raw_put(put(&context, "k", &"v".repeat(3_000_000))).await.unwrap();
    let scan = RawScanRequest { context: Some(context.clone()), limit: 1, ..Default::default() };
    let one = get(&context, "k");

    let ask =
        async || store.clone().raw_scan(scan.clone()).await.unwrap().into_inner().region_error;
    let (unread, busy) = send_and_read_nothing(&cluster, "RawScan", &scan, ask).await;
    assert!(busy.starts_with("long reads take 6"), "{busy}");
    // Small reads are served, and large ones again once the responses are gone.
    store.raw_get(get(&context, "other")).await.unwrap();
    drop(unread);
    while store.raw_scan(scan.clone()).await.unwrap().into_inner().region_error.is_some() {}

    let ask = async || store.clone().raw_get(one.clone()).await.unwrap().into_inner().region_error;
    let (unread, busy) = send_and_read_nothing(&cluster, "RawGet", &one, ask).await;
    assert!(busy.starts_with("point reads take 3"), "{busy}");
    store.clone().raw_scan(scan).await.unwrap();
    drop(unread);
    while ask().await.is_some() {}

    // Responses that wait in batch streams are limited as well.
    let mut unread = Vec::new();
    while ask().await.is_none() {
        let mut other = cluster.store_client().await;
        let frames = stream::iter([frame([Command::RawGet(one.clone())])]);
        unread.push((other.batch_commands(frames).await.unwrap(), other));
        assert!(unread.len() < 40, "more than the 32 MiB that point reads may take");
    }
    drop(unread);
    while ask().await.is_some() {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_scans_of_one_client_leave_memory_for_others() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    store.raw_put(put(&context, "k", &"v".repeat(3_000_000))).await.unwrap();
    let scan = RawScanRequest { context: Some(context.clone()), limit: 1, ..Default::default() };
    let mut channel = cluster.channel().await;
    let mut calls = Vec::new();
    // Twelve responses exceed the share of the connection.
    let mut unread = Vec::new();
    for number in 0..30 {
        let request = request(&mut channel, "RawScan", Body::from(framed(&scan, 0))).await;
        let call = channel.call(request);
        if number < 12 {
            unread.push(call.await.expect("it has headers"));
        } else {
            calls.push(call);
        }
    }
    until_waits(&cluster, calls.len()).await;
    assert_eq!(store.raw_scan(scan.clone()).await.unwrap().into_inner().kvs.len(), 1);
    // The later calls have waited, and are answered once the responses before them are gone.
    let first = calls.swap_remove(0);
    drop((calls, unread));
    let first = Body::new(first.await.unwrap().into_body());
    let first = axum::body::to_bytes(first, usize::MAX).await.unwrap();
    assert_eq!(RawScanResponse::decode(&first[5..]).unwrap().kvs.len(), 1);
}

/// An empty command takes two bytes in the frame, and five hundred once decoded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_would_grow_too_much_are_refused_unread() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    let pairs = |count| RawBatchPutRequest {
        context: Some(context.clone()),
        pairs: vec![KvPair::default(); count],
        ..Default::default()
    };
    let refused = store.raw_batch_put(pairs(FIELDS_MAX)).await.unwrap_err();
    assert_eq!(refused.code(), Code::OutOfRange);
    assert!(refused.message().contains("more than 262144 fields"), "{refused}");
    let read = store.raw_batch_put(pairs(FIELDS_MAX - 1)).await.unwrap().into_inner();
    assert_eq!(read, Default::default());

    let half = Command::RawBatchPut(pairs(FIELDS_MAX / 2));
    let empty = BatchCommandsRequest {
        requests: vec![BatchRequest { cmd: None }; 20_000],
        request_ids: Vec::new(),
    };
    for frame in [frame([half.clone(), half]), empty] {
        let replies = store.batch_commands(stream::iter([frame])).await;
        let refused = match replies {
            Ok(replies) => replies.into_inner().next().await.expect("it has a reason").unwrap_err(),
            Err(refused) => refused,
        };
        assert_eq!(refused.code(), Code::OutOfRange);
        assert!(refused.message().contains("send fewer at a time"), "{refused}");
    }
}

/// Repeats a request on new connections without reading the responses, until another client is
/// refused. Returns the responses, and the refusal.
async fn send_and_read_nothing(
    cluster: &Cluster,
    method: &str,
    message: &impl Message,
    ask: impl AsyncFn() -> Option<Box<errorpb::Error>>,
) -> (Box<dyn Any>, String) {
    let message = message.encode_to_vec();
    let mut framed = vec![0];
    framed.extend((message.len() as u32).to_be_bytes());
    framed.extend(message);
    let mut unread = Vec::new();
    loop {
        let mut channel = cluster.channel().await;
        let request = request(&mut channel, method, Body::from(framed.clone())).await;
        // Only the headers of the response are read.
        let answer = channel.call(request).await;
        unread.push((answer.expect("it has headers"), channel));
        if let Some(refused) = ask().await {
            let busy = refused.server_is_busy.expect("it has a reason").reason;
            return (Box::new(unread), busy);
        }
        assert!(unread.len() < 40, "more than the 64 MiB that long reads may take");
    }
}
