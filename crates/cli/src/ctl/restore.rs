//! `kiva ctl restore`: writes a backup into a cluster.

use std::num::NonZeroU64;
use std::path::PathBuf;

use clap::Args;
use indicatif::HumanBytes;
use kiva_backup::time::{format_time, parse_time};
use kiva_backup::{
    BackupError, BackupJob, ClusterChanges, PrefixRewrite, RestoreReport, RestoreRequest,
    RestoreState, unfinished_restore,
};
use kiva_base::Timestamp;
use kiva_client::rpc::MetadataChange;
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, counted, note, printable};
use serde_json::{Value, json};

use super::backup::flags::{
    ConcurrencyArg, SelectionArgs, ViaArg, connect, named, open_location, parse_rate,
};
use super::backup::inspect::describe;
use super::backup::report::StageBar;
use crate::exit;

/// Flags of `kiva ctl restore`.
#[derive(Debug, Args)]
#[command(after_help = "The ranges to restore must be empty, and clients must leave them alone \
until the command has ended. An interrupted restore is shown by `kiva ctl cluster`, and the same \
command completes it.

Examples:
  kiva ctl restore /backups/shop --dry-run
  kiva ctl restore /backups/shop 2026-08-22T02-00-00.120Z
  kiva ctl restore /backups/shop --at 2026-08-22T14:02:11Z --prefix orders/ --to-prefix old/")]
pub(crate) struct RestoreArgs {
    /// Folder, or s3://BUCKET/PATH
    #[arg(required_unless_present = "abandon")]
    location: Option<String>,
    /// Name of the backup [default: the latest, with the log after it]
    name: Option<String>,
    /// Moment to restore, such as 2026-08-22T14:02:11Z; between backups it needs the log
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<Timestamp>,
    /// File with the key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Series, if the location has several: one from `backup list`, or `latest`
    #[arg(long, value_name = "ID")]
    series: Option<String>,
    /// Replace the --prefix of the keys with this one; without --prefix, put it before all keys
    #[arg(long, value_name = "KEY", conflicts_with_all = ["start", "end"])]
    to_prefix: Option<String>,
    /// Write the keys of --only-keyspace into this keyspace, which is created if necessary
    #[arg(long, value_name = "NAME", requires = "only_keyspace")]
    to_keyspace: Option<String>,
    /// Leave out users, settings, placement rules, resource groups and etcd's keys
    #[arg(long)]
    no_metadata: bool,
    /// Restore `replicas` and placement rules even if they may lower replication or isolation
    #[arg(long, conflicts_with = "no_metadata")]
    allow_weaker_placement: bool,
    /// Check the cluster and show the extent, without writing
    #[arg(long)]
    dry_run: bool,
    /// Give up the unfinished restore of the cluster; the keys that it has written stay
    #[arg(long, conflicts_with_all = ["location", "dry_run"])]
    abandon: bool,
    /// Most bytes of keys and values per second; 0 for no limit
    #[arg(long, value_name = "SIZE", value_parser = parse_rate, default_value = "0")]
    rate_limit: u64,
    #[command(flatten)]
    via: ViaArg,
    #[command(flatten)]
    concurrency: ConcurrencyArg,
    #[command(flatten)]
    selection: SelectionArgs,
}

/// Runs the command.
pub(crate) async fn run(
    args: &RestoreArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let Some(location) = &args.location else { return abandon(connection, out).await };
    let request = request(args)?;
    let location = open_location(location, args.key_file.as_deref())?;
    let bar = StageBar::new();
    let location = location.with_series(args.series.clone());
    let limits = args.concurrency.with_rate(NonZeroU64::new(args.rate_limit));
    let client = connect(connection).await?;
    let job = BackupJob::new(client.clone(), &location, limits, &bar).await;
    let job = args.via.apply(job.map_err(exit::from_backup)?, &client, connection, false).await?;
    let report =
        if args.dry_run { job.plan_restore(&request).await } else { job.restore(&request).await };
    // A failed batch is rolled back in the background.
    client.close().await;
    bar.finish();
    show(&report.map_err(exit::from_backup)?, args, out)?;
    Ok(ExitStatus::Done)
}

fn request(args: &RestoreArgs) -> Result<RestoreRequest, CliError> {
    // Under a new prefix the keys overwrite nothing.
    if args.to_prefix.is_none() {
        args.selection.check_prefix()?;
    }
    let scope = args.selection.scope()?;
    let to = args.to_prefix.as_deref().map(|to| args.selection.parse_key(to)).transpose()?;
    // Also protects against an unset shell variable.
    if to.as_ref().is_some_and(|to| to.is_empty()) {
        return Err(CliError::usage("--to-prefix must not be empty"));
    }
    Ok(RestoreRequest {
        backup: named(args.name.as_deref()).map(str::to_owned),
        at: args.at,
        skips_metadata: args.no_metadata,
        allows_weaker_placement: args.allow_weaker_placement,
        rewrite: to.map(|to| PrefixRewrite { from: scope.range.start().clone(), to }),
        to_keyspace: args.to_keyspace.clone(),
        scope,
    })
}

