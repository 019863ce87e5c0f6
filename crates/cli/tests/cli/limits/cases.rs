//! First half of the table of limits: clients that exceed them.

use axum::body::Body;
use axum::http::Request;
use futures_util::future::join_all;
use kiva_proto::codec::FIELDS_MAX;
use kiva_proto::kvrpcpb::{
    KeyRange, RawBatchGetRequest, RawBatchScanRequest, RawGetRequest, RawPutRequest, RawScanRequest,
};

use super::CaseSetup::{Anonymous, FewFiles, Plain};
use super::LimitCase;
use super::client::CappedPort::{Members, Scheduler, Store};
use super::client::{
    GreedyClient, SERVED, compressed, cut_message, encoded, field, framed, grpc, gzip_grpc,
    refusal, start,
};

pub(super) const KIB: usize = 1024;
pub(super) const MIB: usize = 1024 * KIB;

pub(super) const HEALTH: &str = "/grpc.health.v1.Health/Check";
const BATCH: &str = "/tikvpb.Tikv/BatchCommands";
pub(super) const BATCH_GET: &str = "/tikvpb.Tikv/RawBatchGet";
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

macro_rules! cases {
    ($($limit:literal, $request:literal, $setup:ident, $expected:expr,
       |$client:ident| $run:expr;)*) => {
        pub(super) const ALL: &[LimitCase] = &[$(LimitCase {
            limit: $limit,
            request: $request,
            setup: $setup,
            run: |$client| Box::pin(async move { $run }),
            expected: $expected,
        }),*];
    };
}
pub(super) use cases;

