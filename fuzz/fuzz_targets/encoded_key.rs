//! Memcomparable keys: decoding never panics, encoding keeps the order of any two keys, and an
//! appended timestamp can be removed again.
#![no_main]

use bytes::Bytes;
use kiva_base::codec::{decode_varint, encode_varint, split_timestamp_desc};
use kiva_base::{EncodedKey, Key, Timestamp};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: (&[u8], &[u8], u64)| {
    let (left, right, number) = data;

    // Arbitrary bytes, as from a damaged disk. The encoding is unique, so decoded keys encode to
    // the same bytes.
    let stored = EncodedKey(Bytes::copy_from_slice(left));
    if let Ok(key) = stored.decode() {
        assert_eq!(key.encode(), stored, "a key has one encoding");
    }

    let a = Key(Bytes::copy_from_slice(left));
    let b = Key(Bytes::copy_from_slice(right));
    let encoded_a = a.encode();
    let encoded_b = b.encode();
    assert_eq!(a.cmp(&b), encoded_a.cmp(&encoded_b), "encoded keys sort like keys");
    assert_eq!(encoded_a.decode().as_ref(), Ok(&a), "a key survives a round trip");

    let versioned = encoded_a.append_ts(Timestamp(number));
    let (key, ts) = split_timestamp_desc(&versioned).expect("a timestamp was appended");
    assert_eq!((key, ts), (encoded_a.as_bytes(), Timestamp(number)), "the timestamp is removed");

    let mut varint = Vec::new();
    encode_varint(number, &mut varint);
    assert_eq!(decode_varint(&varint).map(|(value, rest)| (value, rest.len())), Ok((number, 0)));
    // Must not panic.
    let _ = decode_varint(left);
});
