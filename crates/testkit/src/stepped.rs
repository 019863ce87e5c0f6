//! Cluster that a test drives by hand: the product's stores in one thread, without a scheduler.
//!
//! The stores are opened by [`kiva_control::store::open_replicas`], like those of the binary and of
//! the simulator; the cluster takes the place of their agents. Nothing happens between the calls of
//! a test. All messages arrive and all writes are synced, unless the test says otherwise:
//!
//! | to | use |
//! |---|---|
//! | deliver and work | [`TestCluster::run_until_idle`], [`TestCluster::run_iteration`] |
//! | pass time | [`TestCluster::tick`], [`TestCluster::advance`] |
//! | drop messages | [`TestCluster::isolate`], [`TestCluster::message_filter`] |
//! | hold work back | the flags of [`TestStore`], [`TestCluster::delays_snapshots`] |
//! | crash | [`TestCluster::crash`], [`TestMachine::crash_after`] |
//!
//! Tests of the product's threads, and of commands that race, use a [`ThreadedStore`].

mod fixtures;
mod machine;
mod open;
mod oracle;
mod ports;
mod requests;
mod snapshots;
mod store;
mod threaded;

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use kiva_base::{Clock, Moment, Region, StoreId};
use kiva_kv::future_ts::TimestampSource;
use kiva_kv::{ApiVersion, Executor};
use kiva_raftstore::log_gc;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::message::Outbox;
use kiva_raftstore::observer::RegionObserver;
use kiva_raftstore::options::Options;
use kiva_raftstore::router::Router;
use kiva_raftstore::transport::{Envelope, OutgoingSnapshot};

pub use self::fixtures::*;
pub use self::machine::{MachinePart, TestMachine};
pub use self::oracle::TestOracle;
pub use self::ports::{Lockless, transfer_snapshot};
pub use self::requests::put;
pub use self::store::TestStore;
pub use self::threaded::{SLOW_FROM, ThreadedStore};

use self::open::StoreSetup;
use crate::engine::TestEngine;
use crate::sim::{LocalClock, SimTime};

/// Rounds after which stores that still have work count as looping.
const ROUNDS_MAX: usize = 10_000;

/// Polls of a future, each after the stores have become idle: a command waits for them several
/// times, as for a read index and then for its write.
const POLLS_MAX: usize = 4;

/// Stores and the messages between them. Stores are known by their ids as plain numbers.
///
/// The settings apply to the stores that start from then on.
pub struct TestCluster {
    /// True time, which the clocks of all stores follow.
    pub time: SimTime,
    clocks: BTreeMap<u64, LocalClock>,
    /// API version.
    pub api: ApiVersion,
    /// Settings of the replicas.
    pub options: Options,
    /// Settings of the executors.
    pub kv_options: kiva_kv::Options,
    /// Size of a log segment in bytes.
    pub segment_size: u64,
    /// Observer that takes the place of the executor's.
    pub observer: Option<Arc<dyn RegionObserver>>,
    /// Changes the handle through which a store uses its engine.
    pub wrap_engine: Box<dyn Fn(TestEngine) -> TestEngine>,
    /// Peers that a store is told to exclude when it starts.
    pub lost_peers: BTreeMap<u64, LostPeers>,
    /// Source of the timestamps of all stores.
    pub oracle: Arc<TestOracle>,
    /// Next id for the regions and peers of a split.
    pub next_id: u64,
    /// True if requests for new ids are answered.
    pub assigns_ids: bool,
    /// Running stores. A store that is taken out is paused.
    pub stores: BTreeMap<u64, TestStore>,
    /// Machines of crashed stores.
    pub dead_machines: BTreeMap<u64, TestMachine>,
    /// True if the log is written before committed entries are applied. In production the order
    /// varies.
    pub syncs_first: bool,
    /// True while snapshots are held back in transit.
    pub delays_snapshots: bool,
    delayed_snapshots: Vec<(u64, StoreId, OutgoingSnapshot)>,
    /// True while senders fail to read snapshots.
    pub fails_snapshot_reads: bool,
    /// Drops a message by returning false.
    pub message_filter: Box<dyn FnMut(&Envelope) -> bool>,
    /// All envelopes sent, including dropped ones.
    pub sent: Vec<Envelope>,
    in_flight: VecDeque<(StoreId, Envelope)>,
}

impl TestCluster {
    /// Creates stores 1 to `count`, each with a peer of the region of all keys; peer *n* is on
    /// store *n*.
    pub fn new(count: u64) -> Self {
        Self::with(count, count)
    }

    /// Creates stores 1 to `count`, of which the first `peers` have a peer.
    pub fn with(count: u64, peers: u64) -> Self {
        Self::with_regions(Options::new(7), count, &[full_region(peers)])
    }

