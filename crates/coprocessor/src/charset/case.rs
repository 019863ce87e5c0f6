//! Upper and lower case as in TiDB: the simple mappings of Unicode 15, from one character to one.
//!
//! The standard library has the full mappings of a later version. GBK and GB18030 leave some more
//! characters unchanged, as in MySQL.

use super::Charset;

impl Charset {
    pub(crate) fn to_upper(self, character: char) -> char {
        match u32::from(character) {
            point if self.has_no_case(point) => character,
            point if self == Self::Gb18030 && is_variant(point) => character,
            _ => upper(character),
        }
    }

    pub(crate) fn to_lower(self, character: char) -> char {
        // The only longer mapping, that of `İ`, begins with the simple one.
        let lower = |it: char| it.to_lowercase().next().unwrap_or(it);
        match u32::from(character) {
            point if self.has_no_case(point) => character,
            point if self == Self::Gb18030 && is_variant(point) => lower(upper(character)),
            _ => lower(character),
        }
    }

    fn has_no_case(self, point: u32) -> bool {
        is_after_unicode_15(point)
            || self == Self::Gbk && has_no_case_in_gbk(point)
            || self == Self::Gb18030 && has_no_case_in_gb18030(point)
    }
}

fn upper(character: char) -> char {
    let shifted = |by| char::from_u32(u32::from(character) + by).unwrap_or(character);
    match (u32::from(character), character.to_uppercase()) {
        (_, mut full) if full.len() == 1 => full.next().unwrap_or(character),
        // Greek with an iota subscript has a simple mapping besides its full one.
        (0x1F80..=0x1F87 | 0x1F90..=0x1F97 | 0x1FA0..=0x1FA7, _) => shifted(8),
        (0x1FB3 | 0x1FC3 | 0x1FF3, _) => shifted(9),
        _ => character,
    }
}

/// Returns true for letters that got their other case in Unicode 16 or 17.
#[rustfmt::skip]
fn is_after_unicode_15(point: u32) -> bool {
    matches!(point, 0x019B | 0x0264 | 0x1C89 | 0x1C8A | 0xA7CB..=0xA7CF | 0xA7D2..=0xA7D5
        | 0xA7DA..=0xA7DC | 0x1_0D50..=0x1_0D85 | 0x1_6EA0..=0x1_6ED3)
}

/// Returns true for the vowels of pinyin and two Roman numerals, whose other case GBK lacks.
#[rustfmt::skip]
fn has_no_case_in_gbk(point: u32) -> bool {
    matches!(point, 0xE0 | 0xE1 | 0xE8..=0xEA | 0xEC | 0xED | 0xF2 | 0xF3 | 0xF9 | 0xFA | 0xFC
        | 0x101 | 0x113 | 0x11B | 0x12B | 0x144 | 0x148 | 0x14D | 0x16B | 0x1CE | 0x1D0 | 0x1D2
        | 0x1D4 | 0x1D6 | 0x1D8 | 0x1DA | 0x1DC | 0x216A | 0x216B)
}

#[rustfmt::skip]
fn has_no_case_in_gb18030(point: u32) -> bool {
    matches!(point, 0x25C | 0x261 | 0x265 | 0x266 | 0x26A | 0x26C | 0x282 | 0x287 | 0x29D | 0x29E
        | 0x37F | 0x3F3 | 0x526..=0x52F | 0x10C7..=0x1D8E | 0x2CF2 | 0x2CF3 | 0x2D27..=0x2D2D
        | 0xA660 | 0xA661 | 0xA698..=0xA69B | 0xA78D..=0xA7BF | 0xA7C2..=0xA7CA | 0xA7F5..=0xABBF
        | 0x1_04B0..=0x1_04FB | 0x1_0C80..)
}

/// Returns true for forms such as `µ`, `ς` and `ǅ`, which GB18030 takes for upper case.
#[rustfmt::skip]
fn is_variant(point: u32) -> bool {
    matches!(point, 0xB5 | 0x1C5 | 0x1C8 | 0x1CB | 0x1F2 | 0x3C2 | 0x3D0 | 0x3D1 | 0x3D5 | 0x3D6
        | 0x3F0 | 0x3F1 | 0x3F5 | 0x1E9B | 0x1FBE)
}
