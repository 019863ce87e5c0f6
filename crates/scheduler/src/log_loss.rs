//! Detection of stores that lost part of their Raft log.
//!
//! The votes and acknowledgements of a store are in its log. If its disk is replaced by an older
//! copy, or emptied except for the id, the store no longer knows them: it could vote twice in one
//! term or drop a committed entry. The store cannot detect the loss itself, so it reports to the
//! scheduler how far its log is synced, and on start how far the log reaches:
//!
//! ```text
//!   log ends at  0 ──▶ 700 ──▶ 900   crash   found: 900   nothing is lost
//!                                    crash   found: 400   peers below id 31 lost entries
//! ```
//!
//! All ids come from one sequence ([`id`](crate::id)). An id allocated at the start that found a
//! shorter log therefore separates the peers that were on the store from all peers placed there
//! later.
//!
//! **The mistake can be undone.** The shorter log saves that id as its own, which tells it from the
//! log that it has displaced, however far it grows. When the displaced log is back, its peers are
//! intact again, and the peers placed on the store in between are the lost ones.
//!
//! Entries lost after the last report go unnoticed. Reports arrive every ten seconds, and later
//! votes and acknowledgements have usually superseded those of the last seconds.

use kiva_base::Timestamp;
use kiva_raftstore::lost_peers::LostPeers;

/// Known state of a store's log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoreLog {
    /// Position up to which the log is synced. It only grows unless entries are lost.
    pub position: u64,
    /// Peers whose votes and entries the log lacks.
    pub lost_peers: LostPeers,
    /// Id that the log has saved; zero for the first log of a store.
    pub id: u64,
    /// Longest log that the store had before it was started from another copy.
    pub displaced: Option<Box<Self>>,
    /// Latest timestamp up to which all replicas had all writes; zero if unknown. It dates the
    /// survivors of a recovery, which forget their safe timestamps in a restart.
    pub complete_ts: Timestamp,
}

/// Log position that a store reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogReport {
    /// Position up to which its log is synced.
    pub position: u64,
    /// True for the first report after a start.
    pub is_start: bool,
    /// Id in the log of a starting store; `None` if its binary cannot save one.
    pub log_id: Option<u64>,
}

impl StoreLog {
    /// Returns true if the store has started with another log than that of its last report.
    pub fn is_displaced_by(&self, report: LogReport) -> bool {
        // Without a displaced log the id is not reliable: older schedulers drop both.
        let has_other_id =
            self.displaced.is_some() && report.log_id.is_some_and(|id| id != self.id);
        report.is_start && (report.position < self.position || has_other_id)
    }

    /// Returns the state after a report of the same log.
    pub fn advanced_by(&self, report: LogReport) -> Self {
        let id = report.log_id.filter(|_| report.is_start).unwrap_or(self.id);
        // Reports may arrive out of order.
        Self { position: self.position.max(report.position), id, ..self.clone() }
    }

    /// Returns the state after the start with another log. `new_id` is a newly allocated id.
    pub fn displaced_by(&self, report: LogReport, new_id: u64) -> Self {
        let LogReport { position, log_id, .. } = report;
        let lost_peers = LostPeers::below(new_id);
        if log_id.is_none() {
            // This log could not be told from the displaced one later.
            return Self { position, lost_peers, ..Self::default() };
        }
        let mut current = Box::new(Self { displaced: None, ..self.clone() });
        current.lost_peers.intact.push(self.lost_peers.below..new_id);
        match self.displaced.clone() {
            Some(back) if log_id == Some(back.id) && position >= back.position => {
                let lost_peers = LostPeers { below: new_id, ..back.lost_peers };
                Self { position, lost_peers, displaced: Some(current), ..*back }
            }
            earlier => {
                let longest = earlier.filter(|it| it.position > self.position).unwrap_or(current);
                Self {
                    position,
                    lost_peers,
                    id: new_id,
                    displaced: Some(longest),
                    ..Self::default()
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::PeerId;

    use super::*;

    fn grown(log: &StoreLog, position: u64) -> StoreLog {
        log.advanced_by(LogReport { position, is_start: false, log_id: None })
    }

    fn started(log: &StoreLog, position: u64, log_id: Option<u64>, new_id: u64) -> StoreLog {
        let report = LogReport { position, is_start: true, log_id };
        if log.is_displaced_by(report) {
            log.displaced_by(report, new_id)
        } else {
            log.advanced_by(report)
        }
    }

    /// Returns the lost ones among the peers 5, 15, 25 and so on.
    fn lost(log: &StoreLog) -> Vec<u64> {
        let is_lost = |id: &u64| log.lost_peers.contains(PeerId::new(*id).unwrap());
        (5..100).step_by(10).filter(is_lost).collect()
    }

    #[test]
    fn a_log_that_grows_has_lost_nothing() {
        let log = grown(&grown(&StoreLog::default(), 9), 8);
        assert_eq!(started(&log, 9, Some(0), 99), StoreLog { position: 9, ..StoreLog::default() });
    }

    #[test]
    fn a_shorter_log_has_lost_the_earlier_peers_however_far_it_grows() {
        for (first_id, saved_id) in [(Some(0), Some(20)), (None, None)] {
            let copy = started(&grown(&StoreLog::default(), 900), 400, first_id, 20);
            assert_eq!((copy.position, lost(&copy)), (400, vec![5, 15]));
            // It has passed the displaced log, with or without a report.
            assert_eq!(lost(&started(&copy, 950, saved_id, 30)), [5, 15]);
            assert_eq!(lost(&started(&grown(&copy, 950), 950, saved_id, 30)), [5, 15]);
            // An empty directory under a known id is another loss.
            assert_eq!(lost(&started(&copy, 0, first_id, 30)), [5, 15, 25]);
        }
    }

    #[test]
    fn the_displaced_log_lacks_only_the_peers_of_its_absence() {
        let copy = started(&grown(&StoreLog::default(), 900), 400, Some(0), 20);
        let back = started(&grown(&copy, 2_000), 900, Some(0), 30);
        assert_eq!((back.position, back.id, lost(&back)), (900, 0, vec![25]));
        assert_eq!(started(&back, 900, Some(0), 40), back, "a repeated report changes nothing");
        // The same mistake again.
        let copy = started(&back, 2_000, Some(20), 50);
        assert_eq!(lost(&copy), [5, 15, 35, 45]);
        let back = started(&copy, 900, Some(0), 60);
        assert_eq!(lost(&back), [25, 55]);
    }

    #[test]
    fn a_second_copy_is_not_taken_for_the_displaced_log() {
        let first = started(&grown(&StoreLog::default(), 900), 400, Some(0), 20);
        let second = started(&first, 899, Some(0), 30);
        assert_eq!(lost(&second), [5, 15, 25]);
        assert_eq!(lost(&started(&second, 900, Some(0), 40)), [25, 35]);
    }
}
