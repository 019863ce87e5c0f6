//! Reports of the nodes, and the [cluster time](crate::cluster_time) on which they vote.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use kiva_base::Moment;
use kiva_base::clock::with_timeout;
use tracing::warn;

use super::{POISONED, Scheduler};
use crate::cluster_time::{ClockVote, ClusterTime, advanced, agree, offset_ms};
use crate::limits::{
    CLOCK_VOTE_WAIT_MAX, CLUSTER_TIME_DELAY_MAX, LEADERSHIP_POLL_INTERVAL, NODE_REPORT_AGE_MAX,
    TIMESTAMP_WINDOW_SHORT, VERSION_REPORT_INTERVAL,
};
use crate::node_report::{NodeCondition, NodeReport};
use crate::state::StateCommand;
use crate::storage::LeadershipLost;
use crate::store::StoreState;
use crate::tso::TimestampOracle;
use crate::upgrade::ClusterNode;

/// Number of members from which they can outvote one of them. Fewer are joined by the stores.
const VOTING_MEMBERS_MIN: usize = 3;

/// Number of nodes up to which the report of each store causes a vote, which looks at all of them.
/// Beyond it the votes of the maintenance suffice.
const EAGER_VOTERS_MAX: usize = 16;

/// The oracle with the time that it follows.
///
/// Invariant: no window is saved, and so no timestamp allocated, while the time is unsettled.
pub(super) struct Timekeeper {
    pub(super) oracle: TimestampOracle,
    time: ClusterTime,
    /// Moment at which the first request began to wait for the time to settle.
    waiting_since: Option<Moment>,
    /// True once a store has asked for a timestamp that its start depends on.
    has_waiting_store: bool,
}

/// Last report of each node.
pub(super) type NodeReports = BTreeMap<ClusterNode, ReceivedReport>;

/// Report of a node, with the moment of its arrival.
pub(super) struct ReceivedReport {
    report: NodeReport,
    at: Moment,
    /// True if its clock seems to be behind, but the report may just have been delayed.
    is_doubtful: bool,
}

impl ReceivedReport {
    /// Returns what the node's clock shows now, unless that is in doubt.
    fn clock_ms(&self, now: Moment) -> Option<u64> {
        let wall_ms = self.report.wall_ms.filter(|_| !self.is_doubtful)?;
        Some(advanced(wall_ms, self.at, now))
    }

    /// Returns true if a later reading has the same offset. Reports that were held up arrive
    /// together, and each with another delay.
    fn confirms(&self, reading_ms: u64, now: Moment) -> bool {
        let Some(wall_ms) = self.report.wall_ms else { return false };
        let difference =
            Duration::from_millis(advanced(wall_ms, self.at, now).abs_diff(reading_ms));
        let is_separate = now.since(self.at) >= VERSION_REPORT_INTERVAL / 2;
        difference < CLUSTER_TIME_DELAY_MAX && (is_separate || !self.is_doubtful)
    }
}

impl Timekeeper {
    pub(super) fn new(window_end_ms: u64, time: ClusterTime, now: Moment, wall_ms: u64) -> Self {
        Self {
            oracle: TimestampOracle::new(window_end_ms, now, wall_ms),
            time,
            waiting_since: None,
            has_waiting_store: false,
        }
    }
}

impl Scheduler {
    /// Handles the report of a known node. Returns the cluster time for it, once that is settled.
    pub fn on_node_report(&self, node: ClusterNode, report: NodeReport) -> Option<u64> {
        // First, because a round takes the hints of all reports for known.
        self.on_gc_hints(&report);
        let now = self.shared.clock.now();
        self.shared.state_mut().nodes.on_report(node, &report, now);
        let time_ms = self.is_time_settled().then(|| self.time_ms());
        if let Some(time_ms) = time_ms {
            self.shared.state_mut().permits.on_report(node, &report, time_ms);
        }
        // A report that has waited for the end of a partition looks like a clock that is behind.
        let is_behind = |reading_ms: &u64| {
            time_ms.is_some_and(|time_ms| *reading_ms < time_ms && !agree(*reading_ms, time_ms))
        };
        let behind_ms = report.wall_ms.filter(|it| !report.is_leader && is_behind(it));
        let mut reports = self.shared.node_reports.lock().expect(POISONED);
        let previous = reports.get(&node).filter(|it| now.since(it.at) < NODE_REPORT_AGE_MAX);
        let is_doubtful = behind_ms
            .is_some_and(|reading_ms| previous.is_none_or(|it| !it.confirms(reading_ms, now)));
        reports.insert(node, ReceivedReport { report, at: now, is_doubtful });
        let is_one_of_few = reports.len() <= EAGER_VOTERS_MAX;
        drop(reports);
        if is_one_of_few || time_ms.is_none() || matches!(node, ClusterNode::Member(_)) {
            self.vote_on_time();
        }
        self.is_time_settled().then(|| self.time_ms())
    }

    /// Returns the conditions of the nodes that have reported in the last seconds.
    pub fn node_conditions(&self) -> BTreeMap<ClusterNode, NodeCondition> {
        let now = self.shared.clock.now();
        let time_ms = self.time_ms();
        let condition = |(node, received): (&ClusterNode, &ReceivedReport)| {
            let ReceivedReport { report, at, .. } = received;
            let clock_ms = received.clock_ms(now);
            let clock_skew_ms =
                clock_ms.filter(|it| !agree(*it, time_ms)).map(|it| offset_ms(it, time_ms));
            (*node, NodeCondition { report: report.clone(), age: now.since(*at), clock_skew_ms })
        };
        self.node_reports().iter().map(condition).collect()
    }

