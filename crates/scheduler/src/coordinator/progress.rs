//! Progress of a key range towards its placement rules.

use kiva_base::KeyRange;

use super::{Coordinator, SchedulingContext};
use crate::regions::RegionHeartbeat;

/// State of placement, from the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PlacementProgress {
    /// Peers and leaders are where the rules want them.
    Replicated,
    /// Peers or leaders are being moved.
    InProgress,
    /// No move is possible now, for example because no store has the labels.
    Pending,
}

impl Coordinator {
    /// Returns the worst state of the regions in a range.
    pub fn progress(&self, range: &KeyRange, context: &SchedulingContext<'_>) -> PlacementProgress {
        let states = context.regions.covering(range).map(|it| self.progress_of(it, context));
        states.max().unwrap_or(PlacementProgress::InProgress)
    }

    fn progress_of(
        &self,
        report: &RegionHeartbeat,
        context: &SchedulingContext<'_>,
    ) -> PlacementProgress {
        if !report.is_reported() || report.is_joint {
            PlacementProgress::InProgress
        } else if context.cluster.satisfies_rules(report) {
            PlacementProgress::Replicated
        } else if self.has_operator(report.region.id)
            || self.find_plan(report, false, context).is_some()
        {
            PlacementProgress::InProgress
        } else {
            PlacementProgress::Pending
        }
    }
}
