//! Settings that name zones: their validation, and the member that should lead.

use std::collections::BTreeSet;

use kiva_base::{StoreId, ZONE_LABEL};

use super::Scheduler;
use crate::config::{InvalidSetting, ScheduleConfig};
use crate::limits::PREFERRED_LEADER_DELAY;
use crate::members::MemberProgress;
use crate::upgrade::ClusterNode;

impl Scheduler {
    /// Returns a member that can take over, and whose zone is preferred to that of this leader.
    pub fn preferred_leader(&self, progress: &MemberProgress) -> Option<StoreId> {
        let config = self.config();
        let age = self.shared.clock.now().since(self.shared.started);
        if config.leader_zones.is_empty() || age < PREFERRED_LEADER_DELAY {
            return None;
        }
        let nodes = self.node_conditions();
        let rank = |member: StoreId| {
            let report = &nodes.get(&ClusterNode::Member(member))?.report;
            let is_fit = report.hung_disk.is_none() && self.member(member.get()).is_ok();
            is_fit.then(|| config.zone_rank(report.zone.as_deref()))
        };
        let ready = progress.voters.intersection(&progress.caught_up);
        let (best, member) = ready.filter_map(|member| Some((rank(*member)?, *member))).min()?;
        (best < rank(progress.leader)?).then_some(member)
    }

    /// Refuses a change after which a setting would have no effect, as after a typing error.
    pub(super) fn check_zones(
        &self,
        known: &ScheduleConfig,
        config: &ScheduleConfig,
    ) -> Result<(), InvalidSetting> {
        let labels = &config.location_labels;
        if let Some(level) = config.isolation_level.as_ref().filter(|it| !labels.contains(it)) {
            let reason = format!("one of the `location-labels`, which are `{}`", labels.join(","));
            return Err(InvalidSetting::Value {
                name: "isolation-level",
                value: level.clone(),
                reason,
            });
        }
        let added = config.leader_zones.iter().filter(|zone| !known.leader_zones.contains(zone));
        for zone in added {
            let zones = self.zones();
            if !zones.contains(zone) {
                let zones = Vec::from_iter(zones).join(",");
                let reason = format!("zones of stores or members, which are `{zones}`");
                let value = config.leader_zones.join(",");
                return Err(InvalidSetting::Value { name: "leader-zones", value, reason });
            }
        }
        Ok(())
    }

    fn zones(&self) -> BTreeSet<String> {
        let labels = self.stores().into_iter().flat_map(|view| view.labels());
        let of_stores = labels.filter(|(name, _)| name == ZONE_LABEL).map(|(_, zone)| zone);
        let of_members = self.node_conditions().into_values().filter_map(|it| it.report.zone);
        of_stores.chain(of_members).collect()
    }
}
