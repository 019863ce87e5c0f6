//! Verification of backups without a cluster: every file that a restore needs is read and decoded.

use std::num::NonZeroUsize;

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};
use kiva_base::Timestamp;

use crate::error::BackupError;
use crate::job::BackupProgress;
use crate::range_changes::{INEXACT_WARNING, inexact_ranges};
use crate::storage::BackupLocation;

/// Result of a verification.
#[derive(Debug)]
pub struct VerifyReport {
    /// Moment that the files restore.
    pub timestamp: Timestamp,
    /// Number of intact files, manifests included.
    pub files: u64,
    /// Number of their records.
    pub records: u64,
    /// Missing and damaged files.
    pub problems: Vec<BackupError>,
}

impl BackupLocation {
    /// Verifies a backup with its bases. Without a name it is the latest backup, and the log after
    /// it is verified too.
    pub fn verify<'a>(
        &'a self,
        name: Option<&'a str>,
        concurrency: NonZeroUsize,
        progress: &'a dyn BackupProgress,
    ) -> LocalBoxFuture<'a, Result<VerifyReport, BackupError>> {
        Box::pin(async move {
            let (point, manifests) = self.load_steps(name, None).await?;
            let timestamp = point.timestamp;
            let mut report = VerifyReport { timestamp, files: 0, records: 0, problems: Vec::new() };
            let mut files = Vec::new();
            for manifest in &manifests {
                report.add(manifest.as_ref().map(|_| 0).map_err(Clone::clone))?;
                let Ok(manifest) = manifest else { continue };
                files.extend(manifest.files().map(|entry| (manifest.summary.name(), entry)));
            }
            if !inexact_ranges(manifests.iter().flatten(), timestamp).is_empty() {
                progress.note(INEXACT_WARNING);
            }
            progress.begin("verifying", files.iter().map(|(_, entry)| entry.size).sum());
            let checks = stream::iter(&files).map(async |(folder, entry)| {
                let read = self.read_records(folder, entry).await;
                progress.advance(entry.size, entry.size);
                read.map(|_| entry.records)
            });
            let mut checks = checks.buffered(concurrency.get());
            while let Some(checked) = checks.next().await {
                report.add(checked)?;
            }
            Ok(report)
        })
    }
}

impl VerifyReport {
    /// Adds a file with its number of records. Returns errors that say nothing about the file.
    fn add(&mut self, checked: Result<u64, BackupError>) -> Result<(), BackupError> {
        match checked {
            Ok(records) => (self.files, self.records) = (self.files + 1, self.records + records),
            Err(error @ (BackupError::Missing { .. } | BackupError::Damaged { .. })) => {
                self.problems.push(error);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
