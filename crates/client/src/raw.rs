//! Raw API: keys and values without transactions.
//!
//! Each call is atomic and linearizable for a single key. A call with several keys is split by
//! region and not atomic.
//!
//! **Lost answers.** Reads are retried. A write is retried only if no earlier attempt can have been
//! executed; after a lost answer the caller gets [`RawError::Unknown`]. Repeating a put looks
//! harmless, but it is not:
//!
//! ```text
//!  client A  put k=1 ──▶ slow link … … … … … … … … … … … … … … ──▶ k=1
//!  client A  put k=1 again ──▶ k=1, acknowledged
//!  client B                             put k=2 ──▶ k=2, acknowledged
//! ```
//!
//! The delayed request overwrites a newer, acknowledged value. So a repeated put or delete is
//! harmless only if nobody, its own writer included, gives the key another value afterwards. A
//! [`Raw::compare_and_swap`] must never be repeated.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{
    KvReply, KvRequest, PutPair, RawBatchDelete, RawBatchGet, RawBatchPut, RawChecksum,
    RawCompareAndSwap, RawDelete, RawDeleteRange, RawGet, RawGetTtl, RawPut, SwapReply,
};
use kiva_base::{Key, KeyRange, Order};
use tracing::instrument;

use crate::error::RawError;
use crate::keyspace::KeyCodec;
use crate::multi_region::{
    MultiRegionCommand, PartialFailure, ReplyError, send_to_regions, to_keys,
};
use crate::options::ReadFrom;
use crate::region_cache::Route;
use crate::region_request::{
    ClientCore, ClientRequestError, RetryPolicy, RetryState, RouteLookup, unexpected_reply,
    unexpected_write_reply,
};
use crate::scan::{PagedScan, ScanPage, ScanRange, scan, scan_next_page};
pub use kiva_api::store::Checksum;

/// Handle for raw reads and writes. Cheap to clone.
#[derive(Clone)]
pub struct Raw {
    core: Arc<ClientCore>,
    cf: Arc<str>,
    timeout: Duration,
    for_cas: bool,
    read_from: ReadFrom,
}

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvPair {
    /// Key without the prefix of its keyspace.
    pub key: Key,
    /// Value; may be empty.
    pub value: Bytes,
}

impl KvPair {
    /// Returns a pair for each of `keys` that was found. `wire` and `found` have keys in wire form.
    pub(crate) fn in_requested_order(
        keys: Vec<Key>,
        wire: Vec<Bytes>,
        found: impl Iterator<Item = (Key, Bytes)>,
    ) -> Vec<Self> {
        let found = BTreeMap::from_iter(found);
        let pair = |(key, wire): (Key, Bytes)| {
            let value = found.get(&Key(wire))?.clone();
            Some(Self { key, value })
        };
        keys.into_iter().zip(wire).filter_map(pair).collect()
    }
}

/// Remaining lifetime of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    /// No expiration.
    Never,
    /// Remaining time, in whole seconds.
    Left(Duration),
}

/// Result of a compare-and-swap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Swap {
    /// True if the new value was written.
    pub swapped: bool,
    /// Value before the operation; `None` if the key was absent.
    pub previous: Option<Bytes>,
}

impl Raw {
    /// Selects the column family: `default`, `lock` or `write`.
    #[must_use]
    pub fn with_cf(mut self, cf: impl Into<Arc<str>>) -> Self {
        self.cf = cf.into();
        self
    }

    /// Sets the timeout of an operation, including its retries.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Makes writes atomic with [`Raw::compare_and_swap`] on the same keys, and batches atomic
    /// within a region. Costs the store a latch per key.
    #[must_use]
    pub fn atomic(mut self) -> Self {
        self.for_cas = true;
        self
    }

    /// Reads from any replica, see [`ReadFrom::AnyReplica`] for the cost. Reads stay linearizable;
    /// the remaining TTL depends on the clock of the replica.
    #[must_use]
    pub fn from_any_replica(mut self) -> Self {
        self.read_from = ReadFrom::AnyReplica;
        self
    }

    /// Returns the value of `key`, if it exists.
    #[instrument(level = "debug", skip_all)]
    pub async fn get(&self, key: impl Into<Key>) -> Result<Option<Bytes>, RawError> {
        let key = self.wire(key);
        let command = KvRequest::RawGet(RawGet { key: Key(key.clone()), cf: self.cf.to_string() });
        match self.read(&key, &command).await? {
            KvReply::RawGet(value) => value.map_err(RawError::Refused),
            _ => Err(unexpected_reply().into()),
        }
    }

