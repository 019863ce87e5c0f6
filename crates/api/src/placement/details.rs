//! Details of regions, stores and operators for administrators, which other clients do not need.

use std::time::Duration;

use kiva_base::{Peer, RaftTerm, Region, RegionId, RegionLoad};

use super::{RegionInfo, StoreInfo, StoreSettings};

/// Details of a region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionDetail {
    /// Range, epoch, peers and leader.
    pub info: RegionInfo,
    /// Raft term of the leader. Zero if no leader has reported since the start of the scheduler.
    pub term: RaftTerm,
    /// Peers that do not respond to the leader, with the time since their last response.
    pub down: Vec<(Peer, Duration)>,
    /// Peers that are far behind the leader.
    pub pending: Vec<Peer>,
    /// Approximate size in bytes.
    pub size_bytes: u64,
    /// Approximate number of keys.
    pub keys: u64,
    /// Read and write load.
    pub load: RegionLoad,
    /// Running operator, or the last one.
    pub operator: Option<OperatorInfo>,
}

/// Order of listed regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RegionOrder {
    /// Key order.
    Key,
    /// Highest load first, without idle regions.
    Load,
}

/// Health of a store according to its heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StoreHealth {
    /// Sends heartbeats.
    Up,
    /// No heartbeat for a while: receives no new peers.
    Disconnected,
    /// No heartbeat for so long that its peers are replaced.
    Down,
}

/// Details of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreDetail {
    /// Id, address, state and labels.
    pub store: StoreInfo,
    /// Health according to its heartbeats.
    pub health: StoreHealth,
    /// Disk usage; `None` if the store has not reported since the start of the scheduler.
    pub disk: Option<StoreDisk>,
    /// Reason for moving its leaders to other stores; `None` for a healthy store.
    pub late: Option<SlowStoreCause>,
    /// Number of peers.
    pub peers: u64,
    /// Number of leaders.
    pub leaders: u64,
    /// Number of peers that are far behind their leaders.
    pub pending: u64,
    /// Approximate size of its peers in bytes.
    pub size_bytes: u64,
    /// Last reported position up to which its Raft log is synced.
    pub log_position: u64,
    /// Peers with smaller ids have lost part of their Raft log and must not vote. Zero if none has.
    pub lost_below: u64,
    /// Settings of the store.
    pub ways: StoreSettings,
}

/// Cause of high latency on a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SlowStoreCause {
    /// Slow disk: the Raft log waits for it.
    Disk,
    /// Write stall: committed entries wait for the storage engine.
    Engine,
}

/// Disk usage of a store, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreDisk {
    /// Capacity.
    pub capacity: u64,
    /// Free space.
    pub available: u64,
    /// Space used by the store.
    pub used: u64,
}

/// Kind of an operator that can be added manually.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OperatorKind {
    /// Makes the region's peer on the store the leader.
    TransferLeader,
    /// Adds a voter on the store.
    AddPeer,
    /// Removes the peer from the store.
    RemovePeer,
}

/// Status of an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OperatorStatus {
    /// In progress.
    Running,
    /// Finished successfully.
    Success,
    /// Cancelled after its timeout.
    Timeout,
    /// Cancelled, by request or because the region has changed.
    Cancelled,
    /// Replaced by an operator of higher priority.
    Replaced,
}

/// Planned change of a region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperatorInfo {
    /// Region id.
    pub region: RegionId,
    /// Short reason.
    pub description: String,
    /// Current status.
    pub status: OperatorStatus,
    /// Descriptions of its steps.
    pub steps: Vec<String>,
    /// Number of finished steps.
    pub done: usize,
    /// Time since its start.
    pub age: Duration,
}

/// Checksums of one replica at one log index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaDigest {
    /// Region metadata as applied by the replica.
    pub region: Region,
    /// Term and index of the last applied entry.
    pub applied: (RaftTerm, u64),
    /// Checksums of all column families, in a fixed order.
    pub families: Vec<ColumnFamilyDigest>,
}

/// Checksum of a column family within a region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnFamilyDigest {
    /// Name of the column family.
    pub family: String,
    /// Number of pairs.
    pub pairs: u64,
    /// Size of keys and values in bytes.
    pub bytes: u64,
    /// Hash over all pairs in key order.
    pub hash: u64,
}
