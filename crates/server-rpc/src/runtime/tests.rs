//! Limits and deadlines of a port, over real sockets and with a manual clock.

use std::future::poll_fn;
use std::net::TcpListener;
use std::time::Duration;

use axum::routing::{get, post};
use futures_util::future::{join_all, select_all};
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::BodyExt;
use kiva_api::admission::AdmissionClass;
use kiva_base::clock::ManualClock;
use kiva_base::{Clock, Moment};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::*;
use crate::grpc::{FIELDS_MAX, STORE_AGENT};
use crate::grpc_message::{header, response};
use crate::limits::{
    CONTENDED_TRANSFER_TIMEOUT, HANDSHAKE_TIMEOUT, TRANSFER_CHECK_INTERVAL, TRANSFER_TIMEOUT,
};
use crate::memory::call::BufferedRead;
use crate::memory::connection::{ConnectionMemory, RequestPart};
use crate::memory::port::ConnectionKind;

mod progress;
mod stop;
mod waits;

/// Memory of the port for requests, and for single responses.
const MEMORY: usize = 1_000_000;

/// Methods of a client, of a node and with a stream. All read their requests to the end.
const UNARY: &str = "/etcdserverpb.KV/Txn";
const OF_NODES: &str = "/kivapb.Peers/SendSnapshot";
const STREAM: &str = "/pdpb.PD/QueryRegion";
/// Method with a response of 0.4 of the memory, and one with endless such responses.
const LARGE: &str = "/pdpb.PD/ScanRegions";
const ENDLESS: &str = "/etcdserverpb.Watch/Watch";
/// Stream with a small response each time that it is read, and one that stays silent.
const RENEWALS: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const QUIET_WATCH: &str = "/v3electionpb.Election/Observe";
const SILENT: &str = "/grpc.health.v1.Health/Watch";
/// Method of a store, whose response has a region error.
const RAW_PUT: &str = "/tikvpb.Tikv/RawPut";
/// Method that never responds.
const LOCK: &str = "/v3lockpb.Lock/Lock";
/// Method whose response has a buffer of a gigabyte behind it.
const LIST: &str = "/etcdserverpb.KV/Range";

struct TestPort {
    address: SocketAddr,
    clock: ManualClock,
    /// Account without a connection, which shows the memory of the port.
    observer: Arc<ConnectionMemory>,
    _trigger: ShutdownTrigger,
}

impl TestPort {
    fn start() -> Self {
        Self::with(ConnectionConfig::default())
    }

    fn with(connections: ConnectionConfig) -> Self {
        let clock = ManualClock::new(Moment::default(), 0);
        let memory = PortMemory::new(MEMORY, Arc::new(clock.clone()));
        let observer = ConnectionMemory::open(&memory, ConnectionKind::Other);
        let limits = PortLimits { memory, connections: ConnectionTable::new(|| 8) };
        let read = post(async |body: Body| {
            let status = body.collect().await.map_or(Status::aborted(""), |_| Status::ok(""));
            status.into_http::<Body>()
        });
        let chunks = |count| {
            post(move || async move {
                let chunks = stream::repeat(Bytes::from(vec![0; MEMORY / 10 * 4])).take(count);
                response(chunks, async { Status::ok("") }).map(Body::new)
            })
        };
        let small = post(async || {
            let chunks = stream::repeat(Bytes::from_static(&[0; 100]));
            response(chunks, async { Status::ok("") }).map(Body::new)
        });
        let silent =
            post(async || response(stream::pending(), async { Status::ok("") }).map(Body::new));
        let router = Router::new()
            .route(LIST, post(async || list()))
            .route(RENEWALS, small.clone())
            .route(QUIET_WATCH, small)
            .route(SILENT, silent)
            .route(LOCK, post(std::future::pending::<()>))
            .route(UNARY, read.clone())
            .route(OF_NODES, read.clone())
            .route(STREAM, read.clone())
            .route(RAW_PUT, read.clone())
            .route("/json", read)
            .route(LARGE, chunks(1))
            .route(ENDLESS, chunks(usize::MAX))
            .route("/livez", get(async || "live"))
            .fallback(async || Status::unimplemented("").into_http::<Body>());
        let make = move || PortService::from_router(router.clone()).with_connections(connections);
        let (trigger, stop) = shutdown();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap().into();
        let address =
            serve_within(limits, "test", listener, 1, Arc::new(make), stop).unwrap().address();
        Self { address, clock, observer, _trigger: trigger }
    }

