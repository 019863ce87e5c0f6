//! Knowledge of the leading scheduler, as input of the diagnosis.

use kiva_base::{EncodedKey, KeyRange, RegionLoad};

use crate::document::{BarrierSummary, MemberSummary, OperatorSummary, StoreSummary};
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
    /// Label of the largest failure domain, if placement has one.
    pub location_label: Option<String>,
    /// All regions in key order.
    pub regions: Vec<RegionFacts>,
    /// All running operators.
    pub operators: Vec<OperatorSummary>,
    /// Finished operators, the latest first.
    pub finished_operators: Vec<OperatorSummary>,
    /// GC barriers.
    pub gc_barriers: Vec<BarrierSummary>,
    /// True while a restore is unfinished.
    pub is_restoring: bool,
    /// True while the cluster version is below that of the leader's binary.
    pub is_upgrading: bool,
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
    /// Number of voters that the placement rules ask for.
    pub voters_wanted: usize,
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
    /// False if it does not respond to the leader, or has lost its log.
    pub is_working: bool,
}

/// Returns a boundary of a region as users wrote it, escaped and shortened.
pub(crate) fn boundary_text(stored: &bytes::Bytes) -> String {
    // Raw keys are stored as they are, and then hardly ever look like an encoded key.
    let key = EncodedKey(stored.clone()).decode().map_or_else(|_| stored.clone(), |key| key.0);
    let shown = key.get(..KEY_SIZE_MAX).unwrap_or(&key).escape_ascii();
    format!("{shown}{}", if key.len() > KEY_SIZE_MAX { "…" } else { "" })
}
