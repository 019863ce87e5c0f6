//! Metrics of the engine of a store or of etcd's group.

use kiva_engine::stats::{EngineStats, StallCause, WriteJob};
use kiva_metrics::MetricsText;

/// Writes the levels, the backlog, the stalls, the bytes by job and the cache.
pub fn write(stats: &EngineStats, out: &mut MetricsText) {
    write_sizes(stats, out);
    write_work(stats, out);
}

fn write_sizes(stats: &EngineStats, out: &mut MetricsText) {
    let mut tables = out.gauge("kiva_engine_level_tables", "Tables by level.");
    for (number, level) in stats.levels.iter().enumerate() {
        tables.sample(&[("level", &number.to_string())], level.tables);
    }
    let mut bytes = out.gauge("kiva_engine_level_bytes", "Tables and their separated values.");
    for (number, level) in stats.levels.iter().enumerate() {
        bytes.sample(&[("level", &number.to_string())], level.bytes);
    }
    out.gauge("kiva_engine_file_bytes", "Size of the engine's files.")
        .sample(&[("type", "table")], stats.file_bytes - stats.blob_bytes)
        .sample(&[("type", "blob")], stats.blob_bytes);
    out.gauge("kiva_engine_blob_files", "Files of separated values.").sample(&[], stats.blob_files);
    out.gauge("kiva_engine_garbage_bytes", "Parts of files that no table refers to.")
        .sample(&[], stats.garbage_bytes);
    out.gauge("kiva_engine_data_bytes", "Parts of the files by whether a read can return them.")
        .sample(&[("type", "live")], stats.live_bytes())
        .sample(&[("type", "dead")], stats.dead_bytes());
    out.gauge("kiva_engine_memory_bytes", "Memory of the engine.")
        .sample(&[("type", "memtables")], stats.memtable_bytes)
        .sample(&[("type", "cache")], stats.cache_bytes);
}

fn write_work(stats: &EngineStats, out: &mut MetricsText) {
    out.gauge("kiva_engine_l0_runs", "Most runs in L0 of a family.").sample(&[], stats.l0_runs);
    out.gauge("kiva_engine_compaction_debt_bytes", "Excess of the levels over their targets.")
        .sample(&[], stats.debt_bytes);
    out.gauge("kiva_engine_write_pressure", "Backlog of the engine; writes stall near 1.")
        .sample(&[], stats.write_pressure);
    out.gauge("kiva_engine_running_compactions", "Running compactions.")
        .sample(&[], stats.running_compactions);
    out.counter("kiva_engine_jobs_total", "Finished background jobs.")
        .sample(&[("type", "flush")], stats.flushes)
        .sample(&[("type", "compaction")], stats.compactions);
    let mut written = out.counter("kiva_engine_written_bytes_total", "Bytes written by job.");
    for (job, bytes) in WriteJob::ALL.iter().zip(stats.written_bytes) {
        written.sample(&[("type", job.name())], bytes);
    }
    let mut stalls = out.counter("kiva_engine_stalls_total", "Write stalls.");
    for (cause, (count, _)) in StallCause::ALL.iter().zip(stats.stalls) {
        stalls.sample(&[("cause", cause.name())], count);
    }
    let mut stalled = out.counter("kiva_engine_stall_seconds_total", "Time in write stalls.");
    for (cause, (_, duration)) in StallCause::ALL.iter().zip(stats.stalls) {
        stalled.sample(&[("cause", cause.name())], duration.as_secs_f64());
    }
    out.counter("kiva_engine_scrubbed_bytes_total", "Bytes that the scrub has verified.")
        .sample(&[], stats.scrubbed_bytes);
    out.counter("kiva_engine_damaged_files_total", "Files in which damage was found.")
        .sample(&[], stats.damaged_files);
    out.counter("kiva_engine_cache_reads_total", "Lookups in the block cache.")
        .sample(&[("result", "hit")], stats.cache_hits)
        .sample(&[("result", "miss")], stats.cache_misses);
}
