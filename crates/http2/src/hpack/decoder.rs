//! Decoder of header blocks.

use std::collections::VecDeque;

use super::field::{HeaderField, HpackEntry, STATIC_TABLE};
use super::{FIRST_DYNAMIC, TABLE_SIZE, huffman};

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
        while let Some(0x20..0x40) = block.first() {
            self.capacity = integer(&mut block, 5).filter(|it| *it <= TABLE_SIZE)?;
            self.evict();
        }
        let mut text = Vec::new();
        while let Some(&first) = block.first() {
            let index = match first {
                0x80.. => {
                    let entry = self.get(integer(&mut block, 7)?)?;
                    visit(&entry.field, entry.size);
                    continue;
                }
                0x40.. => integer(&mut block, 6)?,
                0x20.. => return None,
                _ => integer(&mut block, 4)?,
            };
            let named = match index {
                0 => &HpackEntry::named(string(&mut block, &mut text)?),
                _ => self.get(index)?,
            };
            let entry = named.with(string(&mut block, &mut text)?);
            visit(&entry.field, entry.size);
            if first >= 0x40 {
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

/// Reads an integer that begins in the last `bits` bits of a byte.
fn integer(block: &mut &[u8], bits: u8) -> Option<usize> {
    let mask = (1 << bits) - 1;
    let mut value = usize::from(*block.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn string<'a, 'b: 'a>(block: &mut &'b [u8], decoded: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    let is_plain = *block.first()? < 0x80;
    let size = integer(block, 7)?;
    let bytes = block.split_off(..size)?;
    if is_plain { Some(bytes) } else { huffman::decode(bytes, decoded).map(|()| &decoded[..]) }
}
