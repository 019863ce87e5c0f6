//! Resync: replaces all data of a divergent replica in place, by a snapshot of the leader.
//!
//! The replica stays a member, and keeps its data until the snapshot is complete and verified. Raft
//! installs a snapshot only if the log lacks its last entry. So the leader withholds its appends,
//! commits one entry without that replica, and sends a snapshot that includes it. For Raft these
//! are lost messages and an early snapshot.

use std::collections::BTreeMap;

use kiva_base::{Feature, IgnorePoison, Peer, PeerId};
use kiva_raft::{Body, Index, Message, Proposed, Term};

use super::PeerFsm;
use super::storage::take_snapshot;
use crate::command::LogCommand;
use crate::limits::{DAMAGE_REPORT_TIMEOUTS, RESYNC_PAUSE_TIMEOUTS, STALE_REPORT_TIMEOUTS};
use crate::message::Outbox;
use crate::meta::node_id;

/// Members that need a resync.
#[derive(Default)]
pub(super) struct ResyncState {
    /// The members, each with the tick at which that was last found or reported.
    pub(super) divergent: BTreeMap<PeerId, u64>,
    /// Needed entry that the log of this replica has lost. Its applied data is right.
    pub(super) lost_entry: Option<Index>,
    /// True while it sends nothing as a candidate or a leader.
    is_muted: bool,
    running: Option<Box<Resync>>,
    /// Tick from which the next one may start.
    next_start: u64,
    stale_reports: Option<Box<StaleReports>>,
}

/// Reports of a member that has just got its snapshot. A store of release 0.4 expects to be
/// removed instead, and repeats its report until it restarts.
struct StaleReports {
    member: PeerId,
    /// Tick at which they count as ended, unless another one arrives.
    ended_at: u64,
    /// Ticks by which each of them extends that.
    gap: u64,
    /// Tick from which they count again, in case the snapshot has not helped.
    until: u64,
}

/// Resync that this leader runs.
#[derive(Clone, Copy)]
struct Resync {
    member: Peer,
    term: Term,
    /// First entry that the member does not get.
    withheld: Index,
    phase: ResyncPhase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ResyncPhase {
    Committing,
    Sending,
    /// The snapshot has arrived at this tick.
    Arrived(u64),
    Failed,
}

impl ResyncState {
    pub(super) fn is_needed(&self) -> bool {
        !self.divergent.is_empty() || self.lost_entry.is_some() || self.running.is_some()
    }

    pub(super) fn is_divergent(&self, member: PeerId) -> bool {
        self.divergent.contains_key(&member)
    }

    /// Handles a member's report that it needs a snapshot.
    pub(super) fn on_report(&mut self, member: PeerId, now: u64) {
        self.stale_reports.take_if(|it| now >= it.ended_at.min(it.until));
        match self.stale_reports.as_mut().filter(|it| it.member == member) {
            Some(stale) => stale.ended_at = now + stale.gap,
            None => _ = self.divergent.insert(member, now),
        }
    }

    /// Returns true if a message must not be sent.
    pub(super) fn withholds(&self, message: &Message) -> bool {
        let is_resynced =
            self.running.as_ref().is_some_and(|it| node_id(it.member.id) == message.to);
        match message.body {
            Body::Append { .. } => self.is_muted || is_resynced,
            Body::PreVote { .. } | Body::Vote { .. } | Body::Heartbeat { .. } => self.is_muted,
            _ => false,
        }
    }

    /// Handles the end of any snapshot to a member.
    pub(super) fn on_snapshot_sent(&mut self, to: PeerId, arrived: bool, now: u64) {
        if let Some(resync) = &mut self.running
            && (resync.member.id, resync.phase) == (to, ResyncPhase::Sending)
        {
            resync.phase = if arrived { ResyncPhase::Arrived(now) } else { ResyncPhase::Failed };
        }
    }
}

impl PeerFsm {
    /// Notes if the disk has lost a log entry that is still needed. Such a replica can apply no
    /// later entry, or cannot send the lost one to its followers.
    pub(super) fn check_lost_entry(&mut self) {
        let known = self.resync.lost_entry;
        let lost = self.log_state.lock().ignore_poison().lost_entry.take().max(known);
        let is_missing = |index: &Index| self.missing_entries().iter().any(|it| it.index == *index);
        self.resync.lost_entry = lost.filter(is_missing);
        if let (Some(index), None) = (self.resync.lost_entry, known) {
            let region_id = self.region.get();
            tracing::error!(region_id, %index, "a log entry that is still needed is damaged");
        }
    }

