//! Transfer of a region that is larger than the memory for it, from one store loop to another.
//!
//! ```sh
//! KIVA_SNAPSHOT_MIB=1024 cargo test -p kiva-server --test transport little_memory
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, ClusterId, Epoch, KeyRange, Moment, RegionId, fixtures};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::tree::{Options as TreeOptions, TreeEngine};
use kiva_engine::{
    Cf, Engine, EngineError, EngineSnapshot, Health, Ingestion, Iter, Order, Size, WriteBatch,
};
use kiva_raftlog::Log;
use kiva_raftlog::disk::{Disk, FileDisk, MemoryDisk};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::message::{AdminCommand, PeerStatus};
use kiva_raftstore::meta::{self};
use kiva_raftstore::open::{self, OpenedStore};
use kiva_raftstore::options::Options;
use kiva_raftstore::placement::NoScheduler;
use kiva_raftstore::router::{RequestContext, Router};
use kiva_raftstore::runtime::{LoopParts, StoreThreads};
use kiva_raftstore::snapshot::SnapshotDir;
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::runtime::{RunningServer, ShutdownTrigger, shutdown};
use kiva_server_transport::network::{LocalStore, Network, TransportOptions};
use tonic::service::Routes;

use crate::node::{AddressBook, CLUSTER, listen, peer, store};
use crate::parts::{GeneratedView, WatchedDisk};

const MIB: u64 = 1024 * 1024;

/// Size of each value in bytes.
const VALUE_SIZE: u64 = 64 * 1024;

/// Upper limit for chunks, windows and sockets together. The windows alone have 8 MiB.
const HELD_MAX: u64 = 16 * MIB;

/// Engine with a region that is generated while it is read.
struct GeneratedEngine {
    memory: MemoryEngine,
    data: GeneratedView,
}

/// Snapshot of this engine.
struct GeneratedEngineView {
    memory: Arc<dyn EngineSnapshot>,
    data: GeneratedView,
}

impl EngineSnapshot for GeneratedEngineView {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<bytes::Bytes>, EngineError> {
        self.memory.get(cf, key)
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        match cf {
            Cf::Default => self.data.iter(cf, range, order),
            _ => self.memory.iter(cf, range, order),
        }
    }
}

impl Engine for GeneratedEngine {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        Arc::new(GeneratedEngineView { memory: self.memory.snapshot(), data: self.data.clone() })
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.memory.write(batch)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.memory.flush()
    }

    fn begin_ingestion(&self) -> Box<dyn Ingestion> {
        self.memory.begin_ingestion()
    }

    fn approximate_size(&self, cf: Cf, _: &KeyRange) -> Size {
        let keys = if cf == Cf::Default { self.data.pairs } else { 0 };
        Size { bytes: keys * VALUE_SIZE, keys }
    }

    fn health(&self) -> Health {
        self.memory.health()
    }
}

/// Clock at a quarter of the speed, so that load from other tests does not cause an election.
struct SlowClock;

impl Clock for SlowClock {
    fn now(&self) -> Moment {
        Moment::after_start(SystemClock.now().elapsed() / 4)
    }

    fn wall_ms(&self) -> u64 {
        SystemClock.wall_ms()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        SystemClock.sleep(duration * 4)
    }
}

/// Store with its threads.
struct RunningStore {
    router: Router,
    _threads: StoreThreads,
    _network: Network,
    serving: Option<(ShutdownTrigger, RunningServer)>,
}

impl RunningStore {
    fn start(
        id: u64,
        address_book: &AddressBook,
        engine: Arc<dyn Engine>,
        disk: Arc<dyn Disk>,
    ) -> Self {
        let clock: Arc<dyn Clock> = Arc::new(SlowClock);
        let opened =
            Log::open(Arc::new(MemoryDisk::new()), kiva_raftlog::Options::default()).unwrap();
        let options = Options::new(id);
        let assembly =
            open::open(store(id), &options, &engine, opened, clock.clone(), 1, &LostPeers::NONE)
                .unwrap();
        let OpenedStore { router, inbox, loops: cores, log } = assembly;
        let me = LocalStore { cluster: ClusterId::new(CLUSTER).unwrap(), store: store(id) };
        let mut options = TransportOptions::new(id);
        options.snapshot_bytes_per_second = None;
        let addresses = Arc::new(address_book.clone());
        let folder = SnapshotDir::open(disk, Moment::default()).unwrap();
        let network =
            Network::start(me, addresses, inbox, folder, Arc::new(SystemClock), options).unwrap();
        let (trigger, stop) = shutdown();
        let service = network.service(stop.clone());
        let (address, serving) = listen(Routes::new(service.into_server()), stop);
        address_book.note(id, address);
        let loops = cores.into_iter().map(|core| LoopParts {
            store: core.store,
            apply: core.apply,
            mailbox: core.mailbox,
            transport: Box::new(network.transport()),
            placement: Box::new(NoScheduler),
        });
        let threads = StoreThreads::start(loops.collect(), engine, log, clock, ()).unwrap();
        let serving = Some((trigger, serving));
        Self { router, _threads: threads, _network: network, serving }
    }

