//! Scheduler over real sockets, called with generated stubs like clients and stores do.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

pub(crate) mod clients;
mod listings;
mod live_copy;
mod placement;
mod status;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use kiva_proto::keyspacepb::LoadKeyspaceRequest;
use kiva_proto::keyspacepb::keyspace_client::KeyspaceClient;
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::kivapb::{ApiVersion, GetSettingsRequest};
use kiva_proto::metapb;
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::*;
use kiva_server::config::SchedulerConfig;
use kiva_server_rpc::runtime::{self, ShutdownTrigger};
use kiva_server_scheduler::scheduler::{self, RunningScheduler};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Streaming};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// Running scheduler with a client.
struct TestScheduler {
    running: RunningScheduler,
    trigger: ShutdownTrigger,
    channel: Channel,
    pd: PdClient<Channel>,
    ours: ClusterClient<Channel>,
    cluster_id: u64,
    /// Directory that is deleted with the scheduler.
    _dir: Option<tempfile::TempDir>,
}

pub(crate) fn config(dir: &Path) -> SchedulerConfig {
    SchedulerConfig {
        name: "one".to_owned(),
        data_dir: dir.to_owned(),
        addr: "127.0.0.1:0".to_owned(),
        ..SchedulerConfig::default()
    }
}

/// Listener for other members, which this test does not have.
pub(crate) fn peers() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

impl TestScheduler {
    /// Starts a scheduler in a temporary directory.
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let started = Self::start(dir.path()).await;
        Self { _dir: Some(dir), ..started }
    }

    async fn start(dir: &Path) -> Self {
        Self::start_with(&config(dir)).await
    }

    async fn start_with(config: &SchedulerConfig) -> Self {
        let listener = TcpListener::bind(&config.addr).unwrap();
        let (trigger, shutdown) = runtime::shutdown();
        let running = scheduler::run(config, listener, peers(), shutdown).unwrap();
        let endpoint = Channel::from_shared(format!("http://{}", running.address())).unwrap();
        let channel = endpoint.connect().await.unwrap();
        let mut pd = PdClient::new(channel.clone());
        let members = pd.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
        let cluster_id = members.header.unwrap().cluster_id;
        let ours = ClusterClient::new(channel.clone());
        Self { running, trigger, channel, pd, ours, cluster_id, _dir: None }
    }

    /// Stops the scheduler and waits for its end.
    async fn stop(self) {
        let Self { running, trigger, .. } = self;
        trigger.request();
        tokio::task::spawn_blocking(|| running.join()).await.unwrap().unwrap();
    }

    fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.cluster_id, ..RequestHeader::default() })
    }

    async fn alloc(&mut self) -> u64 {
        let request = AllocIdRequest { header: self.header(), count: 1 };
        self.pd.alloc_id(request).await.unwrap().into_inner().id
    }

    /// Bootstraps the cluster, and returns its first store and region.
    async fn bootstrap(&mut self) -> (metapb::Store, metapb::Region) {
        let store = store(self.alloc().await);
        let id = self.alloc().await;
        let peer = self.alloc().await;
        let region = region(id, "", "", 1, &[(peer, store.id)]);
        let request = BootstrapRequest {
            header: self.header(),
            store: Some(store.clone()),
            region: Some(region.clone()),
        };
        let response = self.pd.bootstrap(request).await.unwrap().into_inner();
        assert_eq!(response.header.unwrap().error, None);
        (store, region)
    }

    async fn region_of(&mut self, key: &'static str) -> GetRegionResponse {
        let header = self.header();
        let request = GetRegionRequest { header, region_key: key.into(), need_buckets: false };
        self.pd.get_region(request).await.unwrap().into_inner()
    }

    /// Opens a heartbeat stream.
    async fn heartbeats(
        &mut self,
    ) -> (mpsc::Sender<RegionHeartbeatRequest>, Streaming<RegionHeartbeatResponse>) {
        let (sender, receiver) = mpsc::channel(8);
        let reports = ReceiverStream::new(receiver);
        let answers = self.pd.region_heartbeat(reports).await.unwrap().into_inner();
        (sender, answers)
    }

    fn report(&self, region: metapb::Region) -> RegionHeartbeatRequest {
        RegionHeartbeatRequest {
            header: self.header(),
            leader: region.peers.first().copied(),
            region: Some(region),
            term: 6,
            ..RegionHeartbeatRequest::default()
        }
    }

    async fn http(&self, path: &str) -> (u16, Value) {
        self.send("GET", path, "").await
    }

    async fn send(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let address = self.running.address();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let ask = move || {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            answer
        };
        let answer = tokio::task::spawn_blocking(ask).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        (status, serde_json::from_str(body).unwrap())
    }
}

fn store(id: u64) -> metapb::Store {
    metapb::Store {
        id,
        address: format!("127.0.0.1:{}", 20_000 + id),
        version: "8.5.0".to_owned(),
        ..metapb::Store::default()
    }
}

