//! Durations of the work that writes wait for.

use std::sync::atomic::AtomicU64;

use kiva_metrics::AtomicHistogram;

/// Durations since the start of a store, recorded by its [runtime](crate::runtime).
#[derive(Debug, Default)]
pub struct ReplicaTimings {
    /// Writes to the Raft log, each with its sync.
    pub log_append: AtomicHistogram,
    /// Syncs of the Raft log alone.
    pub log_sync: AtomicHistogram,
    /// Batches of committed entries that were applied to the engine.
    pub apply: AtomicHistogram,
    /// Periods in which committed entries waited for a stalled engine.
    pub write_stall: AtomicHistogram,
    /// Number of times that a peer has lost its leader, or its quorum, by a timeout.
    pub election_timeouts: AtomicU64,
    /// Number of appends that followers have dropped because the disk or the engine is behind.
    pub dropped_appends: AtomicU64,
}
