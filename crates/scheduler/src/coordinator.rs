//! Turns heartbeats into instructions for region leaders.
//!
//! The coordinator owns the running operators, at most one per region, and decides the next
//! instruction for each leader:
//!
//! ```text
//!   region heartbeat ─▶ is the step done? is an operator needed? ─▶ the next step
//!   patrol ───────────▶ the same for all operators and for a ─────▶ new steps, and steps that
//!                       page of regions                             may have been lost
//!   manual operator ──▶ validate and start it ────────────────────▶ its first step
//! ```
//!
//! The coordinator gets the current regions, stores and time as a [`SchedulingContext`], and its
//! own state is expendable: a restart loses the operators, and the checkers create those again that
//! are still needed.
//!
//! After a restart, checkers wait until most regions have sent a heartbeat. The saved regions may
//! be outdated, and peer counts based on them would be wrong.

mod balance_interval;
mod explain;
mod leaders;
mod merge_candidates;
mod progress;
mod scatter_queue;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kiva_base::{Moment, PeerId, RegionId, StoreId};
use kiva_metrics::LabelledCounters;

use crate::balance::{self, RecentLoadMoves};
use crate::check;
use crate::cluster::{ClusterView, PeerHealth, StoreCondition, StoreHealth};
use crate::config::Task;
use crate::knobs::PATROL_REGIONS_MAX;
use crate::limits::{
    BALANCE_MOVES_MAX, FINISHED_KEPT, FINISHED_MAX, LEADER_TRANSFERS_MAX, REPAIR_PRECEDENCE,
    REPORTED_PERCENT, REPORTED_WAIT, TASK_OPERATORS_MIN, TASK_OPERATORS_PER_STORE,
    URGENT_REGIONS_PER_STORE,
};
use crate::operator::{
    Instruction, InvalidOperator, ManualOperator, Operator, OperatorOrigin, OperatorPlan,
    OperatorStatus, OperatorStep, ScatterGroups,
};
use crate::regions::{PeerKind, RegionHeartbeat, RegionMap};
use crate::store::StoreState;
use balance_interval::BalanceInterval;
use merge_candidates::MergeCandidates;
use scatter_queue::QueuedScatter;

pub use progress::PlacementProgress;

/// Input of one batch of decisions.
pub struct SchedulingContext<'a> {
    /// All regions.
    pub regions: &'a RegionMap,
    /// All stores. Peers that running operators add are not counted yet.
    pub cluster: ClusterView,
    /// Current time.
    pub now: Moment,
    /// Start time of the scheduler.
    pub started: Moment,
    /// Source of ids for new peers; `None` when the reserved range is used up.
    pub new_peer_id: &'a mut dyn FnMut() -> Option<PeerId>,
}

impl SchedulingContext<'_> {
    /// Accounts for the peer and the data that an operator moves in later decisions of this batch.
    fn reserve(&mut self, operator: &Operator) {
        if let Some(report) = self.regions.by_id(operator.region) {
            self.cluster.move_data(report, operator);
        }
        if let Some(store) =
            operator.receiving_store().and_then(|id| self.cluster.stores.get_mut(&id))
        {
            store.arriving += 1;
            store.peers += 1;
        }
    }

    /// Limit of running operators that tasks have started.
    fn operators_max(&self) -> usize {
        TASK_OPERATORS_MIN.max(self.cluster.stores.len() * TASK_OPERATORS_PER_STORE)
    }
}

/// Operator with its status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OperatorView {
    /// The operator.
    pub operator: Operator,
    /// Progress or result.
    pub status: OperatorStatus,
}

/// All operators.
///
/// Invariants: at most one runs per region; `arriving` counts the peers that running operators add
/// to each store; `task_operators` counts the operators started by tasks, except
/// `leader_transfers`.
#[derive(Debug, Default)]
pub struct Coordinator {
    running: BTreeMap<RegionId, RunningOperator>,
    arriving: BTreeMap<StoreId, usize>,
    task_operators: usize,
    /// Running leader transfers that tasks started, with source and target store.
    leader_transfers: BTreeMap<RegionId, (StoreId, StoreId)>,
    /// Recently finished operators, the oldest first.
    finished: VecDeque<(Moment, OperatorView)>,
    /// Finished operators that are not yet saved to the history.
    unsaved: Vec<(Moment, OperatorView)>,
    merge_candidates: MergeCandidates,
    scatter_groups: ScatterGroups,
    scatter_queue: BTreeMap<RegionId, QueuedScatter>,
    /// Time until which balancers leave the limits to repairs.
    repairs_first_until: Moment,
    /// Recent moves by load balancing.
    load_moves: RecentLoadMoves,
    /// Region at which the patrol continues.
    patrol_from: Option<RegionId>,
    /// Region at which data balancing continues.
    balance_from: Option<RegionId>,
    balance_interval: BalanceInterval,
    /// True once checkers have started.
    has_started: bool,
    /// Starts and ends of operators, by description and event.
    pub(crate) events: LabelledCounters<(&'static str, &'static str)>,
}

