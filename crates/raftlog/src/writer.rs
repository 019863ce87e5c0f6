//! End of the log: appends, syncs, and switches to the next segment.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, TryLockError};

use kiva_base::IgnorePoison;
use kiva_metrics::{SampledGuard, StoreLock};
use smallvec::SmallVec;

use crate::batch::{BatchItem, LogBatch};
use crate::disk::DiskFile;
use crate::footer_copy::CopyExtent;
use crate::format::{
    self, FOOTER_ENTRY, RECORD_HEADER, RecordHeader, RecordKind, SEGMENT_HEADER, SegmentHeader,
    Trailer,
};
use crate::index::PayloadCursor;
use crate::limits::{
    LOG_BATCH_SIZE_MAX, WRITE_BUFFER_BYTES_MAX, ZERO_FILL_BYTES, ZERO_FILL_RECORDS_MIN,
};
use crate::segment::{self, PreparedSegment, Segment, SyncHandles};
use crate::shared::{LogCounters, Shared};
use crate::{LogWriteError, Position, UnsyncedWrite};

/// Unit in which an oversized segment is allocated.
const PAGE_SIZE: u64 = 4096;

/// Writer state at the end of the log.
pub(crate) struct SegmentWriter {
    pub(crate) segment: Arc<Segment>,
    /// File handles used for syncs. Replaced with the segment, because an open handle keeps a
    /// removed file on the disk.
    pub(crate) handles: SyncHandles,
    /// Offset of the next record.
    pub(crate) offset: u64,
    /// Offset up to which zeros were written ahead of the records.
    pub(crate) zeros_end: u64,
    /// Number of times the log was opened.
    pub(crate) incarnation: u32,
    /// Position of the first record of this incarnation.
    pub(crate) incarnation_start: u64,
    /// Contents of the segment's footer so far.
    pub(crate) footer: Vec<u8>,
    /// Part of it that is on the disk already.
    pub(crate) copy: CopyExtent,
    /// True once the segment has its footer.
    pub(crate) is_sealed: bool,
    /// Durable position stated by the last record.
    pub(crate) known_durable: u64,
    /// End of the last record with data.
    pub(crate) data_end: u64,
    /// Buffer for encoding records, reused to avoid allocations.
    pub(crate) buffer: Vec<u8>,
}

/// Result of appending a rewritten batch.
#[derive(Debug)]
pub(crate) enum AppendOutcome {
    /// The batch was written.
    Written(UnsyncedWrite),
    /// The rewritten data has changed meanwhile. Nothing was written.
    Stale,
}

impl SegmentWriter {
    /// Returns the end of the log.
    pub(crate) fn end(&self) -> u64 {
        self.segment.base + self.offset
    }

    /// Returns whether the segment has space for a record of `size` bytes with this `directory`
    /// size, and for the footer and its copy after it.
    fn fits(&self, size: usize, directory: usize) -> bool {
        let footer = self.footer.len() + FOOTER_ENTRY + directory;
        let end = self.offset + (size + footer_size(footer)) as u64 + self.copy.size_with(footer);
        !self.is_sealed && end <= self.segment.trailer()
    }

