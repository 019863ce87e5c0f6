//! Clients whose clocks are ahead of a scheduler that keeps time.

use std::future::ready;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_executor::block_on;
use futures_util::FutureExt;
use futures_util::future::join_all;
use kiva_api::store::SerializablePrewrite;
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, KeyRange, ManualClock, RegionError, RegionId, Timestamp};
use kiva_kv::future_ts::TimestampSource;
use kiva_kv::limits::{
    FUTURE_TS_WAIT_MAX, HORIZON_AHEAD_MAX_MS, HORIZON_SLACK_MS, TIMESTAMP_AHEAD_MS,
};
use kiva_kv::{ClientCapabilities, CommandContext, Error, Refusal};
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::{Commit, CommitMode, Get, MutationOp, Prewrite};

use crate::async_commit::{deliver_timestamp, leader_store};
use crate::requests::prewrite;

/// Time of the scheduler at the start of the store's clock; far ahead of its wall clock.
const EPOCH_MS: u64 = 9_000_000;

/// Timestamp oracle that follows the store's clock.
#[derive(Default)]
struct RunningOracle {
    clock: ManualClock,
    last: AtomicU64,
    requests: AtomicU64,
    is_down: AtomicBool,
    /// Time between the allocation of a timestamp and its arrival at the store.
    delay: Duration,
}

impl RunningOracle {
    fn allocate(&self) -> Timestamp {
        let now = Timestamp::new(EPOCH_MS + self.clock.now().elapsed().as_millis() as u64, 0);
        self.last.fetch_max(now.0, Ordering::SeqCst);
        Timestamp(self.last.fetch_add(1, Ordering::SeqCst) + 1)
    }
}

impl TimestampSource for RunningOracle {
    fn fresh_timestamp(&self) -> BoxFuture<'static, Option<Timestamp>> {
        self.requests.fetch_add(1, Ordering::SeqCst);
        if self.is_down.load(Ordering::SeqCst) {
            return Box::pin(ready(None));
        }
        let fresh = self.allocate();
        Box::pin(self.clock.sleep(self.delay).map(move |()| Some(fresh)))
    }
}

/// Store that has just received a timestamp.
struct TimedStore {
    store: Store,
    oracle: Arc<RunningOracle>,
}

impl TimedStore {
    fn new() -> Self {
        Self::at_distance(Duration::ZERO)
    }

    fn at_distance(delay: Duration) -> Self {
        let store = leader_store();
        let clock = ManualClock::clone(&store.clock);
        let oracle = Arc::new(RunningOracle { clock, delay, ..RunningOracle::default() });
        store.oracle.set_source(oracle.clone());
        let fresh = oracle.allocate();
        store.executor.observe_timestamp(fresh, store.clock.now());
        deliver_timestamp(&store, fresh.0);
        Self { store, oracle }
    }

    /// Returns the timestamp of a clock that is ahead by this much.
    fn ahead(&self, lead_ms: u64) -> Timestamp {
        Timestamp::new(self.oracle.allocate().physical_ms() + lead_ms, 0)
    }

    fn requests(&self) -> u64 {
        self.oracle.requests.load(Ordering::SeqCst)
    }

    /// Runs a command to its end while time passes.
    fn run<T>(&self, command: impl Future<Output = T>) -> T {
        let mut command = pin!(command);
        loop {
            if let Poll::Ready(reply) = self.poll(command.as_mut()) {
                return reply;
            }
            self.store.clock.advance(Duration::from_millis(1));
        }
    }

    /// Polls a command before and after an iteration of the store loop.
    fn poll<T>(&self, mut command: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        if let Some(reply) = command.as_mut().now_or_never() {
            return Poll::Ready(reply);
        }
        block_on(self.store.executor.router().inspect(RegionId::new(2).expect("not zero")));
        command.now_or_never().map_or(Poll::Pending, Poll::Ready)
    }

    fn read(&self, key: &'static str, version: Timestamp) -> Result<bool, Error> {
        let get = Get { key: key.into(), version };
        let reply = self.run(self.store.executor.read(&self.store.ctx, get))?;
        Ok(reply.expect("no lock").is_some())
    }