#[derive(Debug)]
struct RunningOperator {
    operator: Operator,
    /// Time to repeat the current step unless a heartbeat arrives earlier.
    resend_at: Moment,
}

impl Coordinator {
    /// Handles accepted heartbeats of these regions, and returns instructions for their leaders.
    pub fn on_heartbeats(
        &mut self,
        regions: &BTreeSet<RegionId>,
        mut context: SchedulingContext<'_>,
    ) -> Vec<Instruction> {
        for region in regions {
            self.advance(*region, &context);
        }
        // After `advance`: an operator that has just ended must not count twice, and its region
        // gets the next one at once.
        self.count_running(&mut context);
        let mut out = Vec::new();
        for region in regions {
            self.check_region(*region, &mut context);
            self.instruct(*region, &context, &mut out);
        }
        out
    }

    /// Checks the running operators and a page of regions, and balances. Returns instructions.
    pub fn patrol(&mut self, mut context: SchedulingContext<'_>) -> Vec<Instruction> {
        self.count_running(&mut context);
        for running in self.running.values() {
            if let Some(report) = context.regions.by_id(running.operator.region) {
                context.cluster.move_data(report, &running.operator);
            }
        }
        let mut out = Vec::new();
        self.check_all(&mut context, &mut out);
        out
    }

    /// Adds the peers and leaders of the running operators to the stores. Heartbeats show a move
    /// only when it is done, so every decision would choose the same emptiest store.
    fn count_running(&self, context: &mut SchedulingContext<'_>) {
        for (store, count) in &self.arriving {
            if let Some(condition) = context.cluster.stores.get_mut(store) {
                condition.arriving = *count;
                condition.peers += count;
            }
        }
        for (from, to) in self.leader_transfers.values() {
            context.cluster.move_leader(*from, *to);
        }
    }

    /// Starts an operator that an administrator requested, in place of one that a task started.
    /// Returns it with the instruction of its first step. An operator without anything left to do
    /// ends at once.
    pub fn add_manual(
        &mut self,
        request: ManualOperator,
        mut context: SchedulingContext<'_>,
    ) -> Result<(OperatorView, Option<Instruction>), InvalidOperator> {
        let unknown = InvalidOperator::RegionNotFound(request.region);
        let region = RegionId::new(request.region).ok_or(unknown.clone())?;
        let report = context.regions.by_id(region).filter(|report| report.is_reported());
        let report = report.ok_or(unknown)?;
        self.advance(region, &context);
        let running = self.running_operator(region).map(|view| view.operator.origin);
        if running == Some(OperatorOrigin::Administrator) {
            return Err(InvalidOperator::AlreadyRunning(request.region));
        }
        let plan = OperatorPlan::from_manual(request, report, &context.cluster, context.regions)?;
        let cannot_lead =
            InvalidOperator::CannotLead { region: request.region, store: request.store };
        self.start_manual(plan, report, &mut context).ok_or(cannot_lead)
    }

    /// Starts a manual operator. `None` if its steps are not possible.
    fn start_manual(
        &mut self,
        plan: OperatorPlan,
        report: &RegionHeartbeat,
        context: &mut SchedulingContext<'_>,
    ) -> Option<(OperatorView, Option<Instruction>)> {
        let region = report.region.id;
        let operator = create_operator(plan, report, context, OperatorOrigin::Administrator)?;
        self.finish(region, OperatorStatus::Replaced, context.now);
        context.reserve(&operator);
        self.insert(operator, context.now);
        self.advance(region, context);
        let mut out = Vec::new();
        self.instruct(region, context, &mut out);
        let view = self.operator_of(region).expect("it was started above");
        Some((view, out.pop()))
    }

    /// Returns the running operator of a region, or else the last finished one.
    pub fn operator_of(&self, region: RegionId) -> Option<OperatorView> {
        let mut ended = self.finished.iter().rev().map(|(_, view)| view);
        self.running_operator(region)
            .or_else(|| ended.find(|view| view.operator.region == region).cloned())
    }

