//! `kiva ctl`: administration of a cluster.
//!
//! Each file implements the subcommands of one resource: they send a request with the client
//! library and print the result. `log` and `data` read the directory of a stopped store instead.

mod auth;
mod backup;
mod cluster;
mod compact;
mod config;
mod data;
mod debug;
pub(crate) mod delete_range;
mod drain;
mod events;
pub(crate) mod help;
mod hot;
mod http;
mod keyspace;
mod log;
mod member;
mod operator;
mod raw;
mod recover;
mod region;
mod region_check;
mod region_tree;
mod restore;
mod rule;
mod salvage;
mod scan;
mod status;
mod store;
mod tso;
mod txn;
mod upgrade;

use clap::{Args, Subcommand};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;

use crate::runtime;

/// Default of `--keyspace`.
const DEFAULT_KEYSPACE: &str = "DEFAULT";

/// Flags of `kiva ctl`.
#[derive(Debug, Args)]
pub(crate) struct CtlArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Print one JSON object per line
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: CtlCommand,
}

#[derive(Debug, Subcommand)]
enum CtlCommand {
    /// Show health, bottleneck, data and moves; exit status 1 unless the cluster is healthy
    Status,
    /// Show an overview: members, stores, running operators
    Cluster,
    /// Show what has happened: lost nodes, permits, repairs, upgrades, settings, backups
    Events(events::EventsArgs),
    /// Collect what each node knows, for a bug report
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    /// Read and write raw keys
    Raw(raw::RawArgs),
    /// Read and write keys in transactions
    Txn(txn::TxnArgs),
    /// Show committed transactions as they happen, in commit order
    Watch(kiva_dump::WatchArgs),
    /// Show, split, merge and move regions
    Region(region::RegionArgs),
    /// Show and configure stores
    Store(store::CtlStoreArgs),
    /// Inspect the Raft log of a stopped store
    Log(log::LogArgs),
    /// Inspect the data of a stopped store
    Data(data::DataArgs),
    /// Show, add and cancel operators, the scheduler's changes of regions
    Operator(operator::OperatorArgs),
    /// Show, pause and resume the background tasks of the scheduler
    Scheduler(config::SchedulerTaskArgs),
    /// Show and change the settings of the scheduler
    Config(config::ConfigArgs),
    /// Show and change placement rules
    Rule(rule::RuleArgs),
    /// Show and create keyspaces, for API version 2
    Keyspace(keyspace::KeyspaceArgs),
    /// Show the stores with the highest load
    Hot(hot::HotArgs),
    /// Show, add and remove members of the scheduler
    Member(member::MemberArgs),
    /// Prepare a zone for maintenance
    #[command(subcommand)]
    Zone(drain::ZoneCommand),
    /// Check, watch and finish a rolling upgrade
    Upgrade(upgrade::UpgradeArgs),
    /// Show, add and remove users, and give them roles
    #[command(subcommand)]
    User(auth::UserCommand),
    /// Show, add and remove roles, and give them permissions on keys
    #[command(subcommand)]
    Role(auth::RoleCommand),
    /// Enable and disable authorization, and test permissions
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// Get timestamps from the timestamp oracle
    Tso(tso::TsoArgs),
    /// Import keys and values from a CSV, JSON lines or text file
    Import(kiva_dump::ImportArgs),
    /// Export keys and values to a CSV, JSON lines or text file
    Export(kiva_dump::ExportArgs),
    /// Back up to a folder or to S3; show, verify and remove backups
    Backup(backup::BackupArgs),
    /// Restore a backup, or any moment of its log
    Restore(restore::RestoreArgs),
    /// Recover after a majority of stores or scheduler members is lost for good
    Recover(recover::RecoverArgs),
    /// Catches `ctl get` and similar commands, to suggest `ctl raw get` and `ctl txn get`
    #[command(hide = true, name = "get")]
    #[command(aliases = ["put", "set", "delete", "del", "rm", "scan", "delete-range"])]
    Keys {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        _rest: Vec<String>,
    },
}

/// Connects to the cluster and runs the command.
pub(crate) fn run(args: CtlArgs) -> Result<ExitStatus, CliError> {
    runtime::block_on(async {
        let mut out = Output::new(args.json);
        let connection = &args.connection;
        let status = match args.command {
            CtlCommand::Status => status::run(connection, &mut out).await,
            CtlCommand::Cluster => cluster::run(connection, &mut out).await,
            CtlCommand::Events(args) => events::run(&args, connection, &mut out).await,
            CtlCommand::Debug(command) => debug::run(command, connection, &mut out).await,
            CtlCommand::Zone(command) => drain::run_zone(command, connection, &mut out).await,
            CtlCommand::Raw(args) => raw::run(args, connection, &mut out).await,
            CtlCommand::Txn(args) => txn::run(args, connection, &mut out).await,
            CtlCommand::Watch(args) => kiva_dump::watch(&args, connection, &mut out).await,
            CtlCommand::Region(args) => region::run(args, connection, &mut out).await,
            CtlCommand::Store(args) => store::run(&args, connection, &mut out).await,
            CtlCommand::Log(args) => log::run(&args, &mut out),
            CtlCommand::Data(args) => data::run(&args, &mut out),
            CtlCommand::Operator(args) => operator::run(&args, connection, &mut out).await,
            CtlCommand::Scheduler(args) => config::run_tasks(&args, connection, &mut out).await,
            CtlCommand::Config(args) => config::run_config(&args, connection, &mut out).await,
            CtlCommand::Rule(args) => rule::run(args, connection, &mut out).await,
            CtlCommand::Recover(args) => recover::run(args, connection, &mut out).await,
            CtlCommand::Keyspace(args) => keyspace::run(&args, connection, &mut out).await,
            CtlCommand::Hot(args) => hot::run(&args, connection, &mut out).await,
            CtlCommand::Member(args) => member::run(&args, connection, &mut out).await,
            CtlCommand::Upgrade(args) => upgrade::run(&args, connection, &mut out).await,
            CtlCommand::User(command) => auth::run_user(command, connection, &mut out).await,
            CtlCommand::Role(command) => auth::run_role(command, connection, &mut out).await,
            CtlCommand::Auth(command) => auth::run_auth(command, connection, &mut out).await,
            CtlCommand::Tso(args) => tso::run(&args, connection, &mut out).await,
            CtlCommand::Import(args) => kiva_dump::import(&args, connection, &mut out).await,
            CtlCommand::Export(args) => kiva_dump::export(&args, connection, &mut out).await,
            CtlCommand::Backup(args) => backup::run(args, connection, &mut out).await,
            CtlCommand::Restore(args) => restore::run(&args, connection, &mut out).await,
            CtlCommand::Keys { .. } => Err(CliError::usage(
                "use `kiva ctl raw get`, `put`, … for raw keys, and `kiva ctl txn get`, `put`, … \
                 for transactions",
            )),
        };
        out.finish(status.map_err(add_api_version_hint))
    })?
}

/// Adds the required `--api-version` to the error of a mismatch.
fn add_api_version_hint(mut failure: CliError) -> CliError {
    let api_version = failure.message.split_once("cluster of API version ");
    let api_version = api_version.and_then(|(_, rest)| rest.split_whitespace().next());
    if let Some(api_version) = api_version.filter(|_| failure.message.contains("marked as")) {
        failure.message = format!("{}: use --api-version {api_version}", failure.message);
    }
    failure
}
