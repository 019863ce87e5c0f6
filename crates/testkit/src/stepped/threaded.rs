//! Single store on the product's threads, with a manual clock.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_executor::block_on;
use kiva_api::store::{PutPair, RawBatchPut, RawGet, RawScan};
use kiva_base::{
    Epoch, KeyRange, ManualClock, Moment, Peer, PeerRole, Region, StoreId, Timestamp, fixtures,
};
use kiva_engine::Cf;
use kiva_engine::memory::MemoryEngine;
use kiva_kv::{
    ApiVersion, CommandContext, Error, Executor, ExecutorPorts, ReadCommand, WriteCommand,
};
use kiva_raftlog::Log;
use kiva_raftlog::disk::{Disk, MemoryDisk};
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::mailbox::Inbox;
use kiva_raftstore::options::Options;
use kiva_raftstore::router::Router;
use kiva_raftstore::runtime::StoreThreads;
use kiva_raftstore::transport::{Envelope, OutgoingSnapshot, Transport};

use super::open::StoreSetup;
use super::ports::start_threads;
use super::{REGION, TestMachine, TestOracle, bootstrap_region, region_id, store_id};
use crate::engine::TestEngine;

/// Threshold of the slow query log of a [`ThreadedStore`].
pub const SLOW_FROM: Duration = Duration::from_secs(1);

/// Wall time at which a store starts, in Unix milliseconds.
const WALL_START_MS: u64 = 1_000_000;

/// Last timestamp of the oracle at the start: decades after the wall time.
const ORACLE_START: Timestamp = Timestamp::new(1 << 40, 0);

/// Store 1, which leads [`REGION`]. Its messages to other stores are dropped.
///
/// Its store loop gets only the timestamps that the test sends to the router, and its oracle is
/// far ahead. So a test can make up its timestamps, and none is in the future.
pub struct ThreadedStore {
    /// Engine of the data.
    pub engine: MemoryEngine,
    /// Disk of the log.
    pub disk: MemoryDisk,
    /// Raft log.
    pub log: Log,
    /// Router of the replicas.
    pub router: Router,
    /// Inbox for messages of other stores.
    pub inbox: Inbox,
    /// Executor of commands.
    pub executor: Executor,
    /// Ports of the executor, for tests that put a second one on the replicas.
    pub ports: ExecutorPorts,
    /// Clock of the store.
    pub clock: Arc<ManualClock>,
    /// Source of the timestamps with which the executor tells the past from the future.
    pub oracle: Arc<TestOracle>,
    /// Threads of the store. Dropping them stops it.
    pub threads: StoreThreads,
    /// Dangles once one of the threads has ended.
    pub is_alive: Weak<()>,
    /// Context of a client's commands for the region as it was at the start.
    pub ctx: CommandContext,
}

impl ThreadedStore {
    /// Creates a store of an API version 1 cluster, whose region covers all keys.
    #[expect(clippy::new_without_default, reason = "it starts threads")]
    pub fn new() -> Self {
        Self::with(ApiVersion::V1, KeyRange::ALL)
    }

    /// Creates a store whose region has this range.
    pub fn with(api: ApiVersion, range: KeyRange) -> Self {
        Self::on(MemoryEngine::new(), api, range)
    }

    /// Creates a store on this engine, and bootstraps its region.
    pub fn on(engine: MemoryEngine, api: ApiVersion, range: KeyRange) -> Self {
        Self::with_peers(engine, api, range, &[PeerRole::Voter])
    }

    /// Creates a store whose region has a second replica, on a store that never answers.
    pub fn with_learner() -> Self {
        let roles = [PeerRole::Voter, PeerRole::Learner];
        Self::with_peers(MemoryEngine::new(), ApiVersion::V1, KeyRange::ALL, &roles)
    }

    fn with_peers(
        engine: MemoryEngine,
        api: ApiVersion,
        range: KeyRange,
        roles: &[PeerRole],
    ) -> Self {
        let peer = |(&role, store)| Peer { role, ..fixtures::voter(2 + store, store) };
        let region = Region {
            id: region_id(REGION),
            range,
            epoch: Epoch { conf_ver: 1, version: 5 },
            peers: roles.iter().zip(1..).map(peer).collect(),
        };
        bootstrap_region(&engine, region).expect("memory");
        Self::reopen(TestEngine::new(engine), MemoryDisk::new(), api)
    }

    /// Opens a store on existing data.
    pub fn reopen(engine: TestEngine, disk: MemoryDisk, api: ApiVersion) -> Self {
        let kv_options =
            kiva_kv::Options { slow_query_threshold: Some(SLOW_FROM), ..kiva_kv::Options::new(7) };
        Self::open(engine, disk, api, Options::new(1), kv_options)
    }

    /// Restarts the store with these options after a power failure.
    #[must_use]
    pub fn crash(self, kv_options: kiva_kv::Options) -> Self {
        let engine = TestEngine::new(self.engine.crash(0));
        let disk = self.disk.crash(&mut |_| 0);
        Self::open(engine, disk, self.executor.api(), Options::new(1), kv_options)
    }

