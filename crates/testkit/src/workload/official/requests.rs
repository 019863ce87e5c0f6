//! Requests to the regions of some keys, with the retries of each client.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use kiva_api::store::{KvReply, KvRequest, Pair};
use kiva_base::clock::BoxFuture;
use kiva_base::{IgnorePoison, Key, KeyError, LockInfo, RegionError, Timestamp};
use kiva_client::rpc::RegionInfo;
use kiva_kv::CommandContext;
use kiva_txn::ReadRules;

use super::{Dialect, OfficialClient, OfficialError, StoreError};

const RUST_RETRIES_MAX: u32 = 10;
const GO_PAUSES_MAX: Duration = Duration::from_secs(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Go's pause after `ServerIsBusy`.
const BUSY_PAUSE: Duration = Duration::from_millis(1_500);

/// Command for any of its keys, with the answers that it has missed.
pub(super) struct Command<'a> {
    /// Start timestamp of the sender's transaction.
    start_ts: Timestamp,
    request: Box<dyn Fn(Vec<Key>) -> KvRequest + Send + Sync + 'a>,
    has_transport_error: AtomicBool,
    is_undetermined: AtomicBool,
}

/// Pauses of one request so far.
#[derive(Clone, Copy, Default)]
struct Backoff {
    retries: u32,
    paused: Duration,
}

impl<'a> Command<'a> {
    pub(super) fn new<R: Into<KvRequest>>(
        start_ts: Timestamp,
        request: impl Fn(Vec<Key>) -> R + Send + Sync + 'a,
    ) -> Self {
        let request = Box::new(move |keys| request(keys).into());
        Self { start_ts, request, has_transport_error: false.into(), is_undetermined: false.into() }
    }

    pub(super) fn has_transport_error(&self) -> bool {
        self.has_transport_error.load(Ordering::Relaxed)
    }

    /// Returns true if a request without a reply may have been executed.
    pub(super) fn is_lost(&self) -> bool {
        self.has_transport_error() || self.is_undetermined.load(Ordering::Relaxed)
    }
}

impl OfficialClient {
    pub(super) async fn timestamp(&self) -> Result<Timestamp, OfficialError> {
        let mut backoff = Backoff::default();
        loop {
            match self.ports.timestamps(1).await {
                Ok(ts) => return Ok(ts),
                Err(_) => self.back_off(&mut backoff, Duration::ZERO).await?,
            }
        }
    }

    /// Sends a command to all regions of its keys at once. Returns their replies, unless one has an
    /// error.
    pub(super) async fn send(
        &self,
        command: &Command<'_>,
        keys: Vec<Key>,
    ) -> Result<Vec<KvReply>, OfficialError> {
        self.send_by_region(command, keys, Backoff::default()).await
    }

    /// Sends a command in the background, and ignores its result.
    pub(super) fn send_later(&self, command: Command<'static>, keys: Vec<Key>) {
        let client = self.clone();
        self.ports.spawn(Box::pin(async move { drop(client.send(&command, keys).await) }));
    }

