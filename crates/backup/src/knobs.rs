//! [Knobs](kiva_base::knob): the limits that choose a code path, with their tiny values.

kiva_base::knobs! {
    FILE_BYTES_TARGET: usize = 100,
    PAGE_BYTES: usize = 64,
    WRITE_BYTES: usize = 100,
    IMPORT_BYTES_MIN: u64 = 1,
}
