//! [Knobs](kiva_base::knob): the limits that choose a code path, with their tiny values.

kiva_base::knobs! {
    // Loops.
    ITERATION_MESSAGES_MAX: usize = 2,
    BATCHED_WRITES_MAX: usize = 100,
    APPLY_BATCH_MAX: usize = 64,
    APPLY_HEALTH_CHECK_BYTES: usize = 32,
    COMPACT_ENTRIES_MIN: u64 = 5,
    COMPACT_BYTES_MIN: u64 = 1_000,
    PENDING_READ_INDEX_MAX: usize = 1,

    // Regions.
    REGION_HINTS_MAX: usize = 1,
    EARLY_MESSAGE_REGIONS_MAX: usize = 1,
    ROLL_CALL_REGIONS_MAX: usize = 1,

    // Snapshots and patches.
    SNAPSHOT_BATCH_MAX: usize = 100,
    SNAPSHOT_SYNC_BYTES: u64 = 100,
    SNAPSHOT_SPOOL_MAX: u64 = 1_000,
    PATCH_BYTES: usize = 256,
}
