//! Tests of durability, visibility, memory use and write failures.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Barrier, Condvar, Mutex};

use bytes::Bytes;
use kiva_base::{Epoch, IgnorePoison};
use kiva_raft::{Change, Entries, Entry, EntryId, Index, MembershipChange, NodeId, Payload, Term};

use super::{SMALL, all, append, collect_all, crash, entries, hard_state, id, open, open_with};
use super::{region, write};
use crate::batch::RewrittenState;
use crate::disk::{Disk, DiskFile, DiskOperation, FileName, MemoryDisk, OpenMode, Space};
use crate::limits::{
    LOG_BATCH_SIZE_MAX, LOG_REWRITE_READ_PARTS, WRITE_BUFFER_BYTES_MAX, ZERO_FILL_BYTES,
};
use crate::writer::AppendOutcome;
use crate::{Log, LogBatch, LogWriteError, Options};

#[test]
fn a_write_is_visible_at_once_and_durable_after_a_sync() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    let mut batch = LogBatch::new();
    batch.append(region(1), &entries(1, 1..3, 10));
    batch.save_hard_state(region(1), hard_state(1, 2, 0));
    let before = log.position();
    let written = log.write(&batch).expect("writes");
    let found = log.region(region(1));
    assert_eq!((found.last(), found.hard_state()), (id(1, 2), hard_state(1, 2, 0)));
    assert_eq!(all(&log, 1), entries(1, 1..3, 10).to_vec());
    assert_eq!(log.position(), before);
    log.sync(&written).expect("syncs");
    assert_eq!(log.position(), written.end());
    assert_eq!(open(&crash(&disk)).regions[&region(1)].last, id(1, 2));
}

#[test]
fn one_sync_covers_all_that_was_written_before_it() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    let syncs = disk.counters().syncs;
    let written: Vec<_> = (1..=10)
        .map(|of| {
            let mut batch = LogBatch::new();
            batch.append(region(of), &entries(1, 1..2, 10));
            log.write(&batch).expect("writes")
        })
        .collect();
    log.sync(&written[3]).expect("syncs");
    assert_eq!(disk.counters().syncs, syncs + 1);
    for written in &written {
        log.sync(written).expect("is durable already");
    }
    assert_eq!(disk.counters().syncs, syncs + 1);
    assert!((1..=10).all(|of| log.region(region(of)).last() == id(1, 1)));
}

/// Appends an entry, and returns the bytes that were written beyond its record.
fn zeros_ahead(disk: &MemoryDisk, log: &Log, index: u64, size: usize) -> u64 {
    let excess = || disk.counters().written_bytes - log.position().0;
    let before = excess();
    append(log, 1, &entries(1, index..index + 1, size));
    excess() - before
}

#[test]
fn zeros_precede_small_records_in_a_new_segment_only() {
    let disk = MemoryDisk::new();
    let options = Options { segment_size: 16 * ZERO_FILL_BYTES };
    let log = open_with(&disk, options).log;
    let sizes = [200_000, 200_000, 100, 100];
    let zeros = (1..).zip(sizes).map(|(index, size)| zeros_ahead(&disk, &log, index, size));
    assert_eq!(Vec::from_iter(zeros), [0, 0, ZERO_FILL_BYTES, 0]);
    let written = all(&log, 1);
    drop(log);

    let log = open_with(&disk, options).log;
    assert_eq!(all(&log, 1), written);
    assert_eq!([zeros_ahead(&disk, &log, 5, 200_000), zeros_ahead(&disk, &log, 6, 100)], [0, 0]);
}

/// Covers OPT-group-sync.
#[test]
fn a_hundred_regions_share_one_write_and_one_sync() {
    let disk = MemoryDisk::new();
    let log = open_with(&disk, Options::default()).log;
    let before = disk.counters();
    let mut batch = LogBatch::new();
    for of in 1..=100 {
        batch.append(region(of), &entries(1, 1..2, 256));
        batch.save_hard_state(region(of), hard_state(1, 1, 0));
    }
    write(&log, &batch);
    let after = disk.counters();
    assert_eq!((after.writes - before.writes, after.syncs - before.syncs), (1, 1));
    assert!((1..=100).all(|of| log.region(region(of)).last() == id(1, 1)));
}