fn region(
    id: u64,
    start: &'static str,
    end: &'static str,
    version: u64,
    peers: &[(u64, u64)],
) -> metapb::Region {
    let peer = |&(id, store_id): &(u64, u64)| metapb::Peer { id, store_id, ..Default::default() };
    metapb::Region {
        id,
        start_key: start.into(),
        end_key: end.into(),
        region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version }),
        peers: peers.iter().map(peer).collect(),
        ..metapb::Region::default()
    }
}

/// Region with its stored boundaries. A request without a key gets another form, with the stored
/// one beside it.
fn as_stored(mut region: metapb::Region) -> metapb::Region {
    if let Some(stored) = region.stored_range.take() {
        region.start_key = stored.start_key;
        region.end_key = stored.end_key;
    }
    region
}

/// Type and text of the error in a header.
#[track_caller]
fn refusal(header: Option<ResponseHeader>) -> (ErrorType, String) {
    let error = header.expect("every answer has a header").error.expect("it was refused");
    (error.r#type(), error.message)
}

fn full_timestamp(response: &TsoResponse) -> i64 {
    let timestamp = response.timestamp.unwrap();
    (timestamp.physical << 18) + timestamp.logical
}

#[tokio::test]
async fn a_client_connects_as_clients_do() {
    let mut world = TestScheduler::new().await;
    // The first call has no header, and its response contains all that the client needs next.
    let members = world.pd.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
    let leader = members.leader.unwrap();
    assert_ne!(world.cluster_id, 0);
    assert_ne!(leader.member_id, 0);
    assert_eq!(members.members, std::slice::from_ref(&leader));
    assert_eq!(members.etcd_leader, Some(leader.clone()));
    let url = format!("http://{}", world.running.address());
    assert_eq!(leader.client_urls, std::slice::from_ref(&url));
    let again = PdClient::connect(url).await.unwrap();
    let again = { again }.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
    assert_eq!(again.header.unwrap().cluster_id, world.cluster_id);
    let info = world.pd.get_cluster_info(GetClusterInfoRequest::default()).await.unwrap();
    assert_eq!(info.into_inner().service_modes, [ServiceMode::PdSvcMode as i32]);
    let mut health = HealthClient::new(world.channel.clone());
    let health = health.check(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(health.status, 1);
}

/// Headers of the responses to these unary calls.
macro_rules! headers {
    ($world:ident: $($call:ident($request:ident $({ $($field:ident: $value:expr),* })?),)*) => {
        [$((stringify!($call), {
            let request = $request {
                header: $world.header(),
                $($($field: $value,)*)?
                ..$request::default()
            };
            $world.pd.$call(request).await.unwrap().into_inner().header
        })),*]
    };
}

#[tokio::test]
#[expect(clippy::needless_update, reason = "some requests are nothing but a header")]
async fn every_answer_has_a_header() {
    let mut world = TestScheduler::new().await;
    for is_bootstrapped in [false, true] {
        if is_bootstrapped {
            world.bootstrap().await;
        }
        let headers = headers!(world:
            get_members(GetMembersRequest),
            is_bootstrapped(IsBootstrappedRequest),
            bootstrap(BootstrapRequest),
            alloc_id(AllocIdRequest),
            alloc_id(AllocIdRequest { count: u32::MAX }),
            put_store(PutStoreRequest),
            put_store(PutStoreRequest { store: Some(store(1)) }),
            get_store(GetStoreRequest { store_id: 1 }),
            get_all_stores(GetAllStoresRequest),
            store_heartbeat(StoreHeartbeatRequest),
            get_region(GetRegionRequest),
            get_prev_region(GetRegionRequest),
            get_region_by_id(GetRegionByIdRequest { region_id: 2 }),
            scan_regions(ScanRegionsRequest),
            batch_scan_regions(BatchScanRegionsRequest { ranges: vec![KeyRange::default()] }),
            scatter_region(ScatterRegionRequest),
            get_operator(GetOperatorRequest),
            get_gc_safe_point(GetGcSafePointRequest),
            update_gc_safe_point(UpdateGcSafePointRequest),
            update_service_gc_safe_point(UpdateServiceGcSafePointRequest),
        );
        for (call, header) in headers {
            let header = header.unwrap_or_else(|| panic!("{call} answers without a header"));
            assert_eq!(header.cluster_id, world.cluster_id, "{call}");
        }
    }
}

#[tokio::test]
async fn another_cluster_is_refused_and_the_connection_stays() {
    let mut world = TestScheduler::new().await;
    for cluster_id in [0, world.cluster_id ^ 1] {
        let header = Some(RequestHeader { cluster_id, ..RequestHeader::default() });
        let request = IsBootstrappedRequest { header };
        let status = world.pd.is_bootstrapped(request).await.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert!(status.message().contains("mismatch cluster id"), "{status}");
    }
    let unserved = PutClusterConfigRequest::default();
    let status = world.pd.put_cluster_config(unserved).await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented, "unsupported methods return a status");
    let request = IsBootstrappedRequest { header: world.header() };
    assert!(!world.pd.is_bootstrapped(request).await.unwrap().into_inner().bootstrapped);
}

#[tokio::test]
async fn a_stream_of_timestamps_answers_in_order() {
    let mut world = TestScheduler::new().await;
    let (sender, receiver) = mpsc::channel(64);
    // Clients wait for the response headers before they send the first request.
    let answers = world.pd.tso(ReceiverStream::new(receiver)).await.unwrap();
    let mut answers = answers.into_inner();
    let counts = [1, 64, 1, 5_000, 262_144, 7];
    for count in counts {
        let header = world.header();
        sender.send(TsoRequest { header, count, ..TsoRequest::default() }).await.unwrap();
    }
    let mut last = 0;
    for count in counts {
        let answer = answers.message().await.unwrap().unwrap();
        assert_eq!(answer.count, count);
        assert_eq!(answer.header.as_ref().unwrap().cluster_id, world.cluster_id);
        let count = i64::from(count);
        assert!(answer.timestamp.unwrap().logical >= count - 1, "all share the millisecond");
        assert!(full_timestamp(&answer) - count >= last);
        last = full_timestamp(&answer);
    }
    let header = world.header();
    sender.send(TsoRequest { header, count: 0, ..TsoRequest::default() }).await.unwrap();
    let status = answers.message().await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
}

/// Covers 3C-cluster-id.
#[tokio::test]
async fn a_stream_for_another_cluster_fails() {
    let mut world = TestScheduler::new().await;
    let request = TsoRequest { count: 1, ..TsoRequest::default() };
    let answers = world.pd.tso(tokio_stream::once(request)).await.unwrap();
    let status = answers.into_inner().message().await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().contains("mismatch cluster id"), "{status}");
}

