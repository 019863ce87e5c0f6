//! Metrics of a member, under the names that etcd's alerts and dashboard use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use kiva_base::clock::with_timeout;
use kiva_base::{Clock, StoreId};
use kiva_etcd::{LeaderPort, REGION};
use kiva_metrics::MetricsText;
use kiva_server_rpc::clock::SystemClock;
use tokio::time::sleep;

use crate::counts::EtcdMetrics;
use crate::forward::GrpcLeaderPort;
use crate::host::{EtcdGroup, EtcdHandle, EtcdHost};
use crate::limits::PEER_PROBE_INTERVAL;

impl EtcdMetrics {
    /// Samples the log and the disk, and probes the other members. Never returns.
    pub(crate) async fn sample(&self, group: &EtcdGroup) {
        let member = &group.member;
        let mut ports = BTreeMap::new();
        loop {
            if let Some(peer) = member.router().inspect(REGION).await {
                let indexes =
                    [peer.raft.last, peer.raft.hard_state.commit, peer.state.applied.index];
                self.sampled().indexes = indexes.map(|index| index.0);
            }
            self.sampled().quota = group.quota(member.local_view().map_or(0, |it| it.state.size));
            let peers = member.peer().map(|it| it.region.peers.clone()).unwrap_or_default();
            ports.retain(|id, _| peers.iter().any(|peer| peer.store == *id));
            for peer in peers.iter().filter(|peer| peer.store != member.id()) {
                ports.entry(peer.store).or_insert_with(|| GrpcLeaderPort::new(group.place.clone()));
            }
            self.sampled().peers.retain(|id, _| ports.contains_key(id));
            join_all(ports.iter().map(|(id, port)| self.probe(*id, port))).await;
            sleep(PEER_PROBE_INTERVAL).await;
        }
    }

    async fn probe(&self, member: StoreId, port: &GrpcLeaderPort) {
        let sent = SystemClock.now();
        let call = port.forward(member, Vec::new());
        let answer = with_timeout(&SystemClock, PEER_PROBE_INTERVAL, call).await;
        let mut sampled = self.sampled();
        let (round_trips, failures) = sampled.peers.entry(member).or_default();
        match answer {
            Some(Ok(_)) => round_trips.record_duration(SystemClock.now().since(sent)),
            _ => *failures += 1,
        }
    }
}

/// Adds the metrics to those of the member.
pub(crate) fn register(host: &EtcdHandle) {
    let weak = Arc::downgrade(host);
    host.monitor.add_metrics(move |out| {
        let Some(host) = weak.upgrade() else { return };
        let view = host.group.get().and_then(|group| group.member.local_view().ok());
        let state = view.map(|view| view.state).unwrap_or_default();
        for (name, help, value) in [
            ("etcd_mvcc_db_total_size_in_bytes", "Size of the data.", state.size),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the data.", state.size),
            ("etcd_debugging_mvcc_current_revision", "Current revision.", state.revision),
            ("etcd_debugging_mvcc_compact_revision", "Compacted revision.", state.compacted),
        ] {
            out.gauge(name, help).sample(&[], value);
        }
        out.gauge("kiva_replicas_damaged", "Replicas that cannot read some keys or log entries.")
            .sample(&[], host.group.get().map_or(0, |group| group.damaged_replicas()));
        let stats = host.group.get().map(|group| group.member.router().engine().stats());
        kiva_server_transport::engine_metrics::write(&stats.unwrap_or_default(), out);
        if let Some(group) = host.group.get().filter(|_| host.config.is_standalone()) {
            write_standalone(&host, group, out);
        }
    });
}

/// Writes the metrics that would be mistaken for the scheduler's on its port.
fn write_standalone(host: &EtcdHost, group: &EtcdGroup, out: &mut MetricsText) {
    let member = &group.member;
    let sampled = host.metrics.sampled();
    let [last, committed, applied] = sampled.indexes;
    let id = member.id().get();
    let pending = last.saturating_sub(applied);
    let is_learner = host.groups().stays_learner(id);
    for (name, help, value) in [
        ("etcd_server_proposals_committed_total", "Index of the last committed entry.", committed),
        ("etcd_server_proposals_applied_total", "Index of the last applied entry.", applied),
        ("etcd_server_proposals_pending", "Entries that are not applied yet.", pending),
        ("etcd_server_is_learner", "1 if this member is a learner.", is_learner.into()),
    ] {
        out.gauge(name, help).sample(&[], value);
    }
    out.gauge("etcd_server_quota_backend_bytes", "Quota, or the size that fills the disk.")
        .sample(&[], sampled.quota);
    out.gauge("etcd_server_id", "Id of this member.")
        .sample(&[("server_id", &format!("{id:x}"))], 1u8);
    let [failed, sent, received] =
        [&member.failed_commands, &group.traffic.sent, &group.traffic.received]
            .map(|it| it.load(Relaxed));
    for (name, help, value) in [
        ("etcd_server_leader_changes_seen_total", "Leaders seen.", sampled.leader_changes),
        ("etcd_server_proposals_failed_total", "Requests with an unknown outcome.", failed),
        ("etcd_network_peer_sent_bytes_total", "Raft messages to other members.", sent),
        ("etcd_network_peer_received_bytes_total", "Raft messages from them.", received),
    ] {
        out.counter(name, help).sample(&[], value);
    }
    out.histogram("etcd_disk_backend_commit_duration_seconds", "Writes of batches to the engine.")
        .seconds(&[], &member.router().timings().apply.snapshot());
    let peers = || sampled.peers.iter().map(|(id, it)| (format!("{:x}", id.get()), it));
    let mut family =
        out.histogram("etcd_network_peer_round_trip_time_seconds", "Probes of members.");
    for (to, (round_trips, _)) in peers() {
        family.seconds(&[("To", &to)], &round_trips.snapshot());
    }
    let mut family =
        out.counter("etcd_network_peer_sent_failures_total", "Failed probes of members.");
    for (to, (_, failures)) in peers() {
        family.sample(&[("To", &to)], *failures);
    }
    #[cfg(feature = "etcd")]
    host.metrics.calls.write(out);
}
