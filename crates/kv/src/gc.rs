//! Garbage collection: each store removes old versions that no read needs any more.
//!
//! Nothing of this is replicated, so it costs the other replicas nothing, and a store that was down
//! has nothing to catch up on. It is safe for these reasons:
//!
//! 1. Transactions that started before the safe point have no locks left, because locks are
//!    resolved before the safe point moves.
//! 2. The store persists its [`GcWatermark`] before it removes any version.
//! 3. Reads below the watermark fail, because versions may be missing, and so do writes, because
//!    conflicting versions may be missing. Commits succeed, because their locks exist.
//! 4. A replica removes delete records only after it has caught up with its group. One that lags
//!    may still have to apply an import below such a record.
//!
//! Garbage never becomes visible again ([`kiva_txn::gc::gc_range`]), so the worker needs no
//! latches, and leader changes and splits do not matter. It pauses while a snapshot is installed.
//!
//! [`GcWatermark`]: kiva_raftstore::gc_watermark::GcWatermark

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::api_version::ApiVersion;
use kiva_base::{RegionId, Timestamp};
use kiva_engine::Engine;
use kiva_raftstore::meta;
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_txn::gc::{GcBatch, GcCursor, gc_range};

use crate::error::Error;
use crate::executor::Executor;
use crate::limits::GC_PAUSE;

/// Worker that collects the garbage of a store in repeated passes.
#[derive(Default)]
pub struct GcWorker {
    /// Regions without garbage until the next write, with their applied index at the last pass.
    clean_regions: BTreeMap<RegionId, u64>,
}

impl GcWorker {
    /// Runs one pass over all regions of the store, in small batches: removes the versions that no
    /// read at or above `safe_point` needs. Returns the number of removed records. Skips the rest
    /// of a damaged region, and stops at any other error.
    pub async fn run(
        &mut self,
        executor: &Executor,
        safe_point: Timestamp,
    ) -> Result<usize, Error> {
        let router = executor.router();
        if executor.api() == ApiVersion::V1Ttl || safe_point.is_zero() {
            return Ok(0);
        }
        // Flushes the engine, which blocks.
        let owned = router.clone();
        executor
            .run_blocking(move || owned.gc_watermark().raise(safe_point, &**owned.engine()))
            .await??;
        let mut removed = 0;
        let regions = router.regions();
        let ids = BTreeSet::from_iter(regions.iter().map(|status| status.region.id));
        self.clean_regions.retain(|region, _| ids.contains(region));
        for status in regions.iter().filter(|status| !status.region.peers.is_empty()) {
            let region = &status.region;
            let state = meta::load_apply_state(&*router.engine().snapshot(), region.id);
            let applied = state.ok().flatten().map(|state| state.applied.index.0);
            if applied.is_some() && self.clean_regions.get(&region.id) == applied.as_ref() {
                continue;
            }
            let is_clean = collect_region(executor, status, safe_point, &mut removed).await?;
            match applied.filter(|_| is_clean) {
                Some(applied) => self.clean_regions.insert(region.id, applied),
                None => self.clean_regions.remove(&region.id),
            };
        }
        Ok(removed)
    }
}

/// Removes the garbage of one region, and counts its records. Returns true if only a write can
/// leave more.
async fn collect_region(
    executor: &Executor,
    peer: &PeerInfo,
    safe_point: Timestamp,
    removed: &mut usize,
) -> Result<bool, Error> {
    let mut first = GcCursor::from(peer.region.range.clone());
    first.keeps_deletes = true;
    let mut remaining = Some(first);
    let mut is_clean = true;
    let mut is_lagging = false;
    while let Some(cursor) = &mut remaining {
        let router = executor.router().clone();
        let start = cursor.clone();
        let step = move || {
            let step = || gc_step(&**router.engine(), &start, safe_point);
            router.gc_watermark().unless_installing(step).transpose()
        };
        match executor.run_blocking(step).await? {
            Ok(Some(garbage)) => {
                *removed += garbage.records;
                is_clean &= !garbage.has_future_garbage;
                // Asked only now, because that wakes a hibernating region.
                if garbage.has_kept_deletes && !is_lagging && executor.catch_up(peer).await {
                    cursor.keeps_deletes = false;
                } else {
                    is_lagging |= garbage.has_kept_deletes;
                    remaining = garbage.remaining;
                }
            }
            Ok(None) => {}
            // The other regions must not wait for its repair.
            Err(error) if error.is_unreadable() => return Ok(false),
            Err(error) => return Err(error),
        }
        executor.clock().sleep(GC_PAUSE).await;
    }
    Ok(is_clean && !is_lagging)
}

/// Finds and removes one batch of garbage.
fn gc_step(
    engine: &dyn Engine,
    cursor: &GcCursor,
    safe_point: Timestamp,
) -> Result<GcBatch, Error> {
    let garbage = gc_range(&*engine.snapshot(), cursor, safe_point)?;
    if !garbage.batch.is_empty() {
        engine.write(&garbage.batch)?;
    }
    Ok(garbage)
}
