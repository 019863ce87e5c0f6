//! Response to a range of several keys. It is encoded part by part, while the client reads it.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Response;
use futures_util::{FutureExt, stream};
use kiva_etcd::pb::{Caller, RangeRequest};
use kiva_etcd::{EncodedList, EtcdMember};
use kiva_server_rpc::grpc_message;
use kiva_server_rpc::memory::call::BufferedRead;
use tonic::Status;

use super::status;

/// Request for a list.
pub(super) struct ListRead {
    pub(super) member: Arc<EtcdMember>,
    pub(super) caller: Caller,
    pub(super) request: RangeRequest,
}

/// Result of such a request, which can be repeated if there is no memory to keep it.
#[derive(Clone)]
pub(super) struct ListResult {
    list: EncodedList,
    read: Arc<ListRead>,
}

impl ListRead {
    pub(super) async fn execute(self: Arc<Self>) -> Result<ListResult, Status> {
        let list = self.member.range_encoded(&self.caller, self.request.clone()).await;
        Ok(ListResult { list: list.map_err(status)?, read: self })
    }
}

impl ListResult {
    pub(super) fn into_response(self) -> Response<Body> {
        let Self { list, read } = self;
        let repeat = move || {
            let result = read.clone().execute();
            result.map(|it| it.map_or_else(Status::into_http, Self::into_response)).boxed()
        };
        let buffered = BufferedRead { size: list.memory(), repeat: Arc::new(repeat) };
        let parts = stream::iter([grpc_message::header(list.size())].into_iter().chain(list));
        let mut response = grpc_message::response(parts, async { Status::ok("") });
        response.extensions_mut().insert(buffered);
        response.map(Body::new)
    }
}
