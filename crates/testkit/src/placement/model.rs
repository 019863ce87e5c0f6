//! Model of a cluster over time: the scheduler's own code, and stores as numbers.
//!
//! The scheduler's view of a region is the last report of its leader, and regions change only by
//! its instructions here. So the model uses that report as the region, instead of a second copy of
//! a million regions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kiva_base::{
    Clock, ClusterId, DiskHealth, Epoch, KeyRange, ManualClock, Moment, Peer, PeerId, PeerRole,
    RaftTerm, Region, RegionId, RegionLoad, StoreId, fixtures,
};
use kiva_engine::memory::MemoryEngine;
use kiva_scheduler::flaw::SchedulerFlaws;
use kiva_scheduler::operator::Action;
use kiva_scheduler::regions::DownPeer;
use kiva_scheduler::{
    Instruction, Options, RegionHeartbeat, RequestedSettings, Scheduler, Store, StoreStats,
};

use super::{Case, CaseEvent, execute_instruction};

/// Replicas of each region.
const REPLICAS: u64 = 3;
/// Delay between an instruction and its execution.
const LATENCY_MS: u64 = 10;
/// Interval of the scheduler's patrol, as in a real scheduler.
const PATROL_MS: u64 = 500;
/// Interval of store heartbeats.
const HEARTBEAT_MS: u64 = 10_000;
/// Time without instructions after which a cluster counts as settled.
const SETTLED_MS: u64 = 120_000;
/// Observation time after the cluster has settled.
const WATCH_MS: u64 = 10 * 60_000;
/// Time after which an unsettled cluster counts as never settling.
const GIVE_UP_MS: u64 = 24 * 3_600_000;
const MIB: u64 = 1 << 20;

/// Result of a case.
#[derive(Clone, Debug, Default)]
pub struct BalanceResult {
    /// Time from the event to the last instruction; `None` when the cluster never settled.
    pub settled_after: Option<Duration>,
    /// Bytes sent to stores.
    pub moved_bytes: u64,
    /// Minimum number of bytes needed to reach the same final state.
    pub minimum_bytes: u64,
    /// Number of leader transfers.
    pub transfers: u64,
    /// Peers and leaders moved in the ten minutes after the cluster had settled.
    pub moved_after_settling: u64,
    /// Final imbalance of the stores.
    pub imbalance: Imbalance,
    /// Samples of all stores over time.
    pub samples: Vec<(Duration, Vec<StoreSample>)>,
}

/// Excess of the fullest store over the mean, in percent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Imbalance {
    /// Excess in data size.
    pub data: u64,
    /// Excess in leaders.
    pub leaders: u64,
    /// Excess in keys read.
    pub reads: u64,
}

/// State of a store at one time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreSample {
    /// Store id.
    pub store: StoreId,
    /// Size of its regions in bytes.
    pub bytes: u64,
    /// Number of regions it leads.
    pub leaders: usize,
}

/// Future event.
enum ModelEvent {
    /// A leader receives an instruction.
    Instruction(Instruction),
    /// A new peer has received all data of its region.
    SnapshotReceived(RegionId, Peer),
}

struct PlacementModel {
    clock: ManualClock,
    scheduler: Scheduler,
    bandwidth: u64,
    region_bytes: u64,
    /// Running stores, with the time in milliseconds at which their pending transfers complete.
    stores: BTreeMap<StoreId, u64>,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<u64, ModelEvent>,
    next_event: u64,
    /// Time of the last instruction.
    last_instruction_ms: u64,
    moves: u64,
    /// Store with a slow disk, and the period of that.
    slow: (StoreId, std::ops::Range<u64>),
    result: BalanceResult,
}