    /// Returns the prewrite of a correct client.
    fn put(&self, key: &'static str, mode: CommitMode) -> Prewrite {
        let put = prewrite(&[(key, MutationOp::Put("v".into()))], self.oracle.allocate().0);
        Prewrite { mode, min_commit_ts: self.oracle.allocate().next(), ..put }
    }

    /// Executes a command while the clock stands still, until it has written. Checks that it does
    /// not reply before the scheduler has reached `commit_ts`, and returns its reply.
    fn reply_after<T>(&self, commit_ts: Timestamp, command: impl Future<Output = T>) -> T {
        let mut command = pin!(command);
        for _ in 0..1_000 {
            assert!(self.poll(command.as_mut()).is_pending(), "{commit_ts} is in the future");
        }
        let reply = self.run(command);
        assert!(self.oracle.allocate() >= commit_ts);
        reply
    }
}

fn of_waiting_client(ctx: &CommandContext) -> CommandContext {
    let mut ctx = ctx.clone();
    ctx.client.awaits_commit_ts = true;
    ctx
}

#[test]
fn a_commit_above_a_read_in_the_future_is_visible_once_it_is_acknowledged() {
    for mode in [CommitMode::OnePhase, CommitMode::Async { secondaries: Vec::new() }] {
        let timed = TimedStore::new();
        let Store { executor, ctx, .. } = &timed.store;
        let ahead = timed.ahead(HORIZON_SLACK_MS);
        assert!(!timed.read("other", ahead).unwrap());
        assert_eq!(timed.requests(), 0, "the store cannot tell");

        let put = timed.put("k", mode);
        let reply = timed.reply_after(ahead.next(), executor.write(ctx, put));
        assert_eq!(reply.unwrap().unwrap().commit_ts(), ahead.next());
    }
}

#[test]
fn a_commit_timestamp_of_a_wrong_clock_is_past_once_it_is_acknowledged() {
    for lead_ms in [HORIZON_SLACK_MS, TIMESTAMP_AHEAD_MS] {
        let timed = TimedStore::new();
        let Store { executor, ctx, .. } = &timed.store;
        let put = timed.put("k", CommitMode::TwoPhases);
        let start_ts = put.start_ts;
        timed.store.write(put).unwrap().unwrap();
        let commit_ts = timed.ahead(lead_ms);
        let commit = Commit { keys: vec!["k".into()], start_ts, commit_ts };
        assert_eq!(
            timed.reply_after(commit_ts, executor.write(ctx, commit)).unwrap(),
            Ok(commit_ts)
        );
        assert!(timed.read("k", timed.oracle.allocate()).unwrap());
    }
}

#[test]
fn the_store_waits_for_a_repeated_commit_unless_the_client_does() {
    let timed = TimedStore::new();
    let Store { executor, ctx, .. } = &timed.store;
    let commit_ts = timed.ahead(HORIZON_SLACK_MS);
    let put = Prewrite { min_commit_ts: commit_ts, ..timed.put("k", CommitMode::OnePhase) };
    let waiting_client = of_waiting_client(ctx);
    block_on(executor.write(&waiting_client, put.clone())).unwrap().unwrap();
    assert_eq!(timed.requests(), 0);

    let commit = Commit { keys: vec!["k".into()], start_ts: put.start_ts, commit_ts };
    let mut repeated_commit = pin!(executor.write(ctx, commit));
    assert!(timed.poll(repeated_commit.as_mut()).is_pending());
    let repeated = timed.reply_after(commit_ts, executor.write(ctx, put));
    assert_eq!(repeated.unwrap().unwrap().one_pc_commit_ts, commit_ts);
    assert_eq!(timed.run(repeated_commit).unwrap(), Ok(commit_ts));
}

/// A two-phase write of the key that was read could still commit below a timestamp in the future.
#[test]
fn a_serializable_transaction_commits_in_one_phase_only_in_the_past() {
    for (lead_ms, takes_one_phase) in
        [(None, true), (Some(0), true), (Some(HORIZON_SLACK_MS), false)]
    {
        let timed = TimedStore::new();
        let Store { executor, ctx, .. } = &timed.store;
        let ctx = &of_waiting_client(ctx);
        let prewrite = timed.put("k", CommitMode::OnePhase);
        if let Some(lead_ms) = lead_ms {
            timed.oracle.allocate();
            timed.read("other", timed.ahead(lead_ms).max(timed.oracle.allocate())).unwrap();
        }
        let put = SerializablePrewrite { prewrite, reads: vec![KeyRange::prefix("read")] };
        let reply = block_on(executor.write(ctx, put)).unwrap().unwrap();
        assert_eq!(!reply.one_pc_commit_ts.is_zero(), takes_one_phase, "{lead_ms:?}");
        assert_eq!(timed.requests() == 0, lead_ms.is_none());
    }
}

