//! Metrics of a store's calls to the scheduler.

use std::sync::{Arc, Mutex};

use kiva_base::{IgnorePoison, Moment};
use kiva_metrics::{AtomicHistogram, LabelledCounters, MetricsText};
use kiva_proto::pdpb::RegionHeartbeatResponse;
use kiva_raftstore::placement::RegionReport;

use super::SchedulerConnection;

/// Paths of the calls that are timed, with their names in TiKV's metrics.
const TIMED_CALLS: [(&str, &str); 7] = [
    ("/pdpb.PD/StoreHeartbeat", "store_heartbeat"),
    ("/pdpb.PD/GetStore", "get_store"),
    ("/pdpb.PD/GetRegionByID", "get_region_by_id"),
    ("/pdpb.PD/AllocID", "alloc_id"),
    ("/pdpb.PD/AskBatchSplit", "ask_batch_split"),
    ("/pdpb.PD/GetGCSafePoint", "get_gc_safe_point"),
    ("/pdpb.PD/ReportMinResolvedTS", "min_resolved_ts"),
];

/// Calls and heartbeats since the start.
#[derive(Default)]
pub(crate) struct SchedulerCallMetrics {
    /// Durations in the order of [`TIMED_CALLS`].
    durations: [AtomicHistogram; TIMED_CALLS.len()],
    last_answer: Mutex<Moment>,
    messages: LabelledCounters<&'static str>,
    region_sizes: AtomicHistogram<{ 1 << 20 }>,
}

impl SchedulerConnection {
    /// Returns the metrics of this connection and its clones.
    pub(crate) fn metrics(&self) -> &Arc<SchedulerCallMetrics> {
        &self.channel.metrics
    }
}

impl SchedulerCallMetrics {
    /// Returns the time of the last answer of a leading scheduler.
    pub(crate) fn last_answer(&self) -> Moment {
        *self.last_answer.lock().ignore_poison()
    }

    pub(super) fn on_answer(&self, path: &str, began: Moment, now: Moment) {
        *self.last_answer.lock().ignore_poison() = now;
        if let Some(position) = TIMED_CALLS.iter().position(|(timed, _)| *timed == path) {
            self.durations[position].record_duration(now.since(began));
        }
    }

    pub(super) fn on_report(&self, report: &RegionReport) {
        self.messages.count("send");
        self.region_sizes.record(report.approximate_size.bytes);
    }

    pub(super) fn on_instruction(&self, answer: &RegionHeartbeatResponse) {
        let kinds = [
            (answer.transfer_leader.is_some(), "transfer leader"),
            (answer.split_region.is_some(), "split region"),
            (answer.merge.is_some(), "merge"),
            (answer.change_peer.is_some() || answer.change_peer_v2.is_some(), "change peer"),
        ];
        for (_, kind) in kinds.iter().filter(|it| it.0) {
            self.messages.count(kind);
        }
    }

    pub(crate) fn write(&self, out: &mut MetricsText) {
        let mut calls =
            out.histogram("tikv_pd_request_duration_seconds", "Calls to the scheduler.");
        for ((_, name), durations) in TIMED_CALLS.iter().zip(&self.durations) {
            calls.seconds(&[("type", name)], &durations.snapshot());
        }
        let help = "Region heartbeats that were sent, and instructions that were received.";
        let mut messages = out.counter("tikv_pd_heartbeat_message_total", help);
        for (kind, count) in self.messages.snapshot() {
            messages.sample(&[("type", kind)], count);
        }
        out.histogram("tikv_raftstore_region_size", "Bytes of a region at each of its heartbeats.")
            .sizes(&[], &self.region_sizes.snapshot());
    }
}