fn show(report: &RestoreReport, args: &RestoreArgs, out: &mut Output) -> Result<(), CliError> {
    let time = format_time(report.timestamp);
    let backup = &report.backup;
    if out.is_json() {
        out.object(&json!({
            "backup": backup,
            "timestamp": report.timestamp.0,
            "time": time,
            "raw_timestamp": report.raw_timestamp.map(|ts| ts.0),
            "files": report.files,
            "size": report.size,
            "metadata_records": report.metadata,
            "created_keyspaces": report.changes.keyspaces,
            "changed_settings": Value::from_iter(report.changes.made.iter().map(change_object)),
            "skipped_settings": Value::from_iter(report.changes.left_out.iter().map(change_object)),
            "resumed": report.is_resumed,
            "inexact": report.inexact.iter().map(describe).collect::<Vec<_>>(),
            "keys": (!args.dry_run).then_some(report.keys),
        }))?;
    } else if args.dry_run {
        let verb = if report.is_resumed { "continue to restore" } else { "restore" };
        let files = counted(report.files, "file");
        let size = HumanBytes(report.size);
        out.line(&format!("would {verb} {backup} as of {time}: {files}, {size}"))?;
        report.targets.iter().try_for_each(|set| out.line(&format!("  {}", describe(set))))?;
    } else {
        let keys = counted(report.keys, "key");
        out.line(&format!("restored and verified {keys} as of {time}, from {backup}"))?;
    }
    if !out.is_json() {
        show_changes(&report.changes, args, out)?;
    }
    out.flush()?;
    if !report.changes.left_out.is_empty() {
        let changes =
            Vec::from_iter(report.changes.left_out.iter().map(describe_change)).join("\n  ");
        note(&format!(
            "left out, because they may lower replication or isolation:\n  {changes}\n\
             --allow-weaker-placement restores them; afterwards, use `kiva ctl config set` and \
             `kiva ctl rule put`"
        ));
    }
    if let Some(raw) = report.raw_timestamp.map(format_time).filter(|raw| *raw != time) {
        note(&format!("raw keys are as of {raw} instead: they have no history"));
    }
    if !report.inexact.is_empty() {
        let ranges = Vec::from_iter(report.inexact.iter().map(describe)).join("\n  ");
        note(&format!(
            "an import, a range deletion, a recovery or an upgrade ran around that moment, so \
             these may be incomplete and are not verified; --at chooses another moment:\n  {ranges}"
        ));
    }
    if report.is_partial {
        note("the backup has only a selection of the keys of its cluster");
    } else if report.metadata.is_none() {
        note("the backup is too old to have users, rules and settings: set them up again");
    }
    if let Some(records @ 1..) = report.metadata {
        note(&format!(
            "with {} of users, rules, settings and etcd's keys",
            counted(records, "record")
        ));
    }
    if report.files == 0 || (!args.dry_run && report.keys == 0) {
        note("the backup has none of the selected keys at that moment");
    }
    Ok(())
}

/// Lists what the restore changes besides the keys.
fn show_changes(
    changes: &ClusterChanges,
    args: &RestoreArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let keyspaces =
        changes.keyspaces.iter().map(|name| format!("keyspace {}: added", printable(name)));
    let lines = Vec::from_iter(keyspaces.chain(changes.made.iter().map(describe_change)));
    if !lines.is_empty() {
        out.line(if args.dry_run {
            "would change in the cluster:"
        } else {
            "changed in the cluster:"
        })?;
    }
    for line in lines {
        out.line(&format!("  {line}"))?;
    }
    Ok(())
}

fn describe_change(change: &MetadataChange) -> String {
    let risk = change.risk.as_ref().map_or(String::new(), |risk| format!(" ({risk})"));
    printable(&format!("{}{risk}", change.description))
}

fn change_object(change: &MetadataChange) -> Value {
    let name = String::from_utf8_lossy(&change.key);
    json!({ "name": name, "change": change.description, "risk": change.risk })
}

async fn abandon(connection: &ConnectionArgs, out: &mut Output) -> Result<ExitStatus, CliError> {
    let client = connect(connection).await?;
    match unfinished_restore(&client).await {
        Ok(None) => return Err(CliError::refused("the cluster has no unfinished restore")),
        Ok(Some(_)) | Err(BackupError::Unfinished(_)) => {
            RestoreState::abandon(&client).await.map_err(exit::from_backup)?
        }
        Err(error) => return Err(exit::from_backup(error)),
    }
    let done = || "abandoned the restore; the keys that it has written are incomplete".to_owned();
    out.answer(&json!({ "abandoned": true }), done)?;
    Ok(ExitStatus::Done)
}
