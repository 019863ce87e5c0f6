//! The coordinator with its own copy of the regions, so that no request waits for placement.
//!
//! ```text
//!   heartbeat ─▶ regions of the state ─▶ mail ─▶ copy of the regions ─▶ coordinator
//!                  ▲ lookups                       placement, on a thread of its own
//! ```
//!
//! Both maps share the regions themselves. The copy catches up before each batch of decisions, at a
//! cost that depends on the heartbeats since the last one.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;

use kiva_base::{Moment, PeerId, RegionId, StoreId};

use super::{POISONED, Scheduler};
use crate::coordinator::{Coordinator, OperatorView, SchedulingContext};
use crate::operator::Instruction;
use crate::regions::{RegionHeartbeat, RegionMap};

/// All that placement decides on, besides the stores.
pub(super) struct Placer {
    coordinator: Coordinator,
    regions: RegionMap,
    /// Regions whose last heartbeats need a decision.
    due: BTreeSet<RegionId>,
}

/// News for the placer and from it.
#[derive(Default)]
pub(super) struct PlacerMail {
    /// Accepted heartbeats in their order, each with true if more than sizes and load has changed.
    pub(super) heartbeats: Vec<(Arc<RegionHeartbeat>, bool)>,
    /// Stores whose lost log is back, so that their peers can stay.
    pub(super) restored_stores: Vec<StoreId>,
    /// Operators that have ended, and are not in the saved history yet.
    pub(super) finished: Vec<(Moment, OperatorView)>,
}

impl Placer {
    pub(super) fn new(regions: RegionMap) -> Self {
        Self { coordinator: Coordinator::default(), regions, due: BTreeSet::new() }
    }
}

impl Scheduler {
    /// Decides on the regions whose heartbeats have arrived since the last call, and returns the
    /// instructions for their leaders.
    pub fn place(&self) -> Vec<Instruction> {
        self.with_placer(|Placer { coordinator, regions, due }| {
            if due.is_empty() {
                return Vec::new();
            }
            self.in_context(regions, |context| coordinator.on_heartbeats(&take(due), context))
        })
    }

    pub(super) fn with_coordinator<T>(&self, run: impl FnOnce(&mut Coordinator) -> T) -> T {
        self.with_placer(|placer| run(&mut placer.coordinator))
    }

    pub(super) fn with_context<T>(
        &self,
        run: impl FnOnce(&mut Coordinator, SchedulingContext<'_>) -> T,
    ) -> T {
        self.with_placer(|Placer { coordinator, regions, .. }| {
            self.in_context(regions, |context| run(coordinator, context))
        })
    }

    fn with_placer<T>(&self, run: impl FnOnce(&mut Placer) -> T) -> T {
        let placer = &mut *self.shared.placer.lock().expect(POISONED);
        let (heartbeats, restored_stores) = {
            let mut mail = self.shared.placer_mail();
            (take(&mut mail.heartbeats), take(&mut mail.restored_stores))
        };
        for (report, has_changed) in heartbeats {
            // Most heartbeats contain no change. The patrol finds other work for such a region.
            if has_changed || placer.coordinator.has_operator(report.region.id) {
                placer.due.insert(report.region.id);
            }
            placer.regions.adopt(report);
        }
        for store in restored_stores {
            placer.coordinator.cancel_removals(store, self.shared.clock.now());
        }
        let result = run(placer);
        self.shared.placer_mail().finished.extend(placer.coordinator.take_unsaved());
        result
    }

    fn in_context<T>(
        &self,
        regions: &RegionMap,
        run: impl FnOnce(SchedulingContext<'_>) -> T,
    ) -> T {
        let shared = &self.shared;
        let started = shared.started;
        let now = shared.clock.now();
        let cluster = shared.state().cluster(regions, started, now, shared.flaws);
        // Never saves. When the reserved ids are used up, a later patrol tries again, after a
        // request or the maintenance has reserved more.
        let mut ids = || shared.ids().allocate(1).and_then(PeerId::new);
        run(SchedulingContext { regions, cluster, now, started, new_peer_id: &mut ids })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use kiva_base::{ClusterId, ManualClock};
    use kiva_engine::memory::MemoryEngine;

    use super::*;
    use crate::flaw::SchedulerFlaws;
    use crate::{Options, Store, StoreStats};

    /// A call that needed the placer would never return.
    #[test]
    fn heartbeats_lookups_and_timestamps_go_on_during_a_decision() {
        let cluster_id_if_new = ClusterId::new(1).unwrap();
        let options = Options {
            cluster_id_if_new,
            settings: Default::default(),
            flaws: SchedulerFlaws::NONE,
        };
        let clock = Arc::new(ManualClock::new(Moment::default(), 1_000_000));
        let scheduler =
            Scheduler::open_single(Arc::new(MemoryEngine::new()), clock, options).unwrap();
        let report = RegionHeartbeat::healthy(&[1]);
        let store = Store::new(report.region.peers[0].store, String::new());
        scheduler.ids(10_000).now_or_never().unwrap().unwrap();
        scheduler.bootstrap(store, report.clone()).now_or_never().unwrap().unwrap();

        let grown = RegionHeartbeat { size_bytes: 77, ..report };
        let id = grown.region.id;
        scheduler.with_context(|_, context| {
            scheduler.accept_heartbeat(grown.clone()).unwrap();
            scheduler.on_store_heartbeat(1, StoreStats::default()).unwrap();
            scheduler.maintain().now_or_never().unwrap().unwrap();
            scheduler.timestamps(1).now_or_never().unwrap().unwrap();
            assert_eq!(*scheduler.region_by_id(id.get()).unwrap().unwrap(), grown);
            assert_ne!(**context.regions.by_id(id).unwrap(), grown);
        });
        scheduler
            .with_context(|_, context| assert_eq!(**context.regions.by_id(id).unwrap(), grown));
    }
}
