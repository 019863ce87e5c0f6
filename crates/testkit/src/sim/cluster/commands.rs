//! Place of each [command of a store](kiva_api::commands) in the simulator.

use super::WorkloadKind::{self, Register, Swarm};
use super::message::RequestBody;
use crate::workload::manual_large_txn::LargeTxnRequest;
use crate::workload::swarm::BulkRequest;

/// Workload that sends a command, or the reason why none does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommandPlace {
    /// Some seeds of this workload send it.
    SentBy(WorkloadKind),
    /// It is not simulated.
    LeftOut(&'static str),
}

impl CommandPlace {
    /// Returns the place of a gRPC method; `None` for a new one, which fails a test.
    pub fn of(method: &str) -> Option<Self> {
        use CommandPlace::{LeftOut, SentBy};
        Some(match method {
            "KvGet" | "KvBatchGet" | "KvScan" | "KvScanLock" => SentBy(Swarm),
            "KvPrewrite" | "KvCommit" | "KvBatchRollback" | "KvTxnHeartBeat" => SentBy(Swarm),
            "KvCheckTxnStatus" | "KvCheckSecondaryLocks" | "KvResolveLock" => SentBy(Swarm),
            "KvCleanup" => SentBy(Swarm),
            "KvPessimisticLock" | "KVPessimisticRollback" | "KvLockScan" => SentBy(Swarm),
            "KvReserve" | "KvAtomicCommit" | "KvStampLocks" => SentBy(Swarm),
            "KvFlush" | "KvBufferBatchGet" | "BroadcastTxnStatus" => SentBy(Swarm),
            "KvDeleteRange" | "UnsafeDestroyRange" => SentBy(Swarm),
            "KvPrepareFlashbackToVersion" | "KvFlashbackToVersion" => SentBy(Swarm),
            "RawPut" | "RawDelete" | "RawDeleteRange" | "RawScan" => SentBy(Swarm),
            "RawGet" | "RawBatchPut" | "RawBatchDelete" | "RawCompareAndSwap" => SentBy(Register),
            "RawBatchGet" | "RawGetKeyTTL" | "RawBatchScan" | "RawChecksum" => {
                LeftOut("reads one snapshot, by the path of RawGet and RawScan")
            }
            "Coprocessor" => LeftOut("reads by the path of KvScan; recorded plans test the rest"),
            "RawCoprocessor" => LeftOut("is always refused"),
            "KvGC" => LeftOut("only asks for a safe point, which the scheduler advances here"),
            "SplitRegion" => LeftOut("proposes the same split as the scheduler's operators"),
            "MvccGetByKey" | "MvccGetByStartTs" | "GetLockWaitInfo" | "GetHealthFeedback" => {
                LeftOut("is a diagnosis, and changes nothing")
            }
            _ => return None,
        })
    }
}

impl RequestBody {
    /// Returns the gRPC method that the request stands for, if it is a command of a store.
    pub(super) fn method(&self) -> Option<&'static str> {
        Some(match self {
            Self::Get(_) => "RawGet",
            Self::Put(..) => "RawBatchPut",
            Self::Delete(_) => "RawBatchDelete",
            Self::Swap { .. } => "RawCompareAndSwap",
            Self::Scan { .. } => "RawScan",
            Self::ClientCommand(command) => command.1.name(),
            Self::Official(_, command) => command.name(),
            Self::Extension(command) => command.name(),
            Self::LargeTxn(_, step) if matches!(**step, LargeTxnRequest::BroadcastStatus(..)) => {
                "BroadcastTxnStatus"
            }
            Self::Bulk(_, request) => match **request {
                BulkRequest::Import(..) => return None,
                BulkRequest::Delete(_) => "KvDeleteRange",
                BulkRequest::Destroy(_) => "UnsafeDestroyRange",
                BulkRequest::Flashback(_, None) => "KvPrepareFlashbackToVersion",
                BulkRequest::Flashback(_, Some(_)) => "KvFlashbackToVersion",
            },
            _ => return None,
        })
    }
}
