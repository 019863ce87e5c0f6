//! `kiva ctl watch`: the change feed of a range.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::future::LocalBoxFuture;
use kiva_base::{KeyRange, Timestamp};
use kiva_client::{CommittedTxn, Feed, FeedError, FeedEvent, KeyChange, KvPair};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::{Encoding, EncodingArgs, PairLine, serialize_bytes};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{OnOutputError, Output, note};
use kiva_console::range::RangeArgs;
use serde::ser::{Serialize, SerializeMap, Serializer};

/// Least distance between two printed resolved timestamps without a change, in milliseconds.
const RESOLVED_INTERVAL_MS: u64 = 1_000;

/// Flags of `kiva ctl watch`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  kiva ctl watch --prefix orders/
  kiva ctl watch --snapshot --json --hold search-index
  kiva ctl watch --after 445566778899001122 --until now --old-values
  kiva ctl watch --release search-index
  kiva ctl watch --prefix flags/ --raw-interval 5s

To resume a feed of transactions, pass the last `resolved` timestamp of its JSON to --after.")]
pub struct WatchArgs {
    #[command(flatten)]
    range: RangeArgs,
    /// Show the commits above this timestamp [default: now]
    #[arg(long, alias = "from", value_name = "TIMESTAMP")]
    after: Option<u64>,
    /// Exit when all commits up to this timestamp, or up to `now`, are shown
    #[arg(long, value_name = "TIMESTAMP", value_parser = parse_end)]
    until: Option<WatchEnd>,
    /// Show the pairs that exist at the start first
    #[arg(long)]
    snapshot: bool,
    /// After a bulk import or a range deletion, show a `reset` of the range and its pairs instead
    /// of failing
    #[arg(long)]
    resets: bool,
    /// Show the value that each change has replaced
    #[arg(long)]
    old_values: bool,
    /// Show raw keys instead of transactions: the differences between snapshots this far apart,
    /// each of which reads the whole range
    #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
    #[arg(conflicts_with_all = ["after", "until", "old_values", "hold", "release"])]
    raw_interval: Option<Duration>,
    /// Keep garbage collection behind the output, by a barrier of this name that stays after the
    /// exit
    #[arg(long, value_name = "NAME")]
    hold: Option<String>,
    /// Time for which the barrier stays after the exit
    #[arg(long, value_name = "SECONDS", default_value_t = 86_400, requires = "hold")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    hold_ttl: u64,
    /// Remove the barrier of --hold, and exit
    #[arg(long, value_name = "NAME")]
    #[arg(conflicts_with_all = ["after", "until", "snapshot", "old_values", "hold"])]
    release: Option<String>,
    #[command(flatten)]
    encoding: EncodingArgs,
}

/// Value of `--until`.
#[derive(Debug, Clone, Copy)]
enum WatchEnd {
    Now,
    At(Timestamp),
}

fn parse_end(argument: &str) -> Result<WatchEnd, String> {
    match argument.parse() {
        Ok(ts) => Ok(WatchEnd::At(Timestamp(ts))),
        Err(_) if argument == "now" => Ok(WatchEnd::Now),
        Err(_) => Err("expected `now`, or a timestamp as `kiva ctl tso` prints it".to_owned()),
    }
}

fn parse_interval(argument: &str) -> Result<Duration, String> {
    let interval = humantime::parse_duration(argument).map_err(|error| error.to_string())?;
    let is_valid = (1..=86_400).contains(&interval.as_secs());
    is_valid.then_some(interval).ok_or_else(|| "expected 1s to 1d: snapshots pause writes".into())
}

/// Runs the command.
#[inline(never)]
pub fn watch<'a>(
    args: &'a WatchArgs,
    connection: &'a ConnectionArgs,
    out: &'a mut Output,
) -> LocalBoxFuture<'a, Result<ExitStatus, CliError>> {
    Box::pin(run(args, connection, out))
}

async fn run(
    args: &WatchArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let range = args.range.get(args.encoding.get())?;
    let client = connection.connect(connection.options()).await?;
    if let Some(name) = &args.release {
        client.scheduler().remove_gc_barrier(&barrier_name(name)).await?;
        return Ok(ExitStatus::Done);
    }
    let mut watch = client.watch(range.clone());
    let mut after = args.after.map(Timestamp);
    let until = match args.until {
        None => Timestamp::MAX,
        Some(WatchEnd::At(ts)) => ts,
        Some(WatchEnd::Now) => {
            let now = client.timestamp().await?;
            after.get_or_insert(now);
            now
        }
    };
    if let Some(after) = after {
        watch = watch.after(after);
    }
    if args.snapshot {
        watch = watch.with_snapshot();
    }
    if args.resets {
        watch = watch.with_resets();
    }
    if args.old_values {
        watch = watch.with_old_values();
    }
    if let Some(name) = &args.hold {
        watch = watch.with_gc_barrier(barrier_name(name), Duration::from_secs(args.hold_ttl));
    }
    let mut feed = match args.raw_interval {
        Some(interval) => client.watch_raw("", range, interval),
        None => watch.until(until).start().await?,
    };
    let mut printer = FeedPrinter {
        encoding: args.encoding.get(),
        with_old_values: args.old_values,
        until,
        resolved: Timestamp::ZERO,
        resolved_due: Timestamp::ZERO,
    };
    out.set_on_error(OnOutputError::Stop);
    while let Some(event) = next_event(&mut feed).await? {
        // A raw feed begins with all pairs.
        let is_initial = args.raw_interval.is_some()
            && printer.resolved.is_zero()
            && matches!(event, FeedEvent::Commit(_));
        if is_initial && !args.snapshot {
            continue;
        }
        match printer.print(&event, out) {
            // A watch without an end is over when its reader has had enough.
            Err(error) if error.kind() == ErrorKind::BrokenPipe && args.until.is_none() => break,
            printed => printed?,
        }
    }
    Ok(ExitStatus::Done)
}

