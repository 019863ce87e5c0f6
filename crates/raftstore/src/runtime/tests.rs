//! Reads that race with splits, removals and snapshots, on all threads of two stores under shuttle.
//!
//! A writer counts up in one key, and two readers read it from the replica that is about to lose
//! it. A read must fail, or see every write that was acknowledged before it began. Write *n* has
//! timestamp *n*, so a stale read must see at least its timestamp. Threads switch at each operation
//! of [`crate::sync`], around engine snapshots, and before engine writes.

// The testkit links the build of this crate without shuttle, so its parts are compiled again here.
#[path = "../../../testkit/src/engine.rs"]
#[allow(dead_code, unreachable_pub, reason = "the testkit exports more")]
mod engine;
#[path = "../../../testkit/src/stepped/fixtures.rs"]
#[allow(dead_code, unreachable_pub, reason = "the testkit exports more")]
mod fixtures;
#[path = "../../../testkit/src/stepped/ports.rs"]
#[allow(unreachable_pub, reason = "the testkit exports them")]
mod ports;
mod scheduler;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use engine::{EngineCall, TestEngine};
use fixtures::{
    REGION, bootstrap_region, context, find_peer, full_region, put_batch, region_id, store_id,
};
use kiva_base::{Clock, ManualClock, PeerRole, Region, StoreId, Timestamp};
use kiva_engine::{Cf, Engine, EngineSnapshot};
use kiva_raftlog::Log;
use kiva_raftlog::disk::MemoryDisk;
use ports::{Lockless, start_threads, transfer_snapshot};
use scheduler::{PausingScheduler, READER};
use shuttle::future::block_on;
use shuttle::thread;

use super::{StoreThreads, ThreadEnd, ThreadGuard};
use crate::command::PeerChange;
use crate::lost_peers::LostPeers;
use crate::mailbox::Inbox;
use crate::message::PeerStatus;
use crate::observer::RegionObserver;
use crate::open::{self, OpenedStore};
use crate::options::Options;
use crate::placement::PlacementCommand;
use crate::read_delegate::PeerInfo;
use crate::router::{Replica, RequestContext, Router};
use crate::snapshot::{SnapshotBuilder, SnapshotDir};
use crate::transport::{Envelope, Feedback, OutgoingSnapshot, Transport};

/// Key of the counter. A split moves it to the new region.
const KEY: &str = "x";

/// Fewest and most schedules of each test. Any new lock operation changes all of them.
const SEEDS_MIN: u64 = 20;
const SEEDS_MAX: u64 = 80;

/// Served reads of each kind that a test needs.
const READS_MIN: u64 = 10;

const OPTIONS: Options = Options {
    heartbeat_ticks: 1,
    safe_ts_ticks: 2,
    log_gc_ticks: 4,
    log_entries_max: 2,
    ..Options::new(7)
};

#[test]
fn lease_reads_race_with_the_removal_of_the_leader() {
    check(PeerRole::Voter, World::remove);
}

#[test]
fn follower_reads_race_with_the_removal_of_their_replica() {
    check(PeerRole::Learner, World::remove);
}

#[test]
fn reads_race_with_a_split_and_the_removal_of_the_new_half() {
    check(PeerRole::Learner, |world, store| {
        world.split();
        world.tick_until(|| store.peer().is_some_and(|peer| peer.region.id.get() != REGION));
        world.remove(store);
    });
}

#[test]
fn reads_race_with_a_snapshot_of_a_smaller_range() {
    check(PeerRole::Learner, |world, store| {
        world.last_connected.store(0, SeqCst);
        world.split();
        let leader = &world.stores[0];
        let split = leader.status().expect("a peer").state.applied.index;
        // A leader keeps entries in memory for its active followers.
        let is_cut_off = |status: PeerStatus| status.raft.progress.iter().any(|it| !it.is_active);
        world.tick_until(|| leader.status().is_some_and(is_cut_off));
        world.tick_until(|| {
            leader.put("a", 0);
            leader.status().is_some_and(|status| status.state.truncated.index >= split)
        });
        // The new region's snapshot would bring the key back.
        world.last_connected.store(REGION, SeqCst);
        world.tick_until(|| count(&*store.router.engine().snapshot()) == 0);
    });
}

