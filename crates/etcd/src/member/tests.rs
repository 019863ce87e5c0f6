//! One member in memory, with a manual clock.

mod batches;
mod catch_up;
mod damage;
mod follow;

use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use kiva_base::clock::BoxFuture;
use kiva_base::{Epoch, KeyRange, ManualClock, Moment, Peer, PeerId, PeerRole, Region};
use kiva_engine::{Engine, WriteBatch};
use kiva_raftlog::Log;
use kiva_raftlog::disk::MemoryDisk;
use kiva_raftstore::meta::save_initial_region;
use kiva_raftstore::placement::NoScheduler;
use kiva_raftstore::runtime::{LoopParts, StoreThreads};
use kiva_raftstore::transport::{Envelope, OutgoingSnapshot, Transport};
use kiva_testkit::engine::TestEngine;

use super::*;
use crate::ForwardError;
use crate::auth::{INTERNAL, SAFE_POINT_KEY};
use crate::keys::prefix;
use crate::limits::REQUEST_TIMEOUT;

/// Member whose sequencer runs only within [`Self::drive`]. Otherwise it is as good as stuck in a
/// large write.
struct TestMember {
    member: Arc<EtcdMember>,
    clock: Arc<ManualClock>,
    data: TestEngine,
    running: BoxFuture<'static, ()>,
    _threads: StoreThreads,
}

impl TestMember {
    fn start(options: Options) -> Self {
        Self::start_on(options, WriteBatch::new())
    }

    fn start_on(options: Options, mut initial: WriteBatch) -> Self {
        let store = StoreId::new(1).unwrap();
        let peers = vec![Peer { id: PeerId::new(1).unwrap(), store, role: PeerRole::Voter }];
        let region = Region { id: REGION, range: KeyRange::ALL, epoch: Epoch::FIRST, peers };
        save_initial_region(region, &mut initial);
        let data = TestEngine::default();
        let engine: Arc<dyn Engine> = Arc::new(data.clone());
        engine.write(&initial).unwrap();

        let clock = Arc::new(ManualClock::new(Moment::default(), 1_000_000));
        let log_options = kiva_raftlog::Options { segment_size: 1 << 20 };
        let log = Log::open(Arc::new(MemoryDisk::new()), log_options).unwrap();
        let replicas = kiva_raftstore::options::Options::new(1);
        let mut opened = kiva_raftstore::open::open(
            store,
            &replicas,
            &engine,
            log,
            clock.clone(),
            1,
            &Default::default(),
        )
        .unwrap();
        let cluster = ClusterId::new(1).unwrap();
        let member = EtcdMember::open(cluster, opened.router.clone(), clock.clone(), options);
        opened.set_observer(&member.observer());
        let loops = opened.loops.into_iter().map(|core| LoopParts {
            store: core.store,
            apply: core.apply,
            mailbox: core.mailbox,
            transport: Box::new(NoOthers),
            placement: Box::new(NoScheduler),
        });
        let threads = StoreThreads::start(loops.collect(), engine, opened.log, clock.clone(), ());
        while !member.router.regions()[0].is_serving {
            block_on(member.router.inspect(REGION));
        }
        let own = member.clone();
        let running = async move { own.run(&NoOthers).await }.boxed();
        Self { member, clock, data, running, _threads: threads.unwrap() }
    }

    fn drive<T>(&mut self, request: impl AsyncFnOnce(&EtcdMember) -> T) -> T {
        match block_on(select(pin!(request(&self.member)), &mut self.running)) {
            Either::Left((output, _)) => output,
            Either::Right(_) => panic!("the member has ended"),
        }
    }

    /// Polls the sequencer once, and waits until the replica has applied what it has proposed.
    fn step(&mut self) {
        self.running.as_mut().now_or_never();
        loop {
            let peer = block_on(self.member.router.inspect(REGION)).unwrap();
            if peer.state.applied.index == peer.raft.last {
                return;
            }
        }
    }

    fn execute(&mut self, caller: &Caller, op: Op) -> EtcdResult<Reply> {
        self.drive(async |member| member.execute(caller, op).await)
    }

    /// Grants a lease of two seconds, and attaches a key.
    fn grant(&mut self, id: i64, key: &'static str) {
        self.execute(&INTERNAL, Op::LeaseGrant(LeaseGrantRequest { id, ttl: 2 })).unwrap();
        let put = PutRequest { key: key.into(), lease: id, ..Default::default() };
        self.drive(async |member| member.put(&INTERNAL, put).await).unwrap();
    }

    /// Renews a lease without the sequencer, and returns its TTL.
    fn renew(&self, id: i64) -> i64 {
        ttl(block_on(self.member.execute(&INTERNAL, Op::LeaseKeepAlive(id))).unwrap())
    }