/// Returns the name of a barrier at the scheduler, apart from those of backups and other services.
fn barrier_name(name: &str) -> String {
    format!("watch-{name}")
}

/// Waits for the next event, also during an outage of the cluster.
async fn next_event(feed: &mut Feed) -> Result<Option<FeedEvent>, FeedError> {
    loop {
        match feed.next().await {
            Err(error) if error.is_retryable() => note(&format!("still trying: {error}")),
            event => return event,
        }
    }
}

/// Prints events: as text a line for each key, as JSON a line for each transaction.
struct FeedPrinter {
    encoding: Encoding,
    with_old_values: bool,
    until: Timestamp,
    resolved: Timestamp,
    /// Smallest resolved timestamp that is worth a line.
    resolved_due: Timestamp,
}

impl FeedPrinter {
    fn print(&mut self, event: &FeedEvent, out: &mut Output) -> std::io::Result<()> {
        match event {
            FeedEvent::Snapshot { version, pairs } => {
                pairs.iter().try_for_each(|pair| self.print_pair(*version, pair, out))
            }
            FeedEvent::Commit(txn) => {
                self.resolved_due = Timestamp::ZERO;
                self.print_commit(txn, out)
            }
            FeedEvent::Reset(range) => {
                self.resolved_due = Timestamp::ZERO;
                let ts = self.resolved.0;
                out.answer(&EventLine::Reset { ts, range: RangeLine(range) }, || {
                    let [start, end] =
                        [range.start(), range.end()].map(|it| self.encoding.show(it));
                    format!("{ts}\treset\t{start}\t{end}")
                })
            }
            FeedEvent::Resolved(ts) => {
                self.resolved = *ts;
                if out.is_json() && *ts >= self.resolved_due {
                    out.object(&EventLine::Resolved { ts: ts.0 })?;
                    let due = Timestamp::new(ts.physical_ms() + RESOLVED_INTERVAL_MS, 0);
                    self.resolved_due = due.min(self.until);
                }
                out.flush()
            }
            _ => Ok(()),
        }
    }

    fn print_pair(&self, ts: Timestamp, pair: &KvPair, out: &mut Output) -> std::io::Result<()> {
        let KvPair { key, value } = pair;
        out.answer(&EventLine::Snapshot { ts: ts.0, pair: PairLine(key, Some(value)) }, || {
            let key = self.encoding.show(key.as_bytes());
            let value = self.encoding.show(value);
            format!("{ts}\tsnapshot\t{key}\t{value}")
        })
    }

    fn print_commit(&self, txn: &CommittedTxn, out: &mut Output) -> std::io::Result<()> {
        let with_old_values = self.with_old_values;
        if out.is_json() {
            let changes = txn.changes.iter().map(|change| ChangeLine { change, with_old_values });
            return out.object(&EventLine::Commit {
                start_ts: txn.start_ts.0,
                commit_ts: txn.commit_ts.0,
                complete: txn.is_complete,
                changes: changes.collect(),
            });
        }
        let show = |value: &Option<Bytes>| self.encoding.show(value.as_deref().unwrap_or_default());
        for change in &txn.changes {
            let kind = if change.value.is_some() { "put" } else { "delete" };
            let key = self.encoding.show(change.key.as_bytes());
            let mut line = format!("{}\t{kind}\t{key}\t{}", txn.commit_ts, show(&change.value));
            if with_old_values {
                line = format!("{line}\t{}", show(&change.old_value));
            }
            out.line(&line)?;
        }
        Ok(())
    }
}

/// JSON object of an event.
#[derive(serde::Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum EventLine<'a> {
    Snapshot {
        ts: u64,
        #[serde(flatten)]
        pair: PairLine<'a>,
    },
    Commit {
        start_ts: u64,
        commit_ts: u64,
        complete: bool,
        changes: Vec<ChangeLine<'a>>,
    },
    Resolved {
        ts: u64,
    },
    Reset {
        ts: u64,
        #[serde(flatten)]
        range: RangeLine<'a>,
    },
}

/// JSON fields of a range.
struct RangeLine<'a>(&'a KeyRange);

impl Serialize for RangeLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        serialize_bytes(&mut map, "start", self.0.start())?;
        serialize_bytes(&mut map, "end", self.0.end())?;
        map.end()
    }
}

/// JSON object of a change. Absent values are `null`.
struct ChangeLine<'a> {
    change: &'a KeyChange,
    with_old_values: bool,
}

impl Serialize for ChangeLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let KeyChange { key, value, old_value, .. } = self.change;
        let mut map = serializer.serialize_map(None)?;
        serialize_bytes(&mut map, "key", key.as_bytes())?;
        let old = self.with_old_values.then_some(("old_value", old_value));
        for (name, value) in [("value", value)].into_iter().chain(old) {
            match value {
                Some(value) => serialize_bytes(&mut map, name, value)?,
                None => map.serialize_entry(name, &())?,
            }
        }
        map.end()
    }
}
