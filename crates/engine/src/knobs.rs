//! [Knobs](kiva_base::knob): the limits that choose a code path, with their tiny values.

kiva_base::knobs! {
    // Files.
    BLOCK_SIZE: usize = 64,
    PARTITION_BLOCKS: usize = 2,
    HEADS_SHARE: usize = 2,
    WRITE_BUFFER_BYTES: usize = 100,
    MANIFEST_BYTES_MIN: u64 = 1,
    TABLE_BYTES_FULL_CHECK: u64 = 300,
    STARTUP_CHECK_BYTES: u64 = 1_000,

    // Writes and compactions.
    RANGE_DELETE_KEY_WEIGHT: u64 = 1,
    L0_RUNS_TRIGGER: usize = 2,
    L0_RUNS_URGENT: usize = 5,
    LEVEL_RATIO: u64 = 2,
    PICK_CANDIDATES: usize = 2,
    OVERLAPPING_TABLES_MAX: usize = 1,
    BLOB_REFERENCES_MAX: usize = 4,
    GC_BATCH_FILES_MAX: usize = 2,
    RECLAIM_REWRITES_MAX: usize = 1,

    // Scans.
    STEPS_BEFORE_SEEK: usize = 1,
    READAHEAD_TRIGGER: u64 = 1,
    READAHEAD_BYTES_MAX: usize = 512,
    READAHEAD_MEMORY: usize = 1_024,
    DEAD_STRETCH_MIN: u64 = 4,
    DEAD_STEPS_MAX: u64 = 64,
    DEAD_STRETCHES_MAX: usize = 2,

    // Damage.
    SCRUB_STEP_BYTES_MIN: u64 = 100,
    LOST_RANGES_PER_TABLE_MAX: usize = 1,
    LOST_RANGES_EXACT_MAX: usize = 1,
}
