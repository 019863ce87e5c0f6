//! Bootstrap of a store and a cluster, interrupted by a crash at every step.
//!
//! The scheduler is a real one on a loopback socket. The store's engine is in memory, and the store
//! crashes at a given operation of the engine. Every call to the scheduler lies between two of
//! these operations, so the tests reach every state that a crash can leave behind.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt;
use kiva_base::{KeyRange, RegionId};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, EngineError, EngineSnapshot, Health, Ingestion, Size, WriteBatch};
use kiva_net::Dialer;
use kiva_raftstore::meta::load_regions;
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::runtime::{self, ShutdownTrigger};
use kiva_server_scheduler::scheduler::{self, RunningScheduler};
use kiva_server_store::scheduler_client;

use crate::scheduler::{config, peers};

/// Engine that simulates a crash of its process at one of its operations.
struct CrashingEngine {
    engine: MemoryEngine,
    /// Operations until the crash.
    operations_left: AtomicUsize,
}

struct SimulatedCrash;

impl CrashingEngine {
    fn operate(&self) -> &MemoryEngine {
        if self.operations_left.fetch_sub(1, Ordering::Relaxed) == 0 {
            // Calls no panic hook and prints nothing: the crash is expected.
            resume_unwind(Box::new(SimulatedCrash));
        }
        &self.engine
    }
}

impl Engine for CrashingEngine {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        self.operate().snapshot()
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.operate().write(batch)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.operate().flush()
    }

    fn begin_ingestion(&self) -> Box<dyn Ingestion> {
        self.operate().begin_ingestion()
    }

    fn approximate_size(&self, cf: Cf, range: &KeyRange) -> Size {
        self.engine.approximate_size(cf, range)
    }

    fn health(&self) -> Health {
        self.engine.health()
    }
}

/// Scheduler without a cluster.
struct TestScheduler {
    running: RunningScheduler,
    trigger: ShutdownTrigger,
}

impl TestScheduler {
    fn start(dir: &Path) -> Self {
        let config = config(dir);
        let listener = TcpListener::bind(&config.addr).unwrap();
        let (trigger, shutdown) = runtime::shutdown();
        Self { running: scheduler::run(&config, listener, peers(), shutdown).unwrap(), trigger }
    }

    fn stop(self) {
        self.trigger.request();
        self.running.join().unwrap();
    }

    /// Starts a store that crashes after a number of engine operations. True if it has completed
    /// its registration before.
    async fn register_store(&self, name: &str, engine: &MemoryEngine, operations: usize) -> bool {
        let endpoints = vec![self.running.address().to_string()];
        let (_trigger, shutdown) = runtime::shutdown();
        let joined =
            scheduler_client::connect(Dialer::Tcp, endpoints, Arc::new(SystemClock), shutdown)
                .await;
        let (_, settings, placement) = joined.unwrap();
        let api = settings.api_version;
        let describe = |id| kiva_scheduler::Store::new(id, format!("{name}:1"));
        let crashing = CrashingEngine {
            engine: engine.clone(),
            operations_left: AtomicUsize::new(operations),
        };
        let settling = scheduler_client::register_store(&placement, &crashing, api, &describe);
        match AssertUnwindSafe(settling).catch_unwind().await {
            Ok(settled) => settled.map(|_| true).unwrap(),
            Err(payload) => {
                payload.downcast::<SimulatedCrash>().map(|_| false).expect("nothing else panics")
            }
        }
    }

    /// Regions of the cluster, after a check that they cover each key once.
    fn regions(&self) -> Vec<RegionId> {
        let regions = self.running.scheduler().unwrap().regions(&KeyRange::ALL, 100).unwrap();
        let ranges: Vec<_> = regions.iter().map(|report| &report.region.range).collect();
        assert!(ranges[0].start().is_empty() && ranges[ranges.len() - 1].end().is_empty());
        assert!(ranges.windows(2).all(|pair| pair[0].end() == pair[1].start()), "{ranges:?}");
        regions.iter().map(|report| report.region.id).collect()
    }
}

