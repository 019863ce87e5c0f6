//! Probes and metrics of one store or scheduler member.
//!
//! | path | answer |
//! |---|---|
//! | `/livez` | 200 unless a restart would help; never depends on another process |
//! | `/readyz`, `/ready` | 200 while the server should get requests |
//! | `/metrics` | Prometheus's text format |
//! | `/log-level` | the filter of the log, to read and to change ([`log_level`]) |
//! | `/kiva/v1/debug` | the files of the server in a debug bundle, by name |
//!
//! A server has its [`Monitor`] from its first moment, and each part adds its checks and metrics
//! when it has started. So the paths answer while a server waits for others.

pub mod log_level;
mod ports;
mod probe;
pub mod process;
pub mod recent_log;

use std::collections::BTreeMap;
use std::future::ready;
use std::io::Write;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::FutureExt;
use kiva_base::IgnorePoison;

use crate::runtime::{RunningServer, Shutdown, Supervisor, blocking};
use ports::MonitoredPorts;
use probe::ProbeCheck;

pub use kiva_metrics::MetricsText;

pub use kiva_scheduler::machine_monitor::MachineMonitor;
pub use probe::Probe;

/// Result of a check; the error says in a few words why it fails.
pub type CheckResult = Result<(), String>;

/// Path of the files for a debug bundle.
pub const DEBUG_PATH: &str = "/kiva/v1/debug";

type DebugSource = Arc<dyn Fn() -> String + Send + Sync>;
type MetricsSource = Arc<dyn Fn(&mut MetricsText) + Send + Sync>;

