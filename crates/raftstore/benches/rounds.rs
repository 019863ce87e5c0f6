//! Cost of a write in a store with many regions, where each write goes to another region.
//!
//! ```sh
//! cargo bench -p kiva-raftstore --bench rounds
//! ```
//!
//! An iteration takes 64 writes of 256 bytes through the store loop, the log and the apply loop, on
//! one thread. Disk and engine store nothing, so the regions cause most of the cost. `-- fixed
//! REGIONS COUNT` runs this many iterations and prints nothing. Run it under callgrind with a count
//! and with twice that: the difference is the cost of the iterations.

#[path = "../../raftlog/benches/null_disk/mod.rs"]
mod null_disk;

use std::sync::Arc;

use criterion::{BenchmarkId, Criterion, Throughput};
use futures_channel::oneshot;
use kiva_base::byte_queue::BytePermit;
use kiva_base::{
    Clock, Epoch, KeyRange, ManualClock, Moment, Peer, PeerId, PeerRole, Region, RegionId, StoreId,
};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, EngineError, EngineSnapshot, Health, Ingestion, Size, WriteBatch};
use kiva_raftlog::Log;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::message::StoreMsg;
use kiva_raftstore::meta;
use kiva_raftstore::open::{self, LoopPair};
use kiva_raftstore::options::Options;
use kiva_raftstore::proposal::{ProposalError, WriteProposal};
use kiva_raftstore::read_delegate::PeerInfo;
use null_disk::NullDisk;

/// Allocator of the server: it has a large part in the cost of a write.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Writes of an iteration, as sent by 64 clients.
const WRITES: usize = 64;

/// Engine that keeps its initial data and drops all writes.
struct Forgetful(MemoryEngine);

impl Engine for Forgetful {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        self.0.snapshot()
    }

    fn write(&self, _: &WriteBatch) -> Result<(), EngineError> {
        Ok(())
    }

    fn flush(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn begin_ingestion(&self) -> Box<dyn Ingestion> {
        kiva_engine::memory::MemoryEngine::new().begin_ingestion()
    }

    fn approximate_size(&self, _: Cf, _: &KeyRange) -> Size {
        Size::default()
    }

    fn health(&self) -> Health {
        self.0.health()
    }
}

/// A store whose regions have one replica each.
struct Subject {
    core: LoopPair,
    log: Log,
    /// Status of each region.
    standings: Vec<Arc<PeerInfo>>,
    /// Region of the last write.
    last: usize,
    batch: WriteBatch,
    now: Moment,
}

impl Subject {
    fn new(regions: u64) -> Self {
        let engine = MemoryEngine::new();
        let mut born = WriteBatch::new();
        let store = StoreId::new(1).expect("not zero");
        for number in 0..regions {
            let bound = |at: u64| {
                if at == 0 || at == regions { Vec::new() } else { at.to_be_bytes().to_vec() }
            };
            let range = KeyRange::new(bound(number), bound(number + 1)).expect("it runs forward");
            let id = PeerId::new(number + 1).expect("not zero");
            let peers = vec![Peer { id, store, role: PeerRole::Voter }];
            let id = RegionId::new(number + 1).expect("not zero");
            meta::save_initial_region(Region { id, range, epoch: Epoch::FIRST, peers }, &mut born);
        }
        engine.write(&born).expect("memory takes it");
        let clock = ManualClock::default();
        let now = clock.now();
        let engine: Arc<dyn Engine> = Arc::new(Forgetful(engine));
        let opened =
            Log::open(Arc::new(NullDisk), kiva_raftlog::Options::default()).expect("it is empty");
        let options = Options::new(1);
        let opened =
            open::open(store, &options, &engine, opened, Arc::new(clock), 1, &LostPeers::NONE);
        let mut assembly = opened.expect("nothing is wrong with it");
        let core = assembly.loops.pop().expect("it has one loop");
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, &[7; 16], &[7; 256]);
        let log = assembly.log;
        let standings = Vec::new();
        let mut subject = Self { core, log, standings, last: 0, batch, now };
        // A peer serves as leader once the first entry of its term is applied.
        subject.run(Vec::new());
        subject.standings = assembly.router.regions();
        assert!(subject.standings.iter().all(|standing| standing.is_serving), "they lead");
        subject
    }

    /// Runs iterations until no work is left.
    fn run(&mut self, mut messages: Vec<StoreMsg>) {
        let store = &mut self.core.store;
        loop {
            store.begin(self.now);
            for message in messages.drain(..) {
                store.handle(message, self.now);
            }
            let out = store.end();
            if !out.log.is_empty() {
                let written = self.log.write(&out.log).expect("nothing fails");
                self.log.sync(&written).expect("nothing fails");
                messages.push(StoreMsg::Synced(out.after_sync));
            }
            let applied = self.core.apply.handle(out.apply).expect("nothing fails");
            if !applied.is_empty() {
                messages.push(StoreMsg::Applied(applied));
            }
            if messages.is_empty() {
                return;
            }
        }
    }

    /// Proposes the writes of one iteration, and runs the loops until they are applied.
    fn round(&mut self) {
        let mut answers = Vec::with_capacity(WRITES);
        let mut messages = Vec::with_capacity(WRITES);
        for _ in 0..WRITES {
            // A step that is coprime to their number reaches all regions, in an order that the
            // processor cannot predict.
            self.last = (self.last + 7_919) % self.standings.len();
            let standing = &self.standings[self.last];
            let (waiter, answer) = oneshot::channel::<Result<(), ProposalError>>();
            let write = WriteProposal {
                term: standing.term,
                version: standing.region.epoch.version,
                batch: self.batch.clone(),
                min_commit_ts: None,
                guard: Box::new(()),
                waiter: Some(waiter),
                log_waiter: None,
                permit: BytePermit::default(),
            };
            messages.push(StoreMsg::Propose(standing.region.id, write));
            answers.push(answer);
        }
        self.run(messages);
        for mut answer in answers {
            assert_eq!(answer.try_recv(), Ok(Some(Ok(()))), "the write is applied");
        }
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if let ["fixed", regions, count, ..] = arguments[..] {
        let number = |text: &str| text.parse::<u64>().expect("a number");
        let mut subject = Subject::new(number(regions));
        for _ in 0..number(count) {
            subject.round();
        }
        // Dropping the store is not measured.
        std::mem::forget(subject);
        return;
    }
    let mut criterion = Criterion::default().configure_from_args();
    let mut figures = criterion.benchmark_group("writes to so many regions");
    figures.throughput(Throughput::Elements(WRITES as u64));
    for regions in [1, 16, 256, 4_096] {
        let mut subject = Subject::new(regions);
        let id = BenchmarkId::from_parameter(regions);
        figures.bench_function(id, |bencher| bencher.iter(|| subject.round()));
    }
    figures.finish();
    criterion.final_summary();
}
