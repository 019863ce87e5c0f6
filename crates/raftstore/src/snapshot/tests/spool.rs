//! Spooling for slow receivers.

use std::sync::Weak;

use kiva_engine::EngineSnapshot;
use kiva_raftlog::disk::{DiskOperation, OpenMode};

use super::*;
use crate::knobs::SNAPSHOT_SPOOL_MAX;

/// Starts a snapshot of the sample with this size estimate, and flushes an overwrite afterwards.
fn outdated(dir: &SnapshotDir, size: u64) -> (SnapshotSpool, Weak<dyn EngineSnapshot>) {
    let engine = engine(&sample());
    let view = engine.snapshot();
    let meta = SnapshotMeta { size, ..meta(id(7, 3, 17), range("b", "e")) };
    let mut spool =
        SnapshotSpool::new(SnapshotBuilder::with_chunk_size(view.clone(), meta, 20), dir);
    assert_eq!(read_ahead(&mut spool), 0, "a current view costs nothing");
    fill(&engine, &rows(&["default c later"]));
    (spool, Arc::downgrade(&view))
}

fn read_ahead(spool: &mut SnapshotSpool) -> usize {
    (0..100).take_while(|_| spool.read_ahead().expect("builds")).count()
}

fn next(spool: &mut SnapshotSpool) -> Option<Bytes> {
    spool.next_chunk().expect("reads").map(|chunk| chunk.encoded().clone())
}

#[test]
fn spooling_releases_the_view_and_leaves_no_file() {
    let (disk, dir) = empty_dir();
    // Two followers get the same snapshot.
    let mut both = [outdated(&dir, 0), outdated(&dir, 0)];
    for (spool, view) in &mut both {
        read_ahead(spool);
        assert_eq!(view.strong_count(), 0);
    }
    assert_eq!(names(&disk).len(), 2);
    drop(both);
    assert_eq!(names(&disk), [""; 0]);
}

#[test]
fn chunks_keep_their_order_in_every_interleaving_and_after_a_failed_write() {
    let expected = sample_chunks(id(7, 3, 17));
    for (pattern, failure) in (0..256).flat_map(|it| (0..=8).map(move |at| (it, at))) {
        let (disk, dir) = empty_dir();
        let mut spool = outdated(&dir, 0).0;
        let mut chunks = Vec::new();
        for step in 0..8 {
            if step == failure {
                disk.fail_next(DiskOperation::Write);
            }
            if pattern >> step & 1 == 1 {
                spool.read_ahead().expect("builds");
            } else {
                chunks.extend(next(&mut spool));
            }
        }
        chunks.extend(std::iter::from_fn(|| next(&mut spool)));
        assert_eq!(chunks, expected, "{pattern:08b}, failure at {failure}");
    }
}

#[test]
fn nothing_is_spooled_of_a_huge_region_or_to_a_filling_disk() {
    for (size, used) in [(SNAPSHOT_SPOOL_MAX.get() + 1, 0), (0, 60_000)] {
        let (disk, dir) = empty_dir();
        disk.set_capacity(100_000);
        let other = disk.open(&dir::partial_name(id(1, 1, 1)), OpenMode::New).expect("opens");
        other.allocate(used).expect("fits");
        let (mut spool, _) = outdated(&dir, size);
        assert_eq!(read_ahead(&mut spool), 0);
        let chunks = Vec::from_iter(std::iter::from_fn(|| next(&mut spool)));
        assert_eq!(pairs(&receive(&empty_dir().1, &chunks).expect("arrives")), sample_pairs());
    }
}

#[test]
fn a_damaged_spool_is_not_sent_and_a_restart_removes_it() {
    let (disk, dir) = empty_dir();
    let (mut spool, _) = outdated(&dir, 0);
    read_ahead(&mut spool);
    let file = disk.open(&disk.list().expect("lists")[0], OpenMode::Existing).expect("opens");
    file.write_at(20, b"damage").expect("writes");
    assert!(spool.next_chunk().is_err_and(|error| error.to_string().contains("damaged")));
    open(&disk);
    assert_eq!(names(&disk), [""; 0]);
}
