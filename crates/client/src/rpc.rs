//! Ports of the client: traits for stores, scheduler and task executor, with their requests and
//! replies.
//!
//! The client reaches everything outside through three small traits and `kiva_base::Clock`, all
//! with the types of `kiva_api`. `grpc` and `runtime` implement them for production; tests and
//! simulators implement them over a map and a list of tasks.

use std::any::type_name;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::clock::BoxFuture;
use kiva_base::codec::DecodeError;
use kiva_base::{Epoch, Peer, RangeSet, RegionError, RegionId, StoreId, Timestamp};

use kiva_base::api_version::ApiVersion;

use crate::admin_calls::admin_calls;
use crate::options::ReadFrom;

#[doc(hidden)]
pub use crate::deprecated::commands::*;
#[doc(hidden)]
pub use crate::deprecated::placement::*;
pub use kiva_api::placement::*;
pub use kiva_api::store::{self, Checksum, KvReply, KvRequest, LargeTxnStatus};

thread_local! {
    /// Type of the last port that ran the default of [`StorePort::send`] on this thread.
    ///
    /// Released ports define either `send` or `call`, so neither can be required. A type that runs
    /// both defaults defines neither. That stays true, so the value is never reset.
    static PORT_WITHOUT_SEND: Cell<&'static str> = const { Cell::new("") };
}

/// Connection to the stores.
///
/// An implementation defines [`StorePort::send`], or the deprecated `call`: each defaults to the
/// other. With neither, every command fails with [`CallError::Unserved`].
pub trait StorePort: Send + Sync {
    /// Sends a command to a store and waits for the reply, at most `timeout`.
    ///
    /// Never retries, because only the caller knows if the command is idempotent. The error tells
    /// if the command may have been executed, see [`CallError`]. The reply to a commit may arrive
    /// before the scheduler has reached its timestamp.
    fn send(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: &KvRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        let Some(command) = Command::from_request(request.clone()) else {
            return Box::pin(std::future::ready(Err(CallError::Unserved(request.name()))));
        };
        PORT_WITHOUT_SEND.set(type_name::<Self>());
        #[expect(deprecated, reason = "serves former implementations")]
        let reply = self.call(store, context, &command, timeout);
        Box::pin(async { reply.await.map(KvReply::from) })
    }

    /// Tries the 1PC of a serializable transaction, like [`StorePort::send`]. Purely an
    /// optimisation.
    fn prewrite_serializable(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: store::SerializablePrewrite,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        self.send(store, context, &KvRequest::Prewrite(request.into_two_phases()), timeout)
    }

