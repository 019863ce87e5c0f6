//! Search for a seed that shows a bug.

use std::ops::Range;

use kiva_base::flaw::SeededFlaws;
use kiva_testkit::seeded_bug::SeededBug;
use kiva_testkit::sim::cluster::SimConfig;
use kiva_testkit::sim::{RunFailure, RunSummary};

/// Describes the first seed that fails with the bug, if that passes without it. `run` gets the
/// seed, and a function that plants the bug.
pub(crate) fn find(
    bug: &dyn SeededBug,
    mut seeds: Range<u64>,
    run: impl Fn(u64, &dyn Fn(&mut SimConfig)) -> Result<RunSummary, RunFailure>,
) -> Result<String, String> {
    let found = seeds.find_map(|seed| Some((seed, run(seed, &|config| bug.plant(config)).err()?)));
    kiva_txn::flaw::plant(SeededFlaws::NONE);
    kiva_engine::flaw::plant(SeededFlaws::NONE);
    let (seed, RunFailure(failure)) = found.ok_or("not found")?;
    run(seed, &|_| {}).map_err(|own| format!("seed {seed} fails without the bug: {own}"))?;
    Ok(format!("seed {seed}, {}", failure.lines().next().unwrap_or_default()))
}
