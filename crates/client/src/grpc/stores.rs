//! Calls to stores: single commands here, batched ones in [`super::batch`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{
    BroadcastStatus, ChangePage, ExtensionReply, ExtensionRequest, FindQuietRanges, KeyResult,
    KvReply, KvRequest, LargeTxnStatus, RawSnapshotCall, RawSnapshotReply, ScanChanges,
    SerializablePrewrite,
};
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, IgnorePoison, Key, RangeSet, RegionId, StoreId, Timestamp};
use kiva_net::{Dialer, Http2Channel};
use kiva_proto::kivapb::backups_client::BackupsClient;
use kiva_proto::kivapb::changes_client::ChangesClient;
use kiva_proto::kivapb::raw_snapshots_client::RawSnapshotsClient;
use kiva_proto::kivapb::replicas_client::ReplicasClient;
use kiva_proto::kivapb::{BackupTaskRequest, DigestRequest};
use kiva_proto::kvrpcpb;
use kiva_proto::tikvpb::batch_commands_request::request::Cmd as Request;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Response;
use kiva_proto::tikvpb::tikv_client::TikvClient;
use tonic::Status;

use super::batch::{BatchStream, EMPTY_RESPONSE};
use super::import::ImportRequest;
use super::leader::PinnedCluster;
use super::transfer::TransferMonitor;
use super::{call_error, channel};
use crate::consistency_check::ReplicaDigest;
use crate::limits::{BATCH_MESSAGE_SIZE, MESSAGE_SIZE_MAX};
use crate::options::Wire;
use crate::rpc::{CallError, Context, Spawn, StoreInfo, StorePort};
use crate::wire::{encode_context, malformed};
use kiva_api::wire::{EncodedRequest, ResponseError, decode_response};

/// Connections to all stores called so far, by id.
///
/// The lock is read by every call, and written if a store is new or its address has changed.
pub(crate) struct GrpcStores {
    connections: RwLock<BTreeMap<StoreId, Arc<StoreConnections>>>,
    dialer: Dialer,
    cluster: PinnedCluster,
    wire: Wire,
    connections_per_store: usize,
    clock: Arc<dyn Clock>,
    spawn: Arc<dyn Spawn>,
}

/// Connections to one store, used in turn.
struct StoreConnections {
    address: String,
    connections: Vec<StoreConnection>,
    /// Batch streams, one per connection; empty with [`Wire::Unary`].
    streams: Vec<BatchStream>,
    next: AtomicUsize,
}

/// One connection to a store.
#[derive(Clone)]
struct StoreConnection {
    channel: Http2Channel,
    transfers: Arc<TransferMonitor>,
}

impl GrpcStores {
    pub(crate) fn new(
        dialer: Dialer,
        cluster: PinnedCluster,
        wire: Wire,
        connections: usize,
        clock: Arc<dyn Clock>,
        spawn: Arc<dyn Spawn>,
    ) -> Self {
        Self {
            connections: RwLock::default(),
            dialer,
            cluster,
            wire,
            connections_per_store: connections.max(1),
            clock,
            spawn,
        }
    }

    /// Encodes a context that names the cluster. Ids of stores and regions repeat between clusters,
    /// so a store of another one would otherwise execute the command.
    fn encode_context(&self, context: &Context, timeout: Duration) -> kvrpcpb::Context {
        let cluster_id = self.cluster.get().copied().unwrap_or_default();
        kvrpcpb::Context { cluster_id, ..encode_context(context, timeout) }
    }