    fn running_operator(&self, region: RegionId) -> Option<OperatorView> {
        let status = OperatorStatus::Running;
        let running = self.running.get(&region).map(|running| running.operator.clone());
        let running = running.map(|operator| OperatorView { operator, status });
        running.or_else(|| self.scatter_queue.get(&region).map(|queued| queued.view(status)))
    }

    /// Returns the running operators by region, then the recently finished ones, the last first.
    pub fn operators(&self) -> impl Iterator<Item = OperatorView> {
        let regions = BTreeSet::from_iter(self.running.keys().chain(self.scatter_queue.keys()));
        let running = regions.into_iter().filter_map(|region| self.running_operator(*region));
        running.chain(self.finished.iter().rev().map(|(_, view)| view.clone()))
    }

    /// Returns the number of running operators that tasks have started.
    pub fn task_operators(&self) -> usize {
        self.task_operators
    }

    /// Returns the number of running operators that this task has started.
    pub fn running_operators(&self, task: Task) -> usize {
        let origins = self.running.values().map(|running| running.operator.origin);
        origins.filter(|origin| *origin == OperatorOrigin::Task(task)).count()
    }

    /// Returns true if an operator is running for the region.
    pub fn has_operator(&self, region: RegionId) -> bool {
        self.running.contains_key(&region) || self.scatter_queue.contains_key(&region)
    }

    /// Cancels the operator of a region. The step that the leader is executing still completes, and
    /// the checkers repair the result if necessary. `None` if there is no operator.
    pub fn cancel(&mut self, region: RegionId, now: Moment) -> Option<OperatorView> {
        if self.running.contains_key(&region) {
            self.finish(region, OperatorStatus::Cancelled, now);
        } else {
            let queued = self.scatter_queue.remove(&region)?;
            self.record_end(queued.view(OperatorStatus::Cancelled), now);
        }
        self.operator_of(region)
    }

    /// Cancels the operators of tasks that would remove a peer from this store.
    pub fn cancel_removals(&mut self, store: StoreId, now: Moment) {
        let removes =
            |step: &OperatorStep| matches!(step, OperatorStep::Remove(peer) if peer.store == store);
        let outdated = self.running.values().map(|running| &running.operator).filter(|operator| {
            operator.origin != OperatorOrigin::Administrator
                && operator.remaining_steps().iter().any(removes)
        });
        for region in Vec::from_iter(outdated.map(|operator| operator.region)) {
            self.finish(region, OperatorStatus::Cancelled, now);
        }
    }

    /// Takes the operators that have finished since the last call.
    pub fn take_unsaved(&mut self) -> Vec<(Moment, OperatorView)> {
        std::mem::take(&mut self.unsaved)
    }

    fn check_all(&mut self, context: &mut SchedulingContext<'_>, out: &mut Vec<Instruction>) {
        self.has_started = self.has_started || is_enough_reported(context);
        while let Some((ended, _)) = self.finished.front()
            && context.now.since(*ended) >= FINISHED_KEPT
        {
            self.finished.pop_front();
        }
        // Operators also time out without a heartbeat, and an instruction may have been lost.
        let running: Vec<_> = self.running.keys().copied().collect();
        for region in running {
            self.advance(region, context);
            let is_due = self.running.get(&region).is_some_and(|r| context.now >= r.resend_at);
            if is_due || self.eviction_beside_operator(region, context).is_some() {
                self.instruct(region, context, out);
            }
        }
        if context.now >= self.repairs_first_until {
            self.continue_scatters(context, out);
        }
        if !self.has_started {
            return;
        }
        // A page at a time, so that the work of one patrol does not grow with the cluster.
        let first = self.patrol_from.or(RegionId::new(1)).expect("not zero");
        let page: Vec<_> = context
            .regions
            .page(first, PATROL_REGIONS_MAX.get())
            .map(|report| report.region.id)
            .collect();
        let is_last = !PATROL_REGIONS_MAX.is_reached(page.len());
        self.patrol_from =
            if is_last { None } else { page.last().and_then(|id| RegionId::new(id.get() + 1)) };
        if is_last {
            self.merge_candidates.remove_missing(context.regions);
        }
        for region in urgent_regions(context, first).into_iter().chain(page) {
            if self.check_region(region, context) {
                self.instruct(region, context, out);
            }
        }
        if self.balance_interval.is_due(context.now) && context.now >= self.repairs_first_until {
            let has_found = self.balance(context, out);
            self.balance_interval.restart(has_found, context.now);
        }
    }