cases! {
    "key: 8 KiB", "one byte more", Plain, "8193",
        |client| put(client, 8 * KIB + 1, 1).await;
    "value: 8,160 KiB", "one byte more", Plain, "8355841",
        |client| put(client, 1, 8_160 * KIB + 1).await;
    "request: 16 MiB", "one byte more", Plain, "16777217",
        |client| {
            let request = framed(&field(2, vec![0; 16 * MIB - 4]));
            client.call(Store, grpc(BATCH_GET, request)).await
        };
    "request: 16 MiB after gzip", "one byte more", Plain, "compressed message",
        |client| client.call(Store, gzip_grpc(BATCH_GET, compressed(&vec![0; 16 * MIB + 1]))).await;
    "request to etcd: 1.5 MiB", "a value of that size", Plain, "request is too large",
        |client| {
            let put = [field(1, vec![1]), field(2, vec![0; 1536 * KIB])].concat();
            client.call(Scheduler, grpc("/etcdserverpb.KV/Put", framed(&put))).await
        };
    "262,144 fields", "one key more", Plain, "262144 fields",
        |client| client.call(Store, grpc(BATCH_GET, framed(&empty(2, FIELDS_MAX + 1)))).await;
    "262,144 fields, nested", "coprocessor task with 8 million ranges", Plain, "262144 fields",
        |client| {
            let request = framed(&field(11, empty(4, 8_000_000)));
            client.call(Store, grpc("/tikvpb.Tikv/Coprocessor", request)).await
        };
    "262,144 fields, etcd", "nested transaction with a million operations", Plain, "262144 fields",
        |client| {
            let request = framed(&field(2, field(4, empty(2, 1_000_000))));
            client.call(Scheduler, grpc("/etcdserverpb.KV/Txn", request)).await
        };
    "262,144 fields, JSON", "transaction with a million operations", Plain, "262144 fields",
        |client| {
            let json = format!("{{\"success\":[{}{{}}]}}", "{},".repeat(1_000_000));
            client.call(Scheduler, post("/v3/kv/txn", json.into())).await
        };
    "262,144 fields, skipped", "16 million unknown ones in a compressed frame", Plain, "fields",
        |client| client.call(Store, gzip_grpc(BATCH, compressed(&empty(15, 16_000_000)))).await;
    "262,144 fields, in a batch", "8 million pairs in a compressed frame", Plain, "262144 fields",
        |client| {
            let frame = field(1, field(16, empty(2, 8_000_000)));
            client.call(Store, gzip_grpc(BATCH, compressed(&frame))).await
        };
    "share of buffers", "200 unfinished frames of 16,384 commands", Plain, "unfinished frames",
        |client| {
            let frame = [&framed(&vec![0; 17 * MIB])[..5], &empty(1, 16_384)].concat();
            client.unfinished(Store, (1, 200, 100), |body| grpc(BATCH, body), frame).await
        };
    "16,384 commands per frame", "one more", Plain, "16384 commands",
        |client| client.call(Store, grpc(BATCH, framed(&empty(1, 16_385)))).await;
    "response: 16 MiB", "batch get of one key of 1 MiB, 16 times", Plain, "16777216",
        |client| {
            client.prepare("k", MIB).await;
            let context = client.context.clone();
            let keys = vec!["k".into(); 16];
            let get = RawBatchGetRequest { context, keys, ..Default::default() };
            client.call(Store, grpc(BATCH_GET, encoded(&get))).await
        };
    "response: 131,072 pairs", "batch scan of 256 small keys, 200,000 times", Plain, "16777216",
        |client| repeated_scan(client, 200_000).await;
    "transaction of etcd: 64 MiB read", "128 lists of 10 MB", Plain, "more than 64 MiB",
        |client| repeated_list(client, 128).await;
    "share of requests, store", "300 unfinished of 3 MB", Plain, "wait",
        |client| client.waiting(Store, 1, |it| grpc(BATCH_GET, it), cut_message(3_000_000)).await;
    "share of requests, scheduler", "300 unfinished of 3 MB", Plain, "wait",
        |client| {
            let request = |body| grpc("/pdpb.PD/GetRegion", body);
            client.waiting(Scheduler, 22, request, cut_message(3_000_000)).await
        };
    "share of requests, JSON", "300 unfinished bodies of 3 MB", Plain, "wait",
        |client| {
            let request = |body| post("/v3/kv/put", body);
            client.waiting(Scheduler, 16, request, vec![b' '; 3_000_000]).await
        };
    "requests of nodes", "300 unfinished of 3 MB to the members' port", Plain, "wait",
        |client| {
            let request = |body| grpc("/kivapb.Meeting/Introduce", body);
            client.waiting(Members, 22, request, cut_message(3_000_000)).await
        };
    "waiting requests: 16 MiB per connection", "4,000 unfinished of 3 MB", Plain, "wait for memory",
        |client| {
            let request = |body| grpc(BATCH_GET, body);
            client.unfinished(Store, (1, 4_000, 3_000), request, cut_message(3_000_000)).await
        };
    "60 s of silence in a request", "all but its last byte", Plain, "waited 60 s",
        |client| {
            client.unfinished(Store, (1, 1, 0), |it| grpc(BATCH_GET, it), cut_message(MIB)).await
        };
    "10 s of silence if others wait", "three of 15 MiB but the last byte", Plain, "waited 10 s",
        |client| {
            let request = |body| grpc(BATCH_GET, body);
            // Two get memory. Once either is ended, nobody waits for the other.
            client.unfinished(Store, (3, 1, 2), request, cut_message(15 * MIB)).await
        };
    "share of responses", "300 unread scans of 3 MB", Plain, "wait",
        |client| unread_scans(client).await;
    "10 s to read if others wait", "two unread scans of 15 MB", Plain, "closed",
        |client| unread_large_scans(client).await;
    "100 header fields", "one more", Plain, "431",
        |client| {
            let mut request = post("/v3/kv/range", Body::empty());
            for _ in 0..96 {
                request.headers_mut().append("x-baggage", "some=value".parse().unwrap());
            }
            client.call(Scheduler, request).await
        };
    "10 s to begin", "a silent connection", Plain, "closed",
        |client| client.idle(1, b"").await;
    "432 connections with 1,024 files", "1,100 idle ones", FewFiles, "closed",
        |client| client.idle(1_100, PREFACE).await;
    "384 clients with 1,024 files", "one more", FewFiles, "limit of 384 client connections",
        |client| one_client_too_many(client).await;
    "no certificate: 4 KiB", "300 unfinished health checks of 3 MB", Anonymous, "4096 bytes",
        |client| {
            let request = |body| grpc(HEALTH, body);
            client.unfinished(Store, (1, 300, 0), request, cut_message(3_000_000)).await
        };
    "no certificate: 4 KiB after gzip", "one byte more", Anonymous, "4096 bytes",
        |client| client.call(Scheduler, gzip_grpc(HEALTH, compressed(&[0; 4 * KIB + 1]))).await;
    "no certificate: 256 connections", "one more", Anonymous, "closed",
        |client| client.idle(257, PREFACE).await;
    "no certificate: 10 s to call", "an idle connection", Anonymous, "closed",
        |client| client.idle(1, PREFACE).await;
}

