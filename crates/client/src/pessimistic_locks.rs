//! Pessimistic locks of a transaction.
//!
//! A read *for update* locks its key first, so that the value is still current when the transaction
//! writes it. The first locked key becomes the primary, and heartbeats extend the TTL of its lock
//! while the transaction exists. Locks without a commit are released when the transaction is
//! dropped.
//!
//! ```text
//!  all keys of a region ─▶ locked if none is locked or changed ─▶ their values
//!                            │ locked by another transaction, or written since the start
//!                            ▼
//!  first of these keys ─▶ queued at the store, then locked at its latest version ─▶ its value
//!                            │ wait timeout: resolve the lock, and retry
//!                            ╰ deadlock: restart the transaction
//! ```
//!
//! Keys are locked in key order. So transactions that lock all their keys by one call do not
//! deadlock.

mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{KvReply, KvRequest, LockedKey, MutationOp, PessimisticLock};
use kiva_base::error::LockInfo;
use kiva_base::{Key, KeyError, RegionError, Timestamp};

use crate::backoff::BackoffKind;
use crate::committer::{Began, lock_ttl_ms, send_heartbeat};
use crate::error::{CommitError, RetryCause};
use crate::knobs::{BATCH_KEYS_MAX, BATCH_SIZE_MAX};
use crate::limits::{HEARTBEAT_INTERVAL, LOCK_HANDOVER_RECENT, LOCK_TTL};
use crate::options::LockWait;
use crate::region_cache::Route;
use crate::region_request::{
    ClientCore, ClientRequestError, RetryPolicy, RetryState, RouteLookup, unexpected_reply,
};
use crate::resolver::{resolve_locks, resolve_or_wait};
use crate::rollback::RollbackKeys;
pub(crate) use scan::LockingScan;

/// Pessimistic locks of one transaction.
pub(crate) struct PessimisticLocks {
    core: Arc<ClientCore>,
    start_ts: Timestamp,
    began: Began,
    /// Primary key in wire form, after the first lock.
    primary: Option<Bytes>,
    held: BTreeMap<Key, HeldLock>,
    /// Keys whose lock request failed. They may be locked, because an answer may have been lost.
    maybe_locked: BTreeSet<Key>,
    /// Timestamp up to which the transaction has seen other writes.
    for_update_ts: Timestamp,
    /// Token that keeps the heartbeat task running.
    heartbeat_guard: Arc<()>,
    /// Error after which the transaction has to start again, whatever its caller makes of it.
    deadlock: Option<CommitError>,
}

/// State of a key when the transaction first locked it.
struct HeldLock {
    value: Option<Bytes>,
    /// Timestamp of that value.
    locked_at: Timestamp,
    basis: WriteBasis,
}

/// Value on which the write of a locked key rests, and which must not have changed at the commit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteBasis {
    /// That of the snapshot: the key was written before its lock.
    Snapshot,
    /// That of the snapshot so far: a call that fails or is cancelled shows its caller no value.
    Undelivered,
    /// That of the lock.
    Lock,
}

/// Next step after a refused lock request for a single key.
#[derive(PartialEq, Eq)]
enum AfterRefusal {
    Retry,
    Skip,
}

impl PessimisticLocks {
    pub(crate) fn new(core: Arc<ClientCore>, start_ts: Timestamp, began: Began) -> Self {
        Self {
            core,
            start_ts,
            began,
            primary: None,
            held: BTreeMap::new(),
            maybe_locked: BTreeSet::new(),
            for_update_ts: start_ts,
            heartbeat_guard: Arc::default(),
            deadlock: None,
        }
    }

    /// Returns the primary key, after the first lock.
    pub(crate) fn primary(&self) -> Option<&Bytes> {
        self.primary.as_ref()
    }

    pub(crate) fn for_update_ts(&self) -> Timestamp {
        self.for_update_ts
    }

    /// Returns the value of a locked key.
    pub(crate) fn value_of(&self, key: &Key) -> Option<&Option<Bytes>> {
        self.held.get(key).map(|lock| &lock.value)
    }

    /// Returns the timestamp of the lock on which the write of a key rests, if any.
    pub(crate) fn locked_at(&self, key: &Key, change: &MutationOp) -> Option<Timestamp> {
        let lock = self.held.get(key)?;
        let is_unwritten = lock.basis == WriteBasis::Undelivered && *change == MutationOp::Lock;
        (lock.basis == WriteBasis::Lock || is_unwritten).then_some(lock.locked_at)
    }

    /// Notes that the caller gets the values of these locks, unless its own writes hide them.
    pub(crate) fn on_delivered(&mut self, keys: &[Key], writes: &BTreeMap<Key, MutationOp>) {
        for key in keys.iter().filter(|key| writes.get(key) == Some(&MutationOp::Lock)) {
            self.decide_basis(key, WriteBasis::Lock);
        }
    }

