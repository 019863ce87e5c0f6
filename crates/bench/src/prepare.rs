//! Prepares a run: loads keys and splits regions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use indicatif::ProgressBar;
use kiva_base::Key;
use kiva_client::KeyMode;
use kiva_console::exit::CliError;
use kiva_console::progress;

use super::target::{self, BenchTarget};
use super::value::{self, KeyFamily};
use super::{BenchPlan, TargetName, bank, contention, runtime};

/// Number of keys in a chunk, which one task loads at a time.
const CHUNK_KEYS: u64 = 256;
/// Number of parallel tasks per thread.
const TASKS: usize = 16;

/// Prepares the data for a workload.
pub(crate) fn run(plan: &BenchPlan) -> Result<(), CliError> {
    if plan.regions > 1 {
        let (cut, ()) = runtime::on_threads(1, |_| split_regions(plan), async {})?;
        cut.into_iter().collect::<Result<(), CliError>>()?;
    }
    if !plan.workload.needs_keys() || plan.target == TargetName::Echo {
        return Ok(());
    }
    if plan.workload.is_contended() {
        let (reset, ()) = runtime::on_threads(1, |_| reset_shared_keys(plan), async {})?;
        return reset.into_iter().collect();
    }
    let plan = Arc::new(plan.clone());
    let next = Arc::new(AtomicU64::new(0));
    let bar = progress::over_count(plan.keys, "loading keys");
    let load = |thread| {
        let plan = Arc::clone(&plan);
        let next = Arc::clone(&next);
        let bar = bar.clone();
        async move {
            let targets = target::connect(&plan, thread).await?;
            let tasks = targets.iter().cycle().take(TASKS).map(|target| {
                let plan = Arc::clone(&plan);
                let next = Arc::clone(&next);
                load_chunks(plan, target.clone(), next, bar.clone())
            });
            let loaded = runtime::run_tasks(tasks).await;
            target::close(&targets).await;
            loaded.into_iter().collect()
        }
    };
    let (loaded, ()) = runtime::on_threads(plan.threads, load, async {})?;
    bar.finish_and_clear();
    loaded.into_iter().collect()
}

/// Splits regions at the start of each share of the keys.
async fn split_regions(plan: &BenchPlan) -> Result<(), CliError> {
    let client = plan.connection.connect(plan.connection.options()).await?;
    let family = plan.workload.family();
    let first = |share| value::key(family, plan.seed, plan.keys * share / plan.regions);
    let mode = if matches!(family, value::KeyFamily::Raw) { KeyMode::Raw } else { KeyMode::Txn };
    let keys: Vec<_> = (1..plan.regions).map(|share| Key(first(share))).collect();
    let count = client.scheduler().split(&keys, mode).await?.len();
    if count == keys.len() {
        Ok(())
    } else {
        let all = keys.len();
        Err(CliError::refused(format!("only {count} of {all} splits are finished"))
            .with_hint("the workload needs these regions; see `kiva ctl region list`"))
    }
}

async fn reset_shared_keys(plan: &BenchPlan) -> Result<(), CliError> {
    let client = plan.connection.connect(plan.connection.options()).await?;
    let reset = contention::reset(plan, &client).await;
    client.close().await;
    reset
}

async fn load_chunks(
    plan: Arc<BenchPlan>,
    target: BenchTarget,
    next: Arc<AtomicU64>,
    bar: ProgressBar,
) -> Result<(), CliError> {
    loop {
        let first = next.fetch_add(CHUNK_KEYS, Ordering::Relaxed);
        if first >= plan.keys {
            return Ok(());
        }
        let last = (first + CHUNK_KEYS).min(plan.keys);
        load(&plan, &target, first..last).await?;
        bar.inc(last - first);
    }
}

/// Writes values that are missing or have another size, and missing versions. A wrong value of the
/// right size is kept, so that the workload detects it. Accounts are always reset, because an
/// earlier run may have used another number of them.
pub(super) async fn load(
    plan: &BenchPlan,
    target: &BenchTarget,
    chunk: std::ops::Range<u64>,
) -> Result<(), CliError> {
    let family = plan.workload.family();
    let first_sequence = if family == KeyFamily::Account { bank::OPENING_BALANCE } else { 0 };
    let keys: Vec<_> = chunk.clone().map(|index| value::key(family, plan.seed, index)).collect();
    let found = target.get_many(family, &keys).await?;
    // The sequence number of a loaded value counts the versions before it.
    let count_versions = |(index, found): (u64, Option<Bytes>)| match found {
        Some(found) if family != KeyFamily::Account && found.len() == plan.value_size => {
            value::sequence_of(plan.seed, index, &found).map_or(u64::MAX, |it| it.saturating_add(1))
        }
        _ => 0,
    };
    let present: Vec<_> = chunk.clone().zip(found).map(count_versions).collect();
    for version in 0..plan.versions {
        let missing =
            chunk.clone().zip(&keys).zip(&present).filter(|(_, count)| **count <= version);
        let value =
            |index| value::value(plan.seed, index, first_sequence + version, plan.value_size);
        let pairs: Vec<_> = missing.map(|((index, key), _)| (key.clone(), value(index))).collect();
        if !pairs.is_empty() {
            target.put_many(family, pairs).await?;
        }
    }
    Ok(())
}