    /// Returns the existing pairs among `keys`, in the requested order. A repeated key gives a
    /// repeated pair.
    #[instrument(level = "debug", skip_all, fields(keys = keys.len()))]
    pub async fn batch_get(&self, keys: Vec<Key>) -> Result<Vec<KvPair>, RawError> {
        let wire: Vec<Bytes> = keys.iter().map(|key| self.core.raw.wire(key)).collect();
        let command = BatchGetTemplate { cf: &self.cf };
        let retry = self.retry_state();
        let answers = send_to_regions(&self.core, &command, wire.clone(), retry)
            .await
            .map_err(|failure| failure.error)?;
        Ok(KvPair::in_requested_order(keys, wire, answers.into_iter().flatten()))
    }

    /// Returns the remaining TTL of `key`; `None` if it is absent.
    #[instrument(level = "debug", skip_all)]
    pub async fn get_ttl(&self, key: impl Into<Key>) -> Result<Option<Ttl>, RawError> {
        let key = self.wire(key);
        let command =
            KvRequest::RawGetTtl(RawGetTtl { key: Key(key.clone()), cf: self.cf.to_string() });
        let KvReply::RawGetTtl(ttl) = self.read(&key, &command).await? else {
            return Err(unexpected_reply().into());
        };
        Ok(ttl.map_err(RawError::Refused)?.map(|secs| match secs {
            0 => Ttl::Never,
            secs => Ttl::Left(Duration::from_secs(secs)),
        }))
    }

    /// Writes a value without expiration.
    pub async fn put(&self, key: impl Into<Key>, value: impl Into<Bytes>) -> Result<(), RawError> {
        self.put_with_ttl(key, value, Duration::ZERO).await
    }

