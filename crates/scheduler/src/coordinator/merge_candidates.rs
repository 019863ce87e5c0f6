//! Tracks how long regions have been small enough to be merged.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::{Moment, RegionId};

use crate::check;
use crate::regions::{RegionHeartbeat, RegionMap};

/// Small regions, with their version and the time since when they have been small.
#[derive(Debug, Default)]
pub(super) struct MergeCandidates {
    since: BTreeMap<RegionId, (u64, Moment)>,
}

impl MergeCandidates {
    /// Updates the entry of a region. Returns true if it has been small for `duration` and should
    /// be merged.
    pub(super) fn is_due(
        &mut self,
        report: &RegionHeartbeat,
        duration: Duration,
        now: Moment,
    ) -> bool {
        let region = report.region.id;
        let version = report.region.epoch.version;
        if !check::is_small(report) {
            self.since.remove(&region);
            return false;
        }
        let known = self.since.entry(region).or_insert((version, now));
        if known.0 != version {
            *known = (version, now);
        }
        now.since(known.1) >= duration
    }

    /// Removes regions that no longer exist.
    pub(super) fn remove_missing(&mut self, regions: &RegionMap) {
        self.since.retain(|region, _| regions.by_id(*region).is_some());
    }
}
