//! `kiva etcd`: a member that serves etcd's API alone, started like etcd.

mod flags;
mod follow;
mod listen;
mod recovery;
mod takeover;
mod tls;

use std::net::SocketAddr;
use std::path::{Path, PathBuf, absolute};

use clap::{Args, Subcommand};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;
use kiva_server::config::{ConnectionConfig, EtcdConfig, SchedulerConfig, ServerConfigError};
use kiva_server::takeover::{data_origin, has_cluster};
use kiva_server_etcd::ETCD_VERSION;
use kiva_server_rpc::runtime::RunningServer;
use kiva_server_scheduler::scheduler::{self, RunningScheduler};

use crate::exit;
use crate::logs::{LogArgs, LogFormat};
use crate::serve::{self, ServerHandle};
use flags::{EtcdFlags, address, duration_ms, invalid, is_https};
use listen::bind;

/// Command line of `kiva etcd`.
#[derive(Debug, Args)]
#[command(after_help = flags::help(), disable_version_flag = true, disable_help_subcommand = true)]
pub(crate) struct EtcdArgs {
    #[command(subcommand)]
    command: Option<EtcdCommand>,
    /// Flags of etcd
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    flags: Vec<String>,
}

#[derive(Debug, Subcommand)]
enum EtcdCommand {
    /// Compare a cluster with the etcd that it follows, and make it serve in its place
    Takeover(takeover::TakeoverArgs),
}

/// Member with the servers of its further addresses.
struct EtcdServers {
    member: RunningScheduler,
    others: Vec<RunningServer>,
}

/// Runs the member until a signal arrives.
pub(crate) fn run(args: EtcdArgs, log: LogArgs) -> Result<ExitStatus, CliError> {
    if let Some(EtcdCommand::Takeover(args)) = args.command {
        crate::logs::start(&log, "warn")?;
        return takeover::run(&args);
    }
    // Clap sees a request for help only before the first of etcd's flags.
    if args.flags.iter().any(|flag| matches!(flag.as_str(), "--help" | "-help" | "-h")) {
        let help = crate::command().try_get_matches_from(["kiva", "etcd", "--help"]);
        return crate::print_help(&help.expect_err("clap returns the help as an error"));
    }
    if args.flags.iter().any(|flag| matches!(flag.as_str(), "--version" | "-version")) {
        let own = env!("CARGO_PKG_VERSION");
        return Output::print(format!("etcd Version: {ETCD_VERSION}\nKiva Version: {own}\n"));
    }
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut flags = EtcdFlags::parse(args.flags, variables)?;
    start_log(&flags, log)?;
    let mut clients = bind(&flags, "listen-client-urls")?;
    let bound = Vec::from_iter(clients.iter().map(|(_, url)| url.clone()));
    clients.extend(bind(&flags, "listen-client-http-urls")?);
    let (health, peers) = (bind(&flags, "listen-metrics-urls")?, bind(&flags, "listen-peer-urls")?);
    if peers.iter().any(|(_, url)| is_https(url) != is_https(&peers[0].1)) {
        return Err(CliError::usage("--listen-peer-urls mixes http and https")
            .with_hint("use https, which admits both with --peer-tls accept"));
    }
    let data_dir = PathBuf::from(match flags.text("data-dir") {
        "" => format!("{}.etcd", flags.text("name")),
        path => path.to_owned(),
    });
    let mut api = api_settings(&flags, &bound)?;
    if let Some(database) = recovery::prepare(&mut flags, &data_dir)? {
        (api.restore_from, api.skips_hash_check) = (Some(database.path), !database.has_checksum);
    }
    api.wal_dir = wal_dir(&flags, &data_dir)?;
    let mut config = settings(&flags, data_dir, api)?;
    config.etcd.data_origin = data_origin(&config.data_dir);
    // etcd has ignored the URL in the flags since its first start, so that may be outdated.
    let had_peers = config.etcd.data_origin.as_ref().is_some_and(|it| it.has_peers);
    config.etcd.keeps_peer_url |= had_peers && !flags.is_set("force-new-cluster")?;
    config.validate().map_err(with_flag_name)?;
    config.etcd.follow = follow::source(&flags, &config)?;
    let peers = tls::PEER.secure(&flags, &config.data_dir, peers)?.remove(0);
    let mut clients = tls::CLIENT.secure(&flags, &config.data_dir, clients)?;
    let health = tls::CLIENT.secure(&flags, &config.data_dir, health)?;
    serve::until_signal(move |shutdown| {
        let member = scheduler::run(&config, clients.remove(0), peers, shutdown)
            .map_err(exit::from_scheduler_start)?;
        let clients =
            clients.into_iter().map(|it| member.etcd().serve_clients(it, config.connections));
        let health = health.into_iter().map(|it| member.etcd().serve_health(it));
        Ok(EtcdServers { others: clients.chain(health).collect::<Result<_, _>>()?, member })
    })
}

