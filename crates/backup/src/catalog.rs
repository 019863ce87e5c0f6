//! Contents of a location, and the backups and segments that lead to a moment.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use kiva_base::Timestamp;

use crate::error::BackupError;
use crate::limits::{LOG_READ_ATTEMPTS, MANIFEST_BYTES_MAX, MANIFESTS_AT_ONCE};
use crate::manifest::{
    BackupManifest, BackupSummary, LOG_PREFIX, MANIFEST_ENDING, decode_summary, manifest_path,
    segment_name,
};
use crate::record::CommitWindow;
use crate::storage::BackupLocation;
use crate::time::{backup_name, name_ms};

/// Digits of each timestamp in the name of a segment: those of the largest.
const TIMESTAMP_DIGITS: usize = 20;

/// Contents of a location. Other files and folders in it are ignored.
#[derive(Debug, Default)]
pub struct BackupCatalog {
    /// Complete backups, the oldest first.
    pub backups: Vec<BackupSummary>,
    /// Names of backups and segments without a manifest: in progress, or interrupted.
    pub incomplete: Vec<String>,
    /// Backups with an unreadable manifest, by name.
    pub damaged: BTreeMap<String, BackupError>,
    /// Intervals of the log segments by series, in the order of their beginnings.
    pub(crate) segments: BTreeMap<String, Vec<CommitWindow>>,
    location: String,
    /// Chosen series.
    series: Option<String>,
}

/// Interval in which every moment can be restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSpan {
    /// Series of the log.
    pub series: String,
    /// First moment, which is that of a backup.
    pub first: Timestamp,
    /// Last moment.
    pub last: Timestamp,
}

/// Backups and segments that give the state at one moment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RestorePoint {
    /// Name of the last backup among the steps.
    pub(crate) backup: String,
    pub(crate) timestamp: Timestamp,
    /// Names in the order of a restore, each with the changes to take from it.
    pub(crate) steps: Vec<(String, CommitWindow)>,
}

impl BackupLocation {
    /// Lists the location, and reads the summaries of its backups. Needs no key.
    pub async fn catalog(&self) -> Result<BackupCatalog, BackupError> {
        let mut catalog = BackupCatalog {
            location: self.to_string(),
            series: self.series.clone(),
            ..Default::default()
        };
        let mut folders = self.list("").await?.folders;
        folders.sort();
        let names = folders.iter().filter(|name| name_ms(name).is_some());
        let read = stream::iter(names).map(async |name| {
            let file = self.get(&manifest_path(name), MANIFEST_BYTES_MAX).await;
            (name.clone(), file.and_then(|file| Ok(decode_summary(name, &file)?.0)))
        });
        for (name, summary) in read.buffered(MANIFESTS_AT_ONCE).collect::<Vec<_>>().await {
            match summary {
                Ok(summary) => catalog.backups.push(summary),
                Err(BackupError::Missing { .. }) => catalog.incomplete.push(name),
                // A storage that fails says nothing about the backup, which must not be reported as
                // damaged, or passed over.
                Err(error @ BackupError::Storage { .. }) => return Err(error),
                Err(error) => drop(catalog.damaged.insert(name, error)),
            }
        }
        for folder in &folders {
            let series = folder.strip_prefix(LOG_PREFIX);
            let Some(series) = series.filter(|series| hex::decode(series).is_ok()) else {
                continue;
            };
            let listing = self.list(folder).await?;
            let manifests =
                listing.files.iter().filter_map(|it| it.name.strip_suffix(MANIFEST_ENDING));
            let mut segments: Vec<_> = manifests.filter_map(parse_window).collect();
            segments.sort();
            let with_data = listing.folders.iter().filter_map(|name| parse_window(name));
            let incomplete = with_data.filter(|window| segments.binary_search(window).is_err());
            catalog.incomplete.extend(incomplete.map(|window| segment_name(series, window)));
            catalog.segments.insert(series.to_owned(), segments);
        }
        Ok(catalog)
    }

