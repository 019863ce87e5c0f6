//! Waits of reads and prewrites. A lock refuses them, and their clients ask again and again.

use std::collections::BTreeMap;

use kiva_base::deadlock::ReservationWait;
use kiva_base::error::WaitFor;
use kiva_base::{Moment, Timestamp};

use crate::knobs::POLLS_MAX;
use crate::limits::POLL_INTERVAL_MAX;

/// Recent refusals, by the refused transaction and the holder of the lock.
#[derive(Default)]
pub(super) struct LockPolls(BTreeMap<(Timestamp, Timestamp), LockPoll>);

struct LockPoll {
    refused_at: Moment,
    /// Most locks are gone at the next request.
    is_repeated: bool,
}

impl LockPolls {
    pub(super) fn on_refused(&mut self, txn: Timestamp, holder: Timestamp, now: Moment) {
        let is_repeated = self.0.contains_key(&(txn, holder));
        self.0.insert((txn, holder), LockPoll { refused_at: now, is_repeated });
        // The transactions of a deadlock are soon the oldest.
        if POLLS_MAX.is_exceeded(self.0.len()) {
            self.0.pop_last();
        }
    }

    /// Returns the waits that seem to go on, and forgets the others.
    pub(super) fn edges(&mut self, now: Moment) -> Vec<WaitFor> {
        self.0.retain(|_, poll| now.since(poll.refused_at) < POLL_INTERVAL_MAX);
        let repeated = self.0.iter().filter(|(_, poll)| poll.is_repeated);
        repeated.map(|((txn, holder), _)| ReservationWait::Turn.edge(*txn, *holder)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_repeated_polls_count_until_they_stop() {
        let mut polls = LockPolls::default();
        let now = Moment::default();
        for expected in [0, POLLS_MAX.get()] {
            for txn in (1..2 * POLLS_MAX.get() as u64).rev() {
                polls.on_refused(Timestamp(txn), Timestamp::ZERO, now);
            }
            assert_eq!(polls.edges(now).len(), expected);
        }
        assert_eq!(polls.edges(now)[0].txn, Timestamp(1));
        assert_eq!(polls.edges(now + POLL_INTERVAL_MAX), []);
    }
}
