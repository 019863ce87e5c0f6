//! `kiva ctl upgrade check`: whether the cluster can spare a node for a restart.
//!
//! Uses only calls that schedulers of every version answer.

use kiva_base::{KeyRange, PeerRole};
use kiva_client::SchedulerClient;
use kiva_client::rpc::{MemberDetail, RegionInfo, StoreDetail, StoreHealth};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table};
use serde_json::json;

use crate::ctl::store;

/// Fewest voters of a group that keeps its majority without one of them.
const VOTERS_MIN: usize = 3;
/// Used share of a disk from which a store may lack the room to catch up, in percent.
const DISK_PERCENT_MAX: u64 = 80;

/// Result of one check.
struct CheckResult {
    name: &'static str,
    /// True if waiting or repairing must precede a restart; false for a mere warning.
    is_required: bool,
    /// Description of the fault; `None` if the check has passed.
    fault: Option<String>,
}

/// Runs all checks and prints their results.
pub(super) async fn run(
    scheduler: &SchedulerClient,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let members = scheduler.list_members().await?;
    let stores = store::all(scheduler).await?;
    let regions = scheduler.regions(KeyRange::ALL, usize::MAX).await?;
    let results = check(&members, &stores, &regions);
    let mut table = Table::new(&["check", "result", ""]);
    for CheckResult { name, is_required, fault } in &results {
        let result = match fault {
            None => "ok",
            Some(_) if *is_required => "failed",
            Some(_) => "warning",
        };
        if out.is_json() {
            out.object(&json!({ "check": name, "result": result, "reason": fault }))?;
        }
        table.row([(*name).to_owned(), result.to_owned(), fault.clone().unwrap_or_default()]);
    }
    out.table(&table)?;
    if results.iter().any(|result| result.is_required && result.fault.is_some()) {
        return Err(CliError::refused("the cluster cannot spare a node now").with_hint(
            "start the nodes that are down, wait for them to catch up, and check again",
        ));
    }
    Ok(ExitStatus::Done)
}

fn check(
    members: &[MemberDetail],
    stores: &[StoreDetail],
    regions: &[RegionInfo],
) -> [CheckResult; 7] {
    let members_with = |has: fn(&MemberDetail) -> bool| {
        listed("member", members.iter().filter(|it| has(it)).map(|it| it.id))
    };
    let stores_with = |has: fn(&StoreDetail) -> bool| {
        listed("store", stores.iter().filter(|it| has(it)).map(|it| it.store.id.get()))
    };
    let regions_with = |has: fn(&RegionInfo) -> bool| {
        listed("region", regions.iter().filter(|it| has(it)).map(|it| it.region.id.get()))
    };
    let required = |name, found: Option<String>, fault: &str| CheckResult {
        name,
        is_required: true,
        fault: found.map(|found| format!("{fault}: {found}")),
    };
    let warning = |name, found, fault: &str| CheckResult {
        is_required: false,
        ..required(name, found, fault)
    };
    let few_members = members_with(|_| true).filter(|_| members.len() < VOTERS_MIN);
    let unavailable =
        format!("fewer than {VOTERS_MIN} voters, so a restart interrupts the service");
    let full = format!("over {DISK_PERCENT_MAX} % used");
    [
        required("members", members_with(|it| !it.is_heard || !it.is_voter), "down or joining"),
        required("stores", stores_with(is_silent), "no heartbeat"),
        required("leaders", regions_with(|it| it.leader.is_none()), "no leader"),
        required("replicas", stores_with(|it| it.pending > 0), "peers are catching up"),
        warning("member majority", few_members, &unavailable),
        warning("region majority", regions_with(|it| voters(it) < VOTERS_MIN), &unavailable),
        warning("disks", stores_with(is_nearly_full), &full),
    ]
}

/// Returns true also for a store that the current leader of the scheduler has not heard yet.
fn is_silent(store: &StoreDetail) -> bool {
    store.health != StoreHealth::Up || store.disk.is_none()
}

fn is_nearly_full(store: &StoreDetail) -> bool {
    store.disk.is_some_and(|disk| disk.used > disk.capacity / 100 * DISK_PERCENT_MAX)
}

fn voters(region: &RegionInfo) -> usize {
    region.region.peers.iter().filter(|peer| peer.role == PeerRole::Voter).count()
}

/// Names the first few ids; `None` if there are none.
fn listed(kind: &str, mut ids: impl Iterator<Item = u64>) -> Option<String> {
    let first: Vec<_> = ids.by_ref().take(5).map(|id| format!("{kind} {id}")).collect();
    let more = match ids.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!first.is_empty()).then(|| first.join(", ") + &more)
}