    /// Returns a part of the recent report of each node.
    pub(super) fn of_reports<T>(&self, part: fn(&NodeReport) -> T) -> BTreeMap<ClusterNode, T> {
        self.node_reports().iter().map(|(node, it)| (*node, part(&it.report))).collect()
    }

    /// Returns the cluster time in Unix milliseconds.
    pub fn time_ms(&self) -> u64 {
        self.with_oracle(|_, _, time_ms| time_ms)
    }

    /// Returns false while a new leader doubts its clock, and waits for those of other nodes.
    pub fn is_time_settled(&self) -> bool {
        self.shared.timekeeper().time.is_settled()
    }

    /// Gives back the reserved timestamps, which a successor would have to skip. Saves, but waits
    /// only while timestamps are left: the cause of the transfer may be a disk that hangs.
    pub async fn prepare_transfer(&self) {
        let shorten = async {
            let mut writer = self.writer().await?;
            match self.with_oracle(TimestampOracle::shorten_window) {
                Some(end_ms) => {
                    self.write(&mut writer, StateCommand::SetTimestampWindow { end_ms }).await
                }
                None => Ok(()),
            }
        };
        with_timeout(&*self.shared.clock, TIMESTAMP_WINDOW_SHORT, shorten).await;
    }

    /// Calls `run` with the oracle, the present moment and the cluster time.
    pub(super) fn with_oracle<T>(
        &self,
        run: impl FnOnce(&mut TimestampOracle, Moment, u64) -> T,
    ) -> T {
        let now = self.shared.clock.now();
        let wall_ms = self.shared.clock.wall_ms();
        let keeper = &mut *self.shared.timekeeper();
        run(&mut keeper.oracle, now, keeper.time.read(now, wall_ms))
    }

    /// Waits until the time is settled, for [`CLOCK_VOTE_WAIT_MAX`] at most. That counts from the
    /// first call with a running store, because the stores may start much later.
    pub(super) async fn wait_for_time(&self) -> Result<(), LeadershipLost> {
        while !self.is_time_settled() {
            // Nodes report to the new leader only, so this one would wait for a store for ever.
            if !self.is_open() {
                return Err(LeadershipLost);
            }
            let now = self.shared.clock.now();
            let has_waiting_store = self.shared.timekeeper().has_waiting_store;
            if !has_waiting_store && self.awaits_first_store() {
                self.shared.timekeeper().waiting_since = None;
            }
            let since = *self.shared.timekeeper().waiting_since.get_or_insert(now);
            if now.since(since) >= CLOCK_VOTE_WAIT_MAX {
                warn!("no majority of the nodes confirms the time: going on without one");
                self.update_time(ClusterTime::settle);
                break;
            }
            self.shared.clock.sleep(LEADERSHIP_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Notes a store that runs, but reports its clock only after it has got a timestamp.
    pub(super) fn note_waiting_store(&self) {
        self.shared.timekeeper().has_waiting_store = true;
    }

    /// Returns true while only a store could confirm a jump of the timestamps, and none runs.
    /// Without stores no transaction needs a timestamp.
    fn awaits_first_store(&self) -> bool {
        let do_stores_vote =
            self.clock_voters().iter().any(|node| matches!(node, ClusterNode::Store(_)));
        let (vote, _) = self.clock_vote();
        let state = self.shared.state();
        do_stores_vote
            && vote.others_ms.is_empty()
            && vote.own_ms > state.window_end_ms()
            && state.stores().values().all(|view| view.last_heartbeat_ms == 0)
    }

    /// Updates the cluster time from the latest reports.
    pub(super) fn vote_on_time(&self) {
        self.update_time(ClusterTime::on_vote);
    }

    fn update_time(&self, update: fn(&mut ClusterTime, &ClockVote, Moment)) {
        let window_end_ms = self.shared.state().window_end_ms();
        let (vote, now) = self.clock_vote();
        let keeper = &mut *self.shared.timekeeper();
        let was_settled = keeper.time.is_settled();
        update(&mut keeper.time, &vote, now);
        if !was_settled {
            let time_ms = keeper.time.read(now, vote.own_ms);
            keeper.oracle = TimestampOracle::new(window_end_ms, now, time_ms);
        }
    }

    fn clock_vote(&self) -> (ClockVote, Moment) {
        let voters = self.clock_voters();
        let reports = self.node_reports();
        let now = self.shared.clock.now();
        let own_ms = self.shared.clock.wall_ms();
        let reading =
            |node: &ClusterNode| reports.get(node).filter(|it| !it.report.is_leader)?.clock_ms(now);
        let others_ms = Vec::from_iter(voters.iter().filter_map(reading));
        let silent = voters.len().saturating_sub(others_ms.len() + 1);
        (ClockVote { own_ms, others_ms, silent }, now)
    }

    /// Returns the nodes whose clocks count, including the leader.
    fn clock_voters(&self) -> Vec<ClusterNode> {
        let state = self.shared.state();
        let members = state.members().present().filter(|it| !it.client_address.is_empty());
        let mut voters = Vec::from_iter(members.map(|member| ClusterNode::Member(member.id)));
        if voters.len() < VOTING_MEMBERS_MIN {
            let stores = state.stores().values().map(|view| &view.store);
            let stores =
                stores.filter(|it| matches!(it.state, StoreState::Up | StoreState::Offline));
            voters.extend(stores.map(|store| ClusterNode::Store(store.id)));
        }
        voters
    }

    /// Returns the reports that still count.
    fn node_reports(&self) -> MutexGuard<'_, NodeReports> {
        let now = self.shared.clock.now();
        let mut reports = self.shared.node_reports.lock().expect(POISONED);
        reports.retain(|_, received| now.since(received.at) < NODE_REPORT_AGE_MAX);
        reports
    }
}
