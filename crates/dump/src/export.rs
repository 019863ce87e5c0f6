//! `kiva ctl export`: writes keys and values to a file.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::iter;
use futures_util::{StreamExt, TryStreamExt};
use indicatif::ProgressBar;
use kiva_base::KeyRange;
use kiva_client::{ApiVersion, Client, KvPair, Raw, Snapshot, Ttl};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::EncodingArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, counted, note, thousands};
use kiva_console::progress;
use kiva_console::range::{range, range_of_flags};
use kiva_durable::{Audience, PendingFile};
use serde_json::json;

use super::rows::{FormatArgs, RowLayout, RowWriter, TTL};

/// Maximum number of pairs per page.
const PAGE_PAIRS_MAX: usize = 1_000;
/// Number of pairs in the first page, small enough for values of the maximum size.
const PAGE_PAIRS_FIRST: usize = 16;
/// Maximum size of a page in bytes. The next page has fewer pairs above it, and more below half of
/// it.
const PAGE_SIZE: usize = 4 * 1024 * 1024;
/// Half of that.
const PAGE_HALF: usize = PAGE_SIZE / 2;
/// Number of parallel TTL requests.
const TTLS_AT_ONCE: usize = 64;

/// Flags of `kiva ctl export`.
#[derive(Debug, Args)]
#[command(
    after_help = "Rows are in key order. An exported file can be imported and exported again \
without a change: csv has the header \"key,value\" (or the names you set), quotes only around \
fields with a delimiter, quote, carriage return or line feed, and lines that end in a line feed; \
jsonl has no spaces, and the key before the value.

Transactional keys are a consistent snapshot, which garbage collection keeps until the export \
ends. For raw keys there is none: a write during the export may be included or not. Each export \
has only one of the two kinds.

For raw keys with a TTL, jsonl has the remaining time as ttl_seconds, and csv has it with \
--ttl-column ttl_seconds. If the file lacks the TTLs of some keys, the exit status is 1.

Examples:
  kiva ctl export cities.csv
  kiva ctl export - --format jsonl --prefix user/
  kiva ctl export accounts.jsonl --txn --force"
)]
pub struct ExportArgs {
    /// File to write; - for standard output
    file: String,
    #[command(flatten)]
    format: FormatArgs,
    /// Export raw keys, the default
    #[arg(long, conflicts_with = "txn")]
    raw: bool,
    /// Export transactional keys, as a consistent snapshot
    #[arg(long)]
    txn: bool,
    /// Column family of raw keys
    #[arg(long, value_name = "NAME", default_value = "default", conflicts_with = "txn")]
    cf: String,
    /// Export only keys with this prefix
    #[arg(long, value_name = "KEY", conflicts_with_all = ["start", "end"])]
    prefix: Option<String>,
    /// First key [default: unbounded]
    #[arg(long, value_name = "KEY")]
    start: Option<String>,
    /// End of the range, excluded [default: unbounded]
    #[arg(long, value_name = "KEY")]
    end: Option<String>,
    #[command(flatten)]
    encoding: EncodingArgs,
    /// Replace an existing file
    #[arg(long)]
    force: bool,
}

/// Runs `kiva ctl export`.
#[inline(never)]
pub fn export<'a>(
    args: &'a ExportArgs,
    connection: &'a ConnectionArgs,
    out: &'a mut Output,
) -> LocalBoxFuture<'a, Result<ExitStatus, CliError>> {
    Box::pin(run(args, connection, out))
}

