//! Lifecycle of a store, from its first region to the removal of its peer and beyond, with a crash
//! at every single operation of its disks and its engine.
//!
//! ```text
//! single     one region: writes, log compaction and log GC
//! joined     two more replicas are added
//! behind     isolated until it needs a snapshot
//! restarted  after a clean shutdown
//! removed    the peer and its data are removed
//! again      a new peer of the region is created on the same store
//! ```
//!
//! After each crash the store is opened on the surviving data, as in production, and the lifecycle
//! continues. Invariants: the store opens, no acknowledged write is missing, the peer keeps its
//! votes and acknowledged entries, and in the end all replicas are equal.

#![expect(clippy::print_stdout, reason = "shows the failing case")]

use std::collections::{BTreeMap, VecDeque};

use kiva_base::{KeyRange, Peer, Region};
use kiva_engine::{Cf, Engine, Order};
use kiva_raft::{Body, Index, NodeId, Term};
use kiva_raftlog::disk::Disk;
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::meta;
use kiva_raftstore::options::Options;
use kiva_raftstore::transport::Content;
use kiva_testkit::stepped::{
    MachinePart, REGION, TestCluster, TestMachine, bootstrap_region, full_region, peer, peer_id,
    put, region_id, store_id,
};

/// Store that crashes.
const STORE: u64 = 1;

/// Ticks after which the test fails if a condition is not met.
const TIMEOUT_TICKS: u32 = 400;

/// Unsynced data that survives a crash.
#[derive(Clone, Copy, Debug)]
enum Survivors {
    Nothing,
    /// All but the last change of each item.
    Earlier,
    /// Random, from this state.
    Some(u64),
}

impl Survivors {
    fn draw(&mut self, count: usize) -> usize {
        match self {
            Self::Nothing => 0,
            Self::Earlier => count.saturating_sub(2),
            Self::Some(state) => {
                *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (*state >> 33) as usize % count
            }
        }
    }
}

/// Votes and acknowledgements that other peers rely on.
#[derive(Clone, Copy, Default, Debug)]
struct Promises {
    vote: Option<(Term, NodeId)>,
    accepted: Index,
}

struct StoreLifecycle {
    cluster: TestCluster,
    /// Latest acknowledged value of each key.
    written: BTreeMap<String, String>,
    writes: u32,
    /// Promises by peer id.
    promises: BTreeMap<u64, Promises>,
    survivors: Survivors,
    /// Scheduled crashes, each counted from the previous one.
    crash_points: VecDeque<(MachinePart, u64)>,
    crash_count: u64,
    /// True if no crash is scheduled.
    has_no_crash: bool,
}

impl StoreLifecycle {
    fn new(survivors: Survivors, crash_points: &[(MachinePart, u64)], syncs_first: bool) -> Self {
        let mut cluster = TestCluster::with(3, 0);
        cluster.options.log_entries_max = 5;
        cluster.options.log_gc_ticks = 2;
        cluster.segment_size = 4096;
        cluster.syncs_first = syncs_first;
        // Options take effect when a store starts.
        for number in 2..=3 {
            cluster.crash(number);
        }
        Self {
            cluster,
            written: BTreeMap::new(),
            writes: 0,
            promises: BTreeMap::new(),
            survivors,
            crash_points: crash_points.iter().copied().collect(),
            crash_count: 0,
            has_no_crash: crash_points.is_empty(),
        }
    }

