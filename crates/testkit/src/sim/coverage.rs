//! Commands that runs have sent, thresholds that they have crossed, and features that have met.

use std::collections::BTreeSet;

use kiva_base::knob::KnobName;

/// Coverage of one run, or of several.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Coverage {
    /// gRPC methods of the commands that have reached a store.
    pub commands: BTreeSet<&'static str>,
    /// Knobs whose thresholds were crossed.
    pub thresholds: BTreeSet<KnobName>,
    /// Sets of features that have been used on one key in one run.
    meetings: BTreeSet<BTreeSet<String>>,
}

impl Coverage {
    /// Records features that have met on one key.
    pub fn add_meeting(&mut self, features: BTreeSet<String>) {
        self.meetings.insert(features);
    }

    /// Adds the coverage of another run.
    pub fn extend(&mut self, other: &Self) {
        self.commands.extend(&other.commands);
        self.thresholds.extend(&other.thresholds);
        self.meetings.extend(other.meetings.iter().cloned());
    }

    /// Returns true if two features have met on one key.
    pub fn have_met(&self, one: &str, other: &str) -> bool {
        self.meetings.iter().any(|features| features.contains(one) && features.contains(other))
    }
}
