//! `kiva scheduler`: a member of the scheduler.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kiva_base::address::split_list;
use kiva_console::connection::ApiVersionArg;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_server::config::{Config, NodeSecurity, SchedulerConfig};
use kiva_server_scheduler::scheduler::{self, RunningScheduler};

use crate::exit;
use crate::security::{SecurityArgs, strip_https};
use crate::serve::{self, ServerHandle};

/// Flags of `kiva scheduler`.
#[derive(Debug, Args)]
#[command(after_help = "Flags override the configuration file. Prints \"ready ADDR\" when the \
member is available. Ctrl-C and SIGTERM shut it down.

Examples:
  kiva scheduler --name one --data-dir data/scheduler
  kiva scheduler --name two --data-dir data/two --addr db2:2379 --peer-addr db2:2380 --join db1:2379
  kiva scheduler --config scheduler.toml --addr 0.0.0.0:2379 --advertise-addr db1:2379")]
pub(crate) struct SchedulerArgs {
    /// Name of this member, unique in the cluster; required here or in the file
    #[arg(long)]
    name: Option<String>,
    /// Data directory, created if missing; required here or in the file
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Address for clients and stores [default: 127.0.0.1:2379]
    #[arg(long)]
    addr: Option<String>,
    /// Address for other members [default: 127.0.0.1:2380]
    #[arg(long, value_name = "ADDR")]
    peer_addr: Option<String>,
    /// Advertised address for clients and stores [default: --addr]
    #[arg(long, value_name = "ADDR")]
    advertise_addr: Option<String>,
    /// Advertised address for other members [default: --peer-addr]
    #[arg(long, value_name = "ADDR")]
    advertise_peer_addr: Option<String>,
    /// API version of a new cluster [default: 1]
    #[arg(long, value_enum, value_name = "VERSION")]
    api_version: Option<ApiVersionArg>,
    /// Members that create a cluster together, the same for each of them [default: this one alone]
    #[arg(long, value_name = "NAME=PEERADDR,…")]
    initial_cluster: Option<String>,
    /// Client addresses of an existing cluster to join with an empty data directory
    #[arg(long, value_name = "ADDR,…")]
    join: Option<String>,
    /// Labels of stores that keep replicas apart, the outermost first, unless the cluster has some
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    location_labels: Option<Vec<String>>,
    /// Zone of this member, as in the label `zone` of stores
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// Configuration file in TOML, sections [scheduler] and [security]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Check the settings, the data directory and the addresses, and start nothing
    #[arg(long)]
    check_config: bool,
    #[command(flatten)]
    security: SecurityArgs,
}

impl SchedulerArgs {
    /// Merges the flags into the configuration file, and loads the certificates.
    fn settings(self) -> Result<(SchedulerConfig, NodeSecurity), CliError> {
        let Config { scheduler: file, security, .. } = serve::settings(self.config.as_deref())?;
        let is_empty = |list: &String| split_list([list.as_str()]).is_empty();
        let has_empty_list = self.join.iter().chain(&self.initial_cluster).any(is_empty);
        let mut config = SchedulerConfig {
            name: self.name.unwrap_or(file.name),
            data_dir: self.data_dir.unwrap_or(file.data_dir),
            addr: self.addr.unwrap_or(file.addr),
            peer_addr: self.peer_addr.unwrap_or(file.peer_addr),
            advertise_addr: self.advertise_addr.or(file.advertise_addr),
            advertise_peer_addr: self.advertise_peer_addr.or(file.advertise_peer_addr),
            api_version: self.api_version.map(ApiVersionArg::to_setting).or(file.api_version),
            initial_cluster: self.initial_cluster.or(file.initial_cluster),
            join: self.join.or(file.join),
            location_labels: self.location_labels.or(file.location_labels),
            zone: self.zone.filter(|zone| !zone.is_empty()).or(file.zone),
            ..file
        };
        let security = self.security.merge(security)?;
        if security.mode().map_err(exit::from_config)?.is_some() {
            let SchedulerConfig {
                advertise_addr, advertise_peer_addr, initial_cluster, join, ..
            } = &mut config;
            let lists = [advertise_addr, advertise_peer_addr, initial_cluster, join];
            for list in lists.into_iter().flatten() {
                strip_https(list);
            }
        }
        config.validate().map_err(exit::from_config)?;
        if has_empty_list && config.creates_cluster_alone() {
            let reason = "the list of members is empty: this one would create a cluster of its own";
            return Err(CliError::usage(reason)
                .with_hint("check for an unset shell variable, or leave the flag out"));
        }
        let advertised = config.advertise_addr.as_ref().unwrap_or(&config.addr);
        let security = security
            .open(&[advertised, config.advertised_peer_addr()])
            .map_err(exit::from_config)?;
        Ok((config, security))
    }
}

/// Runs the member until a signal arrives.
pub(crate) fn run(args: SchedulerArgs) -> Result<ExitStatus, CliError> {
    let is_check = args.check_config;
    let (config, security) = args.settings()?;
    if is_check {
        let addresses = [("addr", &config.addr), ("peer-addr", &config.peer_addr)];
        return crate::check_config::run("scheduler", &config.data_dir, &addresses);
    }
    let listener = security.client_port(serve::bind(&config.addr, "--addr")?);
    let peers = security.member_port(serve::bind(&config.peer_addr, "--peer-addr")?);
    serve::until_signal(move |shutdown| {
        scheduler::run(&config, listener, peers, shutdown).map_err(exit::from_scheduler_start)
    })
}

impl ServerHandle for RunningScheduler {
    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.address()]
    }

    fn reload(&self) {
        self.monitor().reload_certificates();
    }

    fn failed(&self) -> BoxFuture<'static, ()> {
        Self::failed(self).boxed()
    }

    fn outcome(&self) -> Option<Result<(), CliError>> {
        Self::outcome(self).map(|ended| ended.as_ref().copied().map_err(CliError::refused))
    }

    fn resign(&self) -> BoxFuture<'static, ()> {
        Self::resign(self).boxed()
    }

    fn join(self) -> Result<(), CliError> {
        Self::join(self).map_err(exit::from_scheduler_start)
    }
}
