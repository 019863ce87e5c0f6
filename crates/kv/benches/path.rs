//! Cost of requests in a store, without the network.
//!
//! ```sh
//! cargo bench -p kiva-kv --bench path -- put 16 1000
//! ```
//!
//! A store with a single replica runs on one thread. Commands pass through the executor, the
//! router, the store loop, the log (in files) and the apply loop, into an in-memory engine. The
//! clock stands still, so there is no background work. `JOB BURST [REGIONS] COUNT` runs COUNT
//! bursts of BURST concurrent jobs, over the keys of one region or of REGIONS. Two callgrind runs,
//! one with twice the count, give the cost without the startup as their difference; `cargo xtask
//! counts` does this and knows the targets.
//!
//! | job | operation |
//! |---|---|
//! | `put` | raw put of 256 bytes to one of a thousand keys: logged, applied and answered |
//! | `get` | raw get of such a key within the lease |
//! | `commit` | transaction of an official client that writes such a key in one phase |
//! | `two-phases` | the same by a prewrite and a commit |
//! | `read` | get of such a key at a new timestamp |
//! | `scan` | scan of 100 such keys |

use std::collections::VecDeque;
use std::future::Future;
use std::hint::black_box;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{
    Commit, CommitMode, Get, Mutation, MutationOp, Prewrite, PutPair, RangeChange, RawBatchPut,
    RawGet, Scan,
};
use kiva_base::clock::BoxFuture;
use kiva_base::error::Assertion;
use kiva_base::{Clock, Epoch, Key, ManualClock, Moment, RegionId, StoreId, Timestamp, fixtures};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Engine, WriteBatch};
use kiva_kv::future_ts::TimestampSource;
use kiva_kv::range_journal::RangeJournalPort;
use kiva_kv::{ApiVersion, CommandContext, Dispatch, Executor, ExecutorPorts, InlinePool, KeyMode};
use kiva_raftlog::Log;
use kiva_raftlog::disk::FileDisk;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::message::StoreMsg;
use kiva_raftstore::meta;
use kiva_raftstore::open::{self, LoopPair};
use kiva_raftstore::options::Options;

/// Number of keys.
const KEYS: u64 = 1_000;

/// Id of the first region.
const FIRST_ID: u64 = 2;

fn key(number: u64) -> Key {
    Key(format!("key-{number:012}").into())
}

struct BenchStore {
    clock: Arc<ManualClock>,
    core: LoopPair,
    log: Log,
    executor: Executor,
    scheduler: Arc<CountingScheduler>,
    regions: u64,
    messages: VecDeque<StoreMsg>,
    running: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    keys: Vec<Key>,
    value: Bytes,
    next: usize,
    _directory: tempfile::TempDir,
}

/// Stand-in for the scheduler, which counts timestamps.
#[derive(Default)]
struct CountingScheduler(AtomicU64);

