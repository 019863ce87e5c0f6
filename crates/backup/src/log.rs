//! Log backup: a segment with all changes for each interval, so that any moment can be restored.
//!
//! The location is the only state. After a crash the log continues at the end of its last segment,
//! where a GC barrier has kept the versions. An interval without changes extends the empty segment
//! before it, so a quiet cluster does not fill the location.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kiva_base::Timestamp;

use crate::copy::CopyOrder;
use crate::error::BackupError;
use crate::job::BackupJob;
use crate::manifest::{BackupKind, BackupManifest, BackupSummary, segment_name};
use crate::metadata::ExportedSettings;
use crate::raw_log::RawCopy;
use crate::record::CommitWindow;
use crate::scope::{BackupScope, ScopeKinds};

/// Running log backup.
pub struct LogBackup<'a> {
    job: &'a BackupJob<'a>,
    scope: BackupScope,
    series: String,
    /// Name of a backup of the series, whose presence shows that the location is still there.
    base: String,
    hold: Duration,
    checkpoint: Timestamp,
    /// Last segment, if it has no changes.
    empty: Option<CommitWindow>,
    /// Settings that this process has copied last.
    settings: Option<ExportedSettings>,
    raw_interval: Option<Duration>,
    raw: RawCopy,
}

impl BackupJob<'_> {
    /// Continues the log of the latest backup's keys, or begins it at that backup. `hold` is the
    /// time for which versions are kept after the last segment, while the log does not run.
    /// The status page expects a segment every `interval`. Raw keys need a `raw_interval`.
    pub async fn start_log(
        &self,
        hold: Duration,
        interval: Duration,
        raw_interval: Option<Duration>,
    ) -> Result<LogBackup<'_>, BackupError> {
        let catalog = self.location.catalog().await?;
        let latest = self.latest_base(&catalog).await?;
        let BackupManifest { summary, scope, .. } = latest;
        let checkpoint = catalog.log_end(&summary.series).unwrap_or(Timestamp(summary.timestamp));
        if raw_interval.is_some() && scope.kinds == ScopeKinds::Txn {
            return Err(BackupError::Refused("the backup was created without raw keys".into()));
        }
        if raw_interval.is_none() && !self.has_versions(&scope) {
            return Err(BackupError::NoVersions);
        }
        if raw_interval.is_none() && summary.has_unversioned_keys {
            self.progress.note("the log leaves out raw keys: --raw-interval includes them");
        }
        if self.has_versions(&scope) {
            self.check_base(&summary).await?;
        }
        self.register(&summary.series, checkpoint, Some(interval.as_secs())).await;
        Ok(LogBackup {
            job: self,
            scope,
            base: summary.name(),
            series: summary.series,
            hold,
            checkpoint,
            empty: None,
            settings: None,
            raw_interval,
            raw: RawCopy::default(),
        })
    }
}

impl LogBackup<'_> {
    /// Returns the timestamp up to which all changes are in the location.
    pub fn checkpoint(&self) -> Timestamp {
        self.checkpoint
    }

    /// Makes all further segments copy the raw keys, if the log has them.
    pub fn prepare_to_end(&mut self) {
        self.raw_interval = self.raw_interval.and(Some(Duration::ZERO));
    }

    /// Leaves a gap up to the latest backup, for changes that the cluster no longer has. Returns
    /// false if no backup is later than the checkpoint.
    pub async fn skip_to_backup(&mut self) -> Result<bool, BackupError> {
        let catalog = self.job.location.catalog().await?;
        let latest = catalog.backups.iter().rfind(|backup| backup.series == self.series);
        match latest.map(|backup| Timestamp(backup.timestamp)) {
            Some(ts) if ts > self.checkpoint => {
                (self.checkpoint, self.empty, self.settings) = (ts, None, None)
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Fails unless the location has a backup of the series. The base may have expired.
    async fn check_location(&mut self) -> Result<(), BackupError> {
        let location = self.job.location;
        if !location.has_manifest(&self.base).await? {
            let backups = location.catalog().await?.backups;
            let latest = backups.iter().rfind(|backup| backup.series == self.series);
            self.base =
                latest.ok_or_else(|| BackupError::LocationGone(location.to_string()))?.name();
        }
        Ok(())
    }

    /// Writes a segment with the changes up to now. May be called again after an error.
    pub fn advance(&mut self) -> LocalBoxFuture<'_, Result<BackupSummary, BackupError>> {
        Box::pin(async move {
            let job = self.job;
            let [_, barrier, _] = job.barrier_names(&self.series);
            // Renews the barrier also while the location is unavailable.
            job.set_barrier(&barrier, self.checkpoint, self.hold).await?;
            self.check_location().await?;
            let is_due = self.raw_interval.is_some_and(|it| self.raw.is_due(it, job.clock().now()));
            let snapshot =
                if is_due { Some(job.retry(|| job.client().raw_snapshot()).await?) } else { None };
            let until = job.timestamp().await?;
            let settings = job.read_settings(&self.scope).await?;
            let changed = settings.as_ref().filter(|_| settings != self.settings);
            // Settings hold for their whole segment, so it must not reach further back.
            self.empty.take_if(|_| changed.is_some());
            let after = self.empty.map_or(self.checkpoint, |empty| empty.after);
            let window = CommitWindow { after, until };
            if window.until <= self.checkpoint {
                return Err(BackupError::Future(self.checkpoint));
            }
            let kind = BackupKind::Log;
            let scope = &self.scope;
            let order = CopyOrder {
                kind,
                scope,
                window,
                unchanged_until: self.checkpoint,
                raw: None,
                checkpoint: None,
            };
            let folder = segment_name(&self.series, window);
            let mut raw = None;
            if let Some(snapshot) = &snapshot {
                raw = Some(job.copy_raw(snapshot, &self.raw, scope, &folder).await?);
            }
            let (raw, raw_data) = raw.unzip();
            let mut manifest = job.with_versions(self.checkpoint, job.copy(&order)).await?;
            manifest.data.extend(raw_data.unwrap_or_default());
            manifest.summary.raw_timestamp = snapshot.map(|it| it.timestamp().0);
            manifest.update_summary();
            if let Some(settings) = changed {
                job.copy_metadata(settings, &mut manifest).await?;
            }
            let is_empty = manifest.data.is_empty() && changed.is_none();
            job.location.commit(&manifest).await?;
            // The barrier must not pass changes that went into the folder below a mount point.
            self.check_location().await?;
            self.checkpoint = until;
            self.settings = settings;
            if let Some(raw) = raw {
                self.raw = raw;
            }
            let replaced = std::mem::replace(&mut self.empty, is_empty.then_some(window));
            job.set_barrier(&barrier, self.checkpoint, self.hold).await?;
            if let Some(replaced) = replaced {
                job.location.delete(&segment_name(&self.series, replaced)).await?;
            }
            Ok(manifest.summary)
        })
    }
}