    /// Opens a connection that takes only the start of a response before it is read.
    async fn connect(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address)).unwrap();
        endpoint.initial_stream_window_size(20_000).connect().await.unwrap()
    }

    /// Waits until the memory of a class meets a condition.
    async fn until(&self, class: AdmissionClass, condition: impl Fn(usize) -> bool) {
        while !condition(self.observer.response_bytes_of_port(class)) {
            tokio::task::yield_now().await;
        }
    }

    /// Waits until the memory of the requests of clients meets a condition.
    async fn until_requests(&self, condition: impl Fn(usize) -> bool) {
        while !condition(self.observer.request_bytes_of_port()) {
            tokio::task::yield_now().await;
        }
    }

    /// Waits until so many calls have had to wait for memory.
    async fn until_waits(&self, count: u64) {
        while self.observer.counts.waits.load(Ordering::Relaxed) < count {
            tokio::task::yield_now().await;
        }
    }

    /// Advances the clock until `event`, and returns its result and the time to it.
    async fn time_of<T>(&self, event: impl Future<Output = T>) -> (T, Duration) {
        let start = self.clock.now();
        let mut event = pin!(event);
        loop {
            if let Some(result) = event.as_mut().now_or_never() {
                return (result, self.clock.now() - start);
            }
            self.clock.advance(TRANSFER_CHECK_INTERVAL);
            // A round trip, in which the server sees the new time.
            self.probe().await;
        }
    }

    async fn probe(&self) -> String {
        let mut socket = TcpStream::connect(self.address).await.unwrap();
        socket.write_all(b"GET /livez HTTP/1.0\r\n\r\n").await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        response
    }
}

fn list() -> Response<Body> {
    let chunks = stream::repeat(Bytes::from(vec![0; 100_000])).take(20);
    let mut response = response(chunks, async { Status::ok("") }).map(Body::new);
    let repeat = Arc::new(|| async { list() }.boxed());
    response.extensions_mut().insert(BufferedRead { size: 1 << 30, repeat });
    response
}

/// Returns a message of about `size` bytes with a single field.
fn message(size: usize) -> Vec<u8> {
    let mut content = Vec::new();
    prost::encoding::bytes::encode(15, &vec![0; size], &mut content);
    [&header(content.len())[..], &content].concat()
}

/// Returns a body that never goes on after these bytes.
fn stalled(bytes: impl Into<Bytes>) -> Body {
    Body::from_stream(stream::iter([Ok::<_, Status>(bytes.into())]).chain(stream::pending()))
}

fn grpc(path: &str, body: impl Into<Body>) -> Request<tonic::body::Body> {
    let request = Request::post(path).header(CONTENT_TYPE, "application/grpc");
    request.body(tonic::body::Body::new(body.into())).unwrap()
}

/// Sends a request at once, and returns the future of its response.
async fn start(
    channel: &Channel,
    request: Request<tonic::body::Body>,
) -> impl Future<Output = Response<tonic::body::Body>> + use<> {
    let mut channel = channel.clone();
    poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    channel.call(request).map(Result::unwrap)
}

async fn status_of(response: Response<tonic::body::Body>) -> Status {
    match Status::from_header_map(response.headers()) {
        Some(status) => status,
        None => Status::from_header_map(response.collect().await.unwrap().trailers().unwrap())
            .expect("a status"),
    }
}

async fn call(channel: &Channel, path: &str, body: impl Into<Body>) -> Status {
    status_of(start(channel, grpc(path, body)).await.await).await
}

#[tokio::test]
async fn requests_count_by_their_decoded_fields_at_any_depth() {
    let port = TestPort::start();
    let channel = port.connect().await;
    // A transaction with one operation: a transaction with so many empty ones.
    let nested = |count| {
        let wrap = |content: Vec<u8>, number| {
            let mut field = Vec::new();
            prost::encoding::bytes::encode(number, &content, &mut field);
            field
        };
        let txn = [4, 2].into_iter().fold([2 << 3 | 2, 0].repeat(count), wrap);
        [&header(txn.len())[..], &txn].concat()
    };
    assert_eq!(call(&channel, UNARY, nested(FIELDS_MAX - 1)).await.code(), Code::Ok);
    assert_eq!(call(&channel, UNARY, nested(FIELDS_MAX)).await.code(), Code::OutOfRange);
    let _unanswered = start(&channel, grpc(UNARY, stalled(nested(5_000)))).await;
    port.until_requests(|bytes| bytes >= MEMORY / 2).await;
}

#[tokio::test]
async fn a_stalled_request_ends_but_an_idle_stream_goes_on() {
    let port = TestPort::start();
    let channel = port.connect().await;
    let idle = start(&channel, grpc(STREAM, stalled(message(100_000)))).await;
    let stalled = start(&channel, grpc(UNARY, stalled(message(100)[..50].to_vec()))).await;
    let (response, time) = port.time_of(stalled).await;
    assert_eq!(status_of(response).await.code(), Code::DeadlineExceeded);
    assert!(time >= TRANSFER_TIMEOUT);
    assert_eq!(call(&channel, UNARY, message(1)).await.code(), Code::Ok);
    assert!(idle.now_or_never().is_none());
}

