//! Result of slow-store detection, as reported to the scheduler.

/// Speed of a store's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DiskHealth {
    /// Fast enough to lead regions.
    #[default]
    Healthy,
    /// Much slower than the disks of its followers. The store gets replicas, but no leaders.
    Outlier,
    /// Too slow by itself. The store gets neither.
    Slow,
}

impl DiskHealth {
    /// Returns whether the disk is fast enough to lead regions.
    pub fn is_healthy(self) -> bool {
        self == Self::Healthy
    }
}
