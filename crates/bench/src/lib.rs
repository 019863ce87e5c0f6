//! `kiva bench`: closed-loop workloads, with verification of the data.
//!
//! ```text
//!  main thread          prepare ─▶ start ─▶ one line per second ─▶ stop ─▶ verify ─▶ summary
//!  client thread 0      own runtime, own connections, its share of the clients
//!  client thread …
//! ```
//!
//! A client sends an operation, waits for the answer, and sends the next one. Threads share only a
//! stop flag, and each has its own connections. All random choices follow from the seed. Client `c`
//! of `n` writes only the keys `c`, `c + n`, `c + 2n`, …, so every key has a single writer, and its
//! final value is known. Only bank accounts are shared by all clients: there the total is known.
//!
//! The same load generator drives all targets, so that a comparison measures the servers only:
//! Kiva, etcd (`--target etcd`), and a server without storage (`--target echo`, `kiva echo`).

mod bank;
mod expectation;
mod grpc;
mod load_generator;
mod prepare;
mod report;
mod runtime;
mod target;
mod value;
mod verify;
mod workload;

pub use grpc::echo::start_echo;

use std::num::NonZeroU32;
use std::ops::Range;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kiva_client::{CommitModes, IsolationLevel, Wire};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;

use self::value::KeyFamily;

/// Maximum number of keys: the key format has nine digits.
const KEYS_MAX: u64 = 1_000_000_000;
/// Maximum number of clients. Each is a task with one operation in flight.
const CLIENTS_MAX: usize = 16 * 1024;
/// Maximum number of accounts, because the audits read all of them at once.
const ACCOUNTS_MAX: u64 = 100_000;

/// Flags of `kiva bench`.
#[derive(Debug, Args)]
#[command(after_help = "Workloads:
  raw-put        writes a random key; at the end all written keys are read and verified
  raw-get        reads a random key and verifies its value; missing keys are loaded first
  txn-commit     writes --txn-size keys in --spread regions by an optimistic transaction; at the end
                 all written keys are read in a snapshot and verified
  bank           transfers money between two of --accounts in a transaction, with a retry after each
                 conflict; the total is verified during the run and at the end
  scan           reads --scan-limit pairs from a random key on; order, number and values are
                 verified
  snapshot-scan  does the same with transactional keys, each time in a new snapshot
  tso            gets a timestamp, and verifies that timestamps increase and are unique
  update         writes a random key if its revision is the known one, as Kubernetes does; at the
                 end all written keys are read and verified
  list           reads all --keys in one request; all keys and one of the values are verified
  watch          receives the events of a raw-put with the same seed that runs beside it; they
                 count as pairs, and their order and values are verified

Keys have 16 bytes and depend on the seed. A value identifies its key and write, so that stale
values are detected. If the verification fails, the exit status is 1. Errors of single operations
are counted; they are no failure unless all operations fail.

--target etcd uses etcd's API, on etcd or on Kiva. It runs raw-put and raw-get, and is the only
target of update, list and watch. --target echo runs raw-get on `kiva echo`, for comparison.

Examples:
  kiva bench --workload raw-put --clients 64 --seconds 10
  kiva bench --workload raw-get --clients 256 --wire unary --json
  kiva bench --workload txn-commit --txn-size 4 --spread 2 --commit two-phases
  kiva bench --workload bank --accounts 10 --pessimistic
  kiva bench --target etcd --endpoints 127.0.0.1:22379 --workload raw-put --clients 64")]
