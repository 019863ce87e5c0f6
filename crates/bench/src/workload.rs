//! Operations of one client, with verification of the answers.

mod etcd;

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kiva_base::Key;
use kiva_console::exit::{CliError, ExitStatus};

use super::contention::{CommitCounts, Rival};
use super::expectation::Expectations;
use super::target::BenchTarget;
use super::value::{self, KeyFamily, Random};
use super::{BenchPlan, TargetName, WorkloadName, bank};

/// Maximum number of timestamps kept by all clients for the uniqueness check: 128 MiB. For later
/// ones only the order is verified.
const TIMESTAMPS_KEPT_MAX: usize = 16 * 1024 * 1024;
/// Number of transfers of the first client between two audits. An audit reads all accounts, so it
/// costs as much as many transfers.
const AUDIT_INTERVAL: u64 = 64;

/// Client of a workload.
pub(super) struct ClientWorkload<'a> {
    plan: &'a BenchPlan,
    /// Client number, from 0.
    client: u64,
    random: Random,
    /// Sequence number of the last write.
    sequence: u64,
    /// Number of successful operations.
    operations: u64,
    findings: ClientReport,
    etcd: etcd::EtcdClientState,
    rival: Rival<'a>,
}

/// Details of a successful operation.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct OperationStats {
    /// Number of scanned pairs.
    pub(super) pairs: u64,
    /// Number of restarts after conflicts.
    pub(super) conflicts: u64,
}

impl OperationStats {
    pub(super) fn add(&mut self, other: Self) {
        self.pairs += other.pairs;
        self.conflicts += other.conflicts;
    }
}

/// Results of a client.
#[derive(Debug, Default)]
pub(super) struct ClientReport {
    /// Expected values of its keys.
    pub(super) writes: Expectations,
    /// Its commits in a contended workload.
    pub(super) commits: CommitCounts,
    /// Received timestamps.
    pub(super) timestamps: Vec<u64>,
    /// Number of verified answers.
    pub(super) compared: u64,
    /// Number of wrong answers.
    pub(super) wrong: u64,
    /// First wrong answer.
    pub(super) first_wrong: Option<String>,
}

/// State shared by all clients.
#[derive(Default)]
pub(super) struct Shared {
    /// Largest timestamp received by any client.
    pub(super) newest: AtomicU64,
    /// First sequence number of the run. It is above those of earlier runs, so that their values
    /// are never mistaken for new ones.
    pub(super) first_sequence: u64,
    /// Restarts in a contended workload that no interval has counted yet.
    pub(super) restarts: AtomicU64,
}

impl<'a> ClientWorkload<'a> {
    /// Creates a client.
    pub(super) fn new(plan: &'a BenchPlan, client: usize, shared: &Shared) -> Self {
        Self {
            plan,
            client: client as u64,
            random: Random::new(plan.seed, client as u64),
            sequence: shared.first_sequence,
            operations: 0,
            findings: ClientReport::default(),
            etcd: etcd::EtcdClientState::default(),
            rival: Rival::new(plan, client as u64),
        }
    }

    /// Returns the results.
    pub(super) fn finish(self) -> ClientReport {
        self.findings
    }

    /// Runs one operation and verifies its answer.
    pub(super) async fn run_operation(
        &mut self,
        target: &BenchTarget,
        shared: &Shared,
    ) -> Result<OperationStats, CliError> {
        let mut done = OperationStats::default();
        match self.plan.workload {
            WorkloadName::RawPut if self.plan.batch_size > 1 => {
                self.write_many(target, self.plan.batch_size).await?
            }
            WorkloadName::RawPut => self.put(target).await?,
            WorkloadName::RawGet => self.get(target).await?,
            WorkloadName::TxnCommit => self.write_many(target, self.plan.txn_size).await?,
            WorkloadName::Bank => done.conflicts = self.transfer(target).await?,
            WorkloadName::Counter | WorkloadName::Queue | WorkloadName::Range => {
                self.rival.commit(target.client()?, &shared.restarts, &mut self.findings).await?;
            }
            WorkloadName::Scan | WorkloadName::SnapshotScan => {
                done.pairs = self.scan(target).await?;
            }
            WorkloadName::Tso => self.request_timestamp(target, shared).await?,
            WorkloadName::Update => done.conflicts = self.update(target.etcd()?).await?,
            WorkloadName::List => done.pairs = self.list(target.etcd()?).await?,
            WorkloadName::Watch => done.pairs = self.receive_events(target.etcd()?).await?,
        }
        self.operations += 1;
        Ok(done)
    }

    /// Compares the total of the bank from time to time. Not part of an operation, so it is not
    /// measured.
    pub(super) async fn audit_if_due(&mut self, target: &BenchTarget) -> Result<(), CliError> {
        let is_due = self.client == 0 && self.operations.is_multiple_of(AUDIT_INTERVAL);
        match self.plan.workload {
            WorkloadName::Bank if is_due => {
                bank::audit(self.plan, target, &mut self.findings).await
            }
            _ => Ok(()),
        }
    }

    async fn put(&mut self, target: &BenchTarget) -> Result<(), CliError> {
        let index = self.own_index(0);
        let (key, value, sequence) = self.next_write(KeyFamily::Raw, index);
        let outcome = target.put(key, value).await;
        self.record_outcome(&[index], sequence, &outcome);
        outcome
    }

