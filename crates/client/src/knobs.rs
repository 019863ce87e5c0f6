//! [Knobs](kiva_base::knob): the limits that choose a code path, with their tiny values.

kiva_base::knobs! {
    // Batches and pages.
    BATCH_KEYS_MAX: usize = 2,
    BATCH_SIZE_MAX: usize = 32,
    REGION_CONCURRENCY: usize = 1,
    SMALL_READS_MAX: usize = 1,
    SCAN_PAGE: u32 = 4,
    SCAN_PAGE_SIZE: usize = 200,
    STREAM_PAGE_MIN: usize = 1,
    LOCKS_PAGE: u32 = 2,
    REGIONS_PAGE: u32 = 1,
    TIMESTAMPS_PER_CALL: usize = 1,

    // Transactions.
    ASYNC_KEYS_MAX: usize = 2,
    ASYNC_KEY_BYTES_MAX: usize = 16,
    RESOLVE_LITE_MAX: u64 = 2,
    RESOLVED_TXNS_MAX: usize = 1,
    EARLY_VALIDATION_PAIRS: usize = 2,
    STORE_VALIDATED_READS_MAX: usize = 2,
    RESERVED_RANGES_MAX: usize = 2,
    RESERVED_REGIONS_MAX: usize = 1,

    // Change feeds.
    SHARED_ROUNDS_KEPT: usize = 1,
    SHARED_FEED_SIZE_MAX: usize = 500,
}
