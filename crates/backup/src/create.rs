//! Full and incremental backups.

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
use crate::record::CommitWindow;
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
}

/// Starting point of a backup.
#[derive(Debug, Clone)]
pub enum BackupBase {
    /// Full backup of these keys.
    None(BackupScope),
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
            BackupBase::None(scope) => (BackupKind::Full, scope.clone(), Timestamp::ZERO),
            BackupBase::Latest => {
                let BackupManifest { summary, scope, .. } = self.latest_base(&catalog).await?;
                (BackupKind::Incremental, scope, Timestamp(summary.timestamp))
            }
        };
        let raw = if scope.kinds == ScopeKinds::Txn || request.skips_raw_snapshot {
            None
        } else {
            self.retry(|| self.raw_snapshot()).await?
        };
        let now = match &raw {
            Some(raw) => raw.timestamp(),
            None => self.timestamp().await?,
        };
        let until = request.at.unwrap_or(now);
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
        let order = CopyOrder { kind, scope: &scope, window, unchanged_until: after, raw };
        let oldest = if kind == BackupKind::Full { until } else { after };
        // The outer barrier lasts until the hold is set. The end of the inner one proves that no
        // version was collected during the copy.
        let complete = async {
            let copied = self.with_versions(oldest, self.copy(&order)).await;
            if let Err(BackupError::SnapshotLost(_)) = copied {
                // Files that stay behind expire like those of a killed backup.
                let _ = self.location.delete(&backup_name(until)).await;
            }
            let manifest = copied?;
            self.location.commit(&manifest).await?;
            let [hold, _] = self.barrier_names(&manifest.summary.series);
            let ttl = if self.has_versions(&scope) { request.hold } else { Duration::ZERO };
            self.set_barrier(&hold, until, ttl).await?;
            Ok(manifest.summary)
        };
        self.with_versions(until, complete).await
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
        let latest = catalog.find(None)?;
        catalog.chain(latest)?;
        let manifest = self.location.manifest(&latest.name()).await?;
        if manifest.summary.series != self.series(&manifest.scope) {
            return Err(BackupError::OtherCluster(latest.name()));
        }
        if self.has_versions(&manifest.scope) { Ok(manifest) } else { Err(BackupError::NoVersions) }
    }

    fn has_versions(&self, scope: &BackupScope) -> bool {
        scope.kinds != ScopeKinds::Raw && self.api_version != ApiVersion::V1Ttl
    }

    /// Lets garbage collection proceed: removes the barriers that backups and logs in the location
    /// have left. Needs no key.
    pub async fn release(&self) -> Result<(), BackupError> {
        let catalog = self.location.catalog().await?;
        catalog.find(None)?;
        let own = catalog.backups.iter().filter(|backup| backup.cluster_id == self.cluster_id);
        let series: std::collections::BTreeSet<_> = own.map(|backup| &backup.series).collect();
        for name in series.into_iter().flat_map(|series| self.barrier_names(series)) {
            self.set_barrier(&name, Timestamp::ZERO, Duration::ZERO).await?;
        }
        Ok(())
    }
}
