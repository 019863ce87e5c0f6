//! Adapter that runs Kiva's compaction filters inside `lsm-tree`: a removed pair leaves a
//! tombstone.
//!
//! It is also the only hook into a running compaction. When the engine closes, the next pair aborts
//! the compaction with an error, and the next opening removes its partial output.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lsm_tree::compaction::filter::Context;
use lsm_tree::compaction::{
    CompactionFilter as LibraryFilter, Factory as LibraryFilterFactory, ItemAccessor,
    Verdict as LibraryVerdict,
};

use super::table_sync::TableSyncer;
use crate::{Cf, CompactionFilter, CompactionFilterFactory, FilterDecision};

/// Creates one adapter per compaction.
///
/// A filter that panics ends its thread, and with it the engine. Its shared state is not used after
/// that, hence `AssertUnwindSafe`.
pub(super) struct FilterAdapterFactory {
    filter: AssertUnwindSafe<Option<Arc<dyn CompactionFilterFactory>>>,
    closing: Arc<AtomicBool>,
    syncer: Option<TableSyncer>,
}

/// The filter of one compaction.
struct FilterAdapter {
    filter: Option<Box<dyn CompactionFilter>>,
    closing: Arc<AtomicBool>,
    syncer: Option<TableSyncer>,
}

impl FilterAdapterFactory {
    pub(super) fn new(
        filter: Option<Arc<dyn CompactionFilterFactory>>,
        closing: Arc<AtomicBool>,
        syncer: Option<TableSyncer>,
    ) -> Self {
        Self { filter: AssertUnwindSafe(filter), closing, syncer }
    }
}

impl LibraryFilterFactory for FilterAdapterFactory {
    fn name(&self) -> &str {
        "kiva"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn LibraryFilter> {
        let filter = self.filter.as_ref().map(|filter| Arc::clone(filter).create_filter());
        Box::new(FilterAdapter {
            filter,
            closing: Arc::clone(&self.closing),
            syncer: self.syncer.clone(),
        })
    }
}

impl LibraryFilter for FilterAdapter {
    fn filter_item(
        &mut self,
        item: ItemAccessor<'_>,
        _: &Context,
    ) -> lsm_tree::Result<LibraryVerdict> {
        if self.closing.load(Ordering::Relaxed) {
            return Err(io::Error::from(io::ErrorKind::Interrupted).into());
        }
        if let Some(syncer) = &mut self.syncer {
            syncer.on_pair(item.key().len() + item.value()?.len());
        }
        let Some(filter) = &mut self.filter else {
            return Ok(LibraryVerdict::Keep);
        };
        let Some((&family, key)) = item.key().split_first() else {
            return Ok(LibraryVerdict::Keep);
        };
        let Some(cf) = Cf::from_byte(family) else {
            return Ok(LibraryVerdict::Keep);
        };
        // `Destroy` would uncover older versions in tables below; `Remove` leaves a tombstone.
        Ok(match filter.decide(cf, key, &item.value()?.into()) {
            FilterDecision::Keep => LibraryVerdict::Keep,
            FilterDecision::Remove => LibraryVerdict::Remove,
        })
    }
}