    /// Opens a store on existing data with these options, and waits until it serves.
    pub fn open(
        engine: TestEngine,
        disk: MemoryDisk,
        api: ApiVersion,
        options: Options,
        kv_options: kiva_kv::Options,
    ) -> Self {
        let clock = Self::early_clock();
        let oracle = Arc::new(TestOracle::after(ORACLE_START));
        let ports = oracle.ports(clock.clone());
        let setup = StoreSetup {
            id: store_id(1),
            api,
            options,
            kv_options,
            segment_size: 1024 * 1024,
            lost_peers: LostPeers::NONE,
            ports: ports.clone(),
        };
        let is_restart = !disk.list().expect("memory").is_empty();
        let machine = TestMachine { engine, disk, snapshots: MemoryDisk::new() };
        let (replicas, executor, _) = setup.open(&machine).expect("memory");
        let router = replicas.router.clone();
        let inbox = replicas.inbox.clone();
        let log = replicas.log.clone();
        let alive = Arc::new(());
        let is_alive = Arc::downgrade(&alive);
        let threads = start_threads(replicas, &clock, Box::new(NoNetwork), None, alive);
        // A single replica leads as soon as its vote is durable. After a restart it must first wait
        // until a lease from before has expired, and beside a learner for its election timeout.
        // Otherwise the clock stands still: a jump during a sync would look like a slow disk, for
        // which later writes wait on this clock.
        while !router.regions()[0].is_serving {
            if is_restart || router.regions()[0].region.peers.len() > 1 {
                clock.advance(Duration::from_secs(1));
            }
            block_on(router.inspect(region_id(REGION)));
        }
        let leader = router.regions().swap_remove(0);
        let ctx = CommandContext {
            region: REGION,
            epoch: Some(leader.region.epoch),
            peer: leader.peer.id.get(),
            store: leader.peer.store.get(),
            // API version that clients of each mode send.
            api: if api == ApiVersion::V2 { ApiVersion::V2 } else { ApiVersion::V1 },
            client: kiva_kv::ClientCapabilities::STANDARD,
            ..Default::default()
        };
        let engine = machine.engine.memory;
        let disk = machine.disk;
        Self {
            engine,
            disk,
            log,
            router,
            inbox,
            executor,
            ports,
            clock,
            oracle,
            threads,
            is_alive,
            ctx,
        }
    }

    /// Returns a clock like that of a store that has just started.
    pub fn early_clock() -> Arc<ManualClock> {
        Arc::new(ManualClock::new(Moment::default(), WALL_START_MS))
    }

    /// Waits until reads need no other thread, for a test that polls a command a few times only.
    pub fn wait_for_lease(&self) {
        let peer = &self.router.regions()[0];
        let inspect = || block_on(self.router.inspect(peer.region.id));
        loop {
            inspect();
            block_on(self.router.catch_up(peer)).expect("the replica leads");
            // The iteration with the last tick has ended by this second answer.
            inspect();
            if self.router.holds_lease(peer.region.id) {
                return;
            }
            self.clock.advance(Duration::from_millis(100));
        }
    }

    /// Runs a read command to its end.
    pub fn read<C: ReadCommand>(&self, command: C) -> Result<C::Reply, Error> {
        block_on(self.executor.read(&self.ctx, command))
    }

    /// Runs a write command to its end.
    pub fn write<C: WriteCommand>(&self, command: C) -> Result<C::Reply, Error> {
        block_on(self.executor.write(&self.ctx, command))
    }

    /// Reads a raw key of the default family.
    pub fn get(&self, key: &str) -> Option<String> {
        self.get_in(Cf::Default, key)
    }

    /// Reads a raw key.
    pub fn get_in(&self, cf: Cf, key: &str) -> Option<String> {
        let command = RawGet { cf: cf.name().into(), key: key.to_owned().into() };
        let value = self.read(command).expect("a read");
        value.map(|value| String::from_utf8(value.to_vec()).expect("text"))
    }

    /// Writes a raw pair to the default family.
    pub fn put(&self, key: &str, value: &str) {
        self.put_in(Cf::Default, key, value, 0).expect("a write");
    }

    /// Writes a raw pair, which never expires if `ttl_s` is zero.
    pub fn put_in(&self, cf: Cf, key: &str, value: &str, ttl_s: u64) -> Result<(), Error> {
        let value = value.to_owned().into();
        let pairs = vec![PutPair { key: key.to_owned().into(), value, ttl_s }];
        self.write(RawBatchPut { cf: cf.name().into(), for_cas: false, pairs })
    }

    /// Returns the pairs of a raw scan as text: `a=1 b=2`.
    pub fn scan(&self, scan: RawScan) -> String {
        let pairs = self.read(scan).expect("a scan");
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        let pairs: Vec<_> =
            pairs.iter().map(|(k, v)| format!("{}={}", text(k.as_bytes()), text(v))).collect();
        pairs.join(" ")
    }
}

/// Transport of a store without others.
struct NoNetwork;

impl Transport for NoNetwork {
    fn send(&mut self, _: StoreId, _: Envelope) {}

    fn flush(&mut self) {}

    fn send_snapshot(&mut self, _: StoreId, _: OutgoingSnapshot) {}
}
