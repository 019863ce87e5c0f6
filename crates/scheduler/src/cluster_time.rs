//! Cluster time: the wall time on which the clocks of a cluster agree.
//!
//! Time that jumps ahead destroys data: the GC safe point follows the timestamps, and expired
//! values are deleted. So no single clock is trusted, not even the leader's. Nodes report their
//! clocks, and the cluster time runs on with the monotonic clock until a majority says otherwise:
//!
//! ```text
//!   clocks of three members     12:00:00   12:00:01   15:00:00
//!   a majority says "at least"             12:00:01
//!   a majority says "at most"              12:00:01
//! ```
//!
//! If the member in the middle is silent, the bounds are three hours apart, and the cluster time
//! stays where it is between them. The leader uses its own clock whenever that is within
//! [`CLOCK_SKEW_MAX`] of the result.
//!
//! A new leader knows only the end of the saved window of timestamps. If its clock is far from
//! that, either the clock is wrong, or the cluster was idle or stopped. The time is *unsettled*
//! until a majority tells which.

use kiva_base::Moment;

use crate::limits::CLOCK_SKEW_MAX;

/// Readings of the clocks at one moment, in Unix milliseconds.
#[derive(Clone, Debug)]
pub struct ClockVote {
    /// System clock of the leader.
    pub own_ms: u64,
    /// Clocks of the other voters that have reported.
    pub others_ms: Vec<u64>,
    /// Number of other voters that have not.
    pub silent: usize,
}

/// Cluster time of one leader. Pure: it gets all clocks as arguments.
#[derive(Debug)]
pub struct ClusterTime {
    /// The time at one moment, from which it runs on.
    anchor: (u64, Moment),
    /// End of the saved window of timestamps, while the time is unsettled.
    unsettled: Option<u64>,
}

impl ClusterTime {
    /// Creates the time of a new leader; `window_end_ms` is 0 before the first timestamp.
    pub fn new(window_end_ms: u64, now: Moment, own_ms: u64) -> Self {
        let is_plausible = window_end_ms == 0 || agree(own_ms, window_end_ms);
        Self { anchor: (own_ms, now), unsettled: (!is_plausible).then_some(window_end_ms) }
    }

    /// Returns false while the time is only that of the leader's clock, and in doubt.
    pub fn is_settled(&self) -> bool {
        self.unsettled.is_none()
    }

    /// Returns the time in Unix milliseconds, given the leader's system clock.
    pub fn read(&self, now: Moment, own_ms: u64) -> u64 {
        let (anchor_ms, at) = self.anchor;
        prefer_own(advanced(anchor_ms, at, now), own_ms)
    }

    /// Moves the time into the bounds that a majority sets, and settles it if they are close.
    pub fn on_vote(&mut self, vote: &ClockVote, now: Moment) {
        let readings = vote.sorted();
        let majority = (readings.len() + vote.silent) / 2 + 1;
        let mut time_ms = self.read(now, vote.own_ms);
        if let Some(dissenters) = readings.len().checked_sub(majority) {
            let at_least = readings[dissenters];
            let at_most = readings[majority - 1];
            time_ms = prefer_own(time_ms.clamp(at_least, at_most), vote.own_ms);
            self.unsettled.take_if(|_| agree(at_least, at_most));
        }
        self.anchor = (time_ms, now);
    }

    /// Settles the time without a majority, on the reading closest to the saved timestamps: usually
    /// the earliest, and time that is behind destroys nothing.
    pub fn settle(&mut self, vote: &ClockVote, now: Moment) {
        if let Some(window_end_ms) = self.unsettled.take() {
            let closest = vote.sorted().into_iter().min_by_key(|it| it.abs_diff(window_end_ms));
            self.anchor = (prefer_own(closest.unwrap_or(vote.own_ms), vote.own_ms), now);
        }
    }
}

impl ClockVote {
    fn sorted(&self) -> Vec<u64> {
        let mut readings = [&self.others_ms[..], &[self.own_ms]].concat();
        readings.sort_unstable();
        readings
    }
}

/// Returns true if two readings differ by [`CLOCK_SKEW_MAX`] at most.
pub fn agree(one_ms: u64, other_ms: u64) -> bool {
    u128::from(one_ms.abs_diff(other_ms)) <= CLOCK_SKEW_MAX.as_millis()
}

/// Returns by how many milliseconds a clock is ahead of the cluster time.
pub fn offset_ms(clock_ms: u64, time_ms: u64) -> i64 {
    let distance = i64::try_from(clock_ms.abs_diff(time_ms)).unwrap_or(i64::MAX);
    if clock_ms < time_ms { -distance } else { distance }
}

/// Returns what a clock shows `now` that has shown `reading_ms` at an earlier moment.
pub(crate) fn advanced(reading_ms: u64, at: Moment, now: Moment) -> u64 {
    // Whole milliseconds of both moments, so that repeated calls lose no fractions.
    let elapsed_ms = now.elapsed().as_millis().saturating_sub(at.elapsed().as_millis());
    reading_ms.saturating_add(u64::try_from(elapsed_ms).unwrap_or(u64::MAX))
}

fn prefer_own(time_ms: u64, own_ms: u64) -> u64 {
    if agree(time_ms, own_ms) { own_ms } else { time_ms }
}
