//! A store on its own threads: its shutdown, and its end after the failure of one of them.

use std::future::Future;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self};
use std::time::Duration;

use futures_executor::block_on;
use kiva_base::{Epoch, Peer, RegionError};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, Op, Size};
use kiva_kv::ApiVersion;
use kiva_raft::{Body, Index, Round, Term};
use kiva_raftlog::disk::MemoryDisk;
use kiva_raftstore::options::Options;
use kiva_raftstore::proposal::{Guard, ProposalError};
use kiva_raftstore::router::Router;
use kiva_raftstore::split::check::SizeBounds;
use kiva_raftstore::transport::Envelope;
use kiva_testkit::engine::{EngineCall, TestEngine};
use kiva_testkit::stepped::{
    self, REGION, ThreadedStore, bootstrap_region, context, full_region, peer, peer_id, put_batch,
    raft_envelope, region_id,
};

/// Returns an engine with a new region of all keys.
fn new_engine() -> MemoryEngine {
    let engine = MemoryEngine::new();
    bootstrap_region(&engine, full_region(1)).expect("memory");
    engine
}

fn start(engine: &MemoryEngine, disk: &MemoryDisk) -> ThreadedStore {
    ThreadedStore::reopen(TestEngine::new(engine.clone()), disk.clone(), ApiVersion::V1)
}

type Proposed = Pin<Box<dyn Future<Output = Result<(), ProposalError>> + Send>>;

fn propose(router: &Router, key: &str, guard: Guard) -> Proposed {
    let replica = router.replica(&context(&router.regions()[0])).expect("it leads");
    let batch = put_batch(key, b"v");
    Box::pin(async move { replica.propose(replica.term(), batch, guard).await })
}

fn has(engine: &MemoryEngine, key: &str) -> bool {
    engine.snapshot().get(Cf::Default, key.as_bytes()).expect("memory").is_some()
}

/// Writes keys until one is refused, and returns all results.
fn write(router: &Router, writer: usize, done: &AtomicUsize) -> Vec<Result<(), ProposalError>> {
    let mut answers = Vec::new();
    while answers.last().is_none_or(Result::is_ok) {
        let key = format!("{writer} {}", answers.len());
        answers.push(block_on(propose(router, &key, Box::new(()))));
        done.fetch_add(1, Ordering::Relaxed);
    }
    answers
}

/// Covers OPT-bs-shutdown. A request without a response would block this test forever.
#[test]
fn a_shutdown_under_load_answers_every_request_and_joins_its_threads() {
    let (engine, disk) = (new_engine(), MemoryDisk::new());
    let ThreadedStore { router, threads, is_alive, .. } = start(&engine, &disk);
    let done = AtomicUsize::new(0);
    let answers: Vec<_> = thread::scope(|scope| {
        let (router, done) = (&router, &done);
        let writers: Vec<_> =
            (0..8).map(|writer| scope.spawn(move || write(router, writer, done))).collect();
        while done.load(Ordering::Relaxed) < 500 {
            thread::yield_now();
        }
        drop(threads);
        assert!(is_alive.upgrade().is_none());
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });
    let closed = RegionError::Other("store is shutting down".into());
    let late = block_on(propose(&router, "late", Box::new(())));
    assert_eq!(late, Err(closed.clone().into()));
    for (writer, answers) in answers.iter().enumerate() {
        for (number, answer) in answers.iter().enumerate() {
            let is_there = has(&engine, &format!("{writer} {number}"));
            match answer {
                Ok(()) => assert!(is_there),
                Err(ProposalError::Refused(refusal)) => {
                    assert_eq!((refusal, is_there), (&closed, false));
                }
                Err(ProposalError::Unknown) => {}
                Err(error @ ProposalError::CommitTsTooSmall { .. }) => panic!("{error}"),
            }
        }
    }
    assert_eq!(engine.unsynced(), 0, "the engine was flushed in the end");
}

/// A guard whose release panics on the thread that does it.
struct Bomb {
    router: Router,
    /// A proposal made at that moment, which no loop will handle.
    late: Arc<Mutex<Option<Proposed>>>,
}

impl Drop for Bomb {
    fn drop(&mut self) {
        let mut late = propose(&self.router, "late", Box::new(()));
        assert!(stepped::poll_once(&mut late).is_none());
        *self.late.lock().expect("nothing panics under it") = Some(late);
        // Without a panic message: the failure is intended.
        resume_unwind(Box::new("planned"));
    }
}

/// Covers OPT-bs-panic.
#[test]
fn a_panicking_loop_stops_the_store_and_answers_every_request() {
    let (engine, disk) = (new_engine(), MemoryDisk::new());
    let ThreadedStore { router, threads, is_alive, .. } = start(&engine, &disk);
    for number in 0..100 {
        block_on(propose(&router, &format!("k{number}"), Box::new(()))).unwrap();
    }
    let late = Arc::new(Mutex::new(None));
    let bomb = Bomb { router: router.clone(), late: late.clone() };
    let last = block_on(propose(&router, "last", Box::new(bomb)));
    assert_eq!(last, Err(ProposalError::Unknown));
    let late = late.lock().unwrap().take().expect("created by the guard's release");
    assert_eq!(block_on(late), Err(ProposalError::Unknown));
    drop(threads);
    assert!(is_alive.upgrade().is_none());

    // Power is lost, too: acknowledged writes are in the log, and the others are there or not.
    let (engine, disk) = (engine.crash(0), disk.crash(&mut |_| 0));
    let ThreadedStore { router, threads, .. } = start(&engine, &disk);
    assert!((0..100).all(|number| has(&engine, &format!("k{number}"))));
    assert!(!has(&engine, "late"));
    block_on(propose(&router, "later", Box::new(()))).unwrap();
    drop(threads);
}

