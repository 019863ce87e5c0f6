//! Overload: admission control, response limits, and cancellation of long reads.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_executor::block_on;
use kiva_api::store::{PutPair, RawBatchGet, RawBatchPut, RawBatchScan, RawGet};
use kiva_base::byte_queue::MEMORY_STALL_MAX;
use kiva_base::error::{Assertion, DEADLINE_EXCEEDED};
use kiva_base::{Clock, Key, KeyRange, RegionError, Timestamp};
use kiva_engine::tree::TreeEngine;
use kiva_engine::{Cf, Engine, EngineSnapshot, Order, WriteBatch};
use kiva_kv::admission::AdmissionClass;
use kiva_kv::command::{Command, KeyVisitor, ReadCommand, RegionView};
use kiva_kv::limits::{LONG_READS_MAX, SHORT_BATCH_MAX};
use kiva_kv::{
    ApiVersion, BlockingPool, CommandContext, Coprocess, Error, Executor, KeyMode, Options,
    WaitPolicy,
};
use kiva_raftstore::observer::{RegionEvent, RegionObserver};
use kiva_testkit::stepped::{SLOW_FROM, ThreadedStore as Store};
use kiva_txn::{
    BufferBatchGet, Commit, CommitMode, MutationOp, MvccByKey, PessimisticLock, Prewrite, Scan,
};

use crate::requests::{locking_read, prewrite, scan};

/// Pool that holds its jobs until the test releases them.
#[derive(Default)]
struct ManualPool(Mutex<Vec<Box<dyn FnOnce() + Send>>>);

impl BlockingPool for ManualPool {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        self.0.lock().expect("no panic").push(job);
    }
}

impl ManualPool {
    fn release(&self) {
        let jobs = std::mem::take(&mut *self.0.lock().expect("no panic"));
        for job in jobs {
            job();
        }
    }
}

/// Returns a second executor for the replicas of a store, and its pool.
fn executor_with_manual_pool(store: &Store, options: Options) -> (Executor, Arc<ManualPool>) {
    let router = store.executor.router().clone();
    let pool = Arc::new(ManualPool::default());
    let ports = kiva_kv::ExecutorPorts { pool: pool.clone(), ..store.ports.clone() };
    let executor = Executor::new(ApiVersion::V1, router, ports, options);
    (executor, pool)
}

fn poll<T>(future: Pin<&mut impl Future<Output = T>>) -> Option<T> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

fn busy_reason<T>(result: Result<T, Error>) -> String {
    match result.map(drop) {
        Err(Error::Region(RegionError::ServerIsBusy { reason })) => reason,
        other => panic!("{other:?}"),
    }
}

fn put(value: &str) -> RawBatchPut {
    let value = value.to_owned().into();
    RawBatchPut {
        cf: String::new(),
        for_cas: false,
        pairs: vec![PutPair { key: "k".into(), value, ttl_s: 0 }],
    }
}

fn ctx_with_deadline(store: &Store) -> CommandContext {
    let deadline = Some(store.clock.now() + Duration::from_secs(1));
    CommandContext { deadline, ..store.ctx.clone() }
}

#[test]
fn a_scan_for_a_few_pairs_needs_no_thread_of_the_pool() {
    let store = Store::new();
    store.put("k", "value");
    let (executor, _pool) = executor_with_manual_pool(&store, Options::new(7));
    for (limit, is_inline) in [(SHORT_BATCH_MAX, true), (SHORT_BATCH_MAX + 1, false)] {
        let raw = poll(pin!(executor.read(&store.ctx, scan("", "", limit))));
        assert_eq!(raw.map(|pairs| pairs.expect("a read").len()), is_inline.then_some(1));
        let request = Scan { limit, version: Timestamp::MAX, ..Scan::default() };
        assert_eq!(poll(pin!(executor.read(&store.ctx, request))).is_some(), is_inline);
    }
}

