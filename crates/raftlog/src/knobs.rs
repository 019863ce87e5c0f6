//! [Knobs](kiva_base::knob): the limits that choose a code path, with their tiny values.

kiva_base::knobs! {
    LOG_REWRITE_BYTES: usize = 100,
}
