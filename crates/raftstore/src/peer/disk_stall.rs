//! Resignation of a leader whose disk has stalled.
//!
//! A leader applies only entries that are durable on its own disk. If that disk hangs, it answers
//! no write, but its heartbeats go on, so no follower campaigns. Its followers still commit the
//! entries, and that is how it notices: a quorum of *others* has long had an entry that the local
//! disk has not. It then transfers leadership, which needs no write of its own. It cannot be
//! elected again while the disk hangs, because a candidate's vote has to be durable.
//!
//! The comparison holds only where another leader would do better. It never does for a single
//! voter, for a group whose quorum needs this disk, or for disks that are all about equally slow.

use std::time::Duration;

use kiva_base::Moment;
use kiva_raft::Index;

use super::PeerFsm;
use crate::limits::DISK_STALL_FACTOR;

/// Timer of one entry at a time, from its append until it is durable on the leader.
#[derive(Default)]
pub(super) struct DiskStallDetector {
    /// Last entry of the log, and the tick at which it was first seen.
    newest: (Index, Moment),
    /// The entry that is timed, likewise.
    timed: (Index, Moment),
    /// Time that the followers took to commit the timed entry.
    commit_time: Option<Duration>,
}

impl PeerFsm {
    /// Returns how many entries of a leader wait for its disk, and how many for a quorum.
    pub(crate) fn waiting_entries(&self) -> Option<(u64, u64)> {
        let node = &self.node;
        let last = self.node.last_index();
        node.is_leader().then(|| (last.since(node.durable()), last.since(node.commit())))
    }

    /// Starts a leader transfer if an entry has waited for the local disk for `patience`, and much
    /// longer than for the followers. Returns true if it did. Called with every tick.
    pub(crate) fn resign_if_disk_stalls(&mut self, patience: Duration) -> bool {
        let stall = &mut self.disk_stall;
        let now = self.clock.nominal;
        if !self.node.is_leader() || self.node.durable() >= self.node.last_index() {
            *stall = DiskStallDetector::default();
            return false;
        }
        if stall.newest.0 != self.node.last_index() {
            stall.newest = (self.node.last_index(), now);
        }
        if stall.timed.0 <= self.node.durable() {
            stall.timed = stall.newest;
            stall.commit_time = None;
        }
        let (index, appended) = stall.timed;
        if self.node.commit() < index {
            return false;
        }
        let waited = now.since(appended);
        let commit_time = *stall.commit_time.get_or_insert(waited);
        waited >= patience.max(commit_time * DISK_STALL_FACTOR)
            && !self.node.is_handing_over()
            && self.transfer_to_best_follower(|_| true).is_some()
    }
}
