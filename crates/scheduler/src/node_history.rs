//! Recent starts and failures of the nodes.
//!
//! Each failure of a leader costs its clients an election. So a node that keeps failing gets its
//! leaders back later each time. The scheduler's own leader may fail with it, so the other members
//! get the counts with each answer, and the next leader goes on from there.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::{Moment, RegionId, StoreId};

use crate::limits::{
    LEADER_BACKOFF_MAX, LEADER_BACKOFF_MIN, STOP_ANNOUNCEMENT_TTL, VERSION_REPORT_INTERVAL,
};
use crate::node_report::NodeReport;
use crate::upgrade::ClusterNode;

/// History of all nodes.
#[derive(Clone, Debug, Default)]
pub struct NodeHistory {
    outages: BTreeMap<ClusterNode, Outage>,
    /// Nodes whose last report announced an orderly stop, with the time of that report.
    stopping: BTreeMap<ClusterNode, Moment>,
    starts: BTreeMap<StoreId, Moment>,
    /// Starting stores that were looked at, each with a region that still waits for a voter on it.
    pub(crate) awaited_by: BTreeMap<StoreId, Option<RegionId>>,
}

/// Recent failures of one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeFailures {
    /// The node.
    pub node: ClusterNode,
    /// Their number.
    pub count: u32,
    /// Time since the end of the last one.
    pub steady: Duration,
}

/// Last period in which leaders have reported a node as down.
#[derive(Clone, Copy, Debug)]
struct Outage {
    end: Moment,
    /// Time that had passed since its end when an earlier leader told of it.
    inherited: Duration,
    /// Number of failures up to this one.
    count: u32,
}

impl Outage {
    fn steady(&self, now: Moment) -> Duration {
        now.since(self.end).saturating_add(self.inherited)
    }

    fn is_recent(&self, now: Moment) -> bool {
        self.steady(now) < 2 * LEADER_BACKOFF_MAX
    }
}

impl NodeHistory {
    /// Takes note of the report of a node.
    pub fn on_report(&mut self, sender: ClusterNode, report: &NodeReport, now: Moment) {
        if report.is_stopping {
            self.stopping.insert(sender, now);
        } else {
            self.stopping.remove(&sender);
        }
        for (node, _) in report.lagging_nodes(sender).filter(|(_, lag)| lag.is_down) {
            let last = self.outages.get(&node).filter(|it| it.is_recent(now));
            let goes_on = last.is_some_and(|it| it.steady(now) < 2 * VERSION_REPORT_INTERVAL);
            let is_failure = !goes_on && !self.stopping.contains_key(&node);
            let count = last.map_or(0, |it| it.count).saturating_add(is_failure.into());
            self.outages.insert(node, Outage { end: now, inherited: Duration::ZERO, count });
        }
    }

    /// Takes note of the start of a store.
    pub fn on_start(&mut self, store: StoreId, now: Moment) {
        self.starts.insert(store, now);
        self.awaited_by.remove(&store);
    }

    /// Returns the time since the start of a store, if that was in this term.
    pub fn uptime(&self, store: StoreId, now: Moment) -> Option<Duration> {
        self.starts.get(&store).map(|start| now.since(*start))
    }

    /// Returns true from the announcement of an orderly stop until the node's next report. The
    /// announcement also expires, because a node that comes back with version 1 never reports.
    pub fn is_stopping(&self, node: ClusterNode, now: Moment) -> bool {
        self.stopping.get(&node).is_some_and(|at| now.since(*at) < STOP_ANNOUNCEMENT_TTL)
    }

    /// Returns how much longer a node gets no leaders back. A single failure costs no time.
    pub fn backoff(&self, node: ClusterNode, now: Moment) -> Option<Duration> {
        let outage = self.outages.get(&node)?;
        let factor = 2_u32.saturating_pow(outage.count.checked_sub(2)?);
        (LEADER_BACKOFF_MIN * factor).min(LEADER_BACKOFF_MAX).checked_sub(outage.steady(now))
    }

    /// Returns the recent failures, for the next leader.
    pub fn failures(&self, now: Moment) -> Vec<NodeFailures> {
        let recent = self.outages.iter().filter(|(_, it)| it.is_recent(now));
        recent
            .map(|(&node, it)| NodeFailures { node, count: it.count, steady: it.steady(now) })
            .collect()
    }

    /// Takes over the failures that the last leader has told of at this moment.
    pub fn inherit(&mut self, failures: &[NodeFailures], told: Moment) {
        for &NodeFailures { node, count, steady } in failures {
            self.outages.insert(node, Outage { end: told, inherited: steady, count });
        }
    }
}

#[cfg(test)]
mod tests {
    use kiva_raftstore::placement::FollowerLag;

    use super::*;

    const FLAPPING: ClusterNode = ClusterNode::Store(StoreId::new(1).unwrap());

    /// Lets the store fail for three seconds, and returns its backoff in seconds.
    fn fail(history: &mut NodeHistory, second: u64) -> u64 {
        let lags = [(FLAPPING.id(), FollowerLag { entries: 0, is_down: true })].into();
        let report = NodeReport { lags, ..NodeReport::default() };
        for second in second..=second + 3 {
            history.on_report(ClusterNode::Store(StoreId::new(2).unwrap()), &report, at(second));
        }
        history.backoff(FLAPPING, at(second + 3)).unwrap_or_default().as_secs()
    }

    fn at(second: u64) -> Moment {
        Moment::after_start(Duration::from_secs(second))
    }

    #[test]
    fn the_backoff_doubles_under_changing_leaders_and_is_forgotten_in_the_end() {
        let mut history = NodeHistory::default();
        let waits = [0, 10, 20, 30, 40, 50, 60, 70, 1_000].map(|second| {
            let failures = std::mem::take(&mut history).failures(at(second));
            history.inherit(&failures, at(second));
            fail(&mut history, second)
        });
        assert_eq!(waits, [0, 10, 20, 40, 80, 160, 320, 320, 0]);
    }

    #[test]
    fn an_orderly_stop_is_no_failure() {
        let mut history = NodeHistory::default();
        for second in [0, 10, 20] {
            let report = NodeReport { is_stopping: true, ..NodeReport::default() };
            history.on_report(FLAPPING, &report, at(second));
            assert_eq!(fail(&mut history, second), 0);
            history.on_report(FLAPPING, &NodeReport::default(), at(second + 3));
        }
    }
}
