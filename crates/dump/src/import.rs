//! `kiva ctl import`: writes the rows of a file as keys and values.
//!
//! Rows are written in file order, one batch after another. So all rows before an error are
//! written, and the last row of a key wins. An import can be repeated without harm.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::iter;
use indicatif::ProgressBar;
use kiva_base::Key;
use kiva_client::{ApiVersion, Client, KvPair, Raw, RawError};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, counted, note, thousands};
use kiva_console::progress;
use kiva_console::signals::Signals;
use serde_json::json;

use super::rows::{FormatArgs, ReadArgs, Row, RowReader};

/// Maximum number of rows per batch. Large enough to hide the network latency, small enough for a
/// transaction that may conflict with others.
const BATCH_ROWS_MAX: usize = 1_000;
/// Size in bytes at which a batch is complete.
const BATCH_SIZE_MAX: usize = 1024 * 1024;
/// Number of parallel requests per batch, one for each distinct TTL.
const REQUESTS_AT_ONCE: usize = 64;

/// Flags of `kiva ctl import`.
#[derive(Debug, Args)]
#[command(
    after_help = "A row has a key and a value, which are imported verbatim. The last row of a \
key wins. An error names its line; all rows before it are written. --check validates the whole \
file without writing.

csv     RFC 4180 with a header, and the columns \"key\" and \"value\" or those you set. Titles
        above the header, empty lines, and semicolons or tabs as delimiters are recognised. A
        field with a quote must be in quotes, and every record must have all fields.
jsonl   one object per line, with the members \"key\" and \"value\" or those you set. Bytes that
        are not UTF-8 are hexadecimal digits in a member with the suffix _hex.
lines   one key per line, with empty values.

A column or member ttl_seconds sets the TTL of a raw key.

Examples:
  kiva ctl import cities.csv --key-column id --value-column name
  kiva ctl import words.txt --txn
  zcat dump.jsonl.gz | kiva ctl import - --format jsonl
  kiva ctl import kunden.csv --charset windows-1252
  kiva ctl import table.csv --no-header --key-column 3 --value-column 1 --check"
)]
pub struct ImportArgs {
    /// File to read; - for standard input
    file: String,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    reading: ReadArgs,
    /// Write raw keys, the default
    #[arg(long, conflicts_with = "txn")]
    raw: bool,
    /// Write transactional keys, in transactions of up to a thousand rows
    #[arg(long)]
    txn: bool,
    /// Column family of raw keys
    #[arg(long, value_name = "NAME", default_value = "default", conflicts_with = "txn")]
    cf: String,
    /// TTL of raw keys in seconds, for rows without a TTL of their own [default: no expiration]
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 0,
        hide_default_value = true,
        conflicts_with = "txn"
    )]
    ttl: u64,
    /// Validate the file without writing
    #[arg(long)]
    check: bool,
}

/// Runs `kiva ctl import`.
#[inline(never)]
pub fn import<'a>(
    args: &'a ImportArgs,
    connection: &'a ConnectionArgs,
    out: &'a mut Output,
) -> LocalBoxFuture<'a, Result<ExitStatus, CliError>> {
    Box::pin(run(args, connection, out))
}