    /// Runs the whole lifecycle. Returns the machine.
    fn run(&mut self) -> TestMachine {
        self.begin();
        for _ in 0..4 {
            self.write(6);
            self.restart_if_dead();
            self.cluster.flush(STORE);
        }
        if self.has_no_crash {
            let dropped = self.cluster.stores[&STORE].opened.log.status().segments_dropped;
            assert!(dropped > 1, "{dropped} files of the log were collected");
        }
        for number in 2..=3 {
            self.add(peer(number));
        }
        self.write(6);

        self.transfer_leader();
        self.fall_behind(12);
        self.until("catching up", Self::is_caught_up);
        if self.has_no_crash {
            let received = self.cluster.stores[&STORE].snapshot_dir.list();
            assert_eq!(received.len(), 1, "a snapshot was received");
        }
        self.write(3);

        self.restart();
        self.write(3);

        let remove = AdminCommand::ChangePeers(vec![PeerChange::Remove(peer(STORE))]);
        self.change(&remove, |region| region.peer_on(store_id(STORE)).is_none());
        self.until("the removal", |lifecycle| {
            lifecycle.contents(STORE).is_empty() && lifecycle.is_gone()
        });
        self.restart();
        self.cluster.tick(30);
        assert!(self.contents(STORE).is_empty() && self.is_gone(), "the peer has returned");

        let newer = Peer { id: peer_id(900), ..peer(STORE) };
        self.add(newer);
        self.write(3);
        self.until("being even", Self::is_caught_up);
        for number in 2..=3 {
            assert_eq!(self.contents(number), self.contents(STORE), "store {number}");
        }
        self.cluster.stores[&STORE].machine.clone()
    }

    /// Creates the first region on an empty machine.
    fn begin(&mut self) {
        drop(self.cluster.stores.remove(&STORE));
        let machine = TestMachine::default();
        self.arm(&machine);
        self.cluster.dead_machines.insert(STORE, machine);
        let region = full_region(1);
        while let Some(machine) = self.cluster.dead_machines.remove(&STORE) {
            let machine = if machine.is_dead() { self.recover(&machine) } else { machine };
            let born = meta::load_region(&*machine.engine.snapshot(), region.id).expect("memory");
            let outcome = match born {
                Some(_) => Ok(()),
                None => bootstrap_region(&machine.engine, region.clone()),
            };
            match outcome {
                Ok(()) => self.open(machine),
                Err(_) => drop(self.cluster.dead_machines.insert(STORE, machine)),
            }
        }
    }

    fn arm(&mut self, machine: &TestMachine) {
        if let Some((part, count)) = self.crash_points.pop_front() {
            machine.crash_after(part, count);
        }
    }

    /// Recovers a crashed machine.
    fn recover(&mut self, machine: &TestMachine) -> TestMachine {
        self.crash_count += 1;
        let found = machine.crash(&mut |count| self.survivors.draw(count));
        self.arm(&found);
        found
    }

    fn open(&mut self, machine: TestMachine) {
        if let Err(error) = self.cluster.start(STORE, machine) {
            assert!(
                self.cluster.dead_machines[&STORE].is_dead(),
                "the store does not open: {error}"
            );
            return;
        }
        self.check_promises();
    }

    /// Restarts the store until it runs without a crash.
    fn restart_if_dead(&mut self) {
        while let Some(machine) = self.cluster.dead_machines.remove(&STORE) {
            let found = self.recover(&machine);
            self.open(found);
        }
    }

    /// Shuts the store down cleanly, and restarts it.
    fn restart(&mut self) {
        self.restart_if_dead();
        self.cluster.flush(STORE);
        if let Some(store) = self.cluster.stores.remove(&STORE) {
            let machine = store.machine.clone();
            drop(store);
            self.open(machine);
        }
        self.restart_if_dead();
    }

    /// Advances the clock until the condition is met. Restarts the store after a crash.
    fn until(&mut self, what: &str, mut is_so: impl FnMut(&mut Self) -> bool) {
        for _ in 0..TIMEOUT_TICKS {
            self.note_promises();
            self.restart_if_dead();
            if is_so(self) && self.cluster.dead_machines.is_empty() {
                return;
            }
            self.cluster.tick(1);
        }
        panic!("{what} takes too long");
    }

