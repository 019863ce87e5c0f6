//! Garbage collection in a simulated cluster: a worker advances the safe point like the leading
//! scheduler member, and stores remove old versions. Versions live only briefly, so that reads
//! below the safe point occur. Besides, stores resolve the locks of clients that are gone.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kiva_base::{Clock, Timestamp};
use kiva_client::Client;
use kiva_kv::Executor;
use kiva_kv::gc::GcWorker;
use kiva_txn::flaw::{self, TxnFlaw};

use crate::sim::{LocalClock, SimRng};

/// Time between two runs of garbage collection.
const GC_INTERVAL: Range<Duration> = Duration::from_millis(50)..Duration::from_secs(1);
/// Time between two checks of the safe point by a store.
const CHECK_INTERVAL: Range<Duration> = Duration::from_millis(10)..Duration::from_secs(2);

/// GC safe point. Clones refer to the same one.
#[derive(Clone, Default)]
pub(super) struct SharedSafePoint(Arc<Mutex<SimSafePoint>>);

#[derive(Default)]
struct SimSafePoint {
    ts: Timestamp,
    /// Barriers by name, none of them below `ts`. They never expire.
    barriers: BTreeMap<String, Timestamp>,
}

impl SharedSafePoint {
    pub(super) fn get(&self) -> Timestamp {
        self.lock().ts
    }

    /// Advances the safe point, never backwards or past a barrier, and returns it.
    pub(super) fn move_to(&self, to: Timestamp) -> Timestamp {
        let mut state = self.lock();
        state.ts = state.barriers.values().copied().fold(to, Timestamp::min).max(state.ts);
        state.ts
    }

    /// Sets a barrier unless the safe point has passed it, and returns the safe point.
    pub(super) fn set_barrier(&self, name: String, ts: Timestamp) -> Timestamp {
        let mut state = self.lock();
        if state.ts <= ts {
            state.barriers.insert(name, ts);
        }
        state.ts
    }

    fn lock(&self) -> MutexGuard<'_, SimSafePoint> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Safe point and client that a store's GC tasks use.
#[derive(Clone)]
pub(super) struct GcContext {
    pub(super) safe_point: SharedSafePoint,
    pub(super) client: Client,
}

/// Advances the safe point periodically, so that versions live for `lifetime`.
pub(super) async fn advance_safe_point(
    client: Client,
    clock: LocalClock,
    mut rng: SimRng,
    lifetime: Duration,
) {
    let scheduler = client.scheduler();
    loop {
        clock.sleep(rng.duration(&GC_INTERVAL)).await;
        let Ok(now) = client.timestamp().await else { continue };
        let from = now.physical_ms().saturating_sub(lifetime.as_millis() as u64);
        let target = Timestamp::new(from, 0);
        let settled = if flaw::has(TxnFlaw::SafePointIgnoresLocks) {
            Ok(target)
        } else {
            client.resolve_locks(target).await
        };
        if let Ok(settled) = settled {
            // A lost reply is harmless: the next run advances the safe point again.
            let _ = scheduler.advance_safe_point(settled).await;
        }
    }
}

/// Removes old versions on one store until its process ends.
pub(super) async fn remove_old_versions(
    executor: Executor,
    clock: LocalClock,
    safe_point: SharedSafePoint,
    mut rng: SimRng,
) {
    let mut sweeper = GcWorker::default();
    loop {
        clock.sleep(rng.duration(&CHECK_INTERVAL)).await;
        let result = sweeper.run(&executor, safe_point.get()).await;
        result.expect("the memory engine does not fail");
    }
}

/// Resolves the locks that clients have abandoned on one store, until its process ends.
pub(super) async fn resolve_abandoned_locks(
    executor: Executor,
    clock: LocalClock,
    client: Client,
    mut rng: SimRng,
) {
    loop {
        clock.sleep(rng.duration(&CHECK_INTERVAL)).await;
        if !executor.may_have_orphans() {
            continue;
        }
        let Ok(now) = client.timestamp().await else { continue };
        for locks in executor.orphans(now).expect("the memory engine does not fail") {
            // Remaining locks are reported again.
            let _ = client.resolve_orphans(locks).await;
        }
    }
}
