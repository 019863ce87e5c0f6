//! Tests of kept and removed files, and of files found at start.

use kiva_raftlog::disk::{DiskOperation, FileName, OpenMode};

use super::*;

fn make_file(disk: &MemoryDisk, name: &str, bytes: &[u8]) {
    let name = FileName::new(name).expect("a name");
    let file = disk.open(&name, OpenMode::New).expect("makes a file");
    file.write_at(0, bytes).expect("writes");
}

fn ids(dir: &SnapshotDir) -> Vec<SnapshotId> {
    dir.list().iter().map(|info| info.id).collect()
}

/// Covers 2C-file-exists, OPT-snap-existing: a complete snapshot is found with its metadata, and
/// not sent again.
#[test]
fn a_complete_snapshot_is_found_and_used_again() {
    let disk = MemoryDisk::new();
    let chunks = sample_chunks(id(7, 3, 17));
    let dir = open(&disk);
    let first = receive(&dir, &chunks).expect("arrives");
    let totals = first.totals();
    let writes = disk.counters().writes;
    for dir in [&dir, &open(&disk)] {
        match dir.begin_receive(chunks[0].clone(), at(1)).expect("is here") {
            ReceiveStart::Present(received) => {
                assert_eq!(*received.meta(), meta(id(7, 3, 17), range("b", "e")));
                assert_eq!(received.totals(), totals);
                assert_eq!(pairs(&received), sample_pairs());
            }
            ReceiveStart::Receiving(receiver) => panic!("{receiver:?}"),
        }
    }
    assert_eq!(disk.counters().writes, writes);
}

/// Covers 2C-file-exists, 2C-snapshot-gc: leftovers of an interrupted run, truncated at any byte,
/// under either name.
#[test]
fn partial_files_are_removed_at_the_next_start() {
    let chunks = sample_chunks(id(7, 3, 17));
    let whole: Vec<u8> = chunks.iter().flatten().copied().collect();
    for size in 0..whole.len() {
        let disk = MemoryDisk::new();
        make_file(&disk, "7-3-17.snapshot", &whole[..size]);
        make_file(&disk, "9-1-1.receiving", &whole[..size]);
        let dir = open(&disk);
        assert_eq!(dir.list(), [], "{size} of {} bytes", whole.len());
        assert_eq!(names(&disk), [""; 0]);
        let received = receive(&dir, &chunks).expect("is sent again");
        assert_eq!(pairs(&received), sample_pairs());
    }
}

/// The first and the last chunk are valid, but do not match the chunks in between.
#[test]
fn a_file_with_a_hole_is_removed() {
    let chunks = sample_chunks(id(7, 3, 17));
    for missing in 1..chunks.len() - 1 {
        let mut rest = chunks.clone();
        rest.remove(missing);
        let disk = MemoryDisk::new();
        make_file(&disk, "7-3-17.snapshot", &rest.concat());
        assert_eq!(open(&disk).list(), [], "without chunk {missing}");
        assert_eq!(names(&disk), [""; 0]);
    }
}

#[test]
fn a_file_must_match_its_name() {
    let whole: Vec<u8> = sample_chunks(id(7, 3, 17)).iter().flatten().copied().collect();
    let disk = MemoryDisk::new();
    make_file(&disk, "7-3-18.snapshot", &whole);
    let foreign =
        ["0-3-17.snapshot", "07-3-17.snapshot", "7-3-17-1.snapshot", "7-3.snapshot", "other"];
    for name in &foreign {
        make_file(&disk, name, &whole);
    }
    assert_eq!(open(&disk).list(), []);
    assert_eq!(names(&disk), foreign, "what is not called like ours is not touched");
}

/// Covers 2C-snapshot-gc: installed, replaced and old snapshots are removed; a new one is kept.
#[test]
fn obsolete_snapshots_are_removed() {
    let (disk, dir) = empty_dir();
    for id in [id(7, 3, 17), id(7, 3, 20), id(8, 1, 1), id(9, 1, 1)] {
        receive(&dir, &sample_chunks(id)).expect("arrives");
    }
    dir.get(id(8, 1, 1)).expect("is here").retire();
    assert_eq!(dir.gc(at(3)).expect("removes"), [id(7, 3, 17), id(8, 1, 1)]);
    assert_eq!(names(&disk), ["7-3-20.snapshot", "9-1-1.snapshot"]);
    assert_eq!(ids(&dir), [id(7, 3, 20), id(9, 1, 1)]);
    assert_eq!(dir.gc(at(3_601)).expect("removes"), []);
    assert_eq!(dir.gc(at(3_602)).expect("removes"), [id(7, 3, 20), id(9, 1, 1)]);
    assert_eq!(names(&disk), [""; 0]);
}

/// Covers OPT-snap-gc-race, 2C-snapshot-gc: a snapshot in use is never removed.
#[test]
fn a_snapshot_in_use_is_not_removed() {
    let (disk, dir) = empty_dir();
    let received = receive(&dir, &sample_chunks(id(7, 3, 17))).expect("arrives");
    let clone = received.clone();
    received.retire();
    drop(received);
    assert_eq!(dir.gc(at(9_999)).expect("removes"), []);
    assert!(dir.list()[0].is_held);
    drop(clone);
    // A new sender finds the snapshot before it can be removed.
    let ReceiveStart::Present(again) =
        dir.begin_receive(sample_chunks(id(7, 3, 17))[0].clone(), at(9_999)).expect("is here")
    else {
        panic!("it was here");
    };
    assert_eq!(dir.gc(at(9_999)).expect("removes"), []);
    // An iterator keeps the file too.
    let mut reading = again.pairs().expect("opens");
    again.retire();
    drop(again);
    assert_eq!(dir.gc(at(9_999)).expect("removes"), []);
    let read = std::iter::from_fn(|| reading.next_pair().expect("reads"));
    assert_eq!(read.collect::<Vec<_>>(), sample_pairs());
    drop(reading);
    assert_eq!(dir.gc(at(9_999)).expect("removes"), [id(7, 3, 17)]);
    assert_eq!(names(&disk), [""; 0]);
}

#[test]
fn a_snapshot_being_received_is_not_removed() {
    let (disk, dir) = empty_dir();
    let chunks = sample_chunks(id(7, 3, 17));
    let receiver = begin(&dir, &chunks[0]);
    assert_eq!(dir.gc(at(9_999)).expect("removes"), []);
    assert_eq!(names(&disk), ["7-3-17.receiving"]);
    drop(receiver);
}

#[test]
fn a_failed_removal_is_retried() {
    let (disk, dir) = empty_dir();
    receive(&dir, &sample_chunks(id(7, 3, 17))).expect("arrives").retire();
    disk.fail_next(DiskOperation::Remove);
    assert!(dir.gc(at(3)).is_err());
    assert_eq!(ids(&dir), [id(7, 3, 17)]);
    assert_eq!(dir.gc(at(3)).expect("removes"), [id(7, 3, 17)]);
}
