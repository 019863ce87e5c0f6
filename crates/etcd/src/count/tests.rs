//! Counts against a naive model, and their cost in reads of the engine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kiva_base::split_mix;
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, EngineError, EngineSnapshot, Iter};
use prost::Message;

use super::*;
use crate::draft::{Draft, roll_back_entry};
use crate::flaw::EtcdFlaws;
use crate::keys::{branch, span};
use crate::limits::{COUNT_BLOCK_KEYS, COUNT_INDEX_SIZE_MAX, ENTRY_SIZE, ITEM_OVERHEAD};
use crate::pb::*;

/// Data with an index, whose reads are counted.
struct TestData {
    engine: MemoryEngine,
    index: Arc<CountIndex>,
    reads: Arc<EngineReads>,
}

impl TestData {
    fn new(index: CountIndex) -> Self {
        Self { engine: MemoryEngine::new(), index: Arc::new(index), reads: Arc::default() }
    }

    /// Returns data with the even keys below `2 * count`, and the product's limits.
    fn filled(count: u64) -> Self {
        let data = Self::new(CountIndex::new(COUNT_BLOCK_KEYS, COUNT_INDEX_SIZE_MAX));
        data.write((0..count).map(|number| put(2 * number)));
        data
    }

    fn view(&self) -> MvccView {
        let counted = CountedSnapshot(self.engine.snapshot(), self.reads.clone());
        MvccView::open(Arc::new(counted)).unwrap().with_counts(self.index.clone())
    }

    fn draft(&self, operations: impl IntoIterator<Item = Operation>) -> Draft {
        let mut draft = Draft::new(self.view(), EtcdFlaws::NONE);
        for operation in operations {
            draft.execute(&operation, &|_| false).unwrap();
        }
        draft
    }

    fn commit(&self, draft: Draft) {
        for entry in draft.into_entries(ENTRY_SIZE) {
            self.engine.write(&entry.unwrap()).unwrap();
        }
    }

    fn write(&self, operations: impl IntoIterator<Item = Operation>) {
        self.commit(self.draft(operations));
    }

    fn compact(&self, revision: i64) {
        let mut draft = self.draft([]);
        draft.state.compacted = revision;
        draft.state.sweep_cursor.clear();
        draft.sweep().unwrap();
        self.commit(draft);
    }

    /// Returns the count of a request, with the steps of the engine and the values among them.
    fn measure(&self, request: &RangeRequest) -> (i64, usize, usize) {
        self.reads.take();
        let count = list(&self.view(), request).count;
        let (steps, values) = self.reads.take();
        (count, steps, values)
    }
}

fn key(number: u64) -> Bytes {
    format!("{number:06}").into()
}

fn put(number: u64) -> Operation {
    Operation::RequestPut(PutRequest { key: key(number), ..Default::default() })
}

fn delete(start: u64, end: u64) -> Operation {
    let request = DeleteRangeRequest { key: key(start), range_end: key(end), prev_kv: false };
    Operation::RequestDeleteRange(request)
}

fn from_key(number: u64, limit: i64) -> RangeRequest {
    RangeRequest { key: key(number), range_end: "\0".into(), limit, ..Default::default() }
}

fn list(view: &MvccView, request: &RangeRequest) -> RangeResponse {
    let parts = Vec::from_iter(view.range_encoded(request, None).unwrap());
    RangeResponse::decode(&parts.concat()[..]).unwrap()
}

/// Random writes and reads, beside the set of keys at each revision.
struct ModelRun {
    data: TestData,
    seed: u64,
    keys_at: Vec<BTreeSet<Bytes>>,
    /// Views of readers that are late.
    views: Vec<MvccView>,
}

impl ModelRun {
    const KEYS: u64 = 120;

    fn below(&mut self, end: u64) -> u64 {
        split_mix::next(&mut self.seed) % end
    }

    fn readable_revision(&mut self, view: &MvccView) -> i64 {
        let span = view.state.revision - view.state.compacted.max(1) + 1;
        let reach = [1, 10, span][self.below(3) as usize].min(span);
        view.state.revision - self.below(reach as u64) as i64
    }