    async fn status(&self) -> PeerStatus {
        self.router.inspect(RegionId::new(2).unwrap()).await.unwrap()
    }

    /// Writes one key. Returns true once a majority has it.
    async fn write(&self) -> bool {
        let standing = self.router.regions().remove(0);
        let header = RequestContext::to(&standing);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, b"~", b"after all of it");
        let replica = self.router.replica(&header).unwrap();
        replica.propose(standing.term, batch, Box::new(())).await.is_ok()
    }
}

impl Drop for RunningStore {
    fn drop(&mut self) {
        if let Some((trigger, serving)) = self.serving.take() {
            trigger.request();
            serving.join();
        }
    }
}

/// Covers 2C-snapshot-big: at any time only a few chunks have been read and are not on the
/// receiver's disk yet, and neither peer changes its term.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_region_is_sent_in_little_memory_without_an_election() {
    let mib = std::env::var("KIVA_SNAPSHOT_MIB").map_or(48, |mib| mib.parse().unwrap());
    let data = GeneratedView::new(mib * MIB / VALUE_SIZE, VALUE_SIZE as usize);
    let source = GeneratedEngine { memory: MemoryEngine::new(), data: data.clone() };
    let region = fixtures::region(2, "", "", Epoch::FIRST, vec![peer(21, 1)]);
    let mut born = WriteBatch::new();
    meta::save_initial_region(region.clone(), &mut born);
    source.write(&born).unwrap();
    source.flush().unwrap();

    let folder = tempfile::tempdir().unwrap();
    let target = TreeEngine::open(folder.path().join("data"), TreeOptions::default()).unwrap();
    let target: Arc<dyn Engine> = Arc::new(target);
    let disk = Arc::new(FileDisk::open(&folder.path().join("snapshots")).unwrap());
    let held_max = Arc::new(AtomicU64::new(0));
    let seen = data.clone();
    let most = held_max.clone();
    let disk = WatchedDisk::over(disk, move |write| {
        // The first write is a header, the others are chunks of the same size.
        let written = write.saturating_sub(1) * MIB;
        most.fetch_max(seen.bytes_read().saturating_sub(written), Ordering::SeqCst);
    });

    let address_book = AddressBook::default();
    let one = RunningStore::start(1, &address_book, Arc::new(source), Arc::new(MemoryDisk::new()));
    let two = RunningStore::start(2, &address_book, target.clone(), Arc::new(disk));
    while !one.router.regions()[0].is_serving {
        one.status().await;
    }
    let before = one.status().await.raft;
    let add = AdminCommand::ChangePeers(vec![PeerChange::Add(peer(22, 2))]);
    one.router.admin(region.id, region.epoch, add).await.unwrap();
    // The majority of two peers includes the new one, so this waits for the snapshot.
    while !one.write().await {}

    let leader = one.status().await.raft;
    let follower = two.status().await.raft;
    assert_eq!(leader.hard_state.term, before.hard_state.term);
    assert_eq!(leader.counters.campaigns, before.counters.campaigns);
    assert_eq!(follower.counters.campaigns, 0);
    assert_eq!(leader.counters.snapshots_sent, 1);
    let held = held_max.load(Ordering::SeqCst);
    assert!((1..HELD_MAX).contains(&held), "{held} bytes were in transit at a time");
    let mut pairs = target.snapshot().iter(Cf::Default, &KeyRange::ALL, Order::Forward);
    let mut count = 0;
    while pairs.next().unwrap().is_some() {
        count += 1;
    }
    assert!(count >= data.pairs, "{count} of {} pairs", data.pairs);
    drop((pairs, one, two));
}
