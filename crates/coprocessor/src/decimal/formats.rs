//! Decimals as bytes: stored, in a chunk, and as a sort key.

use dashu_int::ops::{DivRemAssign, UnsignedAbs};
use dashu_int::{IBig, Sign, UBig};

use super::{DIGITS_MAX, Decimal, SCALE_MAX, WORD_DIGITS, WORDS_MAX, power_of_ten};
use crate::error::{Error, Result};
use crate::sort_key::invert;

/// Bytes of a stored group of so many digits.
const GROUP_SIZES: [usize; WORD_DIGITS + 1] = [0, 1, 1, 2, 2, 3, 3, 4, 4, 4];

/// Largest precision of a column.
const PRECISION_MAX: usize = 65;

const WORD: u32 = 1_000_000_000;
const MALFORMED: Error = Error::Malformed("decimal");

/// Returns the number of digits of each stored group. The short ones are at the outer ends.
fn groups(whole: usize, fraction: usize) -> impl Iterator<Item = usize> {
    let full = std::iter::repeat_n(WORD_DIGITS, whole / WORD_DIGITS + fraction / WORD_DIGITS);
    let all = [whole % WORD_DIGITS].into_iter().chain(full).chain([fraction % WORD_DIGITS]);
    all.filter(|digits| *digits > 0)
}

/// Returns the numbers of digits before and after the point, and the bytes of the digits.
fn split_stored(stored: &[u8]) -> Result<(usize, u8, &[u8])> {
    let [precision, scale, bytes @ ..] = stored else { return Err(MALFORMED) };
    let whole = usize::from(precision.checked_sub(*scale).ok_or(MALFORMED)?);
    if !(1..=DIGITS_MAX).contains(&usize::from(*precision)) {
        return Err(MALFORMED);
    }
    let size = |digits: usize| 4 * (digits / WORD_DIGITS) + GROUP_SIZES[digits % WORD_DIGITS];
    Ok((whole, *scale, bytes.get(..size(whole) + size((*scale).into())).ok_or(MALFORMED)?))
}

/// Magnitude in words of nine digits, with the point between two words.
struct Words {
    /// The least significant first. Twice as many as a value has, for one that was padded.
    words: [u32; 2 * WORDS_MAX + 1],
    /// Number of the words after the point, and of all without leading zeros before it.
    fraction: usize,
    count: usize,
}

impl Words {
    fn of(decimal: &Decimal) -> Self {
        let fraction = usize::from(decimal.scale).div_ceil(WORD_DIGITS);
        let padding = power_of_ten(fraction * WORD_DIGITS - usize::from(decimal.scale));
        let mut rest = (&decimal.unscaled * padding).unsigned_abs();
        let mut words = [0; 2 * WORDS_MAX + 1];
        let mut count = 0;
        while count < words.len() && !rest.is_zero() {
            words[count] = rest.div_rem_assign(WORD);
            count += 1;
        }
        Self { words, fraction, count: count.max(fraction) }
    }

    /// Returns the words, the most significant first.
    fn iter(&self) -> impl Iterator<Item = u32> {
        self.words[..self.count].iter().rev().copied()
    }

    fn whole_digits(&self) -> usize {
        match self.words[self.fraction..self.count] {
            [] => 0,
            [ref others @ .., first] => others.len() * WORD_DIGITS + first.ilog10() as usize + 1,
        }
    }

    /// Puts a zero before the point of a fraction, if there is a word left for it.
    fn with_whole_digit(mut self) -> (usize, Self) {
        let digits = self.whole_digits();
        if digits > 0 || self.count >= WORDS_MAX {
            return (digits, self);
        }
        self.count += 1;
        (1, self)
    }
}

impl Decimal {
    /// Returns the size of the precision, scale and digits at the start of `stored`.
    pub(crate) fn stored_size(stored: &[u8]) -> Result<usize> {
        Ok(2 + split_stored(stored)?.2.len())
    }

    /// Decodes precision, scale and digits at the start of `stored`. Returns their size, too.
    pub(crate) fn decode(stored: &[u8]) -> Result<(Self, usize)> {
        let (whole, scale, bytes) = split_stored(stored)?;
        let (sign, mask) =
            if bytes[0] < 0x80 { (Sign::Negative, 0xFF) } else { (Sign::Positive, 0) };
        let mut unmasked = bytes.iter().zip(0..).map(|(byte, at)| match at {
            0 => byte ^ mask ^ 0x80,
            _ => byte ^ mask,
        });
        let groups = groups(whole, scale.into()).map(|digits| {
            let bytes = unmasked.by_ref().take(GROUP_SIZES[digits]);
            (10_u32.pow(digits as u32), bytes.fold(0, |group, byte| group << 8 | u32::from(byte)))
        });
        // Twelve bytes have at most 27 digits, so even a damaged group leaves room in 128 bits.
        let magnitude = match bytes.len() {
            ..=12 => groups
                .fold(0, |all: u128, (unit, group)| all * u128::from(unit) + u128::from(group))
                .into(),
            _ => groups.fold(UBig::ZERO, |all, (unit, group)| all * unit + group),
        };
        let decimal = Self::new(IBig::from_parts(sign, magnitude), scale);
        Ok((decimal.fit().ok_or(MALFORMED)?, 2 + bytes.len()))
    }