#[test]
fn a_batch_is_there_as_a_whole_or_not_at_all() {
    let mut draw = super::model::draws(3);
    for _ in 0..100 {
        let disk = MemoryDisk::new();
        let log = open(&disk).log;
        let mut batch = LogBatch::new();
        for of in 1..5 {
            batch.append(region(of), &entries(1, 1..3, 300));
        }
        let _ = log.write(&batch).expect("writes");
        let opened = open(&disk.crash(&mut draw));
        let count = opened.regions.len();
        assert!(count == 0 || count == 4, "{count} regions");
    }
}

#[test]
fn a_batch_larger_than_a_segment_gets_a_larger_one() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    append(&log, 1, &entries(1, 1..2, 10));
    append(&log, 1, &entries(1, 2..4, 9000));
    append(&log, 1, &entries(1, 4..5, 10));
    let expected = [entries(1, 1..2, 10), entries(1, 2..4, 9000), entries(1, 4..5, 10)];
    let expected: Vec<Entry> = expected.iter().flat_map(|run| run.to_vec()).collect();
    assert_eq!(all(&log, 1), expected);
    let log = open(&crash(&disk)).log;
    assert_eq!(all(&log, 1), expected);
    log.compact(region(1), Index(4));
    for index in 5..20 {
        append(&log, 1, &entries(1, index..index + 1, 900));
    }
    collect_all(&log);
    assert_eq!(all(&log, 1).len(), 15);
}

#[test]
fn a_batch_above_the_limit_is_rejected() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    let payload = Payload::Command(Bytes::from(vec![0; LOG_BATCH_SIZE_MAX / 64]));
    let entry = |index| Entry { index: Index(index), term: Term(1), payload: payload.clone() };
    let mut batch = LogBatch::new();
    batch.append(region(1), &(1..=65).map(entry).collect());
    let error = log.write(&batch).expect_err("is refused");
    assert!(matches!(error, LogWriteError::TooLarge { .. }), "{error:?}");
    append(&log, 1, &entries(1, 1..2, 10));
    assert_eq!(log.region(region(1)).last(), id(1, 1));
}

#[test]
#[should_panic(expected = "region 1: entries from 4 on, but the log ends at 2")]
fn a_gap_between_entries_panics() {
    let log = open(&MemoryDisk::new()).log;
    append(&log, 1, &entries(1, 1..3, 10));
    append(&log, 1, &entries(1, 4..5, 10));
}

/// A region that is written to for years exhausts its 32-bit sequence numbers.
#[test]
fn sequence_numbers_wrap_around() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    log.shared.region(region(1)).lock().ignore_poison().sequence = u32::MAX - 1;
    for index in 1..4 {
        append(&log, 1, &entries(1, index..index + 1, 10));
    }
    let opened = open(&crash(&disk));
    assert_eq!(opened.damage.len(), 0, "{:?}", opened.damage);
    assert_eq!(opened.regions[&region(1)].last, id(1, 3));
}

/// GC must not rewrite the state of a removed region into a new one with the same id.
#[test]
fn state_of_a_removed_region_is_not_rewritten_for_its_successor() {
    let log = open(&MemoryDisk::new()).log;
    append(&log, 1, &entries(1, 1..5, 10));
    let truncations = log.shared.region(region(1)).lock().ignore_poison().truncations;
    let state = RewrittenState { start: id(1, 4), hard_state: None, damage: None, truncations };
    let mut again = LogBatch::new();
    again.rewrite(region(1), state, &[]);
    let appended = log.shared.append(&again).expect("writes");
    assert!(matches!(appended, AppendOutcome::Written(_)), "{appended:?}");
    let mut batch = LogBatch::new();
    batch.remove_region(region(1));
    write(&log, &batch);
    assert!(log.forget(region(1)));
    for entry in 1..4 {
        append(&log, 1, &entries(1, entry..entry + 1, 10));
        let appended = log.shared.append(&again).expect("writes nothing");
        assert!(matches!(appended, AppendOutcome::Stale), "{appended:?}");
    }
    assert_eq!(log.region(region(1)).start(), EntryId::ZERO);
}

