//! Property test of placement under random failures of stores, leaders and messages.
//!
//! The regions follow the instructions that reach their leaders. No step of the scheduler may cost
//! a region its majority, and once the failures stop, every region must get the desired number of
//! peers on healthy stores.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::{
    Epoch, KeyRange, ManualClock, Moment, Peer, PeerRole, RaftTerm, Region, StoreId, fixtures,
};
use kiva_engine::memory::MemoryEngine;
use kiva_scheduler::log_loss::LogReport;
use kiva_scheduler::operator::{ManualOperator, ManualOperatorKind};
use kiva_scheduler::regions::DownPeer;
use kiva_scheduler::{Instruction, RegionHeartbeat, Scheduler, Store, StoreStats};
use kiva_testkit::placement::execute_instruction;
use proptest::prelude::*;

use crate::support::{done, open};

const STORES: u64 = 5;
const REGIONS: u64 = 3;

#[derive(Debug, Clone, Copy)]
enum Event {
    /// A store fails with all its peers. At most one at a time.
    FailStore(u64),
    /// All stores are back.
    RecoverStores,
    /// A store restarts with a shorter log.
    LoseLog(u64),
    /// Seconds pass, and healthy stores send heartbeats.
    AdvanceTime(u64),
    /// A leader sends a heartbeat.
    Heartbeat(u64),
    /// A leader executes its last instruction.
    Execute(u64),
    /// The last instruction for a leader is lost.
    DropInstruction(u64),
    /// The peer on this store becomes the leader, if possible.
    Elect(u64, u64),
    Patrol,
    Restart,
    AddOperator(u64, u64, u8),
}

fn event() -> impl Strategy<Value = Event> {
    let store = 1..=STORES;
    let region = 1..=REGIONS;
    prop_oneof![
        1 => store.clone().prop_map(Event::FailStore),
        2 => Just(Event::RecoverStores),
        1 => store.clone().prop_map(Event::LoseLog),
        3 => prop_oneof![1..30_u64, Just(700), Just(1_900)].prop_map(Event::AdvanceTime),
        6 => region.clone().prop_map(Event::Heartbeat),
        12 => region.clone().prop_map(Event::Execute),
        2 => region.clone().prop_map(Event::DropInstruction),
        2 => (region.clone(), store.clone()).prop_map(|(r, s)| Event::Elect(r, s)),
        6 => Just(Event::Patrol),
        1 => Just(Event::Restart),
        1 => (region, store, 0..3_u8).prop_map(|(r, s, kind)| Event::AddOperator(r, s, kind)),
    ]
}

struct TestCluster {
    engine: MemoryEngine,
    clock: ManualClock,
    scheduler: Scheduler,
    leaders: BTreeMap<u64, RegionHeartbeat>,
    instructions: BTreeMap<u64, Instruction>,
    failed_store: Option<u64>,
    /// Bound of the peers that lost log entries per store, as reported to the store.
    lost_below: BTreeMap<u64, u64>,
    logs: BTreeMap<u64, u64>,
}

impl TestCluster {
    fn new() -> Self {
        let engine = MemoryEngine::new();
        let clock = ManualClock::new(Moment::default(), 1_000_000);
        let scheduler = open(&engine, &clock, None);
        done(scheduler.ids(99)).unwrap();
        let mut leaders = BTreeMap::new();
        for number in 1..=REGIONS {
            let bound = |n: u64| if n.is_multiple_of(REGIONS) { Vec::new() } else { vec![n as u8] };
            let peer = |n: u64| fixtures::voter(10 * number + n, n);
            let epoch = Epoch { conf_ver: 1, version: 2 };
            let peers = vec![peer(1), peer(2), peer(3)];
            let region = fixtures::region(number, bound(number - 1), bound(number), epoch, peers);
            let leader = Some(peer(1));
            let report =
                RegionHeartbeat { leader, term: RaftTerm(6), ..RegionHeartbeat::new(region) };
            leaders.insert(number, report);
        }
        let first = &leaders[&1].region;
        let whole = Region { range: KeyRange::ALL, peers: vec![first.peers[0]], ..first.clone() };
        let whole = Region { epoch: Epoch::FIRST, ..whole };
        done(scheduler.bootstrap(store(1), RegionHeartbeat::new(whole))).unwrap();
        for id in 2..=STORES {
            done(scheduler.put_store(store(id))).unwrap();
        }
        let mut cluster = Self {
            engine,
            clock,
            scheduler,
            leaders,
            instructions: BTreeMap::new(),
            failed_store: None,
            lost_below: BTreeMap::new(),
            logs: BTreeMap::new(),
        };
        for region in 1..=REGIONS {
            cluster.report(region);
        }
        cluster
    }

