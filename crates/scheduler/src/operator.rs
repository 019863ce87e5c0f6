//! Operators: planned changes of regions, as lists of small steps.
//!
//! An [`OperatorPlan`] is the goal for one region, [`OperatorPlan::steps`] the way there, one
//! [`OperatorStep`] at a time. The leader of the region executes a step through its Raft log; its
//! next heartbeat shows that the step is done, and the next one follows.
//!
//! ```text
//!   replace a peer of {A, B, C} by one on D
//!
//!   add learner D      {A, B, C, d}     D receives a snapshot and the log, without a vote
//!   evict leader C     {A, B, C, d}     if C leads, A or B takes over
//!   swap D and C       {A, B, c, D}     atomic (joint consensus): there are always three voters
//!   remove C           {A, B, D}
//! ```
//!
//! Invariants:
//!
//! - If a majority of the voters was reliable before an operator, it is so after each step.
//! - No step costs [isolation](crate::isolation). Otherwise the operator is not created, or is
//!   cancelled before that step.
//! - Every operator ends: it succeeds, times out, or is cancelled because the region has changed in
//!   a way that its steps do not explain.
//!
//! Operators are not saved. After a restart the checkers continue from the current state of the
//! region.

mod plan;
mod scatter;
mod step;

use std::fmt;

pub use kiva_api::placement::OperatorStatus;
use kiva_base::{Moment, RegionId, StoreId};

use crate::cluster::ClusterView;
use crate::config::Task;
use crate::isolation::IsolationCheck;
use crate::regions::{RegionHeartbeat, RegionMap};

pub(crate) use plan::keeps_majority;
pub use plan::{InvalidOperator, ManualOperator, ManualOperatorKind, OperatorPlan};
pub(crate) use scatter::{ScatterGroups, ScatterTarget};
pub use step::{Action, ChangePeer, Instruction, OperatorStep};

/// Initiator of an operator. A later one in this list can replace an operator of an earlier one,
/// but not vice versa.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum OperatorOrigin {
    /// A task of the scheduler.
    Task(Task),
    /// An administrator or a client.
    Administrator,
}

/// Planned change of a region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operator {
    /// Region to change.
    pub region: RegionId,
    /// Short name of the plan.
    pub description: &'static str,
    /// Initiator of the operator.
    pub origin: OperatorOrigin,
    /// Configuration version of the region at the time of planning.
    conf_ver: u64,
    steps: Vec<OperatorStep>,
    /// Number of steps that are done.
    done: usize,
    created: Moment,
    /// Time at which the current step started.
    step_started: Moment,
}

impl Operator {
    /// Creates an operator for the current state of a region.
    pub fn new(
        report: &RegionHeartbeat,
        description: &'static str,
        origin: OperatorOrigin,
        steps: Vec<OperatorStep>,
        now: Moment,
    ) -> Self {
        Self {
            region: report.region.id,
            description,
            origin,
            conf_ver: report.region.epoch.conf_ver,
            steps,
            done: 0,
            created: now,
            step_started: now,
        }
    }

    /// Returns all steps.
    pub fn steps(&self) -> &[OperatorStep] {
        &self.steps
    }

    /// Returns the number of steps that are done.
    pub fn done(&self) -> usize {
        self.done
    }

    /// Returns the steps that are not done.
    pub fn remaining_steps(&self) -> &[OperatorStep] {
        &self.steps[self.done..]
    }

    /// Returns the creation time.
    pub fn created(&self) -> Moment {
        self.created
    }

    /// Returns the current step; `None` if all are done.
    pub fn current_step(&self) -> Option<&OperatorStep> {
        self.steps.get(self.done)
    }

    /// Returns the store that will receive data from a remaining step.
    pub fn receiving_store(&self) -> Option<StoreId> {
        self.remaining_steps().iter().find_map(OperatorStep::receiving_store)
    }

    /// Returns true if no remaining step would weaken the region as it is now.
    pub fn keeps_isolation(&self, report: &RegionHeartbeat, cluster: &ClusterView) -> bool {
        IsolationCheck::new(report, cluster).check(self.remaining_steps()).is_ok()
    }

    /// Updates the progress from the latest heartbeat; `None` if the region no longer exists.
    pub fn advance(&mut self, report: Option<&RegionHeartbeat>, now: Moment) -> OperatorStatus {
        let Some(report) = report else {
            // A region disappears when it is merged into another one.
            let is_merge = matches!(self.current_step(), Some(OperatorStep::Merge(_)));
            self.done += usize::from(is_merge);
            return if is_merge { OperatorStatus::Success } else { OperatorStatus::Cancelled };
        };
        while let Some(step) = self.current_step()
            && step.is_done(report)
        {
            self.done += 1;
            self.step_started = now;
        }
        // Completed steps and the current one may have raised `conf_ver`; any other change does not
        // belong to this operator.
        let explained: u64 =
            self.steps.iter().take(self.done + 1).map(OperatorStep::conf_changes).sum();
        let Some(step) = self.current_step() else {
            return OperatorStatus::Success;
        };
        let raised = report.region.epoch.conf_ver.saturating_sub(self.conf_ver);
        if raised > explained || !step.is_possible(report) {
            return OperatorStatus::Cancelled;
        }
        if now.since(self.step_started) >= step.timeout(report) {
            return OperatorStatus::Timeout;
        }
        OperatorStatus::Running
    }

    /// Returns the instruction for the leader. `None` if the leader is already executing the step,
    /// if there is no leader, or if the step would cost the majority until other peers are back.
    pub fn instruction(
        &self,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
        regions: &RegionMap,
    ) -> Option<Instruction> {
        let step = self.current_step().filter(|step| step.is_safe(report, cluster))?;
        let action = step.action(report, cluster, regions)?;
        Some(Instruction {
            region: self.region,
            epoch: report.region.epoch,
            leader: report.leader?,
            action,
        })
    }
}

/// Prints the name and the steps, with a mark on those that are done.
impl fmt::Display for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "region {}: {}", self.region, self.description)?;
        for (position, step) in self.steps.iter().enumerate() {
            let mark = if position < self.done { "done: " } else { "" };
            write!(f, "{} {mark}{step}", if position == 0 { ":" } else { "," })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
