//! Simulated cluster: executor, clock, scheduler, and stores that check regions like real ones and
//! execute transactions by the rules of `kiva_txn`.
//!
//! Every executed call adds a line to the trace. Injected faults affect the next call of a given
//! name.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::{Future, pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context as TaskContext, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{
    BatchGet, BufferBatchGet, CheckSecondaries, CheckStatus, Commit, CommitMode, Get, Heartbeat,
    KvReply, KvRequest, LargeTxnStatus, PessimisticRollback, PutPair, RawBatchDelete, RawBatchGet,
    RawBatchPut, RawChecksum, RawCompareAndSwap, RawDelete, RawDeleteRange, RawGet, RawGetTtl,
    RawPair, RawPut, RawScan, ResolveLocks, Rollback, Scan, ScanLock, SerializablePrewrite,
    SwapReply,
};
use kiva_base::clock::BoxFuture;
use kiva_base::{
    Clock, ClusterId, Epoch, Key, KeyRange, Moment, Order, Peer, RegionError, RegionId, StoreId,
    Timestamp, fixtures,
};
use kiva_client::rpc::{
    CallError, Context, MemberList, RegionInfo, SchedulerCallError, SchedulerFuture, SchedulerPort,
    Spawn, StoreInfo, StorePort, StoreStatus,
};
use kiva_client::{Checksum, Client, CommitError, CommitModes, KvPair, Options, Ports, ReadFrom};

use crate::data::Data;

/// Handle to the simulated cluster. Clones share it.
#[derive(Clone)]
pub(crate) struct World {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(crate) struct State {
    now: Duration,
    timers: BTreeMap<(Duration, u64), Waker>,
    next_timer: u64,
    tasks: BTreeMap<u64, BoxFuture<'static, ()>>,
    next_task: u64,
    ready: Arc<Mutex<VecDeque<u64>>>,