#[test]
fn a_scan_for_a_few_pairs_waits_for_the_memory_of_long_reads() {
    let store = Store::new();
    store.put("k", "value");
    let (executor, _pool) = executor_with_manual_pool(&store, Options::new(7));
    let unread = executor.admission().track(AdmissionClass::LongRead, 1 << 30);
    let mut read = pin!(executor.read(&store.ctx, scan("", "", 1)));
    assert!(poll(read.as_mut()).is_none());
    drop(unread);
    assert_eq!(poll(read).expect("it needs no thread").expect("a read").len(), 1);
}

/// Read of the first pair of a tree. The store's own engine counts no steps.
struct FirstPairOf(Arc<dyn EngineSnapshot>);

impl Command for FirstPairOf {
    type Reply = bool;
    const MODE: KeyMode = KeyMode::Raw;

    fn visit_keys(&self, _: KeyVisitor<'_>) -> Result<(), Error> {
        Ok(())
    }
}

impl ReadCommand for FirstPairOf {
    fn read(&self, _: &RegionView<'_>) -> Result<bool, Error> {
        Ok(self.0.iter(Cf::Default, &KeyRange::ALL, Order::Forward).next()?.is_some())
    }
}

#[test]
fn a_short_read_starts_over_on_the_pool_if_it_steps_over_many_entries() {
    let store = Store::new();
    let (executor, pool) = executor_with_manual_pool(&store, Options::new(7));
    for (tombstones, is_inline) in [(100_u32, true), (10_000, false)] {
        let directory = tempfile::tempdir().unwrap();
        let tree = TreeEngine::open_stepped(directory.path(), Default::default()).unwrap();
        let mut batch = WriteBatch::new();
        for number in 0..tombstones {
            batch.delete(Cf::Default, &number.to_be_bytes());
        }
        batch.put(Cf::Default, b"k", b"value");
        tree.write(&batch).unwrap();

        let mut read = pin!(executor.read(&store.ctx, FirstPairOf(tree.snapshot())));
        let inline = poll(read.as_mut());
        assert_eq!(inline.is_some(), is_inline);
        pool.release();
        assert!(inline.unwrap_or_else(|| block_on(read)).unwrap());
    }
}

#[test]
fn long_reads_above_the_limit_are_rejected_and_others_are_not() {
    let store = Store::new();
    store.put("k", "value");
    let (executor, pool) = executor_with_manual_pool(&store, Options::new(7));
    let read = || Box::pin(executor.read(&store.ctx, scan("", "", 100)));
    let mut waiting: Vec<_> = (0..LONG_READS_MAX).map(|_| read()).collect();
    assert!(waiting.iter_mut().all(|read| poll(read.as_mut()).is_none()));

    let refused = poll(read().as_mut()).expect("rejected without waiting");
    assert_eq!(busy_reason(refused), format!("{LONG_READS_MAX} long reads are in flight"));
    let get = RawGet { cf: String::new(), key: "k".into() };
    assert!(block_on(executor.read(&store.ctx, get)).expect("a read").is_some());
    block_on(executor.write(&store.ctx, put("new"))).expect("a write");
    assert_eq!(executor.stats().rejected, 1);

    pool.release();
    for read in waiting {
        assert_eq!(block_on(read).expect("admitted").len(), 1);
    }
    assert_eq!(executor.stats().in_flight, 0);
}

#[test]
fn long_reads_wait_in_order_for_the_memory_of_unsent_results() {
    let store = Store::new();
    store.put("k", "value");
    let (executor, pool) =
        executor_with_manual_pool(&store, Options { read_memory_max: 6, ..Options::new(7) });
    let read = || Box::pin(executor.read(&store.ctx, scan("", "", 100)));
    let mut reads = VecDeque::from([read(), read(), read()]);
    while !reads.is_empty() {
        assert!(reads.iter_mut().all(|read| poll(read.as_mut()).is_none()));
        pool.release();
        // One result takes all the memory, until its read is polled.
        let mut first = reads.pop_front().expect("one is left");
        assert!(reads.iter_mut().all(|read| poll(read.as_mut()).is_none()));
        assert_eq!(poll(first.as_mut()).expect("it was executed").expect("a read").len(), 1);
    }
    assert_eq!(executor.stats().rejected, 0);
}

