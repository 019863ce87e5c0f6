//! gRPC calls between members of the scheduler, before and after they form a cluster.

use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_base::{ClusterId, ClusterVersion, StoreId};
use kiva_net::Dialer;
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::kivapb::meeting_client::MeetingClient;
use kiva_proto::kivapb::{EnrolRequest, EnrolResponse, IntroduceRequest, ReportVersionRequest};
use kiva_proto::pdpb::RequestHeader;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::wire::{self, WireError};
use kiva_scheduler::{ClusterSettings, Member};
use kiva_server_rpc::grpc::connect;
use tonic::Status;
use tonic::transport::Channel;

use super::bootstrap::MemberConfig;

/// Reasons why a member could not join.
#[derive(Debug, thiserror::Error)]
pub(super) enum EnrolError {
    /// No leader has answered.
    #[error("{}", .0.message())]
    Failed(#[from] Status),
    /// The leader has refused.
    #[error("{0}")]
    Refused(String),
    /// Malformed response.
    #[error("malformed response: {0}")]
    Malformed(#[from] WireError),
}

/// Identity that the leader has assigned, with the settings of the cluster.
pub(super) struct Enrolled {
    pub(super) cluster: ClusterId,
    pub(super) member: StoreId,
    pub(super) settings: ClusterSettings,
    /// All members of the scheduler.
    pub(super) members: Vec<Member>,
}

/// Asks the member at a peer address for its client address; `None` when it has no cluster yet.
pub(super) async fn introduce(
    member_config: &MemberConfig,
    address: &str,
) -> Result<Option<String>, Status> {
    let mut client = MeetingClient::new(connect(&member_config.dialer, address).await?);
    let request = IntroduceRequest { name: member_config.name.clone() };
    let answer = client.introduce(request).await?.into_inner();
    Ok((answer.cluster_id != 0).then_some(answer.client_address))
}

/// Asks a scheduler to add this member, or to update the addresses of a `known` one.
pub(super) async fn enrol(
    member_config: &MemberConfig,
    known: Option<(ClusterId, StoreId)>,
    address: &str,
) -> Result<Enrolled, EnrolError> {
    let header = known.map(|(cluster, _)| RequestHeader {
        cluster_id: cluster.get(),
        ..RequestHeader::default()
    });
    let request = EnrolRequest {
        header,
        member_id: known.map_or(0, |(_, member)| member.get()),
        name: member_config.name.clone(),
        peer_address: member_config.peer_address.clone(),
        client_address: member_config.client_address.clone(),
        binary_version: ClusterVersion::CURRENT.0,
    };
    let mut client = ClusterClient::new(connect(&member_config.dialer, address).await?);
    let answer = client.enrol(request).await?.into_inner();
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

/// Sender of a member's version reports. Keeps its connection while the leader stays the same.
pub(super) struct VersionReporter {
    dialer: Dialer,
    cluster: ClusterId,
    node: ClusterNode,
    /// Address of the leader, and the connection to it.
    leader: Option<(String, Channel)>,
}

impl VersionReporter {
    pub(super) fn new(dialer: Dialer, cluster: ClusterId, node: ClusterNode) -> Self {
        Self { dialer, cluster, node, leader: None }
    }

    /// Sends a report to the leader at this client address. Returns the cluster time, or 0.
    pub(super) async fn report(
        &mut self,
        address: &str,
        report: VersionReport,
        machine: NodeReport,
    ) -> Result<u64, Status> {
        let channel = match self.leader.take() {
            Some((known, channel)) if known == address => channel,
            _ => connect(&self.dialer, address).await?,
        };
        self.leader = Some((address.to_owned(), channel.clone()));
        let request = ReportVersionRequest {
            header: Some(RequestHeader { cluster_id: self.cluster.get(), ..Default::default() }),
            node: Some(self.node.encode()),
            versions: Some(report.encode()),
            ..wire::node_report_to_wire(machine)
        };
        Ok(ClusterClient::new(channel).report_version(request).await?.get_ref().time_ms)
    }
}
