//! Counts the fields of a request while it arrives, to predict its size in memory.
//!
//! A decoded request takes more memory than its encoding. An empty pair of a batch is encoded in
//! two bytes and takes a hundred in memory, and so does an empty operation of a transaction within
//! a transaction. Only repeated fields multiply, so a [`FieldCounter`] counts their elements at any
//! depth, and all fields of the outermost message. It copies nothing, and skips the content of keys
//! and values.

use crate::codec::Malformed;

/// Memory of a decoded field in bytes, roughly: a pair, a range or an operation without its keys.
pub const FIELD_MEMORY: usize = 128;

/// Bytes of a packed list that count as one field. Each may be a number of eight bytes in memory.
const PACKED_BYTES_PER_FIELD: usize = FIELD_MEMORY / 8;

/// Deepest nesting of messages, as in the decoder.
const DEPTH_MAX: usize = 100;

/// Fields of each message that are repeated or have fields themselves, by number.
static SHAPES: &[&[(u64, FieldShape)]] = include!(concat!(env!("OUT_DIR"), "/shapes.rs"));

/// Type of a message, as far as it matters for counting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageShape(pub(crate) usize);

#[derive(Clone, Copy)]
enum FieldShape {
    Message(MessageShape),
    Messages(MessageShape),
    /// Repeated strings or bytes.
    Strings,
    /// Repeated numbers, which may be packed.
    Numbers,
}

impl MessageShape {
    /// Returns the shape of the message in a field.
    pub fn nested(self, number: u64) -> Option<Self> {
        match self.field(number)? {
            FieldShape::Message(shape) | FieldShape::Messages(shape) => Some(shape),
            FieldShape::Strings | FieldShape::Numbers => None,
        }
    }

    /// Counts the fields of a complete message.
    pub fn count(self, message: &[u8]) -> Result<usize, Malformed> {
        FieldCounter::new(self, message.len()).feed(message)
    }

    fn field(self, number: u64) -> Option<FieldShape> {
        SHAPES[self.0].iter().find(|(known, _)| *known == number).map(|(_, field)| *field)
    }
}

/// Counter of the fields of one message, which is fed in chunks of any size.
#[derive(Debug)]
pub struct FieldCounter {
    /// Innermost open message with the position of its end, and the messages around it.
    current: (MessageShape, usize),
    outer: Vec<(MessageShape, usize)>,
    position: usize,
    /// Bytes that are left of the content of a field.
    skipped: usize,
    /// Key of the field whose number or length is being read.
    key: Option<u64>,
    /// Incomplete varint, and the number of its bits.
    varint: u64,
    bits: u32,
    fields: usize,
}

impl FieldCounter {
    /// Creates a counter for a message of `size` bytes.
    pub fn new(shape: MessageShape, size: usize) -> Self {
        Self {
            current: (shape, size),
            outer: Vec::new(),
            position: 0,
            skipped: 0,
            key: None,
            varint: 0,
            bits: 0,
            fields: 0,
        }
    }

    /// Reads the next bytes of the message, and returns the number of fields so far.
    pub fn feed(&mut self, mut chunk: &[u8]) -> Result<usize, Malformed> {
        loop {
            let skipped = self.skipped.min(chunk.len());
            self.skipped -= skipped;
            self.position += skipped;
            let Some((&byte, rest)) = chunk[skipped..].split_first() else {
                return Ok(self.fields);
            };
            chunk = rest;
            while self.position == self.current.1 {
                let is_within_field = self.key.is_some() || self.bits > 0;
                self.current = self.outer.pop().filter(|_| !is_within_field).ok_or(Malformed)?;
            }
            self.position += 1;
            self.varint |= u64::from(byte & 0x7f).checked_shl(self.bits).ok_or(Malformed)?;
            self.bits += 7;
            if byte < 0x80 {
                let varint = std::mem::take(&mut self.varint);
                self.bits = 0;
                self.on_varint(varint)?;
            }
        }
    }

    fn on_varint(&mut self, varint: u64) -> Result<(), Malformed> {
        let (key, size) = match self.key.take() {
            Some(key) if key & 7 == 0 => (key, 0),
            Some(key) => (key, usize::try_from(varint).map_err(|_| Malformed)?),
            None => match varint & 7 {
                0 | 2 => {
                    self.key = Some(varint);
                    return Ok(());
                }
                1 => (varint, 8),
                5 => (varint, 4),
                _ => return Err(Malformed),
            },
        };
        let (shape, end) = self.current;
        if size > end - self.position {
            return Err(Malformed);
        }
        let field = shape.field(key >> 3);
        self.fields += match field {
            Some(FieldShape::Numbers) => 1 + size / PACKED_BYTES_PER_FIELD,
            Some(FieldShape::Messages(_) | FieldShape::Strings) => 1,
            Some(FieldShape::Message(_)) | None => usize::from(self.outer.is_empty()),
        };
        match field {
            Some(FieldShape::Message(inner) | FieldShape::Messages(inner))
                if !SHAPES[inner.0].is_empty() && size > 0 =>
            {
                if self.outer.len() == DEPTH_MAX {
                    return Err(Malformed);
                }
                self.outer.push(self.current);
                self.current = (inner, self.position + size);
            }
            _ => self.skipped = size,
        }
        Ok(())
    }
}
