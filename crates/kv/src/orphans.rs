//! Orphans: expired locks whose client may have crashed.
//!
//! A client that meets a lock can check its primary and resolve it. This is not certain to happen:
//! the client may give up if the primary was never written, and a stale read waits for the safe
//! timestamp without ever meeting the lock. A store therefore resolves orphans by itself soon after
//! their TTL.
//!
//! ```text
//!   locks met by commands ───────────┐
//!                                    ├──▶ candidates ── TTL expired ──▶ resolved by the server
//!   locks that limit safe_ts ────────┘
//! ```
//!
//! This module selects the locks and the time. As always, the primary decides the transaction
//! ([`check_status`](kiva_txn::check_status())): a live transaction continues, and its locks are
//! checked again after [`ORPHAN_RECHECK_MS`].
//!
//! An expired pessimistic primary is removed without a record. The client that has met the lock may
//! check it just after the store has, and the official Rust client fails if it finds nothing. So
//! the store remembers the last of these primaries.
//!
//! All times are physical parts of scheduler timestamps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard};
use std::task::{Poll, Waker};

use bytes::Bytes;
use kiva_base::{EncodedKey, IgnorePoison, Key, LockInfo, Timestamp};
use kiva_engine::{Cf, EngineError};
use kiva_txn::CheckStatus;
use kiva_txn::lock::Lock;

use crate::executor::Executor;
use crate::knobs::{ENDED_TXNS_MAX, ORPHAN_KEYS_MAX, ORPHANS_MAX};
use crate::limits::{ORPHAN_AGE_MS, ORPHAN_RECHECK_MS};

/// Transactions whose locks blocked a command or limit the safe timestamp.
#[derive(Default)]
pub struct Orphans {
    candidates: Mutex<OrphanCandidates>,
    /// Start timestamps and keys of removed pessimistic primaries, the oldest first.
    expired_primaries: Mutex<VecDeque<(Timestamp, Key)>>,
    /// Start timestamps of transactions that their clients have rolled back, the oldest first.
    rollbacks: Mutex<VecDeque<Timestamp>>,
}

/// Invariant: each transaction has at least one key.
#[derive(Default)]
struct OrphanCandidates {
    txns: BTreeMap<Timestamp, OrphanCandidate>,
    /// Set if a command met an expired lock since the last [`Orphans::urgent`].
    is_urgent: bool,
    waker: Option<Waker>,
}

struct OrphanCandidate {
    /// Encoded keys of the locks.
    keys: BTreeSet<EncodedKey>,
    /// Earliest time of the next check, in physical milliseconds.
    check_after_ms: u64,
}

impl OrphanCandidates {
    /// Adds a key. Returns the time of the next check in physical milliseconds.
    fn add(&mut self, start_ts: Timestamp, key: EncodedKey) -> u64 {
        if let Some(known) = self.txns.get_mut(&start_ts) {
            if !ORPHAN_KEYS_MAX.is_reached(known.keys.len()) {
                known.keys.insert(key);
            }
            return known.check_after_ms;
        }
        // The others are checked repeatedly, so some of them are removed later.
        if ORPHANS_MAX.is_reached(self.txns.len()) {
            return u64::MAX;
        }
        self.txns.insert(start_ts, OrphanCandidate { keys: [key].into(), check_after_ms: 0 });
        0
    }
}

