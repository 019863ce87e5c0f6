//! Pessimistic locks on the first keys of a range.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_api::store::{ExtensionReply, ExtensionRequest, LockScan, LockedKey, MutationOp};
use kiva_base::{Key, KeyError, KeyRange, Order, Timestamp, successor};

use super::PessimisticLocks;
use crate::committer::lock_ttl_ms;
use crate::error::CommitError;
use crate::knobs::SCAN_PAGE;
use crate::limits::LOCK_TTL;
use crate::options::LockWait;
use crate::region_request::{RetryPolicy, RouteLookup, unexpected_reply};
use crate::rpc::CallError;
use crate::scan::ScanRange;
use crate::snapshot::Snapshot;

/// Range that is left of a locking scan, with the number of keys that it still wants.
pub(crate) struct LockingScan {
    pub(crate) rest: KeyRange,
    pub(crate) limit: usize,
    pub(crate) wait: LockWait,
    pub(crate) timeout: Duration,
    /// False once a store has declined to choose the keys itself.
    pub(crate) asks_store: bool,
}

impl PessimisticLocks {
    /// Locks at most `scan.limit` further keys of the range, and returns them in order. Some may
    /// have been deleted while their lock was awaited, and there may be none although a rest stays.
    pub(crate) async fn lock_next(
        &mut self,
        scan: &mut LockingScan,
        writes: &mut BTreeMap<Key, MutationOp>,
    ) -> Result<Vec<Key>, CommitError> {
        if scan.wait == LockWait::SkipLocked && scan.asks_store {
            match self.lock_free_keys(scan, writes).await? {
                Some(keys) => return Ok(keys),
                None => scan.asks_store = false,
            }
        }
        // A locking read is about the latest values, not those of the transaction's snapshot.
        let now = self.core.timestamp(&mut self.core.retry_state(scan.timeout)).await?;
        self.for_update_ts = self.for_update_ts.max(now);
        let latest = Snapshot::new(self.core.clone(), now).with_timeout(scan.timeout);
        let count = scan.limit.min(SCAN_PAGE.get() as usize);
        let keys = latest.scan_keys(scan.rest.clone(), count).await;
        let mut keys = keys.map_err(CommitError::from_read)?;
        let last = keys.last().filter(|_| keys.len() == count);
        let rest = last.and_then(|last| KeyRange::new(successor(&last.0), scan.rest.end().clone()));
        scan.rest = rest.unwrap_or(KeyRange::EMPTY);
        self.lock(&keys, scan.wait, writes, scan.timeout).await?;
        keys.retain(|key| self.held.contains_key(key));
        Ok(keys)
    }

    /// Lets the leader of the next region skip the locked keys, which takes one request however
    /// many they are. Returns `None` if it does not.
    async fn lock_free_keys(
        &mut self,
        scan: &mut LockingScan,
        writes: &mut BTreeMap<Key, MutationOp>,
    ) -> Result<Option<Vec<Key>>, CommitError> {
        let core = self.core.clone();
        let codec = &core.txn;
        let (lower, upper) = codec.wire_range(&scan.rest);
        let mut remaining = ScanRange::new(lower, upper, scan.limit, Order::Forward);
        let boundary = codec.boundary(&remaining.lower);
        let mut retry = core.retry_state(scan.timeout);
        let (route, page) = loop {
            let route = core.route(RouteLookup::Key(&boundary), &mut retry).await?;
            let clipped = remaining.clip_to_region(codec, &route);
            let request = ExtensionRequest::LockScan(LockScan {
                start: Key(clipped.lower),
                end: Key(clipped.upper),
                limit: scan.limit,
                primary: self.primary.clone().map(Key),
                start_ts: self.start_ts,
                ttl_ms: lock_ttl_ms(&core, self.began, LOCK_TTL),
                for_update_ts: self.for_update_ts,
            });
            // Locks whose answer is lost are found again as own ones, or they expire.
            match core.call_extension(&route, &request, &mut retry).await {
                Ok(ExtensionReply::LockScan(Ok(page))) => break (route, page),
                // That includes a cluster version without it. Other reasons show again.
                Ok(ExtensionReply::LockScan(Err(KeyError::Abort(_))))
                | Err(CallError::Unserved(_) | CallError::TurnedAway(_)) => return Ok(None),
                Ok(ExtensionReply::LockScan(Err(error))) => {
                    return Err(CommitError::Refused(error));
                }
                Ok(_) => return Err(unexpected_reply().into()),
                Err(error) => {
                    core.handle_error(&route, error, RetryPolicy::Always, &mut retry).await?;
                }
            }
        };
        match page.pairs.last().filter(|_| !page.is_finished) {
            Some((last, _)) => remaining.lower = successor(&last.0),
            None => remaining.advance_past_region(codec, &route),
        }
        let is_done = remaining.is_done();
        let rest = KeyRange::new(remaining.lower, remaining.upper).filter(|_| !is_done);
        scan.rest = rest.and_then(|wire| codec.user_range(&wire)).unwrap_or(KeyRange::EMPTY);
        let count = page.pairs.len();
        let mut keys = Vec::with_capacity(count);
        for (wire, value) in page.pairs {
            let key = codec.user(wire.0)?;
            let is_last = keys.len() + 1 == count;
            let conflict_ts = if is_last { page.for_update_ts } else { Timestamp::ZERO };
            let locked = LockedKey { value: Some(value), exists: true, conflict_ts };
            self.add(key.clone(), locked, writes);
            keys.push(key);
        }
        Ok(Some(keys))
    }
}
