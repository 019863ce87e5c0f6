//! [`install`] and [`clear`]: atomic replacement and deletion of a region's data.
//!
//! A small change is one batch: deletes of the existing keys, the pairs of the snapshot, and the
//! records of the local family. A large one is an ingestion, which replaces whole ranges. Either is
//! atomic over all column families, including the region's own record, for readers and after a
//! crash.
//!
//! The caller must keep out other writers: the ranges belong to the loop that applies the region.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::{Cf, Engine, EngineError, EngineSnapshot, Op, Order, WriteBatch};

use super::REPLICATED_CFS;
use super::dir::ReceivedSnapshot;
use crate::knobs::SNAPSHOT_BATCH_MAX;

/// Method by which a change was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use = "a batch is durable with the next flush only"]
pub enum WriteMethod {
    /// Single batch: visible, and durable after the next flush of the engine.
    Batch,
    /// Single ingestion: visible and durable.
    Ingestion,
}

/// Replaces a region's data in `engine` by the pairs of `snapshot` and the records in `local`.
/// Deletes all other keys in the range of the snapshot and in `clear`.
///
/// `clear` has the ranges that the region had on this store and no other region owns now
/// ([`subtract`]); it is empty for a new peer. `local` has puts and deletes of the local column
/// family. The snapshot is [retired](ReceivedSnapshot::retire) at the end; the caller drops its
/// handle when the data is durable.
///
/// After an error, such as a damaged snapshot, nothing has changed, except that the effect of a
/// failed write is unknown ([`Engine::write`]).
///
/// # Panics
/// If `local` has other operations.
pub fn install(
    engine: &dyn Engine,
    snapshot: &ReceivedSnapshot,
    clear: &[KeyRange],
    local: WriteBatch,
) -> Result<WriteMethod, EngineError> {
    let local = records(&local);
    let ranges: Vec<_> = clear.iter().chain([&snapshot.meta().range]).cloned().collect();
    let wrote = write(engine, &ranges, Some(snapshot), &local)?;
    snapshot.retire();
    Ok(wrote)
}

/// Deletes all keys in `ranges` and applies `local`, which has puts and deletes of the local column
/// family.
///
/// # Panics
/// If `local` has other operations.
pub fn clear(
    engine: &dyn Engine,
    ranges: &[KeyRange],
    local: WriteBatch,
) -> Result<WriteMethod, EngineError> {
    write(engine, ranges, None, &records(&local))
}

/// Returns the new value of each local record, `None` for a delete.
fn records(local: &WriteBatch) -> BTreeMap<Bytes, Option<Bytes>> {
    let record = |op| match op {
        Op::Put { cf: Cf::Local, key, value } => {
            (Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)))
        }
        Op::Delete { cf: Cf::Local, key } => (Bytes::copy_from_slice(key), None),
        other => panic!("{other:?} is no put or delete in the local family"),
    };
    local.ops().map(record).collect()
}

/// Returns the parts of `range` outside of all `others`: the ranges to clear when other regions own
/// the rest.
pub fn subtract(range: &KeyRange, others: &[KeyRange]) -> Vec<KeyRange> {
    let mut parts = Vec::new();
    let mut rest = Some(range.clone());
    for other in merge_ranges(others) {
        let Some(left) = rest.take().filter(|left| !left.is_empty()) else {
            break;
        };
        if !left.overlaps(&other) {
            rest = Some(left);
            continue;
        }
        // The part before `other` is complete; the part after it may overlap the next one.
        if left.start() < other.start() {
            parts.extend(KeyRange::new(left.start().clone(), other.start().clone()));
        }
        let is_behind = !other.end().is_empty();
        rest = is_behind.then(|| KeyRange::new(other.end().clone(), left.end().clone())).flatten();
    }
    parts.extend(rest);
    parts.retain(|part| !part.is_empty());
    parts
}

