//! Hash maps with an explicit seed, so that two runs iterate in the same order.
//!
//! The standard map takes its seed from the system, so two runs of one simulator seed would differ.
//! Use a `BTreeMap` where order matters, and this map where only speed does. The hash function does
//! not resist chosen keys by itself: where users choose the keys, pass a seed they cannot guess.

use std::hash::{BuildHasher, Hasher};

/// Hash map with an explicit seed.
#[expect(clippy::disallowed_types, reason = "this is the seeded type that the lint requires")]
pub type SeededMap<K, V> = std::collections::HashMap<K, V, SeededState>;

/// Creates an empty map that hashes with `seed`.
pub fn with_seed<K, V>(seed: u64) -> SeededMap<K, V> {
    SeededMap::with_hasher(SeededState { seed })
}

/// Hasher factory with a fixed seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct SeededState {
    seed: u64,
}

impl SeededState {
    /// Creates a factory for this seed.
    pub const fn new(seed: u64) -> Self {
        Self { seed }
    }
}

impl BuildHasher for SeededState {
    type Hasher = SeededHasher;

    fn build_hasher(&self) -> SeededHasher {
        SeededHasher { state: self.seed ^ 0x9E37_79B9_7F4A_7C15 }
    }
}

/// Hasher that folds eight bytes at a time with a 128-bit multiplication.
#[derive(Clone, Copy, Debug)]
pub struct SeededHasher {
    state: u64,
}

impl SeededHasher {
    fn fold(&mut self, word: u64) {
        let product = u128::from(self.state ^ word) * u128::from(0xA076_1D64_78BD_642F_u64);
        self.state = (product as u64 ^ (product >> 64) as u64).rotate_left(23);
    }
}

impl Hasher for SeededHasher {
    fn write(&mut self, bytes: &[u8]) {
        let mut words = bytes.chunks_exact(8);
        for word in &mut words {
            self.fold(u64::from_le_bytes(word.try_into().expect("chunks have eight bytes")));
        }
        let mut last = [0; 8];
        last[..words.remainder().len()].copy_from_slice(words.remainder());
        self.fold(u64::from_le_bytes(last));
        self.fold(bytes.len() as u64);
    }

    fn write_u64(&mut self, word: u64) {
        self.fold(word);
    }

    fn write_usize(&mut self, word: usize) {
        self.fold(word as u64);
    }

    fn finish(&self) -> u64 {
        self.state ^ (self.state >> 32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_iteration_order_depends_on_the_seed() {
        let order = |seed| {
            let mut map = with_seed(seed);
            map.extend((0..1_000_u64).map(|key| (key, ())));
            map.into_keys().collect::<Vec<_>>()
        };
        assert_eq!(order(1), order(1));
        assert_ne!(order(1), order(2));
    }

    #[test]
    fn neighbouring_keys_spread() {
        let slots = |i: u64| SeededState::new(7).hash_one(i.to_be_bytes()) % 64;
        let mut counts = [0_u32; 64];
        for i in 0..6_400 {
            counts[slots(i) as usize] += 1;
        }
        assert!(counts.iter().all(|&count| (50..170).contains(&count)), "{counts:?}");
    }
}