fn start_log(flags: &EtcdFlags, mut log: LogArgs) -> Result<(), CliError> {
    log.log_format = match flags.text("log-format") {
        "" => log.log_format,
        "json" => Some(LogFormat::Json),
        "text" | "console" => Some(LogFormat::Text),
        other => return Err(invalid("log-format", other, "json or console")),
    };
    let is_file = |it: &&str| !["", "default", "stderr", "stdout", "systemd/journal"].contains(it);
    if let Some(file) =
        [flags.text("log-file")].into_iter().chain(flags.list("log-outputs")).find(is_file)
    {
        log.log_file = Some(file.into());
    }
    crate::logs::start(
        &log,
        match flags.text("log-level") {
            "panic" | "fatal" => "error",
            level @ ("debug" | "info" | "warn" | "error") => level,
            other => return Err(invalid("log-level", other, "debug, info, warn or error")),
        },
    )?;
    if let ignored @ [_, ..] = &flags.ignored()[..] {
        tracing::info!(flags = ignored.join(", "), "ignoring flags without a meaning in Kiva");
    }
    Ok(())
}

/// Returns the directory for the Raft logs, if they have one of their own.
fn wal_dir(flags: &EtcdFlags, data_dir: &Path) -> Result<Option<PathBuf>, CliError> {
    let path = match flags.text("wal-dir") {
        "" => return Ok(None),
        path => absolute(path)?,
    };
    // That folder is etcd's: it is never changed, and may be removed after the import.
    if path.starts_with(absolute(data_dir.join("member"))?) {
        tracing::warn!("--wal-dir is in etcd's folder `member`: Kiva's logs are in --data-dir");
        return Ok(None);
    }
    Ok(Some(path))
}

/// Names the flag of a wrong setting, instead of its field in the scheduler's configuration.
fn with_flag_name(error: ServerConfigError) -> CliError {
    let ServerConfigError::Field { field, reason } = error else { return exit::from_config(error) };
    let flag = match field.rsplit('.').next().unwrap_or(field) {
        "peer-addr" => "initial-advertise-peer-urls",
        "join" => "initial-cluster",
        "log-entries-max" => "snapshot-catchup-entries",
        same => same,
    };
    CliError::usage(format!("--{flag} {reason}"))
}

/// Replaces a wildcard host by this machine, which is where etcd dials it.
fn without_wildcard(address: &str) -> String {
    match address.rsplit_once(':') {
        Some(("0.0.0.0" | "", port)) => format!("127.0.0.1:{port}"),
        Some(("[::]", port)) => format!("[::1]:{port}"),
        _ => address.to_owned(),
    }
}

