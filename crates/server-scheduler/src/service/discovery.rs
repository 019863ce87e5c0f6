//! `kivapb.Meeting`: tells other members about this one, before and after it belongs to a cluster.

use std::sync::{Arc, OnceLock};

use kiva_base::ClusterId;
use kiva_control::member::MemberConfig;
use kiva_proto::kivapb::meeting_server::{Meeting as Service, MeetingServer};
use kiva_proto::kivapb::{IntroduceRequest, IntroduceResponse};
use tonic::{Request, Response, Status};

/// Description of this member for others. Clones share it.
#[derive(Clone)]
pub(crate) struct DiscoveryService {
    member: Arc<MemberConfig>,
    cluster: Arc<OnceLock<ClusterId>>,
}

impl DiscoveryService {
    pub(crate) fn new(member: MemberConfig, cluster: Arc<OnceLock<ClusterId>>) -> Self {
        Self { member: member.into(), cluster }
    }

    pub(crate) fn into_server(self) -> MeetingServer<Self> {
        MeetingServer::new(self)
    }
}

#[tonic::async_trait]
impl Service for DiscoveryService {
    async fn introduce(
        &self,
        request: Request<IntroduceRequest>,
    ) -> Result<Response<IntroduceResponse>, Status> {
        tracing::debug!(name = request.get_ref().name, "discovery request from another member");
        Ok(Response::new(IntroduceResponse {
            name: self.member.name.clone(),
            cluster_id: self.cluster.get().map_or(0, |cluster| cluster.get()),
            client_address: self.member.client_address.clone(),
            initial_revision: Some(self.member.initial_revision),
        }))
    }
}
