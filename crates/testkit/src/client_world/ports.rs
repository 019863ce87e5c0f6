//! Ports of a client. They must be `Send`, which the stores are not, so they only queue calls.

use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use kiva_api::store::{
    ChangePage, ExtensionReply, ExtensionRequest, KeyResult, KvReply, KvRequest, LargeTxnStatus,
    RangeChanges, ScanChanges, SerializablePrewrite,
};
use kiva_base::clock::BoxFuture;
use kiva_base::{ClusterId, KeyRange, RegionId, StoreId, Timestamp};
use kiva_client::rpc::{
    CallError, Context, MemberList, RegionInfo, SchedulerCallError, SchedulerFuture, SchedulerPort,
    Spawn, StoreInfo, StorePort, StoreStatus,
};

use super::World;
use super::calls::{StoreCall, StoreCommand};
use crate::sim::SimSpawner;

/// Round trip of a request for timestamps. Callers that come meanwhile share the next one.
const TIMESTAMP_LATENCY: Duration = Duration::from_millis(1);
/// Names of the keyspaces, by id.
const KEYSPACES: [&str; 2] = ["DEFAULT", "other"];

/// Call that waits to be served.
pub(super) type Call = Box<dyn FnOnce(&World) + Send>;

/// Connections of one client.
pub(super) struct WorldPorts {
    pub(super) caller: mpsc::Sender<Call>,
    pub(super) spawner: SimSpawner,
    /// Calls to stores until the client crashes.
    pub(super) calls_left: AtomicU64,
}

/// Time that a call takes.
#[derive(Clone, Copy)]
enum Latency {
    None,
    Fixed(Duration),
    /// The one that the test has set.
    Network,
}

impl WorldPorts {
    /// Returns the answer to a call, which leaves when the future is first polled.
    fn call<T: Send + 'static>(
        &self,
        latency: Latency,
        serve: impl FnOnce(&World, oneshot::Sender<T>) + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let caller = self.caller.clone();
        Box::pin(async move {
            let travel = ask(&caller, move |world, sender| {
                let delay = match latency {
                    Latency::None => Duration::ZERO,
                    Latency::Fixed(delay) => delay,
                    Latency::Network => world.state().latency,
                };
                let _ = sender.send(world.sleep(delay));
            });
            travel.await.await;
            ask(&caller, serve).await
        })
    }

    fn call_store<C: StoreCommand>(
        &self,
        store: &StoreInfo,
        context: &Context,
        command: C,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<C::Reply, CallError>> {
        assert!(!timeout.is_zero(), "a call without time");
        let count = |left: u64| left.checked_sub(1);
        if self.calls_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count).is_err() {
            return Box::pin(pending());
        }
        let call = StoreCall { store: store.id, context: context.clone(), command, timeout };
        self.call(Latency::Network, |world, sender| world.serve(call, sender))
    }

    fn call_scheduler<T: Send + 'static>(
        &self,
        latency: Latency,
        answer: impl FnOnce(&World) -> T + Send + 'static,
    ) -> SchedulerFuture<T> {
        self.call(latency, |world, sender| {
            let answer = if world.state().scheduler_down {
                Err(SchedulerCallError::Unreachable("connection refused".into()))
            } else {
                Ok(answer(world))
            };
            // The caller may have given up.
            let _ = sender.send(answer);
        })
    }
}

/// Queues a call, and waits for its answer.
async fn ask<T: Send + 'static>(
    caller: &mpsc::Sender<Call>,
    serve: impl FnOnce(&World, oneshot::Sender<T>) + Send + 'static,
) -> T {
    let (sender, answer) = oneshot::channel();
    caller.send(Box::new(|world| serve(world, sender))).expect("the world outlives its clients");
    answer.await.expect("every call is answered")
}

impl World {
    fn scheduler_view(&self) -> impl Iterator<Item = RegionInfo> + use<> {
        let outdated = self.state().scheduler_regions.clone();
        outdated.unwrap_or_else(|| self.regions()).into_iter()
    }
}

impl StorePort for WorldPorts {
    fn send(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        command: &KvRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        self.call_store(store, context, command.clone(), timeout)
    }

