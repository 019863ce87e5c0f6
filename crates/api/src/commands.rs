//! Table of the commands that a store serves under `tikvpb.Tikv`.
//!
//! Unary calls, batch streams, authorization and memory accounting are generated from it, so a new
//! command cannot miss one of them.

use crate::admission::AdmissionClass;

/// Calls a macro with one row for each command:
///
/// ```text
/// gRPC method: CallClass, MemoryClass, batch VARIANT => function(request) -> response;
/// ```
///
/// `batch` names the variant in `BatchCommands`, if there is one. Such a command must be of class
/// `Client`, like the stream. The messages are those of `kvrpcpb`, except for the coprocessor's.
#[macro_export]
macro_rules! store_commands {
    ($generate:ident) => {
        $generate! {
            RawGet: Client, PointRead, batch RawGet => raw_get(RawGetRequest) -> RawGetResponse;
            RawBatchGet: Client, LongRead, batch RawBatchGet
                => raw_batch_get(RawBatchGetRequest) -> RawBatchGetResponse;
            RawGetKeyTTL: Client, Other
                => raw_get_key_ttl(RawGetKeyTtlRequest) -> RawGetKeyTtlResponse;
            RawPut: Client, Other, batch RawPut => raw_put(RawPutRequest) -> RawPutResponse;
            RawBatchPut: Client, Other, batch RawBatchPut
                => raw_batch_put(RawBatchPutRequest) -> RawBatchPutResponse;
            RawDelete: Client, Other, batch RawDelete
                => raw_delete(RawDeleteRequest) -> RawDeleteResponse;
            RawBatchDelete: Client, Other, batch RawBatchDelete
                => raw_batch_delete(RawBatchDeleteRequest) -> RawBatchDeleteResponse;
            RawDeleteRange: Client, Other, batch RawDeleteRange
                => raw_delete_range(RawDeleteRangeRequest) -> RawDeleteRangeResponse;
            RawScan: Client, LongRead, batch RawScan => raw_scan(RawScanRequest) -> RawScanResponse;
            RawBatchScan: Client, LongRead, batch RawBatchScan
                => raw_batch_scan(RawBatchScanRequest) -> RawBatchScanResponse;
            RawCompareAndSwap: Client, Other
                => raw_compare_and_swap(RawCasRequest) -> RawCasResponse;
            RawChecksum: Client, Other => raw_checksum(RawChecksumRequest) -> RawChecksumResponse;
            Coprocessor: Client, LongRead, batch Coprocessor
                => coprocessor(CoprocessorRequest) -> CoprocessorResponse;
            RawCoprocessor: Client, Other, batch RawCoprocessor
                => raw_coprocessor(RawCoprocessorRequest) -> RawCoprocessorResponse;
            KvGet: Client, PointRead, batch Get => kv_get(GetRequest) -> GetResponse;
            KvBatchGet: Client, LongRead, batch BatchGet
                => kv_batch_get(BatchGetRequest) -> BatchGetResponse;
            KvScan: Client, LongRead, batch Scan => kv_scan(ScanRequest) -> ScanResponse;
            KvPrewrite: Client, Other, batch Prewrite
                => kv_prewrite(PrewriteRequest) -> PrewriteResponse;
            KvCommit: Client, Other, batch Commit => kv_commit(CommitRequest) -> CommitResponse;
            KvBatchRollback: Client, Other, batch BatchRollback
                => kv_batch_rollback(BatchRollbackRequest) -> BatchRollbackResponse;
            KvCheckTxnStatus: Client, Other, batch CheckTxnStatus
                => kv_check_txn_status(CheckTxnStatusRequest) -> CheckTxnStatusResponse;
            KvCheckSecondaryLocks: Client, Other, batch CheckSecondaryLocks
                => kv_check_secondary_locks(CheckSecondaryLocksRequest)
                    -> CheckSecondaryLocksResponse;
            KvTxnHeartBeat: Client, Other, batch TxnHeartBeat
                => kv_txn_heart_beat(TxnHeartBeatRequest) -> TxnHeartBeatResponse;
            KvScanLock: Client, LongRead, batch ScanLock
                => kv_scan_lock(ScanLockRequest) -> ScanLockResponse;
            KvResolveLock: Client, Other, batch ResolveLock
                => kv_resolve_lock(ResolveLockRequest) -> ResolveLockResponse;
            KvGC: Client, Other, batch Gc => kv_gc(GcRequest) -> GcResponse;
            KvDeleteRange: Client, Other, batch DeleteRange
                => kv_delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
            KvPrepareFlashbackToVersion: Client, Other, batch PrepareFlashbackToVersion
                => kv_prepare_flashback_to_version(PrepareFlashbackToVersionRequest)
                    -> PrepareFlashbackToVersionResponse;
            KvFlashbackToVersion: Client, Other, batch FlashbackToVersion
                => kv_flashback_to_version(FlashbackToVersionRequest) -> FlashbackToVersionResponse;
            KvCleanup: Client, Other, batch Cleanup
                => kv_cleanup(CleanupRequest) -> CleanupResponse;
            KvPessimisticLock: Client, Other, batch PessimisticLock
                => kv_pessimistic_lock(PessimisticLockRequest) -> PessimisticLockResponse;
            KVPessimisticRollback: Client, Other, batch PessimisticRollback
                => kv_pessimistic_rollback(PessimisticRollbackRequest)
                    -> PessimisticRollbackResponse;
            KvReserve: Client, Other, batch Reserve
                => kv_reserve(ReserveRequest) -> ReserveResponse;
            KvAtomicCommit: Client, Other, batch AtomicCommit
                => kv_atomic_commit(AtomicCommitRequest) -> AtomicCommitResponse;
            KvStampLocks: Client, Other, batch StampLocks
                => kv_stamp_locks(StampLocksRequest) -> StampLocksResponse;
            KvLockScan: Client, Other, batch LockScan
                => kv_lock_scan(LockScanRequest) -> LockScanResponse;
            KvFlush: Client, Other, batch Flush => kv_flush(FlushRequest) -> FlushResponse;
            KvBufferBatchGet: Client, LongRead, batch BufferBatchGet
                => kv_buffer_batch_get(BufferBatchGetRequest) -> BufferBatchGetResponse;
            BroadcastTxnStatus: Client, Other, batch BroadcastTxnStatus
                => broadcast_txn_status(BroadcastTxnStatusRequest) -> BroadcastTxnStatusResponse;
            MvccGetByKey: Client, Other
                => mvcc_get_by_key(MvccGetByKeyRequest) -> MvccGetByKeyResponse;
            MvccGetByStartTs: Client, Other
                => mvcc_get_by_start_ts(MvccGetByStartTsRequest) -> MvccGetByStartTsResponse;
            GetLockWaitInfo: Client, Other
                => get_lock_wait_info(GetLockWaitInfoRequest) -> GetLockWaitInfoResponse;
            GetHealthFeedback: Client, Other, batch GetHealthFeedback
                => get_health_feedback(GetHealthFeedbackRequest) -> GetHealthFeedbackResponse;
            SplitRegion: Client, Other => split_region(SplitRegionRequest) -> SplitRegionResponse;
            UnsafeDestroyRange: Operate, Other
                => unsafe_destroy_range(UnsafeDestroyRangeRequest) -> UnsafeDestroyRangeResponse;
        }
    };
}

