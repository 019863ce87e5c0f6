//! Times without a complete range journal: before a recovery, and before cluster version 4.
//!
//! Keys may have changed then without leaving a version, so nothing builds on an earlier copy.

use kiva_base::{KeyRange, Timestamp};
use kiva_client::feed::RangeChange;

use crate::error::BackupError;
use crate::job::BackupJob;
use crate::manifest::{BackupSummary, ChangedRange};
use crate::registry::BACKUPS;

const NO_JOURNAL_WARNING: &str = "below cluster version 4, imports and range deletions since the \
    last full backup are MISSING: create a full backup after each, or finish the upgrade";

impl BackupJob<'_> {
    /// Returns true if the cluster version has a range journal.
    pub(crate) async fn has_journal(&self) -> Result<bool, BackupError> {
        Ok(self.all_changes(Timestamp::MAX).await?.is_some())
    }

    /// Checks what the journal itself cannot tell about building on the latest backup.
    pub(crate) async fn check_base(&self, base: &BackupSummary) -> Result<(), BackupError> {
        if !self.has_journal().await? {
            self.progress.note(NO_JOURNAL_WARNING);
            return Ok(());
        }
        // Earlier binaries recorded no gap. But the cluster's record of a backup begins with the
        // journal, and is lost with it.
        if base.is_journaled || self.has_record(BACKUPS).await? {
            Ok(())
        } else {
            Err(BackupError::JournalGap(Timestamp(base.timestamp)))
        }
    }

    /// Fails if the journal has a gap that ends at or after `since`.
    pub(crate) async fn check_no_gap(&self, since: Timestamp) -> Result<(), BackupError> {
        let changes = self.all_changes(since).await?;
        let has_gap = changes.iter().flatten().any(RangeChange::is_gap);
        if has_gap { Err(BackupError::JournalGap(since)) } else { Ok(()) }
    }

    /// Waits for the end of an upgrade's gap, which lies some seconds after the upgrade. Otherwise
    /// the full backup that follows it would have to be repeated.
    pub(crate) async fn await_end_of_gap(&self) -> Result<(), BackupError> {
        self.retry(async || match self.check_no_gap(self.timestamp().await?).await {
            Err(BackupError::JournalGap(_) | BackupError::Collected(_)) => {
                Err(BackupError::Unavailable("its range journal is not complete yet".into()))
            }
            checked => checked,
        })
        .await
    }

    async fn all_changes(&self, since: Timestamp) -> Result<Option<Vec<RangeChange>>, BackupError> {
        let all_keys = KeyRange::ALL;
        self.retry(|| self.client().range_changes(&all_keys, since)).await
    }
}

/// Fails if the `changes` that the journal lists since a timestamp include its gap.
pub(crate) fn check_complete(
    changes: &[ChangedRange],
    since: Timestamp,
) -> Result<(), BackupError> {
    let has_gap = changes.iter().any(|change| change.begin_ts == 0);
    if has_gap { Err(BackupError::JournalGap(since)) } else { Ok(()) }
}
