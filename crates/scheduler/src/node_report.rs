//! Reports of members and stores about their machines, sent once a second.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::{RegionId, StoreId, Timestamp};
use kiva_raftlog::disk::Space;
use kiva_raftstore::link_probe::MissedProbes;
use kiva_raftstore::placement::FollowerLag;

use crate::upgrade::ClusterNode;

/// State of a node as only the node itself can see it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeReport {
    /// System clock in Unix milliseconds; `None` from an older binary.
    pub wall_ms: Option<u64>,
    /// True for the report of the leader itself, whose clock has its vote already.
    pub is_leader: bool,
    /// Zone of a member, if it has one. That of a store is among its labels.
    pub zone: Option<String>,
    /// Disk on which a write does not finish.
    pub hung_disk: Option<HungDisk>,
    /// Space of its disk, if that is known.
    pub space: Option<Space>,
    /// Nodes of its kind on which followers of its leaders are down or pending.
    pub lags: BTreeMap<StoreId, FollowerLag>,
    /// Nodes of its kind that have left its latest probes unanswered.
    pub missed_probes: MissedProbes,
    /// True while one of its replicas cannot read some data.
    pub is_damaged: bool,
    /// System clock at the start of its process; zero from an older binary.
    pub started_ms: u64,
    /// True until the node has heard that it has caught up after its start.
    pub is_starting: bool,
    /// True during an orderly stop.
    pub is_stopping: bool,
    /// Regions whose peer on this store has known no leader since the previous report.
    pub leaderless: Vec<RegionId>,
    /// Oldest snapshot that was read on this store since the previous report.
    pub oldest_read: Option<Timestamp>,
    /// Highest safe point that a client has sent to this store since then, with `KvGC`.
    pub requested_safe_point: Option<Timestamp>,
}

impl NodeReport {
    /// Returns [`Self::lags`] by node.
    pub fn lagging_nodes(
        &self,
        sender: ClusterNode,
    ) -> impl Iterator<Item = (ClusterNode, FollowerLag)> {
        let of_its_kind = match sender {
            ClusterNode::Store(_) => ClusterNode::Store,
            ClusterNode::Member(_) => ClusterNode::Member,
        };
        self.lags.iter().map(move |(id, lag)| (of_its_kind(*id), *lag))
    }
}

/// Disk on which a write of the Raft log has been waiting for seconds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HungDisk {
    /// Directory of the log.
    pub path: String,
    /// Time for which the write has been waiting.
    pub waited: Duration,
}

impl std::fmt::Display for HungDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a write to {} has been waiting for {} s", self.path, self.waited.as_secs())
    }
}

/// Last report of a node, as the leader judges it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeCondition {
    /// The report.
    pub report: NodeReport,
    /// Time since it arrived.
    pub age: Duration,
    /// Milliseconds by which its clock is ahead of the cluster time, if the two disagree.
    pub clock_skew_ms: Option<i64>,
}
