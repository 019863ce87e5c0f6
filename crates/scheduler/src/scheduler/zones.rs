//! Validation of the settings that name zones.

use std::collections::BTreeSet;

use kiva_base::ZONE_LABEL;

use super::Scheduler;
use crate::config::{InvalidSetting, ScheduleConfig};

impl Scheduler {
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
