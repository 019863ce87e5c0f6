//! Reports of a store's commands, disk and certificate, for the status of the cluster.

use std::time::Duration;

use kiva_base::{Moment, StoreId};
use kiva_control::limits::STORE_HEARTBEAT_INTERVAL;
use kiva_engine::stats::{EngineStats, StallCause, WriteJob};
use kiva_kv::{CommandStage, CommandTotals, Executor, ExecutorStats, RefusalReason, SlowQuery};
use kiva_metrics::HistogramSnapshot;
use kiva_net::{Dialer, TlsMode};
use kiva_proto::kivapb::{EngineReport, ReportActivityRequest, SlowQueryReport, StageTime};
use kiva_raftlog::Log;
use kiva_server_rpc::clock::cpu_time;
use kiva_server_rpc::limits::SCHEDULER_TIMEOUT;
use kiva_server_rpc::runtime::cores;
use tokio::time::{sleep, timeout};

use super::SchedulerConnection;
use crate::limits::{DAMAGED_REPORTED_MAX, FIRST_ACTIVITY_DELAY};

/// Task that reports the activity of a store.
pub(crate) struct ActivityTask {
    pub(crate) scheduler: SchedulerConnection,
    pub(crate) store: StoreId,
    pub(crate) executor: Executor,
    pub(crate) log: Log,
    /// Source of the state of TLS.
    pub(crate) dialer: Dialer,
}

/// Totals since the start of the store.
struct ActivityTotals {
    at: Moment,
    commands: CommandTotals,
    syncs: HistogramSnapshot,
    cpu: Duration,
    engine: EngineStats,
    executor: ExecutorStats,
    damaged_log_segments: u64,
}

impl ActivityTask {
    /// Reports at intervals, forever. A report that is lost leaves a gap in the curves.
    pub(crate) async fn run(self) {
        let mut service = self.scheduler.cluster_service();
        let mut before = self.totals();
        sleep(FIRST_ACTIVITY_DELAY).await;
        loop {
            let now = self.totals();
            let report = self.report(&before, &now);
            let sent = service.report_activity(report);
            if let Ok(Err(status)) = timeout(SCHEDULER_TIMEOUT, sent).await {
                tracing::debug!(%status, "failed to report the activity");
            }
            before = now;
            sleep(STORE_HEARTBEAT_INTERVAL).await;
        }
    }

    fn totals(&self) -> ActivityTotals {
        ActivityTotals {
            at: self.executor.clock().now(),
            commands: self.executor.totals(),
            syncs: self.executor.router().timings().log_sync.snapshot(),
            cpu: cpu_time(),
            engine: self.executor.router().engine().stats(),
            executor: self.executor.stats(),
            damaged_log_segments: self.log.status().damaged_segments,
        }
    }

    fn report(&self, before: &ActivityTotals, now: &ActivityTotals) -> ReportActivityRequest {
        let interval = now.at.since(before.at);
        let commands = now.commands.since(&before.commands);
        let syncs = now.syncs.since(&before.syncs);
        let all = commands.all();
        let stage = |it: CommandStage| StageTime { stage: it.name().into(), us: all.stage(it).sum };
        let slow = |it: SlowQuery| SlowQueryReport {
            command: it.kind.name().into(),
            region_id: it.region,
            took_us: it.took_us,
            stage: it.longest_stage.name().into(),
        };
        let cpu = now.cpu.saturating_sub(before.cpu).div_duration_f64(interval) / cores() as f64;
        let damaged = self.executor.router().damaged_regions();
        let tls = self.dialer.tls_status();
        let expiry_s = tls.iter().flat_map(|tls| &tls.certificates).map(|it| it.not_after_s).min();
        ReportActivityRequest {
            header: self.scheduler.header(),
            store_id: self.store.get(),
            version: env!("CARGO_PKG_VERSION").into(),
            interval_ms: u64::try_from(interval.as_millis()).unwrap_or(u64::MAX),
            commands: all.took.count(),
            p99_us: all.took.quantile(0.99),
            stages: CommandStage::ALL.map(stage).into(),
            refused: commands.refused(RefusalReason::ServerIsBusy),
            sync_us: syncs.sum / syncs.count().max(1),
            cpu_percent: (cpu * 100.0) as u64,
            is_disk_full: self.log.is_disk_space_low(),
            divergent_replicas: self.executor.router().consistency_results().divergent(),
            damaged_regions: damaged.iter().take(DAMAGED_REPORTED_MAX).map(|it| it.get()).collect(),
            slow_queries: self.executor.take_slowest().into_iter().map(slow).collect(),
            accepts_plain: tls.as_ref().is_some_and(|tls| tls.mode == TlsMode::Accept),
            certificate_expiry_s: expiry_s.map_or(0, |it| it.max(1).cast_unsigned()),
            certificate_error: tls.and_then(|tls| tls.reload_error).unwrap_or_default(),
            engine: Some(engine_report(before, now)),
        }
    }
}

fn engine_report(before: &ActivityTotals, now: &ActivityTotals) -> EngineReport {
    let since = |total: &dyn Fn(&EngineStats) -> u64| {
        total(&now.engine).saturating_sub(total(&before.engine))
    };
    let written = |job: WriteJob| since(&|it| it.written_bytes[job as usize]);
    let stalled = |cause: StallCause| since(&|it| it.stalls[cause as usize].1.as_micros() as u64);
    let has_delayed = now.executor.write_delay > before.executor.write_delay;
    EngineReport {
        level_bytes: now.engine.levels.map(|level| level.bytes).into(),
        l0_runs: now.engine.l0_runs as u64,
        debt_bytes: now.engine.debt_bytes,
        garbage_bytes: now.engine.garbage_bytes,
        live_bytes: now.engine.live_bytes(),
        dead_bytes: now.engine.dead_bytes(),
        damaged_files: now.engine.damaged_files + now.damaged_log_segments,
        unreadable_files: now.engine.unreadable_files,
        flushed_bytes: written(WriteJob::Flush) + written(WriteJob::Ingestion),
        compacted_bytes: written(WriteJob::Compaction),
        collected_bytes: written(WriteJob::GarbageCollection),
        memtable_stall_us: stalled(StallCause::Memtables),
        l0_stall_us: stalled(StallCause::L0Runs),
        cache_hits: since(&|it| it.cache_hits),
        cache_misses: since(&|it| it.cache_misses),
        write_limit_bytes: now.executor.write_limit.filter(|_| has_delayed).unwrap_or(0),
    }
}
