//! Conversions between former and current replies.

use kiva_api::store::{self as api, KvReply, PrewriteReply, StatusAction, SwapReply};
use kiva_base::{Key, KeyError, LockInfo, Timestamp};

use super::{LockedKey, Reply, Secondaries, TxnStatus};

impl From<KvReply> for Reply {
    fn from(reply: KvReply) -> Self {
        let pair = |(Key(key), value)| (key, value);
        match reply {
            KvReply::RawGet(it) => Self::RawGet(it),
            KvReply::RawGetTtl(it) => Self::RawGetTtl(it),
            KvReply::RawWritten(it) => Self::RawWritten(it),
            KvReply::RawChecksum(it) => Self::RawChecksum(it),
            KvReply::Get(it) => Self::Get(it),
            KvReply::Commit(it) => Self::Commit(it),
            KvReply::Rollback(it) => Self::Rollback(it),
            KvReply::Heartbeat(it) => Self::Heartbeat(it),
            KvReply::ScanLock(it) => Self::ScanLock(it),
            KvReply::ResolveLocks(it) => Self::Resolve(it),
            KvReply::RawBatchGet(it) => Self::RawBatchGet(each(it, pair)),
            KvReply::RawScan(it) => Self::RawScan(each(it, pair)),
            KvReply::RawCompareAndSwap(it) => {
                Self::RawCompareAndSwap(it.map(|swap| (swap.succeeded, swap.previous)))
            }
            KvReply::Pairs(it) => Self::Pairs(each(it, |pair| match pair {
                api::Pair::Value { key, value, .. } => Ok((key.0, value)),
                api::Pair::Locked(lock) => Err(KeyError::Locked(lock)),
            })),
            KvReply::Prewrite(it) => Self::Prewrite(it.map(PrewriteReply::commit_ts)),
            KvReply::PessimisticLock(it) => Self::PessimisticLock(each(it, |key| LockedKey {
                value: key.value,
                conflict_ts: key.conflict_ts,
            })),
            KvReply::CheckStatus(it) => Self::CheckStatus(it.map(former_status)),
            KvReply::CheckSecondaries(it) => Self::CheckSecondaries(it.map(|found| match found {
                api::Secondaries::Locked(locks) => Secondaries::Locked(locks),
                api::Secondaries::Committed { commit_ts } => Secondaries::Committed(commit_ts),
                api::Secondaries::RolledBack => Secondaries::RolledBack,
            })),
            KvReply::BufferBatchGet(it) => {
                Self::OwnWrites(each(it, |(key, value)| (key.0, value.unwrap_or_default())))
            }
        }
    }
}

impl From<Reply> for KvReply {
    fn from(reply: Reply) -> Self {
        let pair = |(key, value)| (Key(key), value);
        match reply {
            Reply::RawGet(it) => Self::RawGet(it),
            Reply::RawGetTtl(it) => Self::RawGetTtl(it),
            Reply::RawWritten(it) => Self::RawWritten(it),
            Reply::RawChecksum(it) => Self::RawChecksum(it),
            Reply::Get(it) => Self::Get(it),
            Reply::Commit(it) => Self::Commit(it),
            Reply::Rollback(it) => Self::Rollback(it),
            Reply::Heartbeat(it) => Self::Heartbeat(it),
            Reply::ScanLock(it) => Self::ScanLock(it),
            Reply::Resolve(it) => Self::ResolveLocks(it),
            Reply::RawBatchGet(it) => Self::RawBatchGet(each(it, pair)),
            Reply::RawScan(it) => Self::RawScan(each(it, pair)),
            Reply::RawCompareAndSwap(it) => Self::RawCompareAndSwap(
                it.map(|(succeeded, previous)| SwapReply { succeeded, previous }),
            ),
            Reply::Pairs(it) => {
                Self::Pairs(it.and_then(|pairs| pairs.into_iter().map(current_pair).collect()))
            }
            Reply::Prewrite(it) => Self::Prewrite(
                it.map(|min_commit_ts| PrewriteReply { min_commit_ts, ..Default::default() }),
            ),
            Reply::PessimisticLock(it) => Self::PessimisticLock(each(it, |key| api::LockedKey {
                exists: key.value.is_some(),
                value: key.value,
                conflict_ts: key.conflict_ts,
            })),
            Reply::CheckStatus(it) => Self::CheckStatus(it.map(current_status)),
            Reply::CheckSecondaries(it) => Self::CheckSecondaries(it.map(|found| match found {
                Secondaries::Locked(locks) => api::Secondaries::Locked(locks),
                Secondaries::Committed(commit_ts) => api::Secondaries::Committed { commit_ts },
                Secondaries::RolledBack => api::Secondaries::RolledBack,
            })),
            Reply::OwnWrites(it) => Self::BufferBatchGet(each(it, |(key, value)| {
                (Key(key), Some(value).filter(|it| !it.is_empty()))
            })),
        }
    }
}

fn each<T, U, E>(list: Result<Vec<T>, E>, convert: impl Fn(T) -> U) -> Result<Vec<U>, E> {
    Ok(list?.into_iter().map(convert).collect())
}

fn current_pair(pair: super::Pair) -> Result<api::Pair, KeyError> {
    match pair {
        Ok((key, value)) => {
            Ok(api::Pair::Value { key: Key(key), value, commit_ts: Timestamp::ZERO })
        }
        Err(KeyError::Locked(lock)) => Ok(api::Pair::Locked(lock)),
        Err(error) => Err(error),
    }
}

fn former_status(status: api::TxnStatus) -> TxnStatus {
    match status {
        api::TxnStatus::RolledBack { .. } => TxnStatus::RolledBack,
        api::TxnStatus::Committed { commit_ts } => TxnStatus::Committed(commit_ts),
        api::TxnStatus::Alive { lock, action } => TxnStatus::Alive {
            ttl_ms: lock.ttl_ms,
            min_commit_ts_pushed: action == StatusAction::MinCommitTsPushed,
            async_lock: Some(lock).filter(|lock| lock.use_async_commit),
        },
    }
}

fn current_status(status: TxnStatus) -> api::TxnStatus {
    match status {
        TxnStatus::RolledBack => api::TxnStatus::RolledBack { action: StatusAction::None },
        TxnStatus::Committed(commit_ts) => api::TxnStatus::Committed { commit_ts },
        TxnStatus::Alive { ttl_ms, min_commit_ts_pushed, async_lock } => api::TxnStatus::Alive {
            lock: async_lock.unwrap_or_else(|| {
                Box::new(LockInfo { ttl_ms, ..kiva_api::wire::decode_lock(Default::default()) })
            }),
            action: if min_commit_ts_pushed {
                StatusAction::MinCommitTsPushed
            } else {
                StatusAction::None
            },
        },
    }
}
