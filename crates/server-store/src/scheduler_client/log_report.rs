//! Reports of a store's Raft log, by which the scheduler detects a loss: see
//! [`kiva_scheduler::log_loss`].

use kiva_base::{ClusterVersion, StoreId};
use kiva_proto::kivapb::ReportLogRequest;
use kiva_raftlog::Position;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_scheduler::wire;

use super::error::{check_header, rpc_error};
use super::{SchedulerClientError, SchedulerConnection};

/// Answer of the scheduler to a log report.
pub(crate) struct LogVerdict {
    /// Peers of this store that may have lost votes and acknowledged entries.
    pub(crate) lost_peers: LostPeers,
    /// Id that the log has to save; zero for none.
    pub(crate) log_id: u64,
    /// Version of the cluster, unless the scheduler is too old to have one.
    pub(crate) cluster_version: Option<ClusterVersion>,
}

impl SchedulerConnection {
    /// Reports the position at which the store's log ends. A store that starts from an existing
    /// directory adds the id that it has found in the log.
    pub(crate) async fn report_log(
        &mut self,
        store: StoreId,
        position: Position,
        found_id: Option<u64>,
    ) -> Result<LogVerdict, SchedulerClientError> {
        let request = ReportLogRequest {
            header: self.header(),
            store_id: store.get(),
            position: position.0,
            is_start: found_id.is_some(),
            binary_version: ClusterVersion::CURRENT.0,
            log_id: found_id,
        };
        let response = self.cluster_service.report_log(request).await;
        let response = response.map_err(rpc_error("ReportLog"))?.into_inner();
        check_header("ReportLog", &response.header)?;
        Ok(LogVerdict {
            lost_peers: wire::lost_peers_from_wire(response.lost_below, &response.intact),
            log_id: response.log_id,
            cluster_version: ClusterVersion::new(response.cluster_version),
        })
    }
}
