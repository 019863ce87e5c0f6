//! Counts behind the metrics of a member.

#[cfg(feature = "etcd")]
pub(crate) mod calls;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use kiva_base::{IgnorePoison, StoreId};
use kiva_metrics::AtomicHistogram;

/// Counts of a member.
#[derive(Default)]
pub(crate) struct EtcdMetrics {
    sampled: Mutex<SampledMetrics>,
    #[cfg(feature = "etcd")]
    pub(crate) calls: calls::CallMetrics,
}

/// Counts that the background work collects.
#[derive(Default)]
pub(crate) struct SampledMetrics {
    pub(crate) leader_changes: u64,
    /// Last, committed and applied index of the log.
    pub(crate) indexes: [u64; 3],
    /// Quota, or else the size at which the disk is full.
    pub(crate) quota: i64,
    /// Round trips and failed probes by member.
    pub(crate) peers: BTreeMap<StoreId, (AtomicHistogram, u64)>,
}

impl EtcdMetrics {
    pub(crate) fn sampled(&self) -> MutexGuard<'_, SampledMetrics> {
        self.sampled.lock().ignore_poison()
    }
}
