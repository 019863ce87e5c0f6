//! Tests of the write record format: encoding, and rejection of invalid bytes.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::*;

fn put(short_value: Option<Bytes>) -> Write {
    Write::new(WriteKind::Put, Timestamp(0x0102_0304), short_value)
}

/// The encoding is a storage format: a newer build must read the records of an older one.
#[test]
fn the_bytes_are_as_documented() {
    assert_eq!(put(None).encode(), *b"\x01P\x08\0\0\0\0\x01\x02\x03\x04");
    let old = Write { value_family: ValueFamily::Default, ..put(None) };
    assert_eq!(old.encode(), *b"\x01P\x00\0\0\0\0\x01\x02\x03\x04");
    let short = Write { has_overlapped_rollback: true, ..put(Some(Bytes::from("value"))) };
    assert_eq!(short.encode(), *b"\x01P\x03\0\0\0\0\x01\x02\x03\x04\x05value");
    let rollback = |is_protected| Write::rollback(Timestamp(9), is_protected).encode();
    assert_eq!(rollback(false), *b"\x01R\x00\0\0\0\0\0\0\0\x09");
    assert_eq!(rollback(true), *b"\x01R\x04\0\0\0\0\0\0\0\x09");
    for (kind, byte) in [(WriteKind::Delete, b'D'), (WriteKind::Lock, b'L')] {
        assert_eq!(Write { kind, ..put(None) }.encode()[1], byte);
    }
}

#[test]
fn the_ninth_bit_of_a_length_is_a_flag() {
    for (len, flags, low_byte) in [(255, 0x01, 0xFF), (256, 0x11, 0x00), (511, 0x11, 0xFF)] {
        let record = put(Some(vec![7; len].into())).encode();
        assert_eq!((record[2], record[11], record.len()), (flags, low_byte, 12 + len));
        assert_eq!(Write::short_value_offset(&record), Some(12));
    }
}

/// Covers 4A-empty-value for write records.
#[test]
fn an_empty_value_is_not_a_missing_one() {
    let empty = put(Some(Bytes::new()));
    assert_eq!(Write::decode(&empty.encode().into()), Ok(empty.clone()));
    assert!(!empty.has_long_value());
    assert!(put(None).has_long_value());
}

/// Covers 4A-corrupt for write records.
#[test]
fn truncated_and_extended_records_are_refused() {
    let record = put(Some(Bytes::from("value"))).encode();
    for len in 0..record.len() {
        let truncated = Bytes::copy_from_slice(&record[..len]);
        assert!(Write::decode(&truncated).is_err(), "truncated to {len} bytes");
    }
    let longer = [&record[..], b"\0"].concat();
    assert!(Write::decode(&longer.into()).is_err());
}

#[test]
fn invalid_records_are_refused() {
    let decode = |head: &'static [u8]| {
        let record = [head, b"\0\0\0\0\0\0\0\x01", if head[2] & 1 == 1 { b"\0" } else { b"" }];
        Write::decode(&record.concat().into())
    };
    assert!(decode(b"\x01P\x00").is_ok());
    assert!(decode(b"\x02P\x00").is_err(), "another version");
    assert!(decode(b"\x01S\x00").is_err(), "another kind");
    assert!(decode(b"\x01P\x20").is_err(), "another flag");
    assert!(decode(b"\x01P\x10").is_err(), "the length of no value");
    assert!(decode(b"\x01P\x09").is_err(), "a short value in the value family");
    assert!(decode(b"\x01D\x08").is_err(), "a delete with a long value");
    assert!(decode(b"\x01P\x04").is_err(), "a protected put");
    assert!(decode(b"\x01D\x01").is_err(), "a delete with a value");
    assert!(decode(b"\x01R\x02").is_err(), "a rollback with an overlapped one");
}

fn writes() -> impl Strategy<Value = Write> {
    let kinds = prop_oneof![
        Just(WriteKind::Put),
        Just(WriteKind::Delete),
        Just(WriteKind::Lock),
        Just(WriteKind::Rollback),
    ];
    let flags = any::<(bool, bool)>();
    (kinds, any::<u64>(), option::of(vec(any::<u8>(), 0..=511)), flags).prop_map(
        |(kind, start_ts, value, (flag, is_in_value_family))| Write {
            kind,
            start_ts: Timestamp(start_ts),
            value_family: ValueFamily::from_flag(
                kind == WriteKind::Put && value.is_none(),
                is_in_value_family,
            ),
            short_value: value.filter(|_| kind == WriteKind::Put).map(Bytes::from),
            has_overlapped_rollback: flag && kind != WriteKind::Rollback,
            is_protected: flag && kind == WriteKind::Rollback,
            last_change: (is_in_value_family && kind == WriteKind::Lock)
                .then_some(Timestamp(start_ts / 2)),
        },
    )
}

proptest! {
    #[test]
    fn an_encoded_record_is_decoded(write in writes()) {
        prop_assert_eq!(Write::decode(&write.encode().into()), Ok(write));
    }

    /// Bytes that can be decoded are the canonical encoding of the result, and no bytes cause a
    /// panic.
    #[test]
    fn mutated_bytes_never_panic_and_one_record_has_one_encoding(
        write in writes(),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        truncated in option::of(any::<prop::sample::Index>()),
    ) {
        let mut record = write.encode();
        for (position, byte) in changes {
            let position = position.index(record.len());
            record[position] = byte;
        }
        if let Some(truncated) = truncated {
            record.truncate(truncated.index(record.len()));
        }
        if let Ok(decoded) = Write::decode(&record.clone().into()) {
            prop_assert_eq!(decoded.encode(), record);
        }
    }

    #[test]
    fn garbage_never_panics(bytes: Vec<u8>) {
        let _ = Write::decode(&bytes.clone().into());
        let _ = Write::decode(&[&b"\x01P\x01"[..], &bytes].concat().into());
    }
}