#[test]
fn a_read_in_the_future_is_held_or_refused_and_delays_no_commit() {
    let timed = TimedStore::new();
    let Store { executor, ctx, .. } = &timed.store;
    for version in [timed.ahead(TIMESTAMP_AHEAD_MS + 1), Timestamp::MAX.prev()] {
        let refused = timed.read("k", version);
        assert!(matches!(refused, Err(Error::Refused(Refusal::FutureTimestamp { .. }))));
    }
    let insert = prewrite(&[("k", MutationOp::Insert("v".into()))], u64::MAX - 2);
    let refused = timed.store.write(insert);
    assert!(matches!(refused, Err(Error::Refused(Refusal::FutureTimestamp { .. }))));
    assert!(!timed.read("k", Timestamp::MAX).unwrap(), "it means the newest version");

    let version = timed.ahead(TIMESTAMP_AHEAD_MS);
    let mut held = pin!(executor.read(ctx, Get { key: "k".into(), version }));
    assert!(timed.poll(held.as_mut()).is_pending());
    // The clock stands still, so this would never end if it had to wait.
    timed.store.write(timed.put("k", CommitMode::OnePhase)).unwrap().unwrap();
    assert_eq!(timed.reply_after(version, held).unwrap(), Ok(Some("v".into())));
}

#[test]
fn correct_reads_ask_the_scheduler_only_when_the_last_timestamp_is_old() {
    let timed = TimedStore::new();
    for _ in 0..HORIZON_AHEAD_MAX_MS / 100 - 1 {
        timed.store.clock.advance(Duration::from_millis(100));
        let get = Get { key: "k".into(), version: timed.oracle.allocate() };
        assert_eq!(timed.store.read(get).unwrap(), Ok(None));
    }
    assert_eq!(timed.requests(), 0);
    timed.store.clock.advance(Duration::from_secs(3_600));
    assert!(!timed.read("k", timed.oracle.allocate()).unwrap());
    assert_eq!(timed.requests(), 1);
}

#[test]
fn concurrent_commits_share_their_requests_to_a_distant_scheduler() {
    let timed = TimedStore::at_distance(Duration::from_millis(80));
    let Store { executor, ctx, .. } = &timed.store;
    let puts = ["a", "b", "c", "d"].map(|key| timed.put(key, CommitMode::OnePhase));
    for reply in timed.run(join_all(puts.map(|put| executor.write(ctx, put)))) {
        assert!(!reply.unwrap().unwrap().one_pc_commit_ts.is_zero());
    }
    assert_eq!(timed.requests(), 1);
}

#[test]
fn a_request_that_was_sent_before_a_timestamp_existed_does_not_refuse_it() {
    let timed = TimedStore::at_distance(Duration::from_secs(2));
    let Store { executor, ctx, clock, .. } = &timed.store;
    let read = || executor.read(ctx, Get { key: "k".into(), version: timed.oracle.allocate() });
    clock.advance(Duration::from_secs(60));
    let mut first = pin!(read());
    assert!(timed.poll(first.as_mut()).is_pending());
    clock.advance(Duration::from_millis(TIMESTAMP_AHEAD_MS + 500));
    assert_eq!(timed.run(read()).unwrap(), Ok(None));
}

