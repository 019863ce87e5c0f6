//! Permits to stop. Their holders lead nothing, get no new peers, and count as stopped already.
//!
//! ```text
//!   granted ──── the node restarts ────▶ back ──── it has caught up ────▶ ended
//!      └──────────── expired, returned, or the node is removed ──────────────┘
//! ```
//!
//! Only grant and end are saved. Each leader sees for itself that a holder is back, because its
//! reports come from another process than at the grant.

use std::collections::{BTreeMap, BTreeSet};

use crate::node_report::NodeReport;
use crate::upgrade::ClusterNode;

/// Permit of one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Permit {
    /// Cluster time at which its last requester has got it, in Unix milliseconds.
    pub granted_ms: u64,
    /// The same of its expiry.
    pub expires_ms: u64,
    /// [Start](NodeReport::started_ms) of the holder's process at the grant; zero if unknown.
    pub started_ms: u64,
    /// Number of the last procedure that has got it; zero if that has none.
    pub requester: u64,
    /// True if others have got it too, so that none may undo that.
    pub is_shared: bool,
}

/// Reason for the end of a permit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PermitEnd {
    /// The holder has restarted and caught up.
    CaughtUp,
    /// Its time is over.
    Expired,
    /// An administrator has given it back.
    Returned,
    /// The holder has left the cluster.
    Removed,
}

/// New permits, and the ends of others.
pub type PermitPatch = BTreeMap<ClusterNode, Result<Permit, PermitEnd>>;

/// All permits of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Permits {
    held: BTreeMap<ClusterNode, Permit>,
    /// Holders that have restarted.
    back: BTreeSet<ClusterNode>,
    /// Number of changes in this term.
    revision: u64,
}

impl Permits {
    /// Returns the permits by their holders.
    pub fn held(&self) -> &BTreeMap<ClusterNode, Permit> {
        &self.held
    }

    /// Returns a number that each saved change raises.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns true if a node has a permit, and has not restarted yet.
    pub fn is_draining(&self, node: ClusterNode) -> bool {
        self.held.contains_key(&node) && !self.back.contains(&node)
    }

    /// Applies saved changes.
    pub fn apply(&mut self, patch: PermitPatch) {
        self.revision += 1;
        for (node, change) in patch {
            self.back.remove(&node);
            match change {
                Ok(permit) => self.held.insert(node, permit),
                Err(_) => self.held.remove(&node),
            };
        }
    }

    /// Notes the start of a node.
    pub fn on_start(&mut self, node: ClusterNode) {
        if self.held.contains_key(&node) {
            self.back.insert(node);
        }
    }

    /// Notes the report of a node, which arrives at a cluster time.
    pub fn on_report(&mut self, node: ClusterNode, report: &NodeReport, time_ms: u64) {
        let Some(permit) = self.held.get(&node) else { return };
        let is_other = match permit.started_ms {
            // A node that was silent at the grant may just have been cut off.
            0 => report.is_starting,
            started_ms => report.started_ms != started_ms,
        };
        // One that had restarted just before the grant has yet to use the permit.
        let uptime_ms = report.wall_ms.map_or(0, |it| it.saturating_sub(report.started_ms));
        let is_younger = uptime_ms <= time_ms.saturating_sub(permit.granted_ms);
        // Older binaries do not tell their start.
        if is_other && (is_younger || report.started_ms == 0) {
            self.back.insert(node);
        }
    }
}