pub struct BenchArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// System to benchmark
    #[arg(long, value_enum, default_value = "kiva")]
    target: TargetName,
    /// Addresses of the target, unless it is Kiva
    #[arg(long, value_name = "ADDR,…", value_delimiter = ',')]
    endpoints: Vec<String>,
    /// Workload to run
    #[arg(long, value_enum, value_name = "NAME", default_value = "raw-put")]
    workload: WorkloadName,
    /// Number of concurrent operations
    #[arg(long, value_name = "N", default_value_t = 64)]
    clients: usize,
    /// Operations per second of all clients together [default: as many as possible]
    #[arg(long, value_name = "N")]
    rate: Option<NonZeroU32>,
    /// Transport of commands: single calls or a batch stream [default: batch for Kiva, unary for
    /// others]
    #[arg(long, value_enum)]
    wire: Option<WireArg>,
    /// Connections per server, over all threads [default: 4, at most --clients]
    #[arg(long, value_name = "N")]
    connections: Option<usize>,
    /// Client threads [default: one per core, at most --connections]
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
    /// Warm-up time in seconds, not measured
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    warmup: u64,
    /// Measured time in seconds
    #[arg(long, value_name = "N", default_value_t = 10)]
    seconds: u64,
    /// Number of keys
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    keys: u64,
    /// Size of a value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    value_size: usize,
    /// Keys per request, for raw-put on Kiva
    #[arg(long, value_name = "N", default_value_t = 1)]
    batch_size: usize,
    /// Keys per transaction, for txn-commit
    #[arg(long, value_name = "N", default_value_t = 1)]
    txn_size: usize,
    /// Further keys that each transaction only reads, for txn-commit
    #[arg(long, value_name = "N", default_value_t = 0)]
    txn_reads: u16,
    /// Use serializable transactions, for txn-commit
    #[arg(long)]
    serializable: bool,
    /// Regions per transaction, for txn-commit; splits regions first if necessary
    #[arg(long, value_name = "N", default_value_t = 1)]
    spread: usize,
    /// Regions into which the keys are split first
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "spread")]
    regions: u16,
    /// Commit protocol of transactions
    #[arg(long, value_enum, value_name = "HOW", default_value = "auto")]
    commit: CommitArg,
    /// Number of accounts, for bank; fewer accounts mean more contention
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    accounts: u64,
    /// Use pessimistic locks, for bank: transfers wait for locks instead of restarting after a
    /// conflict
    #[arg(long)]
    pessimistic: bool,
    /// Pairs per scan
    #[arg(long, value_name = "N", default_value_t = 100)]
    scan_limit: usize,
    /// Seed for keys, values and random choices
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Print one JSON object per second and one at the end
    #[arg(long)]
    json: bool,
}

/// System to benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TargetName {
    /// Cluster of --schedulers
    Kiva,
    /// API of etcd 3
    Etcd,
    /// Server without storage, for the cost of a bare gRPC call
    Echo,
}

/// Workload to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum WorkloadName {
    /// Write a raw key
    RawPut,
    /// Read a raw key
    RawGet,
    /// Write keys in a transaction
    TxnCommit,
    /// Transfer money between accounts
    Bank,
    /// Scan raw pairs
    Scan,
    /// Scan pairs in a snapshot
    SnapshotScan,
    /// Get a timestamp
    Tso,
    /// Write a key of etcd if it is unchanged
    Update,
    /// Read all keys of etcd
    List,
    /// Receive events of etcd
    Watch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum WireArg {
    /// Unary call for each command
    Unary,
    /// Many commands per message of a stream
    Batch,
}

/// Commit protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CommitArg {
    /// Fastest protocol that fits
    Auto,
    /// 1PC for transactions with a single request, else two-phase commit
    OnePhase,
    /// Async commit, or two-phase commit for many keys
    Async,
    /// Always two-phase commit
    TwoPhases,
}

/// Concurrency control of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Locking {
    /// Conflicts are detected by the commit.
    Optimistic,
    /// Accounts are locked before they are read.
    Pessimistic,
}

/// Validated parameters of a run, shared by all threads.
#[derive(Debug, Clone)]
pub(crate) struct BenchPlan {
    target: TargetName,
    endpoints: Vec<String>,
    connection: ConnectionArgs,
    workload: WorkloadName,
    clients: usize,
    /// Time between two operations of a client; `None` for a closed loop.
    interval: Option<Duration>,
    wire: Wire,
    connections: usize,
    threads: usize,
    warmup: Duration,
    seconds: u64,
    /// Number of keys or accounts.
    keys: u64,
    value_size: usize,
    batch_size: usize,
    txn_size: usize,
    txn_reads: usize,
    isolation: IsolationLevel,
    spread: usize,
    regions: u64,
    commit: CommitArg,
    locking: Locking,
    scan_limit: usize,
    seed: u64,
}