    pub(crate) regions: Vec<RegionInfo>,
    /// Outdated regions known to the scheduler, if it is behind the stores.
    pub(crate) scheduler_regions: Option<Vec<RegionInfo>>,
    pub(crate) down: BTreeSet<u64>,
    pub(crate) faults: VecDeque<(&'static str, Fault)>,
    pub(crate) trace: Vec<String>,
    last_ts: u64,
    /// Overrides the next timestamp.
    pub(crate) next_ts: Option<u64>,
    pub(crate) scheduler_down: bool,
    /// Round trip of a call to a store, and of the lookup of a region.
    pub(crate) latency: Duration,
    pub(crate) safe_point: Timestamp,
    /// Expiry of each GC barrier.
    pub(crate) barriers: BTreeMap<String, Duration>,
    pub(crate) raw: BTreeMap<Bytes, Bytes>,
    /// Reads that a store was asked to validate, by request. It leaves them to the client.
    pub(crate) offered_reads: Vec<Vec<KeyRange>>,
    data: Data,
}

/// Fault name for calls to followers.
pub(crate) const FOLLOWER: &str = "follower";

/// Fault of a call.
pub(crate) enum Fault {
    /// Refused, not executed.
    Refuse(RegionError),
    /// Not executed, without an answer.
    LoseBefore,
    /// Executed, without an answer.
    LoseAfter,
    /// Not sent.
    Unsent,
    /// Answered by this reply, not executed.
    Answer(KvReply),
    /// Executed after a change of the cluster.
    First(Box<dyn FnOnce(&mut State) + Send>),
}

struct TaskWaker {
    id: u64,
    ready: Arc<Mutex<VecDeque<u64>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.ready.lock().unwrap().push_back(self.id);
    }
}

/// Task id of the test itself.
const MAIN: u64 = u64::MAX;

impl World {
    /// Creates regions split at these boundaries. Region `i`, from 1, has its leader on store `i`.
    pub(crate) fn with_boundaries(boundaries: &[Bytes]) -> Self {
        let mut bounds = vec![Bytes::new()];
        bounds.extend_from_slice(boundaries);
        bounds.push(Bytes::new());
        let count = boundaries.len() as u64 + 1;
        let mut state = State::default();
        for (i, pair) in bounds.windows(2).enumerate() {
            let id = i as u64 + 1;
            let peers: Vec<Peer> = (1..=count).map(|store| peer(id * 100 + store, store)).collect();
            let leader = peers[i];
            state.regions.push(RegionInfo {
                region: fixtures::region(id, pair[0].clone(), pair[1].clone(), Epoch::FIRST, peers),
                leader: Some(leader),
            });
        }
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Creates regions split at raw keys.
    pub(crate) fn raw(boundaries: &[&'static str]) -> Self {
        let boundaries: Vec<Bytes> = boundaries.iter().map(|&boundary| boundary.into()).collect();
        Self::with_boundaries(&boundaries)
    }

    /// Creates regions split at transactional keys.
    pub(crate) fn txn(boundaries: &[&'static str]) -> Self {
        let boundaries: Vec<Bytes> =
            boundaries.iter().map(|&boundary| Key::from(boundary).encode().0).collect();
        Self::with_boundaries(&boundaries)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Returns a client that uses two-phase commit.
    pub(crate) fn client(&self) -> Client {
        self.client_with(Self::two_phases())
    }

    /// Returns a client that uses async commit and 1PC.
    pub(crate) fn fast_client(&self) -> Client {
        self.client_with(Options::default())
    }

    fn two_phases() -> Options {
        Options { commit_modes: CommitModes::TWO_PHASES, ..Options::default() }
    }

    pub(crate) fn client_with(&self, options: Options) -> Client {
        self.connect(options, u64::MAX)
    }

    /// Returns a client that crashes after this many calls to stores.
    pub(crate) fn crashing_client(&self, calls: u64) -> Client {
        self.connect(Self::two_phases(), calls)
    }

    /// Returns such a client that uses async commit and 1PC.
    pub(crate) fn fast_crashing_client(&self, calls: u64) -> Client {
        self.connect(Options::default(), calls)
    }

    fn connect(&self, options: Options, calls: u64) -> Client {
        let ports = Ports {
            stores: Arc::new(Network { world: self.clone(), left: Mutex::new(calls) }),
            scheduler: Arc::new(self.clone()),
            clock: Arc::new(self.clone()),
            spawn: Arc::new(self.clone()),
        };
        self.run(Client::with_ports(ports, options)).unwrap()
    }

    /// Runs a future and all spawned tasks until the future is ready.
    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.try_run(future).expect("deadlock: no task is ready and no timer is set")
    }

    /// Runs a future as well; `None` if all tasks are blocked.
    pub(crate) fn try_run<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        let ready = self.state().ready.clone();
        let waker = Waker::from(Arc::new(TaskWaker { id: MAIN, ready: ready.clone() }));
        ready.lock().unwrap().push_back(MAIN);
        loop {
            let next = ready.lock().unwrap().pop_front();
            match next {
                Some(MAIN) => {
                    let mut cx = TaskContext::from_waker(&waker);
                    if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
                        return Some(output);
                    }
                }
                Some(id) => self.poll_task(id),
                None if self.fire_next_timer() => {}
                None => return None,
            }
        }
    }

    /// Runs the spawned tasks until they are idle, without advancing time.
    pub(crate) fn run_ready_tasks(&self) {
        let ready = self.state().ready.clone();
        loop {
            let next = ready.lock().unwrap().pop_front();
            match next {
                Some(MAIN) => {}
                Some(id) => self.poll_task(id),
                None => return,
            }
        }
    }

    /// Drops all spawned tasks, as after a crash of their process.
    pub(crate) fn drop_tasks(&self) {
        let tasks = std::mem::take(&mut self.state().tasks);
        drop(tasks);
    }

    fn poll_task(&self, id: u64) {
        let Some(mut task) = self.state().tasks.remove(&id) else {
            return;
        };
        let ready = self.state().ready.clone();
        let waker = Waker::from(Arc::new(TaskWaker { id, ready }));
        let mut cx = TaskContext::from_waker(&waker);
        if task.as_mut().poll(&mut cx).is_pending() {
            self.state().tasks.insert(id, task);
        }
    }

    /// Advances time to the next timer.
    fn fire_next_timer(&self) -> bool {
        let mut state = self.state();
        let Some(((at, _), waker)) = state.timers.pop_first() else {
            return false;
        };
        state.now = state.now.max(at);
        drop(state);
        waker.wake();
        true
    }

    /// Advances time.
    pub(crate) fn advance_clock(&self, duration: Duration) {
        self.state().now += duration;
    }

    async fn await_latency(&self) {
        let latency = self.state().latency;
        if !latency.is_zero() {
            self.sleep(latency).await;
        }
    }

    /// Returns the elapsed time.
    pub(crate) fn elapsed(&self) -> Duration {
        self.state().now
    }

    pub(crate) fn fault(&self, name: &'static str, fault: Fault) {
        self.state().faults.push_back((name, fault));
    }

    /// Returns and clears the trace.
    pub(crate) fn trace(&self) -> Vec<String> {
        std::mem::take(&mut self.state().trace)
    }

    /// Returns and clears the trace, without the lookups of regions.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.trace().into_iter().filter(|line| line != "region?").collect()
    }

