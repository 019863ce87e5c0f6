//! Order-preserving encodings.
//!
//! **Memcomparable bytes.** The input is split into groups of eight bytes, and the last group is
//! padded with zeros. Each group is followed by a marker, `0xFF - padding`. A full last group is
//! followed by an empty one. Encoded strings sort like their inputs and none is a prefix of
//! another, so a suffix (a timestamp) can follow without disturbing the order.
//!
//! | input | encoded |
//! |---|---|
//! | `""` | `00 00 00 00 00 00 00 00 F7` |
//! | `"a"` | `61 00 00 00 00 00 00 00 F8` |
//! | `"abcdefgh"` | `61 62 63 64 65 66 67 68 FF 00 00 00 00 00 00 00 00 F7` |
//!
//! **Timestamps** after a key are inverted, so that the newest version comes first.

use bytes::BufMut;

use crate::timestamp::Timestamp;

const GROUP: usize = 8;
const MARKER: u8 = 0xFF;

/// Size of an encoded timestamp in bytes.
pub const TIMESTAMP_SIZE: usize = 8;

/// Error of a decoder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends inside a field.
    #[error("the input ends inside {0}")]
    Truncated(&'static str),
    /// The input is long enough, but has no valid meaning.
    #[error("{0} is malformed")]
    Malformed(&'static str),
}

/// Length of the memcomparable form of `len` bytes.
pub const fn encoded_len(len: usize) -> usize {
    (len / GROUP + 1) * (GROUP + 1)
}

/// Appends the memcomparable form of `input`.
pub fn encode_bytes(input: &[u8], out: &mut Vec<u8>) {
    out.reserve(encoded_len(input.len()));
    let mut groups = input.chunks_exact(GROUP);
    for group in &mut groups {
        out.extend_from_slice(group);
        out.push(MARKER);
    }
    let rest = groups.remainder();
    let padding = GROUP - rest.len();
    out.extend_from_slice(rest);
    out.extend_from_slice(&[0; GROUP][..padding]);
    out.push(MARKER - padding as u8);
}

/// Decodes a memcomparable string at the front of `input`, and returns it with the rest of the
/// input.
///
/// Accepts exactly the output of [`encode_bytes`]: a marker below `0xF7` or nonzero padding is an
/// error, so that no two encodings mean the same key.
pub fn decode_bytes(input: &[u8]) -> Result<(Vec<u8>, &[u8]), DecodeError> {
    let mut decoded = Vec::with_capacity(input.len() / (GROUP + 1) * GROUP);
    let rest = decode_bytes_to(input, &mut decoded)?;
    Ok((decoded, rest))
}

/// Decodes `input`, which must be one memcomparable string without a suffix, and appends the result
/// to `out`. After an error `out` may have a part of it.
pub fn decode_whole(input: &[u8], out: &mut impl BufMut) -> Result<(), DecodeError> {
    match decode_bytes_to(input, out)? {
        [] => Ok(()),
        _ => Err(DecodeError::Malformed("the end of an encoded key")),
    }
}

/// True if [`decode_whole`] would accept `input`.
pub fn is_encoded(input: &[u8]) -> bool {
    let (groups, []) = input.as_chunks::<{ GROUP + 1 }>() else { return false };
    let Some((last, full)) = groups.split_last() else { return false };
    let padding = usize::from(MARKER - last[GROUP]);
    // Invalid input usually fails here, at its last group.
    (1..=GROUP).contains(&padding)
        && last[GROUP - padding..GROUP].iter().all(|&byte| byte == 0)
        && full.iter().all(|group| group[GROUP] == MARKER)
}

/// Length of the memcomparable string at the front of `input`, by its markers alone.
pub fn encoded_prefix_len(input: &[u8]) -> Option<usize> {
    let (groups, _) = input.as_chunks::<{ GROUP + 1 }>();
    groups.iter().position(|group| group[GROUP] != MARKER).map(|last| (last + 1) * (GROUP + 1))
}

/// Splits a versioned key like [`split_timestamp_desc`]; `None` if the part before the timestamp is
/// not a memcomparable key.
pub fn split_version(key: &[u8]) -> Option<(&[u8], Timestamp)> {
    split_timestamp_desc(key).ok().filter(|(name, _)| is_encoded(name))
}

fn decode_bytes_to<'i>(
    mut input: &'i [u8],
    out: &mut impl BufMut,
) -> Result<&'i [u8], DecodeError> {
    loop {
        let (group, rest) =
            input.split_at_checked(GROUP + 1).ok_or(DecodeError::Truncated("an encoded key"))?;
        input = rest;
        let padding = usize::from(MARKER - group[GROUP]);
        if padding > GROUP {
            return Err(DecodeError::Malformed("the marker of an encoded key"));
        }
        let (data, zeros) = group[..GROUP].split_at(GROUP - padding);
        out.put_slice(data);
        if padding > 0 {
            if zeros.iter().any(|&byte| byte != 0) {
                return Err(DecodeError::Malformed("the padding of an encoded key"));
            }
            return Ok(input);
        }
    }
}