impl Orphans {
    /// Reports a lock that blocked a command. `now` is the newest known timestamp.
    pub(crate) fn on_lock_met(&self, lock: &LockInfo, now: Timestamp) {
        let mut candidates = self.candidates();
        let check_after_ms = candidates.add(lock.start_ts, lock.key.encode());
        let end_ms = lock.start_ts.physical_ms().saturating_add(lock.ttl_ms);
        if end_ms.max(check_after_ms) >= now.physical_ms() {
            return;
        }
        candidates.is_urgent = true;
        let waker = candidates.waker.take();
        drop(candidates);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Remembers that a check has removed an expired pessimistic primary.
    pub(crate) fn on_primary_expired(&self, check: &CheckStatus) {
        // A copy, which does not keep the request's buffer alive.
        let primary = Key(Bytes::copy_from_slice(check.primary.as_bytes()));
        remember(&self.expired_primaries, (check.lock_ts, primary));
    }

    /// Remembers that a transaction has been rolled back on some keys.
    pub(crate) fn on_rollback(&self, start_ts: Timestamp) {
        remember(&self.rollbacks, start_ts);
    }

    /// Returns true if a transaction was rolled back a moment ago.
    pub(crate) fn is_rolled_back(&self, start_ts: Timestamp) -> bool {
        self.rollbacks.lock().ignore_poison().contains(&start_ts)
    }

    /// Returns true if an earlier check has removed the primary that this one asks for.
    pub(crate) fn has_expired(&self, check: &CheckStatus) -> bool {
        let expired = self.expired_primaries.lock().ignore_poison();
        expired.iter().any(|(start_ts, key)| *start_ts == check.lock_ts && *key == check.primary)
    }

    /// Completes when a command has met an expired lock. For a single task.
    pub async fn urgent(&self) {
        poll_fn(|context| {
            let mut candidates = self.candidates();
            if std::mem::take(&mut candidates.is_urgent) {
                return Poll::Ready(());
            }
            candidates.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Removes and returns the candidates that are due. Adds `more` first: encoded keys with their
    /// start timestamps.
    fn take_due(
        &self,
        now_ms: u64,
        more: Vec<(Bytes, Timestamp)>,
    ) -> BTreeMap<Timestamp, OrphanCandidate> {
        let mut candidates = self.candidates();
        for (key, start_ts) in more {
            candidates.add(start_ts, EncodedKey(key));
        }
        candidates.txns.extract_if(.., |_, candidate| candidate.check_after_ms <= now_ms).collect()
    }

    /// Continues to track the candidates that still have locks.
    fn put_back(&self, checked: BTreeMap<Timestamp, OrphanCandidate>) {
        let mut candidates = self.candidates();
        for (start_ts, mut candidate) in checked {
            // The transaction was added again during the check.
            if let Some(newer) = candidates.txns.remove(&start_ts) {
                candidate.keys.extend(newer.keys);
            }
            if !candidate.keys.is_empty() {
                candidates.txns.insert(start_ts, candidate);
            }
        }
    }

    fn candidates(&self) -> MutexGuard<'_, OrphanCandidates> {
        self.candidates.lock().ignore_poison()
    }
}

impl Executor {
    /// Returns true if there may be orphans, for which the caller needs a timestamp.
    pub fn may_have_orphans(&self) -> bool {
        let manager = self.concurrency_manager();
        !manager.orphans().candidates().txns.is_empty() || manager.has_locks()
    }

    /// Returns the locks that are expired at `now`, by transaction. They are returned again after a
    /// pause if they still exist.
    pub fn orphans(&self, now: Timestamp) -> Result<Vec<Vec<LockInfo>>, EngineError> {
        let now_ms = now.physical_ms();
        let before = Timestamp::new(now_ms.saturating_sub(ORPHAN_AGE_MS), 0);
        let old = self.concurrency_manager().old_locks(before);
        let mut due = self.concurrency_manager().orphans().take_due(now_ms, old);
        let view = self.router().engine().snapshot();
        let mut orphans = Vec::new();
        for (start_ts, candidate) in &mut due {
            let mut expired = Vec::new();
            let mut locked = BTreeSet::new();
            candidate.check_after_ms = now_ms.saturating_add(ORPHAN_RECHECK_MS);
            for stored in std::mem::take(&mut candidate.keys) {
                let record = match self.concurrency_manager().memory_lock(&stored) {
                    Some(record) => Some(record),
                    None => match view.get(Cf::Lock, stored.as_bytes()) {
                        // The next leader of the region finds the lock.
                        Err(error) if error.is_unreadable() => None,
                        record => record?,
                    },
                };
                // Raw data may be stored under the key.
                let lock = record.and_then(|record| Lock::decode(&record).ok());
                let Some(lock) = lock.filter(|lock| lock.start_ts == *start_ts) else { continue };
                if lock.is_expired(now) {
                    // A stored key that cannot be decoded was never locked.
                    expired.extend(stored.decode().ok().map(|key| lock.info(&key)));
                } else {
                    let end_ms = start_ts.physical_ms().saturating_add(lock.ttl_ms);
                    candidate.check_after_ms =
                        candidate.check_after_ms.min(end_ms.saturating_add(1));
                }
                locked.insert(stored);
            }
            candidate.keys = locked;
            if !expired.is_empty() {
                orphans.push(expired);
            }
        }
        self.concurrency_manager().orphans().put_back(due);
        Ok(orphans)
    }
}

fn remember<T>(recent: &Mutex<VecDeque<T>>, ended: T) {
    let mut recent = recent.lock().ignore_poison();
    if ENDED_TXNS_MAX.is_reached(recent.len()) {
        recent.pop_front();
    }
    recent.push_back(ended);
}
