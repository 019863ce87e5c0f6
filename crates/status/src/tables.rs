//! Tables and sentences of a document, shared by the page and the command line.

use std::fmt::Display;

use crate::activity::StoreActivity;
use crate::document::{
    BackupStatus, BarrierSummary, EventSummary, FailureDomain, HotRegion, MemberSummary,
    NodeStanding, OperatorSummary, StatusDocument, StoreSummary,
};
use crate::units::{bytes, count, micros, plural, seconds, time};

/// Cell of a value that no current report has.
const UNKNOWN: &str = "?";

/// Table of plain text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StatusTable {
    /// Title.
    pub title: &'static str,
    /// Names of the columns.
    pub header: &'static [&'static str],
    /// Cells by row.
    pub rows: Vec<Vec<String>>,
}

fn table<T, const N: usize>(
    title: &'static str,
    header: &'static [&'static str; N],
    items: &[T],
    row: impl Fn(&T) -> [String; N],
) -> StatusTable {
    StatusTable { title, header, rows: items.iter().map(|item| row(item).into()).collect() }
}

/// Returns the name of a variant in lower case.
pub(crate) fn name(state: impl std::fmt::Debug) -> String {
    format!("{state:?}").to_lowercase()
}

/// Describes the current load.
pub fn load(status: &StatusDocument) -> String {
    match status.load.commands_per_s {
        0 if status.stores.iter().all(|it| it.activity.is_none()) => "Not reported yet.".into(),
        0 => "Idle.".into(),
        rate => format!("{} commands/s, p99 {}.", count(rate), micros(status.load.p99_us)),
    }
}

/// Describes the amount of data.
pub fn data(status: &StatusDocument) -> String {
    let size = bytes(status.regions.size_bytes);
    let regions = plural(status.regions.count, "region");
    format!("About {size} in {regions} on {}.", plural(status.stores.len(), "store"))
}

/// Describes the running operators.
pub fn moving(status: &StatusDocument) -> String {
    match (status.operator_count, status.moving_bytes) {
        (0, _) => "Nothing.".into(),
        (regions, 0) => format!("{}.", plural(regions, "region")),
        (regions, size) => format!("{}, with {} to copy.", plural(regions, "region"), bytes(size)),
    }
}

/// Returns the table of stores.
pub fn stores(status: &StatusDocument) -> StatusTable {
    const HEADER: [&str; 15] = [
        "store",
        "state",
        "address",
        "data",
        "disk free",
        "regions",
        "leaders",
        "lag",
        "can stop",
        "commands/s",
        "p99",
        "sync",
        "CPU",
        "version",
        "labels",
    ];
    table("Stores", &HEADER, &status.stores, |store: &StoreSummary| {
        let labels = store.labels.iter().map(|(name, value)| format!("{name}={value}"));
        let reported = |text: fn(&StoreActivity) -> String| store.activity.as_ref().map(text);
        let missing = if store.activity.is_some() { "-" } else { UNKNOWN };
        let [rate, p99, sync, cpu, version] = [
            reported(|it| count(it.commands_per_s())),
            reported(|it| micros(it.p99_us)).filter(|it| *it != micros(0)),
            reported(|it| micros(it.sync_us)).filter(|it| *it != micros(0)),
            reported(|it| format!("{} %", it.cpu_percent)),
            reported(|it| it.version.clone()),
        ]
        .map(|cell| cell.unwrap_or_else(|| missing.into()));
        [
            store.id.to_string(),
            name(store.state),
            store.address.clone(),
            bytes(store.size_bytes),
            free_space(store.available_bytes, store.is_live() && store.capacity_bytes > 0),
            store.regions.to_string(),
            store.leaders.to_string(),
            lag(&store.standing),
            can_stop(&store.standing),
            rate,
            p99,
            sync,
            cpu,
            version,
            Vec::from_iter(labels).join(","),
        ]
    })
}

fn lag(standing: &NodeStanding) -> String {
    match standing.lag_entries {
        Some(0) if !standing.is_behind => "0".into(),
        Some(0) | None => UNKNOWN.into(),
        Some(entries) => count(entries),
    }
}

fn can_stop(standing: &NodeStanding) -> String {
    match standing.can_stop {
        None => UNKNOWN,
        Some(false) => "no",
        Some(true) if standing.has_permit() => "permitted",
        Some(true) => "yes",
    }
    .into()
}

fn free_space(available: u64, is_known: bool) -> String {
    if is_known { bytes(available) } else { UNKNOWN.into() }
}

/// Returns the table of failure domains. A level at which any one can be lost has a single row.
pub fn failure_domains(status: &StatusDocument) -> StatusTable {
    let all = status.fault_tolerance.as_ref().map_or(&[][..], |it| &it.domains);
    let mut shown = Vec::new();
    for level in all.chunk_by(|one, other| one.label == other.label) {
        if level.iter().all(|domain| domain.can_be_lost && !domain.is_lost) {
            let name = format!("any one of {}", plural(level.len(), &level[0].label));
            shown.push(FailureDomain { name, can_be_lost: true, ..FailureDomain::default() });
        } else {
            shown.extend_from_slice(level);
        }
    }
    let header = &["domain", "can be lost", "regions without majority", "without any voter"];
    table("Failure domains", header, &shown, |it: &FailureDomain| {
        [
            it.name.clone(),
            match it {
                FailureDomain { is_lost: true, .. } => "is lost",
                FailureDomain { can_be_lost: true, .. } => "yes",
                _ => "no",
            }
            .into(),
            it.regions_unavailable.to_string(),
            it.regions_lost.to_string(),
        ]
    })
}