    /// Writes a value that expires after `ttl`, rounded up to whole seconds; zero means no
    /// expiration.
    #[instrument(name = "put", level = "debug", skip_all)]
    pub async fn put_with_ttl(
        &self,
        key: impl Into<Key>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<(), RawError> {
        let key = self.wire(key);
        let command = KvRequest::RawPut(RawPut {
            cf: self.cf.to_string(),
            pair: PutPair { key: Key(key.clone()), value: value.into(), ttl_s: whole_seconds(ttl) },
            for_cas: self.for_cas,
        });
        self.write(&key, &command).await
    }

    /// Writes several pairs with the same `ttl`; zero means no expiration. Atomic for each key, not
    /// for the batch.
    #[instrument(level = "debug", skip_all, fields(keys = pairs.len()))]
    pub async fn batch_put(&self, pairs: Vec<KvPair>, ttl: Duration) -> Result<(), RawError> {
        let command =
            BatchPutTemplate { cf: &self.cf, ttl_secs: whole_seconds(ttl), for_cas: self.for_cas };
        let pairs =
            pairs.into_iter().map(|pair| (self.core.raw.wire(&pair.key), pair.value)).collect();
        self.write_many(&command, pairs).await
    }

    /// Deletes `key`. Succeeds if it is absent.
    #[instrument(level = "debug", skip_all)]
    pub async fn delete(&self, key: impl Into<Key>) -> Result<(), RawError> {
        let key = self.wire(key);
        let command = KvRequest::RawDelete(RawDelete {
            key: Key(key.clone()),
            cf: self.cf.to_string(),
            for_cas: self.for_cas,
        });
        self.write(&key, &command).await
    }

    /// Deletes keys. Atomic for each key, not for the batch.
    #[instrument(level = "debug", skip_all, fields(keys = keys.len()))]
    pub async fn batch_delete(&self, keys: Vec<Key>) -> Result<(), RawError> {
        let command = BatchDeleteTemplate { cf: &self.cf, for_cas: self.for_cas };
        let keys = keys.iter().map(|key| self.core.raw.wire(key)).collect();
        self.write_many(&command, keys).await
    }

    /// Deletes all keys of `range`, region by region in key order.
    #[instrument(level = "debug", skip_all)]
    pub async fn delete_range(&self, range: KeyRange) -> Result<(), RawError> {
        let make = |start, end| {
            KvRequest::RawDeleteRange(RawDeleteRange {
                start: Key(start),
                end: Key(end),
                cf: self.cf.to_string(),
            })
        };
        let mut done = 0;
        let deleted = self
            .each_region(range, RetryPolicy::UnlessLost, make, |reply| match reply {
                KvReply::RawWritten(result) => {
                    result.map_err(RawError::Refused)?;
                    done += 1;
                    Ok(())
                }
                _ => Err(unexpected_write_reply().into()),
            })
            .await;
        match deleted {
            Err(source) if done > 0 => {
                Err(RawError::Partial { done, total: done + 1, source: Box::new(source) })
            }
            outcome => outcome,
        }
    }

    /// Returns the first `limit` pairs of `range` in key order. Pages are read one after another,
    /// so the result is no consistent snapshot.
    pub async fn scan(&self, range: KeyRange, limit: usize) -> Result<Vec<KvPair>, RawError> {
        self.pairs(range, limit, Order::Forward).await
    }

    /// Returns the first pairs of `range` in key order: at most `limit`, and no more than one
    /// response of a store holds, which bounds the memory for large values. Only a range without
    /// pairs gives an empty page.
    pub async fn scan_page(&self, range: KeyRange, limit: usize) -> Result<Vec<KvPair>, RawError> {
        let mut rest = range;
        self.scan_next_page(&mut rest, limit).await
    }

    /// Like [`Self::scan_page`], and removes from `rest` what it has scanned. It does so after an
    /// error too, so that the next call need not cross the same empty regions again.
    pub async fn scan_next_page(
        &self,
        rest: &mut KeyRange,
        limit: usize,
    ) -> Result<Vec<KvPair>, RawError> {
        let pages = ScanTemplate { cf: &self.cf, key_only: false };
        self.user_pairs(scan_next_page(&self.core, &pages, rest, limit, self.retry_state()).await?)
    }

    /// Returns the last `limit` pairs of `range` in reverse key order.
    pub async fn scan_reverse(
        &self,
        range: KeyRange,
        limit: usize,
    ) -> Result<Vec<KvPair>, RawError> {
        self.pairs(range, limit, Order::Reverse).await
    }

    /// Returns the first `limit` keys of `range` in key order.
    pub async fn scan_keys(&self, range: KeyRange, limit: usize) -> Result<Vec<Key>, RawError> {
        self.keys(range, limit, Order::Forward).await
    }

    /// Returns the last `limit` keys of `range` in reverse key order.
    pub async fn scan_keys_reverse(
        &self,
        range: KeyRange,
        limit: usize,
    ) -> Result<Vec<Key>, RawError> {
        self.keys(range, limit, Order::Reverse).await
    }

    /// Returns the first `each_limit` pairs of each range, in the order of the ranges. The scans
    /// run one after another, each with the full timeout.
    pub async fn batch_scan(
        &self,
        ranges: Vec<KeyRange>,
        each_limit: usize,
    ) -> Result<Vec<Vec<KvPair>>, RawError> {
        let mut all = Vec::with_capacity(ranges.len());
        for range in ranges {
            all.push(self.scan(range, each_limit).await?);
        }
        Ok(all)
    }

    /// Writes `value` if the current value of `key` is `previous`; `None` means absent. A `ttl` of
    /// zero means no expiration.
    ///
    /// Not retried after a lost answer, which is [`RawError::Unknown`]: the retry would find the
    /// new value and report a swap that happened as "not swapped".
    #[instrument(level = "debug", skip_all)]
    pub async fn compare_and_swap(
        &self,
        key: impl Into<Key>,
        previous: Option<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Swap, RawError> {
        let key = self.wire(key);
        let command = KvRequest::RawCompareAndSwap(RawCompareAndSwap {
            key: Key(key.clone()),
            expected: previous,
            value: Some(value.into()),
            cf: self.cf.to_string(),
            ttl_s: whole_seconds(ttl),
        });
        let reply = self.send(&key, &command, RetryPolicy::UnlessLost).await?;
        let KvReply::RawCompareAndSwap(swap) = reply else {
            return Err(unexpected_write_reply().into());
        };
        let SwapReply { succeeded: swapped, previous } = swap.map_err(RawError::Refused)?;
        Ok(Swap { swapped, previous })
    }

    /// Returns a checksum over all pairs of `range` in the default column family. Under API version
    /// 2 it includes the key prefixes.
    #[instrument(level = "debug", skip_all)]
    pub async fn checksum(&self, range: KeyRange) -> Result<Checksum, RawError> {
        let mut total = Checksum::default();
        self.each_region(range, RetryPolicy::Always, checksum_request, |reply| match reply {
            KvReply::RawChecksum(part) => {
                let part = part.map_err(RawError::Refused)?;
                total.crc64_xor ^= part.crc64_xor;
                total.pairs += part.pairs;
                total.bytes += part.bytes;
                Ok(())
            }
            _ => Err(unexpected_reply().into()),
        })
        .await?;
        Ok(total)
    }
}

impl Raw {
    pub(crate) fn new(core: Arc<ClientCore>) -> Self {
        let timeout = core.timeout;
        Self { core, cf: "".into(), timeout, for_cas: false, read_from: ReadFrom::Leader }
    }

    fn wire(&self, key: impl Into<Key>) -> Bytes {
        self.core.raw.wire(&key.into())
    }

    fn retry_state(&self) -> RetryState {
        self.core.retry_state(self.timeout).reading_from(self.read_from)
    }

    async fn send(
        &self,
        key: &Bytes,
        command: &KvRequest,
        policy: RetryPolicy,
    ) -> Result<KvReply, ClientRequestError> {
        let mut retry = self.retry_state();
        self.core.send_by_key(&self.core.raw, key, command, policy, &mut retry).await
    }

    async fn read(&self, key: &Bytes, command: &KvRequest) -> Result<KvReply, ClientRequestError> {
        self.send(key, command, RetryPolicy::Always).await
    }

    async fn write(&self, key: &Bytes, command: &KvRequest) -> Result<(), RawError> {
        match self.send(key, command, RetryPolicy::UnlessLost).await? {
            KvReply::RawWritten(result) => result.map_err(RawError::Refused),
            _ => Err(unexpected_write_reply().into()),
        }
    }

    async fn write_many<S>(&self, command: &S, items: Vec<S::Item>) -> Result<(), RawError>
    where
        S: MultiRegionCommand<Answer = (), Error = RawError>,
    {
        let total = items.len();
        let retry = self.retry_state();
        match send_to_regions(&self.core, command, items, retry).await {
            Ok(_) => Ok(()),
            Err(PartialFailure { done: 0, error, .. }) => Err(error),
            Err(PartialFailure { done, error, .. }) => {
                Err(RawError::Partial { done, total, source: Box::new(error) })
            }
        }
    }

    /// Sends a command to each region of `range`, in key order.
    async fn each_region(
        &self,
        range: KeyRange,
        policy: RetryPolicy,
        make: impl Fn(Bytes, Bytes) -> KvRequest,
        mut accept: impl FnMut(KvReply) -> Result<(), RawError>,
    ) -> Result<(), RawError> {
        let core = &self.core;
        let mut retry = self.retry_state();
        let mut remaining = self.scan_range(&range, usize::MAX, Order::Forward);
        while !remaining.is_done() {
            let bound = core.raw.boundary(&remaining.lower);
            let part = |route: &Route| {
                let part = remaining.clip_to_region(&core.raw, route);
                Ok(Cow::Owned(make(part.lower, part.upper)))
            };
            let (route, reply) = core
                .send_to_region(&core.raw, RouteLookup::Key(&bound), part, policy, &mut retry)
                .await?;
            accept(reply)?;
            retry.backoff.reset(core.clock.now());
            remaining.advance_past_region(&core.raw, &route);
        }
        Ok(())
    }

    fn scan_range(&self, range: &KeyRange, limit: usize, direction: Order) -> ScanRange {
        let (lower, upper) = self.core.raw.wire_range(range);
        // Equal bounds are an empty range, but two empty bounds mean all keys.
        let limit = if range.is_empty() { 0 } else { limit };
        ScanRange::new(lower, upper, limit, direction)
    }

    async fn pairs(
        &self,
        range: KeyRange,
        limit: usize,
        direction: Order,
    ) -> Result<Vec<KvPair>, RawError> {
        self.user_pairs(self.pages(range, limit, direction, false).await?)
    }

    fn user_pairs(&self, found: Vec<(Key, Bytes)>) -> Result<Vec<KvPair>, RawError> {
        let pair = |(Key(key), value)| {
            let key = self.core.raw.user(key)?;
            Ok(KvPair { key, value })
        };
        found.into_iter().map(pair).collect()
    }

    async fn keys(
        &self,
        range: KeyRange,
        limit: usize,
        direction: Order,
    ) -> Result<Vec<Key>, RawError> {
        let found = self.pages(range, limit, direction, true).await?;
        let key = |(Key(key), _)| Ok(self.core.raw.user(key)?);
        found.into_iter().map(key).collect()
    }

    #[instrument(name = "scan", level = "debug", skip_all, fields(limit = limit))]
    async fn pages(
        &self,
        range: KeyRange,
        limit: usize,
        direction: Order,
        key_only: bool,
    ) -> Result<Vec<(Key, Bytes)>, RawError> {
        let pages = ScanTemplate { cf: &self.cf, key_only };
        let scan_range = self.scan_range(&range, limit, direction);
        scan(&self.core, &pages, scan_range, self.retry_state()).await
    }
}

pub(crate) fn checksum_request(start: Bytes, end: Bytes) -> KvRequest {
    RawChecksum { algorithm: RawChecksum::CRC64_XOR, ranges: vec![(Key(start), Key(end))] }.into()
}

/// Converts a TTL to whole seconds. Rounds up: no key expires early, and a short TTL does not
/// become zero, which means no expiration.
fn whole_seconds(ttl: Duration) -> u64 {
    ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0)
}

struct BatchGetTemplate<'a> {
    cf: &'a Arc<str>,
}

