//! Simulated connections of the real client to stores and scheduler.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use kiva_api::placement::{OperatorInfo, StoreDetail};
use kiva_api::store::{
    ChangePage, KeyResult, KvReply, KvRequest, LargeTxnStatus, RangeChanges, RawSnapshotCall,
    RawSnapshotReply, ScanChanges, SerializablePrewrite,
};
use kiva_base::clock::{BoxFuture, with_timeout};
use kiva_base::{Clock, ClusterId, RegionId, StoreId, Timestamp};
use kiva_client::rpc::{
    CallError, Context, MemberList, RegionInfo, SchedulerFuture, SchedulerPort, Spawn, StoreInfo,
    StorePort, StoreStatus,
};
use kiva_client::{ApiVersion, Client, Options, Ports};
use kiva_kv::{CommandContext, Dispatch, Executor};

use super::SimCluster;
use super::handle::ClusterHandle;
use super::message::{RequestBody, StoreReply, StoreRequest};
use super::scheduler::accepted;
use crate::sim::calls::{CallId, RpcCalls};
use crate::sim::{Host, LocalClock, SimRng, SimSpawner};
use crate::store_service::{call_error, execute, target};
use crate::workload::manual_large_txn::LargeTxnRequest;

/// Latency to and from the scheduler, each way.
const SCHEDULER_LATENCY: std::ops::Range<Duration> =
    Duration::from_micros(50)..Duration::from_millis(3);

/// Delay of a step of a raw snapshot, so that writes fit between its arrivals at two stores.
const SNAPSHOT_SKEW: std::ops::Range<Duration> = Duration::ZERO..Duration::from_millis(40);

/// Keep-alive of a connection: time without a reply after which a client checks whether its command
/// is still running, and timeout of that check. The product does the same on its connections.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_millis(400), Duration::from_millis(700));

/// Connections of one client.
#[derive(Clone)]
pub(super) struct SimPorts {
    pub(super) host: Host,
    pub(super) calls: RpcCalls<StoreRequest, StoreReply>,
    pub(super) handle: ClusterHandle,
    pub(super) clock: LocalClock,
    pub(super) spawner: SimSpawner,
    pub(super) rng: Arc<Mutex<SimRng>>,
}

impl SimPorts {
    /// Creates the product's client on these connections.
    pub(super) fn connect(self) -> Client {
        let options = Options { seed: self.next_seed(), ..Options::default() };
        let ports = Arc::new(self);
        let clock = Arc::new(ports.clock.clone());
        let ports =
            Ports { stores: ports.clone(), scheduler: ports.clone(), clock, spawn: ports.clone() };
        let connected = Client::with_ports(ports, options).now_or_never();
        connected
            .expect("the connection needs no request to the scheduler")
            .expect("the options are valid")
    }

    fn next_seed(&self) -> u64 {
        self.rng.lock().unwrap_or_else(PoisonError::into_inner).next_u64()
    }

    fn call_scheduler<T: Send + 'static>(
        &self,
        answer: impl FnOnce(&mut SimCluster) -> T + Send + 'static,
    ) -> SchedulerFuture<T> {
        let ports = self.clone();
        let mut rng = SimRng::from_seed(self.next_seed());
        Box::pin(async move {
            ports.clock.sleep(rng.duration(&SCHEDULER_LATENCY)).await;
            let answer = ports.handle.run(|cluster, _| answer(cluster)).await;
            ports.clock.sleep(rng.duration(&SCHEDULER_LATENCY)).await;
            Ok(answer)
        })
    }
}

