//! `kiva etcd takeover`: the last step of a migration from a running etcd.

use std::io::{self, IsTerminal};

use clap::{ArgAction, Args};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Colour, Output, Table, printable, thousands};
use kiva_console::progress;
use kiva_net::TlsFiles;
use kiva_server_etcd::{FollowConfig, TakeoverCall, TakeoverPhase, TakeoverReport};
use tonic::{Code, Status};

use super::flags::{address, is_https};
use crate::ctl::delete_range::is_confirmed;

const STOP_ETCD: &str = "Point the clients at Kiva, and stop etcd now: it still answers reads and \
                         watches with outdated data, and renews leases.";

/// Flags of `kiva etcd takeover`.
#[derive(Debug, Args)]
#[command(after_help = "The cluster was started with --follow. Exit status 0 means that it has \
taken over, or with --check that both sides are equal.

Examples:
  kiva etcd takeover --endpoints http://a:2379,http://b:2379 --check
  kiva etcd takeover --endpoints http://a:2379,http://b:2379")]
pub(super) struct TakeoverArgs {
    /// Client URLs of Kiva's members, not of etcd's [env: ETCDCTL_ENDPOINTS]
    #[arg(long, value_name = "URL,…")]
    endpoints: Option<String>,
    /// Compare and show the plan, and change nothing
    #[arg(long, conflicts_with = "force")]
    check: bool,
    /// If etcd is lost: take over with what has arrived, without a comparison and a fence
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long)]
    yes: bool,
    /// User with the role root, if authentication is enabled [env: ETCDCTL_USER]
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// Password of that user [env: ETCDCTL_PASSWORD]
    #[arg(long)]
    password: Option<String>,
    /// CA of Kiva's members [env: ETCDCTL_CACERT]
    #[arg(long, value_name = "FILE")]
    cacert: Option<String>,
    /// Client certificate [env: ETCDCTL_CERT]
    #[arg(long, value_name = "FILE")]
    cert: Option<String>,
    /// Key of that certificate [env: ETCDCTL_KEY]
    #[arg(long, value_name = "FILE")]
    key: Option<String>,
    /// Print version
    // `kiva etcd` has a flag of its own, and disables clap's for its subcommands too.
    #[arg(long, action = ArgAction::Version)]
    version: (),
}

/// Runs the command.
pub(super) fn run(args: &TakeoverArgs) -> Result<ExitStatus, CliError> {
    let mut out = Output::new(false);
    let taken_over = take_over(args, &mut out);
    out.finish(taken_over.map(|()| ExitStatus::Done))
}

fn take_over(args: &TakeoverArgs, out: &mut Output) -> Result<(), CliError> {
    let call = TakeoverCall::start(args.cluster()?, args.force)?;
    let plan = await_plan(&call).map_err(before_confirmation)?;
    if plan.phase() == TakeoverPhase::DoneBefore {
        return Ok(print_done_before(&plan, args, out)?);
    }
    if args.force {
        print_forced_plan(&plan, out)?;
    } else {
        print_plan(&plan, out)?;
    }
    if args.check {
        return Ok(
            out.coloured_line(Colour::Green, "OK: both sides are equal. Nothing was changed.")?
        );
    }
    out.flush()?;
    if !args.yes {
        ask()?;
    }
    call.confirm();
    let done = call.next_report().map_err(after_confirmation)?;
    let revision = done.revision;
    if args.force {
        let result = format!("Kiva has taken over by force at revision {revision}.");
        out.coloured_line(Colour::Yellow, &result)?;
        out.line("Make sure that etcd is stopped and stays so, and point the clients at Kiva.")?;
    } else {
        let result = format!(
            "OK: Kiva has taken over at revision {revision}, equal to etcd. Writers paused for \
             {} ms.",
            done.pause_us.div_ceil(1_000)
        );
        out.coloured_line(Colour::Green, &result)?;
        out.line(STOP_ETCD)?;
    }
    Ok(())
}

impl TakeoverArgs {
    fn cluster(&self) -> Result<FollowConfig, CliError> {
        let endpoints = or_variable(&self.endpoints, "ETCDCTL_ENDPOINTS")
            .ok_or_else(|| CliError::usage("--endpoints has to name client URLs of Kiva"))?;
        let ca = or_variable(&self.cacert, "ETCDCTL_CACERT");
        // As in etcdctl, an endpoint without a scheme has TLS if there is a CA.
        let scheme = if ca.is_some() { "https" } else { "http" };
        let mut addresses = Vec::new();
        let mut has_tls = false;
        for endpoint in endpoints.split(',') {
            let url = match endpoint.split_once("://") {
                Some(_) => endpoint.to_owned(),
                None => format!("{scheme}://{endpoint}"),
            };
            addresses.push(address("endpoints", &url)?.to_owned());
            has_tls |= is_https(&url);
        }
        let tls = if has_tls { Some(self.tls_files(ca)?) } else { None };
        Ok(FollowConfig { addresses, tls, user: self.credentials()? })
    }

    fn tls_files(&self, ca: Option<String>) -> Result<TlsFiles, CliError> {
        let cert = or_variable(&self.cert, "ETCDCTL_CERT");
        match (ca, cert, or_variable(&self.key, "ETCDCTL_KEY")) {
            (Some(ca), Some(cert), Some(key)) => Ok(TlsFiles::new(ca, cert, key)),
            (Some(ca), None, None) => Ok(TlsFiles::default().with_ca(ca)),
            _ => Err(CliError::usage("https goes with --cacert, and --cert with --key")),
        }
    }