/// Prepares, measures and verifies.
pub fn run(args: BenchArgs) -> Result<ExitStatus, CliError> {
    let mut out = Output::new(args.json);
    let plan = BenchPlan::new(args)?;
    prepare::run(&plan)?;
    let measured = load_generator::run(&plan, &mut out)?;
    let verified = verify::run(&plan, &measured)?;
    report::summary(&plan, &measured, &verified, &mut out)?;
    out.finish(match (verified.first, measured.first_error) {
        (Some(mismatch), _) => Err(CliError::refused(format!(
            "verification failed, {} of {}: {mismatch}",
            verified.mismatches, verified.checked
        ))),
        (None, Some(error)) if measured.total.operations == 0 => Err(error),
        _ => Ok(ExitStatus::Done),
    })
}

impl BenchPlan {
    fn new(args: BenchArgs) -> Result<Self, CliError> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let connections = args.connections.unwrap_or(4.min(args.clients));
        let threads = args.threads.unwrap_or(cores.min(connections));
        let plan = Self {
            target: args.target,
            endpoints: args.endpoints,
            connection: args.connection,
            workload: args.workload,
            clients: args.clients,
            interval: args.rate.map(|rate| Duration::from_secs(args.clients as u64) / rate.get()),
            wire: match args.wire {
                Some(WireArg::Unary) => Wire::Unary,
                Some(WireArg::Batch) => Wire::Batch,
                None if args.target == TargetName::Kiva => Wire::default(),
                None => Wire::Unary,
            },
            connections,
            threads,
            warmup: Duration::from_secs(args.warmup),
            seconds: args.seconds,
            keys: match args.workload {
                WorkloadName::Bank => args.accounts,
                _ => args.keys,
            },
            value_size: args.value_size,
            batch_size: args.batch_size,
            txn_size: args.txn_size,
            txn_reads: args.txn_reads.into(),
            isolation: if args.serializable {
                IsolationLevel::Serializable
            } else {
                IsolationLevel::Snapshot
            },
            spread: args.spread,
            regions: u64::from(args.regions).max(args.spread as u64),
            commit: args.commit,
            locking: if args.pessimistic { Locking::Pessimistic } else { Locking::Optimistic },
            scan_limit: args.scan_limit,
            seed: args.seed,
        };
        plan.check()?;
        Ok(plan)
    }

    /// Validates the parameters before anything starts.
    fn check(&self) -> Result<(), CliError> {
        let served = match self.target {
            TargetName::Kiva => !self.workload.needs_etcd(),
            TargetName::Etcd => {
                matches!(self.workload, WorkloadName::RawPut | WorkloadName::RawGet)
                    || self.workload.needs_etcd()
            }
            TargetName::Echo => self.workload == WorkloadName::RawGet,
        };
        let is_kiva = self.target == TargetName::Kiva;
        // Number of keys of one client in one region, and number that a transaction needs there.
        let own = self.keys / self.spread.max(1) as u64 / self.clients.max(1) as u64;
        let taken = self.txn_size.div_ceil(self.spread.max(1)) as u64;
        let checks = [
            (served, "the target does not support this workload; see --help"),
            (
                is_kiva == self.endpoints.is_empty(),
                "--target etcd and --target echo need --endpoints, and --target kiva refuses it",
            ),
            (is_kiva || self.wire == Wire::Unary, "--wire batch is supported by Kiva only"),
            (
                (1..=CLIENTS_MAX).contains(&self.clients),
                "--clients must be at least 1 and at most 16384",
            ),
            (
                self.threads >= 1 && self.threads <= self.connections,
                "--threads must be at least 1 and at most --connections",
            ),
            (self.connections <= self.clients, "--connections must be at most --clients"),
            (self.seconds >= 1, "--seconds must be at least 1"),
            (
                (1..=KEYS_MAX).contains(&self.keys),
                "--keys must be at least 1 and at most 1000000000",
            ),
            (
                value::SIZE_RANGE.contains(&self.value_size),
                "--value-size must be at least 16 and at most 1048576",
            ),
            (
                self.scan_limit >= 1 && self.scan_limit <= 10_000,
                "--scan-limit must be at least 1 and at most 10000",
            ),
            (
                self.batch_size == 1 || is_kiva && self.workload == WorkloadName::RawPut,
                "--batch-size needs --workload raw-put and --target kiva",
            ),
            (
                (1..=own.clamp(1, 1024)).contains(&(self.batch_size as u64)),
                "--batch-size must be at least 1, and at most 1024 and --keys divided by --clients",
            ),
            (self.txn_size >= 1, "--txn-size must be at least 1"),
            (
                self.workload != WorkloadName::Bank || (2..=ACCOUNTS_MAX).contains(&self.keys),
                "--accounts must be at least 2 and at most 100000",
            ),
            (
                self.spread == 1 || (self.spread > 1 && self.workload == WorkloadName::TxnCommit),
                "--spread must be at least 1, and above 1 needs --workload txn-commit",
            ),
            (
                self.spread <= self.txn_size + self.txn_reads,
                "--spread must be at most --txn-size plus --txn-reads",
            ),
            (
                self.workload == WorkloadName::TxnCommit
                    || (self.txn_reads == 0 && self.isolation == IsolationLevel::Snapshot),
                "--txn-reads and --serializable are for --workload txn-commit",
            ),
            (
                self.spread == 1 || self.commit != CommitArg::OnePhase,
                "--commit one-phase needs all keys in one region, without --spread",
            ),
            (
                self.regions == 1 || (self.target == TargetName::Kiva && self.regions <= self.keys),
                "several regions need --target kiva, and at least as many --keys",
            ),
            (
                !self.workload.has_private_keys() || own >= taken,
                "each client has its own keys: set --keys to at least --clients times --txn-size",
            ),
        ];
        match checks.into_iter().find(|(holds, _)| !holds) {
            Some((_, message)) => Err(CliError::usage(message)),
            None => Ok(()),
        }
    }

    /// Returns the keys of one of the `spread` regions used by a transaction.
    fn share(&self, position: usize) -> Range<u64> {
        let start = |position: usize| self.keys * position as u64 / self.spread as u64;
        start(position)..start(position + 1)
    }

    /// Returns the clients of a thread.
    fn clients_of(&self, thread: usize) -> impl Iterator<Item = usize> + use<> {
        (thread..self.clients).step_by(self.threads)
    }

    /// Returns the number of connections per server of a thread. The numbers differ by at most one.
    fn connections_of(&self, thread: usize) -> usize {
        let each = self.connections / self.threads;
        let more = self.connections % self.threads;
        each + usize::from(thread < more)
    }
}