async fn run(
    args: &ImportArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let layout = args.format.layout(&args.file)?.read_as(&args.reading);
    let (input, size) = open(&args.file)?;
    let sink = if args.check {
        ImportSink::Nowhere
    } else {
        let client = connection.connect(connection.options()).await?;
        if args.txn {
            ImportSink::Txn(client)
        } else {
            let raw = client.raw().with_cf(args.cf.as_str());
            ImportSink::Raw(raw, Duration::from_secs(args.ttl))
        }
    };
    let bar = progress::over_bytes(size);
    let expires = match (args.txn, connection.api_version()) {
        (true, _) => Err("transactional keys cannot have a TTL"),
        (false, ApiVersion::V1) if args.check => {
            Err("unless --check has --api-version 1ttl or 2, keys cannot have a TTL")
        }
        (false, ApiVersion::V1) => Err("keys of API version 1 cannot have a TTL"),
        (false, _) => Ok(()),
    };
    let mut written = 0;
    // Signals are checked between batches. Interactive input ends without them.
    let mut signals = match args.file.as_str() {
        "-" => None,
        _ => Some(Signals::listen()?),
    };
    let opened = RowReader::new(input, layout).map_err(CliError::refused);
    let outcome = match opened {
        Ok(mut rows) => {
            let copied =
                copy(&mut rows, &sink, expires, &mut written, &bar, signals.as_mut()).await;
            copied.map(|()| rows.remarks())
        }
        Err(failure) => Err(failure),
    };
    if let ImportSink::Txn(client) = &sink {
        // A failed batch is rolled back in the background.
        client.close().await;
    }
    bar.finish_and_clear();
    match outcome {
        Ok(remarks) => {
            for remark in remarks.iter() {
                note(remark);
            }
        }
        Err(failure) => return Err(explain(failure, written, args.check)),
    }
    let object = json!({ "rows": written, "written": !args.check });
    out.answer(&object, || {
        let done = if args.check { "valid" } else { "written" };
        format!("{} {done}", counted(written, "row"))
    })?;
    Ok(ExitStatus::Done)
}

fn open(file: &str) -> Result<(Box<dyn Read>, Option<u64>), CliError> {
    if file == "-" {
        return Ok((Box::new(io::stdin()), None));
    }
    let cannot = |error| CliError::refused(format!("cannot open {file}: {error}"));
    let opened = File::open(file).map_err(cannot)?;
    let size = opened.metadata().map_err(cannot)?.len();
    Ok((Box::new(opened), Some(size)))
}

/// Adds the number of rows before the error, and what to do next.
fn explain(failure: CliError, written: u64, is_check: bool) -> CliError {
    // Only a refusal is certain. Otherwise any part of the failed batch may be written.
    let is_refused = failure.status == ExitStatus::Refused;
    let rows = match written {
        0 => None,
        1 => Some("the row before it is".to_owned()),
        rows => Some(format!("the {} rows before it are", thousands(rows))),
    };
    let before = match rows {
        Some(rows) if is_check => format!("{rows} valid; nothing was written"),
        Some(rows) if is_refused => format!("{rows} written"),
        Some(rows) => format!("{rows} written, and some of these lines may be"),
        None if is_refused => "nothing was written".to_owned(),
        None => "some of these lines may be written".to_owned(),
    };
    let advice = match failure.hint.as_deref() {
        _ if failure.status == ExitStatus::Unknown => format!("{before}; import the file again"),
        Some(advice) => format!("{before}; {advice}"),
        None if is_check || written == 0 => before,
        None => {
            format!("{before}; fix the line and import the file again")
        }
    };
    failure.with_hint(advice)
}

/// Destination of the rows.
enum ImportSink {
    Raw(Raw, Duration),
    Txn(Client),
    Nowhere,
}

impl ImportSink {
    /// Writes pairs with their TTLs in seconds; zero stands for the value of `--ttl`.
    async fn write(&self, pairs: Vec<(u64, KvPair)>) -> Result<(), CliError> {
        match self {
            Self::Raw(raw, ttl) => {
                let mut by_ttl: BTreeMap<u64, Vec<KvPair>> = BTreeMap::new();
                for (ttl, pair) in pairs {
                    by_ttl.entry(ttl).or_default().push(pair);
                }
                let requests = by_ttl.into_iter().map(|(seconds, pairs)| {
                    let ttl = if seconds > 0 { Duration::from_secs(seconds) } else { *ttl };
                    raw.batch_put(pairs, ttl)
                });
                // Waits for all requests even after an error, so that none remains in flight.
                let results = iter(requests).buffer_unordered(REQUESTS_AT_ONCE);
                let results: Vec<Result<(), RawError>> = results.collect().await;
                results.into_iter().collect::<Result<(), _>>()?;
            }
            Self::Txn(client) => {
                client.bulk_put(pairs.into_iter().map(|(_, pair)| pair).collect()).await?;
            }
            Self::Nowhere => {}
        }
        Ok(())
    }
}