fn settings(
    flags: &EtcdFlags,
    data_dir: PathBuf,
    mut etcd: EtcdConfig,
) -> Result<SchedulerConfig, CliError> {
    let name = flags.text("name").to_owned();
    // Members dial as they listen, so this URL would be dialled without TLS.
    for name in ["initial-advertise-peer-urls", "initial-cluster"] {
        if flags.text(name).contains("https://") && !flags.list("listen-peer-urls").all(is_https) {
            return Err(CliError::usage(format!("--{name} has https, --listen-peer-urls has not")));
        }
    }
    let peer_addr = match flags.addresses("listen-peer-urls")?.first() {
        Some(port) if port.starts_with(':') => format!("0.0.0.0{port}"),
        Some(address) => address.to_string(),
        None => return Err(CliError::usage("--listen-peer-urls needs a URL with a port")),
    };
    let advertised =
        flags.addresses("initial-advertise-peer-urls")?.first().map(|it| it.to_string());
    let mut members: Vec<(&str, &str)> = Vec::new();
    for member in flags.list("initial-cluster") {
        let (name, url) =
            member.split_once('=').ok_or_else(|| invalid("initial-cluster", member, "NAME=URL"))?;
        let address = address("initial-cluster", url)?;
        // Of several URLs of a member the first one counts, or the one that it advertises.
        match members.iter_mut().find(|it| it.0 == name) {
            Some(known) if advertised.as_deref() == Some(address) => known.1 = address,
            Some(_) => {}
            None => members.push((name, address)),
        }
    }
    let advertised =
        advertised.or_else(|| members.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()));
    // Port 0 is another one at each start.
    etcd.keeps_peer_url = advertised.is_none() && !peer_addr.ends_with(":0");
    if flags.text("initial-cluster-state") == "new" {
        etcd.cluster_token = flags.text("initial-cluster-token").to_owned();
    }
    // As in etcd, a member on all interfaces is alone unless it says where the others find it.
    let advertised = match advertised {
        Some(address) => Some(without_wildcard(&address)),
        None => Some(without_wildcard(&peer_addr)).filter(|it| *it != peer_addr),
    };
    let members = Vec::from_iter(members.iter().map(|(name, at)| (*name, without_wildcard(at))));
    let mut config = SchedulerConfig {
        name,
        data_dir,
        peer_addr,
        advertise_peer_addr: advertised,
        quorum_reads: flags.is_set("quorum-reads")?,
        connections: connection_settings(flags)?,
        etcd,
        ..Default::default()
    };
    match flags.text("initial-cluster-state") {
        "existing" if !has_cluster(&config.data_dir) => {
            let others =
                Vec::from_iter(members.iter().filter(|it| it.0 != config.name).map(|it| &*it.1));
            if others.is_empty() {
                return Err(CliError::usage("--initial-cluster names no other member to join"));
            }
            config.join = Some(others.join(","));
        }
        "new" | "existing" => {
            config.initial_cluster = Some(
                Vec::from_iter(members.iter().map(|(name, at)| format!("{name}={at}"))).join(","),
            );
            // Leases of leaders rely on equal ticks, so a cluster keeps its first ones.
            config.tick_ms =
                flags.number::<u32>("election-timeout")?.map(|ms| (ms / 10).clamp(10, 2_000));
        }
        other => return Err(invalid("initial-cluster-state", other, "new or existing")),
    }
    // As in etcd, these flags may be outdated once the member has data.
    if has_cluster(&config.data_dir) && config.bootstrap_mode().is_err() {
        config.initial_cluster = None;
    }
    Ok(config)
}

fn connection_settings(flags: &EtcdFlags) -> Result<ConnectionConfig, CliError> {
    let default = ConnectionConfig::default();
    // In etcd's configuration file, a duration is a number of nanoseconds.
    let duration = |name| match flags.text(name).parse::<u64>() {
        Ok(nanoseconds) => Ok(nanoseconds.div_ceil(1_000_000)),
        Err(_) => duration_ms(name, flags.text(name)),
    };
    Ok(ConnectionConfig {
        max_connections: flags.number("max-connections")?.unwrap_or(default.max_connections),
        max_concurrent_streams: match flags.number("max-concurrent-streams")? {
            None => default.max_concurrent_streams,
            // As in etcd, that is no limit.
            Some(0) => u32::MAX,
            Some(streams) => streams,
        },
        keepalive_interval_ms: duration("grpc-keepalive-interval")?,
        keepalive_timeout_ms: duration("grpc-keepalive-timeout")?,
    })
}

