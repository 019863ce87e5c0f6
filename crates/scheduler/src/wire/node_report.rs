//! The report of a node, which travels with its versions.

use std::time::Duration;

use kiva_base::{RegionId, StoreId, Timestamp};
use kiva_proto::kivapb::{self, ReportVersionRequest};
use kiva_raftlog::disk::Space;
use kiva_raftstore::placement::FollowerLag;

use crate::limits::{DISK_PATH_MAX, LAGS_REPORTED_MAX, LEADERLESS_REPORTED_MAX, ZONE_NAME_MAX};
use crate::node_report::{HungDisk, NodeReport};

/// Returns a request with the fields of the report.
pub fn node_report_to_wire(report: NodeReport) -> ReportVersionRequest {
    let (hung_disk, waited) = report.hung_disk.map(|it| (it.path, it.waited)).unwrap_or_default();
    let leaderless = report.leaderless.iter().take(LEADERLESS_REPORTED_MAX);
    let lag = |(id, FollowerLag { entries, is_down }): (StoreId, _)| kivapb::FollowerLag {
        node_id: id.get(),
        entries,
        is_down,
    };
    ReportVersionRequest {
        wall_ms: report.wall_ms.unwrap_or(0),
        zone: report.zone.unwrap_or_default(),
        hung_disk,
        hung_ms: u64::try_from(waited.as_millis()).unwrap_or(u64::MAX),
        leaderless_regions: leaderless.map(|region| region.get()).collect(),
        oldest_read_ts: report.oldest_read.map(|ts| ts.0),
        requested_safe_point: report.requested_safe_point.map(|ts| ts.0),
        disk_bytes: report.space.map_or(0, |it| it.total),
        free_bytes: report.space.map_or(0, |it| it.free),
        lags: report.lags.into_iter().map(lag).collect(),
        missed_probes: report.missed_probes.iter().map(|(id, count)| (id.get(), *count)).collect(),
        is_damaged: report.is_damaged,
        started_ms: report.started_ms,
        is_starting: report.is_starting,
        is_stopping: report.is_stopping,
        ..ReportVersionRequest::default()
    }
}

/// Returns the report in a request, cut to its limits.
pub fn node_report_from_wire(request: &ReportVersionRequest) -> NodeReport {
    let leaderless = request.leaderless_regions.iter().take(LEADERLESS_REPORTED_MAX);
    let missed = request.missed_probes.iter().take(LAGS_REPORTED_MAX);
    let lag = |it: &kivapb::FollowerLag| {
        Some((StoreId::new(it.node_id)?, FollowerLag { entries: it.entries, is_down: it.is_down }))
    };
    NodeReport {
        wall_ms: Some(request.wall_ms).filter(|wall_ms| *wall_ms != 0),
        is_leader: false,
        zone: (!request.zone.is_empty())
            .then(|| request.zone.chars().take(ZONE_NAME_MAX).collect()),
        hung_disk: (request.hung_ms != 0).then(|| HungDisk {
            path: request.hung_disk.chars().take(DISK_PATH_MAX).collect(),
            waited: Duration::from_millis(request.hung_ms),
        }),
        space: Some(Space { total: request.disk_bytes, free: request.free_bytes })
            .filter(|it| it.total > 0),
        lags: request.lags.iter().take(LAGS_REPORTED_MAX).filter_map(lag).collect(),
        missed_probes: missed.filter_map(|(id, it)| Some((StoreId::new(*id)?, *it))).collect(),
        is_damaged: request.is_damaged,
        started_ms: request.started_ms,
        is_starting: request.is_starting,
        is_stopping: request.is_stopping,
        leaderless: leaderless.copied().filter_map(RegionId::new).collect(),
        oldest_read: request.oldest_read_ts.map(Timestamp),
        requested_safe_point: request.requested_safe_point.map(Timestamp),
    }
}
