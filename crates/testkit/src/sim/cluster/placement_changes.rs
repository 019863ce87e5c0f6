//! Random placement changes while faults happen: leader transfers, membership changes, splits and
//! merges.

use bytes::Bytes;
use kiva_base::RegionId;
use kiva_engine::{Cf, Order};

use super::SimCluster;
use super::machine::Machine;
use crate::sim::{Probability, SimRng};

impl SimCluster {
    /// Draws a placement change, and gives it to the scheduler.
    pub(super) fn change_placement(&mut self, seed: u64) {
        let mut rng = SimRng::from_seed(seed);
        let regions: Vec<_> = self.placement.records().map(|it| it.region.id).collect();
        let Some(&region) = rng.choose(&regions) else { return };
        if self.config.splits && rng.happens(Probability::percent(40)) {
            let keys = self.stored_keys(region);
            let key = rng.choose(&keys).map(kiva_kv::split::boundary);
            key.into_iter().for_each(|key| self.placement.split(region, key));
        } else if rng.happens(self.config.merge_probability) {
            self.placement.merge(region, rng.next_u64());
        } else {
            self.placement.change_placement(
                region,
                rng.next_u64(),
                self.config.changes_members,
                &self.scheduler,
            );
        }
    }

    /// Returns the keys of a region that a store has.
    fn stored_keys(&self, region: RegionId) -> Vec<Bytes> {
        let Some(record) = self.placement.record(region) else { return Vec::new() };
        let holders = self.machines.iter().filter(|it| record.region.peer_on(it.dir.id).is_some());
        let of = |machine: &Machine| {
            let view = machine.dir.engine.snapshot();
            // A short value is stored in its write record.
            let of_family = |cf| {
                let mut pairs = view.iter(cf, &record.region.range, Order::Forward);
                std::iter::from_fn(move || pairs.next().ok().flatten().map(|(key, _)| key))
            };
            [Cf::Default, Cf::Write].into_iter().flat_map(of_family).collect::<Vec<_>>()
        };
        holders.map(of).max_by_key(Vec::len).unwrap_or_default()
    }
}
