//! Reads of committed changes, on which the change feed is built.

use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Key, KeyRange, LockInfo, Timestamp};

/// Bytes that a version counts besides its key and values, so that tiny ones fill a page too.
const VERSION_OVERHEAD: usize = 128;

/// Request for the versions of a range that were committed in `(after, until]`. It is a read at
/// `until`: once it has returned a page, no transaction adds a version to that page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanChanges {
    /// First version, included.
    pub start: VersionPosition,
    /// Upper bound of the keys, excluded.
    pub end: Key,
    /// Lower bound of the commit timestamps, excluded.
    pub after: Timestamp,
    /// Upper bound of the commit timestamps, included.
    pub until: Timestamp,
    /// Timestamp that was allocated before the client read the data up to `after`. The request is
    /// refused if an import may have added to that data since.
    pub seen_at: Timestamp,
    /// Total [size](KeyVersion::size) after which a page ends. Stores have a limit of their own.
    pub page_size: usize,
    /// Adds the value that each version has replaced.
    pub with_old_values: bool,
}

/// Request to a store for the parts of a range that it leads, and that have no locks up to `until`.
/// It is a read at `until` in all of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FindQuietRanges {
    /// Range of keys.
    pub range: KeyRange,
    /// Timestamp of the read.
    pub until: Timestamp,
    /// If set, [`ScanChanges`] from here on must find nothing, and locks count only as they do
    /// there.
    pub after: Option<Timestamp>,
    /// As in [`ScanChanges::seen_at`].
    pub seen_at: Timestamp,
}

/// Position among versions, which are sorted by key and then from newest to oldest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionPosition {
    /// Key of the version.
    pub key: Key,
    /// Commit timestamp of the version.
    pub commit_ts: Timestamp,
}

impl VersionPosition {
    /// Returns the position before all versions of a key.
    pub fn first_of(key: Key) -> Self {
        Self { key, commit_ts: Timestamp::MAX }
    }
}

/// Committed put or delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyVersion {
    /// Key that was written.
    pub key: Key,
    /// Start timestamp of the transaction, which identifies it.
    pub start_ts: Timestamp,
    /// Timestamp from which the version is visible.
    pub commit_ts: Timestamp,
    /// New value; `None` for a delete.
    pub value: Option<Bytes>,
    /// Replaced value; `None` if there was none, or if old values were not requested.
    pub old_value: Option<Bytes>,
}

impl KeyVersion {
    /// Returns the approximate size in memory, in bytes.
    pub fn size(&self) -> usize {
        let values = self.value.iter().chain(&self.old_value).map(Bytes::len);
        VERSION_OVERHEAD + self.key.as_bytes().len() + values.sum::<usize>()
    }
}

/// Reply to [`ScanChanges`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangePage {
    /// Complete page.
    Versions {
        /// Versions in order. May be empty although more pages follow.
        versions: Vec<KeyVersion>,
        /// Start of the next page; `None` if the part of the range inside the region is finished.
        next: Option<VersionPosition>,
    },
    /// Locks that may be committed in the interval, and must be resolved first. Never empty.
    Locked(Vec<LockInfo>),
}

/// Bulk import, range deletion or salvage. Unlike a transaction, it changes what past timestamps
/// read. The removal of locks by a flashback is one too, since it changes what `settle` finds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeChange {
    /// Range that includes all changed keys.
    pub range: KeyRange,
    /// First timestamp whose reads may change: that of the imported versions; zero for a deletion;
    /// `MAX` for the removal of locks.
    pub commit_ts: Timestamp,
    /// Timestamp that was allocated before the first write. It identifies the change.
    pub begin_ts: Timestamp,
    /// Timestamp that was allocated after the last write; until then, the end of a lease.
    pub end_ts: Timestamp,
}

impl RangeChange {
    /// Time after its last renewal at which the change of a crashed store counts as finished.
    pub const LEASE: Duration = Duration::from_secs(30);

    /// Returns the entry of a journal that is complete only after `end_ts`. It has the form of a
    /// deletion of all keys, so a reader that knows no gaps reads everything again.
    pub const fn gap(end_ts: Timestamp) -> Self {
        Self { range: KeyRange::ALL, commit_ts: Timestamp::ZERO, begin_ts: Timestamp::ZERO, end_ts }
    }

    /// Returns true for a [gap](Self::gap): a recovery or an upgrade has left any number of changes
    /// before its end unrecorded.
    pub fn is_gap(&self) -> bool {
        self.begin_ts.is_zero()
    }
}

/// Recent entries of the range journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeChanges {
    /// Changes in the order of their beginnings.
    pub changes: Vec<RangeChange>,
    /// GC safe point. Changes that ended below it may be missing.
    pub safe_point: Timestamp,
}
