//! Encoder of header blocks.

use super::{FIELD_OVERHEAD, FIRST_DYNAMIC, TABLE_SIZE};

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
            block.push(0x20);
        }
    }

    pub(crate) fn encode(&mut self, name: &str, value: &[u8], block: &mut Vec<u8>) {
        let mut entries = self.table.iter().rev();
        if let Some(age) = entries.position(|it| *it.1 == *value && *it.0 == *name) {
            return integer(0x80, FIRST_DYNAMIC + age, block);
        }
        let size = name.len() + value.len() + FIELD_OVERHEAD;
        let repeats =
            name.starts_with(':') || ["content-type", "te", "grpc-status"].contains(&name);
        if repeats && size <= self.room {
            self.room -= size;
            self.table.push((name.into(), value.into()));
            block.push(0x40);
        } else {
            block.push(0);
        }
        for text in [name.as_bytes(), value] {
            integer(0, text.len(), block);
            block.extend_from_slice(text);
        }
    }
}

/// Writes an integer that begins after the first bit of a byte.
fn integer(first_bit: u8, value: usize, block: &mut Vec<u8>) {
    block.push(first_bit | value.min(0x7f) as u8);
    let Some(mut rest) = value.checked_sub(0x7f) else { return };
    while rest >= 0x80 {
        block.push(0x80 | rest as u8);
        rest >>= 7;
    }
    block.push(rest as u8);
}
