//! Backups and log backups, as `kiva ctl backup` has recorded them.

use kiva_metrics::MetricsText;
use kiva_scheduler::Scheduler;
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

/// Returns the latest records of backups and of logs.
pub(crate) fn load(scheduler: &Scheduler) -> Vec<BackupStatus> {
    let barriers = scheduler.gc_barriers();
    let with_progress = |LocationRecord { status, barrier }| {
        let found = barrier.and_then(|name| barriers.iter().find(|it| it.0.service == name));
        BackupStatus {
            time_ms: found.map_or(status.time_ms, |it| it.0.safe_point.physical_ms()),
            ..status
        }
    };
    let records = scheduler.tool_records();
    let latest = |prefix: &str| {
        let found = records.iter().filter(|(key, _)| key.starts_with(prefix.as_bytes()));
        let found = found.filter_map(|(_, value)| serde_json::from_slice(value).ok());
        let mut found = Vec::from_iter(found.map(with_progress));
        found.sort_by_key(|it| it.time_ms);
        found.into_iter().rev().take(ROWS_MAX)
    };
    PREFIXES.into_iter().flat_map(latest).collect()
}

/// Writes the metrics. They name no location, because any client may read them.
pub(crate) fn write_metrics(scheduler: &Scheduler, out: &mut MetricsText) {
    let all = load(scheduler);
    let now_ms = scheduler.time_ms();
    let backups = all.iter().filter(|it| it.interval_s.is_none());
    if let Some(age_s) = backups.map(|it| it.age_s(now_ms)).min() {
        out.gauge("kiva_backup_age_seconds", "Age of the last backup.").sample(&[], age_s);
    }
    let help = "Age of the last backup in each location, by the hash of its name.";
    let mut ages = out.gauge("kiva_backup_location_age_seconds", help);
    for (key, record) in scheduler.tool_records() {
        if let Some(hash) = key.strip_prefix(PREFIXES[0].as_bytes())
            && let Ok(backup) = serde_json::from_slice::<BackupStatus>(&record)
        {
            ages.sample(&[("location", &String::from_utf8_lossy(hash))], backup.age_s(now_ms));
        }
    }
    out.gauge("kiva_backup_logs_stalled", "Log backups that make no progress.")
        .sample(&[], all.iter().filter(|it| it.is_stalled(now_ms)).count());
}
