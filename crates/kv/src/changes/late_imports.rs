//! Imports below timestamps that were read already, which change feeds cannot deliver in order.
//!
//! The client of an import chooses the commit timestamp, usually long before the versions are
//! written. A feed that has passed it by then would miss them without notice, so the store refuses
//! its next request. This knowledge is in memory only, and stays on the store that led the region.
//! It serves clients and clusters that are too old for the [range journal](crate::range_journal).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use kiva_base::{IgnorePoison, KeyRange, Timestamp};

use crate::knobs::LATE_IMPORTS_MAX;

/// Newest late imports of one store, by commit timestamp.
#[derive(Default)]
pub(crate) struct LateImports(Mutex<BTreeMap<Timestamp, LateImport>>);

struct LateImport {
    /// Encoded range that includes all written keys.
    range: KeyRange,
    /// Max-ts after the last write: reads above it see all versions.
    written_ts: Timestamp,
}

impl LateImports {
    /// Notes that versions of a bounded range may have been written. `max_ts` was read afterwards.
    pub(crate) fn on_written(&self, range: KeyRange, commit_ts: Timestamp, max_ts: Timestamp) {
        if max_ts < commit_ts {
            return;
        }
        let mut imports = self.imports();
        let first = || LateImport { range: range.clone(), written_ts: max_ts };
        let import = imports.entry(commit_ts).or_insert_with(first);
        import.range = import.range.hull(&range);
        import.written_ts = import.written_ts.max(max_ts);
        if LATE_IMPORTS_MAX.is_exceeded(imports.len()) {
            imports.pop_first();
        }
    }

    /// Returns an import that a read of `range` at `read_ts` should have seen, and may have missed
    /// because it began at `seen_at`: its commit timestamp, and the one above which reads see it.
    pub(crate) fn missed(
        &self,
        range: &KeyRange,
        read_ts: Timestamp,
        seen_at: Timestamp,
    ) -> Option<(Timestamp, Timestamp)> {
        let imports = self.imports();
        let mut visible = imports.range(..=read_ts);
        let found = visible.find(|(_, it)| seen_at <= it.written_ts && it.range.overlaps(range));
        found.map(|(commit_ts, import)| (*commit_ts, import.written_ts))
    }

    fn imports(&self) -> MutexGuard<'_, BTreeMap<Timestamp, LateImport>> {
        self.0.lock().ignore_poison()
    }
}
