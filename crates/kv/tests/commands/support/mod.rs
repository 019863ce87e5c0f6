//! In-memory store with a manual clock.

use std::future::ready;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

pub(crate) use futures_executor::block_on;
use kiva_api::store::{PutPair, RangeChange, RawBatchPut, RawGet, RawScan};
use kiva_base::clock::BoxFuture;
use kiva_base::error::Assertion;
use kiva_base::{
    Epoch, Key, KeyRange, ManualClock, Moment, Peer, PeerId, PeerRole, Region, RegionId, StoreId,
    Timestamp, fixtures,
};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, EngineError, EngineSnapshot, Health, Ingestion, Size, WriteBatch};
use kiva_kv::future_ts::TimestampSource;
use kiva_kv::range_journal::RangeJournalPort;
use kiva_kv::{ApiVersion, CommandContext, Error, Executor, ReadCommand, WriteCommand};
use kiva_kv::{ExecutorPorts, InlinePool};
use kiva_raftlog::Log;
use kiva_raftlog::disk::MemoryDisk;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::meta::{self, RegionRecord};
use kiva_raftstore::observer::RegionObserver;
use kiva_raftstore::open;
use kiva_raftstore::options::Options;
use kiva_raftstore::placement::{Placement, PlacementCommand, RegionReport, SplitIdRequest};
use kiva_raftstore::router::Router;
use kiva_raftstore::runtime::{LoopParts, StoreThreads};
use kiva_raftstore::split::NewRegionIds;
use kiva_raftstore::transport::{Envelope, OutgoingSnapshot, Transport};
use kiva_txn::{Mutation, MutationOp, PessimisticLock, Prewrite};

/// Threshold of the slow query log.
pub(crate) const SLOW_FROM: Duration = Duration::from_secs(1);

/// Engine that calls a function after each write, before the write is reported.
pub(crate) struct ObservedEngine {
    pub(crate) engine: MemoryEngine,
    pub(crate) after_write: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Engine for ObservedEngine {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        self.engine.snapshot()
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.engine.write(batch)?;
        self.after_write.get().into_iter().for_each(|call| call());
        Ok(())
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.engine.flush()
    }

    fn begin_ingestion(&self) -> Box<dyn Ingestion> {
        self.engine.begin_ingestion()
    }

    fn approximate_size(&self, cf: Cf, range: &KeyRange) -> Size {
        self.engine.approximate_size(cf, range)
    }

    fn health(&self) -> Health {
        self.engine.health()
    }
}

/// Scheduler that has handed out every timestamp, unless a test sets another source.
#[derive(Default)]
pub(crate) struct LateScheduler(OnceLock<Arc<dyn TimestampSource>>);

impl LateScheduler {
    pub(crate) fn set_timestamp_source(&self, source: Arc<dyn TimestampSource>) {
        assert!(self.0.set(source).is_ok(), "the source is set once");
    }
}

impl TimestampSource for LateScheduler {
    fn fresh_timestamp(&self) -> BoxFuture<'static, Option<Timestamp>> {
        match self.0.get() {
            Some(source) => source.fresh_timestamp(),
            None => Box::pin(ready(Some(Timestamp::MAX.prev()))),
        }
    }
}

impl RangeJournalPort for LateScheduler {
    fn record(&self, _: RangeChange, _: bool) -> BoxFuture<'_, Result<Timestamp, String>> {
        Box::pin(ready(Ok(Timestamp(1))))
    }
}

/// Store with one region.
pub(crate) struct Store {
    pub(crate) engine: MemoryEngine,
    /// Disk of the log.
    pub(crate) disk: MemoryDisk,
    pub(crate) log: Log,
    pub(crate) executor: Executor,
    pub(crate) ports: ExecutorPorts,
    pub(crate) scheduler: Arc<LateScheduler>,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) threads: StoreThreads,
    /// Dangles once one of the threads has ended.
    pub(crate) is_alive: Weak<()>,
    pub(crate) ctx: CommandContext,
}

impl Store {
    /// Creates a store of an API version 1 cluster, whose region covers all keys.
    pub(crate) fn new() -> Self {
        Self::with(ApiVersion::V1, KeyRange::ALL)
    }

    pub(crate) fn with(api: ApiVersion, range: KeyRange) -> Self {
        Self::on(MemoryEngine::new(), api, range)
    }

    /// Creates a store on this engine, and bootstraps its region.
    pub(crate) fn on(engine: MemoryEngine, api: ApiVersion, range: KeyRange) -> Self {
        Self::with_peers(engine, api, range, &[PeerRole::Voter])
    }

