//! Collations: the order and equality of strings.
//!
//! The sort key of a text is the concatenation of the keys of its characters. It equals TiDB's,
//! which stores it in indexes. A collation with weights ignores a text from its first byte that is
//! not UTF-8.

mod chinese;
mod general_ci;
mod key;
mod table;
mod uca;

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::charset::valid_prefix;
use crate::error::{Error, Result};
use key::CharacterKey;

/// Rule for comparing strings. Trailing blanks are ignored unless a variant says otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Collation {
    /// Bytes without a character set, with trailing blanks.
    Binary,
    /// UTF-8 by its bytes, with trailing blanks: `utf8mb4_0900_bin`, and all of a cluster without
    /// new collations.
    Exact,
    /// UTF-8 by its bytes: `utf8mb4_bin` and its relatives.
    Padded,
    /// `utf8mb4_general_ci`: one weight per character, without case and accents.
    GeneralCi,
    /// `utf8mb4_unicode_ci`: UCA 4.0.0.
    UnicodeCi,
    /// `utf8mb4_0900_ai_ci`: UCA 9.0.0, with trailing blanks.
    Unicode9Ci,
    GbkBin,
    GbkChineseCi,
    Gb18030Bin,
    Gb18030ChineseCi,
}

impl Collation {
    /// Decodes an id, which is negative if TiDB uses its new collations.
    pub(crate) fn from_id(id: i32) -> Result<Self> {
        match id {
            63 | -63 => Ok(Self::Binary),
            0.. | -309 => Ok(Self::Exact),
            -46 | -47 | -65 | -83 => Ok(Self::Padded),
            -33 | -45 => Ok(Self::GeneralCi),
            -192 | -224 => Ok(Self::UnicodeCi),
            -255 => Ok(Self::Unicode9Ci),
            -87 => Ok(Self::GbkBin),
            -28 => Ok(Self::GbkChineseCi),
            -249 => Ok(Self::Gb18030Bin),
            -248 => Ok(Self::Gb18030ChineseCi),
            _ => Err(Error::Unsupported(format!("the collation {}", id.unsigned_abs()))),
        }
    }

    /// Returns true if the id names a `_ci` collation, with or without new collations.
    pub(crate) fn is_case_insensitive_id(id: i32) -> bool {
        Self::from_id(id.min(id.wrapping_neg())).is_ok_and(Self::is_case_insensitive)
    }

    pub(crate) fn is_case_insensitive(self) -> bool {
        !self.is_bytewise() && !matches!(self, Self::GbkBin | Self::Gb18030Bin)
    }

    /// Returns the bytes whose order is that of the strings.
    pub(crate) fn sort_key(self, text: &[u8]) -> Cow<'_, [u8]> {
        let text = self.trim(text);
        if self.is_bytewise() {
            return text.into();
        }
        let mut key = Vec::with_capacity(2 * text.len() + size_of::<CharacterKey>());
        for character in valid_prefix(text).chars() {
            self.key_of(character).append_to(&mut key);
        }
        key.into()
    }

    pub(crate) fn compare(self, one: &[u8], other: &[u8]) -> Ordering {
        let one = self.trim(one);
        let other = self.trim(other);
        if self.is_bytewise() {
            return one.cmp(other);
        }
        let [mut one, mut other] = [one, other].map(|text| valid_prefix(text).chars());
        // Characters are compared in pairs until a text ends or their keys get out of step.
        loop {
            let rests = [one.as_str(), other.as_str()];
            let order = one.next().zip(other.next()).and_then(|(left, right)| {
                if left == right {
                    Some(Ordering::Equal)
                } else {
                    self.key_of(left).compare(self.key_of(right))
                }
            });
            match order {
                Some(Ordering::Equal) => {}
                Some(order) => return order,
                None => return self.key_bytes(rests[0]).cmp(self.key_bytes(rests[1])),
            }
        }
    }

    /// Compares as an operator does. Unlike [`Self::compare`] this is no total order: as in TiDB,
    /// invalid bytes are equal to whatever the other text has left.
    pub(crate) fn compare_operands(self, one: &[u8], other: &[u8]) -> Ordering {
        let order = self.compare(one, other);
        if self.is_bytewise() {
            return order;
        }
        let [one, other] = [one, other].map(|text| self.trim(text));
        let [left, right] = [one, other].map(valid_prefix);
        let is_left_cut = left.len() < one.len();
        let is_right_cut = right.len() < other.len();
        let begins = |start, text| {
            let mut key = self.key_bytes(text);
            self.key_bytes(start).all(|byte| key.next() == Some(byte))
        };
        match order {
            Ordering::Equal => is_left_cut.cmp(&is_right_cut),
            Ordering::Less if is_left_cut && begins(left, right) => Ordering::Equal,
            Ordering::Greater if is_right_cut && begins(right, left) => Ordering::Equal,
            _ => order,
        }
    }

    /// Returns true if two characters match in `LIKE`.
    pub(crate) fn is_same_character(self, one: char, other: char) -> bool {
        if one == other || !self.is_case_insensitive() {
            return one == other;
        }
        // Here TiDB tells supplementary characters apart, and those with more than four weights.
        let key = self.key_of(one);
        let is_distinct =
            self == Self::UnicodeCi && (one.max(other) > '\u{FFFF}' || key.size() > 8);
        !is_distinct && key == self.key_of(other)
    }

    /// Returns true if a text is its own sort key.
    fn is_bytewise(self) -> bool {
        matches!(self, Self::Binary | Self::Exact | Self::Padded)
    }

    fn trim(self, text: &[u8]) -> &[u8] {
        match self {
            Self::Binary | Self::Exact | Self::Unicode9Ci => text,
            _ => without_trailing_blanks(text),
        }
    }

    fn key_bytes(self, text: &str) -> impl Iterator<Item = u8> {
        text.chars().flat_map(move |it| self.key_of(it).bytes())
    }

    #[inline]
    fn key_of(self, character: char) -> CharacterKey {
        match self {
            // Code points have the order of UTF-8.
            Self::Binary | Self::Exact | Self::Padded => CharacterKey::new(character.into(), 4),
            Self::GeneralCi => CharacterKey::of_weight(general_ci::weight(character)),
            Self::UnicodeCi => uca::key_4(character),
            Self::Unicode9Ci => uca::key_9(character),
            Self::GbkBin => chinese::gbk_bin(character),
            Self::GbkChineseCi => chinese::gbk_ci(character),
            Self::Gb18030Bin => chinese::gb18030_bin(character),
            Self::Gb18030ChineseCi => chinese::gb18030_ci(character),
        }
    }
}

