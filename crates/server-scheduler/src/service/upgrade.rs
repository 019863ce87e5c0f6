//! Calls of `kivapb.Cluster` for rolling upgrades.

use kiva_api::placement::{ClusterNode, UpgradeAction, VersionReport};
use kiva_base::ClusterId;
use kiva_base::codec::DecodeError;
use kiva_proto::kivapb::{
    ChangeUpgradeRequest, ReportVersionRequest, ReportVersionResponse, UpgradeResponse,
};
use kiva_scheduler::wire;
use tonic::Status;

use super::scheduler::SchedulerService;

impl SchedulerService {
    pub(super) fn on_version_report(
        &self,
        request: ReportVersionRequest,
    ) -> Result<ReportVersionResponse, Status> {
        // Only nodes make this call. A client of an earlier cluster shows nothing.
        let named = request.header.as_ref().and_then(|it| ClusterId::new(it.cluster_id));
        if let Some(other) = named.filter(|it| *it != self.scheduler.cluster_id()) {
            self.scheduler.on_foreign_node(other);
        }
        self.check(&request.header)?;
        let machine = wire::node_report_from_wire(&request);
        let node = ClusterNode::decode(request.node).map_err(malformed)?;
        let report = VersionReport::decode(request.versions.unwrap_or_default());
        let (header, verdict) =
            self.respond(self.answers.report_node(node, report.map_err(malformed)?, machine))?;
        let verdict = verdict.unwrap_or_default();
        Ok(ReportVersionResponse {
            header,
            // A refusal has the version too.
            cluster_version: self.scheduler.cluster_version().0,
            ..kiva_control::wire::verdict_to_wire(&verdict)
        })
    }

    pub(super) fn upgrade_response(&self) -> UpgradeResponse {
        UpgradeResponse { header: self.header(), ..self.scheduler.upgrade_status().encode() }
    }

    pub(super) async fn on_upgrade_change(
        &self,
        request: ChangeUpgradeRequest,
    ) -> Result<UpgradeResponse, Status> {
        self.check(&request.header)?;
        let changed = match UpgradeAction::decode(request.change).map_err(malformed)? {
            UpgradeAction::Finish => self.scheduler.finish_upgrade().await,
            UpgradeAction::Hold => self.scheduler.hold_upgrade(true).await,
            UpgradeAction::Resume => self.scheduler.hold_upgrade(false).await,
        };
        let (header, _) = self.respond(changed)?;
        Ok(UpgradeResponse { header, ..self.upgrade_response() })
    }
}

pub(super) fn malformed(error: DecodeError) -> Status {
    Status::invalid_argument(error.to_string())
}
