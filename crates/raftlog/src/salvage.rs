//! Salvage of a log whose read errors may hide records.
//!
//! Such a log does not open, because the disk may deliver the records to the next start. Giving
//! them up turns them into unreadable ranges, as if their bytes were wrong.

use std::io;

use crate::LogOpenError;
use crate::disk::{Disk, OpenMode};
use crate::format::SegmentHeader;
use crate::recover::read_log;
use crate::segment::{file_name, salvaged_file_name};

/// Replaces each segment with such errors by a copy of its readable sectors. Can be repeated after
/// a crash.
pub(crate) fn give_up_hidden_records(disk: &dyn Disk) -> Result<(), LogOpenError> {
    let found = read_log(disk)?;
    let Some((last, used)) = found.used.last_key_value() else { return Ok(()) };
    if found.is_end_hidden {
        // Zeros at the end would pass for a torn write. The next segment states where it was.
        let number = last + 1;
        let base = used.base() + found.end as u64;
        let header = SegmentHeader { number, base, dropped: found.dropped };
        replace(disk, number, &header.encode(), used.size())?;
    }
    for (number, _) in &found.hiding {
        let used = &found.used[number];
        let bytes = used.bytes.as_ref().expect("its sectors were read");
        replace(disk, *number, bytes, used.size())?;
    }
    Ok(())
}

/// Makes a segment a new file of `size` bytes, which begins with `bytes`.
fn replace(disk: &dyn Disk, number: u32, bytes: &[u8], size: u64) -> io::Result<()> {
    let copy = salvaged_file_name(number);
    if disk.list()?.contains(&copy) {
        disk.remove(&copy)?;
    }
    let file = disk.open(&copy, OpenMode::New)?;
    file.allocate(size)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    disk.rename(&copy, &file_name(number))?;
    disk.sync_directory()
}