#[test]
fn a_wait_for_memory_ends_with_a_stall_or_its_deadline() {
    let store = Store::new();
    let (executor, _) = executor_with_manual_pool(&store, Options::new(7));
    let _unread = executor.admission().track(AdmissionClass::LongRead, 1 << 30);
    let ctx = ctx_with_deadline(&store);
    let mut hurried = pin!(executor.read(&ctx, scan("", "", 100)));
    let mut patient = pin!(executor.read(&store.ctx, scan("", "", 100)));
    assert!(poll(hurried.as_mut()).is_none() && poll(patient.as_mut()).is_none());
    store.clock.advance(MEMORY_STALL_MAX * 3 / 4);
    assert_eq!(busy_reason(block_on(hurried)), DEADLINE_EXCEEDED);
    assert!(poll(patient.as_mut()).is_none());
    store.clock.advance(MEMORY_STALL_MAX / 4);
    assert_eq!(busy_reason(block_on(patient)), "long reads take 1073741824 bytes");
}

/// The writes of one burst have as many bytes as may wait.
#[test]
fn writes_wait_in_order_for_as_long_as_others_get_memory() {
    let store = Store::new();
    let (executor, _) =
        executor_with_manual_pool(&store, Options { write_memory_max: 6, ..Options::new(7) });
    // Leaves room for one write at a time, while no other one runs.
    let _large = executor.admission().track(AdmissionClass::Write, 5);
    let running = || executor.admission().track(AdmissionClass::Write, 1);
    let write = |value| Box::pin(executor.write(&store.ctx, put(value)));
    let mut held = running();
    let mut writes = VecDeque::from([write("a"), write("b"), write("c")]);
    assert!(writes.iter_mut().all(|write| poll(write.as_mut()).is_none()));
    assert_eq!(busy_reason(block_on(write("d"))), "6 bytes of writes wait for memory");
    for value in ["a", "b", "c"] {
        drop(held);
        let first = writes.pop_front().expect("there are three");
        assert!(writes.iter_mut().all(|write| poll(write.as_mut()).is_none()));
        held = running();
        block_on(first).expect("it is its turn");
        assert_eq!(store.get("k").as_deref(), Some(value));
        store.clock.advance(MEMORY_STALL_MAX);
        assert!(writes.iter_mut().all(|write| poll(write.as_mut()).is_none()));
    }
}

/// Returns forty keys and a value of one kilobyte.
fn pairs() -> (Vec<String>, String) {
    ((0..40).map(|number| format!("k{number:02}")).collect(), "v".repeat(1_000))
}

/// Returns a second executor for the replicas of a store, whose responses fit ten such pairs.
fn executor_with_small_responses(store: &Store) -> Executor {
    let router = store.executor.router().clone();
    let options = Options { response_size_max: 10_500, ..Options::new(7) };
    Executor::new(ApiVersion::V1, router, store.ports.clone(), options)
}

/// Returns a store whose client asks for less after a response was too large.
fn store_without_splits() -> Store {
    let mut store = Store::new();
    store.ctx.client.asks_for_less = true;
    store
}

fn is_too_large<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Region(RegionError::ResponseTooLarge { limit: 10_500 })))
}

