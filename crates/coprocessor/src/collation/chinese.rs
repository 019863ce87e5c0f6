//! Keys of the collations of GBK and GB18030: a number of one, two or four bytes.

use super::key::CharacterKey;
use super::table::WeightTable;
use crate::charset::gb;

static GBK: WeightTable = WeightTable::new(include_bytes!("../../data/gbk_chinese_ci.bin"));
static GB18030: WeightTable = WeightTable::new(include_bytes!("../../data/gb18030_chinese_ci.bin"));

/// Weight of the characters that GBK lacks.
const UNKNOWN: u32 = b'?' as u32;
/// Weight before that of the first Han character in GB18030.
const HAN: u32 = 0xFFA0_0000;

pub(super) fn gbk_bin(character: char) -> CharacterKey {
    CharacterKey::of_code(gb::encode_gbk(character).unwrap_or(UNKNOWN))
}

pub(super) fn gbk_ci(character: char) -> CharacterKey {
    let otherwise = if character == '\0' { 0 } else { UNKNOWN };
    CharacterKey::of_code(GBK.get(character.into()).map_or(otherwise, u32::from))
}

pub(super) fn gb18030_bin(character: char) -> CharacterKey {
    let key = CharacterKey::of_code(gb::encode_gb18030(character));
    // TiDB's keys of these characters have an extra byte.
    if gb::has_moved(character) { key.followed_by(CharacterKey::of_code(0)) } else { key }
}

pub(super) fn gb18030_ci(character: char) -> CharacterKey {
    CharacterKey::of_code(gb18030_weight(character))
}

fn gb18030_weight(character: char) -> u32 {
    if character.is_ascii() {
        return character.to_ascii_uppercase().into();
    }
    let point = u32::from(character);
    if let Some(rank) = GB18030.get(point) {
        return HAN + u32::from(rank);
    }
    let start_and_weight = |run: &[u8; 8]| {
        let run = u64::from_be_bytes(*run);
        ((run >> 32) as u32, run as u32)
    };
    let runs = GB18030.tail.as_chunks().0;
    // The first run starts at zero.
    let after = runs.partition_point(|run| start_and_weight(run).0 <= point);
    let (start, weight) = start_and_weight(&runs[after - 1]);
    weight + (point - start)
}
