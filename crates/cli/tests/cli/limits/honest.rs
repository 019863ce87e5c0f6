//! Second half of the table: for each limit the largest honest use below it, which has to succeed.

use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::BodyExt;
use kiva_net::HttpVersion;
use kiva_proto::codec::FIELDS_MAX;
use kiva_proto::coprocessor;
use kiva_proto::kvrpcpb::{RawBatchGetRequest, RawGetRequest, RawPutRequest};
use kiva_proto::tikvpb::BatchCommandsRequest;
use kiva_proto::tikvpb::batch_commands_request::Request as BatchRequest;
use kiva_proto::tikvpb::batch_commands_request::request::Cmd;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use kiva_proto::tikvpb::tikv_client::TikvClient;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;
use tonic::Status;

use super::CaseSetup::{Anonymous, FewFiles, Plain};
use super::LimitCase;
use super::cases::{
    BATCH_GET, HEALTH, KIB, MIB, cases, post, put, repeated_list, repeated_scan, scan,
};
use super::client::CappedPort::{self, Members, Scheduler, Store};
use super::client::{
    GreedyClient, SERVED, compressed, encoded, field, framed, grpc, gzip_grpc, refusal, start,
};

const RAW_PUT: &str = "/tikvpb.Tikv/RawPut";
const ETCD_PUT: &str = "/etcdserverpb.KV/Put";

/// Number of a field that no message has.
const UNKNOWN: u32 = 99;

