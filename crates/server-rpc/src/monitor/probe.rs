//! `/livez` and `/readyz`, with the parameters and lines of etcd's and Kubernetes's.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::timeout;

use super::{CheckResult, Monitor};
use crate::limits::PROBE_CHECK_TIMEOUT;

/// Question of a supervisor. Readiness includes liveness.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Probe {
    /// The process should be left running.
    Liveness,
    /// The server should get requests.
    Readiness,
}

/// Named condition of a probe.
#[derive(Clone)]
pub(super) struct ProbeCheck {
    pub(super) probe: Probe,
    pub(super) name: &'static str,
    pub(super) run: Arc<dyn Fn() -> BoxFuture<'static, CheckResult> + Send + Sync>,
}

pub(super) fn routes() -> Router<Monitor> {
    let handler = |probe| get(move |monitor, only, query| answer(probe, monitor, only, query));
    Router::new()
        .route("/livez", handler(Probe::Liveness))
        .route("/livez/{check}", handler(Probe::Liveness))
        .route("/readyz", handler(Probe::Readiness))
        .route("/readyz/{check}", handler(Probe::Readiness))
        .route("/ready", handler(Probe::Readiness))
}

/// Returns a line for each check.
pub(super) async fn report(monitor: Monitor) -> String {
    let verbose = Query(vec![("verbose".to_owned(), String::new())]);
    answer(Probe::Readiness, State(monitor), None, verbose).await.1
}

/// Runs all checks of a probe except those of `?exclude=NAME`, or the `only` one.
async fn answer(
    probe: Probe,
    State(monitor): State<Monitor>,
    only: Option<Path<String>>,
    Query(query): Query<Vec<(String, String)>>,
) -> (StatusCode, String) {
    let mut checks = monitor.parts().checks.clone();
    checks.retain(|check| check.probe <= probe);
    if let Some(Path(only)) = only {
        let names = Vec::from_iter(checks.iter().map(|check| check.name)).join(", ");
        checks.retain(|check| check.name == only);
        if checks.is_empty() {
            return (StatusCode::NOT_FOUND, format!("the checks are {names}\n"));
        }
    }
    checks.retain(|check| !query.iter().any(|it| it.0 == "exclude" && it.1 == check.name));
    let results = checks.iter().map(|check| timeout(PROBE_CHECK_TIMEOUT, (check.run)()));
    let mut lines = String::new();
    let mut has_failed = false;
    for (ProbeCheck { name, .. }, result) in checks.iter().zip(join_all(results).await) {
        let result = result.unwrap_or_else(|_| Err("no answer in time".into()));
        has_failed |= result.is_err();
        lines += &match result {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(reason) => format!("[-]{name} failed: {reason}\n"),
        };
    }
    match has_failed {
        true => (StatusCode::SERVICE_UNAVAILABLE, lines),
        false if query.iter().any(|it| it.0 == "verbose") => (StatusCode::OK, lines + "ok\n"),
        false => (StatusCode::OK, "ok\n".to_owned()),
    }
}
