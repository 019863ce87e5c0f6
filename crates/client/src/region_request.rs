//! Shared state of a client, and requests to the region of a key.
//!
//! [`ClientCore::send_by_key`] is the path of every command: find the region, send the command, and
//! after a refusal update the region cache ([`recovery_action`]), back off ([`crate::backoff`]) and
//! retry. [`attempt`] chooses the replica for a single attempt.

mod attempt;

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, select_biased};
use kiva_api::store::{KvReply, KvRequest};
use kiva_base::clock::BoxFuture;
use kiva_base::codec::DecodeError;
use kiva_base::{Clock, KeyError, Peer, RegionError, StoreId, Timestamp};

use crate::backoff::{Backoff, BackoffKind, Jitter};
use crate::cleanups::Cleanups;
use crate::error::{GaveUp, RawError, RetryCause, SchedulerError, TxnReadError};
use crate::keyspace::KeyCodec;
use crate::limits::{BACKOFF_MAX, BACKOFF_MIN, UNREACHABLE_FOR};
use crate::nearest::ClientPlace;
use crate::options::{CommitModes, Options, ReadFrom};
use crate::region_cache::{RecoveryAction, RegionCache, Route, recovery_action};
use crate::resolved_txns::ResolvedTxns;
use crate::resolver::Rivalry;
use crate::rpc::{
    CallError, RegionInfo, SchedulerCallError, SchedulerFuture, SchedulerPort, Spawn, StoreInfo,
    StorePort,
};
use crate::tso::{self, TsoBatcher, TsoFailure};
use kiva_base::api_version::KeyMode;

/// Interfaces to everything outside of the client.
#[derive(Clone)]
pub struct Ports {
    /// Connections to stores.
    pub stores: Arc<dyn StorePort>,
    /// Connection to the scheduler.
    pub scheduler: Arc<dyn SchedulerPort>,
    /// Clock and timers.
    pub clock: Arc<dyn Clock>,
    /// Executor of background tasks.
    pub spawn: Arc<dyn Spawn>,
}

/// State shared by all handles of one client.
///
/// Region cache, timestamp batcher and resolved transactions have a lock each. A command takes only
/// that of the region cache, to read.
pub(crate) struct ClientCore {
    pub(crate) stores: Arc<dyn StorePort>,
    pub(crate) scheduler: Arc<dyn SchedulerPort>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) spawn: Arc<dyn Spawn>,
    /// Encoding of raw keys.
    pub(crate) raw: KeyCodec,
    /// Encoding of transactional keys.
    pub(crate) txn: KeyCodec,
    pub(crate) regions: RegionCache,
    pub(crate) tso: Arc<TsoBatcher>,
    pub(crate) resolved_txns: ResolvedTxns,
    /// Tasks that remove locks, also those of the clients for other keyspaces.
    pub(crate) cleanups: Cleanups,
    /// Default timeout of an operation.
    pub(crate) timeout: Duration,
    /// Default commit protocols of a transaction.
    pub(crate) commit_modes: CommitModes,
    /// Place whose replicas are preferred.
    pub(crate) place: Option<ClientPlace>,
    pub(crate) jitter: Jitter,
}

/// Retry state of one command.
#[derive(Clone)]
pub(crate) struct RetryState {
    pub(crate) backoff: Backoff,
    /// Replicas that may answer a read.
    pub(crate) read_from: ReadFrom,
    /// Transactions whose locks a read may ignore.
    pub(crate) resolved_locks: Vec<Timestamp>,
    /// True after a lost answer: an attempt may have been executed.
    pub(crate) is_lost: bool,
    /// Serializable transaction whose reads this operation validates. Its own locks are ignored.
    pub(crate) validates: Option<Timestamp>,
    /// Set if the operation belongs to a commit that holds locks, for which the owner of another
    /// lock may be waiting.
    pub(crate) rivalry: Option<Rivalry>,
    /// Reads on which the 1PC of a serializable transaction depends, in wire form.
    pub(crate) one_phase_reads: Option<Arc<[kiva_base::KeyRange]>>,
}

