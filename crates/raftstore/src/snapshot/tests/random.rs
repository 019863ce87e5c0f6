//! Property tests with random data, ranges and chunk sizes.

use std::collections::BTreeMap;

use kiva_raftlog::disk::{FileName, OpenMode};
use proptest::prelude::*;

use super::*;

const FAMILIES: [Cf; 8] = Cf::ALL;

/// Returns short keys of few letters, so that ranges and keys overlap.
fn key() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(b'a'..b'e', 1..4).prop_map(Bytes::from)
}

fn data() -> impl Strategy<Value = BTreeMap<(Cf, Bytes), Bytes>> {
    let value = prop::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from);
    prop::collection::btree_map((prop::sample::select(&FAMILIES[..]), key()), value, 0..40)
}

fn any_range() -> impl Strategy<Value = KeyRange> {
    (key(), key(), 0..6).prop_map(|(a, b, open)| match open {
        0 => KeyRange::new(Bytes::new(), a.max(b)).expect("runs forward"),
        1 => KeyRange::new(a.min(b), Bytes::new()).expect("runs forward"),
        _ => KeyRange::new(a.clone().min(b.clone()), a.max(b)).expect("runs forward"),
    })
}

fn ranges() -> impl Strategy<Value = Vec<KeyRange>> {
    prop::collection::vec(any_range(), 0..5)
}

fn payload() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), 0..40)
}

fn as_rows(data: &BTreeMap<(Cf, Bytes), Bytes>) -> Vec<Row> {
    data.iter().map(|((cf, key), value)| (*cf, key.clone(), value.clone())).collect()
}

proptest! {
    #[test]
    fn an_installed_snapshot_equals_its_source(
        source in data(),
        old in data(),
        range in any_range(),
        clear in ranges(),
        chunk_size in 1_usize..600,
    ) {
        let meta = meta(id(1, 1, 1), range.clone());
        let chunks = chunks(&engine(&as_rows(&source)), meta, chunk_size);
        let received = receive(&open(&MemoryDisk::new()), &chunks).expect("arrives");
        let target = engine(&as_rows(&old));
        let local = records(&[("record", "new")]);
        let wrote = install(&target, &received, &clear, local).expect("installs");
        prop_assert_eq!(wrote, WriteMethod::Batch);

        let is_cleared = |key: &Bytes| {
            range.contains(key) || clear.iter().any(|range| range.contains(key))
        };
        let mut expected = old;
        expected.retain(|(cf, key), _| *cf == Cf::Local || !is_cleared(key));
        expected.extend(
            source.into_iter().filter(|((cf, key), _)| *cf != Cf::Local && range.contains(key)),
        );
        expected.insert((Cf::Local, "record".into()), "new".into());
        prop_assert_eq!(contents(&target), as_rows(&expected));
    }

    #[test]
    fn subtraction_keeps_keys_outside_of_all_others(
        range in any_range(),
        others in ranges(),
        keys in prop::collection::vec(key(), 1..30),
    ) {
        let parts = subtract(&range, &others);
        for key in keys {
            let held = range.contains(&key) && !others.iter().any(|other| other.contains(&key));
            let count = parts.iter().filter(|part| part.contains(&key)).count();
            prop_assert_eq!(count, usize::from(held), "{:?}", key);
        }
        prop_assert!(parts.iter().all(|part| !part.is_empty()));
    }

    #[test]
    fn a_clear_deletes_its_ranges_only(old in data(), ranges in ranges()) {
        let target = engine(&as_rows(&old));
        let _ = clear(&target, &ranges, WriteBatch::new()).expect("clears");
        let mut expected = old;
        expected.retain(|(cf, key), _| {
            *cf == Cf::Local || !ranges.iter().any(|range| range.contains(key))
        });
        prop_assert_eq!(contents(&target), as_rows(&expected));
    }

    #[test]
    fn garbage_is_no_chunk(bytes: Vec<u8>) {
        prop_assert!(Chunk::decode(bytes.into()).is_err());
    }

    /// Garbage with a valid checksum is rejected, or decoded as written; it never panics.
    #[test]
    fn garbage_under_a_right_checksum_is_refused(
        head: Option<Vec<u8>>,
        middle in prop::collection::vec((0_usize..3, payload()), 0..4),
        tail: Option<Vec<u8>>,
    ) {
        use super::super::chunk::{self, ChunkBuffer};

        let id = id(1, 1, 1);
        let garbage = |kind, number, payload: &[u8]| {
            let mut buffer = ChunkBuffer::with_capacity(payload.len());
            buffer.payload().extend_from_slice(payload);
            buffer.finish(kind, id, number)
        };
        let mut chunks = vec![match &head {
            Some(payload) => garbage(ChunkKind::Head, 0, payload),
            None => chunk::head(&meta(id, KeyRange::ALL)),
        }];
        for (kind, payload) in &middle {
            let kind = [ChunkKind::Head, ChunkKind::Pairs, ChunkKind::Tail][*kind];
            chunks.push(garbage(kind, chunks.len() as u32, payload));
        }
        let mut count = chunk::ChunkTotals::default();
        for chunk in &chunks {
            count.add(chunk);
        }
        chunks.push(match &tail {
            Some(payload) => garbage(ChunkKind::Tail, chunks.len() as u32, payload),
            None => chunk::tail(id, count.totals(middle.len() as u64)),
        });

        let disk = MemoryDisk::new();
        let name = FileName::new("1-1-1.snapshot").expect("a name");
        let file = disk.open(&name, OpenMode::New).expect("makes a file");
        let whole: Vec<u8> =
            chunks.iter().flat_map(|chunk| chunk.encoded().iter().copied()).collect();
        file.write_at(0, &whole).expect("writes");
        if let Some(received) = open(&disk).get(id) {
            prop_assert_eq!(pairs(&received).len() as u64, received.totals().pairs);
        }

        let dir = open(&MemoryDisk::new());
        let Ok(ReceiveStart::Receiving(mut receiver)) =
            dir.begin_receive(chunks[0].encoded().clone(), at(0))
        else {
            return Ok(());
        };
        for chunk in &chunks[1..] {
            if receiver.on_chunk(chunk.encoded().clone(), at(0)).is_err() {
                break;
            }
        }
    }
}
