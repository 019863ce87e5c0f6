//! The report of a node, which travels with its versions.

use std::time::Duration;

use kiva_base::{RegionId, Timestamp};
use kiva_proto::kivapb::ReportVersionRequest;

use crate::limits::{DISK_PATH_MAX, LEADERLESS_REPORTED_MAX, ZONE_NAME_MAX};
use crate::node_report::{HungDisk, NodeReport};

/// Returns a request with the fields of the report.
pub fn node_report_to_wire(report: NodeReport) -> ReportVersionRequest {
    let (hung_disk, waited) = report.hung_disk.map(|it| (it.path, it.waited)).unwrap_or_default();
    let leaderless = report.leaderless.iter().take(LEADERLESS_REPORTED_MAX);
    ReportVersionRequest {
        wall_ms: report.wall_ms.unwrap_or(0),
        zone: report.zone.unwrap_or_default(),
        hung_disk,
        hung_ms: u64::try_from(waited.as_millis()).unwrap_or(u64::MAX),
        leaderless_regions: leaderless.map(|region| region.get()).collect(),
        oldest_read_ts: report.oldest_read.map(|ts| ts.0),
        requested_safe_point: report.requested_safe_point.map(|ts| ts.0),
        ..ReportVersionRequest::default()
    }
}

/// Returns the report in a request, cut to its limits.
pub fn node_report_from_wire(request: &ReportVersionRequest) -> NodeReport {
    let leaderless = request.leaderless_regions.iter().take(LEADERLESS_REPORTED_MAX);
    NodeReport {
        wall_ms: Some(request.wall_ms).filter(|wall_ms| *wall_ms != 0),
        is_leader: false,
        zone: (!request.zone.is_empty())
            .then(|| request.zone.chars().take(ZONE_NAME_MAX).collect()),
        hung_disk: (request.hung_ms != 0).then(|| HungDisk {
            path: request.hung_disk.chars().take(DISK_PATH_MAX).collect(),
            waited: Duration::from_millis(request.hung_ms),
        }),
        leaderless: leaderless.copied().filter_map(RegionId::new).collect(),
        oldest_read: request.oldest_read_ts.map(Timestamp),
        requested_safe_point: request.requested_safe_point.map(Timestamp),
    }
}