    /// Starts operators that balance data and load. Returns true if there were any.
    fn balance(&mut self, context: &mut SchedulingContext<'_>, out: &mut Vec<Instruction>) -> bool {
        let config = context.cluster.config.clone();
        let has_moved_data = config.is_enabled(Task::Data) && self.balance_data(context, out);
        let has_moved_load = config.is_enabled(Task::Load) && self.balance_load(context, out);
        has_moved_data || has_moved_load
    }

    fn balance_data(
        &mut self,
        context: &mut SchedulingContext<'_>,
        out: &mut Vec<Instruction>,
    ) -> bool {
        let mut next = self.balance_from.or(RegionId::new(1)).expect("not zero");
        let mut has_found = false;
        let operators_max = self.balance_operators_max(context);
        while self.task_operators < operators_max {
            let is_free = |region| self.can_balance(region, context);
            let found =
                balance::next_data_move(context.regions, &context.cluster, &mut next, is_free);
            let Some((region, plan)) = found else { break };
            // Without an id for the new peer, the next attempt tries again.
            if !self.start_operator(region, Task::Data, plan, context) {
                break;
            }
            self.instruct(region, context, out);
            has_found = true;
        }
        self.balance_from = Some(next);
        has_found
    }

    fn balance_load(
        &mut self,
        context: &mut SchedulingContext<'_>,
        out: &mut Vec<Instruction>,
    ) -> bool {
        self.load_moves.remove_expired(context.now);
        let mut has_found = false;
        let operators_max = self.balance_operators_max(context);
        while self.task_operators < operators_max {
            let is_free = |region| self.can_balance(region, context);
            let found = balance::next_load_move(
                context.regions,
                &context.cluster,
                &self.load_moves,
                is_free,
            );
            let Some(found) = found else { break };
            if !self.start_operator(found.region, Task::Load, found.plan, context) {
                break;
            }
            if let Some(report) = context.regions.by_id(found.region) {
                self.load_moves.record(&found, report, context.now);
            }
            self.instruct(found.region, context, out);
            has_found = true;
        }
        has_found
    }

    /// Returns the number of operators at which one run of a balancer ends.
    fn balance_operators_max(&self, context: &SchedulingContext<'_>) -> usize {
        context.operators_max().min(self.task_operators + BALANCE_MOVES_MAX)
    }

    /// Returns true if the balancers may move a region now.
    fn can_balance(&self, region: RegionId, context: &SchedulingContext<'_>) -> bool {
        let labels = &context.cluster.region_labels;
        !self.has_operator(region)
            && !self.load_moves.contains(region)
            && context
                .regions
                .by_id(region)
                .is_some_and(|it| labels.allow_balancing(&it.region.range))
    }

    /// Updates the operator of a region from the latest heartbeat. This precedes each instruction.
    fn advance(&mut self, region: RegionId, context: &SchedulingContext<'_>) {
        let Some(running) = self.running.get_mut(&region) else {
            return;
        };
        let report = context.regions.by_id(region).map(|report| &**report);
        let arriving = running.operator.receiving_store();
        let status = running.operator.advance(report, context.now);
        let has_arrived = arriving != running.operator.receiving_store();
        // A peer must not become a voter if its store has since failed, lost its log or got a
        // permit to stop.
        let added = running.operator.current_step().and_then(OperatorStep::added_voter);
        // A silent store is down only after half an hour, for which a repair or a drain cannot
        // wait.
        let is_patient = running.operator.origin == OperatorOrigin::Administrator
            && running.operator.description != OperatorPlan::SCATTER;
        let must_not_vote = report.zip(added).is_some_and(|(report, added)| {
            context.cluster.peer_health(report, added) != PeerHealth::Healthy
                || !is_patient && !context.cluster.is_connected(added.store)
                || context.cluster.stores.get(&added.store).is_some_and(|it| it.is_draining)
        });
        // Stores, labels and rules may have changed since the operator was created.
        let would_weaken = report
            .is_some_and(|report| !running.operator.keeps_isolation(report, &context.cluster));
        if has_arrived {
            self.release_arriving(arriving);
        }
        match status {
            OperatorStatus::Running if must_not_vote || would_weaken => {
                self.finish(region, OperatorStatus::Cancelled, context.now)
            }
            OperatorStatus::Running => {}
            _ => self.finish(region, status, context.now),
        }
    }