    /// Like [`Self::new`], with the leader on store 1.
    pub fn led(count: u64) -> Self {
        Self::led_with(Options::new(7), count)
    }

    /// Like [`Self::led`], with these options.
    pub fn led_with(options: Options, count: u64) -> Self {
        let mut cluster = Self::with_regions(options, count, &[full_region(count)]);
        cluster.elect(1);
        cluster
    }

    /// Creates stores 1 to `count` with their peers of these regions.
    pub fn with_regions(options: Options, count: u64, regions: &[Region]) -> Self {
        Self::of(options, (1..=count).map(|number| (number, regions.to_vec())))
    }

    /// Creates stores with the given regions.
    pub fn of(options: Options, stores: impl IntoIterator<Item = (u64, Vec<Region>)>) -> Self {
        let mut cluster = Self::empty(options);
        for (number, regions) in stores {
            cluster.add_store(number, &regions);
        }
        cluster
    }

    /// Creates a cluster without stores.
    pub fn empty(options: Options) -> Self {
        Self {
            time: SimTime::new(),
            clocks: BTreeMap::new(),
            api: ApiVersion::V1,
            kv_options: kiva_kv::Options::new(options.seed),
            options: Options { flaws: crate::witness::active(), ..options },
            segment_size: 64 * 1024,
            observer: None,
            wrap_engine: Box::new(|engine| engine),
            lost_peers: BTreeMap::new(),
            oracle: Arc::default(),
            next_id: ports::FIRST_SPLIT_ID,
            assigns_ids: true,
            stores: BTreeMap::new(),
            dead_machines: BTreeMap::new(),
            syncs_first: false,
            delays_snapshots: false,
            delayed_snapshots: Vec::new(),
            fails_snapshot_reads: false,
            message_filter: Box::new(|_| true),
            sent: Vec::new(),
            in_flight: VecDeque::new(),
        }
    }

    /// Starts a store on a new machine, with those of the regions that have a peer on it.
    pub fn add_store(&mut self, number: u64, regions: &[Region]) {
        let machine = TestMachine::default();
        for region in regions.iter().filter(|it| it.peer_on(store_id(number)).is_some()) {
            bootstrap_region(&machine.engine, region.clone()).expect("memory");
        }
        self.start(number, machine).expect("a store that can be opened");
    }

    /// Starts a store on this machine. After an error the machine is among the dead ones.
    pub fn start(&mut self, number: u64, machine: TestMachine) -> Result<(), String> {
        let clock = self.clocks.entry(number).or_insert_with(|| self.time.clock());
        let setup = StoreSetup {
            id: store_id(number),
            api: self.api,
            options: self.options.clone(),
            kv_options: self.kv_options.clone(),
            segment_size: self.segment_size,
            lost_peers: self.lost_peers.get(&number).cloned().unwrap_or_default(),
            ports: self.oracle.ports(Arc::new(clock.clone())),
        };
        let engine = (self.wrap_engine)(machine.engine.clone());
        let wrapped = TestMachine { engine, ..machine.clone() };
        let (mut opened, executor, snapshot_dir) = match setup.open(&wrapped) {
            Ok(parts) => parts,
            Err(error) => {
                self.dead_machines.insert(number, machine);
                return Err(error.to_string());
            }
        };
        if let Some(observer) = &self.observer {
            opened.set_observer(observer);
        }
        self.stores.insert(number, TestStore::new(machine, opened, executor, snapshot_dir));
        Ok(())
    }

    /// Crashes a store, keeps only synced data, and restarts it.
    pub fn crash(&mut self, number: u64) {
        let machine = self.stores.remove(&number).expect("a store of the cluster").machine;
        let found = machine.crash(&mut |_| 0);
        self.start(number, found).expect("a store that can be opened");
    }

    /// Returns a running store.
    pub fn store(&mut self, number: u64) -> &mut TestStore {
        self.stores.get_mut(&number).expect("a store of the cluster")
    }

    /// Returns the router of a store.
    pub fn router(&self, number: u64) -> Router {
        self.stores[&number].opened.router.clone()
    }

    /// Returns the executor of a store. Its commands proceed while the stores run.
    pub fn executor(&self, number: u64) -> Executor {
        self.stores[&number].executor.clone()
    }

    /// Returns the clock of a store, which outlives its crashes.
    pub fn clock(&self, number: u64) -> &LocalClock {
        &self.clocks[&number]
    }

    /// Drops all messages from and to a store.
    pub fn isolate(&mut self, number: u64) {
        let cut = store_id(number);
        self.message_filter = Box::new(move |it| it.from.store != cut && it.to.store != cut);
    }