    fn send_extension(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: &ExtensionRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<ExtensionReply, CallError>> {
        self.call_store(store, context, request.clone(), timeout)
    }

    fn scan_changes(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: &ScanChanges,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KeyResult<ChangePage>, CallError>> {
        self.call_store(store, context, request.clone(), timeout)
    }

    /// Leaves the validation to the client, like stores of other vendors.
    fn prewrite_serializable(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: SerializablePrewrite,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        let reads = request.reads.clone();
        let record = |world: &World| world.state().offered_reads.push(reads);
        self.caller.send(Box::new(record)).expect("the world outlives its clients");
        self.send(store, context, &KvRequest::Prewrite(request.into_two_phases()), timeout)
    }

    /// Only adds to the trace, so that readers have to find out the status themselves.
    fn broadcast_status(
        &self,
        store: &Arc<StoreInfo>,
        _: Timestamp,
        status: LargeTxnStatus,
        _: Duration,
    ) -> BoxFuture<'static, ()> {
        let status = match status {
            LargeTxnStatus::Running(_) => "running",
            LargeTxnStatus::Committed(_) => "committed",
            LargeTxnStatus::RolledBack => "rolled back",
            LargeTxnStatus::Resolved => "resolved",
        };
        let line = format!("s{} status: {status}", store.id);
        let record = |world: &World| world.state().trace.push(line);
        self.caller.send(Box::new(record)).expect("the world outlives its clients");
        Box::pin(std::future::ready(()))
    }
}

impl SchedulerPort for WorldPorts {
    fn timestamps(&self, count: u32) -> SchedulerFuture<Timestamp> {
        self.call_scheduler(Latency::Fixed(TIMESTAMP_LATENCY), move |world| {
            let mut state = world.state();
            state.trace.push(format!("tso {count}"));
            let drawn = world.oracle.draw(count);
            state.next_ts.take().map_or(drawn, Timestamp)
        })
    }

    fn region_by_key(&self, key: Bytes) -> SchedulerFuture<Option<RegionInfo>> {
        self.call_scheduler(Latency::Network, move |world| {
            world.state().trace.push("region?".into());
            world.scheduler_view().find(|info| info.region.contains(&key))
        })
    }

    fn region_by_id(&self, id: RegionId) -> SchedulerFuture<Option<RegionInfo>> {
        self.call_scheduler(Latency::None, move |world| {
            world.scheduler_view().find(|info| info.region.id == id)
        })
    }

    fn scan_regions(
        &self,
        start: Bytes,
        end: Bytes,
        limit: u32,
    ) -> SchedulerFuture<Vec<RegionInfo>> {
        let range = KeyRange::new(start, end).expect("start and end are in order");
        self.call_scheduler(Latency::None, move |world| {
            let found = world.scheduler_view().filter(|info| info.region.range.overlaps(&range));
            found.take(limit as usize).collect()
        })
    }

    fn store(&self, id: StoreId) -> SchedulerFuture<Option<StoreInfo>> {
        self.call_scheduler(Latency::None, move |_| {
            Some(StoreInfo {
                id,
                address: format!("store-{id}"),
                state: StoreStatus::Up,
                version: String::new(),
                status_address: String::new(),
                labels: vec![(kiva_base::ZONE_LABEL.to_owned(), format!("zone-{id}"))],
            })
        })
    }

    fn stores(&self) -> SchedulerFuture<Vec<StoreInfo>> {
        self.call_scheduler(Latency::None, |_| vec![])
    }

    fn members(&self) -> SchedulerFuture<MemberList> {
        let cluster = ClusterId::new(1).expect("not zero");
        self.call_scheduler(Latency::None, move |_| MemberList {
            cluster,
            members: vec![],
            leader: None,
        })
    }

    fn keyspace(&self, name: String) -> SchedulerFuture<u32> {
        let id = KEYSPACES.iter().position(|known| *known == name).expect("a known keyspace");
        self.call_scheduler(Latency::None, move |_| id as u32)
    }

    fn safe_point(&self) -> SchedulerFuture<Timestamp> {
        self.call_scheduler(Latency::None, |world| world.state().safe_point)
    }

    fn range_changes(&self, since: Timestamp) -> SchedulerFuture<Option<RangeChanges>> {
        self.call_scheduler(Latency::None, move |world| {
            let state = world.state();
            let changes = state.journal.iter().filter(|it| it.end_ts >= since).cloned().collect();
            Some(RangeChanges { changes, safe_point: state.safe_point })
        })
    }

    fn update_gc_barrier(
        &self,
        name: String,
        ts: Timestamp,
        ttl_s: i64,
    ) -> SchedulerFuture<Timestamp> {
        self.call_scheduler(Latency::None, move |world| {
            let mut state = world.state();
            if ttl_s == 0 {
                state.barriers.remove(&name);
            } else if ts >= state.safe_point {
                state.barriers.insert(name, world.elapsed() + Duration::from_secs(ttl_s as u64));
            }
            state.safe_point
        })
    }

    fn advance_safe_point(&self, to: Timestamp) -> SchedulerFuture<Timestamp> {
        self.call_scheduler(Latency::None, move |_| to)
    }
}

impl Spawn for WorldPorts {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.spawner.start("client task", task);
    }
}
