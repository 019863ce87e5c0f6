//! Load statistics of a region, and the key for a load-based split.
//!
//! All threads that execute commands count the accessed keys, and the leader evaluates the counters
//! once a second. For a busy region some keys are sampled, and after sustained load it is split at
//! their median. Two cases are excluded, because a split would not help:
//!
//! - nearly all accesses are to **one key**;
//! - nearly all accesses are to **the newest keys**, which always fall into the right part.
//!
//! So the split key has to halve the load not only in total, but in most of the seconds.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use kiva_base::IgnorePoison;

use crate::limits::{LOAD_SAMPLE_EVERY, LOAD_SAMPLES_MAX};

/// Kind of access to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// The key is read.
    Read,
    /// The key is written.
    Write,
}

/// Access counters of a region. They wrap around.
#[derive(Debug, Default)]
pub(crate) struct AccessCounter {
    reads: AtomicU32,
    writes: AtomicU32,
    read_bytes: AtomicU64,
    /// True while keys are sampled.
    is_sampled: AtomicBool,
    sample: Mutex<Vec<Bytes>>,
}

impl AccessCounter {
    pub(crate) fn record(&self, access: Access, stored: &[u8]) {
        let counter = match access {
            Access::Read => &self.reads,
            Access::Write => &self.writes,
        };
        let number = counter.fetch_add(1, Ordering::Relaxed);
        if number.is_multiple_of(LOAD_SAMPLE_EVERY) && self.is_sampled.load(Ordering::Relaxed) {
            let mut sample = self.sample.lock().ignore_poison();
            if sample.len() < LOAD_SAMPLES_MAX {
                // Copied, because the key references a whole request.
                sample.push(Bytes::copy_from_slice(stored));
            }
        }
    }

    pub(crate) fn record_read_bytes(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the bytes read since the last call.
    pub(crate) fn take_read_bytes(&self) -> u64 {
        self.read_bytes.swap(0, Ordering::Relaxed)
    }

    /// Returns the number of reads and writes.
    pub(crate) fn counts(&self) -> (u32, u32) {
        (self.reads.load(Ordering::Relaxed), self.writes.load(Ordering::Relaxed))
    }

    /// Returns the sampled keys, and enables or disables further sampling.
    pub(crate) fn take_sample(&self, go_on: bool) -> Vec<Bytes> {
        self.is_sampled.store(go_on, Ordering::Relaxed);
        std::mem::take(&mut *self.sample.lock().ignore_poison())
    }
}

/// Returns the key that halves the load, given sampled keys of several seconds, or `None` if there
/// is none: in most seconds each part must get at least a quarter. `boundary` returns the first key
/// that has to stay in one region with an encoded key.
pub(crate) fn find_load_split_key(
    samples: &[Vec<Bytes>],
    boundary: fn(&Bytes) -> Bytes,
) -> Option<Bytes> {
    let mut all: Vec<_> = samples.iter().flatten().map(boundary).collect();
    all.sort_unstable();
    let half = all.len() / 2;
    let middle = all.get(half)?;
    // All accesses to the median key fall on the same side of the split.
    let before = all.partition_point(|key| key < middle);
    let behind = all.partition_point(|key| key <= middle);
    let is_before_nearer = half - before <= behind - half;
    let split_key = if is_before_nearer { middle } else { all.get(behind).unwrap_or(middle) };
    let divides = |keys: &&Vec<Bytes>| {
        let left = keys.iter().filter(|key| boundary(key) < *split_key).count();
        !keys.is_empty() && left.min(keys.len() - left) * 4 >= keys.len()
    };
    let is_divided = samples.iter().filter(divides).count() * 2 > samples.len();
    is_divided.then(|| split_key.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(key: impl Fn(u32, u32) -> u32) -> Vec<Vec<Bytes>> {
        let sample = |second| (0..40).map(|n| format!("k{:04}", key(second, n)).into()).collect();
        (0..10).map(sample).collect()
    }

    fn split_key(samples: &[Vec<Bytes>]) -> Option<String> {
        let key = find_load_split_key(samples, Bytes::clone)?;
        Some(String::from_utf8(key.to_vec()).unwrap())
    }

    #[test]
    fn an_even_load_is_split_in_the_middle() {
        assert_eq!(split_key(&samples(|second, n| second + 10 * n)).as_deref(), Some("k0200"));
    }

    #[test]
    fn a_split_falls_next_to_a_hot_key() {
        // Half of the accesses are to key 7, the others to any of a thousand.
        let uneven = samples(|second, n| if n % 2 == 0 { 7 } else { 100 + second + 10 * n });
        assert_eq!(split_key(&uneven).as_deref(), Some("k0110"));
    }

    #[test]
    fn a_single_hot_key_is_not_split() {
        assert_eq!(split_key(&samples(|_, _| 7)), None);
        assert_eq!(split_key(&samples(|_, n| if n < 32 { 7 } else { n })), None);
        assert_eq!(split_key(&[]), None);
    }

    #[test]
    fn a_moving_load_is_not_split() {
        assert_eq!(split_key(&samples(|second, n| 40 * second + n)), None);
    }

    #[test]
    fn keys_are_sampled_only_when_enabled() {
        let counter = AccessCounter::default();
        let read = |count| {
            for _ in 0..count {
                counter.record(Access::Read, b"k");
            }
        };
        read(LOAD_SAMPLE_EVERY * 3);
        assert!(counter.take_sample(true).is_empty());
        read(LOAD_SAMPLE_EVERY * 3);
        counter.record(Access::Write, b"w");
        assert_eq!(counter.take_sample(true), ["k", "k", "k", "w"]);
        read(LOAD_SAMPLE_EVERY * 100);
        assert_eq!(counter.take_sample(false).len(), LOAD_SAMPLES_MAX);
        assert_eq!(counter.counts(), (LOAD_SAMPLE_EVERY * 106, 1));
        read(LOAD_SAMPLE_EVERY);
        assert!(counter.take_sample(false).is_empty());
    }
}
