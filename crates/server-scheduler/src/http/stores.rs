//! Stores and their settings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::Uri;
use axum::routing::{get, post};
use axum::{Json, Router};
use kiva_scheduler::cluster::StoreHealth;
use kiva_scheduler::store::{DEFAULT_WEIGHT, LEADS_ALL};
use kiva_scheduler::{RequestError, Scheduler, StoreSettings, StoreState, StoreView};
use serde::Deserialize;
use serde_json::{Value, json};

use super::handler::boxed;
use super::json_body::JsonBody;
use super::query::{UrlQuery, invalid};
use super::time::{date_to_text, duration_to_text};
use super::{HttpError, HttpResult, MIB, unsupported};
use crate::service::scheduler::SchedulerService;

const NO_RATE_LIMIT: &str = "Kiva has no limit of operators per minute: `kiva ctl store limit` and \
                             the setting `arriving-max` limit the peers that arrive at a time";

/// PD's number of the state of a removed store.
const TOMBSTONE: u8 = 2;

/// Names of the states that PD shows.
const STATE_NAMES: [&str; 5] = ["Up", "Disconnected", "Down", "Offline", "Tombstone"];

pub(super) fn routes() -> Router<SchedulerService> {
    let tombstones = "tombstones stay, to keep their stores out; lists show them only on request";
    Router::new()
        .route("/stores", get(boxed(all)))
        .route("/stores/check", get(boxed(by_state_name)))
        .route("/stores/limit", unsupported(NO_RATE_LIMIT))
        .route("/stores/remove-tombstone", unsupported(tombstones))
        .route("/store/{id}", get(boxed(one)).delete(boxed(remove)))
        .route("/store/{id}/state", post(boxed(set_state)))
        .route("/store/{id}/label", post(boxed(set_labels)).delete(boxed(remove_label)))
        .route("/store/{id}/weight", post(boxed(weight)))
        .route("/store/{id}/limit", post(boxed(limit)))
        .route("/labels", get(boxed(labels)))
}

/// Lists the stores in the states of `?state=N`, by default all but tombstones.
async fn all(State(service): State<SchedulerService>, uri: Uri) -> HttpResult {
    let query = UrlQuery::of(&uri)?;
    let parse = |text: &str| text.parse().ok().filter(|number| *number <= TOMBSTONE);
    let states: Option<Vec<u8>> = query.all("state").iter().map(|it| parse(it)).collect();
    let states = states.ok_or(invalid("state", "is not 0 (up), 1 (offline) or 2 (tombstone)"))?;
    Ok(list(&service, |view| {
        let state = state_number(view.store.state);
        states.contains(&state) || states.is_empty() && state != TOMBSTONE
    }))
}

/// Lists the stores in the states of `?state=NAME`, by default all.
async fn by_state_name(State(service): State<SchedulerService>, uri: Uri) -> HttpResult {
    let query = UrlQuery::of(&uri)?;
    let parse = |text: &str| STATE_NAMES.into_iter().find(|it| it.eq_ignore_ascii_case(text));
    let names: Option<Vec<_>> = query.all("state").iter().map(|it| parse(it)).collect();
    let names =
        names.ok_or(invalid("state", "is not Up, Disconnected, Down, Offline or Tombstone"))?;
    Ok(list(&service, |view| {
        names.is_empty() || names.contains(&state_name(view, service.scheduler()))
    }))
}

fn list(service: &SchedulerService, is_wanted: impl Fn(&StoreView) -> bool) -> Json<Value> {
    let views = service.scheduler().stores().into_iter().filter(is_wanted);
    let stores = Vec::from_iter(views.map(|view| store(&view, service)));
    Json(json!({ "count": stores.len(), "stores": stores }))
}

async fn one(State(service): State<SchedulerService>, Path(id): Path<u64>) -> HttpResult {
    Ok(Json(store(&service.scheduler().store(id)?, &service)))
}

async fn remove(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
    uri: Uri,
) -> HttpResult {
    // It would declare the store destroyed, and forbid its return.
    UrlQuery::of(&uri)?.refuse("force")?;
    service.scheduler().remove_store(id, false).await?;
    Ok(Json("The store is set as Offline.".into()))
}

/// Starts the removal of a store with `?state=Offline`, and cancels it with `?state=Up`.
async fn set_state(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
    uri: Uri,
) -> HttpResult {
    let is_cancelled = match UrlQuery::of(&uri)?.text("state").to_ascii_lowercase().as_str() {
        "up" => true,
        "offline" => false,
        _ => return Err(invalid("state", "is not Up or Offline").into()),
    };
    service.scheduler().remove_store(id, is_cancelled).await?;
    Ok(Json("The store is updated.".into()))
}

/// Lists the distinct labels of all stores.
async fn labels(State(service): State<SchedulerService>) -> Json<Value> {
    let all = BTreeSet::from_iter(service.scheduler().stores().iter().flat_map(StoreView::labels));
    Json(all.iter().map(label_to_json).collect())
}

fn label_to_json((key, value): &(String, String)) -> Value {
    json!({ "key": key, "value": value })
}

