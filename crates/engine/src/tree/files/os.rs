//! System calls beyond the standard library. Those of Linux have a slower fallback elsewhere.

use std::fs::File;
use std::path::Path;

#[cfg(not(target_os = "linux"))]
pub(crate) use fallback::*;
#[cfg(target_os = "linux")]
pub(crate) use linux::*;

/// Returns the free bytes on the file system of `directory`; `None` if unknown.
pub(crate) fn free_bytes(directory: &Path) -> Option<u64> {
    let system = rustix::io::retry_on_intr(|| rustix::fs::statvfs(directory)).ok()?;
    Some(system.f_bavail.saturating_mul(system.f_frsize))
}

#[cfg(target_os = "linux")]
mod linux {
    use std::io::IoSliceMut;

    use rustix::fs::{Advice, FsWord, fadvise, fstatfs};
    use rustix::io::{ReadWriteFlags, preadv2};

    use super::File;

    /// Type of tmpfs, as in `statfs(2)`.
    const TMPFS_MAGIC: FsWord = 0x0102_1994;

    /// Returns true for a file on tmpfs.
    pub(crate) fn is_in_memory(file: &File) -> bool {
        fstatfs(file).is_ok_and(|system| system.f_type == TMPFS_MAGIC)
    }

    /// Fills the buffer from the page cache. Returns false if that needs the disk.
    pub(crate) fn read_from_page_cache(file: &File, buffer: &mut [u8], offset: u64) -> bool {
        let len = buffer.len();
        preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) == Ok(len)
    }

    /// Starts to write dirty pages to the disk, without waiting. The advice does that like
    /// `sync_file_range`, which has no safe wrapper, and evicts only pages that are clean.
    pub(crate) fn start_writeback(file: &File, offset: u64, len: u64) {
        // The next sync reports any failure.
        let _ = fadvise(file, offset, len.try_into().ok(), Advice::DontNeed);
    }
}

#[cfg(not(target_os = "linux"))]
mod fallback {
    use super::File;

    pub(crate) fn is_in_memory(_: &File) -> bool {
        false
    }

    pub(crate) fn read_from_page_cache(_: &File, _: &mut [u8], _: u64) -> bool {
        false
    }

    pub(crate) fn start_writeback(_: &File, _: u64, _: u64) {}
}
