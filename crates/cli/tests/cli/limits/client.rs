//! Client that sends what it likes, and keeps everything open.

use std::any::Any;
use std::future::poll_fn;
use std::io::Write;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{Request, Response};
use bytes::Bytes;
use flate2::write::GzEncoder;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use http_body_util::BodyExt;
use kiva_net::{ByteStream, Dialer, HttpVersion, MaybeTlsStream};
use kiva_proto::kvrpcpb::{Context, RawPutRequest, RawPutResponse};
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::{GetMembersRequest, GetRegionRequest, RequestHeader};
use kiva_proto::tikvpb::tikv_client::TikvClient;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Code, Status};
use tower::Service;

use super::CappedCluster;
use crate::monitoring::{scrape, status_address};

const REFUSAL_SIZE_MAX: usize = 64 * 1024;

/// Outcome of a request that is not refused.
pub(super) const SERVED: &str = "served";

pub(super) type CallResult = Result<Response<tonic::body::Body>, Error>;

/// Port of the cluster.
#[derive(Clone, Copy)]
pub(super) enum CappedPort {
    Store,
    Scheduler,
    Members,
}

pub(super) struct GreedyClient {
    dialer: Dialer,
    addresses: [String; 3],
    /// Status address of the store; empty without a certificate.
    store_status: String,
    /// Context of the only region; `None` without a certificate.
    pub(super) context: Option<Context>,
    /// Time at which the latest connection was opened, or the latest case began to wait.
    pub(super) started: Instant,
    kept: Vec<Box<dyn Any>>,
}

impl GreedyClient {
    pub(super) async fn new(cluster: &CappedCluster) -> Self {
        let addresses =
            [&cluster.store.address, &cluster.scheduler.address, &cluster.member_address];
        let mut client = Self {
            dialer: cluster.dialer(),
            addresses: addresses.map(String::clone),
            store_status: String::new(),
            context: None,
            started: Instant::now(),
            kept: Vec::new(),
        };
        if cluster.tls_flags.is_empty() {
            assert!(cluster.serves());
            client.store_status = status_address(&cluster.scheduler);
            client.context = Some(client.find_region().await);
        }
        client.started = Instant::now();
        client
    }

    async fn find_region(&self) -> Context {
        let mut scheduler = PdClient::new(self.connect(CappedPort::Scheduler).await);
        let members = scheduler.get_members(GetMembersRequest::default()).await.unwrap();
        let cluster_id = members.into_inner().header.unwrap().cluster_id;
        let header = Some(RequestHeader { cluster_id, ..Default::default() });
        let found = scheduler.get_region(GetRegionRequest { header, ..Default::default() }).await;
        let found = found.unwrap().into_inner();
        let region = found.region.unwrap();
        let region_id = region.id;
        let region_epoch = region.region_epoch;
        Context { region_id, region_epoch, peer: found.leader, ..Default::default() }
    }

    pub(super) async fn connect(&self, port: CappedPort) -> Channel {
        let address = &self.addresses[port as usize];
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        self.dialer.connect(&endpoint).await.unwrap()
    }

    /// Opens a connection on which nothing is sent yet.
    pub(super) async fn open(
        &self,
        port: CappedPort,
        version: HttpVersion,
    ) -> MaybeTlsStream<ByteStream> {
        self.dialer.open(&self.addresses[port as usize], version).await.unwrap()
    }

