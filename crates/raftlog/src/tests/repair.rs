//! Damage that costs nothing: the second copy of directories, the scrub, and repaired entries.

use std::sync::Arc;
use std::time::Duration;

use kiva_raft::{Entry, Index};

use super::{SMALL, all, append, collect_all, crash, entries, hard_state, id, open, region, write};
use crate::disk::{Disk, MemoryDisk, OpenMode};
use crate::footer_copy::FooterCopy;
use crate::format::Trailer;
use crate::limits::{FOOTER_CHUNK_BYTES_MAX, HELD_SEGMENTS_MAX, LOG_SCRUB_STEP_BYTES};
use crate::segment::{file_name, kept_file_name};
use crate::{Log, LogBatch, LogOpenError, Options, inspect};

const SECOND: Duration = Duration::from_secs(1);

/// Writes entries of region 1 and a single vote of region 2, with the upkeep of an idle store.
fn fill(log: &Log, count: u64, size: usize) {
    let mut batch = LogBatch::new();
    batch.save_hard_state(region(2), hard_state(9, 3, 0));
    write(log, &batch);
    for index in 1..=count {
        append(log, 1, &entries(1, index..index + 1, size));
        if index % 2 == 0 || index == count {
            log.mark_durable().expect("marks");
            log.maintain(SECOND, Duration::ZERO).expect("copies");
        }
    }
}

/// Returns the offset of the payload of an entry of region 1 in the first segment.
fn payload_at(disk: &MemoryDisk, index: u64) -> u64 {
    let file = disk.open(&file_name(1), OpenMode::Existing).expect("is there");
    let mut bytes = vec![0; file.size().expect("has a size") as usize];
    file.read_at(0, &mut bytes).expect("reads");
    let start = format!("1/{index};1/{index};");
    bytes.windows(start.len()).position(|it| it == start.as_bytes()).expect("is written") as u64
}

/// Runs the upkeep for a round of the scrub.
fn scrub(log: &Log) {
    for _ in 0..20 {
        log.maintain(SECOND, Duration::MAX).expect("works");
    }
}

fn originals(count: u64, size: usize) -> Vec<Entry> {
    entries(1, 1..count + 1, size).to_vec()
}

#[test]
fn no_single_bit_costs_a_vote_or_more_than_one_entry() {
    let disk = MemoryDisk::new();
    fill(&open(&disk).log, 12, 400);
    let disk = crash(&disk);
    assert_eq!(disk.list().expect("lists").len(), 2, "one segment has a footer, and one has none");
    let mut repaired = 0;
    for (segment, offset) in (1..=2).flat_map(|it| (0..SMALL.segment_size).map(move |at| (it, at)))
    {
        let disk = crash(&disk);
        disk.flip_bit(&file_name(segment), offset, (offset % 8) as u8);
        let place = format!("byte {offset} of segment {segment}");
        let opened = open(&disk);
        assert_eq!(opened.unreadable, [], "{place}");
        assert!(opened.damage.values().all(|it| !it.is_state_lost), "{place}");
        assert_eq!(opened.regions[&region(2)].hard_state, hard_state(9, 3, 0), "{place}");
        scrub(&opened.log);
        let own = opened.log.region(region(1));
        let missing = own.missing_entries(Index::ZERO).len();
        assert!(missing <= 1, "{place}");
        assert_eq!(own.repair(&originals(12, 400)).expect("writes"), missing, "{place}");
        repaired += missing;
        scrub(&opened.log);
        let disk = crash(&disk);
        let found = inspect(&disk, &mut |_| ()).expect("reads");
        assert_eq!((found.corrupt_entries, found.unreadable), (0, vec![]), "{place} is gone");
        assert_eq!(all(&open(&disk).log, 1), originals(12, 400), "{place}");
    }
    assert_eq!(repaired, 12 * 400);
}

/// The trailer may fail to follow, and then the next start needs the copy.
#[test]
fn a_footer_leaves_the_copy_of_the_directories_intact() {
    for size in (20..200).step_by(7) {
        let disk = MemoryDisk::new();
        let log = open(&disk).log;
        let file = disk.open(&file_name(1), OpenMode::Existing).expect("is there");
        let copied = || FooterCopy::read(&*file, SMALL.segment_size, 1).records.len() as u64;
        for index in 1.. {
            append(&log, 1, &entries(1, index..index + 1, size));
            if log.shared.writer().segment.number > 1 {
                assert_eq!(copied(), index - 1, "entries of {size} bytes");
                break;
            }
            log.shared.copy_footer().expect("copies");
        }
    }
}

