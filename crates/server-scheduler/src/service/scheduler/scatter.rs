//! Scattering of regions that clients request.

use kiva_base::RegionId;
use tokio::time::timeout;

use super::SchedulerService;
use crate::limits::SCATTER_WAIT_MAX;

/// Starts to scatter regions over the stores, and returns the percentage of regions for which it
/// has started.
///
/// Clients ask right after a split, and not again. So this first waits until the regions have
/// reported a leader and a majority that is up to date.
pub(super) async fn start(service: &SchedulerService, ids: &[u64], group: &str) -> u64 {
    let regions: Vec<_> = ids.iter().copied().filter_map(RegionId::new).collect();
    let is_ready = |id: &RegionId| {
        let report = service.scheduler.region_by_id(id.get()).ok().flatten();
        report.is_some_and(|it| it.is_reported() && 2 * it.pending.len() < it.region.peers.len())
    };
    let mut reports = service.leader_streams.reports();
    let all_ready = async {
        for region in &regions {
            while !is_ready(region) && reports.changed().await.is_ok() {}
        }
    };
    let _ = timeout(SCATTER_WAIT_MAX, all_ready).await;
    let group = group.to_owned();
    let started = service.blocking(move |it| it.scatter(&regions, &group)).await;
    let percentage = (started.len() * 100).checked_div(ids.len()).unwrap_or(100);
    let instructions = started.into_iter().filter_map(|(_, instruction)| instruction);
    for instruction in instructions {
        service.send_instruction(instruction);
    }
    percentage as u64
}
