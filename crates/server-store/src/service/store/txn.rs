//! Methods of the transactional API.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::Either;
use kiva_api::store::{
    AtomicCommit, BatchGet, CheckSecondaries, CheckStatus, Cleanup, Commit, Get, Heartbeat,
    LockScan, PessimisticLock, PessimisticRollback, Prewrite, Reserve, ResolveLocks, Rollback,
    Scan, ScanLock, SerializablePrewrite, StampLocks,
};
use kiva_api::wire::{LockReplyForm, ReplyMessage, encode_locked_keys};
use kiva_base::Timestamp;
use kiva_kv::{DeleteVersions, Dispatch, Error, WaitPolicy};
use kiva_proto::kvrpcpb::*;

use super::{MethodFuture, Methods};
use crate::limits::RESOURCE_TAG_SIZE_MAX;

/// Defines methods that decode a command, dispatch it, and encode the reply.
macro_rules! methods {
    ($($name:ident($request:ty) -> $response:ty = $command:ty;)*) => {$(
        pub(super) async fn $name(self: Arc<Self>, request: $request) -> Result<$response, Error> {
            let target = self.target(&request.context);
            let command = <$command>::decode(request);
            Ok(<$response>::from_reply(self.dispatch(&target, command).await?))
        }
    )*};
}

impl Methods {
    methods! {
        kv_batch_rollback(BatchRollbackRequest) -> BatchRollbackResponse = Rollback;
        kv_check_txn_status(CheckTxnStatusRequest) -> CheckTxnStatusResponse = CheckStatus;
        kv_txn_heart_beat(TxnHeartBeatRequest) -> TxnHeartBeatResponse = Heartbeat;
        kv_resolve_lock(ResolveLockRequest) -> ResolveLockResponse = ResolveLocks;
        kv_cleanup(CleanupRequest) -> CleanupResponse = Cleanup;
        kv_pessimistic_rollback(PessimisticRollbackRequest) -> PessimisticRollbackResponse
            = PessimisticRollback;
        kv_check_secondary_locks(CheckSecondaryLocksRequest) -> CheckSecondaryLocksResponse
            = CheckSecondaries;
        kv_reserve(ReserveRequest) -> ReserveResponse = Reserve;
        kv_stamp_locks(StampLocksRequest) -> StampLocksResponse = StampLocks;
        kv_lock_scan(LockScanRequest) -> LockScanResponse = LockScan;
    }

    pub(super) fn kv_get(self: Arc<Self>, request: GetRequest) -> impl MethodFuture<GetResponse> {
        if request.need_commit_ts {
            // Boxed, because few requests need it: inline it would enlarge the future of all
            // others.
            return Either::Left(Box::pin(self.get_with_commit_ts(request)));
        }
        let target = self.read_target(&request.context, Timestamp(request.version));
        let command = Get::decode(request);
        Either::Right(async move {
            Ok(GetResponse::from_reply(command.dispatch(&self.executor, &target).await?))
        })
    }

    /// Reads the value of one key with its commit timestamp.
    async fn get_with_commit_ts(
        self: Arc<Self>,
        request: GetRequest,
    ) -> Result<GetResponse, Error> {
        let request = BatchGetRequest {
            context: request.context,
            keys: vec![request.key],
            version: request.version,
            need_commit_ts: true,
        };
        let BatchGetResponse { mut pairs, .. } = self.kv_batch_get(request).await?;
        Ok(match pairs.pop() {
            Some(KvPair { error, value, commit_ts, .. }) => {
                GetResponse { error, value, commit_ts, ..Default::default() }
            }
            None => GetResponse { not_found: true, ..Default::default() },
        })
    }

