//! SplitMix64 (Steele, Lea and Flood, OOPSLA 2014): random numbers from a counter. Recorded seeds
//! depend on the exact sequence.

/// Increment of the state for each number.
pub const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Advances `state` and returns the next number.
#[inline]
pub fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(STEP);
    mix(*state)
}

/// Scrambles the bits of a number.
#[inline]
pub const fn mix(number: u64) -> u64 {
    let mixed = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
