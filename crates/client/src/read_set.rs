//! Reads of a transaction, and their validation if it is serializable.
//!
//! A transaction whose reads give the same results at its commit timestamp is equivalent to one
//! that ran entirely at that moment (Yabandeh and Gómez Ferro, "A Critique of Snapshot Isolation",
//! EuroSys 2012). The repeated reads are ordinary ones, so no later commit can go below them,
//! whatever client it comes from.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes};
use futures_util::future::{try_join, try_join_all};
use kiva_base::error::ConflictReason;
use kiva_base::{IgnorePoison, Key, KeyError, KeyRange, Order, Timestamp, successor};

use crate::error::{CommitError, TxnReadError};
use crate::keyspace::KeyCodec;
use crate::knobs::{REGION_CONCURRENCY, SCAN_PAGE, STORE_VALIDATED_READS_MAX};
use crate::options::IsolationLevel;
use crate::raw::KvPair;
use crate::runtime::SecretHasher;
use crate::snapshot::Snapshot;

/// Keys and ranges that were read, with hashes of the results. A read by another process has no
/// hash: the validation repeats it at the start timestamp as well.
#[derive(Default)]
pub(crate) struct ReadSet {
    hasher: SecretHasher,
    /// Set if the reads are never validated.
    skips_hashes: bool,
    keys: BTreeMap<Key, Option<u64>>,
    scans: Vec<(KeyRange, Option<ScanDigest>)>,
}

/// Reads of a transaction, to which its streams add. Clones share them.
#[derive(Clone)]
pub(crate) struct SharedReads(Arc<Mutex<ReadSet>>);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct ScanDigest {
    pairs: usize,
    hash: u64,
}

impl SharedReads {
    pub(crate) fn new(isolation: IsolationLevel) -> Self {
        let skips_hashes = isolation != IsolationLevel::Serializable;
        Self(Arc::new(Mutex::new(ReadSet { skips_hashes, ..ReadSet::default() })))
    }

    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut ReadSet) -> T) -> T {
        change(&mut self.0.lock().ignore_poison())
    }
}

/// Returns the range of a single key.
pub(crate) fn range_of(key: &Key) -> KeyRange {
    KeyRange::new(key.0.clone(), successor(&key.0)).expect("a key is below its successor")
}

