//! Messages about the versions of a cluster and its nodes.

use std::time::Duration;

use kiva_base::codec::DecodeError;
use kiva_base::{ClusterVersion, StoreId};
use kiva_proto::kivapb;

use crate::placement::{ClusterNode, NodeVersion, UpgradeAction, UpgradeStatus, VersionReport};

impl ClusterNode {
    /// Encodes the node.
    pub fn encode(self) -> kivapb::NodeName {
        kivapb::NodeName { id: self.id().get(), is_member: matches!(self, Self::Member(_)) }
    }

    /// Decodes a node.
    pub fn decode(node: Option<kivapb::NodeName>) -> Result<Self, DecodeError> {
        let kivapb::NodeName { id, is_member } = node.unwrap_or_default();
        let id = StoreId::new(id).ok_or(DecodeError::Malformed("the id of a node"))?;
        Ok(if is_member { Self::Member(id) } else { Self::Store(id) })
    }
}

impl VersionReport {
    /// Encodes the report.
    pub fn encode(self) -> kivapb::NodeVersions {
        kivapb::NodeVersions { binary: self.binary.0, in_use: self.in_use.0 }
    }

    /// Decodes a report.
    pub fn decode(versions: kivapb::NodeVersions) -> Result<Self, DecodeError> {
        Ok(Self { binary: version(versions.binary)?, in_use: version(versions.in_use)? })
    }
}

impl UpgradeStatus {
    /// Encodes the status, without a header.
    pub fn encode(self) -> kivapb::UpgradeResponse {
        let node = |node: NodeVersion| kivapb::UpgradeNode {
            node: Some(node.node.encode()),
            address: node.address,
            versions: node.report.map(VersionReport::encode),
            is_draining: node.is_draining,
        };
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        kivapb::UpgradeResponse {
            header: None,
            cluster_version: self.cluster_version.0,
            target_version: self.target_version.0,
            is_held: self.is_held,
            finishes_in_ms: self.finishes_in.map(ms),
            nodes: self.nodes.into_iter().map(node).collect(),
        }
    }

    /// Decodes a status.
    pub fn decode(status: kivapb::UpgradeResponse) -> Result<Self, DecodeError> {
        let node = |node: kivapb::UpgradeNode| {
            Ok(NodeVersion {
                node: ClusterNode::decode(node.node)?,
                address: node.address,
                report: node.versions.map(VersionReport::decode).transpose()?,
                is_draining: node.is_draining,
            })
        };
        Ok(Self {
            cluster_version: version(status.cluster_version)?,
            target_version: version(status.target_version)?,
            is_held: status.is_held,
            finishes_in: status.finishes_in_ms.map(Duration::from_millis),
            nodes: status.nodes.into_iter().map(node).collect::<Result<_, DecodeError>>()?,
        })
    }
}

impl UpgradeAction {
    /// Encodes the action.
    pub fn encode(self) -> i32 {
        let action = match self {
            Self::Finish => kivapb::UpgradeChange::Finish,
            Self::Hold => kivapb::UpgradeChange::Hold,
            Self::Resume => kivapb::UpgradeChange::Resume,
        };
        action.into()
    }

    /// Decodes an action.
    pub fn decode(action: i32) -> Result<Self, DecodeError> {
        let mut all = [Self::Finish, Self::Hold, Self::Resume].into_iter();
        all.find(|known| known.encode() == action).ok_or(DecodeError::Malformed("the action"))
    }
}

fn version(number: u32) -> Result<ClusterVersion, DecodeError> {
    ClusterVersion::new(number).ok_or(DecodeError::Malformed("a cluster version"))
}