    fn operation(&mut self) -> Operation {
        let start = self.below(Self::KEYS);
        match self.below(40) {
            0 => delete(start, start + self.below(40)),
            1..10 => delete(start, start + 1),
            10..12 => {
                let success = branch((start..start + self.below(30)).map(put));
                Operation::RequestTxn(TxnRequest { success, ..Default::default() })
            }
            _ => put(start),
        }
    }

    fn write(&mut self) {
        let operations = Vec::from_iter((0..=self.below(4)).map(|_| self.operation()));
        for operation in &operations {
            let mut keys = self.keys_at.last().unwrap().clone();
            let mut has_changed = false;
            crate::validate::any(operation, &mut |it| {
                match it {
                    Operation::RequestPut(put) => {
                        keys.insert(put.key.clone());
                        has_changed = true;
                    }
                    Operation::RequestDeleteRange(it) => {
                        let deleted =
                            keys.extract_if(.., |key| (&it.key..&it.range_end).contains(&key));
                        has_changed |= deleted.count() > 0;
                    }
                    _ => {}
                }
                false
            });
            self.keys_at.extend(has_changed.then_some(keys));
        }
        self.data.write(operations);
    }

    /// Reads while a batch is half applied, and then undoes it like a new leader.
    fn abandon_batch(&mut self) {
        let operations = [self.operation(), self.operation(), put(0), put(1)];
        let entries = Vec::from_iter(self.data.draft(operations).into_entries(1));
        for entry in &entries[..entries.len() - 1] {
            self.data.engine.write(entry.as_ref().unwrap()).unwrap();
        }
        self.read();
        while self.data.view().state.is_partial {
            self.data.engine.write(&roll_back_entry(&self.data.view()).unwrap()).unwrap();
        }
    }

    fn read(&mut self) {
        self.views.push(self.data.view());
        let age = [0, 0, self.below(30) as usize][self.below(3) as usize];
        let view = self.views[self.views.len().saturating_sub(1 + age)].clone();
        let mut request = RangeRequest {
            revision: self.readable_revision(&view),
            count_only: self.below(4) == 0,
            keys_only: self.below(4) == 0,
            ..from_key(self.below(Self::KEYS), self.below(4) as i64)
        };
        if self.below(2) == 0 {
            request.range_end = key(self.below(2 * Self::KEYS));
        }
        let range = span(&request.key, &request.range_end);
        let all = self.keys_at[request.revision as usize].iter().filter(|it| range.contains(it));
        let mut expected = Vec::from_iter(all.cloned());
        let count = expected.len() as i64;
        let more = !request.count_only && (1..count).contains(&request.limit);
        if request.count_only {
            expected.clear();
        } else if more {
            expected.truncate(request.limit as usize);
        }
        for response in [list(&view, &request), view.range(&request).unwrap()] {
            let keys = Vec::from_iter(response.kvs.into_iter().map(|it| it.key));
            assert_eq!(
                (response.count, response.more, &keys),
                (count, more, &expected),
                "{request:?}"
            );
        }
    }
}

#[test]
fn counts_are_exact_at_any_revision_of_any_view() {
    for seed in 0..60 {
        println!("seed {seed}");
        let size_max = [COUNT_INDEX_SIZE_MAX, 8 * ITEM_OVERHEAD][usize::from(seed % 5 == 0)];
        let data = TestData::new(CountIndex::new([1, 2, 5, 16][seed as usize % 4], size_max));
        let mut run = ModelRun { data, seed, keys_at: vec![BTreeSet::new(); 2], views: Vec::new() };
        for _ in 0..400 {
            match run.below(50) {
                0 => {
                    let revision = run.readable_revision(&run.data.view());
                    run.data.compact(revision);
                }
                1 => run.abandon_batch(),
                2..22 => run.write(),
                _ => run.read(),
            }
            assert!(run.data.index.size() <= size_max);
        }
    }
}

#[test]
fn the_first_count_reads_no_values() {
    for count_only in [false, true] {
        let request = RangeRequest { count_only, ..from_key(0, 1) };
        let (count, _, values) = TestData::filled(1_000).measure(&request);
        assert_eq!(count, 1_000);
        assert!(values <= 2, "{values}");
    }
}