#[test]
fn without_the_scheduler_reads_continue_and_no_commit_is_acknowledged() {
    let timed = TimedStore::new();
    let Store { executor, ctx, clock, .. } = &timed.store;
    timed.oracle.is_down.store(true, Ordering::SeqCst);
    let began = clock.now();
    let impatient = CommandContext { deadline: Some(began + FUTURE_TS_WAIT_MAX), ..ctx.clone() };
    let written = timed.run(executor.write(&impatient, timed.put("a", CommitMode::OnePhase)));
    assert!(matches!(written, Err(Error::Unknown)), "{written:?}");
    assert!(clock.now().since(began) >= FUTURE_TS_WAIT_MAX);

    // The time since the last timestamp tells which ones can exist.
    clock.advance(Duration::from_secs(60));
    assert!(timed.read("a", timed.oracle.allocate()).unwrap());
    let implausible = timed.read("a", timed.ahead(2 * TIMESTAMP_AHEAD_MS));
    assert!(matches!(implausible, Err(Error::Region(RegionError::ServerIsBusy { .. }))));

    // Nothing vouches for such reads, so no commit timestamp is calculated from them.
    let put = timed.put("b", CommitMode::OnePhase);
    let start_ts = put.start_ts;
    assert!(timed.run(executor.write(ctx, put)).unwrap().unwrap().commit_ts().is_zero());
    let commit_ts = timed.oracle.allocate();
    let commit = Commit { keys: vec!["b".into()], start_ts, commit_ts };
    let refused = timed.run(executor.write(ctx, commit.clone()));
    assert!(matches!(refused, Err(Error::Region(RegionError::ServerIsBusy { .. }))));

    timed.oracle.is_down.store(false, Ordering::SeqCst);
    assert_eq!(timed.run(executor.write(ctx, commit)).unwrap(), Ok(commit_ts));
}

#[test]
fn a_written_commit_and_its_repetition_outlast_a_restart_of_the_scheduler() {
    for timeout in [Some(Duration::from_secs(20)), None] {
        let timed = TimedStore::new();
        let Store { executor, ctx, clock, .. } = &timed.store;
        let ctx = &CommandContext { deadline: timeout.map(|it| clock.now() + it), ..ctx.clone() };
        let put = timed.put("k", CommitMode::TwoPhases);
        let start_ts = put.start_ts;
        timed.store.write(put).unwrap().unwrap();
        let commit_ts = timed.oracle.allocate();
        let commit = Commit { keys: vec!["k".into()], start_ts, commit_ts };

        timed.oracle.is_down.store(true, Ordering::SeqCst);
        let mut commits = [(); 2].map(|()| Box::pin(executor.write(ctx, commit.clone())));
        for _ in 0..190 {
            assert!(commits.iter_mut().all(|commit| timed.poll(commit.as_mut()).is_pending()));
            clock.advance(Duration::from_millis(100));
        }
        timed.oracle.is_down.store(false, Ordering::SeqCst);
        clock.advance(Duration::from_millis(100));
        for commit in commits {
            assert_eq!(block_on(commit).unwrap(), Ok(commit_ts));
        }
    }
}

/// The official Rust client would report the locks of a fallback as a commit.
#[test]
fn without_the_scheduler_a_client_that_knows_no_fallback_is_refused() {
    for mode in [CommitMode::OnePhase, CommitMode::Async { secondaries: Vec::new() }] {
        let timed = TimedStore::new();
        let Store { executor, ctx, clock, .. } = &timed.store;
        timed.oracle.is_down.store(true, Ordering::SeqCst);
        clock.advance(Duration::from_secs(60));
        let ctx = &CommandContext { client: ClientCapabilities::default(), ..ctx.clone() };
        let put = Prewrite { min_commit_ts: Timestamp::ZERO, ..timed.put("k", mode) };
        let refused = timed.run(executor.write(ctx, put.clone()));
        assert!(matches!(refused, Err(Error::Region(RegionError::ServerIsBusy { .. }))));
        let read_ts = timed.oracle.allocate();
        assert!(!timed.read("k", read_ts).unwrap());

        timed.oracle.is_down.store(false, Ordering::SeqCst);
        assert!(timed.run(executor.write(ctx, put)).unwrap().unwrap().commit_ts() > read_ts);
    }
}

kiva_testkit::witnesses! {
    TxnFlaw::ValidationInTheFuture =>
        a_serializable_transaction_commits_in_one_phase_only_in_the_past,
    TxnFlaw::NoCommitWait => a_commit_above_a_read_in_the_future_is_visible_once_it_is_acknowledged,
    TxnFlaw::FallbackForEveryClient =>
        without_the_scheduler_a_client_that_knows_no_fallback_is_refused,
    TxnFlaw::CommitWaitGivesUp =>
        a_written_commit_and_its_repetition_outlast_a_restart_of_the_scheduler,
}
