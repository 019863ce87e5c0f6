//! Full and incremental backups.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kiva_base::Timestamp;
use kiva_client::{ApiVersion, RawError, RawSnapshot, RawSnapshotError};

use crate::catalog::BackupCatalog;
use crate::copy::CopyOrder;
use crate::error::BackupError;
use crate::job::BackupJob;
use crate::limits::SNAPSHOT_ATTEMPTS;
use crate::manifest::{BackupKind, BackupManifest, BackupSummary};
use crate::range_changes::{INEXACT_WARNING, inexact_ranges};
use crate::record::CommitWindow;
use crate::registry::{BACKUPS, LOGS};
use crate::restore::unfinished_restore;
use crate::scope::{BackupScope, ScopeKinds};
use crate::time::backup_name;

/// Request for a backup.
#[derive(Debug, Clone)]
pub struct BackupRequest {
    /// Full or incremental.
    pub base: BackupBase,
    /// Moment of the transactional keys; `None` for now.
    pub at: Option<Timestamp>,
    /// Time after the backup for which its versions are kept, so that an incremental backup or a
    /// log can build on it. Replaces the hold of the previous backup.
    pub hold: Duration,
    /// True if raw keys are read without a snapshot: each page as of its scan.
    pub skips_raw_snapshot: bool,
    /// True if an interrupted backup is completed, as of its own moment, if that is possible.
    pub resumes: bool,
}

/// Starting point of a backup.
#[derive(Debug, Clone)]
pub enum BackupBase {
    /// Full backup of these keys.
    Full(BackupScope),
    /// Incremental backup on the latest one of the location, with its scope.
    Latest,
}