/// Encodes so many empty fields.
fn empty(number: u32, count: usize) -> Vec<u8> {
    field(number, Vec::new()).repeat(count)
}

pub(super) fn post(path: &str, body: Body) -> Request<Body> {
    Request::post(path).body(body).unwrap()
}

pub(super) async fn put(client: &mut GreedyClient, key_size: usize, value_size: usize) -> String {
    let key = vec![1; key_size].into();
    let value = vec![1; value_size].into();
    let put = RawPutRequest { context: client.context.clone(), key, value, ..Default::default() };
    client.call(Store, grpc("/tikvpb.Tikv/RawPut", encoded(&put))).await
}

pub(super) async fn repeated_scan(client: &mut GreedyClient, count: usize) -> String {
    for number in 0..256 {
        client.prepare(&format!("k{number}"), 1).await;
    }
    let scan = RawBatchScanRequest {
        context: client.context.clone(),
        ranges: vec![KeyRange { start_key: "k".into(), end_key: "l".into() }; count],
        each_limit: 256,
        ..Default::default()
    };
    client.call(Store, grpc("/tikvpb.Tikv/RawBatchScan", encoded(&scan))).await
}

pub(super) async fn repeated_list(client: &mut GreedyClient, count: usize) -> String {
    for key in 1..=10 {
        let put = [field(1, vec![key]), field(2, vec![0; 1_000_000])].concat();
        assert_eq!(
            client.call(Scheduler, grpc("/etcdserverpb.KV/Put", framed(&put))).await,
            SERVED
        );
    }
    let list = field(2, field(1, [field(1, vec![1]), field(2, vec![11])].concat()));
    client.call(Scheduler, grpc("/etcdserverpb.KV/Txn", framed(&list.repeat(count)))).await
}

pub(super) fn scan(client: &GreedyClient, limit: u32) -> Request<Body> {
    let scan = RawScanRequest { context: client.context.clone(), limit, ..Default::default() };
    grpc("/tikvpb.Tikv/RawScan", encoded(&scan))
}

async fn unread_scans(client: &mut GreedyClient) -> String {
    client.prepare("k", 3_000_000).await;
    let channel = client.connect(Store).await;
    let mut responses = Vec::new();
    for _ in 0..2 {
        responses.push(start(&channel, scan(client, 1)).await.await);
    }
    let mut later = Vec::new();
    for _ in 2..300 {
        later.push(start(&channel, scan(client, 1)).await);
    }
    client.until_counted(Store, "kiva_backpressure_waits_total", later.len()).await;
    client.keep((responses, later, channel));
    "298 wait".to_owned()
}

async fn unread_large_scans(client: &mut GreedyClient) -> String {
    for key in ["a", "b", "c"] {
        client.prepare(key, 5_000_000).await;
    }
    let mut unread = Vec::new();
    for _ in 0..2 {
        unread.push(start(&client.connect(Store).await, scan(client, 3)).await.await);
    }
    client.until_counted(Store, "kiva_stalled_transfers_total", 1).await;
    let outcomes = join_all(unread.into_iter().map(refusal)).await;
    outcomes.into_iter().find(|outcome| outcome != SERVED).unwrap_or_default()
}

/// Opens connections with a call each until one is refused, and then closes a few.
async fn one_client_too_many(client: &mut GreedyClient) -> String {
    let get =
        RawGetRequest { context: client.context.clone(), key: "k".into(), ..Default::default() };
    let mut channels = Vec::new();
    loop {
        let channel = client.connect(Store).await;
        let request = grpc("/tikvpb.Tikv/RawGet", encoded(&get));
        let refusal = refusal(start(&channel, request).await.await).await;
        if refusal != SERVED {
            channels.truncate(channels.len().saturating_sub(16));
            client.keep(channels);
            return refusal;
        }
        channels.push(channel);
    }
}
