//! Validation of heartbeats against the known regions.
//!
//! An outdated heartbeat is normal, and is rejected. A current one that violates an invariant is
//! caused by a bug in a store: it is accepted, because the leader is the source of truth, and
//! logged as an error.

use kiva_base::{Peer, RegionId};

use super::RegionHeartbeat;

/// Violated invariant between a heartbeat and the known regions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Inconsistency {
    /// Every membership change raises the configuration version.
    #[error("the peers of region {region} have changed without a change of conf_ver {conf_ver}")]
    PeersChanged {
        /// Region of the heartbeat.
        region: RegionId,
        /// Configuration version of both.
        conf_ver: u64,
    },
    /// A simple membership change affects one peer. More are valid if versions were skipped.
    #[error("{peers} peers of region {region} have changed at once with conf_ver {conf_ver}")]
    SeveralPeersChanged {
        /// Region of the heartbeat.
        region: RegionId,
        /// Number of added, removed and changed peers.
        peers: usize,
        /// Configuration version of the heartbeat.
        conf_ver: u64,
    },
    /// Of two overlapping regions, the later one has the higher version.
    #[error("regions {region} and {other} overlap at version {version}")]
    Overlap {
        /// Region of the heartbeat.
        region: RegionId,
        /// Known region.
        other: RegionId,
        /// Version of both.
        version: u64,
    },
}

/// Checks a heartbeat against the `known` state of the region and the other regions in its range.
pub(super) fn find_inconsistency<'a>(
    report: &RegionHeartbeat,
    known: Option<&RegionHeartbeat>,
    overlapped: impl IntoIterator<Item = &'a RegionHeartbeat>,
) -> Option<Inconsistency> {
    let region = report.region.id;
    let same = |other: &&RegionHeartbeat| {
        other.region.id != region && other.region.epoch.version == report.region.epoch.version
    };
    if let Some(other) = overlapped.into_iter().find(same) {
        let version = other.region.epoch.version;
        let other = other.region.id;
        return Some(Inconsistency::Overlap { region, other, version });
    }
    let known = known?;
    let conf_ver = report.region.epoch.conf_ver;
    let peers = changed_peers(&known.region.peers, &report.region.peers);
    match conf_ver - known.region.epoch.conf_ver {
        0 if peers > 0 => Some(Inconsistency::PeersChanged { region, conf_ver }),
        // Half of a joint change may not be visible in the peers.
        1 if peers > 1 && !known.is_joint && !report.is_joint => {
            Some(Inconsistency::SeveralPeersChanged { region, peers, conf_ver })
        }
        _ => None,
    }
}

/// Counts the peers that were added, removed, or changed their role.
fn changed_peers(old: &[Peer], new: &[Peer]) -> usize {
    let changed = new.iter().filter(|peer| !old.contains(peer)).count();
    let gone = old.iter().filter(|peer| !new.iter().any(|other| other.id == peer.id)).count();
    changed + gone
}
