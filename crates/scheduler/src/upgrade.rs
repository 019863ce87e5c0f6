//! State of a rolling upgrade: the cluster version and the binaries of the nodes.
//!
//! Only the [`VersionRecord`] is saved. Reports are valid for seconds, and only in the term in
//! which they arrive: under an older leader a node may have gone back to the old binary unnoticed.
//! So a node that is down keeps an upgrade from finishing, until it returns or is removed.

use std::collections::BTreeMap;
use std::time::Duration;

pub use kiva_api::placement::{
    ClusterNode, NodeVersion, UpgradeAction, UpgradeStatus, VersionReport,
};
use kiva_base::{ClusterVersion, Moment, StoreId};

use crate::limits::VERSION_REPORT_TTL;
use crate::permit::Permits;

/// Saved part of an upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionRecord {
    /// Version of the cluster, which never falls.
    pub version: ClusterVersion,
    /// True if upgrades do not finish by themselves.
    pub is_held: bool,
}

impl VersionRecord {
    /// Record of a new cluster.
    pub const NEW: Self = Self { version: ClusterVersion::CURRENT, is_held: false };
}

/// State of an upgrade in one term of the leader.
#[derive(Clone, Debug)]
pub struct Upgrade {
    record: VersionRecord,
    /// Last report of each node, with its time.
    reports: BTreeMap<ClusterNode, (VersionReport, Moment)>,
    /// Time of the automatic finish, once all nodes have reported the new binary.
    finish_at: Option<Moment>,
}

impl Upgrade {
    /// Creates the state at the start of a term.
    pub fn new(record: VersionRecord) -> Self {
        Self { record, reports: BTreeMap::new(), finish_at: None }
    }

    /// Returns the saved part.
    pub fn record(&self) -> VersionRecord {
        self.record
    }

    /// Applies a saved record. The delay of an automatic finish begins anew.
    pub fn on_saved(&mut self, record: VersionRecord) {
        self.record = record;
        self.finish_at = None;
    }

    /// Notes the report of a running node.
    pub fn on_report(&mut self, node: ClusterNode, report: VersionReport, now: Moment) {
        if report.binary < ClusterVersion::CURRENT {
            self.finish_at = None;
        }
        self.reports.insert(node, (report, now));
    }

    /// Notes that a node runs an older binary than this one, whatever it has reported before.
    pub fn on_old_binary(&mut self, node: ClusterNode) {
        self.reports.remove(&node);
        self.finish_at = None;
    }

    /// Returns the report of a node, unless it is outdated.
    pub fn report(&self, node: ClusterNode, now: Moment) -> Option<VersionReport> {
        let (report, at) = self.reports.get(&node)?;
        (now.since(*at) < VERSION_REPORT_TTL).then_some(*report)
    }

    /// Returns the time since the last report of a store. The oldest binaries send none.
    pub fn report_age(&self, store: StoreId, now: Moment) -> Option<Duration> {
        self.reports.get(&ClusterNode::Store(store)).map(|(_, at)| now.since(*at))
    }

    /// Plans the automatic finish, unless it is planned or held; all nodes must run the new binary.
    /// Returns true if it is due.
    pub fn plan_finish(&mut self, delay: Duration, now: Moment) -> bool {
        !self.record.is_held && *self.finish_at.get_or_insert(now + delay) <= now
    }

    /// Describes the upgrade of a cluster with these nodes and their addresses.
    pub fn status(
        &self,
        nodes: impl Iterator<Item = (ClusterNode, String)>,
        permits: &Permits,
        now: Moment,
    ) -> UpgradeStatus {
        let describe = |(node, address)| NodeVersion {
            node,
            address,
            report: self.report(node, now),
            is_draining: permits.is_draining(node),
        };
        UpgradeStatus {
            cluster_version: self.record.version,
            target_version: ClusterVersion::CURRENT,
            is_held: self.record.is_held,
            finishes_in: self.finish_at.map(|at| at.since(now)),
            nodes: nodes.map(describe).collect(),
        }
    }
}
