//! Bulk writes, such as those of an import: log entries that become tables without a memtable.
//!
//! They are ordinary writes in the log, and each replica decides by itself how it applies them. A
//! background task writes the tables, and links them in one edit with the region's apply state.
//! Meanwhile the peer [holds later entries back](crate::peer), and other regions go on.

use kiva_base::RegionId;
use kiva_engine::{Cf, Engine, EngineError, Op, Size, WriteBatch, ops_of};
use kiva_raft::{Entry, Payload};

use crate::command::LogCommand;
use crate::limits::{INGEST_BYTES_MIN, INGEST_PAIRS_MIN};
use crate::meta::{self, ApplyState};

/// Family and key, with the value or `None` for a delete.
type BulkPair<'a> = ((Cf, &'a [u8]), Option<&'a [u8]>);

/// Returns true for an encoded command that is large, and begins with many committed versions.
pub(crate) fn is_bulk_write(command: &[u8]) -> bool {
    if command.len() < INGEST_BYTES_MIN {
        return false;
    }
    let Ok(LogCommand::Write { batches, .. }) = LogCommand::decode(command) else { return false };
    let ops = batches.into_iter().flat_map(ops_of).take(INGEST_PAIRS_MIN);
    ops.filter(|op| matches!(op, Ok(Op::Put { cf: Cf::Write | Cf::Value, .. }))).count()
        == INGEST_PAIRS_MIN
}

/// Returns true if an entry is a write to this version of a range, and tables can hold all of it.
pub(crate) fn can_ingest(entry: &Entry, range_version: u64) -> bool {
    write_of(entry)
        .is_some_and(|(version, mut all)| version == range_version && all.all(|it| it.is_some()))
}

/// Applies an entry durably. `state` is that of the region afterwards.
pub(crate) fn ingest(
    engine: &dyn Engine,
    region: RegionId,
    entry: &Entry,
    state: ApplyState,
) -> Result<Size, EngineError> {
    let mut local = WriteBatch::new();
    meta::save_apply_state(region, state, &mut local);
    let pairs = write_of(entry).and_then(|(_, pairs)| pairs.collect::<Option<Vec<_>>>());
    let mut pairs = pairs.ok_or(EngineError::Malformed("an entry that cannot be ingested"))?;
    let written = Size { bytes: entry.size() as u64, keys: pairs.len() as u64 };
    pairs.extend(local.ops().filter_map(pair_of));
    // Stable, because the last operation on a key wins.
    pairs.sort_by_key(|((cf, key), _)| (cf.byte(), *key));
    let mut ingestion = engine.begin_ingestion();
    for ((cf, key), value) in pairs.chunk_by(|a, b| a.0 == b.0).filter_map(<[_]>::last) {
        ingestion.add(*cf, key, *value)?;
    }
    ingestion.commit(&[]).map(|()| written)
}

/// Returns the version and the operations of a write.
fn write_of(entry: &Entry) -> Option<(u64, impl Iterator<Item = Option<BulkPair<'_>>>)> {
    let Payload::Command(command) = &entry.payload else { return None };
    let Ok(LogCommand::Write { version, batches }) = LogCommand::decode(command) else {
        return None;
    };
    Some((version, batches.into_iter().flat_map(ops_of).map(|op| pair_of(op.ok()?))))
}

/// Converts an operation, unless it deletes a range, or changes a lock, which the observer tracks.
fn pair_of(op: Op<'_>) -> Option<BulkPair<'_>> {
    match op {
        Op::Put { cf, key, value } if cf != Cf::Lock => Some(((cf, key), Some(value))),
        Op::Delete { cf, key } if cf != Cf::Lock => Some(((cf, key), None)),
        _ => None,
    }
}