#[tokio::test]
async fn a_cluster_is_bootstrapped_once_and_served_over_http() {
    let mut world = TestScheduler::new().await;
    let (kind, _) = refusal(world.region_of("k").await.header);
    assert_eq!(kind, ErrorType::NotBootstrapped);
    assert_eq!(world.http("/pd/api/v1/regions").await.0, 503);
    let (store, region) = world.bootstrap().await;
    let header = world.header();
    let again =
        BootstrapRequest { header, store: Some(store.clone()), region: Some(region.clone()) };
    let again = world.pd.bootstrap(again).await.unwrap().into_inner();
    assert_eq!(refusal(again.header).0, ErrorType::AlreadyBootstrapped);

    let found = world.region_of("any").await;
    assert_eq!(found.region, Some(region.clone()));
    assert_eq!(found.leader, region.peers.first().copied());
    let (status, json) = world.http("/pd/api/v1/regions").await;
    assert_eq!((status, json["count"].as_u64()), (200, Some(1)));
    assert_eq!(json["regions"][0]["id"], region.id);
    let (status, json) = world.http("/pd/api/v1/stores").await;
    assert_eq!((status, json["count"].as_u64()), (200, Some(1)));
    assert_eq!(json["stores"][0]["store"]["address"], store.address);
    let (_, json) = world.http("/pd/api/v1/members").await;
    assert_eq!(json["leader"]["name"], "one");
    assert_eq!(json["header"]["cluster_id"], world.cluster_id);
    assert_eq!(world.http("/health").await.0, 200);
    assert_eq!(world.http("/pd/api/v1/version").await.1["version"], "8.5.0");
    let (status, json) = world.http("/pd/api/v1/nothing").await;
    assert_eq!(status, 404);
    assert!(json["error"].as_str().unwrap().contains("/pd/api/v1/nothing"));
}

/// Covers 3C-store-heartbeat.
#[tokio::test]
async fn an_unknown_store_is_refused_with_the_text_that_clients_know() {
    let mut world = TestScheduler::new().await;
    let (first, _) = world.bootstrap().await;
    let header = world.header();
    let get = |store_id| GetStoreRequest { header: header.clone(), store_id };
    let unknown = world.pd.get_store(get(77)).await.unwrap().into_inner();
    assert_eq!(unknown.store, None);
    assert_eq!(refusal(unknown.header).1, "invalid store ID 77, not found");
    let known = world.pd.get_store(get(first.id)).await.unwrap().into_inner();
    assert_eq!(known.header.unwrap().error, None);
    assert_eq!(known.store.unwrap().address, first.address);

    let stats = StoreStats { store_id: first.id, capacity: 9, ..StoreStats::default() };
    let beat = StoreHeartbeatRequest { header: world.header(), stats: Some(stats) };
    let mut unknown = beat.clone();
    unknown.stats.as_mut().unwrap().store_id = 77;
    let unknown = world.pd.store_heartbeat(unknown).await.unwrap().into_inner();
    assert_eq!(refusal(unknown.header).1, "invalid store ID 77, not found");
    world.pd.store_heartbeat(beat).await.unwrap();
    let known = world.pd.get_store(get(first.id)).await.unwrap().into_inner();
    assert_eq!(known.stats.unwrap().capacity, 9);
    assert_ne!(known.store.unwrap().last_heartbeat, 0);
}

