//! Calls between members of the scheduler, before and after they form a cluster.

use async_trait::async_trait;
use kiva_api::placement::VersionReport;
use kiva_base::{ClusterId, Moment, StoreId};
use kiva_etcd::backup::directory::DataOrigin;
use kiva_raftstore::meta::StoreIdent;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::wire::WireError;
use kiva_scheduler::{ClusterSettings, JoinRequest, Member};

use crate::port::NodeVerdict;

/// Reasons why a member could not join.
#[derive(Debug, thiserror::Error)]
pub enum EnrolError {
    /// No leader has answered.
    #[error("{0}")]
    Failed(String),
    /// The leader has refused.
    #[error("{0}")]
    Refused(String),
    /// Malformed response.
    #[error("malformed response: {0}")]
    Malformed(#[from] WireError),
}

/// The leader's answer to a joining member.
pub struct Enrolled {
    /// Cluster id.
    pub cluster: ClusterId,
    /// Assigned member id.
    pub member: StoreId,
    /// Cluster settings.
    pub settings: ClusterSettings,
    /// All members.
    pub members: Vec<Member>,
}

/// Answer of an initial member.
#[derive(Clone)]
pub struct Introduction {
    /// Its client address, once it has a cluster.
    pub client_address: Option<String>,
    /// Its [`initial_revision`](super::MemberConfig::initial_revision), unless it is too old.
    pub initial_revision: Option<i64>,
    /// Its [`origin`](super::MemberConfig::origin), unless it is too old.
    pub origin: Option<DataOrigin>,
}

/// Entry of one member in the list of another, which is the sender.
#[derive(Clone, Debug)]
pub struct MemberClaim {
    /// Cluster of the sender.
    pub cluster: ClusterId,
    /// Id of the sender.
    pub sender: StoreId,
    /// Id of the listed member.
    pub member: StoreId,
    /// Name of the listed member.
    pub name: String,
    /// Last generation that it has registered.
    pub generation: u64,
}

/// Answer of a member to a claim about it.
#[derive(Default)]
pub struct ClaimAnswer {
    /// Its claim about the caller, if that is a member of its cluster.
    pub claim: Option<MemberClaim>,
    /// True if its directory is older than claimed.
    pub is_older_copy: bool,
}

/// Connections to the other members. Every call ends in bounded time.
#[async_trait]
pub trait MemberCalls: Send + Sync {
    /// Asks the member at a peer address about itself.
    async fn introduce(&self, address: &str) -> Result<Introduction, EnrolError>;

    /// Sends a claim to the member at a peer address. `None` without an answer.
    async fn check_member(&self, address: &str, claim: MemberClaim) -> Option<ClaimAnswer>;

    /// Asks the leader, through any client address, to add or update a member.
    async fn enrol(
        &self,
        address: &str,
        cluster: Option<ClusterId>,
        request: JoinRequest,
    ) -> Result<Enrolled, EnrolError>;

    /// Reports to the leader, through any client address.
    async fn report(
        &self,
        address: &str,
        sender: StoreIdent,
        versions: VersionReport,
        machine: NodeReport,
    ) -> Option<NodeVerdict>;

    /// Describes what is at an address where no member answers, for the log.
    async fn describe(&self, _address: &str) -> String {
        "does not answer".into()
    }

    /// Warns if the members at `others` may be unable to reach the advertised address `own`.
    async fn check_reachable(&self, _own: &str, _others: &[String]) {}

    /// Returns the reason if no scheduler can ever answer at these addresses.
    async fn permanent_failure(
        &self,
        _addresses: &[String],
        _last_error: &str,
        _now: Moment,
    ) -> Option<String> {
        None
    }
}
