//! GC safe points: bounds below which old versions may be collected.
//!
//! There are two, and both only advance. Garbage collection has two phases: first no transaction
//! may read below the *transaction safe point* any more; once the locks below it are resolved, the
//! *safe point* follows, and stores remove the old versions below it. Services that still need old
//! versions, such as a backup or a long read, hold the transaction safe point back with a GC
//! barrier, which has a timestamp and a TTL.
//!
//! Either the scheduler drives garbage collection, or a client such as a database on top, which
//! then decides how long old versions are kept ([`GcCollector`](crate::config::GcCollector)). The
//! barrier of that client, under the name `gc_worker`, never expires: it stores the transaction
//! safe point.

pub mod progress;
pub mod snapshots;

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::Timestamp;

/// Service name of a client that drives garbage collection.
pub const GC_WORKER: &[u8] = b"gc_worker";

/// GC barrier: a service needs the versions at `safe_point` and above.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GcBarrier {
    /// Name of the service.
    pub service: Bytes,
    /// Oldest timestamp at which the service reads.
    pub safe_point: Timestamp,
    /// Expiry time in Unix seconds; `u64::MAX` for never.
    pub expires_at: u64,
}

impl GcBarrier {
    /// Creates a barrier that expires `ttl` seconds after `now`, in Unix seconds.
    pub fn with_ttl(service: Bytes, safe_point: Timestamp, ttl: u64, now: u64) -> Self {
        let expires_at = if ttl >= i64::MAX as u64 { u64::MAX } else { now.saturating_add(ttl) };
        Self { service, safe_point, expires_at }
    }

    /// Returns the remaining time to live in seconds at `now`, in Unix seconds.
    pub fn ttl(&self, now: u64) -> i64 {
        if self.expires_at == u64::MAX {
            return i64::MAX;
        }
        i64::try_from(self.expires_at.saturating_sub(now)).unwrap_or(i64::MAX)
    }
}

/// The safe point and the barriers that hold it back.
///
/// Invariant: `safe_point` never decreases.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SafePoints {
    safe_point: Timestamp,
    barriers: BTreeMap<Bytes, GcBarrier>,
}

/// Change of the barriers that a service's request requires.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BarrierChange {
    /// No change: the requested versions may already be collected.
    None,
    /// Add or move this barrier.
    Put(GcBarrier),
    /// Remove the barrier of this service.
    Remove(Bytes),
}

impl SafePoints {
    /// Returns the safe point.
    pub fn safe_point(&self) -> Timestamp {
        self.safe_point
    }

    /// Returns the transaction safe point: reads at or above it see all versions. It is never below
    /// the safe point.
    pub fn txn_safe_point(&self) -> Timestamp {
        let collector =
            self.barriers.get(GC_WORKER).map_or(Timestamp(0), |barrier| barrier.safe_point);
        collector.max(self.safe_point)
    }

    /// Returns the oldest barrier at `now`, in Unix seconds, except that of the collector.
    pub fn oldest_barrier(&self, now: u64) -> Option<&GcBarrier> {
        let others = self.active_barriers(now).filter(|barrier| barrier.service != GC_WORKER);
        others.min_by_key(|barrier| barrier.safe_point)
    }

    /// Returns the barrier of a collecting client that asks for the transaction safe point
    /// `target`, limited by the barriers of other services.
    pub fn advanced_collector(&self, target: Timestamp, now: u64) -> GcBarrier {
        let free =
            self.oldest_barrier(now).map_or(target, |barrier| barrier.safe_point.min(target));
        GcBarrier {
            service: Bytes::from_static(GC_WORKER),
            safe_point: free.max(self.txn_safe_point()),
            expires_at: u64::MAX,
        }
    }

    /// Advances the safe point; a smaller value has no effect.
    pub fn advance_to(&mut self, safe_point: Timestamp) {
        self.safe_point = self.safe_point.max(safe_point);
    }

    /// Returns the change that a service's request requires: a barrier of `ttl` seconds from `now`,
    /// in Unix seconds, or its removal if `ttl` is not positive.
    pub fn service_change(
        &self,
        service: Bytes,
        ttl: i64,
        safe_point: Timestamp,
        now: u64,
    ) -> BarrierChange {
        let Some(ttl) = u64::try_from(ttl).ok().filter(|&ttl| ttl > 0) else {
            return BarrierChange::Remove(service);
        };
        if safe_point < self.txn_safe_point() {
            return BarrierChange::None;
        }
        BarrierChange::Put(GcBarrier::with_ttl(service, safe_point, ttl, now))
    }

    /// Adds or moves a barrier.
    pub fn put_barrier(&mut self, barrier: GcBarrier) {
        self.barriers.insert(barrier.service.clone(), barrier);
    }

    /// Removes a barrier.
    pub fn remove_barrier(&mut self, service: &[u8]) {
        self.barriers.remove(service);
    }

    /// Returns all barriers, including expired ones.
    pub fn barriers(&self) -> impl Iterator<Item = &GcBarrier> {
        self.barriers.values()
    }

