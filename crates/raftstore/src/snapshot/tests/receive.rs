//! Tests of accepted and rejected chunks.

use kiva_engine::EngineError;
use kiva_raftlog::disk::{DiskOperation, FileName};

use super::*;

/// Sends `chunks`, which must be rejected, and then the correct ones, which must be accepted.
fn refused(chunks: &[Bytes], what: &str) -> ReceiveError {
    let (disk, dir) = empty_dir();
    let error = receive(&dir, chunks).expect_err(what);
    assert_eq!(names(&disk), [""; 0], "{what} left something behind");
    assert_eq!(dir.list(), [], "{what}");
    let received = receive(&dir, &sample_chunks(id(7, 3, 17))).expect("arrives");
    assert_eq!(pairs(&received), sample_pairs());
    error
}

/// Covers 2C-receive-corrupt, OPT-snap-checksum: a byte changed in transit.
#[test]
fn a_changed_byte_is_detected_and_leaves_no_file() {
    let chunks = sample_chunks(id(7, 3, 17));
    for (number, chunk) in chunks.iter().enumerate() {
        for position in 0..chunk.len() {
            let mut changed = chunk.to_vec();
            changed[position] ^= 1 << (position % 8);
            let mut chunks = chunks.clone();
            chunks[number] = changed.into();
            let error = refused(&chunks, &format!("byte {position} of chunk {number}"));
            assert!(matches!(error, ReceiveError::Chunk(_)), "{error}");
        }
    }
}

/// Covers 2C-receive-corrupt: a chunk truncated at any byte, or with extra bytes.
#[test]
fn a_truncated_chunk_is_detected() {
    let chunks = sample_chunks(id(7, 3, 17));
    for (number, chunk) in chunks.iter().enumerate() {
        for size in 0..=chunk.len() {
            let mut changed = chunk[..size].to_vec();
            if size == chunk.len() {
                changed.push(0);
            }
            let mut chunks = chunks.clone();
            chunks[number] = changed.into();
            let error = refused(&chunks, &format!("{size} bytes of chunk {number}"));
            assert!(matches!(error, ReceiveError::Chunk(ChunkError::Size { .. })), "{error}");
        }
    }
}

/// Covers 2C-receive-corrupt: a missing, repeated or reordered chunk.
#[test]
fn chunks_must_arrive_once_and_in_order() {
    let chunks = sample_chunks(id(7, 3, 17));
    assert!(chunks.len() > 5, "{} chunks", chunks.len());
    for number in 0..chunks.len() - 1 {
        let mut missing = chunks.clone();
        missing.remove(number);
        let error = refused(&missing, &format!("a missing chunk {number}"));
        assert!(matches!(error, ReceiveError::OutOfOrder { .. }), "{error}");
        let mut repeated = chunks.clone();
        repeated.insert(number, chunks[number].clone());
        let error = refused(&repeated, &format!("a repeated chunk {number}"));
        assert!(matches!(error, ReceiveError::OutOfOrder { .. }), "{error}");
        let mut swapped = chunks.clone();
        swapped.swap(number, number + 1);
        let error = refused(&swapped, &format!("chunk {number} and the next swapped"));
        assert!(matches!(error, ReceiveError::OutOfOrder { .. }), "{error}");
    }
}

/// Covers 2C-receive-corrupt: chunks of another snapshot.
#[test]
fn chunks_of_another_snapshot_are_refused() {
    let chunks = sample_chunks(id(7, 3, 17));
    for other in [id(8, 3, 17), id(7, 4, 17), id(7, 3, 18)] {
        let foreign = sample_chunks(other);
        for number in 1..chunks.len() {
            let mut mixed = chunks.clone();
            mixed[number] = foreign[number].clone();
            match refused(&mixed, &format!("chunk {number} of {other}")) {
                ReceiveError::WrongSnapshot { expected, found } => {
                    assert_eq!((expected, found), (id(7, 3, 17), other));
                }
                error => panic!("{error}"),
            }
        }
    }
}

