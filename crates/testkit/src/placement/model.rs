//! Model of a cluster over time: the scheduler's own code, and stores as numbers.
//!
//! The scheduler's view of a region is the last report of its leader, and regions change only by
//! its instructions here. So the model uses that report as the region, instead of a second copy of
//! a million regions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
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
use kiva_raftlog::disk::Space;
use kiva_scheduler::flaw::SchedulerFlaws;
use kiva_scheduler::operator::{Action, ManualOperator, ManualOperatorKind};
use kiva_scheduler::regions::DownPeer;
use kiva_scheduler::{
    Instruction, Options, RegionHeartbeat, RequestError, RequestedSettings, Scheduler,
    StoreSettings, StoreStats,
};

use super::{Case, CaseEvent, FatalFailures, execute_instruction, invariant};
use crate::sim::SimRng;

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
/// Time after which a small region is merged, in cases with merges.
const MERGE_AFTER_MS: u64 = 10_000;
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
    /// Number of peers sent to stores.
    pub moves: u64,
    /// Number of merges.
    pub merges: u64,
    /// Requests of the administrator that the scheduler has accepted.
    pub accepted_requests: u64,
    /// Numbers of voters that regions have in the end.
    pub voter_counts: BTreeSet<usize>,
    /// Fatal failures of the weakest region in the end, for each level.
    pub weakest: Vec<FatalFailures>,
    /// Number of leader transfers.
    pub transfers: u64,
    /// Peers and leaders moved in the ten minutes after the cluster had settled.
    pub moved_after_settling: u64,
    /// Most regions at a time whose leader refused writes for lack of space.
    pub refusing_regions: usize,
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
    case: Case,
    rng: SimRng,
    /// Current number of replicas.
    replicas: u64,
    /// Running stores, with the time in milliseconds at which their pending transfers complete.
    stores: BTreeMap<StoreId, u64>,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<u64, ModelEvent>,
    next_event: u64,
    /// Time of the last instruction.
    last_instruction_ms: u64,
    /// Store with a slow disk, and the period of that.
    slow: (StoreId, std::ops::Range<u64>),
    /// Percent of the first store's disk that another program uses.
    foreign_percent: u64,
    result: BalanceResult,
}

