//! Simulated connections of the real client to stores and scheduler.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use kiva_api::placement::{KeyspaceInfo, OperatorInfo, StoreDetail};
use kiva_api::placement::{PermitAnswer, StopTarget};
use kiva_api::store::{
    ChangePage, ExtensionReply, ExtensionRequest, FindQuietRanges, KeyResult, KvReply, KvRequest,
    LargeTxnStatus, RangeChanges, RawSnapshotCall, RawSnapshotReply, ScanChanges,
    SerializablePrewrite,
};
use kiva_base::clock::{BoxFuture, with_timeout};
use kiva_base::{
    Clock, IgnorePoison, Key, KeyError, KeyRange, RangeSet, RegionId, StoreId, Timestamp,
};
use kiva_client::rpc::{
    CallError, Context, MemberList, MetadataChange, MetadataPage, MetadataPart, RegionInfo,
    SchedulerCallError, SchedulerFuture, SchedulerPort, Spawn, StoreInfo, StorePort, StoreStatus,
};
use kiva_client::{ApiVersion, Client, Options, Ports};
use kiva_kv::{CommandContext, Dispatch, Executor};
use kiva_scheduler::limits::SCHEDULER_TIMEOUT;
use kiva_scheduler::{Error as SchedulerError, Keyspace, RegionHeartbeat, Scheduler, wire};

use super::handle::ClusterHandle;
use super::keys;
use super::message::{OpaqueBytes, RequestBody, StoreReply, StoreRequest};
use super::operators::ConcurrentPool;
use super::scheduler::{CLUSTER_ID, SimLeader};
use super::users::SENDER;
use crate::sim::calls::{CallId, RpcCalls};
use crate::sim::{Host, LocalClock, SimRng, SimSpawner};
use crate::store_service::{call_error, execute, execute_extension, target};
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
    /// API version of the cluster.
    pub(super) api: ApiVersion,
    pub(super) calls: RpcCalls<StoreRequest, StoreReply>,
    pub(super) handle: ClusterHandle,
    pub(super) clock: LocalClock,
    pub(super) spawner: SimSpawner,
    pub(super) rng: Arc<Mutex<SimRng>>,
}

impl SimPorts {
    /// Creates the product's client on these connections.
    pub(super) fn connect(self) -> Client {
        let api_version = self.api;
        self.connect_as(api_version)
    }

    /// Like [`Self::connect`], for a client of this API version.
    pub(super) fn connect_as(self, api_version: ApiVersion) -> Client {
        let options = Options { api_version, seed: self.next_seed(), ..Options::default() };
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
        self.rng.lock().ignore_poison().next_u64()
    }

    /// Runs a call on the scheduler's leader, without the delays of a network.
    pub(super) async fn call_leader<F: Future>(
        &self,
        call: impl FnOnce(SimLeader) -> F,
    ) -> F::Output {
        self.handle.run(|cluster, _| cluster.scheduler.current()).await.serve(call).await
    }

    /// Returns the scheduler, if it has a leader. Never returns if the link is cut.
    async fn reach_leader(&self) -> Option<SimLeader> {
        let host = self.host;
        let reached = self.handle.run(move |cluster, _| {
            (!cluster.rpc_net.is_blocked(host, Host::SCHEDULER)).then(|| cluster.serving_leader())
        });
        match reached.await {
            Some(leader) => leader,
            None => std::future::pending().await,
        }
    }

