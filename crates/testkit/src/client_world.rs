//! The product's client on the [stepped cluster](crate::stepped), with a trace of its calls and
//! faults that a test injects into single calls.
//!
//! ```text
//!  client ─▶ ports ─▶ queue of calls ─▶ fault? ─▶ executor of a store ─▶ trace
//! ```
//!
//! Calls are served in the order of their arrival, each after the stores have done all they can for
//! the one before. Time advances only when all tasks wait for it. So traces and elapsed times are
//! exact.
//!
//! The scheduler is scripted: it knows the regions of the stores, unless a test leaves it behind.

mod calls;
mod oracle;
mod ports;

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{KvReply, KvRequest, Rollback, ScanLock};
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Epoch, Key, KeyRange, Moment, Region, RegionId, Timestamp, fixtures};
use kiva_client::rpc::RegionInfo;
use kiva_client::{ApiVersion, Client, CommitModes, KvPair, Options, Ports};
use kiva_kv::CommandContext;

pub use self::calls::{CallFault, FOLLOWER};
use self::oracle::ScriptedOracle;
use self::ports::{Call, WorldPorts};
use crate::sim::{Host, LocalClock, SimExecutor, SimRng};
use crate::stepped::TestCluster;
use crate::store_service::execute;

/// Tick of the stores. It is so long that leaders and leases outlast the waits of a client, which
/// then cost no heartbeats.
const TICK: Duration = Duration::from_secs(3_600);
/// Host of all clients.
const CLIENTS: Host = Host::Client(1);
const SEED: u64 = 7;

/// Stores, scheduler and clients of a test.
pub struct World {
    stores: RefCell<TestCluster>,
    tasks: RefCell<SimExecutor>,
    state: Rc<RefCell<WorldState>>,
    calls: mpsc::Receiver<Call>,
    caller: mpsc::Sender<Call>,
    oracle: Arc<ScriptedOracle>,
    clock: LocalClock,
    /// Time at which all regions had their leaders.
    started: Moment,
}