    /// Writes this many values, and retries each until it is acknowledged.
    fn write(&mut self, count: u32) {
        for _ in 0..count {
            self.writes += 1;
            let key = format!("k{}", self.writes % 5);
            let value = format!("{:0400}", self.writes);
            self.until("a write", |lifecycle| {
                let Some(leader) = lifecycle.cluster.leader() else { return false };
                let is_written = lifecycle.cluster.try_put(leader, &key, &value) == Some(Ok(()));
                if is_written {
                    lifecycle.written.insert(key.clone(), value.clone());
                    lifecycle.check_written(leader);
                }
                is_written
            });
            self.cluster.tick(1);
        }
    }

    /// Sends a command to the leader, if there is one, without waiting for long.
    fn ask(&mut self, command: &AdminCommand) {
        let Some(leader) = self.cluster.leader() else { return };
        let router = self.cluster.router(leader);
        let epoch = self.cluster.peer_info(leader).region.epoch;
        let _ = self.cluster.poll(router.admin(region_id(REGION), epoch, command.clone()));
    }

    /// Repeats a membership change until the leader has it.
    fn change(&mut self, command: &AdminCommand, is_so: impl Fn(&Region) -> bool) {
        self.until("a membership change", |lifecycle| {
            let Some(leader) = lifecycle.cluster.leader() else { return false };
            if is_so(&lifecycle.cluster.peer_info(leader).region) {
                return true;
            }
            lifecycle.ask(command);
            false
        });
    }

    fn add(&mut self, newcomer: Peer) {
        let add = AdminCommand::ChangePeers(vec![PeerChange::Add(newcomer)]);
        self.change(&add, |region| region.peer_on(newcomer.store).is_some());
    }

    /// Makes another store the leader.
    fn transfer_leader(&mut self) {
        self.until("another leader", |lifecycle| {
            let leader = lifecycle.cluster.leader();
            if leader == Some(STORE) {
                lifecycle.ask(&AdminCommand::TransferLeader(peer(2)));
            }
            leader.is_some_and(|leader| leader != STORE)
        });
    }

    /// Isolates the store until the logs of the others no longer reach back to it.
    fn fall_behind(&mut self, writes: u32) {
        self.cluster.isolate(STORE);
        self.write(writes);
        for number in 2..=3 {
            self.cluster.flush(number);
        }
        self.cluster.heal();
    }

    /// Returns whether all members have applied all entries.
    fn is_caught_up(&mut self) -> bool {
        let Some(leader) = self.cluster.leader() else { return false };
        let last = self.cluster.status(leader).raft.last;
        self.cluster.stores.values().all(|store| {
            let mut statuses = store.opened.loops[0].store.statuses();
            statuses.next().is_some_and(|status| status.state.applied.index == last)
        })
    }

    /// Returns whether the store has no peer.
    fn is_gone(&self) -> bool {
        let store = self.cluster.stores.get(&STORE);
        store.is_some_and(|store| store.opened.loops[0].store.statuses().next().is_none())
    }

    /// Returns all client data of a store.
    fn contents(&self, number: u64) -> Vec<(Cf, Vec<u8>, Vec<u8>)> {
        let Some(store) = self.cluster.stores.get(&number) else { return Vec::new() };
        let view = store.engine.snapshot();
        let mut found = Vec::new();
        for cf in [Cf::Default, Cf::Lock, Cf::Write] {
            let mut pairs = view.iter(cf, &KeyRange::ALL, Order::Forward);
            while let Some((key, value)) = pairs.next().expect("memory") {
                found.push((cf, key.to_vec(), value.to_vec()));
            }
        }
        found
    }

    /// Checks that the leader has all acknowledged writes.
    fn check_written(&self, leader: u64) {
        if self.cluster.dead_machines.contains_key(&leader) {
            return;
        }
        for (key, value) in &self.written {
            assert_eq!(self.cluster.stored_value(leader, key).as_ref(), Some(value), "{key}");
        }
    }

