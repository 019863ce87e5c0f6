//! Production implementation of the ports: tokio tasks, system clock, gRPC.

#![expect(
    clippy::disallowed_methods,
    reason = "the only module of the client that spawns tasks and reads clocks"
)]

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use kiva_api::store::{ChangePage, KeyResult, RawSnapshotCall, RawSnapshotReply, ScanChanges};
use kiva_api::store::{ExtensionReply, ExtensionRequest, FindQuietRanges};
use kiva_api::store::{KvReply, KvRequest, LargeTxnStatus, SerializablePrewrite};
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Key, Moment, RangeSet, RegionId, Timestamp};
use kiva_net::Dialer;
use tokio::runtime::Handle;

use crate::consistency_check::ReplicaDigest;
use crate::error::ConnectError;
use crate::grpc::leader::PinnedCluster;
use crate::grpc::scheduler::GrpcScheduler;
use crate::grpc::stores::GrpcStores;
use crate::grpc::{endpoint, within};
use crate::options::Options;
use crate::region_request::Ports;
use crate::rpc::{CallError, Context, Spawn, StoreInfo, StorePort};

impl Ports {
    /// Returns the ports of the product: gRPC over the connections of `dialer`, and tasks on the
    /// current tokio runtime. `addresses` are those of the schedulers.
    ///
    /// Within the process, timers and calls to the scheduler belong to that runtime as well, so
    /// that any executor can poll them.
    pub fn over(
        dialer: Dialer,
        addresses: Vec<String>,
        options: &Options,
    ) -> Result<Self, ConnectError> {
        if addresses.is_empty() {
            return Err(ConnectError::NoAddress);
        }
        for address in &addresses {
            endpoint(&dialer, address)?;
        }
        let runtime = Handle::current();
        let own = dialer.is_local().then(|| runtime.clone());
        let clock: Arc<dyn Clock> =
            Arc::new(TokioClock { started: Instant::now(), runtime: own.clone() });
        let spawn: Arc<dyn Spawn> = Arc::new(TokioSpawner { runtime });
        let cluster = PinnedCluster::default();
        let stores = GrpcStores::new(
            dialer.clone(),
            cluster.clone(),
            options.wire,
            options.connections,
            clock.clone(),
            spawn.clone(),
        );
        let stores: Arc<dyn StorePort> = match own.clone() {
            None => Arc::new(stores),
            Some(runtime) => Arc::new(StoresWithin { runtime, stores }),
        };
        Ok(Self {
            stores,
            scheduler: Arc::new(GrpcScheduler::new(dialer, addresses, cluster, own)),
            clock,
            spawn,
        })
    }
}

/// Store port whose connections and calls belong to one runtime.
struct StoresWithin {
    runtime: Handle,
    stores: GrpcStores,
}

impl StorePort for StoresWithin {
    fn send(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        command: &KvRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        let _entered = self.runtime.enter();
        within(Some(&self.runtime), self.stores.send(store, context, command, timeout))
    }

    fn prewrite_serializable(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: SerializablePrewrite,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        let _entered = self.runtime.enter();
        let reply = self.stores.prewrite_serializable(store, context, request, timeout);
        within(Some(&self.runtime), reply)
    }

    fn send_extension(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: &ExtensionRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<ExtensionReply, CallError>> {
        let _entered = self.runtime.enter();
        within(Some(&self.runtime), self.stores.send_extension(store, context, request, timeout))
    }

    fn scan_changes(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: &ScanChanges,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KeyResult<ChangePage>, CallError>> {
        let _entered = self.runtime.enter();
        within(Some(&self.runtime), self.stores.scan_changes(store, context, request, timeout))
    }

    fn find_quiet_ranges(
        &self,
        store: &Arc<StoreInfo>,
        request: &FindQuietRanges,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RangeSet, CallError>> {
        let _entered = self.runtime.enter();
        within(Some(&self.runtime), self.stores.find_quiet_ranges(store, request, timeout))
    }

    fn import(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        commit_ts: Timestamp,
        pairs: &[(Key, Option<Bytes>)],
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), CallError>> {
        let _entered = self.runtime.enter();
        within(Some(&self.runtime), self.stores.import(store, context, commit_ts, pairs, timeout))
    }

    fn run_backup_task(
        &self,
        store: &Arc<StoreInfo>,
        task: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let _entered = self.runtime.enter();
        within(Some(&self.runtime), self.stores.run_backup_task(store, task, timeout))
    }

    fn raw_snapshot(
        &self,
        store: &Arc<StoreInfo>,
        call: RawSnapshotCall,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RawSnapshotReply, CallError>> {
        let _entered = self.runtime.enter();
        within(Some(&self.runtime), self.stores.raw_snapshot(store, call, timeout))
    }

    fn digest(
        &self,
        store: &Arc<StoreInfo>,
        region: RegionId,
        readable_at_ms: u64,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Option<ReplicaDigest>, CallError>> {
        let _entered = self.runtime.enter();
        within(Some(&self.runtime), self.stores.digest(store, region, readable_at_ms, timeout))
    }

    fn tell(
        &self,
        store: &Arc<StoreInfo>,
        start_ts: Timestamp,
        status: crate::rpc::News,
        timeout: Duration,
    ) -> BoxFuture<'static, ()> {
        self.broadcast_status(store, start_ts, status.into(), timeout)
    }

    fn broadcast_status(
        &self,
        store: &Arc<StoreInfo>,
        start_ts: Timestamp,
        status: LargeTxnStatus,
        timeout: Duration,
    ) -> BoxFuture<'static, ()> {
        let _entered = self.runtime.enter();
        within(Some(&self.runtime), self.stores.broadcast_status(store, start_ts, status, timeout))
    }
}

/// Spawns tasks on the runtime in which the client was created.
struct TokioSpawner {
    runtime: Handle,
}

impl Spawn for TokioSpawner {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.runtime.spawn(task);
    }
}

/// Clock of the system. On Linux the monotonic clock excludes suspended time. That is harmless
/// here, because a client measures no lease.
struct TokioClock {
    started: Instant,
    /// Runtime of the timers; by default that of the caller.
    runtime: Option<Handle>,
}

impl Clock for TokioClock {
    fn now(&self) -> Moment {
        Moment::after_start(self.started.elapsed())
    }

    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        since.unwrap_or_default().as_millis() as u64
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let _entered = self.runtime.as_ref().map(Handle::enter);
        Box::pin(tokio::time::sleep(duration))
    }
}

/// Hasher with a random key, so that no writer can choose two values with the same hash. Its hashes
/// may only be compared for equality: then they do not change a seeded run.
pub(crate) type SecretHasher = std::hash::RandomState;