/// Runs a change under each seed. Store 1 has a voter, and store 2 a peer with `role`. The store
/// under test is the learner's if there is one, and otherwise the leader's.
fn check(role: PeerRole, change: fn(&World, &Store)) {
    let served = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    let has_enough = || served.iter().all(|count| count.load(SeqCst) >= READS_MIN);
    for seed in (0..SEEDS_MAX).take_while(|&seed| seed < SEEDS_MIN || !has_enough()) {
        let mut config = shuttle::Config::new();
        config.stack_size = 1 << 20;
        config.failure_persistence = shuttle::FailurePersistence::None;
        // Shuttle warns that it treats relaxed atomics as sequentially consistent.
        config.silence_warnings = true;
        let served = served.clone();
        shuttle::Runner::new(PausingScheduler::new(seed), config).run(move || {
            for read in race(role, change) {
                assert!(read.found >= read.required, "seed {seed}: {read:?}");
                served[usize::from(read.is_stale)].fetch_add(1, SeqCst);
            }
        });
    }
    assert!(has_enough(), "too few reads: {served:?}");
}

/// Runs the change beside a writer and two readers. Returns the reads that were served.
fn race(role: PeerRole, change: fn(&World, &Store)) -> Vec<Read> {
    let (world, threads) = World::start(role);
    world.tick_until(|| world.leader().is_some());
    let leader = world.leader().map_or(0, |(_, peer)| position(peer.peer.store));
    let tested = if role == PeerRole::Learner { 1 } else { leader };
    let shared = world.clone();
    let writer = thread::spawn(move || shared.count_up());
    world.tick_until(|| !world.stores[tested].router.safe_ts(region_id(REGION)).is_zero());
    let readers = [false, true].map(|is_stale| {
        let world = world.clone();
        let read = move || {
            let attempts = (0..).take_while(|_| !world.is_over.load(SeqCst));
            Vec::from_iter(attempts.filter_map(|_| world.read(&world.stores[tested], is_stale)))
        };
        thread::Builder::new().name(READER.into()).spawn(read).expect("no system thread")
    });
    let before = world.acknowledged.load(SeqCst);
    world.tick_until(|| world.acknowledged.load(SeqCst) > before + 1);

    change(&world, &world.stores[tested]);

    world.is_over.store(true, SeqCst);
    for store in threads {
        // A graceful shutdown would wait for the clock.
        drop(ThreadGuard { group: store.inline.group.clone(), how: ThreadEnd::Failed });
    }
    writer.join().expect("no thread panics");
    readers.into_iter().flat_map(|reader| reader.join().expect("no thread panics")).collect()
}

/// Served read, with the smallest count that it may find.
#[derive(Debug)]
struct Read {
    is_stale: bool,
    required: u64,
    found: u64,
}

/// Two stores and the network between them.
struct World {
    stores: [Store; 2],
    clock: ManualClock,
    /// Last acknowledged count, which is also the scheduler's timestamp.
    acknowledged: Arc<AtomicU64>,
    /// Largest id of a region whose messages arrive.
    last_connected: AtomicU64,
    is_over: AtomicBool,
}

/// Opens a new store with its peer of the region. Its engine lets threads switch.
fn open_store(number: u64, region: &Region, clock: &ManualClock) -> OpenedStore {
    let engine = TestEngine::default();
    bootstrap_region(&engine, region.clone()).expect("memory");
    let switch = |call: EngineCall<'_>| {
        use EngineCall::{AfterSnapshot, BeforeSnapshot, BeforeWrite};
        if matches!(call, BeforeSnapshot | AfterSnapshot | BeforeWrite(_)) {
            thread::yield_now();
        }
    };
    let engine: Arc<dyn Engine> = Arc::new(engine.watched(switch));
    let log_options = kiva_raftlog::Options { segment_size: 64 * 1024 };
    let log = Log::open(Arc::new(MemoryDisk::new()), log_options).expect("memory");
    let clock = Arc::new(clock.clone());
    let mut opened =
        open::open(store_id(number), &OPTIONS, &engine, log, clock, 1, &LostPeers::NONE)
            .expect("memory");
    let observer: Arc<dyn RegionObserver> = Arc::new(Lockless);
    opened.set_observer(&observer);
    opened
}

impl World {
    fn start(role: PeerRole) -> (Arc<Self>, Vec<StoreThreads>) {
        let mut region = full_region(2);
        region.peers[1].role = role;
        let clock = ManualClock::default();
        let opened = [1, 2].map(|number| open_store(number, &region, &clock));
        let world = Arc::new(Self {
            stores: opened.each_ref().map(|it| Store {
                router: it.router.clone(),
                inbox: it.inbox.clone(),
                snapshot_dir: SnapshotDir::open(Arc::new(MemoryDisk::new()), clock.now())
                    .expect("memory"),
            }),
            clock,
            acknowledged: Arc::default(),
            last_connected: AtomicU64::new(u64::MAX),
            is_over: AtomicBool::new(false),
        });
        let threads = opened.into_iter().map(|store| {
            let network = Box::new(world.clone());
            let timestamp = world.acknowledged.clone();
            start_threads(store, &world.clock, network, Some(timestamp), Arc::default())
        });
        (world.clone(), threads.collect())
    }