    /// Lets the sequencer run for some ticks, and returns the keys that are left.
    fn keys_after(&mut self, ticks: u32) -> Vec<bytes::Bytes> {
        for _ in 0..ticks {
            self.clock.advance(TICK);
            self.execute(&INTERNAL, Op::LeaseLeases(Default::default())).unwrap();
        }
        let all = self.member.local_view().unwrap().range(&prefix("")).unwrap();
        all.kvs.into_iter().map(|pair| pair.key).collect()
    }
}

fn ttl(reply: Reply) -> i64 {
    let Some(Outcome::Lease(lease)) = reply.outcome else { panic!("{reply:?}") };
    lease.ttl
}

#[test]
fn a_lease_is_renewed_while_the_sequencer_is_busy() {
    let mut test = TestMember::start(Options::default());
    test.grant(1, "renewed");
    test.grant(2, "abandoned");
    for _ in 0..5 {
        test.clock.advance(Duration::from_secs(1));
        assert_eq!(test.renew(1), 2);
    }
    assert_eq!(test.keys_after(19), ["renewed"]);
    assert_eq!(test.keys_after(1), [""; 0]);
    assert_eq!(ttl(test.execute(&INTERNAL, Op::LeaseKeepAlive(1)).unwrap()), 0);
}

#[test]
fn a_forwarded_renewal_does_not_wait_for_the_sequencer() {
    let mut test = TestMember::start(Options::default());
    test.grant(1, "k");
    test.clock.advance(Duration::from_millis(1_900));
    let renewal = Command { caller: Some(Caller::default()), op: Some(Op::LeaseKeepAlive(1)) };
    assert_eq!(ttl(block_on(test.member.execute_forwarded(vec![renewal])).remove(0)), 2);
    assert_eq!(test.keys_after(19), ["k"]);
}

#[test]
fn renewals_that_fail_do_not_hold_up_those_of_their_batch() {
    let mut test = TestMember::start(Options::default());
    test.grant(1, "k");
    test.grant(2, "/kiva/reserved");
    let user = Caller { is_restricted: true, ..Caller::default() };
    let renewals = [3, 2, 1]
        .map(|id| Command { caller: Some(user.clone()), op: Some(Op::LeaseKeepAlive(id)) });
    let replies = block_on(test.member.execute_forwarded(renewals.into()));
    let [ended, denied, renewed] = replies.try_into().unwrap();
    assert_eq!([ttl(ended), ttl(renewed)], [0, 2]);
    assert!(
        matches!(denied.outcome, Some(Outcome::Failure(it)) if it.code == EtcdError::DENIED.code)
    );
}

#[test]
fn a_renewal_that_needs_the_sequencer_overtakes_waiting_writes() {
    let mut test = TestMember::start(Options::default());
    test.grant(1, "k");
    // As if the leader were new.
    *test.member.leases() = LeaseTable::default();
    let before = test.member.local_view().unwrap().state.revision;
    let member = test.member.clone();
    let caller = Caller::default();
    let mut put = member.put(&caller, PutRequest { key: "k".into(), ..Default::default() }).boxed();
    assert_eq!(put.as_mut().now_or_never(), None);
    assert_eq!(test.execute(&caller, Op::LeaseKeepAlive(1)).unwrap().revision, before);
}

#[test]
fn a_renewal_that_a_stall_has_held_up_still_counts() {
    let mut test = TestMember::start(Options::default());
    test.grant(1, "renewed");
    test.grant(2, "abandoned");
    test.clock.advance(Duration::from_secs(60));
    assert_eq!(test.keys_after(5), ["abandoned", "renewed"]);
    assert_eq!(test.renew(1), 2);
    assert_eq!(test.keys_after(6), ["renewed"]);
}

#[test]
fn a_write_waits_for_as_long_as_those_before_it_are_applied() {
    let mut test = TestMember::start(Options::default());
    let member = test.member.clone();
    let value = bytes::Bytes::from(vec![0; 1_000_000]);
    let caller = Caller::default();
    let request = PutRequest { key: "k".into(), value, ..Default::default() };
    let mut puts = Vec::from_iter((0..100).map(|_| member.put(&caller, request.clone()).boxed()));
    while !puts.is_empty() {
        puts.retain_mut(|put| put.now_or_never().map(Result::unwrap).is_none());
        // A slow disk: one put a second.
        test.step();
        test.clock.advance(Duration::from_secs(1));
    }
    assert_eq!(member.local_view().unwrap().state.revision, 101);
}

#[test]
fn a_write_times_out_while_nothing_is_applied() {
    let test = TestMember::start(Options::default());
    let caller = Caller::default();
    let mut put =
        test.member.put(&caller, PutRequest { key: "k".into(), ..Default::default() }).boxed();
    for _ in 0..REQUEST_TIMEOUT.as_secs() {
        assert_eq!(put.as_mut().now_or_never(), None);
        test.clock.advance(Duration::from_secs(1));
    }
    assert_eq!(put.now_or_never(), Some(Err(EtcdError::TIMEOUT)));
}