#[tokio::test]
async fn a_stalled_request_that_blocks_clients_ends_early_and_never_blocks_nodes() {
    let port = TestPort::start();
    let mut unfinished = Vec::new();
    for _ in 0..2 {
        unfinished.push(start(&port.connect().await, grpc(UNARY, stalled(header(MEMORY)))).await);
    }
    port.until_requests(|bytes| bytes == MEMORY).await;
    let other = port.connect().await;
    let waiting = start(&other, grpc(UNARY, message(100_000))).await;
    port.until_waits(1).await;
    assert_eq!(call(&other, OF_NODES, message(100_000)).await.code(), Code::Ok);
    let refusal = status_of(port.time_of(select_all(unfinished)).await.0.0).await;
    let waited = format!("has waited {} s", CONTENDED_TRANSFER_TIMEOUT.as_secs());
    assert!(refusal.message().contains(&waited), "{refusal}");
    assert_eq!(status_of(waiting.await).await.code(), Code::Ok);
}

#[tokio::test]
async fn the_calls_of_a_client_that_does_not_read_wait_and_lose_nothing() {
    let port = TestPort::start();
    let slow = port.connect().await;
    let other = port.connect().await;
    let mut unread = Vec::new();
    for count in 1..=2 {
        unread.push(start(&slow, grpc(LARGE, message(1))).await.await);
        port.until(AdmissionClass::PointRead, |bytes| bytes == count * 400_000).await;
    }
    let mut next = pin!(start(&slow, grpc(LARGE, message(1))).await);
    assert_eq!(call(&slow, OF_NODES, message(1)).await.code(), Code::Ok);
    assert_eq!(call(&other, LARGE, message(1)).await.code(), Code::Ok);
    assert!(next.as_mut().now_or_never().is_none());
    for response in unread {
        assert_eq!(status_of(response).await.code(), Code::Ok);
    }
    assert_eq!(status_of(next.await).await.code(), Code::Ok);
}

/// Together the responses have sixteen times the share of the connection.
#[tokio::test]
async fn a_client_that_reads_gets_all_its_large_responses() {
    let port = TestPort::start();
    let channel = port.connect().await;
    let calls = (0..20).map(|_| call(&channel, LARGE, message(1)));
    let statuses = join_all(calls).await;
    assert!(statuses.iter().all(|status| status.code() == Code::Ok), "{statuses:?}");
}

#[test]
fn responses_are_dropped_only_far_beyond_the_limit_of_the_port() {
    let clock = Arc::new(ManualClock::default());
    let connection = ConnectionMemory::open(&PortMemory::new(MEMORY, clock), ConnectionKind::Other);
    let reserve = |size| connection.reserve_response(AdmissionClass::PointRead, size);
    let _held = [reserve(8 * MEMORY - 1).unwrap(), reserve(100 * MEMORY).unwrap()];
    assert!(reserve(100_000).is_err() && reserve(2_000).is_ok());
}

#[tokio::test]
async fn streams_wait_for_their_reader_and_go_on() {
    let port = TestPort::start();
    let channel = port.connect().await;
    let mut streams = Vec::new();
    for _ in 0..10 {
        streams.push(start(&channel, grpc(ENDLESS, message(1))).await.await);
    }
    assert_eq!(call(&channel, UNARY, message(1)).await.code(), Code::Ok);
    assert_eq!(port.observer.response_bytes_of_port(AdmissionClass::LongRead), 1_200_000);
    let mut last = streams.pop().unwrap().into_body();
    drop(streams);
    assert!(last.frame().await.unwrap().unwrap().is_data());
}

#[tokio::test]
async fn unread_responses_that_block_others_are_ended() {
    let port = TestPort::start();
    let mut unread = Vec::new();
    for _ in 0..3 {
        let channel = port.connect().await;
        unread.push((start(&channel, grpc(LARGE, message(1))).await.await, channel));
    }
    port.until(AdmissionClass::PointRead, |bytes| bytes > MEMORY).await;
    let ((), time) =
        port.time_of(port.until(AdmissionClass::PointRead, |bytes| bytes < MEMORY)).await;
    assert!(time >= CONTENDED_TRANSFER_TIMEOUT);
}

