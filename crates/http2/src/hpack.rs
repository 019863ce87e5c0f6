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
/// Bytes that a field counts besides its name and value.
const FIELD_OVERHEAD: usize = 32;
/// Index of the newest entry of a dynamic table.
const FIRST_DYNAMIC: usize = 62;
