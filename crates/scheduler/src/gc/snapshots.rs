//! GC barriers for snapshots in use, which the scheduler sets on behalf of their readers.
//!
//! Nothing tells when a snapshot ends. So it counts as in use for the GC life time after each read:
//!
//! ```text
//!   timestamp     read       read              read
//!       ├──────────┼──────────┼─────────────────┼─── gc-life-ms ───▶ collected
//!       ├───────────────────── gc-snapshot-life-ms ──────────────────────▶ or here at the latest
//! ```
//!
//! Each store reports only its oldest read. That suffices, because a barrier protects all newer
//! snapshots. For the same reason a read that is too old is raised to the bound, and not ignored.
//!
//! Barriers are saved, so they outlast restarts and leaders, and older binaries respect them.

use std::time::Duration;

use kiva_base::Timestamp;

use super::{GcBarrier, SafePoints};
use crate::config::ScheduleConfig;
use crate::limits::GC_SNAPSHOT_STEPS;

/// Start of the names of these barriers. The timestamp follows.
const NAME_PREFIX: &str = "kiva-snapshot-";

impl GcBarrier {
    /// Returns true if the scheduler has set this barrier for a snapshot in use.
    pub fn is_for_snapshot(&self) -> bool {
        self.service.starts_with(NAME_PREFIX.as_bytes())
    }
}

/// Returns the barriers that snapshots need at `now`, in Unix seconds: those of `points` that still
/// count, and one for the oldest `read` since the last call.
pub(crate) fn needed_barriers(
    points: &SafePoints,
    read: Option<Timestamp>,
    config: &ScheduleConfig,
    now: u64,
) -> Vec<GcBarrier> {
    if !config.holds_snapshots() {
        return Vec::new();
    }
    // Bound and expiry move in steps, so that most calls change nothing.
    let step = config.gc_life / GC_SNAPSHOT_STEPS;
    let step_s = step.as_secs().max(1);
    let bound_s = now.saturating_sub(whole_seconds(config.gc_snapshot_life)) / step_s * step_s;
    let floor = Timestamp::new(bound_s * 1_000, 0).max(points.txn_safe_point());
    let expires_at = (now + 1 + whole_seconds(config.gc_life)).next_multiple_of(step_s);

    let known = points.active_barriers(now).filter(|barrier| barrier.is_for_snapshot());
    let mut holds = Vec::from_iter(known.map(|barrier| (barrier.safe_point, barrier.expires_at)));
    let is_long = |ts: &Timestamp| {
        Duration::from_millis(ts.physical_ms()) + step < Duration::from_secs(now + 1)
    };
    // A transaction can only commit while the safe point is below its start.
    holds.extend(read.filter(is_long).map(|ts| (ts.prev(), expires_at)));
    // The bound moves, and the settings may have been lowered.
    for (ts, expiry) in &mut holds {
        *ts = floor.max(*ts);
        *expiry = expires_at.min(*expiry);
    }

    // A barrier is only needed if it outlasts all older ones.
    holds.sort_by_key(|&(ts, expires_at)| (ts, std::cmp::Reverse(expires_at)));
    let mut needed: Vec<GcBarrier> = Vec::new();
    for (safe_point, expires_at) in holds {
        if needed.last().is_none_or(|older| older.expires_at < expires_at) {
            let service = format!("{NAME_PREFIX}{safe_point}").into();
            needed.push(GcBarrier { service, safe_point, expires_at });
        }
    }
    needed
}

/// Rounds up.
fn whole_seconds(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}