impl CountingScheduler {
    fn next(&self) -> Timestamp {
        Timestamp(self.0.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

impl TimestampSource for CountingScheduler {
    fn fresh_timestamp(&self) -> BoxFuture<'static, Option<Timestamp>> {
        Box::pin(std::future::ready(Some(self.next())))
    }
}

impl RangeJournalPort for CountingScheduler {
    fn record(&self, _: RangeChange, _: bool) -> BoxFuture<'_, Result<Timestamp, String>> {
        unreachable!("no range is imported or deleted")
    }
}

impl BenchStore {
    fn new(regions: u64, mode: KeyMode) -> Self {
        let store = StoreId::new(1).expect("not zero");
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let mut initial = WriteBatch::new();
        let boundary = |index: u64| match index {
            0 => Bytes::new(),
            index if index == regions => Bytes::new(),
            index => key(index * KEYS / regions).0,
        };
        for index in 0..regions {
            let id = FIRST_ID + index;
            let peers = vec![fixtures::voter(id + regions, store.get())];
            let region =
                fixtures::region(id, boundary(index), boundary(index + 1), Epoch::FIRST, peers);
            meta::save_initial_region(region, &mut initial);
        }
        engine.write(&initial).expect("memory");
        let directory = tempfile::tempdir().expect("there is space");
        let disk = Arc::new(FileDisk::open(directory.path()).expect("an unlocked directory"));
        let opened = Log::open(disk, kiva_raftlog::Options::default()).expect("nothing is there");
        let clock = Arc::new(ManualClock::new(Moment::default(), 1_000_000));
        let options = Options::new(1);
        let mut assembly =
            open::open(store, &options, &engine, opened, clock.clone(), 1, &LostPeers::NONE)
                .expect("the initial region");
        let kv_options = kiva_kv::Options {
            // Enabled as in a server, but no command is slow.
            slow_query_threshold: Some(Duration::from_secs(1)),
            ..kiva_kv::Options::new(7)
        };
        let scheduler = Arc::new(CountingScheduler::default());
        let ports = ExecutorPorts {
            clock: clock.clone(),
            pool: Arc::new(InlinePool),
            timestamps: scheduler.clone(),
            range_journal: scheduler.clone(),
        };
        let executor = Executor::new(ApiVersion::V1, assembly.router.clone(), ports, kv_options);
        if mode == KeyMode::Txn {
            assembly.set_observer(&(Arc::new(executor.concurrency_manager().clone()) as _));
        }
        let core = assembly.loops.pop().expect("one loop was asked for");
        let mut store = Self {
            clock,
            core,
            log: assembly.log,
            executor,
            scheduler,
            regions,
            messages: VecDeque::new(),
            running: Vec::new(),
            // Created in advance, because a server gets them from decoding.
            keys: (0..KEYS).map(key).collect(),
            value: Bytes::from(vec![7; 256]),
            next: 0,
            _directory: directory,
        };
        for _ in 0..options.lease_ticks {
            store.clock.advance(options.tick);
            store.run_until_idle();
        }
        let region = RegionId::new(FIRST_ID).expect("not zero");
        assert!(store.executor.router().holds_lease(region), "a single replica holds the lease");
        store.executor.router().on_timestamp(store.clock.now(), store.scheduler.next());
        store.run_until_idle();
        store.burst(if mode == KeyMode::Raw { "put" } else { "commit" }, KEYS);
        store
    }

    /// Runs the loops until there is no more work.
    fn run_until_idle(&mut self) {
        let now = self.clock.now();
        loop {
            self.core.mailbox.take(&mut self.messages);
            self.core.store.begin(now);
            while let Some(message) = self.messages.pop_front() {
                self.core.store.handle(message, now);
            }
            let out = self.core.store.end();
            if out.is_empty() {
                return;
            }
            if !out.log.is_empty() {
                let written = self.log.write(&out.log).expect("there is space");
                self.log.sync(&written).expect("there is space");
                self.core.mailbox.send(StoreMsg::Synced(out.after_sync));
            }
            let applied = self.core.apply.handle(out.apply).expect("memory");
            if !applied.is_empty() {
                self.messages.push_back(StoreMsg::Applied(applied));
            }
        }
    }

    /// Returns the next key, and the request context for its region.
    fn next(&mut self) -> (Key, CommandContext) {
        self.next = (self.next + 7) % self.keys.len();
        // Last region that starts at or before the key.
        let index = ((self.next as u64 + 1) * self.regions - 1) / KEYS;
        let ctx = CommandContext {
            region: FIRST_ID + index,
            epoch: Some(Epoch::FIRST),
            peer: FIRST_ID + self.regions + index,
            store: 1,
            api: ApiVersion::V1,
            ..Default::default()
        };
        (self.keys[self.next].clone(), ctx)
    }

