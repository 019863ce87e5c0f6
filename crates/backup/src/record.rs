//! Records of data files, and the checksum over pairs.
//!
//! Each record of a change says for which moments it holds, and carries the hash of the pair that
//! it replaced. So the files of a segment can be restored in any order, and the checksum of the
//! result is known without keeping a key in memory.

use std::ops::AddAssign;

use bytes::{Buf, BufMut, Bytes};
use kiva_base::Timestamp;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::knobs::WRITE_BYTES;

const HAS_VALUE: u8 = 1;
const HAS_EXPIRY: u8 = 2;
const IS_CHANGE: u8 = 4;
const HAS_REPLACED: u8 = 8;

/// A pair, or a change of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupRecord {
    pub(crate) key: Bytes,
    /// Value; `None` for a deletion.
    pub(crate) value: Option<Bytes>,
    /// Expiry of a raw key in Unix seconds.
    pub(crate) expires_at_s: Option<u64>,
    /// Position among the versions of its key; `None` in a full copy.
    pub(crate) change: Option<VersionInterval>,
}

/// Interval in which a version is the current one, and its predecessor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VersionInterval {
    pub(crate) commit_ts: Timestamp,
    /// Commit timestamp of the next version; [`Timestamp::MAX`] for the last one of its segment.
    pub(crate) superseded_ts: Timestamp,
    /// [`pair_hash`] of the previous version; `None` if the key was absent.
    pub(crate) replaced: Option<u64>,
}

/// Commit timestamps above `after`, up to and including `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CommitWindow {
    #[serde(with = "crate::json_forms::timestamp")]
    pub(crate) after: Timestamp,
    #[serde(with = "crate::json_forms::timestamp")]
    pub(crate) until: Timestamp,
}

impl BackupRecord {
    /// Returns a pair without expiry.
    pub(crate) fn pair(key: Bytes, value: Bytes) -> Self {
        Self { key, value: Some(value), expires_at_s: None, change: None }
    }

    /// Returns the size of key and value.
    pub(crate) fn size(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    /// Adds the effect of the record within `window` to `sum`. Returns true if a restore has to
    /// write it, because it is the last version there.
    pub(crate) fn replay(&self, window: CommitWindow, sum: &mut PairSum) -> bool {
        let Some(change) = self.change else {
            sum.add_record(self);
            return true;
        };
        if change.commit_ts <= window.after || change.commit_ts > window.until {
            return false;
        }
        sum.add_record(self);
        if let Some(hash) = change.replaced {
            *sum += PairSum { pairs: -1, hash: hash.wrapping_neg() };
        }
        change.superseded_ts > window.until
    }

    /// Appends the encoded record.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let replaced = self.change.and_then(|change| change.replaced);
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        out.put_u8(
            flag(HAS_VALUE, self.value.is_some())
                | flag(HAS_EXPIRY, self.expires_at_s.is_some())
                | flag(IS_CHANGE, self.change.is_some())
                | flag(HAS_REPLACED, replaced.is_some()),
        );
        for bytes in [Some(&self.key), self.value.as_ref()].into_iter().flatten() {
            out.put_u32_le(bytes.len() as u32);
            out.extend_from_slice(bytes);
        }
        let commit_ts = self.change.map(|change| change.commit_ts.0);
        let superseded_ts = self.change.map(|change| change.superseded_ts.0);
        for number in [self.expires_at_s, commit_ts, superseded_ts, replaced].into_iter().flatten()
        {
            out.put_u64_le(number);
        }
    }

    /// Removes the first record from `input`; `None` if it is malformed.
    pub(crate) fn decode(input: &mut Bytes) -> Option<Self> {
        let flags = input.try_get_u8().ok().filter(|&flags| flags < 2 * HAS_REPLACED)?;
        let has = |flag| flags & flag != 0;
        let mut bytes = || {
            let size = input.try_get_u32_le().ok()? as usize;
            (size <= input.len()).then(|| input.split_to(size))
        };
        let key = bytes()?;
        let value = if has(HAS_VALUE) { Some(bytes()?) } else { None };
        let mut number = || input.try_get_u64_le().ok();
        let expires_at_s = if has(HAS_EXPIRY) { Some(number()?) } else { None };
        let mut change = None;
        if has(IS_CHANGE) {
            let commit_ts = Timestamp(number()?);
            let superseded_ts = Timestamp(number()?);
            let replaced = if has(HAS_REPLACED) { Some(number()?) } else { None };
            change = Some(VersionInterval { commit_ts, superseded_ts, replaced });
        }
        Some(Self { key, value, expires_at_s, change })
    }
}

