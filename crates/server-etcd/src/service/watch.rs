//! `etcdserverpb.Watch`.

use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use kiva_etcd::EtcdResult;
use kiva_etcd::pb::watch_request::RequestUnion;
use kiva_etcd::pb::{Caller, WatchCreateRequest, WatchRequest, WatchResponse, watch_server};
use kiva_etcd::watch::WatchStream;
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status, Streaming};

use super::{EtcdService, Served, status};

#[tonic::async_trait]
impl watch_server::Watch for EtcdService {
    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Served<BoxStream<WatchResponse>> {
        let (metadata, _, requests) = request.into_parts();
        let mut call = WatchCall {
            service: self.clone(),
            metadata: metadata.clone(),
            requests: Some(requests),
            creating: None,
            watches: WatchStream::new(self.member.clone()),
        };
        self.stream(&metadata, stream::poll_fn(move |context| call.poll(context).map(Some)))
    }
}

/// Request for a watch, with its sender.
type NewWatch = (EtcdResult<Caller>, WatchCreateRequest);

/// One call. It is polled only while the client reads, which is its flow control.
struct WatchCall {
    service: EtcdService,
    metadata: MetadataMap,
    /// `None` after the last request; the watches go on.
    requests: Option<Streaming<WatchRequest>>,
    /// Request that waits for the check of the token, and for the member to catch up.
    creating: Option<BoxFuture<'static, EtcdResult<NewWatch>>>,
    watches: WatchStream,
}

impl WatchCall {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchResponse, Status>> {
        while !self.watches.has_backlog() && self.poll_request(context)?.is_ready() {}
        if self.watches.has_backlog() {
            return self.watches.poll_response(context).map_err(status);
        }
        // One batch may wake thousands of streams.
        let next = std::pin::pin!(self.watches.next_response());
        std::pin::pin!(self.service.wakeups.wait_for(next)).poll(context).map_err(status)
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        if let Some(creating) = &mut self.creating {
            let (caller, request) = ready!(creating.poll_unpin(context)).map_err(status)?;
            self.creating = None;
            return Poll::Ready(self.watches.create(caller, request).map_err(status));
        }
        let Some(requests) = &mut self.requests else { return Poll::Pending };
        match ready!(requests.poll_next_unpin(context)?).map(|request| request.request_union) {
            Some(Some(RequestUnion::CreateRequest(request))) => {
                let service = self.service.clone();
                let metadata = self.metadata.clone();
                self.creating = Some(Box::pin(async move {
                    service.member.serializable_view().await?;
                    Ok((service.caller(&metadata).await, request))
                }));
            }
            Some(Some(RequestUnion::CancelRequest(request))) => {
                self.watches.cancel(request.watch_id).map_err(status)?
            }
            Some(Some(RequestUnion::ProgressRequest(_))) => self.watches.request_progress(),
            Some(None) => {}
            None => self.requests = None,
        }
        Poll::Ready(Ok(()))
    }
}