    /// Returns true if the peer works.
    fn is_working(&self, peer: &Peer) -> bool {
        let lost_below = self.lost_below.get(&peer.store.get()).copied().unwrap_or(0);
        Some(peer.store.get()) != self.failed_store && peer.id.get() >= lost_below
    }

    /// Returns true if the working voters are a majority.
    fn has_majority(&self, report: &RegionHeartbeat) -> bool {
        let voters = report.region.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
        let (live, all) = voters
            .fold((0, 0), |(live, all), peer| (live + usize::from(self.is_working(peer)), all + 1));
        live > all / 2
    }

    /// Elects a working voter if there is a majority. Returns false otherwise.
    fn elect(&mut self, region: u64, preferred: Option<u64>) -> bool {
        let report = &self.leaders[&region];
        if !self.has_majority(report) {
            return false;
        }
        let able = |peer: &&Peer| peer.role == PeerRole::Voter && self.is_working(peer);
        let current = report.leader.filter(|leader| {
            report.region.peers.iter().filter(able).any(|peer| peer.id == leader.id)
        });
        let mut able = report.region.peers.iter().filter(able).copied();
        let preferred_peer = able.clone().find(|peer| Some(peer.store.get()) == preferred);
        let leader = preferred_peer.or(current).or_else(|| able.next());
        let report = self.leaders.get_mut(&region).unwrap();
        if leader != report.leader {
            report.leader = leader;
            report.term.0 += 1;
        }
        true
    }

    fn report(&mut self, region: u64) {
        if !self.elect(region, None) {
            return;
        }
        // Peers on the failed store do not respond to the leader.
        let report = self.leaders.get_mut(&region).unwrap();
        let peers = report.region.peers.iter().copied();
        let missing = peers.filter(|peer| Some(peer.store.get()) == self.failed_store);
        report.down = missing.map(|peer| DownPeer { peer, seconds: 1 }).collect();
        let instruction =
            self.scheduler.on_region_heartbeat(self.leaders[&region].clone()).unwrap();
        self.instructions.extend(instruction.map(|instruction| (region, instruction)));
    }

    fn patrol(&mut self) {
        done(self.scheduler.maintain()).unwrap();
        let instructions = self.scheduler.patrol();
        self.instructions.extend(instructions.into_iter().map(|it| (it.region.get(), it)));
    }

    /// Executes the last instruction. Returns false if that costs the region its majority.
    fn execute(&mut self, region: u64) -> bool {
        if !self.elect(region, None) {
            return true;
        }
        let Some(instruction) = self.instructions.remove(&region) else {
            return true;
        };
        let before = self.leaders[&region].clone();
        let reports = execute_instruction(&before, &instruction, false).unwrap_or_default();
        let last = reports.last().cloned();
        for report in reports {
            if report.leader.is_some_and(|leader| !self.is_working(&leader)) {
                // The new leader does not work; the old one stays.
                return true;
            }
            self.leaders.insert(region, report);
            self.report(region);
        }
        // A joint change needs a majority of both the old and the new voters.
        last.is_none_or(|last| self.has_majority(&last))
    }

    fn advance_time(&mut self, seconds: u64) {
        self.clock.advance(Duration::from_secs(seconds));
        for store in (1..=STORES).filter(|&store| Some(store) != self.failed_store) {
            self.scheduler.on_store_heartbeat(store, StoreStats::default()).unwrap();
            let log = self.logs.entry(store).or_default();
            *log += 10;
            let report = LogReport { position: *log, is_start: false, log_id: None };
            done(self.scheduler.on_log_report(store, report)).unwrap();
        }
    }