/// Covers 3C-client, with `the_safe_point_moves_forward_and_is_held_back`.
#[tokio::test]
async fn region_heartbeats_update_the_boundaries() {
    let mut world = TestScheduler::new().await;
    let (store, whole) = world.bootstrap().await;
    let id = world.alloc().await;
    let peer = world.alloc().await;
    let left = region(whole.id, "", "m", 2, &[(whole.peers[0].id, store.id)]);
    let right = region(id, "m", "", 2, &[(peer, store.id)]);
    let (reports, mut answers) = world.heartbeats().await;
    for region in [&left, &right, &whole] {
        reports.send(world.report(region.clone())).await.unwrap();
    }
    // The last heartbeat was outdated; its refusal shows that the others have been processed.
    let stale = answers.message().await.unwrap().unwrap();
    assert_eq!(stale.region_id, whole.id);
    assert!(refusal(stale.header).1.contains("epoch"));

    assert_eq!(world.region_of("a").await.region.unwrap(), left);
    assert_eq!(world.region_of("m").await.region.unwrap(), right);
    let header = world.header();
    let previous = GetRegionRequest { header, region_key: "z".into(), need_buckets: false };
    let previous = world.pd.get_prev_region(previous).await.unwrap().into_inner();
    assert_eq!(previous.region.unwrap(), left);
    let by_id =
        GetRegionByIdRequest { header: world.header(), region_id: id, ..Default::default() };
    let by_id = world.pd.get_region_by_id(by_id).await.unwrap().into_inner();
    assert_eq!(as_stored(by_id.region.unwrap()), right);

    let scan = |limit, end: &'static str| ScanRegionsRequest {
        header: world.header(),
        limit,
        end_key: end.into(),
        ..ScanRegionsRequest::default()
    };
    let all = scan(0, "");
    let one = scan(1, "");
    let clipped = scan(10, "m");
    let all = world.pd.scan_regions(all).await.unwrap().into_inner();
    let received = all.region_metas.iter().cloned().map(as_stored);
    assert_eq!(received.collect::<Vec<_>>(), [left.clone(), right.clone()]);
    assert_eq!(all.leaders, [left.peers[0], right.peers[0]]);
    let third: Vec<_> = all.regions.iter().map(|found| found.region.clone().unwrap()).collect();
    assert_eq!(third, all.region_metas);
    for request in [one, clipped] {
        let found = world.pd.scan_regions(request).await.unwrap().into_inner();
        let received = found.region_metas.into_iter().map(as_stored);
        assert_eq!(received.collect::<Vec<_>>(), std::slice::from_ref(&left));
    }
    let (_, json) = world.http("/pd/api/v1/regions").await;
    assert_eq!(json["count"], 2);
    assert_eq!(json["regions"][0]["end_key"], "6D", "hexadecimal, upper case");
}

/// A killed store disconnects at once, and the next leader sends a heartbeat after its election. A
/// client that asks in between must not get the old leader.
#[tokio::test]
async fn a_lookup_during_an_election_finds_the_next_leader() {
    let mut world = TestScheduler::new().await;
    let (first, whole) = world.bootstrap().await;
    let peer = world.alloc().await;
    let second = store(world.alloc().await);
    let header = world.header();
    let put = PutStoreRequest { header, store: Some(second.clone()) };
    world.pd.put_store(put).await.unwrap();
    let region = region(whole.id, "", "", 1, &[(whole.peers[0].id, first.id), (peer, second.id)]);
    let report = world.report(region.clone());
    let (reports, mut answers) = world.heartbeats().await;
    reports.send(report.clone()).await.unwrap();
    drop(reports);
    while answers.message().await.unwrap().is_some() {}

    let next = RegionHeartbeatRequest { leader: Some(region.peers[1]), term: 7, ..report };
    let (reports, _answers) = world.heartbeats().await;
    let ask = GetRegionRequest { header: world.header(), ..GetRegionRequest::default() };
    let mut ask = tonic::Request::new(ask);
    ask.set_timeout(Duration::from_secs(60));
    let mut pd = world.pd.clone();
    // Without a timeout the response is immediate, and has the old leader. The repetitions take
    // long enough for the other lookup to arrive before the heartbeat.
    let report = async {
        for _ in 0..10 {
            assert_eq!(world.region_of("a").await.leader, Some(region.peers[0]));
        }
        reports.send(next).await.unwrap();
    };
    let (found, ()) = tokio::join!(pd.get_region(ask), report);
    assert_eq!(found.unwrap().into_inner().leader, Some(region.peers[1]));
}