/// Merges labels into those of a store, or with `?force` replaces them. An empty value removes a
/// label.
async fn set_labels(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
    uri: Uri,
    JsonBody(changes): JsonBody<BTreeMap<String, String>>,
) -> HttpResult {
    let view = service.scheduler().store(id)?;
    let mut labels = view.labels();
    if UrlQuery::of(&uri)?.get("force").is_some() {
        labels.clear();
    }
    for (name, value) in changes {
        match labels.iter_mut().find(|(other, _)| other.eq_ignore_ascii_case(&name)) {
            Some((_, old)) => *old = value,
            None => labels.push((name, value)),
        }
    }
    labels.retain(|(_, value)| !value.is_empty());
    replace_labels(&service, &view, labels).await
}

async fn remove_label(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
    JsonBody(name): JsonBody<String>,
) -> HttpResult {
    let view = service.scheduler().store(id)?;
    let mut labels = view.labels();
    let position = labels.iter().position(|(other, _)| *other == name);
    let missing = || HttpError::not_found(format!("store {id} has no label `{name}`"));
    labels.remove(position.ok_or_else(missing)?);
    replace_labels(&service, &view, labels).await
}

/// Gives a store exactly these labels. Those of its own configuration can be overridden, but not
/// removed.
async fn replace_labels(
    service: &SchedulerService,
    view: &StoreView,
    mut labels: Vec<(String, String)>,
) -> HttpResult {
    let own = &view.store.labels;
    if let Some((name, _)) = own.iter().find(|(name, _)| labels.iter().all(|it| it.0 != *name)) {
        return Err(HttpError::bad_request(format!(
            "the label `{name}` is in the store's own --labels: remove it there, and restart"
        )));
    }
    labels.retain(|label| !own.contains(label));
    update_settings(service, view.store.id.get(), |settings| settings.labels = labels).await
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
    let leader = leader.map(percent).transpose()?;
    let data = region.map(percent).transpose()?;
    update_settings(&service, id, |settings| {
        settings.leader_weight = leader.unwrap_or(settings.leader_weight);
        settings.data_weight = data.unwrap_or(settings.data_weight);
    })
    .await
}

/// Converts a weight. The scheduler refuses a large one, unless it happens to be [`LEADS_ALL`].
fn percent(weight: f64) -> Result<u32, RequestError> {
    let percent = (weight * f64::from(DEFAULT_WEIGHT)).round();
    if weight == 0.0 || (1.0..f64::from(LEADS_ALL)).contains(&percent) {
        Ok(percent as u32)
    } else {
        Err(invalid("weight", "is negative, below 0.01, or too large"))
    }
}

/// Body of PD's store limit.
#[derive(Deserialize)]
struct StoreLimit {
    rate: f64,
    r#type: Option<String>,
    labels: Option<Value>,
}

/// Limits the peers that move to a store at a time. PD limits their rate instead, so the answer
/// says what was set, and a request that only makes sense for a rate is refused.
async fn limit(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
    uri: Uri,
    JsonBody(StoreLimit { rate, r#type, labels }): JsonBody<StoreLimit>,
) -> HttpResult {
    let is_temporary = UrlQuery::of(&uri)?.get("ttlSecond").is_some();
    let is_for_arrivals = r#type.is_none_or(|it| it == "add-peer");
    if is_temporary || !is_for_arrivals || labels.is_some() || rate < 0.0 || rate.fract() != 0.0 {
        return Err(HttpError::bad_request(NO_RATE_LIMIT));
    }
    let peers = rate as u32;
    let Json(_) = update_settings(&service, id, |settings| settings.arriving_max = peers).await?;
    Ok(Json(format!("The limit of peers that arrive at a time is {peers}; it is no rate.").into()))
}

pub(super) async fn update_settings(
    service: &SchedulerService,
    id: u64,
    change: impl FnOnce(&mut StoreSettings),
) -> HttpResult {
    let mut settings = service.scheduler().store(id)?.settings;
    change(&mut settings);
    service.scheduler().put_store_settings(id, settings).await?;
    Ok(Json("The store is updated.".into()))
}

fn state_number(state: StoreState) -> u8 {
    match state {
        StoreState::Up => 0,
        StoreState::Offline | StoreState::Replaced => 1,
        StoreState::Tombstone => TOMBSTONE,
    }
}

fn state_name(view: &StoreView, scheduler: &Scheduler) -> &'static str {
    match (view.store.state, scheduler.store_health(view)) {
        (StoreState::Up, StoreHealth::Disconnected) => "Disconnected",
        (StoreState::Up, StoreHealth::Down) => "Down",
        (state, _) => state.name(),
    }
}

fn store(view: &StoreView, service: &SchedulerService) -> Value {
    let store = &view.store;
    let scheduler = service.scheduler();
    let labels = Vec::from_iter(view.labels().iter().map(label_to_json));
    let part = |percent: u32| f64::from(percent) / f64::from(DEFAULT_WEIGHT);
    let regions = scheduler.store_regions(store.id);
    let settings = &view.settings;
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
            "version": &*service.reported_version,
            "start_timestamp": store.start_timestamp,
            "last_heartbeat": view.last_heartbeat_ms.saturating_mul(1_000_000),
            "state": state_number(store.state),
            "state_name": state_name(view, scheduler),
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
