//! Calls that wait for memory, for a free stream, or until their deadline.

use std::io::Write;

use axum::http::HeaderValue;
use flate2::write::GzEncoder;
use futures_util::future::select_all;
use kiva_proto::kvrpcpb::RawPutResponse;
use prost::Message;

use super::*;
use crate::limits::{QUEUED_MEMORY_MIN, STORE_WAIT_MAX};
use crate::memory::connection::QueuedBytes;

fn with_timeout<B>(mut request: Request<B>, timeout: &'static str) -> Request<B> {
    request.headers_mut().insert("grpc-timeout", HeaderValue::from_static(timeout));
    request
}

fn is_ok(status: &Status) -> bool {
    status.code() == Code::Ok
}

#[tokio::test]
async fn requests_beyond_the_share_of_their_connection_wait_and_others_do_not() {
    let port = TestPort::start();
    let greedy = port.connect().await;
    let stalled = start(&greedy, grpc(UNARY, stalled(header(400_000)))).await;
    port.until_requests(|bytes| bytes == 400_000).await;

    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(&message(200_000)[5..]).unwrap();
    let compressed = encoder.finish().unwrap();
    let mut gzip = grpc(UNARY, [&[1], &header(compressed.len())[1..], &compressed].concat());
    gzip.headers_mut().insert("grpc-encoding", HeaderValue::from_static("gzip"));
    let json = Request::post("/json").body(tonic::body::Body::new(Body::from(vec![b' '; 200_000])));
    let mut waiting = Vec::new();
    for request in
        [grpc(UNARY, message(200_000)), grpc(STREAM, message(200_000)), gzip, json.unwrap()]
    {
        waiting.push(start(&greedy, request).await);
    }
    port.until_waits(4).await;

    assert!(is_ok(&call(&greedy, UNARY, message(10_000)).await));
    assert!(is_ok(&call(&port.connect().await, UNARY, message(400_000)).await));
    port.until_requests(|bytes| bytes == 400_000).await;
    assert!(waiting.iter_mut().all(|call| call.now_or_never().is_none()));
    port.time_of(stalled).await;
    for response in join_all(waiting).await {
        assert!(is_ok(&status_of(response).await));
    }
}

/// The burst has 150 times the memory of the port, and its first windows twelve times the window of
/// the connection.
#[tokio::test]
async fn a_burst_waits_by_flow_control_while_small_calls_pass() {
    const CALLS: usize = 1_500;
    let port = TestPort::start();
    let channel = port.connect().await;
    let taken = port.observer.try_reserve(RequestPart::Message, MEMORY);
    let stalled = start(&port.connect().await, grpc(UNARY, stalled(header(MEMORY)))).await;
    port.until_requests(|bytes| bytes == MEMORY).await;
    // The client knows the server's settings after this.
    assert!(is_ok(&call(&channel, UNARY, message(1)).await));
    let body = Bytes::from(message(100_000));
    let mut burst = Vec::new();
    for _ in 0..CALLS {
        burst.push(start(&channel, grpc(UNARY, body.clone())).await);
    }
    port.until_waits(CALLS as u64).await;
    assert!(is_ok(&call(&channel, UNARY, message(10_000)).await));
    drop((taken, stalled));
    for response in join_all(burst).await {
        assert!(is_ok(&status_of(response).await));
    }
}

/// Behind a proxy with one window for all streams, the admitted request continues only after the
/// waiting ones.
#[tokio::test]
async fn waiting_requests_are_read_once_the_admitted_ones_are_silent() {
    let port = TestPort::start();
    let proxy = port.connect().await;
    let mut admitted = start(&proxy, grpc(UNARY, stalled(header(400_000)))).await;
    port.until_requests(|bytes| bytes == 400_000).await;
    assert!(is_ok(&port.time_of(call(&proxy, UNARY, message(200_000))).await.0));
    // The clock stands still from here on.
    let burst = join_all((0..20).map(|_| call(&proxy, UNARY, message(400_000))));
    assert!(burst.await.iter().all(is_ok));
    assert!((&mut admitted).now_or_never().is_none());
}

