//! [Knobs](kiva_base::knob): the limits that choose a code path, with their tiny values.

kiva_base::knobs! {
    // Records.
    SHORT_VALUE_SIZE_MAX: usize = 8,
    SHARED_LOCKS_MAX: usize = 2,
    ROLLBACK_REACH_MS: u64 = 100,

    // Reads.
    STEPS_BEFORE_SEEK: usize = 2,
    VALIDATION_RECORDS_MAX: usize = 3,
    VALIDATION_STEPS_BEFORE_SEEK: usize = 2,

    // Batches and pages.
    RESOLVE_LOCKS_MAX: usize = 1,
    RESOLVE_KEY_BYTES_MAX: usize = 8,
    RESOLVE_LOCKS_EXAMINED_MAX: usize = 2,
    GC_RECORDS_MAX: usize = 2,
    GC_BYTES_MAX: usize = 500,
    PAGE_RECORDS_MAX: usize = 8,
    PAGE_BYTES_MAX: usize = 32,
    CHANGE_PAGE_SIZE_MAX: usize = 500,
}
