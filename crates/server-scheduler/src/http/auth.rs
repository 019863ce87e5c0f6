//! Users and roles: administrators change them here, and stores fetch them.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use kiva_auth::{AuthChange, POLICY_PATH};
use kiva_base::StoreId;
use kiva_net::{Identity, IdentityKind};
use kiva_scheduler::StoreState;
use kiva_scheduler::cluster::StoreHealth;
use kiva_server_rpc::access::{Caller, audit};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::HttpError;
use super::json_body::JsonBody;
use super::query::UrlQuery;
use crate::limits::{MEMBER_POLICY_INTERVAL, POLICY_WAIT_MAX};
use crate::service::scheduler::SchedulerService;

pub(super) fn routes() -> Router<SchedulerService> {
    Router::new().route(POLICY_PATH, get(policy).post(change))
}

/// Returns the policy; to a user who is no administrator only its own part. A store names itself
/// and the version that it enforces, and gets 304 if that is the latest.
async fn policy(
    State(service): State<SchedulerService>,
    sender: Option<Extension<Identity>>,
    caller: Option<Extension<Caller>>,
    uri: Uri,
) -> Result<Response, HttpError> {
    let policy = service.scheduler().auth_policy();
    let query = UrlQuery::of(&uri)?;
    let number = |name| query.text(name).parse::<u64>().ok();
    if sender.is_none_or(|it| it.kind == IdentityKind::Node)
        && let Some((store, version)) = number("store").zip(number("version"))
    {
        let store = service.scheduler().store(store)?.store.id;
        service.policy_versions.send_if_modified(|all| all.insert(store, version) != Some(version));
        if version >= policy.version {
            return Ok(StatusCode::NOT_MODIFIED.into_response());
        }
    }
    Ok(match caller.as_ref().and_then(|caller| caller.restricted_name()) {
        Some(user) => Json(policy.part_of(user)).into_response(),
        None => Json(&*policy).into_response(),
    })
}

/// Saves a change, and waits until the stores enforce it. Names those that do not yet.
async fn change(
    State(service): State<SchedulerService>,
    sender: Option<Extension<Identity>>,
    JsonBody(change): JsonBody<AuthChange>,
) -> Result<Response, HttpError> {
    let sender = sender.map(|Extension(sender)| sender);
    if change == AuthChange::Enable && sender.is_none() {
        let error = "users are the names in certificates: set up TLS first, and connect with one";
        return Ok((StatusCode::BAD_REQUEST, Json(json!({ "error": error }))).into_response());
    }
    let changed = service.scheduler().change_auth(change.clone()).await;
    audit::policy_change(sender.as_ref(), &change, &changed);
    Ok(confirmed(&service, changed?).await.into_response())
}

async fn confirmed(service: &SchedulerService, version: u64) -> Json<serde_json::Value> {
    let scheduler = service.scheduler();
    let mut versions = service.policy_versions.subscribe();
    let stores = scheduler.stores().into_iter();
    let stores = stores.filter(|it| matches!(it.store.state, StoreState::Up | StoreState::Offline));
    let stores = Vec::from_iter(stores);
    let is_behind = |all: &BTreeMap<StoreId, u64>, id| all.get(&id).is_none_or(|it| *it < version);
    // A policy that is not enforced can take its time.
    if !scheduler.auth_policy().is_enabled && versions.borrow().is_empty() {
        return Json(json!({ "version": version, "stores_behind": [] }));
    }
    // The members find the record by themselves.
    sleep(2 * MEMBER_POLICY_INTERVAL).await;
    let connected = stores.iter().filter(|it| scheduler.store_health(it) == StoreHealth::Up);
    let connected = Vec::from_iter(connected.map(|it| it.store.id));
    let all_have_it = versions.wait_for(|all| !connected.iter().any(|id| is_behind(all, *id)));
    let _ = timeout(POLICY_WAIT_MAX, async { all_have_it.await.map(drop) }).await;
    let behind =
        stores.iter().map(|it| it.store.id).filter(|id| is_behind(&versions.borrow(), *id));
    Json(json!({ "version": version, "stores_behind": Vec::from_iter(behind.map(StoreId::get)) }))
}
