//! Reads that must not wait for the disk or take long, for threads that serve many connections.

use std::cell::Cell;
use std::io;

use crate::EngineError;

#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskReads {
    Allowed,
    Forbidden,
    /// Forbidden, and the read has been aborted.
    Refused,
}

thread_local! {
    static DISK_READS: Cell<DiskReads> = const { Cell::new(DiskReads::Allowed) };
    /// Entries that iterators may still pass.
    static STEPS_LEFT: Cell<u64> = const { Cell::new(u64::MAX) };
}

/// Restores the state of the thread, also after a panic.
struct LimitsGuard {
    disk_reads: DiskReads,
    steps_left: u64,
}

impl Drop for LimitsGuard {
    fn drop(&mut self) {
        DISK_READS.set(self.disk_reads);
        STEPS_LEFT.set(self.steps_left);
    }
}

/// Runs `read` on memtables and caches alone. Returns `None` if it needs the disk: it then got an
/// error, and has to be repeated on a thread that may block.
pub fn without_disk_reads<T>(read: impl FnOnce() -> T) -> Option<T> {
    within_steps(u64::MAX, read)
}

/// Does the same, and also returns `None` if iterators of the tree would pass more than this many
/// entries. A scan for one pair may have to step over millions of dead ones.
pub fn within_steps<T>(steps: u64, read: impl FnOnce() -> T) -> Option<T> {
    let _guard = LimitsGuard {
        disk_reads: DISK_READS.replace(DiskReads::Forbidden),
        steps_left: STEPS_LEFT.replace(steps),
    };
    let result = read();
    (DISK_READS.get() == DiskReads::Forbidden).then_some(result)
}

/// Runs `read`, and also returns the number of entries that iterators of the tree have passed.
pub fn count_steps<T>(read: impl FnOnce() -> T) -> (T, u64) {
    let before = STEPS_LEFT.get();
    let result = read();
    (result, before - STEPS_LEFT.get())
}

/// Returns true if this thread may wait for the disk.
pub(crate) fn may_block() -> bool {
    DISK_READS.get() == DiskReads::Allowed
}

/// Fails if this thread must not wait for the disk.
pub(crate) fn check_disk_read() -> Result<(), EngineError> {
    if may_block() { Ok(()) } else { Err(refuse()) }
}

/// Counts a step of an iterator. Fails if this thread has none left.
#[inline]
pub(crate) fn count_step() -> Result<(), EngineError> {
    STEPS_LEFT.with(|left| left.get().checked_sub(1).map(|rest| left.set(rest))).ok_or_else(refuse)
}

#[cold]
fn refuse() -> EngineError {
    DISK_READS.set(DiskReads::Refused);
    let source = io::ErrorKind::WouldBlock.into();
    EngineError::Io { action: "read", path: "a table".into(), source }
}
