//! Stores, regions and scheduler members, as every client needs them.

use kiva_base::{ClusterId, Peer, Region, StoreId};

/// Store as known to the scheduler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreInfo {
    /// Store id.
    pub id: StoreId,
    /// Client address, as `host:port` or a URL.
    pub address: String,
    /// Lifecycle state.
    pub state: StoreStatus,
    /// Version of the software.
    pub version: String,
    /// Address of the status pages; empty if unknown.
    pub status_address: String,
    /// Labels, such as a zone.
    pub labels: Vec<(String, String)>,
}

/// Lifecycle state of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StoreStatus {
    /// In service.
    Up,
    /// Being decommissioned, but still in service.
    Offline,
    /// Removed permanently.
    Tombstone,
}

/// Region as known to the scheduler. Its range is in boundary form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionInfo {
    /// Range, epoch and peers.
    pub region: Region,
    /// Leader; `None` if unknown.
    pub leader: Option<Peer>,
}

/// Members of the scheduler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberList {
    /// Cluster id.
    pub cluster: ClusterId,
    /// All members.
    pub members: Vec<MemberInfo>,
    /// Id of the leader; `None` if there is none.
    pub leader: Option<u64>,
}

/// Member of the scheduler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    /// Member id.
    pub id: u64,
    /// Member name.
    pub name: String,
    /// Addresses for clients.
    pub client_urls: Vec<String>,
    /// Addresses for other members.
    pub peer_urls: Vec<String>,
}

/// Member of the scheduler as seen by the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberDetail {
    /// Member id.
    pub id: u64,
    /// Member name.
    pub name: String,
    /// Address for other members.
    pub peer_address: String,
    /// Address for clients; empty until the member has joined.
    pub client_address: String,
    /// True for the leader.
    pub is_leader: bool,
    /// True if the member responds.
    pub is_heard: bool,
    /// True for voters. A new member becomes one after it has caught up.
    pub is_voter: bool,
}
