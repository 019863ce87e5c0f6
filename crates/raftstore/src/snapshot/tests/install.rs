//! Tests of the engine's contents after an installation or a clear.

use kiva_engine::memory::FailedWrite;

use super::*;

fn received(rows: &[Row], range: KeyRange) -> ReceivedSnapshot {
    let chunks = chunks(&engine(rows), meta(id(7, 3, 17), range), 1024 * 1024);
    receive(&open(&MemoryDisk::new()), &chunks).expect("arrives")
}

/// Covers 2C-apply-clears-old, 2C-snap-file: the range has exactly the keys of the snapshot, and
/// other ranges do not change.
#[test]
fn keys_missing_in_the_snapshot_are_deleted_and_neighbours_stay() {
    let snapshot = received(&sample(), range("b", "e"));
    let old = engine(&rows(&[
        "default a left-neighbour",
        "default b old",
        "default bx old",
        "default e right-neighbour",
        "lock a left-neighbour",
        "lock c old",
        "write b old",
        "write d old",
        "write z right-neighbour",
        "local b ours",
        "local r old-region",
    ]));
    let local = records(&[("r", "region"), ("a", "applied")]);
    assert_eq!(install(&old, &snapshot, &[], local.clone()).expect("installs"), WriteMethod::Batch);
    let mut expected = rows(&[
        "default a left-neighbour",
        "default b 2",
        "default c 3",
        "default e right-neighbour",
        "lock a left-neighbour",
        "lock b primary",
        "write bb record",
        "write d another-record-that-is-a-little-longer",
        "write da x",
        "write z right-neighbour",
        "local a applied",
        "local b ours",
        "local r region",
    ]);
    assert_eq!(contents(&old), expected);
    // Repeating it has no effect.
    let _ = install(&old, &snapshot, &[range("b", "c")], local).expect("installs");
    assert_eq!(contents(&old), expected);
    expected.retain(|(_, key, _)| key < "b");
    let empty = received(&[], range("b", ""));
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Local, &range("b", ""));
    old.write(&batch).expect("writes");
    let _ = install(&old, &empty, &[], WriteBatch::new()).expect("installs");
    assert_eq!(contents(&old), expected);
}

/// Covers 2C-apply-uninitialised for the data: a peer without a range deletes no keys but those of
/// the snapshot's range.
#[test]
fn a_peer_without_a_range_clears_nothing_else() {
    let snapshot = received(&sample(), range("b", "e"));
    let neighbours = rows(&["default a 1", "lock z 2", "write e 3", "local x 4"]);
    let engine = engine(&neighbours);
    let _ = install(&engine, &snapshot, &[], WriteBatch::new()).expect("installs");
    let mut expected = neighbours;
    expected.extend(sample_pairs());
    expected.sort();
    assert_eq!(contents(&engine), expected);
}

/// Covers 2C-apply-range-change for the data: a region that shrinks from [a, d) to [a, b) deletes
/// [b, d), except keys of other regions.
#[test]
fn keys_a_region_gave_up_are_deleted_unless_another_region_has_them() {
    let before = ["default a 1", "default b 2", "default c 3", "default d 4", "lock c 5"];
    let snapshot = received(&rows(&["default a new"]), range("a", "b"));
    let after = |others: &[KeyRange]| {
        let engine = engine(&rows(&before));
        let clear = subtract(&range("a", "d"), others);
        let _ = install(&engine, &snapshot, &clear, WriteBatch::new()).expect("installs");
        contents(&engine)
    };
    assert_eq!(after(&[]), rows(&["default a new", "default d 4"]));
    assert_eq!(
        after(&[range("c", "d")]),
        rows(&["default a new", "default c 3", "default d 4", "lock c 5"])
    );
    assert_eq!(
        after(&[range("", "a"), range("b", "c"), range("d", "")]),
        rows(&["default a new", "default b 2", "default d 4"])
    );
}

