//! Backups and log backups, as `kiva ctl backup` has recorded them in etcd's keys.

use kiva_etcd::keys::prefix;
use kiva_etcd::pb::RangeRequest;
use kiva_etcd::pb::range_request::{SortOrder, SortTarget};
use kiva_metrics::MetricsText;
use kiva_scheduler::Scheduler;
use kiva_server_etcd::EtcdHost;
use kiva_status::BackupStatus;
use kiva_status::limits::ROWS_MAX;

const PREFIXES: [&str; 2] = ["/kiva/backups/", "/kiva/backup-logs/"];

#[derive(serde::Deserialize)]
struct LocationRecord {
    #[serde(flatten)]
    status: BackupStatus,
    /// GC barrier at the end of a log.
    barrier: Option<String>,
}

/// Returns the latest records of backups and of logs, as far as this member has them.
pub(crate) fn load(etcd: &EtcdHost, scheduler: &Scheduler) -> Vec<BackupStatus> {
    let read = |path: &'static str| {
        let request = RangeRequest {
            limit: ROWS_MAX as i64,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Mod.into(),
            ..prefix(path)
        };
        etcd.group.get()?.member.local_view().and_then(|view| view.range(&request)).ok()
    };
    let barriers = scheduler.gc_barriers();
    let with_progress = |LocationRecord { status, barrier }| {
        let found = barrier.and_then(|name| barriers.iter().find(|it| it.0.service == name));
        BackupStatus {
            time_ms: found.map_or(status.time_ms, |it| it.0.safe_point.physical_ms()),
            ..status
        }
    };
    let pairs = PREFIXES.into_iter().filter_map(read).flat_map(|found| found.kvs);
    pairs.filter_map(|pair| serde_json::from_slice(&pair.value).ok()).map(with_progress).collect()
}

/// Writes the metrics. They name no location, because any client may read them.
pub(crate) fn write_metrics(etcd: &EtcdHost, scheduler: &Scheduler, out: &mut MetricsText) {
    let (all, now_ms) = (load(etcd, scheduler), scheduler.time_ms());
    let backups = all.iter().filter(|it| it.interval_s.is_none());
    if let Some(age_s) = backups.map(|it| it.age_s(now_ms)).min() {
        out.gauge("kiva_backup_age_seconds", "Age of the last backup.").sample(&[], age_s);
    }
    out.gauge("kiva_backup_logs_stalled", "Log backups that make no progress.")
        .sample(&[], all.iter().filter(|it| it.is_stalled(now_ms)).count());
}
