//! Background work of a member: its URLs, the group's peers, the lack of a leader, compaction,
//! disk space.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::join5;
use kiva_base::PeerRole;
use kiva_engine::limits::FREE_BYTES_AMPLE;
use kiva_engine::{Engine, EngineError};
use kiva_etcd::REGION;
use kiva_etcd::auth::INTERNAL;
use kiva_etcd::limits::{RETRY_INTERVAL, TICK};
use kiva_etcd::pb::{Member, Op};
use kiva_raftstore::router::Router;
use kiva_scheduler::members::MemberProgress;
use kiva_scheduler::replica;
use kiva_scheduler::state::load_members;
use kiva_server_rpc::runtime::blocking;
use tokio::time::sleep;

use crate::host::{EtcdGroup, EtcdHost};
use crate::limits::{ETCD_FULL_COMPACTION_BYTES_MAX, ETCD_LEADERLESS_MAX, ETCD_RECLAIM_BYTES_MIN};

/// Interval of compactions that keep a number of revisions, as in etcd.
const REVISION_COMPACTION_INTERVAL: Duration = Duration::from_secs(300);
/// Compactions within the time of retention.
const COMPACTIONS_PER_RETENTION: u32 = 10;

/// Runs until it is dropped.
pub(super) async fn run(host: &EtcdHost, group: &EtcdGroup) {
    let peers = async {
        loop {
            sleep(if update_peers(group).await.is_some() { RETRY_INTERVAL } else { TICK }).await;
        }
    };
    let publish = publish(host, group);
    let leader = track_leader(host, group);
    join5(publish, peers, leader, compact(host, group), reclaim_space(group)).await;
}

async fn publish(host: &EtcdHost, group: &EtcdGroup) {
    let id = group.member.id();
    let me = Member {
        id: id.get(),
        name: group.place.name.clone(),
        client_ur_ls: host.config.standalone_urls.clone(),
        ..Default::default()
    };
    // The read lets the member serve serializable ones later, also without a leader.
    while group.member.execute(&INTERNAL, Op::Publish(me.clone())).await.is_err()
        || group.member.linearizable_view().await.is_err()
    {
        sleep(TICK).await;
    }
    let votes_in = |router: &Router, region| {
        let peer = router.read_delegate(region).and_then(|it| it.info().region.peer_on(id));
        peer.is_some_and(|peer| peer.role == PeerRole::Voter)
    };
    let votes = || {
        votes_in(group.member.router(), REGION) && votes_in(&group.place.scheduler, replica::REGION)
    };
    while !votes() && !group.stays_learner(id.get()) {
        sleep(RETRY_INTERVAL).await;
    }
    host.phase.send_modify(|phase| phase.is_ready = true);
}

impl EtcdGroup {
    /// Frees the disk space of deleted data now, instead of in the course of later writes.
    pub(crate) async fn reclaim_space(&self) -> Result<(), EngineError> {
        let size = self.member.local_view().map_or(i64::MAX, |view| view.state.size);
        // A full compaction holds up all others, and must not run out of space.
        let is_small = size <= ETCD_FULL_COMPACTION_BYTES_MAX
            && self.free_bytes() > 2 * size.unsigned_abs() + FREE_BYTES_AMPLE;
        let engine = self.engine.clone();
        blocking(move || {
            while engine.reclaim_space()? > 0 {}
            if is_small { engine.compact() } else { Ok(()) }
        })
        .await
    }

    /// Returns the free space of the member's disk.
    pub(crate) fn free_bytes(&self) -> u64 {
        let disk = rustix::fs::statvfs(&self.place.path);
        disk.map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize))
    }

    /// Returns true for a member that was added as a learner, until it is promoted.
    pub(crate) fn stays_learner(&self, id: u64) -> bool {
        let members = self.member.local_view().and_then(|view| view.members());
        members.is_ok_and(|all| all.iter().any(|it| it.id == id && it.is_learner))
    }
}

/// Makes one change towards the scheduler's list of members, as the leader.
async fn update_peers(group: &EtcdGroup) -> Option<()> {
    let router = group.member.router();
    group.member.peer().filter(|peer| peer.is_leader())?;
    let members = load_members(&*group.place.scheduler.engine().snapshot()).ok()?;
    let status = router.inspect(REGION).await?;
    let region = &status.record.as_ref().filter(|it| !it.membership.is_joint())?.region;
    // The list applied here may be older than that of the last leader, and a removal is final.
    if !region.peers.iter().all(|peer| members.knows(peer.store)) {
        return None;
    }
    let mut progress = MemberProgress::from_status(&status);
    progress.caught_up.retain(|id| progress.voters.contains(id) || !group.stays_learner(id.get()));
    let change = members.next_change(region, &progress)?;
    tracing::info!(?change, "changing the peers of etcd's group");
    router.admin(REGION, region.epoch, change).await.ok()
}

async fn track_leader(host: &EtcdHost, group: &EtcdGroup) {
    let mut without = Duration::ZERO;
    loop {
        sleep(TICK).await;
        without = if group.member.leader().is_some() { Duration::ZERO } else { without + TICK };
        let is_leaderless = without >= ETCD_LEADERLESS_MAX;
        host.phase.send_if_modified(|it| {
            std::mem::replace(&mut it.is_leaderless, is_leaderless) != is_leaderless
        });
    }
}

/// Compacts by the configured retention. All members keep count, so that the next leader can go on.
async fn compact(host: &EtcdHost, group: &EtcdGroup) {
    let kept = i64::try_from(host.config.retention_revisions).unwrap_or(i64::MAX);
    let (interval, delay) = match host.config.retention_ms {
        0 if kept == 0 => return,
        0 => (REVISION_COMPACTION_INTERVAL, 0),
        ms => (
            TICK.max(Duration::from_millis(ms) / COMPACTIONS_PER_RETENTION),
            COMPACTIONS_PER_RETENTION as usize,
        ),
    };
    let member = &group.member;
    let mut revisions = VecDeque::new();
    loop {
        sleep(interval).await;
        revisions.extend(member.local_view().map(|view| view.state.revision));
        if revisions.len() > delay
            && let Some(old) = revisions.pop_front()
            && old > kept
            && member.leader() == Some(member.id())
        {
            // Refused if nothing was written since the last one.
            let _ = member.execute(&INTERNAL, Op::Compact(old - kept)).await;
        }
    }
}

/// Reports the free space, and reclaims some whenever the data has shrunk by a third: the engine
/// compacts only as it is written to.
async fn reclaim_space(group: &EtcdGroup) {
    let mut peak = 0;
    loop {
        sleep(10 * TICK).await;
        group.member.set_free_bytes(group.free_bytes());
        let Ok(state) = group.member.local_view().map(|view| view.state) else { continue };
        peak = state.size.max(peak);
        if peak - state.size >= ETCD_RECLAIM_BYTES_MIN.max(peak / 3)
            && state.swept == state.compacted
        {
            peak = state.size;
            if let Err(error) = group.reclaim_space().await {
                tracing::warn!(%error, "failed to reclaim the disk space of compacted history");
            }
        }
    }
}
