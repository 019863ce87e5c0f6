//! Any request of a client to a region, and any reply.

use bytes::Bytes;
use kiva_base::{KeyError, LockInfo, Timestamp};

use super::*;

macro_rules! requests {
    ($($request:ident => $method:literal,)*) => {
        /// Request to a region.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum KvRequest {
            $(#[doc = concat!("Call of `", $method, "`.")] $request($request),)*
        }

        impl KvRequest {
            /// Returns the name of the gRPC method.
            pub fn name(&self) -> &'static str {
                match self {
                    Self::Prewrite(Prewrite { mode: CommitMode::Large { .. }, .. }) => "KvFlush",
                    $(Self::$request(_) => $method,)*
                }
            }
        }

        $(impl From<$request> for KvRequest {
            fn from(request: $request) -> Self {
                Self::$request(request)
            }
        })*
    };
}

requests! {
    RawGet => "RawGet",
    RawBatchGet => "RawBatchGet",
    RawGetTtl => "RawGetKeyTTL",
    RawPut => "RawPut",
    RawBatchPut => "RawBatchPut",
    RawDelete => "RawDelete",
    RawBatchDelete => "RawBatchDelete",
    RawDeleteRange => "RawDeleteRange",
    RawScan => "RawScan",
    RawCompareAndSwap => "RawCompareAndSwap",
    RawChecksum => "RawChecksum",
    Get => "KvGet",
    BatchGet => "KvBatchGet",
    Scan => "KvScan",
    Prewrite => "KvPrewrite",
    PessimisticLock => "KvPessimisticLock",
    PessimisticRollback => "KVPessimisticRollback",
    Commit => "KvCommit",
    Rollback => "KvBatchRollback",
    CheckStatus => "KvCheckTxnStatus",
    CheckSecondaries => "KvCheckSecondaryLocks",
    ResolveLocks => "KvResolveLock",
    Heartbeat => "KvTxnHeartBeat",
    BufferBatchGet => "KvBufferBatchGet",
    ScanLock => "KvScanLock",
}

impl KvRequest {
    /// True for reads, which any replica can answer.
    pub fn is_read(&self) -> bool {
        matches!(
            self,
            Self::RawGet(_)
                | Self::RawBatchGet(_)
                | Self::RawGetTtl(_)
                | Self::RawScan(_)
                | Self::RawChecksum(_)
                | Self::Get(_)
                | Self::BatchGet(_)
                | Self::Scan(_)
        )
    }
}

/// Reply of a store. The variants correspond to those of [`KvRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvReply {
    /// Value; `None` if absent.
    RawGet(RawResult<Option<Bytes>>),
    /// Existing pairs.
    RawBatchGet(RawResult<Vec<RawPair>>),
    /// Remaining TTL in whole seconds; zero means no expiration, `None` an absent key.
    RawGetTtl(RawResult<Option<u64>>),
    /// Acknowledgement of a raw write.
    RawWritten(RawResult<()>),
    /// Pairs in scan order. Fewer than the limit mean the end of the region.
    RawScan(RawResult<Vec<RawPair>>),
    /// Flag for success, and the previous value.
    RawCompareAndSwap(RawResult<SwapReply>),
    /// Checksum of the pairs.
    RawChecksum(RawResult<Checksum>),
    /// Value; `None` if absent.
    Get(KeyResult<Option<Bytes>>),
    /// Existing pairs, and errors of keys that cannot be read yet.
    Pairs(KeyResult<Vec<Pair>>),
    /// Calculated timestamps. After an error no key is locked.
    Prewrite(Result<PrewriteReply, Vec<KeyError>>),
    /// Locked keys in the requested order. After an error no key is locked.
    PessimisticLock(KeyResult<Vec<LockedKey>>),
    /// Commit timestamp of an earlier attempt; zero for the requested one.
    Commit(KeyResult<Timestamp>),
    /// Result of a rollback, including that of pessimistic locks.
    Rollback(KeyResult<()>),
    /// Status of the transaction.
    CheckStatus(KeyResult<TxnStatus>),
    /// Status according to the secondary keys.
    CheckSecondaries(KeyResult<Secondaries>),
    /// Result of resolving locks.
    ResolveLocks(KeyResult<()>),
    /// Current TTL in milliseconds.
    Heartbeat(KeyResult<u64>),
    /// Written keys with their values. The protocol reports an empty value as a deletion;
    /// the kind of the lock tells them apart.
    BufferBatchGet(KeyResult<Vec<BufferedWrite>>),
    /// Locks in key order.
    ScanLock(KeyResult<Vec<LockInfo>>),
}
