//! Reads of a serializable transaction, and their validation.
//!
//! A transaction whose reads give the same results at its commit timestamp is equivalent to one
//! that ran entirely at that moment (Yabandeh and Gómez Ferro, "A Critique of Snapshot Isolation",
//! EuroSys 2012). The repeated reads are ordinary ones, so no later commit can go below them,
//! whatever client it comes from.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use kiva_api::store::SerializablePrewrite;
use kiva_base::error::ConflictReason;
use kiva_base::{Key, KeyError, KeyRange, Order, Timestamp, successor};

use crate::error::{CommitError, TxnReadError};
use crate::keyspace::KeyCodec;
use crate::limits::REGION_CONCURRENCY;
use crate::raw::KvPair;
use crate::runtime::SecretHasher;
use crate::snapshot::Snapshot;

/// Keys and ranges that were read, with hashes of the results.
#[derive(Default)]
pub(crate) struct ReadSet {
    hasher: SecretHasher,
    keys: BTreeMap<Key, u64>,
    scans: Vec<ScannedRange>,
}

struct ScannedRange {
    range: KeyRange,
    pairs: usize,
    hash: u64,
}

impl ReadSet {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.scans.is_empty()
    }

    pub(crate) fn add_key(&mut self, key: Key, value: Option<&Bytes>) {
        self.keys.entry(key).or_insert(self.hasher.hash_one(value));
    }

    /// Adds a scan. If it has reached its limit, the keys beyond its last one were not read.
    pub(crate) fn add_scan(
        &mut self,
        range: KeyRange,
        limit: usize,
        order: Order,
        pairs: &[KvPair],
    ) {
        let read = pairs.last().filter(|_| pairs.len() >= limit).and_then(|last| match order {
            Order::Forward => KeyRange::new(range.start().clone(), successor(&last.key.0)),
            Order::Reverse => KeyRange::new(last.key.0.clone(), range.end().clone()),
        });
        let range = read.unwrap_or(range);
        let hash = self.hash_of(pairs);
        self.scans.push(ScannedRange { range, pairs: pairs.len(), hash });
    }

    pub(crate) fn retain_keys(&mut self, keep: impl Fn(&Key) -> bool) {
        self.keys.retain(|key, _| keep(key));
    }

    fn hash_of(&self, pairs: &[KvPair]) -> u64 {
        pairs.iter().fold(0, |hash, pair| hash ^ self.hasher.hash_one((&pair.key.0, &pair.value)))
    }

    /// Returns all reads in wire form, if they are few enough for a store to validate.
    pub(crate) fn wire_ranges(&self, codec: &KeyCodec) -> Option<Vec<KeyRange>> {
        if self.keys.len() + self.scans.len() > SerializablePrewrite::READS_MAX {
            return None;
        }
        let keys =
            self.keys.keys().map(|key| codec.wire(key)).map(|it| (it.clone(), successor(&it)));
        let scans = self.scans.iter().map(|scan| codec.wire_range(&scan.range));
        keys.chain(scans).map(|(start, end)| KeyRange::new(start, end)).collect()
    }

    /// Repeats all reads, and fails with a conflict if a result differs or may yet differ.
    pub(crate) async fn validate(
        &self,
        at: Snapshot,
        start_ts: Timestamp,
    ) -> Result<(), CommitError> {
        let at = at.validating(start_ts);
        let (key, conflict_start_ts) =
            match try_join(self.changed_key(&at), self.changed_scan(&at)).await {
                Ok((None, None)) => return Ok(()),
                Ok((Some(key), _) | (_, Some(key))) => (key, Timestamp::ZERO),
                Err(TxnReadError::Refused(KeyError::Locked(lock))) => (lock.key, lock.start_ts),
                Err(error) => return Err(not_committed(error)),
            };
        Err(CommitError::Conflict(KeyError::Conflict {
            start_ts,
            conflict_start_ts,
            conflict_commit_ts: Timestamp::ZERO,
            key,
            primary: Key::default(),
            reason: ConflictReason::RcCheckTs,
        }))
    }

    async fn changed_key(&self, at: &Snapshot) -> Result<Option<Key>, TxnReadError> {
        let found = at.batch_get(self.keys.keys().cloned().collect()).await?;
        let mut found = found.iter().peekable();
        let changed = self.keys.iter().find(|(key, hash)| {
            let value = found.next_if(|pair| pair.key == **key).map(|pair| &pair.value);
            self.hasher.hash_one(value) != **hash
        });
        Ok(changed.map(|(key, _)| key.clone()))
    }

    /// Returns the start of a range that has changed.
    async fn changed_scan(&self, at: &Snapshot) -> Result<Option<Key>, TxnReadError> {
        for scans in self.scans.chunks(REGION_CONCURRENCY) {
            let again =
                try_join_all(scans.iter().map(|it| at.scan(it.range.clone(), it.pairs + 1)));
            for (pairs, scan) in again.await?.iter().zip(scans) {
                if self.hash_of(pairs) != scan.hash {
                    return Ok(Some(Key(scan.range.start().clone())));
                }
            }
        }
        Ok(None)
    }
}

fn not_committed(error: TxnReadError) -> CommitError {
    match error {
        TxnReadError::Refused(error) => CommitError::Refused(error),
        TxnReadError::TooOld { as_of } => CommitError::RolledBack(KeyError::TooOld { as_of }),
        TxnReadError::Region(error) => CommitError::Region(error),
        TxnReadError::Unserved(name) => CommitError::Unserved(name),
        TxnReadError::GaveUp(error) => CommitError::GaveUp(error),
        TxnReadError::Scheduler(error) => CommitError::Scheduler(error),
        TxnReadError::Malformed(error) => CommitError::Malformed(error),
    }
}
