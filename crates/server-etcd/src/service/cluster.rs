//! `etcdserverpb.Cluster`, on the [member list](kiva_scheduler::members).

use std::convert::Infallible;

use axum::http;
use kiva_base::ClusterVersion;
use kiva_etcd::EtcdError;
use kiva_etcd::pb::*;
use kiva_net::{Identity, IdentityKind};
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::kivapb::{EnrolRequest, MemberAttributes};
use kiva_proto::{kivapb, pdpb};
use kiva_scheduler::members::{Member as ListedMember, Members};
use kiva_scheduler::state::load_members;
use tonic::body::Body;
use tonic::transport::Uri;
use tonic::{Request, Status};
use tower::ServiceExt;
use tower::util::BoxService;

use super::{EtcdService, Served, respond, status};
use crate::limits::PEER_URLS_MAX;

/// Connection to the scheduler within the process.
type SchedulerChannel = BoxService<http::Request<Body>, http::Response<Body>, Infallible>;

#[tonic::async_trait]
impl cluster_server::Cluster for EtcdService {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Served<MemberListResponse> {
        let view = self.as_user(request.metadata()).await?;
        let members = if request.get_ref().linearizable {
            self.members().await?
        } else {
            let known = load_members(&*self.group.place.scheduler.engine().snapshot());
            self.describe(&known.map_err(|error| Status::internal(error.to_string()))?)?
        };
        respond(Ok(MemberListResponse { header: self.header(&view), members }))
    }

