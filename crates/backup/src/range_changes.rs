//! Imports and range deletions, which change what earlier backups and segments should have had.
//!
//! The first copy after the end of such a change includes its range once more, as of the start of
//! the copy's interval. A restore takes the range from there on. Decision 23 has the design.

use futures_util::{StreamExt, TryStreamExt, stream};
use kiva_base::{RangeSet, Timestamp};

use crate::data_file::DataFileWriter;
use crate::error::BackupError;
use crate::job::BackupJob;
use crate::manifest::{BackupManifest, ChangedRange, ChangedRanges, DataFile};
use crate::read::{PairReader, ScanTask};
use crate::record::CommitWindow;
use crate::scope::{DataKind, DataSet};

impl BackupJob<'_> {
    /// Returns the changes of a data set as of `window.until` that end after `window.after`; `None`
    /// if there is no journal of them.
    pub(crate) async fn range_changes(
        &self,
        set: &DataSet,
        window: CommitWindow,
    ) -> Result<Option<Vec<ChangedRange>>, BackupError> {
        if set.kind != DataKind::Txn {
            return Ok(None);
        }
        let client = self.client_for(set).await?;
        let changes = self.retry(|| client.range_changes(&set.range, window.after)).await?;
        Ok(changes.map(|changes| {
            let visible = changes.into_iter().filter(|change| change.commit_ts <= window.until);
            Vec::from_iter(visible.map(|change| ChangedRange {
                range: change.range,
                commit_ts: change.commit_ts.0,
                begin_ts: change.begin_ts.0,
                end_ts: change.end_ts.0,
            }))
        }))
    }

    /// Copies the ranges of the changes that `ended` within the window. To be called after all
    /// other reads of the data set, so that no change during these goes unnoticed.
    pub(crate) async fn copy_changed_ranges(
        &self,
        folder: &str,
        set: &DataSet,
        window: CommitWindow,
        mut ended: Vec<ChangedRange>,
    ) -> Result<Option<ChangedRanges>, BackupError> {
        ended.retain(|change| change.end_ts < window.until.0);
        let client = self.client_for(set).await?;
        let ranges = ranges_of(&ended);
        let copies = stream::iter(ranges.ranges()).map(async |range| {
            let task = ScanTask { set: 0, client: client.clone(), range: range.clone() };
            let mut reader = PairReader::new(self, &task, &set.kind, window.after);
            let mut writer = DataFileWriter::new(self.location, folder);
            while let Some(page) = reader.next().await? {
                writer.add(&page).await?;
            }
            writer.finish().await
        });
        let files: Vec<DataFile> = copies.buffered(self.concurrency).try_concat().await?;
        let during = CommitWindow { after: window.until, ..window };
        let running = self.range_changes(set, during).await?.unwrap_or_default();
        let has_changes = !ended.is_empty() || !running.is_empty();
        Ok(has_changes.then_some(ChangedRanges { as_of: window.after.0, ended, files, running }))
    }
}

fn ranges_of<'a>(changes: impl IntoIterator<Item = &'a ChangedRange>) -> RangeSet {
    changes.into_iter().map(|change| change.range.clone()).collect()
}

impl ChangedRanges {
    /// Returns the keys that a restore of the moment `at` takes from the new base. These exclude
    /// later deletions, whose keys only earlier files have.
    pub(crate) fn replaced(&self, at: Timestamp) -> RangeSet {
        let later = self.ended.iter().chain(&self.running);
        let later = later.filter(|it| it.commit_ts == 0 && it.begin_ts > at.0);
        ranges_of(self.visible(&self.ended, at)).without(&ranges_of(later))
    }

    /// Returns the keys whose state at `at` is not fully known.
    fn inexact(&self, at: Timestamp) -> RangeSet {
        // A deletion has also removed the versions that were not copied yet.
        let deleted =
            self.visible(&self.ended, at).filter(|it| it.commit_ts == 0 && it.end_ts > at.0);
        ranges_of(self.visible(&self.running, at).chain(deleted))
    }

    /// Selects the changes that concern `at`. An earlier copy has covered the time up to the base.
    fn visible<'a>(
        &self,
        changes: &'a [ChangedRange],
        at: Timestamp,
    ) -> impl Iterator<Item = &'a ChangedRange> {
        changes.iter().filter(move |it| self.as_of < at.0 && it.commit_ts <= at.0)
    }
}

