//! Metrics of a store, under TiKV's names where they mean the same.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kiva_base::{KeyRange, StoreId};
use kiva_engine::Cf;
use kiva_kv::{CommandKind, CommandStage, CommandTotals, Executor, RefusalReason};
use kiva_metrics::{LabelledCounters, MetricsText};
use kiva_raftlog::Log;
use kiva_raftlog::disk::Space;
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_server_rpc::monitor::process;
use kiva_server_rpc::runtime::cores;
use kiva_server_transport::engine_metrics;

use crate::scheduler_client::SchedulerCallMetrics;

/// Beginnings of the names of threads, with the names under which TiKV's dashboard finds them.
const THREADS: [(&str, &str); 8] = [
    ("loop-", "raftstore_loop"),
    ("work-", "raftstore_work"),
    ("store-", "grpc_server"),
    ("read-", "store_read_normal"),
    ("kiva-flush", "rocksdb_background"),
    ("kiva-compact", "rocksdb_background"),
    ("install", "snapshot_worker"),
    ("digest", "split_check"),
];

/// Column families of the engine under the name of the family that has their data in TiKV.
const FAMILIES: [(&str, &[Cf]); 4] = [
    ("default", &[Cf::Default, Cf::Value, Cf::RawDefault]),
    ("lock", &[Cf::Lock, Cf::RawLock]),
    ("write", &[Cf::Write, Cf::RawWrite]),
    ("raft", &[Cf::Local]),
];

/// Parts of a store that have something to report. None of them waits for a store loop.
pub(super) struct StoreMetrics {
    pub(super) executor: Executor,
    pub(super) log: Log,
    pub(super) scheduler_calls: Arc<SchedulerCallMetrics>,
    /// Broken connections and failed attempts, by the other store.
    pub(super) link_failures: Arc<LabelledCounters<StoreId>>,
    pub(super) data_dir: PathBuf,
    pub(super) memory_bytes: u64,
}

impl StoreMetrics {
    pub(super) fn write(&self, out: &mut MetricsText) {
        let totals = self.executor.totals();
        self.write_process(out);
        write_durations(&totals, out);
        self.write_counts(&totals, out);
        self.write_regions(out);
        self.write_replication(out);
        self.write_storage(&totals, out);
        engine_metrics::write(&self.executor.router().engine().stats(), out);
        let commands = self.executor.stats();
        out.gauge("kiva_flow_control_limit_bytes", "Write limit per second; 0 without one.")
            .sample(&[], commands.write_limit.unwrap_or(0));
        out.counter("kiva_flow_control_delay_seconds_total", "Delays of all writes.")
            .sample(&[], commands.write_delay.as_secs_f64());
        self.scheduler_calls.write(out);
    }

    fn write_process(&self, out: &mut MetricsText) {
        out.gauge("kiva_store_info", "Id of the store.")
            .sample(&[("store", &self.executor.router().store().to_string())], 1);
        out.gauge("tikv_server_cpu_cores_quota", "Available cores.").sample(&[], cores());
        out.gauge("tikv_server_memory_quota_bytes", "Memory budget.")
            .sample(&[], self.memory_bytes);
        let group_of = |name: &str| THREADS.iter().find(|it| name.starts_with(it.0)).map(|it| it.1);
        let mut threads = out.counter("tikv_thread_cpu_seconds_total", "Processor time by pool.");
        for (name, seconds) in process::thread_seconds(group_of) {
            threads.sample(&[("name", name)], seconds);
        }
    }

    fn write_counts(&self, totals: &CommandTotals, out: &mut MetricsText) {
        let mut commands = out.counter("tikv_storage_command_total", "Admitted commands.");
        for (kind, of_kind) in totals.kinds() {
            commands.sample(&[("type", command_name(kind))], of_kind.took.count());
        }
        let help = "Commands whose storage failed, or whose outcome is unknown.";
        let mut failed = out.counter("tikv_grpc_msg_fail_total", help);
        for (kind, of_kind) in totals.kinds() {
            failed.sample(&[("type", kind.name())], of_kind.failed);
        }
        let mut refused = out.counter("kiva_refused_total", "Commands that were not executed.");
        for reason in RefusalReason::ALL {
            refused.sample(&[("reason", reason.name())], totals.refused(reason));
        }
        let mut refused = out.counter("tikv_storage_engine_async_request_total", "Refusals.");
        for reason in RefusalReason::ALL {
            let status = format!("err_{}", reason.name());
            refused.sample(&[("type", "command"), ("status", &status)], totals.refused(reason));
        }
        out.counter("tikv_scheduler_too_busy_total", "Commands refused by a busy store.")
            .sample(&[("type", "command")], totals.refused(RefusalReason::ServerIsBusy));
        let stats = self.executor.stats();
        out.gauge("tikv_scheduler_contex_total", "Commands in flight.")
            .sample(&[], stats.in_flight);
        out.counter("kiva_slow_commands_total", "Commands that took longer than slow-query-ms.")
            .sample(&[], stats.slow);
    }

