//! Checks and metrics of a scheduler member, under PD's names where they mean the same.
//!
//! Every member reports its own role and disk. Only the leader reports the cluster, so that a sum
//! over the members counts it once.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kiva_control::status::LeaderView;
use kiva_metrics::MetricsText;
use kiva_raftstore::router::Router;
use kiva_scheduler::cluster::StoreHealth;
use kiva_scheduler::{RegionCensus, Scheduler, StoreDescription, StoreState};
use kiva_server_etcd::EtcdHandle;
use kiva_server_rpc::runtime::cores;
use kiva_status::StatusDocument;
use tokio::sync::watch;

use crate::limits::LOW_SPACE_PERCENT;

const MIB: u64 = 1024 * 1024;

/// Adds the checks and metrics of the scheduler's replica behind `router`. `scheduler` has a value
/// while this member leads.
pub(super) fn register(
    etcd: &EtcdHandle,
    router: Router,
    scheduler: watch::Receiver<Option<Scheduler>>,
) {
    etcd.monitor.watch_catch_up();
    let replica = router.clone();
    etcd.monitor.add_readiness("leader", move || {
        if has_leader(&replica) {
            Ok(())
        } else {
            Err("this member knows no leader; a majority of the members has to run".into())
        }
    });
    let host = Arc::downgrade(etcd);
    etcd.monitor.add_metrics(move |out| {
        let Some(host) = host.upgrade() else { return };
        let etcd = host.group.get().map(|group| group.member.router());
        let mut syncs = router.timings().log_sync.snapshot();
        if let Some(etcd) = etcd {
            syncs += etcd.timings().log_sync.snapshot();
        }
        out.histogram("etcd_disk_wal_fsync_duration_seconds", "Syncs of the member's Raft logs.")
            .seconds(&[], &syncs);
        let scheduler = scheduler.borrow().clone();
        if let Some(scheduler) = scheduler.clone() {
            write_nodes(&LeaderView { scheduler, leader: router.store() }.status(), out);
        }
        if host.config.is_standalone() {
            return write_leadership(etcd, out);
        }
        // PD's alerts take the member with `etcd_server_is_leader` for the one that reports the
        // cluster, and etcd's group may have another leader.
        write_leadership(Some(&router), out);
        out.gauge("kiva_etcd_has_leader", "1 if this member knows the leader of etcd's group.")
            .sample(&[], u8::from(etcd.is_some_and(has_leader)));
        out.gauge("kiva_etcd_is_leader", "1 if this member leads etcd's group.")
            .sample(&[], u8::from(etcd.is_some_and(is_leader)));
        out.gauge("pd_service_maxprocs", "Available cores.").sample(&[], cores());
        out.gauge("service_member_role", "1 if this member serves as the scheduler.")
            .sample(&[("service", "PD")], u8::from(scheduler.is_some()));
        if let Some(scheduler) = scheduler {
            write_cluster(&scheduler, out);
            write_gc(&scheduler, out);
            crate::backups::write_metrics(&scheduler, out);
        }
    });
}

fn has_leader(replica: &Router) -> bool {
    replica.regions().iter().any(|peer| peer.leader.is_some())
}

fn is_leader(replica: &Router) -> bool {
    replica.regions().iter().any(|peer| peer.is_leader())
}

fn write_leadership(replica: Option<&Router>, out: &mut MetricsText) {
    out.gauge("etcd_server_has_leader", "1 if this member knows a leader.")
        .sample(&[], u8::from(replica.is_some_and(has_leader)));
    out.gauge("etcd_server_is_leader", "1 if this member leads.")
        .sample(&[], u8::from(replica.is_some_and(is_leader)));
}

fn write_cluster(scheduler: &Scheduler, out: &mut MetricsText) {
    let ids = scheduler.stores().into_iter().map(|view| view.store.id.get());
    let mut stores = Vec::from_iter(ids.filter_map(|id| scheduler.describe_store(id).ok()));
    let census = scheduler.region_census();
    let help = "Stores by state, and sums over them.";
    let mut status = out.gauge("pd_cluster_status", help);
    for name in STORE_STATES {
        status.sample(&[("type", name)], stores.iter().filter(|it| state_of(it) == name).count());
    }
    stores.retain(|store| store.view.store.state != StoreState::Tombstone);
    let sum = |of: fn(&StoreDescription) -> u64| stores.iter().map(of).fold(0, u64::saturating_add);
    status
        .sample(&[("type", "store_low_space_count")], sum(|it| is_low_on_space(it).into()))
        .sample(&[("type", "storage_size")], sum(|it| it.view.stats.used))
        .sample(&[("type", "storage_capacity")], sum(|it| it.view.stats.capacity))
        .sample(&[("type", "region_count")], sum(|it| it.regions.peers as u64))
        .sample(&[("type", "leader_count")], census.regions);
    write_regions(&census, out);
    write_stores(&stores, &census, out);
    write_events(scheduler, &stores, out);
}

fn write_nodes(status: &StatusDocument, out: &mut MetricsText) {
    let mut behind = out.gauge("kiva_node_behind", "1 if a group cannot rely on the node's vote.");
    for (name, standing) in status.nodes() {
        behind.sample(&[("node", &name)], u8::from(standing.is_behind));
    }
    let mut can_stop = out.gauge("kiva_node_can_stop", "1 if writes go on without the node.");
    for (name, standing) in status.nodes() {
        can_stop.sample(&[("node", &name)], u8::from(standing.can_stop == Some(true)));
    }
}

