//! gRPC calls between members of the scheduler, before and after they form a cluster.

use std::collections::BTreeMap;

use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_base::{ClusterId, ClusterVersion, Moment, StoreId};
use kiva_control::member::{
    ClaimAnswer, EnrolError, Enrolled, Introduction, MemberCalls, MemberClaim,
};
use kiva_control::port::NodeVerdict;
use kiva_etcd::backup::directory::DataOrigin;
use kiva_net::Dialer;
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::kivapb::meeting_client::MeetingClient;
use kiva_proto::kivapb::{
    CheckMemberRequest, EnrolRequest, EnrolResponse, IntroduceRequest, ReportVersionRequest,
};
use kiva_proto::pdpb::RequestHeader;
use kiva_raftstore::meta::StoreIdent;
use kiva_scheduler::JoinRequest;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::wire::{self, WireError};
use kiva_server_rpc::endpoint_probe::{EndpointProbe, probe};
use kiva_server_rpc::grpc::connect;
use kiva_server_rpc::reachability::warn_if_unreachable;
use tokio::sync::Mutex;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::service::discovery::{claim_from_wire, claim_to_wire};

/// Description of an address of `--initial-cluster` at which etcd runs.
const IS_ETCD: &str = "is a server of etcd, and the two cannot form one cluster: undo a `member \
    add`. To migrate, start a new cluster with --follow, or stop all members of etcd first";

/// Connections of a member to the others.
pub(super) struct GrpcMemberCalls {
    dialer: Dialer,
    name: String,
    /// `None` in `kiva etcd`, whose members meet on their peer ports, which no probe recognises.
    probe: Option<Mutex<EndpointProbe>>,
    /// Address of the leader, and the connection for reports to it.
    leader: Mutex<Option<(String, Channel)>>,
    /// Connections on which the last claim was answered, by peer address.
    peers: Mutex<BTreeMap<String, Channel>>,
}

impl GrpcMemberCalls {
    pub(super) fn new(dialer: Dialer, name: String, is_standalone: bool) -> Self {
        let probe = (!is_standalone).then(|| EndpointProbe::new(dialer.clone()).into());
        Self { dialer, name, probe, leader: Mutex::default(), peers: Mutex::default() }
    }
}

fn failed(status: Status) -> EnrolError {
    EnrolError::Failed(status.message().into())
}

fn header(cluster: ClusterId) -> RequestHeader {
    RequestHeader { cluster_id: cluster.get(), ..RequestHeader::default() }
}

#[tonic::async_trait]
impl MemberCalls for GrpcMemberCalls {
    async fn introduce(&self, address: &str) -> Result<Introduction, EnrolError> {
        let mut client = MeetingClient::new(connect(&self.dialer, address).await.map_err(failed)?);
        let request = IntroduceRequest { name: self.name.clone() };
        let answer = client.introduce(request).await.map_err(failed)?.into_inner();
        Ok(Introduction {
            client_address: (answer.cluster_id != 0).then_some(answer.client_address),
            initial_revision: answer.initial_revision,
            origin: answer.origin.map(|it| DataOrigin {
                applied_index: it.applied_index,
                cluster: it.cluster_id,
                member: it.member_id,
                removed: it.removed_ids,
                ..DataOrigin::default()
            }),
        })
    }

    async fn check_member(&self, address: &str, claim: MemberClaim) -> Option<ClaimAnswer> {
        let known = self.peers.lock().await.remove(address);
        let channel = match known {
            Some(channel) => channel,
            None => connect(&self.dialer, address).await.ok()?,
        };
        let request = CheckMemberRequest { claim: Some(claim_to_wire(claim)) };
        let answer = MeetingClient::new(channel.clone()).check_member(request).await;
        let answer = match answer {
            Ok(answer) => answer.into_inner(),
            // An older binary knows nothing, and needs no new connection each time.
            Err(status) if status.code() == Code::Unimplemented => Default::default(),
            Err(_) => return None,
        };
        self.peers.lock().await.insert(address.to_owned(), channel);
        let claim = answer.claim.and_then(claim_from_wire);
        Some(ClaimAnswer { claim, is_older_copy: answer.is_older_copy })
    }

    async fn enrol(
        &self,
        address: &str,
        cluster: Option<ClusterId>,
        request: JoinRequest,
    ) -> Result<Enrolled, EnrolError> {
        // etcd would leave the call unanswered for many seconds.
        if cluster.is_none() && self.probe.is_none() && self.describe(address).await == IS_ETCD {
            return Err(EnrolError::Failed(IS_ETCD.into()));
        }
        let request = EnrolRequest {
            header: cluster.map(header),
            member_id: request.id.map_or(0, StoreId::get),
            name: request.name,
            peer_address: request.peer_address,
            client_address: request.client_address,
            attributes: request.attributes.map(Into::into),
            cluster_token: request.cluster_token,
            generation: request.generation,
            binary_version: ClusterVersion::CURRENT.0,
        };
        let mut client = ClusterClient::new(connect(&self.dialer, address).await.map_err(failed)?);
        let answer = client.enrol(request).await.map_err(failed)?.into_inner();
        let EnrolResponse { header, member_id, members, settings } = answer;
        let header = header.unwrap_or_default();
        if let Some(error) = header.error {
            return Err(EnrolError::Refused(error.message));
        }
        let missing = |field| WireError { field, reason: "is missing" };
        Ok(Enrolled {
            cluster: ClusterId::new(header.cluster_id).ok_or(missing("header.cluster_id"))?,
            member: StoreId::new(member_id).ok_or(missing("member_id"))?,
            settings: wire::settings_from_wire(settings.ok_or(missing("settings"))?)?,
            members: members.into_iter().map(wire::member_from_wire).collect::<Result<_, _>>()?,
        })
    }

    async fn report(
        &self,
        address: &str,
        sender: StoreIdent,
        versions: VersionReport,
        machine: NodeReport,
    ) -> Option<NodeVerdict> {
        let log = |status: Status| tracing::debug!(%status, "versions not reported");
        let mut leader = self.leader.lock().await;
        let channel = match leader.take() {
            Some((known, channel)) if known == address => channel,
            _ => connect(&self.dialer, address).await.map_err(log).ok()?,
        };
        *leader = Some((address.to_owned(), channel.clone()));
        let request = ReportVersionRequest {
            header: Some(header(sender.cluster)),
            node: Some(ClusterNode::Member(sender.store).encode()),
            versions: Some(versions.encode()),
            ..wire::node_report_to_wire(machine)
        };
        let answer = ClusterClient::new(channel).report_version(request).await.map_err(log).ok()?;
        Some(kiva_control::wire::verdict_from_wire(answer.into_inner()))
    }

    async fn describe(&self, address: &str) -> String {
        match probe(&self.dialer, address).await.description() {
            found if self.probe.is_none() && found.starts_with("is an etcd server") => {
                IS_ETCD.into()
            }
            found => found.into(),
        }
    }

    async fn check_reachable(&self, own: &str, others: &[String]) {
        warn_if_unreachable(&self.dialer, own, others).await;
    }

    async fn permanent_failure(
        &self,
        addresses: &[String],
        last: &str,
        now: Moment,
    ) -> Option<String> {
        if let Some(probe) = &self.probe {
            return probe.lock().await.permanent_failure(addresses, last, now).await;
        }
        for address in addresses {
            if self.describe(address).await == IS_ETCD {
                return Some(format!("{address} {IS_ETCD}"));
            }
        }
        None
    }
}
