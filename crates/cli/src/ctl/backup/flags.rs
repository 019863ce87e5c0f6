//! Flags that backup and restore share.

use std::fs::File;
use std::io::Read;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use kiva_backup::{
    BackupCompression, BackupJob, BackupLocation, BackupScope, EncryptionKey, ScopeKinds,
    StoreWorkers, TransferLimits,
};
use kiva_base::{Feature, ZONE_LABEL};
use kiva_client::{ApiVersion, Client, Options};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::EncodingArgs;
use kiva_console::exit::CliError;
use kiva_console::output::note;
use kiva_console::range::{range_of_flags, refuse_empty};
use kiva_net::Dialer;

use super::report::StageBar;
use crate::ctl::DEFAULT_KEYSPACE;
use crate::exit;

/// Most bytes that are read of a key file, which has 64 digits.
const KEY_FILE_MAX: u64 = 4_096;

/// Flags for a location and its key.
#[derive(Debug, Args)]
pub(crate) struct LocationArgs {
    /// Folder, or s3://BUCKET/PATH
    location: String,
    /// File with the encryption key: 64 hexadecimal digits, as from `openssl rand -hex 32`
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Series, if the location has several: one from `backup list`, or `latest`
    #[arg(long, value_name = "ID")]
    pub(crate) series: Option<String>,
}

impl LocationArgs {
    pub(crate) fn open(&self) -> Result<BackupLocation, CliError> {
        Ok(open_location(&self.location, self.key_file.as_deref())?
            .with_series(self.series.clone()))
    }
}

/// Opens a location, with the key of a file.
pub(crate) fn open_location(
    url: &str,
    key_file: Option<&Path>,
) -> Result<BackupLocation, CliError> {
    let location = BackupLocation::open(url)
        .map_err(exit::from_backup)?
        .with_outage_report(|cause| note(&format!("waiting for S3: {cause}")));
    let Some(path) = key_file else { return Ok(location) };
    let mut contents = Vec::new();
    // Without the path, in case it is the key itself.
    File::open(path)
        .and_then(|file| file.take(KEY_FILE_MAX).read_to_end(&mut contents))
        .map_err(|error| CliError::usage(format!("cannot read the --key-file: {error}")))?;
    let key = EncryptionKey::parse(&contents).ok_or_else(|| {
        CliError::usage(format!("{} does not hold 64 hexadecimal digits in UTF-8", path.display()))
            .with_hint("`openssl rand -hex 32 > backup.key` creates a key; a password is none")
    })?;
    Ok(location.with_key(key))
}

/// Returns the name of a backup; `None` for the latest.
pub(crate) fn named(name: Option<&str>) -> Option<&str> {
    name.filter(|&name| name != "latest")
}

/// Flags that select keys.
#[derive(Debug, Args)]
#[command(next_help_heading = "Keys [default: all]")]
pub(crate) struct SelectionArgs {
    /// Only raw keys
    #[arg(long, conflicts_with = "txn")]
    raw: bool,
    /// Only transactional keys
    #[arg(long)]
    txn: bool,
    /// Only this keyspace, for API version 2
    #[arg(long, value_name = "NAME")]
    only_keyspace: Option<String>,
    /// Only keys with this prefix
    #[arg(long, value_name = "KEY", conflicts_with_all = ["start", "end"])]
    prefix: Option<String>,
    /// First key
    #[arg(long, value_name = "KEY")]
    start: Option<String>,
    /// End of the range, excluded
    #[arg(long, value_name = "KEY")]
    end: Option<String>,
    #[command(flatten)]
    encoding: EncodingArgs,
}

impl SelectionArgs {
    pub(crate) fn scope(&self) -> Result<BackupScope, CliError> {
        let kinds = match (self.raw, self.txn) {
            (true, _) => ScopeKinds::Raw,
            (_, true) => ScopeKinds::Txn,
            _ => ScopeKinds::All,
        };
        let range = range_of_flags(&self.prefix, &self.start, &self.end, self.encoding.get())?;
        Ok(BackupScope { kinds, keyspace: self.only_keyspace.clone(), range })
    }

    /// Refuses an empty `--prefix`.
    pub(crate) fn check_prefix(&self) -> Result<(), CliError> {
        refuse_empty("prefix", &self.prefix, self.encoding.get())
    }

    /// Parses a key in the chosen encoding.
    pub(crate) fn parse_key(&self, argument: &str) -> Result<Bytes, CliError> {
        self.encoding.get().parse(argument).map_err(CliError::usage)
    }
}

/// Flag for the number of workers.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct ConcurrencyArg {
    /// Regions or files in progress, here or on each store; each takes about 64 MiB of memory
    #[arg(long, value_name = "N", default_value = "4")]
    concurrency: NonZeroUsize,
}

impl ConcurrencyArg {
    pub(crate) const ONE: Self = Self { concurrency: NonZeroUsize::MIN };

    pub(crate) fn get(self) -> NonZeroUsize {
        self.concurrency
    }

    pub(crate) fn with_rate(self, bytes_per_s: Option<NonZeroU64>) -> TransferLimits {
        TransferLimits { concurrency: self.concurrency, bytes_per_s }
    }
}

/// Flag for the way that the data takes.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct ViaArg {
    /// Processes that read and write the data files
    #[arg(long, value_enum, value_name = "WAY", default_value = "auto")]
    via: ViaName,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ViaName {
    /// The stores where they can, and otherwise this command
    Auto,
    /// The stores, in parallel; they must reach the location
    Stores,
    /// This command
    Command,
}

