//! Background work of a member: its URLs, the group's peers, the lack of a leader, compaction.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::join4;
use kiva_base::PeerRole;
use kiva_etcd::REGION;
use kiva_etcd::auth::INTERNAL;
use kiva_etcd::limits::{RETRY_INTERVAL, TICK};
use kiva_etcd::pb::{Member, Op};
use kiva_scheduler::members::MemberProgress;
use kiva_scheduler::state::load_members;
use tokio::time::sleep;

use super::{EtcdGroup, EtcdHost};
use crate::limits::ETCD_LEADERLESS_MAX;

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
    join4(publish(host, group), peers, track_leader(host, group), compact(host, group)).await;
}

async fn publish(host: &EtcdHost, group: &EtcdGroup) {
    let id = group.member.id();
    let me = Member {
        id: id.get(),
        name: group.place.name.clone(),
        client_ur_ls: host.config.standalone_urls.clone(),
        ..Default::default()
    };
    while group.member.execute(&INTERNAL, Op::Publish(me.clone())).await.is_err() {
        sleep(TICK).await;
    }
    let votes = || {
        group
            .member
            .peer()
            .and_then(|it| it.region.peer_on(id))
            .is_some_and(|it| it.role == PeerRole::Voter)
    };
    while !votes() && !group.stays_learner(id.get()) {
        sleep(RETRY_INTERVAL).await;
    }
    host.phase.send_modify(|phase| phase.is_ready = true);
}

impl EtcdGroup {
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
    let (member, mut revisions) = (&group.member, VecDeque::new());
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
