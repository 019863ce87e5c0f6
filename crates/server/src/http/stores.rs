//! Stores and their settings.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use kiva_scheduler::cluster::StoreHealth;
use kiva_scheduler::store::DEFAULT_WEIGHT;
use kiva_scheduler::{Scheduler, StoreSettings, StoreState, StoreView};
use serde::Deserialize;
use serde_json::{Value, json};

use super::json_body::JsonBody;
use super::time::{date_to_text, duration_to_text};
use super::{HttpResult, MIB};
use crate::service::scheduler::SchedulerService;

pub(super) fn routes() -> Router<SchedulerService> {
    Router::new()
        .route("/stores", get(all))
        .route("/store/{id}", get(one).delete(remove))
        .route("/store/{id}/label", post(label))
        .route("/store/{id}/weight", post(weight))
        .route("/store/{id}/limit", post(limit))
}

async fn all(State(service): State<SchedulerService>) -> Json<Value> {
    let scheduler = service.scheduler();
    let stores: Vec<_> = scheduler.stores().iter().map(|view| store(view, scheduler)).collect();
    Json(json!({ "count": stores.len(), "stores": stores }))
}

async fn one(State(service): State<SchedulerService>, Path(id): Path<u64>) -> HttpResult {
    let scheduler = service.scheduler();
    Ok(Json(store(&scheduler.store(id)?, scheduler)))
}

async fn remove(State(service): State<SchedulerService>, Path(id): Path<u64>) -> HttpResult {
    service.scheduler().remove_store(id, false).await?;
    Ok(Json("The store is set as Offline.".into()))
}

async fn label(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
    JsonBody(labels): JsonBody<BTreeMap<String, String>>,
) -> HttpResult {
    update_settings(&service, id, |settings| {
        settings.labels.retain(|(name, _)| !labels.contains_key(name));
        settings.labels.extend(labels);
    })
    .await
}

/// Weights relative to other stores; the default is 1.
#[derive(Deserialize)]
struct Weights {
    leader: Option<f64>,
    region: Option<f64>,
}

async fn weight(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
    JsonBody(Weights { leader, region }): JsonBody<Weights>,
) -> HttpResult {
    // Values that are too large, or not a number, are refused later.
    let percent = |weight: f64| (weight * f64::from(DEFAULT_WEIGHT)).round() as u32;
    update_settings(&service, id, |settings| {
        settings.leader_weight = leader.map_or(settings.leader_weight, percent);
        settings.data_weight = region.map_or(settings.data_weight, percent);
    })
    .await
}

/// Maximum number of peers that may move to a store at a time.
#[derive(Deserialize)]
struct StoreLimit {
    rate: usize,
}

async fn limit(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
    JsonBody(StoreLimit { rate }): JsonBody<StoreLimit>,
) -> HttpResult {
    update_settings(&service, id, |settings| {
        settings.arriving_max = rate.try_into().unwrap_or(u32::MAX)
    })
    .await
}

async fn update_settings(
    service: &SchedulerService,
    id: u64,
    change: impl FnOnce(&mut StoreSettings),
) -> HttpResult {
    let mut settings = service.scheduler().store(id)?.settings;
    change(&mut settings);
    service.scheduler().put_store_settings(id, settings).await?;
    Ok(Json("The store is updated.".into()))
}

fn store(view: &StoreView, scheduler: &Scheduler) -> Value {
    let store = &view.store;
    let state = match (store.state, scheduler.store_health(view)) {
        (StoreState::Up, StoreHealth::Disconnected) => "Disconnected",
        (StoreState::Up, StoreHealth::Down) => "Down",
        (state, _) => state.name(),
    };
    let labels: Vec<_> =
        view.labels().iter().map(|(key, value)| json!({ "key": key, "value": value })).collect();
    let part = |percent: u32| f64::from(percent) / f64::from(DEFAULT_WEIGHT);
    let (regions, settings) = (scheduler.store_regions(store.id), &view.settings);
    let size = regions.size_bytes.div_ceil(MIB);
    let leader_size = regions.leader_size_bytes.div_ceil(MIB);
    // Score that balancing compares: with twice the weight, a store may have twice as much.
    let score = |count: u64, weight: u32| match weight {
        0 => 0.0,
        weight => count as f64 / part(weight),
    };
    let start_s = u64::try_from(store.start_timestamp).unwrap_or_default();
    let heard_s = view.last_heartbeat_ms / 1_000;
    let uptime = Duration::from_secs(heard_s.saturating_sub(start_s));
    json!({
        "store": {
            "id": store.id.get(),
            "address": store.address,
            "peer_address": store.peer_address,
            "status_address": store.status_address,
            "labels": labels,
            "version": store.version,
            "start_timestamp": store.start_timestamp,
            "last_heartbeat": view.last_heartbeat_ms.saturating_mul(1_000_000),
            "state": match store.state {
                StoreState::Up => 0,
                StoreState::Offline | StoreState::Replaced => 1,
                StoreState::Tombstone => 2,
            },
            "state_name": state,
        },
        "status": {
            "capacity": view.stats.capacity.to_string(),
            "available": view.stats.available.to_string(),
            "used_size": view.stats.used.to_string(),
            "leader_count": regions.leaders,
            "leader_weight": part(settings.leader_weight),
            "leader_score": score(regions.leaders as u64, settings.leader_weight),
            "leader_size": leader_size,
            "region_count": view.stats.region_count,
            "region_weight": part(settings.data_weight),
            "region_score": score(size, settings.data_weight),
            "region_size": size,
            "start_ts": date_to_text(start_s),
            "last_heartbeat_ts": date_to_text(heard_s),
            "uptime": duration_to_text(uptime),
            "is_busy": view.stats.is_busy,
        },
    })
}
