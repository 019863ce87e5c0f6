//! Conversions between former and current requests.

use bytes::Bytes;
use kiva_api::store::{
    self as api, CommitMode, KvRequest, LargeTxnStatus, MutationOp, PessimisticAction,
};
use kiva_base::{Key, Order, Timestamp};

use super::{
    Change, Command, Direction, Mutation, News, PessimisticLock, Prewrite, PrewriteMode, Span,
};
use crate::own_writes::{PendingWrite, prewrite_of};
use crate::scan::ScanPage;

impl From<Command> for KvRequest {
    fn from(command: Command) -> Self {
        match command {
            Command::RawGet { key, cf } => api::RawGet { cf: cf.to_string(), key: Key(key) }.into(),
            Command::RawBatchGet { keys, cf } => {
                api::RawBatchGet { cf: cf.to_string(), keys: to_keys(keys) }.into()
            }
            Command::RawGetTtl { key, cf } => {
                api::RawGetTtl { cf: cf.to_string(), key: Key(key) }.into()
            }
            Command::RawPut { key, value, cf, ttl_secs, for_cas } => {
                api::RawPut { cf: cf.to_string(), pair: put_pair((key, value), ttl_secs), for_cas }
                    .into()
            }
            Command::RawBatchPut { pairs, cf, ttl_secs, for_cas } => api::RawBatchPut {
                cf: cf.to_string(),
                pairs: pairs.into_iter().map(|pair| put_pair(pair, ttl_secs)).collect(),
                for_cas,
            }
            .into(),
            Command::RawDelete { key, cf, for_cas } => {
                api::RawDelete { cf: cf.to_string(), key: Key(key), for_cas }.into()
            }
            Command::RawBatchDelete { keys, cf, for_cas } => {
                api::RawBatchDelete { cf: cf.to_string(), keys: to_keys(keys), for_cas }.into()
            }
            Command::RawDeleteRange { start, end, cf } => {
                api::RawDeleteRange { cf: cf.to_string(), start: Key(start), end: Key(end) }.into()
            }
            Command::RawCompareAndSwap { key, previous, value, cf, ttl_secs } => {
                api::RawCompareAndSwap {
                    cf: cf.to_string(),
                    key: Key(key),
                    expected: previous,
                    value: Some(value),
                    ttl_s: ttl_secs,
                }
                .into()
            }
            Command::Get { key, version } => api::Get { key: Key(key), version }.into(),
            Command::BatchGet { keys, version } => {
                api::BatchGet { keys: to_keys(keys), version }.into()
            }
            Command::PessimisticRollback { start_ts, keys } => api::PessimisticRollback {
                keys: to_keys(keys),
                start_ts,
                for_update_ts: Timestamp::MAX,
            }
            .into(),
            Command::Commit { start_ts, keys, commit_ts } => {
                api::Commit { keys: to_keys(keys), start_ts, commit_ts }.into()
            }
            Command::Rollback { start_ts, keys } => {
                api::Rollback { keys: to_keys(keys), start_ts }.into()
            }
            Command::CheckSecondaries { start_ts, keys } => {
                api::CheckSecondaries { keys: to_keys(keys), start_ts }.into()
            }
            Command::OwnWrites { start_ts, keys } => {
                api::BufferBatchGet { keys: to_keys(keys), start_ts }.into()
            }
            Command::CheckStatus {
                primary,
                lock_ts,
                caller_start_ts,
                current_ts,
                rollback_if_not_exist,
                force_sync_commit,
                resolving_pessimistic_lock,
            } => api::CheckStatus {
                primary: Key(primary),
                verify_is_primary: true,
                lock_ts,
                caller_start_ts,
                current_ts,
                rollback_if_not_exist,
                force_sync_commit,
                resolving_pessimistic_lock,
            }
            .into(),
            Command::Heartbeat { primary, start_ts, ttl_ms, min_commit_ts } => api::Heartbeat {
                primary: Key(primary),
                start_ts,
                advise_ttl_ms: ttl_ms,
                min_commit_ts,
            }
            .into(),
            Command::ScanLock { max_ts, start, end, limit } => api::ScanLock {
                max_version: max_ts,
                start: Key(start),
                end: Key(end),
                limit: limit as usize,
            }
            .into(),
            Command::RawScan { span, key_only, cf } => page(span).raw_request(&cf, key_only),
            Command::Scan { span, key_only, version } => page(span).request(version, key_only),
            Command::RawChecksum { start, end } => crate::raw::checksum_request(start, end),
            Command::Resolve { start_ts, commit_ts, keys } => {
                api::ResolveLocks::for_txn(start_ts, commit_ts, to_keys(keys)).into()
            }
            Command::PessimisticLock(it) => Self::PessimisticLock(api::PessimisticLock {
                primary: Key(it.primary),
                start_ts: it.start_ts,
                ttl_ms: it.ttl_ms,
                ..api::PessimisticLock::for_update(to_keys(it.keys), it.for_update_ts)
            }),
            Command::Prewrite(it) => current_prewrite(it).into(),
        }
    }
}

