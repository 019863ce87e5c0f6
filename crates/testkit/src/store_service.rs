//! Commands of the product's client on the executor of a store, without gRPC and protobuf.

use kiva_api::store::{
    ExtensionReply, ExtensionRequest, KvReply, KvRequest, RawBatchDelete, RawBatchPut,
};
use kiva_base::{RegionError, Timestamp};
use kiva_client::rpc::{CallError, Context};
use kiva_client::{ApiVersion, ReadFrom};
use kiva_kv::{ClientCapabilities, CommandContext, Dispatch, Error, Executor, WaitPolicy};

/// Converts the client's context into the executor's target.
pub(crate) fn target(context: &Context) -> CommandContext {
    CommandContext {
        region: context.region.get(),
        epoch: Some(context.epoch),
        peer: context.peer.id.get(),
        store: context.peer.store.get(),
        api: request_version(context.api_version),
        replica_read: context.read_from == ReadFrom::AnyReplica,
        stale_read: context.read_from == ReadFrom::StaleReplica,
        client: ClientCapabilities {
            // The other replicas treat the client like an official one, which does not wait.
            awaits_commit_ts: context.peer.id.get().is_multiple_of(2),
            ..ClientCapabilities::STANDARD
        },
        ..CommandContext::default()
    }
}

/// Returns the version that clients put into their requests. Version 1ttl has none of its own.
pub(crate) fn request_version(api: ApiVersion) -> ApiVersion {
    if api == ApiVersion::V2 { ApiVersion::V2 } else { ApiVersion::V1 }
}

/// Takes the place of the gRPC service, without protobuf.
pub(crate) async fn execute(
    executor: &Executor,
    target: &CommandContext,
    resolved_locks: &[Timestamp],
    command: KvRequest,
) -> Result<KvReply, Error> {
    let at = |version| {
        let mut target = target.clone();
        target.rules.resolved_locks.extend(resolved_locks);
        executor.concurrency_manager().txn_status_cache().skip_locks(version, &mut target.rules);
        target
    };
    Ok(match command {
        KvRequest::Get(it) => {
            let target = &at(it.version);
            KvReply::Get(it.dispatch(executor, target).await?)
        }
        KvRequest::BatchGet(it) => {
            let target = &at(it.version);
            KvReply::Pairs(it.dispatch(executor, target).await?)
        }
        KvRequest::Scan(it) => {
            let target = &at(it.version);
            KvReply::Pairs(it.dispatch(executor, target).await?)
        }
        KvRequest::Prewrite(it) => KvReply::Prewrite(it.dispatch(executor, target).await?),
        KvRequest::PessimisticRollback(it) => {
            KvReply::Rollback(it.dispatch(executor, target).await?)
        }
        KvRequest::Commit(it) => KvReply::Commit(it.dispatch(executor, target).await?),
        KvRequest::Rollback(it) => KvReply::Rollback(it.dispatch(executor, target).await?),
        KvRequest::CheckStatus(it) => KvReply::CheckStatus(it.dispatch(executor, target).await?),
        KvRequest::CheckSecondaries(it) => {
            KvReply::CheckSecondaries(it.dispatch(executor, target).await?)
        }
        KvRequest::Heartbeat(it) => KvReply::Heartbeat(it.dispatch(executor, target).await?),
        KvRequest::ResolveLocks(it) => KvReply::ResolveLocks(it.dispatch(executor, target).await?),
        KvRequest::BufferBatchGet(it) => {
            KvReply::BufferBatchGet(it.dispatch(executor, target).await?)
        }
        KvRequest::ScanLock(it) => KvReply::ScanLock(Ok(it.dispatch(executor, target).await?)),
        KvRequest::PessimisticLock(it) => {
            let wait = WaitPolicy::of_timeout(it.wait_timeout());
            KvReply::PessimisticLock((it, wait).dispatch(executor, target).await?)
        }
        KvRequest::RawGet(it) => KvReply::RawGet(Ok(executor.read(target, it).await?)),
        KvRequest::RawBatchGet(it) => KvReply::RawBatchGet(Ok(executor.read(target, it).await?)),
        KvRequest::RawGetTtl(it) => KvReply::RawGetTtl(Ok(executor.read(target, it).await?)),
        KvRequest::RawScan(it) => KvReply::RawScan(Ok(executor.read(target, it).await?)),
        KvRequest::RawChecksum(it) => KvReply::RawChecksum(Ok(executor.read(target, it).await?)),
        KvRequest::RawPut(it) => {
            KvReply::RawWritten(RawBatchPut::from(it).dispatch(executor, target).await.map(Ok)?)
        }
        KvRequest::RawBatchPut(it) => {
            KvReply::RawWritten(it.dispatch(executor, target).await.map(Ok)?)
        }
        KvRequest::RawDelete(it) => {
            KvReply::RawWritten(RawBatchDelete::from(it).dispatch(executor, target).await.map(Ok)?)
        }
        KvRequest::RawBatchDelete(it) => {
            KvReply::RawWritten(it.dispatch(executor, target).await.map(Ok)?)
        }
        KvRequest::RawDeleteRange(it) => {
            KvReply::RawWritten(it.dispatch(executor, target).await.map(Ok)?)
        }
        KvRequest::RawCompareAndSwap(it) => {
            KvReply::RawCompareAndSwap(Ok(it.dispatch(executor, target).await?))
        }
    })
}

/// Does the same for the requests that only Kiva's stores serve.
pub(crate) async fn execute_extension(
    executor: &Executor,
    target: &CommandContext,
    request: ExtensionRequest,
) -> Result<ExtensionReply, Error> {
    Ok(match request {
        ExtensionRequest::Reserve(it) => {
            ExtensionReply::Reserve(it.dispatch(executor, target).await?)
        }
        ExtensionRequest::AtomicCommit(it) => {
            ExtensionReply::AtomicCommit(it.dispatch(executor, target).await?)
        }
        ExtensionRequest::StampLocks(it) => {
            ExtensionReply::StampLocks(it.dispatch(executor, target).await?)
        }
        ExtensionRequest::LockScan(it) => {
            ExtensionReply::LockScan(it.dispatch(executor, target).await?)
        }
        other => panic!("{} is not served here yet", other.name()),
    })
}

/// Converts the executor's error into the one that the client would decode.
pub(crate) fn call_error(error: Error) -> CallError {
    match error {
        Error::Region(refusal) => CallError::Region(refusal),
        Error::Refused(refusal) => CallError::TurnedAway(refusal.to_string()),
        Error::Unknown => CallError::Lost(error.to_string()),
        Error::Failed(failure) => CallError::Region(RegionError::Other(failure.to_string())),
    }
}
