//! Part of a member in upgrades: it saves the cluster version in its directory and reports its own
//! versions, together with its clock and disk. The leader also finishes an upgrade that is due.

use std::sync::Arc;
use std::time::Duration;

use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_base::{Clock, ClusterVersion};
use kiva_engine::Engine;
use kiva_net::Dialer;
use kiva_raftstore::meta::{StoreIdent, raise_cluster_version};
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::state::load_version;
use kiva_server_rpc::limits::VERSION_REPORT_INTERVAL;
use kiva_server_rpc::monitor::MachineMonitor;
use kiva_server_rpc::runtime::blocking;
use tokio::time::sleep;

use super::SchedulerStartError;
use super::grpc::VersionReporter;
use super::member_port::MemberPort;

/// Background work of a member for upgrades.
pub(super) struct UpgradeTask {
    pub(super) ident: StoreIdent,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) dialer: Dialer,
    pub(super) machine: Arc<MachineMonitor>,
    /// Time from the last new binary to the automatic finish.
    pub(super) delay: Duration,
}

impl UpgradeTask {
    /// Runs until the cluster version cannot be read or saved, or is too new for this binary.
    pub(super) async fn run(&self, port: &MemberPort) {
        let node = ClusterNode::Member(self.ident.store);
        let mut reporter = VersionReporter::new(self.dialer.clone(), self.ident.cluster, node);
        let mut in_use = ClusterVersion::OLDEST;
        let mut leads = port.scheduler();
        loop {
            in_use = match self.save_version(in_use).await {
                Ok(version) => version,
                Err(error) => {
                    return tracing::error!(%error, "cannot follow the cluster version: stopping");
                }
            };
            let report = VersionReport { binary: ClusterVersion::CURRENT, in_use };
            let machine = self.machine.report();
            let sent = self.machine.clock.now();
            let own = leads.borrow_and_update().clone();
            if let Some(scheduler) = &own {
                // Both fail only if the member is losing its leadership.
                let _ = scheduler.on_version_report(node, report);
                let machine = NodeReport { is_leader: true, ..machine.clone() };
                let time_ms = scheduler.on_node_report(node, machine);
                self.machine.clock.on_cluster_time(time_ms.unwrap_or(0), sent);
                let _ = scheduler.finish_upgrade_after(self.delay).await;
            }
            let reporting = async {
                if own.is_none()
                    && let Some(leader) = port.other_members().first()
                {
                    match reporter.report(leader, report, machine).await {
                        Ok(time_ms) => self.machine.clock.on_cluster_time(time_ms, sent),
                        Err(status) => tracing::debug!(%status, "versions not reported"),
                    }
                }
                sleep(VERSION_REPORT_INTERVAL).await;
            };
            // A new leader may need this clock before its first timestamp.
            tokio::select! {
                () = reporting => {}
                Ok(()) = leads.changed() => {}
            }
        }
    }

    /// Saves the version of the applied records if it is above `saved`, and returns the newer one.
    async fn save_version(
        &self,
        saved: ClusterVersion,
    ) -> Result<ClusterVersion, SchedulerStartError> {
        let version = load_version(&*self.engine.snapshot())?.version;
        if version <= saved {
            return Ok(saved);
        }
        let engine = self.engine.clone();
        Ok(blocking(move || raise_cluster_version(&*engine, version)).await?)
    }
}