    fn send_by_region<'a>(
        &'a self,
        command: &'a Command<'_>,
        mut keys: Vec<Key>,
        mut backoff: Backoff,
    ) -> BoxFuture<'a, Result<Vec<KvReply>, OfficialError>> {
        Box::pin(async move {
            let mut batches = Vec::new();
            while let Some(first) = keys.first() {
                let Some(route) = self.route(first).await else {
                    self.back_off(&mut backoff, Duration::ZERO).await?;
                    continue;
                };
                let batch = keys.extract_if(.., |key| route.region.contains(&key.encode().0));
                let batch = Vec::from_iter(batch);
                batches.push(self.send_batch(command, route, batch, backoff));
            }
            let replies: Result<Vec<_>, _> = join_all(batches).await.into_iter().collect();
            Ok(replies?.concat())
        })
    }

    async fn send_batch(
        &self,
        command: &Command<'_>,
        route: RegionInfo,
        keys: Vec<Key>,
        mut backoff: Backoff,
    ) -> Result<Vec<KvReply>, OfficialError> {
        let request = (command.request)(keys.clone());
        let mut rules = ReadRules::default();
        let mut lock_backoff = Backoff::default();
        let error = loop {
            let target = context(&route, rules.clone());
            let reply = match self.ports.call_as(self.dialect, target, request.clone()).await {
                Ok(reply) => reply,
                Err(error) => break error,
            };
            let locks = blocking_locks(&reply)?;
            if locks.is_empty() {
                return Ok(vec![reply]);
            }
            let is_optimistic =
                matches!(&request, KvRequest::Prewrite(it) if it.for_update_ts.is_zero());
            if self.is_go()
                && is_optimistic
                && locks.iter().any(|it| it.start_ts > command.start_ts)
            {
                return Err(OfficialError::GaveUp);
            }
            let mut must_wait = false;
            for lock in &locks {
                let rules = (self.is_go() && request.is_read()).then_some(&mut rules);
                must_wait |= !self.resolve(lock, command.start_ts, rules).await?;
            }
            if must_wait {
                self.back_off(&mut lock_backoff, Duration::ZERO).await?;
            }
        };
        let pause_min = self.handle_error(command, route, error)?;
        self.back_off(&mut backoff, pause_min).await?;
        self.send_by_region(command, keys, backoff).await
    }

    /// Updates the cache. Returns the least pause before a retry, or fails if there is none.
    fn handle_error(
        &self,
        command: &Command<'_>,
        route: RegionInfo,
        error: StoreError,
    ) -> Result<Duration, OfficialError> {
        let mut regions = self.regions.lock().ignore_poison();
        regions.retain(|it| it.region.id != route.region.id);
        match error {
            StoreError::Transport => command.has_transport_error.store(true, Ordering::Relaxed),
            StoreError::Undetermined => command.is_undetermined.store(true, Ordering::Relaxed),
            StoreError::Refused(reason) => return Err(OfficialError::Unhandled(reason)),
            StoreError::Region(RegionError::NotLeader { leader: leader @ Some(_), .. }) => {
                regions.push(RegionInfo { leader, ..route });
            }
            StoreError::Region(RegionError::ServerIsBusy { .. }) if self.is_go() => {
                return Ok(BUSY_PAUSE);
            }
            StoreError::Region(RegionError::ServerIsBusy { reason }) => {
                return Err(OfficialError::Busy(reason));
            }
            StoreError::Region(
                error @ (RegionError::EntryTooLarge { .. } | RegionError::ResponseTooLarge { .. }),
            ) => return Err(OfficialError::Unhandled(error.to_string())),
            StoreError::Region(_) => {}
        }
        Ok(Duration::ZERO)
    }

    /// Returns the region of a key, with the peer to ask as its leader.
    async fn route(&self, key: &Key) -> Option<RegionInfo> {
        let stored = key.encode().0;
        let has_key = |it: &&RegionInfo| it.region.contains(&stored);
        if let Some(cached) = self.regions.lock().ignore_poison().iter().find(has_key) {
            return Some(cached.clone());
        }
        let mut found = self.ports.region_by_key(stored).await.ok()??;
        let first_peer = self.is_go().then(|| found.region.peers[0]);
        found.leader = Some(found.leader.or(first_peer)?);
        self.regions.lock().ignore_poison().push(found.clone());
        Some(found)
    }

    async fn back_off(
        &self,
        backoff: &mut Backoff,
        pause_min: Duration,
    ) -> Result<(), OfficialError> {
        let is_used_up = match self.dialect {
            Dialect::Go => backoff.paused >= GO_PAUSES_MAX,
            Dialect::Rust => backoff.retries >= RUST_RETRIES_MAX,
        };
        if is_used_up {
            return Err(OfficialError::GaveUp);
        }
        let pause =
            Duration::from_millis(2 << backoff.retries.min(10)).min(PAUSE_MAX).max(pause_min);
        backoff.retries += 1;
        backoff.paused += pause;
        self.clock.sleep(pause).await;
        Ok(())
    }
}

fn context(route: &RegionInfo, rules: ReadRules) -> CommandContext {
    let leader = route.leader.expect("every route has a leader");
    CommandContext {
        region: route.region.id.get(),
        epoch: Some(route.region.epoch),
        peer: leader.id.get(),
        store: leader.store.get(),
        rules,
        ..CommandContext::default()
    }
}

/// Returns the locks in a reply, or its other error.
fn blocking_locks(reply: &KvReply) -> Result<Vec<LockInfo>, OfficialError> {
    let errors = match reply {
        KvReply::Pairs(Ok(pairs)) => {
            let lock = |pair: &Pair| match pair {
                Pair::Locked(lock) => Some(LockInfo::clone(lock)),
                Pair::Value { .. } => None,
            };
            return Ok(pairs.iter().filter_map(lock).collect());
        }
        KvReply::Prewrite(Err(errors)) => &errors[..],
        KvReply::Pairs(Err(error))
        | KvReply::PessimisticLock(Err(error))
        | KvReply::Commit(Err(error))
        | KvReply::Rollback(Err(error))
        | KvReply::CheckStatus(Err(error))
        | KvReply::CheckSecondaries(Err(error))
        | KvReply::ResolveLocks(Err(error)) => std::slice::from_ref(error),
        _ => &[],
    };
    let lock = |error: &KeyError| match error {
        KeyError::Locked(lock) => Ok(LockInfo::clone(lock)),
        error => Err(OfficialError::Key(error.clone())),
    };
    errors.iter().map(lock).collect()
}