    async fn member_add(&self, request: Request<MemberAddRequest>) -> Served<MemberAddResponse> {
        let view = self.as_root(request.metadata()).await?;
        let MemberAddRequest { peer_ur_ls, is_learner } = request.into_inner();
        let (peer_address, peer_urls) = self.free_urls(&peer_ur_ls, 0).await?;
        let learners = self.members().await?.iter().filter(|it| it.is_learner).count();
        if is_learner && self.host.config.learners_max.is_some_and(|max| learners >= max) {
            return respond(Err(EtcdError::TOO_MANY_LEARNERS));
        }
        let name = peer_address.clone();
        let attributes = Some(MemberAttributes { is_learner, peer_urls });
        let id = self
            .enrol(EnrolRequest { name, peer_address, attributes, ..Default::default() })
            .await?;
        if is_learner && !self.group.place.allows_new_format() {
            self.host.groups().set_learner(id, true).await.map_err(status)?;
        }
        let members = self.members().await?;
        let member = members.iter().find(|member| member.id == id).cloned();
        respond(Ok(MemberAddResponse { header: self.header(&view), member, members }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Served<MemberRemoveResponse> {
        let view = self.as_root(request.metadata()).await?;
        let member_id = self.listed_member(request.get_ref().id).await?.id.get();
        // Listed before, because this member may be the one that goes.
        let mut members = self.members().await?;
        members.retain(|member| member.id != member_id);
        let (channel, header) = self.scheduler()?;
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
        let MemberUpdateRequest { id, peer_ur_ls } = request.into_inner();
        let mut member = self.listed_member(id).await?;
        let (address, urls) = self.free_urls(&peer_ur_ls, id).await?;
        // The address also stands in for the name of an announced member, and for the client
        // address of a scheduler that serves no clients.
        for text in [&mut member.name, &mut member.client_address] {
            if *text == member.peer_address {
                text.clone_from(&address);
            }
        }
        member.peer_address = address;
        member.attributes.peer_urls = urls;
        self.update(member).await?;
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
        let shown = self.members().await?.into_iter().find(|it| it.id == id && it.is_learner);
        let mut member = self.listed_member(id).await?;
        let Some(shown) = shown else { return respond(Err(EtcdError::NOT_LEARNER)) };
        if shown.name.is_empty() || !self.is_active(id).await? {
            return respond(Err(EtcdError::LEARNER_BEHIND));
        }
        // The leader gives it the vote once it has caught up.
        member.attributes.is_learner = false;
        self.host.groups().set_learner(id, false).await.map_err(status)?;
        self.update(member).await?;
        respond(Ok(MemberPromoteResponse {
            header: self.header(&view),
            members: self.members().await?,
        }))
    }
}

impl EtcdService {
    /// Connects to the scheduler as this member. Returns the header for its requests, too.
    pub(super) fn scheduler(
        &self,
    ) -> Result<(SchedulerChannel, Option<pdpb::RequestHeader>), Status> {
        let place = &self.group.place;
        let services =
            place.scheduler_services.upgrade().ok_or_else(|| status(EtcdError::STOPPED))?;
        let identity = Identity { name: place.name.as_str().into(), kind: IdentityKind::Node };
        let channel = tower::service_fn(move |mut request: http::Request<Body>| {
            request.extensions_mut().insert(identity.clone());
            (*services).clone().oneshot(request)
        });
        let header =
            pdpb::RequestHeader { cluster_id: place.ident.cluster.get(), ..Default::default() };
        Ok((channel.map_response(|it| it.map(Body::new)).boxed(), Some(header)))
    }

    /// Returns true if a member answers the leader.
    async fn is_active(&self, id: u64) -> Result<bool, Status> {
        let (channel, header) = self.scheduler()?;
        let listed =
            ClusterClient::new(channel).list_members(kivapb::ListMembersRequest { header }).await?;
        let mut listed = listed.into_inner().members.into_iter();
        Ok(listed.any(|it| it.is_heard && it.member.is_some_and(|member| member.id == id)))
    }

    async fn listed(&self) -> Result<Members, Status> {
        self.host.groups().members().await.map_err(status)
    }

    async fn listed_member(&self, id: u64) -> Result<ListedMember, Status> {
        let found = self.listed().await?.present().find(|it| it.id.get() == id).cloned();
        found.ok_or_else(|| status(EtcdError::MEMBER_NOT_FOUND))
    }

    async fn members(&self) -> Result<Vec<Member>, Status> {
        self.member.linearizable_view().await.map_err(status)?;
        self.describe(&self.listed().await?)
    }

    /// Adds the names and client URLs that the members have published.
    fn describe(&self, listed: &Members) -> Result<Vec<Member>, Status> {
        let published = self.member.local_view().and_then(|view| view.members()).map_err(status)?;
        let url = |address: &String| self.group.place.transport.dialer.url(address);
        let describe = |listed: &ListedMember| {
            let id = listed.id.get();
            let mut member = published.iter().find(|it| it.id == id).cloned().unwrap_or_default();
            if !listed.client_address.is_empty() && !self.host.config.is_standalone() {
                member.name = listed.name.clone();
                member.client_ur_ls = vec![url(&listed.client_address)];
            }
            member.is_learner |= listed.attributes.is_learner;
            let urls = [&listed.peer_address]
                .into_iter()
                .chain(listed.attributes.peer_urls.iter().skip(1));
            Member { id, peer_ur_ls: urls.map(url).collect(), ..member }
        };
        Ok(listed.present().map(describe).collect())
    }

    /// Returns the address of the first URL, and the URLs to store, unless another member than
    /// `owner` has one of them.
    async fn free_urls(
        &self,
        urls: &[String],
        owner: u64,
    ) -> Result<(String, Vec<String>), Status> {
        let dialer = &self.group.place.transport.dialer;
        let is_served = |it: &str| it == "http" || (it == "https" && dialer.tls_status().is_some());
        let address = |url: &String| {
            let uri = url.parse::<Uri>().ok().filter(|it| it.port().is_some())?;
            is_served(uri.scheme_str()?).then_some(uri.authority()?.to_string())
        };
        let addresses: Vec<_> = urls.iter().map(address).collect::<Option<_>>().unwrap_or_default();
        let first = addresses.first().filter(|_| urls.len() <= PEER_URLS_MAX);
        let first = first.ok_or_else(|| status(EtcdError::INVALID_URLS))?.clone();
        let mut urls = Vec::from_iter(addresses.iter().map(|address| dialer.url(address)));
        let others = self.describe(&self.listed().await?)?.into_iter().filter(|it| it.id != owner);
        if others.flat_map(|other| other.peer_ur_ls).any(|url| urls.contains(&url)) {
            return Err(status(EtcdError::PEER_URL_EXISTS));
        }
        // The flags of a scheduler decide its addresses.
        urls.retain(|_| self.host.config.is_standalone());
        Ok((first, urls))
    }

    async fn update(&self, member: ListedMember) -> Result<u64, Status> {
        let ListedMember { id, name, peer_address, client_address, attributes, .. } = member;
        let request = EnrolRequest { name, peer_address, client_address, ..Default::default() };
        self.enrol(EnrolRequest {
            member_id: id.get(),
            attributes: Some(attributes.into()),
            ..request
        })
        .await
    }

    async fn enrol(&self, request: EnrolRequest) -> Result<u64, Status> {
        let (channel, header) = self.scheduler()?;
        let request = EnrolRequest { header, binary_version: ClusterVersion::CURRENT.0, ..request };
        let response = ClusterClient::new(channel).enrol(request).await?.into_inner();
        check(response.header).map(|()| response.member_id)
    }
}

fn check(header: Option<pdpb::ResponseHeader>) -> Result<(), Status> {
    header
        .and_then(|it| it.error)
        .map_or(Ok(()), |error| Err(Status::failed_precondition(error.message)))
}