    /// Chooses the steps as [`BackupCatalog::restore_point`] does, and reads their manifests.
    pub(crate) async fn load_steps(
        &self,
        name: Option<&str>,
        at: Option<Timestamp>,
    ) -> Result<(RestorePoint, Vec<Result<BackupManifest, BackupError>>), BackupError> {
        let mut attempts = 0;
        loop {
            let point = self.catalog().await?.restore_point(name, at)?;
            let read = stream::iter(&point.steps).map(|(name, _)| self.manifest(name));
            let manifests: Vec<_> = read.buffered(MANIFESTS_AT_ONCE).collect().await;
            attempts += 1;
            // A running log backup replaces its last segment as long as that is empty.
            let is_replaced = matches!(manifests.last(), Some(Err(BackupError::Missing { .. })));
            if !is_replaced || attempts == LOG_READ_ATTEMPTS {
                return Ok((point, manifests));
            }
        }
    }
}

fn describe_series(latest: &BackupSummary) -> String {
    let series = latest.series.escape_debug();
    let cluster = latest.cluster_id;
    let part = if latest.is_partial { "some keys of " } else { "" };
    format!("series {series} has {part}cluster {cluster} up to {}", latest.name())
}

/// Parses the last part of the name of a segment.
fn parse_window(name: &str) -> Option<CommitWindow> {
    let (after, until) = name.split_once('-')?;
    let parse = |digits: &str| {
        digits.parse().ok().filter(|_| digits.len() == TIMESTAMP_DIGITS).map(Timestamp)
    };
    Some(CommitWindow { after: parse(after)?, until: parse(until)? })
}

impl BackupCatalog {
    /// Returns the backup of this name, or else the latest one.
    pub fn find(&self, name: Option<&str>) -> Result<&BackupSummary, BackupError> {
        let Some(name) = name else { return self.latest_until(Timestamp::MAX, None) };
        let found = self.backups.iter().find(|backup| backup.name() == name);
        found.ok_or_else(|| match self.damaged.get(name) {
            Some(error) => error.clone(),
            None => BackupError::UnknownBackup(name.to_owned()),
        })
    }

    /// Returns the last backup up to `at`. An older one never stands in for a damaged one.
    ///
    /// Fails if another series with the same key could be meant: one of `cluster`, if given.
    pub(crate) fn latest_until(
        &self,
        at: Timestamp,
        cluster: Option<u64>,
    ) -> Result<&BackupSummary, BackupError> {
        let series = match self.series.as_deref() {
            Some("latest") => self.backups.last().map(|backup| backup.series.as_str()),
            named => named,
        };
        let is_chosen = |it: &&BackupSummary| series.is_none_or(|only| only == it.series);
        let chosen = || self.backups.iter().filter(is_chosen);
        let found = chosen().rfind(|backup| backup.timestamp <= at.0);
        let candidates = chosen().filter(|it| {
            found.is_some_and(|found| found.key_id == it.key_id && it.timestamp <= at.0)
                && cluster.is_none_or(|id| id == it.cluster_id)
        });
        let latest = BTreeMap::from_iter(candidates.map(|backup| (&backup.series, backup)));
        if latest.len() > 1 {
            let described = Vec::from_iter(latest.into_values().map(describe_series));
            return Err(BackupError::SeveralSeries(described.join("; ")));
        }
        // Of a damaged backup only the name is known. If that is later, it may be the one that is
        // meant, and going on would silently restore older data.
        let found_ms = found.map_or(0, |backup| Timestamp(backup.timestamp).physical_ms());
        let is_later =
            |name| name_ms(name).is_some_and(|ms| found_ms < ms && ms <= at.physical_ms());
        if let Some((_, error)) = self.damaged.iter().rfind(|(name, _)| is_later(name)) {
            return Err(error.clone());
        }
        found.ok_or_else(|| match (chosen().next(), series) {
            (Some(oldest), _) => BackupError::TooEarly { at, backup: oldest.name() },
            (None, Some(series)) => BackupError::NoBackup(format!("series {series}")),
            (None, None) => BackupError::NoBackup(self.location.clone()),
        })
    }

    /// Returns the backup that an incremental one builds on, if it exists.
    pub(crate) fn base_of(&self, backup: &BackupSummary) -> Option<&BackupSummary> {
        let is_base =
            |base: &&BackupSummary| base.series == backup.series && base.timestamp == backup.after;
        self.backups.iter().take_while(|base| base.timestamp < backup.timestamp).find(is_base)
    }

