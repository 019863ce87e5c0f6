//! Tests of the client over real sockets, against a minimal scheduler and store.

#![allow(clippy::unwrap_used, reason = "tests may panic")]
#![allow(clippy::disallowed_methods, reason = "spawns servers")]

mod members;
mod timestamps;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use kiva_client::rpc::store::{KvRequest, PutPair, RawPut};
use kiva_client::rpc::{CallError, Context};
use kiva_client::{ApiVersion, Client, Options, Ports, RawError, ReadFrom, Wire};
use kiva_net::Dialer;
use kiva_proto::kvrpcpb::{RawCasRequest, RawCasResponse, RawGetRequest, RawGetResponse};
use kiva_proto::kvrpcpb::{RawPutRequest, RawPutResponse};
use kiva_proto::pdpb::pd_server::{Pd, PdServer};
use kiva_proto::tikvpb::batch_commands_request::request::Cmd as Asked;
use kiva_proto::tikvpb::batch_commands_response::Response as Frame;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Answered;
use kiva_proto::tikvpb::tikv_server::{Tikv, TikvServer};
use kiva_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use kiva_proto::{metapb, pdpb};
use tokio::net::TcpListener;
use tonic::codegen::BoxStream;
use tonic::codegen::tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

type Mocked<T> = Result<Response<T>, Status>;

/// Store with one region, and counters of its calls.
#[derive(Clone, Default)]
struct Store {
    data: Arc<Mutex<BTreeMap<Bytes, Bytes>>>,
    messages: Arc<AtomicUsize>,
    commands: Arc<AtomicUsize>,
    streams: Arc<AtomicUsize>,
    /// Breaks the connection instead of answering the next put.
    hangs_up: Arc<AtomicBool>,
}

impl Store {
    fn get(&self, request: RawGetRequest) -> RawGetResponse {
        let value = self.data.lock().unwrap().get(&request.key).cloned();
        RawGetResponse {
            not_found: value.is_none(),
            value: value.unwrap_or_default(),
            ..Default::default()
        }
    }

    fn put(&self, request: RawPutRequest) -> RawPutResponse {
        self.data.lock().unwrap().insert(request.key, request.value);
        RawPutResponse::default()
    }

    fn frame(&self, message: BatchCommandsRequest) -> Result<BatchCommandsResponse, Status> {
        self.messages.fetch_add(1, Ordering::Relaxed);
        let mut responses = Vec::new();
        for request in message.requests {
            self.commands.fetch_add(1, Ordering::Relaxed);
            responses.push(Frame {
                cmd: match request.cmd {
                    Some(Asked::RawGet(request)) => Some(Answered::RawGet(self.get(request))),
                    Some(Asked::RawPut(request)) => {
                        if self.hangs_up.swap(false, Ordering::Relaxed) {
                            return Err(Status::unavailable("going down"));
                        }
                        Some(Answered::RawPut(self.put(request)))
                    }
                    _ => None,
                },
            });
        }
        // Responses may have any order, so the client must match the ids.
        let mut request_ids = message.request_ids;
        responses.reverse();
        request_ids.reverse();
        Ok(BatchCommandsResponse { responses, request_ids, ..Default::default() })
    }
}

#[tonic::async_trait]
impl Tikv for Store {
    async fn raw_get(&self, request: Request<RawGetRequest>) -> Mocked<RawGetResponse> {
        Ok(Response::new(self.get(request.into_inner())))
    }

    async fn raw_put(&self, request: Request<RawPutRequest>) -> Mocked<RawPutResponse> {
        if self.hangs_up.swap(false, Ordering::Relaxed) {
            return Err(Status::unavailable("going down"));
        }
        Ok(Response::new(self.put(request.into_inner())))
    }

    async fn raw_compare_and_swap(&self, _: Request<RawCasRequest>) -> Mocked<RawCasResponse> {
        let previous_value = "old".into();
        Ok(Response::new(RawCasResponse { previous_value, ..Default::default() }))
    }

    async fn batch_commands(
        &self,
        request: Request<Streaming<BatchCommandsRequest>>,
    ) -> Mocked<BoxStream<BatchCommandsResponse>> {
        self.streams.fetch_add(1, Ordering::Relaxed);
        let store = self.clone();
        let answers = request.into_inner().map(move |message| store.frame(message?));
        Ok(Response::new(Box::pin(answers)))
    }
}

struct Scheduler {
    address: SocketAddr,
    store: SocketAddr,
    last: Arc<AtomicUsize>,
}

fn header() -> Option<pdpb::ResponseHeader> {
    Some(pdpb::ResponseHeader { cluster_id: 7, error: None })
}