    /// Runs this number of concurrent jobs.
    fn burst(&mut self, job: &str, size: u64) {
        let mut running = std::mem::take(&mut self.running);
        running.extend((0..size).map(|_| self.start(job)));
        let mut context = Context::from_waker(Waker::noop());
        loop {
            running.retain_mut(|future| future.as_mut().poll(&mut context) == Poll::Pending);
            if running.is_empty() {
                self.running = running;
                return;
            }
            self.run_until_idle();
        }
    }

    fn start(&mut self, job: &str) -> Pin<Box<dyn Future<Output = ()>>> {
        let executor = self.executor.clone();
        let (key, ctx) = self.next();
        match job {
            "put" => {
                let value = self.value.clone();
                let pairs = vec![PutPair { key, value, ttl_s: 0 }];
                let command = RawBatchPut { cf: String::new(), for_cas: false, pairs };
                Box::pin(async move {
                    command.dispatch(&executor, &ctx).await.expect("a write");
                })
            }
            "get" => {
                let command = RawGet { cf: String::new(), key };
                Box::pin(async move {
                    let value = executor.read(&ctx, command).await.expect("a read");
                    black_box(value.expect("all keys are there"));
                })
            }
            _ => self.start_txn(job, key, ctx),
        }
    }

    /// Starts a job as client-go sends it: with a deadline, and with the store's commit wait.
    fn start_txn(
        &self,
        job: &str,
        key: Key,
        ctx: CommandContext,
    ) -> Pin<Box<dyn Future<Output = ()>>> {
        let executor = self.executor.clone();
        let scheduler = self.scheduler.clone();
        let start_ts = scheduler.next();
        let ctx =
            CommandContext { deadline: Some(self.clock.now() + Duration::from_secs(20)), ..ctx };
        let prewrite = |mode| {
            let op = MutationOp::Put(self.value.clone());
            let mutations = vec![Mutation { key: key.clone(), op, assertion: Assertion::None }];
            Prewrite { mutations, primary: key.clone(), start_ts, mode, ..Prewrite::default() }
        };
        match job {
            "commit" => {
                let command = prewrite(CommitMode::OnePhase);
                Box::pin(async move {
                    let reply = command.dispatch(&executor, &ctx).await.expect("a write");
                    assert!(reply.is_ok_and(|it| it.one_pc_commit_ts > start_ts));
                })
            }
            "two-phases" => {
                let command = prewrite(CommitMode::TwoPhases);
                Box::pin(async move {
                    command.dispatch(&executor, &ctx).await.expect("a write").expect("no rival");
                    let commit = Commit { keys: vec![key], start_ts, commit_ts: scheduler.next() };
                    commit
                        .dispatch(&executor, &ctx)
                        .await
                        .expect("a write")
                        .expect("it has the lock");
                })
            }
            "read" => Box::pin(async move {
                let value = executor.read(&ctx, Get { key, version: start_ts }).await;
                assert!(matches!(value, Ok(Ok(Some(_)))));
            }),
            "scan" => Box::pin(async move {
                let scan = Scan { limit: 100, version: start_ts, ..Scan::default() };
                let pairs = executor.read(&ctx, scan).await.expect("a read");
                assert!(pairs.is_ok_and(|pairs| pairs.len() == 100));
            }),
            _ => panic!("no job is called {job}"),
        }
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (job, burst, regions, count) = match arguments[..] {
        [job, burst, count] | [job, burst, count, "--bench"] => (job, burst, "1", count),
        [job, burst, regions, count, ..] => (job, burst, regions, count),
        _ => panic!("JOB BURST [REGIONS] COUNT"),
    };
    let burst: u64 = burst.parse().expect("a number");
    let count: u64 = count.parse().expect("a number");
    let regions: u64 = regions.parse().expect("a number");
    assert!((1..=KEYS).contains(&regions), "1 to {KEYS} regions");
    let mode = if matches!(job, "put" | "get") { KeyMode::Raw } else { KeyMode::Txn };
    let mut store = BenchStore::new(regions, mode);
    for _ in 0..count {
        store.burst(job, burst);
    }
}
