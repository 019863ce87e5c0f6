//! Size estimates of key ranges, from table metadata alone.
//!
//! A table inside the range counts fully. A table that crosses a bound counts in part: its keys are
//! assumed to be spread evenly between its first and its last, read as bytes or, where they are
//! decimal digits, as decimals. So the estimate is off by less than a table per level and bound,
//! and needs no read. A tombstone subtracts the pair that it hides in another table.

use super::Levels;
use crate::Size;
use crate::tree::span::{KeySpan, common_prefix_len};

/// Number of bytes compared after the common prefix of a table's keys.
const DIGITS: usize = 12;

pub(crate) fn approximate(levels: &Levels, span: &KeySpan) -> Size {
    let mut bytes = 0.0;
    let mut keys = 0.0;
    for table in levels.runs().flat_map(|run| run.overlapping(span)) {
        let totals = &table.totals;
        let share = share_of(&table.span, span);
        bytes += totals.data_bytes() as f64 * share;
        // A tombstone counts twice: it is no key itself, and hides one.
        keys += (totals.entries as f64 - 2.0 * totals.tombstones as f64) * share;
    }
    // The cast turns a negative number of bytes into zero.
    Size { bytes: bytes as u64, keys: keys.round() as u64 }
}

/// Estimates the share of the keys of `whole` that lie within `part`.
pub(crate) fn share_of(whole: &KeySpan, part: &KeySpan) -> f64 {
    // The end of a table is the successor of its last key: that key and a zero.
    let last = whole.end.strip_suffix(&[0]).unwrap_or(&whole.end);
    let at = |key| position(key, &whole.start, last);
    (at(&part.end) - at(&part.start)).max(0.0)
}

/// Relative position of `key` between `first` and `last`, from 0 to 1.
fn position(key: &[u8], first: &[u8], last: &[u8]) -> f64 {
    if key <= first {
        return 0.0;
    }
    if key > last {
        return 1.0;
    }
    let shared = common_prefix_len(first, last);
    // The keys are read as fractions: in base 256, or in base 10 where all three have a digit.
    let mut low = 0.0;
    let mut at = 0.0;
    let mut high = 0.0;
    let mut weight = 1.0;
    for place in shared..shared + DIGITS {
        let byte = |bytes: &[u8]| bytes.get(place).copied();
        let bytes = [byte(first), byte(key), byte(last)];
        let decimal = bytes.iter().all(|byte| byte.is_none_or(|byte| byte.is_ascii_digit()));
        let (zero, base) = if decimal { (b'0', 10.0) } else { (0, 256.0) };
        weight /= base;
        let [a, b, c] = bytes.map(|byte| f64::from(byte.unwrap_or(zero) - zero) * weight);
        low += a;
        at += b;
        high += c;
    }
    if high > low { ((at - low) / (high - low)).clamp(0.0, 1.0) } else { 0.5 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_interpolated_between_the_first_and_the_last() {
        assert_eq!(position(b"a", b"b", b"c"), 0.0);
        assert_eq!(position(b"d", b"b", b"c"), 1.0);
        let middle = position(b"prefix-5", b"prefix-0", b"prefix-9");
        assert!((0.55..0.56).contains(&middle), "{middle}");
        let middle = position(b"\x80", b"\x00", b"\xFF\xFF");
        assert!((0.49..0.51).contains(&middle), "{middle}");
        assert_eq!(position(b"k", b"k", b"k"), 0.0);
        assert_eq!(position(b"k\0", b"k", b"k"), 1.0);
    }
}
