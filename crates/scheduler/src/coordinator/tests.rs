//! Limits, paging and completion with many operators at once.

use std::time::Duration;

use kiva_base::{Epoch, KeyRange, RaftTerm, Region, fixtures};

use super::*;
use crate::limits::{ARRIVING_MAX, MERGE_AFTER};
use crate::operator::{Action, ManualOperatorKind};

/// Regions 1, 2, … each with one peer on store 1, and stores 1 to 3.
struct World {
    coordinator: Coordinator,
    regions: RegionMap,
    now: Moment,
    next_id: u64,
    stores: u64,
    /// True if the coordinator sees that store 1 leads all regions.
    counts_leaders: bool,
    /// True if the coordinator sees the data of each store.
    weighs: bool,
    /// Change to the condition of each store, by its number.
    change_store: fn(u64, &mut StoreCondition),
}

impl World {
    fn new(count: u64) -> Self {
        Self::with_peers(count, 1)
    }

    /// Like `new`, with peers on stores 1 to `peers`, led by store 1.
    fn with_peers(count: u64, peers: u64) -> Self {
        let mut regions = RegionMap::default();
        for number in 1..=count {
            let key = |number: u64| number.to_be_bytes().to_vec();
            let peer = |store| fixtures::voter(10_000 * store + number, store);
            let peers = (1..=peers).map(peer).collect();
            let region =
                fixtures::region(number, key(number), key(number + 1), Epoch::FIRST, peers);
            let leader = Some(peer(1));
            let report =
                RegionHeartbeat { term: RaftTerm(6), leader, ..RegionHeartbeat::new(region) };
            regions.observe(report).unwrap();
        }
        let now = Moment::default();
        Self {
            coordinator: Coordinator::default(),
            regions,
            now,
            next_id: 100_000,
            stores: 3,
            counts_leaders: false,
            weighs: false,
            change_store: |_, _| {},
        }
    }