impl RetryState {
    /// Returns the state with other replicas to read from.
    pub(crate) fn reading_from(self, read_from: ReadFrom) -> Self {
        Self { read_from, ..self }
    }
}

/// Reaction to a lost answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// Retry: the command is idempotent, at any time.
    Always,
    /// Return an error with unknown outcome.
    UnlessLost,
}

/// Position of a region in the key space.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RouteLookup<'a> {
    /// Region that contains this key, in boundary form.
    Key(&'a Bytes),
    /// Region that contains the keys directly below this one, in boundary form.
    EndKey(&'a Bytes),
}

/// Reason for a command without a reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClientRequestError {
    /// Timeout, or no attempts left. Not executed unless [`RetryState::is_lost`] is set.
    #[error(transparent)]
    GaveUp(#[from] GaveUp),
    /// Permanent refusal by the region.
    #[error(transparent)]
    Region(RegionError),
    /// Permanent refusal because of a key.
    #[error(transparent)]
    Key(KeyError),
    /// Permanent refusal by the scheduler.
    #[error(transparent)]
    Scheduler(SchedulerError),
    /// Command not supported by the store.
    #[error("the store does not support {0}")]
    Unserved(&'static str),
    /// Sent, without an answer: may have been executed. Only with [`RetryPolicy::UnlessLost`].
    #[error(transparent)]
    Unknown(CallError),
    /// Malformed reply.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// Error for a reply to another command.
pub(crate) fn unexpected_reply() -> ClientRequestError {
    ClientRequestError::Malformed(DecodeError::Malformed("the kind of a reply"))
}

/// Error for such a reply to a write, which may have been executed.
pub(crate) fn unexpected_write_reply() -> ClientRequestError {
    ClientRequestError::Unknown(CallError::Malformed(DecodeError::Malformed("the kind of a reply")))
}

impl ClientCore {
    /// Returns the shared state of a new client.
    pub(crate) fn new(ports: Ports, options: &Options, keyspace: u32) -> Self {
        let api_version = options.api_version;
        Self {
            stores: ports.stores,
            scheduler: ports.scheduler,
            clock: ports.clock,
            spawn: ports.spawn,
            raw: KeyCodec::new(api_version, KeyMode::Raw, keyspace),
            txn: KeyCodec::new(api_version, KeyMode::Txn, keyspace),
            regions: RegionCache::default(),
            tso: Arc::default(),
            resolved_txns: ResolvedTxns::default(),
            cleanups: Cleanups::default(),
            timeout: options.timeout,
            commit_modes: options.commit_modes,
            place: None,
            jitter: Jitter::new(options.seed),
        }
    }

    /// Returns the retry state of a new operation.
    pub(crate) fn retry_state(&self, timeout: Duration) -> RetryState {
        RetryState {
            backoff: Backoff::new(self.clock.now(), timeout),
            read_from: ReadFrom::Leader,
            resolved_locks: Vec::new(),
            validates: None,
            rivalry: None,
            one_phase_reads: None,
            is_lost: false,
        }
    }

    /// Runs a task in the background that [`Client::close`](crate::Client::close) waits for.
    pub(crate) fn spawn_cleanup(&self, task: BoxFuture<'static, ()>) {
        self.spawn.spawn(self.cleanups.track(task));
    }

    /// Sends a command to the region of `key`, which is in wire form, and retries until there is a
    /// reply.
    pub(crate) async fn send_by_key(
        &self,
        codec: &KeyCodec,
        key: &Bytes,
        command: &KvRequest,
        policy: RetryPolicy,
        retry: &mut RetryState,
    ) -> Result<KvReply, ClientRequestError> {
        let boundary = codec.boundary(key);
        let make = |_: &Route| Ok(Cow::Borrowed(command));
        let lookup = RouteLookup::Key(&boundary);
        let (_, reply) = self.send_to_region(codec, lookup, make, policy, retry).await?;
        Ok(reply)
    }

    /// Sends a command that depends on its region, and retries until there is a reply. Also returns
    /// the route taken.
    pub(crate) async fn send_to_region<'c>(
        &self,
        codec: &KeyCodec,
        lookup: RouteLookup<'_>,
        make: impl Fn(&Route) -> Result<Cow<'c, KvRequest>, DecodeError>,
        policy: RetryPolicy,
        retry: &mut RetryState,
    ) -> Result<(Arc<Route>, KvReply), ClientRequestError> {
        loop {
            let route = self.route(lookup, retry).await?;
            let command = make(&route)?;
            match self.call_once(&route, codec, &command, retry).await {
                Ok(reply) => return Ok((route, reply)),
                Err(error) => self.handle_error(&route, error, policy, retry).await?,
            }
        }
    }

    /// Updates the region cache after a failed call, then backs off.
    pub(crate) async fn handle_error(
        &self,
        route: &Arc<Route>,
        error: CallError,
        policy: RetryPolicy,
        retry: &mut RetryState,
    ) -> Result<(), ClientRequestError> {
        let kind = match &error {
            CallError::Region(refusal) => match recovery_action(refusal) {
                RecoveryAction::FollowLeader(leader) => {
                    self.follow_leader_hint(route, leader, retry).await
                }
                RecoveryAction::TryNextPeer => return self.try_next_peer(route, retry).await,
                RecoveryAction::UpdateRegions(regions) => self.update_regions(route, regions),
                RecoveryAction::InvalidateRoute(kind) => {
                    self.regions.invalidate(route);
                    kind
                }
                RecoveryAction::InvalidateStore(kind) => {
                    self.regions.invalidate_store(&route.store);
                    kind
                }
                RecoveryAction::Wait(kind) => kind,
                RecoveryAction::Fail => return Err(ClientRequestError::Region(refusal.clone())),
            },
            CallError::Unsent(_) => {
                self.mark_unreachable(&route.store);
                BackoffKind::Soon
            }
            CallError::Lost(_) => {
                self.mark_unreachable(&route.store);
                retry.is_lost = true;
                if policy == RetryPolicy::UnlessLost {
                    return Err(ClientRequestError::Unknown(error));
                }
                BackoffKind::Soon
            }
            CallError::Unserved(name) => return Err(ClientRequestError::Unserved(name)),
            CallError::TurnedAway(reason) => {
                return Err(ClientRequestError::Key(KeyError::Abort(reason.clone())));
            }
            CallError::Malformed(malformed) => {
                retry.is_lost = true;
                return Err(match policy {
                    RetryPolicy::UnlessLost => ClientRequestError::Unknown(error),
                    RetryPolicy::Always => ClientRequestError::Malformed(*malformed),
                });
            }
        };
        self.back_off(kind, error.into(), retry).await
    }

    /// Marks a store as unreachable and drops its address, which may have changed.
    pub(crate) fn mark_unreachable(&self, store: &Arc<StoreInfo>) {
        self.regions.invalidate_store(store);
        self.regions.mark_unreachable(store.id, self.clock.now() + UNREACHABLE_FOR);
    }

    /// Sleeps before the next attempt, or returns an error when the budget is spent.
    pub(crate) async fn back_off(
        &self,
        kind: BackoffKind,
        cause: RetryCause,
        retry: &mut RetryState,
    ) -> Result<(), ClientRequestError> {
        let now = self.clock.now();
        let sleep = retry.backoff.next_delay(kind, now, &self.jitter, cause)?;
        if !sleep.is_zero() {
            self.clock.sleep(sleep).await;
        }
        Ok(())
    }

    /// Returns the backoff of a transaction that has lost so many conflicts.
    pub(crate) fn conflict_delay(&self, losses: u32) -> Duration {
        self.jitter.exponential_delay(BACKOFF_MIN, BACKOFF_MAX, losses.saturating_sub(1))
    }

    /// Updates the route after a `NotLeader` error that names `leader`.
    async fn follow_leader_hint(
        &self,
        route: &Arc<Route>,
        leader: Peer,
        retry: &mut RetryState,
    ) -> BackoffKind {
        self.regions.invalidate(route);
        let is_member = route.region.peers.iter().any(|peer| peer.id == leader.id);
        // Followers keep naming a crashed leader until the election timeout.
        if !is_member || self.regions.is_unreachable(leader.store, self.clock.now()) {
            return BackoffKind::Soon;
        }
        match self.store(leader.store, retry).await {
            Ok(store) => {
                self.regions.insert(Arc::new(Route {
                    region: route.region.clone(),
                    leader,
                    store,
                }));
                BackoffKind::Hint
            }
            // The scheduler is asked for the region in any case.
            Err(_) => BackoffKind::Soon,
        }
    }

    /// Routes the region to another peer after a `NotLeader` error without a hint, and backs off.
    async fn try_next_peer(
        &self,
        route: &Arc<Route>,
        retry: &mut RetryState,
    ) -> Result<(), ClientRequestError> {
        match self.regions.next_peer(route, self.clock.now(), retry.backoff.attempts()) {
            Some(peer) => _ = self.follow_leader_hint(route, peer, retry).await,
            None => self.regions.invalidate(route),
        }
        let cause = RetryCause::NoLeader { region: route.region.id.get() };
        self.back_off(BackoffKind::Soon, cause, retry).await
    }

    /// Caches the regions that an `EpochNotMatch` error lists.
    fn update_regions(&self, route: &Arc<Route>, regions: &[kiva_base::Region]) -> BackoffKind {
        self.regions.invalidate(route);
        let mut is_newer = false;
        for region in regions {
            let Some(leader) = region.peer_on(route.store.id) else {
                continue;
            };
            is_newer |= !region.epoch.is_stale_against(route.region.epoch)
                && self.regions.insert(Arc::new(Route {
                    region: region.clone(),
                    leader,
                    store: route.store.clone(),
                }));
        }
        // A store that is behind needs time to catch up.
        if is_newer { BackoffKind::Hint } else { BackoffKind::Soon }
    }

    /// Returns the route to a region, from the cache or the scheduler.
    pub(crate) async fn route(
        &self,
        lookup: RouteLookup<'_>,
        retry: &mut RetryState,
    ) -> Result<Arc<Route>, ClientRequestError> {
        match lookup {
            RouteLookup::Key(key) => match self.regions.find(key) {
                Some(route) => Ok(route),
                None => self.load_route(key, retry).await,
            },
            RouteLookup::EndKey(upper) => match self.regions.find_by_end_key(upper) {
                Some(route) => Ok(route),
                None => self.route_by_end_key(upper, retry).await,
            },
        }
    }

    /// Finds the region that contains the keys directly below `upper`.
    ///
    /// The scheduler finds regions by key, and there is no greatest byte string below `upper`. So
    /// the search starts slightly below and follows the regions' end keys, rarely more than one.
    async fn route_by_end_key(
        &self,
        upper: &Bytes,
        retry: &mut RetryState,
    ) -> Result<Arc<Route>, ClientRequestError> {
        let mut key = key_just_below(upper);
        loop {
            let route = match self.regions.find(&key) {
                Some(route) => route,
                None => self.load_route(&key, retry).await?,
            };
            let end = route.region.range.end();
            if end.is_empty() || !upper.is_empty() && end >= upper {
                return Ok(route);
            }
            key = end.clone();
        }
    }

    async fn load_route(
        &self,
        key: &Bytes,
        retry: &mut RetryState,
    ) -> Result<Arc<Route>, ClientRequestError> {
        loop {
            let key = key.clone();
            let found = self
                .call_scheduler(retry, |scheduler| scheduler.region_by_key(key.clone()))
                .await?;
            let Some(RegionInfo { region, leader }) = found else {
                self.back_off(BackoffKind::Soon, RetryCause::NoRegion, retry).await?;
                continue;
            };
            let now = self.clock.now();
            let attempt = retry.backoff.attempts();
            let Some(leader) = self.regions.choose_peer(&region, leader, now, attempt) else {
                let cause = RetryCause::NoLeader { region: region.id.get() };
                self.back_off(BackoffKind::Soon, cause, retry).await?;
                continue;
            };
            let store = self.store(leader.store, retry).await?;
            let route = Arc::new(Route { region, leader, store });
            // The cache keeps newer routes that overlap. This one is still the best guess
            // for this key; the store will correct it.
            self.regions.insert(route.clone());
            return Ok(route);
        }
    }

    async fn store(
        &self,
        id: StoreId,
        retry: &mut RetryState,
    ) -> Result<Arc<StoreInfo>, ClientRequestError> {
        loop {
            if let Some(store) = self.regions.store(id) {
                return Ok(store);
            }
            let found = self.call_scheduler(retry, |scheduler| scheduler.store(id)).await?;
            if let Some(store) = found {
                return Ok(self.regions.insert_store(store));
            }
            let cause = RetryCause::NoStore { store: id.get() };
            self.back_off(BackoffKind::Soon, cause, retry).await?;
        }
    }

    /// Calls the scheduler and retries until it answers.
    pub(crate) async fn call_scheduler<T>(
        &self,
        retry: &mut RetryState,
        call: impl Fn(&dyn SchedulerPort) -> SchedulerFuture<T>,
    ) -> Result<T, ClientRequestError> {
        loop {
            let answer = self.with_deadline(call(&*self.scheduler), retry).await;
            let error = match answer.unwrap_or_else(|| Err(scheduler_timeout())) {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            self.handle_scheduler_error(error, retry).await?;
        }
    }

    /// Returns a new timestamp.
    pub(crate) async fn timestamp(
        &self,
        retry: &mut RetryState,
    ) -> Result<Timestamp, ClientRequestError> {
        loop {
            let requested = tso::request_timestamp(&self.tso, &self.scheduler, &*self.spawn);
            let error = match self.with_deadline(requested, retry).await {
                Some(Ok(Ok(ts))) => return Ok(ts),
                Some(Ok(Err(TsoFailure::WentBack(error)))) => {
                    return Err(ClientRequestError::Scheduler(error));
                }
                Some(Ok(Err(TsoFailure::Failed(error)))) => error,
                // The task that fetches timestamps was dropped because the runtime shuts down.
                Some(Err(_)) => SchedulerCallError::Unreachable("the client is closing".into()),
                None => scheduler_timeout(),
            };
            self.handle_scheduler_error(error, retry).await?;
        }
    }

    /// Waits until all timestamps that the scheduler has yet to hand out are at least `ts`.
    pub(crate) async fn wait_until_past(&self, ts: Timestamp) -> Result<(), ClientRequestError> {
        if ts.prev() <= self.tso.newest() {
            return Ok(());
        }
        let mut retry = self.retry_state(self.timeout);
        while ts.prev() > self.timestamp(&mut retry).await? {
            self.back_off(BackoffKind::Soon, RetryCause::CommitTsPushed, &mut retry).await?;
        }
        Ok(())
    }

    async fn handle_scheduler_error(
        &self,
        error: SchedulerCallError,
        retry: &mut RetryState,
    ) -> Result<(), ClientRequestError> {
        match error {
            SchedulerCallError::Unreachable(_) => {
                self.back_off(BackoffKind::Soon, RetryCause::Scheduler(error), retry).await
            }
            SchedulerCallError::Refused(reason) => {
                Err(ClientRequestError::Scheduler(SchedulerError::Refused(reason)))
            }
            SchedulerCallError::Malformed(error) => {
                Err(ClientRequestError::Scheduler(SchedulerError::Malformed(error)))
            }
        }
    }

    /// Awaits a future until the deadline of the operation; `None` on timeout.
    async fn with_deadline<T>(
        &self,
        work: impl Future<Output = T>,
        retry: &RetryState,
    ) -> Option<T> {
        let remaining = retry.backoff.remaining(self.clock.now());
        let mut work = pin!(work.fuse());
        let mut timer = self.clock.sleep(remaining).fuse();
        select_biased! {
            output = work => Some(output),
            () = timer => None,
        }
    }
}

fn scheduler_timeout() -> SchedulerCallError {
    SchedulerCallError::Unreachable("no answer in time".into())
}

/// Returns a string slightly below `upper`; an empty `upper` is unbounded.
fn key_just_below(upper: &Bytes) -> Bytes {
    const PADDING: usize = 16;
    let mut key = upper.to_vec();
    match key.pop() {
        None => key = vec![0xFF; PADDING],
        // The predecessor of a string that ends in zero is the string without that zero.
        Some(0) => {}
        Some(last) => {
            key.push(last - 1);
            key.extend_from_slice(&[0xFF; PADDING]);
        }
    }
    key.into()
}

/// Error for a lost answer to a read or an idempotent request.
fn gave_up_at_once(last: RetryCause) -> GaveUp {
    GaveUp { attempts: 1, waited: Duration::ZERO, last }
}

impl From<ClientRequestError> for RawError {
    fn from(failure: ClientRequestError) -> Self {
        match failure {
            ClientRequestError::GaveUp(error) => Self::GaveUp(error),
            ClientRequestError::Region(error) => Self::Region(error),
            ClientRequestError::Key(error) => Self::Refused(error.to_string()),
            ClientRequestError::Scheduler(error) => Self::Scheduler(error),
            ClientRequestError::Unserved(name) => Self::Unserved(name),
            ClientRequestError::Unknown(last) => Self::Unknown { last },
            ClientRequestError::Malformed(error) => Self::Malformed(error),
        }
    }
}

impl From<ClientRequestError> for TxnReadError {
    fn from(failure: ClientRequestError) -> Self {
        match failure {
            ClientRequestError::GaveUp(error) => Self::GaveUp(error),
            ClientRequestError::Region(error) => Self::Region(error),
            ClientRequestError::Key(error) => Self::Refused(error),
            ClientRequestError::Scheduler(error) => Self::Scheduler(error),
            ClientRequestError::Unserved(name) => Self::Unserved(name),
            ClientRequestError::Unknown(last) => Self::GaveUp(gave_up_at_once(last.into())),
            ClientRequestError::Malformed(error) => Self::Malformed(error),
        }
    }
}

impl From<ClientRequestError> for crate::error::CommitError {
    fn from(failure: ClientRequestError) -> Self {
        match failure {
            ClientRequestError::GaveUp(error) => Self::GaveUp(error),
            ClientRequestError::Region(error) => Self::Region(error),
            ClientRequestError::Key(error) => Self::Refused(error),
            ClientRequestError::Scheduler(error) => Self::Scheduler(error),
            ClientRequestError::Unserved(name) => Self::Unserved(name),
            ClientRequestError::Unknown(last) => Self::GaveUp(gave_up_at_once(last.into())),
            ClientRequestError::Malformed(error) => Self::Malformed(error),
        }
    }
}

impl From<ClientRequestError> for SchedulerError {
    fn from(failure: ClientRequestError) -> Self {
        match failure {
            ClientRequestError::GaveUp(error) => Self::GaveUp(error),
            ClientRequestError::Scheduler(error) => error,
            ClientRequestError::Malformed(error) => Self::Malformed(error),
            // Errors of stores, which calls to the scheduler never return.
            ClientRequestError::Region(error) => Self::Refused(error.to_string()),
            ClientRequestError::Key(error) => Self::Refused(error.to_string()),
            ClientRequestError::Unserved(name) => Self::Refused(format!("{name} is not supported")),
            ClientRequestError::Unknown(last) => Self::GaveUp(gave_up_at_once(last.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_just_below_is_above_all_earlier_keys() {
        let below = |upper: &'static [u8]| key_just_below(&Bytes::from_static(upper));
        assert_eq!(below(b"a\0"), "a");
        assert_eq!(below(b"\0"), "");
        assert!(below(b"b") < Bytes::from_static(b"b"));
        assert!(below(b"b") > Bytes::from_static(b"azzz"));
        assert!(below(b"") > Bytes::from_static(b"\xFF\xFF"));
    }
}