#[tokio::test]
async fn waiting_requests_that_block_the_admitted_ones_and_do_not_fit_are_refused() {
    let port = TestPort::start();
    let proxy = port.connect().await;
    let mut burst = Vec::new();
    for _ in 0..=QUEUED_MEMORY_MIN / 2 / 400_000 {
        burst.push(start(&proxy, grpc(UNARY, stalled(header(400_000)))).await);
    }
    port.until_waits(burst.len() as u64 - 1).await;
    let ((first, ..), _) = port.time_of(select_all(burst)).await;
    let status = status_of(first).await;
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
}

#[tokio::test]
async fn requests_are_refused_once_the_waiting_ones_have_sent_too_much() {
    let memory = PortMemory::new(MEMORY, Arc::new(ManualClock::default()));
    let connections = [(); 4].map(|()| ConnectionMemory::open(&memory, ConnectionKind::Other));
    let _taken = connections.each_ref().map(|it| it.try_reserve(RequestPart::Message, MEMORY));
    let queued = QueuedBytes { received: QUEUED_MEMORY_MIN / 3, window: 1 };
    let mut waits =
        connections.each_ref().map(|it| it.reserve(RequestPart::Message, MEMORY, queued).boxed());
    let refusals = waits.each_mut().map(|wait| wait.now_or_never().map(|it| it.is_err()));
    assert_eq!(refusals, [None, None, None, Some(true)]);
}

#[tokio::test]
async fn a_call_ends_at_its_grpc_timeout() {
    let port = TestPort::start();
    let channel = port.connect().await;
    // The channel would enforce the header itself.
    let address = port.address.to_string();
    let own = kiva_net::Dialer::Tcp.channel(&address, kiva_net::ConnectionDeadlines::ETCD);
    let _stalled = start(&channel, grpc(UNARY, stalled(header(MEMORY)))).await;
    let _taken = port.observer.try_reserve(RequestPart::Message, MEMORY);
    port.until_requests(|bytes| bytes == MEMORY).await;
    for (path, size) in [(UNARY, 100_000), (LOCK, 1), (SILENT, 1)] {
        let response = own.send(with_timeout(grpc(path, message(size)), "2S"));
        let (status, time) = port.time_of(async { status_of(response.await.unwrap()).await }).await;
        assert_eq!(status.code(), Code::DeadlineExceeded, "{path}");
        assert!(status.message() == "context deadline exceeded" && time.as_secs() >= 2, "{status}");
    }
    let json = Request::post(LOCK).body(tonic::body::Body::empty()).unwrap();
    assert_eq!(port.time_of(own.send(with_timeout(json, "1S"))).await.0.unwrap().status(), 504);
    let endless = own.send(with_timeout(grpc(UNARY, message(1)), "99999999H")).await.unwrap();
    assert!(is_ok(&status_of(endless).await));
}

#[tokio::test]
async fn a_command_of_a_store_is_busy_before_its_client_gives_up() {
    let port = TestPort::start();
    let _stalled = start(&port.connect().await, grpc(UNARY, stalled(header(MEMORY)))).await;
    let _taken = port.observer.try_reserve(RequestPart::Message, MEMORY);
    port.until_requests(|bytes| bytes == MEMORY).await;
    let response = start(&port.connect().await, grpc(RAW_PUT, message(100_000))).await;
    let (response, time) = port.time_of(response).await;
    let body = response.collect().await.unwrap().to_bytes();
    let error = RawPutResponse::decode(&body[5..]).unwrap().region_error.unwrap();
    assert_eq!(error.server_is_busy.unwrap().reason, "the request has waited for memory");
    assert!(time >= STORE_WAIT_MAX);
}

#[tokio::test]
async fn calls_beyond_the_configured_streams_wait_for_a_free_one() {
    let port = TestPort::with(ConnectionConfig { max_concurrent_streams: 2, ..Default::default() });
    let channel = port.connect().await;
    let first = start(&channel, grpc(SILENT, message(1))).await.await;
    let _second = start(&channel, grpc(SILENT, message(1))).await.await;
    let mut third = pin!(call(&channel, UNARY, message(1)));
    for _ in 0..10 {
        assert!(third.as_mut().now_or_never().is_none());
        port.probe().await;
    }
    drop(first);
    assert!(is_ok(&third.await));
}