    /// Returns at most `limit` of the pairs that a later client sees.
    pub(crate) fn pairs(&self, limit: usize) -> Vec<KvPair> {
        let client = self.client();
        self.run(async {
            let snapshot = client.snapshot(client.timestamp().await.unwrap());
            snapshot.scan(KeyRange::ALL, limit).await.unwrap()
        })
    }

    /// Returns the keys of all locks.
    pub(crate) fn locks(&self) -> Vec<String> {
        let locks = self.state().data.locks();
        locks.iter().map(|lock| lock.key.escaped()).collect()
    }
}

impl World {
    /// Removes a lock, as if its prewrite had been lost.
    pub(crate) fn drop_lock(&self, key: &'static str) {
        self.state().data.drop_lock(&key.into());
    }

    /// Rolls a transaction back on one key.
    pub(crate) fn roll_back(&self, key: &'static str, start_ts: Timestamp) {
        self.state().data.roll_back(key.into(), start_ts);
    }
}

pub(crate) fn peer(id: u64, store: u64) -> Peer {
    fixtures::voter(id, store)
}

impl State {
    pub(crate) fn region(&mut self, id: u64) -> &mut RegionInfo {
        self.regions.iter_mut().find(|info| info.region.id.get() == id).unwrap()
    }

    /// Changes the leader of a region.
    pub(crate) fn set_leader(&mut self, region: u64, store: u64) {
        let info = self.region(region);
        info.leader = info.region.peer_on(StoreId::new(store).unwrap());
    }

    /// Splits a region; the left part keeps the id.
    pub(crate) fn split(&mut self, id: u64, new: u64, at: impl Into<Bytes>) {
        let at = at.into();
        let info = self.region(id);
        info.region.epoch.version += 1;
        let mut right = info.clone();
        let (start, end) = (info.region.range.start().clone(), info.region.range.end().clone());
        info.region.range = KeyRange::new(start, at.clone()).unwrap();
        right.region.id = RegionId::new(new).unwrap();
        right.region.range = KeyRange::new(at, end).unwrap();
        self.regions.push(right);
        self.regions.sort_by(|a, b| a.region.range.start().cmp(b.region.range.start()));
    }

    fn scheduler_view(&self) -> &[RegionInfo] {
        self.scheduler_regions.as_deref().unwrap_or(&self.regions)
    }

    /// Checks a request like a store, in the order of the protocol.
    fn check(&self, store: &StoreInfo, context: &Context) -> Result<(), RegionError> {
        let Some(info) = self.regions.iter().find(|info| info.region.id == context.region) else {
            return Err(RegionError::RegionNotFound { region: context.region.get() });
        };
        let is_leader = info.leader.map(|leader| leader.store) == Some(store.id);
        if !is_leader && context.read_from == ReadFrom::Leader {
            return Err(RegionError::NotLeader { region: info.region.id, leader: info.leader });
        }
        if info.region.epoch.version != context.epoch.version {
            let regions_on_store = self.regions.iter().filter(|other| other.leader == info.leader);
            return Err(RegionError::EpochNotMatch {
                current: regions_on_store.map(|info| info.region.clone()).collect(),
            });
        }
        Ok(())
    }

