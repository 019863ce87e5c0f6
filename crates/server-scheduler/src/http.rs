//! HTTP API of the scheduler, with the paths and field names of PD that TiKV's tools use.
//!
//! | module | paths under `/pd/api/v1` |
//! |---|---|
//! | this one | `health`, `members…`, `leader`, `cluster…`, `version`, `status`, `ping` |
//! | `regions` | `regions…`, `region/id/ID`, `region/key/KEY`, `stats/region`, `hotspot/…` |
//! | `stores` | `stores…`, `labels`, `store/ID` with `state`, `label` and `weight` |
//! | `keyspaces` | `keyspaces`, under `/pd/api/v2` |
//! | `scheduling` | `operators`, `schedulers`, `checker/NAME`, `config` |
//! | `eviction` | `scheduler-config/evict-leader-scheduler/…` |
//! | `gc` | `gc/safepoint` |
//! | `rules` | `config/rule…`, `config/placement-rule`, `regions/replicated` |
//! | `region_labels` | `config/region-label/…` |
//!
//! A request means what it means to PD, or it is refused: no parameter of PD is silently ignored.

mod auth;
mod eviction;
mod gc;
mod handler;
mod json_body;
mod keyspaces;
mod query;
mod region_labels;
mod regions;
mod rule_json;
mod rules;
mod scheduling;
mod stores;
mod time;

pub use time::duration as parse_go_duration;

use std::collections::BTreeMap;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{Extensions, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any, delete, get};
use axum::{Json, Router};
use kiva_control::status::event_summary;
use kiva_scheduler::{Error, Member, RequestError};
use kiva_server_rpc::http::not_found;
use kiva_server_rpc::limits::RESOLVED_TS_INTERVAL;
use kiva_status::StatusDocument;
use serde_json::{Value, json};

use self::handler::boxed;
use self::time::{date_to_text, duration_to_text};
use crate::cluster_status::Reader;
use crate::limits::RULES_BODY_MAX;
use crate::service::scheduler::SchedulerService;

const MIB: u64 = 1024 * 1024;

const NO_TRANSFER: &str =
    "the scheduler's leader cannot be chosen: it hands over by itself when it is shut down";

/// Routes of the scheduler's port.
pub fn routes(service: SchedulerService) -> Router {
    let rules = rules::routes().merge(region_labels::routes());
    let known = Router::new()
        .route("/health", get(boxed(members_health)))
        .route("/members", get(boxed(members)))
        .route("/members/id/{id}", delete(boxed(remove_member)))
        .route("/members/name/{name}", delete(boxed(remove_member_by_name)))
        .route("/leader", get(boxed(leader)))
        .route("/leader/resign", unsupported(NO_TRANSFER))
        .route("/leader/transfer/{name}", unsupported(NO_TRANSFER))
        .route("/cluster", get(boxed(cluster)))
        .route("/cluster/status", get(boxed(cluster_status)))
        .route("/config/cluster-version", get(boxed(cluster_version)))
        .route("/status", get(boxed(status)))
        .route("/version", get(boxed(version)))
        .route("/min-resolved-ts", get(boxed(min_resolved_ts)))
        .route("/min-resolved-ts/{store}", get(boxed(min_resolved_ts_of)))
        .route("/ping", get(boxed(|| async {})))
        .merge(eviction::routes())
        .merge(gc::routes())
        .merge(regions::routes())
        .merge(rules.layer(DefaultBodyLimit::max(RULES_BODY_MAX)))
        .merge(stores::routes())
        .merge(scheduling::routes());
    Router::new()
        .route("/health", get(boxed(health)))
        .route(kiva_status::page::JSON_PATH, get(boxed(status_document)))
        .route(kiva_status::page::EVENTS_PATH, get(boxed(events)))
        .merge(auth::routes())
        .nest("/pd/api/v1", known)
        .nest("/pd/api/v2", keyspaces::routes())
        .fallback(boxed(not_found))
        .with_state(service)
}

/// Response of a handler that can be refused.
type HttpResult = Result<Json<Value>, HttpError>;

/// Refusal as an HTTP response.
struct HttpError {
    status: StatusCode,
    message: String,
}

impl HttpError {
    fn bad_request(message: impl Into<String>) -> Self {
        Self { status: StatusCode::BAD_REQUEST, message: message.into() }
    }

    fn not_found(message: impl Into<String>) -> Self {
        Self { status: StatusCode::NOT_FOUND, message: message.into() }
    }
}

impl From<RequestError> for HttpError {
    fn from(refusal: RequestError) -> Self {
        Error::from(refusal).into()
    }
}

impl From<Error> for HttpError {
    fn from(error: Error) -> Self {
        use RequestError::{
            KeyspaceNotFound, NoOperator, NotBootstrapped, RuleNotFound, StoreNotFound,
            TaskNotFound,
        };
        let status = match &error {
            Error::LeadershipLost(_) | Error::Rejected(NotBootstrapped) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Error::Rejected(
                StoreNotFound(_)
                | KeyspaceNotFound(_)
                | RuleNotFound(_)
                | TaskNotFound { .. }
                | NoOperator(_),
            ) => StatusCode::NOT_FOUND,
            Error::Rejected(_) => StatusCode::BAD_REQUEST,
        };
        Self { status, message: error.to_string() }
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "error": self.message }))).into_response()
    }
}

