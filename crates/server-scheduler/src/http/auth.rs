//! Users and roles: administrators change them here, and stores fetch them.

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use kiva_auth::{AuthChange, POLICY_PATH};
use kiva_net::{Identity, IdentityKind};
use kiva_server_rpc::access::{Caller, audit};
use serde_json::json;

use super::HttpError;
use super::handler::boxed;
use super::json_body::JsonBody;
use super::query::UrlQuery;
use crate::service::scheduler::SchedulerService;

pub(super) fn routes() -> Router<SchedulerService> {
    Router::new().route(POLICY_PATH, get(boxed(policy)).post(boxed(change)))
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
    let version = changed?;
    let behind = service.await_policy(version).await;
    Ok(Json(json!({ "version": version, "stores_behind": behind })).into_response())
}
