//! Sorting of versions into transactions, in bounded memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_api::store::KeyVersion;
use kiva_base::{Key, Timestamp};

use super::{CommittedTxn, FeedEvent, KeyChange};

/// Versions of one round by commit timestamp. When it is full, the round ends earlier.
///
/// Invariant: it has every added version at or below `until`, and at most `size_max` bytes.
pub(super) struct ReorderBuffer {
    versions: BTreeMap<Timestamp, Vec<KeyVersion>>,
    size: usize,
    size_max: usize,
    until: Timestamp,
    /// Set if the versions directly above `until` alone exceed the buffer.
    is_before_oversized: bool,
}

impl ReorderBuffer {
    pub(super) fn new(until: Timestamp, size_max: usize) -> Self {
        Self { versions: BTreeMap::new(), size: 0, size_max, until, is_before_oversized: false }
    }

    /// Returns the end of the round so far.
    pub(super) fn until(&self) -> Timestamp {
        self.until
    }

    /// Returns the memory of its versions in bytes.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Returns the commit timestamp after the round if its versions fit into no buffer.
    pub(super) fn oversized(&self) -> Option<Timestamp> {
        self.is_before_oversized.then(|| self.until.next())
    }

    /// Adds a version, and drops the newest ones if they do not fit.
    pub(super) fn add(&mut self, version: &KeyVersion) {
        if version.commit_ts > self.until {
            return;
        }
        self.size += version.size();
        // Most timestamps have one version, and a vector would begin with room for four.
        let same = self.versions.entry(version.commit_ts).or_insert_with(|| Vec::with_capacity(1));
        same.push(detached(version));
        while self.size > self.size_max
            && let Some((commit_ts, dropped)) = self.versions.pop_last()
        {
            self.size -= dropped.iter().map(KeyVersion::size).sum::<usize>();
            self.until = commit_ts.prev();
            self.is_before_oversized = self.versions.is_empty();
        }
    }

    /// Removes all versions, and returns them as transactions in commit order.
    pub(super) fn take_commits(&mut self, part_size: usize) -> Vec<FeedEvent> {
        let mut commits = TxnAssembler::new(part_size);
        for mut versions in std::mem::take(&mut self.versions).into_values() {
            versions.sort_unstable_by(|a, b| (a.start_ts, &a.key).cmp(&(b.start_ts, &b.key)));
            for version in versions {
                commits.add(version);
            }
        }
        self.size = 0;
        commits.end_txn();
        commits.take_events()
    }
}

/// Copies a version, whose slices would keep their whole response in memory.
pub(super) fn detached(version: &KeyVersion) -> KeyVersion {
    let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
    KeyVersion {
        key: Key(copy(&version.key.0)),
        value: version.value.as_ref().map(copy),
        old_value: version.old_value.as_ref().map(copy),
        ..*version
    }
}

/// Joins consecutive versions of a transaction into events of bounded size.
pub(super) struct TxnAssembler {
    part_size: usize,
    /// Transaction that may get further changes, with their size so far.
    open: Option<(CommittedTxn, usize)>,
    events: Vec<FeedEvent>,
}

impl TxnAssembler {
    pub(super) fn new(part_size: usize) -> Self {
        Self { part_size, open: None, events: Vec::new() }
    }

    /// Adds a version. It ends the previous transaction if it belongs to another one.
    pub(super) fn add(&mut self, version: KeyVersion) {
        let added = version.size();
        let KeyVersion { key, start_ts, commit_ts, value, old_value } = version;
        let change = KeyChange { key, value, old_value };
        if let Some((txn, size)) = &mut self.open
            && (txn.start_ts, txn.commit_ts) == (start_ts, commit_ts)
        {
            if *size + added <= self.part_size {
                *size += added;
                return txn.changes.push(change);
            }
            txn.is_complete = false;
        }
        self.end_txn();
        let txn = CommittedTxn { start_ts, commit_ts, changes: vec![change], is_complete: true };
        self.open = Some((txn, added));
    }

    /// Turns the open transaction into an event.
    pub(super) fn end_txn(&mut self) {
        self.events.extend(self.open.take().map(|(txn, _)| FeedEvent::Commit(txn)));
    }

    /// Removes the finished events.
    pub(super) fn take_events(&mut self) -> Vec<FeedEvent> {
        std::mem::take(&mut self.events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(key: &'static str, start_ts: u64, commit_ts: u64) -> KeyVersion {
        let start_ts = Timestamp(start_ts);
        let commit_ts = Timestamp(commit_ts);
        KeyVersion { key: Key::from(key), start_ts, commit_ts, value: None, old_value: None }
    }

    fn room(versions: usize) -> usize {
        versions * version("a", 0, 0).size()
    }

    fn filled(capacity: usize, versions: &[(&'static str, u64, u64)]) -> ReorderBuffer {
        let mut buffer = ReorderBuffer::new(Timestamp(99), room(capacity));
        for &(key, start, commit) in versions.iter() {
            buffer.add(&version(key, start, commit));
        }
        buffer
    }

    fn commits(mut buffer: ReorderBuffer, part: usize) -> Vec<String> {
        let describe = |event| {
            let FeedEvent::Commit(txn) = event else { panic!("{event:?}") };
            let keys: String = txn.changes.iter().map(|change| change.key.escaped()).collect();
            format!("{} {keys}{}", txn.commit_ts, if txn.is_complete { "" } else { "+" })
        };
        buffer.take_commits(room(part)).into_iter().map(describe).collect()
    }

    #[test]
    fn transactions_with_one_commit_timestamp_stay_apart() {
        let versions = [("e", 2, 7), ("b", 3, 7), ("c", 2, 7), ("a", 2, 7), ("z", 4, 5)];
        assert_eq!(commits(filled(9, &versions), 3), ["5 z", "7 ace", "7 b"]);
        assert_eq!(commits(filled(9, &versions), 2), ["5 z", "7 ac+", "7 e", "7 b"]);
    }

    #[test]
    fn a_full_buffer_ends_the_round_before_a_whole_commit_timestamp() {
        let buffer = filled(3, &[("a", 1, 8), ("b", 1, 8), ("c", 2, 5), ("d", 3, 6), ("e", 1, 8)]);
        assert_eq!((buffer.until(), buffer.oversized()), (Timestamp(7), None));
        assert_eq!(commits(buffer, 9), ["5 c", "6 d"]);
    }

    #[test]
    fn a_commit_above_the_buffer_size_is_reported_once_it_is_next() {
        let mut buffer = filled(1, &[("a", 1, 8), ("b", 1, 8), ("c", 2, 5)]);
        assert_eq!(buffer.oversized(), Some(Timestamp(8)));
        buffer.add(&version("d", 3, 6));
        assert_eq!((buffer.until(), buffer.oversized()), (Timestamp(5), None));
    }
}
