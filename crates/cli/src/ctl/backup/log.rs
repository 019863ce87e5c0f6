//! `kiva ctl backup log`: runs a log backup until a signal ends it.

use std::num::NonZeroU64;
use std::time::Duration;

use clap::Args;
use humantime::parse_duration;
use kiva_backup::time::format_time;
use kiva_backup::{BackupError, LogBackup};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::CliError;
use kiva_console::output::{Output, counted, note};
use kiva_console::signals::Signals;
use serde_json::json;
use tokio::time::sleep;

use super::flags::{CompressionArg, ConcurrencyArg, LocationArgs, parse_rate, start_job};
use super::report::StageBar;
use crate::exit;

/// Flags of `kiva ctl backup log`.
#[derive(Debug, Args)]
#[command(after_help = "The log has the transactional keys of the latest backup in the location. \
It runs until SIGINT or SIGTERM, and then copies the last changes. Started again, also after a \
crash, it continues where it ended.")]
pub(super) struct BackupLogArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Pause between two copies; the changes of this time are lost with the cluster
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10s")]
    interval: Duration,
    /// Copy changed raw keys with this pause; each time all are read, and writes wait a moment
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    raw_interval: Option<Duration>,
    /// Keep old versions this long while the log does not run, so that it can continue
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "24h")]
    hold: Duration,
    /// Most bytes of keys and values per second; 0 for no limit
    #[arg(long, value_name = "SIZE", value_parser = parse_rate, default_value = "0")]
    rate_limit: u64,
    #[command(flatten)]
    concurrency: ConcurrencyArg,
    #[command(flatten)]
    compression: CompressionArg,
}

/// Runs the command.
pub(super) async fn run(
    args: &BackupLogArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    if args.interval.is_zero() || args.hold <= args.interval {
        return Err(CliError::usage("--interval must be above 0, and --hold longer than it"));
    }
    let location = args.compression.apply(args.location.open()?, connection).await?;
    let bar = StageBar::hidden();
    let limits = args.concurrency.with_rate(NonZeroU64::new(args.rate_limit));
    let job = start_job(connection, &location, limits, &bar).await?;
    let mut log = job
        .start_log(args.hold, args.interval, args.raw_interval)
        .await
        .map_err(exit::from_backup)?;
    let mut signals = Signals::listen()?;
    let follow = async {
        // An error of the first segment ends the command, so that a wrong setup is noticed.
        let records = advance(&mut log).await.map_err(stopped)?;
        report(&log, records, out)?;
        loop {
            sleep(args.interval).await;
            match advance(&mut log).await {
                Ok(0) if !out.is_json() => {}
                Ok(records) => report(&log, records, out)?,
                Err(
                    error @ (BackupError::Unavailable(_)
                    | BackupError::Storage { .. }
                    | BackupError::SnapshotLost(_)),
                ) => {
                    note(&format!("the log stays at {}: {error}", format_time(log.checkpoint())));
                }
                Err(error) => return Err::<(), _>(stopped(error)),
            }
        }
    };
    tokio::select! {
        failed = follow => return failed,
        () = signals.received() => {}
    }
    log.prepare_to_end();
    tokio::select! {
        records = advance(&mut log) => report(&log, records.map_err(stopped)?, out),
        () = signals.received() => Err(CliError::refused("interrupted before the last copy")),
    }
}

/// Writes a segment, and returns the number of its changes. Continues at a later backup if the
/// cluster cannot tell the changes since the checkpoint.
async fn advance(log: &mut LogBackup<'_>) -> Result<u64, BackupError> {
    loop {
        let end = format_time(log.checkpoint());
        match log.advance().await {
            Ok(segment) => return Ok(segment.records),
            Err(
                error @ (BackupError::Collected(_)
                | BackupError::JournalGap(_)
                | BackupError::Refused(_)),
            ) => {
                if !log.skip_to_backup().await? {
                    return Err(error);
                }
                let start = format_time(log.checkpoint());
                note(&format!("the log has a gap from {end} to {start}: {error}"));
            }
            Err(error) => return Err(error),
        }
    }
}

fn stopped(error: BackupError) -> CliError {
    match error {
        BackupError::Collected(_) | BackupError::JournalGap(_) | BackupError::Refused(_) => {
            exit::from_backup(error)
                .with_hint("create a full backup and start the log again: it continues there")
        }
        error => exit::from_backup(error),
    }
}

fn report(log: &LogBackup<'_>, records: u64, out: &mut Output) -> Result<(), CliError> {
    let checkpoint = log.checkpoint();
    let time = format_time(log.checkpoint());
    let object = json!({ "timestamp": checkpoint.0, "time": time, "records": records });
    out.answer(&object, || format!("logged up to {time}: {}", counted(records, "change")))?;
    Ok(out.flush()?)
}
