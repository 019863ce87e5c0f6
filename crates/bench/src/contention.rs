//! Workloads in which all clients compete for the same keys.
//!
//! Values are counts in decimal text, and start at zero. Each commit raises a total by one, so the
//! total at the end shows whether an update was lost or applied twice.
//!
//! | workload | a transaction | total |
//! |---|---|---|
//! | `counter` | increments the only key | its count |
//! | `queue` | moves the first item to the tail, and increments it | sum of the counts |
//! | `range` | scans all keys, and sets its own to their maximum plus one | maximum |
//!
//! In a queue of `n` items, the one at position `p` moves to `p + n`. So workers need no shared
//! counter for the tail, and each remainder modulo `n` always has exactly one item. In `range`, two
//! transactions that miss each other's write (write skew) raise the maximum only once.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_client::{
    Client, CommitError, IsolationLevel, KvPair, LockWait, RunError, Transaction, TxnReadError,
};
use kiva_console::exit::{CliError, ExitStatus};

use super::workload::ClientReport;
use super::{BenchPlan, KEYS_MAX, Locking, WorkloadName, value};

/// Number of keys of `range`. It does not depend on the clients, so that a lone one scans as much
/// as each of many.
pub(crate) const RANGE_KEYS: u64 = 256;
/// Minimum length of the queue.
const QUEUE_LENGTH_MIN: u64 = 1_000;
/// Maximum number of transactions in a row that find no item. A worker that skips locks finds none
/// if the others have taken all items of its snapshot, which is rare.
const MISSES_MAX: usize = 16;

type BodyError = Box<dyn Error + Send + Sync>;

/// Numbers of transactions with writes, also outside the measured time.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct CommitCounts {
    acknowledged: u64,
    unknown: u64,
}

impl CommitCounts {
    /// Adds the counts of another client.
    pub(crate) fn add(&mut self, other: Self) {
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
    }
}

/// Result of a transaction's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyOutcome {
    /// It has raised the total.
    Written,
    /// It has found no item in the queue.
    Missed,
    /// It has read keys or values that no client writes.
    Invalid,
}

/// Client of a contended workload.
pub(crate) struct Rival<'a> {
    plan: &'a BenchPlan,
    /// Client number, from 0.
    client: u64,
    /// Position of the last item that it has found in the queue. A scan from the start would cross
    /// all deleted items. Atomic, because the body of a transaction only shares its captures.
    cursor: AtomicU64,
}

impl<'a> Rival<'a> {
    /// Creates a client.
    pub(crate) fn new(plan: &'a BenchPlan, client: u64) -> Self {
        Self { plan, client, cursor: AtomicU64::new(0) }
    }

    /// Commits one transaction. Restarts are counted as they happen, so that those of a client that
    /// never commits count too.
    pub(crate) async fn commit(
        &self,
        client: &Client,
        restarts: &AtomicU64,
        findings: &mut ClientReport,
    ) -> Result<(), CliError> {
        let has_tried = AtomicBool::new(false);
        let count_try = || {
            if has_tried.swap(true, Ordering::Relaxed) {
                restarts.fetch_add(1, Ordering::Relaxed);
            }
        };
        for _ in 0..MISSES_MAX {
            let outcome = self.run(client, &count_try).await.inspect_err(|failure| {
                findings.commits.unknown += u64::from(failure.status == ExitStatus::Unknown);
            })?;
            if outcome != BodyOutcome::Missed {
                let is_written = outcome == BodyOutcome::Written;
                findings.commits.acknowledged += u64::from(is_written);
                findings.compare(is_written, || "a key is missing or has an invalid value".into());
                return Ok(());
            }
        }
        Err(CliError::refused(format!("no free item in the queue, {MISSES_MAX} times in a row")))
    }

    async fn run(
        &self,
        client: &Client,
        count_try: &(dyn Fn() + Sync),
    ) -> Result<BodyOutcome, CliError> {
        if self.plan.locking == Locking::Atomic {
            let add = |txn: &mut Transaction| {
                count_try();
                txn.add(key(self.plan, 0), 1);
            };
            client.write(add).await?;
            return Ok(BodyOutcome::Written);
        }
        let body = async |txn: &mut Transaction| {
            count_try();
            match self.plan.workload {
                WorkloadName::Queue => self.move_item(txn).await,
                WorkloadName::Range => self.raise_maximum(txn).await,
                _ => self.increment(txn).await,
            }
        };
        client.run(self.plan.isolation, body).await.map_err(to_cli_error)
    }

    async fn increment(&self, txn: &mut Transaction) -> Result<BodyOutcome, BodyError> {
        let key = key(self.plan, 0);
        let found = match self.plan.locking {
            Locking::Pessimistic => txn.get_for_update(key.clone()).await?,
            Locking::Optimistic | Locking::Atomic => txn.get(key.clone()).await?,
        };
        Ok(put_successor(txn, key, found.and_then(|found| parse_count(&found))))
    }