    fn note_promises(&mut self) {
        for envelope in self.cluster.sent.drain(..) {
            let Content::Raft(message) = &envelope.content else { continue };
            if envelope.from.store.get() != STORE {
                continue;
            }
            let promises = self.promises.entry(envelope.from.id.get()).or_default();
            match &message.body {
                Body::VoteReply { granted: true } => {
                    promises.vote = Some((message.term, message.to));
                }
                Body::AppendAccepted { matched, .. } => {
                    promises.accepted = promises.accepted.max(matched.index);
                }
                _ => {}
            }
        }
    }

    /// Checks after a restart that the store remembers its votes and acknowledged entries.
    fn check_promises(&mut self) {
        self.note_promises();
        let Some(status) = self.cluster.stores[&STORE].opened.loops[0].store.statuses().next()
        else {
            return;
        };
        let promises = self.promises.get(&status.peer.id.get()).copied().unwrap_or_default();
        let raft = &status.raft;
        assert!(raft.last >= promises.accepted, "{promises:?} and has {raft:?}");
        if let Some((term, to)) = promises.vote {
            let state = raft.hard_state;
            let is_kept = state.term > term || (state.term == term && state.vote == Some(to));
            assert!(is_kept, "{promises:?} and remembers {state:?}");
        }
    }
}

/// Returns the number of operations of each part in a lifecycle without a crash.
fn operations(syncs_first: bool) -> [u64; 3] {
    let machine = StoreLifecycle::new(Survivors::Nothing, &[], syncs_first).run();
    MachinePart::ALL.map(|part| machine.operations(part))
}

/// Runs the lifecycle with a crash at every operation of a part, with different surviving data.
fn crash_everywhere(part: MachinePart) {
    for syncs_first in [false, true] {
        let count = operations(syncs_first)[part as usize];
        assert!(count > 20, "{part:?} has {count} operations");
        for at in 0..count {
            let once = vec![(part, at)];
            // A second crash during recovery.
            let twice = vec![(part, at), (MachinePart::ALL[at as usize % 3], at / 3 % 7)];
            let lifecycles = if syncs_first {
                vec![(Survivors::Earlier, once), (Survivors::Some(at), twice)]
            } else {
                vec![(Survivors::Nothing, once)]
            };
            for (survivors, crash_points) in lifecycles {
                println!("syncs first: {syncs_first}, crashes at {crash_points:?}, {survivors:?}");
                StoreLifecycle::new(survivors, &crash_points, syncs_first).run();
            }
        }
    }
}

/// Covers 2C-crash-apply, 2C-compact-restart and 3B-destroy-residue for the store as a whole.
#[test]
fn a_store_survives_a_crash_at_every_operation_of_its_log() {
    crash_everywhere(MachinePart::Log);
}

#[test]
fn a_store_survives_a_crash_at_every_operation_on_received_snapshots() {
    crash_everywhere(MachinePart::Snapshots);
}

#[test]
fn a_store_survives_a_crash_at_every_operation_of_its_engine() {
    crash_everywhere(MachinePart::Engine);
}

