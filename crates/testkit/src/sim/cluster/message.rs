//! Messages between the simulated hosts.

use bytes::Bytes;
use kiva_api::store::{ChangePage, KeyResult, RawSnapshotCall, RawSnapshotReply, ScanChanges};
use kiva_base::{EncodedKey, Key, Peer, Region, Timestamp};
use kiva_kv::{ApiVersion, CommandContext, KeyMode};
use kiva_raftstore::placement::{PlacementCommand, RegionReport};

use crate::check::Value;
use crate::sim::calls::CallId;
use crate::workload::etcd::{EtcdCall, EtcdReply};
use crate::workload::official::{Dialect, StoreError};
use crate::workload::scheduler::{SchedulerCall, SchedulerReply};
use crate::workload::swarm::BulkRequest;
use crate::workload::{CasResult, manual_large_txn};

/// Packet of a snapshot stream. Every snapshot has its own stream id, which is never reused.
#[derive(Clone, Debug)]
pub(super) struct SnapshotPacket {
    pub(super) stream: u64,
    pub(super) content: PacketContent,
}

#[derive(Clone, Debug)]
pub(super) enum PacketContent {
    /// First chunk, preceded by the encoded envelope of the snapshot message.
    First(Bytes, Bytes),
    /// Next chunk.
    Next(Bytes),
    /// Chunk accepted; the receiver expects the next one.
    Accepted,
    /// The receiver has the whole snapshot.
    Complete,
    /// The receiver rejects the snapshot.
    Refused,
}

/// Message among stores, the scheduler and clients.
#[derive(Clone, Debug)]
pub(super) enum ClusterMsg {
    Request(CallId, Box<StoreRequest>),
    Reply(CallId, StoreReply),
    /// Report to the scheduler of this term.
    RegionReport(u64, RegionReport),
    SchedulerStep(PlacementCommand),
}

/// Request of a client to a store.
#[derive(Clone, Debug)]
pub(super) struct StoreRequest {
    pub(super) target: CommandContext,
    pub(super) body: RequestBody,
}

#[derive(Clone, Debug)]
pub(super) enum RequestBody {
    Get(Key),
    Put(Key, Value),
    Delete(Key),
    Swap {
        key: Key,
        expected: Option<Value>,
        new: Value,
    },
    Scan {
        start: Key,
        end: Key,
        limit: usize,
    },
    /// Request of a large transaction, with an encoded key of its region.
    LargeTxn(EncodedKey, Box<manual_large_txn::LargeTxnRequest>),
    /// Import or range deletion, with its first and last encoded key.
    Bulk([EncodedKey; 2], Box<BulkRequest>),
    /// Command of the real client.
    ClientCommand(Box<(kiva_client::rpc::Context, kiva_client::rpc::KvRequest)>),
    /// Its 1PC of a serializable transaction.
    Serializable(Box<kiva_api::store::SerializablePrewrite>),
    /// Its request that only Kiva's stores serve.
    Extension(Box<kiva_api::store::ExtensionRequest>),
    /// Request of a change feed of the real client.
    ScanChanges(Box<ScanChanges>),
    /// Its request for the ranges that need none.
    FindQuietRanges(Box<kiva_api::store::FindQuietRanges>),
    /// Import of the real client.
    Import(Timestamp, Vec<(Key, Option<Bytes>)>),
    /// Task of a backup or a restore.
    BackupTask(OpaqueBytes),
    /// Step of a raw snapshot of the real client.
    RawSnapshot(Box<RawSnapshotCall>),
    /// Command of an official client.
    Official(Dialect, Box<kiva_client::rpc::KvRequest>),
    /// Request to the scheduler.
    Scheduler(SchedulerCall),
    /// Request to a member of etcd's group.
    Etcd(Box<EtcdCall>),
    /// Keep-alive: asks whether a command is still running.
    IsRunning(CallId),
}

impl RequestBody {
    /// Returns the stored key that determines the region.
    pub(super) fn key(&self, api: ApiVersion) -> EncodedKey {
        match self {
            Self::Get(key)
            | Self::Put(key, _)
            | Self::Delete(key)
            | Self::Swap { key, .. }
            | Self::Scan { start: key, .. } => api.stored(KeyMode::Raw, key),
            Self::LargeTxn(key, _) | Self::Bulk([key, _], _) => key.clone(),
            Self::ClientCommand(_)
            | Self::Official(..)
            | Self::Scheduler(_)
            | Self::IsRunning(_)
            | Self::Etcd(_)
            | Self::Serializable(_)
            | Self::Extension(_)
            | Self::ScanChanges(_)
            | Self::FindQuietRanges(_)
            | Self::Import(..)
            | Self::BackupTask(_)
            | Self::RawSnapshot(_) => EncodedKey::default(),
        }
    }

    pub(super) fn is_read(&self) -> bool {
        match self {
            Self::Get(_) | Self::Scan { .. } => true,
            Self::LargeTxn(_, step) => {
                matches!(**step, manual_large_txn::LargeTxnRequest::ReadBack(_))
            }
            _ => false,
        }
    }

    /// Returns true when all keys are in this region; after a split, some may be in another one.
    pub(super) fn fits_region(&self, region: &Region) -> bool {
        if let Self::Bulk([_, last], _) = self {
            return region.contains(last.as_bytes());
        }
        let Self::LargeTxn(_, step) = self else { return true };
        step.keys().into_iter().all(|key| region.contains(key.encode().as_bytes()))
    }

    /// Returns true when the request may be executed twice.
    pub(super) fn is_idempotent(&self) -> bool {
        self.is_read() || matches!(self, Self::LargeTxn(..) | Self::Scheduler(_))
    }
}

/// Reply of a store.
#[derive(Clone, Debug)]
pub(super) enum StoreReply {
    Got(Option<Value>),
    Done,
    Swapped(CasResult),
    Pairs(Vec<(Key, Value)>),
    LargeTxn(manual_large_txn::LargeTxnResult),
    ClientCommand(Box<Result<kiva_client::rpc::KvReply, kiva_client::rpc::CallError>>),
    Extension(Box<Result<kiva_api::store::ExtensionReply, kiva_client::rpc::CallError>>),
    ScanChanges(Box<Result<KeyResult<ChangePage>, kiva_client::rpc::CallError>>),
    Imported(Box<Result<(), kiva_client::rpc::CallError>>),
    BackupTask(OpaqueBytes),
    QuietRanges(Box<Result<kiva_base::RangeSet, kiva_client::rpc::CallError>>),
    RawSnapshot(Box<Result<RawSnapshotReply, kiva_client::rpc::CallError>>),
    Official(Box<Result<kiva_client::rpc::KvReply, StoreError>>),
    Scheduler(SchedulerReply),
    Etcd(Box<kiva_etcd::EtcdResult<EtcdReply>>),
    /// Rejected, with the presumed leader.
    NotLeader(Option<Peer>),
    /// Rejected because of a stale epoch, with the current regions.
    StaleEpoch(Vec<Region>),
    /// Rejected, and never executed.
    Refused,
    /// Unknown outcome.
    Unknown,
}

/// Bytes that traces leave out, because they have the random names of files.
#[derive(Clone)]
pub(super) struct OpaqueBytes(pub(super) Bytes);

impl std::fmt::Debug for OpaqueBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("…")
    }
}
