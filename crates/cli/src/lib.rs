//! `kiva`: one binary for servers, administration and benchmarks.
//!
//! ```text
//!  playground   a cluster in one process
//!  scheduler    a member of the scheduler
//!  store        a store
//!  etcd         a member that serves etcd's API alone
//!  cert         certificates for TLS
//!  ctl          administration, import and export
//!  bench        benchmarks with verification of the data
//!  completion   scripts for shells
//!  man          manual pages
//! ```
//!
//! Flags, exit statuses ([`ExitStatus`]) and the `ready` line are a stable interface for
//! scripts. Results go to stdout, everything else to stderr.

mod allocator;
mod cert;
mod check_config;
mod ctl;
#[cfg(test)]
mod documented;
mod echo;
mod etcd;
mod exit;
mod logs;
mod manual;
mod playground;
#[cfg(test)]
mod reference;
mod runtime;
mod scheduler;
mod security;
mod serve;
mod signals;
mod store;
mod systemd;
mod umask;

use std::io::Write;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, wants_colour};

/// Release and commit of this build.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("BUILD_COMMIT"), ")");

/// Distributed transactional key-value store, compatible with TiKV
#[derive(Debug, Parser)]
#[command(
    name = "kiva",
    version = VERSION,
    propagate_version = true,
    subcommand_required = true,
    arg_required_else_help = true,
    after_help = "Exit status: 0 success, 1 refused or not found, 2 usage error, 3 unreachable or \
timed out, 4 outcome unknown, 5 conflict (only with `ctl txn --detailed-exit-code`).

Examples:
  kiva playground                       a cluster on 127.0.0.1:2379 until Ctrl-C
  kiva ctl raw put fruit apple          in another terminal
  kiva ctl raw get fruit
  kiva bench --workload raw-get --clients 64"
)]
struct Kiva {
    #[command(flatten)]
    log: logs::LogArgs,
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Start a cluster in one process, for development and tests
    Playground(playground::PlaygroundArgs),
    /// Start a member of the scheduler
    Scheduler(scheduler::SchedulerArgs),
    /// Start a store
    Store(store::StoreArgs),
    /// Start a replacement for etcd, with its flags
    Etcd(etcd::EtcdArgs),
    /// Create a CA, and certificates for nodes and clients
    Cert(cert::CertArgs),
    /// Administer a cluster: data, regions, stores, members, configuration, import and export
    Ctl(ctl::CtlArgs),
    /// Run a benchmark and verify the data afterwards
    Bench(kiva_bench::BenchArgs),
    /// Print a completion script for a shell
    Completion(manual::CompletionArgs),
    /// Write the manual pages
    Man(manual::ManArgs),
    /// Start a server without storage, for `kiva bench --target echo`
    #[command(hide = true)]
    Echo(echo::EchoArgs),
    /// Replace the live data again and again, to see how a store ages
    #[command(hide = true)]
    Churn(kiva_bench::ChurnArgs),
    /// Load a new scheduler with the heartbeats of stores that do not exist
    #[command(hide = true)]
    FakeStores(kiva_bench::FakeStoresArgs),
}

/// Runs the command that the arguments of the process name.
pub fn main() -> ExitCode {
    let mut words: Vec<_> = std::env::args_os().collect();
    // A link with this name stands in for etcd's binary.
    if words.first().is_some_and(|program| std::path::Path::new(program).ends_with("etcd")) {
        words.insert(1, "etcd".into());
    }
    let matches = command().try_get_matches_from(words);
    let result = match matches.and_then(|matches| Kiva::from_arg_matches(&matches)) {
        Ok(kiva) => run(kiva),
        Err(error) if error.use_stderr() => error.exit(),
        Err(help) => print_help(&help),
    };
    match result {
        Ok(status) => status.into(),
        Err(failure) => {
            logs::copy_to_file(&failure);
            report(&failure);
            failure.status.into()
        }
    }
}

fn command() -> clap::Command {
    Kiva::command().mut_subcommand("ctl", ctl::help::with_groups)
}

/// Prints the help or the version, which clap returns as an error.
fn print_help(help: &clap::Error) -> Result<ExitStatus, CliError> {
    let text = help.render();
    let is_coloured = wants_colour(&std::io::stdout());
    Output::print(if is_coloured { text.ansi().to_string() } else { text.to_string() })
}

fn run(kiva: Kiva) -> Result<ExitStatus, CliError> {
    let is_server = matches!(
        kiva.command,
        CliCommand::Playground(_) | CliCommand::Scheduler(_) | CliCommand::Store(_)
    );
    // Manual pages and certificates are public, and private keys have a mode of their own.
    if !matches!(kiva.command, CliCommand::Cert(_) | CliCommand::Man(_)) {
        umask::make_private();
    }
    // Info messages of a client command would distract from its result.
    if !matches!(kiva.command, CliCommand::Etcd(_)) {
        logs::start(&kiva.log, if is_server { "info" } else { "warn" })?;
    }
    if is_server {
        allocator::give_back_early();
    }
    match kiva.command {
        CliCommand::Playground(args) => playground::run(args),
        CliCommand::Scheduler(args) => scheduler::run(args),
        CliCommand::Store(args) => store::run(args),
        CliCommand::Etcd(args) => etcd::run(args, kiva.log),
        CliCommand::Cert(args) => cert::run(args),
        CliCommand::Ctl(args) => ctl::run(args),
        CliCommand::Bench(args) => kiva_bench::run(args),
        CliCommand::Completion(args) => manual::print_completion(&args, command()),
        CliCommand::Man(args) => manual::write_pages(&args, command()),
        CliCommand::Echo(args) => echo::run(&args),
        CliCommand::FakeStores(args) => kiva_bench::run_fake_stores(&args),
        CliCommand::Churn(args) => kiva_bench::run_churn(&args),
    }
}

/// Prints the error and its hint to stderr.
fn report(failure: &CliError) {
    let mut err = std::io::stderr().lock();
    // An error of stderr itself cannot be reported.
    let _ = writeln!(err, "kiva: {}", failure.message);
    if let Some(advice) = &failure.hint {
        let _ = writeln!(err, "      {advice}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Kiva::command().debug_assert();
    }
}
