//! Resolves locks in the background: those below a new GC safe point, and orphans.
//!
//! **Garbage collection.** A lock below the safe point belongs to a transaction that may still
//! commit there, or to one whose write record is about to be deleted. So before the safe point
//! advances, all transactions with a smaller start timestamp must be finished, and their locks
//! resolved.
//!
//! **Orphans.** The locks of a crashed client stay until another client meets them. Stores detect
//! such locks and resolve them with this client.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_api::store::{KvReply, KvRequest, ScanLock};
use kiva_base::error::LockKind;
use kiva_base::{Key, LockInfo, Timestamp};

use crate::Client;
use crate::error::TxnReadError;
use crate::limits::LOCKS_PAGE;
use crate::region_request::{RetryPolicy, RouteLookup, unexpected_reply};
use crate::resolver::{ResolveResult, resolve_locks};

/// Transaction whose remaining locks were resolved.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct SettledTxn {
    /// Start timestamp.
    pub start_ts: Timestamp,
    /// Primary key, as the stores have it.
    pub primary: Key,
    /// Commit timestamp; `None` after a rollback.
    pub commit_ts: Option<Timestamp>,
}

impl Client {
    /// Resolves the locks of all transactions that started before `limit`, in every keyspace.
    /// Returns the resulting safe point: `limit`, or just below the oldest transaction that is
    /// still running.
    ///
    /// Afterwards no such transaction can commit below `limit` unless it is one of those still
    /// running, because a lock scan counts as a read at its timestamp.
    pub async fn resolve_locks(&self, limit: Timestamp) -> Result<Timestamp, TxnReadError> {
        let mut resolved_ts = limit;
        let on_page = |result: ResolveResult| {
            let alive = result.alive.iter().map(|lock| lock.start_ts.prev());
            resolved_ts = alive.fold(resolved_ts, Timestamp::min);
        };
        self.resolve_all_locks(limit, on_page).await?;
        Ok(resolved_ts)
    }

    /// Like [`Self::resolve_locks`], but returns the transactions that it has settled, by start
    /// timestamp. Those with only pessimistic locks have written nothing, and are left out.
    pub async fn settle_transactions(
        &self,
        limit: Timestamp,
    ) -> Result<Vec<SettledTxn>, TxnReadError> {
        let mut settled = BTreeMap::new();
        let on_page = |result: ResolveResult| {
            for (LockInfo { start_ts, primary, kind, .. }, commit_ts) in result.finished {
                if kind != LockKind::Pessimistic {
                    settled.insert(start_ts, SettledTxn { start_ts, primary, commit_ts });
                }
            }
        };
        self.resolve_all_locks(limit, on_page).await?;
        Ok(settled.into_values().collect())
    }

    /// Scans all regions for locks from before `limit`, and resolves them page by page.
    async fn resolve_all_locks(
        &self,
        limit: Timestamp,
        mut on_page: impl FnMut(ResolveResult),
    ) -> Result<(), TxnReadError> {
        let core = &self.core;
        // Boundary of the next region, and the key to continue at.
        let mut boundary = Bytes::new();
        let mut start = Bytes::new();
        loop {
            let mut retry = core.retry_state(core.timeout);
            let command = KvRequest::ScanLock(ScanLock {
                max_version: limit.prev(),
                start: Key(start.clone()),
                end: Key::default(),
                limit: LOCKS_PAGE as usize,
            });
            let (route, reply) = core
                .send_to_region(
                    &core.txn,
                    RouteLookup::Key(&boundary),
                    |_| Ok(Cow::Borrowed(&command)),
                    RetryPolicy::Always,
                    &mut retry,
                )
                .await?;
            let locks = match reply {
                KvReply::ScanLock(Ok(locks)) => locks,
                KvReply::ScanLock(Err(error)) => return Err(TxnReadError::Refused(error)),
                _ => return Err(unexpected_reply().into()),
            };
            let next = locks.last().filter(|_| locks.len() >= LOCKS_PAGE as usize);
            let next = next.map(|last| kiva_base::successor(last.key.as_bytes()));
            on_page(resolve_locks(core, locks, Timestamp::ZERO, &mut retry).await?);
            let end = route.region.range.end();
            match next {
                Some(next) => (boundary, start) = (core.txn.boundary(&next), next),
                None if end.is_empty() => return Ok(()),
                None => (boundary, start) = (end.clone(), Bytes::new()),
            }
        }
    }

    /// Resolves locks whose transactions are finished or expired. Returns `true` if all are
    /// resolved; running transactions keep their locks.
    pub async fn resolve_orphans(&self, locks: Vec<LockInfo>) -> Result<bool, TxnReadError> {
        let core = &self.core;
        let mut retry = core.retry_state(core.timeout);
        let result = resolve_locks(core, locks, Timestamp::ZERO, &mut retry).await?;
        Ok(result.alive.is_empty())
    }
}