    /// Waits until a counter of the server with this port has reached a value.
    pub(super) async fn until_counted(&self, port: CappedPort, counter: &str, value: usize) {
        let address = match port {
            CappedPort::Store => &self.store_status,
            _ => &self.addresses[CappedPort::Scheduler as usize],
        };
        while scrape(address)[counter] < value as f64 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub(super) fn keep(&mut self, open: impl Any) {
        self.kept.push(Box::new(open));
    }

    /// Writes a pair before the case begins.
    pub(super) async fn prepare(&mut self, key: &str, size: usize) {
        let mut store = TikvClient::new(self.connect(CappedPort::Store).await);
        let key = key.to_owned().into();
        let value = vec![1; size].into();
        let put = RawPutRequest { context: self.context.clone(), key, value, ..Default::default() };
        assert_eq!(store.raw_put(put).await.unwrap().into_inner(), RawPutResponse::default());
        self.started = Instant::now();
    }

    /// Sends one request, and returns its refusal.
    pub(super) async fn call(&mut self, port: CappedPort, request: Request<Body>) -> String {
        let channel = self.connect(port).await;
        self.started = Instant::now();
        refusal(start(&channel, request).await.await).await
    }

    /// Sends so many requests on each of so many connections, none of which ends after its `bytes`.
    /// Returns the refusal of the earliest request once all but `admitted` have one. Later ones may
    /// be reset sooner, if they were sent before the server's limit of streams was known.
    pub(super) async fn unfinished(
        &mut self,
        port: CappedPort,
        (connections, each, admitted): (usize, usize, usize),
        request: impl Fn(Body) -> Request<Body>,
        bytes: Vec<u8>,
    ) -> String {
        let bytes = Bytes::from(bytes);
        let mut calls = FuturesUnordered::new();
        for _ in 0..connections {
            let channel = self.connect(port).await;
            self.started = Instant::now();
            for _ in 0..each {
                let chunks =
                    stream::iter([Ok::<_, Status>(bytes.clone())]).chain(stream::pending());
                let call = start(&channel, request(Body::from_stream(chunks))).await;
                let number = calls.len();
                calls.push(call.then(refusal).map(move |refusal| (number, refusal)));
            }
            self.keep(channel);
        }
        let refusals = calls.by_ref().take(connections * each - admitted);
        let first = refusals.collect::<Vec<_>>().await.into_iter().min();
        self.keep(calls);
        first.map(|(_, refusal)| refusal).unwrap_or_default()
    }

    /// Sends 300 such requests of 3 MB on one connection, of which all but `admitted` have to wait.
    pub(super) async fn waiting(
        &mut self,
        port: CappedPort,
        admitted: usize,
        request: impl Fn(Body) -> Request<Body>,
        bytes: Vec<u8>,
    ) -> String {
        self.unfinished(port, (1, 300, 300), request, bytes).await;
        self.until_counted(port, "kiva_backpressure_waits_total", 300 - admitted).await;
        format!("{} wait", 300 - admitted)
    }

    /// Opens connections to the store, sends `bytes` on each, and waits until the first is closed.
    pub(super) async fn idle(&mut self, count: usize, bytes: &[u8]) -> String {
        let mut sockets = Vec::new();
        for _ in 0..count {
            let opened = self.dialer.open(&self.addresses[0], HttpVersion::Http2).await;
            let Ok(mut socket) = opened else { return "cannot connect".to_owned() };
            // The server may have closed it already.
            let _ = socket.write_all(bytes).await.and(socket.flush().await);
            sockets.push(socket);
        }
        let _ = sockets[0].read_to_end(&mut Vec::new()).await;
        self.keep(sockets);
        "the oldest connection is closed".to_owned()
    }
}

/// Sends a request at once, and returns the future of its response.
pub(super) async fn start(
    channel: &Channel,
    request: Request<Body>,
) -> impl Future<Output = CallResult> + use<> {
    let mut channel = channel.clone();
    poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    channel.call(request.map(tonic::body::Body::new))
}

/// Reads a response, and returns its status, or else the first text in it.
pub(super) async fn refusal(response: CallResult) -> String {
    let Ok(response) = response else { return "the connection is closed".to_owned() };
    let (head, body) = response.into_parts();
    let Ok(body) = body.collect().await else { return "the stream is closed".to_owned() };
    let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
    let content = body.to_bytes();
    match status {
        Some(status) if status.code() != Code::Ok => {
            format!("{:?}: {}", status.code(), status.message())
        }
        // Refusals are short, and the search would take seconds.
        Some(_) if content.len() > REFUSAL_SIZE_MAX => SERVED.to_owned(),
        Some(_) => first_text(content.get(5..).unwrap_or_default()).unwrap_or(SERVED.to_owned()),
        None if head.status.is_success() => SERVED.to_owned(),
        None => {
            let json: serde_json::Value = serde_json::from_slice(&content).unwrap_or_default();
            format!("{}: {}", head.status.as_u16(), json["error"].as_str().unwrap_or_default())
        }
    }
}

/// Returns the first sentence in a message, at any depth.
fn first_text(message: &[u8]) -> Option<String> {
    kiva_proto::codec::MessageFields::of(message).flatten().find_map(|(_, field)| {
        let text = str::from_utf8(field).ok();
        let text = text.filter(|text| text.contains(' ') && !text.contains(char::is_control));
        text.map(str::to_owned).or_else(|| first_text(field))
    })
}

pub(super) fn grpc(path: &str, body: impl Into<Body>) -> Request<Body> {
    let request = Request::post(path).header("content-type", "application/grpc");
    request.header("grpc-timeout", "10M").body(body.into()).unwrap()
}

pub(super) fn gzip_grpc(path: &str, body: impl Into<Body>) -> Request<Body> {
    let mut request = grpc(path, body);
    request.headers_mut().insert("grpc-encoding", "gzip".parse().unwrap());
    request
}

/// Adds the header of gRPC to an encoded message.
pub(super) fn framed(message: &[u8]) -> Vec<u8> {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

pub(super) fn encoded(message: &impl Message) -> Vec<u8> {
    framed(&message.encode_to_vec())
}

pub(super) fn compressed(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(message).unwrap();
    let mut frame = framed(&encoder.finish().unwrap());
    frame[0] = 1;
    frame
}

/// Encodes a field with this content.
pub(super) fn field(number: u32, content: Vec<u8>) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::bytes::encode(number, &content, &mut field);
    field
}

/// Returns a message of a little more than `size` bytes without its last byte.
pub(super) fn cut_message(size: usize) -> Vec<u8> {
    let mut message = framed(&field(99, vec![0; size]));
    message.pop();
    message
}