    fn execute(&mut self, context: &Context, command: &KvRequest) -> KvReply {
        let range = self.region(context.region.get()).region.range.clone();
        if command.name().starts_with("Raw") {
            self.execute_raw(&range, command)
        } else {
            self.data.execute(&range, context, command.clone())
        }
    }

    fn execute_raw(&mut self, region: &KeyRange, command: &KvRequest) -> KvReply {
        match command {
            KvRequest::RawGet(RawGet { key, .. }) => {
                KvReply::RawGet(Ok(self.raw.get(&key.0).cloned()))
            }
            KvRequest::RawBatchGet(RawBatchGet { keys, .. }) => {
                let found = keys
                    .iter()
                    .filter_map(|key| Some((key.clone(), self.raw.get(&key.0)?.clone())));
                KvReply::RawBatchGet(Ok(found.collect()))
            }
            KvRequest::RawGetTtl(RawGetTtl { key, .. }) => {
                KvReply::RawGetTtl(Ok(self.raw.contains_key(&key.0).then_some(0)))
            }
            KvRequest::RawPut(RawPut { pair: PutPair { key, value, .. }, .. }) => {
                self.raw.insert(key.0.clone(), value.clone());
                KvReply::RawWritten(Ok(()))
            }
            KvRequest::RawBatchPut(RawBatchPut { pairs, .. }) => {
                self.raw.extend(pairs.iter().map(|pair| (pair.key.0.clone(), pair.value.clone())));
                KvReply::RawWritten(Ok(()))
            }
            KvRequest::RawDelete(RawDelete { key, .. }) => {
                self.raw.remove(&key.0);
                KvReply::RawWritten(Ok(()))
            }
            KvRequest::RawBatchDelete(RawBatchDelete { keys, .. }) => {
                keys.iter().for_each(|key| drop(self.raw.remove(&key.0)));
                KvReply::RawWritten(Ok(()))
            }
            KvRequest::RawDeleteRange(RawDeleteRange { start, end, .. }) => {
                let requested = KeyRange::new(start.0.clone(), end.0.clone()).unwrap();
                self.raw.retain(|key, _| !requested.contains(key));
                KvReply::RawWritten(Ok(()))
            }
            KvRequest::RawScan(scan) => KvReply::RawScan(Ok(self.raw_scan(region, scan))),
            KvRequest::RawCompareAndSwap(RawCompareAndSwap {
                key,
                expected: previous,
                value: Some(value),
                ..
            }) => {
                let found = self.raw.get(&key.0).cloned();
                let swapped = found == *previous;
                if swapped {
                    self.raw.insert(key.0.clone(), value.clone());
                }
                KvReply::RawCompareAndSwap(Ok(SwapReply { succeeded: swapped, previous: found }))
            }
            KvRequest::RawChecksum(RawChecksum { ranges, .. }) => {
                let (start, end) = &ranges[0];
                let requested = KeyRange::new(start.0.clone(), end.0.clone()).unwrap();
                let mut sum = Checksum::default();
                for (key, value) in self.raw.iter().filter(|(key, _)| requested.contains(key)) {
                    sum.crc64_xor ^= u64::from(key[0]);
                    sum.pairs += 1;
                    sum.bytes += (key.len() + value.len()) as u64;
                }
                KvReply::RawChecksum(Ok(sum))
            }
            other => panic!("{} is not served here", other.name()),
        }
    }

