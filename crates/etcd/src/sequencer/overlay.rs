//! Snapshot with the writes of a log entry on top, which it may or may not have already.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kiva_base::{KeyRange, Order};
use kiva_engine::{Cf, EngineError, EngineSnapshot, Iter, Op, WriteBatch, ops_of};

use crate::keys::bounds;

/// Values by key; `None` is a delete.
type FamilyWrites = BTreeMap<Bytes, Option<Bytes>>;

/// Writes of an entry. A family is indexed by its first read.
pub(super) struct EntryWrites {
    encoded: Bytes,
    families: [OnceLock<FamilyWrites>; Cf::ALL.len()],
}

impl EntryWrites {
    pub(super) fn new(entry: &WriteBatch) -> Arc<Self> {
        let encoded = Bytes::copy_from_slice(entry.as_bytes());
        Arc::new(Self { encoded, families: Default::default() })
    }

    pub(super) fn over(self: Arc<Self>, below: Arc<dyn EngineSnapshot>) -> Arc<dyn EngineSnapshot> {
        Arc::new(EntryOverlay { writes: self, below })
    }

    fn of(&self, cf: Cf) -> &FamilyWrites {
        self.families[cf.index()].get_or_init(|| {
            let share = |part| self.encoded.slice_ref(part);
            let ops = ops_of(&self.encoded).map(|op| op.expect("we have encoded it"));
            let writes = ops.filter(|op| op.cf() == cf).map(|op| match op {
                Op::Put { key, value, .. } => (share(key), Some(share(value))),
                Op::Delete { key, .. } => (share(key), None),
                Op::DeleteRange { .. } => unreachable!("the sequencer deletes key by key"),
            });
            // In order, so that the last write of a key wins.
            let mut family = FamilyWrites::new();
            family.extend(writes);
            family
        })
    }
}

struct EntryOverlay {
    writes: Arc<EntryWrites>,
    below: Arc<dyn EngineSnapshot>,
}

impl EngineSnapshot for EntryOverlay {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.writes.of(cf).get(key).cloned().map_or_else(|| self.below.get(cf, key), Ok)
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        let written = self.writes.of(cf).range::<[u8], _>(bounds(range));
        let mut written = Vec::from_iter(written.map(|(key, value)| (key.clone(), value.clone())));
        if order == Order::Forward {
            written.reverse();
        }
        let below = self.below.iter(cf, range, order);
        Box::new(EntryOverlayIter { written, below, peeked: None, order })
    }
}

struct EntryOverlayIter {
    /// The next one is last.
    written: Vec<(Bytes, Option<Bytes>)>,
    below: Box<dyn Iter>,
    peeked: Option<(Bytes, Bytes)>,
    order: Order,
}

impl Iter for EntryOverlayIter {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        loop {
            let stored =
                if self.peeked.is_some() { self.peeked.take() } else { self.below.next()? };
            let is_due = |(key, _): &mut (Bytes, _)| match (&stored, self.order) {
                (None, _) => true,
                (Some((stored, _)), Order::Forward) => *key <= *stored,
                (Some((stored, _)), Order::Reverse) => *key >= *stored,
            };
            let Some((key, value)) = self.written.pop_if(is_due) else { return Ok(stored) };
            self.peeked = stored.filter(|(stored, _)| *stored != key);
            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::split_mix;
    use kiva_engine::Engine;
    use kiva_engine::memory::MemoryEngine;

    use super::*;

    #[test]
    fn entries_on_a_snapshot_read_the_same_however_many_of_them_it_has() {
        let read = |view: &dyn EngineSnapshot| {
            let ranges = [KeyRange::ALL, KeyRange::EMPTY, KeyRange::new("b", "e").unwrap()];
            let scan = |range, order| {
                let mut pairs = view.iter(Cf::Write, range, order);
                Vec::from_iter(std::iter::from_fn(|| pairs.next().unwrap()))
            };
            let scans =
                ranges.each_ref().map(|it| [scan(it, Order::Forward), scan(it, Order::Reverse)]);
            (scans, b"abcdef".map(|key| view.get(Cf::Write, &[key]).unwrap()))
        };
        for mut seed in 0..100 {
            let engine = MemoryEngine::new();
            let mut snapshots = vec![];
            let mut entries = vec![];
            for _ in 0..4 {
                let mut entry = WriteBatch::new();
                for _ in 0..6 {
                    let [cf, key, value, ..] = split_mix::next(&mut seed).to_le_bytes();
                    let cf = if cf < 50 { Cf::Lock } else { Cf::Write };
                    let key = [b'a' + key % 6];
                    if value < 90 { entry.delete(cf, &key) } else { entry.put(cf, &key, &[value]) }
                }
                engine.write(&entry).unwrap();
                snapshots.push(engine.snapshot());
                entries.push(EntryWrites::new(&entry));
            }
            for snapshot in snapshots {
                let view = entries[1..].iter().fold(snapshot, |below, it| it.clone().over(below));
                assert_eq!(read(&*view), read(&*engine.snapshot()));
            }
        }
    }
}
