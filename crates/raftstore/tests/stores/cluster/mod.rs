//! Test cluster: several stores in one thread with a manual clock. All messages arrive and all
//! writes are synced, unless a test injects a failure.

mod fixtures;
pub(crate) mod machine;
pub(crate) mod ports;

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
pub(crate) use fixtures::*;
use kiva_base::{
    Clock, KeyRange, ManualClock, Moment, RaftTerm, Region, RegionError, StoreId, Timestamp,
};
use kiva_engine::{Cf, Engine, EngineError, Order, WriteBatch};
use kiva_raftlog::Log;
use kiva_raftstore::command::PeerChange;
#[cfg(feature = "seeded-bugs")]
use kiva_raftstore::flaw::StoreFlaws;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::mailbox::route_result;
use kiva_raftstore::message::{
    AdminCommand, ApplyMsg, BackgroundTask, Outbox, PeerStatus, StoreMsg,
};
use kiva_raftstore::observer::RegionObserver;
use kiva_raftstore::open::{self, OpenedStore};
use kiva_raftstore::options::Options;
use kiva_raftstore::placement::RegionReport;
use kiva_raftstore::proposal::ProposalError;
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_raftstore::router::{Replica, RequestContext, Router};
use kiva_raftstore::snapshot::{ReceiveStart, ReceivedSnapshot, SnapshotBuilder, SnapshotDir};
use kiva_raftstore::transport::{Envelope, Feedback, OutgoingSnapshot};
use kiva_raftstore::{log_gc, meta};
use machine::{CountingEngine, Machine, UnreadableSnapshot};

/// Id of the only region in most tests.
pub(crate) const REGION: u64 = 2;

#[cfg(feature = "seeded-bugs")]
thread_local! {
    /// Seeded bugs of all test clusters in this thread.
    static FLAWS: std::cell::Cell<StoreFlaws> = const { std::cell::Cell::new(StoreFlaws::NONE) };
}

/// Returns whether a test fails when the stores have this bug.
#[cfg(feature = "seeded-bugs")]
pub(crate) fn detects(flaw: kiva_raftstore::flaw::StoreFlaw, test: fn()) -> bool {
    FLAWS.set(StoreFlaws::one(flaw));
    let outcome = std::panic::catch_unwind(test);
    FLAWS.set(StoreFlaws::NONE);
    outcome.is_err()
}

/// Store with its machine.
pub(crate) struct TestStore {
    pub(crate) id: StoreId,
    pub(crate) machine: Machine,
    pub(crate) engine: CountingEngine,
    pub(crate) snapshot_dir: SnapshotDir,
    pub(crate) opened: OpenedStore,
    pub(crate) reports: Vec<RegionReport>,
    /// Number of stale-peer checks so far.
    pub(crate) stale_peer_checks: usize,
    /// True while log writes are held back.
    pub(crate) is_disk_stalled: bool,
    pub(crate) stalled: Vec<Outbox>,
    /// True while background tasks are held back: installing snapshots and deleting data.
    pub(crate) is_task_stalled: bool,
    stalled_tasks: Vec<BackgroundTask>,
    /// True while committed entries are not applied, and the tasks after them are held back.
    pub(crate) is_apply_stalled: bool,
    unapplied: Vec<(Vec<ApplyMsg>, Vec<BackgroundTask>)>,
}

