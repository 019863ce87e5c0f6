//! Snapshots of the raw keys of all regions as of one moment.
//!
//! The stores pause their writes for two round trips, and each keeps a snapshot of its engine for
//! the regions that it leads. A snapshot holds back the space of overwritten data, and is lost with
//! the process of any of its stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
pub use kiva_api::store::ExpiringPair;
use kiva_api::store::{RawSnapshotCall, RawSnapshotReply, RawSnapshotStep};
use kiva_base::{Key, KeyRange, Timestamp};

use crate::Client;
use crate::backoff::BackoffKind;
use crate::error::{RawError, RetryCause};
use crate::limits::{CALL_TIMEOUT, RAW_SNAPSHOT_RETRY_PAUSE, RAW_SNAPSHOT_STEP_TIMEOUT};
use crate::region_request::{ClientCore, ClientRequestError, RetryState};
use crate::rpc::{CallError, StoreInfo};

/// Error of a raw snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RawSnapshotError {
    /// A store has restarted, does not answer, or has dropped the snapshot after two minutes
    /// without a request. Take a new one.
    #[error("store {store} has lost its snapshot of the raw keys")]
    Lost {
        /// Store id.
        store: u64,
    },
    /// Any other failure. [`RawError::Unserved`] means that a store is too old for snapshots.
    #[error(transparent)]
    Raw(#[from] RawError),
}

impl From<ClientRequestError> for RawSnapshotError {
    fn from(error: ClientRequestError) -> Self {
        Self::Raw(error.into())
    }
}

/// Raw keys of the whole cluster as of one moment. Cheap to clone.
#[derive(Clone)]
pub struct RawSnapshot {
    core: Arc<ClientCore>,
    id: Timestamp,
    moment: Timestamp,
    /// Stores that have a part.
    stores: Arc<[Arc<StoreInfo>]>,
    regions: Arc<SnapshotRegions>,
}

/// End and store of each region, by its first key. They cover all keys exactly once.
type SnapshotRegions = BTreeMap<Bytes, (Bytes, Arc<StoreInfo>)>;

impl Client {
    /// Takes a snapshot of all raw keys. All stores pause their writes meanwhile, usually for
    /// milliseconds, and never for more than half a second at a time. Every region needs a leader.
    pub async fn raw_snapshot(&self) -> Result<RawSnapshot, RawSnapshotError> {
        let core = &self.core;
        let mut retry = core.retry_state(core.timeout);
        loop {
            let regions = self.scheduler().regions(KeyRange::ALL, usize::MAX).await;
            let peers = regions.map_err(RawError::Scheduler)?.into_iter();
            let mut stores = Vec::new();
            for id in BTreeSet::from_iter(peers.flat_map(|it| it.region.peers).map(|it| it.store)) {
                // The first time, each answer about thousands of regions and stores is progress.
                if retry.backoff.attempts() == 0 {
                    retry.backoff.renew(core.clock.now());
                }
                // Not from the cache: a store that has restarted may have another address.
                let store =
                    core.call_scheduler(&mut retry, |scheduler| scheduler.store(id)).await?;
                stores.extend(store.map(Arc::new));
            }
            let id = core.timestamp(&mut retry).await?;
            let core = core.clone();
            let stores = stores.into();
            let regions = Arc::default();
            let attempt = RawSnapshot { core, id, moment: id, stores, regions };
            match attempt.take(&mut retry).await? {
                Ok(snapshot) => return Ok(snapshot),
                Err(cause) => self.core.back_off(BackoffKind::Busy, cause, &mut retry).await?,
            }
        }
    }
}

impl RawSnapshot {
    /// Returns a timestamp of the snapshot's moment, for the transactional keys that go with it.
    pub fn timestamp(&self) -> Timestamp {
        self.moment
    }

    /// Returns the same snapshot, for the keyspace of another client of its cluster.
    #[must_use]
    pub fn for_client(&self, client: &Client) -> Self {
        Self { core: client.core.clone(), ..self.clone() }
    }

