//! Storage layout of raw values beside transactional data.
//!
//! In API versions 1ttl and 2 a raw value is stored in the family named by its client, because
//! there are no transactions, or their keys have another prefix. In API version 1 any two keys may
//! collide. There a raw key that could be a transactional key of the same family is stored in a
//! separate family, and so are all raw keys in the families `lock` and `write`, which transactions
//! iterate over:
//!
//! ```text
//! client's family   stored in            stored by earlier releases in
//! default           default              default
//!   encoded !ts(8)  raw-default          default, among long values of transactions
//! lock              raw-lock             lock, among locks
//! write             raw-write            write, among write records
//! ```
//!
//! Values of earlier releases are read in their old place if they are [not
//! transactional](kiva_txn::classify). The next write to the key deletes them. A value in the
//! separate family hides an older one.
//!
//! At cluster version 1 values are written to the old place, where old binaries find them. A write
//! that would damage transactional data there is refused.

use std::cmp::Ordering;
use std::mem;
use std::sync::Mutex;

use bytes::Bytes;
use kiva_base::api_version::ApiVersion;
use kiva_base::{
    ClusterVersion, EncodedKey, Feature, FeatureDisabled, IgnorePoison, KeyRange, codec,
};
use kiva_engine::{Cf, EngineError, EngineSnapshot, Iter, Order, ValueFilter, WriteBatch};
use kiva_txn::classify::{PairClassifier, is_txn_record, may_be_txn_key};

use super::value::{HEADER_SIZE_MAX, expiry_of_value};
use crate::command::{LatchKeys, RegionView};
use crate::error::Error;

/// Returns the separate family for raw values of this family.
pub(crate) fn raw_family(cf: Cf) -> Cf {
    match cf {
        Cf::Default => Cf::RawDefault,
        Cf::Lock => Cf::RawLock,
        Cf::Write => Cf::RawWrite,
        other => other,
    }
}

/// Returns true if the value of this stored key is in the separate family.
fn uses_raw_family(api: ApiVersion, cf: Cf, key: &[u8]) -> bool {
    api == ApiVersion::V1 && (cf != Cf::Default || may_be_txn_key(Cf::Default, key))
}

/// Returns the latches for a write to these stored keys. If a transaction could write a version at
/// the same stored key, its user key is latched too.
pub(super) fn latches(api: ApiVersion, mut keys: LatchKeys) -> LatchKeys {
    if api == ApiVersion::V1 {
        let names = keys.iter().filter_map(|key| {
            codec::split_version(key.as_bytes()).map(|(name, _)| EncodedKey(key.0.slice_ref(name)))
        });
        let names: Vec<_> = names.collect();
        keys.extend(names);
    }
    keys
}

