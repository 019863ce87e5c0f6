//! Segment files: names, segments in use, and prepared ones.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use crate::disk::{Disk, DiskFile, FileName, OpenMode};
use crate::format::TRAILER;
use crate::limits::SYNCS_MAX;

/// File handles for overlapping syncs of one file. The system reports a write error once to each
/// open handle, but not to handles opened after the first report. So all of them are opened before
/// the segment is written.
pub(crate) type SyncHandles = [Arc<dyn DiskFile>; SYNCS_MAX];

/// Opens the sync handles of a segment that is about to be written.
pub(crate) fn sync_handles(disk: &dyn Disk, number: u32) -> io::Result<SyncHandles> {
    let name = file_name(number);
    let open = || disk.open(&name, OpenMode::Existing);
    Ok([open()?, open()?])
}

/// Segment file in use.
pub(crate) struct Segment {
    pub(crate) number: u32,
    pub(crate) file: Arc<dyn DiskFile>,
    /// File size in bytes.
    pub(crate) size: u64,
    /// See [`PreparedSegment::is_new`].
    pub(crate) is_new: bool,
    /// Log position of the first byte.
    pub(crate) base: u64,
    /// Bytes written.
    pub(crate) used: AtomicU64,
    /// Bytes of live data.
    live: AtomicI64,
}

impl Segment {
    pub(crate) fn new(prepared: PreparedSegment, base: u64, used: u64) -> Self {
        let PreparedSegment { number, file, size, is_new } = prepared;
        Self {
            number,
            file,
            size,
            is_new,
            base,
            used: AtomicU64::new(used),
            live: AtomicI64::new(0),
        }
    }

    pub(crate) fn live(&self) -> u64 {
        // Concurrent updates may arrive out of order, so the sum can be negative for a moment.
        self.live.load(Ordering::Relaxed).max(0) as u64
    }

    pub(crate) fn add_live(&self, bytes: i64) {
        self.live.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the offset of the trailer.
    pub(crate) fn trailer(&self) -> u64 {
        self.size - TRAILER as u64
    }
}

/// Segment file ready to be written: its name and size are durable. It begins with zeros, or with
/// the header of the segment it was before.
pub(crate) struct PreparedSegment {
    pub(crate) number: u32,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) size: u64,
    /// True if this process has created the file, so that its blocks are only reserved.
    pub(crate) is_new: bool,
}

/// Prepared segment files. Their numbers follow that of the segment being written.
pub(crate) struct SpareSegments {
    pub(crate) ready: VecDeque<PreparedSegment>,
    /// Number of the next file to prepare.
    pub(crate) next: u32,
}

/// Returns the file name of a segment.
pub fn file_name(number: u32) -> FileName {
    FileName::new(&format!("{number:010}.log")).expect("digits and a suffix make a name")
}

/// Returns the name under which a dropped segment with unreadable ranges stays.
pub(crate) fn kept_file_name(number: u32) -> FileName {
    FileName::new(&format!("{number:010}.damaged")).expect("digits and a suffix make a name")
}

/// Returns the name under which a salvage writes the replacement of a segment.
pub(crate) fn salvaged_file_name(number: u32) -> FileName {
    FileName::new(&format!("{number:010}.salvaged")).expect("digits and a suffix make a name")
}

/// Returns the segment number of a file name.
pub(crate) fn file_number(name: &FileName) -> Option<u32> {
    let digits = name.as_str().strip_suffix(".log")?;
    let number = digits.parse().ok().filter(|number| *number > 0)?;
    (file_name(number) == *name).then_some(number)
}

/// Creates a segment file. Its name and size are durable on return.
pub(crate) fn create(disk: &dyn Disk, number: u32, size: u64) -> io::Result<PreparedSegment> {
    let name = file_name(number);
    let file = disk.open(&name, OpenMode::New)?;
    let made = file.allocate(size).and_then(|()| file.sync()).and_then(|()| disk.sync_directory());
    match made {
        Ok(()) => Ok(PreparedSegment { number, file, size, is_new: true }),
        Err(error) => {
            // A leftover file would block the next attempt. The first error is returned.
            let _ = disk.remove(&name);
            Err(error)
        }
    }
}

/// Recycles an obsolete segment file under a new number. The drop of the old segment must be
/// durable before.
pub(crate) fn recycle(
    disk: &dyn Disk,
    segment: &Segment,
    number: u32,
) -> io::Result<PreparedSegment> {
    disk.rename(&file_name(segment.number), &file_name(number))?;
    disk.sync_directory()?;
    Ok(PreparedSegment {
        number,
        file: Arc::clone(&segment.file),
        size: segment.size,
        is_new: false,
    })
}
