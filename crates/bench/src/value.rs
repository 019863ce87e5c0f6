//! Verifiable keys and values, and random numbers, all derived from one seed.

use std::iter;
use std::ops::RangeInclusive;

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_base::split_mix::{self, mix};

/// Allowed value sizes in bytes: at least a header, and small enough for several values in a scan
/// page.
pub(crate) const SIZE_RANGE: RangeInclusive<usize> = 16..=1024 * 1024;

/// Random number generator: SplitMix64 (Steele, Lea, Flood, "Fast splittable pseudorandom number
/// generators", OOPSLA 2014).
#[derive(Debug, Clone)]
pub(crate) struct Random(u64);

impl Random {
    /// Returns the generator of a stream. Each pair of seed and stream gives a different sequence.
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        Self(mix(seed) ^ mix(stream.wrapping_add(0x5851_F42D_4C95_7F2D)))
    }

    /// Returns the next number.
    pub(crate) fn next(&mut self) -> u64 {
        split_mix::next(&mut self.0)
    }

    /// Returns a number below `bound`, which must not be zero. The distribution is uniform, up to
    /// one part in 2^64 / `bound`.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a number below `bound`, about by Zipf's law: the n-th most frequent one has 1/n of
    /// the share of the first. The frequent ones are scattered.
    pub(crate) fn skewed_below(&mut self, bound: u64) -> u64 {
        /// A prime above every number of keys, so that its multiples reach all of them.
        const STRIDE: u128 = 2_654_435_761;
        let share = self.next() as f64 / u64::MAX as f64;
        let rank = ((bound + 1) as f64).powf(share) as u128;
        (rank * STRIDE % u128::from(bound)) as u64
    }
}

/// Set of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyFamily {
    /// Raw keys.
    Raw,
    /// Transactional keys, distinct from raw keys because API version 1 has one key space.
    Txn,
    /// Bank accounts: transactional keys whose sequence number is the balance.
    Account,
    /// Shared counter.
    Counter,
    /// Items of the queue.
    Item,
    /// Keys of the shared range.
    Slot,
}

/// Returns a key of 16 bytes with family, seed and position. Keys sort by position.
pub(crate) fn key(family: KeyFamily, seed: u64, index: u64) -> Bytes {
    Bytes::copy_from_slice(&key_bytes(&prefix(family, seed), index))
}

/// Returns the position of a key.
pub(crate) fn index_of(key: &[u8]) -> Option<u64> {
    str::from_utf8(key.last_chunk::<9>()?).ok()?.parse().ok()
}

/// True if `found` are the consecutive keys from `first` on. Compares without allocating a key,
/// because a scan returns thousands.
pub(crate) fn are_keys<'k>(
    family: KeyFamily,
    seed: u64,
    first: u64,
    found: impl IntoIterator<Item = &'k [u8]>,
) -> bool {
    let prefix = prefix(family, seed);
    found.into_iter().zip(first..).all(|(key, index)| key == key_bytes(&prefix, index))
}

fn key_bytes(prefix: &[u8; 7], mut index: u64) -> [u8; 16] {
    let mut key = [b'0'; 16];
    key[..7].copy_from_slice(prefix);
    for digit in key[7..].iter_mut().rev() {
        *digit += (index % 10) as u8;
        index /= 10;
    }
    key
}

/// Returns the range of all keys from `index` on.
pub(crate) fn range_from(family: KeyFamily, seed: u64, index: u64) -> KeyRange {
    let all = KeyRange::prefix(prefix(family, seed).to_vec());
    KeyRange::new(key(family, seed, index), all.end().clone())
        .expect("a key lies before the end of its prefix")
}

fn prefix(family: KeyFamily, seed: u64) -> [u8; 7] {
    let family = match family {
        KeyFamily::Raw => b'r',
        KeyFamily::Txn => b't',
        KeyFamily::Account => b'b',
        KeyFamily::Counter => b'c',
        KeyFamily::Item => b'q',
        KeyFamily::Slot => b's',
    };
    let digit = |place: u32| b"0123456789abcdef"[(mix(seed) >> (4 * place) & 0xF) as usize];
    [family, digit(4), digit(3), digit(2), digit(1), digit(0), b'/']
}

