//! [Knobs](kiva_base::knob): the limits that choose a code path, with their tiny values.

kiva_base::knobs! {
    PAGE_SIZE_MAX: usize = 64,
    FIRST_BATCH_PAIRS: usize = 1,
    REVERSE_BATCH_PAIRS_MAX: usize = 1,
}