    pub(super) fn advance_resync(&mut self, timeout: u64, out: &mut Outbox) {
        let now = self.clock.ticks;
        let may_send = self.node.is_leader() && !self.is_unfit(self.peer.id);
        let others = Vec::from_iter(self.others());
        // Only the leader sees the end of a resync.
        self.resync.divergent.retain(|member, since| {
            let is_recent =
                self.node.is_leader() || now < *since + DAMAGE_REPORT_TIMEOUTS * timeout;
            *member == self.peer.id || is_recent && others.iter().any(|it| it.id == *member)
        });
        let running = self.resync.running.take().filter(|it| it.term == self.node.term());
        let running = match running {
            _ if !may_send => None,
            Some(resync) => self.continue_resync(*resync, timeout, out),
            None if now >= self.resync.next_start => self.start_resync(),
            None => None,
        };
        if running.is_some() {
            self.resync.next_start = now + RESYNC_PAUSE_TIMEOUTS * timeout;
        }
        self.resync.running = running.map(Box::new);
        self.set_muted(self.resync.is_muted);
    }

    /// Keeps this replica from becoming or staying the leader, or ends that. It still votes.
    pub(super) fn set_muted(&mut self, is_muted: bool) {
        self.resync.is_muted = is_muted;
        self.hot.withholds_messages = is_muted || self.resync.running.is_some();
    }

    fn start_resync(&mut self) -> Option<Resync> {
        let member =
            self.others().find(|it| self.resync.is_divergent(it.id) && self.can_spare(it.id))?;
        let no_change = LogCommand::compact_log(self.hot.state.truncated);
        let Ok(Proposed::Appended(entry)) = self.node.propose(no_change) else { return None };
        Some(Resync {
            member,
            term: entry.term,
            withheld: entry.index,
            phase: ResyncPhase::Committing,
        })
    }

    /// Returns `None` once the resync has ended, or has to wait.
    fn continue_resync(
        &mut self,
        mut resync: Resync,
        timeout: u64,
        out: &mut Outbox,
    ) -> Option<Resync> {
        match resync.phase {
            // If the member has refused the snapshot, its next report or check starts another one.
            ResyncPhase::Arrived(at) if self.clock.ticks >= at + timeout => {
                self.resync.divergent.remove(&resync.member.id);
                self.expect_stale_reports(resync.member.id, timeout);
                return None;
            }
            ResyncPhase::Failed => return None,
            _ if !self.can_spare(resync.member.id) => return None,
            ResyncPhase::Committing if self.hot.state.applied.index >= resync.withheld => {
                let snapshot =
                    take_snapshot(&*self.engine, self.region, resync.withheld, &self.log_state)
                        .ok()?;
                let message = Message {
                    from: self.node.id(),
                    to: node_id(resync.member.id),
                    term: resync.term,
                    body: Body::Snapshot(snapshot.into()),
                };
                self.send(vec![message], out);
                resync.phase = ResyncPhase::Sending;
            }
            _ => {}
        }
        Some(resync)
    }

    fn expect_stale_reports(&mut self, member: PeerId, timeout: u64) {
        if !self.allows(Feature::RangeRepair) {
            let now = self.clock.ticks;
            let gap = DAMAGE_REPORT_TIMEOUTS * timeout;
            let until = now + STALE_REPORT_TIMEOUTS * timeout;
            let stale = StaleReports { member, ended_at: now + gap, gap, until };
            self.resync.stale_reports = Some(Box::new(stale));
        }
    }

    /// Returns true if a member is up, and the group can go on without its acknowledgements.
    fn can_spare(&self, member: PeerId) -> bool {
        let status = self.node.status();
        let truncated = self.hot.state.truncated.index;
        let active = || status.progress.iter().filter(|it| it.id != status.id && it.is_active);
        let others = active().filter(|it| it.id != node_id(member));
        let followers = others.filter(|it| !it.is_learner && it.matched >= truncated).count();
        let membership = self.node.membership();
        active().any(|it| it.id == node_id(member))
            && followers >= membership.voters().len() / 2
            && !membership.is_joint()
    }
}
