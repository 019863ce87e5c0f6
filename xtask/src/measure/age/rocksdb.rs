//! The patterns that `db_bench` has, on RocksDB. Only its disk use can be compared.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::{AgeRun, MIB, Plan, TURNOVERS};
use crate::measure::sample::{runtime, size_on_disk};
use crate::measure::sustained::rocksdb::FLAGS;

/// Sizes of keys and values, and the number of hot keys, as in `kiva churn`.
const KEY_BYTES: u64 = 16;
const VALUE_BYTES: u64 = 900;
const HOT_KEYS: u64 = 256;

/// Returns `None` for a pattern that `db_bench` lacks.
pub(super) fn measure(plan: &Plan, pattern: &str, folder: &Path) -> Result<Option<AgeRun>> {
    let live = plan.live_mib << 20;
    let keys = live / (KEY_BYTES + VALUE_BYTES);
    let run = |more: String| {
        // The memtable of a store with this budget.
        let flags = format!(
            "{FLAGS} --write_buffer_size={} --key_size={KEY_BYTES} --value_size={VALUE_BYTES} \
             --disable_wal=1 {more}",
            plan.memory_mib << 15
        );
        let mut command = Command::new("db_bench");
        let output = kiva_launcher::output(command.args(flags.split(' ')).current_dir(folder));
        output.context("db_bench is in Debian's package rocksdb-tools")
    };
    let (load, fills) = match pattern {
        "events" => (
            format!(
                "timeseries --num={keys} --key_id_range=1 --time_range={keys} \
                 --expire_style=compaction_filter"
            ),
            1,
        ),
        "counters" => {
            run(format!("--benchmarks=fillseq --num={keys} --batch_size={HOT_KEYS}"))?;
            (format!("overwrite --use_existing_db=1 --num={HOT_KEYS} --batch_size={HOT_KEYS}"), 0)
        }
        _ => return Ok(None),
    };
    let load = format!(
        "--benchmarks={load} --duration={} --benchmark_write_rate_limit={}",
        (TURNOVERS + fills) * plan.turnover_seconds,
        live / plan.turnover_seconds
    );
    let (done, sizes) = runtime::sample_each_second(|| size_on_disk(folder), || run(load));
    done?;
    run("--benchmarks=waitforcompaction --use_existing_db=1".into())?;
    let point = |(second, size): (u32, f64)| {
        (f64::from(second) / plan.turnover_seconds as f64 - fills as f64, size / live as f64)
    };
    Ok(Some(AgeRun {
        disk: (0..).zip(sizes).map(point).filter(|it| it.0 >= 0.0).collect(),
        idle_disk_mib: size_on_disk(folder) / MIB,
        idle_live_mib: if pattern == "events" { 0.0 } else { plan.live_mib as f64 },
        ..AgeRun::default()
    }))
}