/// Stores and the messages between them.
pub(crate) struct TestCluster {
    /// Clock shared by all stores.
    pub(crate) clock: ManualClock,
    /// Clocks of the stores that do not share it. They stand still while their store is paused.
    pub(crate) own_clocks: BTreeMap<u64, ManualClock>,
    pub(crate) options: Options,
    pub(crate) segment_size: u64,
    /// True if the log is written before committed entries are applied. In production the order
    /// varies.
    pub(crate) syncs_first: bool,
    /// Observer of all stores started from now on.
    pub(crate) observer: Option<Arc<dyn RegionObserver>>,
    /// Last issued timestamp.
    timestamp: Timestamp,
    /// Next id for the regions and peers of a split.
    pub(crate) next_id: u64,
    /// True if requests for new ids are answered.
    pub(crate) assigns_ids: bool,
    pub(crate) stores: BTreeMap<u64, TestStore>,
    /// Machines of crashed stores.
    pub(crate) dead_machines: BTreeMap<u64, Machine>,
    /// Peers that a store is told to exclude when it starts.
    pub(crate) lost_peers: BTreeMap<u64, LostPeers>,
    /// True while snapshots are held back in transit.
    pub(crate) delays_snapshots: bool,
    delayed_snapshots: Vec<(u64, StoreId, OutgoingSnapshot)>,
    /// True while senders fail to read snapshots.
    pub(crate) fails_snapshot_reads: bool,
    /// Wraps the engine of a store when it starts.
    pub(crate) wrap_engine: Box<dyn Fn(CountingEngine) -> Arc<dyn Engine>>,
    /// Drops a message by returning false.
    pub(crate) message_filter: Box<dyn FnMut(&Envelope) -> bool>,
    /// All envelopes sent, including dropped ones.
    pub(crate) sent: Vec<Envelope>,
    in_flight: VecDeque<(StoreId, Envelope)>,
}

impl TestCluster {
    /// Creates stores 1 to `count`, each with a peer of the region of all keys; peer *n* is on
    /// store *n*.
    pub(crate) fn new(count: u64) -> Self {
        Self::with(count, count)
    }

    /// Creates stores 1 to `count`, of which the first `peers` have a peer.
    pub(crate) fn with(count: u64, peers: u64) -> Self {
        Self::with_regions(Options::new(7), count, &[full_region(peers)])
    }

    /// Like [`Self::new`], with the leader on store 1.
    pub(crate) fn led(count: u64) -> Self {
        Self::led_with(Options::new(7), count)
    }

    /// Like [`Self::led`], with these options.
    pub(crate) fn led_with(options: Options, count: u64) -> Self {
        let mut cluster = Self::with_regions(options, count, &[full_region(count)]);
        cluster.elect(1);
        cluster
    }

    /// Creates stores 1 to `count` with their peers of these regions.
    pub(crate) fn with_regions(options: Options, count: u64, regions: &[Region]) -> Self {
        Self::of(options, (1..=count).map(|number| (number, regions.to_vec())))
    }

    /// Creates stores with the given regions. A store skips regions without a peer on it.
    pub(crate) fn of(
        options: Options,
        stores: impl IntoIterator<Item = (u64, Vec<Region>)>,
    ) -> Self {
        #[cfg(feature = "seeded-bugs")]
        let options = Options { flaws: FLAWS.get(), ..options };
        let mut cluster = Self {
            clock: ManualClock::default(),
            own_clocks: BTreeMap::new(),
            options,
            segment_size: 64 * 1024,
            observer: None,
            timestamp: Timestamp::ZERO,
            next_id: 1_000,
            assigns_ids: true,
            syncs_first: false,
            stores: BTreeMap::new(),
            dead_machines: BTreeMap::new(),
            lost_peers: BTreeMap::new(),
            delays_snapshots: false,
            delayed_snapshots: Vec::new(),
            fails_snapshot_reads: false,
            wrap_engine: Box::new(|engine| Arc::new(engine)),
            message_filter: Box::new(|_| true),
            sent: Vec::new(),
            in_flight: VecDeque::new(),
        };
        for (number, regions) in stores {
            let machine = Machine::default();
            let is_here = |region: &Region| region.peer_on(store_id(number)).is_some();
            for region in regions.into_iter().filter(is_here) {
                bootstrap_region(&machine, region).expect("memory");
            }
            cluster.start(number, machine).expect("a store that can be opened");
        }
        cluster
    }

    /// Starts a store on this machine.
    pub(crate) fn start(&mut self, number: u64, machine: Machine) -> Result<(), String> {
        let opened = self.open(store_id(number), &machine);
        match opened {
            Ok(store) => self.stores.insert(number, store).map_or((), drop),
            Err(error) => {
                self.dead_machines.insert(number, machine);
                return Err(error);
            }
        }
        Ok(())
    }

