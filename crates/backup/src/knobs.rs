//! [Knobs](kiva_base::knob): the limits that choose a code path, with their tiny values.

use std::time::Duration;

kiva_base::knobs! {
    FILE_BYTES_TARGET: usize = 100,
    PAGE_BYTES: usize = 64,
    WRITE_BYTES: usize = 100,
    IMPORT_BYTES_MIN: u64 = 1,
    STORE_FAILING_MAX: Duration = Duration::from_millis(10),
}
