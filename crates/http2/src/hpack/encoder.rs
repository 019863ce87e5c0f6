//! Encoder of header blocks.

use super::{
    CONTINUED, FIELD_OVERHEAD, FIRST_DYNAMIC, INDEXED, LITERAL, LITERAL_WITH_INDEXING, TABLE_SIZE,
    TABLE_SIZE_UPDATE,
};

/// Flag before the length of a string without Huffman code (§5.2).
const PLAIN: u8 = 0;
/// Value of the seven bits in the first byte of an integer which says that more bytes follow.
const PREFIX_MAX: usize = 0x7f;

/// Own dynamic table, the oldest entry first. It takes only fields that repeat and are no secrets,
/// and only while it has room, so nothing is ever evicted.
pub(crate) struct HpackEncoder {
    table: Vec<(Box<str>, Box<[u8]>)>,
    room: usize,
    /// True if the next block has to tell the peer that the table is gone.
    owes_update: bool,
}

impl HpackEncoder {
    pub(crate) fn new() -> Self {
        Self { table: Vec::new(), room: TABLE_SIZE, owes_update: false }
    }

    /// Gives up the table if the peer allows less than the default.
    pub(crate) fn limit_table(&mut self, size: usize) {
        if size < TABLE_SIZE {
            *self = Self { table: Vec::new(), room: 0, owes_update: true };
        }
    }

    pub(crate) fn begin(&mut self, block: &mut Vec<u8>) {
        if std::mem::take(&mut self.owes_update) {
            // The new capacity is zero. Without it the peer would end the connection (§4.2).
            block.push(TABLE_SIZE_UPDATE);
        }
    }

    pub(crate) fn encode(&mut self, name: &str, value: &[u8], block: &mut Vec<u8>) {
        let mut entries = self.table.iter().rev();
        if let Some(age) = entries.position(|it| *it.1 == *value && *it.0 == *name) {
            return integer(INDEXED, FIRST_DYNAMIC + age, block);
        }
        let size = name.len() + value.len() + FIELD_OVERHEAD;
        // The size of a block would betray whether a guess matches a secret in the table (§7.1), so
        // only these names enter it.
        let repeats =
            name.starts_with(':') || ["content-type", "te", "grpc-status"].contains(&name);
        if repeats && size <= self.room {
            self.room -= size;
            self.table.push((name.into(), value.into()));
            block.push(LITERAL_WITH_INDEXING);
        } else {
            block.push(LITERAL);
        }
        // The index in that byte is zero, so the name is spelled out too (§6.2).
        for text in [name.as_bytes(), value] {
            integer(PLAIN, text.len(), block);
            block.extend_from_slice(text);
        }
    }
}

/// Writes an integer that begins after the first bit of a byte (§5.1).
fn integer(first_bit: u8, value: usize, block: &mut Vec<u8>) {
    block.push(first_bit | value.min(PREFIX_MAX) as u8);
    // A value that just fills the prefix needs a further byte too, which is zero.
    let Some(mut rest) = value.checked_sub(PREFIX_MAX) else { return };
    while rest >= CONTINUED.into() {
        block.push(CONTINUED | rest as u8);
        rest >>= 7;
    }
    block.push(rest as u8);
}