    /// Notes that the caller relies on what it has seen of a key so far.
    pub(crate) fn on_relied(&mut self, key: &Key) {
        self.decide_basis(key, WriteBasis::Snapshot);
    }

    fn decide_basis(&mut self, key: &Key, basis: WriteBasis) {
        if let Some(lock) = self.held.get_mut(key).filter(|it| it.basis == WriteBasis::Undelivered)
        {
            lock.basis = basis;
        }
    }

    /// Returns the deadlock that has ended a request for a lock, if any.
    pub(crate) fn deadlock(&self) -> Option<&CommitError> {
        self.deadlock.as_ref()
    }

    /// Returns the keys that were requested but not granted.
    pub(crate) fn refused_keys(&self) -> impl Iterator<Item = &Key> {
        self.maybe_locked.iter()
    }

    /// Locks keys and stores their [values](Self::value_of). Adds each key to `writes` as soon as
    /// it is locked, so a failed or cancelled call may leave some keys locked.
    pub(crate) async fn lock(
        &mut self,
        keys: &[Key],
        wait: LockWait,
        writes: &mut BTreeMap<Key, MutationOp>,
        timeout: Duration,
    ) -> Result<(), CommitError> {
        let core = self.core.clone();
        let mut retry = core.retry_state(timeout);
        let new: BTreeSet<_> = keys.iter().filter(|key| !self.held.contains_key(key)).collect();
        let mut remaining: Vec<Key> = new.into_iter().cloned().collect();
        // Recorded before the request, because the call may be cancelled.
        self.maybe_locked.extend(remaining.iter().cloned());
        let mut at_once = BATCH_KEYS_MAX.get();
        // Number of values that fit into a reply, as far as known.
        let mut fitting = BATCH_KEYS_MAX.get();
        while let Some(first) = remaining.first() {
            let boundary = core.txn.boundary(&core.txn.wire(first));
            let route = core.route(RouteLookup::Key(&boundary), &mut retry).await?;
            let count = remaining.len().min(at_once).min(self.keys_per_request(&route, &remaining));
            let command = self.command(&remaining[..count], wait);
            let locked = match core.call_once(&route, &core.txn, &command, &mut retry).await {
                Ok(KvReply::PessimisticLock(locked)) => locked,
                Ok(_) => return Err(unexpected_reply().into()),
                Err(error) => {
                    match core.handle_error(&route, error, RetryPolicy::Always, &mut retry).await {
                        Err(ClientRequestError::Region(RegionError::ResponseTooLarge {
                            ..
                        })) if count > 1 => {
                            fitting = count / 2;
                            at_once = fitting;
                        }
                        recovered => {
                            recovered?;
                            // Stores of other vendors do not report that the reply would be too
                            // large.
                            at_once = 1;
                        }
                    }
                    continue;
                }
            };
            match locked {
                Ok(locked) if locked.len() == count => {
                    for (key, locked) in remaining.drain(..count).zip(locked) {
                        self.add(key, locked, writes);
                    }
                    at_once = fitting;
                    retry.backoff.reset(core.clock.now());
                }
                Ok(_) => return Err(unexpected_reply().into()),
                Err(KeyError::Locked(_) | KeyError::Conflict { .. }) if count > 1 => at_once = 1,
                Err(error) => {
                    if self.handle_lock_error(error, wait, &mut retry).await? == AfterRefusal::Skip
                    {
                        let skipped = remaining.remove(0);
                        if !retry.is_lost {
                            self.maybe_locked.remove(&skipped);
                        }
                        retry.backoff.reset(core.clock.now());
                    }
                }
            }
        }
        Ok(())
    }

    /// Number of keys for one request: the first key and its successors in the same region.
    fn keys_per_request(&self, route: &Route, keys: &[Key]) -> usize {
        let codec = &self.core.txn;
        let mut size = 0;
        let follows = |key: &&Key| {
            size += key.0.len();
            size <= BATCH_SIZE_MAX.get() && route.region.contains(&codec.boundary(&codec.wire(key)))
        };
        1 + keys.iter().skip(1).take_while(follows).count()
    }

    fn command(&self, keys: &[Key], wait: LockWait) -> KvRequest {
        let keys: Vec<Key> = keys.iter().map(|key| Key(self.core.txn.wire(key))).collect();
        KvRequest::PessimisticLock(PessimisticLock {
            primary: self.primary.clone().map_or_else(|| keys[0].clone(), Key),
            start_ts: self.start_ts,
            ttl_ms: lock_ttl_ms(&self.core, self.began, LOCK_TTL),
            // A store waits only for forced requests.
            is_forced: keys.len() == 1 && wait == LockWait::Wait,
            // The prewrite decides whether readers may push the transaction.
            min_commit_ts: Timestamp::ZERO,
            ..PessimisticLock::for_update(keys, self.for_update_ts)
        })
    }

