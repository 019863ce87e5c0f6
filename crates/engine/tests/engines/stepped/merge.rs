//! Entries that a compaction keeps, drops and copies.

use std::sync::atomic::{AtomicUsize, Ordering};

use kiva_engine::limits::{BLOB_SIZE_MIN, L0_RUNS_TRIGGER, L0_RUNS_URGENT};
use kiva_engine::stats::WriteJob;

use super::*;

/// Size of a value that stays in its table.
const INLINE: usize = 200;

/// Size of a value that goes to a blob file, also as the only one of its flush.
const SEPARATED: usize = 8 * BLOB_SIZE_MIN;

/// Changes a key of the last level, and compacts the change into the level above it.
fn compacted_above_an_old_value(change: impl Fn(&mut WriteBatch, &[u8])) -> SteppedTree {
    let tree = SteppedTree::new(options());
    tree.ingest(&pairs(0..1_000, INLINE));
    for _ in 0..L0_RUNS_TRIGGER {
        tree.flush(|batch| change(batch, &key(500)));
    }
    let last_level = tree.engine.stats().levels[6];
    tree.compact_once();
    let stats = tree.engine.stats();
    assert_eq!((stats.l0_runs, stats.levels[6]), (0, last_level), "the old value is still stored");
    tree
}

/// Checks that a key is absent, also after a restart and a compaction of all levels.
#[track_caller]
fn assert_stays_absent(tree: SteppedTree, number: u32) {
    assert_eq!(tree.get(number), None, "the old value has returned");
    let others = tree.scan();
    assert_eq!(others.len(), 999);
    let tree = SteppedTree::open(tree.close(), options());
    assert!(tree.scan() == others, "after a restart");
    tree.engine.compact().expect("compacts");
    assert!(tree.scan() == others, "after a full compaction");
}

#[test]
fn an_old_value_does_not_return_when_the_filter_removes_the_new_one() {
    for size in [INLINE, SEPARATED] {
        let expire =
            |batch: &mut WriteBatch, key: &[u8]| batch.put(Cf::Default, key, &expired(size));
        assert_stays_absent(compacted_above_an_old_value(expire), 500);
    }
}

#[test]
fn an_old_value_does_not_return_when_its_delete_is_compacted() {
    let tree = compacted_above_an_old_value(|batch, key| batch.delete(Cf::Default, key));
    assert_stays_absent(tree, 500);
}

#[test]
fn deleted_and_filtered_values_leave_nothing_in_the_last_level() {
    let tree = SteppedTree::new(options());
    tree.ingest(&pairs(0..2, INLINE));
    tree.flush(|batch| {
        batch.delete(Cf::Default, &key(0));
        batch.put(Cf::Default, &key(1), &expired(INLINE));
    });
    tree.engine.compact().expect("compacts");
    assert_eq!(tree.engine.stats().file_bytes, 0);
}

#[test]
fn a_filter_gets_the_whole_value_if_the_stored_header_is_too_short() {
    let with_header = |header_len| Options {
        compaction_filter: Some(Arc::new(Expiry { header_len })),
        ..options()
    };
    for header_len in [Some(EXPIRED.len()), None] {
        let tree = SteppedTree::new(with_header(Some(EXPIRED.len() - 1)));
        tree.ingest(&[(0, expired(SEPARATED)), (1, noise(1, SEPARATED))]);
        assert_eq!(tree.engine.stats().blob_files, 1);
        let tree = SteppedTree::open(tree.close(), with_header(header_len));
        tree.engine.compact().expect("compacts");
        assert_eq!(tree.numbers(), [1]);
    }
}

/// Returns the bytes that merges and that garbage collection have written.
fn written(tree: &SteppedTree) -> [u64; 2] {
    let bytes = tree.engine.stats().written_bytes;
    [WriteJob::Compaction, WriteJob::GarbageCollection].map(|job| bytes[job as usize])
}

#[test]
fn a_merge_leaves_separated_values_where_they_are() {
    let tree = SteppedTree::new(options());
    for number in 0..L0_RUNS_TRIGGER as u32 {
        tree.flush(|batch| batch.put(Cf::Default, &key(number), &noise(number, SEPARATED)));
    }
    tree.compact_once();
    let [merged, collected] = written(&tree);
    assert!((1..SEPARATED as u64).contains(&merged) && collected == 0, "{merged} {collected}");
    assert!(tree.scan() == pairs(0..L0_RUNS_TRIGGER as u32, SEPARATED));
}

#[test]
fn garbage_collection_copies_only_the_values_that_are_not_replaced() {
    let tree = SteppedTree::new(options());
    tree.ingest(&pairs(0..40, SEPARATED));
    tree.flush(|batch| {
        for number in 0..5 {
            batch.put(Cf::Default, &key(number), b"new");
        }
    });
    tree.replace(10..40, &[]);
    let before = tree.scan();
    tree.compact_once();
    let [merged, collected] = written(&tree);
    assert_eq!((merged, collected / SEPARATED as u64), (0, 5));
    let stats = tree.engine.stats();
    assert_eq!((stats.blob_bytes / SEPARATED as u64, stats.garbage_bytes), (5, 0));
    assert!(tree.scan() == before);
}

/// Filter that counts its instances: one for each part of a compaction.
#[derive(Default)]
struct PartCounter(AtomicUsize);

impl CompactionFilterFactory for PartCounter {
    fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::new(|_: Cf, _: &[u8], _: &Bytes| FilterDecision::Keep)
    }
}

#[test]
fn only_a_large_and_urgent_compaction_of_l0_is_divided_among_threads() {
    const TABLE_BYTES: u64 = 64 << 10;
    for (runs, keys, parts) in
        [(L0_RUNS_URGENT, 200, 4), (L0_RUNS_TRIGGER, 200, 1), (L0_RUNS_URGENT, 40, 1)]
    {
        let counter = Arc::new(PartCounter::default());
        let compaction_filter = Some(counter.clone() as Arc<dyn CompactionFilterFactory>);
        let tree = SteppedTree::new(Options {
            table_bytes: TABLE_BYTES,
            threads: 5,
            compaction_filter,
            ..options()
        });
        let pairs = pairs(0..keys, INLINE);
        while tree.engine.stats().l0_runs < runs {
            tree.ingest(&pairs);
        }
        tree.compact_once();
        assert_eq!(counter.0.load(Ordering::Relaxed), parts, "{runs} runs of {keys} keys");
        assert!(tree.scan() == pairs);
    }
}
