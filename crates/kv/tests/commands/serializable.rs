//! One-phase commit of serializable transactions: the store commits only if the reads are certainly
//! unchanged, and refuses the transaction if they have certainly changed. Otherwise it locks the
//! keys, and the client repeats the reads.

use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use kiva_api::store::SerializablePrewrite;
use kiva_base::error::ConflictReason;
use kiva_base::{KeyError, KeyRange, RegionError, Timestamp, successor};
use kiva_kv::limits::VALUE_SIZE_MAX;
use kiva_kv::{ApiVersion, Command, Error, Refusal, WriteCommand};
use kiva_txn::{CommitMode, Get, MutationOp, Prewrite, Rollback};

use crate::async_commit::deliver_timestamp;
use crate::requests::prewrite;
use crate::txn::import::import;
use crate::write_stall::stalled_store;

/// First timestamp that a leader gets from the scheduler.
const ELECTED: u64 = 10;

/// Records that one validation reads at most.
const RECORDS_MAX: usize = 1024;

/// Result of a prewrite that meets no write conflict.
#[derive(Debug, PartialEq, Eq)]
enum Prewritten {
    CommittedAt(u64),
    OnlyLocked,
    ReadChanged,
}

use Prewritten::{CommittedAt, OnlyLocked, ReadChanged};
use futures_executor::block_on;
use kiva_testkit::stepped::ThreadedStore as Store;

impl Prewritten {
    fn of(reply: Result<<Prewrite as Command>::Reply, Error>) -> Self {
        match reply
            .expect("the store works")
            .as_ref()
            .map(|it| it.one_pc_commit_ts)
            .map_err(Vec::as_slice)
        {
            Ok(Timestamp::ZERO) => OnlyLocked,
            Ok(commit_ts) => CommittedAt(commit_ts.0),
            Err([KeyError::Conflict { reason: ConflictReason::RcCheckTs, .. }]) => ReadChanged,
            Err(errors) => panic!("unexpected refusal: {errors:?}"),
        }
    }
}

/// Waits for an iteration of the store loop.
fn await_loop(store: &Store) {
    let router = store.executor.router();
    block_on(router.inspect(router.regions()[0].region.id));
}

fn tick(store: &Store) {
    store.clock.advance(Duration::from_secs(1));
    await_loop(store);
}

/// Lets a store calculate commit timestamps.
fn sync_max_ts(store: &Store) {
    tick(store);
    deliver_timestamp(store, ELECTED);
}

/// Returns a store that leads the region with these keys. An empty bound is unbounded.
fn leader_of(start: &'static str, end: &'static str) -> Store {
    let range = ApiVersion::V1.stored_range(Prewrite::MODE, &start.into(), &end.into());
    let store = Store::with(ApiVersion::V1, range.expect("in order"));
    sync_max_ts(&store);
    store
}

fn leader() -> Store {
    leader_of("", "")
}

fn single(key: &'static str) -> KeyRange {
    KeyRange::new(key, successor(key.as_bytes())).expect("in order")
}

fn range(start: &'static str, end: &'static str) -> KeyRange {
    KeyRange::new(start, end).expect("in order")
}

fn put() -> MutationOp {
    MutationOp::Put("new".into())
}

/// Creates the commit of a snapshot transaction.
fn one_phase(mutations: &[(&str, MutationOp)], start_ts: u64) -> Prewrite {
    Prewrite { mode: CommitMode::OnePhase, ..prewrite(mutations, start_ts) }
}

/// Creates the commit of a transaction that has read these ranges, and writes one key.
fn serializable(reads: &[KeyRange], key: &str, start_ts: u64) -> SerializablePrewrite {
    SerializablePrewrite { prewrite: one_phase(&[(key, put())], start_ts), reads: reads.to_vec() }
}

fn commit(
    store: &Store,
    command: impl WriteCommand<Reply = <Prewrite as Command>::Reply>,
) -> Prewritten {
    Prewritten::of(store.write(command))
}

/// Writes keys in a snapshot transaction that commits right after its start.
fn write_keys(store: &Store, keys: &[impl AsRef<str>], start_ts: u64) {
    let mutations = Vec::from_iter(keys.iter().map(|key| (key.as_ref(), put())));
    assert_eq!(commit(store, one_phase(&mutations, start_ts)), CommittedAt(start_ts + 1));
}

fn exists(store: &Store, key: &'static str, version: u64) -> Result<bool, KeyError> {
    let get = Get { key: key.into(), version: Timestamp(version) };
    Ok(store.read(get).expect("the store works")?.is_some())
}

