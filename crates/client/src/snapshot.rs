//! Reads at a timestamp.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{BatchGet, Get, KvReply, KvRequest, Pair};
use kiva_base::clock::BoxFuture;
use kiva_base::error::LockInfo;
use kiva_base::{Key, KeyError, KeyRange, Order, RegionError, Timestamp};
use tracing::instrument;

use crate::error::TxnReadError;
use crate::keyspace::KeyCodec;
use crate::multi_region::{MultiRegionCommand, ReplyError, send_to_regions, to_keys};
use crate::options::ReadFrom;
use crate::raw::KvPair;
use crate::region_request::{
    ClientCore, ClientRequestError, RetryPolicy, RetryState, unexpected_reply,
};
use crate::resolver::{Rivalry, resolve_or_wait};
use crate::scan::{PagedScan, ScanPage, ScanRange, scan, scan_next_page};
use crate::scan_stream::ScanStream;

/// Consistent view of the data at one timestamp. Cheap to clone.
///
/// Before a read returns, locks of transactions that may commit below the timestamp are resolved or
/// waited for; see [`crate::resolver`].
#[derive(Clone)]
pub struct Snapshot {
    core: Arc<ClientCore>,
    version: Timestamp,
    timeout: Duration,
    read_from: ReadFrom,
    /// See [`RetryState::validates`].
    validates: Option<Timestamp>,
}

impl Snapshot {
    /// Returns the read timestamp.
    pub fn version(&self) -> Timestamp {
        self.version
    }

    /// Sets the timeout of an operation, including its retries.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the replicas to read from. The data is the same for each choice.
    #[must_use]
    pub fn with_read_from(mut self, read_from: ReadFrom) -> Self {
        self.read_from = read_from;
        self
    }

    /// Returns the value of `key`, if it exists.
    #[instrument(level = "debug", skip_all, fields(version = %self.version))]
    pub async fn get(&self, key: impl Into<Key>) -> Result<Option<Bytes>, TxnReadError> {
        let core = &self.core;
        let key = core.txn.wire(&key.into());
        let command = KvRequest::Get(Get { key: Key(key.clone()), version: self.version });
        let mut retry = self.retry_state();
        loop {
            let reply = core
                .send_by_key(&core.txn, &key, &command, RetryPolicy::Always, &mut retry)
                .await?;
            match reply {
                KvReply::Get(Ok(value)) => return Ok(value),
                KvReply::Get(Err(KeyError::Locked(lock))) => {
                    resolve_or_wait(core, vec![*lock], self.version, &mut retry).await?;
                }
                KvReply::Get(Err(error)) => return Err(TxnReadError::from_key_error(error)),
                _ => return Err(unexpected_reply().into()),
            }
        }
    }

    /// Returns the existing pairs among `keys`, in the requested order. A repeated key gives a
    /// repeated pair.
    pub async fn batch_get(&self, keys: Vec<Key>) -> Result<Vec<KvPair>, TxnReadError> {
        self.batch_get_mapped(keys, &|value| Ok(value)).await
    }

    /// Like [`Self::batch_get`], and fails once the values have more than `size_max` bytes.
    pub async fn batch_get_within(
        &self,
        keys: Vec<Key>,
        size_max: usize,
    ) -> Result<Vec<KvPair>, TxnReadError> {
        let received = AtomicUsize::new(0);
        let count = |value: Bytes| {
            if received.fetch_add(value.len(), Ordering::Relaxed) + value.len() > size_max {
                let limit = size_max as u64;
                return Err(TxnReadError::Region(RegionError::ResponseTooLarge { limit }));
            }
            Ok(value)
        };
        self.batch_get_mapped(keys, &count).await
    }

    /// Returns the pairs of `range` in key order, reading them page by page.
    pub fn scan_stream(&self, range: KeyRange) -> ScanStream {
        ScanStream::new(self.clone(), range, Order::Forward, Default::default(), None)
    }

    /// Returns such a stream in reverse key order.
    pub fn scan_stream_reverse(&self, range: KeyRange) -> ScanStream {
        ScanStream::new(self.clone(), range, Order::Reverse, Default::default(), None)
    }

