//! Random placement changes while faults happen: leader transfers, membership changes, splits and
//! merges.

use bytes::Bytes;
use kiva_base::{PeerId, RegionId};
use kiva_engine::{Cf, Order};

use super::machine::Machine;
use super::{SCHEDULER, SimCluster};
use crate::sim::{Probability, SimRng};

impl SimCluster {
    /// Fetches an id for a new peer, and then draws a placement change.
    pub(super) fn start_placement_change(&self, seed: u64) {
        let ports = self.client_ports(SCHEDULER, seed);
        ports.spawner.clone().start("placement change", async move {
            if let Ok(id) = ports.call_scheduler(async |it| it.scheduler.ids(1).await).await {
                let id = PeerId::new(id).expect("ids start at one");
                ports.handle.post(move |cluster, _| cluster.change_placement(seed, id));
            }
        });
    }

    fn change_placement(&mut self, seed: u64, new_peer: PeerId) {
        // A disk that was lost meanwhile would count the new peer among its own.
        if self.have_faults_ended || self.machines.iter().any(|it| it.lost_below > new_peer.get()) {
            return;
        }
        let mut rng = SimRng::from_seed(seed);
        let regions: Vec<_> = self.placement.records().map(|it| it.region.id).collect();
        let Some(&region) = rng.choose(&regions) else { return };
        if self.config.splits && rng.happens(Probability::percent(40)) {
            let keys = self.stored_keys(region);
            let key = rng.choose(&keys).map(kiva_kv::split::boundary);
            if let Some(key) = key {
                self.placement.split(region, key);
            }
        } else if rng.happens(self.config.merge_probability) {
            self.placement.merge(region, rng.next_u64());
        } else {
            self.placement.change_placement(
                region,
                rng.next_u64(),
                self.config.changes_members.then_some(new_peer),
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
