//! `kiva ctl upgrade check`: whether the cluster can spare a node for a restart.
//!
//! The status says whether each node can stop. The other checks ask that all nodes are there, with
//! calls that schedulers of every version answer.

use kiva_base::{KeyRange, PeerRole};
use kiva_client::SchedulerClient;
use kiva_client::rpc::{MemberDetail, RegionInfo, StoreDetail, StoreHealth};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table};
use kiva_status::StatusDocument;
use kiva_status::limits::VOTERS_MIN;
use serde_json::json;

use crate::ctl::{status, store};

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
    connection: &ConnectionArgs,
    scheduler: &SchedulerClient,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let members = scheduler.list_members().await?;
    let results = check_cluster(connection, scheduler, &members).await?;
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

/// Runs all checks, and fails with the first fault that forbids a restart.
pub(super) async fn require(
    connection: &ConnectionArgs,
    scheduler: &SchedulerClient,
    members: &[MemberDetail],
) -> Result<(), CliError> {
    let results = check_cluster(connection, scheduler, members).await?;
    let fault = results.into_iter().filter(|it| it.is_required).find_map(|it| it.fault);
    fault.map_or(Ok(()), |fault| Err(CliError::refused(fault)))
}

async fn check_cluster(
    connection: &ConnectionArgs,
    scheduler: &SchedulerClient,
    members: &[MemberDetail],
) -> Result<Vec<CheckResult>, CliError> {
    let stores = store::all(scheduler).await?;
    let status = status::of_leader(connection, scheduler).await?;
    // `kiva etcd` has no stores, and so refuses to list regions.
    if stores.is_empty() {
        return Ok(check_without_stores(members, replicas(status.as_ref(), &[], &[])).into());
    }
    let regions = scheduler.regions(KeyRange::ALL, usize::MAX).await?;
    Ok(check(members, &stores, &regions, replicas(status.as_ref(), &stores, &regions)).into())
}

fn check_without_stores(members: &[MemberDetail], replicas: CheckResult) -> [CheckResult; 4] {
    [
        required("members", members_with(members, |it| !it.is_heard), "down"),
        // A learner of `kiva etcd` may stay one for good.
        warning("learners", members_with(members, |it| !it.is_voter), "no vote"),
        replicas,
        member_majority(members),
    ]
}

fn check(
    members: &[MemberDetail],
    stores: &[StoreDetail],
    regions: &[RegionInfo],
    replicas: CheckResult,
) -> [CheckResult; 7] {
    let stores_with = |has: fn(&StoreDetail) -> bool| {
        listed("store", stores.iter().filter(|it| has(it)).map(|it| it.store.id.get()))
    };
    let regions_with = |has: fn(&RegionInfo) -> bool| {
        listed("region", regions.iter().filter(|it| has(it)).map(|it| it.region.id.get()))
    };
    let missing = members_with(members, |it| !it.is_heard || !it.is_voter);
    let full = format!("over {DISK_PERCENT_MAX} % used");
    [
        required("members", missing, "down or joining"),
        required("stores", stores_with(is_silent), "no heartbeat"),
        required("leaders", regions_with(|it| it.leader.is_none()), "no leader"),
        replicas,
        member_majority(members),
        few_voters("region majority", regions_with(|it| voters(it) < VOTERS_MIN)),
        warning("disks", stores_with(is_nearly_full), &full),
    ]
}

/// Checks that any one node can stop.
fn replicas(
    status: Option<&StatusDocument>,
    stores: &[StoreDetail],
    regions: &[RegionInfo],
) -> CheckResult {
    let fault = match status {
        Some(status) if status.nodes().all(|(_, node)| node.can_stop.is_some()) => {
            status.nodes().find_map(|(name, node)| {
                Some(format!("without {name}, {}", node.stop_obstacle.as_ref()?))
            })
        }
        // A scheduler of an earlier release knows only of silence and of snapshots.
        _ => {
            let tolerance = status.and_then(|it| it.fault_tolerance.as_ref());
            let has_down = tolerance.is_some_and(|it| it.stores == 0)
                && regions.iter().map(voters).min() >= Some(VOTERS_MIN);
            (has_down || stores.iter().any(|it| it.pending > 0))
                .then(|| "peers are down or catching up".into())
        }
    };
    CheckResult { name: "replicas", is_required: true, fault }
}

fn required(name: &'static str, found: Option<String>, fault: &str) -> CheckResult {
    CheckResult { name, is_required: true, fault: found.map(|found| format!("{fault}: {found}")) }
}

fn warning(name: &'static str, found: Option<String>, fault: &str) -> CheckResult {
    CheckResult { is_required: false, ..required(name, found, fault) }
}

fn few_voters(name: &'static str, found: Option<String>) -> CheckResult {
    let fault = format!("fewer than {VOTERS_MIN} voters, so a restart interrupts the service");
    warning(name, found, &fault)
}

fn member_majority(members: &[MemberDetail]) -> CheckResult {
    let are_few = members.iter().filter(|it| it.is_voter).count() < VOTERS_MIN;
    few_voters("member majority", members_with(members, |it| it.is_voter).filter(|_| are_few))
}

fn members_with(members: &[MemberDetail], has: fn(&MemberDetail) -> bool) -> Option<String> {
    listed("member", members.iter().filter(|it| has(it)).map(|it| it.id))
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