    /// Returns the zeros to write behind the record in the buffer, if that is small and reaches
    /// blocks which were never written. A sync of such a block also has to write the file's
    /// metadata, and takes twice as long. The zeros spare the next records that.
    fn zeros_ahead(&mut self) -> Option<&'static [u8]> {
        static ZEROS: [u8; ZERO_FILL_BYTES as usize] = [0; _];
        let size = self.buffer.len() as u64;
        // In proportion for the small segments of tests.
        let step = ZERO_FILL_BYTES.min(self.segment.size / 8);
        let end = self.offset + size;
        if !self.segment.is_new || end <= self.zeros_end || size > step / ZERO_FILL_RECORDS_MIN {
            return None;
        }
        self.zeros_end = (end + step).min(self.segment.trailer() - self.copy.size).max(end);
        Some(&ZEROS[..(self.zeros_end - end) as usize])
    }

    /// Encodes a record into the buffer, for the end of the log.
    fn encode(
        &mut self,
        kind: RecordKind,
        synced: u64,
        directory: &[u8],
        batch: Option<&LogBatch>,
    ) -> RecordHeader {
        let payload_size = batch.map_or(0, |batch| batch.payload_size);
        let header = RecordHeader {
            kind,
            directory_size: directory.len() as u32,
            payload_size: payload_size as u32,
            position: self.end(),
            synced,
            incarnation: self.incarnation,
        };
        let buffer = &mut self.buffer;
        buffer.clear();
        buffer.reserve_exact(header.size());
        buffer.extend_from_slice(&[0; RECORD_HEADER]);
        buffer.extend_from_slice(directory);
        if let Some(batch) = batch {
            for piece in &batch.pieces {
                piece.copy_into(buffer);
            }
        }
        let size = buffer.len();
        assert_eq!(size, RECORD_HEADER + directory.len() + payload_size, "sizes were added up");
        buffer.resize(header.size(), 0);
        header.encode_into(buffer, self.segment.number, self.offset as u32);
        header
    }
}

/// Returns the record size of a footer with this many bytes.
pub(crate) const fn footer_size(footer: usize) -> usize {
    format::aligned(RECORD_HEADER + footer)
}

impl Shared {
    pub(crate) fn write(&self, batch: &LogBatch) -> Result<UnsyncedWrite, LogWriteError> {
        match self.append(batch)? {
            AppendOutcome::Written(written) => Ok(written),
            AppendOutcome::Stale => unreachable!("only the collector says things again"),
        }
    }

    /// Appends a batch to the log.
    pub(crate) fn append(&self, batch: &LogBatch) -> Result<AppendOutcome, LogWriteError> {
        let size = batch.size();
        if size > LOG_BATCH_SIZE_MAX {
            return Err(LogWriteError::TooLarge { size });
        }
        let writer = &mut *self.writer();
        self.check()?;
        // Checked under the lock of the writer. Otherwise entries that a region has just replaced
        // could come back after their replacement.
        if !self.is_current(batch) {
            return Ok(AppendOutcome::Stale);
        }
        if batch.is_empty() {
            return Ok(AppendOutcome::Written(UnsyncedWrite { end: Position(writer.end()) }));
        }
        let mut directory = SmallVec::<[u8; 256]>::from_slice(&batch.directory);
        self.ensure_space(writer, size, directory.len())?;
        let payload_at = writer.offset as usize + RECORD_HEADER + directory.len();
        let cursor = PayloadCursor { segment: writer.segment.number, offset: payload_at as u32 };
        // Before the write, because the directory needs the sequence numbers of the regions.
        self.index_batch(batch, cursor, &mut directory);
        let end = self.write_record(writer, &directory, Some(batch))?;
        Ok(AppendOutcome::Written(UnsyncedWrite { end: Position(end) }))
    }

    /// Returns whether rewritten data in the batch is still current.
    fn is_current(&self, batch: &LogBatch) -> bool {
        let is_current = |item: &BatchItem| {
            item.region_item.rewritten_start.is_none()
                || self
                    .existing_region(item.region_item.region)
                    .is_some_and(|it| it.lock().ignore_poison().truncations == item.truncations)
        };
        batch
            .store_items_version
            .is_none_or(|version| version == self.store_items.lock().ignore_poison().version)
            && batch.items.iter().all(is_current)
    }

