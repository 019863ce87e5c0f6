//! Manual compaction of the keys with a prefix, in steps between which the store keeps no state.
//!
//! ```text
//! flush ─▶ each family's range, slice by slice ─▶ garbage collection of blob files
//! ```

use bytes::Bytes;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{Key, KeyRange};
use kiva_engine::{Cf, Engine, EngineError, ReclaimEffort};

/// Compaction of the raw and the transactional keys with a prefix each.
pub struct ManualCompaction {
    /// Stored ranges, in the order of the work.
    spans: Vec<(Cf, KeyRange)>,
}

/// Result of a step.
#[derive(Debug)]
pub struct CompactionProgress {
    /// Number of the next span, and the key within it; empty after the last step.
    pub position: Bytes,
    /// Estimate of the data that is still to be compacted.
    pub remaining_bytes: u64,
}

impl ManualCompaction {
    /// Creates the compaction. An empty prefix stands for all keys.
    pub fn new(api: ApiVersion, raw_prefix: &Key, txn_prefix: &Key) -> Self {
        let stored = |mode, prefix: &Key| {
            let end = Key(KeyRange::prefix(prefix.0.clone()).end().clone());
            api.stored_range(mode, prefix, &end).expect("a prefix is below its end")
        };
        let raw = stored(KeyMode::Raw, raw_prefix);
        let txn = stored(KeyMode::Txn, txn_prefix);
        let ranges = if raw.overlaps(&txn) { vec![raw.hull(&txn)] } else { vec![raw, txn] };
        let spans = Cf::OF_CLIENTS.iter().flat_map(|cf| ranges.iter().map(|it| (*cf, it.clone())));
        Self { spans: spans.collect() }
    }

    /// Runs the step at a position, which is empty at first. Slow: call it on a background thread.
    pub fn step(
        &self,
        engine: &dyn Engine,
        position: &Bytes,
    ) -> Result<CompactionProgress, EngineError> {
        let Some(&number) = position.first() else {
            engine.flush()?;
            return Ok(self.progress(engine, 0, &[]));
        };
        let Some((cf, range)) = self.rest_of(number, &position[1..]) else {
            let has_more = engine.reclaim_space(ReclaimEffort::Moderate)? > 0;
            let position = if has_more { position.clone() } else { Bytes::new() };
            return Ok(CompactionProgress { position, remaining_bytes: 0 });
        };
        Ok(match engine.compact_range(cf, &range)? {
            Some(rest) => self.progress(engine, number, rest.start()),
            None => self.progress(engine, number + 1, &[]),
        })
    }

    /// Returns the part of a span from a key on.
    fn rest_of(&self, number: u8, key: &[u8]) -> Option<(Cf, KeyRange)> {
        let (cf, range) = self.spans.get(usize::from(number))?;
        let from = KeyRange::new(Bytes::copy_from_slice(key), Bytes::new())?;
        Some((*cf, range.intersect(&from)))
    }

    fn progress(&self, engine: &dyn Engine, number: u8, key: &[u8]) -> CompactionProgress {
        let later = self.spans.iter().skip(usize::from(number) + 1).cloned();
        let spans = self.rest_of(number, key).into_iter().chain(later);
        CompactionProgress {
            position: [&[number], key].concat().into(),
            remaining_bytes: spans.map(|(cf, it)| engine.approximate_size(cf, &it).bytes).sum(),
        }
    }
}