    /// Returns the backups from the full one up to `last`.
    pub(crate) fn chain<'a>(
        &'a self,
        last: &'a BackupSummary,
    ) -> Result<Vec<&'a BackupSummary>, BackupError> {
        let mut chain = vec![last];
        let mut oldest = last;
        while let Some(base) = oldest.base() {
            let missing = || match self.damaged.get(&base) {
                Some(error) => error.clone(),
                None => BackupError::MissingBase { name: oldest.name(), base },
            };
            oldest = self.base_of(oldest).ok_or_else(missing)?;
            chain.push(oldest);
        }
        chain.reverse();
        Ok(chain)
    }

    /// Chooses the steps to a moment:
    ///
    /// | `name` | `at` | moment |
    /// |---|---|---|
    /// | no | no | the end of the log after the latest backup |
    /// | yes | no | that of the backup |
    /// | no | yes | `at`, from the last backup before it |
    /// | yes | yes | `at`, from that backup |
    pub(crate) fn restore_point(
        &self,
        name: Option<&str>,
        at: Option<Timestamp>,
    ) -> Result<RestorePoint, BackupError> {
        let last = match (name, at) {
            (None, Some(at)) => self.latest_until(at, None)?,
            _ => self.find(name)?,
        };
        let backup = last.name();
        let start = Timestamp(last.timestamp);
        let target = match (name, at) {
            (_, Some(at)) if at < start => return Err(BackupError::TooEarly { at, backup }),
            (_, Some(at)) => at,
            (Some(_), None) => start,
            (None, None) => self.log_end(&last.series).unwrap_or(start).max(start),
        };
        let mut steps: Vec<_> =
            self.chain(last)?.iter().map(|it| (it.name(), it.window())).collect();
        let mut reached = start;
        for segment in self.log_after(&last.series, start) {
            if reached == target {
                break;
            }
            // Segments may overlap each other and the backup, so each gives only the commits after
            // those of the step before.
            let window = CommitWindow { after: reached, until: segment.until.min(target) };
            steps.push((segment_name(&last.series, segment), window));
            reached = window.until;
        }
        // Times are shown in milliseconds, and a time that was shown must be accepted.
        if reached.physical_ms() == target.physical_ms() {
            Ok(RestorePoint { backup, timestamp: reached, steps })
        } else {
            Err(BackupError::NotCovered { at: target, reached })
        }
    }

    /// Returns the intervals that the logs cover, the oldest first.
    pub fn log_spans(&self) -> Vec<LogSpan> {
        let mut spans: Vec<LogSpan> = Vec::new();
        for backup in &self.backups {
            let series = backup.series.clone();
            let first = Timestamp(backup.timestamp);
            if !spans.iter().any(|span| span.series == series && first <= span.last)
                && let Some(last) = self.log_after(&series, first).last().map(|it| it.until)
            {
                spans.push(LogSpan { series, first, last });
            }
        }
        spans
    }

    /// Returns the end of the last segment of a series.
    pub(crate) fn log_end(&self, series: &str) -> Option<Timestamp> {
        self.segments.get(series)?.iter().map(|segment| segment.until).max()
    }

    /// Returns the segments that continue from `start` without a gap. Segments overlap after a
    /// crash, or if two processes have written the log.
    fn log_after(&self, series: &str, start: Timestamp) -> Vec<CommitWindow> {
        let mut rest = self.segments.get(series).map_or(&[][..], Vec::as_slice);
        let mut chosen = Vec::new();
        let mut reached = start;
        loop {
            let (begun, later) = rest.split_at(rest.partition_point(|it| it.after <= reached));
            match begun.iter().max_by_key(|segment| segment.until) {
                Some(longest) if longest.until > reached => {
                    chosen.push(*longest);
                    reached = longest.until;
                    rest = later;
                }
                _ => return chosen,
            }
        }
    }

    /// Returns true if a backup with the name for `ts` exists, readable or not.
    pub(crate) fn has_backup_at(&self, ts: Timestamp) -> bool {
        !matches!(self.find(Some(&backup_name(ts))), Err(BackupError::UnknownBackup(_)))
    }
}
