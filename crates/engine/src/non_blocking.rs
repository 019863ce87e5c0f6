//! Reads that must not wait for the disk, for threads that serve many connections.

use std::cell::Cell;
use std::io;

use crate::EngineError;

#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskReads {
    Allowed,
    Forbidden,
    /// Forbidden, and one was needed.
    Refused,
}

thread_local! {
    static DISK_READS: Cell<DiskReads> = const { Cell::new(DiskReads::Allowed) };
}

/// Restores the state of the thread, also after a panic.
struct DiskReadsGuard(DiskReads);

impl Drop for DiskReadsGuard {
    fn drop(&mut self) {
        DISK_READS.set(self.0);
    }
}

/// Runs `read` on memtables and caches alone. Returns `None` if it needs the disk: it then got an
/// error, and has to be repeated on a thread that may block.
pub fn without_disk_reads<T>(read: impl FnOnce() -> T) -> Option<T> {
    let _guard = DiskReadsGuard(DISK_READS.replace(DiskReads::Forbidden));
    let result = read();
    (DISK_READS.get() == DiskReads::Forbidden).then_some(result)
}

/// Returns true if this thread may wait for the disk.
pub(crate) fn may_block() -> bool {
    DISK_READS.get() == DiskReads::Allowed
}

/// Fails if this thread must not wait for the disk.
pub(crate) fn check_disk_read() -> Result<(), EngineError> {
    if may_block() {
        return Ok(());
    }
    DISK_READS.set(DiskReads::Refused);
    let source = io::ErrorKind::WouldBlock.into();
    Err(EngineError::Io { action: "read", path: "a table".into(), source })
}
