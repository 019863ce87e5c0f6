//! Tables and sentences of a document, shared by the page and the command line.

use crate::activity::StoreActivity;
use crate::document::{
    BarrierSummary, HotRegion, MemberSummary, OperatorSummary, StatusDocument, StoreSummary,
};
use crate::units::{bytes, count, micros, plural, seconds};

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
        0 => "Idle.".into(),
        rate => format!("{} commands/s, p99 {}.", count(rate), micros(status.load.p99_us)),
    }
}

/// Describes the amount of data.
pub fn data(status: &StatusDocument) -> String {
    let (size, regions) =
        (bytes(status.regions.size_bytes), plural(status.regions.count, "region"));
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
    const HEADER: [&str; 13] = [
        "store",
        "state",
        "address",
        "data",
        "disk free",
        "regions",
        "leaders",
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
        let [rate, p99, sync, cpu, version] = [
            reported(|it| count(it.commands_per_s())),
            reported(|it| micros(it.p99_us)).filter(|it| *it != micros(0)),
            reported(|it| micros(it.sync_us)).filter(|it| *it != micros(0)),
            reported(|it| format!("{} %", it.cpu_percent)),
            reported(|it| it.version.clone()),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".into()));
        [
            store.id.to_string(),
            name(store.state),
            store.address.clone(),
            bytes(store.size_bytes),
            bytes(store.available_bytes),
            store.regions.to_string(),
            store.leaders.to_string(),
            rate,
            p99,
            sync,
            cpu,
            version,
            Vec::from_iter(labels).join(","),
        ]
    })
}

/// Returns the table of the scheduler's members.
pub fn members(status: &StatusDocument) -> StatusTable {
    let row = |it: &MemberSummary| [it.name.clone(), name(it.state), it.address.clone()];
    table("Scheduler", &["member", "state", "address"], &status.members, row)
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

/// Returns the table of GC barriers.
pub fn gc_barriers(status: &StatusDocument) -> StatusTable {
    let header = &["GC barrier", "holds the last", "expires in"];
    table("Backups and feeds", header, &status.gc_barriers, |it: &BarrierSummary| {
        [it.name.clone(), seconds(it.age_s), it.expires_in_s.map_or("never".into(), seconds)]
    })
}