/// Rows that are written together. A later row replaces an earlier one with the same key.
#[derive(Default)]
struct RowBatch {
    rows: u64,
    size: usize,
    pairs: BTreeMap<Bytes, Row>,
}

impl RowBatch {
    fn add(&mut self, row: Row) {
        self.rows += 1;
        self.size += row.key.len() + row.value.len();
        self.pairs.insert(row.key.clone(), row);
    }

    fn is_full(&self) -> bool {
        self.pairs.len() >= BATCH_ROWS_MAX || self.size >= BATCH_SIZE_MAX
    }
}

async fn copy(
    rows: &mut RowReader<'_>,
    sink: &ImportSink,
    expires: Result<(), &str>,
    written: &mut u64,
    bar: &ProgressBar,
    mut signals: Option<&mut Signals>,
) -> Result<(), CliError> {
    let mut batch = RowBatch::default();
    loop {
        let row = rows.next();
        let finished = match row {
            Ok(Some(row)) if row.ttl > 0 && expires.is_err() => {
                let reason = expires.err().unwrap_or_default();
                let message = format!("{reason}: use --no-ttl to import the file without its TTLs");
                Some(Err(CliError::refused(message).with_context(format!("line {}", row.line))))
            }
            Ok(Some(row)) => {
                batch.add(row);
                None
            }
            Ok(None) => Some(Ok(())),
            Err(error) => Some(Err(CliError::refused(error))),
        };
        if batch.is_full() || finished.is_some() && batch.rows > 0 {
            write(std::mem::take(&mut batch), sink, written).await?;
            bar.set_position(rows.bytes());
            bar.set_message(counted(*written, "row"));
            if let Some(signals) = &mut signals
                && signals.was_received().await
            {
                return Err(CliError::refused(
                    "interrupted by a signal before the end of the file",
                )
                .with_hint("import the file again to write the remaining rows"));
            }
        }
        if let Some(finished) = finished {
            return finished;
        }
    }
}

/// Writes a batch. If it is refused, its rows are written one by one in file order, to find the
/// invalid line.
async fn write(batch: RowBatch, sink: &ImportSink, written: &mut u64) -> Result<(), CliError> {
    let failure = match sink.write(batch.pairs.values().map(pair).collect()).await {
        Ok(()) => {
            *written += batch.rows;
            return Ok(());
        }
        Err(failure) => failure,
    };
    let mut rows: Vec<_> = batch.pairs.values().collect();
    rows.sort_by_key(|row| row.line);
    if failure.status != ExitStatus::Refused {
        let line = |row: Option<&&Row>| row.map_or(0, |row| row.line);
        let first = line(rows.first());
        let last = line(rows.last());
        return Err(failure.with_context(format!("lines {first} to {last}")));
    }
    for row in rows {
        let result = sink.write(vec![pair(row)]).await;
        result.map_err(|failure| failure.with_context(format!("line {}", row.line)))?;
        *written += 1;
    }
    // Each single row was accepted, although the batch was not.
    Ok(())
}

fn pair(row: &Row) -> (u64, KvPair) {
    (row.ttl, KvPair { key: Key(row.key.clone()), value: row.value.clone() })
}

#[cfg(test)]
mod tests {
    use kiva_client::rpc::CallError;

    use super::*;

    #[test]
    fn a_batch_that_failed_in_part_is_not_reported_as_unwritten() {
        let lost = Box::new(RawError::Unknown { last: CallError::Lost("reset".into()) });
        let partial = RawError::Partial { done: 2, total: 6, source: lost };
        let hint = |written| explain(partial.clone().into(), written, false).hint.unwrap();
        assert_eq!(hint(0), "some of these lines may be written; import the file again");
        assert!(hint(6).starts_with("the 6 rows before it are written, and some of these lines"));
        let malformed = explain(CliError::refused("line 1: no key"), 0, false);
        assert_eq!(malformed.hint.unwrap(), "nothing was written");
    }
}
