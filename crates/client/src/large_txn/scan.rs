//! Scans of a large transaction, including its own writes.
//!
//! The client does not have all written keys, and stores do not merge locks into a scan. So a range
//! is read in chunks, each by three requests:
//!
//! ```text
//!  own locks ─▶ committed pairs ─▶ values of the locks
//!         ╰── up to the end of one reply ──╯
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::error::LockKind;
use kiva_base::{Key, KeyRange};
use tracing::instrument;

use super::LargeTransaction;
use super::read_flushed::FlushedKeys;
use crate::error::TxnReadError;
use crate::knobs::SCAN_PAGE;
use crate::own_writes;
use crate::raw::KvPair;

/// Minimum number of locks per request. Locks are small, and those of other transactions count as
/// well.
const SCANNED_LOCKS_MIN: usize = 64;

impl LargeTransaction {
    /// Returns the first `limit` pairs of `range` in key order.
    #[instrument(level = "debug", skip_all, fields(start_ts = %self.start_ts(), limit = limit))]
    pub async fn scan(&self, range: KeyRange, limit: usize) -> Result<Vec<KvPair>, TxnReadError> {
        let mut found = Vec::new();
        let mut range_left = Some(range).filter(|range| !range.is_empty());
        while let Some(range) = range_left.take()
            && found.len() < limit
        {
            let remaining = limit - found.len();
            let (pairs, rest) = self.scan_chunk(range, remaining).await?;
            found.extend(pairs.into_iter().take(remaining));
            range_left = rest;
        }
        Ok(found)
    }

    /// Returns the pairs of a first chunk, and the rest of the range. The chunk has more than
    /// `limit` pairs, or ends where a reply ended.
    async fn scan_chunk(
        &self,
        range: KeyRange,
        limit: usize,
    ) -> Result<(Vec<KvPair>, Option<KeyRange>), TxnReadError> {
        let timeout = self.snapshot.timeout();
        let locks = limit.max(SCANNED_LOCKS_MIN);
        let FlushedKeys { keys, next } = self.flusher.flushed_keys(&range, locks, timeout).await?;
        let mut chunk = range_before(range.clone(), next.as_ref());
        let mut puts = keys.iter().filter(|(_, kind)| *kind == LockKind::Put);
        // Pairs after that are not needed.
        chunk = range_before(chunk, puts.nth(limit).map(|(key, _)| &key.0));

        // Each deletion may hide one committed pair.
        let deleted = keys.iter().filter(|(_, kind)| *kind == LockKind::Delete).count();
        let buffered_deletes =
            self.buffered_in(&chunk).filter(|(_, value)| value.is_none()).count();
        let read_limit =
            limit.saturating_add((deleted + buffered_deletes).min(SCAN_PAGE.get() as usize));
        let stored = self.snapshot.scan(chunk.clone(), read_limit).await?;
        let last = stored.last().filter(|_| stored.len() >= read_limit);
        let next_key = last.map(|last| kiva_base::successor(last.key.as_bytes()));
        chunk = range_before(chunk, next_key.as_ref());

        let mut pairs: BTreeMap<Key, Bytes> =
            stored.into_iter().map(|pair| (pair.key, pair.value)).collect();
        let mut puts = Vec::new();
        for (key, kind) in keys.into_iter().filter(|(key, _)| chunk.contains(&key.0)) {
            match kind {
                LockKind::Put if self.buffered_value(&key).is_none() => puts.push(key),
                LockKind::Delete => drop(pairs.remove(&key)),
                LockKind::Put | LockKind::Lock | LockKind::Pessimistic => {}
            }
        }
        pairs.extend(self.flusher.values(&puts, timeout).await?);
        for (key, value) in self.buffered_in(&chunk) {
            match value {
                Some(value) => pairs.insert(key.clone(), value.clone()),
                None => pairs.remove(key),
            };
        }
        let pairs = pairs.into_iter().map(|(key, value)| KvPair { key, value });
        Ok((pairs.collect(), range.split_at(chunk.end()).map(|(_, rest)| rest)))
    }

    /// Returns writes of a range from the last flush and the buffer, the latter last because they
    /// are newer.
    fn buffered_in(&self, range: &KeyRange) -> impl Iterator<Item = (&Key, Option<&Bytes>)> {
        let last = self
            .flusher
            .last()
            .into_iter()
            .flat_map(|flushing| own_writes::in_range(flushing, range));
        let changes = last.chain(own_writes::in_range(self.buffer.changes(), range));
        changes.filter_map(|(key, change)| Some((key, own_writes::visible_value(change)?)))
    }
}

/// Truncates the range before a key.
fn range_before(range: KeyRange, key: Option<&Bytes>) -> KeyRange {
    key.and_then(|key| range.split_at(key)).map_or(range, |(before, _)| before)
}