/// Runs a case, optionally with seeded bugs in the policies. Fails when a region is left with too
/// few voters.
pub fn run(case: &Case, flaws: SchedulerFlaws) -> Result<BalanceResult, String> {
    let mut model = PlacementModel::new(case, flaws);
    let before = model.sample();
    let start = model.now();
    model.apply_event(case)?;
    let at_start = model.sample();
    while model.now() < model.last_instruction_ms + SETTLED_MS && model.now() < start + GIVE_UP_MS {
        model.step()?;
    }
    let end = model.sample();
    let moves = model.moves + model.result.transfers;
    if model.now() >= model.last_instruction_ms + SETTLED_MS {
        let settled_ms = model.last_instruction_ms.saturating_sub(start);
        model.result.settled_after = Some(Duration::from_millis(settled_ms));
        for _ in 0..WATCH_MS / PATROL_MS {
            model.step()?;
        }
    }
    let mut result = model.result;
    result.moved_after_settling = model.moves + result.transfers - moves;
    result.moved_bytes = moves.saturating_sub(result.transfers) * model.region_bytes;
    let bytes_before = |store| before.iter().find(|it| it.store == store).map_or(0, |it| it.bytes);
    result.minimum_bytes =
        end.iter().map(|it| it.bytes.saturating_sub(bytes_before(it.store))).sum();
    // Times are relative to the event.
    result.samples.insert(0, (Duration::ZERO, at_start));
    for (at, _) in &mut result.samples[1..] {
        *at = at.saturating_sub(Duration::from_millis(start));
    }
    result.imbalance = Imbalance {
        data: excess_percent(end.iter().map(|it| it.bytes)),
        leaders: excess_percent(end.iter().map(|it| it.leaders as u64)),
        reads: excess_percent(reads(&model.scheduler, &model.stores).into_values()),
    };
    Ok(result)
}

fn excess_percent(of: impl Iterator<Item = u64>) -> u64 {
    let all: Vec<_> = of.collect();
    let mean = all.iter().sum::<u64>() / (all.len() as u64).max(1);
    let max = all.iter().copied().max().unwrap_or_default();
    ((max - mean) * 100).checked_div(mean).unwrap_or_default()
}

fn reads(scheduler: &Scheduler, stores: &BTreeMap<StoreId, u64>) -> BTreeMap<StoreId, u64> {
    let mut reads: BTreeMap<_, _> = stores.keys().map(|store| (*store, 0)).collect();
    for report in scheduler.regions(&KeyRange::ALL, usize::MAX).unwrap_or_default() {
        let leader = report.leader.and_then(|leader| reads.get_mut(&leader.store));
        leader.into_iter().for_each(|sum| *sum += report.load.keys_read);
    }
    reads
}

/// Polls a future that is ready at once, because the scheduler has a single member on a memory
/// engine.
fn complete<T, E: std::fmt::Debug>(future: impl Future<Output = Result<T, E>>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result.expect("the memory engine does not fail"),
        Poll::Pending => unreachable!("a single member waits for no other"),
    }
}

fn store_id(number: u64) -> StoreId {
    StoreId::new(number).expect("store ids start at one")
}

fn store(number: u64) -> Store {
    let zone = ["c", "a", "b"][(number % 3) as usize];
    Store {
        labels: vec![("zone".to_owned(), zone.to_owned())],
        version: "8.5.0".to_owned(),
        ..Store::new(store_id(number), format!("store-{number}:1"))
    }
}

impl PlacementModel {
    /// Creates the cluster of a case, with its regions spread evenly.
    fn new(case: &Case, flaws: SchedulerFlaws) -> Self {
        let clock = ManualClock::new(Moment::default(), 1_700_000_000_000);
        let options = Options {
            cluster_id_if_new: ClusterId::new(7).expect("not zero"),
            settings: RequestedSettings::default(),
            flaws,
        };
        let engine = Arc::new(MemoryEngine::new());
        let scheduler = Scheduler::open_single(engine, Arc::new(clock.clone()), options);
        let scheduler = scheduler.expect("an empty engine opens");
        // Reserves the ids of the existing stores, regions and peers.
        for _ in 0..=(case.regions * (REPLICAS + 2) + 1_000) / 100_000 {
            complete(scheduler.ids(100_000));
        }
        let region = |number: u64| {
            let bound = |at: u64| match at {
                0 => Vec::new(),
                at if at == case.regions => Vec::new(),
                at => at.to_be_bytes().to_vec(),
            };
            let peer = |replica: u64| Peer {
                id: PeerId::new(1_000 + number * (REPLICAS + 1) + replica + 1).expect("not zero"),
                store: store_id((number + replica) % case.stores + 1),
                role: PeerRole::Voter,
            };
            let epoch = Epoch { conf_ver: 3, version: 2 };
            let peers = (0..REPLICAS).map(peer).collect();
            let id = 1_000 + number * (REPLICAS + 1);
            fixtures::region(id, bound(number), bound(number + 1), epoch, peers)
        };
        let first = region(0);
        let peers = vec![first.peers[0]];
        let whole = Region { range: KeyRange::ALL, epoch: Epoch::FIRST, peers, ..first };
        complete(scheduler.bootstrap(store(1), RegionHeartbeat::new(whole)));
        (2..=case.stores).for_each(|number| complete(scheduler.put_store(store(number))));
        complete(scheduler.set_setting("store-down-ms", &Case::STORE_DOWN.as_millis().to_string()));
        if case.spreads_by_zone {
            complete(scheduler.set_setting("location-labels", "zone"));
        }
        let mut model = Self {
            clock,
            scheduler,
            bandwidth: case.bandwidth_mib * MIB,
            region_bytes: case.region_mib * MIB,
            stores: (1..=case.stores).map(|number| (store_id(number), 0)).collect(),
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            next_event: 0,
            last_instruction_ms: 0,
            moves: 0,
            slow: (store_id(1), 0..0),
            result: BalanceResult::default(),
        };
        model.send_store_heartbeats();
        for number in 0..case.regions {
            let region = region(number);
            let (leader, size_bytes) = (region.peers.first().copied(), model.region_bytes);
            let keys = size_bytes / 1_024;
            model.report(RegionHeartbeat {
                leader,
                term: RaftTerm(6),
                size_bytes,
                keys,
                ..RegionHeartbeat::new(region)
            });
        }
        model
    }

