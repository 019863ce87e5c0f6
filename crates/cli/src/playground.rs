//! `kiva playground`: a cluster in one process, with real ports on the loopback interface.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU8;
use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::future::BoxFuture;
use kiva_base::api_version::ApiVersion;
use kiva_console::connection::ApiVersionArg;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::warn_if_unoptimised;
use kiva_console::tls::TlsPathArgs;
use kiva_net::Listener;
use kiva_node::{ClusterListeners, ClusterOptions, ServerCounts, Servers, ZoneLayout};
use kiva_server::config::SecurityConfig;
use tempfile::TempDir;

use crate::cert::{CaDirectory, LONG_LIFETIME_S, pair_paths};
use crate::exit;
use crate::security::merge_paths;
use crate::serve::{self, ServerHandle};

/// Default number of stores: one for each replica.
const STORES_DEFAULT: u16 = 3;

/// Maximum number of stores. Each has its own threads, so a larger number is a mistake.
const STORES_MAX: u16 = 64;

/// Maximum number of scheduler members. Each additional member makes writes wait for a larger
/// quorum.
const SCHEDULERS_MAX: u16 = 7;

/// Longest round-trip time between zones, in milliseconds. Beyond it the members' first election
/// would time out.
const LATENCY_MS_MAX: u16 = 200;

/// Flags of `kiva playground`.
#[derive(Debug, Args)]
#[command(after_help = "Store i, from 0, listens on store-port + i and status-port + i; port 0 \
selects free ports. The data is in DIR/scheduler-i and DIR/store-i. Prints \"ready ADDR,…\" \
with the client addresses of the schedulers when the cluster is available. Ctrl-C and SIGTERM shut \
it down.

Examples:
  kiva playground
  kiva playground --stores 1 --data-dir data
  kiva playground --tls
  kiva playground --zones 3 --latency 30ms
  kiva playground --port 0 --store-port 0 --status-port 0")]
pub(crate) struct PlaygroundArgs {
    /// Number of stores [default: 3, or more if the data directory has more]
    #[arg(long, value_name = "N")]
    stores: Option<u16>,
    /// Number of scheduler members: one, three or five [default: 1, or those of the data directory]
    #[arg(long, value_name = "N")]
    schedulers: Option<u16>,
    /// Spread stores and members over zones a, b, c, …; from three on there are three members
    #[arg(long, value_name = "N", value_parser = parse_zones)]
    zones: Option<NonZeroU8>,
    /// Round-trip time between zones, such as 30ms. It delays replication, not clients
    #[arg(long, value_name = "TIME", value_parser = parse_latency, requires = "zones")]
    latency: Option<u16>,
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1")]
    host: IpAddr,
    /// Client port of the first scheduler member
    #[arg(long, default_value_t = 2379)]
    port: u16,
    /// Port of the first store
    #[arg(long, value_name = "PORT", default_value_t = 20160)]
    store_port: u16,
    /// Status port of the first store
    #[arg(long, value_name = "PORT", default_value_t = 20180)]
    status_port: u16,
    /// Data directory [default: a temporary directory, removed at the end]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// API version of a new cluster [default: 1]
    #[arg(long, value_enum, value_name = "VERSION")]
    api_version: Option<ApiVersionArg>,
    /// Memory budget of all stores together [default: 1 GiB, or less if memory is short]
    #[arg(long, value_name = "BYTES")]
    memory_bytes: Option<u64>,
    /// Configuration file in TOML with the sections [scheduler], [store] and [security], without
    /// addresses and directories
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Require TLS, with a CA and certificates that are created in DIR/certs
    #[arg(long, conflicts_with_all = ["ca_path", "cert_path", "key_path"])]
    tls: bool,
    #[command(flatten)]
    tls_paths: TlsPathArgs,
}

fn parse_zones(argument: &str) -> Result<NonZeroU8, String> {
    let zones = argument.parse().ok().filter(|it: &NonZeroU8| it.get() <= ZoneLayout::ZONES_MAX);
    zones.ok_or_else(|| format!("expected a number from 1 to {}", ZoneLayout::ZONES_MAX))
}