/// Group of calls with the same callers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallClass {
    /// Probes and metrics, which need no certificate.
    Open,
    /// Keys, timestamps, and reads of the cluster's state.
    Client,
    /// Changes of the cluster: settings, stores, members, operators, the removal of history.
    Operate,
    /// Replication and reports, with which a caller could forge or destroy any data.
    Node,
}

/// Memory limit that the response to a command counts against.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryClass {
    /// Read of one key.
    PointRead,
    /// Read of any number of keys.
    LongRead,
    /// Command that may write, or has a small response.
    Other,
}

/// Row of the table, without its types.
#[derive(Clone, Copy, Debug)]
pub struct CommandInfo {
    /// Name of the gRPC method.
    pub method: &'static str,
    /// Callers that may send it.
    pub access: CallClass,
    /// Limit of its responses.
    pub memory: MemoryClass,
}

impl MemoryClass {
    /// Returns the admission class of a read, whose response may be replaced by `server is busy`.
    pub const fn read_class(self) -> Option<AdmissionClass> {
        match self {
            Self::PointRead => Some(AdmissionClass::PointRead),
            Self::LongRead => Some(AdmissionClass::LongRead),
            Self::Other => None,
        }
    }
}

macro_rules! infos {
    ($($name:ident: $access:ident, $memory:ident $(, batch $variant:ident)?
        => $method:ident($request:ty) -> $response:ty;)*) => {
        /// All commands.
        pub const COMMANDS: &[CommandInfo] = &[$(CommandInfo {
            method: stringify!($name),
            access: CallClass::$access,
            memory: MemoryClass::$memory,
        }),*];
    };
}

store_commands!(infos);