fn api_settings(flags: &EtcdFlags, bound: &[String]) -> Result<EtcdConfig, CliError> {
    const RETENTION: &str = "auto-compaction-retention";
    const PROGRESS: &str = "watch-progress-notify-interval";
    if bound.is_empty() {
        return Err(invalid("listen-client-urls", "", "a URL"));
    }
    let default = EtcdConfig::default();
    let (retention_ms, retention_revisions) =
        match (flags.text("auto-compaction-mode"), flags.number::<u64>(RETENTION)) {
            ("revision", Ok(revisions)) => (0, revisions.unwrap_or(0)),
            ("revision", Err(_)) => {
                duration_ms(RETENTION, flags.text(RETENTION))?;
                tracing::warn!("as in etcd, a duration in the mode `revision` compacts nothing");
                (0, 0)
            }
            ("periodic", Ok(hours)) => (hours.unwrap_or(0).saturating_mul(3_600_000), 0),
            ("periodic", Err(_)) => (duration_ms(RETENTION, flags.text(RETENTION))?, 0),
            (other, _) => {
                return Err(invalid("auto-compaction-mode", other, "periodic or revision"));
            }
        };
    Ok(EtcdConfig {
        max_request_bytes: flags.number("max-request-bytes")?.unwrap_or(default.max_request_bytes),
        max_txn_ops: flags.number("max-txn-ops")?.unwrap_or(default.max_txn_ops),
        // A negative quota is none, too.
        quota_bytes: flags
            .number::<i64>("quota-backend-bytes")?
            .map_or(0, |it| it.max(0).unsigned_abs()),
        progress_interval_ms: match duration_ms(PROGRESS, flags.text(PROGRESS))? {
            0 => default.progress_interval_ms,
            ms => ms,
        },
        retention_ms,
        retention_revisions,
        token_ttl_ms: match flags.list("auth-token").find_map(|option| option.strip_prefix("ttl="))
        {
            Some(ttl) => duration_ms("auth-token", ttl)?,
            None => flags
                .number::<u32>("auth-token-ttl")?
                .map_or(default.token_ttl_ms, |it| u64::from(it) * 1_000),
        },
        bcrypt_cost: flags.number("bcrypt-cost")?.unwrap_or(default.bcrypt_cost),
        cache_bytes: flags.number("cache-bytes")?.unwrap_or(default.cache_bytes),
        log_entries_max: flags
            .number("snapshot-catchup-entries")?
            .unwrap_or(default.log_entries_max),
        standalone_urls: match &flags.addresses("advertise-client-urls")?[..] {
            [] if flags.text("advertise-client-urls").is_empty() => bound.to_vec(),
            _ => {
                let advertised = flags.list("advertise-client-urls");
                advertised.map(|url| url.trim_end_matches('/').to_owned()).collect()
            }
        },
        has_jwt_tokens: flags.list("auth-token").next() == Some("jwt"),
        skips_hash_check: flags.is_set("skip-hash-check")?,
        has_certificate_users: flags.is_set("client-cert-auth")?,
        restore_from: Some(flags.text("restore-from"))
            .filter(|it| !it.is_empty())
            .map(PathBuf::from),
        cors_origins: flags.list("cors").map(str::to_owned).collect(),
        learners_max: flags.number("max-learners")?,
        ..default
    })
}

impl ServerHandle for EtcdServers {
    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.member.address()]
    }

    fn ready(&self) -> BoxFuture<'static, ()> {
        let etcd = self.member.etcd().clone();
        Box::pin(async move {
            etcd.ready().await;
            // Tools wait for these words.
            tracing::info!("ready to serve client requests");
        })
    }

    fn reload(&self) {
        self.member.monitor().reload_certificates();
    }

    fn failed(&self) -> BoxFuture<'static, ()> {
        self.member.failed().boxed()
    }

    fn outcome(&self) -> Option<Result<(), CliError>> {
        ServerHandle::outcome(&self.member)
    }

    fn join(self) -> Result<(), CliError> {
        self.others.into_iter().for_each(RunningServer::join);
        self.member.join().map_err(exit::from_scheduler_start)
    }
}