/// The two regions of a split send their heartbeats one after another. TiKV's clients lose their
/// write if a lookup finds no region.
#[tokio::test]
async fn a_lookup_between_the_heartbeats_of_a_split_finds_the_new_region() {
    let mut world = TestScheduler::new().await;
    let (store, whole) = world.bootstrap().await;
    let id = world.alloc().await;
    let peer = world.alloc().await;
    let left = region(whole.id, "", "m", 2, &[(whole.peers[0].id, store.id)]);
    let right = region(id, "m", "", 2, &[(peer, store.id)]);
    let (reports, mut answers) = world.heartbeats().await;
    // The refusal of the second heartbeat shows that the first has been processed.
    for region in [left, whole] {
        reports.send(world.report(region)).await.unwrap();
    }
    answers.message().await.unwrap().unwrap();

    let header = world.header();
    let mut ask = tonic::Request::new(GetRegionRequest {
        header,
        region_key: "z".into(),
        ..Default::default()
    });
    ask.set_timeout(Duration::from_secs(60));
    let mut pd = world.pd.clone();
    let report = async {
        for _ in 0..10 {
            assert_eq!(world.region_of("z").await.region, None);
        }
        reports.send(world.report(right.clone())).await.unwrap();
    };
    let (found, ()) = tokio::join!(pd.get_region(ask), report);
    assert_eq!(found.unwrap().into_inner().region, Some(right));
}

#[tokio::test]
async fn ranges_that_share_a_region_return_it_once_and_a_gap_is_an_error() {
    let mut world = TestScheduler::new().await;
    let (store, whole) = world.bootstrap().await;
    let range = |start: &'static str, end: &'static str| KeyRange {
        start_key: start.into(),
        end_key: end.into(),
    };
    let scan = |header, contain_all_key_range| BatchScanRegionsRequest {
        header,
        ranges: vec![range("a", "b"), range("c", "d"), range("n", "")],
        contain_all_key_range,
        ..BatchScanRegionsRequest::default()
    };
    let header = world.header();
    let found = world.pd.batch_scan_regions(scan(header, true)).await.unwrap().into_inner();
    assert_eq!(found.regions.len(), 1);
    // The region shrinks, and the other one has not sent a heartbeat yet.
    let left = region(whole.id, "", "m", 2, &[(whole.peers[0].id, store.id)]);
    let (reports, mut answers) = world.heartbeats().await;
    for region in [left, whole] {
        reports.send(world.report(region)).await.unwrap();
    }
    answers.message().await.unwrap().unwrap();
    let header = world.header();
    let found = world.pd.batch_scan_regions(scan(header, true)).await.unwrap().into_inner();
    assert_eq!(refusal(found.header).0, ErrorType::RegionsNotContainAllKeyRange);
    let header = world.header();
    let found = world.pd.batch_scan_regions(scan(header, false)).await.unwrap().into_inner();
    assert_eq!((found.header.unwrap().error, found.regions.len()), (None, 1));
}

#[tokio::test]
async fn the_safe_point_moves_forward_and_is_held_back() {
    let mut world = TestScheduler::new().await;
    for (requested, expected) in [(8, 8), (3, 8), (9, 9)] {
        let request = UpdateGcSafePointRequest { header: world.header(), safe_point: requested };
        let response = world.pd.update_gc_safe_point(request).await.unwrap().into_inner();
        assert_eq!(response.new_safe_point, expected);
    }
    let request = GetGcSafePointRequest { header: world.header() };
    assert_eq!(world.pd.get_gc_safe_point(request).await.unwrap().into_inner().safe_point, 9);
    let header = world.header();
    let service_safe_point =
        |service: &'static str, ttl, safe_point| UpdateServiceGcSafePointRequest {
            header: header.clone(),
            service_id: service.into(),
            ttl,
            safe_point,
        };
    let worker =
        world.pd.update_service_gc_safe_point(service_safe_point("gc_worker", i64::MAX, 20)).await;
    assert_eq!(worker.unwrap().into_inner().min_safe_point, 20);
    world.pd.update_service_gc_safe_point(service_safe_point("backup", 100, 30)).await.unwrap();
    let worker =
        world.pd.update_service_gc_safe_point(service_safe_point("gc_worker", i64::MAX, 40)).await;
    let minimum = worker.unwrap().into_inner();
    assert_eq!((&minimum.service_id[..], minimum.min_safe_point), (&b"backup"[..], 30));
    assert!((90..=100).contains(&minimum.ttl), "{}", minimum.ttl);
}

