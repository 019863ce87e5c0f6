//! Garbage collection between its rounds: the hints in the reports of stores, and its progress.

use std::sync::MutexGuard;
use std::time::Duration;

use kiva_base::{Moment, Timestamp};

use super::{POISONED, Scheduler, StateWriter};
use crate::config::GcCollector;
use crate::gc::progress::{GcObstacle, GcProgress};
use crate::gc::snapshots::needed_barriers;
use crate::limits::{GC_STALL_LIFE_TIMES, GC_STALL_MIN};
use crate::node_report::NodeReport;
use crate::state::StateCommand;
use crate::storage::LeadershipLost;
use crate::tso::TimestampOracle;
use crate::upgrade::ClusterNode;

/// Unsaved knowledge of one term about garbage collection.
#[derive(Default)]
pub(super) struct GcTracker {
    /// Oldest snapshot that stores have reported since the last maintenance.
    oldest_read: Option<Timestamp>,
    /// Highest safe point that a collecting client has requested through a store.
    requested_safe_point: Timestamp,
    /// Obstacle that held the last round back.
    obstacle: Option<GcObstacle>,
    /// Safe point at the last maintenance.
    safe_point: Timestamp,
    /// Moment since which it should have advanced.
    waiting_since: Option<Moment>,
}

impl Scheduler {
    /// Saves the barriers of all snapshots that stores have reported. Returns the age of the oldest
    /// report: reads since then may be unknown.
    pub async fn hold_snapshots(&self) -> Result<Duration, LeadershipLost> {
        if !self.config().holds_snapshots() {
            return Ok(Duration::ZERO);
        }
        let mut nodes = self.node_conditions();
        nodes.retain(|node, _| matches!(node, ClusterNode::Store(_)));
        self.save_snapshot_barriers(&mut *self.writer().await?).await?;
        Ok(nodes.values().map(|store| store.age).max().unwrap_or_default())
    }

    /// Records what has kept a round from advancing the safe point as far as the GC life time asks.
    pub fn on_gc_round(&self, obstacle: Option<GcObstacle>) {
        self.gc_tracker().obstacle = obstacle;
    }

    /// Returns the progress of garbage collection.
    pub fn gc_progress(&self) -> GcProgress {
        let config = self.config();
        let collected_ms = self.local_safe_point().physical_ms().max(self.created_ms());
        let age_ms = self.with_oracle(TimestampOracle::now_ms).saturating_sub(collected_ms);
        let obstacle = self.gc_obstacle();
        let since = self.gc_tracker().waiting_since.filter(|_| obstacle.is_some());
        let waited = since.map(|since| self.shared.clock.now().since(since)).unwrap_or_default();
        // The hold of a snapshot ends by itself.
        let is_stalled = waited >= (config.gc_life * GC_STALL_LIFE_TIMES).max(GC_STALL_MIN)
            && obstacle != Some(GcObstacle::Snapshot);
        GcProgress {
            collector: config.gc_collector,
            safe_point_age: Duration::from_millis(age_ms),
            obstacle,
            waited,
            is_stalled,
        }
    }

    /// Takes the hints from the report of a store. The next maintenance saves them.
    pub(super) fn on_gc_hints(&self, report: &NodeReport) {
        // Stores take requests from any client. So these only complete what a collector has begun
        // here, where barriers and running transactions were respected.
        let allowed = self.shared.state().safe_points().txn_safe_point();
        let requested = report.requested_safe_point.unwrap_or_default().min(allowed);
        let mut tracker = self.gc_tracker();
        tracker.requested_safe_point = tracker.requested_safe_point.max(requested);
        tracker.oldest_read = tracker.oldest_read.into_iter().chain(report.oldest_read).min();
    }

    /// Counts it as progress if a collecting client wants more old versions than there are.
    pub(super) fn on_gc_target(&self, target: Timestamp) {
        if !target.is_zero() && target < self.local_safe_point() {
            self.gc_tracker().waiting_since = None;
        }
    }

    /// Saves what the hints of stores ask for, and times the wait of the safe point.
    pub(super) async fn maintain_gc(&self, writer: &mut StateWriter) -> Result<(), LeadershipLost> {
        if self.is_time_settled() {
            self.save_snapshot_barriers(writer).await?;
        }
        let requested = std::mem::take(&mut self.gc_tracker().requested_safe_point);
        // The collector may have been dismissed since, and barriers set below its target.
        let requested = requested.min(self.gc_limit());
        if requested > self.local_safe_point() {
            self.write(writer, StateCommand::AdvanceSafePoint(requested)).await?;
        }

        let safe_point = self.local_safe_point();
        let is_waiting = self.gc_obstacle().is_some();
        let mut tracker = self.gc_tracker();
        let has_advanced = std::mem::replace(&mut tracker.safe_point, safe_point) != safe_point;
        let since = tracker.waiting_since.filter(|_| !has_advanced);
        tracker.waiting_since = is_waiting.then(|| since.unwrap_or(self.shared.clock.now()));
        Ok(())
    }

    async fn save_snapshot_barriers(&self, writer: &mut StateWriter) -> Result<(), LeadershipLost> {
        let read = self.gc_tracker().oldest_read.take();
        let config = self.config();
        let now = self.now_s();
        let (known, needed) = {
            let state = self.shared.state();
            let known = state.safe_points().barriers().filter(|it| it.is_for_snapshot());
            (
                Vec::from_iter(known.cloned()),
                needed_barriers(state.safe_points(), read, &config, now),
            )
        };
        // New barriers come first, so that a crash in between leaves no snapshot without one.
        for barrier in needed.iter().filter(|it| !known.contains(it)) {
            self.write(writer, StateCommand::PutGcBarrier(barrier.clone())).await?;
        }
        for barrier in known {
            if !needed.iter().any(|it| it.service == barrier.service) {
                self.write(writer, StateCommand::RemoveGcBarrier(barrier.service)).await?;
            }
        }
        Ok(())
    }

    fn gc_obstacle(&self) -> Option<GcObstacle> {
        let config = self.config();
        if config.gc_life.is_zero() {
            return None;
        }
        if config.gc_collector == GcCollector::Scheduler {
            return self.gc_tracker().obstacle.clone();
        }
        let now = self.now_s();
        let state = self.shared.state();
        let points = state.safe_points();
        // Without newer writes there is nothing to collect.
        if state.last_write_ms() <= points.safe_point().physical_ms() {
            return None;
        }
        let blocker = points.oldest_barrier(now).filter(|it| it.safe_point <= points.safe_point());
        Some(blocker.map_or(GcObstacle::Client, GcObstacle::from))
    }

    fn gc_tracker(&self) -> MutexGuard<'_, GcTracker> {
        self.shared.gc_tracker.lock().expect(POISONED)
    }
}