    fn raw_scan(&self, region: &KeyRange, scan: &RawScan) -> Vec<RawPair> {
        let (lower, upper) = scan.order.orient(&scan.start, &scan.end);
        let requested = KeyRange::new(lower.0.clone(), upper.0.clone()).unwrap();
        let range = requested.intersect(region);
        let pairs = self.raw.iter().filter(|(key, _)| range.contains(key));
        let pairs = pairs.map(|(key, value)| (Key(key.clone()), value.clone()));
        let limit = scan.limit;
        match scan.order {
            Order::Forward => pairs.take(limit).collect(),
            Order::Reverse => pairs.rev().take(limit).collect(),
        }
    }
}

/// Connection of a client to the stores.
struct Network {
    world: World,
    left: Mutex<u64>,
}

impl StorePort for Network {
    fn send(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        command: &KvRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        assert!(!timeout.is_zero(), "a call without time");
        let mut left = self.left.lock().unwrap();
        if *left == 0 {
            return Box::pin(pending());
        }
        *left -= 1;
        let (store, context, command) = (store.clone(), context.clone(), command.clone());
        let world = self.world.clone();
        Box::pin(async move {
            // Network latency: other tasks run first.
            let mut is_waiting = false;
            poll_fn(|cx| {
                if is_waiting {
                    return Poll::Ready(());
                }
                is_waiting = true;
                cx.waker().wake_by_ref();
                Poll::Pending
            })
            .await;
            world.await_latency().await;
            world.state().serve(&store, &context, &command)
        })
    }

    fn prewrite_serializable(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        request: SerializablePrewrite,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<KvReply, CallError>> {
        self.world.state().offered_reads.push(request.reads.clone());
        self.send(store, context, &KvRequest::Prewrite(request.into_two_phases()), timeout)
    }

    fn broadcast_status(
        &self,
        store: &Arc<StoreInfo>,
        _: Timestamp,
        status: LargeTxnStatus,
        _: Duration,
    ) -> BoxFuture<'static, ()> {
        let (world, store) = (self.world.clone(), store.id);
        let status = match status {
            LargeTxnStatus::Running(_) => "running",
            LargeTxnStatus::Committed(_) => "committed",
            LargeTxnStatus::RolledBack => "rolled back",
            LargeTxnStatus::Resolved => "resolved",
        };
        Box::pin(async move { world.state().trace.push(format!("s{store} status: {status}")) })
    }
}

impl State {
    fn serve(
        &mut self,
        store: &StoreInfo,
        context: &Context,
        command: &KvRequest,
    ) -> Result<KvReply, CallError> {
        let name = command.name();
        let line = format!("s{} {}{}", store.id, line(context, command), read_mode(context));
        if self.down.contains(&store.id.get()) {
            self.trace.push(format!("{line}: unreachable"));
            return Err(CallError::Unsent("connection refused".into()));
        }
        let leader = self.region(context.region.get()).leader;
        let is_follower = leader.is_some_and(|leader| leader.store != store.id);
        let fault = match self.faults.front() {
            Some((of, _)) if *of == name || is_follower && *of == FOLLOWER => {
                self.faults.pop_front().map(|(_, fault)| fault)
            }
            _ => None,
        };
        let is_lost = matches!(fault, Some(Fault::LoseAfter));
        match fault {
            Some(Fault::Refuse(error)) => {
                self.trace.push(format!("{line}: refused"));
                return Err(CallError::Region(error));
            }
            Some(Fault::LoseBefore) => {
                self.trace.push(format!("{line}: lost"));
                return Err(CallError::Lost("connection reset".into()));
            }
            Some(Fault::Unsent) => {
                self.trace.push(format!("{line}: unreachable"));
                return Err(CallError::Unsent("connection refused".into()));
            }
            Some(Fault::Answer(reply)) => {
                self.trace.push(format!("{line}: answered"));
                return Ok(reply);
            }
            Some(Fault::First(change)) => change(self),
            Some(Fault::LoseAfter) | None => {}
        }
        if let Err(error) = self.check(store, context) {
            let kind = match error {
                RegionError::NotLeader { .. } => "not leader",
                RegionError::EpochNotMatch { .. } => "epoch",
                _ => "refused",
            };
            self.trace.push(format!("{line}: {kind}"));
            return Err(error.into());
        }
        let reply = self.execute(context, command);
        if is_lost {
            self.trace.push(format!("{line}: answer lost"));
            return Err(CallError::Lost("connection reset".into()));
        }
        self.trace.push(line);
        Ok(reply)
    }
}

/// Suffix of the trace line for follower reads and stale reads.
fn read_mode(context: &Context) -> &'static str {
    match context.read_from {
        ReadFrom::Leader => "",
        ReadFrom::AnyReplica => " any replica",
        ReadFrom::StaleReplica => " stale read",
    }
}

