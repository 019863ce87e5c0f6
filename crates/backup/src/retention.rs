//! Removal of backups: one by name, or all that a retention period no longer needs.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use kiva_base::Timestamp;

use crate::catalog::BackupCatalog;
use crate::error::BackupError;
use crate::limits::{ABANDONED_AFTER, MANIFESTS_AT_ONCE};
use crate::manifest::{BackupKind, BackupSummary, LOG_PREFIX, segment_name};
use crate::runtime;
use crate::storage::BackupLocation;
use crate::time::name_ms;

/// Backups to keep of each series. Only usable ones count, and the latest is always kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// All that are needed to restore any moment of this period.
    Period(Duration),
    /// A number of full backups, and all that follow them.
    FullBackups(NonZeroUsize),
}

/// Names of the backups and segments that a retention does not keep.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExpiredBackups {
    /// Complete backups, the latest first, so that none outlasts its base.
    pub backups: Vec<String>,
    /// Log segments before the oldest backup that stays.
    pub segments: Vec<String>,
    /// Remains of interrupted backups and segments.
    pub abandoned: Vec<String>,
    /// Backups that stay, but lack files or their base. Older ones are kept in their place.
    pub unusable: Vec<String>,
}

impl BackupLocation {
    /// Removes a backup, also an incomplete or damaged one. Refused if another one builds on it.
    /// The last backup of a series that has a log is removed only `with_log`.
    pub async fn remove(&self, name: &str, with_log: bool) -> Result<(), BackupError> {
        let catalog = self.catalog().await?;
        if !catalog.incomplete.iter().any(|it| it == name) && !catalog.damaged.contains_key(name) {
            catalog.find(Some(name))?;
        }
        let dependent = catalog.backups.iter().rfind(|it| it.base().as_deref() == Some(name));
        if let Some(dependent) = dependent.map(BackupSummary::name) {
            return Err(BackupError::IsBase { name: name.to_owned(), dependent });
        }
        if let Ok(BackupSummary { series, .. }) = catalog.find(Some(name))
            && catalog.log_end(series).is_some()
            && catalog.backups.iter().filter(|it| it.series == *series).count() == 1
        {
            if !with_log {
                return Err(BackupError::IsBaseOfLog(name.to_owned()));
            }
            self.delete(&format!("{LOG_PREFIX}{series}")).await?;
        }
        self.delete(name).await
    }

    /// Finds the expired backups. Changes nothing.
    pub async fn expired(&self, retention: Retention) -> Result<ExpiredBackups, BackupError> {
        self.check_exists()?;
        let catalog = self.catalog().await?;
        let now_s = runtime::wall_s();
        // Sizes reveal missing and truncated files, without the key and without reading them.
        let mut lacking = BTreeSet::new();
        for backup in &catalog.backups {
            if self.data_size(&backup.name()).await? < backup.size {
                lacking.insert(backup.timestamp);
            }
        }
        let mut expired = catalog.expired(retention, now_s, &lacking);
        for name in catalog.incomplete {
            // A backup that has only just begun may have a folder and no complete file.
            let begun_s = name_ms(&name).map_or(0, |ms| ms / 1_000);
            let active_s = self.last_write_s(&name).await?.unwrap_or(begun_s);
            if now_s.saturating_sub(active_s) > ABANDONED_AFTER.as_secs() {
                expired.abandoned.push(name);
            }
        }
        Ok(expired)
    }

    /// Removes them.
    pub async fn remove_expired(&self, expired: &ExpiredBackups) -> Result<(), BackupError> {
        for name in &expired.backups {
            self.delete(name).await?;
        }
        let others = stream::iter(expired.segments.iter().chain(&expired.abandoned));
        others.map(|name| self.delete(name)).buffered(MANIFESTS_AT_ONCE).try_collect().await
    }
}