    fn open(&self, id: StoreId, machine: &Machine) -> Result<TestStore, String> {
        let options = kiva_raftlog::Options { segment_size: self.segment_size };
        let opened = Log::open(Arc::new(machine.disk.clone()), options)
            .map_err(|error| format!("{error:?}"))?;
        assert_eq!(opened.unreadable, [], "no directory of the log is damaged");
        let engine = machine.engine.clone();
        let port = (self.wrap_engine)(engine.clone());
        let clock: Arc<dyn Clock> = Arc::new(self.clock_of(id.get()).clone());
        let lost = self.lost_peers.get(&id.get()).cloned().unwrap_or_default();
        let mut opened = open::open(id, &self.options, &port, opened, clock.clone(), 1, &lost)
            .map_err(|error| error.to_string())?;
        self.observer.iter().for_each(|observer| opened.set_observer(observer));
        let snapshot_dir = SnapshotDir::open(Arc::new(machine.snapshots.clone()), clock.now())
            .map_err(|error| error.to_string())?;
        Ok(TestStore {
            id,
            machine: machine.clone(),
            engine,
            snapshot_dir,
            opened,
            reports: Vec::new(),
            stale_peer_checks: 0,
            is_disk_stalled: false,
            stalled: Vec::new(),
            is_task_stalled: false,
            stalled_tasks: Vec::new(),
            is_apply_stalled: false,
            unapplied: Vec::new(),
        })
    }

    fn clock_of(&self, number: u64) -> &ManualClock {
        self.own_clocks.get(&number).unwrap_or(&self.clock)
    }

    /// Crashes a store, keeps only synced data, and restarts it.
    pub(crate) fn crash(&mut self, number: u64) {
        let machine = self.stores.remove(&number).expect("a store of the cluster").machine;
        let found = machine.crash(&mut |_| 0);
        self.start(number, found).expect("a store that can be opened");
    }

    pub(crate) fn store(&mut self, number: u64) -> &mut TestStore {
        self.stores.get_mut(&number).expect("a store of the cluster")
    }

    pub(crate) fn router(&self, number: u64) -> Router {
        self.stores[&number].opened.router.clone()
    }

    /// Drops all messages from and to a store.
    pub(crate) fn isolate(&mut self, number: u64) {
        let cut = store_id(number);
        self.message_filter = Box::new(move |it| it.from.store != cut && it.to.store != cut);
    }

    /// Drops all messages between the stores up to `last` and the others.
    pub(crate) fn partition(&mut self, last: u64) {
        self.message_filter =
            Box::new(move |it| (it.from.store.get() <= last) == (it.to.store.get() <= last));
    }

    /// Delivers all messages again.
    pub(crate) fn heal(&mut self) {
        self.message_filter = Box::new(|_| true);
    }

    /// Advances the clock by ticks, and runs the stores until they are idle after each.
    pub(crate) fn tick(&mut self, count: u32) {
        for _ in 0..count {
            self.clock.advance(self.options.tick);
            let running = self.own_clocks.iter().filter(|it| self.stores.contains_key(it.0));
            running.for_each(|(_, clock)| clock.advance(self.options.tick));
            self.run_until_idle();
        }
    }