    /// Returns the simulated time in milliseconds.
    fn now(&self) -> u64 {
        self.clock.now().elapsed().as_millis() as u64
    }

    /// Advances the time to `at`, unless it is later already.
    fn advance_to(&self, at: u64) {
        self.clock.advance(Duration::from_millis(at.saturating_sub(self.now())));
    }

    fn apply_event(&mut self, case: &Case) -> Result<(), String> {
        self.last_instruction_ms = self.now();
        match case.event {
            CaseEvent::StoresJoin(count) => {
                for number in case.stores + 1..=case.stores + count {
                    complete(self.scheduler.put_store(store(number)));
                    self.stores.insert(store_id(number), 0);
                }
                self.send_store_heartbeats();
            }
            CaseEvent::StoreFailure(count) => {
                // Every third store, because those are in one zone.
                let failed: Vec<_> = (0..count).map(|nth| store_id(3 + 3 * nth)).collect();
                self.stores.retain(|store, _| !failed.contains(store));
                self.last_instruction_ms +=
                    u64::try_from(Case::STORE_DOWN.as_millis()).unwrap_or(u64::MAX);
                self.update_regions(|report| {
                    let is_failed = |peer: &Peer| failed.contains(&peer.store);
                    let peers = report.region.peers.clone();
                    let lost = peers.iter().filter(|peer| is_failed(peer));
                    report.down = lost.map(|peer| DownPeer { peer: *peer, seconds: 1 }).collect();
                    if report.leader.is_some_and(|leader| is_failed(&leader)) {
                        report.leader = peers.iter().find(|peer| !is_failed(peer)).copied();
                        report.term.0 += 1;
                    }
                    !report.down.is_empty()
                });
            }
            CaseEvent::ReadHotspot(keys_read) => {
                let first = store_id(1);
                self.update_regions(|report| {
                    let is_hot = report.leader.is_some_and(|leader| leader.store == first);
                    if is_hot {
                        report.load = RegionLoad { keys_read, ..RegionLoad::default() };
                    }
                    is_hot
                });
            }
            CaseEvent::SlowDisk(seconds) => {
                self.slow = (store_id(1), 0..self.now() + seconds * 1_000);
                self.send_store_heartbeats();
            }
            CaseEvent::SlowDiskAfterHotspot(keys_read) => {
                self.slow = (store_id(2), self.now() + 20_000..self.now() + 80_000);
                self.apply_event(&Case { event: CaseEvent::ReadHotspot(keys_read), ..*case })?;
            }
        }
        Ok(())
    }

    /// Changes region reports, and sends those for which `change` returns true.
    fn update_regions(&mut self, change: impl Fn(&mut RegionHeartbeat) -> bool) {
        for report in self.scheduler.regions(&KeyRange::ALL, usize::MAX).unwrap_or_default() {
            let mut report = RegionHeartbeat::clone(&report);
            if change(&mut report) {
                self.report(report);
            }
        }
    }

