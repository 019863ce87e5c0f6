//! Conversion of a store's activity report. It is kept for an hour, so its texts and lists are cut.

use kiva_proto::kivapb::{ReportActivityRequest, SlowQueryReport, StageTime};
use kiva_status::limits::ROWS_MAX;
use kiva_status::{EngineActivity, SlowCommand, StoreActivity};

use crate::limits::{ACTIVITY_ERROR_SIZE_MAX, ACTIVITY_NAME_SIZE_MAX};

/// Returns the activity and the slow commands of a report that arrives at `time_ms`.
pub(super) fn from_wire(
    report: &ReportActivityRequest,
    time_ms: u64,
) -> (StoreActivity, Vec<SlowCommand>) {
    let name = |text: &str| cut(text, ACTIVITY_NAME_SIZE_MAX);
    let stage = |it: &StageTime| (name(&it.stage), it.us);
    let slow = |it: &SlowQueryReport| SlowCommand {
        time_ms,
        store: report.store_id,
        region: it.region_id,
        command: name(&it.command),
        took_us: it.took_us,
        stage: name(&it.stage),
    };
    let certificate_error = cut(&report.certificate_error, ACTIVITY_ERROR_SIZE_MAX);
    let activity = StoreActivity {
        version: name(&report.version),
        interval_ms: report.interval_ms,
        commands: report.commands,
        p99_us: report.p99_us,
        stages_us: report.stages.iter().filter(|it| it.us > 0).take(ROWS_MAX).map(stage).collect(),
        refused: report.refused,
        sync_us: report.sync_us,
        cpu_percent: report.cpu_percent,
        is_disk_full: report.is_disk_full,
        divergent_replicas: report.divergent_replicas,
        damaged_regions: report.damaged_regions.iter().copied().take(ROWS_MAX).collect(),
        accepts_plain: report.accepts_plain,
        certificate_expiry_s: Some(report.certificate_expiry_s).filter(|expiry| *expiry > 0),
        certificate_error: Some(certificate_error).filter(|error| !error.is_empty()),
        engine: report.engine.as_ref().map(|it| EngineActivity {
            level_bytes: it.level_bytes.iter().copied().take(ROWS_MAX).collect(),
            l0_runs: it.l0_runs,
            debt_bytes: it.debt_bytes,
            garbage_bytes: it.garbage_bytes,
            live_bytes: it.live_bytes,
            dead_bytes: it.dead_bytes,
            damaged_files: it.damaged_files,
            unreadable_files: it.unreadable_files,
            flushed_bytes: it.flushed_bytes,
            compacted_bytes: it.compacted_bytes,
            collected_bytes: it.collected_bytes,
            memtable_stall_us: it.memtable_stall_us,
            l0_stall_us: it.l0_stall_us,
            cache_hits: it.cache_hits,
            cache_misses: it.cache_misses,
            write_limit_bytes: it.write_limit_bytes,
        }),
    };
    (activity, report.slow_queries.iter().take(ROWS_MAX).map(slow).collect())
}

fn cut(text: &str, size_max: usize) -> String {
    text[..text.floor_char_boundary(size_max)].to_owned()
}
