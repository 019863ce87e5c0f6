//! Health checks and version of etcd's API. Each member answers for itself.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use kiva_etcd::backup::STORAGE_VERSION;
use kiva_etcd::pb::AlarmType;
use kiva_etcd::{EtcdError, EtcdResult};
use kiva_server_rpc::monitor::Probe;
use serde_json::json;

use crate::host::{ETCD_VERSION, EtcdHandle, EtcdHost};

type QueryPairs = Query<Vec<(String, String)>>;

const DAMAGED: &str = "a damaged file has cost keys, which no other member has sent yet";

const CHECKS: [(Probe, &str); 4] = [
    (Probe::Readiness, "data_corruption"),
    (Probe::Liveness, "serializable_read"),
    (Probe::Readiness, "linearizable_read"),
    (Probe::Readiness, "non_learner"),
];

pub(crate) fn routes(host: EtcdHandle) -> Router {
    let version = json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": STORAGE_VERSION,
        "storage": STORAGE_VERSION,
    });
    Router::new()
        .route("/health", get(health))
        .route("/version", get(async || Json(version)))
        .with_state(host.clone())
        .merge(host.monitor.routes())
        .fallback(kiva_server_rpc::http::not_found)
}

fn has(query: &QueryPairs, name: &str, value: &str) -> bool {
    query.iter().any(|pair| pair.0 == name && pair.1 == value)
}

async fn health(State(host): State<EtcdHandle>, query: QueryPairs) -> impl IntoResponse {
    match unhealthy(&host, &query).await {
        None => (StatusCode::OK, Json(json!({ "health": "true", "reason": "" }))),
        Some(reason) => {
            (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "health": "false", "reason": reason })))
        }
    }
}

async fn unhealthy(host: &EtcdHost, query: &QueryPairs) -> Option<String> {
    let is_local = has(query, "serializable", "true");
    if let Some(disk) = host.monitor.machine.hung_disk().filter(|_| !is_local) {
        return Some(format!("DISK HANGS:{disk}"));
    }
    let Some(group) = host.group.get().filter(|it| is_local || it.member.leader().is_some()) else {
        return Some("RAFT NO LEADER".to_owned());
    };
    if group.damaged_replicas() > 0 {
        // Kubernetes restarts a member for the local check, which would repair nothing.
        return (!is_local).then(|| format!("DAMAGED:{DAMAGED}"));
    }
    let view =
        if is_local { group.member.local_view() } else { group.member.linearizable_view().await };
    match view {
        Ok(view) if view.is_following() && !is_local => Some(match view.follow_failure() {
            Some(error) => format!("FOLLOWING STOPPED:{error}"),
            None => "FOLLOWING".to_owned(),
        }),
        Ok(view) => view
            .state
            .alarms
            .iter()
            .map(|it| it.alarm().as_str_name())
            .find(|name| !has(query, "exclude", name))
            .map(|name| format!("ALARM {name}")),
        Err(error) => Some(format!("RANGE ERROR:{error}")),
    }
}

/// Adds etcd's checks to the probes of the member.
pub(super) fn register_checks(host: &EtcdHandle) {
    for (probe, name) in CHECKS {
        let weak = Arc::downgrade(host);
        host.monitor.add_check(probe, name, move || {
            let host = weak.upgrade();
            async move {
                let host = host.ok_or("the member has stopped")?;
                check(&host, name).await.map_err(|error| error.to_string())
            }
        });
    }
}

async fn check(host: &EtcdHost, name: &str) -> EtcdResult<()> {
    let Some(group) = host.group.get() else {
        // The member waits for others, which a restart would not change.
        // Before the end of an upgrade the member serves without the group.
        let is_ok = name == "serializable_read" || host.awaits_upgrade().is_some();
        return if is_ok { Ok(()) } else { Err(EtcdError::NO_LEADER) };
    };
    match (name, group.damaged_replicas()) {
        ("data_corruption", 1..) => return Err(EtcdError::other(DAMAGED)),
        ("serializable_read", 1..) => return Ok(()),
        _ => {}
    }
    let view = group.member.local_view()?;
    match name {
        "data_corruption" if view.has_alarm(AlarmType::Corrupt) => Err(EtcdError::CORRUPT),
        "linearizable_read" if view.is_following() => {
            Err(view.follow_failure().unwrap_or(EtcdError::FOLLOWING))
        }
        "linearizable_read" => group.member.linearizable_view().await.map(drop),
        "non_learner" if host.groups().stays_learner(group.member.id().get()) => {
            Err(EtcdError::other("is a learner"))
        }
        _ => Ok(()),
    }
}