#[test]
fn a_response_is_complete_or_refused() {
    let store = store_without_splits();
    let (keys, value) = pairs();
    for key in keys.iter() {
        store.put(key, &value);
    }
    let executor = executor_with_small_responses(&store);
    let scan = |limit| block_on(executor.read(&store.ctx, scan("", "", limit)));
    assert_eq!(scan(10).expect("it fits").len(), 10);
    assert!(is_too_large(scan(11)));
    let get = |count| {
        let keys = keys.iter().take(count).map(|key| key.clone().into()).collect();
        block_on(executor.read(&store.ctx, RawBatchGet { cf: String::new(), keys }))
    };
    assert_eq!(get(10).expect("it fits").len(), 10);
    assert!(is_too_large(get(11)));
}

#[test]
fn a_transactional_response_is_complete_or_refused() {
    let store = store_without_splits();
    let (keys, value) = pairs();
    let put = |key: &String| (key.clone(), MutationOp::Put(value.clone().into()));
    let puts: Vec<_> = keys.iter().map(put).collect();
    let puts: Vec<_> = puts.iter().map(|(key, op)| (key.as_str(), op.clone())).collect();
    let written = store.write(prewrite(&puts, 10));
    written.expect("a write").expect("no conflict");
    let keys: Vec<Key> = keys.into_iter().map(Key::from).collect();
    let executor = executor_with_small_responses(&store);
    let own = |count| {
        // A key may be requested several times, and its value counts each time.
        let keys = vec![keys[0].clone(); count];
        let own = BufferBatchGet { keys, start_ts: Timestamp(10) };
        block_on(executor.read(&store.ctx, own)).map(|found| found.expect("its own").len())
    };
    assert_eq!(own(10).ok(), Some(10));
    assert!(is_too_large(own(11)));
    let commit = Commit { keys: keys.clone(), start_ts: Timestamp(10), commit_ts: Timestamp(11) };
    store.write(commit).expect("a write").expect("its locks");

    let lock = |count| {
        let keys = vec![(keys[0].clone(), Assertion::None); count];
        let lock = PessimisticLock { keys, ..locking_read("k00", 30) };
        block_on(executor.lock(&store.ctx, lock, WaitPolicy::Fail)).map(|locked| locked.is_ok())
    };
    assert!(is_too_large(lock(11)));
    assert_eq!(lock(10).ok(), Some(true));

    let version = Timestamp(20);
    let scan = |limit, key_only| {
        let scan = Scan { limit, version, key_only, ..Scan::default() };
        block_on(executor.read(&store.ctx, scan)).map(|found| found.expect("no lock").len())
    };
    assert_eq!((scan(10, false).ok(), scan(40, true).ok()), (Some(10), Some(40)));
    assert!(is_too_large(scan(11, false)));
    let get = |count| {
        let get = kiva_txn::BatchGet { keys: keys[..count].to_vec(), version };
        block_on(executor.read(&store.ctx, get)).map(|found| found.expect("no lock").len())
    };
    assert_eq!(get(10).ok(), Some(10));
    assert!(is_too_large(get(11)));
}

/// The plan reads 500 rows, and a response has room for 82 pairs.
#[test]
fn a_plan_may_read_more_rows_than_a_response_may_have() {
    let store = Store::new();
    let keys = Vec::from_iter((0..500).map(|number| format!("k{number:03}")));
    let puts = Vec::from_iter(keys.iter().map(|key| (key.as_str(), MutationOp::Put("v".into()))));
    store.write(prewrite(&puts, 10)).expect("a write").expect("no conflict");
    let keys = keys.into_iter().map(Key::from).collect();
    let commit = Commit { keys, start_ts: Timestamp(10), commit_ts: Timestamp(11) };
    store.write(commit).expect("a write").expect("its locks");

    let request = kiva_coprocessor::Request {
        kind: kiva_coprocessor::CHECKSUM,
        plan: Default::default(),
        ranges: vec![KeyRange::prefix("k")],
        paging_size: 0,
    };
    let plan = Coprocess { request, version: Timestamp(20), clock: store.clock.clone() };
    let response = block_on(executor_with_small_responses(&store).read(&store.ctx, plan));
    assert_eq!(response.expect("it is answered").expect("a valid plan").scanned, 500);
}