impl MultiRegionCommand for BatchGetTemplate<'_> {
    type Item = Bytes;
    type Answer = Vec<(Key, Bytes)>;
    type Error = RawError;

    fn codec<'a>(&self, core: &'a ClientCore) -> &'a KeyCodec {
        &core.raw
    }

    fn retry_policy(&self) -> RetryPolicy {
        RetryPolicy::Always
    }

    fn command(&self, keys: &[Bytes]) -> KvRequest {
        KvRequest::RawBatchGet(RawBatchGet { keys: to_keys(keys), cf: self.cf.to_string() })
    }

    fn accept(&self, reply: KvReply) -> Result<Self::Answer, ReplyError<RawError>> {
        match reply {
            KvReply::RawBatchGet(pairs) => {
                pairs.map_err(|message| ReplyError::Failed(RawError::Refused(message)))
            }
            _ => Err(ReplyError::Failed(unexpected_reply().into())),
        }
    }
}

struct BatchPutTemplate<'a> {
    cf: &'a Arc<str>,
    ttl_secs: u64,
    for_cas: bool,
}

impl MultiRegionCommand for BatchPutTemplate<'_> {
    type Item = (Bytes, Bytes);
    type Answer = ();
    type Error = RawError;

    fn codec<'a>(&self, core: &'a ClientCore) -> &'a KeyCodec {
        &core.raw
    }

    fn retry_policy(&self) -> RetryPolicy {
        RetryPolicy::UnlessLost
    }

    fn command(&self, pairs: &[(Bytes, Bytes)]) -> KvRequest {
        let pair = |(key, value)| PutPair { key: Key(key), value, ttl_s: self.ttl_secs };
        KvRequest::RawBatchPut(RawBatchPut {
            pairs: pairs.iter().cloned().map(pair).collect(),
            cf: self.cf.to_string(),
            for_cas: self.for_cas,
        })
    }

    fn accept(&self, reply: KvReply) -> Result<(), ReplyError<RawError>> {
        write_reply(reply)
    }
}