impl ViaArg {
    /// Lets the stores do the work of a job, if that is wanted and the cluster is new enough.
    pub(crate) async fn apply<'a>(
        self,
        job: BackupJob<'a>,
        client: &Client,
        connection: &ConnectionArgs,
        have_own_rate: bool,
    ) -> Result<BackupJob<'a>, CliError> {
        let are_required = self.via == ViaName::Stores;
        if self.via == ViaName::Command {
            return Ok(job);
        }
        // An old scheduler does not tell its version.
        let status = client.scheduler().upgrade_status().await;
        if !status.is_ok_and(|it| it.cluster_version.allows(Feature::BackupWorkers)) {
            let error = CliError::refused("--via stores needs cluster version 5");
            return if are_required {
                Err(error.with_hint("see `kiva ctl upgrade status`"))
            } else {
                Ok(job)
            };
        }
        let have_tls = matches!(connection.dialer()?, Dialer::Tls(_));
        let terms = StoreWorkers { are_required, have_tls, have_own_rate };
        job.on_stores(terms).await.map_err(exit::from_backup)
    }
}

/// Returns a client that reads from the replicas in a zone, which must have a store.
pub(crate) async fn in_zone(client: Client, zone: Option<&str>) -> Result<Client, CliError> {
    let Some(zone) = zone else { return Ok(client) };
    let stores = client.scheduler().stores().await?;
    let mut labels = stores.iter().flat_map(|store| &store.labels);
    if !labels.any(|(name, value)| name == ZONE_LABEL && value == zone) {
        return Err(CliError::usage(format!(
            "no store has the label zone={}",
            zone.escape_debug()
        ))
        .with_hint("`kiva ctl store list` shows the labels"));
    }
    Ok(client.in_zone(zone))
}

/// Flag for the compression of new files.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct CompressionArg {
    /// Compression of new files [default: zstd; lz4 until the cluster has version 5]
    #[arg(long, value_enum, value_name = "NAME")]
    compression: Option<CompressionName>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum CompressionName {
    /// Faster, and readable by every version
    Lz4,
    /// Smaller
    Zstd,
}

impl CompressionArg {
    /// Returns the location for new files. By default, a binary to which the cluster can still be
    /// rolled back can restore them.
    pub(crate) async fn apply(
        self,
        location: BackupLocation,
        connection: &ConnectionArgs,
    ) -> Result<BackupLocation, CliError> {
        let is_zstd = match self.compression {
            Some(name) => matches!(name, CompressionName::Zstd),
            None => {
                // An old scheduler does not tell its version. Other errors are the job's to report.
                let status = connect(connection).await?.scheduler().upgrade_status().await;
                status.is_ok_and(|it| it.cluster_version.allows(Feature::TableStats))
            }
        };
        Ok(location.with_compression(if is_zstd {
            BackupCompression::Zstd
        } else {
            BackupCompression::Lz4
        }))
    }
}

/// Parses bytes per second, such as `100MiB` or `1.5GB/s`.
pub(crate) fn parse_rate(argument: &str) -> Result<u64, String> {
    let size = argument.strip_suffix("/s").unwrap_or(argument);
    let (number, unit) = size.split_at(size.find(char::is_alphabetic).unwrap_or(size.len()));
    let factor: Option<u64> = match unit.to_ascii_lowercase().as_str() {
        "b" => Some(1),
        "kb" => Some(1_000),
        "mb" => Some(1_000_000),
        "gb" => Some(1_000_000_000),
        "kib" => Some(1 << 10),
        "mib" => Some(1 << 20),
        "gib" => Some(1 << 30),
        _ => None,
    };
    match (number.trim().parse::<f64>(), factor) {
        (Ok(0.0), _) => Ok(0),
        (Ok(number), Some(factor)) if number * factor as f64 >= 1.0 => {
            Ok((number * factor as f64) as u64)
        }
        _ => Err("expected a size with its unit, such as 100MiB, or 0".to_owned()),
    }
}

/// Connects to the cluster, whatever its API version.
pub(crate) async fn connect(connection: &ConnectionArgs) -> Result<Client, CliError> {
    if connection.keyspace != DEFAULT_KEYSPACE {
        return Err(CliError::usage("backup and restore cover all keyspaces, despite --keyspace")
            .with_hint("use --only-keyspace to select one"));
    }
    connection
        .connect_exactly(Options { api_version: ApiVersion::V1, ..connection.options() })
        .await
}

/// Connects, and returns the job for that cluster.
pub(crate) async fn start_job<'a>(
    connection: &ConnectionArgs,
    location: &'a BackupLocation,
    limits: TransferLimits,
    bar: &'a StageBar,
) -> Result<BackupJob<'a>, CliError> {
    let client = connect(connection).await?;
    BackupJob::new(client, location, limits, bar).await.map_err(exit::from_backup)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_its_unit() {
        let rates = ["0", "100MiB", "1.5 GB/s", "2kib"].map(parse_rate);
        assert_eq!(rates, [0, 100 << 20, 1_500_000_000, 2_048].map(Ok));
        for wrong in ["100", "", "MiB", "-1MiB", "0.1B", "NaN", "1Mbit", "1é"] {
            assert!(parse_rate(wrong).is_err(), "{wrong}");
        }
    }
}
