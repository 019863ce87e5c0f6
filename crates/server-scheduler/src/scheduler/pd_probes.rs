//! PD's probes, with which TiUP waits for a restarted member before it restarts the next.
//!
//! Each member answers for itself, with its readiness. That includes `/pd/ping`, which PD too
//! answers only while there is a leader.

use axum::body::Body;
use axum::extract::{RawQuery, State};
use axum::http::{Request, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use kiva_server_rpc::monitor::Monitor;
use serde_json::json;
use tower::ServiceExt;

pub(super) fn routes(monitor: &Monitor) -> Router {
    Router::new()
        .route("/pd/ping", get(ping))
        .route("/pd/api/v2/ready", get(ready))
        .with_state(monitor.routes())
}

/// Route for the peer port of `kiva etcd`. A client that waits for a leader there asks for the
/// version, and without an answer would give up on what seems to be another kind of server.
pub(super) fn version(version: &str) -> Router {
    let answer = Json(json!({ "version": version }));
    Router::new().route("/pd/api/v1/version", get(async || answer))
}

/// Returns the status of `/readyz`.
async fn ping(State(probes): State<Router>) -> StatusCode {
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static("/readyz");
    let Ok(response) = probes.oneshot(request).await;
    response.status()
}

async fn ready(probes: State<Router>, RawQuery(query): RawQuery) -> Response {
    let is_ready = ping(probes).await.is_success();
    let status = if is_ready { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR };
    let query = query.unwrap_or_default();
    if query.split('&').any(|pair| pair.split('=').next() == Some("verbose")) {
        (status, Json(json!({ "region_loaded": is_ready }))).into_response()
    } else {
        status.into_response()
    }
}
