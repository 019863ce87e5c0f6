//! Invariant of placement: no step lets fewer failures stop a region or destroy its data.
//!
//! It shares nothing with the scheduler's own check. It knows the real locations and failures of
//! the stores, and tries every combination of further failures.

use std::collections::BTreeSet;

use kiva_base::{PeerRole, Region, StoreId};

use super::Topology;

/// Fewest zones, or hosts, whose failure costs a region something.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FatalFailures {
    /// Failures that cost the majority.
    pub majority: u32,
    /// Failures that cost the last voter.
    pub data: u32,
}

/// Checks a step from `before` to `after`. A joint configuration needs a majority in both, so the
/// same failures are fatal to it.
pub(super) fn check_step(
    topology: &Topology,
    is_running: impl Fn(StoreId) -> bool,
    before: &Region,
    after: &Region,
) -> Result<(), String> {
    let old = fatal_failures(topology, &is_running, before);
    let new = fatal_failures(topology, &is_running, after);
    let has_ssd = |region| voters(region).any(|it| is_running(it) && topology.has_ssd(it));
    let loss = if new < old {
        format!("fatal failures by {:?} fall from {old:?} to {new:?}", topology.levels)
    } else if topology.has_rules && has_ssd(before) && !has_ssd(after) {
        "no voter is left on an SSD".to_owned()
    } else {
        return Ok(());
    };
    let stores = |region| Vec::from_iter(voters(region).map(StoreId::get));
    let id = after.id;
    let from = stores(before);
    let to = stores(after);
    Err(format!("region {id} moves its voters from stores {from:?} to {to:?}: {loss}"))
}

/// Returns the fatal failures of a region for each level, the outermost first.
pub(super) fn fatal_failures(
    topology: &Topology,
    is_running: impl Fn(StoreId) -> bool,
    region: &Region,
) -> Vec<FatalFailures> {
    let all = voters(region).count();
    let at_depth = |depth: usize| {
        let running = voters(region).filter(|store| is_running(*store));
        let places = Vec::from_iter(running.map(|it| topology.location(it)[..depth].to_vec()));
        let domains = Vec::from_iter(BTreeSet::from_iter(&places));
        let mut fewest = FatalFailures { majority: u32::MAX, data: u32::MAX };
        // Each bit stands for the failure of one domain.
        for failed in 0..1_u32 << domains.len() {
            let has_failed = |place| {
                (0..domains.len()).any(|bit| failed >> bit & 1 == 1 && domains[bit] == place)
            };
            let left = places.iter().filter(|place| !has_failed(*place)).count();
            if 2 * left <= all {
                fewest.majority = fewest.majority.min(failed.count_ones());
            }
            if left == 0 {
                fewest.data = fewest.data.min(failed.count_ones());
            }
        }
        fewest
    };
    (1..=topology.levels.len()).map(at_depth).collect()
}

pub(super) fn voters(region: &Region) -> impl Iterator<Item = StoreId> {
    region.peers.iter().filter(|peer| peer.role == PeerRole::Voter).map(|peer| peer.store)
}
