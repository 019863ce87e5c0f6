//! [`GcCompactionFilter`]: garbage collection during compactions of the engine.
//!
//! The [GC worker](crate::gc) finds all garbage, but at a cost: it reads the records and writes
//! deletes, which must be compacted too. A compaction that reads a record anyway can drop it for
//! free. Under a steady load of updates most old versions are dropped that way before the GC worker
//! reaches them.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use kiva_base::api_version::ApiVersion;
use kiva_base::{Clock, IgnorePoison};
use kiva_engine::{Cf, CompactionFilter, CompactionFilterFactory, FilterDecision, VersionKind};
use kiva_raftstore::gc_watermark::GcWatermark;
use kiva_txn::gc::CompactionGc;
use kiva_txn::write::Write;

use crate::raw::{HEADER_SIZE_MAX, expiry_of_pair, has_expired};

/// Drops expired raw values, and versions below the GC watermark that no read needs.
pub struct GcCompactionFilter {
    api: ApiVersion,
    limits: Mutex<Option<GarbageLimits>>,
}

/// Sources of the times before which data is garbage.
#[derive(Clone)]
struct GarbageLimits {
    gc_watermark: Arc<GcWatermark>,
    clock: Arc<dyn Clock>,
}

impl GcCompactionFilter {
    /// Creates a filter for a store of this API version. The engine is opened with the filter, but
    /// the GC watermark is read from the engine; so everything is kept until [`Self::connect`] is
    /// called.
    pub fn new(api: ApiVersion) -> Self {
        Self { api, limits: Mutex::default() }
    }

    /// Sets the GC watermark, whose later changes are followed, and the clock by which raw values
    /// expire.
    pub fn connect(&self, gc_watermark: &Arc<GcWatermark>, clock: Arc<dyn Clock>) {
        *self.limits() = Some(GarbageLimits { gc_watermark: gc_watermark.clone(), clock });
    }

    fn limits(&self) -> MutexGuard<'_, Option<GarbageLimits>> {
        // No update can leave inconsistent data behind.
        self.limits.lock().ignore_poison()
    }
}

impl CompactionFilterFactory for GcCompactionFilter {
    fn header_len(&self, cf: Cf) -> Option<usize> {
        (cf != Cf::Write).then_some(if self.api.has_ttl() { HEADER_SIZE_MAX } else { 0 })
    }

    fn now(&self) -> Option<u64> {
        let now_s = || self.limits().as_ref().map_or(0, |it| it.clock.wall_ms() / 1_000);
        self.api.has_ttl().then(now_s)
    }

    fn expiry(&self, cf: Cf, key: &[u8], header: &[u8]) -> Option<u64> {
        expiry_of_pair(self.api, cf, key, header)
    }

    fn version_kind(&self, value: &[u8]) -> Option<VersionKind> {
        Write::version_kind(value)
    }

    fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter> {
        let api = self.api;
        let limits = self.limits().clone();
        let now_s = limits.as_ref().map_or(0, |it| it.clock.wall_ms() / 1_000);
        let watermark = limits.map(|it| it.gc_watermark.get());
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