/// Route of PD without an equivalent here. Every request gets the reason.
fn unsupported(reason: &'static str) -> MethodRouter<SchedulerService> {
    any(boxed(move || async move { HttpError::bad_request(reason) }))
}

async fn health() -> Json<Value> {
    Json(json!({ "health": true }))
}

async fn status_document(
    State(service): State<SchedulerService>,
    sender: Extensions,
) -> Json<StatusDocument> {
    Json(service.status.document(service.is_restoring().await, Reader::of(&sender)).await)
}

async fn events(State(service): State<SchedulerService>, sender: Extensions) -> Json<Value> {
    let events = service.scheduler().events(usize::MAX).into_iter().map(event_summary);
    Json(json!({ "is_current": true, "events": Reader::of(&sender).events(events.collect()) }))
}

async fn members_health(State(service): State<SchedulerService>) -> Json<Value> {
    let health = |member: &Member| {
        json!({
            "name": member.name,
            "member_id": member.id.get(),
            "client_urls": [service.dialer().url(&member.client_address)],
            "health": service.is_heard(member),
        })
    };
    Json(service.members().iter().map(health).collect())
}

fn member(service: &SchedulerService, member: &Member) -> Value {
    json!({
        "name": member.name,
        "member_id": member.id.get(),
        "peer_urls": [service.dialer().url(&member.peer_address)],
        "client_urls": [service.dialer().url(&member.client_address)],
        "binary_version": &*service.reported_version,
    })
}

async fn members(State(service): State<SchedulerService>) -> Json<Value> {
    let members = service.members();
    let member = |it| member(&service, it);
    let leader = members.iter().find(|member| member.id == service.leader_id()).map(member);
    Json(json!({
        "header": { "cluster_id": service.scheduler().cluster_id().get() },
        "members": members.iter().map(member).collect::<Vec<_>>(),
        "leader": leader,
        "etcd_leader": leader,
    }))
}

async fn remove_member(State(service): State<SchedulerService>, Path(id): Path<u64>) -> HttpResult {
    service.etcd.groups().remove(service.scheduler(), id).await?;
    Ok(Json("The member is removed.".into()))
}

async fn remove_member_by_name(
    State(service): State<SchedulerService>,
    Path(name): Path<String>,
) -> HttpResult {
    let member = service.members().into_iter().find(|member| member.name == name);
    let member = member.ok_or_else(|| HttpError::not_found(format!("no member `{name}`")))?;
    remove_member(State(service), Path(member.id.get())).await
}

async fn leader(State(service): State<SchedulerService>) -> Json<Value> {
    let members = service.members();
    let member = |it| member(&service, it);
    Json(members.iter().find(|member| member.id == service.leader_id()).map(member).into())
}

async fn cluster(State(service): State<SchedulerService>) -> Json<Value> {
    let scheduler = service.scheduler();
    Json(json!({ "id": scheduler.cluster_id().get(), "max_peer_count": scheduler.replicas() }))
}

async fn cluster_status(State(service): State<SchedulerService>) -> Json<Value> {
    let scheduler = service.scheduler();
    Json(json!({
        "raft_bootstrap_time": date_to_text(scheduler.created_ms() / 1_000),
        "is_initialized": scheduler.is_bootstrapped(),
        "replication_status": "",
    }))
}

/// Version and start time; clients enable features by the version.
async fn status(State(service): State<SchedulerService>) -> Json<Value> {
    Json(json!({
        "version": &*service.reported_version,
        "build_ts": "",
        "git_hash": "",
        "start_timestamp": service.scheduler().started_ms() / 1_000,
    }))
}

/// Resolved timestamp of the cluster; with `?scope=1,2` of these stores, together and each. Zero
/// means unknown, the maximum means that no lock holds it back.
async fn min_resolved_ts(State(service): State<SchedulerService>, uri: Uri) -> HttpResult {
    let scheduler = service.scheduler();
    let all = || scheduler.stores().iter().map(|view| view.store.id.get()).collect();
    let query = query::UrlQuery::of(&uri)?;
    let scope = query.text("scope");
    let stores: Vec<u64> = match scope {
        "" | "cluster" => all(),
        ids => {
            let ids = ids.split(',').map(str::parse::<u64>).collect::<Result<Vec<_>, _>>();
            ids.map_err(|_| query::invalid("scope", "is not a list of store ids"))?
        }
    };
    let timestamps: BTreeMap<_, _> =
        stores.into_iter().map(|id| (id.to_string(), scheduler.resolved_ts(id).0)).collect();
    let least = timestamps.values().min().copied().unwrap_or_default();
    Ok(Json(resolved(least, (!scope.is_empty()).then_some(timestamps))))
}

async fn min_resolved_ts_of(
    State(service): State<SchedulerService>,
    Path(store): Path<u64>,
) -> Json<Value> {
    Json(resolved(service.scheduler().resolved_ts(store).0, None))
}

fn resolved(least: u64, stores: Option<BTreeMap<String, u64>>) -> Value {
    json!({
        "is_real_time": true,
        "min_resolved_ts": least,
        "persist_interval": duration_to_text(RESOLVED_TS_INTERVAL),
        "stores_min_resolved_ts": stores,
    })
}

async fn cluster_version(State(service): State<SchedulerService>) -> Json<Value> {
    Json(json!(&*service.reported_version))
}

async fn version(State(service): State<SchedulerService>) -> Json<Value> {
    Json(json!({ "version": &*service.reported_version, "kiva": env!("CARGO_PKG_VERSION") }))
}
