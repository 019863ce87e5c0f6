//! Operators, schedulers and settings.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::Uri;
use axum::routing::{get, post};
use axum::{Json, Router};
use kiva_scheduler::config::Task;
use kiva_scheduler::coordinator::OperatorView;
use kiva_scheduler::operator::{ManualOperator, ManualOperatorKind, OperatorStatus};
use kiva_scheduler::{RequestError, ScheduleConfig, Scheduler};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::handler::boxed;
use super::json_body::JsonBody;
use super::query::UrlQuery;
use super::time::{duration, duration_to_text};
use super::{HttpError, HttpResult, eviction};
use crate::service::scheduler::SchedulerService;

pub(super) fn routes() -> Router<SchedulerService> {
    Router::new()
        .route(
            "/operators",
            get(boxed(operators)).post(boxed(add_operator)).delete(boxed(cancel_operators)),
        )
        .route("/operators/{region}", get(boxed(operator)).delete(boxed(cancel_operator)))
        .route("/schedulers", get(boxed(schedulers)).post(boxed(add_scheduler)))
        .route("/schedulers/{name}", post(boxed(pause)).delete(boxed(remove_scheduler)))
        .route("/checker/{name}", get(boxed(checker)).post(boxed(pause_checker)))
        .route("/config", get(boxed(config)).post(boxed(set_config)))
        .route("/config/schedule", get(boxed(schedule_config)).post(boxed(set_config)))
        .route("/config/replicate", get(boxed(replication_config)).post(boxed(set_config)))
}

fn operator_to_json(view: &OperatorView) -> Value {
    let OperatorView { operator, status } = view;
    json!({
        "desc": operator.description,
        "region_id": operator.region.get(),
        "status": format!("{status:?}").to_uppercase(),
        "steps": operator.steps().iter().map(ToString::to_string).collect::<Vec<_>>(),
        "current_step": operator.done(),
    })
}

fn running_operators(scheduler: &Scheduler) -> Vec<OperatorView> {
    let mut all = scheduler.operators();
    all.retain(|view| view.status == OperatorStatus::Running);
    all
}

async fn operators(State(service): State<SchedulerService>, uri: Uri) -> HttpResult {
    UrlQuery::of(&uri)?.refuse("kind")?;
    Ok(Json(service.blocking(running_operators).await.iter().map(operator_to_json).collect()))
}

async fn cancel_operators(State(service): State<SchedulerService>) -> Json<Value> {
    let cancel = |scheduler: &Scheduler| {
        for view in running_operators(scheduler) {
            // It may have finished meanwhile.
            let _ = scheduler.cancel_operator(view.operator.region.get());
        }
    };
    service.blocking(cancel).await;
    Json("All pending operators are canceled.".into())
}

async fn operator(State(service): State<SchedulerService>, Path(region): Path<u64>) -> Json<Value> {
    let found = service.blocking(move |it| it.operator_of(region)).await;
    Json(found.as_ref().map(operator_to_json).into())
}

async fn cancel_operator(
    State(service): State<SchedulerService>,
    Path(region): Path<u64>,
) -> HttpResult {
    service.blocking(move |it| it.cancel_operator(region)).await?;
    Ok(Json("The pending operator is canceled.".into()))
}

/// Operator created by an administrator, with the field names of PD.
#[derive(Deserialize)]
struct OperatorRequest {
    name: String,
    region_id: Option<u64>,
    source_region_id: Option<u64>,
    target_region_id: Option<u64>,
    store_id: Option<u64>,
    to_store_id: Option<u64>,
}

async fn add_operator(
    State(service): State<SchedulerService>,
    JsonBody(request): JsonBody<OperatorRequest>,
) -> HttpResult {
    let kind = match request.name.as_str() {
        "transfer-leader" => ManualOperatorKind::TransferLeader,
        "add-peer" => ManualOperatorKind::AddPeer,
        "remove-peer" => ManualOperatorKind::RemovePeer,
        "merge-region" => {
            ManualOperatorKind::MergeInto(request.target_region_id.unwrap_or_default())
        }
        other => {
            let known = "transfer-leader, add-peer, remove-peer and merge-region";
            return Err(HttpError::bad_request(format!(
                "no operator `{other}`: there are {known}"
            )));
        }
    };
    let region = request.region_id.or(request.source_region_id).unwrap_or_default();
    let store = request.store_id.or(request.to_store_id).unwrap_or_default();
    let wanted = ManualOperator { kind, region, store };
    let (_, instruction) = service.blocking(move |it| it.add_operator(wanted)).await?;
    if let Some(instruction) = instruction {
        service.send_instruction(instruction);
    }
    Ok(Json("The operator is created.".into()))
}