    /// Creates a store whose region has a second replica, on a store that never answers.
    pub(crate) fn with_learner() -> Self {
        let roles = [PeerRole::Voter, PeerRole::Learner];
        Self::with_peers(MemoryEngine::new(), ApiVersion::V1, KeyRange::ALL, &roles)
    }

    fn with_peers(
        engine: MemoryEngine,
        api: ApiVersion,
        range: KeyRange,
        roles: &[PeerRole],
    ) -> Self {
        let mut initial = WriteBatch::new();
        let peer = |(&role, store)| Peer { role, ..fixtures::voter(2 + store, store) };
        let region = Region {
            id: RegionId::new(2).expect("not zero"),
            range,
            epoch: Epoch { conf_ver: 1, version: 5 },
            peers: roles.iter().zip(1..).map(peer).collect(),
        };
        meta::save_initial_region(region, &mut initial);
        engine.write(&initial).expect("memory");
        engine.flush().expect("memory");
        Self::reopen(engine, MemoryDisk::new(), api)
    }

    /// Opens a store on existing data.
    pub(crate) fn reopen(engine: MemoryEngine, disk: MemoryDisk, api: ApiVersion) -> Self {
        let shared_engine = Arc::new(engine.clone());
        Self::reopen_through(shared_engine, engine, disk, api)
    }

    /// Opens a store on existing data, through a wrapper around the engine.
    pub(crate) fn reopen_through(
        shared_engine: Arc<dyn Engine>,
        engine: MemoryEngine,
        disk: MemoryDisk,
        api: ApiVersion,
    ) -> Self {
        let options =
            kiva_kv::Options { slow_query_threshold: Some(SLOW_FROM), ..kiva_kv::Options::new(7) };
        Self::open(shared_engine, engine, disk, api, options)
    }

    /// Restarts the store with these options after a power failure.
    pub(crate) fn crash(self, options: kiva_kv::Options) -> Self {
        let (engine, disk) = (self.engine.crash(0), self.disk.crash(&mut |_| 0));
        Self::open(Arc::new(engine.clone()), engine, disk, self.executor.api(), options)
    }

    fn open(
        shared_engine: Arc<dyn Engine>,
        engine: MemoryEngine,
        disk: MemoryDisk,
        api: ApiVersion,
        options: kiva_kv::Options,
    ) -> Self {
        let store = StoreId::new(1).expect("not zero");
        let clock = early_clock();
        let alive = Arc::new(());
        let is_alive = Arc::downgrade(&alive);
        let log_options = kiva_raftlog::Options { segment_size: 1024 * 1024 };
        let opened = Log::open(Arc::new(disk.clone()), log_options).expect("memory");
        let is_restart = !opened.regions.is_empty();
        let mut assembly = open::open(
            store,
            &Options::new(1),
            &shared_engine,
            opened,
            clock.clone(),
            1,
            &LostPeers::NONE,
        )
        .expect("the initial region");
        let router = assembly.router.clone();
        let scheduler = Arc::new(LateScheduler::default());
        let ports = ExecutorPorts {
            clock: clock.clone(),
            pool: Arc::new(InlinePool),
            timestamps: scheduler.clone(),
            range_journal: scheduler.clone(),
        };
        let executor = Executor::new(api, router.clone(), ports.clone(), options);
        let observer: Arc<dyn RegionObserver> = Arc::new(executor.concurrency_manager().clone());
        assembly.set_observer(&observer);
        let loops = assembly.loops.into_iter().map(|core| LoopParts {
            store: core.store,
            apply: core.apply,
            mailbox: core.mailbox,
            transport: Box::new(SingleStore),
            placement: Box::new(IdAllocator { router: router.clone(), last: 100 }),
        });
        let log = assembly.log;
        let threads =
            StoreThreads::start(loops.collect(), shared_engine, log.clone(), clock.clone(), alive)
                .expect("threads");
        // A single replica leads as soon as its vote is durable. After a restart it must first wait
        // until a lease from before has expired, and beside a learner for its election timeout.
        while !router.regions()[0].is_serving {
            if is_restart || router.regions()[0].region.peers.len() > 1 {
                clock.advance(Duration::from_secs(1));
            }
            block_on(router.inspect(RegionId::new(2).expect("not zero")));
        }
        let ctx = CommandContext {
            region: 2,
            epoch: Some(Epoch { conf_ver: 1, version: 5 }),
            peer: 3,
            store: 1,
            // API version that clients of each mode send.
            api: if api == ApiVersion::V2 { ApiVersion::V2 } else { ApiVersion::V1 },
            ..Default::default()
        };
        Self { engine, disk, log, executor, ports, scheduler, clock, threads, is_alive, ctx }
    }

    pub(crate) fn read<C: ReadCommand>(&self, command: C) -> Result<C::Reply, Error> {
        block_on(self.executor.read(&self.ctx, command))
    }