/// Conditions that a test sets, and records that it reads.
#[derive(Default)]
pub struct WorldState {
    /// Outdated regions known to the scheduler, if it is behind the stores.
    pub scheduler_regions: Option<Vec<RegionInfo>>,
    /// True while clients cannot reach the scheduler.
    pub scheduler_down: bool,
    /// Stores that clients cannot reach.
    pub down: BTreeSet<u64>,
    /// Faults in their order, each for the next call of a name.
    pub faults: VecDeque<(&'static str, CallFault)>,
    /// Overrides the next timestamp for a client.
    pub next_ts: Option<u64>,
    /// Round trip of a call to a store, and of the lookup of a region.
    pub latency: Duration,
    /// GC safe point.
    pub safe_point: Timestamp,
    /// Range journal, whose entries only tests make.
    pub journal: Vec<kiva_api::store::RangeChange>,
    /// Expiry of each GC barrier, as [elapsed](World::elapsed) time.
    pub barriers: BTreeMap<String, Duration>,
    /// Reads that a store was asked to validate, by request. They are left to the client.
    pub offered_reads: Vec<Vec<KeyRange>>,
    trace: Vec<String>,
}

impl World {
    /// Creates regions split at raw keys, and as many stores.
    pub fn raw(boundaries: &[&'static str]) -> Self {
        let boundaries = Vec::from_iter(boundaries.iter().map(|&key| Bytes::from(key)));
        Self::new(ApiVersion::V1, boundaries.len() as u64 + 1, &boundaries)
    }

    /// Creates regions split at transactional keys, and as many stores.
    pub fn txn(boundaries: &[&'static str]) -> Self {
        let boundaries = Vec::from_iter(boundaries.iter().map(|&key| Key::from(key).encode().0));
        Self::new(ApiVersion::V1, boundaries.len() as u64 + 1, &boundaries)
    }

    /// Creates regions split at these boundaries. Region `i`, from 1, has peer `100 * i + n` on
    /// each store `n`. Its leader is on store `i`, or on the last one.
    pub fn new(api: ApiVersion, store_count: u64, boundaries: &[Bytes]) -> Self {
        let mut options = kiva_raftstore::options::Options::single_region(TICK, SEED);
        options.safe_ts_ticks = 1;
        let mut stores = TestCluster::empty(options);
        stores.api = api;
        let clock = stores.time.clock();
        let oracle = Arc::new(ScriptedOracle::new(clock.clone()));
        stores.oracle.set_source(oracle.clone());

        let regions = initial_regions(store_count, boundaries);
        for number in 1..=store_count {
            stores.add_store(number, &regions);
        }
        for region in &regions {
            stores.move_leader(region.id, region.id.get().min(store_count));
        }
        // The leaders fetch their first timestamp.
        stores.tick(1);

        let (caller, calls) = mpsc::channel();
        Self {
            stores: RefCell::new(stores),
            tasks: RefCell::new(SimExecutor::new(SimRng::from_seed(SEED))),
            state: Rc::default(),
            calls,
            caller,
            oracle,
            started: clock.now(),
            clock,
        }
    }

    /// Returns a client that uses two-phase commit.
    pub fn client(&self) -> Client {
        self.client_with(two_phases())
    }

    /// Returns a client that uses async commit and 1PC.
    pub fn fast_client(&self) -> Client {
        self.client_with(Options::default())
    }

    /// Returns a client with these options.
    pub fn client_with(&self, options: Options) -> Client {
        self.connect(options, u64::MAX)
    }

    /// Returns a client that crashes after this many calls to stores.
    pub fn crashing_client(&self, calls: u64) -> Client {
        self.connect(two_phases(), calls)
    }

    /// Returns such a client that uses async commit and 1PC.
    pub fn fast_crashing_client(&self, calls: u64) -> Client {
        self.connect(Options::default(), calls)
    }

    fn connect(&self, options: Options, calls: u64) -> Client {
        self.run(Client::with_ports(self.ports(calls), options)).expect("the options are valid")
    }

    /// Returns the ports of a client that crashes after this many calls to stores.
    pub fn ports(&self, calls: u64) -> Ports {
        let ports = Arc::new(WorldPorts {
            caller: self.caller.clone(),
            spawner: self.tasks.borrow().spawner(CLIENTS),
            calls_left: AtomicU64::new(calls),
        });
        let clock = Arc::new(self.clock.clone());
        Ports { stores: ports.clone(), scheduler: ports.clone(), clock, spawn: ports }
    }

    /// Runs a future, all spawned tasks and the stores until the future is ready.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.try_run(future).expect("deadlock: no task is ready and no timer is set")
    }

    /// Runs a future as well; `None` if all tasks are blocked.
    pub fn try_run<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        // The future is no task of the executor, because it borrows from the test.
        let woken = Arc::new(WakeFlag(AtomicBool::new(true)));
        let waker = Waker::from(woken.clone());
        loop {
            if woken.0.swap(false, Ordering::Relaxed) {
                let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
                if let Poll::Ready(output) = polled {
                    return Some(output);
                }
            } else if !self.step() {
                let time = &self.stores().time;
                time.advance(time.next_at()?);
            }
        }
    }

    /// Runs the spawned tasks and the stores until they are idle, without advancing time.
    pub fn run_ready_tasks(&self) {
        while self.step() {}
    }

    /// Polls a task, runs the stores, or begins to serve a call. Returns false if all are idle.
    fn step(&self) -> bool {
        if self.tasks.borrow_mut().poll_one().is_some() || self.stores().run_until_idle() {
            return true;
        }
        self.calls.try_recv().map(|call| call(self)).is_ok()
    }

    /// Drops all spawned tasks of the clients, as after a crash of their process.
    pub fn drop_tasks(&self) {
        self.tasks.borrow_mut().drop_tasks_of(CLIENTS);
    }

    /// Returns a future that is ready after this time.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep(duration)
    }

    /// Advances time.
    pub fn advance_clock(&self, duration: Duration) {
        self.stores().advance(duration);
    }

    /// Returns the elapsed time.
    pub fn elapsed(&self) -> Duration {
        self.clock.now().since(self.started)
    }

