//! Load by key range over time.
//!
//! Regions split and merge, so each sample has its own ranges. The picture has the ranges of now,
//! and spreads an old range evenly over those that it overlaps.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::activity::columns;
use crate::document::{HeatMap, HeatRow};
use crate::facts::{RegionFacts, boundary_text};
use crate::limits::{HEAT_RANGES_MAX, HEAT_ROWS_MAX, HISTORY_MS, KEY_SIZE_MAX, SAMPLE_MS};

/// Samples of the regions' load in the last hour.
#[derive(Clone, Debug, Default)]
pub struct HeatHistory {
    /// The oldest first.
    samples: VecDeque<HeatSample>,
}

#[derive(Clone, Debug)]
struct HeatSample {
    time_ms: u64,
    /// Start and keys per second of consecutive ranges.
    ranges: Vec<(Bytes, u64)>,
}

impl HeatHistory {
    /// Returns true if the next sample is due at this time in Unix milliseconds.
    pub fn is_due(&self, time_ms: u64) -> bool {
        self.samples.back().is_none_or(|last| last.time_ms / SAMPLE_MS != time_ms / SAMPLE_MS)
    }

    /// Adds the load of all regions, which are in key order.
    pub fn record(&mut self, time_ms: u64, regions: &[RegionFacts]) {
        // After a step of the clock, samples of the future are dropped as well.
        self.samples
            .retain(|it| (time_ms.saturating_sub(HISTORY_MS)..time_ms).contains(&it.time_ms));
        let range = |regions: &[RegionFacts]| {
            let load = regions.iter().fold(0, |sum, it| it.load.keys().saturating_add(sum));
            (Bytes::copy_from_slice(shortened(regions[0].range.start())), load)
        };
        let ranges = groups(regions, HEAT_RANGES_MAX).map(range).collect();
        self.samples.push_back(HeatSample { time_ms, ranges });
    }

    /// Returns the picture over the current regions.
    pub(crate) fn map(&self, now_ms: u64, regions: &[RegionFacts]) -> HeatMap {
        let starts = Vec::from_iter(groups(regions, HEAT_ROWS_MAX).map(|it| it[0].range.start()));
        let (Some(first), Some(last)) = (self.samples.front(), self.samples.back()) else {
            return HeatMap::default();
        };
        let slot = |sample: &HeatSample| sample.time_ms / SAMPLE_MS;
        let newest = slot(last).max((now_ms / SAMPLE_MS).saturating_sub(1));
        let (count, column_ms) = columns((newest - slot(first) + 1) * SAMPLE_MS);
        let mut sums = vec![vec![0_u64; count as usize]; starts.len()];
        let mut sampled = vec![0; count as usize];
        for sample in &self.samples {
            let age = (newest - slot(sample)) * SAMPLE_MS / column_ms;
            let Some(column) = count.checked_sub(age + 1).map(|it| it as usize) else { continue };
            sampled[column] += 1;
            for (position, (start, load)) in sample.ranges.iter().enumerate() {
                let first = starts.partition_point(|it| shortened(it) <= &start[..]).max(1) - 1;
                let end = sample.ranges.get(position + 1).map_or(starts.len(), |(end, _)| {
                    starts.partition_point(|it| shortened(it) < &end[..])
                });
                let rows = end.saturating_sub(first).max(1);
                for row in sums.iter_mut().skip(first).take(rows) {
                    row[column] = row[column].saturating_add(load.div_ceil(rows as u64));
                }
            }
        }
        let row = |(start, sums): (&Bytes, Vec<u64>)| HeatRow {
            start: boundary_text(start),
            keys_per_s: sums.iter().zip(&sampled).map(|(sum, count)| sum / count.max(&1)).collect(),
        };
        HeatMap { column_ms, rows: starts.into_iter().zip(sums).map(row).collect() }
    }
}

/// Divides regions into at most `count` runs, none empty.
fn groups(regions: &[RegionFacts], count: usize) -> impl Iterator<Item = &[RegionFacts]> {
    regions.chunks(regions.len().div_ceil(count).max(1))
}

fn shortened(key: &[u8]) -> &[u8] {
    key.get(..KEY_SIZE_MAX).unwrap_or(key)
}