/// Runs a case, optionally with seeded bugs in the policies. Fails when a step weakens a region
/// without need.
pub fn run(case: &Case, flaws: SchedulerFlaws) -> Result<BalanceResult, String> {
    let mut model = PlacementModel::new(case, flaws);
    let before = model.sample();
    let start = model.now();
    model.apply_event(case.event)?;
    let at_start = model.sample();
    for _ in 0..case.requests {
        model.send_request();
        model.step()?;
    }
    model.settle()?;
    let end = model.sample();
    let moves = model.result.moves + model.result.transfers;
    if model.now() >= model.last_instruction_ms + SETTLED_MS {
        let settled_ms = model.last_instruction_ms.saturating_sub(start);
        model.result.settled_after = Some(Duration::from_millis(settled_ms));
        for _ in 0..WATCH_MS / PATROL_MS {
            model.step()?;
        }
    }
    let regions = model.regions();
    let is_running = |store| model.stores.contains_key(&store);
    let mut result = model.result;
    result.moved_after_settling = result.moves + result.transfers - moves;
    result.voter_counts = regions.iter().map(|it| invariant::voters(&it.region).count()).collect();
    let failures =
        regions.iter().map(|it| invariant::fatal_failures(&case.topology, is_running, &it.region));
    result.weakest = failures.min().unwrap_or_default();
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
        if let Some(sum) = leader {
            *sum += report.load.keys_read;
        }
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
        let topology = case.topology;
        let stores = Vec::from_iter((1..=case.stores).map(store_id));
        let mut rng = SimRng::from_seed(case.seed.unwrap_or_default());
        let mut region = |number: u64| {
            let homes = match case.seed {
                Some(_) => topology.draw(&stores, REPLICAS, &mut rng),
                None => (0..REPLICAS).map(|it| store_id((number + it) % case.stores + 1)).collect(),
            };
            let bound = |at: u64| match at {
                0 => Vec::new(),
                at if at == case.regions => Vec::new(),
                at => at.to_be_bytes().to_vec(),
            };
            let peer = |replica: u64| Peer {
                id: PeerId::new(1_000 + number * (REPLICAS + 1) + replica + 1).expect("not zero"),
                store: homes[replica as usize],
                role: PeerRole::Voter,
            };
            let epoch = Epoch { conf_ver: 3, version: 2 };
            let peers = (0..REPLICAS).map(peer).collect();
            let id = 1_000 + number * (REPLICAS + 1);
            fixtures::region(id, bound(number), bound(number + 1), epoch, peers)
        };
        let first = region(0);
        let peers = vec![Peer { store: store_id(1), ..first.peers[0] }];
        let whole = Region { range: KeyRange::ALL, epoch: Epoch::FIRST, peers, ..first };
        complete(scheduler.bootstrap(topology.store(store_id(1)), RegionHeartbeat::new(whole)));
        complete(scheduler.set_setting("store-down-ms", &Case::STORE_DOWN.as_millis().to_string()));
        complete(scheduler.set_setting("location-labels", &topology.levels.join(",")));
        if case.merges {
            complete(scheduler.set_setting("merge-after-ms", &MERGE_AFTER_MS.to_string()));
        }
        for rule in topology.rules() {
            complete(scheduler.put_rule(rule));
        }
        let mut model = Self {
            clock,
            scheduler,
            case: *case,
            rng: SimRng::from_seed(case.seed.unwrap_or_default()).stream("requests"),
            replicas: REPLICAS,
            stores: BTreeMap::new(),
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            next_event: 0,
            last_instruction_ms: 0,
            slow: (store_id(1), 0..0),
            foreign_percent: 0,
            result: BalanceResult::default(),
        };
        for store in &stores {
            model.add_store(*store);
        }
        for (name, value) in topology.scheduler_settings {
            complete(model.scheduler.set_setting(name, value));
        }
        model.send_store_heartbeats();
        for number in 0..case.regions {
            let region = region(number);
            let leader = region.peers.first().copied();
            let size_bytes = case.region_mib * MIB;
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

    fn add_store(&mut self, id: StoreId) {
        let topology = self.case.topology;
        complete(self.scheduler.put_store(topology.store(id)));
        complete(self.scheduler.put_store_settings(id.get(), topology.settings(id)));
        self.stores.insert(id, 0);
    }

    /// Returns the simulated time in milliseconds.
    fn now(&self) -> u64 {
        self.clock.now().elapsed().as_millis() as u64
    }

    /// Advances the time to `at`, unless it is later already.
    fn advance_to(&self, at: u64) {
        self.clock.advance(Duration::from_millis(at.saturating_sub(self.now())));
    }

    fn apply_event(&mut self, event: CaseEvent) -> Result<(), String> {
        self.last_instruction_ms = self.now();
        let case = self.case;
        let in_last_zone = |count| (1..=count).map(move |nth| store_id(nth * case.topology.zones));
        match event {
            CaseEvent::Nothing => {}
            CaseEvent::StoresJoin(count) => {
                for number in case.stores + 1..=case.stores + count {
                    self.add_store(store_id(number));
                }
                self.send_store_heartbeats();
            }
            CaseEvent::StoreFailure(count) => {
                let failed = Vec::from_iter(in_last_zone(count));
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
            CaseEvent::StoreRemoval(count) => {
                for store in in_last_zone(count) {
                    complete(self.scheduler.remove_store(store.get(), false));
                }
            }
            CaseEvent::Replicas(counts) => {
                for count in counts {
                    complete(self.scheduler.set_setting("replicas", &count.to_string()));
                    self.replicas = *count;
                    self.last_instruction_ms = self.now();
                    self.settle()?;
                }
            }
            CaseEvent::ReadHotspot(keys_read) => {
                self.heat_first_store(RegionLoad { keys_read, ..RegionLoad::default() });
            }
            CaseEvent::WriteHotspot(keys_written) => {
                self.heat_first_store(RegionLoad { keys_written, ..RegionLoad::default() });
            }
            CaseEvent::SlowDisk(seconds) => {
                self.slow = (store_id(1), 0..self.now() + seconds * 1_000);
                self.send_store_heartbeats();
            }
            CaseEvent::SlowDiskAfterHotspot(keys_read) => {
                self.slow = (store_id(2), self.now() + 20_000..self.now() + 80_000);
                self.apply_event(CaseEvent::ReadHotspot(keys_read))?;
            }
            CaseEvent::LargeWrites(mib) => {
                let bytes_written = mib * MIB;
                let load = RegionLoad { keys_written: 8, bytes_written, ..RegionLoad::default() };
                self.heat_first_store(load);
            }
            CaseEvent::LargeReads(mib) => {
                let bytes_read = mib * MIB;
                self.heat_first_store(RegionLoad {
                    keys_read: 8,
                    bytes_read,
                    ..RegionLoad::default()
                });
            }
            CaseEvent::Growth(percent) => {
                for _ in 0..percent {
                    self.update_regions(|report| {
                        report.size_bytes += case.region_mib * MIB / 100;
                        true
                    });
                    self.run_for(HEARTBEAT_MS)?;
                }
            }
            CaseEvent::DiskFills(percent) => {
                for used in 1..=percent {
                    self.foreign_percent = used;
                    self.run_for(HEARTBEAT_MS)?;
                }
            }
            CaseEvent::Scatter(count) => self.scatter_all(count)?,
            CaseEvent::TargetFailure => self.fail_target()?,
        }
        Ok(())
    }

    fn scatter_all(&mut self, new_stores: u64) -> Result<(), String> {
        complete(self.scheduler.pause_task("data", true));
        self.apply_event(CaseEvent::StoresJoin(new_stores))?;
        // One request for each region, as TiDB sends them.
        for report in self.regions() {
            for (_, instruction) in self.scheduler.scatter(&[report.region.id], "table") {
                if let Some(instruction) = instruction {
                    self.send_instruction(instruction);
                }
            }
        }
        Ok(())
    }

    fn fail_target(&mut self) -> Result<(), String> {
        complete(self.scheduler.set_setting("store-down-ms", &GIVE_UP_MS.to_string()));
        self.apply_event(CaseEvent::StoresJoin(2))?;
        self.run_for(HEARTBEAT_MS / 2)?;
        self.stores.remove(&store_id(self.case.stores + 1));
        let drained = StoreSettings { leader_weight: 0, ..StoreSettings::default() };
        complete(self.scheduler.put_store_settings(1, drained));
        Ok(())
    }

    fn run_for(&mut self, time_ms: u64) -> Result<(), String> {
        (0..time_ms / PATROL_MS).try_for_each(|_| self.step())
    }

    /// Puts a load on each region that the first store leads.
    fn heat_first_store(&mut self, load: RegionLoad) {
        self.update_regions(|report| {
            let is_hot = report.leader.is_some_and(|leader| leader.store == store_id(1));
            if is_hot {
                report.load = load;
            }
            is_hot
        });
    }

    /// Sends a random request of an administrator, however unwise.
    fn send_request(&mut self) {
        let region = self.rng.choose(&self.regions()).expect("a case has regions").region.id;
        let store = self.rng.number(1..self.case.stores + 1);
        let request = |kind| ManualOperator { kind, region: region.get(), store };
        let add = |kind| Vec::from_iter(self.scheduler.add_operator(request(kind)));
        let started = match self.rng.number(0..16) {
            0..5 => add(ManualOperatorKind::AddPeer),
            5..10 => add(ManualOperatorKind::RemovePeer),
            10..15 => self.scheduler.scatter(&[region], ""),
            _ => {
                // Leaves half-finished moves behind, as a restart of the scheduler does.
                for view in self.scheduler.operators() {
                    self.scheduler.cancel_operator(view.operator.region.get()).ok();
                }
                Vec::new()
            }
        };
        self.result.accepted_requests += started.len() as u64;
        for instruction in started.into_iter().filter_map(|(_, instruction)| instruction) {
            self.send_instruction(instruction);
        }
    }

    fn regions(&self) -> Vec<Arc<RegionHeartbeat>> {
        self.scheduler.regions(&KeyRange::ALL, usize::MAX).unwrap_or_default()
    }

    /// Simulates until all data has arrived and instructions have ceased, or that seems hopeless.
    fn settle(&mut self) -> Result<(), String> {
        let give_up = self.now() + GIVE_UP_MS;
        while self.now() < give_up
            && (self.now() < self.last_instruction_ms + SETTLED_MS || !self.events.is_empty())
        {
            self.step()?;
        }
        Ok(())
    }

    /// Changes region reports, and sends those for which `change` returns true.
    fn update_regions(&mut self, change: impl Fn(&mut RegionHeartbeat) -> bool) {
        for report in self.regions() {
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
        for instruction in self.scheduler.patrol() {
            self.send_instruction(instruction);
        }
        Ok(())
    }

    fn send_store_heartbeats(&mut self) {
        let case = &self.case;
        let mean_bytes = case.regions * case.region_mib * MIB * REPLICAS / case.stores;
        for store in self.stores.keys() {
            let is_slow = *store == self.slow.0 && self.slow.1.contains(&self.now());
            let disk = if is_slow { DiskHealth::Slow } else { DiskHealth::Healthy };
            let capacity = case.topology.capacity_bytes(*store, mean_bytes);
            let foreign = if store.get() == 1 { capacity / 100 * self.foreign_percent } else { 0 };
            let regions = self.scheduler.store_regions(*store);
            let available = capacity.saturating_sub(regions.size_bytes + foreign);
            if available < (Space { total: capacity, free: available }).low_watermark() {
                self.result.refusing_regions = regions.leaders.max(self.result.refusing_regions);
            }
            let stats = StoreStats { disk, capacity, available, ..StoreStats::default() };
            match self.scheduler.on_store_heartbeat(store.get(), stats) {
                Ok(()) | Err(RequestError::StoreTombstone(_)) => {}
                Err(error) => unreachable!("the store has joined: {error}"),
            }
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
        if let Some(instruction) = instruction {
            self.send_instruction(instruction);
        }
    }

    fn region_report(&self, region: RegionId) -> Option<Arc<RegionHeartbeat>> {
        self.scheduler.region_by_id(region.get()).ok().flatten()
    }

    /// Executes an instruction on the leader of its region.
    fn execute(&mut self, instruction: &Instruction) -> Result<(), String> {
        let Some(before) = self.region_report(instruction.region) else { return Ok(()) };
        if let Action::Merge(target) = &instruction.action {
            self.merge(&before, target);
            return Ok(());
        }
        let Some(reports) = execute_instruction(&before, instruction, true) else { return Ok(()) };
        let after = reports.last().expect("a leader reports each change");
        self.check_voters(&before, after)?;
        if !self.must_weaken(&before.region, &after.region) {
            let is_running = |store| self.stores.contains_key(&store);
            invariant::check_step(&self.case.topology, is_running, &before.region, &after.region)?;
        }
        self.result.transfers += u64::from(matches!(instruction.action, Action::TransferLeader(_)));
        for report in reports {
            for peer in &report.region.peers {
                if !before.region.peers.iter().any(|known| known.id == peer.id) {
                    self.send(&report, *peer);
                }
            }
            self.report(report);
        }
        Ok(())
    }

    /// Merges a region into its neighbour, if a store would.
    fn merge(&mut self, source: &RegionHeartbeat, target: &Region) {
        let current = self.region_report(target.id).filter(|it| it.region == *target);
        let Some((current, range)) = current.zip(source.region.range.merge(&target.range)) else {
            return;
        };
        if !source.region.has_same_placement(target) {
            return;
        }
        let mut merged = RegionHeartbeat::clone(&current);
        merged.region.range = range;
        merged.region.epoch.version = source.region.epoch.version.max(target.epoch.version) + 1;
        merged.size_bytes += source.size_bytes;
        merged.keys += source.keys;
        self.result.merges += 1;
        self.report(merged);
    }

    /// Returns true if the event leaves no way around a weaker region: the step leads to a new
    /// number of replicas, or out of a zone that is removed as a whole.
    fn must_weaken(&self, before: &Region, after: &Region) -> bool {
        let Case { event, stores, topology, .. } = self.case;
        let count = |region| invariant::voters(region).count() as u64;
        let in_last_zone = |region| {
            invariant::voters(region).filter(|it| it.get().is_multiple_of(topology.zones)).count()
        };
        match event {
            CaseEvent::Replicas(_) => {
                let is_closer =
                    count(after).abs_diff(self.replicas) < count(before).abs_diff(self.replicas);
                // An even number is the way from one odd number to the next, but costs no zone.
                let zones = |region| {
                    let zones = invariant::voters(region).map(|it| topology.location(it)[0]);
                    BTreeSet::from_iter(zones).len() as u64
                };
                is_closer && zones(after) >= zones(before).min(count(after))
            }
            CaseEvent::StoreRemoval(removed) => {
                removed == stores / topology.zones && in_last_zone(after) < in_last_zone(before)
            }
            _ => false,
        }
    }

    /// Checks that no instruction leaves a region with fewer voters than replicas, unless it had
    /// fewer before.
    fn check_voters(
        &self,
        before: &RegionHeartbeat,
        after: &RegionHeartbeat,
    ) -> Result<(), String> {
        let voters = |report: &RegionHeartbeat| invariant::voters(&report.region).count();
        if voters(after) < voters(before).min(self.replicas as usize) {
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
    fn send(&mut self, report: &RegionHeartbeat, peer: Peer) {
        let now = self.now();
        let Some(busy_until) = self.stores.get_mut(&peer.store) else { return };
        *busy_until =
            now.max(*busy_until) + report.size_bytes * 1_000 / (self.case.bandwidth_mib * MIB);
        let at = *busy_until;
        self.result.moves += 1;
        self.result.moved_bytes += report.size_bytes;
        self.schedule(at, ModelEvent::SnapshotReceived(report.region.id, peer));
    }

    fn finish_transfer(&mut self, region: RegionId, peer: Peer) {
        let known = self.region_report(region).filter(|_| self.stores.contains_key(&peer.store));
        let Some(known) = known else { return };
        let mut report = RegionHeartbeat::clone(&known);
        report.pending.retain(|pending| pending.id != peer.id);
        self.report(report);
    }
}