    pub(super) async fn kv_batch_get(
        self: Arc<Self>,
        request: BatchGetRequest,
    ) -> Result<BatchGetResponse, Error> {
        let needs_commit_ts = request.need_commit_ts;
        let mut target = self.read_target(&request.context, Timestamp(request.version));
        if needs_commit_ts {
            // The commit timestamp is in the commit record, not in the lock.
            target.rules.committed_locks.clear();
        }
        let command = BatchGet::decode(request);
        let reply = command.dispatch(&self.executor, &target).await?;
        let mut response = BatchGetResponse::from_reply(reply);
        if !needs_commit_ts {
            for pair in &mut response.pairs {
                pair.commit_ts = 0;
            }
        }
        Ok(response)
    }

    pub(super) async fn kv_scan(
        self: Arc<Self>,
        request: ScanRequest,
    ) -> Result<ScanResponse, Error> {
        let target = self.read_target(&request.context, Timestamp(request.version));
        let command = Scan::decode(request);
        Ok(ScanResponse::from_reply(command.dispatch(&self.executor, &target).await?))
    }

    pub(super) fn kv_prewrite(
        self: Arc<Self>,
        mut request: PrewriteRequest,
    ) -> impl MethodFuture<PrewriteResponse> {
        let target = self.target(&request.context);
        let condition = request.one_pc_if_unchanged.take();
        let command = Prewrite::decode(request);
        async move {
            Ok(PrewriteResponse::from_reply(match (command, condition) {
                (Ok(command), None) => self.dispatch(&target, command).await?,
                (Ok(command), Some(condition)) => {
                    let command = SerializablePrewrite::decode(command, *condition);
                    self.dispatch(&target, command).await?
                }
                (Err(error), _) => Err(vec![error]),
            }))
        }
    }

    pub(super) async fn kv_atomic_commit(
        self: Arc<Self>,
        request: AtomicCommitRequest,
    ) -> Result<AtomicCommitResponse, Error> {
        let target = self.target(&request.context);
        Ok(AtomicCommitResponse::from_reply(match AtomicCommit::decode(request) {
            Ok(command) => self.dispatch(&target, command).await?,
            Err(error) => Err(error),
        }))
    }

    pub(super) fn kv_commit(
        self: Arc<Self>,
        request: CommitRequest,
    ) -> impl MethodFuture<CommitResponse> {
        let target = self.target(&request.context);
        let command = Commit::decode(request);
        async move { Ok(CommitResponse::from_reply(self.dispatch(&target, command).await?)) }
    }

    pub(super) async fn kv_scan_lock(
        self: Arc<Self>,
        request: ScanLockRequest,
    ) -> Result<ScanLockResponse, Error> {
        // No client shortens its pages of locks.
        let mut target = self.target(&request.context);
        target.client.asks_for_less = false;
        let command = ScanLock::decode(request);
        Ok(ScanLockResponse::from_reply(Ok(command.dispatch(&self.executor, &target).await?)))
    }

    pub(super) async fn kv_delete_range(
        self: Arc<Self>,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Error> {
        let target = self.target(&request.context);
        let command = DeleteVersions {
            start: request.start_key.into(),
            end: request.end_key.into(),
            notify_only: request.notify_only,
        };
        self.executor.delete_versions(&target, command).await?;
        Ok(DeleteRangeResponse::default())
    }

    pub(super) async fn kv_pessimistic_lock(
        self: Arc<Self>,
        request: PessimisticLockRequest,
    ) -> Result<PessimisticLockResponse, Error> {
        let target = self.target(&request.context);
        let policy = WaitPolicy::of_timeout(request.wait_timeout);
        let mut command = match PessimisticLock::decode(request) {
            Ok(command) => command,
            Err(error) => return Ok(encode_locked_keys(LockReplyForm::Empty, Err(error))),
        };
        if command.tag.len() > RESOURCE_TAG_SIZE_MAX {
            command.tag = Bytes::new();
        }
        let form = LockReplyForm::of(&command);
        Ok(encode_locked_keys(form, self.dispatch(&target, (command, policy)).await?))
    }
}
