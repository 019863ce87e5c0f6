//! `kiva churn`: replaces the live data again and again, in the ways that age a store.
//!
//! One client writes batches at a steady rate, and reads after each. The first turnover fills the
//! store. `cargo xtask age` watches disk and memory meanwhile.

mod pattern;

use std::time::Duration;

use clap::Args;
use kiva_client::{Client, KvPair};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;
use serde_json::json;

use self::pattern::{ChurnBatch, ChurnPattern, ChurnedData};
use crate::runtime;

/// Pairs that a read returns.
const READ_LIMIT: usize = 4;

/// Flags of `kiva churn`.
#[derive(Debug, Args)]
#[command(after_help = "Prints a JSON object each second. Raw events need API version 1ttl or 2.")]
pub struct ChurnArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Way in which data dies
    #[arg(long, value_enum)]
    pattern: ChurnPattern,
    /// Use transactions, which delete each key instead of using a TTL or a range deletion
    #[arg(long)]
    txn: bool,
    /// Size of the live data
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = 16..=1 << 20)]
    live_mib: i64,
    /// Number of times that this size is written after the first
    #[arg(long, value_name = "N", default_value_t = 10)]
    turnovers: u16,
    /// Least duration of a turnover, and the TTL of events
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = 1..=86_400)]
    turnover_seconds: i64,
}

/// Runs the load. Fails at the first error or wrong answer.
pub fn run_churn(args: &ChurnArgs) -> Result<ExitStatus, CliError> {
    let mut out = Output::new(true);
    let (_, done) = runtime::on_threads(0, |_| async {}, churn(args, &mut out))?;
    out.finish(done.map(|()| ExitStatus::Done))
}

async fn churn(args: &ChurnArgs, out: &mut Output) -> Result<(), CliError> {
    let client = args.connection.connect(args.connection.options()).await?;
    let live_bytes = args.live_mib.unsigned_abs() << 20;
    let turnover = Duration::from_secs(args.turnover_seconds.unsigned_abs());
    let mut data = ChurnedData::new(args.pattern, live_bytes, (!args.txn).then_some(turnover));
    let started = runtime::now();
    let elapsed = || runtime::now() - started;
    let mut reads = Vec::new();
    let mut second = 0;
    loop {
        let turnovers = data.written_bytes() as f64 / live_bytes as f64;
        let is_over = turnovers >= f64::from(args.turnovers) + 1.0;
        if is_over || elapsed().as_secs() > second {
            second = elapsed().as_secs();
            reads.sort_unstable();
            out.object(&json!({
                "seconds": elapsed().as_secs_f64(),
                "turnovers": turnovers,
                "live_bytes": data.live_bytes(),
                "read_us": reads.get(reads.len() / 2).map(Duration::as_micros),
            }))?;
            out.flush()?;
            reads.clear();
        }
        if is_over {
            return Ok(());
        }
        client.clock().sleep(turnover.mul_f64(turnovers).saturating_sub(elapsed())).await;
        let batch = data.next_batch(elapsed());
        if args.txn { commit(&client, batch).await } else { write_raw(&client, batch).await }?;
        let (range, expected) = data.next_read();
        let before = elapsed();
        let found = if args.txn {
            client.snapshot(client.timestamp().await?).scan(range, READ_LIMIT).await?
        } else {
            client.raw().scan(range, READ_LIMIT).await?
        };
        reads.push(elapsed() - before);
        if expected.is_some_and(|key| found.first().map(|pair| &pair.key) != Some(&key)) {
            return Err(CliError::refused("a scan has begun with the wrong key"));
        }
    }
}

async fn write_raw(client: &Client, batch: ChurnBatch) -> Result<(), CliError> {
    let raw = client.raw();
    match batch.cleared {
        Some(range) => raw.delete_range(range).await?,
        None if batch.deletes.is_empty() => {}
        None => raw.batch_delete(batch.deletes).await?,
    }
    Ok(raw.batch_put(batch.puts, batch.ttl).await?)
}

async fn commit(client: &Client, batch: ChurnBatch) -> Result<(), CliError> {
    let mut transaction = client.begin().await?;
    for key in batch.deletes {
        transaction.delete(key);
    }
    for KvPair { key, value } in batch.puts {
        transaction.put(key, value);
    }
    let committed = transaction.commit_primary().await?;
    if let Some(secondaries) = committed.and_then(|committed| committed.secondaries) {
        secondaries.await;
    }
    Ok(())
}
