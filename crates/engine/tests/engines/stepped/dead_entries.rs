//! Scans cost about what they return, however many dead entries have piled up before them.

use kiva_engine::limits::DEAD_STEPS_MAX;
use kiva_engine::{ValueFilter, within_steps};

use super::*;

/// Returns the first key from a number on, and the blocks that the search has read.
fn head(tree: &SteppedTree, from: u32) -> (Bytes, u64) {
    let before = tree.engine.stats().data_blocks_read;
    let view = tree.engine.snapshot();
    let first = view.iter(Cf::Default, &key_range(from..u32::MAX), Order::Forward).next();
    (first.expect("reads").expect("has a key").0, tree.engine.stats().data_blocks_read - before)
}

#[test]
fn the_head_of_a_queue_gets_fast_again_beside_much_other_data() {
    const QUEUE: u32 = 1_000_000;
    const PASSED: u32 = 8_000;
    let tree = SteppedTree::new(options());
    tree.ingest(&pairs((0..100_000).chain(QUEUE..QUEUE + PASSED + 10), 30));
    tree.write(|batch| {
        for number in QUEUE..QUEUE + PASSED {
            batch.delete(Cf::Default, &key(number));
        }
    });
    let (first, slow) = head(&tree, QUEUE);
    assert!(first == key(QUEUE + PASSED) && slow > 20, "{slow}");
    tree.step(TreeStep::ServeReports);
    assert_eq!(tree.engine.stats().compactions, 0, "one slow scan is cheaper than a compaction");
    let written = tree.engine.stats().written_bytes.iter().sum::<u64>();
    // The scans pay for a flush first, and then for a compaction.
    for _ in 0..4 * DEAD_STEPS_MAX / u64::from(PASSED) {
        head(&tree, QUEUE);
        tree.step(TreeStep::ServeReports);
        tree.step(TreeStep::Flush);
    }
    let (first, fast) = head(&tree, QUEUE);
    assert!(first == key(QUEUE + PASSED) && fast <= 4, "{fast} blocks, {slow} before");
    let written = tree.engine.stats().written_bytes.iter().sum::<u64>() - written;
    assert!(written < 500_000, "the other data is left alone: {written}");
}

#[test]
fn a_read_with_limited_steps_gives_up_among_tombstones() {
    let tree = SteppedTree::new(options());
    tree.write(|batch| {
        for number in 0..99 {
            batch.delete(Cf::Default, &key(number));
        }
        batch.put(Cf::Default, &key(99), b"value");
    });
    let view = tree.engine.snapshot();
    let finds =
        || matches!(view.iter(Cf::Default, &KeyRange::ALL, Order::Forward).next(), Ok(Some(_)));
    assert_eq!([100, 99].map(|steps| within_steps(steps, finds)), [Some(true), None]);
    assert!(finds(), "the limit has ended with its read");
}

#[test]
fn scans_read_no_separated_value_that_they_do_not_return() {
    let tree = SteppedTree::new(options());
    let value = |number: u32| if number < 90 { expired(5_000) } else { noise(number, 5_000) };
    tree.ingest(&Vec::from_iter((0..100).map(|number| (number, value(number)))));
    let read = |is_header_enough| {
        let reads = || tree.engine.stats().cache_hits + tree.engine.stats().cache_misses;
        let before = reads();
        let is_dead = &|header: &[u8]| header.starts_with(EXPIRED);
        let filter = ValueFilter { header_len: EXPIRED.len(), is_dead, is_header_enough };
        let mut iter = tree.engine.snapshot().iter(Cf::Default, &KeyRange::ALL, Order::Forward);
        let found = Vec::from_iter(std::iter::from_fn(|| iter.next_live(filter).expect("reads")));
        drop(iter);
        assert!(found.iter().map(|(key, _)| key.clone()).eq((90..100).map(key)));
        (found[0].1.len(), reads() - before)
    };
    let (len, keys_only) = read(true);
    assert!(len == EXPIRED.len() && keys_only <= 4, "{len} {keys_only}");
    let (len, with_values) = read(false);
    assert!(len == 5_000 && with_values <= keys_only + 10, "{len} {with_values}");
}