cases! {
    "key: 8 KiB", "a key of that size", Plain, SERVED,
        |client| put(client, 8 * KIB, 1).await;
    "value: 8,160 KiB", "a value of that size", Plain, SERVED,
        |client| put(client, 1, 8_160 * KIB).await;
    "request: 16 MiB", "batch get of 2,040 keys of 8 KiB", Plain, SERVED,
        |client| {
            let get = batch_get(client, 2_040, 8 * KIB);
            client.call(Store, grpc(BATCH_GET, encoded(&get))).await
        };
    "request: 16 MiB after gzip", "the same, compressed", Plain, SERVED,
        |client| {
            let get = batch_get(client, 2_040, 8 * KIB).encode_to_vec();
            client.call(Store, gzip_grpc(BATCH_GET, compressed(&get))).await
        };
    "request to etcd: 1.5 MiB", "a value of 1 KiB less", Plain, SERVED,
        |client| client.call(Scheduler, grpc(ETCD_PUT, etcd_put(1535 * KIB))).await;
    "262,144 fields", "16 concurrent batch gets of 262,000 keys", Plain, SERVED,
        |client| {
            let get = Bytes::from(encoded(&batch_get(client, FIELDS_MAX - 144, 4)));
            burst(client, Store, (1, 16), || grpc(BATCH_GET, get.clone())).await
        };
    "262,144 fields, nested", "coprocessor request with 80,000 ranges", Plain, SERVED,
        |client| checksum_of_ranges(client, 80_000).await;
    "262,144 fields, etcd", "transaction with 128 puts of 12 kB", Plain, SERVED,
        |client| {
            let put = |key| [field(1, vec![key]), field(2, vec![0; 12_000])].concat();
            let txn = Vec::from_iter((1..=128).flat_map(|key| field(2, field(2, put(key)))));
            client.call(Scheduler, grpc("/etcdserverpb.KV/Txn", framed(&txn))).await
        };
    "262,144 fields, JSON", "transaction with 128 gets", Plain, SERVED,
        |client| {
            let gets = [r#"{"request_range":{"key":"aw=="}}"#; 128].join(",");
            let txn = format!(r#"{{"success":[{gets}]}}"#);
            client.call(Scheduler, post("/v3/kv/txn", txn.into())).await
        };
    "share of buffers", "frame of 128 puts of 1 MB", Plain, SERVED,
        |client| batch_of_puts(client, 128, 1_000_000).await;
    "16,384 commands per frame", "frame of that many puts", Plain, SERVED,
        |client| batch_of_puts(client, 16_384, 10).await;
    "response: 16 MiB", "batch get of one key of 1 MiB, 15 times", Plain, SERVED,
        |client| {
            client.prepare("k", MIB).await;
            let get = RawBatchGetRequest { keys: vec!["k".into(); 15], ..batch_get(client, 0, 0) };
            client.call(Store, grpc(BATCH_GET, encoded(&get))).await
        };
    "response: 131,072 pairs", "batch scan of 256 small keys, 512 times", Plain, SERVED,
        |client| repeated_scan(client, 512).await;
    "transaction of etcd: 64 MiB read", "6 lists of 10 MB", Plain, SERVED,
        |client| repeated_list(client, 6).await;
    "share of requests, store", "100 concurrent puts of 3 MB", Plain, SERVED,
        |client| {
            let put = Bytes::from(encoded(&raw_put(client, 0, 3_000_000)));
            burst(client, Store, (1, 100), || grpc(RAW_PUT, put.clone())).await
        };
    "share of requests, scheduler", "300 concurrent puts of 1 MB", Plain, SERVED,
        |client| {
            let put = Bytes::from(etcd_put(1_000_000));
            burst(client, Scheduler, (1, 300), || grpc(ETCD_PUT, put.clone())).await
        };
    "share of requests, JSON", "100 concurrent puts of 1 MB", Plain, SERVED,
        |client| {
            let value = "AAAA".repeat(333_333);
            let put = Bytes::from(format!(r#"{{"key":"aw==","value":"{value}"}}"#));
            burst(client, Scheduler, (1, 100), || post("/v3/kv/put", put.clone().into())).await
        };
    "requests of nodes", "100 concurrent ones of 3 MB to the members' port", Plain, SERVED,
        |client| {
            let request = Bytes::from(framed(&field(UNKNOWN, vec![0; 3_000_000])));
            burst(client, Members, (1, 100), || grpc("/kivapb.Meeting/Introduce", request.clone()))
                .await
        };
    "waiting requests: 32 MiB", "300 clients with a put of 1 MB each", Plain, SERVED,
        |client| {
            let put = Bytes::from(encoded(&raw_put(client, 0, 1_000_000)));
            burst(client, Store, (300, 1), || grpc(RAW_PUT, put.clone())).await
        };
    "waiting requests: 16 MiB per connection", "2,000 concurrent puts of 100 kB", Plain, SERVED,
        |client| {
            let put = Bytes::from(encoded(&raw_put(client, 0, 100_000)));
            burst(client, Store, (1, 2_000), || grpc(RAW_PUT, put.clone())).await
        };
    "60 s of silence in a request", "a put of 6 MB that takes 70 s", Plain, SERVED,
        |client| slow_puts(client, 1, 70).await;
    "10 s of silence if others wait", "three such puts, of 15 s each", Plain, SERVED,
        |client| slow_puts(client, 3, 15).await;
    "share of responses", "300 scans of 3 MB, 8 at a time", Plain, SERVED,
        |client| {
            client.prepare("k", 3_000_000).await;
            let channel = client.connect(Store).await;
            let send = async |_| refusal(start(&channel, scan(client, 1)).await.await).await;
            let scans = (0..300).map(send);
            first_refusal(stream::iter(scans).buffer_unordered(8).collect().await)
        };
    "share of lists", "100 concurrent lists of 10 MB", Plain, SERVED,
        |client| {
            repeated_list(client, 1).await;
            let list = framed(&[field(1, vec![1]), field(2, vec![11])].concat());
            let request = || grpc("/etcdserverpb.KV/Range", list.clone());
            burst(client, Scheduler, (1, 100), request).await
        };
    "10 s to read if others wait", "two scans of 15 MB that are read in 25 s", Plain, SERVED,
        |client| slow_scans(client).await;
    "10 s to begin", "HTTP/1.1 and HTTP/2 connections that idle for 15 s", Plain, SERVED,
        |client| idle_connections(client).await;
    "100 header fields", "a call with that many", Plain, SERVED,
        |client| {
            let mut request = get(client);
            // Beside the pseudo-fields, content type and length, timeout and user agent.
            for _ in 0..92 {
                request.headers_mut().append("x-baggage", "some=value".parse().unwrap());
            }
            client.call(Store, request).await
        };
    "16,384 streams", "that many watches on one connection", Plain, SERVED,
        |client| watches(client, 16_384).await;
    "384 clients with 1,024 files", "380 clients", FewFiles, SERVED,
        |client| burst(client, Store, (380, 1), || get(client)).await;
    "no certificate: 4 KiB", "a health check of that size", Anonymous, SERVED,
        |client| {
            let check = framed(&field(UNKNOWN, vec![0; 4 * KIB - 4]));
            client.call(Store, grpc(HEALTH, check)).await
        };
    "no certificate: 256 connections", "a health check on each", Anonymous, SERVED,
        |client| burst(client, Store, (256, 1), || grpc(HEALTH, framed(&[]))).await;
}

fn first_refusal(outcomes: Vec<String>) -> String {
    outcomes.into_iter().find(|outcome| outcome != SERVED).unwrap_or(SERVED.to_owned())
}

fn get(client: &GreedyClient) -> Request<Body> {
    let context = client.context.clone();
    let get = RawGetRequest { context, key: "k".into(), ..Default::default() };
    grpc("/tikvpb.Tikv/RawGet", encoded(&get))
}

fn batch_get(client: &GreedyClient, count: usize, key_size: usize) -> RawBatchGetRequest {
    let keys = vec![Bytes::from(vec![1; key_size]); count];
    RawBatchGetRequest { context: client.context.clone(), keys, ..Default::default() }
}

fn raw_put(client: &GreedyClient, number: usize, size: usize) -> RawPutRequest {
    RawPutRequest {
        context: client.context.clone(),
        key: format!("k{number}").into(),
        value: vec![1; size].into(),
        ..Default::default()
    }
}

fn etcd_put(size: usize) -> Vec<u8> {
    framed(&[field(1, vec![1]), field(2, vec![0; size])].concat())
}

/// Opens connections, and then sends so many requests on each, all at once.
async fn burst(
    client: &GreedyClient,
    port: CappedPort,
    (connections, each): (usize, usize),
    request: impl Fn() -> Request<Body>,
) -> String {
    let mut channels = Vec::new();
    for _ in 0..connections {
        channels.push(client.connect(port).await);
    }
    let mut calls = Vec::new();
    for channel in &channels {
        for _ in 0..each {
            calls.push(start(channel, request()).await.then(refusal));
        }
    }
    first_refusal(join_all(calls).await)
}

async fn checksum_of_ranges(client: &mut GreedyClient, count: u32) -> String {
    const CHECKSUM: i64 = 105;
    let key = |number: u32| Bytes::copy_from_slice(&number.to_be_bytes());
    let range = |number| coprocessor::KeyRange { start: key(2 * number), end: key(2 * number + 1) };
    let request = coprocessor::Request {
        context: client.context.clone(),
        tp: CHECKSUM,
        start_ts: 1,
        ranges: (0..count).map(range).collect(),
        ..Default::default()
    };
    client.call(Store, grpc("/tikvpb.Tikv/Coprocessor", encoded(&request))).await
}

async fn batch_of_puts(client: &mut GreedyClient, count: usize, size: usize) -> String {
    let put = |number| BatchRequest { cmd: Some(Cmd::RawPut(raw_put(client, number, size))) };
    let frame = BatchCommandsRequest {
        requests: (0..count).map(put).collect(),
        request_ids: (0..count as u64).collect(),
    };
    let mut store = TikvClient::new(client.connect(Store).await);
    let mut frames = store.batch_commands(stream::iter([frame])).await.unwrap().into_inner();
    let mut written = 0;
    while let Some(frame) = frames.message().await.unwrap() {
        for response in frame.responses {
            if response.cmd != Some(Reply::RawPut(Default::default())) {
                return format!("{response:?}");
            }
            written += 1;
        }
    }
    if written == count { SERVED.to_owned() } else { format!("{written} answers") }
}

/// Sends puts of 6 MB on connections of their own, each of which takes so many seconds.
async fn slow_puts(client: &GreedyClient, count: usize, seconds: usize) -> String {
    let put = Bytes::from(encoded(&raw_put(client, 0, 6_000_000)));
    let slowly = || {
        let pieces = put.chunks(put.len().div_ceil(seconds)).map(|piece| put.slice_ref(piece));
        let pieces = stream::iter(Vec::from_iter(pieces));
        let late =
            async |piece| sleep(Duration::from_secs(1)).map(|()| Ok::<_, Status>(piece)).await;
        grpc(RAW_PUT, Body::from_stream(pieces.then(late)))
    };
    burst(client, Store, (count, 1), slowly).await
}

/// Together the responses take all memory of the store for scans.
async fn slow_scans(client: &mut GreedyClient) -> String {
    const BYTES_PER_SECOND: f64 = 600_000.0;
    for key in ["a", "b", "c"] {
        client.prepare(key, 5_000_000).await;
    }
    let mut bodies = Vec::new();
    for _ in 0..2 {
        let response = start(&client.connect(Store).await, scan(client, 3)).await.await;
        bodies.push(response.unwrap().into_body());
    }
    let reads = bodies.into_iter().map(async |mut body| {
        let mut size = 0;
        while let Some(Ok(frame)) = body.frame().await {
            let read = frame.data_ref().map_or(0, Bytes::len);
            size += read;
            sleep(Duration::from_secs_f64(read as f64 / BYTES_PER_SECOND)).await;
        }
        if size > 15_000_000 { SERVED.to_owned() } else { format!("{size} bytes") }
    });
    first_refusal(join_all(reads).await)
}

async fn idle_connections(client: &mut GreedyClient) -> String {
    const PROBE: &[u8] = b"HEAD /version HTTP/1.1\r\nhost: x\r\n\r\n";
    let mut http2 = client.open(Scheduler, HttpVersion::Http2).await;
    http2.write_all(super::cases::PREFACE).await.unwrap();
    let mut http1 = client.open(Scheduler, HttpVersion::Http1).await;
    http1.write_all(PROBE).await.unwrap();
    let closed = async {
        let [first, second] = &mut [Vec::new(), Vec::new()];
        tokio::select! {
            _ = http1.read_to_end(first) => "HTTP/1.1",
            _ = http2.read_to_end(second) => "HTTP/2",
        }
    };
    match tokio::time::timeout(Duration::from_secs(15), closed).await {
        Ok(version) => format!("{version} is closed"),
        Err(_) => SERVED.to_owned(),
    }
}

/// Creates a watch on each of so many streams, and keeps them all open.
async fn watches(client: &mut GreedyClient, count: usize) -> String {
    let channel = client.connect(Scheduler).await;
    let create = Bytes::from(framed(&field(1, field(1, vec![1]))));
    let mut open = Vec::new();
    for _ in 0..count {
        let requests = stream::iter([Ok::<_, Status>(create.clone())]).chain(stream::pending());
        let request = grpc("/etcdserverpb.Watch/Watch", Body::from_stream(requests));
        let Ok(response) = start(&channel, request).await.await else { break };
        let mut body = response.into_body();
        if !body.frame().await.is_some_and(|frame| frame.is_ok_and(|frame| frame.is_data())) {
            break;
        }
        open.push(body);
    }
    let outcome =
        if open.len() == count { SERVED.into() } else { format!("{} watches", open.len()) };
    client.keep((open, channel));
    outcome
}