impl Command {
    /// Converts a request of the client; `None` if it has no former form.
    pub(crate) fn from_request(request: KvRequest) -> Option<Self> {
        Some(match request {
            KvRequest::RawGet(it) => Self::RawGet { cf: it.cf.into(), key: it.key.0 },
            KvRequest::RawBatchGet(it) => {
                Self::RawBatchGet { cf: it.cf.into(), keys: to_bytes(it.keys) }
            }
            KvRequest::RawGetTtl(it) => Self::RawGetTtl { cf: it.cf.into(), key: it.key.0 },
            KvRequest::RawPut(it) => Self::RawPut {
                cf: it.cf.into(),
                key: it.pair.key.0,
                value: it.pair.value,
                ttl_secs: it.pair.ttl_s,
                for_cas: it.for_cas,
            },
            KvRequest::RawBatchPut(it) => Self::RawBatchPut {
                cf: it.cf.into(),
                ttl_secs: it.pairs.first().map_or(0, |pair| pair.ttl_s),
                pairs: it.pairs.into_iter().map(|pair| (pair.key.0, pair.value)).collect(),
                for_cas: it.for_cas,
            },
            KvRequest::RawDelete(it) => {
                Self::RawDelete { cf: it.cf.into(), key: it.key.0, for_cas: it.for_cas }
            }
            KvRequest::RawBatchDelete(it) => Self::RawBatchDelete {
                cf: it.cf.into(),
                keys: to_bytes(it.keys),
                for_cas: it.for_cas,
            },
            KvRequest::RawDeleteRange(it) => {
                Self::RawDeleteRange { cf: it.cf.into(), start: it.start.0, end: it.end.0 }
            }
            KvRequest::RawCompareAndSwap(it) => Self::RawCompareAndSwap {
                cf: it.cf.into(),
                key: it.key.0,
                previous: it.expected,
                value: it.value?,
                ttl_secs: it.ttl_s,
            },
            KvRequest::Get(it) => Self::Get { key: it.key.0, version: it.version },
            KvRequest::BatchGet(it) => {
                Self::BatchGet { keys: to_bytes(it.keys), version: it.version }
            }
            KvRequest::PessimisticRollback(it) => {
                Self::PessimisticRollback { keys: to_bytes(it.keys), start_ts: it.start_ts }
            }
            KvRequest::Commit(it) => Self::Commit {
                keys: to_bytes(it.keys),
                start_ts: it.start_ts,
                commit_ts: it.commit_ts,
            },
            KvRequest::Rollback(it) => {
                Self::Rollback { keys: to_bytes(it.keys), start_ts: it.start_ts }
            }
            KvRequest::CheckSecondaries(it) => {
                Self::CheckSecondaries { keys: to_bytes(it.keys), start_ts: it.start_ts }
            }
            KvRequest::BufferBatchGet(it) => {
                Self::OwnWrites { keys: to_bytes(it.keys), start_ts: it.start_ts }
            }
            KvRequest::CheckStatus(it) => Self::CheckStatus {
                primary: it.primary.0,
                lock_ts: it.lock_ts,
                caller_start_ts: it.caller_start_ts,
                current_ts: it.current_ts,
                rollback_if_not_exist: it.rollback_if_not_exist,
                force_sync_commit: it.force_sync_commit,
                resolving_pessimistic_lock: it.resolving_pessimistic_lock,
            },
            KvRequest::Heartbeat(it) => Self::Heartbeat {
                primary: it.primary.0,
                start_ts: it.start_ts,
                ttl_ms: it.advise_ttl_ms,
                min_commit_ts: it.min_commit_ts,
            },
            KvRequest::ScanLock(it) => Self::ScanLock {
                max_ts: it.max_version,
                start: it.start.0,
                end: it.end.0,
                limit: it.limit.try_into().ok()?,
            },
            KvRequest::RawScan(it) => {
                let (lower, upper) = it.order.orient(it.start, it.end);
                let span = span(lower, upper, it.limit, it.order)?;
                Self::RawScan { span, key_only: it.key_only, cf: it.cf.into() }
            }
            KvRequest::Scan(it) => Self::Scan {
                span: span(it.start, it.end, it.limit, it.order)?,
                key_only: it.key_only,
                version: it.version,
            },
            KvRequest::RawChecksum(it) => {
                let [(Key(start), Key(end))] = it.ranges.try_into().ok()?;
                Self::RawChecksum { start, end }
            }
            KvRequest::ResolveLocks(it) => {
                let [(start_ts, decision)] = Vec::from_iter(it.decisions).try_into().ok()?;
                let commit_ts = Some(decision.commit_version()).filter(|ts| !ts.is_zero());
                Self::Resolve { start_ts, commit_ts, keys: to_bytes(it.keys) }
            }
            KvRequest::PessimisticLock(it) => Self::PessimisticLock(PessimisticLock {
                keys: it.keys.into_iter().map(|(key, _)| key.0).collect(),
                primary: it.primary.0,
                start_ts: it.start_ts,
                for_update_ts: it.for_update_ts,
                ttl_ms: it.ttl_ms,
            }),
            KvRequest::Prewrite(it) => Self::Prewrite(former_prewrite(it)?),
        })
    }
}

