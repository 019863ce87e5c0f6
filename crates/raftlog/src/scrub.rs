//! Scrub: reads the durable records from the device, so that damage is found while the index in
//! memory and the other replicas can still heal it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::format::{DecodedHeader, RecordHeader, RecordKind, SEGMENT_HEADER, SegmentHeader};
use crate::limits::LOG_SCRUB_STEP_BYTES;
use crate::scan::{ScannedRecord, corrupt_entries};
use crate::segment::{Segment, file_name};
use crate::shared::Shared;

/// Progress of the scrub.
#[derive(Default)]
pub(crate) struct LogScrub {
    /// Segment and offset of the next record; `None` between two rounds.
    next: Option<(u32, u64)>,
    /// Time until the next round.
    pause: Duration,
}

impl Shared {
    /// Reads the next part of the log, if a round is due. The caller has the lock of GC.
    pub(crate) fn scrub(&self, scrub: &mut LogScrub, elapsed: Duration, interval: Duration) {
        scrub.pause = scrub.pause.saturating_sub(elapsed);
        if scrub.next.is_none() && scrub.pause.is_zero() && !interval.is_zero() {
            *scrub = LogScrub { next: Some((0, 0)), pause: interval };
        }
        let Some((number, offset)) = scrub.next.take() else { return };
        let segments = self.all_segments();
        let Some(segment) = segments.iter().find(|it| it.number >= number) else { return };
        let offset = if segment.number == number { offset } else { 0 };
        let durable = self.durable().0.saturating_sub(segment.base);
        let end = segment.used.load(Ordering::Acquire).min(durable);
        let checked =
            if offset < end { self.check_records(segment, offset, end) } else { Some(end) };
        if checked.is_none() {
            self.on_damaged_segment(segment.number);
        }
        let rest = checked.filter(|checked| *checked < end);
        scrub.next = Some(rest.map_or((segment.number + 1, 0), |offset| (segment.number, offset)));
    }

    /// Verifies the first records between two offsets. Returns their end; `None` if one is bad.
    fn check_records(&self, segment: &Segment, start: u64, end: u64) -> Option<u64> {
        let left = (end - start) as usize;
        let read = |size: usize| {
            let mut bytes = vec![0; size.min(left)];
            self.disk.read_device(&file_name(segment.number), start, &mut bytes).ok()?;
            Some(Bytes::from(bytes))
        };
        let mut bytes = read(LOG_SCRUB_STEP_BYTES)?;
        let mut at = 0;
        if start == 0 {
            matches!(SegmentHeader::decode(&bytes), DecodedHeader::Header(_)).then_some(())?;
            at = SEGMENT_HEADER;
        }
        while at < left {
            let size = RecordHeader::claimed_size(&bytes[at..]);
            if size.is_none_or(|size| at + size > bytes.len()) {
                // The next step begins with this record, and reads it whole.
                if at > 0 {
                    break;
                }
                bytes = read(size.filter(|size| *size <= left)?)?;
            }
            let header = RecordHeader::decode(&bytes[at..], segment.number, start as usize + at)?;
            let record = ScannedRecord::at(&bytes, at, header);
            if header.kind == RecordKind::Batch && !corrupt_entries(&bytes, &record).is_empty() {
                return None;
            }
            at += header.size();
        }
        Some(start + at as u64)
    }
}