    /// Writes a record that fits into the segment. Returns the new end of the log.
    fn write_record(
        &self,
        writer: &mut SegmentWriter,
        directory: &[u8],
        batch: Option<&LogBatch>,
    ) -> Result<u64, LogWriteError> {
        let synced = self.durable().0;
        let header = writer.encode(RecordKind::Batch, synced, directory, batch);
        let offset = writer.offset;
        if let Some(zeros) = writer.zeros_ahead() {
            self.write_at(&writer.segment, offset + writer.buffer.len() as u64, zeros)?;
        }
        self.write_at(&writer.segment, offset, &writer.buffer)?;
        // One large batch must not keep its memory for ever.
        if writer.buffer.capacity() > WRITE_BUFFER_BYTES_MAX {
            writer.buffer = Vec::new();
        }
        writer.offset += header.size() as u64;
        writer.segment.used.store(writer.offset, Ordering::Release);
        writer.known_durable = synced;
        LogCounters::add(&self.counters.writes, 1);
        let end = writer.end();
        if batch.is_some() {
            writer.data_end = end;
            format::encode_footer_entry(
                offset as u32,
                header.directory_size,
                header.payload_size,
                &mut writer.footer,
            );
            writer.footer.extend_from_slice(directory);
        }
        Ok(end)
    }

    pub(crate) fn sync(&self, end: Position) -> Result<(), LogWriteError> {
        while self.durable() < end {
            self.sync_once(end)?;
        }
        Ok(())
    }

    fn sync_once(&self, end: Position) -> Result<(), LogWriteError> {
        self.check()?;
        let (position, _syncer) = self.free_sync_slot();
        // The sync that was waited for may have covered this position too.
        if self.durable() >= end {
            return Ok(());
        }
        // Earlier segments were synced before this one began. The target is read before the sync,
        // which proves nothing about writes that arrive during it.
        let (file, target) = {
            let writer = self.writer();
            (Arc::clone(&writer.handles[position]), writer.end())
        };
        self.sync_file(&*file)?;
        // Syncs may end in any order.
        self.durable.fetch_max(target, Ordering::AcqRel);
        Ok(())
    }

    /// Returns an idle sync slot, or waits for the first one.
    fn free_sync_slot(&self) -> (usize, MutexGuard<'_, ()>) {
        for (position, syncer) in self.sync_slots.iter().enumerate() {
            match syncer.try_lock() {
                Ok(syncer) => return (position, syncer),
                Err(TryLockError::Poisoned(syncer)) => return (position, syncer.into_inner()),
                Err(TryLockError::WouldBlock) => {}
            }
        }
        (0, self.sync_slots[0].lock().ignore_poison())
    }

    pub(crate) fn mark_durable(&self) -> Result<bool, LogWriteError> {
        let data_end = {
            let writer = self.writer();
            if writer.data_end <= writer.known_durable {
                return Ok(false);
            }
            writer.data_end
        };
        // Two syncs: the mark can state only a position that is durable already.
        self.sync(Position(data_end))?;
        let end = self.write_mark()?;
        self.sync(end)?;
        Ok(true)
    }

    /// Writes a record that only states the durable position.
    pub(crate) fn write_mark(&self) -> Result<Position, LogWriteError> {
        let writer = &mut *self.writer();
        self.check()?;
        self.ensure_space(writer, format::aligned(RECORD_HEADER), 0)?;
        self.write_record(writer, &[], None).map(Position)
    }

    /// Ends the segment that is being written, and begins the next one.
    pub(crate) fn switch_segment(&self) -> Result<(), LogWriteError> {
        self.seal(&mut self.writer())?;
        self.write_mark().map(drop)
    }