    /// Records a key that the last request has locked.
    fn add(&mut self, key: Key, locked: LockedKey, writes: &mut BTreeMap<Key, MutationOp>) {
        if self.primary.is_none() {
            let primary = self.core.txn.wire(&key);
            self.primary = Some(primary.clone());
            let guard = Arc::downgrade(&self.heartbeat_guard);
            let heartbeats =
                send_heartbeats(self.core.clone(), guard, primary, self.start_ts, self.began);
            self.core.spawn.spawn(Box::pin(heartbeats));
        }
        self.for_update_ts = self.for_update_ts.max(locked.conflict_ts);
        self.maybe_locked.remove(&key);
        let locked_at = self.for_update_ts;
        let basis =
            if writes.contains_key(&key) { WriteBasis::Snapshot } else { WriteBasis::Undelivered };
        writes.entry(key.clone()).or_insert(MutationOp::Lock);
        // The transaction has read the first value, even if it has lost that lock since.
        self.held.entry(key).or_insert(HeldLock { value: locked.value, locked_at, basis });
    }

    /// Handles the error of a lock request for a single key: resolves the lock or updates the
    /// timestamp.
    async fn handle_lock_error(
        &mut self,
        error: KeyError,
        wait: LockWait,
        retry: &mut RetryState,
    ) -> Result<AfterRefusal, CommitError> {
        let core = &self.core;
        match error {
            KeyError::Locked(lock) if wait != LockWait::Wait => {
                let locks = vec![(*lock).clone()];
                if !lock.is_reservation()
                    && resolve_locks(core, locks, Timestamp::ZERO, retry).await?.alive.is_empty()
                {
                    core.back_off(BackoffKind::Progress, RetryCause::Locked(lock), retry).await?;
                } else if wait == LockWait::SkipLocked {
                    return Ok(AfterRefusal::Skip);
                } else {
                    return Err(CommitError::Refused(KeyError::Locked(lock)));
                }
            }
            // Without a pause, in which younger waiters would get the lock.
            KeyError::Locked(lock) if self.has_queue_moved(&lock) => {
                retry.backoff.reset(core.clock.now());
            }
            KeyError::Locked(lock) => {
                resolve_or_wait(core, vec![*lock], Timestamp::ZERO, retry).await?;
            }
            // Sent for a request that is not forced, and by stores that cannot lock the latest
            // version directly.
            error @ KeyError::Conflict { .. } => {
                self.for_update_ts = self.for_update_ts.max(core.timestamp(retry).await?);
                let cause = RetryCause::Refused(Box::new(error));
                core.back_off(BackoffKind::Progress, cause, retry).await?;
            }
            KeyError::Deadlock(deadlock) => {
                return Err(self.deadlock.insert(CommitError::Deadlock(deadlock)).clone());
            }
            KeyError::Abort(ref reason) if reason.ends_with(PessimisticLock::TXN_ENDED) => {
                return Err(CommitError::RolledBack(error));
            }
            error => return Err(CommitError::Refused(error)),
        }
        Ok(AfterRefusal::Retry)
    }

    /// Returns true if the lock has gone to an older transaction during the last wait. There are
    /// only so many of them, so that is progress.
    fn has_queue_moved(&self, lock: &LockInfo) -> bool {
        let since = Duration::from_millis(lock.ms_since_last_update);
        lock.start_ts < self.start_ts && !since.is_zero() && since < LOCK_HANDOVER_RECENT
    }

    /// Leaves the release of the locks to the commit. Only keys unknown to the commit are still
    /// released on drop.
    pub(crate) fn hand_over(&mut self) {
        self.held.clear();
    }
}

impl Drop for PessimisticLocks {
    fn drop(&mut self) {
        let keys = self.held.keys().chain(&self.maybe_locked);
        let keys: Vec<Bytes> = keys.map(|key| self.core.txn.wire(key)).collect();
        if keys.is_empty() {
            return;
        }
        let command = RollbackKeys { start_ts: self.start_ts, is_pessimistic: true };
        self.core.spawn_cleanup(command.run(self.core.clone(), keys));
    }
}

/// Extends the TTL of the primary lock while the transaction exists.
async fn send_heartbeats(
    core: Arc<ClientCore>,
    guard: Weak<()>,
    primary: Bytes,
    start_ts: Timestamp,
    began: Began,
) {
    loop {
        core.clock.sleep(HEARTBEAT_INTERVAL).await;
        if guard.strong_count() == 0 {
            return;
        }
        send_heartbeat(&core, &primary, start_ts, began).await;
    }
}