/// Checksum of a set of pairs, independent of their order. The checksum of changes is a difference,
/// and may count fewer than zero pairs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct PairSum {
    pub(crate) pairs: i64,
    hash: u64,
}

impl PairSum {
    /// Adds the pair of a record. Keys with a TTL are left out: they may expire at any time.
    pub(crate) fn add_record(&mut self, record: &BackupRecord) {
        if let (Some(value), None) = (&record.value, record.expires_at_s) {
            *self += Self { pairs: 1, hash: pair_hash(&record.key, value) };
        }
    }
}

impl AddAssign for PairSum {
    fn add_assign(&mut self, other: Self) {
        self.pairs = self.pairs.wrapping_add(other.pairs);
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

/// Returns the hash of a pair.
pub(crate) fn pair_hash(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}

/// Groups records into writes.
pub(crate) fn batches(
    records: impl Iterator<Item = BackupRecord>,
    keys_max: usize,
) -> impl Iterator<Item = Vec<BackupRecord>> {
    let mut records = records.peekable();
    std::iter::from_fn(move || {
        let mut batch = vec![records.next()?];
        let mut size = batch[0].size();
        while batch.len() < keys_max
            && let Some(record) =
                records.next_if(|record| !WRITE_BYTES.is_exceeded(size + record.size()))
        {
            size += record.size();
            batch.push(record);
        }
        Some(batch)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Versions of `k`, which was `a` before: `b` at 10, deleted at 20, `c` at 30.
    fn history() -> Vec<BackupRecord> {
        let version = |value: Option<&'static str>, commit, next, old: Option<&str>| BackupRecord {
            key: "k".into(),
            value: value.map(Bytes::from),
            expires_at_s: None,
            change: Some(VersionInterval {
                commit_ts: Timestamp(commit),
                superseded_ts: Timestamp(next),
                replaced: old.map(|old| pair_hash(b"k", old.as_bytes())),
            }),
        };
        vec![
            version(Some("c"), 30, u64::MAX, None),
            version(None, 20, 30, Some("b")),
            version(Some("b"), 10, 20, Some("a")),
        ]
    }

    #[test]
    fn every_window_writes_its_last_version_and_predicts_the_checksum() {
        let value_at = |ts| match ts {
            ..10 => Some("a"),
            10..20 => Some("b"),
            20..30 => None,
            _ => Some("c"),
        };
        let sum_at = |ts| {
            let mut sum = PairSum::default();
            if let Some(value) = value_at(ts) {
                sum.add_record(&BackupRecord::pair("k".into(), value.into()));
            }
            sum
        };
        for (after, until) in (0..35).flat_map(|a| (a..35).map(move |u| (a, u))) {
            let window = CommitWindow { after: Timestamp(after), until: Timestamp(until) };
            let mut sum = sum_at(after);
            let mut records = history();
            records.retain(|record| record.replay(window, &mut sum));
            let written: Vec<_> = records.into_iter().map(|record| record.value).collect();
            let expected = (after / 10 != until / 10).then(|| value_at(until).map(Bytes::from));
            assert_eq!(written, Vec::from_iter(expected), "{window:?}");
            assert_eq!(sum, sum_at(until), "{window:?}");
        }
    }

    #[test]
    fn a_record_decodes_as_encoded_and_not_from_a_part() {
        let empty = BackupRecord::pair(Bytes::new(), Bytes::new());
        let expiring = BackupRecord { expires_at_s: Some(7), ..empty.clone() };
        for record in history().into_iter().chain([empty, expiring]) {
            let mut encoded = Vec::new();
            record.encode(&mut encoded);
            let mut encoded = Bytes::from(encoded);
            for size in 0..encoded.len() {
                assert_eq!(BackupRecord::decode(&mut encoded.slice(..size)), None);
            }
            assert_eq!(BackupRecord::decode(&mut encoded), Some(record));
            assert!(encoded.is_empty());
        }
    }
}
