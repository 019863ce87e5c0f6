//! Queue of scattered regions. Each moves one peer at a time, as the arriving limits allow.
//!
//! A queued region counts as having a running operator, because clients wait for that to end.

use kiva_base::{Peer, RegionId, StoreId};

use super::{Coordinator, OperatorView, SchedulingContext};
use crate::check;
use crate::cluster::ClusterView;
use crate::knobs::PATROL_REGIONS_MAX;
use crate::operator::{
    Instruction, Operator, OperatorOrigin, OperatorPlan, OperatorStatus, ScatterTarget,
};
use crate::regions::RegionHeartbeat;

/// Region with moves that have not started.
#[derive(Debug)]
pub(super) struct QueuedScatter {
    target: ScatterTarget,
    /// Operator without steps, which stands for it between two moves.
    placeholder: Operator,
}

impl QueuedScatter {
    pub(super) fn view(&self, status: OperatorStatus) -> OperatorView {
        OperatorView { operator: self.placeholder.clone(), status }
    }
}

impl Coordinator {
    /// Scatters these regions over the stores, in place of operators that tasks started. A region
    /// that is already being scattered is returned without an instruction, so that a client can
    /// repeat the request. Regions without a leader or with another manual operator are skipped.
    /// Earlier requests of the same group count for the distribution.
    pub fn scatter(
        &mut self,
        regions: &[RegionId],
        group: &str,
        mut context: SchedulingContext<'_>,
    ) -> Vec<(OperatorView, Option<Instruction>)> {
        self.count_running(&mut context);
        let mut planner = self.scatter_groups.take(group, context.now);
        let mut started = Vec::with_capacity(regions.len());
        for &region in regions {
            self.advance(region, &context);
            let running = self.running_operator(region);
            if let Some(view) =
                running.filter(|it| it.operator.origin == OperatorOrigin::Administrator)
            {
                started.extend(
                    (view.operator.description == OperatorPlan::SCATTER).then_some((view, None)),
                );
                continue;
            }
            let report = context.regions.by_id(region).filter(|report| report.is_reported());
            let planned = report.and_then(|it| Some((it, planner.plan(it, &context.cluster)?)));
            let Some((report, target)) = planned else { continue };
            self.finish(region, OperatorStatus::Replaced, context.now);
            let origin = OperatorOrigin::Administrator;
            let placeholder =
                Operator::new(report, OperatorPlan::SCATTER, origin, Vec::new(), context.now);
            self.scatter_queue.insert(region, QueuedScatter { target, placeholder });
            let mut out = Vec::new();
            if self.continue_scatter(region, &mut context) {
                self.instruct(region, &context, &mut out);
            }
            started.extend(self.operator_of(region).map(|view| (view, out.pop())));
        }
        self.scatter_groups.put(group, planner, context.now);
        started
    }

    /// Starts the moves that have waited.
    pub(super) fn continue_scatters(
        &mut self,
        context: &mut SchedulingContext<'_>,
        out: &mut Vec<Instruction>,
    ) {
        let waiting = self.scatter_queue.keys().filter(|it| !self.running.contains_key(it));
        for region in Vec::from_iter(waiting.copied().take(PATROL_REGIONS_MAX.get())) {
            if self.continue_scatter(region, context) {
                self.instruct(region, context, out);
            }
        }
    }

    /// Starts the next move of a queued region that has no running one. Returns false if it has to
    /// wait, or cannot go on.
    pub(super) fn continue_scatter(
        &mut self,
        region: RegionId,
        context: &mut SchedulingContext<'_>,
    ) -> bool {
        let Some(mut queued) = self.scatter_queue.remove(&region) else { return false };
        let cluster = &context.cluster;
        let Some(report) = context.regions.by_id(region) else {
            self.record_end(queued.view(OperatorStatus::Cancelled), context.now);
            return false;
        };
        // A repair must not wait for the rest.
        let needs_repair = check::replicas(report, cluster).is_some();
        let moves = &mut queued.target.moves;
        while moves.pop_front_if(|it| needs_repair || !is_possible(report, *it, cluster)).is_some()
        {
        }
        let target = moves.front().and_then(|(_, store)| cluster.stores.get(store));
        if target.is_some_and(|store| store.is_at_arriving_limit()) {
            self.scatter_queue.insert(region, queued);
            return false;
        }
        let moved = moves.pop_front();
        let has_more = !moves.is_empty();
        let leader = next_leader(report, moved, queued.target.leader);
        let plan = leader.map(|leader| OperatorPlan::Scatter { moved, leader });
        let origin = OperatorOrigin::Administrator;
        let Some(operator) =
            plan.and_then(|it| super::create_operator(it, report, context, origin))
        else {
            self.record_end(queued.view(OperatorStatus::Cancelled), context.now);
            return false;
        };
        if has_more {
            self.scatter_queue.insert(region, queued);
        }
        context.reserve(&operator);
        self.insert(operator, context.now);
        self.advance(region, context);
        true
    }
}

/// Returns true if a planned move is still allowed.
fn is_possible(
    report: &RegionHeartbeat,
    (old, to): (Peer, StoreId),
    cluster: &ClusterView,
) -> bool {
    report.region.peers.contains(&old)
        && cluster.stores.get(&to).is_some_and(|store| store.can_accept_peer())
        && cluster.equal_places(&report.region, &old)(to)
}

/// Returns the store that leads after a move: the planned one as soon as it has a peer.
fn next_leader(
    report: &RegionHeartbeat,
    moved: Option<(Peer, StoreId)>,
    planned: StoreId,
) -> Option<StoreId> {
    let has_peer = |store: &StoreId| match moved {
        Some((old, _)) if old.store == *store => false,
        Some((_, to)) if to == *store => true,
        _ => report.region.peer_on(*store).is_some(),
    };
    let current = report.leader.map(|leader| leader.store);
    [Some(planned), current, moved.map(|(_, to)| to)].into_iter().flatten().find(has_peer)
}