impl BackupJob<'_> {
    /// Creates a backup. After an error or a crash there is none, and its files expire in a day.
    pub fn create<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<BackupSummary, BackupError>> {
        Box::pin(async move {
            for _ in 1..SNAPSHOT_ATTEMPTS {
                match self.create_once(request).await {
                    Err(lost @ BackupError::SnapshotLost(_)) => self.progress.retry(&lost),
                    created => return created,
                }
            }
            self.create_once(request).await
        })
    }

    async fn create_once(&self, request: &BackupRequest) -> Result<BackupSummary, BackupError> {
        // A cluster that cannot tell, such as one in an upgrade, still needs its backups.
        if let Ok(Some(restore)) = unfinished_restore(self.client()).await {
            return Err(BackupError::Unfinished(restore.to_string()));
        }
        let catalog = self.location.catalog().await?;
        let (kind, scope, after) = match &request.base {
            BackupBase::Full(scope) => (BackupKind::Full, scope.clone(), Timestamp::ZERO),
            BackupBase::Latest => {
                let BackupManifest { summary, scope, .. } = self.latest_base(&catalog).await?;
                if !self.has_versions(&scope) {
                    return Err(BackupError::NoVersions);
                }
                self.check_base(&summary).await?;
                (BackupKind::Incremental, scope, Timestamp(summary.timestamp))
            }
        };
        let is_journaled = self.has_versions(&scope) && self.has_journal().await?;
        if is_journaled && kind == BackupKind::Full {
            self.await_end_of_gap().await?;
        }
        let series = self.series(&scope);
        self.warn_of_location(&catalog, &series).await;
        let skips_snapshot = scope.kinds == ScopeKinds::Txn || request.skips_raw_snapshot;
        let fits = |it: &BackupSummary| {
            (it.kind, &it.series, it.after) == (kind, &series, after.0)
                && request.at.is_none_or(|at| at.0 == it.timestamp)
                && (skips_snapshot || it.raw_timestamp.is_some())
        };
        let mut checkpoint = None;
        if request.resumes && !catalog.incomplete.is_empty() {
            checkpoint = self.find_checkpoint(&catalog, fits).await?;
            self.progress.note(&match &checkpoint {
                Some(found) => format!("resuming {}", found.summary.name()),
                None => "no interrupted backup can be resumed: creating a new one".to_owned(),
            });
        }
        let raw = if skips_snapshot || checkpoint.is_some() {
            None
        } else {
            self.retry(|| self.raw_snapshot()).await?
        };
        let now = match &raw {
            Some(raw) => raw.timestamp(),
            None => self.timestamp().await?,
        };
        let resumed = checkpoint.as_ref().map(|it| Timestamp(it.summary.timestamp));
        let until = resumed.or(request.at).unwrap_or(now);
        if until > now {
            return Err(BackupError::Future(until));
        }
        if catalog.has_backup_at(until) {
            return Err(BackupError::Exists(backup_name(until)));
        }
        if kind == BackupKind::Incremental && until <= after {
            return Err(BackupError::TooEarly { at: until, backup: backup_name(after) });
        }
        let window = CommitWindow { after, until };
        let order =
            CopyOrder { kind, scope: &scope, window, unchanged_until: after, raw, checkpoint };
        let oldest = if kind == BackupKind::Full { until } else { after };
        // The outer barrier lasts until the hold is set. The end of the inner one proves that no
        // version was collected during the copy.
        let complete = async {
            // Boxed, because each enclosing future would have copies of it on the stack.
            let copy = Box::pin(self.copy_with_metadata(&order));
            let copied = self.with_versions(oldest, copy).await;
            // A folder that takes no more files is most likely full.
            let is_full =
                self.location.is_folder() && matches!(copied, Err(BackupError::Storage { .. }));
            if is_full || matches!(copied, Err(BackupError::SnapshotLost(_))) {
                // Files that stay behind expire like those of a killed backup.
                let _ = self.location.delete(&backup_name(until)).await;
            }
            let mut manifest = copied?;
            manifest.summary.is_journaled = is_journaled;
            let manifest = self.commit(manifest).await?;
            if !inexact_ranges([&manifest], until).is_empty() {
                self.progress.note(INEXACT_WARNING);
            }
            let [hold, ..] = self.barrier_names(&manifest.summary.series);
            let ttl = if self.has_versions(&scope) { request.hold } else { Duration::ZERO };
            self.set_barrier(&hold, until, ttl).await?;
            self.end_checkpoints(&manifest.summary).await?;
            self.register(&series, until, None).await;
            Ok(manifest.summary)
        };
        self.with_versions(until, complete).await
    }

    async fn copy_with_metadata(
        &self,
        order: &CopyOrder<'_>,
    ) -> Result<BackupManifest, BackupError> {
        // Read first, so that they are close to the moment of the keys.
        let settings = self.read_settings(order.scope).await?;
        let mut manifest = self.copy(order).await?;
        if let Some(settings) = &settings {
            self.copy_metadata(settings, &mut manifest).await?;
        }
        Ok(manifest)
    }

    /// Writes the manifest, unless the location has lost files meanwhile.
    async fn commit(&self, manifest: BackupManifest) -> Result<BackupManifest, BackupError> {
        let has_base = match manifest.summary.base() {
            Some(base) => self.location.has_manifest(&base).await?,
            None => true,
        };
        if !has_base || !self.has_files(&manifest).await? {
            return Err(BackupError::LocationGone(self.location.to_string()));
        }
        self.location.commit(&manifest).await.map(|()| manifest)
    }

    /// Warns if the location is probably not the one that was meant.
    async fn warn_of_location(&self, catalog: &BackupCatalog, series: &str) {
        let location = self.location;
        if catalog.backups.is_empty() {
            if self.record(BACKUPS).await.is_some() {
                self.progress
                    .note(&format!("the earlier backups in {location} are gone: is it mounted?"));
            }
        } else if catalog.backups.iter().all(|backup| backup.series != series) {
            self.progress.note(&format!(
                "{location} has backups of other keys, of another cluster or with another \
                 encryption key: this one begins the series {series}, so commands may need --series"
            ));
        }
    }

    /// Takes a snapshot of the raw keys; `None` if a store is too old for that.
    async fn raw_snapshot(&self) -> Result<Option<RawSnapshot>, RawSnapshotError> {
        match self.client().raw_snapshot().await {
            // With TLS, a store refuses the calls that it does not know.
            Err(RawSnapshotError::Raw(RawError::Unserved(_) | RawError::Refused(_))) => Ok(None),
            taken => taken.map(Some),
        }
    }

    /// Returns the latest backup, if changes of this cluster can build on it.
    pub(crate) async fn latest_base(
        &self,
        catalog: &BackupCatalog,
    ) -> Result<BackupManifest, BackupError> {
        let latest = catalog.latest_until(Timestamp::MAX, Some(self.cluster_id))?;
        catalog.chain(latest)?;
        let manifest = self.location.manifest(&latest.name()).await?;
        if manifest.summary.series != self.series(&manifest.scope) {
            return Err(BackupError::OtherCluster(latest.name()));
        }
        Ok(manifest)
    }

    pub(crate) fn has_versions(&self, scope: &BackupScope) -> bool {
        scope.kinds != ScopeKinds::Raw && self.api_version != ApiVersion::V1Ttl
    }

    /// Lets garbage collection proceed: removes the barriers that backups and logs in the location
    /// have left, and the log from the status page. Needs no key, and none of the files.
    pub async fn release(&self) -> Result<(), BackupError> {
        let catalog = self.location.catalog().await?;
        let backup = self.record(BACKUPS).await;
        let log = self.record(LOGS).await;
        let own = catalog.backups.iter().filter(|backup| backup.cluster_id == self.cluster_id);
        let recorded = backup.iter().chain(&log).map(|record| &record.series);
        let series = BTreeSet::from_iter(own.map(|backup| &backup.series).chain(recorded));
        if series.is_empty() && catalog.backups.is_empty() {
            return Err(BackupError::NoBackup(self.location.to_string()));
        }
        for name in series.into_iter().flat_map(|series| self.barrier_names(series)) {
            self.set_barrier(&name, Timestamp::ZERO, Duration::ZERO).await?;
        }
        for (path, record) in
            [(LOGS, log), (BACKUPS, backup.filter(|_| catalog.backups.is_empty()))]
        {
            if record.is_some() {
                self.set_record(path, None).await?;
            }
        }
        Ok(())
    }
}