/// Covers 2C-restart-storm: the store crashes during every snapshot that it receives, each time at
/// another operation.
#[test]
fn a_store_that_crashes_in_every_snapshot_catches_up_and_keeps_no_files() {
    let mut lifecycle = StoreLifecycle::new(Survivors::Some(1), &[], true);
    lifecycle.begin();
    for number in 2..=3 {
        lifecycle.add(peer(number));
    }
    lifecycle.transfer_leader();
    for round in 0..60 {
        lifecycle.fall_behind(12);
        let (part, places) =
            [(MachinePart::Log, 4), (MachinePart::Snapshots, 30), (MachinePart::Engine, 3)]
                [round % 3];
        lifecycle.cluster.stores[&STORE].machine.crash_after(part, round as u64 * 7 / 3 % places);
        let mut seen = lifecycle.crash_count;
        lifecycle.until("catching up", |lifecycle| {
            // The next snapshot has another index, so the file of this one stays incomplete.
            if std::mem::replace(&mut seen, lifecycle.crash_count) != lifecycle.crash_count
                && let Some(leader) = lifecycle.cluster.leader()
            {
                let _ = lifecycle.cluster.try_put(leader, "more", "v");
            }
            lifecycle.is_caught_up()
        });
        let store = &lifecycle.cluster.stores[&STORE];
        store.snapshot_dir.gc(lifecycle.cluster.time.now()).expect("memory");
        let kept = store.machine.snapshots.list().expect("memory");
        assert!(kept.len() <= 1, "{kept:?} in round {round}");
    }
    assert!(lifecycle.crash_count >= 40, "{} crashes", lifecycle.crash_count);
    lifecycle.until("catching up", StoreLifecycle::is_caught_up);
    lifecycle.write(1);
    lifecycle.until("catching up", StoreLifecycle::is_caught_up);
    assert_eq!(lifecycle.contents(STORE), lifecycle.contents(2));
    let store = &lifecycle.cluster.stores[&STORE];
    store.snapshot_dir.gc(lifecycle.cluster.time.now()).expect("memory");
    assert_eq!(store.machine.snapshots.list().expect("memory"), []);
}

/// Crashes a single store in every operation of its log and its engine, while it runs `change`
/// between writes. After the restart and `ticks`, its regions must cover all keys and have all
/// acknowledged writes. Returns for each crash the number of regions, and the result of `change`.
pub(crate) fn crash_during(
    regions: &[Region],
    ticks: u32,
    change: impl Fn(&mut TestCluster) -> bool,
) -> Vec<(usize, bool)> {
    let mut outcomes = Vec::new();
    for part in [MachinePart::Log, MachinePart::Engine] {
        for survives in [false, true] {
            for count in 0.. {
                println!("{part:?} dies after {count}, survives: {survives}");
                let mut cluster = TestCluster::with_regions(Options::new(7), 1, regions);
                let machine = cluster.store(1).machine.clone();
                cluster.tick(1);
                machine.crash_after(part, count);
                let mut acknowledged = Vec::new();
                let mut is_changed = false;
                for key in ["a", "x", "change", "b", "y"] {
                    cluster.run_until_idle();
                    if cluster.stores.is_empty() {
                        break;
                    }
                    if key == "change" {
                        is_changed = change(&mut cluster);
                    } else if cluster.write(1, key) == Some(Ok(())) {
                        acknowledged.push(key);
                    }
                }
                let is_over = !machine.is_dead();
                let found = machine.crash(&mut |choices| if survives { choices - 1 } else { 0 });
                cluster.start(1, found).expect("a store always opens");
                cluster.tick(ticks);
                outcomes.push((count_regions(&cluster), is_changed));
                for key in acknowledged {
                    assert_eq!(cluster.stored_value(1, key).as_deref(), Some("value"), "{key}");
                }
                assert_eq!(["c", "z"].map(|key| put(&mut cluster, 1, key)), [Ok(()), Ok(())]);
                if is_over {
                    break;
                }
            }
        }
    }
    outcomes
}

/// Returns the number of regions on store 1, after checking that they are stored and leave no gap.
fn count_regions(cluster: &TestCluster) -> usize {
    let stored = meta::load_regions(&*cluster.stores[&1].engine.snapshot()).expect("whole");
    let ranges = cluster.router(1).ranges();
    assert_eq!(ranges.len(), stored.len());
    let whole = ranges.iter().map(|it| Some(it.0.clone())).reduce(|all, next| all?.merge(&next?));
    assert_eq!(whole.flatten(), Some(KeyRange::ALL), "{ranges:?}");
    ranges.len()
}

kiva_testkit::witnesses! {
    StoreFlaw::CompactBeforeFlush => a_store_survives_a_crash_at_every_operation_of_its_engine,
    StoreFlaw::AcknowledgeBeforeSync => a_store_survives_a_crash_at_every_operation_of_its_log,
}