impl RegionView<'_> {
    /// Returns the stored bytes of a raw key.
    pub(super) fn raw_bytes(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, Error> {
        if !uses_raw_family(self.api, cf, key) {
            return Ok(self.snapshot.get(cf, key)?);
        }
        match self.snapshot.get(raw_family(cf), key)? {
            Some(value) => Ok(Some(value)),
            None => self.legacy_raw_bytes(cf, key),
        }
    }

    /// Returns the stored bytes of a raw key from the place used by earlier releases.
    fn legacy_raw_bytes(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let Some(value) = self.snapshot.get(cf, key)? else { return Ok(None) };
        let is_txn_pair =
            PairClassifier::new(self.snapshot, Order::Forward).is_txn_pair(cf, key, &value)?;
        Ok((!is_txn_pair).then_some(value))
    }

    /// Sets the stored bytes of a raw key.
    pub(super) fn put_raw(
        &self,
        batch: &mut WriteBatch,
        cf: Cf,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), Error> {
        if !uses_raw_family(self.api, cf, key) {
            batch.put(cf, key, value);
            return Ok(());
        }
        if let Some(disabled) = self.separate_family_disabled(cf, key)? {
            let has_txn_pair =
                self.snapshot.get(cf, key)?.is_some() && self.legacy_raw_bytes(cf, key)?.is_none();
            if has_txn_pair || is_txn_record(cf, key, value) {
                return Err(disabled.into());
            }
            batch.put(cf, key, value);
            return Ok(());
        }
        self.delete_legacy_raw(batch, cf, key)?;
        batch.put(raw_family(cf), key, value);
        Ok(())
    }

    /// Deletes a raw key.
    pub(super) fn delete_raw(
        &self,
        batch: &mut WriteBatch,
        cf: Cf,
        key: &[u8],
    ) -> Result<(), Error> {
        if !uses_raw_family(self.api, cf, key) {
            batch.delete(cf, key);
            return Ok(());
        }
        self.delete_legacy_raw(batch, cf, key)?;
        if self.separate_family_disabled(cf, key)?.is_none() {
            batch.delete(raw_family(cf), key);
        }
        Ok(())
    }

    /// Returns the reason if this key must not be written to the separate family. A value there
    /// proves that an earlier leader knew of a higher cluster version, and would hide any other.
    fn separate_family_disabled(
        &self,
        cf: Cf,
        key: &[u8],
    ) -> Result<Option<FeatureDisabled>, Error> {
        match self.cluster_version.check(Feature::SeparateFamilies) {
            Err(disabled) if self.snapshot.get(raw_family(cf), key)?.is_none() => {
                Ok(Some(disabled))
            }
            _ => Ok(None),
        }
    }

    fn delete_legacy_raw(&self, batch: &mut WriteBatch, cf: Cf, key: &[u8]) -> Result<(), Error> {
        if self.legacy_raw_bytes(cf, key)?.is_some() {
            batch.delete(cf, key);
        }
        Ok(())
    }

    /// Iterates over the stored raw pairs of a family that have not expired, in order.
    pub(super) fn raw_pairs(&self, scan: StoredScan<'_>) -> RawPairs<'_> {
        let StoredScan { cf, range, order, is_key_only } = scan;
        let is_shared = self.api == ApiVersion::V1;
        let stream = |stored_cf| PairStream {
            pairs: self.snapshot.iter(stored_cf, range, order),
            now_s: self.api.has_ttl().then_some(self.now_s),
            // Among records of transactions, the classifier needs the values.
            is_header_enough: is_key_only && (cf == Cf::Default || !is_shared),
            next: None,
        };
        let separate = (is_shared && self.snapshot.may_contain(raw_family(cf)))
            .then(|| stream(raw_family(cf)));
        let classifier = is_shared.then(|| PairClassifier::new(self.snapshot, order));
        RawPairs { cf, order, client_family: stream(cf), raw_family: separate, classifier }
    }
}

/// Scan of raw pairs by their stored keys.
#[derive(Clone, Copy)]
pub(super) struct StoredScan<'a> {
    /// Family of the client.
    pub(super) cf: Cf,
    pub(super) range: &'a KeyRange,
    pub(super) order: Order,
    /// True if the values may end after their expiry, which saves reading large ones.
    pub(super) is_key_only: bool,
}

impl<'a> StoredScan<'a> {
    /// Creates a forward scan with values.
    pub(super) fn new(cf: Cf, range: &'a KeyRange) -> Self {
        Self { cf, range, order: Order::Forward, is_key_only: false }
    }
}

/// Stored key and value.
type StoredPair = (Bytes, Bytes);

/// Iterator over stored raw pairs, merged from the client's family and the separate one.
pub(super) struct RawPairs<'a> {
    cf: Cf,
    order: Order,
    client_family: PairStream,
    /// Pairs of the separate family; `None` if it is empty, which is the usual case.
    raw_family: Option<PairStream>,
    /// Filter for transactional pairs; `None` if there can be none.
    classifier: Option<PairClassifier<'a>>,
}

/// Iterator over one family, with a buffered pair.
struct PairStream {
    pairs: Box<dyn Iter>,
    /// Unix second by which values expire; `None` if they have no expiry.
    now_s: Option<u64>,
    is_header_enough: bool,
    next: Option<StoredPair>,
}

impl PairStream {
    fn take(&mut self) -> Result<Option<StoredPair>, EngineError> {
        match self.next.take() {
            Some(pair) => Ok(Some(pair)),
            None => self.read(),
        }
    }

