//! Writes and reads of each pattern. Data consists of groups of keys, which die as a whole.

use std::collections::VecDeque;
use std::time::Duration;

use clap::ValueEnum;
use kiva_base::{Key, KeyRange};
use kiva_client::KvPair;

use crate::value::{self, Random};

/// Size of a key.
const KEY_BYTES: u64 = 16;
/// Size of most values: just below that from which the engine separates them.
const ROW_BYTES: usize = 900;
/// Keys of a batch, and the number of hot counters.
const BATCH_KEYS: u32 = 256;
/// Batches that wait in the queue.
const QUEUE_BATCHES: usize = 4;
/// Parts of the live data that are cleared at once.
const PREFIXES: u64 = 16;

/// Way in which data dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum ChurnPattern {
    /// Ascending keys expire; reads begin at the oldest
    Events,
    /// A queue lies beside rows that never change; reads begin at its head
    Queue,
    /// Files of a small record and chunks of 4 KiB to 512 KiB are deleted at random
    Files,
    /// Prefixes are cleared and refilled
    Prefixes,
    /// Hot keys are overwritten beside rows that never change
    Counters,
}

/// Changes of one step. The deletes come first.
#[derive(Default)]
pub(super) struct ChurnBatch {
    pub(super) deletes: Vec<Key>,
    /// Range that has exactly those keys, if the pattern deletes ranges.
    pub(super) cleared: Option<KeyRange>,
    pub(super) puts: Vec<KvPair>,
    /// Zero for none.
    pub(super) ttl: Duration,
}

struct KeyGroup {
    number: u32,
    keys: u32,
    bytes: u64,
    written_at: Duration,
}

/// Model of the data of a pattern.
pub(super) struct ChurnedData {
    pattern: ChurnPattern,
    target_bytes: u64,
    /// TTL of events; `None` if they have to be deleted.
    ttl: Option<Duration>,
    random: Random,
    /// Live groups, the one that was written last at the end.
    groups: VecDeque<KeyGroup>,
    next_group: u32,
    /// Bytes of the rows that never change.
    still_bytes: u64,
    written_bytes: u64,
}

impl ChurnedData {
    pub(super) fn new(pattern: ChurnPattern, target_bytes: u64, ttl: Option<Duration>) -> Self {
        let ttl = ttl.filter(|_| pattern == ChurnPattern::Events);
        let (groups, next_group, still_bytes, written_bytes) = Default::default();
        let random = Random::new(1, 0);
        Self { pattern, target_bytes, ttl, random, groups, next_group, still_bytes, written_bytes }
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.still_bytes + self.groups.iter().map(|group| group.bytes).sum::<u64>()
    }

    /// Returns the next changes, at this time since the start.
    pub(super) fn next_batch(&mut self, now: Duration) -> ChurnBatch {
        let mut batch = ChurnBatch { ttl: self.ttl.unwrap_or_default(), ..ChurnBatch::default() };
        let rows = [ROW_BYTES; BATCH_KEYS as usize];
        match self.pattern {
            ChurnPattern::Queue | ChurnPattern::Counters
                if self.still_bytes < self.target_bytes =>
            {
                let mut group = self.new_group(now);
                self.put('s', &mut group, &rows, &mut batch);
                self.still_bytes += group.bytes;
                return batch;
            }
            ChurnPattern::Prefixes => self.refill(now, &rows, &mut batch),
            ChurnPattern::Counters => {
                let mut group = KeyGroup { number: 0, keys: 0, bytes: 0, written_at: now };
                self.put('c', &mut group, &rows, &mut batch);
                self.groups = [group].into();
            }
            ChurnPattern::Events | ChurnPattern::Queue | ChurnPattern::Files => {
                self.remove_old(now, &mut batch);
                let sizes =
                    if self.pattern == ChurnPattern::Files { self.file() } else { rows.into() };
                let mut group = self.new_group(now);
                self.put('c', &mut group, &sizes, &mut batch);
                self.groups.push_back(group);
            }
        }
        batch
    }

