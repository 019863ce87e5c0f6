//! Diagnostic methods: versions of a key, writes of a transaction, lock waits.

use std::sync::Arc;

use kiva_api::wire::encode_wait;
use kiva_base::error::LockKind;
use kiva_base::{KeyRange, Timestamp};
use kiva_kv::Error;
use kiva_proto::kvrpcpb::*;
use kiva_txn::lock::Lock;
use kiva_txn::write::WriteKind;
use kiva_txn::{KeyMvccInfo, MvccByKey, MvccByStartTs};

use super::Methods;

impl Methods {
    pub(super) async fn mvcc_get_by_key(
        self: Arc<Self>,
        request: MvccGetByKeyRequest,
    ) -> Result<MvccGetByKeyResponse, Error> {
        let target = self.target(&request.context);
        let found = self.executor.read(&target, MvccByKey { key: request.key.into() }).await?;
        Ok(match found {
            Ok(found) => MvccGetByKeyResponse { info: Some(info(found)), ..Default::default() },
            Err(error) => MvccGetByKeyResponse { error: error.to_string(), ..Default::default() },
        })
    }

    pub(super) async fn mvcc_get_by_start_ts(
        self: Arc<Self>,
        request: MvccGetByStartTsRequest,
    ) -> Result<MvccGetByStartTsResponse, Error> {
        let target = self.target(&request.context);
        let command = MvccByStartTs { start_ts: Timestamp(request.start_ts), range: KeyRange::ALL };
        let found = self.executor.read(&target, command).await?;
        let (key, info) = found.map(|(key, found)| (key.0, info(found))).unwrap_or_default();
        Ok(MvccGetByStartTsResponse { key, info: Some(info), ..Default::default() })
    }

    pub(super) async fn get_lock_wait_info(
        self: Arc<Self>,
        _: GetLockWaitInfoRequest,
    ) -> Result<GetLockWaitInfoResponse, Error> {
        let entries = self.executor.lock_waits().into_iter().map(encode_wait).collect();
        Ok(GetLockWaitInfoResponse { entries, ..Default::default() })
    }
}

fn info(found: KeyMvccInfo) -> MvccInfo {
    let mut info = MvccInfo { lock: found.lock.map(lock), ..Default::default() };
    for (commit_ts, write, apart) in found.records {
        let kind = match write.kind {
            WriteKind::Put => Op::Put,
            WriteKind::Delete => Op::Del,
            WriteKind::Lock => Op::Lock,
            WriteKind::Rollback => Op::Rollback,
        };
        info.writes.push(MvccWrite {
            r#type: kind.into(),
            start_ts: write.start_ts.0,
            commit_ts: commit_ts.0,
            short_value: write.short_value.unwrap_or_default(),
            has_overlapped_rollback: write.has_overlapped_rollback,
            ..Default::default()
        });
        info.values.extend(apart.map(|value| MvccValue { start_ts: write.start_ts.0, value }));
    }
    info
}

fn lock(lock: Lock) -> MvccLock {
    let kind = match lock.kind {
        LockKind::Put => Op::Put,
        LockKind::Delete => Op::Del,
        LockKind::Lock => Op::Lock,
        LockKind::Pessimistic => Op::PessimisticLock,
    };
    MvccLock {
        r#type: kind.into(),
        start_ts: lock.start_ts.0,
        primary: lock.primary.0,
        short_value: lock.short_value.unwrap_or_default(),
        ttl: lock.ttl_ms,
        for_update_ts: lock.for_update_ts.0,
        txn_size: lock.txn_size,
        use_async_commit: lock.async_commit.is_some(),
        secondaries: lock.async_commit.into_iter().flatten().map(|key| key.0).collect(),
        rollback_ts: lock.rollbacks.iter().map(|ts| ts.0).collect(),
        ..Default::default()
    }
}