    fn read(&mut self) -> Result<Option<StoredPair>, EngineError> {
        let Self { now_s, is_header_enough, .. } = *self;
        if now_s.is_none() && !is_header_enough {
            return self.pairs.next();
        }
        let header_len = if now_s.is_some() { HEADER_SIZE_MAX } else { 0 };
        let is_dead = &|header: &[u8]| {
            now_s.is_some_and(|now_s| expiry_of_value(header).is_some_and(|it| it <= now_s))
        };
        self.pairs.next_live(ValueFilter { header_len, is_dead, is_header_enough })
    }
}

impl RawPairs<'_> {
    /// Returns the next pair.
    pub(super) fn next(&mut self) -> Result<Option<StoredPair>, Error> {
        let old = self.next_in_client_family()?;
        let Some(separate) = &mut self.raw_family else { return Ok(old) };
        let (old, new) = match (old, separate.take()?) {
            (Some(old), Some(new)) => (old, new),
            (old, new) => return Ok(old.or(new)),
        };
        let order = match self.order {
            Order::Forward => new.0.cmp(&old.0),
            Order::Reverse => old.0.cmp(&new.0),
        };
        Ok(Some(match order {
            Ordering::Less => {
                self.client_family.next = Some(old);
                new
            }
            // The older value is hidden.
            Ordering::Equal => new,
            Ordering::Greater => {
                separate.next = Some(new);
                old
            }
        }))
    }

    /// Returns the next pair of the client's family that is not transactional.
    fn next_in_client_family(&mut self) -> Result<Option<StoredPair>, Error> {
        // A buffered pair was classified already.
        if self.client_family.next.is_some() {
            return Ok(self.client_family.next.take());
        }
        while let Some((key, value)) = self.client_family.read()? {
            let is_txn_pair = match &mut self.classifier {
                Some(classifier) => classifier.is_txn_pair(self.cf, &key, &value)?,
                None => false,
            };
            if !is_txn_pair {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }
}

/// Snapshot for the decision of a transaction. Raw data that an earlier release stored at the key
/// of a lock or write record is hidden from it, and is moved to the separate family before the
/// transaction writes.
pub(crate) struct LegacyRawRelocation<'a> {
    below: &'a dyn EngineSnapshot,
    found: Mutex<Vec<(Cf, Bytes, Bytes)>>,
}

impl<'a> LegacyRawRelocation<'a> {
    /// Creates the snapshot, with no raw data found yet.
    pub(crate) fn new(below: &'a dyn EngineSnapshot) -> Self {
        Self { below, found: Mutex::default() }
    }

    /// Adds the moves of the raw data found to the batch of the transaction.
    pub(crate) fn add_relocation(
        self,
        batch: &mut WriteBatch,
        version: ClusterVersion,
    ) -> Result<(), FeatureDisabled> {
        let mut found = self.found.into_inner().ignore_poison();
        if found.is_empty() || batch.is_empty() {
            return Ok(());
        }
        version.check(Feature::SeparateFamilies)?;
        found.sort();
        found.dedup();
        let decided = mem::take(batch);
        for (cf, key, value) in found {
            batch.delete(cf, &key);
            batch.put(raw_family(cf), &key, &value);
        }
        batch.append(&decided);
        Ok(())
    }
}

impl EngineSnapshot for LegacyRawRelocation<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let found = self.below.get(cf, key)?;
        let Some(value) = &found else { return Ok(None) };
        if !matches!(cf, Cf::Lock | Cf::Write) || is_txn_record(cf, key, value) {
            return Ok(found);
        }
        let mut legacy = self.found.lock().ignore_poison();
        // A newer value in the separate family hides this one.
        if self.below.get(raw_family(cf), key)?.is_none() {
            legacy.push((cf, Bytes::copy_from_slice(key), value.clone()));
        }
        Ok(None)
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        self.below.iter(cf, range, order)
    }

    fn may_contain(&self, cf: Cf) -> bool {
        self.below.may_contain(cf)
    }
}