fn parse_latency(argument: &str) -> Result<u16, String> {
    let ms = argument.strip_suffix("ms").and_then(|number| number.trim().parse().ok());
    let ms = ms.filter(|ms| *ms <= LATENCY_MS_MAX);
    ms.ok_or_else(|| format!("expected milliseconds such as 30ms, at most {LATENCY_MS_MAX}ms"))
}

/// Consecutive ports of one flag.
struct PortRange {
    flag: &'static str,
    first: u16,
    count: u16,
}

impl PortRange {
    /// Returns the ports; empty if the system chooses them.
    fn range(&self) -> std::ops::Range<u32> {
        match self.first {
            0 => 0..0,
            first => u32::from(first)..u32::from(first) + u32::from(self.count),
        }
    }

    /// Binds one socket per port.
    fn bind(&self, host: IpAddr) -> Result<Vec<Listener>, CliError> {
        let port = |position| match self.first {
            0 => 0,
            first => first + position,
        };
        let bind = |position| {
            let address = SocketAddr::new(host, port(position));
            serve::bind(&address.to_string(), self.flag).map(Listener::from)
        };
        (0..self.count).map(bind).collect()
    }
}

impl PlaygroundArgs {
    /// Validates the flags before anything is bound.
    fn check(&self) -> Result<[PortRange; 3], CliError> {
        let found = self.data_dir.as_deref().map(ServerCounts::of).transpose();
        let found = found.map_err(exit::from_cluster_open)?.unwrap_or_default();
        let zones = self.zones.map_or(1, |zones| u16::from(zones.get()));
        let members = if found.schedulers == 0 && zones >= 3 { 3 } else { found.schedulers.max(1) };
        let schedulers = self.schedulers.unwrap_or(members);
        let stores = self.stores.unwrap_or(found.stores.max(STORES_DEFAULT).max(zones));
        if (1..zones).contains(&stores) {
            return Err(CliError::usage(format!("{zones} zones need at least {zones} --stores")));
        }
        if !(1..=SCHEDULERS_MAX).contains(&schedulers) {
            return Err(CliError::usage(format!(
                "--schedulers must be at least 1, at most {SCHEDULERS_MAX}"
            )));
        }
        if !(1..=STORES_MAX).contains(&stores) {
            return Err(CliError::usage(format!(
                "--stores must be at least 1, at most {STORES_MAX}"
            )));
        }
        if self.host.is_unspecified() {
            return Err(CliError::usage(format!("clients cannot dial {}", self.host))
                .with_hint("set --host to an address of this machine"));
        }
        let ports = |flag, first, count| PortRange { flag, first, count };
        let all = [
            ports("--port", self.port, schedulers),
            ports("--store-port", self.store_port, stores),
            ports("--status-port", self.status_port, stores),
        ];
        if let Some(ports) = all.iter().find(|ports| ports.range().end > 1 << 16) {
            let flag = ports.flag;
            let last = ports.range().end - 1;
            return Err(CliError::usage(format!("{flag}: port {last} does not exist")));
        }
        for (position, one) in all.iter().enumerate() {
            for other in &all[position + 1..] {
                let first = one.range().start.max(other.range().start);
                if first < one.range().end.min(other.range().end) {
                    let one = one.flag;
                    let other = other.flag;
                    return Err(CliError::usage(format!(
                        "port {first} is used twice, by {one} and {other}"
                    )));
                }
            }
        }
        Ok(all)
    }
}