    /// Returns the first `limit` pairs of `range` in key order.
    pub async fn scan(&self, range: KeyRange, limit: usize) -> Result<Vec<KvPair>, TxnReadError> {
        self.pairs(range, limit, Order::Forward).await
    }

    /// Returns the first pairs of `range` in key order: at most `limit`, and no more than one
    /// response of a store holds, which bounds the memory for large values. Only a range without
    /// pairs gives an empty page.
    pub async fn scan_page(
        &self,
        range: KeyRange,
        limit: usize,
    ) -> Result<Vec<KvPair>, TxnReadError> {
        let mut rest = range;
        self.scan_next_page(&mut rest, limit).await
    }

    /// Like [`Self::scan_page`], and removes from `rest` what it has scanned. It does so after an
    /// error too, so that the next call need not cross the same empty regions again.
    pub async fn scan_next_page(
        &self,
        rest: &mut KeyRange,
        limit: usize,
    ) -> Result<Vec<KvPair>, TxnReadError> {
        let pages = SnapshotScan { version: self.version, key_only: false };
        self.user_pairs(scan_next_page(&self.core, &pages, rest, limit, self.retry_state()).await?)
    }

    /// Returns the last `limit` pairs of `range` in reverse key order.
    pub async fn scan_reverse(
        &self,
        range: KeyRange,
        limit: usize,
    ) -> Result<Vec<KvPair>, TxnReadError> {
        self.pairs(range, limit, Order::Reverse).await
    }

    /// Returns the first `limit` keys of `range` in key order.
    pub async fn scan_keys(&self, range: KeyRange, limit: usize) -> Result<Vec<Key>, TxnReadError> {
        let found = self.pages(range, limit, Order::Forward, true).await?;
        let key = |(Key(key), _)| Ok(self.core.txn.user(key)?);
        found.into_iter().map(key).collect()
    }
}

impl Snapshot {
    pub(crate) fn new(core: Arc<ClientCore>, version: Timestamp) -> Self {
        let timeout = core.timeout;
        Self { core, version, timeout, read_from: ReadFrom::Leader, validates: None }
    }

    /// Makes this the snapshot in which a transaction validates its reads.
    pub(crate) fn validating(self, start_ts: Timestamp) -> Self {
        Self { validates: Some(start_ts), ..self }
    }

    pub(crate) fn core(&self) -> &Arc<ClientCore> {
        &self.core
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    fn retry_state(&self) -> RetryState {
        let retry = self.core.retry_state(self.timeout).reading_from(self.read_from);
        let rivalry = self.validates.map(Rivalry::serializable);
        RetryState { validates: self.validates, rivalry, ..retry }
    }

    /// Reads keys, and replaces each value as it arrives, so that not all are in memory at once.
    #[instrument(
        name = "batch_get",
        level = "debug",
        skip_all,
        fields(version = %self.version, keys = keys.len())
    )]
    pub(crate) async fn batch_get_mapped(
        &self,
        keys: Vec<Key>,
        map: ValueMap<'_>,
    ) -> Result<Vec<KvPair>, TxnReadError> {
        let codec = &self.core.txn;
        let wire: Vec<Bytes> = keys.iter().map(|key| codec.wire(key)).collect();
        let command = SnapshotBatchGet { version: self.version, map };
        let retry = self.retry_state();
        let answers = send_to_regions(&self.core, &command, wire.clone(), retry)
            .await
            .map_err(|failure| failure.error)?;
        Ok(KvPair::in_requested_order(keys, wire, answers.into_iter().flatten()))
    }

    pub(crate) async fn pairs(
        &self,
        range: KeyRange,
        limit: usize,
        direction: Order,
    ) -> Result<Vec<KvPair>, TxnReadError> {
        self.user_pairs(self.pages(range, limit, direction, false).await?)
    }

    fn user_pairs(&self, found: Vec<(Key, Bytes)>) -> Result<Vec<KvPair>, TxnReadError> {
        let pair = |(Key(key), value)| {
            let key = self.core.txn.user(key)?;
            Ok(KvPair { key, value })
        };
        found.into_iter().map(pair).collect()
    }

    #[instrument(
        name = "scan",
        level = "debug",
        skip_all,
        fields(version = %self.version, limit = limit)
    )]
    async fn pages(
        &self,
        range: KeyRange,
        limit: usize,
        direction: Order,
        key_only: bool,
    ) -> Result<Vec<(Key, Bytes)>, TxnReadError> {
        let pages = SnapshotScan { version: self.version, key_only };
        let scan_range = self.scan_range(&range, limit, direction);
        scan(&self.core, &pages, scan_range, self.retry_state()).await
    }

    fn scan_range(&self, range: &KeyRange, limit: usize, direction: Order) -> ScanRange {
        let (lower, upper) = self.core.txn.wire_range(range);
        // Equal bounds are an empty range, but two empty bounds mean all keys.
        let limit = if range.is_empty() { 0 } else { limit };
        ScanRange::new(lower, upper, limit, direction)
    }
}