struct BatchDeleteTemplate<'a> {
    cf: &'a Arc<str>,
    for_cas: bool,
}

impl MultiRegionCommand for BatchDeleteTemplate<'_> {
    type Item = Bytes;
    type Answer = ();
    type Error = RawError;

    fn codec<'a>(&self, core: &'a ClientCore) -> &'a KeyCodec {
        &core.raw
    }

    fn retry_policy(&self) -> RetryPolicy {
        RetryPolicy::UnlessLost
    }

    fn command(&self, keys: &[Bytes]) -> KvRequest {
        KvRequest::RawBatchDelete(RawBatchDelete {
            keys: to_keys(keys),
            cf: self.cf.to_string(),
            for_cas: self.for_cas,
        })
    }

    fn accept(&self, reply: KvReply) -> Result<(), ReplyError<RawError>> {
        write_reply(reply)
    }
}

fn write_reply(reply: KvReply) -> Result<(), ReplyError<RawError>> {
    match reply {
        KvReply::RawWritten(result) => {
            result.map_err(|message| ReplyError::Failed(RawError::Refused(message)))
        }
        _ => Err(ReplyError::Failed(unexpected_write_reply().into())),
    }
}

struct ScanTemplate<'a> {
    cf: &'a Arc<str>,
    key_only: bool,
}

impl PagedScan for ScanTemplate<'_> {
    type Error = RawError;

    fn codec<'a>(&self, core: &'a ClientCore) -> &'a KeyCodec {
        &core.raw
    }

    fn command(&self, page: ScanPage) -> KvRequest {
        page.raw_request(self.cf, self.key_only)
    }

    fn accept(&self, reply: KvReply) -> Result<Vec<(Key, Bytes)>, ReplyError<RawError>> {
        match reply {
            KvReply::RawScan(pairs) => {
                pairs.map_err(|message| ReplyError::Failed(RawError::Refused(message)))
            }
            _ => Err(ReplyError::Failed(unexpected_reply().into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_never_rounds_down() {
        assert_eq!(whole_seconds(Duration::ZERO), 0);
        assert_eq!(whole_seconds(Duration::from_millis(1)), 1);
        assert_eq!(whole_seconds(Duration::from_secs(2)), 2);
        assert_eq!(whole_seconds(Duration::from_millis(2_001)), 3);
    }
}