/// Returns the value that the write `sequence` stores at key `index`: both numbers, followed by
/// bytes derived from them.
pub(crate) fn value(seed: u64, index: u64, sequence: u64, size: usize) -> Bytes {
    let mut out = Vec::with_capacity(size.div_ceil(8));
    out.extend(words(seed, index, sequence).take(size.div_ceil(8)).map(u64::to_be_bytes));
    let mut out = out.into_flattened();
    out.truncate(size);
    out.into()
}

fn words(seed: u64, index: u64, sequence: u64) -> impl Iterator<Item = u64> {
    let mut filler = Random::new(seed ^ sequence, index);
    [sequence, index].into_iter().chain(iter::repeat_with(move || filler.next()))
}

/// Returns the sequence number of a value; `None` if it is not a valid value of this key.
pub(crate) fn sequence_of(seed: u64, index: u64, found: &[u8]) -> Option<u64> {
    let sequence = u64::from_be_bytes(found.first_chunk().copied()?);
    let (whole, rest) = found.as_chunks();
    let mut words = words(seed, index, sequence);
    let is_right = found.len() >= *SIZE_RANGE.start()
        && whole.iter().zip(&mut words).all(|(found, word)| u64::from_be_bytes(*found) == word)
        && (rest.is_empty()
            || words.next().is_some_and(|word| word.to_be_bytes().starts_with(rest)));
    is_right.then_some(sequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_sixteen_bytes_and_sort_like_their_positions() {
        let keys: Vec<_> = (0..1_000).map(|index| key(KeyFamily::Raw, 7, index)).collect();
        assert!(keys.is_sorted() && keys.iter().all(|key| key.len() == 16));
        assert!(keys[123].ends_with(b"/000000123"), "{:?}", keys[123]);
        let are_keys = |first, keys: &[Bytes]| {
            are_keys(KeyFamily::Raw, 7, first, keys.iter().map(|key| &key[..]))
        };
        assert!(are_keys(0, &keys) && are_keys(5, &keys[5..]) && !are_keys(5, &keys));
        assert_ne!(key(KeyFamily::Raw, 7, 1), key(KeyFamily::Raw, 8, 1));
        assert_ne!(key(KeyFamily::Raw, 7, 1), key(KeyFamily::Txn, 7, 1));
        assert!(range_from(KeyFamily::Raw, 7, 5).contains(&keys[999]));
        assert!(!range_from(KeyFamily::Raw, 7, 5).contains(&keys[4]));
    }

    #[test]
    fn a_value_identifies_its_write() {
        for size in [16, 17, 256] {
            let good = value(1, 5, 9, size);
            assert_eq!(good.len(), size);
            assert_eq!(sequence_of(1, 5, &good), Some(9));
            assert_eq!(sequence_of(1, 6, &good), None);
            let mut bad = good.to_vec();
            bad[size - 1] ^= 1;
            assert_eq!(sequence_of(1, 5, &bad), None);
        }
        assert_eq!(sequence_of(2, 5, &value(1, 5, 9, 32)), None);
        assert_eq!(sequence_of(1, 5, b"short"), None);
    }

    #[test]
    fn skewed_keys_cover_the_range_and_a_tenth_gets_half_of_the_draws() {
        let mut random = Random::new(1, 0);
        let mut counts = [0; 100];
        for _ in 0..10_000 {
            counts[random.skewed_below(100) as usize] += 1;
        }
        counts.sort_unstable();
        assert!(counts[0] > 0 && (4_800..5_600).contains(&counts[90..].iter().sum()), "{counts:?}");
    }

    #[test]
    fn random_keys_follow_the_seed_and_cover_the_range() {
        let draw = |seed, stream| {
            let mut random = Random::new(seed, stream);
            (0..100).map(|_| random.below(10)).collect::<Vec<_>>()
        };
        assert_eq!(draw(1, 2), draw(1, 2));
        assert_ne!(draw(1, 2), draw(1, 3));
        let drawn = draw(1, 2);
        assert!((0..10).all(|number| drawn.contains(&number)));
    }
}
