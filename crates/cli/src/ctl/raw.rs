//! `kiva ctl raw`: reads and writes without transactions.

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use kiva_base::{Key, KeyRange};
use kiva_client::{Raw, Ttl};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::{Encoding, EncodingArgs};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, counted};
use kiva_console::range::RangeArgs;
use serde_json::json;

use super::delete_range::DeleteRangeArgs;
use super::scan::{self, PlainArgs, ScanArgs, Style, ValueArgs};

/// Flags of `kiva ctl raw`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  kiva ctl raw put fruit apple
  kiva ctl raw get fruit
  kiva ctl raw put photo --value-file photo.jpg
  kiva ctl raw get photo --raw > copy.jpg
  kiva ctl raw scan --prefix fr --limit 10
  kiva ctl raw scan 0x66 0x67 --hex --reverse
  kiva ctl raw cas fruit pear --previous apple")]
pub(crate) struct RawArgs {
    #[command(flatten)]
    encoding: EncodingArgs,
    /// Column family: default, lock or write
    #[arg(long, value_name = "NAME", default_value = "default", global = true)]
    cf: String,
    #[command(subcommand)]
    command: RawCommand,
}

#[derive(Debug, Subcommand)]
enum RawCommand {
    /// Show the value of a key
    Get {
        /// Key to read
        key: String,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Write a key
    #[command(alias = "set")]
    Put {
        /// Key to write
        key: String,
        #[command(flatten)]
        value: ValueArgs,
        #[command(flatten)]
        ttl: TtlArgs,
    },
    /// Delete a key; succeeds if it is absent
    #[command(aliases = ["del", "rm"])]
    Delete {
        /// Key to delete
        key: String,
    },
    /// Delete all keys of a range
    DeleteRange(DeleteRangeArgs),
    /// Show keys and values in key order
    #[command(aliases = ["list", "ls"])]
    Scan(ScanArgs),
    /// Show the values of several keys, without absent ones
    BatchGet {
        /// Keys to read
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Write several keys
    BatchPut {
        /// Keys, each followed by its value
        #[arg(required = true, value_name = "KEY VALUE")]
        pairs: Vec<String>,
        #[command(flatten)]
        ttl: TtlArgs,
    },
    /// Delete several keys
    BatchDelete {
        /// Keys to delete
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
    },
    /// Show the first pairs of several ranges
    BatchScan {
        /// Ranges, each as first key and end
        #[arg(required = true, value_name = "START END")]
        bounds: Vec<String>,
        /// Maximum number of pairs per range
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = scan::parse_limit)]
        limit: usize,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Show the remaining TTL of a key
    Ttl {
        /// Key to read
        key: String,
    },
    /// Write a key if it has the expected value (compare-and-swap)
    Cas {
        /// Key to write
        key: String,
        #[command(flatten)]
        value: ValueArgs,
        /// Expected value [default: the key must be absent]
        #[arg(long, value_name = "VALUE")]
        previous: Option<String>,
        #[command(flatten)]
        ttl: TtlArgs,
    },
    /// Show a checksum over all pairs of a range
    Checksum(RangeArgs),
}

#[derive(Debug, Args)]
struct TtlArgs {
    /// TTL in seconds [default: no expiration]
    #[arg(long, value_name = "SECONDS", default_value_t = 0, hide_default_value = true)]
    ttl: u64,
}

impl TtlArgs {
    fn get(&self) -> Duration {
        Duration::from_secs(self.ttl)
    }
}

/// Runs the command.
pub(crate) async fn run(
    args: RawArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let encoding = args.encoding.get();
    let style = |plain: &PlainArgs| Style::new(&args.encoding, plain);
    let parse = |argument: &str| encoding.parse(argument).map_err(CliError::usage);
    let raw = async || -> Result<Raw, CliError> {
        let client = connection.connect(connection.options()).await?;
        Ok(client.raw().with_cf(args.cf.as_str()))
    };
    // Arguments are parsed before connecting, so that a usage error needs no cluster.
    match args.command {
        RawCommand::Get { key, plain } => {
            let key = Key(parse(&key)?);
            let value = raw().await?.get(key.clone()).await?;
            return scan::show_value(&key, value.as_deref(), style(&plain), out);
        }
        RawCommand::Put { key, value, ttl } => {
            let (key, value) = (Key(parse(&key)?), value.get(encoding)?);
            raw().await?.put_with_ttl(key, value, ttl.get()).await?;
            done(out)?;
        }
        RawCommand::Delete { key } => {
            let key = Key(parse(&key)?);
            raw().await?.delete(key).await?;
            done(out)?;
        }
        RawCommand::DeleteRange(delete_range) => {
            let range = delete_range.range(encoding)?;
            let raw = raw().await?;
            delete_range.confirm(&raw, &range, encoding).await?;
            raw.delete_range(range).await?;
            done(out)?;
        }
        RawCommand::Scan(args) => show_scan(&raw, &args, encoding, style(&args.plain), out).await?,
        RawCommand::BatchGet { keys, plain } => {
            let keys = scan::keys(&keys, encoding)?;
            let count = keys.len();
            let pairs = raw().await?.batch_get(keys).await?;
            scan::show_pairs(&pairs, style(&plain), out)?;
            if pairs.len() < count {
                let missing = count - pairs.len();
                kiva_console::output::note(&format!("not found: {missing} of {count} keys"));
                return Ok(ExitStatus::Refused);
            }
        }
        RawCommand::BatchPut { pairs, ttl } => {
            let pairs = scan::pairs(&pairs, encoding)?;
            raw().await?.batch_put(pairs, ttl.get()).await?;
            done(out)?;
        }
        RawCommand::BatchDelete { keys } => {
            let keys = scan::keys(&keys, encoding)?;
            raw().await?.batch_delete(keys).await?;
            done(out)?;
        }
        RawCommand::BatchScan { bounds, limit, plain } => {
            let ranges = ranges(&bounds, encoding)?;
            for pairs in raw().await?.batch_scan(ranges, limit).await? {
                scan::show_pairs(&pairs, style(&plain), out)?;
            }
        }
        RawCommand::Ttl { key } => {
            let key = Key(parse(&key)?);
            return match raw().await?.get_ttl(key.clone()).await? {
                Some(Ttl::Never) => {
                    out.answer(&json!({ "ttl_seconds": null }), || "no expiration".to_owned())?;
                    Ok(ExitStatus::Done)
                }
                Some(Ttl::Left(left)) => {
                    let seconds = left.as_secs();
                    out.answer(&json!({ "ttl_seconds": seconds }), || format!("{seconds} s"))?;
                    Ok(ExitStatus::Done)
                }
                None => {
                    kiva_console::output::note(&format!(
                        "not found: {}",
                        encoding.show(key.as_bytes())
                    ));
                    Ok(ExitStatus::Refused)
                }
            };
        }
        RawCommand::Cas { key, value, previous, ttl } => {
            let previous = previous.map(|previous| parse(&previous)).transpose()?;
            let (key, value) = (Key(parse(&key)?), value.get(encoding)?);
            let raw = raw().await?;
            return swap(&raw, key, value, previous, ttl.get(), encoding, out).await;
        }
        RawCommand::Checksum(range) => {
            let range = range.get(encoding)?;
            let sum = raw().await?.checksum(range).await?;
            let object = json!({
                "crc64_xor": format!("{:016x}", sum.crc64_xor),
                "pairs": sum.pairs,
                "bytes": sum.bytes,
            });
            out.answer(&object, || {
                let pairs = counted(sum.pairs, "pair");
                let bytes = counted(sum.bytes, "byte");
                format!("crc64 {:016x}, {pairs}, {bytes}", sum.crc64_xor)
            })?;
        }
    }
    Ok(ExitStatus::Done)
}

/// Prints the result of a write: nothing, or a JSON object.
fn done(out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        out.object(&json!({ "done": true }))?;
    }
    Ok(())
}