    /// Returns the range of the next read, and its first key if that is certain.
    pub(super) fn next_read(&mut self) -> (KeyRange, Option<Key>) {
        let from = |start: Key| KeyRange::new(start.0, "d").expect("the keys begin with c");
        match self.pattern {
            // Only the records of the file, because its chunks would dominate the time.
            ChurnPattern::Files | ChurnPattern::Prefixes => {
                let position = self.random.below(self.groups.len() as u64) as usize;
                let first = key('c', self.groups[position].number, 0);
                (KeyRange::prefix(first.0.clone()), Some(first))
            }
            _ => {
                let oldest = self.groups.front().filter(|_| self.ttl.is_none());
                (from(key('c', 0, 0)), oldest.map(|group| key('c', group.number, 0)))
            }
        }
    }

    fn remove_old(&mut self, now: Duration, batch: &mut ChurnBatch) {
        if let Some(ttl) = self.ttl {
            while self.groups.pop_front_if(|group| group.written_at + ttl <= now).is_some() {}
            return;
        }
        while self.groups.len() >= QUEUE_BATCHES && self.live_bytes() >= self.target_bytes {
            let position = match self.pattern {
                ChurnPattern::Files => self.random.below(self.groups.len() as u64) as usize,
                _ => 0,
            };
            batch.deletes.extend(self.groups.remove(position).iter().flat_map(KeyGroup::all_keys));
        }
    }

    /// Adds rows to the newest prefix, or else begins the next one anew.
    fn refill(&mut self, now: Duration, rows: &[usize], batch: &mut ChurnBatch) {
        let open = self.groups.pop_back_if(|group| group.bytes < self.target_bytes / PREFIXES);
        let mut group = open.unwrap_or_else(|| {
            let is_full = self.groups.len() as u64 == PREFIXES;
            let Some(old) = self.groups.pop_front_if(|_| is_full) else {
                return self.new_group(now);
            };
            batch.deletes.extend(old.all_keys());
            batch.cleared = KeyRange::new(key('c', old.number, 0).0, key('c', old.number + 1, 0).0);
            KeyGroup { keys: 0, bytes: 0, ..old }
        });
        self.put('c', &mut group, rows, batch);
        self.groups.push_back(group);
    }

    /// Returns the sizes of the record and the chunks of a file.
    fn file(&mut self) -> Vec<usize> {
        let chunk = 4_096 << self.random.below(8);
        [vec![100], vec![chunk; 1 + self.random.below(6) as usize]].concat()
    }

    fn new_group(&mut self, now: Duration) -> KeyGroup {
        self.next_group += 1;
        KeyGroup { number: self.next_group, keys: 0, bytes: 0, written_at: now }
    }

    /// Appends keys with incompressible values to a group.
    fn put(&mut self, kind: char, group: &mut KeyGroup, sizes: &[usize], batch: &mut ChurnBatch) {
        for &size in sizes {
            let value = value::value(1, group.keys.into(), self.written_bytes, size);
            batch.puts.push(KvPair { key: key(kind, group.number, group.keys), value });
            group.keys += 1;
            group.bytes += KEY_BYTES + size as u64;
            self.written_bytes += KEY_BYTES + size as u64;
        }
    }
}

impl KeyGroup {
    fn all_keys(&self) -> impl Iterator<Item = Key> + use<> {
        let number = self.number;
        (0..self.keys).map(move |position| key('c', number, position))
    }
}

fn key(kind: char, group: u32, position: u32) -> Key {
    Key::from(format!("{kind}{group:08x}{position:07x}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn every_pattern_keeps_its_live_data_and_knows_it() {
        for pattern in ChurnPattern::value_variants() {
            let target = 16 << 20;
            let mut data = ChurnedData::new(*pattern, target, None);
            let mut stored = BTreeMap::new();
            while data.written_bytes() < 3 * target {
                let batch = data.next_batch(Duration::ZERO);
                for key in &batch.deletes {
                    assert!(batch.cleared.as_ref().is_none_or(|it| it.contains(key.as_bytes())));
                    stored.remove(key).expect("deletes a live key");
                }
                stored.extend(batch.puts.into_iter().map(|it| (it.key, it.value.len() as u64)));
                let (range, first) = data.next_read();
                let found = stored.range(Key(range.start().clone())..).next();
                assert!(first.is_none_or(|key| found.unwrap().0 == &key), "{pattern:?}");
            }
            let live: u64 = stored.values().map(|size| KEY_BYTES + size).sum();
            assert_eq!(data.live_bytes(), live, "{pattern:?}");
            assert!(live.abs_diff(target) < target / 4, "{pattern:?}: {live}");
        }
    }
}
