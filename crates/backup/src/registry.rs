//! Records of backups and logs in their cluster, for its status page and its alerts.
//!
//! The scheduler keeps two global settings per location. That of a log is written when the log
//! starts: its GC barrier tells how far it has come since.

use kiva_base::Timestamp;
use serde::{Deserialize, Serialize};

use crate::error::BackupError;
use crate::job::BackupJob;
use crate::manifest::to_json;

/// Paths of the settings.
pub(crate) const BACKUPS: &str = "/kiva/backups";
pub(crate) const LOGS: &str = "/kiva/backup-logs";

/// Last backup into a location, or the log there.
#[derive(Serialize, Deserialize)]
pub(crate) struct LocationRecord {
    location: String,
    pub(crate) series: String,
    time_ms: u64,
    /// Name of a log's GC barrier.
    barrier: Option<String>,
    /// Pause between a log's copies.
    interval_s: Option<u64>,
}

impl BackupJob<'_> {
    /// Records a backup, or with `interval_s` a log. Both are good without their record.
    pub(crate) async fn register(&self, series: &str, at: Timestamp, interval_s: Option<u64>) {
        let [_, barrier, _] = self.barrier_names(series);
        let record = LocationRecord {
            location: self.location.to_string(),
            series: series.to_owned(),
            time_ms: at.physical_ms(),
            barrier: interval_s.map(|_| barrier),
            interval_s,
        };
        let path = if interval_s.is_some() { LOGS } else { BACKUPS };
        if let Err(error) = self.set_record(path, Some(&record)).await {
            self.progress.note(&format!("the status page will not show this backup: {error}"));
        }
    }

    /// Returns a record of this location; `None` also if the cluster cannot tell.
    pub(crate) async fn record(&self, path: &str) -> Option<LocationRecord> {
        let stored = self.client().scheduler().global_config(path, &self.location_hash()).await;
        serde_json::from_slice(&stored.ok()??).ok()
    }

    /// Returns true if the cluster has a record of this location.
    pub(crate) async fn has_record(&self, path: &str) -> Result<bool, BackupError> {
        let scheduler = self.client().scheduler();
        let name = self.location_hash();
        Ok(self.retry(|| scheduler.global_config(path, &name)).await?.is_some())
    }

    pub(crate) async fn set_record(
        &self,
        path: &str,
        record: Option<&LocationRecord>,
    ) -> Result<(), BackupError> {
        let value = record.map(|record| to_json(record).into());
        Ok(self.client().scheduler().set_global_config(path, &self.location_hash(), value).await?)
    }
}
