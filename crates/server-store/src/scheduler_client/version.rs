//! Reports of a store's versions and its machine. The answers have the cluster version, the cluster
//! time, and the state of a drain.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_base::{Clock, ClusterVersion, RegionId, StoreId};
use kiva_kv::Executor;
use kiva_proto::kivapb::{ReportVersionRequest, ReportVersionResponse};
use kiva_raftstore::meta::raise_cluster_version;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::wire::node_report_to_wire;
use kiva_server_rpc::limits::VERSION_REPORT_INTERVAL;
use kiva_server_rpc::monitor::{MachineMonitor, Monitor};
use kiva_server_rpc::runtime::{Shutdown, blocking};
use tokio::time::sleep;

use super::{SchedulerClientError, SchedulerConnection, check_header, rpc_error};

/// State of the task that reports the versions of a store.
pub(crate) struct VersionTask {
    pub(crate) scheduler: SchedulerConnection,
    pub(crate) store: StoreId,
    /// Holder of the version in use.
    pub(crate) executor: Executor,
    /// True while the scheduler drains this store.
    pub(crate) is_draining: Arc<AtomicBool>,
    pub(crate) machine: Arc<MachineMonitor>,
    /// Regions that had no leader at the last report.
    pub(crate) leaderless: BTreeSet<RegionId>,
}

impl VersionTask {
    /// Makes the store unready during a drain, and publishes what it reports.
    pub(crate) fn register(&self, monitor: &Monitor) {
        let is_draining = self.is_draining.clone();
        monitor.add_readiness("drain", move || {
            if is_draining.load(Ordering::Relaxed) {
                Err("the store is drained for a restart".into())
            } else {
                Ok(())
            }
        });
        let executor = self.executor.clone();
        monitor.add_metrics(move |out| {
            out.gauge("kiva_cluster_version", "Cluster version in use, and that of the binary.")
                .sample(&[("type", "in_use")], u64::from(executor.cluster_version().0))
                .sample(&[("type", "binary")], u64::from(ClusterVersion::CURRENT.0));
            out.gauge("kiva_peers_without_leader", "Peers of this store that wait for a leader.")
                .sample(&[], executor.router().leaderless_regions().len());
        });
    }

    /// Reports until `shutdown`.
    pub(crate) async fn run(mut self, mut shutdown: Shutdown) {
        while !shutdown.is_requested() {
            let answer = tokio::select! {
                biased;
                () = shutdown.requested() => return,
                answer = self.report() => answer,
            };
            // An older leader lacks the call, and knows of no drain.
            let answer =
                answer.inspect_err(|error| tracing::debug!(%error, "versions not reported"));
            self.on_answer(answer.unwrap_or_default()).await;
            tokio::select! {
                () = shutdown.requested() => {}
                () = sleep(VERSION_REPORT_INTERVAL) => {}
            }
        }
    }

    async fn report(&mut self) -> Result<ReportVersionResponse, SchedulerClientError> {
        let binary = ClusterVersion::CURRENT;
        let in_use = self.executor.cluster_version();
        // An election that is over within a second is not worth a report.
        let regions = BTreeSet::from_iter(self.executor.router().leaderless_regions());
        let leaderless = regions.intersection(&self.leaderless).copied().collect();
        self.leaderless = regions;
        let sent = self.machine.clock.now();
        let request = ReportVersionRequest {
            header: self.scheduler.header(),
            node: Some(ClusterNode::Store(self.store).encode()),
            versions: Some(VersionReport { binary, in_use }.encode()),
            ..node_report_to_wire(NodeReport { leaderless, ..self.machine.report() })
        };
        let response = self.scheduler.cluster_service.report_version(request).await;
        let response = response.map_err(rpc_error("ReportVersion"))?.into_inner();
        check_header("ReportVersion", &response.header)?;
        self.machine.clock.on_cluster_time(response.time_ms, sent);
        Ok(response)
    }

    async fn on_answer(&self, answer: ReportVersionResponse) {
        match (self.is_draining.swap(answer.is_draining, Ordering::Relaxed), answer.is_draining) {
            (false, true) => tracing::info!("draining: leaders move to other stores"),
            (true, false) => tracing::info!("the drain has ended"),
            _ => {}
        }
        let version = ClusterVersion(answer.cluster_version);
        if version <= self.executor.cluster_version() {
            return;
        }
        // The version is durable before anything is written that needs it.
        let engine = self.executor.router().engine().clone();
        match blocking(move || raise_cluster_version(&*engine, version)).await {
            Ok(version) => {
                self.executor.raise_cluster_version(version);
                tracing::info!(%version, "raised the cluster version");
            }
            Err(error) => tracing::warn!(%error, "cannot save the cluster version"),
        }
    }
}