/// Function that replaces a value of a batch get, or ends it.
type ValueMap<'a> = &'a (dyn Fn(Bytes) -> Result<Bytes, TxnReadError> + Sync);

struct SnapshotBatchGet<'a> {
    version: Timestamp,
    map: ValueMap<'a>,
}

impl MultiRegionCommand for SnapshotBatchGet<'_> {
    type Item = Bytes;
    type Answer = Vec<(Key, Bytes)>;
    type Error = TxnReadError;

    fn command(&self, keys: &[Bytes]) -> KvRequest {
        KvRequest::BatchGet(BatchGet { keys: to_keys(keys), version: self.version })
    }

    fn accept(&self, reply: KvReply) -> Result<Self::Answer, ReplyError<TxnReadError>> {
        let map = |(key, value)| Ok((key, (self.map)(value).map_err(ReplyError::Failed)?));
        readable_pairs(reply)?.into_iter().map(map).collect()
    }

    fn resolve<'a>(
        &self,
        core: &'a Arc<ClientCore>,
        locks: Vec<LockInfo>,
        retry: &'a mut RetryState,
    ) -> BoxFuture<'a, Result<(), ClientRequestError>> {
        Box::pin(resolve_or_wait(core, locks, self.version, retry))
    }
}

struct SnapshotScan {
    version: Timestamp,
    key_only: bool,
}

impl PagedScan for SnapshotScan {
    type Error = TxnReadError;

    fn codec<'a>(&self, core: &'a ClientCore) -> &'a KeyCodec {
        &core.txn
    }

    fn command(&self, page: ScanPage) -> KvRequest {
        page.request(self.version, self.key_only)
    }

    fn accept(&self, reply: KvReply) -> Result<Vec<(Key, Bytes)>, ReplyError<TxnReadError>> {
        readable_pairs(reply)
    }

    fn reads_at(&self) -> Timestamp {
        self.version
    }
}

/// Returns the pairs of a reply, or all locks that have to be resolved first.
fn readable_pairs(reply: KvReply) -> Result<Vec<(Key, Bytes)>, ReplyError<TxnReadError>> {
    let KvReply::Pairs(pairs) = reply else {
        return Err(ReplyError::Failed(unexpected_reply().into()));
    };
    let mut locks: Vec<LockInfo> = Vec::new();
    let mut found = Vec::new();
    let mut refuse = |error| match error {
        KeyError::Locked(lock) => {
            locks.push(*lock);
            Ok(())
        }
        error => Err(ReplyError::Failed(TxnReadError::from_key_error(error))),
    };
    match pairs {
        Ok(pairs) => {
            for pair in pairs {
                match pair {
                    Pair::Value { key, value, .. } => found.push((key, value)),
                    Pair::Locked(lock) => refuse(KeyError::Locked(lock))?,
                }
            }
        }
        Err(error) => refuse(error)?,
    }
    if locks.is_empty() { Ok(found) } else { Err(ReplyError::Locked(locks)) }
}
