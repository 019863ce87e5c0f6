//! Statistics by which a table tells how much data is dead, without being read.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::deleted::DeletedSince;
use crate::CompactionFilterFactory;
use crate::limits::EXPIRY_STEPS;
use crate::tree::span::family_of;

/// Times that a counter keeps apart before it joins some.
const COUNTED_TIMES_MAX: usize = 32 * EXPIRY_STEPS;

/// Statistics of a table. What is unknown is [measured](crate::tree::compaction::measure) later.
#[derive(Default)]
pub(crate) struct TableStats {
    /// True if an excision has guessed its share of blob files.
    pub(crate) are_blobs_estimated: bool,
    pub(crate) expiries: Option<Expiries>,
    /// One more than [`Self::hidden_bytes`]; zero while that is unknown.
    hidden: AtomicU64,
    /// True if a read-triggered compaction has written it, so that another one would not help.
    pub(crate) is_gathered: AtomicBool,
    /// Property of its file, from the first scan on.
    pub(super) deleted_since: OnceLock<DeletedSince>,
}

impl TableStats {
    pub(crate) fn new(are_blobs_estimated: bool, expiries: Option<Expiries>) -> Self {
        Self { are_blobs_estimated, expiries, ..Self::default() }
    }

    /// Returns the bytes of its tombstones, and of the next older entries of its keys.
    pub(crate) fn hidden_bytes(&self) -> Option<u64> {
        self.hidden.load(Ordering::Relaxed).checked_sub(1)
    }

    pub(crate) fn set_hidden_bytes(&self, bytes: Option<u64>) {
        self.hidden.store(bytes.map_or(0, |bytes| bytes + 1), Ordering::Relaxed);
    }

    /// Returns the bytes that are known to have expired.
    pub(crate) fn expired_bytes(&self, now: Option<u64>) -> u64 {
        let (Some(Expiries(steps)), Some(now)) = (&self.expiries, now) else { return 0 };
        steps.iter().take_while(|(time, _)| *time <= now).map(|(_, bytes)| bytes).sum()
    }
}

/// Ascending times, each with the bytes that have expired since the one before.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Expiries(pub(crate) Vec<(u64, u64)>);

/// Counter of the expiries of a table's entries.
#[derive(Default)]
pub(crate) struct ExpiryCounter {
    /// Bytes in the table itself, before compression.
    inline: BytesByTime,
    /// The same of all entries.
    inline_bytes: u64,
    separated: BytesByTime,
}

#[derive(Default)]
struct BytesByTime(BTreeMap<u64, u64>);

impl ExpiryCounter {
    /// Counts an entry: with the header of its value unless it is a tombstone, and with its bytes
    /// in the table and in a blob file.
    pub(crate) fn add(
        &mut self,
        factory: &dyn CompactionFilterFactory,
        (key, header): (&[u8], Option<&[u8]>),
        [inline_bytes, blob_bytes]: [usize; 2],
    ) {
        self.inline_bytes += inline_bytes as u64;
        let expiry = || factory.expiry(family_of(key)?, &key[1..], header?);
        if let Some(time) = expiry() {
            self.inline.add(time, inline_bytes as u64);
            self.separated.add(time, blob_bytes as u64);
        }
    }

    /// Returns the result for a table of this size.
    pub(crate) fn finish(mut self, table_bytes: u64) -> Expiries {
        let compression = table_bytes as f64 / self.inline_bytes.max(1) as f64;
        for (time, bytes) in self.inline.0 {
            self.separated.add(time, (bytes as f64 * compression).round() as u64);
        }
        Expiries(self.separated.steps(EXPIRY_STEPS))
    }
}

impl BytesByTime {
    fn add(&mut self, time: u64, bytes: u64) {
        if bytes > 0 {
            *self.0.entry(time).or_default() += bytes;
        }
        if self.0.len() > COUNTED_TIMES_MAX {
            self.0 = self.steps(COUNTED_TIMES_MAX / 4).into_iter().collect();
        }
    }

    /// Joins neighbours into at most `count` steps of about equal bytes. None moves to an earlier
    /// time, so nothing counts as expired before it is.
    fn steps(&self, count: usize) -> Vec<(u64, u64)> {
        let bytes_per_step = self.0.values().sum::<u64>().div_ceil(count as u64);
        let mut steps: Vec<(u64, u64)> = Vec::new();
        for (time, bytes) in &self.0 {
            let open = steps.pop_if(|(_, bytes)| *bytes < bytes_per_step);
            steps.push((*time, bytes + open.map_or(0, |(_, earlier)| earlier)));
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_of_skewed_expiries_are_never_early_and_hardly_late() {
        // Most bytes expire within seconds, and the rest at many times in the course of years.
        let entries =
            (0..20_000_u64).map(|it| if it % 2 == 0 { (it % 7, 90) } else { (it << 12, 10) });
        let mut counted = BytesByTime::default();
        for (time, bytes) in entries.clone() {
            counted.add(time, bytes);
        }
        let stats = TableStats::new(false, Some(Expiries(counted.steps(EXPIRY_STEPS))));
        for now in [0, 3, 7, 1 << 20, 1 << 25, u64::MAX] {
            let exact: u64 = entries.clone().filter(|it| it.0 <= now).map(|it| it.1).sum();
            let estimate = stats.expired_bytes(Some(now));
            assert!(estimate <= exact && exact - estimate < 40_000, "{now}: {estimate} {exact}");
        }
    }
}