    fn send_encoded(
        &self,
        store: &StoreInfo,
        outgoing: EncodedRequest,
        name: &'static str,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        let outgoing = match outgoing {
            EncodedRequest::Batched(request) => {
                return self.send_batchable(store, request, name, timeout, KvReply::decode);
            }
            other => other,
        };
        let connection = self.connection_to(store);
        Box::pin(async move {
            let connection = connection?;
            let size = request_size(&outgoing);
            connection.in_time(size, timeout, call_unary(connection.client(), outgoing, name)).await
        })
    }

    /// Sends a command on a batch stream, or by a call of its own if it is large or there is none.
    fn send_batchable<R: Send + 'static>(
        &self,
        store: &StoreInfo,
        request: Request,
        name: &'static str,
        timeout: Duration,
        decode: fn(Response) -> Result<R, ResponseError>,
    ) -> BoxFuture<'static, Result<R, CallError>> {
        let connections = match self.connections_to(store) {
            Ok(connections) => connections,
            Err(error) => return Box::pin(std::future::ready(Err(error))),
        };
        let size = request.encoded_len();
        if size < BATCH_MESSAGE_SIZE
            && let Some(stream) = connections.round_robin(&connections.streams)
        {
            let answer = stream.call(request, size, timeout);
            return Box::pin(async move { Ok(decode(answer.await?)?) });
        }
        let Some(connection) = connections.round_robin(&connections.connections).cloned() else {
            let error = CallError::Unsent("no connection".into());
            return Box::pin(std::future::ready(Err(error)));
        };
        let called = call_batchable(connection.client(), request, name);
        Box::pin(async move { Ok(decode(connection.in_time(size, timeout, called).await?)?) })
    }

    fn connections_to(&self, store: &StoreInfo) -> Result<Arc<StoreConnections>, CallError> {
        let by_store = self.connections.read().ignore_poison();
        match by_store.get(&store.id) {
            Some(connections) if connections.address == store.address => {
                return Ok(connections.clone());
            }
            _ => drop(by_store),
        }
        let connections = Arc::new(self.connect(store)?);
        let mut by_store = self.connections.write().ignore_poison();
        by_store.insert(store.id, connections.clone());
        Ok(connections)
    }

    /// Returns the next connection to a store.
    fn connection_to(&self, store: &StoreInfo) -> Result<StoreConnection, CallError> {
        let connections = self.connections_to(store)?;
        let connection = connections.round_robin(&connections.connections).cloned();
        connection.ok_or_else(|| CallError::Unsent("no connection".into()))
    }

    fn connect(&self, store: &StoreInfo) -> Result<StoreConnections, CallError> {
        let mut connections = Vec::with_capacity(self.connections_per_store);
        for _ in 0..self.connections_per_store {
            let (channel, activity) = channel(&self.dialer, &store.address)
                .map_err(|error| CallError::Unsent(format!("store {}: {error}", store.id)))?;
            let transfers = Arc::new(TransferMonitor::new(activity, self.clock.clone()));
            connections.push(StoreConnection { channel, transfers });
        }
        let stream = |connection: &StoreConnection| {
            let transfers = connection.transfers.clone();
            BatchStream::open(connection.client(), transfers, self.clock.clone(), &*self.spawn)
        };
        let streams = match self.wire {
            Wire::Unary => Vec::new(),
            Wire::Batch => connections.iter().map(stream).collect(),
        };
        Ok(StoreConnections {
            address: store.address.clone(),
            connections,
            streams,
            next: AtomicUsize::new(0),
        })
    }
}

impl StoreConnection {
    fn client(&self) -> TikvClient<Http2Channel> {
        TikvClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_SIZE_MAX)
    }

    /// Waits for the answer to a request of `size` bytes, which counts as lost after `timeout`
    /// without progress.
    async fn in_time<T>(
        &self,
        size: usize,
        timeout: Duration,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let answer = self.transfers.in_time(size, timeout, call).await;
        answer.unwrap_or_else(|| Err(no_answer(timeout)))
    }
}

impl StoreConnections {
    /// Returns the next connection or stream in turn.
    fn round_robin<'a, T>(&self, of: &'a [T]) -> Option<&'a T> {
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        of.get(turn.checked_rem(of.len())?)
    }
}

impl StorePort for GrpcStores {
    fn send(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        command: &KvRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        let name = command.name();
        let outgoing = command.encode(self.encode_context(context, timeout));
        self.send_encoded(store, outgoing, name, timeout)
    }

    fn prewrite_serializable(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: SerializablePrewrite,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        let request = Request::Prewrite(request.encode(self.encode_context(context, timeout)));
        self.send_encoded(store, EncodedRequest::Batched(request), "KvPrewrite", timeout)
    }

