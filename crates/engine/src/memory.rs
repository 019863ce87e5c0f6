//! In-memory engine for tests and for the simulator, which decides how much a crash loses.
//!
//! Every key has a chain of versions, each with the number of the batch that wrote it. A snapshot
//! is such a number, and so are the other positions:
//!
//! ```text
//! batches   1   2   3   4   5   6   7   8
//!                   └ durable       │   └ written: its write failed and may have happened
//!                                   └ visible: seen by a new snapshot
//! ```
//!
//! A crash goes back to a number from `durable` to `written`, as the caller chooses. A version is
//! dropped when a newer one exists at or below the watermark: the lowest number that a crash or a
//! live snapshot can still ask for. Superseded versions are queued, so a write pays for the
//! versions it replaces and no operation walks the whole map.
//!
//! There is one lock. Nothing here depends on addresses, time or hashing, so equal calls give equal
//! results.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use kiva_base::KeyRange;

use crate::ingestion::AscendingKeys;
use crate::{
    Cf, CompactionFilterFactory, Engine, EngineError, EngineSnapshot, FilterDecision, Health,
    Ingestion, Iter, Op, Order, Size, WriteBatch,
};

/// Engine without a disk, which can crash on demand. A clone is another handle to the same engine.
#[derive(Clone, Default)]
pub struct MemoryEngine {
    shared: Arc<Shared>,
}

/// State shared by handles, snapshots and iterators.
#[derive(Default)]
struct Shared {
    /// Iterators take the lock for a few pairs at a time, so no writer waits for a scan.
    state: RwLock<State>,
    filter: Option<Arc<dyn CompactionFilterFactory>>,
}

/// Invariants:
/// - `durable <= visible <= written`, and the last two differ by at most one.
/// - The versions of a key ascend, and the newest at or below the watermark is a value.
/// - Every version except the only value of a key has an entry in `superseded` until it is dropped.
#[derive(Default)]
struct State {
    families: [BTreeMap<Bytes, VersionChain>; Cf::ALL.len()],
    durable: u64,
    visible: u64,
    written: u64,
    /// Live snapshots, by the number of the last batch they see.
    snapshots: BTreeMap<u64, usize>,
    /// Keys with versions to drop once no snapshot is below the number.
    superseded: VecDeque<(u64, Cf, Bytes)>,
    poison: Option<String>,
    fail_write: Option<FailedWrite>,
    fail_flush: bool,
    write_pressure: f64,
    is_cache_cold: bool,
}

/// Oldest first; `None` is a delete.
type VersionChain = Vec<(u64, Option<Bytes>)>;

/// Outcome of a write that is made to fail. The caller of the write cannot tell the two apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailedWrite {
    /// The write did not happen.
    Lost,
    /// The write counts among the unsynced batches that may survive a crash.
    Happened,
}

impl MemoryEngine {
    /// Creates an empty engine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty engine with a filter for [`compact`](Self::compact).
    pub fn with_filter(filter: Arc<dyn CompactionFilterFactory>) -> Self {
        Self { shared: Arc::new(Shared { state: RwLock::default(), filter: Some(filter) }) }
    }

    /// Number of batches that a crash would lose at most.
    pub fn unsynced(&self) -> usize {
        let state = self.shared.read();
        (state.written - state.durable) as usize
    }

    /// Crashes the engine and returns its successor, in which the first `survivors` of the
    /// [unsynced](Self::unsynced) batches are present. The old engine is poisoned; its snapshots
    /// stay readable.
    ///
    /// # Panics
    /// When `survivors` exceeds the number of unsynced batches.
    #[must_use]
    pub fn crash(&self, survivors: usize) -> Self {
        let mut state = self.shared.write();
        let last = state.durable + survivors as u64;
        assert!(
            last <= state.written,
            "{survivors} batches cannot survive of {} unsynced ones",
            state.written - state.durable
        );
        state.poison.get_or_insert_with(|| "it crashed".to_owned());
        let mut found = State { durable: last, visible: last, written: last, ..State::default() };
        for (after, before) in found.families.iter_mut().zip(&state.families) {
            *after = before
                .iter()
                .filter_map(|(key, versions)| {
                    let value = value_at(versions, last)?.clone();
                    Some((key.clone(), vec![(last, Some(value))]))
                })
                .collect();
        }
        Self {
            shared: Arc::new(Shared {
                state: RwLock::new(found),
                filter: self.shared.filter.clone(),
            }),
        }
    }

