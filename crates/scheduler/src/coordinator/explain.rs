//! Explains the placement of a region in plain sentences.

use kiva_base::{DiskHealth, Peer, RegionId, StoreId};

use super::{Coordinator, SchedulingContext, WaitReason};
use crate::check;
use crate::cluster::{StoreCondition, StoreHealth};
use crate::config::Task;
use crate::operator::OperatorStatus;
use crate::regions::RegionHeartbeat;
use crate::store::StoreState;

impl Coordinator {
    /// Returns the running operator, the planned one with the reason why it waits, or the reason
    /// why there is none; then, for each store without a peer of the region, the reason for that.
    pub fn explain(&self, region: RegionId, context: &SchedulingContext<'_>) -> Vec<String> {
        let Some(report) = context.regions.by_id(region) else {
            return vec!["unknown region: no leader has sent a heartbeat for it".to_owned()];
        };
        let mut lines = vec![self.describe(report, context)];
        lines.extend(report.followers().filter_map(|peer| follower_fault(report, &peer)));
        if !self.has_started {
            let percent = super::REPORTED_PERCENT;
            lines.push(format!(
                "nothing is moved until {percent} % of the regions of every store have sent a \
                 heartbeat since the scheduler started"
            ));
        }
        let paused = &context.cluster.config.paused;
        if !paused.is_empty() {
            let names = paused.iter().map(|task| task.name()).collect::<Vec<_>>().join(", ");
            lines.push(format!("paused: {names}"));
        }
        if self.load_moves.contains(region) {
            lines.push("it was moved recently to balance load, and stays for a while".to_owned());
        }
        if context.cluster.is_hot(report) {
            lines.push("it is hot, and is placed by load".to_owned());
        }
        let arriving = self.running.get(&region).and_then(|it| it.operator.receiving_store());
        let others = context.cluster.stores.iter().filter(|(id, store)| {
            report.region.peer_on(**id).is_none()
                && arriving != Some(**id)
                && store.state != StoreState::Tombstone
        });
        lines.extend(others.map(|(id, store)| {
            format!("store {id} has no peer: {}", reason_without_peer(report, *id, store, context))
        }));
        lines
    }

    fn describe(&self, report: &RegionHeartbeat, context: &SchedulingContext<'_>) -> String {
        let region = report.region.id;
        if let Some(view) =
            self.operator_of(region).filter(|view| view.status == OperatorStatus::Running)
        {
            let step = view.operator.current_step().map(ToString::to_string);
            let step = step.unwrap_or_else(|| "its next store is at the arriving limit".to_owned());
            return format!("{} is running: {step}", view.operator.description);
        }
        if !report.is_reported() {
            return "its leader has not sent a heartbeat since the scheduler started".to_owned();
        }
        if report.is_joint {
            return "a membership change is in progress".to_owned();
        }
        if let Some(repair) = check::replicas(report, &context.cluster)
            && let Err(reason) = repair.check_isolation(report, &context.cluster)
        {
            return format!("{} waits for a better store: {reason}", repair.description());
        }
        if check::replicas(report, &context.cluster).is_none()
            && let Some(need) = context.cluster.unmet_need(report)
        {
            return need;
        }
        match self.find_plan(report, false, context) {
            None if check::replicas(report, &context.cluster).is_some() => {
                "its repair is paused".to_owned()
            }
            None => "its peers are placed as desired".to_owned(),
            Some((task, plan)) => {
                let waits = match self.wait_reason(&plan, context) {
                    None => "it starts in a moment".to_owned(),
                    Some(WaitReason::OperatorLimit) => {
                        "the limit of running operators is reached".to_owned()
                    }
                    Some(WaitReason::BusyNeighbour(other)) => {
                        format!("region {other} has an operator")
                    }
                    Some(WaitReason::ArrivingLimit(store)) => {
                        format!("store {store} is at its limit of arriving peers")
                    }
                };
                format!("{} is planned by {}: {waits}", plan.description(), task.name())
            }
        }
    }
}

/// Returns the reason why a follower can neither lead nor stand in for another.
fn follower_fault(report: &RegionHeartbeat, peer: &Peer) -> Option<String> {
    let fault = match report.down_seconds(peer.id) {
        Some(_) => "does not answer the leader",
        None if report.is_pending(peer.id) => "is catching up",
        None => return None,
    };
    Some(format!("its peer on store {} {fault}", peer.store))
}

/// Returns the reason why a store has no peer of a region.
fn reason_without_peer(
    report: &RegionHeartbeat,
    id: StoreId,
    store: &StoreCondition,
    context: &SchedulingContext<'_>,
) -> String {
    let cluster = &context.cluster;
    let reason = match store {
        StoreCondition { state: StoreState::Offline | StoreState::Replaced, .. } => {
            "it is being emptied"
        }
        StoreCondition { health: StoreHealth::Down, .. } => "it is down",
        StoreCondition { health: StoreHealth::Disconnected, .. } => "its heartbeats are missing",
        _ if store.stats.disk == DiskHealth::Slow => "its disk is slow",
        _ if !store.can_accept_peer() || !store.has_room_for(report.size_bytes) => {
            "its disk is nearly full"
        }
        _ if store.is_at_arriving_limit() => "it is at its limit of arriving peers",
        _ => "",
    };
    if !reason.is_empty() {
        return reason.to_owned();
    }
    let peers = &report.region.peers;
    let suits = |old| cluster.rules_allow(&report.region, Some(old), old.role, id);
    if !peers.iter().any(suits) {
        return "the placement rules do not allow one".to_owned();
    }
    let is_apart = |old| cluster.is_isolated_place(&report.region, Some(old), old.role, id);
    if !peers.iter().any(is_apart) {
        return "the isolation-level does not allow one".to_owned();
    }
    if !peers.iter().any(|old| cluster.equal_places(&report.region, old)(id)) {
        return "it would be closer to the other peers".to_owned();
    }
    let data = peers.iter().filter_map(|peer| cluster.stores.get(&peer.store));
    let most = data.map(StoreCondition::weighted_data).max().unwrap_or_default();
    let difference = most.saturating_sub(store.weighted_data());
    if most <= store.weighted_data_with(2 * report.weight_bytes()) {
        return format!("it has about as much data as the others ({} MiB less)", difference >> 20);
    }
    if cluster.config.is_enabled(Task::Data) {
        "it could have one, but other regions are moved first".to_owned()
    } else {
        "it could have one, but data balancing is paused".to_owned()
    }
}