impl ReadSet {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.scans.is_empty()
    }

    /// Returns the number of keys and scanned pairs, as far as known.
    pub(crate) fn len(&self) -> usize {
        let digests = self.scans.iter().filter_map(|(_, digest)| *digest);
        self.keys.len() + digests.map(|digest| digest.pairs).sum::<usize>()
    }

    pub(crate) fn add_key(&mut self, key: Key, value: Option<&Bytes>) {
        self.keys.entry(key).or_insert((!self.skips_hashes).then(|| self.hasher.hash_one(value)));
    }

    /// Adds a key that another process has read.
    pub(crate) fn add_foreign_key(&mut self, key: Key) {
        self.keys.entry(key).or_insert(None);
    }

    /// Adds a range that another process has scanned.
    pub(crate) fn add_foreign_range(&mut self, range: KeyRange) {
        self.scans.push((range, None));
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
        self.add_page(read.unwrap_or(range), pairs);
    }

    /// Adds a range with all its pairs. The pages of one scan become one range.
    pub(crate) fn add_page(&mut self, range: KeyRange, pairs: &[KvPair]) {
        let hasher = &self.hasher;
        let pairs = if self.skips_hashes { &[] } else { pairs };
        if let Some((last, Some(digest))) = self.scans.last_mut()
            && let Some(both) = last.merge(&range)
        {
            *last = both;
            digest.add(hasher, pairs);
            return;
        }
        let mut digest = ScanDigest::default();
        digest.add(hasher, pairs);
        self.scans.push((range, Some(digest)));
    }

    /// Returns those of the keys that were read or scanned.
    pub(crate) fn among(&self, mut keys: BTreeSet<Key>) -> Vec<Key> {
        let mut found = Vec::from_iter(keys.extract_if(.., |key| self.keys.contains_key(key)));
        for (range, _) in &self.scans {
            let start = Key(range.start().clone());
            while let Some(key) = keys.range(&start..).next().filter(|it| range.contains(&it.0)) {
                found.extend(keys.take(&key.clone()));
            }
        }
        found
    }

    pub(crate) fn retain_keys(&mut self, keep: impl Fn(&Key) -> bool) {
        self.keys.retain(|key, _| keep(key));
    }

    /// Returns all reads as ranges of user keys.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = KeyRange> {
        self.keys.keys().map(range_of).chain(self.scans.iter().map(|(range, _)| range.clone()))
    }

    /// Returns all reads in wire form, if they are few enough for a store to validate.
    pub(crate) fn wire_ranges(&self, codec: &KeyCodec) -> Option<Vec<KeyRange>> {
        if STORE_VALIDATED_READS_MAX.is_exceeded(self.keys.len() + self.scans.len()) {
            return None;
        }
        let wire = self.ranges().map(|range| codec.wire_range(&range));
        wire.map(|(start, end)| KeyRange::new(start, end)).collect()
    }

    /// Repeats all reads, and fails with a conflict if a result differs or may yet differ.
    pub(crate) async fn validate(
        &self,
        at: Snapshot,
        start_ts: Timestamp,
    ) -> Result<(), CommitError> {
        let start = Snapshot::new(at.core().clone(), start_ts).with_timeout(at.timeout());
        let [start, at] = [start, at].map(|snapshot| snapshot.validating(start_ts));
        let changed = try_join(self.changed_key(&start, &at), self.changed_scan(&start, &at));
        let (key, rival) = match changed.await {
            Ok((None, None)) => return Ok(()),
            Ok((Some(key), _) | (_, Some(key))) => (key, Timestamp::ZERO),
            Err(TxnReadError::Refused(KeyError::Locked(lock))) => (lock.key, lock.start_ts),
            Err(error) => return Err(CommitError::from_read(error)),
        };
        Err(CommitError::conflict(start_ts, key, rival, ConflictReason::RcCheckTs))
    }

    async fn changed_key(
        &self,
        start: &Snapshot,
        at: &Snapshot,
    ) -> Result<Option<Key>, TxnReadError> {
        let foreign = self.keys.iter().filter(|(_, hash)| hash.is_none()).map(|(key, _)| key);
        let before = self.hash_keys(start, foreign.cloned().collect());
        let after = self.hash_keys(at, self.keys.keys().cloned().collect());
        let (before, after) = try_join(before, after).await?;
        let absent = self.hasher.hash_one(None::<&Bytes>);
        let hash_in = |found: &BTreeMap<Key, u64>, key| found.get(key).copied().unwrap_or(absent);
        let changed = self.keys.iter().find(|&(key, hash)| {
            hash.unwrap_or_else(|| hash_in(&before, key)) != hash_in(&after, key)
        });
        Ok(changed.map(|(key, _)| key.clone()))
    }

    /// Returns the hashes of the existing keys.
    async fn hash_keys(
        &self,
        snapshot: &Snapshot,
        keys: Vec<Key>,
    ) -> Result<BTreeMap<Key, u64>, TxnReadError> {
        let hash = |value: Bytes| {
            Ok(Bytes::copy_from_slice(&self.hasher.hash_one(Some(&value)).to_be_bytes()))
        };
        let found = snapshot.batch_get_mapped(keys, &hash).await?;
        Ok(found.into_iter().map(|mut pair| (pair.key, pair.value.get_u64())).collect())
    }

    /// Returns the start of a range that has changed.
    async fn changed_scan(
        &self,
        start: &Snapshot,
        at: &Snapshot,
    ) -> Result<Option<Key>, TxnReadError> {
        for scans in self.scans.chunks(REGION_CONCURRENCY.get()) {
            let checks =
                scans.iter().map(|(range, digest)| self.is_same(start, at, range, *digest));
            let are_same = try_join_all(Vec::from_iter(checks)).await?;
            if let Some(position) = are_same.iter().position(|is_same| !is_same) {
                return Ok(Some(Key(scans[position].0.start().clone())));
            }
        }
        Ok(None)
    }

    async fn is_same(
        &self,
        start: &Snapshot,
        at: &Snapshot,
        range: &KeyRange,
        known: Option<ScanDigest>,
    ) -> Result<bool, TxnReadError> {
        let before = match known {
            Some(digest) => digest,
            None => self.digest(start, range.clone(), usize::MAX).await?,
        };
        // One more pair is enough to tell a difference.
        Ok(self.digest(at, range.clone(), before.pairs + 1).await? == before)
    }

    /// Returns the digest of the first `limit` pairs of a range, with one page in memory at a time.
    async fn digest(
        &self,
        snapshot: &Snapshot,
        mut rest: KeyRange,
        limit: usize,
    ) -> Result<ScanDigest, TxnReadError> {
        let mut digest = ScanDigest::default();
        if limit <= SCAN_PAGE.get() as usize {
            // The transaction has had as many in memory, and this saves the request for the end.
            digest.add(&self.hasher, &snapshot.scan(rest, limit).await?);
            return Ok(digest);
        }
        while digest.pairs < limit && !rest.is_empty() {
            let page = snapshot.scan_next_page(&mut rest, limit - digest.pairs).await?;
            digest.add(&self.hasher, &page);
        }
        Ok(digest)
    }
}

impl ScanDigest {
    fn add(&mut self, hasher: &SecretHasher, pairs: &[KvPair]) {
        self.pairs += pairs.len();
        for pair in pairs {
            self.hash ^= hasher.hash_one((&pair.key.0, &pair.value));
        }
    }
}