    /// Starts an operator if a checker finds that the region needs one.
    fn check_region(&mut self, region: RegionId, context: &mut SchedulingContext<'_>) -> bool {
        if !self.running.contains_key(&region) && self.continue_scatter(region, context) {
            return true;
        }
        if !self.has_started || self.has_operator(region) {
            return false;
        }
        let Some(report) = context.regions.by_id(region) else {
            return false;
        };
        let merge_after = context.cluster.config.merge_after;
        let is_merge_due = self.merge_candidates.is_due(report, merge_after, context.now);
        let Some((task, plan)) = self.find_plan(report, is_merge_due, context) else {
            return false;
        };
        if self.wait_reason(&plan, context).is_some() {
            if task == Task::Replicas {
                self.repairs_first_until = context.now + REPAIR_PRECEDENCE;
            }
            // A transfer needs none of what that plan waits for.
            let transfer = self
                .leader_plan(report, context)
                .filter(|it| self.wait_reason(it, context).is_none());
            return transfer
                .is_some_and(|it| self.start_operator(region, Task::Leaders, it, context));
        }
        self.start_operator(region, task, plan, context)
    }

    /// Returns the plan of the most important task that has one for this region.
    fn find_plan(
        &self,
        report: &RegionHeartbeat,
        is_merge_due: bool,
        context: &SchedulingContext<'_>,
    ) -> Option<(Task, OperatorPlan)> {
        let SchedulingContext { cluster, regions, .. } = context;
        let may = |task| {
            task != Task::Merges
                || is_merge_due && self.running_operators(task) < cluster.config.merges_max
        };
        // A plan that cannot start must not hold up the later tasks.
        let is_allowed = |plan: &OperatorPlan| plan.keeps_isolation(report, cluster);
        let is_merging = |region| {
            let running = self.running.get(&region);
            running.is_some_and(|it| it.operator.origin == OperatorOrigin::Task(Task::Merges))
        };
        let tasks =
            Task::ALL.into_iter().filter(|task| cluster.config.is_enabled(*task) && may(*task));
        let mut found = tasks.filter_map(|task| {
            let plan = match task {
                Task::Replicas => check::replicas(report, cluster)
                    .filter(is_allowed)
                    .or_else(|| check::split(report, cluster)),
                Task::Locations => check::locations(report, cluster),
                Task::Merges => {
                    check::merge(report, cluster, regions, is_merging).filter(is_allowed)
                }
                Task::Leaders => self.leader_plan(report, context),
                // Balancers look at all regions.
                Task::Data | Task::Load => None,
            };
            Some((task, plan?))
        });
        found.next()
    }

    /// Returns the reason why a plan has to wait, if any.
    fn wait_reason(
        &self,
        plan: &OperatorPlan,
        context: &SchedulingContext<'_>,
    ) -> Option<WaitReason> {
        let has_many = match plan {
            OperatorPlan::TransferLeader(_) => self.leader_transfers.len() >= LEADER_TRANSFERS_MAX,
            _ => self.task_operators >= context.operators_max(),
        };
        let target = match plan {
            OperatorPlan::Merge(target) if self.has_operator(*target) => Some(*target),
            _ => None,
        };
        // Each arriving peer is a snapshot, and too many at once would slow the store down.
        let full_store = plan.receiving_store().filter(|store| {
            context.cluster.stores.get(store).is_some_and(|store| store.is_at_arriving_limit())
        });
        let operator_limit = has_many.then_some(WaitReason::OperatorLimit);
        operator_limit
            .or(target.map(WaitReason::BusyNeighbour))
            .or(full_store.map(WaitReason::ArrivingLimit))
    }

    /// Starts an operator for a task. Returns false if no id is available for a new peer.
    fn start_operator(
        &mut self,
        region: RegionId,
        task: Task,
        plan: OperatorPlan,
        context: &mut SchedulingContext<'_>,
    ) -> bool {
        let Some(report) = context.regions.by_id(region) else {
            return false;
        };
        let Some(operator) = create_operator(plan, report, context, OperatorOrigin::Task(task))
        else {
            return false;
        };
        context.reserve(&operator);
        if let (OperatorPlan::TransferLeader(to), Some(from)) = (plan, report.leader) {
            context.cluster.move_leader(from.store, to.store);
            self.leader_transfers.insert(region, (from.store, to.store));
        }
        self.insert(operator, context.now);
        // Its first steps may already be done.
        self.advance(region, context);
        true
    }

