//! Knowledge of the leading scheduler, as input of the diagnosis.

use std::collections::BTreeSet;

use kiva_base::{EncodedKey, KeyRange, RegionLoad};

use crate::document::{
    BackupStatus, BarrierSummary, EventSummary, GcSummary, MemberSummary, NodeStanding,
    OperatorSummary, StoreSummary,
};
use crate::limits::KEY_SIZE_MAX;

/// State of a cluster, not yet judged.
#[derive(Clone, Debug, Default)]
pub struct ClusterFacts {
    /// Id of the cluster.
    pub cluster_id: u64,
    /// Current time in Unix milliseconds.
    pub time_ms: u64,
    /// Members of the scheduler.
    pub members: Vec<MemberSummary>,
    /// Stores, without tombstones and without their activity.
    pub stores: Vec<StoreSummary>,
    /// Ids of the silent stores that may be running: nothing shows that their process has ended.
    pub unreachable_stores: Vec<u64>,
    /// Clocks and disks of the members and stores that report.
    pub machines: Vec<MachineFacts>,
    /// Nodes that probe their links, and report.
    pub probing_nodes: BTreeSet<(NodeKind, u64)>,
    /// Links whose latest probe had no answer.
    pub failing_links: Vec<LinkFacts>,
    /// Latest events, the last first.
    pub events: Vec<EventSummary>,
    /// Labels of the failure domains, the outermost first.
    pub location_labels: Vec<String>,
    /// All regions in key order.
    pub regions: Vec<RegionFacts>,
    /// Descriptions of the placement rules and settings that the stores cannot satisfy.
    pub unsatisfiable_rules: Vec<String>,
    /// All running operators.
    pub operators: Vec<OperatorSummary>,
    /// Finished operators, the latest first.
    pub finished_operators: Vec<OperatorSummary>,
    /// Backups and log backups.
    pub backups: Vec<BackupStatus>,
    /// Garbage collection.
    pub gc: GcSummary,
    /// GC barriers.
    pub gc_barriers: Vec<BarrierSummary>,
    /// True while a restore is unfinished.
    pub is_restoring: bool,
    /// True while the cluster version is below that of the leader's binary.
    pub is_upgrading: bool,
}

impl ClusterFacts {
    /// Returns the name of a node in messages.
    pub(crate) fn name(&self, kind: NodeKind, node: u64) -> String {
        match (kind, self.members.get(node as usize)) {
            (NodeKind::Member, Some(member)) => format!("member {}", member.name),
            _ => format!("store {node}"),
        }
    }

    pub(crate) fn standing(&self, kind: NodeKind, node: u64) -> Option<&NodeStanding> {
        match kind {
            NodeKind::Member => self.members.get(node as usize).map(|it| &it.standing),
            NodeKind::Store => self.stores.iter().find(|it| it.id == node).map(|it| &it.standing),
        }
    }
}

/// Kind of a node, which tells what its number is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeKind {
    /// Member, by its position in [`ClusterFacts::members`].
    Member,
    /// Store, by its id.
    Store,
}

/// Link on which a node has missed a probe.
#[derive(Clone, Copy, Debug)]
pub struct LinkFacts {
    /// Kind of both nodes.
    pub kind: NodeKind,
    /// Node that probes.
    pub from: u64,
    /// Node that has not answered.
    pub to: u64,
    /// True if that has lasted for seconds.
    pub is_broken: bool,
}

/// Clock and disk of a member or a store.
#[derive(Clone, Debug, Default)]
pub struct MachineFacts {
    /// Name in messages, such as "store 3".
    pub node: String,
    /// True for the leader of the scheduler.
    pub is_leader: bool,
    /// Milliseconds by which its clock is ahead of the cluster's, if the two disagree.
    pub clock_skew_ms: Option<i64>,
    /// Seconds for which it gets no leaders back, after repeated failures.
    pub leader_backoff_s: Option<u64>,
    /// Description of the write that waits, if its disk hangs.
    pub hung_disk: Option<String>,
}

impl MachineFacts {
    /// Returns the name in messages of the scheduler member with this name.
    pub fn member_node(name: &str) -> String {
        format!("scheduler member {name}")
    }
}

/// Region as its leader last reported it.
#[derive(Clone, Debug)]
pub struct RegionFacts {
    /// Id.
    pub id: u64,
    /// Range of stored keys.
    pub range: KeyRange,
    /// Store of the leader.
    pub leader_store: Option<u64>,
    /// Peers that vote.
    pub voters: Vec<VoterFacts>,
    /// Learner that may be in a joint configuration by now, because the leader was told so.
    pub promoted: Option<VoterFacts>,
    /// Stores of the voter that leaves and of the one that arrives, from then on.
    pub swapped_stores: Option<[u64; 2]>,
    /// Number of voters that the placement rules ask for.
    pub voters_wanted: usize,
    /// True if it has fewer, and a store could take another.
    pub awaits_voter: bool,
    /// Approximate size in bytes.
    pub size_bytes: u64,
    /// Load per second.
    pub load: RegionLoad,
}

/// Voter of a region.
#[derive(Clone, Copy, Debug)]
pub struct VoterFacts {
    /// Id of its store.
    pub store: u64,
    /// False if it does not respond to the leader, has lost its log, or its disk hangs.
    pub is_working: bool,
    /// True if it lags, needs a snapshot or a repair, or its store restarts.
    pub is_behind: bool,
    /// True if its store reports that it knows no leader. That is newer than the region's report,
    /// which only a leader can renew.
    pub is_leaderless: bool,
}

impl VoterFacts {
    /// Returns true if it is part of a majority as long as its store is live.
    pub(crate) fn can_vote(&self) -> bool {
        self.is_working && !self.is_leaderless
    }
}

/// Returns a boundary of a region as users wrote it, escaped and shortened.
pub(crate) fn boundary_text(stored: &bytes::Bytes) -> String {
    // Raw keys are stored as they are, and then hardly ever look like an encoded key.
    let key = EncodedKey(stored.clone()).decode().map_or_else(|_| stored.clone(), |key| key.0);
    let shown = key.get(..KEY_SIZE_MAX).unwrap_or(&key).escape_ascii();
    format!("{shown}{}", if key.len() > KEY_SIZE_MAX { "…" } else { "" })
}