impl SimPorts {
    /// Sends a request, and returns the reply unless the connection fails.
    fn call_store(
        &self,
        store: &StoreInfo,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreReply, CallError>> {
        let (ports, store) = (self.clone(), Host::Store(store.id));
        let (call, answer) = self.calls.call_with_id(self.host, store, request);
        Box::pin(async move {
            match with_timeout(&ports.clock, timeout, ports.await_reply(store, call, answer)).await
            {
                Some(StoreReply::Refused) => Err(CallError::Unsent("connection refused".into())),
                Some(StoreReply::Unknown) => Err(CallError::Lost("connection lost".into())),
                Some(reply) => Ok(reply),
                None => Err(CallError::Lost("request timed out".into())),
            }
        })
    }

    fn call_command(
        &self,
        store: &StoreInfo,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        let ports = self.clone();
        let store_waits = !request.target.awaits_commit_ts;
        let reply = self.call_store(store, request, timeout);
        Box::pin(async move {
            let reply = match reply.await? {
                StoreReply::ClientCommand(reply) => (*reply)?,
                reply => panic!("unexpected reply to a command: {reply:?}"),
            };
            if store_waits {
                ports.check_commit_wait(&reply).await;
            }
            Ok(reply)
        })
    }

    /// Checks that a store has not acknowledged a commit in the future. The history cannot show
    /// that, because the product's client waits too.
    async fn check_commit_wait(&self, reply: &KvReply) {
        let commit_ts = match reply {
            KvReply::Prewrite(Ok(reply)) => reply.commit_ts(),
            KvReply::Commit(Ok(commit_ts)) => *commit_ts,
            _ => return,
        };
        let newest = self.handle.run(|cluster, _| cluster.tso.newest()).await;
        assert!(commit_ts.prev() <= newest, "a commit at {commit_ts} is acknowledged at {newest}");
    }

    /// Waits for the reply to a command; returns an unknown outcome when the connection breaks.
    async fn await_reply(
        &self,
        store: Host,
        call: CallId,
        answer: impl Future<Output = StoreReply>,
    ) -> StoreReply {
        let mut answer = std::pin::pin!(answer);
        loop {
            if let Some(reply) = with_timeout(&self.clock, KEEP_ALIVE.0, answer.as_mut()).await {
                return reply;
            }
            let (target, body) = (CommandContext::default(), RequestBody::IsRunning(call));
            let ping = self.calls.call(self.host, store, StoreRequest { target, body });
            if !matches!(
                with_timeout(&self.clock, KEEP_ALIVE.1, ping).await,
                Some(StoreReply::Done)
            ) {
                // The reply may have arrived in the meantime.
                let answer = with_timeout(&self.clock, Duration::ZERO, answer).await;
                return answer.unwrap_or(StoreReply::Unknown);
            }
        }
    }
}

impl StorePort for SimPorts {
    fn send(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        command: &KvRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        let body = RequestBody::ClientCommand(Box::new((context.clone(), command.clone())));
        self.call_command(store, StoreRequest { target: target(context), body }, timeout)
    }

    fn prewrite_serializable(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: SerializablePrewrite,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        let body = RequestBody::Serializable(Box::new(request));
        self.call_command(store, StoreRequest { target: target(context), body }, timeout)
    }

    fn scan_changes(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: &ScanChanges,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KeyResult<ChangePage>, CallError>> {
        let mut target = target(context);
        target.rules.resolved_locks.extend(&context.resolved_locks);
        let body = RequestBody::ScanChanges(Box::new(request.clone()));
        let reply = self.call_store(store, StoreRequest { target, body }, timeout);
        Box::pin(async move {
            match reply.await? {
                StoreReply::ScanChanges(reply) => *reply,
                reply => panic!("unexpected reply to a scan of changes: {reply:?}"),
            }
        })
    }

    fn raw_snapshot(
        &self,
        store: &Arc<StoreInfo>,
        call: RawSnapshotCall,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RawSnapshotReply, CallError>> {
        let (target, body) = (CommandContext::default(), RequestBody::RawSnapshot(Box::new(call)));
        let (ports, store) = (self.clone(), store.clone());
        let skew = SimRng::from_seed(self.next_seed()).duration(&SNAPSHOT_SKEW);
        Box::pin(async move {
            ports.clock.sleep(skew).await;
            match ports.call_store(&store, StoreRequest { target, body }, timeout).await? {
                StoreReply::RawSnapshot(reply) => *reply,
                reply => panic!("unexpected reply to a step of a raw snapshot: {reply:?}"),
            }
        })
    }

    fn broadcast_status(
        &self,
        store: &Arc<StoreInfo>,
        start_ts: Timestamp,
        status: LargeTxnStatus,
        _: Duration,
    ) -> BoxFuture<'static, ()> {
        let appears_from = match status {
            LargeTxnStatus::Running(appears_from) | LargeTxnStatus::Committed(appears_from) => {
                Some(appears_from)
            }
            LargeTxnStatus::RolledBack => Some(Timestamp::MAX),
            LargeTxnStatus::Resolved => None,
        };
        let step = Box::new(LargeTxnRequest::BroadcastStatus(start_ts, appears_from));
        let body = RequestBody::LargeTxn(Default::default(), step);
        let request = StoreRequest { target: CommandContext::default(), body };
        drop(self.calls.call(self.host, Host::Store(store.id), request));
        Box::pin(std::future::ready(()))
    }
}

/// Executes a command of the product's client on a store.
pub(super) async fn execute_command(
    executor: &Executor,
    request: &StoreRequest,
) -> Option<StoreReply> {
    if let RequestBody::ScanChanges(scan) = &request.body {
        let mut target = request.target.clone();
        let statuses = executor.concurrency_manager().txn_status_cache();
        statuses.skip_locks(scan.until, &mut target.rules);
        let reply = executor.scan_changes(&target, (**scan).clone()).await;
        return Some(StoreReply::ScanChanges(Box::new(reply.map_err(call_error))));
    }
    if let RequestBody::Serializable(prewrite) = &request.body {
        let reply = prewrite.clone().dispatch(executor, &request.target).await;
        let reply = reply.map(KvReply::Prewrite).map_err(call_error);
        return Some(StoreReply::ClientCommand(Box::new(reply)));
    }
    let RequestBody::ClientCommand(command) = &request.body else { return None };
    let (context, command) = &**command;
    let reply = execute(executor, &request.target, &context.resolved_locks, command.clone()).await;
    Some(StoreReply::ClientCommand(Box::new(reply.map_err(call_error))))
}

impl SchedulerPort for SimPorts {
    fn timestamps(&self, count: u32) -> SchedulerFuture<Timestamp> {
        self.call_scheduler(move |cluster| cluster.tso.draw(cluster.time.now(), count))
    }