impl WorkloadName {
    /// True if each client writes keys of its own.
    fn has_private_keys(self) -> bool {
        matches!(self, Self::RawPut | Self::TxnCommit | Self::Update)
    }

    /// True if only etcd's API has its operations.
    fn needs_etcd(self) -> bool {
        matches!(self, Self::Update | Self::List | Self::Watch)
    }

    /// True if the keys must exist before the run.
    fn needs_keys(self) -> bool {
        match self {
            Self::RawGet | Self::Bank | Self::Scan | Self::SnapshotScan | Self::List => true,
            Self::RawPut | Self::TxnCommit | Self::Tso | Self::Update | Self::Watch => false,
        }
    }

    /// Returns the family of its keys.
    fn family(self) -> KeyFamily {
        match self {
            Self::RawPut | Self::RawGet | Self::Scan | Self::Tso => KeyFamily::Raw,
            Self::Update | Self::List | Self::Watch => KeyFamily::Raw,
            Self::TxnCommit | Self::SnapshotScan => KeyFamily::Txn,
            Self::Bank => KeyFamily::Account,
        }
    }

    /// Returns the flag value.
    fn name(self) -> &'static str {
        match self {
            Self::RawPut => "raw-put",
            Self::RawGet => "raw-get",
            Self::TxnCommit => "txn-commit",
            Self::Bank => "bank",
            Self::Scan => "scan",
            Self::SnapshotScan => "snapshot-scan",
            Self::Tso => "tso",
            Self::Update => "update",
            Self::List => "list",
            Self::Watch => "watch",
        }
    }
}

impl CommitArg {
    /// Returns the client option.
    fn modes(self) -> CommitModes {
        match self {
            Self::Auto => CommitModes { one_phase: true, async_commit: true },
            Self::OnePhase => CommitModes { one_phase: true, async_commit: false },
            Self::Async => CommitModes { one_phase: false, async_commit: true },
            Self::TwoPhases => CommitModes::TWO_PHASES,
        }
    }

    /// Returns the flag value.
    fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::OnePhase => "one-phase",
            Self::Async => "async",
            Self::TwoPhases => "two-phases",
        }
    }
}

impl TargetName {
    /// Returns the flag value.
    fn name(self) -> &'static str {
        match self {
            Self::Kiva => "kiva",
            Self::Etcd => "etcd",
            Self::Echo => "echo",
        }
    }
}
