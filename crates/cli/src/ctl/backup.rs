//! `kiva ctl backup`: creates, inspects and removes backups.

pub(super) mod flags;
pub(super) mod inspect;
mod log;
pub(super) mod report;

use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use humantime::parse_duration;
use indicatif::HumanBytes;
use kiva_backup::time::{format_time, parse_time};
use kiva_backup::{BackupBase, BackupError, BackupJob, BackupRequest, Retention};
use kiva_base::Timestamp;
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, counted, note};
use serde_json::json;

use flags::{
    CompressionArg, ConcurrencyArg, LocationArgs, SelectionArgs, ViaArg, connect, in_zone,
    open_location, parse_rate, start_job,
};
use report::StageBar;

use crate::exit;

/// Flags of `kiva ctl backup`.
#[derive(Debug, Args)]
#[command(after_help = "A location is a folder on this machine, or s3://BUCKET/PATH with the \
optional parameters endpoint=URL and region=NAME. Credentials for S3 come from AWS_ACCESS_KEY_ID \
and AWS_SECRET_ACCESS_KEY; with the parameter credentials=role, from the role of this machine.

Examples:
  kiva ctl backup create /backups/shop --hold 25h
  kiva ctl backup create /backups/shop --incremental --hold 25h
  kiva ctl backup create 's3://backups/shop?region=eu-west-1' --key-file backup.key
  kiva ctl backup log /backups/shop
  kiva ctl backup list /backups/shop
  kiva ctl backup expire /backups/shop --keep 7d")]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Create a full or an incremental backup while clients continue
    Create(BackupCreateArgs),
    /// Copy changes continuously, so that any moment since a backup can be restored
    Log(log::BackupLogArgs),
    /// Show the backups of a location, and the moments that its log covers
    List {
        /// Folder, or s3://BUCKET/PATH
        location: String,
    },
    /// Show the contents of a backup
    Show {
        #[command(flatten)]
        location: LocationArgs,
        /// Name of the backup [default: the latest]
        name: Option<String>,
    },
    /// Read and check all files that a restore needs
    Verify {
        #[command(flatten)]
        location: LocationArgs,
        /// Name of the backup [default: the latest, with the log after it]
        name: Option<String>,
        #[command(flatten)]
        concurrency: ConcurrencyArg,
    },
    /// Remove one backup
    Remove {
        /// Folder, or s3://BUCKET/PATH
        location: String,
        /// Name of the backup
        name: String,
        /// Also remove the log, if no other backup is left for it
        #[arg(long)]
        with_log: bool,
    },
    /// Remove old backups, their log, and the files of interrupted backups
    Expire(BackupExpireArgs),
    /// Stop keeping old versions for the next incremental backup and for the log
    Release {
        /// Folder, or s3://BUCKET/PATH
        location: String,
    },
}

/// Bytes per second of a backup without `--rate-limit`. Clients hardly notice that many.
const RATE_LIMIT_DEFAULT: u64 = 64 << 20;

#[derive(Debug, Args)]
struct BackupCreateArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Copy only the changes since the latest backup, for the same keys
    #[arg(long, conflicts_with_all = ["raw", "txn", "only_keyspace", "prefix", "start", "end"])]
    incremental: bool,
    /// Complete an interrupted backup of the last hour, as of its moment; otherwise begin anew
    #[arg(long)]
    resume: bool,
    /// Moment of the transactional keys, such as 2026-08-22T14:02:11Z [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<Timestamp>,
    /// Keep old versions this long afterwards, for an incremental backup or the start of the log
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10m")]
    hold: Duration,
    /// Read each raw key as it is, without a snapshot and its short pause of all writes
    #[arg(long, conflicts_with = "txn")]
    no_raw_snapshot: bool,
    /// Most bytes of keys and values per second; 0 for no limit [default: 64MiB for each store
    /// that copies]
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    rate_limit: Option<u64>,
    /// Read from the replicas in this zone, where regions have one
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    #[command(flatten)]
    via: ViaArg,
    #[command(flatten)]
    concurrency: ConcurrencyArg,
    #[command(flatten)]
    compression: CompressionArg,
    #[command(flatten)]
    selection: SelectionArgs,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("retention").required(true))]