/// Newer clients set GC barriers. Several may exist, in any order.
#[tokio::test]
async fn barriers_hold_the_safe_point_back_until_they_are_deleted() {
    let mut world = TestScheduler::new().await;
    let header = world.header();
    let request = UpdateGcSafePointRequest { header: header.clone(), safe_point: 20 };
    world.pd.update_gc_safe_point(request).await.unwrap();
    let set = |barrier_id: &str, barrier_ts, ttl_seconds| SetGcBarrierRequest {
        header: header.clone(),
        barrier_id: barrier_id.into(),
        barrier_ts,
        ttl_seconds,
        ..Default::default()
    };
    for (name, at, ttl) in [("backup", 30, 1_000), ("reader", 25, i64::MAX)] {
        let answer = world.pd.set_gc_barrier(set(name, at, ttl)).await.unwrap().into_inner();
        let info = answer.new_barrier_info.unwrap();
        assert_eq!((info.barrier_id.as_str(), info.barrier_ts, info.ttl_seconds), (name, at, ttl));
    }
    for (request, why) in [
        (set("late", 19, 10), "is below the transaction safe point"),
        (set("brief", 40, 0), "at least 1"),
        (set("gc_worker", 40, 10), "gc_worker"),
        (set("", 40, 10), "0 bytes"),
    ] {
        let answer = world.pd.set_gc_barrier(request).await.unwrap().into_inner();
        assert_eq!(answer.new_barrier_info, None);
        let text = refusal(answer.header).1;
        assert!(text.contains(why), "{text}");
    }
    let worker = UpdateServiceGcSafePointRequest {
        header: header.clone(),
        service_id: "gc_worker".into(),
        ttl: i64::MAX,
        safe_point: 40,
    };
    let held = world.pd.update_service_gc_safe_point(worker.clone()).await.unwrap();
    assert_eq!(held.into_inner().min_safe_point, 25, "the barrier blocks the collector");
    let delete = || DeleteGcBarrierRequest {
        header: header.clone(),
        barrier_id: "reader".into(),
        ..Default::default()
    };
    let answer = world.pd.delete_gc_barrier(delete()).await.unwrap().into_inner();
    assert_eq!(answer.deleted_barrier_info.unwrap().barrier_ts, 25);
    let answer = world.pd.delete_gc_barrier(delete()).await.unwrap().into_inner();
    assert_eq!((answer.header.unwrap().error, answer.deleted_barrier_info), (None, None));
    let held = world.pd.update_service_gc_safe_point(worker).await.unwrap();
    assert_eq!(held.into_inner().min_safe_point, 30);
    let request = GetGcStateRequest { header, ..Default::default() };
    let state = world.pd.get_gc_state(request).await.unwrap().into_inner().gc_state.unwrap();
    let left: Vec<_> = state.gc_barriers.iter().map(|it| it.barrier_id.as_str()).collect();
    assert_eq!(left, ["backup"]);
}

/// Covers 3C-report-split: the regions of a split follow each other from left to right.
#[tokio::test]
async fn calls_of_newer_clients_are_served() {
    let mut world = TestScheduler::new().await;
    let (store, whole) = world.bootstrap().await;
    let peer = [(whole.peers[0].id, store.id)];
    let pieces = [region(whole.id, "", "m", 2, &peer), region(99, "m", "", 2, &peer)];
    let said = |regions| ReportBatchSplitRequest { header: world.header(), regions };
    let right = said(pieces.to_vec());
    let wrong = said(pieces.iter().rev().cloned().collect());
    let accepted = world.pd.report_batch_split(right).await.unwrap().into_inner();
    assert_eq!(accepted.header.unwrap().error, None);
    let refused = world.pd.report_batch_split(wrong).await.unwrap().into_inner();
    assert!(refusal(refused.header).1.contains("in key order"));

    let mut last = one_timestamp(&mut world).await;
    for _ in 0..3 {
        let request = GetMinTsRequest { header: world.header() };
        let found = world.pd.get_min_ts(request).await.unwrap().into_inner().timestamp.unwrap();
        let found = (found.physical << 18) + found.logical;
        assert!(found > last, "{found} after {last}");
        last = found;
    }

    let service_safe_point = UpdateServiceGcSafePointRequest {
        header: world.header(),
        service_id: "backup".into(),
        ttl: 1_000,
        safe_point: 50,
    };
    world.pd.update_service_gc_safe_point(service_safe_point).await.unwrap();
    let safe_point = UpdateGcSafePointRequest { header: world.header(), safe_point: 40 };
    world.pd.update_gc_safe_point(safe_point).await.unwrap();
    let state = GetGcStateRequest { header: world.header(), ..GetGcStateRequest::default() };
    let state = world.pd.get_gc_state(state).await.unwrap().into_inner().gc_state.unwrap();
    assert_eq!((state.gc_safe_point, state.txn_safe_point), (40, 40));
    let [barrier] = &state.gc_barriers[..] else { panic!("{state:?}") };
    assert_eq!((barrier.barrier_id.as_str(), barrier.barrier_ts), ("backup", 50));
}