#[test]
fn every_kind_of_payload_is_read_back() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    let node = |id| NodeId::new(id).expect("not zero");
    let changes = vec![Change::AddVoter(node(3)), Change::Remove(node(900))];
    let change = MembershipChange::new(changes, Bytes::from_static(b"why"));
    let payloads = [
        Payload::Empty,
        Payload::Command(Bytes::new()),
        Payload::Membership(Arc::new(change)),
        Payload::Command(Bytes::from(vec![7; 3000])),
    ];
    let entry = |(position, payload): (usize, &Payload)| Entry {
        index: Index(position as u64 + 1),
        term: Term(position as u64 / 2 + 1),
        payload: payload.clone(),
    };
    let written: Entries = payloads.iter().enumerate().map(entry).collect();
    append(&log, 1, &written);
    assert_eq!(all(&log, 1), written.to_vec());
    assert_eq!(all(&open(&crash(&disk)).log, 1), written.to_vec());
}

#[test]
fn adjacent_entries_are_read_at_once() {
    let disk = MemoryDisk::new();
    let log = open_with(&disk, Options::default()).log;
    append(&log, 1, &entries(1, 1..5, 100));
    let read = log.region(region(1)).entries(Index(1), Index(5), usize::MAX).expect("reads");
    let bytes = |entry: &Entry| match &entry.payload {
        Payload::Command(bytes) => bytes.as_ptr() as usize,
        _ => panic!("a command was written"),
    };
    assert!(read.windows(2).all(|pair| bytes(&pair[0]) + 100 == bytes(&pair[1])));
}

#[test]
fn a_full_disk_is_final_and_reads_go_on() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    append(&log, 1, &entries(1, 1..3, 100));
    disk.set_capacity(2 * SMALL.segment_size - 1);
    let mut error = None;
    for index in 3..30 {
        let mut batch = LogBatch::new();
        batch.append(region(1), &entries(1, index..index + 1, 500));
        match log.write(&batch) {
            Ok(written) => log.sync(&written).expect("syncs"),
            Err(found) => {
                error = Some(found);
                break;
            }
        }
    }
    assert!(matches!(error, Some(LogWriteError::Full(_))), "{error:?}");
    let last = log.region(region(1)).last();
    assert!(last.index > Index(3));
    disk.set_capacity(u64::MAX);
    let error = log.write(&LogBatch::new()).expect_err("nothing is accepted any more");
    assert!(matches!(error, LogWriteError::Poisoned(_)), "{error:?}");
    assert!(log.status().is_poisoned);
    assert_eq!(all(&log, 1).len() as u64, last.index.0);
    let opened = open(&crash(&disk));
    assert_eq!(opened.regions[&region(1)].last, last);
}

#[test]
fn a_disk_too_full_for_a_spare_segment_is_no_failure() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    let limits: [fn(&MemoryDisk, u64); 2] = [MemoryDisk::set_capacity, MemoryDisk::set_quota];
    for (index, limit) in (1..).zip(limits) {
        limit(&disk, SMALL.segment_size);
        assert_eq!(log.gc().expect("is no failure"), None);
        append(&log, 1, &entries(1, index..index + 1, 100));
    }
    disk.set_capacity(u64::MAX);
    assert!(log.gc().expect("prepares").is_some());
}