/// Replaces the ranges by a batch if that is small, and else by an ingestion.
fn write(
    engine: &dyn Engine,
    ranges: &[KeyRange],
    snapshot: Option<&ReceivedSnapshot>,
    local: &BTreeMap<Bytes, Option<Bytes>>,
) -> Result<WriteMethod, EngineError> {
    let in_all_families = |range: KeyRange| REPLICATED_CFS.map(|cf| (cf, range.clone()));
    let replaced = Vec::from_iter(merge_ranges(ranges).into_iter().flat_map(in_all_families));
    let staged = snapshot.and_then(ReceivedSnapshot::take_staged);
    let file = snapshot.filter(|_| staged.is_none());
    let new_bytes = snapshot.map_or(0, |snapshot| snapshot.totals().bytes as usize);
    // Pairs that were staged are in tables already.
    if staged.is_none()
        && !SNAPSHOT_BATCH_MAX.is_exceeded(new_bytes)
        && let Some(mut batch) =
            delete_existing(&*engine.snapshot(), &replaced, SNAPSHOT_BATCH_MAX.get() - new_bytes)
                // An ingestion needs no old key, and makes a lost range readable again.
                .or_else(|error| if error.is_unreadable() { Ok(None) } else { Err(error) })?
    {
        add_all(file, local, |cf, key, value| {
            match value {
                Some(value) => batch.put(cf, key, value),
                None => batch.delete(cf, key),
            }
            Ok(())
        })?;
        return engine.write(&batch).map(|()| WriteMethod::Batch);
    }
    let mut ingestion = staged.unwrap_or_else(|| engine.begin_ingestion());
    add_all(file, local, |cf, key, value| ingestion.add(cf, key, value))?;
    ingestion.commit(&replaced).map(|()| WriteMethod::Ingestion)
}

/// Returns deletes of all keys in the ranges; `None` if they and the values that they would leave
/// to compactions exceed `budget` bytes.
fn delete_existing(
    view: &dyn EngineSnapshot,
    ranges: &[(Cf, KeyRange)],
    budget: usize,
) -> Result<Option<WriteBatch>, EngineError> {
    let mut batch = WriteBatch::new();
    let mut value_bytes = 0;
    for (cf, range) in ranges {
        let mut keys = view.iter(*cf, range, Order::Forward);
        while let Some((key, value_len)) = keys.next_key()? {
            batch.delete(*cf, &key);
            value_bytes += value_len;
            if batch.size() + value_bytes > budget {
                return Ok(None);
            }
        }
    }
    Ok(Some(batch))
}

/// Passes the pairs of a snapshot's file to `add`, and then the local records.
fn add_all(
    file: Option<&ReceivedSnapshot>,
    local: &BTreeMap<Bytes, Option<Bytes>>,
    mut add: impl FnMut(Cf, &[u8], Option<&[u8]>) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    if let Some(mut pairs) = file.map(ReceivedSnapshot::pairs).transpose()? {
        while let Some((cf, key, value)) = pairs.next_pair()? {
            add(cf, &key, Some(&value))?;
        }
    }
    local.iter().try_for_each(|(key, value)| add(Cf::Local, key, value.as_deref()))
}

/// Sorts ranges, merges overlapping ones and drops empty ones.
fn merge_ranges(ranges: &[KeyRange]) -> Vec<KeyRange> {
    let mut sorted: Vec<_> = ranges.iter().filter(|range| !range.is_empty()).collect();
    sorted.sort_by(|a, b| a.start().cmp(b.start()));
    let mut merged: Vec<KeyRange> = Vec::new();
    for range in sorted {
        match merged.last_mut() {
            Some(last) if last.end().is_empty() => break,
            Some(last) if range.start() <= last.end() => {
                let end = if range.end().is_empty() {
                    Bytes::new()
                } else {
                    range.end().clone().max(last.end().clone())
                };
                *last = KeyRange::new(last.start().clone(), end).expect("both ran forward");
            }
            _ => merged.push(range.clone()),
        }
    }
    merged
}