fn current_prewrite(it: Prewrite) -> api::Prewrite {
    let write = |Mutation { key, change, is_locked }| {
        let change = match change {
            Change::Put(value) => MutationOp::Put(value),
            Change::Insert(value) => MutationOp::Insert(value),
            Change::Delete => MutationOp::Delete,
            Change::Lock => MutationOp::Lock,
            Change::CheckNotExists => MutationOp::CheckNotExists,
        };
        PendingWrite { key, change, locked_at: is_locked.then_some(Timestamp::ZERO) }
    };
    let writes: Vec<_> = it.mutations.into_iter().map(write).collect();
    api::Prewrite {
        primary: Key(it.primary),
        start_ts: it.start_ts,
        lock_ttl_ms: it.lock_ttl_ms,
        txn_size: it.txn_size,
        min_commit_ts: it.min_commit_ts,
        mode: match it.mode {
            PrewriteMode::TwoPhases => CommitMode::TwoPhases,
            PrewriteMode::Async { secondaries } => {
                CommitMode::Async { secondaries: to_keys(secondaries) }
            }
            PrewriteMode::OnePhase => CommitMode::OnePhase,
            PrewriteMode::Large { generation } => CommitMode::Large { generation },
        },
        ..prewrite_of(&writes, it.for_update_ts)
    }
}

fn former_prewrite(it: api::Prewrite) -> Option<Prewrite> {
    let mut actions = it.pessimistic_actions.into_iter();
    let mutation = |mutation: api::Mutation| {
        let change = match mutation.op {
            MutationOp::Put(value) => Change::Put(value),
            MutationOp::Insert(value) => Change::Insert(value),
            MutationOp::Delete => Change::Delete,
            MutationOp::Lock => Change::Lock,
            MutationOp::CheckNotExists => Change::CheckNotExists,
            MutationOp::SharedLock => return None,
        };
        let is_locked = actions.next() == Some(PessimisticAction::PessimisticCheck);
        Some(Mutation { key: mutation.key.0, change, is_locked })
    };
    Some(Prewrite {
        mutations: it.mutations.into_iter().map(mutation).collect::<Option<_>>()?,
        primary: it.primary.0,
        start_ts: it.start_ts,
        lock_ttl_ms: it.lock_ttl_ms,
        txn_size: it.txn_size,
        min_commit_ts: it.min_commit_ts,
        for_update_ts: it.for_update_ts,
        mode: match it.mode {
            CommitMode::TwoPhases => PrewriteMode::TwoPhases,
            CommitMode::Async { secondaries } => {
                PrewriteMode::Async { secondaries: to_bytes(secondaries) }
            }
            CommitMode::OnePhase => PrewriteMode::OnePhase,
            CommitMode::Large { generation } => PrewriteMode::Large { generation },
        },
    })
}

impl From<News> for LargeTxnStatus {
    fn from(status: News) -> Self {
        match status {
            News::Runs(ts) => Self::Running(ts),
            News::Committed(ts) => Self::Committed(ts),
            News::RolledBack => Self::RolledBack,
            News::Gone => Self::Resolved,
        }
    }
}

impl From<LargeTxnStatus> for News {
    fn from(status: LargeTxnStatus) -> Self {
        match status {
            LargeTxnStatus::Running(ts) => Self::Runs(ts),
            LargeTxnStatus::Committed(ts) => Self::Committed(ts),
            LargeTxnStatus::RolledBack => Self::RolledBack,
            LargeTxnStatus::Resolved => Self::Gone,
        }
    }
}

fn page(Span { lower, upper, limit, direction }: Span) -> ScanPage {
    let direction = if direction == Direction::Forward { Order::Forward } else { Order::Reverse };
    ScanPage { lower, upper, limit, direction }
}

fn span(Key(lower): Key, Key(upper): Key, limit: usize, order: Order) -> Option<Span> {
    let direction = if order == Order::Forward { Direction::Forward } else { Direction::Backward };
    Some(Span { lower, upper, limit: limit.try_into().ok()?, direction })
}

fn put_pair((key, value): (Bytes, Bytes), ttl_s: u64) -> api::PutPair {
    api::PutPair { key: Key(key), value, ttl_s }
}

fn to_keys(keys: Vec<Bytes>) -> Vec<Key> {
    keys.into_iter().map(Key).collect()
}

fn to_bytes(keys: Vec<Key>) -> Vec<Bytes> {
    keys.into_iter().map(|key| key.0).collect()
}
