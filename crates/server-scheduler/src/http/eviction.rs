//! PD's `evict-leader-scheduler`. An evicted store is one with a leader weight of zero, and the
//! scheduler exists while there is such a store.

use axum::extract::{Path, State};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use kiva_base::StoreId;
use kiva_scheduler::config::Task;
use kiva_scheduler::store::DEFAULT_WEIGHT;
use kiva_scheduler::{Scheduler, StoreState};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::handler::boxed;
use super::json_body::JsonBody;
use super::stores::update_settings;
use super::{HttpError, HttpResult};
use crate::service::scheduler::SchedulerService;

/// Name of the scheduler.
pub(super) const NAME: &str = "evict-leader-scheduler";

pub(super) fn routes() -> Router<SchedulerService> {
    let path = |rest| format!("/scheduler-config/{NAME}/{rest}");
    Router::new()
        .route(&path("list"), get(boxed(list)))
        .route(&path("config"), post(boxed(add)))
        .route(&path("delete/{id}"), delete(boxed(remove)))
}

/// Returns the stores that may not lead.
pub(super) fn evicted(scheduler: &Scheduler) -> Vec<StoreId> {
    let mut stores = scheduler.stores();
    stores.retain(|it| it.settings.leader_weight == 0 && it.store.state != StoreState::Tombstone);
    stores.iter().map(|view| view.store.id).collect()
}

async fn list(State(service): State<SchedulerService>) -> HttpResult {
    let all_keys = |id: &StoreId| (id.to_string(), json!([{ "start-key": "", "end-key": "" }]));
    let stores: Map<_, _> = evicted(service.scheduler()).iter().map(all_keys).collect();
    if stores.is_empty() {
        return Err(HttpError::not_found("no store is evicted"));
    }
    Ok(Json(json!({ "store-id-ranges": stores })))
}

/// Body of a request to evict a store.
#[derive(Deserialize)]
pub(super) struct EvictionRequest {
    store_id: Option<u64>,
    #[serde(default)]
    ranges: Vec<Value>,
}

pub(super) async fn add(
    State(service): State<SchedulerService>,
    JsonBody(EvictionRequest { store_id, ranges }): JsonBody<EvictionRequest>,
) -> HttpResult {
    let Some(id) = store_id.filter(|_| ranges.is_empty()) else {
        return Err(HttpError::bad_request("an eviction needs a `store_id`, and has no `ranges`"));
    };
    let scheduler = service.scheduler();
    if ![0, DEFAULT_WEIGHT].contains(&scheduler.store(id)?.settings.leader_weight) {
        return Err(HttpError::bad_request(format!(
            "an eviction would replace the leader weight of store {id}: use `kiva ctl store drain`"
        )));
    }
    if !scheduler.config().is_enabled(Task::Leaders) {
        return Err(HttpError::bad_request(
            "no leader moves while balance-leader-scheduler is paused or removed: resume it",
        ));
    }
    update_settings(&service, id, |settings| settings.leader_weight = 0).await
}

pub(super) async fn remove(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
) -> HttpResult {
    if service.scheduler().store(id)?.settings.leader_weight != 0 {
        return Err(HttpError::not_found(format!("store {id} is not evicted")));
    }
    update_settings(&service, id, |settings| settings.leader_weight = DEFAULT_WEIGHT).await
}