#[test]
fn limited_ranges_between_inserts_read_little_beyond_their_keys() {
    let data = TestData::filled(10_000);
    data.measure(&from_key(0, 1));
    let mut seed = 1;
    for round in 0..600 {
        data.write([put(2 * (split_mix::next(&mut seed) % 10_000) + 1)]);
        let start = split_mix::next(&mut seed) % 20_000;
        let request = RangeRequest { keys_only: round % 2 == 0, ..from_key(start, 10) };
        let (_, steps, values) = data.measure(&request);
        // One more tells that there are more, and a scan reads one ahead.
        assert!(steps < 1_000 && values <= 12, "round {round}: {steps}, {values}");
    }
}

#[test]
fn keys_that_are_appended_are_not_scanned_again_and_again() {
    let data = TestData::filled(1_000);
    data.measure(&from_key(0, 1));
    for first in (2_000..7_000).step_by(100) {
        data.write((first..first + 100).map(put));
        data.measure(&from_key(0, 1));
    }
    let (count, steps, _) = data.measure(&from_key(2_000, 1));
    assert_eq!(count, 5_000);
    assert!(steps < 400, "{steps}");
}

#[test]
fn lists_at_different_old_revisions_count_their_keys_once() {
    let data = TestData::filled(5_000);
    let mut revisions = Vec::new();
    for _ in 0..2 {
        revisions.push(data.view().state.revision);
        for number in 0..1_000 {
            data.write([put(10 * number)]);
        }
    }
    for page in 0..10 {
        for &revision in &revisions {
            let (count, steps, _) =
                data.measure(&RangeRequest { revision, ..from_key(1_000 * page, 100) });
            assert_eq!(count, 5_000 - 500 * page as i64);
            assert!(page == 0 || steps < 600, "page {page}: {steps}");
        }
    }
}

#[test]
fn a_range_is_scanned_again_if_that_is_less_work_than_its_corrections() {
    let data = TestData::filled(500);
    let request = RangeRequest { range_end: key(1_000), ..from_key(0, 1) };
    data.measure(&request);
    for _ in 0..2_000 {
        data.write([put(5_000)]);
    }
    let (count, steps, _) = data.measure(&request);
    assert_eq!(count, 500);
    assert!(steps < 510, "{steps}");
}

#[test]
fn a_range_within_a_transaction_uses_the_index() {
    let data = TestData::filled(5_000);
    data.measure(&from_key(0, 1));
    data.draft([Operation::RequestRange(from_key(0, 1))]);
    let (steps, _) = data.reads.take();
    assert!(steps < 200, "{steps}");
}

#[test]
fn deleted_keys_leave_no_blocks() {
    let data = TestData::filled(5_000);
    data.measure(&from_key(0, 1));
    data.write([delete(300, 10_000)]);
    assert_eq!(data.measure(&from_key(0, 1)).0, 150);
    assert!(data.index.size() < 2 * ITEM_OVERHEAD);
}

/// Steps of iterators, and those of them that have read the value of a key.
#[derive(Default)]
struct EngineReads {
    steps: AtomicUsize,
    values: AtomicUsize,
}

impl EngineReads {
    fn take(&self) -> (usize, usize) {
        (self.steps.swap(0, Ordering::Relaxed), self.values.swap(0, Ordering::Relaxed))
    }
}

struct CountedSnapshot(Arc<dyn EngineSnapshot>, Arc<EngineReads>);

impl EngineSnapshot for CountedSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.0.get(cf, key)
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        Box::new(CountedIter { inner: self.0.iter(cf, range, order), cf, reads: self.1.clone() })
    }
}

struct CountedIter {
    inner: Box<dyn Iter>,
    cf: Cf,
    reads: Arc<EngineReads>,
}

impl Iter for CountedIter {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        self.reads.steps.fetch_add(1, Ordering::Relaxed);
        self.reads.values.fetch_add(usize::from(self.cf == LATEST), Ordering::Relaxed);
        self.inner.next()
    }

    fn next_key(&mut self) -> Result<Option<(Bytes, usize)>, EngineError> {
        self.reads.steps.fetch_add(1, Ordering::Relaxed);
        self.inner.next_key()
    }
}