    /// Runs all stores until they are idle.
    pub(crate) fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            let mut worked = false;
            for number in self.stores.keys().copied().collect::<Vec<_>>() {
                worked |= self.run_iteration(number);
            }
            while let Some((to, envelope)) = self.in_flight.pop_front() {
                worked = true;
                if let Some(store) = self.stores.get(&to.get()) {
                    store.opened.inbox.deliver([envelope]);
                }
            }
            if !worked {
                return;
            }
        }
        panic!("the stores do not become idle");
    }

    /// Runs one iteration of a store. Returns false if it was idle.
    pub(crate) fn run_iteration(&mut self, number: u64) -> bool {
        let now = self.clock_of(number).now();
        // The store may have crashed meanwhile.
        let Some(store) = self.stores.get_mut(&number) else { return false };
        let core = &mut store.opened.loops[0];
        let mut messages = VecDeque::new();
        core.mailbox.take(&mut messages);
        core.store.begin(now);
        let is_busy = !messages.is_empty();
        messages.into_iter().for_each(|message| core.store.handle(message, now));
        let out = core.store.end();
        if out.is_empty() {
            return is_busy;
        }
        self.execute(number, out);
        true
    }

    fn execute(&mut self, number: u64, mut out: Outbox) {
        // These messages need no sync, so they may leave even if the store crashes now.
        for (to, envelope) in std::mem::take(&mut out.envelopes) {
            self.sent.push(envelope.clone());
            if (self.message_filter)(&envelope) {
                self.in_flight.push_back((to, envelope));
            }
        }
        let snapshots = std::mem::take(&mut out.snapshots);
        self.store(number).stale_peer_checks += out.stale_peer_checks.len();
        if let Some(asked) = out.request_timestamp.take() {
            self.timestamp = Timestamp(self.timestamp.0 + 1);
            self.router(number).on_timestamp(asked, self.timestamp);
        }
        for ask in std::mem::take(&mut out.split_id_requests) {
            if self.assigns_ids {
                self.router(number).on_placement_command(ports::split_ids(&ask, &mut self.next_id));
            }
        }
        let store = self.stores.get_mut(&number).expect("a store of the cluster");
        if let Err(error) = store.execute(out, self.syncs_first) {
            self.mark_dead(number, &error);
        }
        for (to, snapshot) in snapshots {
            if self.delays_snapshots {
                self.delayed_snapshots.push((number, to, snapshot))
            } else {
                self.send_snapshot(number, to, snapshot)
            }
        }
    }

    /// Splits a region through its leader on this store, and runs the stores until they are idle.
    pub(crate) fn split(
        &mut self,
        number: u64,
        region: &Region,
        keys: &[&str],
    ) -> Result<Vec<Region>, ProposalError> {
        let keys = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
        let router = self.router(number);
        let answer = self.run(router.split(region.id, region.epoch.version, keys));
        // The call returns when the split is applied. The new peers are created right after.
        self.run_until_idle();
        answer
    }

    /// Returns bounds and leader of each region on a store, in key order.
    pub(crate) fn regions(&self, number: u64) -> Vec<(String, String, Option<u64>)> {
        let mut peer_infos = self.router(number).regions();
        peer_infos.retain(|peer_info| !peer_info.region.peers.is_empty());
        peer_infos.sort_by_key(|peer_info| peer_info.region.range.start().clone());
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).expect("text");
        let told = peer_infos.iter().map(|peer_info| {
            let range = &peer_info.region.range;
            let leader = peer_info.leader.map(|leader| leader.store.get());
            (text(range.start()), text(range.end()), leader)
        });
        told.collect()
    }

    /// Removes a store whose machine has crashed.
    fn mark_dead(&mut self, number: u64, error: &str) {
        let store = self.stores.remove(&number).expect("a store of the cluster");
        assert!(store.machine.is_dead(), "store {number} has failed: {error}");
        self.dead_machines.insert(number, store.machine);
    }

    /// Resumes a stalled disk.
    pub(crate) fn resume_disk(&mut self, number: u64) {
        self.store(number).is_disk_stalled = false;
        self.sync_once(number);
    }

    /// Syncs the writes that a stalled disk has held back so far.
    pub(crate) fn sync_once(&mut self, number: u64) {
        let store = self.store(number);
        for out in std::mem::take(&mut store.stalled) {
            store.sync(out).expect("memory");
        }
        self.run_until_idle();
    }

    /// Applies the held-back entries, and resumes applying.
    pub(crate) fn resume_apply(&mut self, number: u64) {
        self.apply_held_back(number);
        self.run_until_idle();
    }

    /// Like [`Self::resume_apply`], but leaves the results in the mailbox.
    pub(crate) fn apply_held_back(&mut self, number: u64) {
        let store = self.store(number);
        store.is_apply_stalled = false;
        for (round, tasks) in std::mem::take(&mut store.unapplied) {
            store.apply(round, tasks).expect("memory");
        }
    }

    /// Runs the held-back tasks, and resumes them.
    pub(crate) fn resume_tasks(&mut self, number: u64) {
        let store = self.store(number);
        store.is_task_stalled = false;
        let tasks = std::mem::take(&mut store.stalled_tasks);
        store.run(tasks).expect("memory");
        self.run_until_idle();
    }

    /// Removes the first held-back task.
    pub(crate) fn take_next_task(&mut self, number: u64) -> BackgroundTask {
        self.store(number).stalled_tasks.remove(0)
    }

    /// Runs only the first held-back task.
    pub(crate) fn run_next_task(&mut self, number: u64) {
        let task = self.take_next_task(number);
        self.store(number).run(vec![task]).expect("memory");
        self.run_until_idle();
    }

    /// Delivers the held-back snapshots.
    pub(crate) fn resume_snapshots(&mut self) {
        self.delays_snapshots = false;
        for (from, to, snapshot) in std::mem::take(&mut self.delayed_snapshots) {
            self.send_snapshot(from, to, snapshot);
        }
        self.run_until_idle();
    }

    /// Returns the number of held-back snapshots.
    pub(crate) fn delayed_snapshots(&self) -> usize {
        self.delayed_snapshots.len()
    }

    fn send_snapshot(&mut self, from: u64, to: StoreId, snapshot: OutgoingSnapshot) {
        let meta = snapshot.meta().expect("our own");
        let OutgoingSnapshot { envelope, view, .. } = snapshot;
        self.sent.push(envelope.clone());
        let mut arrived = false;
        if (self.message_filter)(&envelope)
            && let Some(receiver) = self.stores.get(&to.get())
        {
            let view = if self.fails_snapshot_reads { Arc::new(UnreadableSnapshot) } else { view };
            let builder = SnapshotBuilder::with_chunk_size(view, meta, 64);
            match transfer_snapshot(builder, &receiver.snapshot_dir, self.clock.now()) {
                Ok(received) => {
                    arrived = true;
                    receiver.opened.inbox.deliver_snapshot(envelope.clone(), received);
                }
                Err(error) if receiver.machine.is_dead() => self.mark_dead(to.get(), &error),
                Err(_) => {}
            }
        }
        let feedback = Feedback::SnapshotSent { region: envelope.region, to: envelope.to, arrived };
        if let Some(sender) = self.stores.get(&from) {
            sender.opened.inbox.report(&feedback);
        }
    }

    /// Flushes the engine of a store and compacts its log.
    pub(crate) fn flush(&mut self, number: u64) {
        let store = self.store(number);
        if let Err(error) = log_gc::flush_and_compact(&store.engine, &store.opened.log, || ()) {
            self.mark_dead(number, &error.to_string());
        }
    }

    /// Makes the peer of a store the leader. Returns its term.
    pub(crate) fn elect(&mut self, number: u64) -> RaftTerm {
        for _ in 0..200 {
            self.tick(1);
            if let Some(leader) = self.leader() {
                if leader == number {
                    return self.peer_info(number).term;
                }
                let to = self.peer_info(number).peer;
                let _ = self.admin(AdminCommand::TransferLeader(to));
            }
        }
        panic!("store {number} does not come to lead");
    }

    /// Returns the store of the leader, once it has applied an entry of its term.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leads = |store: &&TestStore| {
            store.opened.router.regions().iter().any(|peer_info| peer_info.is_serving)
        };
        self.stores.values().find(leads).map(|store| store.id.get())
    }

    pub(crate) fn peer_info(&self, number: u64) -> Arc<PeerInfo> {
        let peer_infos = self.stores[&number].opened.router.regions();
        peer_infos.first().expect("a peer on this store").clone()
    }

    pub(crate) fn status(&self, number: u64) -> PeerStatus {
        let core = &self.stores[&number].opened.loops[0];
        core.store.statuses().next().expect("a peer on this store")
    }

    /// Returns the context of a client request to the peer of this store.
    pub(crate) fn request_context(&self, number: u64) -> RequestContext {
        context(&self.peer_info(number))
    }

    /// Polls a future while the stores run, until it completes or they are idle.
    pub(crate) fn poll<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        let mut context = Context::from_waker(Waker::noop());
        for _ in 0..4 {
            if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
                return Some(output);
            }
            self.run_until_idle();
        }
        None
    }

    /// Like [`TestCluster::poll`], but the future must complete.
    pub(crate) fn run<T>(&mut self, future: impl Future<Output = T>) -> T {
        self.poll(future).expect("the stores are idle, but the future is pending")
    }

    /// Writes a pair through the peer of a store.
    pub(crate) fn put(&mut self, number: u64, key: &str, value: &str) -> Result<(), ProposalError> {
        let answer = self.try_put(number, key, value);
        answer.expect("the stores are idle, but the future is pending")
    }

    /// Like [`TestCluster::put`]. Returns `None` if the stores become idle without a result.
    pub(crate) fn try_put(
        &mut self,
        number: u64,
        key: &str,
        value: &str,
    ) -> Option<Result<(), ProposalError>> {
        let replica = match self.router(number).replica(&self.request_context(number)) {
            Ok(replica) => replica,
            Err(refusal) => return Some(Err(refusal.into())),
        };
        let term = self.peer_info(number).term;
        self.poll(replica.propose(term, put_batch(key, value.as_bytes()), Box::new(())))
    }

    /// Returns the peer of the region with this key on a store.
    pub(crate) fn peer_for_key(&self, number: u64, key: &str) -> Arc<PeerInfo> {
        find_peer(&self.router(number), key).expect("some region has it")
    }

    /// Returns the replica of the region with this key, with an up-to-date request context.
    pub(crate) fn replica(&self, number: u64, key: &str) -> Result<Replica, RegionError> {
        self.router(number).replica(&context(&self.peer_for_key(number, key)))
    }

    /// Returns the first replica of a store for reads, also on a follower.
    pub(crate) fn any_replica(&self, number: u64) -> Replica {
        let context = RequestContext { replica_read: true, ..self.request_context(number) };
        self.router(number).replica(&context).expect("it has data")
    }

    /// Returns the region with this key, as a store knows it.
    pub(crate) fn region(&self, number: u64, key: &str) -> Region {
        Region::clone(&self.peer_for_key(number, key).region)
    }

    /// Writes to the region with this key. Returns `None` if the stores become idle without a
    /// result.
    pub(crate) fn write(&mut self, number: u64, key: &str) -> Option<Result<(), ProposalError>> {
        let replica = match self.replica(number, key) {
            Ok(replica) => replica,
            Err(refusal) => return Some(Err(refusal.into())),
        };
        let view = match self.poll(replica.read_view())? {
            Ok(view) => view,
            Err(refusal) => return Some(Err(refusal.into())),
        };
        self.poll(replica.propose(view.term, put_batch(key, b"value"), Box::new(())))
    }

    /// Returns all pairs of a store.
    pub(crate) fn data(&self, number: u64) -> Vec<(Bytes, Bytes)> {
        let view = self.stores[&number].engine.snapshot();
        let mut pairs = view.iter(Cf::Default, &KeyRange::ALL, Order::Forward);
        std::iter::from_fn(|| pairs.next().expect("memory")).collect()
    }

    /// Runs an admin command on the leader.
    pub(crate) fn admin(&mut self, command: AdminCommand) -> Result<(), ProposalError> {
        let leader = self.leader().expect("there is a leader");
        self.admin_on(leader, &self.peer_info(leader).region, command)
    }

    /// Runs an admin command on the peer of a region on this store.
    pub(crate) fn admin_on(
        &mut self,
        number: u64,
        region: &Region,
        command: AdminCommand,
    ) -> Result<(), ProposalError> {
        self.run(self.router(number).admin(region.id, region.epoch, command))
    }

    /// Runs a single membership change on the leader.
    pub(crate) fn change_peer(&mut self, change: PeerChange) -> Result<(), ProposalError> {
        self.admin(AdminCommand::ChangePeers(vec![change]))
    }

    /// Reads a key through the peer of a store.
    pub(crate) fn get(&mut self, number: u64, key: &str) -> Result<Option<String>, RegionError> {
        let replica = self.router(number).replica(&self.request_context(number))?;
        let view = self.run(replica.read_view())?;
        let value = view.snapshot.get(Cf::Default, key.as_bytes()).expect("memory");
        Ok(value.map(|value| String::from_utf8(value.to_vec()).expect("text")))
    }

    /// Returns the value in the engine of a store, without a leader.
    pub(crate) fn stored_value(&self, number: u64, key: &str) -> Option<String> {
        let view = self.stores[&number].engine.snapshot();
        let value = view.get(Cf::Default, key.as_bytes()).expect("memory")?;
        Some(String::from_utf8(value.to_vec()).expect("text"))
    }
}