    /// Adds the instruction of the region's current step, if any.
    fn instruct(
        &mut self,
        region: RegionId,
        context: &SchedulingContext<'_>,
        out: &mut Vec<Instruction>,
    ) {
        let running = self.running.get_mut(&region);
        let Some((running, report)) = running.zip(context.regions.by_id(region)) else {
            return;
        };
        if let Some(step) = running.operator.current_step() {
            running.resend_at = context.now + step.resend_after();
        }
        out.extend(running.operator.instruction(report, &context.cluster, context.regions));
        out.extend(self.eviction_beside_operator(region, context));
    }

    fn insert(&mut self, operator: Operator, now: Moment) {
        self.events.count((operator.description, "create"));
        if let Some(store) = operator.receiving_store() {
            *self.arriving.entry(store).or_default() += 1;
        }
        let is_transfer = self.leader_transfers.contains_key(&operator.region);
        self.task_operators +=
            usize::from(operator.origin != OperatorOrigin::Administrator && !is_transfer);
        let previous =
            self.running.insert(operator.region, RunningOperator { operator, resend_at: now });
        assert!(previous.is_none(), "a region has one operator at a time: {previous:?}");
    }

    fn finish(&mut self, region: RegionId, status: OperatorStatus, now: Moment) {
        let Some(RunningOperator { operator, .. }) = self.running.remove(&region) else {
            return;
        };
        let event = match status {
            OperatorStatus::Running | OperatorStatus::Success => "finish",
            OperatorStatus::Timeout => "timeout",
            OperatorStatus::Cancelled => "cancel",
            OperatorStatus::Replaced => "replace",
        };
        self.events.count((operator.description, event));
        self.release_arriving(operator.receiving_store());
        let is_transfer = self.leader_transfers.remove(&region).is_some();
        self.task_operators -=
            usize::from(operator.origin != OperatorOrigin::Administrator && !is_transfer);
        if status != OperatorStatus::Success {
            self.scatter_queue.remove(&region);
        }
        self.record_end(OperatorView { operator, status }, now);
    }

    fn record_end(&mut self, view: OperatorView, now: Moment) {
        if self.finished.len() >= FINISHED_MAX {
            self.finished.pop_front();
        }
        let ended = (now, view);
        self.unsaved.push(ended.clone());
        self.finished.push_back(ended);
    }

    fn release_arriving(&mut self, store: Option<StoreId>) {
        let Some(store) = store else {
            return;
        };
        let count = self.arriving.get_mut(&store).expect("it was counted at its start");
        *count -= 1;
        if *count == 0 {
            self.arriving.remove(&store);
        }
    }
}

/// Creates the operator of a plan, with an id for its new peer if it has one.
fn create_operator(
    plan: OperatorPlan,
    report: &RegionHeartbeat,
    context: &mut SchedulingContext<'_>,
    origin: OperatorOrigin,
) -> Option<Operator> {
    let fresh = plan.receiving_store().and_then(|_| (context.new_peer_id)());
    plan.into_operator(report, &context.cluster, fresh, origin, context.now)
}

/// Returns regions of the stores that have to shed peers or leaders, from `first` on. In a large
/// cluster the patrol would take minutes to reach them.
fn urgent_regions(context: &SchedulingContext<'_>, first: RegionId) -> Vec<RegionId> {
    let stores =
        context.cluster.stores.iter().filter(|_| context.regions.len() > PATROL_REGIONS_MAX.get());
    let of_store = |(&id, store): (&StoreId, &StoreCondition)| {
        let kinds: &[PeerKind] =
            if store.state != StoreState::Up || store.health == StoreHealth::Down {
                &[PeerKind::Leader, PeerKind::Follower]
            } else if store.sheds_leaders() {
                &[PeerKind::Leader]
            } else {
                &[]
            };
        let regions = kinds.iter().flat_map(move |kind| context.regions.on_store(id, *kind, first));
        regions.take(URGENT_REGIONS_PER_STORE).map(|report| report.region.id)
    };
    stores.flat_map(of_store).take(PATROL_REGIONS_MAX.get()).collect()
}

/// Returns true if checkers can start: most regions of every store have sent a heartbeat, or
/// waiting longer is pointless.
fn is_enough_reported(context: &SchedulingContext<'_>) -> bool {
    context.now.since(context.started) >= REPORTED_WAIT
        || context.regions.are_reported(REPORTED_PERCENT)
}

/// Reason why a plan has to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WaitReason {
    /// The limit of running operators is reached.
    OperatorLimit,
    /// The target region of the merge has an operator itself.
    BusyNeighbour(RegionId),
    /// The arriving limit of this store is reached.
    ArrivingLimit(StoreId),
}

#[cfg(test)]
mod tests;