/// Returns the keys of each data set whose state at `at` the steps of a restore do not fully know.
pub(crate) fn inexact_ranges<'a>(
    steps: impl IntoIterator<Item = &'a BackupManifest>,
    at: Timestamp,
) -> Vec<(DataSet, RangeSet)> {
    let mut all = Vec::new();
    for data in steps.into_iter().flat_map(|manifest| &manifest.data) {
        if let Some(changed) = &data.changed {
            let ranges = ranges_in(&mut all, &data.set);
            *ranges = ranges.without(&changed.replaced(at)).union(&changed.inexact(at));
        }
    }
    all.retain(|(_, ranges)| !ranges.is_empty());
    all
}

/// Returns the entry of a data set, which is empty at first.
pub(crate) fn ranges_in<'a>(
    all: &'a mut Vec<(DataSet, RangeSet)>,
    set: &DataSet,
) -> &'a mut RangeSet {
    let position = all.iter().position(|(known, _)| known == set).unwrap_or_else(|| {
        all.push((set.clone(), RangeSet::default()));
        all.len() - 1
    });
    &mut all[position].1
}

/// Warning for a backup or a moment with inexact ranges.
pub(crate) const INEXACT_WARNING: &str = "an import, a range deletion, a recovery or an upgrade \
    ran during the last copy, so its keys may be incomplete: the next backup or copy of the log \
    after its end has them";

#[cfg(test)]
mod tests {
    use kiva_base::KeyRange;

    use super::*;
    use crate::manifest::DataSetFiles;
    use crate::manifest::tests::summary;

    /// Returns a change of the keys with this prefix; a deletion if `commit_ts` is zero.
    fn change(prefix: &'static str, commit_ts: u64, begin_ts: u64, end_ts: u64) -> ChangedRange {
        ChangedRange { range: KeyRange::prefix(prefix), commit_ts, begin_ts, end_ts }
    }

    /// Returns those of the keys `a`, `b` and `c` that are in the set.
    fn letters(keys: &RangeSet) -> String {
        "abc".chars().filter(|letter| keys.contains(&[*letter as u8])).collect()
    }

    #[test]
    fn a_moment_takes_the_changes_before_it_and_is_inexact_in_those_around_it() {
        let changed = ChangedRanges {
            as_of: 10,
            ended: vec![change("a", 13, 15, 17), change("b", 0, 15, 17)],
            files: Vec::new(),
            running: vec![change("c", 16, 19, 50)],
        };
        for (at, replaced, inexact) in [
            (10, "", ""),
            (12, "", "b"),
            (13, "a", "b"),
            (14, "a", "b"),
            (15, "ab", "b"),
            (16, "ab", "bc"),
            (17, "ab", "c"),
            (20, "ab", "c"),
        ] {
            let found = [changed.replaced(Timestamp(at)), changed.inexact(Timestamp(at))];
            assert_eq!(found.each_ref().map(letters), [replaced, inexact], "at {at}");
        }
    }

    #[test]
    fn a_range_is_inexact_until_a_later_copy_replaces_it() {
        let set = |name: &str| DataSet {
            keyspace: Some(name.into()),
            kind: DataKind::Txn,
            range: KeyRange::ALL,
        };
        let step = |as_of, keyspace, ended, running| {
            let changed = Some(ChangedRanges { as_of, ended, files: Vec::new(), running });
            let data = vec![DataSetFiles { set: set(keyspace), files: Vec::new(), changed }];
            let (scope, keyspaces, metadata) = Default::default();
            BackupManifest { summary: summary(0, 1), scope, keyspaces, data, metadata }
        };
        let steps = [
            step(0, "one", vec![], vec![change("a", 5, 8, 40)]),
            step(0, "two", vec![], vec![change("b", 5, 8, 40)]),
            step(10, "one", vec![change("a", 5, 8, 12)], vec![]),
        ];
        let inexact = |count| {
            let found = inexact_ranges(&steps[..count], Timestamp(20));
            Vec::from_iter(found.into_iter().map(|(set, keys)| (set, letters(&keys))))
        };
        assert_eq!(inexact(2), [(set("one"), "a".into()), (set("two"), "b".into())]);
        assert_eq!(inexact(3), [(set("two"), "b".into())]);
    }
}