/// Covers OPT-snap-ingest: a large snapshot is ingested as tables, visible atomically with the
/// deletes, and durable.
#[test]
fn a_large_snapshot_is_one_ingestion() {
    let large: Vec<Row> = (0..6_u8)
        .map(|i| (Cf::Default, vec![b'b', i].into(), vec![i; 1024 * 1024].into()))
        .collect();
    let snapshot = received(&large, range("b", "e"));
    let engine = engine(&rows(&["default c old", "lock b old", "local r old"]));
    let before = engine.snapshot();
    let local = records(&[("r", "new")]);
    assert_eq!(install(&engine, &snapshot, &[], local).expect("installs"), WriteMethod::Ingestion);
    assert_eq!(engine.unsynced(), 0, "an ingestion is durable");
    let mut expected = large;
    expected.extend(rows(&["local r new"]));
    assert_eq!(contents(&engine), expected);
    assert_eq!(before.get(Cf::Lock, b"b").expect("reads"), Some("old".into()));
}

/// Deletes count too: there can be many keys without values.
#[test]
fn a_small_snapshot_over_much_old_data_is_ingested() {
    let key = |i: u32| format!("c{i:0>2000}");
    let many: Vec<Row> =
        (0..2_500).map(|i| (Cf::Write, key(i).into(), Bytes::from_static(b"x"))).collect();
    let snapshot = received(&sample(), range("b", "e"));
    let engine = engine(&many);
    assert_eq!(
        install(&engine, &snapshot, &[], WriteBatch::new()).expect("installs"),
        WriteMethod::Ingestion
    );
    assert_eq!(contents(&engine), sample_pairs());
    fill(&engine, &many);
    let wrote = clear(&engine, &[range("c", "d")], WriteBatch::new()).expect("clears");
    assert_eq!(wrote, WriteMethod::Ingestion);
    let mut expected = sample_pairs();
    expected.retain(|(_, key, _)| !key.starts_with(b"c"));
    assert_eq!(contents(&engine), expected);
}

#[test]
fn a_clear_deletes_keys_and_updates_records() {
    let engine = engine(&sample());
    let mut local = WriteBatch::new();
    local.put(Cf::Local, b"c", b"soon gone");
    local.delete(Cf::Local, b"b");
    local.delete(Cf::Local, b"c");
    local.put(Cf::Local, b"d", b"left");
    let ranges = [range("c", "d"), range("b", "c"), range("x", "x"), range("b", "cc")];
    assert_eq!(clear(&engine, &ranges, local).expect("clears"), WriteMethod::Batch);
    let expected = [
        "default a 1",
        "default e 5",
        "write d another-record-that-is-a-little-longer",
        "write da x",
        "write f 6",
        "local d left",
    ];
    assert_eq!(contents(&engine), rows(&expected));
}

/// A failed write leaves the old or the new state, and the engine rejects all later writes.
#[test]
fn a_failed_write_is_the_old_state_or_the_new() {
    let snapshot = received(&sample(), range("b", "e"));
    for (outcome, is_new) in [(FailedWrite::Lost, false), (FailedWrite::Happened, true)] {
        let engine = engine(&rows(&["default c old"]));
        engine.fail_next_write(outcome);
        assert!(install(&engine, &snapshot, &[], WriteBatch::new()).is_err());
        let found = engine.crash(engine.unsynced());
        let expected = if is_new { sample_pairs() } else { rows(&["default c old"]) };
        assert_eq!(contents(&found), expected);
    }
}