/// Returns the smallest key whose memcomparable form does not sort before `stored`, which may be
/// any bytes.
///
/// A region boundary left by raw data is not a memcomparable key. Readers of such keys use this key
/// instead: the same encoded keys sort before both.
pub fn first_key_from(stored: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(stored.len() / (GROUP + 1) * GROUP + GROUP);
    let mut rest = stored;
    loop {
        let group = rest.len().min(GROUP + 1);
        let mut padded = [0; GROUP + 1];
        padded[..group].copy_from_slice(&rest[..group]);
        rest = &rest[group..];
        let data = &padded[..GROUP];
        let marker = padded[GROUP];
        if marker == MARKER {
            key.extend_from_slice(data);
            continue;
        }
        // Allows the markers from here up to that of a full group.
        let zeros = data.iter().rev().take_while(|&&byte| byte == 0).count();
        let mut least = marker.max(MARKER - zeros as u8);
        if least == marker && !rest.is_empty() {
            // An encoded key that ends here sorts before longer input.
            least += 1;
        }
        key.extend_from_slice(&data[..GROUP - usize::from(MARKER - least)]);
        return key;
    }
}

/// Removes the suffix after the first memcomparable string of `stored`, if it begins with one.
///
/// All versions of a key sort after its encoded form, so a region that begins there has all of them
/// or none.
pub fn without_suffix(stored: &[u8]) -> &[u8] {
    match decode_bytes(stored) {
        Ok((_, suffix)) => &stored[..stored.len() - suffix.len()],
        Err(_) => stored,
    }
}

/// Appends `ts` so that larger timestamps sort first.
pub fn encode_timestamp_desc(ts: Timestamp, out: &mut Vec<u8>) {
    out.extend_from_slice(&(!ts.0).to_be_bytes());
}

/// Splits a versioned key into the encoded user key and its timestamp.
pub fn split_timestamp_desc(key: &[u8]) -> Result<(&[u8], Timestamp), DecodeError> {
    let (key, ts) =
        key.split_last_chunk::<TIMESTAMP_SIZE>().ok_or(DecodeError::Truncated("a timestamp"))?;
    Ok((key, Timestamp(!u64::from_be_bytes(*ts))))
}

/// Appends `value` in seven-bit groups, least significant first, as protobuf does.
#[inline]
pub fn encode_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Number of bytes that [`encode_varint`] appends for `value`: one to ten.
pub const fn varint_len(value: u64) -> usize {
    (70 - (value | 1).leading_zeros() as usize) / 7
}

/// Decodes a varint at the front of `input`, and returns it with the rest of the input.
#[inline]
pub fn decode_varint(input: &[u8]) -> Result<(u64, &[u8]), DecodeError> {
    // Most numbers are small: lengths, and differences between successive values.
    match input {
        [byte @ ..0x80, rest @ ..] => Ok(((*byte).into(), rest)),
        [low, high @ ..0x80, rest @ ..] => {
            Ok((u64::from(low & 0x7F) | u64::from(*high) << 7, rest))
        }
        _ => decode_long_varint(input),
    }
}