    /// Returns the conditions and records.
    pub fn state(&self) -> RefMut<'_, WorldState> {
        self.state.borrow_mut()
    }

    /// Adds a fault for the next call of this name, once the earlier faults have happened.
    pub fn fault(&self, name: &'static str, fault: CallFault) {
        self.state().faults.push_back((name, fault));
    }

    /// Makes the stores accept timestamps that are this far in the future.
    pub fn accept_future_timestamps(&self, ahead: Duration) {
        self.oracle.set_lead_for_stores(ahead);
    }

    /// Returns and clears the trace.
    pub fn trace(&self) -> Vec<String> {
        std::mem::take(&mut self.state().trace)
    }

    /// Returns and clears the trace, without the lookups of regions.
    pub fn requests(&self) -> Vec<String> {
        self.trace().into_iter().filter(|line| line != "region?").collect()
    }

    /// Returns the stores. Each of their ticks takes an hour.
    ///
    /// NB: A new leader, after a split too, serves async commit and 1PC only from its next tick on,
    /// at which it fetches a timestamp.
    pub fn stores(&self) -> RefMut<'_, TestCluster> {
        self.stores.borrow_mut()
    }

    /// Returns the current regions with their leaders, in key order.
    pub fn regions(&self) -> Vec<RegionInfo> {
        let peers = self.stores().router(1).regions();
        let mut regions = Vec::from_iter(
            peers
                .iter()
                .map(|it| RegionInfo { region: Region::clone(&it.region), leader: it.leader }),
        );
        regions.sort_by(|a, b| a.region.range.start().cmp(b.region.range.start()));
        regions
    }

    /// Changes the leader of a region.
    pub fn set_leader(&self, region: u64, store: u64) {
        self.stores().move_leader(RegionId::new(region).expect("not zero"), store);
    }

    /// Splits a region; the left part keeps the id.
    pub fn split(&self, id: u64, new: u64, at: impl Into<Bytes>) {
        let mut stores = self.stores();
        let leader = stores.leader_of(RegionId::new(id).expect("not zero")).expect("a leader");
        stores.next_id = new;
        let split = stores.split_at(leader.peer.store.get(), &leader.region, vec![at.into()]);
        split.expect("the key is inside the region");
    }

    /// Returns at most `limit` of the pairs that a later client sees.
    pub fn pairs(&self, limit: usize) -> Vec<KvPair> {
        let client = self.client();
        self.run(async {
            let snapshot = client.snapshot(client.timestamp().await.expect("a timestamp"));
            snapshot.scan(KeyRange::ALL, limit).await.expect("the pairs can be read")
        })
    }

    /// Returns the keys of all locks, including those that leaders keep in memory.
    pub fn locks(&self) -> Vec<String> {
        let scan =
            ScanLock { max_version: Timestamp::MAX, limit: usize::MAX, ..Default::default() };
        let mut keys = Vec::new();
        for region in self.regions() {
            match self.execute_on_leader(&region, scan.clone().into()) {
                KvReply::ScanLock(Ok(locks)) => {
                    keys.extend(locks.iter().map(|it| it.key.escaped()))
                }
                reply => panic!("unexpected reply to a scan of locks: {reply:?}"),
            }
        }
        keys
    }

    /// Rolls a transaction back on one key.
    pub fn roll_back(&self, key: &'static str, start_ts: Timestamp) {
        let key = Key::from(key);
        let region = self.regions().into_iter().find(|it| it.region.contains(&key.encode().0));
        let rollback = Rollback { keys: vec![key], start_ts };
        let reply = self.execute_on_leader(&region.expect("no gaps"), rollback.into());
        assert_eq!(reply, KvReply::Rollback(Ok(())));
    }

    /// Executes a command without a client: no task runs, and the trace stays as it is.
    fn execute_on_leader(&self, info: &RegionInfo, command: KvRequest) -> KvReply {
        let leader = info.leader.expect("a leader");
        let target = CommandContext {
            region: info.region.id.get(),
            epoch: Some(info.region.epoch),
            peer: leader.id.get(),
            store: leader.store.get(),
            ..CommandContext::default()
        };
        let mut stores = self.stores();
        let executor = stores.executor(leader.store.get());
        stores.run(execute(&executor, &target, &[], command)).expect("the leader serves it")
    }
}

fn initial_regions(store_count: u64, boundaries: &[Bytes]) -> Vec<Region> {
    let bounds = [&[Bytes::new()], boundaries, &[Bytes::new()]].concat();
    let region = |(id, range): (u64, &[Bytes])| {
        let peers = (1..=store_count).map(|store| fixtures::voter(id * 100 + store, store));
        fixtures::region(id, range[0].clone(), range[1].clone(), Epoch::FIRST, peers.collect())
    };
    (1..).zip(bounds.windows(2)).map(region).collect()
}

fn two_phases() -> Options {
    Options { commit_modes: CommitModes::TWO_PHASES, ..Options::default() }
}

/// Waker that sets a flag.
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}
