//! Choice of leaders: whether a store or a member can lead, and whether it is the better one.

use crate::cluster::FreeSpace;

/// Node as a possible leader of one group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// True if it reports to the scheduler and answers the group's leader, and its replica neither
    /// lags nor is damaged.
    pub is_in_sync: bool,
    /// True if it should not lead: its disk hangs or is slow, it is drained or stops, or its weight
    /// or a rule excludes it.
    pub is_excluded: bool,
    /// True if it takes only leaders that have to move: it keeps failing, is being removed,
    /// or is about to be short of space.
    pub is_last_resort: bool,
    /// State of its disk.
    pub space: FreeSpace,
    /// Place among the wishes of the administrator. Lower is better.
    pub preference: usize,
}

/// Reason for a leader to move to a candidate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaderMove {
    /// The leader's node serves its clients badly, or is about to.
    Eviction,
    /// The administrator prefers the candidate.
    Preference,
    /// Both are equally good, so their loads may decide.
    Balance,
}

impl Candidate {
    /// Returns true if it can take over without a pause of the writes.
    pub fn can_lead(&self) -> bool {
        self.is_in_sync && !self.is_excluded
    }

    /// Returns its place among the candidates. Lower is better.
    pub fn rank(&self) -> impl Ord + use<> {
        (!self.can_lead(), self.space, self.is_last_resort, self.preference)
    }

    /// Returns why it may take over from this leader; `None` if it must not.
    pub fn may_replace(&self, leader: &Self) -> Option<LeaderMove> {
        if !self.can_lead() {
            return None;
        }
        // Among nodes that are all short of space, leaders are balanced as usual.
        if leader.is_excluded || self.space < leader.space {
            // A slow or drained leader still takes writes.
            let stops_writes = self.space == FreeSpace::Full && leader.space != FreeSpace::Full;
            return (!stops_writes).then_some(LeaderMove::Eviction);
        }
        if self.space > leader.space || self.is_last_resort || self.preference > leader.preference {
            return None;
        }
        Some(if self.preference < leader.preference {
            LeaderMove::Preference
        } else {
            LeaderMove::Balance
        })
    }
}
