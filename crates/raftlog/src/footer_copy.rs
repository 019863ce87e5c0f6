//! Second copy of the directories in the last segment, which has no footer yet.
//!
//! A record without its directory may have had the vote of any region. So the durable part of the
//! future footer is written in advance, far from the records: in chunks, from the trailer downward.
//!
//! ```text
//!   [header][record][record][record]▸          ◂[chunk 2][chunk 1][no trailer yet]
//! ```
//!
//! A chunk describes only durable records, which never change. So a stale one is still right, and
//! one that is torn or overwritten only ends the copy. Earlier releases ignore these bytes.

use bytes::Bytes;

use crate::LogWriteError;
use crate::disk::DiskFile;
use crate::format::{self, CHUNK_END, ChunkEnd, SEGMENT_HEADER, TRAILER};
use crate::limits::FOOTER_CHUNK_BYTES_MAX;
use crate::scan::ScannedRecord;
use crate::shared::Shared;
use crate::writer::footer_size;

/// Extent of the copy in one segment.
#[derive(Clone, Copy, Default)]
pub(crate) struct CopyExtent {
    /// Bytes that its chunks take.
    pub(crate) size: u64,
    /// Bytes of the writer's footer that they cover.
    pub(crate) footer_bytes: usize,
    /// Offset below which they list all records.
    pub(crate) upto: u32,
}

/// Copy as read from a segment.
#[derive(Default)]
pub(crate) struct FooterCopy {
    pub(crate) extent: CopyExtent,
    pub(crate) records: Vec<ScannedRecord>,
    /// End of the newest chunk.
    pub(crate) last: Option<ChunkEnd>,
}

impl FooterCopy {
    /// Reads the chunks up to the first invalid one.
    pub(crate) fn read(file: &dyn DiskFile, size: u64, segment: u32) -> Self {
        let mut copy = Self::default();
        while copy.read_chunk(file, size, segment).is_some() {}
        copy
    }

    fn read_chunk(&mut self, file: &dyn DiskFile, size: u64, segment: u32) -> Option<()> {
        let at = size.checked_sub(self.extent.size + (TRAILER + CHUNK_END) as u64)?;
        let mut bytes = [0; CHUNK_END];
        file.read_at(at, &mut bytes).ok()?;
        let end = ChunkEnd::decode(&bytes, segment, at as u32)?;
        let start = at.checked_sub(end.size.into()).filter(|start| *start >= end.upto.into())?;
        let mut entries = vec![0; end.size as usize];
        file.read_at(start, &mut entries).ok()?;
        (crc32fast::hash(&entries) == end.checksum && end.upto > self.extent.upto).then_some(())?;
        self.records.extend(ScannedRecord::all_of_footer(Bytes::from(entries))?);
        self.extent = self.extent.with(&end);
        self.last = Some(end);
        Some(())
    }
}

impl CopyExtent {
    /// Returns its size after one more chunk, which completes it for a footer of this many bytes.
    pub(crate) fn size_with(self, footer_bytes: usize) -> u64 {
        self.size + (footer_bytes - self.footer_bytes + CHUNK_END) as u64
    }

    fn with(self, chunk: &ChunkEnd) -> Self {
        Self {
            size: self.size + u64::from(chunk.size) + CHUNK_END as u64,
            footer_bytes: self.footer_bytes + chunk.size as usize,
            upto: chunk.upto,
        }
    }
}

impl Shared {
    /// Adds a chunk for the records that have become durable. Returns true if there were any, and
    /// room for it.
    pub(crate) fn copy_footer(&self) -> Result<bool, LogWriteError> {
        let mut writer = self.writer();
        self.check()?;
        let segment = writer.segment.clone();
        let mut upto = self.durable().0.saturating_sub(segment.base) as u32;
        if writer.is_sealed || upto <= writer.copy.upto.max(SEGMENT_HEADER as u32) {
            return Ok(false);
        }
        let rest = &writer.footer[writer.copy.footer_bytes..];
        let mut size = 0;
        while let Some((offset, len)) = format::peek_footer_entry(&rest[size..]) {
            if offset >= upto || size >= FOOTER_CHUNK_BYTES_MAX {
                upto = upto.min(offset);
                break;
            }
            size += len;
        }
        let mut chunk = rest[..size].to_vec();
        let is_of_this_run = segment.base + u64::from(upto) > writer.incarnation_start;
        let end = ChunkEnd {
            size: size as u32,
            checksum: crc32fast::hash(&chunk),
            upto,
            incarnation: if is_of_this_run { writer.incarnation } else { 0 },
            base: segment.base,
        };
        let extent = writer.copy.with(&end);
        let start = segment.trailer().saturating_sub(extent.size);
        // The footer needs its own space: the copy counts until the trailer is durable.
        if start < writer.offset + footer_size(writer.footer.len()) as u64 {
            return Ok(false);
        }
        chunk.extend(end.encode(segment.number, (start + size as u64) as u32));
        self.write_at(&segment, start, &chunk)?;
        writer.copy = extent;
        drop(writer);
        self.sync_file(&*segment.file).map(|()| true)
    }
}
