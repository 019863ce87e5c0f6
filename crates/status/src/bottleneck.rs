//! Search for what limits the speed of a cluster.
//!
//! Causes come before their effects: a slow disk also makes commands wait for latches, and fills
//! the queues. So the first reason that holds is named, and only that.

use crate::activity::StoreActivity;
use crate::document::{Bottleneck, StatusDocument, StoreSummary};
use crate::limits::{CPU_BUSY_PERCENT, HOT_KEYS_PER_S, LATENCY_NOTABLE_US};
use crate::messages::{has_slow_disk, slow_disk_text};
use crate::units::{bytes, count, micros, plural};

/// Returns the bottleneck, given the keys per second of all regions.
pub(crate) fn find(status: &StatusDocument, keys_per_s: u64) -> Bottleneck {
    let reasons: [(_, &dyn Fn() -> Option<String>); 11] = [
        ("no_leader", &|| {
            let regions = status.regions.unavailable + status.regions.leaderless;
            (regions > 0).then(|| format!("Requests wait for {}.", plural(regions, "leader")))
        }),
        ("no_reports", &|| {
            (status.regions.unknown > 0).then(|| "Not known: too few stores report.".into())
        }),
        ("disk_full", &|| {
            let (id, _) = worst(status, |it| it.is_disk_full.into(), 1)?;
            Some(format!("The disk of store {id} is full."))
        }),
        ("disk_slow", &|| status.stores.iter().find(|it| has_slow_disk(it)).map(slow_disk_text)),
        ("write_stall", &|| {
            let store = status.stores.iter().find(|it| it.is_live() && it.is_stalled)?;
            Some(format!("The engine of store {} cannot keep up with the writes.", store.id))
        }),
        ("flow_control", &|| {
            let limit =
                |it: &StoreActivity| it.engine.as_ref().map_or(0, |it| it.write_limit_bytes);
            let (id, limit) = worst(status, limit, 1)?;
            Some(format!("Store {id} limits writes to {}/s while it compacts.", bytes(limit)))
        }),
        ("too_many_requests", &|| {
            let (id, refused) = worst(status, |it| it.refused, 1)?;
            Some(format!("Store {id} is overloaded, and has just refused {}.", count(refused)))
        }),
        ("lock_conflicts", &|| {
            let (id, percent) = worst(status, |it| share(it, &["latches", "lock_wait"]), 50)?;
            Some(format!("Commands on store {id} wait for the same keys {percent} % of the time."))
        }),
        ("hot_region", &|| hot_region(status, keys_per_s)),
        ("cpu", &|| {
            let (id, percent) = worst(status, |it| it.cpu_percent, CPU_BUSY_PERCENT)?;
            Some(format!("Store {id} uses {percent} % of its cores."))
        }),
        ("replication", &|| {
            let p99 = |it: &StoreActivity| u64::from(share(it, &["replication"]) >= 50) * it.p99_us;
            let (id, p99_us) = worst(status, p99, 1)?;
            Some(format!("Writes on store {id} wait for replication; p99 is {}.", micros(p99_us)))
        }),
    ];
    let found = reasons.iter().find_map(|(name, reason)| Some((*name, reason()?)));
    let (name, text) = found.unwrap_or(("workload", "Nothing: the clients set the pace.".into()));
    Bottleneck { name: name.into(), text }
}

/// Returns the id of the store with the highest figure, and the figure, if that reaches `least`.
fn worst(
    status: &StatusDocument,
    figure: impl Fn(&StoreActivity) -> u64,
    least: u64,
) -> Option<(u64, u64)> {
    let of_store = |store: &StoreSummary| Some((store.id, figure(store.activity.as_ref()?)));
    status.stores.iter().filter_map(of_store).max_by_key(|it| it.1).filter(|it| it.1 >= least)
}

/// Returns the share of some stages in a store's time in percent; zero while commands are fast.
fn share(activity: &StoreActivity, stages: &[&str]) -> u64 {
    let spent = |wanted: &dyn Fn(&str) -> bool| {
        let times = activity.stages_us.iter().filter(|(stage, _)| wanted(stage));
        times.map(|(_, micros)| u128::from(*micros)).sum::<u128>()
    };
    let percent = spent(&|stage| stages.contains(&stage)) * 100 / spent(&|_| true).max(1);
    if activity.p99_us < LATENCY_NOTABLE_US { 0 } else { percent as u64 }
}

/// Names a region that has most of the load, which other stores could otherwise share.
fn hot_region(status: &StatusDocument, keys_per_s: u64) -> Option<String> {
    let region = status.hot_regions.first()?;
    let load = region.reads_per_s.saturating_add(region.writes_per_s);
    let percent = u128::from(load) * 100 / u128::from(keys_per_s.max(1));
    let stores = status.stores.iter().filter(|store| store.is_live()).count();
    (load >= HOT_KEYS_PER_S && percent >= 80 && stores > 1).then(|| {
        format!("Region {} has {percent} % of the load, {} keys/s.", region.id, count(load))
    })
}