/// The limit of 10,500 bytes has room for 82 pairs, however small they are.
#[test]
fn pairs_count_as_well_as_bytes() {
    let store = store_without_splits();
    store.put("k", "v");
    let executor = executor_with_small_responses(&store);
    let scan = |count| {
        let ranges = vec![("k".into(), "l".into()); count];
        let order = kiva_engine::Order::Forward;
        let scan = RawBatchScan { cf: String::new(), ranges, limit: 9, key_only: true, order };
        block_on(executor.read(&store.ctx, scan))
    };
    assert_eq!(scan(82).expect("they fit").len(), 82);
    assert!(is_too_large(scan(83)));
    let keys = vec![Key::from("k"); 83];
    assert!(is_too_large(block_on(
        executor.read(&store.ctx, RawBatchGet { cf: String::new(), keys })
    )));
}

#[test]
fn locks_count_in_a_response() {
    let store = store_without_splits();
    let (keys, _) = pairs();
    let keys: Vec<_> = keys.iter().map(|key| key.repeat(100)).collect();
    let deletes: Vec<_> = keys.iter().map(|key| (key.as_str(), MutationOp::Delete)).collect();
    let written = store.write(prewrite(&deletes, 10));
    written.expect("a write").expect("no conflict");
    let executor = executor_with_small_responses(&store);
    let version = Timestamp(20);
    let get = |count| {
        let get = kiva_txn::BatchGet { keys: vec![keys[0].clone().into(); count], version };
        block_on(executor.read(&store.ctx, get))
    };
    assert!(get(10).is_ok() && is_too_large(get(20)));
    let scan = Scan { limit: 40, version, ..Scan::default() };
    assert!(is_too_large(block_on(executor.read(&store.ctx, scan))));
    let start = Key::default();
    let end = Key::default();
    let locks = kiva_txn::ScanLock { start, end, max_version: version, limit: usize::MAX };
    assert!(is_too_large(block_on(executor.read(&store.ctx, locks))));
}

#[test]
fn mvcc_info_ends_before_it_is_too_large() {
    let store = Store::new();
    for start in (10..).step_by(10).take(12) {
        let put = prewrite(&[("k", MutationOp::Put("v".repeat(1_000).into()))], start);
        store.write(put).expect("a write").expect("no lock");
        let start_ts = Timestamp(start);
        let commit_ts = Timestamp(start + 1);
        let commit = Commit { keys: vec!["k".into()], start_ts, commit_ts };
        store.write(commit).expect("a write").expect("its lock");
    }
    let info_request = || MvccByKey { key: "k".into() };
    let records = |executor: &Executor| {
        let found = block_on(executor.read(&store.ctx, info_request())).expect("a read");
        found.expect("it may be a key").records.len()
    };
    assert_eq!(
        (records(&store.executor), records(&executor_with_small_responses(&store))),
        (12, 10)
    );
}

/// Transactions can still be committed, which releases their locks for others.
#[test]
fn commits_are_admitted_while_writes_are_at_their_limit() {
    let store = Store::new();
    let (executor, _) =
        executor_with_manual_pool(&store, Options { write_memory_max: 1, ..Options::new(7) });
    let write = prewrite(&[("t", MutationOp::Put("value".into()))], 10);
    block_on(executor.write(&store.ctx, write)).expect("a write").expect("the key is unlocked");

    // This leader gets no timestamp, so a calculated commit waits.
    let status = store.executor.router().regions().remove(0);
    let region = status.region.id;
    let term = status.term;
    executor.concurrency_manager().on_event(&RegionEvent::BecameLeader { region, term });
    let large = prewrite(&[("k", MutationOp::Put("large".into()))], 20);
    let large = Prewrite { mode: CommitMode::OnePhase, ..large };
    let mut large_write = Box::pin(executor.write(&store.ctx, large));
    assert!(poll(large_write.as_mut()).is_none());
    let mut more = pin!(executor.write(&store.ctx, put("more")));
    assert!(poll(more.as_mut()).is_none());
    let commit =
        Commit { keys: vec!["t".into()], start_ts: Timestamp(10), commit_ts: Timestamp(11) };
    block_on(executor.write(&store.ctx, commit)).expect("a commit").expect("it is locked");
    assert!(poll(more.as_mut()).is_none());
    drop(large_write);
    block_on(more).expect("memory is available again");
}