fn write_gc(scheduler: &Scheduler, out: &mut MetricsText) {
    let progress = scheduler.gc_progress();
    out.gauge("kiva_gc_safe_point_age_seconds", "Time for which old versions are kept now.")
        .sample(&[], progress.safe_point_age.as_secs());
    out.histogram("kiva_gc_round_duration_seconds", "Searches for locks below a new safe point.")
        .seconds(&[], &scheduler.counters().gc_rounds.snapshot());
    out.gauge("kiva_gc_stalled", "1 if the GC safe point has been held for too long.")
        .sample(&[], u8::from(progress.is_stalled));
}

const STORE_STATES: [&str; 6] = [
    "store_up_count",
    "store_slow_count",
    "store_disconnected_count",
    "store_down_count",
    "store_offline_count",
    "store_tombstone_count",
];

/// Returns the one of [`STORE_STATES`] in which a store counts.
fn state_of(store: &StoreDescription) -> &'static str {
    let [up, slow, disconnected, down, offline, tombstone] = STORE_STATES;
    match (store.view.store.state, store.health) {
        (StoreState::Tombstone, _) => tombstone,
        (StoreState::Offline | StoreState::Replaced, _) => offline,
        (StoreState::Up, StoreHealth::Down) => down,
        (StoreState::Up, StoreHealth::Disconnected) => disconnected,
        (StoreState::Up, StoreHealth::Up) if !store.view.stats.disk.is_healthy() => slow,
        (StoreState::Up, StoreHealth::Up) => up,
    }
}

fn is_low_on_space(store: &StoreDescription) -> bool {
    store.view.stats.available < store.view.stats.capacity / 100 * LOW_SPACE_PERCENT
}

fn write_regions(census: &RegionCensus, out: &mut MetricsText) {
    out.gauge("pd_regions_status", "Regions by the condition of their peers.")
        .sample(&[("type", "miss-peer-region-count")], census.missing_peers)
        // PD's dashboard knows the spelling above, its alert this one.
        .sample(&[("type", "miss_peer_region_count")], census.missing_peers)
        .sample(&[("type", "extra-peer-region-count")], census.extra_peers)
        .sample(&[("type", "down-peer-region-count")], census.down_peers)
        .sample(&[("type", "pending-peer-region-count")], census.pending_peers)
        .sample(&[("type", "offline-peer-region-count")], census.offline_peers)
        .sample(&[("type", "learner-peer-region-count")], census.learners);
    out.gauge("kiva_regions_without_majority", "Regions with too few voters to serve.")
        .sample(&[], census.without_majority);
}

fn write_stores(stores: &[StoreDescription], census: &RegionCensus, out: &mut MetricsText) {
    let help = "Stores as the scheduler sees them. Sizes of regions are in MiB, rates per second.";
    let mut status = out.gauge("pd_scheduler_store_status", help);
    for StoreDescription { view, regions, .. } in stores {
        let id = view.store.id.to_string();
        let address = &view.store.address;
        let load = census.load.get(&view.store.id).copied().unwrap_or_default();
        for (name, value) in [
            ("region_count", regions.peers as u64),
            ("leader_count", regions.leaders as u64),
            ("region_size", regions.size_bytes.div_ceil(MIB)),
            ("leader_size", regions.leader_size_bytes.div_ceil(MIB)),
            ("store_capacity", view.stats.capacity),
            ("store_available", view.stats.available),
            ("store_used", view.stats.used),
            ("store_write_rate_bytes", load.bytes_written),
            ("store_write_rate_keys", load.keys_written),
            ("store_read_rate_bytes", load.bytes_read),
            ("store_read_rate_keys", load.keys_read),
        ] {
            status.sample(&[("address", address), ("store", &id), ("type", name)], value);
        }
    }
    let mut connected = out.gauge("kiva_store_connected", "1 if the store sends heartbeats.");
    for StoreDescription { view, health, .. } in stores {
        let id = view.store.id.to_string();
        let address = &view.store.address;
        let is_connected = u8::from(*health == StoreHealth::Up);
        connected.sample(&[("address", address), ("store", &id)], is_connected);
    }
}

fn write_events(scheduler: &Scheduler, stores: &[StoreDescription], out: &mut MetricsText) {
    let mut operators = out.counter("pd_schedule_operators_count", "Begun and ended operators.");
    for ((description, event), count) in scheduler.operator_events() {
        operators.sample(&[("type", description), ("event", event)], count);
    }
    let counters = scheduler.counters();
    let accepted = counters.region_heartbeats.snapshot();
    let mut heartbeats = out.counter("pd_scheduler_region_heartbeat", "Accepted heartbeats.");
    for store in stores.iter().map(|it| &it.view.store) {
        let id = store.id.to_string();
        let address = store.address.as_str();
        let labels = [("address", address), ("store", &id), ("type", "report"), ("status", "ok")];
        heartbeats.sample(&labels, accepted.get(&store.id).copied().unwrap_or_default());
    }
    out.histogram("pd_server_handle_tso_duration_seconds", "Requests for timestamps.")
        .seconds(&[], &counters.timestamp_requests.snapshot());
    out.counter("pd_tso_events", "Saved windows of timestamps.")
        .sample(&[("type", "save")], counters.timestamp_windows.load(Ordering::Relaxed));
}
