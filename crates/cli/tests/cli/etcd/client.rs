//! Client for tests, and constructors of requests.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use kiva_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kiva_proto::etcdserverpb::request_op::Request as Operation;
use kiva_proto::etcdserverpb::watch_request::RequestUnion;
pub(super) use kiva_proto::etcdserverpb::*;
pub(super) use kiva_proto::mvccpb::{Event, KeyValue};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

pub(super) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// Time after which a test gives up, instead of hanging.
const PATIENCE: Duration = Duration::from_secs(300);

/// Connection to one member.
#[derive(Clone)]
pub(super) struct Etcd {
    pub(super) channel: Channel,
    pub(super) token: Option<String>,
}

/// Watch stream.
pub(super) struct Watches {
    requests: mpsc::UnboundedSender<WatchRequest>,
    pub(super) responses: Streaming<WatchResponse>,
}

/// Repeats an attempt until it has a result.
pub(crate) async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let attempts = async {
        loop {
            match attempt().await {
                Some(result) => return result,
                None => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    tokio::time::timeout(PATIENCE, attempts).await.expect("the expected state is reached")
}

/// Returns a stream of requests with its sender.
pub(super) fn sender<T>() -> (mpsc::UnboundedSender<T>, impl stream::Stream<Item = T>) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    (sender, stream::poll_fn(move |context| receiver.poll_recv(context)))
}

/// Returns code and text of an expected error.
#[track_caller]
pub(super) fn error<T>(result: Result<T, Status>) -> (Code, String) {
    let Err(status) = result else { panic!("the request has succeeded") };
    (status.code(), status.message().to_owned())
}

fn bytes(text: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(text.as_ref())
}

pub(super) fn key(key: impl AsRef<[u8]>) -> RangeRequest {
    RangeRequest { key: bytes(key), ..Default::default() }
}

pub(super) fn prefix(prefix: &str) -> RangeRequest {
    let range_end = kiva_base::KeyRange::prefix(bytes(prefix)).end().clone();
    RangeRequest { range_end, ..key(prefix) }
}

pub(super) fn pair(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

pub(super) fn put(request: PutRequest) -> RequestOp {
    RequestOp { request: Some(Operation::RequestPut(request)) }
}

pub(super) fn get(request: RangeRequest) -> RequestOp {
    RequestOp { request: Some(Operation::RequestRange(request)) }
}

pub(super) fn delete(RangeRequest { key, range_end, .. }: RangeRequest) -> RequestOp {
    let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
    RequestOp { request: Some(Operation::RequestDeleteRange(delete)) }
}

pub(super) fn nested(txn: TxnRequest) -> RequestOp {
    RequestOp { request: Some(Operation::RequestTxn(txn)) }
}

pub(super) fn all_of(operations: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
    TxnRequest { success: Vec::from_iter(operations), ..Default::default() }
}

/// Returns the transaction with which Kubernetes changes an object.
pub(super) fn if_unchanged(name: &str, revision: i64, change: RequestOp) -> TxnRequest {
    let compare = Compare {
        key: bytes(name),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    TxnRequest { compare: vec![compare], success: vec![change], failure: vec![get(key(name))] }
}

pub(super) fn watch(keys: RangeRequest, start_revision: i64) -> WatchCreateRequest {
    let RangeRequest { key, range_end, .. } = keys;
    WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

pub(super) fn keys(versions: &[KeyValue]) -> Vec<String> {
    versions.iter().map(|it| it.key.escape_ascii().to_string()).collect()
}

pub(super) fn revisions(events: &[Event]) -> Vec<i64> {
    events.iter().map(|it| it.kv.as_ref().unwrap().mod_revision).collect()
}

impl Etcd {
    pub(super) async fn connect(address: &str) -> Self {
        let endpoint = Channel::from_shared(format!("http://{address}")).unwrap();
        // Streams that are not read must leave room for the others.
        let endpoint = endpoint.initial_connection_window_size(1 << 30).timeout(PATIENCE);
        Self { channel: endpoint.connect().await.unwrap(), token: None }
    }

    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        request
    }

    pub(super) fn kv(&self) -> kv_client::KvClient<Channel> {
        kv_client::KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(super) fn leases(&self) -> lease_client::LeaseClient<Channel> {
        lease_client::LeaseClient::new(self.channel.clone())
    }

    pub(super) fn maintenance(&self) -> maintenance_client::MaintenanceClient<Channel> {
        maintenance_client::MaintenanceClient::new(self.channel.clone())
    }

    pub(super) async fn snapshot(&self) -> Vec<u8> {
        let request = self.request(SnapshotRequest {});
        let mut blobs = self.maintenance().snapshot(request).await.unwrap().into_inner();
        let mut bytes = Vec::new();
        while let Some(part) = blobs.message().await.unwrap() {
            bytes.extend(part.blob);
        }
        bytes
    }

    pub(super) fn cluster(&self) -> cluster_client::ClusterClient<Channel> {
        cluster_client::ClusterClient::new(self.channel.clone())
    }

    pub(super) async fn try_range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        Ok(self.kv().range(self.request(request)).await?.into_inner())
    }

    pub(super) async fn range(&self, request: RangeRequest) -> RangeResponse {
        self.try_range(request).await.unwrap()
    }

    pub(super) async fn revision(&self) -> i64 {
        self.range(key("missing")).await.header.unwrap().revision
    }

    /// Returns the revision.
    pub(super) async fn try_put(&self, request: PutRequest) -> Result<i64, Status> {
        Ok(self.kv().put(self.request(request)).await?.into_inner().header.unwrap().revision)
    }

    pub(super) async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> i64 {
        self.try_put(pair(key, value)).await.unwrap()
    }

    /// Writes a key, also across an election. A lost attempt may take a revision as well.
    pub(super) async fn insist(&self, key: &str) -> i64 {
        eventually(async || self.try_put(pair(key, "")).await.ok()).await
    }

    pub(super) async fn try_txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        Ok(self.kv().txn(self.request(request)).await?.into_inner())
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> TxnResponse {
        self.try_txn(request).await.unwrap()
    }

    pub(super) async fn delete(&self, keys: RangeRequest) -> i64 {
        self.txn(all_of([delete(keys)])).await.header.unwrap().revision
    }

    /// Writes the keys `PREFIX0000000`, `PREFIX0000001`, …, in transactions of `step` keys.
    pub(super) async fn fill(&self, like: PutRequest, count: usize, step: usize) {
        let start = str::from_utf8(&like.key).unwrap();
        for first in (0..count).step_by(step) {
            let numbered =
                |number| PutRequest { key: format!("{start}{number:07}").into(), ..like.clone() };
            self.txn(all_of((first..count.min(first + step)).map(numbered).map(put))).await;
        }
    }

    /// Compacts, and waits until the history is deleted.
    pub(super) async fn compact(&self, revision: i64) {
        self.kv().compact(CompactionRequest { revision, physical: true }).await.unwrap();
    }

    pub(super) async fn grant(&self, ttl: i64) -> i64 {
        let request = self.request(LeaseGrantRequest { ttl, id: 0 });
        self.leases().lease_grant(request).await.unwrap().into_inner().id
    }

    pub(super) async fn revoke(&self, id: i64) -> Result<i64, Status> {
        let response = self.leases().lease_revoke(self.request(LeaseRevokeRequest { id })).await?;
        Ok(response.into_inner().header.unwrap().revision)
    }

    /// Renews a lease on a stream that stays open meanwhile, and returns its TTL.
    pub(super) async fn renew(&self, id: i64) -> Result<i64, Status> {
        let (requests, stream) = sender();
        requests.send(LeaseKeepAliveRequest { id }).unwrap();
        let mut responses =
            self.leases().lease_keep_alive(self.request(stream)).await?.into_inner();
        Ok(responses.message().await?.unwrap().ttl)
    }

    pub(super) async fn status(&self) -> StatusResponse {
        self.maintenance().status(StatusRequest {}).await.unwrap().into_inner()
    }

    pub(super) async fn stream(&self) -> Watches {
        let (requests, stream) = sender();
        let client = watch_client::WatchClient::new(self.channel.clone());
        let mut client = client.max_decoding_message_size(usize::MAX);
        Watches {
            requests,
            responses: client.watch(self.request(stream)).await.unwrap().into_inner(),
        }
    }

    /// Opens a stream with one watch.
    pub(super) async fn watch(&self, request: WatchCreateRequest) -> Watches {
        let mut watches = self.stream().await;
        watches.create(request);
        let created = watches.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        watches
    }
}

impl Watches {
    pub(super) fn create(&self, request: WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(request));
    }

    pub(super) fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    pub(super) fn request_progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    fn send(&self, request: RequestUnion) {
        self.requests.send(WatchRequest { request_union: Some(request) }).unwrap();
    }

    pub(super) async fn next(&mut self) -> WatchResponse {
        tokio::time::timeout(PATIENCE, self.responses.message()).await.unwrap().unwrap().unwrap()
    }

    /// Returns the events up to one of this revision.
    pub(super) async fn events_until(&mut self, last: i64) -> Vec<Event> {
        let mut events: Vec<Event> = Vec::new();
        while events.last().is_none_or(|it| it.kv.as_ref().unwrap().mod_revision < last) {
            let response = self.next().await;
            assert!(!response.canceled, "{response:?}");
            events.extend(response.events);
        }
        events
    }
}