/// PD's names of the scheduler's tasks.
const SCHEDULERS: [(&str, Task); 3] = [
    ("balance-leader-scheduler", Task::Leaders),
    ("balance-region-scheduler", Task::Data),
    ("balance-hot-region-scheduler", Task::Load),
];

/// Lists all schedulers, paused ones included. `?status=paused` lists those paused for a limited
/// time, `?status=disabled` those paused until they are resumed.
async fn schedulers(State(service): State<SchedulerService>, uri: Uri) -> HttpResult {
    let scheduler = service.scheduler();
    let now = scheduler.config();
    let saved = scheduler.saved_config();
    let query = UrlQuery::of(&uri)?;
    query.refuse("timestamp")?;
    let is_wanted = |task: Task| match query.text("status") {
        "paused" => !now.is_enabled(task) && saved.is_enabled(task),
        "disabled" => !saved.is_enabled(task),
        _ => saved.is_enabled(task),
    };
    let found = SCHEDULERS.iter().filter(|(_, task)| is_wanted(*task));
    let mut names = Vec::from_iter(found.map(|(name, _)| *name));
    let is_evicting = !eviction::evicted(scheduler).is_empty();
    if is_evicting && !matches!(query.text("status"), "paused" | "disabled") {
        names.push(eviction::NAME);
    }
    Ok(Json(names.into()))
}

fn scheduler_named(name: &str) -> Result<Task, HttpError> {
    let known = SCHEDULERS.iter().find(|(other, _)| *other == name);
    known.map(|(_, task)| *task).ok_or_else(|| {
        let names = SCHEDULERS.map(|(name, _)| name).join(", ");
        HttpError::not_found(format!(
            "no scheduler `{name}`: there are {names}, {}",
            eviction::NAME
        ))
    })
}

/// Body of a request to add a scheduler.
#[derive(Deserialize)]
struct NewScheduler {
    name: String,
    #[serde(flatten)]
    eviction: eviction::EvictionRequest,
}

/// Evicts a store, or resumes a task that was paused without a limit.
async fn add_scheduler(
    State(service): State<SchedulerService>,
    JsonBody(request): JsonBody<NewScheduler>,
) -> HttpResult {
    if request.name == eviction::NAME {
        return eviction::add(State(service), JsonBody(request.eviction)).await;
    }
    service.scheduler().pause_task(scheduler_named(&request.name)?.name(), false).await?;
    Ok(Json("The scheduler is created.".into()))
}

/// Ends the eviction of all stores, or with `-ID` of one, or pauses a task without a limit.
async fn remove_scheduler(
    State(service): State<SchedulerService>,
    Path(name): Path<String>,
) -> HttpResult {
    let suffix = name.strip_prefix(eviction::NAME);
    if let Some(id) = suffix.and_then(|it| it.strip_prefix('-')?.parse().ok()) {
        return eviction::remove(State(service), Path(id)).await;
    }
    if name == eviction::NAME {
        for id in eviction::evicted(service.scheduler()) {
            let Json(_) = eviction::remove(State(service.clone()), Path(id.get())).await?;
        }
    } else {
        service.scheduler().pause_task(scheduler_named(&name)?.name(), true).await?;
    }
    Ok(Json("The scheduler is removed.".into()))
}

/// Length of a pause in seconds. Zero ends such a pause, but not one without a limit.
#[derive(Deserialize)]
struct PauseRequest {
    delay: u64,
}

