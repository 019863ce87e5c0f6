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

use futures_util::{StreamExt, stream};
use kiva_api::store::{FindQuietRanges, KvReply, KvRequest, ScanLock};
use kiva_base::error::LockKind;
use kiva_base::{Key, KeyRange, LockInfo, Timestamp};

use crate::Client;
use crate::error::TxnReadError;
use crate::knobs::{LOCKS_PAGE, SMALL_READS_MAX};
use crate::region_cache::Route;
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

    /// Resolves the locks from before `limit`, in all regions whose stores may have some. A region
    /// that fails does not stop the others, and is tried again after them.
    async fn resolve_all_locks(
        &self,
        limit: Timestamp,
        mut on_page: impl FnMut(ResolveResult),
    ) -> Result<(), TxnReadError> {
        let range = KeyRange::ALL;
        let until = limit.prev();
        let request = FindQuietRanges { range, until, after: None, seen_at: Timestamp::MAX };
        let mut ranges = self.core.busy_ranges(&request).await?.ranges;
        while !ranges.is_empty() {
            let count = ranges.len();
            let scans = ranges.drain(..).map(|range| self.resolve_first_locks(range, until));
            let mut scans =
                stream::iter(Vec::from_iter(scans)).buffer_unordered(SMALL_READS_MAX.get());
            let mut errors = Vec::new();
            while let Some((rest, resolved)) = scans.next().await {
                ranges.extend(rest);
                errors.extend(resolved.map(&mut on_page).err());
            }
            let is_stuck = errors.len() == count;
            let worst = errors.into_iter().min_by_key(TxnReadError::is_retryable);
            if let Some(error) = worst.filter(|_| is_stuck) {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Resolves one page of the locks of a range in wire form. Also returns what is left of it.
    async fn resolve_first_locks(
        &self,
        range: KeyRange,
        max_version: Timestamp,
    ) -> (Option<KeyRange>, Result<ResolveResult, TxnReadError>) {
        let core = &self.core;
        let mut retry = core.retry_state(core.timeout);
        let start = Key(range.start().clone());
        let end = Key(range.end().clone());
        let boundary = core.txn.boundary(&start.0);
        let limit = LOCKS_PAGE.get() as usize;
        let command = KvRequest::ScanLock(ScanLock { max_version, start, end, limit });
        let resolving = async {
            let make = |_: &Route| Ok(Cow::Borrowed(&command));
            let lookup = RouteLookup::Key(&boundary);
            let (route, reply) = core
                .send_to_region(&core.txn, lookup, make, RetryPolicy::Always, &mut retry)
                .await?;
            let locks = match reply {
                KvReply::ScanLock(locks) => locks.map_err(TxnReadError::Refused)?,
                _ => return Err(unexpected_reply().into()),
            };
            let next = match locks.last().filter(|_| LOCKS_PAGE.crossed_if(locks.len() >= limit)) {
                Some(last) => kiva_base::successor(last.key.as_bytes()),
                None => core.txn.first_wire(route.region.range.end()),
            };
            Ok((next, resolve_locks(core, locks, Timestamp::ZERO, &mut retry).await?))
        };
        match resolving.await {
            Ok((next, result)) => (range.split_at(&next).map(|(_, rest)| rest), Ok(result)),
            Err(error) => (Some(range), Err(error)),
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