    /// Returns the first pairs of a range in a column family, about a mebibyte at most; none if the
    /// range is empty.
    pub async fn scan_page(
        &self,
        cf: &str,
        range: &KeyRange,
    ) -> Result<Vec<ExpiringPair>, RawSnapshotError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let codec = &self.core.raw;
        let (mut start, end) = codec.wire_range(range);
        loop {
            let boundary = codec.boundary(&start);
            let region = self.regions.range::<Bytes, _>(..=&boundary).next_back();
            let region = region.filter(|(_, (end, _))| end.is_empty() || *end > boundary);
            let outside =
                || kiva_base::KeyError::Abort("the key is outside the snapshot".to_owned());
            let (_, (region_end, store)) =
                region.ok_or_else(|| ClientRequestError::Key(outside()))?;
            let step =
                RawSnapshotStep::Scan { cf: cf.into(), start: Key(start), end: Key(end.clone()) };
            let mut pairs = self.call_until_answered(store, step).await?.pairs;
            for pair in &mut pairs {
                pair.key = codec.user(std::mem::take(&mut pair.key.0)).map_err(RawError::from)?;
            }
            start = codec.first_wire(region_end);
            if !pairs.is_empty() || start.is_empty() || !end.is_empty() && start >= end {
                return Ok(pairs);
            }
        }
    }

    /// Returns its id, and the regions with the keys of a range, for another process.
    #[doc(hidden)]
    pub fn part(&self, range: &KeyRange) -> (Timestamp, Vec<(KeyRange, u64)>) {
        let codec = &self.core.raw;
        let (start, end) = codec.wire_range(range);
        let start = codec.boundary(&start);
        let end = codec.upper_boundary(&end);
        let first = self.regions.range::<Bytes, _>(..=&start).next_back().map_or(&start, |it| it.0);
        let regions = self.regions.range::<Bytes, _>(first..);
        let regions = regions.take_while(|(from, _)| end.is_empty() || **from <= end);
        let regions = regions.filter_map(|(from, (to, store))| {
            Some((KeyRange::new(from.clone(), to.clone())?, store.id.get()))
        });
        (self.id, regions.collect())
    }

    /// Opens a [part](Self::part) of a snapshot for scans.
    #[doc(hidden)]
    pub async fn from_part(
        client: &Client,
        id: Timestamp,
        part: &[(KeyRange, u64)],
    ) -> Result<Self, RawSnapshotError> {
        let core = client.core.clone();
        let mut regions = SnapshotRegions::new();
        for (range, store) in part {
            let lost = RawSnapshotError::Lost { store: *store };
            let store = kiva_base::StoreId::new(*store).ok_or(lost.clone())?;
            let mut retry = core.retry_state(core.timeout);
            let store = match core.regions.store(store) {
                Some(known) => known,
                None => {
                    let found = core.call_scheduler(&mut retry, |it| it.store(store)).await?;
                    core.regions.insert_store(found.ok_or(lost)?)
                }
            };
            regions.insert(range.start().clone(), (range.end().clone(), store));
        }
        Ok(Self { core, id, moment: id, stores: Arc::default(), regions: regions.into() })
    }

    /// Keeps the snapshot for another two minutes on all stores. A scan does so for its store.
    pub async fn renew(&self) -> Result<(), RawSnapshotError> {
        let renew = |store| self.call_until_answered(store, RawSnapshotStep::Renew);
        join_all(self.stores.iter().map(renew)).await.into_iter().try_for_each(|it| it.map(drop))
    }

    /// Drops the snapshot on all stores that answer. On the others it expires.
    pub async fn release(&self) {
        self.call_all(RawSnapshotStep::Release).await;
    }

    /// Makes one attempt. The inner error is the reason for another one.
    async fn take(
        mut self,
        retry: &mut RetryState,
    ) -> Result<Result<Self, RetryCause>, ClientRequestError> {
        // Writes are not paused for an attempt that would fail, nor for a store that hangs.
        let prepared = self.call_all(RawSnapshotStep::Prepare).await;
        for reply in &prepared {
            match reply {
                Err(CallError::Unserved(name)) => return Err(ClientRequestError::Unserved(name)),
                Err(error @ CallError::TurnedAway(_)) => return Err(turned_away(error)),
                _ => {}
            }
        }
        let Some(regions) = self.cover(prepared) else { return Ok(Err(uncovered())) };
        let leaders = regions.into_values().map(|(_, store)| (store.id, store));
        self.stores = BTreeMap::from_iter(leaders).into_values().collect();

        let regions = self.cover(self.call_all(RawSnapshotStep::Begin).await);
        if let Some(regions) = regions
            && let Ok(moment) = self.core.timestamp(retry).await
            && let confirmed = self.call_all(RawSnapshotStep::Confirm).await
            && confirmed.iter().all(|reply| reply.as_ref().is_ok_and(|reply| !reply.is_lost))
        {
            return Ok(Ok(Self { moment, regions: regions.into(), ..self }));
        }
        self.release().await;
        self.core.clock.sleep(RAW_SNAPSHOT_RETRY_PAUSE).await;
        Ok(Err(uncovered()))
    }

    /// Returns the regions that the stores have listed, if they cover all keys exactly once.
    fn cover(&self, replies: Vec<Result<RawSnapshotReply, CallError>>) -> Option<SnapshotRegions> {
        let mut regions = SnapshotRegions::new();
        for (store, reply) in self.stores.iter().zip(replies) {
            for range in reply.into_iter().flat_map(|reply| reply.ranges) {
                let region = (range.end().clone(), store.clone());
                if regions.insert(range.start().clone(), region).is_some() {
                    return None;
                }
            }
        }
        // An empty key stands for both ends of the key space.
        let unbounded = Bytes::new();
        let starts = regions.keys().chain([&unbounded]);
        let ends = [&unbounded].into_iter().chain(regions.values().map(|(end, _)| end));
        let is_complete = starts.eq(ends) && !regions.is_empty();
        is_complete.then_some(regions)
    }

    async fn call_all(&self, step: RawSnapshotStep) -> Vec<Result<RawSnapshotReply, CallError>> {
        let call = |store| self.call(store, step.clone(), RAW_SNAPSHOT_STEP_TIMEOUT);
        join_all(self.stores.iter().map(call)).await
    }

    /// Repeats a step until the client's timeout.
    async fn call_until_answered(
        &self,
        store: &Arc<StoreInfo>,
        step: RawSnapshotStep,
    ) -> Result<RawSnapshotReply, RawSnapshotError> {
        let lost = RawSnapshotError::Lost { store: store.id.get() };
        let mut retry = self.core.retry_state(self.core.timeout);
        loop {
            let cause = match self.call(store, step.clone(), CALL_TIMEOUT).await {
                Ok(reply) => return if reply.is_lost { Err(lost) } else { Ok(reply) },
                Err(error @ CallError::TurnedAway(_)) => return Err(turned_away(&error))?,
                Err(error) => error.into(),
            };
            if self.core.back_off(BackoffKind::Busy, cause, &mut retry).await.is_err() {
                return Err(lost);
            }
        }
    }

    async fn call(
        &self,
        store: &Arc<StoreInfo>,
        step: RawSnapshotStep,
        timeout: Duration,
    ) -> Result<RawSnapshotReply, CallError> {
        self.core.stores.raw_snapshot(store, RawSnapshotCall { id: self.id, step }, timeout).await
    }
}

fn turned_away(error: &CallError) -> ClientRequestError {
    ClientRequestError::Key(kiva_base::KeyError::Abort(error.to_string()))
}

fn uncovered() -> RetryCause {
    let reason = "a region has no leader, or has changed during the snapshot".to_owned();
    CallError::Region(kiva_base::RegionError::Other(reason)).into()
}
