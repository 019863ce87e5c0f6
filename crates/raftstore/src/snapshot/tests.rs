//! Snapshot tests: from one engine to another, with all failures in between.

mod build;
mod crash;
mod files;
mod install;
mod random;
mod receive;
mod retention;
mod spool;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{KeyRange, Moment, RegionId, Timestamp};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, Order, WriteBatch};
use kiva_raft::{EntryId, Index, Term};
use kiva_raftlog::disk::{Disk, MemoryDisk};

use super::*;

/// Column family, key and value.
type Row = (Cf, Bytes, Bytes);

fn id(region: u64, term: u64, index: u64) -> SnapshotId {
    let region = RegionId::new(region).expect("not zero");
    SnapshotId { region, last: EntryId::new(Term(term), Index(index)) }
}

fn range(start: &str, end: &str) -> KeyRange {
    KeyRange::new(start.to_owned(), end.to_owned()).expect("runs forward")
}

fn meta(id: SnapshotId, range: KeyRange) -> SnapshotMeta {
    SnapshotMeta { id, range, record: "peers".into(), size: 0, gc_watermark: Timestamp(9) }
}

fn at(seconds: u64) -> Moment {
    Moment::after_start(Duration::from_secs(seconds))
}

/// Parses rows of the form `family key value`.
fn rows(text: &[&str]) -> Vec<Row> {
    let row = |line: &&str| {
        let mut words = line.split(' ').map(str::to_owned);
        let mut word = || words.next().expect("three words");
        let family = word();
        let cf = Cf::ALL.into_iter().find(|cf| cf.name() == family).expect("a family");
        (cf, word().into(), word().into())
    };
    text.iter().map(row).collect()
}

fn fill(engine: &dyn Engine, rows: &[Row]) {
    let mut batch = WriteBatch::new();
    for (cf, key, value) in rows {
        batch.put(*cf, key, value);
    }
    engine.write(&batch).expect("writes");
    engine.flush().expect("flushes");
}

fn engine(rows: &[Row]) -> MemoryEngine {
    let engine = MemoryEngine::new();
    fill(&engine, rows);
    engine
}

/// Creates a batch with records of the local family.
fn records(pairs: &[(&str, &str)]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for (key, value) in pairs {
        batch.put(Cf::Local, key.as_bytes(), value.as_bytes());
    }
    batch
}

/// Returns all rows of an engine.
fn contents(engine: &dyn Engine) -> Vec<Row> {
    let view = engine.snapshot();
    let mut rows = Vec::new();
    for cf in Cf::ALL {
        let mut iter = view.iter(cf, &KeyRange::ALL, Order::Forward);
        while let Some((key, value)) = iter.next().expect("iterates") {
            rows.push((cf, key, value));
        }
    }
    rows
}

/// Returns all chunks of a snapshot.
fn chunks(engine: &dyn Engine, meta: SnapshotMeta, chunk_size: usize) -> Vec<Bytes> {
    let mut builder = SnapshotBuilder::with_chunk_size(engine.snapshot(), meta, chunk_size);
    std::iter::from_fn(|| builder.next_chunk().expect("builds"))
        .map(|chunk| chunk.encoded().clone())
        .collect()
}

fn open(disk: &MemoryDisk) -> SnapshotDir {
    SnapshotDir::open(Arc::new(disk.clone()), at(0)).expect("opens")
}

fn empty_dir() -> (MemoryDisk, SnapshotDir) {
    let disk = MemoryDisk::new();
    let dir = open(&disk);
    (disk, dir)
}

/// Returns the receiver after the first chunk.
fn begin(dir: &SnapshotDir, first: &Bytes) -> Box<SnapshotReceiver> {
    match dir.begin_receive(first.clone(), at(1)).expect("begins") {
        ReceiveStart::Receiving(receiver) => receiver,
        ReceiveStart::Present(received) => panic!("{received:?} is here already"),
    }
}

fn receive(dir: &SnapshotDir, chunks: &[Bytes]) -> Result<ReceivedSnapshot, ReceiveError> {
    let (first, rest) = chunks.split_first().expect("at least a head");
    let mut receiver = match dir.begin_receive(first.clone(), at(1))? {
        ReceiveStart::Receiving(receiver) => receiver,
        ReceiveStart::Present(received) => return Ok(received),
    };
    for chunk in rest {
        if let Some(received) = receiver.on_chunk(chunk.clone(), at(2))? {
            return Ok(received);
        }
    }
    panic!("there was no tail");
}

fn pairs(received: &ReceivedSnapshot) -> Vec<Row> {
    let mut pairs = received.pairs().expect("opens");
    std::iter::from_fn(|| pairs.next_pair().expect("reads")).collect()
}

fn names(disk: &MemoryDisk) -> Vec<String> {
    disk.list().expect("lists").iter().map(|name| name.to_string()).collect()
}

/// Returns rows in every column family; a snapshot of `b..e` has six of them.
fn sample() -> Vec<Row> {
    rows(&[
        "default a 1",
        "default b 2",
        "default c 3",
        "default e 5",
        "lock b primary",
        "write bb record",
        "write d another-record-that-is-a-little-longer",
        "write da x",
        "write f 6",
        "local b metadata",
    ])
}

fn sample_chunks(id: SnapshotId) -> Vec<Bytes> {
    chunks(&engine(&sample()), meta(id, range("b", "e")), 20)
}

fn sample_pairs() -> Vec<Row> {
    let mut rows = sample();
    rows.retain(|(cf, key, _)| *cf != Cf::Local && range("b", "e").contains(key));
    rows
}