    /// Sends a request that only Kiva's stores serve, like [`StorePort::send`]. Optional: without
    /// it rivals back off at random, and atomic operations take locks.
    fn send_extension(
        &self,
        _store: &Arc<StoreInfo>,
        _context: &Context,
        request: &store::ExtensionRequest,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<store::ExtensionReply, CallError>> {
        Box::pin(std::future::ready(Err(CallError::Unserved(request.name()))))
    }

    /// Reads a page of committed changes, like [`StorePort::send`]. Optional, because stores of
    /// other vendors do not support it.
    fn scan_changes(
        &self,
        _store: &Arc<StoreInfo>,
        _context: &Context,
        _request: &store::ScanChanges,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<store::KeyResult<store::ChangePage>, CallError>> {
        Box::pin(std::future::ready(Err(CallError::Unserved("ScanChanges"))))
    }

    /// Returns the encoded ranges that need no scan for changes or locks, like [`StorePort::send`].
    /// Purely an optimisation.
    fn find_quiet_ranges(
        &self,
        _store: &Arc<StoreInfo>,
        _request: &store::FindQuietRanges,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<RangeSet, CallError>> {
        Box::pin(std::future::ready(Err(CallError::Unserved("FindQuietRanges"))))
    }

    /// Commits ascending keys of one region at a timestamp, each with its value or `None` for a
    /// deletion, like [`StorePort::send`]. Optional.
    fn import(
        &self,
        _store: &Arc<StoreInfo>,
        _context: &Context,
        _commit_ts: Timestamp,
        _pairs: &[(kiva_base::Key, Option<Bytes>)],
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<(), CallError>> {
        Box::pin(std::future::ready(Err(CallError::Unserved("Ingest"))))
    }

    /// Runs an encoded task of a backup or a restore, and returns its outcome. Optional.
    fn run_backup_task(
        &self,
        _store: &Arc<StoreInfo>,
        _task: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        Box::pin(std::future::ready(Err(CallError::Unserved("RunTask"))))
    }

    /// Executes a step of a raw snapshot, like [`StorePort::send`]. Optional, because stores of
    /// other vendors do not support it.
    fn raw_snapshot(
        &self,
        _store: &Arc<StoreInfo>,
        _call: store::RawSnapshotCall,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<store::RawSnapshotReply, CallError>> {
        Box::pin(std::future::ready(Err(CallError::Unserved("RawSnapshots"))))
    }

    /// Returns the checksums of a replica for a consistency check; `None` if it has no data.
    /// Optional, because stores of other vendors do not support it.
    fn digest(
        &self,
        _store: &Arc<StoreInfo>,
        _region: RegionId,
        _readable_at_ms: u64,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<Option<ReplicaDigest>, CallError>> {
        Box::pin(std::future::ready(Err(CallError::Unserved("Digest"))))
    }

    /// Sends the status of a large transaction to a store, so that readers need not check its
    /// primary. Purely an optimisation.
    fn broadcast_status(
        &self,
        store: &Arc<StoreInfo>,
        start_ts: Timestamp,
        status: LargeTxnStatus,
        timeout: Duration,
    ) -> BoxFuture<'static, ()> {
        #[expect(deprecated, reason = "serves former implementations")]
        self.tell(store, start_ts, status.into(), timeout)
    }

    /// Former form of [`StorePort::send`].
    #[deprecated(note = "use `send`")]
    fn call(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        command: &Command,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Reply, CallError>> {
        if PORT_WITHOUT_SEND.get() == type_name::<Self>() {
            let error = CallError::Unserved("commands through a port that lacks `send`");
            return Box::pin(std::future::ready(Err(error)));
        }
        let reply = self.send(store, context, &command.clone().into(), timeout);
        Box::pin(async { reply.await.map(Reply::from) })
    }

    /// Former form of [`StorePort::broadcast_status`].
    #[deprecated(note = "use `broadcast_status`")]
    fn tell(
        &self,
        _store: &Arc<StoreInfo>,
        _start_ts: Timestamp,
        _news: News,
        _timeout: Duration,
    ) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// Declares the methods of [`admin_calls`] as optional.
macro_rules! optional_methods {
    ($(
        $(#[$doc:meta])*
        fn $name:ident($($parameter:ident: $type:ty),*) -> $answer:ty { $($rest:tt)* }
    )*) => {$(
        $(#[$doc])*
        fn $name(&self, $($parameter: $type),*) -> SchedulerFuture<$answer> {
            $(let _ = $parameter;)*
            unsupported()
        }
    )*};
}

/// Connection to the scheduler. An implementation knows all members and finds the leader.
///
/// All requests may be retried: [`SchedulerPort::advance_safe_point`] never moves backward, and
/// [`SchedulerPort::add_operator`] is refused while the first attempt runs. The methods with a
/// default implementation serve administration and are optional.
pub trait SchedulerPort: Send + Sync {
    /// Allocates `count` timestamps, at least one, and returns the **last**: the others are the
    /// `count - 1` values directly below.
    fn timestamps(&self, count: u32) -> SchedulerFuture<Timestamp>;
    /// Returns the region of a key in boundary form; `None` if there are no regions yet.
    fn region_by_key(&self, key: Bytes) -> SchedulerFuture<Option<RegionInfo>>;
    /// Returns a region by id.
    fn region_by_id(&self, id: RegionId) -> SchedulerFuture<Option<RegionInfo>>;
    /// Returns at most `limit` regions in key order, from the one that contains `start` to the last
    /// one that begins before `end`. Keys are in boundary form; an empty `end` is unbounded.
    fn scan_regions(
        &self,
        start: Bytes,
        end: Bytes,
        limit: u32,
    ) -> SchedulerFuture<Vec<RegionInfo>>;
    /// Returns a store by id; `None` if it does not exist or has been removed.
    fn store(&self, id: StoreId) -> SchedulerFuture<Option<StoreInfo>>;
    /// Returns all stores, without removed ones.
    fn stores(&self) -> SchedulerFuture<Vec<StoreInfo>>;
    /// Returns the members of the scheduler.
    fn members(&self) -> SchedulerFuture<MemberList>;
    /// Returns the id of a keyspace.
    fn keyspace(&self, name: String) -> SchedulerFuture<u32>;
    /// Returns the GC safe point, below which old versions may be missing.
    fn safe_point(&self) -> SchedulerFuture<Timestamp>;
    /// Advances the safe point to `to`, never backward. Returns the current one.
    fn advance_safe_point(&self, to: Timestamp) -> SchedulerFuture<Timestamp>;
    /// Sets the GC barrier of a service for `ttl_s` seconds, or removes it if that is zero. Returns
    /// the oldest barrier or safe point; if that is above `ts`, no barrier was set.
    fn update_gc_barrier(
        &self,
        _name: String,
        _ts: Timestamp,
        _ttl_s: i64,
    ) -> SchedulerFuture<Timestamp> {
        unsupported()
    }
    /// Returns the imports and range deletions that end at or after a timestamp; `None` if the
    /// scheduler has no journal of them.
    fn range_changes(&self, _since: Timestamp) -> SchedulerFuture<Option<store::RangeChanges>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Returns a page of metadata; `None` if the scheduler exports none.
    fn export_metadata(
        &self,
        _: MetadataPart,
        _cursor: Bytes,
    ) -> SchedulerFuture<Option<MetadataPage>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Adds the exported records that the cluster lacks. Returns warnings.
    fn import_metadata(&self, _: Vec<(Bytes, Bytes)>) -> SchedulerFuture<Vec<String>> {
        unsupported()
    }
    /// Returns what the import of these records would change; `None` if the scheduler cannot tell.
    fn plan_metadata(
        &self,
        _: Vec<(Bytes, Bytes)>,
    ) -> SchedulerFuture<Option<Vec<MetadataChange>>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Returns the value of the global setting `name` below `path`.
    fn global_config(&self, _path: String, _name: String) -> SchedulerFuture<Option<Bytes>> {
        unsupported()
    }
    /// Writes such a setting, or deletes it.
    fn set_global_config(
        &self,
        _path: String,
        _name: String,
        _value: Option<Bytes>,
    ) -> SchedulerFuture<()> {
        unsupported()
    }
    /// Returns the details of at most `limit` regions, optionally only of those with a peer on a
    /// store.
    fn list_regions(
        &self,
        _: RegionOrder,
        _: Option<StoreId>,
        _limit: u32,
    ) -> SchedulerFuture<Vec<RegionDetail>> {
        unsupported()
    }
    /// Starts to distribute regions over all stores. Returns the percentage of regions for which it
    /// has started.
    fn scatter(&self, _: Vec<RegionId>) -> SchedulerFuture<u64> {
        unsupported()
    }
    /// Returns the details of a store; `None` if it never existed.
    fn describe_store(&self, _: StoreId) -> SchedulerFuture<Option<StoreDetail>> {
        unsupported()
    }
    /// Splits regions at these keys, which are in boundary form. Returns the regions that begin
    /// there after a while.
    fn split(&self, _keys: Vec<Bytes>) -> SchedulerFuture<Vec<RegionId>> {
        unsupported()
    }
    /// Returns all keyspaces by id.
    fn keyspaces(&self) -> SchedulerFuture<Vec<KeyspaceInfo>> {
        unsupported()
    }
    /// Creates a keyspace.
    fn add_keyspace(&self, _name: String) -> SchedulerFuture<KeyspaceInfo> {
        unsupported()
    }

    admin_calls!(optional_methods);
}

fn unsupported<T: Send + 'static>() -> SchedulerFuture<T> {
    let refusal =
        SchedulerCallError::Refused("this scheduler does not support administration".to_owned());
    Box::pin(std::future::ready(Err(refusal)))
}

/// Part of the data that the scheduler keeps for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetadataPart {
    /// Settings, placement rules, resource groups, users and roles.
    Settings,
    /// Keys of etcd's API.
    EtcdKeys,
}

/// Page of exported metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataPage {
    /// Keys and values in key order, which only a scheduler decodes.
    pub records: Vec<(Bytes, Bytes)>,
    /// Cursor of the next page; empty after the last one.
    pub next: Bytes,
    /// Descriptions of what was left out.
    pub warnings: Vec<String>,
}

/// Result of a call to the scheduler.
pub type SchedulerFuture<T> = BoxFuture<'static, Result<T, SchedulerCallError>>;

/// Executor of background tasks, such as the commit of secondaries and the fetching of timestamps.
pub trait Spawn: Send + Sync {
    /// Runs a task to completion, or drops it when the process ends.
    fn spawn(&self, task: BoxFuture<'static, ()>);
}

/// Error of a call to a store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Refused by the region: not executed, now or later.
    #[error(transparent)]
    Region(#[from] RegionError),
    /// Not sent, or rejected before processing: not executed, now or later.
    #[error("cannot reach the store: {0}")]
    Unsent(String),
    /// Sent, without an answer: may have been executed, or may be later.
    #[error("no answer from the store: {0}")]
    Lost(String),
    /// Command not supported by the store: not executed.
    #[error("the store does not serve {0}")]
    Unserved(&'static str),
    /// Call rejected as a whole, for example because it names another cluster: not executed.
    #[error("request rejected by store: {0}")]
    TurnedAway(String),
    /// Malformed answer: may have been executed.
    #[error("malformed response: {0}")]
    Malformed(#[from] DecodeError),
}

/// Error of a call to the scheduler.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SchedulerCallError {
    /// No reachable member, or none with a known leader: worth a retry.
    #[error("no member of the scheduler answers: {0}")]
    Unreachable(String),
    /// Refused, with the reason.
    #[error("the scheduler refuses: {0}")]
    Refused(String),
    /// Malformed answer.
    #[error("malformed scheduler response: {0}")]
    Malformed(#[from] DecodeError),
}

/// Region, replica and options of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Context {
    /// Region that contains the keys, according to the client.
    pub region: RegionId,
    /// Epoch of that region.
    pub epoch: Epoch,
    /// Replica to which the command is sent.
    pub peer: Peer,
    /// API version of the cluster.
    pub api_version: ApiVersion,
    /// Replicas that may answer; writes need the leader.
    pub read_from: ReadFrom,
    /// Transactions whose locks a read may ignore.
    pub resolved_locks: Vec<Timestamp>,
    /// True for a prewrite whose earlier attempt may have been executed.
    pub is_retry: bool,
}
