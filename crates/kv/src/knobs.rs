//! [Knobs](kiva_base::knob): the limits that choose a code path, with their tiny values.

kiva_base::knobs! {
    // Reads.
    SHORT_BATCH_MAX: usize = 1,
    SHORT_READ_STEPS_MAX: u64 = 4,
    CANCELLATION_CHECK_STEPS: u32 = 2,
    RAW_SNAPSHOT_PAGE_SIZE: usize = 500,
    LEADER_CHECKS_AT_ONCE: usize = 1,

    // Writes.
    DELETE_RANGE_KEYS_MAX: usize = 8,
    DELETE_RANGE_BYTES_MAX: usize = 16,
    ATOMIC_BATCH_KEYS_MAX: usize = 4,
    ATOMIC_BATCH_SIZE_MAX: usize = 64,
    ATOMIC_SHORT_AGE_MS: u64 = 2,
    IMPORT_ENTRY_BYTES: usize = 200,
    IMPORT_CHUNK_PAIRS: usize = 2,
    IMPORT_CHUNK_BYTES: usize = 100,
    CATCH_UPS_AT_ONCE: usize = 1,

    // Locks.
    LOCK_SCAN_KEYS_FIRST: usize = 1,
    LOCK_SCAN_KEYS_MAX: usize = 2,
    LOCK_SCAN_SIZE_MAX: usize = 32,
    POLLS_MAX: usize = 2,
    RESERVATIONS_SIZE_MAX: usize = 1_000,
    MEMORY_LOCK_BYTES_MAX: usize = 150,
    MEMORY_LOCKS_MAX: usize = 2,
    OLDEST_LOCKS_MAX: usize = 2,
    LOCK_SCAN_CHANGES_MAX: usize = 1,
    LOCKS_SCANNED_PER_TIMESTAMP: usize = 2,
    TXN_STATUS_CACHE_MAX: usize = 1,
    ORPHANS_MAX: usize = 2,
    ORPHAN_KEYS_MAX: usize = 1,
    ENDED_TXNS_MAX: usize = 1,

    // Change feeds.
    RECENT_COMMITS_AGE_MS: u64 = 500,
    RECENT_COMMITS_STEP: usize = 2,
    CHANGE_SCAN_STEP: usize = 1,
    LATE_IMPORTS_MAX: usize = 1,
    QUIET_RANGES_SIZE_MAX: usize = 64,
}