    /// Runs a call on the scheduler, over the network.
    pub(super) fn call_scheduler<
        T: Send + 'static,
        F: Future<Output = Result<T, SchedulerError>> + Send,
    >(
        &self,
        call: impl FnOnce(SimLeader) -> F + Send + 'static,
    ) -> SchedulerFuture<T> {
        let ports = self.clone();
        let mut rng = SimRng::from_seed(self.next_seed());
        Box::pin(async move {
            ports.clock.sleep(rng.duration(&SCHEDULER_LATENCY)).await;
            // The timestamps of a new cluster at the same address say nothing about the old data.
            let is_own = |it: &SimLeader| it.scheduler.cluster_id().get() == CLUSTER_ID;
            let checked = |it| OptionFuture::from(is_own(&it).then(|| call(it)));
            let served = async { Some(ports.reach_leader().await?.serve(checked).await) };
            let answer = with_timeout(&ports.clock, SCHEDULER_TIMEOUT, served).await.flatten();
            let answer =
                answer.ok_or(SchedulerCallError::Unreachable("no leader answers".into()))?;
            ports.clock.sleep(rng.duration(&SCHEDULER_LATENCY)).await;
            let answer = answer.ok_or(SchedulerCallError::Refused("mismatch cluster id".into()))?;
            answer.map_err(|error| match error {
                SchedulerError::Rejected(_) => SchedulerCallError::Refused(error.to_string()),
                SchedulerError::LeadershipLost(_) => {
                    SchedulerCallError::Unreachable(error.to_string())
                }
            })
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
        self.call_host(Host::Store(store.id), request, timeout)
    }

    pub(super) fn call_host(
        &self,
        store: Host,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreReply, CallError>> {
        let ports = self.clone();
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
        let store_waits = !request.target.client.awaits_commit_ts;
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
        let newest = self.handle.run(|cluster, _| cluster.scheduler.newest_ts()).await;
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
            let target = CommandContext::default();
            let body = RequestBody::IsRunning(call);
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

    fn send_extension(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: &ExtensionRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<ExtensionReply, CallError>> {
        let body = RequestBody::Extension(Box::new(request.clone()));
        let reply = self.call_store(store, StoreRequest { target: target(context), body }, timeout);
        Box::pin(async move {
            match reply.await? {
                StoreReply::Extension(reply) => *reply,
                reply => panic!("unexpected reply to an extension: {reply:?}"),
            }
        })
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

    fn find_quiet_ranges(
        &self,
        store: &Arc<StoreInfo>,
        request: &FindQuietRanges,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RangeSet, CallError>> {
        let target = CommandContext::default();
        let body = RequestBody::FindQuietRanges(Box::new(request.clone()));
        let reply = self.call_store(store, StoreRequest { target, body }, timeout);
        Box::pin(async move {
            match reply.await? {
                StoreReply::QuietRanges(reply) => *reply,
                reply => panic!("unexpected reply to a search for quiet ranges: {reply:?}"),
            }
        })
    }

    fn import(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        commit_ts: Timestamp,
        pairs: &[(Key, Option<Bytes>)],
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), CallError>> {
        let body = RequestBody::Import(commit_ts, pairs.to_vec());
        let reply = self.call_store(store, StoreRequest { target: target(context), body }, timeout);
        Box::pin(async move {
            match reply.await? {
                StoreReply::Imported(reply) => *reply,
                reply => panic!("unexpected reply to an import: {reply:?}"),
            }
        })
    }

    fn run_backup_task(
        &self,
        store: &Arc<StoreInfo>,
        task: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let body = RequestBody::BackupTask(OpaqueBytes(task));
        let request = StoreRequest { target: CommandContext::default(), body };
        let reply = self.call_store(store, request, timeout);
        Box::pin(async move {
            match reply.await? {
                StoreReply::BackupTask(outcome) => Ok(outcome.0),
                reply => panic!("unexpected reply to a task: {reply:?}"),
            }
        })
    }

    fn raw_snapshot(
        &self,
        store: &Arc<StoreInfo>,
        call: RawSnapshotCall,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RawSnapshotReply, CallError>> {
        let target = CommandContext::default();
        let body = RequestBody::RawSnapshot(Box::new(call));
        let ports = self.clone();
        let store = store.clone();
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
    if let RequestBody::FindQuietRanges(find) = &request.body {
        let reply = executor.find_quiet_ranges((**find).clone()).await;
        return Some(StoreReply::QuietRanges(Box::new(reply.map_err(call_error))));
    }
    if let RequestBody::Serializable(prewrite) = &request.body {
        let reply = prewrite.clone().dispatch(executor, &request.target).await;
        let reply = reply.map(KvReply::Prewrite).map_err(call_error);
        return Some(StoreReply::ClientCommand(Box::new(reply)));
    }
    if let RequestBody::Extension(extension) = &request.body {
        let reply = execute_extension(executor, &request.target, (**extension).clone()).await;
        return Some(StoreReply::Extension(Box::new(reply.map_err(call_error))));
    }
    let RequestBody::ClientCommand(command) = &request.body else { return None };
    let (context, command) = &**command;
    let reply = execute(executor, &request.target, &context.resolved_locks, command.clone()).await;
    // The client only logs this, and waits for the lock.
    if let Ok(KvReply::ResolveLocks(Err(error @ KeyError::CommitTsExpired { .. }))) = &reply {
        panic!("a lock refuses the commit of its transaction: {error}");
    }
    Some(StoreReply::ClientCommand(Box::new(reply.map_err(call_error))))
}

impl SchedulerPort for SimPorts {
    fn timestamps(&self, count: u32) -> SchedulerFuture<Timestamp> {
        self.call_scheduler(move |it| it.timestamps(count))
    }

    fn region_by_key(&self, key: Bytes) -> SchedulerFuture<Option<RegionInfo>> {
        self.call_scheduler(async move |it| Ok(it.scheduler.region_by_key(&key)?.map(region_info)))
    }

    fn change_permits(
        &self,
        target: StopTarget,
        time: Duration,
        requester: u64,
    ) -> SchedulerFuture<PermitAnswer> {
        let pool = ConcurrentPool(self.clone());
        self.call_scheduler(async move |it| {
            it.view().change_permits(&target, time, requester, &pool).await
        })
    }

    fn region_by_id(&self, id: RegionId) -> SchedulerFuture<Option<RegionInfo>> {
        self.call_scheduler(async move |it| {
            Ok(it.scheduler.region_by_id(id.get())?.map(region_info))
        })
    }

    fn scan_regions(
        &self,
        start: Bytes,
        end: Bytes,
        limit: u32,
    ) -> SchedulerFuture<Vec<RegionInfo>> {
        let range = KeyRange::new(start, end).expect("start and end are in order");
        self.call_scheduler(async move |it| {
            Ok(it.scheduler.regions(&range, limit as usize)?.into_iter().map(region_info).collect())
        })
    }

    fn store(&self, id: StoreId) -> SchedulerFuture<Option<StoreInfo>> {
        self.call_scheduler(async move |it| Ok(describe(&it.scheduler, id).map(|it| it.store)))
    }

    fn describe_store(&self, id: StoreId) -> SchedulerFuture<Option<StoreDetail>> {
        self.call_scheduler(async move |it| Ok(describe(&it.scheduler, id)))
    }

    fn api_version(&self) -> SchedulerFuture<ApiVersion> {
        Box::pin(std::future::ready(Ok(self.api)))
    }

    fn stores(&self) -> SchedulerFuture<Vec<StoreInfo>> {
        self.call_scheduler(async |it| {
            let all = it.scheduler.stores().into_iter();
            let all = all.filter_map(|view| Some(describe(&it.scheduler, view.store.id)?.store));
            Ok(all.filter(|store| store.state != StoreStatus::Tombstone).collect())
        })
    }

    fn members(&self) -> SchedulerFuture<MemberList> {
        self.call_scheduler(async |it| {
            Ok(MemberList { cluster: it.scheduler.cluster_id(), members: Vec::new(), leader: None })
        })
    }

    fn keyspace(&self, name: String) -> SchedulerFuture<u32> {
        // Every cluster has this one, and `connect` cannot wait.
        if name == Options::default().keyspace {
            return Box::pin(std::future::ready(Ok(keys::DEFAULT_KEYSPACE)));
        }
        self.call_scheduler(async move |it| Ok(it.scheduler.keyspace(&name)?.id))
    }

    fn keyspaces(&self) -> SchedulerFuture<Vec<KeyspaceInfo>> {
        self.call_scheduler(async |it| {
            Ok(it.scheduler.keyspaces().iter().map(keyspace_info).collect())
        })
    }

    fn add_keyspace(&self, name: String) -> SchedulerFuture<KeyspaceInfo> {
        self.call_scheduler(async move |it| {
            Ok(keyspace_info(&it.scheduler.create_keyspace(&name).await?))
        })
    }

    fn safe_point(&self) -> SchedulerFuture<Timestamp> {
        self.call_scheduler(async |it| Ok(it.scheduler.safe_point().await?))
    }

    fn advance_safe_point(&self, to: Timestamp) -> SchedulerFuture<Timestamp> {
        self.call_scheduler(async move |it| it.scheduler.collect_up_to(to).await)
    }

    fn range_changes(&self, since: Timestamp) -> SchedulerFuture<Option<RangeChanges>> {
        self.call_scheduler(async move |it| it.scheduler.range_changes(since).await)
    }

    fn export_metadata(
        &self,
        part: MetadataPart,
        _: Bytes,
    ) -> SchedulerFuture<Option<MetadataPage>> {
        self.call_scheduler(async move |it| {
            let settings = it.scheduler.export_settings().into_iter();
            // These members have no keys of etcd.
            let records = settings.filter(|_| part == MetadataPart::Settings);
            let records = records.map(|(key, value)| (key.into(), value.into())).collect();
            Ok(Some(MetadataPage { records, next: Bytes::new(), warnings: Vec::new() }))
        })
    }

    fn plan_metadata(
        &self,
        records: Vec<(Bytes, Bytes)>,
    ) -> SchedulerFuture<Option<Vec<MetadataChange>>> {
        self.call_scheduler(async move |it| {
            for (key, value) in &records {
                it.scheduler.check_import(key, value, SENDER)?;
            }
            Ok(Some(it.scheduler.plan_import(&records, Some(SENDER))))
        })
    }

    fn import_metadata(&self, records: Vec<(Bytes, Bytes)>) -> SchedulerFuture<Vec<String>> {
        let imported = self.call_scheduler(async move |it| {
            Ok(it.scheduler.import_settings(&records, Some(SENDER)).await)
        });
        Box::pin(async {
            imported.await?.map_err(|error| SchedulerCallError::Unreachable(error.to_string()))
        })
    }

    fn global_config(&self, path: String, name: String) -> SchedulerFuture<Option<Bytes>> {
        let key = format!("{path}/{name}").into();
        self.call_scheduler(async move |it| it.scheduler.update_tool_record(key, |old| old).await)
    }

    fn set_global_config(
        &self,
        path: String,
        name: String,
        value: Option<Bytes>,
    ) -> SchedulerFuture<()> {
        let key = format!("{path}/{name}").into();
        self.call_scheduler(async move |it| {
            it.scheduler.update_tool_record(key, |_| value).await.map(drop)
        })
    }

    fn operators(&self, _: bool) -> SchedulerFuture<Vec<OperatorInfo>> {
        self.call_scheduler(async |_| Ok(Vec::new()))
    }

    /// Sets a barrier that never expires, so that its owner can rely on it under all faults.
    fn update_gc_barrier(
        &self,
        name: String,
        ts: Timestamp,
        ttl_s: i64,
    ) -> SchedulerFuture<Timestamp> {
        let ttl_s = if ttl_s == 0 { 0 } else { i64::MAX };
        self.call_scheduler(async move |it| {
            Ok(it.scheduler.update_service_safe_point(name.into(), ttl_s, ts).await?.0.safe_point)
        })
    }
}

fn region_info(report: Arc<RegionHeartbeat>) -> RegionInfo {
    RegionInfo { region: report.region.clone(), leader: report.leader }
}

fn keyspace_info(keyspace: &Keyspace) -> KeyspaceInfo {
    KeyspaceInfo::decode(wire::keyspace_to_wire(keyspace))
}

fn describe(scheduler: &Scheduler, store: StoreId) -> Option<StoreDetail> {
    let found = scheduler.describe_store(store.get()).ok()?;
    StoreDetail::decode(wire::describe_store_to_wire(&found)).ok()
}

impl Spawn for SimPorts {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.spawner.start("client task", task);
    }
}
