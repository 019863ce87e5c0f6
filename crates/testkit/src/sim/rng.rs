//! Random numbers of a run: independent streams from one seed.
//!
//! If a run drew all its choices from one sequence, one more draw anywhere would change everything
//! after it. So each part of the simulation has a stream of its own, named after its purpose. A
//! stream depends on the seed and its name alone:
//!
//! ```
//! use kiva_testkit::sim::SimRng;
//!
//! let mut root = SimRng::from_seed(42);
//! let before = root.stream("network").next_u64();
//! root.next_u64();
//! root.stream("faults").next_u64();
//! assert_eq!(root.stream("network").next_u64(), before);
//! ```

use std::hash::{BuildHasher, Hasher};
use std::ops::Range;
use std::time::Duration;

use kiva_base::map::SeededState;
use kiva_base::split_mix::{self, mix};

/// Random number generator: SplitMix64 (Steele, Lea, Flood: "Fast Splittable Pseudorandom Number
/// Generators", OOPSLA 2014). Not for secrets.
#[derive(Clone, Debug)]
pub struct SimRng {
    /// Seed of the stream, from which sub-streams are derived. Drawing does not change it.
    key: u64,
    state: u64,
}

impl SimRng {
    /// Creates the stream with this seed.
    pub const fn from_seed(seed: u64) -> Self {
        Self { key: seed, state: seed }
    }

    /// Returns the sub-stream with this name, always from its beginning.
    pub fn stream(&self, name: &str) -> Self {
        self.numbered_stream(name, 0)
    }

    /// Returns one of several sub-streams that share a name.
    pub fn numbered_stream(&self, name: &str, number: u64) -> Self {
        let mut hasher = SeededState::new(self.key).build_hasher();
        hasher.write(name.as_bytes());
        hasher.write_u64(number);
        // The hash is weak, so its result is mixed before it becomes a state.
        Self::from_seed(mix(hasher.finish()))
    }

    /// Draws any `u64`.
    pub fn next_u64(&mut self) -> u64 {
        split_mix::next(&mut self.state)
    }

    /// Draws a number from `range`, uniformly.
    ///
    /// # Panics
    ///
    /// When the range is empty.
    pub fn number(&mut self, range: Range<u64>) -> u64 {
        assert!(range.start < range.end, "cannot draw from an empty range: {range:?}");
        let span = u128::from(range.end - range.start);
        // The high half of a product maps 64 random bits onto the range; the bias is the length of
        // the range over 2^64.
        range.start + ((u128::from(self.next_u64()) * span) >> 64) as u64
    }

    /// Draws an index into a list of this length.
    ///
    /// # Panics
    ///
    /// When the length is zero.
    pub fn index(&mut self, length: usize) -> usize {
        self.number(0..length as u64) as usize
    }

    /// Draws an element; `None` when the slice is empty.
    pub fn choose<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        if from.is_empty() { None } else { from.get(self.index(from.len())) }
    }

    /// Shuffles the list uniformly (Fisher-Yates).
    pub fn shuffle<T>(&mut self, list: &mut [T]) {
        for end in (1..list.len()).rev() {
            list.swap(end, self.index(end + 1));
        }
    }

    /// Draws a duration from `range`, in whole microseconds; returns the start of an empty range.
    pub fn duration(&mut self, range: &Range<Duration>) -> Duration {
        let start = micros(range.start);
        let end = micros(range.end);
        Duration::from_micros(if start < end { self.number(start..end) } else { start })
    }

    /// Returns true with this probability. Always draws a number, so that disabling an event leaves
    /// later draws unchanged.
    pub fn happens(&mut self, probability: Probability) -> bool {
        self.number(0..u64::from(Probability::WHOLE)) < u64::from(probability.per_million)
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).expect("a duration fits into 64 bits of microseconds")
}

/// Probability in millionths, at most one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Probability {
    per_million: u32,
}

impl Probability {
    /// Probability 0.
    pub const NEVER: Self = Self { per_million: 0 };
    /// Probability 1.
    pub const ALWAYS: Self = Self { per_million: Self::WHOLE };

    const WHOLE: u32 = 1_000_000;

    /// Returns true for probability 0.
    pub const fn is_never(self) -> bool {
        self.per_million == 0
    }

    /// Probability in percent.
    pub const fn percent(percent: u32) -> Self {
        Self::per_million(percent.saturating_mul(10_000))
    }

    /// Probability in millionths; larger values count as 1.
    pub const fn per_million(per_million: u32) -> Self {
        let per_million = if per_million > Self::WHOLE { Self::WHOLE } else { per_million };
        Self { per_million }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_depends_on_the_seed_and_its_name_alone() {
        let draws = |mut rng: SimRng| (0..8).map(|_| rng.next_u64()).collect::<Vec<_>>();
        let root = SimRng::from_seed(7);
        let mut used = root.clone();
        used.next_u64();
        assert_eq!(draws(root.stream("disk")), draws(used.stream("disk")));
        assert_ne!(draws(root.stream("disk")), draws(root.stream("network")));
        assert_ne!(draws(root.stream("disk")), draws(SimRng::from_seed(8).stream("disk")));
        assert_ne!(draws(root.numbered_stream("disk", 1)), draws(root.numbered_stream("disk", 2)));
        assert_ne!(draws(root.stream("a").stream("b")), draws(root.stream("b").stream("a")));
    }

    #[test]
    fn neighbouring_seeds_give_independent_streams() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..10_000 {
            let mut stream = SimRng::from_seed(seed).stream("network");
            assert!(
                seen.insert(stream.next_u64()),
                "seed {seed} starts with the same number as another"
            );
        }
    }

    #[test]
    fn every_number_of_a_range_is_drawn() {
        let mut rng = SimRng::from_seed(1);
        let mut seen = [0; 10];
        for _ in 0..1_000 {
            seen[rng.number(10..20) as usize - 10] += 1;
        }
        assert!(seen.iter().all(|&count| count > 50), "{seen:?}");
    }

    #[test]
    fn events_happen_with_their_probability() {
        let mut rng = SimRng::from_seed(1);
        let mut count = |probability| (0..100_000).filter(|_| rng.happens(probability)).count();
        assert_eq!(count(Probability::NEVER), 0);
        assert_eq!(count(Probability::ALWAYS), 100_000);
        assert!((9_500..10_500).contains(&count(Probability::percent(10))));
        assert_eq!(Probability::percent(1_000), Probability::ALWAYS);
    }

    #[test]
    fn a_shuffle_keeps_all_elements() {
        let mut list: Vec<_> = (0..100).collect();
        SimRng::from_seed(3).shuffle(&mut list);
        assert!(!list.is_sorted());
        list.sort_unstable();
        assert!(list.into_iter().eq(0..100));
    }
}