impl TestStore {
    /// Executes the output of an iteration. After an error the store has crashed.
    fn execute(&mut self, mut out: Outbox, syncs_first: bool) -> Result<(), String> {
        self.reports.append(&mut out.reports);
        let apply = std::mem::take(&mut out.apply);
        let tasks = std::mem::take(&mut out.tasks);
        if syncs_first {
            self.write(out)?;
            return self.apply(apply, tasks);
        }
        self.apply(apply, tasks)?;
        self.write(out)
    }

    fn apply(&mut self, round: Vec<ApplyMsg>, tasks: Vec<BackgroundTask>) -> Result<(), String> {
        if self.is_apply_stalled {
            self.unapplied.push((round, tasks));
            return Ok(());
        }
        let core = &mut self.opened.loops[0];
        let applied = core.apply.handle(round).map_err(|error| error.to_string())?;
        if !applied.is_empty() {
            core.mailbox.send(StoreMsg::Applied(applied));
        }
        if self.is_task_stalled {
            self.stalled_tasks.extend(tasks);
            return Ok(());
        }
        self.run(tasks)
    }

    fn write(&mut self, out: Outbox) -> Result<(), String> {
        if self.is_disk_stalled {
            self.stalled.push(out);
            return Ok(());
        }
        self.sync(out)
    }