    /// Returns the barriers that are valid at `now`, in Unix seconds.
    pub fn active_barriers(&self, now: u64) -> impl Iterator<Item = &GcBarrier> {
        self.barriers.values().filter(move |barrier| barrier.expires_at > now)
    }

    /// Returns the limit of the safe point at `now`, in Unix seconds, given by all barriers.
    pub fn gc_limit(&self, now: u64) -> Timestamp {
        self.active_barriers(now).map(|barrier| barrier.safe_point).min().unwrap_or(Timestamp::MAX)
    }

    /// Returns the oldest barrier at `now`, in Unix seconds. The collector always counts, with the
    /// transaction safe point.
    pub fn minimum_barrier(&self, now: u64) -> GcBarrier {
        let collector = GcBarrier {
            service: Bytes::from_static(GC_WORKER),
            safe_point: self.txn_safe_point(),
            expires_at: u64::MAX,
        };
        match self.oldest_barrier(now) {
            Some(barrier) if barrier.safe_point <= collector.safe_point => barrier.clone(),
            _ => collector,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000;

    fn ask(points: &mut SafePoints, service: &'static str, ttl: i64, ts: u64) -> GcBarrier {
        if service.as_bytes() == GC_WORKER {
            points.put_barrier(points.advanced_collector(Timestamp(ts), NOW));
            return points.minimum_barrier(NOW);
        }
        match points.service_change(service.into(), ttl, Timestamp(ts), NOW) {
            BarrierChange::None => {}
            BarrierChange::Put(barrier) => points.put_barrier(barrier),
            BarrierChange::Remove(service) => points.remove_barrier(&service),
        }
        points.minimum_barrier(NOW)
    }

    #[test]
    fn the_safe_point_only_advances() {
        let mut points = SafePoints::default();
        points.advance_to(Timestamp(9));
        points.advance_to(Timestamp(4));
        assert_eq!(points.safe_point(), Timestamp(9));
    }

    #[test]
    fn the_oldest_barrier_is_the_minimum() {
        let mut points = SafePoints::default();
        assert_eq!(ask(&mut points, "gc_worker", i64::MAX, 50).safe_point, Timestamp(50));
        let minimum = ask(&mut points, "backup", 10, 70);
        assert_eq!((&minimum.service[..], minimum.ttl(NOW)), (GC_WORKER, i64::MAX));
        let minimum = ask(&mut points, "gc_worker", i64::MAX, 90);
        assert_eq!(minimum.service, "backup");
        assert_eq!((minimum.safe_point, minimum.ttl(NOW)), (Timestamp(70), 10));
        assert_eq!(points.minimum_barrier(NOW + 9).service, "backup");
        assert_eq!(points.minimum_barrier(NOW + 10).service, GC_WORKER, "a barrier expires");
        assert_eq!(ask(&mut points, "backup", 0, 0).service, GC_WORKER, "and can be removed");
    }

    /// The transaction safe point stops at barriers, never decreases, and is never below the safe
    /// point.
    #[test]
    fn a_collector_is_held_back_only_by_barriers_of_others() {
        let mut points = SafePoints::default();
        points.advance_to(Timestamp(10));
        assert_eq!(points.txn_safe_point(), Timestamp(10));
        ask(&mut points, "backup", 10, 30);
        for (target, reached) in [(20, 20), (15, 20), (40, 30), (25, 30)] {
            ask(&mut points, "gc_worker", i64::MAX, target);
            assert_eq!(points.txn_safe_point(), Timestamp(reached), "{target}");
        }
        assert_eq!(points.safe_point(), Timestamp(10), "nothing was collected yet");
        assert_eq!(ask(&mut points, "reader", 10, 29).safe_point, Timestamp(30));
        assert_eq!(points.oldest_barrier(NOW).unwrap().service, "backup", "that came too late");
        points.advance_to(Timestamp(50));
        assert_eq!(points.txn_safe_point(), Timestamp(50));
    }

    #[test]
    fn collected_versions_cannot_be_protected() {
        let mut points = SafePoints::default();
        ask(&mut points, "gc_worker", i64::MAX, 50);
        let minimum = ask(&mut points, "backup", 10, 49);
        assert_eq!(minimum.safe_point, Timestamp(50));
        assert_eq!(minimum.service, GC_WORKER);
        // Without a collector, the safe point itself is the limit.
        let mut points = SafePoints::default();
        points.advance_to(Timestamp(30));
        assert_eq!(ask(&mut points, "backup", 10, 20).safe_point, Timestamp(30));
        assert_eq!(ask(&mut points, "backup", 10, 40).safe_point, Timestamp(30));
    }

    #[test]
    fn absurd_times_to_live_do_not_wrap() {
        let mut points = SafePoints::default();
        ask(&mut points, "gc_worker", i64::MAX, 50);
        ask(&mut points, "a", i64::MAX - 1, 60);
        ask(&mut points, "b", i64::MIN, 60);
        ask(&mut points, "gc_worker", i64::MAX, 90);
        assert_eq!(points.minimum_barrier(NOW).ttl(NOW), i64::MAX - 1);
    }
}
