//! Journal of bulk imports and range deletions, which tells feeds and backups what to read again.
//!
//! An entry may cover more keys and a later end than its change, never less: that only makes its
//! readers copy more. The journal is complete after the end of its [gap](RangeChange::gap), or
//! after the GC safe point if that is later. Decision 23 has the design.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_api::store::RangeChange;
use kiva_base::key::prefix_end;
use kiva_base::{KeyRange, Timestamp};

use crate::knobs::{RANGE_JOURNAL_KEY_MAX, RANGE_JOURNAL_MAX};

/// Changes by their beginnings.
#[derive(Clone, Debug, Default)]
pub struct RangeJournal(BTreeMap<Timestamp, RangeChange>);

/// Update of the journal: entries by their beginnings, `None` for a removal.
pub type JournalPatch = BTreeMap<Timestamp, Option<RangeChange>>;

impl RangeJournal {
    /// Returns the changes that end at or after a timestamp.
    pub fn since(&self, ts: Timestamp) -> impl Iterator<Item = &RangeChange> {
        self.0.values().filter(move |change| change.end_ts >= ts)
    }

    /// Returns the update that adds or renews a change, and keeps the journal within its limits.
    pub fn record(&self, mut change: RangeChange, safe_point: Timestamp) -> JournalPatch {
        let collected = self.0.values().filter(|it| it.end_ts < safe_point);
        let mut patch = JournalPatch::from_iter(collected.map(|it| (it.begin_ts, None)));
        change.range = with_short_bounds(&change.range);
        if let Some(known) = self.0.get(&change.begin_ts) {
            // The entry may stand for merged ones as well.
            change = RangeChange { end_ts: change.end_ts, ..merged(known, &change) };
        } else if RANGE_JOURNAL_MAX.is_reached(self.0.len() - patch.len()) {
            // Merged with another entry, the gap would pass for a deletion.
            let mut by_end = Vec::from_iter(self.since(safe_point).filter(|it| !it.is_gap()));
            by_end.sort_by_key(|it| it.end_ts);
            let both = merged(by_end[0], by_end[1]);
            patch.insert(by_end[0].begin_ts.min(by_end[1].begin_ts), None);
            patch.insert(both.begin_ts, Some(both));
        }
        patch.insert(change.begin_ts, Some(change));
        patch
    }

    /// Returns the update that makes the journal incomplete up to `end_ts`. A gap never shrinks.
    pub fn record_gap(&self, end_ts: Timestamp) -> JournalPatch {
        let known = self.0.get(&Timestamp::ZERO).map_or(Timestamp::ZERO, |gap| gap.end_ts);
        JournalPatch::from([(Timestamp::ZERO, Some(RangeChange::gap(end_ts.max(known))))])
    }

    /// Applies a saved update.
    pub fn apply(&mut self, patch: JournalPatch) {
        for (begin_ts, change) in patch {
            match change {
                Some(change) => self.0.insert(begin_ts, change),
                None => self.0.remove(&begin_ts),
            };
        }
    }
}

/// Merges two changes. With the later beginning, a restore never applies a deletion too early.
fn merged(one: &RangeChange, other: &RangeChange) -> RangeChange {
    RangeChange {
        range: one.range.hull(&other.range),
        commit_ts: one.commit_ts.min(other.commit_ts),
        begin_ts: one.begin_ts.max(other.begin_ts),
        end_ts: one.end_ts.max(other.end_ts),
    }
}

/// Widens a range to short bounds. They are copies, which keep no request in memory.
fn with_short_bounds(range: &KeyRange) -> KeyRange {
    let [start, end] = [range.start(), range.end()]
        .map(|key| Bytes::copy_from_slice(&key[..RANGE_JOURNAL_KEY_MAX.cap(key.len())]));
    let end = if end == range.end() { end } else { prefix_end(&end) };
    KeyRange::new(start, end).expect("the range has only grown")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn import(number: u64) -> RangeChange {
        let ts = Timestamp(number);
        let range = KeyRange::prefix(number.to_be_bytes().repeat(20));
        RangeChange { range, commit_ts: ts, begin_ts: ts, end_ts: ts }
    }

    #[test]
    fn a_full_journal_covers_every_change_down_to_the_safe_point() {
        let mut journal = RangeJournal::default();
        let last = RANGE_JOURNAL_MAX.get() as u64 + 9;
        for number in (1..=last).chain([10]) {
            journal.apply(journal.record(import(number), Timestamp::ZERO));
        }
        assert_eq!(journal.0.len(), RANGE_JOURNAL_MAX.get());
        for change in (1..20).map(import) {
            let entry = journal.since(change.end_ts).next().unwrap();
            assert_eq!(entry.range.intersect(&change.range), change.range);
            assert!(entry.commit_ts <= change.commit_ts);
            assert_eq!(entry.range.start().len(), RANGE_JOURNAL_KEY_MAX.get());
        }
        journal.apply(journal.record(import(last + 1), Timestamp(last)));
        assert_eq!(Vec::from_iter(journal.0.keys().map(|ts| ts.0)), [last, last + 1]);
    }

    #[test]
    fn a_gap_never_shrinks_and_outlasts_the_merging_of_entries() {
        let mut journal = RangeJournal::default();
        for end in [3, 5, 4] {
            journal.apply(journal.record_gap(Timestamp(end)));
        }
        for number in 6..RANGE_JOURNAL_MAX.get() as u64 + 9 {
            journal.apply(journal.record(import(number), Timestamp::ZERO));
        }
        let gap = |since| journal.since(Timestamp(since)).find(|it| it.is_gap()).cloned();
        assert_eq!([gap(5), gap(6)], [Some(RangeChange::gap(Timestamp(5))), None]);
    }
}
