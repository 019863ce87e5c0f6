//! The same load on RocksDB, through `db_bench`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::{KEY_SIZE, Plan, SustainedRun, describe_compactions, size_on_disk, written_bytes};

/// Settings of RocksDB that match those of a store.
pub(in crate::measure) const FLAGS: &str = "--write_buffer_size=67108864 \
    --max_write_buffer_number=4 \
    --max_background_jobs=3 --level_compaction_dynamic_level_bytes=1 --bytes_per_sync=1048576 \
    --target_file_size_base=67108864 --compression_type=lz4 --min_level_to_compress=2 \
    --compression_ratio=1 --bloom_bits=10 --cache_index_and_filter_blocks=1 \
    --partition_index_and_filters=1 --seed=1 --histogram=1 --db=data";

pub(super) fn measure(
    plan: &Plan,
    size: u64,
    has_blobs: bool,
    folder: &Path,
) -> Result<SustainedRun> {
    let keys = plan.keys(size);
    let cache = plan.memory_mib << 19;
    let written = || written_bytes(folder);
    let run = |more: &str| -> Result<(String, f64)> {
        let flags = format!(
            "{FLAGS} --num={keys} --key_size={KEY_SIZE} --value_size={size} --cache_size={cache} \
             --enable_blob_files={has_blobs} --enable_blob_garbage_collection={has_blobs} \
             --min_blob_size=1024 {more}"
        );
        let mut command = Command::new("db_bench");
        let before = written()?;
        let output = kiva_launcher::output(command.args(flags.split(' ')).current_dir(folder));
        Ok((output.context("db_bench is in Debian's package rocksdb-tools")?, written()? - before))
    };
    let (_, load_bytes) = run("--benchmarks=fillseq,waitforcompaction --batch_size=64")?;
    let (report, overwrite_bytes) = run(&format!(
        "--benchmarks=overwrite,waitforcompaction,stats --use_existing_db=1 --duration={} \
         --report_interval_seconds=1 --report_file=rates.csv --batch_size={}",
        plan.seconds, plan.batch
    ))?;
    let rates = fs::read_to_string(folder.join("rates.csv"))?;
    let longest = report.split_whitespace().skip_while(|word| *word != "Max:").nth(1);
    Ok(SustainedRun {
        rates: rates.lines().filter_map(|line| line.split_once(',')?.1.parse().ok()).collect(),
        slowed_rates: Vec::new(),
        slowed_disk_mib: Vec::new(),
        longest_ms: longest.context("db_bench has printed no histogram")?.parse::<f64>()? / 1e3,
        errors: 0.0,
        load_bytes,
        overwrite_bytes,
        disk_bytes: size_on_disk(folder),
        memory_mib: None,
        notes: Vec::from_iter(compactions(&report)),
    })
}

/// Describes the row of compactions in the statistics by priority.
fn compactions(report: &str) -> Option<String> {
    let row = |name| report.lines().find(|line| line.trim_start().starts_with(name));
    let [names, cells] = [row("Priority ")?, row("Low ")?].map(str::split_whitespace);
    // From the right, because the size has a space in it.
    let columns = Vec::from_iter(names.rev().zip(cells.rev()));
    let cell = |name| columns.iter().find(|it| it.0 == name)?.1.parse::<f64>().ok();
    Some(describe_compactions(cell("CompMergeCPU(sec)")?, cell("Write(GB)")? + cell("Wblob(GB)")?))
}
