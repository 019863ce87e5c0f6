//! Scheduler member that is alone in its group, on a disk without delays or faults.
//!
//! Its replica runs whenever a call waits for it. So a write takes no step of the simulation, and
//! the simulator can call the scheduler in the middle of one.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, abortable};
use kiva_base::{Clock, ClusterId, IgnorePoison};
use kiva_control::answers::LeaderAnswers;
use kiva_control::gc::GcPort;
use kiva_control::limits::MEMBER_TICK;
use kiva_control::member::{
    self, MemberBootstrap, MemberConfig, MemberLogFacts, MemberOptions, MemberPorts,
};
use kiva_engine::Engine;
use kiva_engine::memory::MemoryEngine;
use kiva_kv::InlinePool;
use kiva_raftlog::Log;
use kiva_raftlog::disk::MemoryDisk;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::mailbox::route_result;
use kiva_raftstore::message::StoreMsg;
use kiva_raftstore::meta::StoreIdent;
use kiva_raftstore::open::{self, LoopPair};
use kiva_raftstore::options::Options;
use kiva_raftstore::router::Router;
use kiva_scheduler::machine_monitor::MachineMonitor;

use super::scheduler_member::{MemberLinks, MemberScheduler};
use crate::sim::SimSpawner;

/// Shortest interval of GC rounds.
pub(super) const GC_INTERVAL: Duration = Duration::from_millis(300);
/// Size of a log segment in bytes.
const SEGMENT_SIZE: u64 = 64 * 1024;

/// Settings and connections of the member.
pub(super) struct LoneMemberHost {
    pub(super) config: MemberConfig,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) gc: Arc<dyn GcPort>,
    pub(super) spawner: SimSpawner,
}

/// Member with its records, which outlast its terms.
pub(super) struct LoneMember {
    member: MemberBootstrap,
    ident: StoreIdent,
    pub(super) replica: InstantReplica,
}

/// Agent of the member, which leads for as long as it runs.
pub(super) struct LoneTerm {
    pub(super) answers: LeaderAnswers,
    task: AbortHandle,
}

impl LoneMemberHost {
    /// Creates a cluster in an empty directory.
    pub(super) fn found(&self, cluster: u64) -> LoneMember {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let log_options = kiva_raftlog::Options { segment_size: SEGMENT_SIZE };
        let log = Log::open(Arc::new(MemoryDisk::new()), log_options).expect("no disk fails");
        let member = MemberBootstrap::new(
            self.config.clone(),
            engine.clone(),
            MemberLogFacts::read(&log, None),
            self.clock.clone(),
            Arc::new(MemberLinks::default()),
        );
        let member = member.expect("the memory engine does not fail");
        let cluster = ClusterId::new(cluster).expect("not zero");
        let bootstrapped = member.run(cluster).now_or_never().expect("it waits for no other");
        let ident = bootstrapped.expect("an empty directory is accepted").ident;
        let options = Options::single_region(MEMBER_TICK, 0);
        let clock = self.clock.clone();
        let opened =
            open::open(ident.store, &options, &engine, log, clock.clone(), 1, &LostPeers::NONE);
        let mut opened = opened.expect("the first records are valid");
        let loops = Arc::new(Mutex::new(opened.loops.pop().expect("there is one loop")));
        let replica = InstantReplica { loops, router: opened.router, clock };
        // The only voter wins its election in the first iterations.
        replica.iterate();
        replica.run_until_idle();
        LoneMember { member, ident, replica }
    }

    /// Starts the agent of a member, and returns once it leads.
    pub(super) fn lead(&self, lone: &LoneMember) -> LoneTerm {
        let ports = MemberPorts {
            replica: lone.replica.router.clone(),
            machine: Arc::new(MachineMonitor::new(self.clock.clone())),
            pool: Arc::new(InlinePool),
            gc: Some(self.gc.clone()),
        };
        let options =
            MemberOptions { gc_interval: GC_INTERVAL, has_etcd: false, ..Default::default() };
        let agent = member::open(lone.member.clone(), lone.ident, ports, options);
        let scheduler = MemberScheduler::default();
        let work = lone.replica.clone().drive(scheduler.clone().run_forever(agent));
        let (work, task) = abortable(work);
        let mut work = work.map(drop).boxed();
        // The leader loop takes over in its first poll, so the cluster is never without a leader.
        work.as_mut().now_or_never();
        self.spawner.start("scheduler member", work);
        LoneTerm { answers: scheduler.if_leader().expect("the only voter leads"), task }
    }
}

impl LoneTerm {
    /// Stops the agent. Calls in progress fail, and save nothing more.
    pub(super) fn end(&self) {
        self.task.abort();
        self.answers.scheduler.close();
    }
}

/// Replica whose loops, log and background tasks run within the calls that wait for them.
#[derive(Clone)]
pub(super) struct InstantReplica {
    loops: Arc<Mutex<LoopPair>>,
    pub(super) router: Router,
    clock: Arc<dyn Clock>,
}

impl InstantReplica {
    /// Runs a call to the scheduler. It is pending only while it waits for something else.
    pub(super) async fn drive<T>(self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        let poll = poll_fn(|context| {
            loop {
                let poll = call.as_mut().poll(context);
                if poll.is_ready() || !self.run_until_idle() {
                    return poll;
                }
            }
        });
        poll.await
    }

    /// Handles all messages, and those that they cause. Returns false if there were none.
    fn run_until_idle(&self) -> bool {
        let mut has_run = false;
        while self.has_messages() {
            self.iterate();
            has_run = true;
        }
        has_run
    }

    fn has_messages(&self) -> bool {
        !self.loops.lock().ignore_poison().mailbox.is_empty()
    }

    fn iterate(&self) {
        let mut loops = self.loops.lock().ignore_poison();
        let LoopPair { store, apply, mailbox } = &mut *loops;
        let now = self.clock.now();
        let mut messages = VecDeque::new();
        mailbox.take(&mut messages);
        store.begin(now);
        for message in messages {
            store.handle(message, now);
        }
        let outbox = store.end();
        if !outbox.log.is_empty() {
            let log = self.router.log();
            log.write(&outbox.log).and_then(|written| log.sync(&written)).expect("no disk fails");
            mailbox.send(StoreMsg::Synced(outbox.after_sync));
        }
        if !outbox.apply.is_empty() {
            let applied = apply.handle(outbox.apply).expect("the memory engine does not fail");
            mailbox.send(StoreMsg::Applied(applied));
        }
        for task in outbox.tasks {
            let done = task.run(&**self.router.engine()).expect("the memory engine does not fail");
            route_result(std::slice::from_ref(mailbox), 0, done);
        }
    }
}
