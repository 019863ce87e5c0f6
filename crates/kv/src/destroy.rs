//! `UnsafeDestroyRange`: removes a range from this store only, with all its data.
//!
//! The request addresses no region and leaves no log entry. It is meant for ranges that are no
//! longer read or written, such as a dropped table.
//!
//! Backups and feeds still pass over such a range, and fail on a record without its value. So
//! records go first, and only after the replicas have applied their last commits.

use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{Key, KeyRange, Timestamp};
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