#[test]
fn a_nearly_full_disk_gets_back_all_idle_segments_but_one() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    let fill = |from: u64| {
        for index in from..from + 40 {
            append(&log, 1, &entries(1, index..index + 1, 1_000));
        }
        log.compact(region(1), Index(from + 39));
        collect_all(&log);
        disk.list().expect("lists").len()
    };
    assert_eq!(fill(1), 3);
    disk.set_capacity(3 * SMALL.segment_size);
    assert!(log.refresh_disk_space().expect("measures"));
    collect_all(&log);
    assert_eq!(disk.list().expect("lists").len(), 2);
    // Not measured again, so the disk still counts as full.
    disk.set_capacity(u64::MAX);
    assert_eq!(fill(41), 2);
    assert_eq!(open(&crash(&disk)).regions[&region(1)].last, id(1, 80));
}

/// Covers OPT-async-io-error.
#[test]
fn a_failed_sync_is_final() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    append(&log, 1, &entries(1, 1..3, 100));
    let mut batch = LogBatch::new();
    batch.append(region(1), &entries(1, 3..4, 100));
    let written = log.write(&batch).expect("writes");
    disk.fail_next(DiskOperation::Sync);
    let error = log.sync(&written).expect_err("fails");
    assert!(matches!(error, LogWriteError::Disk(_)), "{error:?}");
    assert!(log.position() < written.end());
    for error in [
        log.sync(&written).expect_err("no second try"),
        log.write(&batch).expect_err("nothing more"),
        log.mark_durable().expect_err("nothing more"),
        log.gc().expect_err("nothing more"),
    ] {
        assert!(matches!(error, LogWriteError::Poisoned(_)), "{error:?}");
    }
    // The process restarts and reads the page cache. Recovery writes the data again before it
    // reports it, because nothing else would bring it to the disk.
    let opened = open(&disk);
    assert_eq!(opened.regions[&region(1)].last, id(1, 3));
    let opened = open(&crash(&disk));
    assert_eq!(opened.regions[&region(1)].last, id(1, 3));
}

/// The system reports an old write error to a new file handle only if no other handle has got it.
#[test]
fn no_sync_succeeds_beside_one_that_has_failed() {
    let disk = MemoryDisk::new();
    // In the first segment, and in a later one.
    for end in [3, 90] {
        let log = open(&disk).log;
        let last = log.region(region(1)).last().index.0;
        for index in last + 1..end {
            append(&log, 1, &entries(1, index..index + 1, 500));
        }
        let mut batch = LogBatch::new();
        batch.append(region(1), &entries(1, end..end + 1, 100));
        let written = log.write(&batch).expect("writes");
        let beside = log.clone();
        let outcome = Arc::new(Mutex::new(None));
        let result = Arc::clone(&outcome);
        disk.fail_next(DiskOperation::Sync);
        disk.on_next_sync_failure(move || {
            *result.lock().expect("not poisoned") = Some(beside.sync(&written).is_ok());
        });
        log.sync(&written).expect_err("fails");
        assert_eq!(*outcome.lock().expect("not poisoned"), Some(false), "up to {end}");
    }
}

#[test]
fn positions_grow_through_segments_crashes_and_restarts() {
    let mut disk = MemoryDisk::new();
    let mut last = open(&disk).position;
    for iteration in 0..10 {
        let opened = open(&disk);
        assert!(opened.position > last, "opening writes a record");
        for index in 1..4 {
            append(&opened.log, iteration + 1, &entries(1, index..index + 1, 700));
            assert!(opened.log.position() > last);
            last = opened.log.position();
        }
        collect_all(&opened.log);
        disk = crash(&disk);
    }
}

