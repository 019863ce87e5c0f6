//! [`GcCompactionFilter`]: garbage collection during compactions of the engine.
//!
//! The [GC worker](crate::gc) finds all garbage, but at a cost: it reads the records and writes
//! deletes, which must be compacted too. A compaction that reads a record anyway can drop it for
//! free. Under a steady load of updates most old versions are dropped that way before the GC worker
//! reaches them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kiva_base::Clock;
use kiva_base::api_version::ApiVersion;
use kiva_engine::{Cf, CompactionFilter, CompactionFilterFactory, FilterDecision};
use kiva_raftstore::gc_watermark::GcWatermark;
use kiva_txn::gc::CompactionGc;

use crate::raw::{HEADER_SIZE_MAX, has_expired};

/// Drops expired raw values, and versions below the GC watermark that no read needs.
pub struct GcCompactionFilter {
    api: ApiVersion,
    clock: Arc<dyn Clock>,
    gc_watermark: Mutex<Option<Arc<GcWatermark>>>,
}

impl GcCompactionFilter {
    /// Creates a filter for a store of this API version. The engine is opened with the filter, but
    /// the GC watermark is read from the engine; so all versions are kept until
    /// [`Self::set_gc_watermark`] is called.
    pub fn new(api: ApiVersion, clock: Arc<dyn Clock>) -> Self {
        Self { api, clock, gc_watermark: Mutex::default() }
    }

    /// Sets the GC watermark, whose later changes are followed.
    pub fn set_gc_watermark(&self, watermark: &Arc<GcWatermark>) {
        *self.gc_watermark() = Some(Arc::clone(watermark));
    }

    fn gc_watermark(&self) -> MutexGuard<'_, Option<Arc<GcWatermark>>> {
        // No update can leave inconsistent data behind.
        self.gc_watermark.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CompactionFilterFactory for GcCompactionFilter {
    fn header_len(&self, cf: Cf) -> Option<usize> {
        (cf != Cf::Write).then_some(if self.api.has_ttl() { HEADER_SIZE_MAX } else { 0 })
    }

    fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter> {
        let (api, now_s) = (self.api, self.clock.wall_ms() / 1_000);
        let watermark = self.gc_watermark().as_ref().map(|watermark| watermark.get());
        // API version 1ttl has no transactions.
        let mut versions = watermark.filter(|_| api != ApiVersion::V1Ttl).map(CompactionGc::new);
        Box::new(move |cf: Cf, key: &[u8], value: &Bytes| {
            let is_garbage = match &mut versions {
                Some(versions) if cf == Cf::Write => versions.is_garbage(key, value),
                _ => has_expired(api, cf, key, value, now_s),
            };
            if is_garbage { FilterDecision::Remove } else { FilterDecision::Keep }
        })
    }
}
