//! [Knobs](kiva_base::knob): the limits that choose a code path, with their tiny values.

kiva_base::knobs! {
    RANGE_JOURNAL_MAX: usize = 4,
    RANGE_JOURNAL_KEY_MAX: usize = 7,
    REGIONS_COPIED_MAX: usize = 1,
    REGIONS_SAVED_MAX: usize = 1,
    PATROL_REGIONS_MAX: usize = 4,
}