#[tokio::test]
async fn a_silent_connection_is_closed_but_an_idle_one_is_not() {
    let port = TestPort::start();
    let mut idle = TcpStream::connect(port.address).await.unwrap();
    idle.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    idle.read_exact(&mut [0; 9]).await.unwrap();
    for sent in [&b""[..], b"PRI * HTTP"] {
        let mut silent = TcpStream::connect(port.address).await.unwrap();
        silent.write_all(sent).await.unwrap();
        let (read, time) = port.time_of(silent.read(&mut [0])).await;
        assert!(read.unwrap_or(0) == 0 && time >= HANDSHAKE_TIMEOUT);
    }
    // A ping, whose answer ends with the same bytes.
    idle.write_all(b"\0\0\x08\x06\0\0\0\0\0still on").await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"still on") {
        received.push(idle.read_u8().await.expect("it is open"));
    }
}

#[tokio::test]
async fn nodes_and_probes_are_served_beyond_the_limit_of_clients() {
    let port = TestPort::start();
    let mut clients = Vec::new();
    for _ in 0..8 {
        clients.push(port.connect().await);
        assert_eq!(call(&clients[clients.len() - 1], UNARY, message(1)).await.code(), Code::Ok);
    }
    let late = port.connect().await;
    let refusal = call(&late, UNARY, message(1)).await;
    assert!(refusal.message().contains("limit of 8 client connections"), "{refusal}");
    assert_eq!(call(&late, OF_NODES, message(1)).await.code(), Code::Ok);
    assert!(port.probe().await.ends_with("live"));
}

#[tokio::test]
async fn a_store_makes_the_calls_of_a_client_beyond_their_limit() {
    let port = TestPort::start();
    let mut clients = Vec::new();
    for agent in ["client"; 8].into_iter().chain([STORE_AGENT]) {
        let endpoint = Endpoint::from_shared(format!("http://{}", port.address)).unwrap();
        let channel = endpoint.user_agent(agent).unwrap().connect().await.unwrap();
        assert_eq!(call(&channel, UNARY, message(1)).await.code(), Code::Ok, "{agent}");
        clients.push(channel);
    }
}

#[tokio::test]
async fn an_idle_stream_outlasts_the_overload_by_another_client() {
    let port = TestPort::start();
    let channel = port.connect().await;
    let idle = start(&channel, grpc(STREAM, stalled(message(20_000)))).await;
    let _overload = port.observer.try_reserve(RequestPart::Message, MEMORY);
    let _stalled = start(&port.connect().await, grpc(UNARY, stalled(header(MEMORY)))).await;
    let _waiting = start(&port.connect().await, grpc(UNARY, stalled(header(MEMORY)))).await;
    port.until_waits(1).await;
    port.time_of(port.clock.sleep(3 * CONTENDED_TRANSFER_TIMEOUT)).await;
    assert_eq!(call(&channel, UNARY, message(1)).await.code(), Code::Ok);
    assert!(idle.now_or_never().is_none());
}

#[tokio::test]
async fn unread_lists_take_only_the_share_of_their_connection() {
    let port = TestPort::start();
    let greedy = port.connect().await;
    let unread = start(&greedy, grpc(LIST, message(1))).await.await;
    let mut later = pin!(join_all((0..5).map(|_| call(&greedy, LIST, message(1)))));
    tokio::select! {
        statuses = &mut later => panic!("{statuses:?}"),
        () = port.until_waits(5) => {}
    }
    assert_eq!(call(&port.connect().await, LIST, message(1)).await.code(), Code::Ok);
    assert_eq!(status_of(unread).await.code(), Code::Ok);
    assert!(later.await.iter().all(|status| status.code() == Code::Ok));
}

/// The client does not stop sending after the response, as if that were still on its way.
#[tokio::test]
async fn the_rest_of_a_request_after_an_early_response_is_no_error() {
    let port = TestPort::start();
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let size = (payload.len() as u32).to_be_bytes();
        [&size[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    let mut socket = TcpStream::connect(port.address).await.unwrap();
    let mut sent = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, b"")].concat();
    let streams = || (1..400).step_by(2);
    // Headers of `POST http://x/`.
    sent.extend(streams().flat_map(|stream| frame(1, 4, stream, b"\x83\x84\x86\x41\x01x")));
    let mut responses = 0;
    // The second round has the bodies and one more request.
    for expected in [200, 201] {
        socket.write_all(&sent).await.unwrap();
        while responses < expected {
            let mut head = [0; 9];
            socket.read_exact(&mut head).await.unwrap();
            let [a, b, c, kind, ..] = head;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            socket.read_exact(&mut payload).await.unwrap();
            assert!(kind != 3 && kind != 7, "a reset or GOAWAY: {head:?} {payload:?}");
            responses += usize::from(kind == 1);
        }
        sent = streams().flat_map(|stream| frame(0, 1, stream, b"late")).collect();
        sent.extend(frame(1, 5, 401, b"\x82\x84\x86\x41\x01x"));
    }
}
