//! Keyspaces: list, look up, create.

use axum::extract::{Path, State};
use axum::http::Uri;
use axum::routing::get;
use axum::{Json, Router};
use kiva_scheduler::{Keyspace, RequestError};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::HttpResult;
use super::handler::boxed;
use super::json_body::JsonBody;
use super::query::{UrlQuery, invalid};
use crate::service::scheduler::SchedulerService;

pub(super) fn routes() -> Router<SchedulerService> {
    Router::new()
        .route("/keyspaces", get(boxed(all)).post(boxed(create)))
        .route("/keyspaces/{name}", get(boxed(one)))
        .route("/keyspaces/id/{id}", get(boxed(by_id)))
}

/// Lists at most `limit` keyspaces, from the id in `page_token` on.
async fn all(State(service): State<SchedulerService>, uri: Uri) -> HttpResult {
    let query = UrlQuery::of(&uri)?;
    // pd-ctl sends an empty value for an option that is not set.
    let number = |name| if query.text(name).is_empty() { Ok(None) } else { query.number(name) };
    let first = number("page_token")?.unwrap_or(0);
    let limit = number("limit")?.filter(|limit| *limit > 0).map_or(usize::MAX, |it| it as usize);
    let all = service.scheduler().keyspaces();
    let mut rest = all.iter().filter(|keyspace| u64::from(keyspace.id) >= first);
    let page = Vec::from_iter(rest.by_ref().take(limit).map(keyspace));
    let next = rest.next().map(|keyspace| keyspace.id.to_string()).unwrap_or_default();
    Ok(Json(json!({ "keyspaces": page, "next_page_token": next })))
}

async fn one(State(service): State<SchedulerService>, Path(name): Path<String>) -> HttpResult {
    Ok(Json(keyspace(&service.scheduler().keyspace(&name)?)))
}

async fn by_id(State(service): State<SchedulerService>, Path(id): Path<u32>) -> HttpResult {
    let all = service.scheduler().keyspaces();
    let found = all.iter().find(|keyspace| keyspace.id == id);
    let found = found.ok_or_else(|| RequestError::KeyspaceNotFound(id.to_string()))?;
    Ok(Json(keyspace(found)))
}

/// Request body for a new keyspace.
#[derive(Deserialize)]
struct NewKeyspace {
    name: String,
    config: Option<Map<String, Value>>,
}

async fn create(
    State(service): State<SchedulerService>,
    JsonBody(NewKeyspace { name, config }): JsonBody<NewKeyspace>,
) -> HttpResult {
    if config.is_some_and(|config| !config.is_empty()) {
        return Err(invalid("config", "is not supported: leave it out").into());
    }
    Ok(Json(keyspace(&service.scheduler().create_keyspace(&name).await?)))
}

fn keyspace(keyspace: &Keyspace) -> Value {
    json!({
        "id": keyspace.id,
        "name": keyspace.name,
        "state": format!("{:?}", keyspace.state).to_uppercase(),
        "created_at": keyspace.created_s,
        "state_changed_at": keyspace.changed_s,
    })
}