#[test]
fn a_queued_long_read_is_cancelled_by_its_deadline_or_a_disconnect() {
    let store = Store::new();
    store.put("k", "value");
    let (executor, pool) = executor_with_manual_pool(&store, Options::new(7));
    let ctx = ctx_with_deadline(&store);
    let mut expired = pin!(executor.read(&ctx, scan("", "", 100)));
    let mut disconnected = Box::pin(executor.read(&store.ctx, scan("", "", 100)));
    assert!(poll(expired.as_mut()).is_none() && poll(disconnected.as_mut()).is_none());
    drop(disconnected);
    store.clock.advance(Duration::from_secs(2));
    pool.release();
    assert_eq!(busy_reason(block_on(expired)), DEADLINE_EXCEEDED);
    assert_eq!(executor.stats().in_flight, 0);
}

#[test]
fn slow_commands_are_counted() {
    let store = Store::new();
    store.put("k", "value");
    let options = Options { slow_query_threshold: Some(SLOW_FROM), ..Options::new(7) };
    let (executor, pool) = executor_with_manual_pool(&store, options);
    let mut slow = [(); 2].map(|()| Box::pin(executor.read(&store.ctx, scan("", "", 100))));
    assert!(slow.iter_mut().all(|read| poll(read.as_mut()).is_none()));
    store.clock.advance(Duration::from_secs(2));
    let mut quick = pin!(executor.read(&store.ctx, scan("", "", 100)));
    assert!(poll(quick.as_mut()).is_none());
    pool.release();
    for read in slow {
        block_on(read).expect("a read");
    }
    block_on(quick).expect("a read");
    assert_eq!(executor.stats().slow, 2);
}

#[test]
fn totals_have_the_stages_and_refusals_of_all_threads() {
    use kiva_kv::{CommandKind, CommandStage, RefusalReason};
    let store = Store::new();
    let before = store.executor.totals();
    std::thread::scope(|scope| {
        for key in ["a", "b", "c"] {
            let store = &store;
            scope.spawn(move || store.put(key, "value"));
        }
    });
    let written = store.executor.totals().since(&before);
    let visits = |stage| written.of(CommandKind::RawPut).stage(stage).count();
    assert_eq!(CommandStage::ALL.map(visits), [3, 0, 3, 0, 3, 3]);
    assert!(store.executor.router().timings().log_sync.snapshot().count() > 0);

    let (executor, pool) = executor_with_manual_pool(&store, Options::new(7));
    let mut queued = pin!(executor.read(&store.ctx, scan("", "", 100)));
    assert!(poll(queued.as_mut()).is_none());
    let misrouted = kiva_kv::CommandContext { region: 99, ..store.ctx.clone() };
    assert!(block_on(executor.read(&misrouted, scan("", "", 100))).is_err());
    store.clock.advance(Duration::from_millis(30));
    pool.release();
    block_on(queued).expect("a read");
    let totals = executor.totals();
    let scans = totals.of(CommandKind::RawScan);
    assert_eq!(totals.all(), *scans);
    assert_eq!((scans.took.count(), scans.took.sum, scans.found_bytes), (2, 30_000, 18));
    assert_eq!(scans.stages.map(|stage| stage.sum), [0, 0, 0, 30_000, 0, 0]);
    let refused = RefusalReason::ALL.into_iter().filter(|reason| totals.refused(*reason) > 0);
    assert_eq!(Vec::from_iter(refused), [RefusalReason::RegionNotFound]);
}
