//! Locations, disks and weights of the stores of a case, and the initial stores of its regions.

use kiva_base::{KeyRange, StoreId};
use kiva_scheduler::rules::{Rule, RuleRole};
use kiva_scheduler::{Store, StoreSettings};

use crate::sim::SimRng;

/// Stores of a zone that share a host.
const STORES_PER_HOST: u64 = 2;

/// Arrangement of the stores. They are dealt to the zones in turn, and the first store of each zone
/// and every other one after it has an SSD.
#[derive(Clone, Copy, Debug)]
pub struct Topology {
    /// Number of zones.
    pub zones: u64,
    /// Location labels that the scheduler is given: none, `zone`, or `zone` and `host`.
    pub levels: &'static [&'static str],
    /// Gives the stores different weights, and the second one a disk that its regions fill.
    pub is_unequal: bool,
    /// Sizes of the disks in percent of the mean data per store, dealt to the stores in turn. Empty
    /// for equal disks with plenty of space.
    pub disks: &'static [u64],
    /// Demands a voter on an SSD, and a learner in the first zone.
    pub has_rules: bool,
    /// Settings of the scheduler, each with its value.
    pub scheduler_settings: &'static [(&'static str, &'static str)],
}

impl Topology {
    /// Three zones, which placement ignores.
    pub const FLAT: Self = Self {
        zones: 3,
        levels: &[],
        is_unequal: false,
        disks: &[],
        has_rules: false,
        scheduler_settings: &[],
    };
    /// Three zones, which keep the replicas apart.
    pub const ZONES: Self = Self { levels: &["zone"], ..Self::FLAT };

    /// Returns the zone of a store and its host there, both counted from zero.
    pub(super) fn location(&self, store: StoreId) -> [u64; 2] {
        [(store.get() - 1) % self.zones, self.position_in_zone(store) / STORES_PER_HOST]
    }

    pub(super) fn has_ssd(&self, store: StoreId) -> bool {
        self.position_in_zone(store).is_multiple_of(2)
    }

    /// Returns a store as it registers itself.
    pub(super) fn store(&self, id: StoreId) -> Store {
        let [zone, host] = self.location(id);
        let disk = if self.has_ssd(id) { "ssd" } else { "hdd" };
        let labels = vec![
            ("zone".to_owned(), zone.to_string()),
            ("host".to_owned(), host.to_string()),
            ("disk".to_owned(), disk.to_owned()),
        ];
        Store { labels, version: "8.5.0".to_owned(), ..Store::new(id, format!("store-{id}:1")) }
    }

    /// Returns the weights of a store.
    pub(super) fn settings(&self, store: StoreId) -> StoreSettings {
        if !self.is_unequal {
            return StoreSettings::default();
        }
        let weight = [100, 200, 100, 50][(store.get() % 4) as usize];
        StoreSettings { data_weight: weight, leader_weight: weight, ..StoreSettings::default() }
    }

    /// Returns the disk size of a store, given the mean amount of data per store.
    pub(super) fn capacity_bytes(&self, store: StoreId, mean_bytes: u64) -> u64 {
        match self.disks {
            [] if self.is_unequal && store.get() == 2 => mean_bytes,
            [] => 100 * mean_bytes,
            disks => mean_bytes / 100 * disks[(store.get() as usize - 1) % disks.len()],
        }
    }

    pub(super) fn rules(&self) -> Vec<Rule> {
        if !self.has_rules {
            return Vec::new();
        }
        let rule = |name: &str, role, count, constraint: &str| Rule {
            name: name.to_owned(),
            level: 0,
            range: KeyRange::ALL,
            role,
            count,
            constraints: vec![constraint.parse().expect("a valid constraint")],
        };
        vec![
            rule("fast", RuleRole::Voter, 1, "disk=ssd"),
            rule("others", RuleRole::Voter, 2, "disk"),
            rule("reports", RuleRole::Learner, 1, "zone=0"),
        ]
    }

    /// Draws `count` of the stores that are as far apart as possible.
    pub(super) fn draw(&self, stores: &[StoreId], count: u64, rng: &mut SimRng) -> Vec<StoreId> {
        let mut free = stores.to_vec();
        rng.shuffle(&mut free);
        let mut drawn: Vec<StoreId> = Vec::new();
        for _ in 0..count {
            let neighbours = |store: StoreId, depth: usize| {
                let here = self.location(store);
                drawn.iter().filter(|it| self.location(**it)[..depth] == here[..depth]).count()
            };
            let distant = free.iter().min_by_key(|it| (neighbours(**it, 1), neighbours(**it, 2)));
            let distant = *distant.expect("a case has a store for each replica");
            free.retain(|store| *store != distant);
            drawn.push(distant);
        }
        drawn
    }

    fn position_in_zone(&self, store: StoreId) -> u64 {
        (store.get() - 1) / self.zones
    }
}