#[test]
fn write_skew_within_a_region_commits_only_the_first_transaction() {
    let store = leader();
    assert_eq!(commit(&store, serializable(&[single("b")], "a", 20)), CommittedAt(21));
    assert_eq!(commit(&store, serializable(&[single("a")], "b", 19)), ReadChanged);
    assert_eq!(exists(&store, "a", 30), Ok(true));
    assert_eq!(exists(&store, "b", 30), Ok(false), "the loser has locked nothing");
}

#[test]
fn a_loser_locks_nothing_even_if_some_of_its_reads_are_elsewhere() {
    let store = leader_of("", "m");
    write_keys(&store, &["a"], 20);
    assert_eq!(commit(&store, serializable(&[single("z"), single("a")], "b", 19)), ReadChanged);
    assert_eq!(exists(&store, "b", 30), Ok(false));
}

/// A conflict would prove to the client that the first attempt, whose answer was lost, has failed.
#[test]
fn a_repetition_below_the_gc_watermark_is_too_old_and_no_conflict() {
    let store = leader();
    let request = serializable(&[single("a")], "b", 20);
    assert_eq!(commit(&store, request.clone()), CommittedAt(21));
    write_keys(&store, &["a", "b"], 30);
    let router = store.executor.router();
    let watermark = Timestamp(40);
    router.gc_watermark().raise(watermark, &**router.engine()).expect("memory");
    let garbage =
        kiva_txn::gc::gc_range(&*router.engine().snapshot(), &KeyRange::ALL.into(), watermark);
    router.engine().write(&garbage.expect("valid records").batch).expect("memory");
    let too_old = KeyError::TooOld { as_of: Timestamp(20) };
    assert_eq!(store.write(request).expect("the store works"), Err(vec![too_old]));
}

/// Otherwise each loser would send the next transaction into two phases, and make it a loser too.
#[test]
fn the_rollback_of_a_rival_does_not_prevent_the_commit() {
    let store = leader();
    let rollback = Rollback { keys: vec!["a".into()], start_ts: Timestamp(25) };
    store.write(rollback).expect("the store works").expect("it is not committed");
    assert_eq!(commit(&store, serializable(&[single("a")], "b", 20)), CommittedAt(21));
}

/// An import has the timestamp that its client chose, which may be below the start of a reader.
#[test]
fn reads_that_an_import_may_have_changed_are_left_to_the_client() {
    let store = leader();
    assert_eq!(exists(&store, "a", 20), Ok(false));
    import(&store, 15, [("a".into(), Some("imported".into()))]);
    assert_eq!(commit(&store, serializable(&[single("a")], "x", 20)), OnlyLocked);
    assert_eq!(commit(&store, serializable(&[single("b")], "y", 20)), CommittedAt(21));
    assert_eq!(commit(&store, serializable(&[single("a")], "z", 30)), CommittedAt(31));

    let before_the_election = serializable(&[single("b")], "w", ELECTED - 1);
    assert_eq!(commit(&store, before_the_election), OnlyLocked, "another leader had its imports");
}

/// A store finds no write to a key of another region, which does not mean that there is none.
#[test]
fn write_skew_across_two_stores_commits_neither_transaction() {
    let left = leader_of("", "m");
    let right = leader_of("m", "");
    let first = commit(&left, serializable(&[single("z")], "a", 20));
    let second = commit(&right, serializable(&[single("a")], "z", 21));
    assert_eq!([first, second], [OnlyLocked, OnlyLocked]);
    // So each client meets the lock of the other when it repeats its read.
    assert!(matches!(exists(&right, "z", 30), Err(KeyError::Locked(_))));
    assert!(matches!(exists(&left, "a", 30), Err(KeyError::Locked(_))));
}

/// The first commit is proposed, but the engine does not have it yet.
#[test]
fn write_skew_with_a_commit_in_flight_commits_only_that_one() {
    let (store, stallable) = stalled_store();
    let set_stalled = |is_stalled| stallable.set_stalled(is_stalled);
    // The timestamp and the renewal of the lease, too, would wait for the end of the stall.
    set_stalled(false);
    // After the restart the region may be about to hibernate, and would then ignore the timestamp.
    store.put("k", "awake");
    sync_max_ts(&store);
    write_keys(&store, &["x"], 15);
    set_stalled(true);
    let request = |read, key, start_ts| {
        store.executor.write(&store.ctx, serializable(&[single(read)], key, start_ts))
    };
    let mut first = pin!(request("b", "a", 20));
    let mut second = pin!(request("a", "b", 19));
    let mut unrelated = pin!(request("c", "d", 24));
    propose(&store, first.as_mut());
    for _ in 0..10 {
        assert!(second.as_mut().now_or_never().is_none(), "it waits for the first");
        await_loop(&store);
    }
    propose(&store, unrelated.as_mut());

    set_stalled(false);
    // The next tick retries the apply.
    tick(&store);
    let replies = [block_on(first), block_on(second), block_on(unrelated)];
    assert_eq!(replies.map(Prewritten::of), [CommittedAt(21), ReadChanged, CommittedAt(25)]);
}