#[test]
fn a_first_sector_of_zeros_does_not_make_a_segment_unused() {
    let disk = MemoryDisk::new();
    fill(&open(&disk).log, 4, 400);
    let disk = crash(&disk);
    let file = disk.open(&file_name(1), OpenMode::Existing).expect("is there");
    file.write_at(0, &[0; 512]).expect("writes");
    let opened = open(&disk);
    assert_eq!(opened.regions[&region(2)].hard_state, hard_state(9, 3, 0));
    assert_eq!(opened.log.region(region(1)).missing_entries(Index::ZERO), [id(1, 1)]);
}

#[test]
fn a_bad_sector_costs_its_entries_unless_it_may_hide_the_end_of_the_log() {
    let options = Options { segment_size: 64 * 1024 };
    let disk = MemoryDisk::new();
    fill(&super::open_with(&disk, options).log, 20, 1_000);
    let disk = crash(&disk);
    let end = inspect(&disk, &mut |_| ()).expect("reads").end.0;
    for sector in (0..options.segment_size).step_by(4096) {
        let disk = crash(&disk);
        disk.set_bad_sector(&file_name(1), sector..sector + 4096);
        let opened = Log::open(Arc::new(disk.clone()), options);
        assert_eq!(opened.is_err(), (sector..sector + 4096).contains(&end), "at {sector}");
        let Ok(opened) = opened else { continue };
        let own = opened.log.region(region(1));
        assert!(own.repair(&originals(20, 1_000)).expect("writes") <= 5, "at {sector}");
        scrub(&opened.log);
        assert_eq!(all(&opened.log, 1), originals(20, 1_000), "at {sector}");
        assert!(!disk.list().expect("lists").contains(&file_name(1)), "at {sector}");
        assert_eq!(open(&crash(&disk)).log.status().damaged_segments, 0, "it is not recycled");
    }
}

/// Tiny sectors begin at every part of a record, also behind a header and within its directory.
#[test]
fn no_bad_sector_passes_for_the_torn_end_of_a_crash() {
    const SECTOR: u64 = 8;
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    for index in 1..=3 {
        append(&log, 1, &entries(1, index..index + 1, 20));
    }
    let end = log.shared.writer().offset;
    let disk = crash(&disk);
    for sector in (0..end).step_by(SECTOR as usize) {
        let disk = crash(&disk);
        disk.set_bad_sector(&file_name(1), sector..sector + SECTOR);
        match Log::open(Arc::new(disk), SMALL) {
            Ok(opened) => assert_eq!(opened.regions[&region(1)].last, id(1, 3), "at {sector}"),
            Err(error) => assert!(matches!(error, LogOpenError::HiddenRecords { .. }), "{error}"),
        }
    }
}

#[test]
fn records_that_a_bad_sector_hides_are_lost_only_by_a_salvage_and_never_silently() {
    let options = Options { segment_size: 64 * 1024 };
    // The end is in the first sector of the log, in a later one, and in the first of a successor.
    for (count, segment) in [(2, 1), (20, 1), (60, 2)] {
        let disk = MemoryDisk::new();
        let log = super::open_with(&disk, options).log;
        for index in 1..=count {
            append(&log, 1, &entries(1, index..index + 1, 1_000));
        }
        assert_eq!(log.shared.writer().segment.number, segment);
        let sector = log.shared.writer().offset / 4096 * 4096;
        assert_eq!(sector == 0, count != 20);
        let spoil = || {
            let disk = crash(&disk);
            disk.set_bad_sector(&file_name(segment), sector..sector + 4096);
            let refusal = Log::open(Arc::new(disk.clone()), options).map(drop);
            assert!(matches!(refusal, Err(LogOpenError::HiddenRecords { .. })), "{refusal:?}");
            let seen = Log::open_read_only(Arc::new(disk.clone())).expect("reads");
            assert!(seen.is_some_and(|it| it.has_hidden_records && !it.unreadable.is_empty()));
            disk
        };
        let passing = spoil();
        passing.set_bad_sector(&file_name(segment), 0..0);
        assert_eq!(all(&super::open_with(&passing, options).log, 1), originals(count, 1_000));

        let lasting = spoil();
        Log::give_up_hidden_records(&lasting).expect("writes");
        let lasting = crash(&lasting);
        let opened = super::open_with(&lasting, options);
        assert_ne!(opened.unreadable, [], "{count} entries");
        let own = opened.log.region(region(1));
        let is_kept = |index: &Index| own.entries(*index, index.next(), 0).is_ok();
        let kept = (1..=own.last().index.0).map(Index).filter(is_kept).count() as u64;
        assert!(kept < count && count <= kept + 4, "{kept} of {count} entries");
        own.repair(&originals(count, 1_000)).expect("writes");
        collect_all(&opened.log);
        assert_eq!(super::open_with(&crash(&lasting), options).unreadable, []);
    }
}

