//! Drain of nodes before their restart: waits for permits to stop, and for the leaders to leave.
//!
//! The scheduler decides. A drain repeats its request until it is done, so the last answer also
//! tells that the cluster can still spare the nodes.

use std::time::Duration;

use kiva_api::placement::{ClusterNode, PermitAnswer, StopTarget};
use kiva_base::Clock;

use crate::limits::DRAIN_POLL_INTERVAL;

/// Request of an administrator.
pub struct Drain {
    /// Nodes to stop.
    pub target: StopTarget,
    /// Time for which the permits last.
    pub time: Duration,
    /// Longest wait for the permits, and then for the next leader to leave.
    pub timeout: Duration,
}

/// Reasons why a drain has failed. It has tried to return the permits that it got.
#[derive(Debug)]
pub enum DrainError<E> {
    /// A call to the scheduler has failed.
    Call(E),
    /// The last answer had an obstacle, or leaders that do not leave.
    GaveUp(PermitAnswer),
}

impl Drain {
    /// Returns when the nodes may stop. `ask` is a call of `change_permits` by a requester of its
    /// own, and `on_leaders` is told their falling number.
    pub async fn run<E, F: Future<Output = Result<PermitAnswer, E>>>(
        &self,
        clock: &dyn Clock,
        ask: impl Fn(StopTarget, Duration) -> F,
        mut on_leaders: impl FnMut(u64),
    ) -> Result<PermitAnswer, DrainError<E>> {
        let mut target = self.target.clone();
        let mut zone_warnings = None;
        let mut taken = Vec::<ClusterNode>::new();
        let mut fewest = u64::MAX;
        let mut give_up = clock.now() + self.timeout;
        let failure = loop {
            let mut answer = match ask(target.clone(), self.time).await {
                Ok(answer) => answer,
                Err(error) => break DrainError::Call(error),
            };
            // The drain may move the leader, and the next one has yet to learn the members' zones.
            if answer.obstacle.is_none() && matches!(target, StopTarget::Zone(_)) {
                target = StopTarget::Nodes(answer.nodes.clone());
                zone_warnings = Some(answer.warnings.clone());
            }
            answer.warnings = zone_warnings.clone().unwrap_or(answer.warnings);
            // Placement may have given the nodes a vote or a leader beside a first grant.
            let is_confirmed = fewest != u64::MAX;
            taken.extend(&answer.changed);
            match answer.obstacle {
                None if answer.leaders == 0 && is_confirmed => return Ok(answer),
                None if answer.leaders < fewest => {
                    fewest = answer.leaders;
                    on_leaders(fewest);
                    give_up = clock.now() + self.timeout;
                }
                _ if clock.now() >= give_up => break DrainError::GaveUp(answer),
                _ => {}
            }
            clock.sleep(DRAIN_POLL_INTERVAL).await;
        };
        if !taken.is_empty() {
            // Otherwise they expire.
            let _ = ask(StopTarget::Nodes(taken), Duration::ZERO).await;
        }
        Err(failure)
    }
}
