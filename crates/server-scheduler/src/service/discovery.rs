//! `kivapb.Meeting`: tells other members about this one, before and after it belongs to a cluster.

use std::sync::Arc;

use kiva_base::{ClusterId, StoreId};
use kiva_control::member::{MemberBootstrap, MemberClaim};
use kiva_proto::kivapb::meeting_server::{Meeting as Service, MeetingServer};
use kiva_proto::kivapb::{
    self, CheckMemberRequest, CheckMemberResponse, EtcdOrigin, IntroduceRequest, IntroduceResponse,
};
use tonic::{Request, Response, Status};

/// Description of this member for others. Clones share it.
#[derive(Clone)]
pub(crate) struct DiscoveryService {
    member: Arc<MemberBootstrap>,
}

impl DiscoveryService {
    pub(crate) fn new(member: &MemberBootstrap) -> Self {
        Self { member: Arc::new(member.clone()) }
    }

    pub(crate) fn into_server(self) -> MeetingServer<Self> {
        MeetingServer::new(self)
    }
}

#[tonic::async_trait]
impl Service for DiscoveryService {
    async fn check_member(
        &self,
        request: Request<CheckMemberRequest>,
    ) -> Result<Response<CheckMemberResponse>, Status> {
        let claim = request.into_inner().claim.and_then(claim_from_wire);
        let claim = claim.ok_or_else(|| Status::invalid_argument("the claim lacks an id"))?;
        let answer = self.member.directory.on_claim(&claim);
        let answer = answer.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(CheckMemberResponse {
            claim: answer.claim.map(claim_to_wire),
            is_older_copy: answer.is_older_copy,
        }))
    }

    async fn introduce(
        &self,
        request: Request<IntroduceRequest>,
    ) -> Result<Response<IntroduceResponse>, Status> {
        tracing::debug!(name = request.get_ref().name, "discovery request from another member");
        let cluster = self.member.on_introduce(&request.get_ref().name);
        let config = &self.member.config;
        let origin = &config.origin;
        Ok(Response::new(IntroduceResponse {
            name: config.name.clone(),
            cluster_id: cluster.map_or(0, ClusterId::get),
            client_address: config.client_address.clone(),
            initial_revision: Some(config.initial_revision),
            origin: Some(EtcdOrigin {
                applied_index: origin.applied_index,
                cluster_id: origin.cluster,
                member_id: origin.member,
                removed_ids: origin.removed.clone(),
            }),
        }))
    }
}

pub(crate) fn claim_to_wire(claim: MemberClaim) -> kivapb::MemberClaim {
    kivapb::MemberClaim {
        cluster_id: claim.cluster.get(),
        sender_id: claim.sender.get(),
        member_id: claim.member.get(),
        name: claim.name,
        generation: claim.generation,
    }
}

/// Returns `None` if an id is zero.
pub(crate) fn claim_from_wire(claim: kivapb::MemberClaim) -> Option<MemberClaim> {
    Some(MemberClaim {
        cluster: ClusterId::new(claim.cluster_id)?,
        sender: StoreId::new(claim.sender_id)?,
        member: StoreId::new(claim.member_id)?,
        name: claim.name,
        generation: claim.generation,
    })
}