#[tonic::async_trait]
impl Pd for Scheduler {
    async fn get_members(
        &self,
        _: Request<pdpb::GetMembersRequest>,
    ) -> Mocked<pdpb::GetMembersResponse> {
        let member = pdpb::Member {
            name: "scheduler-0".into(),
            member_id: 5,
            client_urls: vec![format!("http://{}", self.address)],
            ..Default::default()
        };
        Ok(Response::new(pdpb::GetMembersResponse {
            header: header(),
            members: vec![member.clone()],
            leader: Some(member),
            ..Default::default()
        }))
    }

    async fn get_region(
        &self,
        request: Request<pdpb::GetRegionRequest>,
    ) -> Mocked<pdpb::GetRegionResponse> {
        let sent = request.into_inner().header.map_or(0, |header| header.cluster_id);
        assert_eq!(sent, 7, "every request but the first names the cluster");
        let peer = metapb::Peer { id: 3, store_id: 2, ..Default::default() };
        Ok(Response::new(pdpb::GetRegionResponse {
            header: header(),
            region: Some(metapb::Region {
                id: 1,
                region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 1 }),
                peers: vec![peer],
                ..Default::default()
            }),
            leader: Some(peer),
            ..Default::default()
        }))
    }

    async fn get_store(&self, _: Request<pdpb::GetStoreRequest>) -> Mocked<pdpb::GetStoreResponse> {
        let address = self.store.to_string();
        let store = metapb::Store { id: 2, address, ..Default::default() };
        let store = Some(store);
        Ok(Response::new(pdpb::GetStoreResponse { header: header(), store, stats: None }))
    }

    async fn tso(
        &self,
        request: Request<Streaming<pdpb::TsoRequest>>,
    ) -> Mocked<BoxStream<pdpb::TsoResponse>> {
        let last = self.last.clone();
        let answers = request.into_inner().map(move |request| {
            let count = request?.count;
            let drawn = last.fetch_add(count as usize, Ordering::Relaxed);
            let logical = (drawn + count as usize) as i64;
            let timestamp = Some(pdpb::Timestamp { physical: 9, logical, suffix_bits: 0 });
            Ok(pdpb::TsoResponse { header: header(), count, timestamp })
        });
        Ok(Response::new(Box::pin(answers)))
    }
}

/// Runs the servers until the runtime of the test ends. Returns the address of the scheduler.
async fn serve(store: Store) -> String {
    let stores = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let schedulers = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let scheduler = Scheduler {
        address: schedulers.local_addr().unwrap(),
        store: stores.local_addr().unwrap(),
        last: Arc::default(),
    };
    let address = scheduler.address.to_string();
    tokio::spawn(
        Server::builder()
            .add_service(TikvServer::new(store))
            .serve_with_incoming(TcpListenerStream::new(stores)),
    );
    tokio::spawn(
        Server::builder()
            .add_service(PdServer::new(scheduler))
            .serve_with_incoming(TcpListenerStream::new(schedulers)),
    );
    address
}

fn options(wire: Wire) -> Options {
    Options { wire, connections: 1, ..Options::default() }
}

#[tokio::test]
async fn keys_are_sent_unary_and_batched() {
    for wire in [Wire::Unary, Wire::Batch] {
        let store = Store::default();
        let address = serve(store.clone()).await;
        let client = Client::connect([address], options(wire)).await.unwrap();
        let raw = client.raw();
        let puts = (0..500).map(|i| {
            let raw = raw.clone();
            async move { raw.put(format!("k{i}"), format!("v{i}")).await }
        });
        assert!(join_all(puts).await.into_iter().all(|put| put.is_ok()));
        let gets = (0..500).map(|i| {
            let raw = raw.clone();
            async move { (i, raw.get(format!("k{i}")).await) }
        });
        for (i, value) in join_all(gets).await {
            assert_eq!(value, Ok(Some(format!("v{i}").into())));
        }
        assert_eq!(raw.get("absent").await, Ok(None));
        let messages = store.messages.load(Ordering::Relaxed);
        let commands = store.commands.load(Ordering::Relaxed);
        match wire {
            Wire::Unary => assert_eq!(commands, 0),
            Wire::Batch => {
                assert_eq!(commands, 1_001);
                assert!(messages < 200, "{messages} messages for {commands} commands");
            }
        }
        // This command cannot be batched.
        let swap = raw.compare_and_swap("k", None, "new", Duration::ZERO).await.unwrap();
        assert_eq!(swap.previous, Some("old".into()));
    }
}

/// A store closes a stream after a message that is too large.
#[tokio::test]
async fn large_values_are_sent_in_several_messages() {
    let store = Store::default();
    let address = serve(store.clone()).await;
    let client = Client::connect([address], options(Wire::Batch)).await.unwrap();
    let raw = client.raw();
    let value = Bytes::from(vec![0; 256 * 1024]);
    let puts = join_all((0..40).map(|i| raw.put(format!("k{i}"), value.clone()))).await;
    assert!(puts.iter().all(Result::is_ok), "{puts:?}");
    assert_eq!(store.commands.load(Ordering::Relaxed), 40);

    // A command of the size of a message is sent separately.
    raw.put("large", vec![0; 3_000_000]).await.unwrap();
    assert_eq!(store.commands.load(Ordering::Relaxed), 40);
}

