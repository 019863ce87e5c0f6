//! Status server of a store.

use std::time::Duration;

use axum::Router as HttpRouter;
use axum::extract::State;
use axum::routing::get;
use kiva_kv::Executor;
use kiva_raftlog::Log;
use kiva_raftstore::meta::StoreIdent;
use kiva_raftstore::router::Router;
use serde_json::json;

/// Routes of the status server: `/health` for probes, `/status` for administrators.
pub(super) fn routes(
    ident: StoreIdent,
    tick: Duration,
    executor: Executor,
    log: Log,
) -> HttpRouter {
    let router = executor.router().clone();
    let status = move |State(router): State<Router>| async move {
        let load = executor.stats();
        let regions: Vec<_> = router
            .regions()
            .iter()
            .map(|info| {
                let region = &info.region;
                json!({
                    "id": region.id.get(),
                    "conf_ver": region.epoch.conf_ver,
                    "version": region.epoch.version,
                    "peer_id": info.peer.id.get(),
                    "term": info.term.0,
                    "leader": info.leader.map(|leader| leader.id.get()),
                    "safe_ts": router.safe_ts(region.id).0,
                })
            })
            .collect();
        let log = log.status();
        axum::Json(json!({
            "cluster_id": ident.cluster.get(),
            "store_id": ident.store.get(),
            "version": env!("CARGO_PKG_VERSION"),
            "api_version": ident.api.to_string(),
            "tick_ms": tick.as_millis(),
            "engine": format!("{:?}", router.engine().health()).to_lowercase(),
            "log": {
                "writes": log.writes,
                "syncs": log.syncs,
                "written_bytes": log.written_bytes,
                "rewritten_bytes": log.rewritten_bytes,
            },
            "commands": {
                "running": load.in_flight,
                "refused": load.rejected,
                "slow": load.slow,
            },
            "compared": {
                "equal": router.consistency_results().consistent(),
                "different": router.consistency_results().divergent(),
            },
            "regions": regions,
        }))
    };
    let health = |State(router): State<Router>| async move {
        match router.engine().health() {
            kiva_engine::Health::Poisoned => axum::http::StatusCode::SERVICE_UNAVAILABLE,
            _ => axum::http::StatusCode::OK,
        }
    };
    HttpRouter::new().route("/status", get(status)).route("/health", get(health)).with_state(router)
}
