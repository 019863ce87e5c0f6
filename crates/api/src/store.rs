//! Requests to a store, and their replies.
//!
//! Keys are user keys: with the keyspace prefix under API version 2, not memcomparable. An empty
//! bound of a range is unbounded.

mod changes;
mod extension;
mod finish;
mod pessimistic_lock;
mod prewrite;
mod raw;
mod raw_snapshot;
mod read;
mod request;
mod status;

use kiva_base::KeyError;

pub use changes::{
    ChangePage, FindQuietRanges, KeyVersion, RangeChange, RangeChanges, ScanChanges,
    VersionPosition,
};
pub use extension::{
    AtomicCommit, AtomicOp, ExtensionReply, ExtensionRequest, LockScan, LockedPage, Reserve,
    StampLocks,
};
pub use finish::{Cleanup, Commit, Heartbeat, ResolveLocks, Rollback, TxnDecision};
pub use pessimistic_lock::{LockedKey, PessimisticLock, PessimisticRollback};
pub use prewrite::{
    AssertionLevel, CommitMode, Mutation, MutationOp, PessimisticAction, Prewrite, PrewriteReply,
    SerializablePrewrite,
};
pub use raw::{
    Checksum, PutPair, RawBatchDelete, RawBatchGet, RawBatchPut, RawBatchScan, RawChecksum,
    RawCompareAndSwap, RawDelete, RawDeleteRange, RawGet, RawGetTtl, RawPair, RawPut, RawResult,
    RawScan, SwapReply,
};
pub use raw_snapshot::{ExpiringPair, RawSnapshotCall, RawSnapshotReply, RawSnapshotStep};
pub use read::{BatchGet, BufferBatchGet, BufferedWrite, Get, Pair, Scan, ScanLock};
pub use request::{KvReply, KvRequest};
pub use status::{
    BroadcastStatus, CheckSecondaries, CheckStatus, LargeTxnStatus, Secondaries, StatusAction,
    TxnStatus,
};

/// Result of a command that is executed or refused as a whole.
pub type KeyResult<T> = Result<T, KeyError>;