/// Trace line of a command: name, region, keys.
fn line(context: &Context, command: &KvRequest) -> String {
    let one = Key::escaped;
    let join = |keys: &[Key]| keys.iter().map(one).collect::<Vec<_>>().join(" ");
    let range = |start: &Key, end: &Key| format!("{}..{}", one(start), one(end));
    let target = match command {
        KvRequest::RawGet(RawGet { key, .. })
        | KvRequest::RawGetTtl(RawGetTtl { key, .. })
        | KvRequest::RawPut(RawPut { pair: PutPair { key, .. }, .. })
        | KvRequest::RawDelete(RawDelete { key, .. })
        | KvRequest::RawCompareAndSwap(RawCompareAndSwap { key, .. })
        | KvRequest::Get(Get { key, .. }) => one(key),
        KvRequest::RawBatchGet(RawBatchGet { keys, .. })
        | KvRequest::RawBatchDelete(RawBatchDelete { keys, .. })
        | KvRequest::BatchGet(BatchGet { keys, .. })
        | KvRequest::Commit(Commit { keys, .. })
        | KvRequest::Rollback(Rollback { keys, .. })
        | KvRequest::PessimisticRollback(PessimisticRollback { keys, .. })
        | KvRequest::CheckSecondaries(CheckSecondaries { keys, .. })
        | KvRequest::BufferBatchGet(BufferBatchGet { keys, .. })
        | KvRequest::ResolveLocks(ResolveLocks { keys, .. }) => join(keys),
        KvRequest::RawBatchPut(RawBatchPut { pairs, .. }) => {
            join(&pairs.iter().map(|pair| pair.key.clone()).collect::<Vec<_>>())
        }
        KvRequest::PessimisticLock(lock) => {
            let keys: Vec<Key> = lock.keys.iter().map(|(key, _)| key.clone()).collect();
            format!("{} primary={}", join(&keys), one(&lock.primary))
        }
        KvRequest::Prewrite(prewrite) => {
            let keys: Vec<Key> = prewrite.mutations.iter().map(|m| m.key.clone()).collect();
            let mode = match prewrite.mode {
                CommitMode::TwoPhases => "",
                CommitMode::Async { .. } => " async",
                CommitMode::OnePhase => " one phase",
                CommitMode::Large { generation } => &format!(" part {generation}"),
            };
            format!("{} primary={}{mode}", join(&keys), one(&prewrite.primary))
        }
        KvRequest::RawScan(scan) => {
            let (lower, upper) = scan.order.orient(&scan.start, &scan.end);
            range(lower, upper)
        }
        KvRequest::RawChecksum(sum) => range(&sum.ranges[0].0, &sum.ranges[0].1),
        KvRequest::RawDeleteRange(RawDeleteRange { start, end, .. })
        | KvRequest::Scan(Scan { start, end, .. })
        | KvRequest::ScanLock(ScanLock { start, end, .. }) => range(start, end),
        KvRequest::CheckStatus(CheckStatus { primary, .. })
        | KvRequest::Heartbeat(Heartbeat { primary, .. }) => one(primary),
    };
    format!("{} r{} {target}", command.name(), context.region).trim_end().to_string()
}

impl World {
    fn answer<T: Send + 'static>(
        &self,
        answer: impl FnOnce(&mut State) -> T + Send + 'static,
    ) -> SchedulerFuture<T> {
        let world = self.clone();
        Box::pin(async move {
            let mut state = world.state();
            if state.scheduler_down {
                Err(SchedulerCallError::Unreachable("connection refused".into()))
            } else {
                Ok(answer(&mut state))
            }
        })
    }
}

impl SchedulerPort for World {
    fn timestamps(&self, count: u32) -> SchedulerFuture<Timestamp> {
        let world = self.clone();
        let answer_later = self.answer(move |state| {
            state.trace.push(format!("tso {count}"));
            let now = Timestamp::new(1_000 + state.now.as_millis() as u64, 0).0;
            state.last_ts = state.last_ts.max(now) + u64::from(count);
            Timestamp(state.next_ts.take().unwrap_or(state.last_ts))
        });
        Box::pin(async move {
            world.sleep(Duration::from_millis(1)).await;
            answer_later.await
        })
    }

