//! The leader's decision about permits to stop.

use std::collections::BTreeSet;
use std::time::Duration;

use kiva_api::placement::{ClusterNode, PermitAnswer, StopTarget};
use kiva_base::ZONE_LABEL;
use kiva_kv::BlockingPool;
use kiva_scheduler::{Error, Scheduler};
use kiva_status::{ClusterFacts, judge_stop};

use crate::pool::on_pool;
use crate::status::LeaderView;

impl LeaderView {
    /// Grants or renews permits for all nodes of a target, or for none; zero returns them. Saves.
    pub async fn change_permits(
        &self,
        target: &StopTarget,
        time: Duration,
        requester: u64,
        pool: &dyn BlockingPool,
    ) -> Result<PermitAnswer, Error> {
        let scheduler = &self.scheduler;
        let mut answer = PermitAnswer::default();
        answer.nodes = scheduler.nodes_to_stop(target)?;
        if time.is_zero() {
            answer.changed = scheduler.return_permits(&answer.nodes, requester).await?;
            if matches!(target, StopTarget::Zone(_)) {
                let doubt = on_pool(pool, scheduler, {
                    let view = self.clone();
                    move |_: &Scheduler| without_zone(&view.facts())
                });
                answer.warnings.extend(doubt.await);
            }
            return Ok(answer);
        }
        loop {
            let revision = scheduler.permits().revision();
            let view = self.clone();
            let target = target.clone();
            let judge = move |_: &Scheduler| view.judge(&target, answer);
            answer = on_pool(pool, scheduler, judge).await;
            if answer.obstacle.is_some() {
                return Ok(answer);
            }
            if let Some(new) =
                scheduler.grant_permits(&answer.nodes, time, requester, revision).await?
            {
                answer.changed = new;
                return Ok(answer);
            }
        }
    }

    /// Completes an answer that has its nodes.
    fn judge(&self, target: &StopTarget, mut answer: PermitAnswer) -> PermitAnswer {
        let facts = self.facts();
        let mut stores = BTreeSet::new();
        let mut members = BTreeSet::new();
        answer.leaders = 0;
        for node in &answer.nodes {
            match *node {
                ClusterNode::Store(id) => {
                    stores.insert(id.get());
                    answer.leaders += self.scheduler.leader_count(id) as u64;
                }
                ClusterNode::Member(id) => {
                    let position = facts.members.iter().position(|it| it.id == id.get());
                    members.extend(position.map(|it| it as u64));
                }
            }
        }
        let verdict = judge_stop(&facts, &stores, &members);
        let has_leader = answer.nodes.contains(&ClusterNode::Member(self.leader));
        answer.leaders += u64::from(has_leader && !verdict.pauses_members);
        answer.obstacle = verdict.obstacle;
        let pauses = [
            (verdict.pauses_regions, "regions with fewer than three voters pause meanwhile"),
            (verdict.pauses_members, "with fewer than three voting members, all writes pause"),
        ];
        answer.warnings = pauses.iter().filter(|it| it.0).map(|it| it.1.to_owned()).collect();
        if matches!(target, StopTarget::Zone(_)) {
            answer.warnings.extend(without_zone(&facts));
        }
        answer
    }
}

/// Returns a warning about the nodes that may be in any zone.
fn without_zone(facts: &ClusterFacts) -> Option<String> {
    let members = facts.members.iter().filter(|it| it.zone.is_none());
    let has_zone = |(name, _): &(String, String)| name == ZONE_LABEL;
    let stores = facts.stores.iter().filter(|it| it.is_live() && !it.labels.iter().any(has_zone));
    let members = members.map(|it| format!("member {}", it.name));
    let mut names = members.chain(stores.map(|it| format!("store {}", it.id)));
    let first = names.next()?;
    let others = match names.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!("the zone of {first}{others} is unknown: what runs there needs its own permit"))
}