/// Checks and sources of metrics of one server. Clones share them.
///
/// NB: A closure keeps its captures alive as long as the monitor. It must hold an owner of the
/// monitor weakly, or the data directory stays locked after the shutdown.
#[derive(Clone)]
pub struct Monitor {
    parts: Arc<Mutex<MonitorParts>>,
    ports: Arc<MonitoredPorts>,
    /// Disks and clock.
    pub machine: Arc<MachineMonitor>,
    supervisor: Supervisor,
    /// Held during a scrape, so that many of them take no more than one thread.
    scraping: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct MonitorParts {
    checks: Vec<ProbeCheck>,
    sources: Vec<MetricsSource>,
    debug_files: Vec<(&'static str, DebugSource)>,
}

impl Monitor {
    /// Creates the monitor of a server that is starting, and is no longer ready after `stop`.
    pub fn new(stop: Shutdown) -> Self {
        let ports = Arc::<MonitoredPorts>::default();
        let monitor = Self {
            parts: Arc::default(),
            ports: ports.clone(),
            machine: Arc::new(MachineMonitor::new(Arc::new(crate::clock::SystemClock))),
            supervisor: stop.supervisor().clone(),
            scraping: Arc::default(),
        };
        monitor.add_metrics(process::metrics());
        monitor.add_metrics(move |out| ports.write_metrics(out));
        monitor.set_starting("the server is starting");
        monitor.add_readiness("shutdown", move || {
            if stop.is_requested() { Err("the server is shutting down".into()) } else { Ok(()) }
        });
        let machine = monitor.machine.clone();
        monitor.add_metrics(move |out| machine.write_metrics(out));
        let machine = monitor.machine.clone();
        monitor.add_readiness("disk", move || {
            machine.hung_disk().map_or(Ok(()), |disk| Err(disk.to_string()))
        });
        monitor
    }

    /// Returns the supervisor of the server's tasks.
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Names the step of the start that keeps the server from being ready.
    pub fn set_starting(&self, step: &'static str) {
        self.add_readiness("started", || Err(step.to_owned()));
    }

    /// Marks the end of the start.
    pub fn set_started(&self) {
        self.add_readiness("started", || Ok(()));
    }

    /// Adds metrics. `write` is called for each scrape, on a thread that may wait for a lock.
    pub fn add_metrics(&self, write: impl Fn(&mut MetricsText) + Send + Sync + 'static) {
        self.parts().sources.push(Arc::new(write));
    }

    /// Adds a file to debug bundles. It must have no keys, values or secrets.
    pub fn add_debug_file(
        &self,
        name: &'static str,
        write: impl Fn() -> String + Send + Sync + 'static,
    ) {
        self.parts().debug_files.push((name, Arc::new(write)));
    }

    /// Adds the connections and the certificates of a port. Ports of one kind are summed up.
    pub fn add_port(&self, kind: &'static str, server: &RunningServer) {
        self.ports.add(kind, server);
    }

    /// Reads the certificates of all ports again, without waiting for their next check.
    pub fn reload_certificates(&self) {
        self.ports.reload_certificates();
    }

    /// Adds a check to `/readyz`, or replaces the one with this name. It must not block.
    pub fn add_readiness(
        &self,
        name: &'static str,
        check: impl Fn() -> CheckResult + Send + Sync + 'static,
    ) {
        self.add_check(Probe::Readiness, name, move || ready(check()));
    }

    /// Keeps the server unready until the scheduler says that it has caught up after its start.
    pub fn watch_catch_up(&self) {
        let machine = self.machine.clone();
        self.add_readiness("caught_up", move || {
            if machine.is_starting() {
                Err("its peers have not reached their leaders, or not caught up yet".into())
            } else {
                Ok(())
            }
        });
    }

    /// Adds a check that may wait, or replaces the one with this name. A check of liveness also
    /// counts for readiness.
    pub fn add_check<F: Future<Output = CheckResult> + Send + 'static>(
        &self,
        probe: Probe,
        name: &'static str,
        check: impl Fn() -> F + Send + Sync + 'static,
    ) {
        let new = ProbeCheck { probe, name, run: Arc::new(move || check().boxed()) };
        let checks = &mut self.parts().checks;
        match checks.iter_mut().find(|known| known.name == name) {
            Some(known) => *known = new,
            None => checks.push(new),
        }
    }

    /// Returns the routes of the probes and of the metrics.
    pub fn routes(&self) -> Router {
        probe::routes().route("/metrics", get(scrape)).with_state(self.clone())
    }

    /// Returns the route of [`DEBUG_PATH`], for a port that checks the rights of administrators.
    pub fn debug_routes(&self) -> Router {
        Router::new().route(DEBUG_PATH, get(debug_files)).with_state(self.clone())
    }

    fn metrics(&self) -> String {
        let sources = self.parts().sources.clone();
        let mut text = MetricsText::default();
        for write in sources.iter() {
            write(&mut text);
        }
        text.into_string()
    }

    fn parts(&self) -> MutexGuard<'_, MonitorParts> {
        self.parts.lock().ignore_poison()
    }
}

/// Answers a scrape on a thread of its own: a scheduler looks at all regions for it, and the thread
/// of the connection also hands out timestamps.
async fn scrape(State(monitor): State<Monitor>, headers: HeaderMap) -> Response {
    let encodings = headers.get(ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    let accepts_gzip = encodings.unwrap_or_default().split(',').any(|it| it.trim() == "gzip");
    let turn = monitor.scraping.clone().lock_owned().await;
    blocking(move || {
        let _turn = turn;
        let text = monitor.metrics();
        let format = (CONTENT_TYPE, MetricsText::CONTENT_TYPE);
        if !accepts_gzip {
            return ([format], text).into_response();
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        let body = encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish());
        let body = body.expect("a vector takes any bytes");
        ([format, (CONTENT_ENCODING, "gzip")], body).into_response()
    })
    .await
}

/// Answers with all that the server knows by itself, so that it needs no majority.
async fn debug_files(State(monitor): State<Monitor>) -> Json<BTreeMap<&'static str, String>> {
    let probes = probe::report(monitor.clone()).await;
    let turn = monitor.scraping.clone().lock_owned().await;
    blocking(move || {
        let _turn = turn;
        let added = monitor.parts().debug_files.clone();
        let own = [
            ("readyz.txt", probes),
            ("metrics.txt", monitor.metrics()),
            ("log.txt", recent_log::text()),
        ];
        Json(added.into_iter().map(|(name, write)| (name, write())).chain(own).collect())
    })
    .await
}