    /// Appends the stored form, with leading zeros up to a precision, if that is one of a column.
    pub(crate) fn encode(&self, precision: usize, out: &mut Vec<u8>) {
        let cut = self.clone().cut(SCALE_MAX);
        let words = Words::of(&cut);
        let scale = usize::from(cut.scale);
        let (mut whole, mut words) =
            if scale == 0 { words.with_whole_digit() } else { (words.whole_digits(), words) };
        if (whole + scale..=PRECISION_MAX).contains(&precision) {
            whole = precision - scale;
            words.count = words.fraction + whole.div_ceil(WORD_DIGITS);
        }
        out.extend([(whole + scale) as u8, cut.scale]);
        let start = out.len();
        for ((digits, word), position) in groups(whole, scale).zip(words.iter()).zip(0..) {
            let is_fraction = position >= words.count - words.fraction;
            let padding = if is_fraction { WORD_DIGITS - digits } else { 0 };
            let group = word / 10_u32.pow(padding as u32);
            out.extend(&group.to_be_bytes()[4 - GROUP_SIZES[digits]..]);
        }
        if cut.is_negative() {
            invert(&mut out[start..]);
        }
        out[start] ^= 0x80;
    }

    /// Returns the form in which TiDB holds a decimal in memory.
    pub(crate) fn to_chunk(&self) -> [u8; 40] {
        let (whole, words) = Words::of(self).with_whole_digit();
        let mut chunk = [0; 40];
        let head = [whole as u8, self.scale, self.shown, self.is_negative().into()];
        chunk[..4].copy_from_slice(&head);
        for (place, word) in chunk[4..].chunks_mut(4).zip(words.iter()) {
            place.copy_from_slice(&word.to_le_bytes());
        }
        chunk
    }

    /// Appends bytes that compare like the value, whatever its scale.
    pub(crate) fn append_sort_key(&self, key: &mut Vec<u8>) {
        let words = Words::of(self);
        let start = key.len();
        let zeros = words.words[..words.fraction].iter().take_while(|word| **word == 0).count();
        key.extend([0x80, (words.count - words.fraction) as u8]);
        // The highest bit, which no word uses, puts each word after the end of a shorter key.
        for word in words.iter().take(words.count - zeros) {
            key.extend((word | 1 << 31).to_be_bytes());
        }
        key.push(0);
        if self.is_negative() {
            invert(&mut key[start..]);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::tests::decimal;
    use super::*;

    #[test]
    fn a_padded_form_has_the_precision_of_its_column_and_the_same_value() {
        for (text, precision, stored) in [("4.00", 40, 40), ("-0.5", 10, 10), ("123", 2, 3)] {
            let mut bytes = Vec::new();
            decimal(text).encode(precision, &mut bytes);
            let (decoded, size) = Decimal::decode(&bytes).expect("it is well formed");
            assert_eq!((bytes[0], decoded.to_string(), size), (stored, text.into(), bytes.len()));
        }
    }

    #[test]
    fn the_stored_form_is_that_of_mysql() {
        for (text, stored) in [
            ("1234567890.1234", [14, 4, 0x81, 0x0D, 0xFB, 0x38, 0xD2, 0x04, 0xD2]),
            ("-1234567890.1234", [14, 4, 0x7E, 0xF2, 0x04, 0xC7, 0x2D, 0xFB, 0x2D]),
        ] {
            let mut encoded = Vec::new();
            decimal(text).encode(0, &mut encoded);
            assert_eq!(encoded, stored);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn encodings_keep_value_and_order(
            one in "-?[019]{1,35}\\.[019]{0,30}",
            other in "-?[019]{1,3}\\.[019]{0,3}",
        ) {
            let one = decimal(&one);
            let other = decimal(&other);
            let mut stored = Vec::new();
            one.encode(0, &mut stored);
            let (decoded, size) = Decimal::decode(&stored).unwrap();
            prop_assert_eq!((decoded.to_string(), size), (one.to_string(), stored.len()));
            let [first, second] = [&one, &other].map(|value| {
                let mut key = Vec::new();
                value.append_sort_key(&mut key);
                key
            });
            prop_assert_eq!(first.cmp(&second), one.cmp(&other));
        }
    }
}
