//! Huffman code of HPACK. It is canonical: codes ascend by length and then by symbol, so their
//! lengths define it.

use std::sync::LazyLock;

/// Bits of the code of each byte, from appendix B of RFC 7541. The last code of 30 bits is left
/// out: it stands for the end of a string, and is an error within one (§5.2).
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

/// Bits of the shortest code.
const LENGTH_MIN: u8 = 5;
/// Bits of the longest code.
const LENGTH_MAX: u8 = 30;

/// Codes of one length.
struct CodeGroup {
    bits: u32,
    first: usize,
    symbols: Vec<u8>,
}

static GROUPS: LazyLock<Vec<CodeGroup>> = LazyLock::new(|| {
    let mut next = 0;
    let groups = (LENGTH_MIN..=LENGTH_MAX).map(|bits| {
        let symbols = Vec::from_iter((0..=255).filter(|it| LENGTHS[usize::from(*it)] == bits));
        let first = next;
        // Longer codes continue after the last of this length, so that none begins with another.
        next = (first + symbols.len()) << 1;
        CodeGroup { bits: bits.into(), first, symbols }
    });
    groups.collect()
});

/// Replaces `text` by the decoded bytes; `None` if they are invalid.
pub(super) fn decode(mut encoded: &[u8], text: &mut Vec<u8>) -> Option<()> {
    text.clear();
    text.reserve(encoded.len() * 8 / usize::from(LENGTH_MIN));
    let groups = &*GROUPS;
    // The window has the next bits at its top.
    let mut window = 0_u64;
    let mut bits = 0;
    loop {
        while bits <= u64::BITS - u8::BITS
            && let Some(&byte) = encoded.split_off_first()
        {
            window |= u64::from(byte) << (u64::BITS - u8::BITS - bits);
            bits += u8::BITS;
        }
        // The last byte is padded with ones. Other or longer padding is an error (§5.2).
        if bits < u8::BITS && window.leading_ones() == bits {
            return Some(());
        }
        // Short codes come first, and are the frequent ones. Bits that no shorter group has matched
        // are never below the first code of this one.
        let (length, symbol) = groups.iter().find_map(|group| {
            let code = (window >> (u64::BITS - group.bits)) as usize;
            Some((group.bits, *group.symbols.get(code - group.first)?))
        })?;
        text.push(symbol);
        window <<= length;
        // Zeros follow the input in the window, and must not complete a truncated code.
        bits = bits.checked_sub(length)?;
    }
}