/// Covers 2C-receive-concurrent: two senders never mix, not even with the same snapshot id.
#[test]
fn chunks_of_two_senders_do_not_add_up() {
    let mut others = sample();
    others[2].2 = "4".into();
    let chunks = sample_chunks(id(7, 3, 17));
    let theirs = super::chunks(&engine(&others), meta(id(7, 3, 17), range("b", "e")), 20);
    assert_eq!(chunks.len(), theirs.len());
    for number in 1..chunks.len() {
        if chunks[number] != theirs[number] {
            let mut mixed = chunks.clone();
            mixed[number] = theirs[number].clone();
            let error = refused(&mixed, &format!("chunk {number} of the other"));
            assert!(matches!(error, ReceiveError::TotalsMismatch { .. }), "{error}");
        }
    }
    let longer = super::chunks(&engine(&others), meta(id(7, 3, 17), range("b", "e")), 40);
    let mut mixed = chunks[..2].to_vec();
    mixed.extend_from_slice(&longer[2..]);
    refused(&mixed, "the rest of longer chunks");
}

/// Covers 2C-receive-concurrent: the first sender is served, the second rejected; other regions are
/// not affected.
#[test]
fn a_region_receives_one_snapshot_at_a_time() {
    let (disk, dir) = empty_dir();
    let first = sample_chunks(id(7, 3, 17));
    let second = sample_chunks(id(7, 3, 20));
    let mut receiver = begin(&dir, &first[0]);
    for other in [&first, &second] {
        match dir.begin_receive(other[0].clone(), at(1)).expect_err("one at a time") {
            ReceiveError::Busy { region, receiving } => {
                assert_eq!((region, receiving), (id(7, 0, 0).region, id(7, 3, 17)));
            }
            error => panic!("{error}"),
        }
    }
    receive(&dir, &sample_chunks(id(8, 3, 17))).expect("another region");
    let mut received = None;
    for chunk in &first[1..] {
        received = receiver.on_chunk(chunk.clone(), at(2)).expect("takes");
    }
    assert_eq!(pairs(&received.expect("complete")), sample_pairs());
    let ended = receiver.on_chunk(first[1].clone(), at(2)).expect_err("it has ended");
    assert!(matches!(ended, ReceiveError::Ended { .. }), "{ended}");
    drop(receiver);
    receive(&dir, &second).expect("its turn now");
    assert_eq!(names(&disk).len(), 3);
}

/// Covers OPT-snap-timeout for the receiver: it times out and releases the region.
#[test]
fn a_stalled_sender_times_out() {
    let (disk, dir) = empty_dir();
    let chunks = sample_chunks(id(7, 3, 17));
    let mut receiver = begin(&dir, &chunks[0]);
    assert!(!receiver.is_stalled(at(30)));
    assert!(receiver.is_stalled(at(31)));
    receiver.on_chunk(chunks[1].clone(), at(31)).expect("takes");
    assert!(!receiver.is_stalled(at(60)));
    assert!(receiver.is_stalled(at(61)));
    drop(receiver);
    assert_eq!(names(&disk), [""; 0]);
    receive(&dir, &chunks).expect("arrives");
}

#[test]
fn a_receiver_accepts_no_chunk_after_an_error() {
    let dir = open(&MemoryDisk::new());
    let chunks = sample_chunks(id(7, 3, 17));
    let mut receiver = begin(&dir, &chunks[0]);
    receiver.on_chunk(chunks[2].clone(), at(1)).expect_err("out of order");
    let error = receiver.on_chunk(chunks[1].clone(), at(1)).expect_err("too late");
    assert!(matches!(error, ReceiveError::Ended { .. }), "{error}");
}

#[test]
fn the_first_chunk_must_be_the_head() {
    let dir = open(&MemoryDisk::new());
    for chunk in &sample_chunks(id(7, 3, 17))[1..] {
        let error = dir.begin_receive(chunk.clone(), at(1)).expect_err("no head");
        assert!(matches!(error, ReceiveError::OutOfOrder { expected: 0, .. }), "{error}");
    }
}