    async fn write_many(&mut self, target: &BenchTarget, count: usize) -> Result<(), CliError> {
        let family = self.plan.workload.family();
        let mut indexes = Vec::with_capacity(count);
        while indexes.len() < count {
            let index = self.own_index(indexes.len() % self.plan.spread);
            if !indexes.contains(&index) {
                indexes.push(index);
            }
        }
        self.sequence += 1;
        let seed = self.plan.seed;
        let size = self.plan.value_size;
        let sequence = self.sequence;
        let pair = |&index: &u64| {
            let key = value::key(family, seed, index);
            (key, value::value(seed, index, sequence, size))
        };
        let pairs = indexes.iter().map(pair).collect();
        let outcome = match family {
            KeyFamily::Raw => target.put_many(family, pairs).await,
            _ => {
                let BenchPlan { txn_reads, spread, .. } = *self.plan;
                let read = |at| Key(value::key(family, seed, self.own_index(at % spread)));
                let reads = (count..count + txn_reads).map(read).collect();
                target.commit(self.plan, reads, pairs).await
            }
        };
        if outcome.is_err() && family == KeyFamily::Raw {
            // A raw batch is not atomic: some regions may have written their part.
            for &index in &indexes {
                self.findings.writes.record_unknown(index, sequence);
            }
        } else {
            self.record_outcome(&indexes, sequence, &outcome);
        }
        outcome
    }

    async fn get(&mut self, target: &BenchTarget) -> Result<(), CliError> {
        let index = self.choose(self.plan.keys);
        let found = target.get(value::key(KeyFamily::Raw, self.plan.seed, index)).await?;
        let is_right = found.is_some_and(|found| match self.plan.target {
            // The server returns the same value for every key.
            TargetName::Echo => found.len() == self.plan.value_size,
            TargetName::Kiva | TargetName::Etcd => {
                value::sequence_of(self.plan.seed, index, &found).is_some()
            }
        });
        self.findings.compare(is_right, || {
            let key = value::key(KeyFamily::Raw, self.plan.seed, index);
            format!("key {} has an invalid value", key.escape_ascii())
        });
        Ok(())
    }

    async fn transfer(&mut self, target: &BenchTarget) -> Result<u64, CliError> {
        let transfer = bank::BankTransfer::draw(self.plan.keys, &mut self.random);
        transfer.run(self.plan, target, &mut self.findings).await
    }

    /// Returns the number of pairs.
    async fn scan(&mut self, target: &BenchTarget) -> Result<u64, CliError> {
        let seed = self.plan.seed;
        let family = self.plan.workload.family();
        let first = self.choose(self.plan.keys);
        let limit = self.plan.scan_limit;
        let range = value::range_from(family, seed, first);
        let pairs = target.scan(family, range, limit).await?;
        // An earlier run may have left more keys.
        let least = limit.min(usize::try_from(self.plan.keys - first).unwrap_or(limit));
        let is_right = pairs.len() >= least
            && pairs.len() <= limit
            && value::are_keys(family, seed, first, pairs.iter().map(|pair| pair.key.as_bytes()))
            && pairs
                .iter()
                .zip(first..)
                .all(|(pair, index)| value::sequence_of(seed, index, &pair.value).is_some());
        self.findings.compare(is_right, || {
            let key = value::key(family, seed, first);
            let key = key.escape_ascii();
            let found = pairs.len();
            format!(
                "the scan of {limit} pairs from key {key} returned {found} pairs, or wrong ones"
            )
        });
        Ok(pairs.len() as u64)
    }

    async fn request_timestamp(
        &mut self,
        target: &BenchTarget,
        shared: &Shared,
    ) -> Result<(), CliError> {
        // Timestamps received before this call must be smaller than its result.
        let floor = shared.newest.load(Ordering::SeqCst);
        let ts = target.timestamp().await?.0;
        shared.newest.fetch_max(ts, Ordering::SeqCst);
        self.findings.compare(ts > floor, || {
            format!("timestamp {ts} is not above {floor}, which was returned before")
        });
        if self.findings.timestamps.len() < TIMESTAMPS_KEPT_MAX / self.plan.clients {
            self.findings.timestamps.push(ts);
        }
        Ok(())
    }

    /// Chooses a random key of this client within a share.
    fn own_index(&mut self, share: usize) -> u64 {
        let clients = self.plan.clients as u64;
        // Number of this client's keys below a position.
        let below = |position: u64| position.saturating_sub(self.client).div_ceil(clients);
        let Range { start, end } = self.plan.share(share);
        let first = below(start);
        let count = below(end) - first;
        self.client + clients * (first + self.choose(count))
    }

    /// Chooses one of so many keys.
    fn choose(&mut self, count: u64) -> u64 {
        if self.plan.is_skewed { self.random.skewed_below(count) } else { self.random.below(count) }
    }

    fn next_write(&mut self, family: KeyFamily, index: u64) -> (Bytes, Bytes, u64) {
        self.sequence += 1;
        let seed = self.plan.seed;
        let size = self.plan.value_size;
        let value = value::value(seed, index, self.sequence, size);
        (value::key(family, seed, index), value, self.sequence)
    }

    fn record_outcome(&mut self, indexes: &[u64], sequence: u64, outcome: &Result<(), CliError>) {
        for &index in indexes {
            match outcome {
                Ok(()) => self.findings.writes.record_acknowledged(index, sequence),
                Err(failure) if failure.status == ExitStatus::Unknown => {
                    self.findings.writes.record_unknown(index, sequence);
                }
                // Not executed.
                Err(_) => {}
            }
        }
    }
}

impl ClientReport {
    /// Counts a verified answer. `message` describes it if it is wrong.
    pub(super) fn compare(&mut self, is_right: bool, message: impl FnOnce() -> String) {
        self.compared += 1;
        if !is_right {
            self.wrong += 1;
            self.first_wrong.get_or_insert_with(message);
        }
    }
}
