//! Messages about permits to stop.

use std::time::Duration;

use kiva_base::codec::DecodeError;
use kiva_proto::kivapb::{ChangePermitsRequest, ChangePermitsResponse, NodeName};

use crate::placement::{ClusterNode, PermitAnswer, StopTarget};

impl StopTarget {
    /// Encodes the request for permits that last for `time`, without a header.
    pub fn encode(self, time: Duration, requester: u64) -> ChangePermitsRequest {
        // Zero would return the permits.
        let duration_ms = u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        let mut request = ChangePermitsRequest { duration_ms, requester, ..Default::default() };
        match self {
            Self::Nodes(nodes) => request.nodes = encode_nodes(nodes),
            Self::StoreAt(address) => request.store_address = address,
            Self::MemberNamed(name) => request.member_name = name,
            Self::Zone(zone) => request.zone = zone,
        }
        request
    }

    /// Decodes the target of a request.
    pub fn decode(request: ChangePermitsRequest) -> Result<Self, DecodeError> {
        let ChangePermitsRequest { nodes, store_address, member_name, zone, .. } = request;
        match [nodes.is_empty(), store_address.is_empty(), member_name.is_empty(), zone.is_empty()]
        {
            [false, true, true, true] => decode_nodes(nodes).map(Self::Nodes),
            [true, false, true, true] => Ok(Self::StoreAt(store_address)),
            [true, true, false, true] => Ok(Self::MemberNamed(member_name)),
            [true, true, true, false] => Ok(Self::Zone(zone)),
            _ => Err(DecodeError::Malformed("the nodes to stop")),
        }
    }
}

impl PermitAnswer {
    /// Encodes the answer, without a header.
    pub fn encode(self) -> ChangePermitsResponse {
        ChangePermitsResponse {
            header: None,
            nodes: encode_nodes(self.nodes),
            obstacle: self.obstacle,
            changed: encode_nodes(self.changed),
            leaders: self.leaders,
            warnings: self.warnings,
        }
    }

    /// Decodes an answer.
    pub fn decode(answer: ChangePermitsResponse) -> Result<Self, DecodeError> {
        Ok(Self {
            nodes: decode_nodes(answer.nodes)?,
            obstacle: answer.obstacle,
            changed: decode_nodes(answer.changed)?,
            leaders: answer.leaders,
            warnings: answer.warnings,
        })
    }
}

fn encode_nodes(nodes: Vec<ClusterNode>) -> Vec<NodeName> {
    nodes.into_iter().map(ClusterNode::encode).collect()
}

fn decode_nodes(nodes: Vec<NodeName>) -> Result<Vec<ClusterNode>, DecodeError> {
    nodes.into_iter().map(|node| ClusterNode::decode(Some(node))).collect()
}