impl BackupCatalog {
    /// Applies a retention. `lacking` has the timestamps of the backups that lack data.
    fn expired(&self, retention: Retention, now_s: u64, lacking: &BTreeSet<u64>) -> ExpiredBackups {
        let mut by_series: BTreeMap<&str, Vec<&BackupSummary>> = BTreeMap::new();
        for backup in &self.backups {
            by_series.entry(&backup.series).or_default().push(backup);
        }
        let mut expired = ExpiredBackups::default();
        for (series, backups) in by_series {
            let is_whole = |chain: Vec<&BackupSummary>| {
                chain.iter().all(|it| !lacking.contains(&it.timestamp))
            };
            let (usable, unusable): (Vec<&BackupSummary>, Vec<_>) =
                backups.iter().partition(|backup| self.chain(backup).is_ok_and(is_whole));
            // Without a usable backup that is old enough, all stay.
            let since =
                first_kept(&usable, retention, now_s).map_or(backups[0], |at| usable[at]).timestamp;
            let unusable = unusable.iter().filter(|it| it.timestamp >= since);
            expired.unusable.extend(unusable.map(|backup| backup.name()));
            // With the bases of each, which may be older than the retention.
            let kept = backups
                .iter()
                .filter(|backup| backup.timestamp >= since)
                .flat_map(|&backup| std::iter::successors(Some(backup), |&it| self.base_of(it)));
            let kept: BTreeSet<u64> = kept.map(|backup| backup.timestamp).collect();
            let unneeded = backups.iter().rev().filter(|it| !kept.contains(&it.timestamp));
            expired.backups.extend(unneeded.map(|backup| backup.name()));
            let segments = self.segments.get(series).into_iter().flatten();
            let older = segments.filter(|segment| segment.until.0 <= since);
            expired.segments.extend(older.map(|&segment| segment_name(series, segment)));
        }
        expired
    }
}

/// Returns the position of the oldest backup from which all later moments stay restorable.
fn first_kept(backups: &[&BackupSummary], retention: Retention, now_s: u64) -> Option<usize> {
    match retention {
        Retention::Period(period) => {
            let start = Timestamp::new(now_s.saturating_sub(period.as_secs()) * 1_000, 0);
            // The first moment of the period is restored from the last backup before it.
            backups.iter().rposition(|backup| backup.timestamp <= start.0)
        }
        Retention::FullBackups(count) => {
            let full = (0..backups.len()).filter(|&at| backups[at].kind == BackupKind::Full);
            full.rev().nth(count.get() - 1)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::catalog;
    use crate::manifest::tests::summary;

    #[test]
    fn an_unusable_backup_replaces_no_older_one() {
        let expired = |backups, lacking: &[u64]| {
            let lacking = lacking.iter().map(|&at| summary(0, at).timestamp).collect();
            let expired =
                catalog(backups, &[]).expired(Retention::Period(Duration::ZERO), 100, &lacking);
            (expired.backups.len(), expired.unusable.len())
        };
        let backups = [(0, 10), (0, 20), (0, 30), (30, 40)];
        assert_eq!(
            [&[][..], &[30], &[10, 20, 30]].map(|it| expired(&backups, it)),
            [(2, 0), (1, 2), (0, 4)]
        );
        assert_eq!(expired(&[(0, 10), (30, 40)], &[]), (0, 1), "its base is missing");
    }

    #[test]
    fn everything_that_a_kept_moment_needs_stays() {
        let backups = [(0, 10), (10, 20), (0, 30), (30, 40), (40, 50)];
        let mut catalog = catalog(&backups, &[(10, 25), (25, 35), (35, 45), (45, 55)]);
        catalog.backups.insert(0, BackupSummary { series: "other".into(), ..summary(0, 5) });
        let expired = |retention| {
            let ExpiredBackups { backups, segments, .. } =
                catalog.expired(retention, 100, &BTreeSet::new());
            let seconds = backups.iter().map(|name| name_ms(name).unwrap() / 1_000);
            (seconds.collect::<Vec<_>>(), segments.len())
        };
        let since = |second: u64| Retention::Period(Duration::from_secs(100 - second));
        assert_eq!(expired(since(0)), (vec![], 0));
        assert_eq!(expired(since(29)), (vec![], 0), "second 29 needs the first two backups");
        assert_eq!(expired(since(30)), (vec![20, 10], 1));
        assert_eq!(expired(since(99)), (vec![20, 10], 3), "the latest backup needs its bases");
        let last = |count| Retention::FullBackups(NonZeroUsize::new(count).unwrap());
        assert_eq!(expired(last(1)), (vec![20, 10], 1));
        assert_eq!(expired(last(2)), (vec![], 0));
        assert_eq!(expired(last(3)), (vec![], 0));
    }
}
