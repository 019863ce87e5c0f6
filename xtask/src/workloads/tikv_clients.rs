//! Requests of TiDB and JuiceFS, sent by the official Go client.

use anyhow::Result;

use super::table::WorkloadTable;
use super::{Setup, go};

/// Keeps the data in one region, as it is once it has been written slowly.
const NO_LOAD_SPLITS: &str = "[store]\nregion-max-load = 1000000000";

/// Long enough for stores to report their readers, and short enough to wait for.
const GC_LIFE_MS: u32 = 10_000;

/// Sizes of the data.
struct DataSizes {
    rows: usize,
    files: usize,
    /// Values of 4 MiB.
    blocks: usize,
}

const FULL: DataSizes = DataSizes { rows: 2_000_000, files: 200_000, blocks: 64 };
/// Still more than a response may hold: 60 MiB, or 491,520 pairs of any size.
const SHORT: DataSizes = DataSizes { rows: 520_000, files: 25_000, blocks: 20 };

fn sizes(setup: &Setup<'_>) -> DataSizes {
    if setup.plan.short { SHORT } else { FULL }
}

pub(super) fn plans(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    play_in_one_region(setup, &format!("-rows {} plans", sizes(setup).rows), table)
}

pub(super) fn juicefs(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    let DataSizes { files, blocks, .. } = sizes(setup);
    for workload in ["pages", "raw-blocks", "txn-blocks"] {
        play_in_one_region(setup, &format!("-files {files} -blocks {blocks} {workload}"), table)?;
    }
    Ok(())
}

pub(super) fn old_snapshot(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    let cluster = setup.stores("")?;
    cluster.ctl(&["config", "set", "gc-life-ms", &GC_LIFE_MS.to_string()])?;
    let flags = format!("-address {} -gc-life {GC_LIFE_MS}ms", cluster.schedulers());
    go::play(setup, &format!("{flags} old-snapshot"), "", table)
}

fn play_in_one_region(setup: &Setup<'_>, arguments: &str, table: &mut WorkloadTable) -> Result<()> {
    let cluster = setup.stores(NO_LOAD_SPLITS)?;
    go::play(setup, &format!("-address {} {arguments}", cluster.schedulers()), "", table)
}
