//! Assembly of the document, and its summary.

use std::cmp::Reverse;

use crate::activity::ActivityHistory;
use crate::document::{
    ClusterHealth, FaultTolerance, HotRegion, LoadPoint, MemberSummary, Severity, StatusDocument,
    StatusMessage,
};
use crate::facts::{ClusterFacts, MachineFacts, RegionFacts, boundary_text};
use crate::heat::HeatHistory;
use crate::limits::ROWS_MAX;
use crate::units::plural;
use crate::{bottleneck, links, messages, replication};

/// Judges a cluster.
pub fn diagnose(
    mut facts: ClusterFacts,
    activity: &ActivityHistory,
    heat: &HeatHistory,
) -> StatusDocument {
    activity.clear_outdated_load(facts.time_ms, &mut facts.regions);
    let (regions, tolerance) = replication::assess(&mut facts);
    let links = links::matrices(&facts);
    let ClusterFacts { time_ms, mut stores, mut operators, mut finished_operators, .. } = facts;
    let mut load = LoadPoint { time_ms, ..LoadPoint::default() };
    for store in stores.iter_mut().filter(|store| store.is_live()) {
        store.activity = activity.current(store.id, time_ms).cloned();
        if let Some(activity) = &store.activity {
            load.commands_per_s = load.commands_per_s.saturating_add(activity.commands_per_s());
            load.p99_us = load.p99_us.max(activity.p99_us);
        }
    }
    let operator_count = operators.len();
    let moving_bytes = operators.iter().fold(0, |sum, it| it.copy_bytes.saturating_add(sum));
    operators.sort_by_key(|it| Reverse(it.age_s));
    operators.truncate(ROWS_MAX);
    finished_operators.truncate(ROWS_MAX);
    let mut status = StatusDocument {
        cluster_id: facts.cluster_id.to_string(),
        time_ms,
        load,
        history: activity.curve(time_ms),
        stages: activity.stages(time_ms),
        members: facts.members,
        stores,
        links,
        events: facts.events,
        regions,
        hot_regions: hottest(&facts.regions),
        heat: heat.map(time_ms, &facts.regions),
        slow_commands: activity.slow_commands(time_ms),
        operator_count,
        moving_bytes,
        operators,
        finished_operators,
        backups: facts.backups,
        gc: Some(facts.gc),
        gc_barriers: facts.gc_barriers,
        is_restoring: facts.is_restoring,
        is_upgrading: facts.is_upgrading,
        ..StatusDocument::default()
    };
    let keys_per_s = facts.regions.iter().fold(0, |sum, it| it.load.keys().saturating_add(sum));
    status.limited_by = Some(bottleneck::find(&status, keys_per_s));
    status.messages =
        messages::collect(&status, &tolerance, &facts.machines, &facts.unsatisfiable_rules);
    status.health = health(&status);
    status.summary = summary(&status, &tolerance);
    // A leader with a hung disk resigns, unless the majority of the members needs that disk.
    let is_leader_hung = facts.machines.iter().any(|it| it.is_leader && it.hung_disk.is_some());
    if is_leader_hung && tolerance.members == 0 {
        status.health = ClusterHealth::Unavailable;
        status.summary = "Unavailable: the disk of the scheduler's leader hangs.".into();
    }
    status.fault_tolerance = Some(tolerance);
    status
}

/// Returns the status that a member reports when it reaches no leader. One that has not joined yet
/// knows no cluster and no members.
pub fn without_leader(
    cluster_id: Option<u64>,
    time_ms: u64,
    members: Vec<MemberSummary>,
    own: &MachineFacts,
) -> StatusDocument {
    let advice = match members.len() {
        0 => "Start the members of `--initial-cluster` or `--join`.".into(),
        count => format!(
            "An election needs {} of the {} below. Start them, and check the network between them.",
            count / 2 + 1,
            plural(count, "member"),
        ),
    };
    let text = "This member reaches no leader of the scheduler.".into();
    let message = StatusMessage {
        severity: Severity::Error,
        name: "no_scheduler_leader".into(),
        text,
        advice,
    };
    StatusDocument {
        cluster_id: cluster_id.map(|id| id.to_string()).unwrap_or_default(),
        time_ms,
        health: ClusterHealth::Unavailable,
        summary: "Unavailable: the scheduler has no leader, so transactions cannot start.".into(),
        messages: messages::of_machine(own).into_iter().chain([message]).collect(),
        members,
        ..StatusDocument::default()
    }
}

fn hottest(regions: &[RegionFacts]) -> Vec<HotRegion> {
    let mut busy = Vec::from_iter(regions.iter().filter(|region| region.load.keys() > 0));
    busy.sort_by_key(|region| Reverse(region.load.keys()));
    let row = |region: &RegionFacts| HotRegion {
        id: region.id,
        start: boundary_text(region.range.start()),
        end: boundary_text(region.range.end()),
        leader_store: region.leader_store,
        reads_per_s: region.load.keys_read,
        writes_per_s: region.load.keys_written,
    };
    busy.into_iter().take(ROWS_MAX).map(row).collect()
}

fn health(status: &StatusDocument) -> ClusterHealth {
    if status.regions.count == 0 || status.regions.unavailable > 0 {
        ClusterHealth::Unavailable
    } else if status.regions.unknown > 0 {
        ClusterHealth::Unknown
    } else if status.messages.iter().any(|message| message.severity <= Severity::Warning) {
        ClusterHealth::Degraded
    } else {
        ClusterHealth::Healthy
    }
}

fn summary(status: &StatusDocument, tolerance: &FaultTolerance) -> String {
    let state = match status.health {
        ClusterHealth::Healthy => "Healthy",
        ClusterHealth::Degraded => "Degraded",
        ClusterHealth::Unknown => {
            let unknown = status.regions.unknown;
            let all = plural(status.regions.count, "region");
            return format!(
                "Unknown: the scheduler does not reach the stores of {unknown} of {all}. They may \
                 still serve clients."
            );
        }
        ClusterHealth::Unavailable if status.regions.count == 0 => {
            return "Unavailable: no store has joined yet.".into();
        }
        ClusterHealth::Unavailable => {
            let lost = status.regions.unavailable;
            let all = plural(status.regions.count, "region");
            return format!("Unavailable: {lost} of {all} cannot be served.");
        }
    };
    let stores = match (tolerance.stores, &tolerance.location) {
        (0, _) => None,
        (count, None) => Some(plural(count, "store")),
        (count, Some(label)) => Some(format!("{} or a whole {label}", plural(count, "store"))),
    };
    let members = (tolerance.members > 0).then(|| plural(tolerance.members, "scheduler member"));
    match (stores, members) {
        (Some(stores), Some(members)) => format!("{state}. It can lose {stores}, and {members}."),
        (Some(stores), None) => format!("{state}. It can lose {stores}, but no scheduler member."),
        (None, Some(members)) => format!("{state}. It can lose {members}, but no store."),
        (None, None) => format!("{state}. It cannot lose a store or a scheduler member."),
    }
}