#[test]
fn retries_end_although_the_group_makes_progress() {
    let mut test = TestMember::start(Options::default());
    // Between two clusters the sequencer sends every write back.
    let mut view = test.member.local_view().unwrap();
    view.state.follow.get_or_insert_default().set_stage(FollowStage::TakingOver);
    let mut batch = WriteBatch::new();
    crate::records::set_state(&mut batch, &view.state);
    test.member.router.engine().write(&batch).unwrap();

    let member = test.member.clone();
    let caller = Caller::default();
    let mut put = member.put(&caller, PutRequest { key: "k".into(), ..Default::default() }).boxed();
    let outcome = (0..2 * REQUEST_TIMEOUT.as_secs()).find_map(|_| {
        let outcome = put.as_mut().now_or_never();
        test.execute(&INTERNAL, Op::Publish(Member { id: 1, ..Default::default() })).unwrap();
        test.clock.advance(Duration::from_secs(1));
        outcome
    });
    assert_eq!(outcome, Some(Err(EtcdError::TIMEOUT)));
}

#[test]
fn a_restricted_caller_cannot_reach_the_reserved_keys() {
    let mut test = TestMember::start(Options::default());
    test.grant(1, "/tidb/server/minstartts/a");
    test.grant(2, "/app/a");
    let user = Caller { is_restricted: true, ..Caller::default() };
    let put = |key: &'static [u8]| {
        let put = PutRequest { key: key.into(), ..Default::default() };
        Op::Kv(RequestOp { request: Some(Operation::RequestPut(put)) })
    };
    let delete = |start| {
        let RangeRequest { key, range_end, .. } = prefix(start);
        let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
        Op::Kv(RequestOp { request: Some(Operation::RequestDeleteRange(delete)) })
    };
    for op in [
        put(b"/kiva/restore/state"),
        put(SAFE_POINT_KEY),
        delete("/"),
        Op::LeaseRevoke(1),
        Op::LeaseKeepAlive(1),
        Op::Compact(2),
    ] {
        assert_eq!(test.execute(&user, op.clone()).err(), Some(EtcdError::DENIED), "{op:?}");
    }
    for op in [put(b"/kivas"), Op::LeaseKeepAlive(2), Op::LeaseRevoke(2), delete("/app/")] {
        test.execute(&user, op).unwrap();
    }
    let mut read = |range| test.drive(async |member| member.range(&user, range).await).err();
    assert_eq!(read(RangeRequest { key: SAFE_POINT_KEY.into(), ..Default::default() }), None);
    assert_eq!(read(prefix(SAFE_POINT_KEY)), Some(EtcdError::DENIED));
    assert_eq!(read(prefix("")), Some(EtcdError::DENIED));
}

#[test]
fn only_a_simple_token_lives_on_while_it_is_used() {
    use auth_change::Change;
    for (token_expiry, uses) in [(TokenExpiry::AfterLogin, 2), (TokenExpiry::AfterLastUse, 5)] {
        let token_ttl = Duration::from_secs(2);
        let mut test = TestMember::start(Options { token_expiry, token_ttl, ..Options::default() });
        let root = User { name: "root".into(), roles: vec!["root".into()], ..Default::default() };
        for change in [Change::UserAdd(root.clone()), Change::Enable("key".into())] {
            test.execute(&INTERNAL, Op::Auth(AuthChange { change: Some(change) })).unwrap();
        }
        let auth = test.member.auth(&test.member.local_view().unwrap()).unwrap();
        let token = test.member.issue_token(&auth, &root);
        let is_accepted = |_: &i32| {
            test.clock.advance(Duration::from_secs(1));
            block_on(test.member.identify(token.as_bytes())).is_ok()
        };
        assert_eq!((0..5).take_while(is_accepted).count(), uses, "{token_expiry:?}");
    }
}

/// Ports of a member without others.
struct NoOthers;

impl LeaderPort for NoOthers {
    fn forward(
        &self,
        _: StoreId,
        _: Vec<Command>,
    ) -> BoxFuture<'_, Result<Vec<Reply>, ForwardError>> {
        async { Err(ForwardError::Unsent) }.boxed()
    }
}

impl Transport for NoOthers {
    fn send(&mut self, _: StoreId, _: Envelope) {}

    fn flush(&mut self) {}

    fn send_snapshot(&mut self, _: StoreId, _: OutgoingSnapshot) {}
}

struct Unpark(Thread, AtomicBool);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.1.store(true, Ordering::SeqCst);
        self.0.unpark();
    }
}

/// Polls a future to its end. Fails instead of hanging if nothing wakes it.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let unpark = Arc::new(Unpark(thread::current(), AtomicBool::new(false)));
    let waker = Waker::from(unpark.clone());
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        let is_woken = (0..30).any(|_| {
            thread::park_timeout(Duration::from_secs(1));
            unpark.1.swap(false, Ordering::SeqCst)
        });
        assert!(is_woken, "the request waits for ever");
    }
}
