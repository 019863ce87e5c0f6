//! Replay of the entries that a stopped replica has in its log and has not applied.

use kiva_base::KeyRange;
use kiva_engine::{Engine, EngineError, Op, WriteBatch, ops_of};
use kiva_raft::{EntryId, Index, Payload};
use kiva_raftlog::RegionLog;

use crate::command::LogCommand;
use crate::flashback::apply_flashback_step;
use crate::knobs::APPLY_BATCH_MAX;
use crate::membership::apply_membership_change;
use crate::merge::apply_merge_step;
use crate::meta::RegionRecord;
use crate::split::apply_split;

/// Returns the last entry of a replica: the one before the first that cannot be read, and at least
/// `applied`. Reads the entries after that one.
pub fn last_entry(log: &RegionLog, applied: EntryId) -> EntryId {
    // A log that does not continue the data is from before a snapshot, or from an older copy.
    if log.term(applied.index) != Ok(applied.term) {
        return applied;
    }
    // Entries after a lost item may belong to another history than those before it.
    let lost_item = log.damage().filter(|damage| damage.is_state_lost).map(|damage| damage.index);
    let end = lost_item.into_iter().fold(log.last().index.next(), Ord::min);
    let mut last = applied;
    let mut page_bytes = APPLY_BATCH_MAX.get();
    while last.index.next() < end {
        match log.entries(last.index.next(), end, page_bytes) {
            Ok(page) => last = page.last().expect("a page has an entry").id(),
            // The error may be about a later entry of the page.
            Err(_) if page_bytes > 0 => page_bytes = 0,
            Err(_) => break,
        }
    }
    last
}

/// Returns true if a log had entries after its [`last_entry`].
pub fn has_lost_entries(log: &RegionLog, last: EntryId) -> bool {
    log.damage().is_some_and(|it| it.is_state_lost || last.index < log.last().index)
}

/// Writes the data of the entries after `applied` and up to `last` to the engine, as far as it is
/// in the range of `record`, and returns the record that they lead to. Records are not written:
/// changes of the region only decide which writes count, as they do in the apply loop.
pub fn replay(
    engine: &dyn Engine,
    log: &RegionLog,
    record: &RegionRecord,
    [applied, last]: [Index; 2],
) -> Result<RegionRecord, EngineError> {
    let range = &record.region.range;
    let mut record = record.clone();
    let mut next = applied.next();
    while next <= last {
        let entries = log.entries(next, next.next(), APPLY_BATCH_MAX.get()).map_err(|error| {
            let path = format!("entry {next} in the log of region {}", log.id()).into();
            EngineError::Damaged { path, reason: error.to_string() }
        })?;
        for entry in &entries {
            let changed = match &entry.payload {
                Payload::Empty => None,
                Payload::Membership(change) => apply_membership_change(&record, change).ok(),
                Payload::Command(bytes) => {
                    let command = LogCommand::decode(bytes)
                        .map_err(|_| EngineError::Malformed("a log entry with an invalid command"));
                    apply(engine, &record, command?, range)?
                }
            };
            record = changed.unwrap_or(record);
        }
        next = next.next();
    }
    Ok(record)
}

/// Applies a command. Returns the new record if it changes the region.
fn apply(
    engine: &dyn Engine,
    record: &RegionRecord,
    command: LogCommand<'_>,
    range: &KeyRange,
) -> Result<Option<RegionRecord>, EngineError> {
    Ok(match command {
        LogCommand::Write { version, batches } => {
            if version == record.region.epoch.version && record.merge_target().is_none() {
                let mut batch = WriteBatch::new();
                for op in batches.into_iter().flat_map(ops_of) {
                    add_in_range(op?, range, &mut batch);
                }
                engine.write(&batch)?;
            }
            None
        }
        LogCommand::Split(split) => {
            apply_split(record, &split).ok().and_then(|pieces| pieces.into_iter().next())
        }
        LogCommand::Merge(step) => apply_merge_step(record, &step).ok(),
        LogCommand::Flashback(epoch, step) => apply_flashback_step(record, epoch, step).ok(),
        LogCommand::CompactLog { .. } | LogCommand::Compare { .. } => None,
    })
}

/// Adds the part of an operation that is in `range`. After a merge, the rest belongs to another
/// replica.
fn add_in_range(op: Op<'_>, range: &KeyRange, batch: &mut WriteBatch) {
    match op {
        Op::Put { cf, key, value } if range.contains(key) => batch.put(cf, key, value),
        Op::Delete { cf, key } if range.contains(key) => batch.delete(cf, key),
        Op::DeleteRange { cf, start, end } => {
            let deleted = KeyRange::new(start.to_vec(), end.to_vec());
            let inside = deleted.map(|it| it.intersect(range)).filter(|it| !it.is_empty());
            if let Some(inside) = &inside {
                batch.delete_range(cf, inside);
            }
        }
        Op::Put { .. } | Op::Delete { .. } => {}
    }
}
