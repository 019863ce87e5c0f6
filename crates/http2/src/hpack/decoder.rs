//! Decoder of header blocks.

use std::collections::VecDeque;

use super::field::{HeaderField, HpackEntry, STATIC_TABLE};
use super::{
    CONTINUED, FIRST_DYNAMIC, HUFFMAN, INDEXED, LITERAL_NEVER_INDEXED, LITERAL_WITH_INDEXING,
    NEW_NAME, TABLE_SIZE, TABLE_SIZE_UPDATE, huffman,
};

/// Dynamic table of the peer, the newest entry first.
pub(crate) struct HpackDecoder {
    table: VecDeque<HpackEntry>,
    size: usize,
    capacity: usize,
}

impl HpackDecoder {
    pub(crate) fn new() -> Self {
        Self { table: VecDeque::new(), size: 0, capacity: TABLE_SIZE }
    }

    /// Visits the fields of a block with their sizes. After `None` the table is unusable.
    pub(crate) fn decode(
        &mut self,
        mut block: &[u8],
        mut visit: impl FnMut(&HeaderField, usize),
    ) -> Option<()> {
        // A block may begin with several updates (§4.2). One above our setting would let the peer
        // decide how much memory the table takes (§6.3).
        while let Some(TABLE_SIZE_UPDATE..LITERAL_WITH_INDEXING) = block.first() {
            self.capacity =
                integer(&mut block, TABLE_SIZE_UPDATE).filter(|it| *it <= TABLE_SIZE)?;
            self.evict();
        }
        let mut text = Vec::new();
        while let Some(&first) = block.first() {
            let index = match first {
                INDEXED.. => {
                    let entry = self.get(integer(&mut block, INDEXED)?)?;
                    visit(&entry.field, entry.size);
                    continue;
                }
                LITERAL_WITH_INDEXING.. => integer(&mut block, LITERAL_WITH_INDEXING)?,
                // It must not follow a field (§4.2).
                TABLE_SIZE_UPDATE.. => return None,
                // The two other literals differ only in what a proxy may do with them.
                _ => integer(&mut block, LITERAL_NEVER_INDEXED)?,
            };
            let named = match index {
                NEW_NAME => &HpackEntry::named(string(&mut block, &mut text)?),
                _ => self.get(index)?,
            };
            let entry = named.with(string(&mut block, &mut text)?);
            visit(&entry.field, entry.size);
            if first >= LITERAL_WITH_INDEXING {
                // Invalid fields enter the table too, or later indexes would differ from the
                // peer's. One that exceeds the capacity evicts all, and then itself (§4.4).
                self.size += entry.size;
                self.table.push_front(entry);
                self.evict();
            }
        }
        Some(())
    }

    fn get(&self, index: usize) -> Option<&HpackEntry> {
        match index.checked_sub(FIRST_DYNAMIC) {
            Some(age) => self.table.get(age),
            // Indexes begin at one, and zero is an error (§6.1).
            None => STATIC_TABLE.get(index.checked_sub(1)?),
        }
    }

    fn evict(&mut self) {
        while self.size > self.capacity
            && let Some(oldest) = self.table.pop_back()
        {
            self.size -= oldest.size;
        }
    }
}

/// Reads an integer that begins in the bits after the bit `flag` (§5.1).
fn integer(block: &mut &[u8], flag: u8) -> Option<usize> {
    let mask = usize::from(flag - 1);
    let mut value = usize::from(*block.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    // Further digits follow, the lowest first. Four exceed every valid index and length, and
    // without a limit the value could overflow.
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & !CONTINUED) << shift;
        if byte < CONTINUED {
            return Some(value);
        }
    }
    None
}

/// Reads a string (§5.2). A plain one is not copied.
fn string<'a, 'b: 'a>(block: &mut &'b [u8], decoded: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    let is_plain = *block.first()? < HUFFMAN;
    let size = integer(block, HUFFMAN)?;
    let bytes = block.split_off(..size)?;
    if is_plain { Some(bytes) } else { huffman::decode(bytes, decoded).map(|()| &decoded[..]) }
}