    /// Switches to the next segment if the record does not fit into this one.
    fn ensure_space(
        &self,
        writer: &mut SegmentWriter,
        size: usize,
        directory: usize,
    ) -> Result<(), LogWriteError> {
        if writer.fits(size, directory) {
            return Ok(());
        }
        self.seal(writer)?;
        // A record is never split, so one that exceeds a segment gets a larger file.
        let footer = FOOTER_ENTRY + directory;
        let needed = (SEGMENT_HEADER + size + footer_size(footer) + format::TRAILER) as u64
            + CopyExtent::default().size_with(footer);
        let prepared = self.next_segment(writer.segment.number + 1, needed)?;
        let handles = segment::sync_handles(&*self.disk, prepared.number);
        let handles = handles.map_err(|error| self.fail(error))?;
        let base = writer.end();
        let dropped = self.dropped.load(Ordering::Relaxed);
        let header = SegmentHeader { number: prepared.number, base, dropped };
        let segment = Arc::new(Segment::new(prepared, base, SEGMENT_HEADER as u64));
        self.write_at(&segment, 0, &header.encode())?;
        self.segments.write().ignore_poison().insert(segment.number, Arc::clone(&segment));
        writer.segment = segment;
        writer.handles = handles;
        writer.offset = SEGMENT_HEADER as u64;
        writer.zeros_end = 0;
        writer.footer.clear();
        writer.copy = CopyExtent::default();
        writer.is_sealed = false;
        Ok(())
    }

    /// Writes the footer of the segment and syncs it. The next segment begins only afterwards, so
    /// only the last one can have a torn end.
    fn seal(&self, writer: &mut SegmentWriter) -> Result<(), LogWriteError> {
        if !writer.is_sealed {
            let footer = std::mem::take(&mut writer.footer);
            let synced = self.durable().0;
            let header = writer.encode(RecordKind::Footer, synced, &footer, None);
            writer.footer = footer;
            let size = header.size() as u32;
            let trailer = Trailer { footer: writer.offset as u32, size };
            self.write_at(&writer.segment, writer.offset, &writer.buffer)?;
            let bytes = trailer.encode(writer.segment.number);
            self.write_at(&writer.segment, writer.segment.trailer(), &bytes)?;
            writer.offset += u64::from(size);
            writer.segment.used.store(writer.offset, Ordering::Relaxed);
            writer.is_sealed = true;
        }
        self.sync_file(&*writer.segment.file)?;
        self.durable.fetch_max(writer.end(), Ordering::AcqRel);
        Ok(())
    }

    /// Returns a file of at least `needed` bytes for the next segment: a prepared one, or a new
    /// one.
    fn next_segment(&self, number: u32, needed: u64) -> Result<PreparedSegment, LogWriteError> {
        let mut spares = self.spares.lock().ignore_poison();
        let size = needed.next_multiple_of(PAGE_SIZE).max(self.options.segment_size);
        let made = match spares.ready.pop_front() {
            Some(prepared) if prepared.size >= needed => Ok(prepared),
            Some(prepared) => grow(prepared, size),
            None => {
                spares.next = number + 1;
                segment::create(&*self.disk, number, size)
            }
        };
        let prepared = made.map_err(|error| self.fail(error))?;
        assert_eq!(prepared.number, number, "segments follow each other");
        Ok(prepared)
    }

    pub(crate) fn writer(&self) -> SampledGuard<MutexGuard<'_, SegmentWriter>> {
        StoreLock::Log
            .sample(self.writer.lock().expect("a panic during a log write stops the store"))
    }

    pub(crate) fn write_at(
        &self,
        segment: &Segment,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), LogWriteError> {
        segment.file.write_at(offset, bytes).map_err(|error| self.fail(error))?;
        LogCounters::add(&self.counters.written_bytes, bytes.len() as u64);
        Ok(())
    }

    pub(crate) fn sync_file(&self, file: &dyn DiskFile) -> Result<(), LogWriteError> {
        LogCounters::add(&self.counters.syncs, 1);
        file.sync().map_err(|error| self.fail(error))?;
        // A concurrent sync may have failed meanwhile.
        self.check()
    }
}

/// Enlarges a prepared file.
fn grow(prepared: PreparedSegment, size: u64) -> io::Result<PreparedSegment> {
    prepared.file.allocate(size)?;
    prepared.file.sync()?;
    Ok(PreparedSegment { size, ..prepared })
}