/// Blocks the readers of the data while closed.
#[derive(Default)]
struct Gate {
    /// True while closed, and the number of arrivals since.
    state: Mutex<(bool, usize)>,
    moved: Condvar,
}

const ALIVE: &str = "nothing panics under it";

impl Gate {
    fn close(&self) {
        *self.state.lock().expect(ALIVE) = (true, 0);
    }

    fn pass(&self) {
        let mut state = self.state.lock().expect(ALIVE);
        state.1 += 1;
        self.moved.notify_all();
        drop(self.moved.wait_while(state, |(is_closed, _)| *is_closed).expect(ALIVE));
    }

    fn is_reached(&self) -> bool {
        self.state.lock().expect(ALIVE).1 > 0
    }
}

/// Opens the gate when dropped, even after a failed test: otherwise the store could not stop.
struct Opening<'a>(&'a Gate);

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        self.0.state.lock().expect(ALIVE).0 = false;
        self.0.moved.notify_all();
    }
}

/// Starts a store whose engine waits at the gate for every operation that `is_held`.
fn start_behind(
    gate: &Arc<Gate>,
    options: Options,
    is_held: impl Fn(EngineCall<'_>) -> bool + Send + Sync + 'static,
) -> ThreadedStore {
    let gate = gate.clone();
    let watch = move |touch: EngineCall<'_>| {
        if is_held(touch) {
            gate.pass();
        }
    };
    // Without the sizes of tables, a split check has to read the region.
    let engine = TestEngine::new(new_engine()).watched(watch).without_sizes();
    ThreadedStore::open(
        engine,
        MemoryDisk::new(),
        ApiVersion::V1,
        options,
        kiva_kv::Options::new(1),
    )
}

/// Covers OPT-bs-priority: a split check reads a region and does not finish.
#[test]
fn a_slow_region_scan_delays_no_split() {
    let gate = Arc::new(Gate::default());
    // A region of one pair is too large already.
    let little = Size { bytes: 1, keys: 1 };
    let region_bounds = SizeBounds { max: little, piece: little };
    let options = Options { region_bounds, ..Options::new(1) };
    let ThreadedStore { router, clock, threads, .. } =
        start_behind(&gate, options, |touch| matches!(touch, EngineCall::BeforeSnapshot));
    let opening = Opening(&gate);
    gate.close();
    block_on(propose(&router, "a", Box::new(()))).unwrap();
    while !gate.is_reached() {
        clock.advance(Duration::from_millis(50));
        block_on(router.inspect(region_id(REGION)));
    }
    // A split has to be durable before the new region serves, which takes long as well.
    split(&router, Epoch::FIRST.version, "m");
    drop(opening);
    drop(threads);
}

/// Splits the first region, and returns when both parts serve.
fn split(router: &Router, version: u64, key: &'static str) {
    let pieces = block_on(router.split(region_id(REGION), version, vec![key.into()]));
    let pieces = pieces.expect("no other split is in progress");
    assert_eq!(pieces.len(), 2);
    let serves = |id| router.regions().iter().any(|it| it.region.id == id && it.is_serving);
    while !pieces.iter().all(|piece| serves(piece.id)) {
        thread::yield_now();
    }
}

/// Covers OPT-bs-priority: deleting the data of a replaced peer does not finish. On an engine busy
/// with compactions, a snapshot is as slow.
#[test]
fn clearing_data_delays_no_split() {
    let gate = Arc::new(Gate::default());
    let clears = |op: Op<'_>| matches!(op, Op::Delete { cf: Cf::Default, .. });
    let ThreadedStore { router, inbox, threads, .. } = start_behind(
        &gate,
        Options::new(1),
        move |touch| matches!(touch, EngineCall::BeforeWrite(batch) if batch.ops().any(clears)),
    );
    let opening = Opening(&gate);
    block_on(propose(&router, "x", Box::new(()))).unwrap();
    split(&router, Epoch::FIRST.version, "m");

    gate.close();
    let to = Peer { id: peer_id(2_000), ..peer(1) };
    let body = Body::Heartbeat { commit: Index(0), round: Round(1) };
    let epoch = Epoch { conf_ver: 3, version: 2 };
    inbox.deliver([Envelope { epoch, ..raft_envelope(1_000, peer(2), to, Term(9), body) }]);
    while !gate.is_reached() {
        thread::yield_now();
    }
    split(&router, Epoch::FIRST.version + 1, "c");
    drop(opening);
    drop(threads);
}
