//! Health checks, version and metrics of etcd's API. Each member answers for itself.

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use kiva_etcd::backup::STORAGE_VERSION;
use kiva_etcd::pb::AlarmType;
use kiva_etcd::{EtcdError, EtcdResult};
use serde_json::json;

use super::{ETCD_VERSION, EtcdHandle, EtcdHost};

type QueryPairs = Query<Vec<(String, String)>>;

const LIVENESS: &[&str] = &["serializable_read"];
const READINESS: &[&str] =
    &["data_corruption", "serializable_read", "linearizable_read", "non_learner"];

pub(crate) fn routes(host: EtcdHandle) -> Router {
    let version = json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": STORAGE_VERSION,
        "storage": STORAGE_VERSION,
    });
    let mut routes = Router::new()
        .route("/health", get(health))
        .route("/metrics", get(metrics))
        .route("/version", get(async || Json(version)));
    for (path, checks) in [("/livez", LIVENESS), ("/readyz", READINESS)] {
        let handler = get(move |host, only, query| probe(checks, host, only, query));
        routes = routes.route(path, handler.clone()).route(&format!("{path}/{{check}}"), handler);
    }
    routes.fallback(crate::http::not_found).with_state(host)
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
    let Some(group) = host.group.get().filter(|it| is_local || it.member.leader().is_some()) else {
        return Some("RAFT NO LEADER".to_owned());
    };
    let view =
        if is_local { group.member.local_view() } else { group.member.linearizable_view().await };
    match view {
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

async fn probe(
    checks: &[&str],
    State(host): State<EtcdHandle>,
    only: Option<Path<String>>,
    query: QueryPairs,
) -> (StatusCode, String) {
    if only.as_ref().is_some_and(|only| !checks.contains(&only.as_str())) {
        return (StatusCode::NOT_FOUND, format!("the checks are {}\n", checks.join(", ")));
    }
    let (mut lines, mut has_failed) = (String::new(), false);
    for name in checks {
        if only.as_ref().is_some_and(|only| only.0 != *name) || has(&query, "exclude", name) {
            continue;
        }
        let result = check(&host, name).await;
        has_failed |= result.is_err();
        lines += &result.map_or_else(
            |error| format!("[-]{name} failed: {error}\n"),
            |()| format!("[+]{name} ok\n"),
        );
    }
    match has_failed {
        true => (StatusCode::SERVICE_UNAVAILABLE, lines),
        false if query.iter().any(|(name, _)| name == "verbose") => {
            (StatusCode::OK, lines + "ok\n")
        }
        false => (StatusCode::OK, "ok\n".to_owned()),
    }
}

async fn check(host: &EtcdHost, name: &str) -> EtcdResult<()> {
    let group = host.group.get().ok_or(EtcdError::NO_LEADER)?;
    let view = group.member.local_view()?;
    match name {
        "data_corruption" if view.has_alarm(AlarmType::Corrupt) => Err(EtcdError::CORRUPT),
        "linearizable_read" => group.member.linearizable_view().await.map(drop),
        "non_learner" if group.stays_learner(group.member.id().get()) => {
            Err(EtcdError::other("is a learner"))
        }
        _ => Ok(()),
    }
}

async fn metrics(State(host): State<EtcdHandle>) -> String {
    let member = host.group.get().map(|group| &group.member);
    let state =
        member.and_then(|it| it.local_view().ok()).map(|view| view.state).unwrap_or_default();
    let gauges = [
        ("etcd_server_has_leader", member.is_some_and(|it| it.leader().is_some()).into()),
        ("etcd_server_is_leader", member.is_some_and(|it| it.leader() == Some(it.id())).into()),
        ("etcd_mvcc_db_total_size_in_bytes", state.size),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", state.size),
        ("etcd_debugging_mvcc_current_revision", state.revision),
        ("etcd_debugging_mvcc_compact_revision", state.compacted),
    ];
    gauges.map(|(name, value)| format!("# TYPE {name} gauge\n{name} {value}\n")).concat()
}
