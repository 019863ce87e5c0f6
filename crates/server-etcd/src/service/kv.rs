//! `etcdserverpb.KV`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use kiva_etcd::auth::{INTERNAL, SAFE_POINT_KEY};
use kiva_etcd::keys::{branch, equals, span};
use kiva_etcd::pb::compare::TargetUnion;
use kiva_etcd::pb::*;
use kiva_proto::pdpb::GetGcStateRequest;
use kiva_proto::pdpb::pd_client::PdClient;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::list::ListRead;
use super::{EtcdService, Served, respond, status};

#[tonic::async_trait]
impl kv_server::Kv for EtcdService {
    async fn range(&self, request: Request<RangeRequest>) -> Served<RangeResponse> {
        let (caller, request) = self.open(request).await?;
        if request.key.starts_with(b"/tidb")
            && span(&request.key, &request.range_end).contains(SAFE_POINT_KEY)
            && !self.host.config.is_standalone()
        {
            Box::pin(self.raise_safe_point()).await?;
        }
        if request.range_end.is_empty() {
            return respond(self.member.range(&caller, request).await);
        }
        // The front sends this list instead of the empty message.
        let read = Arc::new(ListRead { member: self.member.clone(), caller, request });
        let list = Box::pin(read.execute()).await?;
        let mut response = Response::new(RangeResponse::default());
        response.extensions_mut().insert(list);
        Ok(response)
    }

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Served<BoxStream<RangeStreamResponse>> {
        let metadata = request.metadata().clone();
        let (caller, request) = self.open(request).await?;
        let parts = self.member.clone().range_stream(&caller, request).await.map_err(status)?;
        let parts = parts.map_ok(|part| RangeStreamResponse { range_response: Some(part) });
        self.stream(&metadata, parts.map_err(status))
    }

    async fn put(&self, request: Request<PutRequest>) -> Served<PutResponse> {
        if kiva_etcd::EtcdMember::asks_for_takeover(request.get_ref()) {
            return Box::pin(self.take_over_by_key(request)).await;
        }
        let (caller, request) = self.open(request).await?;
        respond(self.member.put(&caller, request).await)
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Served<DeleteRangeResponse> {
        let (caller, request) = self.open(request).await?;
        respond(self.member.delete_range(&caller, request).await)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Served<TxnResponse> {
        let (caller, request) = self.open(request).await?;
        respond(self.member.txn(&caller, request).await)
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> Served<CompactionResponse> {
        let (caller, request) = self.open(request).await?;
        respond(self.member.compact(&caller, request).await)
    }
}

impl EtcdService {
    /// Raises the saved safe point to that of the scheduler, which collects garbage itself unless a
    /// database does. Done on demand, so that other users of the API never see the key.
    async fn raise_safe_point(&self) -> Result<(), Status> {
        let (channel, header) = self.scheduler()?;
        let state = PdClient::new(channel)
            .get_gc_state(GetGcStateRequest { header, ..Default::default() })
            .await?;
        let known = state.into_inner().gc_state.map_or(0, |state| state.txn_safe_point);
        let key = Bytes::from_static(SAFE_POINT_KEY);
        let get = RangeRequest { key: key.clone(), ..Default::default() };
        let saved =
            self.member.range(&INTERNAL, get).await.map_err(status)?.kvs.pop().unwrap_or_default();
        if str::from_utf8(&saved.value).ok().and_then(|text| text.parse().ok()) >= Some(known) {
            return Ok(());
        }
        let compare = vec![equals(key.clone(), TargetUnion::ModRevision(saved.mod_revision))];
        let put = PutRequest { key, value: known.to_string().into(), ..Default::default() };
        let txn = TxnRequest {
            compare,
            success: branch([Operation::RequestPut(put)]),
            failure: Vec::new(),
        };
        self.member.txn(&INTERNAL, txn).await.map(drop).map_err(status)
    }
}