/// Every disk operation fails once: the error is returned, no file is left, and the next attempt
/// succeeds.
#[test]
fn a_disk_failure_costs_one_attempt() {
    let operations = [
        DiskOperation::Create,
        DiskOperation::Write,
        DiskOperation::Sync,
        DiskOperation::Rename,
        DiskOperation::SyncDirectory,
    ];
    for operation in operations {
        let (disk, dir) = empty_dir();
        let chunks = sample_chunks(id(7, 3, 17));
        disk.fail_next(operation);
        let error = receive(&dir, &chunks).expect_err("injected failure");
        assert!(matches!(error, ReceiveError::Io { .. }), "{operation:?}: {error}");
        assert_eq!(names(&disk), [""; 0], "{operation:?}");
        assert_eq!(dir.list(), []);
        let received = receive(&dir, &chunks).expect("works again");
        assert_eq!(pairs(&received), sample_pairs());
    }
}

#[test]
fn a_leftover_partial_file_is_replaced() {
    let (disk, dir) = empty_dir();
    let chunks = sample_chunks(id(7, 3, 17));
    let receiver = begin(&dir, &chunks[0]);
    disk.fail_next(DiskOperation::Remove);
    drop(receiver);
    assert_eq!(names(&disk), ["7-3-17.receiving"]);
    let received = receive(&dir, &chunks).expect("arrives");
    assert_eq!(pairs(&received), sample_pairs());
    assert_eq!(names(&disk), ["7-3-17.snapshot"]);
}

#[test]
fn a_full_disk_is_reported_and_left_clean() {
    let (disk, dir) = empty_dir();
    let chunks = sample_chunks(id(7, 3, 17));
    let size: usize = chunks.iter().map(Bytes::len).sum();
    disk.set_capacity(size as u64 - 1);
    match receive(&dir, &chunks).expect_err("full") {
        ReceiveError::Io { action: "write", source, .. } => {
            assert_eq!(source.kind(), std::io::ErrorKind::StorageFull);
        }
        error => panic!("{error}"),
    }
    assert_eq!(names(&disk), [""; 0]);
    disk.set_capacity(size as u64);
    receive(&dir, &chunks).expect("fits");
}

/// The disk must have space for the file, for the installed data and for the reserve.
#[test]
fn a_snapshot_that_does_not_fit_is_rejected_before_any_write() {
    let (disk, dir) = empty_dir();
    let meta = SnapshotMeta { size: 1_000, ..meta(id(7, 3, 17), range("b", "e")) };
    let chunks = chunks(&engine(&sample()), meta, 20);
    disk.set_capacity(2_100);
    match dir.begin_receive(chunks[0].clone(), at(1)).expect_err("no room") {
        ReceiveError::NotEnoughSpace { needed, free, .. } => {
            assert_eq!((needed, free), (2_105, 2_100))
        }
        error => panic!("{error}"),
    }
    assert_eq!(disk.operations(), empty_dir().0.operations(), "only the directory was opened");
    disk.set_capacity(2_200);
    receive(&dir, &chunks).expect("fits");
}

/// The announced size was too small.
#[test]
fn a_snapshot_larger_than_announced_is_rejected_before_the_disk_is_full() {
    let rows: Vec<Row> =
        (0..20_u8).map(|i| (Cf::Default, vec![i].into(), vec![i; 1024 * 1024].into())).collect();
    let (disk, dir) = empty_dir();
    disk.set_capacity(24 * 1024 * 1024);
    let chunks = chunks(&engine(&rows), meta(id(1, 1, 1), KeyRange::ALL), 1024 * 1024);
    match receive(&dir, &chunks).expect_err("no room") {
        ReceiveError::NotEnoughSpace { free, .. } => {
            assert!(free > 7 * 1024 * 1024, "{free} bytes free")
        }
        error => panic!("{error}"),
    }
    assert_eq!(names(&disk), [""; 0]);
}