fn decode_long_varint(input: &[u8]) -> Result<(u64, &[u8]), DecodeError> {
    let mut value = 0_u64;
    for (position, &byte) in input.iter().enumerate() {
        let bits = u64::from(byte & 0x7F);
        let shift = 7 * position as u32;
        if shift > 63 || (shift == 63 && bits > 1) {
            return Err(DecodeError::Malformed("a varint"));
        }
        value |= bits << shift;
        if byte < 0x80 {
            return Ok((value, &input[position + 1..]));
        }
    }
    Err(DecodeError::Truncated("a varint"))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn encoded(input: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        encode_bytes(input, &mut out);
        out
    }

    #[test]
    fn known_strings_encode_as_documented() {
        let cases: [(&[u8], &[u8]); 4] = [
            (b"", b"\0\0\0\0\0\0\0\0\xF7"),
            (b"a", b"a\0\0\0\0\0\0\0\xF8"),
            (b"abcdefgh", b"abcdefgh\xFF\0\0\0\0\0\0\0\0\xF7"),
            (b"abcdefghi", b"abcdefgh\xFFi\0\0\0\0\0\0\0\xF8"),
        ];
        for (input, expected) in cases {
            assert_eq!(encoded(input), expected);
            assert_eq!(encoded(input).len(), encoded_len(input.len()));
        }
    }

    #[test]
    fn damaged_encodings_are_refused() {
        assert!(decode_bytes(b"").is_err());
        assert!(decode_bytes(b"abcdefgh\xFF").is_err());
        assert!(decode_bytes(b"a\0\0\0\0\0\0\x01\xF8").is_err());
        assert!(decode_bytes(b"a\0\0\0\0\0\0\0\xF6").is_err());
        assert!(decode_varint(&[0x80; 11]).is_err());
        assert!(decode_varint(&[0x80]).is_err());
        assert!(split_timestamp_desc(b"1234567").is_err());
    }

    proptest! {
        #[test]
        fn order_survives_encoding(a: Vec<u8>, b: Vec<u8>) {
            prop_assert_eq!(a.cmp(&b), encoded(&a).cmp(&encoded(&b)));
        }

        /// Few different bytes, so that groups, markers and padding are often almost valid.
        #[test]
        fn any_boundary_splits_encoded_keys_like_its_first_key(
            stored in vec(select(&b"\0\0\0a\xF7\xF8\xFE\xFF"[..]), 0..30),
            other in vec(select(&b"\0\0a\xFF"[..]), 0..20),
        ) {
            let first = first_key_from(&stored);
            prop_assert!(encoded(&first) >= stored);
            prop_assert_eq!(encoded(&other) >= stored, other >= first);
            let whole = encoded(&other);
            prop_assert_eq!(first_key_from(&whole), other);
            let longer = [&whole[..], &stored].concat();
            prop_assert_eq!(without_suffix(&longer), &whole[..]);
        }

        #[test]
        fn encoded_keys_decode_to_the_original(key: Vec<u8>, suffix: Vec<u8>, number: u64) {
            let mut bytes = encoded(&key);
            bytes.extend_from_slice(&suffix);
            prop_assert_eq!(decode_bytes(&bytes), Ok((key, &suffix[..])));
            let mut bytes = Vec::new();
            encode_varint(number, &mut bytes);
            prop_assert_eq!(decode_varint(&bytes), Ok((number, &[][..])));
        }

        #[test]
        fn encoded_keys_are_distinguished_from_other_bytes(key: Vec<u8>, place: usize, byte: u8) {
            let mut bytes = encoded(&key);
            prop_assert!(is_encoded(&bytes));
            prop_assert!(!is_encoded(&bytes[..bytes.len() - 1]));
            let place = place % bytes.len();
            bytes[place] = byte;
            prop_assert_eq!(is_encoded(&bytes), decode_whole(&bytes, &mut Vec::new()).is_ok());
        }

        #[test]
        fn garbage_never_panics(bytes: Vec<u8>) {
            prop_assert_eq!(is_encoded(&bytes), decode_whole(&bytes, &mut Vec::new()).is_ok());
            let _ = decode_bytes(&bytes);
            let _ = decode_varint(&bytes);
            let _ = split_timestamp_desc(&bytes);
        }
    }
}