#[tokio::test]
async fn connections_to_one_store_are_used_round_robin() {
    let store = Store::default();
    let address = serve(store.clone()).await;
    let options = Options { connections: 3, ..options(Wire::Batch) };
    let raw = Client::connect([address], options).await.unwrap().raw();
    for i in 0..6 {
        raw.put(format!("k{i}"), "v").await.unwrap();
    }
    assert_eq!(store.streams.load(Ordering::Relaxed), 3);
    assert_eq!(store.commands.load(Ordering::Relaxed), 6);
}

#[tokio::test]
async fn a_closed_connection_leaves_writes_unknown_and_is_reopened() {
    for wire in [Wire::Unary, Wire::Batch] {
        let store = Store::default();
        let address = serve(store.clone()).await;
        let client = Client::connect([address], options(wire)).await.unwrap();
        let raw = client.raw();
        store.hangs_up.store(true, Ordering::Relaxed);
        let error = raw.put("a", "1").await.unwrap_err();
        assert!(matches!(error, RawError::Unknown { .. }), "{error}");
        assert!(error.to_string().contains("going down"), "{error}");
        assert_eq!(raw.put("a", "2").await, Ok(()));
        assert_eq!(raw.get("a").await, Ok(Some("2".into())));
    }
}

#[tokio::test]
async fn an_unimplemented_call_is_named() {
    let address = serve(Store::default()).await;
    let client = Client::connect([address], options(Wire::Unary)).await.unwrap();
    let error = client.raw().delete("a").await.unwrap_err();
    assert_eq!(error, RawError::Unserved("RawDelete"));
}

/// Without a response to an unknown command the outcome is unknown.
#[tokio::test]
async fn a_command_without_a_response_is_unknown() {
    let address = serve(Store::default()).await;
    let client = Client::connect([address], options(Wire::Batch)).await.unwrap();
    assert!(client.raw().delete("a").await.unwrap_err().is_unknown());
}

#[tokio::test]
async fn a_refused_connection_means_not_written() {
    for wire in [Wire::Unary, Wire::Batch] {
        // A port that was free a moment ago.
        let gone = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let scheduler = Scheduler { address, store: gone, last: Arc::default() };
        tokio::spawn(
            Server::builder()
                .add_service(PdServer::new(scheduler))
                .serve_with_incoming(TcpListenerStream::new(listener)),
        );
        // One attempt. A client would repeat it, and its deadline could cut the last one off.
        let ports = Ports::over(Dialer::Tcp, vec![address.to_string()], &options(wire)).unwrap();
        let region = ports.scheduler.region_by_key("a".into()).await.unwrap().unwrap().region;
        let context = Context {
            region: region.id,
            epoch: region.epoch,
            peer: region.peers[0],
            api_version: ApiVersion::V1,
            read_from: ReadFrom::Leader,
            resolved_locks: Vec::new(),
            is_retry: false,
        };
        let store = Arc::new(ports.scheduler.store(context.peer.store).await.unwrap().unwrap());
        let pair = PutPair { key: "a".into(), value: "1".into(), ttl_s: 0 };
        let put = KvRequest::RawPut(RawPut { cf: String::new(), pair, for_cas: false });
        let sent = ports.stores.send(&store, &context, &put, Duration::from_secs(60));
        let error = sent.await.unwrap_err();
        assert!(matches!(error, CallError::Unsent(_)), "{error}");
        assert!(error.to_string().contains("cannot reach the store"), "{error}");
    }
}

#[tokio::test]
async fn timestamps_come_over_one_stream() {
    let address = serve(Store::default()).await;
    let client = Client::connect([address], Options::default()).await.unwrap();
    let drawn = stream::iter(0..1_000).map(|_| client.timestamp()).buffer_unordered(100);
    let mut drawn: Vec<_> = drawn.map(Result::unwrap).collect().await;
    drawn.sort();
    drawn.dedup();
    assert_eq!(drawn.len(), 1_000);
    let members = client.scheduler().members().await.unwrap();
    assert_eq!((members.cluster.get(), members.leader), (7, Some(5)));
}

/// Behaves like a proxy in front of a scheduler that is still starting.
#[tokio::test]
async fn connect_waits_for_a_scheduler_that_starts_late() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let scheduler = Scheduler { address, store: address, last: Arc::default() };
    tokio::spawn(async move {
        for _ in 0..30 {
            drop(listener.accept().await);
        }
        let served = Server::builder().add_service(PdServer::new(scheduler));
        served.serve_with_incoming(TcpListenerStream::new(listener)).await
    });
    let patient = Options { timeout: Duration::from_secs(60), ..options(Wire::Unary) };
    assert!(Client::connect([address.to_string()], patient).await.is_ok());
}
