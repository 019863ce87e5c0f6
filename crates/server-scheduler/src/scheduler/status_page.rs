//! Routes of the status page. Every member serves them itself, with the leader's document or, if it
//! reaches no leader, with one that says so.

use std::sync::Arc;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Json, Router};
use kiva_base::Clock;
use kiva_engine::Engine;
use kiva_raftstore::meta::load_ident;
use kiva_scheduler::{Member, state};
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::monitor::MachineMonitor;
use kiva_status::limits::ROWS_MAX;
use kiva_status::page::{
    self, EVENTS_PATH, JSON_PATH, POLICY, SCRIPT, SCRIPT_PATH, STYLE, STYLE_PATH,
};
use kiva_status::{MachineFacts, MemberState, MemberSummary, StatusDocument, without_leader};
use serde_json::json;
use tokio::time::timeout;
use tower::ServiceExt;

use super::debug_files;
use crate::cluster_status::Reader;
use crate::leader_proxy::LeaderProxy;
use crate::limits::{STATUS_SIZE_MAX, STATUS_TIMEOUT};

/// Sources of the page on one member.
#[derive(Clone)]
pub(super) struct StatusPage {
    pub(super) leader: LeaderProxy,
    /// Engine with the member's identity, and the applied list of members.
    pub(super) engine: Arc<dyn Engine>,
    /// Name of the member.
    pub(super) name: String,
    pub(super) machine: Arc<MachineMonitor>,
}

impl StatusPage {
    pub(super) fn routes(self) -> Router {
        Router::new()
            .route("/", get(html))
            .route("/dashboard", get(async || Redirect::temporary("/")))
            .route(STYLE_PATH, get(async || file("text/css; charset=utf-8", STYLE)))
            .route(SCRIPT_PATH, get(async || file("text/javascript; charset=utf-8", SCRIPT)))
            .route(JSON_PATH, get(json))
            .with_state(self.clone())
            .merge(self.event_routes())
    }

    pub(super) fn event_routes(self) -> Router {
        Router::new().route(EVENTS_PATH, get(events)).with_state(self)
    }

    /// Returns the document as JSON, or the response of a leader that refuses.
    async fn document(self, request: Request) -> Result<Bytes, Response> {
        let reader = Reader::of(request.extensions());
        match self.ask_leader(JSON_PATH, request).await? {
            Some(document) => Ok(document),
            None => Ok(serde_json::to_vec(&self.own_document(reader)).unwrap_or_default().into()),
        }
    }

    /// Returns the leader's JSON at a path; `None` if no leader answers.
    ///
    /// The caller's own request goes on to the leader, with its identity, and with the mark that
    /// keeps it from being forwarded twice.
    async fn ask_leader(
        &self,
        path: &'static str,
        request: Request,
    ) -> Result<Option<Bytes>, Response> {
        let mut request = request.map(|_| Body::empty());
        *request.method_mut() = Method::GET;
        *request.uri_mut() = Uri::from_static(path);
        let asking = async {
            let Ok(response) = self.leader.clone().oneshot(request).await;
            match response.status() {
                StatusCode::OK => Ok(to_bytes(response.into_body(), STATUS_SIZE_MAX).await.ok()),
                StatusCode::SERVICE_UNAVAILABLE => Ok(None),
                StatusCode::NOT_FOUND => {
                    Err(bad_gateway("the scheduler's leader is an older version"))
                }
                _ => Err(response),
            }
        };
        timeout(STATUS_TIMEOUT, asking).await.unwrap_or(Ok(None))
    }

    fn own_document(&self, reader: Reader) -> StatusDocument {
        let summary = |member: &Member| MemberSummary {
            id: member.id.get(),
            name: member.name.clone(),
            address: member.client_address.clone(),
            state: MemberState::Unknown,
            ..MemberSummary::default()
        };
        let snapshot = self.engine.snapshot();
        let cluster = load_ident(&*snapshot).ok().flatten().map(|ident| ident.cluster.get());
        let members = state::load_members(&*snapshot);
        let members = members.iter().flat_map(|members| members.present()).map(summary).collect();
        let own = MachineFacts {
            node: MachineFacts::member_node(&self.name),
            hung_disk: self.machine.hung_disk().map(|disk| disk.to_string()),
            ..MachineFacts::default()
        };
        let mut events = reader.events(debug_files::events(&*snapshot).unwrap_or_default());
        events.truncate(ROWS_MAX);
        StatusDocument { events, ..without_leader(cluster, SystemClock.wall_ms(), members, &own) }
    }
}

async fn html(State(page): State<StatusPage>, request: Request) -> Result<Response, Response> {
    let status = StatusDocument::from_json(&page.document(request).await?)
        .map_err(|error| bad_gateway(&format!("the leader's status is unreadable: {error}")))?;
    Ok(file("text/html; charset=utf-8", page::render(&status)))
}

async fn json(State(page): State<StatusPage>, request: Request) -> Result<Response, Response> {
    Ok(file("application/json", page.document(request).await?))
}

async fn events(State(page): State<StatusPage>, request: Request) -> Result<Response, Response> {
    let reader = Reader::of(request.extensions());
    if let Some(events) = page.ask_leader(EVENTS_PATH, request).await? {
        return Ok(file("application/json", events));
    }
    let events = debug_files::events(&*page.engine.snapshot());
    let events = events.map_err(|error| bad_gateway(&format!("no leader answers, and {error}")))?;
    let events = reader.events(events);
    Ok(file("application/json", json!({ "is_current": false, "events": events }).to_string()))
}

fn file(content_type: &'static str, content: impl Into<Body>) -> Response {
    let headers = [
        (CONTENT_TYPE, content_type),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, content.into()).into_response()
}

fn bad_gateway(error: &str) -> Response {
    (StatusCode::BAD_GATEWAY, Json(json!({ "error": error }))).into_response()
}