    /// Makes the next write or ingestion fail, which poisons the engine.
    pub fn fail_next_write(&self, outcome: FailedWrite) {
        self.shared.write().fail_write = Some(outcome);
    }

    /// Makes the next flush fail, which poisons the engine. Nothing becomes durable.
    pub fn fail_next_flush(&self) {
        self.shared.write().fail_flush = true;
    }

    /// Sets the result of [`Engine::write_pressure`].
    pub fn set_write_pressure(&self, pressure: f64) {
        self.shared.write().write_pressure = pressure;
    }

    /// Makes all reads count as [disk reads](crate::without_disk_reads), or none.
    pub fn set_cache_cold(&self, is_cold: bool) {
        self.shared.write().is_cache_cold = is_cold;
    }

    /// Passes every current pair to the filter, and deletes those it removes. Snapshots keep them.
    /// All earlier writes are durable afterwards, because a compaction works on tables.
    pub fn compact(&self) -> Result<(), EngineError> {
        let Some(filter) = &self.shared.filter else {
            return Ok(());
        };
        let state = &mut *self.shared.write();
        let mut filter = Arc::clone(filter).create_filter();
        let mut removed = WriteBatch::new();
        for (cf, family) in Cf::ALL.into_iter().zip(&state.families) {
            for (key, versions) in family {
                let value = value_at(versions, state.visible);
                if value.is_some_and(|it| filter.decide(cf, key, it) == FilterDecision::Remove) {
                    removed.delete(cf, key);
                }
            }
        }
        state.commit(&removed)?;
        state.durable = state.visible;
        state.drop_old_versions();
        Ok(())
    }

    /// Number of stored versions: the cost of snapshots and unsynced batches.
    pub fn versions(&self) -> usize {
        let state = self.shared.read();
        state.families.iter().flat_map(BTreeMap::values).map(Vec::len).sum()
    }

    fn snapshot_at(&self, batch: fn(&State) -> u64) -> Arc<dyn EngineSnapshot> {
        let mut state = self.shared.write();
        let number = batch(&state);
        *state.snapshots.entry(number).or_default() += 1;
        drop(state);
        Arc::new(MemorySnapshot(PinnedBatch { shared: Arc::clone(&self.shared), number }))
    }
}

impl Engine for MemoryEngine {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        self.snapshot_at(|state| state.visible)
    }

    fn durable_snapshot(&self) -> Option<Arc<dyn EngineSnapshot>> {
        Some(self.snapshot_at(|state| state.durable))
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        batch.check()?;
        self.shared.write().commit(batch)
    }

    fn flush(&self) -> Result<(), EngineError> {
        let mut state = self.shared.write();
        state.check_poison()?;
        if std::mem::take(&mut state.fail_flush) {
            return Err(state.fail("sync"));
        }
        state.durable = state.visible;
        state.drop_old_versions();
        Ok(())
    }

    fn begin_ingestion(&self) -> Box<dyn Ingestion> {
        let (keys, pairs) = Default::default();
        Box::new(MemoryIngestion { shared: self.shared.clone(), keys, pairs })
    }

    fn approximate_size(&self, cf: Cf, range: &KeyRange) -> Size {
        let state = self.shared.read();
        state.families[cf.index()]
            .range::<[u8], _>(bounds(range))
            .filter_map(|(key, versions)| {
                Some(key.len() + value_at(versions, state.visible)?.len())
            })
            .fold(Size::default(), |all, pair| all.plus(Size { bytes: pair as u64, keys: 1 }))
    }

    fn write_pressure(&self) -> f64 {
        self.shared.read().write_pressure
    }

    fn health(&self) -> Health {
        match self.shared.read().poison {
            Some(_) => Health::Poisoned,
            None => Health::Good,
        }
    }
}

struct MemoryIngestion {
    shared: Arc<Shared>,
    keys: AscendingKeys,
    pairs: WriteBatch,
}

impl Ingestion for MemoryIngestion {
    fn add(&mut self, cf: Cf, key: &[u8], value: Option<&[u8]>) -> Result<(), EngineError> {
        self.keys.check(cf, key, value)?;
        match value {
            Some(value) => self.pairs.put(cf, key, value),
            None => self.pairs.delete(cf, key),
        }
        Ok(())
    }

