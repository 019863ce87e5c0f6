//! `kivapb.Changes`: reads of committed changes, for the change feed.

use kiva_api::store::{FindQuietRanges, ScanChanges};
use kiva_api::wire::ReplyMessage;
use kiva_base::Timestamp;
use kiva_proto::kivapb::changes_server::{Changes, ChangesServer};
use kiva_proto::kivapb::{
    QuietRangesRequest, QuietRangesResponse, ScanChangesRequest, ScanChangesResponse,
};
use kiva_server_rpc::limits::{REQUEST_SIZE_MAX, RESPONSE_SIZE_MAX};
use kiva_txn::Isolation;
use tonic::{Request, Response, Status};

use super::client::ClientKind;
use super::errors::{refusal, to_response, to_status};
use super::{StoreService, permissions};

impl StoreService {
    /// Service of changes for the routes of the same port.
    pub(crate) fn changes_server(&self) -> ChangesServer<Self> {
        ChangesServer::new(self.clone())
            .max_decoding_message_size(REQUEST_SIZE_MAX)
            .max_encoding_message_size(RESPONSE_SIZE_MAX)
    }
}

#[tonic::async_trait]
impl Changes for StoreService {
    async fn scan_changes(
        &self,
        request: Request<ScanChangesRequest>,
    ) -> Result<Response<ScanChangesResponse>, Status> {
        if let Err(reason) = permissions::check(request.extensions().get(), request.get_ref()) {
            return refusal(ClientKind::Kiva, reason).map(Response::new);
        }
        let request = request.into_inner();
        self.methods.check_cluster(&request.context)?;
        let mut target = self.methods.read_target(&request.context, Timestamp(request.until_ts));
        // Under any other level a page would not be final.
        target.rules.isolation = Isolation::Snapshot;
        let reply = self.methods.executor.scan_changes(&target, ScanChanges::decode(request)).await;
        to_response(ClientKind::Kiva, reply.map(ScanChangesResponse::from_reply)).map(Response::new)
    }

    async fn find_quiet_ranges(
        &self,
        request: Request<QuietRangesRequest>,
    ) -> Result<Response<QuietRangesResponse>, Status> {
        permissions::check(request.extensions().get(), request.get_ref())
            .map_err(Status::permission_denied)?;
        self.methods.check_cluster_id(request.get_ref().cluster_id)?;
        let request = FindQuietRanges::decode(request.into_inner());
        let quiet = self.methods.executor.find_quiet_ranges(request).await;
        Ok(Response::new(FindQuietRanges::encode_reply(&quiet.map_err(|it| to_status(&it))?)))
    }
}