    fn region_by_key(&self, key: Bytes) -> SchedulerFuture<Option<RegionInfo>> {
        self.call_scheduler(move |cluster| {
            cluster.directory.all().into_iter().find(|it| it.region.contains(&key))
        })
    }

    fn region_by_id(&self, id: RegionId) -> SchedulerFuture<Option<RegionInfo>> {
        self.call_scheduler(move |cluster| {
            cluster.directory.all().into_iter().find(|it| it.region.id == id)
        })
    }

    fn scan_regions(
        &self,
        start: Bytes,
        end: Bytes,
        limit: u32,
    ) -> SchedulerFuture<Vec<RegionInfo>> {
        let range = kiva_base::KeyRange::new(start, end).expect("start and end are in order");
        self.call_scheduler(move |cluster| {
            let mut found = cluster.directory.all();
            found.retain(|it| it.region.range.overlaps(&range));
            found.sort_by(|a, b| a.region.range.start().cmp(b.region.range.start()));
            found.truncate(limit as usize);
            found
        })
    }

    fn store(&self, id: StoreId) -> SchedulerFuture<Option<StoreInfo>> {
        self.call_scheduler(move |cluster| Some(describe(cluster, id)?.store))
    }

    fn describe_store(&self, id: StoreId) -> SchedulerFuture<Option<StoreDetail>> {
        self.call_scheduler(move |cluster| describe(cluster, id))
    }

    fn api_version(&self) -> SchedulerFuture<ApiVersion> {
        Box::pin(std::future::ready(Ok(ApiVersion::V1)))
    }

    fn stores(&self) -> SchedulerFuture<Vec<StoreInfo>> {
        self.call_scheduler(|cluster| {
            let all = cluster.scheduler.leader.stores().into_iter();
            let all = all.filter_map(|view| Some(describe(cluster, view.store.id)?.store));
            all.filter(|store| store.state != StoreStatus::Tombstone).collect()
        })
    }

    fn members(&self) -> SchedulerFuture<MemberList> {
        let cluster = ClusterId::new(1).expect("not zero");
        self.call_scheduler(move |_| MemberList { cluster, members: Vec::new(), leader: None })
    }

    fn keyspace(&self, _: String) -> SchedulerFuture<u32> {
        self.call_scheduler(|_| 0)
    }

    fn safe_point(&self) -> SchedulerFuture<Timestamp> {
        self.call_scheduler(|cluster| accepted(cluster.scheduler.leader.safe_point()))
    }

    fn advance_safe_point(&self, to: Timestamp) -> SchedulerFuture<Timestamp> {
        self.call_scheduler(move |cluster| accepted(cluster.scheduler.leader.collect_up_to(to)))
    }

    fn range_changes(&self, since: Timestamp) -> SchedulerFuture<Option<RangeChanges>> {
        self.call_scheduler(move |cluster| accepted(cluster.scheduler.leader.range_changes(since)))
    }

    fn global_config(&self, path: String, name: String) -> SchedulerFuture<Option<Bytes>> {
        let key = format!("{path}/{name}").into();
        self.call_scheduler(|it| accepted(it.scheduler.leader.update_tool_record(key, |old| old)))
    }

    fn set_global_config(
        &self,
        path: String,
        name: String,
        value: Option<Bytes>,
    ) -> SchedulerFuture<()> {
        let key = format!("{path}/{name}").into();
        self.call_scheduler(|it| {
            _ = accepted(it.scheduler.leader.update_tool_record(key, |_| value))
        })
    }

    fn operators(&self, _: bool) -> SchedulerFuture<Vec<OperatorInfo>> {
        self.call_scheduler(|_| Vec::new())
    }

    /// Sets a barrier that never expires, so that its owner can rely on it under all faults.
    fn update_gc_barrier(
        &self,
        name: String,
        ts: Timestamp,
        ttl_s: i64,
    ) -> SchedulerFuture<Timestamp> {
        let ttl_s = if ttl_s == 0 { 0 } else { i64::MAX };
        self.call_scheduler(move |cluster| {
            let leader = &cluster.scheduler.leader;
            accepted(leader.update_service_safe_point(name.into(), ttl_s, ts)).0.safe_point
        })
    }
}

fn describe(cluster: &SimCluster, store: StoreId) -> Option<StoreDetail> {
    let found = cluster.scheduler.leader.describe_store(store.get()).ok()?;
    StoreDetail::decode(kiva_scheduler::wire::describe_store_to_wire(&found)).ok()
}

impl Spawn for SimPorts {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.spawner.start("client task", task);
    }
}
