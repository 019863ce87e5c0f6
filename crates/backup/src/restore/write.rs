//! Writes of the records of one file into the cluster. Every write may be repeated.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use kiva_base::Timestamp;
use kiva_client::{Client, Key, KvPair, Raw};

use super::plan::{PlannedFile, RestoreTarget};
use crate::error::BackupError;
use crate::job::BackupJob;
use crate::limits::{KEY_REQUESTS_AT_ONCE, WRITE_KEYS, WRITES_AT_ONCE};
use crate::record::{BackupRecord, PairSum, batches};
use crate::runtime;
use crate::scope::DataKind;
use crate::task::BackupTask;

/// Difference between the clocks of this machine and a store, and the rounding of a TTL, that the
/// check of an expiring key allows for, in seconds.
const EXPIRY_TOLERANCE_S: u64 = 2;

impl BackupJob<'_> {
    /// Has a store write a file. Returns `None` if that is left to the caller.
    pub(super) async fn dispatch_file(
        &self,
        file: &PlannedFile,
        target: &RestoreTarget,
        client: &Client,
    ) -> Result<Option<PairSum>, BackupError> {
        let selected = file.keys.ranges().first().map(|keys| keys.start().clone());
        let first =
            target.target_key(selected.unwrap_or_default().max(file.entry.range.start().clone()));
        let file = file.clone();
        let target = target.clone();
        let task = BackupTask::Write { file, target, commit_ts: Timestamp::ZERO };
        Ok(self.dispatch(client, &first, &task).await?.map(|result| result.sum))
    }

    /// Writes a file, and returns its effect on the checksum of the target. With `import_ts`,
    /// transactional keys are imported as tables instead of being committed by transactions.
    pub(crate) async fn write_file(
        &self,
        file: &PlannedFile,
        target: &RestoreTarget,
        client: &Client,
        import_ts: Option<Timestamp>,
    ) -> Result<PairSum, BackupError> {
        let mut sum = PairSum::default();
        let mut ignored = PairSum::default();
        let records = self.location.read_records(&file.folder, &file.entry).await?;
        let records = records
            .filter(|it| {
                let sum = if target.inexact.contains(&it.key) { &mut ignored } else { &mut sum };
                file.keys.contains(&it.key) && it.replay(file.window, sum)
            })
            .map(|record| BackupRecord { key: target.target_key(record.key), ..record });
        if let (Some(ts), DataKind::Txn) = (import_ts, &target.target.kind) {
            let records = Vec::from_iter(records);
            self.throttle(records.iter().map(BackupRecord::size).sum()).await;
            client.import(ts, records.into_iter().map(|it| (Key(it.key), it.value))).await?;
            self.progress.advance(file.entry.plain_size, 0);
            return Ok(sum);
        }
        let steps_left = Cell::new(file.entry.plain_size);
        let writes = stream::iter(batches(records, WRITE_KEYS)).map(async |batch| {
            let size = batch.iter().map(BackupRecord::size).sum();
            self.throttle(size).await;
            let steps = steps_left.get().min(size as u64);
            steps_left.set(steps_left.get() - steps);
            self.progress.advance(steps, 0);
            match &target.target.kind {
                DataKind::Txn => self.retry(|| commit(client, &batch)).await,
                DataKind::Raw(cf) => {
                    let raw = client.raw().with_cf(cf.as_str());
                    self.retry(|| put_raw(&raw, &batch)).await?;
                    if self.retry(|| has_expiring_keys(&raw, &batch)).await? {
                        Ok(())
                    } else {
                        Err(BackupError::Mismatch(target.target.to_string()))
                    }
                }
            }
        });
        writes.buffer_unordered(WRITES_AT_ONCE).try_collect::<()>().await?;
        self.progress.advance(steps_left.get(), 0);
        Ok(sum)
    }
}

/// Writes a batch in one transaction. An attempt that arrives after a later write of one of its
/// keys fails with a write conflict, so it cannot undo a later layer.
async fn commit(client: &Client, batch: &[BackupRecord]) -> Result<(), BackupError> {
    let mut txn = client.begin().await?;
    for BackupRecord { key, value, .. } in batch.iter().cloned() {
        match value {
            Some(value) => txn.put(key, value),
            None => txn.delete(key),
        }
    }
    if let Some(secondaries) = txn.commit_primary().await?.and_then(|done| done.secondaries) {
        secondaries.await;
    }
    Ok(())
}

/// Writes the raw pairs that have not expired, with the rest of their TTLs.
async fn put_raw(raw: &Raw, batch: &[BackupRecord]) -> Result<(), BackupError> {
    let now_s = runtime::wall_s();
    // A request has one TTL for all its pairs.
    let mut by_ttl: BTreeMap<u64, Vec<KvPair>> = BTreeMap::new();
    for BackupRecord { key, value, expires_at_s, .. } in batch.iter().cloned() {
        // An expired pair is left out: a TTL of zero would make it live for ever.
        if let Some(value) = value.filter(|_| expires_at_s.is_none_or(|at| at > now_s)) {
            let ttl_s = expires_at_s.map_or(0, |at| at - now_s);
            by_ttl.entry(ttl_s).or_default().push(KvPair { key: Key(key), value });
        }
    }
    let puts =
        stream::iter(by_ttl).map(|(ttl_s, pairs)| raw.batch_put(pairs, Duration::from_secs(ttl_s)));
    Ok(puts.buffer_unordered(KEY_REQUESTS_AT_ONCE).try_collect().await?)
}

/// Reads the keys with a TTL back, which the final checksum leaves out. Returns true if each has
/// its value or has expired.
async fn has_expiring_keys(raw: &Raw, batch: &[BackupRecord]) -> Result<bool, BackupError> {
    let expiring = || batch.iter().filter(|record| record.expires_at_s.is_some());
    let found = raw.batch_get(expiring().map(|record| Key(record.key.clone())).collect()).await?;
    let found: BTreeMap<_, _> = found.into_iter().map(|pair| (pair.key.0, pair.value)).collect();
    let expired_s = runtime::wall_s() + EXPIRY_TOLERANCE_S;
    Ok(expiring().all(|record| match found.get(&record.key) {
        None => record.expires_at_s <= Some(expired_s),
        found => found == record.value.as_ref(),
    }))
}
