//! Load-based split: a leader measures the load of its region once a second, and splits the region
//! after sustained overload.

use bytes::Bytes;
use kiva_base::RegionLoad;

use super::PeerFsm;
use crate::limits::{
    HOT_REGION_REPORT_TICKS, LOAD_CHECK_TICKS, LOAD_SPLIT_CHECKS, READ_RAMP_CHECKS,
};
use crate::load::{AccessCounter, find_load_split_key};
use crate::options::Options;

/// Load statistics of a region.
///
/// Hot fields come first.
#[derive(Default)]
#[repr(C)]
pub(super) struct LoadTracker {
    /// Bytes written since the last update.
    written_bytes: u64,
    /// Read and write counters at the last update.
    last_counts: (u32, u32),
    /// Load during the last second.
    load: RegionLoad,
    /// Sampled keys of each second since the region became busy.
    samples: Vec<Vec<Bytes>>,
}

impl LoadTracker {
    /// Returns the load of the last second.
    pub(super) fn load(&self) -> RegionLoad {
        self.load
    }

    pub(super) fn on_written(&mut self, bytes: u64) {
        self.written_bytes += bytes;
    }

    /// Updates the statistics, about once a second.
    fn update(&mut self, requests: &AccessCounter, options: &Options) {
        let counts = requests.counts();
        let millis = (options.tick * LOAD_CHECK_TICKS).as_millis().max(1);
        let per_second =
            |count: u64| u64::try_from(u128::from(count) * 1000 / millis).unwrap_or(u64::MAX);
        self.load = RegionLoad {
            keys_read: per_second(counts.0.wrapping_sub(self.last_counts.0).into()),
            bytes_read: ramp_up(self.load.bytes_read, per_second(requests.take_read_bytes())),
            keys_written: per_second(counts.1.wrapping_sub(self.last_counts.1).into()),
            bytes_written: per_second(std::mem::take(&mut self.written_bytes)),
        };
        self.last_counts = counts;
    }
}

/// Returns the next moving average of a rate, which a second without load ends. A scan that passes
/// through, as that of a backup, weighs little: moving the region after it would not help.
fn ramp_up(average: u64, rate: u64) -> u64 {
    if rate == 0 { 0 } else { average - average / READ_RAMP_CHECKS + rate / READ_RAMP_CHECKS }
}

impl PeerFsm {
    /// Tracks the region's load; called on every tick.
    pub(super) fn track_load(&mut self, options: &Options) {
        if !self.clock.ticks.is_multiple_of(LOAD_CHECK_TICKS.into()) {
            return;
        }
        let requests = self.read_delegate.accesses();
        self.load_tracker.update(requests, options);
        let keys = self.load_tracker.load.keys();
        let is_busy = self.node.is_leader() && keys > options.region_load_max;
        let sample = requests.take_sample(is_busy);
        if keys > options.region_load_max / 100 {
            self.clock.ticks_until_report =
                self.clock.ticks_until_report.min(HOT_REGION_REPORT_TICKS);
        }
        if !is_busy {
            self.load_tracker.samples.clear();
            return;
        }
        // The first busy second has no samples yet.
        self.load_tracker.samples.extend(Some(sample).filter(|sample| !sample.is_empty()));
        if self.load_tracker.samples.len() == LOAD_SPLIT_CHECKS {
            let samples = std::mem::take(&mut self.load_tracker.samples);
            self.split_by_load(&samples, options);
        }
    }

    /// Splits the region at its load median, if that helps and no other split or merge is in
    /// progress.
    fn split_by_load(&mut self, samples: &[Vec<Bytes>], options: &Options) {
        let record = self.record.as_ref().filter(|record| record.merge.is_none());
        let Some(record) = record.filter(|_| self.split.may_start(self.clock.ticks)) else {
            return;
        };
        let split_key = find_load_split_key(samples, options.boundary);
        let Some(split_key) = split_key.filter(|key| record.region.range.split_at(key).is_some())
        else {
            return;
        };
        let region_id = self.region.get();
        let keys_per_s = self.load_tracker.load.keys();
        tracing::info!(region_id, keys_per_s, "splitting a busy region");
        self.start_split(vec![split_key], None);
    }
}