    fn commit(self: Box<Self>, replaced: &[(Cf, KeyRange)]) -> Result<(), EngineError> {
        let mut batch = WriteBatch::new();
        for (cf, range) in replaced {
            batch.delete_range(*cf, range);
        }
        batch.append(&self.pairs);
        let mut state = self.shared.write();
        state.commit(&batch)?;
        state.durable = state.visible;
        state.drop_old_versions();
        Ok(())
    }
}

impl Shared {
    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().expect("no panic while locked")
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().expect("no panic while locked")
    }
}

impl State {
    fn check_poison(&self) -> Result<(), EngineError> {
        match &self.poison {
            Some(reason) => Err(EngineError::Poisoned { reason: reason.clone() }),
            None => Ok(()),
        }
    }

    /// Fails like a disk, so that callers first see an error other than `Poisoned`.
    fn fail(&mut self, action: &'static str) -> EngineError {
        let error = EngineError::Io {
            action,
            path: PathBuf::from("memory"),
            source: io::Error::other("injected failure"),
        };
        self.poison = Some(error.to_string());
        error
    }

    fn commit(&mut self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.check_poison()?;
        if self.fail_write == Some(FailedWrite::Lost) {
            return Err(self.fail("write to"));
        }
        if batch.is_empty() {
            return Ok(());
        }
        self.written += 1;
        for op in batch.ops() {
            match op {
                Op::Put { cf, key, value } => self.put(cf, key, value),
                Op::Delete { cf, key } => self.delete(cf, key),
                Op::DeleteRange { cf, start, end } => self.delete_range(cf, start, end),
            }
        }
        if self.fail_write.is_some() {
            return Err(self.fail("write to"));
        }
        self.visible = self.written;
        self.drop_old_versions();
        Ok(())
    }

    fn put(&mut self, cf: Cf, key: &[u8], value: &[u8]) {
        let value = Some(Bytes::copy_from_slice(value));
        let family = &mut self.families[cf.index()];
        if let Some((key, versions)) = entry(family, key) {
            add(versions, self.written, value);
            self.superseded.push_back((self.written, cf, key));
        } else {
            family.insert(Bytes::copy_from_slice(key), vec![(self.written, value)]);
        }
    }

    fn delete(&mut self, cf: Cf, key: &[u8]) {
        if let Some((key, versions)) = entry(&mut self.families[cf.index()], key) {
            add(versions, self.written, None);
            self.superseded.push_back((self.written, cf, key));
        }
    }

    fn delete_range(&mut self, cf: Cf, start: &[u8], end: &[u8]) {
        let range = (Bound::Included(start), upper_bound(end));
        if !end.is_empty() && end <= start {
            return;
        }
        for (key, versions) in self.families[cf.index()].range_mut::<[u8], _>(range) {
            if value_at(versions, self.written).is_some() {
                add(versions, self.written, None);
                self.superseded.push_back((self.written, cf, key.clone()));
            }
        }
    }

    /// Drops versions that no snapshot or crash can reach.
    fn drop_old_versions(&mut self) {
        let oldest = self.snapshots.keys().next().copied();
        let watermark = oldest.map_or(self.durable, |oldest| oldest.min(self.durable));
        while let Some((number, ..)) = self.superseded.front() {
            if *number > watermark {
                break;
            }
            let (_, cf, key) = self.superseded.pop_front().expect("the queue is not empty");
            let family = &mut self.families[cf.index()];
            let Some(versions) = family.get_mut(&key) else {
                continue;
            };
            let below = versions.partition_point(|(number, _)| *number <= watermark);
            let last_is_value = below > 0 && versions[below - 1].1.is_some();
            versions.drain(..below - usize::from(last_is_value));
            if versions.is_empty() {
                family.remove(&key);
            }
        }
    }
}

/// Finds the versions of a key, and the key in its stored buffer.
fn entry<'a>(
    family: &'a mut BTreeMap<Bytes, VersionChain>,
    key: &[u8],
) -> Option<(Bytes, &'a mut VersionChain)> {
    let (key, versions) =
        family.range_mut::<[u8], _>((Bound::Included(key), Bound::Included(key))).next()?;
    Some((key.clone(), versions))
}

