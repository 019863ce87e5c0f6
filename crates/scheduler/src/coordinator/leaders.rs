//! Leader transfers, which never wait for data to move.

use kiva_base::RegionId;

use super::{Coordinator, SchedulingContext};
use crate::check;
use crate::config::Task;
use crate::operator::{Action, Instruction, OperatorPlan, OperatorStep};
use crate::regions::RegionHeartbeat;

impl Coordinator {
    /// Returns the transfer that the task `leaders` wants for a region.
    pub(super) fn leader_plan(
        &self,
        report: &RegionHeartbeat,
        context: &SchedulingContext<'_>,
    ) -> Option<OperatorPlan> {
        let cluster = &context.cluster;
        if !cluster.config.is_enabled(Task::Leaders) {
            None
        } else if self.load_moves.contains(report.region.id) {
            // Balancing the number of leaders would undo a move for load.
            check::eviction(report, cluster, None).map(OperatorPlan::TransferLeader)
        } else {
            check::leaders(report, cluster)
        }
    }

    /// Returns the eviction of a leader whose region changes its peers, which may take hours. The
    /// operator goes on with the next leader.
    pub(super) fn eviction_beside_operator(
        &self,
        region: RegionId,
        context: &SchedulingContext<'_>,
    ) -> Option<Instruction> {
        let leaving = match self.running.get(&region)?.operator.current_step()? {
            OperatorStep::AddLearner(_) | OperatorStep::Promote(_) => None,
            OperatorStep::Swap { demoted: peer, .. } | OperatorStep::Remove(peer) => Some(peer.id),
            _ => return None,
        };
        let report = context.regions.by_id(region)?;
        let to = check::eviction(report, &context.cluster, leaving)?;
        let action = Action::TransferLeader(to);
        let instruction =
            Instruction { region, epoch: report.region.epoch, leader: report.leader?, action };
        context.cluster.config.is_enabled(Task::Leaders).then_some(instruction)
    }
}