async fn pause(
    State(service): State<SchedulerService>,
    Path(name): Path<String>,
    JsonBody(PauseRequest { delay }): JsonBody<PauseRequest>,
) -> HttpResult {
    let known = SCHEDULERS.iter().filter(|(other, _)| *other == name || name == "all");
    let mut tasks: Vec<_> = known.map(|(_, task)| task.name()).collect();
    if tasks.is_empty() {
        tasks.push(&name);
    }
    for task in tasks {
        service.scheduler().pause_task_for(task, Duration::from_secs(delay))?;
    }
    Ok(Json("Pause or resume the scheduler successfully.".into()))
}

/// PD's names of the tasks that check single regions.
const CHECKERS: [(&str, Task); 3] =
    [("merge", Task::Merges), ("replica", Task::Replicas), ("rule", Task::Replicas)];

fn checker_named(name: &str) -> Result<Task, HttpError> {
    let known = CHECKERS.iter().find(|(other, _)| *other == name);
    let task = known.map(|(_, task)| *task);
    Ok(task.ok_or_else(|| RequestError::TaskNotFound { name: name.to_owned() })?)
}

async fn checker(State(service): State<SchedulerService>, Path(name): Path<String>) -> HttpResult {
    let task = checker_named(&name)?;
    Ok(Json(json!({ "paused": !service.scheduler().config().is_enabled(task) })))
}

async fn pause_checker(
    State(service): State<SchedulerService>,
    Path(name): Path<String>,
    JsonBody(PauseRequest { delay }): JsonBody<PauseRequest>,
) -> HttpResult {
    service.scheduler().pause_task_for(checker_named(&name)?.name(), Duration::from_secs(delay))?;
    Ok(Json("Pause or resume the checker successfully.".into()))
}

/// Settings under PD's names and in its units.
fn schedule(config: &ScheduleConfig) -> Value {
    json!({
        "max-store-down-time": duration_to_text(config.store_down),
        "max-pending-peer-count": config.arriving_max,
        "merge-schedule-limit": config.merges_max,
        "split-merge-interval": duration_to_text(config.merge_after),
    })
}

fn replication(service: &SchedulerService) -> Value {
    let scheduler = service.scheduler();
    json!({
        "max-replicas": scheduler.replicas(),
        "location-labels": scheduler.config().location_labels.join(","),
        "isolation-level": scheduler.config().isolation_level.unwrap_or_default(),
        "enable-placement-rules": "true",
    })
}

async fn config(State(service): State<SchedulerService>) -> Json<Value> {
    let config = service.scheduler().config();
    Json(json!({ "schedule": schedule(&config), "replication": replication(&service) }))
}

async fn schedule_config(State(service): State<SchedulerService>) -> Json<Value> {
    Json(schedule(&service.scheduler().config()))
}

async fn replication_config(State(service): State<SchedulerService>) -> Json<Value> {
    Json(replication(&service))
}

/// Changes all given settings or none. With `?ttlSecond=N` the change expires after N seconds; 0
/// reverts it at once.
async fn set_config(
    State(service): State<SchedulerService>,
    uri: Uri,
    JsonBody(changes): JsonBody<Map<String, Value>>,
) -> HttpResult {
    let changes = changes.iter().map(|(name, value)| setting(name, value));
    let changes = changes.collect::<Result<Vec<_>, _>>()?;
    match UrlQuery::of(&uri)?.number("ttlSecond")? {
        Some(seconds) => {
            service.scheduler().override_settings(&changes, Duration::from_secs(seconds))?
        }
        None => service.scheduler().set_settings(&changes).await?,
    }
    Ok(Json("The config is updated.".into()))
}

/// Translates a setting of PD into one of Kiva, with its value.
fn setting(name: &str, value: &Value) -> Result<(String, String), HttpError> {
    let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let ms = || {
        let wrong =
            || HttpError::bad_request(format!("`{name}` needs a time with a unit, like 30m"));
        duration(&value).map(|time| time.as_millis().to_string()).ok_or_else(wrong)
    };
    let (name, value) = match name.rsplit('.').next().unwrap_or_default() {
        "max-store-down-time" => ("store-down-ms", ms()?),
        "split-merge-interval" => ("merge-after-ms", ms()?),
        "max-pending-peer-count" => ("arriving-max", value),
        "merge-schedule-limit" => ("merges-max", value),
        "max-replicas" => ("replicas", value),
        name => (name, value),
    };
    Ok((name.to_owned(), value))
}