    fn send_extension(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: &ExtensionRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<ExtensionReply, CallError>> {
        let name = request.name();
        let request = request.encode(self.encode_context(context, timeout));
        let reply = self.send_batchable(store, request, name, timeout, ExtensionReply::decode);
        Box::pin(async move {
            match reply.await {
                Err(error) if error == malformed(EMPTY_RESPONSE) => Err(CallError::Unserved(name)),
                reply => reply,
            }
        })
    }

    fn scan_changes(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: &ScanChanges,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KeyResult<ChangePage>, CallError>> {
        let request = request.encode(self.encode_context(context, timeout));
        let connection = self.connection_to(store);
        Box::pin(async move {
            let connection = connection?;
            let mut client = ChangesClient::new(connection.channel.clone())
                .max_decoding_message_size(MESSAGE_SIZE_MAX);
            let called = async {
                let answer = client.scan_changes(request).await;
                answer.map_err(|status| call_error(&status, "ScanChanges"))
            };
            Ok(decode_response(connection.in_time(0, timeout, called).await?.into_inner())?)
        })
    }

    fn find_quiet_ranges(
        &self,
        store: &Arc<StoreInfo>,
        request: &FindQuietRanges,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RangeSet, CallError>> {
        let request = request.encode(self.cluster.get().copied().unwrap_or_default());
        let connection = self.connection_to(store);
        Box::pin(async move {
            let connection = connection?;
            let mut client = ChangesClient::new(connection.channel.clone())
                .max_decoding_message_size(MESSAGE_SIZE_MAX);
            let called = async {
                let answer = client.find_quiet_ranges(request).await;
                answer.map_err(|status| call_error(&status, "FindQuietRanges"))
            };
            let answer = connection.in_time(0, timeout, called).await?;
            Ok(FindQuietRanges::decode_reply(answer.into_inner())?)
        })
    }

    fn import(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        commit_ts: Timestamp,
        pairs: &[(Key, Option<Bytes>)],
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), CallError>> {
        let request = ImportRequest::new(self.encode_context(context, timeout), commit_ts, pairs);
        let connection = self.connection_to(store);
        Box::pin(async move {
            let connection = connection?;
            connection
                .in_time(request.size(), timeout, request.send(connection.channel.clone()))
                .await
        })
    }

    fn run_backup_task(
        &self,
        store: &Arc<StoreInfo>,
        task: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let cluster_id = self.cluster.get().copied().unwrap_or_default();
        let connection = self.connection_to(store);
        Box::pin(async move {
            let connection = connection?;
            let mut client = BackupsClient::new(connection.channel.clone());
            let called = async {
                let answer = client.run_task(BackupTaskRequest { cluster_id, task }).await;
                answer.map_err(|status| call_error(&status, "RunTask"))
            };
            Ok(connection.in_time(0, timeout, called).await?.into_inner().outcome)
        })
    }

    fn raw_snapshot(
        &self,
        store: &Arc<StoreInfo>,
        call: RawSnapshotCall,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RawSnapshotReply, CallError>> {
        let connection = self.connection_to(store);
        Box::pin(async move {
            let connection = connection?;
            let mut client = RawSnapshotsClient::new(connection.channel.clone())
                .max_decoding_message_size(MESSAGE_SIZE_MAX);
            let called = async {
                let answer = client.step(call.encode()).await;
                answer.map_err(|status| call_error(&status, "RawSnapshots"))
            };
            let answer = connection.in_time(0, timeout, called).await?;
            Ok(RawSnapshotReply::decode(answer.into_inner())?)
        })
    }

    /// Uses a separate connection, because consistency checks are rare.
    fn digest(
        &self,
        store: &Arc<StoreInfo>,
        region: RegionId,
        readable_at_ms: u64,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Option<ReplicaDigest>, CallError>> {
        let dialer = self.dialer.clone();
        let store = store.clone();
        let called = async move {
            let (channel, _) = channel(&dialer, &store.address)
                .map_err(|error| CallError::Unsent(error.to_string()))?;
            let store_id = store.id.get();
            let region_id = region.get();
            let request = DigestRequest { store_id, region_id, readable_at_ms };
            let answer = ReplicasClient::new(channel).digest(request).await;
            let answer = answer.map_err(|status| call_error(&status, "Digest"))?.into_inner();
            Ok(answer.replica.map(ReplicaDigest::decode).transpose()?)
        };
        Box::pin(async move {
            let answer = tokio::time::timeout(timeout, called).await;
            answer.unwrap_or_else(|_| Err(no_answer(timeout)))
        })
    }

    fn tell(
        &self,
        store: &Arc<StoreInfo>,
        start_ts: Timestamp,
        status: crate::rpc::News,
        timeout: Duration,
    ) -> BoxFuture<'static, ()> {
        self.broadcast_status(store, start_ts, status.into(), timeout)
    }

    fn broadcast_status(
        &self,
        store: &Arc<StoreInfo>,
        start_ts: Timestamp,
        status: LargeTxnStatus,
        timeout: Duration,
    ) -> BoxFuture<'static, ()> {
        let client = self.connection_to(store).ok().map(|connection| connection.client());
        Box::pin(async move {
            let Some(mut client) = client else { return };
            let broadcast = client
                .broadcast_txn_status(BroadcastStatus { txns: vec![(start_ts, status)] }.encode());
            if !matches!(tokio::time::timeout(timeout, broadcast).await, Ok(Ok(_))) {
                tracing::debug!(%start_ts, "failed to send the status of a large transaction");
            }
        })
    }
}

fn no_answer(timeout: Duration) -> CallError {
    CallError::Lost(format!("no answer in {} ms", timeout.as_millis()))
}

/// Returns the size of a request in bytes; zero for those that cannot be large.
fn request_size(request: &EncodedRequest) -> usize {
    match request {
        EncodedRequest::Batched(request) => request.encoded_len(),
        EncodedRequest::RawCompareAndSwap(swap) => swap.value.len() + swap.previous_value.len(),
        EncodedRequest::RawGetTtl(_) | EncodedRequest::RawChecksum(_) => 0,
    }
}

/// Sends a command by a call of its own.
async fn call_unary(
    mut client: TikvClient<Http2Channel>,
    outgoing: EncodedRequest,
    name: &'static str,
) -> Result<KvReply, CallError> {
    let failed = |status: Status| call_error(&status, name);
    match outgoing {
        EncodedRequest::Batched(request) => {
            Ok(KvReply::decode(call_batchable(client, request, name).await?)?)
        }
        EncodedRequest::RawGetTtl(request) => {
            let response = client.raw_get_key_ttl(request).await.map_err(failed)?;
            Ok(KvReply::RawGetTtl(decode_response(response.into_inner())?))
        }
        EncodedRequest::RawCompareAndSwap(request) => {
            let response = client.raw_compare_and_swap(request).await.map_err(failed)?;
            Ok(KvReply::RawCompareAndSwap(decode_response(response.into_inner())?))
        }
        EncodedRequest::RawChecksum(request) => {
            let response = client.raw_checksum(request).await.map_err(failed)?;
            Ok(KvReply::RawChecksum(decode_response(response.into_inner())?))
        }
    }
}

/// Sends a batchable command by a call of its own. Each method has its own, small future.
fn call_batchable(
    mut client: TikvClient<Http2Channel>,
    request: Request,
    name: &'static str,
) -> BoxFuture<'static, Result<Response, CallError>> {
    macro_rules! calls {
        ($($name:ident: $access:ident, $memory:ident $(, batch $variant:ident)?
            => $method:ident($request:ty) -> $response:ty;)*) => {
            match request {
                $($(Request::$variant(request) => Box::pin(async move {
                    let called = client.$method(request).await;
                    let response = called.map_err(|status| call_error(&status, name))?;
                    Ok(Response::$variant(response.into_inner()))
                }),)?)*
                _ => Box::pin(async { Err(malformed("the kind of a request")) }),
            }
        };
    }
    kiva_api::store_commands!(calls)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Port 1 has no listener, so each call fails while connecting.
    #[tokio::test]
    async fn commands_that_resolve_locks_have_unary_calls() {
        for request in [
            Request::BatchRollback(Default::default()),
            Request::CheckSecondaryLocks(Default::default()),
            Request::CheckTxnStatus(Default::default()),
            Request::Commit(Default::default()),
            Request::Flush(Default::default()),
            Request::BufferBatchGet(Default::default()),
            Request::PessimisticRollback(Default::default()),
            Request::ResolveLock(Default::default()),
            Request::ScanLock(Default::default()),
        ] {
            let (channel, _) = channel(&Dialer::Tcp, "127.0.0.1:1").expect("an address");
            let client = TikvClient::new(channel);
            let result = call_batchable(client, request, "anything").await;
            assert!(matches!(result, Err(CallError::Unsent(_))), "{result:?}");
        }
    }
}