/// Runs the cluster until a signal arrives.
pub(crate) fn run(args: PlaygroundArgs) -> Result<ExitStatus, CliError> {
    let [port, store_ports, status_ports] = args.check()?;
    let mut config = serve::settings(args.config.as_deref())?;
    config.store.memory_bytes = args.memory_bytes.unwrap_or(config.store.memory_bytes);
    let security = merge_paths(&args.tls_paths, std::mem::take(&mut config.security));
    let options = ClusterOptions {
        stores: Some(store_ports.count),
        api_version: args.api_version.map(Into::into),
        config,
    };
    options.validate().map_err(exit::from_owned_setting)?;
    let members = PortRange { flag: "--host", first: 0, count: port.count };
    // Bound before anything starts, so that a port in use is reported first.
    let listeners = ClusterListeners {
        schedulers: port.bind(args.host)?,
        members: members.bind(args.host)?,
        stores: store_ports.bind(args.host)?,
        statuses: status_ports.bind(args.host)?,
    };
    serve::until_signal(move |_| RunningPlayground::start(args, security, &options, listeners))
}

/// Running cluster.
struct RunningPlayground {
    servers: Servers,
    /// Temporary directory, removed at the end; `None` with `--data-dir`.
    directory: Option<TempDir>,
    /// Directory of the certificates that `--tls` has created.
    certificates: Option<PathBuf>,
}

impl RunningPlayground {
    fn start(
        args: PlaygroundArgs,
        mut security: SecurityConfig,
        options: &ClusterOptions,
        listeners: ClusterListeners,
    ) -> Result<Self, CliError> {
        let (directory, path) = match args.data_dir {
            Some(path) => (None, path),
            None => {
                let directory = tempfile::Builder::new().prefix("kiva-").tempdir()?;
                let path = directory.path().to_owned();
                (Some(directory), path)
            }
        };
        let certificates = args.tls.then(|| path.join("certs"));
        if let Some(folder) = &certificates {
            create_certificates(folder, args.host)?;
            let [cert_path, key_path] = pair_paths(folder, "node");
            security =
                SecurityConfig { ca_path: folder.join("ca.pem"), cert_path, key_path, ..security };
        }
        let security = security
            .open(&[&SocketAddr::new(args.host, 0).to_string()])
            .map_err(exit::from_config)?;
        let for_clients =
            |all: Vec<_>| all.into_iter().map(|it| security.client_port(it)).collect();
        let listeners = ClusterListeners {
            schedulers: for_clients(listeners.schedulers),
            members: listeners.members.into_iter().map(|it| security.member_port(it)).collect(),
            stores: for_clients(listeners.stores),
            statuses: for_clients(listeners.statuses),
        };
        let latency_ms = args.latency.unwrap_or_default();
        let zones = args.zones.map(|zones| ZoneLayout { zones, latency_ms });
        let servers = Servers::start_in_zones(&path, options, listeners, zones);
        let servers = servers.map_err(exit::from_cluster_open)?;
        // After the log of the start, in which nobody would see it.
        warn_if_unoptimised("playground");
        // The servers go on, because a recovery needs them.
        if let Err(error) = servers.check_majorities() {
            tracing::error!(%error, "the cluster cannot become ready");
        }
        Ok(Self { servers, directory, certificates })
    }
}

/// Creates a CA and the certificates of a node and a client, unless an earlier start has.
fn create_certificates(folder: &Path, host: IpAddr) -> Result<(), CliError> {
    let ca = CaDirectory(folder.to_owned());
    let is_missing = |file| !folder.join(file).exists();
    if is_missing("ca.pem") {
        ca.create(LONG_LIFETIME_S)?;
    }
    if is_missing("node.pem") {
        let mut hosts = Vec::from(["localhost", "::1", "127.0.0.1"].map(str::to_owned));
        hosts.extend(Some(host.to_string()).filter(|host| !hosts.contains(host)));
        ca.issue_node(&hosts, LONG_LIFETIME_S)?.save(folder, "node")?;
    }
    if is_missing("client.pem") {
        ca.issue_client("client", &[], LONG_LIFETIME_S)?.save(folder, "client")?;
    }
    Ok(())
}

