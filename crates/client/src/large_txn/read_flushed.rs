//! Reads flushed writes of a large transaction back from their locks.
//!
//! Stores return an empty value for a deleted key as well. The kind of the lock distinguishes the
//! two.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kiva_api::store::{BufferBatchGet, BufferedWrite, KvReply, KvRequest, ScanLock};
use kiva_base::error::{LockInfo, LockKind};
use kiva_base::{Key, KeyRange, Order, Timestamp};

use super::flush::{Flusher, LargeTxn};
use crate::error::TxnReadError;
use crate::knobs::{LOCKS_PAGE, REGION_CONCURRENCY};
use crate::multi_region::{MultiRegionCommand, ReplyError, send_to_regions, to_keys};
use crate::region_cache::Route;
use crate::region_request::{RetryPolicy, RouteLookup, unexpected_reply};
use crate::scan::ScanRange;

/// Flushed keys in key order, and the position to continue at.
#[derive(Default)]
pub(super) struct FlushedKeys {
    /// Keys with the kinds of their locks.
    pub(super) keys: Vec<(Key, LockKind)>,
    /// First key that was not scanned; `None` at the end.
    pub(super) next: Option<Bytes>,
}

impl Flusher {
    /// Returns the flushed writes of these keys: a value, or `None` for a deletion. Omits keys that
    /// were not written, or only locked.
    pub(super) async fn read_flushed(
        &self,
        keys: &[Key],
        timeout: Duration,
    ) -> Result<BTreeMap<Key, Option<Bytes>>, TxnReadError> {
        let values = self.values(keys, timeout).await?.into_iter();
        let (empty, non_empty): (Vec<_>, Vec<_>) = values.partition(|(_, value)| value.is_empty());
        let mut found: BTreeMap<_, _> =
            non_empty.into_iter().map(|(key, value)| (key, Some(value))).collect();
        let checks = empty.into_iter().map(|(key, _)| is_put(self.txn(), key, timeout));
        let mut checks = stream::iter(checks).buffer_unordered(REGION_CONCURRENCY.get());
        while let Some(answer) = checks.next().await {
            let (key, is_put) = answer?;
            found.insert(key, is_put.then(Bytes::new));
        }
        Ok(found)
    }

    /// Returns the flushed values as stores report them: an empty value may be a deletion.
    pub(super) async fn values(
        &self,
        keys: &[Key],
        timeout: Duration,
    ) -> Result<Vec<(Key, Bytes)>, TxnReadError> {
        let txn = self.txn();
        let core = &txn.core;
        let keys = keys.iter().map(|key| core.txn.wire(key));
        let keys: Vec<Bytes> = keys.filter(|key| self.may_contain(key)).collect();
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let command = ReadFlushedKeys { start_ts: txn.start_ts };
        let answers = send_to_regions(core, &command, keys, core.retry_state(timeout)).await;
        let answers = answers.map_err(|failure| failure.error)?.into_iter().flatten();
        answers.map(|(key, value)| Ok((core.txn.user(key.0)?, value.unwrap_or_default()))).collect()
    }

    /// Returns flushed keys from the beginning of a range. Scans at most `limit` locks.
    pub(super) async fn flushed_keys(
        &self,
        range: &KeyRange,
        limit: usize,
        timeout: Duration,
    ) -> Result<FlushedKeys, TxnReadError> {
        if self.primary().is_none() {
            return Ok(FlushedKeys::default());
        }
        let txn = self.txn();
        let codec = &txn.core.txn;
        let (lower, upper) = codec.wire_range(range);
        let scan_range = ScanRange::new(lower, upper.clone(), limit, Order::Forward);
        let (locks, next) = scan_locks(txn, scan_range, timeout).await?;
        let keys = locks.into_iter().filter(|lock| lock.start_ts == txn.start_ts);
        let keys = keys.map(|lock| Ok((codec.user(lock.key.0)?, lock.kind)));
        Ok(FlushedKeys {
            keys: keys.collect::<Result<_, TxnReadError>>()?,
            next: if next == upper { None } else { Some(codec.user(next)?.0) },
        })
    }
}

/// Returns the key with a flag that is true if the transaction has written a value.
async fn is_put(txn: &LargeTxn, key: Key, timeout: Duration) -> Result<(Key, bool), TxnReadError> {
    let lower = txn.core.txn.wire(&key);
    let upper = kiva_base::successor(&lower);
    let scan_range = ScanRange::new(lower, upper, 1, Order::Forward);
    let (locks, _) = scan_locks(txn, scan_range, timeout).await?;
    let is_put = |lock: &LockInfo| lock.start_ts == txn.start_ts && lock.kind == LockKind::Put;
    Ok((key, locks.iter().any(is_put)))
}

/// Returns locks from the beginning of a range, including those of other transactions, and the key
/// to continue at.
async fn scan_locks(
    txn: &LargeTxn,
    scan_range: ScanRange,
    timeout: Duration,
) -> Result<(Vec<LockInfo>, Bytes), TxnReadError> {
    let core = &txn.core;
    let limit = scan_range.limit.min(LOCKS_PAGE.get() as usize);
    let boundary = core.txn.boundary(&scan_range.lower);
    let make = |route: &Route| {
        let clipped = scan_range.clip_to_region(&core.txn, route);
        Ok(Cow::Owned(KvRequest::ScanLock(ScanLock {
            max_version: txn.start_ts,
            start: Key(clipped.lower),
            end: Key(clipped.upper),
            limit,
        })))
    };
    let mut retry = core.retry_state(timeout);
    let (route, reply) = core
        .send_to_region(
            &core.txn,
            RouteLookup::Key(&boundary),
            make,
            RetryPolicy::Always,
            &mut retry,
        )
        .await?;
    let locks = match reply {
        KvReply::ScanLock(Ok(locks)) => locks,
        KvReply::ScanLock(Err(error)) => return Err(TxnReadError::from_key_error(error)),
        _ => return Err(unexpected_reply().into()),
    };
    let next = match locks.last().filter(|_| locks.len() >= limit) {
        Some(last) => kiva_base::successor(last.key.as_bytes()),
        None => scan_range.clip_to_region(&core.txn, &route).upper,
    };
    Ok((locks, next))
}

/// Reads the flushed values of the transaction.
struct ReadFlushedKeys {
    start_ts: Timestamp,
}

impl MultiRegionCommand for ReadFlushedKeys {
    type Item = Bytes;
    type Answer = Vec<BufferedWrite>;
    type Error = TxnReadError;

    fn command(&self, keys: &[Bytes]) -> KvRequest {
        KvRequest::BufferBatchGet(BufferBatchGet { start_ts: self.start_ts, keys: to_keys(keys) })
    }

    fn accept(&self, reply: KvReply) -> Result<Self::Answer, ReplyError<TxnReadError>> {
        match reply {
            KvReply::BufferBatchGet(Ok(writes)) => Ok(writes),
            KvReply::BufferBatchGet(Err(error)) => {
                Err(ReplyError::Failed(TxnReadError::from_key_error(error)))
            }
            _ => Err(ReplyError::Failed(unexpected_reply().into())),
        }
    }
}