    /// Drops all messages between the stores up to `last` and the others.
    pub fn partition(&mut self, last: u64) {
        self.message_filter =
            Box::new(move |it| (it.from.store.get() <= last) == (it.to.store.get() <= last));
    }

    /// Delivers all messages again.
    pub fn heal(&mut self) {
        self.message_filter = Box::new(|_| true);
    }

    /// Advances the time without running the stores, as if they were all descheduled.
    pub fn advance(&self, duration: Duration) {
        self.time.advance(self.time.now() + duration);
    }

    /// Advances the time by ticks, and runs the stores until they are idle after each.
    pub fn tick(&mut self, count: u32) {
        for _ in 0..count {
            self.advance(self.options.tick);
            self.run_until_idle();
        }
    }

    /// Runs all stores until they are idle. Returns false if they were idle already.
    pub fn run_until_idle(&mut self) -> bool {
        for round in 0..ROUNDS_MAX {
            let mut has_worked = false;
            for number in self.stores.keys().copied().collect::<Vec<_>>() {
                has_worked |= self.run_iteration(number);
            }
            while let Some((to, envelope)) = self.in_flight.pop_front() {
                has_worked = true;
                if let Some(store) = self.stores.get(&to.get()) {
                    store.opened.inbox.deliver([envelope]);
                }
            }
            if !has_worked {
                return round > 0;
            }
        }
        panic!("the stores do not become idle");
    }

    /// Runs one iteration of a store. Returns false if it was idle.
    pub fn run_iteration(&mut self, number: u64) -> bool {
        // The store may have crashed meanwhile.
        let Some(store) = self.stores.get_mut(&number) else { return false };
        let now = self.clocks[&number].now();
        let core = &mut store.opened.loops[0];
        let mut messages = VecDeque::new();
        core.mailbox.take(&mut messages);
        let has_messages = !messages.is_empty();
        core.store.begin(now);
        for message in messages {
            core.store.handle(message, now);
        }
        let out = core.store.end();
        if out.is_empty() {
            return has_messages;
        }
        self.execute(number, out, now);
        true
    }

    /// Polls a future while the stores run, until it completes or they are idle.
    pub fn poll<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        for _ in 0..POLLS_MAX {
            if let Some(output) = poll_once(&mut future) {
                return Some(output);
            }
            self.run_until_idle();
        }
        None
    }

    /// Like [`TestCluster::poll`], but the future must complete.
    pub fn run<T>(&mut self, future: impl Future<Output = T>) -> T {
        self.poll(future).expect("the stores are idle, but the future is pending")
    }

    /// Flushes the engine of a store and compacts its log.
    pub fn flush(&mut self, number: u64) {
        let store = self.store(number);
        if let Err(error) = log_gc::flush_and_compact(&store.engine, &store.opened.log, || ()) {
            self.mark_dead(number, &error.to_string());
        }
    }

    /// Plays the network and the scheduler for the output of an iteration, and leaves the rest to
    /// the store.
    fn execute(&mut self, number: u64, mut out: Outbox, now: Moment) {
        // These messages need no sync, so they may leave even if the store crashes now.
        for (to, envelope) in std::mem::take(&mut out.envelopes) {
            self.sent.push(envelope.clone());
            if (self.message_filter)(&envelope) {
                self.in_flight.push_back((to, envelope));
            }
        }
        let snapshots = std::mem::take(&mut out.snapshots);
        let store = self.stores.get_mut(&number).expect("a store of the cluster");
        // An oracle that takes its time does not answer: the store loop asks again.
        if let Some(requested_at) = out.request_timestamp
            && let Some(Some(fresh)) = self.oracle.fresh_timestamp().now_or_never()
        {
            store.executor.observe_timestamp(fresh, now);
            store.opened.router.on_timestamp(requested_at, fresh);
        }
        if self.assigns_ids {
            for request in &out.split_id_requests {
                let ids = ports::split_ids(request, &mut self.next_id);
                store.opened.router.on_placement_command(ids);
            }
        }
        if let Err(error) = store.execute(out, self.syncs_first) {
            self.mark_dead(number, &error.to_string());
        }
        for (to, snapshot) in snapshots {
            if self.delays_snapshots {
                self.delayed_snapshots.push((number, to, snapshot));
            } else {
                self.send_snapshot(number, to, snapshot);
            }
        }
    }

    /// Removes a store whose machine has crashed.
    fn mark_dead(&mut self, number: u64, error: &str) {
        let store = self.stores.remove(&number).expect("a store of the cluster");
        assert!(store.machine.is_dead(), "store {number} has failed: {error}");
        self.dead_machines.insert(number, store.machine);
    }
}

/// Polls a future once, without running the stores.
pub fn poll_once<T>(future: &mut (impl Future<Output = T> + Unpin)) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}