/// Adds a version. Within one batch the last operation on a key wins.
fn add(versions: &mut VersionChain, number: u64, value: Option<Bytes>) {
    match versions.last_mut() {
        Some((last, slot)) if *last == number => *slot = value,
        _ => versions.push((number, value)),
    }
}

/// The value visible at `number`.
fn value_at(versions: &VersionChain, number: u64) -> Option<&Bytes> {
    let below = versions.partition_point(|(at, _)| *at <= number);
    versions[..below].last()?.1.as_ref()
}

fn bounds(range: &KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Included(range.start()), upper_bound(range.end()))
}

fn upper_bound(end: &[u8]) -> Bound<&[u8]> {
    if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) }
}

/// A batch number that must stay readable, registered in the state until it is dropped.
struct PinnedBatch {
    shared: Arc<Shared>,
    number: u64,
}

impl Clone for PinnedBatch {
    fn clone(&self) -> Self {
        *self.shared.write().snapshots.entry(self.number).or_default() += 1;
        Self { shared: self.shared.clone(), number: self.number }
    }
}

impl Drop for PinnedBatch {
    fn drop(&mut self) {
        let mut state = self.shared.write();
        if let Some(count) = state.snapshots.get_mut(&self.number) {
            *count -= 1;
            if *count == 0 {
                state.snapshots.remove(&self.number);
                state.drop_old_versions();
            }
        }
    }
}

struct MemorySnapshot(PinnedBatch);

impl EngineSnapshot for MemorySnapshot {
    fn is_outdated(&self) -> bool {
        self.0.shared.read().durable > self.0.number
    }

    fn may_contain(&self, cf: Cf) -> bool {
        !self.0.shared.read().families[cf.index()].is_empty()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let state = self.0.shared.read();
        if state.is_cache_cold {
            crate::non_blocking::check_disk_read()?;
        }
        let versions = state.families[cf.index()].get(key);
        Ok(versions.and_then(|versions| value_at(versions, self.0.number).cloned()))
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        Box::new(MemoryIter {
            pinned: self.0.clone(),
            cf,
            rest: (!range.is_empty()).then(|| RemainingRange {
                from: Bound::Included(range.start().clone()),
                to: upper_bound(range.end()).map(Bytes::copy_from_slice),
            }),
            order,
            read_ahead: VecDeque::new(),
            chunk: 1,
        })
    }
}

/// Most pairs that an iterator reads under the lock at a time.
const READ_AHEAD_MAX: usize = 64;

/// Iterator that searches its position again for every chunk, so that it holds no lock in between.
struct MemoryIter {
    pinned: PinnedBatch,
    cf: Cf,
    /// The remaining range; `None` at the end.
    rest: Option<RemainingRange>,
    order: Order,
    read_ahead: VecDeque<(Bytes, Bytes)>,
    /// Pairs to read next time. Grows, because most iterators are asked for one pair only.
    chunk: usize,
}

struct RemainingRange {
    from: Bound<Bytes>,
    to: Bound<Bytes>,
}

impl Iter for MemoryIter {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        if self.read_ahead.is_empty() {
            if self.pinned.shared.read().is_cache_cold {
                crate::non_blocking::check_disk_read()?;
            }
            self.read_chunk();
        }
        Ok(self.read_ahead.pop_front())
    }
}

impl MemoryIter {
    fn read_chunk(&mut self) {
        let Some(rest) = &mut self.rest else { return };
        let number = self.pinned.number;
        let state = self.pinned.shared.read();
        let mut range = state.families[self.cf.index()].range::<[u8], _>((
            rest.from.as_ref().map(|key| &key[..]),
            rest.to.as_ref().map(|key| &key[..]),
        ));
        let visible = std::iter::from_fn(|| match self.order {
            Order::Forward => range.next(),
            Order::Reverse => range.next_back(),
        })
        .filter_map(|(key, versions)| {
            value_at(versions, number).map(|it| (key.clone(), it.clone()))
        });
        self.read_ahead.extend(visible.take(self.chunk));
        match (self.read_ahead.get(self.chunk - 1), self.order) {
            (None, _) => self.rest = None,
            (Some((key, _)), Order::Forward) => rest.from = Bound::Excluded(key.clone()),
            (Some((key, _)), Order::Reverse) => rest.to = Bound::Excluded(key.clone()),
        }
        self.chunk = (self.chunk * 4).min(READ_AHEAD_MAX);
    }
}
