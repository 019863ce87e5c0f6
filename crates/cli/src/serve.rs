//! Lifecycle of server commands: a `ready` line on stdout, then no further output there, then a
//! clean shutdown after a signal.

use std::convert::Infallible;
use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use futures_util::future::BoxFuture;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::note;
use kiva_server::config::Config;
use kiva_server_rpc::runtime::{self, Shutdown};
use tracing::{info, warn};

use crate::runtime::block_on;
use crate::signals::ServerSignals;
use crate::{exit, systemd};

/// Running server, or several.
pub(crate) trait ServerHandle: Send + 'static {
    /// Returns the addresses for the `ready` line.
    fn addresses(&self) -> Vec<SocketAddr>;
    /// Returns the note for people that precedes the `ready` line.
    fn hint(&self) -> Option<String> {
        None
    }
    /// Resolves when the server can answer requests.
    fn ready(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    /// Reads again the files that may change while the server runs. Called at SIGHUP.
    fn reload(&self) {}
    /// Resolves after a fatal error, such as a failed disk.
    fn failed(&self) -> BoxFuture<'static, ()>;
    /// Returns the result of the command after [`Self::failed`], if the server knows its reason.
    fn outcome(&self) -> Option<Result<(), CliError>> {
        None
    }
    /// Hands its work over to other servers, before an orderly shutdown.
    fn resign(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    /// Waits for the requested shutdown to finish.
    fn join(self) -> Result<(), CliError>;
}

/// Runs a server until a signal arrives or it fails. `start` receives the shutdown signal for its
/// servers.
///
/// A signal during startup aborts it as soon as possible.
pub(crate) fn until_signal<R: ServerHandle>(
    start: impl FnOnce(Shutdown) -> Result<R, CliError> + Send + 'static,
) -> Result<ExitStatus, CliError> {
    kiva_server_rpc::resources::raise_open_files_limit();
    let (trigger, shutdown) = runtime::shutdown();
    block_on(async {
        let mut signals = ServerSignals::listen()?;
        let mut starting = std::pin::pin!(runtime::blocking(move || start(shutdown)));
        let started = tokio::select! {
            started = &mut starting => started?,
            () = signals.stop_requested(|| {}) => {
                trigger.request();
                // The error is a consequence of the abort.
                return match starting.await {
                    Ok(running) => runtime::blocking(move || running.join()).await,
                    Err(_) => Ok(()),
                };
            }
        };
        let serving = async {
            started.ready().await;
            if let Some(hint) = started.hint() {
                note(&hint);
            }
            announce(&started.addresses());
            std::future::pending::<Infallible>().await
        };
        let mut failed = started.failed();
        let outcome = tokio::select! {
            () = signals.stop_requested(|| started.reload()) => Ok(()),
            never = serving => match never {},
            // Synced data is safe, and a supervisor can restart the process.
            () = &mut failed => started.outcome().unwrap_or_else(|| {
                Err(CliError::refused("the server has failed; see the log above")
                    .with_hint("acknowledged writes are on disk: fix the cause and restart"))
            }),
        };
        info!("shutting down after requests in flight");
        systemd::notify("STOPPING=1");
        if outcome.is_ok() {
            started.resign().await;
        }
        trigger.request();
        let joined = runtime::blocking(move || started.join()).await;
        outcome.and(joined)
    })??;
    Ok(ExitStatus::Done)
}

/// Prints the `ready` line, for which scripts wait.
fn announce(addresses: &[SocketAddr]) {
    let addresses: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
    let mut out = std::io::stdout().lock();
    // Clients do not depend on a reader of this line.
    if let Err(error) = writeln!(out, "ready {}", addresses.join(",")).and_then(|()| out.flush()) {
        warn!(%error, "cannot print the ready line; serving anyway");
    }
    systemd::notify("READY=1");
}

/// Loads the configuration file; returns the defaults without one.
pub(crate) fn settings(file: Option<&Path>) -> Result<Config, CliError> {
    Ok(match file {
        Some(file) => Config::load(file).map_err(exit::from_config)?,
        None => Config::default(),
    })
}

/// Binds a socket. `flag` is named in the hint of an error.
pub(crate) fn bind(address: &str, flag: &str) -> Result<TcpListener, CliError> {
    TcpListener::bind(address).map_err(|error| {
        CliError::refused(format!("cannot listen on {address}: {error}"))
            .with_hint(format!("set another address with {flag}; port 0 selects a free port"))
    })
}
