//! Versions of a cluster and its nodes during a rolling upgrade.

use std::fmt;
use std::time::Duration;

use kiva_base::{ClusterVersion, StoreId};

/// Process of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ClusterNode {
    /// Member of the scheduler.
    Member(StoreId),
    /// Store.
    Store(StoreId),
}

impl ClusterNode {
    /// Returns "member" or "store".
    pub fn kind(self) -> &'static str {
        match self {
            Self::Member(_) => "member",
            Self::Store(_) => "store",
        }
    }

    /// Returns the id, which is unique among the nodes of its kind.
    pub fn id(self) -> StoreId {
        match self {
            Self::Member(id) | Self::Store(id) => id,
        }
    }
}

impl fmt::Display for ClusterNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), self.id())
    }
}

/// Versions that a running node reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionReport {
    /// Newest cluster version that its binary supports.
    pub binary: ClusterVersion,
    /// Cluster version that it has saved and uses.
    pub in_use: ClusterVersion,
}

/// State of one node in an upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeVersion {
    /// Kind and id.
    pub node: ClusterNode,
    /// Address for clients.
    pub address: String,
    /// Recent report; `None` if the node is down, or its binary is too old to report.
    pub report: Option<VersionReport>,
    /// True for a node whose leaders are moved away before a restart.
    pub is_draining: bool,
}

/// State of a cluster in an upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeStatus {
    /// Version of the cluster.
    pub cluster_version: ClusterVersion,
    /// Version after the upgrade: that of the binary of the scheduler's leader.
    pub target_version: ClusterVersion,
    /// True if the upgrade does not finish by itself.
    pub is_held: bool,
    /// Time until the upgrade finishes by itself; `None` unless that is planned.
    pub finishes_in: Option<Duration>,
    /// Members, then stores, without removed ones.
    pub nodes: Vec<NodeVersion>,
}

impl UpgradeStatus {
    /// Returns the nodes that are not known to run the new binary.
    pub fn outdated(&self) -> impl Iterator<Item = &NodeVersion> {
        let is_new = |report: VersionReport| report.binary >= self.target_version;
        self.nodes.iter().filter(move |node| !node.report.is_some_and(is_new))
    }
}

/// Command of an administrator for an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum UpgradeAction {
    /// Raises the cluster version, even if the upgrade is held. There is no way back afterwards.
    Finish,
    /// Keeps upgrades from finishing by themselves.
    Hold,
    /// Ends the hold.
    Resume,
}
