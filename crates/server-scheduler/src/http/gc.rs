//! Safe points, and GC barriers under PD's name for them: service safe points.

use axum::extract::{Path, State};
use axum::routing::{delete, get};
use axum::{Json, Router};
use kiva_scheduler::Error;
use kiva_scheduler::gc::GcBarrier;
use serde_json::json;

use super::handler::boxed;
use super::{HttpError, HttpResult};
use crate::service::scheduler::SchedulerService;

pub(super) fn routes() -> Router<SchedulerService> {
    Router::new()
        .route("/gc/safepoint", get(boxed(list)))
        .route("/gc/safepoint/{service}", delete(boxed(remove)))
}

async fn list(State(service): State<SchedulerService>) -> HttpResult {
    let scheduler = service.scheduler();
    let points = scheduler.safe_points().await.map_err(Error::from)?;
    let collector = GcBarrier {
        service: "gc_worker".into(),
        safe_point: points.txn_safe_point(),
        expires_at: u64::MAX,
    };
    let barriers = scheduler.gc_barriers().into_iter().map(|(barrier, _)| barrier);
    let barriers = Vec::from_iter(barriers.chain([collector]));
    let to_json = |barrier: &GcBarrier| {
        json!({
            "service_id": String::from_utf8_lossy(&barrier.service),
            "expired_at": i64::try_from(barrier.expires_at).unwrap_or(i64::MAX),
            "safe_point": barrier.safe_point.0,
        })
    };
    Ok(Json(json!({
        "service_gc_safe_points": Vec::from_iter(barriers.iter().map(to_json)),
        "min_service_gc_safe_point": barriers.iter().map(|it| it.safe_point.0).min(),
        "gc_safe_point": points.safe_point().0,
    })))
}

async fn remove(State(service): State<SchedulerService>, Path(name): Path<String>) -> HttpResult {
    let removed = service.scheduler().delete_gc_barrier(name.as_bytes()).await?;
    removed.ok_or_else(|| HttpError::not_found(format!("no GC barrier `{name}`")))?;
    Ok(Json("The service safe point is deleted.".into()))
}
