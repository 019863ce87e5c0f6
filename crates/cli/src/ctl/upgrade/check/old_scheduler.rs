//! Stand-in for the status of a scheduler of release 0.4 or earlier, from calls that all answer.
//!
//! Such a scheduler does not say whether a node can stop. It knows of silence and of snapshots.

use std::collections::BTreeSet;

use kiva_base::{KeyRange, PeerRole};
use kiva_client::SchedulerClient;
use kiva_client::rpc::{MemberDetail, RegionInfo, StoreDetail, StoreHealth};
use kiva_console::exit::CliError;
use kiva_status::limits::VOTERS_MIN;
use kiva_status::{
    FaultTolerance, MemberState, MemberSummary, NodeStanding, RegionTotals, StatusDocument,
    StoreLiveness, StoreSummary,
};

use crate::ctl::store;

/// Returns the parts of the status that the checks read.
pub(super) async fn status(
    scheduler: &SchedulerClient,
    tolerance: Option<FaultTolerance>,
) -> Result<StatusDocument, CliError> {
    let members = scheduler.list_members().await?;
    let stores = store::all(scheduler).await?;
    // `kiva etcd` has no stores, and so refuses to list regions.
    let regions = if stores.is_empty() {
        Vec::new()
    } else {
        scheduler.regions(KeyRange::ALL, usize::MAX).await?
    };
    let small = regions.iter().filter(|it| voters(it).count() < VOTERS_MIN);
    let needed = BTreeSet::from_iter(small.flat_map(voters));
    let has_down = tolerance.is_some_and(|it| it.stores == 0) && needed.is_empty();
    let is_waiting = has_down || stores.iter().any(|it| it.pending > 0);
    let standing = |store: &StoreDetail| NodeStanding {
        can_stop: Some(!is_waiting && !needed.contains(&store.store.id.get())),
        stop_obstacle: is_waiting
            .then(|| "peers that are down or catching up may be needed".into()),
        ..Default::default()
    };
    let are_few = members.iter().filter(|it| it.is_voter).count() < VOTERS_MIN;
    let leaderless = regions.iter().filter(|it| it.leader.is_none()).count();
    Ok(StatusDocument {
        members: members.iter().map(|it| member(it, !(are_few && it.is_voter))).collect(),
        stores: stores.iter().map(|it| summary(it, standing(it))).collect(),
        regions: RegionTotals { leaderless, ..Default::default() },
        ..Default::default()
    })
}

fn member(member: &MemberDetail, can_stop: bool) -> MemberSummary {
    MemberSummary {
        id: member.id,
        state: if member.is_heard { MemberState::Follower } else { MemberState::Disconnected },
        is_learner: !member.is_voter,
        standing: NodeStanding { can_stop: Some(can_stop), ..Default::default() },
        ..Default::default()
    }
}

fn summary(store: &StoreDetail, standing: NodeStanding) -> StoreSummary {
    let is_up = store.health == StoreHealth::Up;
    StoreSummary {
        id: store.store.id.get(),
        state: if is_up { StoreLiveness::Up } else { StoreLiveness::Disconnected },
        capacity_bytes: store.disk.map_or(0, |it| it.capacity),
        available_bytes: store.disk.map_or(0, |it| it.capacity.saturating_sub(it.used)),
        standing,
        ..Default::default()
    }
}

/// Returns the stores of a region's voters.
fn voters(region: &RegionInfo) -> impl Iterator<Item = u64> {
    region.region.peers.iter().filter(|it| it.role == PeerRole::Voter).map(|it| it.store.get())
}
