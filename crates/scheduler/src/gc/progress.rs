//! Progress of garbage collection, and what keeps the safe point where it is.

use std::time::Duration;

use bytes::Bytes;

use super::GcBarrier;
use crate::config::GcCollector;

/// Reason why the safe point does not advance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GcObstacle {
    /// A snapshot is in use.
    Snapshot,
    /// A service has set the barrier with this name.
    Barrier(Bytes),
    /// A transaction is still running.
    Transaction,
    /// The last round of the scheduler has failed.
    Failure,
    /// The collecting client has not advanced it.
    Client,
}

impl From<&GcBarrier> for GcObstacle {
    fn from(barrier: &GcBarrier) -> Self {
        if barrier.is_for_snapshot() {
            Self::Snapshot
        } else {
            Self::Barrier(barrier.service.clone())
        }
    }
}

/// State of garbage collection, as far as the present leader has seen it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GcProgress {
    /// Owner of garbage collection.
    pub collector: GcCollector,
    /// Age of the safe point, or of the cluster before the first one.
    pub safe_point_age: Duration,
    /// `None` if collection is up to date or switched off.
    pub obstacle: Option<GcObstacle>,
    /// Time since the safe point has last advanced, or had no reason to.
    pub waited: Duration,
    /// True if the obstacle has lasted for so long that an administrator should look at it.
    pub is_stalled: bool,
}