    async fn move_item(&self, txn: &mut Transaction) -> Result<BodyOutcome, BodyError> {
        let mut item = self.first_item(txn, self.cursor.load(Ordering::Relaxed)).await?;
        if item.is_none() {
            item = self.first_item(txn, 0).await?;
        }
        let Some(item) = item else {
            return Ok(BodyOutcome::Missed);
        };
        let position = value::index_of(item.key.as_bytes());
        let Some((position, count)) = position.zip(parse_count(&item.value)) else {
            return Ok(BodyOutcome::Invalid);
        };
        self.cursor.store(position, Ordering::Relaxed);
        txn.delete(item.key);
        // Positions wrap around at a multiple of the length, which keeps their remainders.
        let length = self.plan.keys;
        let tail = (position + length) % (KEYS_MAX - KEYS_MAX % length);
        Ok(put_successor(txn, key(self.plan, tail), Some(count)))
    }

    async fn first_item(
        &self,
        txn: &mut Transaction,
        start: u64,
    ) -> Result<Option<KvPair>, BodyError> {
        let range = range_from(self.plan, start);
        let mut items = match self.plan.locking {
            Locking::Pessimistic => txn.scan_for_update(range, 1, LockWait::SkipLocked).await?,
            Locking::Optimistic | Locking::Atomic => txn.scan(range, 1).await?,
        };
        Ok(items.pop())
    }

    async fn raise_maximum(&self, txn: &mut Transaction) -> Result<BodyOutcome, BodyError> {
        let pairs = txn.scan(range_from(self.plan, 0), scan_limit(self.plan)).await?;
        let own = key(self.plan, self.client % RANGE_KEYS);
        Ok(put_successor(txn, own, total(self.plan, &pairs)))
    }
}

/// Returns the length of the queue for so many workers, who can never lock all of it.
pub(crate) fn queue_length(clients: usize) -> u64 {
    QUEUE_LENGTH_MIN.max((clients as u64).saturating_mul(2))
}

/// Replaces the keys of an earlier run by new ones with a count of zero.
pub(crate) async fn reset(plan: &BenchPlan, client: &Client) -> Result<(), CliError> {
    let reset = client.run(IsolationLevel::Snapshot, async |txn| {
        for pair in txn.scan(range_from(plan, 0), usize::MAX).await? {
            txn.delete(pair.key);
        }
        for index in 0..plan.keys {
            txn.put(key(plan, index), "0");
        }
        Ok(())
    });
    reset.await.map_err(to_cli_error)
}

/// Compares the total in a snapshot with the number of commits, after all clients have ended.
pub(crate) async fn audit(
    plan: &BenchPlan,
    client: &Client,
    commits: CommitCounts,
    findings: &mut ClientReport,
) -> Result<(), CliError> {
    let snapshot = client.snapshot(client.timestamp().await?);
    let pairs = snapshot.scan(range_from(plan, 0), scan_limit(plan)).await?;
    let total = total(plan, &pairs);
    let CommitCounts { acknowledged, unknown } = commits;
    let is_right = total.is_some_and(|it| (acknowledged..=acknowledged + unknown).contains(&it));
    findings.compare(is_right, || match total {
        Some(total) => format!(
            "the keys show {total} commits, but {acknowledged} were acknowledged, and {unknown} \
             have an unknown outcome"
        ),
        None => format!("expected {} valid keys, found {} or wrong ones", plan.keys, pairs.len()),
    });
    Ok(())
}

/// Returns the total of all pairs; `None` if one is missing, surplus or invalid.
fn total(plan: &BenchPlan, pairs: &[KvPair]) -> Option<u64> {
    if pairs.len() as u64 != plan.keys {
        return None;
    }
    let mut counts = pairs.iter().map(|pair| parse_count(&pair.value));
    if plan.workload != WorkloadName::Queue {
        return counts.try_fold(0, |maximum: u64, count| Some(maximum.max(count?)));
    }
    let remainder = |pair: &KvPair| Some(value::index_of(pair.key.as_bytes())? % plan.keys);
    let remainders: BTreeSet<_> = pairs.iter().map(remainder).collect::<Option<_>>()?;
    let sum = counts.try_fold(0, |sum: u64, count| sum.checked_add(count?));
    sum.filter(|_| remainders.len() == pairs.len())
}

/// Writes a valid count plus one.
fn put_successor(txn: &mut Transaction, key: Bytes, count: Option<u64>) -> BodyOutcome {
    let Some(successor) = count.and_then(|count| count.checked_add(1)) else {
        return BodyOutcome::Invalid;
    };
    txn.put(key, successor.to_string());
    BodyOutcome::Written
}

fn parse_count(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}

fn key(plan: &BenchPlan, index: u64) -> Bytes {
    value::key(plan.workload.family(), plan.seed, index)
}

fn range_from(plan: &BenchPlan, index: u64) -> KeyRange {
    value::range_from(plan.workload.family(), plan.seed, index)
}

/// Returns a limit with which a scan finds a surplus key.
fn scan_limit(plan: &BenchPlan) -> usize {
    plan.keys as usize + 1
}

fn to_cli_error(error: RunError) -> CliError {
    match error {
        RunError::Begin(error) => error.into(),
        RunError::Commit(error) => error.into(),
        RunError::Body(error) => match error.downcast::<TxnReadError>() {
            Ok(error) => (*error).into(),
            Err(error) => {
                error.downcast::<CommitError>().map_or_else(CliError::refused, |it| (*it).into())
            }
        },
        error => CliError::refused(error),
    }
}