    pub(crate) fn write<C: WriteCommand>(&self, command: C) -> Result<C::Reply, Error> {
        block_on(self.executor.write(&self.ctx, command))
    }

    pub(crate) fn get(&self, key: &str) -> Option<String> {
        self.get_in(Cf::Default, key)
    }

    pub(crate) fn get_in(&self, cf: Cf, key: &str) -> Option<String> {
        let command = RawGet { cf: cf.name().into(), key: key.to_owned().into() };
        let value = self.read(command).expect("a read");
        value.map(|value| String::from_utf8(value.to_vec()).expect("text"))
    }

    pub(crate) fn put(&self, key: &str, value: &str) {
        self.put_in(Cf::Default, key, value, 0).expect("a write");
    }

    pub(crate) fn put_in(&self, cf: Cf, key: &str, value: &str, ttl_s: u64) -> Result<(), Error> {
        let value = value.to_owned().into();
        let pairs = vec![PutPair { key: key.to_owned().into(), value, ttl_s }];
        self.write(RawBatchPut { cf: cf.name().into(), for_cas: false, pairs })
    }

    pub(crate) fn scan(&self, scan: RawScan) -> String {
        let pairs = self.read(scan).expect("a scan");
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        let pairs: Vec<_> =
            pairs.iter().map(|(k, v)| format!("{}={}", text(k.as_bytes()), text(v))).collect();
        pairs.join(" ")
    }
}

/// Transport of a store without others.
struct SingleStore;

impl Transport for SingleStore {
    fn send(&mut self, _: StoreId, _: Envelope) {}

    fn flush(&mut self) {}

    fn send_snapshot(&mut self, _: StoreId, _: OutgoingSnapshot) {}
}

/// Scheduler that only allocates the ids of new regions, each with one peer.
struct IdAllocator {
    router: Router,
    last: u64,
}

impl Placement for IdAllocator {
    fn report_region(&mut self, _: RegionReport) {}

    fn check_stale_peer(&mut self, _: Arc<RegionRecord>, _: Peer) {}

    fn request_split_ids(&mut self, request: SplitIdRequest) {
        let mut ids = Vec::new();
        for _ in 0..request.count {
            self.last += 2;
            let region = RegionId::new(self.last).expect("not zero");
            let peer = PeerId::new(self.last - 1).expect("not zero");
            ids.push(NewRegionIds { region, peers: vec![peer] });
        }
        let Region { id: region, epoch, .. } = request.record.region;
        self.router.on_placement_command(PlacementCommand::SplitIds { region, epoch, ids });
    }

    fn request_timestamp(&mut self, _: Moment) {}
}

/// Creates a prewrite of these keys, the first of which is the primary.
pub(crate) fn prewrite(mutations: &[(&str, MutationOp)], start_ts: u64) -> Prewrite {
    let key = |key: &str| Key(key.to_owned().into());
    let mutation = |(name, op): &(&str, MutationOp)| Mutation {
        key: key(name),
        op: op.clone(),
        assertion: Assertion::None,
    };
    Prewrite {
        mutations: mutations.iter().map(mutation).collect(),
        primary: key(mutations[0].0),
        start_ts: Timestamp(start_ts),
        lock_ttl_ms: 3_000,
        txn_size: mutations.len() as u64,
        ..Prewrite::default()
    }
}

/// Creates a pessimistic lock request that has seen all commits and returns the value.
pub(crate) fn lock_request(key: &str, txn: u64) -> PessimisticLock {
    let key = Key(key.to_owned().into());
    PessimisticLock {
        keys: vec![(key.clone(), Assertion::None)],
        primary: key,
        start_ts: Timestamp(txn),
        ttl_ms: 3_000,
        for_update_ts: Timestamp(1_000),
        returns_values: true,
        ..PessimisticLock::default()
    }
}

/// Creates a forward scan of the default family.
pub(crate) fn scan(start: &str, end: &str, limit: usize) -> RawScan {
    let key = |text: &str| Key(text.to_owned().into());
    RawScan {
        cf: String::new(),
        start: key(start),
        end: key(end),
        limit,
        key_only: false,
        order: kiva_engine::Order::Forward,
    }
}

/// Returns the bytes that the engine stores under a key.
pub(crate) fn stored(engine: &MemoryEngine, cf: Cf, key: &[u8]) -> Option<Vec<u8>> {
    engine.snapshot().get(cf, key).expect("memory").map(|value| value.to_vec())
}

/// Returns the clock of a store that has just started.
pub(crate) fn early_clock() -> Arc<ManualClock> {
    Arc::new(ManualClock::new(Moment::default(), 1_000_000))
}