/// Returns commands for a shell that connect with the certificates in `folder`.
fn tls_hint(folder: &Path, address: &str) -> String {
    let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
    let quoted = folder.display().to_string().replace('\'', r"'\''");
    format!(
        "TLS is required; to connect, run in another terminal:\n  \
         certs='{quoted}'\n  \
         export KIVA_CA_PATH=\"$certs/ca.pem\" KIVA_CERT_PATH=\"$certs/client.pem\" \
         KIVA_KEY_PATH=\"$certs/client-key.pem\"\n  \
         kiva ctl --schedulers {address} cluster\n  \
         curl --cacert \"$KIVA_CA_PATH\" --cert \"$KIVA_CERT_PATH\" --key \"$KIVA_KEY_PATH\" \
         https://{address}/pd/api/v1/stores"
    )
}

impl ServerHandle for RunningPlayground {
    fn addresses(&self) -> Vec<SocketAddr> {
        self.servers.addresses()
    }

    fn hint(&self) -> Option<String> {
        let addresses: Vec<_> = self.addresses().iter().map(SocketAddr::to_string).collect();
        if let (Some(folder), Some(address)) = (&self.certificates, addresses.first()) {
            return Some(tls_hint(folder, address));
        }
        let mut hint = format!("the status page is at http://{}/", addresses.first()?);
        if self.servers.api_version() == ApiVersion::V1 {
            hint += &format!(
                "\nfor a SQL prompt, run each of these in another terminal:\n  \
                 tidb-server --store tikv --path {} --host 127.0.0.1 --status-host 127.0.0.1\n  \
                 mysql -h 127.0.0.1 -P 4000 -u root",
                addresses.join(",")
            );
        }
        Some(hint)
    }

    /// After a restart the regions have to elect leaders first.
    fn ready(&self) -> BoxFuture<'static, ()> {
        self.servers.ready()
    }

    fn reload(&self) {
        for store in self.servers.stores() {
            store.monitor().reload_certificates();
        }
    }

    /// Stops the whole cluster if any server fails.
    fn failed(&self) -> BoxFuture<'static, ()> {
        self.servers.failed()
    }

    fn join(self) -> Result<(), CliError> {
        let outcome = self.servers.close();
        if let Some(directory) = self.directory {
            directory.close()?;
        }
        outcome.map_err(exit::from_cluster_open)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        playground: PlaygroundArgs,
    }

    fn check(flags: &str) -> Result<(), CliError> {
        let flags = Flags::try_parse_from(["playground"].into_iter().chain(flags.split(' ')));
        flags.expect("the flags are known").playground.check().map(|_| ())
    }

    #[test]
    fn a_port_conflict_is_named() {
        assert_eq!(check("--stores 3"), Ok(()));
        let twice = check("--stores 20 --store-port 30000 --status-port 30019");
        let failure = twice.expect_err("the ranges meet in one port");
        assert_eq!(failure.status, ExitStatus::Usage);
        assert!(failure.message.contains("port 30019"), "{}", failure.message);
        assert_eq!(check("--stores 19 --store-port 30000 --status-port 30019"), Ok(()));
        assert!(check("--port 20161").is_err_and(|failure| failure.message.contains("20161")));
        assert_eq!(check("--port 0 --store-port 0 --status-port 0"), Ok(()));
        assert!(
            check("--store-port 65534").is_err_and(|failure| failure.message.contains("65536"))
        );
    }

    #[test]
    fn impossible_combinations_are_explained() {
        for flags in [
            "--schedulers 0",
            "--schedulers 8",
            "--stores 0",
            "--stores 65",
            "--host 0.0.0.0",
            "--zones 3 --stores 2",
        ] {
            let failure = check(flags).expect_err(flags);
            assert_eq!(failure.status, ExitStatus::Usage, "{flags}");
        }
    }

    #[test]
    fn a_setting_that_would_be_ignored_is_refused() {
        let mut options = ClusterOptions::default();
        options.config.store.addr = "127.0.0.1:1".to_owned();
        let failure =
            exit::from_owned_setting(options.validate().expect_err("the playground sets it"));
        assert_eq!(failure.status, ExitStatus::Usage);
        assert!(failure.message.contains("store.addr"), "{}", failure.message);
    }
}