    fn run(&mut self, tasks: Vec<BackgroundTask>) -> Result<(), String> {
        for task in tasks {
            let done = task.run(&self.engine).map_err(|error| error.to_string())?;
            route_result(std::slice::from_ref(&self.opened.loops[0].mailbox), 0, done);
        }
        Ok(())
    }

    fn sync(&mut self, out: Outbox) -> Result<(), String> {
        if out.log.is_empty() {
            return Ok(());
        }
        let log = &self.opened.log;
        let written = log.write(&out.log);
        let synced = written.and_then(|written| log.sync(&written));
        synced.map_err(|error| format!("{error:?}"))?;
        self.opened.loops[0].mailbox.send(StoreMsg::Synced(out.after_sync));
        Ok(())
    }
}

/// Like [`TestCluster::write`], but there must be a result.
pub(crate) fn put(cluster: &mut TestCluster, number: u64, key: &str) -> Result<(), ProposalError> {
    cluster.write(number, key).expect("the stores are idle, but the future is pending")
}

/// Creates an initial region on a machine.
pub(crate) fn bootstrap_region(machine: &Machine, region: Region) -> Result<(), EngineError> {
    let mut born = WriteBatch::new();
    meta::save_initial_region(region, &mut born);
    machine.engine.write(&born)?;
    machine.engine.flush()
}

/// Transfers all chunks of a snapshot.
pub(crate) fn transfer_snapshot(
    mut builder: SnapshotBuilder,
    snapshot_dir: &SnapshotDir,
    now: Moment,
) -> Result<ReceivedSnapshot, String> {
    let mut next = || match builder.next_chunk() {
        Ok(chunk) => Ok(chunk.expect("the last one completes it").encoded().clone()),
        Err(error) => Err(error.to_string()),
    };
    let begun = snapshot_dir.begin_receive(next()?, now).map_err(|error| error.to_string())?;
    let mut receiving = match begun {
        ReceiveStart::Present(received) => return Ok(received),
        ReceiveStart::Receiving(receiving) => receiving,
    };
    loop {
        let taken = receiving.on_chunk(next()?, now).map_err(|error| error.to_string())?;
        if let Some(received) = taken {
            return Ok(received);
        }
    }
}

/// Polls a future once, without running the stores.
pub(crate) fn poll_once<T>(future: &mut (impl Future<Output = T> + Unpin)) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}
