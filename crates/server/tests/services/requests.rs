//! Transactional requests to a store, with defaults in all other fields.

use bytes::Bytes;
use kiva_proto::kvrpcpb::*;

/// TTL of locks that must stay. Their timestamps are of 1970, and a store resolves expired locks.
pub(crate) const TTL_MS: u64 = 1 << 50;

pub(crate) fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Mutation {
    Mutation { key: key.into(), value: value.into(), ..Default::default() }
}

pub(crate) fn mutation(op: Op, key: impl Into<Bytes>) -> Mutation {
    Mutation { op: op.into(), key: key.into(), ..Default::default() }
}

/// Prewrite whose first key is the primary.
pub(crate) fn prewrite(
    context: &Context,
    mutations: Vec<Mutation>,
    start_version: u64,
    lock_ttl: u64,
) -> PrewriteRequest {
    PrewriteRequest {
        context: Some(context.clone()),
        primary_lock: mutations[0].key.clone(),
        mutations,
        start_version,
        lock_ttl,
        ..Default::default()
    }
}

/// First lock request of a transaction, whose first key is the primary.
pub(crate) fn lock(
    context: &Context,
    mutations: Vec<Mutation>,
    start_version: u64,
    lock_ttl: u64,
) -> PessimisticLockRequest {
    PessimisticLockRequest {
        context: Some(context.clone()),
        primary_lock: mutations[0].key.clone(),
        mutations,
        start_version,
        for_update_ts: start_version,
        lock_ttl,
        ..Default::default()
    }
}

/// Rollback of all locks that [`lock`] has taken for a transaction.
pub(crate) fn unlock(context: &Context, ts: u64) -> PessimisticRollbackRequest {
    let context = Some(context.clone());
    PessimisticRollbackRequest { context, start_version: ts, for_update_ts: ts, keys: Vec::new() }
}

pub(crate) fn commit(context: &Context, keys: &[&str], start: u64, at: u64) -> CommitRequest {
    let context = Some(context.clone());
    let keys = keys.iter().map(|key| key.to_string().into()).collect();
    CommitRequest { context, keys, start_version: start, commit_version: at, ..Default::default() }
}

pub(crate) fn get(context: &Context, key: &'static str, version: u64) -> GetRequest {
    GetRequest { context: Some(context.clone()), key: key.into(), version, ..Default::default() }
}

pub(crate) fn scan_locks(context: &Context, max_version: u64) -> ScanLockRequest {
    ScanLockRequest { context: Some(context.clone()), max_version, ..Default::default() }
}