    fn write_regions(&self, out: &mut MetricsText) {
        let router = self.executor.router();
        let peers = router.regions();
        out.gauge(
            "tikv_raftstore_region_count",
            "Peers on this store, and the leaders among them.",
        )
        .sample(&[("type", "region")], peers.len())
        .sample(&[("type", "leader")], peers.iter().filter(|peer| peer.is_leader()).count());
        // A region that has hibernated since the start elects its leader when it is needed.
        let lacks_leader = |peer: &&Arc<PeerInfo>| {
            peer.leader.is_none()
                && router.read_delegate(peer.region.id).is_some_and(|it| !it.is_hibernating())
        };
        out.gauge("tikv_raftstore_leader_missing", "Awake peers that know no leader.")
            .sample(&[], peers.iter().filter(lacks_leader).count());
        out.counter(
            "kiva_raft_election_timeouts_total",
            "Leaders or quorums that peers have lost.",
        )
        .sample(&[], router.timings().election_timeouts.load(Ordering::Relaxed));
        out.counter("kiva_raft_dropped_appends_total", "Appends dropped by slow followers.")
            .sample(&[], router.timings().dropped_appends.load(Ordering::Relaxed));
        let compared = router.consistency_results();
        out.counter("kiva_replicas_compared_total", "Comparisons of the replicas of a region.")
            .sample(&[("result", "equal")], compared.consistent())
            .sample(&[("result", "different")], compared.divergent());
        out.gauge("kiva_replicas_damaged", "Replicas that cannot read some keys or log entries.")
            .sample(&[], router.damaged_regions().len());
        out.counter("tikv_critical_error_total", "Events that need an administrator.")
            .sample(&[("type", "replicas_differ")], compared.divergent());
        out.gauge("tikv_gcworker_autogc_safe_point", "Timestamp below which versions are removed.")
            .sample(&[], router.gc_watermark().get().0);
        if let Some(safe_ts) = router.safe_ts_in_range(&KeyRange::ALL) {
            let help = "Age of the oldest safe timestamp of an awake region.";
            out.gauge("tikv_resolved_ts_min_resolved_ts_gap_millis", help)
                .sample(&[], self.executor.clock().wall_ms().saturating_sub(safe_ts.physical_ms()));
        }
    }

    fn write_replication(&self, out: &mut MetricsText) {
        let router = self.executor.router();
        let now = self.executor.clock().now();
        let timings = router.timings();
        out.histogram("kiva_log_sync_seconds", "Syncs of the Raft log.")
            .seconds(&[], &timings.log_sync.snapshot());
        out.histogram("tikv_raftstore_append_log_duration_seconds", "Log writes with their sync.")
            .seconds(&[], &timings.log_append.snapshot());
        out.histogram("tikv_raftstore_apply_log_duration_seconds", "Applied batches of entries.")
            .seconds(&[], &timings.apply.snapshot());
        let stalls = timings.write_stall.snapshot();
        out.histogram("kiva_write_stall_seconds", "Waits of committed entries for the engine.")
            .seconds(&[], &stalls);
        out.gauge("tikv_engine_write_stall", "Write stalls since the start, in microseconds.")
            .sample(&[("db", "kv"), ("type", "write_stall_percentile99")], stalls.quantile(0.99));
        out.gauge("kiva_store_slow", "1 while the store gives its leaders away for being slow.")
            .sample(&[("cause", "disk")], u8::from(self.log.slow_store().is_slow(now)))
            .sample(&[("cause", "engine")], u8::from(router.apply_delay().is_slow(now)));
        let help = "Connections to another store that broke or could not be opened.";
        let mut failures = out.counter("tikv_server_report_failure_msg_total", help);
        for (store, count) in self.link_failures.snapshot() {
            failures.sample(&[("type", "unreachable"), ("store_id", &store.to_string())], count);
        }
    }