async fn show_scan(
    raw: &impl AsyncFn() -> Result<Raw, CliError>,
    args: &ScanArgs,
    encoding: Encoding,
    style: Style,
    out: &mut Output,
) -> Result<(), CliError> {
    let (range, limit) = (args.range(encoding)?, args.limit);
    let raw = raw().await?;
    let shown = if args.keys_only {
        let keys = if args.reverse {
            raw.scan_keys_reverse(range, limit).await?
        } else {
            raw.scan_keys(range, limit).await?
        };
        scan::show_keys(&keys, style, out)?;
        keys.len()
    } else {
        let pairs = if args.reverse {
            raw.scan_reverse(range, limit).await?
        } else {
            raw.scan(range, limit).await?
        };
        scan::show_pairs(&pairs, style, out)?;
        pairs.len()
    };
    args.note_limit(shown);
    Ok(())
}

async fn swap(
    raw: &Raw,
    key: Key,
    value: Bytes,
    previous: Option<Bytes>,
    ttl: Duration,
    encoding: Encoding,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let swap = raw.compare_and_swap(key, previous, value, ttl).await?;
    if out.is_json() {
        out.object(&json!({ "swapped": swap.swapped }))?;
    }
    if swap.swapped {
        return Ok(ExitStatus::Done);
    }
    let found = match &swap.previous {
        Some(value) => format!("its value is {}", encoding.show(value)),
        None => "the key has no value".to_owned(),
    };
    kiva_console::output::note(&format!("not swapped: {found}"));
    Ok(ExitStatus::Refused)
}

fn ranges(bounds: &[String], encoding: Encoding) -> Result<Vec<KeyRange>, CliError> {
    let parse = |argument: &String| encoding.parse(argument).map_err(CliError::usage);
    let ranges = bounds.chunks(2).map(|bounds| match bounds {
        [start, end] => kiva_console::range::range(parse(start)?, parse(end)?),
        _ => Err(CliError::usage("the last range has no end")
            .with_hint("write START END START END …; an empty end is unbounded")),
    });
    ranges.collect()
}
