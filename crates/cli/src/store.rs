//! `kiva store`: a store.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_server::config::{Config, NodeSecurity, StoreConfig};
use kiva_server_store::store::{self, RunningStore};

use crate::exit;
use crate::security::{SecurityArgs, strip_https};
use crate::serve::{self, ServerHandle};

/// Flags of `kiva store`.
#[derive(Debug, Args)]
#[command(after_help = "Flags override the configuration file. Prints \"ready ADDR\" when the \
store is available. Ctrl-C and SIGTERM shut it down.

Examples:
  kiva store --data-dir data/store-0 --schedulers 127.0.0.1:2379
  kiva store --config store.toml --labels zone=a,rack=3")]
pub(crate) struct StoreArgs {
    /// Data directory, created if missing; required here or in the file
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Client addresses of schedulers; required here or in the file
    #[arg(long, value_name = "ADDR,…", value_delimiter = ',')]
    schedulers: Option<Vec<String>>,
    /// Address for clients and other stores [default: 127.0.0.1:20160]
    #[arg(long)]
    addr: Option<String>,
    /// Advertised address for clients and other stores [default: --addr]
    #[arg(long, value_name = "ADDR")]
    advertise_addr: Option<String>,
    /// Address for /livez, /readyz, /metrics and /status [default: 127.0.0.1:20180]
    #[arg(long, value_name = "ADDR")]
    status_addr: Option<String>,
    /// Advertised address of the status server [default: --status-addr]
    #[arg(long, value_name = "ADDR")]
    advertise_status_addr: Option<String>,
    /// Location labels for the placement of replicas
    #[arg(long, value_name = "k=v,…", value_delimiter = ',', value_parser = parse_label)]
    labels: Option<Vec<(String, String)>>,
    /// Memory budget [default: half of the cgroup's limit, or a quarter of the machine's memory]
    #[arg(long, value_name = "BYTES")]
    memory_bytes: Option<u64>,
    /// Configuration file in TOML, sections [store] and [security]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Check the settings, the data directory and the addresses, and start nothing
    #[arg(long)]
    check_config: bool,
    #[command(flatten)]
    security: SecurityArgs,
}

fn parse_label(argument: &str) -> Result<(String, String), String> {
    match argument.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("write NAME=VALUE".to_owned()),
    }
}

impl StoreArgs {
    /// Merges the flags into the configuration file, and loads the certificates.
    fn settings(self) -> Result<(StoreConfig, NodeSecurity), CliError> {
        let Config { store: file, security, .. } = serve::settings(self.config.as_deref())?;
        let labels = self.labels.map(|labels| labels.into_iter().collect());
        let mut config = StoreConfig {
            data_dir: self.data_dir.unwrap_or(file.data_dir),
            schedulers: self.schedulers.unwrap_or(file.schedulers),
            addr: self.addr.unwrap_or(file.addr),
            advertise_addr: self.advertise_addr.or(file.advertise_addr),
            status_addr: self.status_addr.unwrap_or(file.status_addr),
            advertise_status_addr: self.advertise_status_addr.or(file.advertise_status_addr),
            labels: labels.unwrap_or(file.labels),
            memory_bytes: self.memory_bytes.unwrap_or(file.memory_bytes),
            ..file
        };
        let security = self.security.merge(security)?;
        if security.mode().map_err(exit::from_config)?.is_some() {
            let advertised =
                config.advertise_addr.iter_mut().chain(&mut config.advertise_status_addr);
            for address in advertised.chain(&mut config.schedulers) {
                strip_https(address);
            }
        }
        config.validate().map_err(exit::from_config)?;
        let security = security
            .open(&[config.advertise_addr.as_ref().unwrap_or(&config.addr)])
            .map_err(exit::from_config)?;
        Ok((config, security))
    }
}

/// Runs the store until a signal arrives.
pub(crate) fn run(args: StoreArgs) -> Result<ExitStatus, CliError> {
    let is_check = args.check_config;
    let (config, security) = args.settings()?;
    config.warn_of_memory(1);
    if is_check {
        let addresses = [("addr", &config.addr), ("status-addr", &config.status_addr)];
        return crate::check_config::run("store", &config.data_dir, &addresses);
    }
    let listener = security.client_port(serve::bind(&config.addr, "--addr")?);
    let status = security.client_port(serve::bind(&config.status_addr, "--status-addr")?);
    serve::until_signal(move |shutdown| {
        store::run(&config, listener, Some(status), shutdown).map_err(exit::from_store_start)
    })
}

impl ServerHandle for RunningStore {
    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.address()]
    }

    fn reload(&self) {
        self.monitor().reload_certificates();
    }

    fn failed(&self) -> BoxFuture<'static, ()> {
        Self::failed(self).boxed()
    }

    fn resign(&self) -> BoxFuture<'static, ()> {
        Self::resign(self).boxed()
    }

    fn join(self) -> Result<(), CliError> {
        Self::join(self).map_err(exit::from_store_start)
    }
}