    fn credentials(&self) -> Result<Option<(String, String)>, CliError> {
        let Some(user) = or_variable(&self.user, "ETCDCTL_USER") else { return Ok(None) };
        if let Some(password) = or_variable(&self.password, "ETCDCTL_PASSWORD") {
            return Ok(Some((user, password)));
        }
        match user.split_once(':') {
            Some((name, password)) => Ok(Some((name.to_owned(), password.to_owned()))),
            None => Err(CliError::usage("--user needs NAME:PASSWORD, or --password")),
        }
    }
}

fn or_variable(flag: &Option<String>, variable: &str) -> Option<String> {
    flag.clone().or_else(|| std::env::var(variable).ok()).filter(|value| !value.is_empty())
}

/// Shows the progress of the comparison, and returns the first report after it.
fn await_plan(call: &TakeoverCall) -> Result<TakeoverReport, Status> {
    let bar = progress::over_count(0, "comparing keys");
    let last = loop {
        match call.next_report() {
            Ok(report) if report.phase() == TakeoverPhase::Comparing => {
                bar.set_length(report.keys_total.max(report.keys));
                bar.set_position(report.keys);
            }
            last => break last,
        }
    };
    bar.finish_and_clear();
    last
}

fn print_plan(plan: &TakeoverReport, out: &mut Output) -> io::Result<()> {
    out.line(&format!("Kiva and etcd are equal at revision {}:\n", plan.revision))?;
    let mut table = Table::new(&["COMPARED", "FOUND", "WITH"]);
    let authentication = if plan.is_auth_enabled { "on" } else { "off" };
    for (subject, found, details) in [
        ("keys", thousands(plan.keys), "values, revisions, versions and leases"),
        ("changes meanwhile", thousands(plan.changes), "the same"),
        ("leases", thousands(plan.leases), "granted TTLs"),
        ("users", thousands(plan.users), "password hashes and roles"),
        ("roles", thousands(plan.roles), "permissions"),
        ("authentication", authentication.to_owned(), ""),
    ] {
        table.row([subject.to_owned(), found, details.to_owned()]);
    }
    out.table(&table)?;
    if plan.was_fenced {
        let warning = "\netcd refuses writes since an earlier attempt. To stay there, run \
                       `etcdctl alarm disarm` on it.";
        out.coloured_line(Colour::Yellow, warning)?;
    }
    out.line(
        "\nPlan:
  1. Raise the alarm CORRUPT on etcd. It then refuses writes, but still answers reads.
  2. Compare the last changes, leases and users. If they differ, remove the alarm again.
  3. Serve from etcd's last revision. Later writes do not reach etcd.\n",
    )
}

fn print_forced_plan(plan: &TakeoverReport, out: &mut Output) -> io::Result<()> {
    if !plan.stop_reason.is_empty() {
        let reason = printable(&plan.stop_reason);
        out.coloured_line(Colour::Red, &format!("Kiva has stopped following, because {reason}."))?;
    }
    out.coloured_line(Colour::Yellow, &describe_source(plan))?;
    out.line(&format!(
        "\nPlan: serve from revision {}, or what has arrived by then. Nothing is compared, and \
         etcd is not fenced.\nWrites that have not arrived are lost.\n",
        plan.revision
    ))
}

fn print_done_before(
    report: &TakeoverReport,
    args: &TakeoverArgs,
    out: &mut Output,
) -> io::Result<()> {
    if args.force {
        out.line("Kiva has taken over before. Nothing was changed.")?;
        return out.coloured_line(Colour::Yellow, &describe_source(report));
    }
    let result = format!(
        "OK: Kiva has taken over before, at revision {}. etcd is still there, and refuses writes.",
        report.revision
    );
    out.coloured_line(Colour::Green, &result)?;
    out.line(STOP_ETCD)
}

fn describe_source(report: &TakeoverReport) -> String {
    if report.source_revision == 0 {
        return "etcd does not answer.".to_owned();
    }
    let writes = if report.was_fenced { "refuses" } else { "accepts" };
    format!("etcd is running at revision {}, and {writes} writes.", report.source_revision)
}

fn ask() -> Result<(), CliError> {
    let declined = CliError::refused("nothing was changed");
    if !io::stdin().is_terminal() {
        return Err(declined.with_hint("read the plan above, and confirm it with --yes"));
    }
    if is_confirmed("take over?", &mut io::stdin().lock(), &mut io::stderr().lock())? {
        return Ok(());
    }
    Err(declined)
}

fn before_confirmation(status: Status) -> CliError {
    let message = printable(status.message());
    match status.code() {
        Code::FailedPrecondition => CliError::refused(message),
        Code::Unimplemented => CliError::refused("--endpoints names etcd, or an older Kiva")
            .with_hint("name client URLs of the Kiva members that were started with --follow"),
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated => {
            CliError::refused(message).with_hint("it needs a user with the role root: see --user")
        }
        _ => CliError::new(ExitStatus::Unreachable, message)
            .with_hint("nothing was changed; check --endpoints, and with TLS --cacert and --cert"),
    }
}

fn after_confirmation(status: Status) -> CliError {
    let message = printable(status.message());
    if status.code() == Code::FailedPrecondition {
        return CliError::refused(message);
    }
    CliError::new(ExitStatus::Unknown, message)
        .with_hint("the outcome is unknown, and etcd may refuse writes: repeat this command")
}