/// Returns the table of the stores' engines.
pub fn engines(status: &StatusDocument) -> StatusTable {
    const HEADER: [&str; 12] = [
        "store",
        "live",
        "dead",
        "levels",
        "L0 runs",
        "debt",
        "flush/s",
        "compaction/s",
        "GC/s",
        "stalls",
        "write limit/s",
        "cache hits",
    ];
    let reports = status.stores.iter().filter_map(|it| Some((it.id, it.activity.as_ref()?)));
    let reports =
        Vec::from_iter(reports.filter_map(|(id, it)| Some((id, it, it.engine.as_ref()?))));
    table("Engines", &HEADER, &reports, |(id, activity, engine)| {
        let levels = engine.level_bytes.iter().enumerate().map(|(at, it)| (format!("L{at} "), *it));
        let stalls = [("memtables ", engine.memtable_stall_us), ("L0 ", engine.l0_stall_us)];
        let reads = engine.cache_hits.saturating_add(engine.cache_misses);
        let hits = engine.cache_hits.saturating_mul(100).checked_div(reads);
        [
            id.to_string(),
            // An older store reports neither.
            nonzero([("", engine.live_bytes)], bytes),
            nonzero([("", engine.dead_bytes)], bytes),
            nonzero(levels, bytes),
            engine.l0_runs.to_string(),
            bytes(engine.debt_bytes),
            bytes(activity.per_second(engine.flushed_bytes)),
            bytes(activity.per_second(engine.compacted_bytes)),
            bytes(activity.per_second(engine.collected_bytes)),
            nonzero(stalls, micros),
            nonzero([("", engine.write_limit_bytes)], bytes),
            hits.map_or("-".into(), |percent| format!("{percent} %")),
        ]
    })
}

/// Lists the figures that are not zero, after their labels.
fn nonzero(
    figures: impl IntoIterator<Item = (impl Display, u64)>,
    unit: fn(u64) -> String,
) -> String {
    let shown = figures.into_iter().filter(|(_, figure)| *figure > 0);
    let shown = Vec::from_iter(shown.map(|(label, figure)| format!("{label}{}", unit(figure))));
    if shown.is_empty() { "-".into() } else { shown.join(", ") }
}

/// Returns the table of the scheduler's members.
pub fn members(status: &StatusDocument) -> StatusTable {
    let header = &["member", "state", "address", "disk free", "lag", "can stop", "zone"];
    table("Scheduler", header, &status.members, |it: &MemberSummary| {
        [
            it.name.clone(),
            name(it.state),
            it.address.clone(),
            free_space(it.available_bytes, it.capacity_bytes > 0),
            lag(&it.standing),
            can_stop(&it.standing),
            it.zone.clone().unwrap_or_default(),
        ]
    })
}

/// Returns the table of hot regions.
pub fn hot_regions(status: &StatusDocument) -> StatusTable {
    let header = &["region", "reads/s", "writes/s", "leader on", "start", "end"];
    table("Hot regions", header, &status.hot_regions, |it: &HotRegion| {
        [
            it.id.to_string(),
            count(it.reads_per_s),
            count(it.writes_per_s),
            it.leader_store.map_or_else(|| "-".into(), |id| format!("store {id}")),
            or_unbounded(&it.start, "-∞"),
            or_unbounded(&it.end, "∞"),
        ]
    })
}

pub(crate) fn or_unbounded(key: &str, symbol: &str) -> String {
    if key.is_empty() { symbol } else { key }.to_owned()
}

/// Returns the table of slow commands.
pub fn slow_commands(status: &StatusDocument) -> StatusTable {
    let header = &["command", "took", "mostly in", "store", "region", "ago"];
    table("Slow commands", header, &status.slow_commands, |it| {
        [
            it.command.clone(),
            micros(it.took_us),
            it.stage.clone(),
            it.store.to_string(),
            it.region.to_string(),
            seconds(status.time_ms.saturating_sub(it.time_ms) / 1_000),
        ]
    })
}

/// Returns the table of running operators.
pub fn operators(status: &StatusDocument) -> StatusTable {
    table("Running operators", &["region", "operator", "step", "for"], &status.operators, operator)
}

/// Returns the table of finished operators.
pub fn finished_operators(status: &StatusDocument) -> StatusTable {
    let header = &["region", "operator", "result", "ago"];
    table("Finished operators", header, &status.finished_operators, operator)
}

fn operator(it: &OperatorSummary) -> [String; 4] {
    [it.region.to_string(), it.description.clone(), it.state.clone(), seconds(it.age_s)]
}

/// Returns the table of backups.
pub fn backups(status: &StatusDocument) -> StatusTable {
    table("Backups", &["location", "kind", "age"], &status.backups, |it: &BackupStatus| {
        let kind = match it.interval_s {
            None => "last backup",
            Some(_) if it.is_stalled(status.time_ms) => "log, stalled",
            Some(_) => "log",
        };
        [it.location.clone(), kind.into(), seconds(it.age_s(status.time_ms))]
    })
}

/// Returns the table of GC barriers.
pub fn gc_barriers(status: &StatusDocument) -> StatusTable {
    let header = &["name", "holds the last", "expires in"];
    table("GC barriers", header, &status.gc_barriers, |it: &BarrierSummary| {
        [it.name.clone(), seconds(it.age_s), it.expires_in_s.map_or("never".into(), seconds)]
    })
}

/// Returns the table of these events.
pub fn events(events: &[EventSummary]) -> StatusTable {
    table("Events", &["time", "kind", "event"], events, |it: &EventSummary| {
        let times = if it.count > 1 { format!(" ({} times)", it.count) } else { String::new() };
        [time(it.time_ms), it.kind.clone(), format!("{} {}{times}", it.subject, it.text)]
    })
}
