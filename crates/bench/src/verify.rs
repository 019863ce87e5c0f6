//! Verification of the data after a run.

use std::sync::Arc;
use std::sync::Mutex;

use indicatif::ProgressBar;
use kiva_base::IgnorePoison;
use kiva_console::exit::CliError;
use kiva_console::progress;

use super::expectation::Expectation;
use super::load_generator::Measurement;
use super::target::{self, BenchTarget};
use super::value::{self, KeyFamily};
use super::workload::ClientReport;
use super::{BenchPlan, WorkloadName, bank, contention, runtime};

/// Maximum number of keys in one read.
const CHUNK_KEYS: usize = 256;
/// Maximum size of the values in one read, in bytes.
const CHUNK_BYTES: usize = 1024 * 1024;
/// Number of parallel tasks per thread.
const TASKS: usize = 16;

/// Result of the verification.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Verification {
    /// Number of verified answers, keys and timestamps.
    pub(crate) checked: u64,
    /// Number of mismatches.
    pub(crate) mismatches: u64,
    /// First mismatch.
    pub(crate) first: Option<String>,
}

impl Verification {
    fn add(&mut self, other: Self) {
        self.checked += other.checked;
        self.mismatches += other.mismatches;
        self.first = self.first.take().or(other.first);
    }
}

impl From<ClientReport> for Verification {
    fn from(findings: ClientReport) -> Self {
        Self { checked: findings.compared, mismatches: findings.wrong, first: findings.first_wrong }
    }
}

/// Verifies the guarantees of a workload.
pub(crate) fn run(plan: &BenchPlan, measured: &Measurement) -> Result<Verification, CliError> {
    let mut verified = Verification {
        checked: measured.compared,
        mismatches: measured.wrong,
        first: measured.first_wrong.clone(),
    };
    match plan.workload {
        WorkloadName::RawPut | WorkloadName::TxnCommit | WorkloadName::Update => {
            verified.add(read_back(plan, plan.workload.family(), &measured.writes)?);
        }
        WorkloadName::Bank | WorkloadName::Counter | WorkloadName::Queue | WorkloadName::Range => {
            verified.add(verify_total(plan, measured)?);
        }
        WorkloadName::Tso => verified.add(verify_timestamps(&measured.timestamps)),
        // Answers were verified during the run.
        WorkloadName::RawGet | WorkloadName::Scan | WorkloadName::SnapshotScan => {}
        WorkloadName::List | WorkloadName::Watch => {}
    }
    Ok(verified)
}

/// Verifies the total of the keys that all clients share.
fn verify_total(plan: &BenchPlan, measured: &Measurement) -> Result<Verification, CliError> {
    let (audited, ()) = runtime::on_threads(1, |_| audit(plan, measured), async {})?;
    let mut all = Verification::default();
    for audited in audited {
        all.add(audited.map_err(|failure| failure.with_context("verification did not finish"))?);
    }
    Ok(all)
}

async fn audit(plan: &BenchPlan, measured: &Measurement) -> Result<Verification, CliError> {
    let mut findings = ClientReport::default();
    for target in target::connect(plan, 0).await? {
        if plan.workload.is_contended() {
            contention::audit(plan, target.client()?, measured.commits, &mut findings).await?;
        } else {
            bank::audit(plan, &target, &mut findings).await?;
        }
    }
    Ok(findings.into())
}

/// Verifies that timestamps are unique.
fn verify_timestamps(timestamps: &[u64]) -> Verification {
    let mut sorted = timestamps.to_vec();
    sorted.sort_unstable();
    let mut twice = sorted.windows(2).filter(|pair| pair[0] == pair[1]).peekable();
    let first = twice.peek().map(|pair| format!("timestamp {} was returned twice", pair[0]));
    Verification {
        // The timestamps were counted when their order was verified.
        checked: 0,
        mismatches: twice.count() as u64,
        first,
    }
}

type KeyChunks = Mutex<std::vec::IntoIter<Vec<(u64, Expectation)>>>;

/// Reads all written keys.
fn read_back(
    plan: &BenchPlan,
    family: KeyFamily,
    writes: &[(u64, Expectation)],
) -> Result<Verification, CliError> {
    let plan = Arc::new(plan.clone());
    let bar = progress::over_count(writes.len() as u64, "verifying keys");
    let chunk = (CHUNK_BYTES / plan.value_size.max(1)).clamp(1, CHUNK_KEYS);
    let chunks: Vec<_> = writes.chunks(chunk).map(<[_]>::to_vec).collect();
    let chunks: Arc<KeyChunks> = Arc::new(Mutex::new(chunks.into_iter()));
    let verify = |thread| {
        let plan = Arc::clone(&plan);
        let chunks = Arc::clone(&chunks);
        let bar = bar.clone();
        async move {
            let targets = target::connect(&plan, thread).await?;
            let tasks = targets.iter().cycle().take(TASKS).map(|target| {
                let plan = Arc::clone(&plan);
                let chunks = Arc::clone(&chunks);
                compare_all(plan, family, target.clone(), chunks, bar.clone())
            });
            let verified = runtime::run_tasks(tasks).await;
            verified.into_iter().collect::<Result<Vec<_>, CliError>>()
        }
    };
    let (verified, ()) = runtime::on_threads(plan.threads, verify, async {})?;
    bar.finish_and_clear();
    let mut all = Verification::default();
    for verified in verified {
        let verified =
            verified.map_err(|failure| failure.with_context("verification did not finish"))?;
        for verified in verified {
            all.add(verified);
        }
    }
    Ok(all)
}

async fn compare_all(
    plan: Arc<BenchPlan>,
    family: KeyFamily,
    target: BenchTarget,
    chunks: Arc<KeyChunks>,
    bar: ProgressBar,
) -> Result<Verification, CliError> {
    let mut verified = Verification::default();
    loop {
        let chunk = chunks.lock().ignore_poison().next();
        let Some(chunk) = chunk else {
            return Ok(verified);
        };
        verified.add(compare(&plan, family, &target, &chunk).await?);
        bar.inc(chunk.len() as u64);
    }
}

/// Reads some keys and compares them with the expected values.
async fn compare(
    plan: &BenchPlan,
    family: KeyFamily,
    target: &BenchTarget,
    expected: &[(u64, Expectation)],
) -> Result<Verification, CliError> {
    let key = |(index, _): &(u64, Expectation)| value::key(family, plan.seed, *index);
    let keys: Vec<_> = expected.iter().map(key).collect();
    let found = target.get_many(family, &keys).await?;
    let mut findings = ClientReport::default();
    for (((index, expected), key), found) in expected.iter().zip(&keys).zip(found) {
        let sequence = match &found {
            Some(value) => value::sequence_of(plan.seed, *index, value).map(Some),
            None => Some(None),
        };
        let is_right = sequence.is_some_and(|sequence| expected.allows(sequence));
        findings.compare(is_right, || {
            let holds = match sequence {
                Some(Some(sequence)) => format!("write {sequence}"),
                Some(None) => "nothing".to_owned(),
                None => "an invalid value".to_owned(),
            };
            let key = key.escape_ascii();
            let expected = expected.describe();
            format!("key {key} has {holds}, not {expected}")
        });
    }
    Ok(findings.into())
}

#[cfg(test)]
pub(crate) mod tests;