#[test]
fn a_damaged_footer_does_not_let_the_next_segment_pass_for_unused() {
    let options = Options { segment_size: 64 * 1024 };
    let disk = MemoryDisk::new();
    let log = super::open_with(&disk, options).log;
    for index in 1..=60 {
        append(&log, 1, &entries(1, index..index + 1, 1_000));
    }
    let disk = crash(&disk);
    let first = disk.open(&file_name(1), OpenMode::Existing).expect("exists");
    let size = first.size().expect("reads");
    let footer = Trailer::read(&*first, size, 1).expect("the segment is sealed").footer;
    for offset in [u64::from(footer), size - 1] {
        let disk = crash(&disk);
        disk.flip_bit(&file_name(1), offset, 0);
        disk.set_bad_sector(&file_name(2), 0..4096);
        let refusal = Log::open(Arc::new(disk), options).map(drop);
        assert!(matches!(refusal, Err(LogOpenError::HiddenRecords { .. })), "{refusal:?}");
    }
}

#[test]
fn a_bad_sector_in_a_prepared_file_costs_nothing() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    fill(&log, 2, 100);
    collect_all(&log);
    let disk = crash(&disk);
    disk.set_bad_sector(&file_name(2), 0..64);
    assert_eq!(all(&open(&disk).log, 1), originals(2, 100));
    assert!(!disk.has_bad_sector(&file_name(2)));
}

#[test]
fn a_bad_sector_does_not_prevent_the_start_after_a_torn_write() {
    let options = Options { segment_size: 64 * 1024 };
    let disk = MemoryDisk::new();
    let log = super::open_with(&disk, options).log;
    fill(&log, 20, 1_000);
    let end = inspect(&disk, &mut |_| ()).expect("reads").end.0;
    for index in [21, 22] {
        let mut batch = LogBatch::new();
        batch.append(region(1), &entries(1, index..index + 1, 1_000));
        let _unsynced = log.write(&batch).expect("writes");
    }
    // Only the second write has reached the disk.
    let file = disk.open(&file_name(1), OpenMode::Existing).expect("is there");
    file.write_at(end, &[0; 64]).and_then(|()| file.sync()).expect("writes");
    let disk = crash(&disk);
    disk.set_bad_sector(&file_name(1), 4096..8192);
    assert_eq!(super::open_with(&disk, options).regions[&region(1)].last, id(1, 20));
}

#[test]
fn the_loss_of_the_oldest_segment_is_not_reported_for_good() {
    let options = Options { segment_size: 64 * 1024 };
    let disk = MemoryDisk::new();
    fill(&super::open_with(&disk, options).log, 80, 1_000);
    let disk = crash(&disk);
    disk.remove(&file_name(1)).expect("is there");
    let opened = super::open_with(&disk, options);
    assert_eq!(opened.unreadable.len(), 1);
    collect_all(&opened.log);
    assert_eq!(super::open_with(&crash(&disk), options).unreadable, []);
}

#[test]
fn the_scrub_heals_directories_and_finds_entries_in_records_of_any_size() {
    for (size, is_directory) in [(100, true), (100, false), (LOG_SCRUB_STEP_BYTES + 9, false)] {
        let disk = MemoryDisk::new();
        let log = super::open_with(&disk, Options { segment_size: 8 << 20 }).log;
        fill(&log, 3, size);
        scrub(&log);
        assert_eq!(log.status().damaged_segments, 0);
        let payload = payload_at(&disk, 3);
        disk.flip_bit(&file_name(1), if is_directory { payload - 1 } else { payload + 90 }, 0);
        scrub(&log);
        assert_eq!(log.status().damaged_segments, 0, "no round is due");
        log.maintain(Duration::MAX, Duration::MAX).expect("works");
        scrub(&log);
        let missing = log.region(region(1)).missing_entries(Index::ZERO);
        assert_eq!(missing, Vec::from_iter((!is_directory).then_some(id(1, 3))));
        assert_eq!(log.status().segments_dropped, u64::from(is_directory));
    }
}