#[test]
fn an_installed_snapshot_is_obsolete() {
    let dir = open(&MemoryDisk::new());
    let received = receive(&dir, &sample_chunks(id(7, 3, 17))).expect("arrives");
    let engine = MemoryEngine::new();
    engine.fail_next_write(FailedWrite::Lost);
    assert!(install(&engine, &received, &[], WriteBatch::new()).is_err());
    let engine = MemoryEngine::new();
    drop(received);
    assert_eq!(dir.gc(at(3)).expect("removes"), [], "it was not installed");
    let received = dir.get(id(7, 3, 17)).expect("is here");
    let _ = install(&engine, &received, &[], WriteBatch::new()).expect("installs");
    assert_eq!(dir.gc(at(3)).expect("removes"), [], "it is held");
    drop(received);
    assert_eq!(dir.gc(at(3)).expect("removes"), [id(7, 3, 17)]);
}

/// Simulates a faulty sender: all checksums are valid, but the pairs are not.
#[test]
fn malformed_pairs_are_not_installed() {
    use super::super::chunk::{ChunkBuffer, ChunkTotals};

    let id = id(7, 3, 17);
    let send = |payload: &[u8], pairs: u64| {
        let head = super::super::chunk::head(&meta(id, range("b", "e")));
        let mut buffer = ChunkBuffer::with_capacity(payload.len());
        buffer.payload().extend_from_slice(payload);
        let body = buffer.finish(ChunkKind::Pairs, id, 1);
        let mut count = ChunkTotals::default();
        count.add(&head);
        count.add(&body);
        let tail = super::super::chunk::tail(id, count.totals(pairs));
        let chunks: Vec<_> =
            [head, body, tail].iter().map(|chunk| chunk.encoded().clone()).collect();
        let received = receive(&open(&MemoryDisk::new()), &chunks).expect("arrives");
        let engine = engine(&rows(&["default c old"]));
        let outcome = install(&engine, &received, &[], WriteBatch::new()).map(drop);
        if outcome.is_err() {
            assert_eq!(contents(&engine), rows(&["default c old"]));
        }
        outcome.map_err(|error| error.to_string())
    };
    assert_eq!(send(b"d\x01b\x01xl\x01b\x01x", 2), Ok(()));
    let cases: [(&[u8], u64, &str); 8] = [
        (b"d\x01a\x01x", 1, "key outside of the snapshot's range"),
        (b"d\x01e\x01x", 1, "key outside of the snapshot's range"),
        (b"z\x01b\x01x", 1, "pair in a column family that is not replicated"),
        (b"d\x01c\x01xd\x01b\x01x", 2, "keys out of order"),
        (b"l\x01b\x01xd\x01b\x01x", 2, "keys out of order"),
        (b"d\x01b\x01xd\x01b\x01x", 2, "keys out of order"),
        (b"d\x01b\x01x", 2, "totals do not match the chunks"),
        (b"d\x01b\x01xd\x01", 1, "totals do not match the chunks"),
    ];
    for (payload, pairs, reason) in cases {
        let error = send(payload, pairs).expect_err(reason);
        assert!(error.contains(reason), "{error} instead of {reason}");
    }
    let long = [b"d\x01b".as_slice(), &[0xFF; 9], &[1]].concat();
    assert!(send(&long, 1).expect_err("too long").contains("too long"));
}

#[test]
fn a_staged_snapshot_has_no_file_and_is_invisible_until_it_is_installed() {
    let old = rows(&["default bb old"]);
    let target: Arc<dyn Engine> = Arc::new(engine(&old));
    let (disk, dir) = empty_dir();
    let dir = dir.with_staging(&target, 0);
    let chunks = sample_chunks(id(7, 3, 17));
    receive(&dir, &[&chunks[..2], &chunks[3..]].concat()).expect_err("a chunk is missing");
    let received = receive(&dir, &chunks).expect("receives");
    assert_eq!((names(&disk), dir.list(), contents(&*target)), (vec![], vec![], old));
    let written = install(&*target, &received, &[], records(&[("r", "1")])).expect("installs");
    let wanted = [sample_pairs(), rows(&["local r 1"])].concat();
    assert_eq!((written, contents(&*target)), (WriteMethod::Ingestion, wanted));
}
