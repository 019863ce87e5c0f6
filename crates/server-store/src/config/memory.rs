//! Division of a store's memory budget.

use kiva_raftstore::limits::SNAPSHOTS_RECEIVING_MAX;
use kiva_server_rpc::config::{ServerConfigError, invalid};
use kiva_server_rpc::limits::STORE_MEMORY_BYTES_MIN;

use crate::limits::{
    STORE_CACHE_BYTES_MIN, STORE_MEMTABLE_BYTES_DEFAULT_MAX, STORE_MEMTABLE_BYTES_MIN,
    STORE_WORKING_BYTES,
};

/// Approximate memory of an incoming snapshot: its stream window, chunks and table buffers. On a
/// distant link the window grows, but it fills only while the disk is behind.
const SNAPSHOT_BUFFER_BYTES: u64 = 8 << 20;

/// Memory limits of a store's parts, in bytes. The remainder is for regions and connections, which
/// take some kilobytes each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryBudget {
    /// Block cache: about half of the budget, or the remainder beside [`STORE_WORKING_BYTES`] if
    /// the budget is small.
    pub cache: u64,
    /// Size of a memtable. Four of them may exist before a write stall, together up to an eighth.
    pub memtable: u64,
    /// Raft proposals in flight: a sixteenth. The queue for them may hold as much again.
    /// The entries that wait for a slow disk or engine may take twice as much.
    pub writes: u64,
    /// Write requests in execution: a sixteenth. Requests that are still arriving, their decoded
    /// fields, and requests that wait for memory may take as much again each.
    pub requests: u64,
    /// Results of long reads until the client has read them: a sixteenth. Point reads have half as
    /// much for themselves, and a single response may take twice as much.
    pub long_reads: u64,
    /// Keys of recent commits, while change feeds run: a sixty-fourth.
    pub recent_commits: u64,
}

impl MemoryBudget {
    /// Returns the number of snapshots to receive at a time. Their buffers take up to half as much
    /// as `writes`.
    pub(crate) fn snapshots_receiving_max(&self) -> usize {
        (self.writes / 2 / SNAPSHOT_BUFFER_BYTES).clamp(1, SNAPSHOTS_RECEIVING_MAX as u64) as usize
    }

    /// Returns the number of backup tasks to run at a time. They take up to an eighth of the
    /// budget, but one is always possible.
    #[cfg(feature = "backup")]
    pub(crate) fn backup_tasks_max(&self) -> usize {
        use crate::limits::{BACKUP_TASK_BYTES, BACKUP_TASKS_MAX};
        (2 * self.long_reads / BACKUP_TASK_BYTES).clamp(1, BACKUP_TASKS_MAX) as usize
    }

    /// Divides a budget; explicitly configured parts keep their sizes.
    pub(super) fn split(
        budget: u64,
        cache: Option<u64>,
        memtable: Option<u64>,
    ) -> Result<Self, ServerConfigError> {
        if budget < STORE_MEMORY_BYTES_MIN {
            let reason = format!("is {budget}, expected at least {STORE_MEMORY_BYTES_MIN}");
            return Err(invalid("store.memory-bytes", reason));
        }
        let sizes = [
            ("store.cache-bytes", cache, STORE_CACHE_BYTES_MIN, budget / 4 * 3),
            ("store.memtable-bytes", memtable, STORE_MEMTABLE_BYTES_MIN, budget / 16),
        ];
        for (field, bytes, least, most) in sizes {
            if bytes.is_some_and(|bytes| !(least..=most).contains(&bytes)) {
                let bytes = bytes.unwrap_or_default();
                let reason =
                    format!("is {bytes}, expected {least} to {most} with a memory of {budget}");
                return Err(invalid(field, reason));
            }
        }
        // Larger memtables mean less compaction. What exceeds their sixteenth comes from the cache.
        let larger = if cache.is_none() && budget >= 512 << 20 { budget / 32 } else { budget / 64 };
        let default = larger.clamp(STORE_MEMTABLE_BYTES_MIN, STORE_MEMTABLE_BYTES_DEFAULT_MAX);
        let excess = (4 * default).saturating_sub(budget / 16);
        Ok(Self {
            cache: cache.unwrap_or((budget / 2 - excess).min(budget - STORE_WORKING_BYTES)),
            memtable: memtable.unwrap_or(default),
            writes: budget / 16,
            requests: budget / 16,
            long_reads: budget / 16,
            recent_commits: budget / 64,
        })
    }
}
