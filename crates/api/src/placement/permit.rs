//! Requests for permits to stop nodes.

use std::fmt;

use super::ClusterNode;

/// Nodes that are to stop together.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopTarget {
    /// These nodes.
    Nodes(Vec<ClusterNode>),
    /// The store that runs at this address.
    StoreAt(String),
    /// The member with this name.
    MemberNamed(String),
    /// All stores and members in this zone.
    Zone(String),
}

impl fmt::Display for StopTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes(nodes) => {
                f.write_str(&Vec::from_iter(nodes.iter().map(ToString::to_string)).join(", "))
            }
            Self::StoreAt(address) => write!(f, "the store at {address}"),
            Self::MemberNamed(name) => write!(f, "member {name}"),
            Self::Zone(zone) => write!(f, "zone {zone}"),
        }
    }
}

/// Decision of the scheduler about all nodes of a request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct PermitAnswer {
    /// The nodes.
    pub nodes: Vec<ClusterNode>,
    /// Reason for a refusal, which changes nothing.
    pub obstacle: Option<String>,
    /// Those of the nodes that have got or lost their permits by this request.
    pub changed: Vec<ClusterNode>,
    /// Number of leaders that have yet to leave the nodes.
    pub leaders: u64,
    /// Effects of the stop that waiting would not avoid, and doubts about the nodes of a zone.
    pub warnings: Vec<String>,
}
