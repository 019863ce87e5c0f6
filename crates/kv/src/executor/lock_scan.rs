//! Request path of scans that lock the first free keys of a range, as the workers of a queue do.
//!
//! The keys are listed without latches, and then locked one by one. A latch on all of them would
//! make every worker wait for the commits of the others.

use std::collections::BTreeSet;

use bytes::Bytes;
use kiva_api::store::{KeyResult, LockScan, LockedPage, Pair, PessimisticLock, Scan};
use kiva_base::{Feature, Key, KeyError, KeyRange, RegionId, Timestamp, successor};
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::lock::Lock;
use kiva_txn::{Isolation, ReadRules};

use super::Executor;
use crate::command::CommandContext;
use crate::dispatch::Dispatch;
use crate::error::Error;
use crate::knobs::{LOCK_SCAN_KEYS_FIRST, LOCK_SCAN_KEYS_MAX, LOCK_SCAN_SIZE_MAX};
use crate::wait_policy::WaitPolicy;

impl Executor {
    /// Locks the first keys of a range that exist and that no other transaction has or reserves.
    pub async fn lock_scan(
        &self,
        ctx: &CommandContext,
        request: LockScan,
    ) -> Result<KeyResult<LockedPage>, Error> {
        self.cluster_version().check(Feature::TxnExtensions)?;
        let mut page = LockedPage::default();
        let filled = self.fill_page(ctx, request, &mut page).await;
        // The client has to learn of its locks. Its next request meets the error again.
        if !page.pairs.is_empty() {
            return Ok(Ok(page));
        }
        Ok(filled?.map(|()| page))
    }

    async fn fill_page(
        &self,
        ctx: &CommandContext,
        mut request: LockScan,
        page: &mut LockedPage,
    ) -> Result<KeyResult<()>, Error> {
        let limit = LOCK_SCAN_KEYS_MAX.cap(request.limit).max(1);
        let mut count = LOCK_SCAN_KEYS_FIRST.get();
        let mut size = 0;
        loop {
            let keys = match self.list_keys(ctx, &request, count).await? {
                Ok(keys) => keys,
                Err(refusal) => return Ok(Err(refusal)),
            };
            for key in self.without_memory_locks(ctx, &keys, request.start_ts) {
                if self.claimed_range(request.start_ts, key).is_some() {
                    continue;
                }
                let command = PessimisticLock {
                    primary: request.primary.clone().unwrap_or_else(|| key.clone()),
                    start_ts: request.start_ts,
                    ttl_ms: request.ttl_ms,
                    locks_only_existing: true,
                    // The prewrite decides whether readers may push the transaction.
                    min_commit_ts: Timestamp::ZERO,
                    ..PessimisticLock::for_update(vec![key.clone()], request.for_update_ts)
                };
                let locked = match self.lock(ctx, command, WaitPolicy::Fail).await? {
                    Ok(mut locked) => locked.pop().unwrap_or_default(),
                    // The key was taken or deleted after it was listed.
                    Err(KeyError::Locked(_) | KeyError::Conflict { .. }) => continue,
                    Err(refusal) => return Ok(Err(refusal)),
                };
                let Some(value) = locked.value else { continue };
                request.primary.get_or_insert_with(|| key.clone());
                size += key.as_bytes().len() + value.len();
                page.for_update_ts = locked.conflict_ts;
                page.pairs.push((key.clone(), value));
                // The client needs the timestamp of each lock, and a page has only one.
                let is_newer = !locked.conflict_ts.is_zero();
                if is_newer || page.pairs.len() == limit || LOCK_SCAN_SIZE_MAX.is_reached(size) {
                    return Ok(Ok(()));
                }
            }
            let last = keys.last().filter(|_| LOCK_SCAN_KEYS_FIRST.crossed_if(keys.len() == count));
            let Some(next) = last.and_then(|last| self.next_start(ctx, &request, last)) else {
                page.is_finished = true;
                return Ok(Ok(()));
            };
            request.start = next;
            count = LOCK_SCAN_KEYS_MAX.cap(4 * count);
        }
    }

    /// Returns the key at which the scan goes on, behind the reserved range that it has reached;
    /// `None` if that covers the rest of its keys in the region.
    fn next_start(&self, ctx: &CommandContext, request: &LockScan, last: &Key) -> Option<Key> {
        let Some(claimed) = self.claimed_range(request.start_ts, last) else {
            return Some(Key(successor(last.as_bytes())));
        };
        let next = Key(claimed.end().clone());
        // If the region has changed, the next listing reports that.
        let replica = self.router().replica(&ctx.request_context(false)).ok();
        let is_inside = !next.0.is_empty()
            && (request.end.0.is_empty() || next < request.end)
            && replica.is_none_or(|it| it.region().contains(next.encode().as_bytes()));
        is_inside.then_some(next)
    }

    fn claimed_range(&self, txn: Timestamp, key: &Key) -> Option<KeyRange> {
        let range =
            self.shared.concurrency.wait_table().claimed_range(txn, key, self.clock().now());
        range.filter(|_| !flaw::has(TxnFlaw::ReservedKeysTriedOneByOne))
    }

    /// Returns the first keys that have a committed value now, whatever their locks.
    async fn list_keys(
        &self,
        ctx: &CommandContext,
        request: &LockScan,
        limit: usize,
    ) -> Result<KeyResult<Vec<Key>>, Error> {
        let rules = ReadRules { isolation: Isolation::ReadCommitted, ..ReadRules::default() };
        let ctx = CommandContext { rules, replica_read: false, stale_read: false, ..ctx.clone() };
        let scan = Scan {
            start: request.start.clone(),
            end: request.end.clone(),
            limit,
            version: Timestamp::MAX,
            key_only: true,
            ..Scan::default()
        };
        let key = |pair| match pair {
            Pair::Value { key, .. } => key,
            Pair::Locked(lock) => lock.key,
        };
        let pairs = scan.dispatch(self, &ctx).await?;
        Ok(pairs.map(|pairs| pairs.into_iter().map(key).collect()))
    }

    /// Leaves out the keys that other transactions have locked in memory. That lasts until their
    /// commit is applied, so most attempts at the others do not even wait for a latch.
    fn without_memory_locks<'k>(
        &self,
        ctx: &CommandContext,
        keys: &'k [Key],
        start_ts: Timestamp,
    ) -> Vec<&'k Key> {
        let manager = &self.shared.concurrency;
        let stored = Vec::from_iter(keys.iter().map(Key::encode));
        let region = RegionId::new(ctx.region);
        let locks = region.map(|region| manager.memory_locks(region, &stored)).unwrap_or_default();
        let now = manager.max_ts().get().max(manager.future_ts().newest());
        // An attempt at an expired lock reports it, so that it gets resolved.
        let is_held = |record: &Bytes| {
            Lock::decode(record).is_ok_and(|it| it.start_ts != start_ts && !it.is_expired(now))
        };
        let held = locks.into_iter().filter(|(_, record)| is_held(record));
        let held = BTreeSet::from_iter(held.map(|(stored, _)| stored));
        let free = keys.iter().zip(&stored).filter(|(_, stored)| !held.contains(&stored.0));
        free.map(|(key, _)| key).collect()
    }
}
