//! Header compression (RFC 7541). The decoder's table has parsed fields, so a repeated one is
//! neither copied nor checked again.

mod decoder;
mod encoder;
mod field;
mod huffman;

pub(crate) use decoder::HpackDecoder;
pub(crate) use encoder::HpackEncoder;
pub(crate) use field::HeaderField;

/// Size of a dynamic table in bytes: the default, which no setting of ours changes.
const TABLE_SIZE: usize = 4096;
/// Bytes that a field counts besides its name and value (§4.1).
const FIELD_OVERHEAD: usize = 32;
/// Index of the newest entry of a dynamic table, after the 61 static ones (§2.3.3).
const FIRST_DYNAMIC: usize = 62;

// The first set bit of a representation tells its kind. The bits after it begin an integer.

/// Field of a table, with its index (§6.1).
const INDEXED: u8 = 0b1000_0000;
/// Field that enters the dynamic table, with the index of its name (§6.2.1).
const LITERAL_WITH_INDEXING: u8 = 0b0100_0000;
/// New capacity of the dynamic table (§6.3).
const TABLE_SIZE_UPDATE: u8 = 0b0010_0000;
/// Field that proxies must not index either (§6.2.3).
const LITERAL_NEVER_INDEXED: u8 = 0b0001_0000;
/// Field that enters no table (§6.2.2). Its integer has as many bits as that of the one above.
const LITERAL: u8 = 0;

/// Index of a name that no table has, and that follows as a string (§6.2).
const NEW_NAME: usize = 0;
/// Flag before the length of a string in Huffman code (§5.2).
const HUFFMAN: u8 = 0b1000_0000;
/// Flag of a byte of an integer that is not its last one. The other seven bits are a digit (§5.1).
const CONTINUED: u8 = 0b1000_0000;