#[test]
fn an_identity_and_tombstones_outlive_all_segments() {
    let mut disk = MemoryDisk::new();
    let peer = |id| kiva_base::PeerId::new(id).expect("not zero");
    let epoch = Epoch { conf_ver: 3, version: 4 };
    let mut batch = LogBatch::new();
    batch.save_ident(b"me");
    batch.append(region(1), &entries(1, 1..3, 10));
    batch.save_tombstone(region(1), peer(9), epoch);
    batch.save_tombstone(region(2), peer(8), epoch);
    let log = open(&disk).log;
    write(&log, &batch);
    assert_eq!(log.region(region(1)).last(), EntryId::ZERO);
    assert!(log.forget(region(1)));
    let mut batch = LogBatch::new();
    batch.save_hard_state(region(1), hard_state(1, 10, 0));
    batch.remove_region(region(2));
    write(&log, &batch);
    assert!(!log.forget(region(1)), "something is left of it");
    for iteration in 0..5 {
        let opened = open(&disk);
        for index in iteration * 5 + 1..iteration * 5 + 6 {
            append(&opened.log, 3, &entries(1, index..index + 1, 900));
            opened.log.compact(region(3), Index(index));
        }
        collect_all(&opened.log);
        disk = crash(&disk);
    }
    let opened = open(&disk);
    assert_eq!(opened.ident.as_deref(), Some(&b"me"[..]));
    assert_eq!(opened.tombstones.keys().copied().collect::<Vec<_>>(), [region(1)]);
    assert_eq!(opened.tombstones[&region(1)].peer_id_max, peer(9));
    assert_eq!(opened.regions[&region(1)].hard_state, hard_state(1, 10, 0), "a newer peer");
    assert!(!opened.regions.contains_key(&region(2)));
}

/// A whole segment would take half of a small store's memory.
#[test]
fn gc_reads_a_segment_in_parts() {
    let disk = MemoryDisk::new();
    let piece = 1 << 16;
    let segment_size = (LOG_REWRITE_READ_PARTS * piece) as u64;
    let log = open_with(&disk, Options { segment_size }).log;
    // The live entries are at different offsets of each segment, some across the end of a part.
    let size = piece / 5 * 3;
    let is_needed = |of: &u64| of.is_multiple_of(5);
    for of in 1..=100 {
        append(&log, of, &entries(1, 1..2, size));
        if !is_needed(&of) {
            log.compact(region(of), Index(1));
        }
    }
    collect_all(&log);
    assert!(log.status().rewritten_bytes >= 2 * size as u64);
    assert!(disk.read_size_max() <= piece, "{} bytes", disk.read_size_max());
    let found = open_with(&crash(&disk), Options { segment_size }).log;
    for of in (1..=100).filter(is_needed) {
        assert_eq!(all(&found, of), entries(1, 1..2, size).to_vec());
    }
}

#[test]
fn the_buffer_of_a_large_write_is_freed() {
    let log = open(&MemoryDisk::new()).log;
    append(&log, 1, &entries(1, 1..3, WRITE_BUFFER_BYTES_MAX / 2));
    assert!(log.shared.writer().buffer.capacity() <= WRITE_BUFFER_BYTES_MAX);
}

/// Store loops and metrics make these calls. The test hangs if one needs a lock that covers I/O.
#[test]
fn a_hung_disk_blocks_no_bookkeeping() {
    let log = open(&MemoryDisk::new()).log;
    append(&log, 1, &entries(1, 1..3, 10));
    let _in_io = (
        log.shared.gc_lock.lock().ignore_poison(),
        log.shared.writer(),
        log.shared.spares.lock().ignore_poison(),
    );
    assert_eq!(log.region(region(2)).last(), EntryId::ZERO);
    assert!(log.forget(region(2)));
    assert_eq!(log.status().regions, 1);
}

/// Disk that blocks each sync until the wanted number of syncs is in flight.
struct SyncBarrierDisk {
    disk: MemoryDisk,
    /// Number of threads inside a sync.
    inside: Arc<(Mutex<u64>, Condvar)>,
    wanted: Arc<AtomicU64>,
    most: Arc<AtomicU64>,
}

struct SyncBarrierFile {
    file: Arc<dyn DiskFile>,
    inside: Arc<(Mutex<u64>, Condvar)>,
    wanted: Arc<AtomicU64>,
    most: Arc<AtomicU64>,
}