/// Polls a write to a stalled store until it is proposed.
fn propose(store: &Store, mut write: Pin<&mut impl Future>) {
    let before = store.executor.stats().proposed;
    for _ in 0..100 {
        assert!(write.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        if store.executor.stats().proposed > before {
            return;
        }
        await_loop(store);
    }
    panic!("the write is not proposed");
}

/// A withdrawal reads the savings, and charges a fee because they are empty. A deposit to the
/// savings arrives later, with an older lower bound for its timestamp. If it committed below the
/// withdrawal, a reader would see the deposit, and afterwards a fee that no serial order explains.
#[test]
fn a_later_write_to_a_key_that_was_read_is_never_visible_before_the_reader() {
    let store = leader();
    assert_eq!(exists(&store, "savings", 20), Ok(false));
    let mut withdrawal = serializable(&[single("savings")], "fee", 20);
    withdrawal.prewrite.min_commit_ts = Timestamp(50);
    assert_eq!(commit(&store, withdrawal), CommittedAt(50));

    let deposit = Prewrite { min_commit_ts: Timestamp(40), ..one_phase(&[("savings", put())], 30) };
    let deposited = commit(&store, deposit);
    for version in 30..=60 {
        let [fee, savings] = ["fee", "savings"].map(|key| exists(&store, key, version).unwrap());
        assert!(fee || !savings, "the snapshot at {version} has the deposit, but not the fee");
    }
    assert_eq!(deposited, CommittedAt(50));
}

#[test]
fn only_reads_within_the_region_are_validated() {
    for (region_end, read, is_inside) in [
        ("m", single("c"), true),
        ("m", range("c", "m"), true),
        ("m", single("b"), false),
        ("m", single("m"), false),
        ("m", range("b", "d"), false),
        ("m", range("d", "m\0"), false),
        ("m", range("d", ""), false),
        ("", range("d", "z"), true),
        ("", range("d", ""), true),
        ("", range("", "d"), false),
    ] {
        let store = leader_of("c", region_end);
        let request = serializable(&[single("d"), read.clone()], "e", 20);
        let expected = if is_inside { CommittedAt(21) } else { OnlyLocked };
        assert_eq!(commit(&store, request), expected, "{read:?} in c..{region_end}");
    }
}

#[test]
fn exactly_the_writes_and_locks_within_the_reads_prevent_the_commit() {
    let keys = ["a", "b", "b\0", "c", "d", "e", "e\0", "f", "g"];
    for (op, mode, prevented) in [
        (put(), CommitMode::OnePhase, ReadChanged),
        (MutationOp::Delete, CommitMode::OnePhase, ReadChanged),
        (put(), CommitMode::TwoPhases, OnlyLocked),
    ] {
        let prevents = |key: &&str| {
            let store = leader();
            write_keys(&store, &["b", "d", "f"], 15);
            commit(&store, Prewrite { mode: mode.clone(), ..prewrite(&[(key, op.clone())], 20) });
            commit(&store, serializable(&[single("b"), range("d", "f")], "z", 19)) == prevented
        };
        let preventing = Vec::from_iter(keys.into_iter().filter(prevents));
        assert_eq!(preventing, ["b", "d", "e", "e\0"], "{op:?} in {mode:?}");
    }
}

#[test]
fn a_commit_at_the_start_timestamp_is_part_of_the_snapshot() {
    let store = leader();
    write_keys(&store, &["a"], 20);
    assert_eq!(commit(&store, serializable(&[single("a")], "y", 21)), CommittedAt(22));
    assert_eq!(commit(&store, serializable(&[single("a")], "z", 20)), ReadChanged);
}

#[test]
fn old_versions_neither_prevent_a_commit_nor_hide_a_change_of_the_next_key() {
    const KEYS: usize = 100;
    const VERSIONS: u64 = 20;
    const { assert!(KEYS * VERSIONS as usize > RECORDS_MAX) };
    let store = leader();
    let keys = Vec::from_iter((0..KEYS).map(|number| format!("k{number:02}")));
    for version in 0..VERSIONS {
        write_keys(&store, &keys, 20 + version);
    }
    let reads = [KeyRange::prefix("k")];
    assert_eq!(commit(&store, serializable(&reads, "y", 50)), CommittedAt(51));
    write_keys(&store, &["k50\0"], 60);
    assert_eq!(commit(&store, serializable(&reads, "z", 55)), ReadChanged);
}

/// The validation runs on the thread of a connection, which must not be held up.
#[test]
fn too_many_records_or_ranges_are_left_to_the_client() {
    let store = leader();
    let keys = Vec::from_iter((0..RECORDS_MAX).map(|number| format!("k{number}")));
    write_keys(&store, &keys, 20);
    write_keys(&store, &["l"], 21);
    let most = KeyRange::prefix("k");
    assert_eq!(commit(&store, serializable(std::slice::from_ref(&most), "w", 30)), CommittedAt(31));
    assert_eq!(commit(&store, serializable(&[most, single("l")], "x", 31)), OnlyLocked);

    let reads = vec![single("a"); SerializablePrewrite::READS_MAX + 1];
    assert_eq!(commit(&store, serializable(&reads[1..], "y", 40)), CommittedAt(41));
    assert_eq!(commit(&store, serializable(&reads, "z", 41)), OnlyLocked);
}

#[test]
fn reads_that_need_the_disk_are_left_to_the_client() {
    let store = leader();
    write_keys(&store, &["a"], 20);
    store.engine.set_cache_cold(true);
    assert_eq!(commit(&store, serializable(&[single("a")], "z", 30)), OnlyLocked);
}

/// It commits above its locks, where nothing protects its reads.
#[test]
fn a_pessimistic_transaction_is_left_to_the_client() {
    let mut request = serializable(&[single("a")], "z", 20);
    request.prewrite.for_update_ts = Timestamp(40);
    assert_eq!(commit(&leader(), request), OnlyLocked);
}

#[test]
fn a_repeated_request_has_the_outcome_of_the_first() {
    let store = leader();
    let committed = serializable(&[single("a")], "y", 20);
    assert_eq!(commit(&store, committed.clone()), CommittedAt(21));
    write_keys(&store, &["a"], 30);
    assert_eq!(commit(&store, committed), CommittedAt(21), "although its read has changed");

    let locked = serializable(&[single("a")], "z", 40);
    store.engine.set_cache_cold(true);
    assert_eq!(commit(&store, locked.clone()), OnlyLocked);
    store.engine.set_cache_cold(false);
    assert_eq!(commit(&store, locked), OnlyLocked, "the client may be validating already");
}

#[test]
fn a_serializable_commit_is_refused_like_a_plain_one() {
    let store = leader_of("", "m");
    let write = |key, op, start_ts| {
        let prewrite = one_phase(&[(key, op)], start_ts);
        store.write(SerializablePrewrite { prewrite, reads: vec![single("a")] })
    };
    let outside = write("z", put(), 20);
    assert!(matches!(outside, Err(Error::Region(RegionError::KeyNotInRegion { .. }))));
    let large = write("b", MutationOp::Put(vec![0; VALUE_SIZE_MAX + 1].into()), 20);
    assert!(matches!(large, Err(Error::Refused(Refusal::ValueTooLarge { .. }))));
    let mut endless = serializable(&[single("a")], "b", 20);
    endless.prewrite.for_update_ts = Timestamp::MAX;
    assert!(matches!(store.write(endless), Err(Error::Refused(Refusal::FutureTimestamp { .. }))));

    // The preallocated log exceeds this capacity.
    store.disk.set_capacity(1024 * 1024);
    store.log.refresh_disk_space().expect("memory");
    assert!(matches!(write("b", put(), 20), Err(Error::Region(RegionError::DiskFull { .. }))));
    assert_eq!(Prewritten::of(write("b", MutationOp::Delete, 20)), CommittedAt(21));
}

#[test]
fn a_serializable_commit_is_counted_like_a_plain_one() {
    let prewrite = one_phase(&[("a", put()), ("b", MutationOp::SharedLock)], 20);
    let request = SerializablePrewrite { prewrite: prewrite.clone(), reads: Vec::new() };
    assert_eq!(request.kind(), prewrite.kind());
    assert_eq!(request.start_ts(), prewrite.start_ts());
    assert_eq!(request.size(), prewrite.size());
    assert_eq!(request.feature(), prewrite.feature());
}

#[test]
fn an_expired_lock_that_blocks_a_serializable_commit_is_reported() {
    let store = leader();
    assert_eq!(commit(&store, prewrite(&[("a", put())], 20)), OnlyLocked);
    let is_reported = || store.executor.concurrency_manager().orphans().urgent().now_or_never();
    assert_eq!(is_reported(), None);
    let a_minute_later = Timestamp::new(60_000, 0);
    let blocked = store.write(serializable(&[], "a", a_minute_later.0)).expect("the store works");
    assert!(matches!(blocked.unwrap_err()[..], [KeyError::Locked(_)]));
    assert_eq!(is_reported(), Some(()));
}

kiva_testkit::witnesses! {
    TxnFlaw::ValidationIgnoresLocks =>
        exactly_the_writes_and_locks_within_the_reads_prevent_the_commit,
    TxnFlaw::ValidationIgnoresInFlight => write_skew_with_a_commit_in_flight_commits_only_that_one,
}