    /// Truncates the log of a store, unless that costs a region its majority.
    fn lose_log(&mut self, store: u64) {
        let before = self.lost_below.insert(store, u64::MAX);
        let has_majorities = self.failed_store.is_none()
            && self.leaders.values().all(|report| self.has_majority(report));
        let log = self.logs.get(&store).copied().unwrap_or(0);
        if has_majorities && log > 0 {
            let report = LogReport { position: log - 1, is_start: true, log_id: None };
            let found = done(self.scheduler.on_log_report(store, report)).unwrap();
            assert!(found.lost_peers.below > 0);
            self.logs.insert(store, log - 1);
            self.lost_below.insert(store, found.lost_peers.below);
        } else {
            self.lost_below.insert(store, before.unwrap_or(0));
        }
    }

    fn apply(&mut self, event: Event) -> bool {
        if matches!(event, Event::FailStore(_) | Event::LoseLog(_)) {
            // Instructions in flight cannot take the failure into account.
            self.instructions.clear();
        }
        match event {
            Event::FailStore(store) => {
                let before = self.failed_store.replace(store);
                if !self.leaders.values().all(|report| self.has_majority(report)) {
                    self.failed_store = before;
                }
                for region in 1..=REGIONS {
                    self.report(region);
                }
            }
            Event::RecoverStores => {
                self.failed_store = None;
                self.advance_time(0);
            }
            Event::LoseLog(store) => self.lose_log(store),
            Event::AdvanceTime(seconds) => self.advance_time(seconds),
            Event::Heartbeat(region) => self.report(region),
            Event::Execute(region) => return self.execute(region),
            Event::DropInstruction(region) => drop(self.instructions.remove(&region)),
            Event::Elect(region, store) => drop(self.elect(region, Some(store))),
            Event::Patrol => self.patrol(),
            Event::Restart => {
                self.engine = self.engine.crash(0);
                self.scheduler = open(&self.engine, &self.clock, None);
                self.advance_time(0);
            }
            Event::AddOperator(region, store, kind) => {
                let kind = match kind {
                    0 => ManualOperatorKind::TransferLeader,
                    1 => ManualOperatorKind::AddPeer,
                    _ => ManualOperatorKind::RemovePeer,
                };
                if let Ok((_, instruction)) =
                    self.scheduler.add_operator(ManualOperator { kind, region, store })
                {
                    self.instructions.extend(instruction.map(|it| (it.region.get(), it)));
                }
            }
        }
        true
    }

    fn is_healthy(&self) -> bool {
        self.leaders.values().all(|report| {
            let peers = &report.region.peers;
            let counts = |peer: &Peer| peer.role == PeerRole::Voter && self.is_working(peer);
            peers.len() == 3 && peers.iter().all(counts)
        })
    }
}

fn store(id: u64) -> Store {
    Store {
        version: "8.5.0".to_owned(),
        ..Store::new(StoreId::new(id).unwrap(), format!("store-{id}:1"))
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn no_majority_is_lost_and_all_regions_recover(
        events in proptest::collection::vec(event(), 1..150),
    ) {
        let mut cluster = TestCluster::new();
        for event in events {
            prop_assert!(cluster.apply(event), "{event:?} costs a region its majority");
        }
        // No more failures: every store sends heartbeats, and every leader executes its
        // instructions. A failed store stays down.
        for _ in 0..60 {
            cluster.advance_time(40);
            cluster.patrol();
            for region in 1..=REGIONS {
                cluster.report(region);
                while cluster.instructions.contains_key(&region) {
                    prop_assert!(cluster.execute(region), "region {region} loses its majority");
                }
            }
        }
        let operators = cluster.scheduler.operators();
        prop_assert!(cluster.is_healthy(), "{:#?}\n{operators:#?}", cluster.leaders);
    }
}
