//! Primary weights of the Unicode Collation Algorithm (UTS #10), in two versions.
//!
//! As in TiDB there is no normalization and no contraction: each character stands alone, and has
//! between zero and eight weights.

use super::key::CharacterKey;
use super::table::WeightTable;

static VERSION_4: WeightTable = WeightTable::new(include_bytes!("../../data/uca_4.bin"));
static VERSION_9: WeightTable = WeightTable::new(include_bytes!("../../data/uca_9.bin"));

/// First entry that refers to the tail of its table.
const EXPANSION: u16 = 0x8000;

// Bases of implicit weights, UTS #10 §10.1.3.
const TANGUT: u32 = 0xFB00;
const CORE_HAN: u32 = 0xFB40;
const OTHER_HAN: u32 = 0xFB80;
const UNASSIGNED: u32 = 0xFBC0;

/// Returns the key of a character in UCA 4.0.0, where all supplementary characters are equal.
pub(super) fn key_4(character: char) -> CharacterKey {
    let point = u32::from(character);
    listed(&VERSION_4, point).unwrap_or_else(|| match point {
        0x1_0000.. => CharacterKey::of_weight(0xFFFD),
        0x4E00..=0x9FA5 | 0xFA0E | 0xFA0F => implicit(CORE_HAN, point),
        0x3400..=0x4DB5 => implicit(OTHER_HAN, point),
        _ => implicit(UNASSIGNED, point),
    })
}

/// Returns the key of a character in UCA 9.0.0.
pub(super) fn key_9(character: char) -> CharacterKey {
    let point = u32::from(character);
    listed(&VERSION_9, point).unwrap_or_else(|| match point {
        0xAC00..=0xD7AF => hangul(point - 0xAC00),
        0x4E00..=0x9FD5 | 0xFA0E..=0xFA29 => implicit(CORE_HAN, point),
        0x3400..=0x4DB5
        | 0x2_0000..=0x2_A6D6
        | 0x2_A700..=0x2_B734
        | 0x2_B740..=0x2_B81D
        | 0x2_B820..=0x2_CEA0 => implicit(OTHER_HAN, point),
        0x1_7000..=0x1_8AFF => implicit(TANGUT, point - 0x1_7000),
        _ => implicit(UNASSIGNED, point),
    })
}

fn listed(table: &WeightTable, point: u32) -> Option<CharacterKey> {
    let entry = table.get(point)?;
    let Some(position) = entry.checked_sub(EXPANSION) else {
        return Some(CharacterKey::of_weight(entry));
    };
    let words = &table.tail.as_chunks().0[position.into()..];
    let mut words = words.iter().copied().map(u16::from_be_bytes);
    let count = words.next()?;
    Some(concatenate(words.take(count.into())))
}

fn concatenate(weights: impl Iterator<Item = u16>) -> CharacterKey {
    weights.map(CharacterKey::of_weight).fold(CharacterKey::default(), CharacterKey::followed_by)
}

fn implicit(base: u32, point: u32) -> CharacterKey {
    let weights = (base + (point >> 15)) << 16 | 0x8000 | point & 0x7FFF;
    CharacterKey::new(weights, 4)
}

/// Returns the weights of the two or three jamo of a syllable (Unicode §3.12).
fn hangul(syllable: u32) -> CharacterKey {
    let leading = syllable / 588;
    let vowel = syllable % 588 / 28;
    let trailing = syllable % 28;
    let jamo = [0x1100 + leading, 0x1161 + vowel, 0x11A7 + trailing];
    let jamo = &jamo[..if trailing == 0 { 2 } else { 3 }];
    concatenate(jamo.iter().filter_map(|it| VERSION_9.get(*it)))
}