#[test]
fn an_entry_with_wrong_bytes_returns_with_the_right_ones_also_after_a_restart() {
    let disk = MemoryDisk::new();
    fill(&open(&disk).log, 4, 100);
    let disk = crash(&disk);
    let payload = payload_at(&disk, 2);
    disk.flip_bit(&file_name(1), payload, 0);
    scrub(&open(&disk).log);
    let disk = crash(&disk);
    let log = open(&disk).log;
    scrub(&log);
    assert_eq!(log.damaged_regions(), [region(1)]);
    disk.flip_bit(&file_name(1), payload, 0);
    log.maintain(SECOND, Duration::ZERO).expect("works");
    assert_eq!((log.damaged_regions(), all(&log, 1)), (vec![], originals(4, 100)));
}

#[test]
fn only_the_same_entry_repairs_one_that_gc_has_gone_on_without() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    fill(&log, 4, 100);
    for index in [2, 3] {
        disk.flip_bit(&file_name(1), payload_at(&disk, index), 0);
    }
    for index in 1..4 * HELD_SEGMENTS_MAX {
        append(&log, 3, &entries(1, index..index + 1, 1_500));
        log.compact(region(3), Index(index));
        collect_all(&log);
        assert!(log.status().segments <= HELD_SEGMENTS_MAX + 4, "the log stays bounded");
    }
    assert!(log.status().segments_dropped > 0);
    let disk = crash(&disk);
    let log = open(&disk).log;
    let own = log.region(region(1));
    assert_eq!(own.repair(&entries(2, 1..5, 100)).expect("works"), 0, "another term");
    assert_eq!(own.repair(&entries(1, 2..3, 100)).expect("works"), 1);
    assert_eq!(own.missing_entries(Index::ZERO), [id(1, 3)]);
    assert_eq!(own.repair(&originals(4, 100)).expect("works"), 1);
    let opened = open(&crash(&disk));
    assert_eq!((opened.damage.len(), all(&opened.log, 1)), (0, originals(4, 100)));
}

#[test]
fn a_segment_with_unknown_contents_is_left_alone_by_a_reader_and_kept_by_gc() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    for index in 1..4 {
        append(&log, 1, &entries(1, index..index + 1, 100));
    }
    let disk = crash(&disk);
    let directory = payload_at(&disk, 2) - 1;
    disk.flip_bit(&file_name(1), directory, 0);
    let read = Log::open_read_only(Arc::new(disk.clone())).expect("opens").expect("is there");
    assert_eq!((read.unreadable.len(), disk.counters().writes), (1, 0));
    assert!(read.log.gc().is_err());

    scrub(&open(&disk).log);
    let names = disk.list().expect("lists");
    assert!(names.contains(&kept_file_name(1)) && !names.contains(&file_name(1)), "{names:?}");
    assert!(open(&crash(&disk)).damage[&region(1)].is_state_lost);
}

#[test]
fn a_chunk_that_ends_before_a_restart_leaves_the_later_records_valid() {
    let options = Options { segment_size: 4 << 20 };
    let disk = MemoryDisk::new();
    let log = super::open_with(&disk, options).log;
    let count = FOOTER_CHUNK_BYTES_MAX as u64 / 20;
    for index in 1..=count {
        append(&log, 1, &entries(1, index..index + 1, 20));
    }
    let disk = crash(&disk);
    assert!(super::open_with(&disk, options).log.shared.copy_footer().expect("writes"));
    let disk = crash(&disk);
    let found = inspect(&disk, &mut |_| ()).expect("reads");
    assert!(found.copied.0 < found.end.0 * 9 / 10, "{found:?}");
    disk.flip_bit(&file_name(1), payload_at(&disk, 2) - 1, 0);
    let opened = super::open_with(&disk, options);
    assert_eq!((opened.unreadable, opened.damage.len()), (vec![], 0));
    assert_eq!(opened.regions[&region(1)].last, id(1, count));
}

#[test]
fn gc_waits_for_an_entry_however_much_garbage_there_is_already() {
    let disk = MemoryDisk::new();
    let log = open(&disk).log;
    fill(&log, 2, 100);
    for index in 1..8 * HELD_SEGMENTS_MAX {
        append(&log, 3, &entries(1, index..index + 1, 1_500));
        log.compact(region(3), Index(index));
    }
    let payload = payload_at(&disk, 2);
    disk.flip_bit(&file_name(1), payload, 0);
    scrub(&log);
    disk.flip_bit(&file_name(1), payload, 0);
    scrub(&log);
    assert_eq!(all(&log, 1), originals(2, 100));
}