    fn region_by_key(&self, key: Bytes) -> SchedulerFuture<Option<RegionInfo>> {
        let world = self.clone();
        let answer = self.answer(move |state| {
            state.trace.push("region?".into());
            let found = state.scheduler_view().iter().find(|info| info.region.contains(&key));
            found.cloned()
        });
        Box::pin(async move {
            world.await_latency().await;
            answer.await
        })
    }

    fn region_by_id(&self, id: RegionId) -> SchedulerFuture<Option<RegionInfo>> {
        self.answer(move |state| {
            state.scheduler_view().iter().find(|info| info.region.id == id).cloned()
        })
    }

    fn scan_regions(
        &self,
        start: Bytes,
        end: Bytes,
        limit: u32,
    ) -> SchedulerFuture<Vec<RegionInfo>> {
        self.answer(move |state| {
            let range = KeyRange::new(start, end).unwrap();
            let found = state.scheduler_view().iter();
            let found = found.filter(|info| info.region.range.overlaps(&range));
            found.take(limit as usize).cloned().collect()
        })
    }

    fn store(&self, id: StoreId) -> SchedulerFuture<Option<StoreInfo>> {
        self.answer(move |_| {
            Some(StoreInfo {
                id,
                address: format!("store-{id}"),
                state: StoreStatus::Up,
                version: String::new(),
                status_address: String::new(),
                labels: vec![],
            })
        })
    }

    fn stores(&self) -> SchedulerFuture<Vec<StoreInfo>> {
        self.answer(|_| vec![])
    }

    fn members(&self) -> SchedulerFuture<MemberList> {
        self.answer(|_| MemberList {
            cluster: ClusterId::new(1).unwrap(),
            members: vec![],
            leader: None,
        })
    }

    fn keyspace(&self, name: String) -> SchedulerFuture<u32> {
        assert_eq!(name, "DEFAULT");
        self.answer(|_| 0)
    }

    fn safe_point(&self) -> SchedulerFuture<Timestamp> {
        self.answer(|state| state.safe_point)
    }

    fn update_gc_barrier(
        &self,
        name: String,
        ts: Timestamp,
        ttl_s: i64,
    ) -> SchedulerFuture<Timestamp> {
        self.answer(move |state| {
            if ttl_s == 0 {
                state.barriers.remove(&name);
            } else if ts >= state.safe_point {
                state.barriers.insert(name, state.now + Duration::from_secs(ttl_s as u64));
            }
            state.safe_point
        })
    }

    fn advance_safe_point(&self, to: Timestamp) -> SchedulerFuture<Timestamp> {
        self.answer(move |_| to)
    }
}

impl Spawn for World {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        let mut state = self.state();
        let id = state.next_task;
        state.next_task += 1;
        state.tasks.insert(id, task);
        state.ready.lock().unwrap().push_back(id);
    }
}

impl Clock for World {
    fn now(&self) -> Moment {
        Moment::after_start(self.state().now)
    }

    fn wall_ms(&self) -> u64 {
        self.state().now.as_millis() as u64
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let mut state = self.state();
        let key = (state.now + duration, state.next_timer);
        state.next_timer += 1;
        drop(state);
        Box::pin(Sleep { world: self.clone(), key })
    }
}

struct Sleep {
    world: World,
    key: (Duration, u64),
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<()> {
        let mut state = self.world.state();
        if state.now >= self.key.0 {
            return Poll::Ready(());
        }
        state.timers.insert(self.key, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.world.state().timers.remove(&self.key);
    }
}

/// Commits a transaction that sets these keys to one value.
pub(crate) async fn commit_puts(
    client: &Client,
    keys: &[&'static str],
    value: &'static str,
) -> Result<Option<Timestamp>, CommitError> {
    let mut txn = client.begin().await.unwrap();
    keys.iter().for_each(|&key| txn.put(key, value));
    txn.commit().await
}