/// Requests of PD's tools, reading and writing.
#[tokio::test]
async fn tools_find_their_paths_and_fields() {
    let mut world = TestScheduler::new().await;
    let (store, whole) = world.bootstrap().await;
    let mut report = world.report(whole.clone());
    report.keys_read = 700;
    report.bytes_read = 9_000;
    report.keys_written = 20;
    report.bytes_written = 4_000;
    let (reports, _answers) = world.heartbeats().await;
    reports.send(report).await.unwrap();
    while world.http("/pd/api/v1/region/id/2").await.1["read_keys"] != 700 {
        tokio::task::yield_now().await;
    }
    let changes = [
        ("POST", "store/1/label", r#"{"zone":"a"}"#, 200),
        ("POST", "store/1/weight", r#"{"leader":0.5,"region":2}"#, 200),
        ("POST", "store/1/weight", r#"{"region":1000}"#, 400),
        ("POST", "store/1/limit", r#"{"rate":3}"#, 200),
        ("POST", "store/9/limit", r#"{"rate":3}"#, 404),
        ("DELETE", "store/1", "", 400),
        ("POST", "schedulers/balance-leader-scheduler", r#"{"delay":60}"#, 200),
        ("POST", "schedulers/balance-nothing", r#"{"delay":60}"#, 404),
        ("POST", "config", r#"{"schedule.max-store-down-time":"60s","max-replicas":1}"#, 200),
        ("POST", "config", r#"{"max-replicas":"many"}"#, 400),
        ("POST", "operators", r#"{"name":"transfer-leader","region_id":2,"to_store_id":1}"#, 200),
        ("POST", "operators", r#"{"name":"dance","region_id":2}"#, 400),
        ("DELETE", "operators/2", "", 404),
    ];
    assert_eq!((store.id, whole.id), (1, 2));
    for (method, path, body, status) in changes {
        let found = world.send(method, &format!("/pd/api/v1/{path}"), body).await;
        assert_eq!(found.0, status, "{method} {path} {body}: {found:?}");
    }
    let made = world.send("POST", "/pd/api/v2/keyspaces", r#"{"name":"orders"}"#).await;
    assert_eq!((made.0, &made.1["id"]), (200, &1.into()));
    assert_eq!(world.send("POST", "/pd/api/v2/keyspaces", r#"{"name":"orders"}"#).await.0, 400);
    assert_eq!(world.http("/pd/api/v2/keyspaces").await.1["keyspaces"][1]["state"], "ENABLED");
    assert_eq!(world.http("/pd/api/v2/keyspaces/other").await.0, 404);
    for (path, field, value) in [
        ("store/1", "/store/labels/0/value", "a".into()),
        ("store/1", "/status/leader_weight", 0.5.into()),
        ("store/1", "/status/region_weight", 2.0.into()),
        ("region/key/any", "/id", 2.into()),
        ("region/key/616e79?format=hex", "/leader/store_id", 1.into()),
        ("regions/count", "/count", 1.into()),
        ("regions/store/1", "/regions/0/written_keys", 20.into()),
        ("regions/readflow?limit=1", "/regions/0/read_keys", 700.into()),
        ("hotspot/regions/read", "/as_leader/1/total_flow_keys", 700.into()),
        ("hotspot/regions/read", "/as_leader/1/total_flow_bytes", 9_000.into()),
        ("hotspot/regions/write", "/as_peer/1/statistics/0/flow_bytes", 4_000.into()),
        ("hotspot/regions/write?store_id=1", "/as_leader/1/regions_count", 1.into()),
        ("hotspot/stores", "/keys-write-rate/1", 20.into()),
        ("stats/region", "/store_leader_count/1", 1.into()),
        ("schedulers?status=paused", "/0", "balance-leader-scheduler".into()),
        ("config", "/schedule/max-store-down-time", "1m0s".into()),
        ("config/replicate", "/max-replicas", 1.into()),
        ("config/rules", "/0/role", "voter".into()),
        ("operators/2", "/status", "SUCCESS".into()),
        ("cluster", "/max_peer_count", 1.into()),
        ("leader", "/name", "one".into()),
    ] {
        let (status, found) = world.http(&format!("/pd/api/v1/{path}")).await;
        assert_eq!(
            (status, found.pointer(field)),
            (200, Some::<&Value>(&value)),
            "{path}: {found}"
        );
    }
}

#[tokio::test]
async fn keyspaces_and_settings_are_found_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let config = SchedulerConfig { api_version: Some("2".to_owned()), ..config(dir.path()) };
    let world = TestScheduler::start_with(&config).await;
    let mut keyspaces = KeyspaceClient::new(world.channel.clone());
    let load = |name: &str| LoadKeyspaceRequest { header: world.header(), name: name.to_owned() };
    let found = keyspaces.load_keyspace(load("DEFAULT")).await.unwrap().into_inner();
    let keyspace = found.keyspace.unwrap();
    assert_eq!((keyspace.id, keyspace.name.as_str(), keyspace.state), (0, "DEFAULT", 0));
    let unknown = keyspaces.load_keyspace(load("other")).await.unwrap().into_inner();
    assert_eq!(refusal(unknown.header).0, ErrorType::EntryNotFound);

    let mut cluster = ClusterClient::new(world.channel.clone());
    // A store that joins does not know the cluster's id yet.
    let received = cluster.get_settings(GetSettingsRequest::default()).await.unwrap().into_inner();
    assert_eq!(received.header.unwrap().cluster_id, world.cluster_id);
    let settings = received.settings.unwrap();
    assert_eq!(settings.api_version(), ApiVersion::V2);
    assert_eq!((settings.replicas, settings.tick_ms), (3, 50));
    drop((keyspaces, cluster));
    world.stop().await;

    let other = SchedulerConfig { api_version: Some("1".to_owned()), ..config };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let refused = scheduler::run(&other, listener, peers(), runtime::shutdown().1).err().unwrap();
    let refused = refused.to_string();
    assert!(refused.contains("API version 2 ") && refused.contains("API version 1:"), "{refused}");
}

#[tokio::test]
async fn a_shutdown_answers_what_has_arrived_and_ends_the_streams() {
    let mut world = TestScheduler::new().await;
    let (sender, receiver) = mpsc::channel(64);
    let answers = world.pd.tso(ReceiverStream::new(receiver)).await.unwrap();
    let mut answers = answers.into_inner();
    let ask = || TsoRequest { header: world.header(), count: 1, ..TsoRequest::default() };
    sender.send(ask()).await.unwrap();
    answers.message().await.unwrap().unwrap();
    let (_reports, mut steps) = world.heartbeats().await;
    // While an accepted connection is open, the system gives its port to no other test.
    let address = world.running.address();
    let mut keeps_port = TcpStream::connect(address).unwrap();
    keeps_port.write_all(b"GET /livez HTTP/1.1\r\nHost: kiva\r\n\r\n").unwrap();
    keeps_port.read_exact(&mut [0]).unwrap();
    world.trigger.request();
    assert_eq!(answers.message().await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(steps.message().await.unwrap_err().code(), Code::Unavailable);
    world.stop().await;
    TcpStream::connect(address).expect_err("the listener is closed");
}

async fn one_timestamp(world: &mut TestScheduler) -> i64 {
    let request = TsoRequest { header: world.header(), count: 1, ..TsoRequest::default() };
    let answers = world.pd.tso(tokio_stream::once(request)).await.unwrap();
    let mut answers = answers.into_inner();
    full_timestamp(&answers.next().await.unwrap().unwrap())
}

/// Covers 3C-cluster-restart.
#[tokio::test]
async fn a_killed_scheduler_recovers_its_state() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = TestScheduler::start(&dir.path().join("0")).await;
    let (store, region) = world.bootstrap().await;
    let mut last_id = region.peers[0].id;
    let mut last = 0;
    for life in 1..5 {
        let cluster_id = world.cluster_id;
        last = last.max(one_timestamp(&mut world).await);
        last_id = last_id.max(world.alloc().await);
        let next = dir.path().join(life.to_string());
        live_copy::copy(&dir.path().join((life - 1).to_string()), &next);
        // Changes after the copy are lost.
        world.stop().await;
        world = TestScheduler::start(&next).await;
        assert_eq!(world.cluster_id, cluster_id);
        assert!(one_timestamp(&mut world).await > last, "life {life}");
        assert!(world.alloc().await > last_id, "life {life}");
        let found = world.region_of("k").await;
        assert_eq!(found.region, Some(region.clone()));
        assert_eq!(found.leader, region.peers.first().copied());
        let get = GetStoreRequest { header: world.header(), store_id: store.id };
        let known = world.pd.get_store(get).await.unwrap().into_inner();
        assert_eq!(known.store.unwrap().address, store.address);
    }
}

#[test]
fn an_invalid_configuration_is_refused_before_anything_is_opened() {
    let dir = tempfile::tempdir().unwrap();
    let config = SchedulerConfig {
        initial_cluster: Some("two=127.0.0.1:2380,three=127.0.0.1:2381".to_owned()),
        ..config(&dir.path().join("data"))
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let refused = scheduler::run(&config, listener, peers(), runtime::shutdown().1).err().unwrap();
    assert!(refused.to_string().contains("but this member is one"), "{refused}");
    assert!(!dir.path().join("data").exists());
}
