//! Users and roles: administrators change them here, and nodes fetch them.

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use kiva_api::placement::ClusterNode;
use kiva_auth::{AuthChange, POLICY_PATH};
use kiva_base::StoreId;
use kiva_net::{Identity, IdentityKind};
use kiva_scheduler::Error;
use kiva_scheduler::limits::POLICY_WAIT_MAX;
use kiva_server_rpc::access::Caller;
use serde_json::json;

use super::HttpError;
use super::handler::boxed;
use super::json_body::JsonBody;
use super::query::UrlQuery;
use crate::service::scheduler::SchedulerService;

pub(super) fn routes() -> Router<SchedulerService> {
    Router::new().route(POLICY_PATH, get(boxed(policy)).post(boxed(change)))
}

/// Returns the policy; to a user who is no administrator only its own part. A node names itself and
/// the version that it enforces, and gets 304 if that is the current one.
async fn policy(
    State(service): State<SchedulerService>,
    sender: Option<Extension<Identity>>,
    caller: Option<Extension<Caller>>,
    uri: Uri,
) -> Result<Response, HttpError> {
    let query = UrlQuery::of(&uri)?;
    let number = |name| query.text(name).parse::<u64>().ok();
    if number("cluster").is_some_and(|id| id != service.scheduler().cluster_id().get()) {
        return Err(HttpError::bad_request("this is the scheduler of another cluster"));
    }
    let id = |kind| number(kind).and_then(StoreId::new);
    let node = id("store").map(ClusterNode::Store).or(id("member").map(ClusterNode::Member));
    let node = node.filter(|_| sender.is_none_or(|it| it.kind == IdentityKind::Node));
    let policy = service.scheduler().policy_for(node.zip(number("version"))).await;
    let Some(policy) = policy.map_err(Error::from)? else {
        return Ok(StatusCode::NOT_MODIFIED.into_response());
    };
    Ok(match caller.as_ref().and_then(|caller| caller.restricted_name()) {
        Some(user) => Json(policy.part_of(user)).into_response(),
        None => Json(&*policy).into_response(),
    })
}

/// Saves a change, and waits until the nodes enforce it. Names those that do not yet.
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
    let name = sender.as_ref().map(|sender| &*sender.name);
    let scheduler = service.scheduler();
    let disables = change == AuthChange::Disable;
    let version = scheduler.change_auth(change, name).await?;
    // Users that are not enforced can take their time, and without TLS none are.
    let has_effect = sender.is_some() && (disables || scheduler.auth_policy().is_enabled);
    let behind = if has_effect {
        scheduler.await_policy(version, POLICY_WAIT_MAX).await
    } else {
        Vec::new()
    };
    let ids =
        |kind| Vec::from_iter(behind.iter().filter(|it| it.kind() == kind).map(|it| it.id().get()));
    let answer = json!({
        "version": version,
        "stores_behind": ids("store"),
        "members_behind": ids("member"),
    });
    Ok(Json(answer).into_response())
}