impl Disk for SyncBarrierDisk {
    fn open(&self, name: &FileName, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(name, mode)?;
        let inside = Arc::clone(&self.inside);
        let wanted = Arc::clone(&self.wanted);
        Ok(Arc::new(SyncBarrierFile { file, inside, wanted, most: Arc::clone(&self.most) }))
    }

    fn rename(&self, from: &FileName, to: &FileName) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &FileName) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn list(&self) -> io::Result<Vec<FileName>> {
        self.disk.list()
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.disk.sync_directory()
    }

    fn space(&self) -> io::Result<Space> {
        self.disk.space()
    }
}

impl DiskFile for SyncBarrierFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        let (count, changed) = &*self.inside;
        let mut inside = count.lock().expect("not poisoned");
        *inside += 1;
        self.most.fetch_max(*inside, Ordering::SeqCst);
        changed.notify_all();
        while *inside < self.wanted.load(Ordering::SeqCst) {
            inside = changed.wait(inside).expect("not poisoned");
        }
        self.wanted.store(0, Ordering::SeqCst);
        drop(inside);
        let synced = self.file.sync();
        *count.lock().expect("not poisoned") -= 1;
        synced
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        self.file.allocate(size)
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.file.truncate(size)
    }
}

#[test]
fn at_most_two_syncs_are_in_flight() {
    let disk = MemoryDisk::new();
    let barrier_disk = SyncBarrierDisk {
        disk: disk.clone(),
        inside: Arc::default(),
        wanted: Arc::default(),
        most: Arc::default(),
    };
    let wanted = Arc::clone(&barrier_disk.wanted);
    let most = Arc::clone(&barrier_disk.most);
    let log = Log::open(Arc::new(barrier_disk), Options::default()).expect("opens").log;
    most.store(0, Ordering::SeqCst);
    // Both syncs must be in flight before one returns: with one at a time the test would hang.
    wanted.store(2, Ordering::SeqCst);
    let barrier = Barrier::new(4);
    std::thread::scope(|scope| {
        for of in 1..=4 {
            let log = &log;
            let barrier = &barrier;
            scope.spawn(move || {
                barrier.wait();
                for index in 1..=50 {
                    append(log, of, &entries(1, index..index + 1, 10));
                    let found = log.region(region(of));
                    assert_eq!(found.last(), id(1, index), "it is seen once it is synced");
                }
            });
        }
    });
    assert_eq!(most.load(Ordering::SeqCst), 2);
    let opened = open_with(&crash(&disk), Options::default());
    assert!((1..=4).all(|of| opened.regions[&region(of)].last == id(1, 50)));
}

#[test]
fn readers_writers_and_gc_run_concurrently() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    const LAST: u64 = 400;
    let is_over = AtomicBool::new(false);
    let is_done = || is_over.load(Ordering::SeqCst);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for index in 1..=LAST {
                for of in 1..=2 {
                    append(&log, of, &entries(1, index..index + 1, 200));
                }
                log.compact(region(1), Index(index.saturating_sub(20)));
                log.compact(region(2), Index(index.saturating_sub(60)));
            }
            is_over.store(true, Ordering::SeqCst);
        });
        scope.spawn(|| {
            while !is_done() {
                if log.gc().expect("collects").is_none() {
                    std::thread::yield_now();
                }
            }
        });
        scope.spawn(|| {
            let found = log.region(region(2));
            while !is_done() {
                let first = found.first_index();
                let end = found.last().index.next();
                if first >= end {
                    continue;
                }
                match found.entries(first, end, usize::MAX) {
                    Ok(read) => assert_eq!(read, entries(1, first.0..end.0, 200)),
                    Err(kiva_raft::LogError::Compacted { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        });
    });
    collect_all(&log);
    assert!(log.status().segments_dropped > 10, "{:?}", log.status());
    let opened = open(&crash(&disk));
    assert!((1..=2).all(|of| opened.regions[&region(of)].last == id(1, LAST)));
}
