//! Zones within one process, for experiments.

use std::num::NonZeroU8;

use kiva_base::ZONE_LABEL;
use kiva_server::config::{SchedulerConfig, StoreConfig};

/// Zones a, b, c and so on, which members and stores join in turn.
#[derive(Clone, Copy, Debug)]
pub struct ZoneLayout {
    /// Number of zones, up to [`ZoneLayout::ZONES_MAX`].
    pub zones: NonZeroU8,
    /// Round-trip time of Raft messages between two of them, in milliseconds.
    pub latency_ms: u16,
}

impl ZoneLayout {
    /// Number of zones that have a name.
    pub const ZONES_MAX: u8 = 26;

    /// Returns the zone of the server at this position.
    pub fn zone(self, position: usize) -> String {
        ('a'..='z').take(self.zones.get().into()).cycle().nth(position).into_iter().collect()
    }

    pub(crate) fn place_store(self, position: usize, config: &mut StoreConfig) {
        config.labels.insert(ZONE_LABEL.to_owned(), self.zone(position));
        config.zone_latency_ms = self.latency_ms;
    }

    pub(crate) fn place_member(self, position: usize, config: &mut SchedulerConfig) {
        config.zone = Some(self.zone(position));
        config.zone_latency_ms = self.latency_ms;
        config.location_labels.get_or_insert_with(|| vec![ZONE_LABEL.to_owned()]);
    }
}
