//! Derivation of a run's parameters from the flags, and their validation.

use std::ops::Range;
use std::time::Duration;

use kiva_client::{IsolationLevel, Wire};
use kiva_console::exit::CliError;

use super::value::{self, KeyFamily};
use super::{
    BenchArgs, BenchPlan, CommitArg, KEYS_MAX, Locking, TargetName, WireArg, WorkloadName,
    contention,
};

/// Maximum number of clients. Each is a task with one operation in flight.
const CLIENTS_MAX: usize = 16 * 1024;
/// Maximum number of accounts, because the audits read all of them at once.
const ACCOUNTS_MAX: u64 = 100_000;

impl BenchPlan {
    /// Returns the plan for valid flags.
    pub(crate) fn new(args: BenchArgs) -> Result<Self, CliError> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let connections = args.connections.unwrap_or(4.min(args.clients));
        let threads = args.threads.unwrap_or(cores.min(connections));
        if args.workload != WorkloadName::TxnCommit && (args.txn_reads > 0 || args.begin) {
            return Err(CliError::usage("--txn-reads and --begin are for --workload txn-commit"));
        }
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
                WorkloadName::Counter => 1,
                WorkloadName::Queue => contention::queue_length(args.clients),
                WorkloadName::Range => contention::RANGE_KEYS,
                _ => args.keys,
            },
            value_size: args.value_size,
            batch_size: args.batch_size,
            txn_size: args.txn_size,
            txn_reads: args.txn_reads.into(),
            isolation: if args.serializable || args.workload == WorkloadName::Range {
                IsolationLevel::Serializable
            } else {
                IsolationLevel::Snapshot
            },
            is_write_only: args.txn_reads == 0 && !args.serializable && !args.begin,
            spread: args.spread,
            regions: u64::from(args.regions).max(args.spread as u64),
            commit: args.commit,
            locking: match (args.atomic, args.pessimistic) {
                (true, _) => Locking::Atomic,
                (false, true) => Locking::Pessimistic,
                (false, false) => Locking::Optimistic,
            },
            scan_limit: args.scan_limit,
            versions: args.versions.into(),
            is_skewed: args.skewed,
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
                    || self.workload.is_contended()
                    || self.isolation == IsolationLevel::Snapshot,
                "--serializable is for --workload txn-commit, counter, queue and range",
            ),
            (
                self.workload == WorkloadName::Counter || self.locking != Locking::Atomic,
                "--atomic is for --workload counter",
            ),
            (
                self.workload != WorkloadName::Range || self.locking == Locking::Optimistic,
                "--workload range takes no locks: omit --pessimistic",
            ),
            (
                !self.is_skewed
                    || matches!(
                        self.workload,
                        WorkloadName::RawGet
                            | WorkloadName::RawPut
                            | WorkloadName::TxnCommit
                            | WorkloadName::Scan
                            | WorkloadName::SnapshotScan
                    ),
                "--skewed needs --workload raw-get, raw-put, txn-commit, scan or snapshot-scan",
            ),
            (
                self.versions == 1
                    || (self.versions > 1 && self.workload == WorkloadName::SnapshotScan),
                "--versions must be at least 1, and above 1 needs --workload snapshot-scan",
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
    pub(crate) fn share(&self, position: usize) -> Range<u64> {
        let start = |position: usize| self.keys * position as u64 / self.spread as u64;
        start(position)..start(position + 1)
    }

    /// Returns the clients of a thread.
    pub(crate) fn clients_of(&self, thread: usize) -> impl Iterator<Item = usize> + use<> {
        (thread..self.clients).step_by(self.threads)
    }

    /// Returns the number of connections per server of a thread. The numbers differ by at most one.
    pub(crate) fn connections_of(&self, thread: usize) -> usize {
        let each = self.connections / self.threads;
        let more = self.connections % self.threads;
        each + usize::from(thread < more)
    }
}

impl WorkloadName {
    /// True if each client writes keys of its own.
    pub(crate) fn has_private_keys(self) -> bool {
        matches!(self, Self::RawPut | Self::TxnCommit | Self::Update)
    }

    /// True if all clients compete for the same few keys.
    pub(crate) fn is_contended(self) -> bool {
        matches!(self, Self::Counter | Self::Queue | Self::Range)
    }

    /// True if each operation commits a transaction.
    pub(crate) fn commits(self) -> bool {
        self.is_contended() || matches!(self, Self::TxnCommit | Self::Bank | Self::Update)
    }

    /// True if only etcd's API has its operations.
    pub(crate) fn needs_etcd(self) -> bool {
        matches!(self, Self::Update | Self::List | Self::Watch)
    }

    /// True if the keys must exist before the run.
    pub(crate) fn needs_keys(self) -> bool {
        match self {
            Self::RawGet | Self::Bank | Self::Scan | Self::SnapshotScan | Self::List => true,
            Self::Counter | Self::Queue | Self::Range => true,
            Self::RawPut | Self::TxnCommit | Self::Tso | Self::Update | Self::Watch => false,
        }
    }

    /// Returns the family of its keys.
    pub(crate) fn family(self) -> KeyFamily {
        match self {
            Self::RawPut | Self::RawGet | Self::Scan | Self::Tso => KeyFamily::Raw,
            Self::Update | Self::List | Self::Watch => KeyFamily::Raw,
            Self::TxnCommit | Self::SnapshotScan => KeyFamily::Txn,
            Self::Bank => KeyFamily::Account,
            Self::Counter => KeyFamily::Counter,
            Self::Queue => KeyFamily::Item,
            Self::Range => KeyFamily::Slot,
        }
    }

    /// Returns the flag value.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::RawPut => "raw-put",
            Self::RawGet => "raw-get",
            Self::TxnCommit => "txn-commit",
            Self::Bank => "bank",
            Self::Counter => "counter",
            Self::Queue => "queue",
            Self::Range => "range",
            Self::Scan => "scan",
            Self::SnapshotScan => "snapshot-scan",
            Self::Tso => "tso",
            Self::Update => "update",
            Self::List => "list",
            Self::Watch => "watch",
        }
    }
}
