//! [`install`] and [`clear`]: atomic replacement and deletion of a region's data.
//!
//! Both produce one sorted stream on the fly:
//!
//! ```text
//! existing keys              a  b     d     f     in the ranges to be cleared
//! pairs of the snapshot         b  c  d
//! stream                    -a  b  c  d    -f     then the records of the local family
//! ```
//!
//! A small stream is written as one batch, a large one is ingested. Either is atomic over all
//! column families, including the region's own record, for readers and after a crash.
//!
//! The caller must keep out other writers: the ranges belong to the loop that applies the region.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::sync::Arc;
use std::vec;

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::{
    Cf, Engine, EngineError, EngineSnapshot, Iter, Op, Order, SortedItem, SortedItems, WriteBatch,
};

use super::REPLICATED_CFS;
use super::dir::ReceivedSnapshot;
use super::reader::SnapshotPairs;
use crate::limits::SNAPSHOT_BATCH_MAX;

/// Method by which a stream was written.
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
    let view = engine.snapshot();
    let stream = || InstallStream::new(&view, &ranges, Some(snapshot.pairs()?), &local);
    let wrote = if snapshot.totals().bytes >= SNAPSHOT_BATCH_MAX as u64 {
        engine.ingest(&mut stream()?)?;
        WriteMethod::Ingestion
    } else {
        write(engine, stream)?
    };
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
    let local = records(&local);
    let view = engine.snapshot();
    write(engine, || InstallStream::new(&view, ranges, None, &local))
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

/// Writes a small stream as one batch, and ingests a large one. `stream` is called again if the
/// first turns out to be too large for a batch.
fn write<'a>(
    engine: &dyn Engine,
    stream: impl Fn() -> Result<InstallStream<'a>, EngineError>,
) -> Result<WriteMethod, EngineError> {
    let mut batch = WriteBatch::new();
    let mut items = stream()?;
    while let Some(item) = items.next()? {
        match &item.value {
            Some(value) => batch.put(item.cf, &item.key, value),
            None => batch.delete(item.cf, &item.key),
        }
        if batch.size() > SNAPSHOT_BATCH_MAX {
            drop((batch, items));
            engine.ingest(&mut stream()?)?;
            return Ok(WriteMethod::Ingestion);
        }
    }
    engine.write(&batch)?;
    Ok(WriteMethod::Batch)
}

/// Sorted stream for an ingestion: deletes of existing keys, pairs of a snapshot, and local
/// records.
struct InstallStream<'a> {
    existing: ExistingKeys,
    /// Next existing key.
    old: Option<(Cf, Bytes)>,
    pairs: Option<SnapshotPairs>,
    /// Next pair of the snapshot.
    new: Option<(Cf, Bytes, Bytes)>,
    local: Box<dyn Iterator<Item = (&'a Bytes, &'a Option<Bytes>)> + 'a>,
}

impl<'a> InstallStream<'a> {
    fn new(
        view: &Arc<dyn EngineSnapshot>,
        ranges: &[KeyRange],
        pairs: Option<SnapshotPairs>,
        local: &'a BTreeMap<Bytes, Option<Bytes>>,
    ) -> Result<Self, EngineError> {
        let mut merged = Self {
            existing: ExistingKeys::new(view.clone(), merge_ranges(ranges)),
            old: None,
            pairs,
            new: None,
            local: Box::new(local.iter()),
        };
        merged.old = merged.existing.next()?;
        merged.advance()?;
        Ok(merged)
    }

    fn advance(&mut self) -> Result<(), EngineError> {
        self.new = match &mut self.pairs {
            Some(pairs) => pairs.next_pair()?,
            None => None,
        };
        Ok(())
    }
}

impl SortedItems for InstallStream<'_> {
    fn next(&mut self) -> Result<Option<SortedItem>, EngineError> {
        let old = self.old.as_ref().map(|(cf, key)| (*cf, key));
        let new = self.new.as_ref().map(|(cf, key, _)| (*cf, key));
        let (takes_old, takes_new) = match (old, new) {
            (None, None) => {
                let local = self.local.next();
                return Ok(local.map(|(key, value)| SortedItem {
                    cf: Cf::Local,
                    key: key.clone(),
                    value: value.clone(),
                }));
            }
            (Some(_), None) => (true, false),
            (None, Some(_)) => (false, true),
            // For a key in both, only the new value counts.
            (Some(old), Some(new)) => (old <= new, new <= old),
        };
        let mut item = None;
        if takes_old {
            item = self.old.take().map(|(cf, key)| SortedItem { cf, key, value: None });
            self.old = self.existing.next()?;
        }
        if takes_new {
            let new = self.new.take();
            item = new.map(|(cf, key, value)| SortedItem { cf, key, value: Some(value) });
            self.advance()?;
        }
        Ok(item)
    }
}

/// Iterator over the existing keys in some ranges, by column family and key.
struct ExistingKeys {
    view: Arc<dyn EngineSnapshot>,
    places: Peekable<vec::IntoIter<(Cf, KeyRange)>>,
    iter: Option<Box<dyn Iter>>,
}

impl ExistingKeys {
    /// Creates the iterator. The ranges are sorted and do not overlap.
    fn new(view: Arc<dyn EngineSnapshot>, ranges: Vec<KeyRange>) -> Self {
        let in_family = |cf| ranges.iter().map(move |range| (cf, range.clone()));
        let places: Vec<_> = REPLICATED_CFS.into_iter().flat_map(in_family).collect();
        Self { view, places: places.into_iter().peekable(), iter: None }
    }

    fn next(&mut self) -> Result<Option<(Cf, Bytes)>, EngineError> {
        while let Some((cf, range)) = self.places.peek() {
            let view = &self.view;
            let keys = self.iter.get_or_insert_with(|| view.iter(*cf, range, Order::Forward));
            if let Some((key, _)) = keys.next()? {
                return Ok(Some((*cf, key)));
            }
            self.iter = None;
            self.places.next();
        }
        Ok(None)
    }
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
