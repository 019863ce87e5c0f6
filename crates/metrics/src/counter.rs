//! Counters: one for hot paths, and one for rare events with labels.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// Counter that one thread writes and any thread reads.
///
/// An addition is a load and a store, several times cheaper than an atomic addition. Additions of a
/// second thread could get lost.
#[derive(Debug, Default)]
pub struct SingleWriterCounter(AtomicU64);

impl SingleWriterCounter {
    /// Adds to the counter.
    #[inline]
    pub fn add(&self, amount: u64) {
        add_unshared(&self.0, amount);
    }

    /// Returns the sum of all additions.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[inline]
pub(crate) fn add_unshared(counter: &AtomicU64, amount: u64) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
}

/// Counters by label behind a lock, for events that are rare compared with requests. The labels
/// have to come from a small set.
#[derive(Debug)]
pub struct LabelledCounters<L>(Mutex<BTreeMap<L, u64>>);

impl<L> Default for LabelledCounters<L> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<L: Ord + Clone> LabelledCounters<L> {
    /// Counts one event.
    pub fn count(&self, label: L) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(label).or_default() += 1;
    }

    /// Returns the counts of the labels that have occurred.
    pub fn snapshot(&self) -> BTreeMap<L, u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