pub(crate) fn without_trailing_blanks(text: &[u8]) -> &[u8] {
    &text[..text.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::charset::tests::checksum_of_characters;

    /// Binary, old `utf8mb4_bin`, `utf8mb4_bin`, `general_ci`, `unicode_ci`, `0900_ai_ci`, and
    /// `_bin` and `_ci` of GBK and of GB18030.
    const IDS: [i32; 10] = [-63, 46, -46, -45, -224, -255, -87, -28, -249, -248];

    #[test]
    fn sort_keys_and_comparisons_agree() {
        for (one, other, orders) in [
            ("a", "a  ", "<<===<===="),
            ("a\t", "a", ">>>>>>>>>>"),
            ("Ärger", "arger", ">>>===<<>>"),
            ("ß", "s", ">>>=>><<>>"),
            ("ß", "ss", ">>><==<<>>"),
            ("B", "a", "<<<>>><><>"),
            ("a\u{301}b", "ab", ">>>>==<<>>"),
            ("😀", "😎", "<<<==<==<<"),
            ("中", "啊", "<<<<<<>>>>"),
            ("丂", "啊", "<<<<<<<><>"),
            ("가", "\u{1100}\u{1161}", ">>>>>=<<>>"),
        ] {
            for (id, order) in IDS.into_iter().zip(orders.bytes()) {
                let collation = Collation::from_id(id).unwrap();
                let order = order.cmp(&b'=');
                let left = one.as_bytes();
                let right = other.as_bytes();
                assert_eq!(collation.compare(left, right), order, "{one} {other} {id}");
                assert_eq!(collation.sort_key(left).cmp(&collation.sort_key(right)), order);
            }
        }
    }

    #[test]
    fn a_key_ends_at_invalid_utf8() {
        assert_eq!(*Collation::UnicodeCi.sort_key(b"a\xFFb"), [0x0E, 0x33]);
        assert!(Collation::UnicodeCi.compare(b"a\xC3", b"A").is_eq());
    }

    #[test]
    fn an_operator_takes_invalid_utf8_for_any_rest() {
        let compare = |one, other| Collation::GeneralCi.compare_operands(one, other);
        assert_eq!(compare(b"ab", b"\xA2\xE3"), Ordering::Equal);
        assert_eq!(compare(b"a\xC3", b"Abc"), Ordering::Equal);
        assert_eq!(compare(b"a\xC3", b"A"), Ordering::Greater);
        assert_eq!(compare(b"a\xC3", b"bc"), Ordering::Less);
    }

    #[test]
    fn sort_keys_have_the_checksums_of_tidb() {
        for (collation, checksum) in [
            (Collation::GeneralCi, 0xB158_C266),
            (Collation::UnicodeCi, 0x5045_17E3),
            (Collation::Unicode9Ci, 0x1174_9DFC),
            (Collation::GbkBin, 0x7E10_885F),
            (Collation::GbkChineseCi, 0x6599_393F),
            (Collation::Gb18030Bin, 0x7292_645B),
            (Collation::Gb18030ChineseCi, 0xA12B_B22A),
        ] {
            let key = |it: &str| collation.sort_key(it.as_bytes()).into_owned();
            assert_eq!(checksum_of_characters(key), checksum, "{collation:?}");
        }
    }
}