struct BackupExpireArgs {
    /// Folder, or s3://BUCKET/PATH
    location: String,
    /// Keep all that is needed to restore any moment of this period, such as 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, group = "retention")]
    keep: Option<Duration>,
    /// Keep this number of full backups, and all that follows them
    #[arg(long, value_name = "N", group = "retention")]
    keep_last: Option<NonZeroUsize>,
    /// Show the backups without removing them
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
pub(crate) async fn run(
    args: BackupArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    match args.command {
        BackupCommand::Create(args) => create(&args, connection, out).await?,
        BackupCommand::Log(args) => log::run(&args, connection, out).await?,
        BackupCommand::List { location } => {
            inspect::list(&open_location(&location, None)?, out).await?;
        }
        BackupCommand::Show { location, name } => {
            inspect::show(&location.open()?, flags::named(name.as_deref()), out).await?;
        }
        BackupCommand::Verify { location, name, concurrency } => {
            let name = flags::named(name.as_deref());
            inspect::verify(&location.open()?, name, concurrency.get(), out).await?;
        }
        BackupCommand::Remove { location, name, with_log } => {
            let location = open_location(&location, None)?;
            location.remove(&name, with_log).await.map_err(exit::from_backup)?;
            out.answer(&json!({ "removed": name }), || format!("removed {name}"))?;
        }
        BackupCommand::Expire(args) => expire(&args, out).await?,
        BackupCommand::Release { location } => {
            let location = open_location(&location, None)?;
            let bar = StageBar::hidden();
            let limits = ConcurrencyArg::ONE.with_rate(None);
            let job = start_job(connection, &location, limits, &bar).await?;
            job.release().await.map_err(exit::from_backup)?;
            let done = || format!("no versions are kept for {location} any more");
            out.answer(&json!({ "released": location.to_string() }), done)?;
        }
    }
    Ok(ExitStatus::Done)
}

async fn create(
    args: &BackupCreateArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let base = if args.incremental {
        BackupBase::Latest
    } else if args.location.series.is_some() {
        return Err(CliError::usage("--series chooses the base of an --incremental backup"));
    } else {
        BackupBase::Full(args.selection.scope()?)
    };
    let request = BackupRequest {
        base,
        at: args.at,
        hold: args.hold,
        resumes: args.resume,
        skips_raw_snapshot: args.no_raw_snapshot,
    };
    let location = args.compression.apply(args.location.open()?, connection).await?;
    let bar = StageBar::new();
    let rate = NonZeroU64::new(args.rate_limit.unwrap_or(RATE_LIMIT_DEFAULT));
    let client = in_zone(connect(connection).await?, args.zone.as_deref()).await?;
    let job = BackupJob::new(client.clone(), &location, args.concurrency.with_rate(rate), &bar);
    let job = job.await.map_err(exit::from_backup)?;
    let job = args.via.apply(job, &client, connection, args.rate_limit.is_none()).await?;
    let created = job.create(&request).await;
    bar.finish();
    let backup = created.map_err(|error| match error {
        BackupError::Collected(_) if args.incremental => exit::from_backup(error).with_hint(
            "create a full backup, with a --hold that lasts until the next incremental one",
        ),
        BackupError::Collected(_) => exit::from_backup(error)
            .with_hint("the scheduler's setting gc-life-ms limits how far back --at reaches"),
        BackupError::Unavailable(_) if !args.no_raw_snapshot => exit::from_backup(error).with_hint(
            "see `kiva ctl status`; with --no-raw-snapshot only the selected keys are needed",
        ),
        BackupError::Storage { action: "write", .. } if location.is_folder() => {
            exit::from_backup(error).with_hint("check the folder's free space and permissions")
        }
        BackupError::Storage { action: "write", .. } => exit::from_backup(error)
            .with_hint("remove the cause, and repeat the command with --resume"),
        error => exit::from_backup(error),
    })?;
    out.answer(&inspect::object(&backup), || {
        format!(
            "created {}: {}, {}, as of {}",
            backup.name(),
            counted(backup.records, "record"),
            HumanBytes(backup.size),
            format_time(Timestamp(backup.timestamp)),
        )
    })?;
    if backup.has_unversioned_keys && backup.raw_timestamp.is_none() {
        note("raw keys were read without a snapshot: a write meanwhile may be included or not");
    }
    Ok(())
}

async fn expire(args: &BackupExpireArgs, out: &mut Output) -> Result<(), CliError> {
    let retention = match (args.keep, args.keep_last) {
        (Some(period), _) => Retention::Period(period),
        (None, Some(count)) => Retention::FullBackups(count),
        (None, None) => return Err(CliError::usage("use --keep or --keep-last")),
    };
    let location = open_location(&args.location, None)?;
    let expired = location.expired(retention).await.map_err(exit::from_backup)?;
    for name in &expired.unusable {
        note(&format!("{name} lacks files or its base, so older backups stay: create a full one"));
    }
    if !args.dry_run {
        location.remove_expired(&expired).await.map_err(exit::from_backup)?;
    }
    if out.is_json() {
        return Ok(out.object(&json!({
            "backups": expired.backups,
            "log_segments": expired.segments.len(),
            "abandoned": expired.abandoned,
            "unusable": expired.unusable,
            "removed": !args.dry_run,
        }))?);
    }
    let verb = if args.dry_run { "would remove" } else { "removed" };
    for name in expired.backups.iter().chain(&expired.abandoned) {
        out.line(&format!("{verb} {name}"))?;
    }
    let backups = counted(expired.backups.len() as u64, "backup");
    let segments = counted(expired.segments.len() as u64, "log segment");
    Ok(out.line(&format!("{verb} {backups} and {segments}"))?)
}
