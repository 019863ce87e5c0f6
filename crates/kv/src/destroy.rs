//! `UnsafeDestroyRange`: removes a range from this store only, with all its data.
//!
//! The request addresses no region and leaves no log entry. It is meant for ranges that are no
//! longer read or written, such as a dropped table.
//!
//! Backups and feeds still pass over such a range, and fail on a record without its value. So
//! records go first, and only after the replicas have applied their last commits.

use bytes::Bytes;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{Key, KeyRange, RangeSet, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, WriteBatch};
use kiva_txn::classify::{is_txn_record, legacy_value_key};

use crate::error::Error;
use crate::executor::Executor;
use crate::latch::LatchScope;
use crate::raw::delete_range::delete_chunk;

impl Executor {
    /// Removes `start..end` from this store in batches. Returns when the removal is durable. Empty
    /// bounds are unbounded; a reversed range is empty.
    ///
    /// In API version 1 the bounds are transactional keys, and only transactional data is removed.
    /// In the other versions all client data is removed.
    pub async fn destroy_range(&self, start: &Key, end: &Key) -> Result<(), Error> {
        // The bounds are transactional keys wherever transactions are possible, as in TiKV.
        let mode = match self.api() {
            ApiVersion::V1 | ApiVersion::V2 => KeyMode::Txn,
            ApiVersion::V1Ttl => KeyMode::Raw,
        };
        let Some(range) = self.api().stored_range(mode, start, end).filter(|it| !it.is_empty())
        else {
            return Ok(());
        };
        let keys = KeyRange::new(start.0.clone(), end.0.clone()).filter(|_| mode == KeyMode::Txn);
        self.journaled(keys, Timestamp::ZERO, self.destroy_stored(range)).await
    }

    async fn destroy_stored(&self, range: KeyRange) -> Result<(), Error> {
        self.catch_up_range(&range).await?;
        self.router().suspend_consistency_checks(range.clone());
        let lost = delete_keys(self.api(), &self.keys_beyond_repair(&range));
        if !lost.is_empty() {
            let _latches = self.latches().acquire(LatchScope::All).await;
            self.router().engine().write(&lost)?;
        }
        let mut families = client_families(self.api()).to_vec();
        families.sort_by_key(|cf| !matches!(cf, Cf::Lock | Cf::Write));
        for cf in families {
            self.destroy_in_family(cf, range.clone()).await?;
        }
        for (_, region) in self.router().ranges().iter().filter(|(it, _)| it.overlaps(&range)) {
            self.concurrency_manager().forget_locks(*region, &range);
        }
        // No log entry would repeat the removal after a crash, so it must be flushed.
        let engine = self.router().engine().clone();
        Ok(self.run_blocking(move || engine.flush()).await.map_err(|_| Error::Unknown)??)
    }

    /// Returns the parts of a range with keys that no replica can read. They have to be deleted
    /// unseen, although API version 1 may have raw pairs among them.
    pub(crate) fn keys_beyond_repair(&self, range: &KeyRange) -> RangeSet {
        let mut lost = self.router().engine().lost_ranges();
        lost.retain(|it| client_families(self.api()).contains(&it.cf) && it.range.overlaps(range));
        if lost.is_empty() {
            return RangeSet::default();
        }
        let keys = RangeSet::from_iter(lost.iter().map(|it| whole_keys(&it.range)));
        let regions = self.router().ranges().into_iter();
        let repairable = regions.filter(|(_, region)| self.router().is_repairable(*region));
        keys.within(range).without(&repairable.map(|(range, _)| range).collect())
    }

    async fn destroy_in_family(&self, cf: Cf, range: KeyRange) -> Result<(), Error> {
        let mut remaining = Some(range);
        while let Some(range) = remaining.take().filter(|range| !range.is_empty()) {
            // A large table takes minutes. While the pool reads a chunk, the caller's thread serves
            // its connections. The latches come afterwards, as the job may wait behind long reads.
            let api = self.api();
            let view = self.router().engine().snapshot();
            let read_chunk = self.run_blocking(move || {
                let mut batch = WriteBatch::new();
                delete_family_chunk(api, &*view, cf, &range, &mut batch).map(|rest| (batch, rest))
            });
            let (batch, rest) = read_chunk.await.map_err(|_| Error::Unknown)??;
            remaining = rest;
            if !batch.is_empty() {
                let _latches = self.latches().acquire(LatchScope::All).await;
                self.router().engine().write(&batch)?;
            }
        }
        Ok(())
    }
}

/// Returns the column families from which a range is removed.
pub(crate) fn client_families(api: ApiVersion) -> &'static [Cf] {
    match api {
        ApiVersion::V1 => &[Cf::Value, Cf::Lock, Cf::Write],
        ApiVersion::V1Ttl | ApiVersion::V2 => &Cf::OF_CLIENTS,
    }
}

/// Widens a range of stored keys to all records of its first and of its last key.
fn whole_keys(range: &KeyRange) -> KeyRange {
    let records = |bound: &Bytes| {
        let len = codec::encoded_prefix_len(bound).filter(|len| *len < bound.len())?;
        Some(KeyRange::prefix(bound.slice(..len)))
    };
    let divided = [range.start(), range.end()].into_iter().filter_map(records);
    divided.fold(range.clone(), |wide, records| wide.hull(&records))
}

/// Returns a batch that deletes ranges in all of these families, without reading them.
pub(crate) fn delete_keys(api: ApiVersion, keys: &RangeSet) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for range in keys.ranges() {
        for cf in client_families(api) {
            batch.delete_range(*cf, range);
        }
    }
    batch
}

/// Adds deletes for the first pairs of a range in one family to `batch`, except raw pairs of API
/// version 1. Returns the remaining range. The batch also deletes what is written between these
/// pairs after the snapshot, which is never raw data of that version.
pub(crate) fn delete_family_chunk(
    api: ApiVersion,
    view: &dyn EngineSnapshot,
    cf: Cf,
    range: &KeyRange,
    batch: &mut WriteBatch,
) -> Result<Option<KeyRange>, Error> {
    let mut values = WriteBatch::new();
    let remaining = delete_chunk(view, cf, range, batch, |key, value| {
        if api != ApiVersion::V1 {
            return Ok(true);
        }
        // Long values in the default family, written by earlier releases, are deleted with their
        // record.
        if let Some(key) = legacy_value_key(cf, key, value) {
            values.delete(Cf::Default, &key);
        }
        Ok(cf == Cf::Value || is_txn_record(cf, key, value))
    })?;
    batch.append(&values);
    Ok(remaining)
}
