//! Reports of a leader about its region and its followers.
//!
//! Once per election timeout it checks the followers. One that has been silent since the last check
//! is *down*. One that still lacks an entry that was committed then is *pending*, like one that
//! needs a snapshot or a repair: writes would pause if they needed it.

use kiva_base::Peer;
use kiva_raft::{Index, ProgressStatus, Status, Term};

use super::PeerFsm;
use crate::flaw::StoreFlaw;
use crate::message::Outbox;
use crate::meta::{node_id, peer_id};
use crate::options::Options;
use crate::placement::{FollowerLag, RegionReport};

/// Findings of a leader about its followers.
#[derive(Default)]
pub(super) struct FollowerChecks {
    /// Term and commit index at the last check.
    term: Term,
    commit: Index,
    reported: FollowerReport,
}

/// Followers that a leader reports as unhealthy.
#[derive(Clone, PartialEq, Eq, Default)]
struct FollowerReport {
    down: Vec<Peer>,
    pending: Vec<Peer>,
}

impl FollowerChecks {
    /// Returns true for a pending follower that has not caught up since the last check.
    pub(super) fn lags(&self, follower: &ProgressStatus) -> bool {
        follower.matched < self.commit
            && self.reported.pending.iter().any(|it| node_id(it.id) == follower.id)
    }
}

impl PeerFsm {
    /// Reports the region when a report is due, or when the state of a follower has changed.
    pub(super) fn maybe_report(&mut self, options: &Options, out: &mut Outbox) {
        let is_due = self.clock.ticks_until_report == 0;
        let is_follower_check_due = self.clock.is_follower_check_due(options.election_ticks);
        if !is_due && !is_follower_check_due && self.followers.reported.pending.is_empty()
            || !self.are_removals_durable()
        {
            return;
        }
        if is_follower_check_due {
            self.clock.followers_checked_at = self.clock.ticks;
        }
        let Some(record) = self.record.clone() else { return };
        let status = self.node.status();
        let followers = self.follower_report(&status, is_follower_check_due);
        self.publish_lags(&status, &followers);
        if !is_due && followers == self.followers.reported {
            return;
        }
        self.clock.ticks_until_report = options.report_ticks;
        let hibernated_ticks = u32::try_from(self.clock.hibernated_ticks).unwrap_or(u32::MAX);
        let for_seconds = |peer: &Peer| {
            let known = status.progress.iter().find(|progress| progress.id == node_id(peer.id));
            let ticks =
                known.map_or(0, |progress| progress.silence.saturating_add(hibernated_ticks));
            (options.tick * ticks).as_secs()
        };
        let down = followers.down.iter().map(|peer| (*peer, for_seconds(peer))).collect();
        // With its current role: the peer may have been created as a learner.
        let leader = record.region.peers.iter().find(|peer| peer.id == self.peer.id);
        let leader = leader.copied().unwrap_or(self.peer);
        out.reports.push(RegionReport {
            record,
            leader,
            term: kiva_base::RaftTerm(self.node.term().0),
            down,
            pending: followers.pending.clone(),
            approximate_size: self.split.size.current(),
            load: self.load_tracker.load(),
        });
        self.followers.reported = followers;
    }

    /// Returns true if the leader has heard from a follower that is down until its next check.
    pub(super) fn has_returned_follower(&self) -> bool {
        let is_active = |peer: &Peer| {
            self.node.status().progress.iter().any(|it| it.id == node_id(peer.id) && it.is_active)
        };
        self.followers.reported.down.iter().any(is_active)
    }

    /// Returns the unhealthy followers. Between two checks none becomes down, or begins to lag.
    fn follower_report(&mut self, status: &Status, is_check: bool) -> FollowerReport {
        // A new leader takes nobody for caught up who lacks a committed entry.
        let is_new = self.followers.term != status.hard_state.term;
        if is_new {
            self.followers.term = status.hard_state.term;
            self.followers.commit = status.hard_state.commit;
        }
        let FollowerChecks { commit, reported, .. } = &self.followers;
        let is_pending = |progress: &&ProgressStatus| {
            let lags = if is_new || is_check {
                progress.matched < *commit
            } else {
                self.followers.lags(progress)
            };
            lags && !self.flaws.has(StoreFlaw::LagUnreported)
                || progress.matched < self.hot.state.truncated.index
                || self.is_unfit(peer_id(progress.id))
        };
        let others = status.progress.iter().filter(|progress| progress.id != status.id);
        let named = |progress: &ProgressStatus| self.peer_by_node_id(progress.id);
        let pending = others.clone().filter(is_pending).filter_map(named).collect();
        if !is_check {
            return FollowerReport { down: reported.down.clone(), pending };
        }
        let down = others.filter(|progress| !progress.is_active).filter_map(named).collect();
        self.followers.commit = status.hard_state.commit;
        FollowerReport { down, pending }
    }

    /// Publishes how far the unhealthy followers are behind, for the reports of the node.
    fn publish_lags(&self, status: &Status, report: &FollowerReport) {
        // Otherwise it is the leader that is cut off.
        let hears_most = 2 * report.down.len() < status.progress.len();
        let lag = |progress: &ProgressStatus| {
            let mut unhealthy = report.down.iter().chain(&report.pending);
            let peer = unhealthy.find(|it| node_id(it.id) == progress.id)?;
            let entries = status.hard_state.commit.0.saturating_sub(progress.matched.0);
            let is_down = hears_most && !progress.is_learner && report.down.contains(peer);
            Some((peer.store, FollowerLag { entries, is_down }))
        };
        self.read_delegate.set_follower_lags(status.progress.iter().filter_map(lag).collect());
    }
}
