//! Status server of a store.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router as HttpRouter;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use kiva_kv::Executor;
use kiva_net::Listener;
use kiva_raftlog::Log;
use kiva_raftstore::meta::StoreIdent;
use kiva_raftstore::router::Router;
use kiva_server_rpc::access::UserTable;
use kiva_server_rpc::http;
use kiva_server_rpc::monitor::{Monitor, log_level};
use kiva_server_rpc::runtime::{PortService, RunningServer, ShutdownTrigger, serve, shutdown};
use kiva_server_rpc::start_error::io_error;
use serde_json::json;
use tonic::service::Routes;
use tower::ServiceExt;

use super::StoreStartError;

/// Running status server. It outlasts the rest of the store, and stops when it is dropped.
pub(super) struct StatusServer {
    serving: RunningServer,
    stop: ShutdownTrigger,
    /// Pages of the started store.
    pages: Arc<OnceLock<HttpRouter>>,
}

impl StatusServer {
    /// Serves probes, metrics and the log level. Other paths are unavailable at first.
    pub(super) fn start(
        listener: Listener,
        monitor: &Monitor,
        users: Option<UserTable>,
    ) -> Result<Self, StoreStartError> {
        let pages = Arc::<OnceLock<HttpRouter>>::default();
        let later = pages.clone();
        let page = move |request: Request| async move {
            let Some(pages) = later.get() else {
                let error = axum::Json(json!({ "error": "the store is starting; see /readyz" }));
                return (StatusCode::SERVICE_UNAVAILABLE, error).into_response();
            };
            pages.clone().oneshot(request).await.into_response()
        };
        let routes = monitor.routes().merge(monitor.debug_routes());
        let routes = routes.merge(log_level::routes()).fallback(page);
        let make =
            move || PortService::new(Routes::default(), routes.clone()).with_users(users.clone());
        let (stop, stopped) = shutdown();
        let address = super::local_addr(&listener)?;
        let stopped = stopped.supervised_by(monitor.supervisor().clone());
        let serving =
            serve("status", listener, 1, make, stopped).map_err(io_error("serve", address))?;
        monitor.add_port("status", &serving);
        Ok(Self { serving, stop, pages })
    }

    /// Adds the pages of the started store, once.
    pub(super) fn add_routes(&self, routes: HttpRouter) {
        self.pages.get_or_init(|| http::with_server_header("kiva-status", routes));
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.serving.address()
    }

    /// Stops the server, and waits for its requests.
    pub(super) fn join(self) {
        self.stop.request();
        self.serving.join();
    }
}

/// Pages of a started store: `/health` for probes, `/status` for administrators.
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
            kiva_engine::Health::Poisoned => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::OK,
        }
    };
    HttpRouter::new().route("/status", get(status)).route("/health", get(health)).with_state(router)
}