    fn with<T>(&mut self, run: impl FnOnce(&mut Coordinator, SchedulingContext<'_>) -> T) -> T {
        let mut cluster = ClusterView::healthy(self.stores, 3);
        for (store, condition) in &mut cluster.stores {
            condition.peers = if store.get() == 1 { self.regions.len() } else { 0 };
            condition.size_bytes = 0;
            if self.counts_leaders {
                condition.leaders = self.regions.store_regions(*store).leaders;
            }
            if self.weighs {
                condition.weight_bytes = self.regions.store_regions(*store).weight_bytes;
            }
            (self.change_store)(store.get(), condition);
        }
        let next_id = &mut self.next_id;
        let mut ids = || {
            *next_id += 1;
            PeerId::new(*next_id - 1)
        };
        let context = SchedulingContext {
            regions: &self.regions,
            cluster,
            now: self.now,
            started: Moment::default(),
            new_peer_id: &mut ids,
        };
        run(&mut self.coordinator, context)
    }

    fn patrol(&mut self) -> Vec<Instruction> {
        self.with(Coordinator::patrol)
    }

    fn add(&mut self, region: u64) -> Result<OperatorView, InvalidOperator> {
        let wanted = ManualOperator { kind: ManualOperatorKind::AddPeer, region, store: 3 };
        self.with(|coordinator, context| coordinator.add_manual(wanted, context))
            .map(|(view, _)| view)
    }
}

/// Covers 3C-operator-count: counts follow, limits are kept.
#[test]
fn tasks_have_a_limited_number_of_operators_per_store_and_in_total() {
    let mut world = World::new(200);
    assert_eq!(world.patrol().len(), 2 * ARRIVING_MAX);
    assert_eq!(world.coordinator.task_operators(), 2 * ARRIVING_MAX);
    let per_store: Vec<_> = world.coordinator.arriving.values().copied().collect();
    assert_eq!(per_store, [ARRIVING_MAX; 2], "they are spread, and no store gets more");
    assert_eq!(world.patrol(), [], "nothing is repeated before its time");
    world.now = world.now + Duration::from_secs(5);
    assert_eq!(world.patrol().len(), 2 * ARRIVING_MAX);

    // Manual operators do not count towards the limits, nor do the operators that they replace.
    world.add(1).unwrap();
    world.add(150).unwrap();
    assert_eq!(world.coordinator.task_operators(), 2 * ARRIVING_MAX - 1);
    assert_eq!(world.add(150).unwrap_err(), InvalidOperator::AlreadyRunning(150));

    // After ten minutes all operators time out, and the next patrol starts others.
    world.now = world.now + Duration::from_secs(600);
    world.patrol();
    world.patrol();
    assert_eq!(world.coordinator.task_operators(), 2 * ARRIVING_MAX);
    let ends = world.coordinator.finished.iter().map(|(_, view)| view.status);
    let ends: Vec<_> = ends.filter(|status| *status == OperatorStatus::Timeout).collect();
    assert_eq!(ends.len(), 2 * ARRIVING_MAX + 1);
}

/// Running transfers count: otherwise all leaders would move at once, and back again.
#[test]
fn only_as_many_leaders_move_as_balance_requires() {
    let mut world = World::with_peers(12, 3);
    world.counts_leaders = true;
    let instructions = world.patrol();
    let to = |it: &Instruction| match &it.action {
        Action::TransferLeader(to) => to.store.get(),
        action => panic!("{action:?}"),
    };
    assert_eq!(instructions.iter().map(to).collect::<Vec<_>>(), [2, 3, 2, 3, 2, 3]);
    assert_eq!(
        (world.coordinator.task_operators(), world.coordinator.leader_transfers.len()),
        (0, 6)
    );
    assert_eq!(world.patrol(), []);
    // The leaders do not respond. After the timeout the next patrol starts other transfers.
    world.now = world.now + Duration::from_secs(10);
    world.patrol();
    world.patrol();
    assert_eq!(world.coordinator.leader_transfers.len(), 6);
    let all = world.coordinator.finished.iter().map(|(_, view)| view.status);
    assert_eq!(all.collect::<Vec<_>>(), [OperatorStatus::Timeout; 6]);
}

/// Covers 3C-bal-influence and 3C-bal-alloc-fails: twelve regions are on three stores of five.
#[test]
fn data_in_transit_counts_on_the_target_store() {
    let mut world = World::with_peers(12, 3);
    world.stores = 5;
    world.weighs = true;
    let instructions = world.with(|coordinator, context| {
        let mut none = || None;
        coordinator.patrol(SchedulingContext { new_peer_id: &mut none, ..context })
    });
    assert_eq!(
        (instructions.len(), world.coordinator.task_operators()),
        (0, 0),
        "there is no id for a peer"
    );
    world.now = world.now + Duration::from_secs(1);
    assert!(!world.patrol().is_empty());
    let arriving = world.coordinator.arriving.clone();
    // Balanced are about seven of the 36 peers per store, with a difference of two at most.
    assert!(arriving.values().all(|count| (5..=7).contains(count)), "{arriving:?}");
    assert_eq!(arriving.len(), 2);
    world.now = world.now + Duration::from_secs(1);
    assert!(world.patrol().is_empty());
    assert_eq!(world.coordinator.arriving, arriving);
}

#[test]
fn the_operator_of_a_removed_region_ends() {
    let mut world = World::new(2);
    assert_eq!(world.patrol().len(), 2);
    let all = RegionHeartbeat::new(Region {
        id: RegionId::new(3).unwrap(),
        range: KeyRange::ALL,
        epoch: Epoch { conf_ver: 1, version: 9 },
        peers: world.regions.by_id(RegionId::new(1).unwrap()).unwrap().region.peers.clone(),
    });
    world.regions.observe(RegionHeartbeat { term: RaftTerm(6), ..all }).unwrap();
    assert_eq!(world.patrol().len(), 1);
    assert_eq!(world.coordinator.running.len(), 1);
    assert_eq!(world.coordinator.arriving.values().sum::<usize>(), 1);
}

#[test]
fn without_an_id_for_a_peer_the_next_patrol_tries_again() {
    let mut world = World::new(1);
    let instructions = world.with(|coordinator, context| {
        let mut none = || None;
        coordinator.patrol(SchedulingContext { new_peer_id: &mut none, ..context })
    });
    assert_eq!(instructions, []);
    assert_eq!(world.coordinator.task_operators(), 0);
    assert_eq!(world.patrol().len(), 1);
}

#[test]
fn a_patrol_covers_all_regions_page_by_page() {
    let mut world = World::new(PATROL_REGIONS_MAX.get() as u64 + 5);
    world.patrol();
    assert_eq!(world.coordinator.patrol_from, RegionId::new(PATROL_REGIONS_MAX.get() as u64 + 1));
    world.patrol();
    assert_eq!(world.coordinator.patrol_from, None);
}

#[test]
fn a_store_sheds_its_leaders_before_the_patrol_reaches_them() {
    let count = 2 * PATROL_REGIONS_MAX.get() as u64;
    let mut world = World::with_peers(count, 3);
    let id = RegionId::new(count).unwrap();
    let last = RegionHeartbeat::clone(world.regions.by_id(id).unwrap());
    let leader = Some(last.region.peers[1]);
    world.regions.observe(RegionHeartbeat { term: RaftTerm(7), leader, ..last }).unwrap();
    world.change_store = |store, condition| condition.stats.is_busy = store == 2;
    assert_eq!(Vec::from_iter(world.patrol().iter().map(|it| it.region)), [id]);
}

#[test]
fn balancing_pauses_after_a_repair_had_to_wait() {
    let mut world = World::with_peers(40, 3);
    world.stores = 5;
    world.weighs = true;
    world.change_store = |store, condition| {
        condition.arriving_max = 1;
        if store == 3 {
            condition.health = StoreHealth::Down;
        }
    };
    assert_eq!(world.patrol().len(), 2, "one repair for each of the empty stores");
    // The repairs end, and the limits have room for balancing.
    world.change_store = |_, _| {};
    world.now = world.now + REPAIR_PRECEDENCE / 2;
    world.patrol();
    assert_eq!(world.coordinator.task_operators(), 2);
    world.now = world.now + REPAIR_PRECEDENCE;
    world.patrol();
    assert!(world.coordinator.task_operators() > 2);
}

#[test]
fn a_group_is_scattered_within_the_arriving_limits_and_the_rest_is_queued() {
    // The three peers of each region are on stores 1 to 3, led by store 1, and there are six
    // stores.
    let mut world = World::with_peers(60, 3);
    world.stores = 6;
    let all: Vec<_> = (1..=60).map(|id| RegionId::new(id).unwrap()).collect();
    let started = world.with(|coordinator, context| coordinator.scatter(&all, "", context));
    assert_eq!(started.len(), 60);
    assert!(started.iter().all(|(view, _)| view.operator.description == "scatter-region"));
    let arriving = &world.coordinator.arriving;
    assert!(arriving.values().all(|count| *count <= ARRIVING_MAX), "{arriving:?}");
    let waits = |view: &&OperatorView| view.operator.steps().is_empty();
    let queued = started.iter().map(|(view, _)| view).find(waits).expect("some have to wait");
    assert_eq!(queued.status, OperatorStatus::Running);
    let region = queued.operator.region;
    assert!(world.coordinator.operators().any(|view| view == *queued));
    // A repeated request returns the operator that is running or queued.
    let again = world.with(|coordinator, context| coordinator.scatter(&[region], "", context));
    assert_eq!(again, [(queued.clone(), None)]);
    let cancelled = world.coordinator.cancel(region, world.now).unwrap();
    assert!(
        cancelled.status == OperatorStatus::Cancelled && !world.coordinator.has_operator(region)
    );
}

#[test]
fn requests_for_single_regions_scatter_each_group() {
    let mut world = World::with_peers(6, 3);
    world.stores = 3;
    let leaders = [1, 2, 3, 4, 5, 6].map(|id| {
        let region = RegionId::new(id).unwrap();
        let group = ["even", "odd"][id as usize % 2];
        let started = world.with(|it, context| it.scatter(&[region], group, context));
        match started[0].0.operator.steps().last() {
            Some(OperatorStep::TransferLeader(leader)) => leader.store.get(),
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(leaders, [1, 1, 2, 2, 3, 3]);
}

#[test]
fn regions_that_have_been_small_for_an_hour_are_merged_one_pair_at_a_time() {
    let mut world = World::with_peers(80, 3);
    assert!(world.patrol().is_empty());
    world.now = world.now + (MERGE_AFTER - Duration::from_secs(1));
    assert!(world.patrol().is_empty());
    world.now = world.now + Duration::from_secs(1);
    let merged: Vec<_> =
        world.patrol().iter().map(|it| (it.region.get(), it.action.clone())).collect();
    assert!(merged.iter().all(|(_, action)| matches!(action, Action::Merge(_))));
    // The target of a merge is not merged itself.
    for (region, action) in &merged {
        let Action::Merge(target) = action else { continue };
        assert!(merged.iter().all(|(gone, _)| *gone != target.id.get()), "{region}");
    }
    assert!(merged.len() >= 20, "{}", merged.len());
}

#[test]
fn a_full_store_loses_all_leaders_while_copies_run_and_wait() {
    fn remove_third(store: u64, it: &mut StoreCondition) {
        it.state = if store == 3 { StoreState::Offline } else { StoreState::Up };
    }
    let mut world = World { stores: 4, change_store: remove_third, ..World::with_peers(28, 3) };
    assert_eq!(world.patrol().len(), ARRIVING_MAX);
    world.change_store = |store, it| {
        remove_third(store, it);
        it.stats.capacity = 100 << 30;
        it.stats.available = if store == 1 { 0 } else { 50 << 30 };
    };
    let is_eviction =
        |it: &Instruction| matches!(it.action, Action::TransferLeader(to) if to.store.get() == 2);
    assert_eq!(world.patrol().into_iter().filter(is_eviction).count(), 28);
    assert_eq!(world.coordinator.running_operators(Task::Replicas), ARRIVING_MAX);
}

#[test]
fn a_store_that_keeps_failing_gets_only_leaders_that_have_to_move() {
    let mut world = World { counts_leaders: true, ..World::with_peers(30, 3) };
    world.change_store = |store, it| it.is_unsteady = store > 1;
    assert_eq!(world.patrol(), []);
    world.change_store = |store, it| {
        it.is_unsteady = store > 1;
        it.stats.is_busy = store == 1;
    };
    assert_eq!(world.patrol().len(), 30);
}
