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
//! final value is known. Only bank accounts and the keys of the [contended workloads](contention)
//! are shared by all clients: there a total is known.
//!
//! The same load generator drives all targets, so that a comparison measures the servers only:
//! Kiva, etcd (`--target etcd`), and a server without storage (`--target echo`, `kiva echo`).

mod bank;
mod churn;
mod contention;
mod expectation;
mod fake_stores;
mod grpc;
mod load_generator;
mod plan;
mod prepare;
mod progress;
mod report;
mod runtime;
mod target;
mod value;
mod verify;
mod workload;

pub use churn::{ChurnArgs, run_churn};
pub use fake_stores::{FakeStoresArgs, run_fake_stores};
pub use grpc::echo::start_echo;

use std::num::NonZeroU32;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kiva_client::{CommitModes, IsolationLevel, Wire};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;

/// Maximum number of keys: the key format has nine digits.
const KEYS_MAX: u64 = 1_000_000_000;

/// Flags of `kiva bench`.
#[derive(Debug, Args)]
#[command(after_help = "Workloads:
  raw-put        writes a random key; at the end all written keys are read and verified
  raw-get        reads a random key and verifies its value; missing keys are loaded first
  txn-commit     writes --txn-size keys in --spread regions by an optimistic transaction; at the end
                 all written keys are read in a snapshot and verified
  bank           transfers money between two of --accounts in a transaction, with a retry after each
                 conflict; the total is verified during the run and at the end
  counter        increments one key that all clients share; at the end it must equal the commits
  queue          deletes the first item of a queue and appends a new one; at the end the length and
                 the number of moves are verified
  range          scans 256 keys and writes one of them, in a serializable transaction; at the end
                 they must show that each commit has seen all earlier ones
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

counter, queue and range have short values, and ignore --keys and --value-size. The summary of
transactions has the tries per commit, the longest wait of a client for a commit, and the number of
clients that never committed in the measured time.

--target etcd uses etcd's API, on etcd or on Kiva. It runs raw-put and raw-get, and is the only
target of update, list and watch. --target echo runs raw-get on `kiva echo`, for comparison.

Examples:
  kiva bench --workload raw-put --clients 64 --seconds 10
  kiva bench --workload raw-get --clients 256 --wire unary --json
  kiva bench --workload txn-commit --txn-size 4 --spread 2 --commit two-phases
  kiva bench --workload bank --accounts 10 --pessimistic
  kiva bench --workload counter --clients 256 --atomic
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
    /// Use serializable transactions, for txn-commit, counter and queue
    #[arg(long)]
    serializable: bool,
    /// Begin each transaction with a timestamp of its own even if it reads nothing, for txn-commit
    #[arg(long)]
    begin: bool,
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
    /// Use pessimistic locks, for bank, counter and queue: transactions wait for locks instead of
    /// restarting after a conflict, and the workers of a queue skip locked items
    #[arg(long)]
    pessimistic: bool,
    /// Use an atomic add instead of a read and a write, for counter
    #[arg(long, conflicts_with_all = ["pessimistic", "serializable"])]
    atomic: bool,
    /// Versions of each key that are loaded, for snapshot-scan
    #[arg(long, value_name = "N", default_value_t = 1)]
    versions: u16,
    /// Choose keys by Zipf's law, for gets, puts, scans and txn-commit
    #[arg(long)]
    skewed: bool,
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
    /// Increment a shared counter
    Counter,
    /// Move the first item of a shared queue to its tail
    Queue,
    /// Scan a shared range and write a key in it
    Range,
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

/// Concurrency control of a transaction that changes shared keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Locking {
    /// Conflicts are detected by the commit.
    Optimistic,
    /// Keys are locked before they are read.
    Pessimistic,
    /// The store computes the new value, so there is no read.
    Atomic,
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
    /// True if `txn-commit` writes without beginning a transaction first.
    is_write_only: bool,
    spread: usize,
    regions: u64,
    commit: CommitArg,
    locking: Locking,
    scan_limit: usize,
    versions: u64,
    is_skewed: bool,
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
