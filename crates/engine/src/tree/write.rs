//! The write path: batches are inserted into the memtable concurrently, and published in order.
//!
//! Each operation has a sequence number, so the last one on a key wins. Readers never use a number
//! inside a batch, so all its operations become visible together. A small range delete becomes
//! deletes of the existing keys, and a large one a [range tombstone](memtable).
//!
//! A replay of the Raft log joins thousands of writes into one batch, which may clear and refill a
//! range again and again. Each key gets one tombstone for each time that it was put, and no more.

pub(crate) mod flush;
pub(crate) mod gaps;
pub(crate) mod ingest;
pub(crate) mod memtable;
pub(crate) mod skip_list;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, RwLock};

use bytes::{BufMut, Bytes, BytesMut};
use kiva_base::{IgnorePoison, KeyRange, RangeSet};

use self::memtable::Memtable;
use self::skip_list::MemtableEntry;
use super::background::runtime::PoisonOnPanic;
use super::error::Result;
use super::read::snapshot::TreeSnapshot;
use super::span::{KeySpan, stored_key};
use super::version::TreeFormat;
use super::version::approximate_size::approximate;
use super::{SeqNo, Shared};
use crate::knobs::RANGE_DELETE_KEY_WEIGHT;
use crate::{Cf, EngineSnapshot, Op, Order, WriteBatch};

/// State of the writers. None of its locks is held while a file is written.
pub(super) struct WritePipeline {
    /// Locked for reading until a batch is visible, and for writing to act between batches.
    active: RwLock<Arc<Memtable>>,
    next_seqno: AtomicU64,
    /// Number of writers that wait for an earlier batch.
    waiting: Mutex<usize>,
    published: Condvar,
}

/// Keys that the range deletes of a batch remove.
#[derive(Default)]
struct RangeDeletes {
    /// Stored keys from before the batch, each of which gets a tombstone.
    listed: Vec<(Cf, Bytes)>,
    /// Spans with too many of them, and their approximate size in tables.
    spans: Vec<(KeySpan, u64)>,
    /// For each range delete, the stored keys that the batch has put and not yet deleted by range.
    own: Vec<Vec<Bytes>>,
}

impl WritePipeline {
    pub(super) fn new(active: Arc<Memtable>, seqno: SeqNo) -> Self {
        let (waiting, published) = Default::default();
        Self { active: active.into(), next_seqno: seqno.into(), waiting, published }
    }

    /// Wakes the writers that wait for a batch which will never be published.
    pub(super) fn abort(&self) {
        // A writer that has checked the poison holds this lock until it waits, and would otherwise
        // miss the notification.
        drop(self.waiting.lock().ignore_poison());
        self.published.notify_all();
    }

    fn reserve(&self, count: usize) -> Range<SeqNo> {
        let first = self.next_seqno.fetch_add(count as u64, Ordering::Relaxed);
        first..first + count as u64
    }
}

impl Shared {
    pub(super) fn write(&self, batch: &WriteBatch) -> Result<()> {
        batch.check()?;
        self.check_poison()?;
        let active = &self.writers.active;
        let size = if batch.ops().any(|op| matches!(op, Op::DeleteRange { .. })) {
            // The keys in the ranges must not change.
            let active = active.write().ignore_poison();
            let size = self.insert(&active, batch, Some(self.range_deletes(batch)?))?;
            // The flush thread decides whether they hide enough to be worth a flush of their own.
            if active.has_range_tombstones() {
                self.background.request_flush();
            }
            size
        } else {
            self.insert(&active.read().ignore_poison(), batch, None)?
        };
        self.background.set_active_bytes(size);
        if size >= self.store.options.memtable_bytes {
            self.wait_for_memtable()?;
            // With a minimum, because several writers may have seen it full, and only the first
            // should seal.
            self.seal(self.store.options.memtable_bytes, 0)?;
            self.background.request_flush();
        }
        Ok(())
    }

    /// Seals the active memtable if it has at least `bytes_min`. Returns the number of the one that
    /// is active afterwards, and the first of `seqnos` sequence numbers between the two.
    pub(super) fn seal(&self, bytes_min: u64, seqnos: usize) -> Result<(u64, SeqNo)> {
        // The exclusive lock waits for all batches in progress, so none is divided between two
        // memtables, or between two flushes.
        let mut active = self.writers.active.write().ignore_poison();
        self.check_poison()?;
        if active.size() >= bytes_min.max(1) {
            self.background.on_sealed(active.size());
            *active = Memtable::new(active.number() + 1, &self.store.options);
            self.purge.push(self.views.update(|next| next.memtables.insert(0, active.clone())));
        }
        let reserved = self.writers.reserve(seqnos);
        // No batch will publish these numbers, and the next one would wait for them.
        self.views.visible.store(reserved.end, Ordering::Release);
        Ok((active.number(), reserved.start))
    }

