//! `kivapb.RawSnapshots`: snapshots of the raw keys of all stores, for backups.

use kiva_api::store::RawSnapshotCall;
use kiva_proto::kivapb::raw_snapshots_server::{RawSnapshots, RawSnapshotsServer};
use kiva_proto::kivapb::{RawSnapshotRequest, RawSnapshotResponse};
use kiva_server_rpc::limits::{REQUEST_SIZE_MAX, RESPONSE_SIZE_MAX};
use kiva_server_rpc::runtime::spawn;
use tonic::{Request, Response, Status};

use super::StoreService;
use super::errors::to_status;

impl StoreService {
    /// Service of raw snapshots for the routes of the same port.
    pub(crate) fn raw_snapshots_server(&self) -> RawSnapshotsServer<Self> {
        RawSnapshotsServer::new(self.clone())
            .max_decoding_message_size(REQUEST_SIZE_MAX)
            .max_encoding_message_size(RESPONSE_SIZE_MAX)
    }
}

#[tonic::async_trait]
impl RawSnapshots for StoreService {
    async fn step(
        &self,
        request: Request<RawSnapshotRequest>,
    ) -> Result<Response<RawSnapshotResponse>, Status> {
        let call = RawSnapshotCall::decode(request.into_inner())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let reply = self.methods.executor.raw_snapshot(call, spawn).await;
        reply.map(|reply| Response::new(reply.encode())).map_err(|error| to_status(&error))
    }
}
