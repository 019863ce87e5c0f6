//! `kivaetcdpb.Migration`, and the put that does the same.

use std::future::ready;

use futures_channel::mpsc;
use futures_util::{FutureExt, StreamExt, stream};
use kiva_etcd::EtcdResult;
use kiva_etcd::follow::TakeoverOrder;
use kiva_etcd::pb::*;
use kiva_server_rpc::call_deadline::client_timeout;
use tonic::codegen::BoxStream;
use tonic::{Request, Streaming};

use super::{EtcdService, Served, respond, status};
use crate::follow::SourceClient;

#[tonic::async_trait]
impl migration_server::Migration for EtcdService {
    async fn take_over(
        &self,
        request: Request<Streaming<TakeoverRequest>>,
    ) -> Served<BoxStream<TakeoverReport>> {
        let metadata = request.metadata().clone();
        let (caller, mut requests) = self.open(request).await?;
        let is_forced = requests.message().await?.unwrap_or_default().is_forced;
        // One report for each page of keys, so their number is bounded by the data.
        let (sender, reports) = mpsc::unbounded();
        let service = self.clone();
        let takeover = async move {
            let report = |report| drop(sender.unbounded_send(Ok(report)));
            let confirmation = Box::pin(async move {
                matches!(requests.message().await, Ok(Some(answer)) if answer.is_confirmed)
            });
            let order = TakeoverOrder { is_forced, timeout: None, report: &report, confirmation };
            let last = service.member.take_over(&caller, service.connect_source(), order).await;
            let _ = sender.unbounded_send(last.map_err(status));
        };
        // The work is part of the response, so it ends with the call.
        let work = takeover.into_stream().filter_map(|()| ready(None));
        self.stream(&metadata, stream::select(reports, work))
    }
}

impl EtcdService {
    pub(super) async fn take_over_by_key(
        &self,
        request: Request<PutRequest>,
    ) -> Served<PutResponse> {
        let timeout = client_timeout(request.metadata().as_ref());
        let (caller, put) = self.open(request).await?;
        let connect = self.connect_source();
        respond(self.member.take_over_by_key(&caller, connect, &put.value, timeout).await)
    }

    async fn connect_source(&self) -> EtcdResult<SourceClient> {
        self.host.config.follow.clone().unwrap_or_default().connect(&self.group.place.path).await
    }
}
