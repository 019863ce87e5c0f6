//! `etcdserverpb.Cluster`. The scheduler keeps the list of members, and the group follows it.

use kiva_etcd::EtcdError;
use kiva_etcd::pb::*;
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::{kivapb, pdpb};
use kiva_scheduler::state::load_members;
use kiva_scheduler::wire::member_to_wire;
use tonic::transport::{Channel, Uri};
use tonic::{Request, Status};

use super::{EtcdService, Served, respond, status};

#[tonic::async_trait]
impl cluster_server::Cluster for EtcdService {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Served<MemberListResponse> {
        let view = self.as_user(request.metadata()).await?;
        let members = if request.get_ref().linearizable {
            self.members().await?
        } else {
            let known = load_members(&*self.group.place.scheduler.engine().snapshot());
            self.describe(
                known
                    .map_err(|error| Status::internal(error.to_string()))?
                    .present()
                    .map(member_to_wire)
                    .collect(),
            )?
        };
        respond(Ok(MemberListResponse { header: self.header(&view), members }))
    }

    async fn member_add(&self, request: Request<MemberAddRequest>) -> Served<MemberAddResponse> {
        let view = self.as_root(request.metadata()).await?;
        let peer_address = self.free_address(&request.get_ref().peer_ur_ls, 0).await?;
        let id = self
            .enrol(kivapb::Member {
                name: peer_address.clone(),
                peer_address,
                ..Default::default()
            })
            .await?;
        self.set_learner(id, request.get_ref().is_learner).await?;
        let members = self.members().await?;
        let member = members.iter().find(|member| member.id == id).cloned();
        respond(Ok(MemberAddResponse { header: self.header(&view), member, members }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Served<MemberRemoveResponse> {
        let view = self.as_root(request.metadata()).await?;
        let member_id = self.listed_member(request.get_ref().id).await?.id;
        // Listed before, because this member may be the one that goes.
        let mut members = self.members().await?;
        members.retain(|member| member.id != member_id);
        let (channel, header) = self.scheduler().await?;
        let removed = ClusterClient::new(channel)
            .remove_member(kivapb::RemoveMemberRequest { header, member_id })
            .await?;
        check(removed.into_inner().header).map_err(|_| status(EtcdError::NOT_ENOUGH_MEMBERS))?;
        respond(Ok(MemberRemoveResponse { header: self.header(&view), members }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Served<MemberUpdateResponse> {
        let view = self.as_root(request.metadata()).await?;
        let member = self.listed_member(request.get_ref().id).await?;
        let peer_address = self.free_address(&request.get_ref().peer_ur_ls, member.id).await?;
        // The address also stands in for the name of an announced member, and for the client
        // address of a scheduler that serves no clients.
        let moved =
            |text: String| if text == member.peer_address { peer_address.clone() } else { text };
        let name = moved(member.name);
        let client_address = moved(member.client_address);
        self.enrol(kivapb::Member { name, client_address, peer_address, ..member }).await?;
        respond(Ok(MemberUpdateResponse {
            header: self.header(&view),
            members: self.members().await?,
        }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Served<MemberPromoteResponse> {
        let view = self.as_root(request.metadata()).await?;
        let id = request.get_ref().id;
        match self.members().await?.iter().find(|member| member.id == id) {
            None => return respond(Err(EtcdError::MEMBER_NOT_FOUND)),
            Some(member) if !member.is_learner => return respond(Err(EtcdError::NOT_LEARNER)),
            Some(member) if member.name.is_empty() => {
                return respond(Err(EtcdError::LEARNER_BEHIND));
            }
            // The leader gives it the vote once it has caught up.
            Some(_) => self.set_learner(id, false).await?,
        }
        respond(Ok(MemberPromoteResponse {
            header: self.header(&view),
            members: self.members().await?,
        }))
    }
}

impl EtcdService {
    /// Connects to the scheduler through this member. Returns the header for its requests, too.
    pub(super) async fn scheduler(&self) -> Result<(Channel, Option<pdpb::RequestHeader>), Status> {
        let place = &self.group.place;
        let channel =
            kiva_server_rpc::grpc::connect(&place.transport.dialer, &place.scheduler_address)
                .await?;
        Ok((
            channel,
            Some(pdpb::RequestHeader {
                cluster_id: place.ident.cluster.get(),
                ..Default::default()
            }),
        ))
    }

    async fn listed(&self) -> Result<Vec<kivapb::Member>, Status> {
        let (channel, header) = self.scheduler().await?;
        let listed =
            ClusterClient::new(channel).list_members(kivapb::ListMembersRequest { header }).await?;
        Ok(listed.into_inner().members.into_iter().filter_map(|it| it.member).collect())
    }

    async fn listed_member(&self, id: u64) -> Result<kivapb::Member, Status> {
        self.listed()
            .await?
            .into_iter()
            .find(|it| it.id == id)
            .ok_or_else(|| status(EtcdError::MEMBER_NOT_FOUND))
    }

    async fn members(&self) -> Result<Vec<Member>, Status> {
        self.member.linearizable_view().await.map_err(status)?;
        self.describe(self.listed().await?)
    }

    /// Adds the names and URLs that the members have published.
    fn describe(&self, listed: Vec<kivapb::Member>) -> Result<Vec<Member>, Status> {
        let published = self.member.local_view().and_then(|view| view.members()).map_err(status)?;
        let url = |address: &str| self.group.place.transport.dialer.url(address);
        let describe = |listed: kivapb::Member| {
            let mut member =
                published.iter().find(|it| it.id == listed.id).cloned().unwrap_or_default();
            if !listed.client_address.is_empty() && !self.host.config.is_standalone() {
                (member.name, member.client_ur_ls) =
                    (listed.name, vec![url(&listed.client_address)]);
            }
            Member { id: listed.id, peer_ur_ls: vec![url(&listed.peer_address)], ..member }
        };
        Ok(listed.into_iter().map(describe).collect())
    }

    /// Returns the address of the first URL, unless another member than `owner` has it.
    async fn free_address(&self, urls: &[String], owner: u64) -> Result<String, Status> {
        let has_tls = self.group.place.transport.dialer.tls_status().is_some();
        let is_served = |scheme: &str| scheme == "http" || (has_tls && scheme == "https");
        let uri = urls
            .first()
            .and_then(|url| url.parse::<Uri>().ok())
            .filter(|it| it.scheme_str().is_some_and(is_served) && it.port().is_some());
        let address = uri
            .and_then(|it| Some(it.authority()?.to_string()))
            .ok_or_else(|| status(EtcdError::INVALID_URLS))?;
        if self.listed().await?.iter().any(|it| it.id != owner && it.peer_address == address) {
            Err(status(EtcdError::PEER_URL_EXISTS))
        } else {
            Ok(address)
        }
    }

    async fn enrol(&self, member: kivapb::Member) -> Result<u64, Status> {
        let kivapb::Member { id: member_id, name, peer_address, client_address, .. } = member;
        let (channel, header) = self.scheduler().await?;
        let request = kivapb::EnrolRequest {
            header,
            member_id,
            name,
            peer_address,
            client_address,
            binary_version: kiva_base::ClusterVersion::CURRENT.0,
        };
        let response = ClusterClient::new(channel).enrol(request).await?.into_inner();
        check(response.header).map(|()| response.member_id)
    }

    async fn set_learner(&self, id: u64, is_learner: bool) -> Result<(), Status> {
        self.host.groups().set_learner(id, is_learner).await.map_err(status)
    }
}

fn check(header: Option<pdpb::ResponseHeader>) -> Result<(), Status> {
    header
        .and_then(|it| it.error)
        .map_or(Ok(()), |error| Err(Status::failed_precondition(error.message)))
}