/// Regions on the disk of a store after a crash that loses all unsynced data.
fn regions_of(engine: &MemoryEngine) -> Vec<RegionId> {
    let found = load_regions(&*engine.crash(0).snapshot()).unwrap();
    found.into_iter().map(|(record, _)| record.region.id).collect()
}

/// Number of operations for a store that does not crash.
const NEVER: usize = usize::MAX;

/// Result of an interrupted bootstrap.
struct Outcome {
    /// The first start has completed without a crash.
    is_complete: bool,
    /// Another store has bootstrapped the cluster.
    is_elsewhere: bool,
}

/// Crashes a store at an operation of its first start, with or without its unsynced writes, and
/// starts it again; with `has_rival` after another store has started.
async fn crash_and_restart(
    dir: &Path,
    crash_at: usize,
    keeps_unsynced: bool,
    has_rival: bool,
) -> Outcome {
    let scheduler = TestScheduler::start(dir);
    let (first, rival) = (MemoryEngine::new(), MemoryEngine::new());
    let is_complete = scheduler.register_store("first", &first, crash_at).await;
    let first = first.crash(if keeps_unsynced { first.unsynced() } else { 0 });
    if has_rival {
        assert!(scheduler.register_store("rival", &rival, NEVER).await);
    }
    assert!(scheduler.register_store("first", &first, NEVER).await);
    let regions = scheduler.regions();
    let (here, there) = (regions_of(&first), regions_of(&rival));
    // All regions are on the store that has bootstrapped the cluster, and none on the other.
    let is_elsewhere = here.is_empty();
    let bootstrapped = if is_elsewhere { &there } else { &here };
    assert_eq!(here.len() + there.len(), regions.len(), "crash at {crash_at}");
    assert!(bootstrapped.iter().all(|region| regions.contains(region)), "crash at {crash_at}");
    scheduler.stop();
    Outcome { is_complete, is_elsewhere }
}

/// Covers 2B-bootstrap: the second start completes an interrupted bootstrap, or undoes it if
/// another store has bootstrapped the cluster in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrap_that_crashes_anywhere_is_completed_or_undone() {
    let dir = tempfile::tempdir().unwrap();
    let mut elsewhere = Vec::new();
    for crash_at in 0.. {
        let path = |name: &str| dir.path().join(format!("{crash_at} {name}"));
        let [one, two, three, four] = ["one", "two", "three", "four"].map(path);
        let (alone, late, alone_with_tail, _) = tokio::join!(
            crash_and_restart(&one, crash_at, false, false),
            crash_and_restart(&two, crash_at, false, true),
            crash_and_restart(&three, crash_at, true, false),
            crash_and_restart(&four, crash_at, true, true),
        );
        assert!(!alone.is_elsewhere && !alone_with_tail.is_elsewhere);
        elsewhere.push(late.is_elsewhere);
        if alone.is_complete {
            break;
        }
    }
    // Until the first store has registered its region, the other one can be first.
    let undone = elsewhere.iter().take_while(|is_elsewhere| **is_elsewhere).count();
    assert!(undone > 3 && elsewhere.len() > undone + 3, "{elsewhere:?}");
    assert!(!elsewhere[undone..].contains(&true), "{elsewhere:?}");
}

/// Each start crashes one operation later than the last one. The store reaches the end with the
/// regions of its first start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_crashes_in_every_start_is_registered_once() {
    let dir = tempfile::tempdir().unwrap();
    let scheduler = TestScheduler::start(dir.path());
    let mut engine = MemoryEngine::new();
    let mut starts = 0;
    while !scheduler.register_store("first", &engine, starts).await {
        engine = engine.crash(0);
        starts += 1;
    }
    assert!(starts > 3, "{starts}");
    assert_eq!(scheduler.running.scheduler().unwrap().stores().len(), 1);
    let mut here = regions_of(&engine);
    let mut regions = scheduler.regions();
    here.sort();
    regions.sort();
    assert_eq!(here, regions);
    scheduler.stop();
}
