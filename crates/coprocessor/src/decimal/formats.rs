//! Decimals as bytes: stored, in a chunk, and as a sort key.

use dashu_int::IBig;

use super::{Decimal, SCALE_MAX, WORD_DIGITS, WORDS_MAX};
use crate::error::{Error, Result};
use crate::sort_key::invert;

/// Bytes of a stored group of so many digits.
const GROUP_SIZES: [usize; WORD_DIGITS + 1] = [0, 1, 1, 2, 2, 3, 3, 4, 4, 4];

/// Returns the number of digits of each stored group. The short ones are at the outer ends.
fn groups(whole: usize, fraction: usize) -> impl Iterator<Item = usize> {
    let full = std::iter::repeat_n(WORD_DIGITS, whole / WORD_DIGITS + fraction / WORD_DIGITS);
    let all = [whole % WORD_DIGITS].into_iter().chain(full).chain([fraction % WORD_DIGITS]);
    all.filter(|digits| *digits > 0)
}

fn number(digits: &[u8]) -> u32 {
    digits.iter().fold(0, |number, digit| number * 10 + u32::from(digit - b'0'))
}

impl Decimal {
    /// Decodes precision, scale and digits at the start of `stored`. Returns their size, too.
    pub(crate) fn decode(stored: &[u8]) -> Result<(Self, usize)> {
        const MALFORMED: Error = Error::Malformed("decimal");
        let [precision, scale, bytes @ ..] = stored else { return Err(MALFORMED) };
        let whole = usize::from(precision.checked_sub(*scale).ok_or(MALFORMED)?);
        if usize::from(*precision) > WORD_DIGITS * WORDS_MAX {
            return Err(MALFORMED);
        }
        let is_negative = bytes.first().ok_or(MALFORMED)? & 0x80 == 0;
        let (mut unscaled, mut size) = (IBig::ZERO, 0);
        for digits in groups(whole, (*scale).into()) {
            let mut group = 0_u32;
            for byte in bytes.get(size..size + GROUP_SIZES[digits]).ok_or(MALFORMED)? {
                let byte = if size == 0 { byte ^ 0x80 } else { *byte };
                group = group << 8 | u32::from(if is_negative { !byte } else { byte });
                size += 1;
            }
            unscaled = unscaled * 10_u32.pow(digits as u32) + group;
        }
        let decimal = Self::new(if is_negative { -unscaled } else { unscaled }, *scale);
        Ok((decimal.fit().ok_or(MALFORMED)?, 2 + size))
    }

    /// Appends the stored form with as few digits as the value needs.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let cut = self.clone().cut(SCALE_MAX);
        let (mut whole, fraction) = cut.digits();
        if whole.is_empty() && fraction.is_empty() {
            whole.push('0');
        }
        out.extend([(whole.len() + fraction.len()) as u8, cut.scale]);
        let (start, all) = (out.len(), [whole.as_bytes(), fraction.as_bytes()].concat());
        let mut rest = &all[..];
        for digits in groups(whole.len(), fraction.len()) {
            let group = number(&rest[..digits]).to_be_bytes();
            out.extend(&group[4 - GROUP_SIZES[digits]..]);
            rest = &rest[digits..];
        }
        if cut.is_negative() {
            invert(&mut out[start..]);
        }
        out[start] ^= 0x80;
    }

    /// Returns the form in which TiDB holds a decimal in memory.
    pub(crate) fn to_chunk(&self) -> [u8; 40] {
        let (mut whole, mut fraction) = self.digits();
        if whole.is_empty() && fraction.len() <= WORD_DIGITS * (WORDS_MAX - 1) {
            whole.push('0');
        }
        let mut chunk = [0; 40];
        let head = [whole.len() as u8, self.scale, self.shown, self.is_negative().into()];
        chunk[..4].copy_from_slice(&head);
        while !fraction.len().is_multiple_of(WORD_DIGITS) {
            fraction.push('0');
        }
        let words = whole.as_bytes().rchunks(WORD_DIGITS).rev();
        let words = words.chain(fraction.as_bytes().chunks(WORD_DIGITS));
        for (place, word) in chunk[4..].chunks_mut(4).zip(words) {
            place.copy_from_slice(&number(word).to_le_bytes());
        }
        chunk
    }

    /// Appends bytes that compare like the value, whatever its scale.
    pub(crate) fn append_sort_key(&self, key: &mut Vec<u8>) {
        let (whole, fraction) = self.digits();
        let start = key.len();
        key.extend([0x80, whole.len() as u8]);
        key.extend(whole.bytes().chain(fraction.trim_end_matches('0').bytes()).chain([0]));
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
    fn the_stored_form_is_that_of_mysql() {
        for (text, stored) in [
            ("1234567890.1234", [14, 4, 0x81, 0x0D, 0xFB, 0x38, 0xD2, 0x04, 0xD2]),
            ("-1234567890.1234", [14, 4, 0x7E, 0xF2, 0x04, 0xC7, 0x2D, 0xFB, 0x2D]),
        ] {
            let mut encoded = Vec::new();
            decimal(text).encode(&mut encoded);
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
            let [one, other] = [decimal(&one), decimal(&other)];
            let mut stored = Vec::new();
            one.encode(&mut stored);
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