/// A large snapshot is synced repeatedly, not only at its end.
#[test]
fn a_large_snapshot_is_synced_in_steps() {
    let rows: Vec<Row> =
        (0..40_u8).map(|i| (Cf::Default, vec![i].into(), vec![i; 1024 * 1024].into())).collect();
    let disk = MemoryDisk::new();
    let mut builder =
        SnapshotBuilder::new(engine(&rows).snapshot(), meta(id(1, 1, 1), KeyRange::ALL));
    let chunks: Vec<_> = std::iter::from_fn(|| builder.next_chunk().expect("builds"))
        .map(|chunk| chunk.encoded().clone())
        .collect();
    let received = receive(&open(&disk), &chunks).expect("arrives");
    assert_eq!(disk.counters().syncs, 40 / 8 + 1);
    assert_eq!(pairs(&received), rows);
}

/// Covers OPT-snap-checksum on the disk: a change in a stored file is detected before any of its
/// data is visible, and the snapshot is sent again.
#[test]
fn a_changed_byte_in_a_stored_file_is_detected() {
    let chunks = sample_chunks(id(7, 3, 17));
    let size: usize = chunks.iter().map(Bytes::len).sum();
    let name = FileName::new("7-3-17.snapshot").expect("a name");
    for offset in 0..size as u64 {
        let (disk, dir) = empty_dir();
        let received = receive(&dir, &chunks).expect("arrives");
        disk.flip_bit(&name, offset, (offset % 8) as u8);
        let engine = engine(&rows(&["default c old", "local r old"]));
        let before = contents(&engine);
        let local = records(&[("r", "new")]);
        match install(&engine, &received, &[], local).expect_err("damaged") {
            EngineError::Damaged { path, .. } => assert_eq!(path.to_str(), Some(name.as_str())),
            error => panic!("byte {offset}: {error}"),
        }
        assert_eq!(contents(&engine), before, "byte {offset}");
        fill(&engine, &rows(&["default x the-engine-goes-on"]));
        // Also while the damaged one is still in use.
        assert!(dir.get(id(7, 3, 17)).is_none());
        let again = receive(&dir, &chunks).expect("is sent again");
        assert_eq!(pairs(&again), sample_pairs());
        drop(received);
        assert_eq!(dir.gc(at(2)).expect("removes"), []);
        assert_eq!(pairs(&dir.get(id(7, 3, 17)).expect("is whole")), sample_pairs());
    }
}

/// Covers OPT-snap-checksum after a restart: a damaged file is neither returned nor reported as
/// present, so it cannot stop the store repeatedly.
#[test]
fn a_file_damaged_before_the_start_is_not_used() {
    let chunks = sample_chunks(id(7, 3, 17));
    let size: usize = chunks.iter().map(Bytes::len).sum();
    let name = FileName::new("7-3-17.snapshot").expect("a name");
    for offset in 0..size as u64 {
        for asks in [true, false] {
            let disk = MemoryDisk::new();
            drop(receive(&open(&disk), &chunks).expect("arrives"));
            disk.flip_bit(&name, offset, (offset % 8) as u8);
            let dir = open(&disk);
            if asks {
                assert!(dir.get(id(7, 3, 17)).is_none(), "byte {offset}");
                dir.gc(at(2)).expect("removes");
                assert_eq!(names(&disk), [""; 0], "byte {offset}");
            }
            let received = receive(&dir, &chunks).expect("is sent again");
            let again = install(&MemoryEngine::new(), &received, &[], WriteBatch::new());
            assert!(again.is_ok(), "byte {offset}: {again:?}");
        }
    }
}

/// Covers 2C-receive-corrupt on the disk: an unreadable file is removed, and the snapshot is sent
/// again.
#[test]
fn an_unreadable_file_is_removed() {
    let (disk, dir) = empty_dir();
    let received = receive(&dir, &sample_chunks(id(7, 3, 17))).expect("arrives");
    let engine = MemoryEngine::new();
    disk.fail_next(DiskOperation::Read);
    match install(&engine, &received, &[], WriteBatch::new()).expect_err("injected failure") {
        EngineError::Io { action: "read", .. } => {}
        error => panic!("{error}"),
    }
    assert_eq!(dir.gc(at(3)).expect("removes"), [], "it is held");
    drop(received);
    assert_eq!(dir.gc(at(3)).expect("removes"), [id(7, 3, 17)]);
    assert_eq!(names(&disk), [""; 0]);
    assert!(dir.get(id(7, 3, 17)).is_none());
}