async fn run(
    args: &ExportArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let layout = args.format.layout(&args.file)?;
    layout.check_export()?;
    let range = key_range(args)?;
    let target = ExportTarget::open(&args.file, args.force)?;
    let client = connection.connect(connection.options()).await?;
    let knows_ttl = connection.api_version() != ApiVersion::V1 && !layout.is_ttl_left_out();
    let source = if args.txn {
        ExportSource::Txn(client.snapshot(client.timestamp().await?))
    } else {
        ExportSource::Raw { raw: client.raw().with_cf(args.cf.as_str()), knows_ttl }
    };
    let version = match &source {
        ExportSource::Txn(snapshot) => Some(snapshot.version()),
        ExportSource::Raw { .. } => None,
    };
    let bar = progress::counting();
    let fill = target.fill(source, range.clone(), &layout, &bar);
    let copied = match version {
        Some(version) => {
            let name = format!("export-{version}");
            let held = client.scheduler().with_gc_barrier(&name, version, fill).await;
            held.unwrap_or_else(|error| Err(error.into()))
        }
        None => fill.await,
    };
    bar.finish_and_clear();
    let ExportTotals { rows, lost_ttls: forgotten } = copied?;
    let done = format!("{} exported", counted(rows, "row"));
    match target {
        // Standard output holds the rows.
        ExportTarget::Stdout => note(&done),
        _ => out.answer(&json!({ "rows": rows }), || done)?,
    }
    if !args.raw && !args.txn && holds_transactional(&client, range).await {
        note("there are also transactional keys, which --txn exports");
    }
    match forgotten {
        0 => Ok(ExitStatus::Done),
        keys => Err(CliError::refused(format!(
            "the file lacks the TTLs of some keys: {}; use --ttl-column {TTL} for csv, or --no-ttl \
             if the keys should never expire",
            thousands(keys)
        ))),
    }
}

fn key_range(args: &ExportArgs) -> Result<KeyRange, CliError> {
    range_of_flags(&args.prefix, &args.start, &args.end, args.encoding.get())
}

/// True if the range has transactional keys; false after an error.
async fn holds_transactional(client: &Client, range: KeyRange) -> bool {
    let Ok(now) = client.timestamp().await else {
        return false;
    };
    client.snapshot(now).scan_keys(range, 1).await.is_ok_and(|keys| !keys.is_empty())
}

/// Source of the pairs.
enum ExportSource {
    Raw {
        raw: Raw,
        /// Request the TTL of each key.
        knows_ttl: bool,
    },
    Txn(Snapshot),
}

impl ExportSource {
    async fn page(&self, range: KeyRange, limit: usize) -> Result<Vec<KvPair>, CliError> {
        match self {
            Self::Raw { raw, .. } => Ok(raw.scan(range, limit).await?),
            Self::Txn(snapshot) => Ok(snapshot.scan(range, limit).await?),
        }
    }

    /// Returns the remaining TTL of each pair in seconds, zero without one; `None` for a key that
    /// has expired since the scan.
    async fn ttls(&self, page: &[KvPair]) -> Result<Vec<Option<u64>>, CliError> {
        let Self::Raw { raw, knows_ttl: true } = self else {
            return Ok(vec![Some(0); page.len()]);
        };
        let ttls = iter(page.iter().map(|pair| raw.get_ttl(pair.key.clone())));
        let ttls: Vec<Option<Ttl>> = ttls.buffered(TTLS_AT_ONCE).try_collect().await?;
        let seconds = |ttl| match ttl {
            Ttl::Never => 0,
            // Zero means no TTL.
            Ttl::Left(left) => left.as_secs().max(1),
        };
        Ok(ttls.into_iter().map(|ttl| ttl.map(seconds)).collect())
    }
}

/// Result of an export.
#[derive(Debug, Default)]
struct ExportTotals {
    rows: u64,
    /// Number of keys whose TTL the format does not include.
    lost_ttls: u64,
}

/// Destination of the rows.
enum ExportTarget {
    Stdout,
    /// Pipe or device, written directly.
    Stream(PathBuf),
    /// Regular file, written as `NAME.partial` and renamed when complete.
    File(PathBuf),
}