    fn write_storage(&self, totals: &CommandTotals, out: &mut MetricsText) {
        let engine = self.executor.router().engine();
        let log = self.log.status();
        let used = log.bytes + engine.stats().file_bytes;
        let mut sizes = out.gauge("tikv_engine_size_bytes", "Estimated size of the tables.");
        for (name, families) in FAMILIES {
            let size = |cf: &Cf| engine.approximate_size(*cf, &KeyRange::ALL).bytes;
            let bytes: u64 = families.iter().map(size).sum();
            sizes.sample(&[("db", "kv"), ("type", name)], bytes);
        }
        let help = "Size and free space of the disk, and the bytes of tables and Raft log.";
        let mut disk = out.gauge("tikv_store_size_bytes", help);
        disk.sample(&[("type", "used")], used);
        // The heartbeats log the error.
        if let Ok(space) = Space::at_path(&self.data_dir) {
            disk.sample(&[("type", "capacity")], space.total);
            disk.sample(&[("type", "available")], space.free);
        }
        out.gauge("kiva_disk_full", "1 while the store refuses writes for lack of disk space.")
            .sample(&[], u8::from(self.log.is_disk_space_low()));
        let scans = [CommandKind::Scan, CommandKind::RawScan, CommandKind::Coprocess];
        let scanned: u64 = scans.iter().map(|kind| totals.of(*kind).found_bytes).sum();
        out.counter("tikv_engine_flow_bytes", "Bytes written to the log, and returned by reads.")
            .sample(&[("db", "kv"), ("type", "wal_file_bytes")], log.written_bytes)
            .sample(&[("db", "kv"), ("type", "bytes_read")], totals.all().found_bytes - scanned)
            .sample(&[("db", "kv"), ("type", "iter_bytes_read")], scanned);
    }
}

fn write_durations(totals: &CommandTotals, out: &mut MetricsText) {
    let mut stages = out.histogram("kiva_command_stage_seconds", "Time of commands by stage.");
    for (kind, of_kind) in totals.kinds() {
        for stage in CommandStage::ALL.into_iter().filter(|it| of_kind.stage(*it).count() > 0) {
            let labels = [("command", kind.name()), ("stage", stage.name())];
            stages.seconds(&labels, of_kind.stage(stage));
        }
    }
    let help = "Commands from admission to their answer.";
    let mut requests = out.histogram("tikv_grpc_msg_duration_seconds", help);
    for (kind, of_kind) in totals.kinds() {
        requests.seconds(&[("type", kind.name())], &of_kind.took);
    }
    let writes = || totals.kinds().filter(|(_, it)| it.stage(CommandStage::Latches).count() > 0);
    let help = "Write commands from admission to their answer.";
    let mut commands = out.histogram("tikv_scheduler_command_duration_seconds", help);
    for (kind, of_kind) in writes() {
        commands.seconds(&[("type", command_name(kind))], &of_kind.took);
    }
    let mut latches = out.histogram("tikv_scheduler_latch_wait_duration_seconds", "Latch waits.");
    for (kind, of_kind) in writes() {
        latches.seconds(&[("type", command_name(kind))], of_kind.stage(CommandStage::Latches));
    }
    let all = totals.all();
    let help = "Waits of commands for replication, and for a snapshot.";
    out.histogram("tikv_storage_engine_async_request_duration_seconds", help)
        .seconds(&[("type", "write")], all.stage(CommandStage::Replication))
        .seconds(&[("type", "snapshot")], all.stage(CommandStage::View));
    out.histogram("tikv_lock_manager_waiter_lifetime_duration", "Seconds of waits for locks.")
        .seconds(&[], all.stage(CommandStage::LockWait));
}

/// Returns the name of a command in the metrics of TiKV's storage layer.
fn command_name(kind: CommandKind) -> &'static str {
    match kind {
        CommandKind::PessimisticLock => "acquire_pessimistic_lock",
        CommandKind::Rollback => "rollback",
        kind => kind.name().trim_start_matches("kv_"),
    }
}
