//! Resolves the locks of a finished large transaction.
//!
//! After the primary one request goes to every region that may have locks, several in parallel. All
//! known stores are told the status of the transaction, so that readers need not check the primary.
//! Locks that remain after an error are resolved by later readers and writers.

use std::borrow::Cow;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use kiva_api::store::{KvReply, KvRequest, LargeTxnStatus, ResolveLocks, Rollback};
use kiva_base::{Key, KeyError, Timestamp};

use super::flush::LargeTxn;
use crate::knobs::REGION_CONCURRENCY;
use crate::limits::CALL_TIMEOUT;
use crate::region_request::{ClientRequestError, RetryPolicy, RouteLookup, unexpected_reply};

/// Commits all locks of a key range after the primary.
pub(super) async fn commit_secondaries(
    txn: &LargeTxn,
    span: &(Bytes, Bytes),
    commit_ts: Timestamp,
) {
    broadcast_status(txn, LargeTxnStatus::Committed(commit_ts));
    resolve_all(txn, span, Some(commit_ts)).await;
}

/// Rolls back all locks of a key range, unless the primary is committed: the caller may have
/// cancelled a commit that has succeeded.
pub(super) async fn roll_back(txn: &LargeTxn, primary: &Bytes, span: &(Bytes, Bytes)) {
    let core = &txn.core;
    let command =
        KvRequest::Rollback(Rollback { start_ts: txn.start_ts, keys: vec![Key(primary.clone())] });
    let mut retry = core.retry_state(core.timeout);
    let decided =
        core.send_by_key(&core.txn, primary, &command, RetryPolicy::Always, &mut retry).await;
    match decided {
        Ok(KvReply::Rollback(Ok(()))) => {
            broadcast_status(txn, LargeTxnStatus::RolledBack);
            resolve_all(txn, span, None).await;
        }
        other => {
            let start_ts = txn.start_ts;
            tracing::debug!(%start_ts, ?other, "rollback failed: locks are left to later accesses");
        }
    }
}

/// Sends the status of the transaction to all known stores, without waiting.
pub(super) fn broadcast_status(txn: &LargeTxn, status: LargeTxnStatus) {
    let core = &txn.core;
    let send = |store| core.stores.broadcast_status(&store, txn.start_ts, status, CALL_TIMEOUT);
    let broadcasts: Vec<_> = core.regions.stores().into_iter().map(send).collect();
    core.spawn.spawn(Box::pin(async { drop(join_all(broadcasts).await) }));
}

async fn resolve_all(txn: &LargeTxn, span: &(Bytes, Bytes), commit_ts: Option<Timestamp>) {
    match resolve_span(txn, span, commit_ts).await {
        Ok(()) => broadcast_status(txn, LargeTxnStatus::Resolved),
        Err(error) => {
            tracing::debug!(start_ts = %txn.start_ts, %error, "locks are left to later accesses");
        }
    }
}

/// Resolves all locks between two keys, both included, with the outcome of the primary.
async fn resolve_span(
    txn: &LargeTxn,
    span: &(Bytes, Bytes),
    commit_ts: Option<Timestamp>,
) -> Result<(), ClientRequestError> {
    let core = &txn.core;
    let command = ResolveLocks::for_txn(txn.start_ts, commit_ts, Vec::new()).into();
    let last = core.txn.boundary(&span.1);
    let mut next = Some(core.txn.boundary(&span.0));
    let mut running = FuturesUnordered::new();
    loop {
        while running.len() < REGION_CONCURRENCY.get()
            && let Some(start) = next.take()
        {
            let mut retry = core.retry_state(core.timeout);
            let route = core.route(RouteLookup::Key(&start), &mut retry).await?;
            next = next_region_start(route.region.range.end(), &last);
            running.push(resolve_range(txn, &command, start, next.clone(), &last));
        }
        match running.next().await {
            Some(resolved) => resolved?,
            None => return Ok(()),
        }
    }
}

/// Resolves the range of a cached region, from `start` up to `end`, even if the region has split
/// since. `None` is after the last key. All keys are in boundary form.
async fn resolve_range(
    txn: &LargeTxn,
    command: &KvRequest,
    mut start: Bytes,
    end: Option<Bytes>,
    last: &Bytes,
) -> Result<(), ClientRequestError> {
    let core = &txn.core;
    loop {
        let mut retry = core.retry_state(core.timeout);
        let make = |_: &_| Ok(Cow::Borrowed(command));
        let lookup = RouteLookup::Key(&start);
        let (route, reply) =
            core.send_to_region(&core.txn, lookup, make, RetryPolicy::Always, &mut retry).await?;
        match reply {
            // Another client may have resolved a lock, and the write record may be
            // garbage-collected.
            KvReply::ResolveLocks(Ok(()) | Err(KeyError::TxnLockNotFound { .. })) => {}
            KvReply::ResolveLocks(Err(error)) => return Err(ClientRequestError::Key(error)),
            _ => return Err(unexpected_reply()),
        }
        match next_region_start(route.region.range.end(), last) {
            Some(next) if end.as_ref().is_none_or(|end| next < *end) => start = next,
            _ => return Ok(()),
        }
    }
}

/// Returns the start of the next region, if it can contain keys up to `last`.
fn next_region_start(end: &Bytes, last: &Bytes) -> Option<Bytes> {
    (!end.is_empty() && end <= last).then(|| end.clone())
}