impl ExportTarget {
    fn open(name: &str, force: bool) -> Result<Self, CliError> {
        if name == "-" {
            return Ok(Self::Stdout);
        }
        let Ok(found) = fs::metadata(name) else {
            return Ok(Self::File(name.into()));
        };
        if found.is_dir() {
            return Err(CliError::refused(format!("{name} is a directory, not a file")));
        }
        if !found.is_file() {
            return Ok(Self::Stream(name.into()));
        }
        if !force {
            return Err(CliError::refused(format!(
                "{name} exists: use --force to replace it, or another name"
            )));
        }
        // Resolves a symbolic link, so that the link itself is kept.
        Ok(Self::File(fs::canonicalize(name)?))
    }

    /// Writes all rows.
    async fn fill(
        &self,
        source: ExportSource,
        range: KeyRange,
        layout: &RowLayout,
        bar: &ProgressBar,
    ) -> Result<ExportTotals, CliError> {
        let cannot = |path: &Path, error: io::Error| {
            CliError::refused(format!("cannot write {}: {error}", path.display()))
        };
        match self {
            Self::Stdout => {
                let copied = copy(source, range, layout, &mut io::stdout().lock(), bar).await;
                copied.map_err(|error| error.with_context("the export is incomplete"))
            }
            Self::Stream(path) => {
                let opened = File::options().write(true).open(path);
                let mut stream = opened.map_err(|error| cannot(path, error))?;
                copy(source, range, layout, &mut stream, bar).await
            }
            Self::File(path) => {
                let created = PendingFile::create(path, "partial", Audience::Umask);
                let mut pending = created.map_err(|error| cannot(path, error))?;
                let copied = copy(source, range, layout, pending.file(), bar).await?;
                pending.finish().map_err(|error| cannot(path, error))?;
                Ok(copied)
            }
        }
    }
}

async fn copy(
    source: ExportSource,
    key_range: KeyRange,
    layout: &RowLayout,
    out: &mut impl Write,
    bar: &ProgressBar,
) -> Result<ExportTotals, CliError> {
    let mut out = RowWriter::new(BufWriter::new(out), layout)?;
    let mut copied = ExportTotals::default();
    let mut rest = key_range;
    let mut limit = PAGE_PAIRS_FIRST;
    loop {
        let page = source.page(rest.clone(), limit).await?;
        let ttls = source.ttls(&page).await?;
        for (pair, ttl) in page.iter().zip(ttls) {
            let Some(ttl) = ttl else { continue };
            let written = out.row(pair.key.as_bytes(), &pair.value, ttl);
            written.map_err(|reason| {
                CliError::refused(format!("{reason}: use --format csv or jsonl instead"))
            })??;
            copied.rows += 1;
            copied.lost_ttls += u64::from(ttl > 0 && !layout.holds_ttl());
        }
        bar.set_message(counted(copied.rows, "row"));
        let last = match page.last() {
            Some(last) if page.len() == limit => last,
            _ => break,
        };
        let next = [last.key.as_bytes(), b"\0"].concat();
        rest = range(next.into(), rest.end().clone())?;
        limit = next_limit(limit, &page);
    }
    out.flush()?;
    Ok(copied)
}

/// Returns the number of pairs for the page after `page`, which was requested with `limit`.
fn next_limit(limit: usize, page: &[KvPair]) -> usize {
    let sizes = page.iter().map(|pair| pair.key.as_bytes().len() + pair.value.len());
    match sizes.sum::<usize>() {
        ..PAGE_HALF => (limit * 2).min(PAGE_PAIRS_MAX),
        PAGE_HALF..=PAGE_SIZE => limit,
        _ => (limit / 2).max(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_large_values_have_few_pairs() {
        let page = |count, size| {
            let pair = KvPair { key: "k".into(), value: vec![0; size].into() };
            vec![pair; count]
        };
        assert_eq!(next_limit(16, &page(16, 10)), 32);
        assert_eq!(next_limit(600, &page(600, 10)), PAGE_PAIRS_MAX);
        assert_eq!(next_limit(16, &page(16, 200 * 1024)), 16);
        assert_eq!(next_limit(16, &page(16, 6 * 1024 * 1024)), 8);
        assert_eq!(next_limit(1, &page(1, 6 * 1024 * 1024)), 1);
    }
}