    /// Advances the clock until the condition holds. Shuttle fails a run that does not end.
    fn tick_until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            self.clock.advance(OPTIONS.tick);
            // Shuttle has no timeouts, so a message has to wake the loops.
            self.stores.iter().for_each(|store| drop(store.status()));
        }
    }

    /// Returns the leader of the region with the key.
    fn leader(&self) -> Option<(&Store, Arc<PeerInfo>)> {
        self.stores.iter().find_map(|store| Some((store, store.peer().filter(|it| it.is_serving)?)))
    }

    /// Splits the first region, which store 1 leads.
    fn split(&self) {
        let split = self.stores[0].router.split(region_id(REGION), 1, vec!["m".into()]);
        block_on(split).expect("the only voter leads");
    }

    /// Removes the replica with the key from a store, and waits until its data is deleted.
    fn remove(&self, store: &Store) {
        let peer = store.peer().expect("a replica").peer;
        self.tick_until(|| {
            if let Some((leader, info)) = self.leader() {
                leader.router.on_placement_command(PlacementCommand::ChangePeers {
                    region: info.region.id,
                    epoch: info.region.epoch,
                    changes: vec![PeerChange::Remove(peer)],
                });
            }
            count(&*store.router.engine().snapshot()) == 0
        });
    }

    fn count_up(&self) {
        for count in (1..).take_while(|_| !self.is_over.load(SeqCst)) {
            if self.leader().is_some_and(|(store, _)| store.put(KEY, count)) {
                self.acknowledged.store(count, SeqCst);
            }
        }
    }

    fn read(&self, store: &Store, is_stale: bool) -> Option<Read> {
        let mut required = self.acknowledged.load(SeqCst);
        let replica = store.replica(KEY)?;
        let view = if is_stale {
            required = store.router.safe_ts(replica.region().id).0.max(1);
            replica.stale_read_view(Timestamp(required))
        } else {
            block_on(replica.read_view())
        };
        Some(Read { is_stale, required, found: count(&*view.ok()?.snapshot) })
    }
}

impl Transport for Arc<World> {
    fn send(&mut self, to: StoreId, envelope: Envelope) {
        if envelope.region.get() <= self.last_connected.load(SeqCst) {
            self.stores[position(to)].inbox.deliver([envelope]);
        }
    }

    fn flush(&mut self) {}

    fn send_snapshot(&mut self, to: StoreId, snapshot: OutgoingSnapshot) {
        let meta = snapshot.meta().expect("our own");
        let builder = SnapshotBuilder::new(snapshot.view, meta);
        let Store { inbox, snapshot_dir, .. } = &self.stores[position(to)];
        let file = transfer_snapshot(builder, snapshot_dir, self.clock.now());
        let Envelope { region, from, to, .. } = snapshot.envelope;
        let arrived = region.get() <= self.last_connected.load(SeqCst)
            && file.map(|file| inbox.deliver_snapshot(snapshot.envelope, file)).is_ok();
        let sender = &self.stores[position(from.store)];
        sender.inbox.report(&Feedback::SnapshotSent { region, to, arrived });
    }
}

struct Store {
    router: Router,
    inbox: Inbox,
    snapshot_dir: SnapshotDir,
}

impl Store {
    /// Returns the peer with the key.
    fn peer(&self) -> Option<Arc<PeerInfo>> {
        find_peer(&self.router, KEY)
    }

    /// Returns the status of the first region's peer.
    fn status(&self) -> Option<PeerStatus> {
        block_on(self.router.inspect(region_id(REGION)))
    }

    fn replica(&self, key: &str) -> Option<Replica> {
        let peer = find_peer(&self.router, key)?;
        self.router.replica(&RequestContext { replica_read: true, ..context(&peer) }).ok()
    }

    /// Returns true if the write was acknowledged.
    fn put(&self, key: &str, count: u64) -> bool {
        let batch = put_batch(key, &count.to_be_bytes());
        let replica = self.replica(key);
        replica.is_some_and(|it| block_on(it.propose(it.term(), batch, Box::new(()))).is_ok())
    }
}

fn position(store: StoreId) -> usize {
    store.get() as usize - 1
}

/// Returns the counter, or zero if its key is missing.
fn count(snapshot: &dyn EngineSnapshot) -> u64 {
    let value = snapshot.get(Cf::Default, KEY.as_bytes()).expect("memory");
    value.map_or(0, |value| u64::from_be_bytes(value[..].try_into().expect("a count")))
}