    /// Inserts and publishes a batch, and returns the size of the memtable.
    fn insert(
        &self,
        memtable: &Memtable,
        batch: &WriteBatch,
        deletes: Option<RangeDeletes>,
    ) -> Result<u64> {
        // A panic would leave its numbers unpublished, and all later writers waiting.
        let _guard = PoisonOnPanic(self);
        // Keys from before the batch are deleted ahead of its operations, under a number of their
        // own: nobody can tell in which of them they went.
        let ahead = usize::from(deletes.is_some());
        let seqnos = self.writers.reserve(ahead + batch.len());
        let RangeDeletes { listed, spans, own } = deletes.unwrap_or_default();
        if !listed.is_empty() {
            memtable.insert(listed.into_iter().map(|(cf, key)| (cf, tombstone(key, seqnos.start))));
        }
        for (span, bytes) in spans {
            memtable.delete_range(&span, seqnos.start, bytes);
        }
        let mut own = own.into_iter();
        // A single allocation for all keys and values: they are freed together with the memtable.
        let mut buffer = BytesMut::with_capacity(batch.size());
        let mut copy = |parts: &[&[u8]]| {
            for part in parts {
                buffer.put_slice(part);
            }
            buffer.split().freeze()
        };
        memtable.insert(batch.ops().zip(seqnos.clone().skip(ahead)).filter_map(|(op, seqno)| {
            let entry = |bytes: Bytes, value_len: Option<usize>| {
                let key_len = (bytes.len() - value_len.unwrap_or(0)) as u32;
                (
                    op.cf(),
                    MemtableEntry { bytes, key_len, seqno, is_tombstone: value_len.is_none() },
                )
            };
            match op {
                Op::Put { cf, key, value } => {
                    Some(entry(copy(&[&[cf.byte()], key, value]), Some(value.len())))
                }
                Op::Delete { cf, key } => Some(entry(copy(&[&[cf.byte()], key]), None)),
                Op::DeleteRange { cf, .. } => {
                    let keys = own.next().expect("one per range delete");
                    memtable.insert(keys.into_iter().map(|key| (cf, tombstone(key, seqno))));
                    None
                }
            }
        }));
        self.publish(seqnos)?;
        Ok(memtable.size())
    }

    /// Makes operations visible, after all earlier ones.
    fn publish(&self, seqnos: Range<SeqNo>) -> Result<()> {
        let mut waiting = self.writers.waiting.lock().ignore_poison();
        // Readers see everything below one number. Passing an earlier batch would show a part of
        // it.
        while self.views.visible.load(Ordering::Acquire) < seqnos.start {
            self.check_poison()?;
            *waiting += 1;
            waiting = self.writers.published.wait(waiting).ignore_poison();
            *waiting -= 1;
        }
        // A later batch does not wait for an empty one.
        self.views.visible.fetch_max(seqnos.end, Ordering::Release);
        if *waiting > 0 {
            self.writers.published.notify_all();
        }
        Ok(())
    }

    /// Finds the stored keys that the range deletes of a batch cover: those in the tree, and those
    /// put earlier in the batch.
    fn range_deletes(&self, batch: &WriteBatch) -> Result<RangeDeletes> {
        let mut deletes = RangeDeletes::default();
        let mut puts = BTreeSet::new();
        let mut ranges = Cf::ALL.map(|_| Vec::new());
        for op in batch.ops() {
            match op {
                Op::Put { cf, key, .. } => _ = puts.insert(Bytes::from(stored_key(cf, key))),
                Op::Delete { .. } => {}
                Op::DeleteRange { cf, start, end } => {
                    // Only bytes from outside can have the end before the start.
                    let range =
                        KeyRange::new(start.to_vec(), end.to_vec()).unwrap_or(KeyRange::EMPTY);
                    let span = KeySpan::of(cf, &range);
                    deletes.own.push(puts.extract_if(span.start..span.end, |_| true).collect());
                    ranges[cf.index()].push(range);
                }
            }
        }
        for cf in Cf::ALL {
            // Overlapping ranges are joined, so that an existing key is listed once.
            for range in RangeSet::from_iter(std::mem::take(&mut ranges[cf.index()])).ranges() {
                self.add_existing_keys(cf, range, &mut deletes)?;
            }
        }
        Ok(deletes)
    }

    /// Lists the keys of a range, unless they amount to a table. The legacy format cannot excise.
    fn add_existing_keys(
        &self,
        cf: Cf,
        range: &KeyRange,
        deletes: &mut RangeDeletes,
    ) -> Result<()> {
        let version = &self.views.current().version;
        let can_excise = version.format != TreeFormat::Legacy;
        let span = KeySpan::of(cf, range);
        let weight_max = if can_excise { self.store.options.table_bytes_min() } else { u64::MAX };
        let is_damaged = can_excise && version.has_damage_in(&span);
        let bytes = match (!is_damaged).then(|| self.list_keys(cf, range, weight_max)) {
            Some(Ok(Some(mut keys))) => {
                deletes.listed.append(&mut keys);
                return Ok(());
            }
            Some(Ok(None)) => approximate(version.levels_of(&span.start), &span).bytes,
            Some(Err(error)) if !error.is_unreadable() || !can_excise => return Err(error),
            // Deleting a range is the way to get rid of its damage. That is worth a flush.
            Some(Err(_)) | None => self.store.options.memtable_bytes,
        };
        deletes.spans.push((span, bytes));
        Ok(())
    }

    /// Returns the stored keys of a range; `None` if they and their values weigh more than this.
    fn list_keys(
        &self,
        cf: Cf,
        range: &KeyRange,
        weight_max: u64,
    ) -> Result<Option<Vec<(Cf, Bytes)>>> {
        let mut existing = TreeSnapshot::new(&self.views).iter(cf, range, Order::Forward);
        let mut keys = Vec::new();
        let mut weight = 0;
        while let Some((key, value_len)) = existing.next_key()? {
            keys.push((cf, stored_key(cf, &key).into()));
            weight += RANGE_DELETE_KEY_WEIGHT.get().max(value_len as u64);
            if RANGE_DELETE_KEY_WEIGHT.crossed_if(weight > weight_max) {
                return Ok(None);
            }
        }
        Ok(Some(keys))
    }
}

fn tombstone(key: Bytes, seqno: SeqNo) -> MemtableEntry {
    MemtableEntry { key_len: key.len() as u32, bytes: key, seqno, is_tombstone: true }
}
