//! Collations: the order and equality of strings.

mod general_ci;

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::error::{Error, Result};

/// Rule for comparing strings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Collation {
    /// Bytes without a character set.
    Binary,
    /// UTF-8 by its bytes: `utf8mb4_0900_bin`, and all of a cluster without new collations.
    Exact,
    /// UTF-8 by its bytes, without trailing blanks: `utf8mb4_bin` and its relatives.
    Padded,
    /// `utf8mb4_general_ci`: without case, accents and trailing blanks.
    GeneralCi,
}

impl Collation {
    /// Decodes an id, which is negative if TiDB uses its new collations.
    pub(crate) fn from_id(id: i32) -> Result<Self> {
        match id {
            63 | -63 => Ok(Self::Binary),
            0.. | -309 => Ok(Self::Exact),
            -46 | -47 | -65 | -83 => Ok(Self::Padded),
            -33 | -45 => Ok(Self::GeneralCi),
            _ => Err(Error::Unsupported(format!("the collation {}", id.unsigned_abs()))),
        }
    }

    /// Returns the bytes whose order is that of the strings.
    pub(crate) fn sort_key(self, text: &[u8]) -> Cow<'_, [u8]> {
        match self {
            Self::Binary | Self::Exact => text.into(),
            Self::Padded => without_blanks(text).into(),
            Self::GeneralCi => weights(text).flat_map(u16::to_be_bytes).collect(),
        }
    }

    pub(crate) fn compare(self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Self::GeneralCi => weights(one).cmp(weights(other)),
            _ => self.sort_key(one).cmp(&self.sort_key(other)),
        }
    }

    /// Splits a text into its characters.
    pub(crate) fn characters(self, text: &[u8], out: &mut Vec<char>) {
        out.clear();
        match self == Self::Binary || text.is_ascii() {
            true => out.extend(text.iter().copied().map(char::from)),
            false => out.extend(String::from_utf8_lossy(text).chars()),
        }
    }

    pub(crate) fn is_same_character(self, one: char, other: char) -> bool {
        one == other
            || self == Self::GeneralCi && general_ci::weight(one) == general_ci::weight(other)
    }
}

fn without_blanks(text: &[u8]) -> &[u8] {
    &text[..text.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1)]
}

/// Returns the weights up to the first byte that is not UTF-8.
fn weights(text: &[u8]) -> impl Iterator<Item = u16> {
    let valid = without_blanks(text).utf8_chunks().next().map_or("", |chunk| chunk.valid());
    valid.chars().map(general_ci::weight)
}

#[cfg(test)]
mod tests {
    use Ordering::{Equal, Greater, Less};

    use super::*;

    #[test]
    fn sort_keys_and_comparisons_agree() {
        for (one, other, [binary, padded, general]) in [
            ("a", "a  ", [Less, Equal, Equal]),
            ("a\t", "a", [Greater, Greater, Greater]),
            ("Ärger", "arger", [Greater, Greater, Equal]),
            ("ß", "s", [Greater, Greater, Equal]),
            ("B", "a", [Less, Less, Greater]),
            ("😀", "😎", [Less, Less, Equal]),
        ] {
            for (id, order) in [(-63, binary), (46, binary), (-46, padded), (-45, general)] {
                let collation = Collation::from_id(id).unwrap();
                let (one, other) = (one.as_bytes(), other.as_bytes());
                assert_eq!(collation.compare(one, other), order, "{one:?} {id}");
                assert_eq!(collation.sort_key(one).cmp(&collation.sort_key(other)), order);
            }
        }
    }
}