    /// Simulates half a second.
    fn step(&mut self) -> Result<(), String> {
        let until = self.now() + PATROL_MS;
        while let Some(Reverse((at, number))) =
            self.queue.peek().copied().filter(|it| it.0.0 <= until)
        {
            self.queue.pop();
            self.advance_to(at);
            match self.events.remove(&number) {
                Some(ModelEvent::Instruction(instruction)) => self.execute(&instruction)?,
                Some(ModelEvent::SnapshotReceived(region, peer)) => {
                    self.finish_transfer(region, peer)
                }
                None => {}
            }
        }
        self.advance_to(until);
        if until.is_multiple_of(HEARTBEAT_MS) {
            self.send_store_heartbeats();
            let sample = (Duration::from_millis(until), self.sample());
            self.result.samples.push(sample);
        }
        complete(self.scheduler.maintain());
        self.scheduler
            .patrol()
            .into_iter()
            .for_each(|instruction| self.send_instruction(instruction));
        Ok(())
    }

    fn send_store_heartbeats(&self) {
        for store in self.stores.keys() {
            let is_slow = *store == self.slow.0 && self.slow.1.contains(&self.now());
            let disk = if is_slow { DiskHealth::Slow } else { DiskHealth::Healthy };
            let stats = StoreStats { disk, ..StoreStats::default() };
            self.scheduler.on_store_heartbeat(store.get(), stats).expect("the store has joined");
        }
    }

    fn sample(&self) -> Vec<StoreSample> {
        let sample = |store: &StoreId| {
            let summary =
                self.scheduler.describe_store(store.get()).expect("the store has joined").regions;
            StoreSample { store: *store, bytes: summary.size_bytes, leaders: summary.leaders }
        };
        self.stores.keys().map(sample).collect()
    }

    fn schedule(&mut self, at: u64, event: ModelEvent) {
        self.queue.push(Reverse((at, self.next_event)));
        self.events.insert(self.next_event, event);
        self.next_event += 1;
    }

    fn send_instruction(&mut self, instruction: Instruction) {
        self.last_instruction_ms = self.now();
        self.schedule(self.now() + LATENCY_MS, ModelEvent::Instruction(instruction));
    }

    fn report(&mut self, report: RegionHeartbeat) {
        let instruction = self.scheduler.on_region_heartbeat(report).expect("the report is valid");
        instruction.into_iter().for_each(|instruction| self.send_instruction(instruction));
    }

    fn region_report(&self, region: RegionId) -> Option<Arc<RegionHeartbeat>> {
        self.scheduler.region_by_id(region.get()).ok().flatten()
    }

    /// Executes an instruction on the leader of its region.
    fn execute(&mut self, instruction: &Instruction) -> Result<(), String> {
        let Some(before) = self.region_report(instruction.region) else { return Ok(()) };
        let Some(reports) = execute_instruction(&before, instruction, true) else { return Ok(()) };
        self.result.transfers += u64::from(matches!(instruction.action, Action::TransferLeader(_)));
        for report in reports {
            self.check_voters(&before, &report)?;
            for peer in &report.region.peers {
                if !before.region.peers.iter().any(|known| known.id == peer.id) {
                    self.send(report.region.id, *peer);
                }
            }
            self.report(report);
        }
        Ok(())
    }

    /// Checks that no instruction leaves a region with fewer voters than replicas, unless it had
    /// fewer before.
    fn check_voters(
        &self,
        before: &RegionHeartbeat,
        after: &RegionHeartbeat,
    ) -> Result<(), String> {
        let voters = |report: &RegionHeartbeat| {
            report.region.peers.iter().filter(|peer| peer.role == PeerRole::Voter).count()
        };
        if voters(after) < voters(before).min(REPLICAS as usize) {
            Err(format!(
                "region {} is left with {} of {} voters",
                after.region.id,
                voters(after),
                voters(before)
            ))
        } else {
            Ok(())
        }
    }

    /// Sends a region to a new peer, after the pending transfers to its store.
    fn send(&mut self, region: RegionId, peer: Peer) {
        let now = self.now();
        let Some(busy_until) = self.stores.get_mut(&peer.store) else { return };
        *busy_until = now.max(*busy_until) + self.region_bytes * 1_000 / self.bandwidth;
        let at = *busy_until;
        self.moves += 1;
        self.schedule(at, ModelEvent::SnapshotReceived(region, peer));
    }

    fn finish_transfer(&mut self, region: RegionId, peer: Peer) {
        let Some(known) = self.region_report(region) else { return };
        let mut report = RegionHeartbeat::clone(&known);
        report.pending.retain(|pending| pending.id != peer.id);
        self.report(report);
    }
}
